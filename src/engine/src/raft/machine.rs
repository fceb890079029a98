//! openraft's state machine: applies entries to the item store, in batches, or to the catalog.

use std::{collections::BTreeMap, io, sync::Arc};

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
    type_config::alias::SnapshotOf,
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use watertable_core::{
    catalog::{self, Catalog},
    model::{
        HashRange,
        format::{self, Unreadable},
        format1,
        id::{GroupId, Position, TableId},
    },
    partition::{self, Batch, Calls, Indexing, Readers, entry},
};

use super::{
    calls::{KnownCalls, calls_in},
    snapshot::{Header, Received, Sending, Spool},
    type_config::{
        Entry, LogId, Members, Outcome, Proposal, SnapshotMeta, StoredMembership, TypeConfig, decode_entry,
        log_id, position,
    },
};
use crate::{
    log::{Lane, Log},
    storage::{CatalogStore, Items, ItemsView, aside},
};

/// A batch is committed once the entries in it exceed this many bytes.
const BATCH_BYTES: usize = 4 * 1024 * 1024;

/// Reads the state of a partition from a view of the items.
pub fn state_in(view: &dyn ItemsView, group: GroupId) -> io::Result<Published> {
    let Some(stored) = view.state(group).map_err(io::Error::other)? else { return Ok(Published::default()) };
    Ok(Persisted::decode(&stored)?.state)
}

/// Whether a partition's items come from a snapshot that its log does not reach yet.
pub fn are_items_ahead(group: GroupId, state: &Published, log: &Log) -> io::Result<bool> {
    let floor = log.state(group).and_then(|state| state.floor);
    let Some(at) = state.items_at.filter(|at| floor.is_none_or(|floor| floor.index < at.index)) else {
        return Ok(false);
    };
    Ok(log.term_of(group, at.index).map_err(io::Error::other)? != Some(at.term))
}

/// The state machine of one group.
pub enum Machine {
    /// Group 0.
    Catalog(CatalogMachine),
    /// Every other group.
    Partition(PartitionMachine),
}

/// The state of a partition that readers see: as of the last batch applied.
pub type Published = partition::State;

/// What is stored with a partition's items.
#[derive(Clone, Debug, Default, Deserialize)]
struct Persisted {
    state: partition::State,
    /// Memberships with their positions, oldest first: the newest one at or below the floor, and all above it. A
    /// snapshot at the floor carries the membership at the floor.
    memberships: Vec<(Option<Position>, Members)>,
    #[serde(default)]
    readers: Readers,
    /// Belongs to the state, which has it once this is decoded.
    #[serde(default)]
    indexing: Indexing,
    /// Belongs to the state, too.
    #[serde(default)]
    locks: u64,
}

impl Persisted {
    fn encode(&self) -> Bytes {
        let Self { state, memberships, readers, .. } = self;
        let (indexing, locks) = (&state.indexing, state.locks);
        format::encode(&PersistedRef { state, memberships, readers, indexing, locks }).into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, Unreadable> {
        let mut persisted: Self = decode_state(bytes)?;
        persisted.state.indexing = std::mem::take(&mut persisted.indexing);
        persisted.state.locks = persisted.locks;
        Ok(persisted)
    }
}

/// A state stays in format 1 until its partition applies an entry, and may be sent to other replicas like that.
fn decode_state(bytes: &[u8]) -> Result<Persisted, Unreadable> {
    if format1::is_format_1(bytes) { format1::partition_state(bytes) } else { format::decode(bytes) }
}

/// As [`Persisted`], to be encoded.
#[derive(Serialize)]
struct PersistedRef<'a> {
    state: &'a partition::State,
    memberships: &'a [(Option<Position>, Members)],
    readers: &'a Readers,
    #[serde(skip_serializing_if = "Indexing::is_empty")]
    indexing: &'a Indexing,
    locks: u64,
}

