//! A program's membership in a consumer: reads the shards that the member owns, sends records within the program's
//! credit, and records what it acknowledges.
//!
//! One task per member. The catalog says which shards the member owns, and in which epoch; the log of a shard's
//! partition says how far the consumer is in it. A shard that is to go to another member is released once everything
//! sent is acknowledged, or after `RELEASE_TIMEOUT`. A sequential member keeps the shard until it has answered its batch.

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
    catalog::{
        Command, Consumer, ConsumerCommand, ConsumerKey, ConsumerProgress, ConsumerShard, ShardKey,
        ShardPosition, Table,
    },
    model::id::TableId,
    partition::Checkpoint,
    stream::{Record, ShardId, StreamArn},
};
use watertable_runtime::{finished, reached};

use super::{
    OpenConsumer, Registration,
    acknowledgement::Acknowledgement,
    demand::{Delivery, Demand},
    idle,
    owned::{OutgoingBatch, OwnedShard, ReadRequest, ReadResponse},
    position::TablePosition,
    replacement::Succession,
    resolved::{ResolvedTime, ResolvedTimes},
    turns::{Turns, batch_bytes_max},
};
use crate::feeds::{
    Error, Feeds, check_interval, is_at_risk,
    progress::{consumer_reader, encode_checkpoint},
};
use crate::node::{Charge, Marks, ReadTimeline, SMALL_PAGE_BYTES, log_reader::RETRY_DELAY};

/// How long a program has to acknowledge what it was sent from a shard that is to go to another member.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often progress is reported without an acknowledgement, as when the filter drops all records.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A message from the program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberRequest {
    /// All batches of the shard up to this number are processed.
    Acknowledge(ShardId, u64),
    /// The same, and a transaction has acknowledged them.
    Committed(ShardId, u64),
    /// The program accepts this many more records.
    Credit(u32),
    /// The program accepts this many more batches.
    Pull(u32),
    /// The program could not process this batch of the shard, and wants its records again.
    Retry(ShardId, u64),
    /// The resolved times are to reach the one of this [token](ResolvedTime::token).
    Advance(String),
    /// The program wants a resolved time at this interval from now on, ms.
    ResolvedInterval(u32),
}

/// A message to the program.
#[derive(Clone, Debug)]
pub enum MemberEvent {
    /// The program has joined.
    Opened {
        /// The id of its member.
        member: u64,
        /// Whether the consumer was created.
        created: bool,
        /// Present if the member is exclusive.
        start: Option<ExclusiveStart>,
        /// When it is sent batches.
        delivery: Delivery,
    },
    /// The member owns this shard from now on.
    Assigned(StreamArn, ShardId),
    /// The member no longer owns this shard. What was sent and not acknowledged goes to the next owner.
    Revoked(StreamArn, ShardId),
    /// Records.
    Batch(Box<ConsumedBatch>),
    /// A resolved time, and the consumer's position if the program wants positions.
    Resolved(ResolvedTime, Option<String>),
    /// All records of all shards were acknowledged a moment ago.
    Idle {
        /// Whether a stream was removed before the consumer had read it, and no later stream has a batch to say so.
        has_gap: bool,
    },
}

/// Where an exclusive member starts.
#[derive(Clone, Debug)]
pub struct ExclusiveStart {
    /// The position.
    pub position: String,
    /// Changes when a recovery may have lost changes of the table, and so has given their positions to others.
    pub timeline: String,
    pub(super) recoveries: u32,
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
    /// Whether a recovery may have lost changes that the consumer had got.
    pub was_recovered: bool,
    /// Whether the first record is older than half the retention.
    pub at_risk: bool,
    /// The consumer's position in all shards after this batch, if the program wants positions.
    pub position: Option<String>,
    /// What acknowledges this batch in a transaction, if the program wants that.
    pub acknowledgement: Option<String>,
    /// How often the member has been sent these records, with this time.
    pub attempt: u32,
}

/// A value that only applies while a shard is in this epoch.
struct InEpoch<T> {
    shard: ShardKey,
    epoch: u64,
    value: T,
}

