//! `watertable.v1.Items`: converts between proto and model, with one function per operation.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, HeaderValue};
use bytes::Bytes;
use tonic::Request;
use watertable_core::{
    expression::{self, MapFault, legacy},
    model::{self, AttributeName, EncodedItem, SharedValue, id::CallId, limits::REQUEST_ENCODED_BYTES_MAX},
    partition::ReturnImage,
};
use watertable_engine::{
    guard::{Guarded, Verb},
    node::Error,
    operations::{
        batch,
        capacity::{ConsumedCapacity, IndexUnits, ReturnCapacity},
        items::{self, WriteOptions, WriteOutput},
        parameters::{self, Parameters},
        query::{self, PageOptions, Selection},
    },
};
use watertable_wire::rpc::{
    item::{Item, shared_from_wire},
    wire::v1::{self, items_server},
};

use super::services::unary_service;
use super::{bundles, vectors};

// ---- what comes in

fn item_in(item: Option<Item>, what: &str) -> Result<Item, Error> {
    item.ok_or_else(|| Error::Invalid(format!("{what} is missing")))
}

pub(super) fn key_in(key: Option<Item>) -> Result<model::Item, Error> {
    Ok(item_in(key, "key")?.encoded()?.key())
}

fn start_in(key: Option<Item>) -> Result<Option<model::Item>, Error> {
    Ok(key.map(|key| key.encoded()).transpose()?.map(|key| key.key()))
}

/// Reads the items of one request.
#[derive(Default)]
pub(super) struct Items {
    /// Of those so far, as stored.
    bytes: usize,
}

impl Items {
    pub(crate) fn read(&mut self, item: &Item) -> Result<EncodedItem, Error> {
        let item = item.encoded()?;
        self.bytes += item.bytes().len();
        if self.bytes > REQUEST_ENCODED_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "the items take more than {REQUEST_ENCODED_BYTES_MAX} bytes with their numbers written out: send them in \
                 several requests"
            )));
        }
        Ok(item)
    }
}

/// An empty map or list counts as absent.
pub(super) fn given<T: Default + PartialEq>(map: T) -> Option<T> {
    (map != T::default()).then_some(map)
}

pub(super) fn values_in(
    values: BTreeMap<String, v1::AttributeValue>,
) -> Result<Option<BTreeMap<String, SharedValue>>, Error> {
    let decoded = values.into_iter().map(|(key, value)| match shared_from_wire(&value) {
        Ok(value) => Ok((key, value)),
        Err(source) => {
            let map = expression::Map::Values;
            Err(expression::Error::Map { map, fault: MapFault::Value { key, source } }.into())
        }
    });
    Ok(given(decoded.collect::<Result<_, Error>>()?))
}

fn list_in(values: &[v1::AttributeValue]) -> Result<Option<Vec<SharedValue>>, Error> {
    Ok(given(values.iter().map(shared_from_wire).collect::<Result<Vec<_>, _>>()?))
}

/// Decodes a legacy parameter that has one value per attribute; `None` if it is empty.
fn by_attribute<W, T>(
    wire: BTreeMap<String, W>,
    read: impl Fn(W) -> Result<T, Error>,
) -> Result<Option<BTreeMap<AttributeName, T>>, Error> {
    if wire.is_empty() {
        return Ok(None);
    }
    let read = wire.into_iter().map(|(name, wire)| Ok((AttributeName::parse(&name)?, read(wire)?)));
    read.collect::<Result<_, Error>>().map(Some)
}

fn expected_in(expected: v1::ExpectedAttributeValue) -> Result<legacy::Expected, Error> {
    Ok(legacy::Expected {
        exists: expected.exists,
        value: expected.value.as_ref().map(shared_from_wire).transpose()?,
        operator: expected.comparison_operator,
        list: list_in(&expected.attribute_value_list)?,
    })
}

fn filter_in(condition: v1::Condition) -> Result<legacy::Filter, Error> {
    let list = list_in(&condition.attribute_value_list)?;
    Ok(legacy::Filter { operator: condition.comparison_operator, list })
}

