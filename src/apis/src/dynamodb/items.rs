//! Operations on items in the DynamoDB protocol: converts requests for `operations::items`, and results to JSON.

use std::collections::BTreeMap;

use bytes::Bytes;
use watertable_core::{
    expression::{self, MapFault, legacy},
    model::{self, AttributeName, Corrupt, EncodedItem, Item, SharedValue, codec, id::CallId, json::Object},
    partition::{ReturnImage, Units},
};
use watertable_engine::{
    guard::{Guarded, Verb},
    node::Error,
    operations::{
        batch,
        capacity::{ConsumedCapacity, ReturnCapacity},
        collections::{self, Collection},
        items::{self, WriteOptions, WriteOutput},
        parameters::{self, Parameters},
        query::{self, PageOptions, Selection},
        tables,
    },
};

use super::{
    json::{Attributes, Boolean, List, Map, Text, Value},
    requests::{
        AttributeValueUpdate, BatchGetItem, BatchWriteItem, Condition, DeleteItem, ExpectedAttributeValue,
        GetItem, KeysAndAttributes, PutItem, Query, Scan, UpdateItem, WriteRequest,
    },
    shape::{
        Shape, Shaped,
        constraints::{Select, WriteRequests},
        given,
        violations::{Violations, envelope, enveloped},
    },
};
use crate::aws::error::Fault;

pub(super) type Response = Result<Vec<u8>, Fault>;

