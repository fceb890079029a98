//! Which process works on a copy. The lease is the entry with its last report.
//!
//! The holder makes requests only within [`LEASE_MS`] of asking for a renewal that has succeeded, and another process begins only
//! after that. Commits are safe without this. It saves work, and lets a promotion know that nobody else begins a write.

use super::{Commit, Failure, Now, Request, Response, Slot, Target, unexpected};
use crate::{Error, RELEASE_TIMEOUT, Report, progress::Entry};

const RENEWAL_MS: u64 = 1000;
const LEASE_MS: u64 = 5000;
/// A lease with a proof lasts this long. If the promotion has not deleted the progress by then, it has failed, and the proof is void.
const PROOF_MS: u64 = LEASE_MS + RELEASE_TIMEOUT.as_millis() as u64 + 5000;

#[derive(Clone, Copy, Debug)]
enum State {
    Unread,
    /// Another process has it. This version was first seen at that time.
    Watched {
        version: u64,
        since_ms: u64,
    },
    /// It is to be taken. `is_early`: its holder may still work.
    Claimed {
        version: u64,
        is_early: bool,
    },
    Held {
        version: u64,
        from_ms: u64,
        until_ms: u64,
    },
}

pub(super) struct Lease {
    state: State,
    pub slot: Slot,
    /// Whether this process promotes the copy, and so takes the lease from a follower that runs.
    is_promoting: bool,
    /// The last report that was read or stored.
    pub stored: Report,
    /// The one that is being stored.
    sending: Option<Report>,
}

impl Lease {
    pub(super) fn new(is_promoting: bool) -> Self {
        Self {
            state: State::Unread,
            slot: Slot::default(),
            is_promoting,
            stored: Report::default(),
            sending: None,
        }
    }

    /// Whether no other process has had it since this one took it, as far as this one knows.
    pub(super) fn is_held(&self) -> bool {
        matches!(self.state, State::Held { .. })
    }

    pub(super) fn is_watched(&self) -> bool {
        matches!(self.state, State::Watched { .. })
    }

    pub(super) fn allows_work(&self, now: Now) -> bool {
        matches!(self.state, State::Held { from_ms, until_ms, .. } if (from_ms..until_ms).contains(&now.monotonic_ms))
    }

    /// Has the next report stored at once.
    pub(super) fn hurry(&mut self) {
        if self.slot.error.is_none() {
            self.slot.due_ms = 0;
        }
    }

    /// `report` makes the present report from the last one.
    pub(super) fn poll(&mut self, now: Now, report: impl FnOnce(&Report) -> Report) -> Option<Request> {
        if !self.slot.is_ready(now) {
            return None;
        }
        let request = match self.state {
            State::Unread | State::Watched { .. } => Request::GetLease,
            State::Claimed { version, .. } | State::Held { version, .. } => {
                let report = Report { promoting: self.is_promoting, ..report(&self.stored) };
                let entry = Entry::Lease(self.sending.insert(report).clone());
                Request::Commit(Commit { entry, version, writes: [].into(), target: Target::Copy })
            }
        };
        Some(self.slot.send(request, now))
    }

    pub(super) fn on_response(&mut self, response: Result<Response, Failure>, now: Now) -> Result<(), Error> {
        let Some((sent, response)) = self.slot.receive(response, now) else { return Ok(()) };
        let until_ms = sent.monotonic_ms + LEASE_MS;
        self.state = match (response, self.state) {
            (Ok(Response::Entries(entries)), _) => self.on_read(entries.into_iter().next(), now),
            (Ok(Response::Done), State::Claimed { version, is_early }) => {
                let from_ms = now.monotonic_ms + if is_early { LEASE_MS } else { 0 };
                State::Held { version: version + 1, from_ms, until_ms }
            }
            (Ok(Response::Done), State::Held { version, from_ms, .. }) => {
                State::Held { version: version + 1, from_ms, until_ms }
            }
            (Err(Failure::Conflict), _) => State::Unread,
            (response, _) => return Err(unexpected(response)),
        };
        if let Some(report) = self.sending.take().filter(|_| self.is_held()) {
            self.stored = report;
        }
        if self.is_held() || self.is_watched() {
            self.slot.due_ms = sent.monotonic_ms + RENEWAL_MS;
        }
        Ok(())
    }

    fn on_read(&mut self, entry: Option<(Entry, u64)>, now: Now) -> State {
        let Some((Entry::Lease(report), version)) = entry else {
            return State::Claimed { version: 0, is_early: false };
        };
        self.stored = report;
        let since_ms = match self.state {
            State::Watched { version: seen, since_ms } if seen == version => since_ms,
            _ => now.monotonic_ms,
        };
        let is_free = match self.stored.proof {
            Some(_) => now.monotonic_ms >= since_ms + PROOF_MS,
            None => self.stored.stopped.is_some() || now.monotonic_ms >= since_ms + LEASE_MS,
        };
        if is_free || (self.is_promoting && !self.stored.promoting) {
            State::Claimed { version, is_early: !is_free }
        } else {
            State::Watched { version, since_ms }
        }
    }
}
