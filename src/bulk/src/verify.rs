//! `verify`: checks that the items of a table are the fold of its stream.
//!
//! The stream must have new images. If it lacks the table's early changes, only the items that have a record are compared.
//! The table may be written to during the check: the stream is read, then the table, then the stream again.
//! What the scan saw of a key must be the image that the fold had when the scan began, or the image of a later record.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures::{TryStreamExt, future::LocalBoxFuture};
use serde_json::json;
use tokio::time::Instant;
use watertable_client::{
    Client, Delivery, EventName, Record, RecordSelection, Scan, Search, SequenceNumber, Start,
    StreamViewType, Subscription,
};
use watertable_core::model::{Item, ItemKey, KeySchema, TableName};

use super::{
    Error, Global,
    flags::TableFlag,
    json::Form,
    key,
    output::{Output, counted, print_json, print_line, progress},
    stream,
    tail::CatchUp,
    time::format_rfc3339,
};

/// Silence after which the stream counts as read to its end.
const IDLE: Duration = Duration::from_secs(3);

/// How long to wait for differing keys to agree, if the stream never falls silent.
const PATIENCE: Duration = Duration::from_secs(60);

/// Maximum number of findings that are shown.
const SHOWN_MAX: usize = 10;

/// Maximum characters of an item that are shown to people.
const SHOWN_LETTERS: usize = 200;

/// The arguments.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  watertable verify airports")]
pub struct Arguments {
    /// The name of the table.
    ///
    /// Its stream must have new images. If early records are trimmed, only the items that still have a record are compared.
    table: TableName,
    #[command(flatten)]
    _table_flag: TableFlag,
}

/// Compares a table with its stream, and prints the verdict.
pub fn run(global: Global, arguments: Arguments) -> LocalBoxFuture<'static, Result<(), Error>> {
    Box::pin(async move { verify(&global, arguments).await })
}

async fn verify(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let client = global.client()?;
    let table = client.describe_table(&arguments.table).await?;
    let view = match table.stream {
        Some(view @ (StreamViewType::NewImage | StreamViewType::NewAndOldImages)) => view,
        Some(_) | None => {
            let message = format!("table {} has no stream with new images to compare with", table.name);
            return Err(Error::Invalid(message));
        }
    };
    let bar = progress(global.output, 0, "{spinner} {pos} records");
    let arn = stream::arn(&client, table.name.as_str()).await?;
    let mut subscription = client.subscribe(&arn, Start::TrimHorizon, BTreeMap::new()).await?;
    let mut fold = Fold::new(table.key.clone(), view);
    // This comes after the subscription has begun, so that it knows of every trim before the first record.
    fold.complete_from_ms = Some(complete_from_ms(&client, &arn).await?).filter(|ms| *ms > table.created_ms);
    let mut catch_up = CatchUp::new(global.timeout);
    while !subscription.caught_up() {
        match catch_up.next(&mut subscription).await? {
            Some(Delivery::Records(shard, records)) => {
                records.into_iter().for_each(|record| drop(fold.add(&shard, record)));
                bar.set_position(fold.records);
            }
            Some(Delivery::ShardEnd(_) | Delivery::Idle(_)) => {}
            None => break,
        }
    }
    let items = scan(&client, &table.name, &table.key).await?;
    // The differing keys, with the items that the scan saw. A key is removed once the stream has the same image.
    let differing = fold.differing(&items).into_iter();
    let mut differing: BTreeMap<ItemKey, Option<Item>> =
        differing.map(|item_key| (item_key.clone(), items.get(&item_key).cloned())).collect();
    let scanned = Instant::now();
    let mut heard = scanned;
    while !differing.is_empty() && heard.elapsed() < IDLE && scanned.elapsed() < PATIENCE {
        let Some(changed) = drain(&mut subscription, &mut fold).await? else { break };
        for (item_key, image) in changed {
            heard = Instant::now();
            if differing.get(&item_key) == Some(&image) {
                differing.remove(&item_key);
            }
        }
    }
    bar.finish_and_clear();
    let differences = differing.into_iter().map(|(item_key, seen)| {
        let key = table.key.decode_key(item_key.as_bytes()).map(|key| Form::Plain.write(&key).to_string());
        let key = key.unwrap_or_else(|_| format!("{item_key:?}"));
        Difference { key, stream: fold.image(&item_key).cloned(), table: seen }
    });
    report(global.output, &table.name, &fold, items.len(), &differences.collect::<Vec<_>>())
}

/// The time from which on the stream has all changes, ms since 1970.
async fn complete_from_ms(client: &Client, arn: &str) -> Result<u64, Error> {
    let selection = Some(RecordSelection { by_log_time: true, ..RecordSelection::default() });
    let first = Search { stream_arn: arn.to_owned(), selection, limit: 1, ..Search::default() };
    Ok(client.search_records(&first).await?.complete_from_ms)
}

