//! What a group on this node needs: other members, another leader, or sleep. Pure.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;
use watertable_core::model::id::NodeId;

use super::voters::{self, Step};
use crate::raft::{Role, Status};

/// A group may sleep after this time without a new entry. Waking it costs as much as one heartbeat.
const IDLE: Duration = Duration::from_millis(400);
/// A leadership that has been on the wrong node for this time is handed over.
const MISPLACED: Duration = Duration::from_secs(5);
/// A leader whose disk has been full for this time hands over, if most members have room. Without a majority that takes
/// entries nothing can be written there, not even the entry that says where the logs may be trimmed.
const FULL: Duration = Duration::from_secs(1);

/// What is known of a group at one moment.
pub struct Sight<'a> {
    /// This node.
    pub me: NodeId,
    /// The group as its member here knows it.
    pub status: &'a Status,
    /// The nodes that should have a replica, the one that should lead first; `None`: the group no longer exists.
    pub replicas: Option<&'a [NodeId]>,
    /// Whether the catalog knows that it has a leader.
    pub is_led: bool,
    /// The last index applied here that clients can see.
    pub shown_index: Option<u64>,
    /// Whether this member hands over its leadership.
    pub hands_over: bool,
    /// Whether it is this group's turn to move its leadership to the preferred node.
    pub may_move: bool,
    /// Whether a node is alive.
    pub is_alive: &'a dyn Fn(NodeId) -> bool,
    /// Whether the disk of a node is full.
    pub is_full: &'a dyn Fn(NodeId) -> bool,
}

/// What to do for a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Care {
    /// Change its members.
    Members(Step),
    /// Hand over the leadership: the disk here is full, the other node's is not.
    ToRoom(NodeId),
    /// Hand over the leadership to the node that should have it.
    ToPlace(NodeId),
    /// Stop heartbeats until there is something to do.
    Sleep,
}

/// What is remembered of a group between two looks.
pub struct Seen {
    last_index: Option<u64>,
    /// Since when it has been awake without work.
    since: Option<Instant>,
    /// How many looks in a row have found a new entry.
    growing: u32,
    led_since: Instant,
    led: bool,
}

impl Seen {
    pub fn new(now: Instant) -> Self {
        Self { last_index: None, since: None, growing: 0, led_since: now, led: false }
    }

    /// Notes that the group sleeps. Once it is woken, it stays awake for long enough to send heartbeats.
    pub fn sleeps(&mut self) {
        self.since = None;
    }

    /// Whether the group is awake because it is written to. An election adds only one entry.
    pub fn is_busy(&self) -> bool {
        self.growing > 2
    }

    /// What the group needs now.
    pub fn care(&mut self, sight: &Sight<'_>, now: Instant) -> Option<Care> {
        let Sight { me, status, .. } = *sight;
        let leads = status.role == Role::Leader;
        let has_grown = self.last_index != status.last_index;
        self.growing = if has_grown { self.growing.saturating_add(1) } else { 0 };
        if has_grown {
            (self.last_index, self.since) = (status.last_index, None);
        }
        if self.led != leads {
            (self.led, self.led_since) = (leads, now);
        }
        let replicas = sight.replicas.filter(|_| leads)?;
        let wanted: BTreeSet<NodeId> = replicas.iter().copied().collect();
        if status.is_joint() || status.voters != wanted {
            return voters::towards(status, &wanted, me, sight.is_alive).map(Care::Members);
        }
        let (idle, led) = (now - *self.since.get_or_insert(now), now - self.led_since);
        let has_room = |other: NodeId| (sight.is_alive)(other) && !(sight.is_full)(other);
        let is_level = |other: NodeId| status.matched.get(&other).copied().flatten() == status.last_index;
        let others = || wanted.iter().copied().filter(|other| *other != me);
        if (sight.is_full)(me)
            && led > FULL
            && 2 * others().filter(|other| has_room(*other)).count() > wanted.len()
            && let Some(heir) = others().find(|other| has_room(*other) && is_level(*other))
        {
            self.led_since = now;
            return Some(Care::ToRoom(heir));
        }
        let is_cramped = sight.is_cramped();
        let preferred = replicas.first().copied().filter(|preferred| *preferred != me);
        if let Some(preferred) = preferred
            && sight.may_move
            && led > MISPLACED
            && !is_cramped
            && has_room(preferred)
            && status.matched.get(&preferred).copied().flatten() >= sight.shown_index
        {
            self.led_since = now;
            return Some(Care::ToPlace(preferred));
        }
        let is_applied = status.applied.map(|applied| applied.index) == status.last_index;
        // A group that is handing over takes no writes until another member leads. Asleep, it would not get there.
        let is_settled = sight.is_led && !is_cramped && !sight.hands_over;
        // A dead member is no reason to stay awake: the group is woken when its node returns.
        let all_level = others().all(|other| is_level(other) || !(sight.is_alive)(other));
        if !(is_applied && all_level) {
            self.since = None; // followers may learn of the commit only from a heartbeat after that
            return None;
        }
        if idle <= IDLE || !is_settled {
            return None;
        }
        self.since = None;
        Some(Care::Sleep)
    }
}

