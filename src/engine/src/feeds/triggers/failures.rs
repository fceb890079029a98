//! Failure tables: they keep the complete records that a trigger gave up, until these are delivered again on request.
//!
//! A failure table is an ordinary table with a fixed key: `TriggerId` (S), and `FailureId` (S), which sorts by when the
//! record was written. A record given up a second time, after a failover, overwrites the same items.

use std::ops::Bound;

use watertable_core::{
    catalog::{Catalog, Table},
    delivery::DiscardReport,
    expression::ast::{KeyCondition, SortCondition},
    model::{
        AttributeName, AttributeValue, Item, KeyAttribute, KeySchema, KeyType, Number, TableName, Writer,
        codec, id::TriggerId, limits::PAGE_BYTES_MAX,
    },
    partition::{PageLimits, Select, Write, WriteAction, query_range, stored_key},
    stream::{SequenceNumber, label_of},
};

use crate::{
    feeds::Error,
    node::{ItemPageRequest, Node},
};

/// The partition key: the trigger's id.
pub const PARTITION_KEY: &str = "TriggerId";
/// The sort key: when the record was written (ms since 1970), its shard and its sequence number.
pub const SORT_KEY: &str = "FailureId";
/// Most bytes of a record's JSON in one item. A longer record continues in further items.
const PART_BYTES: usize = 300 * 1024;
/// Most writes in flight at once.
const WRITES_MAX: usize = 256;

/// Checks that a table exists and has the key of a failure table.
pub(crate) fn check(catalog: &Catalog, name: &TableName) -> Result<(), Error> {
    let table = catalog.table(name).ok_or_else(|| {
        Error::NotFound(format!(
            "Requested resource not found: Table: {name} not found. The on-failure destination must be a table with the key \
             {PARTITION_KEY} (S), {SORT_KEY} (S)"
        ))
    })?;
    if has_failure_key(&table.key_schema) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the on-failure destination {name} must have the partition key {PARTITION_KEY} (S) and the sort key {SORT_KEY} (S)"
    )))
}

fn has_failure_key(schema: &KeySchema) -> bool {
    let is = |key: &KeyAttribute, name| key.name.as_str() == name && key.kind == KeyType::S;
    is(&schema.partition, PARTITION_KEY) && schema.sort.as_ref().is_some_and(|sort| is(sort, SORT_KEY))
}

/// Stores records that were given up. On an error some may be stored; storing them again is harmless.
pub(crate) async fn store(
    node: &Node,
    name: &TableName,
    id: TriggerId,
    given_up: &DiscardReport<'_>,
) -> Result<(), Error> {
    let (catalog, table) = node.table(name).await?;
    let table = &catalog.tables[&table];
    if !has_failure_key(&table.key_schema) {
        return check(&catalog, name);
    }
    let put = |item: &Item| write(table, item, WriteAction::Put { item: codec::encoded(item) });
    let writes: Result<Vec<_>, Error> = items(id, given_up).iter().map(put).collect();
    write_all(node, writes?).await
}

/// Writes in groups of `WRITES_MAX`: all may go to one partition, which rejects too many at once.
async fn write_all(node: &Node, mut writes: Vec<Write>) -> Result<(), Error> {
    while !writes.is_empty() {
        let rest = writes.split_off(writes.len().min(WRITES_MAX));
        for result in node.write_many(writes).await {
            result?;
        }
        writes = rest;
    }
    Ok(())
}

/// A write to the key of an item.
fn write(table: &Table, item: &Item, action: WriteAction) -> Result<Write, Error> {
    let key = stored_key(table.id, &table.key_schema.key_of_item(item)?);
    Ok(Write { writer: table.writer(|| Writer::named(Writer::TRIGGER)), ..Write::new(key, action) })
}

