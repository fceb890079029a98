//! Gives positions their [marks](Mark), and checks the marks that readers bring back.
//!
//! A page of records does both by itself. This is for the positions that come without a page.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt, stream};
use watertable_core::{
    catalog::{Catalog, Shard, ShardKey},
    model::id::TableId,
    stream::{Cursor, Fate, Mark},
};

use super::LOOKUPS_MAX;
use crate::node::{Error, Node, log_reader::PageRequest, routing::request::RecordsRequest};

/// The marks of a reader in several shards.
pub(crate) type Marks = BTreeMap<ShardKey, Mark>;

/// A shard as the catalog knows it, also if its partition has retired.
pub(crate) fn listed(catalog: &Catalog, table: TableId, shard: ShardKey) -> Option<&Shard> {
    let stream = catalog.tables.get(&table)?.stream(shard.stream_ms)?;
    stream.shards.get(&shard.group).or_else(|| stream.retired.get(&shard.group))
}

/// What the catalog says of a mark. It is `Unknown` only if a partition can be asked.
fn fate_in(catalog: &Catalog, table: TableId, shard: ShardKey, mark: Mark) -> Fate {
    // A partition whose shard is closed may rest or be gone. One with an open shard knows better, if only its log has gone back.
    let closed = listed(catalog, table, shard).filter(|listed| listed.closed.is_some());
    let fate = closed.map_or(Fate::Unknown, |closed| closed.known_eras().fate(mark));
    match catalog.partitions.get(&shard.group) {
        // A catalog that has gone back gives out the ids of groups again.
        Some(partition) if partition.table != table => Fate::Lost,
        None if shard.group.0 > catalog.last_group => Fate::Lost,
        None if fate == Fate::Unknown => Fate::Kept,
        Some(_) | None => fate,
    }
}

impl Node {
    /// The mark of a cursor; `None` if the partition does not have the shard there, or is of version 0.5.
    pub(crate) async fn mark_at(&self, shard: ShardKey, cursor: Cursor) -> Result<Option<Mark>, Error> {
        match self.ask_for_mark(PageRequest::at_once(Some(cursor), 0).in_shard(shard)).await {
            Err(Error::Trimmed) => Ok(None),
            mark => mark,
        }
    }

    /// Errors: `LostPosition` if a shard's log lacks a marked entry; `Unavailable` if nobody can tell.
    pub(crate) async fn ensure_kept(
        &self,
        table: TableId,
        shard: ShardKey,
        mark: Option<Mark>,
    ) -> Result<(), Error> {
        let Some(mark) = mark else { return Ok(()) };
        if fate_in(&self.catalog(), table, shard, mark) == Fate::Lost {
            self.catch_up().await?; // this node may not have heard of a split or a recovery yet
        }
        match fate_in(&self.catalog(), table, shard, mark) {
            Fate::Kept => Ok(()),
            Fate::Lost => Err(Error::LostPosition),
            Fate::Unknown => {
                let request = PageRequest { mark: Some(mark), ..PageRequest::at_once(None, 0) };
                self.ask_for_mark(request.in_shard(shard)).await.map(drop)
            }
        }
    }

    /// The same for the marks in several shards.
    pub(crate) async fn ensure_all_kept(&self, table: TableId, marks: &Marks) -> Result<(), Error> {
        let checks =
            stream::iter(marks.clone()).map(|(shard, mark)| self.ensure_kept(table, shard, Some(mark)));
        checks.buffer_unordered(LOOKUPS_MAX).try_collect().await
    }

    /// Asks any replica, and then the leader if that replica is behind.
    async fn ask_for_mark(&self, request: RecordsRequest) -> Result<Option<Mark>, Error> {
        if let Some(mark) = self.send(request.group, request).await?.mark {
            return Ok(Some(mark));
        }
        Ok(self.send(request.group, RecordsRequest { consistent: true, ..request }).await?.mark)
    }
}
