//! Finds the rows of mirrors that violate a deferred foreign key or unique constraint. PostgreSQL's error names only the constraint.

use tokio_postgres::{Client, error::SqlState, types::ToSql};

use super::{
    key_in,
    sql::{Statements, identifier, relation},
};
use crate::{
    Error,
    change::Key,
    violators::{Fault, Violators},
};

/// One search finds at most this many rows. The next attempt to commit shows whether there are more.
const ROWS_MAX: usize = 5000;
/// The condition that this transaction has written the row `mirror`.
const IS_WRITTEN: &str = "age(mirror.xmin) <= 0";

/// Takes a relation, the name of one of its constraints, and the relations of the mirrors.
const DESCRIBE: &str = "SELECT array_position(mirrors, conrelid::regclass), array_position(mirrors, confrelid::regclass), \
    confrelid::regclass::text, \
    ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = conrelid AND attnum = ANY (conkey) \
        ORDER BY array_position(conkey, attnum)), \
    ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = confrelid AND attnum = ANY (confkey) \
        ORDER BY array_position(confkey, attnum)) \
    FROM pg_constraint, CAST($3::text[] AS regclass[]) AS mirrors WHERE conrelid = to_regclass($1) AND conname::text = $2";

/// A table and some of its columns.
struct Side {
    relation: String,
    /// The table's place among the sink's tables. Absent: it is none of their mirrors.
    mirror: Option<usize>,
    columns: Vec<String>,
}

impl Side {
    /// The columns of a row with this alias, separated by commas.
    fn columns_of(&self, row: &str) -> String {
        let columns: Vec<String> =
            self.columns.iter().map(|name| format!("{row}.{}", identifier(name))).collect();
        columns.join(", ")
    }
}

/// A constraint that the open transaction violates.
pub(super) struct Violation<'a> {
    client: &'a Client,
    statements: &'a [Statements],
    /// The error without its details, which name only one of the rows.
    cause: String,
    constrained: Side,
    /// Absent for a unique constraint.
    referenced: Option<Side>,
}

impl<'a> Violation<'a> {
    /// Takes the error of a check that has followed `SAVEPOINT checked`. `None`: the error is of another kind.
    pub(super) async fn of(
        client: &'a Client,
        statements: &'a [Statements],
        error: &tokio_postgres::Error,
    ) -> Result<Option<Self>, Error> {
        let Some(said) = error.as_db_error() else { return Ok(None) };
        let is_foreign_key = *said.code() == SqlState::FOREIGN_KEY_VIOLATION;
        if !is_foreign_key && *said.code() != SqlState::UNIQUE_VIOLATION {
            return Ok(None);
        }
        let (Some(schema), Some(table), Some(name)) = (said.schema(), said.table(), said.constraint()) else {
            return Ok(None);
        };
        // The searches read whole tables, so no timeout for ordinary statements may end them.
        client.batch_execute("ROLLBACK TO checked; SET LOCAL statement_timeout = 0").await?;
        let relation = relation(&identifier(schema), table);
        let mirrors: Vec<&String> = statements.iter().map(|statements| &statements.relation).collect();
        let Some(row) = client.query_opt(DESCRIBE, &[&relation, &name, &mirrors]).await? else {
            return Ok(None);
        };
        // PostgreSQL counts the elements of an array from 1.
        let place = |position: Option<i32>| position.map(|position| position.unsigned_abs() as usize - 1);
        let constrained = Side { relation, mirror: place(row.try_get(0)?), columns: row.try_get(3)? };
        let referenced =
            Side { relation: row.try_get(2)?, mirror: place(row.try_get(1)?), columns: row.try_get(4)? };
        Ok(Some(Self {
            client,
            statements,
            cause: said.message().to_owned(),
            constrained,
            referenced: is_foreign_key.then_some(referenced),
        }))
    }

    /// Ends the transaction, and adds the rows at fault to `violators`. Returns whether another attempt can get further.
    pub(super) async fn roll_back_and_blame(&self, violators: &mut Violators) -> Result<bool, Error> {
        let is_violating = self.condition();
        if let Some(table) = self.constrained.mirror {
            let keys = self.keys(table, &format!("{IS_WRITTEN} AND {is_violating}"), &[]).await?;
            if violators.add(table, keys, Fault::Values, &self.cause) {
                self.client.batch_execute("ROLLBACK").await?;
                return Ok(true);
            }
        }
        // The rows that violate the constraint are as they were. So the transaction has changed or deleted the rows that they refer to.
        let values = format!("jsonb_build_array({})", self.constrained.columns_of("mirror"));
        let relation = &self.constrained.relation;
        let query = format!(
            "SELECT DISTINCT {values}::text FROM {relation} AS mirror WHERE {is_violating} LIMIT {ROWS_MAX}"
        );
        let rows = self.client.query(&query, &[]).await?;
        let missing = rows.iter().map(|row| row.try_get(0)).collect::<Result<Vec<String>, _>>()?;
        self.client.batch_execute("ROLLBACK").await?;
        let Some(referenced @ Side { mirror: Some(table), .. }) = &self.referenced else { return Ok(false) };
        let is_missed =
            format!("jsonb_build_array({}) = ANY ($1::text[]::jsonb[])", referenced.columns_of("mirror"));
        let keys = self.keys(*table, &is_missed, &[&missing]).await?;
        Ok(violators.add(*table, keys, Fault::Referenced, &self.cause))
    }

    /// The condition that the row `mirror` of the constrained table violates the constraint.
    fn condition(&self) -> String {
        let own = self.constrained.columns_of("mirror");
        let other_side = self.referenced.as_ref().unwrap_or(&self.constrained);
        let others = format!(
            "SELECT FROM {} AS other WHERE ({}) = ({own})",
            other_side.relation,
            other_side.columns_of("other")
        );
        if self.referenced.is_some() {
            return format!("({own}) IS NOT NULL AND NOT EXISTS ({others})");
        }
        // Of several rows with equal values, the oldest one is not at fault.
        format!("EXISTS ({others} AND (age(other.xmin) > 0 OR other.ctid < mirror.ctid))")
    }

    async fn keys(
        &self,
        table: usize,
        condition: &str,
        values: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Key>, Error> {
        let query = format!("{} WHERE {condition} LIMIT {ROWS_MAX}", self.statements[table].keys);
        self.client.query(&query, values).await?.iter().map(key_in).collect()
    }
}
