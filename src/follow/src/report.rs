//! What a follower says of itself, and what follows from that for those who ask.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A copy that is further behind has not caught up.
pub(crate) const LAG_MS_MAX: u64 = 30_000;
/// A follower whose last report is older does not run.
const SILENCE_MS: u64 = 10_000;

/// What a follower is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Phase {
    /// It scans the source.
    #[default]
    Copying,
    /// It applies older changes.
    CatchingUp,
    /// It applies changes as they come.
    Following,
}

/// How it is known that a copy has every change which the source acknowledged before the promotion began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Proof {
    /// All shards have ended, and no other stream has replaced them. What was written after that has no record.
    StreamEnded,
    /// The source has confirmed where its shards end.
    Confirmed,
    /// Each item was compared.
    Compared,
}

/// How far a follower is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Report {
    /// When it was made, by the destination's clock.
    pub at_ms: u64,
    /// What the follower is doing.
    pub phase: Phase,
    /// How many items it has scanned.
    pub items: u64,
    /// About how many there are.
    pub items_expected: u64,
    /// How many records this process has read.
    pub records: u64,
    /// The copy has every change that is older.
    pub lag_ms: u64,
    /// Whether the source has confirmed that. Otherwise it is an estimate, by the times of records and by empty pages.
    pub confirmed: bool,
    /// Whether records may have been trimmed before they were read. Only a comparison shows whether any were.
    pub may_have_gap: bool,
    /// The shards with the most lag.
    pub shard_lag_ms: BTreeMap<String, u64>,
    /// What is being retried, by shard or segment.
    pub errors: BTreeMap<String, String>,
    /// Whether the process is one that promotes the copy.
    pub promoting: bool,
    /// Why it has stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped: Option<String>,
    /// Present while a promotion that has found it makes the copy writable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proof: Option<Proof>,
}

/// What a report means at some later time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Nobody works on the copy.
    Stopped,
    /// The copy is not complete, or is far behind.
    Behind,
    /// The copy is complete, and near its source.
    CaughtUp,
}

impl Report {
    /// The status at a time of the destination's clock.
    pub fn status(&self, now_ms: u64) -> Status {
        if self.stopped.is_some() || now_ms >= self.at_ms + SILENCE_MS {
            Status::Stopped
        } else if self.phase == Phase::Following && self.lag_ms <= LAG_MS_MAX {
            Status::CaughtUp
        } else {
            Status::Behind
        }
    }

    /// The time before which the copy has every change, by the destination's clock.
    pub fn complete_ms(&self) -> u64 {
        self.at_ms.saturating_sub(self.lag_ms)
    }

    /// What a process that takes over can say before it has read anything.
    pub(crate) fn carried_over(&self, now_ms: u64) -> Self {
        Self {
            at_ms: now_ms,
            phase: self.phase.min(Phase::CatchingUp),
            items: self.items,
            items_expected: self.items_expected,
            lag_ms: if self.at_ms == 0 { 0 } else { now_ms.saturating_sub(self.complete_ms()) },
            may_have_gap: self.may_have_gap,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_of_0_3_that_says_it_follows_may_be_far_behind() {
        let status = |lag_ms: u64| {
            let stored = format!(r#"{{"atMs":1000,"phase":"FOLLOWING","lagMs":{lag_ms}}}"#);
            serde_json::from_str::<Report>(&stored).unwrap().status(1000)
        };
        assert_eq!([status(900), status(108_000_000)], [Status::CaughtUp, Status::Behind]);
    }
}
