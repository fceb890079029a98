//! One replica, and the loop that owns its writes.
//!
//! The loop is `select → apply`: it waits for the next event, then handles it synchronously, except for gathering
//! requests, handing an entry to Raft and yielding within the feed of an index.
//!
//! A leader drains its queue into one entry at a time. Writes that arrive while that entry is in flight
//! form the next one: entries grow with the load, and more writes share the cost of each.
//!
//! Why one entry at a time: an entry may be refused although leadership is not lost (the leader was cut off for longer
//! than its lease), and the next one, evaluated on top of it, might then be accepted. A second entry in flight would
//! also make entries smaller, which costs more CPU per write.

pub(super) mod handle;
pub(super) mod queue;
pub(super) mod repeats;
pub(super) mod reporter;
pub(super) mod rest;
pub(super) mod term;

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use watertable_core::{
    catalog::{Catalog, Report},
    model::{
        HashRange, StreamViewType, format,
        id::{NodeId, Position, TableId},
        limits::{ENTRY_BYTES_MAX, ENTRY_CHANGES_MAX},
    },
    partition::{
        Change, Control, Evaluated, Here, Hidden, Indexes, Indexing, Overlay, Readers, Resized, Step,
        Stepped, Write, entry, evaluate, lock_of, survey, table_range, take_step,
    },
};

use self::{
    handle::{
        ControlReply, InFlight, Replica, Request, Reserved, fail, frees_space, landing, with_more_progress,
    },
    queue::{Queue, Rounds, has_room},
    repeats::{Repeats, Told},
    reporter::{Reporter, report_of},
    term::{Term, knows_indexes},
};
use super::{Error, Metrics, shards::follow::Following};
use crate::{
    log::Log,
    raft::{Group, KnownCalls, Leadership, Outcome, ProposeError, Published},
    runtime::{Environment, reached},
    storage::Items,
};

/// Entries in flight through Raft at once; see the top of this file.
const IN_FLIGHT_MAX: usize = 1;
const _: () = assert!(IN_FLIGHT_MAX == 1, "a refused entry must not have successors");
/// How long writes are evaluated without a break: other tasks of the node have to run, heartbeats among them.
const EVALUATION: Duration = Duration::from_millis(5);

/// What the loop needs from the node.
pub(super) struct Context {
    pub node: NodeId,
    pub environment: Environment,
    pub items: Arc<dyn Items>,
    pub log: Log,
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub reporter: Reporter,
    pub metrics: Arc<Metrics>,
    pub following: Arc<Following>,
    pub rounds: Arc<Rounds>,
}

/// The loop's state.
pub(super) struct ReplicaLoop {
    pub(super) context: Context,
    pub(super) table: TableId,
    pub(super) range: HashRange,
    group: Group,
    leadership: Leadership,
    pub(super) published: watch::Receiver<Published>,
    queue: Queue<Request>,
    serving: Arc<AtomicU64>,
    is_cramped: Arc<AtomicBool>,
    table_changed: Arc<Notify>,
    stop: watch::Receiver<bool>,
    backlog: VecDeque<Request>,
    term: Term,
    pub(super) overlay: Overlay,
    repeats: Repeats,
    readers: watch::Receiver<Readers>,
    in_flight: VecDeque<InFlight>,
    /// The last report to the catalog.
    reported: Option<Report>,
}

/// The next event for the loop.
enum Action {
    /// Requests have come, or something has changed that decides what is due.
    Look,
    Landed(Result<(Position, Outcome), ProposeError>),
    Stop,
}

impl ReplicaLoop {
    /// Returns the loop of a replica, and the handle that others use.
    pub fn new(
        context: Context,
        (table, range): (TableId, HashRange),
        group: Group,
        (published, calls, readers): (watch::Receiver<Published>, KnownCalls, watch::Receiver<Readers>),
    ) -> (Self, Replica) {
        let (queue, queued) = Queue::new(context.rounds.clone());
        let (stop, stopped) = watch::channel(false);
        let (serving, is_cramped) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let replica = Replica {
            table,
            range,
            group: group.clone(),
            published: published.clone(),
            queue,
            rounds: context.rounds.clone(),
            began_at: context.log.state(group.id()).and_then(|state| state.last).map_or(0, |last| last.index),
            serving: serving.clone(),
            calls: calls.clone(),
            readers: readers.clone(),
            sending: Arc::default(),
            is_cramped: is_cramped.clone(),
            is_used: AtomicBool::new(true),
            forwarded: Default::default(),
            table_changed: Arc::default(),
            stop,
        };
        let this = Self {
            leadership: group.leadership(),
            repeats: Repeats::new(group.id(), context.log.clone(), calls),
            readers,
            context,
            table,
            range,
            group,
            published,
            queue: queued,
            serving,
            is_cramped,
            table_changed: replica.table_changed.clone(),
            stop: stopped,
            backlog: VecDeque::new(),
            term: Term::default(),
            overlay: Overlay::default(),
            in_flight: VecDeque::new(),
            reported: None,
        };
        (this, replica)
    }

