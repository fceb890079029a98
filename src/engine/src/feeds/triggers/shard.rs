//! Delivers one shard to one trigger's function, on the node that leads the shard's partition.
//!
//! A delivery continues from the progress in the partition's log, then runs `select → apply` over reads, running calls
//! and time. Lanes (`delivery::Lane`) decide what to do with records; this file reads and filters them, encodes them as
//! JSON once, and sends them. Progress goes to the same log, which only the leader can write.
//!
//! A batch passes three stages: its bounds are stored, it waits for a turn, and the function is called. So a record that
//! the function may have seen is either before the stored progress, or in the batch that the next delivery begins with.
//!
//! A delivery ends when
//! - the trigger is changed, disabled or rewound, or the node stops: running calls of its function are awaited;
//! - the trigger is deleted, or the partition is no longer led here: running calls are dropped, or end by themselves
//!   if they have a turn (`turn`);
//! - the shard is closed and everything is delivered.
//!
//! A delivery that begins with a copy of the partition's items lets a `delivery::Copier` steer its lanes and its reads.
//!
//! What it holds in memory counts against the node's budget (`memory`).
//!
//! If the shard needs more delivery, `triggers` starts it again.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream::FuturesUnordered,
};
use tokio::time::{Duration, Instant};
use watertable_core::{
    catalog::{Catalog, Claim, ShardKey, ShardPosition, ShardProgress, Trigger, Trouble},
    delivery::{
        Batch, CallFailure, Copier, CopyNeed, CopyStep, DiscardReason, ITEMS_PER_PAGE_MAX, Lane, LaneAction,
        LaneProgress, LaneSettings, Verdict,
    },
    model::{id::TriggerId, limits::RECORDS_PER_PAGE_MAX},
    partition::{DueTicket, lane_of},
    stream::{Cursor, RecordBuilder},
};
use watertable_runtime::{finished, reached};

use super::{
    LOST,
    checkpoint::{claim, store_checkpoint, store_delay, tick},
    discard::Discard,
    events::Events,
    function::Caller,
    memory::Account,
    random_id,
    read::{ChangesRead, Read, read_items},
    turn::{self, Turn},
};
use crate::node::log_reader::{LocalShard, LogReader, Page};
use crate::{
    feeds::{
        Error, Feeds, copy,
        progress::{decode_position, trigger_reader},
    },
    node::{CopyPage, Replica},
};

/// Bytes of events waiting in all lanes at which reading pauses. Our own limit.
const WAITING_BYTES_MAX: usize = 8 * 1024 * 1024;
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long to wait before unreadable data is read again: the disk may have misread it.
const BLOCKED_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a node that stops tries to store the last progress. The other nodes may have stopped already.
const LAST_STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// How the problem begins if records cannot be given up.
const DESTINATION_FAILED: &str = "the on-failure destination does not take the failed records";

/// The result of a call or a discard.
enum Completion {
    Called(Verdict),
    Discarded(DiscardReason),
    /// The destination has not taken the records, for this reason.
    DestinationFailed(String),
}

/// A batch with which the function is to be called.
struct PendingBatch {
    lane: usize,
    batch: Batch,
}

/// Whether the catalog lets a delivery continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Validity {
    /// It continues.
    Valid,
    /// It ends once running calls are complete; a new one starts with what has changed.
    Changed,
    /// It ends at once: another node has the shard, or the trigger is deleted.
    Revoked,
}

