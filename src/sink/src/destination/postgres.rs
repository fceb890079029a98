//! PostgreSQL. Rows and progress commit in one transaction; an advisory lock for each table keeps other processes standing by.

mod certificates;
mod connection;
mod passfile;
mod passwords;
mod pools;
mod sql;
mod tls;
mod violations;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use async_trait::async_trait;
use futures::{
    StreamExt,
    stream::{self, LocalBoxStream},
};
use tokio_postgres::{Row, error::SqlState};
use xxhash_rust::xxh3::xxh3_64;

pub(super) use self::connection::Connection;
use self::{
    connection::cause,
    sql::{BroughtKeys, Statements},
};
use super::{Context, Destination, Mirror, Refusal, Written};
use crate::{
    Error,
    change::{Change, Key},
    definition::Table,
    progress::Progress,
};

/// Has the server end the session of a process that hangs, so that its locks are free. A transaction that works has no limit: a copy
/// or a backlog would begin again for ever. The second setting is of version 14, and the third of 17.
const SET_TIMEOUTS: &str = "SELECT set_config(name, time, false) FROM pg_settings JOIN (VALUES \
    ('idle_in_transaction_session_timeout', '10s'), ('idle_session_timeout', '10s'), ('transaction_timeout', '0'), \
    ('statement_timeout', '0')) AS wanted (name, time) USING (name)";

pub(super) struct Postgres<'a> {
    connection: Connection,
    tables: &'a [Table],
    statements: Vec<Statements>,
    /// Of each table's progress.
    revisions: RefCell<Vec<i64>>,
    is_in_transaction: Cell<bool>,
    /// For each table whose copy overwrites a mirror that has rows.
    brought: RefCell<BTreeMap<usize, BroughtKeys>>,
}

impl<'a> Postgres<'a> {
    pub(super) async fn connect(context: Context<'a>) -> Result<Self, Error> {
        let connection = Connection::open(&context.options.address).await?;
        pools::refuse_shared_sessions(&connection, &context.options.address).await?;
        connection.client.batch_execute(SET_TIMEOUTS).await?;
        let statements =
            context.tables.iter().map(|table| Statements::new(&connection.schema, table)).collect();
        let (revisions, is_in_transaction, brought) = Default::default();
        Ok(Self { connection, tables: context.tables, statements, revisions, is_in_transaction, brought })
    }

    async fn begin(&self) -> Result<(), Error> {
        if !self.is_in_transaction.replace(true) {
            self.connection.client.batch_execute("BEGIN ISOLATION LEVEL READ COMMITTED").await?;
        }
        Ok(())
    }

    /// Creates a table unless a sink has made it, and raises the revision of its progress.
    async fn claim(&self, table: &Table, statements: &Statements) -> Result<Progress, Error> {
        let Connection { client, schema, .. } = &self.connection;
        let progress = match self.connection.saved(table).await? {
            Some((progress, true)) if progress.table.target_name() == table.target_name() => progress,
            _ if self.connection.exists(&statements.relation).await? => {
                return Err(Error::Stopped(format!(
                    "{} exists, and no sink has made it, or the progress of that sink is lost. If it is a mirror of this \
                     table, drop it for a new copy. Otherwise give the mirror another name with TABLE=NAME, or add ?schema=NAME to the URL",
                    statements.relation
                )));
            }
            saved => {
                client.batch_execute(&statements.create).await?;
                saved.map_or(Progress::new(table), |(progress, _)| progress.reset(table))
            }
        };
        let values = [table.name.as_str(), &statements.relation, &progress.encode()];
        let claimed = client.query_one(&sql::claim(schema), &[&values[0], &values[1], &values[2]]).await?;
        self.revisions.borrow_mut().push(claimed.try_get(0)?);
        Ok(progress)
    }

