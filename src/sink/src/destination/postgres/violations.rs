//! Finds the retried changes that would make a commit violate a deferred constraint.
//!
//! PostgreSQL checks such a constraint at the commit, and then fails the whole transaction without naming the row's key. So the
//! changes are written on trial, and `SET CONSTRAINTS` runs the checks early. Bisection then finds the changes at fault.
//!
//! The transaction already has the stream's changes, and those may need a retried row. Bisection works only if the transaction
//! passes without the changes under test. So a trial first finds and writes the needed rows.
//!
//! Bisection separates rows that are valid only together, and takes long if many rows are needed. So a trial begins with a shortcut:
//! it leaves out only the rows whose values PostgreSQL's errors name, and writes all others together.

use serde_json::{Map, Value};
use tokio_postgres::Client;

use super::{Postgres, cause, is_deferred_violation, is_storable};
use crate::{
    Error,
    change::Change,
    destination::{Refusal, Written},
};

/// Takes relations. PostgreSQL implements every deferred constraint by triggers.
const HAS_DEFERRED_CONSTRAINTS: &str = "SELECT EXISTS (SELECT FROM pg_trigger \
    WHERE tginitdeferred AND tgrelid IN (SELECT to_regclass(name) FROM unnest($1::text[]) AS name))";

/// A row may fail only because the row that it refers to comes later. So the failed rows are tried again, up to this often.
const ROUNDS_MAX: usize = 4;
/// The shortcut writes nearly all rows again for each error. It gives up after this many errors.
const NAMED_ERRORS_MAX: usize = 32;

/// A retried change, with its table.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    table: usize,
    change: &'a Change,
}

/// A candidate that fails, with PostgreSQL's error.
type Violation<'a> = (Candidate<'a>, String);

/// See [`Destination::find_violations`](crate::destination::Destination::find_violations).
pub(super) async fn find<'a>(
    postgres: &Postgres<'_>,
    changes: &'a [Vec<Change>],
) -> Result<Vec<(usize, Refusal<'a>)>, Error> {
    let mut candidates = Vec::new();
    for (table, changes) in changes.iter().enumerate() {
        candidates.extend(changes.iter().map(|change| Candidate { table, change }));
    }
    let trial = Trial { postgres, client: &postgres.connection.client };
    if candidates.is_empty() || !trial.has_deferred_constraints().await? {
        return Ok(Vec::new());
    }
    postgres.begin().await?;
    trial.client.batch_execute("SAVEPOINT trial; SET CONSTRAINTS ALL DEFERRED").await?;
    let violations = trial.run(candidates).await?;
    trial.client.batch_execute("ROLLBACK TO trial; RELEASE trial").await?;
    let refusal = |(Candidate { table, change }, cause)| (table, Refusal { change, cause });
    Ok(violations.into_iter().map(refusal).collect())
}

/// The columns and values in an error such as "Key (shop, customer)=(7, ann) is not present". This is only a guess: PostgreSQL does not quote
/// the values, and the error of a trigger has any form.
fn named_values(error: &str) -> Vec<(&str, &str)> {
    let parse = || {
        let (before, after) = error.split_once(")=(")?;
        let (_, columns) = before.rsplit_once('(')?;
        let (values, _) = after.split_once(") ")?;
        let columns: Vec<&str> = columns.split(", ").map(|column| column.trim_matches('"')).collect();
        // The last value may contain the separator.
        let values = values.splitn(columns.len(), ", ");
        Some(columns.into_iter().zip(values).collect())
    };
    parse().unwrap_or_default()
}

/// Whether the item of a change has all of these attributes with these values. A column has the name of its attribute.
/// Of a deleted item, only the key is known.
fn has_values(change: &Change, values: &[(&str, &str)]) -> bool {
    let Some(body) = &change.body else {
        return change.key.0.iter().eq(values.iter().map(|(_, value)| value));
    };
    let Ok(item) = serde_json::from_str::<Map<String, Value>>(body) else { return false };
    let has_value = |(name, value): &(&str, &str)| match item.get(*name) {
        Some(Value::String(text)) => text == value,
        Some(other) => serde_json::from_str::<Value>(value).is_ok_and(|parsed| parsed == *other),
        None => false,
    };
    !values.is_empty() && values.iter().all(has_value)
}

/// Writes that are all rolled back in the end.
struct Trial<'p> {
    postgres: &'p Postgres<'p>,
    client: &'p Client,
}

