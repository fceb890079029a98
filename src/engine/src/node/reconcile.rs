//! Starts and removes replicas on this node until they match the catalog.
//!
//! A replica that has a log here starts with the node: its group may need it to elect a leader. A replica without a log
//! waits until the catalog has caught up. The catalog on a node's disk may be stale, and still list the replicas of a
//! deleted table whose logs are gone. Nodes that trusted it would bootstrap the group a second time, empty.
//!
//! Each initial member bootstraps a group by itself: all write the same first entry, the membership, before they take
//! part. Votes alone would not do: a group whose members had voted but had no entry would never get one.

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, PoisonError},
    time::Duration,
};

use futures::{FutureExt, StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::sync::oneshot;
use watertable_core::{
    catalog::{Catalog, Partition},
    model::{format, id::GroupId},
    partition,
};

use super::{
    Node,
    replica::{
        Context, PartitionView, ReplicaLoop,
        rest::{self, StoppedReplica},
    },
};
use crate::{
    encryption::Needed,
    log::Log,
    raft::{Group, GroupConfig, LogStore, PartitionMachine, Role, Timing},
    runtime::prune_keys,
    storage,
};

/// How long the other replicas of a new group leave the election to the preferred leader.
const ELECTION_DELAY: Duration = Duration::from_secs(3);
/// The preferred leader's first delay between two campaigns; the delays grow.
const CAMPAIGN_DELAY: Duration = Duration::from_millis(20);
/// Delay before retrying to start or remove a replica.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Reconciles the replicas after every change of the catalog.
pub(super) async fn run(node: Node, options: Timing) {
    let mut catalog = node.shared.catalog.clone();
    let mut settled = node.shared.catalog_synced.subscribe();
    // Removals may take long, so they run concurrently with this loop.
    let (mut removing, mut removals) = (BTreeSet::new(), FuturesUnordered::new());
    // Whether the disk may have keys of tables that are gone.
    let mut has_old_keys = true;
    let mut idle_checks = tokio::time::interval(rest::check_interval(options.heartbeat));
    loop {
        let is_settled = *settled.borrow_and_update();
        let current = catalog.borrow_and_update().clone();
        connect(&node, &current);
        if let Some(encryption) =
            node.shared.environment.encryption.as_ref().filter(|_| current.format >= format::NUMBERING)
        {
            encryption.use_item_keys();
        }
        node.shared.resting.resume_due(&node, &current);
        let mut all_started = true;
        for partition in current.partitions.values() {
            if node.running_replica(partition.group).is_some()
                || node.shared.resting.contains(partition.group)
            {
                continue;
            }
            let logged = node.shared.log.state(partition.group);
            let is_logged = logged.is_some_and(|it| it.last.is_some() || it.floor.is_some());
            // A replica that is to move to another node is needed until others have its data.
            let is_needed = is_logged || partition.replicas.contains(&node.id());
            let may_start = is_settled || is_logged;
            if !is_needed || !may_start {
                continue;
            }
            match start_replica(&node, &current, partition, options).await {
                Ok(started) => all_started &= started,
                Err(error) => {
                    let reason = format!("replica {} does not start: {error}", partition.group);
                    return node.shared.tasks.fail(reason);
                }
            }
        }
        let stopped = stop_deleted(&node, &current).await;
        let groups = node.shared.log.groups().into_iter();
        let gone: Vec<GroupId> =
            groups.filter(|group| is_deleted(&current, *group) && !removing.contains(group)).collect();
        if !gone.is_empty() || !stopped.is_empty() {
            removing.extend(&gone);
            removals.push(remove(node.clone(), stopped, gone).boxed());
            has_old_keys = true;
        }
        if has_old_keys && is_settled && removals.is_empty() && node.is_encrypted() {
            has_old_keys = !remove_unused_keys(&node, &current).await;
        }
        tokio::select! {
            changed = catalog.changed() => if changed.is_err() {
                return;
            },
            Ok(()) = settled.changed() => {}
            () = node.shared.resting.resumed() => {}
            _ = idle_checks.tick() => rest::stop_unused(&node, &current).await,
            () = tokio::time::sleep(RETRY_DELAY), if !all_started => {}
            Some(groups) = removals.next() => removing.retain(|group| !groups.contains(group)),
        }
    }
}

/// Notifies the replicas of each table that changes in the catalog, and no others: there may be thousands.
pub(super) async fn notify_replicas(node: Node) {
    let mut catalog = node.shared.catalog.clone();
    let mut previous = Arc::<Catalog>::default();
    loop {
        let current = catalog.borrow_and_update().clone();
        let changed = current.tables.changed_since(&previous.tables).flat_map(|(_, table)| &table.partitions);
        changed
            .filter_map(|group| node.running_replica(*group))
            .for_each(|replica| replica.table_changed.notify_one());
        previous = current;
        if catalog.changed().await.is_err() {
            return;
        }
    }
}

/// Connects to all nodes in the catalog, and disconnects from those that have left.
pub(super) fn connect(node: &Node, catalog: &Catalog) {
    for member in catalog.nodes.values() {
        if let Some(connection) = node.shared.peers.set_address(member.id, &member.address) {
            node.shared.tasks.spawn("connection", connection);
        }
    }
    node.shared.peers.retain(|other| !catalog.has_left(other));
}

/// Starts a replica. Returns `false` if the disk is too full for it.
async fn start_replica(
    node: &Node,
    catalog: &Catalog,
    partition: &Partition,
    options: Timing,
) -> io::Result<bool> {
    let shared = &node.shared;
    let group = partition.group;
    let log_store = LogStore::new(shared.log.clone(), group);
    let voters: Vec<_> = partition.replicas.iter().copied().take(partition.initial_members).collect();
    if voters.contains(&node.id())
        && log_store.is_empty()
        && let Err(error) = log_store.bootstrap(&voters).await
    {
        tracing::warn!(group = group.0, %error, "could not start a replica; retrying");
        return Ok(false);
    }
    let is_preferred_leader = voters.first() == Some(&node.id()) && !log_store.has_voted();
    let Partition { table, range, .. } = *partition;
    let mut machine = PartitionMachine::open(group, table, range, shared.items.clone(), shared.log.clone())?;
    let view = PartitionView {
        table,
        range,
        state: machine.published(),
        calls: machine.calls(),
        readers: machine.readers(),
    };
    if machine.is_lost() {
        rebuild(node, partition, &mut machine).await?;
    }
    let config = GroupConfig {
        group,
        peers: shared.peers.clone(),
        log_store,
        machine: Box::new(machine),
        timing: options,
        election_delay: if is_preferred_leader { Duration::ZERO } else { ELECTION_DELAY },
        monotonic: shared.environment.monotonic.clone(),
    };
    let member = Group::start(config).await?;
    shared.tasks.spawn("admit", member.clone().enable_elections());
    if is_preferred_leader || member.status().voters.iter().eq([&node.id()]) {
        shared.tasks.spawn("stand", campaign(member.clone()));
    }
    let table = catalog.tables.get(&partition.table);
    let sibling =
        table.and_then(|table| table.partitions.iter().find_map(|group| node.running_replica(*group)));
    let context = Context {
        node: node.id(),
        environment: shared.environment.clone(),
        items: shared.items.clone(),
        log: shared.log.clone(),
        catalog: shared.catalog.clone(),
        tasks: shared.tasks.clone(),
        reporter: shared.reporter.clone(),
        metrics: shared.metrics.clone(),
        index_feeds: shared.index_feeds.clone(),
        batcher: sibling.map_or_else(Arc::default, |sibling| sibling.batcher.clone()),
    };
    let (replica_loop, replica) = ReplicaLoop::new(context, view, member);
    let name = table.map(|table| table.label(node.is_encrypted()));
    tracing::info!(group = group.0, table = name, "replica started");
    shared.replicas.write().unwrap_or_else(PoisonError::into_inner).insert(group, replica.into());
    shared.tasks.spawn("replica", replica_loop.run());
    Ok(true)
}

/// Campaigns until there is a leader or the delay exceeds [`ELECTION_DELAY`]: the other members may not have started
/// their replicas yet. A campaign that cannot win changes nothing.
async fn campaign(member: Group) {
    let mut delay = CAMPAIGN_DELAY;
    loop {
        let status = member.status();
        if status.leader.is_some() || delay > ELECTION_DELAY {
            return;
        }
        // A candidate is still waiting for votes; another campaign would start over.
        if status.role != Role::Candidate {
            member.campaign().await;
        }
        tokio::time::sleep(delay).await;
        delay = delay * 3 / 2;
    }
}

/// Replaces the lost items of a replica with those of another one, before it takes part again.
async fn rebuild(node: &Node, partition: &Partition, machine: &mut PartitionMachine) -> io::Result<()> {
    let others: Vec<_> = partition.replicas.iter().copied().filter(|other| *other != node.id()).collect();
    if others.is_empty() {
        return Err(io::Error::other("its items are lost, and there is no other replica to get them from"));
    }
    tracing::warn!(group = partition.group.0, "the items are lost: they are rebuilt from another replica");
    loop {
        for other in &others {
            match node.pull_snapshot(partition.group, *other).await {
                Ok(spool) => return machine.rebuild(&spool),
                Err(error) => tracing::debug!(%error, "could not get a snapshot; retrying"),
            }
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Whether a group no longer exists.
fn is_deleted(catalog: &Catalog, group: GroupId) -> bool {
    group != GroupId::CATALOG && group.0 <= catalog.last_group && !catalog.partitions.contains_key(&group)
}

/// Stops the replicas of groups that no longer exist.
async fn stop_deleted(node: &Node, catalog: &Catalog) -> Vec<StoppedReplica> {
    let shared = &node.shared;
    let mut stopped = shared.resting.remove_deleted(|group| is_deleted(catalog, group));
    for replica in node.replicas().into_iter().filter(|replica| is_deleted(catalog, replica.group.id())) {
        let group = replica.group.id();
        shared.replicas.write().unwrap_or_else(PoisonError::into_inner).remove(&group);
        // A replica that still applied entries would restore some of the items that are removed next.
        replica.shutdown().await;
        stopped.push(StoppedReplica { group, table: replica.table, range: replica.range });
    }
    stopped
}

/// Deletes the items and the logs of groups that no longer exist. Returns `gone`, the groups with a log.
async fn remove(node: Node, stopped: Vec<StoppedReplica>, gone: Vec<GroupId>) -> Vec<GroupId> {
    let warn = |removed: Result<(), storage::Error>| {
        if let Err(error) = removed {
            tracing::warn!(%error, "could not delete the items of a removed replica");
        }
    };
    let (items, groups) = (node.shared.items.clone(), gone.clone());
    let with_items: Vec<GroupId> = stopped.iter().map(|replica| replica.group).collect();
    let started = node.shared.environment.blocking(move || {
        // Record all removals first: after a restart, only the store knows their ranges.
        for StoppedReplica { group, table, range } in &stopped {
            tracing::info!(%group, "replica removed");
            warn(items.remove_begin(*group, &partition::all_ranges(*table, *range)));
        }
        for group in &groups {
            if matches!(items.state(*group), Ok(Some(_))) {
                warn(items.remove(*group, &[])); // the ranges of its items are unknown: they stay
            }
        }
        // Delete the states durably first: a state without a log looks like a node that has lost its votes.
        items.flush().map_err(io::Error::other)
    });
    // Delete the logs before the items: that is quick, and on a full disk it frees space for the rest.
    let is_done = match started.await.flatten() {
        Ok(()) => {
            !join_all(gone.iter().map(|group| remove_log(&node.shared.log, *group))).await.contains(&false)
        }
        Err(error) => {
            tracing::warn!(%error, "could not delete the items of removed replicas");
            false
        }
    };
    let shared = node.shared.clone();
    let finished = node.shared.environment.blocking(move || {
        let is_urgent = || shared.tasks.is_stopping() || shared.log.is_full() || !is_done;
        warn(shared.items.remove_finish(&with_items, &is_urgent));
    });
    if finished.await.is_err() || !is_done {
        tokio::time::sleep(RETRY_DELAY).await; // groups that still have a log are retried then
    }
    gone
}

/// Removes the keys of tables and partitions that no longer exist; returns whether that was done. Their replicas must be
/// gone from the disk: a replica that is found there after a crash may be started once more.
async fn remove_unused_keys(node: &Node, catalog: &Catalog) -> bool {
    let tables = Needed { live: catalog.tables.keys().map(|id| id.0).collect(), last: catalog.last_table };
    let groups = catalog.partitions.keys().chain([&GroupId::CATALOG]);
    let groups = Needed { live: groups.map(|id| id.0).collect(), last: catalog.last_group };
    let shared = node.shared.clone();
    let pruned = node.environment().blocking(move || {
        // After a crash, the store could not finish a removal whose items it cannot decrypt.
        shared.items.flush().map_err(io::Error::other)?;
        prune_keys(&shared.data, &shared.environment, &tables, &groups)
    });
    let pruned = pruned.await.flatten();
    match &pruned {
        Ok(()) => tracing::debug!("removed the keys of deleted tables"),
        Err(error) => tracing::warn!(%error, "could not remove the keys of deleted tables"),
    }
    pruned.is_ok()
}

/// Deletes the log of a group. Returns whether that was done.
async fn remove_log(log: &Log, group: GroupId) -> bool {
    let (sender, receiver) = oneshot::channel();
    log.remove(group, Box::new(move |result| drop(sender.send(result))));
    match receiver.await {
        Ok(Ok(())) => true,
        Ok(Err(error)) => {
            tracing::warn!(%group, %error, "could not delete the log of a removed replica");
            false
        }
        Err(_) => false, // the log is closed
    }
}
