//! PartiQL statements: each becomes one of the other operations. `selects` reads; writes name one item by its whole key.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::join_all;
use watertable_core::{
    model::{Item, KeySchema, SharedValue, format, id::CallId},
    partiql::{
        Comparison, Condition, Operand, Path, Returning, Source, Statement, Step, Text, check_key,
        is_equality, parse, parts,
    },
    partition::{Reason, Rejected, Returns},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    items::{self, Target, WriteAsk},
    parameters::{self, Consumed, Counting, Parameters},
    selects::{self, shown},
    transactions::{self, Act, Action, Get, Options},
};
use crate::{
    guard::{Guarded, Verb},
    node::Error,
};

/// Most characters of a statement. Source: Amazon DynamoDB API Reference, "ExecuteStatement".
const LENGTH_MAX: usize = 8192;
const NO_KEY: &str = "Where clause does not contain a mandatory equality on all key attributes";
const NO_KEY_IN_BATCH: &str =
    "Select statements within BatchExecuteStatement must specify the primary key in the where clause.";
const NO_KEY_TOGETHER: &str =
    "Select statements within ExecuteTransaction must specify the primary key in the where clause.";
const NO_CHECK: &str = "EXISTS() must contain a single item read with additional condition";

/// A statement and its options.
#[derive(Debug, Default)]
pub struct Ask {
    pub statement: String,
    pub parameters: Vec<SharedValue>,
    pub consistent: bool,
    pub limit: Option<u32>,
    /// Where to continue: `next` of the answer before.
    pub next: Option<String>,
    pub counting: Counting,
    pub shows_rejected: bool,
    pub call: Option<CallId>,
}

/// The result of a statement.
#[derive(Debug, Default)]
pub struct Answer {
    /// Encoded items.
    pub items: Vec<Bytes>,
    pub next: Option<String>,
    pub last_key: Option<Item>,
    pub consumed: Option<Consumed>,
}

pub(super) fn invalid(why: impl Into<String>) -> Error {
    Error::Invalid(why.into())
}

/// Parses a statement, and checks all that can be known without its table.
async fn understand(node: &Guarded, text: &str, parameters: Vec<SharedValue>) -> Result<Statement, Error> {
    if !(1..=LENGTH_MAX).contains(&text.chars().count()) {
        return Err(invalid(format!("a statement has 1 to {LENGTH_MAX} characters")));
    }
    let statement = parse(text, parameters).map_err(Error::Invalid)?;
    items::admit(node, verb_of(&statement), statement.table(), statement.index()).await?;
    let (condition, changes) = match &statement {
        Statement::Select(select) | Statement::Exists(select) => (&select.condition, &[][..]),
        Statement::Update { condition, changes, .. } => (condition, &changes[..]),
        Statement::Delete { condition, .. } => (condition, &[][..]),
        Statement::Insert { .. } => (&None, &[][..]),
    };
    let check = |text: Text, filter: Option<String>, update: Option<String>| {
        let given = Parameters { filter, update, ..placeholders(text) };
        parameters::parse(given.given(), node).map(drop).map_err(without_expression)
    };
    let mut open: Vec<&Condition> = condition.iter().collect();
    while let Some(one) = open.pop() {
        match one {
            Condition::And(all) | Condition::Or(all) => open.extend(all.iter().rev()),
            Condition::Not(one) => open.push(one),
            // Their operands may have any type.
            Condition::In(..) | Condition::Compare(_, Comparison::Equal | Comparison::Unequal, _) => {}
            Condition::Compare(..) | Condition::Between(..) | Condition::Call(..) => {
                let mut text = Text::default();
                let filter = text.condition(one);
                check(text, Some(filter), None)?;
            }
        }
    }
    if !changes.is_empty() {
        let mut text = Text::default();
        let update = text.update(changes);
        check(text, None, Some(update))?;
    }
    if statement.table().is_empty() || statement.index() == Some("") {
        return Err(invalid("Path component cannot be an empty string"));
    }
    Ok(statement)
}

/// Parameters with the placeholders of a text.
pub(super) fn placeholders(Text { names, values }: Text) -> Parameters {
    Parameters {
        names: (!names.is_empty()).then_some(names),
        values: (!values.is_empty()).then_some(values),
        ..Parameters::default()
    }
}

/// An error that does not name an expression: the client has sent none.
fn without_expression(error: Error) -> Error {
    if let Error::Invalid(why) = &error
        && let Some((kind, why)) = why.strip_prefix("Invalid ").and_then(|why| why.split_once("Expression: "))
        && !kind.contains(' ')
    {
        return invalid(why);
    }
    error
}

