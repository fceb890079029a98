//! The statements. Values are parameters; names go through [`identifier`] or [`literal`].

use std::collections::BTreeSet;

use watertable_core::model::{KeyAttribute, KeyType};

use crate::{Column, Error, change::key_attributes, definition::Table, sentinels::SENTINELS_MAX};

/// PostgreSQL cuts longer names without an error.
const NAME_BYTES_MAX: usize = 63;
const PROGRESS_TABLE: &str = "watertable_sinks";
/// The function that converts a text to the type of its second argument, and returns NULL if the text does not fit.
const CAST_FUNCTION: &str = "watertable_cast";
/// The parameters of the statements about items: partition keys, sort keys and items, as text.
const GIVEN: &str = "unnest($1::text[], $2::text[], $3::text[]::jsonb[]) AS given (key0, key1, item)";

pub(super) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

fn column_of<'a>(table: &'a Table, key: &'a KeyAttribute) -> &'a str {
    let name = table.selection.name_of(&key.name).as_str();
    if name == "item" { "item_key" } else { name }
}

/// The names and types of a mirror's key columns.
pub(super) fn key_columns(table: &Table) -> Vec<(&str, KeyType)> {
    key_attributes(&table.key).map(|key| (column_of(table, key), key.kind)).collect()
}

/// The mirror of this name. `schema`: an [`identifier`].
pub(super) fn relation(schema: &str, name: &str) -> String {
    format!("{schema}.{}", identifier(name))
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
    /// Source: PostgreSQL's manual, "System Columns".
    const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "xmin", "cmin", "xmax", "cmax", "ctid"];
    let mut taken = BTreeSet::from(["item"]);
    let keys = key_columns(table).into_iter().map(|(name, _)| name);
    for name in keys.chain(table.selection.columns.iter().map(|column| &*column.name)) {
        check_name(name)?;
        if SYSTEM_COLUMNS.contains(&name) {
            return Err(Error::Invalid(format!(
                "PostgreSQL reserves the column name {name}: give --rename {name}=NAME"
            )));
        }
        if !taken.insert(name) {
            return Err(Error::Invalid(format!("table {} has a column {name} already", table.name)));
        }
    }
    let advice =
        |error| Error::Invalid(format!("{error}. Give the table a shorter name with {}=NAME", table.name));
    check_name(table.target_name()).map_err(advice)
}

/// The value of a column, from the item in this row. Casts of text fail where those of JSON would round. With a `cast_function`, a
/// value that does not fit gives NULL instead of an error.
fn lifted(row: &str, column: &Column, cast_function: Option<&str>) -> String {
    const BASE64: &str = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$";
    let json = format!("({row}.item -> {})", literal(&column.name));
    let text = format!("({row}.item ->> {})", literal(&column.name));
    let is_string = format!("jsonb_typeof({json}) = 'string'");
    let kind = column.kind();
    let cast = |text: &str| match cast_function {
        Some(function) => format!("{function}({text}, NULL::{kind})"),
        None => format!("{text}::{kind}"),
    };
    match kind {
        "jsonb" => json,
        "text" => text,
        // The texts of 1234 and of true are valid Base64, too.
        "bytea" if cast_function.is_some() => {
            format!("CASE WHEN {is_string} AND {text} ~ '{BASE64}' THEN decode({text}, 'base64') END")
        }
        "bytea" => {
            // This cast fails for every text, but not for NULL.
            let refusal = format!(r"(E'\\-' || {text})::bytea");
            format!("CASE WHEN {is_string} THEN decode({text}, 'base64') ELSE {refusal} END")
        }
        "timestamptz" | "date" => {
            // A number of seconds with more digits would be after the year 5000.
            let from_number = |units: u32| {
                let most = 11 + units.ilog10();
                format!(
                    "WHEN jsonb_typeof({json}) = 'number' AND {text} ~ '^-?[0-9]{{1,{most}}}([.]|$)' \
                     THEN to_timestamp({text}::float8 / {units})::{kind}"
                )
            };
            let why = format!("not ISO 8601, nor a number in the unit of a type {kind}_s or {kind}_ms: ");
            // PostgreSQL would also take "now" and "01/02/03".
            format!(
                "CASE {} WHEN {text} ~ '^[0-9]{{4}}-' THEN {} ELSE {} END",
                column.units_per_second().map(from_number).unwrap_or_default(),
                cast(&text),
                cast(&format!("('{why}' || {text})")),
            )
        }
        _ => cast(&text),
    }
}

