//! One pass of a node's scrub.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::{Instant, sleep};
use watertable_core::{
    backoff::Backoff,
    catalog::{Catalog, Partition},
    health::dissenters,
    model::id::{GroupId, NodeId},
    partition::Span,
};

use super::digests::{AskForDigests, DigestState, Distrust, GetDigest};
use crate::node::{
    Node,
    repair::{intersection, parts_in},
    routing::partition::ask_replica,
};

/// How often a partition is tried before it counts as unchecked, and the pause between the tries.
const TRIES: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// How long a replica may take to respond, or to reach the entry that asks for its digest.
const REPLICA_TIMEOUT: Duration = Duration::from_secs(10);
/// The pauses between the questions for a digest.
const POLLS: Backoff = Backoff::from_millis(20, 1000);

pub(super) async fn run(node: &Node, is_urgent: bool) {
    let catalog = node.catalog();
    let is_own = |partition: &&Partition| partition.replicas.first() == Some(&node.id());
    let mut groups: Vec<GroupId> =
        catalog.partitions.values().filter(is_own).map(|partition| partition.group).collect();
    let stats = node.log().stats();
    node.shared.scrubs.update(|pass| {
        pass.total_bytes = stats.plain.bytes + stats.stream.bytes + node.items().size_bytes();
        pass.partitions = groups.len() as u64;
    });
    drop(catalog);
    let identity_file = &node.shared.identity_file;
    let is_identity_intact = identity_file.is_intact().await;
    node.shared.scrubs.update(|pass| pass.damaged_files += u64::from(!is_identity_intact));
    let restoring = async {
        if !is_identity_intact {
            identity_file.restore().await;
        }
        verify_key_files(node).await;
    };
    let verifying = async {
        verify_log(node, is_urgent).await;
        verify_items(node, is_urgent).await;
    };
    // The pass does not end while the node could not start again, so no report calls that fault repaired.
    futures::future::join(restoring, verifying).await;
    while let Some(group) = groups.pop() {
        let children = check_partition(node, group, is_urgent).await;
        node.shared.scrubs.update(|pass| {
            pass.finished_partitions += 1;
            pass.partitions += children.len() as u64;
        });
        groups.extend(children);
    }
}

/// Restores a damaged file of keys, and keeps trying until that has succeeded.
async fn verify_key_files(node: &Node) {
    let Some(key_files) = &node.shared.key_files else { return };
    let was_damaged = loop {
        let key_files = key_files.clone();
        let restoring = node.environment().blocking(move || key_files.restore());
        match restoring.await.flatten() {
            Ok(was_damaged) => break was_damaged,
            Err(error) => {
                tracing::error!(%error, "could not check or restore encryption.json; do not restart this node")
            }
        }
        sleep(RETRY_PAUSE).await;
    };
    node.shared.scrubs.update(|pass| pass.damaged_files += u64::from(was_damaged));
}

async fn verify_log(node: &Node, is_urgent: bool) {
    let scrubs = &node.shared.scrubs;
    // The newest segments come first, because they are not full yet, and so correct the estimate of the total.
    for sequence in node.log().segments().into_iter().rev() {
        let log = node.log().clone();
        let Ok(inspection) = node.environment().blocking(move || log.inspect(sequence)).await else { return };
        scrubs.update(|pass| {
            pass.read_bytes += inspection.bytes;
            pass.total_bytes = pass.total_bytes.saturating_sub(inspection.unused_bytes);
            pass.damaged_files += u64::from(inspection.damage.is_some());
        });
        scrubs.throttle(is_urgent).admit(inspection.bytes as usize).await;
    }
}

/// Ends at the first damaged file, because the repair reads all files anyway.
async fn verify_items(node: &Node, is_urgent: bool) {
    let scrubs = &node.shared.scrubs;
    let mut after = None;
    loop {
        let items = node.items().clone();
        let Ok(verified) = node.environment().blocking(move || items.repair().verify_file(after)).await
        else {
            return;
        };
        let file = match verified {
            Ok(Some(file)) => file,
            Ok(None) => {
                let has_holes = has_uncompared_holes(&node.catalog(), &node.items().repair().holes());
                return scrubs.update(|pass| pass.damaged_files += u64::from(has_holes));
            }
            Err(error) => {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "the scrub could not verify a file of the items"
                );
                return scrubs.update(|pass| pass.damaged_files += 1);
            }
        };
        after = Some(file.id);
        scrubs.update(|pass| pass.read_bytes += file.bytes);
        scrubs.throttle(is_urgent).admit(file.bytes as usize).await;
    }
}

