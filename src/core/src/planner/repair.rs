//! Steps that make a partition safer, or let a node leave.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Cause, Obstacle,
    model::{Model, NodeModel},
};
use crate::{
    catalog::{Assignment, Partition, REPLICAS, Reason},
    model::id::NodeId,
};

/// A move is taken back, or goes elsewhere, once its target has been down for this long, ms.
const TARGET_DOWN_MS_MAX: u64 = 60_000;

impl Model<'_> {
    pub(super) fn repair(&mut self) {
        let unfit: BTreeSet<NodeId> =
            self.nodes.iter().filter(|(_, it)| !it.is_target()).map(|(id, _)| *id).collect();
        let mut obstacles: BTreeMap<(NodeId, Cause), usize> = BTreeMap::new();
        let mut waiting = Vec::new();
        for partition in self.catalog.partitions.values() {
            let mut repair = None;
            for node in partition.replicas.iter().filter(|node| unfit.contains(node)) {
                match self.replace(partition, *node) {
                    Ok(assignment) => repair = repair.or(assignment),
                    Err(cause) => *obstacles.entry((*node, cause)).or_default() += 1,
                }
            }
            match repair.or_else(|| self.grow(partition, &unfit)) {
                // These come last, so that they do not fill the plan while others could begin.
                Some(assignment) if self.must_wait(partition, &assignment) => {
                    waiting.push((partition, assignment))
                }
                Some(assignment) if !self.is_complete() => self.add_step(partition, assignment),
                Some(_) | None => {}
            }
        }
        for (partition, mut assignment) in waiting {
            if self.is_complete() {
                break;
            }
            // The steps added since may have made another node the best one.
            let old = assignment.from.iter().find(|node| !assignment.to.contains(node));
            assignment = old.and_then(|old| self.replace(partition, *old).ok()?).unwrap_or(assignment);
            self.add_step(partition, assignment);
        }
        let obstacle = |((node, cause), replicas)| Obstacle { node, cause, replicas };
        self.plan.obstacles = obstacles.into_iter().map(obstacle).collect();
    }

    fn must_wait(&self, partition: &Partition, assignment: &Assignment) -> bool {
        self.lacks_slots(partition, assignment) || self.waits_for_resume(assignment)
    }

    /// Replaces the replica on a node that is down, full or leaving. `None`: there is no need, or not yet.
    fn replace(&self, partition: &Partition, old: NodeId) -> Result<Option<Assignment>, Cause> {
        let (node, replace_after_ms) = (&self.nodes[&old], self.observation.replace_after_ms);
        let is_down_for = |ms| !node.state.is_alive && node.state.for_ms >= ms;
        let has_failed =
            node.state.is_full || is_down_for(TARGET_DOWN_MS_MAX.min(replace_after_ms.unwrap_or(u64::MAX)));
        let reason = match () {
            () if node.is_leaving => Reason::Leaving,
            () if node.successor.is_some() => Reason::Lost,
            () if partition.is_incoming(old) && has_failed => Reason::Failed,
            () if node.state.is_alive || partition.is_incoming(old) => return Ok(None),
            () => Reason::Lost,
        };
        if partition.leader.is_none() || !self.has_majority(partition) {
            return Err(Cause::NoMajority);
        }
        let others: Vec<NodeId> = partition.replicas.iter().copied().filter(|other| *other != old).collect();
        // A node that still has the replica needs no copy.
        let is_ready = |(id, it): &(&NodeId, &NodeModel<'_>)| {
            partition.is_outgoing(**id)
                && it.state.is_alive
                && !it.is_leaving
                && partition.holders().contains(id)
        };
        let former = self.nodes.iter().find(is_ready).map(|(id, _)| *id);
        // A successor that has come up in another zone competes with the other nodes.
        let successor = node.successor.filter(|successor| {
            self.may_receive(*successor, partition, false) && !self.catalog.shares_zone(*successor, &others)
        });
        let new = former.or(successor).or_else(|| self.best_target(partition, &others, false));
        if new.is_none() {
            // A live replica is given up only if the cluster has no other node at all.
            let is_spare = |(id, it): (&NodeId, &NodeModel<'_>)| {
                !it.is_leaving
                    && !partition.replicas.contains(id)
                    && (it.state.is_alive || node.state.is_alive)
            };
            if !node.is_leaving || others.is_empty() || self.nodes.iter().any(is_spare) {
                return Err(Cause::NoSpareNode);
            }
            if 2 * others.iter().filter(|other| self.is_alive(**other)).count() <= others.len() {
                return Err(Cause::NoMajority);
            }
        }
        let may_return = reason == Reason::Lost && node.successor.is_none();
        match replace_after_ms {
            None if may_return => Err(Cause::NeverLost),
            Some(ms) if may_return && !is_down_for(ms) => {
                Err(Cause::NotLostYet { in_ms: ms - node.state.for_ms })
            }
            Some(_) | None => Ok(Some(self.replacement(partition, old, new, reason))),
        }
    }

    /// Adds the replicas that a partition lacks: all of them, or none.
    fn grow(&self, partition: &Partition, unfit: &BTreeSet<NodeId>) -> Option<Assignment> {
        let from = &partition.replicas;
        let size = self.catalog.wanted_size(partition, unfit);
        if size <= from.len() || !(from.is_empty() || self.has_majority(partition)) {
            return None;
        }
        let mut to = from.clone();
        while to.len() < size {
            to.push(self.best_target(partition, &to, false)?);
        }
        Some(Assignment { group: partition.group, from: from.clone(), to, reason: Reason::Missing })
    }

    /// The node that should get a replica beside `others`: in another zone, and then with least to carry.
    fn best_target(&self, partition: &Partition, others: &[NodeId], is_balancing: bool) -> Option<NodeId> {
        let weight = self.weight(partition).map(|weight| weight.max(f64::EPSILON));
        let rank = |node: &NodeId| {
            let burden: f64 =
                self.nodes[node].held.iter().zip(weight).map(|(held, weight)| held * weight).sum();
            (self.catalog.shares_zone(*node, others), burden)
        };
        let fits = |node: &NodeId| !others.contains(node) && self.may_receive(*node, partition, is_balancing);
        let ranked = self.nodes.keys().copied().filter(fits).map(|node| (rank(&node), node));
        let best = ranked.min_by(|(one, _), (other, _)| one.0.cmp(&other.0).then(one.1.total_cmp(&other.1)));
        best.map(|(_, node)| node)
    }

    /// Moves a replica that shares its zone with another one, if a further zone can take it.
    pub(super) fn separate_zones(&mut self) {
        let zone_of = |node: &NodeId| self.catalog.nodes.get(node).map_or("", |node| node.zone.as_str());
        let zones: BTreeSet<&str> =
            self.nodes.iter().filter(|(_, it)| it.is_target()).map(|(id, _)| zone_of(id)).collect();
        let is_unused = |zone: &&str, replicas: &[NodeId]| {
            zone.is_empty() || !replicas.iter().any(|it| zone_of(it) == *zone)
        };
        for partition in self.catalog.partitions.values().filter(|_| zones.len() > 1) {
            let replicas = &partition.replicas;
            let has_choice = replicas.len() >= REPLICAS && zones.iter().any(|zone| is_unused(zone, replicas));
            if self.is_complete() || !has_choice || !self.is_movable(partition) {
                continue;
            }
            let crowded = replicas.iter().copied().filter(|node| self.catalog.shares_zone(*node, replicas));
            let Some(old) = crowded.max_by_key(|node| self.nodes[node].held[0].round() as i64) else {
                continue;
            };
            let others: Vec<NodeId> = replicas.iter().copied().filter(|node| *node != old).collect();
            let new = self.best_target(partition, &others, true);
            if new.is_some_and(|new| !self.catalog.shares_zone(new, &others)) {
                self.add_step(partition, self.replacement(partition, old, new, Reason::Zone));
            }
        }
    }
}
