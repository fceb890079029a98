//! Repairs a range in which all replicas are damaged, although in different items.
//!
//! No replica can read such a range as a whole, so none can refill a hole there. But each can read some of the items by their keys.
//! The node gathers those items from all replicas into the copy of its store, while its damaged files are still in use. Each page
//! follows the steps of a refill (`refill`).
//!
//! An item that no replica can read would be missing without notice. So the copy is accepted only on evidence:
//!
//! - A partition counts its items, its locks and the entries of its local and vector indexes. The copy must have exactly so many (`counts`).
//! - The other spaces have no count. There, every replica must have sent what it can read. That is no evidence if there is only
//!   one replica, so such a replica's holes stay in those spaces, unless nothing needs the hidden keys (`uncounted`).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use watertable_core::{
    backoff,
    catalog::Partition,
    model::id::GroupId,
    partition::{Space, Span, range_of},
};
use watertable_storage::{ItemPage, Items, ItemsView, Repair};

use super::{
    FETCH_TIMEOUT, RETRY_PAUSE,
    counts::{Proof, is_counted},
    intersection,
    items::on_store,
    parts_in,
    refill::{self, NoPage, PAGE_BYTES, Page, STORE_CHANGED},
    uncounted, wake_everywhere,
};
use crate::node::{
    Error, Node, Replica,
    routing::partition::{PartitionRequest, ReadFrom},
};

/// The pauses after a copy has been found incomplete.
const BACKOFF: backoff::Backoff = backoff::Backoff { first: RETRY_PAUSE, longest: Duration::from_secs(600) };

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
pub(super) struct Backoff {
    /// When the copy was complete.
    copied_at: Instant,
    pauses: BTreeMap<(GroupId, Space), Pause>,
}

struct Pause {
    since: Instant,
    length: Duration,
    reason: String,
}

impl Backoff {
    /// For a copy that is complete as of now.
    pub(super) fn new() -> Self {
        Self { copied_at: Instant::now(), pauses: BTreeMap::new() }
    }

    /// Errors: the reason of a pause that still lasts.
    fn check(&self, group: GroupId, space: Space) -> Result<(), String> {
        let lasting = self.pauses.get(&(group, space)).filter(|pause| pause.since.elapsed() < pause.length);
        lasting.map_or(Ok(()), |pause| Err(pause.reason.clone()))
    }

    /// Whether the last count of a space has found the copy incomplete.
    pub(super) fn was_incomplete(&self, group: GroupId, space: Space) -> bool {
        self.pauses.contains_key(&(group, space))
    }

    fn on_incomplete(&mut self, group: GroupId, space: Space, reason: &str) {
        let previous = self.pauses.get(&(group, space));
        let length = previous.map_or(BACKOFF.first, |pause| BACKOFF.after(pause.length));
        self.pauses
            .insert((group, space), Pause { since: Instant::now(), length, reason: reason.to_owned() });
    }
}

/// Why the holes in one space of a partition are neither filled, nor known to be refillable.
enum Failure {
    /// No other replica has answered with items. The partition's other spaces would fare the same.
    NoDonor(String),
    /// The items of all replicas together are not proved complete.
    Incomplete(String),
}

/// The partitions with holes that are neither filled, nor known to be refillable.
pub(super) struct Unsecured {
    pub partitions: Vec<Partition>,
    /// Why that is so for the first of the partitions.
    pub reason: String,
}

/// Makes sure that each coming hole of the store's copy can be refilled, or else is filled now. Returns `None` if that has succeeded.
///
/// A partition that lacks items does not end the attempt. The holes of the other partitions are still closed, so that the copy can
/// serve their reads.
pub(super) async fn secure_holes(
    node: &Node,
    holes: &[Span],
    backoff: &mut Backoff,
) -> Result<Option<Unsecured>, String> {
    let mut owners = refill::owners(node).await.map_err(|error| error.to_string())?;
    close_unowned_holes(node, &owners).await?;
    owners.retain(|owner| !parts_in(owner, holes).is_empty());
    let mut filled = Vec::new();
    let mut lacking = BTreeSet::new();
    let mut unsecured = BTreeSet::new();
    let mut first_reason = None;
    for owner in &owners {
        for space in Space::all() {
            let Err(failure) = secure_space(node, owner, space, holes, &mut filled, backoff).await else {
                continue;
            };
            let (Failure::NoDonor(reason) | Failure::Incomplete(reason)) = &failure;
            if first_reason.is_none() {
                first_reason = Some(format!("partition {}: {reason}", owner.group));
                // All of them, or else each resting partition would fail an attempt of its own.
                wake_everywhere(node, owners.iter().map(|owner| owner.group).collect());
            }
            unsecured.insert(owner.group);
            if is_counted(space) {
                lacking.insert((owner.group, space));
            }
            if let Failure::NoDonor(_) = failure {
                break;
            }
        }
    }
    backoff.pauses.retain(|(group, _), _| lacking.iter().any(|(other, _)| other == group));
    node.shared.repairs.state().note_lacking_items(&lacking);
    owners.retain(|owner| unsecured.contains(&owner.group));
    Ok(first_reason.map(|reason| Unsecured { partitions: owners, reason }))
}

