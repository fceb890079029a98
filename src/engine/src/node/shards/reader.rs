//! Serves the readers of a shard: decodes the log into changes, from a cursor up to the last applied entry.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;
use watertable_core::{
    model::{
        Corrupt,
        id::{GroupId, Position},
    },
    partition::{
        Change, Checkpoint, Control, DueChange, DueTicket, IndexFeedBatch, IndexFeedPosition, Offset,
        PageLimits,
        entry::{self, Body, Entry},
    },
    stream::{Cursor, EraId, Fate, Start, last_before},
};
use watertable_log as log;
use watertable_raft::PartitionState;

use super::{offload::Offloaded, timeline::timeline_of};
use crate::node::{
    Error, Node,
    repair::entries,
    replica::handle::Replica,
    routing::{
        partition::{PartitionRequest, ReadFrom},
        request::{
            ChangePage, GetCheckpoint, GetIndexPosition, GetSealedCheckpoint, Locate, LoggedChange,
            RecordsRequest, SaveCheckpoints,
        },
    },
};

/// Bytes of log read at once.
const READ_BYTES: usize = 2 * 1024 * 1024;
/// The same for each record that is wanted. Measuring a lag wants only one.
const READ_BYTES_PER_RECORD: usize = 32 * 1024;

/// The reads of the log for one page.
struct PageReads {
    bytes_max: usize,
    /// Taken before the first read from the disk, and kept until the page is complete. So readers that wait hold nothing.
    turn: Option<Arc<OwnedSemaphorePermit>>,
}

impl PageReads {
    fn new(records_max: usize) -> Self {
        Self { bytes_max: records_max.saturating_mul(READ_BYTES_PER_RECORD).min(READ_BYTES), turn: None }
    }
}

impl ChangePage {
    /// The page at the end of a closed shard.
    pub(crate) const END: Self = Self { changes: Vec::new(), next: None, mark: None };
}

impl PartitionRequest for Locate {
    async fn handle(self, node: &Node, replica: &Replica) -> Result<Cursor, Error> {
        node.ensure_readable(replica, true).await?;
        let published = as_seen(&replica.state.borrow(), self.sees_backlog);
        let shard = published.shard(self.stream_ms).ok_or(Error::Trimmed)?;
        let (first, last) = readable_range(&published, shard.opened, shard.closed);
        let at = |index| Cursor { index, ordinal: 0 };
        match self.start {
            Start::TrimHorizon => Ok(at(first)),
            Start::Latest => Ok(at(last + 1)),
            Start::At(cursor) | Start::After(cursor) => Ok(cursor),
            Start::Timestamp(_) if first > last => Ok(at(first)),
            Start::Timestamp(ms) => {
                let (log, group) = (node.shared.log.clone(), replica.group.id());
                let mut from = first;
                while let Some(offloaded) = Offloaded::at(node, group, &published, from) {
                    if let Some(index) = offloaded.first_since(from, ms).await? {
                        return Ok(at(index.min(last + 1)));
                    }
                    from = offloaded.end();
                }
                let first = first.max(published.cut_index().map_or(0, |cut| cut + 1));
                if first > last {
                    return Ok(at(last + 1));
                }
                let search = move || last_before(first, last, ms, |index| time_of(&log, group, index));
                match node.run_blocking(search).await? {
                    Ok(before) => Ok(at(before.map_or(first, |index| index + 1))),
                    Err(log::Error::Trimmed { .. }) => Ok(at(first)),
                    Err(error) => Err(Error::unreadable_log(error)),
                }
            }
        }
    }
}

impl PartitionRequest for RecordsRequest {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::for_consistency(self.consistent)
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<ChangePage, Error> {
        node.ensure_readable(replica, self.consistent).await?;
        node.read_local_records(replica, self).await
    }
}

impl PartitionRequest for SaveCheckpoints {
    const IS_READ: bool = false;

    async fn handle(self, node: &Node, replica: &Replica) -> Result<(), Error> {
        node.ensure_leader(replica)?;
        let Self(checkpoints) = self;
        let index = replica.propose_control(Control::Progress(checkpoints)).await?;
        // Only what was stored before the seal goes to the first child.
        let is_late = replica.state.borrow().sealed.as_ref().is_some_and(|seal| seal.index < index);
        if is_late { Err(Error::Moved) } else { Ok(()) }
    }
}

