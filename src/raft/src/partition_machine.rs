//! The state machine of a partition: applies entries to the item store.

use std::{
    io,
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use watertable_core::{
    model::{
        HashRange,
        format::{self, Unreadable},
        format1,
        id::{GroupId, Position, TableId},
    },
    partition::{self, Batch, Checkpoints, IndexState, RecentCalls, Space, entry},
};
use watertable_log::{Lane, Log};
use watertable_storage::{Items, ItemsView, aside};

use super::{
    calls::SharedCalls,
    machine::{Children, LogPoint, Payload, StateMachine},
    snapshot::{Header, SnapshotSender, Spool},
    type_config::{LoggedMembers, Members},
};

/// Reads the state of a partition from a view of the items.
pub fn read_partition_state(view: &dyn ItemsView, group: GroupId) -> io::Result<PartitionState> {
    decode_state(view.state(group).map_err(io::Error::other)?)
}

/// The present state of a partition. With redb, a view fails once any other read has met damage. This function uses no view, so the
/// store can repeat the read.
pub fn read_present_state(items: &dyn Items, group: GroupId) -> io::Result<PartitionState> {
    decode_state(items.state(group).map_err(io::Error::other)?)
}

fn decode_state(stored: Option<Bytes>) -> io::Result<PartitionState> {
    let Some(stored) = stored else { return Ok(PartitionState::default()) };
    Ok(Persisted::decode(&stored)?.state)
}

/// The state that a partition would have after a loss of power, if that is known.
pub fn read_flushed_state(items: &dyn Items, group: GroupId) -> Option<PartitionState> {
    Some(Persisted::decode(&items.flushed_state(group).ok()??).ok()?.state)
}

/// Whether a partition's items come from a snapshot that its log does not reach yet.
pub fn are_items_ahead(group: GroupId, state: &PartitionState, log: &Log) -> io::Result<bool> {
    let floor = log.state(group).and_then(|state| state.floor);
    let Some(at) = state.items_at.filter(|at| floor.is_none_or(|floor| floor.index < at.index)) else {
        return Ok(false);
    };
    Ok(log.term_of(group, at.index).map_err(io::Error::other)? != Some(at.term))
}

/// The state of a partition that readers see: as of the last batch applied.
pub type PartitionState = partition::State;

/// What is stored with a partition's items.
#[derive(Clone, Debug, Default, Deserialize)]
struct Persisted {
    state: partition::State,
    /// Memberships with their positions, oldest first: the newest one at or below the floor, and all above it. A
    /// snapshot at the floor carries the membership at the floor.
    memberships: Vec<LoggedMembers>,
    #[serde(default)]
    readers: Checkpoints,
    /// Stored beside `state`, and moved into it when decoded.
    #[serde(default)]
    indexing: IndexState,
    /// Like `indexing`.
    #[serde(default)]
    locks: u64,
}

impl Persisted {
    /// If the log is known to have lost entries that were applied, treats the items like those of a snapshot: they are ahead of the
    /// log, and skip these entries when the leader sends them again.
    fn step_back_to_log(&mut self, group: GroupId, log: &Log) {
        let last = log.state(group).and_then(|state| state.last);
        let applied = self.state.applied;
        let is_explained = applied <= log.lost_end(group) || log.unknown_loss().is_some();
        if applied > last && is_explained {
            self.state.items_at = self.state.items_at.max(applied);
            self.state.applied = last;
            self.memberships.retain(|(since, _)| *since <= last);
        }
    }

    fn encode(&self) -> Bytes {
        let Self { state, memberships, readers, .. } = self;
        let (indexing, locks) = (&state.indexing, state.locks);
        format::encode(&PersistedRef { state, memberships, readers, indexing, locks }).into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        // A state stays in format 1 until its partition applies an entry, and may be sent to other replicas like that.
        let mut persisted: Self = if format1::is_format_1(bytes) {
            format1::partition_state(bytes)?
        } else {
            format::decode(bytes)?
        };
        persisted.state.indexing = std::mem::take(&mut persisted.indexing);
        persisted.state.locks = persisted.locks;
        Ok(persisted)
    }
}

/// [`Persisted`] by reference, for encoding.
#[derive(Serialize)]
struct PersistedRef<'a> {
    state: &'a partition::State,
    memberships: &'a [LoggedMembers],
    readers: &'a Checkpoints,
    #[serde(skip_serializing_if = "IndexState::is_empty")]
    indexing: &'a IndexState,
    locks: u64,
}

/// A replica's items as of an entry that asks for their digest.
pub struct DigestRequest {
    /// The partition.
    pub group: GroupId,
    /// The index of the entry.
    pub index: u64,
    /// The time of the entry, ms since 1970.
    pub now_ms: u64,
    /// Whether an operator waits for the result.
    pub is_urgent: bool,
    /// Shows the items as of that entry.
    pub view: Arc<dyn ItemsView>,
    /// The partition's stored keys.
    pub ranges: Vec<partition::Span>,
}

