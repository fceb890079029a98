//! Finds a span of time in all logs of a stream, and reads it in either direction. Searches and undos rest on this.

use std::{collections::BTreeMap, ops::Range};

use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use watertable_core::{
    catalog::{ShardKey, Stream, StreamStatus, Table},
    model::misdated::{MisdatedSpan, MisdatedSpans},
    model::{id::GroupId, limits::RECORDS_PER_PAGE_MAX},
    search::{Order, Stretch},
    stream::{CLOCK_OFFSET_MS_MAX, Cursor, Mark, RecordBuilder, Start, StreamArn},
};
use watertable_raft::PartitionState;

use super::{LOOKUPS_MAX, PAGE_BYTES, StreamRef, reader::time_of, timeline::ReadTimeline};
use crate::node::{
    Error, LoggedChange, Marks, Node, RecordsRequest, Replica,
    routing::{partition::PartitionRequest, request::Locate},
};

/// At this [scale](Stretch::scale), a read spans about as many entries as a page has records.
const SCALE_MAX: u8 = 10;
/// How far back the leap of a clock is sought. Each step is a search in the log.
const LEAP_STEPS_MAX: u64 = 1000;

/// Asks the leader where a span of time is in its log. Errors: `Trimmed` if all of the shard is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct GetBounds {
    pub stream_ms: u64,
    pub from_ms: u64,
    /// Absent: up to the newest change.
    pub to_ms: Option<u64>,
}

/// Where a span of time is in a log. Times are ms since 1970.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Bounds {
    pub changes: Range<Cursor>,
    /// The shard has every change of its keys from this time on.
    pub since_ms: u64,
    /// Whether none of its own records is trimmed.
    pub is_whole: bool,
    pub newest_ms: u64,
    #[serde(default)]
    pub misdated: MisdatedSpans,
    /// The mark of the end of `changes`. Since format 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<Mark>,
}

impl PartitionRequest for GetBounds {
    async fn handle(self, node: &Node, replica: &Replica) -> Result<Bounds, Error> {
        let Self { stream_ms, from_ms, to_ms } = self;
        let cut = |state: &PartitionState| (state.trimmed, state.cut_index());
        let cut_before = cut(&replica.state.borrow().visible());
        let locate = |start| Locate { stream_ms, start, sees_backlog: false }.handle(node, replica);
        let end = to_ms.map_or(Start::Latest, |ms| Start::Timestamp(ms.saturating_add(1)));
        let changes = locate(Start::Timestamp(from_ms)).await?..locate(end).await?;
        let state = replica.state.borrow().visible().into_owned();
        if cut(&state) != cut_before {
            return Err(Error::unavailable("the log is being trimmed"));
        }
        let shard = state.shard(stream_ms).ok_or(Error::Trimmed)?;
        let since_ms = match shard.since_ms {
            Some(since_ms) => since_ms,
            None => {
                // What is missing is no younger than the first entry that is there.
                let (log, group) = (node.shared.log.clone(), replica.group.id());
                let first = shard.opened.max(state.cut_index().map_or(0, |cut| cut + 1));
                let mut kept = first..=state.applied.map_or(0, |applied| applied.index);
                let stamp = move || kept.find_map(|index| time_of(&log, group, index).ok()?);
                node.run_blocking(stamp).await?.unwrap_or(state.now_ms) + 1
            }
        };
        // The log may be ahead without having noted that yet.
        let mut misdated = state.misdated.clone();
        if let Some(span) = MisdatedSpan::beginning(node.now_ms(), state.now_ms) {
            misdated.add(span);
        }
        let spans: Vec<MisdatedSpan> = misdated.iter().filter(|span| from_ms <= span.until_ms).collect();
        let is_whole = state.has_all_from(shard.opened + 1, 0);
        let catalog = node.catalog();
        let partition = catalog.partitions.get(&replica.group.id());
        let is_child = partition.is_some_and(|partition| catalog.parent_of(partition).is_some());
        let log = LogOfStream { node, replica, stream_ms, has_beginning: is_whole && !is_child };
        for span in spans {
            misdated.add(log.extend_to_the_leap(span).await?);
        }
        let mark = Some(state.known_eras().mark(changes.end.last_index()));
        Ok(Bounds { misdated, changes, since_ms, is_whole, newest_ms: state.now_ms, mark })
    }
}

/// The part of a stream that is in the log of a replica.
struct LogOfStream<'a> {
    node: &'a Node,
    replica: &'a Replica,
    stream_ms: u64,
    /// Whether no change of its keys is trimmed, or is in the log of a parent.
    has_beginning: bool,
}

