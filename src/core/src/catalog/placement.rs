//! Which nodes hold the replicas of a new partition: a pure function of the cluster, and of the nodes that the catalog's
//! leader knows to be alive.
//!
//! A group has an odd number of replicas and voters: two stop when either dies, and four survive no more deaths than
//! three. So a group grows from one member to three when there are two more nodes for it, not before.

mod former;

use std::collections::{BTreeMap, BTreeSet};

use hashring::HashRing;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3DefaultBuilder;

pub(super) use self::former::choose;
use super::{Catalog, Map, Node, Partition, Refusal};
use crate::model::{
    format,
    id::{GroupId, NodeId},
};

/// Replicas of a partition, if there are enough nodes.
pub const REPLICAS: usize = 3;
/// The most replicas that the nodes may have on average. It limits new tables and splits, never repairs.
pub const REPLICAS_PER_NODE_MAX: usize = 10_000;

/// The size a group of `members` should have if `candidates` more nodes could join: an odd number up to `max`, but
/// never less than `members`.
pub fn target_group_size(members: usize, candidates: usize, max: usize) -> usize {
    let most = (members + candidates).min(max);
    let odd = if most.is_multiple_of(2) { most.saturating_sub(1) } else { most };
    odd.max(members)
}

/// A node's part of some partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// How many it should have a replica of.
    pub replicas: usize,
    /// How many it should lead.
    pub leads: usize,
}

type Shares = BTreeMap<NodeId, Share>;

/// Adds a partition with these replicas to the shares, or with `-1` subtracts it.
fn count(shares: &mut Shares, replicas: &[NodeId], sign: isize) {
    for (at, node) in replicas.iter().enumerate() {
        let share = shares.entry(*node).or_default();
        share.replicas = share.replicas.saturating_add_signed(sign);
        share.leads = share.leads.saturating_add_signed(if at == 0 { sign } else { 0 });
    }
}

/// All nodes, in the order in which they follow a partition on a consistent hash ring.
fn ring_order(nodes: &BTreeMap<NodeId, Node>, group: GroupId) -> Vec<NodeId> {
    let mut ring: HashRing<u64, Xxh3DefaultBuilder> = HashRing::with_hasher(Xxh3DefaultBuilder::new());
    ring.batch_add(nodes.keys().map(|node| node.0).collect());
    let in_order = ring.get_with_replicas(&group.0, nodes.len().saturating_sub(1)).unwrap_or_default();
    in_order.into_iter().map(NodeId).collect()
}

impl Catalog {
    /// The first replicas of a partition, the preferred leader first. `table_shares`: the shares in the table's earlier
    /// partitions.
    ///
    /// The ring has bounded loads: it gives the order, but a node with fewer of the table's replicas, or else with fewer
    /// in all, comes first. Replicas go to different zones as long as there are unused ones. If few nodes are alive, absent
    /// ones may be chosen, but never as a majority; those get their replicas when they return.
    pub(super) fn first_replicas(
        &mut self,
        group: GroupId,
        absent: Option<&BTreeSet<NodeId>>,
        table_shares: &mut Shares,
    ) -> Vec<NodeId> {
        let Some(absent) = absent.filter(|_| self.format >= format::MOVES) else {
            return self.former_first_replicas(group, absent);
        };
        let absent = &(absent | &self.leaving); // leaving nodes get no new replicas
        let shares = |node: &NodeId| {
            [&*table_shares, &self.shares].map(|it| it.get(node).copied().unwrap_or_default())
        };
        let (ring, mut chosen) = (ring_order(&self.nodes, group), Vec::new());
        for _ in 0..self.first_size(absent) {
            let rank = |node: &&NodeId| {
                (absent.contains(node), self.shares_zone(**node, &chosen), shares(node).map(|it| it.replicas))
            };
            let best = ring.iter().filter(|node| !chosen.contains(node)).min_by_key(rank).copied();
            chosen.extend(best);
        }
        chosen.sort_by_key(|node| (absent.contains(node), shares(node).map(|it| it.leads)));
        count(table_shares, &chosen, 1);
        count(&mut self.shares, &chosen, 1); // for the next partition of the same command
        chosen
    }

    /// Whether the cluster has two nodes. Both then have each partition: losing either stops the writes, but loses none of them.
    fn is_pair(&self) -> bool {
        self.format >= format::PAIRS
            && self.nodes.keys().filter(|node| !self.leaving.contains(node)).count() == 2
    }

    /// How many replicas a new partition gets.
    fn first_size(&self, absent: &BTreeSet<NodeId>) -> usize {
        if self.is_pair() {
            return 2;
        }
        let alive = self.nodes.keys().filter(|node| !absent.contains(node)).count();
        target_group_size(0, self.nodes.len().min((2 * alive).saturating_sub(1)), REPLICAS)
    }

    /// Whether a node is in the same zone as another one of `others`.
    pub fn shares_zone(&self, node: NodeId, others: &[NodeId]) -> bool {
        let zone_of = |node: &NodeId| self.nodes.get(node).map_or("", |node| node.zone.as_str());
        let zone = zone_of(&node);
        !zone.is_empty() && others.iter().any(|other| *other != node && zone_of(other) == zone)
    }

    /// How many replicas a partition should have, with the nodes that are there now.
    pub fn wanted_size(&self, partition: &Partition, absent: &BTreeSet<NodeId>) -> usize {
        let held = &partition.replicas;
        let is_free =
            |node: &&NodeId| !absent.contains(node) && !self.leaving.contains(node) && !held.contains(node);
        match held.len() {
            0 => self.first_size(&(absent | &self.leaving)),
            len if len >= REPLICAS || partition.leader.is_none() => len,
            1 if self.is_pair() => 1 + self.nodes.keys().filter(is_free).count().min(1),
            len => target_group_size(len, self.nodes.keys().filter(is_free).count(), REPLICAS),
        }
    }

    /// Refuses more partitions if the nodes have no room for their replicas.
    pub fn check_room(&self, partitions: usize) -> Result<(), Refusal> {
        let nodes = self.nodes.len().saturating_sub(self.leaving.len()).max(1);
        let replicas = (self.partitions.len() + partitions) * REPLICAS.min(nodes);
        if partitions == 0 || replicas <= nodes * REPLICAS_PER_NODE_MAX {
            return Ok(());
        }
        Err(Refusal::TooMany(format!(
            "with {partitions} more partitions each node would have {} replicas, and may have {REPLICAS_PER_NODE_MAX}: add \
             nodes, or delete tables",
            replicas.div_ceil(nodes)
        )))
    }

    /// Brings the shares up to date after a command, by the partitions that it has changed.
    pub(super) fn count_shares(&mut self, before: &Self) {
        if self.format < format::MOVES {
            return;
        }
        let none = Map::default();
        let counted = if before.format < format::MOVES { &none } else { &before.partitions };
        self.shares.clone_from(&before.shares);
        for (group, partition) in self.partitions.changes_since(counted) {
            count(&mut self.shares, counted.get(group).map_or(&[], |it| &it.replicas), -1);
            count(&mut self.shares, partition.map_or(&[], |it| &it.replicas), 1);
        }
        self.shares.retain(|_, share| share.replicas > 0);
    }
}

#[cfg(test)]
#[path = "placement_test.rs"]
mod tests;