/// What answers the program's demand for a batch.
#[derive(Clone, Copy)]
enum Due {
    Resolved,
    Records(ShardKey),
}

type Pending<T> = FuturesUnordered<BoxFuture<'static, InEpoch<T>>>;

pub(super) struct Member {
    feeds: Feeds,
    key: ConsumerKey,
    id: u64,
    _registration: Registration,
    options: OpenConsumer,
    demand: Demand,
    /// The number of the last batch.
    last_batch: u64,
    owned: BTreeMap<ShardKey, OwnedShard>,
    /// The shard that was served last.
    last_served: Option<ShardKey>,
    /// The shard that has got a turn to read last.
    last_turn: Option<ShardKey>,
    /// The memory of its large pages.
    charge: Charge,
    events: VecDeque<MemberEvent>,
    reads: Pending<ReadResponse>,
    releases: Pending<Result<(), Error>>,
    /// Acknowledgements that are being stored before the next batch of their shard is sent.
    stores: Pending<Result<(), Error>>,
    /// The consumer's positions: to start reading newly owned shards, and to include the others in table positions.
    looked_up: BTreeMap<ShardKey, InEpoch<ShardPosition>>,
    lookup: Option<BoxFuture<'static, (Vec<InEpoch<ShardPosition>>, Marks)>>,
    /// If the program wants positions: the marks of those that were looked up, or reached in shards that it no longer owns.
    marks: Marks,
    /// When to look up the positions in the others again.
    refresh_at: Instant,
    resolved: Option<ResolvedTimes>,
    /// The newest resolved time that was not sent yet.
    resolved_time: Option<ResolvedTime>,
    /// Whether the last batch was a resolved time.
    was_resolved_last: bool,
    /// Whether the program still waits to hear that the consumer has caught up.
    awaits_idle: bool,
    idle_check: Option<BoxFuture<'static, bool>>,
    /// If the member is exclusive: how often the table was recovered before it joined.
    recoveries: Option<u32>,
    timeline: ReadTimeline,
}

impl Member {
    pub(crate) fn new(
        registration: Registration,
        table: TableId,
        timeline: ReadTimeline,
        created: bool,
        start: Option<ExclusiveStart>,
        resolved_interval: Option<Duration>,
        options: OpenConsumer,
    ) -> Self {
        let key = (table, options.name.clone());
        let opened = MemberEvent::Opened {
            member: registration.member,
            created,
            start: start.clone(),
            delivery: options.delivery,
        };
        Self {
            resolved_time: None,
            was_resolved_last: false,
            awaits_idle: options.until_idle,
            idle_check: None,
            resolved: resolved_interval
                .map(|it| ResolvedTimes::new(registration.feeds.clone(), key.clone(), it)),
            recoveries: start.as_ref().map(|start| start.recoveries),
            timeline,
            last_turn: None,
            charge: registration.feeds.node.response_memory().charge(0),
            feeds: registration.feeds.clone(),
            key,
            id: registration.member,
            events: VecDeque::from([opened]),
            _registration: registration,
            demand: Demand::new(options.delivery, options.credit),
            options,
            last_batch: 0,
            owned: BTreeMap::new(),
            last_served: None,
            reads: FuturesUnordered::new(),
            releases: FuturesUnordered::new(),
            stores: FuturesUnordered::new(),
            looked_up: BTreeMap::new(),
            lookup: None,
            marks: Marks::new(),
            refresh_at: Instant::now(),
        }
    }

    /// Serves the program until it disconnects or the consumer ends, then leaves the consumer.
    pub(crate) async fn run(
        mut self,
        succession: Succession,
        inbox: mpsc::Receiver<MemberRequest>,
        outbox: mpsc::Sender<Result<MemberEvent, Error>>,
    ) {
        let served = self.serve(succession, inbox, &outbox).await;
        if served == Err(Error::LostPosition) {
            // The next member would skip the changes that have taken the places of the lost ones.
            self.owned.clear();
        }
        // However slowly the program reads: it would take an end without the error for that of the stream.
        let report = async move {
            if let Err(error) = served {
                let _ = outbox.send(Err(error)).await; // the program may be gone
            }
        };
        tokio::join!(report, self.leave());
    }

