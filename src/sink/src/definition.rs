//! What a sink is asked to do, and what it saves in the destination.

use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use watertable_core::{
    delivery::RecordFormat,
    model::{KeySchema, TableName},
};

use crate::{Address, Error, Kind};

/// The newest form of [`Progress`].
const VERSION: u32 = 1;
/// None of these rounds or cuts a value silently, but for the obvious: `double precision`, and `date`.
const COLUMN_TYPES: [&str; 11] = [
    "text",
    "numeric",
    "bigint",
    "integer",
    "double precision",
    "boolean",
    "timestamptz",
    "date",
    "uuid",
    "bytea",
    "jsonb",
];

/// What a sink is to do.
#[derive(Clone)]
pub struct Options {
    /// The destination.
    pub address: Address,
    /// The tables.
    pub tables: Vec<(TableName, Selection)>,
    /// The table for what the destination refuses; absent: that stops the sink.
    pub failure_table: Option<TableName>,
    /// Whether to begin anew, whatever progress is saved.
    pub copies_again: bool,
    /// Whether a beginning leaves out the items that exist.
    pub skips_copy: bool,
    /// Whether to end once the destination has all writes from before the start.
    pub until_idle: bool,
}

/// What the destination gets of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Patterns, of which one must match; none: all does.
    pub filters: Vec<String>,
    /// The attributes that have columns of their own.
    pub columns: Vec<Column>,
    /// The form of messages.
    pub format: RecordFormat,
}

/// An attribute with a column of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    pub(crate) name: String,
    kind: String,
}

impl Column {
    /// Its type in SQL. What was read from a destination is not trusted to be one.
    pub(crate) fn kind(&self) -> &'static str {
        COLUMN_TYPES.into_iter().find(|kind| *kind == self.kind).unwrap_or("text")
    }
}

impl FromStr for Column {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text.rsplit_once(':').map(|(name, kind)| (name.to_owned(), kind.to_lowercase())) {
            Some((name, kind)) if !name.is_empty() && COLUMN_TYPES.contains(&&*kind) => {
                Ok(Self { name, kind })
            }
            _ => Err(Error::Invalid(format!(
                "a column is ATTRIBUTE:TYPE, not {text}; the types are {}",
                COLUMN_TYPES.join(", ")
            ))),
        }
    }
}

impl Selection {
    /// Whether they differ at most in their order.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        let includes = |one: &Self, other: &Self| {
            other.filters.iter().all(|it| one.filters.contains(it))
                && other.columns.iter().all(|it| one.columns.contains(it))
        };
        self.format == other.format && includes(self, other) && includes(other, self)
    }

    /// As the options of the command.
    pub(crate) fn flags(&self) -> String {
        let quoted = |flag: &str, value: &str| format!("--{flag} '{}'", value.replace('\'', r"'\''"));
        let filters = self.filters.iter().map(|pattern| quoted("filter", pattern));
        let columns = self.columns.iter().map(|it| quoted("column", &format!("{}:{}", it.name, it.kind)));
        let format = (self.format == RecordFormat::Plain).then(|| "--format plain".to_owned());
        filters
            .chain(columns)
            .chain(format)
            .reduce(|all, flag| all + " " + &flag)
            .unwrap_or("none".to_owned())
    }
}

impl Options {
    /// Checks what needs no connection.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let kind = self.address.kind;
        for (at, (name, selection)) in self.tables.iter().enumerate() {
            let is_of_items =
                |pattern: &String| serde_json::from_str(pattern).is_ok_and(|it| is_of_items("", &it));
            let why = if self.tables[..at].iter().any(|(earlier, _)| earlier == name) {
                &format!("table {name} is named twice")
            } else if self.failure_table.as_ref() == Some(name) {
                "the failure table must not be one of the sink's tables"
            } else if kind != Kind::Postgres && !selection.columns.is_empty() {
                "--column is only for PostgreSQL"
            } else if !kind.is_mirror() && self.copies_again && at > 0 {
                "with NATS, --copy-again skips the changes that are not sent yet: run it for one table, with --until-idle"
            } else if kind.is_mirror() && self.skips_copy {
                "--no-copy is only for NATS: a mirror has all items"
            } else if kind.is_mirror() && !selection.filters.iter().all(is_of_items) {
                "the filter of a mirror selects items, so it can only test dynamodb.NewImage and dynamodb.Keys"
            } else {
                continue;
            };
            return Err(Error::Invalid(why.to_owned()));
        }
        Ok(())
    }
}

