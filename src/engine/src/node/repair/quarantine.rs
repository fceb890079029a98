//! The last resort for a damaged item store that cannot be repaired in place: the node marks the store, and stops. The next start
//! sets the store aside, and gets all items from the log and from other replicas.

use watertable_core::health::can_rebuild;

use crate::node::Node;

/// Stops the node if that loses nothing. Otherwise the node keeps running, because most of its items can still be read.
pub(super) async fn stop_if_safe(node: &Node) {
    // A node that is alone does not stop when its last table is deleted: a restore may follow.
    if node.catalog().nodes.len() == 1 || !can_rebuild_all(node).await {
        return;
    }
    let items = node.items().clone();
    let condemned = node.environment().blocking(move || items.condemn()).await;
    if let Err(error) = condemned.and_then(|result| result.map_err(std::io::Error::other)) {
        return tracing::error!(%error, "the item store is damaged, but could not be marked as damaged; will try again");
    }
    node.fail(
        "the item store is damaged: start the node again, and it is rebuilt from the other replicas"
            .to_owned(),
    );
    std::future::pending().await
}

async fn can_rebuild_all(node: &Node) -> bool {
    let reports = node.fresh_reports().await;
    let catalog = node.catalog();
    let mut held = catalog.partitions.values().filter(|partition| partition.holders().contains(&node.id()));
    held.all(|partition| {
        let floor = node.log().state(partition.group).and_then(|log| log.floor).map(|floor| floor.index);
        let others = partition.holders().iter().copied().filter(|other| *other != node.id());
        can_rebuild(partition.group, floor, others, &reports)
    })
}
