//! Limits the rate at which a node copies partitions for moves, so that clients keep their share of disks and network.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Timers are not finer than this. Shorter waits add up until they are worth one.
const WAIT_MIN: Duration = Duration::from_millis(2);

/// Shared by all moves of a node.
pub struct Throttle {
    bytes_per_second: u64,
    /// When all bytes so far are paid for.
    free_at: Mutex<Instant>,
    total_bytes: AtomicU64,
}

impl Throttle {
    /// A throttle with this rate.
    pub fn new(bytes_per_second: u64) -> Self {
        let bytes_per_second = bytes_per_second.max(1);
        Self { bytes_per_second, free_at: Mutex::new(Instant::now()), total_bytes: AtomicU64::new(0) }
    }

    /// Waits until the bytes admitted before are paid for.
    pub async fn admit(&self, bytes: usize) {
        wait_until(self.charge(bytes)).await;
    }

    /// The first half of [`admit`](Self::admit), for a caller that does not know its bytes yet.
    pub(super) async fn wait(&self) {
        let free_at = *self.free_at.lock();
        wait_until(free_at).await;
    }

    /// The second half. Returns when the bytes before these are paid for.
    pub(super) fn charge(&self, bytes: usize) -> Instant {
        self.total_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let mut free_at = self.free_at.lock();
        let turn = Instant::now().max(*free_at);
        *free_at = turn + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        turn
    }

    /// All bytes admitted so far.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::Relaxed)
    }
}

async fn wait_until(turn: Instant) {
    if turn > Instant::now() + WAIT_MIN {
        tokio::time::sleep_until(turn).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_copies_share_the_rate_and_idle_time_is_not_saved_up() {
        let throttle = Throttle::new(1000);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let started = Instant::now();
        let copy = async || {
            for _ in 0..5 {
                throttle.admit(500).await;
            }
        };
        tokio::join!(copy(), copy());
        assert_eq!((started.elapsed(), throttle.total_bytes()), (Duration::from_millis(4500), 5000));
    }
}
