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
    collections::BTreeSet,
    ops::{Bound, ControlFlow},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};
use watertable_core::{
    catalog::Partition,
    model::id::GroupId,
    partition::{Space, Span, all_ranges},
};
use watertable_raft::{PartitionState, read_partition_state};
use watertable_storage::{Items, ItemsView, Repair, next_key};

use super::{
    FETCH_TIMEOUT, donors, intersection, is_item_repair_stuck, items::on_store, needs_snapshot,
    overlap::parts_in_space, wake_everywhere,
};
use crate::node::{
    Error, Node, Replica,
    routing::partition::{PartitionRequest, ReadFrom},
};

/// About how many bytes a page has.
pub(super) const PAGE_BYTES: usize = 1024 * 1024;
/// How long a replica waits until it has applied the index of a page.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Why a page was not taken, and must be fetched again.
pub(super) const STORE_CHANGED: &str = "the store has changed meanwhile";

/// Reads a page of stored keys with their stored values, from any space of a partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetStoredItems {
    range: Span,
    /// The page must be as of this index of the log, or a later one.
    min_index: u64,
}

/// The response to [`GetStoredItems`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum StoredItems {
    Page(Page),
    /// The replica cannot read the beginning of the range, up to here.
    DamagedUntil(Option<Bytes>),
}

/// The first items of a range.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    /// The items are as of this index of the log.
    pub(super) index: u64,
    /// The page covers the requested range up to here.
    pub(super) end: Option<Bytes>,
    pub(super) items: Vec<(Bytes, Bytes)>,
    /// Whether the sender is going to replace the files that it has read.
    pub(super) is_from_damaged_files: bool,
}

/// Why no other replica has sent a page.
pub(super) struct NoPage {
    pub reason: String,
    /// Where the damage ends, for each replica that cannot read the beginning of the range.
    pub damage_ends: Vec<Option<Bytes>>,
}

impl From<String> for NoPage {
    fn from(reason: String) -> Self {
        Self { reason, damage_ends: Vec::new() }
    }
}

/// The index as of which a replica's items are. After a snapshot they are newer than the applied index.
fn items_index(state: &PartitionState) -> u64 {
    state.applied.max(state.items_at).map_or(0, |at| at.index)
}

pub(super) fn stored_state(view: &dyn ItemsView, group: GroupId) -> Result<PartitionState, Error> {
    read_partition_state(view, group).map_err(|error| Error::unavailable(error.to_string()))
}

/// The index as of which a view shows a partition's items. Errors: that is less than `min_index`, or the view has no items.
pub(super) fn index_of_items(view: &dyn ItemsView, group: GroupId, min_index: u64) -> Result<u64, Error> {
    let state = stored_state(view, group)?;
    let index = items_index(&state);
    // A replica without a state, as during an import, has the index 0.
    if index == 0 || index < min_index || state.is_hollow {
        return Err(Error::unavailable("the replica is behind, or has no items"));
    }
    Ok(index)
}

/// Checks that a range belongs to a replica, and gives the replica a moment to reach an index.
pub(super) async fn prepare_to_send(replica: &Replica, range: &Span, min_index: u64) -> Result<(), Error> {
    let own = all_ranges(replica.table, replica.range);
    if !own.iter().any(|own| intersection(own, range).as_ref() == Some(range)) {
        return Err(Error::Moved);
    }
    // Under load, the asking replica may be a moment ahead of this one.
    let mut state = replica.state.clone();
    let _ = timeout(APPLY_TIMEOUT / 5, state.wait_for(|state| items_index(state) >= min_index)).await;
    Ok(())
}

impl PartitionRequest for GetStoredItems {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::AnyReplica
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<StoredItems, Error> {
        prepare_to_send(replica, &self.range, self.min_index).await?;
        let items = node.items().clone();
        let group = replica.group.id();
        node.run_blocking(move || self.read(&*items, group)).await?
    }
}

impl GetStoredItems {
    fn read(self, store: &dyn Items, group: GroupId) -> Result<StoredItems, Error> {
        let view = store.view().map_err(Error::unreadable_items)?;
        let index = index_of_items(&*view, group, self.min_index)?;
        let (from, to) = self.range;
        // The page ends before the next hole, so that an error means that the first key cannot be read.
        let hole_starts = store.repair().holes().into_iter().map(|(start, _)| start);
        let next_hole = hole_starts.filter(|start| *start > from).min();
        let to = first_end([to, next_hole]);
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
            (_, None) => return end_of_damage(store, &from).map(StoredItems::DamagedUntil),
        };
        let is_from_damaged_files = store.repair().has_damaged_files();
        Ok(StoredItems::Page(Page { index, end, items, is_from_damaged_files }))
    }
}