impl PartitionRequest for GetCheckpoint {
    async fn handle(self, node: &Node, replica: &Replica) -> Result<Option<Checkpoint>, Error> {
        node.ensure_readable(replica, replica.is_serving()).await?;
        let Self(reader) = self;
        let checkpoint = node.local_checkpoint(replica, reader);
        if replica.state.borrow().is_split() { Err(Error::Moved) } else { Ok(checkpoint) }
    }
}

impl PartitionRequest for GetSealedCheckpoint {
    async fn handle(self, node: &Node, replica: &Replica) -> Result<Option<Checkpoint>, Error> {
        node.ensure_readable(replica, replica.is_serving()).await?;
        let Self(reader) = self;
        Ok(node.local_checkpoint(replica, reader))
    }
}

impl PartitionRequest for IndexFeedBatch {
    const IS_READ: bool = false;

    async fn handle(self, node: &Node, replica: &Replica) -> Result<Option<IndexFeedPosition>, Error> {
        node.prefetch(replica.table, || self.entries.iter().map(|(key, _)| key.clone()).collect()).await;
        node.accept_feed(replica, self).await
    }
}

impl PartitionRequest for GetIndexPosition {
    async fn handle(self, node: &Node, replica: &Replica) -> Result<Option<IndexFeedPosition>, Error> {
        node.ensure_readable(replica, true).await?;
        Ok(replica.state.borrow().indexing.feed_positions.get(&self.source).cloned())
    }
}

impl Node {
    /// Returns the records of a shard that this replica has applied; waits up to `wait_ms` for the first.
    pub(crate) async fn read_local_records(
        &self,
        replica: &Replica,
        request: RecordsRequest,
    ) -> Result<ChangePage, Error> {
        if request.timeline.is_some_and(|known| known < timeline_of(&self.catalog(), request.group)) {
            return Err(Error::unavailable("the reader's node has not heard of a recovery yet"));
        }
        let mut published = replica.state.clone();
        let deadline = tokio::time::Instant::now() + Duration::from_millis(request.wait_ms);
        let mut cursor = request.cursor;
        loop {
            replica.group.record_read();
            let state = as_seen(&published.borrow_and_update(), request.sees_backlog);
            let page =
                self.read_records(replica.group.id(), &state, RecordsRequest { cursor, ..request }).await;
            let page = match page {
                Err(Error::Trimmed)
                    if have_moved(&state, &published.borrow(), cursor, request.sees_backlog) =>
                {
                    continue;
                }
                page => page?,
            };
            let is_woken = request.wakes_at_any_entry && page.next != cursor;
            if !page.changes.is_empty() || page.next.is_none() || request.wait_ms == 0 || is_woken {
                return Ok(page);
            }
            // A replica that is behind the reader's mark has not moved the reader.
            cursor = if page.mark.is_some() || request.mark.is_none() { page.next } else { cursor };
            match tokio::time::timeout_at(deadline, published.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(Error::unavailable("the replica has stopped")),
                Err(_) => return Ok(page),
            }
        }
    }