fn attribute_update_in(update: v1::AttributeValueUpdate) -> Result<legacy::AttributeUpdate, Error> {
    let value = update.value.as_ref().map(shared_from_wire).transpose()?;
    Ok(legacy::AttributeUpdate { action: update.action, value })
}

fn returns_in(returns: i32) -> Result<ReturnImage, Error> {
    match v1::ReturnValues::try_from(returns) {
        Ok(v1::ReturnValues::Unspecified) => Ok(ReturnImage::Nothing),
        Ok(v1::ReturnValues::AllOld) => Ok(ReturnImage::AllOld),
        Ok(v1::ReturnValues::AllNew) => Ok(ReturnImage::AllNew),
        Ok(v1::ReturnValues::UpdatedOld) => Ok(ReturnImage::UpdatedOld),
        Ok(v1::ReturnValues::UpdatedNew) => Ok(ReturnImage::UpdatedNew),
        Err(_) => Err(Error::Invalid(format!("return_values has no value {returns}"))),
    }
}

pub(super) fn shows_rejected_in(returns: i32) -> Result<bool, Error> {
    match v1::ReturnValues::try_from(returns) {
        Ok(v1::ReturnValues::Unspecified) => Ok(false),
        Ok(v1::ReturnValues::AllOld) => Ok(true),
        Ok(other) => Err(Error::Invalid(format!(
            "1 validation error detected: Value '{}' at 'returnValuesOnConditionCheckFailure' failed to satisfy \
             constraint: Member must satisfy enum value set: [ALL_OLD, NONE]",
            other.as_str_name().trim_start_matches("RETURN_VALUES_")
        ))),
        Err(_) => {
            Err(Error::Invalid(format!("return_values_on_condition_check_failure has no value {returns}")))
        }
    }
}

pub(super) fn capacity_in(return_capacity: i32) -> Result<ReturnCapacity, Error> {
    match v1::ReturnConsumedCapacity::try_from(return_capacity) {
        Ok(v1::ReturnConsumedCapacity::Unspecified) => Ok(ReturnCapacity::None),
        Ok(v1::ReturnConsumedCapacity::Total) => Ok(ReturnCapacity::Total),
        Ok(v1::ReturnConsumedCapacity::Indexes) => Ok(ReturnCapacity::Indexes),
        Err(_) => Err(Error::Invalid(format!("return_consumed_capacity has no value {return_capacity}"))),
    }
}

fn selection_in(select: i32) -> Result<Selection, Error> {
    match v1::Select::try_from(select) {
        Ok(v1::Select::Unspecified) => Ok(Selection::Default),
        Ok(v1::Select::AllAttributes) => Ok(Selection::All),
        Ok(v1::Select::AllProjectedAttributes) => Ok(Selection::AllProjected),
        Ok(v1::Select::SpecificAttributes) => Ok(Selection::Specific),
        Ok(v1::Select::Count) => Ok(Selection::Count),
        Err(_) => Err(Error::Invalid(format!("select has no value {select}"))),
    }
}

// ---- what goes out

pub(super) fn items_out(items: Vec<Bytes>) -> Vec<Item> {
    items.into_iter().map(Item::from_encoded).collect()
}

pub(super) fn consumed_out(consumed: ConsumedCapacity) -> v1::ConsumedCapacity {
    let mut wire = v1::ConsumedCapacity {
        table_name: consumed.table,
        capacity_units: consumed.units.as_f64(),
        ..v1::ConsumedCapacity::default()
    };
    if let Some((own, indexes)) = consumed.parts {
        wire.table_capacity_units = Some(own.as_f64());
        for IndexUnits { index, is_local, units } in indexes {
            let parts = match is_local {
                true => &mut wire.local_index_capacity_units,
                false => &mut wire.global_index_capacity_units,
            };
            parts.insert(index, units.as_f64());
        }
    }
    wire
}

