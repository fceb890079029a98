//! One replica of a partition, and the loop that owns its writes.
//!
//! The path of a write: [`Replica::write`] queues it. The loop batches it with other writes (`queue`), evaluates them
//! into one log entry (`evaluation`), and proposes that to the Raft [`Group`]. Once the entry is committed and applied, the loop sends
//! the responses.

pub(super) mod dedup;
pub(crate) mod deletion;
pub(super) mod era;
mod evaluation;
pub(super) mod freshness;
mod habit;
pub(super) mod handle;
pub(super) mod queue;
pub(super) mod reporter;
pub(super) mod rest;
pub(super) mod term;
mod throttle;
mod vectors;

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
    catalog::{Catalog, LeaderReport},
    model::misdated::MisdatedSpan,
    model::{
        HashRange,
        id::{NodeId, Position, TableId},
    },
    partition::{Checkpoints, Control, IndexState, Overlay, backfill_expiry, entry, table_range},
};
use watertable_log::Log;
use watertable_raft::{Group, Leadership, PartitionState, PendingProposal, ProposeError, SharedCalls};
use watertable_runtime::{Clock, Environment, Tasks, reached};
use watertable_storage::Items;

use self::{
    dedup::{Deduplicator, EntryCache, InheritedCalls},
    handle::{ControlReply, PendingResponse, Replica, ReplicaRequest, SealRequest},
    queue::{BatchGuard, Queue, WriteBatcher, has_capacity},
    reporter::{Reporter, leader_report},
    term::{Term, has_logged_indexes, shard_change},
    throttle::{EntryTimes, Limits, SLOW_ENTRY},
};
use super::{Error, Metrics, Starvation, shards::follow::IndexFeeds};

/// The responses to an entry are sent in parts of at least so many, and in at most so many parts.
const RESPONSES_PER_PART: usize = 16;
const RESPONSE_PARTS_MAX: usize = 8;

/// What the loop needs from the node.
pub(super) struct Context {
    pub node: NodeId,
    pub environment: Environment,
    pub clock: Clock,
    pub items: Arc<dyn Items>,
    pub log: Log,
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub catalog_wait: era::CatalogWait,
    pub tasks: Tasks,
    pub reporter: Reporter,
    pub metrics: Arc<Metrics>,
    pub index_feeds: Arc<IndexFeeds>,
    pub starvation: Starvation,
    pub batcher: Arc<WriteBatcher>,
}

/// A partition, and the views of its state that its state machine keeps up to date.
pub(super) struct PartitionView {
    pub table: TableId,
    pub range: HashRange,
    /// See [`Placement::fence`](watertable_core::catalog::Placement::fence).
    pub fence: Option<Position>,
    /// See [`Partition::format`](watertable_core::catalog::Partition::format).
    pub format: u8,
    pub state: watch::Receiver<PartitionState>,
    pub calls: SharedCalls,
    pub readers: watch::Receiver<Checkpoints>,
}

/// The task that owns the writes of a replica. It waits for an event, handles it, and then proposes the next entry.
///
/// Invariants:
/// - At most one entry is in flight, and writes are evaluated only while none is. Raft may refuse an entry without a
///   change of leader (the lease had expired), and then accept the next one, which was evaluated on top of it. Writes
///   that arrive meanwhile form the next entry, so entries grow with the load.
/// - A response is sent only once the state that it is based on is committed, and leadership is confirmed.
/// - `overlay` holds the changes that are evaluated but not applied yet. It is cleared if their entry fails.
pub(super) struct ReplicaLoop {
    context: Context,
    table: TableId,
    range: HashRange,
    format: u8,
    is_draining: Arc<AtomicBool>,
    fenced_until_ms: Arc<AtomicU64>,
    group: Group,
    leadership: Leadership,
    pub(super) state: watch::Receiver<PartitionState>,
    queue: Queue<ReplicaRequest>,
    served_term: Arc<AtomicU64>,
    is_quorum_disk_full: Arc<AtomicBool>,
    has_failed_on_damage: Arc<AtomicBool>,
    table_changed: Arc<Notify>,
    stop: watch::Receiver<bool>,
    /// Requests taken from the queue, but not evaluated yet.
    backlog: VecDeque<ReplicaRequest>,
    term: Term,
    /// The [salt](entry::Changes::salt) of its entries. A recovery starts a new loop, so one loop never has two changes
    /// committed at the same place.
    salt: u64,
    pub(super) overlay: Overlay,
    dedup: Deduplicator,
    readers: watch::Receiver<Checkpoints>,
    in_flight: Option<InFlight>,
    entry_times: EntryTimes,
    last_report: Option<LeaderReport>,
}

