//! Transactions: writes or reads of many items, in any tables and partitions, all or nothing.
//!
//! Writes go through a two-phase commit (`coordinator`). Reads lock nothing: they read all items, and then ask each
//! partition whether its items are still the same. So there was a moment when all of them were as they were read.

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
        EncodedItem, Item, codec, format,
        id::{CallId, TransactionId},
        limits::{REQUEST_ENCODED_BYTES_MAX, TRANSACTION_BYTES_MAX},
        lookup,
    },
    partition::{self, Answer, Reason, Rejected, Returns, Write, read_units, table_and_hash, write_units},
};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use super::{
    collections::{self, Collection},
    coordinator::{Call, PATIENCE, Part, commit, parts, pause},
    items::{Target, is_of_empty_key},
    parameters::{self, Consumed, Counting, Parameters, Parsed, Spent},
};
use crate::{
    guard::{Guarded, Verb},
    node::Error,
};

/// What to do with one item.
pub enum Act {
    /// Put this item.
    Put(EncodedItem),
    /// Update the item with this key.
    Update(Item),
    /// Delete the item with this key.
    Delete(Item),
    /// Only check the condition on the item with this key.
    Check(Item),
}

impl Act {
    fn parts(&self) -> (Verb, Subject<'_>) {
        match self {
            Self::Put(item) => (Verb::Put, Subject::Encoded(item.bytes())),
            Self::Update(key) => (Verb::Update, Subject::Item(key)),
            Self::Delete(key) => (Verb::Delete, Subject::Item(key)),
            Self::Check(key) => (Verb::Check, Subject::Item(key)),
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
    pub act: Act,
    pub parsed: Parsed,
    /// Whether a failed condition returns the item.
    pub shows_rejected: bool,
}

/// The options of a transaction of writes.
#[derive(Default)]
pub struct Options {
    /// The client's token: repeated calls with it take effect once.
    pub token: Option<String>,
    pub counting: Counting,
    /// Whether to return the sizes of the item collections.
    pub shows_collections: bool,
    /// The client's id for the call, if it sent one, and the number of this attempt, from 1.
    pub call: Option<(CallId, u32)>,
    /// Records of streams that the client acknowledges with its writes.
    pub acknowledgements: Vec<Write>,
}

/// The result of a transaction of writes.
pub struct Written {
    pub consumed: Vec<Consumed>,
    pub collections: BTreeMap<String, Vec<Collection>>,
}

/// Does all writes, or none. Errors: `Cancelled`, with the reasons; `TokenUsed`.
pub async fn write(node: &Guarded, actions: Vec<Action>, options: Options) -> Result<Written, Error> {
    node.require_format(format::TRANSACTIONS, "transactions")?;
    for action in &actions {
        if let Act::Put(item) = &action.act {
            item.validate()?; // DynamoDB checks this before it looks for the table
        }
    }
    let tables = actions.iter().map(|action| (action.act.parts().0, &action.table));
    let targets = targets(node, tables.collect()).await?;
    let names: Vec<String> = actions.iter().map(|action| action.table.clone()).collect();
    let shown =
        actions.iter().filter(|action| options.shows_collections && !matches!(action.act, Act::Check(_)));
    let shown: Vec<_> = shown.map(|action| (action.table.clone(), action.act.encoded())).collect();
    let Checked { mut writes, bytes, wrong_key, unfit } =
        check_all(node, actions, &targets, options.counting)?;
    for acknowledgement in &options.acknowledgements {
        let table = table_and_hash(&acknowledgement.key)
            .and_then(|(id, _)| Some(node.catalog().tables.get(&id)?.name.clone()));
        node.authorize_action("watertable:Consume", &table.ok_or_else(Error::no_table)?)?;
    }
    writes.extend(options.acknowledgements);
    refuse_doubles(writes.iter().map(|write| &write.key))?;
    if let Some((at, error)) = wrong_key {
        return Err(invalid(names.len(), at, error));
    }
    if bytes > TRANSACTION_BYTES_MAX {
        let message = format!("Transaction payload size cannot exceed 4MB. Payload Size: {bytes}");
        return Err(Error::Invalid(message));
    }
    let token = options.token.as_ref().map(|token| TransactionId(xxh3_128(token.as_bytes())));
    let token = token.or(options.call.map(|(call, _)| TransactionId(call.0)));
    let counting = format!("{:?}{}", options.counting, options.shows_collections);
    check_repeats(node, &mut writes)?;
    let digest = digest(&mut writes, &counting);
    let keys: Vec<Bytes> = writes.iter().map(|write| write.key.clone()).collect();
    let done = commit(node, Call { writes, token, digest, attempt: options.call }).await;
    let done = done.map_err(|error| with_reasons(error, unfit))?;
    let consumed = if options.counting == Counting::None {
        Vec::new()
    } else if let Some(answers) = done {
        written_units(&names, &targets, answers, options.counting)
    } else {
        read_again(node, (&names, keys), &targets, options.counting).await?
    };
    let shown = shown.iter().map(|(table, item)| (table.as_str(), item.clone())).collect();
    let collections = collections::of_written(node, shown).await;
    let collections = collections.into_iter().map(|(table, each)| (table.to_owned(), each)).collect();
    Ok(Written { consumed, collections })
}

/// Checks what the expressions of a transaction make of their names and values. Each update may set one value many times.
fn check_repeats(node: &Guarded, writes: &mut Vec<Write>) -> Result<(), Error> {
    let updates = writes.iter_mut().filter_map(|write| {
        if let partition::Action::Update { update, .. } = &mut write.action { Some(update) } else { None }
    });
    if updates.map(Leaves::message_bytes).sum::<usize>() > REQUEST_ENCODED_BYTES_MAX {
        return Err(Error::Invalid(format!(
            "the updates of the transaction write more than {REQUEST_ENCODED_BYTES_MAX} bytes: send them in several requests"
        )));
    }
    parameters::check_repeats(node, writes)
}

/// Identifies a request, in the same way in all versions: a repeated call may reach a node of another one. The first version
/// with transactions put its format before the value.
fn digest(writes: &mut Vec<Write>, options: &str) -> u128 {
    // Requests that repeat more are refused while there are nodes of older versions.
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
    pub parsed: Parsed,
}

/// The result of a transaction of reads.
pub struct Got {
    /// The items after projection, encoded, in the order of the request.
    pub items: Vec<Option<Bytes>>,
    pub consumed: Vec<Consumed>,
}

/// Reads items as they were at one moment. Errors: `Cancelled`, with the reasons.
pub async fn get(node: &Guarded, gets: Vec<Get>, counting: Counting) -> Result<Got, Error> {
    node.require_format(format::TRANSACTIONS, "transactions")?;
    let targets = targets(node, gets.iter().map(|get| (Verb::Get, &get.table)).collect()).await?;
    let names: Vec<String> = gets.iter().map(|get| get.table.clone()).collect();
    let (mut keys, mut projections, mut fault) = (Vec::new(), Vec::<Option<Projection>>::new(), None);
    for (at, Get { table, key, parsed }) in gets.into_iter().enumerate() {
        let target = targets.get(&table).ok_or_else(Error::no_table)?;
        let meaning = parsed.of(target.schema())?;
        target.authorize_get(node, &key, &meaning)?;
        target.check_read(&meaning)?;
        projections.push(meaning.projection);
        match target.stored_key(&key).map_err(Fault::from) {
            Ok(key) => keys.push(key),
            Err(Fault::Call(error)) => return Err(error),
            Err(Fault::Action(error)) => fault = fault.or(Some((at, error))),
        }
    }
    refuse_doubles(keys.iter())?;
    if let Some((at, error)) = fault {
        return Err(invalid(names.len(), at, error));
    }
    let found = read_together(node, &keys).await?;
    let corrupt = |error| Error::internal("a stored item does not decode", &error);
    let (mut spent, mut items, mut total) = (Spent::default(), Vec::with_capacity(found.len()), 0);
    for ((name, item), projection) in names.iter().zip(found).zip(&projections) {
        let bytes = item.as_ref().map_or(Ok(0), |item| lookup::item_size(item)).map_err(corrupt)?;
        total += bytes;
        spent.add(name, read_units(bytes, true) + read_units(bytes, true), BTreeMap::new());
        let shown = item.map(|item| match projection {
            Some(projection) => projection.project_encoded(&item),
            None => Ok(item),
        });
        items.push(shown.transpose().map_err(corrupt)?);
    }
    if total > TRANSACTION_BYTES_MAX {
        return Err(too_large());
    }
    Ok(Got { items, consumed: spent.told(counting, false, |name| &targets[name]) })
}

fn too_large() -> Error {
    Error::Invalid("Payload in response is too large.".to_owned())
}

/// Those of the tables that exist.
async fn targets(node: &Guarded, tables: Vec<(Verb, &String)>) -> Result<BTreeMap<String, Target>, Error> {
    let (mut targets, mut missing) = (BTreeMap::new(), BTreeSet::new());
    for (verb, table) in tables {
        if !targets.contains_key(table) && !missing.contains(table) {
            match Target::find(node, verb, table).await {
                Err(Error::NotFound(_)) => drop(missing.insert(table)),
                found => drop(targets.insert(table.clone(), found?)),
            }
        }
    }
    Ok(targets)
}

fn refuse_doubles<'a>(keys: impl Iterator<Item = &'a Bytes>) -> Result<(), Error> {
    let mut known = BTreeSet::new();
    for key in keys {
        if !known.insert(key) {
            let message = "Transaction request cannot include multiple operations on one item";
            return Err(Error::Invalid(message.to_owned()));
        }
    }
    Ok(())
}

/// The cancellation of a transaction of which one key does not suit its table. The others are not judged.
fn invalid(count: usize, at: usize, error: Error) -> Error {
    let Error::Invalid(message) = error else { return error };
    cancelled(count, at, Reason::Rejected(Rejected::Invalid(message)))
}

/// The cancellation of a transaction because of one of its actions.
pub(super) fn cancelled(count: usize, at: usize, reason: Reason) -> Error {
    let mut reasons = vec![None; count];
    reasons[at] = Some(reason);
    Error::Cancelled(reasons)
}

/// The actions of a transaction, checked against their tables.
#[derive(Default)]
struct Checked {
    writes: Vec<Write>,
    /// What they count for in the limit of a transaction.
    bytes: usize,
    /// The first action whose key is wrong.
    wrong_key: Option<(usize, Error)>,
    /// The actions with other faults. In `writes` each is a check that fails, so that the others are judged, and not done.
    unfit: Vec<(usize, String)>,
}

fn check_all(
    node: &Guarded,
    actions: Vec<Action>,
    targets: &BTreeMap<String, Target>,
    counting: Counting,
) -> Result<Checked, Error> {
    let are_found = actions.iter().all(|action| targets.contains_key(&action.table));
    let mut checked = Checked::default();
    for (at, mut action) in actions.into_iter().enumerate() {
        let Some(target) = targets.get(&action.table) else { continue };
        checked.bytes += match &action.act {
            Act::Put(item) => item.size(),
            Act::Update(key) | Act::Delete(key) | Act::Check(key) => key.size() + action.parsed.value_bytes,
        };
        match write_of(node, target, &mut action, counting) {
            Ok(write) => checked.writes.push(write),
            Err(Fault::Action(Error::Invalid(why))) => match failing_check(node, target, &action.act) {
                Ok(check) => {
                    checked.writes.push(check);
                    checked.unfit.push((at, why));
                }
                Err(of_key) => {
                    let error = if matches!(action.act, Act::Put(..)) { Error::Invalid(why) } else { of_key };
                    checked.wrong_key.get_or_insert((at, error));
                }
            },
            Err(Fault::Call(error) | Fault::Action(error)) => return Err(error),
        }
    }
    if are_found { Ok(checked) } else { Err(Error::no_table()) }
}

/// A check of the item of an action that never holds. Errors: its key is wrong.
fn failing_check(node: &Guarded, target: &Target, act: &Act) -> Result<Write, Error> {
    let key = match act {
        Act::Put(item) => item.outline(target.schema().names()),
        Act::Update(key) | Act::Delete(key) | Act::Check(key) => key.clone(),
    };
    let condition = Some("attribute_exists(a) AND attribute_not_exists(a)".to_owned());
    let never = parameters::parse(Parameters { condition, ..Parameters::default() }.given(), node)?;
    Ok(Write { condition: never.of(target.schema())?.condition, ..target.check(&key)? })
}

/// Gives the unfit actions of a cancelled transaction their own reasons.
fn with_reasons(mut error: Error, unfit: Vec<(usize, String)>) -> Error {
    if let Error::Cancelled(reasons) = &mut error {
        for (at, why) in unfit {
            reasons[at] = Some(Reason::Rejected(Rejected::Invalid(why)));
        }
    }
    error
}

/// Why an action does not suit its table.
enum Fault {
    /// DynamoDB refuses the whole call.
    Call(Error),
    /// DynamoDB cancels the transaction because of this action.
    Action(Error),
}

impl<E: Into<Error>> From<E> for Fault {
    fn from(error: E) -> Self {
        let error = error.into();
        match matches!(&error, Error::Invalid(why) if is_of_empty_key(why)) {
            true => Self::Call(error),
            false => Self::Action(error),
        }
    }
}

/// The write for an action.
fn write_of(
    node: &Guarded,
    target: &Target,
    action: &mut Action,
    counting: Counting,
) -> Result<Write, Fault> {
    let meaning = std::mem::take(&mut action.parsed).of(target.schema())?;
    target
        .authorize_write(node, action.act.parts(), &meaning, (Returns::Nothing, action.shows_rejected))
        .map_err(Fault::Call)?;
    let write = match &action.act {
        Act::Put(item) => target.put(item)?,
        Act::Delete(key) => target.delete(key)?,
        Act::Check(key) => target.check(key)?,
        Act::Update(key) => {
            let (update, legacy) = meaning.update.unwrap_or_default();
            if update.set_bytes() > watertable_core::model::limits::ITEM_BYTES_MAX {
                return Err(Error::Invalid(Refused::TooLarge.to_string()).into());
            }
            target.refuse_empty_keys(&update)?;
            target.update(key, (update, legacy))?
        }
    };
    let (shows_rejected, measures) = (action.shows_rejected, counting != Counting::None);
    Ok(Write { condition: meaning.condition, shows_rejected, measures, returns: Returns::Nothing, ..write })
}

fn written_units(
    names: &[String],
    targets: &BTreeMap<String, Target>,
    answers: Vec<Answer>,
    counting: Counting,
) -> Vec<Consumed> {
    let mut spent = Spent::default();
    for (name, answer) in names.iter().zip(answers) {
        let units = write_units(answer.bytes);
        spent.add(name, units + units, answer.index_units);
    }
    spent.told(counting, true, |name| &targets[name])
}

/// The capacity of a repeated call: it only reads.
async fn read_again(
    node: &Guarded,
    (names, keys): (&[String], Vec<Bytes>),
    targets: &BTreeMap<String, Target>,
    counting: Counting,
) -> Result<Vec<Consumed>, Error> {
    let mut spent = Spent::default();
    for (name, key) in names.iter().zip(keys) {
        let found = node.get(key, None, true).await?;
        let units = read_units(found.map_or(0, |found| found.bytes), true);
        spent.add(name, units + units, BTreeMap::new());
    }
    Ok(spent.told(counting, false, |name| &targets[name]))
}

/// Reads items as they were at one moment.
async fn read_together(node: &Guarded, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
    let began = Instant::now();
    for round in 0.. {
        let parts = parts(node, keys.iter())?;
        let keys_of = |part: &Part| part.iter().map(|at| keys[*at].clone()).collect::<Vec<_>>();
        let read = join_all(parts.iter().map(|part| node.together(keys_of(part)))).await;
        let (mut found, mut since) = (vec![None; keys.len()], Vec::new());
        let mut reasons = vec![None; keys.len()];
        for (part, read) in parts.iter().zip(read) {
            match read? {
                Some((items, index)) => {
                    part.iter().zip(items).for_each(|(at, item)| found[*at] = item);
                    since.push((part, index));
                }
                None => part.iter().for_each(|at| reasons[*at] = Some(Reason::Conflict)),
            }
        }
        if since.len() == parts.len() {
            if parts.len() == 1 {
                return Ok(found);
            }
            let asked = since.iter().map(|(part, index)| node.unchanged(keys_of(part), *index));
            for ((part, _), is_unchanged) in since.iter().zip(join_all(asked).await) {
                if !is_unchanged? {
                    part.iter().for_each(|at| reasons[*at] = Some(Reason::Conflict));
                }
            }
            if reasons.iter().all(Option::is_none) {
                return Ok(found);
            }
        }
        if began.elapsed() >= PATIENCE {
            return Err(Error::Cancelled(reasons));
        }
        pause(node, round).await;
    }
    Err(Error::Internal)
}
