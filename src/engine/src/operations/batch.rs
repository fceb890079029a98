//! Batches: many items in one call, each read or written independently.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use watertable_core::{
    expression::{Subject, ast::Projection, sharing::Leaves},
    model::{
        self, EncodedItem, Item,
        id::{CallId, TableId},
        limits::{BATCH_GET_ITEMS_MAX, BATCH_WRITE_ITEMS_MAX},
    },
    partition::{self, CallAttempt, ItemWriteOutput, ReturnImage, Units, Write, read_units, write_units},
};

use super::{
    capacity::{ConsumedCapacity, ReturnCapacity, Tally},
    invalid,
    items::admit,
    parameters::{self, Expressions, Parameters},
    target::Target,
};
use crate::{
    guard::{Guarded, Verb},
    node::{Error, Node, ReadTurn},
};

/// Bytes of items a batch of reads returns at most (AWS: 16 MB).
const GET_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Each read has its own copy of the projection. Those that are under way together have at most so many bytes of it.
const PROJECTION_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A batch that is likely to read more than this is *large*, and takes turns with others.
const LARGE_BYTES_MIN: usize = 1024 * 1024;
/// So many of its items are read first, to find that out. They cannot be large together.
const SAMPLE_ITEMS: usize = 2;

/// One write of a batch.
pub enum WriteRequest {
    /// Put this item.
    Put(EncodedItem),
    /// Delete the item with this key.
    Delete(Item),
}

/// The result of a batch of writes.
pub struct BatchWriteOutput {
    /// Whether each write was done, in the order of the request.
    pub done: Vec<bool>,
    /// Whether one of the others may have been done. Only a batch without the id of a call ends so.
    pub has_unknown: bool,
    pub consumed: Vec<ConsumedCapacity>,
}

/// Performs a batch of writes, each with the name of its table. Fails as a whole if all of them were unavailable. Also fails
/// if an item collection is full; its other writes may then be done.
///
/// `call` is the client's id for the call, if it sent one, and the number of the attempt. With it, the batch also fails if the
/// outcome of any write is unknown, or if one is unavailable that an earlier attempt may have done. Returned as unprocessed,
/// such a write would be sent again as a new one, and could overwrite later writes of others. The client can retry the whole
/// call safely, with the same id.
pub async fn write(
    caller: &Guarded,
    requests: Vec<(&str, WriteRequest)>,
    return_capacity: ReturnCapacity,
    call: Option<(CallId, u32)>,
) -> Result<BatchWriteOutput, Error> {
    check_writes(requests.len())?;
    for (_, request) in &requests {
        if let WriteRequest::Put(item) = request {
            item.validate()?; // DynamoDB checks this before it looks for the table
        }
    }
    let mut targets = BTreeMap::new();
    for (table, request) in &requests {
        let (verb, item) = match request {
            WriteRequest::Put(item) => (Verb::Put, Subject::Encoded(item.bytes())),
            WriteRequest::Delete(key) => (Verb::Delete, Subject::Item(key)),
        };
        if !targets.contains_key(table) {
            targets.insert(*table, Target::find(caller, verb, table).await?);
        }
        let no_expressions = Expressions::default();
        targets[table].authorize_write(caller, verb, item, &no_expressions, ReturnImage::Nothing, false)?;
    }
    let tables: Vec<&str> = requests.iter().map(|(table, _)| *table).collect();
    let writes = requests.into_iter().map(|(table, request)| match request {
        WriteRequest::Put(item) => targets[table].put(&item).map_err(|error| {
            let is_mismatch = matches!(error, model::Error::KeyMissing { .. } | model::Error::KeyType { .. });
            if is_mismatch { model::Error::KeyMismatch } else { error }
        }),
        WriteRequest::Delete(key) => targets[table].delete(&key),
    });
    let mut writes: Vec<Write> = writes.collect::<Result<_, _>>()?;
    for write in &mut writes {
        write.reports_size = return_capacity != ReturnCapacity::None;
        write.call = call.map(|(call, _)| CallAttempt::first(call.of_key(&write.key)));
    }
    let distinct: BTreeSet<&Bytes> = writes.iter().map(|write| &write.key).collect();
    if distinct.len() < writes.len() {
        return Err(invalid("Provided list of item keys contains duplicates"));
    }
    let results = write_all(caller.node(), writes, call).await?;
    if results.contains(&Err(Error::CollectionFull)) {
        return Err(Error::CollectionFull); // as unprocessed, the write would be sent again for ever
    }
    let done = results.iter().map(Result::is_ok).collect();
    let has_unknown = results.contains(&Err(Error::Unknown));
    let mut tally = Tally::default();
    for (table, result) in tables.iter().zip(results) {
        let cost = result.map(|result| (write_units(result.bytes), result.index_units));
        let (own, indexes) = cost.unwrap_or_default();
        tally.add(table, own, indexes);
    }
    let consumed = tally.report(return_capacity, None, |name| targets[name].table());
    Ok(BatchWriteOutput { done, has_unknown, consumed })
}

