//! The handle through which the rest of the node reaches a replica's loop, and the requests that it sends.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use bytes::Bytes;
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::Instant,
};
use watertable_core::{
    model::{
        HashRange,
        id::{CallId, NodeId, TableId},
    },
    partition::{Checkpoints, Control, IndexFeedBatch, StepResult, TransactionStep, Write, table_and_hash},
};
use watertable_raft::{Group, PartitionState, SharedCalls};

use super::{
    dedup::{InheritedCalls, WriteResult},
    freshness::Freshness,
    queue::WriteBatcher,
    throttle::Arrival,
};
use crate::node::{
    Error, Metrics, archive::partitions::Fill, routing::attempts::caller_deadline, usage::LoadMeter,
};

/// A request to a replica's loop.
pub(crate) enum ReplicaRequest {
    /// Evaluate a write, and log its change.
    Write(Box<Write>, WriteReply, Arrival),
    /// Execute a step of a transaction that arrived at this time.
    Step(Box<TransactionStep>, StepReply, Instant),
    /// Log a control entry.
    Control(Control, ControlReply),
    /// Log changes of a global index.
    Feed(Box<IndexFeedBatch>, ControlReply),
    /// Log expiry keys for the next items that were written before time to live was enabled.
    BackfillExpiry(ControlReply),
    /// Log the next step of filling or clearing a vector index.
    VectorStep(ControlReply),
    /// Log the seal of a split.
    Seal(SealRequest, ControlReply),
    /// Log restored items.
    Fill(Fill, ControlReply),
}

/// A request to seal a partition.
pub(crate) struct SealRequest {
    pub cuts: Vec<u64>,
    /// The term and the revision of the indexes in which the partition was found ready; absent: it is sealed in any state.
    pub ready_in: Option<(u64, u64)>,
}

impl ReplicaRequest {
    /// Whether it is evaluated against the items, in an entry that it shares with other such requests.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Self::Write(..) | Self::Step(..))
    }

    /// Whether it adds load, and has arrived by this time. The other steps of transactions lead to the end of locks.
    pub(crate) fn is_load_since(&self, time: Instant) -> bool {
        match self {
            Self::Write(.., arrival) => arrival.at <= time,
            Self::Step(step, _, arrived) if *arrived <= time => match &**step {
                TransactionStep::Prepare { .. } => true,
                TransactionStep::Commit { others, .. } => others.is_empty(),
                _ => false,
            },
            _ => false,
        }
    }

    /// Whether it is a write whose caller needs the response by this time.
    pub(crate) fn is_due_by(&self, time: Instant) -> bool {
        matches!(self, Self::Write(.., Arrival { answer_by: Some(latest), .. }) if *latest <= time)
    }

    /// The earliest stamp that the entry of a transaction's step may get.
    pub(crate) fn stamp_ms_min(&self) -> Option<u64> {
        if let Self::Step(step, ..) = self { step.stamp_ms_min() } else { None }
    }

    /// Responds with an error. The caller may have given up.
    pub(crate) fn refuse(self, error: Error) {
        match self {
            Self::Write(_, reply, _) => drop(reply.send(Err(error))),
            Self::Step(_, reply, _) => drop(reply.send(Err(error))),
            Self::Control(_, reply)
            | Self::Feed(_, reply)
            | Self::Fill(_, reply)
            | Self::BackfillExpiry(reply)
            | Self::VectorStep(reply)
            | Self::Seal(_, reply) => drop(reply.send(Err(error))),
        }
    }
}

