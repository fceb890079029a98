//! The streams of tables: turning them on and off, what leaders report of their shards, and when they are removed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Catalog, LeaderReport, Map, Outcome, Refusal, ShardKey, Streams, Table, WentBack};
use crate::{
    model::{
        StreamViewType, TableName, format,
        id::{GroupId, TableId},
    },
    stream::{Cursor, Eras, Numbering, Rollover, ShardId},
};

/// A stream of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    /// When it was requested, ms since 1970. Unique within the table; written as text, it is the stream's label.
    pub stream_ms: u64,
    /// What its records show.
    pub view_type: StreamViewType,
    /// When it was turned off, ms since 1970.
    pub ended_ms: Option<u64>,
    /// Its shards, by partition, as far as reported.
    pub shards: BTreeMap<GroupId, Shard>,
    /// The partitions that have no shard in it, because it had ended when they came from a split. Since format 10.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub skipped: BTreeSet<GroupId>,
    /// Its shards in partitions that have retired, for readers that resume there. They are fewer than the table's partitions.
    /// Since format 12.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retired: BTreeMap<GroupId, Shard>,
}

/// The end time of a discarded stream. No other stream has it.
const DISCARDED_MS: u64 = 0;
/// If a stream's end is further in the future than this, it was set by a wrong clock. Milliseconds.
const AHEAD_MS_MAX: u64 = 60_000;

impl Stream {
    /// A stream that no partition has opened yet.
    pub fn new(stream_ms: u64, view_type: StreamViewType) -> Self {
        Self {
            stream_ms,
            view_type,
            ended_ms: None,
            shards: BTreeMap::new(),
            skipped: BTreeSet::new(),
            retired: BTreeMap::new(),
        }
    }

    /// The shards that clients see in a partition's log, oldest first.
    pub fn spans(&self, group: GroupId) -> Vec<ShardSpan> {
        let Some(shard) = self.shards.get(&group) else { return Vec::new() };
        // The child of a split begins with a rollover.
        let first =
            Rollover { index: shard.opened, created_ms: self.stream_ms, era: shard.eras.at(shard.opened) };
        let first = shard.rollovers.first().is_none_or(|next| next.index > shard.opened).then_some(first);
        let (mut spans, mut parent) = (Vec::<ShardSpan>::new(), shard.parent);
        for Rollover { index, created_ms, .. } in first.into_iter().chain(shard.rollovers.iter().copied()) {
            spans.last_mut().into_iter().for_each(|before| before.closed = Some(index));
            let (id, is_listed) = (ShardId { created_ms, group }, index >= shard.listed_from);
            spans.push(ShardSpan {
                id,
                opened: index,
                closed: shard.closed,
                parent: parent.replace(id),
                is_listed,
            });
        }
        spans
    }

    /// Makes the last shard of a split partition the parent of its children's. A split that a recovery repeats may end another
    /// shard than it did at first.
    fn link_children(&mut self, parent: GroupId, children: &[GroupId]) {
        let Some(last) = self.spans(parent).pop() else { return };
        for child in children {
            if let Some(shard) = self.shards.get_mut(child) {
                shard.parent = Some(last.id);
            }
        }
    }

    /// Whether its records are discarded.
    pub fn is_discarded(&self) -> bool {
        self.ended_ms == Some(DISCARDED_MS)
    }

    /// Whether registered readers can still read some of its expired shards.
    pub fn is_held(&self) -> bool {
        self.shards.values().any(|shard| shard.is_held)
    }

    /// Whether it is discarded, or ended longer ago than its records are kept, and no registered reader holds it.
    pub fn has_outlived(&self, retention_ms: u64, now_ms: u64) -> bool {
        let outlived = |ms| now_ms.saturating_sub(ms) > retention_ms || ms > now_ms + AHEAD_MS_MAX;
        (self.is_discarded() || self.ended_ms.is_some_and(outlived)) && !self.is_held()
    }
}

/// Whether the versions that wrote a format numbered records as 0.1 did.
fn has_former_numbers(format: u8) -> bool {
    format < format::INDEXES
}

/// The status of a stream. Derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamStatus {
    /// Some partition has not opened its shard yet.
    Enabling,
    /// On.
    Enabled,
    /// Some partition has not closed its shard yet.
    Disabling,
    /// Off.
    Disabled,
}

