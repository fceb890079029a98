//! Decides whether a failed attempt of a request is retried, and which error the caller gets.
//!
//! - *Unavailable* means that nothing was done: every request is retried.
//! - *Unknown* means that a write may have been done. It is retried, too: the leader knows the ids of recent calls, and
//!   applies none twice. If a later attempt is unavailable, the caller still gets *unknown*.
//! - *Moved* means that the keys are no longer in one partition. The caller must group them again.
//! - *Conflict* means that a transaction has locked the item. Locks are short-lived, so a write is retried briefly.
//!
//! A caller that gives up before it has a response must assume *unknown*. So if the caller states its timeout, retries
//! stop in time for it to learn that nothing was done ([`with_caller_timeout`]).

use std::time::Duration;

use tokio::time::Instant;

use crate::node::Error;

/// The timeout of a request, retries included.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an unavailable request is retried: long enough for a partition to elect a new leader.
pub(crate) const RETRY_WINDOW: Duration = Duration::from_millis(2500);
/// How long a write waits for the end of a transaction that has locked its item.
const CONFLICT_RETRY_WINDOW: Duration = Duration::from_millis(500);
/// The pause between attempts.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(25);

tokio::task_local! {
    /// When the caller of the current request needs its response at the latest.
    static CALLER_DEADLINE: Instant;
}

/// Handles a request whose caller needs a response within `timeout`: nothing is retried for longer than that.
pub fn with_caller_timeout<T>(
    timeout: Duration,
    request: impl Future<Output = T>,
) -> impl Future<Output = T> {
    CALLER_DEADLINE.scope(Instant::now() + timeout, request)
}

/// When the caller of the current request needs its response, if it has said so.
pub(crate) fn caller_deadline() -> Option<Instant> {
    CALLER_DEADLINE.try_with(|deadline| *deadline).ok()
}

/// What an unknown result means for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// It can be executed any number of times.
    Read,
    /// It has the id of a call, by which a leader recognises it.
    Write,
    /// It must not be executed twice.
    Command,
}

/// The attempts of one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempts {
    kind: Kind,
    started: Instant,
    /// No attempt runs past this.
    pub deadline: Instant,
    /// When retries stop if nothing was done.
    retry_until: Instant,
    may_have_succeeded: bool,
    has_met_damage: bool,
}

impl Attempts {
    fn new(kind: Kind, started: Instant, deadline: Instant, retry_until: Instant) -> Self {
        let retry_until = caller_deadline().map_or(retry_until, |caller| retry_until.min(caller));
        Self { kind, started, deadline, retry_until, may_have_succeeded: false, has_met_damage: false }
    }

    /// Also for any other request that is safe to repeat.
    pub(crate) fn for_read(started: Instant) -> Self {
        Self::new(Kind::Read, started, started + REQUEST_TIMEOUT, started + RETRY_WINDOW)
    }

    pub(crate) fn for_write(started: Instant) -> Self {
        Self::new(Kind::Write, started, started + REQUEST_TIMEOUT, started + RETRY_WINDOW)
    }

    /// For a request that must not be repeated after an attempt whose outcome is unknown.
    pub(crate) fn for_single_effect(started: Instant) -> Self {
        Self::new(Kind::Command, started, started + REQUEST_TIMEOUT, started + RETRY_WINDOW)
    }

    /// For a command to the catalog.
    pub(crate) fn for_command(started: Instant, deadline: Instant) -> Self {
        Self::new(Kind::Command, started, deadline, deadline - RETRY_DELAY)
    }

    /// Whether an earlier attempt may have applied the write.
    pub(crate) fn may_have_succeeded(&self) -> bool {
        self.may_have_succeeded
    }

    /// How long ago the first attempt began, ms, if an earlier one may have applied the write; else 0.
    pub(crate) fn tried_ms(&self, now: Instant) -> u64 {
        if self.may_have_succeeded { millis(now - self.started) + 1 } else { 0 }
    }

    /// Decides what follows a failed attempt. `Ok`: a retry, after [`RETRY_DELAY`]. `Err`: the error for the caller.
    pub(crate) fn on_failure(&mut self, error: Error, now: Instant) -> Result<(), Error> {
        self.has_met_damage |= error.is_damage();
        match (self.kind, error) {
            (_, Error::Unavailable(_)) if now < self.retry_until => Ok(()),
            (Kind::Write, Error::Conflict) if now < self.started + CONFLICT_RETRY_WINDOW => Ok(()),
            (Kind::Read, Error::Unknown) if now < self.retry_until => Ok(()),
            (Kind::Read, Error::Unknown) => Err(no_response()),
            (Kind::Write, Error::Unknown) if now + RETRY_DELAY < self.deadline => {
                self.may_have_succeeded = true;
                self.retry_until = self.deadline.min(now + RETRY_WINDOW);
                Ok(())
            }
            (_, Error::Moved) => Err(Error::Moved),
            (Kind::Write, error) if self.may_have_succeeded && error.is_unavailable() => Err(Error::Unknown),
            // Damage makes leaders hand over, so the last attempt may have found no leader. The caller needs the cause.
            (_, Error::Unavailable(_)) if self.has_met_damage => Err(Error::Damaged.or_unavailable()),
            (_, error) => Err(error),
        }
    }
}

