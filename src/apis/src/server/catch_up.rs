//! Whether the replicas of a node have caught up since it started, so that another node may be stopped. A node at
//! the address of a dead member must first have taken over from that member: before, it has no replicas that could lag.
//!
//! Once they have, the result stays: a node that falls behind under load must not lose its clients to the others.

use std::collections::BTreeMap;

use watertable_core::{
    catalog::{Catalog, Partition},
    model::id::{GroupId, NodeId},
};
use watertable_engine::node::{Node, ReplicaView, Role};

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
            partition.replicas.contains(&node.id()) && !partition.is_incoming_for_balance(node.id())
        };
        let belongs_here =
            |group| group == GroupId::CATALOG || catalog.partitions.get(&group).is_some_and(is_needed);
        let mut views = BTreeMap::<GroupId, Vec<_>>::new();
        for (holder, inventory) in &inventories {
            for replica in inventory.replicas.iter().filter(|replica| belongs_here(replica.group)) {
                views.entry(replica.group).or_default().push((*holder, replica));
            }
        }
        let mut own = BTreeMap::new();
        let mut elsewhere = BTreeMap::new();
        for (group, views) in views {
            let others = views.iter().filter(|(holder, _)| *holder != node.id());
            elsewhere.extend(others.map(|(_, view)| (group, view.applied_index)).max());
            if has_leader(&views) || !takes_writes(&catalog, group) {
                own.extend(progress_of(node.id(), &views).map(|progress| (group, progress)));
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

/// The groups of split partitions and deleted tables may rest without a leader.
fn takes_writes(catalog: &Catalog, group: GroupId) -> bool {
    let Some(partition) = catalog.partitions.get(&group) else { return group == GroupId::CATALOG };
    let is_of_live_table =
        catalog.tables.get(&partition.table).is_some_and(|table| table.deleted_ms.is_none());
    is_of_live_table && !partition.is_split()
}

/// Whether a group has a leader in its newest term, by the views of all its replicas.
fn has_leader(views: &[(NodeId, &ReplicaView)]) -> bool {
    let newest_term = views.iter().map(|(_, view)| view.term).max();
    views.iter().any(|(_, view)| view.role == Role::Leader && Some(view.term) == newest_term)
}

/// How far a node's replica has come, by the views of all replicas of its group. An entry counts once its leader knows that the
/// replica has it: only then can it be part of a majority.
fn progress_of(node: NodeId, views: &[(NodeId, &ReplicaView)]) -> Option<Progress> {
    let (_, own) = views.iter().find(|(holder, _)| *holder == node)?;
    let newest_term = views.iter().map(|(_, view)| view.term).max()?;
    let others = views.iter().filter(|(holder, view)| *holder != node && view.term == newest_term);
    let confirmed = others.filter_map(|(_, view)| view.matched.get(&node).copied()).max();
    let logged = own.last_index.max(own.applied_index).min(confirmed.unwrap_or(u64::MAX));
    Some(Progress { logged, applied: own.applied_index })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_count_once_the_leader_knows_of_them() {
        let view = |term, matched: &[(NodeId, u64)]| ReplicaView {
            group: GroupId(7),
            table: None,
            role: if matched.is_empty() { Role::Follower } else { Role::Leader },
            term,
            last_index: 50,
            applied_index: 50,
            floor_index: 0,
            trim_index: 0,
            leader: None,
            is_owner: true,
            matched: matched.iter().copied().collect(),
        };
        let me = NodeId(3);
        let logged = |other| progress_of(me, &[(NodeId(1), &other), (me, &view(2, &[]))]).unwrap().logged;
        assert_eq!(logged(view(2, &[(me, 20)])), 20);
        assert_eq!(logged(view(2, &[(me, 50)])), 50);

        let is_led = |other| has_leader(&[(NodeId(1), &other), (me, &view(2, &[]))]);
        assert!(is_led(view(2, &[(me, 50)])));
        assert!(!is_led(view(2, &[])));
        assert!(!is_led(view(1, &[(me, 50)])), "that leader is deposed");
    }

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
