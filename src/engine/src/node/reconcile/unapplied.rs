//! Keeps a replica from starting while damage of the log hides entries that the replica has yet to apply.
//!
//! openraft reads those entries when a group starts. The start would wait for their repair, and so hold up the node's other replicas.
//! If the other replicas have trimmed the entries, no repair will come. The replica then takes a snapshot in their place.

use std::{io, ops::ControlFlow, time::Duration};

use watertable_core::{
    catalog::Partition,
    model::id::{GroupId, NodeId, Position},
};
use watertable_log::Log;
use watertable_raft::{LogStore, PartitionMachine};
use watertable_storage::aside;

use crate::node::{
    Node,
    repair::{donors, entries::has_trimmed},
};

/// The size of one read.
const READ_BYTES: usize = 1024 * 1024;
/// The pause between two attempts to read the damaged entries.
const READ_PAUSE: Duration = Duration::from_millis(200);
/// After this many attempts, the reconciler looks at the partition again, because its table may have been deleted.
const READS_MAX: u32 = 25;

/// Reads the entries after `applied`. Returns the index at which a read has met damage. That read also makes the node repair its log.
pub(super) fn find_damage(log: &Log, group: GroupId, applied: Option<Position>) -> Option<u64> {
    let first_index = log.state(group)?.first_index;
    let mut from = applied.map_or(0, |applied| applied.index + 1).max(first_index);
    aside(|| {
        loop {
            match read_some(log, group, from) {
                ControlFlow::Continue(next) => from = next,
                ControlFlow::Break(damaged_at) => return damaged_at,
            }
        }
    })
}

/// Makes one attempt to get past the damage. Returns whether that has succeeded.
pub(super) async fn get_past_damage(node: Node, partition: Partition, damaged_at: u64) -> bool {
    let group = partition.group;
    if wait_for_repair(node.log(), group, damaged_at).await {
        return true;
    }
    for donor in donors(&node, group) {
        if !has_trimmed(&node, donor, group, damaged_at).await {
            continue;
        }
        match take_snapshot(&node, &partition, donor, damaged_at).await {
            Ok(()) => return true,
            Err(error) => {
                tracing::warn!(group = group.0, %error, "could not replace damaged entries by a snapshot; retrying")
            }
        }
    }
    false
}

/// Trims the log as far as the donor has, and takes the donor's items.
async fn take_snapshot(node: &Node, partition: &Partition, donor: NodeId, damaged_at: u64) -> io::Result<()> {
    let Partition { group, table, range, .. } = *partition;
    // This has the transfer obey the rate of moves, and the status show it.
    node.shared.lost.insert(group);
    let _turn = node.shared.lost.turn().await;
    let spool = node.pull_snapshot(group, donor).await?;
    let floor = spool.header.at.filter(|floor| floor.index >= damaged_at);
    let floor = floor.ok_or_else(|| io::Error::other("the snapshot is too old"))?;
    // From here on, the replica counts as one that has lost its items. So a failure or a crash only leads to another rebuild.
    LogStore::new(node.log().clone(), group).skip_to_committed(floor).await?;
    let mut machine = PartitionMachine::open(group, table, range, node.items().clone(), node.log().clone())?;
    machine.rebuild(&spool).map(drop)
}

/// Waits some seconds at most. Returns whether the entries from an index on can be read by then.
async fn wait_for_repair(log: &Log, group: GroupId, damaged_at: u64) -> bool {
    for _ in 0..READS_MAX {
        tokio::time::sleep(READ_PAUSE).await;
        let read = aside(|| read_some(log, group, damaged_at));
        if read != ControlFlow::Break(Some(damaged_at)) {
            return true;
        }
    }
    false
}

/// Continues with the index after the entries that were read. Breaks with `from` at damage, and with `None` at the end of the log.
fn read_some(log: &Log, group: GroupId, from: u64) -> ControlFlow<Option<u64>, u64> {
    match log.read(group, from, u64::MAX, READ_BYTES) {
        Ok(entries) => {
            entries.last().map_or(ControlFlow::Break(None), |(at, _)| ControlFlow::Continue(at.index + 1))
        }
        Err(error) if error.is_unreadable() => ControlFlow::Break(Some(from)),
        // No repair would help. The start meets the same error, and reports it.
        Err(_) => ControlFlow::Break(None),
    }
}
