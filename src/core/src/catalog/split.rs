//! Splits of partitions. Since format 10.
//!
//! ```text
//!            Request               the leader's report             Complete                 Retire
//!   whole ──────────► requested ───────────────────────► done ──────────────► complete ────────────► gone
//!   (an operator,     the leader waits for a moment       the children         the parent is only
//!    the planner)     without locks, and seals its log    replace the parent   a log of closed shards
//! ```
//!
//! No group ever changes its range: the children are new groups, on the nodes of the parent.
//!
//! Invariants:
//! - Until a split is complete, the parent's members and log stay as they are: a node that crashes may have to give birth
//!   to the children again. The children neither feed global indexes nor split.
//! - A parent retires after its own parent. So the ancestors of a partition that still exist are an unbroken line.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Catalog, Outcome, Partition, Placement, Reason, Refusal, Shard, ShardKey, Table, TableStatus};
use crate::{
    model::{
        HashRange, TableName, format,
        id::{GroupId, NodeId, TableId},
        limits::CALL_RETENTION_MS,
    },
    stream::{CLOCK_OFFSET_MS_MAX, Eras, Rollover},
};

/// How far the split of a partition is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Split {
    /// Its leader is to seal it.
    Requested {
        /// The first hash of each child but the first.
        cuts: Vec<u64>,
        /// Why; absent: an operator has asked for it.
        reason: Option<Reason>,
    },
    /// Its children have replaced it.
    Done {
        /// The children, in the order of their ranges.
        children: Vec<GroupId>,
        /// Their first voters.
        voters: Vec<NodeId>,
        /// When it was sealed, ms since 1970.
        sealed_ms: u64,
        /// Whether a majority of each child's replicas is durable, and the global indexes have all changes of the parent.
        is_complete: bool,
    },
}

/// The seal of a partition, as its leader reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedSeal {
    /// The first hash of each child but the first.
    pub cuts: Vec<u64>,
    /// When it was sealed, ms since 1970.
    pub sealed_ms: u64,
    /// If a shard was open: its stream, and where the children continue it.
    pub shard: Option<(u64, Rollover)>,
}

/// A command about splits. What is out of date in one is ignored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitCommand {
    /// Asks the leaders of partitions to split them.
    Request {
        /// The cuts of each partition.
        cuts: BTreeMap<GroupId, Vec<u64>>,
        /// Why; absent: an operator has asked for it.
        reason: Option<Reason>,
    },
    /// From a parent's leader: the children no longer depend on it.
    Complete(GroupId),
    /// Forgets parents that nothing needs any more.
    Retire {
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// Turns automatic splits and the rollover of shards on or off.
    SetAutomatic(bool),
}

impl Partition {
    /// Its children; none unless it is split.
    pub fn children(&self) -> &[GroupId] {
        match &self.split {
            Some(Split::Done { children, .. }) => children,
            Some(Split::Requested { .. }) | None => &[],
        }
    }

    /// Whether its children have replaced it.
    pub fn is_split(&self) -> bool {
        matches!(self.split, Some(Split::Done { .. }))
    }

    /// Whether it is split, and its children no longer depend on it.
    pub fn is_split_complete(&self) -> bool {
        matches!(self.split, Some(Split::Done { is_complete: true, .. }))
    }

    /// Whether a split is requested and not complete.
    pub fn is_splitting(&self) -> bool {
        self.split.is_some() && !self.is_split_complete()
    }

    /// Whether it was split so recently that clients may repeat calls that it has executed.
    pub fn has_recent_calls(&self, now_ms: u64) -> bool {
        let span_ms = CALL_RETENTION_MS + CLOCK_OFFSET_MS_MAX;
        matches!(self.split, Some(Split::Done { sealed_ms, .. }) if now_ms < sealed_ms + span_ms)
    }
}

impl Table {
    /// The ancestors of a partition that have not retired, its parent first.
    pub fn ancestors(&self, group: GroupId) -> impl Iterator<Item = GroupId> {
        std::iter::successors(self.parents.get(&group), |parent| self.parents.get(parent)).copied()
    }

    /// Whether an ancestor of a partition still has records that come before the partition's own.
    pub fn has_older_records(&self, group: GroupId) -> bool {
        self.oldest_kept_ancestor(group).is_some()
    }

