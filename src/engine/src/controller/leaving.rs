//! Removes nodes from the cluster permanently. Runs on the catalog's leader: first a node's replicas move to others
//! (`moves`), then it leaves the catalog's group, then the catalog forgets it.

use std::collections::BTreeSet;

use watertable_core::{
    catalog::{Command, MemberCommand},
    health::GroupHealth,
    model::id::{GroupId, NodeId},
};
use watertable_raft::Status;

use super::{groups::change_membership, voters::MembershipChange};
use crate::node::Node;

/// A node may replace the leaving one as a voter if it lags by at most this many entries.
const LAG_MAX: u64 = 4;

/// Begins to remove one of the `predecessors` whose successor has taken over. As a member that is down, it would hold up
/// rotations and upgrades for ever. `voters`: those of the catalog.
pub(super) async fn remove_predecessor(
    node: &Node,
    predecessors: &BTreeSet<NodeId>,
    voters: &BTreeSet<NodeId>,
) {
    let catalog = node.catalog();
    let may_remove = |member: &NodeId| catalog.may_remove_predecessor(*member, voters, &node.dead_nodes());
    let Some(replaced) = predecessors.iter().copied().find(may_remove) else { return };
    match node.command(Command::Member(MemberCommand::Leave { node: replaced })).await {
        Ok(_) => tracing::info!(node = replaced.0, "removing a node: another one has taken over its address"),
        Err(error) => tracing::debug!(%error, "could not remove a replaced node yet; retrying"),
    }
}

/// Takes the next step of a removal, if a node is leaving.
pub(super) async fn step(node: &Node) {
    let catalog = node.catalog();
    let Some(leaving) = catalog.leaving.first().copied() else { return };
    if let Err(reason) = catalog.check_removal(leaving, &node.dead_nodes()) {
        return tracing::debug!(node = leaving.0, %reason, "a node cannot leave now");
    }
    if catalog.replicas_on(leaving) > 0 {
        return;
    }
    // While a partition has no leader though it could have one, the leaving node may hold its only complete replica.
    let is_needed = |group: &GroupHealth| {
        let awaits_election = group.leader.is_none() && (group.is_writable() || !group.lost.is_empty());
        group.group != GroupId::CATALOG && (awaits_election || group.voters.contains(&leaving))
    };
    if node.health(true).await.groups.iter().any(is_needed) {
        return;
    }
    let status = node.catalog_group().status();
    if leaving == node.id() || status.voters.contains(&leaving) || status.matched.contains_key(&leaving) {
        let is_present = |other: NodeId| node.peers().is_alive(other) && catalog.nodes.contains_key(&other);
        if let Some(change) = next_change(&status, leaving, node.id(), is_present) {
            change_membership(node.catalog_group(), change).await;
        }
        return;
    }
    match node.command(Command::Member(MemberCommand::Forget { node: leaving })).await {
        Ok(_) => tracing::info!(node = leaving.0, "a node has left the cluster"),
        Err(error) => tracing::debug!(%error, "could not remove a node yet; retrying"),
    }
}

/// The next change that removes a node from the catalog's group; `None` if none is possible now.
fn next_change(
    status: &Status,
    leaving: NodeId,
    me: NodeId,
    is_present: impl Fn(NodeId) -> bool,
) -> Option<MembershipChange> {
    let is_present = |other: &NodeId| *other != leaving && is_present(*other);
    let others = || status.matched.keys().copied().filter(is_present);
    let is_voter = |other: &NodeId| status.voters.contains(other);
    let learner = || others().find(|other| !is_voter(other) && status.is_caught_up(*other, LAG_MAX));
    if leaving == me {
        let successor = others().filter(is_voter).max_by_key(|other| status.matched.get(other));
        // If the leaving node is the only voter, another one must vote before it can lead.
        let alone = || learner().map(|successor| MembershipChange::SetVoters([leaving, successor].into()));
        return successor.map(MembershipChange::TransferLeader).or_else(alone);
    }
    if status.voters.contains(&leaving) {
        let mut voters = status.voters.clone();
        voters.remove(&leaving);
        voters.extend(learner());
        let present = voters.iter().filter(|other| **other == me || is_present(other)).count();
        // Without a majority the change could not be finished.
        return (2 * present > voters.len()).then_some(MembershipChange::SetVoters(voters));
    }
    status.matched.contains_key(&leaving).then_some(MembershipChange::RemoveLearner(leaving))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{at, leader, nodes};

    const ME: NodeId = NodeId(1);

    fn step(status: &Status, leaving: u64, dead: &[u64]) -> Option<MembershipChange> {
        next_change(status, NodeId(leaving), ME, |node| !dead.contains(&node.0))
    }

    #[test]
    fn another_node_takes_the_vote_of_the_one_that_leaves() {
        let status = leader(&[1, 2, 3], 50, &[(2, at(50)), (3, at(50)), (4, at(48)), (5, at(10))]);
        assert_eq!(step(&status, 3, &[3]), Some(MembershipChange::SetVoters(nodes(&[1, 2, 4]))));
        assert_eq!(
            step(&status, 3, &[4]),
            Some(MembershipChange::SetVoters(nodes(&[1, 2]))),
            "node 5 is behind"
        );
        assert_eq!(step(&status, 3, &[2, 4]), None, "one of two is no majority");
        assert_eq!(step(&status, 4, &[]), Some(MembershipChange::RemoveLearner(NodeId(4))));
        assert_eq!(step(&status, 6, &[]), None);
    }

    #[test]
    fn a_leaving_leader_transfers_leadership_first() {
        let status = leader(&[1, 2, 3], 50, &[(2, at(49)), (3, at(50))]);
        assert_eq!(step(&status, 1, &[]), Some(MembershipChange::TransferLeader(NodeId(3))));
        let alone = leader(&[1], 50, &[(2, at(49))]);
        assert_eq!(step(&alone, 1, &[]), Some(MembershipChange::SetVoters(nodes(&[1, 2]))));
        assert_eq!(step(&alone, 1, &[2]), None);
    }
}