/// A shard as clients see it: a partition's part of a stream, up to the next rollover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardSpan {
    /// Its id.
    pub id: ShardId,
    /// Its records come after this index.
    pub opened: u64,
    /// They come before this one.
    pub closed: Option<u64>,
    /// The shard that has the earlier changes of its items.
    pub parent: Option<ShardId>,
    /// False once it has rolled over and is trimmed.
    pub is_listed: bool,
}

/// A partition's part of a stream, as its leader reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The index it was opened at.
    pub opened: u64,
    /// The index it was closed at.
    pub closed: Option<u64>,
    /// Whether its last record is trimmed.
    pub trimmed: bool,
    /// Where it has rolled over, oldest first. Since format 10, like the following.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rollovers: Vec<Rollover>,
    /// The index of the last rollover that is trimmed; 0: none is.
    #[serde(default)]
    pub listed_from: u64,
    /// The last shard of the partition's parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<ShardId>,
    /// If its partition is split and it is trimmed: no record was at or after this cursor. Absent: unknown. Since format 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes_end: Option<Cursor>,
    /// Whether registered readers can still read it, although it is `trimmed` for all others. Since format 18.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_held: bool,
    /// The eras of its partition: see [`Self::known_eras`]. Since format 18.
    #[serde(default, skip_serializing_if = "Eras::is_empty")]
    pub eras: Eras,
}

impl Shard {
    /// The eras of its log, which are known up to the newest of its bounds: a report has both.
    pub fn known_eras(&self) -> Eras {
        let rolled_over = self.rollovers.last().map(|rollover| rollover.index);
        self.eras.known_through(self.closed.or(rolled_over).unwrap_or(self.opened))
    }

    /// Whether it is trimmed, and is known to have had no record.
    fn is_known_empty(&self) -> bool {
        // A shard that was trimmed before its first report seems to end where it begins.
        let has_true_bounds = self.closed.is_some_and(|closed| closed > self.opened);
        has_true_bounds && self.changes_end.is_some_and(|end| end <= Cursor::after_entry(self.opened))
    }
}

impl Table {
    /// The newest stream.
    pub fn latest_stream(&self) -> Option<&Stream> {
        self.streams.last()
    }

    /// Whether a stream was replaced by the next one at the moment of its end.
    pub fn is_replaced(&self, stream_ms: u64) -> bool {
        let ended_ms = self.stream(stream_ms).and_then(|stream| stream.ended_ms);
        ended_ms.is_some_and(|ended_ms| ended_ms > stream_ms && self.stream(ended_ms).is_some())
    }

    /// Whether the stream was off before a partition opened its shard, so that some changes may be in no record. Also true if
    /// the previous stream is forgotten, because that one was closed long before.
    pub fn was_off_before(&self, stream: &Stream, group: GroupId) -> bool {
        let shard = stream.shards.get(&group);
        if shard.is_some_and(|shard| shard.parent.is_some()) {
            return false;
        }
        let previous = self.streams.iter().rfind(|previous| previous.stream_ms < stream.stream_ms);
        if previous.is_some_and(|previous| self.is_replaced(previous.stream_ms)) {
            return false;
        }
        let closed = previous.and_then(|previous| previous.shards.get(&group)?.closed);
        closed.map(|closed| closed + 1) != shard.map(|shard| shard.opened)
    }

    /// Whether it is deleted, and the archive is still to get its last state. That must have whole transactions, so those with
    /// locks here are finished, and it neither prepares nor commits others.
    pub fn is_draining(&self) -> bool {
        self.deleted_ms.is_some() && self.archiving.history.is_some()
    }

    /// A stream by its time.
    pub fn stream(&self, stream_ms: u64) -> Option<&Stream> {
        self.streams.iter().find(|stream| stream.stream_ms == stream_ms)
    }

    /// The status of one of its streams.
    pub fn stream_status(&self, stream: &Stream) -> StreamStatus {
        let all = |done: &dyn Fn(&Shard) -> bool| {
            let is_done =
                |group| stream.skipped.contains(group) || stream.shards.get(group).is_some_and(done);
            self.partitions.iter().all(is_done)
        };
        match stream.ended_ms {
            None if all(&|_| true) => StreamStatus::Enabled,
            None => StreamStatus::Enabling,
            Some(_) if all(&|shard| shard.closed.is_some()) => StreamStatus::Disabled,
            Some(_) => StreamStatus::Disabling,
        }
    }
}

