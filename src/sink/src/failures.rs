//! The failure table: an ordinary table of the cluster, which keeps what a destination has refused.

use std::{collections::BTreeSet, pin::pin, time::Duration};

use futures::TryStreamExt;
use watertable_client::{
    self as client, BatchWrite, Client, Code, Expression, NewTable, Query, WriteOptions,
};
use watertable_core::model::{
    AttributeName, AttributeValue, Item, KeyAttribute, KeySchema, KeyType, TableName,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{Error, change::Key, progress::Progress, refusals::Held};

const PARTITION_KEY: &str = "TableName";
const SORT_KEY: &str = "FailureId";
/// Most bytes of JSON in one item. More continues in further items.
const PART_BYTES: usize = 300 * 1024;
const BATCH_ITEMS_MAX: usize = 25;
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

/// The part of a failure table that belongs to one table of one sink.
#[derive(Clone, Copy)]
pub(crate) struct Failures<'a> {
    pub client: &'a Client,
    pub failure_table: &'a TableName,
    pub progress: &'a Progress,
}

/// A stored refusal.
pub(crate) struct Failure {
    /// The sort keys of its items.
    pub ids: Vec<String>,
    pub key: Key,
    pub event_id: u128,
    /// The number of the sink's copy. Version 0.4 has not stored it.
    pub copy: Option<u32>,
    /// The destination's error.
    pub cause: String,
    /// The refused item or message, in JSON.
    pub record: String,
}

impl Failures<'_> {
    fn key(self, id: &str) -> Item {
        let values = [(PARTITION_KEY, self.progress.table.name.as_str()), (SORT_KEY, id)];
        values
            .into_iter()
            .map(|(attribute, text)| (name(attribute), AttributeValue::S(text.to_owned())))
            .collect()
    }

    /// Stores a refusal. That of the same change overwrites the same items.
    pub(crate) async fn store(self, Held { change, cause }: &Held) -> Result<(), Error> {
        let id = format!("{}-{:013}-{:032x}", self.progress.id, change.time_ms.unwrap_or(0), change.event_id);
        let mut rest = change.body.as_deref().unwrap_or("null");
        let mut number = 0;
        while !rest.is_empty() {
            let (part, later) = rest.split_at(rest.floor_char_boundary(PART_BYTES));
            let mut item = self.key(&if number == 0 { id.clone() } else { format!("{id}#{number:03}") });
            let key = change.key.show(&self.progress.table.key);
            let copy = self.progress.copy.to_string();
            for (attribute, text) in
                [("Key", key), ("Error", cause.clone()), ("Record", part.to_owned()), ("Copy", copy)]
            {
                item.insert(name(attribute), AttributeValue::S(text));
            }
            self.client.put_item(self.failure_table, &item, WriteOptions::default()).await?;
            rest = later;
            number += 1;
        }
        Ok(())
    }

    /// Gives a stored failure another error. A sink's access key need not allow `UpdateItem`.
    pub(crate) async fn replace_cause(self, id: &str, cause: &str) -> Result<(), client::Error> {
        let Some(mut item) = self.client.get_item(self.failure_table, &self.key(id), true).await? else {
            return Ok(());
        };
        item.insert(name("Error"), AttributeValue::S(cause.to_owned()));
        self.client.put_item(self.failure_table, &item, WriteOptions::default()).await.map(drop)
    }

    /// Reads the oldest failures after an id, until they have `bytes_max` bytes or are `count_max`. Also returns whether more follow.
    pub(crate) async fn read(
        self,
        after: Option<&str>,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<(Vec<Failure>, bool), client::Error> {
        let key = Expression::new(format!("{PARTITION_KEY} = :table AND begins_with({SORT_KEY}, :sink)"))
            .value(":table", AttributeValue::S(self.progress.table.name.to_string()))
            .value(":sink", AttributeValue::S(format!("{}-", self.progress.id)));
        let start = after.map(|id| self.key(id));
        // One more tells whether more follow.
        let limit = u32::try_from(count_max.saturating_add(1)).ok();
        let query = Query { key, start, limit, consistent: true, ..Query::default() };
        let mut pages = pin!(self.client.query_all(self.failure_table, query));
        let mut failures: Vec<Failure> = Vec::new();
        let mut bytes = 0;
        while let Some(page) = pages.try_next().await? {
            for part in page.items.iter().filter_map(|item| self.parse(item)) {
                let is_continuation = |failure: &&mut Failure| part.ids[0].starts_with(&failure.ids[0]);
                let part_bytes = part.record.len();
                if let Some(failure) = failures.last_mut().filter(is_continuation) {
                    failure.ids.extend(part.ids);
                    failure.record += &part.record;
                } else if failures.len() < count_max && bytes < bytes_max {
                    failures.push(part);
                } else {
                    return Ok((failures, true));
                }
                bytes += part_bytes;
            }
        }
        Ok((failures, false))
    }

    /// `None`: no sink has written this item.
    fn parse(self, item: &Item) -> Option<Failure> {
        let text = |attribute: &str| match item.get(attribute)? {
            AttributeValue::S(text) => Some(text.clone()),
            _ => None,
        };
        let id = text(SORT_KEY)?;
        let event_id = u128::from_str_radix(id.split(['-', '#']).nth(2)?, 16).ok()?;
        let key = Key::parse(&self.progress.table.key, &text("Key")?)?;
        let copy = text("Copy").and_then(|copy| copy.parse().ok());
        let cause = text("Error").unwrap_or_default();
        Some(Failure { ids: vec![id], key, event_id, copy, cause, record: text("Record")? })
    }

    /// How many different items have failures.
    pub(crate) async fn count_keys(self) -> Result<usize, client::Error> {
        let mut keys = BTreeSet::new();
        let mut after = None;
        loop {
            let (failures, has_more) = self.read(after.as_deref(), usize::MAX, 16 * PART_BYTES).await?;
            after = failures.last().and_then(|failure| failure.ids.last().cloned());
            keys.extend(failures.iter().map(|failure| xxh3_64(failure.key.0.join("\0").as_bytes())));
            if !has_more {
                return Ok(keys.len());
            }
        }
    }

    pub(crate) async fn delete(self, ids: &[String]) -> Result<(), client::Error> {
        for ids in ids.chunks(BATCH_ITEMS_MAX) {
            let deletions = ids.iter().map(|id| BatchWrite::Delete(self.failure_table.clone(), self.key(id)));
            self.client.batch_write(&Vec::from_iter(deletions)).await?;
        }
        Ok(())
    }

    /// The id of the item that asks the active sink to try its failures again. The sink deletes that item when it is done.
    pub(crate) fn request_id(self) -> String {
        format!("retry-{}", self.progress.id)
    }

    pub(crate) async fn request_retry(self) -> Result<(), client::Error> {
        self.client
            .put_item(self.failure_table, &self.key(&self.request_id()), WriteOptions::default())
            .await
            .map(drop)
    }

    pub(crate) async fn is_retry_requested(self, consistent: bool) -> Result<bool, client::Error> {
        Ok(self
            .client
            .get_item(self.failure_table, &self.key(&self.request_id()), consistent)
            .await?
            .is_some())
    }
}
