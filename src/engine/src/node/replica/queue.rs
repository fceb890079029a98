//! The bounded queue of a replica's loop, and the batching of its writes.
//!
//! An entry costs as much as twenty writes, and entries that are proposed together share much of that: one message to
//! each follower, one sync on each node. But clients that wait for each response tend to split into cohorts that
//! alternate, each with its own entry. So the partitions of a busy table that one node leads collect writes during a
//! common *batching window*, and all propose at its end: once their previous entries are applied and most of those
//! entries' writers have sent their next request.
//!
//! A table that is not busy never waits, and no table waits for another.

use std::{
    collections::VecDeque,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{Notify, mpsc},
    task::yield_now,
    time::{Instant, sleep_until},
};

/// Requests that may wait for a replica; further writes are refused.
const QUEUE_WRITES_MAX: usize = 4096;
/// Requests taken from the queue at once.
const DRAIN_MAX: usize = 512;
/// A table is busy on a node if it has this many writers there: requests in flight, or waiting for the next window.
const BUSY_WRITERS_MIN: usize = 8;
/// This many waiting requests end a window at once.
const WINDOW_REQUESTS_MAX: usize = 64;
/// The longest that a window waits for its entries to be applied: one of the partitions may have lost its quorum.
const ENTRY_WAIT_MAX: Duration = Duration::from_millis(20);
/// After that, it waits for the writers as long as the entries took (twice as long under steady load), up to this
/// limit.
const WRITER_WAIT_MAX: Duration = Duration::from_millis(10);
/// A table is under steady load after this many busy windows; each other window subtracts one. A client that writes a
/// few batches and reads them back does not reach it.
const STEADY_WINDOWS: u32 = 16;
/// A longer pause between two windows ends steady load.
const STEADY_PAUSE_MAX: Duration = Duration::from_millis(25);

/// Batches the writes of one table on this node.
#[derive(Default)]
pub(crate) struct WriteBatcher {
    window: Mutex<Window>,
    /// Notified when a window has started, or all its entries have finished.
    changed: Notify,
}

/// The current batching window. It starts when the writes of the previous one are proposed.
struct Window {
    number: u64,
    started: Instant,
    /// How many of its entries are in flight.
    entries: usize,
    /// When an entry was last applied, or failed.
    last_finished: Instant,
    /// The most writers that were seen since it began.
    writers: usize,
    /// Requests in flight, also of earlier windows.
    in_flight: usize,
    /// Requests that wait for the next window.
    waiting: usize,
    /// Rises with each busy window, up to twice [`STEADY_WINDOWS`], and falls with the others.
    load: u32,
}

impl Default for Window {
    fn default() -> Self {
        let now = Instant::now();
        Self {
            number: 0,
            started: now,
            entries: 0,
            last_finished: now,
            writers: 0,
            in_flight: 0,
            waiting: 0,
            load: 0,
        }
    }
}

impl Window {
    /// Updates the peak number of writers. `queued`: those that are neither in flight nor counted as waiting.
    fn count_writers(&mut self, queued: usize) {
        self.writers = self.writers.max(self.in_flight + self.waiting + queued);
    }

    /// When the next window starts, unless more requests arrive; `None`: at once.
    fn deadline(&self) -> Option<Instant> {
        if self.writers < BUSY_WRITERS_MIN || self.waiting >= WINDOW_REQUESTS_MAX {
            return None;
        }
        if self.entries > 0 {
            return Some(self.started + ENTRY_WAIT_MAX);
        }
        let took = self.last_finished.saturating_duration_since(self.started);
        let delay = if self.is_steady() { 2 * took } else { took };
        (self.waiting < self.writers * 7 / 8).then(|| self.last_finished + delay.min(WRITER_WAIT_MAX))
    }

    fn is_steady(&self) -> bool {
        self.load >= STEADY_WINDOWS
    }

    fn start_next(&mut self, now: Instant) {
        self.load = match self.writers {
            _ if self.in_flight == 0 && now - self.last_finished > STEADY_PAUSE_MAX => 0,
            ..BUSY_WRITERS_MIN => self.load.saturating_sub(1),
            _ => (self.load + 1).min(2 * STEADY_WINDOWS),
        };
        (self.number, self.started) = (self.number + 1, now);
        (self.entries, self.writers, self.waiting) = (0, 0, 0);
    }
}

