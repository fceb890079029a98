//! Decides when the partitions led here upload their chunks and bases, and tells the catalog of them, all in one command.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep, sleep_until},
};
use watertable_core::{
    archive::Place,
    catalog::{
        Catalog,
        archive::{ArchiveCommand, End, Progress, ProgressUpdate},
    },
    model::id::{GroupId, HistoryId},
    partition::HistoryStart,
};
use watertable_objects::{self as objects, Store};

use super::{RETRY_DELAY, bases, chunks};
use crate::node::{Error, Node, Replica, deletion};

/// How often to look for work: usually, and while somebody waits for it.
const TICK: Duration = Duration::from_millis(500);
const URGENT_TICK: Duration = Duration::from_millis(20);
/// Each partition makes the urgent tick longer by this much.
const TICK_PER_PARTITION: Duration = Duration::from_micros(50);
/// A log is uploaded before its time once it has this many new entries: they are then still in memory.
const ENTRIES_MAX: u64 = 2048;
/// How many chunks, and how many pages, are in memory at once.
const CHUNKS_MAX: usize = 8;
const PAGES_MAX: usize = 2;
/// The most updates in one command.
const UPDATES_MAX: usize = 1000;
/// A log that has no other copy is given up once it could not be read so many times in a row.
const DAMAGED_READS_MAX: u32 = 20;
/// An archive in the data directory leaves this much of the disk free.
const FREE_BYTES_MIN: u64 = 512 << 20;

/// The work on one partition.
pub(super) struct Upload<'a> {
    pub node: &'a Node,
    pub replica: Arc<Replica>,
    pub store: Store,
    pub place: Place,
    pub start: HistoryStart,
    pub known: Option<Progress>,
    pub permits: &'a Semaphore,
    pub repeated: &'a RepeatedCheckpoints,
}

/// The logs in which this node has repeated the stored checkpoints.
pub(super) type RepeatedCheckpoints = Mutex<BTreeSet<(HistoryId, GroupId)>>;

/// Why an upload has ended early.
pub(super) enum Stop {
    Store(objects::Error),
    Node(Error),
    /// This node cannot read its own log.
    DamagedLog,
}

impl From<objects::Error> for Stop {
    fn from(error: objects::Error) -> Self {
        Self::Store(error)
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Node(error)
    }
}

impl Upload<'_> {
    pub(super) async fn put(&self, path: &str, content: bytes::Bytes) -> Result<(), objects::Error> {
        let is_local = self.node.catalog().archive.home == Some(self.node.id())
            && self.node.archive().layered().is_none();
        if is_local && self.node.log().free_bytes() < FREE_BYTES_MIN {
            return Err(objects::Error::Unavailable(
                "the disk of the data directory is nearly full".to_owned(),
            ));
        }
        self.store.put(path, content).await
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Log,
    Base,
}

type Key = (HistoryId, GroupId, Kind);

enum Event {
    Uploaded(Key, Option<ProgressUpdate>),
    Failed(Key),
    LogDamaged(Key),
    Reported(Vec<Key>),
}

struct Uploader<'a> {
    node: &'a Node,
    chunks: &'a Semaphore,
    pages: &'a Semaphore,
    repeated: &'a RepeatedCheckpoints,
    running: FuturesUnordered<BoxFuture<'a, Event>>,
    /// What runs, or is not reported yet.
    busy: BTreeSet<Key>,
    unreported: Vec<(Key, ProgressUpdate)>,
    is_reporting: bool,
    /// The interval in which each log was last uploaded. All partitions go at the same moments, and so share a command.
    rounds: BTreeMap<(HistoryId, GroupId), u64>,
    /// How many times in a row each log could not be read.
    damaged_reads: BTreeMap<Key, u32>,
}

