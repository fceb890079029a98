//! Where a reader of a whole stream continues, among rollovers, splits and trims.
//!
//! A reader finishes a shard before it begins the children. So its position in a shard says more than that:
//! - it has finished the shard's ancestors;
//! - it must read the shard's descendants from their beginnings.
//!
//! A child's log continues the indexes of its parent's, so a cursor keeps its meaning along a lineage. Only a partition's
//! replicas know which of its records are trimmed. The catalog knows that for those that are split and trimmed completely.

use std::collections::{BTreeMap, BTreeSet};

use super::{Catalog, Shard, ShardSpan, Stream};
use crate::{
    model::id::GroupId,
    stream::{Cursor, ShardId},
};

/// Where a reader is, in the shards in which it has a position.
pub type Positions = BTreeMap<ShardId, Cursor>;

/// Records after a reader's position are trimmed, or may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap;

/// The shards of a stream, and how they descend from each other.
pub struct ShardTree<'a> {
    stream: &'a Stream,
    listed: BTreeMap<ShardId, ShardSpan>,
}

impl Catalog {
    /// The shards of a stream.
    pub fn shard_tree<'a>(&self, stream: &'a Stream) -> ShardTree<'a> {
        self.tree_of(stream, |_| true)
    }

    /// The same, but only those of a partition and its descendants are listed. A stream may have tens of thousands.
    pub fn shard_subtree<'a>(&self, stream: &'a Stream, root: GroupId) -> ShardTree<'a> {
        let unlisted = ShardTree { stream, listed: BTreeMap::new() };
        let is_forgotten = unlisted.shard(root).is_none();
        self.tree_of(stream, |group| {
            is_forgotten || group == root || unlisted.ancestors(group).any(|it| it == root)
        })
    }

    fn tree_of<'a>(&self, stream: &'a Stream, includes: impl Fn(GroupId) -> bool) -> ShardTree<'a> {
        let is_listed = |(group, shard): &(&GroupId, &Shard)| {
            includes(**group)
                && self.partitions.get(group).is_some_and(|it| !(shard.trimmed && it.is_split()))
        };
        let spans = stream.shards.iter().filter(is_listed).flat_map(|(group, _)| stream.spans(*group));
        ShardTree {
            stream,
            listed: spans.filter(|span| span.is_listed).map(|span| (span.id, span)).collect(),
        }
    }
}

/// A closed shard whose records are all trimmed, and which has no [span](Stream::spans) any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForgottenShard {
    /// Its partition has gone on in other shards, and knows where its trimmed records ended.
    RolledOver,
    /// Its partition has retired.
    Retired {
        /// No record of the partition was at or after this cursor.
        end: Cursor,
    },
}

impl Stream {
    /// The shard of an id that lies in a forgotten part of this stream. The ids of that part are not kept, so one between
    /// two that were given out counts, too.
    pub fn forgotten(&self, id: ShardId) -> Option<ForgottenShard> {
        let retired = self.retired.get(&id.group);
        let shard = retired.or_else(|| self.shards.get(&id.group))?;
        // Triggers and consumers show the stream's time in the ids of all shards.
        let begun_ms = shard.parent.map_or(self.stream_ms, |parent| parent.created_ms);
        if id.created_ms <= begun_ms && id.created_ms != self.stream_ms {
            return None;
        }
        if retired.is_some() {
            let mut parents = self.shards.values().chain(self.retired.values()).filter_map(|it| it.parent);
            let is_too_new = parents.any(|last| last.group == id.group && last < id);
            // One that is not trimmed was lost with its records.
            let end = shard.records_end().filter(|_| shard.trimmed && !is_too_new)?;
            return Some(ForgottenShard::Retired { end });
        }
        // A partition forgets its trimmed rollovers but for the last two.
        let [oldest, next, ..] = shard.rollovers[..] else { return None };
        let has_forgotten = shard.opened < oldest.index && next.index <= shard.listed_from;
        (has_forgotten && id.created_ms < oldest.created_ms).then_some(ForgottenShard::RolledOver)
    }
}

