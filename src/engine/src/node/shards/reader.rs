//! Reads a shard: decodes the log from an iterator up to the last applied entry into changes.

use std::time::Duration;

use watertable_core::{
    model::id::GroupId,
    partition::{
        Change, Offset, ShardState,
        entry::{self, Body, Entry},
    },
    stream::{Cursor, Start, last_before},
};

use crate::{
    log,
    node::{
        Error, Node,
        replica::handle::Replica,
        routing::request::{Changes, LoggedChange, RecordsRequest},
    },
    raft::Published,
};

/// Bytes of log read at once.
const READ_BYTES: usize = 2 * 1024 * 1024;

impl Node {
    /// Finds where a reader of a shard starts, on the leader: the position of LATEST, of a timestamp or of the trim
    /// horizon.
    pub(crate) async fn locate_here(
        &self,
        replica: &Replica,
        stream_ms: u64,
        start: Start,
    ) -> Result<Cursor, Error> {
        self.confirm(replica, true).await?;
        let published = replica.published.borrow().clone();
        let shard = published.shard(stream_ms).ok_or(Error::Trimmed)?;
        let (first, last) = readable(&published, shard);
        let at = |index| Cursor { index, ordinal: 0 };
        match start {
            Start::TrimHorizon => Ok(at(first)),
            Start::Latest => Ok(at(last + 1)),
            Start::At(cursor) | Start::After(cursor) => Ok(cursor),
            Start::Timestamp(ms) if first > last => {
                let _ = ms;
                Ok(at(first))
            }
            Start::Timestamp(ms) => {
                let (log, group) = (self.shared.log.clone(), replica.group.id());
                let search = move || last_before(first, last, ms, |index| time_of(&log, group, index));
                let found = self.shared.environment.blocking(search).await;
                match found.map_err(|error| Error::internal("a search was cut short", &error))? {
                    Ok(found) => Ok(at(found.map_or(first, |index| index + 1))),
                    Err(log::Error::Trimmed { .. }) => Ok(at(first)),
                    Err(error) => Err(Error::internal("the log could not be read", &error)),
                }
            }
        }
    }

    /// Returns the records of a shard that this replica has applied; waits up to `wait_ms` for the first.
    pub(crate) async fn records_here(
        &self,
        replica: &Replica,
        request: RecordsRequest,
    ) -> Result<Changes, Error> {
        let mut published = replica.published.clone();
        let deadline = tokio::time::Instant::now() + Duration::from_millis(request.wait_ms);
        let mut cursor = request.cursor;
        loop {
            replica.group.note_read();
            let state = published.borrow_and_update().clone();
            let page = self.page(replica.group.id(), &state, RecordsRequest { cursor, ..request }).await;
            let page = match page {
                // The log was cut while its oldest records were being read: start again at the new oldest.
                Err(Error::Trimmed) if cursor.is_none() && published.borrow().trimmed > state.trimmed => {
                    continue;
                }
                page => page?,
            };
            if !page.changes.is_empty() || page.next.is_none() || request.wait_ms == 0 {
                return Ok(page);
            }
            cursor = page.next;
            match tokio::time::timeout_at(deadline, published.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(Error::no_leader()),
                Err(_) => return Ok(page),
            }
        }
    }

