//! Sends entries to the slower of two followers in batches.
//!
//! A commit needs the leader and one follower. The other follower would spend a message, a wake-up and a sync on each
//! entry, which is a third of the cost of a write that travels alone. So while it keeps answering last, and nobody reads
//! from it (`commits`), it is *lazy*: it gets one append per [`INTERVAL`]. An entry that is not committed without it in
//! time is sent at once, and ends that.
//!
//! Raft sees only a slow network. Source: "thrifty" operation in Moraru et al., "There Is More Consensus in Egalitarian
//! Parliaments".

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout_at};
use watertable_core::model::id::NodeId;

use super::type_config::{TypeConfig, payload_bytes};

/// The time between two appends to a lazy follower. Short enough that they replace heartbeats.
pub(super) const INTERVAL: Duration = Duration::from_millis(40);
/// How long an entry may take to be committed without the lazy follower.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(3);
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a voter has acknowledged the entries up to `index`.
    pub(crate) fn record(&self, follower: NodeId, index: u64) {
        let mut standings = self.standings();
        if index > standings.acknowledged {
            standings.acknowledged = index;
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

/// Batches the requests to one follower while it is lazy.
#[derive(Clone)]
pub(super) struct Batcher {
    pub follower: NodeId,
    pub ranking: Ranking,
    /// Whether the follower last reported itself as unread.
    pub is_unread: Arc<AtomicBool>,
}

impl Batcher {
    /// Merges consecutive requests. The first one after a pause is never delayed.
    pub(crate) fn apply(self, requests: impl Stream<Item = Request> + Unpin) -> impl Stream<Item = Request> {
        stream::unfold((self, requests.fuse(), None), |(this, mut requests, mut due)| async move {
            let mut request = requests.next().await?;
            if !request.entries.is_empty() {
                if let Some(due) = due {
                    this.collect(&mut request, &mut requests, due).await;
                }
                due = Some(Instant::now() + INTERVAL);
            }
            Some((request, (this, requests, due)))
        })
    }

    fn is_lazy(&self) -> bool {
        self.is_unread.load(Ordering::Relaxed) && self.ranking.is_slower(self.follower)
    }

    /// Adds the following requests to `batch`, until it has to be sent.
    async fn collect(
        &self,
        batch: &mut Request,
        requests: &mut (impl Stream<Item = Request> + Unpin),
        due: Instant,
    ) {
        let (mut bytes, mut commit_by) = (batch.entries.iter().map(payload_bytes).sum::<usize>(), None);
        while bytes < BATCH_BYTES && self.is_lazy() && Instant::now() < due {
            let is_committed = batch.leader_commit >= batch.entries.last().map(|entry| entry.log_id);
            commit_by = (!is_committed).then(|| commit_by.unwrap_or_else(|| Instant::now() + COMMIT_TIMEOUT));
            let deadline = commit_by.map_or(due, |commit_by| commit_by.min(due));
            let Ok(next) = timeout_at(deadline, requests.next()).await else {
                if deadline < due {
                    tracing::debug!(follower = self.follower.0, "a commit needs the lazy follower");
                    self.ranking.standings().slower = None;
                }
                return;
            };
            let Some(next) = next else { return };
            if next.leader_commit > batch.leader_commit {
                commit_by = None;
            }
            bytes += next.entries.iter().map(payload_bytes).sum::<usize>();
            batch.entries.extend(next.entries);
            batch.leader_commit = next.leader_commit;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::EntryPayload;
    use tokio::time::sleep_until;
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
        Batcher { follower, ranking, is_unread: Arc::new(is_unread.into()) }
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
}
