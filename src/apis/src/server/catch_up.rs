//! Whether the replicas of a node have caught up since it started, so that another node may be stopped. A node at
//! the address of a dead member must first have taken over from that member: before, it has no replicas that could lag.
//!
//! Once they have, the result stays: a node that falls behind under load must not lose its clients to the others.

use std::collections::BTreeMap;

use watertable_core::{catalog::Partition, model::id::GroupId};
use watertable_engine::node::Node;

/// Under load, every follower has this many entries left to apply.
const UNAPPLIED_MAX: u64 = 100;

/// How far a replica has come.
#[derive(Clone, Copy, Default)]
struct Progress {
    logged: u64,
    applied: u64,
}

/// Compares the replicas of a node with those on the other nodes.
#[derive(Default)]
pub(super) struct CatchUp {
    /// What other replicas had applied when they first answered. Unlike what they have now, this can be reached under load.
    targets: BTreeMap<GroupId, u64>,
    is_done: bool,
}

impl CatchUp {
    /// Asks the other nodes, unless it is done already.
    pub(crate) async fn is_done(&mut self, node: &Node) -> bool {
        if self.is_done {
            return true;
        }
        if node.awaits_takeover() {
            return false;
        }
        let (inventories, catalog) = (node.inventories(true).await, node.catalog());
        if node.node_views().iter().any(|other| other.alive && !inventories.contains_key(&other.node)) {
            return false;
        }
        // No partition depends on a replica that is coming here only for balance.
        let is_needed = |partition: &Partition| {
            let is_balancing = partition.placement.moving.as_ref().is_some_and(|it| it.reason.is_balancing());
            partition.replicas.contains(&node.id()) && !(is_balancing && partition.is_incoming(node.id()))
        };
        let belongs_here =
            |group| group == GroupId::CATALOG || catalog.partitions.get(&group).is_some_and(is_needed);
        let (mut own, mut elsewhere) = (BTreeMap::new(), BTreeMap::new());
        for (holder, inventory) in inventories {
            for replica in inventory.replicas.iter().filter(|replica| belongs_here(replica.group)) {
                let applied = replica.applied_index;
                if holder == node.id() {
                    own.insert(replica.group, Progress { logged: replica.last_index.max(applied), applied });
                } else {
                    let newest = elsewhere.entry(replica.group).or_default();
                    *newest = applied.max(*newest);
                }
            }
        }
        self.is_done = self.compare(&own, &elsewhere);
        self.is_done
    }

    /// `elsewhere`: the newest entry that another replica has applied, for each group that belongs on this node.
    fn compare(&mut self, own: &BTreeMap<GroupId, Progress>, elsewhere: &BTreeMap<GroupId, u64>) -> bool {
        let mut has_all = true;
        for (group, newest) in elsewhere {
            let target = *self.targets.entry(*group).or_insert(*newest);
            let Progress { logged, applied } = own.get(group).copied().unwrap_or_default();
            has_all &= logged >= target && applied.saturating_add(UNAPPLIED_MAX) >= *newest;
        }
        has_all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_has_caught_up_with_all_that_it_missed_and_most_of_what_came_since() {
        let (mut catch_up, group) = (CatchUp::default(), GroupId(7));
        assert!(!catch_up.compare(&BTreeMap::new(), &[(group, 50)].into()), "it has no replica yet");
        let mut compare = |logged, applied, newest| {
            catch_up.compare(&[(group, Progress { logged, applied })].into(), &[(group, newest)].into())
        };
        assert!(!compare(49, 49, 50), "one entry is missing");
        assert!(!compare(900, 60, 900), "the others have gone on");
        assert!(compare(990, 980, 1000));
    }
}
