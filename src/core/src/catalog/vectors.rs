//! Vector indexes of tables.
//!
//! The entries of a vector index are in the partitions of its table (`partition::vectors`). The catalog has the definition, and knows
//! which partitions have not finished their backfill.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Billing, Catalog, Command, IndexCommand, Outcome, Refusal, Table};
use crate::model::{
    Projected, TableName,
    id::{GroupId, NodeId, TableId},
    vector::{SPACES, VectorIndex, VectorSchema},
};

/// The most projected attributes in all indexes of a table. Source: Amazon DynamoDB Developer Guide, "Quotas in Amazon DynamoDB".
const PROJECTED_MAX: usize = 100;

/// A vector index of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableVectorIndex {
    /// What the partitions know of it.
    pub index: VectorIndex,
    /// The partitions whose older items are not all in the index yet.
    pub missing: BTreeSet<GroupId>,
}

/// A vector index to be created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewVectorIndex {
    /// Its name.
    pub name: String,
    /// Its definition.
    pub schema: VectorSchema,
}

/// A command about vector indexes. Since format 17.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VectorCommand {
    /// Creates a table with vector indexes.
    CreateTable {
        /// The command that creates the table and its other indexes.
        table: Box<Command>,
        /// The vector indexes.
        indexes: Vec<NewVectorIndex>,
    },
    /// Adds a vector index to a table.
    Create {
        /// The table.
        table: TableName,
        /// The index.
        index: Box<NewVectorIndex>,
    },
    /// Deletes a vector index, also one that is being filled.
    Delete {
        /// The table.
        table: TableName,
        /// The index.
        name: String,
    },
    /// A partition has put all its older items into a vector index.
    Filled {
        /// The table.
        table: TableId,
        /// The revision that created the index.
        revision: u64,
        /// The partition.
        partition: GroupId,
    },
}

impl From<VectorCommand> for Command {
    fn from(command: VectorCommand) -> Self {
        Self::Index(IndexCommand::Vector(command))
    }
}

impl Command {
    /// Has a command that creates a table also create these vector indexes.
    pub fn with_vector_indexes(self, indexes: Vec<NewVectorIndex>) -> Self {
        if indexes.is_empty() {
            return self;
        }
        VectorCommand::CreateTable { table: Box::new(self), indexes }.into()
    }
}

fn invalid_parameter(detail: &str) -> Refusal {
    Refusal::Invalid(format!("One or more parameter values were invalid: {detail}"))
}

fn included_count(projected: &Projected) -> usize {
    if let Projected::Include(names) = projected { names.len() } else { 0 }
}

impl Table {
    /// Its vector indexes in the order of their creation, with their names.
    pub fn vector_indexes_in_order(&self) -> Vec<(&String, &TableVectorIndex)> {
        let mut indexes: Vec<_> = self.vector_indexes.iter().collect();
        indexes.sort_by_key(|(_, known)| known.index.revision);
        indexes
    }

    /// The names and definitions of its vector indexes.
    pub fn vector_schemas(&self) -> impl Iterator<Item = (&String, &VectorSchema)> {
        self.vector_indexes.iter().map(|(name, known)| (name, &known.index.schema))
    }

    /// Checks the rules for a table with vector indexes. Every command that could break one must call this.
    pub(super) fn check_vector_rules(&self) -> Result<(), Refusal> {
        if self.vector_indexes.is_empty() {
            return Ok(());
        }
        if self.options.billing != Billing::OnDemand {
            return Err(invalid_parameter("Vector indexes are only supported for PAY_PER_REQUEST tables"));
        }
        let mut projected: usize =
            self.indexes.values().map(|index| included_count(&index.schema.projected)).sum();
        for (_, schema) in self.vector_schemas() {
            self.check_vector_attribute(schema)?;
            projected += 1 + schema.filters.len() + included_count(&schema.projected);
        }
        if projected > PROJECTED_MAX {
            return Err(invalid_parameter(&format!(
                "Number of projected attributes in all indexes exceeds limit of {PROJECTED_MAX}, number of projected \
                 attributes:{projected}"
            )));
        }
        Ok(())
    }