/// Takes a request for a digest. It must not block.
pub type OnDigest = Arc<dyn Fn(DigestRequest) + Send + Sync>;

/// The state machine of a partition.
pub struct PartitionMachine {
    group: GroupId,
    table: TableId,
    range: HashRange,
    items: Arc<dyn Items>,
    log: Log,
    persisted: Persisted,
    published: watch::Sender<PartitionState>,
    calls: SharedCalls,
    readers: watch::Sender<Checkpoints>,
    /// The item writes of the entries applied since the last commit.
    writes: Vec<(Bytes, Option<Bytes>)>,
    /// Where the next snapshot is presented and the log is trimmed. Set by the trimmer.
    floor: Option<Position>,
    observer: Option<partition::Observer>,
    on_digest: Option<OnDigest>,
}

impl PartitionMachine {
    /// Opens the machine on what the item store holds of the group. Errors: something stored cannot be read, or the log
    /// has lost entries that were applied.
    pub fn open(
        group: GroupId,
        table: TableId,
        range: HashRange,
        items: Arc<dyn Items>,
        log: Log,
    ) -> io::Result<Self> {
        let stored = items.state(group).map_err(io::Error::other)?;
        let mut persisted = match stored {
            Some(bytes) => Persisted::decode(&bytes)?,
            None => Persisted::default(),
        };
        persisted.step_back_to_log(group, &log);
        check_log_length(group, &persisted.state, &log)?;
        let published = watch::Sender::new(persisted.state.clone());
        let calls = SharedCalls::read(&log, group, &persisted.state)?;
        let readers = watch::Sender::new(persisted.readers.clone());
        let machine = Self {
            group,
            table,
            range,
            items,
            log,
            persisted,
            published,
            calls,
            readers,
            writes: Vec::new(),
            floor: None,
            observer: None,
            on_digest: None,
        };
        machine.set_lane();
        Ok(machine)
    }

    /// Has an observer see the entries that are applied from now on.
    pub fn set_observer(&mut self, observer: Option<partition::Observer>) {
        self.observer = observer;
    }

    /// Sets who computes the digests that entries ask for.
    pub fn set_on_digest(&mut self, on_digest: OnDigest) {
        self.on_digest = Some(on_digest);
    }

    /// Commits the entries up to the one that was just applied, so that a view shows exactly those.
    fn request_digest(&mut self, index: u64, is_urgent: bool) -> io::Result<()> {
        let Some(on_digest) = self.on_digest.clone().filter(|_| !self.persisted.state.is_hollow) else {
            return Ok(());
        };
        self.commit()?;
        let view = self.items.view().map_err(io::Error::other)?;
        let now_ms = self.persisted.state.now_ms;
        on_digest(DigestRequest { group: self.group, index, now_ms, is_urgent, view, ranges: self.ranges() });
        Ok(())
    }

    /// Watches the state of the partition.
    pub fn published(&self) -> watch::Receiver<PartitionState> {
        self.published.subscribe()
    }

    /// The calls whose writes were applied recently.
    pub fn calls(&self) -> SharedCalls {
        self.calls.clone()
    }

    /// How far readers have read the partition's shards.
    pub fn readers(&self) -> watch::Receiver<Checkpoints> {
        self.readers.subscribe()
    }

    /// Puts the log into the stream lane while the partition has a readable shard, because the log is then kept long.
    fn set_lane(&self) {
        let lane = if self.persisted.state.shards.is_empty() { Lane::Plain } else { Lane::Stream };
        if self.log.state(self.group).is_none_or(|state| state.lane != lane) {
            let group = self.group;
            let on_done = move |result: Result<(), watertable_log::Error>| {
                if let Err(error) = result {
                    tracing::warn!(group = group.0, %error, "could not change the lane of the log");
                }
            };
            self.log.set_lane(self.group, lane, Box::new(on_done));
        }
    }

    /// Whether this replica has lost its items: they end below the log's floor, so the log cannot restore them.
    pub fn is_lost(&self) -> bool {
        let floor = self.log.state(self.group).and_then(|state| state.floor);
        self.persisted.state.applied.map(|at| at.index) < floor.map(|floor| floor.index)
    }

    /// Whether damaged items that cannot be deleted are in the way: what this replica wrote would stay hidden with them.
    pub fn is_blocked(&self) -> bool {
        self.items.repair().has_damaged_files() && self.items.hides(&self.ranges())
    }

