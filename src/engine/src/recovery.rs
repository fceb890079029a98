//! Recovers a stopped node that has outlived the majority of its cluster.
//!
//! Each group here gets this node as its only voter, by an entry in its own log. What the log holds then counts as
//! committed; what only the other nodes had is lost. The node continues as a cluster of its own with a new cluster id:
//! nodes of the old cluster that come back are refused, and cannot mix their state into it.
//!
//! The node's partitions may end at different moments. So global indexes are rebuilt, and transactions across
//! partitions are completed or reported (`transactions`).
//!
//! The new id is written first. If recovery is interrupted after that, the node does not start and asks to be recovered
//! again.

mod replica;
mod transactions;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
    sync::Arc,
};

use watertable_core::{
    catalog::{Catalog, Command, MemberCommand, MoveCommand, Partition},
    model::{
        TableName, format,
        id::{GroupId, NodeId, TableId},
    },
    partition::{Span, all_ranges, entry::Encoder},
};
use watertable_log::{self as log, Log};
use watertable_raft::{LogStore, PartitionMachine, Proposal, StateMachine};
use watertable_runtime::{Environment, Identity};
use watertable_storage::Items;
use watertable_wire::rpc::recovered_cluster_id;

use self::{replica::OfflineReplica, transactions::RecoveredCommit};
use crate::node::{CatalogMachine, StartError, Unconfirmed, io_error, parts_in, unreadable_catalog};
pub use transactions::{PartialTransaction, TableKey, Transactions};

/// A node's data directory, opened for recovery.
pub struct Recovery {
    identity: Identity,
    log: Log,
    items: Arc<dyn Items>,
    machine: CatalogMachine,
    catalog: Catalog,
    replicas: BTreeMap<GroupId, OfflineReplica>,
    incomplete_tables: Vec<TableName>,
    unconfirmed: Unconfirmed,
}

/// What recovery would keep, and what would be lost.
pub struct Survey {
    /// The node's id.
    pub node: NodeId,
    /// The id of its cluster.
    pub cluster_id: String,
    /// The other nodes and their addresses.
    pub others: Vec<(NodeId, String)>,
    /// The tables that are not deleted.
    pub tables: Vec<TableSurvey>,
    /// The transactions that were under way.
    pub transactions: Transactions,
    /// The damage at which the log is cut. What was written to its file afterwards is lost, unless the stores have it.
    pub log_damage: Option<String>,
    /// Whether the item store was found damaged.
    pub is_damaged: bool,
    /// The tables whose repair has not ended. Some of their items may be missing or wrong after a recovery.
    pub incomplete_tables: Vec<TableName>,
    commits: BTreeMap<GroupId, Vec<RecoveredCommit>>,
}

/// How much of a table this node has.
#[derive(Clone, Debug)]
pub struct TableSurvey {
    /// The table's name.
    pub name: TableName,
    /// How many partitions it has.
    pub partitions: usize,
    /// How many of them this node has.
    pub held: usize,
    /// Timestamp of the newest entry this node has of the table, ms since 1970.
    pub newest_ms: Option<u64>,
    /// The earliest time at which one of this node's partitions ends, because it lags or is idle; ms since 1970. They
    /// lack no older change.
    pub complete_until_ms: Option<u64>,
}

/// The tables that have keys in some holes of the item store.
fn tables_with_holes(catalog: &Catalog, holes: &[Span]) -> Vec<TableName> {
    let partitions = catalog.partitions.values().filter(|partition| !parts_in(partition, holes).is_empty());
    let tables = partitions.filter_map(|partition| catalog.tables.get(&partition.table));
    let names: BTreeSet<TableName> = tables.map(|table| table.name.clone()).collect();
    names.into_iter().collect()
}

