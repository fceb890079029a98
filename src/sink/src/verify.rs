//! Compares a mirror with its table, while both change.
//!
//! A pass over each side finds the keys that seem to differ. These are looked at again, once the mirror has reached the present:
//! it must then have one of the versions that the item has had since.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    time::Duration,
};

use futures::{TryStreamExt, future::LocalBoxFuture};
use serde::Serialize;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use watertable_client::{BatchGet, Client, Delivery, Scan, Start, Subscription};
use watertable_core::model::{StreamViewType, TableName, codec};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Address, Error, Selection,
    change::{Converter, Key},
    definition::Table,
    destination::{self, Mirror},
    source::{self, RESOLVED_INTERVAL},
};

/// Keys in one read.
const KEYS_MAX: usize = 100;
/// Keys that wait for their second look.
const SUSPECTS_MAX: usize = 5000;
/// A comparison ends once it has found so many.
const DIFFERENCES_MAX: usize = 1000;
/// How long to wait for a sink that is active.
const CATCH_UP_MAX: Duration = Duration::from_secs(120);
/// And for one that is not.
const STALL: Duration = Duration::from_secs(5);

/// How an item is in the mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Difference {
    /// It is not there.
    Missing,
    /// It should not be there.
    Extra,
    /// It has other values.
    Different,
}

/// The result of a comparison.
#[derive(Debug, Default)]
pub struct Comparison {
    /// The items of the table that match the sink's filter.
    pub table_items: u64,
    /// The items of the mirror.
    pub mirror_items: u64,
    /// By key, in JSON.
    pub differences: BTreeMap<String, Difference>,
    /// Whether it has ended early, because so much differs.
    pub is_cut_short: bool,
    /// Whether no sink has brought the mirror up to date meanwhile.
    pub is_behind: bool,
    /// Whether the comparison is waiting for the sink to catch up.
    pub is_waiting: bool,
}

/// Stands for an item, whatever the order of its members; `None` for no item.
type Digest = Option<u128>;

fn digest(json: Option<&String>) -> Digest {
    let canonical =
        |json: &String| serde_json::from_str::<Value>(json).map_or(json.clone(), |it| it.to_string());
    json.map(|json| xxh3_128(canonical(json).as_bytes()))
}

struct Verifier<'a> {
    client: &'a Client,
    mirror: &'a dyn Mirror,
    table: &'a Table,
    converter: Converter,
    suspects: Vec<Key>,
    found: Comparison,
    on_progress: &'a dyn Fn(&Comparison),
}

/// Compares a table with its mirror, by the options that its sink has saved there.
///
/// The future is boxed, so that the comparison is compiled in this package, and not in the caller's.
pub fn verify<'a>(
    client: &'a Client,
    address: &'a Address,
    name: &'a TableName,
    mirror_name: Option<&'a TableName>,
    on_progress: &'a dyn Fn(&Comparison),
) -> LocalBoxFuture<'a, Result<Comparison, Error>> {
    Box::pin(compare(client, address, name, mirror_name, on_progress))
}

async fn compare(
    client: &Client,
    address: &Address,
    name: &TableName,
    mirror_name: Option<&TableName>,
    on_progress: &dyn Fn(&Comparison),
) -> Result<Comparison, Error> {
    let mirror = &*destination::open_mirror(address).await?;
    let (described, stream) = source::describe(client, address.kind, name, &Selection::default()).await?;
    let progress = mirror.progress(&described).await?;
    let table =
        &progress.ok_or_else(|| Error::Stopped(format!("{address} has no mirror of table {name}")))?.table;
    if let Some(other) = mirror_name.filter(|given| given.as_str() != table.target_name()) {
        return Err(Error::Invalid(format!(
            "the mirror of table {name} is {}, and not {other}",
            table.target_name()
        )));
    }
    if table.key != described.key {
        return Err(source::diverged(name));
    }
    let converter = Converter::new(address.kind, table, StreamViewType::NewImage)?;
    let found = Comparison { is_behind: stream.is_none(), ..Comparison::default() };
    let mut verifier =
        Verifier { client, mirror, table, converter, suspects: Vec::new(), found, on_progress };
    let mut pages = pin!(client.scan_all(name, Scan { consistent: true, ..Scan::default() }));
    while !verifier.found.is_cut_short
        && let Some(page) = pages.try_next().await?
    {
        for items in page.items.chunks(KEYS_MAX) {
            let wanted =
                items.iter().map(|item| verifier.converter.mirrored(item)).collect::<Result<Vec<_>, _>>()?;
            verifier.found.table_items += wanted.iter().filter(|it| it.body.is_some()).count() as u64;
            let found = mirror.items(table, &Vec::from_iter(wanted.iter().map(|it| it.key.clone()))).await?;
            let differing =
                wanted.into_iter().filter(|it| digest(it.body.as_ref()) != digest(found.get(&it.key)));
            verifier.suspect(differing.map(|it| it.key)).await?;
        }
        on_progress(&verifier.found);
    }
    let mut pages = mirror.keys(table);
    while !verifier.found.is_cut_short
        && let Some(keys) = pages.try_next().await?
    {
        verifier.found.mirror_items += keys.len() as u64;
        let wanted = verifier.read_table(&keys).await?;
        verifier.suspect(wanted.into_iter().filter(|(_, it)| it.is_none()).map(|(key, _)| key)).await?;
        on_progress(&verifier.found);
    }
    verifier.look_again().await?;
    Ok(verifier.found)
}