/// A proposed entry, and the requests that wait for it.
struct InFlight {
    term: u64,
    proposed: Instant,
    proposal: PendingProposal,
    responses: Vec<PendingResponse>,
    controls: Vec<ControlReply>,
    /// Whether the entry brings the shards or indexes in line with the catalog.
    is_schema_change: bool,
    batch: BatchGuard,
}

enum Event {
    /// Requests have arrived, or the leadership, the applied state or the table has changed.
    Changed,
    /// The entry in flight was applied at this position, or has failed.
    ProposalResult(Result<Position, ProposeError>),
    /// The entry in flight takes long.
    SlowEntry,
    Stop,
}

impl ReplicaLoop {
    /// Returns the loop of a replica, and the handle that others use.
    pub(crate) fn new(context: Context, partition: PartitionView, group: Group) -> (Self, Replica) {
        let PartitionView { table, range, fence, format, state: published, calls, readers } = partition;
        let (queue, receiver) = Queue::new(context.batcher.clone());
        let (stop, stopped) = watch::channel(false);
        let (served_term, is_cramped) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let last = context.log.state(group.id()).and_then(|state| state.last);
        let replica = Replica {
            table,
            range,
            group: group.clone(),
            state: published.clone(),
            queue,
            batcher: context.batcher.clone(),
            metrics: context.metrics.clone(),
            load: Default::default(),
            last_index_at_start: last.into_iter().chain(fence).map(|at| at.index).max().unwrap_or(0),
            served_term: served_term.clone(),
            calls: calls.clone(),
            inherited_calls: InheritedCalls::default(),
            is_draining: Arc::default(),
            fenced_until_ms: Arc::default(),
            readers: readers.clone(),
            snapshots_in_transfer: Arc::default(),
            is_quorum_disk_full: is_cramped.clone(),
            has_failed_on_damage: Arc::default(),
            is_used: AtomicBool::new(true),
            freshness: Default::default(),
            table_changed: Arc::default(),
            stop,
        };
        let salt = (context.environment.random)();
        let this = Self {
            leadership: group.leadership(),
            dedup: Deduplicator::new(
                context.log.clone(),
                (group.id(), calls),
                replica.inherited_calls.clone(),
            ),
            format,
            is_draining: replica.is_draining.clone(),
            fenced_until_ms: replica.fenced_until_ms.clone(),
            readers,
            context,
            table,
            range,
            group,
            state: published,
            queue: receiver,
            served_term,
            is_quorum_disk_full: is_cramped,
            has_failed_on_damage: replica.has_failed_on_damage.clone(),
            table_changed: replica.table_changed.clone(),
            stop: stopped,
            backlog: VecDeque::new(),
            term: Term::default(),
            salt,
            overlay: Overlay::default(),
            in_flight: None,
            entry_times: EntryTimes::default(),
            last_report: None,
        };
        (this, replica)
    }

    /// Runs until the replica is stopped.
    pub(crate) async fn run(mut self) {
        loop {
            match self.select().await {
                Event::Stop => break,
                Event::ProposalResult(result) => self.on_proposal_result(result),
                // The writes behind it would wait without a limit, and end as unknown.
                Event::SlowEntry if !self.group.reaches_quorum() => self.refuse_queued(no_quorum),
                Event::SlowEntry if self.context.items.is_behind() => self.throttle_writes(Duration::ZERO),
                Event::SlowEntry => {
                    let next_check = Instant::now() + SLOW_ENTRY;
                    self.throttle(|request| request.is_due_by(next_check));
                }
                Event::Changed => {}
            }
            self.update_term();
            self.process_backlog().await;
        }
        self.served_term.store(0, Ordering::Release);
    }

