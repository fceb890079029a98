//! Requests to a partition: picks the replica, on this node or another, and retries.

use std::{sync::atomic::Ordering, time::Duration};

use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use watertable_core::model::id::{GroupId, NodeId};
use watertable_raft::Missed;

use super::{
    attempts::{Attempts, RETRY_DELAY},
    damaged_reads,
    items::STALL_CHECK_INTERVAL,
    wire::{Request, ResultOf},
};
use crate::node::{
    Error, Node,
    replica::{freshness::ReadIndex, handle::Replica},
};

/// How long a read waits for the leader if the local replica can serve it, too.
const LEADER_TIMEOUT: Duration = Duration::from_millis(250);

/// Which replicas may serve a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadFrom {
    Leader,
    AnyReplica,
}

impl ReadFrom {
    pub(crate) fn for_consistency(consistent: bool) -> Self {
        if consistent { Self::Leader } else { Self::AnyReplica }
    }
}

/// A request to a replica of a partition.
pub(crate) trait PartitionRequest: Request {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::Leader
    }

    /// Whether it only reads. Its result is then void if the replica was deleted meanwhile.
    const IS_READ: bool = true;

    /// The same read in a form that any replica serves, if it has one. It is used if the leader's items are damaged.
    fn for_any_replica(&self) -> Option<Self> {
        None
    }

    /// Runs on the chosen replica. The sender's view may be stale, so a handler checks that the replica may serve it.
    fn handle(self, node: &Node, replica: &Replica) -> impl Future<Output = ResultOf<Self>> + Send;
}

/// Executes a request on this node's replica, without retries.
pub(super) async fn execute<R: PartitionRequest>(node: &Node, group: GroupId, request: R) -> ResultOf<R> {
    let missing = || Error::unavailable(format!("node {} runs no replica of the partition", node.id()));
    let replica = node.replica(group).ok_or_else(missing)?;
    let needs_leader = request.read_from() == ReadFrom::Leader;
    let result = request.handle(node, &replica).await;
    if needs_leader && matches!(result, Err(Error::Damaged)) {
        replica.has_failed_on_damage.store(true, Ordering::Release);
        replica.group.wake(); // sleeping groups are checked only rarely
    }
    if R::IS_READ {
        replica.load.record();
        replica.ensure_running()?;
    }
    result
}

/// Whether a partition has more than one replica, so that a retry may get around damage.
pub(super) fn has_other_holders(node: &Node, group: GroupId) -> bool {
    node.catalog().partitions.get(&group).is_some_and(|partition| partition.holders().len() > 1)
}

/// Makes one attempt on the replica of a certain node, which may be this one.
pub(in crate::node) async fn ask_replica<R: PartitionRequest>(
    node: &Node,
    holder: NodeId,
    group: GroupId,
    request: R,
    deadline: Instant,
) -> ResultOf<R> {
    if holder == node.id() {
        return timeout_at(deadline, execute(node, group, request)).await.unwrap_or(Err(Error::Unknown));
    }
    node.call(holder, group, request, deadline).await
}

impl Node {
    /// Sends a request that is safe to repeat to a partition; retries while that may help.
    pub(crate) async fn send<R: PartitionRequest>(&self, group: GroupId, request: R) -> ResultOf<R> {
        let mut attempts = Attempts::for_read(Instant::now());
        self.route(&mut attempts, request.read_from(), || Ok(group), &request).await
    }

    /// Sends a request that is not safe to repeat. Errors: `Unknown` as soon as an attempt may have had its effect.
    pub(crate) async fn send_once<R: PartitionRequest>(&self, group: GroupId, request: R) -> ResultOf<R> {
        let mut attempts = Attempts::for_single_effect(Instant::now());
        self.route(&mut attempts, request.read_from(), || Ok(group), &request).await
    }

