//! Makes sure that a partition with a leader is served. Whatever keeps a leader from serving, our own bugs included,
//! would last as long as its term. So a leader that does not serve logs a warning and stands down, and a new term
//! begins.
//!
//! A leader does not serve while it applies inherited entries, which may take long on a slow disk: that is accepted as
//! long as it makes progress. And where no member can do better, standing down again and again would only make it
//! worse: the watchdog waits twice as long each time.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;
use watertable_core::model::id::GroupId;

use crate::{
    node::{Node, Replica},
    raft,
};

/// How long a leader may go without serving or making progress.
const PATIENCE: Duration = Duration::from_secs(2);
/// The maximum of that time, which doubles whenever the leader stands down.
const PATIENCE_MAX: Duration = Duration::from_secs(30);

/// What is seen of a replica that leads.
#[derive(Clone, Copy)]
struct Sight {
    term: u64,
    serves: bool,
    hands_over: bool,
    applied: Option<u64>,
}

/// A leader that neither serves nor makes progress.
struct Idle {
    term: u64,
    applied: Option<u64>,
    since: Instant,
}

/// What the watchdog remembers of a group, and what it decides.
struct Watched {
    idle: Option<Idle>,
    patience: Duration,
}

impl Watched {
    fn new() -> Self {
        Self { idle: None, patience: PATIENCE }
    }

    /// Whether the replica must stand down now. `sight`: `None` if it does not lead; `handover`: how long a handover may
    /// take.
    fn must_stand_down(&mut self, sight: Option<Sight>, now: Instant, handover: Duration) -> bool {
        let Some(sight) = sight else {
            self.idle = None;
            return false;
        };
        if sight.serves && !sight.hands_over {
            *self = Self::new();
            return false;
        }
        let stands_still =
            |idle: &&Idle| idle.term == sight.term && (sight.hands_over || idle.applied == sight.applied);
        let since = self.idle.as_ref().filter(stands_still).map_or(now, |idle| idle.since);
        self.idle = Some(Idle { term: sight.term, applied: sight.applied, since });
        let patience = if sight.hands_over { handover } else { self.patience.max(handover) };
        if now - since < patience {
            return false;
        }
        *self = Self { idle: None, patience: (self.patience * 2).min(PATIENCE_MAX) };
        true
    }
}

/// Watches the partitions led here until the node stops.
pub(super) async fn run(node: Node, timing: raft::Options) {
    // An election takes that long, so a handover that has not succeeded by then has failed.
    let handover = timing.election_max * 2;
    let mut watched: BTreeMap<GroupId, Watched> = BTreeMap::new();
    let mut ticks = tokio::time::interval(timing.heartbeat * 5 / 2);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        watched.retain(|group, _| node.running(*group).is_some());
        for replica in &node.replicas_that(|replica| !replica.group.is_asleep()) {
            let group = replica.group.id();
            let watched = watched.entry(group).or_insert_with(Watched::new);
            let sight = look(replica);
            if watched.must_stand_down(sight, Instant::now(), handover) {
                let (term, hands_over) = sight.map_or((0, false), |sight| (sight.term, sight.hands_over));
                tracing::warn!(group = group.0, term, hands_over, "leader does not serve: it steps down");
                replica.group.stand_down().await;
            }
        }
    }
}

/// What is seen of a replica, if it leads.
fn look(replica: &Replica) -> Option<Sight> {
    Some(Sight {
        term: replica.group.leadership().led_term()?,
        serves: replica.serves(),
        hands_over: replica.group.is_handing_over(),
        applied: replica.published.borrow().applied.map(|applied| applied.index),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HANDOVER: Duration = Duration::from_secs(1);
    const IDLE: Sight = Sight { term: 1, serves: false, hands_over: false, applied: Some(5) };

    /// Shows the watchdog a leader each 100 ms; returns after how many of them it must stand down.
    fn patience(watched: &mut Watched, sight: impl Fn(u64) -> Option<Sight>) -> Option<u64> {
        let begin = Instant::now();
        let at = |tenth| begin + Duration::from_millis(100 * tenth);
        (0..1000).find(|tenth| watched.must_stand_down(sight(*tenth), at(*tenth), HANDOVER))
    }

    #[test]
    fn a_leader_that_does_not_serve_stands_down() {
        assert_eq!(patience(&mut Watched::new(), |_| Some(IDLE)), Some(20));
    }

    #[test]
    fn it_waits_longer_each_time_until_the_partition_is_served() {
        let mut watched = Watched::new();
        let waits: Vec<_> = (0..6).filter_map(|_| patience(&mut watched, |_| Some(IDLE))).collect();
        assert_eq!(waits, [20, 40, 80, 160, 300, 300]);
        assert_eq!(patience(&mut watched, |_| Some(Sight { serves: true, ..IDLE })), None);
        assert_eq!(patience(&mut watched, |_| Some(IDLE)), Some(20));
    }

    #[test]
    fn progress_a_new_term_and_following_begin_the_wait_anew() {
        let applies = |tenth| Some(Sight { applied: Some(tenth / 10), ..IDLE });
        assert_eq!(patience(&mut Watched::new(), applies), None);
        let elected = |tenth| Some(Sight { term: 1 + tenth / 15, ..IDLE });
        assert_eq!(patience(&mut Watched::new(), elected), None);
        assert_eq!(patience(&mut Watched::new(), |tenth| (tenth % 15 != 0).then_some(IDLE)), None);
    }

    #[test]
    fn a_handover_that_hangs_ends_though_the_leader_applies_entries() {
        let hangs = |tenth| Some(Sight { hands_over: true, serves: true, applied: Some(tenth), ..IDLE });
        assert_eq!(patience(&mut Watched::new(), hangs), Some(10));
    }
}