/// The statements about the mirror of one table.
pub(super) struct Statements {
    pub relation: String,
    pub create: String,
    /// If values that do not fit their columns become NULL, the next three statements return how many did.
    pub insert: String,
    pub upsert: String,
    /// As `upsert`, but leaves a row alone that is right already. So a new copy fires no trigger for it.
    pub refresh: String,
    pub delete: String,
    /// Reads those of the given keys that exist.
    pub existing: String,
    /// Reads a few keys.
    pub some_keys: String,
    /// Reads the keys and the items that are given.
    pub select: String,
    /// Reads all keys.
    pub keys: String,
    /// The condition that the row `mirror` has the key `given`.
    matches: String,
}

impl Statements {
    /// `schema`: an [`identifier`].
    pub(super) fn new(schema: &str, table: &Table) -> Self {
        let relation = relation(schema, table.target_name());
        let [mut names, mut definitions, mut values, mut texts, mut matches] = [const { Vec::new() }; 5];
        for (at, key) in key_attributes(&table.key).enumerate() {
            let name = identifier(column_of(table, key));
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
        let mut differs = "mirror.item <> excluded.item".to_owned();
        let mut nulled = "0".to_owned();
        let cast_function = table.selection.nulls_mismatches.then(|| cast_function(schema));
        for column in &table.selection.columns {
            let lifted = |row| lifted(row, column, cast_function.as_deref());
            let name = identifier(&column.name);
            definitions.push(format!("{name} {}", column.kind()));
            values.push(lifted("given"));
            differs += &format!(" OR mirror.{name} IS DISTINCT FROM excluded.{name}");
            nulled += &format!(
                " + (mirror.{name} IS NULL AND mirror.item ->> {} IS NOT NULL)::int",
                literal(&column.name)
            );
            updates += &format!(", {name} = excluded.{name}");
            agrees += &format!(" AND mirror.{name} IS NOT DISTINCT FROM {}", lifted("mirror"));
            names.push(name);
        }
        let [names, definitions, values, texts] =
            [names, definitions, values, texts].map(|list| list.join(", "));
        let matches = matches.join(" AND ");
        let insert = format!(
            "INSERT INTO {relation} AS mirror ({names}, item) SELECT {values}, given.item FROM {GIVEN}"
        );
        let upsert = format!("{insert} ON CONFLICT ({key}) DO UPDATE SET {updates}");
        let counting = |statement: &str| match cast_function {
            Some(_) => format!(
                "WITH written AS ({statement} RETURNING {nulled} AS nulled) SELECT sum(nulled) FROM written"
            ),
            None => statement.to_owned(),
        };
        let keys = format!("SELECT ARRAY[{texts}] FROM {relation} AS mirror");
        Self {
            create: format!(
                "CREATE TABLE {relation} ({definitions}, item jsonb NOT NULL, PRIMARY KEY ({key}))"
            ),
            insert: counting(&insert),
            upsert: counting(&upsert),
            refresh: counting(&format!("{upsert} WHERE {differs}")),
            delete: format!("DELETE FROM {relation} AS mirror USING {GIVEN} WHERE {matches}"),
            select: format!(
                "SELECT ARRAY[{texts}], CASE WHEN {agrees} THEN mirror.item::text ELSE 'null' END \
                 FROM {relation} AS mirror, {GIVEN} WHERE {matches}"
            ),
            existing: format!("{keys}, {GIVEN} WHERE {matches}"),
            some_keys: format!("{keys} LIMIT {SENTINELS_MAX}"),
            keys,
            matches,
            relation,
        }
    }
}

/// Takes a relation.
pub(super) const COLUMN_NAMES: &str =
    "SELECT attname::text FROM pg_attribute WHERE attrelid = to_regclass($1) AND NOT attisdropped";

/// Gives a mirror the columns of a new copy. The mirror has all columns of `before`.
pub(super) fn alter_columns(relation: &str, before: &Table, after: &Table) -> String {
    let renamed_keys = rename_keys(before, after);
    let [before, after] = [before, after].map(|table| &table.selection.columns);
    let mut changes = Vec::new();
    for old in before {
        let name = identifier(&old.name);
        match after.iter().find(|new| new.name == old.name) {
            None => changes.push(format!("DROP IF EXISTS {name}")),
            // Dropping the column would also drop the user's indexes and constraints on it.
            Some(new) if new.kind() != old.kind() => {
                changes.push(format!("ALTER {name} TYPE {} USING NULL", new.kind()));
            }
            Some(_) => {}
        }
    }
    // A key may get the name of a column that is dropped, and give up the name of one that is added.
    changes.extend(renamed_keys);
    let is_new = |column: &&Column| before.iter().all(|old| old.name != column.name);
    for column in after.iter().filter(is_new) {
        changes.push(format!("ADD {} {}", identifier(&column.name), column.kind()));
    }
    changes.iter().map(|change| format!("ALTER TABLE {relation} {change}; ")).collect()
}

/// The clauses of `ALTER TABLE` that give the key columns their new names.
fn rename_keys(before: &Table, after: &Table) -> Vec<String> {
    let mut first_steps = Vec::new();
    let mut second_steps = Vec::new();
    for (at, ((old, _), (new, _))) in key_columns(before).into_iter().zip(key_columns(after)).enumerate() {
        if old != new {
            // The two keys may swap their names.
            first_steps.push(format!("RENAME {} TO watertable_key_{at}", identifier(old)));
            second_steps.push(format!("RENAME watertable_key_{at} TO {}", identifier(new)));
        }
    }
    [first_steps, second_steps].concat()
}

/// The keys that a new copy has brought so far. The table exists only within the copy's transaction.
#[derive(Clone)]
pub(super) struct BroughtKeys(String);

impl BroughtKeys {
    /// `schema`: an [`identifier`], or `pg_temp`. `number` tells the mirrors apart.
    pub(super) fn new(schema: &str, number: u64) -> Self {
        Self(format!("{schema}.watertable_copy_{number:016x}"))
    }

