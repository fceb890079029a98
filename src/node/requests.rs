//! Requests to a replica: the bounded queue to its loop (`replica`), the handle by which the rest of the node reaches it,
//! and the entries in flight that requests wait for.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::{Instant, timeout_at},
};

use super::{Error, repeats::Told};
use crate::{
    model::{
        HashRange,
        id::{CallId, NodeId, Position, TableId},
    },
    partition::{Control, Feed, Readers, Step, Stepped, Write},
    raft::{Group, KnownCalls, Outcome, ProposeError, Proposed, Published},
};

/// Requests that may wait for a replica; further writes are refused.
const QUEUE_WRITES_MAX: usize = 4096;

/// Requests taken from the queue at once.
const DRAIN_MAX: usize = 512;
/// A partition is busy if it has this many writers: requests answered by its last entry, or waiting for the next.
const BUSY_WRITERS_MIN: usize = 8;
/// A busy partition waits for at most this many requests.
const GATHER_REQUESTS_MAX: usize = 64;
/// It waits for as long as its last entry took, but at most for this long.
const GATHER_MAX: Duration = Duration::from_millis(10);
/// A partition is under steady load after this many busy entries; each other entry takes one back. A client that writes a
/// few batches and reads them back does not get there.
const STEADY_ENTRIES: u32 = 16;
/// A longer pause between two entries ends steady load.
const STEADY_PAUSE_MAX: Duration = Duration::from_millis(25);

/// A request to a replica's loop.
pub(super) enum Request {
    /// Evaluate a write, and log its change.
    Write(Box<Write>, Reply),
    /// Take a step of a transaction.
    Step(Box<Step>, StepReply),
    /// Log a control entry.
    Control(Control, ControlReply),
    /// Log changes of a global index.
    Feed(Box<Feed>, ControlReply),
    /// Log when the next older items expire.
    Survey(ControlReply),
}

/// A replica on this node.
pub(crate) struct Replica {
    pub table: TableId,
    pub range: HashRange,
    pub group: Group,
    pub published: watch::Receiver<Published>,
    pub(super) queue: mpsc::Sender<Request>,
    /// The last index of the log when the replica started.
    pub(super) began_at: u64,
    /// The term in which this replica leads and has begun to serve; 0: none.
    pub(super) serving: Arc<AtomicU64>,
    /// The calls whose writes were applied recently.
    pub calls: KnownCalls,
    /// The progress of the readers of its shards.
    pub readers: watch::Receiver<Readers>,
    /// Number of snapshots being sent from here; while there are any, the log is not cut.
    pub sending: Arc<AtomicU64>,
    /// Whether full disks leave the group without a majority. A write might then be neither done nor refused, and hold
    /// up the entry that makes room.
    pub is_cramped: Arc<AtomicBool>,
    /// Whether the replica was needed since `rest` last checked.
    pub is_used: AtomicBool,
    /// Tells the loop that its table has changed in the catalog.
    pub(super) table_changed: Arc<Notify>,
    pub stop: watch::Sender<bool>,
}

impl Replica {
    /// Whether this replica leads and has applied all entries of earlier terms.
    pub fn serves(&self) -> bool {
        self.served_term().is_some()
    }

    /// The term in which this replica [serves](Self::serves).
    pub fn served_term(&self) -> Option<u64> {
        Some(self.serving.load(Ordering::Acquire)).filter(|term| *term != 0)
    }

    /// Whether this replica has applied what its log held when it started. Before that, its items and records are older
    /// than those it showed before the restart.
    pub fn is_level(&self) -> bool {
        self.published.borrow().applied.is_some_and(|applied| applied.index >= self.began_at)
    }

    /// Returns once this replica has applied everything it now knows to be committed. Other replicas may commit and
    /// show an entry before the disk here has written it. `false`: the replica has stopped.
    pub async fn applies_committed(&self) -> bool {
        let committed = self.group.committed_index();
        let mut published = self.published.clone();
        let applied = published.wait_for(|state| state.applied.map(|at| at.index) >= committed).await;
        applied.is_ok()
    }

    /// Stops the replica. Returns once its state machine is gone. That is a moment after the group has stopped: the
    /// state machine waits until the entries it was given are durable, and applies them.
    pub async fn end(&self) {
        self.stop.send_replace(true);
        self.group.stop().await;
        let mut published = self.published.clone();
        while published.changed().await.is_ok() {}
    }

