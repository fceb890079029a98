//! What all readers of a table's streams share: how a shard is identified, a position in it, and when it may be read.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Catalog, ShardStart, Table};
use crate::{
    model::{format, id::GroupId},
    stream::{Cursor, ShardId},
};

/// Identifies a shard of a table, with all its rollovers: triggers and consumers read on across them. Stored and sent as a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u64, GroupId)", into = "(u64, GroupId)")]
pub struct ShardKey {
    /// Its stream, ms since 1970.
    pub stream_ms: u64,
    /// Its partition.
    pub group: GroupId,
}

impl ShardKey {
    /// The id that triggers and consumers show.
    pub fn id(self) -> ShardId {
        ShardId { created_ms: self.stream_ms, group: self.group }
    }
}

impl Catalog {
    /// The number that sets the ids of readers in a partition's log apart from those in other logs. A first child inherits its
    /// parent's checkpoints, so since format 10 the ids differ between partitions.
    pub fn reader_salt(&self, group: GroupId) -> u128 {
        let has_own_ids =
            self.partitions.get(&group).is_none_or(|partition| partition.format >= format::SPLITS);
        if has_own_ids { group.0.into() } else { 0 }
    }
}

impl From<ShardId> for ShardKey {
    fn from(id: ShardId) -> Self {
        Self { stream_ms: id.created_ms, group: id.group }
    }
}

impl From<(u64, GroupId)> for ShardKey {
    fn from((stream_ms, group): (u64, GroupId)) -> Self {
        Self { stream_ms, group }
    }
}

impl From<ShardKey> for (u64, GroupId) {
    fn from(shard: ShardKey) -> Self {
        (shard.stream_ms, shard.group)
    }
}

/// Which streams of its table a trigger or a consumer reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Streams {
    /// One stream.
    Only(u64),
    /// A stream and all later ones: turning the stream off and on again does not end the reader.
    Since(u64),
    /// The streams from the first up to the second: an event source mapping that was moved to a later stream of its table.
    /// Since format 18.
    Between(u64, u64),
}

impl Streams {
    /// Whether a stream is one of these.
    pub fn contains(self, stream_ms: u64) -> bool {
        match self {
            Self::Only(only) => stream_ms == only,
            Self::Since(first) => stream_ms >= first,
            Self::Between(first, last) => (first..=last).contains(&stream_ms),
        }
    }

    /// The first stream, ms since 1970.
    pub fn first_ms(self) -> u64 {
        let (Self::Only(first) | Self::Since(first) | Self::Between(first, _)) = self;
        first
    }

    /// The last stream, ms since 1970; `None`: later streams follow without end.
    pub fn last_ms(self) -> Option<u64> {
        match self {
            Self::Only(last) | Self::Between(_, last) => Some(last),
            Self::Since(_) => None,
        }
    }

    /// The known shards of these streams, those of older streams first.
    pub fn shards(self, table: &Table) -> impl Iterator<Item = ShardKey> {
        let streams = table.streams.iter().filter(move |stream| self.contains(stream.stream_ms));
        streams
            .flat_map(|it| it.shards.keys().map(|group| ShardKey { stream_ms: it.stream_ms, group: *group }))
    }

    /// The shards that a reader may read now: those that it has not finished, but whose ancestors it has. This keeps
    /// the changes of each item in order.
    pub(super) fn readable(self, table: &Table, is_done: impl Fn(ShardKey) -> bool) -> Vec<ShardKey> {
        let unfinished: Vec<ShardKey> = self.shards(table).filter(|shard| !is_done(*shard)).collect();
        let oldest: BTreeMap<GroupId, u64> =
            unfinished.iter().rev().map(|it| (it.group, it.stream_ms)).collect();
        let may_begin = |shard: &ShardKey| {
            oldest[&shard.group] == shard.stream_ms
                && !table.ancestors(shard.group).any(|it| oldest.contains_key(&it))
        };
        unfinished.iter().copied().filter(may_begin).collect()
    }
}

impl Table {
    /// A reader's state in the nearest shard before this one that it has begun: in an earlier stream, or of an ancestor.
    pub(super) fn state_before<'a, T>(
        &self,
        shard: ShardKey,
        states: &'a BTreeMap<ShardKey, T>,
    ) -> Option<&'a T> {
        let last_in = |group| {
            let is_before = |key: &ShardKey| key.group == group && *key < shard;
            states.iter().rev().find_map(|(key, state)| is_before(key).then_some(state))
        };
        [shard.group].into_iter().chain(self.ancestors(shard.group)).find_map(last_in)
    }

    /// Has a reader begin every shard at its beginning if it is to read some of an ancestor. Its own trim horizon would hide a
    /// gap between them.
    pub fn continue_starts(&self, starts: &mut BTreeMap<ShardKey, ShardStart>) {
        let located = starts.clone();
        for (key, start) in starts {
            let Some(stream) = self.stream(key.stream_ms) else { continue };
            let is_read = |group| {
                let cursor = located.get(&ShardKey { group, ..*key }).and_then(|start| start.cursor());
                let closed = stream.shards.get(&group).and_then(|shard| shard.closed);
                cursor.zip(closed).is_some_and(|(cursor, closed)| cursor.index < closed)
            };
            if let Some(shard) =
                stream.shards.get(&key.group).filter(|_| self.ancestors(key.group).any(is_read))
            {
                *start = ShardStart::At(Cursor::after_entry(shard.opened));
            }
        }
    }
}

/// How far a shard has been read. Later positions compare as greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ShardPosition {
    /// The partition's items are being copied in key order: those up to `after` are copied, and their changes before
    /// `next` are read. Both absent: nothing is copied yet.
    Copying {
        /// The stored key of the last copied item.
        #[serde(rename = "behind")]
        after: Option<Bytes>,
        /// Where to continue reading the changes of copied items.
        next: Option<Cursor>,
    },
    /// Everything before this cursor is read. Absent: reading starts at the trim horizon, wherever that is then.
    At(Option<Cursor>),
    /// The shard is closed and completely read.
    Done,
    /// The shard is completely read, but its partition was split during the copy. The children continue that. Since
    /// format 10.
    DoneCopying {
        /// The stored key of the last copied item.
        after: Option<Bytes>,
    },
}

impl ShardPosition {
    /// The position after a log entry. Unlike with the trim horizon, a reader that starts here notices if records were
    /// trimmed before it read them.
    pub fn after_entry(index: u64) -> Self {
        Self::At(Some(Cursor::after_entry(index)))
    }

    /// Whether nothing is left to read in the shard.
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done | Self::DoneCopying { .. })
    }

    /// Where reading the log continues; `None`: at the trim horizon, or not at all.
    pub fn cursor(&self) -> Option<Cursor> {
        match self {
            Self::Copying { next, .. } | Self::At(next) => *next,
            Self::Done | Self::DoneCopying { .. } => None,
        }
    }
}
