//! Streams that reach back: the older part of their logs is only in the archive.
//!
//! ```text
//!   ─── gone ───┤ trim horizon ─── in the archive ───┤ offloaded ─── on the replicas ───►
//! ```
//!
//! Both bounds are entries in the log. Everything but the reading of entries goes by the trim horizon alone, so shards,
//! iterators and checkpoints are as in any stream. The offloaded part is in one history, or in several that continue each
//! other: when the log is to be cut at entries that these lack, the trim horizon jumps there. A child's does so only after its
//! ancestors' ([`make_way`]).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use watertable_archive::{list_chunks, read_chunk};
use watertable_core::{
    archive::{ChunkName, Place, entries_of},
    model::id::GroupId,
    partition::{
        Control, Offload, Offset,
        entry::{self, Entry},
    },
};
use watertable_objects as objects;
use watertable_raft::PartitionState;

use super::{
    recent_chunks::{Entries, RecentChunks},
    trimmer::{CatalogCheck, Checks, full_cutoff_ms, full_retention_ms, has_long_stream, waits_for_parent},
};
use crate::node::{
    Error, Node,
    replica::handle::Replica,
    routing::{partition::PartitionRequest, request::TrimOffloaded},
};

/// The most names of chunks that are kept for a partition, and the most partitions.
const NAMES_MAX: usize = 1000;
const LISTINGS_MAX: usize = 256;
/// Each holds a whole chunk.
const DOWNLOADS_MAX: usize = 8;
const TICK: Duration = Duration::from_secs(1);
/// How long moving the trim horizon of one partition may take.
const TRIM_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a replica that is about to rest looks for its oldest record.
const OLDEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a trim that must not depend on the store looks for the last record that it drops.
const CHANGES_END_TIMEOUT: Duration = Duration::from_secs(1);

/// What was read last: a chunk has many pages of records, and a listing many chunks.
pub(crate) struct ChunkCache {
    chunks: RecentChunks,
    listings: Mutex<BTreeMap<Place, Vec<ChunkName>>>,
    /// Turns to download a chunk.
    downloads: Semaphore,
}

impl Default for ChunkCache {
    fn default() -> Self {
        Self {
            chunks: RecentChunks::default(),
            listings: Mutex::default(),
            downloads: Semaphore::new(DOWNLOADS_MAX),
        }
    }
}

/// The offloaded part of one log.
pub(super) struct Offloaded<'a> {
    node: &'a Node,
    group: GroupId,
    place: Place,
    offload: &'a Offload,
}

fn unreadable(node: &Node, error: &objects::Error) -> Error {
    node.archive().note_failure(error);
    Error::unavailable(format!("these records are in the archive, and {error}"))
}

impl<'a> Offloaded<'a> {
    /// The part of a log that one history has, if the entry at `index` is offloaded.
    pub(super) fn at(node: &'a Node, group: GroupId, state: &'a PartitionState, index: u64) -> Option<Self> {
        let offload = state.offloaded.as_deref()?.parts().find(|part| index <= part.index)?;
        Some(Self { node, group, place: Place::new(&offload.folder, offload.history, group), offload })
    }

    /// The index after its end.
    pub(super) fn end(&self) -> u64 {
        self.offload.index + 1
    }

    /// The error for a reader that needs the entries from an index on.
    fn unreadable_from(&self, index: u64, error: &objects::Error) -> Error {
        let unavailable = unreadable(self.node, error);
        let catalog = self.node.catalog();
        // The archive deletes what its history no longer keeps a moment before the trim horizon passes those entries.
        let is_kept =
            catalog.archive.kept_after(self.offload.history, self.group).is_some_and(|after| after < index);
        let is_lost = matches!(error, objects::Error::Missing(_) | objects::Error::Damaged(..));
        if !is_kept || !is_lost {
            return unavailable;
        }
        Error::MissingRecords(format!(
            "some records of the stream are only in the archive, and {error}. Bring that object back, or begin after these records"
        ))
    }

