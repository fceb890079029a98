//! Transactions: writes or reads of many items, in any tables and partitions, all or nothing.
//!
//! Writes go through a two-phase commit (`coordinator`). Reads lock nothing: they read all items, and then check
//! with each partition that its items are unchanged. So there was a moment when all of them were as they were read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;
use watertable_core::{
    expression::{
        Refused, Subject,
        ast::Projection,
        sharing::{Dictionary, Leaves, REPEATED_BYTES_MAX},
    },
    model::{
        self, EncodedItem, Item, codec, format,
        id::{CallId, TransactionId},
        limits::{ITEM_BYTES_MAX, REQUEST_ENCODED_BYTES_MAX, TRANSACTION_BYTES_MAX},
        lookup,
    },
    partition::{
        self, CancelReason, ItemWriteOutput, ReturnImage, Write, WriteRejection, read_units, table_and_hash,
        write_units,
    },
};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::{
    capacity::{ConsumedCapacity, ReturnCapacity, Tally},
    collections::{self, Collection},
    coordinator::{Part, RETRY_TIMEOUT, Transaction, back_off, commit, group_by_partition},
    invalid,
    parameters::{self, Parameters, ParsedParameters},
    target::Target,
};
use crate::{
    guard::{Guarded, Verb},
    node::{Charge, Error, Node},
};

/// What to do with one item.
pub enum ActionKind {
    /// Put this item.
    Put(EncodedItem),
    /// Update the item with this key.
    Update(Item),
    /// Delete the item with this key.
    Delete(Item),
    /// Only check the condition on the item with this key.
    Check(Item),
}

impl ActionKind {
    fn verb(&self) -> Verb {
        match self {
            Self::Put(_) => Verb::Put,
            Self::Update(_) => Verb::Update,
            Self::Delete(_) => Verb::Delete,
            Self::Check(_) => Verb::Check,
        }
    }

    /// Its item or its key, encoded.
    fn encoded(&self) -> Bytes {
        match self {
            Self::Put(item) => item.bytes().clone(),
            Self::Update(key) | Self::Delete(key) | Self::Check(key) => codec::encoded(key),
        }
    }
}

/// One action of a transaction.
pub struct Action {
    pub table: String,
    pub kind: ActionKind,
    pub parsed: ParsedParameters,
    /// Whether a failed condition returns the item.
    pub shows_rejected: bool,
}

/// The options of a transaction of writes.
#[derive(Default)]
pub struct Options {
    /// The client's token: repeated calls with it take effect once.
    pub token: Option<String>,
    pub return_capacity: ReturnCapacity,
    /// Whether to return the sizes of the item collections.
    pub shows_collections: bool,
    /// The client's id for the call, if it sent one, and the number of this attempt, from 1.
    pub call: Option<(CallId, u32)>,
    /// Records of streams that the client acknowledges with its writes.
    pub acknowledgements: Vec<Write>,
}

/// The result of a transaction of writes.
pub struct TransactWriteOutput {
    pub consumed: Vec<ConsumedCapacity>,
    pub collections: BTreeMap<String, Vec<Collection>>,
}

/// The write that acknowledges records of a consumer as part of a transaction; [`write()`] authorizes it.
pub async fn acknowledgement(caller: &Guarded, text: &str) -> Result<Write, Error> {
    caller.feeds().acknowledge_in_transaction(text).await
}

