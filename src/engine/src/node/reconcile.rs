//! Starts and removes replicas on this node until they match the catalog. It looks only at the groups that have changed.
//!
//! A replica that has a log here starts with the node: its group may need it to elect a leader. Everything else waits until
//! the catalog has caught up. The catalog on a node's disk may be stale, and still list the replicas of a deleted table
//! whose logs are gone. Nodes that trusted it would bootstrap the group a second time, empty.
//!
//! Before a replica is deleted after a move, or started without a log after one, the catalog is flushed. So after a crash
//! it neither takes a half-deleted replica for a whole one, nor lacks the fence of a new one.

mod launch;
mod removal;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use watertable_core::{
    catalog::{Catalog, Command, MoveCommand, Partition},
    model::{format, id::GroupId},
};

use self::removal::Removal;
use super::{Node, replica::rest};
use crate::raft::Timing;

/// Delay before retrying to start or remove a replica.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Reconciles the replicas after every change of the catalog.
pub(super) async fn run(node: Node, timing: Timing) {
    let (mut catalog, mut synced) = (node.shared.catalog.clone(), node.shared.catalog_synced.subscribe());
    let mut idle_checks = tokio::time::interval(rest::check_interval(timing.heartbeat));
    let mut reconciler = Reconciler {
        node: node.clone(),
        timing,
        catalog: Arc::default(),
        is_synced: false,
        pending: node.log().groups().into_iter().collect(),
        busy: BTreeSet::new(),
        jobs: FuturesUnordered::new(),
        has_old_keys: true,
    };
    loop {
        let is_synced = *synced.borrow_and_update();
        let current = catalog.borrow_and_update().clone();
        if let Err(reason) = reconciler.reconcile(current, is_synced).await {
            return node.fail(reason);
        }
        let Reconciler { pending, busy, jobs, .. } = &mut reconciler;
        tokio::select! {
            changed = catalog.changed() => if changed.is_err() {
                return;
            },
            Ok(()) = synced.changed() => {}
            groups = node.shared.resting.resumed() => pending.extend(groups),
            _ = idle_checks.tick() => {
                pending.extend(node.shared.resting.groups());
                rest::stop_unused(&node, &reconciler.catalog).await;
            }
            () = tokio::time::sleep(RETRY_DELAY), if !pending.is_empty() => {}
            Some(groups) = jobs.next() => {
                busy.retain(|group| !groups.contains(group));
                pending.extend(groups);
            }
        }
    }
}

struct Reconciler {
    node: Node,
    timing: Timing,
    /// The catalog of the last round, and whether it had caught up with its leader's.
    catalog: Arc<Catalog>,
    is_synced: bool,
    /// The groups to look at in the next round.
    pending: BTreeSet<GroupId>,
    /// The groups that a job works on. They are looked at again when it has ended, whether it has succeeded or not.
    busy: BTreeSet<GroupId>,
    /// Removals may take long, and so do commands to a catalog without a majority. Each job returns its groups.
    jobs: FuturesUnordered<BoxFuture<'static, BTreeSet<GroupId>>>,
    /// Whether the disk may have keys of tables that are gone.
    has_old_keys: bool,
}

impl Reconciler {
    /// One round. Errors: why the node cannot go on.
    async fn reconcile(&mut self, catalog: Arc<Catalog>, is_synced: bool) -> Result<(), String> {
        let node = self.node.clone();
        let previous = self.adopt(catalog.clone(), is_synced);
        let (mut removals, mut strays, mut is_flushed) = (BTreeMap::new(), Vec::new(), false);
        for group in std::mem::take(&mut self.pending) {
            if self.busy.contains(&group) || node.shared.resting.keeps_resting(&node, &catalog, group) {
                continue;
            }
            let logged = node.log().state(group);
            let Some(partition) = catalog.partitions.get(&group) else {
                if is_deleted(&catalog, group) && (logged.is_some() || node.running_replica(group).is_some())
                {
                    removals.insert(group, Removal::of_deleted(previous.partitions.get(&group)));
                }
                continue;
            };
            if let Some(epoch) = partition.placement.obsolete.get(&node.id()) {
                removals.extend(is_synced.then(|| (group, Removal::of_obsolete(partition, *epoch))));
                continue;
            }
            let is_logged = logged.is_some_and(|it| it.last.is_some() || it.floor.is_some());
            if is_logged && is_synced && catalog.format >= format::MOVES && !partition.lists(node.id()) {
                strays.push(group);
            }
            // A replica that is to move to another node is needed until others have its data.
            let is_due = is_logged || (is_synced && partition.replicas.contains(&node.id()));
            if !is_due || node.running_replica(group).is_some() {
                continue;
            }
            let needs_flush = !is_logged && partition.placement.fence.is_some();
            is_flushed = is_flushed || (needs_flush && node.catalog_group().flush().await);
            if (needs_flush && !is_flushed) || !self.start(partition).await? {
                self.pending.insert(group);
            }
        }
        self.remove(removals).await;
        self.report_strays(strays);
        if self.has_old_keys && is_synced && self.jobs.is_empty() && node.is_encrypted() {
            self.has_old_keys = !removal::remove_unused_keys(&node, &catalog).await;
        }
        Ok(())
    }

