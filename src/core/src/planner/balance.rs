//! Spreads replicas and leaderships evenly.
//!
//! A node's *imbalance* is the square of how far it is from the average, summed over number, size and load. What lies
//! within a tolerance does not count, so that the noise of measurements moves nothing. Every step lowers the sum over all
//! nodes by a minimum. So balancing ends, and never undoes a step while sizes and loads stay the same.

use std::collections::{BTreeMap, BTreeSet};

use super::model::{Model, NodeModel, Weight};
use crate::{
    catalog::{Assignment, Partition, REPLICAS, Reason},
    model::id::{NodeId, TableId},
};

/// How far a node may be from the average, as a part of that: by number, by size and by load.
const TOLERANCES: Weight = [0.02, 0.1, 0.25];
const REASONS: [Reason; 3] = [Reason::Count, Reason::Size, Reason::Load];
/// The least by which a step lowers the imbalance. Evening out a difference of two replicas gives 2.
const GAIN_MIN: f64 = 0.5;
/// By how much the loads of two nodes may drift apart through noise, as a part of the average.
const LOAD_NOISE: f64 = 0.05;
/// Among equally good steps, this prefers small partitions, and tables of which the target has few.
const TIE_BREAK: f64 = 1e-3;

/// What is balanced.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    Replicas,
    Leaders,
}

impl Subject {
    fn total(self, node: &NodeModel<'_>) -> Weight {
        if self == Self::Replicas { node.held } else { node.led }
    }
}

/// What the nodes should have.
struct Goal {
    mean: Weight,
    tolerance: Weight,
}

impl Goal {
    fn new(totals: &[Weight]) -> Self {
        let mean: Weight = each(|at| totals.iter().map(|total| total[at]).sum::<f64>() / totals.len() as f64);
        let mut tolerance = each(|at| mean[at] * TOLERANCES[at]);
        tolerance[0] = tolerance[0].floor();
        Self { mean, tolerance }
    }

    fn imbalance(&self, at: usize, total: f64) -> f64 {
        ((total - self.mean[at]).abs() - self.tolerance[at]).max(0.0).powi(2)
    }

    /// By how much moving `weight` from one node to another lowers the imbalance.
    fn gains(&self, from: Weight, to: Weight, weight: Weight) -> Weight {
        each(|at| {
            let both = |moved: f64| self.imbalance(at, from[at] - moved) + self.imbalance(at, to[at] + moved);
            both(0.0) - both(weight[at])
        })
    }

    /// How much more a step must gain if it trades load against number or size. Otherwise noise in the loads would make the
    /// opposite step worthwhile a moment later.
    fn noise_margin(&self, gains: Weight, weight: Weight) -> f64 {
        let [number, size, load] = gains;
        let is_trade = load * (number + size) < 0.0;
        if is_trade { 2.0 * weight[2] * LOAD_NOISE * self.mean[2] } else { 0.0 }
    }

    /// The most that any step from one node to another can gain.
    fn gain_max(&self, from: Weight, to: Weight) -> f64 {
        let mut half = each(|at| (from[at] - to[at]).max(0.0) / 2.0);
        half[0] = half[0].floor();
        self.gains(from, to, half).iter().sum()
    }
}

fn each(value: impl FnMut(usize) -> f64) -> Weight {
    std::array::from_fn(value)
}

impl<'a> Model<'a> {
    pub(super) fn balance_replicas(&mut self) {
        self.balance(Subject::Replicas);
    }

    pub(super) fn balance_leaders(&mut self) {
        self.balance(Subject::Leaders);
    }

