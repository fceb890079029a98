//! Runs with narrow links.

use super::{Actor, Fault, FaultKind, Habit, Plan, Role, Scenario, TablePlan};
use crate::entropy::Random;

const WRITERS: u64 = 8;
const PAD_BYTES: u64 = 200_000;
/// About what one operation of such a writer adds to the log.
const BYTES_PER_OPERATION: u64 = 70_000;
/// About how long the link takes for the backlog, s. That is several times as long as any timeout between nodes.
const BACKLOG_SECS: u64 = 12;
/// When the link becomes narrow: the writers of large items are done by then.
const NARROW_FROM_MS: u64 = 14_000;
const NARROW_MS: u64 = 30_000;

impl Plan {
    /// A node misses many large writes, and gets them over a narrow link, while small writes go on. Seeds cycle through the reasons:
    /// the node was down, it was cut off, or it is new.
    pub(super) fn links(seed: u64) -> Self {
        let mut random = Random::new(seed, "links");
        let mut plan = Self::small(seed);
        let rate = *random.pick(&[500_000, 1_000_000, 2_500_000]);
        let node = random.below(plan.nodes as u64) as usize;
        let away = |kind| Fault { at_ms: 0, for_ms: NARROW_FROM_MS, kind };
        let (cause, node) = match seed % 3 {
            0 => (away(FaultKind::Kill { node }), node),
            1 => (away(FaultKind::Partition { nodes: [node].into() }), node),
            _ => {
                let kind = FaultKind::Replace { node, is_lost: true };
                (Fault { at_ms: NARROW_FROM_MS, for_ms: 0, kind }, plan.nodes)
            }
        };
        let narrow =
            Fault { at_ms: NARROW_FROM_MS, for_ms: NARROW_MS, kind: FaultKind::NarrowLink { node, rate } };
        plan.faults = vec![cause, narrow];

        let partitions = *random.pick(&[1, 4, 24]);
        plan.tables.push(TablePlan { partitions, ids: 64, ..plan.tables[0].clone() });
        let operations = rate * BACKLOG_SECS / BYTES_PER_OPERATION / WRITERS;
        let large = Role::Writer { pace_ms: 2, operations, pad_bytes: PAD_BYTES, habit: Habit::Changes };
        let small = Role::Writer { pace_ms: 300, operations: 400, pad_bytes: 20, habit: Habit::Changes };
        let roles = (0..WRITERS).map(|_| (1, large.clone()));
        let roles = roles.chain([(0, small), (1, Role::Prober { pace_ms: 8_000 })]);
        plan.actors = roles.map(|(table, role)| Actor { seed: random.next(), table, role }).collect();
        Self {
            scenario: Scenario::Links,
            faults_ms: NARROW_FROM_MS + NARROW_MS,
            segment_bytes: 4 << 20,
            ..plan
        }
    }

    /// Makes one link narrow for a while in some runs. That has random numbers of its own, so the rest of the plan stays the same.
    pub(super) fn with_narrow_link(mut self) -> Self {
        let mut random = Random::new(self.seed, "narrow link");
        if random.percent(25) {
            let node = random.below(self.nodes as u64) as usize;
            let kind = FaultKind::NarrowLink { node, rate: *random.pick(&[100_000, 1_000_000, 12_500_000]) };
            let at_ms = random.below(self.faults_ms);
            self.faults.push(Fault { at_ms, for_ms: random.between(2_000, 15_000), kind });
            self.faults.sort_by_key(|fault| fault.at_ms);
        }
        self
    }
}
