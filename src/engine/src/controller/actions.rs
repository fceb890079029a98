//! Decides what a group on this node needs: a membership change, a leadership transfer, or sleep. Pure.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;
use watertable_core::model::id::NodeId;
use watertable_raft::{Role, Status};

use super::{
    handover::Impairments,
    voters::{self, MembershipChange},
};

/// A group may sleep after this long without a new entry. Waking it costs as much as one heartbeat.
const SLEEP_DELAY: Duration = Duration::from_millis(400);
/// How long a node leads before it transfers leadership to the preferred leader.
const REBALANCE_DELAY: Duration = Duration::from_secs(5);
/// That delay doubles with each transfer that fails, up to so many times. Each one pauses the group's writes.
const REBALANCE_DOUBLINGS_MAX: u32 = 5;
/// How long a node with a full disk leads before it transfers leadership, if most members have free space. Without a
/// majority that accepts entries nothing can be written, not even the entry that allows the logs to be trimmed.
const DISK_FULL_DELAY: Duration = Duration::from_secs(1);
/// How long a node with a stalled disk or a cut link leads before it transfers leadership.
const HANDOVER_DELAY: Duration = Duration::from_millis(400);

/// A group as this node sees it at one moment.
pub(super) struct GroupView<'a> {
    pub me: NodeId,
    pub status: &'a Status,
    /// The nodes that should have a replica, the preferred leader first; `None` if the group no longer exists.
    pub replicas: Option<&'a [NodeId]>,
    /// Whether a leader has been reported to the catalog.
    pub has_reported_leader: bool,
    /// Whether the catalog waits for this group to confirm its members.
    pub is_moving: bool,
    /// When the last check began that found this node's catalog up to date.
    pub catalog_synced_at: Option<Instant>,
    /// The last applied index that clients can see.
    pub published_index: Option<u64>,
    /// Whether this member is transferring its leadership.
    pub is_transferring: bool,
    /// Whether damage has just made a request fail that only the leader can serve, and the repair may still succeed.
    pub has_failed_on_damage: bool,
    /// Whether the rate limit allows a transfer to the preferred leader.
    pub may_rebalance: bool,
    pub is_alive: &'a dyn Fn(NodeId) -> bool,
    /// Whether a node's disk is full.
    pub is_full: &'a dyn Fn(NodeId) -> bool,
    pub impairments: &'a Impairments,
}

/// What to do for a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    ChangeMembership(MembershipChange),
    /// Bring this node's catalog up to date, so that the members can be changed.
    SyncCatalog,
    /// Tell the catalog that the group has the members that it should have.
    Settle,
    TransferLeader {
        to: NodeId,
        reason: TransferReason,
    },
    /// Stop heartbeats until there is something to do.
    Sleep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransferReason {
    /// This node's disk is full, and the other's is not.
    DiskFull,
    /// This node's disk hangs or is slow, and most others are good.
    DiskStalled,
    /// This node does not reach a member that the other one reaches.
    LinkCut,
    /// This node cannot read some of the group's data, and the other one probably can.
    Damaged,
    /// The other node is the preferred leader.
    Rebalance,
}

/// Decides a group's actions, and holds what that needs to remember between checks.
pub(super) struct GroupTracker {
    /// Since when learners have waited for the first cut of the log.
    pub(super) cut_awaited_since: Option<Instant>,
    last_index: Option<u64>,
    /// Since when the group has been awake without work.
    idle_since: Option<Instant>,
    /// How many consecutive checks have found a new entry.
    busy_checks: u32,
    leader_since: Instant,
    led_term: Option<u64>,
    /// When this member was first seen leading in its term.
    elected_at: Instant,
    /// The transfers to the preferred leader since that was last seen leading.
    failed_rebalances: u32,
}