/// Builds a response: one JSON object.
pub(super) fn respond(write: impl FnOnce(&mut Object<'_>) -> Result<(), Corrupt>) -> Response {
    let mut out = Vec::with_capacity(256);
    let mut object = Object::begin(&mut out);
    write(&mut object).map_err(|error| Error::internal("stored data does not decode", &error))?;
    object.end();
    Ok(out)
}

// ---- requests

pub(super) fn text(text: Option<Text>) -> Option<String> {
    text.map(|text| text.0)
}

pub(super) fn word<S: Shape<Value = Text>>(word: &Option<Shaped<S>>) -> &str {
    word.as_ref().map_or("", |word| &word.0.0)
}

pub(super) fn owned<S: Shape<Value = Text>>(word: Option<Shaped<S>>) -> Option<String> {
    word.map(|word| word.0.0)
}

pub(super) fn flag(flag: Option<Boolean>) -> bool {
    flag.is_some_and(|flag| flag.0)
}

pub(super) fn names(names: Option<Map<Text>>) -> Option<BTreeMap<String, String>> {
    names.map(|names| names.0.into_iter().map(|(name, text)| (name, text.0)).collect())
}

pub(super) fn values(values: Option<Map<Value>>) -> Result<Option<BTreeMap<String, SharedValue>>, Fault> {
    let each = |(name, value): (String, Value)| match value.0 {
        Ok(value) => Ok((name, value)),
        Err(error) if error.is_unreadable() => {
            let message = format!("ExpressionAttributeValues contains invalid value: {error} for key {name}");
            Err(Fault::Plain(message))
        }
        Err(model::Error::ItemTooLarge) => Err(Error::from(expression::Error::Map {
            map: expression::Map::Values,
            fault: MapFault::TooLarge,
        })
        .into()),
        Err(error) => Err(error.into()),
    };
    values.map(|values| values.0.into_iter().map(each).collect()).transpose()
}

fn list(list: Option<List<Value>>) -> Result<Option<Vec<SharedValue>>, model::Error> {
    list.map(|list| list.0.into_iter().map(|value| value.0).collect()).transpose()
}

fn attributes<S: Shape<Value = List<Text>>>(names: Option<Shaped<S>>) -> Option<Vec<String>> {
    names.map(|names| names.0.0.into_iter().map(|name| name.0).collect())
}

/// Converts legacy parameters that are given by attribute. An empty map counts as absent.
fn by_attribute<W, T>(
    map: Option<Map<W>>,
    read: impl Fn(W) -> Result<T, model::Error>,
) -> Result<Option<BTreeMap<AttributeName, T>>, model::Error> {
    let Some(map) = map.filter(|map| !map.0.is_empty()) else { return Ok(None) };
    let read = map.0.into_iter().map(|(name, wire)| Ok((AttributeName::parse(&name)?, read(wire)?)));
    read.collect::<Result<_, model::Error>>().map(Some)
}

fn expected(expected: ExpectedAttributeValue) -> Result<legacy::Expected, model::Error> {
    Ok(legacy::Expected {
        exists: expected.exists.map(|exists| exists.0),
        value: expected.value.map(|value| value.0).transpose()?,
        operator: owned(expected.operator),
        list: list(expected.list)?,
    })
}

fn filter(condition: Condition) -> Result<legacy::Filter, model::Error> {
    Ok(legacy::Filter { operator: owned(condition.operator), list: list(condition.list)? })
}

fn attribute_update(update: AttributeValueUpdate) -> Result<legacy::AttributeUpdate, model::Error> {
    let value = update.value.map(|value| value.0).transpose()?;
    Ok(legacy::AttributeUpdate { action: owned(update.action), value })
}

fn returns(word: &str) -> ReturnImage {
    match word {
        "ALL_OLD" => ReturnImage::AllOld,
        "ALL_NEW" => ReturnImage::AllNew,
        "UPDATED_OLD" => ReturnImage::UpdatedOld,
        "UPDATED_NEW" => ReturnImage::UpdatedNew,
        _ => ReturnImage::Nothing,
    }
}

pub(super) fn return_capacity(word: &str) -> ReturnCapacity {
    match word {
        "TOTAL" => ReturnCapacity::Total,
        "INDEXES" => ReturnCapacity::Indexes,
        _ => ReturnCapacity::None,
    }
}

fn selection(word: &str) -> Selection {
    match word {
        "ALL_ATTRIBUTES" => Selection::All,
        "ALL_PROJECTED_ATTRIBUTES" => Selection::AllProjected,
        "SPECIFIC_ATTRIBUTES" => Selection::Specific,
        "COUNT" => Selection::Count,
        _ => Selection::Default,
    }
}

/// The word for `Select`, if DynamoDB does not know it.
fn unknown(select: Option<Shaped<Select>>) -> Option<String> {
    owned(select).filter(|word| selection(word) == Selection::Default)
}

fn start_key(start: Option<Attributes>) -> Result<Option<Item>, Fault> {
    start.map(Attributes::key).transpose().map_err(|error| match error {
        error if error.is_unreadable() => {
            Fault::Plain(format!("The provided starting key is invalid: {error}"))
        }
        error => error.into(),
    })
}

/// Converts a number whose shape limits its range.
pub(super) fn small<S: Shape<Value = super::json::Integer>>(number: &Option<Shaped<S>>) -> Option<u32> {
    number.as_ref().map(|number| u32::try_from(number.0.0).unwrap_or(u32::MAX))
}

// ---- responses

fn consumed_out(consumed: &ConsumedCapacity, object: &mut Object<'_>) -> Result<(), Corrupt> {
    let units_out = |object: &mut Object<'_>, units: Units| {
        object.double("CapacityUnits", units.as_f64());
        if let Some(is_write) = consumed.is_write {
            let member = if is_write { "WriteCapacityUnits" } else { "ReadCapacityUnits" };
            object.double(member, units.as_f64());
        }
        Ok(())
    };
    object.text("TableName", &consumed.table);
    units_out(object, consumed.units)?;
    let Some((own, indexes)) = &consumed.parts else { return Ok(()) };
    object.object("Table", |object| units_out(object, *own))?;
    for (member, is_local) in [("LocalSecondaryIndexes", true), ("GlobalSecondaryIndexes", false)] {
        let of_kind: Vec<_> = indexes.iter().filter(|it| it.is_local == is_local).collect();
        if !of_kind.is_empty() {
            object.object(member, |object| {
                let mut each = of_kind.into_iter();
                each.try_for_each(|it| object.object(&it.index, |object| units_out(object, it.units)))
            })?;
        }
    }
    Ok(())
}

pub(super) fn one_consumed(
    consumed: Option<&ConsumedCapacity>,
    object: &mut Object<'_>,
) -> Result<(), Corrupt> {
    let Some(consumed) = consumed else { return Ok(()) };
    object.object("ConsumedCapacity", |object| consumed_out(consumed, object))
}

pub(super) fn all_consumed(consumed: &[ConsumedCapacity], object: &mut Object<'_>) -> Result<(), Corrupt> {
    if consumed.is_empty() {
        return Ok(());
    }
    object.objects("ConsumedCapacity", consumed, |object, consumed| consumed_out(consumed, object))
}

/// The capacity consumed in each table.
pub(super) fn summed(all: Vec<ConsumedCapacity>) -> Vec<ConsumedCapacity> {
    let mut sums: BTreeMap<String, ConsumedCapacity> = BTreeMap::new();
    for consumed in all {
        match sums.get_mut(&consumed.table) {
            Some(sum) => sum.add(consumed),
            None => drop(sums.insert(consumed.table.clone(), consumed)),
        }
    }
    sums.into_values().collect()
}