/// The delivery of one shard to one trigger's function.
pub(crate) struct Delivery {
    feeds: Feeds,
    replica: Arc<Replica>,
    /// The term in which this node leads the partition. Before it leads in another term, another node may have
    /// delivered.
    term: Option<u64>,
    shard: ShardKey,
    caller: Arc<Caller>,
    events: Events,
    revision: u64,
    lanes: Vec<Lane>,
    /// Present until the partition's items are copied, if the trigger began with a copy.
    copier: Option<Copier>,
    /// The log index at which the shard was opened.
    opened: u64,
    /// The trigger's ticket, if it was restored.
    due: Option<DueTicket>,
    /// How many items were copied, once the copy has ended.
    copied_items: Option<u64>,
    memory: Account,
    /// Whether the next read may find many changes, so that it needs a reservation.
    is_behind: bool,
    /// For each lane that is giving up records, the id of the document about them. It is the same in every attempt.
    request_ids: BTreeMap<usize, String>,
    /// Whether delivery is blocked by data that cannot be read.
    is_blocked: bool,
    /// The pending read. It waits for at most a second, so a lost leadership is noticed within that time.
    reading: Option<BoxFuture<'static, Read>>,
    /// Batches whose bounds are not stored yet.
    unstored: Vec<PendingBatch>,
    /// Batches that wait for a turn.
    queued: FuturesUnordered<BoxFuture<'static, (PendingBatch, Option<Turn>)>>,
    /// Running calls and discards, with their lanes.
    calls: FuturesUnordered<BoxFuture<'static, (usize, Completion)>>,
    /// How many of them are calls of the function.
    running_calls: usize,
    /// The current progress, as last published.
    current: ShardProgress,
    /// The progress that is stored.
    stored: ShardProgress,
    storing: Option<BoxFuture<'static, Result<ShardProgress, Error>>>,
    /// Since when there is progress to store.
    dirty_since: Option<Instant>,
    /// Whether changes were read since progress was last stored.
    has_read: bool,
    delivered_ms: Option<u64>,
    trouble: Option<Trouble>,
}

