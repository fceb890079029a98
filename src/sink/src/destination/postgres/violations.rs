//! Finds the retried changes that would make a commit violate a deferred constraint.
//!
//! PostgreSQL checks such a constraint at the commit, and then fails the whole transaction without naming the row's key. So the
//! changes are written on trial, and `SET CONSTRAINTS` runs the checks early. Bisection then finds the changes at fault.
//!
//! The transaction already has the stream's changes, and those may need a retried row. Bisection works only if the transaction
//! passes without the changes under test. So a trial first finds and writes the needed rows.
//!
//! Bisection separates rows that are valid only together, and takes long if many rows are needed. So a trial tries
//! three shortcuts first:
//!
//! 1. It leaves out only the rows whose values PostgreSQL's errors name, and writes all others together.
//! 2. It writes whole tables, because the needed rows and the bad rows are mostly of different tables.
//! 3. It looks for each needed row among those whose keys or values the error mentions.

mod guesses;

use std::collections::BTreeSet;

use tokio_postgres::Client;

use self::guesses::{contains_values, has_values, mentions_key, named_values};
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
/// The first shortcut writes nearly all rows again for each error. The shortcut stops after this many errors.
const NAMED_ERRORS_MAX: usize = 32;
/// The third shortcut tries at most this many rows for an error. Short keys may be words of any error.
const MENTIONED_ROWS_MAX: usize = 8;
/// After a dead end, a trial looks for a wrong pick among at most this many rows.
const RECONSIDERED_ROWS_MAX: usize = 64;

/// A retried change, with its table.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    table: usize,
    change: &'a Change,
}

