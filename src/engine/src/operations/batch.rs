//! Batches: many items in one call, each read or written independently.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use watertable_core::{
    expression::{Subject, ast::Projection, sharing::Leaves},
    model::{
        self, EncodedItem, Item,
        id::CallId,
        limits::{BATCH_GET_ITEMS_MAX, BATCH_WRITE_ITEMS_MAX},
    },
    partition::{self, Call, Units, Write, read_units, write_units},
};

use super::{
    items::{Target, admit},
    parameters::{self, Consumed, Counting, Meaning, Parameters},
};
use crate::{
    guard::{Guarded, Verb},
    node::Error,
};

/// Bytes of items a batch of reads returns at most (AWS: 16 MB).
const GET_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Each read has its own copy of the projection. Those that are under way together have at most so many bytes of it.
const PROJECTION_BYTES_MAX: usize = 4 * 1024 * 1024;

/// One write of a batch.
pub enum Asked {
    /// Put this item.
    Put(EncodedItem),
    /// Delete the item with this key.
    Delete(Item),
}

/// The result of a batch of writes.
pub struct Written {
    /// Whether each write was done, in the order of the request.
    pub done: Vec<bool>,
    pub consumed: Vec<Consumed>,
}

/// Performs a batch of writes, each with the name of its table. Fails as a whole if all of them were unavailable. Also fails
/// if an item collection is full; its other writes may then be done.
///
/// `call` is the client's id for the call, if it sent one. With it, the batch also fails if the outcome of any write is
/// unknown. Returned as unprocessed, such a write would be sent again as a new one, and could overwrite later writes of
/// others. The client can retry the whole call safely, with the same id.
pub async fn write(
    node: &Guarded,
    asked: Vec<(&str, Asked)>,
    (counting, call): (Counting, Option<CallId>),
) -> Result<Written, Error> {
    check_writes(asked.len())?;
    for (_, asked) in &asked {
        if let Asked::Put(item) = asked {
            item.validate()?; // DynamoDB checks this before it looks for the table
        }
    }
    let mut targets = BTreeMap::new();
    for (table, asked) in &asked {
        let write = match asked {
            Asked::Put(item) => (Verb::Put, Subject::Encoded(item.bytes())),
            Asked::Delete(key) => (Verb::Delete, Subject::Item(key)),
        };
        if !targets.contains_key(table) {
            targets.insert(*table, Target::find(node, write.0, table).await?);
        }
        targets[table].authorize_write(node, write, &Meaning::default(), Default::default())?;
    }
    let tables: Vec<&str> = asked.iter().map(|(table, _)| *table).collect();
    let writes = asked.into_iter().map(|(table, asked)| match asked {
        Asked::Put(item) => targets[table].put(&item).map_err(|error| {
            let is_mismatch = matches!(error, model::Error::KeyMissing { .. } | model::Error::KeyType { .. });
            if is_mismatch { model::Error::KeyMismatch.into() } else { error.into() }
        }),
        Asked::Delete(key) => targets[table].delete(&key),
    });
    let mut writes: Vec<Write> = writes.collect::<Result<_, _>>()?;
    for write in &mut writes {
        write.measures = counting != Counting::None;
        write.call = call.map(|call| Call::first(call.of_key(&write.key)));
    }
    let distinct: BTreeSet<&Bytes> = writes.iter().map(|write| &write.key).collect();
    if distinct.len() < writes.len() {
        return Err(Error::Invalid("Provided list of item keys contains duplicates".to_owned()));
    }
    let results = node.write_many(writes).await;
    refuse_none(&results)?;
    if call.is_some() && results.iter().any(|result| matches!(result, Err(Error::Unknown))) {
        return Err(Error::Unknown);
    }
    if results.contains(&Err(Error::CollectionFull)) {
        return Err(Error::CollectionFull); // as unprocessed, the write would be sent again for ever
    }
    let done = results.iter().map(Result::is_ok).collect();
    let mut spent: BTreeMap<&str, (Units, BTreeMap<String, Units>)> =
        targets.keys().map(|table| (*table, Default::default())).collect();
    for (table, answer) in
        tables.iter().zip(results).filter_map(|(table, result)| Some((table, result.ok()?)))
    {
        let (own, indexes) = spent.entry(table).or_default();
        *own += write_units(answer.bytes);
        for (index, units) in answer.index_units {
            *indexes.entry(index).or_default() += units;
        }
    }
    let told =
        |(table, (own, indexes)): (&str, _)| counting.told(table, own, targets[table].index_units(indexes));
    Ok(Written { done, consumed: spent.into_iter().filter_map(told).collect() })
}

/// Checks the number of writes in a batch.
pub fn check_writes(count: usize) -> Result<(), Error> {
    let why = match count {
        0 => "The batch write request list for a table cannot be null or empty",
        1..=BATCH_WRITE_ITEMS_MAX => return Ok(()),
        _ => "Too many items requested for the BatchWriteItem call",
    };
    Err(Error::Invalid(why.to_owned()))
}

