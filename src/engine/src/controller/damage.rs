//! Has a damaged item store rebuilt, if that loses nothing: marks it, and stops the node. The next start gets the items from
//! the log and from other replicas. Until then the node keeps running, because part of its items can still be read.

use std::{io, time::Duration};

use watertable_core::health::can_rebuild;

use crate::node::Node;

/// Pause between two attempts. Each asks all nodes for their reports.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Runs until the node stops.
pub(super) async fn run(node: &Node, interval: Duration) {
    // Until the node is ready, its catalog may lack the partitions whose only replica is here.
    while !(node.items().is_damaged() && node.is_ready()) {
        tokio::time::sleep(interval).await;
    }
    let only_here =
        node.catalog().partitions.values().find(|it| it.holders() == [node.id()]).map(|it| it.group);
    if let Some(group) = only_here {
        tracing::error!(
            group = group.0,
            "the item store is damaged, and there is no other replica to rebuild it from: damaged items cannot be read"
        );
        // A node that stays alone does not stop when its last table is deleted: a restore may follow.
        while node.catalog().nodes.len() == 1 {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
    let mut has_logged = false;
    loop {
        if can_rebuild_all(node).await {
            let Err(error) = condemn(node).await else { return };
            tracing::error!(%error, "the item store is damaged, but could not be marked as damaged; will try again");
        } else if !std::mem::replace(&mut has_logged, true) {
            tracing::error!("the item store is damaged, and is kept until other replicas have all its items");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn can_rebuild_all(node: &Node) -> bool {
    let reports = node.fresh_reports().await;
    node.catalog().partitions.values().filter(|it| it.holders().contains(&node.id())).all(|partition| {
        let floor = node.log().state(partition.group).and_then(|log| log.floor).map(|floor| floor.index);
        let others = partition.holders().iter().copied().filter(|other| *other != node.id());
        can_rebuild(partition.group, floor, others, &reports)
    })
}

async fn condemn(node: &Node) -> io::Result<()> {
    let items = node.items().clone();
    node.environment().blocking(move || items.condemn()).await?.map_err(io::Error::other)?;
    let reason = "the item store is damaged: start the node again, and it is rebuilt from the other replicas";
    node.fail(reason.to_owned());
    Ok(())
}