pub(super) fn collections_out(
    collections: &BTreeMap<impl AsRef<str>, Vec<Collection>>,
    object: &mut Object<'_>,
) -> Result<(), Corrupt> {
    if collections.is_empty() {
        return Ok(());
    }
    object.object("ItemCollectionMetrics", |object| {
        collections.iter().try_for_each(|(table, each)| {
            object.objects(table.as_ref(), each, |object, collection| collection_out(collection, object))
        })
    })
}

fn collection_out(collection: &Collection, object: &mut Object<'_>) -> Result<(), Corrupt> {
    object.item("ItemCollectionKey", &collection.key)?;
    let size = format!("[{}.0,{}.0]", collection.gigabytes_max - 1, collection.gigabytes_max);
    object.raw("SizeEstimateRangeGB", |out| out.extend_from_slice(size.as_bytes()));
    Ok(())
}

/// `item`: the item that was written, or its key, encoded, if the client asks for the size of its collection.
async fn written_out(caller: &Guarded, table: &str, written: WriteOutput, item: Option<Bytes>) -> Response {
    let collections =
        collections::of_written(caller, item.map(|item| (table, item)).into_iter().collect()).await;
    respond(|object| {
        if let Some(attributes) = &written.attributes {
            object.item("Attributes", attributes)?;
        }
        one_consumed(written.consumed.as_ref(), object)?;
        let Some(collection) = collections.values().flatten().next() else { return Ok(()) };
        object.object("ItemCollectionMetrics", |object| collection_out(collection, object))
    })
}

/// The options of a write. `$parameter`: parameters that only one operation has.
macro_rules! write_options {
    ($caller:ident, $request:ident, $call:ident $(, $parameter:ident: $value:expr)*) => {{
        let parameters = Parameters {
            condition: text($request.condition),
            names: names($request.names),
            values: values($request.values)?,
            expected: by_attribute($request.expected, expected)?,
            conditional_operator: owned($request.operator),
            $($parameter: $value,)*
            ..Parameters::default()
        };
        WriteOptions {
            parsed: parameters::parse(parameters.given(), $caller)?,
            returns: returns(word(&$request.returns)),
            shows_rejected: word(&$request.shows_rejected) == "ALL_OLD",
            return_capacity: return_capacity(word(&$request.return_capacity)),
            call: $call,
        }
    }};
}

// ---- the operations

/// Reads a write of one item. Its faults come in an envelope: they can be found without the table.
fn read<T>(write: impl FnOnce() -> Result<T, Fault>) -> Result<T, Fault> {
    write().map_err(enveloped)
}

pub(super) async fn put(caller: &Guarded, request: PutItem, call: Option<CallId>) -> Response {
    let table = given(request.table_name).0.0;
    items::admit(caller, Verb::Put, &table, None).await?;
    let (item, options) =
        read(|| Ok((given(request.item).0?, write_options!(caller, request, call).old_or_nothing()?)))?;
    let shown = (word(&request.metrics) == "SIZE").then(|| item.bytes().clone());
    let written = items::put(caller, &table, &item, options).await?;
    written_out(caller, &table, written, shown).await
}

pub(super) async fn delete(caller: &Guarded, request: DeleteItem, call: Option<CallId>) -> Response {
    let table = given(request.table_name).0.0;
    items::admit(caller, Verb::Delete, &table, None).await?;
    let (key, options) =
        read(|| Ok((given(request.key).key()?, write_options!(caller, request, call).old_or_nothing()?)))?;
    let written = items::delete(caller, &table, &key, options).await?;
    written_out(caller, &table, written, (word(&request.metrics) == "SIZE").then(|| codec::encoded(&key)))
        .await
}

pub(super) async fn update(caller: &Guarded, request: UpdateItem, call: Option<CallId>) -> Response {
    let table = given(request.table_name).0.0;
    items::admit(caller, Verb::Update, &table, None).await?;
    let (key, options) = read(|| {
        let key = given(request.key).key()?;
        let options = write_options!(
            caller,
            request,
            call,
            update: text(request.update),
            attribute_updates: by_attribute(request.updates, attribute_update)?
        );
        Ok((key, options))
    })?;
    let written = items::update(caller, &table, &key, options).await?;
    written_out(caller, &table, written, (word(&request.metrics) == "SIZE").then(|| codec::encoded(&key)))
        .await
}