/// Checks the numbers of keys that a batch reads from each of its tables.
pub fn check_reads(mut counts: impl Iterator<Item = usize>) -> Result<(), Error> {
    let why = match counts.try_fold(0, |total, count| (count > 0).then_some(total + count)) {
        None | Some(0) => "The batch get request list for a table cannot be null or empty",
        Some(1..=BATCH_GET_ITEMS_MAX) => return Ok(()),
        Some(_) => "Too many items requested for the BatchGetItem call",
    };
    Err(Error::Invalid(why.to_owned()))
}

/// Fails with the first error if all results are unavailable. Otherwise the answer lists what was not done.
fn refuse_none<T>(results: &[Result<T, Error>]) -> Result<(), Error> {
    let unavailable = |result: &Result<T, Error>| result.as_ref().is_err_and(Error::is_unavailable);
    match results {
        [Err(error), ..] if results.iter().all(unavailable) => Err(error.clone()),
        _ => Ok(()),
    }
}

/// The keys that a batch reads from one table.
pub struct Keys {
    pub table: String,
    pub keys: Vec<Item>,
    pub consistent: bool,
    pub parameters: Option<Box<Parameters>>,
}

/// The items that a batch found in one table, and the indexes of the keys that were not read.
#[derive(Default)]
pub struct Found {
    pub items: Vec<Bytes>,
    pub unread: Vec<usize>,
}

/// The result of a batch of reads.
pub struct Got {
    /// One for each table, in the order of the request.
    pub found: Vec<Found>,
    pub consumed: Vec<Consumed>,
}

/// The reads of one table, with stored keys.
struct Located {
    table: String,
    keys: Vec<Bytes>,
    projection: Option<Projection>,
    consistent: bool,
}

/// Reads a batch of items.
pub async fn get(node: &Guarded, mut asked: Vec<Keys>, counting: Counting) -> Result<Got, Error> {
    check_reads(asked.iter().map(|keys| keys.keys.len()))?;
    for keys in &asked {
        admit(node, Verb::Get, &keys.table, None).await?;
    }
    let parsed = parameters::parse_all(asked.iter_mut().map(|keys| keys.parameters.take()), node)?;
    let mut tables = BTreeSet::new();
    let mut located = Vec::with_capacity(asked.len());
    for (Keys { table, keys, consistent, .. }, parsed) in asked.into_iter().zip(parsed) {
        let target = Target::find(node, Verb::Get, &table).await?;
        let meaning = parsed.of(target.schema())?;
        keys.iter().try_for_each(|key| target.authorize_get(node, key, &meaning))?;
        target.check_read(&meaning)?;
        let keys = keys.iter().map(|key| target.stored_key(key)).collect::<Result<Vec<_>, _>>()?;
        if keys.iter().collect::<BTreeSet<_>>().len() < keys.len() || !tables.insert(table.clone()) {
            return Err(Error::Invalid("Provided list of item keys contains duplicates".to_owned()));
        }
        located.push(Located { table, keys, projection: meaning.projection, consistent });
    }
    let largest = located.iter_mut().map(|asked| asked.projection.message_bytes()).max().unwrap_or(0);
    let reads: Vec<_> =
        located.iter().flat_map(|asked| asked.keys.iter().map(move |key| (asked, key))).collect();
    let mut results = Vec::with_capacity(reads.len());
    for reads in reads.chunks((PROJECTION_BYTES_MAX / largest.max(1)).max(1)) {
        let reads = reads
            .iter()
            .map(|&(asked, key)| node.get(key.clone(), asked.projection.clone(), asked.consistent));
        results.extend(futures::future::join_all(reads).await);
    }
    refuse_none(&results)?;
    let mut results = results.into_iter();
    let mut got = Got { found: Vec::new(), consumed: Vec::new() };
    let mut bytes = 0;
    for asked in &located {
        let (found, units) = take(asked, results.by_ref().take(asked.keys.len()), &mut bytes)?;
        got.found.push(found);
        got.consumed.extend(counting.told(&asked.table, units, Vec::new()));
    }
    Ok(got)
}

/// Collects the results of the reads of one table. `bytes` is the size of the answer so far; items that would exceed
/// its limit count as not read.
fn take(
    asked: &Located,
    results: impl Iterator<Item = Result<Option<partition::Found>, Error>>,
    bytes: &mut usize,
) -> Result<(Found, Units), Error> {
    let (mut found, mut units) = (Found::default(), Units::ZERO);
    for (at, result) in results.enumerate() {
        match result {
            Ok(Some(item)) if *bytes + item.item.len() > GET_BYTES_MAX => found.unread.push(at),
            Ok(item) => {
                units += read_units(item.as_ref().map_or(0, |item| item.bytes), asked.consistent);
                if let Some(item) = item {
                    *bytes += item.item.len();
                    found.items.push(item.item);
                }
            }
            Err(error) if error.is_unavailable() => found.unread.push(at),
            Err(error) => return Err(error),
        }
    }
    Ok((found, units))
}
