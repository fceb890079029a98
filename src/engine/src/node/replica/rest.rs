//! Resting replicas. The log of a split partition or a deleted table is kept for a day and seldom read, but even when
//! idle, its group takes 140 KB of memory on every node that has a replica. So such a replica is stopped while it is
//! unused, and the status shows its last state.
//!
//! The replica starts again when it is needed, and is available a moment later. It may be needed by a reader, a
//! trigger, another member of the group, the catalog if the members are to change, or the trimmer once the oldest
//! record is too old. For its group it is then like a replica whose node was restarted: if there are other members,
//! there is an election, which takes a second or two.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use watertable_core::{
    catalog::{Catalog, Partition, Stream},
    model::id::{GroupId, NodeId, TableId},
    stream::CLOCK_OFFSET_MS_MAX,
};
use watertable_raft::Role;

use super::handle::Replica;
use crate::node::{MemberState, Node, archive::partitions::is_archiving, shards::trimmer};

/// The interval between checks for unused replicas, in heartbeats: 5 s by default.
const CHECK_HEARTBEATS: u32 = 50;

/// The resting replicas of a node.
#[derive(Default)]
pub(crate) struct RestingReplicas {
    /// Boxed: the nodes of the map are half empty.
    replicas: Mutex<BTreeMap<GroupId, Box<RestingReplica>>>,
    /// Those that are to be started again.
    resumed: Mutex<Vec<GroupId>>,
    has_resumed: Notify,
}

struct RestingReplica {
    /// Its state when it stopped, without the members: they were the `holders`, and all had the whole log.
    last_state: MemberState,
    /// The nodes that were to hold the partition then.
    holders: Vec<NodeId>,
    /// When its records must be checked for trimming, ms since 1970.
    due_ms: u64,
}

impl RestingReplica {
    /// Its whole state when it stopped.
    fn inspect(&self) -> MemberState {
        let mut last_state = self.last_state.clone();
        let status = &mut last_state.status;
        status.voters = self.holders.iter().copied().collect();
        status.majorities = vec![status.voters.clone()];
        if status.role == Role::Leader {
            status.matched = self.holders.iter().map(|holder| (*holder, status.last_index)).collect();
        }
        last_state
    }

    /// Whether the replica must resume although no request needs it.
    fn must_resume(&self, node: &Node, catalog: &Catalog, partition: &Partition) -> bool {
        let leader = self.last_state.status.leader;
        self.due_ms <= node.now_ms()
            || catalog
                .tables
                .get(&partition.table)
                .is_some_and(|table| table.retention_ms != self.last_state.retention_ms)
            || self.holders != partition.replicas
            || partition.placement.moving.is_some()
            || !leader.is_some_and(|leader| node.shared.peers.is_alive(leader))
            || has_discarded_stream(catalog, partition.table)
    }
}

impl RestingReplicas {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Box<RestingReplica>>> {
        self.replicas.lock()
    }

    /// The number of replicas at rest.
    pub(crate) fn count(&self) -> u64 {
        self.lock().len() as u64
    }

    /// Has a replica started again at once.
    pub(crate) fn resume(&self, group: GroupId) {
        if self.lock().remove(&group).is_some() {
            self.resumed.lock().push(group);
            self.has_resumed.notify_one();
        }
    }

    /// Waits until replicas are to be started again, and returns them. Cancel safe.
    pub(crate) async fn resumed(&self) -> Vec<GroupId> {
        self.has_resumed.notified().await;
        std::mem::take(&mut self.resumed.lock())
    }

    /// A view of each replica at rest, as it was when it stopped.
    pub(crate) fn inspect<T>(&self, view: impl Fn(&MemberState) -> T) -> Vec<T> {
        self.lock().values().map(|rest| view(&rest.inspect())).collect()
    }

    /// Whether a replica rests and may go on so. One that [must resume](RestingReplica::must_resume) no longer rests
    /// afterwards; the caller starts or deletes it.
    pub(crate) fn keeps_resting(&self, node: &Node, catalog: &Catalog, group: GroupId) -> bool {
        let mut replicas = self.lock();
        let Some(rest) = replicas.get(&group) else { return false };
        let may_rest = catalog.partitions.get(&group).is_some_and(|it| !rest.must_resume(node, catalog, it));
        if !may_rest {
            replicas.remove(&group);
        }
        may_rest
    }

    /// The groups whose replicas rest.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.lock().keys().copied().collect()
    }
}

/// How often [`find_unused`] is called.
pub(crate) fn check_interval(heartbeat: Duration) -> Duration {
    heartbeat * CHECK_HEARTBEATS
}

