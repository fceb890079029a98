//! Keeps a reader within one [`Timeline`] of its table.
//!
//! A reader's position is checked once, against one version of the catalog. If the table is forked after that, the reader must
//! begin again, so that the position is checked again.

use watertable_core::{
    catalog::{Catalog, ShardKey, ShardPosition, Table},
    model::id::{GroupId, TableId, Timeline},
    stream::{Mark, SequenceNumber, StreamArn},
};

use super::StreamRef;
use crate::node::{Error, Node};

/// The timeline in which a reader has begun.
#[derive(Clone, Copy, Debug)]
pub struct ReadTimeline {
    table: TableId,
    timeline: Timeline,
}

impl ReadTimeline {
    pub(crate) fn of(table: &Table) -> Self {
        Self { table: table.id, timeline: table.timeline() }
    }

    /// The current timeline of a stream's table, which is at least as new as `at_least` unless that was lost.
    pub(crate) async fn of_stream(node: &Node, arn: &StreamArn, at_least: Timeline) -> Result<Self, Error> {
        let find = async || node.look_up(|catalog| node.find_stream(catalog, arn)).await;
        let mut resolved: StreamRef = find().await?;
        if resolved.table().timeline() < at_least {
            node.catch_up().await?;
            resolved = find().await?;
        }
        Ok(Self::of(resolved.table()))
    }

    pub(crate) fn timeline(self) -> Timeline {
        self.timeline
    }

    /// Errors: `Unavailable` if the table has been forked since.
    pub(crate) fn ensure_current(self, catalog: &Catalog) -> Result<(), Error> {
        if catalog.tables.get(&self.table).is_some_and(|table| table.timeline() != self.timeline) {
            return Err(Error::unavailable("a partition of the table was recovered"));
        }
        Ok(())
    }

    /// Errors: `LostPosition` if a recovery has lost a position that was issued in an earlier timeline.
    pub(crate) fn ensure_kept(
        self,
        catalog: &Catalog,
        issued_in: Timeline,
        shard: ShardKey,
        position: &ShardPosition,
    ) -> Result<(), Error> {
        let table = catalog.tables.get(&self.table);
        if table.is_some_and(|table| table.has_lost(issued_in, shard, position)) {
            return Err(Error::LostPosition);
        }
        Ok(())
    }
}

/// The entry that a sequence number names in a partition; `None` if there is nothing to check. Errors: `LostPosition` if the
/// number's form shows that it is from before a fork and lies beyond it; `Invalid` if the partition never had this number.
pub(crate) fn mark_of_number(
    catalog: &Catalog,
    stream_ms: u64,
    group: GroupId,
    number: SequenceNumber,
) -> Result<Option<Mark>, Error> {
    let Some(partition) = catalog.partitions.get(&group) else { return Ok(None) };
    let table = catalog.tables.get(&partition.table);
    let shard = table.and_then(|table| table.stream(stream_ms)?.shards.get(&group));
    // Such a number is of an ancestor or of another stream. The reader begins with the shard, or is told of a gap.
    if number.has_era() && shard.is_none_or(|shard| number.index < shard.opened) {
        return Ok(None);
    }
    let was_forked = table.is_some_and(|table| !table.forks.is_empty());
    match catalog.numbering(stream_ms, group).mark_of(number) {
        Some(mark) => Ok(shard.map(|_| mark)),
        None if was_forked => Err(Error::LostPosition),
        None => Err(Error::Invalid(format!("Invalid SequenceNumber: {number} lies outside the shard"))),
    }
}

/// The timeline of a partition's table; the first if the catalog does not list the partition.
pub(crate) fn timeline_of(catalog: &Catalog, group: GroupId) -> Timeline {
    let table = catalog.partitions.get(&group).and_then(|partition| catalog.tables.get(&partition.table));
    table.map_or(Timeline::FIRST, Table::timeline)
}