/// A record that was given up.
#[derive(Clone, Debug)]
pub struct FailedRecord {
    /// Its `FailureId`.
    pub failure_id: String,
    /// Its shard.
    pub shard_id: String,
    /// Its sequence number.
    pub number: Option<SequenceNumber>,
    /// Why it was given up: Lambda's name for the condition.
    pub condition: String,
    /// How often the function was called with it.
    pub attempts: u32,
    /// The function's last failure.
    pub error: String,
    /// When it was given up, ISO 8601.
    pub failed_at: String,
    /// The record as the function got it: JSON.
    pub record: String,
    /// How many items it is stored in.
    parts: usize,
}

impl FailedRecord {
    fn read(item: &Item) -> Option<Self> {
        let text = |name: &str| match item.get(name) {
            Some(AttributeValue::S(text)) => Some(text.clone()),
            _ => None,
        };
        let attempts = match item.get("Attempts") {
            Some(AttributeValue::N(number)) => number.to_string().parse().ok(),
            _ => None,
        };
        Some(Self {
            failure_id: text(SORT_KEY)?,
            shard_id: text("ShardId")?,
            number: text("SequenceNumber").and_then(|number| SequenceNumber::parse(&number)),
            condition: text("Condition").unwrap_or_default(),
            attempts: attempts.unwrap_or_default(),
            error: text("Error").unwrap_or_default(),
            failed_at: text("FailedAt").unwrap_or_default(),
            record: text("Record")?,
            parts: 1,
        })
    }

    /// Appends the part of the record that another item holds, if that is its next one.
    fn add(&mut self, item: &Item) {
        let id = AttributeValue::S(part_id(&self.failure_id, self.parts));
        if item.get(SORT_KEY) == Some(&id)
            && let Some(AttributeValue::S(more)) = item.get("Record")
        {
            self.record.push_str(more);
            self.parts += 1;
        }
    }

    /// The `FailureId` of each of its items.
    fn ids(&self) -> impl Iterator<Item = String> + '_ {
        (0..self.parts).map(|index| part_id(&self.failure_id, index))
    }
}

fn part_id(failure_id: &str, index: usize) -> String {
    if index == 0 { failure_id.to_owned() } else { format!("{failure_id}#{index:02}") }
}

/// Lists a trigger's stored records after an id, oldest first, and says whether there are more. Skips items that hold
/// no record.
pub(crate) async fn list(
    node: &Node,
    name: &TableName,
    id: TriggerId,
    after: Option<&str>,
    limit: usize,
) -> Result<(Vec<FailedRecord>, bool), Error> {
    let (catalog, table) = node.table(name).await?;
    let table = &catalog.tables[&table];
    check(&catalog, name)?;
    // "$" sorts after "#", so this also skips the further items of a longer record.
    let sort = after.map(|after| SortCondition::Greater(AttributeValue::S(format!("{after}$"))));
    let condition = KeyCondition { partition: AttributeValue::S(id.to_string()), sort };
    let mut range = query_range(table.id, &table.key_schema, &condition)?;
    let mut records: Vec<FailedRecord> = Vec::new();
    loop {
        let limits = PageLimits { items_max: limit + 1, bytes_max: PAGE_BYTES_MAX };
        let read = ItemPageRequest {
            range: range.clone(),
            reverse: false,
            limits,
            select: Select::default(),
            consistent: true,
        };
        let page = node.read(read).await?;
        for stored in &page.items {
            let item = codec::decode_item(stored);
            let item = item.map_err(|error| Error::internal("a stored item does not decode", &error))?;
            match FailedRecord::read(&item) {
                Some(failed) => records.push(failed),
                None => records.iter_mut().last().into_iter().for_each(|failed| failed.add(&item)),
            }
        }
        let Some(last) = page.last_key.filter(|_| records.len() <= limit) else { break };
        let (start, _) = &mut range;
        *start = Bound::Excluded(last);
    }
    let more = records.len() > limit;
    records.truncate(limit);
    Ok((records, more))
}

