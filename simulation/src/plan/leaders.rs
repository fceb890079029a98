//! Runs in which the leader of one partition is attacked in one way, again and again.
//!
//! What a leader may answer in its last moments, and what it must forget before it leads again, matters only within
//! milliseconds of a change. Runs of everything at once seldom get there.

use super::{Actor, Fault, FaultKind, Habit, Plan, Role, Scenario, TablePlan};
use crate::entropy::Random;

const NODES: usize = 3;
const FAULTS_MS: u64 = 20_000;

impl Plan {
    /// The plan of a seed.
    pub(super) fn leaders(seed: u64) -> Self {
        let mut random = Random::new(seed, "leaders");
        let table = TablePlan { partitions: 1, ids: 2, ..TablePlan::any(&mut random, 0, false) };
        let (mut faults, mut roles) = attack(&mut random);
        if Random::new(seed, "crowd").percent(15) {
            roles.extend(crowd());
        }
        faults.sort_by_key(|fault| fault.at_ms);
        Self {
            scenario: Scenario::Leaders,
            nodes: NODES,
            faults_ms: FAULTS_MS,
            tick_ms: 4,
            latency_ms: random.between(8, 30),
            ahead_ms: vec![0; NODES],
            segment_bytes: 256 << 10,
            tables: vec![table],
            actors: roles.into_iter().map(|role| Actor { seed: random.next(), table: 0, role }).collect(),
            faults,
            ..Self::short(seed, false)
        }
    }
}

/// So many writers that the leader gathers their writes, and sends commits with its next entries.
fn crowd() -> Vec<Role> {
    vec![Role::Sdk { pace_ms: 1, operations: 60, timeout_ms: 2_000, attempts: 2, habit: Habit::Changes }; 24]
}

/// The faults of one attack, and the clients that would notice if it succeeded.
fn attack(random: &mut Random) -> (Vec<Fault>, Vec<Role>) {
    let (seed, node) = (random.next(), random.below(NODES as u64) as usize);
    let from = |at_ms, kind| Fault { at_ms, for_ms: FAULTS_MS - at_ms, kind };
    let client =
        |habit, pace_ms| Role::Sdk { pace_ms, operations: 1_000, timeout_ms: 200, attempts: 2, habit };
    let writers = || vec![client(Habit::Changes, 60); 3];
    match random.below(8) {
        0..3 => {
            let readers = vec![client(*random.pick(&[Habit::Reads, Habit::Touches]), 40); 4];
            (vec![from(0, FaultKind::Coups { seed })], [writers(), readers].concat())
        }
        3 => {
            let stall_ms = *random.pick(&[0, 200, 600]);
            let faults = [FaultKind::Squall { seed }, FaultKind::HandOvers { seed, stall_ms }];
            (faults.map(|kind| from(0, kind)).into(), writers())
        }
        // The leadership is handed to a node that does not hear of it.
        4 => {
            let deaf =
                (1..10).map(|nth| Fault { at_ms: nth * 2_000, for_ms: 700, kind: FaultKind::Deaf { node } });
            (deaf.chain([from(0, FaultKind::HandOvers { seed, stall_ms: 0 })]).collect(), writers())
        }
        5 => (vec![from(2_000, FaultKind::DiskFull { node })], vec![Role::Prober { pace_ms: 500 }]),
        // The partition sleeps when its leader dies.
        6 => {
            let killed = from(6_000, FaultKind::KillLeader { group: 1, power: None });
            (vec![killed], vec![Role::Prober { pace_ms: 14_000 }])
        }
        // The catalog's leader dies while tables come and go.
        _ => {
            let kind = FaultKind::KillLeader { group: 0, power: Some(seed) };
            let killed = (1..10).map(|nth| Fault { at_ms: nth * 2_000, for_ms: 300, kind: kind.clone() });
            let slow = from(0, FaultKind::Stalls { nodes: (0..NODES).collect(), percent: 20, stall_ms: 150 });
            (killed.chain([slow]).collect(), vec![Role::Creator { pace_ms: 300 }; 2])
        }
    }
}
