//! A position in all shards of a table at once, as text. Programs save it with their own data, and start a consumer
//! from it.
//!
//! It does not expire, but the records after it may be trimmed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use watertable_core::{
    catalog::{Catalog, ShardKey, ShardPosition, Streams, Table},
    model::id::{TableId, Timeline},
    stream::{Cursor, token},
};

const PURPOSE: &str = "position";

/// The positions in all shards of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TablePosition {
    pub table: TableId,
    pub positions: BTreeMap<ShardKey, ShardPosition>,
}

impl TablePosition {
    pub(crate) fn seal(&self, timeline: Timeline, secret: &[u8]) -> String {
        token::seal_in(timeline, self, PURPOSE, secret)
    }

    /// Parses a position; `None` if this cluster did not issue it.
    pub(crate) fn open(text: &str, secret: &[u8]) -> Option<(Timeline, Self)> {
        token::open_in(text, PURPOSE, secret)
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
    use watertable_core::model::id::GroupId;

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
        let text = position.seal(Timeline(7), b"secret");
        assert_eq!(TablePosition::open(&text, b"secret"), Some((Timeline(7), position)));
        assert_eq!(TablePosition::open(&text, b"other"), None);
        for bad in ["", "1|", "1|AAAA", "x", &text[..text.len() - 2], &text[2..]] {
            assert_eq!(TablePosition::open(bad, b"secret"), None, "{bad}");
        }
    }
}