    /// The leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.group.leadership().leader()
    }

    /// Queues a write, or refuses it if the queue is full. Dropping the receiver gives the write up: it is not done if
    /// it has not been evaluated yet.
    pub fn write(&self, write: Write) -> Result<oneshot::Receiver<Told>, Error> {
        let (reply, answer) = oneshot::channel();
        match self.queue.try_send(Request::Write(Box::new(write), reply)) {
            Ok(()) => Ok(answer),
            Err(mpsc::error::TrySendError::Full(_)) => Err(Error::Overloaded),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(Error::no_leader()),
        }
    }

    /// Takes a step of a transaction; returns once what it did is applied.
    pub async fn step(&self, step: Step) -> Result<Stepped, Error> {
        let (reply, answer) = oneshot::channel();
        self.request(Request::Step(Box::new(step), reply)).await?;
        answer.await.map_err(|_| Error::Unknown)?
    }

    /// Logs a control entry; returns its index once it is applied.
    pub async fn control(&self, control: Control) -> Result<u64, Error> {
        let (reply, answer) = oneshot::channel();
        self.request(Request::Control(control, reply)).await?;
        answer.await.map_err(|_| Error::Unknown)?
    }

    /// Adds the items that are older than the table's time to live to the space of expiry.
    pub async fn survey(&self) -> Result<(), Error> {
        while self.serves() {
            let (reply, answer) = oneshot::channel();
            self.request(Request::Survey(reply)).await?;
            answer.await.map_err(|_| Error::Unknown)??;
            if self.published.borrow().indexing.surveyed.is_whole {
                break;
            }
        }
        Ok(())
    }

    /// Queues a request of the node's own.
    pub(super) async fn request(&self, request: Request) -> Result<(), Error> {
        self.queue.send(request).await.map_err(|_| Error::no_leader())
    }
}

/// Receives the answer to a write.
pub(super) type Reply = oneshot::Sender<Told>;

/// Receives the index of a control entry once it is applied.
pub(super) type ControlReply = oneshot::Sender<Result<u64, Error>>;

/// Receives the result of a step of a transaction.
pub(super) type StepReply = oneshot::Sender<Result<Stepped, Error>>;

/// An answer, held back until it may be sent.
pub(super) enum Reserved {
    /// To a write.
    Write {
        reply: Reply,
        told: Told,
        call: Option<CallId>,
        /// Whether the write added a change to the entry.
        is_logged: bool,
    },
    /// To a step of a transaction.
    Step(StepReply, Result<Stepped, Error>),
}

impl Reserved {
    /// Sends the answer, or an error instead. Whoever waits may have given up.
    pub fn send(self, instead: Option<&Error>) {
        match (self, instead) {
            (Self::Write { reply, told, .. }, None) => drop(reply.send(told)),
            (Self::Step(reply, result), None) => drop(reply.send(result)),
            (Self::Write { reply, .. }, Some(error)) => drop(reply.send(Err(error.clone()))),
            (Self::Step(reply, _), Some(error)) => drop(reply.send(Err(error.clone()))),
        }
    }
}

/// An entry in flight, and the requests to answer once it is applied.
pub(super) struct InFlight {
    pub term: u64,
    pub proposed: Proposed,
    pub answers: Vec<Reserved>,
    pub controls: Vec<ControlReply>,
    /// Whether the entry opens or closes a shard.
    pub shard: bool,
}

/// The receiving end of a replica's queue.
///
/// An entry costs as much as several writes. Writers who wait for each answer tend to split into groups that take turns,
/// each with an entry of its own. So after an entry, a busy partition waits a moment for the writers it has just answered.
pub(super) struct Queue {
    receiver: mpsc::Receiver<Request>,
    /// When the last entry was proposed.
    proposed: Instant,
    /// How many requests the next entry waits for, and until when.
    awaited: Option<(usize, Instant)>,
    /// When the last entry was applied.
    landed: Instant,
    /// Rises with each entry at which the partition is busy, up to twice [`STEADY_ENTRIES`], and falls with the others.
    load: u32,
}

impl Queue {
    pub fn new() -> (mpsc::Sender<Request>, Self) {
        let ((sender, receiver), now) = (mpsc::channel(QUEUE_WRITES_MAX), Instant::now());
        (sender, Self { receiver, proposed: now, awaited: None, landed: now, load: 0 })
    }

    /// Notes that an entry is proposed now. Returns whether the partition is under steady load.
    pub fn proposed(&mut self) -> bool {
        self.proposed = Instant::now();
        if self.proposed - self.landed > STEADY_PAUSE_MAX {
            self.load = 0;
        }
        self.load >= STEADY_ENTRIES
    }

    /// Notes that this entry is applied, and answers so many requests.
    pub fn landed(&mut self, answered: usize) {
        self.landed = Instant::now();
        let writers = answered + self.receiver.len();
        if writers < BUSY_WRITERS_MIN {
            (self.awaited, self.load) = (None, self.load.saturating_sub(1));
            return;
        }
        let until = self.landed + (self.landed - self.proposed).min(GATHER_MAX);
        self.awaited = Some(((writers * 3 / 4).min(GATHER_REQUESTS_MAX), until));
        self.load = (self.load + 1).min(2 * STEADY_ENTRIES);
    }

    /// Waits for a request; `None`: the replica is gone. Loses nothing if it is cancelled.
    pub async fn next(&mut self) -> Option<Request> {
        self.receiver.recv().await
    }

    /// Adds the requests that should share an entry with those in `backlog`.
    pub async fn gather(&mut self, backlog: &mut VecDeque<Request>) {
        if let Some((requests, until)) = self.awaited.take() {
            while backlog.len() < requests
                && let Ok(Some(request)) = timeout_at(until, self.receiver.recv()).await
            {
                backlog.push_back(request);
            }
        }
        tokio::task::yield_now().await; // tasks that are ready to run may add theirs
        while has_room(backlog)
            && let Ok(request) = self.receiver.try_recv()
        {
            backlog.push_back(request);
        }
    }
}