impl WriteBatcher {
    fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds waiting requests to window `number`. Returns their deadline; `None`: the wait is over.
    fn wait(&self, number: u64, more: usize) -> Option<Instant> {
        let mut window = self.window();
        if window.number != number {
            return None;
        }
        window.waiting += more;
        window.count_writers(0);
        window.deadline().filter(|at| *at > Instant::now())
    }

    /// Starts the window after `number`, unless another partition already has.
    fn advance(&self, number: u64) {
        let mut window = self.window();
        if window.number == number {
            window.start_next(Instant::now());
            drop(window);
            self.changed.notify_waiters();
        }
    }
}

/// Counts an entry as in flight until it is dropped, whether the entry was applied or not.
pub(crate) struct BatchGuard {
    batcher: Arc<WriteBatcher>,
    number: u64,
    requests: usize,
    /// Whether the table is under steady load.
    pub is_steady: bool,
}

impl Drop for BatchGuard {
    fn drop(&mut self) {
        let mut window = self.batcher.window();
        window.in_flight -= self.requests;
        window.last_finished = Instant::now();
        if window.number == self.number {
            window.entries -= 1;
            if window.entries == 0 {
                drop(window);
                self.batcher.changed.notify_waiters();
            }
        }
    }
}

/// The receiving end of a replica's queue.
pub(crate) struct Queue<Request> {
    receiver: mpsc::Receiver<Request>,
    batcher: Arc<WriteBatcher>,
}

impl<Request> Queue<Request> {
    pub(crate) fn new(batcher: Arc<WriteBatcher>) -> (mpsc::Sender<Request>, Self) {
        let (sender, receiver) = mpsc::channel(QUEUE_WRITES_MAX);
        (sender, Self { receiver, batcher })
    }

    /// Records that an entry with this many requests is proposed now.
    pub(crate) fn on_proposed(&self, requests: usize) -> BatchGuard {
        let mut window = self.batcher.window();
        window.entries += 1;
        window.in_flight += requests;
        window.count_writers(0);
        BatchGuard {
            batcher: self.batcher.clone(),
            number: window.number,
            requests,
            is_steady: window.is_steady(),
        }
    }

    /// Records that the entry is applied.
    pub(crate) fn on_applied(&self, batch: BatchGuard) {
        self.batcher.window().count_writers(self.receiver.len());
        drop(batch);
    }

    /// Waits for a request; `None`: the replica is gone. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Request> {
        self.receiver.recv().await
    }

    /// Waits for the end of the window, and adds the requests that arrive until then to `backlog`.
    pub(crate) async fn gather(&mut self, backlog: &mut VecDeque<Request>) {
        let batcher = self.batcher.clone();
        let (number, mut counted) = (batcher.window().number, 0);
        loop {
            let changed = pin!(batcher.changed.notified());
            self.drain(backlog);
            let Some(deadline) = batcher.wait(number, backlog.len() - counted) else { break };
            counted = backlog.len();
            tokio::select! {
                biased;
                () = changed => {}
                Some(request) = self.receiver.recv() => backlog.push_back(request),
                () = sleep_until(deadline) => {}
            }
        }
        if batcher.window().number == number {
            yield_now().await; // tasks that are ready to run may add their requests
            batcher.advance(number);
        }
        self.drain(backlog);
    }

    /// Moves the requests that have arrived to `backlog`, as far as that has room.
    pub(crate) fn drain(&mut self, backlog: &mut VecDeque<Request>) {
        while has_capacity(backlog)
            && let Ok(request) = self.receiver.try_recv()
        {
            backlog.push_back(request);
        }
    }
}

/// Whether more requests may be taken from the queue.
pub(crate) fn has_capacity<Request>(backlog: &VecDeque<Request>) -> bool {
    backlog.len() < DRAIN_MAX
}

#[cfg(test)]
mod tests {
    use futures::future::join;
    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    struct Partition {
        sender: mpsc::Sender<()>,
        queue: Queue<()>,
    }

