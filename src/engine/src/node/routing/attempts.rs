//! Decides whether a failed attempt of an operation is retried, and which error the caller gets.
//!
//! - *Unavailable* means that nothing was done: every operation is retried.
//! - *Unknown* means that a write may have been done. It is retried, too: the leader knows the ids of recent calls, and
//!   does none twice. If a later attempt is unavailable, the caller still gets *unknown*.
//! - *Conflict* means that a transaction has locked the item. That is over soon, so a write waits a little.
//!
//! A caller that gives up before it has an answer must assume *unknown*. So what was not done is answered while the
//! caller still waits, if it says for how long ([`answer_within`]).

use std::time::Duration;

use tokio::time::Instant;

use crate::node::Error;

/// The time limit for an operation.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);
/// How long an operation that did not happen is retried: long enough for a partition to elect a new leader.
pub(crate) const PATIENCE: Duration = Duration::from_millis(2500);
/// How long a write waits for the end of a transaction that has locked its item.
const LOCKED_PATIENCE: Duration = Duration::from_millis(500);
/// Pause before an operation that did not happen is retried.
pub(crate) const RETRY: Duration = Duration::from_millis(25);

tokio::task_local! {
    /// When the caller of the current request wants its answer at the latest.
    static ANSWER_BY: Instant;
}

/// Handles a request whose caller wants an answer within `limit`: nothing is retried for longer than that.
pub async fn answer_within<T>(limit: Duration, request: impl Future<Output = T>) -> T {
    ANSWER_BY.scope(Instant::now() + limit, request).await
}

/// What an unknown result means for an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// It can be done any number of times.
    Read,
    /// It has the id of a call, by which a leader recognises it.
    Write,
    /// It may not be done twice.
    Command,
}

/// The attempts of one operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempts {
    kind: Kind,
    started: Instant,
    /// No attempt takes longer than this.
    pub deadline: Instant,
    /// Until when it is repeated if nothing was done.
    patience: Instant,
    may_be_done: bool,
}

impl Attempts {
    fn new(kind: Kind, started: Instant, deadline: Instant, patience: Instant) -> Self {
        let patience = ANSWER_BY.try_with(|answer_by| patience.min(*answer_by)).unwrap_or(patience);
        Self { kind, started, deadline, patience, may_be_done: false }
    }

    /// Of an operation that only reads, or can be repeated like one.
    pub fn of_read(started: Instant) -> Self {
        Self::new(Kind::Read, started, started + DEADLINE, started + PATIENCE)
    }

    /// Of a write.
    pub fn of_write(started: Instant) -> Self {
        Self::new(Kind::Write, started, started + DEADLINE, started + PATIENCE)
    }

    /// Of a command to the catalog.
    pub fn of_command(started: Instant, deadline: Instant) -> Self {
        Self::new(Kind::Command, started, deadline, deadline - RETRY)
    }

    /// Whether an earlier attempt may have done the write.
    pub fn may_be_done(&self) -> bool {
        self.may_be_done
    }

    /// How long ago the first attempt began, ms, if an earlier one may have done the write; else 0.
    pub fn tried_ms(&self, now: Instant) -> u64 {
        if self.may_be_done { millis(now - self.started) + 1 } else { 0 }
    }

    /// Decides what follows a failed attempt. `Ok`: a retry, after [`RETRY`]. `Err`: the error for the caller.
    pub fn judge(&mut self, error: Error, now: Instant) -> Result<(), Error> {
        match (self.kind, error) {
            (_, Error::Unavailable(_)) if now < self.patience => Ok(()),
            (Kind::Write, Error::Conflict) if now < self.started + LOCKED_PATIENCE => Ok(()),
            (Kind::Read, Error::Unknown) if now < self.patience => Ok(()),
            (Kind::Read, Error::Unknown) => Err(Error::no_leader()),
            (Kind::Write, Error::Unknown) if now + RETRY < self.deadline => {
                self.may_be_done = true;
                self.patience = self.deadline.min(now + PATIENCE);
                Ok(())
            }
            (Kind::Write, error) if self.may_be_done && error.is_unavailable() => Err(Error::Unknown),
            (_, error) => Err(error),
        }
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Lets attempts fail at these times after the start, ms. Returns the first error that the caller gets.
    fn told(mut attempts: Attempts, failures: &[(u32, Error)]) -> Option<(u32, Error)> {
        let started = attempts.started;
        failures.iter().find_map(|(at, error)| {
            let told = attempts.judge(error.clone(), started + *at * MS).err();
            told.map(|error| (*at, error))
        })
    }

    fn assert_told(attempts: Attempts, failures: &[(u32, Error)], expected: Option<(u32, Error)>) {
        assert_eq!(format!("{:?}", told(attempts, failures)), format!("{expected:?}"), "{failures:?}");
    }

    #[test]
    fn what_was_not_done_is_repeated_for_as_long_as_an_election_takes() {
        let away = Error::no_leader;
        let failures = [(0, away()), (2499, away()), (2500, away())];
        for attempts in [Attempts::of_read(Instant::now()), Attempts::of_write(Instant::now())] {
            assert_told(attempts, &failures, Some((2500, away())));
            assert_told(attempts, &[(0, Error::Overloaded)], Some((0, Error::Overloaded)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_not_done_is_answered_while_the_caller_still_waits() {
        let failures = [(0, Error::no_leader()), (990, Error::no_leader()), (1010, Error::no_leader())];
        let write = answer_within(1000 * MS, async { Attempts::of_write(Instant::now()) }).await;
        assert_told(write, &failures, Some((1010, Error::no_leader())));
        let patient = answer_within(9000 * MS, async { Attempts::of_write(Instant::now()) }).await;
        assert_told(patient, &failures, None);
    }

    #[test]
    fn a_write_that_may_be_done_is_never_told_as_not_done() {
        let (away, write) = (Error::no_leader, Attempts::of_write(Instant::now()));
        assert_told(write, &[(9000, Error::Unknown), (9100, away()), (9974, Error::Unknown)], None);
        assert_told(write, &[(100, Error::Unknown), (2600, away())], Some((2600, Error::Unknown)));
        assert_told(write, &[(100, Error::Unknown), (200, Error::Overloaded)], Some((200, Error::Unknown)));
        assert_told(write, &[(9975, Error::Unknown)], Some((9975, Error::Unknown)));
        let invalid = || Error::Invalid("a leader has judged it".to_owned());
        assert_told(write, &[(100, Error::Unknown), (200, invalid())], Some((200, invalid())));
    }

    #[test]
    fn a_leader_learns_how_long_ago_a_write_was_tried_first() {
        let started = Instant::now();
        let mut write = Attempts::of_write(started);
        assert_eq!(write.tried_ms(started + 40 * MS), 0);
        write.judge(Error::Unknown, started + 40 * MS).expect("it is repeated");
        assert_eq!(write.tried_ms(started + 65 * MS), 66);
    }

    #[test]
    fn reads_are_repeated_whatever_became_of_them_and_commands_are_not() {
        let started = Instant::now();
        let (read, unknown) = (Attempts::of_read(started), Error::Unknown);
        assert_told(read, &[(5, unknown.clone()), (2600, unknown.clone())], Some((2600, Error::no_leader())));
        let command = Attempts::of_command(started, started + 1000 * MS);
        assert_told(command, &[(974, Error::no_leader()), (5, unknown.clone())], Some((5, unknown)));
        assert_told(command, &[(975, Error::no_leader())], Some((975, Error::no_leader())));
    }
}