/// Does all writes, or none. Errors: `Cancelled`, with the reasons; `TokenUsed`.
pub async fn write(
    caller: &Guarded,
    actions: Vec<Action>,
    options: Options,
) -> Result<TransactWriteOutput, Error> {
    for action in &actions {
        if let ActionKind::Put(item) = &action.kind {
            item.validate()?; // DynamoDB checks this before it looks for the table
        }
    }
    actions.first().inspect(|first| caller.lead_with(&first.table));
    let tables = actions.iter().map(|action| (action.kind.verb(), &action.table));
    let targets = find_targets(caller, tables.collect()).await?;
    let names: Vec<String> = actions.iter().map(|action| action.table.clone()).collect();
    let collection_items = actions
        .iter()
        .filter(|action| options.shows_collections && !matches!(action.kind, ActionKind::Check(_)));
    let collection_items: Vec<_> =
        collection_items.map(|action| (action.table.clone(), action.kind.encoded())).collect();
    let CheckedActions { mut writes, bytes, wrong_key, invalid_actions } =
        check_all(caller, actions, &targets, options.return_capacity)?;
    for acknowledgement in &options.acknowledgements {
        let table = table_and_hash(&acknowledgement.key)
            .and_then(|(id, _)| Some(caller.node().catalog().tables.get(&id)?.name.clone()));
        caller.authorize_action("watertable:Consume", &table.ok_or_else(Error::no_table)?)?;
    }
    writes.extend(options.acknowledgements);
    check_distinct(writes.iter().map(|write| &write.key))?;
    if let Some((at, error)) = wrong_key {
        return Err(invalid_key(names.len(), at, error));
    }
    if bytes > TRANSACTION_BYTES_MAX {
        let message = format!("Transaction payload size cannot exceed 4MB. Payload Size: {bytes}");
        return Err(Error::Invalid(message));
    }
    let token = options.token.as_ref().map(|token| TransactionId(xxh3_128(token.as_bytes())));
    let token = token.or(options.call.map(|(call, _)| TransactionId(call.0)));
    let digest_options = format!("{:?}{}", options.return_capacity, options.shows_collections);
    check_repeats(&mut writes)?;
    // A repeated request is the same one, although it has another trace.
    let writers: Vec<_> = writes.iter_mut().map(|write| write.writer.take()).collect();
    let digest = digest(&mut writes, &digest_options);
    for (write, writer) in writes.iter_mut().zip(writers) {
        write.writer = writer;
    }
    let keys: Vec<Bytes> = writes.iter().map(|write| write.key.clone()).collect();
    let committed = commit(caller.node(), Transaction { writes, token, digest, attempt: options.call }).await;
    let committed = committed.map_err(|error| with_reasons(error, invalid_actions))?;
    let consumed = if options.return_capacity == ReturnCapacity::None {
        Vec::new()
    } else if let Some(results) = committed {
        written_units(&names, &targets, results, options.return_capacity)
    } else {
        replay_units(caller, &names, keys, &targets, options.return_capacity).await?
    };
    let collection_items =
        collection_items.iter().map(|(table, item)| (table.as_str(), item.clone())).collect();
    let collections = collections::of_written(caller, collection_items).await;
    let collections = collections.into_iter().map(|(table, each)| (table.to_owned(), each)).collect();
    Ok(TransactWriteOutput { consumed, collections })
}

/// Limits the size of the expressions with their placeholders filled in: each update may set one value many times.
fn check_repeats(writes: &mut [Write]) -> Result<(), Error> {
    let updates = writes.iter_mut().filter_map(|write| {
        if let partition::WriteAction::Update { update, .. } = &mut write.action {
            Some(update)
        } else {
            None
        }
    });
    if updates.map(Leaves::message_bytes).sum::<usize>() > REQUEST_ENCODED_BYTES_MAX {
        return Err(invalid(format!(
            "the updates of the transaction write more than {REQUEST_ENCODED_BYTES_MAX} bytes: send them in several requests"
        )));
    }
    Ok(())
}

/// Identifies a request, in the same way in all versions, because digests are stored. The format that began them comes first.
fn digest(writes: &mut Vec<Write>, options: &str) -> u128 {
    let encoded = if writes.repeated_bytes() <= REPEATED_BYTES_MAX {
        format::encode_key(&(writes, options))
    } else {
        let mut writes = writes.clone();
        format::encode_key(&(Dictionary::extract(&mut writes), writes, options))
    };
    let mut hasher = Xxh3Default::new();
    hasher.update(&[format::TRANSACTIONS]);
    hasher.update(&encoded);
    hasher.digest128()
}

/// One read of a transaction.
pub struct Get {
    pub table: String,
    pub key: Item,
    pub parsed: ParsedParameters,
}

/// The result of a transaction of reads.
pub struct TransactGetOutput {
    /// The items after projection, encoded, in the order of the request.
    pub items: Vec<Option<Bytes>>,
    pub consumed: Vec<ConsumedCapacity>,
    /// The memory of the items.
    _charges: Vec<Charge>,
}

