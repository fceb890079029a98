//! Forks of a table's history. Since format 17.
//!
//! A recovery continues a partition's log from the last entry that has survived. The lost replicas may have had later
//! entries, and readers may have positions among them. Other changes get the same indexes now, so such a reader would skip
//! them. The catalog therefore keeps where each log was forked.
//!
//! - A [`Timeline`] names the history between two forks. Every token with a position says in which timeline it was issued.
//! - A sequence number has no room for a timeline. Instead, its generation rises at each fork of its partition.
//! - The positions that the catalog keeps itself are moved back to the fork.
//! - Nobody knows how far a named consumer had come, so each is told of the recovery in the shards that were open at the fork.
//!
//! Disks that are put back from snapshots make no fork: [eras](crate::stream::Eras) reveal that to the positions outside the cluster,
//! and the positions inside go back with the disks. But if the snapshots are of different ages, the catalog may be newer than a
//! log. A leader that finds readers beyond the end of its log therefore reports a fork before it logs anything.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Catalog, ConsumerShard, LeaderReport, ShardKey, ShardPosition, ShardProgress, Table, Trouble, WentBack,
};
use crate::{
    delivery::LaneProgress,
    model::{
        format,
        id::{GroupId, TableId, Timeline},
    },
    stream::{Cursor, Fate},
};

/// The problem of a trigger whose position was lost.
const TRIGGER_TROUBLE: &str = "a recovery has lost changes that the trigger had passed already: it continues with the first \
                               change after the recovery";

/// A recovery, as the readers of one table see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The timeline that begins here. It is about the time of the recovery, ms since 1970, and not a count: a second
    /// recovery may lose the catalog's entry of the first.
    pub timeline: Timeline,
    /// The last entry that has survived, in each partition that was recovered. The survivor's own entries that it could not
    /// commit as a leader do not count: they come after the fork.
    pub last_indexes: BTreeMap<GroupId, u64>,
    /// The newest group id that the surviving catalog had given out. Higher ids may be given out a second time.
    pub last_group: u64,
}

impl Table {
    /// The current timeline.
    pub fn timeline(&self) -> Timeline {
        self.forks.last().map_or(Timeline::FIRST, |fork| fork.timeline)
    }

    /// The last surviving entry at each fork of a partition, oldest fork first.
    pub(super) fn fork_indexes(&self, group: GroupId) -> impl Iterator<Item = u64> {
        self.forks.iter().filter_map(move |fork| fork.last_indexes.get(&group).copied())
    }

    /// How often a partition was forked.
    pub(super) fn fork_count(&self, group: GroupId) -> u32 {
        u32::try_from(self.fork_indexes(group).count()).expect("recoveries are rare")
    }

    /// Whether a position that was issued in a timeline lies in a part of the history that a recovery has lost.
    pub fn has_lost(&self, issued_in: Timeline, shard: ShardKey, position: &ShardPosition) -> bool {
        let is_known = issued_in.is_first() || self.forks.iter().any(|fork| fork.timeline == issued_in);
        if !is_known {
            return true;
        }
        let mut later_forks = self.forks.iter().filter(|fork| fork.timeline > issued_in);
        later_forks.any(|fork| match fork.last_indexes.get(&shard.group) {
            Some(last_index) => self.is_beyond(*last_index, shard, position),
            None => shard.group.0 > fork.last_group,
        })
    }

    /// Whether a reader at a position has passed an entry after `last_index`.
    fn is_beyond(&self, last_index: u64, shard: ShardKey, position: &ShardPosition) -> bool {
        if !position.is_done() {
            return position.cursor() > Some(Cursor::after_entry(last_index));
        }
        let known = self.stream(shard.stream_ms).and_then(|stream| stream.shards.get(&shard.group));
        known.is_some_and(|known| known.closed.is_none_or(|closed| closed > last_index))
    }

    /// Begins a new timeline.
    pub(super) fn add_fork(&mut self, last_indexes: BTreeMap<GroupId, u64>, last_group: u64, now_ms: u64) {
        let timeline = Timeline(now_ms.max(self.timeline().0 + 1));
        self.forks.push(Fork { timeline, last_indexes, last_group });
    }
}

impl Catalog {
    /// Whether a trigger or a consumer has a position beyond the last entry of a log, in the shard that is open there. Only a log
    /// that has gone back can say yes.
    pub fn has_readers_beyond(&self, table: TableId, open: ShardKey, last_index: u64) -> bool {
        if self.is_forked_at(open.group, last_index) {
            return false;
        }
        let triggers = self.triggers.values().filter(|trigger| trigger.table == table);
        let of_triggers =
            triggers.filter_map(|trigger| trigger.shards.get(&open)).map(ShardProgress::furthest);
        let consumers = self.consumers.iter().filter(|((of, _), _)| *of == table);
        let of_consumers =
            consumers.filter_map(|(_, consumer)| Some(consumer.shards.get(&open)?.position.clone()));
        of_triggers
            .chain(of_consumers)
            .any(|position| position.is_done() || position.cursor() > Some(Cursor::after_entry(last_index)))
    }

    fn is_forked_at(&self, group: GroupId, last_index: u64) -> bool {
        let table = self.partitions.get(&group).and_then(|partition| self.tables.get(&partition.table));
        table.is_some_and(|table| table.fork_indexes(group).last() == Some(last_index))
    }

    /// The fork that a report asks for, unless it is noted. A leader repeats the report until it sees the fork.
    pub(super) fn fork_due(&self, report: &LeaderReport) -> Option<WentBack> {
        report.lineage.went_back.filter(|went_back| !self.is_forked_at(report.group, went_back.last_index))
    }