/// The state machine of a partition.
pub struct PartitionMachine {
    group: GroupId,
    ranges: Vec<partition::Span>,
    items: Arc<dyn Items>,
    log: Log,
    persisted: Persisted,
    published: watch::Sender<Published>,
    calls: KnownCalls,
    readers: watch::Sender<Readers>,
    /// Index of the last entry durable on this node.
    durable: watch::Receiver<Option<u64>>,
    /// Where the next snapshot is presented and the log is cut. Set by the trimmer.
    floor: Option<Position>,
}

impl PartitionMachine {
    /// Opens the machine on what the item store holds of the group. Errors: something stored cannot be read, or the log
    /// has lost entries that were applied.
    pub fn open(
        group: GroupId,
        (table, range): (TableId, HashRange),
        items: Arc<dyn Items>,
        log: Log,
        durable: watch::Receiver<Option<u64>>,
    ) -> io::Result<(Self, watch::Receiver<Published>)> {
        let stored = items.state(group).map_err(io::Error::other)?;
        let persisted = match stored {
            Some(bytes) => Persisted::decode(&bytes)?,
            None => Persisted::default(),
        };
        refuse_short_log(group, &persisted.state, &log)?;
        let (published, watching) = watch::channel(persisted.state.clone());
        let ranges = partition::all_ranges(table, range);
        let calls = KnownCalls::default();
        *calls.lock() = calls_in(&log, group, &persisted.state)?;
        let readers = watch::Sender::new(persisted.readers.clone());
        let machine =
            Self { group, ranges, items, log, persisted, published, calls, readers, durable, floor: None };
        machine.set_lane();
        Ok((machine, watching))
    }

    /// The calls whose writes were applied lately.
    pub fn calls(&self) -> KnownCalls {
        self.calls.clone()
    }

    /// How far readers have read the partition's shards.
    pub fn readers(&self) -> watch::Receiver<Readers> {
        self.readers.subscribe()
    }

    /// Puts the log into the stream lane while the partition has a readable shard, because the log is then kept long.
    fn set_lane(&self) {
        let lane = if self.persisted.state.shards.is_empty() { Lane::Plain } else { Lane::Stream };
        if self.log.state(self.group).is_none_or(|state| state.lane != lane) {
            let group = self.group;
            let told = move |result: Result<(), crate::log::Error>| {
                if let Err(error) = result {
                    tracing::warn!(group = group.0, %error, "could not change the lane of the log");
                }
            };
            self.log.set_lane(self.group, lane, Box::new(told));
        }
    }

    /// Whether this replica has lost its items: they end below the log's floor, so the log cannot restore them.
    pub fn is_lost(&self) -> bool {
        let floor = self.log.state(self.group).and_then(|state| state.floor);
        self.persisted.state.applied.map(|at| at.index) < floor.map(|floor| floor.index)
    }

    /// Replaces this replica's lost items by those of another replica. The log stays and is applied from its floor on.
    /// Errors: the other replica's items are older than that floor.
    pub fn rebuild(&mut self, spool: &Spool) -> io::Result<()> {
        let floor = self.log.state(self.group).and_then(|state| state.floor);
        let mut imported = Persisted::decode(&spool.header.state)?;
        if imported.state.applied.map(|at| at.index) < floor.map(|floor| floor.index) {
            return Err(io::Error::other("the other replica is behind this one's log"));
        }
        let at = spool.header.at.max(floor);
        imported.state.items_at = imported.state.items_at.max(imported.state.applied);
        imported.state.applied = at;
        imported.memberships = vec![spool.header.membership.clone()];
        self.replace(spool, imported)
    }

    /// For a replica that will never get the entries between its log and [its items](are_items_ahead): takes them as applied
    /// and trimmed. Else new entries would get their indexes, and be stepped over. Returns where the log must continue.
    pub fn skip_to_items(&mut self) -> io::Result<Option<Position>> {
        let Persisted { state, readers, .. } = &mut self.persisted;
        let is_ahead = are_items_ahead(self.group, state, &self.log)?;
        let Some(at) = state.items_at.filter(|_| is_ahead) else { return Ok(None) };
        state.applied = Some(at);
        state.trim(at.index, None, readers);
        self.commit(Vec::new())?;
        aside(|| self.items.flush()).map_err(io::Error::other)?;
        Ok(Some(at))
    }

