//! The retention of a table, which may be changed once in a run, and when trimming may pause.

use std::collections::BTreeMap;

use super::{Micros, NEVER, TableStory};

const DAY: Micros = 24 * 3_600_000_000;

/// A change of a table's retention. It took effect between `asked` and `answered`.
#[derive(Clone, Copy, Debug)]
pub struct RetentionChange {
    pub asked: Micros,
    /// `NEVER`: it may have taken effect, or not.
    pub answered: Micros,
    pub retention_ms: u64,
    /// Whether the table first needs the archive with it.
    pub begins_archive: bool,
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
        first_end(self.possible_retentions(), made, slack)
    }

    /// The same for a record that a function or a consumer has not read.
    pub fn kept_unread_until(&self, made: Micros, slack: Micros) -> Micros {
        first_end(self.as_backlogs(self.possible_retentions()), made, slack)
    }

    /// The same periods, each with the time for which unread records are kept: a week, unless the retention is shortened.
    pub fn as_backlogs(&self, mut periods: Vec<Period>) -> Vec<Period> {
        for Period { retention, .. } in &mut periods {
            let default = if *retention < DAY { *retention } else { 7 * DAY };
            *retention = self.backlog_ms.map_or(default, |ms| ms * 1_000).max(*retention);
        }
        periods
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

/// The earliest time at which a record is too old by one of the periods.
fn first_end(periods: Vec<Period>, made: Micros, slack: Micros) -> Micros {
    let due = |period: Period| {
        let due = (made + period.retention).saturating_sub(slack).max(period.from);
        (due <= period.until).then_some(due)
    };
    periods.into_iter().filter_map(due).min().unwrap_or(NEVER)
}
