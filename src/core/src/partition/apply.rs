//! Applies log entries: total, deterministic, without reads.

use std::{borrow::Cow, ops::RangeInclusive, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Birth, Checkpoints, IndexSize, IndexState, RecentCalls, Seal, Share,
    entry::{Body, Changes, Control, Entry, ExpiredRecords, Offload, Offset},
    expiry,
};
use crate::{
    model::era::{EraId, Eras},
    model::misdated::MisdatedSpans,
    model::{Corrupt, StreamViewType, id::Position},
    stream::Rollover,
};

/// The catalog forgets a stream soon after its last trim, so the ends of a few shards are enough.
const SHARD_ENDS_MAX: usize = 8;

/// The state of a partition besides its items. Each batch stores it atomically with them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The last entry applied.
    pub applied: Option<Position>,
    /// The last entry whose effect is in the items, as of the last import of a snapshot. A snapshot's items are newer
    /// than the position at which it is presented, so entries up to here are skipped.
    pub items_at: Option<Position>,
    /// The shards in this partition's log, oldest first. A closed shard is removed when it is trimmed completely.
    pub shards: Vec<ShardState>,
    /// The newest stream that ever had a shard here. Neither it nor an older one gets another shard.
    pub newest_stream_ms: u64,
    /// The trim horizon all replicas agree on: records at or below this index are gone.
    pub trimmed: Option<u64>,
    /// Where the trimmed changes end, if that is known: a reader that has got there has missed nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trimmed_end: Option<Offset>,
    /// Where the records ended in the last shards that were trimmed completely, each with its stream, oldest first. Later trims
    /// move `trimmed_end` on, while the catalog still lists these streams. Older versions skip this, and report a gap instead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shard_ends: Vec<(u64, Offset)>,
    /// The trims that wait for registered readers, oldest first. All other readers see the log [as if they had
    /// happened](Self::visible). There is one for each closed shard that they pass, and the newest. Since format 18.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expired: Vec<ExpiredRecords>,
    /// The part of the log above the trim horizon that is only in the archive. Since format 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offloaded: Option<Arc<Offload>>,
    /// The newest time stamp applied, ms since 1970.
    pub now_ms: u64,
    /// When the log's time was ahead of the clock. Since format 17.
    #[serde(default, skip_serializing_if = "MisdatedSpans::is_empty")]
    pub misdated: MisdatedSpans,
    /// The eras of the log: see [`Self::known_eras`]. Since format 18.
    #[serde(default, skip_serializing_if = "Eras::is_empty")]
    pub eras: Eras,
    /// The number of items, modulo 2^64: see [`Self::size`].
    pub items: u64,
    /// Their total size in bytes, as DynamoDB counts it.
    pub bytes: u64,
    /// The number of locked items. Stored beside the rest, too.
    #[serde(skip)]
    pub locks: u64,
    /// What it knows of indexes. Stored beside the rest, which had its layout before there were indexes.
    #[serde(skip)]
    pub indexing: IndexState,
    /// Present once the partition is split. Since format 10, like the following.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed: Option<Arc<Seal>>,
    /// Present if it is the child of a split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub birth: Option<Birth>,
    /// Whether its sizes still rest on the estimate made at its birth.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_estimated: bool,
    /// Present if that estimate was a share of exact sizes. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<Arc<Share>>,
    /// The id of the cluster in which the table was deleted. Since format 16.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_in: Option<String>,
    /// Whether this replica of a split partition has a log but no items: on its node, they are the children's. This differs
    /// between replicas, and is not taken from a snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_hollow: bool,
    /// Whether this replica's items are being replaced by a snapshot.
    #[serde(skip)]
    pub is_importing: bool,
}

/// A shard: the part of a stream that is in one partition's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardState {
    /// Identifies the stream: when it was requested, ms since 1970.
    pub stream_ms: u64,
    /// What its records show.
    pub view_type: StreamViewType,
    /// The index of the entry that opened the shard; its records come after.
    pub opened: u64,
    /// The index of the entry that closed it; its records come before.
    pub closed: Option<u64>,
    /// When it was closed, ms since 1970.
    pub closed_ms: Option<u64>,
    /// Where clients see it continue under another id, oldest first. Since format 10.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rollovers: Vec<Rollover>,
    /// It has every change of its keys from this time on, ms since 1970. Absent: unknown, as after a trim by an older version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
}

