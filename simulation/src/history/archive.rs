//! What an archivist did and saw. It has two tables, 0 and 1.

use std::collections::{BTreeMap, BTreeSet};

use super::Micros;

/// The items of a table by their ids, each with its `n` and its `w`.
pub type Content = BTreeMap<String, (i64, u64)>;

/// A record of one of the tables.
#[derive(Clone, Debug)]
pub struct Timed {
    /// The table.
    pub table: usize,
    /// The item.
    pub id: String,
    /// Its `n` and `w`; `None`: it was deleted.
    pub new: Option<(i64, u64)>,
    /// The record's time, ms since 1970.
    pub created_ms: u64,
}

impl Timed {
    /// Whether a transaction has made it.
    pub fn is_transfer(&self) -> bool {
        self.id.starts_with("account")
    }
}

/// A table that was restored.
#[derive(Clone, Debug)]
pub struct Restored {
    /// Its source.
    pub table: usize,
    /// The moment, ms since 1970.
    pub time_ms: u64,
    /// When its backup was requested, if it is one.
    pub requested: Option<Micros>,
    /// Whether its source had been deleted.
    pub was_deleted: bool,
    /// What it has.
    pub content: Content,
}

/// A restore of a curator, or a backup that has failed.
#[derive(Clone, Debug)]
pub struct Recovery {
    /// When its backup was requested; `None`: it is of the latest moment.
    pub requested: Option<Micros>,
    /// When it was asked for.
    pub began: Micros,
    /// When its outcome was known.
    pub ended: Micros,
    /// Whether its table had been deleted.
    pub was_deleted: bool,
    /// The numbers of the items that the table had.
    pub expected: BTreeSet<u64>,
    /// Those that it has brought, or why it has failed.
    pub result: Result<BTreeSet<u64>, String>,
}

/// The story of an archivist or a curator.
#[derive(Clone, Debug, Default)]
pub struct Archived {
    /// Whether the tables have point-in-time recovery. Only then do all transactions carry their stamps.
    pub has_recovery: bool,
    /// All records of both tables; those of an item in order. Empty if a stream is not known to its end.
    pub records: Vec<Timed>,
    /// When the writes with these `w` were acknowledged.
    pub acknowledged: BTreeMap<u64, Micros>,
    /// The tables that were restored.
    pub restored: Vec<Restored>,
    /// What has failed, or has not ended, though it had to succeed.
    pub failures: Vec<String>,
    /// What came of a curator's restores.
    pub recoveries: Vec<Recovery>,
    /// Its items with an attempt that was given up, and may have reached a later table of that name.
    pub lingering: BTreeSet<u64>,
    /// When the store lost objects, or the nodes a key.
    pub damages: Vec<Micros>,
    /// From when to when the archive may have been reset.
    pub resets: Vec<(Micros, Micros)>,
}

impl Archived {
    /// The first and the last time of the records with each `w`. A transaction happens at the first.
    pub fn spans_ms(&self) -> BTreeMap<u64, (u64, u64)> {
        let mut spans = BTreeMap::new();
        for (ms, (_, w)) in self.records.iter().filter_map(|it| Some((it.created_ms, it.new?))) {
            let (first, last) = spans.entry(w).or_insert((ms, ms));
            (*first, *last) = (ms.min(*first), ms.max(*last));
        }
        spans
    }
}
