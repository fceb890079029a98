//! Starts and removes replicas on this node until they match the catalog. It looks only at the groups that have changed.
//!
//! A replica that has a log here starts with the node: its group may need it to elect a leader. Everything else waits until
//! the catalog has caught up. The catalog on a node's disk may be stale, and still list the replicas of a deleted table
//! whose logs are gone. Nodes that trusted it would bootstrap the group a second time, empty.
//!
//! Before a replica is deleted after a move, or started without a log after one, the catalog is flushed. So after a crash
//! it neither takes a half-deleted replica for a whole one, nor lacks the fence of a new one.

mod birth;
mod hidden_calls;
mod launch;
mod lost;
mod old_keys;
mod removal;
pub(super) mod survivor;
mod unapplied;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use watertable_core::{
    catalog::{Catalog, Command, MoveCommand, Partition, Stream, Table},
    model::{format, id::GroupId},
};
use watertable_raft::Timing;

pub(super) use self::lost::LostReplicas;
use self::{launch::Launch, old_keys::OldKeys, removal::Removal};
use super::{Node, Replica, replica::rest};

/// Delay before retrying to start or remove a replica.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Reconciles the replicas after every change of the catalog.
pub(super) async fn run(node: Node, timing: Timing) {
    let (mut catalog, mut synced) = (node.shared.catalog.clone(), node.shared.catalog_synced.subscribe());
    let mut idle_checks = tokio::time::interval(rest::check_interval(timing.heartbeat));
    let mut searches = FuturesUnordered::new();
    let mut reconciler = Reconciler {
        node: node.clone(),
        timing,
        catalog: Arc::default(),
        is_synced: false,
        pending: node.log().groups().into_iter().collect(),
        busy: BTreeSet::new(),
        jobs: FuturesUnordered::new(),
        deleting: BTreeMap::new(),
        awaited_seals: BTreeSet::new(),
        recovered: BTreeSet::new(),
        old_keys: OldKeys::default(),
    };
    loop {
        let is_synced = *synced.borrow_and_update();
        let current = catalog.borrow_and_update().clone();
        if let Err(reason) = reconciler.reconcile(current, is_synced).await {
            return node.fail(reason);
        }
        let Reconciler { pending, busy, jobs, deleting, awaited_seals, .. } = &mut reconciler;
        tokio::select! {
            changed = catalog.changed() => if changed.is_err() {
                return;
            },
            Ok(()) = synced.changed() => {}
            groups = node.shared.resting.resumed() => pending.extend(groups),
            _ = idle_checks.tick() => {
                pending.extend(node.shared.resting.groups());
                if searches.is_empty() {
                    searches.push(rest::find_unused(&node));
                }
            }
            Some(unused) = searches.next() => rest::stop_unused(&node, &reconciler.catalog, unused).await,
            () = tokio::time::sleep(RETRY_DELAY), if !pending.is_empty() => {}
            group = next_seal(&node, awaited_seals) => drop(pending.insert(group)),
            Some(groups) = jobs.next() => {
                busy.retain(|group| !groups.contains(group));
                deleting.retain(|group, removal| {
                    busy.contains(group) || node.log().state(*group).is_some() || removal.has_items_left(&node)
                });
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
    /// The removals that have not succeeded yet. One that is tried again can no longer tell which items were its own.
    deleting: BTreeMap<GroupId, Removal>,
    /// Split partitions whose replicas here have not applied their seals yet.
    awaited_seals: BTreeSet<GroupId>,
    /// The partitions that were made to continue alone here, each with its epoch then.
    recovered: BTreeSet<(GroupId, u64)>,
    old_keys: OldKeys,
}

impl Reconciler {
    /// One round. Errors: why the node cannot go on.
    async fn reconcile(&mut self, catalog: Arc<Catalog>, is_synced: bool) -> Result<(), String> {
        let node = self.node.clone();
        let previous = self.adopt(catalog.clone(), is_synced);
        if !super::upgrade::is_served(&catalog) {
            return Ok(());
        }
        let (mut removals, mut strays, mut is_flushed) = (BTreeSet::new(), Vec::new(), false);
        self.awaited_seals.clear(); // they are pending
        // A replica that waits for its items is pending, or is being rebuilt.
        node.shared.lost.retain(|group| self.pending.contains(&group) || self.busy.contains(&group));
        // By rising id, so a parent comes before its children.
        let mut groups = std::mem::take(&mut self.pending);
        while let Some(group) = groups.pop_first() {
            if self.busy.contains(&group) || node.shared.resting.keeps_resting(&node, &catalog, group) {
                continue;
            }
            let logged = node.log().state(group);
            let Some(partition) = catalog.partitions.get(&group) else {
                let is_here = logged.is_some()
                    || node.running_replica(group).is_some()
                    || self.deleting.contains_key(&group);
                if is_deleted(&catalog, group) && is_here {
                    self.stop(group, previous.partitions.get(&group), None).await?;
                    removals.insert(group);
                }
                continue;
            };
            if let Some(epoch) = partition.placement.obsolete.get(&node.id()) {
                if is_synced {
                    self.stop(group, Some(partition), Some(*epoch)).await?;
                    removals.insert(group);
                }
                continue;
            }
            let is_logged = logged.is_some_and(|it| it.last.is_some() || it.floor.is_some());
            if is_logged && is_synced && !partition.lists(node.id()) {
                strays.push(group);
            }
            // A replica that is to move to another node is needed until others have its data.
            let is_due = is_logged || (is_synced && partition.replicas.contains(&node.id()));
            if is_due && node.running_replica(group).is_none() {
                let waits =
                    self.must_wait_for_owner(partition).map_err(|error| does_not_start(group, &error))?;
                // A flush wakes this loop, so there is none for a replica that waits.
                let needs_flush = !waits && !is_logged && partition.placement.fence.is_some();
                is_flushed = is_flushed || (needs_flush && node.catalog_group().flush().await);
                if waits || (needs_flush && !is_flushed) || !self.start(partition).await? {
                    self.pending.insert(group);
                }
            }
            // Only by a catalog that is up to date: by an older one, a group that has recovered would lose its new members.
            let is_survivor = partition.placement.is_recovering && partition.replicas == [node.id()];
            if is_synced && is_survivor && !self.busy.contains(&group) {
                self.recover(partition).await?;
            }
            let owner =
                node.running_replica(group).filter(|it| partition.is_split() && !it.state.borrow().is_hollow);
            if let Some(parent) = owner {
                match self.give_birth(partition, &parent).await? {
                    true => groups.extend(partition.children()),
                    false => drop(self.pending.insert(group)),
                }
            }
        }
        self.delete(removals);
        self.report_strays(strays);
        if is_synced && self.jobs.is_empty() && node.is_encrypted() {
            self.old_keys.remove(&node, &catalog).await;
        }
        Ok(())
    }

    /// Takes a new catalog, and notes the groups that it changes. Returns the previous one.
    fn adopt(&mut self, catalog: Arc<Catalog>, is_synced: bool) -> Arc<Catalog> {
        let previous = std::mem::replace(&mut self.catalog, catalog);
        let (node, catalog) = (&self.node, &self.catalog);
        connect(node, catalog);
        if let Some(encryption) = &node.environment().encryption {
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
        let has_closed_logs =
            |table: &&Table| table.deleted_ms.is_some() || table.streams.iter().any(Stream::is_discarded);
        self.pending.extend(tables.filter(has_closed_logs).flat_map(Table::groups));
        previous
    }

    /// Returns `false` if that must be tried again.
    async fn start(&mut self, partition: &Partition) -> Result<bool, String> {
        let started = launch::start_replica(&self.node, &self.catalog, partition, self.timing).await;
        let advice = "Check the disk, and see \"Corruption\" in docs/recovery.md";
        let launch =
            started.map_err(|error| format!("{}. {advice}", does_not_start(partition.group, &error)))?;
        // A rebuild or a repair may take hours, and the node's other replicas must not wait for it.
        let group = partition.group;
        match launch {
            Launch::NeedsItems => self.add_job([group].into(), launch::rebuild(self.node.clone(), group)),
            Launch::NeedsEntries { damaged_at } => {
                let attempt = unapplied::get_past_damage(self.node.clone(), partition.clone(), damaged_at);
                self.add_job([group].into(), attempt);
            }
            Launch::Started | Launch::Later => {}
        }
        Ok(matches!(launch, Launch::Started))
    }

    /// Whether a replica that has no items yet must wait, because those in its range still belong to an ancestor,
    /// or an ancestor is yet to be rebuilt.
    fn must_wait_for_owner(&self, partition: &Partition) -> io::Result<bool> {
        let table = self.catalog.tables.get(&partition.table);
        let lost = &self.node.shared.lost;
        if table.into_iter().flat_map(|it| it.ancestors(partition.group)).any(|it| lost.contains(it)) {
            lost.insert(partition.group);
            return Ok(true);
        }
        let is_child = partition.format >= format::SPLITS && partition.initial_members == 0;
        if !is_child || self.node.items().state(partition.group).map_err(io::Error::other)?.is_some() {
            return Ok(false);
        }
        Ok(self.deleting.values().any(|removal| removal.overlaps(partition))
            || birth::has_older_owner(&self.node, &self.catalog, partition)?)
    }

    /// Lets this node's replica continue alone, unless that was done since the node started.
    async fn recover(&mut self, partition: &Partition) -> Result<(), String> {
        let (group, epoch) = (partition.group, partition.placement.epoch);
        if !self.recovered.contains(&(group, epoch)) {
            let is_alone = survivor::continue_alone(&self.node, partition).await;
            if is_alone.map_err(|error| format!("partition {group} cannot be recovered: {error}"))? {
                self.recovered.insert((group, epoch));
            }
            self.pending.insert(group);
        }
        Ok(())
    }

    /// Returns `false` if that must be tried again.
    async fn give_birth(&mut self, partition: &Partition, parent: &Replica) -> Result<bool, String> {
        if parent.state.borrow().sealed.is_none() {
            self.awaited_seals.insert(partition.group);
            return Ok(false);
        }
        if partition.children().iter().any(|child| self.deleting.contains_key(child)) {
            return Ok(false);
        }
        let born = birth::give_birth(&self.node, &self.catalog, partition, parent).await;
        born.map_err(|error| format!("partition {} cannot be split: {error}", partition.group))
    }

    /// Stops a replica that is to be deleted. `epoch`: that in which it became obsolete, if it has moved.
    async fn stop(
        &mut self,
        group: GroupId,
        partition: Option<&Partition>,
        epoch: Option<u64>,
    ) -> Result<(), String> {
        let removal = removal::stop(&self.node, group, partition, epoch).await;
        let removal =
            removal.map_err(|error| format!("the state of replica {group} cannot be read: {error}"))?;
        let removal =
            self.deleting.entry(group).and_modify(|earlier| earlier.is_retry = true).or_insert(removal);
        removal.epoch = epoch;
        Ok(())
    }

    fn delete(&mut self, groups: BTreeSet<GroupId>) {
        if !groups.is_empty() {
            let removals = groups.iter().map(|group| (*group, self.deleting[group])).collect();
            self.old_keys = OldKeys::Possible;
            self.add_job(groups, removal::delete(self.node.clone(), removals));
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

fn does_not_start(group: GroupId, error: &io::Error) -> String {
    format!("replica {group} does not start: {error}")
}

/// Waits until one of these replicas has applied its seal.
async fn next_seal(node: &Node, groups: &BTreeSet<GroupId>) -> GroupId {
    let sealed = groups.iter().filter_map(|group| node.running_replica(*group)).map(async |replica| {
        replica
            .state
            .clone()
            .wait_for(|state| state.sealed.is_some())
            .await
            .is_ok()
            .then(|| replica.group.id())
    });
    let mut sealed: FuturesUnordered<_> = sealed.collect();
    while let Some(group) = sealed.next().await {
        if let Some(group) = group {
            return group;
        }
    }
    std::future::pending().await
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
