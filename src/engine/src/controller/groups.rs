//! Executes what `actions` decides for this node's groups: sleep, wake-ups, membership changes and leadership transfers.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use tokio::{sync::watch, time::Instant};
use watertable_core::{
    catalog::{Catalog, Command, MoveCommand, Partition},
    model::id::{GroupId, NodeId},
};
use watertable_raft::{Group, Status};
use watertable_wire::rpc::wire::peer::{Quiet, message::Body};

use super::{
    actions::{Action, GroupTracker, GroupView, TransferReason},
    handover::Impairments,
    learners,
    voters::MembershipChange,
};
use crate::node::{Node, Replica, is_repair_stuck};

/// While this many groups are awake without work, few more are woken. When a node dies or starts, thousands may lack a
/// leader; all their elections at once would take longer than an election may take, and never end.
const IDLE_AWAKE_MAX: usize = 128;

/// While no node comes or goes and no sleeping group has work, only one tick in this many goes through them.
const QUIET_CHECK_TICKS: u32 = 8;

/// What is remembered between ticks.
#[derive(Default)]
struct GroupController {
    trackers: BTreeMap<GroupId, GroupTracker>,
    /// The nodes that were alive.
    alive: BTreeSet<NodeId>,
    impairments: Impairments,
    catalog: Arc<Catalog>,
    /// Sleeping groups led here that have work: a member is behind, or the members are to change.
    to_wake: BTreeSet<GroupId>,
    /// Whether sleeping groups may be waiting for the next tick to wake them.
    has_spent_budget: bool,
    /// For how many ticks nothing has happened.
    quiet_ticks: u32,
    /// When the last check began that found the catalog up to date.
    catalog_synced_at: watch::Sender<Option<Instant>>,
    /// The requests to the catalog that are under way, by the group that they are for. They may take seconds, so they have
    /// tasks of their own.
    requests: BTreeMap<GroupId, Weak<()>>,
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
        controller.impairments = Impairments::of(&node);
        let awake = node.replicas_where(|replica| !replica.group.is_asleep());
        let asleep = controller.sleeping_groups(&node);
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
            if budget.is_available() && controller.is_misplaced(&node, replica) {
                controller.check(&node, replica, &mut budget).await;
            }
        }
        controller.has_spent_budget = !budget.is_available();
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
    fn sleeping_groups(&mut self, node: &Node) -> Vec<Arc<Replica>> {
        let catalog = node.catalog();
        let alive: BTreeSet<NodeId> =
            catalog.nodes.keys().copied().filter(|other| node.is_alive(*other)).collect();

        let has_work = |replica: &Replica| {
            let Some(partition) = catalog.partitions.get(&replica.group.id()) else { return false };
            let status = replica.group.status();
            let is_lagging = |other: &NodeId| alive.contains(other) && !status.is_caught_up(*other, 0);
            status.voters != partition.replicas.iter().copied().collect()
                || partition.placement.moving.is_some()
                || status.matched.keys().any(is_lagging)
        };
        let is_due =
            |replica: &Replica| replica.group.is_asleep() && replica.is_serving() && has_work(replica);
        for (group, _) in catalog.partitions.changes_since(&self.catalog.partitions) {
            if node.running_replica(*group).is_some_and(|replica| is_due(&replica)) {
                self.to_wake.insert(*group);
            }
        }
        if !alive.is_subset(&self.alive) {
            self.to_wake.extend(node.replicas_where(is_due).iter().map(|replica| replica.group.id()));
        }
        let is_quiet = alive == self.alive && self.to_wake.is_empty() && !self.has_spent_budget;
        self.quiet_ticks = if is_quiet { self.quiet_ticks.wrapping_add(1) } else { 0 };
        (self.catalog, self.alive) = (catalog, alive);
        if self.quiet_ticks > QUIET_CHECK_TICKS && !self.quiet_ticks.is_multiple_of(QUIET_CHECK_TICKS) {
            return Vec::new();
        }
        self.trackers.retain(|group, _| node.running_replica(*group).is_some());
        self.to_wake.retain(|group| node.running_replica(*group).is_some_and(|it| it.group.is_asleep()));
        node.replicas_where(|replica| replica.group.is_asleep())
    }

    /// How many of these groups are awake without work. With a hung disk, a group that was handed over never falls asleep here.
    fn count_idle(&self, awake: &[Arc<Replica>]) -> usize {
        awake
            .iter()
            .filter(|replica| {
                self.impairments.stalled.is_empty() || !replica.group.is_transferring_leadership()
            })
            .filter(|replica| !self.trackers.get(&replica.group.id()).is_some_and(GroupTracker::is_busy))
            .count()
    }

    /// Whether a replica leads although the preferred leader is alive, or this node is impaired, or the replica is damaged.
    fn is_misplaced(&self, node: &Node, replica: &Replica) -> bool {
        let preferred = || self.catalog.partitions.get(&replica.group.id())?.replicas.first().copied();
        let is_better = |preferred| preferred != node.id() && self.alive.contains(&preferred);
        replica.is_serving()
            && (node.is_impaired() || replica.group.is_damaged() || preferred().is_some_and(is_better))
    }

    /// Decides and executes a group's next action.
    async fn check(&mut self, node: &Node, replica: &Replica, budget: &mut WakeBudget) {
        let (group, status) = (&replica.group, replica.group.status());
        let catalog = node.catalog();
        match self.decide(node, &catalog, replica, &status, budget.is_available()) {
            Some(action) => {
                if let Action::TransferLeader { reason, .. } = action
                    && (reason == TransferReason::Rebalance || group.is_asleep())
                {
                    budget.take();
                }
                self.execute(node, &catalog, replica, &status, action).await;
            }
            None if group.is_asleep() => {
                self.trackers.get_mut(&group.id()).into_iter().for_each(GroupTracker::on_asleep)
            }
            None => group.sleep_if_leader_asleep(),
        }
    }

    fn decide(
        &mut self,
        node: &Node,
        catalog: &Catalog,
        replica: &Replica,
        status: &Status,
        may_rebalance: bool,
    ) -> Option<Action> {
        let group = replica.group.id();
        // Until its split is complete, a sealed partition keeps its members.
        let is_sealed = replica.state.borrow().sealed.is_some();
        let partition = catalog
            .partitions
            .get(&group)
            .filter(|it| !is_sealed || it.is_split_complete() || it.placement.is_recovering);
        let peers = node.peers();
        let view = GroupView {
            me: node.id(),
            status,
            replicas: partition.map(|partition| &*partition.replicas),
            has_reported_leader: partition.is_some_and(|partition| partition.leader.is_some()),
            is_moving: partition.is_some_and(|partition| partition.placement.moving.is_some()),
            catalog_synced_at: *self.catalog_synced_at.borrow(),
            impairments: &self.impairments,
            published_index: replica.state.borrow().applied.map(|at| at.index),
            is_transferring: replica.group.is_transferring_leadership(),
            has_failed_on_damage: replica.has_failed_on_damage.swap(false, Ordering::AcqRel)
                && !is_repair_stuck(node),
            may_rebalance,
            is_alive: &|other| peers.is_alive(other),
            is_full: &|other| if other == node.id() { node.log().is_full() } else { peers.is_full(other) },
        };
        replica.is_quorum_disk_full.store(view.is_out_of_space(), Ordering::Release);
        let tracker = self.trackers.entry(group).or_insert_with(|| GroupTracker::new(Instant::now()));
        tracker.next_action(&view, Instant::now())
    }

    async fn execute(
        &mut self,
        node: &Node,
        catalog: &Catalog,
        replica: &Replica,
        status: &Status,
        action: Action,
    ) {
        let group = replica.group.id();
        match action {
            Action::ChangeMembership(MembershipChange::AddLearners(_)) if self.awaits_cut(node, replica) => {
                if let Some(replica) = node.running_replica(group) {
                    self.request(node, group, learners::trim_first_entry(replica));
                }
            }
            Action::ChangeMembership(change) => change_membership(&replica.group, change).await,
            Action::TransferLeader { to, reason } => {
                tracing::info!(group = group.0, to = to.0, ?reason, "transferring leadership");
                replica.group.transfer_leadership(to).await;
            }
            Action::SyncCatalog => {
                let (syncing, synced_at, now) =
                    (node.clone(), self.catalog_synced_at.clone(), Instant::now());
                self.request(node, GroupId::CATALOG, async move {
                    if syncing.catch_up().await.is_ok() {
                        synced_at.send_replace(Some(now));
                    }
                });
            }
            Action::Settle => {
                if let Some(partition) = catalog.partitions.get(&group) {
                    self.request(node, group, settle(node.clone(), replica.group.clone(), partition.clone()));
                }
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

    /// Whether the new learners of a group wait, to get a snapshot.
    fn awaits_cut(&mut self, node: &Node, replica: &Replica) -> bool {
        let Some(tracker) = self.trackers.get_mut(&replica.group.id()) else { return false };
        learners::needs_trim(node, replica)
            && tracker.cut_awaited_since.get_or_insert_with(Instant::now).elapsed() < learners::CUT_TIMEOUT
    }

    /// Starts a request, unless the last one for this group is still under way.
    fn request(&mut self, node: &Node, group: GroupId, request: impl Future<Output = ()> + Send + 'static) {
        self.requests.retain(|_, alive| alive.strong_count() > 0);
        if let Entry::Vacant(entry) = self.requests.entry(group) {
            let alive = Arc::new(());
            entry.insert(Arc::downgrade(&alive));
            node.spawn("group", async move {
                request.await;
                drop(alive);
            });
        }
    }
}

/// Completes a move. Leadership is confirmed after the partition was read from the catalog, so every later leader finds at
/// least this epoch there.
async fn settle(node: Node, member: Group, partition: Partition) {
    // If a new replica has died just now, the planner may want the old one back.
    if partition.replicas.iter().any(|it| partition.is_incoming(*it) && !node.is_alive(*it)) {
        return;
    }
    let Some(committed) = member.confirm_members(&partition.replicas.iter().copied().collect()).await else {
        return;
    };
    let settle = MoveCommand::Settle { group: partition.group, epoch: partition.placement.epoch, committed };
    match node.command(Command::Moves(settle)).await {
        Ok(_) => tracing::info!(group = partition.group.0, "a move is complete"),
        Err(error) => tracing::debug!(%error, "could not complete a move; retrying"),
    }
}

pub(super) async fn change_membership(group: &Group, change: MembershipChange) {
    let id = group.id().0;
    match change {
        MembershipChange::FinishJoint => drop(group.finish_voter_change().await),
        MembershipChange::AddLearners(members) => {
            for member in members {
                if group.add_learner(member).await {
                    tracing::info!(group = id, node = member.0, "added a member as a learner");
                }
            }
        }
        MembershipChange::SetVoters(voters) => {
            tracing::info!(group = id, ?voters, "changing the voters");
            group.set_voters(&voters).await;
        }
        MembershipChange::SwapVoters(voters) => {
            tracing::info!(group = id, ?voters, "changing the voters");
            group.swap_voters(&voters).await;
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
