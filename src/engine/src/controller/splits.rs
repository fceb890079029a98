//! The work of a partition's leader around a split (`catalog::split` has the whole course): it seals the partition, says
//! when the children no longer depend on it, and counts a child's items. It also rolls shards over.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, timeout, timeout_at};
use watertable_core::{
    catalog::{Catalog, Command, Partition, Split, SplitCommand},
    model::id::{GroupId, NodeId},
    partition::{Control, Decision, TransactionStep, former_decisions, recount},
};
use watertable_raft::read_partition_state;

use super::scan::scan;
use crate::node::{Error, Node, Replica, SealRequest, lacks_first_base, leader_report};

/// How long a partition refuses new locks, at most. Transactions that it refuses are retried for twice as long.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long it then works as usual, before it is drained again.
const DRAIN_PAUSE: Duration = Duration::from_secs(2);
/// The pause before anything else is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How many partitions a node splits at once.
const SPLITS_MAX: usize = 8;
/// How often to look for shards that are due to roll over, and for children that are to be counted.
const TICK: Duration = Duration::from_secs(1);
/// How many shards roll over at once.
const ROLLOVERS_MAX: usize = 16;
/// How long a rollover or a count may take to be logged. A group without a majority must not hold up the others.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Decisions that are read at once.
const PAGE_DECISIONS: usize = 1000;

/// Runs until the node stops.
pub(super) async fn run(node: Node) {
    tokio::join!(split_all(&node), count_all(&node), roll_all(&node));
}

async fn split_all(node: &Node) {
    let (mut catalog, mut known) = (node.watch_catalog(), Arc::<Catalog>::default());
    let (mut splitting, mut busy, mut steps) = (BTreeSet::new(), BTreeSet::new(), FuturesUnordered::new());
    let mut last = GroupId::CATALOG;
    loop {
        let current = catalog.borrow_and_update().clone();
        for (group, partition) in current.partitions.changes_since(&known.partitions) {
            match partition.is_some_and(Partition::is_splitting) {
                true => splitting.insert(*group),
                false => splitting.remove(group),
            };
        }
        known = current;
        // In turn, so that those that must wait do not keep others from beginning.
        for group in splitting.range(last..).chain(splitting.range(..last)).copied() {
            let replica = node.running_replica(group).filter(|it| it.is_serving() && busy.len() < SPLITS_MAX);
            if let Some(replica) = replica.filter(|_| busy.insert(group)) {
                last = GroupId(group.0 + 1);
                steps.push(step(node, replica));
            }
        }
        tokio::select! {
            changed = catalog.changed() => if changed.is_err() { return },
            Some(group) = steps.next() => drop(busy.remove(&group)),
            () = tokio::time::sleep(RETRY_DELAY), if !splitting.is_empty() => {}
        }
    }
}

/// Takes the next step of a split, and pauses if it could not be taken.
async fn step(node: &Node, replica: Arc<Replica>) -> GroupId {
    let (group, catalog) = (replica.group.id(), node.catalog());
    let Some(partition) = catalog.partitions.get(&group) else { return group };
    let sealed_at = replica.state.borrow().sealed.as_ref().map(|seal| seal.index);
    let result = match (&partition.split, sealed_at) {
        (Some(Split::Requested { cuts, .. }), None) => seal(node, &catalog, partition, &replica, cuts).await,
        // After a recovery, the catalog may know of a split that this log lacks.
        (_, None) => replica.seal(SealRequest { cuts: catalog.cuts_of(partition), ready_in: None }).await,
        (Some(Split::Done { .. }), Some(index)) => complete(node, &catalog, partition, &replica, index).await,
        (_, Some(_)) => report(node, &replica).await,
    };
    if let Err(error) = result {
        tracing::debug!(group = group.0, %error, "a split waits");
        tokio::time::sleep(if error == Error::Conflict { DRAIN_PAUSE } else { RETRY_DELAY }).await;
    }
    group
}

async fn seal(
    node: &Node,
    catalog: &Catalog,
    partition: &Partition,
    replica: &Replica,
    cuts: &[u64],
) -> Result<(), Error> {
    let term = replica.served_term().ok_or_else(Error::no_leader)?;
    let ready_in = Some((term, replica.state.borrow().indexing.indexes.revision));
    ensure_ready(node, catalog, partition, replica).await?;
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    replica.is_draining.store(true, Ordering::Release);
    let sealed = loop {
        let mut state = replica.state.clone();
        if !timeout_at(deadline, state.wait_for(|state| state.locks == 0)).await.is_ok_and(|it| it.is_ok()) {
            break Err(Error::Conflict);
        }
        match replica.seal(SealRequest { cuts: cuts.to_vec(), ready_in }).await {
            Err(Error::Conflict) if Instant::now() < deadline => {} // an entry with a lock was in flight
            sealed => break sealed,
        }
    };
    replica.is_draining.store(false, Ordering::Release);
    sealed?;
    tracing::info!(group = partition.group.0, children = cuts.len() + 1, "sealed a partition to split it");
    // The children need a majority. Followers that nobody reads from learn of a commit only with the next entry.
    let (reported, _) =
        tokio::join!(report(node, replica), replica.propose_control(Control::Progress(Vec::new())));
    reported
}

