//! Has the catalog rebuild the global indexes that no replica can repair. `health::indexes_to_rebuild` decides which those are.

use std::time::Duration;

use watertable_core::{
    catalog::{Command, IndexCommand},
    health::indexes_to_rebuild,
    model::{
        format,
        id::{GroupId, TableId},
    },
};

use crate::node::Node;

/// The pause between two checks. Each check asks all nodes for their reports.
const CHECK_PAUSE: Duration = Duration::from_secs(2);

/// Checks the indexes while a repair of this node is stuck, until the node stops.
pub(super) async fn run(node: Node) {
    loop {
        node.shared.repairs.indexes_due.notified().await;
        check(&node).await;
        tokio::time::sleep(CHECK_PAUSE).await;
    }
}

/// Notes that this node leads a partition, and cannot read the log entry that an index needs next.
pub(crate) fn note_blocked_feed(node: &Node, source: GroupId, index: TableId) {
    // Until the repair is stuck, the entry may still arrive. The note would then outlast its cause.
    if super::is_repair_stuck(node) {
        node.shared.repairs.state().blocked_feeds.insert((source, index));
    }
}

async fn check(node: &Node) {
    // A feed that stays blocked is noted again before the next check.
    let blocked_feeds = std::mem::take(&mut node.shared.repairs.state().blocked_feeds);
    let catalog = node.catalog();
    let has_indexes = catalog.tables.values().any(|table| table.index_of.is_some());
    if !has_indexes || catalog.format < format::REPAIRS {
        return;
    }
    let reports = node.fresh_reports().await;
    for index in indexes_to_rebuild(&catalog, &reports, &blocked_feeds) {
        let name = catalog.tables[&index].label(node.is_encrypted());
        match node.command(Command::Index(IndexCommand::Rebuild { index })).await {
            Ok(_) => {
                tracing::warn!(index = name, "no replica can repair a global index: it is being rebuilt")
            }
            Err(error) => {
                tracing::debug!(%error, index = name, "could not begin to rebuild an index; retrying")
            }
        }
    }
}
