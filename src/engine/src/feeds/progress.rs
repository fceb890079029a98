//! Progress of triggers and consumers: stored in the logs of the partitions they read, shortly after it is reported.
//!
//! A newer report on a reader replaces an older one that is not yet stored. A node that dies loses only the newest
//! reports, and those whose storing was not yet confirmed. Their records are delivered again, never skipped.
//!
//! Triggers are delivered by the partition's leader and store their progress themselves (`trigger`). Consumers are
//! served by any node; what their members acknowledge is collected here for each partition.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{sync::Notify, time::timeout};
use watertable_core::{
    catalog::{
        Catalog, Command, Consumed, ConsumedReport, Consumer, ConsumerCommand, ConsumerKey, Place, ShardKey,
        ShardProgress,
    },
    model::id::{GroupId, TriggerId},
    partition::{Control, Kept, Reader},
};
use xxhash_rust::xxh3::xxh3_128;

use super::{Error, Feeds};
use crate::node::{Replica, decode, encode};

/// How long reports on consumers are collected before they are stored together.
const COLLECT: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_millis(100);
/// How long a partition may take to forget readers.
const PATIENCE: Duration = Duration::from_millis(500);

/// The reader that stands for a trigger in a shard.
pub(super) fn trigger_in(id: TriggerId, stream_ms: u64) -> Reader {
    Reader { id: id.0, stream_ms }
}

/// The reader that stands for a consumer in a shard. It changes if the consumer is deleted and created again, or moved
/// to a position.
pub(super) fn consumer_in((table, name): &ConsumerKey, stream_ms: u64, epoch: u64) -> Reader {
    let placing = Consumed::placing(epoch).to_le_bytes();
    let id = [&table.0.to_le_bytes()[..], &placing, name.as_bytes()].concat();
    Reader { id: xxh3_128(&id), stream_ms }
}

/// Encodes a place for storage.
pub(super) fn kept<T: Serialize>(epoch: u64, place: &T) -> Kept {
    Kept { epoch, place: encode(place), number: 0 }
}

/// Decodes a stored place; `None` if that fails, as with one written by a newer version.
pub(super) fn place_of<T: DeserializeOwned>(kept: &Kept) -> Option<T> {
    decode(&kept.place).inspect_err(|error| tracing::warn!(%error, "cannot decode a reader's position")).ok()
}

/// Reports on consumers that are to be stored, and the state of this node's deliveries.
#[derive(Default)]
pub(super) struct Progress {
    waiting: Mutex<BTreeMap<GroupId, Waiting>>,
    told: Notify,
    /// For each delivery running here, when its oldest record read but not delivered was written, ms since 1970.
    oldest_ms: Mutex<BTreeMap<(TriggerId, ShardKey), Option<u64>>>,
}

/// The reports of one partition that are to be stored.
type Waiting = BTreeMap<Reader, ConsumedReport>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Progress {
    /// For each delivery running here, when its oldest record read but not delivered was written, ms since 1970.
    pub fn oldest_ms(&self) -> BTreeMap<(TriggerId, ShardKey), Option<u64>> {
        lock(&self.oldest_ms).clone()
    }

    /// Queues a report on a consumer, to be stored soon.
    pub fn consumed(&self, reader: Reader, report: ConsumedReport) {
        lock(&self.waiting).entry(report.shard.1).or_default().insert(reader, report);
        self.told.notify_one();
    }

    fn take(&self, busy: &BTreeSet<GroupId>) -> BTreeMap<GroupId, Waiting> {
        let mut waiting = lock(&self.waiting);
        let (later, now) =
            std::mem::take(&mut *waiting).into_iter().partition(|(group, _)| busy.contains(group));
        *waiting = later;
        now
    }

    /// Queues reports again that could not be stored. Drops those replaced by newer ones, and those from members that
    /// no longer own the shard.
    fn put_back(&self, catalog: &Catalog, group: GroupId, mut reports: Waiting) {
        reports.retain(|_, report| {
            let consumer = catalog.consumers.get(&report.key);
            let consumed = consumer.and_then(|consumer| consumer.shards.get(&report.shard));
            consumed.is_some_and(|it| it.epoch == report.epoch && it.owner == Some(report.member))
        });
        let mut waiting = lock(&self.waiting);
        let newer = waiting.remove(&group).unwrap_or_default();
        waiting.insert(group, reports.into_iter().chain(newer).collect());
    }
}

/// Stores the progress of consumers until the node stops. Partitions do not wait for each other.
pub(super) async fn run(feeds: Feeds) {
    let progress = &feeds.own.progress;
    let mut keeping: FuturesUnordered<BoxFuture<'_, (GroupId, Option<Waiting>)>> = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    loop {
        tokio::select! {
            Some((group, failed)) = keeping.next() => {
                busy.remove(&group);
                if let Some(reports) = failed {
                    progress.put_back(&feeds.catalog(), group, reports);
                }
            }
            () = progress.told.notified() => tokio::time::sleep(COLLECT).await,
        }
        for (group, reports) in progress.take(&busy) {
            busy.insert(group);
            let feeds = &feeds;
            let keep = async move {
                let Err(error) = feeds.keep_consumed(group, &reports).await else { return (group, None) };
                tracing::debug!(%error, group = group.0, "could not store progress; will try again");
                tokio::time::sleep(RETRY).await;
                (group, Some(reports))
            };
            keeping.push(keep.boxed());
        }
    }
}