/// Whether the part of a pattern at this path tests nothing but the item.
fn is_of_items(path: &str, part: &Value) -> bool {
    let is_member_of_items = |(name, member): (&String, &Value)| match member {
        Value::Array(choices) if name == "$or" => choices.iter().all(|choice| is_of_items(path, choice)),
        _ => is_of_items(&format!("{path}{name}."), member),
    };
    path.starts_with("dynamodb.NewImage.")
        || path.starts_with("dynamodb.Keys.")
        || part.as_object().is_some_and(|members| members.iter().all(is_member_of_items))
}

/// A table of a sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Table {
    pub name: TableName,
    pub key: KeySchema,
    pub selection: Selection,
}

/// How far a destination has a table. It is saved there as JSON, so its names stay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    version: u32,
    /// Random. It names the consumer.
    pub id: String,
    pub table: Table,
    /// How many copies were begun.
    pub copy: u32,
    /// See `ConsumerOpened.timeline`.
    pub timeline: String,
    /// The destination has all changes before it, and perhaps later ones. Absent: a copy is due.
    pub position: Option<String>,
    /// It has all changes up to this time, ms since 1970. Absent: the copy is not complete.
    pub resolved_ms: Option<u64>,
    /// What shows that a destination without transactions still has all this: see its file.
    pub witness: u64,
}

impl Progress {
    pub(crate) fn new(table: &Table) -> Self {
        Self {
            version: VERSION,
            id: random_id(),
            table: table.clone(),
            copy: 0,
            timeline: String::new(),
            position: None,
            resolved_ms: None,
            witness: 0,
        }
    }

    /// The progress in a mirror that is made anew, and is empty.
    pub(crate) fn reset(&self, table: &Table) -> Self {
        Self { id: self.id.clone(), ..Self::new(table) }
    }

    pub(crate) fn encode(&self) -> String {
        serde_json::to_string(self).expect("plain values serialize")
    }

    pub(crate) fn decode(text: &str) -> Result<Self, Error> {
        let why = match serde_json::from_str::<Self>(text) {
            Ok(progress) if progress.version <= VERSION => return Ok(progress),
            Ok(_) => "a newer version of Watertable wrote it".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(Error::Stopped(format!("the progress in the destination cannot be read: {why}")))
    }
}

#[expect(clippy::disallowed_methods, reason = "sinks run outside the simulator")]
pub(crate) fn random_id() -> String {
    format!("{:012x}", rand::random::<u64>() >> 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_progress_stays_readable() {
        let saved = r#"{"version":1,"id":"a","table":{"name":"orders","key":{"partition":{"name":"id","kind":"S"},"sort":null},"selection":{"filters":["{}"],"columns":[{"name":"n","kind":"bigint"}],"format":"Plain"}},"copy":2,"timeline":"t","position":"p","resolved_ms":5,"witness":7}"#;
        assert_eq!(Progress::decode(saved).unwrap().encode(), saved);
        assert!(Progress::decode(&saved.replacen('1', "2", 1)).is_err());
    }

    #[test]
    fn flags_are_quoted_for_a_shell() {
        let filters = vec![r#"{"a":["O'Hare"]}"#.to_owned()];
        let selection = Selection { filters, columns: Vec::new(), format: RecordFormat::Plain };
        assert_eq!(selection.flags(), r#"--filter '{"a":["O'\''Hare"]}' --format plain"#);
    }

    #[test]
    fn the_filter_of_a_mirror_tests_only_items() {
        for (pattern, expected) in [
            (r#"{"dynamodb":{"NewImage":{"a":{"S":["x"]}},"$or":[{"Keys.id.S":["y"]}]}}"#, true),
            (r#"{"$or":[{"dynamodb.NewImage.a.S":["x"]},{"eventName":["INSERT"]}]}"#, false),
            (r#"{"dynamodb.OldImage.a.S":["x"]}"#, false),
        ] {
            assert_eq!(is_of_items("", &serde_json::from_str(pattern).unwrap()), expected, "{pattern}");
        }
    }
}
