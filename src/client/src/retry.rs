//! Whether to repeat a failed call (a pure table), and the pause before that.

use std::hash::{BuildHasher, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, ConnectError, Status, TimeoutExpired};
use tonic_types::StatusExt;
use watertable_core::backoff::Backoff;

use super::error::Sent;
use super::error::{Answer, Error, kind_of};
use super::method::Intent;

/// The pauses before the repetitions of a call.
const BACKOFF: Backoff = Backoff::from_millis(10, 500);

/// Creates idempotency keys. All attempts of a call share one key; no other call of any client has the same.
pub(super) struct Keys {
    client: String,
    next: AtomicU64,
}

impl Default for Keys {
    fn default() -> Self {
        Self { client: format!("{:016x}{:016x}", entropy(), entropy()), next: AtomicU64::new(0) }
    }
}

impl Keys {
    /// The key of the next call.
    pub(super) fn next(&self) -> AsciiMetadataValue {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        format!("{}-{number:x}", self.client).parse().expect("hexadecimal digits are ASCII")
    }
}

/// A failed call.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    /// How far it got.
    pub sent: Sent,
    /// The node's answer, or a description of what broke.
    pub answer: Answer,
    /// The shortest pause before the next attempt, if the node asked for one.
    pub after: Option<Duration>,
}

/// What to do after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Return the error to the caller.
    Tell,
    /// Repeat the call, at the same node if need be: it was only busy.
    Again,
    /// Repeat the call at another node: this one is not the leader or not alive.
    Elsewhere,
}

impl Failure {
    /// The failure of a call that exceeded its time limit here.
    pub(super) fn timed_out(limit: Duration) -> Self {
        Self::unanswered(Code::DeadlineExceeded, format!("no answer within {:.1} s", limit.as_secs_f64()))
    }

    /// The failure of a call whose bundle has ended without an answer for it.
    pub(super) fn interrupted() -> Self {
        Self::unanswered(Code::Cancelled, "the call was interrupted".to_owned())
    }

    /// The failure of a call that a node of another cluster has answered. That has refused it, unless the call was sent
    /// before the client knew its cluster.
    pub(super) fn of_other_cluster(message: String, answered: Option<Self>) -> Self {
        let is_refused = answered.is_some_and(|failure| failure.answer.code == Code::Unavailable);
        let sent = if is_refused { Sent::No } else { Sent::Maybe };
        let mut failure = Self { sent, ..Self::unanswered(Code::Unavailable, message) };
        failure.answer.reason = "OtherCluster".to_owned();
        failure
    }

    fn unanswered(code: Code, message: String) -> Self {
        Self {
            sent: Sent::Maybe,
            answer: Answer { code, reason: String::new(), message, item: None },
            after: None,
        }
    }

    /// The error for the caller.
    pub(super) fn into_error(self, intent: Intent) -> Error {
        Error::new(kind_of(self.answer.code, intent, self.sent), self.answer)
    }

    /// Keeps a node's answer in `reason`, or adds what a node has said before to a failure without one. The last attempt of
    /// a call is short, and that it timed out would not tell why.
    pub(super) fn explain(&mut self, reason: &mut Option<String>) {
        if !self.answer.reason.is_empty() {
            *reason = Some(self.answer.message.clone());
        } else if let Some(reason) = reason {
            self.answer.message = format!("{reason}; then: {}", self.answer.message);
        }
    }

    /// Whether this attempt may have been executed.
    pub(super) fn may_have_happened(&self) -> bool {
        let unknown = matches!(self.answer.code, Code::Aborted | Code::DeadlineExceeded | Code::Cancelled);
        self.sent == Sent::Maybe || (self.sent == Sent::Answered && unknown)
    }

    /// Whether the node did not answer at all.
    pub(super) fn is_silence(&self) -> bool {
        self.sent != Sent::Answered
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let (sent, timed_out) = how_far(&status);
        let mut answer = Answer::from(&status);
        if timed_out {
            answer.code = Code::DeadlineExceeded;
        }
        let after = status.get_details_retry_info().and_then(|info| info.retry_delay);
        Self { sent, answer, after }
    }
}

/// How far the call got, and whether it timed out. A status with a source was created locally, from the cause; one
/// without a source was sent by a node.
fn how_far(status: &Status) -> (Sent, bool) {
    let mut source = std::error::Error::source(status);
    if source.is_none() {
        return (Sent::Answered, false);
    }
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return (Sent::No, false);
        }
        if error.is::<TimeoutExpired>() {
            return (Sent::Maybe, true);
        }
        source = error.source();
    }
    (Sent::Maybe, false)
}

