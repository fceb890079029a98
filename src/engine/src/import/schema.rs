//! The definition of a table, as DescribeTable (and so dynamodump) and NoSQL Workbench write it.

use serde_json::Value;
use watertable_core::model::{AttributeName, KeyAttribute, KeySchema, KeyType, Projected, TableName};

/// What a file says about its table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schema {
    /// The table's key.
    pub key: KeySchema,
    /// Its secondary indexes.
    pub indexes: Vec<IndexDefinition>,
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
        Some(Self { key, indexes })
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
