//! Reads all data once the faults are over, so that the invariants can compare it with the history. Also checks that
//! every partition takes a write.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use anyhow::{Context, Result, bail};
use futures::TryStreamExt;
use watertable_client::{Client, Error, Kind, Record, Scan, Shard, Start, WriteOptions};
use watertable_core::model::{Item, TableName};

use super::{
    iterators::{Iterators, is_trimmed},
    laggard::glance,
};
use crate::{
    actors::stage::{Shared, now, table_name},
    history::{Key, Listing, NEVER, Place, ShardStory},
    world::machine::elapsed,
};

/// How long after the faults every call must be answered. Only the keep-alive detects connections that lost a segment.
const SERVES_AGAIN: Duration = Duration::from_secs(30);
/// An open shard counts as read to its end after this many empty pages in a row.
const EMPTY_PAGES: u32 = 2;

/// Reads all tables and streams into the history.
pub async fn judge(shared: &Shared) -> Result<()> {
    let client = shared.client(shared.plan().seed.wrapping_add(1));
    for table in 0..shared.plan().tables.len() {
        let name = table_name(table);
        serve(shared, &client, table, &name).await.with_context(|| format!("{name} does not serve"))?;
        let items = again(shared, async || scan(&client, table, &name).await).await;
        let items = items.with_context(|| format!("{name} is not scanned"))?;
        let streams = shared.history(|history| {
            let story = &mut history.tables[table];
            story.items = items;
            let streams = story.streams.iter();
            streams.map(|stream| (stream.arn.clone(), stream.off.0 == NEVER)).collect::<Vec<_>>()
        });
        let trims = shared.plan().tables[table].retention_ms > 0;
        for (arn, is_on) in &streams {
            let shards = match again(shared, async || read_all(Some(shared), &client, arn, trims).await).await
            {
                // A stream that was turned off disappears with its last record.
                Err(error) if trims && !is_on && is_gone(&error) => Vec::new(),
                read => read.with_context(|| format!("{arn} is not read"))?,
            };
            shared
                .history(|history| history.listings.push(Listing { arn: arn.clone(), read: now(), shards }));
        }
    }
    Ok(())
}

/// Repeats `ask` until it succeeds, fails for good, or the time is over.
async fn again<T>(shared: &Shared, ask: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = elapsed() + shared.plan().scaled(SERVES_AGAIN);
    loop {
        match ask().await {
            Err(error) if elapsed() < deadline && is_passing(&error) => {
                tracing::debug!(%error, "the judge asks again");
            }
            answered => return answered,
        }
    }
}

fn is_passing(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<Error>().map(Error::kind);
    matches!(kind, Some(Kind::Unavailable | Kind::Unknown))
}

fn is_gone(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Error>().is_some_and(Error::is_not_found)
}

/// Deletes a missing item in each partition: this needs a leader and a quorum, and changes nothing.
async fn serve(shared: &Shared, client: &Client, table: usize, name: &TableName) -> Result<()> {
    let described = client.describe_table(name).await?;
    let sorted = shared.plan().tables[table].sorted;
    for partition in &described.partitions {
        let mut keys = (1_000_000..).map(|id| Key { table, id, at: 0 }.item(sorted));
        let inside = keys.find(|item| {
            described.key.key_of_item(item).is_ok_and(|key| partition.range.contains(key.hash()))
        });
        let key = inside.context("some key hashes there")?;
        again(shared, async || Ok(client.delete_item(name, &key, WriteOptions::default()).await?)).await?;
    }
    Ok(())
}

async fn scan(client: &Client, table: usize, name: &TableName) -> Result<BTreeMap<Key, Item>> {
    let mut items = BTreeMap::new();
    let mut pages = pin!(client.scan_all(name, Scan { consistent: true, ..Scan::default() }));
    while let Some(page) = pages.try_next().await? {
        for item in page.items {
            let key = Key::of(table, &item).with_context(|| format!("nobody wrote {item:?}"))?;
            if items.insert(key, item).is_some() {
                bail!("the scan shows {key:?} twice");
            }
        }
    }
    Ok(items)
}

/// Reads all shards of a stream. `noted`: where a glance at each of them is noted.
pub(super) async fn read_all(
    noted: Option<&Shared>,
    client: &Client,
    arn: &str,
    trims: bool,
) -> Result<Vec<ShardStory>> {
    let stream = client.describe_stream(arn).await?;
    let mut shards = Vec::<ShardStory>::new();
    for shard in stream.shards {
        if let Some(shared) = noted {
            glance(shared, &mut Iterators::Grpc(client.clone()), arn, &shard.id, Place::Horizon).await;
        }
        let records = read_shard(client, arn, &shard, trims).await?;
        let Shard { id, parent, starting, ending } = shard;
        shards.push(ShardStory { id, parent, starting, ending, records });
    }
    Ok(shards)
}

/// Reads a shard from its trim horizon to its end; an open shard until no more records come.
async fn read_shard(client: &Client, arn: &str, shard: &Shard, trims: bool) -> Result<Vec<Record>, Error> {
    let horizon = async || client.shard_iterator(arn, &shard.id, &Start::TrimHorizon).await;
    let (mut records, mut iterator) = (Vec::new(), horizon().await?);
    let (mut pages, mut empty) = (0, 0);
    loop {
        let page = match client.get_records(&iterator, 0).await {
            // The trim horizon has passed this iterator, so the shard is read again from the start. The first page
            // after the horizon must never be refused.
            Err(error) if trims && pages > 0 && is_trimmed(&error) => {
                (iterator, pages, empty) = (horizon().await?, 0, 0);
                records.clear();
                continue;
            }
            page => page?,
        };
        pages += 1;
        empty = if page.records.is_empty() { empty + 1 } else { 0 };
        records.extend(page.records);
        let Some(next) = page.next.filter(|_| shard.ending.is_some() || empty < EMPTY_PAGES) else {
            return Ok(records);
        };
        iterator = next;
        if empty > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
