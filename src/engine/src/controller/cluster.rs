//! Maintains the cluster while this node leads the catalog. A separate task from `groups`, because a catalog without a
//! majority takes a long time to fail a command.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use watertable_core::{
    catalog::{Catalog, Command, REPLICAS, SplitCommand},
    model::id::NodeId,
    planner::{NodeState, successor_of},
};
use watertable_raft::Status;

use super::{groups::change_membership, handover::Impairments, leaving, voters::MembershipChange};
use crate::node::Node;

/// A learner becomes a voter of the catalog once it lags by at most this many entries.
const LAG_MAX: u64 = 4;

/// Runs until the node stops. Stops the node if one of its groups has failed.
pub(super) async fn run(node: Node, heartbeat: Duration) {
    let mut ticks = tokio::time::interval(heartbeat * 10);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let failure = node.replicas().iter().find_map(|replica| replica.group.failure());
        if let Some(failure) = failure.or_else(|| node.catalog_group().failure()) {
            return node.fail(failure);
        }
        let states = node.observe_nodes();
        if node.leads_catalog() {
            maintain(&node, &states).await;
        }
    }
}

async fn maintain(node: &Node, states: &BTreeMap<NodeId, NodeState>) {
    let group = node.catalog_group();
    let (status, catalog) = (group.status(), node.catalog());
    let is_usable = |it| node.is_alive(it) && !catalog.leaving.contains(&it);
    if let Some((to, reason)) = Impairments::of(node).successor(node.id(), &status, is_usable) {
        tracing::info!(group = group.id().0, to = to.0, ?reason, "transferring leadership");
        return group.transfer_leadership(to).await;
    }
    let absent = &node.nodes_out_of_service() | &catalog.leaving;
    let present = catalog.nodes.keys().copied().filter(|member| !absent.contains(member)).collect();
    let successor = |member: NodeId| successor_of(&catalog, states, member);
    let predecessors: BTreeSet<NodeId> =
        states.keys().copied().filter(|member| successor(*member).is_some()).collect();
    // Like its replicas, the vote of a node that has a successor moves at once, even while the planner is paused.
    let is_lost = |member: &NodeId| {
        predecessors.contains(member) || (!catalog.is_planner_paused && node.is_lost(&states[member]))
    };
    let lost = states.keys().copied().filter(is_lost).collect();
    // A leaving node that has lost its vote while it was down must still learn where its replicas go: it may lead some.
    let is_needed = |it: &NodeId| node.is_alive(*it) && catalog.replicas_on(*it) > 0;
    let emptying = catalog.leaving.iter().copied().filter(is_needed).collect();
    let change = next_change(&catalog, &status, &present, &lost, node.id());
    let change = change.or_else(|| drop_predecessor(&status.voters, successor));
    match change.or_else(|| add_learners(&status, &emptying, node.id())) {
        // The rest need not wait for learners.
        Some(step @ MembershipChange::AddLearners(_)) => change_membership(group, step).await,
        Some(step) => return change_membership(group, step).await,
        None => {}
    }
    leaving::remove_predecessor(node, &predecessors, &status.voters).await;
    leaving::step(node).await;
    reconcile_catalog(node, &catalog).await;
}

/// The next change to the catalog's group, led by `me`: every node is a member, and some are
/// [voters](Catalog::wanted_voters). A learner takes the vote of a node that is lost.
fn next_change(
    catalog: &Catalog,
    status: &Status,
    present: &BTreeSet<NodeId>,
    lost: &BTreeSet<NodeId>,
    me: NodeId,
) -> Option<MembershipChange> {
    if status.is_joint() {
        return Some(MembershipChange::FinishJoint);
    }
    let candidates = present.difference(&status.voters).copied();
    let candidates: BTreeSet<_> = candidates.filter(|member| status.is_caught_up(*member, LAG_MAX)).collect();
    if let (Some(old), Some(new)) = (status.voters.intersection(lost).next(), candidates.first()) {
        let others = status.voters.iter().filter(|voter| *voter != old);
        return Some(MembershipChange::SetVoters(others.chain([new]).copied().collect()));
    }
    let wanted = catalog.wanted_voters(&status.voters, &candidates, Some(me), |it| present.contains(&it));
    if wanted != status.voters {
        return Some(MembershipChange::SwapVoters(wanted));
    }
    add_learners(status, present, me)
}