/// A replica on this node.
pub(crate) struct Replica {
    pub table: TableId,
    pub range: HashRange,
    pub group: Group,
    pub state: watch::Receiver<PartitionState>,
    pub(crate) queue: mpsc::Sender<ReplicaRequest>,
    /// Shared by the table's partitions on this node.
    pub(crate) batcher: Arc<WriteBatcher>,
    /// When it was last known to be up to date.
    pub(crate) freshness: Freshness,
    pub(super) metrics: Arc<Metrics>,
    /// The requests that it serves.
    pub(crate) load: LoadMeter,
    /// The last index of the log when the replica started, or that of the partition's fence if it is later.
    pub(crate) last_index_at_start: u64,
    /// The term in which this replica leads and serves requests; 0: none.
    pub(crate) served_term: Arc<AtomicU64>,
    /// The calls whose writes were applied recently.
    pub calls: SharedCalls,
    /// Those of its ancestors.
    pub(crate) inherited_calls: InheritedCalls,
    /// Whether it takes no new locks, because it is to be sealed.
    pub is_draining: Arc<AtomicBool>,
    /// Until when it refuses transactions with other partitions, because its table is to be deleted; ms since 1970.
    pub fenced_until_ms: Arc<AtomicU64>,
    /// The progress of the readers of its shards.
    pub readers: watch::Receiver<Checkpoints>,
    /// Number of snapshots being sent from here; while there are any, the log is not trimmed.
    pub snapshots_in_transfer: Arc<AtomicU64>,
    /// Whether full disks leave the group without a majority. A write might then neither commit nor fail, and block the
    /// entry that frees space.
    pub is_quorum_disk_full: Arc<AtomicBool>,
    /// Whether a request that only the leader can serve has met damaged data, since the controller last checked.
    pub has_failed_on_damage: Arc<AtomicBool>,
    /// Whether the replica was needed since `rest` last checked.
    pub is_used: AtomicBool,
    /// Notifies the loop that its table has changed in the catalog.
    pub(crate) table_changed: Arc<Notify>,
    pub stop: watch::Sender<bool>,
}

impl Replica {
    /// Whether this replica leads and has applied all entries of earlier terms.
    pub(crate) fn is_serving(&self) -> bool {
        self.served_term().is_some()
    }

    /// Whether this replica [serves](Self::is_serving) a partition that has items: one that is not split.
    pub(crate) fn serves_items(&self) -> bool {
        self.is_serving() && !self.state.borrow().is_split()
    }

