//! Requests to a replica: the handle by which the rest of the node reaches its loop (`replica`), and the entries in flight
//! that requests wait for.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use tokio::sync::{Notify, mpsc, oneshot, watch};
use watertable_core::{
    model::{
        HashRange,
        id::{CallId, NodeId, Position, TableId},
    },
    partition::{Control, Feed, Readers, Step, Stepped, Write},
};

use super::{
    queue::{Flight, Rounds},
    repeats::Told,
};
use crate::{
    node::{
        Error,
        routing::{items::Forwarded, partition::PartitionRequest},
    },
    raft::{Group, KnownCalls, Outcome, ProposeError, Proposed, Published},
};

/// A request to a replica's loop.
pub(crate) enum Request {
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

impl Request {
    /// Answers with an error. The caller may have given up.
    pub fn refuse(self, error: Error) {
        match self {
            Self::Write(_, reply) => drop(reply.send(Err(error))),
            Self::Step(_, reply) => drop(reply.send(Err(error))),
            Self::Control(_, reply) | Self::Feed(_, reply) | Self::Survey(reply) => {
                drop(reply.send(Err(error)))
            }
        }
    }
}

/// A replica on this node.
pub(crate) struct Replica {
    pub table: TableId,
    pub range: HashRange,
    pub group: Group,
    pub published: watch::Receiver<Published>,
    pub(crate) queue: mpsc::Sender<Request>,
    /// The rounds of the table's partitions on this node.
    pub(crate) rounds: Arc<Rounds>,
    /// The writes that this node has forwarded to the leader.
    pub(crate) forwarded: Forwarded,
    /// The last index of the log when the replica started.
    pub(crate) began_at: u64,
    /// The term in which this replica leads and has begun to serve; 0: none.
    pub(crate) serving: Arc<AtomicU64>,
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
    pub(crate) table_changed: Arc<Notify>,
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

    /// The index of the last entry that this replica has applied; 0 if there is none.
    pub fn applied_index(&self) -> u64 {
        self.published.borrow().applied.map_or(0, |applied| applied.index)
    }

    /// Whether a read here might miss a write that this node has forwarded and answered.
    pub(crate) fn lacks_own_writes(&self, read: &impl PartitionRequest) -> bool {
        read.min_index(&self.forwarded) > self.applied_index()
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
    pub(crate) async fn request(&self, request: Request) -> Result<(), Error> {
        self.queue.send(request).await.map_err(|_| Error::no_leader())
    }
}

/// Receives the answer to a write.
pub(crate) type Reply = oneshot::Sender<Told>;

/// Receives the index of a control entry once it is applied.
pub(crate) type ControlReply = oneshot::Sender<Result<u64, Error>>;

/// Receives the result of a step of a transaction.
pub(crate) type StepReply = oneshot::Sender<Result<Stepped, Error>>;

/// An answer, held back until it may be sent.
pub(crate) enum Reserved {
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
pub(crate) struct InFlight {
    pub term: u64,
    pub proposed: Proposed,
    pub answers: Vec<Reserved>,
    pub controls: Vec<ControlReply>,
    /// Whether the entry opens or closes a shard.
    pub shard: bool,
    /// Its place in a round, until it is dropped.
    pub flight: Flight,
}

/// Whether an entry that was not applied may be in the log all the same. Nothing may be evaluated without it then, so the
/// leader must give up its term; after a plain refusal it goes on.
pub(crate) fn may_be_logged(error: &ProposeError) -> bool {
    match error {
        ProposeError::Refused | ProposeError::Uncertain => false,
        ProposeError::Unknown => true,
    }
}

/// Merges the progress of readers that waits next in line: one entry for all.
pub(crate) fn with_more_progress(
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
pub(crate) fn frees_space(control: &Control) -> bool {
    match control {
        Control::Trim { .. } | Control::OpenShard { .. } | Control::CloseShard { .. } => true,
        Control::Progress(_) | Control::Indexes(_) | Control::Survey { .. } => false,
    }
}

/// Waits for the result of the oldest entry in flight; forever if there is none.
pub(crate) async fn landing(in_flight: &mut VecDeque<InFlight>) -> Result<(Position, Outcome), ProposeError> {
    match in_flight.front_mut() {
        Some(oldest) => oldest.proposed.landed().await,
        None => std::future::pending().await,
    }
}

/// Answers all requests that wait for an entry with an error.
pub(crate) fn fail(answers: Vec<Reserved>, controls: Vec<ControlReply>, error: &Error) {
    answers.into_iter().for_each(|reserved| reserved.send(Some(error)));
    for reply in controls {
        let _ = reply.send(Err(error.clone())); // likewise
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_entry_does_not_end_the_term() {
        assert!(!may_be_logged(&ProposeError::Refused));
        assert!(!may_be_logged(&ProposeError::Uncertain));
        assert!(may_be_logged(&ProposeError::Unknown));
    }

    #[test]
    fn a_full_disk_takes_what_frees_space() {
        assert!(frees_space(&Control::Trim { index: 7, changes_end: None }));
        assert!(frees_space(&Control::CloseShard { stream_ms: 7 }));
        assert!(!frees_space(&Control::Progress(Vec::new())));
    }
}
