//! Learns whether a table's writers come back, that is, send their next request as soon as they have a response.
//!
//! The threads of a bulk load do that, so it pays to wait for them before the next entry. Independent users do not. Waiting for them
//! only leaves the disk idle.
//!
//! The evidence is the rate at which requests arrive. If the writers come back, that rate is high during the wait, and low while their
//! entry is in flight. Otherwise it is the same at both times. Only a wait gives this evidence. So a table whose writers have not come back
//! makes one wait as a trial, at growing intervals.

use std::time::Duration;

/// Each wait for which the writers came back adds one to the confidence, up to this limit.
const CONFIDENCE_MAX: u32 = 4;
/// Each other wait subtracts this. Random arrivals pass for writers that come back in about one wait of five.
const PENALTY: u32 = 2;
/// The number of busy windows between two trials doubles from the first to the second of these.
const TRIAL_INTERVAL_MIN: u32 = 16;
const TRIAL_INTERVAL_MAX: u32 = 256;

/// The requests that have arrived in some span of time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrivals {
    pub count: u64,
    pub within: Duration,
}

impl Arrivals {
    fn are_twice_as_fast_as(self, other: Self) -> bool {
        u128::from(self.count) * other.within.as_nanos()
            > 2 * u128::from(other.count) * self.within.as_nanos()
    }
}

/// What is known about a table's writers on this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriterHabit {
    /// 0: the windows do not wait.
    confidence: u32,
    trial_interval: u32,
    /// While the windows do not wait: the busy windows until the next trial.
    windows_left: u32,
}

impl Default for WriterHabit {
    /// The first busy window is a trial.
    fn default() -> Self {
        Self { confidence: 1, trial_interval: TRIAL_INTERVAL_MIN, windows_left: 0 }
    }
}

impl WriterHabit {
    /// How long to wait for the writers of an entry that took this long. `None`: not at all.
    pub(super) fn wait_max(self, took: Duration) -> Option<Duration> {
        match self.confidence {
            0 => None,
            CONFIDENCE_MAX => Some(2 * took),
            _ => Some(took),
        }
    }

    /// Judges a wait. `in_flight`: the arrivals while the entries after that wait were in flight.
    pub(super) fn on_waited(&mut self, waiting: Arrivals, in_flight: Arrivals) {
        if waiting.are_twice_as_fast_as(in_flight) {
            self.confidence = CONFIDENCE_MAX.min(self.confidence + 1);
        } else {
            self.confidence = self.confidence.saturating_sub(PENALTY);
        }
        if self.confidence == CONFIDENCE_MAX {
            self.trial_interval = TRIAL_INTERVAL_MIN;
        } else if self.confidence == 0 {
            tracing::debug!("the writers of a table do not come back");
            self.windows_left = self.trial_interval;
            self.trial_interval = TRIAL_INTERVAL_MAX.min(2 * self.trial_interval);
        }
    }

    /// A busy window has ended.
    pub(super) fn on_busy_window(&mut self) {
        if self.confidence == 0 {
            self.windows_left = self.windows_left.saturating_sub(1);
            self.confidence = u32::from(self.windows_left == 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Plays busy windows, in each of which so many requests arrive per millisecond. Returns the numbers of the windows that wait.
    fn waiting_windows(habit: &mut WriterHabit, windows: u32, waiting: u64, in_flight: u64) -> Vec<u32> {
        let arrivals = |count| Arrivals { count, within: MS };
        let waits = |_: &u32| {
            let waits = habit.wait_max(MS).is_some();
            habit.on_busy_window();
            if waits {
                habit.on_waited(arrivals(waiting), arrivals(in_flight));
            }
            waits
        };
        (0..windows).filter(waits).collect()
    }

    #[test]
    fn independent_writers_get_only_trials_that_become_rare() {
        let trials = waiting_windows(&mut WriterHabit::default(), 1000, 10, 10);
        assert_eq!(trials, [0, 17, 50, 115, 244, 501, 758]);
    }

    #[test]
    fn writers_that_come_back_are_waited_for_despite_one_exception() {
        let mut habit = WriterHabit::default();
        assert_eq!(waiting_windows(&mut habit, 10, 50, 5).len(), 10);
        assert_eq!(habit.wait_max(MS), Some(2 * MS));
        waiting_windows(&mut habit, 1, 10, 10);
        assert_eq!(waiting_windows(&mut habit, 10, 50, 5).len(), 10);
    }

    #[test]
    fn a_trial_finds_that_the_load_has_changed() {
        let mut habit = WriterHabit::default();
        waiting_windows(&mut habit, 759, 10, 10);
        assert_eq!(waiting_windows(&mut habit, 260, 50, 5), [256, 257, 258, 259]);
    }
}