    /// Takes a new catalog, and notes the groups that it changes. Returns the previous one.
    fn adopt(&mut self, catalog: Arc<Catalog>, is_synced: bool) -> Arc<Catalog> {
        let previous = std::mem::replace(&mut self.catalog, catalog);
        let (node, catalog) = (&self.node, &self.catalog);
        connect(node, catalog);
        if let Some(encryption) =
            node.environment().encryption.as_ref().filter(|_| catalog.format >= format::NUMBERING)
        {
            encryption.use_item_keys();
        }
        if std::mem::replace(&mut self.is_synced, is_synced) != is_synced || catalog.format != previous.format
        {
            self.pending.extend(catalog.partitions.keys().copied().chain(node.log().groups()));
        }
        self.pending.extend(
            catalog.partitions.changes_since(&previous.partitions).into_iter().map(|(group, _)| group),
        );
        // A replica that rests must resume if its stream is discarded.
        let tables =
            catalog.tables.changes_since(&previous.tables).into_iter().filter_map(|(_, table)| table);
        self.pending
            .extend(tables.filter(|table| table.deleted_ms.is_some()).flat_map(|table| &table.partitions));
        previous
    }

    /// Returns `false` if that must be tried again.
    async fn start(&mut self, partition: &Partition) -> Result<bool, String> {
        let started = launch::start_replica(&self.node, &self.catalog, partition, self.timing).await;
        started.map_err(|error| format!("replica {} does not start: {error}", partition.group))
    }

    async fn remove(&mut self, mut removals: BTreeMap<GroupId, Removal>) {
        if !removals.is_empty() {
            removal::stop(&self.node, &mut removals).await;
            self.has_old_keys = true;
            self.add_job(removals.keys().copied().collect(), removal::delete(self.node.clone(), removals));
        }
    }

    fn report_strays(&mut self, groups: Vec<GroupId>) {
        if !groups.is_empty() {
            let (node, busy) = (self.node.clone(), groups.iter().copied().collect());
            let report = MoveCommand::ReportStrays { node: node.id(), groups, now_ms: node.now_ms() };
            self.add_job(busy, async move { node.command(Command::Moves(report)).await.is_ok() });
        }
    }

    /// `job` returns whether it has succeeded.
    fn add_job(&mut self, groups: BTreeSet<GroupId>, job: impl Future<Output = bool> + Send + 'static) {
        self.busy.extend(&groups);
        let job = async move {
            if !job.await {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            groups
        };
        self.jobs.push(job.boxed());
    }
}

/// Whether a group no longer exists.
fn is_deleted(catalog: &Catalog, group: GroupId) -> bool {
    group != GroupId::CATALOG && group.0 <= catalog.last_group && !catalog.partitions.contains_key(&group)
}

/// Notifies the replicas of each table that changes in the catalog, and no others: there may be thousands.
pub(super) async fn notify_replicas(node: Node) {
    let mut catalog = node.shared.catalog.clone();
    let mut previous = Arc::<Catalog>::default();
    loop {
        let current = catalog.borrow_and_update().clone();
        let changed =
            current.tables.changes_since(&previous.tables).into_iter().filter_map(|(_, table)| table);
        changed
            .flat_map(|table| &table.partitions)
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
