//! The statements. Values are parameters; names go through [`identifier`] or [`literal`].

use std::collections::BTreeSet;

use watertable_core::model::{KeyAttribute, KeyType};

use crate::{Column, Error, change::key_attributes, definition::Table};

/// PostgreSQL cuts longer names without an error.
const NAME_BYTES_MAX: usize = 63;
const PROGRESS_TABLE: &str = "watertable_sinks";
/// The parameters of the statements about items: partition keys, sort keys and items, as text.
const GIVEN: &str = "unnest($1::text[], $2::text[], $3::text[]::jsonb[]) AS given (key0, key1, item)";

pub(super) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

fn column_of(key: &KeyAttribute) -> &str {
    if key.name.as_str() == "item" { "item_key" } else { key.name.as_str() }
}

pub(super) fn check_name(name: &str) -> Result<(), Error> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains('\0') {
        return Err(Error::Invalid(format!(
            "a name in PostgreSQL has 1 to {NAME_BYTES_MAX} bytes and no NUL: {name}"
        )));
    }
    Ok(())
}

/// Checks that PostgreSQL can have a table's names.
pub(super) fn check(table: &Table) -> Result<(), Error> {
    let mut taken = BTreeSet::from(["item"]);
    for name in
        key_attributes(&table.key).map(column_of).chain(table.selection.columns.iter().map(|it| &*it.name))
    {
        check_name(name)?;
        if !taken.insert(name) {
            return Err(Error::Invalid(format!("table {} has a column {name} already", table.name)));
        }
    }
    check_name(table.name.as_str())
}

/// The value of a column, from the item in this row. Casts of text fail where those of JSON would round.
fn lifted(row: &str, column: &Column) -> String {
    let json = format!("({row}.item -> {})", literal(&column.name));
    let text = format!("({row}.item ->> {})", literal(&column.name));
    match column.kind() {
        "jsonb" => json,
        "bytea" => format!("decode({text}, 'base64')"),
        // PostgreSQL would also take "now" and "01/02/03", and milliseconds as a year of five digits.
        kind @ ("timestamptz" | "date") => format!(
            "CASE WHEN jsonb_typeof({json}) = 'number' AND {text} ~ '^-?[0-9]{{1,11}}([.]|$)' \
             THEN to_timestamp({text}::float8)::{kind} WHEN {text} ~ '^[0-9]{{4}}-' THEN {text}::{kind} \
             ELSE ('neither ISO 8601 nor a number (N) of seconds: ' || {text})::{kind} END"
        ),
        kind => format!("{text}::{kind}"),
    }
}

/// The statements about the mirror of one table.
pub(super) struct Statements {
    pub relation: String,
    pub create: String,
    pub insert: String,
    pub upsert: String,
    pub delete: String,
    /// Reads the keys and the items that are given.
    pub select: String,
    /// Reads all keys.
    pub keys: String,
}

