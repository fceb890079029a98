//! The bounded queue to a replica's loop, and when its requests are taken from it.
//!
//! An entry costs as much as twenty writes, and much of that is shared by entries that travel together: one message to each
//! follower, one sync on each node. But writers who wait for each answer tend to split into groups that take turns, each with
//! an entry of its own. So the partitions of a busy table that one node leads propose in *rounds*: all at the same moment,
//! once their last entries are applied and most of the writers that those have answered are back.
//!
//! Nothing waits on a table that is not busy, nor for another table, nor for long.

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
/// A table is busy on a node if it has this many writers there: requests in flight, or waiting for the next round.
const BUSY_WRITERS_MIN: usize = 8;
/// So many requests begin a round at once.
const ROUND_REQUESTS: usize = 64;
/// The next round waits for at most this long for the entries of the last: one of its partitions may have lost its quorum.
const ROUND_MAX: Duration = Duration::from_millis(20);
/// Then it waits for its writers for as long as the last one took, and under steady load twice that, but at most for this long.
const GATHER_MAX: Duration = Duration::from_millis(10);
/// A table is under steady load after this many busy rounds; each other round takes one back. A client that writes a few
/// batches and reads them back does not get there.
const STEADY_ROUNDS: u32 = 16;
/// A longer pause between two rounds ends steady load.
const STEADY_PAUSE_MAX: Duration = Duration::from_millis(25);

/// The rounds of one table on this node.
#[derive(Default)]
pub(crate) struct Rounds {
    round: Mutex<Round>,
    /// Notified when a round has begun, or all its entries have landed.
    changed: Notify,
}

/// The newest round.
struct Round {
    number: u64,
    begun: Instant,
    /// How many of its entries are in flight.
    entries: usize,
    /// When an entry last landed.
    landed: Instant,
    /// The most writers that were seen since it began.
    writers: usize,
    /// Requests in flight, also of earlier rounds.
    flying: usize,
    /// Requests that wait for the next round.
    waiting: usize,
    /// Rises with each busy round, up to twice [`STEADY_ROUNDS`], and falls with the others.
    load: u32,
}

impl Default for Round {
    fn default() -> Self {
        let now = Instant::now();
        Self { number: 0, begun: now, entries: 0, landed: now, writers: 0, flying: 0, waiting: 0, load: 0 }
    }
}

impl Round {
    /// Notes the writers of this moment; `queued`: those that are neither in flight nor counted as waiting.
    fn count(&mut self, queued: usize) {
        self.writers = self.writers.max(self.flying + self.waiting + queued);
    }

    /// When the next round begins, unless more requests come; `None`: at once.
    fn next_at(&self) -> Option<Instant> {
        if self.writers < BUSY_WRITERS_MIN || self.waiting >= ROUND_REQUESTS {
            return None;
        }
        if self.entries > 0 {
            return Some(self.begun + ROUND_MAX);
        }
        let took = self.landed.saturating_duration_since(self.begun);
        let patience = if self.is_steady() { 2 * took } else { took };
        (self.waiting < self.writers * 7 / 8).then(|| self.landed + patience.min(GATHER_MAX))
    }

    fn is_steady(&self) -> bool {
        self.load >= STEADY_ROUNDS
    }

    fn begin_next(&mut self, now: Instant) {
        self.load = match self.writers {
            _ if self.flying == 0 && now - self.landed > STEADY_PAUSE_MAX => 0,
            ..BUSY_WRITERS_MIN => self.load.saturating_sub(1),
            _ => (self.load + 1).min(2 * STEADY_ROUNDS),
        };
        (self.number, self.begun) = (self.number + 1, now);
        (self.entries, self.writers, self.waiting) = (0, 0, 0);
    }
}

impl Rounds {
    fn round(&self) -> MutexGuard<'_, Round> {
        self.round.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds requests to those that wait behind round `number`. Returns until when they wait at most; `None`: no longer.
    fn wait(&self, number: u64, more: usize) -> Option<Instant> {
        let mut round = self.round();
        if round.number != number {
            return None;
        }
        round.waiting += more;
        round.count(0);
        round.next_at().filter(|at| *at > Instant::now())
    }

    /// Begins the round behind `number`, unless another partition has.
    fn begin(&self, number: u64) {
        let mut round = self.round();
        if round.number == number {
            round.begin_next(Instant::now());
            drop(round);
            self.changed.notify_waiters();
        }
    }
}

/// An entry in flight. It lands when this is dropped, whether it was applied or not.
pub(crate) struct Flight {
    rounds: Arc<Rounds>,
    number: u64,
    requests: usize,
    /// Whether the table is under steady load.
    pub is_steady: bool,
}

impl Drop for Flight {
    fn drop(&mut self) {
        let mut round = self.rounds.round();
        round.flying -= self.requests;
        round.landed = Instant::now();
        if round.number == self.number {
            round.entries -= 1;
            if round.entries == 0 {
                drop(round);
                self.rounds.changed.notify_waiters();
            }
        }
    }
}

/// The receiving end of a replica's queue.
pub(crate) struct Queue<Request> {
    receiver: mpsc::Receiver<Request>,
    rounds: Arc<Rounds>,
}

impl<Request> Queue<Request> {
    pub fn new(rounds: Arc<Rounds>) -> (mpsc::Sender<Request>, Self) {
        let (sender, receiver) = mpsc::channel(QUEUE_WRITES_MAX);
        (sender, Self { receiver, rounds })
    }

