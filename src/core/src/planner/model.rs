//! The cluster as it will be after the steps planned so far, and the limits on moves.

use std::collections::{BTreeMap, BTreeSet};

use super::{NodeState, Observation, Plan, STEPS_MAX, Step, StepState, Usage, successor_of};
use crate::{
    catalog::{Assignment, Catalog, Partition, Reason},
    model::id::{GroupId, NodeId},
};

/// A node sends and receives this many small partitions at once.
const SLOTS: usize = 16;
/// A partition of this size takes [`LARGE_SLOTS`], so a node copies two of them at once.
const LARGE_BYTES: u64 = 16 << 20;
const LARGE_SLOTS: usize = SLOTS / 2;
/// Nothing is balanced towards a node that came less than this long ago, ms: others may be about to come, too.
const WARM_UP_MS: u64 = 3000;
/// Balancing leaves this much of a disk free.
const SPARE_BYTES: u64 = 1 << 30;

/// Sizes and loads count relative to those of the average partition, but not to less than these.
const UNIT_BYTES_MIN: f64 = (64 << 20) as f64;
const UNIT_LOAD_MIN: f64 = 100.0;

/// How much a partition counts, or all on a node: by number, by size and by load. About 1 for an average partition.
pub(super) type Weight = [f64; 3];

pub(super) struct Model<'a> {
    pub catalog: &'a Catalog,
    pub observation: &'a Observation,
    pub nodes: BTreeMap<NodeId, NodeModel<'a>>,
    pub plan: Plan,
    /// The partitions that have a new step. Each gets one at most.
    changed: BTreeSet<GroupId>,
    unit_bytes: f64,
    unit_load: f64,
}

#[derive(Default)]
pub(super) struct NodeModel<'a> {
    pub state: NodeState,
    pub is_leaving: bool,
    /// The live node that has taken its address, if it is down.
    pub successor: Option<NodeId>,
    /// The partitions that the catalog assigns to it.
    pub partitions: Vec<&'a Partition>,
    pub held: Weight,
    pub led: Weight,
    /// What moves will still write to its disk.
    incoming_bytes: u64,
    used_slots: usize,
    /// Whether a step on it is queued. Later steps were planned on top of that one, and wait, too.
    has_queue: bool,
}

impl NodeModel<'_> {
    /// Whether it may get replicas or leaderships.
    pub(super) fn is_target(&self) -> bool {
        self.state.is_alive && !self.state.is_full && !self.is_leaving
    }
}

fn add(total: &mut Weight, weight: Weight, sign: f64) {
    total.iter_mut().zip(weight).for_each(|(total, weight)| *total += sign * weight);
}

impl<'a> Model<'a> {
    pub(super) fn new(catalog: &'a Catalog, observation: &'a Observation) -> Self {
        let node = |id: &NodeId| {
            let state = observation.nodes.get(id).copied().unwrap_or_default();
            let successor = successor_of(catalog, &observation.nodes, *id);
            (
                *id,
                NodeModel {
                    state,
                    is_leaving: catalog.leaving.contains(id),
                    successor,
                    ..NodeModel::default()
                },
            )
        };
        let mean = |of: fn(&Usage) -> f64| {
            observation.usage.values().map(of).sum::<f64>() / catalog.partitions.len().max(1) as f64
        };
        let mut model = Self {
            catalog,
            observation,
            nodes: catalog.nodes.keys().map(node).collect(),
            plan: Plan {
                is_paused: catalog.is_planner_paused,
                splits_automatically: catalog.splits_automatically,
                ..Plan::default()
            },
            changed: BTreeSet::new(),
            unit_bytes: mean(|usage| usage.bytes() as f64).max(UNIT_BYTES_MIN),
            unit_load: mean(|usage| usage.load.into()).max(UNIT_LOAD_MIN),
        };
        catalog.partitions.values().for_each(|partition| model.add_partition(partition));
        model
    }