    pub(super) fn create(&self) -> String {
        let kind = if self.0.starts_with("pg_temp.") { "TEMPORARY" } else { "UNLOGGED" };
        format!("CREATE {kind} TABLE {} (key0 text, key1 text)", self.0)
    }

    /// Takes partition keys and sort keys.
    pub(super) fn insert(&self) -> String {
        format!("INSERT INTO {} SELECT * FROM unnest($1::text[], $2::text[])", self.0)
    }

    /// Deletes the other rows of a mirror. That reads the whole mirror, so no timeout for ordinary statements may end it.
    pub(super) fn delete_others(&self, Statements { relation, matches, .. }: &Statements) -> String {
        format!(
            "SET LOCAL statement_timeout = 0; ANALYZE {keys}; \
             DELETE FROM {relation} AS mirror WHERE NOT EXISTS (SELECT FROM {keys} AS given WHERE {matches}); DROP TABLE {keys}",
            keys = self.0
        )
    }
}

pub(super) fn cast_function(schema: &str) -> String {
    format!("{schema}.{CAST_FUNCTION}")
}

/// An assignment in PL/pgSQL reads a text as a cast does.
pub(super) fn create_cast_function(schema: &str) -> String {
    format!(
        "CREATE FUNCTION {}(value text, INOUT result anyelement) LANGUAGE plpgsql STABLE AS \
         $$ BEGIN result := value; EXCEPTION WHEN data_exception THEN result := NULL; END $$",
        cast_function(schema)
    )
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

/// Takes a table's name.
pub(super) fn load(schema: &str) -> String {
    format!("SELECT progress::text, relation::oid FROM {schema}.{PROGRESS_TABLE} WHERE name = $1")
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
