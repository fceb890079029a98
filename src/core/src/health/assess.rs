//! Assesses each group from the catalog, liveness and the nodes' reports.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterView, GroupHealth, Health, ReplicaReport, findings, zones};
use crate::{
    catalog::Catalog,
    model::id::{GroupId, NodeId},
};

/// A replica is reported as lagging if it lacks more entries than this: under load all of them are a little behind.
const LAG_ENTRIES_MAX: u64 = 100;

/// Assesses the cluster.
pub fn assess(catalog: &Catalog, view: &ClusterView) -> Health {
    let all: BTreeSet<NodeId> = catalog.nodes.keys().copied().collect();
    let absent: BTreeSet<NodeId> = all.difference(&view.alive).copied().collect();

    // Not whether they are spread: a leader of version 0.3 does not do that, and an upgrade must not wait for it.
    let has_grown = |voters: &BTreeSet<NodeId>| {
        let wanted = catalog.wanted_voters(voters, &view.alive, None, |node| view.alive.contains(&node));
        voters.is_subset(&all) && wanted.len() <= voters.len()
    };
    let mut groups = vec![assess_group(GroupId::CATALOG, &all, view, has_grown)];
    for partition in catalog.partitions.values() {
        let wanted: BTreeSet<NodeId> = partition.replicas.iter().copied().collect();
        let mut health = assess_group(partition.group, &wanted, view, |voters| *voters == wanted);
        let is_complete = !wanted.is_empty() && catalog.wanted_size(partition, &absent) == wanted.len();
        health.has_wanted_voters &= is_complete && partition.placement.moving.is_none();
        groups.push(health);
    }
    let is_level = catalog.leaving.is_empty()
        && all.is_subset(&view.alive)
        && view.reports.values().all(|report| !report.is_stalled && report.cut_off.is_empty())
        && view.reports.values().all(|report| report.repair.stuck_followers.is_empty())
        && groups.iter().all(GroupHealth::is_converged);
    let zones = zones::assess(catalog, view, &groups);
    let findings = findings::of(catalog, view, &groups, &zones);
    let unencrypted = view.reports.iter().filter(|(_, report)| !report.is_encrypted);
    let unencrypted = unencrypted.map(|(node, _)| *node).collect();
    Health { findings, groups, zones, unencrypted, is_converged: is_level }
}

/// Assesses a group that belongs on the nodes `wanted`. `fits`: whether a set of voters is the right one.
fn assess_group(
    group: GroupId,
    wanted: &BTreeSet<NodeId>,
    view: &ClusterView,
    fits: impl FnOnce(&BTreeSet<NodeId>) -> bool,
) -> GroupHealth {
    let reporting = view.reports.iter().filter(|(node, _)| view.alive.contains(node));
    let replicas: BTreeMap<NodeId, &ReplicaReport> =
        reporting.filter_map(|(node, report)| Some((*node, report.replicas.get(&group)?))).collect();
    // The leader of the newest term knows the voters best; without a leader, the replica with the longest log.
    let newest = replicas.iter().max_by_key(|(_, it)| (it.term, it.leads, it.last_index));
    let majorities =
        newest.map(|(_, it)| it.majorities.clone()).filter(|sets| sets.iter().any(|it| !it.is_empty()));
    let majorities = majorities.unwrap_or_else(|| vec![wanted.clone()]);
    let voters: BTreeSet<NodeId> = majorities.iter().flatten().copied().collect();
    let leader = newest.filter(|(_, it)| it.leads).map(|(node, _)| *node);
    let last = newest.map_or(0, |(_, it)| it.last_index);
    let is_caught_up = |node: &NodeId| {
        replicas.get(node).is_some_and(|it| it.applied_index.saturating_add(LAG_ENTRIES_MAX) >= last)
    };
    let is_lost = |node: &NodeId| view.reports.get(node).is_some_and(|report| report.lost.contains(&group));
    let (lost, intact) = voters.intersection(&view.alive).copied().partition(is_lost);
    GroupHealth {
        group,
        alive: linked(intact, view),
        lost,
        leader,
        lagging: wanted.intersection(&view.alive).filter(|node| !is_caught_up(node)).copied().collect(),
        has_wanted_voters: fits(&voters) && majorities.len() == 1,
        voters,
        majorities,
    }
}

/// The most of these nodes that one of them reaches. Raft's messages are not passed on by others.
pub(super) fn linked(nodes: BTreeSet<NodeId>, view: &ClusterView) -> BTreeSet<NodeId> {
    let is_cut = |one: &NodeId, other: &NodeId| {
        view.reports.get(one).is_some_and(|report| report.cut_off.contains(other))
    };
    if nodes.iter().all(|one| nodes.iter().all(|other| !is_cut(one, other))) {
        return nodes;
    }
    let reached =
        |one| nodes.iter().filter(|other| !is_cut(one, other) && !is_cut(other, one)).copied().collect();
    nodes.iter().map(reached).max_by_key(BTreeSet::len).unwrap_or_default()
}

#[cfg(test)]
#[path = "assess_test.rs"]
pub(super) mod tests;
