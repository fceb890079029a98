//! Finds a [`Proof`] that a copy is complete, and stores that in the lease, which stops all followers.
//!
//! It takes the lease first, and so makes all further writes to the copy itself. A comparison therefore holds to its end: each
//! item that is written meanwhile is compared again, and the last ones while nothing is written.

use std::num::NonZero;

use super::{
    Comparison, Failure, Follower, Machine, Now, Poll, Response, Side, Task, Ticket,
    replication::{End, Replication},
};
use crate::{Error, Origin, Phase, Proof, Report};

/// The source's writers count as stopped once no record of theirs has come for this long. That is a courtesy, and no proof.
const QUIET_MS: u64 = 5000;
/// How long differences may wait for records that lie behind empty pages.
const AWAITED_MS: u64 = 30_000;

/// What a promotion is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It waits until the follower has stopped.
    TakingOver,
    /// It applies the last changes.
    Reading,
    /// The source still has changes.
    AwaitingWriters,
    /// It compares the tables, and has scanned this many items of both.
    Comparing(u64),
    /// Items differ, and their records may still come.
    AwaitingRecords,
}

/// The state of a promotion.
pub struct Promotion {
    follower: Follower,
    billed: Side,
    rate: Option<NonZero<u32>>,
    /// With the turn that it belongs to.
    comparison: Option<(u64, Comparison)>,
    /// When it began or last saw a writer, and when its comparison had scanned all, by the monotonic clock.
    active_ms: Option<u64>,
    scanned_ms: Option<u64>,
    stage: Stage,
}

impl Promotion {
    /// `billed`, `rate`: see [`Comparison::new`].
    pub fn new(origin: Origin, billed: Side, rate: Option<NonZero<u32>>) -> Self {
        let follower = Follower::with_role(origin, rate, true);
        Self {
            follower,
            billed,
            rate,
            comparison: None,
            active_ms: None,
            scanned_ms: None,
            stage: Stage::TakingOver,
        }
    }

    /// What it is doing.
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// How far it has followed the source.
    pub fn report(&self) -> Option<Report> {
        self.follower.report()
    }

    fn decide(&mut self, now: Now) -> Result<Option<Proof>, Error> {
        let active_ms = self.active_ms.get_or_insert(now.monotonic_ms);
        let turn = self.follower.turn;
        self.comparison.take_if(|(begun_in, _)| *begun_in != turn);
        let Some(replication) = &mut self.follower.replication else {
            self.stage = Stage::TakingOver;
            return Ok(None);
        };
        *active_ms = replication.last_write_ms.unwrap_or(0).max(*active_ms);
        let quiet_ms = *active_ms + QUIET_MS;
        let is_quiet = now.monotonic_ms >= quiet_ms;
        self.stage = if is_quiet || replication.last_write_ms.is_none() {
            Stage::Reading
        } else {
            Stage::AwaitingWriters
        };
        if replication.is_whole() {
            if replication.end == Some(End::Off) {
                return Ok(Some(Proof::StreamEnded));
            }
            if replication.is_confirmed_since(quiet_ms) {
                return Ok(Some(Proof::Confirmed));
            }
        }
        if self.comparison.is_none() && is_quiet && needs_comparison(replication, now) {
            self.comparison = Some((turn, Comparison::of_writer(self.billed, self.rate)));
            self.scanned_ms = None;
        }
        let Some((_, comparison)) = &mut self.comparison else { return Ok(None) };
        comparison.error.take().map_or(Ok(()), Err)?;
        comparison.on_written(replication.written.replace(Vec::new()).unwrap_or_default());
        let is_closing = is_quiet && comparison.is_scanned() && !comparison.has_mismatches();
        replication.is_paused = is_closing || comparison.is_overloaded();
        if is_closing && comparison.is_complete() && replication.is_at_rest() {
            return Ok(Some(Proof::Compared));
        }
        if !comparison.is_scanned() {
            self.stage = Stage::Comparing(comparison.items());
        } else if is_quiet && comparison.has_mismatches() {
            self.stage = Stage::AwaitingRecords;
        }
        let scanned_ms = comparison.is_scanned().then(|| *self.scanned_ms.get_or_insert(now.monotonic_ms));
        let is_hopeless = scanned_ms.is_some_and(|scanned_ms| {
            let since_ms = scanned_ms.max(quiet_ms);
            (replication.end.is_some() && replication.is_at_rest())
                || replication.is_confirmed_since(since_ms)
                || now.monotonic_ms > since_ms + AWAITED_MS
        });
        if comparison.is_cut_short()
            || (is_hopeless && comparison.is_complete() && comparison.has_mismatches())
        {
            return Err(Error::Differs(Box::new(comparison.result())));
        }
        Ok(None)
    }
}

/// Whether the stream has given what it will, and can give no proof.
fn needs_comparison(replication: &Replication, now: Now) -> bool {
    let may_prove = replication.is_confirming() && replication.is_whole();
    replication.is_copied()
        && (replication.end.is_some() || (replication.phase(now) == Phase::Following && !may_prove))
}

impl Machine for Promotion {
    type Output = Proof;

    fn poll(&mut self, now: Now) -> Poll<Proof> {
        // The proof of another process may be of any age.
        let Follower { lease, proof, .. } = &self.follower;
        if let Some(proof) = proof.filter(|_| lease.stored.proof.is_some() && lease.allows_work(now)) {
            return Poll::Done(Ok(proof));
        }
        if self.follower.proof.is_none() {
            match self.decide(now) {
                Ok(proof) => self.follower.proof = proof.filter(|_| !self.follower.is_stopping()),
                Err(error) => self.follower.stop(error),
            }
        }
        let mut requests = match self.follower.poll_requests(now) {
            Ok(requests) => requests,
            Err(error) => return Poll::Done(Err(error)),
        };
        if let Some((turn, comparison)) = &mut self.comparison {
            requests.extend(comparison.poll_requests(*turn, now));
        }
        Poll::Send(requests)
    }

    fn on_response(&mut self, ticket: Ticket, response: Result<Response, Failure>, now: Now) {
        if !matches!(ticket.task, Task::ComparedSegment(_) | Task::Recheck) {
            self.follower.on_response(ticket, response, now);
        } else if let Some((_, comparison)) =
            self.comparison.as_mut().filter(|(turn, _)| *turn == ticket.turn)
        {
            comparison.on_response(ticket, response, now);
        }
    }
}