    async fn leave(self) {
        let positions =
            self.owned.iter().map(|(shard, owned)| (*shard, owned.epoch, owned.acknowledged.clone()));
        let leave =
            ConsumerCommand::Leave { key: self.key.clone(), member: self.id, positions: positions.collect() };
        if let Err(error) = self.feeds.node.command(Command::Consumer(leave)).await {
            tracing::debug!(%error, member = self.id, "could not leave a consumer; the member is removed later");
        }
    }

    async fn serve(
        &mut self,
        mut succession: Succession,
        mut inbox: mpsc::Receiver<MemberRequest>,
        outbox: &mpsc::Sender<Result<MemberEvent, Error>>,
    ) -> Result<(), Error> {
        let (table_id, _) = self.key;
        let mut catalog = self.feeds.node.watch_catalog();
        let memory = self.feeds.node.response_memory().clone();
        let mut cut_off = std::pin::pin!(self.feeds.node.clone().until_member_is_cut_off(table_id));
        loop {
            let now = catalog.borrow_and_update().clone();
            let Some(consumer) = now.consumers.get(&self.key) else {
                return Err(Error::NotFound(format!("the consumer {} was deleted", self.options.name)));
            };
            let Some(table) = now.tables.get(&table_id) else { return Ok(()) };
            if !consumer.members.contains_key(&self.id) {
                let saves_positions = self.options.positions && !self.options.is_exclusive;
                if saves_positions && succession.is_replaced(&mut catalog, &self.key).await {
                    let why = "another program has resumed the consumer at its own position, and has replaced this one";
                    return Err(Error::Invalid(why.to_owned()));
                }
                return Err(Error::Unavailable(
                    "the member was removed from the consumer: it has to join again".to_owned(),
                ));
            }
            succession.observe(consumer.incarnation());
            if self.recoveries.is_some_and(|recoveries| recoveries != table.recoveries) {
                return Err(Error::unavailable("a partition of the table was recovered"));
            }
            self.timeline.ensure_current(&now)?;
            self.marks.retain(|shard, _| consumer.shards.contains_key(shard));
            self.look_up_positions(consumer);
            self.sync_ownership(consumer, table);
            if consumer.has_ended(table) && self.events.is_empty() {
                return Ok(());
            }
            let is_exhausted = self.settle_memory();
            self.start_reads();
            self.resolve(consumer, table);
            self.check_idle();
            let instant = Instant::now();
            self.release_shards(instant);
            let wake = self.owned.values().filter_map(|owned| owned.wake_at(instant)).min();
            let due = self.due(instant);
            let has_output = due.is_some() || !self.events.is_empty();
            tokio::select! {
                biased;
                request = inbox.recv() => match request {
                    Some(request) => self.on_request(request, table)?,
                    None => return Ok(()),
                },
                Some(read) = self.reads.next() => self.on_read(read)?,
                Some(release) = self.releases.next() => self.on_release(release),
                Some(store) = self.stores.next() => self.on_stored(store),
                is_idle = finished(&mut self.idle_check) => self.on_idle_check(is_idle, consumer),
                (positions, marks) = finished(&mut self.lookup) => {
                    self.lookup = None;
                    self.marks.extend(marks);
                    self.looked_up.extend(positions.into_iter().map(|it| (it.shard, it)));
                }
                () = ResolvedTimes::changed(&mut self.resolved) => {}
                permit = outbox.reserve(), if has_output => match (permit, self.events.pop_front()) {
                    (Err(_), _) => return Ok(()),
                    (Ok(permit), Some(event)) => permit.send(Ok(event)),
                    (Ok(permit), None) => {
                        let batch = due.and_then(|due| match due {
                            Due::Resolved => self.send_resolved(consumer),
                            Due::Records(shard) => self.send(shard, consumer, table),
                        });
                        if let Some(batch) = batch {
                            permit.send(Ok(batch));
                        }
                    }
                },
                () = outbox.closed() => return Ok(()),
                changed = catalog.changed() => if changed.is_err() {
                    return Err(Error::Unavailable("the node is stopping".to_owned()));
                },
                error = &mut cut_off => return Err(error),
                () = memory.until_exhausted_is(!is_exhausted) => {}
                () = reached(wake) => {}
            }
        }
    }

