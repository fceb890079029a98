//! Recovers a stopped node that has outlived the majority of its cluster.
//!
//! Each group here gets this node as its only voter, by an entry in its own log. What the log holds then counts as
//! committed; what only the other nodes had is lost. The node continues as a cluster of its own with a new cluster id:
//! nodes of the old cluster that come back are refused, and cannot mix their state into it.
//!
//! The new id is written first. If recovery is interrupted after that, the node does not start and asks to be recovered
//! again.

use std::{collections::BTreeSet, io, path::Path, sync::Arc};

use crate::{
    catalog::{Catalog, Command, MemberCommand},
    log::{self, Log},
    model::{
        TableName,
        id::{GroupId, NodeId},
    },
    node::{StartError, failed, time_of},
    raft::{CatalogMachine, LogStore, state_in},
    runtime::{Environment, Identity},
    storage::Items,
};

/// How many of the newest entries are searched for a timestamp: Raft's own entries have none.
const TIMELESS_MAX: u64 = 64;

/// A node's data directory, opened for recovery.
pub struct Recovery {
    identity: Identity,
    log: Log,
    items: Arc<dyn Items>,
    machine: CatalogMachine,
    catalog: Catalog,
    held: BTreeSet<GroupId>,
}

/// What recovery would keep, and what would be lost.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The node's id.
    pub node: NodeId,
    /// The id of its cluster.
    pub cluster_id: String,
    /// The other nodes and their addresses.
    pub others: Vec<(NodeId, String)>,
    /// The tables that are not deleted.
    pub tables: Vec<TableSurvey>,
}

/// How much of a table this node has.
#[derive(Clone, Debug)]
pub struct TableSurvey {
    /// Its name.
    pub name: TableName,
    /// How many partitions it has.
    pub partitions: usize,
    /// How many of them this node has.
    pub held: usize,
    /// Timestamp of the newest entry this node has of the table, ms since 1970.
    pub newest_ms: Option<u64>,
}

impl Recovery {
    /// Opens a data directory. Errors: a node is running on it, it belongs to no node, or it is damaged.
    pub fn open(data: &Path, environment: &Environment) -> Result<Self, StartError> {
        let identity = Identity::load(environment, data).map_err(failed("the identity cannot be read"))?;
        let nobody =
            || StartError::Foreign(format!("{} is not the data directory of a node", data.display()));
        let identity = identity.ok_or_else(nobody)?;
        let encryption = &environment.encryption;
        let options = log::Options {
            writing: environment.writing.clone(),
            encryption: encryption.clone(),
            ..log::Options::default()
        };
        let log = Log::open(environment.files.clone(), data.join("log"), options)?;
        let stores = (environment.stores)(data, encryption.as_ref())?;
        let (machine, _) =
            CatalogMachine::open(stores.catalog).map_err(failed("the catalog does not open"))?;
        let catalog = machine.expected(&log).map_err(failed("the catalog's log cannot be read"))?;
        let mut held = BTreeSet::new();
        for group in catalog.partitions.keys() {
            if holds(&log, &*stores.items, *group).map_err(failed("the items cannot be read"))? {
                held.insert(*group);
            }
        }
        Ok(Self { identity, log, items: stores.items, machine, catalog, held })
    }

    /// Returns what recovery would keep, and what would be lost.
    pub fn survey(&self) -> Survey {
        let others = self.catalog.nodes.values().filter(|node| node.id != self.identity.node);
        let tables = self.catalog.tables.values().filter(|table| table.deleted_ms.is_none());
        let tables = tables.map(|table| {
            let held = table.partitions.iter().filter(|group| self.held.contains(group));
            TableSurvey {
                name: table.name.clone(),
                partitions: table.partitions.len(),
                held: held.clone().count(),
                newest_ms: held.filter_map(|group| self.newest_ms(*group)).max(),
            }
        });
        Survey {
            node: self.identity.node,
            cluster_id: self.identity.cluster_id.clone(),
            others: others.map(|node| (node.id, node.address.clone())).collect(),
            tables: tables.collect(),
        }
    }

    fn newest_ms(&self, group: GroupId) -> Option<u64> {
        let state = self.log.state(group)?;
        let last = state.last?.index;
        let first = state.first_index.max(last.saturating_sub(TIMELESS_MAX));
        (first..=last).rev().find_map(|index| time_of(&self.log, group, index).ok().flatten())
    }

    /// Makes the node a cluster of its own; returns the new cluster id.
    pub async fn recover(mut self, data: &Path, environment: &Environment) -> Result<String, StartError> {
        let node = self.identity.node;
        let cluster_id = format!("{:016x}", (environment.random)());
        let identity = Identity { cluster_id: cluster_id.clone(), ..self.identity.clone() };
        identity.save(environment, data).map_err(failed("the identity cannot be written"))?;
        let io = || failed("the log cannot be written");
        for group in &self.held {
            LogStore::new(self.log.clone(), *group).0.seize(node, Vec::new()).await.map_err(io())?;
        }
        let held = std::mem::take(&mut self.held);
        let recover = MemberCommand::Recover { cluster_id: cluster_id.clone(), node, held };
        let recover = CatalogMachine::encode(&Command::Member(recover));
        let catalog = LogStore::new(self.log.clone(), GroupId::CATALOG).0;
        catalog.seize(node, vec![recover]).await.map_err(io())?;
        self.machine.apply_all(&self.log).map_err(failed("the catalog cannot be written"))?;
        self.items.flush()?;
        self.log.close();
        Ok(cluster_id)
    }
}

/// Whether this node has a group's log, and the items from which the log continues.
fn holds(log: &Log, items: &dyn Items, group: GroupId) -> io::Result<bool> {
    let Some(state) = log.state(group).filter(|state| state.last.is_some() || state.floor.is_some()) else {
        return Ok(false);
    };
    let view = items.view().map_err(io::Error::other)?;
    let applied = state_in(&*view, group)?.applied;
    Ok(applied.map(|at| at.index) >= state.floor.map(|floor| floor.index))
}