    /// Whether an ancestor of a partition keeps expired records for triggers or consumers.
    pub fn has_older_held_records(&self, group: GroupId) -> bool {
        self.streams.iter().any(|stream| {
            let has_parent = stream.shards.get(&group).is_some_and(|shard| shard.parent.is_some());
            let is_held = |ancestor| stream.shards.get(&ancestor).is_some_and(|shard| shard.is_held);
            has_parent && self.ancestors(group).any(is_held)
        })
    }

    /// The oldest of the ancestors that [have older records](Self::has_older_records).
    pub fn oldest_kept_ancestor(&self, group: GroupId) -> Option<GroupId> {
        let is_kept = |ancestor: &GroupId| {
            self.streams.iter().any(|stream| {
                stream.shards.get(&group).is_some_and(|shard| shard.parent.is_some())
                    && stream.shards.get(ancestor).is_some_and(|shard| !shard.trimmed)
            })
        };
        self.ancestors(group).filter(is_kept).last()
    }

    /// The partitions that were split and have not retired.
    pub fn split_partitions(&self) -> BTreeSet<GroupId> {
        self.parents.values().copied().collect()
    }

    /// Its partitions, and those that were split.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.partitions.iter().copied().chain(self.split_partitions())
    }
}

impl Catalog {
    /// The parent of a partition, unless it has none or that has retired.
    pub fn parent_of(&self, partition: &Partition) -> Option<&Partition> {
        self.partitions.get(self.tables.get(&partition.table)?.parents.get(&partition.group)?)
    }

    /// Whether a partition's own birth is not complete yet.
    pub fn depends_on_parent(&self, partition: &Partition) -> bool {
        self.parent_of(partition).is_some_and(|parent| !parent.is_split_complete())
    }

    /// The cuts of a partition that was split.
    pub fn cuts_of(&self, parent: &Partition) -> Vec<u64> {
        let children = parent.children().iter().skip(1).filter_map(|child| self.partitions.get(child));
        children.map(|child| child.range.first).collect()
    }

    /// A table and those of its global indexes.
    pub fn with_index_tables<'a>(&'a self, table: &'a Table) -> impl Iterator<Item = &'a Table> {
        let indexes =
            table.indexes.keys().filter_map(|name| self.tables.get(&self.index_table(table, name)?));
        [table].into_iter().chain(indexes)
    }

    /// The cuts that grow a table and its global indexes to `count` partitions each; without a count, that halve every
    /// partition.
    pub fn cuts_for(
        &self,
        name: &TableName,
        count: Option<u32>,
    ) -> Result<BTreeMap<GroupId, Vec<u64>>, Refusal> {
        let table = self.table(name).ok_or_else(|| Refusal::NoTable(name.clone()))?;
        let busy = |verb: &str| Err(Refusal::TableBusy { name: name.clone(), verb: verb.to_owned() });
        let partitions_of = |table: &Table| -> Vec<&Partition> {
            table.partitions.iter().filter_map(|group| self.partitions.get(group)).collect()
        };
        if self.status(table) == TableStatus::Creating {
            return busy("created");
        }
        if self.with_index_tables(table).flat_map(partitions_of).any(|partition| partition.split.is_some()) {
            return busy("split");
        }
        let present = table.partitions.len();
        if let Some(count) = count.filter(|count| (*count as usize) < present) {
            let why = format!(
                "table {name} has {present} partitions, and cannot get {count}: they are never merged"
            );
            return Err(Refusal::Invalid(why));
        }
        let tables: Vec<_> = self.with_index_tables(table).map(partitions_of).collect();
        let added =
            |them: &Vec<_>| count.map_or(them.len(), |count| (count as usize).saturating_sub(them.len()));
        self.check_room(tables.iter().map(added).sum())?;
        let mut cuts = BTreeMap::new();
        for partitions in tables {
            let ranges: Vec<HashRange> = partitions.iter().map(|partition| partition.range).collect();
            let pieces = count.map_or_else(|| vec![2; ranges.len()], |count| share_out(&ranges, count));
            for (partition, pieces) in partitions.into_iter().zip(pieces).filter(|(_, pieces)| *pieces > 1) {
                let (group, hashes) = (partition.group, partition.range.width());
                let why =
                    || format!("partition {group} has too few hashes ({hashes}) to be split in {pieces}");
                cuts.insert(group, partition.range.even_cuts(pieces).ok_or_else(|| Refusal::Invalid(why()))?);
            }
        }
        Ok(cuts)
    }