/// Where the damage ends at which a read from a key on has failed without any item.
fn end_of_damage(store: &dyn Items, from: &Bytes) -> Result<Option<Bytes>, Error> {
    let end = store.repair().next_readable(from).map_err(Error::unreadable_items)?;
    // If a read succeeds now, the error was no lasting damage.
    if end.as_ref() == Some(from) { Err(Error::Damaged) } else { Ok(end) }
}

/// Refills all holes, as far as other replicas can help. Errors: why a hole is left.
pub(super) async fn refill_all(node: &Node) -> Result<(), String> {
    if node.items().repair().holes().is_empty() {
        return Ok(());
    }
    let owners = owners(node).await.map_err(|error| error.to_string())?;
    let owned = ranges_of(&owners);
    on_store(node, move |store| store.forget_holes_outside(&owned)).await?;
    let holes = node.items().repair().holes();
    let mut result = Ok(());
    let mut lacking = BTreeSet::new();
    for owner in owners {
        for space in Space::all() {
            for part in parts_in_space(&owner, space, &holes) {
                let Err(reason) = refill(node, owner.group, part).await else { continue };
                if lacking.insert((owner.group, space)) {
                    wake_everywhere(node, vec![owner.group]);
                }
                result = Err(format!("partition {}: {reason}", owner.group));
            }
        }
    }
    node.shared.repairs.state().note_lacking_items(&lacking);
    result
}

/// Checks that other replicas can send all items of some coming holes of a partition.
///
/// A donor that is damaged itself may be about to switch to new files with a hole in the same range, because a hole is wider than its
/// damage. Each of the two nodes would then rely on the other. So the items of such a donor go into the store's copy at once.
/// While the repair is stuck, the items of any donor do. Otherwise each further attempt would fetch those items again.
pub(super) async fn check_donors(node: &Node, group: GroupId, ranges: &[Span]) -> Result<(), NoPage> {
    if ranges.is_empty() {
        return Ok(());
    }
    // A replica that is behind is no donor. It may need a snapshot to catch up, and a store with holes cannot send one.
    let min_index = own_index(node, group).await?;
    for range in ranges {
        let mut rest = Some(range.clone());
        while let Some(range) = rest {
            let page = fetch(node, group, GetStoredItems { range: range.clone(), min_index }).await?;
            // A replica that is behind cannot take a page. But no other node relies on it.
            let is_wanted = page.is_from_damaged_files || is_item_repair_stuck(node);
            let must_take = is_wanted && min_index > 0 && reaches(node, group, page.index).await?;
            let end = if must_take { copy_page(node, group, &range).await? } else { page.end };
            rest = remainder(range, end);
        }
    }
    Ok(())
}

/// Whether this node's replica applies an index soon.
async fn reaches(node: &Node, group: GroupId, index: u64) -> Result<bool, String> {
    let replica = running_replica(node, group)?;
    // Waiting would cost some seconds for each space of the partition, and so delay the switch for which the snapshot waits.
    if needs_snapshot(node, &replica) {
        return Ok(items_index(&replica.state.borrow()) >= index);
    }
    Ok(wait_until_applied(&replica, index).await.is_ok())
}

/// Fills the beginning of a coming hole in the store's copy. Returns where the rest begins.
async fn copy_page(node: &Node, group: GroupId, range: &Span) -> Result<Option<Bytes>, NoPage> {
    let Page { end, items, .. } = fetch_current_page(node, group, range).await?;
    let filled = (range.0.clone(), end.clone());
    let fill = move |store: &dyn Repair| {
        let is_done = store.fill_copy(&items)?;
        if is_done {
            store.close_coming_holes(&[filled]);
        }
        Ok(is_done)
    };
    if on_store(node, fill).await? { Ok(end) } else { Err(STORE_CHANGED.to_owned().into()) }
}

/// The index as of which this node's store has a partition's items.
async fn own_index(node: &Node, group: GroupId) -> Result<u64, String> {
    let view = node.items().view().map_err(|error| error.to_string())?;
    let state = node.run_blocking(move || stored_state(&*view, group)).await.flatten();
    state.map(|state| items_index(&state)).map_err(|error| error.to_string())
}

/// What is left of a range after a page that ends here.
pub(super) fn remainder((_, to): Span, page_end: Option<Bytes>) -> Option<Span> {
    let from = page_end.filter(|end| to.as_ref().is_none_or(|to| end < to))?;
    Some((from, to))
}

/// The first of some ends of ranges. `None` stands for the end of all keys.
pub(super) fn first_end(ends: impl IntoIterator<Item = Option<Bytes>>) -> Option<Bytes> {
    ends.into_iter().flatten().min()
}