impl ShardState {
    /// The time in its newest id, ms since 1970.
    pub fn newest_ms(&self) -> u64 {
        self.rollovers.last().map_or(self.stream_ms, |rollover| rollover.created_ms)
    }

    /// A child's id sorts after its parent's.
    pub(super) fn next_rollover(&self, index: u64, now_ms: u64, era: EraId) -> Rollover {
        Rollover { index, created_ms: now_ms.max(self.newest_ms() + 1), era }
    }

    /// The entries whose sequence numbers clients see as the beginnings and ends of shards.
    fn bounds(&self) -> impl Iterator<Item = u64> {
        self.rollovers.iter().map(|rollover| rollover.index).chain([self.opened]).chain(self.closed)
    }

    /// Where the part that clients see opened at `opened` is closed.
    pub fn end_of(&self, opened: u64) -> Option<u64> {
        self.rollovers.iter().map(|rollover| rollover.index).find(|index| *index > opened).or(self.closed)
    }

    /// Keeps two trimmed rollovers: they name the oldest part that is left, and its parent.
    fn forget_rollovers(&mut self, trimmed: u64) {
        let count = self.rollovers.partition_point(|rollover| rollover.index <= trimmed);
        self.rollovers.drain(..count.saturating_sub(2));
    }
}

/// What an applied entry has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyOutcome {
    /// Items, or only the position.
    Items,
    /// A shard was opened or closed.
    Shards,
    /// The trim horizon moved.
    Trimmed,
    /// The checkpoints of readers changed.
    Progress,
    /// Nothing changed, but a digest of the items is requested: see [`Control::Digest`].
    Digest {
        /// Whether an operator waits for the result.
        is_urgent: bool,
    },
}

impl State {
    /// The shard that is open, if there is one.
    pub fn open_shard(&self) -> Option<&ShardState> {
        self.shards.last().filter(|shard| shard.closed.is_none())
    }

    /// The shard of a stream.
    pub fn shard(&self, stream_ms: u64) -> Option<&ShardState> {
        self.shards.iter().find(|shard| shard.stream_ms == stream_ms)
    }

    /// The eras of the applied entries. Until the first era begins, all are of the era before format 18.
    pub fn known_eras(&self) -> Eras {
        match self.applied {
            Some(applied) if self.eras.is_empty() => self.eras.known_through(applied.index),
            _ => self.eras.clone(),
        }
    }

    /// The number of items, and their bytes.
    pub fn size(&self) -> IndexSize {
        IndexSize { items: self.items, bytes: self.bytes }.clamped()
    }

    /// Whether the partition's items belong to its children.
    pub fn is_split(&self) -> bool {
        self.sealed.is_some() || self.is_hollow
    }

    /// Whether checkpoints in a stream are kept here: those of its own shards, and of its ancestors'.
    ///
    /// They outlast the last trim of their shard, as its end does. Only the two together show that a reader which the catalog
    /// does not count as done has missed nothing. A log without eras may have replicas of format 17, which drop them.
    fn keeps_readers(&self, stream_ms: u64) -> bool {
        let is_inherited = self.birth.is_some_and(|birth| stream_ms <= birth.stream_ms);
        let has_ended = self.shard_ends.iter().any(|(ended_ms, _)| *ended_ms == stream_ms);
        self.shard(stream_ms).is_some() || is_inherited || (has_ended && !self.eras.is_empty())
    }

    /// Whether it is certain that no change from this offset on is trimmed.
    pub fn has_all_from(&self, index: u64, ordinal: u32) -> bool {
        self.trimmed < Some(index) || self.trimmed_end.is_some_and(|end| end <= Offset { index, ordinal })
    }

    /// An offset at or after the end of all trimmed records. If their end is unknown, it is the end of the trimmed log.
    pub fn trimmed_records_end(&self) -> Offset {
        let first = self.trimmed.map_or(0, |trimmed| trimmed + 1);
        self.trimmed_end.unwrap_or(Offset { index: first, ordinal: 0 })
    }

    /// The last entry that the replicas need not keep.
    pub fn cut_index(&self) -> Option<u64> {
        self.trimmed.max(self.offloaded.as_ref().map(|offloaded| offloaded.index))
    }

