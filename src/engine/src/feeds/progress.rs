//! Checkpoints of triggers and consumers, stored in the logs of the partitions that they read.
//!
//! Triggers are delivered by the partition's leader, which stores their checkpoints itself (`triggers::shard`).
//! Consumers are served by any node; their members' reports are collected here for each partition. A newer report
//! replaces an older one that is not stored yet. If a node dies, it loses only the newest reports: their records are
//! delivered again, never skipped.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::{sync::Notify, time::timeout};
use watertable_core::{
    catalog::{
        Catalog, Command, Consumer, ConsumerCommand, ConsumerKey, ConsumerProgress, ShardKey, ShardProgress,
    },
    model::id::{GroupId, TriggerId},
    partition::{Checkpoint, Control, ReaderId},
};

use super::{Error, Feeds};
pub(super) use crate::node::checkpoints::{
    checkpoint_holder, consumer_reader, decode_position, trigger_reader,
};
use crate::node::{Replica, encode};

/// How long reports on consumers are collected before they are stored together.
const BATCH_DELAY: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a partition may take to forget readers.
const FORGET_TIMEOUT: Duration = Duration::from_millis(500);

/// Encodes a position for storage.
pub(super) fn encode_checkpoint<T: Serialize>(epoch: u64, position: &T) -> Checkpoint {
    Checkpoint { epoch, position: encode(position), number: 0 }
}

/// Reports on consumers that are to be stored, and the state of this node's deliveries.
#[derive(Default)]
pub(super) struct Progress {
    waiting: Mutex<BTreeMap<GroupId, Reports>>,
    reported: Notify,
    /// The progress of each delivery that runs here.
    deliveries: Mutex<BTreeMap<(TriggerId, ShardKey), ShardProgress>>,
}

/// The reports of one partition that are to be stored.
type Reports = BTreeMap<ReaderId, ConsumerProgress>;

impl Progress {
    /// For each trigger that is delivered here, the largest `measure` of its shards.
    pub(crate) fn largest(&self, measure: impl Fn(&ShardProgress) -> u64) -> BTreeMap<TriggerId, u64> {
        let mut largest: BTreeMap<TriggerId, u64> = BTreeMap::new();
        for ((id, _), progress) in self.deliveries.lock().iter() {
            let value = largest.entry(*id).or_default();
            *value = measure(progress).max(*value);
        }
        largest
    }

    /// Queues a report on a consumer, to be stored soon.
    pub(crate) fn report(&self, reader: ReaderId, report: ConsumerProgress) {
        self.waiting.lock().entry(report.shard.group).or_default().insert(reader, report);
        self.reported.notify_one();
    }

    fn take(&self, busy: &BTreeSet<GroupId>) -> BTreeMap<GroupId, Reports> {
        let mut waiting = self.waiting.lock();
        let (later, now) =
            std::mem::take(&mut *waiting).into_iter().partition(|(group, _)| busy.contains(group));
        *waiting = later;
        now
    }

    /// Queues reports again that could not be stored. Drops those replaced by newer ones, and those from members that
    /// no longer own the shard.
    fn requeue(&self, catalog: &Catalog, group: GroupId, mut reports: Reports) {
        reports.retain(|_, report| {
            let consumer = catalog.consumers.get(&report.key);
            let assigned = consumer.and_then(|consumer| consumer.shards.get(&report.shard));
            assigned.is_some_and(|it| it.epoch == report.epoch && it.owner == Some(report.member))
        });
        let mut waiting = self.waiting.lock();
        let newer = waiting.remove(&group).unwrap_or_default();
        waiting.insert(group, reports.into_iter().chain(newer).collect());
    }
}

/// Stores the progress of consumers until the node stops. Partitions do not wait for each other.
pub(super) async fn run(feeds: Feeds) {
    let progress = &feeds.state.progress;
    let mut storing: FuturesUnordered<BoxFuture<'_, (GroupId, Option<Reports>)>> = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    loop {
        tokio::select! {
            Some((group, failed)) = storing.next() => {
                busy.remove(&group);
                if let Some(reports) = failed {
                    progress.requeue(&feeds.node.catalog(), group, reports);
                }
            }
            () = progress.reported.notified() => tokio::time::sleep(BATCH_DELAY).await,
        }
        for (group, reports) in progress.take(&busy) {
            busy.insert(group);
            let feeds = &feeds;
            let store = async move {
                let Err(error) = feeds.store_reports(group, &reports).await else { return (group, None) };
                tracing::debug!(%error, group = group.0, "could not store progress; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
                (group, Some(reports))
            };
            storing.push(store.boxed());
        }
    }
}

