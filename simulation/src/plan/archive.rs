//! An archive with faults, and a user who backs up and restores: on top of other plans, or as all that a run does.

use serde::{Deserialize, Serialize};

use super::{Actor, Fault, FaultKind, Habit, Plan, Role, Scenario, StoreFault, TablePlan, faults};
use crate::entropy::Random;

/// How long an archivist needs for its tables, ms. Faults begin after that.
const OPENING_MS: u64 = 1_000;

/// The nodes' settings of the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ArchivePlan {
    /// How often changes are archived.
    pub interval_ms: u64,
    /// Records that are older are read from the archive.
    pub local_retention_ms: Option<u64>,
}

/// The habits of an archivist.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Archivist {
    /// The number of partitions of each table.
    pub partitions: u32,
    /// Longest pause between two writes of a clerk, ms.
    pub pace_ms: u64,
    /// The longest `pad`, bytes. Large items are not copied at once.
    pub pad_bytes: u64,
    /// Whether the first table has a global index.
    pub has_index: bool,
    /// How far point-in-time recovery reaches back; `None`: there are only backups.
    pub period_ms: Option<u64>,
    /// When the second table is backed up and deleted.
    pub deletes_ms: Option<u64>,
}

impl Plan {
    /// The plan of a seed, before its archive is added.
    pub(super) fn of_archive(seed: u64) -> Self {
        let mut random = Random::new(seed, "of archive");
        let (nodes, stormy_ms) = (*random.pick(&[3, 3, 3, 3, 4]), random.between(5_000, 9_000));
        let mut faults = faults::any(&mut random, seed, nodes, stormy_ms);
        faults.truncate(6);
        faults.iter_mut().for_each(|fault| fault.at_ms += OPENING_MS);
        let (mut tables, mut roles) = (Vec::new(), Vec::new());
        if random.percent(40) {
            let trims = random.percent(40);
            tables.push(TablePlan { partitions: 1, ..TablePlan::any(&mut random, 0, trims) });
            roles.push(Role::Writer { pace_ms: 100, operations: 150, pad_bytes: 300, habit: Habit::Changes });
            roles.extend([Role::Reader { pace_ms: 600 }, Role::Laggard { pace_ms: 500 }]);
        }
        Self {
            scenario: Scenario::Archive,
            tables,
            faults,
            ..Self::coarse(seed, nodes, OPENING_MS + stormy_ms, roles, &mut random)
        }
    }

    /// A run in which the archive loses objects and keys.
    pub(super) fn of_damage(seed: u64) -> Self {
        let mut random = Random::new(seed, "of damage");
        let stormy_ms = random.between(12_000, 20_000);
        let mut faults = faults::any(&mut random, seed, 3, stormy_ms);
        // A full disk costs a table its window.
        faults.retain(|fault| !matches!(fault.kind, FaultKind::DiskFull { .. }));
        faults.truncate(3);
        for _ in 0..random.between(1, 4) {
            let kind = match random.below(6) {
                0..3 => FaultKind::LostObjects { percent: *random.pick(&[15, 40, 100]), seed: random.next() },
                3..5 => FaultKind::NewArchiveKey { keeps_former: random.percent(50) },
                _ => FaultKind::Store(StoreFault { lost_percent: 30, delay_ms: 100 }),
            };
            faults.push(Fault { at_ms: random.below(stormy_ms), for_ms: random.between(100, 1_000), kind });
        }
        faults.iter_mut().for_each(|fault| fault.at_ms += OPENING_MS);
        faults.sort_by_key(|fault| fault.at_ms);
        let roles = vec![Role::Curator { partitions: random.between(1, 2) as u32 }];
        Self {
            scenario: Scenario::Archive,
            tables: Vec::new(),
            faults,
            archive: Some(ArchivePlan { interval_ms: *random.pick(&[400, 700]), local_retention_ms: None }),
            ..Self::coarse(seed, 3, OPENING_MS + stormy_ms, roles, &mut random)
        }
    }

    /// Adds an archive to `percent` of all runs. It has random numbers of its own, so the rest of the plan stays the same.
    pub(super) fn with_archive(mut self, percent: u64) -> Self {
        let (mut random, faults_ms) = (Random::new(self.seed, "archive"), self.faults_ms);
        if !random.percent(percent) || self.early {
            return self;
        }
        // A full disk costs a long stream its older records.
        let offloads = random.percent(60) && !self.fills_disk();
        let local_retention_ms = offloads.then(|| random.between(1_000, 2_500));
        self.archive =
            Some(ArchivePlan { interval_ms: *random.pick(&[400, 1_000, 3_000]), local_retention_ms });
        let archivist = Archivist {
            partitions: random.between(1, 2) as u32,
            pace_ms: *random.pick(&[30, 100, 300]),
            pad_bytes: if random.percent(10) { 150_000 } else { 20 },
            has_index: random.percent(25),
            period_ms: *random.pick(&[None, Some(2_000), Some(5_000), Some(3_600_000), Some(3_600_000)]),
            deletes_ms: random.percent(25).then(|| random.between(faults_ms / 3, faults_ms)),
        };
        self.actors.push(Actor { seed: random.next(), table: 0, role: Role::Archivist(archivist) });
        for _ in 0..random.below(4) {
            let (lost_percent, delay_ms) =
                *random.pick(&[(100, 0), (100, 2_000), (30, 0), (20, 300), (0, 1_500)]);
            let (at_ms, for_ms) = (random.below(faults_ms), random.between(200, 6_000));
            self.faults.push(Fault {
                at_ms,
                for_ms,
                kind: FaultKind::Store(StoreFault { lost_percent, delay_ms }),
            });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }
}
