//! Maintains the cluster while this node leads the catalog. A separate task from `groups`, because a catalog without a
//! majority takes a long time to fail a command.

use std::{collections::BTreeSet, time::Duration};

use watertable_core::{
    catalog::{CATALOG_VOTERS_MAX, Catalog, Command, target_group_size},
    model::id::NodeId,
};

use super::{
    groups::change_membership,
    leaving,
    voters::{MembershipChange, is_caught_up},
};
use crate::{node::Node, raft::Status};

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
        if node.leads_catalog() {
            maintain(&node).await;
        }
    }
}

async fn maintain(node: &Node) {
    let group = node.catalog_group();
    let (status, catalog) = (group.status(), node.catalog());
    let absent = &node.dead_nodes() | &catalog.leaving;
    let present = catalog.nodes.keys().copied().filter(|member| !absent.contains(member)).collect();
    match next_change(&status, &present, node.id()) {
        // The rest need not wait for learners.
        Some(step @ MembershipChange::AddLearners(_)) => change_membership(group, step).await,
        Some(step) => return change_membership(group, step).await,
        None => {}
    }
    let is_moving = leaving::step(node).await;
    reconcile_catalog(node, &catalog, is_moving).await;
}

/// The next change to the catalog's group, led by `me`: every node is a member, and up to five are voters.
fn next_change(status: &Status, present: &BTreeSet<NodeId>, me: NodeId) -> Option<MembershipChange> {
    if status.is_joint() {
        return Some(MembershipChange::FinishJoint);
    }
    let candidates = present.difference(&status.voters).copied();
    let candidates: Vec<_> = candidates.filter(|member| is_caught_up(status, *member, LAG_MAX)).collect();
    let promotions =
        target_group_size(status.voters.len(), candidates.len(), CATALOG_VOTERS_MAX) - status.voters.len();
    if promotions > 0 {
        return Some(MembershipChange::SetVoters(
            status.voters.iter().copied().chain(candidates.into_iter().take(promotions)).collect(),
        ));
    }
    let is_known = |member: &NodeId| *member == me || status.matched.contains_key(member);
    let unknown: BTreeSet<NodeId> = present.iter().copied().filter(|member| !is_known(member)).collect();
    (!unknown.is_empty()).then_some(MembershipChange::AddLearners(unknown))
}

/// Adds missing replicas and deletes expired streams. `is_moving`: replicas are moving off a leaving node.
async fn reconcile_catalog(node: &Node, catalog: &Catalog, is_moving: bool) {
    let needs_replicas = !is_moving && !catalog.under_replicated(&node.dead_nodes()).is_empty();
    if needs_replicas && let Err(error) = node.command(Command::Replicate).await {
        tracing::debug!(%error, "could not add replicas; retrying");
    }
    let now_ms = node.certain_ms();
    let has_expired = catalog
        .tables
        .values()
        .any(|table| table.streams.iter().any(|stream| stream.has_outlived(table.retention_ms, now_ms)));
    if has_expired && let Err(error) = node.command(Command::Reap { now_ms }).await {
        tracing::debug!(%error, "could not delete expired streams; retrying");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{at, leader, nodes};

    fn step(status: &Status, present: &[u64]) -> Option<MembershipChange> {
        next_change(status, &nodes(present), NodeId(1))
    }

    #[test]
    fn the_catalog_grows_from_one_voter_to_three_and_five() {
        let alone = leader(&[1], 50, &[]);
        assert_eq!(step(&alone, &[1, 2]), Some(MembershipChange::AddLearners(nodes(&[2]))));
        let one = leader(&[1], 50, &[(2, at(50))]);
        assert_eq!(step(&one, &[1, 2]), None, "two voters would need both");
        let two = leader(&[1], 50, &[(2, at(50)), (3, at(47))]);
        assert_eq!(step(&two, &[1, 2, 3]), Some(MembershipChange::SetVoters(nodes(&[1, 2, 3]))));
        let many: Vec<_> = (2..8).map(|node| (node, at(50))).collect();
        let all = [1, 2, 3, 4, 5, 6, 7];
        assert_eq!(
            step(&leader(&[1, 2, 3], 50, &many), &all),
            Some(MembershipChange::SetVoters(nodes(&[1, 2, 3, 4, 5])))
        );
        assert_eq!(step(&leader(&[1, 2, 3, 4, 5], 50, &many), &all), None, "the others only learn");
    }

    #[test]
    fn only_nodes_that_are_there_become_voters() {
        let status = leader(&[1], 50, &[(2, at(50)), (3, at(45)), (4, at(50))]);
        assert_eq!(step(&status, &[1, 2, 3]), None, "node 3 is behind, node 4 is absent");
    }
}