    async fn read_records(
        &self,
        group: GroupId,
        state: &PartitionState,
        request: RecordsRequest,
    ) -> Result<ChangePage, Error> {
        let eras = state.known_eras();
        let is_behind = match request.mark.map(|mark| eras.fate(mark)) {
            Some(Fate::Lost) => return Err(Error::LostPosition),
            Some(Fate::Unknown) if request.consistent => return Err(Error::LostPosition),
            Some(Fate::Unknown) => true,
            Some(Fate::Kept) | None => false,
        };
        if is_behind {
            let next = Some(request.cursor.unwrap_or_default());
            return Ok(ChangePage { changes: Vec::new(), next, mark: None });
        }
        if request.records_max == 0 && request.cursor.is_none() && request.mark.is_some() {
            // Only the mark was in question, and it may be of a stream that this log does not have.
            return Ok(ChangePage { changes: Vec::new(), next: None, mark: request.mark });
        }
        let Some(shard) = state.shard(request.stream_ms) else {
            return match request.cursor {
                // This replica has not applied the entry that opens the shard yet.
                _ if request.stream_ms > state.newest_stream_ms => {
                    Err(Error::unavailable("the replica has not opened the shard yet"))
                }
                // The shard was closed and is trimmed completely: nothing follows the trim horizon.
                None => Ok(ChangePage::END),
                Some(Cursor { index, ordinal })
                    if state.has_finished(request.stream_ms, Offset { index, ordinal }) =>
                {
                    Ok(ChangePage::END)
                }
                Some(_) => Err(Error::Trimmed),
            };
        };
        let (opened, closed) =
            request.opened.map_or((shard.opened, shard.closed), |it| (it, shard.end_of(it)));
        let (first, last) = readable_range(state, opened, closed);
        let last = last.min(request.last_index.unwrap_or(u64::MAX));
        let mut cursor = match request.cursor {
            None => Cursor { index: first, ordinal: 0 },
            // Records between the cursor and the oldest record were trimmed.
            Some(cursor)
                if state.trimmed > Some(shard.opened)
                    && !state.has_all_from(cursor.index, cursor.ordinal) =>
            {
                return Err(Error::Trimmed);
            }
            Some(cursor) => cursor.max(Cursor { index: first, ordinal: 0 }),
        };
        let mut page = ChangePage::END;
        let mut bytes = 0;
        let mut reads = PageReads::new(request.records_max);
        'page: while cursor.index <= last && page.changes.len() < request.records_max {
            let entries = match self.read_shard(group, state, cursor.index, last + 1, &mut reads).await {
                // Return what could be read; the next page reports the error.
                Err(_) if !page.changes.is_empty() => break,
                read => read?,
            };
            if entries.is_empty() {
                break;
            }
            for (index, payload) in entries {
                let from = if index == cursor.index { cursor } else { Cursor { index, ordinal: 0 } };
                let limits = PageLimits {
                    items_max: request.records_max,
                    bytes_max: request.bytes_max.saturating_sub(bytes),
                };
                let payload = self.shared.entry_cache.decompress(payload).map_err(corrupt);
                let (appended, next) = match payload.and_then(|payload| {
                    append_changes(from, eras.at(index), payload, limits, request.due, &mut page.changes)
                }) {
                    Err(_) if !page.changes.is_empty() => {
                        let last = page.changes.last().filter(|last| last.index == index);
                        let after =
                            last.map(|last| Cursor { index: last.index, ordinal: last.ordinal }.next());
                        cursor = after.unwrap_or(cursor);
                        break 'page;
                    }
                    appended => appended?,
                };
                bytes += appended;
                cursor = next;
                if cursor.index == index {
                    break 'page; // the entry did not fit completely
                }
            }
        }
        let drained = closed.is_some_and(|closed| cursor.index >= closed);
        page.next = (!drained).then_some(cursor);
        let is_applied = state.applied.is_some_and(|applied| cursor.last_index() <= applied.index);
        page.mark = is_applied.then(|| eras.mark(cursor.last_index()));
        Ok(page)
    }

    /// Where the records end that a trim up to `index` removes, with those trimmed before. `None`: that is unknown, or the
    /// partition never had a shard.
    ///
    /// Changes outside of shards do not count. Otherwise a reader with the last record of a stream that was turned off
    /// would be told of a gap.
    pub(crate) async fn changes_end(&self, replica: &Replica, index: u64) -> Option<Offset> {
        let state = replica.state.borrow().clone();
        self.changes_end_in(replica.group.id(), state, index).await
    }

    /// The same for a given state of a partition.
    pub(super) async fn changes_end_in(
        &self,
        group: GroupId,
        state: PartitionState,
        mut index: u64,
    ) -> Option<Offset> {
        if state.newest_stream_ms == 0 {
            return None;
        }
        loop {
            let log = self.shared.log.clone();
            let state = state.clone();
            // Errors: the index of an entry that cannot be read.
            let search = move || {
                for index in state.trimmed_ranges(index).flatten().rev() {
                    let read = log.read(group, index, index + 1, 1).unwrap_or_default();
                    let (_, payload) = read.into_iter().next().ok_or(index)?;
                    if let Some(end) = end_of_records(index, payload) {
                        return Ok(end);
                    }
                }
                Ok::<_, u64>(state.trimmed_records_end())
            };
            let unreadable = match self.shared.environment.blocking(search).await.ok()? {
                Ok(end) => return Some(end),
                Err(unreadable) => unreadable,
            };
            // With an unknown end, every reader before the trim would be told of a gap.
            let payload = entries::fetch_one(self, group, unreadable).await?;
            if let Some(end) = end_of_records(unreadable, payload) {
                return Some(end);
            }
            index = unreadable.checked_sub(1)?;
        }
    }

    /// The changes in a partition's log in `from..end`, entry by entry, up to about [`READ_BYTES`].
    pub(crate) async fn logged_changes(
        &self,
        group: GroupId,
        from: u64,
        end: u64,
    ) -> Result<Vec<(u64, Vec<Change>)>, Error> {
        let entries = self.read_log(group, from, end, &mut PageReads::new(usize::MAX)).await?.into_iter();
        let changes = entries.map(|(at, payload)| {
            if entry::time_of(&payload).is_none() {
                return Ok((at.index, Vec::new())); // one of Raft's own entries
            }
            match self.shared.entry_cache.decompress(payload).and_then(Entry::decode).map_err(corrupt)?.body {
                Body::Changes(changes) => Ok((at.index, changes.collect::<Result<_, _>>().map_err(corrupt)?)),
                Body::IndexChanges(..) | Body::Control(_) => Ok((at.index, Vec::new())),
            }
        });
        changes.collect()
    }

    /// Reads entries that may have records, from the log or the archive.
    async fn read_shard(
        &self,
        group: GroupId,
        state: &PartitionState,
        from: u64,
        end: u64,
        reads: &mut PageReads,
    ) -> Result<Vec<(u64, Bytes)>, Error> {
        match Offloaded::at(self, group, state, from) {
            Some(offloaded) => {
                reads.turn = None; // a store that hangs must not hold up reads from the disk
                Box::pin(offloaded.read(from, end)).await
            }
            None => Ok(self
                .read_log(group, from, end, reads)
                .await?
                .into_iter()
                .map(|(at, it)| (at.index, it))
                .collect()),
        }
    }

    /// Reads log entries: at once if they are in memory, else on a thread that may block.
    async fn read_log(
        &self,
        group: GroupId,
        from: u64,
        end: u64,
        reads: &mut PageReads,
    ) -> Result<Vec<(Position, Bytes)>, Error> {
        let log = &self.shared.log;
        let bytes_max = reads.bytes_max;
        let read = if log.is_in_tail(group, from) {
            log.read(group, from, end, bytes_max)
        } else {
            if reads.turn.is_none() {
                reads.turn = Some(self.admit_cold_page().await.into());
            }
            let log = log.clone();
            let turn = reads.turn.clone();
            let read = move || {
                let _turn = turn; // the thread goes on if the reader has gone
                log.read_before_damage(group, from, end, bytes_max)
            };
            self.run_blocking(read).await?
        };
        read.map_err(|error| match error {
            log::Error::Trimmed { .. } => Error::Trimmed,
            error => Error::unreadable_log(error),
        })
    }
}

