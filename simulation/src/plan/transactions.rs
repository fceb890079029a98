//! Runs with nothing but transactions, under faults of all kinds. They are small, so that thousands can be played.
//!
//! Most have a bank. In the others, clients mix transactions with plain calls on the same items, and are judged by the
//! invariants of single keys and of the stream.

use super::{Actor, Habit, Plan, Role, Scenario, TablePlan, faults};
use crate::entropy::Random;

/// How long a bank needs to open, ms. Faults begin after that, so that they hit transactions.
pub(super) const OPENING_MS: u64 = 1_200;

impl Plan {
    /// The plan of a seed.
    pub(super) fn transactions(seed: u64) -> Self {
        let mut random = Random::new(seed, "transactions");
        let nodes = *random.pick(&[3, 3, 3, 3, 3, 3, 3, 4]);
        // Longer than it takes until a coordinator is taken for gone.
        let stormy_ms = random.between(4_000, 6_000);
        let mut faults = Vec::new();
        while !(2..=6).contains(&faults.len()) {
            let seed = random.next();
            faults = faults::any(&mut random, seed, nodes, stormy_ms);
        }
        faults.iter_mut().for_each(|fault| fault.at_ms += OPENING_MS);
        let partitions = random.between(2, 3) as u32;
        let is_audited = Random::new(seed, "auditors").percent(60);
        let (tables, roles) = if random.percent(70) {
            (
                Vec::new(),
                vec![Role::Bank {
                    partitions,
                    pace_ms: *random.pick(&[50, 200, 400]),
                    unnamed_percent: 20,
                    is_audited,
                }],
            )
        } else {
            let table = TablePlan { partitions, ..TablePlan::any(&mut random, 0, false) };
            (vec![table], (0..3).map(|_| client(&mut random)).collect())
        };
        Self {
            scenario: Scenario::Transactions,
            tables,
            faults,
            ..Self::coarse(seed, nodes, OPENING_MS + stormy_ms, roles, &mut random)
        }
    }

    /// A short plan without tables and faults, whose coarse clock and slow network make it cheap to run.
    pub(super) fn coarse(
        seed: u64,
        nodes: usize,
        faults_ms: u64,
        roles: Vec<Role>,
        random: &mut Random,
    ) -> Self {
        Self {
            nodes,
            faults_ms,
            tick_ms: 5,
            latency_ms: random.between(8, 24),
            drift_ppm: vec![0; nodes],
            segment_bytes: 64 << 10,
            actors: roles.into_iter().map(|role| Actor { seed: random.next(), table: 0, role }).collect(),
            ..Self::short(seed, false)
        }
    }
}

fn client(random: &mut Random) -> Role {
    Role::Sdk {
        pace_ms: *random.pick(&[20, 100]),
        operations: 100,
        timeout_ms: *random.pick(&[500, 2_000, 10_000]),
        attempts: random.between(1, 4) as u32,
        habit: Habit::Transacts,
    }
}
