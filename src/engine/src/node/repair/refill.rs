//! Refills the holes of the item store with the items of other replicas, page by page, while entries are applied.
//!
//! For each page:
//!
//! 1. The store begins to note which keys are written. The replica is then at some index `start`.
//! 2. Any other replica that can read the page sends it as of an index `sent`, which is at least `start`.
//! 3. This replica waits until it has applied `sent`.
//! 4. The store takes the page, except for the noted keys.
//!
//! A key that was not noted has not changed since `start`, so its value at `sent` is its present one. A noted key has got its present
//! value from the log.

use std::{
    ops::{Bound, ControlFlow},
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};
use watertable_core::{
    catalog::Partition,
    model::id::GroupId,
    partition::{Span, all_ranges},
};
use watertable_raft::{PartitionState, read_partition_state};
use watertable_storage::{Items, ItemsView, next_key};

use super::{FETCH_TIMEOUT, donors, intersection, items::on_store, parts_in, wake_everywhere};
use crate::node::{
    Error, Node, Replica,
    routing::partition::{PartitionRequest, ReadFrom},
};

/// About how many bytes a page has.
const PAGE_BYTES: usize = 1024 * 1024;
/// How long a replica waits until it has applied the index of a page.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads a page of stored keys with their stored values, from any space of a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetStoredItems {
    range: Span,
    /// The page must be as of this index of the log, or a later one.
    min_index: u64,
}

/// The response to [`GetStoredItems`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredItems {
    /// The items are as of this index of the log.
    index: u64,
    /// The page has all items from the start of the requested range up to here.
    end: Option<Bytes>,
    items: Vec<(Bytes, Bytes)>,
}

/// The index as of which a replica's items are. After a snapshot they are newer than the applied index.
fn items_index(state: &PartitionState) -> u64 {
    state.applied.max(state.items_at).map_or(0, |at| at.index)
}

fn stored_state(view: &dyn ItemsView, group: GroupId) -> Result<PartitionState, Error> {
    read_partition_state(view, group).map_err(|error| Error::unavailable(error.to_string()))
}

impl PartitionRequest for GetStoredItems {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::AnyReplica
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<StoredItems, Error> {
        let own = all_ranges(replica.table, replica.range);
        if !own.iter().any(|own| intersection(own, &self.range).as_ref() == Some(&self.range)) {
            return Err(Error::Moved);
        }
        // Under load, the asking replica may be a moment ahead of this one.
        let mut state = replica.state.clone();
        let _ =
            timeout(APPLY_TIMEOUT / 5, state.wait_for(|state| items_index(state) >= self.min_index)).await;
        let items = node.items().clone();
        let group = replica.group.id();
        node.run_blocking(move || self.read(&*items, group)).await?
    }
}

