//! Notices when the process stood still: suspended, swapped out or stopped by a signal. Clients whose requests arrived
//! meanwhile may have given up long ago and done something else since. The node learns only a moment after it resumes
//! that a client has hung up, so writes wait for that moment.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::time::Instant;

/// The process stood still if the time since its last beat is longer than this many beats.
const STILL_BEATS: u64 = 10;
/// How long writes wait after the process resumed, in beats: by then the node knows which clients have hung up.
const SETTLING_BEATS: u64 = 2;

/// See the top of this file. Times are milliseconds since the node started.
pub struct Pulse {
    started: Instant,
    /// Time between two beats.
    every_ms: u64,
    beat: AtomicU64,
    /// When the process last resumed after it stood still; 0: it never did.
    resumed: AtomicU64,
}

impl Pulse {
    /// `every`: the time between two beats, as long as a leader's heartbeat.
    pub fn new(every: Duration) -> Self {
        let every_ms = u64::try_from(every.as_millis()).unwrap_or(u64::MAX / STILL_BEATS);
        Self { started: Instant::now(), every_ms, beat: AtomicU64::new(0), resumed: AtomicU64::new(0) }
    }

    fn still_ms(&self) -> u64 {
        self.every_ms * STILL_BEATS
    }

    fn now(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Beats until the node stops.
    pub async fn run(&self) {
        loop {
            self.beat();
            tokio::time::sleep(Duration::from_millis(self.every_ms)).await;
        }
    }

    fn beat(&self) {
        let now = self.now();
        if now - self.beat.swap(now, Ordering::Relaxed).min(now) > self.still_ms() {
            tracing::warn!("the process did not run for a while");
            self.resumed.store(now, Ordering::Relaxed);
        }
    }

    /// Returns at once, except just after the process stood still: then it waits a moment.
    pub async fn steady(&self) {
        if self.now().saturating_sub(self.beat.load(Ordering::Relaxed)) > self.still_ms() {
            self.beat(); // the process resumed just now, and this call is the first to notice
        }
        let resumed = self.resumed.load(Ordering::Relaxed);
        let settled = resumed + self.every_ms * SETTLING_BEATS;
        if resumed > 0 && self.now() < settled {
            tokio::time::sleep_until(self.started + Duration::from_millis(settled)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writes_wait_only_when_the_process_has_stood_still() {
        let every = Duration::from_millis(100);
        let pulse = Pulse::new(every);
        tokio::time::advance(Duration::from_secs(5)).await;
        pulse.steady().await;
        assert!(pulse.now() >= 5200, "nothing beat for five seconds");
        let resumed = pulse.resumed.load(Ordering::Relaxed);
        pulse.beat();
        pulse.steady().await;
        assert_eq!(pulse.resumed.load(Ordering::Relaxed), resumed, "it beats");
    }
}