    /// Replaces this replica's lost items by those of another replica. The log stays and is applied from its floor on.
    /// Returns `false`, and changes nothing, if the other replica has not applied the log up to that floor.
    pub fn rebuild(&mut self, spool: &Spool) -> io::Result<bool> {
        let floor = self.log.state(self.group).and_then(|state| state.floor);
        let imported = Persisted::decode(&spool.header.state)?;
        if imported.state.applied.map(|at| at.index) < floor.map(|floor| floor.index) {
            return Ok(false);
        }
        self.replace(spool, imported, spool.header.at.max(floor)).map(|()| true)
    }

    /// For a replica that will never receive the entries between its log and [its items](are_items_ahead): marks them
    /// as applied and trimmed. Otherwise new entries would reuse their indexes and be skipped. Returns where the log
    /// must continue.
    pub fn skip_to_items(&mut self) -> io::Result<Option<Position>> {
        let Persisted { state, readers, .. } = &mut self.persisted;
        let is_ahead = are_items_ahead(self.group, state, &self.log)?;
        let Some(at) = state.items_at.filter(|_| is_ahead) else { return Ok(None) };
        state.applied = Some(at);
        state.trim(at.index, None, None, readers);
        self.commit()?;
        aside(|| self.items.flush()).map_err(io::Error::other)?;
        Ok(Some(at))
    }

    /// Makes this a replica that never stores items, durably: it is new, and its partition has been split. The log must know
    /// the group.
    pub fn make_hollow(&mut self) -> io::Result<()> {
        self.persisted.state.is_hollow = true;
        self.commit()?;
        aside(|| self.items.flush()).map_err(io::Error::other)
    }

    /// The stored keys that are this replica's.
    fn ranges(&self) -> Vec<partition::Span> {
        if self.persisted.state.is_hollow {
            Vec::new()
        } else {
            partition::all_ranges(self.table, self.range)
        }
    }

    /// How many items in a range are locked. A partition is sealed with locks only after a recovery.
    fn count_locks(&self, range: HashRange) -> io::Result<u64> {
        let ((from, to), mut count) = (partition::range_of(Space::Locks, self.table, range), 0);
        if self.persisted.state.locks > 0 {
            let to = to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let read = self.items.range(Bound::Included(&from), to, false, &mut |_, _| {
                count += 1;
                ControlFlow::Continue(())
            });
            read.map_err(io::Error::other)?;
        }
        Ok(count)
    }

    fn floor(&self) -> Option<Position> {
        self.floor.max(self.log.state(self.group).and_then(|state| state.floor))
    }

    fn publish(&self) {
        self.readers.send_if_modified(|known| {
            let has_changed = !known.shares(&self.persisted.readers);
            known.clone_from(&self.persisted.readers);
            has_changed
        });
        self.published.send_modify(|published| published.clone_from(&self.persisted.state));
    }

    /// Replaces the items and the state with those of a snapshot. The log is applied from after `at`.
    fn replace(&mut self, spool: &Spool, mut imported: Persisted, at: Option<Position>) -> io::Result<()> {
        imported.state.items_at = imported.state.items_at.max(imported.state.applied);
        imported.state.applied = at;
        // A replica that is rebuilt may have cut its log further than the sender, and with it changes of the members.
        let at_floor = &spool.header.membership;
        let later = imported.memberships.iter().rfind(|(since, _)| at_floor.0 < *since && *since <= at);
        imported.memberships = vec![later.unwrap_or(at_floor).clone()];
        // The snapshot of a sealed partition has no items. If this replica had some, the children must get theirs elsewhere.
        imported.state.is_hollow = self.persisted.state.is_hollow || imported.state.sealed.is_some();
        let bytes = imported.encode();
        self.published.send_modify(|published| published.is_importing = true);
        aside(|| {
            self.items.import_begin(self.group, &self.ranges()).map_err(io::Error::other)?;
            if !imported.state.is_hollow {
                spool.for_each_chunk(|items| self.items.import_chunk(self.group, &items))?;
            }
            self.items.import_finish(self.group, bytes).map_err(io::Error::other)
        })?;
        self.persisted = imported;
        *self.calls.lock() = RecentCalls::since(self.persisted.state.now_ms);
        self.set_lane();
        self.publish();
        Ok(())
    }
}

impl StateMachine for PartitionMachine {
    fn applied(&self) -> LogPoint {
        let membership = self.persisted.memberships.last().cloned().unwrap_or_default();
        LogPoint { at: self.persisted.state.applied, membership }
    }