impl GetStoredItems {
    fn read(self, store: &dyn Items, group: GroupId) -> Result<StoredItems, Error> {
        let view = store.view().map_err(Error::unreadable_items)?;
        let state = stored_state(&*view, group)?;
        let index = items_index(&state);
        // A replica without a state, as during an import, has the index 0.
        if index == 0 || index < self.min_index || state.is_hollow {
            return Err(Error::unavailable("the replica is behind, or has no items"));
        }
        let (from, to) = self.range;
        let mut items: Vec<(Bytes, Bytes)> = Vec::new();
        let mut bytes = 0;
        let before = to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let read = view.range(Bound::Included(&from), before, false, &mut |key, value| {
            bytes += key.len() + value.len();
            items.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            if bytes < PAGE_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        let end = match (read, items.last()) {
            (Ok(()), _) if bytes < PAGE_BYTES => to,
            // Also after an error: another replica may have the rest.
            (_, Some((last, _))) => Some(next_key(last)),
            (_, None) => return Err(Error::Damaged),
        };
        Ok(StoredItems { index, end, items })
    }
}

/// Refills all holes, as far as other replicas can help. Errors: why a hole is left.
pub(super) async fn refill_all(node: &Node) -> Result<(), String> {
    if node.items().repair().holes().is_empty() {
        return Ok(());
    }
    let owners = owners(node).await.map_err(|error| error.to_string())?;
    let owned: Vec<Span> = owners.iter().flat_map(|owner| all_ranges(owner.table, owner.range)).collect();
    on_store(node, move |store| store.forget_holes_outside(&owned)).await?;
    let holes = node.items().repair().holes();
    let mut result = Ok(());
    for owner in owners {
        for part in parts_in(&owner, &holes) {
            if let Err(reason) = refill(node, owner.group, part).await {
                wake_everywhere(node, vec![owner.group]);
                result = Err(format!("partition {}: {reason}", owner.group));
            }
        }
    }
    result
}

/// Checks that other replicas can send all items of some ranges. Errors: why they cannot.
pub(super) async fn check_donors(node: &Node, ranges: &[Span]) -> Result<(), String> {
    for owner in owners(node).await.map_err(|error| error.to_string())? {
        for part in parts_in(&owner, ranges) {
            let mut rest = Some(part);
            while let Some(range) = rest {
                let request = GetStoredItems { range: range.clone(), min_index: 0 };
                let page = fetch(node, owner.group, request).await;
                let page = page.map_err(|reason| format!("partition {}: {reason}", owner.group))?;
                rest = remainder(range, page.end);
            }
        }
    }
    Ok(())
}

/// What is left of a range after a page that ends here.
fn remainder((_, to): Span, page_end: Option<Bytes>) -> Option<Span> {
    let from = page_end.filter(|end| to.as_ref().is_none_or(|to| end < to))?;
    Some((from, to))
}

/// The partitions that may have items in this node's store.
async fn owners(node: &Node) -> Result<Vec<Partition>, Error> {
    // The view comes first. A parent that is hollow in it has children that are in the log and the catalog afterwards.
    let view = node.items().view().map_err(Error::unreadable_items)?;
    let logged = node.log().groups();
    let catalog = node.catalog();
    node.run_blocking(move || {
        let mut owners = Vec::new();
        for partition in logged.iter().filter_map(|group| catalog.partitions.get(group)) {
            if !stored_state(&*view, partition.group)?.is_hollow {
                owners.push(partition.clone());
            }
        }
        Ok(owners)
    })
    .await?
}

async fn refill(node: &Node, group: GroupId, mut rest: Span) -> Result<(), String> {
    loop {
        let end = refill_page(node, group, &rest).await?;
        // The repair makes progress, however long it takes.
        node.shared.repairs.state().item_failures = 0;
        let Some(next) = remainder(rest, end) else { return Ok(()) };
        rest = next;
    }
}

/// Refills the beginning of a range. Returns where the rest begins.
async fn refill_page(node: &Node, group: GroupId, range: &Span) -> Result<Option<Bytes>, String> {
    let replica = node.replica(group).ok_or("its replica does not run")?;
    let items = node.items().clone();
    let noted = range.clone();
    let begin = move || {
        if !items.repair().begin_refill(&noted) {
            return Err(Error::unavailable("the store is busy"));
        }
        stored_state(&*items.view().map_err(Error::unreadable_items)?, group)
    };
    let state = node.run_blocking(begin).await.flatten().map_err(|error| error.to_string())?;
    let request = GetStoredItems { range: range.clone(), min_index: items_index(&state) };
    let page = fetch(node, group, request).await?;

    let mut published = replica.state.clone();
    let applied = timeout(APPLY_TIMEOUT, published.wait_for(|state| items_index(state) >= page.index)).await;
    // After a split, the children write these keys at indexes of their own.
    if !applied.is_ok_and(|state| state.is_ok_and(|state| !state.is_hollow)) {
        return Err("this replica is behind the others, or was split".to_owned());
    }
    let StoredItems { end, items, .. } = page;
    let refilled = (range.0.clone(), end.clone());
    let is_done = on_store(node, move |store| store.finish_refill(&refilled, &items)).await?;
    if is_done { Ok(end) } else { Err("the store has changed meanwhile".to_owned()) }
}

async fn fetch(node: &Node, group: GroupId, request: GetStoredItems) -> Result<StoredItems, String> {
    let mut reasons = Vec::new();
    for donor in donors(node, group) {
        match node.call(donor, group, request.clone(), Instant::now() + FETCH_TIMEOUT).await {
            Ok(page) => {
                let bytes = page.items.iter().map(|(key, value)| key.len() + value.len()).sum();
                node.metrics().record_refill(bytes);
                node.shared.throttle.admit(bytes).await;
                return Ok(page);
            }
            Err(error) => reasons.push(format!("node {donor}: {error}")),
        }
    }
    Err(format!("no other replica has sent the missing items ({})", reasons.join("; ")))
}
