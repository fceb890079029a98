//! Repairs a range in which all replicas are damaged, although in different items.
//!
//! No replica can read such a range as a whole, so none can refill a hole there. But each can read some of the items by their keys.
//! The node gathers those items from all replicas into the copy of its store, while its damaged files are still in use. Each page
//! follows the steps of a refill (`refill`).
//!
//! An item that no replica can read would be missing without notice. So the copy is accepted only on evidence:
//!
//! - A partition counts its items, its locks and the entries of its local indexes. The copy must have exactly so many.
//! - The other spaces have no count. There, every replica must have sent what it can read.

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use watertable_core::{
    catalog::Partition,
    model::id::GroupId,
    partition::{Space, Span, range_of},
};
use watertable_raft::PartitionState;
use watertable_storage::{ItemPage, Items, ItemsView};

use super::{
    FETCH_TIMEOUT, RETRY_PAUSE, intersection,
    items::on_store,
    refill::{self, NoPage, PAGE_BYTES, Page, STORE_CHANGED},
    wake_everywhere,
};
use crate::node::{
    Error, Node, Replica,
    routing::partition::{PartitionRequest, ReadFrom},
};

/// The longest pause after a copy has been found incomplete.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Reads the first items of a range that a replica can read by their keys. The page may lack other items of the range.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetReadableItems {
    range: Span,
    /// Each item must be as of this index of the log, or a later one.
    min_index: u64,
}

impl PartitionRequest for GetReadableItems {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::AnyReplica
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<Page, Error> {
        refill::prepare_to_send(replica, &self.range, self.min_index).await?;
        let items = node.items().clone();
        let group = replica.group.id();
        node.run_blocking(move || self.read(&*items, group)).await?
    }
}

impl GetReadableItems {
    fn read(self, store: &dyn Items, group: GroupId) -> Result<Page, Error> {
        let present_index = || {
            let view = store.view().map_err(Error::unreadable_items)?;
            refill::index_of_items(&*view, group, self.min_index)
        };
        // The items are read one by one, so each is as of some index between these two checks.
        present_index()?;
        let page = store.repair().readable_items(&self.range, PAGE_BYTES);
        let ItemPage { items, end } = page.map_err(Error::unreadable_items)?;
        Ok(Page { index: present_index()?, end, items, is_from_damaged_files: true })
    }
}

/// Spaces out the attempts after a copy was incomplete, because each attempt reads a whole partition.
#[derive(Default)]
pub(super) struct Backoff(Option<Pause>);

struct Pause {
    since: Instant,
    length: Duration,
    reason: String,
}

impl Backoff {
    /// Errors: the reason of a pause that still lasts.
    fn check(&self) -> Result<(), String> {
        let lasting = self.0.as_ref().filter(|pause| pause.since.elapsed() < pause.length);
        lasting.map_or(Ok(()), |pause| Err(pause.reason.clone()))
    }

    fn on_incomplete(&mut self, reason: &str) {
        let length = self.0.as_ref().map_or(RETRY_PAUSE, |pause| PAUSE_MAX.min(pause.length * 2));
        self.0 = Some(Pause { since: Instant::now(), length, reason: reason.to_owned() });
    }
}

/// Makes sure that each coming hole of the store's copy can be refilled, or else is filled now. Errors: why one is neither.
pub(super) async fn secure_holes(node: &Node, holes: &[Span], backoff: &mut Backoff) -> Result<(), String> {
    for owner in refill::owners(node).await.map_err(|error| error.to_string())? {
        for space in Space::all() {
            let own = range_of(space, owner.table, owner.range);
            let parts: Vec<Span> = holes.iter().filter_map(|hole| intersection(&own, hole)).collect();
            let secured = match refill::check_donors(node, owner.group, &parts).await {
                Ok(()) => Ok(()),
                Err(NoPage { reason, damage_ends }) if damage_ends.is_empty() => Err(reason),
                Err(_) => fill(node, &owner, space, parts, backoff).await,
            };
            if let Err(reason) = secured {
                wake_everywhere(node, vec![owner.group]);
                return Err(format!("partition {}: {reason}", owner.group));
            }
        }
    }
    *backoff = Backoff::default();
    Ok(())
}

/// Fills all coming holes in one space of a partition, and ends them.
async fn fill(
    node: &Node,
    owner: &Partition,
    space: Space,
    holes: Vec<Span>,
    backoff: &mut Backoff,
) -> Result<(), String> {
    backoff.check()?;
    for hole in &holes {
        let mut rest = Some(hole.clone());
        while let Some(range) = rest {
            let end = fill_page(node, owner, space, &range).await?;
            rest = refill::remainder(range, end);
        }
    }
    if let Err(reason) = check_count(node, owner, space).await {
        backoff.on_incomplete(&reason);
        return Err(reason);
    }
    tracing::info!(
        group = owner.group.0,
        ?space,
        "gathered the items of a range in which all replicas are damaged"
    );
    on_store(node, move |store| {
        store.close_coming_holes(&holes);
        Ok(())
    })
    .await
}