    pub(super) fn change_splits(&mut self, command: SplitCommand) -> Outcome {
        match command {
            SplitCommand::Request { cuts, reason } => {
                for (group, cuts) in cuts {
                    let may_split = |it: &&mut Partition| it.split.is_none() && it.range.cut(&cuts).is_some();
                    if let Some(partition) = self.partitions.get_mut(&group).filter(may_split) {
                        partition.split = Some(Split::Requested { cuts, reason });
                    }
                }
            }
            SplitCommand::Complete(group) => {
                let split = self.partitions.get_mut(&group).and_then(|partition| partition.split.as_mut());
                if let Some(Split::Done { is_complete, .. }) = split {
                    *is_complete = true;
                }
            }
            SplitCommand::Retire { now_ms } => {
                for (table, group) in self.retirements(now_ms) {
                    self.forget_parent(table, group);
                }
            }
            SplitCommand::SetAutomatic(is_on) => self.splits_automatically = is_on,
        }
        Outcome::Done
    }

    /// Replaces a sealed partition by its children. `newest_stream_ms`: the newest stream that had a shard in it.
    pub(super) fn add_children(&mut self, group: GroupId, seal: ReportedSeal, newest_stream_ms: u64) {
        let Some(parent) = self.partitions.get(&group).filter(|it| !it.is_split()).cloned() else { return };
        let (Some(ranges), Some(table)) = (parent.range.cut(&seal.cuts), self.tables.get_mut(&parent.table))
        else {
            return;
        };
        // The parent's leader has applied the seal first, so it can lead the children soonest.
        let leader = parent.leader.map(|(leader, _)| leader);
        let mut voters = parent.holders().to_vec();
        voters.sort_by_key(|node| Some(*node) != leader);
        let mut children = Vec::new();
        for range in ranges {
            self.last_group += 1;
            let child = Partition {
                group: GroupId(self.last_group),
                range,
                generation: parent.generation + table.fork_count(group),
                replicas: voters.clone(),
                initial_members: 0,
                leader: leader.map(|leader| (leader, 0)),
                placement: Placement::default(),
                format: self.format,
                split: None,
                ..parent
            };
            children.push(child.group);
            table.parents.insert(child.group, group);
            self.partitions.insert(child.group, child);
        }
        table.replace_partition(group, &children);
        table.continue_streams(group, &children, seal.shard, newest_stream_ms);
        self.archive_children(parent.table, group, &children);
        if let Some(parent) = self.partitions.get_mut(&group) {
            parent.split =
                Some(Split::Done { children, voters, sealed_ms: seal.sealed_ms, is_complete: false });
        }
    }

    /// The parents that nothing needs any more, with their tables.
    pub fn retirements(&self, now_ms: u64) -> Vec<(TableId, GroupId)> {
        let parents = self.tables.values().flat_map(|table| {
            let oldest =
                table.split_partitions().into_iter().filter(|group| !table.parents.contains_key(group));
            oldest.filter_map(move |group| Some((table, self.partitions.get(&group)?)))
        });
        let is_due = |(table, parent): &(&Table, &Partition)| {
            let is_needed = |shard: ShardKey, known: &Shard| {
                !known.trimmed || known.is_held || self.has_reader(table.id, shard)
            };
            let has_needed_shard = table.streams.iter().any(|stream| {
                let key = ShardKey { stream_ms: stream.stream_ms, group: parent.group };
                stream.shards.get(&parent.group).is_some_and(|shard| is_needed(key, shard))
            });
            parent.is_split_complete() && !parent.has_recent_calls(now_ms) && !has_needed_shard
        };
        parents.filter(is_due).map(|(table, parent)| (table.id, parent.group)).collect()
    }

    /// Whether a descendant of a split partition is down or is being recovered. A replica that has missed the split may then have the
    /// last copy of its items.
    pub fn may_be_recovered(&self, parent: GroupId, dead: &BTreeSet<NodeId>) -> bool {
        let children = self.partitions.get(&parent).into_iter().flat_map(Partition::children);
        children.filter_map(|group| self.partitions.get(group)).any(|child| {
            let is_down =
                2 * child.holders().iter().filter(|it| dead.contains(it)).count() >= child.holders().len();
            is_down || child.placement.is_recovering || self.may_be_recovered(child.group, dead)
        })
    }

