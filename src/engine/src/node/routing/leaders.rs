//! Finds the leader of a partition.
//!
//! A node with a replica hears from the leader, and the others learn of it from the catalog. Either may fail while the
//! partition works: a link is cut, or the catalog has no majority. So after a failed attempt, a node asks the replicas.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use watertable_core::{
    catalog::Catalog,
    model::id::{GroupId, NodeId},
};

use super::{partition::PartitionRequest, request::GetLeader};
use crate::node::{Error, Node, replica::handle::Replica};

/// How long a replica may take to name its leader, and the shortest time between two rounds of questions.
const ASK_TIMEOUT: Duration = Duration::from_millis(200);

/// What replicas on other nodes have said of their leaders.
#[derive(Default)]
pub(crate) struct LeaderHints(Mutex<Hints>);

#[derive(Default)]
struct Hints {
    /// Leaders, with their terms, that the catalog does not list.
    leaders: BTreeMap<GroupId, (NodeId, u64)>,
    /// The partitions whose replicas were asked since `round` began.
    asked: BTreeSet<GroupId>,
    round: Option<Instant>,
}

impl LeaderHints {
    fn lock(&self) -> MutexGuard<'_, Hints> {
        self.0.lock()
    }
}

impl Hints {
    /// Whether it is time to ask about a partition again. Forgets what the catalog knows by now.
    fn is_due(&mut self, catalog: &Catalog, group: GroupId) -> bool {
        if self.round.is_none_or(|round| round.elapsed() >= ASK_TIMEOUT) {
            self.round = Some(Instant::now());
            self.asked.clear();
            self.leaders.retain(|group, (_, term)| {
                catalog
                    .partitions
                    .get(group)
                    .is_some_and(|it| it.leader.is_none_or(|(_, listed)| listed < *term))
            });
        }
        self.asked.insert(group)
    }
}

impl PartitionRequest for GetLeader {
    async fn handle(self, _: &Node, replica: &Replica) -> Result<Option<(NodeId, u64)>, Error> {
        Ok(replica.group.leadership().leader_and_term())
    }
}

impl Node {
    /// The node that leads a partition, as far as this one knows.
    pub(crate) fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.leader_of(&self.catalog(), group)
    }

    /// The same, with a given catalog.
    pub(crate) fn leader_of(&self, catalog: &Catalog, group: GroupId) -> Option<NodeId> {
        let partition = catalog.partitions.get(&group);
        // A replica that has moved to another node no longer learns who leads.
        let is_assigned = partition.is_none_or(|partition| partition.replicas.contains(&self.id()));
        let own = self.running_replica(group).filter(|_| is_assigned);
        let hint = self.shared.leader_hints.lock().leaders.get(&group).copied();
        let known = [
            // After a recovery, the terms of the lost replicas may be the highest.
            hint.filter(|(node, _)| partition.is_some_and(|partition| partition.replicas.contains(node))),
            partition.and_then(|partition| partition.leader),
            own.and_then(|replica| replica.group.leadership().leader_and_term()),
        ];
        known.into_iter().flatten().max_by_key(|(_, term)| *term).map(|(leader, _)| leader)
    }

    /// Asks the other replicas of a partition who leads it, unless that was just done. This also wakes them.
    pub(super) async fn ask_for_leader(&self, catalog: &Catalog, group: GroupId) {
        let Some(partition) = catalog.partitions.get(&group) else { return };
        if !self.shared.leader_hints.lock().is_due(catalog, group) {
            return;
        }
        let deadline = Instant::now() + ASK_TIMEOUT;
        let others = partition.replicas.iter().filter(|node| **node != self.id());
        let questions = others.map(async |node| {
            if let Ok(Some(named)) = self.call(*node, group, GetLeader, deadline).await {
                let mut hints = self.shared.leader_hints.lock();
                let known = hints.leaders.entry(group).or_insert(named);
                *known = std::cmp::max_by_key(*known, named, |(_, term)| *term);
            }
        });
        join_all(questions).await;
    }
}
