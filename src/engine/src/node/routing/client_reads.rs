//! Decides which replica serves a client's read of items, of an index or of vectors.
//!
//! DynamoDB allows a default read to be stale, but that is so rare there that programs do not expect it. So a default read is
//! sent to the leader as a consistent one, with two exceptions:
//!
//! - The table has *local reads*. Any replica then serves it, this node's if there is one.
//! - The read has waited for an election, and still finds no leader. This node's replica then serves it, if that was up to date
//!   a moment ago ([`Freshness`](crate::node::replica::freshness::Freshness)). The wait comes first, so that the death of one
//!   node makes no read stale.

use futures::future::BoxFuture;
use tokio::time::Instant;
use watertable_core::{
    catalog::Catalog,
    model::id::{GroupId, TableId},
};

use super::{
    attempts::{Attempts, RETRY_WINDOW},
    items::parse_key,
    partition::{PartitionRequest, ReadFrom, ask_replica},
    wire::ResultOf,
};
use crate::node::{Error, Node};

/// A read for which a client chooses the consistency.
pub(super) trait ClientRead: PartitionRequest {
    /// The same read. If it is consistent, only the leader serves it.
    fn with_consistency(self, consistent: bool) -> Self;
}

/// Sends a read to the partition of a stored key. One that is not consistent is a default read.
pub(super) async fn send<R: ClientRead>(node: &Node, key: &[u8], request: R) -> ResultOf<R> {
    let (table, _) = parse_key(key)?;
    let is_default = request.read_from() == ReadFrom::AnyReplica;
    if !is_default || has_local_reads(&node.shared.catalog.borrow(), table) {
        return node.send_by_key(key, request).await;
    }
    let _permit = node.admit_read(key).await?;
    let started = Instant::now();
    let mut attempts = Attempts::for_read(started);
    let request = request.with_consistency(true);
    let result = node.route(&mut attempts, ReadFrom::Leader, || node.partition_of(key), &request).await;
    if !matches!(result, Err(Error::Unavailable(_))) || started.elapsed() < RETRY_WINDOW {
        return result;
    }
    let group = node.partition_of(key)?;
    if !may_replace_leader(node, group) {
        return result;
    }
    tracing::debug!(group = group.0, "serving a default read without a leader");
    let local: BoxFuture<'_, _> =
        Box::pin(ask_replica(node, node.id(), group, request.with_consistency(false), attempts.deadline));
    local.await.or(result)
}

/// Whether an operator has opted into local reads for a table. A global index follows its table.
fn has_local_reads(catalog: &Catalog, table: TableId) -> bool {
    let owner = catalog.tables.get(&table).and_then(|table| table.index_of).unwrap_or(table);
    catalog.tables.get(&owner).is_some_and(|table| table.options.has_local_reads)
}

/// Whether a partition has no leader as far as this node can tell, and the replica here was up to date recently.
fn may_replace_leader(node: &Node, group: GroupId) -> bool {
    let has_leader =
        node.has_live_quorum(group) && node.leader(group).is_some_and(|leader| node.is_up(leader));
    let Some(replica) = node.running_replica(group) else { return false };
    !has_leader && replica.freshness.is_recent(node.monotonic_ms(), replica.applied_index())
}