    /// Like [`send`](Self::send), to any replica, even if the request prefers the leader.
    pub(crate) async fn send_to_any<R: PartitionRequest>(&self, group: GroupId, request: R) -> ResultOf<R> {
        self.route(&mut Attempts::for_read(Instant::now()), ReadFrom::AnyReplica, || Ok(group), &request)
            .await
    }

    /// Like [`send`](Self::send), to the partition of a stored key. It counts as a client's read.
    pub(super) async fn send_by_key<R: PartitionRequest>(&self, key: &[u8], request: R) -> ResultOf<R> {
        let _permit = self.admit_read(key).await?;
        let mut attempts = Attempts::for_read(Instant::now());
        self.route(&mut attempts, request.read_from(), || self.partition_of(key), &request).await
    }

    /// Sends a request until it succeeds or `attempts` gives up. The partition is looked up again for every attempt.
    pub(super) async fn route<R: PartitionRequest>(
        &self,
        attempts: &mut Attempts,
        read_from: ReadFrom,
        find_partition: impl Fn() -> Result<GroupId, Error>,
        request: &R,
    ) -> ResultOf<R> {
        let deadline = attempts.deadline;
        let mut is_first = true;
        loop {
            let group = find_partition()?;
            // Only the first attempt avoids a lagging follower: if the others fail, an older response is better than none.
            let is_usable =
                |replica: &Replica| self.is_readable(replica) && !(is_first && self.is_left_behind(group));
            let local = self.replica(group).filter(|replica| {
                self.serves_here(replica) || (read_from == ReadFrom::AnyReplica && is_usable(replica))
            });
            if let Some(leader) = local.as_ref().and_then(|replica| self.leader_if_lagging(replica))
                && is_first
                && let Ok(response) =
                    self.call(leader, group, request.clone(), Instant::now() + LEADER_TIMEOUT).await
            {
                return Ok(response);
            }
            let result = if let Some(replica) = local {
                let execution: BoxFuture<'_, _> = Box::pin(execute(self, group, request.clone()));
                let is_read_at_leader = R::IS_READ && read_from == ReadFrom::Leader;
                tokio::select! {
                    biased;
                    result = timeout_at(deadline, execution) => result.unwrap_or(Err(Error::Unknown)),
                    // The read may wait for an entry that a hung disk never lets this replica apply.
                    () = self.wait_until_superseded(&replica), if is_read_at_leader => Err(Error::Unknown),
                }
            } else {
                self.forward(group, read_from, request.clone(), deadline).await
            };
            let result = match result {
                Err(Error::Damaged) => {
                    let asking: BoxFuture<'_, _> =
                        Box::pin(damaged_reads::read_elsewhere(self, group, read_from, request, deadline));
                    asking.await
                }
                result => result,
            };
            match result {
                Ok(response) => return Ok(response),
                // No retry helps, and clients must not take lasting damage for overload.
                Err(Error::Damaged) if !has_other_holders(self, group) => {
                    return Err(Error::OnlyReplicaDamaged);
                }
                // A damaged leader is about to hand its leadership over.
                Err(error) => attempts.on_failure(error.or_unavailable(), Instant::now())?,
            }
            is_first = false;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Whether requests for a partition's leader go to this replica.
    pub(super) fn serves_here(&self, replica: &Replica) -> bool {
        replica.is_serving() && !self.is_superseded(replica)
    }

    /// Whether a replica has lost its leadership, or is about to, and may never notice: with a stalled disk it cannot store
    /// that, and behind cut links it does not hear it.
    pub(super) fn is_superseded(&self, replica: &Replica) -> bool {
        let has_successor = || {
            let listed = self.catalog().partitions.get(&replica.group.id()).and_then(|it| it.leader);
            listed.zip(replica.served_term()).is_some_and(|((_, listed), served)| listed > served)
        };
        self.is_impaired() && (replica.group.is_transferring_leadership() || has_successor())
    }

    async fn wait_until_superseded(&self, replica: &Replica) {
        while !self.is_superseded(replica) {
            tokio::time::sleep(STALL_CHECK_INTERVAL).await;
        }
    }

    /// Whether a partition goes on without this node's replica: its disk is stalled, or its link to the leader is cut.
    pub(in crate::node) fn is_left_behind(&self, group: GroupId) -> bool {
        let is_cut_off = |leader| self.shared.peers.relay_to(leader).is_some();
        self.is_impaired() && (self.is_sidelined(self.id()) || self.leader(group).is_some_and(is_cut_off))
    }

    /// Records a read from a replica. Returns the leader if this follower may have missed something while nobody read.
    fn leader_if_lagging(&self, replica: &Replica) -> Option<NodeId> {
        let applied = replica.applied_index();
        let last = || self.shared.log.state(replica.group.id())?.last.map(|last| last.index);
        let lags = match replica.group.record_read() {
            Missed::Commits(index) => index > applied && last() > Some(applied),
            Missed::Entries => true,
        };
        lags.then(|| replica.leader()).flatten().filter(|leader| *leader != self.id())
    }

    /// Makes one attempt on another node's replica.
    pub(super) async fn forward<R: PartitionRequest>(
        &self,
        group: GroupId,
        read_from: ReadFrom,
        request: R,
        deadline: Instant,
    ) -> ResultOf<R> {
        let catalog = self.catalog();
        let leader = self.leader_of(&catalog, group).filter(|leader| *leader != self.id());
        let target = match read_from {
            ReadFrom::Leader => leader.ok_or_else(Error::no_leader),
            ReadFrom::AnyReplica => {
                let partition = catalog.partitions.get(&group).into_iter();
                let replicas =
                    partition.flat_map(|it| it.replicas.iter().filter(|node| !it.is_incoming(**node)));
                let others = leader.iter().chain(replicas).copied().filter(|node| *node != self.id());
                let best =
                    others.filter(|node| self.is_up(*node)).min_by_key(|node| self.is_sidelined(*node));
                best.ok_or_else(|| Error::unavailable("no up-to-date replica of the partition is reachable"))
            }
        };
        let result = match target {
            Ok(target) => self.call(target, group, request, deadline).await,
            Err(error) => Err(error),
        };
        if read_from == ReadFrom::Leader && matches!(result, Err(Error::Unavailable(_))) {
            let asking: BoxFuture<'_, ()> = Box::pin(self.ask_for_leader(&catalog, group));
            asking.await;
        }
        result
    }

    /// Whether enough of a partition's replicas are alive to elect a leader.
    pub(crate) fn has_live_quorum(&self, group: GroupId) -> bool {
        let catalog = self.catalog();
        let Some(partition) = catalog.partitions.get(&group) else { return false };
        let alive = partition.replicas.iter().filter(|node| self.is_up(**node));
        2 * alive.count() > partition.replicas.len()
    }

    /// For a consistent read: ensures that this replica leads and has applied everything that was acknowledged, or
    /// returned by any replica. Otherwise: ensures that it is no older than it was before it was restarted.
    pub(crate) async fn ensure_readable(&self, replica: &Replica, consistent: bool) -> Result<(), Error> {
        if !consistent {
            let stale = || Error::unavailable(format!("the replica on node {} is out of date", self.id()));
            return self.is_readable(replica).then_some(()).ok_or_else(stale);
        }
        let asked_ms = self.monotonic_ms();
        let leads = replica.is_serving() && replica.group.read_barrier().await;
        if leads && replica.wait_until_applied().await && replica.is_serving() {
            let index = replica.applied_index();
            replica.freshness.record(ReadIndex { asked_ms, index }, index);
            return Ok(());
        }
        Err(self.not_leader())
    }

    pub(crate) fn ensure_leader(&self, replica: &Replica) -> Result<(), Error> {
        replica.is_serving().then_some(()).ok_or_else(|| self.not_leader())
    }

    fn not_leader(&self) -> Error {
        Error::unavailable(format!("node {} is not the leader, or has lost its quorum", self.id()))
    }
}