    fn apply(&mut self, at: Position, payload: Payload) -> io::Result<Bytes> {
        let corrupt = |error| io::Error::other(format!("entry {at}: {error}"));
        let entry = match payload {
            Payload::Blank => None,
            Payload::Membership(members) => {
                self.persisted.memberships.push((Some(at), members));
                None
            }
            Payload::Proposal(bytes) => Some(entry::Entry::decode(bytes).map_err(corrupt)?),
        };
        if let Some(observer) = &self.observer {
            let Self { group, table, range, .. } = *self;
            observer(partition::CommittedEntry {
                group,
                table,
                range,
                index: at.index,
                entry: entry.as_ref(),
            });
        }
        let Persisted { state, readers, .. } = &mut self.persisted;
        let applied = state.apply(at, entry, &mut self.writes, &mut self.calls.lock(), readers);
        match applied.map_err(corrupt)? {
            partition::ApplyOutcome::Items | partition::ApplyOutcome::Progress => {}
            partition::ApplyOutcome::Shards | partition::ApplyOutcome::Trimmed => self.set_lane(),
            partition::ApplyOutcome::Digest { is_urgent } => self.request_digest(at.index, is_urgent)?,
        }
        Ok(Bytes::new()) // the leader computed the responses when it evaluated the writes
    }

    fn commit(&mut self) -> io::Result<()> {
        let (state, mut writes) = (self.persisted.encode(), std::mem::take(&mut self.writes));
        if self.persisted.state.is_hollow {
            writes.clear();
        }
        self.items.commit(Batch { group: self.group, state, writes }).map_err(io::Error::other)?;
        self.publish();
        Ok(())
    }

    fn set_floor(&mut self, floor: Position) {
        self.floor = self.floor.max(Some(floor));
        let base = self.persisted.memberships.iter().rposition(|(since, _)| *since <= self.floor);
        self.persisted.memberships.drain(..base.unwrap_or(0));
    }

    fn snapshot_point(&self) -> LogPoint {
        // A rebuilt replica knows the members only from the floor of the replica that gave it its items.
        let oldest = self.persisted.memberships.first().and_then(|(since, _)| *since);
        let at = self.floor().and_then(|floor| oldest.max(Some(floor)));
        let membership = self.persisted.memberships.iter().rfind(|(since, _)| *since <= at);
        LogPoint { at, membership: membership.cloned().unwrap_or_default() }
    }

    fn export(&self) -> io::Result<SnapshotSender> {
        let view = self.items.view().map_err(io::Error::other)?;
        let state = view.state(self.group).map_err(io::Error::other)?;
        let state = state.ok_or_else(|| io::Error::other("this replica has no items yet"))?;
        let LogPoint { at, membership } = self.snapshot_point();
        let header = Header { group: self.group, at, membership, state };
        match &self.persisted.state {
            PartitionState { sealed: Some(_), .. } => Ok(SnapshotSender::new(header, None, Vec::new())),
            PartitionState { is_hollow: true, .. } => Err(io::Error::other("this replica has no items")),
            _ => Ok(SnapshotSender::new(header, Some(view), self.ranges())),
        }
    }

    fn import(&mut self, spool: &Spool) -> io::Result<()> {
        let imported = Persisted::decode(&spool.header.state)?;
        self.floor = spool.header.at;
        self.replace(spool, imported, spool.header.at)
    }

    fn hand_over(&mut self, children: &Children) -> io::Result<()> {
        let parent = &self.persisted.state;
        let Some(seal) = parent.sealed.as_ref().filter(|_| !parent.is_hollow) else { return Ok(()) };
        let mut batches = Vec::new();
        for (group, range) in &children.ranges {
            let (state, readers) = parent.child(seal, self.range, *range, self.count_locks(*range)?);
            let memberships = vec![(state.applied, Members::of_voters(&children.voters))];
            let child = Persisted { state, memberships, readers, ..Persisted::default() };
            batches.push(Batch { group: *group, state: child.encode(), writes: Vec::new() });
        }
        // One write, so that every item has exactly one owner whatever a crash leaves.
        self.persisted.state.is_hollow = true;
        batches.push(Batch { group: self.group, state: self.persisted.encode(), writes: Vec::new() });
        self.items.commit_many(batches).map_err(io::Error::other)?;
        self.publish();
        Ok(())
    }
}

/// Refuses a log that ends before the last entry applied: entries are applied only once they are durable here, so this
/// log has lost some. After the import of a snapshot it may end there for a moment; it is trimmed next.
fn check_log_length(group: GroupId, state: &partition::State, log: &Log) -> io::Result<()> {
    let last = log.state(group).and_then(|state| state.last);
    let imported = state.items_at >= state.applied;
    if imported || state.applied.map(|at| at.index) <= last.map(|at| at.index) {
        return Ok(());
    }
    let show = |at: Option<Position>| at.map_or("nowhere".to_owned(), |at| at.to_string());
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        format!(
            "the log of group {group} ends at {}, but its items show entries up to {}: the end of the log is lost. Do \
             not start this node on it: put the log back, or remove the data directory and let the node join anew",
            show(last),
            show(state.applied)
        ),
    ))
}

#[cfg(test)]
#[path = "partition_machine_test.rs"]
mod tests;
