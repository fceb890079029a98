//! Moves replicas or splits partitions at random, far more often and less carefully than the planner does.

use std::{sync::Arc, time::Duration};

use watertable_core::{
    catalog::{Assignment, Command, MoveCommand, REPLICAS, Reason, SplitCommand},
    model::id::NodeId,
};
use watertable_engine::node::Node;

use crate::{entropy::Random, world::machine::Machine};

/// Shortest and longest pause between two moves, as parts in a thousand of the time for which faults happen.
const PAUSE: (u64, u64) = (5, 80);
/// How often a move under way is changed, in percent.
const INTERRUPT_PERCENT: u64 = 25;
/// The most splits of one series: every partition makes the run slower.
const SPLITS_MAX: u64 = 5;

/// A series of moves, or of splits.
pub struct Shuffle {
    /// Absent in a series of moves.
    splits_left: Option<u64>,
    seed: u64,
    faults_ms: u64,
    random: Random,
    next: Duration,
}

impl Shuffle {
    pub fn new(seed: u64, faults_ms: u64) -> Self {
        Self {
            splits_left: None,
            seed,
            faults_ms,
            random: Random::new(seed, "shuffle"),
            next: Duration::ZERO,
        }
    }

    pub fn of_splits(seed: u64, faults_ms: u64) -> Self {
        Self {
            splits_left: Some(Random::new(seed, "splits").between(1, SPLITS_MAX)),
            ..Self::new(seed, faults_ms)
        }
    }

    /// Whether it was started with this seed.
    pub fn is_of(&self, seed: u64) -> bool {
        self.seed == seed
    }

    /// The next command, if one is due.
    pub fn next_command(&mut self, machines: &[Arc<Machine>], now: Duration) -> Option<Command> {
        if now < self.next {
            return None;
        }
        let longest = if self.splits_left.is_some() { 3 * PAUSE.1 } else { PAUSE.1 };
        self.next =
            now + Duration::from_millis(self.random.between(PAUSE.0, longest) * self.faults_ms / 1000);
        let running: Vec<_> = machines.iter().filter_map(|machine| machine.node()).collect();
        match self.splits_left {
            Some(0) => None,
            Some(left) => self.next_split(&running).inspect(|_| self.splits_left = Some(left - 1)),
            None => self.next_move(&running),
        }
    }

    /// Splits one partition in two or three, or all of a table at once.
    fn next_split(&mut self, running: &[Node]) -> Option<Command> {
        let catalog = self.pick(running)?.catalog();
        let tables: Vec<_> = catalog.tables.values().filter(|it| it.deleted_ms.is_none()).collect();
        let table = self.pick(&tables)?;
        let (one, pieces) = (*self.pick(&table.partitions)?, self.random.between(2, 3) as u32);
        let groups = if self.random.percent(20) && table.partitions.len() <= 3 {
            &table.partitions[..]
        } else {
            &[one]
        };
        let cuts =
            groups.iter().filter_map(|it| Some((*it, catalog.partitions.get(it)?.range.even_cuts(pieces)?)));
        Some(Command::Split(SplitCommand::Request { cuts: cuts.collect(), reason: None }))
    }

    /// A move goes to a node that runs, and replaces one replica: a partition never depends on a machine that will not come
    /// back.
    fn next_move(&mut self, running: &[Node]) -> Option<Command> {
        let node = self.pick(running)?;
        let catalog = node.catalog();
        let interrupts = self.random.percent(INTERRUPT_PERCENT);
        let partitions = catalog.partitions.values().filter(|it| it.replicas.len() == REPLICAS);
        let partitions: Vec<_> =
            partitions.filter(|it| interrupts || it.placement.moving.is_none()).collect();
        let partition = self.pick(&partitions)?;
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