impl GroupTracker {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            cut_awaited_since: None,
            last_index: None,
            idle_since: None,
            busy_checks: 0,
            leader_since: now,
            led_term: None,
            elected_at: now,
            failed_rebalances: 0,
        }
    }

    /// Resets the idle time, so that the group stays awake long enough to send heartbeats once it is woken.
    pub(crate) fn on_asleep(&mut self) {
        self.idle_since = None;
    }

    /// Whether the group is awake because it is being written to. An election adds only one entry.
    pub(crate) fn is_busy(&self) -> bool {
        self.busy_checks > 2
    }

    fn observe(&mut self, GroupView { status, replicas, .. }: &GroupView<'_>, now: Instant) {
        let has_grown = self.last_index != status.last_index;
        self.busy_checks = if has_grown { self.busy_checks.saturating_add(1) } else { 0 };
        if has_grown {
            (self.last_index, self.idle_since) = (status.last_index, None);
        }
        let led_term = (status.role == Role::Leader).then_some(status.term);
        if self.led_term != led_term {
            (self.led_term, self.leader_since, self.elected_at) = (led_term, now, now);
        }
        if status.leader == replicas.and_then(|replicas| replicas.first().copied()) {
            self.failed_rebalances = 0;
        }
    }

    pub(crate) fn next_action(&mut self, view: &GroupView<'_>, now: Instant) -> Option<Action> {
        self.observe(view, now);
        let GroupView { me, status, .. } = *view;
        let replicas = view.replicas.filter(|_| status.role == Role::Leader)?;
        let wanted: BTreeSet<NodeId> = replicas.iter().copied().collect();
        let (idle_for, leader_for) = (now - *self.idle_since.get_or_insert(now), now - self.leader_since);
        let has_space = |other: NodeId| (view.is_alive)(other) && !(view.is_full)(other);
        let matched = |other: NodeId| status.matched.get(&other).copied().flatten();
        let others = || status.voters.iter().copied().filter(|other| *other != me);
        // This comes first: a move may take hours.
        if (view.is_full)(me)
            && leader_for > DISK_FULL_DELAY
            && 2 * others().filter(|other| has_space(*other)).count() > status.voters.len()
            && let Some(to) = others().find(|other| has_space(*other) && matched(*other) == status.last_index)
        {
            self.leader_since = now;
            return Some(Action::TransferLeader { to, reason: TransferReason::DiskFull });
        }
        if leader_for > HANDOVER_DELAY
            && !view.is_transferring
            && let Some((to, reason)) = view.impairments.successor(me, status, has_space)
        {
            self.leader_since = now;
            return Some(Action::TransferLeader { to, reason });
        }
        if status.damaged.contains(&me)
            && leader_for > HANDOVER_DELAY
            && !view.is_transferring
            && let Some(to) = view.successor_of_damaged_leader()
        {
            self.leader_since = now;
            return Some(Action::TransferLeader { to, reason: TransferReason::Damaged });
        }
        if status.is_joint()
            || status.voters != wanted
            || status.matched.keys().any(|it| !wanted.contains(it))
        {
            let change = voters::next_change(status, &wanted, me, view.is_alive)?;
            // With a catalog that is older than its term, a leader might bring back a member that is being deleted.
            let is_safe =
                change == MembershipChange::FinishJoint || view.catalog_synced_at >= Some(self.elected_at);
            return Some(if is_safe { Action::ChangeMembership(change) } else { Action::SyncCatalog });
        }
        if view.is_moving {
            return Some(Action::Settle);
        }
        let is_out_of_space = view.is_out_of_space();
        if let Some(to) = replicas.first().copied().filter(|preferred| *preferred != me)
            && view.may_rebalance
            && leader_for > REBALANCE_DELAY * (1 << self.failed_rebalances)
            && !is_out_of_space
            && has_space(to)
            && view.impairments.can_lead(to, status)
            && !view.impairments.catching_up.contains(&to)
            && matched(to) >= view.published_index
            && !status.backlogged.contains(&to)
            && !status.damaged.contains(&to)
        {
            self.leader_since = now;
            self.failed_rebalances = REBALANCE_DOUBLINGS_MAX.min(self.failed_rebalances + 1);
            return Some(Action::TransferLeader { to, reason: TransferReason::Rebalance });
        }
        let is_applied = status.applied.map(|applied| applied.index) == status.last_index;
        // A group accepts no writes during a transfer, and would never complete it while asleep.
        let is_settled = view.has_reported_leader && !is_out_of_space && !view.is_transferring;
        // A dead member is no reason to stay awake: the group is woken when its node returns.
        let is_replicated = others().all(|other| status.is_caught_up(other, 0) || !(view.is_alive)(other));
        if !(is_applied && is_replicated) {
            self.idle_since = None; // followers may learn of the commit only from a later heartbeat
            return None;
        }
        if idle_for <= SLEEP_DELAY || !is_settled {
            return None;
        }
        self.idle_since = None;
        Some(Action::Sleep)
    }
}

