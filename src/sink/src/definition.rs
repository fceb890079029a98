//! What a sink is asked to do.

use std::{
    collections::{BTreeMap, BTreeSet},
    str::FromStr,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use watertable_core::{
    delivery::RecordFormat,
    model::{AttributeName, KeySchema, TableName},
};

use crate::{Address, Error, Kind};

/// The bounds of [`Options::idle_interval`].
const IDLE_INTERVALS: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(60);
/// The ends of the names of types that take numbers as times since 1970, and how many of these numbers make a second.
const TIME_UNITS: [(&str, u32); 2] = [("_s", 1), ("_ms", 1000)];
/// None of these rounds or cuts a value silently, but for the obvious: `double precision`, and `date`.
const COLUMN_TYPES: [&str; 15] = [
    "text",
    "numeric",
    "bigint",
    "integer",
    "double precision",
    "boolean",
    "timestamptz",
    "timestamptz_s",
    "timestamptz_ms",
    "date",
    "date_s",
    "date_ms",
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
    /// Whether an omitted attribute may be one that no item has.
    pub omits_absent: bool,
    /// Whether to begin anew, whatever progress is saved.
    pub copies_again: bool,
    /// Where a table begins that has no saved progress.
    pub start: Start,
    /// With a failure table: the sink waits once the destination has refused so many items in a row. 0: it never waits.
    pub refused_max: usize,
    /// How often the progress is saved while no table changes.
    pub idle_interval: Duration,
    /// Whether to end once the destination has all writes from before the start.
    pub until_idle: bool,
}

/// Where a sink begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// With a copy of the items.
    Snapshot,
    /// With the next change.
    Latest,
    /// With the oldest change that the stream has.
    TrimHorizon,
    /// With the changes from a time on, ms since 1970.
    Time(u64),
}

/// What the destination gets of a table. It is saved there as JSON, so its names stay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Patterns, of which one must match; none: all does.
    pub filters: Vec<String>,
    /// The attributes that have columns of their own.
    pub columns: Vec<Column>,
    /// The form of messages.
    pub format: RecordFormat,
    /// The table's name in the destination; absent: its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target_name: Option<TableName>,
    /// The top-level attributes that are left out.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub omitted: BTreeSet<AttributeName>,
    /// The new names of top-level attributes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub renamed: BTreeMap<AttributeName, AttributeName>,
    /// The text that replaces each NUL in an item.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nul_replacement: Option<String>,
    /// Whether a column is NULL where the attribute's value does not fit its type.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub nulls_mismatches: bool,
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
        let kind = COLUMN_TYPES.into_iter().find(|kind| *kind == self.kind).unwrap_or("text");
        TIME_UNITS.iter().find_map(|(end, _)| kind.strip_suffix(end)).unwrap_or(kind)
    }

    /// How many of its numbers make a second; `None`: its type names no unit of time.
    pub(crate) fn units_per_second(&self) -> Option<u32> {
        TIME_UNITS.iter().find(|(end, _)| self.kind.ends_with(end)).map(|(_, units)| *units)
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
    /// Whether a sink that was begun with `earlier` options can go on with these. The order of options does not matter. An option
    /// that only admits items which were refused before may be added.
    pub(crate) fn continues(&self, earlier: &Self) -> bool {
        let includes = |one: &Self, other: &Self| {
            other.filters.iter().all(|filter| one.filters.contains(filter))
                && other.columns.iter().all(|column| one.columns.contains(column))
        };
        let is_as_lenient = (self.nulls_mismatches || !earlier.nulls_mismatches)
            && (earlier.nul_replacement.is_none() || self.nul_replacement == earlier.nul_replacement);
        is_as_lenient
            && self.format == earlier.format
            && self.target_name == earlier.target_name
            && self.omitted == earlier.omitted
            && self.renamed == earlier.renamed
            && includes(self, earlier)
            && includes(earlier, self)
    }

    /// The name that the destination has for an attribute.
    pub(crate) fn name_of<'a>(&'a self, attribute: &'a AttributeName) -> &'a AttributeName {
        self.renamed.get(attribute).unwrap_or(attribute)
    }

    /// As the words of the command, for a table of this name.
    pub(crate) fn flags(&self, table: &TableName) -> String {
        let quoted = |flag: &str, value: &str| format!("--{flag} '{}'", value.replace('\'', r"'\''"));
        let mut flags = Vec::from_iter(self.target_name.iter().map(|name| format!("{table}={name}")));
        flags.extend(self.filters.iter().map(|pattern| quoted("filter", pattern)));
        flags.extend(
            self.columns.iter().map(|column| quoted("column", &format!("{}:{}", column.name, column.kind))),
        );
        flags.extend(self.omitted.iter().map(|name| quoted("omit", name.as_str())));
        flags.extend(self.renamed.iter().map(|(from, to)| quoted("rename", &format!("{from}={to}"))));
        flags.extend(self.nul_replacement.iter().map(|text| quoted("replace-nul", text)));
        flags.extend(self.nulls_mismatches.then(|| "--null-on-mismatch".to_owned()));
        flags.extend((self.format == RecordFormat::Plain).then(|| "--format plain".to_owned()));
        if flags.is_empty() { "none".to_owned() } else { flags.join(" ") }
    }
}

