//! Violated constraints, and how each operation words them.
//!
//! DynamoDB checks requests in two layers, which word the same fault differently:
//! - The *model's* layer checks every constraint of the service model and lists all violations, with the values as
//!   sent. Operations on tables and streams use it.
//! - The *newer* layer of operations on items works in steps, and reports only the first step with a violation: sizes
//!   and ranges; names of tables and most enumerations; then, after expressions, the rest (`operations` does that).
//!   It cannot read some requests, for example one without a required member: the model's layer then checks those.
//!
//! All these faults are in an envelope: "2 validation errors detected: ...; ...". The same envelope is around every
//! other fault of a write of one item that can be found without its table (`enveloped`).
//!
//! Sources: answers of AWS, recorded in several regions in October and November 2026.

use std::fmt::Display;

use watertable_core::{
    model::{self, TableName},
    stream::table_in_arn,
};
use watertable_engine::node::Error;

use super::{At, Checked};
use crate::aws::error::Fault;

pub(crate) use watertable_engine::operations::indexes::invalid_parameter;

/// Maximum number of reported violations.
const TOLD_MAX: usize = 10;
/// Maximum characters of a value in a message. Our own limit; the longest valid value of a shape is a bit longer.
const SHOWN_MAX: usize = 1000;

/// Which operation a request is for, as far as the wording depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wording {
    CreateTable,
    /// Another operation on one table.
    Table,
    /// An operation on tags, streams or the account.
    Model,
    /// PutItem and DeleteItem.
    Write,
    UpdateItem,
    /// GetItem, Query and Scan.
    Item,
    /// BatchGetItem and BatchWriteItem, which report unknown words together with the names of their tables.
    Batch,
    /// A transaction.
    Transaction,
}

/// What kind of constraint is violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A member must be present.
    Presence,
    /// A length or a range.
    Bound,
    /// An enumeration, or a pattern.
    Word,
    /// What stands for a table is not a plain name. It may be a valid ARN.
    TableName,
}

struct Violation {
    rule: Rule,
    /// The member, as in the service's model.
    member: String,
    /// The path in lower camel case, as the model's layer shows it.
    place: String,
    /// The path as the newer layer shows it.
    named: String,
    value: Option<String>,
    demand: String,
}

impl Violation {
    /// In the words of the model's layer.
    fn text(&self) -> String {
        let value = self.value.as_deref().map_or_else(|| "null".to_owned(), shortened);
        let Self { place, demand, .. } = self;
        format!("Value {value} at '{place}' failed to satisfy constraint: Member must {demand}")
    }
}

/// A value in quotes, as shown in messages; cut off if it is long.
fn shortened(value: &str) -> String {
    match value.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("'{}...'", &value[..end]),
        None => format!("'{value}'"),
    }
}

/// The violations of a request, in the order of its members.
#[derive(Default)]
pub(crate) struct Violations {
    found: Vec<Violation>,
    /// Whether the request holds something that the newer layer cannot read.
    is_strange: bool,
}

impl Violations {
    /// Adds a violation. `value`: as shown in messages; `None` if the member is absent.
    pub(crate) fn add(&mut self, rule: Rule, value: Option<&str>, at: &At<'_>, demand: impl Display) {
        self.is_strange |= rule == Rule::Presence;
        if self.found.len() < 2 * TOLD_MAX {
            self.found.push(Violation {
                rule,
                member: at.last_member().to_owned(),
                place: at.place(),
                named: at.named(),
                value: value.map(str::to_owned),
                demand: demand.to_string(),
            });
        }
    }

    /// Notes a value that the newer layer cannot read.
    pub(crate) fn add_strange(&mut self) {
        self.is_strange = true;
    }

    /// The message for the client; `None` if there is nothing to report now.
    pub(crate) fn message(&self, wording: Wording) -> Option<String> {
        let table = self.found.iter().find(|violation| violation.rule == Rule::TableName);
        let table = table.and_then(|violation| violation.value.as_deref()).unwrap_or_default();
        let is_table = |violation: &Violation| violation.place == "tableName";
        let no_table = self.of(Rule::Presence).find(|violation| violation.place == "tableName");
        match wording {
            Wording::CreateTable if no_table.is_some() => Some(NO_TABLE.to_owned()),
            Wording::Table if let Some(missing) = no_table => envelope(&[missing.text()]),
            Wording::CreateTable | Wording::Table
                if table.is_empty() && self.of(Rule::Bound).any(is_table) =>
            {
                let place = if matches!(wording, Wording::CreateTable) { "tableName" } else { "TableName" };
                envelope(&[format!(
                    "Value at '{place}' failed to satisfy constraint: Member must have length greater than or equal to 1"
                )])
            }
            Wording::CreateTable | Wording::Table => {
                let faults = table_faults(table, table.encode_utf16().count());
                if faults.is_empty() { self.all() } else { envelope(&faults) }
            }
            Wording::Model => self.all(),
            Wording::Transaction => self.of_transaction(),
            Wording::Write | Wording::UpdateItem | Wording::Item | Wording::Batch if self.is_strange => {
                self.all()
            }
            Wording::Batch => self.bounds(),
            Wording::Write | Wording::UpdateItem | Wording::Item => {
                self.bounds().or_else(|| self.words(table, wording))
            }
        }
    }

    /// The unknown words of a batch, for which [`message`](Self::message) has nothing.
    pub(crate) fn words_of_batch(request: &impl Checked) -> Vec<String> {
        let mut violations = Self::default();
        request.check(&At::REQUEST, &mut violations);
        violations.of(Rule::Word).map(Violation::text).collect()
    }

