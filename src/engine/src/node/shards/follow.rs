//! Who follows the logs of partitions, and how far: global indexes, and the readers of shards.
//!
//! Global indexes follow the partitions of their table. The leader of such a partition sends the changes (`feeds`), and
//! each partition of the index logs them together with how far it has followed. So after any failover the index itself
//! knows where to continue, and no change is applied twice or left out. A source keeps its log until all indexes have
//! followed it.
//!
//! The checkpoints of readers are in the partitions' logs. For readers served by this node, newer ones are in memory.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};
use watertable_core::{
    model::id::{GroupId, TableId},
    partition::{
        Checkpoint, IndexFeedBatch, IndexFeedPosition, Indexes, ReaderId, Write, WriteAction, entry,
    },
};

use super::index_reads::IndexReads;
use crate::node::{
    Error, Node,
    replica::{
        ReplicaLoop,
        handle::{ControlReply, Replica, ReplicaRequest},
    },
    routing::partition::PartitionRequest,
    routing::request::{GetCheckpoint, GetIndexPosition, GetSealedCheckpoint, SaveCheckpoints},
};

/// How long a query of a global index waits at most for changes that this node has already applied to the table.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(100);

/// How far global indexes have followed the partitions led here.
#[derive(Default)]
pub(crate) struct IndexFeeds {
    by_source: Mutex<BTreeMap<(GroupId, TableId), IndexProgress>>,
    /// Signals that an index has followed further.
    moved: Notify,
    reads: IndexReads,
    /// Signals that a partition led here may have new indexes.
    pub indexes_changed: Notify,
}

/// How far an index has followed a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexProgress {
    /// All changes up to this entry are in the index.
    pub applied: u64,
    /// The index has stored that it needs no entries up to this one.
    pub stored: u64,
    /// Whether the index is known to have all older items. Until then, `applied` is a guess.
    pub is_backfilled: bool,
}

/// How many entries an index may be behind before writes of the table are refused: the log is kept until the index has
/// followed it.
const LAG_ENTRIES_MAX: u64 = 10_000;

impl IndexFeeds {
    /// Whether an index is too far behind a partition that has applied so many entries.
    pub(crate) fn lags(&self, source: GroupId, applied: u64) -> bool {
        let by_source = self.lock();
        let mut of_source = by_source.range((source, TableId(0))..=(source, TableId(u64::MAX)));
        of_source.any(|(_, progress)| applied.saturating_sub(progress.applied) > LAG_ENTRIES_MAX)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(GroupId, TableId), IndexProgress>> {
        self.by_source.lock()
    }
}

impl Node {
    /// How far a partition of a global index has followed a partition of the table.
    pub(crate) async fn followed(
        &self,
        group: GroupId,
        source: GroupId,
    ) -> Result<Option<IndexFeedPosition>, Error> {
        self.send(group, GetIndexPosition { source }).await
    }

    /// Logs changes in a partition of a global index. Returns how far that has followed the source: other than expected
    /// if it refused them.
    pub(crate) async fn accept_feed(
        &self,
        replica: &Replica,
        feed: IndexFeedBatch,
    ) -> Result<Option<IndexFeedPosition>, Error> {
        if !replica.is_serving() {
            return Err(Error::no_leader());
        }
        let source = feed.origin.source;
        let followed = || replica.state.borrow().indexing.feed_positions.get(&source).cloned();
        if followed() == feed.after {
            for (key, _) in &feed.entries {
                replica.load.record();
                replica.load.record_key(key);
            }
            let (reply, response) = oneshot::channel();
            replica.enqueue(ReplicaRequest::Feed(Box::new(feed), reply)).await?;
            response.await.map_err(|_| Error::Unknown)??;
        }
        Ok(followed())
    }

    /// Records how far an index has followed a partition led here; `None`: this node no longer feeds it.
    pub(crate) fn set_index_progress(
        &self,
        source: GroupId,
        index: TableId,
        progress: Option<IndexProgress>,
    ) {
        let mut by_source = self.shared.index_feeds.lock();
        match progress {
            Some(progress) => drop(by_source.insert((source, index), progress)),
            None => drop(by_source.remove(&(source, index))),
        }
        drop(by_source);
        self.shared.index_feeds.moved.notify_waiters();
    }

    /// Returns when a partition led here may have new indexes.
    pub(crate) async fn indexes_changed(&self) {
        self.shared.index_feeds.indexes_changed.notified().await;
    }

    /// The hold of global indexes on trimming: the last entry that none of them needs any more; `None`: unknown.
    pub(crate) fn index_hold(&self, replica: &Replica) -> Option<u64> {
        let (catalog, published) = (self.catalog(), replica.state.borrow());
        if catalog.partitions.get(&replica.group.id()).is_some_and(|partition| partition.is_split_complete())
        {
            return Some(u64::MAX);
        }
        let by_source = self.shared.index_feeds.lock();
        let indexes =
            published.indexing.indexes.global().filter(|(index, _)| !catalog.is_index_dropped(*index));
        let stored = indexes.map(|(index, _)| Some(by_source.get(&(replica.group.id(), index))?.stored));
        stored.min().unwrap_or(Some(u64::MAX))
    }

    /// Whether all global indexes of a partition led here have its older items, and its changes up to an entry.
    pub(crate) fn have_indexes_followed(&self, replica: &Replica, index: u64) -> bool {
        let (catalog, published) = (self.catalog(), replica.state.borrow());
        let by_source = self.shared.index_feeds.lock();
        published.indexing.indexes.global().filter(|(table, _)| !catalog.is_index_dropped(*table)).all(
            |(table, _)| {
                by_source
                    .get(&(replica.group.id(), table))
                    .is_some_and(|it| it.is_backfilled && it.applied >= index)
            },
        )
    }

