//! Audits every history: when this node becomes the keeper, after a job has failed on it, and slowly all the time.
//!
//! Each audit also reads a slice of the objects whole, so that all of them are read in turn.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::time::{Instant, sleep};
use watertable_archive::Auditor;
use watertable_core::{
    archive::marker_path,
    catalog::{
        Catalog,
        archive::{ArchiveCommand, Flaw, FlawKind, Holdings},
    },
    model::id::HistoryId,
};
use watertable_objects::{Error, Object};
use xxhash_rust::xxh3::xxh3_64;

use super::RETRY_DELAY;
use crate::node::Node;

/// The fewest intervals between two audits of a history.
pub(super) const INTERVALS_MIN: u64 = 30;
/// One with more objects waits an interval for each so many: its listings then cost a tenth of what its uploads may.
const OBJECTS_PER_INTERVAL: u64 = 100;
/// Each object is read within so many intervals: 30 days by default.
const READ_INTERVALS: u64 = 86_400;
/// An audit may read this much in any case, so small archives are read sooner.
const FREE_BYTES: u64 = 256 * 1024;
const FREE_OBJECTS: u64 = 16;
/// A folder counts as lost once it has been away for so many intervals. Until then, its share may just not be mounted.
const ABSENT_INTERVALS: u32 = 10;

/// What the last audit of a history has left for the next.
#[derive(Debug)]
struct Visit {
    due: Instant,
    /// The objects whose hashes are in this slice of a ring are read.
    slice: Slice,
    /// Since when audits have had no result.
    failing_since: Option<Instant>,
    is_done_once: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Slice {
    start: u64,
    width: u64,
}

impl Slice {
    fn contains(self, path: &str) -> bool {
        xxh3_64(path.as_bytes()).wrapping_sub(self.start) < self.width
    }

    /// The slice of the next audit, and in how many intervals that is due. `histories`: how many there are.
    fn next(self, objects: u64, bytes: u64, histories: u64) -> (Self, u64) {
        let intervals = INTERVALS_MIN.max(histories).max(objects / OBJECTS_PER_INTERVAL).min(READ_INTERVALS);
        let audits_max = READ_INTERVALS / intervals;
        let audits = objects.div_ceil(FREE_OBJECTS).max(bytes.div_ceil(FREE_BYTES)).clamp(1, audits_max);
        (Self { start: self.start.wrapping_add(self.width), width: u64::MAX / audits }, intervals)
    }
}

pub(super) async fn run(node: &Node) {
    let interval = node.archive().settings.interval;
    let mut visits: BTreeMap<HistoryId, Visit> = BTreeMap::new();
    let mut is_first = true;
    loop {
        let catalog = node.catalog();
        let histories = catalog.archive.audited_histories();
        visits.retain(|id, _| histories.contains(id));
        let suspects = node.archive().take_suspects();
        for id in &histories {
            // What this keeper has seen begin has nothing old.
            let is_new = !is_first && catalog.archive.open_history(*id).is_some();
            let visit = visits.entry(*id).or_insert_with(|| Visit::new(node, is_new));
            if visit.due <= Instant::now() || suspects.contains_key(id) {
                visit.audit(node, *id, suspects.get(id), histories.len() as u64).await;
            }
        }
        node.archive().set_audited(node.has_discovered() && visits.values().all(|visit| visit.is_done_once));
        is_first = false;
        sleep(interval.min(Duration::from_secs(1))).await;
    }
}

impl Visit {
    fn new(node: &Node, is_new: bool) -> Self {
        let delay =
            if is_new { INTERVALS_MIN as u32 * node.archive().settings.interval } else { Duration::ZERO };
        let slice = Slice { start: node.random(), width: 0 };
        Self { due: Instant::now() + delay, slice, failing_since: None, is_done_once: is_new }
    }

