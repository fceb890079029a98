//! Removing nodes permanently, and recovering a cluster from one of its nodes.
//!
//! A leaving node gets no new replicas. The planner moves its replicas to other nodes, and once
//! nothing needs the node any more the catalog forgets it. Node ids are never reused: an id that was given out but is
//! not a member belongs to a node that has left, and the other nodes reject its connections.
//!
//! A node that is down is replaced without an operator if it has a [successor](Catalog::successor_of) at its address. The
//! catalog does not record that: it follows from the addresses and from who is alive. So older versions apply the same
//! commands, and the roles are reversed if the old data directory returns before its node was forgotten.
//!
//! A partition that the node of a recovered cluster does not hold is empty from then on. It could be marked as lost
//! instead; but then its table could not be scanned, written as a whole or refilled from a copy, and its items would
//! be just as lost. It gets a new group, so that nothing known of the old one - sequence numbers, positions of
//! consumers and triggers - is applied to the new one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Catalog, Outcome, Partition, Placement, Refusal, Shard, Split, placement::choose};
use crate::model::{
    format,
    id::{GroupId, NodeId, TableId},
};

/// Most partitions that [`MemberCommand::Relocate`] moves at the same time: each move copies items.
pub const MOVES_MAX: usize = 8;

/// A command about nodes that leave.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberCommand {
    /// Starts removing a node permanently.
    Leave {
        /// The node.
        node: NodeId,
    },
    /// Moves some replicas from leaving nodes to others. Until format 8.
    Relocate,
    /// Forgets a leaving node that holds no replicas any more.
    Forget {
        /// The node.
        node: NodeId,
    },
    /// Continues with one node alone, as a new cluster.
    Recover {
        /// The new cluster's id.
        cluster_id: String,
        /// The node.
        node: NodeId,
        /// The partitions it holds; all others become empty.
        held: BTreeSet<GroupId>,
        /// For their tables, the newest revision of indexes that they know. The global indexes of these tables are
        /// rebuilt. Since format 8.
        #[serde(default)]
        index_revisions: BTreeMap<TableId, u64>,
    },
}

impl Catalog {
    /// Whether a node was a member and has left.
    pub fn has_left(&self, node: NodeId) -> bool {
        node.0 <= self.last_node && !self.nodes.contains_key(&node)
    }

    /// How many replicas a node holds, with those that it is getting, and those that others are still copying.
    pub fn replicas_on(&self, node: NodeId) -> usize {
        self.partitions.values().filter(|it| it.replicas.contains(&node) || it.is_outgoing(node)).count()
    }

    /// The other members that have the address of a node.
    fn nodes_at_address_of(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        let address = self.nodes.get(&node).map(|member| &member.address);
        let others = self.nodes.values().filter(move |other| other.id != node);
        others.filter(move |other| Some(&other.address) == address).map(|other| other.id)
    }

    /// The live node that has taken the address of a node that is down, as a pod does that has lost its volume. The node
    /// that is down is not expected back, so it is replaced at once.
    ///
    /// Two nodes that hold the same partition have run side by side. If they have one address, then one of them has moved,
    /// and the other may be about to start at a new address, too.
    pub fn successor_of(&self, node: NodeId, is_alive: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        if is_alive(node) {
            return None;
        }
        let shares_partition = |other: NodeId| {
            let mut partitions = self.partitions.values();
            partitions
                .any(|partition| partition.replicas.contains(&node) && partition.replicas.contains(&other))
        };
        self.nodes_at_address_of(node)
            .find(|other| is_alive(*other) && !self.leaving.contains(other) && !shares_partition(*other))
    }

    /// Whether the cluster still counts on another member with the address of `node`: for a replica, or as one of the
    /// catalog's `voters`. Until then, `node` adds nothing to the failures that the cluster survives.
    ///
    /// Liveness plays no part: a predecessor that has only just died still seems alive.
    pub fn awaits_takeover(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        self.nodes_at_address_of(node).any(|predecessor| self.counts_on(predecessor, voters))
    }

    fn counts_on(&self, node: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        voters.contains(&node) || self.replicas_on(node) > 0
    }

    /// Whether a node that has a successor can be removed now, without an operator. `voters`: those of the catalog.
    pub fn may_remove_predecessor(
        &self,
        node: NodeId,
        voters: &BTreeSet<NodeId>,
        absent: &BTreeSet<NodeId>,
    ) -> bool {
        // The removal of an absent node would cancel the one under way.
        let is_removal_under_way = !self.leaving.is_empty();
        // Only an operator may discard the backups in a node's data directory.
        let has_backups = self.archive.home == Some(node) && self.archive.has_own_records();
        absent.contains(&node)
            && !is_removal_under_way
            && !has_backups
            && !self.counts_on(node, voters)
            && self.check_removal(node, absent).is_ok()
    }

