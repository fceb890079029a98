//! Reads and writes items by their stored keys. The partition of a key is looked up again at every attempt, since it
//! may have changed.
//!
//! A follower learns of a commit a moment after the leader has answered. A client that writes and then reads would often
//! miss its own write there. DynamoDB allows that too, but it is so rare that programs do not expect it. So an eventually
//! consistent read goes to the leader while the replica here lacks a write that this node has answered ([`Forwarded`]).

use std::{
    ops::Bound,
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};
use watertable_core::{
    expression::{ast::Projection, sharing::Leaves},
    model::id::{CallId, GroupId, TableId},
    partition::{Answer, Call, Found, KeyRange, Limits, Page, Write, part_of, table_and_hash},
};

use super::{
    Whom,
    attempts::{Attempts, RETRY},
    request::{Done, Operation, Read},
};
use crate::node::{Error, Node};

/// Maximum number of partitions that a scan reads at once, if those before held little.
const READS_MAX: usize = 8;
/// Each read has its own copy of the expressions. With larger ones, partitions are read one after another.
const EXPRESSION_BYTES_MAX: usize = 256 * 1024;

/// Partition keys share this many slots of [`Forwarded`]. Under load, some tens of writes to a partition are not yet applied
/// by a follower; most reads must not meet them.
const SLOTS: usize = 256;

/// The writes to one partition that this node has forwarded: for each slot of partition keys, an index of the log that
/// includes the last of them.
pub(crate) struct Forwarded([AtomicU64; SLOTS]);

impl Default for Forwarded {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; SLOTS])
    }
}

impl Forwarded {
    /// Notes that the leader had applied the entry at `index` when it answered a write.
    pub fn note(&self, write: &Operation, index: u64) {
        self.for_slots(write, |slot| {
            slot.fetch_max(index, Ordering::AcqRel);
        });
    }

    /// The index that a replica must have applied for a read to see these writes.
    pub fn index_for(&self, read: &Operation) -> u64 {
        let mut index = 0;
        self.for_slots(read, |slot| index = index.max(slot.load(Ordering::Acquire)));
        index
    }

    /// Visits the slots of the items that an operation may read or write.
    fn for_slots(&self, operation: &Operation, mut visit: impl FnMut(&AtomicU64)) {
        let slot = |(_, hash): (TableId, u64)| &self.0[hash as usize % SLOTS];
        let slot_of = |key: &Bytes| table_and_hash(key).map(slot);
        match operation {
            Operation::Write(writes) => writes.iter().filter_map(|write| slot_of(&write.key)).for_each(visit),
            Operation::Get { keys, .. } => keys.iter().filter_map(slot_of).for_each(visit),
            Operation::Read(Read { range: (from, to), .. }) => match (place_of(from), place_of(to)) {
                (Some(first), Some(last)) if first == last => visit(slot(first)),
                _ => self.0.iter().for_each(visit),
            },
            Operation::Step(_) => self.0.iter().for_each(visit),
            _ => {}
        }
    }
}

/// The table and the hash at which a range of stored keys begins or ends.
fn place_of(bound: &Bound<Bytes>) -> Option<(TableId, u64)> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) => table_and_hash(key),
        Bound::Unbounded => None,
    }
}

impl Node {
    /// The partition that a stored key belongs to now.
    pub(crate) fn partition_of(&self, stored_key: &[u8]) -> Result<GroupId, Error> {
        let (table, hash) = table_and_hash(stored_key).ok_or(Error::Internal)?;
        let catalog = self.catalog();
        let table = catalog.tables.get(&table).filter(|table| table.deleted_ms.is_none());
        let partition = catalog.partition_of(table.ok_or_else(Error::no_table)?, hash);
        partition.map(|partition| partition.group).ok_or(Error::Internal)
    }

    /// Writes one item.
    pub async fn write(&self, write: Write) -> Result<Answer, Error> {
        let started = Instant::now();
        let result = self.write_since(write, started).await;
        self.shared.metrics.write(started.elapsed(), &result);
        result
    }

    /// Writes several items, each independently; returns the answers in their order. Writes to one partition can share
    /// an entry.
    pub async fn write_many(&self, writes: Vec<Write>) -> Vec<Result<Answer, Error>> {
        let started = Instant::now();
        let results = join_all(writes.into_iter().map(|write| self.write_since(write, started))).await;
        for result in &results {
            self.shared.metrics.write(started.elapsed(), result);
        }
        results
    }