    /// Which global indexes are being read.
    pub(crate) fn index_reads(&self) -> &IndexReads {
        &self.shared.index_feeds.reads
    }

    /// Waits for a global index to follow the changes that the partitions led here have applied, but not long. So the client
    /// of a single node reads its own writes.
    pub(crate) async fn wait_for_index(&self, index: TableId) {
        let catalog = self.catalog();
        let table = catalog.tables.get(&index).and_then(|index| catalog.tables.get(&index.index_of?));
        let led = table.into_iter().flat_map(|table| &table.partitions);
        let led = led.filter_map(|group| self.running_replica(*group)).filter(|replica| replica.is_serving());
        let applied = led.map(|replica| (replica.group.id(), replica.applied_index()));
        let wanted: Vec<(GroupId, u64)> = applied.collect();
        self.index_reads().on_read(self, index);
        let settled = async {
            loop {
                let mut moved = std::pin::pin!(self.shared.index_feeds.moved.notified());
                moved.as_mut().enable();
                let is_level = {
                    let by_source = self.shared.index_feeds.lock();
                    let level = |group| by_source.get(&(group, index)).map_or(0, |progress| progress.applied);
                    wanted.iter().all(|(group, applied)| level(*group) >= *applied)
                };
                if is_level {
                    return;
                }
                moved.await;
            }
        };
        let _ = timeout(CATCH_UP_TIMEOUT, settled).await;
    }
}

/// How long to wait for a replica to return the progress of a reader.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_millis(500);

/// The readers served by this node, with progress that may not be in their logs yet.
#[derive(Default)]
pub(crate) struct ServedReaders(Mutex<BTreeMap<(GroupId, ReaderId), Checkpoint>>);

impl ServedReaders {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(GroupId, ReaderId), Checkpoint>> {
        self.0.lock()
    }
}

impl Node {
    /// Sets the progress of a reader that this node serves; `None`: it no longer serves the reader.
    pub(crate) fn set_served_checkpoint(
        &self,
        group: GroupId,
        reader: ReaderId,
        checkpoint: Option<Checkpoint>,
    ) {
        match checkpoint {
            Some(checkpoint) => drop(self.shared.readers.lock().insert((group, reader), checkpoint)),
            None => drop(self.shared.readers.lock().remove(&(group, reader))),
        }
    }

    /// Writes the progress of readers to a partition's log; `None` deletes a reader.
    pub(crate) async fn store_checkpoints(
        &self,
        group: GroupId,
        progress: Vec<(ReaderId, Option<Checkpoint>)>,
    ) -> Result<(), Error> {
        self.send(group, SaveCheckpoints(progress)).await
    }

    /// The progress of a reader in a partition, from the partition's leader or, if that does not respond, any replica.
    pub(crate) async fn load_checkpoint(
        &self,
        group: GroupId,
        reader: ReaderId,
    ) -> Result<Option<Checkpoint>, Error> {
        self.send_to_leader_or_any(group, GetCheckpoint(reader)).await
    }

    /// Like [`load_checkpoint`](Self::load_checkpoint), for a trigger: its progress stays in a partition that is split.
    pub(crate) async fn load_trigger_checkpoint(
        &self,
        group: GroupId,
        reader: ReaderId,
    ) -> Result<Option<Checkpoint>, Error> {
        match self.load_checkpoint(group, reader).await {
            Err(Error::Moved) => self.send_to_leader_or_any(group, GetSealedCheckpoint(reader)).await,
            checkpoint => checkpoint,
        }
    }

    async fn send_to_leader_or_any<R: PartitionRequest>(
        &self,
        group: GroupId,
        request: R,
    ) -> Result<R::Response, Error> {
        if let Ok(response @ (Ok(_) | Err(Error::Moved))) =
            timeout(CHECKPOINT_TIMEOUT, self.send(group, request.clone())).await
        {
            return response;
        }
        let response = timeout(CHECKPOINT_TIMEOUT, self.send_to_any(group, request)).await;
        response.map_err(|_| Error::unavailable("no replica of the partition responded in time"))?
    }

    /// The progress of a reader, as far as this node knows it.
    pub(crate) fn local_checkpoint(&self, replica: &Replica, reader: ReaderId) -> Option<Checkpoint> {
        let served = self.shared.readers.lock().get(&(replica.group.id(), reader)).cloned();
        served.or_else(|| replica.readers.borrow().get(reader).cloned())
    }
}

impl ReplicaLoop {
    /// Proposes changes of a global index, if they continue what is here.
    pub(crate) async fn propose_feed(&mut self, term: u64, feed: IndexFeedBatch, reply: ControlReply) {
        let IndexFeedBatch { origin, after, entries } = feed;
        // Nothing is in flight, so this is how far the log has followed.
        let followed = self.state.borrow().indexing.feed_positions.get(&origin.source).cloned();
        if followed != after {
            let why = "the index has moved on meanwhile";
            let _ = reply.send(Err(Error::Unavailable(why.to_owned()))); // the sender may be gone
            return;
        }
        let mut encoder = entry::Encoder::of_index(term, self.next_timestamp(), &origin);
        for (count, (key, item)) in (1..).zip(entries) {
            if count % IndexFeedBatch::BURST == 0 {
                tokio::task::yield_now().await;
            }
            let action = item.map_or(WriteAction::Delete, |item| WriteAction::Put { item });
            let write = Write::new(key, action);
            if let Err(error) = self.evaluate(&write, false, &Indexes::default(), &mut encoder) {
                self.overlay.clear(); // of the changes before: they will not be logged
                return drop(reply.send(Err(error)));
            }
        }
        self.propose(term, encoder.finish(), Vec::new(), vec![reply], false).await;
    }
}
