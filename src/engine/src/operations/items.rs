//! Operations on single items.

use bytes::Bytes;
use watertable_core::{
    expression::{Refused, Subject, ast::Condition},
    model::{EncodedItem, Item, id::CallId, limits::ITEM_BYTES_MAX},
    partition::{CallAttempt, ReturnImage, Write, read_units, write_units},
};

use super::{
    capacity::{ConsumedCapacity, ReturnCapacity, index_units},
    invalid,
    parameters::{self, Expressions, Parameters, ParsedParameters},
    tables,
    target::Target,
};
use crate::{
    guard::{Guarded, Verb},
    node::Error,
};

/// Refuses a caller who may not do this with any item of a table or index, before the node works on the expressions of the
/// request. Other errors, such as a missing table, are reported later. Errors: `Denied`.
pub async fn admit(caller: &Guarded, verb: Verb, table: &str, index: Option<&str>) -> Result<(), Error> {
    let Some(Ok(name)) = caller.has_key().then(|| tables::parse_name(table)) else { return Ok(()) };
    let authorize = || caller.authorize_items(verb, &name, index, &|| None);
    if authorize().is_ok() {
        return Ok(());
    }
    // The table may be too new for this node's catalog, and have a policy that allows it.
    let _ = Box::pin(Target::look_up(caller, &name)).await;
    authorize()
}

/// The options of a write, checked as far as that is possible without its table.
#[derive(Debug, Default)]
pub struct WriteOptions {
    /// See [`parameters::parse`].
    pub parsed: ParsedParameters,
    pub returns: ReturnImage,
    /// Whether a failed condition returns the item.
    pub shows_rejected: bool,
    pub return_capacity: ReturnCapacity,
    /// The client's id for the call, if it sent one.
    pub call: Option<CallId>,
}

impl WriteOptions {
    /// Checks that a put or a deletion returns the old item or nothing. Errors: `Invalid`.
    pub fn old_or_nothing(self) -> Result<Self, Error> {
        match self.returns {
            ReturnImage::Nothing | ReturnImage::AllOld => Ok(self),
            ReturnImage::AllNew | ReturnImage::UpdatedOld | ReturnImage::UpdatedNew => {
                Err(invalid("ReturnValues can only be ALL_OLD or NONE"))
            }
        }
    }
}

/// The result of a write.
pub struct WriteOutput {
    /// The requested attributes, encoded.
    pub attributes: Option<Bytes>,
    pub consumed: Option<ConsumedCapacity>,
}

/// Puts an item.
pub async fn put(
    caller: &Guarded,
    table: &str,
    item: &EncodedItem,
    mut options: WriteOptions,
) -> Result<WriteOutput, Error> {
    let (target, expressions) =
        authorize_write(caller, table, Verb::Put, Subject::Encoded(item.bytes()), &mut options).await?;
    execute(caller, table, &target, target.put(item)?, expressions.condition, options).await
}

/// Deletes an item.
pub async fn delete(
    caller: &Guarded,
    table: &str,
    key: &Item,
    mut options: WriteOptions,
) -> Result<WriteOutput, Error> {
    let (target, expressions) =
        authorize_write(caller, table, Verb::Delete, Subject::Item(key), &mut options).await?;
    execute(caller, table, &target, target.delete(key)?, expressions.condition, options).await
}

/// Updates an item.
pub async fn update(
    caller: &Guarded,
    table: &str,
    key: &Item,
    mut options: WriteOptions,
) -> Result<WriteOutput, Error> {
    let (target, expressions) =
        authorize_write(caller, table, Verb::Update, Subject::Item(key), &mut options).await?;
    let (update, legacy) = (expressions.update.unwrap_or_default(), expressions.is_legacy_update);
    let is_too_large = !legacy && update.set_bytes() > ITEM_BYTES_MAX;
    let write = target.update(target.stored_key(key)?, key, update, legacy)?;
    if is_too_large {
        return Err(Error::Invalid(Refused::TooLarge.to_string())); // DynamoDB checks this before the condition
    }
    execute(caller, table, &target, write, expressions.condition, options).await
}

/// Authorizes a write; returns its table and its expressions.
async fn authorize_write(
    caller: &Guarded,
    table: &str,
    verb: Verb,
    item: Subject<'_>,
    options: &mut WriteOptions,
) -> Result<(Target, Expressions), Error> {
    let target = Target::find(caller, verb, table).await?;
    let expressions = std::mem::take(&mut options.parsed).bind(target.schema())?;
    target.authorize_write(caller, verb, item, &expressions, options.returns, options.shows_rejected)?;
    Ok((target, expressions))
}

/// Executes a write with this condition and these options.
async fn execute(
    caller: &Guarded,
    table: &str,
    target: &Target,
    write: Write,
    condition: Option<Condition>,
    options: WriteOptions,
) -> Result<WriteOutput, Error> {
    let WriteOptions { returns, shows_rejected: returns_item_on_failure, return_capacity, call, .. } =
        options;
    let (reports_size, call) = (return_capacity != ReturnCapacity::None, call.map(CallAttempt::first));
    let write = Write { condition, returns, returns_item_on_failure, reports_size, call, ..write };
    let result = caller.node().write(write).await?;
    let indexes = index_units(target.table(), result.index_units);
    let consumed = return_capacity.report(table, write_units(result.bytes), indexes);
    Ok(WriteOutput { attributes: result.image, consumed })
}

/// The result of a read of one item.
pub struct GetOutput {
    /// The requested attributes, encoded; absent if the item does not exist.
    pub item: Option<Bytes>,
    pub consumed: Option<ConsumedCapacity>,
}

/// Reads one item.
pub async fn get(
    caller: &Guarded,
    table: &str,
    key: &Item,
    consistent: bool,
    parameters: Option<Box<Parameters>>,
    return_capacity: ReturnCapacity,
) -> Result<GetOutput, Error> {
    admit(caller, Verb::Get, table, None).await?;
    let parsed = parameters::parse(parameters, caller)?;
    let target = Target::find(caller, Verb::Get, table).await?;
    let expressions = parsed.bind(target.schema())?;
    target.authorize_get(caller, key, &expressions)?;
    target.check_read(&expressions)?;
    let found = caller.node().get(target.stored_key(key)?, expressions.projection, consistent).await?;
    let units = read_units(found.as_ref().map_or(0, |found| found.bytes), consistent);
    let consumed = return_capacity.report(table, units, Vec::new());
    Ok(GetOutput { item: found.map(|found| found.item), consumed })
}
