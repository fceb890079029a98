//! Starts and removes replicas on this node until they match the catalog.
//!
//! A replica that has a log here starts with the node: its group may need it to elect a leader. A replica without a log
//! waits until the catalog has been up to date since the start. The catalog on a node's disk may be out of date: it may
//! still list the replicas of a deleted table whose logs are gone. Nodes that trusted it would found the group a second
//! time, empty, from its first term on.
//!
//! Each founder founds a group by itself: all write the same first entry, the list of members, before they take part.
//! Votes alone would not do: a group whose members had voted but had no entry would never get one.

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
    model::{
        HashRange, format,
        id::{GroupId, TableId},
    },
    partition,
};

use super::{
    Node,
    replica::{Context, ReplicaLoop, rest},
};
use crate::{
    encryption::Needed,
    log::Log,
    raft::{Group, LogStore, Machine, Options, PartitionMachine, Role, Start},
    runtime::prune_keys,
    storage,
};

/// How long the other replicas of a new group leave the election to the one that should lead.
const PATIENCE: Duration = Duration::from_secs(3);
/// The first pause between two attempts of that replica to be elected; the pauses grow.
const STAND_AGAIN: Duration = Duration::from_millis(20);
/// Pause before another attempt to start a replica for which the disk had no room.
const RETRY: Duration = Duration::from_millis(500);

/// Follows the catalog.
pub(super) async fn run(node: Node, options: Options) {
    let mut catalog = node.shared.catalog.clone();
    let mut settled = node.shared.settled.subscribe();
    // What is being removed. It may take long, and nothing else waits for it.
    let (mut leaving, mut removals) = (BTreeSet::new(), FuturesUnordered::new());
    // Whether the disk may have keys of tables that are gone.
    let mut has_old_keys = true;
    let mut looks = tokio::time::interval(rest::look_every(options.heartbeat));
    loop {
        let is_settled = *settled.borrow_and_update();
        let now = catalog.borrow_and_update().clone();
        connect(&node, &now);
        if let Some(encryption) =
            node.shared.environment.encryption.as_ref().filter(|_| now.format >= format::NUMBERING)
        {
            encryption.use_item_keys();
        }
        node.shared.resting.rouse_due(&node, &now);
        let mut all_begun = true;
        for partition in now.partitions.values() {
            if node.running(partition.group).is_some() || node.shared.resting.has(partition.group) {
                continue;
            }
            let logged = node.shared.log.state(partition.group);
            let is_logged = logged.is_some_and(|it| it.last.is_some() || it.floor.is_some());
            // A replica that is to move to another node is needed until others have its data.
            let here = is_logged || partition.replicas.contains(&node.id());
            let may_begin = is_settled || is_logged;
            if !here || !may_begin {
                continue;
            }
            match begin(&node, &now, partition, options).await {
                Ok(begun) => all_begun &= begun,
                Err(error) => {
                    let reason = format!("replica {} does not start: {error}", partition.group);
                    return node.shared.tasks.fail(reason);
                }
            }
        }
        let stopped = stop(&node, &now).await;
        let groups = node.shared.log.groups().into_iter();
        let gone: Vec<GroupId> =
            groups.filter(|group| is_gone(&now, *group) && !leaving.contains(group)).collect();
        if !gone.is_empty() || !stopped.is_empty() {
            leaving.extend(&gone);
            removals.push(remove(node.clone(), stopped, gone).boxed());
            has_old_keys = true;
        }
        if has_old_keys && is_settled && removals.is_empty() && node.is_encrypted() {
            has_old_keys = !forget_keys(&node, &now).await;
        }
        tokio::select! {
            changed = catalog.changed() => if changed.is_err() {
                return;
            },
            Ok(()) = settled.changed() => {}
            () = node.shared.resting.roused() => {}
            _ = looks.tick() => rest::look(&node, &now).await,
            () = tokio::time::sleep(RETRY), if !all_begun => {}
            Some(groups) = removals.next() => leaving.retain(|group| !groups.contains(group)),
        }
    }
}