impl Catalog {
    /// How the records of a stream are numbered in a partition. A record never gets another number, so a stream keeps the form
    /// that it began with.
    pub fn numbering(&self, stream_ms: u64, group: GroupId) -> Numbering {
        let partition = self.partitions.get(&group);
        let generation = partition.map_or(0, |partition| partition.generation);
        let numbering = if has_former_numbers(self.format) || stream_ms <= self.former_numbers_ms {
            Numbering::of_version_0_1(generation)
        } else {
            Numbering::new(group, generation)
        };
        let table = partition.and_then(|partition| self.tables.get(&partition.table));
        let shard = table.and_then(|table| table.stream(stream_ms)?.shards.get(&group));
        let numbering = numbering.with_eras(shard.map(|shard| shard.eras.clone()).unwrap_or_default());
        numbering.with_forks(table.into_iter().flat_map(|table| table.fork_indexes(group)).collect())
    }

    /// Adds those rollovers to an open shard that are newer than all it has. For a node's own copy: the cluster's catalog gets
    /// them by reports.
    pub fn add_rollovers(&mut self, table: TableId, stream_ms: u64, group: GroupId, rollovers: &[Rollover]) {
        let mut streams = self.tables.get_mut(&table).into_iter().flat_map(|table| &mut table.streams);
        let shard =
            streams.find(|stream| stream.stream_ms == stream_ms).and_then(|it| it.shards.get_mut(&group));
        if let Some(shard) = shard.filter(|shard| shard.closed.is_none()) {
            let last = shard.rollovers.last().map_or(shard.opened, |last| last.index);
            shard.rollovers.extend(rollovers.iter().filter(|rollover| rollover.index > last));
            for rollover in rollovers {
                shard.eras.learn(rollover.era, rollover.index);
            }
        }
    }

    /// Lets existing streams keep their numbers when the format in use rises to `format`. Formats 4 to 7 could not store
    /// that, so a cluster that has used one of them has shown all its records in today's form.
    pub(super) fn keep_numbering(&mut self, format: u8) {
        if has_former_numbers(self.format) && format >= format::NUMBERING {
            self.former_numbers_ms = self.last_ms;
        }
    }

    pub(super) fn update_stream(
        &mut self,
        name: TableName,
        stream: Option<StreamViewType>,
        now_ms: u64,
    ) -> Result<Outcome, Refusal> {
        let id = self.idle_table(&name)?;
        let now_ms = self.fresh_ms(now_ms);
        let table = self.tables.get_mut(&id).ok_or_else(|| Refusal::NoTable(name.clone()))?;
        let running = table.streams.last_mut().filter(|stream| stream.ended_ms.is_none());
        match (stream, running) {
            (Some(_), Some(_)) => return Err(Refusal::StreamEnabled(name)),
            (None, None) => return Err(Refusal::StreamDisabled(name)),
            (Some(view_type), None) => table.streams.push(Stream::new(now_ms, view_type)),
            (None, Some(running)) => running.ended_ms = Some(now_ms),
        }
        Ok(Outcome::Table(id))
    }

    pub(super) fn replace_stream(
        &mut self,
        name: TableName,
        view_type: StreamViewType,
        now_ms: u64,
    ) -> Result<Outcome, Refusal> {
        let id = self.idle_table(&name)?;
        let now_ms = self.fresh_ms(now_ms);
        let table = self.tables.get_mut(&id).ok_or(Refusal::NoTable(name))?;
        if let Some(running) = table.streams.last_mut().filter(|stream| stream.ended_ms.is_none()) {
            if running.view_type == view_type {
                return Ok(Outcome::Table(id)); // a repeated command
            }
            running.ended_ms = Some(now_ms);
        }
        table.streams.push(Stream::new(now_ms, view_type));
        Ok(Outcome::Table(id))
    }

    pub(super) fn set_retention(
        &mut self,
        name: &TableName,
        retention_ms: u64,
        backlog_ms: Option<u64>,
        is_long: bool,
        now_ms: u64,
    ) -> Result<Outcome, Refusal> {
        let id = self.idle_table(name)?;
        let has_backlogs = self.format >= format::BACKLOGS;
        if let Some(table) = self.tables.get_mut(&id).filter(|_| has_backlogs) {
            table.backlog.age_ms = table.chosen_backlog_ms(retention_ms, backlog_ms);
            // The user has agreed that the older records are deleted, also the unread ones.
            if retention_ms < table.retention_ms && backlog_ms.is_none() {
                self.shed_backlog(id, now_ms.saturating_sub(retention_ms));
            }
        }
        let tables = self.tables.get(&id).into_iter().flat_map(|table| self.with_index_tables(table));
        for changed in tables.map(|table| table.id).collect::<Vec<_>>() {
            let Some(table) = self.tables.get_mut(&changed) else { continue };
            table.retention_ms = retention_ms;
            // Some records of a long stream are only in the archive, so it stays one.
            if is_long && changed == id && !std::mem::replace(&mut table.archiving.has_long_streams, true) {
                table.archiving.long_since_ms = Some(now_ms);
            }
        }
        // Their deliveries start again, and give up records by the new retention.
        for trigger in self.triggers.values_mut().filter(|trigger| trigger.table == id) {
            trigger.revision += 1;
        }
        Ok(Outcome::Table(id))
    }

