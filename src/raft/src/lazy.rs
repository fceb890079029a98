//! Sends entries to the slower of two followers in batches.
//!
//! A commit needs the leader and one follower. The other follower would spend a message, a wake-up and a sync on each
//! entry, which is a third of the cost of a write that travels alone. So while it keeps answering last, and nobody reads
//! from it (`commits`), it is *lazy*: it gets one append per [`INTERVAL`]. An entry whose commit takes much longer
//! than usual is sent at once, and ends that.
//!
//! Raft sees only a slow network. Source: "thrifty" operation in Moraru et al., "There Is More Consensus in Egalitarian
//! Parliaments".

use std::{sync::Arc, time::Duration};

use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep_until};
use watertable_core::model::id::NodeId;

use super::{
    commits::Unread,
    log_reader::is_stub,
    type_config::{TypeConfig, payload_bytes},
};

/// The time between two appends to a lazy follower. Short enough that they replace heartbeats.
pub(super) const INTERVAL: Duration = Duration::from_millis(40);
/// Without the lazy follower, a commit may take this many times as long as usual.
const COMMIT_TIMEOUT_FACTOR: u32 = 2;
/// It may always take this long: a busy machine delays even the fastest commits.
const COMMIT_TIMEOUT_MIN: Duration = Duration::from_millis(3);
/// Each commit counts for this part of the usual time.
const SMOOTHING: u32 = 8;
/// A batch of this size is sent at once.
const BATCH_BYTES: usize = 256 * 1024;
/// A follower is the slower one once it has answered last this many times more than the others have.
const LEAD: u8 = 8;

type Request = AppendEntriesRequest<TypeConfig>;

/// Finds the slower follower of a group. With more than two, there usually is none. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Ranking(Arc<Mutex<Standings>>);

#[derive(Default)]
struct Standings {
    /// The highest index that a follower has acknowledged.
    acknowledged: u64,
    /// The follower that has answered last most often, and by how many times.
    slower: Option<(NodeId, u8)>,
}

impl Ranking {
    fn standings(&self) -> MutexGuard<'_, Standings> {
        self.0.lock()
    }

    /// Records that a voter has acknowledged the entries up to `index`.
    pub(crate) fn record(&self, follower: NodeId, index: u64) {
        let mut standings = self.standings();
        if index > standings.acknowledged {
            standings.acknowledged = index;
            // The other follower may be down, and then never answers last.
            if standings.slower == Some((follower, LEAD)) {
                standings.slower = Some((follower, LEAD - 1));
            }
            return;
        }
        standings.slower = match standings.slower {
            Some((slower, lead)) if slower == follower => Some((slower, LEAD.min(lead + 1))),
            Some((slower, lead)) if lead > 1 => Some((slower, lead - 1)),
            _ => Some((follower, 1)),
        };
    }

    fn is_slower(&self, follower: NodeId) -> bool {
        self.standings().slower == Some((follower, LEAD))
    }
}

/// How much of a batch a request fills, bytes. A follower that gets stubs is behind, and must not wait.
fn weight(request: &Request) -> usize {
    request.entries.iter().map(|entry| if is_stub(entry) { BATCH_BYTES } else { payload_bytes(entry) }).sum()
}

/// Measures how long commits take, from the requests to a follower.
#[derive(Default)]
struct CommitTimes {
    /// The index of the entry that is being timed, and when it was first seen.
    timed: Option<(u64, Instant)>,
    /// The moving average.
    usual: Option<Duration>,
}

impl CommitTimes {
    fn observe(&mut self, request: &Request) {
        let committed = request.leader_commit.map(|at| at.index);
        if let Some((_, seen)) = self.timed.take_if(|(index, _)| committed >= Some(*index)) {
            // One commit that hangs must not hide the next stall.
            let took = seen.elapsed().min(INTERVAL);
            self.usual = Some(self.usual.map_or(took, |usual| (usual * (SMOOTHING - 1) + took) / SMOOTHING));
        }
        let last = request.entries.last().map(|entry| entry.log_id.index);
        if self.timed.is_none() && last > committed {
            self.timed = last.map(|index| (index, Instant::now()));
        }
    }

    /// How long a commit may take without the lazy follower. That is also the pause when the other follower stalls.
    fn timeout(&self) -> Duration {
        COMMIT_TIMEOUT_MIN.max(self.usual.unwrap_or_default() * COMMIT_TIMEOUT_FACTOR)
    }
}

