//! What a sink shows of itself.

use std::{fmt::Write, time::Duration};

use serde::Serialize;
use tokio::time::Instant;

/// A sink says what it waits for once that is overdue by this long.
const STALL: Duration = Duration::from_secs(5);

/// What a sink does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Phase {
    /// It connects.
    #[default]
    Starting,
    /// Another process is active.
    StandingBy,
    /// It copies items.
    Copying,
    /// It writes the changes from before its start.
    CatchingUp,
    /// It writes changes as they come.
    Following,
    /// It waits for the cluster or the destination.
    Waiting,
}

/// The state of a sink.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// What it does.
    pub phase: Phase,
    /// Why it waits, or copies anew.
    pub problem: Option<String>,
    /// The age of the oldest table's resolved time; absent if one has none.
    pub lag_millis: Option<u64>,
    /// Its tables.
    pub tables: Vec<TableStatus>,
    /// Since when the destination works on a write or a commit.
    #[serde(skip)]
    pub(crate) writing_since: Option<Instant>,
    /// How often the tables resolve a time.
    #[serde(skip)]
    pub(crate) resolved_interval: Duration,
}

/// The state of one table. The counts are of this process.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TableStatus {
    /// Its name.
    pub table: String,
    /// Copied items.
    pub copied: u64,
    /// Changes.
    pub changes: u64,
    /// Those of both that have gone to the failure table.
    pub refused: u64,
    /// Values that have become NULL, because they do not fit their columns.
    pub nulled: u64,
    /// The destination has all changes up to this time, ms since 1970.
    pub resolved_millis: Option<u64>,
    /// When the session last got nearer to a resolved time.
    #[serde(skip)]
    pub(crate) heard: Option<Instant>,
    #[serde(skip)]
    pub(crate) repeats: Repeats,
}

/// One of the counts of a table.
#[derive(Clone, Copy)]
pub(crate) enum Count {
    Copied,
    Changes,
    Refused,
    Nulled,
}

/// A session begins with what the last one has not committed. That work is counted only once. The arrays are indexed by [`Count`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Repeats {
    uncommitted: [u64; 4],
    /// What earlier sessions have counted, and this one has not repeated yet.
    expected: [u64; 4],
}

impl Repeats {
    pub(crate) fn on_session(&mut self) {
        for (expected, uncommitted) in self.expected.iter_mut().zip(&mut self.uncommitted) {
            *expected += std::mem::take(uncommitted);
        }
    }

    pub(crate) fn on_committed(&mut self, is_caught_up: bool) {
        self.uncommitted.fill(0);
        if is_caught_up {
            self.expected.fill(0);
        }
    }
}

impl TableStatus {
    pub(crate) fn add(&mut self, count: Count, amount: u64) {
        let at = count as usize;
        let repeated = amount.min(self.repeats.expected[at]);
        self.repeats.expected[at] -= repeated;
        self.repeats.uncommitted[at] += amount;
        let shown = match count {
            Count::Copied => &mut self.copied,
            Count::Changes => &mut self.changes,
            Count::Refused => &mut self.refused,
            Count::Nulled => &mut self.nulled,
        };
        *shown += amount - repeated;
    }
}

impl Status {
    /// The state at this time, ms since 1970.
    pub fn at(&self, now_ms: u64) -> Self {
        let oldest_ms = self.tables.iter().map(|table| table.resolved_millis).min().flatten();
        let status = Self { lag_millis: oldest_ms.map(|ms| now_ms.saturating_sub(ms)), ..self.clone() };
        let is_overdue =
            |since: Option<Instant>, usual| since.is_some_and(|since| since.elapsed() >= usual + STALL);
        let problem = match self.tables.iter().find(|table| is_overdue(table.heard, self.resolved_interval)) {
            _ if matches!(self.phase, Phase::StandingBy | Phase::Waiting) => return status,
            _ if is_overdue(self.writing_since, Duration::ZERO) => {
                "the destination is slow to answer".to_owned()
            }
            Some(TableStatus { table, .. }) => format!(
                "table {table} has no new resolved time: its stream is off, a partition is unavailable, or the sink is behind"
            ),
            None => return status,
        };
        Self { phase: Phase::Waiting, problem: Some(problem), ..status }
    }

    /// In Prometheus' text format.
    pub fn metrics(&self) -> String {
        let mut out = String::new();
        let mut write = |name: &str, help: &str, values: Vec<String>| {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let _ =
                writeln!(out, "# HELP watertable_sink_{name} {help}\n# TYPE watertable_sink_{name} {kind}");
            values.iter().for_each(|value| _ = writeln!(out, "watertable_sink_{name}{value}"));
        };
        let is = |phase| vec![format!(" {}", u8::from(self.phase == phase))];
        let each = |count: fn(&TableStatus) -> u64| {
            self.tables.iter().map(|it| format!("{{table=\"{}\"}} {}", it.table, count(it))).collect()
        };
        let lag = self.lag_millis.iter().map(|ms| format!(" {}", *ms as f64 / 1000.0)).collect();
        write("lag_seconds", "Age of the time up to which the destination has all changes.", lag);
        write("copying", "1 during a copy.", is(Phase::Copying));
        write("standing_by", "1 while another process is active.", is(Phase::StandingBy));
        write("waiting", "1 while the cluster or the destination is unavailable.", is(Phase::Waiting));
        write("copied_items_total", "Items copied.", each(|table| table.copied));
        write("changes_total", "Changes written.", each(|table| table.changes));
        write(
            "refused_total",
            "Items and changes that went to the failure table.",
            each(|table| table.refused),
        );
        write(
            "nulled_total",
            "Values that became NULL, because they do not fit their columns.",
            each(|table| table.nulled),
        );
        out
    }
}
