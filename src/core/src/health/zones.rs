//! Says beforehand whether a cluster would survive the loss of each of its zones.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterView, GroupHealth, ZoneHealth, assess::linked};
use crate::{catalog::Catalog, model::id::NodeId};

/// The zones, by name. Nodes without a zone are in none.
pub(super) fn assess(catalog: &Catalog, view: &ClusterView, groups: &[GroupHealth]) -> Vec<ZoneHealth> {
    let mut zones: BTreeMap<&str, BTreeSet<NodeId>> = BTreeMap::new();
    for node in catalog.nodes.values().filter(|node| !node.zone.is_empty()) {
        zones.entry(&node.zone).or_default().insert(node.id);
    }
    let assess = |(name, nodes): (&str, BTreeSet<NodeId>)| {
        let stopped = groups.iter().filter(|group| {
            let left = group.alive.difference(&nodes).copied().filter(|node| !view.is_stalled(*node));
            let left = linked(left.collect(), view);
            !group.has_majority(|node| left.contains(&node))
        });
        ZoneHealth { name: name.to_owned(), stopped: stopped.map(|group| group.group).collect() }
    };
    zones.into_iter().map(assess).collect()
}