    fn floor(&self) -> Option<Position> {
        self.floor.max(self.log.state(self.group).and_then(|state| state.floor))
    }

    /// The membership at a position.
    fn membership_at(&self, at: Option<Position>) -> (Option<Position>, Members) {
        let known = self.persisted.memberships.iter().rev();
        known.into_iter().find(|(since, _)| *since <= at).cloned().unwrap_or_default()
    }

    /// Applies an entry to the state, and adds the changed items to `writes`.
    fn apply_one(&mut self, entry: Entry, writes: &mut Vec<(Bytes, Option<Bytes>)>) -> io::Result<()> {
        let at = position(&entry.log_id);
        let decoded = match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Membership(membership) => {
                self.persisted.memberships.push((Some(at), Members::of(&membership)));
                None
            }
            EntryPayload::Normal(Proposal(bytes)) => Some(
                entry::Entry::decode(bytes)
                    .map_err(|error| io::Error::other(format!("entry {at}: {error}")))?,
            ),
        };
        let Persisted { state, readers, .. } = &mut self.persisted;
        let applied = state.apply(at, decoded, writes, &mut self.calls.lock(), readers);
        match applied.map_err(|error| io::Error::other(format!("entry {at}: {error}")))? {
            partition::Applied::Items | partition::Applied::Progress => {}
            partition::Applied::Shards | partition::Applied::Trimmed => self.set_lane(),
        }
        Ok(())
    }

    fn commit(&mut self, writes: Vec<(Bytes, Option<Bytes>)>) -> io::Result<()> {
        let state = self.persisted.encode();
        self.items.commit(Batch { group: self.group, state, writes }).map_err(io::Error::other)?;
        self.publish();
        Ok(())
    }

    fn publish(&self) {
        self.readers.send_if_modified(|known| {
            let has_changed = !known.shares(&self.persisted.readers);
            known.clone_from(&self.persisted.readers);
            has_changed
        });
        self.published.send_modify(|published| published.clone_from(&self.persisted.state));
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin,
    {
        let (mut writes, mut responders, mut bytes) = (Vec::new(), Vec::new(), 0);
        loop {
            let next = entries.try_next().await?;
            if next.is_none() || bytes > BATCH_BYTES {
                self.commit(std::mem::take(&mut writes))?;
                bytes = 0;
                for responder in responders.drain(..) {
                    openraft::storage::ApplyResponder::send(responder, Outcome::Applied);
                }
            }
            let Some((entry, responder)) = next else { return Ok(()) };
            let index = entry.log_id.index;
            if *self.durable.borrow() < Some(index) {
                let durable = self.durable.wait_for(|durable| *durable >= Some(index)).await;
                durable.map_err(|_| io::Error::other("the log was closed"))?;
            }
            if let EntryPayload::Normal(Proposal(payload)) = &entry.payload {
                bytes += payload.len();
            }
            self.apply_one(entry, &mut writes)?;
            responders.extend(responder);
        }
    }

    /// Sets where the next snapshot is presented. Once it is taken, the log is cut there.
    pub fn set_floor(&mut self, floor: Position) {
        self.floor = self.floor.max(Some(floor));
        let base = self.persisted.memberships.iter().rposition(|(since, _)| *since <= self.floor);
        self.persisted.memberships.drain(..base.unwrap_or(0));
    }

    /// A consistent view of this replica, to be sent to another.
    pub fn sending(&self) -> io::Result<Sending> {
        let view = self.items.view().map_err(io::Error::other)?;
        let state = view.state(self.group).map_err(io::Error::other)?;
        let state = state.ok_or_else(|| io::Error::other("this replica has no items yet"))?;
        let at = self.floor();
        let header = Header { group: self.group, at, membership: self.membership_at(at), state };
        Ok(Sending::new(header, Some(view), self.ranges.clone()))
    }

    /// Replaces items and state by a snapshot's, presented at its floor.
    fn import(&mut self, spool: &Spool) -> io::Result<()> {
        let mut imported = Persisted::decode(&spool.header.state)?;
        imported.state.items_at = imported.state.items_at.max(imported.state.applied);
        imported.state.applied = spool.header.at;
        imported.memberships = vec![spool.header.membership.clone()];
        self.floor = spool.header.at;
        self.replace(spool, imported)
    }

    fn replace(&mut self, spool: &Spool, persisted: Persisted) -> io::Result<()> {
        let bytes = persisted.encode();
        aside(|| {
            self.items.import_begin(self.group, &self.ranges).map_err(io::Error::other)?;
            spool.chunks(|items| self.items.import_chunk(self.group, &items))?;
            self.items.import_finish(self.group, bytes).map_err(io::Error::other)
        })?;
        self.persisted = persisted;
        *self.calls.lock() = Calls::since(self.persisted.state.now_ms);
        self.set_lane();
        self.publish();
        Ok(())
    }
}

