//! Placement before format 9. A node that joins applies old commands again, and must get the results that they had.

use std::collections::{BTreeMap, BTreeSet};

use super::{REPLICAS, ring_order};
use crate::{
    catalog::{Catalog, Node},
    model::id::{GroupId, NodeId},
};

/// The nodes that should hold a partition's replicas: `count` of them, or all there are. The first one should lead
/// it. Nodes are taken in the order of a consistent hash ring, so that adding or removing one moves few partitions.
/// Absent nodes come last. Replicas go to different zones as long as there are unused ones. Of the chosen nodes, the
/// one that leads the fewest partitions becomes the leader.
///
/// `leads`: how many partitions each node already should lead.
fn place(
    nodes: &BTreeMap<NodeId, Node>,
    absent: &BTreeSet<NodeId>,
    group: GroupId,
    count: usize,
    leads: &BTreeMap<NodeId, usize>,
) -> Vec<NodeId> {
    // A single replica goes to the node that leads the fewest partitions: the ring could leave a node without any.
    let choice = if count == 1 { nodes.len() } else { count };
    let mut chosen = choose(nodes, absent, group, Vec::new(), choice);
    let leader = chosen
        .iter()
        .enumerate()
        .min_by_key(|(at, node)| (absent.contains(node), leads.get(node).copied().unwrap_or(0), *at))
        .map_or(0, |(at, _)| at);
    if !chosen.is_empty() {
        chosen.swap(0, leader);
    }
    chosen.truncate(count);
    chosen
}

/// Adds nodes to `chosen` until there are `count`, in the order described at [`place`].
pub(in crate::catalog) fn choose(
    nodes: &BTreeMap<NodeId, Node>,
    absent: &BTreeSet<NodeId>,
    group: GroupId,
    mut chosen: Vec<NodeId>,
    count: usize,
) -> Vec<NodeId> {
    let in_order = ring_order(nodes, group);
    let zone_of = |node: &NodeId| nodes.get(node).map_or("", |node| node.zone.as_str());
    let mut zones: BTreeSet<&str> = chosen.iter().map(zone_of).collect();
    for (is_absent, fresh_zone) in [(false, true), (false, false), (true, true), (true, false)] {
        for node in in_order.iter().copied() {
            let zone = zone_of(&node);
            let is_fresh = zone.is_empty() || !zones.contains(zone);
            let fits = absent.contains(&node) == is_absent && is_fresh == fresh_zone;
            if chosen.len() < count && !chosen.contains(&node) && fits {
                zones.insert(zone);
                chosen.push(node);
            }
        }
    }
    chosen
}

impl Catalog {
    fn leads(&self) -> BTreeMap<NodeId, usize> {
        let mut leads = BTreeMap::new();
        for leader in self.partitions.values().filter_map(|partition| partition.replicas.first()) {
            *leads.entry(*leader).or_default() += 1;
        }
        leads
    }

    /// The first replicas of a partition. If few nodes are alive, absent ones may be among them, but never a
    /// majority; those get their replicas when they return.
    pub(super) fn former_first_replicas(
        &self,
        group: GroupId,
        absent: Option<&BTreeSet<NodeId>>,
    ) -> Vec<NodeId> {
        let Some(absent) = absent else {
            return place(&self.nodes, &BTreeSet::new(), group, REPLICAS, &self.leads());
        };
        let absent = &(absent | &self.leaving); // leaving nodes get no new replicas
        place(&self.nodes, absent, group, self.first_size(absent), &self.leads())
    }

    /// The partitions that should have more replicas, each with all the nodes that should hold one.
    fn under_replicated(&self, absent: &BTreeSet<NodeId>) -> BTreeMap<GroupId, Vec<NodeId>> {
        let absent = &(absent | &self.leaving);
        let mut lacking = BTreeMap::new();
        for partition in self.partitions.values() {
            let (group, held, count) =
                (partition.group, &partition.replicas, self.wanted_size(partition, absent));
            if held.is_empty() {
                lacking.insert(group, self.former_first_replicas(group, Some(absent)));
            } else if count > held.len() {
                lacking.insert(group, choose(&self.nodes, absent, group, held.clone(), count));
            }
        }
        lacking
    }

    /// Gives partitions more replicas.
    pub(in crate::catalog) fn replicate(&mut self, absent: Option<&BTreeSet<NodeId>>) {
        let Some(absent) = absent else { return self.replicate_by_one() };
        for (group, replicas) in self.under_replicated(absent) {
            let Some(partition) = self.partitions.get_mut(&group) else { continue };
            if partition.replicas.is_empty() {
                partition.initial_members = replicas.len();
            }
            partition.replicas = replicas;
        }
    }

    /// The rule of version 0.1, when a partition could have two replicas; see
    /// [`Command::WithLiveness`](crate::catalog::Command::WithLiveness).
    fn replicate_by_one(&mut self) {
        let wanted = REPLICAS.min(self.nodes.len());
        for partition in self.partitions.values_mut() {
            if partition.replicas.len() < wanted && partition.leader.is_some() {
                let all = self.nodes.len();
                let placed = place(&self.nodes, &BTreeSet::new(), partition.group, all, &BTreeMap::new());
                let fresh = placed.into_iter().find(|node| !partition.replicas.contains(node));
                partition.replicas.extend(fresh);
            }
        }
    }
}