/// Deletes stored records that have been delivered after all.
pub(crate) async fn delete(
    node: &Node,
    name: &TableName,
    id: TriggerId,
    failed: &[FailedRecord],
) -> Result<(), Error> {
    let (catalog, table) = node.table(name).await?;
    let table = &catalog.tables[&table];
    let key = |failure_id: String| {
        item(vec![
            (PARTITION_KEY, AttributeValue::S(id.to_string())),
            (SORT_KEY, AttributeValue::S(failure_id)),
        ])
    };
    let keys = failed.iter().flat_map(FailedRecord::ids).map(key);
    let writes: Result<Vec<_>, Error> = keys.map(|key| write(table, &key, WriteAction::Delete)).collect();
    write_all(node, writes?).await
}

fn items(id: TriggerId, given_up: &DiscardReport<'_>) -> Vec<Item> {
    let text = |text: &str| AttributeValue::S(text.to_owned());
    let mut items = Vec::with_capacity(given_up.batch.records.len());
    for parcel in &given_up.batch.records {
        let failure_id = format!("{:013}-{}-{}", parcel.created_ms, given_up.shard, parcel.number);
        let record = String::from_utf8_lossy(&parcel.event);
        for (index, part) in parts(&record).into_iter().enumerate() {
            let mut pairs = vec![
                (PARTITION_KEY, text(&id.to_string())),
                (SORT_KEY, text(&part_id(&failure_id, index))),
                ("Record", text(part)),
            ];
            if index == 0 {
                let error = given_up.failure.map_or("", |failure| failure.error.as_str());
                pairs.extend([
                    ("Attempts", AttributeValue::N(Number::from(u64::from(given_up.batch.calls)))),
                    ("Condition", text(given_up.condition.name())),
                    ("Error", text(error)),
                    ("FailedAt", text(&format!("{}Z", label_of(given_up.now_ms)))),
                    ("SequenceNumber", text(&parcel.number.to_string())),
                    ("ShardId", text(&given_up.shard.to_string())),
                    ("Target", text(given_up.target)),
                ]);
            }
            items.push(item(pairs));
        }
    }
    items
}

fn item(pairs: Vec<(&str, AttributeValue)>) -> Item {
    let name = |name| AttributeName::parse(name).expect("these names are names");
    pairs.into_iter().map(|(key, value)| (name(key), value)).collect()
}

/// Splits text into parts of at most `PART_BYTES`, but at least one.
fn parts(text: &str) -> Vec<&str> {
    let (mut parts, mut rest) = (Vec::new(), text);
    while rest.len() > PART_BYTES {
        let end = rest.floor_char_boundary(PART_BYTES);
        parts.push(&rest[..end]);
        rest = &rest[end..];
    }
    parts.push(rest);
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_goes_to_its_own_record() {
        let part = |id: &str, text: &str| {
            item(vec![
                (SORT_KEY, AttributeValue::S(id.to_owned())),
                ("Record", AttributeValue::S(text.to_owned())),
            ])
        };
        let first = item(vec![
            (SORT_KEY, AttributeValue::S("1-shard-7".to_owned())),
            ("ShardId", AttributeValue::S("shard".to_owned())),
            ("Record", AttributeValue::S("a".to_owned())),
        ]);
        let mut failed = FailedRecord::read(&first).expect("a record");
        failed.add(&part("1-shard-7#01", "b"));
        failed.add(&part("1-shard-8#01", "of another, whose first part is missing"));
        failed.add(&part("1-shard-7#02", "c"));
        assert_eq!((failed.record.as_str(), failed.parts), ("abc", 3));
    }

    #[test]
    fn a_long_record_is_cut_between_characters() {
        assert_eq!(parts(""), [""]);
        let long = "é".repeat(PART_BYTES);
        let cut = parts(&long);
        assert!(cut.len() == 2 || cut.len() == 3, "{}", cut.len());
        assert!(cut.iter().all(|part| part.len() <= PART_BYTES));
        assert_eq!(cut.concat(), long);
    }
}