    /// Executes a statement for some changes. If their values are refused, it halves them until it knows which.
    async fn execute<'c>(
        &self,
        statement: &str,
        changes: &[&'c Change],
        written: &mut Written<'c>,
    ) -> Result<(), Error> {
        let client = &self.connection.client;
        let mut parts = vec![changes];
        while let Some(part) = parts.pop().filter(|part| !part.is_empty()) {
            self.begin().await?;
            client.batch_execute("SAVEPOINT part").await?;
            let [partition, sort] = key_arrays(part.iter().map(|change| &change.key));
            let items: Vec<_> = part.iter().map(|change| change.body.as_deref()).collect();
            let error = match client.query_opt(statement, &[&partition, &sort, &items]).await {
                Ok(row) => {
                    let nulled: Option<i64> = row.map(|row| row.try_get(0)).transpose()?.flatten();
                    written.nulled += nulled.unwrap_or(0).unsigned_abs();
                    client.batch_execute("RELEASE part").await?;
                    continue;
                }
                Err(error) => error,
            };
            // These depend on other rows, whose changes may be yet to come.
            let among_rows =
                [SqlState::UNIQUE_VIOLATION, SqlState::FOREIGN_KEY_VIOLATION, SqlState::EXCLUSION_VIOLATION];
            if error.code().is_some_and(|code| among_rows.contains(code)) {
                let advice = "In a mirror, a constraint among rows must be DEFERRABLE INITIALLY DEFERRED, and a foreign key must have NO ACTION";
                return Err(Error::Stopped(format!("PostgreSQL: {}. {advice}", cause(&error))));
            }
            // The classes of data, of constraints, of limits, and of what a trigger raises.
            if !error
                .code()
                .is_some_and(|it| ["22", "23", "54", "P0"].iter().any(|class| it.code().starts_with(class)))
            {
                return Err(error.into());
            }
            client.batch_execute("ROLLBACK TO part; RELEASE part").await?;
            match part.split_at(part.len() / 2) {
                ([], [change]) => written.refusals.push(Refusal { change, cause: cause(&error) }),
                (first, second) => parts.extend([second, first]),
            }
        }
        Ok(())
    }

    /// Errors: a foreign key deletes or changes rows of a mirror, which would then differ from its table. Or it has `RESTRICT`,
    /// which PostgreSQL cannot defer.
    ///
    /// Nobody can add a foreign key to a table that an open transaction has written, so a check before the commit is enough.
    async fn refuse_cascades(&self) -> Result<(), Error> {
        let query = "SELECT conname::text, conrelid::regclass::text FROM pg_constraint \
                     WHERE contype = 'f' AND (confdeltype <> 'a' OR confupdtype <> 'a') \
                     AND conrelid IN (SELECT to_regclass(name) FROM unnest($1::text[]) AS name) LIMIT 1";
        let relations: Vec<_> = self.statements.iter().map(|it| &it.relation).collect();
        let Some(row) = self.connection.client.query_opt(query, &[&relations]).await? else { return Ok(()) };
        let (name, mirror): (String, String) = (row.try_get(0)?, row.try_get(1)?);
        Err(Error::Stopped(format!(
            "the foreign key {name} would delete, change or keep rows of the mirror {mirror}, unlike its table. Give it \
             ON DELETE NO ACTION and ON UPDATE NO ACTION, and start again"
        )))
    }

    /// The lock of a table does not depend on the name of its mirror, because the progress does not either.
    fn lock_of(schema: &str, table: &Table) -> i64 {
        lock_id(&sql::relation(schema, table.name.as_str()))
    }
}

fn key_arrays<'a>(keys: impl Iterator<Item = &'a Key> + Clone) -> [Vec<&'a String>; 2] {
    [0, 1].map(|at| keys.clone().filter_map(|Key(values)| values.get(at)).collect())
}

/// No row has another key, and a statement cannot even ask for one.
fn is_storable(Key(values): &Key) -> bool {
    !values.iter().any(|value| value.contains('\0'))
}

/// Whether the error of a commit is of the class of constraints, or of what a trigger raises.
fn is_deferred_violation(error: &tokio_postgres::Error) -> bool {
    error.code().is_some_and(|code| ["23", "P0"].iter().any(|class| code.code().starts_with(class)))
}

fn lock_id(relation: &str) -> i64 {
    xxh3_64(format!("watertable sink {relation}").as_bytes()).cast_signed()
}