    /// Errors: `Moved` if a stored key belongs to another partition. All partitions of a node share one store.
    pub(crate) fn ensure_in_range<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) -> Result<(), Error> {
        let is_here = |key: &Bytes| table_and_hash(key).is_some_and(|(_, hash)| self.range.contains(hash));
        keys.into_iter().all(is_here).then_some(()).ok_or(Error::Moved)
    }

    /// Runs a read of the store. Its result counts only if the items were this replica's from its beginning to its end.
    pub(crate) async fn read_items<T>(
        &self,
        keys: &[Bytes],
        read: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.ensure_in_range(keys)?;
        let last_import = || match &*self.state.borrow() {
            state if state.is_split() => Err(Error::splitting()),
            state if state.is_importing => Err(importing()),
            state => Ok(state.items_at),
        };
        let before = last_import()?;
        let result = read.await;
        if last_import()? == before { result } else { Err(importing()) }
    }

    /// The term in which this replica [serves](Self::is_serving).
    pub(crate) fn served_term(&self) -> Option<u64> {
        Some(self.served_term.load(Ordering::Acquire)).filter(|term| *term != 0)
    }

    /// Whether this replica has applied what its log held when it started. Before that, its items and records are older
    /// than those it showed before the restart.
    pub(crate) fn has_replayed_log(&self) -> bool {
        self.state.borrow().applied.is_some_and(|applied| applied.index >= self.last_index_at_start)
    }

    /// The index of the last entry that this replica has applied; 0 if there is none.
    pub(crate) fn applied_index(&self) -> u64 {
        self.state.borrow().applied.map_or(0, |applied| applied.index)
    }

    /// Returns once this replica has applied everything it now knows to be committed. Other replicas may commit and
    /// show an entry before the disk here has written it. `false`: the replica has stopped.
    pub(crate) async fn wait_until_applied(&self) -> bool {
        let committed = self.group.committed_index();
        let mut published = self.state.clone();
        let applied = published.wait_for(|state| state.applied.map(|at| at.index) >= committed).await;
        applied.is_ok()
    }

    /// Stops the replica. Returns once its state machine is gone. That is a moment after the group has stopped: the
    /// state machine waits until the entries it was given are durable, and applies them.
    pub(crate) async fn shutdown(&self) {
        self.stop.send_replace(true);
        self.group.stop().await;
        let mut published = self.state.clone();
        while published.changed().await.is_ok() {}
    }

    /// Errors: the replica has been stopped, so its items and its log may be gone.
    pub(crate) fn ensure_running(&self) -> Result<(), Error> {
        if *self.stop.borrow() { Err(replica_stopped()) } else { Ok(()) }
    }

    /// The leader, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.group.leadership().leader()
    }

    /// Queues a write, or refuses it if the queue is full. Dropping the receiver cancels the write, unless it has
    /// already been evaluated.
    pub(crate) fn write(
        &self,
        write: Write,
        arrived: Instant,
    ) -> Result<oneshot::Receiver<WriteResult>, Error> {
        self.load.record();
        self.load.record_key(&write.key);
        self.batcher.on_arrival();
        let (reply, response) = oneshot::channel();
        let arrival = Arrival { at: arrived, answer_by: caller_deadline() };
        match self.queue.try_send(ReplicaRequest::Write(Box::new(write), reply, arrival)) {
            Ok(()) => Ok(response),
            Err(mpsc::error::TrySendError::Full(_)) => Err(self.metrics.throttle()),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(replica_stopped()),
        }
    }

    /// Executes a step of a transaction; returns once its changes are applied.
    pub(crate) async fn execute_step(&self, step: TransactionStep) -> Result<StepResult, Error> {
        self.load.record();
        step.keys().into_iter().take(1).for_each(|key| self.load.record_key(key));
        self.batcher.on_arrival();
        let (reply, response) = oneshot::channel();
        self.enqueue(ReplicaRequest::Step(Box::new(step), reply, Instant::now())).await?;
        response.await.map_err(|_| Error::Unknown)?
    }

    /// Logs a control entry; returns its index once it is applied.
    pub(crate) async fn propose_control(&self, control: Control) -> Result<u64, Error> {
        let (reply, response) = oneshot::channel();
        self.enqueue(ReplicaRequest::Control(control, reply)).await?;
        response.await.map_err(|_| Error::Unknown)?
    }

    /// Seals the partition; returns once that is applied. Errors: `Conflict` while items are locked.
    pub(crate) async fn seal(&self, request: SealRequest) -> Result<(), Error> {
        let (reply, response) = oneshot::channel();
        self.enqueue(ReplicaRequest::Seal(request, reply)).await?;
        response.await.map_err(|_| Error::Unknown)?.map(drop)
    }

    /// Adds expiry keys for the items that were written before time to live was enabled.
    pub(crate) async fn backfill_expiry(&self) -> Result<(), Error> {
        while self.is_serving() {
            let (reply, response) = oneshot::channel();
            self.enqueue(ReplicaRequest::BackfillExpiry(reply)).await?;
            response.await.map_err(|_| Error::Unknown)??;
            if self.state.borrow().indexing.expiry_backfill.is_complete {
                break;
            }
        }
        Ok(())
    }

    /// Queues an internal request, waiting for space in the queue.
    pub(crate) async fn enqueue(&self, request: ReplicaRequest) -> Result<(), Error> {
        self.queue.send(request).await.map_err(|_| replica_stopped())
    }
}

fn importing() -> Error {
    Error::unavailable("the replica's items are being replaced")
}

fn replica_stopped() -> Error {
    Error::Unavailable("the replica has stopped".to_owned())
}

/// Receives the response to a write.
pub(crate) type WriteReply = oneshot::Sender<WriteResult>;

/// Receives the index of a control entry once it is applied.
pub(crate) type ControlReply = oneshot::Sender<Result<u64, Error>>;

/// Receives the result of a step of a transaction.
pub(crate) type StepReply = oneshot::Sender<Result<StepResult, Error>>;

/// A response that is held back until its entry is committed.
pub(crate) enum PendingResponse {
    /// To a write.
    Write {
        reply: WriteReply,
        result: WriteResult,
        call: Option<CallId>,
        /// Whether the write added a change to the entry.
        is_logged: bool,
    },
    /// To a step of a transaction.
    Step(StepReply, Result<StepResult, Error>),
}

impl PendingResponse {
    /// Sends the response. The caller may have given up.
    pub(crate) fn send(self) {
        match self {
            Self::Write { reply, result, .. } => drop(reply.send(result)),
            Self::Step(reply, result) => drop(reply.send(result)),
        }
    }

    /// Sends an error instead.
    pub(crate) fn fail(self, error: Error) {
        match self {
            Self::Write { reply, .. } => drop(reply.send(Err(error))),
            Self::Step(reply, _) => drop(reply.send(Err(error))),
        }
    }
}