    async fn list(&self, index: u64) -> Result<(Vec<ChunkName>, bool), objects::Error> {
        list_chunks(&self.node.archive_store()?, &self.place, index).await
    }

    /// A chunk with all changes from an index on, up to its own end. Every reader gets its chunks here, so none can pass a hole.
    async fn chunk_at(&self, index: u64) -> Result<ChunkName, objects::Error> {
        let find =
            |names: &[ChunkName]| names.iter().find(|it| (it.first..=it.last).contains(&index)).copied();
        let listings = || self.node.archive().chunks.listings.lock();
        if let Some(name) = listings().get(&self.place).and_then(|names| find(names)) {
            return Ok(name);
        }
        let (mut names, _) = self.list(index).await?;
        let last = names.first().map_or(self.offload.chunked, |next| next.first.saturating_sub(1));
        let missing = || objects::Error::Missing(self.place.missing_chunk(last));
        let name = find(&names).ok_or_else(missing)?;
        names.truncate(NAMES_MAX);
        let mut listings = listings();
        if listings.len() >= LISTINGS_MAX {
            listings.clear();
        }
        listings.insert(self.place.clone(), names);
        Ok(name)
    }

    async fn entries(&self, name: ChunkName) -> Result<Entries, objects::Error> {
        let path = self.place.chunk(name);
        let recent = &self.node.archive().chunks.chunks;
        if let Some(entries) = recent.get(&path) {
            return Ok(entries);
        }
        let _turn = self.node.archive().chunks.downloads.acquire().await.expect("it is never closed");
        // Another reader may have got it meanwhile.
        if let Some(entries) = recent.get(&path) {
            return Ok(entries);
        }
        let content = read_chunk(&self.node.archive_store()?, &self.place, name).await?;
        let bytes = content.len();
        let entries =
            entries_of(content).map_err(|it| objects::Error::Damaged(path.clone(), it.to_string()))?;
        let entries = Arc::new(entries);
        tracing::debug!(path, "read a chunk of a stream from the archive");
        if entries.iter().any(|(index, _)| !(name.first..=name.last).contains(index)) {
            // It was merged, and so were its neighbours.
            let listings = &self.node.archive().chunks.listings;
            listings.lock().remove(&self.place);
        }
        recent.insert(path, entries.clone(), bytes);
        Ok(entries)
    }

    /// Some entries in `from..end`, at least one. Those without changes are left out; an empty one may stand for them.
    pub(super) async fn read(&self, from: u64, end: u64) -> Result<Vec<(u64, Bytes)>, Error> {
        let (mut last, mut read) = (self.offload.index.min(end - 1), Vec::new());
        if from <= self.offload.chunked {
            let unreadable = |error| self.unreadable_from(from, &error);
            let name = self.chunk_at(from).await.map_err(unreadable)?;
            last = last.min(name.last);
            let entries = self.entries(name).await.map_err(unreadable)?;
            read.extend(entries.iter().filter(|(index, _)| (from..=last).contains(index)).cloned());
        }
        if read.last().is_none_or(|(index, _)| *index < last) {
            read.push((last, Bytes::new()));
        }
        Ok(read)
    }

    /// The first entry from `from` on that has changes and is stamped at a time or later. Errors: also if a chunk is missing that
    /// may have such an entry.
    pub(super) async fn first_since(&self, from: u64, ms: u64) -> Result<Option<u64>, Error> {
        if ms >= self.offload.before_ms {
            return Ok(None);
        }
        let start = self.after_early_chunks(from, ms).await.map_err(|error| unreadable(self.node, &error))?;
        self.first_in_chunks(start, ms).await.map_err(|error| self.unreadable_from(start, &error))
    }

