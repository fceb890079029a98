//! Sleep, and who may end a leadership.
//!
//! Heartbeats cost each group a few milliseconds of CPU a second, so a node can afford them for some hundred groups, not
//! for thousands. Beyond that they come late, followers elect new leaders, and those groups stay awake: an overload that
//! feeds itself. So the pings between nodes stand in for the heartbeats of idle groups, and lateness alone ends no
//! leadership:
//! - A leader without work tells its followers the last position (`Quiet`), and stops ticking. A follower sleeps whenever
//!   it has applied exactly that position. Heartbeats that were still on their way do not wake it; entries do.
//! - A sleeping follower must be woken if its leader's node dies ([`Group::lacks_leader`]).
//! - While the leader's node is alive, members refuse pre-votes for a while ([`Group::defends_leader`]). The candidate's
//!   request wakes the leader, whose next heartbeat ends the doubt.
//!
//! None of this concerns safety: a member may always refuse a vote, or miss a tick.

use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;
use watertable_core::model::id::{NodeId, Position};

use super::Group;

/// Whether a member sleeps, and what that depends on.
pub(super) struct Sleep {
    /// Changed only while `heard` is locked, together with openraft's ticks.
    is_asleep: AtomicBool,
    heard: Mutex<Heard>,
    /// How long a leader whose node is alive is defended.
    grace: Duration,
}

/// What a member has heard from the others.
#[derive(Default)]
struct Heard {
    /// The leader's term and last index when it fell asleep.
    quiet: Option<Position>,
    /// The first pre-vote since the last message of the leader.
    doubted: Option<Instant>,
}

impl Sleep {
    pub fn new(is_asleep: bool, grace: Duration) -> Self {
        Self { is_asleep: is_asleep.into(), heard: Mutex::default(), grace }
    }

    fn lock(&self) -> MutexGuard<'_, Heard> {
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Group {
    /// Whether the member has stopped ticking: it sends no heartbeats and stands for no election.
    pub fn is_asleep(&self) -> bool {
        self.sleep.is_asleep.load(Ordering::Relaxed)
    }

    /// Puts a leader to sleep. Its followers must be sent `Quiet`.
    pub fn sleep(&self) {
        let mut heard = self.sleep.lock();
        *heard = Heard::default();
        self.set_asleep(&mut heard, true);
    }

    /// Starts ticking again.
    pub fn wake(&self) {
        if self.is_asleep() {
            let mut heard = self.sleep.lock();
            heard.quiet = None;
            self.set_asleep(&mut heard, false);
        }
    }

    /// Whether this member sleeps without a live leader: it has just started, or the leader's node is
    /// dead. It must be woken.
    pub fn lacks_leader(&self) -> bool {
        if !self.is_asleep() {
            return false;
        }
        let is_told = self.sleep.lock().quiet.is_some();
        match is_told {
            true => !self.leadership.leader().is_some_and(|leader| self.peers.is_alive(leader)),
            false => self.leadership.led_term().is_none(),
        }
    }

    /// Puts a follower to sleep that had not applied everything yet when its leader fell asleep, and now has.
    pub fn sleep_if_told(&self) {
        let mut heard = self.sleep.lock();
        if heard.quiet.is_some_and(|quiet| self.is_at(quiet)) {
            self.set_asleep(&mut heard, true);
        }
    }

    /// Takes note of a message of the leader. `quiet` is given what the leader has said of its sleep so far, and returns
    /// what holds now.
    pub(super) fn hear_leader(&self, quiet: impl FnOnce(Option<Position>) -> Option<Position>) {
        let mut heard = self.sleep.lock();
        *heard = Heard { quiet: quiet(heard.quiet), doubted: None };
        let is_asleep = heard.quiet.is_some_and(|quiet| self.is_at(quiet));
        self.set_asleep(&mut heard, is_asleep);
    }

    /// Whether to refuse a pre-vote because the leader's node is alive: the leader is probably asleep, or late.
    pub(super) fn defends_leader(&self, candidate: NodeId) -> bool {
        let leads = self.leadership.led_term().is_some();
        let is_defended = match self.leadership.leader() {
            _ if leads => !self.is_handing_over() && self.peers.is_alive(candidate),
            Some(leader) => {
                ![candidate, self.peers.me().node].contains(&leader) && self.peers.is_alive(leader)
            }
            None => false,
        };
        if leads {
            self.wake();
        }
        is_defended && self.sleep.lock().doubted.get_or_insert_with(Instant::now).elapsed() < self.sleep.grace
    }

    /// Whether this member is in the term of `quiet`, and its log ends at that index and is applied.
    fn is_at(&self, quiet: Position) -> bool {
        let status = self.status();
        status.term == quiet.term
            && status.last_index == Some(quiet.index)
            && status.applied.is_some_and(|applied| applied.index == quiet.index)
    }

    fn set_asleep(&self, _locked: &mut Heard, is_asleep: bool) {
        if self.sleep.is_asleep.swap(is_asleep, Ordering::Relaxed) != is_asleep {
            self.raft.runtime_config().tick(!is_asleep);
        }
    }
}
