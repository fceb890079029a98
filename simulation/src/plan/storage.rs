//! Faults of the item store, early erasing, and faults that are aimed at trims, on top of any short plan. They have random
//! numbers of their own, so the rest of the plan stays the same.

use super::{Blow, Fault, FaultKind, Plan, Scenario};
use crate::entropy::Random;

/// The least that nodes accept for `--erase-within`, ms.
const ERASE_WITHIN_MS: u64 = 10_000;

impl Plan {
    /// Has nodes erase within seconds in all runs that trim, and in half of the others. Most item stores begin their rounds
    /// after far fewer bytes than real ones.
    pub(super) fn with_quick_storage(mut self) -> Self {
        let mut random = Random::new(self.seed, "quick storage");
        if random.percent(50) || self.scenario == Scenario::Trimming {
            self.erase_within_ms = ERASE_WITHIN_MS;
        }
        self.round_bytes = *random.pick(&[0, 256 << 10, 1 << 20]);
        self
    }

    /// Adds faults of the item store to `percent` of all runs.
    pub(super) fn with_item_store_faults(mut self, percent: u64) -> Self {
        let mut random = Random::new(self.seed, "item store faults");
        if !random.percent(percent) {
            return self;
        }
        for _ in 0..random.between(1, 3) {
            let node = random.below(self.nodes as u64) as usize;
            let kind = item_store_fault(&mut random, node);
            self.faults.push(Fault {
                at_ms: random.below(self.faults_ms),
                for_ms: random.between(500, 9_000),
                kind,
            });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        // As in `with_archive`: a full disk leaves a gap in the archive, which costs a long stream its older records.
        let fills_disk = self.fills_disk();
        if let Some(archive) = self.archive.as_mut().filter(|_| fills_disk) {
            archive.local_retention_ms = None;
        }
        self
    }

    /// Aims faults at trims in flight in half of all runs.
    pub(super) fn with_blows_at_trims(mut self) -> Self {
        let mut random = Random::new(self.seed, "blows at trims");
        for _ in 0..if random.percent(50) { random.between(1, 3) } else { 0 } {
            let kind = FaultKind::AtTrim(Blow::any(&mut random));
            self.faults.push(Fault {
                at_ms: random.below(self.faults_ms),
                for_ms: random.between(50, 3_000),
                kind,
            });
        }
        self.faults.sort_by_key(|fault| fault.at_ms);
        self
    }
}

/// Any fault of a node's item store.
pub(super) fn item_store_fault(random: &mut Random, node: usize) -> FaultKind {
    let kinds =
        [FaultKind::ItemsStall { node }, FaultKind::ItemsFull { node }, FaultKind::ItemsFail { node }];
    random.pick(&kinds).clone()
}
