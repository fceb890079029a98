//! Exponential backoff. It has no clock and no randomness: a caller that wants jitter adds its own.

use std::time::Duration;

/// Pauses that double from the first to the longest.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The first pause.
    pub first: Duration,
    /// The longest pause.
    pub longest: Duration,
}

impl Backoff {
    /// From the first and the longest pause.
    pub const fn from_millis(first: u64, longest: u64) -> Self {
        Self { first: Duration::from_millis(first), longest: Duration::from_millis(longest) }
    }

    /// The pause that has so many before it.
    pub fn nth(self, earlier: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(earlier)).min(self.longest)
    }

    /// The pause that follows `previous`.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.first).min(self.longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest() {
        let backoff = Backoff::from_millis(10, 50);
        let mut pause = Duration::ZERO;
        for (earlier, expected_ms) in [(0, 10), (1, 20), (2, 40), (3, 50), (u32::MAX, 50)] {
            pause = backoff.after(pause);
            assert_eq!([pause, backoff.nth(earlier)], [Duration::from_millis(expected_ms); 2]);
        }
    }
}