/// Secures the holes in one space of a partition. `filled`: the holes that this attempt has filled so far.
async fn secure_space(
    node: &Node,
    owner: &Partition,
    space: Space,
    holes: &[Span],
    filled: &mut Vec<Span>,
    backoff: &mut Backoff,
) -> Result<(), Failure> {
    let mut parts = parts_in_space(owner, space, holes);
    parts.retain(|part| !filled.contains(part));
    if parts.is_empty() {
        return Ok(());
    }
    if owner.holders() != [node.id()] {
        let Err(NoPage { reason, damage_ends }) = refill::check_donors(node, owner.group, &parts).await
        else {
            return Ok(());
        };
        let are_donors_damaged = !damage_ends.is_empty();
        if !are_donors_damaged && owner.is_split() {
            return check_descendants(node, owner, space, holes).await.map_err(Failure::NoDonor);
        }
        if !are_donors_damaged {
            return Err(Failure::NoDonor(reason));
        }
    } else if !is_counted(space) {
        let copy_age = backoff.copied_at.elapsed();
        uncounted::check_unneeded(node, owner, space, copy_age).await.map_err(Failure::Incomplete)?;
    }
    filled.extend(fill(node, owner, space, holes, backoff).await.map_err(Failure::Incomplete)?);
    Ok(())
}

/// Checks that the descendants of a split partition can send the parent's items. On the other nodes, the parent has no items left.
///
/// This node cannot wait for its own replica to apply the split. That replica may need a snapshot first, and a damaged store
/// refuses snapshots.
async fn check_descendants(
    node: &Node,
    parent: &Partition,
    space: Space,
    holes: &[Span],
) -> Result<(), String> {
    let catalog = node.catalog();
    let has_its_items = |partition: &&Partition| {
        partition.table == parent.table && partition.range.overlaps(parent.range) && !partition.is_split()
    };
    for descendant in catalog.partitions.values().filter(has_its_items) {
        let parts = parts_in_space(descendant, space, holes);
        if let Err(NoPage { reason, .. }) = refill::check_donors(node, descendant.group, &parts).await {
            return Err(format!("its descendant {}: {reason}", descendant.group));
        }
    }
    Ok(())
}

/// A table that is created from now on must not begin within a hole. Nothing would secure that part of the hole, so all replicas
/// of the table could switch to files that cannot read it. The copy gets every later write, so it lacks nothing of such a table.
async fn close_unowned_holes(node: &Node, owners: &[Partition]) -> Result<(), String> {
    let owned = refill::ranges_of(owners);
    let close = move |store: &dyn Repair| {
        store.close_coming_holes_outside(&owned);
        Ok(())
    };
    on_store(node, close).await
}

/// The parts of some holes that lie in one space of a partition.
pub(super) fn parts_in_space(partition: &Partition, space: Space, holes: &[Span]) -> Vec<Span> {
    let own = range_of(space, partition.table, partition.range);
    holes.iter().filter_map(|hole| intersection(&own, hole)).collect()
}

/// Fills all coming holes in one space of a partition, and of the siblings that are counted with it. Ends and returns those holes.
async fn fill(
    node: &Node,
    owner: &Partition,
    space: Space,
    holes: &[Span],
    backoff: &mut Backoff,
) -> Result<Vec<Span>, String> {
    backoff.check(owner.group, space)?;
    let partitions = with_proof(node, owner, space, |proof, _| Ok(proof.partitions)).await?;
    let mut filled = Vec::new();
    for partition in &partitions {
        for hole in parts_in_space(partition, space, holes) {
            let mut rest = Some(hole.clone());
            while let Some(range) = rest {
                let end = fill_page(node, partition, space, &range).await?;
                rest = refill::remainder(range, end);
            }
            filled.push(hole);
        }
    }
    let check = move |proof: Proof, copy: &dyn ItemsView| {
        // A sibling that has counted meanwhile is no longer in the proof, so nothing would show that its holes are filled.
        let groups =
            |partitions: &[Partition]| Vec::from_iter(partitions.iter().map(|partition| partition.group));
        if groups(&proof.partitions) != groups(&partitions) {
            return Err(STORE_CHANGED.to_owned());
        }
        proof.check(copy, space)
    };
    if let Err(reason) = with_proof(node, owner, space, check).await {
        backoff.on_incomplete(owner.group, space, &reason);
        return Err(reason);
    }
    backoff.pauses.remove(&(owner.group, space));
    tracing::info!(
        group = owner.group.0,
        ?space,
        "gathered the items of a range in which all replicas are damaged"
    );
    on_store(node, move |store| {
        store.close_coming_holes(&filled);
        Ok(filled)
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

/// Runs `work` on a view of the store's copy, with the proof for a space of a partition as of that view.
async fn with_proof<T: Send + 'static>(
    node: &Node,
    owner: &Partition,
    space: Space,
    work: impl FnOnce(Proof, &dyn ItemsView) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let copy = on_store(node, |store| Ok(store.view_of_copy())).await?.ok_or("the copy was cancelled")?;
    let logged = node.log().groups();
    let catalog = node.catalog();
    let owner = owner.clone();
    let prove = move || {
        let partitions = logged.iter().filter_map(|group| catalog.partitions.get(group));
        let mut local = Vec::new();
        for partition in partitions.filter(|partition| partition.table == owner.table) {
            let state = refill::stored_state(&*copy, partition.group).map_err(|error| error.to_string())?;
            local.push((partition.clone(), state));
        }
        work(Proof::of(&owner, space, &local)?, &*copy)
    };
    node.run_blocking(prove).await.map_err(|error| error.to_string())?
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
