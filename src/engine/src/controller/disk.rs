//! Checks whether the disk has free space and the items are intact, and reclaims the space of deleted data. This task never
//! waits for a group: a group may itself wait for this node to accept entries, which the node does only after this task has
//! found free space.

use tokio::{sync::oneshot, time::Duration};
use watertable_core::{catalog::Partition, model::id::NodeId};
use watertable_storage::{Reclaimed, Trouble};

use crate::node::Node;

/// Pause between two checks for garbage in the item store, and between two steps of reclaiming it.
const ITEMS_PAUSE: Duration = Duration::from_secs(1);
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// Pause between two checks for segments to compact, and after reclaiming items has failed.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub(super) async fn run(node: Node, interval: Duration) {
    futures::future::join3(check(&node, interval), reclaim_items(&node), compact_log(&node)).await;
}

async fn check(node: &Node, interval: Duration) {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut was_full, mut was_damaged, mut has_failed) = (false, false, false);
    loop {
        ticks.tick().await;
        let trouble = node.items().trouble();
        // A damaged store may no longer merge, and then at last takes no more flushes.
        let is_starved = trouble == Some(Trouble::Full) || (trouble.is_some() && node.items().is_behind());
        node.log().reserve(if is_starved { u64::MAX } else { node.items().reserve_bytes() });
        if let Some(Trouble::Failed(reason)) = trouble
            && !has_failed
            && !node.items().is_damaged()
        {
            has_failed = true;
            node.fail(format!("{reason}: check the disk, and start the node again"));
        }
        node.log().look_at_disk();
        let full = node.log().is_full();
        match (was_full, full) {
            (false, true) => tracing::warn!("the disk is full: writes are refused, reads go on"),
            (true, false) => tracing::info!("the disk has free space again: writes are accepted"),
            _ => {}
        }
        was_full = full;
        // Until the node is ready, its catalog may lack the partitions whose only replica is here.
        if !was_damaged && node.items().is_damaged() && node.is_ready() && are_others_alive(node) {
            was_damaged = discard_damaged_items(node).await;
        }
    }
}

/// Reclaims the space of removed items.
async fn reclaim_items(node: &Node) {
    let (mut pause, mut was_full) = (ITEMS_PAUSE, false);
    loop {
        tokio::time::sleep(pause).await;
        pause = ITEMS_PAUSE;
        // A part of the store's reserve is for what it has not flushed yet.
        let is_full = node.log().is_full();
        let flushes = is_full && !was_full && node.items().reserve_bytes() > 0;
        was_full = is_full;
        if !flushes && !node.items().has_garbage() {
            continue;
        }
        let items = node.items().clone();
        let step = node.environment().blocking(move || {
            if flushes { items.flush().map(|()| Reclaimed::Later) } else { items.reclaim() }
        });
        match step.await.and_then(|step| step.map_err(std::io::Error::other)) {
            Ok(Reclaimed::Partly) => pause = STEP_PAUSE,
            // The flush may have let writes resume, and the disk may fill up again before the next check.
            Ok(Reclaimed::Later) if flushes => was_full = node.items().reserve_bytes() > 0,
            Ok(Reclaimed::Later) => {}
            Ok(Reclaimed::Done(_)) => tracing::info!("reclaimed the space of removed items"),
            Err(error) => {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "could not free space in the item store"
                );
                pause = LOG_PAUSE;
            }
        }
    }
}

/// Compacts the segments of the log in which only some entries are still needed.
async fn compact_log(node: &Node) {
    loop {
        tokio::time::sleep(LOG_PAUSE).await;
        let log = node.log().clone();
        let sparse = node.environment().blocking(move || log.sparse_segments()).await.unwrap_or_default();
        for sequence in sparse {
            let (log, (sender, done)) = (node.log().clone(), oneshot::channel());
            let compact = move || log.compact(sequence, Box::new(move |result| drop(sender.send(result))));
            if node.environment().blocking(compact).await.is_ok()
                && let Ok(Err(error)) = done.await
            {
                tracing::warn!(sequence, %error, "could not compact a segment of the log");
            }
        }
    }
}

/// Whether every partition here that has other replicas has a live one among them. If not, the replica here may be the
/// last one, and damaged data is better than none.
fn are_others_alive(node: &Node) -> bool {
    let is_other = |other: &&NodeId| **other != node.id();
    let is_alive = |other: &NodeId| node.peers().is_alive(*other);
    node.catalog().partitions.values().filter(|it| it.holders().contains(&node.id())).all(|partition| {
        let mut others = partition.holders().iter().filter(is_other).peekable();
        others.peek().is_none() || others.any(is_alive)
    })
}

/// Marks the item store as damaged and stops the node. The next start rebuilds the items from the log and from other
/// replicas. If a partition has its only replica here, the node keeps running instead: part of its items can still be read.
/// Returns whether there is nothing left to try.
async fn discard_damaged_items(node: &Node) -> bool {
    let catalog = node.catalog();
    let is_only_here = |partition: &&Partition| partition.holders() == [node.id()];
    if let Some(partition) = catalog.partitions.values().find(is_only_here) {
        tracing::error!(
            group = partition.group.0,
            "the item store is damaged, and there is no other replica to rebuild it from: damaged items cannot be read"
        );
        return true;
    }
    let items = node.items().clone();
    let error = match node.environment().blocking(move || items.condemn()).await {
        Ok(Ok(())) => {
            let reason =
                "the item store is damaged: start the node again, and it is rebuilt from the other replicas";
            node.fail(reason.to_owned());
            return true;
        }
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::error!(error, "the item store is damaged, but could not be marked as damaged; will try again");
    false
}
