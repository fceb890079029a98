//! Executes what `planner` decides for this node's groups: sleep, wake-ups, membership changes and leadership transfers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::time::Instant;
use watertable_core::{
    catalog::Catalog,
    model::id::{GroupId, NodeId},
};
use watertable_wire::rpc::wire::peer::{Quiet, message::Body};

use super::{
    planner::{Action, GroupPlanner, GroupView, TransferReason},
    voters::MembershipChange,
};
use crate::{
    node::{Node, Replica},
    raft::{Group, Status},
};

/// While this many groups are awake without work, few more are woken. When a node dies or starts, thousands may lack a
/// leader; all their elections at once would take longer than an election may take, and never end.
const IDLE_AWAKE_MAX: usize = 128;

/// While all groups sleep, no node comes or goes, and the catalog stays as it is, only one tick in this many checks them.
const QUIET_CHECK_TICKS: u32 = 8;

/// What is remembered between ticks.
#[derive(Default)]
struct GroupController {
    planners: BTreeMap<GroupId, GroupPlanner>,
    /// The nodes that were alive.
    alive: BTreeSet<NodeId>,
    catalog: Arc<Catalog>,
    /// Sleeping groups led here that have work: a member is behind, or the members are to change.
    to_wake: BTreeSet<GroupId>,
    /// For how many ticks nothing has happened.
    quiet_ticks: u32,
}

/// Checks this node's groups every few heartbeats until the node stops.
pub(super) async fn run(node: Node, heartbeat: Duration) {
    let mut liveness = node.peers().liveness();
    let mut ticks = tokio::time::interval(heartbeat * 5 / 2);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut controller = GroupController::default();
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            changed = liveness.changed() => if changed.is_err() { return },
        }
        let awake = node.replicas_where(|replica| !replica.group.is_asleep());
        let asleep = controller.sleeping_groups(&node, !awake.is_empty());
        let mut budget = WakeBudget::new(controller.count_idle(&awake));
        // Leaders first. A group that a request needs bypasses the budget (`Node::replica`).
        for Replica { group, .. } in asleep.iter().map(|replica| &**replica) {
            let may_elect = || budget.is_available() && has_majority(&group.status(), &node);
            if (controller.to_wake.contains(&group.id()) || (group.lacks_leader() && may_elect()))
                && budget.take()
            {
                controller.to_wake.remove(&group.id());
                group.wake();
            }
        }
        for replica in &awake {
            controller.check(&node, replica, &mut budget).await;
        }
        for replica in &asleep {
            if budget.is_available() && controller.is_misplaced(node.id(), replica) {
                controller.check(&node, replica, &mut budget).await;
            }
        }
    }
}

/// How many groups one tick may still wake, or transfer to their preferred leaders.
struct WakeBudget(usize);

impl WakeBudget {
    /// At least one, so that groups that never settle do not block the others forever.
    fn new(idle_groups: usize) -> Self {
        Self((IDLE_AWAKE_MAX.saturating_sub(idle_groups) / 2).max(1))
    }

    fn is_available(&self) -> bool {
        self.0 > 0
    }

    fn take(&mut self) -> bool {
        self.0.checked_sub(1).map(|left| self.0 = left).is_some()
    }
}

/// Whether enough voters are alive to elect a leader.
fn has_majority(status: &Status, node: &Node) -> bool {
    let alive = |voters: &BTreeSet<NodeId>| voters.iter().filter(|voter| node.is_alive(**voter)).count();
    status.majorities.iter().all(|voters| 2 * alive(voters) > voters.len())
}

impl GroupController {
    /// The sleeping groups, if it is time to check them. Notes those that get work because a node has come back or the catalog
    /// has changed.
    fn sleeping_groups(&mut self, node: &Node, are_some_awake: bool) -> Vec<Arc<Replica>> {
        let catalog = node.catalog();
        let alive: BTreeSet<NodeId> =
            catalog.nodes.keys().copied().filter(|other| node.is_alive(*other)).collect();
        let is_same = self.catalog.partitions.is_same(&catalog.partitions);
        self.quiet_ticks = if is_same && alive == self.alive && !are_some_awake {
            self.quiet_ticks.wrapping_add(1)
        } else {
            0
        };
        if self.quiet_ticks > QUIET_CHECK_TICKS && !self.quiet_ticks.is_multiple_of(QUIET_CHECK_TICKS) {
            return Vec::new();
        }
        let asleep = node.replicas_where(|replica| replica.group.is_asleep());
        if !is_same || !alive.is_subset(&self.alive) {
            let has_work = |replica: &&Arc<Replica>| {
                let Some(partition) = catalog.partitions.get(&replica.group.id()) else { return false };
                let status = replica.group.status();
                let is_lagging =
                    |(other, at): (&NodeId, &Option<u64>)| alive.contains(other) && *at != status.last_index;
                status.voters != partition.replicas.iter().copied().collect()
                    || status.matched.iter().any(is_lagging)
            };
            let led = asleep.iter().filter(|replica| replica.is_serving());
            self.to_wake = led.filter(has_work).map(|replica| replica.group.id()).collect();
        }
        if !is_same {
            self.planners.retain(|group, _| node.running_replica(*group).is_some());
        }
        (self.catalog, self.alive) = (catalog, alive);
        asleep
    }

