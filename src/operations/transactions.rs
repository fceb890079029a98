//! Transactions: writes or reads of many items, in any tables and partitions, all or nothing.
//!
//! Writes go through a two-phase commit (`coordinator`). Reads lock nothing: they read all items, and then ask each
//! partition whether its items are still the same. So there was a moment when all of them were as they were read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

use super::{
    collections::{self, Collection},
    coordinator::{Call, PATIENCE, Part, commit, parts, pause},
    items::{Target, check_item, is_of_empty_key},
    parameters::{Consumed, Counting, Parsed, Spent},
};
use crate::{
    expression::{Refused, ast::Projection},
    guard::{Guarded, Verb},
    model::{
        Item, format,
        id::{CallId, TransactionId},
        limits::TRANSACTION_BYTES_MAX,
        lookup,
    },
    node::Error,
    partition::{Answer, Reason, Rejected, Returns, Write, read_units, table_and_hash, write_units},
};

/// What to do with one item.
pub enum Act {
    /// Put this item; the bytes are its encoding.
    Put(Item, Bytes),
    /// Update the item with this key.
    Update(Item),
    /// Delete the item with this key.
    Delete(Item),
    /// Only check the condition on the item with this key.
    Check(Item),
}

impl Act {
    fn parts(&self) -> (Verb, &Item) {
        match self {
            Self::Put(item, _) => (Verb::Put, item),
            Self::Update(key) => (Verb::Update, key),
            Self::Delete(key) => (Verb::Delete, key),
            Self::Check(key) => (Verb::Check, key),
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
        if let Act::Put(item, encoded) = &action.act {
            check_item(item, encoded)?; // DynamoDB checks this before it looks for the table
        }
    }
    let targets =
        targets(node, actions.iter().map(|action| (action.act.parts().0, &action.table)).collect()).await?;
    let names: Vec<String> = actions.iter().map(|action| action.table.clone()).collect();
    let (mut writes, mut shown) = (Vec::with_capacity(actions.len()), Vec::new());
    let (mut fault, mut bytes) = (None, 0);
    for (at, action) in actions.into_iter().enumerate() {
        if let (Act::Put(item, _) | Act::Update(item) | Act::Delete(item), true) =
            (&action.act, options.shows_collections)
        {
            shown.push((names[at].clone(), item.clone()));
        }
        match write_of(node, &targets[&action.table], action, options.counting) {
            Ok((write, size)) => {
                writes.push(write);
                bytes += size;
            }
            Err(Fault::Call(error)) => return Err(error),
            Err(Fault::Action(error)) => fault = fault.or(Some((at, error))),
        }
    }
    for acknowledgement in &options.acknowledgements {
        let table = table_and_hash(&acknowledgement.key)
            .and_then(|(id, _)| Some(node.catalog().tables.get(&id)?.name.clone()));
        node.authorize_action("watertable:Consume", &table.ok_or_else(Error::no_table)?)?;
    }
    writes.extend(options.acknowledgements);
    refuse_doubles(writes.iter().map(|write| &write.key))?;
    if let Some((at, error)) = fault {
        return Err(invalid(names.len(), at, error));
    }
    if bytes > TRANSACTION_BYTES_MAX {
        let message = format!("Transaction payload size cannot exceed 4MB. Payload Size: {bytes}");
        return Err(Error::Invalid(message));
    }
    let token = options.token.as_ref().map(|token| TransactionId(xxh3_128(token.as_bytes())));
    let token = token.or(options.call.map(|(call, _)| TransactionId(call.0)));
    let counting = format!("{:?}{}", options.counting, options.shows_collections);
    let digest = digest(&(&writes, counting));
    let keys: Vec<Bytes> = writes.iter().map(|write| write.key.clone()).collect();
    let done = commit(node, Call { writes, token, digest, attempt: options.call }).await?;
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

/// Identifies a request, in the same way in all versions: a repeated call may reach a node of another one. The first version
/// with transactions put its format before the value.
fn digest(request: &impl serde::Serialize) -> u128 {
    xxh3_128(&[&[format::TRANSACTIONS][..], &format::encode_key(request)].concat())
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
        let target = &targets[&table];
        let meaning = parsed.of(target.schema())?;
        target.authorize_get(node, &key, &meaning)?;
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

async fn targets(node: &Guarded, tables: Vec<(Verb, &String)>) -> Result<BTreeMap<String, Target>, Error> {
    let mut targets = BTreeMap::new();
    for (verb, table) in tables {
        if !targets.contains_key(table) {
            targets.insert(table.clone(), Target::find(node, verb, table).await?);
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

/// The cancellation of a transaction of which one action does not suit its table. The others are not judged.
fn invalid(count: usize, at: usize, error: Error) -> Error {
    let Error::Invalid(message) = error else { return error };
    let mut reasons = vec![None; count];
    reasons[at] = Some(Reason::Rejected(Rejected::Invalid(message)));
    Error::Cancelled(reasons)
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

/// The write for an action, and the bytes it counts for.
fn write_of(
    node: &Guarded,
    target: &Target,
    action: Action,
    counting: Counting,
) -> Result<(Write, usize), Fault> {
    let meaning = action.parsed.of(target.schema())?;
    target
        .authorize_write(node, action.act.parts(), &meaning, (Returns::Nothing, action.shows_rejected))
        .map_err(Fault::Call)?;
    let (write, bytes) = match action.act {
        Act::Put(item, encoded) => (target.put(&item, encoded)?, item.size()),
        Act::Delete(key) => (target.delete(&key)?, key.size()),
        Act::Check(key) => (target.check(&key)?, key.size()),
        Act::Update(key) => {
            let (update, legacy) = meaning.update.unwrap_or_default();
            if update.set_bytes() > crate::model::limits::ITEM_BYTES_MAX {
                return Err(Error::Invalid(Refused::TooLarge.to_string()).into());
            }
            target.refuse_empty_keys(&update)?;
            let bytes = key.size() + update.set_bytes();
            (target.update(&key, (update, legacy))?, bytes)
        }
    };
    let (shows_rejected, measures) = (action.shows_rejected, counting != Counting::None);
    Ok((
        Write { condition: meaning.condition, shows_rejected, measures, returns: Returns::Nothing, ..write },
        bytes,
    ))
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