/// A key that changed, and its new item; `None` if it was deleted.
type Changed = (ItemKey, Option<Item>);

/// Reads one delivery into the fold. Returns the changed keys, possibly none; `None` if the stream has ended.
async fn drain(subscription: &mut Subscription, fold: &mut Fold) -> Result<Option<Vec<Changed>>, Error> {
    let Ok(delivery) = tokio::time::timeout(IDLE, subscription.next_delivery()).await else {
        return Ok(Some(Vec::new()));
    };
    match delivery? {
        Some(Delivery::Records(shard, records)) => {
            let changed = records.into_iter().filter_map(|record| {
                let item_key = fold.add(&shard, record)?;
                let image = fold.image(&item_key).cloned();
                Some((item_key, image))
            });
            Ok(Some(changed.collect()))
        }
        Some(Delivery::ShardEnd(_) | Delivery::Idle(_)) => Ok(Some(Vec::new())),
        None => Ok(None),
    }
}

/// Reads all items of a table consistently. Errors: a key appears twice.
pub async fn scan(
    client: &Client,
    table: &TableName,
    key: &KeySchema,
) -> Result<BTreeMap<ItemKey, Item>, Error> {
    let mut items = BTreeMap::new();
    let mut pages = pin!(client.scan_all(table, Scan { consistent: true, ..Scan::default() }));
    while let Some(page) = pages.try_next().await? {
        for item in page.items {
            let item_key = key.key_of_item(&item).map_err(|error| Error::Negative(error.to_string()))?;
            if items.insert(item_key, item.clone()).is_some() {
                let item = Form::Plain.write(&key::of_item(key, &item));
                return Err(Error::Negative(format!("the scan returned {item} twice")));
            }
        }
    }
    Ok(items)
}

/// A key whose item in the table differs from its image in the stream.
struct Difference {
    key: String,
    stream: Option<Item>,
    table: Option<Item>,
}

fn report(
    output: Output,
    table: &TableName,
    fold: &Fold,
    items: usize,
    differences: &[Difference],
) -> Result<(), Error> {
    let differs = !differences.is_empty() || fold.faults() > 0;
    let compared = if fold.complete_from_ms.is_some() { fold.items() } else { items };
    let agrees = !differs && (compared > 0 || items == 0);
    let shown = differences.iter().take(SHOWN_MAX);
    if output == Output::Json {
        let image = |item: &Option<Item>| item.as_ref().map(|item| Form::Typed.write(item));
        let shown = shown.map(
            |each| json!({ "key": each.key, "stream": image(&each.stream), "table": image(&each.table) }),
        );
        print_json(&json!({
            "tableName": table.as_str(), "agrees": agrees, "records": fold.records, "items": items,
            "differences": differences.len(), "orderViolations": fold.disorders, "doubles": fold.doubles,
            "brokenChains": fold.breaks, "shownDifferences": shown.collect::<Vec<_>>(), "shownFaults": fold.findings,
            "completeFromMs": fold.complete_from_ms, "comparedItems": compared,
        }))?;
    } else {
        let verdict = match (agrees, differs) {
            (true, _) => "agrees",
            (false, true) => "differs",
            (false, false) => "nothing could be compared",
        };
        print_line(&format!(
            "{verdict}: the stream has {}, which give {}; the table has {items}",
            counted(fold.records, "record"),
            counted(fold.items() as u64, "item"),
        ))?;
        print_line(&format!(
            "{} different; {} out of order, {} doubled, {} not fitting the one before",
            counted(differences.len() as u64, "item"),
            counted(fold.disorders, "record"),
            fold.doubles,
            fold.breaks
        ))?;
        if let Some(since) = fold.complete_from_ms.map(format_rfc3339) {
            print_line(&format!(
                "The stream may lack changes before {since}. So {} without a record could not be compared.",
                counted(items.saturating_sub(compared) as u64, "item")
            ))?;
        }
        for finding in &fold.findings {
            print_line(finding)?;
        }
        for each in shown {
            let image = |item: &Option<Item>| item.as_ref().map_or("nothing".into(), shortened);
            print_line(&format!(
                "{}: stream {}, table {}",
                each.key,
                image(&each.stream),
                image(&each.table)
            ))?;
        }
    }
    if agrees {
        return Ok(());
    }
    let why =
        if differs { "does not match its stream" } else { "has no item that its stream has a record of" };
    Err(Error::Negative(format!("table {table} {why}")))
}