/// Whether and where to repeat a call.
pub(super) fn decide(intent: Intent, sent: Sent, code: Code) -> Decision {
    match (sent, code, intent) {
        (Sent::No, _, _) | (Sent::Answered, Code::Unavailable, _) => Decision::Elsewhere,
        (Sent::Answered, Code::ResourceExhausted, _) => Decision::Again,
        (Sent::Maybe, _, Intent::Read | Intent::WriteOnce) => Decision::Elsewhere,
        (
            Sent::Answered,
            Code::Aborted | Code::DeadlineExceeded | Code::Cancelled,
            Intent::Read | Intent::WriteOnce,
        ) => Decision::Elsewhere,
        (Sent::Maybe, _, Intent::Write) | (Sent::Answered, _, _) => Decision::Tell,
    }
}

/// The pause before repetition number `attempt` (from 0). Half is fixed, half random; at least what the node asked.
pub(super) fn pause(attempt: u32, chance: u64, asked: Option<Duration>) -> Duration {
    let full = BACKOFF.nth(attempt);
    let half = full / 2;
    let spread = half.mul_f64((chance >> 11) as f64 / (1u64 << 53) as f64);
    (half + spread).max(asked.unwrap_or_default())
}

/// The next pseudorandom number (splitmix64).
pub(super) fn chance(state: &AtomicU64) -> u64 {
    let mut value = state.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed);
    value = (value ^ (value >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    value ^ (value >> 31)
}

/// A random number, for clients without a seed.
pub(super) fn entropy() -> u64 {
    std::hash::RandomState::new().build_hasher().finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decision_table() {
        use Decision::*;
        use Intent::*;
        for (sent, code, read, write) in [
            (Sent::No, Code::Unavailable, Elsewhere, Elsewhere),
            (Sent::Maybe, Code::Unavailable, Elsewhere, Tell),
            (Sent::Maybe, Code::DeadlineExceeded, Elsewhere, Tell),
            (Sent::Maybe, Code::Unknown, Elsewhere, Tell),
            (Sent::Answered, Code::Unavailable, Elsewhere, Elsewhere),
            (Sent::Answered, Code::ResourceExhausted, Again, Again),
            (Sent::Answered, Code::Aborted, Elsewhere, Tell),
            (Sent::Answered, Code::DeadlineExceeded, Elsewhere, Tell),
            (Sent::Answered, Code::InvalidArgument, Tell, Tell),
            (Sent::Answered, Code::NotFound, Tell, Tell),
            (Sent::Answered, Code::AlreadyExists, Tell, Tell),
            (Sent::Answered, Code::FailedPrecondition, Tell, Tell),
            (Sent::Answered, Code::Internal, Tell, Tell),
        ] {
            assert_eq!(decide(Read, sent, code), read, "a read, {sent:?}, {code:?}");
            assert_eq!(decide(WriteOnce, sent, code), read, "a write with a key, {sent:?}, {code:?}");
            assert_eq!(decide(Write, sent, code), write, "a write, {sent:?}, {code:?}");
        }
    }

    #[test]
    fn where_a_status_comes_from_tells_how_far_the_call_got() {
        assert_eq!(how_far(&Status::unavailable("no leader")), (Sent::Answered, false));
        let refused = std::io::Error::other("connection refused");
        let refused = Status::from_error(Box::new(ConnectError(Box::new(refused))));
        assert_eq!(how_far(&refused), (Sent::No, false));
        let late = Status::from_error(Box::new(TimeoutExpired(())));
        assert_eq!(how_far(&late), (Sent::Maybe, true));
        assert_eq!(Failure::from(late).answer.code, Code::DeadlineExceeded);
        let broken = Status::from_error(Box::new(std::io::Error::other("broken pipe")));
        assert_eq!(how_far(&broken), (Sent::Maybe, false));
    }

    #[test]
    fn pauses_grow_to_a_bound_and_heed_the_node() {
        assert_eq!(pause(0, 0, None), BACKOFF.first / 2);
        assert!(pause(0, u64::MAX, None) <= BACKOFF.first);
        assert_eq!(pause(3, 0, None), BACKOFF.first * 4);
        assert!(pause(1000, u64::MAX, None) <= BACKOFF.longest);
        assert_eq!(pause(0, 0, Some(Duration::from_secs(2))), Duration::from_secs(2));
    }

    #[test]
    fn one_seed_one_sequence() {
        let take = |seed| {
            let state = AtomicU64::new(seed);
            [chance(&state), chance(&state), chance(&state)]
        };
        assert_eq!(take(7), take(7));
        assert_ne!(take(7), take(8));
    }
}
