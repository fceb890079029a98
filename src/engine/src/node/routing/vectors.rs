//! Searches a vector index: reads the partitions side by side, each page by page, and merges their nearest items.
//!
//! Each page is a request of its own, which is routed by its first key. So a long search goes on through splits, moves and
//! failures, and other tables get their turns between its pages.

use std::{collections::VecDeque, ops::Bound};

use futures::{StreamExt, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use watertable_core::{
    model::id::{GroupId, TableId},
    partition::{KeyRange, Nearest, NeighborPage, VectorSearch, part_of, search_page},
};
use watertable_raft::read_partition_state;
use watertable_storage::Items;

use super::{
    client_reads::{self, ClientRead},
    items::key_of,
    partition::{PartitionRequest, ReadFrom},
};
use crate::node::{Error, Node, replica::handle::Replica};

/// How many pages of one search are read at once, at most.
const PAGES_AT_ONCE: usize = 8;
/// About how many bytes of entries a page reads. From the cache, that takes a few milliseconds.
const PAGE_BYTES: usize = 16 * 1024 * 1024;

/// Searches the first entries in a range of one partition. Since format 17.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SearchPage {
    pub search: VectorSearch,
    pub range: KeyRange,
    /// Other pages have found enough items within this distance.
    pub distance_max: f64,
    /// Whether to see every write acknowledged before. Since format 18; older versions skip it.
    #[serde(default)]
    pub consistent: bool,
}

impl SearchPage {
    fn read(&self, items: &dyn Items, group: GroupId) -> Result<NeighborPage, Error> {
        let unreadable = |error| Error::unreadable_items(watertable_core::partition::Error::View(error));
        let view = items.vector_view().map_err(unreadable)?;
        // The state is taken from the same view, so that a page never sees a part of an index.
        let state = read_partition_state(&*view, group)
            .map_err(|error| Error::unavailable(format!("the replica cannot read its state: {error}")))?;
        if !state.indexing.has_filled(&self.search.index) {
            return Err(Error::unavailable("the replica does not have the whole vector index yet"));
        }
        search_page(&*view, &self.search, &self.range, self.distance_max, PAGE_BYTES)
            .map_err(Error::unreadable_items)
    }
}

impl ClientRead for SearchPage {
    fn with_consistency(self, consistent: bool) -> Self {
        Self { consistent, ..self }
    }
}

impl PartitionRequest for SearchPage {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::for_consistency(self.consistent)
    }

    fn for_any_replica(&self) -> Option<Self> {
        Some(self.clone().with_consistency(false))
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<NeighborPage, Error> {
        if part_of(&self.range, replica.range).as_ref() != Some(&self.range) {
            return Err(Error::Moved);
        }
        node.ensure_readable(replica, self.consistent).await?;
        let group = replica.group.id();
        let page = async { node.read_page(replica.table, move |items| self.read(items, group)).await? };
        replica.read_items(&[], page).await
    }
}

/// Finds the nearest items in a range of a table's vector index. Also returns how many bytes of entries were read.
pub(crate) async fn search(
    node: &Node,
    table: TableId,
    search: &VectorSearch,
    range: &KeyRange,
) -> Result<(Nearest, u64), Error> {
    let started = Instant::now();
    // The pages of a search can hold many large items, so only a few searches run at once.
    let _turn = node.admit_large_batch(table).await?;
    let mut unread = VecDeque::from(node.split_by_partition(range, false)?);
    let mut reading = FuturesUnordered::new();
    let mut nearest = Nearest::new(search.count);
    let mut bytes = 0;
    let mut pages_at_once = PAGES_AT_ONCE;
    loop {
        while reading.len() < pages_at_once
            && let Some(range) = unread.pop_front()
        {
            let distance_max = nearest.distance_max();
            let request = SearchPage { search: search.clone(), range, distance_max, consistent: false };
            reading.push(read_page(node, request));
        }
        let Some((range, result)) = reading.next().await else { break };
        match result {
            Ok(page) => {
                bytes += page.bytes;
                nearest.merge(page.neighbors);
                unread.extend(page.last_key.map(|last_key| (Bound::Excluded(last_key), range.1)));
            }
            Err(Error::Moved) => unread.extend(parts_after_split(node, &range)?),
            // The page may have waited only for the other pages of this search. It is refused for good once it waits alone.
            Err(Error::Overloaded) if !reading.is_empty() => {
                pages_at_once = pages_at_once.min(reading.len());
                unread.push_back(range);
            }
            Err(error) => return Err(error),
        }
    }
    node.shared.metrics.record_read(started.elapsed());
    Ok((nearest, bytes))
}

async fn read_page(node: &Node, request: SearchPage) -> (KeyRange, Result<NeighborPage, Error>) {
    let range = request.range.clone();
    let result = client_reads::send(node, key_of(&range.0), request).await;
    (range, result)
}

/// Divides a range that is no longer in one partition. The request has reached a child, so this node knows of the split.
fn parts_after_split(node: &Node, range: &KeyRange) -> Result<Vec<KeyRange>, Error> {
    let parts = node.split_by_partition(range, false)?;
    if parts.len() < 2 {
        return Err(Error::splitting());
    }
    Ok(parts)
}