    async fn select(&mut self) -> Event {
        let may_propose = self.term.served().is_none() || self.in_flight.is_none();
        let takes_requests = may_propose && has_capacity(&self.backlog);
        tokio::select! {
            biased;
            _ = self.stop.changed() => Event::Stop,
            result = proposal_result(&mut self.in_flight) => Event::ProposalResult(result),
            () = reached(self.term.retry_at()) => {
                self.term.on_retry_due();
                Event::Changed
            }
            changed = self.leadership.changed() => if changed { Event::Changed } else { Event::Stop },
            // The sender is gone when the member has failed: there is nothing left to wait for.
            changed = self.state.changed(), if self.term.served().is_none() => {
                changed.map_or(Event::Stop, |()| Event::Changed)
            }
            () = self.table_changed.notified() => Event::Changed,
            () = tokio::time::sleep(SLOW_ENTRY), if !may_propose => Event::SlowEntry,
            request = self.queue.next(), if takes_requests => match request {
                Some(request) => {
                    self.backlog.push_back(request);
                    self.queue.gather(&mut self.backlog).await;
                    Event::Changed
                }
                None => Event::Stop,
            },
            // The last evaluation ran out of time and left some writes.
            () = tokio::task::yield_now(), if may_propose && !self.backlog.is_empty() => Event::Changed,
        }
    }

    /// Ends the served term if leadership is lost, and starts serving a term that this replica has won.
    fn update_term(&mut self) {
        let led_term = self.leadership.led_term();
        if self.term.is_over(led_term) {
            self.end_term();
        }
        let started = self.term.begin(led_term, &self.state.borrow_and_update());
        if let Some(term) = started {
            self.overlay.clear();
            self.served_term.store(term, Ordering::Release);
            tracing::info!(group = self.group.id().0, term, "became the leader");
            self.notify_index_feeds();
            self.report();
        }
    }

    /// Stops serving the term, because leadership is lost or uncertain.
    fn end_term(&mut self) {
        if let Some(term) = self.term.end() {
            self.served_term.store(0, Ordering::Release);
            self.overlay.clear();
            self.dedup.clear();
            tracing::info!(group = self.group.id().0, term, "stopped leading");
        }
    }

    /// Handles an entry of the served term that was not applied.
    fn on_proposal_failed(&mut self, error: ProposeError, is_schema_change: bool) {
        tracing::debug!(group = self.group.id().0, %error, is_schema_change, "an entry was not applied");
        if self.term.continues_after(error, self.leadership.led_term()) {
            self.term.on_refused(is_schema_change, &self.state.borrow(), Instant::now());
            self.overlay.clear();
        } else {
            self.end_term();
        }
    }

    fn on_proposal_result(&mut self, result: Result<Position, ProposeError>) {
        let InFlight { term, proposed, responses, controls, is_schema_change, batch, .. } =
            self.in_flight.take().expect("only an entry in flight has a result");
        let is_served = self.term.served() == Some(term);
        let at = match result {
            Ok(at) => at,
            Err(error) => {
                if is_served {
                    self.on_proposal_failed(error, is_schema_change);
                }
                return fail_all(responses, controls, &error.into());
            }
        };
        assert!(at.term == term, "an entry evaluated in term {term} is logged at {at}");
        if is_served {
            self.overlay.on_applied();
        }
        self.entry_times.record(proposed.elapsed());
        self.queue.on_applied(batch);
        self.respond(responses);
        if is_schema_change {
            self.term.on_schema_change_applied();
            self.notify_index_feeds();
        }
        if is_schema_change || !controls.is_empty() {
            self.report();
        }
        for reply in controls {
            let _ = reply.send(Ok(at.index)); // the caller may have given up
        }
    }

