//! The definition of a table, as DescribeTable (and so dynamodump) and NoSQL Workbench write it; and which of several is meant.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use serde_json::Value;
use watertable_core::model::{AttributeName, KeyAttribute, KeySchema, KeyType, Projected, TableName};

use super::entry::{list, refuse};

/// What a file says about its table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schema {
    /// The table's key.
    pub key: KeySchema,
    /// Its secondary indexes.
    pub indexes: Vec<IndexDefinition>,
    /// The names of its vector indexes, which a load does not create.
    pub vector_indexes: Vec<TableName>,
}

/// A secondary index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexDefinition {
    /// Its name.
    pub name: TableName,
    /// Whether it is local, and not global.
    pub is_local: bool,
    /// The attributes of its partition key.
    pub partition: Vec<KeyAttribute>,
    /// Those of its sort key.
    pub sort: Vec<KeyAttribute>,
    /// What else it contains.
    pub projected: Projected,
}

impl Schema {
    /// Reads the description of a table; `None` if it is none.
    pub(super) fn of(table: &Value) -> Option<Self> {
        let (partition, sort) = keys(table, table)?;
        let key = KeySchema { partition: partition.into_iter().next()?, sort: sort.into_iter().next() };
        let mut indexes = Vec::new();
        for (member, is_local) in [("LocalSecondaryIndexes", true), ("GlobalSecondaryIndexes", false)] {
            for index in elements(&table[member]) {
                let (partition, sort) = keys(index, table)?;
                let name = TableName::parse(index["IndexName"].as_str()?).ok()?;
                let projected = projected(&index["Projection"])?;
                indexes.push(IndexDefinition { name, is_local, partition, sort, projected });
            }
        }
        let name_of = |index: &Value| TableName::parse(index["IndexName"].as_str()?).ok();
        let vector_indexes = elements(&table["VectorIndexes"]).iter().filter_map(name_of).collect();
        Some(Self { key, indexes, vector_indexes })
    }
}

fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The partition key and the sort key of a table or an index.
fn keys(keyed: &Value, table: &Value) -> Option<(Vec<KeyAttribute>, Vec<KeyAttribute>)> {
    let of_role = |role: &str, member: &str| -> Option<Vec<KeyAttribute>> {
        if let Some(definition) = keyed["KeyAttributes"].get(member) {
            return Some(vec![attribute(definition)?]);
        }
        let keys = elements(&keyed["KeySchema"]).iter().filter(|key| key["KeyType"] == role);
        let definitions = elements(&table["AttributeDefinitions"]);
        keys.map(|key| attribute(definitions.iter().find(|it| it["AttributeName"] == key["AttributeName"])?))
            .collect()
    };
    Some((of_role("HASH", "PartitionKey")?, of_role("RANGE", "SortKey")?))
}

fn attribute(definition: &Value) -> Option<KeyAttribute> {
    let kinds = [KeyType::S, KeyType::N, KeyType::B];
    let kind = kinds.into_iter().find(|kind| definition["AttributeType"] == kind.type_name())?;
    Some(KeyAttribute { name: name(&definition["AttributeName"])?, kind })
}

fn name(text: &Value) -> Option<AttributeName> {
    AttributeName::parse(text.as_str()?).ok()
}

fn projected(projection: &Value) -> Option<Projected> {
    Some(match projection["ProjectionType"].as_str() {
        Some("KEYS_ONLY") => Projected::KeysOnly,
        Some("INCLUDE") => Projected::Include(
            elements(&projection["NonKeyAttributes"]).iter().map(name).collect::<Option<_>>()?,
        ),
        _ => Projected::All,
    })
}

/// Longest description of a table or an export.
pub(super) const DESCRIPTION_BYTES_MAX: u64 = 1024 * 1024;

/// Reads a small file of JSON.
pub(super) fn read_description(path: &Path) -> io::Result<Value> {
    let mut text = Vec::new();
    File::open(path)?.take(DESCRIPTION_BYTES_MAX).read_to_end(&mut text)?;
    Ok(serde_json::from_slice(&text)?)
}

/// Of the tables that a file has, the only one, or the one that is being loaded.
pub(super) fn select_table<T: AsRef<str>>(names: &[T], table: &TableName) -> io::Result<usize> {
    match names.iter().position(|name| name.as_ref() == table.as_str()) {
        Some(at) => Ok(at),
        None if names.len() == 1 => Ok(0),
        None => refuse(format!("it has items of several tables: --table must be one of {}", list(names))),
    }
}