/// Takes the vote from a node whose successor votes, too. In a cluster of four, the successor is the fifth member, so all
/// become voters, and no learner is left to take that vote.
fn drop_predecessor(
    voters: &BTreeSet<NodeId>,
    successor: impl Fn(NodeId) -> Option<NodeId>,
) -> Option<MembershipChange> {
    if voters.len() <= REPLICAS {
        return None;
    }
    let is_redundant =
        |voter: &NodeId| successor(*voter).is_some_and(|successor| voters.contains(&successor));
    let predecessor = voters.iter().copied().find(is_redundant)?;
    let others = voters.iter().copied().filter(|voter| *voter != predecessor);
    Some(MembershipChange::SetVoters(others.collect()))
}

/// Adds those of the nodes that are no members.
fn add_learners(status: &Status, nodes: &BTreeSet<NodeId>, me: NodeId) -> Option<MembershipChange> {
    let is_known = |member: &NodeId| *member == me || status.matched.contains_key(member);
    let unknown: BTreeSet<NodeId> = nodes.iter().copied().filter(|member| !is_known(member)).collect();
    (!unknown.is_empty()).then_some(MembershipChange::AddLearners(unknown))
}

/// Deletes expired streams and split partitions.
async fn reconcile_catalog(node: &Node, catalog: &Catalog) {
    let dead = node.dead_nodes();
    let now_ms = node.certain_ms();
    if catalog.needs_reaping(now_ms)
        && let Err(error) = node.command(Command::Reap { now_ms }).await
    {
        tracing::debug!(%error, "could not delete expired streams; retrying");
    }
    let retirements = catalog.retirements(now_ms);
    if !retirements.is_empty()
        && !retirements.iter().any(|(_, group)| catalog.may_be_recovered(*group, &dead))
        && let Err(error) = node.command(Command::Split(SplitCommand::Retire { now_ms })).await
    {
        tracing::debug!(%error, "could not retire split partitions; retrying");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{at, leader, nodes};

    fn step(status: &Status, present: &[u64]) -> Option<MembershipChange> {
        next_change(&Catalog::default(), status, &nodes(present), &nodes(&[]), NodeId(1))
    }

    #[test]
    fn the_catalog_grows_from_one_voter_to_three_and_five() {
        let alone = leader(&[1], 50, &[]);
        assert_eq!(step(&alone, &[1, 2]), Some(MembershipChange::AddLearners(nodes(&[2]))));
        let one = leader(&[1], 50, &[(2, at(50))]);
        assert_eq!(step(&one, &[1, 2]), None, "two voters would need both");
        let two = leader(&[1], 50, &[(2, at(50)), (3, at(47))]);
        assert_eq!(step(&two, &[1, 2, 3]), Some(MembershipChange::SwapVoters(nodes(&[1, 2, 3]))));
        let many: Vec<_> = (2..8).map(|node| (node, at(50))).collect();
        let all = [1, 2, 3, 4, 5, 6, 7];
        assert_eq!(
            step(&leader(&[1, 2, 3], 50, &many), &all),
            Some(MembershipChange::SwapVoters(nodes(&[1, 2, 3, 4, 5])))
        );
        assert_eq!(step(&leader(&[1, 2, 3, 4, 5], 50, &many), &all), None, "the others only learn");
    }

    #[test]
    fn a_learner_takes_the_vote_of_a_lost_node() {
        let status = leader(&[1, 2, 3], 50, &[(2, at(50)), (3, at(10)), (4, at(50))]);
        let step = |present: &[u64], lost: &[u64]| {
            next_change(&Catalog::default(), &status, &nodes(present), &nodes(lost), NodeId(1))
        };
        assert_eq!(step(&[1, 2, 4], &[3]), Some(MembershipChange::SetVoters(nodes(&[1, 2, 4]))));
        assert_eq!(step(&[1, 2, 4], &[]), None, "it is only down");
        assert_eq!(step(&[1, 2], &[3, 4]), None, "no other can");
    }

    #[test]
    fn a_node_loses_its_vote_if_its_successor_votes_and_three_voters_remain() {
        let step = |voters: &[u64]| {
            drop_predecessor(&nodes(voters), |node| (node == NodeId(3)).then_some(NodeId(5)))
        };
        assert_eq!(step(&[1, 2, 3, 4, 5]), Some(MembershipChange::SetVoters(nodes(&[1, 2, 4, 5]))));
        assert_eq!(step(&[1, 2, 3, 4]), None, "the successor will take that vote");
        assert_eq!(step(&[1, 3, 5]), None);
    }

    #[test]
    fn only_nodes_that_are_there_become_voters() {
        let status = leader(&[1], 50, &[(2, at(50)), (3, at(45)), (4, at(50))]);
        assert_eq!(step(&status, &[1, 2, 3]), None, "node 3 is behind, node 4 is absent");
    }
}
