//! A program's membership in a consumer: reads the shards that the member owns, sends records within the program's
//! credit, and notes what it acknowledges.
//!
//! One task per member. The catalog says which shards the member owns, and in which epoch; the log of a shard's
//! partition says how far the consumer is in it. A shard that is to go to another member is released once everything
//! sent is acknowledged, or after `PATIENCE`.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use tokio::{sync::mpsc, time::Instant};
use watertable_core::{
    catalog::{Command, Consumed, ConsumedReport, Consumer, ConsumerCommand, ConsumerKey, Place, ShardKey},
    partition::Kept,
    stream::{Record, ShardId, StreamArn},
};

use super::{
    OpenConsumer, Seat,
    acknowledgement::Acknowledgement,
    held::{Held, Reading, Sending},
    is_at_risk,
    position::TablePosition,
};
use crate::{
    feeds::{
        Error, Feeds,
        progress::{consumer_in, kept},
    },
    runtime::{finished, reached},
};

/// How long a program has to acknowledge what it was sent from a shard that is to go to another member.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long to wait before retrying what failed.
const RETRY: Duration = Duration::from_millis(50);
/// How often progress is reported without an acknowledgement, as when the filter drops all records.
const SILENT: Duration = Duration::from_secs(1);

/// A message from the program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Said {
    /// All batches of the shard up to this number are processed.
    Acknowledge(ShardId, u64),
    /// The same, and a transaction has acknowledged them.
    Committed(ShardId, u64),
    /// The program accepts this many more records.
    Credit(u32),
}

/// A message to the program.
#[derive(Clone, Debug)]
pub enum Delivered {
    /// The program has joined.
    Opened {
        /// The id of its member.
        member: u64,
        /// Whether the consumer was created.
        created: bool,
    },
    /// The member owns this shard from now on.
    Assigned(StreamArn, ShardId),
    /// The member no longer owns this shard. What was sent and not acknowledged goes to the next owner.
    Revoked(StreamArn, ShardId),
    /// Records.
    Batch(Box<ConsumedBatch>),
}

/// Changes from a shard, or copied items of its partition.
#[derive(Clone, Debug)]
pub struct ConsumedBatch {
    /// The stream.
    pub stream: StreamArn,
    /// The shard.
    pub shard: ShardId,
    /// Its number; rises with every batch of one member.
    pub number: u64,
    /// The changes, in order, or the copied items.
    pub records: Vec<Record>,
    /// Whether the records are copied items, not changes.
    pub is_copy: bool,
    /// Whether the copy ends with this batch.
    pub copy_ends: bool,
    /// Whether the shard is closed and ends with this batch.
    pub shard_ends: bool,
    /// Whether the consumer may have missed changes before these: they were trimmed before they could be sent, or made
    /// while the stream was off.
    pub has_gap: bool,
    /// Whether the first record is older than half the retention.
    pub at_risk: bool,
    /// The consumer's position in all shards after this batch, if the program wants positions.
    pub position: Option<String>,
    /// What acknowledges this batch in a transaction, if the program wants that.
    pub acknowledgement: Option<String>,
}

type Releasing = BoxFuture<'static, (ShardKey, u64, Result<(), Error>)>;
/// A lookup of the consumer's places in shards: shard, epoch and place.
type Finding = BoxFuture<'static, Vec<(ShardKey, u64, Place)>>;

struct Member {
    node: Feeds,
    key: ConsumerKey,
    id: u64,
    asked: OpenConsumer,
    credit: u64,
    /// The number of the last batch.
    last: u64,
    held: BTreeMap<ShardKey, Held>,
    /// The shard that was served last.
    served: Option<ShardKey>,
    news: VecDeque<Delivered>,
    reads: FuturesUnordered<BoxFuture<'static, (ShardKey, u64, Reading)>>,
    releases: FuturesUnordered<Releasing>,
    /// The epoch and place of the consumer in shards, as looked up: to start reading the member's own shards, and to
    /// include the others in positions.
    found: BTreeMap<ShardKey, (u64, Place)>,
    finding: Option<Finding>,
    /// When to look up the places in the others again.
    look: Instant,
}

/// How a membership ends.
type End = Result<(), Error>;