impl Recovery {
    /// Opens a data directory. Errors: a node is running on it, it belongs to no node, or it is damaged.
    pub fn open(data: &Path, environment: &Environment) -> Result<Self, StartError> {
        let identity = Identity::load(environment, data).map_err(io_error("the identity cannot be read"))?;
        let no_identity =
            || StartError::Incompatible(format!("{} is not the data directory of a node", data.display()));
        let identity = identity.ok_or_else(no_identity)?;
        let encryption = &environment.encryption;
        let options = log::Options {
            writing: environment.writing.clone(),
            encryption: encryption.clone(),
            cuts_at_damage: true,
            ..log::Options::default()
        };
        let log = Log::open(environment.files.clone(), data.join("log"), options)?;
        let stores = (environment.stores)(data, encryption.as_ref())?;
        let (machine, _) = CatalogMachine::open(stores.catalog).map_err(unreadable_catalog)?;
        // A recovery writes the new id first. Its next writes make the log forget that it has lost its end.
        let was_interrupted = identity.cluster_id != machine.stored().cluster_id;
        if was_interrupted {
            log.assume_unknown_loss();
        }
        let catalog = machine.with_log_applied(&log).map_err(unreadable_catalog)?;
        let incomplete_tables = tables_with_holes(&catalog, &stores.items.repair().holes());
        // No other replica will refill them.
        stores.items.repair().ignore_holes();
        let mut replicas = BTreeMap::new();
        for partition in catalog.partitions.values() {
            let replica = OfflineReplica::open(partition, &log, &stores.items);
            replicas.extend(
                replica.map_err(io_error("a replica cannot be read"))?.map(|it| (partition.group, it)),
            );
        }
        let unconfirmed = Unconfirmed::load(environment, data);
        let unconfirmed = unconfirmed.map_err(io_error("the data directory cannot be read"))?;
        let items = stores.items;
        Ok(Self { identity, log, items, machine, catalog, replicas, incomplete_tables, unconfirmed })
    }

    fn owner(&self, partition: &Partition) -> Option<&OfflineReplica> {
        replica::owner(&self.catalog, &self.replicas, partition)
    }

    /// How often [`survey`](Self::survey) reports progress.
    pub fn survey_steps(&self) -> u64 {
        2 * self.replicas.len() as u64
    }

    /// Returns what recovery would keep, and what would be lost. It may read all logs.
    pub fn survey(&self, on_progress: &dyn Fn()) -> Result<Survey, StartError> {
        let others = self.catalog.nodes.values().filter(|node| node.id != self.identity.node);
        let tables = self.catalog.tables.values().filter(|table| table.deleted_ms.is_none());
        let tables = tables.map(|table| {
            let ends = table
                .partitions
                .iter()
                .filter_map(|group| Some(self.owner(self.catalog.partitions.get(group)?)?.now_ms));
            TableSurvey {
                name: table.name.clone(),
                partitions: table.partitions.len(),
                held: ends.clone().count(),
                newest_ms: ends.clone().max().filter(|newest_ms| *newest_ms > 0),
                complete_until_ms: ends.min().map(|oldest_ms| oldest_ms.max(table.created_ms)),
            }
        });
        let analysis = transactions::analyze(&self.catalog, &self.replicas, on_progress);
        let (transactions, commits) = analysis.map_err(io_error("the transactions cannot be read"))?;
        Ok(Survey {
            node: self.identity.node,
            cluster_id: self.identity.cluster_id.clone(),
            others: others.map(|node| (node.id, node.address.clone())).collect(),
            tables: tables.collect(),
            transactions,
            log_damage: self.log.cut().map(|damage| damage.to_string()),
            is_damaged: self.items.is_damaged() || !self.incomplete_tables.is_empty(),
            incomplete_tables: self.incomplete_tables.clone(),
            commits,
        })
    }