pub(super) async fn run(node: Node) {
    let (chunks, pages) = (Semaphore::new(CHUNKS_MAX), Semaphore::new(PAGES_MAX));
    let (running, busy, unreported, rounds) = Default::default();
    let repeated = RepeatedCheckpoints::default();
    let mut uploader = Uploader {
        repeated: &repeated,
        node: &node,
        chunks: &chunks,
        pages: &pages,
        running,
        busy,
        unreported,
        is_reporting: false,
        rounds,
        damaged_reads: BTreeMap::new(),
    };
    let (mut catalog, mut due, mut known) = (node.watch_catalog(), Instant::now(), node.catalog());
    loop {
        tokio::select! {
            biased;
            Some(event) = uploader.running.next() => uploader.on_event(event),
            () = sleep_until(due) => {
                known = node.catalog();
                due = Instant::now() + uploader.begin_due(&known);
            }
            changed = catalog.changed() => {
                if changed.is_err() {
                    return;
                }
                if !catalog.borrow().archive.histories.is_same(&known.archive.histories) {
                    due = due.min(Instant::now() + URGENT_TICK / 4);
                }
            }
        }
    }
}

impl<'a> Uploader<'a> {
    /// Begins what is due. Returns when to look again.
    fn begin_due(&mut self, catalog: &Catalog) -> Duration {
        let interval = self.node.archive().settings.interval;
        let (store, round) = (self.node.marked_store(), self.node.now_ms() / interval.as_millis() as u64);
        self.rounds.retain(|_, uploaded| *uploaded == round);
        let is_archived = |log: &(HistoryId, GroupId)| catalog.archive.histories.contains_key(&log.0);
        self.repeated.lock().retain(is_archived);
        let (mut count, mut is_urgent) = (0, false);
        for (id, history) in catalog.archive.open_histories() {
            let is_new =
                || history.leaves().any(|group| !catalog.archive.progress.contains_key(&(id, group)));
            is_urgent |= !history.waiting.is_empty() || history.end.is_some() || is_new();
            count += history.members.len() as u32;
            // A time that is still to come here would put the log's clock ahead.
            let opening_ms = catalog.archive.opening_ms(id).filter(|ms| *ms < self.node.now_ms());
            let wanted_ms = catalog.archive.wanted_ms(id).max(opening_ms);
            for group in history.members.keys().copied() {
                if let Some(upload) = store.as_ref().and_then(|store| self.upload(catalog, store, id, group))
                {
                    self.begin(upload, catalog, wanted_ms, round);
                }
            }
        }
        let tick = TICK.min(interval / 4);
        if is_urgent { tick.min(URGENT_TICK + TICK_PER_PARTITION * count) } else { tick }
    }