impl Statements {
    /// `schema`: an [`identifier`].
    pub(super) fn new(schema: &str, table: &Table) -> Self {
        let relation = format!("{schema}.{}", identifier(table.name.as_str()));
        let [mut names, mut definitions, mut values, mut texts, mut matches] = [const { Vec::new() }; 5];
        for (at, key) in key_attributes(&table.key).enumerate() {
            let name = identifier(column_of(key));
            let (kind, value, text) = match key.kind {
                KeyType::S => ("text", format!("given.key{at}"), format!("mirror.{name}")),
                KeyType::N => ("numeric", format!("given.key{at}::numeric"), format!("mirror.{name}::text")),
                KeyType::B => (
                    "bytea",
                    format!("decode(given.key{at}, 'base64')"),
                    format!("replace(encode(mirror.{name}, 'base64'), chr(10), '')"),
                ),
            };
            definitions.push(format!("{name} {kind}"));
            matches.push(format!("mirror.{name} = {value}"));
            names.push(name);
            values.push(value);
            texts.push(text);
        }
        let key = names.join(", ");
        let mut updates = "item = excluded.item".to_owned();
        let mut agrees = "true".to_owned();
        for column in &table.selection.columns {
            let name = identifier(&column.name);
            definitions.push(format!("{name} {}", column.kind()));
            values.push(lifted("given", column));
            updates += &format!(", {name} = excluded.{name}");
            agrees += &format!(" AND mirror.{name} IS NOT DISTINCT FROM {}", lifted("mirror", column));
            names.push(name);
        }
        let [names, definitions, values, texts] =
            [names, definitions, values, texts].map(|list| list.join(", "));
        let matches = matches.join(" AND ");
        let insert = format!(
            "INSERT INTO {relation} AS mirror ({names}, item) SELECT {values}, given.item FROM {GIVEN}"
        );
        Self {
            create: format!(
                "CREATE TABLE {relation} ({definitions}, item jsonb NOT NULL, PRIMARY KEY ({key}))"
            ),
            upsert: format!("{insert} ON CONFLICT ({key}) DO UPDATE SET {updates}"),
            delete: format!("DELETE FROM {relation} AS mirror USING {GIVEN} WHERE {matches}"),
            select: format!(
                "SELECT ARRAY[{texts}], CASE WHEN {agrees} THEN mirror.item::text ELSE 'null' END \
                 FROM {relation} AS mirror, {GIVEN} WHERE {matches}"
            ),
            keys: format!("SELECT ARRAY[{texts}] FROM {relation} AS mirror"),
            insert,
            relation,
        }
    }
}

/// Empties a mirror for a new copy, and gives it that copy's columns. Unlike `TRUNCATE`, `DELETE` leaves queries the old rows.
pub(super) fn clear(relation: &str, before: &Table, after: &Table) -> String {
    let [before, after] = [before, after].map(|table| &table.selection.columns);
    let dropped = before
        .iter()
        .filter(|it| !after.contains(it))
        .map(|it| format!("DROP IF EXISTS {}", identifier(&it.name)));
    let added = after
        .iter()
        .filter(|it| !before.contains(it))
        .map(|it| format!("ADD {} {}", identifier(&it.name), it.kind()));
    let changes = dropped.chain(added).map(|change| format!("ALTER TABLE {relation} {change}; "));
    changes.chain([format!("DELETE FROM {relation}")]).collect()
}

pub(super) fn progress_table(schema: &str) -> String {
    format!("{schema}.{PROGRESS_TABLE}")
}

/// A `regclass` tells a table from another of its name, and survives a dump.
pub(super) fn create_progress(schema: &str) -> String {
    format!(
        "CREATE TABLE {schema}.{PROGRESS_TABLE} (name text PRIMARY KEY, relation regclass NOT NULL, \
         resolved_at timestamptz GENERATED ALWAYS AS (to_timestamp((progress ->> 'resolved_ms')::float8 / 1000)) STORED, \
         revision bigint NOT NULL, progress jsonb NOT NULL)"
    )
}

/// Takes a name and its relation.
pub(super) fn load(schema: &str) -> String {
    format!(
        "SELECT progress::text, (relation = to_regclass($2)) IS TRUE FROM {schema}.{PROGRESS_TABLE} WHERE name = $1"
    )
}

/// Takes a name, its relation and its progress.
pub(super) fn claim(schema: &str) -> String {
    format!(
        "INSERT INTO {schema}.{PROGRESS_TABLE} AS saved (name, relation, revision, progress) \
         VALUES ($1, to_regclass($2), 0, $3::text::jsonb) ON CONFLICT (name) \
         DO UPDATE SET relation = excluded.relation, revision = saved.revision + 1, progress = excluded.progress RETURNING revision"
    )
}

/// Takes relations, the revisions that they must have, and their progress.
pub(super) fn save(schema: &str) -> String {
    format!(
        "UPDATE {schema}.{PROGRESS_TABLE} AS saved SET revision = saved.revision + 1, progress = given.progress::jsonb \
         FROM unnest($1::text[], $2::bigint[], $3::text[]) AS given (relation, revision, progress) \
         WHERE saved.relation = to_regclass(given.relation) AND saved.revision = given.revision"
    )
}
