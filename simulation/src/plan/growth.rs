//! Nodes that join or are lost, replicas that move, partitions that split and shards that roll over, on top of any plan.

use super::{Fault, FaultKind, Plan};
use crate::entropy::Random;

impl Plan {
    /// Adds them to `percent` of all runs. They have random numbers of their own, so the rest of the plan stays the same.
    pub(super) fn with_growth(mut self, percent: u64) -> Self {
        let mut random = Random::new(self.seed, "growth");
        if !random.percent(percent) {
            return self;
        }
        let faults_ms = self.faults_ms;
        self.replace_after_ms = *random.pick(&[0, 15, 30]) * self.heartbeat_ms;
        self.move_rate = *random.pick(&[0, 1 << 20]);
        // Three nodes have no other to move a replica to.
        for _ in 0..random.between(u64::from(self.nodes == 3), 2) {
            self.faults.push(Fault { at_ms: random.below(faults_ms / 4), for_ms: 0, kind: FaultKind::Join });
        }
        if random.percent(70) {
            let at_ms = random.below(faults_ms / 2);
            self.faults.push(Fault {
                at_ms,
                for_ms: faults_ms - at_ms,
                kind: FaultKind::Moves { seed: random.next() },
            });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }

    /// Adds splits to `percent` of all runs, and rollovers to most of those and some others.
    pub(super) fn with_lineage(mut self, percent: u64) -> Self {
        let (mut random, faults_ms) = (Random::new(self.seed, "lineage"), self.faults_ms);
        let splits = random.percent(percent);
        if random.percent(if splits { 60 } else { 20 }) {
            self.rollover_ms = random.between(faults_ms / 6, faults_ms / 2).max(2000);
        }
        if splits {
            let at_ms = random.below(faults_ms / 2);
            self.faults.push(Fault {
                at_ms,
                for_ms: faults_ms - at_ms,
                kind: FaultKind::Splits { seed: random.next() },
            });
            self.faults.sort_by_key(|fault| fault.at_ms);
        }
        self
    }
}