    pub(super) fn change_members(
        &mut self,
        command: MemberCommand,
        absent: &BTreeSet<NodeId>,
    ) -> Result<Outcome, Refusal> {
        match command {
            // The operator who has started a successor may come after the automatic removal.
            MemberCommand::Leave { node }
                if self.format >= format::SERVICE && node.0 > 0 && self.has_left(node) => {}
            MemberCommand::Leave { node } => {
                self.check_removal(node, absent)?;
                if let Some(other) = self.leaving.iter().copied().find(|other| *other != node) {
                    // A lost node may replace the leaving one, whose replicas may be waiting for it.
                    if self.check_removal(other, absent).is_ok() && !absent.contains(&node) {
                        let reason = format!("node {other} is leaving: wait until it has left");
                        return Err(Refusal::MayNotLeave(reason));
                    }
                    // The other node stays until it is asked to leave again.
                    self.leaving.remove(&other);
                }
                self.leaving.insert(node);
            }
            MemberCommand::Relocate => self.relocate(absent),
            MemberCommand::Forget { node } => {
                let leads =
                    |partition: &Partition| partition.leader.is_some_and(|(leader, _)| leader == node);
                let is_needed = self.replicas_on(node) > 0 || self.partitions.values().any(leads);
                if is_needed || !self.leaving.remove(&node) {
                    return Err(Refusal::MayNotLeave(format!("node {node} still holds replicas")));
                }
                self.nodes.remove(&node);
                for partition in self.partitions.clone().values().filter(|it| it.lists(node)) {
                    if let Some(partition) = self.partitions.get_mut(&partition.group) {
                        partition.placement.obsolete.remove(&node);
                    }
                }
                self.release_claims(|other| other == node);
            }
            MemberCommand::Recover { cluster_id, node, held, index_revisions } => {
                self.recover(cluster_id, node, &held, index_revisions);
            }
        }
        Ok(Outcome::Done)
    }

    /// Whether the cluster and its partitions keep working without a node. Checked again before each step, because
    /// the absent nodes change.
    pub fn check_removal(&self, node: NodeId, absent: &BTreeSet<NodeId>) -> Result<(), Refusal> {
        let refused = |reason: String| Err(Refusal::MayNotLeave(reason));
        if !self.nodes.contains_key(&node) {
            return Err(Refusal::NoNode(node));
        }
        if self.nodes.len() == 1 {
            return refused(format!("node {node} is the only one: no other could take over its replicas"));
        }
        if self.archive.home == Some(node) && !absent.contains(&node) && self.archive.has_own_records() {
            return refused(format!(
                "the backups are in the data directory of node {node}: first start all nodes with --archive, so that they \
                 move there"
            ));
        }
        let is_present = |other: &&NodeId| **other != node && !absent.contains(other);
        let others: Vec<&NodeId> = self.nodes.keys().filter(is_present).collect();
        if 2 * others.len() < self.nodes.len() {
            let (present, all) = (others.len(), self.nodes.len() - 1);
            return refused(format!(
                "without node {node}, {present} of {all} nodes would be alive, which is no majority: tables could not be \
                 created or changed any more. Start the others first, or add nodes"
            ));
        }
        for partition in self.partitions.values().filter(|it| it.replicas.contains(&node)) {
            let remaining = partition.replicas.iter().filter(|other| **other != node);
            let (count, alive) = (remaining.clone().count(), remaining.filter(is_present).count());
            let has_replacement = others.iter().any(|other| !partition.replicas.contains(other));
            // A group without a majority cannot change its members either.
            let has_leader = 2 * (alive + usize::from(!absent.contains(&node))) > partition.replicas.len();
            let keeps_majority =
                2 * (alive + usize::from(has_replacement)) > count + usize::from(has_replacement);
            if !has_leader || !keeps_majority {
                let table = self.tables.get(&partition.table).map(|table| table.name.as_str());
                return refused(format!(
                    "partition {} of table {} has {alive} other replicas alive, of {count}: it could not be written any \
                     more. Start the nodes that hold them first, or add nodes",
                    partition.group,
                    table.unwrap_or_default()
                ));
            }
        }
        Ok(())
    }

