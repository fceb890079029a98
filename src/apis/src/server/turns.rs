//! Lets only some requests of clients begin at a time, so that Raft and the pings never wait behind thousands of them.
//!
//! The runtime has one queue for all tasks that are ready. If ten thousand clients send a request at once, an answer to a
//! ping would wait for all of them, and the node would count as dead. So new work takes a *turn*. When the turns are used up,
//! it waits here, and new ones are given only after the runtime's other tasks have run.

use std::{future::poll_fn, pin::pin, sync::Arc, task::ready, time::Duration};

use futures::future::BoxFuture;
use tokio::{
    runtime::Handle,
    sync::{Notify, Semaphore, SemaphorePermit},
    task::yield_now,
};

/// The longest wait for a turn.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// A shorter wait is no sign of overload, however short the client's timeout is.
const WAIT_MIN: Duration = Duration::from_millis(50);
/// Turns in one round, for each thread: a few milliseconds of work.
const TURNS_PER_THREAD: usize = 128;
/// How often a round waits for the tasks in the runtime's shared queue, at most: clients must not starve.
const YIELDS_MAX: usize = 256;

/// Whether to refuse a request that has waited so long for its turn. Begun now, it might be answered after its client's timeout,
/// and so end as unknown.
pub(super) fn is_too_late(waited: Duration, timeout: Option<Duration>) -> bool {
    waited > timeout.map_or(WAIT_MAX, |timeout| (timeout / 2).clamp(WAIT_MIN, WAIT_MAX))
}

/// The turns of one node.
pub(super) struct Turns {
    per_round: usize,
    left: Semaphore,
    running_out: Notify,
}

/// Lets all pass once nobody gives out turns.
struct Giver(Arc<Turns>);

impl Drop for Giver {
    fn drop(&mut self) {
        self.0.left.close();
    }
}

impl Turns {
    pub(super) fn new() -> Arc<Self> {
        let per_round = TURNS_PER_THREAD * Handle::current().metrics().num_workers();
        Arc::new(Self { per_round, left: Semaphore::new(per_round), running_out: Notify::new() })
    }

    /// Gives out turns until it is dropped.
    pub(super) fn give(self: Arc<Self>) -> impl Future<Output = ()> {
        let giver = Giver(self);
        async move {
            let Giver(turns) = &giver;
            let runtime = Handle::current().metrics();
            loop {
                if !turns.are_scarce() {
                    turns.running_out.notified().await;
                }
                for _ in 0..YIELDS_MAX {
                    yield_now().await;
                    if runtime.global_queue_depth() == 0 {
                        break;
                    }
                }
                turns.left.add_permits(turns.per_round.saturating_sub(turns.left.available_permits()));
            }
        }
    }

    /// New turns are asked for in time, so that a modest load never waits.
    fn are_scarce(&self) -> bool {
        self.left.available_permits() <= self.per_round / 2
    }

    /// Waits for a turn.
    pub(super) async fn take(&self) {
        if !self.try_take() {
            let _ = self.left.acquire().await.map(SemaphorePermit::forget); // or they are over
        }
    }

    fn try_take(&self) -> bool {
        if self.are_scarce() {
            self.running_out.notify_one();
        }
        self.left.try_acquire().map(SemaphorePermit::forget).is_ok()
    }

    /// Runs a task. Whenever it is woken while it `is_idle`, it takes a turn.
    pub(super) async fn run<F: Future>(&self, is_idle: impl Fn() -> bool, task: F) -> F::Output {
        let mut task = pin!(task);
        let mut awaited: Option<BoxFuture<'_, ()>> = None;
        poll_fn(|cx| {
            if awaited.is_none() && is_idle() && !self.try_take() {
                awaited = Some(Box::pin(self.take()));
            }
            if let Some(turn) = &mut awaited {
                ready!(turn.as_mut().poll(cx));
                awaited = None;
            }
            task.as_mut().poll(cx)
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::{FutureExt, future::join_all};
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn a_node_does_not_wait_for_a_crowd_of_clients_and_all_are_served() {
        const CLIENTS: usize = 10_000;
        let turns = Turns::new();
        let served = Arc::new(AtomicUsize::new(0));
        let mut giver = JoinSet::new();
        giver.spawn(turns.clone().give());
        let mut tasks = JoinSet::new();
        for number in 0..=CLIENTS {
            let turns = turns.clone();
            let served = served.clone();
            let is_node = number == CLIENTS;
            tasks.spawn(async move {
                let before = turns.run(|| !is_node, async { served.fetch_add(1, Ordering::Relaxed) }).await;
                is_node.then_some(before)
            });
        }
        let before_node: Vec<usize> = tasks.join_all().await.into_iter().flatten().collect();
        assert!(before_node[0] <= 2 * TURNS_PER_THREAD, "{before_node:?}");
        assert_eq!(served.load(Ordering::Relaxed), CLIENTS + 1);
    }

    #[test]
    fn a_request_is_refused_after_a_second_or_half_its_timeout() {
        let ms = Duration::from_millis;
        let longest_wait =
            |timeout: Option<u64>| (0..2000).rfind(|waited| !is_too_late(ms(*waited), timeout.map(ms)));
        assert_eq!([None, Some(9000), Some(500), Some(1)].map(longest_wait), [1000, 1000, 250, 50].map(Some));
    }

    #[tokio::test]
    async fn nothing_waits_at_a_node_that_has_stopped() {
        let turns = Turns::new();
        let giver = turns.clone().give();
        join_all((0..TURNS_PER_THREAD).map(|_| turns.take())).await;
        let mut waiting = pin!(turns.take());
        assert_eq!((&mut waiting).now_or_never(), None);
        drop(giver);
        assert_eq!(waiting.now_or_never(), Some(()));
    }
}
