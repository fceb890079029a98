//! Checks whether the disk has free space and takes writes, and reclaims the space of deleted data. This task never
//! waits for a group: a group may itself wait for this node to accept entries, which the node does only after this task has
//! found free space.

use tokio::{sync::oneshot, time::Duration};
use watertable_storage::{Reclaimed, Trouble};

use crate::node::{Node, Starvation, is_starved};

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
    let mut was_full = false;
    let mut has_failed = false;
    let starvation = Starvation::of(node);
    loop {
        ticks.tick().await;
        let trouble = node.items().trouble();
        // A damaged store may no longer merge, and then at last takes no more flushes.
        let takes_no_more = trouble == Some(Trouble::Full) || (trouble.is_some() && node.items().is_behind());
        let is_starved = takes_no_more && is_starved(&**node.items());
        node.log().reserve(if takes_no_more { u64::MAX } else { node.items().reserve_bytes() });
        // The reason is set before the log becomes full, and cleared only after the log has ceased to be.
        if is_starved {
            starvation.set(true);
        }
        if let Some(Trouble::Failed(reason)) = trouble
            && !has_failed
            && !node.items().repair().has_damaged_files()
        {
            has_failed = true;
            node.fail(format!("{reason}: check the disk, and start the node again"));
        }
        node.log().look_at_disk();
        let full = node.log().is_full();
        starvation.set(is_starved);
        match (was_full, full) {
            (false, true) if is_starved => {
                tracing::warn!("the damaged item store can store no more: writes are refused, reads go on");
            }
            (false, true) => tracing::warn!("the disk is full: writes are refused, reads go on"),
            (true, false) => tracing::info!("the disk has free space again: writes are accepted"),
            _ => {}
        }
        was_full = full;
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