    /// Whether a reader at this offset has got all records of a stream's shard that is trimmed completely.
    pub fn has_finished(&self, stream_ms: u64, offset: Offset) -> bool {
        let own_end =
            self.shard_ends.iter().find(|(ended_ms, _)| *ended_ms == stream_ms).map(|(_, end)| *end);
        own_end.or(self.trimmed_end).is_some_and(|end| end <= offset)
    }

    /// The indexes at which to stop on the way to a trim up to `to`, with `to` as the last. A trim names only where its last
    /// records end, so each closed shard needs one of its own before the records of a later shard go.
    pub fn trim_steps(&self, to: u64) -> Vec<u64> {
        let followed = self.shards.windows(2).filter(|pair| pair[1].opened < to);
        followed.filter_map(|pair| pair[0].closed).chain([to]).collect()
    }

    /// The parts of the log that a trim up to `to` removes from the shards, oldest first. Only changes in these parts are
    /// records: a change that was made while the stream was off is not.
    pub fn trimmed_ranges(&self, to: u64) -> impl DoubleEndedIterator<Item = RangeInclusive<u64>> {
        let first = self.trimmed.map_or(0, |trimmed| trimmed + 1);
        self.shards.iter().map(move |shard| first.max(shard.opened)..=to.min(shard.closed.unwrap_or(to)))
    }

    fn remember_shard_ends(&mut self, to: u64, changes_end: Offset) {
        for shard in &self.shards {
            if let Some(closed) = shard.closed.filter(|closed| *closed <= to) {
                self.shard_ends
                    .push((shard.stream_ms, changes_end.min(Offset { index: closed, ordinal: 0 })));
            }
        }
        self.shard_ends.drain(..self.shard_ends.len().saturating_sub(SHARD_ENDS_MAX));
    }

    /// Moves the trim horizon to `to`, unless it is further. `changes_end`, `before_ms`: see [`Control::Trim`].
    pub fn trim(
        &mut self,
        to: u64,
        changes_end: Option<Offset>,
        before_ms: Option<u64>,
        readers: &mut Checkpoints,
    ) {
        if self.trimmed < Some(to) {
            (self.trimmed, self.trimmed_end) = (Some(to), changes_end);
            if let Some(changes_end) = changes_end {
                self.remember_shard_ends(to, changes_end);
            }
            let last_change = changes_end.map_or(to, |end| end.index);
            for shard in self.shards.iter_mut().filter(|shard| shard.opened < last_change) {
                shard.since_ms = before_ms.map(|ms| ms.max(shard.since_ms.unwrap_or(0)));
            }
        }
        self.expired.retain(|expiry| expiry.index > to);
        self.offloaded.take_if(|offloaded| offloaded.index <= to);
        self.shards.retain(|shard| shard.closed.is_none_or(|closed| closed > to));
        self.shards.iter_mut().for_each(|shard| shard.forget_rollovers(to));
        let bounds: Vec<u64> = self.shards.iter().flat_map(ShardState::bounds).collect();
        self.eras.forget(to, self.trimmed_records_end().index, &bounds);
        readers.retain(|stream_ms| self.keeps_readers(stream_ms));
    }

