//! When records may be trimmed.
//!
//! An entry may be trimmed once it is older than retention *by every clock of the cluster*. So the cutoff is the
//! leader's time, less retention, less the largest clock offset between nodes: as measured, or else
//! [`CLOCK_OFFSET_MS_MAX`]. With a larger offset the leader does not trim at all. (A leader with a fast clock would
//! otherwise trim what its predecessor, with a slow one, had just stamped.)
//!
//! A node with a wrong clock may have stamped entries years ahead, and they would be kept for years. Such a log is
//! sampled instead ([`LogSamples`]): entries that were first seen longer ago than retention may be trimmed.

use std::collections::VecDeque;

pub use crate::model::limits::CLOCK_OFFSET_MS_MAX;

/// Entries stamped before this time may be trimmed; `None`: clocks are too far apart to trim anything.
pub fn cutoff(now_ms: u64, retention_ms: u64, clock_offset_ms: u64) -> Option<u64> {
    if clock_offset_ms > CLOCK_OFFSET_MS_MAX {
        return None;
    }
    Some(now_ms.saturating_sub(retention_ms).saturating_sub(clock_offset_ms))
}

/// How often such a log is sampled during its retention.
const SAMPLES: u64 = 20;

/// Samples of a log's last index, with their times by a monotonic clock.
#[derive(Debug, Default)]
pub struct LogSamples {
    samples: VecDeque<IndexSample>,
}

#[derive(Debug)]
struct IndexSample {
    at_ms: u64,
    index: u64,
}

impl LogSamples {
    /// Notes that the log reaches up to `index` now. Returns the last index that has been there for longer than
    /// retention.
    pub fn sample(&mut self, monotonic_ms: u64, index: u64, retention_ms: u64) -> Option<u64> {
        let age_ms = |sample: &IndexSample| monotonic_ms.saturating_sub(sample.at_ms);
        if self.samples.back().is_none_or(|last| age_ms(last) >= retention_ms / SAMPLES) {
            self.samples.push_back(IndexSample { at_ms: monotonic_ms, index });
        }
        while self.samples.get(1).is_some_and(|sample| age_ms(sample) > retention_ms) {
            self.samples.pop_front();
        }
        self.samples.front().filter(|sample| age_ms(sample) > retention_ms).map(|sample| sample.index)
    }
}

/// The last index in `first..=last` whose entry was stamped before `cutoff_ms`; `None` if there is none. Stamps never
/// fall along a log, so this is a binary search. `time_of` gives the stamp of an index, or `None` for an entry
/// without one (Raft's own), which counts like the entry after it.
pub fn last_before<E>(
    first: u64,
    last: u64,
    cutoff_ms: u64,
    mut time_of: impl FnMut(u64) -> Result<Option<u64>, E>,
) -> Result<Option<u64>, E> {
    let (mut low, mut high) = (first, last + 1); // entries below low are before the cutoff, entries from high on are not
    while low < high {
        let middle = low + (high - low) / 2;
        let mut probe = middle;
        let stamp = loop {
            match time_of(probe)? {
                Some(stamp) => break Some(stamp),
                None if probe + 1 < high => probe += 1,
                None => break None,
            }
        };
        match stamp {
            Some(stamp) if stamp < cutoff_ms => low = probe + 1,
            Some(_) | None => high = middle,
        }
    }
    Ok(low.checked_sub(1).filter(|index| *index >= first))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn agrees_with_a_linear_search(steps in proptest::collection::vec((0u64..4, any::<bool>()), 1..40),
                                       cutoff in 0u64..80, first in 0u64..5) {
            let mut now = 0;
            let stamps: Vec<Option<u64>> = steps.iter().map(|(step, stamped)| {
                now += step;
                stamped.then_some(now)
            }).collect();
            let last = first + stamps.len() as u64 - 1;
            let found = last_before::<Infallible>(first, last, cutoff, |index| {
                Ok(stamps[usize::try_from(index - first).expect("small")])
            }).expect("infallible");
            let linear = stamps.iter().rposition(|stamp| stamp.is_some_and(|stamp| stamp < cutoff))
                .map(|at| first + at as u64);
            prop_assert_eq!(found, linear);
        }
    }

    #[test]
    fn what_was_seen_goes_after_its_retention() {
        let mut log = LogSamples::default();
        for second in 0..1000_u64 {
            let (now_ms, index) = (second * 1000, second * 10); // ten entries a second
            let gone = log.sample(now_ms, index, 60_000);
            assert_eq!(gone.is_some(), second > 60, "after {second} s");
            if let Some(gone) = gone {
                assert!((601..=640).contains(&(index - gone)), "after {second} s: {gone}");
            }
            assert!(log.samples.len() <= 22);
        }
    }

    #[test]
    fn clocks_too_far_apart_stop_trimming() {
        assert_eq!(cutoff(100_000, 20_000, 500), Some(79_500));
        assert_eq!(cutoff(100_000, 20_000, CLOCK_OFFSET_MS_MAX), Some(70_000));
        assert_eq!(cutoff(100_000, 20_000, CLOCK_OFFSET_MS_MAX + 1), None);
        assert_eq!(cutoff(10, 20_000, 0), Some(0));
    }
}
