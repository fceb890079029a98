//! A process that keeps a copy: it works while it has the lease, and stands by otherwise.

use std::{collections::BTreeMap, convert::Infallible, num::NonZero};

use super::{
    Failure, Machine, Now, Poll, Request, Response, Task, Ticket,
    lease::Lease,
    replication::{End, Replication, Stop},
};
use crate::{Error, Origin, Proof, Report};

/// The state of a follower.
pub struct Follower {
    origin: Origin,
    /// Iterators from before the scan, for the first turn.
    iterators: BTreeMap<String, String>,
    rate: Option<NonZero<u32>>,
    is_promoting: bool,
    pub(super) lease: Lease,
    pub(super) replication: Option<Replication>,
    /// Rises whenever the work begins anew from what is stored.
    pub(super) turn: u64,
    /// What its next report is to decide.
    pub(super) proof: Option<Proof>,
    /// Why it ends. It first says so in its report, if it can.
    error: Option<Error>,
    has_said_why: bool,
}

impl Follower {
    /// `rate`: the most items a second of the scan.
    pub fn new(origin: Origin, iterators: BTreeMap<String, String>, rate: Option<NonZero<u32>>) -> Self {
        Self { iterators, ..Self::with_role(origin, rate, false) }
    }

    pub(super) fn with_role(origin: Origin, rate: Option<NonZero<u32>>, is_promoting: bool) -> Self {
        Self {
            origin,
            iterators: BTreeMap::new(),
            rate,
            is_promoting,
            lease: Lease::new(is_promoting),
            replication: None,
            turn: 0,
            proof: None,
            error: None,
            has_said_why: false,
        }
    }

    /// Whether another process has the lease.
    pub fn is_standing_by(&self) -> bool {
        self.lease.is_watched()
    }

    /// The last report that it has stored; `None` unless it has the lease.
    pub fn report(&self) -> Option<Report> {
        let mut report = self.lease.is_held().then(|| self.lease.stored.clone())?;
        report.errors.extend(self.lease.slot.error.clone().map(|why| ("lease".to_owned(), why)));
        Some(report)
    }

    pub(super) fn stop(&mut self, error: Error) {
        self.error.get_or_insert(error);
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.error.is_some()
    }

    pub(super) fn poll_requests(&mut self, now: Now) -> Result<Vec<(Ticket, Request)>, Error> {
        if let Some(error) = self.error.as_ref().filter(|_| self.has_said_why || !self.lease.is_held()) {
            return Err(error.clone());
        }
        let is_last = self.error.is_some() || self.proof.is_some();
        if is_last {
            self.lease.hurry();
        }
        let (replication, error, proof) = (&self.replication, &self.error, &self.proof);
        let report = |stored: &Report| {
            let own = replication.as_ref().and_then(|replication| replication.report(now));
            let report = own.unwrap_or_else(|| stored.carried_over(now.destination_ms));
            Report { stopped: error.as_ref().map(Error::to_string), proof: *proof, ..report }
        };
        let mut requests = Vec::from_iter(self.lease.poll(now, report).map(|request| (Task::Lease, request)));
        if self.lease.allows_work(now) && !is_last {
            let new = || {
                Replication::new(
                    self.origin.clone(),
                    std::mem::take(&mut self.iterators),
                    self.rate,
                    self.is_promoting,
                )
            };
            requests.extend(self.replication.get_or_insert_with(new).poll(now));
        }
        Ok(requests.into_iter().map(|(task, request)| (Ticket { turn: self.turn, task }, request)).collect())
    }

    fn give_up_turn(&mut self) {
        self.replication = None;
        self.proof = None;
        self.turn += 1;
    }
}

impl Machine for Follower {
    type Output = Infallible;

    fn poll(&mut self, now: Now) -> Poll<Infallible> {
        if let Some(end) = self.replication.as_ref().and_then(|replication| replication.end.clone()) {
            self.stop(Error::Ended(match end {
                End::Off => "its stream is off, and all of it is applied".to_owned(),
                End::Replaced => {
                    "its stream was replaced by another, so the changes between the two are missing"
                        .to_owned()
                }
                End::Gap(why) => why,
            }));
        }
        self.poll_requests(now).map_or_else(|error| Poll::Done(Err(error)), Poll::Send)
    }

    fn on_response(&mut self, Ticket { turn, task }: Ticket, response: Result<Response, Failure>, now: Now) {
        if task == Task::Lease {
            let was_held = self.lease.is_held();
            let result = self.lease.on_response(response, now);
            self.has_said_why |= result.is_err()
                || (self.error.is_some()
                    && (self.lease.stored.stopped.is_some() || self.lease.slot.error.is_some()));
            if let Err(error) = result {
                self.stop(error);
            }
            if was_held && !self.lease.is_held() {
                self.give_up_turn();
            }
        } else if let Some(replication) =
            self.replication.as_mut().filter(|_| turn == self.turn && self.proof.is_none())
        {
            match replication.on_response(&task, response, now) {
                Ok(()) => {}
                Err(Stop::Conflict) => self.give_up_turn(),
                Err(Stop::Fatal(error)) => self.stop(error),
            }
        }
    }
}
