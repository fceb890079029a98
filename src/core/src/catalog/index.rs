//! Secondary indexes of tables.
//!
//! The entries of a local index are in the partitions of its table. A global index is a table of its own that has no name
//! for clients: `Table::index_of` says whose it is. It begins with as many partitions as its table, and gets its changes from
//! them (`feeds`).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{Catalog, Command, Maximum, Options, Outcome, Refusal, Table, Throughput, VectorCommand};
use crate::model::{
    AttributeName, Expiry, Index, IndexLocation, IndexSchema, Indexes, KeyAttribute, TableName,
    id::{GroupId, NodeId, TableId},
};

/// The number of global indexes that a table may have. Source: Amazon DynamoDB Developer Guide, "Quotas in Amazon
/// DynamoDB".
pub const GLOBAL_INDEXES_MAX: usize = 20;

/// Capacities of a global index that a table has, too (see [`Options`]). Like there, they limit nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexCapacity {
    /// Its maximum throughput while its table is billed on demand.
    pub on_demand: Option<Maximum>,
    /// The throughput that it takes at once.
    pub warm: Option<Throughput>,
}

/// An index of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableIndex {
    /// Where its entries are.
    #[serde(rename = "place")]
    pub location: IndexLocation,
    /// Its keys, and what it holds.
    pub schema: IndexSchema,
    /// Rises from index to index: the order in which clients see them.
    pub number: u32,
    /// The partitions of the table whose older items are still being copied into the index.
    pub missing: BTreeSet<GroupId>,
    /// Whether it was added to an existing table.
    pub is_added: bool,
    /// Whether the cluster is building it again because of damage. Since format 17.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_rebuilding: bool,
    /// Its provisioned throughput.
    pub throughput: Option<Throughput>,
    /// Its other capacities.
    #[serde(default)]
    pub capacity: IndexCapacity,
}

/// An index to be created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewIndex {
    /// Its name.
    pub name: String,
    /// Its keys, and what it holds.
    pub schema: IndexSchema,
    /// Whether it is a local one.
    pub is_local: bool,
    /// Its provisioned throughput.
    pub throughput: Option<Throughput>,
    /// Its other capacities.
    #[serde(default)]
    pub capacity: IndexCapacity,
}

/// A command about indexes. Since format 4.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexCommand {
    /// Creates a table with indexes.
    CreateTable {
        /// [`Command::CreateTable`].
        table: Box<Command>,
        /// Its indexes.
        indexes: Vec<NewIndex>,
    },
    /// Adds a global index to a table.
    Create {
        /// The table.
        table: TableName,
        /// The index.
        index: Box<NewIndex>,
    },
    /// Deletes a global index.
    Delete {
        /// The table.
        table: TableName,
        /// The index.
        name: String,
    },
    /// Changes the capacities of global indexes.
    Update {
        /// The table.
        table: TableName,
        /// Their provisioned throughput, by name.
        throughput: BTreeMap<String, Throughput>,
        /// Their other capacities, by name.
        #[serde(default)]
        capacity: BTreeMap<String, IndexCapacity>,
    },
    /// Makes items expire, or no longer.
    Expire {
        /// The table.
        table: TableName,
        /// The attribute with the time at which an item expires.
        attribute: AttributeName,
        /// Whether they do.
        enabled: bool,
    },
    /// All older items of a partition are in a global index.
    Copied {
        /// The table that holds the index.
        index: TableId,
        /// The partition.
        source: GroupId,
    },
    /// A command about vector indexes. Since format 17.
    Vector(VectorCommand),
    /// Replaces a damaged global index by an empty one, which then gets the items of its table. Since format 17.
    Rebuild {
        /// The table that holds the index. The rebuilt index gets a new table id, so a repeated command does nothing.
        index: TableId,
    },
}

impl Table {
    /// Its indexes, as a partition that begins with this hash should know them.
    pub fn known_indexes(&self, first_hash: u64) -> Indexes {
        let known = |(name, index): (&String, &TableIndex)| {
            (name.clone(), Index { place: index.location, schema: index.schema.clone() })
        };
        let expiry = self.expiry.clone();
        let expiry = expiry.map(|(attribute, generation)| Expiry { attribute, generation, first_hash });
        let all = Arc::new(self.indexes.iter().map(known).collect());
        let vectors = self.vector_indexes.iter().map(|(name, known)| (name.clone(), known.index.clone()));
        let vectors = Arc::new(vectors.collect());
        Indexes { revision: self.index_revision, all, expiry, history: self.archiving.history, vectors }
    }

