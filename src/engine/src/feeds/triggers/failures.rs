//! Failure tables: they keep the complete records that a trigger gave up, until these are delivered again on request.
//!
//! A failure table is an ordinary table with a fixed key: `TriggerId` (S), and `FailureId` (S), which sorts by when the
//! record was written. A record given up a second time, after a failover, overwrites the same items.
//!
//! The table that a limit implies (`Trigger::destination`) is created when its first record is discarded.
//!
//! A trigger that is deleted and made again has a new id. It [inherits](owners) the records of the former one.

use std::{ops::Bound, time::Duration};

use watertable_core::{
    catalog::{Catalog, Command, Options, Table, TableStatus, Trigger, TriggerCommand},
    delivery::{DiscardReport, shown_address},
    expression::ast::{KeyCondition, SortCondition},
    model::{
        AttributeName, AttributeValue, HashRange, Item, KeyAttribute, KeySchema, KeyType, Number, TableName,
        Writer, codec, format,
        id::TriggerId,
        limits::{PAGE_BYTES_MAX, RETENTION_MS},
    },
    partition::{KeyRange, PageLimits, Select, Write, WriteAction, query_range, stored_key, table_range},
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
/// What follows the sequence number in the sort key of a copied item, because a change may have the same number.
const COPY_SUFFIX: &str = "-copy";
/// Most bytes of a record's JSON in one item. A longer record continues in further items.
const PART_BYTES: usize = 300 * 1024;
/// Most writes in flight at once.
const WRITES_MAX: usize = 256;
/// Among how many triggers with records in one failure table a trigger looks for its predecessors.
const OWNERS_MAX: usize = 1000;
/// A list ends once its records have more bytes than this.
const LIST_BYTES_MAX: usize = 8 << 20;
/// How long a discard waits for a new failure table to become active.
const CREATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates the failure table `name` if it is the implied one of the table `source`, and is missing. It then becomes the trigger's
/// setting, so that backups and later changes of the trigger know of it.
pub(crate) async fn create_if_implied(
    node: &Node,
    source: &TableName,
    name: &TableName,
    id: TriggerId,
) -> Result<(), Error> {
    if *name != Trigger::implied_failure_table(source) {
        return Ok(());
    }
    let catalog = node.catalog();
    if catalog.table(name).is_none() {
        let attribute = |name| KeyAttribute { name: attribute_name(name), kind: KeyType::S };
        // The table has whole records, so a key that the source's policy keeps out must not read them here.
        let policy = catalog.table(source).and_then(|table| table.options.policies.get(&None));
        let policies =
            policy.map(|policy| (None, policy.for_other_table(source, name))).into_iter().collect();
        let create = Command::CreateTable {
            name: name.clone(),
            key_schema: KeySchema { partition: attribute(PARTITION_KEY), sort: Some(attribute(SORT_KEY)) },
            partitions: 1,
            stream: None,
            retention_ms: RETENTION_MS,
            options: Options { on_demand_ms: Some(node.now_ms()), policies, ..Options::default() },
            now_ms: node.now_ms(),
        };
        match node.command(create).await {
            // Another shard was first.
            Ok(_) | Err(Error::InUse(_)) => {}
            Err(error) => return Err(error),
        }
    }
    let is_active =
        |catalog: &Catalog| catalog.table(name).is_some_and(|it| catalog.status(it) == TableStatus::Active);
    node.wait_for_catalog(CREATION_TIMEOUT, |catalog| is_active(catalog)).await;
    let catalog = node.catalog();
    check(&catalog, name)?;
    let is_adopted = catalog.triggers.get(&id).is_none_or(|trigger| trigger.settings.on_failure.is_some());
    if !is_adopted && catalog.format >= format::BACKLOGS {
        node.command(Command::Trigger(TriggerCommand::AdoptFailureTable { id })).await?;
    }
    Ok(())
}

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

/// Replaces DynamoDB's error for a missing table, which names no table.
fn explained(node: &Node, name: &TableName, error: Error) -> Error {
    if !matches!(error, Error::NotFound(_)) {
        return error;
    }
    check(&node.catalog(), name).err().unwrap_or(error)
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
    trigger_name: Option<&str>,
    given_up: &DiscardReport<'_>,
) -> Result<(), Error> {
    let (catalog, table) = node.table(name).await.map_err(|error| explained(node, name, error))?;
    let table = &catalog.tables[&table];
    if !has_failure_key(&table.key_schema) {
        return check(&catalog, name);
    }
    let put = |item: &Item| write(table, item, WriteAction::Put { item: codec::encoded(item) });
    let writes: Result<Vec<_>, Error> = items(id, trigger_name, given_up).iter().map(put).collect();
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
    /// The partition key of its items: the id of the trigger that gave it up.
    owner: String,
    /// The name of that trigger, if it had one. Versions before 0.5 did not store it.
    trigger_name: Option<String>,
    /// The address of that trigger's function.
    target: String,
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
            owner: text(PARTITION_KEY).unwrap_or_default(),
            trigger_name: text("TriggerName"),
            target: text("Target").unwrap_or_default(),
            parts: 1,
        })
    }

    /// Whether the record stands for a copied item.
    pub(crate) fn is_copy(&self) -> bool {
        self.failure_id.ends_with(COPY_SUFFIX)
    }

    /// The event id of the record; `None`: the stored text has none.
    pub(crate) fn event_id(&self) -> Option<u128> {
        let record: serde_json::Value = serde_json::from_str(&self.record).ok()?;
        // Lambda's format and the plain one spell the member differently.
        let id = record.get("eventID").or_else(|| record.get("eventId"))?;
        u128::from_str_radix(id.as_str()?, 16).ok()
    }

    /// The name of the table whose change it is.
    fn table(&self) -> Option<String> {
        let event: serde_json::Value = serde_json::from_str(&self.record).ok()?;
        let of_arn = || event["eventSourceARN"].as_str()?.split('/').nth(1);
        event["table"].as_str().or_else(of_arn).map(str::to_owned)
    }

    /// Whether a trigger of this table, with this name and this function, continues the one that gave it up.
    fn is_continued_by(&self, table: &str, name: Option<&str>, target: &str) -> bool {
        let has_same_name = name.is_some() && self.trigger_name.as_deref() == name;
        let has_same_target = self.target == target || self.target == shown_address(target);
        (has_same_name || has_same_target) && self.table().as_deref() == Some(table)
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

    /// The key of each of its items.
    fn keys(&self) -> impl Iterator<Item = Item> + '_ {
        (0..self.parts).map(|index| {
            item(vec![
                (PARTITION_KEY, AttributeValue::S(self.owner.clone())),
                (SORT_KEY, AttributeValue::S(part_id(&self.failure_id, index))),
            ])
        })
    }
}