/// Refuses a log that ends before the last entry applied: entries are applied only once they are durable here, so this
/// log has lost some. After the import of a snapshot it may end there for a moment; it is cut next.
fn refuse_short_log(group: GroupId, state: &partition::State, log: &Log) -> io::Result<()> {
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

/// What is stored for the catalog.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct PersistedCatalog {
    applied: Option<Position>,
    membership: (Option<Position>, Members),
    catalog: Catalog,
}

/// The state machine of the catalog. The catalog is in memory and is stored under many keys: a change writes only the
/// keys that it affects.
pub struct CatalogMachine {
    store: CatalogStore,
    persisted: PersistedCatalog,
    /// Whether nothing is stored by key yet.
    is_fresh: bool,
    /// Whether the store held a catalog of version 0.1 when it was opened.
    is_format_1: bool,
    /// The catalog as last stored.
    published: watch::Sender<Arc<Catalog>>,
}

/// The key under which version 0.1 stored the whole catalog. It now holds `BY_KEY`, which version 0.1 refuses.
const WHOLE: &[u8] = b"catalog";
const BY_KEY: &[u8] = &[3];
/// The last entry applied, and the members of the group.
const APPLIED: &[u8] = b"applied";
const KIND_COMMAND: u8 = 5;
/// Commands of version 0.1.
const KIND_OLD_COMMAND: u8 = 3;

impl CatalogMachine {
    /// Opens the machine on the stored catalog.
    pub fn open(store: CatalogStore) -> io::Result<(Self, watch::Receiver<Arc<Catalog>>)> {
        let stored: BTreeMap<Bytes, Bytes> = store.scan(b"").map_err(io::Error::other)?.into_iter().collect();
        let whole = stored.get(WHOLE);
        let is_fresh = whole.is_none_or(|whole| whole != BY_KEY);
        let is_format_1 = whole.is_some_and(|whole| format1::is_format_1(whole));
        let persisted = match whole.filter(|_| is_fresh) {
            Some(whole) if is_format_1 => format1::catalog(whole)?,
            Some(whole) => format::decode(whole)?,
            None => {
                let applied = stored.get(APPLIED).map(|applied| format::decode(applied)).transpose()?;
                let (applied, membership) = applied.unwrap_or_default();
                PersistedCatalog { applied, membership, catalog: Catalog::from_stored(&stored)? }
            }
        };
        let (published, watching) = watch::channel(Arc::new(persisted.catalog.clone()));
        Ok((Self { store, persisted, is_fresh, is_format_1, published }, watching))
    }

    /// Encodes a command as a proposal.
    pub fn encode(command: &catalog::Command) -> Proposal {
        let mut bytes = vec![KIND_COMMAND];
        bytes.extend(format::encode(command));
        Proposal(bytes.into())
    }

    /// The catalog as last stored.
    pub fn stored(&self) -> Arc<Catalog> {
        self.published.borrow().clone()
    }