pub(super) fn all_consumed_out(consumed: Vec<ConsumedCapacity>) -> Vec<v1::ConsumedCapacity> {
    consumed.into_iter().map(consumed_out).collect()
}

/// A failed condition becomes part of the response, not an error, if the client asked for the item.
fn or_failed(
    written: Result<WriteOutput, Error>,
    shows_rejected: bool,
) -> Result<(WriteOutput, Option<v1::ConditionFailed>), Error> {
    match written {
        Err(Error::ConditionFailed { item }) if shows_rejected => {
            let failed = v1::ConditionFailed { item: item.map(Item::from_encoded) };
            Ok((WriteOutput { attributes: None, consumed: None }, Some(failed)))
        }
        written => written.map(|written| (written, None)),
    }
}

macro_rules! written_out {
    ($response:ident, $written:expr, $shows:expr) => {{
        let (WriteOutput { attributes, consumed }, condition_failed) = or_failed($written, $shows)?;
        Ok(v1::$response {
            attributes: attributes.map(Item::from_encoded),
            consumed_capacity: consumed.map(consumed_out),
            condition_failed,
        })
    }};
}

// ---- shared by requests of one kind, whose messages are different types

/// The options of a write; each `$parameter` is one that only its operation has.
macro_rules! write_options {
    ($caller:expr, $request:ident, $call:ident $(, $parameter:ident: $value:expr)*) => {{
        let parameters = Parameters {
            condition: $request.condition_expression,
            names: given($request.expression_attribute_names),
            values: values_in($request.expression_attribute_values)?,
            expected: by_attribute($request.expected, expected_in)?,
            conditional_operator: $request.conditional_operator,
            $($parameter: $value,)*
            ..Parameters::default()
        };
        WriteOptions {
            parsed: parameters::parse(parameters.given(), $caller)?,
            returns: returns_in($request.return_values)?,
            shows_rejected: shows_rejected_in($request.return_values_on_condition_check_failure)?,
            return_capacity: capacity_in($request.return_consumed_capacity)?,
            call: $call,
        }
    }};
}

/// The options of a query or a scan; each `$parameter` is one that only its operation has.
macro_rules! page_options {
    ($request:ident, $($parameter:ident: $value:expr),*) => {
        PageOptions {
            parameters: Parameters {
                filter: $request.filter_expression,
                projection: $request.projection_expression,
                names: given($request.expression_attribute_names),
                values: values_in($request.expression_attribute_values)?,
                conditional_operator: $request.conditional_operator,
                attributes_to_get: given($request.attributes_to_get),
                $($parameter: $value,)*
                ..Parameters::default()
            }
            .given(),
            index: $request.index_name,
            limit: $request.limit,
            start: start_in($request.exclusive_start_key)?,
            consistent: $request.consistent_read,
            selection: selection_in($request.select)?,
            unknown_select: None,
            return_capacity: capacity_in($request.return_consumed_capacity)?,
            ..PageOptions::default()
        }
    };
}

macro_rules! page_out {
    ($response:ident, $page:expr) => {{
        let page: query::PageOutput = $page;
        v1::$response {
            items: items_out(page.items),
            count: u32::try_from(page.count).unwrap_or(u32::MAX),
            scanned_count: u32::try_from(page.scanned).unwrap_or(u32::MAX),
            last_evaluated_key: page.last_key.as_ref().map(Item::encode),
            consumed_capacity: page.consumed.map(consumed_out),
        }
    }};
}

// ---- the operations

/// The request metadata in which a client sends its id for the call, the same in every attempt.
const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// The request metadata in which a client numbers the attempts of a call, from 1.
const ATTEMPT: &str = "attempt";

/// The client's id for a call, if it sent one.
pub(super) fn call_id<T>(request: &Request<T>) -> Option<CallId> {
    let key = request.metadata().get(IDEMPOTENCY_KEY)?;
    Some(request.extensions().get::<Guarded>()?.scope_call_id(CallId::of(key.as_encoded_bytes(), &[])))
}

