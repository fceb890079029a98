//! Starts one replica.
//!
//! Each initial member bootstraps a group by itself: all write the same first entry, the membership, before they take
//! part. Votes alone would not do: a group whose members had voted but had no entry would never get one.

use std::{io, sync::Arc, time::Duration};

use tokio::time::Instant;
use watertable_core::{
    catalog::{Catalog, Partition},
    model::id::{GroupId, NodeId},
};
use watertable_raft::{Group, GroupConfig, LogStore, PartitionMachine, Role, Timing};

use super::{birth, hidden_calls, unapplied};
use crate::node::{
    Node, Starvation,
    replica::{Context, PartitionView, ReplicaLoop, era::CatalogWait},
};

/// How long the other replicas of a new group leave the election to the preferred leader.
const ELECTION_DELAY: Duration = Duration::from_secs(3);
/// The preferred leader's first delay between two campaigns; the delays grow.
const CAMPAIGN_DELAY: Duration = Duration::from_millis(5);

/// The result of an attempt to start a replica.
pub(super) enum Launch {
    Started,
    /// The disk is too full for it, the catalog has changed, or it waits for its items.
    Later,
    /// It has lost its items, and an attempt to [`rebuild`] it is due.
    NeedsItems,
    /// The log must be repaired first: a read from this index on meets damage.
    NeedsEntries {
        damaged_at: u64,
    },
}

/// Starts a replica, if it can be started now.
pub(super) async fn start_replica(
    node: &Node,
    catalog: &Catalog,
    partition: &Partition,
    timing: Timing,
) -> io::Result<Launch> {
    let shared = &node.shared;
    let group = partition.group;
    let log_store = LogStore::new(shared.log.clone(), group);
    if let Err(error) = prepare(node, partition, &log_store).await {
        tracing::warn!(group = group.0, %error, "could not start a replica; retrying");
        return Ok(Launch::Later);
    }
    let is_preferred_leader =
        is_first_leader(partition, node.id()) && !log_store.has_voted() && !log_store.is_empty();
    let Partition { table, range, .. } = *partition;
    let mut machine = PartitionMachine::open(group, table, range, shared.items.clone(), shared.log.clone())?;
    machine.set_observer(shared.environment.observer.clone());
    machine.set_on_digest(shared.scrubs.digests.on_request());
    let fence = partition.fence_for(node.id()).max(log_store.lost_end());
    let view = PartitionView {
        format: partition.format,
        table,
        range,
        fence,
        state: machine.published(),
        calls: machine.calls(),
        readers: machine.readers(),
    };
    if machine.is_lost() || machine.is_blocked() {
        let may_ask = shared.lost.insert(group);
        return Ok(if may_ask && !machine.is_blocked() { Launch::NeedsItems } else { Launch::Later });
    }
    shared.lost.retain(|other| other != group);
    // Nobody could repair the log of an only replica. Its start fails instead, and tells the operator what to do.
    if partition.holders() != [node.id()]
        && let Some(damaged_at) = unapplied::find_damage(&shared.log, group, view.state.borrow().applied)
    {
        return Ok(Launch::NeedsEntries { damaged_at });
    }
    let config = GroupConfig {
        group,
        peers: shared.peers.clone(),
        log_store,
        machine: Box::new(machine),
        timing,
        election_delay: if is_preferred_leader { Duration::ZERO } else { ELECTION_DELAY },
        monotonic: shared.environment.monotonic.clone(),
        fence,
        throttle: shared.throttle.clone(),
    };
    let member = Group::start(config).await?;
    shared.tasks.spawn("elections", member.clone().run_elections());
    if is_preferred_leader || member.status().voters.iter().eq([&node.id()]) {
        shared.tasks.spawn("stand", campaign(member.clone()));
    }
    let table = catalog.tables.get(&partition.table);
    let sibling =
        table.and_then(|table| table.partitions.iter().find_map(|group| node.running_replica(*group)));
    let context = Context {
        node: node.id(),
        environment: shared.environment.clone(),
        clock: shared.clock.clone(),
        items: shared.items.clone(),
        log: shared.log.clone(),
        catalog: shared.catalog.clone(),
        catalog_wait: CatalogWait::new(shared.catalog_synced.subscribe()),
        tasks: shared.tasks.clone(),
        reporter: shared.reporter.clone(),
        metrics: shared.metrics.clone(),
        index_feeds: shared.index_feeds.clone(),
        starvation: Starvation::of(node),
        batcher: sibling.map_or_else(Arc::default, |sibling| sibling.batcher.clone()),
    };
    let (replica_loop, replica) = ReplicaLoop::new(context, view, member);
    let replica = Arc::new(replica);
    hidden_calls::attend(node, partition, &replica);
    birth::inherit_calls(node, catalog, &replica);
    let name = table.map(|table| table.label(node.is_encrypted()));
    tracing::info!(group = group.0, table = name, "replica started");
    shared.replicas.write().insert(group, replica);
    let threads = &shared.environment.group_threads;
    let _on_its_thread = threads.enter(threads.thread_of(group));
    shared.tasks.spawn("replica", replica_loop.run());
    Ok(Launch::Started)
}