    /// The catalog as it will be if everything in this node's log commits. It is only a hint, but nodes need it to find
    /// each other before they can commit anything.
    pub fn expected(&self, log: &Log) -> io::Result<Catalog> {
        let mut catalog = self.persisted.catalog.clone();
        for (at, proposal) in self.unapplied(log)? {
            catalog.apply(command(at, &proposal)?);
        }
        Ok(catalog)
    }

    /// Whether all that this node has of the catalog, in its store and in its log, was written by version 0.1.
    pub fn is_of_version_0_1(&self, log: &Log) -> io::Result<bool> {
        let unapplied = self.unapplied(log)?;
        let is_old = |(_, Proposal(bytes)): &(Position, Proposal)| bytes.first() == Some(&KIND_OLD_COMMAND);
        let has_old_state = self.is_format_1 || (self.persisted.applied.is_none() && !unapplied.is_empty());
        Ok(has_old_state && unapplied.iter().all(is_old))
    }

    /// The commands in this node's log that are not applied yet.
    fn unapplied(&self, log: &Log) -> io::Result<Vec<(Position, Proposal)>> {
        let mut proposals = Vec::new();
        let floor = log.state(GroupId::CATALOG).and_then(|state| state.floor);
        let next = self.persisted.applied.max(floor).map_or(0, |at| at.index + 1);
        for (at, bytes) in log.read(GroupId::CATALOG, next, u64::MAX, usize::MAX).map_err(io::Error::other)? {
            if let EntryPayload::Normal(proposal) = decode_entry(at, bytes)?.payload {
                proposals.push((at, proposal));
            }
        }
        Ok(proposals)
    }

    /// Applies everything in this node's log, committed or not, and stores the result durably. Only for a node that is
    /// stopped and is the only voter.
    pub fn apply_all(&mut self, log: &Log) -> io::Result<()> {
        let next = self.persisted.applied.map_or(0, |at| at.index + 1);
        for (at, bytes) in log.read(GroupId::CATALOG, next, u64::MAX, usize::MAX).map_err(io::Error::other)? {
            self.apply_one(decode_entry(at, bytes)?)?;
        }
        self.store(true)
    }

    fn apply_one(&mut self, entry: Entry) -> io::Result<Outcome> {
        let at = position(&entry.log_id);
        self.persisted.applied = Some(at);
        match entry.payload {
            EntryPayload::Blank => Ok(Outcome::Applied),
            EntryPayload::Membership(membership) => {
                self.persisted.membership = (Some(at), Members::of(&membership));
                Ok(Outcome::Applied)
            }
            EntryPayload::Normal(proposal) => {
                Ok(Outcome::Catalog(self.persisted.catalog.apply(command(at, &proposal)?)))
            }
        }
    }

    fn store(&mut self, flush: bool) -> io::Result<()> {
        let before = if self.is_fresh { Arc::default() } else { self.published.borrow().clone() };
        let mut writes = self.persisted.catalog.changes_since(&before);
        let applied = format::encode(&(self.persisted.applied, &self.persisted.membership));
        writes.push((Bytes::from_static(APPLIED), Some(applied.into())));
        if self.is_fresh {
            writes.push((Bytes::from_static(WHOLE), Some(Bytes::from_static(BY_KEY))));
        }
        self.store.apply(writes).map_err(io::Error::other)?;
        self.is_fresh = false;
        if flush {
            self.store.flush().map_err(io::Error::other)?;
        }
        self.published.send_replace(Arc::new(self.persisted.catalog.clone()));
        Ok(())
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin,
    {
        let mut answers = Vec::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            let outcome = self.apply_one(entry)?;
            answers.extend(responder.map(|responder| (responder, outcome)));
        }
        self.store(false)?;
        for (responder, outcome) in answers {
            responder.send(outcome);
        }
        Ok(())
    }

    fn header(&self) -> Header {
        Header {
            group: GroupId::CATALOG,
            at: self.persisted.applied,
            membership: self.persisted.membership.clone(),
            state: format::encode(&self.persisted).into(),
        }
    }
}