    /// Runs until the replica is stopped.
    pub async fn run(mut self) {
        loop {
            match self.select().await {
                Action::Stop => break,
                Action::Landed(landed) => self.landed(landed),
                Action::Look => {}
            }
            self.begin_or_end();
            self.step().await;
        }
        self.serving.store(0, Ordering::Release);
    }

    async fn select(&mut self) -> Action {
        let may_propose = self.term.served().is_none() || self.in_flight.len() < IN_FLIGHT_MAX;
        let room = may_propose && has_room(&self.backlog);
        tokio::select! {
            biased;
            _ = self.stop.changed() => Action::Stop,
            landed = landing(&mut self.in_flight) => Action::Landed(landed),
            () = reached(self.term.shard_retry()) => {
                self.term.retry_shard();
                Action::Look
            }
            changed = self.leadership.changed() => if changed { Action::Look } else { Action::Stop },
            // The sender is gone when the member has failed: there is nothing left to wait for.
            told = self.published.changed(), if self.term.served().is_none() => told.map_or(Action::Stop, |()| Action::Look),
            () = self.table_changed.notified() => Action::Look,
            request = self.queue.next(), if room => match request {
                Some(request) => {
                    self.backlog.push_back(request);
                    self.queue.gather(&mut self.backlog).await;
                    Action::Look
                }
                None => Action::Stop,
            },
            // The last evaluation took too long and left some writes.
            () = tokio::task::yield_now(), if may_propose && !self.backlog.is_empty() => Action::Look,
        }
    }

    /// Ends the served term if it is lost, and begins to serve the one that is led.
    fn begin_or_end(&mut self) {
        let led = self.leadership.led_term();
        if self.term.is_over(led) {
            self.lose();
        }
        let begun = self.term.begin(led, &self.published.borrow_and_update());
        if let Some(term) = begun {
            self.overlay.clear();
            self.serving.store(term, Ordering::Release);
            tracing::info!(group = self.group.id().0, term, "leads");
            self.context.following.begun.notify_one();
            self.report();
        }
    }

    /// Leadership is lost or uncertain: nothing more is evaluated in this term.
    fn lose(&mut self) {
        if let Some(term) = self.term.lose() {
            self.serving.store(0, Ordering::Release);
            self.overlay.clear();
            self.repeats.clear();
            tracing::info!(group = self.group.id().0, term, "no longer leads");
        }
    }

    /// Handles an entry of the served term that was not applied.
    fn fell(&mut self, error: ProposeError, shard: bool) {
        tracing::debug!(group = self.group.id().0, %error, shard, "an entry was not applied");
        let sight = (self.leadership.led_term(), self.in_flight.is_empty());
        if self.term.survives(&error, sight, shard, (&self.published.borrow(), Instant::now())) {
            self.overlay.clear();
        } else {
            self.lose();
        }
    }

    /// Handles the result of the oldest entry in flight: it was applied or refused, or that is unknown.
    fn landed(&mut self, landed: Result<(Position, Outcome), ProposeError>) {
        let InFlight { term, answers, controls, shard, flight, .. } =
            self.in_flight.pop_front().expect("only an entry in flight lands");
        match landed {
            Ok((at, _)) => {
                assert!(at.term == term, "an entry evaluated in term {term} is logged at {at}");
                if self.term.served() == Some(term) {
                    self.overlay.applied();
                }
                self.queue.landed(flight);
                self.answer(answers);
                if shard {
                    self.term.shard_applied();
                    self.context.following.begun.notify_one();
                }
                if shard || !controls.is_empty() {
                    self.report();
                }
                for reply in controls {
                    let _ = reply.send(Ok(at.index)); // the caller may have given up
                }
            }
            Err(error) => {
                if self.term.served() == Some(term) {
                    self.fell(error, shard);
                }
                fail(answers, controls, &Error::from(error));
            }
        }
    }

