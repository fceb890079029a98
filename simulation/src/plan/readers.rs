//! Readers that stop and resume, on top of a plan. They have random numbers of their own, so the rest of it stays the same.

use super::{Actor, FunctionPlan, Plan, Role};
use crate::entropy::Random;

impl Plan {
    /// Adds programs that follow whole streams.
    pub(super) fn with_resumers(mut self) -> Self {
        let mut random = Random::new(self.seed, "resumers");
        let absence_ms = self.faults_ms;
        for table in self.tables_with_streams() {
            for _ in 0..random.between(1, 3) {
                let pace_ms = *random.pick(&[0, 1, 4]) * self.heartbeat_ms;
                self.actors.push(Actor {
                    seed: random.next(),
                    table,
                    role: Role::Resumer { pace_ms, absence_ms },
                });
            }
        }
        self
    }

    /// Adds them, and to most streams a consumer or a trigger that is stopped now and then.
    pub(super) fn with_readers(mut self) -> Self {
        let mut random = Random::new(self.seed, "readers");
        let absence_ms = self.faults_ms;
        for table in self.tables_with_streams() {
            let mut roles = Vec::new();
            if random.percent(60) {
                let credit = *random.pick(&[10, 1_000]);
                roles.push(Role::Member { consumer: 0, credit, pace_ms: 10, absence_ms });
            }
            if random.percent(50) {
                let plan = FunctionPlan::any(&mut random);
                let timeout_ms = plan.timeout_ms.max(10 * self.tick_ms);
                roles.push(Role::Function(FunctionPlan { absence_ms, timeout_ms, ..plan }));
            }
            self.actors.extend(roles.into_iter().map(|role| Actor { seed: random.next(), table, role }));
        }
        self.with_resumers()
    }

    fn tables_with_streams(&self) -> Vec<usize> {
        (0..self.tables.len()).filter(|table| self.tables[*table].view.is_some()).collect()
    }
}