/// Reads items as they were at one moment. Errors: `Cancelled`, with the reasons.
pub async fn get(
    caller: &Guarded,
    gets: Vec<Get>,
    return_capacity: ReturnCapacity,
) -> Result<TransactGetOutput, Error> {
    let targets = find_targets(caller, gets.iter().map(|get| (Verb::Get, &get.table)).collect()).await?;
    let names: Vec<String> = gets.iter().map(|get| get.table.clone()).collect();
    let (mut keys, mut projections, mut wrong_key) = (Vec::new(), Vec::<Option<Projection>>::new(), None);
    for (at, Get { table, key, parsed }) in gets.into_iter().enumerate() {
        let target = targets.get(&table).ok_or_else(Error::no_table)?;
        let expressions = parsed.bind(target.schema())?;
        target.authorize_get(caller, &key, &expressions)?;
        target.check_read(&expressions)?;
        projections.push(expressions.projection);
        match target.stored_key(&key).map_err(ActionError::from) {
            Ok(key) => keys.push(key),
            Err(ActionError::Request(error)) => return Err(error),
            Err(ActionError::Action(error)) => wrong_key = wrong_key.or(Some((at, error))),
        }
    }
    check_distinct(keys.iter())?;
    if let Some((at, error)) = wrong_key {
        return Err(invalid_key(names.len(), at, error));
    }
    let (found, charges) = read_snapshot(caller, &keys).await?;
    let corrupt = |error| Error::internal("a stored item does not decode", &error);
    let (mut tally, mut items, mut total) = (Tally::default(), Vec::with_capacity(found.len()), 0);
    for ((name, item), projection) in names.iter().zip(found).zip(&projections) {
        let bytes = item.as_ref().map_or(Ok(0), |item| lookup::item_size(item)).map_err(corrupt)?;
        total += bytes;
        tally.add(name, read_units(bytes, true) + read_units(bytes, true), BTreeMap::new());
        let projected = item.map(|item| match projection {
            Some(projection) => projection.project_encoded(&item),
            None => Ok(item),
        });
        items.push(projected.transpose().map_err(corrupt)?);
    }
    if total > TRANSACTION_BYTES_MAX {
        return Err(invalid("Payload in response is too large."));
    }
    let consumed = tally.report(return_capacity, Some(false), |name| targets[name].table());
    Ok(TransactGetOutput { items, consumed, _charges: charges })
}

/// Finds the tables; leaves out those that do not exist.
async fn find_targets(
    caller: &Guarded,
    tables: Vec<(Verb, &String)>,
) -> Result<BTreeMap<String, Target>, Error> {
    let (mut targets, mut missing) = (BTreeMap::new(), BTreeSet::new());
    for (verb, table) in tables {
        if !targets.contains_key(table) && !missing.contains(table) {
            match Target::find(caller, verb, table).await {
                Err(Error::NotFound(_)) => drop(missing.insert(table)),
                found => drop(targets.insert(table.clone(), found?)),
            }
        }
    }
    Ok(targets)
}

fn check_distinct<'a>(keys: impl Iterator<Item = &'a Bytes>) -> Result<(), Error> {
    let mut known = BTreeSet::new();
    for key in keys {
        if !known.insert(key) {
            return Err(invalid("Transaction request cannot include multiple operations on one item"));
        }
    }
    Ok(())
}

/// Cancels a transaction in which one key is invalid for its table. The other actions are not evaluated.
fn invalid_key(count: usize, at: usize, error: Error) -> Error {
    let Error::Invalid(message) = error else { return error };
    cancelled(count, at, CancelReason::Rejected(WriteRejection::Invalid(message)))
}

/// The cancellation of a transaction because of one of its actions.
pub(super) fn cancelled(count: usize, at: usize, reason: CancelReason) -> Error {
    let mut reasons = vec![None; count];
    reasons[at] = Some(reason);
    Error::Cancelled(reasons)
}

/// The actions of a transaction, checked against their tables.
#[derive(Default)]
struct CheckedActions {
    writes: Vec<Write>,
    /// What they count for in the limit of a transaction.
    bytes: usize,
    /// The first action whose key is wrong.
    wrong_key: Option<(usize, Error)>,
    /// The actions with other faults. In `writes` each is a check that fails, so that the others are evaluated but not applied.
    invalid_actions: Vec<(usize, String)>,
}

