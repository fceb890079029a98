//! Moves of replicas between nodes. Since format 9.
//!
//! ```text
//!             Assign                      Settle                      Release
//!   at rest ──────────► moving ─────────────────────► old replicas ─────────────► at rest
//!   (the planner)       the leader changes the voters   are obsolete   their nodes have deleted them
//! ```
//!
//! Invariants:
//! - A replica becomes obsolete only once the group has committed members without it, and every later leader knows so.
//! - A node gets no new replica of a partition while it may still have an obsolete one.
//! - A node that gets a partition back has forgotten its votes and entries. [`Placement::fence`] makes that harmless.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Catalog, Outcome, Partition, Refusal, Split};
use crate::model::{
    format,
    id::{GroupId, NodeId, Position},
};

/// What the catalog knows about the moves of a partition's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// Rises whenever the nodes that should hold the partition change.
    pub epoch: u64,
    /// The move that is under way.
    pub moving: Option<Move>,
    /// The nodes that are to delete their replica, each with the epoch in which it became obsolete.
    pub obsolete: BTreeMap<NodeId, u64>,
    /// A committed entry that is later than all that deleted replicas have acknowledged. A replica whose log ends before
    /// it does not stand for election, votes for no such log, and follows no leader of an earlier term.
    pub fence: Option<Position>,
    /// Whether its one replica is to make itself the only voter, without the majority that it has lost. Since format 10.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_recovering: bool,
}

impl Placement {
    /// Whether the partition has never moved.
    pub(super) fn is_initial(&self) -> bool {
        *self == Self::default()
    }
}

/// A change of a partition's replicas that its leader has not confirmed yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The replicas when it began.
    pub from: Vec<NodeId>,
    /// The nodes that may have a replica, but should have none.
    pub outgoing: BTreeSet<NodeId>,
    /// Why it was last changed.
    pub reason: Reason,
    /// When it began, ms since 1970.
    pub since_ms: u64,
}

/// Why a partition's replicas, or its preferred leader, change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// It has too few replicas.
    Missing,
    /// A node has been down for too long.
    Lost,
    /// A node is being removed.
    Leaving,
    /// The node that was to get a replica is down or full.
    Failed,
    /// A node has a replica that an earlier version has left behind.
    Stray,
    /// Two replicas are in one zone.
    Zone,
    /// One node has more replicas, or leads more partitions, than another.
    Count,
    /// One node stores more bytes than another.
    Size,
    /// One node has more requests than another.
    Load,
}

impl Reason {
    /// Its name in JSON and in the log.
    pub fn name(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Lost => "lost",
            Self::Leaving => "leaving",
            Self::Failed => "failed",
            Self::Stray => "stray",
            Self::Zone => "zone",
            Self::Count => "count",
            Self::Size => "size",
            Self::Load => "load",
        }
    }

    /// Whether the partition is as safe without the change.
    pub fn is_balancing(self) -> bool {
        matches!(self, Self::Zone | Self::Count | Self::Size | Self::Load)
    }
}

/// New replicas for a partition, or a new preferred leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The partition.
    pub group: GroupId,
    /// The replicas that it must still have.
    pub from: Vec<NodeId>,
    /// The new ones, the preferred leader first.
    pub to: Vec<NodeId>,
    /// Why.
    pub reason: Reason,
}