impl Machine {
    fn header_position(&self) -> (Option<Position>, (Option<Position>, Members)) {
        match self {
            Self::Catalog(machine) => (machine.persisted.applied, machine.persisted.membership.clone()),
            Self::Partition(machine) => {
                let at = machine.floor();
                (at, machine.membership_at(at))
            }
        }
    }

    fn snapshot(&self) -> Option<SnapshotOf<TypeConfig, Received>> {
        let (at, membership) = self.header_position();
        let at = at?;
        let meta = SnapshotMeta { last_log_id: Some(log_id(at)), last_membership: stored(&membership) };
        Some(SnapshotOf::<TypeConfig, Received> { meta, snapshot: Received::Description })
    }

    /// A consistent view of this replica, to be sent to another.
    pub fn sending(&self) -> io::Result<Sending> {
        match self {
            Self::Catalog(machine) => Ok(Sending::new(machine.header(), None, Vec::new())),
            Self::Partition(machine) => machine.sending(),
        }
    }

    /// Stores the catalog durably; returns the last entry that it includes. `None` after an error, and for a partition.
    pub(super) fn flush_catalog(&mut self) -> Option<Position> {
        let Self::Catalog(machine) = self else { return None };
        let stored = machine.store(true);
        stored
            .inspect_err(
                |error| tracing::warn!(%error, "could not flush the catalog; its log is not trimmed"),
            )
            .ok()?;
        machine.persisted.applied
    }

    /// Replaces all state by a snapshot's.
    pub(super) fn import(&mut self, spool: &Spool) -> io::Result<()> {
        match self {
            Self::Catalog(machine) => {
                machine.persisted = format::decode(&spool.header.state)?;
                machine.store(true)
            }
            Self::Partition(machine) => machine.import(spool),
        }
    }
}

/// Decodes a proposed command.
fn command(at: Position, Proposal(bytes): &Proposal) -> io::Result<catalog::Command> {
    let command = match bytes.split_first() {
        Some((&KIND_COMMAND, command)) => format::decode(command).map_err(|error| error.to_string()),
        Some((&KIND_OLD_COMMAND, command)) => format1::command(command).map_err(|error| error.to_string()),
        _ => Err("unknown kind of command".to_owned()),
    };
    command.map_err(|why| io::Error::other(format!("entry {at} of the catalog cannot be applied: {why}")))
}

pub(super) fn stored((since, members): &(Option<Position>, Members)) -> StoredMembership {
    if members.configs.is_empty() {
        return StoredMembership::default();
    }
    StoredMembership::new(since.map(log_id), members.membership())
}

/// Gives openraft the description of a snapshot.
pub struct Builder {
    snapshot: Option<SnapshotOf<TypeConfig, Received>>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Received;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, Received>, io::Error> {
        self.snapshot.take().ok_or_else(|| io::Error::other("no snapshot is available yet"))
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = Received;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok(match self {
            Self::Catalog(machine) => {
                (machine.persisted.applied.map(log_id), stored(&machine.persisted.membership))
            }
            Self::Partition(machine) => {
                let applied = machine.persisted.state.applied;
                let newest = machine.persisted.memberships.last();
                (applied.map(log_id), newest.map(stored).unwrap_or_default())
            }
        })
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        match self {
            Self::Catalog(machine) => machine.apply(entries).await,
            Self::Partition(machine) => machine.apply(entries).await,
        }
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        if matches!(self, Self::Catalog(_)) && self.flush_catalog().is_none() {
            return Builder { snapshot: None };
        }
        Builder { snapshot: self.snapshot() }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Received) -> Result<(), io::Error> {
        let Received::Spool(spool) = snapshot else {
            return Err(io::Error::other(
                "the items of this replica are lost: they must come from another one",
            ));
        };
        assert!(
            spool.header.at.map(log_id) == meta.last_log_id,
            "a snapshot at {:?} is installed as one at {:?}",
            spool.header.at,
            meta.last_log_id
        );
        self.import(&spool)
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<TypeConfig, Received>>, io::Error> {
        Ok(self.snapshot())
    }
}

#[cfg(test)]
#[path = "machine_test.rs"]
mod tests;