    /// Proposes the next entry, or refuses the waiting requests if they cannot be executed now.
    async fn process_backlog(&mut self) {
        let Some(term) = self.term.served() else { return self.refuse(not_leader, |_| false) };
        if self.in_flight.is_some() {
            return;
        }
        if !self.backlog.is_empty() && !self.group.read_barrier().await {
            return self.refuse(no_quorum, |_| false);
        }
        if self.needs_era() {
            return self.propose_era(term).await;
        }
        if self.state.borrow().sealed.is_some() {
            self.refuse_after_seal();
        } else if let Some(control) = self.next_schema_change() {
            self.propose_control(term, control, Vec::new(), true).await;
        }
        while self.term.served() == Some(term) && self.in_flight.is_none() && !self.backlog.is_empty() {
            if self.context.log.is_crammed() {
                let error = self.full_disk_error();
                return self.refuse(|| error.clone(), |_| false);
            }
            if self.context.log.is_full() || self.is_quorum_disk_full.load(Ordering::Acquire) {
                let error = self.full_disk_error();
                self.refuse(|| error.clone(), frees_space);
            }
            if self.backlog.front().is_some_and(ReplicaRequest::is_write) {
                if !self.has_logged_indexes() {
                    let cause = "the partition has not logged the table's new indexes yet";
                    return self.refuse(|| Error::Unavailable(cause.to_owned()), |_| true);
                }
                if self.is_between_streams() {
                    let cause = "the partition has not opened the table's new stream yet";
                    return self.refuse(|| Error::Unavailable(cause.to_owned()), |_| true);
                }
                if self.are_indexes_lagging() {
                    let metrics = self.context.metrics.clone();
                    return self.refuse(|| metrics.throttle(), |_| true);
                }
                let was_full = !has_capacity(&self.backlog);
                let limits = Limits::new(self.context.items.is_behind(), self.entry_times.last);
                self.propose_writes(term, limits.entry_bytes).await;
                if was_full || self.backlog.front().is_some_and(ReplicaRequest::is_write) {
                    self.throttle_writes(limits.age);
                }
                if self.in_flight.is_none() {
                    return tokio::task::yield_now().await; // let other tasks run before the remaining writes
                }
                continue;
            }
            match self.backlog.pop_front() {
                Some(ReplicaRequest::Control(control, reply)) if !reply.is_closed() => {
                    let (control, replies) = merge_progress(control, reply, &mut self.backlog);
                    self.propose_control(term, control, replies, false).await;
                }
                Some(ReplicaRequest::Feed(feed, reply)) if !reply.is_closed() => {
                    self.propose_feed(term, *feed, reply).await;
                }
                Some(ReplicaRequest::Fill(fill, reply)) if !reply.is_closed() => {
                    Box::pin(self.propose_fill(term, fill, reply)).await;
                }
                Some(ReplicaRequest::BackfillExpiry(reply)) => {
                    self.propose_expiry_backfill(term, reply).await
                }
                Some(ReplicaRequest::VectorStep(reply)) => {
                    Box::pin(self.propose_vector_step(term, reply)).await
                }
                Some(ReplicaRequest::Seal(request, reply)) => self.propose_seal(term, request, reply).await,
                _ => {} // cancelled by the caller, or all were refused
            }
        }
    }

    /// Refuses the waiting requests, except the control entries that `is_exempt` selects.
    fn refuse(&mut self, error: impl Fn() -> Error, is_exempt: fn(&Control) -> bool) {
        for request in std::mem::take(&mut self.backlog) {
            if matches!(&request, ReplicaRequest::Control(control, _) if is_exempt(control)) {
                self.backlog.push_back(request);
            } else {
                request.refuse(error());
            }
        }
    }

    /// Refuses all requests that are not evaluated yet.
    fn refuse_queued(&mut self, error: fn() -> Error) {
        self.queue.drain(&mut self.backlog);
        while !self.backlog.is_empty() {
            self.refuse(error, |_| false);
            self.queue.drain(&mut self.backlog);
        }
    }

    /// Refuses the writes that have waited for at least this long.
    fn throttle_writes(&mut self, age: Duration) {
        let Some(latest) = Instant::now().checked_sub(age) else { return };
        self.throttle(|request| request.is_load_since(latest));
    }