fn check_all(
    caller: &Guarded,
    actions: Vec<Action>,
    targets: &BTreeMap<String, Target>,
    return_capacity: ReturnCapacity,
) -> Result<CheckedActions, Error> {
    let are_found = actions.iter().all(|action| targets.contains_key(&action.table));
    let mut checked = CheckedActions::default();
    for (at, mut action) in actions.into_iter().enumerate() {
        let Some(target) = targets.get(&action.table) else { continue };
        checked.bytes += match &action.kind {
            ActionKind::Put(item) => item.size(),
            ActionKind::Update(key) | ActionKind::Delete(key) | ActionKind::Check(key) => {
                key.size() + action.parsed.value_bytes
            }
        };
        match build_write(caller, target, &mut action, return_capacity) {
            Ok(write) => checked.writes.push(write),
            Err(ActionError::Action(Error::Invalid(message))) => {
                match failing_check(caller, target, &action.kind) {
                    Ok(check) => {
                        checked.writes.push(check);
                        checked.invalid_actions.push((at, message));
                    }
                    Err(key_error) => {
                        let is_put = matches!(action.kind, ActionKind::Put(..));
                        let error = if is_put { Error::Invalid(message) } else { key_error };
                        checked.wrong_key.get_or_insert((at, error));
                    }
                }
            }
            Err(ActionError::Request(error) | ActionError::Action(error)) => return Err(error),
        }
    }
    if are_found { Ok(checked) } else { Err(Error::no_table()) }
}

/// A check of the item of an action that never holds. Errors: its key is wrong.
fn failing_check(caller: &Guarded, target: &Target, kind: &ActionKind) -> Result<Write, Error> {
    let key = match kind {
        ActionKind::Put(item) => item.outline(target.schema().names()),
        ActionKind::Update(key) | ActionKind::Delete(key) | ActionKind::Check(key) => key.clone(),
    };
    let condition = Some("attribute_exists(a) AND attribute_not_exists(a)".to_owned());
    let never = parameters::parse(Parameters { condition, ..Parameters::default() }.given(), caller)?;
    Ok(Write { condition: never.bind(target.schema())?.condition, ..target.check(&key)? })
}

/// Gives the invalid actions of a cancelled transaction their own reasons.
fn with_reasons(mut error: Error, invalid_actions: Vec<(usize, String)>) -> Error {
    if let Error::Cancelled(reasons) = &mut error {
        for (at, message) in invalid_actions {
            reasons[at] = Some(CancelReason::Rejected(WriteRejection::Invalid(message)));
        }
    }
    error
}

/// Why an action is invalid for its table.
enum ActionError {
    /// DynamoDB refuses the whole call.
    Request(Error),
    /// DynamoDB cancels the transaction because of this action.
    Action(Error),
}

impl From<model::Error> for ActionError {
    fn from(error: model::Error) -> Self {
        let is_empty_key = matches!(error, model::Error::KeyEmpty { .. });
        if is_empty_key { Self::Request(error.into()) } else { Self::Action(error.into()) }
    }
}

/// The write for an action.
fn build_write(
    caller: &Guarded,
    target: &Target,
    action: &mut Action,
    return_capacity: ReturnCapacity,
) -> Result<Write, ActionError> {
    let expressions =
        std::mem::take(&mut action.parsed).bind(target.schema()).map_err(ActionError::Action)?;
    let item = match &action.kind {
        ActionKind::Put(item) => Subject::Encoded(item.bytes()),
        ActionKind::Update(key) | ActionKind::Delete(key) | ActionKind::Check(key) => Subject::Item(key),
    };
    let (verb, shows_rejected) = (action.kind.verb(), action.shows_rejected);
    target
        .authorize_write(caller, verb, item, &expressions, ReturnImage::Nothing, shows_rejected)
        .map_err(ActionError::Request)?;
    let write = match &action.kind {
        ActionKind::Put(item) => target.put(item).map_err(|error| {
            let keys = item.outline(target.table().key_attributes().map(|key| &key.name));
            let is_empty_key = matches!(error, model::Error::Index(_)) && target.has_empty_index_key(&keys);
            if is_empty_key { ActionError::Request(error.into()) } else { error.into() }
        })?,
        ActionKind::Delete(key) => target.delete(key)?,
        ActionKind::Check(key) => target.check(key)?,
        ActionKind::Update(key) => {
            let (update, legacy) = (expressions.update.unwrap_or_default(), expressions.is_legacy_update);
            if update.set_bytes() > ITEM_BYTES_MAX {
                return Err(ActionError::Action(invalid(Refused::TooLarge.to_string())));
            }
            target.check_empty_index_keys(&update).map_err(ActionError::Request)?;
            target.update(target.stored_key(key)?, key, update, legacy).map_err(ActionError::Action)?
        }
    };
    let measures = return_capacity != ReturnCapacity::None;
    Ok(Write {
        condition: expressions.condition,
        returns_item_on_failure: shows_rejected,
        reports_size: measures,
        ..write
    })
}

