//! The failure table: an ordinary table of the cluster, which keeps what a destination has refused.

use std::time::Duration;

use watertable_client::{Client, Code, NewTable, WriteOptions};
use watertable_core::model::{
    AttributeName, AttributeValue, Item, KeyAttribute, KeySchema, KeyType, TableName,
};

use crate::{Error, definition::Progress, destination::Refusal};

const PARTITION_KEY: &str = "TableName";
const SORT_KEY: &str = "FailureId";
/// Most bytes of JSON in one item. More continues in further items.
const PART_BYTES: usize = 300 * 1024;
const CREATION_TIMEOUT: Duration = Duration::from_secs(60);

fn name(text: &str) -> AttributeName {
    AttributeName::parse(text).expect("these are names")
}

/// Creates the table, unless it exists.
pub(crate) async fn prepare(client: &Client, table: &TableName) -> Result<(), Error> {
    let attribute = |text| KeyAttribute { name: name(text), kind: KeyType::S };
    let key = KeySchema { partition: attribute(PARTITION_KEY), sort: Some(attribute(SORT_KEY)) };
    if client.describe_table(table).await.is_err_and(|error| error.is_not_found()) {
        let new = NewTable {
            name: table.clone(),
            key: key.clone(),
            indexes: Vec::new(),
            stream: None,
            partitions: 1,
            retention_ms: 0,
        };
        match client.create_table(&new).await {
            Err(error) if error.code() != Code::AlreadyExists => return Err(error.into()),
            _ => {}
        }
    }
    if client.wait_active(table, CREATION_TIMEOUT).await?.key != key {
        return Err(Error::Invalid(format!(
            "the failure table {table} must have the partition key {PARTITION_KEY} (S) and the sort key {SORT_KEY} (S)"
        )));
    }
    Ok(())
}

/// Stores a refusal. That of the same change overwrites the same items.
pub(crate) async fn store(
    client: &Client,
    table: &TableName,
    progress: &Progress,
    refusal: &Refusal<'_>,
) -> Result<(), Error> {
    let Refusal { change, cause } = refusal;
    let id = format!("{}-{:013}-{:032x}", progress.id, change.time_ms.unwrap_or(0), change.event_id);
    let mut rest = change.body.as_deref().unwrap_or("null");
    let mut number = 0;
    while !rest.is_empty() {
        let (part, later) = rest.split_at(rest.floor_char_boundary(PART_BYTES));
        let attributes = [
            (PARTITION_KEY, progress.table.name.to_string()),
            (SORT_KEY, if number == 0 { id.clone() } else { format!("{id}#{number:03}") }),
            ("Key", change.key.show(&progress.table.key)),
            ("Error", cause.clone()),
            ("Record", part.to_owned()),
        ];
        let item: Item =
            attributes.into_iter().map(|(text, value)| (name(text), AttributeValue::S(value))).collect();
        client.put_item(table, &item, WriteOptions::default()).await?;
        rest = later;
        number += 1;
    }
    Ok(())
}