/// Runs a member until the program disconnects or the consumer ends.
pub(crate) async fn run(
    node: Feeds,
    key: ConsumerKey,
    (seat, created): (Seat, bool),
    asked: OpenConsumer,
    said: mpsc::Receiver<Said>,
    told: mpsc::Sender<Result<Delivered, Error>>,
) {
    let id = seat.member;
    let mut member = Member {
        credit: u64::from(asked.credit),
        news: VecDeque::from([Delivered::Opened { member: id, created }]),
        node: node.clone(),
        key: key.clone(),
        id,
        asked,
        last: 0,
        held: BTreeMap::new(),
        served: None,
        reads: FuturesUnordered::new(),
        releases: FuturesUnordered::new(),
        found: BTreeMap::new(),
        finding: None,
        look: Instant::now(),
    };
    if let Err(error) = member.run(said, &told).await {
        // The program may be gone already.
        let _ = told.send_timeout(Err(error), RETRY).await;
    }
    drop(told);
    let places = member.held.iter().map(|(shard, held)| (*shard, held.epoch, held.acknowledged.clone()));
    let leave = ConsumerCommand::Leave { key, member: id, places: places.collect() };
    if let Err(error) = node.command(Command::Consumer(leave)).await {
        tracing::debug!(%error, member = id, "a member leaves later");
    }
}

impl Member {
    async fn run(
        &mut self,
        mut said: mpsc::Receiver<Said>,
        told: &mpsc::Sender<Result<Delivered, Error>>,
    ) -> End {
        let mut catalog = self.node.catalog_changes();
        loop {
            let now = catalog.borrow_and_update().clone();
            let Some(consumer) = now.consumers.get(&self.key) else {
                return Err(Error::NotFound(format!("the consumer {} was deleted", self.key.1)));
            };
            let Some(table) = now.tables.get(&self.key.0) else { return Ok(()) };
            if !consumer.members.contains_key(&self.id) {
                return Err(Error::Unavailable(
                    "the member was removed from the consumer: it has to join again".to_owned(),
                ));
            }
            self.find(consumer);
            self.follow(consumer, table);
            if consumer.has_ended(table) && self.news.is_empty() {
                return Ok(());
            }
            self.read_on();
            let wake = self.let_go();
            let ready = self.ready();
            let has_news = ready.is_some() || !self.news.is_empty();
            tokio::select! {
                biased;
                heard = said.recv() => match heard {
                    Some(heard) => self.hear(heard)?,
                    None => return Ok(()),
                },
                Some((shard, epoch, read)) = self.reads.next() => self.take(shard, epoch, read)?,
                Some((shard, epoch, released)) = self.releases.next() => self.released(shard, epoch, &released),
                found = finished(&mut self.finding) => {
                    self.finding = None;
                    self.found.extend(found.into_iter().map(|(shard, epoch, place)| (shard, (epoch, place))));
                }
                permit = told.reserve(), if has_news => match (permit, self.news.pop_front()) {
                    (Err(_), _) => return Ok(()),
                    (Ok(permit), Some(news)) => permit.send(Ok(news)),
                    (Ok(permit), None) => {
                        let batch = ready.and_then(|shard| self.send(shard, consumer, table.retention_ms));
                        if let Some(batch) = batch {
                            permit.send(Ok(batch));
                        }
                    }
                },
                () = told.closed() => return Ok(()),
                changed = catalog.changed() => if changed.is_err() {
                    return Err(Error::Unavailable("the node is stopping".to_owned()));
                },
                () = reached(wake) => {}
            }
        }
    }

    /// Looks up the consumer's place in newly owned shards and, if the program wants positions, every `SILENT` in all
    /// shards not held here.
    fn find(&mut self, consumer: &Consumer) {
        self.found.retain(|shard, (epoch, _)| {
            consumer.shards.get(shard).is_some_and(|consumed| consumed.epoch == *epoch)
        });
        if self.finding.is_some() {
            return;
        }
        let looks = self.asked.positions && self.look <= Instant::now();
        let is_wanted = |(shard, consumed): &(&ShardKey, &Consumed)| {
            let is_mine = consumed.owner == Some(self.id);
            !self.held.contains_key(shard) && ((is_mine && !self.found.contains_key(shard)) || looks)
        };
        let wanted = consumer.shards.iter().filter(is_wanted);
        let wanted: Vec<(ShardKey, Consumed)> =
            wanted.map(|(shard, consumed)| (*shard, consumed.clone())).collect();
        if looks {
            self.look = Instant::now() + SILENT;
        }
        if !wanted.is_empty() {
            let (node, key) = (self.node.clone(), self.key.clone());
            let (claims, id) = (self.asked.transactions || consumer.transactions, self.id);
            let finding = async move {
                let find = |(shard, consumed): (ShardKey, Consumed)| {
                    let (node, key) = (&node, &key);
                    async move {
                        let place = match claims && consumed.owner == Some(id) {
                            true => node.claim(key, shard, &consumed).await,
                            false => node.place_in(key, shard, &consumed).await,
                        };
                        if place.is_err() {
                            tokio::time::sleep(RETRY).await;
                        }
                        place.ok().map(|place| (shard, consumed.epoch, place))
                    }
                };
                join_all(wanted.into_iter().map(find)).await.into_iter().flatten().collect()
            };
            self.finding = Some(finding.boxed());
        }
    }