/// Executes a statement.
pub async fn execute(node: &Guarded, mut ask: Ask) -> Result<Answer, Error> {
    let digest = xxh3_64(&format::encode_key(&(&ask.statement, &ask.parameters)));
    let statement = understand(node, &ask.statement, std::mem::take(&mut ask.parameters)).await?;
    run(node, statement, &ask, digest).await.map_err(without_expression)
}

async fn run(node: &Guarded, statement: Statement, ask: &Ask, digest: u64) -> Result<Answer, Error> {
    match statement {
        Statement::Select(select) => selects::read(node, select, ask, digest).await,
        Statement::Exists(_) => Err(invalid("EXISTS() is only supported in ExecuteTransaction")),
        write @ (Statement::Insert { .. } | Statement::Update { .. } | Statement::Delete { .. }) => {
            let table = write.table().to_owned();
            let target = target_of(node, &write).await?;
            let write = Write::of(write, target.schema())?;
            let (parsed, counting) = (parameters::parse(write.parameters.given(), node)?, ask.counting);
            let (shows_rejected, call, returns) = (ask.shows_rejected, ask.call, write.returns);
            let options = WriteAsk { parsed, returns, shows_rejected, counting, call };
            let written = match write.act {
                Act::Put(item) => {
                    let put = items::put(node, &table, &item, options).await;
                    let is_there = matches!(put, Err(Error::ConditionFailed { .. }));
                    if is_there { Err(Error::Duplicate) } else { put }?
                }
                Act::Update(key) => items::update(node, &table, &key, options).await?,
                Act::Delete(key) => items::delete(node, &table, &key, options).await?,
                Act::Check(_) => return Err(Error::Internal),
            };
            let (items, consumed) = (written.attributes.into_iter().collect(), written.consumed);
            Ok(Answer { items, consumed, ..Answer::default() })
        }
    }
}

/// The table of a statement about one item.
async fn target_of(node: &Guarded, statement: &Statement) -> Result<Target, Error> {
    Target::find(node, verb_of(statement), statement.table()).await
}

fn verb_of(statement: &Statement) -> Verb {
    match statement {
        Statement::Select(_) => Verb::Get,
        Statement::Exists(_) => Verb::Check,
        Statement::Insert { .. } => Verb::Put,
        Statement::Update { .. } => Verb::Update,
        Statement::Delete { .. } => Verb::Delete,
    }
}

/// One of several statements: its table, if it was understood, and its result.
pub type Member = (Option<String>, Result<Answer, Error>);

/// Executes statements, each by itself. Errors: they do not go together.
pub async fn batch(node: &Guarded, mut asks: Vec<Ask>) -> Result<Vec<Member>, Error> {
    let mut understood = Vec::with_capacity(asks.len());
    for ask in &mut asks {
        understood.push(understand(node, &ask.statement, std::mem::take(&mut ask.parameters)).await);
    }
    let (mut reads, mut writes, mut keys) = (0, 0, BTreeSet::new());
    for known in &mut understood {
        let Ok(statement) = known else { continue };
        let is_read = matches!(statement, Statement::Select(_));
        *(if is_read { &mut reads } else { &mut writes }) += 1;
        let Ok(target) = target_of(node, statement).await else { continue }; // `run` says why
        match item_of(statement, target.schema()) {
            Ok(key) => {
                if target.stored_key(&key).is_ok_and(|key| !keys.insert(key)) {
                    return Err(invalid("Provided list of item keys contains duplicates"));
                }
            }
            Err(error) if is_read && (error == invalid(NO_KEY) || statement.index().is_some()) => {
                *known = Err(invalid(NO_KEY_IN_BATCH))
            }
            Err(_) => {}
        }
    }
    if reads > 0 && writes > 0 {
        return Err(invalid("Read and write requests together in the same batch is not supported."));
    }
    let tables: Vec<_> =
        understood.iter().map(|known| known.as_ref().ok().map(|known| known.table().to_owned())).collect();
    let done = understood.into_iter().zip(&asks).map(|(statement, ask)| async move {
        run(node, statement?, ask, 0).await.map_err(without_expression)
    });
    Ok(tables.into_iter().zip(join_all(done).await).collect())
}