    /// Looks up the consumer's position in newly owned shards and, if the program wants positions, every
    /// `REPORT_INTERVAL` in all shards not owned here.
    fn look_up_positions(&mut self, consumer: &Consumer) {
        self.looked_up
            .retain(|shard, it| consumer.shards.get(shard).is_some_and(|now| now.epoch == it.epoch));
        if self.lookup.is_some() {
            return;
        }
        let refreshes = self.options.positions && self.refresh_at <= Instant::now();
        let is_wanted = |(shard, assigned): &(&ShardKey, &ConsumerShard)| {
            let is_mine = assigned.owner == Some(self.id);
            let is_open = !self.owned.contains_key(shard) && !assigned.position.is_done();
            is_open && ((is_mine && !self.looked_up.contains_key(shard)) || refreshes)
        };
        let wanted = consumer.shards.iter().filter(is_wanted);
        let wanted: Vec<(ShardKey, ConsumerShard)> =
            wanted.map(|(shard, assigned)| (*shard, assigned.clone())).collect();
        if refreshes {
            self.refresh_at = Instant::now() + REPORT_INTERVAL;
        }
        if !wanted.is_empty() {
            let (feeds, key) = (self.feeds.clone(), self.key.clone());
            let (claims, id) = (self.options.transactions || consumer.transactions, self.id);
            let wants_marks = self.options.positions;
            let lookup = async move {
                let lookups = wanted.iter().map(async |(shard, assigned)| {
                    let position = match claims && assigned.owner == Some(id) {
                        true => feeds.claim(&key, *shard, assigned).await,
                        false => feeds.node.find_position(&key, *shard, assigned).await.map(|(_, it)| it),
                    };
                    if position.is_err() {
                        tokio::time::sleep(RETRY_DELAY).await;
                    }
                    Some(InEpoch { shard: *shard, epoch: assigned.epoch, value: position.ok()? })
                });
                let found: Vec<_> = join_all(lookups).await.into_iter().flatten().collect();
                let (table, _) = key;
                let marked = found.iter().filter(|_| wants_marks).map(|it| (it.shard, it.value.clone()));
                let marks =
                    TablePosition { table, positions: marked.collect() }.find_marks(&feeds.node).await;
                (found, marks)
            };
            self.lookup = Some(lookup.boxed());
        }
    }

    /// Starts reading shards that the member now owns, and drops those it has lost.
    fn sync_ownership(&mut self, consumer: &Consumer, table: &Table) {
        let id = self.id;
        self.owned.retain(|shard, owned| {
            let assigned = consumer.shards.get(shard);
            let stays = assigned.is_some_and(|it| it.owner == Some(id) && it.epoch == owned.epoch);
            if !stays && !owned.acknowledged.is_done() {
                self.events.push_back(MemberEvent::Revoked(owned.stream.clone(), owned.id));
                // The time counts on batches of this shard, which the program may now drop.
                self.resolved_time = None;
            }
            if !stays && self.options.positions {
                self.marks.extend(owned.reader.mark().map(|mark| (*shard, mark)));
            }
            stays
        });
        let mut new = Vec::new();
        for (shard, assigned) in consumer.shards.iter().filter(|(_, it)| it.owner == Some(id)) {
            if !self.owned.contains_key(shard) {
                let catalog = self.feeds.node.catalog();
                let partition = catalog.partitions.get(&shard.group);
                let Some((partition, stream)) = partition.zip(table.stream(shard.stream_ms)) else {
                    continue;
                };
                let Some(start) = self.looked_up.get(shard) else { continue };
                let assigned = ConsumerShard { position: start.value.clone(), ..assigned.clone() };
                let numbering = catalog.numbering(stream.stream_ms, partition.group);
                let mut owned = OwnedShard::new(
                    consumer.streams,
                    table,
                    stream,
                    partition,
                    numbering,
                    &assigned,
                    self.options.delivery,
                );
                owned.reader.register(consumer.due);
                if self.resolved.is_some() {
                    owned.reader.wake_at_any_entry();
                }
                self.events.push_back(MemberEvent::Assigned(owned.stream.clone(), owned.id));
                self.owned.insert(*shard, owned);
                new.push(*shard);
            }
            if let Some(owned) = self.owned.get_mut(shard) {
                owned.set_leaving(assigned.assignee != Some(id), Instant::now() + RELEASE_TIMEOUT);
            }
        }
        new.into_iter().for_each(|shard| self.report(shard, false));
    }