    /// Notes that an entry for so many requests is proposed now.
    pub fn propose(&self, requests: usize) -> Flight {
        let mut round = self.rounds.round();
        round.entries += 1;
        round.flying += requests;
        round.count(0);
        Flight { rounds: self.rounds.clone(), number: round.number, requests, is_steady: round.is_steady() }
    }

    /// Notes that it is applied.
    pub fn landed(&self, flight: Flight) {
        self.rounds.round().count(self.receiver.len());
        drop(flight);
    }

    /// Waits for a request; `None`: the replica is gone. Loses nothing if it is cancelled.
    pub async fn next(&mut self) -> Option<Request> {
        self.receiver.recv().await
    }

    /// Waits for the next round, and adds the requests that share its entry to those in `backlog`.
    pub async fn gather(&mut self, backlog: &mut VecDeque<Request>) {
        let rounds = self.rounds.clone();
        let (number, mut counted) = (rounds.round().number, 0);
        loop {
            let changed = pin!(rounds.changed.notified());
            self.drain(backlog);
            let Some(until) = rounds.wait(number, backlog.len() - counted) else { break };
            counted = backlog.len();
            tokio::select! {
                biased;
                () = changed => {}
                Some(request) = self.receiver.recv() => backlog.push_back(request),
                () = sleep_until(until) => {}
            }
        }
        if rounds.round().number == number {
            yield_now().await; // tasks that are ready to run may add their requests
            rounds.begin(number);
        }
        self.drain(backlog);
    }

    fn drain(&mut self, backlog: &mut VecDeque<Request>) {
        while has_room(backlog)
            && let Ok(request) = self.receiver.try_recv()
        {
            backlog.push_back(request);
        }
    }
}

/// Whether more requests may be taken from the queue.
pub(crate) fn has_room<Request>(backlog: &VecDeque<Request>) -> bool {
    backlog.len() < DRAIN_MAX
}

#[cfg(test)]
mod tests {
    use futures::future::join;
    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A partition of a table: where its requests go, and its queue.
    struct Partition(mpsc::Sender<()>, Queue<()>);

    fn table() -> [Partition; 2] {
        let rounds = Arc::<Rounds>::default();
        [(); 2].map(|()| Queue::new(rounds.clone())).map(|(sender, queue)| Partition(sender, queue))
    }

    fn send(sender: &mpsc::Sender<()>, requests: usize) {
        (0..requests).for_each(|_| sender.try_send(()).expect("there is room"));
    }

    impl Partition {
        /// So many writers come each millisecond. Returns how many share the next entry, and how long the first has waited.
        async fn gathered(&mut self, each_ms: usize) -> (usize, Duration) {
            let (begun, mut backlog) = (Instant::now(), VecDeque::new());
            let writers = async {
                let mut ticks = tokio::time::interval(MS);
                loop {
                    ticks.tick().await;
                    send(&self.0, each_ms);
                }
            };
            tokio::select! {
                biased;
                () = writers => {}
                () = self.1.gather(&mut backlog) => {}
            }
            (backlog.len(), begun.elapsed())
        }

        /// Has an entry answer so many writers after some time.
        async fn commit(&self, writers: usize, takes: Duration) -> bool {
            let flight = self.1.propose(writers);
            let is_steady = flight.is_steady;
            advance(takes).await;
            self.1.landed(flight);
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
        assert_eq!(after(50, 100 * MS).await, (22, GATHER_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn under_steady_load_a_table_waits_twice_as_long() {
        let [mut partition, _] = table();
        for round in 0..=STEADY_ROUNDS {
            partition.commit(50, 2 * MS).await;
            assert_eq!(partition.gathered(2).await.1, if round < STEADY_ROUNDS { 2 * MS } else { 4 * MS });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn partitions_count_their_writers_together_and_propose_together() {
        let [mut first, mut second] = table();
        let flights = [first.1.propose(6), second.1.propose(6)];
        advance(100 * MS).await;
        drop(flights);
        assert_eq!(join(first.gathered(1), second.gathered(3)).await, ((3, 2 * MS), (9, 2 * MS)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_partition_without_a_quorum_holds_up_one_round_and_not_a_full_one() {
        let [stuck, mut other] = table();
        let _flight = stuck.1.propose(8);
        assert_eq!(other.gathered(1).await, (21, ROUND_MAX));
        other.commit(21, MS).await;
        assert_eq!(other.gathered(1).await, (2, MS));

        let [stuck, mut other] = table();
        let _flight = stuck.1.propose(8);
        assert_eq!(other.gathered(ROUND_REQUESTS / 2).await, (ROUND_REQUESTS, MS));
    }

    #[tokio::test(start_paused = true)]
    async fn load_is_steady_after_many_busy_rounds_until_a_pause_or_small_ones() {
        let [mut partition, _] = table();
        let mut is_steady_at = async |writers, pause| {
            advance(pause).await;
            partition.gathered(writers).await;
            partition.commit(writers, MS).await
        };
        for round in 1..=STEADY_ROUNDS {
            assert_eq!(is_steady_at(BUSY_WRITERS_MIN, MS).await, round == STEADY_ROUNDS);
        }
        assert!(is_steady_at(1, 2 * MS).await, "the last round was busy");
        assert!(is_steady_at(1, 2 * MS).await);
        assert!(!is_steady_at(1, 2 * MS).await);
        assert!(is_steady_at(BUSY_WRITERS_MIN, MS).await);
        assert!(!is_steady_at(BUSY_WRITERS_MIN, STEADY_PAUSE_MAX + MS).await);
    }
}