    /// Starts reading shards that the member now owns, and drops those it has lost.
    fn follow(&mut self, consumer: &Consumer, table: &watertable_core::catalog::Table) {
        let (id, news) = (self.id, &mut self.news);
        self.held.retain(|shard, held| {
            let consumed = consumer.shards.get(shard);
            let stays = consumed.is_some_and(|it| it.owner == Some(id) && it.epoch == held.epoch);
            if !stays && held.acknowledged != Place::Done {
                news.push_back(Delivered::Revoked(held.stream.clone(), held.id));
            }
            stays
        });
        let mut new = Vec::new();
        for (shard, consumed) in consumer.shards.iter().filter(|(_, it)| it.owner == Some(id)) {
            if !self.held.contains_key(shard) {
                let catalog = self.node.catalog();
                let partition = catalog.partitions.get(&shard.1);
                let Some((partition, stream)) = partition.zip(table.stream(shard.0)) else { continue };
                let Some((_, place)) = self.found.get(shard) else { continue };
                let consumed = Consumed { place: place.clone(), ..consumed.clone() };
                let numbering = catalog.numbering(stream.stream_ms, partition.group);
                let held = Held::new(consumer.streams, table, stream, partition, numbering, &consumed);
                self.news.push_back(Delivered::Assigned(held.stream.clone(), held.id));
                self.held.insert(*shard, held);
                new.push(*shard);
            }
            if let Some(held) = self.held.get_mut(shard) {
                held.is_to_go(consumed.heir != Some(id), Instant::now() + PATIENCE);
            }
        }
        new.into_iter().for_each(|shard| self.tell(shard, false));
    }

    /// Starts reads of the held shards, if the program has credit left.
    fn read_on(&mut self) {
        if self.credit == 0 {
            return;
        }
        for (shard, held) in &mut self.held {
            if let Some(ask) = held.read(self.credit) {
                let (shard, epoch) = (*shard, held.epoch);
                let read = ask.perform((*self.node).clone(), shard.1);
                self.reads.push(read.map(move |read| (shard, epoch, read)).boxed());
            }
        }
    }

    fn take(&mut self, shard: ShardKey, epoch: u64, read: Reading) -> End {
        let Some(held) = self.held.get_mut(&shard).filter(|held| held.epoch == epoch) else { return Ok(()) };
        held.take(read, &self.asked, self.node.now_ms())?;
        self.tell(shard, false);
        Ok(())
    }

    /// Releases shards that are to go to other members. Returns when the next one is due.
    fn let_go(&mut self) -> Option<Instant> {
        let mut wake: Option<Instant> = None;
        for (shard, held) in &mut self.held {
            let Some(until) = held.to_go_until() else { continue };
            if !held.is_acknowledged() && until > Instant::now() {
                wake = Some(wake.map_or(until, |wake| wake.min(until)));
                continue;
            }
            held.is_released = true;
            let (node, shard, epoch) = (self.node.clone(), *shard, held.epoch);
            let report = ConsumedReport {
                key: self.key.clone(),
                shard,
                member: self.id,
                epoch,
                place: held.acknowledged.clone(),
                number: 0,
            };
            let release = async move {
                let released = node.command(Command::Consumer(ConsumerCommand::Release(report))).await;
                if released.is_err() {
                    tokio::time::sleep(RETRY).await;
                }
                (shard, epoch, released.map(drop))
            };
            self.releases.push(release.boxed());
        }
        wake
    }

    /// Handles the end of a release. The catalog then says who owns the shard: another member; or still this one,
    /// because the release failed or the shard was assigned to it again.
    fn released(&mut self, shard: ShardKey, epoch: u64, released: &Result<(), Error>) {
        if let Err(error) = released {
            tracing::debug!(%error, member = self.id, "could not release a shard; will try again");
        }
        if let Some(held) = self.held.get_mut(&shard).filter(|held| held.epoch == epoch) {
            held.is_released = false;
        }
    }