/// The client's id for a call, and the number of this attempt, from 1.
pub(super) fn call_attempt<T>(request: &Request<T>) -> Option<(CallId, u32)> {
    let (_, number) = named_attempt(request.metadata().as_ref())?;
    let is_first = request.extensions().get::<batch::FirstAttempt>().is_some();
    Some((call_id(request)?, if is_first { 1 } else { number }))
}

/// The client's name for a call, and its number of this attempt.
pub(crate) fn named_attempt(headers: &HeaderMap) -> Option<(&HeaderValue, u32)> {
    let number = headers.get(ATTEMPT).and_then(|number| number.to_str().ok()?.parse().ok());
    Some((headers.get(IDEMPOTENCY_KEY)?, number.unwrap_or(1)))
}

pub(super) async fn put(
    caller: &Guarded,
    call: Option<CallId>,
    request: v1::PutItemRequest,
) -> Result<v1::PutItemResponse, Error> {
    items::admit(caller, Verb::Put, &request.table_name, None).await?;
    let options = write_options!(caller, request, call).old_or_nothing()?;
    let shows_rejected = options.shows_rejected;
    let item = item_in(request.item, "item")?.encoded()?;
    let written = items::put(caller, &request.table_name, &item, options).await;
    written_out!(PutItemResponse, written, shows_rejected)
}

pub(super) async fn get(caller: &Guarded, request: v1::GetItemRequest) -> Result<v1::GetItemResponse, Error> {
    let parameters = Parameters {
        projection: request.projection_expression,
        names: given(request.expression_attribute_names),
        attributes_to_get: given(request.attributes_to_get),
        ..Parameters::default()
    }
    .given();
    let (key, table) = (key_in(request.key)?, &request.table_name);
    let return_capacity = capacity_in(request.return_consumed_capacity)?;
    let output =
        items::get(caller, table, &key, request.consistent_read, parameters, return_capacity).await?;
    Ok(v1::GetItemResponse {
        item: output.item.map(Item::from_encoded),
        consumed_capacity: output.consumed.map(consumed_out),
    })
}

pub(super) async fn update(
    caller: &Guarded,
    call: Option<CallId>,
    request: v1::UpdateItemRequest,
) -> Result<v1::UpdateItemResponse, Error> {
    items::admit(caller, Verb::Update, &request.table_name, None).await?;
    let options = write_options!(
        caller,
        request,
        call,
        update: request.update_expression,
        attribute_updates: by_attribute(request.attribute_updates, attribute_update_in)?
    );
    let shows_rejected = options.shows_rejected;
    let written = items::update(caller, &request.table_name, &key_in(request.key)?, options).await;
    written_out!(UpdateItemResponse, written, shows_rejected)
}

pub(super) async fn delete(
    caller: &Guarded,
    call: Option<CallId>,
    request: v1::DeleteItemRequest,
) -> Result<v1::DeleteItemResponse, Error> {
    items::admit(caller, Verb::Delete, &request.table_name, None).await?;
    let options = write_options!(caller, request, call).old_or_nothing()?;
    let shows_rejected = options.shows_rejected;
    let written = items::delete(caller, &request.table_name, &key_in(request.key)?, options).await;
    written_out!(DeleteItemResponse, written, shows_rejected)
}

async fn write_batch(
    caller: &Guarded,
    call: Option<(CallId, u32)>,
    request: v1::BatchWriteItemRequest,
) -> Result<v1::BatchWriteItemResponse, Error> {
    use v1::write_request::Request;
    let return_capacity = capacity_in(request.return_consumed_capacity)?;
    batch::check_writes(request.requests.len())?;
    let mut items = Items::default();
    let requested = request.requests.iter().map(|one| {
        let requested = match &one.request {
            Some(Request::Put(item)) => batch::WriteRequest::Put(items.read(item)?),
            Some(Request::Delete(key)) => batch::WriteRequest::Delete(key.encoded()?.key()),
            None => {
                let message = "a request of a batch is neither a put nor a delete";
                return Err(Error::Invalid(message.to_owned()));
            }
        };
        Ok((one.table_name.as_str(), requested))
    });
    let requested = requested.collect::<Result<Vec<_>, _>>()?;
    let batch::BatchWriteOutput { done, consumed, .. } =
        batch::write(caller, requested, return_capacity, call).await?;
    let undone = request.requests.into_iter().zip(done).filter(|(_, done)| !done);
    Ok(v1::BatchWriteItemResponse {
        unprocessed: undone.map(|(one, _)| one).collect(),
        consumed_capacity: all_consumed_out(consumed),
    })
}