    async fn page(
        &self,
        group: GroupId,
        state: &Published,
        request: RecordsRequest,
    ) -> Result<Changes, Error> {
        let Some(shard) = state.shard(request.stream_ms) else {
            return match request.cursor {
                // This replica has not applied the entry that opens the shard yet.
                _ if request.stream_ms > state.newest_stream_ms => {
                    Err(Error::Unavailable("the shard is not here yet".to_owned()))
                }
                // The shard was closed and is trimmed completely: nothing follows the trim horizon.
                None => Ok(Changes { changes: Vec::new(), next: None }),
                Some(Cursor { index, ordinal })
                    if state.trimmed_end.is_some_and(|end| end <= Offset { index, ordinal }) =>
                {
                    Ok(Changes { changes: Vec::new(), next: None })
                }
                Some(_) => Err(Error::Trimmed),
            };
        };
        let (first, last) = readable(state, shard);
        let mut cursor = match request.cursor {
            None => Cursor { index: first, ordinal: 0 },
            // Records between the cursor and the oldest record were trimmed.
            Some(cursor) if first > shard.opened + 1 && !state.has_all_from(cursor.index, cursor.ordinal) => {
                return Err(Error::Trimmed);
            }
            Some(cursor) => cursor.max(Cursor { index: first, ordinal: 0 }),
        };
        let mut page = Changes { changes: Vec::new(), next: None };
        let mut bytes = 0;
        'page: while cursor.index <= last && page.changes.len() < request.records_max {
            let entries = match self.read_log(group, cursor.index, last + 1).await {
                // Return what could be read; the next page reports the error.
                Err(_) if !page.changes.is_empty() => break,
                read => read?,
            };
            if entries.is_empty() {
                break;
            }
            for (at, payload) in entries {
                let room = (request.records_max, request.bytes_max.saturating_sub(bytes));
                let (taken, next) = match take(at.index, cursor.ordinal, payload, room, &mut page.changes) {
                    Err(_) if !page.changes.is_empty() => {
                        let last = page.changes.last().filter(|last| last.index == at.index);
                        let behind =
                            last.map(|last| Cursor { index: last.index, ordinal: last.ordinal }.next());
                        cursor = behind.unwrap_or(cursor);
                        break 'page;
                    }
                    taken => taken?,
                };
                bytes += taken;
                cursor = next;
                if cursor.index == at.index {
                    break 'page; // there was no room for the whole entry
                }
            }
        }
        let drained = shard.closed.is_some_and(|closed| cursor.index >= closed);
        page.next = (!drained).then_some(cursor);
        Ok(page)
    }

    /// Where the changes end that a trim up to `index` removes, with those trimmed before. `None`: that is unknown, or no
    /// reader can ask.
    pub(crate) async fn changes_end(&self, replica: &Replica, index: u64) -> Option<Offset> {
        let state = Some(replica.published.borrow().clone()).filter(|state| !state.shards.is_empty())?;
        let (log, group) = (self.shared.log.clone(), replica.group.id());
        let search = move || {
            for index in (state.trimmed.map_or(0, |trimmed| trimmed + 1)..=index).rev() {
                let (_, payload) = log.read(group, index, index + 1, 1).ok()?.pop()?;
                if let Ok(Entry { body: Body::Changes(changes), .. }) = Entry::decode(payload)
                    && let ordinal @ 1.. = u32::try_from(changes.count()).ok()?
                {
                    return Some(Offset { index, ordinal });
                }
            }
            if state.trimmed.is_some() { state.trimmed_end } else { Some(Offset::default()) }
        };
        self.shared.environment.blocking(search).await.ok()?
    }

    /// The changes in a partition's log from `from` on and below `end`, entry by entry; about as many as are read at once.
    pub(crate) async fn logged_changes(
        &self,
        group: GroupId,
        from: u64,
        end: u64,
    ) -> Result<Vec<(u64, Vec<Change>)>, Error> {
        let corrupt =
            |error: watertable_core::model::Corrupt| Error::internal("an entry does not decode", &error);
        let entries = self.read_log(group, from, end).await?.into_iter();
        let changes = entries.map(|(at, payload)| {
            if entry::time_of(&payload).is_none() {
                return Ok((at.index, Vec::new())); // one of Raft's own entries
            }
            match Entry::decode(payload).map_err(corrupt)?.body {
                Body::Changes(changes) => Ok((at.index, changes.collect::<Result<_, _>>().map_err(corrupt)?)),
                Body::Fed(..) | Body::Control(_) => Ok((at.index, Vec::new())),
            }
        });
        changes.collect()
    }

    /// Reads log entries: at once if they are in memory, else on a thread that may block.
    async fn read_log(
        &self,
        group: GroupId,
        from: u64,
        end: u64,
    ) -> Result<Vec<(watertable_core::model::id::Position, bytes::Bytes)>, Error> {
        let log = &self.shared.log;
        let read = if log.is_in_tail(group, from) {
            log.read(group, from, end, READ_BYTES)
        } else {
            let log = log.clone();
            let read = self.shared.environment.blocking(move || log.read(group, from, end, READ_BYTES)).await;
            read.map_err(|error| Error::internal("a read was cut short", &error))?
        };
        read.map_err(|error| match error {
            log::Error::Trimmed { .. } => Error::Trimmed,
            error => Error::internal("the log could not be read", &error),
        })
    }
}

/// The first and last index that may hold records of a shard now. There are none if the first is above the last.
fn readable(state: &Published, shard: &ShardState) -> (u64, u64) {
    let first = (shard.opened + 1).max(state.trimmed.map_or(0, |trimmed| trimmed + 1));
    let applied = state.applied.map_or(0, |applied| applied.index);
    (first, shard.closed.map_or(applied, |closed| applied.min(closed - 1)))
}

/// Takes the changes of one entry from `ordinal` on while there is room, but always the first of a page. Returns their
/// bytes and where to continue.
fn take(
    index: u64,
    ordinal: u32,
    payload: bytes::Bytes,
    (records_max, bytes_max): (usize, usize),
    into: &mut Vec<LoggedChange>,
) -> Result<(usize, Cursor), Error> {
    let behind = Cursor { index: index + 1, ordinal: 0 };
    if entry::time_of(&payload).is_none() {
        return Ok((0, behind)); // one of Raft's own entries
    }
    let corrupt =
        |error: watertable_core::model::Corrupt| Error::internal("an entry does not decode", &error);
    let Entry { now_ms, body, hidden, .. } = Entry::decode(payload).map_err(corrupt)?;
    let Body::Changes(changes) = body else { return Ok((0, behind)) };
    let mut bytes = 0;
    for (place, change) in (0..).zip(changes) {
        if place < ordinal {
            continue;
        }
        let change = change.map_err(corrupt)?;
        let fits = into.len() < records_max && bytes + change.encoded_len() <= bytes_max;
        if !fits && !into.is_empty() {
            return Ok((bytes, Cursor { index, ordinal: place }));
        }
        bytes += change.encoded_len();
        into.push(LoggedChange {
            index,
            ordinal: place,
            now_ms,
            existed: change.version_before.is_some(),
            new: change.new_image(),
            key: change.key,
            old: change.old,
            is_expiry: change.is_expiry,
            together: hidden.together(place),
        });
    }
    Ok((bytes, behind))
}

/// The timestamp of an entry; Raft's own entries have none.
pub(crate) fn time_of(log: &log::Log, group: GroupId, index: u64) -> Result<Option<u64>, log::Error> {
    let entries = log.read(group, index, index + 1, 1)?;
    Ok(entries.first().and_then(|(_, payload)| entry::time_of(payload)))
}
