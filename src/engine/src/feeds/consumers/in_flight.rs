//! The one batch of a shard that a sequential member has been sent and has not acknowledged. The node keeps it, so that a
//! handler that fails gets exactly the same records again.

use std::time::Duration;

use tokio::time::Instant;
use watertable_core::backoff::Backoff;

use super::owned::OutgoingBatch;

/// The pauses between the attempts of a batch.
const BACKOFF: Backoff = Backoff::from_millis(100, 30_000);

pub(super) struct InFlight {
    batch: OutgoingBatch,
    bytes: usize,
    /// When to send the batch again. `None`: the program is working on it.
    retry_at: Option<Instant>,
}

impl InFlight {
    pub(super) fn new(batch: OutgoingBatch) -> Self {
        let bytes = batch.records.iter().map(|record| record.size_bytes).sum();
        Self { batch, bytes, retry_at: None }
    }

    /// About the bytes of its records.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether it has ever been given back. It may then stay for any time.
    pub(super) fn has_failed(&self) -> bool {
        self.retry_at.is_some() || self.batch.attempt > 1
    }

    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    pub(super) fn give_back(&mut self, now: Instant) {
        self.retry_at.get_or_insert(now + pause_after(self.batch.attempt));
    }

    /// The batch for its next attempt.
    pub(super) fn resend(&mut self) -> OutgoingBatch {
        assert!(self.retry_at.is_some(), "only a batch that was given back is sent again");
        self.retry_at = None;
        self.batch.attempt = self.batch.attempt.saturating_add(1);
        self.batch.clone()
    }
}

fn pause_after(attempt: u32) -> Duration {
    BACKOFF.nth(attempt.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_its_maximum() {
        let pauses = [1, 2, 9, 10, u32::MAX].map(|attempt| pause_after(attempt).as_millis());
        assert_eq!(pauses, [100, 200, 25_600, 30_000, 30_000]);
    }
}
