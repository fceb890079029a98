//! How followers learn of commits.
//!
//! After each commit, openraft sends every follower a request without entries: a commit notification. It costs nearly
//! as much as a request with entries, and the next entry or heartbeat carries the same information. It matters only to
//! reads from the follower.
//!
//! So a follower that has served no read for many entries reports that in its responses, and gets no notifications. The next
//! reads go to the leader until the follower has caught up ([`Group::record_read`]). As soon as a response says that the follower
//! is read again, the leader sends the notification that it has skipped last. No timer stands between a commit and a reader.
//!
//! openraft tracks the positions in responses, so it needs no response to a skipped request.

use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::watch, time::Instant};

use super::{Group, lazy, type_config::TypeConfig};

/// A follower counts as unread after so many appends without a read.
const UNREAD_APPENDS: u32 = 64;

type Request = AppendEntriesRequest<TypeConfig>;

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
        self.0.lock()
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
}

/// On the leader: whether a follower last reported itself as unread. Clones share the value.
#[derive(Clone, Default)]
pub(super) struct Unread(watch::Sender<bool>);

impl Unread {
    pub(crate) fn get(&self) -> bool {
        *self.0.borrow()
    }

    pub(crate) fn set(&self, is_unread: bool) {
        if self.get() != is_unread {
            self.0.send_replace(is_unread);
        }
    }

    /// Returns once somebody reads from the follower.
    pub(crate) async fn until_read(&self) {
        let _ = self.0.subscribe().wait_for(|is_unread| !is_unread).await; // the sender is right here
    }

    /// Drops the commit notifications that the follower does not need. The first request of a stream may be a probe, and is always sent.
    pub(crate) fn skip_notifications(
        self,
        requests: impl Stream<Item = Request> + Unpin,
    ) -> impl Stream<Item = Request> {
        stream::unfold((self, requests.fuse(), true), |(unread, mut requests, is_first)| async move {
            let mut request = requests.next().await?;
            while !is_first && request.entries.is_empty() && unread.get() {
                tokio::select! {
                    biased;
                    // The next request starts at the same position, and carries the commit index, too.
                    next = requests.next() => request = next?,
                    () = unread.until_read() => {}
                }
            }
            Some((request, (unread, requests, false)))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;
    use openraft::EntryPayload;
    use tokio::time::{advance, sleep_until};
    use watertable_core::model::id::Position;

    use super::*;
    use crate::type_config::{Entry, log_id, vote};

    /// Filters requests that arrive at these times, ms, with or without an entry. The follower is unread until `read_ms`. Returns the
    /// time and number of each request that is sent.
    async fn sent(read_ms: u64, requests: &[(u64, bool)]) -> Vec<(u128, u64)> {
        let start = Instant::now();
        // No real time passes until something is due: the clock is paused.
        let until = |ms: u64| sleep_until(start + Duration::from_millis(ms));
        let request = |(number, (at_ms, has_entry)): (u64, &(u64, bool))| {
            let id = log_id(Position::new(1, number));
            let entries = has_entry.then_some(Entry { log_id: id, payload: EntryPayload::Blank });
            let (vote, entries) = (vote(1, 1, true), entries.into_iter().collect());
            let request = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: Some(id) };
            until(*at_ms).map(|()| request)
        };
        let requests = Box::pin(stream::iter((0..).zip(requests)).then(request));
        let unread = Unread::default();
        unread.set(read_ms > 0);
        let sent = unread.clone().skip_notifications(requests);
        let sent =
            sent.map(|sent| (start.elapsed().as_millis(), sent.leader_commit.expect("all have one").index));
        tokio::join!(sent.collect(), until(read_ms).map(|()| unread.set(false))).0
    }

    const REQUESTS: [(u64, bool); 5] = [(0, false), (1, true), (2, false), (50, true), (52, false)];

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_is_read_gets_every_notification_at_once() {
        assert_eq!(sent(0, &REQUESTS).await, [(0, 0), (1, 1), (2, 2), (50, 3), (52, 4)]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unread_follower_gets_only_probes_and_entries() {
        assert_eq!(sent(100, &REQUESTS).await, [(0, 0), (1, 1), (50, 3)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_skipped_notification_is_sent_once_the_follower_is_read() {
        assert_eq!(sent(3, &REQUESTS).await, [(0, 0), (1, 1), (3, 2), (50, 3), (52, 4)]);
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
