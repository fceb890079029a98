//! The streams of tables: turning them on and off, what leaders report of their shards, and when they are removed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Catalog, LeaderReport, Outcome, Refusal, Table};
use crate::{
    model::{StreamViewType, TableName, format, id::GroupId},
    stream::Numbering,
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
}

/// The end time of a discarded stream. No other stream has it.
const DISCARDED_MS: u64 = 0;
/// If a stream's end is further in the future than this, it was set by a wrong clock. Milliseconds.
const AHEAD_MS_MAX: u64 = 60_000;

impl Stream {
    /// Whether its records are discarded.
    pub fn is_discarded(&self) -> bool {
        self.ended_ms == Some(DISCARDED_MS)
    }

    /// Whether it is discarded, or ended longer ago than its records are kept.
    pub fn has_outlived(&self, retention_ms: u64, now_ms: u64) -> bool {
        let outlived = |ms| now_ms.saturating_sub(ms) > retention_ms || ms > now_ms + AHEAD_MS_MAX;
        self.is_discarded() || self.ended_ms.is_some_and(outlived)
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

/// A shard of a stream, as the partition's leader reported it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The index it was opened at.
    pub opened: u64,
    /// The index it was closed at.
    pub closed: Option<u64>,
    /// Whether its last record is trimmed.
    pub trimmed: bool,
}

impl Table {
    /// The newest stream.
    pub fn latest_stream(&self) -> Option<&Stream> {
        self.streams.last()
    }

    /// A stream by its time.
    pub fn stream(&self, stream_ms: u64) -> Option<&Stream> {
        self.streams.iter().find(|stream| stream.stream_ms == stream_ms)
    }

    /// The status of one of its streams.
    pub fn stream_status(&self, stream: &Stream) -> StreamStatus {
        let all = |done: &dyn Fn(&Shard) -> bool| {
            self.partitions.iter().all(|group| stream.shards.get(group).is_some_and(done))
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
        let generation = self.partitions.get(&group).map_or(0, |partition| partition.generation);
        if has_former_numbers(self.format) || stream_ms <= self.former_numbers_ms {
            Numbering::of_version_0_1(generation)
        } else {
            Numbering::new(group, generation)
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
            (Some(view_type), None) => table.streams.push(Stream {
                stream_ms: now_ms,
                view_type,
                ended_ms: None,
                shards: BTreeMap::new(),
            }),
            (None, Some(running)) => running.ended_ms = Some(now_ms),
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
        let Some(partition) = self.partitions.get_mut(&report.group) else { return };
        if partition.leader.is_some_and(|(_, term)| term > report.term) {
            return;
        }
        partition.leader = Some((report.node, report.term));
        let Some(table) = self.tables.get_mut(&partition.table) else { return };
        let reported = table.streams.iter_mut().filter(|stream| stream.stream_ms <= report.newest_stream_ms);
        for stream in reported {
            let shard = report.shards.iter().find(|(stream_ms, ..)| *stream_ms == stream.stream_ms);
            let shard = match (shard, stream.shards.get(&report.group)) {
                (Some((_, opened, closed)), _) => Shard { opened: *opened, closed: *closed, trimmed: false },
                // The shard's records are all trimmed, perhaps before it was ever reported.
                (None, known) => {
                    let end = report.trimmed.unwrap_or(0);
                    let opened = known.map_or(end, |known| known.opened);
                    let closed = known.and_then(|known| known.closed).or(Some(end));
                    Shard { opened, closed, trimmed: true }
                }
            };
            stream.shards.insert(report.group, shard);
        }
    }

    /// Removes streams that ended longer ago than the retention and whose last record is trimmed; until then, leaders
    /// need it to close its shards. Removes deleted tables with their last stream. A partition that never had a
    /// leader has no records.
    pub(super) fn reap(&mut self, now_ms: u64) {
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
                partitions.iter().all(|group| match stream.shards.get(group) {
                    Some(shard) => shard.trimmed,
                    None => known.get(group).is_none_or(|partition| partition.leader.is_none()),
                })
            };
            table.streams.retain(|stream| !(stream.has_outlived(retention_ms, now_ms) && trimmed(stream)));
            if table.deleted_ms.is_some() && table.streams.is_empty() {
                removed.push(table.id);
            }
        }
        for id in removed {
            self.forget_table(id);
        }
        self.reap_triggers();
    }
}