    /// The attributes that have a declared type: the keys of the table and of its indexes, and the search schemas of its vector
    /// indexes. Some may occur several times.
    pub fn key_attributes(&self) -> impl Iterator<Item = &KeyAttribute> {
        let own = std::iter::once(&self.key_schema.partition).chain(&self.key_schema.sort);
        let of_indexes =
            self.indexes.values().flat_map(|index| index.schema.partition.iter().chain(&index.schema.sort));
        let of_vector_indexes = self.vector_schemas().flat_map(|(_, schema)| schema.search_attributes());
        own.chain(of_indexes).chain(of_vector_indexes)
    }

    /// Whether an index that was added does not have all older items yet.
    pub(crate) fn builds_index(&self) -> bool {
        self.indexes.values().any(|index| !index.missing.is_empty()) || self.builds_vector_index()
    }

    /// The same without the indexes that the cluster rebuilds after damage. Further damage can keep such a rebuild from ending.
    pub(super) fn builds_requested_index(&self) -> bool {
        let mut requested = self.indexes.values().filter(|index| !index.is_rebuilding);
        requested.any(|index| !index.missing.is_empty()) || self.builds_vector_index()
    }

    fn builds_vector_index(&self) -> bool {
        self.vector_indexes.values().any(|index| !index.missing.is_empty())
    }

    /// Its indexes in the order of their creation, with their names.
    pub fn indexes_in_order(&self, is_local: bool) -> Vec<(&str, &TableIndex)> {
        let wanted = self
            .indexes
            .iter()
            .filter(|(_, index)| matches!(index.location, IndexLocation::Local(_)) == is_local);
        let mut indexes: Vec<_> = wanted.map(|(name, index)| (name.as_str(), index)).collect();
        indexes.sort_by_key(|(_, index)| index.number);
        indexes
    }
}

impl Catalog {
    /// The table of a global index with this name.
    pub(super) fn index_table(&self, table: &Table, name: &str) -> Option<TableId> {
        match table.indexes.get(name)?.location {
            IndexLocation::Global(id) => Some(id),
            IndexLocation::Local(_) => None,
        }
    }

    pub(super) fn change_indexes(
        &mut self,
        command: IndexCommand,
        absent: Option<&BTreeSet<NodeId>>,
    ) -> Result<Outcome, Refusal> {
        match command {
            IndexCommand::CreateTable { table, indexes } => {
                let created = self.decide(*table, absent)?;
                if let Outcome::Table(id) = created {
                    for index in indexes {
                        self.add_index(id, index, false, absent);
                    }
                }
                Ok(created)
            }
            IndexCommand::Create { table, index } => self.create_index(&table, *index, absent),
            IndexCommand::Delete { table, name } => self.delete_index(table, name),
            IndexCommand::Update { table, throughput, capacity } => {
                let id = self.idle_table(&table)?;
                for (name, throughput) in throughput {
                    let index = self.index_mut(id, &table, &name)?;
                    if index.throughput == Some(throughput) {
                        return Err(throughput.unchanged(&format!("the index {name}")));
                    }
                    index.throughput = Some(throughput);
                }
                for (name, requested) in capacity {
                    let IndexCapacity { on_demand, warm } = &mut self.index_mut(id, &table, &name)?.capacity;
                    if let Some(requested) = requested.on_demand {
                        *on_demand = on_demand.unwrap_or_default().changed(requested);
                    }
                    *warm = requested.warm.or(*warm);
                }
                Ok(Outcome::Table(id))
            }
            IndexCommand::Expire { table, attribute, enabled } => self.expire(&table, attribute, enabled),
            IndexCommand::Vector(command) => self.change_vector_indexes(command, absent),
            IndexCommand::Rebuild { index } => {
                self.rebuild_damaged_index(index, absent);
                Ok(Outcome::Done)
            }
            IndexCommand::Copied { index, source } => {
                let of = self.tables.get(&index).and_then(|index| index.index_of);
                let table = of.and_then(|of| self.tables.get_mut(&of));
                for known in table.into_iter().flat_map(|table| table.indexes.values_mut()) {
                    if known.location == IndexLocation::Global(index) {
                        known.missing.remove(&source);
                        known.is_rebuilding &= !known.missing.is_empty();
                    }
                }
                Ok(Outcome::Done)
            }
        }
    }

