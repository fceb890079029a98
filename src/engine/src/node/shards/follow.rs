//! Who follows the logs of partitions, and how far: global indexes, and the readers of shards.
//!
//! Global indexes follow the partitions of their table. The leader of such a partition sends the changes (`feeds`), and
//! each partition of the index logs them together with how far it has followed. So after any failover the index itself
//! knows where to continue, and no change is applied twice or left out. A source keeps its log until all indexes have
//! followed it.
//!
//! The checkpoints of readers are in the partitions' logs. For readers served by this node, newer ones are in memory.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};
use watertable_core::{
    model::{
        format,
        id::{GroupId, TableId},
    },
    partition::{Action, Feed, Followed, Indexes, Kept, Reader, Returns, Write, entry},
};

use crate::node::{
    Error, Node,
    replica::{
        ReplicaLoop,
        handle::{ControlReply, Replica, Request},
    },
    routing::request::{GetCheckpoint, GetIndexPosition, SaveCheckpoints},
};

/// How long a query of a global index waits at most for changes that this node has already applied to the table.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(100);

/// How far global indexes have followed the partitions led here.
#[derive(Default)]
pub(crate) struct Following {
    by_source: Mutex<BTreeMap<(GroupId, TableId), Progress>>,
    /// Signals that an index has followed further.
    moved: Notify,
    /// Notified when a query waits for an index.
    wanted: Notify,
    /// Signals that a partition led here may have new indexes.
    pub begun: Notify,
}

/// How far an index has followed a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// All changes up to this entry are in the index.
    pub level: u64,
    /// The index has stored that it needs no entries up to this one.
    pub stored: u64,
}

/// How many entries an index may be behind before writes of the table are refused: the log is kept until the index has
/// followed it.
const LAG_ENTRIES_MAX: u64 = 10_000;