/// The offset after the last record of an entry; `None`: it has no records.
fn end_of_records(index: u64, payload: Bytes) -> Option<Offset> {
    let ordinal = u32::try_from(Entry::decode(payload).ok()?.record_count()).ok()?;
    (ordinal > 0).then_some(Offset { index, ordinal })
}

/// The state of a partition as a reader sees it.
fn as_seen(state: &PartitionState, sees_backlog: bool) -> PartitionState {
    if sees_backlog { state.clone() } else { state.visible().into_owned() }
}

/// Whether the records at a cursor have moved since a reader has `seen` the state, so that a failed read may succeed now: to the
/// archive, or to a new trim horizon. A read is repeated without a pause, so an unchanged state must never count.
fn have_moved(
    seen: &PartitionState,
    published: &PartitionState,
    cursor: Option<Cursor>,
    sees_backlog: bool,
) -> bool {
    let latest = as_seen(published, sees_backlog);
    latest.offloaded != seen.offloaded || (cursor.is_none() && latest.trimmed > seen.trimmed)
}

/// The first and last index that may hold records of a shard now. There are none if the first is above the last.
fn readable_range(state: &PartitionState, opened: u64, closed: Option<u64>) -> (u64, u64) {
    let first = (opened + 1).max(state.trimmed.map_or(0, |trimmed| trimmed + 1));
    let applied = state.applied.map_or(0, |applied| applied.index);
    (first, closed.map_or(applied, |closed| applied.min(closed - 1)))
}