    /// The index after the last listed chunk that ends before a time, or `from` if that is higher. Stamps rise with the indexes, so
    /// all entries before that index are too early, whether their chunks exist or not.
    async fn after_early_chunks(&self, from: u64, ms: u64) -> Result<u64, objects::Error> {
        let mut low = from;
        let mut high = self.offload.chunked + 1;
        let mut probe = from;
        while low < high {
            let (names, is_all) = self.list(probe).await?;
            let early = names.partition_point(|name| name.stamp_ms < ms);
            match early.checked_sub(1).map(|at| names[at]) {
                Some(last_early) if early < names.len() || is_all => return Ok(last_early.last + 1),
                Some(last_early) => low = last_early.last + 1,
                None => high = probe,
            }
            probe = low + high.saturating_sub(low) / 2;
        }
        Ok(low)
    }

    /// The first entry from `start` on that is stamped at a time or later. That is in the first chunk that the store lists from
    /// there on. But the cache may still have the smaller chunks that were merged into that one, so this goes on to the next.
    async fn first_in_chunks(&self, mut start: u64, ms: u64) -> Result<Option<u64>, objects::Error> {
        while start <= self.offload.chunked.min(self.offload.index) {
            let name = self.chunk_at(start).await?;
            let entries = self.entries(name).await?;
            let first = entries
                .iter()
                .find(|(index, payload)| *index >= start && entry::time_of(payload) >= Some(ms));
            if let Some((index, _)) = first {
                return Ok(Some(*index).filter(|index| *index <= self.offload.index));
            }
            start = name.last + 1;
        }
        Ok(None)
    }

    /// The last entry with records from `from` on that is stamped before a time, if younger entries follow it.
    async fn last_record_before(&self, from: u64, ms: u64) -> Result<Option<u64>, objects::Error> {
        let start = self.after_early_chunks(from, ms).await?;
        let Some(young) = self.first_in_chunks(start, ms).await? else { return Ok(None) };
        Ok(self.changes_end(from, young - 1).await?.map(|end| end.index))
    }

    /// Where the changes in `from..=last` end; `None`: there are none.
    async fn changes_end(&self, from: u64, last: u64) -> Result<Option<Offset>, objects::Error> {
        let mut last = last.min(self.offload.chunked);
        while last >= from {
            let name = self.chunk_at(last).await?;
            let entries = self.entries(name).await?;
            // A chunk also has the entries with checkpoints of readers.
            let end_of = |(index, payload): &(u64, Bytes)| {
                let ordinal = Entry::decode(payload.clone()).ok()?.record_count() as u32;
                (ordinal > 0).then_some(Offset { index: *index, ordinal })
            };
            if let Some(end) = entries.iter().rev().filter(|(index, _)| *index <= last).find_map(end_of) {
                return Ok(Some(end).filter(|end| end.index >= from));
            }
            last = name.first - 1;
        }
        Ok(None)
    }

    /// Where the records end that a trim up to `index` removes, with those trimmed before.
    async fn trimmed_end(&self, state: &PartitionState, index: u64) -> Result<Offset, objects::Error> {
        for range in state.trimmed_ranges(index).rev() {
            if let Some(end) = self.changes_end(*range.start(), *range.end()).await? {
                return Ok(end);
            }
        }
        Ok(state.trimmed_records_end())
    }
}

/// The stamp of a log's oldest record in the archive; `None`: it has none there, or the archive did not say in time.
pub(super) async fn oldest_ms(node: &Node, group: GroupId, state: &PartitionState) -> Option<u64> {
    let first = state.trimmed.map_or(0, |trimmed| trimmed + 1);
    let part = Offloaded::at(node, group, state, first)?;
    let stamp_ms = async {
        let index = part.first_since(first, 0).await.ok()??;
        entry::time_of(&part.read(index, index + 1).await.ok()?.first()?.1)
    };
    timeout(OLDEST_TIMEOUT, stamp_ms).await.ok()?
}

