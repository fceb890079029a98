//! Cares for this node's groups: lets them sleep, wakes them, changes their members and hands over leaderships, as
//! `care` decides.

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
    care::{Care, Seen, Sight},
    voters::Step,
};
use crate::{
    node::{Node, Replica},
    raft::{Group, Status},
};

/// While this many groups are awake without work, few more are woken. When a node dies or starts, thousands may lack a
/// leader; all their elections at once would take longer than an election may take, and never end.
const RESTLESS_MAX: usize = 128;

/// While all groups sleep, no node comes or goes, and the catalog stays as it is, groups are checked at one look in so many.
const SLEEPERS_LOOKS: u32 = 8;

/// What is remembered between two looks.
#[derive(Default)]
struct Looks {
    seen: BTreeMap<GroupId, Seen>,
    /// The nodes that were alive.
    alive: BTreeSet<NodeId>,
    catalog: Arc<Catalog>,
    /// Sleeping groups led here that have work: a member is behind, or the members are to change.
    due: BTreeSet<GroupId>,
    /// For how many looks nothing has happened.
    calm: u32,
}

/// Checks this node's groups every few heartbeats until the node stops.
pub(super) async fn run(node: Node, heartbeat: Duration) {
    let mut liveness = node.peers().liveness();
    let mut ticks = tokio::time::interval(heartbeat * 5 / 2);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut looks = Looks::default();
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            changed = liveness.changed() => if changed.is_err() { return },
        }
        let awake = node.replicas_that(|replica| !replica.group.is_asleep());
        let asleep = looks.sleepers(&node, !awake.is_empty());
        let mut turns = Turns::beside(looks.restless(&awake));
        // Leaders first. A group that a request needs does not wait for its turn (`Node::replica`).
        for Replica { group, .. } in asleep.iter().map(|replica| &**replica) {
            let may_elect = || turns.are_left() && has_majority(&group.status(), &node);
            if (looks.due.contains(&group.id()) || (group.lacks_leader() && may_elect())) && turns.take() {
                looks.due.remove(&group.id());
                group.wake();
            }
        }
        for replica in &awake {
            looks.look(&node, replica, &mut turns).await;
        }
        for replica in &asleep {
            if turns.are_left() && looks.is_misplaced(node.id(), replica) {
                looks.look(&node, replica, &mut turns).await;
            }
        }
    }
}

/// How many groups one look may still wake, or hand over to their preferred leaders.
struct Turns(usize);

impl Turns {
    /// At least one, so that groups that cannot come to rest hold up no others for ever.
    fn beside(restless: usize) -> Self {
        Self((RESTLESS_MAX.saturating_sub(restless) / 2).max(1))
    }