impl LogOfStream<'_> {
    async fn locate(&self, start: Start) -> Result<Cursor, Error> {
        Locate { stream_ms: self.stream_ms, start, sees_backlog: false }.handle(self.node, self.replica).await
    }

    /// A span is noted when the clock is right again, but the changes from while the clock was ahead are misdated, too. Their real
    /// times are not known. So this extends a span back to the last entry before the log's time leapt ahead.
    ///
    /// The leap has left a pause in the log that is as long as the span. Steps of half that length cannot miss it. Without such a
    /// pause, no entry is known to be right.
    async fn extend_to_the_leap(&self, span: MisdatedSpan) -> Result<MisdatedSpan, Error> {
        let corrected_ms = span.from_ms + CLOCK_OFFSET_MS_MAX + 1;
        let step_ms = span.until_ms.saturating_sub(corrected_ms) / 2;
        let oldest = self.locate(Start::TrimHorizon).await?;
        let mut later = self.locate(Start::Timestamp(corrected_ms + step_ms)).await?;
        for steps in 0..LEAP_STEPS_MAX {
            let probe_ms = corrected_ms.saturating_sub(steps * step_ms);
            let found = self.locate(Start::Timestamp(probe_ms)).await?;
            if !self.has_beginning && found == oldest {
                return Ok(MisdatedSpan { from_ms: span.from_ms.min(probe_ms), ..span });
            }
            if found == later {
                let from_ms = self.beginning_of_pause(found, probe_ms).await?;
                return Ok(MisdatedSpan { from_ms: span.from_ms.min(from_ms), ..span });
            }
            later = found;
        }
        Ok(MisdatedSpan { from_ms: span.from_ms.min(self.stream_ms), ..span })
    }

    /// The earliest time that leads to `next`, as `within_ms` does.
    async fn beginning_of_pause(&self, next: Cursor, within_ms: u64) -> Result<u64, Error> {
        // A bisection over times, because the entries may be in the archive. Its first steps are short, so that it reads no more
        // of the past than it needs.
        let mut low_ms = self.stream_ms.min(within_ms);
        let mut high_ms = within_ms;
        let mut step_ms = 1000;
        while low_ms < high_ms {
            let probe_ms = low_ms.midpoint(high_ms).max(high_ms.saturating_sub(step_ms));
            if self.locate(Start::Timestamp(probe_ms)).await? == next {
                high_ms = probe_ms;
                step_ms = step_ms.saturating_mul(2);
            } else {
                low_ms = probe_ms + 1;
            }
        }
        Ok(high_ms.max(self.stream_ms))
    }
}

/// A span of time in a stream. Times are ms since 1970.
#[derive(Default)]
pub(crate) struct Extent {
    /// Parents come before their children.
    pub stretches: Vec<Stretch>,
    /// The marks of their ends.
    pub marks: Marks,
    /// Earlier changes of the table may be missing.
    pub complete_from_ms: u64,
    /// The latest stamp in any of the logs.
    pub newest_ms: u64,
    /// When the time of any of the logs was ahead of the clock.
    pub misdated: MisdatedSpans,
}

/// A stream that is being searched.
pub(crate) struct StreamSearch {
    node: Node,
    resolved: StreamRef,
}

impl StreamSearch {
    /// Knows all partitions that had acknowledged a write before the call.
    pub(crate) async fn open(node: &Node, arn: &StreamArn) -> Result<Self, Error> {
        node.catch_up().await?;
        let resolved = node.find_stream(&node.catalog(), arn)?;
        if resolved.table().stream_status(resolved.stream()?) == StreamStatus::Enabling {
            return Err(Error::unavailable("the stream is still being turned on"));
        }
        Ok(Self { node: node.clone(), resolved })
    }

    pub(crate) fn table(&self) -> &Table {
        self.resolved.table()
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.node.now_ms()
    }

    pub(crate) fn stream(&self) -> Result<&Stream, Error> {
        self.resolved.stream()
    }

    pub(crate) fn record_builder(&self, group: GroupId) -> Result<RecordBuilder, Error> {
        Ok(RecordBuilder {
            group,
            numbering: self.resolved.catalog.numbering(self.resolved.stream_ms, group),
            view_type: self.stream()?.view_type,
            key_schema: self.table().key_schema.clone(),
        })
    }