fn written_units(
    names: &[String],
    targets: &BTreeMap<String, Target>,
    results: Vec<ItemWriteOutput>,
    return_capacity: ReturnCapacity,
) -> Vec<ConsumedCapacity> {
    let mut tally = Tally::default();
    for (name, result) in names.iter().zip(results) {
        let units = write_units(result.bytes);
        tally.add(name, units + units, result.index_units);
    }
    tally.report(return_capacity, Some(true), |name| targets[name].table())
}

/// The capacity of a repeated call: it only reads.
async fn replay_units(
    caller: &Guarded,
    names: &[String],
    keys: Vec<Bytes>,
    targets: &BTreeMap<String, Target>,
    return_capacity: ReturnCapacity,
) -> Result<Vec<ConsumedCapacity>, Error> {
    let mut tally = Tally::default();
    for (name, key) in names.iter().zip(keys) {
        let found = match caller.node().get(key, None, true).await {
            Err(error) if error.is_unavailable() => None, // that would say that the transaction has not happened
            found => found?,
        };
        let units = read_units(found.map_or(0, |found| found.bytes), true);
        tally.add(name, units + units, BTreeMap::new());
    }
    Ok(tally.report(return_capacity, Some(false), |name| targets[name].table()))
}

/// The items of one partition, and an index of the log that they are at least as new as. `None`: they are in conflict.
type PartRead = Option<(Vec<Option<Bytes>>, u64)>;

/// Reads the items of one partition, and counts them at once: other partitions may take long. `None`: there is no memory for them.
async fn read_part(node: &Node, keys: Vec<Bytes>) -> Result<Option<(PartRead, Charge)>, Error> {
    let read = node.get_atomically(keys).await?;
    let items = read.iter().flat_map(|(items, _)| items.iter().flatten());
    let charge = node.hold_for_response(items.map(Bytes::len).sum());
    Ok(charge.map(|charge| (read, charge)))
}

/// Reads items as they were at one moment.
async fn read_snapshot(caller: &Guarded, keys: &[Bytes]) -> Result<(Vec<Option<Bytes>>, Vec<Charge>), Error> {
    let (started, mut round) = (Instant::now(), 0);
    loop {
        let parts = group_by_partition(caller.node(), keys.iter())?;
        let keys_of = |part: &Part| part.iter().map(|at| keys[*at].clone()).collect::<Vec<_>>();
        let read = join_all(parts.iter().map(|part| read_part(caller.node(), keys_of(part)))).await;
        let read: Option<(Vec<PartRead>, Vec<Charge>)> = read.into_iter().collect::<Result<_, _>>()?;
        let Some((read, charges)) = read else {
            caller.node().wait_for_response_memory(started).await?;
            back_off(caller.node(), round).await; // its own parts may have used up the memory
            round += 1;
            continue;
        };
        let (mut found, mut since) = (vec![None; keys.len()], Vec::new());
        let mut reasons = vec![None; keys.len()];
        for (part, read) in parts.iter().zip(read) {
            match read {
                Some((items, index)) => {
                    part.iter().zip(items).for_each(|(at, item)| found[*at] = item);
                    since.push((part, index));
                }
                None => part.iter().for_each(|at| reasons[*at] = Some(CancelReason::Conflict)),
            }
        }
        if since.len() == parts.len() {
            if parts.len() == 1 {
                return Ok((found, charges));
            }
            let checks = since.iter().map(|(part, index)| caller.node().are_unchanged(keys_of(part), *index));
            for ((part, _), is_unchanged) in since.iter().zip(join_all(checks).await) {
                if !is_unchanged? {
                    part.iter().for_each(|at| reasons[*at] = Some(CancelReason::Conflict));
                }
            }
            if reasons.iter().all(Option::is_none) {
                return Ok((found, charges));
            }
        }
        if started.elapsed() >= RETRY_TIMEOUT {
            return Err(Error::Cancelled(reasons));
        }
        drop((found, charges));
        back_off(caller.node(), round).await;
        round += 1;
    }
}