impl Verifier<'_> {
    async fn suspect(&mut self, keys: impl Iterator<Item = Key>) -> Result<(), Error> {
        self.suspects.extend(keys);
        if self.suspects.len() >= SUSPECTS_MAX {
            self.look_again().await?;
            self.found.is_cut_short = self.found.differences.len() >= DIFFERENCES_MAX;
        }
        Ok(())
    }

    /// What the mirror should have for each key.
    async fn read_table(&self, keys: &[Key]) -> Result<BTreeMap<Key, Digest>, Error> {
        let mut wanted: BTreeMap<Key, Digest> = keys.iter().map(|key| (key.clone(), None)).collect();
        let valid: Vec<_> = wanted.keys().filter_map(|key| key.to_item(&self.table.key)).collect();
        for keys in valid.chunks(KEYS_MAX) {
            let get = BatchGet {
                table: self.table.name.clone(),
                keys: keys.to_vec(),
                consistent: true,
                projection: None,
            };
            for (_, item) in self.client.batch_get(&[get]).await? {
                let change = self.converter.mirrored(&item)?;
                wanted.insert(change.key, digest(change.body.as_ref()));
            }
        }
        Ok(wanted)
    }

    async fn look_again(&mut self) -> Result<(), Error> {
        let keys = std::mem::take(&mut self.suspects);
        let changes =
            if self.found.is_behind || keys.is_empty() { None } else { Some(self.subscribe().await?) };
        let wanted = self.read_table(&keys).await?;
        if changes.is_some() {
            let present_ms = self.present_ms().await?;
            self.found.is_behind = !self.reaches(present_ms).await?;
            self.found.is_waiting = false;
        }
        let mut differing = BTreeSet::new();
        for keys in keys.chunks(KEYS_MAX) {
            let found = self.mirror.items(self.table, keys).await?;
            let found = keys.iter().map(|key| (key.clone(), digest(found.get(key))));
            differing.extend(found.filter(|(key, found)| wanted[key] != *found));
        }
        if let Some(mut changes) = changes.filter(|_| !differing.is_empty()) {
            let present_ms = self.present_ms().await?;
            while changes.resolved_ms() < Some(present_ms) {
                let Delivery::Records(_, records) = next(&mut changes).await? else { continue };
                for record in records {
                    let item = record.new_image.map(|item| self.converter.mirrored(&item)).transpose()?;
                    let key = Key::of(&self.table.key, &codec::encoded(&record.keys))?;
                    differing.remove(&(key, digest(item.and_then(|it| it.body).as_ref())));
                }
            }
        }
        for (key, found) in differing {
            let difference = match (wanted[&key], found) {
                (_, None) => Difference::Missing,
                (None, _) => Difference::Extra,
                _ => Difference::Different,
            };
            self.found.differences.insert(key.show(&self.table.key), difference);
        }
        Ok(())
    }

    async fn subscribe(&self) -> Result<Subscription, Error> {
        let arn = self.client.describe_table(&self.table.name).await?.latest_stream_arn.unwrap_or_default();
        Ok(self.client.subscribe_resolved(&arn, Start::Latest, BTreeMap::new(), RESOLVED_INTERVAL).await?)
    }

    /// A time that includes all writes so far.
    async fn present_ms(&self) -> Result<u64, Error> {
        let mut changes = self.subscribe().await?;
        let first = async {
            loop {
                match changes.resolved_ms() {
                    Some(time_ms) => return Ok(time_ms),
                    None => _ = next(&mut changes).await?,
                }
            }
        };
        timeout(STALL * 4, first).await.unwrap_or(Err(silent()))
    }

    /// Waits until the mirror has reached a time, unless it has no sink.
    async fn reaches(&mut self, time_ms: u64) -> Result<bool, Error> {
        let began = Instant::now();
        let mut seen = began;
        while self.mirror.progress(self.table).await?.and_then(|it| it.resolved_ms) < Some(time_ms) {
            if began.elapsed() > CATCH_UP_MAX {
                return Err(Error::Unavailable(
                    "the sink is too far behind for a comparison: try later".to_owned(),
                ));
            } else if self.mirror.has_sink(self.table).await? {
                seen = Instant::now();
            } else if seen.elapsed() > STALL {
                return Ok(false);
            }
            if began.elapsed() > STALL && !self.found.is_waiting {
                self.found.is_waiting = true;
                (self.on_progress)(&self.found);
            }
            sleep(RESOLVED_INTERVAL).await;
        }
        Ok(true)
    }
}

async fn next(changes: &mut Subscription) -> Result<Delivery, Error> {
    timeout(STALL * 4, changes.next_delivery()).await.map_err(|_| silent())??.ok_or_else(silent)
}

fn silent() -> Error {
    Error::Unavailable("the table's stream has ended, or a partition is unavailable".to_owned())
}