    /// Proposes what is due, or refuses the waiting requests if they cannot be done now.
    async fn step(&mut self) {
        let Some(term) = self.term.served() else { return self.refuse(&Error::no_leader(), |_| false) };
        let waits = !self.backlog.is_empty() && self.in_flight.is_empty();
        if waits && !self.group.holds_lease() && !self.group.read_barrier().await {
            return self.refuse(&Error::no_leader(), |_| false); // it may no longer lead
        }
        if let Some(control) = self.due_shard_control() {
            self.propose_control(term, control, Vec::new(), true).await;
        }
        while self.term.served() == Some(term)
            && self.in_flight.len() < IN_FLIGHT_MAX
            && !self.backlog.is_empty()
        {
            if self.context.log.is_crammed() {
                return self.refuse(&Error::DiskFull, |_| false);
            }
            if self.context.log.is_full() || self.is_cramped.load(Ordering::Acquire) {
                self.refuse(&Error::DiskFull, frees_space);
            }
            match self.backlog.front() {
                Some(Request::Control(..)) => {
                    if let Some(Request::Control(control, reply)) = self.backlog.pop_front()
                        && !reply.is_closed()
                    {
                        let (control, replies) = with_more_progress(control, reply, &mut self.backlog);
                        self.propose_control(term, control, replies, false).await;
                    }
                }
                Some(Request::Survey(_)) => {
                    if let Some(Request::Survey(reply)) = self.backlog.pop_front() {
                        self.propose_survey(term, reply).await;
                    }
                }
                Some(Request::Feed(..)) => {
                    if let Some(Request::Feed(feed, reply)) = self.backlog.pop_front()
                        && !reply.is_closed()
                    {
                        self.propose_feed(term, *feed, reply).await;
                    }
                }
                Some(Request::Write(..) | Request::Step(..)) => {
                    if !self.knows_indexes() {
                        return self.refuse(&Error::no_leader(), |_| true);
                    }
                    if self.is_ahead_of_indexes() {
                        return self.refuse(&Error::Overloaded, |_| true);
                    }
                    self.propose_writes(term).await;
                    if self.in_flight.is_empty() {
                        return tokio::task::yield_now().await; // let other tasks run before the rest
                    }
                }
                None => return,
            }
        }
    }

    /// Refuses the waiting requests, except the control entries that `is_kept` selects.
    fn refuse(&mut self, error: &Error, is_kept: impl Fn(&Control) -> bool) {
        for request in std::mem::take(&mut self.backlog) {
            match request {
                Request::Control(control, reply) if is_kept(&control) => {
                    self.backlog.push_back(Request::Control(control, reply));
                }
                request => request.refuse(error.clone()),
            }
        }
    }

    pub(super) fn stamp(&mut self) -> u64 {
        self.term.stamp(self.context.environment.now_ms())
    }

    /// Evaluates the waiting writes into one entry, and proposes it.
    async fn propose_writes(&mut self, term: u64) {
        let mut encoder = entry::Encoder::new(term, self.stamp());
        let mut answers = Vec::with_capacity(self.backlog.len());
        let wants_old = self.term.view_type.is_some_and(StreamViewType::shows_old);
        // Nothing is in flight, so these are the indexes and the readers at this entry.
        let (indexes, mut has_locks) = {
            let published = self.published.borrow();
            (published.indexing.indexes.clone(), published.locks > 0)
        };
        let mut readers = self.readers.borrow().clone();
        let begun = Instant::now();
        let takes_more =
            |encoder: &entry::Encoder| encoder.len() < ENTRY_CHANGES_MAX && encoder.bytes() < ENTRY_BYTES_MAX;
        while takes_more(&encoder) && begun.elapsed() < EVALUATION {
            let is_due = |request: &mut Request| matches!(request, Request::Write(..) | Request::Step(..));
            match self.backlog.pop_front_if(is_due) {
                Some(Request::Write(write, reply)) => {
                    if reply.is_closed() {
                        continue; // given up: if done now, it might undo what the client has done since
                    }
                    let call = write.call.map(|call| call.id);
                    let logged = encoder.len();
                    let told = match self.told_before(&write, &answers) {
                        Some(told) => told,
                        None if has_locks && self.is_locked(&write.key) => Err(Error::Conflict),
                        None => self.evaluate(&write, (wants_old, &indexes), &mut encoder),
                    };
                    answers.push(Reserved::Write { reply, told, call, is_logged: encoder.len() > logged });
                }
                Some(Request::Step(step, reply)) if !reply.is_closed() => {
                    let here = Here {
                        first_hash: self.range.first,
                        now_ms: self.term.now_ms(),
                        wants_old,
                        has_locks,
                        indexes: &indexes,
                        readers: &readers.clone(),
                    };
                    let result = self.take_step(&step, here, (&mut encoder, &mut readers));
                    has_locks |= matches!(*step, Step::Prepare { .. });
                    answers.push(Reserved::Step(reply, result));
                }
                Some(_) => {}
                None => break,
            }
        }
        self.context.metrics.entry(encoder.len(), encoder.bytes());
        if encoder.is_empty() {
            return self.answer_without_entry(answers);
        }
        self.propose(term, encoder.finish(), answers, Vec::new(), false).await;
    }