    /// Marks a stream that is off as discarded. It is removed once its last record is trimmed, which is soon. A
    /// deleted table is removed at once if all its streams are discarded.
    pub(super) fn discard_stream(&mut self, name: &TableName, stream_ms: u64) {
        let has_it = |table: &&Table| table.name == *name && table.stream(stream_ms).is_some();
        let id = self.tables.values().find(has_it).map(|table| table.id);
        let Some(table) = id.and_then(|id| self.tables.get_mut(&id)) else { return };
        let is_off = |stream: &&mut Stream| stream.stream_ms == stream_ms && stream.ended_ms.is_some();
        if let Some(stream) = table.streams.iter_mut().find(is_off) {
            stream.ended_ms = Some(DISCARDED_MS);
        }
        if table.deleted_ms.is_some() && table.streams.iter().all(Stream::is_discarded) {
            let id = table.id;
            self.forget_table(id);
        }
    }

    pub(super) fn report(&mut self, report: LeaderReport) {
        let has_diverged = self.has_diverged(&report);
        let fork = self.fork_due(&report);
        let Some(partition) = self.partitions.get_mut(&report.group) else { return };
        let is_given_up =
            self.format >= format::SPLITS && partition.placement.obsolete.contains_key(&report.node);
        let is_outdated = !has_diverged && partition.leader.is_some_and(|(_, term)| term > report.term);
        if is_given_up || is_outdated {
            return;
        }
        partition.leader = Some((report.node, report.term));
        let Some(table) = self.tables.get_mut(&partition.table) else { return };
        let continued_ms =
            report.lineage.seal.as_ref().and_then(|seal| seal.shard).map(|(stream_ms, _)| stream_ms);
        let is_reported = |stream: &&mut Stream| {
            stream.stream_ms <= report.newest_stream_ms && !stream.skipped.contains(&report.group)
        };
        for stream in table.streams.iter_mut().filter(is_reported) {
            let reported = report.shards.iter().find(|(stream_ms, ..)| *stream_ms == stream.stream_ms);
            let end = report.trimmed.unwrap_or(0);
            let shard =
                stream.shards.entry(report.group).or_insert(Shard { opened: end, ..Shard::default() });
            shard.is_held = report.lineage.held.contains(&stream.stream_ms);
            // A partition forgets the eras of a shard that is trimmed completely, but the shard's bounds must keep their numbers.
            if reported.is_some() || shard.closed.is_none() {
                shard.eras = report.lineage.eras.clone();
            }
            match reported {
                Some((_, opened, closed)) => {
                    (shard.opened, shard.closed, shard.trimmed) = (*opened, *closed, false);
                    shard.rollovers =
                        report.lineage.rollovers.get(&stream.stream_ms).cloned().unwrap_or_default();
                }
                // The shard's records are all trimmed, perhaps before it was ever reported.
                None => {
                    (shard.closed, shard.trimmed) = (shard.closed.or(Some(end)), true);
                    if self.format >= format::GAPS {
                        shard.changes_end = report.lineage.changes_end.or(shard.changes_end);
                    }
                    // The partition's last changes may be those of a later stream.
                    let own_end = report.lineage.shard_ends.get(&stream.stream_ms);
                    if let Some(own_end) = own_end.filter(|_| self.format >= format::SHARD_ENDS) {
                        shard.changes_end = Some(*own_end);
                    }
                }
            }
            // A recovered catalog may have lost the stream's end. Writes have no records, so it must not seem to be on.
            if shard.closed.is_some()
                && continued_ms != Some(stream.stream_ms)
                && self.format >= format::RECOVERED_REPORTS
            {
                stream.ended_ms.get_or_insert(self.last_ms);
            }
            let indexes = shard.rollovers.iter().map(|rollover| rollover.index);
            shard.listed_from = indexes.filter(|index| *index <= end).max().unwrap_or(0);
        }
        let continued = table.streams.iter_mut().find(|it| Some(it.stream_ms) == continued_ms);
        if let Some(stream) = continued.filter(|_| self.format >= format::RECOVERED_SPLITS) {
            stream.link_children(report.group, partition.children());
        }
        if let Some(seal) = report.lineage.seal {
            self.add_children(report.group, seal, report.newest_stream_ms);
        }
        if let Some(WentBack { last_index, now_ms }) = fork {
            self.fork(&[(report.group, last_index)].into(), now_ms);
        }
    }

