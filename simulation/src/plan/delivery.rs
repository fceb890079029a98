//! Runs whose tables have functions and consumers.

use serde::{Deserialize, Serialize};

use super::{Actor, Fault, FaultKind, Plan, Role, Scenario};
use crate::entropy::Random;

/// How a function answers when it has processed a part of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Habits {
    /// It says that the whole batch failed.
    Fails,
    /// It reports the first record that failed.
    Reports,
}

/// A function and its trigger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FunctionPlan {
    /// Most records in a batch.
    pub batch_size: u32,
    /// How many calls per shard may run at once.
    pub parallel: u32,
    /// How long a batch collects records, ms.
    pub window_ms: u64,
    /// How often a failed batch is retried; `None`: until it succeeds.
    pub retries: Option<i32>,
    /// Whether a failed batch is retried in halves.
    pub bisects: bool,
    /// How it answers.
    pub habits: Habits,
    /// How long a call may take, ms.
    pub timeout_ms: u64,
    /// How many calls may run at once over all shards; `None`: any number.
    #[serde(default)]
    pub concurrency: Option<i32>,
    /// Longest time for which its trigger is paused, ms; 0: it never is.
    #[serde(default)]
    pub absence_ms: u64,
    /// For how long it is down from its start on, ms.
    #[serde(default)]
    pub down_ms: u64,
}

impl Plan {
    /// The plan of a seed.
    pub(super) fn delivery(seed: u64) -> Self {
        let plan = Self { scenario: Scenario::Delivery, ..Self::short(seed, false) };
        let mut random = Random::new(seed, "delivery");
        let mut actors = Vec::new();
        for (table, _) in plan.tables.iter().enumerate().filter(|(_, table)| table.view.is_some()) {
            let functions = random.below(3);
            let consumers = if functions == 0 { random.between(1, 2) } else { random.below(2) };
            for _ in 0..functions {
                let role = Role::Function(FunctionPlan::any(&mut random));
                actors.push(Actor { seed: random.next(), table, role });
            }
            // Readers that are behind then have several shards of a partition before them.
            let is_switched =
                |actor: &Actor| actor.table == table && matches!(actor.role, Role::Switcher { .. });
            if table > 0 && !plan.actors.iter().any(is_switched) && random.percent(50) {
                actors.push(Actor { seed: random.next(), table, role: Role::Switcher { pace_ms: 2_000 } });
            }
            for consumer in 0..consumers {
                for _ in 0..random.between(1, 3) {
                    let credit = *random.pick(&[1, 10, 1_000]);
                    let role = Role::Member {
                        consumer,
                        credit,
                        pace_ms: *random.pick(&[0, 10, 200]),
                        absence_ms: 0,
                    };
                    actors.push(Actor { seed: random.next(), table, role });
                }
            }
        }
        Self { actors: [plan.actors, actors].concat(), ..plan }.with_upgrade()
    }

    /// In some runs, the nodes are upgraded one after the other. Then the format rises while readers read.
    fn with_upgrade(mut self) -> Self {
        self.upgrades = Random::new(self.seed, "upgrade").percent(25);
        if self.upgrades {
            let (nodes, every_ms) = (self.nodes, self.faults_ms / (self.nodes as u64 + 1));
            let restarts = (0..nodes).zip(1..);
            let kill =
                |(node, nth)| Fault { at_ms: nth * every_ms, for_ms: 300, kind: FaultKind::Kill { node } };
            self.faults.extend(restarts.map(kill));
            self.faults.sort_by_key(|fault| fault.at_ms);
        }
        self
    }
}

impl FunctionPlan {
    /// Whether the function may count on a record always coming in the same batch. A batch that has used up its retries is
    /// bisected, too.
    pub fn counts_by_name(&self) -> bool {
        self.batch_size == 1 || (!self.bisects && self.retries.is_none() && self.habits == Habits::Fails)
    }

    pub(super) fn any(random: &mut Random) -> Self {
        let batch_size = *random.pick(&[1, 3, 10, 100]);
        Self {
            batch_size,
            parallel: *random.pick(&[1, 1, 2, 10]),
            window_ms: *random.pick(&[0, 0, 100, 1_000]),
            retries: *random.pick(&[None, Some(0), Some(2)]),
            bisects: random.percent(50),
            habits: *random.pick(&[Habits::Fails, Habits::Reports]),
            timeout_ms: *random.pick(&[200, 1_000, 4_000]),
            // Smaller batches would take longer than the run waits.
            concurrency: random.pick(&[None, Some(1), Some(3)]).filter(|_| batch_size == 100),
            absence_ms: 0,
            down_ms: 0,
        }
    }
}
