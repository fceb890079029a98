//! Has the catalog rebuild the global indexes that no replica can repair. `health::indexes_to_rebuild` decides which those are.
//!
//! A rebuild deletes the old index, which may have the last copy of items that its table has lost. Nobody knows of damage that no
//! read has met. So the node first reads the whole table.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;
use watertable_core::{
    catalog::{Command, IndexCommand},
    health::indexes_to_rebuild,
    model::id::{GroupId, TableId},
};

use crate::node::{CopyRequest, Error, Node};

/// The pause between two checks. Each check asks all nodes for their reports.
const CHECK_PAUSE: Duration = Duration::from_secs(2);
/// A feed counts as blocked for this long after a failed read. A feed that stays blocked reads many times a second.
const BLOCKED_FOR: Duration = Duration::from_secs(2);
/// How many of the table's items are read at once.
const PAGE_ITEMS: usize = 1000;

/// For a partition that this node leads, and a global index: when the node last failed to read the index's next change from its log.
#[derive(Default)]
pub(super) struct BlockedFeeds(BTreeMap<(GroupId, TableId), Instant>);

impl BlockedFeeds {
    pub(super) fn current(&self) -> BTreeSet<(GroupId, TableId)> {
        let recent = self.0.iter().filter(|(_, failed_at)| failed_at.elapsed() < BLOCKED_FOR);
        recent.map(|(feed, _)| *feed).collect()
    }
}

/// Notes that this node leads a partition, and cannot read the log entry that an index needs next.
pub(crate) fn note_blocked_feed(node: &Node, source: GroupId, index: TableId) {
    let mut state = node.shared.repairs.state();
    let BlockedFeeds(feeds) = &mut state.blocked_feeds;
    feeds.retain(|_, failed_at| failed_at.elapsed() < BLOCKED_FOR);
    feeds.insert((source, index), Instant::now());
}

/// Checks the indexes while a repair of this node is stuck, until the node stops.
pub(super) async fn run(node: Node) {
    loop {
        node.shared.repairs.indexes_due.notified().await;
        for index in due_indexes(&node).await {
            if let Err(error) = rebuild(&node, index).await {
                tracing::debug!(%error, %index, "could not begin to rebuild an index; retrying");
            }
        }
        tokio::time::sleep(CHECK_PAUSE).await;
    }
}

async fn due_indexes(node: &Node) -> Vec<TableId> {
    let catalog = node.catalog();
    let has_indexes = catalog.tables.values().any(|table| table.index_of.is_some());
    if !has_indexes {
        return Vec::new();
    }
    indexes_to_rebuild(&catalog, &node.fresh_reports().await)
}

async fn rebuild(node: &Node, index: TableId) -> Result<(), Error> {
    let catalog = node.catalog();
    let index_table = catalog.tables.get(&index).ok_or_else(Error::no_table)?;
    let table = index_table.index_of.and_then(|table| catalog.tables.get(&table));
    let reports = node.fresh_reports().await;
    for source in &table.ok_or_else(Error::no_table)?.partitions {
        // A replica that is behind lacks the newest items, so it proves nothing.
        let replicas = reports.values().filter_map(|report| report.replicas.get(source));
        let min_index = replicas.map(|replica| replica.applied_index).max().unwrap_or(0);
        read_whole(node, *source, min_index, index).await?;
    }
    // The read may have taken long, and a node with a good copy may have come back meanwhile.
    if !due_indexes(node).await.contains(&index) {
        return Ok(());
    }
    node.command(Command::Index(IndexCommand::Rebuild { index })).await?;
    let name = index_table.label(node.is_encrypted());
    tracing::warn!(index = name, "no replica can repair a global index: it is being rebuilt");
    Ok(())
}

/// Reads all items of a partition, at the rate of moves. Errors: some cannot be read, or the index is gone.
async fn read_whole(node: &Node, source: GroupId, min_index: u64, index: TableId) -> Result<(), Error> {
    let mut after = None;
    loop {
        // Another node may have begun the rebuild.
        if node.catalog().is_index_dropped(index) {
            return Err(Error::no_table());
        }
        let page = node.copy_items(source, CopyRequest { after, items_max: PAGE_ITEMS, min_index }).await?;
        if page.is_sealed {
            return Err(Error::splitting());
        }
        if page.is_last {
            return Ok(());
        }
        let bytes = page.items.iter().map(|(key, item)| key.len() + item.len()).sum();
        node.shared.throttle.admit(bytes).await;
        after = page.items.last().map(|(key, _)| key.clone());
    }
}