/// Errors: why the partition cannot be sealed now.
async fn ensure_ready(
    node: &Node,
    catalog: &Catalog,
    partition: &Partition,
    replica: &Replica,
) -> Result<(), Error> {
    let status = replica.group.status();
    let is_settled = partition.placement.moving.is_none()
        && !status.is_joint()
        && status.voters == partition.replicas.iter().copied().collect()
        && status.matched.keys().all(|member| status.voters.contains(member));
    // Each replica starts the children when it applies the seal. They have no leader until most have.
    let is_near = |voter: &&NodeId| {
        **voter == node.id() || (node.is_alive(**voter) && !status.backlogged.contains(voter))
    };
    let is_applied = 2 * status.voters.iter().filter(is_near).count() > status.voters.len();
    let obstacles = [
        (
            catalog.tables.get(&partition.table).is_none_or(|it| it.deleted_ms.is_some()),
            "its table is deleted",
        ),
        (!is_settled, "its replicas are moving"),
        (!is_applied, "most of its replicas are catching up"),
        (catalog.depends_on_parent(partition), "the split of its parent is not complete"),
        (!node.have_indexes_followed(replica, 0), "a global index is being built"),
        (
            lacks_first_base(catalog, partition.table, partition.group, &replica.state.borrow()),
            "its items are being copied to the archive",
        ),
    ];
    if let Some((_, obstacle)) = obstacles.into_iter().find(|(is_there, _)| *is_there) {
        return Err(Error::unavailable(obstacle));
    }
    if partition.format == 0 && has_former_decisions(node, replica).await? {
        tokio::time::sleep(DRAIN_PAUSE).await;
        return Err(Error::unavailable("it has decisions from before the upgrade, for up to 20 minutes"));
    }
    // Between the seal and the catalog's answer the partition takes no requests.
    node.catch_up().await
}

/// Whether the partition has decisions that only its first child would find.
async fn has_former_decisions(node: &Node, replica: &Replica) -> Result<bool, Error> {
    replica.execute_step(TransactionStep::Forget(Vec::new())).await?; // entries in flight are applied after this
    let (mut from, to) = former_decisions(replica.table, replica.range.first);
    loop {
        let read = |key: &[u8], stored: &[u8]| (Bytes::copy_from_slice(key), Decision::read(stored));
        let page = scan(node, (from, to.clone()), PAGE_DECISIONS, read).await?;
        let Some((last, _)) = page.last() else { return Ok(false) };
        if page.iter().any(|(_, decision)| *decision != Ok(Decision::Finished)) {
            return Ok(true);
        }
        from = [&last[..], &[0]].concat().into();
    }
}

/// Reports the seal. The replica does that, too, but only once.
async fn report(node: &Node, replica: &Replica) -> Result<(), Error> {
    let term = replica.served_term().ok_or_else(Error::no_leader)?;
    let report = leader_report(replica.group.id(), node.id(), term, &replica.state.borrow());
    node.command(Command::Report(vec![report])).await?;
    let is_split = node.catalog().partitions.get(&replica.group.id()).is_none_or(Partition::is_split);
    is_split.then_some(()).ok_or_else(|| Error::unavailable("the catalog does not list its children yet"))
}

async fn complete(
    node: &Node,
    catalog: &Catalog,
    partition: &Partition,
    replica: &Replica,
    sealed_at: u64,
) -> Result<(), Error> {
    if !node.have_indexes_followed(replica, sealed_at) {
        return Err(Error::unavailable("a global index lacks some of its changes"));
    }
    if !node.are_children_durable(catalog, partition).await {
        return Err(Error::unavailable("its children are not on enough disks yet"));
    }
    node.command(Command::Split(SplitCommand::Complete(partition.group))).await?;
    tracing::info!(group = partition.group.0, "a split is complete");
    Ok(())
}

/// Counts the children led here, and weighs the partitions that are large. One at a time: each reads a whole partition.
async fn count_all(node: &Node) {
    loop {
        tokio::time::sleep(TICK).await;
        for replica in
            node.replicas_where(|replica| replica.serves_items() && replica.state.borrow().is_estimated)
        {
            if let Err(error) = count(node, &replica).await {
                tracing::debug!(group = replica.group.id().0, %error, "could not count the items; retrying");
            }
        }
        if !node.catalog().splits_automatically {
            continue;
        }
        for replica in node.replicas_where(|replica| node.must_weigh(replica)) {
            if let Err(error) = node.weigh(&replica).await {
                tracing::debug!(group = replica.group.id().0, %error, "could not weigh the items; retrying");
            }
        }
    }
}

async fn count(node: &Node, replica: &Replica) -> Result<(), Error> {
    let (items, group, table, range) =
        (node.items().clone(), replica.group.id(), replica.table, replica.range);
    let counted = node.environment().blocking(move || {
        let view = items.view().map_err(std::io::Error::other)?;
        let state = read_partition_state(&*view, group)?;
        let is_due = state.is_estimated && !state.is_split();
        is_due.then(|| recount(&*view, &state, table, range).map_err(std::io::Error::other)).transpose()
    });
    match counted.await.flatten().map_err(|error| Error::internal("could not count the items", &error))? {
        Some(recount) => timeout(PROPOSAL_TIMEOUT, replica.propose_control(Control::Recount(recount)))
            .await
            .map_or(Err(Error::Unknown), |logged| logged.map(drop)),
        None => Ok(()),
    }
}

async fn roll_all(node: &Node) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some(age) = node.shard_rollover() else { continue };
        let before_ms = node.certain_ms().saturating_sub(age.as_millis() as u64);
        let is_due = |replica: &Replica| {
            replica.is_serving()
                && replica.state.borrow().open_shard().is_some_and(|it| it.newest_ms() <= before_ms)
        };
        for due in node.replicas_where(is_due).chunks(ROLLOVERS_MAX) {
            // Readers find the next shard only in the catalog.
            if let Err(error) = node.catch_up().await {
                tracing::debug!(%error, "rollovers wait for the catalog");
                break;
            }
            // One that fails is due again at the next tick.
            join_all(due.iter().map(|it| timeout(PROPOSAL_TIMEOUT, it.propose_control(Control::Rollover))))
                .await;
        }
    }
}
