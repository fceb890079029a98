//! Cares for the cluster while this node leads the catalog. Apart from the care for groups, because a catalog without a
//! majority takes long to refuse a command.

use std::{collections::BTreeSet, time::Duration};

use watertable_core::{
    catalog::{CATALOG_VOTERS_MAX, Catalog, Command, grown},
    model::id::NodeId,
};

use super::{
    groups::change,
    leaving,
    voters::{Step, is_close},
};
use crate::{node::Node, raft::Status};

/// A node votes in the catalog once it lacks at most this many entries.
const CLOSE: u64 = 4;

/// Cares for the cluster until the node stops. Stops the node if one of its groups has failed.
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
            lead(&node).await;
        }
    }
}

/// Takes one step.
async fn lead(node: &Node) {
    let group = node.catalog_group();
    let (status, catalog) = (group.status(), node.catalog());
    let absent = &node.absent() | &catalog.leaving;
    let present = catalog.nodes.keys().copied().filter(|member| !absent.contains(member)).collect();
    match next(&status, &present, node.id()) {
        Some(step @ Step::Teach(_)) => change(group, step).await, // the others need not wait for those
        Some(step) => return change(group, step).await,
        None => {}
    }
    let is_moving = leaving::step(node).await;
    tidy(node, &catalog, is_moving).await;
}

/// The next step of the catalog's group, led by `me`: all nodes learn the catalog, up to five of them vote.
fn next(status: &Status, present: &BTreeSet<NodeId>, me: NodeId) -> Option<Step> {
    if status.is_joint() {
        return Some(Step::Finish);
    }
    let candidates = present.difference(&status.voters).copied();
    let candidates: Vec<_> = candidates.filter(|member| is_close(status, *member, CLOSE)).collect();
    let fresh = grown(status.voters.len(), candidates.len(), CATALOG_VOTERS_MAX) - status.voters.len();
    if fresh > 0 {
        return Some(Step::Vote(
            status.voters.iter().copied().chain(candidates.into_iter().take(fresh)).collect(),
        ));
    }
    let is_known = |member: &NodeId| *member == me || status.matched.contains_key(member);
    let unknown: BTreeSet<NodeId> = present.iter().copied().filter(|member| !is_known(member)).collect();
    (!unknown.is_empty()).then_some(Step::Teach(unknown))
}

/// Sends the commands that the state of the catalog calls for. `is_moving`: replicas are moving off a node that leaves.
async fn tidy(node: &Node, catalog: &Catalog, is_moving: bool) {
    let lacking = !is_moving && !catalog.lacking(&node.absent()).is_empty();
    if lacking && let Err(error) = node.command(Command::Replicate).await {
        tracing::debug!(%error, "could not add replicas; will try again");
    }
    let now_ms = node.certain_ms();
    let outlived = catalog
        .tables
        .values()
        .any(|table| table.streams.iter().any(|stream| stream.has_outlived(table.retention_ms, now_ms)));
    if outlived && let Err(error) = node.command(Command::Reap { now_ms }).await {
        tracing::debug!(%error, "could not delete expired streams; will try again");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::care::sample::{at, leader, nodes};

    fn step(status: &Status, present: &[u64]) -> Option<Step> {
        next(status, &nodes(present), NodeId(1))
    }

    #[test]
    fn the_catalog_grows_from_one_voter_to_three_and_five() {
        let alone = leader(&[1], 50, &[]);
        assert_eq!(step(&alone, &[1, 2]), Some(Step::Teach(nodes(&[2]))));
        let one = leader(&[1], 50, &[(2, at(50))]);
        assert_eq!(step(&one, &[1, 2]), None, "two voters would need both");
        let two = leader(&[1], 50, &[(2, at(50)), (3, at(47))]);
        assert_eq!(step(&two, &[1, 2, 3]), Some(Step::Vote(nodes(&[1, 2, 3]))));
        let many: Vec<_> = (2..8).map(|node| (node, at(50))).collect();
        let all = [1, 2, 3, 4, 5, 6, 7];
        assert_eq!(step(&leader(&[1, 2, 3], 50, &many), &all), Some(Step::Vote(nodes(&[1, 2, 3, 4, 5]))));
        assert_eq!(step(&leader(&[1, 2, 3, 4, 5], 50, &many), &all), None, "the others only learn");
    }

    #[test]
    fn only_nodes_that_are_there_become_voters() {
        let status = leader(&[1], 50, &[(2, at(50)), (3, at(45)), (4, at(50))]);
        assert_eq!(step(&status, &[1, 2, 3]), None, "node 3 is behind, node 4 is absent");
    }
}
