//! PartiQL statements: each becomes one of the other operations. `selects` reads; writes name one item by its whole key.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::join_all;
use watertable_core::{
    expression::ast::Comparator,
    model::{Item, KeySchema, SharedValue, format, id::CallId},
    partiql::{
        Condition, Operand, Path, Returning, Source, Statement, Step, Text, check_key, is_equality, parse,
        parts,
    },
    partition::{CancelReason, ReturnImage, WriteRejection},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    bug,
    capacity::{ConsumedCapacity, ReturnCapacity},
    invalid,
    items::{self, WriteOptions},
    parameters::{self, Parameters},
    selects::{self, project},
    target::Target,
    transactions::{self, Action, ActionKind, Get, Options},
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
const NO_KEY_IN_TRANSACTION: &str =
    "Select statements within ExecuteTransaction must specify the primary key in the where clause.";
const NO_CHECK: &str = "EXISTS() must contain a single item read with additional condition";

/// A statement and its options.
#[derive(Debug, Default)]
pub struct StatementRequest {
    pub statement: String,
    pub parameters: Vec<SharedValue>,
    pub consistent: bool,
    pub limit: Option<u32>,
    /// Where to continue: `next` of the previous response.
    pub next: Option<String>,
    pub return_capacity: ReturnCapacity,
    pub shows_rejected: bool,
    pub call: Option<CallId>,
}

/// The result of a statement.
#[derive(Debug, Default)]
pub struct StatementOutput {
    /// Encoded items.
    pub items: Vec<Bytes>,
    pub next: Option<String>,
    pub last_key: Option<Item>,
    pub consumed: Option<ConsumedCapacity>,
}

/// Parses a statement, and checks all that can be known without its table.
async fn parse_statement(
    caller: &Guarded,
    text: &str,
    parameters: Vec<SharedValue>,
) -> Result<Statement, Error> {
    if !(1..=LENGTH_MAX).contains(&text.chars().count()) {
        return Err(invalid(format!("a statement has 1 to {LENGTH_MAX} characters")));
    }
    let statement = parse(text, parameters).map_err(Error::Invalid)?;
    items::admit(caller, verb_of(&statement), statement.table(), statement.index()).await?;
    let (condition, changes) = match &statement {
        Statement::Select(select) | Statement::Exists(select) => (&select.condition, &[][..]),
        Statement::Update { condition, changes, .. } => (condition, &changes[..]),
        Statement::Delete { condition, .. } => (condition, &[][..]),
        Statement::Insert { .. } => (&None, &[][..]),
    };
    let check = |text: Text, filter: Option<String>, update: Option<String>| {
        let given = Parameters { filter, update, ..placeholders(text) };
        parameters::parse(given.given(), caller).map(drop).map_err(without_expression)
    };
    let mut pending: Vec<&Condition> = condition.iter().collect();
    while let Some(next) = pending.pop() {
        match next {
            Condition::And(all) | Condition::Or(all) => pending.extend(all.iter().rev()),
            Condition::Not(next) => pending.push(next),
            // Their operands may have any type.
            Condition::In(..) | Condition::Compare(_, Comparator::Equal | Comparator::NotEqual, _) => {}
            Condition::Compare(..) | Condition::Between(..) | Condition::Call(..) => {
                let mut text = Text::default();
                let filter = text.condition(next);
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

/// Removes the name of the expression from a message: the client has sent none.
fn without_expression(error: Error) -> Error {
    if let Error::Invalid(message) = &error
        && let Some((kind, message)) =
            message.strip_prefix("Invalid ").and_then(|message| message.split_once("Expression: "))
        && !kind.contains(' ')
    {
        return invalid(message);
    }
    error
}

/// Executes a statement.
pub async fn execute(caller: &Guarded, mut request: StatementRequest) -> Result<StatementOutput, Error> {
    let digest = xxh3_64(&format::encode_key(&(&request.statement, &request.parameters)));
    let statement =
        parse_statement(caller, &request.statement, std::mem::take(&mut request.parameters)).await?;
    run(caller, statement, &request, digest).await.map_err(without_expression)
}

async fn run(
    caller: &Guarded,
    statement: Statement,
    request: &StatementRequest,
    digest: u64,
) -> Result<StatementOutput, Error> {
    match statement {
        Statement::Select(select) => selects::read(caller, select, request, digest).await,
        Statement::Exists(_) => Err(invalid("EXISTS() is only supported in ExecuteTransaction")),
        write @ (Statement::Insert { .. } | Statement::Update { .. } | Statement::Delete { .. }) => {
            let table = write.table().to_owned();
            let target = target_of(caller, &write).await?;
            let write = Write::of(write, target.schema())?;
            let (parsed, return_capacity) =
                (parameters::parse(write.parameters.given(), caller)?, request.return_capacity);
            let (shows_rejected, call, returns) = (request.shows_rejected, request.call, write.returns);
            let options = WriteOptions { parsed, returns, shows_rejected, return_capacity, call };
            let written = match write.kind {
                ActionKind::Put(item) => {
                    let put = items::put(caller, &table, &item, options).await;
                    let exists = matches!(put, Err(Error::ConditionFailed { .. }));
                    if exists { Err(Error::Duplicate) } else { put }?
                }
                ActionKind::Update(key) => items::update(caller, &table, &key, options).await?,
                ActionKind::Delete(key) => items::delete(caller, &table, &key, options).await?,
                ActionKind::Check(_) => return Err(bug("a check outside a transaction")),
            };
            let (items, consumed) = (written.attributes.into_iter().collect(), written.consumed);
            Ok(StatementOutput { items, consumed, ..StatementOutput::default() })
        }
    }
}

/// The table of a statement about one item.
async fn target_of(caller: &Guarded, statement: &Statement) -> Result<Target, Error> {
    Target::find(caller, verb_of(statement), statement.table()).await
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

/// One of several statements: its table, if it could be parsed, and its result.
pub type BatchResult = (Option<String>, Result<StatementOutput, Error>);

/// Executes statements, each by itself. Errors: they mix reads and writes, or name an item twice.
///
/// `is_repeat`: an earlier attempt of the call may have done them. A write that is unavailable now is then unknown.
pub async fn batch(
    caller: &Guarded,
    mut requests: Vec<StatementRequest>,
    is_repeat: bool,
) -> Result<Vec<BatchResult>, Error> {
    let mut statements = Vec::with_capacity(requests.len());
    for request in &mut requests {
        let parameters = std::mem::take(&mut request.parameters);
        statements.push(parse_statement(caller, &request.statement, parameters).await);
    }
    let (mut reads, mut writes, mut keys) = (0, 0, BTreeSet::new());
    for parsed in &mut statements {
        let Ok(statement) = parsed else { continue };
        let is_read = matches!(statement, Statement::Select(_));
        *(if is_read { &mut reads } else { &mut writes }) += 1;
        let Ok(target) = target_of(caller, statement).await else { continue }; // `run` says why
        match item_key(statement, target.schema()) {
            Ok(Some(key)) => {
                if target.stored_key(&key).is_ok_and(|key| !keys.insert(key)) {
                    return Err(invalid("Provided list of item keys contains duplicates"));
                }
            }
            Ok(None) if is_read => *parsed = Err(invalid(NO_KEY_IN_BATCH)),
            Err(_) if is_read && statement.index().is_some() => *parsed = Err(invalid(NO_KEY_IN_BATCH)),
            Ok(None) | Err(_) => {}
        }
    }
    if reads > 0 && writes > 0 {
        return Err(invalid("Read and write requests together in the same batch is not supported."));
    }
    let tables = statements.iter().map(|parsed| Some(parsed.as_ref().ok()?.table().to_owned()));
    let tables: Vec<_> = tables.collect();
    let results = statements.into_iter().zip(&requests).map(|(statement, request)| async move {
        run(caller, statement?, request, 0).await.map_err(without_expression)
    });
    let mut results = join_all(results).await;
    if is_repeat && writes > 0 {
        doubt_unavailable(&mut results)?;
    }
    Ok(tables.into_iter().zip(results).collect())
}

/// An earlier attempt may have done the writes that are unavailable now. Errors: all are, so the client repeats the call.
fn doubt_unavailable<T>(results: &mut [Result<T, Error>]) -> Result<(), Error> {
    let is_unavailable = |result: &Result<T, Error>| result.as_ref().is_err_and(Error::is_unavailable);
    if let [Err(first), ..] = &*results
        && results.iter().all(is_unavailable)
    {
        return Err(first.clone());
    }
    results
        .iter_mut()
        .filter(|result| is_unavailable(result))
        .for_each(|result| *result = Err(Error::Unknown));
    Ok(())
}

/// The key of the item that a statement is about; `None` if it does not name exactly one.
fn item_key(statement: &Statement, schema: &KeySchema) -> Result<Option<Item>, Error> {
    let (source, condition) = match statement {
        Statement::Select(select) | Statement::Exists(select) => (&select.source, &select.condition),
        Statement::Update { source, condition, .. } | Statement::Delete { source, condition, .. } => {
            (source, condition)
        }
        Statement::Insert { item, .. } => {
            return Ok(item.to_item().map(|item| item.outline(schema.names())));
        }
    };
    let named = parts(condition.clone());
    // A read has no other condition.
    let is_plain = !matches!(statement, Statement::Select(_)) || named.len() == schema.names().count();
    match is_plain && schema.names().all(|name| named.iter().any(|part| is_equality(part, name.as_str()))) {
        true => whole_key(source, condition.clone(), schema, NO_KEY).map(|(key, _)| Some(key)),
        false => Ok(None),
    }
}

/// The write of a statement.
struct Write {
    kind: ActionKind,
    parameters: Parameters,
    returns: ReturnImage,
}

impl Write {
    fn of(statement: Statement, schema: &KeySchema) -> Result<Self, Error> {
        let mut text = Text::default();
        let exists = Path(vec![Step::Name(schema.partition.name.to_string())]);
        let (kind, update, condition, returns) = match statement {
            Statement::Insert { item, .. } => {
                let item = item.to_item().ok_or_else(|| invalid("An item is a map: {'id': ..}"))?;
                let keys = item.outline(schema.names());
                for key in std::iter::once(&schema.partition).chain(&schema.sort) {
                    keys.get(key.name.as_str())
                        .map_or(Ok(()), |value| check_key(key, value))
                        .map_err(Error::Invalid)?;
                }
                let condition = format!("attribute_not_exists({})", text.path(&exists));
                (ActionKind::Put(item), None, Some(condition), ReturnImage::Nothing)
            }
            Statement::Update { source, changes, condition, returning } => {
                let (key, rest) = whole_key(&source, condition, schema, NO_KEY)?;
                let update = text.update(&changes);
                let exists = format!("attribute_exists({})", text.path(&exists));
                let rest = rest.iter().map(|part| text.condition(part));
                let condition = std::iter::once(exists).chain(rest).collect::<Vec<_>>().join(" AND ");
                (ActionKind::Update(key), Some(update), Some(condition), returns(returning))
            }
            Statement::Delete { source, condition, returning } => {
                if let Some(Returning { is_all, is_old }) = returning.filter(|it| !it.is_all || !it.is_old) {
                    let (scope, age) =
                        (if is_all { "ALL" } else { "MODIFIED" }, if is_old { "OLD" } else { "NEW" });
                    return Err(invalid(format!(
                        "Invalid returning clause: RETURNING {scope} {age} *. Only RETURNING ALL OLD * is allowed in DELETE \
                         statements."
                    )));
                }
                let (key, rest) = whole_key(&source, condition, schema, NO_KEY)?;
                let condition = (!rest.is_empty()).then(|| {
                    let rest = rest.iter().map(|part| text.condition(part)).collect::<Vec<_>>().join(" AND ");
                    format!("attribute_not_exists({}) OR {rest}", text.path(&exists))
                });
                (ActionKind::Delete(key), None, condition, returns(returning))
            }
            Statement::Exists(select) => {
                let (key, rest) = whole_key(&select.source, select.condition, schema, NO_CHECK)?;
                if rest.is_empty() {
                    return Err(invalid(NO_CHECK));
                }
                let rest = rest.iter().map(|part| text.condition(part)).collect::<Vec<_>>().join(" AND ");
                let condition = format!("attribute_exists({}) AND {rest}", text.path(&exists));
                (ActionKind::Check(key), None, Some(condition), ReturnImage::Nothing)
            }
            Statement::Select(_) => return Err(bug("a SELECT is not a write")),
        };
        let parameters = Parameters { condition, update, ..placeholders(text) };
        Ok(Self { kind, parameters, returns })
    }
}

fn returns(returning: Option<Returning>) -> ReturnImage {
    match returning {
        None => ReturnImage::Nothing,
        Some(Returning { is_all: true, is_old: true }) => ReturnImage::AllOld,
        Some(Returning { is_all: true, is_old: false }) => ReturnImage::AllNew,
        Some(Returning { is_all: false, is_old: true }) => ReturnImage::UpdatedOld,
        Some(Returning { is_all: false, is_old: false }) => ReturnImage::UpdatedNew,
    }
}

/// The key that a condition names whole, and the rest of the condition. `no_key`: the message if it does not.
fn whole_key(
    source: &Source,
    condition: Option<Condition>,
    schema: &KeySchema,
    no_key: &str,
) -> Result<(Item, Vec<Condition>), Error> {
    if source.index.is_some() {
        return Err(invalid("Reads on indices are not supported within transactions."));
    }
    let (mut rest, mut key) = (parts(condition), Item::new());
    for attribute in std::iter::once(&schema.partition).chain(&schema.sort) {
        let at = rest.iter().position(|part| is_equality(part, attribute.name.as_str()));
        let at = at.ok_or_else(|| invalid(no_key))?;
        if let Condition::Compare(_, _, Operand::Value(value)) = rest.remove(at) {
            check_key(attribute, value.outline()).map_err(Error::Invalid)?;
            key.insert(attribute.name.clone(), value.outline().clone());
        }
    }
    Ok((key, rest))
}

/// Executes statements as a transaction: all reads or all writes. For reads, returns each item that exists. Of each request,
/// only the statement, its parameters and `shows_rejected` count.
pub async fn transact(
    caller: &Guarded,
    statements: Vec<StatementRequest>,
    options: Options,
) -> Result<(Vec<Option<Bytes>>, Vec<ConsumedCapacity>), Error> {
    let mut parsed = Vec::with_capacity(statements.len());
    for (at, request) in statements.into_iter().enumerate() {
        let statement = parse_statement(caller, &request.statement, request.parameters).await;
        parsed.push((statement.map_err(|error| at_statement(at, error))?, request.shows_rejected));
    }
    let reads = parsed.iter().filter(|(statement, _)| matches!(statement, Statement::Select(_))).count();
    if reads > 0 && reads < parsed.len() {
        return Err(invalid(
            "ExecuteTransaction API does not support both read and write operations in the same request.",
        ));
    }
    let (mut gets, mut columns, mut actions, mut inserts) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (at, (statement, shows_rejected)) in parsed.into_iter().enumerate() {
        let table = statement.table().to_owned();
        let target = match target_of(caller, &statement).await {
            Err(Error::NotFound(_)) if reads > 0 => {
                return Err(transactions::cancelled(reads, at, CancelReason::NoTable));
            }
            found => found?,
        };
        let with_position = |error| at_statement(at, error);
        if let Statement::Select(select) = statement {
            let (key, rest) =
                whole_key(&select.source, select.condition, target.schema(), NO_KEY_IN_TRANSACTION)
                    .map_err(with_position)?;
            if !rest.is_empty() {
                return Err(at_statement(at, invalid(NO_KEY_IN_TRANSACTION)));
            }
            selects::check_overlaps(caller, &select.columns).map_err(with_position)?;
            columns.push(select.columns);
            gets.push(Get { table, key, parsed: parameters::parse(None, caller)? });
            continue;
        }
        inserts.push(matches!(statement, Statement::Insert { .. }));
        let write = Write::of(statement, target.schema()).map_err(with_position)?;
        if write.returns != ReturnImage::Nothing {
            return Err(with_position(invalid("RETURNING clause is not supported in ExecuteTransaction.")));
        }
        let parsed = parameters::parse(write.parameters.given(), caller).map_err(with_position)?;
        actions.push(Action { table, kind: write.kind, parsed, shows_rejected });
    }
    if reads > 0 {
        let output = transactions::get(caller, gets, options.return_capacity).await?;
        let found = output
            .items
            .iter()
            .zip(&columns)
            .map(|(item, columns)| item.as_ref().map(|item| project(item, columns)).transpose());
        return Ok((found.collect::<Result<_, _>>()?, output.consumed));
    }
    let written = transactions::write(caller, actions, options).await.map_err(|error| {
        if let Error::Cancelled(reasons) = error {
            return Error::Cancelled(mark_duplicates(reasons, &inserts));
        }
        error
    })?;
    Ok((Vec::new(), written.consumed))
}

/// Adds to an error which statement of a transaction it is about.
fn at_statement(at: usize, error: Error) -> Error {
    let error = without_expression(error);
    if let Error::Invalid(message) = error {
        return invalid(format!("Validation failed in TransactStatements[{at}]: {message}"));
    }
    error
}

/// Reports the failed condition of an insertion as a duplicate.
fn mark_duplicates(reasons: Vec<Option<CancelReason>>, inserts: &[bool]) -> Vec<Option<CancelReason>> {
    let reasons = reasons.into_iter().zip(inserts).map(|(reason, is_insert)| match reason {
        Some(CancelReason::Rejected(WriteRejection::Condition { .. })) if *is_insert => {
            Some(CancelReason::Duplicate)
        }
        reason => reason,
    });
    reasons.collect()
}