    /// The state for readers that are not registered: for them, the stream ends at its retention.
    pub fn visible(&self) -> Cow<'_, Self> {
        let mut visible = Cow::Borrowed(self);
        for ExpiredRecords { index, changes_end, before_ms } in &self.expired {
            visible.to_mut().trim(*index, *changes_end, *before_ms, &mut Checkpoints::default());
        }
        visible
    }

    /// Applies [`Control::Expire`].
    fn expire(&mut self, expiry: ExpiredRecords) {
        let last = self.expired.last().map(|last| last.index);
        if Some(expiry.index) <= last.max(self.trimmed) {
            return;
        }
        // A later expiry stands for the one before it, unless only that one knows where the records of a shard ended.
        let before_last = self.expired.iter().rev().nth(1).map(|earlier| earlier.index);
        if !self.shards.iter().any(|shard| before_last < shard.closed && shard.closed <= last) {
            self.expired.pop();
        }
        self.expired.push(expiry);
    }

    /// Applies the entry at `position`; `None` is an entry of Raft's own, which changes only the position. Adds the
    /// changed items to `writes`, the calls that asked for the changes to `calls`, and the checkpoints of readers to
    /// `readers`. Errors: a change does not decode.
    ///
    /// # Panics
    /// If the entry is not the next one, or was evaluated in another term than logged: better a crash than divergence.
    pub fn apply(
        &mut self,
        position: Position,
        entry: Option<Entry>,
        writes: &mut Vec<(Bytes, Option<Bytes>)>,
        calls: &mut RecentCalls,
        readers: &mut Checkpoints,
    ) -> Result<ApplyOutcome, Corrupt> {
        let next = self.applied.map_or(0, |applied| applied.index + 1);
        assert!(position.index == next, "entry {position} is applied where index {next} is due");
        assert!(self.applied.is_none_or(|applied| applied.term <= position.term), "terms fall at {position}");
        let is_in_snapshot = self.items_at.is_some_and(|at| position.index <= at.index);
        self.applied = Some(position);
        let Some(entry) = entry else { return Ok(ApplyOutcome::Items) };
        assert!(
            entry.term == position.term,
            "the entry at {position} was evaluated in term {}: the fence did not hold",
            entry.term
        );
        if is_in_snapshot {
            record_calls(position.index, entry, calls)?;
            return Ok(ApplyOutcome::Items);
        }
        assert!(entry.now_ms >= self.now_ms, "time runs backwards at {position}");
        assert!(
            self.sealed.is_none()
                || matches!(&entry.body, Body::Control(control) if control.may_follow_seal()),
            "the entry at {position} follows the seal"
        );
        self.now_ms = entry.now_ms;
        if let Body::Control(Control::Era(id)) = entry.body {
            self.eras.begin(id, position.index);
        } else {
            self.eras.extend_to(position.index);
        }
        self.locks = self.locks.strict_add_signed(entry.side_effects.locks);
        writes.extend(entry.side_effects.writes);
        for (reader, kept) in entry.side_effects.readers {
            readers.store(reader, self.keeps_readers(reader.stream_ms).then_some(kept));
        }
        match entry.body {
            Body::Changes(changes) => {
                self.apply_changes(position.index, entry.now_ms, changes, writes, calls)?;
                Ok(ApplyOutcome::Items)
            }
            Body::IndexChanges(origin, changes) => {
                self.apply_changes(position.index, entry.now_ms, changes, writes, calls)?;
                Arc::make_mut(&mut self.indexing.feed_positions).insert(origin.source, origin.position);
                Ok(ApplyOutcome::Items)
            }
            Body::Control(control) => {
                Ok(self.apply_control(position.index, entry.now_ms, control, writes, readers))
            }
        }
    }

    fn apply_changes(
        &mut self,
        index: u64,
        now_ms: u64,
        changes: Changes,
        writes: &mut Vec<(Bytes, Option<Bytes>)>,
        calls: &mut RecentCalls,
    ) -> Result<(), Corrupt> {
        let (first, mut old_bytes, mut new_bytes) = (writes.len(), 0, 0);
        for (ordinal, change) in (0..).zip(changes) {
            let change = change?;
            old_bytes += change.old.as_ref().map_or(0, Bytes::len);
            new_bytes += change.stored.as_ref().map_or(0, Bytes::len);
            if let Some(call) = change.call {
                calls.record(call, Offset { index, ordinal }, now_ms);
            }
            let created = i64::from(change.stored.is_some()) - i64::from(change.version_before.is_some());
            self.items = self.items.wrapping_add_signed(created);
            self.bytes = self.bytes.wrapping_add_signed(change.growth.into());
            self.indexing.indexes.update_entries(&change, &mut self.indexing.sizes, writes)?;
            self.indexing.update_vectors(&change, writes)?;
            writes.push((change.key, change.stored));
        }
        // The store counts its memory by the items that it is given. As parts of this entry they would keep far more.
        if old_bytes > 2 * new_bytes {
            for stored in writes[first..].iter_mut().filter_map(|(_, stored)| stored.as_mut()) {
                *stored = Bytes::copy_from_slice(stored);
            }
        }
        Ok(())
    }

    fn add_shard(
        &mut self,
        index: u64,
        now_ms: u64,
        stream_ms: u64,
        view_type: StreamViewType,
    ) -> ApplyOutcome {
        // A leader whose catalog is older than its log may ask again for a shard that existed already.
        if self.open_shard().is_some() || stream_ms <= self.newest_stream_ms {
            return ApplyOutcome::Items;
        }
        self.newest_stream_ms = stream_ms;
        self.shards.push(ShardState {
            stream_ms,
            view_type,
            opened: index,
            closed: None,
            closed_ms: None,
            rollovers: Vec::new(),
            since_ms: Some(now_ms + 1),
        });
        ApplyOutcome::Shards
    }

    fn apply_control(
        &mut self,
        index: u64,
        now_ms: u64,
        control: Control,
        writes: &mut Vec<(Bytes, Option<Bytes>)>,
        readers: &mut Checkpoints,
    ) -> ApplyOutcome {
        match control {
            Control::OpenShard { stream_ms, view_type } => {
                self.add_shard(index, now_ms, stream_ms, view_type)
            }
            Control::CloseShard { stream_ms } => {
                let shard = self.shards.iter_mut().find(|shard| shard.stream_ms == stream_ms);
                if let Some(shard) = shard.filter(|shard| shard.closed.is_none()) {
                    shard.closed = Some(index);
                    shard.closed_ms = Some(now_ms);
                }
                ApplyOutcome::Shards
            }
            Control::Trim { index: to, changes_end, before_ms } => {
                assert!(to < index, "a trim at {index} reaches {to}");
                self.trim(to, changes_end, before_ms, readers);
                ApplyOutcome::Trimmed
            }
            Control::Expire(expiry) => {
                assert!(expiry.index < index, "an expiry at {index} reaches {}", expiry.index);
                self.expire(expiry);
                ApplyOutcome::Trimmed
            }
            Control::Progress(progress) => {
                for (reader, kept) in progress {
                    readers.store(reader, kept.filter(|_| self.keeps_readers(reader.stream_ms)));
                }
                ApplyOutcome::Progress
            }
            Control::Indexes(indexes) => {
                let has_no_items = self.items == 0 && !self.is_estimated;
                self.indexing.update(indexes, index, now_ms, has_no_items);
                ApplyOutcome::Items
            }
            Control::Vectors(step) => {
                self.indexing.apply_vector_step(step, writes);
                ApplyOutcome::Items
            }
            Control::BackfillExpiry { added, removed, progress } => {
                writes.extend(removed.into_iter().map(|key| (key, None)));
                writes.extend(added.into_iter().map(|key| (key, Some(expiry::marker()))));
                self.indexing.expiry_backfill =
                    progress.unwrap_or(std::mem::take(&mut self.indexing.expiry_backfill));
                ApplyOutcome::Items
            }
            Control::Split { cuts } => {
                self.seal(index, now_ms, cuts, readers);
                ApplyOutcome::Shards
            }
            Control::Recount(recount) => {
                self.correct_sizes(recount);
                ApplyOutcome::Items
            }
            Control::Rollover => {
                if let Some(shard) = self.shards.last_mut().filter(|shard| shard.closed.is_none()) {
                    shard.rollovers.push(shard.next_rollover(index, now_ms, self.eras.current()));
                }
                ApplyOutcome::Shards
            }
            Control::Stamp { .. } | Control::Era(_) | Control::Due(_) | Control::KnownCheckpoints { .. } => {
                ApplyOutcome::Items
            }
            Control::Digest { is_urgent } => ApplyOutcome::Digest { is_urgent },
            Control::Misdated(span) => {
                self.misdated.add(span);
                ApplyOutcome::Items
            }
            Control::DeleteTable { cluster_id } => {
                self.deleted_in = Some(cluster_id);
                ApplyOutcome::Items
            }
            Control::Offload(offload) => {
                if self.cut_index() < Some(offload.index) {
                    self.offloaded = Some(offload.into());
                }
                ApplyOutcome::Items
            }
        }
    }
}

