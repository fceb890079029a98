//! Runs around a disaster.

use super::{ArchivePlan, Fault, FaultKind, Plan, Role, Scenario, faults};
use crate::entropy::Random;

/// How long an actor needs for its table and its readers, ms. Faults begin after that.
const OPENING_MS: u64 = 2_000;
/// How long clients go on writing after a recovery, ms. That is enough to fill the log beyond the lost entries again.
const AFTERMATH_MS: u64 = 8_000;

impl Plan {
    /// Even and odd seeds take turns, in pairs, because half of all seeds have encryption.
    pub(super) fn recovery(seed: u64) -> Self {
        let plan = match seed / 2 % 3 {
            0 => Self::of_lost_majority(seed),
            1 => Self::of_restored_reader(seed),
            _ => Self::of_restored_disks(seed),
        };
        Self { scenario: Scenario::Recovery, tables: Vec::new(), ..plan }
    }

    fn of_lost_majority(seed: u64) -> Self {
        let mut random = Random::new(seed, "of lost majority");
        let survivor = random.below(3) as usize;
        let at_ms = OPENING_MS + random.below(1_500);
        // The longer the survivor is cut off, the more it lacks.
        let for_ms = *random.pick(&[30, 1_500, 3_000, 3_000]);
        let mut faults = vec![Fault { at_ms, for_ms, kind: FaultKind::MajorityLost { survivor } }];
        if random.percent(50) {
            let kind = FaultKind::PowerLoss { node: survivor, seed: random.next() };
            faults.push(Fault { at_ms: at_ms + for_ms + random.between(1, 3_000), for_ms: 200, kind });
        }
        let roles =
            vec![Role::Historian { partitions: random.between(1, 2) as u32, survivor, consumes: false }];
        Self { faults, ..Self::coarse(seed, 3, at_ms + for_ms + AFTERMATH_MS, roles, &mut random) }
    }

    fn of_restored_disks(seed: u64) -> Self {
        let mut random = Random::new(seed, "of restored disks");
        let at_ms = OPENING_MS + random.below(1_500);
        let is_stopped = random.percent(50);
        // Nodes that were stopped need an election before there is anything to lose.
        let for_ms = if is_stopped { 5_000 } else { *random.pick(&[100, 1_500, 3_000]) };
        let mut faults = vec![Fault { at_ms, for_ms, kind: FaultKind::DisksGoBack { is_stopped } }];
        // A failover in either history begins another era, which must invalidate no position.
        for (from_ms, span_ms) in [(at_ms, for_ms), (at_ms + for_ms, AFTERMATH_MS / 2)] {
            if random.percent(40) {
                let kind = FaultKind::KillLeader { group: random.below(3), power: None };
                faults.push(Fault { at_ms: from_ms + random.between(1, span_ms - 1), for_ms: 200, kind });
            }
        }
        let nodes = *random.pick(&[1, 3, 3]);
        let roles =
            vec![Role::Historian { partitions: random.between(1, 2) as u32, survivor: 0, consumes: true }];
        Self { faults, ..Self::coarse(seed, nodes, at_ms + for_ms + AFTERMATH_MS, roles, &mut random) }
    }

    fn of_restored_reader(seed: u64) -> Self {
        let mut random = Random::new(seed, "of restored reader");
        let stormy_ms = random.between(6_000, 10_000);
        let mut faults = faults::any(&mut random, seed, 3, stormy_ms);
        // A full disk costs a table its window.
        faults.retain(|fault| !matches!(fault.kind, FaultKind::DiskFull { .. }));
        faults.truncate(4);
        // These hit leaders while they log the due changes.
        let kind = FaultKind::Squall { seed: random.next() };
        faults.push(Fault { at_ms: 0, for_ms: stormy_ms, kind });
        faults.iter_mut().for_each(|fault| fault.at_ms += OPENING_MS);
        faults.sort_by_key(|fault| fault.at_ms);
        let roles = vec![Role::Heir { partitions: random.between(1, 2) as u32 }];
        let archive = Some(ArchivePlan { interval_ms: 400, local_retention_ms: None });
        Self { faults, archive, ..Self::coarse(seed, 3, OPENING_MS + stormy_ms, roles, &mut random) }
            .with_lineage(60)
    }
}