    /// Checks that some value of an index's vector attribute fits all indexes of the table.
    fn check_vector_attribute(&self, schema: &VectorSchema) -> Result<(), Refusal> {
        let name = &schema.attribute;
        if self.key_attributes().any(|key| key.name == *name) {
            return Err(invalid_parameter(&format!(
                "The vector attribute {name} cannot also be a key attribute or part of a SearchSchema"
            )));
        }
        let conflicts =
            |other: &VectorSchema| other.attribute == *name && other.dimensions != schema.dimensions;
        if self.vector_schemas().any(|(_, other)| conflicts(other)) {
            return Err(invalid_parameter(&format!(
                "Conflicting attribute definition for '{name}'. All VectorIndexes on the same vector attribute must use the \
                 same dimensions."
            )));
        }
        Ok(())
    }

    fn add_vector_index(&mut self, new: NewVectorIndex, missing: BTreeSet<GroupId>) -> Result<(), Refusal> {
        let NewVectorIndex { name, schema } = new;
        if self.has_index(&name) {
            return Err(invalid_parameter(&format!("Duplicate index name: {name}")));
        }
        let is_free = |space: &u8| self.vector_indexes.values().all(|known| known.index.space != *space);
        let too_many = || {
            invalid_parameter(&format!("VectorIndex count exceeds the per-table limit of {}", SPACES.len()))
        };
        let space = SPACES.into_iter().find(is_free).ok_or_else(too_many)?;
        self.index_revision += 1;
        let index = VectorIndex { space, revision: self.index_revision, schema };
        self.vector_indexes.insert(name, TableVectorIndex { index, missing });
        self.check_vector_rules()
    }

    /// Whether it has an index of any kind with this name.
    pub(super) fn has_index(&self, name: &str) -> bool {
        self.indexes.contains_key(name) || self.vector_indexes.contains_key(name)
    }

    /// After a recovery, some partitions are new. They must report unfinished backfills in place of the lost ones.
    pub(super) fn restart_vector_reports(&mut self) {
        for known in self.vector_indexes.values_mut().filter(|known| !known.missing.is_empty()) {
            known.missing = self.partitions.iter().copied().collect();
        }
    }
}

impl Catalog {
    pub(super) fn change_vector_indexes(
        &mut self,
        command: VectorCommand,
        absent: Option<&BTreeSet<NodeId>>,
    ) -> Result<Outcome, Refusal> {
        match command {
            VectorCommand::CreateTable { table, indexes } => {
                let created = self.decide(*table, absent)?;
                if let Outcome::Table(id) = created
                    && let Some(table) = self.tables.get_mut(&id)
                {
                    indexes
                        .into_iter()
                        .try_for_each(|index| table.add_vector_index(index, BTreeSet::new()))?;
                }
                Ok(created)
            }
            VectorCommand::Create { table, index } => self.create_vector_index(table, *index),
            VectorCommand::Delete { table, name } => self.delete_vector_index(table, name),
            VectorCommand::Filled { table, revision, partition } => {
                let indexes = self
                    .tables
                    .get_mut(&table)
                    .into_iter()
                    .flat_map(|table| table.vector_indexes.values_mut());
                for known in indexes.filter(|known| known.index.revision == revision) {
                    known.missing.remove(&partition);
                }
                Ok(Outcome::Done)
            }
        }
    }

    fn create_vector_index(&mut self, name: TableName, index: NewVectorIndex) -> Result<Outcome, Refusal> {
        if self.table(&name).is_some_and(Table::builds_index) {
            return Err(Refusal::one_index_at_a_time());
        }
        let id = self.idle_table(&name)?;
        let table = self.tables.get_mut(&id).ok_or(Refusal::NoTable(name))?;
        if table.has_index(&index.name) {
            return Err(Refusal::index_exists());
        }
        let missing = table.partitions.iter().copied().collect();
        table.add_vector_index(index, missing)?;
        Ok(Outcome::Table(id))
    }

    fn delete_vector_index(&mut self, table_name: TableName, name: String) -> Result<Outcome, Refusal> {
        let no_table = || Refusal::NoTable(table_name.clone());
        let id = self.usable_table(&table_name).ok_or_else(no_table)?.id;
        let table = self.tables.get_mut(&id).ok_or_else(no_table)?;
        if table.vector_indexes.remove(&name).is_none() {
            return Err(Refusal::NoIndex { table: table_name, name });
        }
        if table.builds_index() {
            return Err(Refusal::one_index_at_a_time());
        }
        table.index_revision += 1;
        Ok(Outcome::Table(id))
    }
}

#[cfg(test)]
#[path = "vectors_test.rs"]
mod tests;