/// Adds the calls that asked for the changes of an entry to `calls`.
pub fn record_calls(index: u64, entry: Entry, calls: &mut RecentCalls) -> Result<(), Corrupt> {
    let Body::Changes(changes) = entry.body else { return Ok(()) };
    for (ordinal, change) in (0..).zip(changes) {
        if let Some(call) = change?.call {
            calls.record(call, Offset { index, ordinal }, entry.now_ms);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::{Change, Checkpoint, ReaderId, entry::Encoder};

    #[test]
    fn the_end_of_a_trimmed_shard_outlasts_the_trims_of_a_later_stream() {
        let shard = |stream_ms, opened, closed| ShardState {
            stream_ms,
            view_type: StreamViewType::KeysOnly,
            opened,
            closed,
            closed_ms: closed,
            rollovers: Vec::new(),
            since_ms: None,
        };
        let after = |index| Offset { index, ordinal: 1 };
        let mut state =
            State { shards: vec![shard(100, 1, Some(10)), shard(200, 12, None)], ..State::default() };
        assert_eq!(state.trim_steps(11), [11]);
        assert_eq!(state.trim_steps(20), [10, 20]);
        assert_eq!(state.trimmed_ranges(20).collect::<Vec<_>>(), [1..=10, 12..=20]);
        state.trim(10, Some(after(8)), None, &mut Checkpoints::default());
        state.trim(20, Some(after(19)), None, &mut Checkpoints::default());
        assert!(state.has_finished(100, after(8)));
        assert!(!state.has_finished(100, after(7)));
    }

    #[test]
    fn a_checkpoint_outlasts_its_shard_once_all_replicas_agree_on_that() {
        for has_eras in [false, true] {
            let shard = ShardState {
                stream_ms: 100,
                view_type: StreamViewType::KeysOnly,
                opened: 1,
                closed: Some(10),
                closed_ms: Some(10),
                rollovers: Vec::new(),
                since_ms: None,
            };
            let mut state = State { shards: vec![shard], ..State::default() };
            if has_eras {
                state.eras.begin(EraId { generation: 1, ..EraId::default() }, 1);
            }
            let reader = ReaderId { id: 1, stream_ms: 100 };
            let mut readers = Checkpoints::default();
            readers.store(reader, Some(Checkpoint { epoch: 1, position: Bytes::new(), number: 0 }));
            state.trim(10, Some(Offset { index: 8, ordinal: 1 }), None, &mut readers);
            assert_eq!(state.shards, []);
            assert_eq!(readers.get(reader).is_some(), has_eras);
        }
    }

    #[test]
    fn other_readers_see_expired_records_as_if_they_were_trimmed() {
        let shard = |stream_ms, opened, closed| ShardState {
            stream_ms,
            view_type: StreamViewType::KeysOnly,
            opened,
            closed,
            closed_ms: closed,
            rollovers: Vec::new(),
            since_ms: None,
        };
        let mut held =
            State { shards: vec![shard(100, 1, Some(10)), shard(200, 12, None)], ..State::default() };
        let mut trimmed = held.clone();
        for index in [5, 10, 15, 20] {
            let (changes_end, before_ms) =
                (Some(Offset { index: index - 1, ordinal: 1 }), Some(index * 1000));
            held.expire(ExpiredRecords { index, changes_end, before_ms });
            trimmed.trim(index, changes_end, before_ms, &mut Checkpoints::default());
            assert_eq!(*held.visible(), trimmed);
        }
        assert_eq!((held.trimmed, held.shards.len(), held.expired.len()), (None, 2, 2));
    }

    #[test]
    fn a_trim_from_before_the_first_stream_is_no_gap_in_that_stream() {
        let mut state = State::default();
        state.trim(5, None, None, &mut Checkpoints::default());
        // The stream begins at entry 8, and has had no record when the next trim comes.
        state.trim(12, Some(state.trimmed_records_end()), None, &mut Checkpoints::default());
        assert!(state.has_all_from(9, 0));
        assert!(!state.has_all_from(5, 1));
    }

    #[test]
    fn a_small_item_does_not_keep_its_large_old_image_in_memory() -> Result<(), Corrupt> {
        for (old_bytes, is_kept) in [(100, true), (1000, false)] {
            let [old, stored] = [old_bytes, 100].map(|bytes| Some(vec![0; bytes].into()));
            let (key, growth, version_before, call, is_expiry) = Default::default();
            let mut encoder = Encoder::new(1, 0);
            encoder.push(&Change { key, growth, version_before, call, old, stored, is_expiry, writer: None });
            let (bytes, mut writes) = (encoder.finish(), Vec::new());
            let (entry, (mut calls, mut readers)) = (Entry::decode(bytes.clone())?, Default::default());
            State::default().apply(
                Position::new(1, 0),
                Some(entry),
                &mut writes,
                &mut calls,
                &mut readers,
            )?;
            let [(_, Some(stored))] = &writes[..] else { panic!("one item is written") };
            assert_eq!(bytes.as_ptr_range().contains(&stored.as_ptr()), is_kept);
        }
        Ok(())
    }
}
