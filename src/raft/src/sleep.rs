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
//! A follower that is woken without a message from its leader is long overdue for an election. It waits for a moment, which
//! differs between the members: the death of a node wakes them all at once, and their votes would be split.
//!
//! None of this concerns safety: a member may always refuse a vote, or miss a tick.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time::Instant};
use watertable_core::model::id::{NodeId, Position};

use super::Group;

/// Whether a member sleeps, and what that depends on.
pub(super) struct Sleep {
    /// Changed only while `state` is locked, together with openraft's timers.
    is_asleep: AtomicBool,
    /// Whether it may stand for election while it is awake.
    may_elect: AtomicBool,
    /// Signals that it was woken as a follower. It may stand for election `delay` later.
    woken: Notify,
    delay: Duration,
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
    pub(crate) fn new(is_asleep: bool, grace: Duration, delay: Duration) -> Self {
        Self {
            is_asleep: is_asleep.into(),
            may_elect: false.into(),
            woken: Notify::new(),
            delay,
            state: Mutex::default(),
            grace,
        }
    }

    fn lock(&self) -> MutexGuard<'_, SleepState> {
        self.state.lock()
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
            if self.leadership.led_term().is_some() {
                self.set_asleep(&mut state, false);
            } else if self.sleep.is_asleep.swap(false, Ordering::Relaxed) {
                self.raft.runtime_config().tick(true);
                self.sleep.woken.notify_one();
            }
        }
    }

    /// Lets the member stand for election from now on, while it is awake.
    pub(super) fn allow_elections(&self) {
        let mut state = self.sleep.lock();
        self.sleep.may_elect.store(true, Ordering::Relaxed);
        self.set_timers(&mut state);
    }

    /// Starts the election timer each time the member was woken as a follower, until it stops.
    pub(super) async fn resume_elections(&self) {
        // It seldom changes, and is closed when the member stops.
        let mut snapshots = self.raft.watch_snapshot_progress();
        loop {
            tokio::select! {
                biased;
                () = self.sleep.woken.notified() => {
                    tokio::time::sleep(self.sleep.delay).await;
                    self.set_timers(&mut self.sleep.lock());
                }
                changed = snapshots.changed() => if changed.is_err() { return },
            }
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

    fn set_asleep(&self, locked: &mut SleepState, is_asleep: bool) {
        if self.sleep.is_asleep.swap(is_asleep, Ordering::Relaxed) != is_asleep {
            self.set_timers(locked);
        }
    }

    fn set_timers(&self, _locked: &mut SleepState) {
        let (config, is_awake) = (self.raft.runtime_config(), !self.is_asleep());
        config.tick(is_awake);
        config.elect(is_awake && self.sleep.may_elect.load(Ordering::Relaxed));
    }
}