    fn are_left(&self) -> bool {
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

impl Looks {
    /// The sleeping groups, if it is time to check them. Notes those that get work because a node has come back or the catalog
    /// has changed.
    fn sleepers(&mut self, node: &Node, are_some_awake: bool) -> Vec<Arc<Replica>> {
        let catalog = node.catalog();
        let alive: BTreeSet<NodeId> =
            catalog.nodes.keys().copied().filter(|other| node.is_alive(*other)).collect();
        let is_same = self.catalog.partitions.is_same(&catalog.partitions);
        self.calm =
            if is_same && alive == self.alive && !are_some_awake { self.calm.wrapping_add(1) } else { 0 };
        if self.calm > SLEEPERS_LOOKS && !self.calm.is_multiple_of(SLEEPERS_LOOKS) {
            return Vec::new();
        }
        let asleep = node.replicas_that(|replica| replica.group.is_asleep());
        if !is_same || !alive.is_subset(&self.alive) {
            let has_work = |replica: &&Arc<Replica>| {
                let Some(partition) = catalog.partitions.get(&replica.group.id()) else { return false };
                let status = replica.group.status();
                let is_behind =
                    |(other, at): (&NodeId, &Option<u64>)| alive.contains(other) && *at != status.last_index;
                status.voters != partition.replicas.iter().copied().collect()
                    || status.matched.iter().any(is_behind)
            };
            let led = asleep.iter().filter(|replica| replica.serves());
            self.due = led.filter(has_work).map(|replica| replica.group.id()).collect();
        }
        if !is_same {
            self.seen.retain(|group, _| node.running(*group).is_some());
        }
        (self.catalog, self.alive) = (catalog, alive);
        asleep
    }

    /// How many of these groups are awake without work.
    fn restless(&self, awake: &[Arc<Replica>]) -> usize {
        awake.iter().filter(|replica| !self.seen.get(&replica.group.id()).is_some_and(Seen::is_busy)).count()
    }

    /// Whether a replica leads in place of one that is alive.
    fn is_misplaced(&self, me: NodeId, replica: &Replica) -> bool {
        let preferred = || self.catalog.partitions.get(&replica.group.id())?.replicas.first().copied();
        replica.serves()
            && preferred().is_some_and(|preferred| preferred != me && self.alive.contains(&preferred))
    }

    /// Gives a group what it needs.
    async fn look(&mut self, node: &Node, replica: &Replica, turns: &mut Turns) {
        let (group, status) = (&replica.group, replica.group.status());
        let seen = self.seen.entry(group.id()).or_insert_with(|| Seen::new(Instant::now()));
        match care(node, replica, (&status, turns.are_left()), seen) {
            Some(care) => {
                if matches!(care, Care::ToPlace(_)) {
                    turns.take();
                }
                give(node, replica, &status, care).await;
            }
            None if group.is_asleep() => seen.sleeps(),
            None => group.sleep_if_told(),
        }
    }
}

/// What a group needs now.
fn care(
    node: &Node,
    replica: &Replica,
    (status, may_move): (&Status, bool),
    seen: &mut Seen,
) -> Option<Care> {
    let group = replica.group.id();
    let (catalog, now) = (node.catalog(), Instant::now());
    let partition = catalog.partitions.get(&group);
    let peers = node.peers();
    let sight = Sight {
        me: node.id(),
        status,
        replicas: partition.map(|partition| &*partition.replicas),
        is_led: partition.is_some_and(|partition| partition.leader.is_some()),
        shown_index: replica.published.borrow().applied.map(|at| at.index),
        hands_over: replica.group.is_handing_over(),
        may_move,
        is_alive: &|other| peers.is_alive(other),
        is_full: &|other| if other == node.id() { node.log().is_full() } else { peers.is_full(other) },
    };
    replica.is_cramped.store(sight.is_cramped(), Ordering::Release);
    seen.care(&sight, now)
}

/// Carries out a decision.
async fn give(node: &Node, replica: &Replica, status: &Status, care: Care) {
    let group = replica.group.id();
    match care {
        Care::Members(step) => change(&replica.group, step).await,
        Care::ToRoom(heir) => {
            tracing::info!(group = group.0, to = heir.0, "transferring leadership: the disk is full");
            replica.group.transfer(heir).await;
        }
        Care::ToPlace(heir) => {
            tracing::info!(
                group = group.0,
                to = heir.0,
                "transferring leadership to the preferred leader of the group"
            );
            replica.group.transfer(heir).await;
        }
        Care::Sleep => {
            // The followers stop waiting for heartbeats once they have the last entry.
            let Some(index) = status.last_index else { return };
            for member in status.voters.iter().filter(|member| **member != node.id()) {
                node.peers().notify(*member, group, Body::Quiet(Quiet { term: status.term, index }));
            }
            replica.group.sleep();
        }
    }
}

/// Changes the members of a group.
pub(super) async fn change(group: &Group, step: Step) {
    let id = group.id().0;
    match step {
        Step::Finish => drop(group.finish_voters().await),
        Step::Teach(members) => {
            for member in members {
                tracing::info!(group = id, node = member.0, "adding a member as a learner");
                group.add_learner(member).await;
            }
        }
        Step::Vote(voters) => {
            tracing::info!(group = id, ?voters, "changing the voters");
            group.set_voters(&voters).await;
        }
        Step::Dismiss(member) => drop(group.remove_learner(member).await),
        Step::HandOver(heir) => group.transfer(heir).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_groups_are_restless_the_fewer_are_woken_but_never_none() {
        let turns = |restless| {
            let mut turns = Turns::beside(restless);
            std::iter::from_fn(|| turns.take().then_some(())).count()
        };
        assert_eq!([0, 100, 127, 4000].map(turns), [64, 14, 1, 1]);
    }
}
