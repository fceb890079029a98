//! How followers learn of commits.
//!
//! After each commit, openraft sends every follower a request without entries. It costs nearly as much as one with entries,
//! and the next entry or heartbeat would say the same. It matters only to those who read at the follower, so:
//!
//! - A follower that nobody has read from for many entries says so in its answers, and gets no such requests. The first reads
//!   after that try the leader, until the follower has caught up ([`Group::note_read`]). A reader of the stream that begins
//!   to wait there may get its first record a heartbeat late.
//! - Under steady load, the request is left out if the next entry comes soon.
//!
//! openraft goes by the positions in answers, so it needs none for a request that is left out.

use std::{
    future::ready,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;

use super::{Group, type_config::TypeConfig};

/// A follower counts as unread after so many appends without a read.
const UNREAD_APPENDS: u32 = 64;
/// How long a group under steady load waits for an entry that can carry the news of a commit.
const COMMIT_PATIENCE: Duration = Duration::from_millis(20);

/// What a follower knows of the reads from it.
#[derive(Default)]
pub(super) struct Reads(Mutex<Unread>);

#[derive(Default)]
struct Unread {
    /// Appends since the last read.
    appends: u32,
    /// Whether the last answer to an append said that the follower is unread.
    is_said: bool,
    /// Up to this index, the leader may have committed entries without saying so.
    untold: u64,
}

impl Reads {
    fn lock(&self) -> MutexGuard<'_, Unread> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes an append of entries up to `last`. Returns whether its answer says that the follower is unread.
    pub fn append(&self, last: u64) -> bool {
        let mut unread = self.lock();
        let is_unread = unread.appends >= UNREAD_APPENDS;
        // The leader may commit with the answer of another follower, and then goes by this one's answer before.
        let was_unread = std::mem::replace(&mut unread.is_said, is_unread);
        if is_unread && !was_unread {
            tracing::debug!("nobody reads from this follower");
        }
        unread.untold = if is_unread || was_unread { last } else { unread.untold.min(last) };
        unread.appends = unread.appends.saturating_add(1);
        is_unread
    }

    /// Notes a read. Returns the last index that may have been committed without a message to this follower.
    fn read(&self) -> u64 {
        let mut unread = self.lock();
        unread.appends = 0;
        unread.untold
    }
}

impl Group {
    /// Notes a read from this replica: the leader then sends it a message for each commit again. Returns an index. Until the
    /// replica has applied that index, it may be a heartbeat behind the leader.
    pub fn note_read(&self) -> u64 {
        self.reads.read()
    }

    /// Says whether entries follow each other closely. Then followers learn of each commit with the next entry, or at most
    /// 20 ms later, instead of by a message of its own.
    pub fn set_steady(&self, is_steady: bool) {
        if !self.is_steady.swap(is_steady, Ordering::Relaxed) && is_steady {
            tracing::debug!(group = self.id().0, "commits travel with the next entry");
        }
    }
}

/// Decides whether the leader sends a follower a message for a commit.
#[derive(Clone)]
pub(super) struct Telling {
    /// Whether the leader expects to propose another entry right after its last.
    pub is_steady: Arc<AtomicBool>,
    /// What the follower has said last.
    pub is_unread: Arc<AtomicBool>,
}

impl Telling {
    /// Leaves out requests that only tell of a commit. The first request of a stream may be a probe, and stays.
    pub fn thin(
        self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    ) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> {
        let (Self { is_steady, is_unread }, mut is_first) = (self, true);
        let needed = requests.filter(move |request| {
            let is_needed = std::mem::take(&mut is_first) || !request.entries.is_empty();
            ready(is_needed || !is_unread.load(Ordering::Relaxed))
        });
        stream::unfold((needed.fuse(), is_steady), |(mut requests, is_steady)| async move {
            let mut request = requests.next().await?;
            if request.entries.is_empty() && is_steady.load(Ordering::Relaxed) {
                // The next one starts at the same position, and says what is committed, too.
                let next = tokio::time::timeout(COMMIT_PATIENCE, requests.next()).await;
                request = next.ok().flatten().unwrap_or(request);
            }
            Some((request, (requests, is_steady)))
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::EntryPayload;
    use tokio::time::{Instant, sleep_until};

    use super::*;
    use crate::raft::type_config::{Entry, log_id, vote};
    use watertable_core::model::id::Position;

    /// Takes requests that come at these times, ms, with or without an entry. Returns when which of them is sent.
    async fn sent((is_steady, is_unread): (bool, bool), requests: &[(u64, bool)]) -> Vec<(u128, u64)> {
        let begun = Instant::now();
        let request = |(number, (at_ms, has_entry)): (u64, &(u64, bool))| {
            let id = log_id(Position::new(1, number));
            let entries = has_entry.then_some(Entry { log_id: id, payload: EntryPayload::Blank });
            let (vote, entries) = (vote(1, 1, true), entries.into_iter().collect());
            let request = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: Some(id) };
            // No real time passes until the request is due: the clock is paused.
            sleep_until(begun + Duration::from_millis(*at_ms)).map(|()| request)
        };
        let requests = Box::pin(stream::iter((0..).zip(requests)).then(request));
        let telling =
            Telling { is_steady: Arc::new(is_steady.into()), is_unread: Arc::new(is_unread.into()) };
        let sent = telling.thin(requests);
        sent.map(|sent| (begun.elapsed().as_millis(), sent.leader_commit.expect("all have one").index))
            .collect()
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn steady_load_sends_a_commit_with_the_next_entry_or_a_little_later() {
        let requests = [(0, true), (2, false), (3, true), (5, false), (50, true), (52, false)];
        assert_eq!(sent((true, false), &requests).await, [(0, 0), (3, 2), (25, 3), (50, 4), (52, 5)]);
        assert_eq!(sent((false, false), &requests).await, [(0, 0), (2, 1), (3, 2), (5, 3), (50, 4), (52, 5)]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_follower_gets_only_probes_and_entries() {
        let requests = [(0, false), (1, true), (2, false), (50, true), (52, false)];
        assert_eq!(sent((false, true), &requests).await, [(0, 0), (1, 1), (50, 3)]);
    }

    #[test]
    fn a_read_waits_for_the_commits_that_may_not_be_told() {
        let (reads, many) = (Reads::default(), u64::from(UNREAD_APPENDS));
        assert!(!(1..=many).any(|last| reads.append(last)));
        assert_eq!(reads.read(), 0);
        assert!(!(101..=100 + many).any(|last| reads.append(last)), "a read lasts for as many");
        assert!(reads.append(200));
        assert_eq!(reads.read(), 200);
        assert!(!reads.append(201) && !reads.append(202));
        assert_eq!(reads.read(), 201, "the leader may commit 201 before it has this answer");
        reads.append(150);
        assert_eq!(reads.read(), 150, "the others were truncated");
    }
}
