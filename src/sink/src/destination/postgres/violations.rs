//! Finds the rows that would violate a deferred constraint of their mirror.
//!
//! PostgreSQL checks such a constraint at the commit, and then fails the whole transaction without naming the row's key. So the
//! rows are written on trial, and a query repeats the check of each foreign key and each unique constraint.

use std::collections::BTreeMap;

use tokio_postgres::Row;

use super::{Postgres, key_arrays, key_in};
use crate::{
    Error,
    change::{Change, Key},
    destination::{Destination, Refusal},
    progress::Progress,
};

/// Takes a relation. A foreign key is left out if row-level security may hide its targets from this user. A foreign key to a
/// partitioned table has a child constraint for each partition, and these are left out, too.
const DEFERRED_CONSTRAINTS: &str = "SELECT quote_ident(conname), NULLIF(confrelid, 0)::regclass::text, \
    ARRAY(SELECT quote_ident(attname) FROM unnest(conkey) WITH ORDINALITY AS listed (number, place) \
        JOIN pg_attribute ON attrelid = conrelid AND attnum = number ORDER BY place), \
    ARRAY(SELECT quote_ident(attname) FROM unnest(confkey) WITH ORDINALITY AS listed (number, place) \
        JOIN pg_attribute ON attrelid = confrelid AND attnum = number ORDER BY place) \
    FROM pg_constraint WHERE conrelid = to_regclass($1) AND condeferred AND conparentid = 0 \
    AND (contype = 'u' OR contype = 'f' AND NOT row_security_active(confrelid)) ORDER BY conname";

/// The class of errors for a missing right, operator or collation. Source: the manual's appendix "Error Codes".
const RULE_VIOLATION_CLASS: &str = "42";

/// A foreign key or a unique constraint. All names are quoted identifiers.
struct Constraint {
    name: String,
    columns: Vec<String>,
    /// The table that a foreign key refers to. `None` for a unique constraint.
    target: Option<String>,
    target_columns: Vec<String>,
}

impl Constraint {
    fn from_row(row: &Row) -> Result<Self, Error> {
        Ok(Self {
            name: row.try_get(0)?,
            target: row.try_get(1)?,
            columns: row.try_get(2)?,
            target_columns: row.try_get(3)?,
        })
    }

    /// The condition that the row `mirror` of this relation violates the constraint.
    fn condition(&self, relation: &str) -> String {
        let Some(target) = &self.target else {
            let is_equal = self.equals(&self.columns);
            return format!(
                "EXISTS (SELECT FROM {relation} AS other WHERE {is_equal} AND other.ctid <> mirror.ctid)"
            );
        };
        // A row with NULL in any of these columns refers to nothing.
        let present: Vec<String> =
            self.columns.iter().map(|column| format!("mirror.{column} IS NOT NULL")).collect();
        let has_reference = present.join(" AND ");
        let is_equal = self.equals(&self.target_columns);
        format!("{has_reference} AND NOT EXISTS (SELECT FROM {target} AS other WHERE {is_equal})")
    }

    /// The condition that the constraint's columns in the row `mirror` equal these columns in the row `other`.
    fn equals(&self, other_columns: &[String]) -> String {
        let pairs = self.columns.iter().zip(other_columns);
        let comparisons: Vec<String> =
            pairs.map(|(own, other)| format!("other.{other} = mirror.{own}")).collect();
        comparisons.join(" AND ")
    }

    fn explain(&self) -> String {
        let name = &self.name;
        let columns = self.columns.join(", ");
        match &self.target {
            Some(target) => {
                format!(
                    "the row violates foreign key {name}: the value of ({columns}) is not in table {target}"
                )
            }
            None => {
                format!("the row violates unique constraint {name}: another row has the same ({columns})")
            }
        }
    }
}

impl Postgres<'_> {
    /// See [`Destination::find_violations`].
    pub(super) async fn try_out<'a>(
        &self,
        progress: &[Progress],
        changes: &'a [Vec<Change>],
    ) -> Result<Vec<(usize, Refusal<'a>)>, Error> {
        let client = &self.connection.client;
        let mut constraints = Vec::new();
        for table in (0..changes.len()).filter(|table| !changes[*table].is_empty()) {
            for row in client.query(DEFERRED_CONSTRAINTS, &[&self.statements[table].relation]).await? {
                constraints.push((table, Constraint::from_row(&row)?));
            }
        }
        if constraints.is_empty() {
            return Ok(Vec::new());
        }

        self.begin().await?;
        client.batch_execute("SAVEPOINT trial").await?;
        let mut accepted = Vec::new();
        for (table, changes) in changes.iter().enumerate() {
            accepted.push(self.write_accepted(table, &progress[table], changes).await?);
        }
        let mut violations = Vec::new();
        for (table, constraint) in constraints {
            for key in self.violating_keys(table, &constraint, &accepted[table]).await? {
                let Some(change) = accepted[table].remove(&key) else { continue };
                violations.push((table, Refusal { change, cause: constraint.explain() }));
            }
        }
        client.batch_execute("ROLLBACK TO trial; RELEASE trial").await?;
        Ok(violations)
    }

    /// Writes changes, and returns those that have become rows.
    async fn write_accepted<'a>(
        &self,
        table: usize,
        progress: &Progress,
        changes: &'a [Change],
    ) -> Result<BTreeMap<&'a Key, &'a Change>, Error> {
        let items = changes.iter().filter(|change| change.body.is_some());
        let mut accepted: BTreeMap<&Key, &Change> = items.map(|change| (&change.key, change)).collect();
        for refusal in self.write(table, progress, changes).await?.refusals {
            accepted.remove(&refusal.change.key);
        }
        Ok(accepted)
    }

    /// The keys of those `rows` that violate a constraint. If the query is not allowed, the check is left to the commit.
    async fn violating_keys(
        &self,
        table: usize,
        constraint: &Constraint,
        rows: &BTreeMap<&Key, &Change>,
    ) -> Result<Vec<Key>, Error> {
        let client = &self.connection.client;
        let statements = &self.statements[table];
        let query = format!("{} AND {}", statements.existing, constraint.condition(&statements.relation));
        let [partition, sort] = key_arrays(rows.keys().copied());
        let no_items = Vec::<&str>::new();
        client.batch_execute("SAVEPOINT query").await?;
        match client.query(&query, &[&partition, &sort, &no_items]).await {
            Ok(found) => found.iter().map(key_in).collect(),
            Err(error) if error.code().is_some_and(|code| code.code().starts_with(RULE_VIOLATION_CLASS)) => {
                client.batch_execute("ROLLBACK TO query").await?;
                Ok(Vec::new())
            }
            Err(error) => Err(error.into()),
        }
    }
}