    /// Moves replicas from leaving nodes to others; if there is no other node, the partition has one replica less.
    fn relocate(&mut self, absent: &BTreeSet<NodeId>) {
        let away: BTreeSet<NodeId> = absent.union(&self.leaving).copied().collect();
        let has_leader = |it: &&Partition| it.leader.is_some();
        let candidates = self.partitions.values().filter(has_leader).filter_map(|partition| {
            let leaves = partition.replicas.iter().find(|node| self.leaving.contains(node))?;
            Some((partition.group, *leaves))
        });
        let mut moves: BTreeMap<GroupId, Vec<NodeId>> = BTreeMap::new();
        for (group, leaves) in candidates.take(MOVES_MAX) {
            let Some(partition) = self.partitions.get(&group) else { continue };
            let held = &partition.replicas;
            let stay: Vec<NodeId> = held.iter().copied().filter(|other| *other != leaves).collect();
            let has_replacement =
                self.nodes.keys().any(|other| !away.contains(other) && !held.contains(other));
            let count = stay.len() + usize::from(has_replacement);
            if count > 0 {
                moves.insert(group, choose(&self.nodes, &away, group, stay, count));
            }
        }
        for (group, replicas) in moves {
            if let Some(partition) = self.partitions.get_mut(&group) {
                // The group exists already: a replica without a log does not initialize it, but waits for the log.
                (partition.replicas, partition.initial_members) = (replicas, 0);
            }
        }
    }

    /// Removes the consumers' members and the triggers' claims of nodes that are gone.
    fn release_claims(&mut self, is_gone: impl Fn(NodeId) -> bool) {
        for consumer in self.consumers.values_mut() {
            consumer.members.retain(|_, member| !is_gone(member.node));
        }
        for progress in self.triggers.values_mut().flat_map(|trigger| trigger.shards.values_mut()) {
            progress.node = progress.node.filter(|node| !is_gone(*node));
        }
    }

    fn recover(
        &mut self,
        cluster_id: String,
        me: NodeId,
        held: &BTreeSet<GroupId>,
        index_revisions: BTreeMap<TableId, u64>,
    ) {
        self.cluster_id = cluster_id;
        self.nodes.retain(|node, _| *node == me);
        self.leaving.clear();
        self.release_claims(|_| true);
        let mut affected = BTreeSet::new();
        for (id, revision) in index_revisions {
            affected.insert(id);
            // A partition may have heard of a change that this copy of the catalog lacks, and takes only newer ones.
            if let Some(table) = self.tables.get_mut(&id).filter(|table| table.index_revision < revision) {
                table.index_revision = revision + 1;
            }
        }
        for partition in std::mem::take(&mut self.partitions).values().cloned() {
            let placement = Placement::default();
            let mut partition = Partition { replicas: vec![me], initial_members: 0, placement, ..partition };
            if self.format >= format::RECOVERED_REPORTS {
                partition.leader = partition.leader.map(|_| (me, 0)); // the lost nodes may have known higher terms
            }
            if let Some(Split::Done { voters, is_complete, .. }) = &mut partition.split {
                (*voters, *is_complete) = (vec![me], false); // this node may not have given birth yet
            }
            if !held.contains(&partition.group) {
                affected.insert(partition.table);
                if partition.is_split() {
                    self.forget_parent(partition.table, partition.group);
                    continue;
                }
                partition = self.replace_lost_partition(partition);
            }
            self.partitions.insert(partition.group, partition);
        }
        let of = |table: &TableId| self.tables.get(table).and_then(|table| table.index_of).unwrap_or(*table);
        let affected: BTreeSet<TableId> = affected.iter().map(of).collect();
        for table in affected {
            self.rebuild_indexes(table, None); // they may lack entries, or have some of lost items
        }
        // The old cluster may live on, and still own its folder.
        if !self.archive.is_unused() {
            self.open_folder(self.archive.home.filter(|home| *home == me), "the cluster was recovered");
        }
    }

    /// Replaces a lost partition by an empty one.
    pub(super) fn replace_lost_partition(&mut self, lost: Partition) -> Partition {
        self.note_recovery(lost.table, self.last_ms);
        self.last_group += 1;
        let group = GroupId(self.last_group);
        let forks = self.tables.get(&lost.table).map_or(0, |table| table.fork_count(lost.group));
        if let Some(table) = self.tables.get_mut(&lost.table) {
            for slot in table.partitions.iter_mut().filter(|slot| **slot == lost.group) {
                *slot = group;
            }
            let parent = table.parents.remove(&lost.group);
            table.parents.extend(parent.map(|parent| (group, parent)));
            for stream in &mut table.streams {
                stream.shards.remove(&lost.group);
                stream.skipped.remove(&lost.group);
                if stream.ended_ms.is_some() {
                    // The new partition has no records of a stream that is off.
                    stream.shards.insert(group, Shard { closed: Some(0), trimmed: true, ..Shard::default() });
                }
            }
        }
        Partition {
            group,
            generation: lost.generation + forks + 1,
            initial_members: 1,
            leader: None,
            split: None,
            ..lost
        }
    }
}

#[cfg(test)]
#[path = "membership_test.rs"]
mod tests;

#[cfg(test)]
#[path = "successor_test.rs"]
mod successor_tests;
