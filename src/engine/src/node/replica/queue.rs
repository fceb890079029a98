//! The bounded queue of a replica's loop, and the batching of its writes.
//!
//! An entry costs as much as twenty writes, and entries that are proposed together share much of that: one message to
//! each follower, one sync on each node. But clients that wait for each response tend to split into cohorts that
//! alternate, each with its own entry. So the partitions of a busy table that one node leads collect writes during a
//! common *batching window*, and all propose at its end: once their previous entries are applied and most of those
//! entries' writers have sent their next request.
//!
//! A table that is not busy never waits, and no table waits for another. Nor does a window wait for writers that do not come back
//! (`habit`).

use std::{
    collections::VecDeque,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{Notify, mpsc},
    task::yield_now,
    time::{Instant, sleep_until},
};
use watertable_net::threads::after_ready_tasks;

use super::habit::{Arrivals, WriterHabit};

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
/// The longest that it then waits for the writers.
const WRITER_WAIT_MAX: Duration = Duration::from_millis(10);

/// Batches the writes of one table on this node.
#[derive(Default)]
pub(crate) struct WriteBatcher {
    window: Mutex<Window>,
    /// How many writes and steps of transactions have arrived.
    arrivals: AtomicU64,
    /// Notified when a window has started, or all its entries have finished.
    changed: Notify,
}

/// A point in time, and how many requests had arrived by then.
#[derive(Clone, Copy)]
struct Mark {
    at: Instant,
    arrivals: u64,
}

impl Default for Mark {
    fn default() -> Self {
        Self { at: Instant::now(), arrivals: 0 }
    }
}

impl Mark {
    fn since(self, earlier: Self) -> Arrivals {
        let count = self.arrivals.saturating_sub(earlier.arrivals);
        Arrivals { count, within: self.at.saturating_duration_since(earlier.at) }
    }
}

/// The current batching window. It starts when the writes of the previous one are proposed.
#[derive(Default)]
struct Window {
    number: u64,
    started: Mark,
    /// How many of its entries are in flight.
    entries: usize,
    /// When an entry was last applied, or failed.
    last_finished: Mark,
    /// The most writers that were seen since it began.
    writers: usize,
    /// Requests in flight, also of earlier windows.
    in_flight: usize,
    /// Requests that wait for the next window.
    waiting: usize,
    /// Whether it has waited for writers.
    has_waited: bool,
    /// The arrivals while the previous window waited for writers, until that wait is judged.
    previous_wait: Option<Arrivals>,
    habit: WriterHabit,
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
            return Some(self.started.at + ENTRY_WAIT_MAX);
        }
        let took = self.last_finished.since(self.started).within;
        let wait_max = self.habit.wait_max(took)?.min(WRITER_WAIT_MAX);
        (self.waiting < self.writers * 7 / 8).then(|| self.last_finished.at + wait_max)
    }

    fn start_next(&mut self, now: Mark) {
        if self.writers >= BUSY_WRITERS_MIN {
            self.habit.on_busy_window();
        }
        self.previous_wait = std::mem::take(&mut self.has_waited).then(|| now.since(self.last_finished));
        self.number += 1;
        self.started = now;
        (self.entries, self.writers, self.waiting) = (0, 0, 0);
    }

    fn on_entries_finished(&mut self) {
        if let Some(waiting) = self.previous_wait.take() {
            self.habit.on_waited(waiting, self.last_finished.since(self.started));
        }
    }
}

impl WriteBatcher {
    fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock()
    }

    /// Counts a write, or a step of a transaction.
    pub(crate) fn on_arrival(&self) {
        self.arrivals.fetch_add(1, Ordering::Relaxed);
    }

    fn now(&self) -> Mark {
        Mark { at: Instant::now(), arrivals: self.arrivals.load(Ordering::Relaxed) }
    }

    /// Adds waiting requests to window `number`. Returns their deadline; `None`: the wait is over.
    fn wait(&self, number: u64, more: usize) -> Option<Instant> {
        let mut window = self.window();
        if window.number != number {
            return None;
        }
        window.waiting += more;
        window.count_writers(0);
        let deadline = window.deadline().filter(|at| *at > Instant::now())?;
        window.has_waited |= window.entries == 0;
        Some(deadline)
    }

    /// Starts the window after `number`, unless another partition already has.
    fn advance(&self, number: u64) {
        let mut window = self.window();
        if window.number == number {
            window.start_next(self.now());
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
}

impl Drop for BatchGuard {
    fn drop(&mut self) {
        let mut window = self.batcher.window();
        window.in_flight -= self.requests;
        window.last_finished = self.batcher.now();
        if window.number == self.number {
            window.entries -= 1;
            if window.entries == 0 {
                window.on_entries_finished();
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
        BatchGuard { batcher: self.batcher.clone(), number: window.number, requests }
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
            // Other tasks may add their requests. Asking the system for new ones pays only if there are several writers.
            let has_one_writer = batcher.window().writers <= 1;
            if has_one_writer {
                after_ready_tasks().await;
            } else {
                yield_now().await;
            }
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

    fn send(sender: &mpsc::Sender<()>, batcher: &WriteBatcher, requests: usize) {
        for _ in 0..requests {
            batcher.on_arrival();
            sender.try_send(()).expect("the queue is not full");
        }
    }

    impl Partition {
        fn send(&self, requests: usize) {
            send(&self.sender, &self.queue.batcher, requests);
        }

        /// Sends `each_ms` requests per millisecond. Returns the size of the next batch, and how long it took to
        /// collect.
        async fn gathered(&mut self, each_ms: usize) -> (usize, Duration) {
            let (started, mut backlog) = (Instant::now(), VecDeque::new());
            let batcher = self.queue.batcher.clone();
            let writers = async {
                let mut ticks = tokio::time::interval(MS);
                loop {
                    ticks.tick().await;
                    send(&self.sender, &batcher, each_ms);
                }
            };
            tokio::select! {
                biased;
                () = writers => {}
                () = self.queue.gather(&mut backlog) => {}
            }
            (backlog.len(), started.elapsed())
        }

        /// Simulates an entry for this many writers.
        async fn commit(&self, writers: usize, takes: Duration) {
            let batch = self.queue.on_proposed(writers);
            advance(takes).await;
            self.queue.on_applied(batch);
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
    async fn a_table_waits_twice_as_long_once_its_writers_have_come_back() {
        let [mut partition, _] = table();
        let mut waits = Vec::new();
        for _ in 0..6 {
            partition.commit(50, 2 * MS).await;
            waits.push(partition.gathered(2).await.1.as_millis());
        }
        assert_eq!(waits, [2, 2, 2, 4, 4, 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_table_stops_waiting_for_writers_that_arrive_at_an_even_rate() {
        let [mut partition, _] = table();
        let mut waits = Vec::new();
        for _ in 0..4 {
            let batch = partition.queue.on_proposed(20);
            partition.send(20);
            advance(10 * MS).await;
            partition.queue.on_applied(batch);
            waits.push(partition.gathered(2).await.1.as_millis());
        }
        assert_eq!(waits, [7, 0, 0, 0]);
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
}