impl Shard {
    /// A cursor that no record was at or after, if one is known.
    fn records_end(&self) -> Option<Cursor> {
        self.closed.map(|index| Cursor { index, ordinal: 0 }).into_iter().chain(self.changes_end).min()
    }
}

impl ShardSpan {
    /// The cursor before its first record.
    pub fn beginning(&self) -> Cursor {
        Cursor::after_entry(self.opened)
    }

    /// The cursor after its last record, if it is closed.
    pub fn end(&self) -> Option<Cursor> {
        self.closed.map(|index| Cursor { index, ordinal: 0 })
    }
}

impl ShardTree<'_> {
    /// The shards that clients see, parents before children.
    pub fn listed(&self) -> impl Iterator<Item = &ShardSpan> {
        self.listed.values()
    }

    /// The listed shards that have no listed ancestor.
    pub fn roots(&self) -> Vec<ShardSpan> {
        self.listed().filter(|span| self.listed_ancestor(span).is_none()).copied().collect()
    }

    /// The listed shards that come next after a shard, which may be trimmed: its children, or theirs if those are trimmed.
    pub fn successors(&self, shard: ShardId) -> Vec<ShardSpan> {
        let is_next = |span: &&ShardSpan| {
            self.is_ancestor(shard, span.id) && self.listed_ancestor(span).is_none_or(|it| it <= shard)
        };
        self.listed.range(shard..).map(|(_, span)| span).filter(is_next).copied().collect()
    }

    /// Whether a shard is newer than all that are known of its partition.
    pub fn is_too_new(&self, shard: ShardId) -> bool {
        self.stream.spans(shard.group).last().is_some_and(|newest| newest.id < shard)
    }

    /// Where a reader continues in a shard whose listed ancestors it has finished; `None`: its positions do not say. A cursor
    /// before the shard's beginning lies in a part of the same log that is no longer listed: a replica must confirm that no
    /// record was trimmed after it.
    pub fn resume(&self, positions: &Positions, span: &ShardSpan) -> Result<Option<Cursor>, Gap> {
        if let Some(cursor) = positions.get(&span.id) {
            return Ok(Some(span.beginning().max(*cursor)));
        }
        if self.has_descendant(positions, span.id) {
            return Ok(span.end());
        }
        let Some((nearest, cursor)) = positions.iter().rfind(|(id, _)| self.is_ancestor(**id, span.id))
        else {
            return Ok(None);
        };
        self.check_trimmed(positions, (*nearest, *cursor), self.ancestors(span.id.group))?;
        let is_first = self.shard(span.id.group).is_some_and(|shard| shard.opened == span.opened);
        Ok(Some(if is_first || cursor.index >= span.opened {
            span.beginning().max(*cursor)
        } else {
            *cursor
        }))
    }

    /// Checks the lineages that end in a partition which was split after the stream was turned off, and is trimmed. No listed
    /// shard [resumes](Self::resume) them.
    pub fn check_ends(&self, positions: &Positions) -> Result<(), Gap> {
        let shards = || self.stream.shards.iter().chain(&self.stream.retired);
        let parents: BTreeSet<GroupId> =
            shards().filter_map(|(_, shard)| Some(shard.parent?.group)).collect();
        let listed: BTreeSet<GroupId> = self.listed.keys().map(|id| id.group).collect();
        for (group, _) in
            shards().filter(|(group, it)| it.trimmed && !parents.contains(group) && !listed.contains(group))
        {
            let end = ShardId { created_ms: u64::MAX, group: *group };
            if let Some((id, cursor)) = positions.iter().rfind(|(id, _)| self.is_ancestor(**id, end)) {
                self.check_trimmed(positions, (*id, *cursor), std::iter::once(*group))?;
            }
        }
        Ok(())
    }

    /// Checks that a reader at a position has missed nothing in those trimmed partitions of a lineage, youngest first, that
    /// come after it.
    fn check_trimmed(
        &self,
        positions: &Positions,
        (from, cursor): (ShardId, Cursor),
        lineage: impl Iterator<Item = GroupId>,
    ) -> Result<(), Gap> {
        let is_finished = |group| positions.keys().any(|id| self.ancestors(id.group).any(|it| it == group));
        for group in lineage.take_while(|group| *group >= from.group).filter(|group| !is_finished(*group)) {
            if self.shard(group).and_then(Shard::records_end).is_none_or(|end| cursor < end) {
                return Err(Gap);
            }
        }
        Ok(())
    }

    /// The shards in which a reader may have to start that wants the records since a time, ms since 1970, wherever its
    /// positions do not say otherwise.
    pub fn unplaced(&self, positions: &Positions, since_ms: u64) -> Vec<ShardSpan> {
        // A child is no older than the last record of its parent.
        let too_old = self.listed().filter(|span| span.id.created_ms < since_ms);
        let too_old: BTreeSet<ShardId> = too_old.filter_map(|span| self.listed_ancestor(span)).collect();
        let is_placed =
            |span: &ShardSpan| self.has_start(positions, span.id) || self.has_descendant(positions, span.id);
        self.listed().filter(|span| !too_old.contains(&span.id) && !is_placed(span)).copied().collect()
    }

    /// Gives a reader a position in each lineage of [unplaced](Self::unplaced) shards: in the oldest shard that has not ended
    /// where the reader starts. `starts`: that place in each shard's partition.
    pub fn place(
        &self,
        positions: &mut Positions,
        unplaced: &[ShardSpan],
        starts: &BTreeMap<GroupId, Cursor>,
    ) {
        for span in unplaced {
            let start = span.beginning().max(starts[&span.id.group]);
            let is_over = span.end().is_some_and(|end| end <= start) && !self.successors(span.id).is_empty();
            if !is_over && !self.has_start(positions, span.id) {
                positions.insert(span.id, start);
            }
        }
    }

    /// Whether a reader has a position in a shard or in an ancestor.
    fn has_start(&self, positions: &Positions, shard: ShardId) -> bool {
        positions.keys().any(|id| *id == shard || self.is_ancestor(*id, shard))
    }

    /// Whether a reader has a position in a descendant of a shard.
    pub fn has_descendant(&self, positions: &Positions, shard: ShardId) -> bool {
        positions.keys().any(|id| self.is_ancestor(shard, *id))
    }

    fn listed_ancestor(&self, span: &ShardSpan) -> Option<ShardId> {
        let parent = span.parent?;
        if self.listed.contains_key(&parent) {
            return Some(parent);
        }
        // Before format 12, a partition could be trimmed before its parent.
        let mut parents = std::iter::once(span.id.group).chain(self.ancestors(span.id.group));
        parents.find_map(|group| self.shard(group)?.parent.filter(|parent| self.listed.contains_key(parent)))
    }

    /// Whether one shard descends from another.
    pub fn is_ancestor(&self, older: ShardId, younger: ShardId) -> bool {
        if older >= younger || older.group == younger.group {
            return older < younger;
        }
        // Of partitions that retired before format 12, only the children's parents are known. Any may descend from any other.
        let is_forgotten = |group| self.shard(group).is_none();
        let may_be_forgotten = older.created_ms >= self.stream.stream_ms && is_forgotten(older.group);
        self.ancestors(younger.group)
            .any(|group| group == older.group || (may_be_forgotten && is_forgotten(group)))
    }

    /// The partitions from which one descends in this stream, its parent first.
    fn ancestors(&self, group: GroupId) -> impl Iterator<Item = GroupId> {
        let parent = |group: &GroupId| Some(self.shard(*group)?.parent?.group);
        std::iter::successors(parent(&group), parent)
    }

    fn shard(&self, group: GroupId) -> Option<&Shard> {
        self.stream.shards.get(&group).or_else(|| self.stream.retired.get(&group))
    }
}

#[cfg(test)]
#[path = "lineage_test.rs"]
mod tests;
