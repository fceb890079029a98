//! The leader's lease: proves that it still leads, without a round trip to a quorum.
//!
//! With every acknowledgement, a follower promises not to vote for another node for a while. So a leader still leads if
//! a majority has acknowledged messages that it sent within that time.
//!
//! openraft's own lease is not safe for reads: it also counts the response to one message for a later message without
//! entries. A leader that was paused, and then receives old responses, would believe that it still leads although
//! another one has been elected.
//!
//! The clock must keep running while the computer sleeps: otherwise a leader would keep its lease through the sleep.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::sync::watch;

/// A clock: milliseconds since any fixed moment. It keeps running while the computer sleeps.
pub(super) type MonotonicClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// When this member sent a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SendStamp {
    /// The number of the message: many are sent in the same millisecond.
    pub number: u64,
    /// The time it was sent, ms.
    pub at_ms: u64,
}

/// The acknowledgements that this member has received as the leader. Cheap to clone.
#[derive(Clone)]
pub(super) struct AckTracker {
    monotonic: MonotonicClock,
    /// The number of the next message.
    next: Arc<AtomicU64>,
    acks: Arc<watch::Sender<Acks>>,
}

#[derive(Default)]
struct Acks {
    /// The newest term with an acknowledgement.
    term: u64,
    /// For each member, the newest message that it has acknowledged in that term.
    sent: BTreeMap<u64, SendStamp>,
}

impl AckTracker {
    pub(crate) fn new(monotonic: MonotonicClock) -> Self {
        Self { monotonic, next: Arc::default(), acks: Arc::default() }
    }

    /// Now, ms.
    pub(crate) fn now_ms(&self) -> u64 {
        (self.monotonic)()
    }

    /// Numbers and stamps a message that is sent now.
    pub(crate) fn stamp(&self) -> SendStamp {
        SendStamp { number: self.next.fetch_add(1, Ordering::SeqCst), at_ms: self.now_ms() }
    }

    /// The number of the next message.
    pub(crate) fn next(&self) -> u64 {
        self.next.load(Ordering::SeqCst)
    }

    /// Records that `member` has acknowledged the message `sent` by the leader of `term`.
    pub(crate) fn record(&self, term: u64, member: u64, sent: SendStamp) {
        self.acks.send_modify(|acks| {
            if acks.term < term {
                *acks = Acks { term, sent: BTreeMap::new() };
            }
            if acks.term == term {
                let newest = acks.sent.entry(member).or_insert(sent);
                *newest = sent.max(*newest);
            }
        });
    }

    /// Whether, in each set of voters, a majority has acknowledged a message of `term` for which `counts` holds. The
    /// leader counts as having acknowledged.
    pub(crate) fn has_quorum(
        &self,
        term: u64,
        leader: u64,
        voters: &[BTreeSet<u64>],
        counts: impl Fn(SendStamp) -> bool,
    ) -> bool {
        let acks = self.acks.borrow();
        let has_acked = |voter: &&u64| {
            let sent = acks.sent.get(voter).filter(|_| acks.term == term);
            **voter == leader || sent.is_some_and(|sent| counts(*sent))
        };
        voters.iter().all(|voters| 2 * voters.iter().filter(has_acked).count() > voters.len())
    }

    /// Changes with every new acknowledgement.
    pub(crate) fn subscribe(&self) -> watch::Receiver<impl Sized + use<>> {
        self.acks.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000;

    #[test]
    fn a_majority_of_all_voters_must_acknowledge_in_the_term() {
        let (tracker, now) = (AckTracker::new(Arc::new(|| 0)), 10 * SECOND);
        let sent = |at_ms| SendStamp { number: at_ms, at_ms };
        let three: &[BTreeSet<u64>] = &[[1, 2, 3].into()];
        let has_quorum =
            |term, voters: &[BTreeSet<u64>]| tracker.has_quorum(term, 1, voters, |sent| sent.at_ms >= now);
        assert!(has_quorum(5, &[[1].into()]), "alone");
        assert!(!has_quorum(5, three));
        tracker.record(5, 2, sent(now - SECOND));
        assert!(!has_quorum(5, three), "only an old message was acknowledged");
        tracker.record(5, 2, sent(now));
        tracker.record(5, 2, sent(now - SECOND));
        assert!(has_quorum(5, three), "acks may come in any order");
        assert!(
            !has_quorum(5, &[[1, 2, 3].into(), [1, 3, 4].into()]),
            "while members change, both majorities"
        );
        assert!(!has_quorum(6, three), "that was another term");
        tracker.record(6, 3, sent(now));
        tracker.record(5, 2, sent(now));
        assert!(has_quorum(6, three) && !has_quorum(5, three));
    }
}