impl Sight<'_> {
    /// Whether this member leads a group that full disks leave without a majority that takes entries.
    pub fn is_cramped(&self) -> bool {
        self.status.role == Role::Leader
            && self.status.majorities.iter().any(|voters| {
                let (full, with_room): (Vec<NodeId>, Vec<_>) = voters
                    .iter()
                    .copied()
                    .filter(|other| (self.is_alive)(*other))
                    .partition(|other| (self.is_full)(*other));
                !full.is_empty() && 2 * with_room.len() <= voters.len()
            })
    }
}

#[cfg(test)]
pub mod sample {
    //! Groups to decide on.

    use super::*;
    use watertable_core::model::id::Position;

    pub fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// A follower that has the log up to here.
    pub fn at(index: u64) -> Option<u64> {
        Some(index)
    }

    /// A group as its leader, node 1, knows it; all is applied.
    pub fn leader(voters: &[u64], last_index: u64, matched: &[(u64, Option<u64>)]) -> Status {
        Status {
            role: Role::Leader,
            term: 3,
            saved_term: 3,
            leader: Some(NodeId(1)),
            last_index: Some(last_index),
            applied: Some(Position { term: 3, index: last_index }),
            voters: nodes(voters),
            majorities: vec![nodes(voters)],
            matched: matched.iter().map(|(node, at)| (NodeId(*node), *at)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sample::{at, leader, nodes};

    /// What node 1 sees while all nodes are well.
    fn sight_of<'a>(status: &'a Status, replicas: &'a [NodeId]) -> Sight<'a> {
        Sight {
            me: NodeId(1),
            status,
            replicas: Some(replicas),
            is_led: true,
            shown_index: status.last_index,
            hands_over: false,
            may_move: true,
            is_alive: &|_| true,
            is_full: &|_| false,
        }
    }

    /// Looks at a group every 100 ms for a minute, waking it whenever it sleeps. Returns the first care other than sleep,
    /// or else the first sleep, and after how many looks.
    fn first_care(
        status: &Status,
        replicas: &[u64],
        (dead, full): (&[u64], &[u64]),
        change: impl FnOnce(&mut Sight<'_>),
    ) -> Option<(Care, u64)> {
        let replicas: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
        let (is_alive, is_full) =
            (|node: NodeId| !dead.contains(&node.0), |node: NodeId| full.contains(&node.0));
        let mut sight = Sight { is_alive: &is_alive, is_full: &is_full, ..sight_of(status, &replicas) };
        change(&mut sight);
        let begin = Instant::now();
        let mut seen = Seen::new(begin);
        let mut look = |tenth| seen.care(&sight, begin + Duration::from_millis(100 * tenth));
        let cares = (0..600).filter_map(|tenth| Some((look(tenth)?, tenth)));
        cares.min_by_key(|(care, tenth)| (*care == Care::Sleep, *tenth))
    }

    fn level() -> Status {
        leader(&[1, 2, 3], 500, &[(2, at(500)), (3, at(500))])
    }

    #[test]
    fn an_idle_group_sleeps_once_all_have_everything() {
        assert_eq!(first_care(&level(), &[1, 2, 3], (&[], &[]), |_| {}), Some((Care::Sleep, 5)));
        let behind = leader(&[1, 2, 3], 500, &[(2, at(500)), (3, at(499))]);
        assert_eq!(first_care(&behind, &[1, 2, 3], (&[], &[]), |_| {}), None);
        assert_eq!(
            first_care(&behind, &[1, 2, 3], (&[3], &[]), |_| {}),
            Some((Care::Sleep, 5)),
            "it is dead"
        );
        assert_eq!(first_care(&level(), &[1, 2, 3], (&[], &[]), |sight| sight.hands_over = true), None);
        assert_eq!(first_care(&level(), &[1, 2, 3], (&[], &[]), |sight| sight.is_led = false), None);
        let mut follower = level();
        follower.role = Role::Follower;
        assert_eq!(first_care(&follower, &[1, 2, 3], (&[], &[]), |_| {}), None, "that is its leader's task");
    }

    #[test]
    fn a_group_stays_awake_for_heartbeats_after_a_slow_member_has_caught_up() {
        let (behind, level) = (leader(&[1, 2, 3], 500, &[(2, at(500)), (3, at(499))]), level());
        let (begin, replicas) = (Instant::now(), [1, 2, 3].map(NodeId));
        let mut seen = Seen::new(begin);
        let sleeps = (0..100).find(|tenth| {
            let sight = sight_of(if *tenth < 20 { &behind } else { &level }, &replicas);
            seen.care(&sight, begin + Duration::from_millis(100 * tenth)) == Some(Care::Sleep)
        });
        assert_eq!(sleeps, Some(25));
    }

    #[test]
    fn a_leadership_goes_to_where_it_belongs() {
        let misplaced = first_care(&level(), &[2, 1, 3], (&[], &[]), |_| {});
        assert_eq!(misplaced, Some((Care::ToPlace(NodeId(2)), 51)));
        let dead = first_care(&level(), &[2, 1, 3], (&[2], &[]), |_| {});
        assert_eq!(dead, Some((Care::Sleep, 5)), "a dead node cannot lead");
        let full = first_care(&level(), &[2, 1, 3], (&[], &[2]), |_| {});
        assert_eq!(full, Some((Care::Sleep, 5)), "nor can one without room");
        let waits = first_care(&level(), &[2, 1, 3], (&[], &[]), |sight| sight.may_move = false);
        assert_eq!(waits, Some((Care::Sleep, 5)), "it sleeps until it is its turn");
    }

    #[test]
    fn a_leader_with_a_full_disk_hands_over_to_one_with_room() {
        let full = first_care(&level(), &[1, 2, 3], (&[], &[1]), |_| {});
        assert_eq!(full, Some((Care::ToRoom(NodeId(2)), 11)));
        assert_eq!(
            first_care(&level(), &[1, 2, 3], (&[], &[1, 2]), |_| {}),
            None,
            "no majority would have room"
        );
    }

    #[test]
    fn members_come_before_all_else() {
        let alone = leader(&[1], 500, &[]);
        let care = first_care(&alone, &[2, 1, 3], (&[], &[]), |_| {});
        assert_eq!(care, Some((Care::Members(Step::Teach(nodes(&[2, 3]))), 0)));
    }

    #[test]
    fn a_group_is_cramped_if_full_disks_leave_it_no_majority() {
        let is_cramped = |majorities: &[&[u64]], dead: &[u64], full: &[u64]| {
            let mut status = level();
            status.majorities = majorities.iter().map(|voters| nodes(voters)).collect();
            let mut is_cramped = false;
            first_care(&status, &[1, 2, 3], (dead, full), |sight| is_cramped = sight.is_cramped());
            is_cramped
        };
        let three: &[&[u64]] = &[&[1, 2, 3]];
        assert!(!is_cramped(three, &[], &[1]));
        assert!(is_cramped(three, &[], &[1, 2]));
        assert!(is_cramped(three, &[3], &[2]), "one has room, and one is dead");
        assert!(!is_cramped(three, &[2, 3], &[]), "that is for the dead, and room would not help");
        let joint: &[&[u64]] = &[&[1, 2, 3], &[3, 4, 5]];
        assert!(!is_cramped(joint, &[], &[1, 4]));
        assert!(is_cramped(joint, &[], &[4, 5]), "of both sets a majority is needed");
    }
}
