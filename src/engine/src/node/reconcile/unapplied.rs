//! Keeps a replica from starting while damage of the log hides entries that the replica has yet to apply.
//!
//! openraft reads those entries when a group starts. The start would wait for their repair, and so hold up the node's other replicas.

use std::{ops::ControlFlow, time::Duration};

use watertable_core::model::id::{GroupId, Position};
use watertable_log::Log;
use watertable_storage::aside;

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

/// Waits some seconds at most. Returns whether the entries from an index on can be read by then.
pub(super) async fn wait_for_repair(log: Log, group: GroupId, damaged_at: u64) -> bool {
    for _ in 0..READS_MAX {
        tokio::time::sleep(READ_PAUSE).await;
        let read = aside(|| read_some(&log, group, damaged_at));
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