/// The key of the item that a statement is about.
fn item_of(statement: &Statement, schema: &KeySchema) -> Result<Item, Error> {
    let (source, condition) = match statement {
        Statement::Select(select) | Statement::Exists(select) => (&select.source, &select.condition),
        Statement::Update { source, condition, .. } | Statement::Delete { source, condition, .. } => {
            (source, condition)
        }
        Statement::Insert { item, .. } => {
            return Ok(item.to_item().ok_or_else(|| invalid(NO_KEY))?.outline(schema.names()));
        }
    };
    let named = parts(condition.clone());
    // A read has no other condition.
    let is_plain = !matches!(statement, Statement::Select(_)) || named.len() == schema.names().count();
    match is_plain && schema.names().all(|name| named.iter().any(|part| is_equality(part, name.as_str()))) {
        true => Ok(whole_key(source, condition.clone(), schema)?.0),
        false => Err(invalid(NO_KEY)),
    }
}

/// A write that a statement asks for.
struct Write {
    act: Act,
    parameters: Parameters,
    returns: Returns,
}

impl Write {
    fn of(statement: Statement, schema: &KeySchema) -> Result<Self, Error> {
        let mut text = Text::default();
        let exists = Path(vec![Step::Name(schema.partition.name.to_string())]);
        let (act, update, condition, returns) = match statement {
            Statement::Insert { item, .. } => {
                let item = item.to_item().ok_or_else(|| invalid("An item is a map: {'id': ..}"))?;
                let keys = item.outline(schema.names());
                for key in std::iter::once(&schema.partition).chain(&schema.sort) {
                    keys.get(key.name.as_str())
                        .map_or(Ok(()), |value| check_key(key, value))
                        .map_err(Error::Invalid)?;
                }
                let condition = format!("attribute_not_exists({})", text.path(&exists));
                (Act::Put(item), None, Some(condition), Returns::Nothing)
            }
            Statement::Update { source, changes, condition, returning } => {
                let (key, rest) = whole_key(&source, condition, schema)?;
                let update = text.update(&changes);
                let exists = format!("attribute_exists({})", text.path(&exists));
                let rest = rest.iter().map(|part| text.condition(part));
                let condition = std::iter::once(exists).chain(rest).collect::<Vec<_>>().join(" AND ");
                (Act::Update(key), Some(update), Some(condition), returns(returning))
            }
            Statement::Delete { source, condition, returning } => {
                if let Some(Returning { is_all, is_old }) = returning.filter(|it| !it.is_all || !it.is_old) {
                    let what = (if is_all { "ALL" } else { "MODIFIED" }, if is_old { "OLD" } else { "NEW" });
                    return Err(invalid(format!(
                        "Invalid returning clause: RETURNING {} {} *. Only RETURNING ALL OLD * is allowed in DELETE \
                         statements.",
                        what.0, what.1
                    )));
                }
                let (key, rest) = whole_key(&source, condition, schema)?;
                let condition = (!rest.is_empty()).then(|| {
                    let rest = rest.iter().map(|part| text.condition(part)).collect::<Vec<_>>().join(" AND ");
                    format!("attribute_not_exists({}) OR {rest}", text.path(&exists))
                });
                (Act::Delete(key), None, condition, returns(returning))
            }
            Statement::Exists(select) => {
                let (key, rest) = whole_key(&select.source, select.condition, schema)
                    .map_err(|error| if error == invalid(NO_KEY) { invalid(NO_CHECK) } else { error })?;
                if rest.is_empty() {
                    return Err(invalid(NO_CHECK));
                }
                let rest = rest.iter().map(|part| text.condition(part)).collect::<Vec<_>>().join(" AND ");
                (
                    Act::Check(key),
                    None,
                    Some(format!("attribute_exists({}) AND {rest}", text.path(&exists))),
                    Returns::Nothing,
                )
            }
            Statement::Select(_) => return Err(Error::Internal),
        };
        let parameters = Parameters { condition, update, ..placeholders(text) };
        Ok(Self { act, parameters, returns })
    }
}

fn returns(returning: Option<Returning>) -> Returns {
    match returning {
        None => Returns::Nothing,
        Some(Returning { is_all: true, is_old: true }) => Returns::AllOld,
        Some(Returning { is_all: true, is_old: false }) => Returns::AllNew,
        Some(Returning { is_all: false, is_old: true }) => Returns::UpdatedOld,
        Some(Returning { is_all: false, is_old: false }) => Returns::UpdatedNew,
    }
}