fn part_id(failure_id: &str, index: usize) -> String {
    if index == 0 { failure_id.to_owned() } else { format!("{failure_id}#{index:02}") }
}

/// Lists a trigger's stored records after an id, oldest first, and says whether there are more.
pub(crate) async fn list(
    node: &Node,
    name: &TableName,
    trigger: &Trigger,
    after: Option<&str>,
    limit: usize,
) -> Result<(Vec<FailedRecord>, bool), Error> {
    let (catalog, table) = node.table(name).await.map_err(|error| explained(node, name, error))?;
    let table = &catalog.tables[&table];
    check(&catalog, name)?;
    // "$" sorts after "#", so this also skips the further items of a longer record.
    let sort = after.map(|after| SortCondition::Greater(AttributeValue::S(format!("{after}$"))));
    let mut records = Vec::new();
    // An owner that has more records may have some before those of the other owners.
    let mut last_id: Option<String> = None;
    for owner in owners(node, &catalog, table, trigger).await? {
        let (found, has_more) = list_of(node, table, &owner, sort.clone(), limit).await?;
        let own_last_id = found.last().filter(|_| has_more).map(|last| last.failure_id.clone());
        last_id = last_id.into_iter().chain(own_last_id).min();
        records.extend(found);
        records.retain(|failed| last_id.as_ref().is_none_or(|last_id| failed.failure_id <= *last_id));
        records.sort_by(|one, other| one.failure_id.cmp(&other.failure_id));
        if records.len() > limit {
            records.truncate(limit);
            last_id = records.last().map(|last| last.failure_id.clone());
        }
    }
    Ok((records, last_id.is_some()))
}