/// Marks a request whose earlier attempts are known to have done nothing. It counts as the first.
#[derive(Clone, Copy)]
pub struct FirstAttempt;

/// Returns a result for each write. With a `call`, those that have failed are certainly not done.
async fn write_all(
    node: &Node,
    writes: Vec<Write>,
    call: Option<(CallId, u32)>,
) -> Result<Vec<Result<ItemWriteOutput, Error>>, Error> {
    let may_have_run = call.is_some_and(|(_, attempt)| attempt > 1);
    let results = match may_have_run {
        true => Box::pin(node.write_many_despite_throttling(writes)).await,
        false => node.write_many(writes).await,
    };
    check_available(&results)?;
    let may_be_done = |error: &Error| *error == Error::Unknown || (may_have_run && error.is_unavailable());
    if call.is_some() && results.iter().any(|result| result.as_ref().is_err_and(may_be_done)) {
        return Err(Error::Unknown);
    }
    Ok(results)
}

/// Checks the number of writes in a batch.
pub fn check_writes(count: usize) -> Result<(), Error> {
    let message = match count {
        0 => "The batch write request list for a table cannot be null or empty",
        1..=BATCH_WRITE_ITEMS_MAX => return Ok(()),
        _ => "Too many items requested for the BatchWriteItem call",
    };
    Err(invalid(message))
}

/// Checks the numbers of keys that a batch reads from each of its tables.
pub fn check_reads(mut counts: impl Iterator<Item = usize>) -> Result<(), Error> {
    let message = match counts.try_fold(0, |total, count| (count > 0).then_some(total + count)) {
        None | Some(0) => "The batch get request list for a table cannot be null or empty",
        Some(1..=BATCH_GET_ITEMS_MAX) => return Ok(()),
        Some(_) => "Too many items requested for the BatchGetItem call",
    };
    Err(invalid(message))
}