/// The entry that cuts a long stream's log at `index`, which is stamped before `before_ms`; `Err`: the index to trim instead.
pub(super) fn offload(
    node: &Node,
    group: GroupId,
    state: &PartitionState,
    index: u64,
    before_ms: u64,
) -> Result<Control, u64> {
    let (catalog, start) = (node.catalog(), state.indexing.history.ok_or(index)?);
    let log = catalog.archive.progress.get(&(start.id, group)).map(|progress| progress.log);
    let after = log.map_or(start.index, |log| log.start);
    if state.cut_index() < Some(after) {
        return Err(index.min(after));
    }
    let log = log.filter(|log| log.is_final || index <= log.scanned).ok_or(index)?;
    let folder = catalog.archive.histories.get(&start.id).ok_or(index)?.folder.clone();
    let parts = state.offloaded.iter().flat_map(|offloaded| offloaded.parts());
    let earlier = parts.filter(|part| part.history != start.id && Some(part.index) > state.trimmed);
    let earlier = earlier.map(|part| Offload { earlier: Vec::new(), ..part.clone() }).collect();
    Ok(Control::Offload(Offload {
        index,
        before_ms,
        chunked: log.chunked,
        folder,
        history: start.id,
        earlier,
    }))
}

impl Node {
    /// The last entry of a long stream's log that the archive does not get, so that it is kept only for the local retention.
    /// `None`: there is no such entry, or there are older ones in the archive.
    pub(crate) fn last_local_only(&self, replica: &Replica) -> Option<u64> {
        let is_long = has_long_stream(self, replica);
        let (is_offloaded, start) = {
            let state = replica.state.borrow();
            (state.offloaded.is_some(), state.indexing.history)
        };
        (is_long && !is_offloaded).then(|| start.map_or(u64::MAX, |start| self.archive_start(replica, start)))
    }
}

/// For a log that could not be offloaded. If the archive never gets those entries, has the oldest ancestor trim what it has
/// there: records go oldest first, and the log cannot stay on the disk until those are old enough.
pub(super) fn make_way(node: &Node, replica: &Replica) {
    let catalog = node.catalog();
    let state = replica.state.borrow().clone();
    let is_only_behind = state.indexing.history.is_some_and(|start| {
        (start.is_inherited || state.trimmed >= Some(start.index))
            && catalog.archive.open_history(start.id).is_some()
    });
    if is_only_behind || !has_long_stream(node, replica) {
        return;
    }
    let table = catalog.tables.get(&replica.table);
    let Some(ancestor) = table.and_then(|table| table.oldest_kept_ancestor(replica.group.id())) else {
        return;
    };
    let sender = node.clone();
    // A task of its own: the ancestor may rest.
    node.spawn("making way", async move {
        if let Err(error) = sender.send(ancestor, TrimOffloaded).await {
            tracing::warn!(group = ancestor.0, %error, "the logs of a partition's children are kept until it is trimmed");
        }
    });
}

impl PartitionRequest for TrimOffloaded {
    const IS_READ: bool = false;

    async fn handle(self, node: &Node, replica: &Replica) -> Result<(), Error> {
        node.ensure_leader(replica)?;
        let state = replica.state.borrow().clone();
        let first = state.trimmed.map_or(0, |trimmed| trimmed + 1);
        let Some(part) = Offloaded::at(node, replica.group.id(), &state, first) else { return Ok(()) };
        let before_ms = Some(part.offload.before_ms);
        for index in state.trim_steps(part.offload.index) {
            let state = replica.state.borrow().clone();
            let found = timeout(CHANGES_END_TIMEOUT, part.trimmed_end(&state, index)).await;
            let changes_end = found.ok().and_then(Result::ok);
            replica.propose_control(Control::Trim { index, changes_end, before_ms }).await?;
        }
        Ok(())
    }
}