pub(super) async fn get(caller: &Guarded, request: GetItem) -> Response {
    let (table, key) = (given(request.table_name).0.0, given(request.key).key()?);
    let parameters = Parameters {
        projection: text(request.projection),
        names: names(request.names),
        attributes_to_get: attributes(request.attributes),
        ..Parameters::default()
    }
    .given();
    let return_capacity = return_capacity(word(&request.return_capacity));
    let output =
        items::get(caller, &table, &key, flag(request.consistent), parameters, return_capacity).await?;
    respond(|object| {
        if let Some(item) = &output.item {
            object.item("Item", item)?;
        }
        one_consumed(output.consumed.as_ref(), object)
    })
}

/// A write of a batch, kept so that it can be returned as unprocessed: the encoded item or key.
enum UnprocessedWrite {
    Put(Bytes),
    Delete(Bytes),
}

fn write_request(request: WriteRequest) -> Result<(batch::WriteRequest, UnprocessedWrite), Fault> {
    match (request.put, request.delete) {
        (Some(put), None) => {
            let item = given(put.item).0?;
            Ok((batch::WriteRequest::Put(item.clone()), UnprocessedWrite::Put(item.bytes().clone())))
        }
        (None, Some(delete)) => {
            let key = given(delete.key).0?;
            Ok((batch::WriteRequest::Delete(key.key()), UnprocessedWrite::Delete(key.bytes().clone())))
        }
        (Some(_), Some(_)) => Err(model::Error::ValueAmbiguous.into()),
        (None, None) => Err(model::Error::ValueEmpty.into()),
    }
}

/// BatchWriteItem still has DynamoDB's older texts for invalid values.
fn in_older_words(fault: Fault) -> Fault {
    if let Fault::Value(error) = fault { Fault::Plain(error.older_text()) } else { fault }
}

fn invalid_map(shown: &str, demand: &str) -> String {
    format!("Value '{shown}' at 'requestItems' failed to satisfy constraint: {demand}")
}

fn refuse(violations: &[String]) -> Result<(), Fault> {
    envelope(violations).map_or(Ok(()), |message| Err(Fault::Plain(message)))
}

/// Checks the names of a batch's tables, and reports them with its unknown `words`. `shown`: the batch, as the message shows it.
fn check_tables(
    names: &[String],
    mut words: Vec<String>,
    shown: impl FnOnce() -> Result<String, Fault>,
) -> Result<(), Fault> {
    if names.iter().any(|name| tables::parse_name(name).is_err()) {
        let demand = "Map keys must satisfy constraint: [Member must have length less than or equal to 255, Member must \
                      have length greater than or equal to 3, Member must satisfy regular expression pattern: \
                      [a-zA-Z0-9_.-]+]";
        words.insert(0, invalid_map(&shown()?, demand));
    }
    refuse(&words)
}

/// A write of a batch as messages show it: in the words of the Java behind the service, without the values.
fn write_shown(request: &WriteRequest) -> String {
    const ATTRIBUTES_SHOWN_MAX: usize = 100;
    let names = |item: &Option<Attributes>| {
        let item = item.as_ref().and_then(|item| item.0.as_ref().ok());
        let names = item.into_iter().flat_map(EncodedItem::attributes).take(ATTRIBUTES_SHOWN_MAX);
        let names = names.map(|(name, kind)| format!("{name}=AttributeValue({kind})"));
        names.collect::<Vec<_>>().join(", ")
    };
    match (&request.put, &request.delete) {
        (Some(put), _) => format!("WriteRequest(putRequest=PutRequest(item={{{}}}))", names(&put.item)),
        (None, Some(delete)) => {
            format!("WriteRequest(deleteRequest=DeleteRequest(key={{{}}}))", names(&delete.key))
        }
        (None, None) => "WriteRequest()".to_owned(),
    }
}

