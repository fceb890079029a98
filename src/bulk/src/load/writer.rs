//! Sends changes in batches, several at a time.
//!
//! A batch whose outcome is unknown is sent again. That is safe: if it had happened, putting the same items again
//! changes nothing and adds no records to the stream. This is true as long as nobody else writes these items.

use std::collections::{BTreeMap, BTreeSet};

use tokio::task::JoinSet;
use watertable_client::{self as client, BatchWrite, Client, Table};
use watertable_core::model::{
    AttributeName, AttributeValue, Item, ItemKey, TableName, limits::BATCH_WRITE_ITEMS_MAX,
};
use watertable_import::{Change, Origin};

use super::{rejects::Rejects, summary::Summary};
use crate::Error;

/// How often a batch is sent while its outcome is unknown or the cluster is unavailable.
const ATTEMPTS_MAX: u32 = 5;
/// A batch is sent once it takes this much memory.
const BATCH_BYTES: usize = 2 * 1024 * 1024;
/// Most memory for all changes that are not written yet. Sending them takes as much again.
const PENDING_BYTES_MAX: usize = 16 * 1024 * 1024;

/// About the memory that an item takes.
pub(super) fn weight(item: &Item) -> usize {
    fn of_map(map: &BTreeMap<AttributeName, AttributeValue>) -> usize {
        // A tree's smallest node has room for 11 members.
        let members = map.iter().map(|(name, value)| 32 + name.as_str().len() + of_value(value));
        512 + members.sum::<usize>()
    }
    fn of_value(value: &AttributeValue) -> usize {
        64 + match value {
            AttributeValue::M(map) => of_map(map),
            AttributeValue::L(list) => list.iter().map(of_value).sum(),
            AttributeValue::Ss(set) => 256 + 64 * set.len() + value.size(),
            AttributeValue::Ns(set) => 384 + 64 * set.len(),
            AttributeValue::Bs(set) => 384 + 80 * set.len() + value.size(),
            scalar => scalar.size(),
        }
    }
    of_map(item.as_map())
}

#[derive(Default)]
struct Batch {
    keys: Vec<ItemKey>,
    writes: Vec<BatchWrite>,
    origins: Vec<Origin>,
    bytes: usize,
}

/// Builds batches and keeps up to `concurrency` of them in flight. No key is pending twice, so of two changes with the
/// same key the later one wins.
pub(super) struct Writer {
    client: Client,
    table: TableName,
    concurrency: usize,
    /// The next batch of each partition, by its first hash. Such a batch goes to one leader, and waits for one commit.
    batches: BTreeMap<u64, Batch>,
    pending: BTreeSet<ItemKey>,
    pending_bytes: usize,
    tasks: JoinSet<(Batch, u32, Result<(), client::Error>)>,
}

impl Writer {
    pub(crate) fn new(client: Client, table: &Table, concurrency: usize) -> Self {
        Self {
            client,
            table: table.name.clone(),
            concurrency,
            batches: table
                .partitions
                .iter()
                .map(|partition| (partition.range.first, Batch::default()))
                .collect(),
            pending: BTreeSet::new(),
            pending_bytes: 0,
            tasks: JoinSet::new(),
        }
    }

