//! Flow control: limits the bytes of entries that are on their way to one node, for all groups together.
//!
//! Whatever is sent waits in the buffers of sockets and routers, in front of all that is sent later. So a sender first takes
//! [`Credit`], and holds it until the entries have arrived. Senders get it in the order in which they ask.
//!
//! Entries that a commit waits for have a lane of their own. The window of the other lane follows the link: it grows until responses
//! are delayed, as in LEDBAT (RFC 6817). So catching up fills a link of any speed, and delays other messages by about [`DELAY_TARGET`].

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// The largest window of a lane, bytes: 400 MB a second at a round trip of 20 ms.
const WINDOW_MAX: usize = 8 * 1024 * 1024;
/// The smallest one, with which catching up begins.
const WINDOW_MIN: usize = 512 * 1024;
/// While so many bytes are on their way to all nodes together, each window is the smallest. So none depends on another node.
const TOTAL_MAX: usize = 4 * WINDOW_MAX;
/// How much longer than the fastest response a response may take, before the window shrinks. Well below an election timeout.
const DELAY_TARGET: Duration = Duration::from_millis(100);
/// After this time without a response, what is known of the link is out of date.
const MEMORY_TIME: Duration = Duration::from_secs(10);

/// Which entries a sender has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// The newest of their log.
    Live,
    /// Older ones, for a replica that is behind.
    CatchUp,
}

/// The bytes in flight to all nodes.
#[derive(Clone, Default)]
pub(super) struct Total(Arc<AtomicUsize>);

/// The budget of one node.
pub(super) struct Flow {
    live: Arc<Gate>,
    catch_up: Arc<Gate>,
}

/// The admission to one lane.
struct Gate {
    /// Held by the first sender that waits. It is fair.
    queue: tokio::sync::Mutex<()>,
    state: Mutex<GateState>,
    returned: Notify,
    total: Total,
}

struct GateState {
    in_flight: usize,
    /// `None`: it is always the largest.
    window: Option<Window>,
}

/// How many bytes may be in flight, by the delays of responses.
#[derive(Clone, Copy, Debug)]
struct Window {
    bytes: usize,
    /// The time that a response takes without a queue.
    base_delay: Duration,
    updated: Instant,
}

/// The right to have some bytes in flight. Dropping it returns them.
pub struct Credit {
    gate: Arc<Gate>,
    bytes: usize,
}

impl Flow {
    pub(super) fn new(total: &Total) -> Self {
        let window = Window::new(Instant::now());
        Self { live: Gate::new(None, total.clone()), catch_up: Gate::new(Some(window), total.clone()) }
    }

    /// Whether old entries fill the way to the node now.
    pub(super) fn has_backlog(&self) -> bool {
        self.catch_up.state.lock().in_flight >= WINDOW_MIN
    }

    /// Waits until the lane's window has room. The last sender may exceed it, so any size can pass.
    pub(super) async fn take(&self, lane: Lane, bytes: usize) -> Credit {
        let gate = match lane {
            Lane::Live => &self.live,
            Lane::CatchUp => &self.catch_up,
        };
        let _turn = gate.queue.lock().await;
        while !gate.try_take(bytes) {
            gate.returned.notified().await;
        }
        Credit { gate: gate.clone(), bytes }
    }
}

impl Gate {
    fn new(window: Option<Window>, total: Total) -> Arc<Self> {
        let state = Mutex::new(GateState { in_flight: 0, window });
        Arc::new(Self { queue: Default::default(), state, returned: Notify::new(), total })
    }

    fn try_take(&self, bytes: usize) -> bool {
        let mut state = self.state.lock();
        let is_crowded = self.total.0.load(Ordering::Relaxed) >= TOTAL_MAX;
        let window = state.window.map_or(WINDOW_MAX, |window| window.bytes);
        let has_room = state.in_flight < if is_crowded { WINDOW_MIN } else { window };
        if has_room {
            state.in_flight += bytes;
            self.total.0.fetch_add(bytes, Ordering::Relaxed);
        }
        has_room
    }
}

impl Window {
    fn new(now: Instant) -> Self {
        Self { bytes: WINDOW_MIN, base_delay: Duration::MAX, updated: now }
    }