/// Like [`list`], for the records with these sorted ids. Errors: `NotFound` if the trigger has no record with one of them.
pub(crate) async fn find(
    node: &Node,
    name: &TableName,
    trigger: &Trigger,
    ids: &[String],
) -> Result<(Vec<FailedRecord>, bool), Error> {
    let (catalog, table) = node.table(name).await.map_err(|error| explained(node, name, error))?;
    let table = &catalog.tables[&table];
    check(&catalog, name)?;
    let owners = owners(node, &catalog, table, trigger).await?;
    let mut records = Vec::new();
    for id in ids {
        if bytes_of(&records) > LIST_BYTES_MAX {
            return Ok((records, true));
        }
        let count_before = records.len();
        for owner in &owners {
            let sort = SortCondition::BeginsWith(AttributeValue::S(id.clone()));
            let (found, _) = list_of(node, table, owner, Some(sort), 1).await?;
            records.extend(found.into_iter().filter(|failed| failed.failure_id == *id));
        }
        if records.len() == count_before {
            return Err(Error::NotFound(format!(
                "Requested resource not found: the trigger has no failed record {id}"
            )));
        }
    }
    Ok((records, false))
}

fn bytes_of(records: &[FailedRecord]) -> usize {
    records.iter().map(|failed| failed.record.len()).sum()
}

/// The partition keys of a trigger's records: its own id, and the ids of the triggers that it continues. Such a trigger is
/// deleted or has lost its table. It read a table of the same name, and had the same name or the same function.
///
/// A restored trigger also has the records under its former ids, unless its original still uses the same failure table.
async fn owners(
    node: &Node,
    catalog: &Catalog,
    failures: &Table,
    trigger: &Trigger,
) -> Result<Vec<String>, Error> {
    let mut owners = vec![trigger.id.to_string()];
    let Some(source) = catalog.tables.get(&trigger.table) else { return Ok(owners) };
    let is_in_use = |owner: &str| {
        let other = TriggerId::parse(owner).and_then(|id| catalog.triggers.get(&id));
        other.is_some_and(|other| other.id == trigger.id || !catalog.has_lost_table(other))
    };
    for former in &trigger.former_ids {
        let original = catalog.triggers.get(former).filter(|original| !catalog.has_lost_table(original));
        if original.is_none_or(|original| original.settings.on_failure != trigger.settings.on_failure) {
            owners.push(former.to_string());
        }
    }
    for owner in partition_keys(node, failures).await? {
        if is_in_use(&owner) || owners.contains(&owner) {
            continue;
        }
        let (first, _) = list_of(node, failures, &owner, None, 1).await?;
        let is_continued = |failed: &FailedRecord| {
            failed.is_continued_by(source.name.as_str(), trigger.name(), &trigger.target)
        };
        if first.iter().any(is_continued) {
            owners.push(owner);
        }
    }
    Ok(owners)
}

/// The partition keys of a failure table, up to [`OWNERS_MAX`]. Reads one item of each.
async fn partition_keys(node: &Node, table: &Table) -> Result<Vec<String>, Error> {
    let (first, end) = table_range(table.id, HashRange::FULL);
    let end = end.map_or(Bound::Unbounded, Bound::Excluded);
    let mut start = Bound::Included(first);
    let mut keys = Vec::new();
    while keys.len() < OWNERS_MAX {
        let page = node.read(page_request((start, end.clone()), 1)).await?;
        let Some(item) = page.items.first() else { break };
        let Some(AttributeValue::S(key)) = decode(item)?.get(PARTITION_KEY).cloned() else { break };
        let condition = KeyCondition { partition: AttributeValue::S(key.clone()), sort: None };
        keys.push(key);
        let (_, Bound::Excluded(after_key)) = query_range(table.id, &table.key_schema, &condition)? else {
            break;
        };
        start = Bound::Included(after_key);
    }
    Ok(keys)
}

