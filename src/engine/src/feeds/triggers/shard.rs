//! Delivers one shard to one trigger's function, on the node that leads the shard's partition.
//!
//! A delivery continues from the progress in the partition's log, then runs `select → apply` over reads, running calls
//! and time. Lanes (`delivery::Lane`) decide what to do with records; this file reads and filters them, encodes them as
//! JSON once, and sends them. Progress goes to the same log, which only the leader can write.
//!
//! A batch passes three stages: its borders are stored, it waits for a turn, and the function is called. So a record that
//! the function may have seen is either behind the stored progress, or in the batch that the next delivery begins with.
//!
//! A delivery ends when
//! - the trigger is changed, disabled or rewound: running calls of its function are awaited;
//! - the trigger is deleted, or the partition is no longer led here: running calls are dropped, or end by themselves
//!   if they have a turn (`turn`);
//! - the shard is closed and everything is delivered.
//!
//! If the shard needs more delivery, `triggers` starts it again.

use std::sync::Arc;

use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream::FuturesUnordered,
};
use tokio::time::{Duration, Instant};
use watertable_core::{
    catalog::{
        Catalog, Claim, Command, Outcome, ProgressReport, ShardKey, ShardProgress, Trigger, TriggerCommand,
        Trouble,
    },
    delivery::{Batch, Condition, Failure, GivenUp, Lane, LaneProgress, Rules, Step, Verdict},
    model::{id::TriggerId, limits::RECORDS_PER_PAGE_MAX},
    partition::{Control, table_and_hash},
    stream::{Cursor, Projection, ShardId, StreamArn},
};

use super::{
    events::Events,
    function::Caller,
    turn::{self, Turn},
};
use crate::{
    feeds::{
        Error, Feeds,
        progress::{kept, place_of, trigger_in},
    },
    node::{Changes, PAGE_BYTES, RecordsRequest, Replica},
    runtime::{finished, reached},
};

/// Bytes of events waiting in all lanes at which reading pauses. Our own limit.
const WAITING_BYTES_MAX: usize = 8 * 1024 * 1024;
/// How long a read waits for the first record, ms; also how long it takes at most to notice that this node no longer
/// leads.
const WAIT_MS: u64 = 1000;
const RETRY: Duration = Duration::from_millis(100);
/// How soon progress is stored after a call, unless the next batch stores it. If the node dies before, the call is made
/// again. Storing at once would double the entries that a trigger adds to the log.
const STORED_AFTER: Duration = Duration::from_secs(1);
/// How long to wait before unreadable data is read again: the disk may have misread it.
const STUCK: Duration = Duration::from_secs(1);
/// How soon progress is stored if the function wanted none of the records read.
const QUIET: Duration = Duration::from_secs(5);
/// The longest pause between attempts to send given-up records to their destination.
const DESTINATION_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The result of a call or a discard.
enum Landed {
    Answered(Verdict),
    Discarded(Condition),
}

/// A batch with which the function is to be called.
struct Due {
    lane: usize,
    batch: Batch,
}

/// Whether the catalog lets a delivery continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// It continues.
    Valid,
    /// It ends once running calls are answered; a new one starts with what has changed.
    Changed,
    /// It ends at once: another node has the shard, or the trigger is deleted.
    Void,
}

type Reading = BoxFuture<'static, (u64, Result<Changes, Error>)>;
type Keeping = BoxFuture<'static, Result<ShardProgress, Error>>;

/// See the top of this file.
pub(crate) struct Delivery {
    node: Feeds,
    replica: Arc<Replica>,
    /// The term in which this node leads the partition. Before it leads in another term, another node may have
    /// delivered.
    term: Option<u64>,
    shard: ShardKey,
    caller: Arc<Caller>,
    events: Events,
    revision: u64,
    lanes: Vec<Lane>,
    /// Where reading continues; `None`: at the trim horizon.
    cursor: Option<Cursor>,
    has_ended: bool,
    /// Whether delivery is blocked by data that cannot be read.
    is_stuck: bool,
    reading: Option<Reading>,
    /// Batches whose borders are not stored yet.
    unstored: Vec<Due>,
    /// Batches that wait for a turn.
    queued: FuturesUnordered<BoxFuture<'static, (Due, Option<Turn>)>>,
    /// Running calls and discards, with their lanes.
    calls: FuturesUnordered<BoxFuture<'static, (usize, Landed)>>,
    /// How many of them are calls of the function.
    answering: usize,
    /// The current progress, as last published.
    told: ShardProgress,
    /// The progress that is stored.
    kept: ShardProgress,
    keeping: Option<Keeping>,
    /// Since when there is progress to store.
    unkept: Option<Instant>,
    /// Whether changes were read since progress was last stored.
    has_read: bool,
    delivered_ms: Option<u64>,
    trouble: Option<Trouble>,
}