    /// Whether a report is of a history that the catalog does not know. Terms go back with a log, so the report counts although
    /// the catalog has heard of a higher one. The catalog knows the era of a leader that was merely deposed.
    pub(super) fn has_diverged(&self, report: &LeaderReport) -> bool {
        let table =
            self.partitions.get(&report.group).and_then(|partition| self.tables.get(&partition.table));
        let shard = table.and_then(|table| table.stream(report.newest_stream_ms)?.shards.get(&report.group));
        let newest = report.lineage.eras.mark(u64::MAX);
        let is_unknown = shard.is_some_and(|it| !it.trimmed && it.known_eras().fate(newest) != Fate::Kept);
        is_unknown || self.fork_due(report).is_some()
    }

    /// Forks the logs of some partitions after their last surviving entries.
    pub(super) fn fork(&mut self, last_indexes: &BTreeMap<GroupId, u64>, now_ms: u64) {
        let mut by_table: BTreeMap<TableId, BTreeMap<GroupId, u64>> = BTreeMap::new();
        for (group, last_index) in last_indexes {
            if let Some(partition) = self.partitions.get(group) {
                by_table.entry(partition.table).or_default().insert(*group, *last_index);
            }
        }
        for (id, last_indexes) in by_table {
            let Some(table) = self.tables.get_mut(&id) else { continue };
            let is_repeated = table.forks.last().is_some_and(|fork| fork.last_indexes == last_indexes);
            if is_repeated || table.streams.is_empty() {
                continue;
            }
            table.add_fork(last_indexes.clone(), self.last_group, now_ms);
            self.move_readers_back(id, &last_indexes, now_ms);
            self.note_recovery(id, now_ms);
        }
    }

    /// Gives the triggers of a table a loss. Their latest checkpoints were lost with the changes, so nobody knows what their
    /// functions have got.
    pub(super) fn note_recovery(&mut self, id: TableId, now_ms: u64) {
        if self.format >= format::HISTORIES {
            let triggers = self.triggers.values_mut().filter(|trigger| trigger.table == id);
            triggers.for_each(|trigger| trigger.recovered_ms = Some(now_ms));
        }
    }

    /// Moves the triggers and consumers of a table back to the forks, wherever the catalog has them beyond one.
    fn move_readers_back(&mut self, id: TableId, last_indexes: &BTreeMap<GroupId, u64>, now_ms: u64) {
        let table = &self.tables[&id];
        let passed_fork = |shard: &ShardKey, position: &ShardPosition| {
            let last_index = *last_indexes.get(&shard.group)?;
            table.is_beyond(last_index, *shard, position).then(|| Cursor::after_entry(last_index))
        };
        for trigger in self.triggers.values_mut().filter(|trigger| trigger.table == id) {
            for (shard, progress) in &mut trigger.shards {
                if let Some(fork) = passed_fork(shard, &progress.furthest()) {
                    progress.move_back(fork, now_ms);
                }
            }
        }
        let keys: Vec<_> = self.consumers.keys().filter(|(table, _)| *table == id).cloned().collect();
        for key in keys {
            let Some(consumer) = self.consumers.get_mut(&key) else { continue };
            for (shard, state) in &mut consumer.shards {
                if let Some(fork) = passed_fork(shard, &state.position) {
                    state.move_back(fork);
                } else if let Some(last_index) = last_indexes.get(&shard.group) {
                    // The consumer may have passed the fork, too: its later checkpoints were lost with the changes.
                    let may_have_lost = table.is_beyond(*last_index, *shard, &ShardPosition::Done);
                    if may_have_lost {
                        state.recovered_at = Some(Cursor::after_entry(*last_index));
                    }
                }
            }
        }
    }
}

impl ShardProgress {
    /// The position of the lane that has come furthest.
    fn furthest(&self) -> ShardPosition {
        if self.is_done {
            return ShardPosition::Done;
        }
        ShardPosition::At(self.lanes.iter().filter_map(|lane| lane.next).max())
    }

    fn move_back(&mut self, fork: Cursor, now_ms: u64) {
        // The higher epoch outranks the checkpoint in the log.
        self.epoch += 1;
        let next = if self.is_done { Some(fork) } else { self.cursor().min(Some(fork)) };
        self.lanes = vec![LaneProgress::at(next)];
        self.is_done = false;
        self.trouble = Some(Trouble::new(TRIGGER_TROUBLE.to_owned(), now_ms));
    }
}

impl ConsumerShard {
    fn move_back(&mut self, fork: Cursor) {
        // With the higher epoch, the reports of the present owner are ignored.
        self.epoch += 1;
        self.gap_at = Some(fork);
        self.recovered_at = Some(fork);
        self.position = match self.position.clone() {
            ShardPosition::At(_) | ShardPosition::Done => ShardPosition::At(Some(fork)),
            ShardPosition::Copying { after, .. } | ShardPosition::DoneCopying { after } => {
                ShardPosition::Copying { after, next: Some(fork) }
            }
        };
    }

    /// Whether the next batch must tell that a recovery has lost changes which the consumer had passed.
    pub fn owes_fork_gap(&self) -> bool {
        self.has_not_passed(self.gap_at)
    }

    /// Whether the next batch must tell of a recovery.
    pub fn owes_recovery_notice(&self) -> bool {
        self.has_not_passed(self.recovered_at)
    }

    fn has_not_passed(&self, place: Option<Cursor>) -> bool {
        !self.position.is_done() && place.is_some() && self.position.cursor() <= place
    }
}

#[cfg(test)]
#[path = "timeline_test.rs"]
mod tests;