    pub(crate) async fn add(
        &mut self,
        Change { item, is_deletion, key, .. }: Change,
        origin: Origin,
        summary: &mut Summary,
        rejects: &mut Rejects,
    ) -> Result<(), Error> {
        let key = key.expect("the table's key is known");
        let first = self.batches.range(..=key.hash()).next_back().map_or(0, |(first, _)| *first);
        summary.doubles += u64::from(self.pending.contains(&key));
        while !self.pending.insert(key.clone()) {
            self.send(first, summary, rejects).await?;
            self.wait_for_batch(summary, rejects).await?;
        }
        let (batch, bytes) = (self.batches.entry(first).or_default(), weight(&item) + origin.text.len());
        batch.keys.push(key);
        batch
            .writes
            .push(if is_deletion { BatchWrite::Delete } else { BatchWrite::Put }(self.table.clone(), item));
        batch.origins.push(origin);
        batch.bytes += bytes;
        self.pending_bytes += bytes;
        if batch.keys.len() == BATCH_WRITE_ITEMS_MAX || batch.bytes >= BATCH_BYTES {
            self.send(first, summary, rejects).await?;
        }
        while self.pending_bytes > PENDING_BYTES_MAX {
            let unsent: usize = self.batches.values().map(|batch| batch.bytes).sum();
            match self
                .batches
                .iter()
                .max_by_key(|(_, batch)| batch.bytes)
                .filter(|_| unsent > PENDING_BYTES_MAX / 2)
            {
                Some((fullest, _)) => self.send(*fullest, summary, rejects).await?,
                None => self.wait_for_batch(summary, rejects).await?,
            }
        }
        Ok(())
    }

    /// Sends what is left, and waits for all of it.
    pub(crate) async fn finish(&mut self, summary: &mut Summary, rejects: &mut Rejects) -> Result<(), Error> {
        let mut outcome = Ok(());
        for first in self.batches.keys().copied().collect::<Vec<_>>() {
            outcome = outcome.and(self.send(first, summary, rejects).await);
        }
        while !self.tasks.is_empty() {
            outcome = outcome.and(self.wait_for_batch(summary, rejects).await);
        }
        outcome
    }

    async fn send(&mut self, first: u64, summary: &mut Summary, rejects: &mut Rejects) -> Result<(), Error> {
        if self.batches.get(&first).is_none_or(|batch| batch.keys.is_empty()) {
            return Ok(());
        }
        while self.tasks.len() >= self.concurrency {
            self.wait_for_batch(summary, rejects).await?;
        }
        let (client, batch) = (self.client.clone(), std::mem::take(self.batches.entry(first).or_default()));
        summary.batches += 1;
        self.tasks.spawn(async move {
            let (repeated, outcome) = write(&client, &batch.writes).await;
            (batch, repeated, outcome)
        });
        Ok(())
    }

    /// Waits until a batch in flight has ended.
    async fn wait_for_batch(&mut self, summary: &mut Summary, rejects: &mut Rejects) -> Result<(), Error> {
        let Some(ended) = self.tasks.join_next().await else { return Ok(()) };
        let (batch, repeated, outcome) = ended.expect("a batch's task does not panic and is not cancelled");
        self.pending_bytes -= batch.bytes;
        summary.repeated += u64::from(repeated);
        // Only the cluster knows all rules. Which entry breaks one shows when they are sent one by one.
        let has_bad = match outcome {
            Err(error) if is_of_item(&error) => true,
            outcome => outcome.map(|()| false)?,
        };
        for ((key, one), origin) in batch.keys.iter().zip(batch.writes.chunks(1)).zip(&batch.origins) {
            self.pending.remove(key);
            match if has_bad { write(&self.client, one).await.1 } else { Ok(()) } {
                Ok(()) => summary.count(Some(key), matches!(one[0], BatchWrite::Delete(..))),
                Err(error) if is_of_item(&error) => rejects.add(origin, &error.to_string())?,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Whether the error is about an item, and not about the caller's rights.
fn is_of_item(error: &client::Error) -> bool {
    matches!(error, client::Error::Invalid(answer) if answer.reason == "ValidationException")
}

/// Writes a batch, in several attempts if necessary. Also returns the number of repetitions.
async fn write(client: &Client, writes: &[BatchWrite]) -> (u32, Result<(), client::Error>) {
    let mut attempt = 0;
    loop {
        match client.batch_write(writes).await {
            Err(client::Error::Unknown(_) | client::Error::Unavailable(_)) if attempt + 1 < ATTEMPTS_MAX => {
                attempt += 1
            }
            outcome => return (attempt, outcome),
        }
    }
}