    fn add_partition(&mut self, partition: &'a Partition) {
        self.count(partition, &partition.replicas, 1.0);
        for node in &partition.replicas {
            self.update(*node, |node| node.partitions.push(partition));
        }
        self.plan.deletions +=
            partition.placement.obsolete.keys().filter(|node| self.is_alive(**node)).count();
        let Some(moving) = &partition.placement.moving else { return };
        let (from, to) = (moving.from.clone(), partition.replicas.clone());
        let assignment = Assignment { group: partition.group, from, to, reason: moving.reason };
        // A move that cannot go on must not keep others from beginning.
        if self.has_majority(partition) && added(&assignment).all(|node| self.is_alive(node)) {
            self.take_slots(partition, &assignment);
        }
        self.push(partition, assignment, StepState::Running);
    }

    fn update(&mut self, node: NodeId, update: impl FnOnce(&mut NodeModel<'a>)) {
        self.nodes.get_mut(&node).map(update);
    }

    fn count(&mut self, partition: &Partition, replicas: &[NodeId], sign: f64) {
        let weight = self.weight(partition);
        for (at, node) in replicas.iter().enumerate() {
            self.update(*node, |node| {
                add(&mut node.held, weight, sign);
                add(&mut node.led, [weight[0], 0.0, weight[2]], if at == 0 { sign } else { 0.0 });
            });
        }
    }

    pub(super) fn usage(&self, partition: &Partition) -> Usage {
        self.observation.usage.get(&partition.group).copied().unwrap_or_default()
    }

    /// Split partitions and those of deleted tables will be gone soon, and count only by their size.
    pub(super) fn weight(&self, partition: &Partition) -> Weight {
        let usage = self.usage(partition);
        let number = if self.is_deleted(partition) || partition.is_split() { 0.0 } else { 1.0 };
        let load = if partition.is_split() { 0.0 } else { f64::from(usage.load) };
        [number, usage.bytes() as f64 / self.unit_bytes, load / self.unit_load]
    }

    pub(super) fn is_deleted(&self, partition: &Partition) -> bool {
        self.catalog.tables.get(&partition.table).is_none_or(|table| table.deleted_ms.is_some())
    }

    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.state.is_alive)
    }

    /// Whether a partition can change its members. During a move, either the old or the new ones may be its voters.
    pub(super) fn has_majority(&self, partition: &Partition) -> bool {
        let is_enough =
            |nodes: &[NodeId]| 2 * nodes.iter().filter(|node| self.is_alive(**node)).count() > nodes.len();
        is_enough(partition.holders()) || is_enough(&partition.replicas)
    }

    /// Whether a partition may be moved, or get another leader, merely for balance.
    pub(super) fn is_movable(&self, partition: &Partition) -> bool {
        partition.placement.moving.is_none()
            && partition.leader.is_some()
            && partition.split.is_none()
            && !self.changed.contains(&partition.group)
            && partition.replicas.iter().all(|node| self.is_alive(*node))
            && !self.is_deleted(partition)
    }

    /// Whether a node may get a replica of a partition. A copy takes twice its size for a while.
    pub(super) fn may_receive(&self, node: NodeId, partition: &Partition, is_balancing: bool) -> bool {
        let Some(target) = self.nodes.get(&node).filter(|it| it.is_target() && !partition.lists(node)) else {
            return false;
        };
        let needed = target.incoming_bytes + 2 * self.usage(partition).bytes();
        target.state.free_bytes.is_none_or(|free| free >= needed + if is_balancing { SPARE_BYTES } else { 0 })
    }

    /// Whether the plan has all the steps that it may have.
    pub(super) fn is_complete(&self) -> bool {
        self.changed.len() >= STEPS_MAX
    }

    /// The nodes that work for a move: those that receive the partition, and its leader.
    fn workers(partition: &Partition, assignment: &Assignment) -> Vec<NodeId> {
        let mut workers: Vec<_> = added(assignment).filter(|node| !partition.is_outgoing(*node)).collect();
        let sender = partition.leader.filter(|_| !workers.is_empty());
        workers.extend(sender.map(|(leader, _)| leader));
        workers
    }

    fn slots(&self, partition: &Partition) -> usize {
        if self.usage(partition).bytes() < LARGE_BYTES { 1 } else { LARGE_SLOTS }
    }

    /// Whether the nodes of a move are busy with as many others as they may be.
    pub(super) fn lacks_slots(&self, partition: &Partition, assignment: &Assignment) -> bool {
        let is_busy =
            |node| self.nodes.get(&node).is_some_and(|it| it.used_slots + self.slots(partition) > SLOTS);
        Self::workers(partition, assignment).into_iter().any(is_busy)
    }

    fn take_slots(&mut self, partition: &Partition, assignment: &Assignment) {
        let slots = self.slots(partition);
        for node in Self::workers(partition, assignment) {
            self.update(node, |node| node.used_slots += slots);
        }
    }

    /// Whether the pause of the planner holds a step back. A pause gives nodes time to return, which is of no use to a node
    /// that has a successor.
    pub(super) fn waits_for_resume(&self, assignment: &Assignment) -> bool {
        let has_successor = |node: NodeId| self.nodes.get(&node).is_some_and(|node| node.successor.is_some());
        let may_return = assignment.reason == Reason::Lost && !removed(assignment).any(has_successor);
        self.plan.is_paused && (assignment.reason.is_balancing() || may_return)
    }

    /// Adds a new step to the plan.
    pub(super) fn add_step(&mut self, partition: &Partition, assignment: Assignment) {
        let affected = match added(&assignment).chain(removed(&assignment)).collect::<Vec<_>>() {
            moved if moved.is_empty() => vec![assignment.from[0], assignment.to[0]],
            moved => moved,
        };
        let must_wait = |node: &NodeId| {
            let is_new = |it: &NodeState| it.for_ms < WARM_UP_MS || it.free_bytes.is_none();
            self.nodes.get(node).is_none_or(|node| node.has_queue || is_new(&node.state))
        };
        let is_balancing = assignment.reason.is_balancing();
        let is_queued = self.lacks_slots(partition, &assignment)
            || self.waits_for_resume(&assignment)
            || (is_balancing && affected.iter().any(must_wait));
        if is_queued {
            affected.into_iter().for_each(|node| self.update(node, |node| node.has_queue = true));
        } else {
            self.take_slots(partition, &assignment);
        }
        self.count(partition, &assignment.from, -1.0);
        self.count(partition, &assignment.to, 1.0);
        self.changed.insert(partition.group);
        self.push(partition, assignment, if is_queued { StepState::Queued } else { StepState::Ready });
    }

    fn push(&mut self, partition: &Partition, assignment: Assignment, state: StepState) {
        let bytes = added(&assignment).next().map_or(0, |_| self.usage(partition).bytes());
        for node in added(&assignment) {
            self.update(node, |node| node.incoming_bytes += bytes);
        }
        self.plan.steps.push(Step { assignment, state, bytes });
    }

    /// The assignment that replaces one replica. If that was to lead, the node that leads least takes over.
    pub(super) fn replacement(
        &self,
        partition: &Partition,
        old: NodeId,
        new: Option<NodeId>,
        reason: Reason,
    ) -> Assignment {
        let from = partition.replicas.clone();
        let mut to: Vec<NodeId> = from.iter().copied().filter(|node| *node != old).chain(new).collect();
        if from.first() == Some(&old) {
            to.sort_by_key(|node| self.nodes.get(node).map(|it| (!it.is_target(), it.led[0].round() as i64)));
        }
        Assignment { group: partition.group, from, to, reason }
    }

    /// Lists the partitions whose leader is about to hand over to the preferred one.
    pub(super) fn list_transfers(&mut self) {
        let mut listed = 0;
        for partition in self.catalog.partitions.values() {
            let (Some((leader, _)), Some(preferred)) = (partition.leader, partition.replicas.first()) else {
                continue;
            };
            let may_lead = || self.nodes.get(preferred).is_some_and(NodeModel::is_target);
            if listed < STEPS_MAX && leader != *preferred && self.is_movable(partition) && may_lead() {
                let (mut from, to) = (partition.replicas.clone(), partition.replicas.clone());
                from.sort_by_key(|node| *node != leader);
                let assignment = Assignment { group: partition.group, from, to, reason: Reason::Count };
                self.push(partition, assignment, StepState::Running);
                listed += 1;
            }
        }
    }
}

fn added(assignment: &Assignment) -> impl Iterator<Item = NodeId> {
    assignment.to.iter().copied().filter(|node| !assignment.from.contains(node))
}

fn removed(assignment: &Assignment) -> impl Iterator<Item = NodeId> {
    assignment.from.iter().copied().filter(|node| !assignment.to.contains(node))
}