    /// Evaluates a write; its change, if any, is added to the entry.
    pub(super) fn evaluate(
        &mut self,
        write: &Write,
        (wants_old, indexes): (bool, &Indexes),
        encoder: &mut entry::Encoder,
    ) -> Told {
        match evaluate(&self.overlay.over(&*self.context.items), write, wants_old, indexes) {
            Ok(Evaluated::Changed { change, answer }) => {
                let resized = self.resized(&change, indexes)?;
                if resized.as_ref().is_some_and(Resized::is_too_large) {
                    return Err(Error::CollectionFull);
                }
                self.resize(resized, encoder);
                encoder.push(&change);
                self.overlay.note(change.key, change.stored);
                Ok(answer)
            }
            Ok(Evaluated::Unchanged { answer }) => Ok(answer),
            Ok(Evaluated::Rejected(rejected)) => Err(rejected.into()),
            Err(error) => Err(Error::internal("a write could not be evaluated", &error)),
        }
    }

    /// Takes a step of a transaction; what it changes is added to the entry.
    fn take_step(
        &mut self,
        step: &Step,
        here: Here<'_>,
        (encoder, readers): (&mut entry::Encoder, &mut Readers),
    ) -> Result<Stepped, Error> {
        let effect = take_step(&self.overlay.over(&*self.context.items), step, here);
        let effect = effect.map_err(|error| Error::internal("a step could not be evaluated", &error))?;
        for (key, value) in &effect.hidden.writes {
            self.overlay.note(key.clone(), value.clone());
        }
        for change in &effect.changes {
            self.overlay.note(change.key.clone(), change.stored.clone());
        }
        for (reader, kept) in &effect.hidden.readers {
            readers.keep(*reader, Some(kept.clone()));
        }
        encoder.push_step(&effect.changes, effect.hidden);
        for change in &effect.changes {
            // The step is in the entry by now, so an error is only logged.
            self.resize(self.resized(change, here.indexes).unwrap_or(None), encoder);
        }
        Ok(effect.result)
    }

    /// What a change does to the size of its item collection.
    fn resized(&self, change: &Change, indexes: &Indexes) -> Result<Option<Resized>, Error> {
        let resized = Resized::by(change, indexes, &self.overlay.over(&*self.context.items));
        let resized =
            resized.map_err(|error| Error::internal("an item collection could not be measured", &error))?;
        Ok(resized.filter(|_| self.context.catalog.borrow().format >= format::COLLECTIONS))
    }

    /// Adds the new size of an item collection to the entry.
    fn resize(&mut self, resized: Option<Resized>, encoder: &mut entry::Encoder) {
        let Some((key, size)) = resized.map(Resized::into_write) else { return };
        self.overlay.note(key.clone(), size.clone());
        encoder.push_step(&[], Hidden { writes: vec![(key, size)], ..Hidden::default() });
    }

    /// Whether a transaction has locked an item.
    fn is_locked(&self, key: &[u8]) -> bool {
        // What cannot be read fails when the write is evaluated.
        lock_of(&self.overlay.over(&*self.context.items), key).is_ok_and(|lock| lock.is_some())
    }

    /// The earlier answer to a repeated write, if there is one: from this entry or from recent ones.
    fn told_before(&self, write: &Write, answers: &[Reserved]) -> Option<Told> {
        let call = write.call?;
        let here = answers.iter().find_map(|reserved| match reserved {
            Reserved::Write { call: known, told, .. } if *known == Some(call.id) => Some(told.clone()),
            Reserved::Write { .. } | Reserved::Step(..) => None,
        });
        here.or_else(|| self.repeats.find(write, self.term.now_ms()))
    }

