//! The birth of a split partition's children on this node.
//!
//! All replicas of a node share one store, so each hash must have one owner there. The parent stays the owner until it has
//! applied its seal and the catalog has named the children. Their logs are then begun, and one write to the store gives them
//! their states and makes the parent [hollow](watertable_raft::PartitionState::is_hollow).
//!
//! | A replica of the parent that | does |
//! |---|---|
//! | missed the seal | catches up in the parent's group first |
//! | gets a snapshot from after the seal | deletes its items; the children start empty, and get snapshots |
//! | is deleted while it is the owner | takes its items with it; the same follows |
//! | is new on its node | is hollow from the start |
//! | crashed before the birth was flushed | applies the seal and gives birth again; the children keep their logs |

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use futures::future::try_join_all;
use parking_lot::MutexGuard;
use watertable_core::{
    catalog::{Catalog, Partition, Split},
    model::{format, id::GroupId},
    partition::{CallsPage, RecentCalls},
};
use watertable_raft::{Children, LogStore, read_present_state};

use super::RETRY_DELAY;
use crate::node::{
    Error, Node, Replica,
    replica::dedup::CallsOf,
    routing::{
        broadcast::NodeRequest,
        partition::{PartitionRequest, ReadFrom},
        request::{GetCallsPage, GetDurable, GetRecentCalls},
    },
};

/// How often a child checks whether it still needs the calls of its ancestors.
const CALLS_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How many calls of an ancestor are fetched at once: about 1 MB. A busy partition has millions.
const PAGE_CALLS_MAX: usize = 64 * 1024;

/// Gives birth to the children of a replica that has applied its seal. Returns `false` if the disk is too full for their
/// logs.
pub(super) async fn give_birth(
    node: &Node,
    catalog: &Catalog,
    partition: &Partition,
    parent: &Replica,
) -> io::Result<bool> {
    let (Some(Split::Done { children, voters, .. }), Some(seal)) =
        (&partition.split, parent.state.borrow().sealed.clone())
    else {
        return Ok(false);
    };
    let logs: Vec<_> = children.iter().map(|child| LogStore::new(node.log().clone(), *child)).collect();
    if let Err(error) = try_join_all(logs.iter().map(|log| log.begin_after(seal.birth()))).await {
        tracing::warn!(group = partition.group.0, %error, "could not begin the logs of a split; retrying");
        return Ok(false);
    }
    node.unflushed_births().extend(children);
    let ranges = children.iter().filter_map(|child| Some((*child, catalog.partitions.get(child)?.range)));
    parent.group.hand_over(Children { ranges: ranges.collect(), voters: voters.clone() }).await?;
    tracing::info!(group = partition.group.0, children = children.len(), "a split has reached this node");
    node.spawn("birth", flush(node.clone(), children.clone()));
    Ok(true)
}