    /// Each round goes through the pairs of nodes, the most unequal first, and gives every node one step at most.
    fn balance(&mut self, subject: Subject) {
        let nodes: Vec<NodeId> =
            self.nodes.iter().filter(|(_, it)| it.is_target()).map(|(id, _)| *id).collect();
        let totals = |model: &Self| -> Vec<Weight> {
            nodes.iter().map(|id| subject.total(&model.nodes[id])).collect()
        };
        let goal = Goal::new(&totals(self));
        let (mut exhausted, mut tables) = (BTreeSet::new(), TableCounts::default());
        while !self.is_complete() {
            let (totals, mut pairs) = (totals(self), Vec::new());
            for (from, from_total) in nodes.iter().zip(&totals) {
                let gains = nodes
                    .iter()
                    .zip(&totals)
                    .map(|(to, total)| (goal.gain_max(*from_total, *total), *from, *to));
                pairs.extend(
                    gains.filter(|(gain, from, to)| *gain >= GAIN_MIN && !exhausted.contains(&(*from, *to))),
                );
            }
            if pairs.is_empty() {
                return;
            }
            pairs.sort_by(|(one, ..), (other, ..)| other.total_cmp(one));
            let (mut busy, gain_min) = (BTreeSet::new(), pairs[0].0 / 2.0);
            // Lesser pairs wait for a later round: the steps of this one may make theirs needless.
            for (_, from, to) in pairs.into_iter().take_while(|(gain, ..)| *gain >= gain_min) {
                if busy.contains(&from) || busy.contains(&to) || self.is_complete() {
                    continue;
                }
                match self.best_step(subject, &goal, from, to, &mut tables) {
                    Some((partition, assignment)) => {
                        self.add_step(partition, assignment);
                        busy.extend([from, to]);
                        *tables.of(self, from).entry(partition.table).or_default() -= 1;
                        *tables.of(self, to).entry(partition.table).or_default() += 1;
                    }
                    None => drop(exhausted.insert((from, to))),
                }
            }
        }
    }

    /// The step from one node to another that gains most, if any gains enough.
    fn best_step(
        &self,
        subject: Subject,
        goal: &Goal,
        from: NodeId,
        to: NodeId,
        tables: &mut TableCounts,
    ) -> Option<(&'a Partition, Assignment)> {
        let (from_total, to_total) = (subject.total(&self.nodes[&from]), subject.total(&self.nodes[&to]));
        let mut best: Option<(f64, &Partition, Weight)> = None;
        for partition in
            self.nodes[&from].partitions.iter().filter(|it| self.is_allowed(subject, it, from, to))
        {
            let mut weight = self.weight(partition);
            weight[1] *= f64::from(subject == Subject::Replicas);
            let gains = goal.gains(from_total, to_total, weight);
            let gain: f64 = gains.iter().sum();
            let mut count = |node| tables.of(self, node).get(&partition.table).copied().unwrap_or(0);
            let score = gain + TIE_BREAK * (f64::from(count(from) - count(to)) - weight[1]);
            if gain >= GAIN_MIN + goal.noise_margin(gains, weight)
                && best.is_none_or(|(best, ..)| score > best)
            {
                best = Some((score, partition, gains));
            }
        }
        let (_, partition, gains) = best?;
        let (_, reason) =
            gains.into_iter().zip(REASONS).rev().max_by(|(one, _), (other, _)| one.total_cmp(other))?;
        if subject == Subject::Replicas {
            return Some((partition, self.replacement(partition, from, Some(to), reason)));
        }
        let mut replicas = partition.replicas.clone();
        replicas.sort_by_key(|node| *node != to);
        Some((
            partition,
            Assignment { group: partition.group, from: partition.replicas.clone(), to: replicas, reason },
        ))
    }

    fn is_allowed(&self, subject: Subject, partition: &Partition, from: NodeId, to: NodeId) -> bool {
        let replicas = &partition.replicas;
        let keeps_zones = || {
            let others: Vec<NodeId> = replicas.iter().copied().filter(|node| *node != from).collect();
            !self.catalog.shares_zone(to, &others) || self.catalog.shares_zone(from, &others)
        };
        let is_possible = match subject {
            // A single replica stays: the cluster is about to get its third node, or would depend on one more.
            Subject::Replicas => {
                replicas.len() >= REPLICAS && self.may_receive(to, partition, true) && keeps_zones()
            }
            Subject::Leaders => replicas[0] == from && replicas.contains(&to),
        };
        is_possible && self.is_movable(partition)
    }
}

/// How many replicas of each table the nodes have; counted for a node when it is first asked for.
#[derive(Default)]
struct TableCounts(BTreeMap<NodeId, BTreeMap<TableId, i32>>);

impl TableCounts {
    fn of(&mut self, model: &Model<'_>, node: NodeId) -> &mut BTreeMap<TableId, i32> {
        self.0.entry(node).or_insert_with(|| {
            let mut counts = BTreeMap::new();
            model.nodes[&node].partitions.iter().for_each(|it| *counts.entry(it.table).or_default() += 1);
            counts
        })
    }
}