/// Batches the requests to one follower while it is lazy.
#[derive(Clone)]
pub(super) struct Batcher {
    pub follower: NodeId,
    pub ranking: Ranking,
    pub unread: Unread,
}

/// The state of one stream of batches.
struct Batches<S> {
    batcher: Batcher,
    requests: S,
    commit_times: CommitTimes,
    /// When the next batch is sent. `None`: no entry was sent yet.
    due: Option<Instant>,
}

impl Batcher {
    /// Merges consecutive requests. The first one after a pause is never delayed.
    pub(crate) fn apply(self, requests: impl Stream<Item = Request> + Unpin) -> impl Stream<Item = Request> {
        let batches = Batches {
            batcher: self,
            requests: requests.fuse(),
            commit_times: CommitTimes::default(),
            due: None,
        };
        stream::unfold(batches, |mut batches| async move { Some((batches.next().await?, batches)) })
    }

    fn is_lazy(&self) -> bool {
        self.unread.get() && self.ranking.is_slower(self.follower)
    }
}

impl<S: Stream<Item = Request> + Unpin> Batches<S> {
    async fn next(&mut self) -> Option<Request> {
        let mut request = self.requests.next().await?;
        self.commit_times.observe(&request);
        if !request.entries.is_empty() {
            if let Some(due) = self.due {
                self.collect(&mut request, due).await;
            }
            self.due = Some(Instant::now() + INTERVAL);
        }
        Some(request)
    }