/// The partitions that may have items in this node's store.
pub(super) async fn owners(node: &Node) -> Result<Vec<Partition>, Error> {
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

/// All ranges of stored keys that belong to some partitions.
pub(super) fn ranges_of(partitions: &[Partition]) -> Vec<Span> {
    partitions.iter().flat_map(|partition| all_ranges(partition.table, partition.range)).collect()
}

/// Refills a range. A part that no other replica can read stays a hole, but does not hold up the rest.
async fn refill(node: &Node, group: GroupId, range: Span) -> Result<(), String> {
    let mut result = Ok(());
    let mut rest = Some(range);
    while let Some(range) = rest {
        let end = match refill_page(node, group, &range).await {
            Ok(end) => {
                // The repair makes progress, however long it takes.
                node.shared.repairs.state().item_failures = 0;
                end
            }
            Err(NoPage { reason, damage_ends }) if damage_ends.is_empty() => return Err(reason),
            Err(NoPage { reason, damage_ends }) => {
                result = Err(reason);
                first_end(damage_ends)
            }
        };
        rest = remainder(range, end);
    }
    result
}

/// Refills the beginning of a range. Returns where the rest begins.
async fn refill_page(node: &Node, group: GroupId, range: &Span) -> Result<Option<Bytes>, NoPage> {
    let Page { end, items, .. } = fetch_current_page(node, group, range).await?;
    let refilled = (range.0.clone(), end.clone());
    let is_done = on_store(node, move |store| store.finish_refill(&refilled, &items)).await?;
    if is_done { Ok(end) } else { Err(STORE_CHANGED.to_owned().into()) }
}

/// Steps 1 to 3 for the beginning of a range.
async fn fetch_current_page(node: &Node, group: GroupId, range: &Span) -> Result<Page, NoPage> {
    let replica = running_replica(node, group)?;
    let min_index = begin_page(node, group, range).await?;
    let page = fetch(node, group, GetStoredItems { range: range.clone(), min_index }).await?;
    wait_until_applied(&replica, page.index).await?;
    Ok(page)
}

pub(super) fn running_replica(node: &Node, group: GroupId) -> Result<Arc<Replica>, String> {
    node.replica(group).ok_or_else(|| "its replica does not run".to_owned())
}

/// Has the store note which keys of a range are written from now on. Returns the index that the items have reached.
pub(super) async fn begin_page(node: &Node, group: GroupId, range: &Span) -> Result<u64, String> {
    let items = node.items().clone();
    let noted = range.clone();
    let begin = move || {
        if !items.repair().begin_refill(&noted) {
            return Err(Error::unavailable("the store is busy"));
        }
        index_of_items(&*items.view().map_err(Error::unreadable_items)?, group, 0)
    };
    node.run_blocking(begin).await.flatten().map_err(|error| error.to_string())
}

pub(super) async fn wait_until_applied(replica: &Replica, index: u64) -> Result<(), String> {
    let mut published = replica.state.clone();
    let applied = timeout(APPLY_TIMEOUT, published.wait_for(|state| items_index(state) >= index)).await;
    // After a split, the children write these keys at indexes of their own.
    if !applied.is_ok_and(|state| state.is_ok_and(|state| !state.is_hollow)) {
        return Err("this replica is behind the others, or was split".to_owned());
    }
    Ok(())
}

/// Counts a page that another node has sent, and waits as long as the rate of moves demands.
pub(super) async fn account_for(node: &Node, page: &Page) {
    let bytes = page.items.iter().map(|(key, value)| key.len() + value.len()).sum();
    node.metrics().record_refill(bytes);
    node.shared.throttle.admit(bytes).await;
}

async fn fetch(node: &Node, group: GroupId, request: GetStoredItems) -> Result<Page, NoPage> {
    let mut reasons = Vec::new();
    let mut damage_ends = Vec::new();
    for donor in donors(node, group) {
        match node.call(donor, group, request.clone(), Instant::now() + FETCH_TIMEOUT).await {
            Ok(StoredItems::Page(page)) => {
                account_for(node, &page).await;
                return Ok(page);
            }
            Ok(StoredItems::DamagedUntil(end)) => {
                reasons.push(format!("node {donor}: its items are damaged there, too"));
                damage_ends.push(end);
            }
            Err(error) => reasons.push(format!("node {donor}: {error}")),
        }
    }
    if reasons.is_empty() {
        reasons.push("none is running".to_owned());
    }
    let reason = format!("no other replica has sent the missing items ({})", reasons.join("; "));
    Err(NoPage { reason, damage_ends })
}