impl Options {
    /// Checks what needs no connection.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let kind = self.address.kind;
        if !IDLE_INTERVALS.contains(&self.idle_interval) {
            return Err(Error::Invalid("--idle-interval is from 1s to 1m".to_owned()));
        }
        let mut target_names = BTreeSet::new();
        for (at, (name, selection)) in self.tables.iter().enumerate() {
            let is_of_items =
                |pattern: &String| serde_json::from_str(pattern).is_ok_and(|it| is_of_items("", &it));
            let target_name = selection.target_name.as_ref().unwrap_or(name);
            let new_names: BTreeSet<_> = selection.renamed.values().collect();
            let is_left_out = |column: &&Column| {
                let is_its_name = |name: &AttributeName| name.as_str() == column.name;
                let is_gone = selection.omitted.iter().chain(selection.renamed.keys()).any(is_its_name);
                is_gone && !selection.renamed.values().any(is_its_name)
            };
            let why = if let Some(column) = selection.columns.iter().find(is_left_out) {
                &format!(
                    "the column {} would always be NULL: its attribute is renamed or left out",
                    column.name
                )
            } else if self.tables[..at].iter().any(|(earlier, _)| earlier == name) {
                &format!("table {name} is named twice")
            } else if !target_names.insert(target_name) {
                &format!("two tables would have the name {target_name} in the destination")
            } else if new_names.len() < selection.renamed.len() {
                "--rename gives two attributes the same name"
            } else if selection.renamed.keys().any(|attribute| selection.omitted.contains(attribute)) {
                "an attribute cannot be both renamed and left out"
            } else if selection.nul_replacement.as_ref().is_some_and(|text| text.contains('\0')) {
                "the replacement of a NUL must not be a NUL"
            } else if kind != Kind::Postgres && selection.nulls_mismatches {
                "--null-on-mismatch is only for PostgreSQL"
            } else if self.failure_table.as_ref() == Some(name) {
                "the failure table must not be one of the sink's tables"
            } else if kind != Kind::Postgres && !selection.columns.is_empty() {
                "--column is only for PostgreSQL"
            } else if !kind.is_mirror() && self.copies_again && at > 0 {
                "with NATS, --copy-again skips the changes that are not sent yet: run it for one table, with --until-idle"
            } else if kind.is_mirror() && self.start != Start::Snapshot {
                "a mirror has all items, so it starts from a snapshot: any other --from, like --no-copy, is only for NATS"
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

impl Table {
    /// The name that the destination has for it.
    pub(crate) fn target_name(&self) -> &str {
        self.selection.target_name.as_ref().unwrap_or(&self.name).as_str()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_quoted_for_a_shell() {
        let filters = vec![r#"{"a":["O'Hare"]}"#.to_owned()];
        let selection = Selection { filters, format: RecordFormat::Plain, ..Selection::default() };
        assert_eq!(
            selection.flags(&TableName::parse("orders").unwrap()),
            r#"--filter '{"a":["O'\''Hare"]}' --format plain"#
        );
    }

    #[test]
    fn a_sink_may_become_more_lenient_but_not_stricter() {
        let strict = Selection::default();
        let replacing =
            |text: &str| Selection { nul_replacement: Some(text.to_owned()), ..Selection::default() };
        for lenient in [replacing("?"), Selection { nulls_mismatches: true, ..Selection::default() }] {
            assert!(lenient.continues(&strict) && !strict.continues(&lenient));
        }
        assert!(!replacing("!").continues(&replacing("?")));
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
