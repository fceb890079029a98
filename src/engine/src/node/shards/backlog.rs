//! Keeps the records that `holds` keep from filling a node's disk.
//!
//! Each node measures its own backlog. When its disk is short of room, it has the catalog give up the oldest part of the largest
//! table's backlog, and the leaders of that table's partitions then trim. That begins while writes are still accepted.

use std::{collections::BTreeMap, ops::Range, sync::atomic::Ordering, time::Duration};

use tokio::time::{Instant, sleep};
use watertable_core::{
    catalog::{Catalog, Command},
    model::{
        format,
        id::{GroupId, TableId},
    },
    stream::last_before,
};

use super::{
    holds::is_lately_raised,
    reader::time_of,
    trimmer::{first_retained, has_long_stream, log_retention_ms},
};
use crate::node::{Node, Replica};

const TICK: Duration = Duration::from_secs(1);
/// How often the backlog is measured while the disk has room.
const MEASURE_INTERVAL: Duration = Duration::from_secs(30);
/// How long the leaders get to trim, and the log to compact its segments, before more is given up.
const SHED_PAUSE: Duration = Duration::from_secs(15);
/// A smaller backlog is never given up, bytes. It is not what fills the disk, and losing it would cure nothing.
const SHED_BYTES_MIN: u64 = 4 << 20;

/// The part of a replica's log that is past its time.
struct Held {
    group: GroupId,
    indexes: Range<u64>,
    bytes: u64,
}

/// How many more bytes the disk takes before backlogs are given up.
pub(crate) fn room_bytes(node: &Node) -> u64 {
    node.log().free_bytes().saturating_sub(wanted_free_bytes(node))
}

/// The free space that no backlog may take: twice that at which writes are refused, so that trimming is in time.
fn wanted_free_bytes(node: &Node) -> u64 {
    node.log().full_below_bytes().saturating_mul(2).saturating_add(node.items().reserve_bytes())
}

/// Runs until the node stops.
pub(crate) async fn run(node: Node) {
    let mut measure_at = Instant::now();
    loop {
        sleep(TICK).await;
        let is_urgent = room_bytes(&node) == 0 && node.metrics().backlog_bytes.load(Ordering::Relaxed) > 0;
        if !is_urgent && Instant::now() < measure_at {
            continue;
        }
        measure_at = Instant::now() + MEASURE_INTERVAL;

        let catalog = node.catalog();
        let mut tables: BTreeMap<TableId, Vec<Held>> = BTreeMap::new();
        let mut trimmed_bytes = 0;
        for replica in node.replicas() {
            trimmed_bytes += uncut_bytes(&node, &replica);
            if let Some(held) = held_part(&node, &catalog, &replica).await {
                tables.entry(replica.table).or_default().push(held);
            }
        }
        let bytes_of = |parts: &[Held]| parts.iter().map(|part| part.bytes).sum::<u64>();
        node.metrics()
            .backlog_bytes
            .store(tables.values().map(|parts| bytes_of(parts)).sum(), Ordering::Relaxed);

        let Some((table, parts)) = tables.into_iter().max_by_key(|(_, parts)| bytes_of(parts)) else {
            continue;
        };
        let free_bytes = node.log().free_bytes().saturating_add(trimmed_bytes);
        if let Some(share) = share_to_shed(bytes_of(&parts), free_bytes, wanted_free_bytes(&node))
            && catalog.format >= format::BACKLOGS
        {
            shed(&node, table, &parts, share).await;
            sleep(SHED_PAUSE).await;
        }
    }
}

/// Which share of a backlog to give up; `None`: none. It aims at a quarter more free space than is wanted, so that the next round
/// is not due at once.
fn share_to_shed(backlog_bytes: u64, free_bytes: u64, wanted_bytes: u64) -> Option<f64> {
    if free_bytes >= wanted_bytes || backlog_bytes < SHED_BYTES_MIN {
        return None;
    }
    let needed_bytes = wanted_bytes.saturating_add(wanted_bytes / 4) - free_bytes;
    Some((needed_bytes as f64 / backlog_bytes as f64).min(1.0))
}

/// About how many bytes some entries of a group's log have.
fn bytes_in(node: &Node, group: GroupId, indexes: &Range<u64>) -> u64 {
    let Some(log) = node.log().state(group) else { return 0 };
    let count = log.last.map_or(0, |last| last.index + 1).saturating_sub(log.first_index).max(1);
    let share = indexes.end.saturating_sub(indexes.start) as f64 / count as f64;
    (node.log().estimated_bytes(group) as f64 * share.min(1.0)) as u64
}

/// The bytes that are trimmed, and will be free once this node has cut its log.
fn uncut_bytes(node: &Node, replica: &Replica) -> u64 {
    let group = replica.group.id();
    let first = node.log().state(group).map_or(0, |log| log.first_index);
    bytes_in(node, group, &(first..first_retained(node.log(), group, &replica.state.borrow())))
}

async fn held_part(node: &Node, catalog: &Catalog, replica: &Replica) -> Option<Held> {
    let group = replica.group.id();
    let state = replica.state.borrow().clone();
    let table = catalog.tables.get(&replica.table)?;
    let first = first_retained(node.log(), group, &state);
    let has_readers = table.backlog_ms() > table.retention_ms && catalog.has_registered_reader(table.id);
    let last = if has_long_stream(node, replica) && (has_readers || is_lately_raised(table, node.now_ms())) {
        // These records have not expired, but the archive should have taken them over.
        let (log, applied) = (node.log().clone(), state.applied?.index);
        let before_ms = node.now_ms().saturating_sub(log_retention_ms(node, replica));
        let search = move || last_before(first, applied, before_ms, |index| time_of(&log, group, index));
        node.run_blocking(search).await.ok()?.ok()??
    } else {
        state.expired.last()?.index
    };
    let indexes = first..last + 1;
    Some(Held { group, bytes: bytes_in(node, group, &indexes), indexes })
}

/// Gives up the oldest share of a table's backlog. The largest of its partitions here says up to which time that is.
async fn shed(node: &Node, table: TableId, parts: &[Held], share: f64) {
    let Some(Held { group, indexes, .. }) = parts.iter().max_by_key(|part| part.bytes) else { return };
    let count = ((indexes.end - indexes.start) as f64 * share).ceil() as u64;
    let (log, group, shed) = (node.log().clone(), *group, indexes.start..indexes.start + count);
    let newest = move || shed.rev().find_map(|index| time_of(&log, group, index).ok()?);
    let Ok(Some(newest_ms)) = node.run_blocking(newest).await else { return };
    let before_ms = node.now_ms().min(newest_ms + 1);
    tracing::warn!(
        table = table.0,
        before_ms,
        "the disk needs the room: old records are no longer kept for readers that are behind"
    );
    if let Err(error) = node.command(Command::ShedBacklog { table, before_ms }).await {
        tracing::warn!(%error, "could not give up old records; retrying");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_as_much_is_given_up_as_the_disk_needs() {
        let share = |backlog, free| share_to_shed(backlog * MIB, free * MIB, 800 * MIB);
        assert_eq!(share(3_000, 800), None, "there is room");
        assert_eq!(share(3_000, 700), Some(0.1));
        assert_eq!(share(100, 0), Some(1.0));
        assert_eq!(share(3, 0), None, "something else fills the disk");
    }
}