impl Feeds {
    /// Publishes how far a delivery on this node is; `None`: it has ended.
    pub(super) fn publish_delivery(&self, id: TriggerId, shard: ShardKey, progress: Option<&ShardProgress>) {
        let mut deliveries = self.state.progress.deliveries.lock();
        match progress {
            Some(progress) => deliveries.insert((id, shard), progress.clone()),
            None => deliveries.remove(&(id, shard)),
        };
        drop(deliveries);
        let checkpoint = progress.map(|progress| encode_checkpoint(progress.epoch, progress));
        self.node.set_served_checkpoint(
            shard.group,
            trigger_reader(&self.node.catalog(), id, shard),
            checkpoint,
        );
    }

    /// Stores one report at once, instead of with the next batch of reports.
    pub(super) async fn store_report(&self, reader: ReaderId, report: ConsumerProgress) -> Result<(), Error> {
        self.store_reports(report.shard.group, &[(reader, report)].into()).await
    }

    /// Stores the progress of consumers in a partition's log. Shards read to their end are reported to the catalog,
    /// which then assigns the shards after them.
    async fn store_reports(&self, group: GroupId, reports: &Reports) -> Result<(), Error> {
        let is_for_log = |report: &ConsumerProgress| !report.position.is_done();
        let ended: Vec<_> = reports.values().filter(|it| !is_for_log(it)).cloned().collect();
        if !ended.is_empty() {
            self.node.command(Command::Consumer(ConsumerCommand::Progress(ended))).await?;
        }
        let open = reports.iter().filter(|(_, it)| is_for_log(it));
        let encode = |it: &ConsumerProgress| Checkpoint {
            number: it.number,
            ..encode_checkpoint(it.epoch, &it.position)
        };
        let open: Vec<_> = open.map(|(reader, it)| (*reader, Some(encode(it)))).collect();
        if !open.is_empty() {
            self.node.store_checkpoints(checkpoint_holder(&self.node.catalog(), group), open).await?;
        }
        Ok(())
    }

    /// Returns the consumer with its current positions, from the logs of its partitions. Also returns the shards whose
    /// partitions did not respond. They keep the catalog's older positions.
    pub(crate) async fn with_positions(
        &self,
        key: &ConsumerKey,
        mut consumer: Consumer,
    ) -> (Consumer, BTreeSet<ShardKey>) {
        let open = consumer.shards.iter_mut().filter(|(_, assigned)| !assigned.position.is_done());
        let outdated = join_all(open.map(async |(shard, assigned)| {
            let Ok((_, position)) = self.node.find_position(key, *shard, assigned).await else {
                return Some(*shard);
            };
            assigned.position = position;
            None
        }));
        let outdated = outdated.await.into_iter().flatten().collect();
        (consumer, outdated)
    }

    /// Deletes the stored progress of readers that no longer exist from the partitions led here.
    pub(super) async fn forget_readers(&self) {
        let unknown = |replica: Arc<Replica>| {
            let known = readers_of(&self.node.catalog(), &replica);
            let readers = replica.readers.borrow().clone();
            let obsolete: Vec<_> = readers.iter().filter(|reader| !known.contains(&reader.id)).collect();
            (!obsolete.is_empty()).then_some((replica, obsolete))
        };
        let served = self.node.replicas_where(Replica::serves_items).into_iter();
        let served: Vec<_> = served.filter_map(unknown).collect();
        // This node's catalog may be behind: an unknown reader may be a new one.
        if served.is_empty() || self.node.catch_up().await.is_err() {
            return;
        }
        for (replica, mut obsolete) in served {
            let known = readers_of(&self.node.catalog(), &replica);
            obsolete.retain(|reader| !known.contains(&reader.id));
            if obsolete.is_empty() || !replica.serves_items() {
                continue;
            }
            let forget = replica
                .propose_control(Control::Progress(obsolete.into_iter().map(|it| (it, None)).collect()));
            if !matches!(timeout(FORGET_TIMEOUT, forget).await, Ok(Ok(_))) {
                tracing::debug!(group = replica.group.id().0, "could not delete positions of old readers");
            }
        }
    }
}

/// The ids of all triggers and consumers that read a replica's shards.
fn readers_of(catalog: &Catalog, replica: &Replica) -> BTreeSet<u128> {
    let triggers = catalog.triggers.values().filter(|trigger| trigger.table == replica.table);
    let consumers = catalog.consumers.iter().filter(|((table, _), _)| *table == replica.table);
    let group = replica.group.id();
    let consumers = consumers.flat_map(|(key, consumer)| {
        let here =
            consumer.shards.iter().filter(|(shard, _)| checkpoint_holder(catalog, shard.group) == group);
        here.map(|(shard, assigned)| consumer_reader(catalog, key, *shard, assigned.epoch).id)
    });
    let triggers =
        triggers.map(|trigger| trigger_reader(catalog, trigger.id, ShardKey { stream_ms: 0, group }).id);
    triggers.chain(consumers).collect()
}