/// Appends the changes of one entry from a cursor on while they fit, and always the first of a page. Returns their
/// bytes and where to continue.
fn append_changes(
    Cursor { index, ordinal }: Cursor,
    era: EraId,
    payload: Bytes,
    limits: PageLimits,
    ticket: Option<DueTicket>,
    into: &mut Vec<LoggedChange>,
) -> Result<(usize, Cursor), Error> {
    let after = Cursor { index: index + 1, ordinal: 0 };
    if entry::time_of(&payload).is_none() {
        return Ok((0, after)); // one of Raft's own entries
    }
    let Entry { now_ms, body, side_effects: hidden, .. } = Entry::decode(payload).map_err(corrupt)?;
    let mut bytes = 0;
    let mut append = |change: LoggedChange, change_bytes: usize| {
        let fits = into.len() < limits.items_max && bytes + change_bytes <= limits.bytes_max;
        if !fits && !into.is_empty() {
            return ControlFlow::Break(Cursor { index, ordinal: change.ordinal });
        }
        bytes += change_bytes;
        into.push(change);
        ControlFlow::Continue(())
    };
    match body {
        Body::Changes(changes) => {
            let salt = changes.salt();
            for (position, change) in (0..).zip(changes).skip(ordinal as usize) {
                let change = change.map_err(corrupt)?;
                let change_bytes = change.encoded_len();
                let logged = LoggedChange {
                    index,
                    ordinal: position,
                    now_ms,
                    existed: change.version_before.is_some(),
                    new: change.new_image(),
                    key: change.key,
                    old: change.old,
                    is_expiry: change.is_expiry,
                    transaction: hidden.transaction_at(position),
                    committed_ms: hidden.committed_ms_at(position),
                    salt,
                    writer: change.writer,
                    event_id: None,
                    era,
                };
                if let ControlFlow::Break(next) = append(logged, change_bytes) {
                    return Ok((bytes, next));
                }
            }
        }
        Body::Control(Control::Due(due)) => {
            let changes = (0..).zip(due.changes).skip(ordinal as usize);
            let is_admitted =
                |change: &DueChange| ticket.is_some_and(|ticket| change.is_for(ticket, due.attempt));
            for (position, change) in changes.filter(|(_, change)| is_admitted(change)) {
                let change_bytes = change.bytes();
                let logged = logged_due(Cursor { index, ordinal: position }, era, now_ms, change);
                if let ControlFlow::Break(next) = append(logged, change_bytes) {
                    return Ok((bytes, next));
                }
            }
        }
        Body::IndexChanges(..) | Body::Control(_) => {}
    }
    Ok((bytes, after))
}

/// A restored change has the stamp of its new entry, so it is kept for the whole retention.
fn logged_due(Cursor { index, ordinal }: Cursor, era: EraId, now_ms: u64, change: DueChange) -> LoggedChange {
    LoggedChange {
        index,
        ordinal,
        now_ms,
        key: change.key,
        existed: change.existed,
        old: change.old,
        new: change.new,
        is_expiry: change.is_expiry,
        transaction: change.transaction,
        committed_ms: Some(change.committed_ms.min(now_ms)),
        salt: None,
        writer: change.writer,
        event_id: Some(change.event_id),
        era,
    }
}

fn corrupt(error: Corrupt) -> Error {
    Error::internal("could not decode a log entry", &error)
}

/// The timestamp of an entry; Raft's own entries have none.
pub(crate) fn time_of(log: &log::Log, group: GroupId, index: u64) -> Result<Option<u64>, log::Error> {
    let entries = log.read(group, index, index + 1, 1)?;
    Ok(entries.first().and_then(|(_, payload)| entry::time_of(payload)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use watertable_core::{
        model::id::HistoryId,
        partition::{ExpiredRecords, Offload},
    };

    use super::*;

    #[test]
    fn archived_records_that_have_expired_for_a_reader_have_not_moved() {
        let offload = Offload {
            index: 5,
            before_ms: 0,
            chunked: 5,
            folder: String::new(),
            history: HistoryId(1),
            earlier: Vec::new(),
        };
        let mut published = PartitionState { offloaded: Some(Arc::new(offload)), ..Default::default() };
        let before_expiry = as_seen(&published, false);
        published.expired.push(ExpiredRecords { index: 9, changes_end: None, before_ms: None });
        let cursor = Some(Cursor::default());
        assert!(have_moved(&before_expiry, &published, cursor, false));
        assert!(!have_moved(&as_seen(&published, false), &published, cursor, false));
    }
}
