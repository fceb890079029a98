//! Runs without faults, in which clients take one hot path each: `simulation costs` counts their instructions.

use super::{Actor, Habit, Plan, Role};

const CLIENTS: usize = 8;
/// Calls of each client. They all end within the run.
const OPERATIONS: u64 = 200;

impl Plan {
    /// A cluster with a table that nobody uses.
    pub fn idle() -> Self {
        // An odd seed: no encryption, whose instructions depend on the processor.
        let mut plan = Self { faults_ms: 6_000, latency_ms: 4, flush_ms: 0, sync_ms: 1, ..Self::small(1) };
        plan.tables[0].ids = 8;
        plan
    }

    /// The hot paths by name. Each is [`idle`](Self::idle) with clients.
    pub fn hot_paths() -> [(&'static str, Self); 4] {
        let (pace_ms, operations) = (2, OPERATIONS);
        let writer = Role::Writer { pace_ms, operations, pad_bytes: 1_000, habit: Habit::Changes };
        let sdk = |habit| Role::Sdk { pace_ms, operations, timeout_ms: 2_000, attempts: 1, habit };
        // One that begins anew reads all records again, so the work would depend on the timing.
        let subscribers = vec![Role::Subscriber { pace_ms: 0, stays: true }; CLIENTS];
        [
            ("grpc", Self::used_by(vec![writer.clone(); CLIENTS])),
            ("grpc-with-subscribers", Self::used_by([vec![writer; CLIENTS], subscribers].concat())),
            ("dynamodb-writes", Self::used_by(vec![sdk(Habit::Changes); CLIENTS])),
            ("dynamodb-reads", Self::used_by(vec![sdk(Habit::Reads); CLIENTS])),
        ]
    }

    fn used_by(roles: Vec<Role>) -> Self {
        let actors = (0..).zip(roles).map(|(seed, role)| Actor { seed, table: 0, role }).collect();
        Self { actors, ..Self::idle() }
    }
}