/// A replica that may rest, and until when.
pub(crate) struct Unused {
    replica: Arc<Replica>,
    due_ms: u64,
    /// The last entry applied, and the retention, that this time follows from.
    basis: (u64, u64),
}

fn basis(node: &Node, replica: &Replica) -> (u64, u64) {
    (replica.applied_index(), trimmer::full_retention_ms(node, replica))
}

/// Finds the replicas of split partitions and deleted tables that nothing has used since the last call. This may wait for
/// the archive.
pub(crate) async fn find_unused(node: &Node) -> Vec<Unused> {
    let catalog = node.catalog();
    let unused =
        node.replicas().into_iter().filter(|replica| !replica.is_used.swap(false, Ordering::Relaxed));
    let found = unused.filter(|replica| may_rest(node, &catalog, replica)).map(|replica| async move {
        let basis = basis(node, &replica);
        Some(Unused { due_ms: trimmer::due_ms(node, &replica).await?, basis, replica })
    });
    join_all(found).await.into_iter().flatten().collect()
}

/// Stops them, unless something has changed since they were found.
pub(crate) async fn stop_unused(node: &Node, catalog: &Catalog, found: Vec<Unused>) {
    let unchanged = found.into_iter().filter(|Unused { replica, basis: then, .. }| {
        node.running_replica(replica.group.id()).is_some_and(|running| Arc::ptr_eq(&running, replica))
            && !replica.is_used.load(Ordering::Relaxed)
            && basis(node, replica) == *then
            && may_rest(node, catalog, replica)
    });
    join_all(unchanged.map(|unused| stop_replica(node, catalog, unused))).await;
}

fn may_rest(node: &Node, catalog: &Catalog, replica: &Replica) -> bool {
    let is_deleted = catalog.tables.get(&replica.table).is_some_and(|table| table.deleted_ms.is_some());
    let is_closed = match catalog.partitions.get(&replica.group.id()).filter(|it| it.is_split()) {
        Some(it) => {
            it.is_split_complete() && !it.has_recent_calls(node.now_ms()) && replica.state.borrow().is_hollow
        }
        None => is_deleted && replica.state.borrow().sealed.is_none(),
    };
    if !is_closed || !replica.group.is_asleep() || has_discarded_stream(catalog, replica.table) {
        return false;
    }
    if is_archiving(catalog, replica.table, replica.group.id()) {
        return false;
    }
    // An election, members that are behind, and changes of the members come first.
    let status = replica.group.status();
    if replica.group.lacks_leader() || status.matched.values().any(|at| *at != status.last_index) {
        return false;
    }
    let partition = catalog.partitions.get(&replica.group.id()).filter(|it| it.placement.moving.is_none());
    let wanted = partition.map(|partition| partition.replicas.iter().copied());
    if status.is_joint() || wanted.is_none_or(|wanted| wanted.collect::<BTreeSet<_>>() != status.voters) {
        return false;
    }
    let published = replica.state.borrow();
    // The trimmer has to watch a log whose timestamps are in the future.
    let is_ahead = published.now_ms > node.now_ms() + CLOCK_OFFSET_MS_MAX;
    published.open_shard().is_none()
        && !is_ahead
        && replica.snapshots_in_transfer.load(Ordering::Acquire) == 0
}

/// Whether a stream of the table is discarded, and so trimmed at once.
fn has_discarded_stream(catalog: &Catalog, table: TableId) -> bool {
    catalog.tables.get(&table).is_some_and(|table| table.streams.iter().any(Stream::is_discarded))
}

async fn stop_replica(node: &Node, catalog: &Catalog, Unused { replica, due_ms, .. }: Unused) {
    let group = replica.group.id();
    let Some(partition) = catalog.partitions.get(&group) else { return };
    if due_ms <= node.now_ms() {
        return; // the trimmer has work here
    }
    let mut last_state = MemberState { is_resting: true, ..node.inspect_replica(catalog, &replica) };
    (last_state.status.voters, last_state.status.majorities, last_state.status.matched) = Default::default(); // half of its memory

    let rest = RestingReplica { last_state, holders: partition.replicas.clone(), due_ms };
    node.shared.replicas.write().remove(&group);
    // From here on the replica can be resumed. This same task would start it, so not before it has stopped.
    node.shared.resting.lock().insert(group, rest.into());
    replica.shutdown().await;
    node.shared.log.shrink(group);
    tracing::debug!(group = group.0, "stopped a replica until it is needed");
}