#[async_trait(?Send)]
impl Destination for Postgres<'_> {
    async fn load(&self, table: usize) -> Result<Option<Progress>, Error> {
        let saved = self.connection.saved(&self.tables[table]).await?;
        Ok(saved.map(
            |(progress, has_mirror)| if has_mirror { progress } else { progress.reset(&progress.table) },
        ))
    }

    fn check_names(&self) -> Result<(), Error> {
        self.tables.iter().try_for_each(sql::check)
    }

    async fn has_dependent_rows(&self, table: usize) -> Result<bool, Error> {
        let query =
            "SELECT EXISTS (SELECT FROM pg_constraint WHERE contype = 'f' AND confrelid = to_regclass($1))";
        let relation = &self.statements[table].relation;
        Ok(self.connection.client.query_one(query, &[relation]).await?.try_get(0)?)
    }

    async fn acquire(&self) -> Result<Option<Vec<Progress>>, Error> {
        let Connection { client, schema, .. } = &self.connection;
        for table in self.tables {
            if !client
                .query_one("SELECT pg_try_advisory_lock($1)", &[&Self::lock_of(schema, table)])
                .await?
                .try_get(0)?
            {
                client.batch_execute("SELECT pg_advisory_unlock_all()").await?;
                return Ok(None);
            }
        }
        // Sinks of other tables may be making the same.
        let begin = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SELECT pg_advisory_xact_lock({})",
            lock_id(schema)
        );
        client.batch_execute(&begin).await?;
        if client.query_one("SELECT to_regnamespace($1) IS NULL", &[schema]).await?.try_get(0)? {
            client.batch_execute(&format!("CREATE SCHEMA {schema}")).await?;
        }
        if !self.connection.exists(&sql::progress_table(schema)).await? {
            client.batch_execute(&sql::create_progress(schema)).await?;
        }
        if self.tables.iter().any(|table| table.selection.nulls_mismatches)
            && client
                .query_one("SELECT to_regproc($1) IS NULL", &[&sql::cast_function(schema)])
                .await?
                .try_get(0)?
        {
            client.batch_execute(&sql::create_cast_function(schema)).await?;
        }
        let mut progress = Vec::new();
        for (table, statements) in self.tables.iter().zip(&self.statements) {
            progress.push(self.claim(table, statements).await?);
        }
        client.batch_execute("COMMIT").await?;
        Ok(Some(progress))
    }

    async fn keep_alive(&self) -> Result<(), Error> {
        // Unlike any statement, this is allowed after a failed one.
        Ok(self.connection.client.batch_execute("").await?)
    }

    fn check_copy(&self, table: usize, before: &Progress) -> Result<(), Error> {
        let present = &self.tables[table];
        if before.table.key == present.key || sql::key_columns(&before.table) == sql::key_columns(present) {
            return Ok(());
        }
        let relation = &self.statements[table].relation;
        Err(Error::Stopped(format!("{relation} has another key than the table has now: drop it")))
    }

    /// Deleting all rows first would set off `ON DELETE CASCADE`, which PostgreSQL never defers.
    async fn begin_copy(&self, table: usize, before: &Progress) -> Result<bool, Error> {
        let Connection { client, schema, .. } = &self.connection;
        let relation = &self.statements[table].relation;
        self.begin().await?;
        // A column that somebody has dropped is added again.
        let columns = client.query(sql::COLUMN_NAMES, &[relation]).await?;
        let existing = columns.iter().map(|row| row.try_get(0)).collect::<Result<Vec<String>, _>>()?;
        let mut present = before.table.clone();
        present.selection.columns.retain(|column| existing.contains(&column.name));
        client.batch_execute(&sql::alter_columns(relation, &present, &self.tables[table])).await?;
        if self.some_keys(table).await?.is_empty() {
            return Ok(false);
        }
        let may_use_temporary =
            client.query_one("SELECT has_database_privilege(current_database(), 'TEMP')", &[]).await?;
        let keys_schema = if may_use_temporary.try_get(0)? { "pg_temp" } else { schema };
        let brought = BroughtKeys::new(keys_schema, xxh3_64(relation.as_bytes()));
        client.batch_execute(&brought.create()).await?;
        self.brought.borrow_mut().insert(table, brought);
        Ok(true)
    }

    async fn end_copy(&self, table: usize, _: &Progress) -> Result<(), Error> {
        let Some(brought) = self.brought.borrow_mut().remove(&table) else { return Ok(()) };
        assert!(self.is_in_transaction.get(), "a copy over existing rows is one transaction");
        Ok(self.connection.client.batch_execute(&brought.delete_others(&self.statements[table])).await?)
    }

    async fn write<'a>(
        &self,
        table: usize,
        _: &Progress,
        changes: &'a [Change],
    ) -> Result<Written<'a>, Error> {
        let Statements { delete, insert, upsert, refresh, .. } = &self.statements[table];
        let deleted: Vec<_> =
            changes.iter().filter(|change| change.body.is_none() && is_storable(&change.key)).collect();
        let items = changes.iter().filter(|change| change.body.is_some());
        let (copied, changed): (Vec<_>, Vec<_>) = items.clone().partition(|change| change.time_ms.is_none());
        let brought = self.brought.borrow().get(&table).cloned();
        if let Some(brought) = &brought {
            let [partition, sort] =
                key_arrays(items.map(|change| &change.key).filter(|key| is_storable(key)));
            self.connection.client.execute(&brought.insert(), &[&partition, &sort]).await?;
        }
        let mut written = Written::default();
        self.execute(delete, &deleted, &mut written).await?;
        self.execute(upsert, &changed, &mut written).await?;
        self.execute(if brought.is_some() { refresh } else { insert }, &copied, &mut written).await?;
        Ok(written)
    }

    async fn find_violations<'a>(
        &self,
        changes: &'a [Vec<Change>],
    ) -> Result<Vec<(usize, Refusal<'a>)>, Error> {
        violations::find(self, changes).await
    }

    async fn existing(&self, table: usize, keys: &[Key]) -> Result<Vec<Key>, Error> {
        let [partition, sort] = key_arrays(keys.iter().filter(|key| is_storable(key)));
        let no_items = Vec::<&str>::new();
        let rows = self
            .connection
            .client
            .query(&self.statements[table].existing, &[&partition, &sort, &no_items])
            .await?;
        rows.iter().map(key_in).collect()
    }

    async fn some_keys(&self, table: usize) -> Result<Vec<Key>, Error> {
        self.connection
            .client
            .query(&self.statements[table].some_keys, &[])
            .await?
            .iter()
            .map(key_in)
            .collect()
    }

    async fn roll_back(&self) -> Result<(), Error> {
        self.brought.borrow_mut().clear();
        if self.is_in_transaction.replace(false) {
            self.connection.client.batch_execute("ROLLBACK").await?;
        }
        Ok(())
    }

    async fn commit(&self, progress: &[Progress]) -> Result<(), Error> {
        let Connection { client, schema, .. } = &self.connection;
        self.begin().await?;
        self.refuse_cascades().await?;
        let relations: Vec<_> = self.statements.iter().map(|it| &it.relation).collect();
        let revisions = self.revisions.replace_with(|revisions| revisions.iter().map(|it| it + 1).collect());
        let texts: Vec<_> = progress.iter().map(Progress::encode).collect();
        if client.execute(&sql::save(schema), &[&relations, &revisions, &texts]).await? != texts.len() as u64
        {
            return Err(Error::replaced());
        }
        self.is_in_transaction.set(false);
        client.batch_execute("COMMIT").await.map_err(|error| {
            if is_deferred_violation(&error) {
                Error::Violated(format!("PostgreSQL: {}", cause(&error)))
            } else {
                error.into()
            }
        })
    }

    async fn close(&self) -> Result<(), Error> {
        Ok(self.connection.client.batch_execute("BEGIN; ROLLBACK; SELECT pg_advisory_unlock_all()").await?)
    }
}

