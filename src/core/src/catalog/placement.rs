//! Which nodes hold which replicas: a pure function of the cluster, and of the nodes that the catalog's leader knows
//! to be alive.
//!
//! A group has an odd number of replicas and voters: two stop when either dies, and four survive no more deaths than
//! three. So a group grows from one member to three when there are two more nodes for it, not before.

use std::collections::{BTreeMap, BTreeSet};

use hashring::HashRing;
use xxhash_rust::xxh3::Xxh3DefaultBuilder;

use super::{Catalog, Node};
use crate::model::id::{GroupId, NodeId};

/// Replicas of a partition, if there are enough nodes.
const REPLICAS: usize = 3;

/// Maximum number of voters of the catalog; further nodes are learners.
pub const CATALOG_VOTERS_MAX: usize = 5;

/// The size a group of `members` should have if `candidates` more nodes could join: an odd number up to `max`, but
/// never less than `members`.
pub fn target_group_size(members: usize, candidates: usize, max: usize) -> usize {
    let most = (members + candidates).min(max);
    let odd = if most.is_multiple_of(2) { most.saturating_sub(1) } else { most };
    odd.max(members)
}

/// The nodes that should hold a partition's replicas: `count` of them, or all there are. The first one should lead
/// it. Nodes are taken in the order of a consistent hash ring, so that adding or removing one moves few partitions.
/// Absent nodes come last. Replicas go to different zones as long as there are unused ones. Of the chosen nodes, the
/// one that leads the fewest partitions becomes the leader.
///
/// `leads`: how many partitions each node already should lead.
pub(crate) fn place(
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
pub(super) fn choose(
    nodes: &BTreeMap<NodeId, Node>,
    absent: &BTreeSet<NodeId>,
    group: GroupId,
    mut chosen: Vec<NodeId>,
    count: usize,
) -> Vec<NodeId> {
    let mut ring: HashRing<u64, Xxh3DefaultBuilder> = HashRing::with_hasher(Xxh3DefaultBuilder::new());
    ring.batch_add(nodes.keys().map(|node| node.0).collect());
    let in_order = ring.get_with_replicas(&group.0, nodes.len().saturating_sub(1)).unwrap_or_default();
    let zone_of = |node: &NodeId| nodes.get(node).map_or("", |node| node.zone.as_str());
    let mut zones: BTreeSet<&str> = chosen.iter().map(zone_of).collect();
    for (is_absent, fresh_zone) in [(false, true), (false, false), (true, true), (true, false)] {
        for node in in_order.iter().copied().map(NodeId) {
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
    pub(super) fn first_replicas(&self, group: GroupId, absent: Option<&BTreeSet<NodeId>>) -> Vec<NodeId> {
        let Some(absent) = absent else {
            return place(&self.nodes, &BTreeSet::new(), group, REPLICAS, &self.leads());
        };
        let absent = &(absent | &self.leaving); // leaving nodes get no new replicas
        let alive = self.nodes.keys().filter(|node| !absent.contains(node)).count();
        let count = target_group_size(0, self.nodes.len().min((2 * alive).saturating_sub(1)), REPLICAS);
        place(&self.nodes, absent, group, count, &self.leads())
    }

    /// The partitions that should have more replicas, each with all the nodes that should hold one.
    pub fn under_replicated(&self, absent: &BTreeSet<NodeId>) -> BTreeMap<GroupId, Vec<NodeId>> {
        let absent = &(absent | &self.leaving); // as in `first_replicas`
        let mut lacking = BTreeMap::new();
        for partition in self.partitions.values() {
            let (group, held) = (partition.group, &partition.replicas);
            let candidates = self.nodes.keys().filter(|node| !absent.contains(node) && !held.contains(node));
            let count = target_group_size(held.len(), candidates.count(), REPLICAS);
            if held.is_empty() {
                lacking.insert(group, self.first_replicas(group, Some(absent)));
            } else if count > held.len() && partition.leader.is_some() {
                lacking.insert(group, choose(&self.nodes, absent, group, held.clone(), count));
            }
        }
        lacking
    }

    /// Gives partitions more replicas.
    pub(super) fn replicate(&mut self, absent: Option<&BTreeSet<NodeId>>) {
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
    /// [`Command::WithLiveness`](super::Command::WithLiveness).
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

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(zones: &[&str]) -> BTreeMap<NodeId, Node> {
        zones
            .iter()
            .enumerate()
            .map(|(at, zone)| {
                let id = NodeId(at as u64 + 1);
                (id, Node { id, address: format!("n{at}:1"), zone: (*zone).to_owned(), nonce: 0 })
            })
            .collect()
    }

    #[test]
    fn replicas_are_distinct_and_zones_kept_apart() {
        let nodes = nodes(&["a", "a", "a", "b", "c"]);
        for group in 1..200 {
            let chosen = place(&nodes, &BTreeSet::new(), GroupId(group), 3, &BTreeMap::new());
            let zones: BTreeSet<_> = chosen.iter().map(|node| &nodes[node].zone).collect();
            assert_eq!((chosen.len(), zones.len()), (3, 3), "{group}: {chosen:?}");
        }
        assert_eq!(place(&nodes, &BTreeSet::new(), GroupId(1), 9, &BTreeMap::new()).len(), 5);
    }

    #[test]
    fn groups_grow_when_it_is_worth_it() {
        let sizes = |members, max| {
            (0..5).map(|candidates| target_group_size(members, candidates, max)).collect::<Vec<_>>()
        };
        assert_eq!(sizes(0, 3), [0, 1, 1, 3, 3]);
        assert_eq!(sizes(1, 5), [1, 1, 3, 3, 5]);
        assert_eq!(sizes(2, 5), [2, 3, 3, 5, 5], "of two voters it gets rid as soon as it can");
        assert_eq!(sizes(3, 3), [3; 5]);
        assert_eq!(sizes(4, 5), [4, 5, 5, 5, 5]);
    }

    #[test]
    fn a_node_more_moves_few_partitions() {
        let (four, five) = (nodes(&["", "", "", ""]), nodes(&["", "", "", "", ""]));
        let moved: usize = (1..=300)
            .map(|group| {
                let old: BTreeSet<_> =
                    place(&four, &BTreeSet::new(), GroupId(group), 3, &BTreeMap::new()).into_iter().collect();
                let new = place(&five, &BTreeSet::new(), GroupId(group), 3, &BTreeMap::new());
                new.iter().filter(|node| !old.contains(node)).count()
            })
            .sum();
        assert!(moved < 300, "{moved} of 900 replicas moved");
        assert!(moved > 60, "{moved} of 900 replicas moved: the new node is not used");
    }

    #[test]
    fn leadership_is_spread() {
        let nodes = nodes(&["", "", ""]);
        let mut leads = BTreeMap::new();
        for group in 1..=30 {
            let leader = place(&nodes, &BTreeSet::new(), GroupId(group), 3, &leads)[0];
            *leads.entry(leader).or_default() += 1;
        }
        assert!(leads.values().all(|count| *count == 10), "{leads:?}");
    }
}
