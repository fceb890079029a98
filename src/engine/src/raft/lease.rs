//! The leader's lease: shows that it still leads, without asking a quorum.
//!
//! With every answer a follower promises not to vote for another node for a while. So a leader still leads if a
//! majority has answered messages that it sent within that time.
//!
//! openraft has such a lease, too, but it is not reliable: the answer to one message also counts for a later message
//! without entries. A leader that was paused, and then finds old answers, would believe that it still leads although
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
pub type Monotonic = Arc<dyn Fn() -> u64 + Send + Sync>;

/// When this member sent a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sent {
    /// The number of the message: many are sent in the same millisecond.
    pub number: u64,
    /// The time it was sent, ms.
    pub at_ms: u64,
}

/// The answers that this member, as the leader, has received from the others. Cheap to clone.
#[derive(Clone)]
pub struct Answered {
    monotonic: Monotonic,
    /// The number of the next message.
    next: Arc<AtomicU64>,
    answers: Arc<watch::Sender<Answers>>,
}

#[derive(Default)]
struct Answers {
    /// The newest term with an answer.
    term: u64,
    /// For each member, the newest message that it has answered in that term.
    sent: BTreeMap<u64, Sent>,
}

impl Answered {
    /// No answers yet.
    pub fn new(monotonic: Monotonic) -> Self {
        Self { monotonic, next: Arc::default(), answers: Arc::default() }
    }

    /// Now, ms.
    pub fn now_ms(&self) -> u64 {
        (self.monotonic)()
    }

    /// Numbers and stamps a message that is sent now.
    pub fn send(&self) -> Sent {
        Sent { number: self.next.fetch_add(1, Ordering::SeqCst), at_ms: self.now_ms() }
    }

    /// The number of the next message.
    pub fn next(&self) -> u64 {
        self.next.load(Ordering::SeqCst)
    }

    /// Records that `member` has answered the message `sent` of the leader of `term`.
    pub fn note(&self, term: u64, member: u64, sent: Sent) {
        self.answers.send_modify(|answers| {
            if answers.term < term {
                *answers = Answers { term, sent: BTreeMap::new() };
            }
            if answers.term == term {
                let newest = answers.sent.entry(member).or_insert(sent);
                *newest = sent.max(*newest);
            }
        });
    }

    /// Whether, in each set of voters, a majority has answered the leader of `term` a message for which `counts` holds.
    /// The leader itself counts as having answered.
    pub fn by_majorities(
        &self,
        (term, leader): (u64, u64),
        voters: &[BTreeSet<u64>],
        counts: impl Fn(Sent) -> bool,
    ) -> bool {
        let answers = self.answers.borrow();
        let has_answered = |voter: &&u64| {
            let sent = answers.sent.get(voter).filter(|_| answers.term == term);
            **voter == leader || sent.is_some_and(|sent| counts(*sent))
        };
        voters.iter().all(|voters| 2 * voters.iter().filter(has_answered).count() > voters.len())
    }

    /// Changes with every further answer.
    pub fn further(&self) -> watch::Receiver<impl Sized + use<>> {
        self.answers.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000;

    #[test]
    fn a_majority_of_all_voters_has_to_answer_in_the_term() {
        let (answered, now) = (Answered::new(Arc::new(|| 0)), 10 * SECOND);
        let sent = |at_ms| Sent { number: at_ms, at_ms };
        let three: &[BTreeSet<u64>] = &[[1, 2, 3].into()];
        let is_sure = |term, voters: &[BTreeSet<u64>]| {
            answered.by_majorities((term, 1), voters, |sent| sent.at_ms >= now)
        };
        assert!(is_sure(5, &[[1].into()]), "alone");
        assert!(!is_sure(5, three));
        answered.note(5, 2, sent(now - SECOND));
        assert!(!is_sure(5, three), "an old message was answered");
        answered.note(5, 2, sent(now));
        answered.note(5, 2, sent(now - SECOND));
        assert!(is_sure(5, three), "answers may come in any order");
        assert!(!is_sure(5, &[[1, 2, 3].into(), [1, 3, 4].into()]), "while members change, both majorities");
        assert!(!is_sure(6, three), "that was another term");
        answered.note(6, 3, sent(now));
        answered.note(5, 2, sent(now));
        assert!(is_sure(6, three) && !is_sure(5, three));
    }
}