impl Following {
    /// Whether an index is too far behind a partition that has applied so many entries.
    pub fn lags(&self, source: GroupId, applied: u64) -> bool {
        let by_source = self.lock();
        let mut of_source = by_source.range((source, TableId(0))..=(source, TableId(u64::MAX)));
        of_source.any(|(_, progress)| applied.saturating_sub(progress.level) > LAG_ENTRIES_MAX)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(GroupId, TableId), Progress>> {
        self.by_source.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    /// Sends changes to a partition of a global index. Returns how far that has followed the source: other than expected
    /// if it refused them.
    pub(crate) async fn feed(&self, group: GroupId, feed: Feed) -> Result<Option<Followed>, Error> {
        self.send(group, feed).await
    }

    /// How far a partition of a global index has followed a partition of the table.
    pub(crate) async fn followed(&self, group: GroupId, source: GroupId) -> Result<Option<Followed>, Error> {
        self.send(group, GetIndexPosition { source }).await
    }

    pub(crate) async fn feed_here(&self, replica: &Replica, feed: Feed) -> Result<Option<Followed>, Error> {
        if !replica.serves() {
            return Err(Error::no_leader());
        }
        let source = feed.origin.source;
        let followed = || replica.published.borrow().indexing.followed.get(&source).cloned();
        if followed() == feed.behind {
            let (reply, response) = oneshot::channel();
            replica.request(Request::Feed(Box::new(feed), reply)).await?;
            response.await.map_err(|_| Error::Unknown)??;
        }
        Ok(followed())
    }

    /// Records how far an index has followed a partition led here; `None`: this node no longer feeds it.
    pub(crate) fn index_follows(&self, source: GroupId, index: TableId, progress: Option<Progress>) {
        let mut by_source = self.shared.following.lock();
        match progress {
            Some(progress) => drop(by_source.insert((source, index), progress)),
            None => drop(by_source.remove(&(source, index))),
        }
        drop(by_source);
        self.shared.following.moved.notify_waiters();
    }

    /// Returns when a partition led here may have new indexes.
    pub(crate) async fn indexes_begun(&self) {
        self.shared.following.begun.notified().await;
    }

    /// The hold of global indexes on trimming: the last entry that none of them needs any more; `None`: unknown.
    pub(crate) fn index_hold(&self, replica: &Replica) -> Option<u64> {
        let (catalog, published) = (self.catalog(), replica.published.borrow());
        let by_source = self.shared.following.lock();
        let indexes = published.indexing.indexes.global().filter(|(index, _)| !catalog.has_lost(*index));
        let stored = indexes.map(|(index, _)| Some(by_source.get(&(replica.group.id(), index))?.stored));
        stored.min().unwrap_or(Some(u64::MAX))
    }

    /// Returns once a query waits for a global index, at any time after this call.
    pub(crate) fn indexes_wanted(&self) -> impl Future<Output = ()> {
        self.shared.following.wanted.notified()
    }

    /// Waits for a global index to follow the changes that the partitions led here have applied, but not long. So the client
    /// of a single node reads its own writes.
    pub async fn index_settles(&self, index: TableId) {
        let catalog = self.catalog();
        let table = catalog.tables.get(&index).and_then(|index| catalog.tables.get(&index.index_of?));
        let led = table.into_iter().flat_map(|table| &table.partitions);
        let led = led.filter_map(|group| self.running(*group)).filter(|replica| replica.serves());
        let applied = led.map(|replica| (replica.group.id(), replica.applied_index()));
        let wanted: Vec<(GroupId, u64)> = applied.collect();
        self.shared.following.wanted.notify_waiters();
        let settled = async {
            loop {
                let mut moved = std::pin::pin!(self.shared.following.moved.notified());
                moved.as_mut().enable();
                let is_level = {
                    let by_source = self.shared.following.lock();
                    let level = |group| by_source.get(&(group, index)).map_or(0, |progress| progress.level);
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
const READER_PATIENCE: Duration = Duration::from_millis(500);

/// The readers served by this node, with progress that may not be in their logs yet.
#[derive(Default)]
pub(crate) struct Served(Mutex<BTreeMap<(GroupId, Reader), Kept>>);

impl Served {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(GroupId, Reader), Kept>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    /// Whether the logs keep the progress of readers. Until all nodes support that, the catalog does.
    pub(crate) fn keeps_in_logs(&self) -> bool {
        self.shared.catalog.borrow().format >= format::PROGRESS
    }

    /// Sets the progress of a reader that this node serves; `None`: it no longer serves the reader.
    pub(crate) fn serves_reader(&self, group: GroupId, reader: Reader, checkpoint: Option<Kept>) {
        match checkpoint {
            Some(checkpoint) => drop(self.shared.readers.lock().insert((group, reader), checkpoint)),
            None => drop(self.shared.readers.lock().remove(&(group, reader))),
        }
    }

    /// Writes the progress of readers to a partition's log; `None` deletes a reader.
    pub(crate) async fn keep_progress(
        &self,
        group: GroupId,
        progress: Vec<(Reader, Option<Kept>)>,
    ) -> Result<(), Error> {
        self.send(group, SaveCheckpoints(progress)).await
    }

    /// The progress of a reader in a partition, from the partition's leader or, if that does not respond, any replica.
    pub(crate) async fn progress_of(&self, group: GroupId, reader: Reader) -> Result<Option<Kept>, Error> {
        if let Ok(Ok(checkpoint)) = timeout(READER_PATIENCE, self.send(group, GetCheckpoint(reader))).await {
            return Ok(checkpoint);
        }
        let response = timeout(READER_PATIENCE, self.send_to_any(group, GetCheckpoint(reader))).await;
        response.map_err(|_| Error::unavailable("no replica of the partition responded in time"))?
    }

    /// The progress of a reader, as far as this node knows it.
    pub(crate) fn progress_here(&self, replica: &Replica, reader: Reader) -> Option<Kept> {
        let served = self.shared.readers.lock().get(&(replica.group.id(), reader)).cloned();
        served.or_else(|| replica.readers.borrow().get(reader).cloned())
    }
}

impl ReplicaLoop {
    /// Proposes changes of a global index, if they continue what is here.
    pub(crate) async fn propose_feed(&mut self, term: u64, feed: Feed, reply: ControlReply) {
        let Feed { origin, behind: after, entries } = feed;
        // Nothing is in flight, so this is how far the log has followed.
        let followed = self.published.borrow().indexing.followed.get(&origin.source).cloned();
        if followed != after {
            let why = "the index has moved on meanwhile";
            let _ = reply.send(Err(Error::Unavailable(why.to_owned()))); // the sender may be gone
            return;
        }
        let mut encoder = entry::Encoder::of_index(term, self.stamp(), &origin);
        for (count, (key, item)) in (1..).zip(entries) {
            if count % Feed::BURST == 0 {
                tokio::task::yield_now().await;
            }
            let action = item.map_or(Action::Delete, |item| Action::Put { item });
            let write = Write {
                key,
                action,
                condition: None,
                returns: Returns::Nothing,
                shows_rejected: false,
                measures: false,
                call: None,
            };
            if let Err(error) = self.evaluate(&write, false, &Indexes::default(), &mut encoder) {
                self.overlay.clear(); // of the changes before: they will not be logged
                return drop(reply.send(Err(error)));
            }
        }
        self.propose(term, encoder.finish(), Vec::new(), vec![reply], false).await;
    }
}
