//! Begins the calls of an open loop at even intervals.
//!
//! tokio's timers count milliseconds. At a thousand calls a second, they would often begin two calls at once, and the second call
//! would wait for the first one's sync. So one precise timer of the system wakes all clients.

use std::{os::fd::OwnedFd, time::Duration};

use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::Notify,
    time::Instant,
};
use watertable_platform::{open_alarm, set_alarm};

/// A client that wakes at most this late has been delayed by its own machine, and not by the server.
const WAKE_SLACK: Duration = Duration::from_millis(2);

/// The schedule of an open loop. Each client makes every n-th call.
pub(crate) struct Pacer {
    start: Instant,
    /// Calls per second, of all clients together.
    rate: f64,
    clients: Vec<Notify>,
}

impl Pacer {
    pub(crate) fn new(start: Instant, rate: f64, clients: u32) -> Self {
        Self { start, rate, clients: (0..clients).map(|_| Notify::new()).collect() }
    }

    /// When a client's call number `slot` is due.
    pub(crate) fn due(&self, client: u32, slot: u64) -> Instant {
        let call = slot as f64 * self.clients.len() as f64 + f64::from(client);
        self.start + Duration::from_secs_f64(call / self.rate)
    }

    /// Wakes each client when its call is due, for all calls before `until`.
    pub(crate) async fn run(&self, until: Instant) {
        let alarm = open_alarm().and_then(register);
        for slot in 0.. {
            for (client, waker) in (0..).zip(&self.clients) {
                let due = self.due(client, slot);
                if due >= until {
                    return;
                }
                sleep_until(alarm.as_ref(), due).await;
                waker.notify_one();
                // At a rate that this machine cannot reach, no call above ever waits.
                tokio::task::consume_budget().await;
            }
        }
    }

    /// Waits until a client's call is due. Returns the time from which the call's latency counts. [`Self::run`] must be running.
    pub(crate) async fn begin(&self, client: u32, due: Instant) -> Instant {
        if Instant::now() >= due {
            // The client's previous call has taken too long. A user would feel that delay.
            return due;
        }
        while Instant::now() < due {
            self.clients[client as usize].notified().await;
        }
        let woken = Instant::now();
        if woken - due <= WAKE_SLACK { woken } else { due }
    }
}

#[expect(unsafe_code, reason = "tokio cannot know that the descriptor stays open")]
fn register(alarm: OwnedFd) -> Option<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` stays open, and stays the same, until it is dropped.
    unsafe { AsyncFd::register_with_interest(alarm, Interest::READABLE) }.ok()
}

async fn sleep_until(alarm: Option<&AsyncFd<OwnedFd>>, due: Instant) {
    while let Some(left) = due.checked_duration_since(Instant::now()) {
        let is_set = |alarm: &&AsyncFd<OwnedFd>| set_alarm(alarm.get_ref(), left).is_ok();
        let Some(alarm) = alarm.filter(is_set) else { return tokio::time::sleep_until(due).await };
        match alarm.readable().await {
            Ok(mut readiness) => readiness.clear_ready(),
            Err(_) => return tokio::time::sleep_until(due).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures::future::{join, join_all};

    use super::*;

    #[tokio::test]
    async fn every_call_begins_once_and_none_before_it_is_due() {
        let start = Instant::now();
        let pacer = Pacer::new(start, 5000.0, 3);
        let until = pacer.due(1, 10);
        let begun = RefCell::new(Vec::new());
        let client = async |client| {
            for due in (0..).map(|slot| pacer.due(client, slot)).take_while(|due| *due < until) {
                pacer.begin(client, due).await;
                assert!(Instant::now() >= due);
                begun.borrow_mut().push(((due - start).as_secs_f64() * 5000.0).round() as u32);
            }
        };
        join(pacer.run(until), join_all((0..3).map(client))).await;
        let mut begun = begun.into_inner();
        begun.sort_unstable();
        assert_eq!(begun, Vec::from_iter(0..31));
    }
}