    /// Queues the next resolved time. It replaces one that the program has not taken.
    fn resolve(&mut self, consumer: &Consumer, table: &Table) {
        if let Some(time) = self.resolved.as_mut().and_then(|times| times.poll(table, consumer, &self.owned))
        {
            self.resolved_time = Some(time);
        }
    }

    /// Asks whether the whole consumer has caught up, once this member's own shards have.
    fn check_idle(&mut self) {
        if self.awaits_idle && self.idle_check.is_none() && self.owned.values().all(OwnedShard::is_caught_up)
        {
            let own = self.owned.iter().map(|(shard, owned)| (*shard, owned.acknowledged.clone()));
            self.idle_check =
                Some(idle::check(self.feeds.clone(), self.key.clone(), self.id, own.collect()).boxed());
        }
    }

    fn on_idle_check(&mut self, is_idle: bool, consumer: &Consumer) {
        self.idle_check = None;
        if is_idle {
            self.awaits_idle = false;
            self.events.push_back(MemberEvent::Idle { has_gap: consumer.has_missed_stream });
        }
    }

    /// Charges the large pages and batches to the node. If its memory is used up, sheds the pages that the program cannot take now.
    /// Returns whether it is still used up.
    fn settle_memory(&mut self) -> bool {
        let memory = self.feeds.node.response_memory();
        let is_tight = memory.is_exhausted();
        let has_demand = self.demand.wants_records();
        let kept = self.owned.values().map(OwnedShard::kept_bytes);
        let mut bytes: usize = kept.filter(|bytes| *bytes >= SMALL_PAGE_BYTES).sum();
        for owned in self.owned.values_mut().filter(|owned| owned.held_bytes() >= SMALL_PAGE_BYTES) {
            if is_tight && owned.may_shed() && (!has_demand || owned.is_blocked()) {
                owned.shed();
            }
            bytes += owned.held_bytes();
        }
        self.charge.resize(bytes);
        memory.is_exhausted()
    }

    fn free_turns(&self) -> Turns {
        Turns::free(self.owned.values(), self.feeds.node.response_memory(), self.demand.wants_records())
    }

    /// Starts reads of the owned shards, if the program has credit left.
    fn start_reads(&mut self) {
        let records_max = self.demand.read_ahead();
        if records_max == 0 {
            return;
        }
        let mut turns = self.free_turns();
        // In two passes, so that the shards get their turns one after another.
        let last_turn = self.last_turn;
        for is_later in [true, false] {
            for (shard, owned) in
                self.owned.iter_mut().filter(|(shard, _)| (Some(**shard) > last_turn) == is_later)
            {
                let free_before = turns.count();
                let Some(request) = owned.next_read(records_max, &mut turns) else { continue };
                let (shard, epoch) = (*shard, owned.epoch);
                if turns.count() < free_before {
                    self.last_turn = Some(shard);
                }
                let read = read_noting_loss(self.feeds.clone(), self.key.clone(), request, shard);
                self.reads.push(read.map(move |value| InEpoch { shard, epoch, value }).boxed());
            }
        }
    }