    /// The window after the response to so many bytes. Within one round trip it halves, or grows: to twice its size while there is
    /// no queue, and by less as the delay nears its target.
    fn after(self, bytes: usize, delay: Duration, now: Instant) -> Self {
        let known = if now - self.updated < MEMORY_TIME { self } else { Self::new(now) };
        let base_delay = known.base_delay.min(delay);
        let wanted = match DELAY_TARGET.checked_sub(delay - base_delay) {
            Some(slack) => known.bytes + (bytes as f64 * slack.div_duration_f64(DELAY_TARGET)) as usize,
            None => known.bytes.saturating_sub(bytes / 2),
        };
        Self { bytes: wanted.clamp(WINDOW_MIN, WINDOW_MAX), base_delay, updated: now }
    }
}

impl Credit {
    /// Corrects the size, which may have been an estimate.
    pub fn resize(&mut self, bytes: usize) {
        if bytes != self.bytes {
            let mut state = self.gate.state.lock();
            state.in_flight = state.in_flight - self.bytes + bytes;
            self.gate.total.0.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed); // it wraps, too
            self.bytes = bytes;
            self.gate.returned.notify_one();
        }
    }

    /// Returns it, because the bytes that were sent at `sent` have arrived.
    pub(super) fn settle(self, sent: Instant) {
        if let Some(window) = &mut self.gate.state.lock().window {
            let now = Instant::now();
            *window = window.after(self.bytes, now - sent, now);
        }
    }
}

impl Drop for Credit {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::{FutureExt, StreamExt, future::join_all, stream};
    use tokio::time::sleep_until;

    use super::*;

    const CHUNK: usize = 256 * 1024;

    /// What groups have seen that each sent 100 chunks over one link.
    struct Run {
        /// When the first and the last group were done, in units of the time that the link needs for all.
        done: (f64, f64),
        longest_queue: Duration,
    }

    async fn catch_up(groups: u32, bytes_per_second: f64, round_trip: Duration) -> Run {
        let flow = Flow::new(&Total::default());
        let began = Instant::now();
        let link_free_at = Cell::new(began);
        let longest_queue = Cell::new(Duration::ZERO);
        let transmission = Duration::from_secs_f64(CHUNK as f64 / bytes_per_second);
        let send = |credit: Credit| {
            let sent = Instant::now();
            longest_queue.set(longest_queue.get().max(link_free_at.get() - sent));
            link_free_at.set(link_free_at.get().max(sent) + transmission);
            sleep_until(link_free_at.get() + round_trip).map(move |()| credit.settle(sent))
        };
        let group = async |_| {
            let credits = stream::iter(0..100).then(|_| flow.take(Lane::CatchUp, CHUNK));
            credits.map(&send).buffered(32).count().await;
            began.elapsed().div_duration_f64(transmission * 100 * groups)
        };
        let mut done = join_all((0..groups).map(group)).await;
        done.sort_by(f64::total_cmp);
        Run { done: (done[0], done[done.len() - 1]), longest_queue: longest_queue.get() }
    }

    #[tokio::test(start_paused = true)]
    async fn groups_share_a_link_of_any_speed_and_keep_its_queue_short() {
        for (groups, rate, round_trip_ms) in [(1, 5e6, 1), (40, 12.5e6, 1), (8, 12.5e6, 150), (24, 125e6, 20)]
        {
            let run = catch_up(groups, rate, Duration::from_millis(round_trip_ms)).await;
            assert!(run.done.0 > 0.9 && run.done.1 < 1.1, "{rate}: {:?}", run.done);
            assert!(run.longest_queue < 3 * DELAY_TARGET, "{rate}: {:?}", run.longest_queue);
        }
    }

    #[tokio::test]
    async fn live_entries_do_not_wait_for_old_ones_but_are_bounded_too() {
        let flow = Flow::new(&Total::default());
        let old = flow.take(Lane::CatchUp, 10 * WINDOW_MAX).await;
        assert!(flow.take(Lane::CatchUp, 1).now_or_never().is_none());
        let _live = flow.take(Lane::Live, WINDOW_MAX).now_or_never().expect("its lane is free");
        assert!(flow.take(Lane::Live, 1).now_or_never().is_none() && flow.has_backlog());
        drop(old);
        assert!(!flow.has_backlog());
        assert!(flow.take(Lane::CatchUp, 1).now_or_never().is_some());
    }

    #[tokio::test]
    async fn many_nodes_share_a_limit_but_each_keeps_the_smallest_window() {
        let total = Total::default();
        let flow = Flow::new(&total);
        let to_others = Flow::new(&total).take(Lane::Live, TOTAL_MAX).await;
        let _first = flow.take(Lane::Live, WINDOW_MIN).now_or_never().expect("it is not held up");
        assert!(flow.take(Lane::Live, 1).now_or_never().is_none());
        drop(to_others);
        assert!(flow.take(Lane::Live, 1).now_or_never().is_some());
    }
}