/// Fails with the first error if all results are unavailable. Otherwise the response lists what was not done.
fn check_available<T>(results: &[Result<T, Error>]) -> Result<(), Error> {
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
pub struct TableItems {
    pub items: Vec<Bytes>,
    pub unread: Vec<usize>,
}

/// The result of a batch of reads.
pub struct BatchGetOutput {
    /// One for each table, in the order of the request.
    pub found: Vec<TableItems>,
    pub consumed: Vec<ConsumedCapacity>,
    /// A large batch keeps its turn for as long as it holds its items.
    _turn: Option<ReadTurn>,
}

/// The reads of one table, with stored keys.
struct TableReads {
    id: TableId,
    table: String,
    keys: Vec<Bytes>,
    projection: Option<Projection>,
    consistent: bool,
}

/// Reads a batch of items.
pub async fn get(
    caller: &Guarded,
    mut requests: Vec<Keys>,
    return_capacity: ReturnCapacity,
) -> Result<BatchGetOutput, Error> {
    check_reads(requests.iter().map(|keys| keys.keys.len()))?;
    // DynamoDB reports this before it looks for the tables.
    let has_duplicates = |keys: &[Item]| keys.iter().enumerate().any(|(at, key)| keys[..at].contains(key));
    if requests.iter().any(|request| has_duplicates(&request.keys)) {
        return Err(invalid("Provided list of item keys contains duplicates"));
    }
    for keys in &requests {
        admit(caller, Verb::Get, &keys.table, None).await?;
    }
    let parsed = parameters::parse_all(requests.iter_mut().map(|keys| keys.parameters.take()), caller)?;
    let mut tables = BTreeSet::new();
    let mut table_reads = Vec::with_capacity(requests.len());
    for (Keys { table, keys, consistent, .. }, parsed) in requests.into_iter().zip(parsed) {
        let target = Target::find(caller, Verb::Get, &table).await?;
        let expressions = parsed.bind(target.schema())?;
        keys.iter().try_for_each(|key| target.authorize_get(caller, key, &expressions))?;
        target.check_read(&expressions)?;
        let keys = keys.iter().map(|key| target.stored_key(key)).collect::<Result<Vec<_>, _>>()?;
        if !tables.insert(table.clone()) {
            return Err(invalid("Provided list of item keys contains duplicates"));
        }
        table_reads.push(TableReads {
            id: target.id(),
            table,
            keys,
            projection: expressions.projection,
            consistent,
        });
    }
    let largest = table_reads.iter_mut().map(|table| table.projection.message_bytes()).max().unwrap_or(0);
    let reads: Vec<_> =
        table_reads.iter().flat_map(|table| table.keys.iter().map(move |key| (table, key))).collect();
    let (results, turn) = read_all(caller, &reads, (PROJECTION_BYTES_MAX / largest.max(1)).max(1)).await;
    check_available(&results)?;
    let mut results = results.into_iter();
    let mut output = BatchGetOutput { found: Vec::new(), consumed: Vec::new(), _turn: turn };
    let mut bytes = 0;
    for reads in &table_reads {
        let (found, units) = collect_results(reads, results.by_ref().take(reads.keys.len()), &mut bytes)?;
        output.found.push(found);
        output.consumed.extend(return_capacity.report(&reads.table, units, Vec::new()));
    }
    Ok(output)
}

type ReadResult = Result<Option<partition::ProjectedItem>, Error>;

/// Reads a sample, and then the other items, so many at once. Returns a result for each, and the turn of a large batch.
async fn read_all(
    caller: &Guarded,
    reads: &[(&TableReads, &Bytes)],
    at_once: usize,
) -> (Vec<ReadResult>, Option<ReadTurn>) {
    let (sample, others) = reads.split_at(SAMPLE_ITEMS.min(at_once).min(reads.len()));
    let mut results = read_together(caller, sample).await;
    if results.contains(&Err(Error::Overloaded)) {
        results.resize_with(reads.len(), || Err(Error::Overloaded));
        return (results, None);
    }
    let largest = results.iter().flatten().flatten().map(|item| item.bytes).max().unwrap_or(0);
    let mut turn = None;
    if let Some((table, _)) = others.first().filter(|_| largest * reads.len() > LARGE_BYTES_MIN) {
        match caller.node().admit_large_batch(table.id).await {
            Ok(granted) => turn = Some(granted),
            Err(error) => {
                results.resize_with(reads.len(), || Err(error.clone()));
                return (results, None);
            }
        }
    }
    for reads in others.chunks(at_once) {
        results.extend(read_together(caller, reads).await);
    }
    (results, turn)
}

async fn read_together(caller: &Guarded, reads: &[(&TableReads, &Bytes)]) -> Vec<ReadResult> {
    let reads = reads
        .iter()
        .map(|&(table, key)| caller.node().get(key.clone(), table.projection.clone(), table.consistent));
    futures::future::join_all(reads).await
}

/// Collects the results of the reads of one table. `bytes` is the size of the response so far; items that would exceed
/// its limit count as not read.
fn collect_results(
    reads: &TableReads,
    results: impl Iterator<Item = ReadResult>,
    bytes: &mut usize,
) -> Result<(TableItems, Units), Error> {
    let (mut found, mut units) = (TableItems::default(), Units::ZERO);
    for (at, result) in results.enumerate() {
        match result {
            Ok(Some(item)) if *bytes + item.item.len() > GET_BYTES_MAX => found.unread.push(at),
            Ok(item) => {
                units += read_units(item.as_ref().map_or(0, |item| item.bytes), reads.consistent);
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
