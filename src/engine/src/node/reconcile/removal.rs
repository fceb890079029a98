//! Deletes replicas: those of groups that no longer exist, and those that have moved to another node.

use std::{collections::BTreeMap, io};

use futures::future::join_all;
use tokio::sync::oneshot;
use watertable_core::{
    catalog::{Command, MoveCommand, Partition},
    model::{
        HashRange,
        id::{GroupId, TableId},
    },
    partition::all_ranges,
};
use watertable_log::Log;
use watertable_raft::read_present_state;
use watertable_storage as storage;

use crate::node::Node;

/// A replica to be deleted.
#[derive(Clone, Copy)]
pub(super) struct Removal {
    /// Where its items are; absent if it has none, or that is unknown.
    items: Option<(TableId, HashRange)>,
    /// If it has moved: the epoch in which it became obsolete.
    pub epoch: Option<u64>,
    /// Whether an attempt has failed before. Damage can make attempts fail for long, and only the first is logged.
    pub is_retry: bool,
}

impl Removal {
    /// Whether it deletes items in a partition's range.
    pub(super) fn overlaps(&self, partition: &Partition) -> bool {
        self.items.is_some_and(|(table, range)| table == partition.table && range.overlaps(partition.range))
    }

    /// Whether the store has begun to delete the items, and has not finished. Damage can delay that until after the log is gone.
    pub(super) fn has_items_left(&self, node: &Node) -> bool {
        self.items.is_some_and(|(table, range)| node.items().hides(&all_ranges(table, range)))
    }
}

/// Stops a replica if it runs: one that still applied entries would restore some of its items. `partition`: as it was last
/// known.
pub(super) async fn stop(
    node: &Node,
    group: GroupId,
    partition: Option<&Partition>,
    epoch: Option<u64>,
) -> io::Result<Removal> {
    let mut items = partition.map(|it| (it.table, it.range));
    let running = node.shared.replicas.write().remove(&group);
    if let Some(replica) = running {
        replica.shutdown().await;
        items = Some((replica.table, replica.range));
    }
    // Otherwise the items in its range are those of its children or an ancestor, if there are any.
    let state = read_present_state(&**node.items(), group)?;
    let is_owner = state.applied.max(state.items_at).is_some() && !state.is_hollow;
    Ok(Removal { items: items.filter(|_| is_owner), epoch, is_retry: false })
}

/// Deletes the items and the logs of stopped replicas, and tells the catalog of those that had moved. Returns whether all
/// that was done.
pub(super) async fn delete(node: Node, removals: BTreeMap<GroupId, Removal>) -> bool {
    let groups: Vec<GroupId> = removals.keys().copied().collect();
    let moved: BTreeMap<GroupId, u64> =
        removals.iter().filter_map(|(group, it)| Some((*group, it.epoch?))).collect();
    // A stale catalog would start a parent that has lost its state, and let it take its children's items.
    let has_no_items = removals.values().any(|removal| removal.items.is_none());
    if (!moved.is_empty() || has_no_items) && !node.catalog_group().flush().await {
        return false;
    }
    let is_retry = removals.values().all(|removal| removal.is_retry);
    let items = node.shared.items.clone();
    let begun = node.environment().flushing(move || {
        // Record all removals first: after a restart, only the store knows their ranges.
        for (group, removal) in &removals {
            if !removal.is_retry {
                tracing::info!(%group, "replica removed");
            }
            items.remove_begin(
                *group,
                &removal.items.map_or(Vec::new(), |(table, range)| all_ranges(table, range)),
            )?;
        }
        // Delete the states durably first: a state without a log looks like a node that has lost its votes.
        items.flush()
    });
    // Delete the logs before the items: that is quick, and on a full disk it frees space for the rest.
    let are_logs_deleted = is_done(begun.await, is_retry)
        && !join_all(groups.iter().map(|group| remove_log(node.log(), *group))).await.contains(&false);
    let shared = node.shared.clone();
    let finished = node.environment().blocking(move || {
        let is_urgent = || shared.tasks.is_stopping() || shared.log.is_full() || !are_logs_deleted;
        shared.items.remove_finish(&groups, &is_urgent)
    });
    if !is_done(finished.await, is_retry) || !are_logs_deleted {
        return false;
    }
    moved.is_empty()
        || node.command(Command::Moves(MoveCommand::Release { node: node.id(), groups: moved })).await.is_ok()
}

fn is_done(result: io::Result<Result<(), storage::Error>>, is_retry: bool) -> bool {
    let Err(error) = result.and_then(|result| result.map_err(io::Error::other)) else { return true };
    if !is_retry {
        tracing::warn!(%error, "could not delete the items of removed replicas; retrying");
    }
    false
}

/// Deletes the log of a group. Returns whether that was done.
async fn remove_log(log: &Log, group: GroupId) -> bool {
    let (sender, receiver) = oneshot::channel();
    log.remove(group, Box::new(move |result| drop(sender.send(result))));
    match receiver.await {
        Ok(Ok(())) => true,
        Ok(Err(error)) => {
            tracing::warn!(%group, %error, "could not delete the log of a removed replica");
            false
        }
        Err(_) => false, // the log is closed
    }
}