    fn throttle(&mut self, is_refused: impl Fn(&ReplicaRequest) -> bool) {
        let mut cache = EntryCache::default();
        loop {
            self.queue.drain(&mut self.backlog);
            if !self.backlog.iter().any(&is_refused) {
                return;
            }
            for request in std::mem::take(&mut self.backlog) {
                if is_refused(&request) {
                    self.shed(request, &mut cache);
                } else {
                    self.backlog.push_back(request);
                }
            }
        }
    }

    /// Refuses a request as throttled. The retry of an applied write gets its response instead, or it would end as unknown.
    fn shed(&self, request: ReplicaRequest, cache: &mut EntryCache) {
        let throttled = || self.context.metrics.throttle();
        let ReplicaRequest::Write(write, reply, _) = request else { return request.refuse(throttled()) };
        let applied = self.state.borrow().applied.map_or(0, |applied| applied.index);
        let result = self.dedup.find_applied(&write, applied, cache).unwrap_or_else(|| Err(throttled()));
        let _ = reply.send(result); // the caller may have given up
    }

    /// Refuses the waiting requests that a sealed partition does not take.
    fn refuse_after_seal(&mut self) {
        for request in std::mem::take(&mut self.backlog) {
            match request {
                ReplicaRequest::Control(ref control, _) if control.may_follow_seal() => {
                    self.backlog.push_back(request)
                }
                ReplicaRequest::Feed(..) | ReplicaRequest::Fill(..) => request.refuse(Error::Moved),
                _ => request.refuse(Error::splitting()),
            }
        }
    }

    /// Proposes the seal. No entry is in flight, so the state that is checked here is the one that is sealed.
    async fn propose_seal(&mut self, term: u64, request: SealRequest, reply: ControlReply) {
        let (locks, revision) = {
            let state = self.state.borrow();
            (state.locks, state.indexing.indexes.revision)
        };
        match request.ready_in {
            Some(ready_in) if ready_in != (term, revision) => {
                drop(
                    reply.send(Err(Error::unavailable("the partition has changed since it was found ready"))),
                );
            }
            Some(_) if locks > 0 => drop(reply.send(Err(Error::Conflict))),
            _ => self.propose_control(term, Control::Split { cuts: request.cuts }, vec![reply], false).await,
        }
    }

    /// The timestamp for the next entry.
    pub(super) fn next_timestamp(&mut self) -> u64 {
        self.term.stamp(self.context.environment.now_ms())
    }

    /// Sends responses. The state that they are based on must be committed.
    fn respond(&mut self, responses: Vec<PendingResponse>) {
        for response in &responses {
            if let PendingResponse::Write { result, call: Some(call), is_logged: false, .. } = response {
                self.dedup.record(*call, result);
            }
        }
        if responses.len() <= RESPONSES_PER_PART {
            responses.into_iter().for_each(PendingResponse::send);
        } else {
            self.context.tasks.spawn("respond", send_in_parts(responses));
        }
    }

    /// Responds to writes that changed nothing. No entry confirms this node's leadership for them, so the lease or a
    /// read barrier must.
    fn respond_without_entry(&mut self, responses: Vec<PendingResponse>) {
        if self.group.holds_lease() {
            return self.respond(responses);
        }
        let group = self.group.clone();
        self.context.tasks.spawn("confirm", async move {
            if group.read_barrier().await {
                responses.into_iter().for_each(PendingResponse::send);
            } else {
                fail_all(responses, Vec::new(), &no_quorum());
            }
        });
    }

    async fn propose_control(
        &mut self,
        term: u64,
        control: Control,
        replies: Vec<ControlReply>,
        is_schema_change: bool,
    ) {
        match &control {
            Control::OpenShard { view_type, .. } => self.term.view_type = Some(*view_type),
            Control::CloseShard { .. } => self.term.view_type = None,
            Control::Stamp { at_least_ms } => drop(self.term.stamp(*at_least_ms)),
            _ => {}
        }
        let bytes = entry::encode_control(term, self.next_timestamp(), &control);
        self.propose(term, bytes, Vec::new(), replies, is_schema_change).await;
    }