    fn index_mut(&mut self, id: TableId, table: &TableName, name: &str) -> Result<&mut TableIndex, Refusal> {
        let index = self.tables.get_mut(&id).and_then(|known| known.indexes.get_mut(name));
        index.ok_or_else(|| Refusal::NoIndex { table: table.clone(), name: name.to_owned() })
    }

    fn create_index(
        &mut self,
        table: &TableName,
        index: NewIndex,
        absent: Option<&BTreeSet<NodeId>>,
    ) -> Result<Outcome, Refusal> {
        if self.table(table).is_some_and(Table::builds_index) {
            return Err(Refusal::one_index_at_a_time());
        }
        let id = self.idle_table(table)?;
        let refused = |reason: &str| Err(Refusal::TooMany(reason.to_owned()));
        let known = &self.tables[&id];
        let global = known.indexes_in_order(false);
        if known.has_index(&index.name) {
            return Err(Refusal::index_exists());
        }
        if global.len() >= GLOBAL_INDEXES_MAX {
            return refused("Number of global secondary indexes exceeds per-table limit of 20");
        }
        self.add_index(id, index, true, absent);
        self.tables[&id].check_vector_rules()?;
        Ok(Outcome::Table(id))
    }

    fn delete_index(&mut self, table: TableName, name: String) -> Result<Outcome, Refusal> {
        let known = self.usable_table(&table).ok_or_else(|| Refusal::NoTable(table.clone()))?;
        let (id, is_known) = (known.id, known.has_index(&name));
        let is_built = |name: &String| known.indexes.get(name).is_none_or(|index| index.missing.is_empty());
        // One that is being built can always be deleted, to give it up.
        if is_built(&name) && known.builds_index() {
            return Err(Refusal::one_index_at_a_time());
        }
        let Some(location) = self.index_table(known, &name) else {
            return Err(match is_known {
                true => Refusal::Invalid(format!(
                    "Cannot delete an index that is not a GlobalSecondaryIndex: {name}"
                )),
                false => Refusal::NoIndex { table, name },
            });
        };
        if let Some(known) = self.tables.get_mut(&id) {
            known.indexes.remove(&name);
            known.index_revision += 1;
        }
        self.forget_table(location);
        Ok(Outcome::Table(id))
    }

    fn expire(
        &mut self,
        name: &TableName,
        attribute: AttributeName,
        enabled: bool,
    ) -> Result<Outcome, Refusal> {
        let invalid = |reason: String| Err(Refusal::Invalid(reason));
        let id = self.usable_table(name).ok_or_else(|| Refusal::NoTable(name.clone()))?.id;
        let table = self.tables.get_mut(&id).ok_or_else(|| Refusal::NoTable(name.clone()))?;
        match &table.expiry {
            Some((current, _)) if *current != attribute => {
                return invalid(format!(
                    "TimeToLive is active on a different AttributeName: current AttributeName is {current}"
                ));
            }
            Some(_) if enabled => return invalid("TimeToLive is already enabled".to_owned()),
            None if !enabled => return invalid("TimeToLive is already disabled".to_owned()),
            Some(_) | None => {}
        }
        table.index_revision += 1;
        table.expiry = enabled.then_some((attribute, table.index_revision));
        Ok(Outcome::Table(id))
    }