/// The beginning of an item, for people.
fn shortened(item: &Item) -> String {
    let text = Form::Plain.write(item).to_string();
    match text.char_indices().nth(SHOWN_LETTERS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

/// The items that result from a stream, and the faults found in it.
pub struct Fold {
    key: KeySchema,
    view: StreamViewType,
    /// Present if the stream may lack the changes before this time, ms since 1970. Nothing is then known of an item before its first record.
    complete_from_ms: Option<u64>,
    keys: BTreeMap<ItemKey, Last>,
    shards: BTreeMap<String, SequenceNumber>,
    event_ids: BTreeSet<u128>,
    /// How many records were added, including faulty ones.
    pub records: u64,
    /// How many records came after a later record of their shard or key.
    pub disorders: u64,
    /// How many records repeated an earlier event id.
    pub doubles: u64,
    /// How many records had no key, or did not fit the previous image of their item.
    pub breaks: u64,
    findings: Vec<String>,
}

/// The last record of a key.
struct Last {
    number: SequenceNumber,
    image: Option<Item>,
}

impl Fold {
    /// The fold of an empty stream.
    pub fn new(key: KeySchema, view: StreamViewType) -> Self {
        Self {
            key,
            view,
            complete_from_ms: None,
            keys: BTreeMap::new(),
            shards: BTreeMap::new(),
            event_ids: BTreeSet::new(),
            records: 0,
            disorders: 0,
            doubles: 0,
            breaks: 0,
            findings: Vec::new(),
        }
    }

    /// Adds a record. Returns the key it changed; `None` if the record was discarded as faulty.
    pub fn add(&mut self, shard: &str, record: Record) -> Option<ItemKey> {
        self.records += 1;
        let number = record.sequence_number.clone();
        let event = u128::from_str_radix(&record.event_id, 16);
        if event.is_ok_and(|event| !self.event_ids.insert(event)) {
            self.doubles += 1;
            self.note(format!("record {number} of {shard} came twice"));
            return None;
        }
        match self.shards.get_mut(shard) {
            Some(last) if *last >= number => {
                self.disorders += 1;
                let text = format!("record {number} of {shard} came behind {last}");
                self.note(text);
            }
            Some(last) => *last = number.clone(),
            None => _ = self.shards.insert(shard.to_owned(), number.clone()),
        }
        let item_key = match self.key.key_of_key(&record.keys) {
            Ok(item_key) => item_key,
            Err(error) => {
                self.breaks += 1;
                self.note(format!("record {number} of {shard} has no key: {error}"));
                return None;
            }
        };
        let last = self.keys.get(&item_key);
        if let Some(last) = last.filter(|last| last.number >= number) {
            let text = format!("record {number} of {shard} is older than {} of its key", last.number);
            self.disorders += 1;
            self.note(text);
            return None;
        }
        let before = last.and_then(|last| last.image.as_ref());
        let is_before_known = last.is_some() || self.complete_from_ms.is_none();
        if let Some(what) = self.broken(before, &record).filter(|_| is_before_known) {
            self.breaks += 1;
            self.note(format!("record {number} of {shard}, {}: {what}", Form::Plain.write(&record.keys)));
        }
        self.keys.insert(item_key.clone(), Last { number, image: record.new_image });
        Some(item_key)
    }

    /// Checks whether a record fits the item before it. Returns what is wrong, if anything.
    fn broken(&self, before: Option<&Item>, record: &Record) -> Option<&'static str> {
        let exists = record.new_image.is_some();
        match record.event_name {
            EventName::Insert if before.is_some() => return Some("INSERT of an item that exists"),
            EventName::Modify if before.is_none() => return Some("MODIFY of an item that does not exist"),
            EventName::Remove if before.is_none() => return Some("REMOVE of an item that does not exist"),
            EventName::Remove if exists => return Some("REMOVE with a new image"),
            EventName::Insert | EventName::Modify if !exists => return Some("no new image"),
            EventName::Unspecified => return Some("no event name"),
            EventName::Insert | EventName::Modify | EventName::Remove => {}
        }
        let chained = self.view != StreamViewType::NewAndOldImages || record.old_image.as_ref() == before;
        if !chained {
            return Some("the old image is not the new image of the record before");
        }
        (before.is_some() && before == record.new_image.as_ref()).then_some("the record changes nothing")
    }

    fn note(&mut self, finding: String) {
        if self.findings.len() < SHOWN_MAX {
            self.findings.push(finding);
        }
    }

    fn image(&self, item_key: &ItemKey) -> Option<&Item> {
        self.keys.get(item_key)?.image.as_ref()
    }

    /// How many items exist after the records so far.
    pub fn items(&self) -> usize {
        self.keys.values().filter(|last| last.image.is_some()).count()
    }

    /// How many faults of any kind were found.
    pub fn faults(&self) -> u64 {
        self.disorders + self.doubles + self.breaks
    }

    /// The keys whose items differ from the fold.
    pub fn differing(&self, items: &BTreeMap<ItemKey, Item>) -> Vec<ItemKey> {
        let unrecorded = items.keys().filter(|item_key| !self.keys.contains_key(*item_key));
        let all = self.keys.keys().chain(unrecorded.filter(|_| self.complete_from_ms.is_none()));
        all.filter(|item_key| self.image(item_key) != items.get(*item_key)).cloned().collect()
    }
}

#[cfg(test)]
#[path = "verify_test.rs"]
mod tests;