    /// Proposes an entry that was evaluated in `term`. The requests get their responses once it is applied.
    pub(super) async fn propose(
        &mut self,
        term: u64,
        entry: Bytes,
        responses: Vec<PendingResponse>,
        controls: Vec<ControlReply>,
        is_schema_change: bool,
    ) {
        let batch = self.queue.on_proposed(responses.len());
        self.overlay.propose();
        let entry = entry::compress(entry);
        let proposed = Instant::now();
        match self.group.propose(term, entry).await {
            Ok(proposal) => {
                self.in_flight =
                    Some(InFlight { term, proposed, proposal, responses, controls, is_schema_change, batch });
            }
            Err(error) => {
                self.on_proposal_failed(error, is_schema_change);
                fail_all(responses, controls, &error.into());
            }
        }
    }

    fn next_schema_change(&mut self) -> Option<Control> {
        let catalog = self.context.catalog.borrow();
        let group = self.group.id();
        let table = catalog.tables.get(&self.table)?;
        let state = self.state.borrow();
        // After a recovery, the catalog may know of a split that this log lacks. All but its shards is left to the children.
        if catalog.partitions.get(&group)?.is_split() {
            let entry = shard_change(table, &state, |stream| stream.shards.contains_key(&group))?;
            return self.term.begin_schema_change(entry);
        }
        if let Some(entry) = table.deleted_ms.and_then(|_| deletion::due_entry(&catalog, group, &state)) {
            return self.term.begin_schema_change(entry);
        }
        if let Some(entry) = self.term.next_schema_change(table, self.range, &state) {
            return Some(entry);
        }
        // Only the records of streams are selected by their times.
        let may_note = state.open_shard().is_some();
        let span = MisdatedSpan::beginning(self.context.environment.now_ms(), state.now_ms)?;
        let is_due = may_note && !state.misdated.covers(span) && !self.context.log.is_full();
        self.term.begin_schema_change(is_due.then_some(Control::Misdated(span))?)
    }

    fn is_fenced(&self) -> bool {
        let until_ms = self.fenced_until_ms.load(Ordering::Acquire);
        until_ms > 0 && self.context.environment.now_ms() < until_ms
    }

    fn is_table_deleted(&self) -> bool {
        deletion::is_deleted(&self.context.catalog.borrow(), self.table, &self.state.borrow())
    }

    /// Whether the shard of a replaced stream is closed, and the next one is not open. A change would be in neither.
    fn is_between_streams(&self) -> bool {
        let state = self.state.borrow();
        if state.open_shard().is_some() || state.newest_stream_ms == 0 {
            return false;
        }
        let catalog = self.context.catalog.borrow();
        catalog.tables.get(&self.table).is_some_and(|table| table.is_replaced(state.newest_stream_ms))
    }

    fn has_logged_indexes(&self) -> bool {
        let catalog = self.context.catalog.borrow();
        let table = catalog.tables.get(&self.table);
        table.is_none_or(|table| has_logged_indexes(table, &self.state.borrow()))
    }

    /// Has the global indexes fed from here, if there are any: looking for them takes a walk over all replicas.
    fn notify_index_feeds(&self) {
        if self.state.borrow().indexing.indexes.global().next().is_some() {
            self.context.index_feeds.indexes_changed.notify_one();
        }
    }

    /// The error for a write while the log is full. The log also counts as full while a damaged store takes no writes.
    fn full_disk_error(&self) -> Error {
        if self.context.starvation.explains_full_log() {
            Error::Damaged.or_unavailable()
        } else {
            Error::DiskFull
        }
    }

    /// Whether global indexes are too far behind to take more writes.
    pub(super) fn are_indexes_lagging(&self) -> bool {
        let published = self.state.borrow();
        let applied = published.applied.map_or(0, |applied| applied.index);
        published.indexing.indexes.revision > 0 && self.context.index_feeds.lags(self.group.id(), applied)
    }

    /// Reports the leader and the bounds of the shards to the catalog, if they have changed.
    fn report(&mut self) {
        let Some(term) = self.term.served() else { return };
        let report = leader_report(self.group.id(), self.context.node, term, &self.state.borrow());
        if self.last_report.as_ref() != Some(&report) {
            self.context.reporter.report(report.clone());
            self.last_report = Some(report);
        }
    }

