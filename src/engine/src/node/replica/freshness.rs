//! When a replica was last known to be up to date.
//!
//! A replica *was up to date* at a time if it has applied every write that was acknowledged before that time. The proof is a
//! consistent read that this node began then: its response names an index of the log that includes all those writes. Heartbeats
//! would be no proof, because they may be late or come from a deposed leader, and an idle group sends none.

use parking_lot::{Mutex, MutexGuard};

/// A replica may answer in place of a missing leader if it was up to date this long ago, ms.
const AGE_MS_MAX: u64 = 5_000;

/// What a consistent read has proved.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadIndex {
    /// When the read began, by this node's monotonic clock, ms.
    pub asked_ms: u64,
    /// The log up to this index has every write that was acknowledged before `asked_ms`.
    pub index: u64,
}

/// The freshness of one replica.
#[derive(Default)]
pub(crate) struct Freshness(Mutex<State>);

#[derive(Default)]
struct State {
    /// The latest time at which the replica was up to date, by the monotonic clock, ms.
    up_to_date_ms: Option<u64>,
    /// The oldest proof whose index is not applied yet. A follower of a busy partition would never reach the newest one.
    awaited: Option<ReadIndex>,
}

impl Freshness {
    /// Records the proof of a consistent read. `applied`: the replica's applied index.
    pub(crate) fn record(&self, read: ReadIndex, applied: u64) {
        let mut state = self.lock();
        state.settle(applied);
        state.awaited.get_or_insert(read);
        state.settle(applied);
    }

    /// Whether the replica was up to date recently enough to answer without a leader.
    pub(crate) fn is_recent(&self, now_ms: u64, applied: u64) -> bool {
        let mut state = self.lock();
        state.settle(applied);
        state.up_to_date_ms.is_some_and(|then_ms| now_ms.saturating_sub(then_ms) <= AGE_MS_MAX)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    fn settle(&mut self, applied: u64) {
        if let Some(reached) = self.awaited.take_if(|awaited| awaited.index <= applied) {
            self.up_to_date_ms = self.up_to_date_ms.max(Some(reached.asked_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_without_a_proof_is_not_recent() {
        assert!(!Freshness::default().is_recent(0, 100));
    }

    #[test]
    fn the_five_seconds_count_from_the_read_and_not_from_the_moment_of_applying() {
        let freshness = Freshness::default();
        freshness.record(ReadIndex { asked_ms: 1_000, index: 7 }, 6);
        assert!(!freshness.is_recent(1_001, 6), "it lacks an acknowledged write");
        assert!(freshness.is_recent(6_000, 7));
        assert!(!freshness.is_recent(6_001, 7));
    }

    #[test]
    fn a_follower_that_is_always_a_little_behind_stays_recent() {
        let freshness = Freshness::default();
        for index in 3..100 {
            freshness.record(ReadIndex { asked_ms: 100 * index, index }, index - 3);
        }
        assert!(freshness.is_recent(14_000, 96));
    }

    #[test]
    fn a_follower_that_has_stopped_applying_ages_although_its_leader_responds() {
        let freshness = Freshness::default();
        for index in 1..100 {
            freshness.record(ReadIndex { asked_ms: 100 * index, index }, 1);
        }
        assert!(!freshness.is_recent(10_000, 1));
    }

    #[test]
    fn a_late_response_does_not_age_a_replica() {
        let freshness = Freshness::default();
        freshness.record(ReadIndex { asked_ms: 9_000, index: 7 }, 7);
        freshness.record(ReadIndex { asked_ms: 1_000, index: 7 }, 7);
        assert!(freshness.is_recent(10_000, 7));
    }
}