    fn add_index(&mut self, id: TableId, index: NewIndex, is_added: bool, absent: Option<&BTreeSet<NodeId>>) {
        let NewIndex { name, schema, is_local, throughput, capacity } = index;
        let table = &self.tables[&id];
        let number = table.indexes.values().map(|index| index.number + 1).max().unwrap_or(0);
        let missing = if is_added { table.partitions.iter().copied().collect() } else { BTreeSet::new() };
        let location = if is_local {
            IndexLocation::Local(u8::try_from(number + 1).expect("the number of local indexes is limited"))
        } else {
            IndexLocation::Global(self.add_index_table(id, &name, absent))
        };
        if let Some(table) = self.tables.get_mut(&id) {
            table.index_revision += 1;
            let is_rebuilding = false;
            let index = TableIndex {
                location,
                schema,
                number,
                missing,
                is_added,
                is_rebuilding,
                throughput,
                capacity,
            };
            table.indexes.insert(name, index);
        }
    }

    /// Creates the table that holds a global index.
    fn add_index_table(&mut self, of: TableId, name: &str, absent: Option<&BTreeSet<NodeId>>) -> TableId {
        let table = self.tables[&of].clone();
        self.last_table += 1;
        let id = TableId(self.last_table);
        let partitions = self.add_partitions(id, table.partitions.len(), absent);
        let display_name = TableName::parse(&format!("{}.{name}", table.name));
        let index_table = Table {
            id,
            name: display_name.unwrap_or(table.name),
            key_schema: table.key_schema,
            created_ms: self.last_ms,
            retention_ms: table.retention_ms,
            partitions,
            streams: Vec::new(),
            deleted_ms: None,
            options: Options::default(),
            indexes: BTreeMap::new(),
            vector_indexes: BTreeMap::new(),
            index_revision: 0,
            expiry: None,
            index_of: Some(of),
            parents: BTreeMap::new(),
            archiving: Default::default(),
            recoveries: 0,
            forks: Vec::new(),
            backlog: Default::default(),
        };
        self.tables.insert(id, index_table);
        id
    }

    /// Rebuilds the global indexes of a table from its items.
    pub(super) fn rebuild_indexes(&mut self, id: TableId, absent: Option<&BTreeSet<NodeId>>) {
        let Some(table) = self.tables.get(&id).cloned() else { return };
        if table.builds_vector_index()
            && let Some(table) = self.tables.get_mut(&id)
        {
            table.restart_vector_reports();
        }
        for (name, index) in table.indexes {
            self.rebuild_index(id, name, index, absent);
        }
    }

    fn rebuild_damaged_index(&mut self, index_table: TableId, absent: Option<&BTreeSet<NodeId>>) {
        let table = self.tables.get(&index_table).and_then(|index| self.tables.get(&index.index_of?));
        let Some(table) = table else { return };
        let location = IndexLocation::Global(index_table);
        let Some((name, index)) = table.indexes.iter().find(|(_, index)| index.location == location) else {
            return;
        };
        // Without `is_added`, the table would count as being created until the new index has leaders.
        let index = TableIndex { is_added: true, is_rebuilding: true, ..index.clone() };
        self.rebuild_index(table.id, name.clone(), index, absent);
    }

    /// Gives a global index a new, empty table. Does nothing for a local index.
    fn rebuild_index(
        &mut self,
        id: TableId,
        name: String,
        index: TableIndex,
        absent: Option<&BTreeSet<NodeId>>,
    ) {
        let IndexLocation::Global(location) = index.location else { return };
        self.forget_table(location);
        let location = IndexLocation::Global(self.add_index_table(id, &name, absent));
        if let Some(table) = self.tables.get_mut(&id) {
            let missing = table.partitions.iter().copied().collect();
            table.index_revision += 1;
            table.indexes.insert(name, TableIndex { location, missing, ..index });
        }
    }

    /// Whether the table that holds a global index is gone. A copy of the catalog that is behind a partition's log may
    /// not know the newest tables yet: these are not gone.
    pub fn is_index_dropped(&self, index: TableId) -> bool {
        index.0 <= self.last_table && !self.tables.contains_key(&index)
    }

    /// Deletes the tables that hold a table's global indexes.
    pub(super) fn forget_indexes(&mut self, of: TableId) {
        let locations = self.tables.values().filter(|table| table.index_of == Some(of)).map(|table| table.id);
        for location in locations.collect::<Vec<_>>() {
            self.forget_table(location);
        }
    }
}

#[cfg(test)]
#[path = "index_test.rs"]
mod tests;