/// Delivers a shard until the delivery ends. Dropping `_here` tells `triggers` so.
pub(crate) async fn run(node: Feeds, replica: Arc<Replica>, id: TriggerId, shard: ShardKey, _here: Arc<()>) {
    match Delivery::begin(&node, replica, id, shard).await {
        Ok(delivery) => delivery.run().await,
        Err(error) => {
            tracing::debug!(%error, trigger = %id, group = shard.1.0, "could not deliver a shard; will try again");
            tokio::time::sleep(RETRY).await;
        }
    }
    node.delivers(id, shard, None);
}

impl Delivery {
    async fn begin(
        node: &Feeds,
        replica: Arc<Replica>,
        id: TriggerId,
        shard: ShardKey,
    ) -> Result<Self, Error> {
        let term = replica.served_term();
        let Claim { settings, target, revision, mut progress } = claim(node, id, shard).await?;
        let logged = replica.readers.borrow().get(trigger_in(id, shard.0)).cloned();
        // If the trigger was rewound since, the catalog has a newer epoch, and its place counts.
        let logged = logged.filter(|logged| logged.epoch >= progress.epoch);
        if let Some(logged) = logged.and_then(|logged| place_of(&logged)) {
            progress = logged;
        }
        progress.node = Some(node.id());
        if progress.lanes.len() != settings.parallel as usize {
            progress.join_lanes();
        }
        node.delivers(id, shard, Some(&progress));
        let catalog = node.catalog();
        let table = catalog.tables.get(&replica.table).ok_or_else(Error::no_table)?;
        let stream = table.stream(shard.0).ok_or(Error::Trimmed)?;
        let partition = catalog.partitions.get(&shard.1).ok_or_else(Error::no_leader)?;
        let filter = settings.check()?;
        let rules = Rules::new(&settings, table.retention_ms);
        let lanes = lanes(&rules, &progress.lanes, settings.parallel as usize);
        let arn = StreamArn { table: table.name.clone(), stream_ms: shard.0 };
        let id_of_shard = ShardId { created_ms: shard.0, group: shard.1 };
        let caller = Caller::new(id, target, settings, id_of_shard, arn).after(progress.rewinds());
        tracing::info!(trigger = %id, table = %table.label(node.is_encrypted()), group = shard.1.0, epoch = progress.epoch, "delivery started");
        let projection = Projection {
            group: partition.group,
            numbering: catalog.numbering(stream.stream_ms, partition.group),
            view_type: stream.view_type,
            key_schema: table.key_schema.clone(),
        };
        Ok(Self {
            node: node.clone(),
            replica,
            term,
            shard,
            events: Events { filter, projection, stream_arn: caller.stream_arn.clone() },
            caller: Arc::new(caller),
            revision,
            cursor: progress.lanes.iter().map(|lane| lane.next).min().flatten(),
            lanes,
            has_ended: false,
            is_stuck: false,
            reading: None,
            unstored: Vec::new(),
            queued: FuturesUnordered::new(),
            calls: FuturesUnordered::new(),
            answering: 0,
            delivered_ms: progress.delivered_ms,
            trouble: progress.trouble.clone(),
            kept: progress.clone(),
            told: progress,
            keeping: None,
            unkept: None,
            has_read: false,
        })
    }

