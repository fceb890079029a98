//! Encrypted items on redb, a copy-on-write B+ tree in one file (`sealed`). Within its page, each item is sealed with the
//! key of its table.
//!
//! The file hardly ever shrinks: what is deleted makes room for what comes. After a failed read or write, redb refuses
//! everything until it is opened again.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use ::redb::{
    Database, ReadOnlyTable, ReadableDatabase, StorageBackend, StorageError, TableDefinition,
    WriteTransaction, backends::FileBackend,
};
use bytes::Bytes;

use super::Error;
use super::disk::Bounds;
use super::error::Damage;
use super::keys::parse_item;
use super::recent::Runs;
use super::rounds::{Tables, TablesView, Urgency};
use super::sealed::Sealed;
use crate::{
    encryption::{Encryption, Sealer},
    partition::{Visit, table_and_hash},
};

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("items");

/// An open redb.
pub(super) struct Redb {
    /// As of the last round.
    current: RwLock<RedbView>,
    database: Database,
    file: PathBuf,
}

impl Redb {
    /// Opens or creates the store in `path`; its keys are derived from the name `store`.
    pub fn open(
        path: &Path,
        cache_bytes: u64,
        (encryption, store): (&Encryption, &'static str),
    ) -> Result<Self, Error> {
        let opened = || -> Result<Self, ::redb::Error> {
            std::fs::create_dir_all(path)?;
            // A file that a crash has left half made would not open, so it gets its name when it is whole.
            let (whole, fresh) = (path.join("db"), path.join("db.new"));
            let is_new = !whole.try_exists()?;
            let mut options = OpenOptions::new();
            let file = options.read(true).write(true).create(is_new).truncate(is_new).open(if is_new {
                &fresh
            } else {
                &whole
            })?;
            let sealed = Sealed { below: FileBackend::new(file), encryption: encryption.clone(), store };
            if !is_new && sealed.len().is_ok_and(|length| length == 0) {
                // redb would take it for a new one.
                return Err(::redb::Error::Corrupted("the file is cut off".to_owned()));
            }
            let opened = Self::over(sealed, whole.clone(), cache_bytes)?;
            if is_new {
                std::fs::rename(fresh, whole)?;
                path.ancestors()
                    .take(3)
                    .filter(|it| it.is_dir())
                    .try_for_each(|it| File::open(it)?.sync_all())?;
            }
            Ok(opened)
        };
        opened().map_err(failed("open"))
    }

    fn over(
        sealed: Sealed<impl StorageBackend>,
        file: PathBuf,
        cache_bytes: u64,
    ) -> Result<Self, ::redb::Error> {
        let (encryption, cache_bytes) =
            (sealed.encryption.clone(), usize::try_from(cache_bytes).unwrap_or(usize::MAX));
        let database = Database::builder().set_cache_size(cache_bytes).create_with_backend(sealed)?;
        let transaction = begin(&database)?;
        transaction.open_table(TABLE)?;
        transaction.commit()?;
        Ok(Self { current: RwLock::new(RedbView::new(&database, encryption)?), database, file })
    }

    fn insert(&self, round: &Runs) -> Result<(), ::redb::Error> {
        let encryption = self.view().encryption;
        let transaction = begin(&self.database)?;
        {
            let mut table = transaction.open_table(TABLE)?;
            round.for_each(|key, value| match value {
                Some(value) => {
                    let sealed = sealer(&encryption, key).map(|sealer| sealer.sealed(key, value));
                    table.insert(&key[..], sealed.as_deref().unwrap_or(value)).map(drop)
                }
                None => table.remove(&key[..]).map(drop),
            })?;
        }
        transaction.commit()?;
        let current = RedbView::new(&self.database, encryption)?;
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = current;
        Ok(())
    }
}

/// Begins a commit in two phases, as `sealed` needs it. After a crash, the file then opens without being read whole.
fn begin(database: &Database) -> Result<WriteTransaction, ::redb::Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    Ok(transaction)
}

impl Tables for Redb {
    type View = RedbView;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.view().get(key)
    }

    fn store(&self, round: &Runs, _: &dyn Fn() -> Urgency) -> Result<(), Error> {
        self.insert(round).map_err(failed("write items"))
    }

    fn drop_range(&self, _: Bounds) -> Result<(), Error> {
        Ok(()) // it deletes one item after another in any case
    }

    fn view(&self) -> RedbView {
        self.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn size_bytes(&self) -> u64 {
        self.file.metadata().map_or(0, |metadata| metadata.blocks() * 512) // the file is sparse
    }
}

/// redb's table as of one moment.
#[derive(Clone)]
pub(super) struct RedbView {
    table: Arc<ReadOnlyTable<&'static [u8], &'static [u8]>>,
    encryption: Encryption,
}

impl RedbView {
    fn new(database: &Database, encryption: Encryption) -> Result<Self, ::redb::Error> {
        Ok(Self { table: Arc::new(database.begin_read()?.open_table(TABLE)?), encryption })
    }

    /// A stored value, decrypted.
    fn plain(&self, key: &[u8], value: &[u8]) -> Result<Vec<u8>, StorageError> {
        let Some(sealer) = sealer(&self.encryption, key) else { return Ok(value.to_vec()) };
        sealer
            .opened(key, value)
            .ok_or_else(|| StorageError::Corrupted("an item does not decrypt".to_owned()))
    }
}

/// The cipher for the value at a key, if that belongs to a table.
fn sealer(encryption: &Encryption, key: &[u8]) -> Option<Sealer> {
    Some(encryption.of_table(table_and_hash(parse_item(key)?)?.0))
}

impl TablesView for RedbView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let read = || {
            self.table
                .get_owned(key)?
                .map(|value| self.plain(key, value.value()).map(Bytes::from))
                .transpose()
        };
        read().map_err(|error| failed("read an item")(error.into()))
    }

    fn range(&self, above: &Runs, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        let ends = (bounds.0.as_ref().map(|key| &key[..]), bounds.1.as_ref().map(|key| &key[..]));
        let unread = |error: StorageError| failed("read items")(error.into());
        let mut range = self.table.range_owned(ends).map_err(unread)?;
        let below = std::iter::from_fn(|| if reverse { range.next_back() } else { range.next() });
        let below = below.map(|pair| {
            let (key, value) = pair?;
            Ok((key.value().to_vec(), self.plain(key.value(), value.value())?))
        });
        above.merge(&bounds, reverse, below, visit).map_err(unread)
    }
}

/// Sorts redb's errors by what the caller does next.
fn failed(doing: &'static str) -> impl FnOnce(::redb::Error) -> Error {
    move |error| match error {
        ::redb::Error::Io(source) if !Damage::explains(&source) => Error::Io { doing, source },
        error @ ::redb::Error::PreviousIo => Error::Io { doing, source: io::Error::other(error) },
        error => Error::Corrupt { doing, source: Damage::Redb(Box::new(error)) },
    }
}

#[cfg(test)]
#[path = "redb_test.rs"]
mod tests;