fn no_response() -> Error {
    Error::unavailable("the partition did not respond in time; its leader may be down")
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Lets attempts fail at these times after the start, ms. Returns the first error that the caller gets.
    fn first_error(mut attempts: Attempts, failures: &[(u32, Error)]) -> Option<(u32, Error)> {
        let started = attempts.started;
        failures.iter().find_map(|(at, error)| {
            let returned = attempts.on_failure(error.clone(), started + *at * MS).err();
            returned.map(|error| (*at, error))
        })
    }

    fn assert_error(attempts: Attempts, failures: &[(u32, Error)], expected: Option<(u32, Error)>) {
        assert_eq!(format!("{:?}", first_error(attempts, failures)), format!("{expected:?}"), "{failures:?}");
    }

    #[test]
    fn unavailable_requests_are_retried_for_as_long_as_an_election_takes() {
        let no_leader = Error::no_leader;
        let failures = [(0, no_leader()), (2499, no_leader()), (2500, no_leader())];
        for attempts in [Attempts::for_read(Instant::now()), Attempts::for_write(Instant::now())] {
            assert_error(attempts, &failures, Some((2500, no_leader())));
            assert_error(attempts, &[(0, Error::Overloaded)], Some((0, Error::Overloaded)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retries_stop_before_the_caller_gives_up() {
        let failures = [(0, Error::no_leader()), (990, Error::no_leader()), (1010, Error::no_leader())];
        let write = with_caller_timeout(1000 * MS, async { Attempts::for_write(Instant::now()) }).await;
        assert_error(write, &failures, Some((1010, Error::no_leader())));
        let generous = with_caller_timeout(9000 * MS, async { Attempts::for_write(Instant::now()) }).await;
        assert_error(generous, &failures, None);
    }

    #[test]
    fn a_write_that_may_have_succeeded_is_never_reported_as_unavailable() {
        let (no_leader, write) = (Error::no_leader, Attempts::for_write(Instant::now()));
        assert_error(write, &[(9000, Error::Unknown), (9100, no_leader()), (9974, Error::Unknown)], None);
        assert_error(write, &[(100, Error::Unknown), (2600, no_leader())], Some((2600, Error::Unknown)));
        assert_error(write, &[(100, Error::Unknown), (200, Error::Overloaded)], Some((200, Error::Unknown)));
        assert_error(write, &[(9975, Error::Unknown)], Some((9975, Error::Unknown)));
        let invalid = || Error::Invalid("rejected by a leader".to_owned());
        assert_error(write, &[(100, Error::Unknown), (200, invalid())], Some((200, invalid())));
    }

    #[test]
    fn a_request_that_has_met_damage_ends_with_that_cause() {
        let damage = || Error::Damaged.or_unavailable();
        let failures = [(0, damage()), (2500, Error::no_leader())];
        for attempts in [Attempts::for_read(Instant::now()), Attempts::for_write(Instant::now())] {
            assert_error(attempts, &failures, Some((2500, damage())));
        }
    }

    #[test]
    fn a_leader_learns_how_long_ago_a_write_was_tried_first() {
        let started = Instant::now();
        let mut write = Attempts::for_write(started);
        assert_eq!(write.tried_ms(started + 40 * MS), 0);
        write.on_failure(Error::Unknown, started + 40 * MS).expect("it is retried");
        assert_eq!(write.tried_ms(started + 65 * MS), 66);
    }

    #[test]
    fn reads_with_an_unknown_result_are_retried_and_commands_are_not() {
        let started = Instant::now();
        let (read, unknown) = (Attempts::for_read(started), Error::Unknown);
        assert_error(read, &[(5, unknown.clone()), (2600, unknown.clone())], Some((2600, no_response())));
        let command = Attempts::for_command(started, started + 1000 * MS);
        assert_error(command, &[(974, Error::no_leader()), (5, unknown.clone())], Some((5, unknown)));
        assert_error(command, &[(975, Error::no_leader())], Some((975, Error::no_leader())));
    }
}