async fn get_batch(
    caller: &Guarded,
    request: v1::BatchGetItemRequest,
) -> Result<v1::BatchGetItemResponse, Error> {
    let return_capacity = capacity_in(request.return_consumed_capacity)?;
    batch::check_reads(request.requests.iter().map(|keys| keys.keys.len()))?;
    let mut requested = Vec::with_capacity(request.requests.len());
    for keys in &request.requests {
        requested.push(batch::Keys {
            table: keys.table_name.clone(),
            keys: keys.keys.iter().map(|key| Ok(key.encoded()?.key())).collect::<Result<_, Error>>()?,
            consistent: keys.consistent_read,
            parameters: Parameters {
                projection: keys.projection_expression.clone(),
                names: given(keys.expression_attribute_names.clone()),
                attributes_to_get: given(keys.attributes_to_get.clone()),
                ..Parameters::default()
            }
            .given(),
        });
    }
    let batch::BatchGetOutput { found, consumed, .. } =
        batch::get(caller, requested, return_capacity).await?;
    let mut response = v1::BatchGetItemResponse {
        consumed_capacity: all_consumed_out(consumed),
        ..v1::BatchGetItemResponse::default()
    };
    for (keys, found) in request.requests.into_iter().zip(found) {
        let table_name = keys.table_name.clone();
        if !found.unread.is_empty() {
            let unread = found.unread.iter().map(|at| keys.keys[*at].clone()).collect();
            response.unprocessed.push(v1::KeysOfTable { keys: unread, ..keys });
        }
        response.responses.push(v1::ItemsOfTable { table_name, items: items_out(found.items) });
    }
    Ok(response)
}

async fn query_page(caller: &Guarded, request: v1::QueryRequest) -> Result<v1::QueryResponse, Error> {
    let options = page_options!(
        request,
        key_condition: request.key_condition_expression,
        key_conditions: by_attribute(request.key_conditions, filter_in)?,
        query_filter: by_attribute(request.query_filter, filter_in)?
    );
    let forward = request.scan_index_forward.unwrap_or(true);
    let page = query::query(caller, &request.table_name, forward, options).await?;
    Ok(page_out!(QueryResponse, page))
}

async fn scan_page(caller: &Guarded, request: v1::ScanRequest) -> Result<v1::ScanResponse, Error> {
    let options = page_options!(request, scan_filter: by_attribute(request.scan_filter, filter_in)?);

    let page =
        query::scan(caller, &request.table_name, request.segment, request.total_segments, options).await?;
    Ok(page_out!(ScanResponse, page))
}

unary_service! {
    items_server::Items:
    put_item(PutItemRequest) -> PutItemResponse = put, with call_id;
    get_item(GetItemRequest) -> GetItemResponse = get;
    update_item(UpdateItemRequest) -> UpdateItemResponse = update, with call_id;
    delete_item(DeleteItemRequest) -> DeleteItemResponse = delete, with call_id;
    batch_write_item(BatchWriteItemRequest) -> BatchWriteItemResponse = write_batch, with call_attempt;
    batch_get_item(BatchGetItemRequest) -> BatchGetItemResponse = get_batch;
    query(QueryRequest) -> QueryResponse = query_page;
    scan(ScanRequest) -> ScanResponse = scan_page;
    search_vectors(SearchVectorsRequest) -> SearchVectorsResponse = vectors::search;
    bundle(BundleRequest) -> BundleResponse = bundles::bundle, with bundles::share_of;
}