    fn of(&self, rule: Rule) -> impl Iterator<Item = &Violation> {
        self.found.iter().filter(move |violation| violation.rule == rule)
    }

    /// The message of the model's layer.
    fn all(&self) -> Option<String> {
        let texts = self.found.iter().filter(|violation| violation.rule != Rule::TableName);
        envelope(&texts.map(Violation::text).collect::<Vec<_>>())
    }

    /// The message for a transaction: a token that is too long comes alone, and names of tables with their place.
    fn of_transaction(&self) -> Option<String> {
        let is_token = |violation: &&Violation| violation.member == "ClientRequestToken";
        if let Some(token) = self.found.iter().find(is_token) {
            let Violation { named, demand, .. } = token;
            let text = format!("Value at '{named}' failed to satisfy constraint: Member must {demand}");
            return envelope(&[text]);
        }
        if self.is_strange {
            return self.all();
        }
        self.bounds().or_else(|| {
            let texts = self.found.iter().flat_map(|violation| {
                let value = violation.value.as_deref().unwrap_or_default();
                let place = |fault: String| fault.replace("'tableName'", &format!("'{}'", violation.place));
                match violation.rule {
                    Rule::TableName => {
                        table_faults(value, value.chars().count()).into_iter().map(place).collect()
                    }
                    Rule::Presence | Rule::Bound | Rule::Word => vec![violation.text()],
                }
            });
            envelope(&texts.collect::<Vec<_>>())
        })
    }

    /// The newer layer's first step.
    fn bounds(&self) -> Option<String> {
        let mut texts: Vec<_> =
            self.of(Rule::Bound).map(|violation| (&violation.named, &violation.demand)).collect();
        texts.sort_unstable();
        let texts = texts.iter().map(|(named, demand)| {
            format!("Value at '{named}' failed to satisfy constraint: Member must {demand}")
        });
        envelope(&texts.collect::<Vec<_>>())
    }

    /// The newer layer's second step.
    fn words(&self, table: &str, wording: Wording) -> Option<String> {
        let mut texts = table_faults(table, table.chars().count());
        if wording == Wording::UpdateItem {
            texts.reverse();
        } else {
            texts.truncate(1);
        }
        let mut returns = None;
        for violation in self.of(Rule::Word) {
            match violation.member.as_str() {
                "ConditionalOperator" | "ComparisonOperator" | "Select" => {} // reported after expressions
                "ReturnValues" => returns = Some(RETURN_VALUES),
                _ => texts.push(violation.text()),
            }
        }
        match (wording, returns, &texts[..]) {
            // The service checks these two by itself: the first one it meets is reported alone.
            (Wording::UpdateItem, Some(_), _) if table_faults(table, table.chars().count()).is_empty() => {
                envelope(&[RETURN_VALUES.to_owned()])
            }
            (Wording::UpdateItem, None, [only]) if only.contains("'returnConsumedCapacity'") => {
                Some(only.clone())
            }
            _ => {
                texts.extend(returns.map(str::to_owned));
                envelope(&texts)
            }
        }
    }
}

const NO_TABLE: &str = "The parameter 'TableName' is required but was not present in the request";

/// The text for an unknown `ReturnValues`. `UPDATE_NEW` is DynamoDB's; the word that it accepts is `UPDATED_NEW`.
const RETURN_VALUES: &str = "Failed to satisfy constraint: Member must satisfy enum value set: [ALL_OLD, UPDATED_OLD, ALL_NEW, UPDATE_NEW, NONE]";

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Error::Invalid(message.into())
}

/// The error for a missing member that no shape requires.
pub(crate) fn missing(place: &str) -> Error {
    invalid(format!(
        "1 validation error detected: Value null at '{place}' failed to satisfy constraint: Member must not be null"
    ))
}

pub(crate) fn envelope(faults: &[String]) -> Option<String> {
    let count = faults.len().min(TOLD_MAX);
    let errors = if count == 1 { "error" } else { "errors" };
    (count > 0).then(|| format!("{count} validation {errors} detected: {}", faults[..count].join("; ")))
}

/// Puts a fault of a write of one item into the envelope, if it is one that can be found without the table.
pub(crate) fn enveloped(fault: Fault) -> Fault {
    let message = if let Fault::Value(error) = &fault
        && !error.is_unreadable()
        && *error != model::Error::ItemTooLarge
    {
        error.to_string()
    } else if let Fault::Node(Error::Invalid(message)) = &fault {
        message.clone()
    } else {
        return fault;
    };
    Error::Invalid(format!("1 validation error detected: {message}")).into()
}

/// What is wrong with the name or ARN of a table; nothing for an empty text, whose length is another constraint.
fn table_faults(text: &str, length: usize) -> Vec<String> {
    let violation =
        |why: &str| format!("Value {} at 'tableName' failed to satisfy constraint: {why}", shortened(text));
    let name = table_in_arn(text);
    if text.is_empty() || name.is_some_and(|name| TableName::parse(name).is_ok()) {
        return Vec::new();
    }
    if text.starts_with("arn:") {
        let is_stream = text.contains("/stream/") || text.contains(":stream/");
        return vec![violation(if is_stream { "Invalid resource type" } else { ARN_FORMAT })];
    }
    TableName::faults(text, length).map(|demand| violation(&format!("Member must {demand}"))).collect()
}

const ARN_FORMAT: &str = "Valid ARN format is 'arn:<awsPartition>:<vendor>:<region>:<subscriber>:resourceType/resourceName', where Resource \
     name must have length less than or equal to 255, Resource name must have length greater than or equal to 3, \
     Resource name must satisfy regular expression pattern: [a-zA-Z0-9_.-]+";

#[cfg(test)]
#[path = "violations_test.rs"]
mod tests;