/// How a trial treats the checks of rows that have passed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Search {
    /// Each row is checked only until it has passed. A later row can break an earlier row's trigger unnoticed, so the result must be
    /// verified.
    Fast,
    /// Each attempt checks all rows again, as the commit will.
    Exact,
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
    let violations = trial.run(&candidates).await?;
    trial.client.batch_execute("ROLLBACK TO trial; RELEASE trial").await?;
    let refusal = |(Candidate { table, change }, cause)| (table, Refusal { change, cause });
    Ok(violations.into_iter().map(refusal).collect())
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
    async fn run<'a>(&self, candidates: &[Candidate<'a>]) -> Result<Vec<Violation<'a>>, Error> {
        let Some(error) = self.error_with(candidates).await? else { return Ok(Vec::new()) };
        self.client.batch_execute("SAVEPOINT fast").await?;
        let found = self.search(candidates, error.clone(), Search::Fast).await?;
        self.client.batch_execute("ROLLBACK TO fast; RELEASE fast").await?;
        let Some(violations) = found else { return Ok(Vec::new()) };

        let is_left_out = |candidate: &&Candidate| {
            violations.iter().any(|(bad, _)| std::ptr::eq(bad.change, candidate.change))
        };
        let chosen: Vec<_> = candidates.iter().filter(|candidate| !is_left_out(candidate)).copied().collect();
        if self.error_with(&chosen).await?.is_none() {
            return Ok(violations);
        }
        Ok(self.search(candidates, error, Search::Exact).await?.unwrap_or_default())
    }

    /// Writes as many candidates as pass, and returns the others. `error`: that of all candidates together.
    /// `None`: no choice of candidates was found that passes.
    async fn search<'a>(
        &self,
        candidates: &[Candidate<'a>],
        error: String,
        search: Search,
    ) -> Result<Option<Vec<Violation<'a>>>, Error> {
        let suspects = self.write_all_but_suspects(candidates, error).await?;
        let mut waiting = suspects.unwrap_or_else(|| candidates.to_vec());
        if let Some(unmet_need) = self.error_with(&[]).await? {
            let is_met_by_tables = search == Search::Fast && self.write_needed_tables(&mut waiting).await?;
            if !is_met_by_tables && !self.write_needed_rows(&mut waiting, unmet_need).await? {
                return Ok(None);
            }
        }
        self.settle_checks(search).await?;

        let mut violations = Vec::new();
        for _ in 0..ROUNDS_MAX {
            violations = self.write_what_passes(&waiting, search).await?;
            if violations.len() == waiting.len() {
                break;
            }
            waiting = violations.iter().map(|(candidate, _)| *candidate).collect();
        }
        Ok(Some(violations))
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

    /// Looks for one table with whose candidates the transaction passes, or without whose candidates it does. If there is such a table,
    /// this writes the passing candidates, removes them from `waiting`, and returns `true`.
    async fn write_needed_tables(&self, waiting: &mut Vec<Candidate<'_>>) -> Result<bool, Error> {
        let tables: BTreeSet<usize> = waiting.iter().map(|candidate| candidate.table).collect();
        if tables.len() < 2 {
            return Ok(false);
        }
        for table in tables {
            let (inside, outside): (Vec<_>, Vec<_>) =
                waiting.iter().partition(|candidate| candidate.table == table);
            let mut left = Vec::new();
            if self.write_either(&inside, &outside, &mut left).await? {
                *waiting = left;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes the candidates that the transaction needs to pass, one by one, and removes them from `waiting`. `error`: that of the
    /// transaction so far. Returns whether the transaction passes.
    async fn write_needed_rows<'a>(
        &self,
        waiting: &mut Vec<Candidate<'a>>,
        mut error: String,
    ) -> Result<bool, Error> {
        self.client.batch_execute("SAVEPOINT picks").await?;
        let mut picks = Vec::new();
        while let Some(position) = self.find_needed(waiting, &error).await? {
            let pick = waiting.remove(position);
            self.write(&[pick]).await?;
            picks.push(pick);
            let Some(next_error) = self.error_with(&[]).await? else {
                self.client.batch_execute("RELEASE picks").await?;
                return Ok(true);
            };
            error = next_error;
        }
        self.client.batch_execute("ROLLBACK TO picks; RELEASE picks").await?;
        self.write_some_picks(&picks, waiting).await
    }

    /// A row is picked because it changes the error's text. A bad row can do that, too, as when the text has a sum. So after a dead
    /// end, this tries each pick alone, and all picks but each one. It writes the first choice that passes, and returns the other picks to `waiting`.
    async fn write_some_picks<'a>(
        &self,
        picks: &[Candidate<'a>],
        waiting: &mut Vec<Candidate<'a>>,
    ) -> Result<bool, Error> {
        if !(2..=RECONSIDERED_ROWS_MAX).contains(&picks.len()) {
            return Ok(false);
        }
        for position in 0..picks.len() {
            let mut others = picks.to_vec();
            let one = vec![others.remove(position)];
            if self.write_either(&one, &others, waiting).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes one of two parts, if the transaction passes with that part. Adds the other part to `left`. Returns whether a part was written.
    async fn write_either<'a>(
        &self,
        first: &[Candidate<'a>],
        second: &[Candidate<'a>],
        left: &mut Vec<Candidate<'a>>,
    ) -> Result<bool, Error> {
        for (tried, other) in [(first, second), (second, first)] {
            if self.error_with(tried).await?.is_none() {
                self.write(tried).await?;
                left.extend(other);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The position of a candidate with which `error` goes away, or changes. Changes nothing.
    ///
    /// PostgreSQL checks the rows in the order of their writes. So a candidate's own violation does not hide that error.
    async fn find_needed(&self, candidates: &[Candidate<'_>], error: &str) -> Result<Option<usize>, Error> {
        let values = named_values(error);
        let is_mentioned = |position: &usize| {
            let change = candidates[*position].change;
            if values.is_empty() {
                mentions_key(error, &change.key)
            } else {
                contains_values(change, &values)
            }
        };
        for position in (0..candidates.len()).filter(is_mentioned).take(MENTIONED_ROWS_MAX) {
            if self.error_with(&[candidates[position]]).await?.as_deref() != Some(error) {
                return Ok(Some(position));
            }
        }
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
    async fn write_what_passes<'a>(
        &self,
        candidates: &[Candidate<'a>],
        search: Search,
    ) -> Result<Vec<Violation<'a>>, Error> {
        let mut violations = Vec::new();
        let mut parts = vec![candidates];
        while let Some(part) = parts.pop() {
            let Some(error) = self.error_with(part).await? else {
                self.write(part).await?;
                self.settle_checks(search).await?;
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
    async fn settle_checks(&self, search: Search) -> Result<(), Error> {
        if search == Search::Exact {
            return Ok(());
        }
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
