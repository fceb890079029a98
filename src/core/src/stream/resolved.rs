//! Resolved times: a reader that is told a time has every change that counts at or before it.
//!
//! A *cut* has an entry in each present partition of a table, and the time that the logs cover there. That time is resolved
//! once the reader has passed all these entries. Their ancestors need no entry, because they are read first.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Cursor;
use crate::model::id::GroupId;

/// What a partition's log covers at one of its entries. Times are ms since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The entry.
    pub index: u64,
    /// No change up to the entry counts later.
    pub stamp_ms: u64,
    /// Every change after the entry counts later.
    pub covered_ms: u64,
}

/// The resolved times of one reader.
///
/// They rise. The first is no earlier than any change before the first cut, so it includes all that a copy has shown, and all
/// that was acknowledged before the reader began.
#[derive(Debug, Default)]
pub struct Frontier {
    /// The latest stamp seen.
    latest_ms: u64,
    /// The earliest time to be told next; absent before the first cut.
    next_ms: Option<u64>,
    /// The time of the cut that the reader is to pass.
    pending_ms: Option<u64>,
    /// The entries of that cut which it has not passed.
    awaited: BTreeMap<GroupId, u64>,
}

impl Frontier {
    /// The stamp that all partitions should have at the next cut. So a slow clock does not hold back the changes of a fast one.
    pub fn wanted_ms(&self) -> u64 {
        self.latest_ms + 1
    }

    /// Has later cuts reach a time of another table.
    pub fn advance(&mut self, time_ms: u64) {
        self.latest_ms = self.latest_ms.max(time_ms);
    }

    /// Takes a cut, which must have all partitions.
    pub fn on_cut(&mut self, cut: &BTreeMap<GroupId, Coverage>) {
        self.advance(cut.values().map(|it| it.stamp_ms).max().unwrap_or(0));
        let next_ms = *self.next_ms.get_or_insert(self.latest_ms);
        self.pending_ms = cut.values().map(|it| it.covered_ms).min().filter(|ms| *ms >= next_ms);
        self.awaited = cut.iter().map(|(group, it)| (*group, it.index)).collect();
    }

    /// Forgets the cut.
    pub fn discard(&mut self) {
        self.pending_ms = None;
    }

    /// The partitions in which the reader has not passed the cut.
    pub fn awaited(&self) -> impl Iterator<Item = GroupId> {
        self.awaited.keys().copied().filter(|_| self.is_pending())
    }

    /// Whether there is a cut to pass.
    pub fn is_pending(&self) -> bool {
        self.pending_ms.is_some()
    }

    /// Takes the cursors before which the reader has everything. Returns the time that is resolved by that.
    pub fn on_progress(&mut self, cursor_in: impl Fn(GroupId) -> Option<Cursor>) -> Option<u64> {
        self.awaited.retain(|group, index| cursor_in(*group).is_none_or(|cursor| cursor.index <= *index));
        let resolved_ms = self.pending_ms.take_if(|_| self.awaited.is_empty())?;
        self.next_ms = Some(resolved_ms + 1);
        Some(resolved_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stamps and covered times at the entries 10 of some partitions.
    fn cut(times: &[(u64, u64)]) -> BTreeMap<GroupId, Coverage> {
        let coverage = |&(stamp_ms, covered_ms)| Coverage { index: 10, stamp_ms, covered_ms };
        (0..).map(GroupId).zip(times.iter().map(coverage)).collect()
    }

    fn past(_: GroupId) -> Option<Cursor> {
        Some(Cursor::after_entry(10))
    }

    #[test]
    fn times_rise_and_the_first_includes_all_earlier_changes() {
        let mut frontier = Frontier::default();
        frontier.on_cut(&cut(&[(100, 99), (500, 499)]));
        assert_eq!((frontier.on_progress(past), frontier.wanted_ms()), (None, 501));
        for expected in [Some(500), None] {
            frontier.on_cut(&cut(&[(501, 500), (700, 699)]));
            assert_eq!(frontier.on_progress(past), expected);
        }
    }

    #[test]
    fn a_time_waits_for_the_whole_last_entry_of_each_partition() {
        let mut frontier = Frontier::default();
        frontier.on_cut(&cut(&[(1, 0), (1, 0)]));
        frontier.on_cut(&cut(&[(9, 5), (8, 7)]));
        assert_eq!(frontier.on_progress(|group| past(group).filter(|_| group.0 == 0)), None);
        assert_eq!(frontier.on_progress(|_| Some(Cursor { index: 10, ordinal: 3 })), None);
        assert_eq!(Vec::from_iter(frontier.awaited()), [GroupId(1)]);
        assert_eq!(frontier.on_progress(past), Some(5));
    }
}