fn page_request(range: KeyRange, items_max: usize) -> ItemPageRequest {
    let limits = PageLimits { items_max, bytes_max: PAGE_BYTES_MAX };
    ItemPageRequest { range, reverse: false, limits, select: Select::default(), consistent: true }
}

fn decode(stored: &[u8]) -> Result<Item, Error> {
    codec::decode_item(stored).map_err(|error| Error::internal("a stored item does not decode", &error))
}

/// Like [`list`], for the records with one partition key. Skips items that hold no record.
async fn list_of(
    node: &Node,
    table: &Table,
    owner: &str,
    sort: Option<SortCondition>,
    limit: usize,
) -> Result<(Vec<FailedRecord>, bool), Error> {
    let condition = KeyCondition { partition: AttributeValue::S(owner.to_owned()), sort };
    let mut range = query_range(table.id, &table.key_schema, &condition)?;
    let mut records: Vec<FailedRecord> = Vec::new();
    loop {
        let page = node.read(page_request(range.clone(), limit + 1)).await?;
        for stored in &page.items {
            let item = decode(stored)?;
            match FailedRecord::read(&item) {
                Some(failed) => records.push(failed),
                None => records.iter_mut().last().into_iter().for_each(|failed| failed.add(&item)),
            }
        }
        let Some(last) = page.last_key.filter(|_| records.len() <= limit) else { break };
        if records.len() > 1 && bytes_of(&records) > LIST_BYTES_MAX {
            records.pop(); // it may lack some of its parts
            return Ok((records, true));
        }
        let (start, _) = &mut range;
        *start = Bound::Excluded(last);
    }
    let more = records.len() > limit;
    records.truncate(limit);
    Ok((records, more))
}

/// Deletes stored records.
pub(crate) async fn delete(node: &Node, name: &TableName, failed: &[FailedRecord]) -> Result<(), Error> {
    let (catalog, table) = node.table(name).await?;
    let table = &catalog.tables[&table];
    let keys = failed.iter().flat_map(FailedRecord::keys);
    let writes: Result<Vec<_>, Error> = keys.map(|key| write(table, &key, WriteAction::Delete)).collect();
    write_all(node, writes?).await
}

fn items(id: TriggerId, trigger_name: Option<&str>, given_up: &DiscardReport<'_>) -> Vec<Item> {
    let text = |text: &str| AttributeValue::S(text.to_owned());
    let mut items = Vec::with_capacity(given_up.batch.records.len());
    for parcel in &given_up.batch.records {
        let suffix = if parcel.is_copy { COPY_SUFFIX } else { "" };
        let failure_id = format!("{:013}-{}-{}{suffix}", parcel.created_ms, given_up.shard, parcel.number);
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
                pairs.extend(trigger_name.map(|name| ("TriggerName", text(name))));
            }
            items.push(item(pairs));
        }
    }
    items
}

fn item(pairs: Vec<(&str, AttributeValue)>) -> Item {
    pairs.into_iter().map(|(key, value)| (attribute_name(key), value)).collect()
}

fn attribute_name(name: &str) -> AttributeName {
    AttributeName::parse(name).expect("these names are names")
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
    fn a_record_goes_to_a_trigger_of_its_table_with_the_same_name_or_function() {
        let text = |text: &str| AttributeValue::S(text.to_owned());
        for record in
            [r#"{"table":"users"}"#, r#"{"eventSourceARN":"arn:aws:dynamodb:r:0:table/users/stream/1"}"#]
        {
            let failed = FailedRecord::read(&item(vec![
                (SORT_KEY, text("1-shard-7")),
                ("ShardId", text("shard")),
                ("Record", text(record)),
                ("TriggerName", text("verify")),
                ("Target", text(&shown_address("http://old/?code=secret"))),
            ]));
            let failed = failed.expect("a record");
            assert!(failed.is_continued_by("users", Some("verify"), "http://new/"));
            assert!(failed.is_continued_by("users", None, "http://old/?code=secret"));
            assert!(!failed.is_continued_by("users", Some("mailer"), "http://new/"));
            assert!(!failed.is_continued_by("orders", Some("verify"), "http://old/?code=secret"));
        }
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
