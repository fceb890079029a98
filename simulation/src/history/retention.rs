//! The retention of a table, which may be changed once in a run, and when trimming may pause.

use std::collections::BTreeMap;

use super::{Micros, NEVER, TableStory};

/// A change of a table's retention. It took effect between `asked` and `answered`.
#[derive(Clone, Copy, Debug)]
pub struct RetentionChange {
    pub asked: Micros,
    /// `NEVER`: it may have taken effect, or not.
    pub answered: Micros,
    pub retention_ms: u64,
    /// If the table first needs the archive with it: how long earlier records are kept for certain, ms.
    pub local_only_ms: Option<u64>,
}

/// A retention, and when it held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    pub from: Micros,
    pub until: Micros,
    pub retention: Micros,
}

/// The periods that decide how late a record may be trimmed. Each is a pair of times: from, until.
#[derive(Clone, Debug, Default)]
pub struct Trimming {
    /// For each partition: when it had no reason to pause, under the same leaders.
    pub unhindered: BTreeMap<u64, Vec<(Micros, Micros)>>,
    /// When a node may not have measured the clock of another yet. It then allows for the largest difference.
    pub unmeasured_clocks: Vec<(Micros, Micros)>,
}

impl TableStory {
    /// When each retention may have held. None if records are kept for longer than any run.
    pub fn possible_retentions(&self) -> Vec<Period> {
        self.periods(|change| (change.answered, change.asked))
    }

    /// When each retention has certainly held.
    pub fn certain_retentions(&self) -> Vec<Period> {
        self.periods(|change| (change.asked, change.answered))
    }

    /// The earliest time at which a record may be trimmed. `slack`: by how much its age may be overestimated.
    pub fn kept_until(&self, made: Micros, slack: Micros) -> Micros {
        let earlier = self.retention_change.filter(|change| made.saturating_sub(slack) < change.answered);
        let local_only = earlier.and_then(|change| Some((change.asked, change.local_only_ms? * 1_000)));
        let due = |period: Period| {
            let limit = local_only.filter(|(from, _)| period.from == *from).map_or(NEVER, |(_, limit)| limit);
            let due = (made + period.retention.min(limit)).saturating_sub(slack).max(period.from);
            (due <= period.until).then_some(due)
        };
        self.possible_retentions().into_iter().filter_map(due).min().unwrap_or(NEVER)
    }

    /// `bounds` gives the end of the first period and the start of the second.
    fn periods(&self, bounds: fn(&RetentionChange) -> (Micros, Micros)) -> Vec<Period> {
        let (until, from) = self.retention_change.as_ref().map_or((NEVER, NEVER), bounds);
        let first = Period { from: 0, until, retention: self.retention_ms * 1_000 };
        let second =
            self.retention_change.map(|it| Period { from, until: NEVER, retention: it.retention_ms * 1_000 });
        [first].into_iter().chain(second).filter(|it| it.retention > 0 && it.from != NEVER).collect()
    }
}