/// Tells the replicas of each table that changes in the catalog, and no others: there may be thousands.
pub(super) async fn tell_replicas(node: Node) {
    let mut catalog = node.shared.catalog.clone();
    let mut before = Arc::<Catalog>::default();
    loop {
        let now = catalog.borrow_and_update().clone();
        let changed = now.tables.changed_since(&before.tables).flat_map(|(_, table)| &table.partitions);
        changed
            .filter_map(|group| node.running(*group))
            .for_each(|replica| replica.table_changed.notify_one());
        before = now;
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

/// Starts a replica. `false`: the disk has no room for it now.
async fn begin(node: &Node, catalog: &Catalog, partition: &Partition, options: Options) -> io::Result<bool> {
    let shared = &node.shared;
    let group = partition.group;
    let (log_store, durable) = LogStore::new(shared.log.clone(), group);
    let founders: Vec<_> = partition.replicas.iter().copied().take(partition.founders).collect();
    if founders.contains(&node.id())
        && log_store.is_empty()
        && let Err(error) = log_store.found(&founders).await
    {
        tracing::warn!(group = group.0, %error, "could not start a replica; will try again");
        return Ok(false);
    }
    let is_first = founders.first() == Some(&node.id()) && !log_store.has_voted();
    let place = (partition.table, partition.range);
    let opened = PartitionMachine::open(group, place, shared.items.clone(), shared.log.clone(), durable);
    let (mut machine, published) = opened?;
    let (calls, readers) = (machine.calls(), machine.readers());
    if machine.is_lost() {
        rebuild(node, partition, &mut machine).await?;
    }
    let start = Start {
        group,
        peers: shared.peers.clone(),
        log_store,
        machine: Machine::Partition(machine),
        options,
        patience: if is_first { Duration::ZERO } else { PATIENCE },
        monotonic: shared.environment.monotonic.clone(),
    };
    let member = Group::start(start).await?;
    shared.tasks.spawn("admit", member.clone().admit());
    if is_first || member.status().voters.iter().eq([&node.id()]) {
        shared.tasks.spawn("stand", stand(member.clone()));
    }
    let table = catalog.tables.get(&partition.table);
    let sibling = table.and_then(|table| table.partitions.iter().find_map(|group| node.running(*group)));
    let context = Context {
        node: node.id(),
        environment: shared.environment.clone(),
        items: shared.items.clone(),
        log: shared.log.clone(),
        catalog: shared.catalog.clone(),
        reporter: shared.reporter.clone(),
        metrics: shared.metrics.clone(),
        following: shared.following.clone(),
        rounds: sibling.map_or_else(Arc::default, |sibling| sibling.rounds.clone()),
    };
    let (replica_loop, replica) = ReplicaLoop::new(context, place, member, (published, calls, readers));
    let name = table.map(|table| table.label(node.is_encrypted()));
    tracing::info!(group = group.0, table = name, "replica started");
    shared.replicas.write().unwrap_or_else(PoisonError::into_inner).insert(group, replica.into());
    shared.tasks.spawn("replica", replica_loop.run());
    Ok(true)
}

/// Stands for election until there is a leader or the pauses exceed [`PATIENCE`]: the other founders may not have
/// started their replicas yet. Standing without a chance to win changes nothing.
async fn stand(member: Group) {
    let mut pause = STAND_AGAIN;
    loop {
        let status = member.status();
        if status.leader.is_some() || pause > PATIENCE {
            return;
        }
        // A candidate is still waiting for votes; standing again would start over.
        if status.role != Role::Candidate {
            member.stand().await;
        }
        tokio::time::sleep(pause).await;
        pause = pause * 3 / 2;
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
                Err(error) => tracing::debug!(%error, "could not get a snapshot; will try again"),
            }
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// A stopped replica of a group that no longer exists, and the range of its items.
type Stopped = (GroupId, (TableId, HashRange));

/// Whether a group no longer exists.
fn is_gone(catalog: &Catalog, group: GroupId) -> bool {
    group != GroupId::CATALOG && group.0 <= catalog.last_group && !catalog.partitions.contains_key(&group)
}

/// Stops the replicas of groups that no longer exist.
async fn stop(node: &Node, catalog: &Catalog) -> Vec<Stopped> {
    let shared = &node.shared;
    let mut stopped = shared.resting.forget(|group| is_gone(catalog, group));
    for replica in node.replicas().into_iter().filter(|replica| is_gone(catalog, replica.group.id())) {
        let group = replica.group.id();
        shared.replicas.write().unwrap_or_else(PoisonError::into_inner).remove(&group);
        // A replica that still applied entries would restore some of the items that are removed next.
        replica.end().await;
        stopped.push((group, (replica.table, replica.range)));
    }
    stopped
}

/// Deletes the items and the logs of groups that no longer exist. Returns `gone`, the groups with a log.
async fn remove(node: Node, stopped: Vec<Stopped>, gone: Vec<GroupId>) -> Vec<GroupId> {
    let warn = |removed: Result<(), storage::Error>| {
        if let Err(error) = removed {
            tracing::warn!(%error, "could not delete the items of a removed replica");
        }
    };
    let (items, groups) = (node.shared.items.clone(), gone.clone());
    let with_items: Vec<GroupId> = stopped.iter().map(|(group, _)| *group).collect();
    let begun = node.shared.environment.blocking(move || {
        // All are begun first: after a restart, only the store knows their ranges.
        for (group, (table, range)) in &stopped {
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
    // The logs go before the items: that is quick, and on a full disk it makes room for the rest.
    let is_done = match begun.await.flatten() {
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
        tokio::time::sleep(RETRY).await; // what has a log is tried again then
    }
    gone
}

/// Removes the keys of tables and partitions that no longer exist; returns whether that was done. Their replicas must be
/// gone from the disk: a replica that is found there after a crash may be started once more.
async fn forget_keys(node: &Node, catalog: &Catalog) -> bool {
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
    let (sender, told) = oneshot::channel();
    log.remove(group, Box::new(move |result| drop(sender.send(result))));
    match told.await {
        Ok(Ok(())) => true,
        Ok(Err(error)) => {
            tracing::warn!(%group, %error, "could not delete the log of a removed replica");
            false
        }
        Err(_) => false, // the log is closed
    }
}