/// Delivers a shard until the delivery ends. Dropping `_alive` tells `triggers` so.
pub(crate) async fn run(
    feeds: Feeds,
    replica: Arc<Replica>,
    id: TriggerId,
    shard: ShardKey,
    _alive: Arc<()>,
) {
    match Delivery::start(&feeds, replica, id, shard).await {
        Ok(delivery) => delivery.run().await,
        Err(error) => {
            tracing::debug!(%error, trigger = %id, group = shard.group.0, "could not deliver a shard; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    feeds.publish_delivery(id, shard, None);
}

impl Delivery {
    async fn start(
        feeds: &Feeds,
        replica: Arc<Replica>,
        id: TriggerId,
        shard: ShardKey,
    ) -> Result<Self, Error> {
        let term = replica.served_term();
        let Claim { settings, target, revision, mut progress } = claim(&feeds.node, id, shard).await?;
        let reader = trigger_reader(&feeds.node.catalog(), id, shard);
        let logged = replica.readers.borrow().get(reader).cloned();
        // If the trigger was rewound since, the catalog has a newer epoch, and its position counts.
        let logged = logged.filter(|logged| logged.epoch >= progress.epoch);
        if let Some(logged) = logged.and_then(|logged| decode_position(&logged)) {
            progress = logged;
        }
        progress.node = Some(feeds.node.id());
        if progress.lanes.len() != settings.parallel as usize {
            progress.join_lanes();
        }
        feeds.publish_delivery(id, shard, Some(&progress));
        let catalog = feeds.node.catalog();
        let table = catalog.tables.get(&replica.table).ok_or_else(Error::no_table)?;
        let stream = table.stream(shard.stream_ms).ok_or(Error::Trimmed)?;
        let partition = catalog.partitions.get(&shard.group).ok_or_else(Error::no_table)?;
        let filter = settings.check()?;
        let listed =
            catalog.triggers.get(&id).ok_or_else(|| Error::unavailable("the trigger is not known here"))?;
        let trigger = Trigger { target, settings, ..listed.clone() };
        let caller = Caller::new(feeds.node.http(), &trigger, table, shard.id(), progress.rewinds())?;
        let rules = LaneSettings::new(&trigger.settings, table.backlog_ms()).with_outage(caller.outage_ms());
        let rules = if trigger.is_mapping() { rules } else { rules.isolating(&trigger.settings) };
        let (copier, lanes) = lanes(rules, &progress, trigger.settings.parallel as usize);
        tracing::info!(trigger = %id, table = %table.label(feeds.node.is_encrypted()), group = shard.group.0, epoch = progress.epoch, "delivery started");
        let projection = RecordBuilder {
            group: partition.group,
            numbering: catalog.numbering(stream.stream_ms, partition.group),
            view_type: stream.view_type,
            key_schema: table.key_schema.clone(),
        };
        Ok(Self {
            feeds: feeds.clone(),
            replica,
            term,
            shard,
            events: Events {
                filter,
                projection,
                stream_arn: caller.stream_arn.clone(),
                format: caller.settings.format,
            },
            caller: Arc::new(caller),
            revision,
            memory: feeds.state.trigger_memory.account(id),
            is_behind: true,
            request_ids: BTreeMap::new(),
            lanes,
            copier,
            copied_items: progress.copied_items,
            due: trigger.due,
            opened: stream.shards.get(&shard.group).map_or(0, |known| known.opened),
            is_blocked: false,
            reading: None,
            unstored: Vec::new(),
            queued: FuturesUnordered::new(),
            calls: FuturesUnordered::new(),
            running_calls: 0,
            delivered_ms: progress.delivered_ms,
            trouble: progress.trouble.clone(),
            stored: progress.clone(),
            current: progress,
            storing: None,
            dirty_since: None,
            has_read: false,
        })
    }

    async fn run(mut self) {
        let mut catalog = self.feeds.node.watch_catalog();
        let mut pressure = self.memory.watch_pressure();
        let mut hold = self.feeds.node.drain().hold();
        let mut validity = Validity::Valid;
        loop {
            match self.validity(&catalog.borrow_and_update(), hold.must_end()) {
                Validity::Revoked => return,
                Validity::Changed => {
                    validity = Validity::Changed;
                    self.unstored.clear();
                    self.queued.clear();
                }
                Validity::Valid => {}
            }
            if self.term.is_none() || self.replica.served_term() != self.term {
                return;
            }
            pressure.mark_unchanged();
            let wake_ms = if validity == Validity::Valid { self.advance() } else { None };
            self.publish_progress();
            self.queue_stored();
            let checkpoint_due = self.checkpoint();
            if self.current.is_done || (validity == Validity::Changed && self.running_calls == 0) {
                let limit = if hold.must_end() { LAST_STORE_TIMEOUT } else { Duration::MAX };
                return tokio::time::timeout(limit, self.finish()).await.unwrap_or_default();
            }
            let wake = wake_ms.map(|at_ms| Instant::now() + self.until(at_ms));
            tokio::select! {
                biased;
                Some((lane, completion)) = self.calls.next() => self.on_completion(lane, completion),
                changed = catalog.changed() => if changed.is_err() {
                    return;
                },
                () = hold.changed() => {}
                Some((pending, turn)) = self.queued.next() => self.call(pending, turn),
                read = finished(&mut self.reading) => {
                    self.reading = None;
                    self.on_read(read);
                }
                stored = finished(&mut self.storing) => {
                    self.storing = None;
                    match stored {
                        Ok(stored) => self.stored = stored,
                        Err(error) => self.on_store_failed(&error),
                    }
                }
                _ = pressure.changed(), if self.memory.is_in_use() => {}
                () = reached(wake) => {}
                () = reached(checkpoint_due) => {}
            }
        }
    }

    /// Stores the last progress before the delivery ends, so that the next one continues there.
    async fn finish(mut self) {
        if let Some(Ok(stored)) = OptionFuture::from(self.storing.take()).await {
            self.stored = stored;
        }
        if self.current == self.stored && !self.current.is_done {
            return;
        }
        // In a later term, another node may have stored newer progress.
        while self.replica.served_term() == self.term {
            let current = self.current.clone();
            let stored =
                store_checkpoint(&self.feeds.node, &self.replica, self.caller.id, self.shard, current).await;
            let Err(error) = stored else { return };
            tracing::debug!(%error, trigger = %self.caller.id, group = self.shard.group.0, "could not store the last progress");
            if !self.current.is_done {
                return; // what was delivered since progress was last stored is delivered again
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Starts storing the progress, if that is due. Returns when it will be due, if later.
    fn checkpoint(&mut self) -> Option<Instant> {
        if self.storing.is_some() {
            return None;
        }
        let delay = match self.unstored.is_empty() {
            true => store_delay(&self.stored, &self.current, self.has_read)?,
            false => Duration::ZERO,
        };
        let due = *self.dirty_since.get_or_insert_with(|| tick(&self.feeds.node)) + delay;
        if due > Instant::now() {
            return Some(due);
        }
        (self.dirty_since, self.has_read) = (None, false);
        let (feeds, replica, current) = (self.feeds.clone(), self.replica.clone(), self.current.clone());
        let (id, shard) = (self.caller.id, self.shard);
        let storing = async move {
            let stored = store_checkpoint(&feeds.node, &replica, id, shard, current).await;
            if let Err(error) = &stored {
                tracing::debug!(%error, trigger = %id, group = shard.group.0, "could not store progress; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            stored
        };
        self.storing = Some(storing.boxed());
        None
    }

    fn on_store_failed(&mut self, error: &Error) {
        const FULL: &str = "delivery waits for space: the disk is full, so the next batch cannot be logged";
        const DAMAGED: &str =
            "delivery waits for a repair: data are damaged, so the next batch cannot be logged";
        self.has_read = true;
        let reason = match error {
            Error::DiskFull => FULL,
            error if error.is_damage() => DAMAGED,
            _ => return,
        };
        let is_shown =
            self.trouble.as_ref().is_some_and(|trouble| !trouble.is_over && trouble.error == reason);
        if !self.unstored.is_empty() && !is_shown {
            self.trouble = Some(Trouble::new(reason.to_owned(), self.feeds.node.now_ms()));
        }
    }

    fn until(&self, at_ms: u64) -> Duration {
        Duration::from_millis(at_ms.saturating_sub(self.feeds.node.certain_ms()).max(1))
    }

    fn validity(&self, catalog: &Catalog, is_stopping: bool) -> Validity {
        let Some(trigger) = catalog.triggers.get(&self.caller.id) else { return Validity::Revoked };
        match trigger.shards.get(&self.shard) {
            // Also if it was rewound: running calls of its function are awaited.
            _ if trigger.revision != self.revision || !trigger.enabled => Validity::Changed,
            Some(progress) if progress.epoch > self.current.epoch => Validity::Revoked,
            _ if is_stopping => Validity::Changed,
            _ => Validity::Valid,
        }
    }

    /// Runs the next step of every lane, and reads more if they have capacity. Returns when there is more to do, ms since 1970.
    fn advance(&mut self) -> Option<u64> {
        let now_ms = self.feeds.node.certain_ms();
        let is_tight = self.memory.is_tight();
        let mut wake_ms = self.advance_lanes(is_tight, now_ms);
        while self.advance_copy(is_tight, now_ms) {
            wake_ms = self.advance_lanes(is_tight, now_ms);
        }
        let (_, event_bytes) = self.waiting();
        let page_bytes = self.copier.as_ref().map_or(0, Copier::waiting_bytes);
        self.memory.settle(memory_for(event_bytes + page_bytes));
        if self.reading.is_some() {
            return wake_ms;
        }
        match self.copier.as_ref().map(|copier| copier.need(&self.lanes, now_ms)) {
            None => self.read_changes(|_| true, is_tight, now_ms),
            Some(CopyNeed::Changes(end)) => {
                self.read_changes(|lane| end.is_none() || lane.next_read() < end, is_tight, now_ms)
            }
            Some(CopyNeed::RestOfBatches) => self.read_changes(Lane::wants_more, is_tight, now_ms),
            Some(CopyNeed::Items { after, read_to }) => self.read_items(after, read_to, is_tight),
            Some(CopyNeed::Nothing(until_ms)) => return wake_ms.into_iter().chain(until_ms).min(),
        }
        wake_ms
    }

    fn advance_lanes(&mut self, is_tight: bool, now_ms: u64) -> Option<u64> {
        let has_capacity = self.has_capacity();
        let holds_items = self.copier.as_ref().is_some_and(Copier::is_sending);
        let mut wake_ms: Option<u64> = None;
        for index in 0..self.lanes.len() {
            if !has_capacity || is_tight {
                self.lanes[index].flush();
            }
            match self.lanes[index].next_action(now_ms) {
                LaneAction::Call(batch) => self.unstored.push(PendingBatch { lane: index, batch }),
                LaneAction::Discard(batch, condition, failure) => {
                    self.discard(index, batch, condition, failure)
                }
                LaneAction::Wait(Some(until_ms)) => {
                    wake_ms = Some(wake_ms.map_or(until_ms, |wake| wake.min(until_ms)))
                }
                LaneAction::Wait(None) | LaneAction::Done => {}
            }
            if is_tight && !holds_items {
                self.lanes[index].shed(now_ms);
            }
        }
        wake_ms
    }

    /// Lets the copy go to its next stage. Returns whether the lanes are new.
    fn advance_copy(&mut self, is_tight: bool, now_ms: u64) -> bool {
        let Some(copier) = &mut self.copier else { return false };
        let step = copier.advance(&mut self.lanes, is_tight, now_ms);
        if step == CopyStep::Unchanged {
            return false;
        }
        assert!(self.calls.is_empty() && self.queued.is_empty(), "lanes are replaced only while they rest");
        // What is being read was meant for the former lanes.
        self.reading = None;
        self.request_ids.clear();
        if step == CopyStep::Ended {
            let (_, items, _) = copier.progress(&self.lanes);
            tracing::info!(trigger = %self.caller.id, group = self.shard.group.0, items, "the items of a partition are copied");
            self.copied_items = Some(items);
            self.copier = None;
        }
        true
    }

    /// The number of records in all lanes, and the bytes of their events.
    fn waiting(&self) -> (usize, usize) {
        let waiting = self.lanes.iter().map(Lane::waiting);
        waiting.fold((0, 0), |(count, bytes), (more, larger)| (count + more, bytes + larger))
    }

    /// Whether the lanes may take another page.
    fn has_capacity(&self) -> bool {
        let (count, bytes) = self.waiting();
        let count_max =
            2 * self.caller.settings.batch_size as usize * self.lanes.len() + RECORDS_PER_PAGE_MAX;
        bytes < WAITING_BYTES_MAX && count < count_max
    }

    /// Whether the function has failed, and has accepted nothing since.
    fn is_failing(&self) -> bool {
        self.trouble.as_ref().is_some_and(|trouble| !trouble.is_over)
    }

    /// How many records to read at most. While memory is tight, what is beyond the next batches would only be shed.
    fn records_max(&self, page_max: usize, is_tight: bool) -> usize {
        let next_batches = self.caller.settings.batch_size as usize * self.lanes.len();
        if is_tight { next_batches.min(page_max) } else { page_max }
    }

    fn read_pause(&self) -> Duration {
        if self.is_blocked { BLOCKED_RETRY_DELAY } else { Duration::ZERO }
    }

    fn source(&self) -> LocalShard {
        LocalShard { node: self.feeds.node.clone(), replica: self.replica.clone(), shard: self.shard }
    }

    /// Starts a read for the lane that is furthest behind among those that may read and want records.
    fn read_changes(&mut self, may_read: impl Fn(&Lane) -> bool, is_tight: bool, now_ms: u64) {
        let has_capacity = self.has_capacity();
        let wants_records = |lane: &&Lane| {
            may_read(lane) && lane.wants_records(!is_tight, now_ms) && (has_capacity || lane.wants_more())
        };
        let Some(from) = self.lanes.iter().filter(wants_records).map(Lane::next_read).min() else {
            // Changes gather in the log meanwhile. During one call of a function that works, they are probably few.
            self.is_behind |= self.is_failing() || !has_capacity;
            return;
        };
        // A copy must not wait for new changes.
        self.is_behind |= self.copier.is_some();
        let mut reader = LogReader::new(ShardPosition::At(from));
        reader.register(self.due);
        let records_max = self.records_max(RECORDS_PER_PAGE_MAX, is_tight);
        let Some(request) = reader.request(records_max, !self.is_behind) else { return };

        // The delivery cannot give back a part of a batch, or a page of items, before it has read more.
        let holds_page = self.copier.as_ref().is_some_and(|copier| copier.waiting_bytes() > 0);
        let is_amid_batch = self.lanes.iter().any(|lane| lane.is_amid_batch(now_ms));
        let may_overdraw = self.memory.is_in_use() && (holds_page || is_amid_batch);
        let reserving = self.is_behind.then(|| self.memory.reserve_read(self.is_failing(), may_overdraw));
        let source = self.source();
        let pause = self.read_pause();
        let needs_changes = self.copier.as_ref().is_none_or(Copier::has_begun);
        let loser = needs_changes.then_some(self.caller.id);
        let is_copying = self.copier.is_some();
        let read = async move {
            tokio::time::sleep(pause).await;
            let reservation = OptionFuture::from(reserving).await;
            let changes = ChangesRead::send(&source, request, loser).await;
            if is_copying && changes.is_at_same_place() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Read::Changes(reservation, changes)
        };
        self.reading = Some(read.boxed());
    }

    fn read_items(&mut self, after: Option<Bytes>, read_to: Option<Cursor>, is_tight: bool) {
        let request =
            copy::page_request(after, read_to, self.opened, self.records_max(ITEMS_PER_PAGE_MAX, is_tight));
        let reserving = self.memory.reserve_read(self.is_failing(), false);
        let source = self.source();
        let pause = self.read_pause();
        let read = async move {
            tokio::time::sleep(pause).await;
            let reservation = reserving.await;
            Read::Items(reservation, read_items(&source, request).await)
        };
        self.reading = Some(read.boxed());
    }

    fn on_read(&mut self, read: Read) {
        let (reservation, changes) = match read {
            Read::Changes(reservation, changes) => (reservation, changes),
            Read::Items(reservation, page) => {
                self.memory.add(reservation);
                return self.on_items(page);
            }
        };
        self.is_behind = changes.is_large();
        match reservation {
            Some(reservation) => self.memory.add(reservation),
            None if self.memory.try_reserve(memory_for(changes.event_bytes()), self.is_failing()) => {}
            None => {
                // The changes are read again, once there is memory for them.
                self.is_behind = true;
                return;
            }
        }
        self.on_changes(changes);
    }

    fn on_items(&mut self, page: Result<CopyPage, Error>) {
        let is_superseded = page.as_ref().is_ok_and(|page| self.has_later_shard(page.index));
        let copier = self.copier.as_mut().expect("only a copy reads items");
        match page {
            // The next shard continues the copy. It would otherwise repeat changes that these items have already.
            Ok(page) if page.is_sealed || is_superseded => copier.on_sealed(),
            Ok(page) => {
                let (copy, ..) = copier.progress(&self.lanes);
                match self.events.items(page, &copy, self.lanes.len(), self.feeds.node.now_ms()) {
                    Ok(page) => copier.on_page(page),
                    Err(error) => return self.block(&format!("an item does not decode: {error}")),
                }
            }
            Err(error) if error.is_unavailable() => return,
            Err(_) => return self.block("the items could not be read"),
        }
        self.is_blocked = false;
    }

    /// Whether the stream was turned off and on again, up to an index of the log.
    fn has_later_shard(&self, index: u64) -> bool {
        let state = self.replica.state.borrow();
        state.shards.iter().any(|later| later.stream_ms > self.shard.stream_ms && later.opened <= index)
    }

    fn on_changes(&mut self, ChangesRead { from, started_ms, has_gap, page }: ChangesRead) {
        let Page { records: mut changes, mut next, .. } = match page {
            Ok(page) => page,
            Err(Error::MissingRecords(why)) => return self.block(&why),
            Err(error) if error.is_unavailable() => return,
            Err(_) => return self.block("the log could not be read"),
        };
        if has_gap {
            tracing::warn!(trigger = %self.caller.id, group = self.shard.group.0, "records were trimmed before they were delivered");
            self.trouble = Some(Trouble::new(LOST.to_owned(), self.feeds.node.now_ms()));
        }
        // Timestamps never decrease along the log: everything older than the last change has been read, too.
        let drained_ms = changes.last().map_or(started_ms, |change| change.now_ms);
        let now_ms = self.feeds.node.certain_ms();
        self.has_read |= !changes.is_empty();
        if let Some(copier) = &self.copier {
            if let Some(end) = copier.changes_end() {
                changes.retain(|change| change.index < end.index);
                next = Some(next.map_or(end, |next| next.min(end)));
            }
            // The other changes are part of the items that are still to be copied.
            changes.retain(|change| copier.has_sent(&change.key));
        }
        // A lane that has shed earlier records would skip them if it took this page.
        let mut readers: Vec<Option<&mut Lane>> =
            self.lanes.iter_mut().map(|lane| Some(lane).filter(|lane| lane.next_read() >= from)).collect();
        let lanes = readers.len();
        let offer = |key: &[u8], parcel| {
            if let Some(lane) = &mut readers[lane_of(key, lanes)] {
                lane.offer(parcel, now_ms);
            }
        };
        if let Err((cursor, error)) = self.events.read(changes, offer) {
            readers.into_iter().flatten().for_each(|lane| lane.read_to(cursor));
            let Cursor { index, ordinal } = cursor;
            return self.block(&format!("the change at {index}/{ordinal} does not decode: {error}"));
        }
        self.is_blocked = false;
        for lane in readers.into_iter().flatten() {
            lane.on_drained(drained_ms);
            match next {
                Some(next) => lane.read_to(next),
                None => lane.end(),
            }
        }
    }

    /// Blocks delivery at data that cannot be read, and logs that once. Another node may read it when it leads the
    /// partition.
    fn block(&mut self, why: &str) {
        if !std::mem::replace(&mut self.is_blocked, true) {
            tracing::error!(trigger = %self.caller.id, group = self.shard.group.0, why, "delivery of a shard is blocked");
            let error = format!("delivery is blocked on node {}: {why}", self.feeds.node.id());
            self.trouble = Some(Trouble::new(error, self.feeds.node.now_ms()));
        }
    }

    /// Lets the batches whose bounds are stored wait for a turn.
    fn queue_stored(&mut self) {
        let (stored, current) = (&self.stored.lanes, &self.current.lanes);
        // After a failover, the function must get the changes of every item that it may have.
        let sent_to = |progress: &ShardProgress| progress.copy.as_ref().map(|copy| copy.sent_to.clone());
        if sent_to(&self.stored) != sent_to(&self.current) {
            return;
        }
        let is_stored = |pending: &mut PendingBatch| {
            stored.get(pending.lane).is_some_and(|lane| lane.has_same_batch(&current[pending.lane]))
        };
        for pending in self.unstored.extract_if(.., is_stored) {
            let (feeds, limit) = (self.feeds.clone(), self.caller.limit());
            self.queued.push(async move { (pending, turn::acquire(&feeds, limit).await) }.boxed());
        }
    }

    fn call(&mut self, PendingBatch { lane, batch }: PendingBatch, turn: Option<Turn>) {
        let (feeds, caller) = (self.feeds.clone(), self.caller.clone());
        let call = async move {
            let (started, records) = (Instant::now(), batch.records.len());
            let verdict = caller.call(&feeds.node, batch, turn).await;
            feeds.node.metrics().record_trigger_call(started.elapsed(), records, &verdict);
            (lane, Completion::Called(verdict))
        };
        self.running_calls += 1;
        self.calls.push(call.boxed());
    }

    /// Sends records that are given up to their destination.
    fn discard(&mut self, lane: usize, batch: Batch, condition: DiscardReason, failure: Option<CallFailure>) {
        let request_id =
            self.request_ids.entry(lane).or_insert_with(|| random_id(&self.feeds.node).to_string());
        let discard =
            Discard { batch, condition, failure, request_id: request_id.clone(), revision: self.revision };
        let node = self.feeds.node.clone();
        let caller = self.caller.clone();
        let sending = async move {
            match discard.send(&node, &caller).await {
                Ok(()) => (lane, Completion::Discarded(condition)),
                Err(why) => (lane, Completion::DestinationFailed(why)),
            }
        };
        self.calls.push(sending.boxed());
    }

    fn on_completion(&mut self, index: usize, completion: Completion) {
        let now_ms = self.feeds.node.certain_ms();
        let lane = &mut self.lanes[index];
        match completion {
            Completion::Called(verdict) => {
                self.running_calls -= 1;
                let delivered = matches!(verdict, Verdict::Delivered { .. });
                lane.on_response(verdict, now_ms);
                if delivered {
                    self.delivered_ms = Some(now_ms);
                    if let Some(trouble) = &mut self.trouble {
                        (trouble.attempts, trouble.is_over) = (0, true);
                    }
                } else if let Some((attempts, failure)) = lane.last_failure() {
                    let trouble = Trouble { attempts, ..Trouble::new(failure.error.clone(), now_ms) };
                    self.trouble = Some(trouble.following(self.trouble.as_ref()));
                }
            }
            Completion::DestinationFailed(why) => {
                lane.on_destination_failed(now_ms);
                let (attempts, cause) = lane
                    .last_failure()
                    .map_or((0, "they are too old"), |(attempts, failure)| (attempts, &failure.error));
                let error =
                    format!("{DESTINATION_FAILED} ({why}). They were given up because of this: {cause}");
                let trouble = Trouble { attempts, ..Trouble::new(error, now_ms) };
                self.trouble = Some(trouble.following(self.trouble.as_ref()));
            }
            Completion::Discarded(condition) => {
                let cause = lane.last_failure().map(|(_, failure)| failure.error.clone());
                lane.on_discarded(now_ms);
                self.request_ids.remove(&index);
                // The destination works again, so the problem is the function's.
                if let Some(trouble) =
                    self.trouble.as_mut().filter(|trouble| trouble.error.starts_with(DESTINATION_FAILED))
                {
                    trouble.error =
                        cause.unwrap_or_else(|| format!("gave up on records: {}", condition.name()));
                }
                match &mut self.trouble {
                    Some(trouble) if !trouble.is_over => (trouble.attempts, trouble.at_ms) = (0, now_ms),
                    _ => {
                        self.trouble =
                            Some(Trouble::new(format!("gave up on records: {}", condition.name()), now_ms))
                    }
                }
            }
        }
    }

    /// Publishes the progress, if it has changed.
    fn publish_progress(&mut self) {
        let (copy, copied_items, lanes) =
            match self.copier.as_ref().map(|copier| copier.progress(&self.lanes)) {
                Some((copy, items, lanes)) => (Some(copy), Some(items), lanes),
                None => (None, self.copied_items, self.lanes.iter().map(Lane::progress).collect()),
            };
        let has_items_left = self.copier.as_ref().is_some_and(|copier| !copier.is_sealed());
        let progress = ShardProgress {
            epoch: self.current.epoch,
            node: self.current.node,
            lanes,
            copy,
            copied_items,
            is_done: !has_items_left && self.lanes.iter().all(Lane::is_done),
            oldest_ms: self.lanes.iter().filter_map(Lane::oldest_ms).min(),
            delivered_ms: self.delivered_ms,
            trouble: self.trouble.clone(),
        };
        if progress != self.current {
            self.feeds.publish_delivery(self.caller.id, self.shard, Some(&progress));
            self.current = progress;
        }
    }
}

/// The memory for events: a call has them a second time, in its body.
fn memory_for(event_bytes: usize) -> usize {
    2 * event_bytes
}

/// Creates `count` lanes that continue from the stored progress, and the copier if items are still to be copied.
fn lanes(rules: LaneSettings, stored: &ShardProgress, count: usize) -> (Option<Copier>, Vec<Lane>) {
    let of_lane = |index: usize| {
        let lane = if stored.lanes.len() == count { stored.lanes.get(index) } else { stored.lanes.first() };
        lane.cloned().unwrap_or_default()
    };
    let places: Vec<LaneProgress> = (0..count).map(of_lane).collect();
    let Some(copy) = stored.copy.clone() else {
        return (None, places.into_iter().map(|place| Lane::new(rules, place)).collect());
    };
    let (copier, lanes) = Copier::new(rules, copy, stored.copied_items.unwrap_or(0), places);
    (Some(copier), lanes)
}