/// Fills the beginning of a range. Returns where the rest begins.
async fn fill_page(
    node: &Node,
    owner: &Partition,
    space: Space,
    range: &Span,
) -> Result<Option<Bytes>, String> {
    let group = owner.group;
    let replica = refill::running_replica(node, group)?;
    let min_index = refill::begin_page(node, group, range).await?;
    let request = GetReadableItems { range: range.clone(), min_index };
    let own_page = request.clone().handle(node, &replica).await.map_err(|error| error.to_string())?;
    let mut pages = vec![own_page];
    for holder in owner.holders().iter().filter(|holder| **holder != node.id()) {
        match node.call(*holder, group, request.clone(), Instant::now() + FETCH_TIMEOUT).await {
            Ok(page) => {
                refill::account_for(node, &page).await;
                pages.push(page);
            }
            // The count will show whether this replica was needed.
            Err(_) if is_counted(space) => {}
            Err(error) => {
                return Err(format!("node {holder} has not sent the items that it can read: {error}"));
            }
        }
    }
    let Page { index, end, items, .. } = union(pages);
    refill::wait_until_applied(&replica, index).await?;
    let is_done = on_store(node, move |store| store.fill_copy(&items)).await?;
    if is_done { Ok(end) } else { Err(STORE_CHANGED.to_owned()) }
}

/// All items of some pages of one range, as far as every page reaches. Of several values, the first page's is taken.
fn union(pages: Vec<Page>) -> Page {
    let index = pages.iter().map(|page| page.index).max().unwrap_or(0);
    let end = refill::first_end(pages.iter().map(|page| page.end.clone()));
    let mut items = BTreeMap::new();
    for (key, value) in pages.into_iter().flat_map(|page| page.items) {
        if end.as_ref().is_none_or(|end| key < *end) {
            items.entry(key).or_insert(value);
        }
    }
    Page { index, end, items: items.into_iter().collect(), is_from_damaged_files: true }
}

/// How many keys a partition has in a space, by its state. `None`: the space has no count.
fn expected_count(state: &PartitionState, space: Space) -> Option<u64> {
    match space {
        Space::Items => Some(state.items),
        Space::Local(number) => Some(state.indexing.sizes.get(&number).map_or(0, |size| size.items)),
        Space::Locks => Some(state.locks),
        Space::Expiry | Space::Decisions | Space::Collections => None,
    }
}

fn is_counted(space: Space) -> bool {
    expected_count(&PartitionState::default(), space).is_some()
}

/// Errors: the store's copy lacks keys in a space of a partition.
async fn check_count(node: &Node, owner: &Partition, space: Space) -> Result<(), String> {
    let copy = on_store(node, |store| Ok(store.view_of_copy())).await?.ok_or("the copy was cancelled")?;
    let group = owner.group;
    let range = range_of(space, owner.table, owner.range);
    let compare = move || {
        let state = refill::stored_state(&*copy, group).map_err(|error| error.to_string())?;
        let Some(expected) = expected_count(&state, space) else { return Ok(()) };
        if state.is_estimated {
            return Err("the partition has not counted its items since it was split".to_owned());
        }
        let found = count_keys(&*copy, &range)?;
        if found != expected {
            return Err(format!(
                "all replicas are damaged in one range, and can read only {found} of {expected} items"
            ));
        }
        Ok(())
    };
    node.run_blocking(compare).await.map_err(|error| error.to_string())?
}

fn count_keys(view: &dyn ItemsView, (from, to): &Span) -> Result<u64, String> {
    let before = to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let mut count = 0;
    let read = view.range(Bound::Included(from), before, false, &mut |_, _| {
        count += 1;
        ControlFlow::Continue(())
    });
    read.map(|()| count).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(index: u64, end: Option<&'static str>, keys: &[&'static str]) -> Page {
        let items = keys.iter().map(|key| (Bytes::from(*key), Bytes::new())).collect();
        Page { index, end: end.map(Bytes::from), items, is_from_damaged_files: true }
    }

    #[test]
    fn a_union_ends_with_its_shortest_page_and_has_the_latest_index() {
        let pages = vec![
            page(7, None, &["a", "c", "x"]),
            page(9, Some("m"), &["b", "c"]),
            page(8, Some("x"), &["m"]),
        ];
        let Page { index, end, items, .. } = union(pages);
        assert_eq!((index, end), (9, Some("m".into())));
        assert_eq!(items, page(0, None, &["a", "b", "c"]).items);
    }
}