    fn on_read(&mut self, read: InEpoch<ReadResponse>) -> Result<(), Error> {
        let InEpoch { shard, epoch, value } = read;
        let mut turns = self.free_turns();
        let Some(owned) = self.owned.get_mut(&shard).filter(|owned| owned.epoch == epoch) else {
            return Ok(());
        };
        owned.on_read(value, &self.options, self.feeds.node.now_ms(), &mut turns)?;
        self.report(shard, false);
        Ok(())
    }

    /// Releases shards that are to go to other members.
    fn release_shards(&mut self, now: Instant) {
        for (shard, owned) in self.owned.iter_mut().filter(|(_, owned)| owned.is_release_due(now)) {
            owned.is_releasing = true;
            let (feeds, shard, epoch) = (self.feeds.clone(), *shard, owned.epoch);
            let report = owned.progress(&self.key, self.id);
            let release = async move {
                let released = feeds.node.command(Command::Consumer(ConsumerCommand::Release(report))).await;
                if released.is_err() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                InEpoch { shard, epoch, value: released.map(drop) }
            };
            self.releases.push(release.boxed());
        }
    }

    /// Handles the end of a release. The catalog then says who owns the shard: another member; or still this one,
    /// because the release failed or the shard was assigned to it again.
    fn on_release(&mut self, release: InEpoch<Result<(), Error>>) {
        if let Err(error) = release.value {
            tracing::debug!(%error, member = self.id, "could not release a shard; retrying");
        }
        if let Some(owned) = self.owned.get_mut(&release.shard).filter(|owned| owned.epoch == release.epoch) {
            owned.is_releasing = false;
        }
    }

    /// What to send as the next batch, if the program wants one.
    fn due(&self, now: Instant) -> Option<Due> {
        if !self.demand.wants_batch() {
            return None;
        }
        let records = self.ready(now).map(Due::Records);
        let resolved = self.resolved_time.as_ref().map(|_| Due::Resolved);
        // Otherwise resolved times could take all pulls of a slow program.
        let is_turn_of_records = self.was_resolved_last && self.options.delivery != Delivery::Push;
        if is_turn_of_records { records.or(resolved) } else { resolved.or(records) }
    }

    /// The next shard with something to send, in turn.
    fn ready(&self, now: Instant) -> Option<ShardKey> {
        let is_later = |shard: &ShardKey| self.last_served.is_some_and(|last_served| *shard > last_served);
        let ready = |owned: &OwnedShard| owned.is_ready(self.demand.credit(), now);
        let next = self.owned.iter().find(|(shard, owned)| is_later(shard) && ready(owned));
        next.or_else(|| self.owned.iter().find(|(_, owned)| ready(owned))).map(|(shard, _)| *shard)
    }

    fn send_resolved(&mut self, consumer: &Consumer) -> Option<MemberEvent> {
        let time = self.resolved_time.take()?;
        self.demand.on_sent(0);
        self.was_resolved_last = true;
        let position = self.options.positions.then(|| self.table_position(consumer, None));
        Some(MemberEvent::Resolved(time, position))
    }