    fn table() -> [Partition; 2] {
        let batcher = Arc::<WriteBatcher>::default();
        [(); 2].map(|()| Queue::new(batcher.clone())).map(|(sender, queue)| Partition { sender, queue })
    }

    fn send(sender: &mpsc::Sender<()>, requests: usize) {
        (0..requests).for_each(|_| sender.try_send(()).expect("the queue is not full"));
    }

    impl Partition {
        /// Sends `each_ms` requests per millisecond. Returns the size of the next batch, and how long it took to
        /// collect.
        async fn gathered(&mut self, each_ms: usize) -> (usize, Duration) {
            let (started, mut backlog) = (Instant::now(), VecDeque::new());
            let writers = async {
                let mut ticks = tokio::time::interval(MS);
                loop {
                    ticks.tick().await;
                    send(&self.sender, each_ms);
                }
            };
            tokio::select! {
                biased;
                () = writers => {}
                () = self.queue.gather(&mut backlog) => {}
            }
            (backlog.len(), started.elapsed())
        }

        /// Simulates an entry for this many writers. Returns whether the load was steady.
        async fn commit(&self, writers: usize, takes: Duration) -> bool {
            let batch = self.queue.on_proposed(writers);
            let is_steady = batch.is_steady;
            advance(takes).await;
            self.queue.on_applied(batch);
            is_steady
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_table_waits_for_its_writers_and_not_for_long() {
        let after = async |writers, takes| {
            let [mut partition, _] = table();
            partition.commit(writers, takes).await;
            partition.gathered(2).await
        };
        assert_eq!(after(7, 100 * MS).await, (2, Duration::ZERO), "it is not busy");
        assert_eq!(after(8, 100 * MS).await, (8, 3 * MS), "most are back");
        assert_eq!(after(50, 2 * MS).await, (6, 2 * MS), "as long as the entry took");
        assert_eq!(after(50, 100 * MS).await, (22, WRITER_WAIT_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn under_steady_load_a_table_waits_twice_as_long() {
        let [mut partition, _] = table();
        for window in 0..=STEADY_WINDOWS {
            partition.commit(50, 2 * MS).await;
            let (_, waited) = partition.gathered(2).await;
            assert_eq!(waited, if window < STEADY_WINDOWS { 2 * MS } else { 4 * MS });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn partitions_count_their_writers_together_and_propose_together() {
        let [mut first, mut second] = table();
        let batches = [first.queue.on_proposed(6), second.queue.on_proposed(6)];
        advance(100 * MS).await;
        drop(batches);
        assert_eq!(join(first.gathered(1), second.gathered(3)).await, ((3, 2 * MS), (9, 2 * MS)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_partition_without_a_quorum_delays_one_window_unless_that_is_full() {
        let [stuck, mut other] = table();
        let _batch = stuck.queue.on_proposed(8);
        assert_eq!(other.gathered(1).await, (21, ENTRY_WAIT_MAX));
        other.commit(21, MS).await;
        assert_eq!(other.gathered(1).await, (2, MS));

        let [stuck, mut other] = table();
        let _batch = stuck.queue.on_proposed(8);
        assert_eq!(other.gathered(WINDOW_REQUESTS_MAX / 2).await, (WINDOW_REQUESTS_MAX, MS));
    }

    #[tokio::test(start_paused = true)]
    async fn load_is_steady_after_many_busy_windows_until_a_pause_or_small_ones() {
        let [mut partition, _] = table();
        let mut is_steady_at = async |writers, pause| {
            advance(pause).await;
            partition.gathered(writers).await;
            partition.commit(writers, MS).await
        };
        for window in 1..=STEADY_WINDOWS {
            assert_eq!(is_steady_at(BUSY_WRITERS_MIN, MS).await, window == STEADY_WINDOWS);
        }
        assert!(is_steady_at(1, 2 * MS).await, "the last window was busy");
        assert!(is_steady_at(1, 2 * MS).await);
        assert!(!is_steady_at(1, 2 * MS).await);
        assert!(is_steady_at(BUSY_WRITERS_MIN, MS).await);
        assert!(!is_steady_at(BUSY_WRITERS_MIN, STEADY_PAUSE_MAX + MS).await);
    }
}