    async fn run(mut self) {
        let mut catalog = self.node.catalog_changes();
        let mut standing = Standing::Valid;
        loop {
            match self.standing(&catalog.borrow_and_update()) {
                Standing::Void => return,
                Standing::Changed => {
                    standing = Standing::Changed;
                    self.unstored.clear();
                    self.queued.clear();
                }
                Standing::Valid => {}
            }
            if self.term.is_none() || self.replica.served_term() != self.term {
                return;
            }
            let wake_ms = if standing == Standing::Valid { self.advance() } else { None };
            self.tell();
            self.queue_stored();
            let keep = self.keep();
            if self.told.is_done || (standing == Standing::Changed && self.answering == 0) {
                return self.settle().await;
            }
            let wake = wake_ms.map(|at_ms| Instant::now() + self.until(at_ms));
            tokio::select! {
                biased;
                Some((lane, landed)) = self.calls.next() => self.land(lane, landed),
                told = catalog.changed() => if told.is_err() {
                    return;
                },
                Some((due, turn)) = self.queued.next() => self.call(due, turn),
                (asked_ms, page) = finished(&mut self.reading) => {
                    self.reading = None;
                    self.take(asked_ms, page).await;
                }
                kept = finished(&mut self.keeping) => {
                    self.keeping = None;
                    match kept {
                        Ok(kept) => self.kept = kept,
                        Err(error) => self.on_store_failed(&error),
                    }
                }
                () = reached(wake) => {}
                () = reached(keep) => {}
            }
        }
    }