impl Feeds {
    /// Publishes how far a delivery on this node is; `None`: it has ended.
    pub(super) fn delivers(&self, id: TriggerId, shard: ShardKey, progress: Option<&ShardProgress>) {
        let mut oldest_ms = lock(&self.own.progress.oldest_ms);
        match progress {
            Some(progress) => drop(oldest_ms.insert((id, shard), progress.oldest_ms)),
            None => drop(oldest_ms.remove(&(id, shard))),
        }
        drop(oldest_ms);
        let at = progress.map(|progress| kept(progress.epoch, progress));
        self.serves_reader(shard.1, trigger_in(id, shard.0), at);
    }

    /// Stores the progress of consumers in a partition's log. Shards read to their end are reported to the catalog,
    /// which then assigns the shards after them.
    async fn keep_consumed(&self, group: GroupId, reports: &Waiting) -> Result<(), Error> {
        let in_logs = self.keeps_in_logs();
        let is_for_log = |report: &ConsumedReport| in_logs && report.place != Place::Done;
        let ended: Vec<_> = reports.values().filter(|it| !is_for_log(it)).cloned().collect();
        if !ended.is_empty() {
            self.command(Command::Consumer(ConsumerCommand::Progress(ended))).await?;
        }
        let going = reports.iter().filter(|(_, it)| is_for_log(it));
        let keep = |it: &ConsumedReport| Kept { number: it.number, ..kept(it.epoch, &it.place) };
        let going: Vec<_> = going.map(|(reader, it)| (*reader, Some(keep(it)))).collect();
        if !going.is_empty() {
            self.keep_progress(group, going).await?;
        }
        Ok(())
    }

    /// Where a consumer is in a shard.
    pub(super) async fn place_in(
        &self,
        key: &ConsumerKey,
        shard: ShardKey,
        consumed: &Consumed,
    ) -> Result<Place, Error> {
        self.find_place(key, shard, consumed).await.map(|(_, place)| place)
    }

    /// Where a consumer is in a shard, and what its log says about that.
    pub(super) async fn find_place(
        &self,
        key: &ConsumerKey,
        shard: ShardKey,
        consumed: &Consumed,
    ) -> Result<(Option<Kept>, Place), Error> {
        if !self.keeps_in_logs() {
            return Ok((None, consumed.place.clone()));
        }
        let kept = self.progress_of(shard.1, consumer_in(key, shard.0, consumed.epoch)).await?;
        let place = kept.as_ref().and_then(place_of::<Place>);
        let is_newest = kept.as_ref().is_some_and(|kept| kept.epoch >= consumed.epoch);
        let place = match place {
            Some(place) if is_newest => place,
            // The log may lack what was acknowledged when the shard last changed hands; the catalog has it.
            place => place.max(Some(consumed.place.clone())).unwrap_or(Place::At(None)),
        };
        Ok((kept, place))
    }

    /// Returns the consumer with its current places, as its partitions know them.
    pub async fn with_places(&self, key: &ConsumerKey, mut consumer: Consumer) -> Consumer {
        let open = consumer.shards.iter_mut().filter(|(_, consumed)| consumed.place != Place::Done);
        let places = join_all(open.map(async |(shard, consumed)| {
            let place = self.place_in(key, *shard, consumed).await;
            (consumed, place)
        }));
        for (consumed, place) in places.await {
            consumed.place = place.unwrap_or_else(|_| consumed.place.clone());
        }
        consumer
    }

    /// Deletes the stored progress of readers that no longer exist from the partitions led here.
    pub(super) async fn forget_readers(&self) {
        let unknown = |replica: Arc<Replica>| {
            let known = readers_of(&self.catalog(), &replica);
            let readers = replica.readers.borrow().clone();
            let gone: Vec<_> = readers.iter().filter(|reader| !known.contains(&reader.id)).collect();
            (!gone.is_empty()).then_some((replica, gone))
        };
        let served = self.replicas_that(Replica::serves).into_iter();
        let served: Vec<_> = served.filter_map(unknown).collect();
        // This node's catalog may be behind: an unknown reader may be a new one.
        if served.is_empty() || self.catch_up().await.is_err() {
            return;
        }
        for (replica, mut gone) in served {
            let known = readers_of(&self.catalog(), &replica);
            gone.retain(|reader| !known.contains(&reader.id));
            if gone.is_empty() {
                continue;
            }
            let forget = replica.control(Control::Progress(gone.into_iter().map(|it| (it, None)).collect()));
            if !matches!(timeout(PATIENCE, forget).await, Ok(Ok(_))) {
                tracing::debug!(group = replica.group.id().0, "could not delete positions of old readers");
            }
        }
    }
}

/// The ids of all triggers and consumers that read a replica's shards.
fn readers_of(catalog: &Catalog, replica: &Replica) -> BTreeSet<u128> {
    let triggers = catalog.triggers.values().filter(|trigger| trigger.table == replica.table);
    let consumers = catalog.consumers.iter().filter(|((table, _), _)| *table == replica.table);
    let consumers = consumers.flat_map(|(key, consumer)| {
        let here = consumer.shards.iter().filter(|(shard, _)| shard.1 == replica.group.id());
        here.map(|(shard, consumed)| consumer_in(key, shard.0, consumed.epoch).id)
    });
    triggers.map(|trigger| trigger.id.0).chain(consumers).collect()
}