    /// How many of these groups are awake without work.
    fn count_idle(&self, awake: &[Arc<Replica>]) -> usize {
        awake
            .iter()
            .filter(|replica| !self.planners.get(&replica.group.id()).is_some_and(GroupPlanner::is_busy))
            .count()
    }

    /// Whether a replica leads although the preferred leader is alive.
    fn is_misplaced(&self, me: NodeId, replica: &Replica) -> bool {
        let preferred = || self.catalog.partitions.get(&replica.group.id())?.replicas.first().copied();
        replica.is_serving()
            && preferred().is_some_and(|preferred| preferred != me && self.alive.contains(&preferred))
    }

    /// Plans and executes a group's next action.
    async fn check(&mut self, node: &Node, replica: &Replica, budget: &mut WakeBudget) {
        let (group, status) = (&replica.group, replica.group.status());
        let planner = self.planners.entry(group.id()).or_insert_with(|| GroupPlanner::new(Instant::now()));
        match plan(node, replica, &status, budget.is_available(), planner) {
            Some(action) => {
                if matches!(action, Action::TransferLeader { reason: TransferReason::Rebalance, .. }) {
                    budget.take();
                }
                execute(node, replica, &status, action).await;
            }
            None if group.is_asleep() => planner.on_asleep(),
            None => group.sleep_if_leader_asleep(),
        }
    }
}

fn plan(
    node: &Node,
    replica: &Replica,
    status: &Status,
    may_rebalance: bool,
    planner: &mut GroupPlanner,
) -> Option<Action> {
    let group = replica.group.id();
    let (catalog, now) = (node.catalog(), Instant::now());
    let partition = catalog.partitions.get(&group);
    let peers = node.peers();
    let view = GroupView {
        me: node.id(),
        status,
        replicas: partition.map(|partition| &*partition.replicas),
        has_reported_leader: partition.is_some_and(|partition| partition.leader.is_some()),
        published_index: replica.state.borrow().applied.map(|at| at.index),
        is_transferring: replica.group.is_transferring_leadership(),
        may_rebalance,
        is_alive: &|other| peers.is_alive(other),
        is_full: &|other| if other == node.id() { node.log().is_full() } else { peers.is_full(other) },
    };
    replica.is_quorum_disk_full.store(view.is_out_of_space(), Ordering::Release);
    planner.next_action(&view, now)
}

async fn execute(node: &Node, replica: &Replica, status: &Status, action: Action) {
    let group = replica.group.id();
    match action {
        Action::ChangeMembership(change) => change_membership(&replica.group, change).await,
        Action::TransferLeader { to, reason } => {
            tracing::info!(group = group.0, to = to.0, ?reason, "transferring leadership");
            replica.group.transfer_leadership(to).await;
        }
        Action::Sleep => {
            // The followers stop waiting for heartbeats once they have the last entry.
            let Some(index) = status.last_index else { return };
            for member in status.voters.iter().filter(|member| **member != node.id()) {
                node.peers().notify(*member, group, Body::Quiet(Quiet { term: status.term, index }));
            }
            replica.group.sleep();
        }
    }
}

pub(super) async fn change_membership(group: &Group, change: MembershipChange) {
    let id = group.id().0;
    match change {
        MembershipChange::FinishJoint => drop(group.finish_voter_change().await),
        MembershipChange::AddLearners(members) => {
            for member in members {
                tracing::info!(group = id, node = member.0, "adding a member as a learner");
                group.add_learner(member).await;
            }
        }
        MembershipChange::SetVoters(voters) => {
            tracing::info!(group = id, ?voters, "changing the voters");
            group.set_voters(&voters).await;
        }
        MembershipChange::RemoveLearner(member) => drop(group.remove_learner(member).await),
        MembershipChange::TransferLeader(successor) => group.transfer_leadership(successor).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wake_budget_shrinks_with_idle_groups_but_never_to_zero() {
        let budget = |idle_groups| {
            let mut budget = WakeBudget::new(idle_groups);
            std::iter::from_fn(|| budget.take().then_some(())).count()
        };
        assert_eq!([0, 100, 127, 4000].map(budget), [64, 14, 1, 1]);
    }
}