    /// Stores the last progress before the delivery ends, so that the next one continues there.
    async fn settle(mut self) {
        if let Some(Ok(kept)) = OptionFuture::from(self.keeping.take()).await {
            self.kept = kept;
        }
        if self.told == self.kept && !self.told.is_done {
            return;
        }
        // In a later term, another node may have stored newer progress.
        while self.replica.served_term() == self.term {
            let told = self.told.clone();
            let kept = keep(self.node.clone(), self.replica.clone(), self.caller.id, self.shard, told).await;
            let Err(error) = kept else { return };
            tracing::debug!(%error, trigger = %self.caller.id, group = self.shard.1.0, "could not store the last progress");
            if !self.told.is_done {
                return; // what was delivered since progress was last stored is delivered again
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Starts storing the progress, if that is due. Returns when it will be due, if later.
    fn keep(&mut self) -> Option<Instant> {
        if self.keeping.is_some() {
            return None;
        }
        let delay = match self.unstored.is_empty() {
            true => store_delay(&self.kept, &self.told, self.has_read)?,
            false => Duration::ZERO,
        };
        let due = *self.unkept.get_or_insert_with(|| tick(&self.node)) + delay;
        if due > Instant::now() {
            return Some(due);
        }
        (self.unkept, self.has_read) = (None, false);
        let (node, replica, told) = (self.node.clone(), self.replica.clone(), self.told.clone());
        let (id, shard) = (self.caller.id, self.shard);
        let keeping = async move {
            let kept = keep(node, replica, id, shard, told).await;
            if let Err(error) = &kept {
                tracing::debug!(%error, trigger = %id, group = shard.1.0, "could not store progress; will try again");
                tokio::time::sleep(RETRY).await;
            }
            kept
        };
        self.keeping = Some(keeping.boxed());
        None
    }

    fn on_store_failed(&mut self, error: &Error) {
        const FULL: &str = "delivery waits for space: the disk is full, so the next batch cannot be logged";
        self.has_read = true;
        let is_shown = self.trouble.as_ref().is_some_and(|trouble| !trouble.is_over && trouble.error == FULL);
        if matches!(error, Error::DiskFull) && !self.unstored.is_empty() && !is_shown {
            self.trouble = Some(Trouble::new(FULL.to_owned(), self.node.now_ms()));
        }
    }

    fn until(&self, at_ms: u64) -> Duration {
        Duration::from_millis(at_ms.saturating_sub(self.node.certain_ms()).max(1))
    }

    fn standing(&self, catalog: &Catalog) -> Standing {
        let Some(trigger) = catalog.triggers.get(&self.caller.id) else { return Standing::Void };
        match trigger.shards.get(&self.shard) {
            // Also if it was rewound: running calls of its function are awaited.
            _ if trigger.revision != self.revision || !trigger.enabled => Standing::Changed,
            Some(progress) if progress.epoch > self.told.epoch => Standing::Void,
            _ => Standing::Valid,
        }
    }

    /// Runs the next step of every lane, and reads on if there is room. Returns when a lane has more to do, ms since
    /// 1970.
    fn advance(&mut self) -> Option<u64> {
        let waiting = self.lanes.iter().map(Lane::waiting);
        let (count, bytes) =
            waiting.fold((0, 0), |(count, bytes), (more, larger)| (count + more, bytes + larger));
        let count_max =
            2 * self.caller.settings.batch_size as usize * self.lanes.len() + RECORDS_PER_PAGE_MAX;
        let has_room =
            (bytes < WAITING_BYTES_MAX && count < count_max) || self.lanes.iter().any(Lane::wants_more);
        let now_ms = self.node.certain_ms();
        let mut wake_ms: Option<u64> = None;
        for index in 0..self.lanes.len() {
            if !has_room {
                self.lanes[index].hurry();
            }
            match self.lanes[index].step(now_ms) {
                Step::Call(batch) => self.unstored.push(Due { lane: index, batch }),
                Step::Discard(batch, condition, failure) => self.discard(index, batch, condition, failure),
                Step::Wait(Some(until_ms)) => {
                    wake_ms = Some(wake_ms.map_or(until_ms, |wake| wake.min(until_ms)))
                }
                Step::Wait(None) | Step::Done => {}
            }
        }
        if has_room && !self.has_ended && self.reading.is_none() {
            self.read();
        }
        wake_ms
    }

    fn read(&mut self) {
        let request = RecordsRequest {
            group: self.shard.1,
            stream_ms: self.shard.0,
            cursor: self.cursor,
            records_max: RECORDS_PER_PAGE_MAX,
            bytes_max: PAGE_BYTES,
            wait_ms: WAIT_MS,
            consistent: false,
        };
        let (node, replica) = (self.node.clone(), self.replica.clone());
        let pause = if self.is_stuck { STUCK } else { Duration::ZERO };
        let read = async move {
            tokio::time::sleep(pause).await;
            // Taken before the read: if the page is empty, everything written before this time has been read.
            let asked_ms = node.now_ms();
            (asked_ms, node.records_here(&replica, request).await)
        };
        self.reading = Some(read.boxed());
    }

    /// Takes the result of a read.
    async fn take(&mut self, asked_ms: u64, page: Result<Changes, Error>) {
        let page = match page {
            Ok(page) => page,
            Err(Error::Trimmed) => {
                tracing::warn!(trigger = %self.caller.id, group = self.shard.1.0, "records were trimmed before they were delivered");
                let error = "records were older than the stream's retention before they could be delivered"
                    .to_owned();
                self.trouble = Some(Trouble::new(error, self.node.now_ms()));
                self.cursor = None;
                return;
            }
            Err(Error::Internal) => return self.stick("the log could not be read"),
            Err(error) => {
                tracing::debug!(%error, trigger = %self.caller.id, group = self.shard.1.0, "could not read a shard");
                return tokio::time::sleep(RETRY).await;
            }
        };
        // Timestamps never decrease along the log: everything older than the last change has been read, too.
        let drained_ms = page.changes.last().map_or(asked_ms, |change| change.now_ms);
        let now_ms = self.node.certain_ms();
        self.has_read |= !page.changes.is_empty();
        let lanes = self.lanes.len();
        let offer = |key: &[u8], parcel| self.lanes[lane_of(key, lanes)].offer(parcel, now_ms);
        if let Err((place, error)) = self.events.read(page.changes, offer) {
            self.cursor = Some(place);
            self.lanes.iter_mut().for_each(|lane| lane.read_to(place));
            return self
                .stick(&format!("the change at {}/{} does not decode: {error}", place.index, place.ordinal));
        }
        self.is_stuck = false;
        self.lanes.iter_mut().for_each(|lane| lane.drained(drained_ms));
        match page.next {
            Some(next) => {
                self.cursor = Some(next);
                self.lanes.iter_mut().for_each(|lane| lane.read_to(next));
            }
            None => {
                self.has_ended = true;
                self.lanes.iter_mut().for_each(Lane::end);
            }
        }
    }

    /// Blocks delivery at data that cannot be read, and logs that once. Another node may read it when it leads the
    /// partition.
    fn stick(&mut self, why: &str) {
        if !std::mem::replace(&mut self.is_stuck, true) {
            tracing::error!(trigger = %self.caller.id, group = self.shard.1.0, why, "delivery of a shard is blocked");
            let error = format!("delivery is blocked on node {}: {why}", self.node.id());
            self.trouble = Some(Trouble::new(error, self.node.now_ms()));
        }
    }

    /// Lets the batches whose borders are stored wait for a turn.
    fn queue_stored(&mut self) {
        let (stored, current) = (&self.kept.lanes, &self.told.lanes);
        let is_stored =
            |due: &mut Due| stored.get(due.lane).is_some_and(|lane| lane.has_same_batch(&current[due.lane]));
        for due in self.unstored.extract_if(.., is_stored) {
            let (node, limit) = (self.node.clone(), self.caller.limit());
            self.queued.push(async move { (due, turn::take(&node, limit).await) }.boxed());
        }
    }

    fn call(&mut self, Due { lane, batch }: Due, turn: Option<Turn>) {
        let (node, caller) = (self.node.clone(), self.caller.clone());
        let call = async move {
            let (started, records) = (Instant::now(), batch.parcels.len());
            let verdict = caller.call(&node, batch, turn).await;
            node.metrics().trigger_call(started.elapsed(), records, &verdict);
            (lane, Landed::Answered(verdict))
        };
        self.answering += 1;
        self.calls.push(call.boxed());
    }

    /// Sends records that are given up to their destination, and retries until it accepts them.
    fn discard(&mut self, lane: usize, batch: Batch, condition: Condition, failure: Option<Failure>) {
        let (node, caller) = (self.node.clone(), self.caller.clone());
        let request_id =
            TriggerId::random(u128::from(node.random()) << 64 | u128::from(node.random())).to_string();
        let discard = async move {
            let mut pause = Duration::ZERO;
            loop {
                let given_up = GivenUp {
                    batch: &batch,
                    condition,
                    failure: failure.as_ref(),
                    shard: caller.shard,
                    stream: &caller.stream,
                    target: &caller.target,
                    request_id: &request_id,
                    now_ms: node.now_ms(),
                };
                let taken =
                    if batch.parcels.is_empty() { Ok(()) } else { caller.give_up(&node, &given_up).await };
                match taken {
                    Ok(()) => break,
                    Err(error) => {
                        tracing::warn!(error, trigger = %caller.id, "records that were given up are not taken: tried again");
                    }
                }
                pause = (pause * 2).clamp(RETRY, DESTINATION_PAUSE_MAX);
                tokio::time::sleep(pause).await;
            }
            node.metrics().trigger_discarded(batch.parcels.len());
            let (count, name) = (batch.parcels.len(), condition.name());
            tracing::info!(trigger = %caller.id, records = count, condition = name, "gave up delivering records");
            (lane, Landed::Discarded(condition))
        };
        self.calls.push(discard.boxed());
    }

    fn land(&mut self, index: usize, landed: Landed) {
        let now_ms = self.node.certain_ms();
        let lane = &mut self.lanes[index];
        match landed {
            Landed::Answered(verdict) => {
                self.answering -= 1;
                let delivered = matches!(verdict, Verdict::Delivered { .. });
                lane.answered(verdict, now_ms);
                if delivered {
                    self.delivered_ms = Some(now_ms);
                    if let Some(trouble) = &mut self.trouble {
                        (trouble.attempts, trouble.is_over) = (0, true);
                    }
                } else if let Some((attempts, failure)) = lane.trouble() {
                    let error = failure.error.clone();
                    self.trouble = Some(Trouble { attempts, is_over: false, error, at_ms: now_ms });
                }
            }
            Landed::Discarded(condition) => {
                lane.discarded(now_ms);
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
    fn tell(&mut self) {
        let progress = ShardProgress {
            epoch: self.told.epoch,
            node: self.told.node,
            lanes: self.lanes.iter().map(Lane::progress).collect(),
            is_done: self.lanes.iter().all(Lane::is_done),
            oldest_ms: self.lanes.iter().filter_map(Lane::oldest_ms).min(),
            delivered_ms: self.delivered_ms,
            trouble: self.trouble.clone(),
        };
        if progress != self.told {
            self.node.delivers(self.caller.id, self.shard, Some(&progress));
            self.told = progress;
        }
    }
}

/// Creates `count` lanes that continue from the stored progress.
fn lanes(rules: &Rules, kept: &[LaneProgress], count: usize) -> Vec<Lane> {
    let lane = |index: usize| {
        let kept = if kept.len() == count { kept.get(index) } else { kept.first() };
        Lane::new(*rules, kept.cloned().unwrap_or_default())
    };
    (0..count).map(lane).collect()
}

/// The lane of a stored key, chosen by the hash of its partition key.
fn lane_of(stored_key: &[u8], lanes: usize) -> usize {
    let hash = table_and_hash(stored_key).map_or(0, |(_, hash)| hash);
    (hash % lanes as u64) as usize
}

/// The trigger's current settings, and its place in a shard by the catalog. First makes sure that this node's catalog
/// is not outdated.
async fn claim(node: &Feeds, id: TriggerId, shard: ShardKey) -> Result<Claim, Error> {
    let known = || node.catalog().triggers.get(&id).and_then(|trigger| claimed(trigger, shard));
    node.settled().await?;
    if known().is_none() {
        node.catch_up().await?;
    }
    if let Some(known) = known().filter(|_| node.keeps_in_logs()) {
        return Ok(known);
    }
    // The catalog does not list this shard for the trigger yet, or it keeps the progress itself.
    let command = Command::Trigger(TriggerCommand::Claim { id, shard, node: node.id() });
    match node.command(command).await? {
        Outcome::Claimed(claim) => Ok(*claim),
        _ => Err(Error::Internal),
    }
}

/// What the catalog knows of a trigger in a shard; `None` if it does not list the shard for the trigger.
fn claimed(trigger: &Trigger, shard: ShardKey) -> Option<Claim> {
    Some(Claim {
        settings: trigger.settings.clone(),
        target: trigger.target.clone(),
        revision: trigger.revision,
        progress: trigger.shards.get(&shard)?.clone(),
    })
}

/// The start of the current [`STORED_AFTER`] interval, by the clock. All triggers of a partition store their progress in the
/// same rhythm, so that it shares one log entry.
fn tick(node: &Feeds) -> Instant {
    let (now, since) = (Instant::now(), node.certain_ms() % STORED_AFTER.as_millis() as u64);
    now.checked_sub(Duration::from_millis(since)).unwrap_or(now)
}

/// Stores the progress of a trigger. A finished shard is also reported to the catalog, even if the log rejects the
/// progress, so that the partition's next shard can start.
async fn keep(
    node: Feeds,
    replica: Arc<Replica>,
    id: TriggerId,
    shard: ShardKey,
    progress: ShardProgress,
) -> Result<ShardProgress, Error> {
    let in_logs = node.keeps_in_logs();
    if in_logs {
        let kept_now = (trigger_in(id, shard.0), Some(kept(progress.epoch, &progress)));
        let kept = replica.control(Control::Progress(vec![kept_now])).await;
        if !progress.is_done {
            kept?;
        }
    }
    if !in_logs || progress.is_done {
        let report = ProgressReport { id, shard, progress: progress.clone() };
        node.command(Command::Trigger(TriggerCommand::Progress(vec![report]))).await?;
    }
    Ok(progress)
}

/// How soon progress must be stored; `None`: it is not worth a log entry. Passing entries without changes is not:
/// stored progress is such an entry itself, so each would cause the next.
fn store_delay(kept: &ShardProgress, told: &ShardProgress, has_read: bool) -> Option<Duration> {
    let tries = |progress: &ShardProgress| -> Vec<_> {
        progress.lanes.iter().map(|lane| lane.tries.clone()).collect()
    };
    if kept.trouble != told.trouble {
        return Some(Duration::ZERO); // before the batch is tried again
    }
    let has_called =
        (kept.delivered_ms, kept.is_done, tries(kept)) != (told.delivered_ms, told.is_done, tries(told));
    match has_called {
        true => Some(STORED_AFTER),
        false => (has_read && kept != told).then_some(QUIET),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_that_keep_progress_are_not_followed_by_more() {
        let at = |index| LaneProgress::at(Some(Cursor { index, ordinal: 0 }));
        let progress = |index| ShardProgress { lanes: vec![at(index)], ..ShardProgress::default() };
        let (kept, passed_by) = (progress(7), progress(9));
        assert_eq!(store_delay(&kept, &passed_by, false), None);
        assert_eq!(store_delay(&kept, &passed_by, true), Some(QUIET), "there were changes that nobody wants");
        let delivered = ShardProgress { delivered_ms: Some(1), ..progress(9) };
        assert_eq!(store_delay(&kept, &delivered, true), Some(STORED_AFTER));
        let failed = ShardProgress { trouble: Some(Trouble::new("no".to_owned(), 1)), ..progress(7) };
        assert_eq!(store_delay(&kept, &failed, true), Some(Duration::ZERO), "before it is tried again");
    }
}
