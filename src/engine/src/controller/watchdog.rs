//! Makes sure that a partition with a leader is served. Whatever keeps a leader from serving, our own bugs included,
//! would last as long as its term. So a leader that does not serve logs a warning and steps down, and a new term
//! begins.
//!
//! A leader does not serve while it applies inherited entries, which may take long on a slow disk: that is accepted as
//! long as it makes progress. And where no member can do better, stepping down repeatedly would only make things
//! worse: the watchdog waits twice as long each time.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use watertable_core::{backoff::Backoff, model::id::GroupId};
use watertable_raft as raft;

use crate::node::{Node, Replica};

/// How long a leader may go without serving or making progress. That grows whenever it steps down.
const STALL_TIMEOUTS: Backoff = Backoff::from_millis(2000, 30_000);

/// A leading replica at one moment.
#[derive(Clone, Copy)]
struct LeaderView {
    term: u64,
    is_serving: bool,
    is_transferring: bool,
    applied: Option<u64>,
}

/// A leader that neither serves nor makes progress.
struct Stall {
    term: u64,
    applied: Option<u64>,
    since: Instant,
}

/// The watchdog of one group.
struct Watchdog {
    stall: Option<Stall>,
    timeout: Duration,
}

impl Watchdog {
    fn new() -> Self {
        Self { stall: None, timeout: STALL_TIMEOUTS.first }
    }

    /// Whether the replica must step down now. `view` is `None` if it does not lead.
    fn must_step_down(&mut self, view: Option<LeaderView>, now: Instant, transfer_timeout: Duration) -> bool {
        let Some(view) = view else {
            self.stall = None;
            return false;
        };
        if view.is_serving && !view.is_transferring {
            *self = Self::new();
            return false;
        }
        let is_unchanged = |stall: &&Stall| {
            stall.term == view.term && (view.is_transferring || stall.applied == view.applied)
        };
        let since = self.stall.as_ref().filter(is_unchanged).map_or(now, |stall| stall.since);
        self.stall = Some(Stall { term: view.term, applied: view.applied, since });
        let timeout =
            if view.is_transferring { transfer_timeout } else { self.timeout.max(transfer_timeout) };
        if now - since < timeout {
            return false;
        }
        *self = Self { stall: None, timeout: STALL_TIMEOUTS.after(self.timeout) };
        true
    }
}

/// Watches the partitions led here until the node stops.
pub(super) async fn run(node: Node, timing: raft::Timing) {
    // An election takes that long, so a transfer that has not succeeded by then has failed.
    let transfer_timeout = timing.election_max * 2;
    let mut watchdogs: BTreeMap<GroupId, Watchdog> = BTreeMap::new();
    let mut ticks = tokio::time::interval(timing.heartbeat * 5 / 2);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        watchdogs.retain(|group, _| node.running_replica(*group).is_some());
        if node.peers().is_stalled(node.id()) {
            continue; // stepping down needs the disk, and handing over does not
        }
        for replica in &node.replicas_where(|replica| !replica.group.is_asleep()) {
            let group = replica.group.id();
            let watchdog = watchdogs.entry(group).or_insert_with(Watchdog::new);
            let view = leader_view(replica);
            if watchdog.must_step_down(view, Instant::now(), transfer_timeout) {
                let (term, is_transferring) =
                    view.map_or((0, false), |view| (view.term, view.is_transferring));
                tracing::warn!(
                    group = group.0,
                    term,
                    is_transferring,
                    "leader does not serve: it steps down"
                );
                replica.group.step_down().await;
            }
        }
    }
}

/// `None` if the replica does not lead.
fn leader_view(replica: &Replica) -> Option<LeaderView> {
    Some(LeaderView {
        term: replica.group.leadership().led_term()?,
        is_serving: replica.is_serving(),
        is_transferring: replica.group.is_transferring_leadership(),
        applied: replica.state.borrow().applied.map(|applied| applied.index),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
    const STALLED: LeaderView =
        LeaderView { term: 1, is_serving: false, is_transferring: false, applied: Some(5) };

    /// Shows the watchdog a leader each 100 ms; returns after how many checks it must step down.
    fn checks_until_step_down(
        watchdog: &mut Watchdog,
        view: impl Fn(u64) -> Option<LeaderView>,
    ) -> Option<u64> {
        let start = Instant::now();
        let at = |tenth| start + Duration::from_millis(100 * tenth);
        (0..1000).find(|tenth| watchdog.must_step_down(view(*tenth), at(*tenth), TRANSFER_TIMEOUT))
    }

    #[test]
    fn a_leader_that_does_not_serve_steps_down() {
        assert_eq!(checks_until_step_down(&mut Watchdog::new(), |_| Some(STALLED)), Some(20));
    }

    #[test]
    fn it_waits_longer_each_time_until_the_partition_is_served() {
        let mut watchdog = Watchdog::new();
        let waits: Vec<_> =
            (0..6).filter_map(|_| checks_until_step_down(&mut watchdog, |_| Some(STALLED))).collect();
        assert_eq!(waits, [20, 40, 80, 160, 300, 300]);
        assert_eq!(
            checks_until_step_down(&mut watchdog, |_| Some(LeaderView { is_serving: true, ..STALLED })),
            None
        );
        assert_eq!(checks_until_step_down(&mut watchdog, |_| Some(STALLED)), Some(20));
    }

    #[test]
    fn progress_a_new_term_or_following_restarts_the_timeout() {
        let applies = |tenth| Some(LeaderView { applied: Some(tenth / 10), ..STALLED });
        assert_eq!(checks_until_step_down(&mut Watchdog::new(), applies), None);
        let elected = |tenth| Some(LeaderView { term: 1 + tenth / 15, ..STALLED });
        assert_eq!(checks_until_step_down(&mut Watchdog::new(), elected), None);
        assert_eq!(
            checks_until_step_down(&mut Watchdog::new(), |tenth| (tenth % 15 != 0).then_some(STALLED)),
            None
        );
    }

    #[test]
    fn a_stuck_transfer_times_out_even_if_the_leader_applies_entries() {
        let hangs = |tenth| {
            Some(LeaderView { is_transferring: true, is_serving: true, applied: Some(tenth), ..STALLED })
        };
        assert_eq!(checks_until_step_down(&mut Watchdog::new(), hangs), Some(10));
    }
}