    /// The next shard with something to send, in turn.
    fn ready(&self) -> Option<ShardKey> {
        let behind = |shard: &ShardKey| self.served.is_some_and(|served| *shard > served);
        let ready = |held: &Held| held.is_ready(self.credit);
        let found = self.held.iter().find(|(shard, held)| behind(shard) && ready(held));
        let found = found.or_else(|| self.held.iter().find(|(_, held)| ready(held)));
        found.map(|(shard, _)| *shard)
    }

    fn send(&mut self, shard: ShardKey, consumer: &Consumer, retention_ms: u64) -> Option<Delivered> {
        self.served = Some(shard);
        self.last += 1;
        let now_ms = self.node.now_ms();
        let held = self.held.get_mut(&shard)?;
        let Sending { records, is_copy, copy_ends, has_gap } = held.send(self.last, self.credit)?;
        self.credit -= (records.len() as u64).min(self.credit);
        let oldest_ms = records.first().map_or(0, |record| now_ms.saturating_sub(record.created_ms));
        let batch = ConsumedBatch {
            stream: held.stream.clone(),
            shard: held.id,
            number: self.last,
            is_copy,
            copy_ends,
            shard_ends: held.sent == Place::Done,
            has_gap,
            at_risk: !is_copy && is_at_risk(oldest_ms, retention_ms),
            position: None,
            acknowledgement: None,
            records,
        };
        let to = self.asked.transactions.then(|| Kept { number: self.last, ..kept(held.epoch, &held.sent) });
        let acknowledgement = to.filter(|_| !batch.records.is_empty()).map(|to| {
            let reader = consumer_in(&self.key, shard.0, held.epoch);
            let key = reader.key(self.key.0, held.first_hash);
            Acknowledgement { key, reader, to }.seal(&self.node.catalog().secret)
        });
        if !is_copy {
            self.node.metrics().records(&batch.records);
        }
        self.node.metrics().consumed(batch.records.len());
        self.tell(shard, false);
        let position = self.asked.positions.then(|| self.position(consumer));
        Some(Delivered::Batch(Box::new(ConsumedBatch { position, acknowledgement, ..batch })))
    }

    /// The consumer's position in all shards, after everything sent to this member.
    fn position(&self, consumer: &Consumer) -> String {
        let known = consumer.shards.iter().map(|(shard, consumed)| (*shard, consumed.place.clone()));
        let mut places: BTreeMap<ShardKey, Place> = known.collect();
        places.extend(self.found.iter().map(|(shard, (_, place))| (*shard, place.clone())));
        places.extend(self.held.iter().map(|(shard, held)| (*shard, held.sent.clone())));
        TablePosition { table: self.key.0, places }.seal(&self.node.catalog().secret)
    }

    fn hear(&mut self, said: Said) -> End {
        match said.clone() {
            Said::Credit(more) => self.credit = self.credit.saturating_add(u64::from(more)),
            Said::Acknowledge(_, number) | Said::Committed(_, number) if number > self.last => {
                return Err(Error::Invalid(format!("batch {number} was acknowledged, but was not sent")));
            }
            Said::Acknowledge(id, number) | Said::Committed(id, number) => {
                let shard = (id.created_ms, id.group);
                // Too late if the shard went to another member: the records are delivered again.
                if let Some(held) = self.held.get_mut(&shard) {
                    held.acknowledge(number);
                    // What a transaction has acknowledged is in the log already.
                    self.tell(shard, matches!(said, Said::Acknowledge(..)));
                }
            }
        }
        Ok(())
    }

    /// Reports how far a shard is acknowledged, so that it is stored, if that has changed.
    fn tell(&mut self, shard: ShardKey, at_once: bool) {
        let Some(held) = self.held.get_mut(&shard) else { return };
        let at_once = at_once || held.acknowledged == Place::Done;
        if let Some(place) = held.tell(at_once, SILENT) {
            let number = if self.asked.transactions { held.number } else { 0 };
            let report = ConsumedReport {
                key: self.key.clone(),
                shard,
                member: self.id,
                epoch: held.epoch,
                place,
                number,
            };
            self.node.own.progress.consumed(consumer_in(&self.key, shard.0, held.epoch), report);
        }
    }
}
