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
    definition::{Progress, Table},
};

/// What a session connects for.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub options: &'a Options,
    pub tables: &'a [Table],
    /// The same in all sessions of this process.
    pub process: &'a str,
}

/// A change that the destination will never take as it is.
pub(crate) struct Refusal<'a> {
    pub change: &'a Change,
    pub cause: String,
}

/// A connection to a destination. After an error, it is only closed.
#[async_trait(?Send)]
pub(crate) trait Destination {
    /// Becomes the one writer of the tables, and makes what they need. `None`: another process is active; try again.
    async fn acquire(&self) -> Result<Option<Vec<Progress>>, Error>;

    /// Shows other processes that this one is active. It is called every second, also during other calls.
    async fn keep_alive(&self) -> Result<(), Error>;

    /// A copy begins, after this progress. A mirror removes what earlier copies have left, now or at its end.
    async fn begin_copy(&self, _table: usize, _before: &Progress) -> Result<(), Error> {
        Ok(())
    }

    /// All items are written.
    async fn end_copy(&self, _table: usize, _progress: &Progress) -> Result<(), Error> {
        Ok(())
    }

    /// Writes changes. A mirror gets at most one of each key.
    async fn write<'a>(
        &self,
        table: usize,
        progress: &Progress,
        changes: &'a [Change],
    ) -> Result<Vec<Refusal<'a>>, Error>;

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