    /// Sends answers; the state they are based on must be committed.
    fn answer(&mut self, answers: Vec<Reserved>) {
        for reserved in answers {
            if let Reserved::Write { told, call: Some(call), is_logged: false, .. } = &reserved {
                self.repeats.note(*call, told);
            }
            reserved.send(None);
        }
    }

    /// Sends the answers to writes that changed nothing. They wait until the state they are based on is committed and
    /// leadership is certain: the newest entry in flight proves both, or else the lease or a read barrier does.
    fn answer_without_entry(&mut self, answers: Vec<Reserved>) {
        if let Some(newest) = self.in_flight.back_mut() {
            newest.answers.extend(answers);
            return;
        }
        if self.group.holds_lease() {
            return self.answer(answers);
        }
        let group = self.group.clone();
        self.context.reporter.spawn("confirm", async move {
            let confirmed = group.read_barrier().await;
            let error = (!confirmed).then(Error::no_leader);
            answers.into_iter().for_each(|reserved| reserved.send(error.as_ref()));
        });
    }

    pub(super) async fn propose_control(
        &mut self,
        term: u64,
        control: Control,
        replies: Vec<ControlReply>,
        shard: bool,
    ) {
        match &control {
            Control::OpenShard { view_type, .. } => self.term.view_type = Some(*view_type),
            Control::CloseShard { .. } => self.term.view_type = None,
            Control::Trim { .. } | Control::Progress(_) | Control::Indexes(_) | Control::Survey { .. } => {}
        }
        let bytes = entry::encode_control(term, self.stamp(), &control);
        self.propose(term, bytes, Vec::new(), replies, shard).await;
    }

    pub(super) async fn propose(
        &mut self,
        term: u64,
        entry: Bytes,
        answers: Vec<Reserved>,
        controls: Vec<ControlReply>,
        shard: bool,
    ) {
        let flight = self.queue.propose(answers.len());
        self.group.set_steady(flight.is_steady);
        self.overlay.propose();
        match self.group.propose(term, entry).await {
            Ok(proposed) => {
                self.in_flight.push_back(InFlight { term, proposed, answers, controls, shard, flight })
            }
            Err(error) => {
                self.fell(error, shard);
                fail(answers, controls, &Error::from(error));
            }
        }
    }

    /// The next entry needed to make the shards in the log match the catalog.
    fn due_shard_control(&mut self) -> Option<Control> {
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            return None;
        }
        let catalog = self.context.catalog.borrow();
        let here = (self.group.id(), self.range);
        self.term.shard_entry(catalog.tables.get(&self.table)?, here, &self.published.borrow())
    }

    /// Whether the log knows all indexes of the table.
    fn knows_indexes(&self) -> bool {
        let catalog = self.context.catalog.borrow();
        catalog.tables.get(&self.table).is_none_or(|table| knows_indexes(table, &self.published.borrow()))
    }

    /// Whether global indexes are too far behind to take more writes.
    fn is_ahead_of_indexes(&self) -> bool {
        let published = self.published.borrow();
        let applied = published.applied.map_or(0, |applied| applied.index);
        published.indexing.indexes.revision > 0 && self.context.following.lags(self.group.id(), applied)
    }

    /// Reports the leader and the bounds of the shards to the catalog, if they have changed.
    fn report(&mut self) {
        let Some(term) = self.term.served() else { return };
        let report = report_of(self.group.id(), self.context.node, term, &self.published.borrow());
        if self.reported.as_ref() != Some(&report) {
            self.context.reporter.report(report.clone());
            self.reported = Some(report);
        }
    }

    /// Proposes to add the next items that are older than the setting. Nothing is in flight, so they are as they will be
    /// when the entry is applied.
    pub(super) async fn propose_survey(&mut self, term: u64, reply: ControlReply) {
        match self.next_items() {
            Ok(control) => self.propose_control(term, control, vec![reply], false).await,
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    fn next_items(&self) -> Result<Control, Error> {
        let Indexing { indexes, surveyed, .. } = self.published.borrow().indexing.clone();
        let gone = || Error::Unavailable("items do not expire any more".to_owned());
        let expiry = indexes.expiry.ok_or_else(gone)?;
        survey(&*self.context.items, table_range(self.table, self.range), &expiry, surveyed)
            .map_err(|error| Error::internal("items could not be read", &error))
    }
}