/// Whether a repair has left holes in the store that no comparison of replicas would find: only tables in use are compared.
fn has_uncompared_holes(catalog: &Catalog, holes: &[Span]) -> bool {
    if holes.is_empty() {
        return false;
    }
    let (used, deleted): (Vec<&Partition>, Vec<&Partition>) =
        catalog.partitions.values().partition(|partition| is_in_use(catalog, partition));
    let used_parts: Vec<Span> = used.into_iter().flat_map(|partition| parts_in(partition, holes)).collect();
    let is_unused = |hole: &Span| used_parts.iter().all(|part| intersection(part, hole).is_none());
    deleted.into_iter().any(|partition| !parts_in(partition, holes).is_empty()) || holes.iter().any(is_unused)
}

fn is_in_use(catalog: &Catalog, partition: &Partition) -> bool {
    catalog.tables.get(&partition.table).is_some_and(|table| table.deleted_ms.is_none())
}

/// Compares the replicas of a partition, and notes the result. Returns its children, if they have taken its items meanwhile.
async fn check_partition(node: &Node, group: GroupId, is_urgent: bool) -> Vec<GroupId> {
    let began_split = node.catalog().partitions.get(&group).is_some_and(Partition::is_split);
    for _ in 0..TRIES {
        let catalog = node.catalog();
        let partition = catalog.partitions.get(&group).filter(|partition| is_in_use(&catalog, partition));
        let Some(partition) = partition else { return Vec::new() };
        if partition.is_split() {
            return if began_split { Vec::new() } else { partition.children().to_vec() };
        }
        if compare(node, group, partition.holders(), is_urgent).await {
            return Vec::new();
        }
        // Another try would not reach that node either.
        if partition.holders().iter().any(|holder| !node.is_up(*holder)) {
            break;
        }
        sleep(RETRY_PAUSE).await;
    }
    // Only a complete comparison clears a partition of that.
    let was_undecided = node.shared.scrubs.report().last.is_some_and(|last| last.undecided.contains(&group));
    node.shared.scrubs.update(|pass| {
        pass.unchecked.insert(group);
        pass.undecided.extend(was_undecided.then_some(group));
    });
    Vec::new()
}

/// Returns whether all replicas have given a digest, and those that differ know it.
async fn compare(node: &Node, group: GroupId, holders: &[NodeId], is_urgent: bool) -> bool {
    let Ok(index) = node.send(group, AskForDigests { is_urgent }).await else { return false };
    let mut digests = BTreeMap::new();
    let mut bad = BTreeSet::new();
    for holder in holders {
        match await_digest(node, *holder, group, index).await {
            DigestState::Done(digest) => drop(digests.insert(*holder, digest)),
            // Its own failed read has begun the repair.
            DigestState::Unreadable => drop(bad.insert(*holder)),
            DigestState::Behind | DigestState::Computing | DigestState::Missing => {}
        }
    }
    let mut is_complete = digests.len() == holders.len();
    let judged = dissenters(&digests, holders.len());
    for dissenter in judged.iter().flatten() {
        tracing::error!(
            group = group.0,
            node = dissenter.0,
            index,
            "a replica's items differ from the majority's"
        );
        let deadline = Instant::now() + REPLICA_TIMEOUT;
        is_complete &= ask_replica(node, *dissenter, group, Distrust { index }, deadline).await.is_ok();
        bad.insert(*dissenter);
    }
    node.shared.scrubs.update(|pass| {
        pass.bad_replicas.extend(bad.iter().map(|holder| (group, *holder)));
        if judged.is_none() {
            tracing::error!(
                group = group.0,
                index,
                ?digests,
                "the replicas' items differ, and no majority agrees"
            );
            pass.undecided.insert(group);
        } else if is_complete {
            pass.undecided.remove(&group);
        }
    });
    is_complete
}

/// Waits for as long as a replica computes its digest.
async fn await_digest(node: &Node, holder: NodeId, group: GroupId, index: u64) -> DigestState {
    let mut deadline = Instant::now() + REPLICA_TIMEOUT;
    let mut pause = POLLS.first;
    while node.is_up(holder) && Instant::now() < deadline {
        match ask_replica(node, holder, group, GetDigest { index }, deadline).await {
            Ok(DigestState::Computing) => deadline = Instant::now() + REPLICA_TIMEOUT,
            Ok(DigestState::Behind) | Err(_) => {}
            Ok(state) => return state,
        }
        sleep(pause).await;
        pause = POLLS.after(pause);
    }
    DigestState::Missing
}
