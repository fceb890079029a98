//! Decides which writes a busy partition refuses as throttled, before they are evaluated.
//!
//! These are writes that are left over when an entry is proposed, because it was full or evaluating it took too long, and
//! those behind an entry that waits for the store.

use std::time::Duration;

use watertable_core::model::limits::ENTRY_BYTES_MAX;

/// A write should be answered within this time after it has reached its leader's node. Clients wait some seconds.
const ANSWER_TIME: Duration = Duration::from_millis(1500);
/// While an entry is in flight, the store is checked at this interval.
pub(super) const SLOW_ENTRY: Duration = Duration::from_millis(500);
/// The size at which an entry is full while the store is behind.
const THROTTLED_ENTRY_BYTES: usize = 64 * 1024;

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
    fn none_may_wait_while_the_store_is_behind() {
        let limits = Limits::new(true, Duration::ZERO);
        assert!(limits.entry_bytes < ENTRY_BYTES_MAX && limits.age.is_zero());
    }
}