impl Connection {
    async fn exists(&self, relation: &str) -> Result<bool, Error> {
        Ok(self.client.query_one("SELECT to_regclass($1) IS NOT NULL", &[&relation]).await?.try_get(0)?)
    }

    /// A table's progress, and whether the table with the mirror's name is still the one that was made for it.
    async fn saved(&self, table: &Table) -> Result<Option<(Progress, bool)>, Error> {
        if !self.exists(&sql::progress_table(&self.schema)).await? {
            return Ok(None);
        }
        let Some(row) = self.client.query_opt(&sql::load(&self.schema), &[&table.name.as_str()]).await?
        else {
            return Ok(None);
        };
        let progress = Progress::decode(row.try_get(0)?)?;
        let made: u32 = row.try_get(1)?;
        let relation = sql::relation(&self.schema, progress.table.target_name());
        let found: Option<u32> =
            self.client.query_one("SELECT to_regclass($1)::oid", &[&relation]).await?.try_get(0)?;
        Ok(Some((progress, found == Some(made))))
    }
}

fn key_in(row: &Row) -> Result<Key, Error> {
    Ok(Key(row.try_get(0)?))
}

#[async_trait(?Send)]
impl Mirror for Connection {
    async fn progress(&self, table: &Table) -> Result<Option<Progress>, Error> {
        Ok(self.saved(table).await?.and_then(|(progress, is_own)| is_own.then_some(progress)))
    }

    async fn has_sink(&self, table: &Table) -> Result<bool, Error> {
        let lock = Postgres::lock_of(&self.schema, table);
        Ok(self
            .client
            .query_one("SELECT NOT pg_try_advisory_xact_lock_shared($1)", &[&lock])
            .await?
            .try_get(0)?)
    }

    fn keys<'a>(&'a self, table: &'a Table) -> LocalBoxStream<'a, Result<Vec<Key>, Error>> {
        let next = async move |is_first: bool| {
            if is_first {
                let keys = Statements::new(&self.schema, table).keys;
                self.client.batch_execute(&format!("DECLARE keys CURSOR WITH HOLD FOR {keys}")).await?;
            }
            let rows = self.client.query("FETCH 1000 FROM keys", &[]).await?;
            let keys = rows.iter().map(key_in).collect::<Result<Vec<_>, _>>()?;
            Ok((!keys.is_empty()).then_some((keys, false)))
        };
        stream::try_unfold(true, move |is_first| async move { next(is_first).await }).boxed_local()
    }

    async fn items(&self, table: &Table, keys: &[Key]) -> Result<BTreeMap<Key, String>, Error> {
        let [partition, sort] = key_arrays(keys.iter().filter(|key| is_storable(key)));
        let select = Statements::new(&self.schema, table).select;
        let rows = self.client.query(&select, &[&partition, &sort, &Vec::<&str>::new()]).await?;
        rows.iter().map(|row| Ok((key_in(row)?, row.try_get(1)?))).collect()
    }
}