    /// Makes the node a cluster of its own; returns the new cluster id.
    pub async fn recover(
        mut self,
        survey: &Survey,
        data: &Path,
        environment: &Environment,
    ) -> Result<String, StartError> {
        let node = self.identity.node;
        let cluster_id = recovered_cluster_id(&self.identity.cluster_id, (environment.random)());
        let identity = Identity { cluster_id: cluster_id.clone(), ..self.identity.clone() };
        identity.save(environment, data).map_err(io_error("the identity cannot be written"))?;
        let io = || io_error("the log cannot be written");
        self.confirm_cut().await?;
        watertable_raft::restore_lost_votes(&self.log).await.map_err(io())?;
        self.settle_lost_writes().await?;
        let mut index_revisions: BTreeMap<TableId, u64> = BTreeMap::new();
        // Nothing has survived of a partition that this node does not have.
        let mut last_indexes: BTreeMap<GroupId, u64> =
            self.catalog.partitions.keys().map(|group| (*group, 0)).collect();
        for (group, replica) in &self.replicas {
            let commits =
                survey.commits.get(group).filter(|_| !replica.is_sealed).map_or(&[][..], Vec::as_slice);
            let fork_index = self.force_single_voter(replica, commits).await.map_err(io())?;
            last_indexes.insert(*group, fork_index);
            let revision = index_revisions.entry(replica.partition.table).or_default();
            *revision = replica.index_revision.max(*revision);
        }
        let mut held: BTreeSet<GroupId> = self.replicas.keys().copied().collect();
        for unborn in self.catalog.partitions.values().filter(|it| self.owner(it).is_some()) {
            let log_store = LogStore::new(self.log.clone(), unborn.group);
            // Its birth was not flushed, and is repeated when the node starts.
            if held.insert(unborn.group) && !log_store.is_empty() {
                last_indexes.insert(unborn.group, log_store.last_index());
                log_store.force_single_voter(node, |_| Vec::new()).await.map_err(io())?;
            }
        }
        let recover = MemberCommand::Recover { cluster_id: cluster_id.clone(), node, held, index_revisions };
        let commands = [
            // Older versions do not know forks and would skip `index_revisions`, so they must not join.
            Command::SetNodeFormat { node, format: format::NEWEST },
            Command::Moves(MoveCommand::Fork { last_indexes, now_ms: environment.now_ms() }),
            Command::Member(recover),
        ];
        let catalog = LogStore::new(self.log.clone(), GroupId::CATALOG);
        catalog
            .force_single_voter(node, |_| commands.iter().map(CatalogMachine::encode).collect())
            .await
            .map_err(io())?;
        self.machine.apply_all(&self.log).map_err(io_error("the catalog cannot be written"))?;
        assert_eq!(self.machine.stored().cluster_id, cluster_id, "the catalog has applied the recovery");
        if !self.incomplete_tables.is_empty() {
            self.items.repair().end_holes()?;
        }
        self.items.flush()?;
        // What the log has lost is now as lost as what only the other nodes had.
        let lost: Vec<GroupId> = self.log.lost_votes().into_iter().map(|(group, _)| group).collect();
        if !lost.is_empty() {
            self.log.forget_losses(&lost).map_err(io())?;
        }
        self.log.close();
        Ok(cluster_id)
    }

    /// Permanently discards the damaged end of the log, if it has one.
    async fn confirm_cut(&self) -> Result<(), StartError> {
        if self.log.cut().is_none() {
            return Ok(());
        }
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.log.confirm_cut(Box::new(move |result| drop(sender.send(result))));
        Ok(receiver.await.unwrap_or(Err(log::Error::Closed))?)
    }

    /// Makes the stores fit a log that has lost its end. They may have applied what is lost.
    async fn settle_lost_writes(&self) -> Result<(), StartError> {
        // Without the catalog's log, the whole log is missing, and the recovery fails.
        let Some(logged) = self.log.state(GroupId::CATALOG) else { return Ok(()) };
        let logged_end = logged.last.max(logged.floor);
        if let Some(applied) = self.machine.applied().at.filter(|applied| Some(*applied) > logged_end) {
            // Otherwise the commands of the recovery would get indexes that count as applied.
            let catalog = LogStore::new(self.log.clone(), GroupId::CATALOG);
            catalog.restart_at(applied).await.map_err(io_error("the log cannot be written"))?;
        }
        // The survey has counted these partitions as ones that this node does not have.
        let is_absent =
            |group: &GroupId| self.log.state(*group).is_none() && !self.replicas.contains_key(group);
        for group in self.items.groups()?.into_iter().filter(is_absent) {
            let partition = self.catalog.partitions.get(&group);
            let ranges = partition.map(|partition| all_ranges(partition.table, partition.range));
            self.items.remove(group, &ranges.unwrap_or_default())?;
        }
        Ok(())
    }

    /// Makes this node the only voter of a partition, and logs the decisions that it lacks. Returns the index after
    /// which the log is forked.
    async fn force_single_voter(
        &self,
        replica: &OfflineReplica,
        commits: &[RecoveredCommit],
    ) -> io::Result<u64> {
        let partition = &replica.partition;
        let log_store = LogStore::new(self.log.clone(), partition.group);
        let (items, log) = (self.items.clone(), self.log.clone());
        let mut machine =
            PartitionMachine::open(partition.group, partition.table, partition.range, items, log)?;
        let applied = machine.applied().at.map_or(0, |at| at.index);
        if let Some(at) = machine.skip_to_items()? {
            log_store.restart_at(at).await?;
        }
        let proposal = |term, commit: &RecoveredCommit| {
            let mut encoder = Encoder::new(term, commit.now_ms);
            encoder.push_step(&[], commit.side_effects.clone());
            Proposal(encoder.finish())
        };
        let fork_index = self.unconfirmed.fork_index(partition.group, applied, log_store.last_index());
        let proposals = |term| commits.iter().map(|commit| proposal(term, commit)).collect();
        log_store.force_single_voter(self.identity.node, proposals).await?;
        Ok(fork_index)
    }
}