    /// Adds the following requests to `batch`, until it has to be sent.
    async fn collect(&mut self, batch: &mut Request, due: Instant) {
        let Self { batcher, requests, commit_times, .. } = self;
        let mut bytes = weight(batch);
        let mut commit_by = None;
        while bytes < BATCH_BYTES && batcher.is_lazy() && Instant::now() < due {
            let is_committed = batch.leader_commit >= batch.entries.last().map(|entry| entry.log_id);
            commit_by =
                (!is_committed).then(|| commit_by.unwrap_or_else(|| Instant::now() + commit_times.timeout()));
            let deadline = commit_by.map_or(due, |commit_by| commit_by.min(due));
            let next = tokio::select! {
                biased;
                next = requests.next() => next,
                () = batcher.unread.until_read() => None,
                () = sleep_until(deadline) => {
                    if deadline < due {
                        tracing::debug!(follower = batcher.follower.0, "a commit needs the lazy follower");
                        batcher.ranking.standings().slower = None;
                    }
                    None
                }
            };
            let Some(next) = next else { return };
            commit_times.observe(&next);
            if next.leader_commit > batch.leader_commit {
                commit_by = None;
            }
            bytes += weight(&next);
            batch.entries.extend(next.entries);
            batch.leader_commit = next.leader_commit;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::EntryPayload;
    use watertable_core::model::id::Position;

    use super::*;
    use crate::type_config::{Entry, Proposal, log_id, vote};

    const FAST: NodeId = NodeId(2);
    const SLOW: NodeId = NodeId(3);

    enum Event {
        /// An entry with this index and size.
        Entry(u64, usize),
        Commit(u64),
    }

    fn race(ranking: &Ranking, order: [NodeId; 2], times: u8) {
        for _ in 0..times {
            let index = ranking.standings().acknowledged + 1;
            order.into_iter().for_each(|follower| ranking.record(follower, index));
        }
    }

    fn batcher(follower: NodeId, is_unread: bool) -> Batcher {
        let ranking = Ranking::default();
        race(&ranking, [FAST, SLOW], LEAD);
        let unread = Unread::default();
        unread.set(is_unread);
        Batcher { follower, ranking, unread }
    }

    /// Batches events that happen at these times, ms. Returns the time and the entries of each append.
    async fn sent(batcher: &Batcher, events: &[(u64, Event)]) -> Vec<(u128, Vec<u64>)> {
        let (start, id) = (Instant::now(), |index| log_id(Position::new(1, index)));
        let mut leader_commit = None;
        let request = |(at_ms, event): &(u64, Event)| {
            let mut entries = Vec::new();
            match *event {
                Event::Entry(index, bytes) => {
                    let payload = EntryPayload::Normal(Proposal(vec![0; bytes].into()));
                    entries.push(Entry { log_id: id(index), payload });
                }
                Event::Commit(index) => leader_commit = Some(id(index)),
            }
            let request = Request { vote: vote(1, 1, true), prev_log_id: None, entries, leader_commit };
            sleep_until(start + Duration::from_millis(*at_ms)).map(|()| request)
        };
        let requests = Box::pin(stream::iter(events).then(request));
        let sent = batcher.clone().apply(requests).map(|request| {
            let indexes: Vec<u64> = request.entries.iter().map(|entry| entry.log_id.index).collect();
            (start.elapsed().as_millis(), indexes)
        });
        sent.filter(|(_, indexes)| std::future::ready(!indexes.is_empty())).collect().await
    }

    /// Entries of this size at these times, each committed 1 ms later.
    fn committed(times: &[u64], bytes: usize) -> Vec<(u64, Event)> {
        let events =
            |(index, at): (u64, &u64)| [(*at, Event::Entry(index, bytes)), (at + 1, Event::Commit(index))];
        (1..).zip(times).flat_map(events).collect()
    }

    #[test]
    fn the_slower_follower_is_the_one_that_mostly_answers_last() {
        let ranking = Ranking::default();
        (1..100).for_each(|index| ranking.record(SLOW, index));
        assert!(!ranking.is_slower(SLOW), "the only one that answers is needed");
        race(&ranking, [FAST, SLOW], LEAD - 1);
        race(&ranking, [SLOW, FAST], 1);
        race(&ranking, [FAST, SLOW], 1);
        assert!(!ranking.is_slower(SLOW));
        race(&ranking, [FAST, SLOW], 1);
        assert!(ranking.is_slower(SLOW) && !ranking.is_slower(FAST));
    }

    #[test]
    fn the_slower_follower_is_needed_once_it_answers_alone() {
        let ranking = Ranking::default();
        race(&ranking, [FAST, SLOW], LEAD);
        ranking.record(SLOW, 100);
        assert!(!ranking.is_slower(SLOW));
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_slower_and_unread_follower_gets_batches() {
        let events = committed(&[0, 10, 20, 50, 200], 10);
        let batched = [(0, vec![1]), (40, vec![2, 3]), (80, vec![4]), (200, vec![5])];
        assert_eq!(sent(&batcher(SLOW, true), &events).await, batched);
        let single = [(0, vec![1]), (10, vec![2]), (20, vec![3]), (50, vec![4]), (200, vec![5])];
        assert_eq!(sent(&batcher(SLOW, false), &events).await, single);
        assert_eq!(sent(&batcher(FAST, true), &events).await, single);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_batch_is_sent_at_once() {
        let events = committed(&[0, 10, 20, 200], BATCH_BYTES / 2);
        assert_eq!(
            sent(&batcher(SLOW, true), &events).await,
            [(0, vec![1]), (20, vec![2, 3]), (200, vec![4])]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_commit_ends_the_batches() {
        let mut events = committed(&[0, 10], 10);
        events.extend([(20, Event::Entry(3, 10)), (30, Event::Entry(4, 10)), (200, Event::Commit(4))]);
        assert_eq!(
            sent(&batcher(SLOW, true), &events).await,
            [(0, vec![1]), (23, vec![2, 3]), (30, vec![4])]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_for_a_commit_follows_the_usual_commit_time() {
        let slow = |(index, at): (u64, u64)| [(at, Event::Entry(index, 10)), (at + 8, Event::Commit(index))];
        let mut events: Vec<_> = (1..).zip([0, 10, 20, 30]).flat_map(slow).collect();
        events.extend([(45, Event::Entry(5, 10)), (200, Event::Commit(5))]);
        assert_eq!(
            sent(&batcher(SLOW, true), &events).await,
            [(0, vec![1]), (40, vec![2, 3, 4]), (61, vec![5])]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_sent_once_the_follower_is_read() {
        let batcher = batcher(SLOW, true);
        let read = tokio::time::sleep(Duration::from_millis(15)).map(|()| batcher.unread.set(false));
        let events = committed(&[0, 10, 200], 10);
        let (sent, ()) = tokio::join!(sent(&batcher, &events), read);
        assert_eq!(sent, [(0, vec![1]), (15, vec![2]), (200, vec![3])]);
    }
}