    /// Whether a trigger or a consumer has not finished a shard. Only the shard's log can tell it that it has lost records.
    fn has_reader(&self, table: TableId, shard: ShardKey) -> bool {
        let mut triggers = self.triggers.values().filter(|trigger| trigger.table == table);
        let mut consumers = self.consumers.iter().filter(|((of, _), _)| *of == table).map(|(_, it)| it);
        triggers.any(|it| it.streams.contains(shard.stream_ms) && !it.is_done(shard))
            || consumers.any(|it| it.streams.contains(shard.stream_ms) && !it.is_done(shard))
    }

    /// Forgets a partition that was split, with its shards.
    pub(super) fn forget_parent(&mut self, id: TableId, group: GroupId) {
        self.partitions.remove(&group);
        let Some(table) = self.tables.get_mut(&id) else { return };
        for trigger in self.triggers.values_mut().filter(|trigger| trigger.table == id) {
            trigger.hand_over_copies(table);
        }
        match table.parents.remove(&group) {
            Some(older) => table.parents.values_mut().filter(|it| **it == group).for_each(|it| *it = older),
            None => table.parents.retain(|_, parent| *parent != group),
        }
        for stream in &mut table.streams {
            let shard = stream.shards.remove(&group).filter(|_| self.format >= format::GAPS);
            stream.retired.extend(shard.map(|shard| (group, Shard { rollovers: Vec::new(), ..shard })));
            stream.skipped.remove(&group);
        }
        self.forget_readers(group);
    }

    /// Forgets where triggers and consumers were in the shards of a partition that is gone.
    pub(super) fn forget_readers(&mut self, group: GroupId) {
        for trigger in self.triggers.values_mut() {
            trigger.shards.retain(|shard, _| shard.group != group);
        }
        for consumer in self.consumers.values_mut() {
            consumer.shards.retain(|shard, _| shard.group != group);
        }
    }
}

impl Table {
    fn replace_partition(&mut self, parent: GroupId, children: &[GroupId]) {
        if let Some(at) = self.partitions.iter().position(|group| *group == parent) {
            self.partitions.splice(at..=at, children.iter().copied());
        }
        let of_indexes = self.indexes.values_mut().map(|index| &mut index.missing);
        let of_vector_indexes = self.vector_indexes.values_mut().map(|index| &mut index.missing);
        for missing in of_indexes.chain(of_vector_indexes) {
            if missing.remove(&parent) {
                missing.extend(children);
            }
        }
    }

    /// Gives the children a shard in the stream that was open. They open those of newer streams themselves.
    fn continue_streams(
        &mut self,
        parent: GroupId,
        children: &[GroupId],
        open: Option<(u64, Rollover)>,
        newest_stream_ms: u64,
    ) {
        for stream in &mut self.streams {
            match open.filter(|(stream_ms, _)| *stream_ms == stream.stream_ms) {
                Some((_, first)) => {
                    let parent = stream.spans(parent).pop().map(|span| span.id);
                    let eras = Eras::inherited(first.era, first.index);
                    let shard = Shard {
                        opened: first.index,
                        rollovers: vec![first],
                        parent,
                        eras,
                        ..Shard::default()
                    };
                    stream.shards.extend(children.iter().map(|child| (*child, shard.clone())));
                }
                None if stream.stream_ms <= newest_stream_ms => stream.skipped.extend(children),
                None => {}
            }
        }
    }
}

/// Into how many pieces each range is cut, so that there are `count` in all and the widest is as narrow as it can be.
fn share_out(ranges: &[HashRange], count: u32) -> Vec<u32> {
    let mut pieces = vec![1; ranges.len()];
    let mut widest: BTreeSet<(u128, usize)> = ranges.iter().map(HashRange::width).zip(0..).collect();
    for _ in ranges.len()..count as usize {
        let Some((_, at)) = widest.pop_last() else { break };
        pieces[at] += 1;
        widest.insert((ranges[at].width() / u128::from(pieces[at]), at));
    }
    pieces
}

#[cfg(test)]
#[path = "split_test.rs"]
mod tests;