    fn send(&mut self, shard: ShardKey, consumer: &Consumer, table: &Table) -> Option<MemberEvent> {
        self.last_served = Some(shard);
        self.last_batch += 1;
        let now_ms = self.feeds.node.now_ms();
        let is_sequential = self.options.delivery == Delivery::Sequential;
        let memory = self.feeds.node.response_memory();
        let bytes_max = if is_sequential { batch_bytes_max(self.owned.values(), memory) } else { usize::MAX };
        let owned = self.owned.get_mut(&shard)?;
        let OutgoingBatch { records, is_copy, copy_ends, has_gap, was_recovered, attempt } =
            owned.send(self.last_batch, self.demand.credit(), bytes_max)?;
        self.demand.on_sent(records.len());
        self.was_resolved_last = false;
        if is_copy {
            // Copied items may show changes after that time.
            self.resolved_time = None;
        }
        let oldest_ms = records.first().map_or(0, |record| now_ms.saturating_sub(record.created_ms));
        let batch = ConsumedBatch {
            stream: owned.stream.clone(),
            shard: owned.id,
            number: self.last_batch,
            is_copy,
            copy_ends,
            shard_ends: owned.sent.is_done(),
            has_gap,
            was_recovered,
            at_risk: !is_copy && is_at_risk(table, oldest_ms),
            position: None,
            acknowledgement: None,
            attempt,
            records,
        };
        let has_acknowledgement = self.options.transactions && (is_sequential || !batch.records.is_empty());
        let acknowledgement = has_acknowledgement.then(|| {
            let to = Checkpoint { number: self.last_batch, ..encode_checkpoint(owned.epoch, &owned.sent) };
            let reader = consumer_reader(&self.feeds.node.catalog(), &self.key, shard, owned.epoch);
            let key = reader.key(owned.table, owned.first_hash);
            let acknowledgement = Acknowledgement { key, reader, to };
            let secret = &self.feeds.node.catalog().secret;
            let marks: Marks = owned.reader.mark().map(|mark| (shard, mark)).into_iter().collect();
            if is_sequential {
                acknowledgement.seal_after(owned.number, self.timeline.timeline(), &marks, secret)
            } else {
                acknowledgement.seal(self.timeline.timeline(), &marks, secret)
            }
        });
        if !is_copy {
            self.feeds.node.metrics().record_stream_read(&batch.records);
        }
        self.feeds.node.metrics().record_consumed(batch.records.len());
        self.report(shard, false);
        let position = self.options.positions.then(|| self.table_position(consumer, Some(shard)));
        Some(MemberEvent::Batch(Box::new(ConsumedBatch { position, acknowledgement, ..batch })))
    }

    /// The consumer's position in all shards, after everything delivered to this member, and after the batch of `sending`.
    fn table_position(&self, consumer: &Consumer, sending: Option<ShardKey>) -> String {
        let known = consumer.shards.iter().map(|(shard, assigned)| (*shard, assigned.position.clone()));
        let mut positions: BTreeMap<ShardKey, ShardPosition> = known.collect();
        positions.extend(self.looked_up.iter().map(|(shard, it)| (*shard, it.value.clone())));
        let mut marks = self.marks.clone();
        for (shard, owned) in &self.owned {
            marks.extend(owned.reader.mark().map(|mark| (*shard, mark)));
            let position = if sending == Some(*shard) { &owned.sent } else { owned.delivered() };
            positions.insert(*shard, position.clone());
        }
        let (table, _) = self.key;
        TablePosition { table, positions }.seal(self.timeline.timeline(), &marks, &self.feeds.node.catalog())
    }

    fn on_request(&mut self, request: MemberRequest, table: &Table) -> Result<(), Error> {
        match request {
            MemberRequest::Credit(records) => self.demand.add_credit(records),
            MemberRequest::Pull(_) if self.options.delivery == Delivery::Push => {
                return Err(Error::Invalid("pull needs the delivery PULL or SEQUENTIAL".to_owned()));
            }
            MemberRequest::Pull(batches) => self.demand.add_pulls(batches),
            MemberRequest::Retry(..) if self.options.delivery != Delivery::Sequential => {
                return Err(Error::Invalid("retry needs the delivery SEQUENTIAL".to_owned()));
            }
            // Nothing can be written to a deleted table, so the transaction of each further attempt would fail, too.
            MemberRequest::Retry(..) if self.options.transactions && table.deleted_ms.is_some() => {
                return Err(Error::Invalid(format!(
                    "table {} is deleted, so a transaction cannot acknowledge its last records: read them without transactions",
                    table.name
                )));
            }
            MemberRequest::Retry(id, number) => {
                if let Some(owned) = self.owned.get_mut(&ShardKey::from(id)) {
                    owned.give_back(number, Instant::now());
                }
            }
            MemberRequest::Advance(token) => self.resolved_times()?.advance(&token)?,
            MemberRequest::ResolvedInterval(interval_ms) => {
                let interval = check_interval(interval_ms.max(1))?;
                self.resolved_times()?.set_interval(interval.expect("only 0 stands for no interval"));
            }
            MemberRequest::Acknowledge(_, number) | MemberRequest::Committed(_, number)
                if number > self.last_batch =>
            {
                return Err(Error::Invalid(format!("batch {number} was acknowledged, but was not sent")));
            }
            MemberRequest::Acknowledge(id, number) | MemberRequest::Committed(id, number) => {
                self.on_acknowledged(id.into(), number, matches!(request, MemberRequest::Committed(..)));
            }
        }
        Ok(())
    }

