//! Which nodes vote in the catalog's group. The others only learn.

use std::collections::BTreeSet;

use super::{Catalog, REPLICAS, target_group_size};
use crate::model::{format, id::NodeId};

/// The most voters of the catalog.
const VOTERS_MAX: usize = 5;

impl Catalog {
    /// The voters that the catalog should have: up to five, spread over the zones. It has only three if these are alive and
    /// survive the loss of any zone, and five would not. `candidates`: the live nodes that could become voters. Of equally good nodes, those
    /// that vote already come first, and among them the leader, then the live ones.
    pub fn wanted_voters(
        &self,
        voters: &BTreeSet<NodeId>,
        candidates: &BTreeSet<NodeId>,
        leader: Option<NodeId>,
        is_alive: impl Fn(NodeId) -> bool,
    ) -> BTreeSet<NodeId> {
        let choose = |size: usize| {
            let mut chosen = BTreeSet::new();
            for _ in 0..size {
                let others = voters.union(candidates).copied().filter(|node| !chosen.contains(node));
                let best = others.min_by_key(|node| {
                    (
                        self.in_zone_of(*node, &chosen),
                        !voters.contains(node),
                        Some(*node) != leader,
                        !is_alive(*node),
                    )
                });
                chosen.extend(best);
            }
            chosen
        };
        let survives_zones = |chosen: &BTreeSet<NodeId>| {
            chosen.iter().all(|node| 2 * self.in_zone_of(*node, chosen) < chosen.len())
        };
        let has_majority = |chosen: &BTreeSet<NodeId>| {
            2 * chosen.iter().filter(|node| is_alive(**node)).count() > chosen.len()
        };
        let most = choose(target_group_size(voters.len(), candidates.difference(voters).count(), VOTERS_MAX));
        // Version 0.3 would wait for five for ever.
        let may_shrink = self.format >= format::GAPS && most.len() > REPLICAS && !survives_zones(&most);
        let fewer =
            may_shrink.then(|| choose(REPLICAS)).filter(|fewer| fewer.iter().all(|node| is_alive(*node)));
        Some(fewer.filter(survives_zones).unwrap_or(most))
            .filter(has_majority)
            .unwrap_or_else(|| voters.clone())
    }

    /// How many of `nodes` are in the zone of a node; 0 if it has none.
    fn in_zone_of(&self, node: NodeId, nodes: &BTreeSet<NodeId>) -> usize {
        let zone_of = |node| self.nodes.get(node).map(|it| &it.zone).filter(|zone| !zone.is_empty());
        zone_of(&node).map_or(0, |zone| nodes.iter().filter(|other| zone_of(other) == Some(zone)).count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The wanted voters in a cluster whose nodes are in these zones, one letter each; `-`: none. Node 2 leads, if it votes.
    fn wanted(zones: &str, voters: &[u64], dead: &[u64]) -> Vec<u64> {
        let zones: Vec<_> = zones.split_inclusive(|_| true).map(|zone| zone.trim_matches('-')).collect();
        let catalog = Catalog::sample(&zones);
        let is_alive = |node: NodeId| !dead.contains(&node.0);
        let voters = voters.iter().copied().map(NodeId).collect();
        let candidates = catalog.nodes.keys().copied().filter(|node| is_alive(*node)).collect();
        catalog
            .wanted_voters(&voters, &candidates, Some(NodeId(2)), is_alive)
            .iter()
            .map(|node| node.0)
            .collect()
    }

    #[test]
    fn without_zones_the_voters_only_grow() {
        assert_eq!(wanted("--", &[1], &[]), [1]);
        assert_eq!(wanted("----", &[1], &[]), [1, 2, 3]);
        assert_eq!(wanted("-------", &[2, 5, 7], &[]), [1, 2, 3, 5, 7]);
        assert_eq!(wanted("----", &[1, 2, 3, 4], &[]), [1, 2, 3, 4]);
        assert_eq!(wanted("aaaaaaa", &[3, 4, 5, 6, 7], &[7]), [3, 4, 5, 6, 7]);
    }

    #[test]
    fn voters_are_spread_over_the_zones_and_then_stay() {
        let spread = wanted("aaabbcc", &[1, 2, 3, 4, 5], &[]);
        assert_eq!(spread, [1, 2, 4, 5, 6]);
        assert_eq!(wanted("aaabbcc", &spread, &[]), spread);
        assert_eq!(wanted("aaabbcc", &[1, 2, 3, 4, 5], &[1]), [2, 3, 4, 5, 6], "a dead one makes way");
        assert_eq!(wanted("aaabbcc", &spread, &[1, 2, 3]), spread, "a zone that is down keeps its votes");
    }

    #[test]
    fn three_voters_that_survive_a_zone_are_better_than_five_that_do_not() {
        assert_eq!(wanted("aaabc", &[1, 2, 3, 4, 5], &[]), [2, 4, 5]);
        assert_eq!(wanted("aaabc", &[2, 4, 5], &[]), [2, 4, 5]);
        assert_eq!(wanted("aaabb", &[1, 2, 3], &[]), [1, 2, 3, 4, 5], "no choice survives either zone");
        assert_eq!(wanted("aaabc", &[1, 2, 3, 4, 5], &[4]), [1, 2, 3, 4, 5], "one of the three is down");
    }
}
