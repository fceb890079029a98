//! The stage of a run in which scrubs find what is left of its damage.

use std::time::Duration;

use watertable_core::health::ScrubPass;

use super::Run;
use crate::{actors::stage::table_name, invariants::repaired, trace::REPLICAS_DIFFERED, verdict::Violation};

/// The longest time for a few scrubs, and the repairs between them.
const SCRUB_MAX: Duration = Duration::from_secs(90);

impl Run {
    /// Waits for scrubs and repairs, and judges them. The faults are over, and the clients rest.
    pub(super) fn repair(&mut self) -> Result<(), Violation> {
        if self.plan.scrub_ms == 0 {
            return Ok(());
        }
        self.await_scrubs("get to a scrub that finds nothing", repaired::is_clean)?;
        repaired::check_no_false_alarm(self.trace.count(REPLICAS_DIFFERED))?;
        repaired::check(&self.world, &mut self.marks)?;

        let Some(seed) = self.plan.falsifies else { return Ok(()) };
        // Only clients change this table, so nothing acts on the wrong item while they rest.
        self.world.falsify_item(&table_name(0), seed);
        self.await_scrubs("scrub once", |_| true)?;
        repaired::check_falsified(&self.world, &mut self.marks)?;
        self.await_scrubs("repair a replica that differs", repaired::is_clean)?;
        self.world.damage.falsified = None;
        repaired::check(&self.world, &mut self.marks)
    }

    /// Waits until each node's last pass has begun after this call, and is accepted.
    fn await_scrubs(&mut self, what: &str, accepts: fn(&ScrubPass) -> bool) -> Result<(), Violation> {
        let numbers = self
            .world
            .machines
            .iter()
            .map(|machine| repaired::last_pass(machine).map_or(0, |pass| pass.number));
        // The pass after the last one may be under way already.
        let first_numbers: Vec<u64> = numbers.map(|number| number + 2).collect();
        self.until(what, SCRUB_MAX, |run| {
            run.world.machines.iter().zip(&first_numbers).all(|(machine, first)| {
                let pass = repaired::last_pass(machine);
                machine.is_gone() || pass.is_some_and(|pass| pass.number >= *first && accepts(&pass))
            })
        })
    }
}