/// The key that a condition names whole, and the rest of the condition.
fn whole_key(
    source: &Source,
    condition: Option<Condition>,
    schema: &KeySchema,
) -> Result<(Item, Vec<Condition>), Error> {
    if source.index.is_some() {
        return Err(invalid("Reads on indices are not supported within transactions."));
    }
    let (mut rest, mut key) = (parts(condition), Item::new());
    for attribute in std::iter::once(&schema.partition).chain(&schema.sort) {
        let at = rest.iter().position(|part| is_equality(part, attribute.name.as_str()));
        let at = at.ok_or_else(|| invalid(NO_KEY))?;
        if let Condition::Compare(_, _, Operand::Value(value)) = rest.remove(at) {
            check_key(attribute, value.outline()).map_err(Error::Invalid)?;
            key.insert(attribute.name.clone(), value.outline().clone());
        }
    }
    Ok((key, rest))
}

// ---- transactions

/// One result of a transaction of reads: nothing if there is no such item.
pub type Found = Option<Bytes>;

/// Executes statements together: all reads or all writes.
pub async fn transact(
    node: &Guarded,
    statements: Vec<(String, Vec<SharedValue>, bool)>,
    options: Options,
) -> Result<(Vec<Found>, Vec<Consumed>), Error> {
    let mut parsed = Vec::with_capacity(statements.len());
    for (at, (statement, parameters, shows_rejected)) in statements.into_iter().enumerate() {
        let statement = understand(node, &statement, parameters).await.map_err(|error| place(at, error))?;
        parsed.push((statement, shows_rejected));
    }
    let reads = parsed.iter().filter(|(statement, _)| matches!(statement, Statement::Select(_))).count();
    if reads > 0 && reads < parsed.len() {
        let why =
            "ExecuteTransaction API does not support both read and write operations in the same request.";
        return Err(invalid(why));
    }
    let (mut gets, mut columns, mut actions, mut inserts) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (at, (statement, shows_rejected)) in parsed.into_iter().enumerate() {
        let table = statement.table().to_owned();
        let target = match target_of(node, &statement).await {
            Err(Error::NotFound(_)) if reads > 0 => {
                return Err(transactions::cancelled(reads, at, Reason::NoTable));
            }
            found => found?,
        };
        let told = |error| place(at, error);
        if let Statement::Select(select) = statement {
            let (key, rest) = whole_key(&select.source, select.condition, target.schema())
                .map_err(|error| if error == invalid(NO_KEY) { invalid(NO_KEY_TOGETHER) } else { error })
                .map_err(told)?;
            if !rest.is_empty() {
                return Err(place(at, invalid(NO_KEY_TOGETHER)));
            }
            selects::refuse_overlaps(node, &select.columns).map_err(told)?;
            columns.push(select.columns);
            gets.push(Get { table, key, parsed: parameters::parse(None, node)? });
            continue;
        }
        inserts.push(matches!(statement, Statement::Insert { .. }));
        let write = Write::of(statement, target.schema()).map_err(told)?;
        if write.returns != Returns::Nothing {
            return Err(place(at, invalid("RETURNING clause is not supported in ExecuteTransaction.")));
        }
        let parsed = parameters::parse(write.parameters.given(), node).map_err(told)?;
        actions.push(Action { table, act: write.act, parsed, shows_rejected });
    }
    if reads > 0 {
        let got = transactions::get(node, gets, options.counting).await?;
        let found = got
            .items
            .iter()
            .zip(&columns)
            .map(|(item, columns)| item.as_ref().map(|item| shown(item, columns)).transpose());
        return Ok((found.collect::<Result<_, _>>()?, got.consumed));
    }
    let written = transactions::write(node, actions, options).await.map_err(|error| {
        if let Error::Cancelled(reasons) = error {
            return Error::Cancelled(duplicates(reasons, &inserts));
        }
        error
    })?;
    Ok((Vec::new(), written.consumed))
}

/// Adds to an error which statement of a transaction it is about.
fn place(at: usize, error: Error) -> Error {
    let error = without_expression(error);
    if let Error::Invalid(why) = error {
        return invalid(format!("Validation failed in TransactStatements[{at}]: {why}"));
    }
    error
}

/// What a failed condition is for an insertion.
fn duplicates(reasons: Vec<Option<Reason>>, inserts: &[bool]) -> Vec<Option<Reason>> {
    let told = reasons.into_iter().zip(inserts).map(|(reason, is_insert)| match reason {
        Some(Reason::Rejected(Rejected::Condition { .. })) if *is_insert => Some(Reason::Duplicate),
        reason => reason,
    });
    told.collect()
}
