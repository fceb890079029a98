//! A position in all shards of a table at once, as text. Programs save it with their own data, and start a consumer
//! from it.
//!
//! It does not expire, but the records after it may be trimmed.

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use watertable_core::{
    catalog::{Catalog, ShardKey, ShardPosition, Streams, Table},
    model::id::{TableId, Timeline},
    stream::{Cursor, Mark, token},
};

use crate::node::{LOOKUPS_MAX, Marks, Node, marks};

const PURPOSE: &str = "position";

/// The positions in all shards of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TablePosition {
    pub table: TableId,
    pub positions: BTreeMap<ShardKey, ShardPosition>,
}

impl TablePosition {
    /// The position as text. In each shard it gets the later of two marks: the given one, and the last that the catalog knows.
    pub(crate) fn seal(&self, timeline: Timeline, marks: &Marks, catalog: &Catalog) -> String {
        let mark = |(shard, position): (&ShardKey, &ShardPosition)| {
            let listed = marks::listed(catalog, self.table, *shard).and_then(|listed| {
                let index = if position.is_done() { listed.closed? } else { position.cursor()?.last_index() };
                Some(listed.known_eras().mark(index))
            });
            Some((*shard, listed.max(marks.get(shard).copied())?))
        };
        let marks: Marks = self.positions.iter().filter_map(mark).collect();
        // A position keeps its text through an upgrade, so a program that compares it with a saved one sees no change.
        let is_implied = |(shard, cursor)| marks.get(&shard) == Some(&Mark::before_eras(cursor));
        if marks.values().all(|mark| mark.era.is_first()) && self.cursors().all(is_implied) {
            return token::seal_unmarked(timeline, self, PURPOSE, &catalog.secret);
        }
        token::seal_in(timeline, &marks, self, PURPOSE, &catalog.secret)
    }

    /// Parses a position; `None` if this cluster did not issue it.
    pub(crate) fn open(text: &str, secret: &[u8]) -> Option<(Timeline, Marks, Self)> {
        let token::Opened { value, timeline, marks } = token::open_in::<Self, Marks>(text, PURPOSE, secret)?;
        let before_eras =
            || value.cursors().map(|(shard, cursor)| (shard, Mark::before_eras(cursor))).collect();
        Some((timeline, marks.unwrap_or_else(before_eras), value))
    }

    /// Asks the partitions for the marks. A partition without a majority is left out, so that it does not hold up the others.
    pub(crate) async fn find_marks(&self, node: &Node) -> Marks {
        let cursors: Vec<_> = self.cursors().filter(|(shard, _)| node.has_live_quorum(shard.group)).collect();
        let marks = stream::iter(cursors)
            .map(|(shard, cursor)| async move { Some((shard, node.mark_at(shard, cursor).await.ok()??)) });
        let marks: Vec<_> = marks.buffer_unordered(LOOKUPS_MAX).collect().await;
        marks.into_iter().flatten().collect()
    }

    /// The cursors in the shards that are begun and not finished.
    fn cursors(&self) -> impl Iterator<Item = (ShardKey, Cursor)> {
        let cursors =
            self.positions.iter().filter_map(|(shard, position)| Some((*shard, position.cursor()?)));
        cursors.filter(|(_, cursor)| *cursor != Cursor::AFTER_GAP)
    }

    /// Whether a recovery has lost changes before it. The partitions that are gone do not count:
    /// [`among`](Self::among) reports a gap for them.
    pub(crate) fn is_lost(&self, issued_in: Timeline, catalog: &Catalog, table: &Table) -> bool {
        let is_gone = |shard: &ShardKey| {
            let was_forked = table.forks.iter().any(|fork| fork.last_indexes.contains_key(&shard.group));
            was_forked && !catalog.partitions.contains_key(&shard.group)
        };
        let mut positions = self.positions.iter().filter(|(shard, _)| !is_gone(shard));
        positions.any(|(shard, position)| table.has_lost(issued_in, *shard, position))
    }

    /// The positions in the shards that are left. If one that has retired was not read to its end, the oldest shards that
    /// were not begun start [after a gap](Cursor::AFTER_GAP).
    pub(crate) fn among(self, table: &Table, streams: Streams) -> BTreeMap<ShardKey, ShardPosition> {
        let has_retired = |shard: &ShardKey| {
            table.stream(shard.stream_ms).is_some_and(|stream| !stream.shards.contains_key(&shard.group))
        };
        let (retired, mut positions): (BTreeMap<_, _>, BTreeMap<_, _>) =
            self.positions.into_iter().partition(|(shard, _)| has_retired(shard));
        let missed = retired.values().filter(|position| **position != ShardPosition::Done);
        let restart = missed.map(|position| match position {
            ShardPosition::At(_) => ShardPosition::At(Some(Cursor::AFTER_GAP)),
            _ => ShardPosition::Copying { after: None, next: Some(Cursor::AFTER_GAP) },
        });
        let restart = restart.min();
        for shard in streams.shards(table).filter(|shard| !table.parents.contains_key(&shard.group)) {
            // A position at the end of a shard does not name its children, which may have retired, too.
            let parent = table.stream(shard.stream_ms).and_then(|it| it.shards.get(&shard.group)?.parent);
            let skipped =
                parent.filter(|parent| !retired.contains_key(&ShardKey { group: parent.group, ..shard }));
            if let Some(restart) =
                restart.clone().or(skipped.map(|_| ShardPosition::At(Some(Cursor::AFTER_GAP))))
            {
                positions.entry(shard).or_insert(restart);
            }
        }
        positions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use watertable_core::{model::id::GroupId, stream::EraId};

    #[test]
    fn positions_open_with_their_secret_only() {
        let shard = |stream_ms, group| ShardKey { stream_ms, group: GroupId(group) };
        let copying = ShardPosition::Copying { after: Some(b"key"[..].into()), next: None };
        let positions = BTreeMap::from([
            (shard(7, 2), ShardPosition::At(Some(Cursor { index: 9, ordinal: 1 }))),
            (shard(7, 3), copying),
            (shard(8, 3), ShardPosition::Done),
        ]);
        let position = TablePosition { table: TableId(4), positions };
        let catalog = Catalog::default();
        let marks = Marks::from([(shard(7, 2), Mark { index: 9, era: EraId::default().next(5) })]);
        let text = position.seal(Timeline(7), &marks, &catalog);
        assert_eq!(TablePosition::open(&text, &catalog.secret), Some((Timeline(7), marks, position)));
        assert_eq!(TablePosition::open(&text, b"other"), None);
        for bad in ["", "1|", "1|AAAA", "x", &text[..text.len() - 2], &text[2..]] {
            assert_eq!(TablePosition::open(bad, &catalog.secret), None, "{bad}");
        }
    }
}