/// Moves the trim horizons within the offloaded parts of the logs led here, until the node stops. A task of its own, because
/// the store may be slow.
pub(crate) async fn run(node: Node) {
    let mut catalog = node.watch_catalog();
    let _ = catalog.wait_for(|catalog| !catalog.archive.folder.is_empty()).await;
    let mut checks = Checks::default();
    loop {
        tokio::time::sleep(TICK).await;
        node.archive().chunks.chunks.remove_idle();
        checks.retain(|group| node.running_replica(*group).is_some());
        let mut due = Vec::new();
        for replica in node.replicas_where(|it| it.is_serving() && it.state.borrow().offloaded.is_some()) {
            let Some((cutoff_ms, retention_ms)) = full_cutoff_ms(&node, &replica) else { continue };
            // With a retention no longer than the local one, records are due as soon as they are offloaded.
            let is_all_due =
                replica.state.borrow().offloaded.as_ref().is_some_and(|it| it.before_ms <= cutoff_ms);
            if !waits_for_parent(&node, &replica)
                && (checks.begin(replica.group.id(), retention_ms) || is_all_due)
            {
                due.push((replica, cutoff_ms, retention_ms));
            }
        }
        let check = CatalogCheck::default();
        for (replica, cutoff_ms, retention_ms) in due {
            let trimmed = trim(&node, &replica, cutoff_ms, retention_ms, &check);
            if let Ok(Err(error)) = timeout(TRIM_TIMEOUT, trimmed).await {
                tracing::debug!(group = replica.group.id().0, %error, "could not move the trim horizon");
            }
        }
    }
}

async fn trim(
    node: &Node,
    replica: &Replica,
    cutoff_ms: u64,
    retention_ms: u64,
    check: &CatalogCheck,
) -> Result<(), Error> {
    let (group, state) = (replica.group.id(), replica.state.borrow().clone());
    let first = state.trimmed.map_or(0, |trimmed| trimmed + 1);
    let Some(part) = Offloaded::at(node, group, &state, first) else { return Ok(()) };
    let unreadable = |error| unreadable(node, &error);
    let last = if part.offload.before_ms <= cutoff_ms {
        Some(part.offload.index)
    } else {
        let (names, _) = part.list(first).await.map_err(unreadable)?;
        let chunks = names.iter().filter(|name| name.stamp_ms < cutoff_ms).map(|name| name.last);
        let rollovers =
            state.shards.iter().flat_map(|shard| &shard.rollovers).map(|it| (it.index, it.created_ms));
        let closed = state.shards.iter().filter_map(|shard| shard.closed.zip(shard.closed_ms));
        let ends = rollovers.chain(closed).filter(|(_, ms)| *ms < cutoff_ms).map(|(index, _)| index);
        let given_up = node.catalog().archive.kept_after(part.offload.history, group);
        // A chunk may span hours.
        let last_old = match part.last_record_before(first, cutoff_ms).await {
            // A hole must not keep the chunks before it from being trimmed.
            Err(objects::Error::Missing(_)) => None,
            found => found.map_err(unreadable)?,
        };
        chunks.chain(ends).chain(given_up).chain(last_old).max().map(|last| last.min(part.offload.index))
    };
    let Some(index) = last.filter(|last| *last >= first) else { return Ok(()) };
    if !check.is_current(node).await || full_retention_ms(node, replica) > retention_ms {
        return Ok(());
    }
    // What the archive has given up may be younger than the cutoff.
    let is_given_up = node.catalog().archive.kept_after(part.offload.history, group) >= Some(index);
    let before_ms = Some(if is_given_up { part.offload.before_ms } else { cutoff_ms });
    for index in state.trim_steps(index) {
        let state = replica.state.borrow().clone();
        let changes_end = match part.trimmed_end(&state, index).await {
            Ok(end) => Some(end),
            // Without the end, a reader that has all these records would be told of a gap.
            Err(error @ objects::Error::Unavailable(_)) => return Err(unreadable(error)),
            Err(_) => None,
        };
        replica.propose_control(Control::Trim { index, changes_end, before_ms }).await?;
    }
    Ok(())
}