    /// Finds a span of time, with both its ends. `hash`: only in the partitions that have had this one.
    pub(crate) async fn locate(
        &self,
        from_ms: u64,
        to_ms: Option<u64>,
        hash: Option<u64>,
    ) -> Result<Extent, Error> {
        let (catalog, stream) = (&self.resolved.catalog, self.stream()?);
        let has_hash = |group: &GroupId| {
            catalog.partitions.get(group).is_some_and(|it| hash.is_none_or(|hash| it.range.contains(hash)))
        };
        let groups: Vec<GroupId> = stream.shards.keys().copied().filter(has_hash).collect();
        let request = GetBounds { stream_ms: stream.stream_ms, from_ms, to_ms };
        let asked = stream::iter(groups).map(|group| async move {
            if stream.shards[&group].trimmed {
                return Ok((group, None));
            }
            match self.node.send(group, request).await {
                Err(Error::Trimmed) => Ok((group, None)),
                bounds => bounds.map(|bounds| (group, Some(bounds))),
            }
        });
        let all: BTreeMap<GroupId, Option<Bounds>> =
            asked.buffer_unordered(LOOKUPS_MAX).try_collect().await?;
        let (table, mut extent) = (self.table(), Extent::default());
        if catalog.tables.values().any(|other| other.name == table.name && other.id < table.id) {
            extent.complete_from_ms = table.created_ms;
        }
        for (&group, bounds) in &all {
            let continues_something = match stream.shards[&group].parent {
                Some(parent) => all.get(&parent.group).is_some_and(Option::is_some),
                None => {
                    stream.stream_ms <= self.table().created_ms && catalog.partitions[&group].generation == 0
                }
            };
            let since_ms = match bounds {
                Some(bounds) if bounds.is_whole && continues_something => 0,
                Some(bounds) => bounds.since_ms,
                None if stream.ended_ms.is_none() && self.resolved.is_split(group) => 0, // its children tell
                None => stream.ended_ms.filter(|_| !stream.is_discarded()).unwrap_or(self.node.now_ms()),
            };
            extent.complete_from_ms = extent.complete_from_ms.max(since_ms);
            if let Some(Bounds { changes, newest_ms, misdated, mark, .. }) = bounds.clone() {
                extent.marks.extend(mark.map(|mark| (ShardKey { stream_ms: stream.stream_ms, group }, mark)));
                misdated.iter().for_each(|span| extent.misdated.add(span));
                extent.newest_ms = extent.newest_ms.max(newest_ms);
                extent.stretches.push(Stretch { group, rest: changes, reached_ms: None, scale: 2 });
            }
        }
        Ok(extent)
    }

    /// Takes changes from one end of a stretch, in the order of the search. There may be none though some are left.
    pub(crate) async fn read(&self, stretch: &mut Stretch, order: Order) -> Result<Vec<LoggedChange>, Error> {
        let (Range { start, end }, entries) = (stretch.rest.clone(), 1 << stretch.scale);
        let last = if end.ordinal == 0 { end.index - 1 } else { end.index };
        let (from, last) = match order {
            Order::OldestFirst => (start, last.min(start.index + entries - 1)),
            Order::NewestFirst => {
                (start.max(Cursor { index: last.saturating_sub(entries - 1), ordinal: 0 }), last)
            }
        };
        let (mut changes, next) = self.read_entries(stretch.group, from, last).await?;
        let is_all = next.index > last;
        let bytes: usize =
            changes.iter().flat_map(|it| it.old.iter().chain(&it.new)).map(|it| it.len()).sum();
        if !is_all {
            stretch.scale = stretch.scale.saturating_sub(1);
        } else if 2 * changes.len() < RECORDS_PER_PAGE_MAX && 2 * bytes < PAGE_BYTES {
            stretch.scale = SCALE_MAX.min(stretch.scale + 1);
        }
        changes.retain(|change| Cursor { index: change.index, ordinal: change.ordinal } < end);
        match order {
            Order::OldestFirst => stretch.rest.start = next,
            // A log can only be read forwards, and the newest of these entries did not fit.
            Order::NewestFirst if !is_all => changes.clear(),
            Order::NewestFirst => {
                stretch.rest.end = from;
                changes.reverse();
            }
        }
        stretch.reached_ms = changes.last().map(|change| change.now_ms).or(stretch.reached_ms);
        Ok(changes)
    }

    /// A page of changes up to an entry, and the cursor after them. A single entry comes whole.
    async fn read_entries(
        &self,
        group: GroupId,
        from: Cursor,
        last: u64,
    ) -> Result<(Vec<LoggedChange>, Cursor), Error> {
        if !self.node.catalog().partitions.contains_key(&group) {
            return Err(Error::Trimmed);
        }
        let request = RecordsRequest {
            group,
            stream_ms: self.resolved.stream_ms,
            opened: None,
            cursor: Some(from),
            records_max: RECORDS_PER_PAGE_MAX,
            bytes_max: if from.index == last { usize::MAX } else { PAGE_BYTES },
            wait_ms: 0,
            wakes_at_any_entry: false,
            consistent: false,
            last_index: Some(last),
            timeline: None,
            due: None,
            sees_backlog: false,
            mark: None,
        };
        let (page, _) = self.node.read_confirmed_records(request).await?;
        ReadTimeline::of(self.table()).ensure_current(&self.node.catalog())?;
        self.node.metrics().record_searched(page.changes.len());
        if page.next == Some(from) {
            return Err(Error::unavailable(format!(
                "no replica of partition {group} that responds has these records"
            )));
        }
        Ok((page.changes, page.next.unwrap_or(Cursor::END)))
    }
}