    /// Whether [`Command::Reap`](super::Command::Reap) may find something to remove.
    pub fn needs_reaping(&self, now_ms: u64) -> bool {
        self.tables.values().any(|table| {
            let is_spent = table.deleted_ms.is_some() && table.streams.is_empty() && !self.is_needed(table);
            is_spent || table.streams.iter().any(|stream| stream.has_outlived(table.retention_ms, now_ms))
        })
    }

    /// Removes streams that ended longer ago than the retention and whose last record is trimmed; until then, leaders
    /// need it to close its shards. Removes deleted tables with their last stream. A partition that never had a
    /// leader has no records.
    pub(super) fn reap(&mut self, now_ms: u64) {
        let before = self.tables.clone();
        let mut removed = Vec::new();
        let known = &self.partitions;
        let is_due = |table: &&Table| {
            table.deleted_ms.is_some() && table.streams.is_empty()
                || table.streams.iter().any(|stream| stream.has_outlived(table.retention_ms, now_ms))
        };
        for id in self.tables.values().filter(is_due).map(|table| table.id).collect::<Vec<_>>() {
            let Some(table) = self.tables.get_mut(&id) else { continue };
            let (retention_ms, partitions) = (table.retention_ms, &table.partitions);
            let trimmed = |stream: &Stream| {
                let has_none = |group| known.get(group).is_none_or(|partition| partition.leader.is_none());
                let is_listed = |group| stream.shards.contains_key(group) || stream.skipped.contains(group);
                stream.shards.values().all(|shard| shard.trimmed)
                    && partitions.iter().all(|group| is_listed(group) || has_none(group))
            };
            table.streams.retain(|stream| !(stream.has_outlived(retention_ms, now_ms) && trimmed(stream)));
            if table.deleted_ms.is_some() && table.streams.is_empty() {
                removed.push(table.id);
            }
        }
        // Forgetting a table also forgets which shards of removed streams the readers of all tables had finished. Commands of older
        // formats keep their meaning.
        let notes_first = self.format >= format::BACKLOGS;
        if notes_first {
            self.note_missed_streams(&before, now_ms);
        }
        for id in removed {
            self.forget_table(id);
        }
        if self.format >= format::GAPS && !notes_first {
            self.note_missed_streams(&before, now_ms);
        }
        self.reap_triggers();
    }

    /// Marks the triggers and consumers that had not finished a stream which was just removed: no log can tell them any more.
    fn note_missed_streams(&mut self, before: &Map<TableId, Table>, now_ms: u64) {
        let tables = &self.tables;
        let removed = |id: TableId, streams: Streams| -> Vec<ShardKey> {
            let is_gone =
                |shard: &ShardKey| tables.get(&id).is_some_and(|it| it.stream(shard.stream_ms).is_none());
            before.get(&id).into_iter().flat_map(|table| streams.shards(table)).filter(is_gone).collect()
        };
        let knows_ends = self.format >= format::SHARD_ENDS;
        let was_empty = |id: TableId, key: ShardKey| {
            let shard = before.get(&id).and_then(|table| table.stream(key.stream_ms)?.shards.get(&key.group));
            knows_ends && shard.is_some_and(Shard::is_known_empty)
        };
        for trigger in self.triggers.values_mut() {
            let is_lost = |shard: ShardKey| !trigger.is_done(shard) && !was_empty(trigger.table, shard);
            if removed(trigger.table, trigger.streams).into_iter().any(is_lost) {
                trigger.note_loss(now_ms);
            }
        }
        for key @ (table, _) in &self.consumers.keys().cloned().collect::<Vec<_>>() {
            let mut gone = removed(*table, self.consumers[key].streams);
            if !gone.is_empty()
                && let Some(consumer) = self.consumers.get_mut(key)
            {
                gone.retain(|shard| !consumer.is_done(*shard));
                consumer.has_missed_stream |= !gone.is_empty();
                if self.format >= format::BACKLOGS && gone.iter().any(|shard| !was_empty(*table, *shard)) {
                    consumer.lost_ms = Some(now_ms);
                }
            }
        }
    }
}