    /// Retries a write that did not happen, and also one that may have happened: the next leader recognises the id of
    /// its call, and does not apply it twice.
    async fn write_since(&self, mut write: Write, started: Instant) -> Result<Answer, Error> {
        self.shared.pulse.steady().await;
        let mut attempts = Attempts::of_write(started);
        let id = write.call.map_or_else(|| CallId(self.random_id()), |call| call.id);
        loop {
            write.call = Some(Call { id, tried_ms: attempts.tried_ms(Instant::now()) });
            let attempt = match self.partition_of(&write.key) {
                Ok(group) => self.write_once(group, write.clone(), attempts.deadline).await,
                Err(_) if attempts.may_be_done() => return Err(Error::Unknown),
                Err(error) => return Err(error),
            };
            match attempt {
                Err(error) => attempts.judge(error, Instant::now())?,
                done => return done,
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn write_once(&self, group: GroupId, write: Write, deadline: Instant) -> Result<Answer, Error> {
        let Some(replica) = self.replica(group).filter(|replica| replica.serves()) else {
            let write = Operation::Write(vec![write]);
            return match self.forward(group, Whom::Leader, write, deadline).await? {
                Done::Write(mut results) => results.pop().unwrap_or(Err(Error::Unknown)),
                _ => Err(Error::Unknown),
            };
        };
        // Once the write is queued, only its answer says whether it happened.
        match timeout_at(deadline, replica.write(write)?).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(Error::Unknown),
        }
    }

    fn random_id(&self) -> u128 {
        u128::from(self.random()) << 64 | u128::from(self.random())
    }

    /// Reads an item, or the projected part of it.
    pub async fn get(
        &self,
        key: Bytes,
        projection: Option<Projection>,
        consistent: bool,
    ) -> Result<Option<Found>, Error> {
        let started = Instant::now();
        let find = || self.partition_of(&key);
        let get = Operation::Get { keys: vec![key.clone()], projection, consistent };
        let done = self.operate(Whom::that_shows(consistent), find, get).await?;
        self.shared.metrics.read(started.elapsed());
        match done {
            Done::Get(mut items) => Ok(items.pop().flatten()),
            _ => Err(Error::Internal),
        }
    }

    /// Reads a page of a table's items in a range of stored keys, which may lie in many partitions.
    pub async fn read(&self, read: Read) -> Result<Page, Error> {
        let started = Instant::now();
        let parts = self.parts(&read)?;
        let page = self.read_parts(&parts, &read).await?;
        self.shared.metrics.read(started.elapsed());
        Ok(page)
    }

    /// Splits the range of keys by partition, in the order of reading.
    fn parts(&self, read: &Read) -> Result<Vec<KeyRange>, Error> {
        let (id, first) = place_of(&read.range.0).ok_or(Error::Internal)?;
        let last =
            place_of(&read.range.1).filter(|(table, _)| *table == id).map_or(u64::MAX, |(_, hash)| hash);
        let catalog = self.catalog();
        let table = catalog.tables.get(&id).ok_or_else(Error::no_table)?;
        let partitions = table.partitions.iter().filter_map(|group| catalog.partitions.get(group));
        let mut hashes: Vec<_> = partitions
            .map(|partition| partition.range)
            .filter(|range| range.first <= last && first <= range.last)
            .collect();
        hashes.sort_by_key(|range| range.first);
        if read.reverse {
            hashes.reverse();
        }
        Ok(hashes.into_iter().filter_map(|hashes| part_of(&read.range, hashes)).collect())
    }

    /// Reads parts in order into one page. While they hold little, it reads more and more of them at once: otherwise a
    /// table of many small partitions would cost a round trip for each.
    async fn read_parts(&self, parts: &[KeyRange], read: &Read) -> Result<Page, Error> {
        let Limits { items_max, bytes_max } = read.limits;
        let mut page = Page::default();
        let (mut next, mut width) = (0, 1);
        let is_light = parts.len() > 2 && read.select.clone().message_bytes() <= EXPRESSION_BYTES_MAX;
        while next < parts.len() {
            let limits = Limits { items_max: items_max - page.scanned, bytes_max: bytes_max - page.bytes };
            let reads = parts[next..].iter().take(width);
            let reads =
                reads.map(|part| self.read_part(Read { range: part.clone(), limits, ..read.clone() }));
            for (at, read) in join_all(reads).await.into_iter().enumerate() {
                let read = read?;
                let fits = read.scanned < items_max - page.scanned && read.bytes < bytes_max - page.bytes;
                if at > 0 && !fits {
                    break; // the parts before used some of the limits: read it again with what is left
                }
                page.items.extend(read.items);
                page.count += read.count;
                page.scanned += read.scanned;
                page.bytes += read.bytes;
                page.fetched += read.fetched;
                next += 1;
                if read.last_key.is_some() {
                    page.last_key = read.last_key;
                    return Ok(page);
                }
            }
            let little = page.bytes < bytes_max / 4 && page.scanned < items_max / 4;
            width = if little && is_light { (2 * width).min(READS_MAX) } else { 1 };
        }
        Ok(page)
    }

    async fn read_part(&self, read: Read) -> Result<Page, Error> {
        let from = match &read.range.0 {
            Bound::Included(key) | Bound::Excluded(key) => key.clone(),
            Bound::Unbounded => return Err(Error::Internal),
        };
        let whom = Whom::that_shows(read.consistent);
        match self.operate(whom, || self.partition_of(&from), Operation::Read(read)).await? {
            Done::Page(page) => Ok(page),
            _ => Err(Error::Internal),
        }
    }
}
