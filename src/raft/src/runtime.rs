//! The async runtime for openraft: tokio, with timers that suit a node with many groups.
//!
//! Each group has timers for heartbeats and elections, at its own phase. Waking the node costs more than they do, so they are
//! aligned to a common, coarser grid. Nodes still differ in their phases, which keeps elections apart.

use std::{sync::LazyLock, time::Duration};

use openraft::{AsyncRuntime, Instant as _, OptionalSend};
use openraft_rt_tokio::{TokioInstant, TokioRuntime};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    time::Instant,
};

/// The spacing of the grid: two steps are just over a heartbeat interval.
const GRID: Duration = Duration::from_millis(53);
/// Shorter sleeps are not ticks: openraft waits for a microsecond to collect syncs, which tokio would make a millisecond.
const SLEEP_MIN: Duration = Duration::from_millis(1);

/// tokio, with the timers of all groups aligned to a common grid.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

/// When a sleep until `deadline` ends.
fn on_grid(deadline: Instant, now: Instant, origin: Instant) -> Instant {
    if deadline < now + SLEEP_MIN {
        return now.checked_sub(SLEEP_MIN).unwrap_or(now);
    }
    let past_line = deadline.saturating_duration_since(origin).as_nanos() % GRID.as_nanos();
    deadline + (GRID - Duration::from_nanos(past_line as u64))
}

/// The moment on the grid for a deadline; `None` in a simulation, whose nodes have one thread, and clocks of their own.
fn aligned(deadline: TokioInstant) -> Option<Instant> {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    (Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread).then(|| {
        let (remaining, now) = (deadline.saturating_duration_since(TokioInstant::now()), Instant::now());
        on_grid(now + remaining, now, *ORIGIN)
    })
}

impl AsyncRuntime for Runtime {
    type Instant = TokioInstant;
    type JoinError = tokio::task::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Mpsc = super::channel::Channel;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Sleep = tokio::time::Sleep;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type TimeoutError = tokio::time::error::Elapsed;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;

    fn sleep_until(deadline: TokioInstant) -> Self::Sleep {
        aligned(deadline).map_or_else(|| TokioRuntime::sleep_until(deadline), tokio::time::sleep_until)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future<Output: OptionalSend + 'static> + OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        at: TokioInstant,
        future: F,
    ) -> Self::Timeout<R, F> {
        // One that ended early would be started again at once.
        match aligned(at).filter(|at| *at > Instant::now()) {
            Some(at) => tokio::time::timeout_at(at, future),
            None => TokioRuntime::timeout_at(at, future),
        }
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_the_suite_of_openraft() {
        openraft::testing::runtime::Suite::<Runtime>::test_all();
    }

    #[test]
    fn ticks_meet_on_the_grid_and_the_shortest_sleeps_are_over_at_once() {
        let origin = Instant::now();
        let at = |us| origin + Duration::from_micros(us);
        let ends = [25_001, 26_000, 52_999, 53_001].map(|us| on_grid(at(us), at(25_000), origin));
        assert_eq!(ends, [24_000, 53_000, 53_000, 106_000].map(at));
    }
}