pub(super) async fn write_batch(
    caller: &Guarded,
    request: BatchWriteItem,
    call: Option<(CallId, u32)>,
) -> Response {
    let words = Violations::words_of_batch(&request);
    let tables = given(request.items).0.0;
    let shows_collections = word(&request.metrics) == "SIZE";
    let (mut requested, mut unprocessed, mut shown) = (Vec::new(), Vec::new(), Vec::new());
    let names: Vec<String> = tables.keys().cloned().collect();
    refuse(&words)?; // unlike in a batch of reads, they are told alone
    check_tables(&names, Vec::new(), || {
        let requests =
            |requests: &Shaped<WriteRequests>| requests.0.0.iter().map(write_shown).collect::<Vec<_>>();
        let tables = tables.iter().map(|(table, all)| format!("{table}=[{}]", requests(all).join(", ")));
        Ok(format!("{{{}}}", tables.collect::<Vec<_>>().join(", ")))
    })?;
    for (table, requests) in tables.into_values().enumerate() {
        if requests.0.0.is_empty() {
            refuse(&[invalid_map(
                &format!("{{{}=[]}}", names[table]),
                "Map value must satisfy constraint: [Member must have length less than or equal to 25, Member must \
                 have length greater than or equal to 1]",
            )])?;
        }
        for request in requests.0.0 {
            let (write, repeat) = write_request(request).map_err(in_older_words)?;
            if shows_collections {
                let (UnprocessedWrite::Put(item) | UnprocessedWrite::Delete(item)) = &repeat;
                shown.push((names[table].as_str(), item.clone()));
            }
            requested.push((names[table].as_str(), write));
            unprocessed.push((names[table].as_str(), repeat));
        }
    }
    let written =
        batch::write(caller, requested, return_capacity(word(&request.return_capacity)), call).await?;
    if written.has_unknown {
        return Err(Error::Unknown.into()); // unprocessed items are those that were not written
    }
    let shown = shown.into_iter().zip(&written.done).filter(|(_, done)| **done).map(|(item, _)| item);
    let collections = collections::of_written(caller, shown.collect()).await;
    let mut undone: BTreeMap<&str, Vec<UnprocessedWrite>> = BTreeMap::new();
    for ((table, repeat), _) in unprocessed.into_iter().zip(&written.done).filter(|(_, done)| !**done) {
        undone.entry(table).or_default().push(repeat);
    }
    respond(|object| {
        object.object("UnprocessedItems", |object| {
            undone.iter().try_for_each(|(table, repeats)| {
                object.objects(table, repeats, |object, repeat| match repeat {
                    UnprocessedWrite::Put(item) => {
                        object.object("PutRequest", |object| object.item("Item", item))
                    }
                    UnprocessedWrite::Delete(key) => {
                        object.object("DeleteRequest", |object| object.item("Key", key))
                    }
                })
            })
        })?;
        collections_out(&collections, object)?;
        all_consumed(&written.consumed, object)
    })
}

/// The keys requested of one table, kept so that they can be returned as unprocessed.
struct UnprocessedKeys {
    table: String,
    keys: Vec<Bytes>,
    attributes: Option<Vec<String>>,
    consistent: Option<bool>,
    projection: Option<String>,
    names: Option<BTreeMap<String, String>>,
}

fn keys_request(
    table: String,
    requested: KeysAndAttributes,
) -> Result<(batch::Keys, UnprocessedKeys), Fault> {
    let keys: Vec<EncodedItem> =
        given(requested.keys).0.0.into_iter().map(|key: Attributes| key.0).collect::<Result<_, _>>()?;
    let unprocessed = UnprocessedKeys {
        table: table.clone(),
        keys: keys.iter().map(|key| key.bytes().clone()).collect(),
        attributes: attributes(requested.attributes),
        consistent: requested.consistent.map(|flag| flag.0),
        projection: text(requested.projection),
        names: names(requested.names),
    };
    let parameters = Parameters {
        projection: unprocessed.projection.clone(),
        names: unprocessed.names.clone(),
        attributes_to_get: unprocessed.attributes.clone(),
        ..Parameters::default()
    }
    .given();
    let consistent = unprocessed.consistent.unwrap_or(false);
    let keys = keys.iter().map(EncodedItem::key).collect();
    Ok((batch::Keys { table, keys, consistent, parameters }, unprocessed))
}

impl UnprocessedKeys {
    /// Writes the keys that were not read.
    fn out(&self, unread: &[usize], object: &mut Object<'_>) -> Result<(), Corrupt> {
        object.items("Keys", unread.iter().map(|at| &self.keys[*at]))?;
        if let Some(names) = &self.attributes {
            object.texts("AttributesToGet", names.iter().map(String::as_str));
        }
        if let Some(consistent) = self.consistent {
            object.boolean("ConsistentRead", consistent);
        }
        if let Some(projection) = &self.projection {
            object.text("ProjectionExpression", projection);
        }
        let Some(names) = &self.names else { return Ok(()) };
        object.object("ExpressionAttributeNames", |object| {
            names.iter().for_each(|(name, text)| object.text(name, text));
            Ok(())
        })
    }
}

