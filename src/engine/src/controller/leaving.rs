//! Removes nodes from the cluster for good. Runs on the catalog's leader: first a node's replicas move to others, then
//! it leaves the catalog's group, then the catalog forgets it.

use std::collections::BTreeSet;

use watertable_core::{
    catalog::{Catalog, Command, MOVES_MAX, MemberCommand},
    health::GroupHealth,
    model::id::{GroupId, NodeId},
};

use super::{
    groups::change,
    voters::{Step, is_close},
};
use crate::{node::Node, raft::Status};

/// A node may replace the leaving one as a voter if it lacks at most this many entries.
const CLOSE: u64 = 4;

/// Takes the next step, on the catalog's leader; `false`: no node is leaving, or none can leave now.
pub(super) async fn step(node: &Node) -> bool {
    let catalog = node.catalog();
    let Some(leaving) = catalog.leaving.first().copied() else { return false };
    if let Err(why) = catalog.may_leave(leaving, &node.absent()) {
        tracing::debug!(node = leaving.0, %why, "a node cannot leave now");
        return false;
    }
    let health = node.health(true).await;
    let is_moving = |group: &&GroupHealth| {
        let partition = catalog.partitions.get(&group.group);
        partition.is_some_and(|it| it.replicas.iter().copied().collect::<BTreeSet<_>>() != group.voters)
    };
    let moving = health.groups.iter().filter(is_moving).count();
    // While a partition has no leader though it could have one, the leaving node may hold its only complete replica.
    let is_needed = |group: &GroupHealth| {
        let has_no_heir = group.leader.is_none() && group.is_writable();
        group.group != GroupId::CATALOG && (has_no_heir || group.voters.contains(&leaving))
    };
    let step = if catalog.replicas_on(leaving) > 0 {
        if moving >= MOVES_MAX {
            return true;
        }
        MemberCommand::Relocate
    } else if health.groups.iter().any(is_needed) {
        return true;
    } else if let Some(step) = out_of_catalog(node, &catalog, leaving) {
        if let Some(step) = step {
            change(node.catalog_group(), step).await;
        }
        return true;
    } else {
        MemberCommand::Forget { node: leaving }
    };
    let is_last = matches!(step, MemberCommand::Forget { .. });
    match node.command(Command::Member(step)).await {
        Ok(_) if is_last => tracing::info!(node = leaving.0, "a node has left the cluster"),
        Ok(_) => {}
        Err(error) => tracing::debug!(%error, "could not remove a node yet; will try again"),
    }
    true
}

/// The next step to remove a node from the catalog's group. `None`: it is not a member any more; `Some(None)`: it is, but
/// that cannot be changed now.
fn out_of_catalog(node: &Node, catalog: &Catalog, leaving: NodeId) -> Option<Option<Step>> {
    let is_present = |other: NodeId| node.peers().is_alive(other) && catalog.nodes.contains_key(&other);
    next(&node.catalog_group().status(), leaving, node.id(), is_present)
}

fn next(
    status: &Status,
    leaving: NodeId,
    me: NodeId,
    is_present: impl Fn(NodeId) -> bool,
) -> Option<Option<Step>> {
    let is_present = |other: &NodeId| *other != leaving && is_present(*other);
    let others = || status.matched.keys().copied().filter(is_present);
    let is_voter = |other: &NodeId| status.voters.contains(other);
    let learner = || others().find(|other| !is_voter(other) && is_close(status, *other, CLOSE));
    if leaving == me {
        let heir = others().filter(is_voter).max_by_key(|other| status.matched.get(other));
        // If the leaving node is the only voter, another one must vote before it can lead.
        let alone = || learner().map(|heir| Step::Vote([leaving, heir].into()));
        return Some(heir.map(Step::HandOver).or_else(alone));
    }
    if status.voters.contains(&leaving) {
        let mut voters = status.voters.clone();
        voters.remove(&leaving);
        voters.extend(learner());
        let present = voters.iter().filter(|other| **other == me || is_present(other)).count();
        // Without a majority the change could not be finished.
        return Some((2 * present > voters.len()).then_some(Step::Vote(voters)));
    }
    status.matched.contains_key(&leaving).then_some(Some(Step::Dismiss(leaving)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::care::sample::{at, leader, nodes};

    const ME: NodeId = NodeId(1);

    fn step(status: &Status, leaving: u64, dead: &[u64]) -> Option<Option<Step>> {
        next(status, NodeId(leaving), ME, |node| !dead.contains(&node.0))
    }

    #[test]
    fn another_node_takes_the_vote_of_the_one_that_leaves() {
        let status = leader(&[1, 2, 3], 50, &[(2, at(50)), (3, at(50)), (4, at(48)), (5, at(10))]);
        assert_eq!(step(&status, 3, &[3]), Some(Some(Step::Vote(nodes(&[1, 2, 4])))));
        assert_eq!(step(&status, 3, &[4]), Some(Some(Step::Vote(nodes(&[1, 2])))), "node 5 is behind");
        assert_eq!(step(&status, 3, &[2, 4]), Some(None), "one of two is no majority");
        assert_eq!(step(&status, 4, &[]), Some(Some(Step::Dismiss(NodeId(4)))));
        assert_eq!(step(&status, 6, &[]), None);
    }

    #[test]
    fn a_leader_that_leaves_hands_over_first() {
        let status = leader(&[1, 2, 3], 50, &[(2, at(49)), (3, at(50))]);
        assert_eq!(step(&status, 1, &[]), Some(Some(Step::HandOver(NodeId(3)))));
        let alone = leader(&[1], 50, &[(2, at(49))]);
        assert_eq!(step(&alone, 1, &[]), Some(Some(Step::Vote(nodes(&[1, 2])))));
        assert_eq!(step(&alone, 1, &[2]), Some(None));
    }
}
