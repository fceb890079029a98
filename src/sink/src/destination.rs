//! What a destination does. Tables go by their place in [`Context::tables`].

mod nats;
mod opensearch;
mod postgres;

use std::collections::BTreeMap;

use async_trait::async_trait;
use futures::stream::LocalBoxStream;

use crate::{
    Address, Error, Kind, Options,
    change::{Change, Key},
    definition::Table,
    progress::Progress,
};

/// What a session connects for.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub options: &'a Options,
    pub tables: &'a [Table],
    /// The same in all sessions of this process.
    pub process: &'a str,
    /// Whether the saved progress is to be discarded.
    pub copies_again: bool,
}

/// A change that the destination will never take as it is.
pub(crate) struct Refusal<'a> {
    pub change: &'a Change,
    pub cause: String,
}

/// What has become of some changes.
#[derive(Default)]
pub(crate) struct Written<'a> {
    pub refusals: Vec<Refusal<'a>>,
    /// How many values have become NULL, because they do not fit their columns.
    pub nulled: u64,
}

impl<'a> From<Vec<Refusal<'a>>> for Written<'a> {
    fn from(refusals: Vec<Refusal<'a>>) -> Self {
        Self { refusals, nulled: 0 }
    }
}

/// A connection to a destination. After an error, it is only closed.
#[async_trait(?Send)]
pub(crate) trait Destination {
    /// Reads a table's progress, and changes nothing. That of a mirror which was dropped is [reset](Progress::reset).
    async fn load(&self, table: usize) -> Result<Option<Progress>, Error>;

    /// Errors: the destination cannot have the names of the tables or their columns.
    fn check_names(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Whether deleting a row of a mirror may delete or change other rows.
    async fn has_dependent_rows(&self, _table: usize) -> Result<bool, Error> {
        Ok(false)
    }

    /// Becomes the one writer of the tables, and makes what they need. `None`: another process is active; try again.
    async fn acquire(&self) -> Result<Option<Vec<Progress>>, Error>;

    /// Shows other processes that this one is active. It is called every second, also during other calls.
    async fn keep_alive(&self) -> Result<(), Error>;

    /// Errors: no new copy can follow this progress.
    fn check_copy(&self, _table: usize, _before: &Progress) -> Result<(), Error> {
        Ok(())
    }

    /// A copy begins, after this progress. It overwrites the rows of earlier copies. Returns whether all of the copy must be in one
    /// transaction.
    async fn begin_copy(&self, _table: usize, _before: &Progress) -> Result<bool, Error> {
        Ok(false)
    }

    /// All items are written. A mirror deletes the rows that the copy has not brought.
    async fn end_copy(&self, _table: usize, _progress: &Progress) -> Result<(), Error> {
        Ok(())
    }

    /// Writes changes. A mirror gets at most one of each key.
    async fn write<'a>(
        &self,
        table: usize,
        progress: &Progress,
        changes: &'a [Change],
    ) -> Result<Written<'a>, Error>;

    /// The same for items of the failure table. These have no version, and are no older than any change that was written.
    async fn rewrite<'a>(
        &self,
        table: usize,
        progress: &Progress,
        changes: &'a [Change],
    ) -> Result<Written<'a>, Error> {
        self.write(table, progress, changes).await
    }

    /// The changes without which a commit of all others satisfies the deferred constraints, each with its table. Changes nothing.
    /// `changes` has one element for each table.
    async fn find_violations<'a>(
        &self,
        _changes: &'a [Vec<Change>],
    ) -> Result<Vec<(usize, Refusal<'a>)>, Error> {
        Ok(Vec::new())
    }

    /// Those of these keys that a mirror has.
    async fn existing(&self, _table: usize, _keys: &[Key]) -> Result<Vec<Key>, Error> {
        Ok(Vec::new())
    }

    /// Up to [`SENTINELS_MAX`](crate::sentinels::SENTINELS_MAX) keys that a mirror has.
    async fn some_keys(&self, _table: usize) -> Result<Vec<Key>, Error> {
        Ok(Vec::new())
    }

    /// Takes back what was written since the last commit, if the destination has transactions.
    async fn roll_back(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Saves the progress, unless another process has taken over.
    async fn commit(&self, progress: &[Progress]) -> Result<(), Error>;

    /// Lets another process take over at once.
    async fn close(&self) -> Result<(), Error>;
}

/// Reads the mirror of a table, whether a sink runs or not.
#[async_trait(?Send)]
pub(crate) trait Mirror {
    /// `None`: no sink has made it.
    async fn progress(&self, table: &Table) -> Result<Option<Progress>, Error>;

    /// Whether a sink is active, even if it commits nothing.
    async fn has_sink(&self, table: &Table) -> Result<bool, Error>;

    /// All its keys, in pages.
    fn keys<'a>(&'a self, table: &'a Table) -> LocalBoxStream<'a, Result<Vec<Key>, Error>>;

    /// Those of these items that it has, in JSON. One that contradicts itself is `null`.
    async fn items(&self, table: &Table, keys: &[Key]) -> Result<BTreeMap<Key, String>, Error>;
}

pub(crate) async fn connect<'a>(context: Context<'a>) -> Result<Box<dyn Destination + 'a>, Error> {
    Ok(match context.options.address.kind {
        Kind::Postgres => Box::new(postgres::Postgres::connect(context).await?),
        Kind::Nats => Box::new(nats::Nats::connect(context).await?),
        Kind::OpenSearch => Box::new(opensearch::OpenSearch::new(context)?),
    })
}

pub(crate) async fn open_mirror(address: &Address) -> Result<Box<dyn Mirror>, Error> {
    Ok(match address.kind {
        Kind::Postgres => Box::new(postgres::Connection::open(address).await?),
        Kind::OpenSearch => Box::new(opensearch::Api::new(address)?),
        Kind::Nats => return Err(Error::Invalid("NATS has messages, and no mirror to compare".to_owned())),
    })
}

/// Whether a connection has failed for its certificate, so that waiting would not help.
fn is_of_tls(error: &dyn std::error::Error) -> bool {
    let cause = error.source().and_then(|cause| cause.downcast_ref::<std::io::Error>());
    cause.is_some_and(|cause| cause.kind() == std::io::ErrorKind::InvalidData)
}
