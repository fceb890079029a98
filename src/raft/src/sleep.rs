//! Puts idle groups to sleep, and protects their leaders from needless elections.
//!
//! Heartbeats cost each group a few milliseconds of CPU a second, so a node can afford them for hundreds of groups, but
//! not for thousands. Beyond that they arrive late, followers elect new leaders, and those groups stay awake: an
//! overload that feeds itself. So the pings between nodes replace the heartbeats of idle groups, and a late heartbeat
//! alone causes no election:
//! - An idle leader sends its followers its last position (`Quiet`), and stops ticking. A follower sleeps whenever it
//!   has applied exactly that position. Heartbeats that were still in transit do not wake it; entries do.
//! - A sleeping follower must be woken if its leader's node dies ([`Group::lacks_leader`]).
//! - While the leader's node is alive, members reject pre-votes for a while ([`Group::defends_leader`]). The
//!   candidate's request wakes the leader, whose next heartbeat reaches the candidate.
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
    /// Changed only while `state` is locked, together with openraft's ticks.
    is_asleep: AtomicBool,
    state: Mutex<SleepState>,
    /// How long a leader whose node is alive is defended.
    grace: Duration,
}

#[derive(Default)]
struct SleepState {
    /// The leader's term and last index when it fell asleep.
    leader_asleep_at: Option<Position>,
    /// When the first pre-vote arrived since the leader's last message.
    first_pre_vote: Option<Instant>,
}

impl Sleep {
    pub(crate) fn new(is_asleep: bool, grace: Duration) -> Self {
        Self { is_asleep: is_asleep.into(), state: Mutex::default(), grace }
    }

    fn lock(&self) -> MutexGuard<'_, SleepState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Group {
    /// Whether the member has stopped ticking: it sends no heartbeats and stands for no election.
    pub fn is_asleep(&self) -> bool {
        self.sleep.is_asleep.load(Ordering::Relaxed)
    }

    /// Puts a leader to sleep. Its followers must be sent `Quiet`.
    pub fn sleep(&self) {
        let mut state = self.sleep.lock();
        *state = SleepState::default();
        self.set_asleep(&mut state, true);
    }

    /// Starts ticking again.
    pub fn wake(&self) {
        if self.is_asleep() {
            let mut state = self.sleep.lock();
            state.leader_asleep_at = None;
            self.set_asleep(&mut state, false);
        }
    }

    /// Whether this member sleeps without a live leader: it has just started, or the leader's node is
    /// dead. It must be woken.
    pub fn lacks_leader(&self) -> bool {
        if !self.is_asleep() {
            return false;
        }
        let is_leader_asleep = self.sleep.lock().leader_asleep_at.is_some();
        match is_leader_asleep {
            true => !self.leadership.leader().is_some_and(|leader| self.peers.is_alive(leader)),
            false => self.leadership.led_term().is_none(),
        }
    }

    /// Puts a follower to sleep if its leader is asleep and it has since applied all entries.
    pub fn sleep_if_leader_asleep(&self) {
        let mut state = self.sleep.lock();
        if state.leader_asleep_at.is_some_and(|at| self.is_at(at)) {
            self.set_asleep(&mut state, true);
        }
    }

    /// Handles a message from the leader. `update` maps the position at which the leader was known to sleep to the one
    /// that holds now.
    pub(super) fn on_leader_message(&self, update: impl FnOnce(Option<Position>) -> Option<Position>) {
        let mut state = self.sleep.lock();
        *state = SleepState { leader_asleep_at: update(state.leader_asleep_at), first_pre_vote: None };
        let is_asleep = state.leader_asleep_at.is_some_and(|at| self.is_at(at));
        self.set_asleep(&mut state, is_asleep);
    }

    /// Whether to refuse a pre-vote because the leader's node is alive: the leader is probably asleep, or late.
    pub(super) fn defends_leader(&self, candidate: NodeId) -> bool {
        let is_leader = self.leadership.led_term().is_some();
        let is_defended = match self.leadership.leader() {
            _ if is_leader => !self.is_transferring_leadership() && self.peers.is_alive(candidate),
            Some(leader) => {
                ![candidate, self.peers.local_node().node].contains(&leader) && self.peers.is_alive(leader)
            }
            None => false,
        };
        if is_leader {
            self.wake();
        }
        is_defended
            && self.sleep.lock().first_pre_vote.get_or_insert_with(Instant::now).elapsed() < self.sleep.grace
    }

    /// Whether this member is in the term of `at`, and its log ends at that index and is applied.
    fn is_at(&self, at: Position) -> bool {
        let status = self.status();
        status.term == at.term
            && status.last_index == Some(at.index)
            && status.applied.is_some_and(|applied| applied.index == at.index)
    }

    fn set_asleep(&self, _locked: &mut SleepState, is_asleep: bool) {
        if self.sleep.is_asleep.swap(is_asleep, Ordering::Relaxed) != is_asleep {
            self.raft.runtime_config().tick(!is_asleep);
        }
    }
}