/// The JSON of so many bytes of items is written on another thread.
const HEAVY_BATCH_BYTES_MIN: usize = 512 * 1024;

pub(super) async fn get_batch(caller: &Guarded, request: BatchGetItem) -> Response {
    let words = Violations::words_of_batch(&request);
    let (mut requested, mut unprocessed) = (Vec::new(), Vec::new());
    for (table, keys) in given(request.items).0.0 {
        let (keys, repeat) = keys_request(table, keys)?;
        requested.push(keys);
        unprocessed.push(repeat);
    }
    let names: Vec<String> = unprocessed.iter().map(|keys: &UnprocessedKeys| keys.table.clone()).collect();
    check_tables(&names, words, || {
        let shown = respond(|object| {
            unprocessed.iter().try_for_each(|keys| {
                let all: Vec<usize> = (0..keys.keys.len()).collect();
                object.object(&keys.table, |object| keys.out(&all, object))
            })
        })?;
        Ok(String::from_utf8_lossy(&shown).into_owned())
    })?;
    let output = batch::get(caller, requested, return_capacity(word(&request.return_capacity))).await?;
    let bytes: usize = output.found.iter().flat_map(|found| &found.items).map(|item| item.len()).sum();
    if bytes < HEAVY_BATCH_BYTES_MIN {
        return found_out(&unprocessed, &output);
    }
    caller.aside(async move { found_out(&unprocessed, &output) }).await?
}

fn found_out(unprocessed: &[UnprocessedKeys], output: &batch::BatchGetOutput) -> Response {
    let found: Vec<_> = unprocessed.iter().zip(&output.found).collect();
    respond(|object| {
        object.object("Responses", |object| {
            found.iter().try_for_each(|(keys, found)| object.items(&keys.table, &found.items))
        })?;
        object.object("UnprocessedKeys", |object| {
            let mut unread = found.iter().filter(|(_, found)| !found.unread.is_empty());
            unread.try_for_each(|(keys, found)| {
                object.object(&keys.table, |object| keys.out(&found.unread, object))
            })
        })?;
        all_consumed(&output.consumed, object)
    })
}

/// The options of a query or scan. `$parameter`: parameters that only one operation has.
macro_rules! page_options {
    ($request:ident $(, $parameter:ident: $value:expr)*) => {
        PageOptions {
            parameters: Parameters {
                filter: text($request.filter),
                projection: text($request.projection),
                names: names($request.names),
                values: values($request.values)?,
                conditional_operator: owned($request.operator),
                attributes_to_get: attributes($request.attributes),
                $($parameter: $value,)*
                ..Parameters::default()
            }
            .given(),
            index: owned($request.index),
            limit: small(&$request.limit),
            start: start_key($request.start)?,
            consistent: flag($request.consistent),
            selection: selection(word(&$request.select)),
            unknown_select: unknown($request.select),
            return_capacity: return_capacity(word(&$request.return_capacity)),
            ..PageOptions::default()
        }
    };
}

fn page_out(page: &query::PageOutput, counts_only: bool) -> Response {
    respond(|object| {
        if !counts_only {
            object.items("Items", &page.items)?;
        }
        object.unsigned("Count", page.count as u64);
        object.unsigned("ScannedCount", page.scanned as u64);
        if let Some(key) = &page.last_key {
            object.item("LastEvaluatedKey", &codec::encoded(key))?;
        }
        one_consumed(page.consumed.as_ref(), object)
    })
}

pub(super) async fn query(caller: &Guarded, request: Query) -> Response {
    let table = given(request.table_name).0.0;
    let forward = request.forward.is_none_or(|forward| forward.0);
    let options = page_options!(
        request,
        key_condition: text(request.key_condition),
        key_conditions: by_attribute(request.key_conditions, filter)?,
        query_filter: by_attribute(request.query_filter, filter)?
    );
    let counts_only = options.selection == Selection::Count;
    page_out(&query::query(caller, &table, forward, options).await?, counts_only)
}

pub(super) async fn scan(caller: &Guarded, request: Scan) -> Response {
    let table = given(request.table_name).0.0;
    let (segment, total) = (small(&request.segment), small(&request.segments));
    let options = page_options!(request, scan_filter: by_attribute(request.scan_filter, filter)?);
    let counts_only = options.selection == Selection::Count;
    page_out(&query::scan(caller, &table, segment, total, options).await?, counts_only)
}