    async fn audit(
        &mut self,
        node: &Node,
        id: HistoryId,
        suspects: Option<&BTreeSet<String>>,
        histories: u64,
    ) {
        let (interval, catalog) = (node.archive().settings.interval, node.catalog());
        let known = catalog.archive.flaws_of(id);
        let is_unreadable =
            |flaw: &&Flaw| matches!(flaw.kind, FlawKind::Damaged(_) | FlawKind::UnknownKey(_));
        let unreadable = known.iter().filter(is_unreadable).map(|flaw| &flaw.path);
        let doubted: BTreeSet<&str> =
            unreadable.chain(suspects.into_iter().flatten()).map(String::as_str).collect();
        let [objects, bytes]: [AtomicU64; 2] = Default::default();
        let slice = self.slice;
        let reads = |object: &Object| {
            objects.fetch_add(1, Ordering::Relaxed);
            bytes.fetch_add(object.bytes, Ordering::Relaxed);
            doubted.contains("") || doubted.contains(object.path.as_str()) || slice.contains(&object.path)
        };
        let holdings =
            |it: &Catalog| it.archive.holdings(|other| other == id).remove(&id).unwrap_or_default();
        let is_overdue =
            self.failing_since.is_some_and(|since| since.elapsed() > ABSENT_INTERVALS * interval);
        let is_reported = match audit(node, id, &holdings, &reads, is_overdue).await {
            Some(flaws) if flaws == known => true,
            Some(flaws) => node.archive_command(ArchiveCommand::Audited { history: id, flaws }).await.is_ok(),
            None => false,
        };
        if !is_reported {
            self.failing_since.get_or_insert(Instant::now());
            self.due = Instant::now() + interval;
            return;
        }
        let (slice, intervals) = slice.next(objects.into_inner(), bytes.into_inner(), histories);
        let due = Instant::now() + intervals as u32 * interval;
        *self = Self { due, slice, failing_since: None, is_done_once: true };
    }
}

/// The flaws of some objects of a history; `None`: nothing is known. A new one counts only if a second look confirms it: objects
/// are merged and deleted meanwhile. `counts_absence`: whether it does even if the whole folder is away.
pub(super) async fn audit(
    node: &Node,
    id: HistoryId,
    holdings: &(dyn Fn(&Catalog) -> Holdings + Sync),
    reads: &(dyn Fn(&Object) -> bool + Sync),
    counts_absence: bool,
) -> Option<Vec<Flaw>> {
    let store = node.archive_store().ok()?;
    let keys = node.archive().keys.as_ref().filter(|_| node.catalog().archive.home.is_none());
    let look = async || {
        let catalog = node.catalog();
        let holdings = holdings(&catalog);
        let flaws = Auditor { store: &store, keys, reads }.audit(id, &holdings).await?;
        let is_new = flaws.iter().any(|flaw| flaw.is_fatal() && !catalog.archive.flaws_of(id).contains(flaw));
        if is_new {
            match store.get(&marker_path(&holdings.folder), None).await {
                Ok(_) | Err(Error::Key(..) | Error::Damaged(..)) => {}
                Err(Error::Missing(_)) if counts_absence => {}
                Err(error) => return Err(error),
            }
        }
        Ok((flaws, is_new))
    };
    let mut found = look().await;
    if matches!(found, Ok((_, true))) {
        sleep(RETRY_DELAY).await;
        node.catch_up().await.ok()?;
        found = look().await;
    }
    match found {
        Ok((flaws, is_new)) => {
            if let Some(flaw) = flaws.iter().find(|flaw| is_new && flaw.is_fatal()) {
                tracing::warn!(%flaw, "a part of the archive cannot be restored");
            }
            Some(flaws)
        }
        Err(Error::Missing(_)) => None,
        Err(error) => {
            node.archive().note_failure(&error);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_object_is_read_within_the_period_and_a_small_history_at_once() {
        for (objects, bytes, histories, audits) in
            [(10, 1000, 1, 1), (1000, 4 << 30, 1, 2880), (1000, 4 << 30, 864, 100)]
        {
            let mut slice = Slice { start: 7, width: 0 };
            let mut unread: Vec<String> = (0..objects).map(|number| number.to_string()).collect();
            let mut passed = 0;
            for _ in 0..audits {
                let (next, intervals) = slice.next(objects, bytes, histories);
                slice = next;
                passed += intervals;
                unread.retain(|path| !slice.contains(path));
            }
            assert!(unread.is_empty() && passed <= READ_INTERVALS, "{} after {passed}", unread.len());
        }
    }
}