/// Makes a birth durable. The children need not wait for that: the parent's log can repeat it.
async fn flush(node: Node, children: Vec<GroupId>) {
    loop {
        let items = node.items().clone();
        if let Ok(Ok(())) = node.environment().flushing(move || items.flush()).await {
            return node.unflushed_births().retain(|child| !children.contains(child));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Whether a replica here has items, or will have once it has applied its log, that lie in the range of a younger partition.
pub(super) fn has_older_owner(node: &Node, catalog: &Catalog, partition: &Partition) -> io::Result<bool> {
    // This node may have missed several splits, so the owner may be an ancestor that the catalog has forgotten.
    let is_owner = |replica: &Replica| {
        replica.table == partition.table
            && replica.group.id() < partition.group
            && replica.range.overlaps(partition.range)
            && !replica.state.borrow().is_hollow
    };
    if !node.replicas_where(is_owner).is_empty() {
        return Ok(true);
    }
    let ancestors =
        catalog.tables.get(&partition.table).into_iter().flat_map(|it| it.ancestors(partition.group));
    for ancestor in ancestors.filter(|group| !LogStore::new(node.log().clone(), *group).is_empty()) {
        if !read_present_state(&**node.items(), ancestor)?.is_hollow {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Gives a replica the recent calls of its ancestors: at once if they are all here, else as soon as they can be fetched.
pub(super) fn inherit_calls(node: &Node, catalog: &Catalog, replica: &Arc<Replica>) {
    let ancestors = recent_ancestors(node, catalog, replica);
    let local = |group: &GroupId| {
        let ancestor = node.running_replica(*group).filter(|ancestor| has_applied_seal(ancestor))?;
        (!ancestor.calls.are_some_hidden()).then(|| (*group, ancestor.calls.clone()))
    };
    *replica.inherited_calls.lock() = ancestors.iter().map(local).collect();
    if !ancestors.is_empty() {
        node.spawn("calls", keep_inherited_calls(node.clone(), replica.clone()));
    }
}

async fn keep_inherited_calls(node: Node, replica: Arc<Replica>) {
    while replica.ensure_running().is_ok() {
        let ancestors = recent_ancestors(&node, &node.catalog(), &replica);
        if ancestors.is_empty() {
            *replica.inherited_calls.lock() = Some(Vec::new());
            return;
        }
        if replica.inherited_calls.lock().is_some() {
            tokio::time::sleep(CALLS_CHECK_INTERVAL).await;
            continue;
        }
        match try_join_all(ancestors.into_iter().map(|group| fetch_calls(&node, group))).await {
            Ok(calls) => *replica.inherited_calls.lock() = Some(calls),
            Err(error) => {
                tracing::debug!(%error, "could not get the calls of a split partition; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn fetch_calls(node: &Node, group: GroupId) -> Result<CallsOf, Error> {
    let mut calls = RecentCalls::default();
    if node.catalog().format < format::FRESH_READS {
        calls.add_page(node.send(group, GetRecentCalls).await?);
        return Ok((group, calls.into()));
    }
    let mut after = None;
    loop {
        let page = node.send(group, GetCallsPage { after }).await?;
        after = page.last_key();
        calls.add_page(page);
        if after.is_none() {
            return Ok((group, calls.into()));
        }
    }
}

fn recent_ancestors(node: &Node, catalog: &Catalog, replica: &Replica) -> Vec<GroupId> {
    let ancestors =
        catalog.tables.get(&replica.table).into_iter().flat_map(|it| it.ancestors(replica.group.id()));
    let is_recent =
        |group: &GroupId| catalog.partitions.get(group).is_some_and(|it| it.has_recent_calls(node.now_ms()));
    ancestors.filter(is_recent).collect()
}

/// After a snapshot, a replica knows of the seal before it has applied the entries that lead there.
fn has_applied_seal(replica: &Replica) -> bool {
    let state = replica.state.borrow();
    state.sealed.as_ref().is_some_and(|seal| state.applied.is_some_and(|applied| applied.index >= seal.index))
}

impl PartitionRequest for GetRecentCalls {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::AnyReplica
    }

    async fn handle(self, _: &Node, replica: &Replica) -> Result<CallsPage, Error> {
        calls_page(replica, None, usize::MAX)
    }
}

impl PartitionRequest for GetCallsPage {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::AnyReplica
    }

    async fn handle(self, _: &Node, replica: &Replica) -> Result<CallsPage, Error> {
        calls_page(replica, self.after, PAGE_CALLS_MAX)
    }
}

fn calls_page(replica: &Replica, after: Option<u64>, calls_max: usize) -> Result<CallsPage, Error> {
    if replica.calls.are_some_hidden() {
        return Err(Error::Damaged);
    }
    let behind = || Error::unavailable("the replica has not applied its seal yet");
    has_applied_seal(replica).then(|| replica.calls.lock().page(after, calls_max)).ok_or_else(behind)
}

impl NodeRequest for GetDurable {
    fn handle(self, node: &Node) -> Vec<GroupId> {
        let Self(mut groups) = self;
        // In this order: a birth is listed as unflushed before it stores a state.
        groups.retain(|group| matches!(node.items().state(*group), Ok(Some(_))));
        groups.retain(|group| !node.unflushed_births().contains(group));
        groups
    }
}

impl Node {
    fn unflushed_births(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.shared.unflushed_births.lock()
    }

    /// Whether each child of a split partition has its items on the disks of a majority of its nodes.
    pub(crate) async fn are_children_durable(&self, catalog: &Catalog, parent: &Partition) -> bool {
        let responses = self.broadcast(GetDurable(parent.children().to_vec())).await;
        parent.children().iter().filter_map(|child| catalog.partitions.get(child)).all(|child| {
            let has_it = responses
                .iter()
                .filter(|(node, it)| child.holders().contains(node) && it.contains(&child.group));
            2 * has_it.count() > child.holders().len()
        })
    }
}