    /// Proposes expiry keys for the next items that were written before time to live was enabled. No entry is in
    /// flight, so the items cannot change before this one is applied.
    async fn propose_expiry_backfill(&mut self, term: u64, reply: ControlReply) {
        match self.next_expiry_backfill() {
            Ok(control) => self.propose_control(term, control, vec![reply], false).await,
            Err(error) => drop(reply.send(Err(error))),
        }
    }

    fn next_expiry_backfill(&self) -> Result<Control, Error> {
        let IndexState { indexes, expiry_backfill: surveyed, .. } = self.state.borrow().indexing.clone();
        let expiry =
            indexes.expiry.ok_or_else(|| Error::Unavailable("time to live has been disabled".to_owned()))?;
        backfill_expiry(&*self.context.items, table_range(self.table, self.range), &expiry, surveyed)
            .map_err(|error| Error::internal("could not read items", &error))
    }
}

/// Lets the connections write after each part, so that clients work on the first responses while this node encodes the others.
/// With all in one write, each would be idle while the other works.
async fn send_in_parts(responses: Vec<PendingResponse>) {
    let part = RESPONSES_PER_PART.max(responses.len().div_ceil(RESPONSE_PARTS_MAX));
    for (count, response) in (1..).zip(responses) {
        response.send();
        if count % part == 0 {
            tokio::task::yield_now().await;
        }
    }
}

/// Waits for the result of the entry in flight; forever if there is none.
async fn proposal_result(in_flight: &mut Option<InFlight>) -> Result<Position, ProposeError> {
    match in_flight {
        Some(entry) => entry.proposal.applied().await,
        None => std::future::pending().await,
    }
}

/// Merges consecutive checkpoint updates from the front of the backlog into one entry.
fn merge_progress(
    mut control: Control,
    reply: ControlReply,
    backlog: &mut VecDeque<ReplicaRequest>,
) -> (Control, Vec<ControlReply>) {
    let mut replies = vec![reply];
    if let Control::Progress(progress) = &mut control {
        let is_progress = |request: &mut ReplicaRequest| {
            matches!(request, ReplicaRequest::Control(Control::Progress(_), _))
        };
        while let Some(ReplicaRequest::Control(Control::Progress(more), reply)) =
            backlog.pop_front_if(is_progress)
        {
            progress.extend(more);
            replies.push(reply);
        }
    }
    (control, replies)
}

/// Whether a full disk still accepts a control entry: trimming frees space, and so do shards that end.
fn frees_space(control: &Control) -> bool {
    match control {
        Control::Trim { .. }
        | Control::Expire(_)
        | Control::Offload(_)
        | Control::DeleteTable { .. }
        | Control::OpenShard { .. }
        | Control::CloseShard { .. } => true,
        Control::Progress(_)
        | Control::Indexes(_)
        | Control::BackfillExpiry { .. }
        | Control::Era(_)
        | Control::Vectors(_)
        | Control::Due(_)
        | Control::Digest { .. }
        | Control::Misdated(_)
        | Control::KnownCheckpoints { .. } => false,
        Control::Split { .. } | Control::Recount(_) | Control::Rollover | Control::Stamp { .. } => false,
    }
}

fn fail_all(responses: Vec<PendingResponse>, controls: Vec<ControlReply>, error: &Error) {
    responses.into_iter().for_each(|response| response.fail(error.clone()));
    controls.into_iter().for_each(|reply| drop(reply.send(Err(error.clone()))));
}

fn not_leader() -> Error {
    Error::Unavailable("this replica does not lead the partition".to_owned())
}

fn no_quorum() -> Error {
    Error::Unavailable("the partition's leader could not reach a quorum".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_accepts_entries_that_free_space() {
        assert!(frees_space(&Control::Trim { index: 7, changes_end: None, before_ms: None }));
        assert!(frees_space(&Control::CloseShard { stream_ms: 7 }));
        assert!(!frees_space(&Control::Progress(Vec::new())));
    }
}
