//! Replicas at rest. The stream of a deleted table is kept for a day and seldom read, but even when idle, each of its
//! groups takes 200 KB of memory on every node that has a replica. So an unused replica of a deleted table stops, and
//! is shown in the state it had then.
//!
//! The replica starts again when it is needed, and is available a moment later. It may be needed by a reader, a
//! trigger, another member of the group, the catalog if the members are to change, or the trimmer once the oldest
//! record is too old. For its group it is then like a replica whose node was restarted: if there are other members,
//! there is an election, which takes a second or two.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use tokio::sync::Notify;
use watertable_core::{
    catalog::{Catalog, Partition, Stream},
    model::{
        HashRange,
        id::{GroupId, NodeId, TableId},
    },
    stream::CLOCK_OFFSET_MS_MAX,
};

use super::handle::Replica;
use crate::{
    node::{Inspected, Node, shards::trimmer},
    raft::Role,
};

/// How often unused replicas are looked for, in heartbeats: every 5 s by default.
const LOOK_BEATS: u32 = 50;

/// The replicas at rest on a node.
#[derive(Default)]
pub(crate) struct Resting {
    /// Boxed: the nodes of the map are half empty.
    replicas: Mutex<BTreeMap<GroupId, Box<Rest>>>,
    roused: Notify,
}

/// A replica at rest.
struct Rest {
    place: (TableId, HashRange),
    /// Its state when it stopped, without the members: they were the `holders`, and all had the whole log.
    was: Inspected,
    /// The nodes that were to hold the partition then.
    holders: Vec<NodeId>,
    /// When its records must be checked for trimming, ms since 1970.
    due_ms: u64,
}

impl Rest {
    /// Its whole state when it stopped.
    fn inspect(&self) -> Inspected {
        let mut was = self.was.clone();
        let status = &mut was.status;
        status.voters = self.holders.iter().copied().collect();
        status.majorities = vec![status.voters.clone()];
        if status.role == Role::Leader {
            status.matched = self.holders.iter().map(|holder| (*holder, status.last_index)).collect();
        }
        was
    }

    /// Whether the replica must start again although nothing has asked for it.
    fn is_over(&self, node: &Node, catalog: &Catalog, partition: &Partition) -> bool {
        let leader = self.was.status.leader;
        self.due_ms <= node.now_ms()
            || self.holders != partition.replicas
            || !leader.is_some_and(|leader| node.shared.peers.is_alive(leader))
            || gives_up(catalog, partition.table)
    }
}

impl Resting {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Box<Rest>>> {
        self.replicas.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of replicas at rest.
    pub fn count(&self) -> u64 {
        self.lock().len() as u64
    }

    /// Whether a group's replica is at rest.
    pub fn has(&self, group: GroupId) -> bool {
        self.lock().contains_key(&group)
    }

    /// Wakes a replica: it is started again at once.
    pub fn rouse(&self, group: GroupId) {
        if self.lock().remove(&group).is_some() {
            self.roused.notify_one();
        }
    }

    /// Returns when a replica has been woken.
    pub async fn roused(&self) {
        self.roused.notified().await;
    }

    /// A view of each replica at rest, as it was when it stopped.
    pub fn inspect<T>(&self, view: impl Fn(&Inspected) -> T) -> Vec<T> {
        self.lock().values().map(|rest| view(&rest.inspect())).collect()
    }

    /// Forgets the replicas of deleted groups; returns the table and hash range of each.
    pub fn forget(&self, is_gone: impl Fn(GroupId) -> bool) -> Vec<(GroupId, (TableId, HashRange))> {
        let gone = self.lock().extract_if(.., |group, _| is_gone(*group)).collect::<Vec<_>>();
        gone.into_iter().map(|(group, rest)| (group, rest.place)).collect()
    }

    /// Wakes the replicas whose rest [is over](Rest::is_over).
    pub fn rouse_due(&self, node: &Node, catalog: &Catalog) {
        self.lock().retain(|group, rest| {
            catalog.partitions.get(group).is_none_or(|partition| !rest.is_over(node, catalog, partition))
        });
    }
}

/// How often [`look`] is called.
pub(crate) fn look_every(heartbeat: Duration) -> Duration {
    heartbeat * LOOK_BEATS
}

/// Stops the replicas of deleted tables that nothing has used since the last look.
pub(crate) async fn look(node: &Node, catalog: &Catalog) {
    let unused =
        node.replicas().into_iter().filter(|replica| !replica.is_used.swap(false, Ordering::Relaxed));
    let idle = unused.filter(|replica| may_rest(node, catalog, replica));
    join_all(idle.map(|replica| put_to_rest(node, catalog, replica))).await;
}

fn may_rest(node: &Node, catalog: &Catalog, replica: &Replica) -> bool {
    let is_deleted = catalog.tables.get(&replica.table).is_some_and(|table| table.deleted_ms.is_some());
    if !is_deleted || !replica.group.is_asleep() || gives_up(catalog, replica.table) {
        return false;
    }
    // An election, members that are behind, and changes of the members come first.
    let status = replica.group.status();
    if replica.group.lacks_leader() || status.matched.values().any(|at| *at != status.last_index) {
        return false;
    }
    let wanted =
        catalog.partitions.get(&replica.group.id()).map(|partition| partition.replicas.iter().copied());
    if status.is_joint() || wanted.is_none_or(|wanted| wanted.collect::<BTreeSet<_>>() != status.voters) {
        return false;
    }
    let published = replica.published.borrow();
    // The trimmer has to watch a log whose timestamps are in the future.
    let is_ahead = published.now_ms > node.now_ms() + CLOCK_OFFSET_MS_MAX;
    published.open_shard().is_none() && !is_ahead && replica.sending.load(Ordering::Acquire) == 0
}

/// Whether a stream of the table is discarded, and so trimmed at once.
fn gives_up(catalog: &Catalog, table: TableId) -> bool {
    catalog.tables.get(&table).is_some_and(|table| table.streams.iter().any(Stream::is_discarded))
}

async fn put_to_rest(node: &Node, catalog: &Catalog, replica: Arc<Replica>) {
    let group = replica.group.id();
    let (Some(partition), Some(due_ms)) =
        (catalog.partitions.get(&group), trimmer::due_ms(node, &replica).await)
    else {
        return;
    };
    let mut was = Inspected { rests: true, ..node.inspect_replica(catalog, &replica) };
    (was.status.voters, was.status.majorities, was.status.matched) = Default::default(); // half of its memory
    let place = (replica.table, replica.range);
    let rest = Rest { place, was, holders: partition.replicas.clone(), due_ms };
    node.shared.replicas.write().unwrap_or_else(PoisonError::into_inner).remove(&group);
    // From here on the replica can be woken. The task that runs this function starts it, so not before it has stopped.
    node.shared.resting.lock().insert(group, rest.into());
    replica.end().await;
    node.shared.log.shrink(group);
    tracing::debug!(group = group.0, "stopped the replica of a deleted table until it is needed");
}
