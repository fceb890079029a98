//! Lets tests wait for the work of other threads.

use std::time::Duration;

/// Only ends tests that hang, and says nothing about speed.
pub const TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Waits until `condition` holds.
#[track_caller]
pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let mut waited = Duration::ZERO;
    while !condition() {
        assert!(waited < TIMEOUT, "{what}: not within {TIMEOUT:?}");
        std::thread::sleep(POLL_INTERVAL);
        waited += POLL_INTERVAL;
    }
}