/// A command about moves. What is out of date in one is ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveCommand {
    /// Begins moves, or changes those under way.
    Assign {
        /// The changes.
        assignments: Vec<Assignment>,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// From a partition's leader: the group has exactly the members that it should have.
    Settle {
        /// The partition.
        group: GroupId,
        /// The epoch that the leader knew before it confirmed its leadership.
        epoch: u64,
        /// A committed entry, not before the last change of members.
        committed: Position,
    },
    /// From a node: it has deleted obsolete replicas.
    Release {
        /// The node.
        node: NodeId,
        /// The partitions, each with the epoch in [`Placement::obsolete`].
        groups: BTreeMap<GroupId, u64>,
    },
    /// From a node: it has replicas that the catalog does not list. Before format 9, moved replicas were never deleted.
    ReportStrays {
        /// The node.
        node: NodeId,
        /// The partitions.
        groups: Vec<GroupId>,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// Pauses the planner, or resumes it.
    SetPaused(bool),
    /// Gives up the replicas of a partition that has lost its majority. Since format 10.
    Recover {
        /// The partition.
        group: GroupId,
        /// The epoch that it must still have.
        epoch: u64,
        /// The node whose replica continues alone; absent: an empty partition takes its place.
        survivor: Option<NodeId>,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// The same for a split partition and the descendants that its survivor lacks: for all or none. Since format 16.
    RecoverLineage {
        /// The partitions, and the epochs that they must still have.
        groups: BTreeMap<GroupId, u64>,
        /// The node whose replica continues alone.
        survivor: NodeId,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// From a survivor, before its logs go on: a new [timeline](crate::model::id::Timeline) begins. Since format 17.
    Fork {
        /// The last entry that has survived, in each partition that is recovered.
        last_indexes: BTreeMap<GroupId, u64>,
        /// Now, ms since 1970.
        now_ms: u64,
    },
}

impl Partition {
    /// The [fence](Placement::fence) for a node's replica. A survivor may be behind it, and has nobody to catch up with.
    pub fn fence_for(&self, node: NodeId) -> Option<Position> {
        let is_survivor = self.placement.is_recovering && self.replicas == [node];
        self.placement.fence.filter(|_| !is_survivor)
    }

    /// Whether a node is still getting its replica.
    pub fn is_incoming(&self, node: NodeId) -> bool {
        let moving = self.placement.moving.as_ref();
        moving.is_some_and(|moving| !moving.from.contains(&node)) && self.replicas.contains(&node)
    }

    /// Whether it gets that only for balance. The partition then does not depend on it.
    pub fn is_incoming_for_balance(&self, node: NodeId) -> bool {
        let moving = self.placement.moving.as_ref();
        moving.is_some_and(|moving| moving.reason.is_balancing()) && self.is_incoming(node)
    }

    /// Whether a node should have no replica, but may not delete it yet.
    pub fn is_outgoing(&self, node: NodeId) -> bool {
        self.placement.moving.as_ref().is_some_and(|moving| moving.outgoing.contains(&node))
    }

    /// Whether the catalog knows that a node has a replica, or is to get one.
    pub fn lists(&self, node: NodeId) -> bool {
        self.replicas.contains(&node) || self.is_outgoing(node) || self.placement.obsolete.contains_key(&node)
    }

    /// The nodes that are known to have the partition's data: during a move, those that had it before.
    pub fn holders(&self) -> &[NodeId] {
        self.placement.moving.as_ref().map_or(&self.replicas, |moving| &moving.from)
    }

    /// Begins a move, or a new epoch of the one under way.
    fn begin_move(&mut self, reason: Reason, now_ms: u64) -> &mut Move {
        self.placement.epoch += 1;
        let new =
            || Move { from: self.replicas.clone(), outgoing: BTreeSet::new(), reason, since_ms: now_ms };
        let moving = self.placement.moving.get_or_insert_with(new);
        moving.reason = reason;
        moving
    }
}

impl Catalog {
    pub(super) fn change_moves(
        &mut self,
        command: MoveCommand,
        absent: Option<&BTreeSet<NodeId>>,
    ) -> Result<Outcome, Refusal> {
        match command {
            MoveCommand::Assign { assignments, now_ms } => {
                assignments.into_iter().for_each(|assignment| self.assign(assignment, now_ms));
            }
            MoveCommand::Settle { group, epoch, committed } => {
                let placement = self.partitions.get_mut(&group).map(|partition| &mut partition.placement);
                if let Some(placement) = placement.filter(|placement| placement.epoch == epoch)
                    && let Some(moving) = placement.moving.take()
                {
                    let members = moving.outgoing.into_iter().filter(|node| self.nodes.contains_key(node));
                    placement.obsolete.extend(members.map(|node| (node, epoch)));
                    (placement.fence, placement.is_recovering) = (Some(committed), false);
                }
            }
            MoveCommand::Release { node, groups } => {
                for (group, epoch) in groups {
                    if let Some(partition) = self.partitions.get_mut(&group) {
                        partition.placement.obsolete.retain(|other, since| (*other, *since) != (node, epoch));
                    }
                }
            }
            MoveCommand::ReportStrays { node, groups, now_ms } => {
                for group in groups {
                    if let Some(partition) = self.partitions.get_mut(&group).filter(|it| !it.lists(node)) {
                        partition.begin_move(Reason::Stray, now_ms).outgoing.insert(node);
                    }
                }
            }
            MoveCommand::SetPaused(is_paused) => self.is_planner_paused = is_paused,
            MoveCommand::Recover { group, epoch, survivor, now_ms } => {
                self.recover_partition(self.partition_in_epoch(group, epoch)?, survivor, now_ms, absent);
            }
            MoveCommand::RecoverLineage { groups, survivor, now_ms } => {
                let lost = groups.into_iter().map(|(group, epoch)| self.partition_in_epoch(group, epoch));
                for lost in lost.collect::<Result<Vec<_>, _>>()? {
                    // Those of a global index are gone once it is being rebuilt.
                    if self.partitions.contains_key(&lost.group) {
                        self.recover_partition(lost, Some(survivor), now_ms, absent);
                    }
                }
            }
            MoveCommand::Fork { last_indexes, now_ms } => self.fork(&last_indexes, now_ms),
        }
        Ok(Outcome::Done)
    }

    fn partition_in_epoch(&self, group: GroupId, epoch: u64) -> Result<Partition, Refusal> {
        let unchanged = self.partitions.get(&group).filter(|it| it.placement.epoch == epoch);
        unchanged.cloned().ok_or_else(|| Refusal::Invalid(format!("partition {group} has changed meanwhile")))
    }

    fn recover_partition(
        &mut self,
        lost: Partition,
        survivor: Option<NodeId>,
        now_ms: u64,
        absent: Option<&BTreeSet<NodeId>>,
    ) {
        let table = self.tables.get(&lost.table).and_then(|table| table.index_of).unwrap_or(lost.table);
        let is_counted = table == lost.table && self.format >= format::RESOLVED;
        match (survivor, self.partitions.get_mut(&lost.group)) {
            (Some(survivor), Some(partition)) => {
                let others = self.nodes.keys().filter(|node| **node != survivor && lost.lists(**node));
                let placement = &mut partition.placement;
                placement.epoch += 1;
                placement.obsolete.extend(others.map(|node| (*node, placement.epoch)));
                placement.is_recovering = true;
                placement.moving = Some(Move {
                    from: vec![survivor],
                    outgoing: BTreeSet::new(),
                    reason: Reason::Lost,
                    since_ms: now_ms,
                });
                (partition.replicas, partition.initial_members) = (vec![survivor], 0);
                partition.leader = Some((survivor, 0)); // the lost nodes may have known higher terms
                if let Some(Split::Done { is_complete, .. }) = &mut partition.split
                    && self.format >= format::RECOVERED_SPLITS
                {
                    *is_complete = false; // the survivor may lack the seal
                }
            }
            _ if lost.is_split() => self.forget_parent(lost.table, lost.group),
            _ => {
                if self.format >= format::TIMELINES {
                    self.fork(&[(lost.group, 0)].into(), now_ms);
                }
                self.partitions.remove(&lost.group);
                self.forget_readers(lost.group);
                let new = self.replace_lost_partition(lost);
                let replicas = self.first_replicas(new.group, absent, &mut BTreeMap::new());
                let (initial_members, placement) = (replicas.len(), Placement::default());
                self.partitions.insert(new.group, Partition { replicas, initial_members, placement, ..new });
            }
        }
        if self.tables.get(&table).is_some_and(|table| table.deleted_ms.is_none()) {
            self.rebuild_indexes(table, absent); // they may lack entries, or have some of lost items
        }
        if let Some(table) = self.tables.get_mut(&table).filter(|_| is_counted) {
            table.recoveries += 1;
        }
        self.restart_archiving(table, "a partition was recovered", now_ms);
    }

    fn assign(&mut self, assignment: Assignment, now_ms: u64) {
        let Assignment { group, from, to, reason } = assignment;
        let Some(partition) =
            self.partitions.get_mut(&group).filter(|it| it.replicas == from && !it.placement.is_recovering)
        else {
            return;
        };
        let (old, new): (BTreeSet<_>, BTreeSet<_>) =
            (from.into_iter().collect(), to.iter().copied().collect());
        let may_get_one = |node: &NodeId| {
            self.nodes.contains_key(node)
                && !self.leaving.contains(node)
                && !partition.placement.obsolete.contains_key(node)
        };
        if to.is_empty() || new.len() < to.len() || !new.difference(&old).all(may_get_one) {
            return;
        }
        if old.is_empty() {
            (partition.initial_members, partition.replicas) = (to.len(), to);
            return;
        }
        if partition.leader.is_none() {
            return; // its initial members are still needed
        }
        if new != old {
            let moving = partition.begin_move(reason, now_ms);
            moving.outgoing = &(&moving.outgoing | &old) - &new;
        }
        // The group exists: a replica without a log must wait for it, and not initialize the group again.
        (partition.replicas, partition.initial_members) = (to, 0);
    }
}

#[cfg(test)]
#[path = "moves_test.rs"]
mod tests;
