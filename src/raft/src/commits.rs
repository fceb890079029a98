//! How followers learn of commits.
//!
//! After each commit, openraft sends every follower a request without entries: a commit notification. It costs nearly
//! as much as a request with entries, and the next entry or heartbeat carries the same information. It matters only to
//! reads from the follower, so:
//!
//! - A follower that has served no read for many entries reports that in its responses, and gets no notifications. The
//!   next reads go to the leader until the follower has caught up ([`Group::record_read`]). A stream reader that starts
//!   waiting there may get its first record one heartbeat late.
//! - Under steady load, the notification is skipped if the next entry follows soon.
//!
//! openraft tracks the positions in responses, so it needs no response to a skipped request.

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
use tokio::time::Instant;

use super::{Group, lazy, type_config::TypeConfig};

/// A follower counts as unread after so many appends without a read.
const UNREAD_APPENDS: u32 = 64;
/// How long a group under steady load waits for an entry that can carry the commit index.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(20);

/// Tracks whether a follower serves reads.
#[derive(Default)]
pub(super) struct ReadTracker(Mutex<ReadState>);

#[derive(Default)]
struct ReadState {
    /// Appends since the last read.
    appends: u32,
    /// Whether the last append response reported the follower as unread.
    reported_unread: bool,
    /// Up to this index, the leader may have committed entries without a notification.
    unnotified_index: u64,
    /// Until then, the leader may be holding back committed entries (`lazy`).
    lazy_until: Option<Instant>,
}

/// What a follower may have missed because nobody read from it.
#[derive(Debug, PartialEq, Eq)]
pub enum Missed {
    /// That its entries up to this index are committed.
    Commits(u64),
    /// Committed entries.
    Entries,
}

impl ReadTracker {
    fn lock(&self) -> MutexGuard<'_, ReadState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an append of entries up to `last`. Returns whether its response reports the follower as unread.
    pub(crate) fn on_append(&self, last: u64) -> bool {
        let mut state = self.lock();
        let is_unread = state.appends >= UNREAD_APPENDS;
        // The leader may commit on another follower's response, and then still acts on this one's previous response.
        let was_unread = std::mem::replace(&mut state.reported_unread, is_unread);
        if is_unread && !was_unread {
            tracing::debug!("nobody reads from this follower");
        }
        let is_neglected = is_unread || was_unread;
        state.unnotified_index = if is_neglected { last } else { state.unnotified_index.min(last) };
        state.lazy_until = is_neglected.then(|| Instant::now() + 2 * lazy::INTERVAL);
        state.appends = state.appends.saturating_add(1);
        is_unread
    }

    /// Records a read.
    fn on_read(&self) -> Missed {
        let mut state = self.lock();
        state.appends = 0;
        match state.lazy_until {
            Some(until) if Instant::now() < until => Missed::Entries,
            _ => Missed::Commits(state.unnotified_index),
        }
    }
}

impl Group {
    /// Records a read from this replica, so that the leader sends it entries and commit notifications at once again.
    pub fn record_read(&self) -> Missed {
        self.reads.on_read()
    }

    /// Sets whether entries follow each other closely. If so, followers learn of each commit with the next entry, or at
    /// most 20 ms later.
    pub fn set_steady(&self, is_steady: bool) {
        if !self.is_steady.swap(is_steady, Ordering::Relaxed) && is_steady {
            tracing::debug!(group = self.id().0, "commits travel with the next entry");
        }
    }
}

/// Decides which commit notifications the leader sends to a follower.
#[derive(Clone)]
pub(super) struct CommitFilter {
    /// Whether the leader expects to propose another entry right after its last.
    pub is_steady: Arc<AtomicBool>,
    /// Whether the follower last reported itself as unread.
    pub is_unread: Arc<AtomicBool>,
}

impl CommitFilter {
    /// Drops unneeded notifications. The first request of a stream may be a probe, and is always sent.
    pub(crate) fn apply(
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
                // The next request starts at the same position, and carries the commit index, too.
                let next = tokio::time::timeout(COMMIT_DELAY_MAX, requests.next()).await;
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
    use tokio::time::{advance, sleep_until};
    use watertable_core::model::id::Position;

    use super::*;
    use crate::type_config::{Entry, log_id, vote};

    /// Filters requests that arrive at these times, ms, with or without an entry. Returns the time and number of each
    /// one that is sent.
    async fn sent(is_steady: bool, is_unread: bool, requests: &[(u64, bool)]) -> Vec<(u128, u64)> {
        let start = Instant::now();
        let request = |(number, (at_ms, has_entry)): (u64, &(u64, bool))| {
            let id = log_id(Position::new(1, number));
            let entries = has_entry.then_some(Entry { log_id: id, payload: EntryPayload::Blank });
            let (vote, entries) = (vote(1, 1, true), entries.into_iter().collect());
            let request = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: Some(id) };
            // No real time passes until the request is due: the clock is paused.
            sleep_until(start + Duration::from_millis(*at_ms)).map(|()| request)
        };
        let requests = Box::pin(stream::iter((0..).zip(requests)).then(request));
        let filter =
            CommitFilter { is_steady: Arc::new(is_steady.into()), is_unread: Arc::new(is_unread.into()) };
        let sent = filter.apply(requests);
        sent.map(|sent| (start.elapsed().as_millis(), sent.leader_commit.expect("all have one").index))
            .collect()
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn steady_load_sends_a_commit_with_the_next_entry_or_a_little_later() {
        let requests = [(0, true), (2, false), (3, true), (5, false), (50, true), (52, false)];
        assert_eq!(sent(true, false, &requests).await, [(0, 0), (3, 2), (25, 3), (50, 4), (52, 5)]);
        assert_eq!(sent(false, false, &requests).await, [(0, 0), (2, 1), (3, 2), (5, 3), (50, 4), (52, 5)]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_follower_gets_only_probes_and_entries() {
        let requests = [(0, false), (1, true), (2, false), (50, true), (52, false)];
        assert_eq!(sent(false, true, &requests).await, [(0, 0), (1, 1), (50, 3)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_waits_for_what_the_leader_may_not_have_sent() {
        let (reads, many) = (ReadTracker::default(), u64::from(UNREAD_APPENDS));
        assert!(!(1..=many).any(|last| reads.on_append(last)));
        assert_eq!(reads.on_read(), Missed::Commits(0));
        assert!(!(101..=100 + many).any(|last| reads.on_append(last)), "a read lasts for as many");
        assert!(reads.on_append(200));
        assert_eq!(reads.on_read(), Missed::Entries);
        advance(2 * lazy::INTERVAL).await;
        assert_eq!(reads.on_read(), Missed::Commits(200), "a batch would have come by now");
        assert!(!reads.on_append(201));
        assert_eq!(reads.on_read(), Missed::Entries, "the leader does not have this response yet");
        assert!(!reads.on_append(202));
        assert_eq!(reads.on_read(), Missed::Commits(201), "it may have committed 201 before that");
        reads.on_append(150);
        assert_eq!(reads.on_read(), Missed::Commits(150), "the others were truncated");
    }
}
