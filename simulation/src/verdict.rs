//! The outcome of a run: the first violation, and what the run exercised.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A property that did not hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Violation {
    /// The file name of the invariant, or another check: `liveness`, `served`, `world`, `panic` or `timeout`.
    pub invariant: String,
    /// What was seen, to help find the cause.
    pub what: String,
}

impl Violation {
    /// A violation of an invariant.
    pub fn new(invariant: &str, what: impl Into<String>) -> Self {
        Self { invariant: invariant.to_owned(), what: what.into() }
    }
}

/// Counts what was exercised: "fault: crash", "invariant: image_chain", "path: snapshot". A mark that stays at 0 over
/// many seeds was never tested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marks(pub BTreeMap<String, u64>);

impl Marks {
    /// Adds 1 to a mark.
    pub fn hit(&mut self, mark: &str) {
        self.add(mark, 1);
    }

    /// Adds to a mark; 0 makes it known.
    pub fn add(&mut self, mark: &str, count: u64) {
        *self.0.entry(mark.to_owned()).or_default() += count;
    }

    /// Adds the marks of another run.
    pub fn merge(&mut self, other: &Self) {
        for (mark, count) in &other.0 {
            self.add(mark, *count);
        }
    }
}

/// What became of the records of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Records {
    /// How many were committed.
    pub committed: u64,
    /// In how many shards.
    pub shards: u64,
    /// How often one reached a reader.
    pub received: u64,
    /// How many were trimmed.
    pub trimmed: u64,
    /// The least and the greatest age at which one was trimmed, ms.
    pub trimmed_at_ms: Option<(u64, u64)>,
    /// How often a reader was told that it had come too late.
    pub gaps: u64,
}

/// A kind of event that a written plan can demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Happening {
    FirstTrim,
    LastTrim,
    /// The leader of a partition was killed, or lost power.
    LeaderCrash,
    PowerLoss,
    /// A network partition.
    Partition,
    ClockFault,
    /// A replica got its items by a snapshot.
    Snapshot,
}

/// An event of a run's timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Simulated time, ms.
    pub at_ms: u64,
    /// What it counts as.
    pub happenings: BTreeSet<Happening>,
    /// A sentence for people.
    pub text: String,
}

/// The outcome of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The violation, if there was one.
    pub violation: Option<Violation>,
    /// What was exercised.
    pub marks: Marks,
    /// The hash of the whole trace. If two runs of one plan have different hashes, the simulator is not deterministic.
    pub trace_hash: u64,
    /// Lines of the trace.
    pub trace_lines: u64,
    /// Simulated time, milliseconds.
    pub simulated_ms: u64,
    /// Number of operations of the clients.
    pub operations: u64,
    /// What became of its records.
    #[serde(default)]
    pub records: Records,
    /// Its faults, splits, snapshots and trims.
    #[serde(default)]
    pub timeline: Vec<Event>,
}