fn is_first_leader(partition: &Partition, node: NodeId) -> bool {
    partition.leader == Some((node, 0))
        || (partition.initial_members > 0 && partition.replicas.first() == Some(&node))
}

/// Stores what a replica without a log needs first: an initial member its first entry, and a new replica of a split partition
/// that it has no items.
async fn prepare(node: &Node, partition: &Partition, log_store: &LogStore) -> io::Result<()> {
    let Partition { group, table, range, .. } = *partition;
    let voters: Vec<_> = partition.replicas.iter().copied().take(partition.initial_members).collect();
    if log_store.is_empty() && voters.contains(&node.id()) {
        log_store.bootstrap(&voters).await?;
    } else if log_store.is_empty() && partition.is_split() {
        log_store.create().await?;
        PartitionMachine::open(group, table, range, node.items().clone(), node.log().clone())?
            .make_hollow()?;
    }
    Ok(())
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

/// Replaces the lost items of a replica with those of another one, before it takes part again. Returns whether that was done.
/// Stops the node if it can never be done.
pub(super) async fn rebuild(node: Node, group: GroupId) -> bool {
    let _turn = node.shared.lost.turn().await;
    let began = Instant::now();
    match fetch_items(&node, group).await {
        Ok(true) => return true,
        // Others may stay behind or damaged for long: most of the time, they should not have to send their items.
        Ok(false) => node.shared.lost.postpone(group, Instant::now() + 4 * began.elapsed()),
        Err(error) => node.fail(super::does_not_start(group, &error)),
    }
    false
}

/// Asks each other replica once. Returns `false` if none has sent its items.
async fn fetch_items(node: &Node, group: GroupId) -> io::Result<bool> {
    let catalog = node.catalog();
    let partition =
        catalog.partitions.get(&group).filter(|it| !it.placement.obsolete.contains_key(&node.id()));
    let Some(partition) = partition else { return Ok(false) };
    let others: Vec<_> = partition.holders().iter().filter(|other| **other != node.id()).collect();
    if others.is_empty() {
        return Err(io::Error::other(
            "its items are lost, and there is no other replica to get them from. See \"An item store that does not open\" in \
             docs/recovery.md",
        ));
    }
    let Partition { table, range, .. } = *partition;
    let mut machine = PartitionMachine::open(group, table, range, node.items().clone(), node.log().clone())?;
    for other in others {
        match node.pull_snapshot(group, *other).await {
            Ok(spool) if machine.rebuild(&spool)? => return Ok(true),
            Ok(_) => tracing::warn!(group = group.0, node = other.0, "a snapshot is too old; retrying"),
            Err(error) => tracing::debug!(%error, "could not get a snapshot; retrying"),
        }
    }
    Ok(false)
}