    fn resolved_times(&mut self) -> Result<&mut ResolvedTimes, Error> {
        self.resolved
            .as_mut()
            .ok_or_else(|| Error::Invalid("the member has not asked for resolved times".to_owned()))
    }

    /// `is_committed`: a transaction has stored the acknowledgement already.
    fn on_acknowledged(&mut self, shard: ShardKey, number: u64, is_committed: bool) {
        // Too late if the shard went to another member: the records are delivered again.
        let Some(owned) = self.owned.get_mut(&shard) else { return };
        let number_before = owned.number;
        owned.acknowledge(number);
        let has_moved = owned.number != number_before;
        // The transaction of the next batch is refused unless this acknowledgement is stored by then.
        let is_named_by_next = self.options.transactions && self.options.delivery == Delivery::Sequential;
        if has_moved && is_named_by_next && !is_committed && !owned.acknowledged.is_done() {
            self.store(shard);
        } else {
            self.report(shard, !is_committed);
        }
    }

    /// Stores how far a shard is acknowledged. The shard's next batch waits for that.
    fn store(&mut self, shard: ShardKey) {
        let Some(owned) = self.owned.get_mut(&shard) else { return };
        owned.is_storing = true;
        let epoch = owned.epoch;
        let report = ConsumerProgress { number: owned.number, ..owned.progress(&self.key, self.id) };
        let reader = consumer_reader(&self.feeds.node.catalog(), &self.key, shard, epoch);
        let feeds = self.feeds.clone();
        let store = async move {
            let stored = feeds.store_report(reader, report).await;
            if stored.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            InEpoch { shard, epoch, value: stored }
        };
        self.stores.push(store.boxed());
    }

    fn on_stored(&mut self, store: InEpoch<Result<(), Error>>) {
        let Some(owned) = self.owned.get_mut(&store.shard).filter(|owned| owned.epoch == store.epoch) else {
            return;
        };
        match store.value {
            Ok(()) => owned.is_storing = false,
            Err(error) => {
                tracing::debug!(%error, member = self.id, "could not store an acknowledgement; retrying");
                self.store(store.shard);
            }
        }
    }

    /// Reports how far a shard is acknowledged, so that it is stored, if that has changed.
    fn report(&mut self, shard: ShardKey, immediately: bool) {
        let Some(owned) = self.owned.get_mut(&shard) else { return };
        let immediately = immediately || owned.acknowledged.is_done();
        if owned.take_report(immediately, REPORT_INTERVAL) {
            let number = if self.options.transactions { owned.number } else { 0 };
            let report = ConsumerProgress { number, ..owned.progress(&self.key, self.id) };
            let reader = consumer_reader(&self.feeds.node.catalog(), &self.key, shard, owned.epoch);
            self.feeds.state.progress.report(reader, report);
        }
    }
}

/// Reads a shard. A gap is reported to the member only after the catalog has noted the loss, so the loss stays visible once the
/// consumer has moved on.
async fn read_noting_loss(
    feeds: Feeds,
    key: ConsumerKey,
    request: ReadRequest,
    shard: ShardKey,
) -> ReadResponse {
    let response = request.send(feeds.node.clone(), shard).await;
    if matches!(response, ReadResponse::Changes(Err(Error::Trimmed)))
        && let Err(error) = feeds.note_consumer_loss(key).await
    {
        tokio::time::sleep(RETRY_DELAY).await;
        return ReadResponse::Changes(Err(Error::unavailable(format!(
            "could not note a loss of records: {error}"
        ))));
    }
    response
}