impl Trial<'_> {
    async fn has_deferred_constraints(&self) -> Result<bool, Error> {
        let statements = self.postgres.statements.iter();
        let relations: Vec<&String> = statements.map(|statements| &statements.relation).collect();
        Ok(self.client.query_one(HAS_DEFERRED_CONSTRAINTS, &[&relations]).await?.try_get(0)?)
    }

    /// Returns nothing if no choice of candidates was found that passes. The commit then fails, and shows the error.
    async fn run<'a>(&self, candidates: Vec<Candidate<'a>>) -> Result<Vec<Violation<'a>>, Error> {
        let Some(error) = self.error_with(&candidates).await? else { return Ok(Vec::new()) };
        let mut waiting = self.write_all_but_suspects(&candidates, error).await?.unwrap_or(candidates);
        while let Some(error) = self.error_with(&[]).await? {
            let Some(position) = self.find_needed(&waiting, &error).await? else { return Ok(Vec::new()) };
            self.write(&[waiting.remove(position)]).await?;
        }
        self.settle_checks().await?;

        let mut violations = Vec::new();
        for _ in 0..ROUNDS_MAX {
            violations = self.write_what_passes(&waiting).await?;
            if violations.len() == waiting.len() {
                break;
            }
            waiting = violations.iter().map(|(candidate, _)| *candidate).collect();
        }
        Ok(violations)
    }

    /// Leaves out the candidates that `error` names, and those that the following errors name, until the transaction passes.
    /// Then writes the others, and returns the ones that were left out. `None`: the shortcut has failed, and nothing is written.
    async fn write_all_but_suspects<'a>(
        &self,
        candidates: &[Candidate<'a>],
        mut error: String,
    ) -> Result<Option<Vec<Candidate<'a>>>, Error> {
        let mut others = candidates.to_vec();
        let mut suspects = Vec::new();
        for _ in 0..NAMED_ERRORS_MAX {
            let values = named_values(&error);
            let named: Vec<_> = others.extract_if(.., |other| has_values(other.change, &values)).collect();
            if named.is_empty() {
                break;
            }
            suspects.extend(named);
            let Some(next_error) = self.error_with(&others).await? else {
                self.write(&others).await?;
                return Ok(Some(suspects));
            };
            error = next_error;
        }
        Ok(None)
    }

    /// The position of the first candidate with which `error` goes away. Changes nothing.
    ///
    /// PostgreSQL checks the rows in the order of their writes. So a candidate's own violation does not hide that error.
    async fn find_needed(&self, candidates: &[Candidate<'_>], error: &str) -> Result<Option<usize>, Error> {
        if self.error_with(candidates).await?.as_deref() == Some(error) {
            return Ok(None);
        }
        self.client.batch_execute("SAVEPOINT search").await?;
        // The candidates before this range are written, and have not helped.
        let mut range = 0..candidates.len();
        while range.len() > 1 {
            let middle = range.start.midpoint(range.end);
            let first_half = &candidates[range.start..middle];
            if self.error_with(first_half).await?.as_deref() == Some(error) {
                self.write(first_half).await?;
                range.start = middle;
            } else {
                range.end = middle;
            }
        }
        self.client.batch_execute("ROLLBACK TO search; RELEASE search").await?;
        Ok(range.next())
    }

    /// Writes the candidates with which the transaction still passes, and returns the others.
    async fn write_what_passes<'a>(&self, candidates: &[Candidate<'a>]) -> Result<Vec<Violation<'a>>, Error> {
        let mut violations = Vec::new();
        let mut parts = vec![candidates];
        while let Some(part) = parts.pop() {
            let Some(error) = self.error_with(part).await? else {
                self.write(part).await?;
                self.settle_checks().await?;
                continue;
            };
            match part {
                [] => {}
                [candidate] => violations.push((*candidate, error)),
                _ => {
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                }
            }
        }
        Ok(violations)
    }

    /// The error that a commit with these candidates would get. Changes nothing.
    async fn error_with(&self, candidates: &[Candidate<'_>]) -> Result<Option<String>, Error> {
        self.client.batch_execute("SAVEPOINT attempt").await?;
        self.write(candidates).await?;
        let found = match self.client.batch_execute("SET CONSTRAINTS ALL IMMEDIATE").await {
            Ok(()) => None,
            Err(error) if is_deferred_violation(&error) => Some(cause(&error)),
            Err(error) => return Err(error.into()),
        };
        self.client.batch_execute("ROLLBACK TO attempt; RELEASE attempt").await?;
        Ok(found)
    }

    /// Runs the checks of all writes so far, which are known to pass. Otherwise each later attempt would repeat those checks.
    async fn settle_checks(&self) -> Result<(), Error> {
        Ok(self.client.batch_execute("SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED").await?)
    }

    /// A change that is refused at once is skipped. The real write meets that refusal again.
    async fn write(&self, candidates: &[Candidate<'_>]) -> Result<(), Error> {
        for of_table in candidates.chunk_by(|one, other| one.table == other.table) {
            let statements = &self.postgres.statements[of_table[0].table];
            let changes = of_table.iter().map(|candidate| candidate.change);
            let storable = changes.filter(|change| is_storable(&change.key));
            let (items, deletions): (Vec<_>, Vec<_>) = storable.partition(|change| change.body.is_some());
            self.postgres.execute(&statements.delete, &deletions, &mut Written::default()).await?;
            self.postgres.execute(&statements.upsert, &items, &mut Written::default()).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_columns_with_their_values() {
        let orphan =
            r#"violates "fk" (Key ("Shop", customer)=(7, ann) is not present in table "customers".)"#;
        assert_eq!(named_values(orphan), [("Shop", "7"), ("customer", "ann")]);
        assert_eq!(named_values("duplicate key (Key (code)=(x) already exists.)"), [("code", "x")]);
        assert_eq!(named_values("(Key (name)=(Doe, John) already exists.)"), [("name", "Doe, John")]);
        assert_eq!(named_values("no such customer"), []);
    }
}