/// Whether more requests may be taken from the queue.
pub(super) fn has_room(backlog: &VecDeque<Request>) -> bool {
    backlog.len() < DRAIN_MAX
}

/// Whether an entry that was not applied may be in the log all the same. Nothing may be evaluated without it then, so the
/// leader must give up its term; after a plain refusal it goes on.
pub(super) fn may_be_logged(error: &ProposeError) -> bool {
    match error {
        ProposeError::Refused | ProposeError::Uncertain => false,
        ProposeError::Unknown => true,
    }
}

/// Merges the progress of readers that waits next in line: one entry for all.
pub(super) fn with_more_progress(
    mut control: Control,
    reply: ControlReply,
    backlog: &mut VecDeque<Request>,
) -> (Control, Vec<ControlReply>) {
    let mut replies = vec![reply];
    if let Control::Progress(progress) = &mut control {
        let is_progress =
            |request: &mut Request| matches!(request, Request::Control(Control::Progress(_), _));
        while let Some(Request::Control(Control::Progress(more), reply)) = backlog.pop_front_if(is_progress) {
            progress.extend(more);
            replies.push(reply);
        }
    }
    (control, replies)
}

/// Whether a full disk still takes a control entry: trimming frees space, and so do shards that end.
pub(super) fn frees_space(control: &Control) -> bool {
    match control {
        Control::Trim { .. } | Control::OpenShard { .. } | Control::CloseShard { .. } => true,
        Control::Progress(_) | Control::Indexes(_) | Control::Survey { .. } => false,
    }
}

/// Waits for the result of the oldest entry in flight; forever if there is none.
pub(super) async fn landing(in_flight: &mut VecDeque<InFlight>) -> Result<(Position, Outcome), ProposeError> {
    match in_flight.front_mut() {
        Some(oldest) => oldest.proposed.landed().await,
        None => std::future::pending().await,
    }
}

/// Answers all requests that wait for an entry with an error.
pub(super) fn fail(answers: Vec<Reserved>, controls: Vec<ControlReply>, error: &Error) {
    answers.into_iter().for_each(|reserved| reserved.send(Some(error)));
    for reply in controls {
        let _ = reply.send(Err(error.clone())); // likewise
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// After an entry that took `round` and answered so many writers, two writers come back each millisecond. Returns how
    /// many share the next entry, and how long the first of them has waited.
    async fn gathered(answered: usize, round: Duration) -> (usize, Duration) {
        let (sender, mut queue) = Queue::new();
        queue.proposed();
        tokio::time::advance(round).await;
        queue.landed(answered);
        let (begun, mut backlog) = (Instant::now(), VecDeque::new());
        let writers = async {
            let mut ticks = tokio::time::interval(MS);
            loop {
                ticks.tick().await;
                (0..2).for_each(|_| drop(sender.try_send(Request::Survey(oneshot::channel().0))));
            }
        };
        tokio::select! {
            biased;
            () = writers => {}
            () = queue.gather(&mut backlog) => {}
        }
        (backlog.len(), begun.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_partition_waits_for_its_writers_and_not_for_long() {
        assert_eq!(gathered(7, 100 * MS).await, (2, Duration::ZERO), "it is not busy");
        assert_eq!(gathered(8, 100 * MS).await, (6, 2 * MS), "most are back");
        assert_eq!(gathered(50, 2 * MS).await, (6, 2 * MS), "as long as the entry took");
        assert_eq!(gathered(50, 100 * MS).await, (22, GATHER_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn load_is_steady_after_many_busy_entries_until_a_pause_or_small_ones() {
        let (_sender, mut queue) = Queue::new();
        let until_steady = |queue: &mut Queue| {
            (1..100).find(|_| {
                queue.landed(BUSY_WRITERS_MIN);
                queue.proposed()
            })
        };
        assert_eq!(until_steady(&mut queue), Some(STEADY_ENTRIES));
        queue.landed(BUSY_WRITERS_MIN - 1);
        assert!(!queue.proposed());
        assert_eq!(until_steady(&mut queue), Some(1));
        queue.landed(BUSY_WRITERS_MIN);
        tokio::time::advance(STEADY_PAUSE_MAX + MS).await;
        assert!(!queue.proposed());
    }

    #[test]
    fn a_refused_entry_does_not_end_the_term() {
        assert!(!may_be_logged(&ProposeError::Refused));
        assert!(!may_be_logged(&ProposeError::Uncertain));
        assert!(may_be_logged(&ProposeError::Unknown));
    }

    #[test]
    fn a_full_disk_takes_what_frees_space() {
        assert!(frees_space(&Control::Trim { index: 7 }));
        assert!(frees_space(&Control::CloseShard { stream_ms: 7 }));
        assert!(!frees_space(&Control::Progress(Vec::new())));
    }
}
