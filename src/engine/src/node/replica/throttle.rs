//! Decides which writes a busy partition refuses as throttled, before they are evaluated.
//!
//! These are writes that are left over when an entry is proposed, because it was full or evaluating it took too long, those
//! behind an entry that waits for the store, and those whose caller would be gone before their own entry is applied.

use std::time::Duration;

use tokio::time::Instant;
use watertable_core::model::limits::ENTRY_BYTES_MAX;

/// A write should be answered within this time after it has reached its leader's node. Clients wait some seconds.
const ANSWER_TIME: Duration = Duration::from_millis(1500);
/// While an entry is in flight, the store and the deadlines of waiting writes are checked at this interval.
pub(super) const SLOW_ENTRY: Duration = Duration::from_millis(500);
/// The size at which an entry is full while the store is behind.
const THROTTLED_ENTRY_BYTES: usize = 64 * 1024;

/// A write that has waited less is never too late. So some entries are logged, and show when they are quick again.
const WAIT_MIN: Duration = Duration::from_millis(50);

/// When a write has reached its leader's node, and when its caller needs the response, if it has said so.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    pub at: Instant,
    pub answer_by: Option<Instant>,
}

/// How long the last two entries took, from their proposals until they were applied.
#[derive(Default)]
pub(super) struct EntryTimes {
    pub last: Duration,
    before: Duration,
}

impl EntryTimes {
    pub(super) fn record(&mut self, time: Duration) {
        self.before = std::mem::replace(&mut self.last, time);
    }

    /// Whether a write that is logged now would probably end as unknown for its caller. One slow entry says little of the next.
    pub(super) fn is_too_late(&self, Arrival { at, answer_by }: Arrival, now: Instant) -> bool {
        now > at + WAIT_MIN && answer_by.is_some_and(|latest| now + self.last.min(self.before) > latest)
    }
}

/// The limits for one entry.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// The size at which it is full.
    pub entry_bytes: usize,
    /// Writes that do not fit are refused if they have waited this long.
    pub age: Duration,
}

impl Limits {
    /// `entry_time`: how long an entry takes. A write that does not fit waits for this entry, and then for its own.
    pub(super) fn new(is_store_behind: bool, entry_time: Duration) -> Self {
        match is_store_behind {
            true => Self { entry_bytes: THROTTLED_ENTRY_BYTES, age: Duration::ZERO },
            false => Self { entry_bytes: ENTRY_BYTES_MAX, age: ANSWER_TIME.saturating_sub(2 * entry_time) },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_may_wait_the_less_the_slower_entries_are() {
        let age_ms = |entry_ms| Limits::new(false, Duration::from_millis(entry_ms)).age.as_millis();
        assert_eq!([0, 500, 2000].map(age_ms), [1500, 500, 0]);
    }

    #[test]
    fn a_write_that_has_waited_is_too_late_if_entries_take_longer_than_its_caller_has_left() {
        let ms = Duration::from_millis;
        let at = Instant::now();
        let longest_wait = |entries_ms: [u64; 2], timeout_ms: Option<u64>| {
            let mut times = EntryTimes::default();
            entries_ms.into_iter().for_each(|time| times.record(ms(time)));
            let arrival = Arrival { at, answer_by: timeout_ms.map(|timeout| at + ms(timeout)) };
            (0..=5000).rfind(|waited| !times.is_too_late(arrival, at + ms(*waited)))
        };
        assert_eq!(longest_wait([900, 800], Some(2000)), Some(1200));
        assert_eq!(longest_wait([10, 1900], Some(2000)), Some(1990));
        assert_eq!(longest_wait([3000, 3000], Some(2000)), Some(50));
        assert_eq!(longest_wait([3000, 3000], None), Some(5000));
    }

    #[test]
    fn none_may_wait_while_the_store_is_behind() {
        let limits = Limits::new(true, Duration::ZERO);
        assert!(limits.entry_bytes < ENTRY_BYTES_MAX && limits.age.is_zero());
    }
}