    /// The work on a partition, if it is led here and has logged its history.
    fn upload(&self, catalog: &Catalog, store: &Store, id: HistoryId, group: GroupId) -> Option<Upload<'a>> {
        let replica = self.node.running_replica(group).filter(|replica| replica.is_serving())?;
        let start = replica.state.borrow().indexing.history.filter(|start| start.id == id)?;
        // The lost replicas of a recovered partition may have entries that it has not.
        catalog.partitions.get(&group).filter(|it| !it.placement.obsolete.contains_key(&self.node.id()))?;
        let (place, known) =
            (Place::new(&catalog.archive.folder, id, group), catalog.archive.progress.get(&(id, group)));
        Some(Upload {
            node: self.node,
            replica,
            store: store.clone(),
            place,
            start,
            known: known.cloned(),
            permits: self.chunks,
            repeated: self.repeated,
        })
    }

    fn begin(&mut self, upload: Upload<'a>, catalog: &Catalog, wanted_ms: Option<u64>, round: u64) {
        let archive = &catalog.archive;
        let history = &archive.histories[&upload.start.id];
        let (id, group, replica) = (upload.start.id, upload.replica.group.id(), upload.replica.clone());
        let (is_sealed, may_change) = {
            let state = replica.state.borrow();
            let lacks_deletion = deletion::due_entry(catalog, group, &state).is_some();
            (state.sealed.is_some(), lacks_deletion || state.open_shard().is_some() || state.locks > 0)
        };
        // A deleted table may change until the deletion is logged, its shard is closed and its locks are finished. And the
        // first base needs the log up to its own end.
        let has_base =
            upload.start.is_inherited || upload.known.as_ref().is_some_and(|it| !it.bases.is_empty());
        let is_last = history.end == Some(End::Deleting) && !may_change && has_base;
        let is_log_due = upload.known.as_ref().is_none_or(|Progress { log, bases, .. }| {
            let is_awaited = wanted_ms > Some(log.covered_ms)
                || bases.first().is_some_and(|it| it.undo_until > log.scanned);
            let is_long = replica.applied_index() >= log.scanned + ENTRIES_MAX;
            !log.is_final
                && (is_awaited || is_sealed || is_last || is_long || !self.rounds.contains_key(&(id, group)))
        });
        let key = self.node.archive().keys.as_ref().map_or(0, |keys| keys.current);
        let is_base_due =
            upload.known.as_ref().is_some_and(|known| history.is_base_due(known, upload.start.now_ms));
        if (is_base_due || archive.needs_new_base(id, group, key))
            && self.busy.insert((id, group, Kind::Base))
        {
            let Upload { node, store, place, start, known, .. } = &upload;
            let (store, place, known) = (store.clone(), place.clone(), known.clone());
            let upload = Upload {
                node,
                replica,
                store,
                place,
                start: *start,
                known,
                permits: self.pages,
                repeated: self.repeated,
            };
            self.push((id, group, Kind::Base), async move { bases::copy(&upload).await }.boxed());
        }
        if is_log_due && self.busy.insert((id, group, Kind::Log)) {
            self.rounds.insert((id, group), round);
            self.push(
                (id, group, Kind::Log),
                async move { chunks::upload(&upload, wanted_ms, is_last).await }.boxed(),
            );
        }
    }

    fn push(&mut self, key: Key, work: BoxFuture<'a, Result<Option<ProgressUpdate>, Stop>>) {
        let node = self.node;
        self.running.push(Box::pin(async move {
            let event = match work.await {
                Ok(update) => return Event::Uploaded(key, update),
                Err(Stop::DamagedLog) => Event::LogDamaged(key),
                Err(Stop::Store(error)) => {
                    node.archive().note_failure(&error);
                    Event::Failed(key)
                }
                Err(Stop::Node(error)) => {
                    tracing::debug!(group = key.1.0, %error, "could not archive; retrying");
                    Event::Failed(key)
                }
            };
            sleep(RETRY_DELAY).await;
            event
        }));
    }

    /// Begins a new history if no replica has the entries. The items are in their store, and get a new base.
    fn on_log_damaged(&mut self, key @ (history, group, _): Key) {
        let reads = self.damaged_reads.entry(key).or_default();
        *reads += 1;
        let is_only_copy =
            self.node.catalog().partitions.get(&group).is_some_and(|it| it.replicas.len() == 1);
        if *reads < DAMAGED_READS_MAX || !is_only_copy {
            return self.on_event(Event::Failed(key));
        }
        self.damaged_reads.remove(&key);
        let node = self.node;
        self.running.push(Box::pin(async move {
            let why = format!("the log of partition {group} is damaged");
            let _ = node.archive_command(ArchiveCommand::Interrupt { history, why }).await; // or after the next reads
            Event::Failed(key)
        }));
    }

    fn on_event(&mut self, event: Event) {
        if let Event::Uploaded(key, _) = &event {
            self.damaged_reads.remove(key);
        }
        match event {
            Event::LogDamaged(key) => self.on_log_damaged(key),
            Event::Uploaded(key, Some(update)) => self.unreported.push((key, update)),
            Event::Uploaded(key, None) => _ = self.busy.remove(&key),
            Event::Failed(key @ (id, group, _)) => {
                self.busy.remove(&key);
                self.rounds.remove(&(id, group));
            }
            Event::Reported(keys) => {
                self.is_reporting = false;
                self.busy.retain(|key| !keys.contains(key));
            }
        }
        if !self.is_reporting && !self.unreported.is_empty() {
            let batch: Vec<_> = self.unreported.drain(..self.unreported.len().min(UPDATES_MAX)).collect();
            self.is_reporting = true;
            self.running.push(report(self.node, batch).boxed());
        }
    }
}

/// Reports until the catalog has it: a base may have taken hours.
async fn report(node: &Node, batch: Vec<(Key, ProgressUpdate)>) -> Event {
    let updates: Vec<_> = batch.iter().map(|((id, group, _), update)| (*id, *group, *update)).collect();
    while let Err(error) =
        node.archive_command(ArchiveCommand::Report { node: node.id(), updates: updates.clone() }).await
    {
        tracing::debug!(%error, "could not report what is archived; retrying");
        sleep(RETRY_DELAY).await;
    }
    Event::Reported(batch.into_iter().map(|(key, _)| key).collect())
}
