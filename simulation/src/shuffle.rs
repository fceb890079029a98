//! Moves replicas at random, far more often and less carefully than the planner does.

use std::{sync::Arc, time::Duration};

use watertable::{
    catalog::{Assignment, Command, MoveCommand, REPLICAS, Reason},
    model::id::NodeId,
};

use crate::{entropy::Random, machine::Machine};

/// Shortest and longest pause between two moves, as parts in a thousand of the time for which faults happen.
const PAUSE: (u64, u64) = (5, 80);
/// How often a move under way is changed, in percent.
const INTERRUPT_PERCENT: u64 = 25;

/// A series of moves.
pub struct Shuffle {
    seed: u64,
    faults_ms: u64,
    random: Random,
    next: Duration,
}

impl Shuffle {
    pub fn new(seed: u64, faults_ms: u64) -> Self {
        Self { seed, faults_ms, random: Random::new(seed, "shuffle"), next: Duration::ZERO }
    }

    /// Whether it was started with this seed.
    pub fn is_of(&self, seed: u64) -> bool {
        self.seed == seed
    }

    /// The next move, if one is due. It goes to a node that runs, and replaces one replica: a partition never depends on
    /// a machine that will not come back.
    pub fn next_move(&mut self, machines: &[Arc<Machine>], now: Duration) -> Option<Command> {
        if now < self.next {
            return None;
        }
        self.next =
            now + Duration::from_millis(self.random.between(PAUSE.0, PAUSE.1) * self.faults_ms / 1000);
        let running: Vec<_> = machines.iter().filter_map(|machine| machine.node()).collect();
        let node = self.pick(&running)?;
        let catalog = node.catalog();
        let interrupts = self.random.percent(INTERRUPT_PERCENT);
        let partitions = catalog.partitions.values().filter(|it| it.replicas.len() == REPLICAS);
        let partitions: Vec<_> =
            partitions.filter(|it| interrupts || it.placement.moving.is_none()).collect();
        let partition =
            self.pick(&partitions).filter(|_| catalog.format >= watertable::model::format::MOVES)?;
        let from = partition.replicas.clone();
        let others: Vec<NodeId> = running.iter().map(|it| it.id()).filter(|it| !from.contains(it)).collect();
        let incoming = from.iter().position(|it| partition.is_incoming(*it));
        let mut to = from.clone();
        to[incoming.unwrap_or(self.random.below(REPLICAS as u64) as usize)] = *self.pick(&others)?;
        let assignments = vec![Assignment { group: partition.group, from, to, reason: Reason::Count }];
        Some(Command::Moves(MoveCommand::Assign { assignments, now_ms: node.now_ms() }))
    }

    fn pick<'a, T>(&mut self, all: &'a [T]) -> Option<&'a T> {
        (!all.is_empty()).then(|| self.random.pick(all))
    }
}