impl GroupView<'_> {
    /// A voter that can read all its data. If all voters are damaged, they are most likely damaged in different items. So they take
    /// turns for as long as requests fail.
    fn successor_of_damaged_leader(&self) -> Option<NodeId> {
        let voters = || self.status.voters.iter().copied();
        let later = voters().filter(|other| *other > self.me);
        let earlier = voters().filter(|other| *other < self.me);
        let in_turn: Vec<NodeId> = later.chain(earlier).filter(|other| self.may_take_over(*other)).collect();
        let intact = in_turn.iter().find(|other| !self.status.damaged.contains(other));
        intact.or(in_turn.first().filter(|_| self.has_failed_on_damage)).copied()
    }

    /// Whether a voter could lead now.
    fn may_take_over(&self, other: NodeId) -> bool {
        let is_well =
            (self.is_alive)(other) && !(self.is_full)(other) && self.impairments.can_lead(other, self.status);
        // Under load, an entry is always on its way.
        is_well && self.status.is_caught_up(other, 1)
    }

    /// Whether this member leads a group in which full disks leave no majority that accepts entries.
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.status.role == Role::Leader
            && self.status.majorities.iter().any(|voters| {
                let alive = voters.iter().copied().filter(|other| (self.is_alive)(*other));
                let (full, with_space): (Vec<NodeId>, Vec<_>) =
                    alive.partition(|other| (self.is_full)(*other));
                !full.is_empty() && 2 * with_space.len() <= voters.len()
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{at, leader, nodes};

    /// What node 1 sees while all nodes are healthy.
    fn view_of<'a>(status: &'a Status, replicas: &'a [NodeId]) -> GroupView<'a> {
        GroupView {
            me: NodeId(1),
            status,
            replicas: Some(replicas),
            has_reported_leader: true,
            is_moving: false,
            catalog_synced_at: Some(Instant::now() + Duration::from_secs(3600)),
            published_index: status.last_index,
            is_transferring: false,
            has_failed_on_damage: false,
            may_rebalance: true,
            is_alive: &|_| true,
            is_full: &|_| false,
            impairments: Impairments::NONE,
        }
    }

    /// Checks a group every 100 ms for a minute, waking it whenever it sleeps. Returns the first action other than sleep,
    /// or else the first sleep, and after how many checks.
    fn first_action(
        status: &Status,
        replicas: &[u64],
        dead: &[u64],
        full: &[u64],
        change: impl FnOnce(&mut GroupView<'_>),
    ) -> Option<(Action, u64)> {
        let replicas: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
        let (is_alive, is_full) =
            (|node: NodeId| !dead.contains(&node.0), |node: NodeId| full.contains(&node.0));
        let mut view = GroupView { is_alive: &is_alive, is_full: &is_full, ..view_of(status, &replicas) };
        change(&mut view);
        let start = Instant::now();
        let mut tracker = GroupTracker::new(start);
        let mut check = |tenth| tracker.next_action(&view, start + Duration::from_millis(100 * tenth));
        let actions = (0..600).filter_map(|tenth| Some((check(tenth)?, tenth)));
        actions.min_by_key(|(action, tenth)| (*action == Action::Sleep, *tenth))
    }

    #[test]
    fn a_damaged_leader_hands_over_to_an_intact_replica_and_gets_no_leadership_back() {
        let action = |damaged: &[u64], replicas: &[u64]| {
            let status = Status { damaged: nodes(damaged), ..caught_up() };
            first_action(&status, replicas, &[], &[], |_| {}).map(|(action, _)| action)
        };
        let handover = Action::TransferLeader { to: NodeId(3), reason: TransferReason::Damaged };
        assert_eq!(action(&[1, 2], &[1, 2, 3]), Some(handover));
        assert_eq!(action(&[1, 2, 3], &[1, 2, 3]), Some(Action::Sleep));
        assert_eq!(action(&[2], &[2, 1, 3]), Some(Action::Sleep));
    }

    #[test]
    fn a_node_gets_no_leadership_while_it_catches_up_in_other_groups() {
        let status = caught_up();
        let replicas = [2, 1, 3].map(NodeId);
        let action = |catching_up: &[u64]| {
            let impairments = Impairments { catching_up: nodes(catching_up), ..Impairments::default() };
            let view = GroupView { impairments: &impairments, ..view_of(&status, &replicas) };
            let start = Instant::now();
            let mut tracker = GroupTracker::new(start);
            tracker.next_action(&view, start);
            tracker.next_action(&view, start + 2 * REBALANCE_DELAY)
        };
        assert_eq!(
            action(&[3]),
            Some(Action::TransferLeader { to: NodeId(2), reason: TransferReason::Rebalance })
        );
        assert_eq!(action(&[2]), Some(Action::Sleep));
    }

    #[test]
    fn damaged_replicas_lead_in_turn_while_requests_fail() {
        let successor = |me: u64, damaged: &[u64]| {
            let matched = [(1, at(500)), (2, at(500)), (3, at(500))];
            let status = Status { damaged: nodes(damaged), ..leader(&[1, 2, 3], 500, &matched) };
            let view = GroupView { me: NodeId(me), has_failed_on_damage: true, ..view_of(&status, &[]) };
            view.successor_of_damaged_leader().map(|node| node.0)
        };
        assert_eq!([1, 2, 3].map(|me| successor(me, &[1, 2, 3])), [Some(2), Some(3), Some(1)]);
        assert_eq!(successor(1, &[1, 2]), Some(3));
    }

    fn caught_up() -> Status {
        leader(&[1, 2, 3], 500, &[(2, at(500)), (3, at(500))])
    }

    #[test]
    fn an_idle_group_sleeps_once_all_members_have_caught_up() {
        assert_eq!(first_action(&caught_up(), &[1, 2, 3], &[], &[], |_| {}), Some((Action::Sleep, 5)));
        let lagging = leader(&[1, 2, 3], 500, &[(2, at(500)), (3, at(499))]);
        assert_eq!(first_action(&lagging, &[1, 2, 3], &[], &[], |_| {}), None);
        assert_eq!(
            first_action(&lagging, &[1, 2, 3], &[3], &[], |_| {}),
            Some((Action::Sleep, 5)),
            "it is dead"
        );
        assert_eq!(
            first_action(&caught_up(), &[1, 2, 3], &[], &[], |view| view.is_transferring = true),
            None
        );
        assert_eq!(
            first_action(&caught_up(), &[1, 2, 3], &[], &[], |view| view.has_reported_leader = false),
            None
        );
        let mut follower = caught_up();
        follower.role = Role::Follower;
        assert_eq!(first_action(&follower, &[1, 2, 3], &[], &[], |_| {}), None, "that is its leader's task");
    }

    #[test]
    fn a_group_stays_awake_for_heartbeats_after_a_slow_member_has_caught_up() {
        let (lagging, caught_up) = (leader(&[1, 2, 3], 500, &[(2, at(500)), (3, at(499))]), caught_up());
        let (start, replicas) = (Instant::now(), [1, 2, 3].map(NodeId));
        let mut tracker = GroupTracker::new(start);
        let sleeps = (0..100).find(|tenth| {
            let view = view_of(if *tenth < 20 { &lagging } else { &caught_up }, &replicas);
            tracker.next_action(&view, start + Duration::from_millis(100 * tenth)) == Some(Action::Sleep)
        });
        assert_eq!(sleeps, Some(25));
    }

    #[test]
    fn leadership_moves_to_the_preferred_leader() {
        let misplaced = first_action(&caught_up(), &[2, 1, 3], &[], &[], |_| {});
        assert_eq!(
            misplaced,
            Some((Action::TransferLeader { to: NodeId(2), reason: TransferReason::Rebalance }, 51))
        );
        let dead = first_action(&caught_up(), &[2, 1, 3], &[2], &[], |_| {});
        assert_eq!(dead, Some((Action::Sleep, 5)), "a dead node cannot lead");
        let full = first_action(&caught_up(), &[2, 1, 3], &[], &[2], |_| {});
        assert_eq!(full, Some((Action::Sleep, 5)), "nor can one with a full disk");
        let waits = first_action(&caught_up(), &[2, 1, 3], &[], &[], |view| view.may_rebalance = false);
        assert_eq!(waits, Some((Action::Sleep, 5)), "it sleeps while transfers are rate-limited");
    }

    #[test]
    fn transfers_that_fail_get_rarer_until_one_succeeds() {
        let leading = caught_up();
        let following = Status { role: Role::Follower, leader: Some(NodeId(2)), ..caught_up() };
        let replicas = [2, 1, 3].map(NodeId);
        let start = Instant::now();
        let mut tracker = GroupTracker::new(start);
        let transfers = (0..510).filter(|second| {
            let view = view_of(if *second == 500 { &following } else { &leading }, &replicas);
            let action = tracker.next_action(&view, start + Duration::from_secs(*second));
            matches!(action, Some(Action::TransferLeader { .. }))
        });
        assert_eq!(Vec::from_iter(transfers), [6, 17, 38, 79, 160, 321, 482, 507]);
    }

    #[test]
    fn a_member_with_a_backlog_gets_no_leadership_and_keeps_the_group_awake() {
        let applying = Status { backlogged: nodes(&[2]), ..caught_up() };
        assert_eq!(first_action(&applying, &[2, 1, 3], &[], &[], |_| {}), None);
    }

    #[test]
    fn leadership_moves_off_a_full_disk() {
        let full = first_action(&caught_up(), &[1, 2, 3], &[], &[1], |_| {});
        assert_eq!(
            full,
            Some((Action::TransferLeader { to: NodeId(2), reason: TransferReason::DiskFull }, 11))
        );
        assert_eq!(
            first_action(&caught_up(), &[1, 2, 3], &[], &[1, 2], |_| {}),
            None,
            "no majority would have space"
        );
    }

    #[test]
    fn leadership_moves_off_a_full_disk_also_during_a_move() {
        let copying = leader(&[1, 2, 3], 500, &[(2, at(500)), (3, at(500)), (4, None)]);
        let transfer = Action::TransferLeader { to: NodeId(2), reason: TransferReason::DiskFull };
        assert_eq!(first_action(&copying, &[1, 2, 4], &[], &[1], |_| {}), Some((transfer, 11)));
    }

    #[test]
    fn membership_changes_come_before_rebalancing() {
        let alone = leader(&[1], 500, &[]);
        let action = first_action(&alone, &[2, 1, 3], &[], &[], |_| {});
        assert_eq!(
            action,
            Some((Action::ChangeMembership(MembershipChange::AddLearners(nodes(&[2, 3]))), 0))
        );
    }

    #[test]
    fn members_change_only_by_a_catalog_that_is_as_new_as_the_term() {
        let before_the_term = Instant::now() - Duration::from_millis(1);
        for synced_at in [None, Some(before_the_term)] {
            let action =
                first_action(&caught_up(), &[1, 2, 4], &[], &[], |view| view.catalog_synced_at = synced_at);
            assert_eq!(action, Some((Action::SyncCatalog, 0)));
        }
    }

    #[test]
    fn a_move_is_settled_once_no_other_member_is_left() {
        let action = |status| first_action(status, &[1, 2, 3], &[], &[], |view| view.is_moving = true);
        let with_learner = leader(&[1, 2, 3], 500, &[(2, at(500)), (3, at(500)), (4, None)]);
        let removal = Action::ChangeMembership(MembershipChange::RemoveLearner(NodeId(4)));
        let settled = caught_up();
        assert_eq!(
            (action(&with_learner), action(&settled)),
            (Some((removal, 0)), Some((Action::Settle, 0)))
        );
    }

    #[test]
    fn a_group_is_out_of_space_if_full_disks_leave_it_no_majority() {
        let is_out_of_space = |majorities: &[&[u64]], dead: &[u64], full: &[u64]| {
            let mut status = caught_up();
            status.majorities = majorities.iter().map(|voters| nodes(voters)).collect();
            let mut is_out_of_space = false;
            first_action(&status, &[1, 2, 3], dead, full, |view| is_out_of_space = view.is_out_of_space());
            is_out_of_space
        };
        let three: &[&[u64]] = &[&[1, 2, 3]];
        assert!(!is_out_of_space(three, &[], &[1]));
        assert!(is_out_of_space(three, &[], &[1, 2]));
        assert!(is_out_of_space(three, &[3], &[2]), "one has space, and one is dead");
        assert!(!is_out_of_space(three, &[2, 3], &[]), "the cause is dead nodes, not space");
        let joint: &[&[u64]] = &[&[1, 2, 3], &[3, 4, 5]];
        assert!(!is_out_of_space(joint, &[], &[1, 4]));
        assert!(is_out_of_space(joint, &[], &[4, 5]), "of both sets a majority is needed");
    }
}
