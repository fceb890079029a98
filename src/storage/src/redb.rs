//! Encrypted items on redb, a copy-on-write B+ tree in one file (`sealed`). Within its page, each item is sealed with a
//! key of its table.
//!
//! What is deleted makes room for what comes, but does not shrink the file. So after large removals the store moves into a
//! copy (`redb_copy`). If the disk has no room for one, the file is compacted in place, and reads wait for that.
//!
//! After a failed read or write, redb refuses everything until it is opened again. The blocks that it needs for that have `spare` copies.

pub(super) mod copy;
pub(super) mod sealed;
mod spare;

use std::borrow::Cow;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Bound;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use std::sync::atomic::{AtomicBool, Ordering};

use ::redb::{
    CompactionMode, Database, ReadOnlyTable, ReadableDatabase, ReadableTable, StorageBackend, StorageError,
    Table, TableDefinition, WriteTransaction,
};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock};
use watertable_core::{
    model::id::TableId,
    partition::{Visit, table_and_hash},
};
use watertable_encryption::Encryption;

use self::{
    copy::FileCopy,
    sealed::Sealed,
    spare::{Spare, Watched},
};
use super::{
    Error, FileId, Reclaimed, Trouble, VerifiedFile,
    batch::{Bounds, SCALE, directed},
    directory::{Temporary, sync_names},
    error::Damage,
    keys::parse_item,
    recent::Runs,
    rounds::{Tables, TablesView, Urgency},
    space::{FreeBytes, ensure_purge_fits},
};

pub(super) const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("items");

/// The store's file, and one that is being made.
const WHOLE: &str = "db";
const FRESH: &str = "db.new";

const MIB: u64 = 1024 * 1024;
/// A round writes a page for each scattered key.
const PAGE_BYTES: u64 = 4096;
/// A round is written in chunks of this many keys.
const CHUNK_KEYS: usize = 256 / SCALE;
/// A round does not begin with less free space than its own size and this.
const ROUND_FREE_BYTES_MIN: u64 = MIB;
/// The file is shrunk once the garbage is one part in this many of it.
const GARBAGE_PART: u64 = 32;
/// With less free space than this, a disk is tight. Then less garbage is worth the work, and a copy may take the space that
/// writes need.
const TIGHT_BYTES: u64 = 1024 * MIB;
const TIGHT_GARBAGE_BYTES_MIN: u64 = 32 * MIB / SCALE as u64;
/// What a copy leaves free: of a tight disk, and of any other.
const TIGHT_FREE_BYTES_MIN: u64 = 64 * MIB;
const FREE_BYTES_MIN: u64 = 512 * MIB;
/// How long, and how often, compacting in place waits for views to close.
const VIEWS_WAIT: Duration = Duration::from_millis(1);
const VIEWS_WAITS_MAX: u32 = 50;
/// How often an item is read while other reads keep failing.
const READ_ATTEMPTS_MAX: u32 = 32;

/// What a store holds.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose {
    Items,
    Catalog,
}

impl Purpose {
    /// The name from which the store's keys are derived.
    fn name(self) -> &'static str {
        match self {
            Self::Items => "items",
            Self::Catalog => "catalog",
        }
    }
}

/// An open redb.
pub(super) struct Redb {
    /// As of the last round.
    current: RwLock<RedbView>,
    /// Locked before `current`.
    writer: Mutex<Writer>,
    /// Why redb refuses everything.
    failure: OnceLock<Trouble>,
    settings: Settings,
}

struct Settings {
    directory: PathBuf,
    cache_bytes: u64,
    encryption: Encryption,
    /// The name from which the keys are derived.
    store: &'static str,
    free_bytes: FreeBytes,
    /// Whether a read has failed since the file was opened. Shared with the views.
    has_failed_read: Arc<AtomicBool>,
    /// Only a store of items has spare blocks. A start needs the whole catalog.
    spare: Option<Arc<Spare>>,
}

struct Writer {
    database: Arc<Database>,
    copy: Option<FileCopy>,
    /// The file that a copy has replaced, and its garbage. It is closed here, because that takes long for a reader.
    replaced: Option<(Arc<Database>, u64)>,
    /// The garbage and the free space with which the last copy began, if it has failed.
    starved: Option<(u64, u64)>,
    /// Whether the last copy was begun by a purge that has not ended.
    is_purging: bool,
}

impl Writer {
    fn is_copying(&self) -> bool {
        self.copy.is_some() || self.replaced.is_some()
    }
}

impl Settings {
    fn sealed<B>(&self, below: B) -> Sealed<B> {
        Sealed::new(below, self.encryption.clone(), self.store)
    }

    fn backend(&self, file: File) -> io::Result<Sealed<Watched>> {
        Ok(self.sealed(Watched::new(file, self.spare.clone())?))
    }

    /// Must follow every commit to the store's file, before the commit counts as durable.
    fn update_spare(&self) -> io::Result<()> {
        self.spare.as_ref().map_or(Ok(()), |spare| spare.update(self))
    }

    fn database(&self, sealed: Sealed<impl StorageBackend>) -> Result<Database, ::redb::Error> {
        let cache_bytes = usize::try_from(self.cache_bytes).unwrap_or(usize::MAX);
        let database = Database::builder().set_cache_size(cache_bytes).create_with_backend(sealed)?;
        self.write(&database, &Runs::default())?;
        Ok(database)
    }

    /// The database in the store's file.
    fn existing(&self) -> Result<Database, ::redb::Error> {
        if self.spare.is_some() {
            spare::restore(self)?;
        }
        let path = self.directory.join(WHOLE);
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        if let Some(spare) = &self.spare {
            spare.begin_mirror(&file)?;
        }
        let sealed = self.backend(file)?;
        if sealed.len().is_ok_and(|length| length == 0) {
            // redb would take it for a new one.
            return Err(::redb::Error::Corrupted(format!("{} is cut off", path.display())));
        }
        self.database(sealed)
    }

    /// An empty database. A file that a crash has left half made would not open, so it gets its name when it is whole.
    fn fresh(&self) -> Result<(Database, Temporary), ::redb::Error> {
        let path = Temporary(self.directory.join(FRESH));
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&path.0)?;
        Ok((self.database(self.backend(file)?)?, path))
    }

    fn write(&self, database: &Database, round: &Runs) -> Result<(), ::redb::Error> {
        let transaction = begin(database)?;
        let (mut table, mut chunk) = (transaction.open_table(TABLE)?, Vec::with_capacity(CHUNK_KEYS));
        round.for_each(|key, value| {
            chunk.push((key, value));
            if chunk.len() == CHUNK_KEYS {
                self.write_chunk(&mut table, &chunk)?;
                chunk.clear();
            }
            Ok::<_, ::redb::Error>(())
        })?;
        self.write_chunk(&mut table, &chunk)?;
        drop(table);
        Ok(transaction.commit()?)
    }

    /// Writes sorted keys. If no stored key lies among them, as in a snapshot or a restore, their pages are built whole.
    fn write_chunk(
        &self,
        table: &mut Table<'_, &'static [u8], &'static [u8]>,
        chunk: &[(&Bytes, Option<&Bytes>)],
    ) -> Result<(), ::redb::Error> {
        let (Some((first, _)), Some((last, _))) = (chunk.first(), chunk.last()) else { return Ok(()) };
        let writes = chunk.iter().map(|(key, value)| (&key[..], value.map(|value| self.stored(key, value))));
        if table.range(&first[..]..=&last[..])?.next().transpose()?.is_some() {
            for (key, value) in writes {
                match value {
                    Some(value) => table.insert(key, &*value)?,
                    None => table.remove(key)?,
                };
            }
            return Ok(());
        }
        let mut gap = table.lower_bound_mut(Bound::Included(&first[..]))?;
        for (key, value) in writes {
            if let Some(value) = value {
                gap.insert_before(key, &*value)?;
            }
        }
        Ok(gap.close()?)
    }

    /// A value as it is stored.
    fn stored<'a>(&self, key: &[u8], value: &'a [u8]) -> Cow<'a, [u8]> {
        table_of(key).map_or(value.into(), |table| self.encryption.seal_item(table, key, value).into())
    }
}

impl Redb {
    /// Opens or creates the store in `path`.
    pub(crate) fn open(
        path: &Path,
        cache_bytes: u64,
        encryption: &Encryption,
        purpose: Purpose,
        free_bytes: FreeBytes,
    ) -> Result<Self, Error> {
        let (directory, encryption) = (path.to_owned(), encryption.clone());
        let settings = Settings {
            directory,
            cache_bytes,
            encryption,
            store: purpose.name(),
            free_bytes,
            has_failed_read: Arc::default(),
            spare: (purpose == Purpose::Items).then(Arc::default),
        };
        let opened = || -> Result<Self, ::redb::Error> {
            fs::create_dir_all(path)?;
            drop(Temporary(path.join(FRESH)));
            let whole = path.join(WHOLE);
            let database = if whole.try_exists()? {
                settings.existing()?
            } else {
                let (database, fresh) = settings.fresh()?;
                fs::rename(&fresh.0, whole)?;
                database
            };
            settings.update_spare()?;
            sync_names(path)?;
            Self::over(database, settings)
        };
        opened().map_err(failed("open"))
    }

    fn over(database: Database, settings: Settings) -> Result<Self, ::redb::Error> {
        let database = Arc::new(database);
        let current = RwLock::new(RedbView::new(&database, &settings)?);
        let writer =
            Mutex::new(Writer { database, copy: None, replaced: None, starved: None, is_purging: false });
        Ok(Self { current, writer, failure: OnceLock::new(), settings })
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock()
    }

    /// After a failed read, redb refuses everything. This opens the file again, so that the other pages can be read.
    fn reopen_after_failed_read(&self) {
        if !self.settings.has_failed_read.load(Ordering::Acquire) {
            return;
        }
        let mut writer = self.writer();
        if self.settings.has_failed_read.load(Ordering::Acquire) {
            self.reopen(&mut writer);
            // Until now, new views have waited for the writer. They would otherwise be of the failed database.
            self.settings.has_failed_read.store(false, Ordering::Release);
        }
    }

    fn reopen(&self, writer: &mut Writer) {
        // After a failed write or sync, the system may show data that the disk does not have.
        if matches!(self.failure.get(), Some(Trouble::Failed(_))) {
            return;
        }
        // Only a database that has failed for good is sure never to touch the file again.
        let begun = writer.database.begin_write().map(drop).map_err(::redb::Error::from);
        if !matches!(begun, Err(::redb::Error::PreviousIo)) {
            return;
        }
        writer.copy = None;
        let reopened = self.settings.existing().and_then(|database| {
            writer.database = Arc::new(database);
            self.settings.update_spare()?;
            self.publish(&writer.database)
        });
        if let Err(error) = reopened {
            tracing::error!(%error, "the item store does not open again after a failed read");
            self.failure
                .get_or_init(|| Trouble::Failed(format!("item store: could not open again: {error}")));
        }
    }

    fn insert(&self, round: &Runs) -> Result<(), ::redb::Error> {
        let mut writer = self.writer();
        if self.failure.get().is_some() {
            return Err(::redb::Error::PreviousIo);
        }
        self.settings.write(&writer.database, round)?;
        self.settings.update_spare()?;
        self.publish(&writer.database)?;
        if let Some(copy) = &writer.copy
            && let Err(error) = self.settings.write(&copy.database, round)
        {
            tracing::warn!(%error, "removed items keep their space for now");
            writer.starved = writer.copy.take().map(|copy| (copy.garbage_bytes, copy.free_bytes));
        }
        Ok(())
    }

    fn current_view(&self) -> RedbView {
        self.current.read().clone()
    }

    fn publish(&self, database: &Arc<Database>) -> Result<(), ::redb::Error> {
        let current = RedbView::new(database, &self.settings)?;
        *self.current.write() = current;
        Ok(())
    }

    /// Notes a failure after which the store cannot be used.
    fn fatal(&self, doing: &'static str, error: ::redb::Error) -> Error {
        let error = failed(doing)(error);
        self.failure.get_or_init(|| Trouble::lasting(&error));
        error
    }

    /// Takes the next step of moving into a copy.
    fn shrink(&self, mut writer: MutexGuard<'_, Writer>, garbage_bytes: u64) -> Result<Reclaimed, Error> {
        if let Some((database, bytes)) =
            writer.replaced.take_if(|(database, _)| Arc::strong_count(database) == 1)
        {
            drop(writer);
            drop(database);
            return Ok(Reclaimed::Done(bytes));
        }
        if writer.replaced.is_some() || self.failure.get().is_some() {
            return Ok(Reclaimed::Later);
        }
        match writer.copy.take() {
            Some(copy) => self.continue_copy(&mut writer, copy),
            None => self.begin_copy(&mut writer, garbage_bytes),
        }
    }

    fn begin_copy(&self, writer: &mut Writer, garbage_bytes: u64) -> Result<Reclaimed, Error> {
        let free_bytes = self.settings.free_bytes.get();
        let is_needed = free_bytes < TIGHT_BYTES && garbage_bytes >= TIGHT_GARBAGE_BYTES_MIN;
        let would_starve = free_bytes < TIGHT_FREE_BYTES_MIN
            || writer
                .starved
                .is_some_and(|(garbage, free)| garbage == garbage_bytes && free_bytes / 5 * 4 < free);
        if is_needed && would_starve {
            return self.compact(writer, garbage_bytes);
        }
        if would_starve || !(is_needed || garbage_bytes >= self.size_bytes() / GARBAGE_PART) {
            return Ok(Reclaimed::Later);
        }
        let (database, file) = self.settings.fresh().map_err(failed("copy items"))?;
        writer.copy = Some(FileCopy::new(database, file, garbage_bytes, free_bytes));
        Ok(Reclaimed::Partly)
    }

    fn continue_copy(&self, writer: &mut Writer, mut copy: FileCopy) -> Result<Reclaimed, Error> {
        let least = if copy.free_bytes < TIGHT_BYTES { TIGHT_FREE_BYTES_MIN } else { FREE_BYTES_MIN };
        writer.starved = Some((copy.garbage_bytes, copy.free_bytes));
        if self.settings.free_bytes.get() < least {
            return Ok(Reclaimed::Later);
        }
        let is_complete = self.current_view().table().map_err(Into::into).and_then(|table| copy.step(table));
        let is_complete = is_complete.map_err(failed("copy items"))?;
        writer.starved = None;
        if !is_complete {
            writer.copy = Some(copy);
            return Ok(Reclaimed::Partly);
        }
        let path = &self.settings.directory;
        let renamed = File::open(path).and_then(|directory| {
            fs::rename(path.join(FRESH), path.join(WHOLE))?;
            Ok(directory)
        });
        let directory = renamed.map_err(|source| Error::Io { doing: "copy items", source })?;
        let replaced = std::mem::replace(&mut writer.database, Arc::new(copy.database));
        writer.replaced = Some((replaced, copy.garbage_bytes));
        // No round may be stored before the new name is durable.
        let synced = directory.sync_all().and_then(|()| self.settings.update_spare());
        let published = synced.map_err(Into::into).and_then(|()| self.publish(&writer.database));
        published.map_err(|error| self.fatal("copy items", error))?;
        Ok(Reclaimed::Partly)
    }

    /// Moves pages to the start of the file, and cuts it. redb does that only while nothing reads.
    fn compact(&self, writer: &mut Writer, garbage_bytes: u64) -> Result<Reclaimed, Error> {
        let mut current = self.current.write();
        let is_unread = |current: &RedbView| {
            current.moment.as_ref().is_none_or(|moment| Arc::strong_count(moment) == 1)
                && Arc::strong_count(&writer.database) <= 2
        };
        for _ in 0..VIEWS_WAITS_MAX {
            if is_unread(&current) {
                break;
            }
            std::thread::sleep(VIEWS_WAIT);
        }
        if !is_unread(&current) {
            return Ok(Reclaimed::Later);
        }
        tracing::warn!(
            "the disk has no room for a copy of the items: reads wait while their file is compacted"
        );
        current.moment = None;
        let mut compact = || -> Result<RedbView, ::redb::Error> {
            let database = Arc::get_mut(&mut writer.database).expect("all views are closed");
            database.compact(CompactionMode::Balanced)?;
            self.settings.write(database, &Runs::default())?; // so that it opens quickly again
            self.settings.update_spare()?;
            RedbView::new(&writer.database, &self.settings)
        };
        *current = compact().map_err(|error| self.fatal("compact its file", error))?;
        writer.starved = None;
        Ok(Reclaimed::Done(garbage_bytes))
    }
}

impl Drop for Redb {
    fn drop(&mut self) {
        if let Some(spare) = &self.settings.spare {
            spare.refuse_further_writes();
        }
    }
}

/// Begins a commit in two phases. After a crash, the file then opens without being read whole.
pub(super) fn begin(database: &Database) -> Result<WriteTransaction, ::redb::Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    Ok(transaction)
}

impl Tables for Redb {
    type View = RedbView;

    fn store(&self, round: &Runs, _: &dyn Fn() -> Urgency) -> Result<(), Error> {
        // A round that does not begin can be tried again; one that fails ends the store.
        if self.settings.free_bytes.get() < round.bytes() as u64 + ROUND_FREE_BYTES_MIN {
            return Err(Error::Io { doing: "write items", source: io::ErrorKind::StorageFull.into() });
        }
        self.reopen_after_failed_read();
        let inserted = self.insert(round);
        if inserted.is_err() {
            self.settings.has_failed_read.store(true, Ordering::Release);
        }
        inserted.map_err(|error| match error {
            // No write has failed before, so a read has. The next round finds the file open again.
            ::redb::Error::PreviousIo if self.failure.get().is_none() => {
                Error::Corrupt { doing: "write items", source: Damage::Redb(Box::new(error)) }
            }
            error => self.fatal("write items", error),
        })
    }

    fn drop_range(&self, _: Bounds) -> Result<bool, Error> {
        Ok(true) // it deletes one item after another in any case
    }

    fn reclaim(&self, garbage_bytes: u64) -> Result<Reclaimed, Error> {
        let writer = self.writer();
        if writer.is_purging { Ok(Reclaimed::Later) } else { self.shrink(writer, garbage_bytes) }
    }

    /// Free pages keep what they had. So the store moves into a copy that begins now.
    fn purge(&self, room_bytes: u64) -> Result<bool, Error> {
        let mut writer = self.writer();
        let has_failed = self.failure.get().is_some();
        if has_failed || (writer.is_purging && !writer.is_copying()) {
            writer.is_purging = false;
            let source = io::Error::other("the copy has failed, or has run out of room");
            return Err(Error::Io { doing: "purge its files", source });
        }
        if writer.is_purging {
            let step = self.shrink(writer, 0);
            self.writer().is_purging = matches!(step, Ok(Reclaimed::Partly | Reclaimed::Later));
            return step.map(|step| matches!(step, Reclaimed::Done(_)));
        }
        if !writer.is_copying() {
            ensure_purge_fits(self.size_bytes(), room_bytes)?;
            let (database, file) = self.settings.fresh().map_err(failed("copy items"))?;
            writer.copy = Some(FileCopy::new(database, file, 0, self.settings.free_bytes.get()));
            writer.is_purging = true;
        }
        Ok(false)
    }

    fn reserve_bytes(&self, keys: usize) -> u64 {
        self.size_bytes().min(keys as u64 * PAGE_BYTES)
    }

    fn trouble(&self) -> Option<Trouble> {
        let is_damaged = self.settings.spare.as_ref().is_some_and(|spare| spare.has_found_damage());
        self.failure.get().cloned().or(is_damaged.then_some(Trouble::Damaged))
    }

    /// The file is opened again after each failed read, and that restores all that a start would.
    fn is_damage_final(&self) -> bool {
        self.settings.spare.as_ref().is_some_and(|spare| !spare.has_disk_refused_read())
    }

    /// Reading the items checks their pages. This checks the blocks that only a start reads from the disk.
    fn verify_file(&self, _: Option<FileId>) -> Result<Option<VerifiedFile>, Error> {
        let Some(spare) = &self.settings.spare else { return Ok(None) };
        let _no_commit = self.writer();
        spare.verify(&self.settings).map(|()| None)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let mut attempts = 1;
        loop {
            let view = self.view();
            match view.read(key) {
                // Another read has met damage, which ends all reads. The next view is of the reopened file.
                Err(StorageError::PreviousIo) if attempts < READ_ATTEMPTS_MAX => {
                    self.settings.has_failed_read.store(true, Ordering::Release);
                }
                result => return result.map_err(|error| view.read_failed("read an item", error)),
            }
            attempts += 1;
        }
    }

    fn view(&self) -> RedbView {
        self.reopen_after_failed_read();
        self.current_view()
    }

    fn size_bytes(&self) -> u64 {
        let metadata = self.settings.directory.join(WHOLE).metadata();
        metadata.map_or(0, |metadata| metadata.blocks() * 512) // the file is sparse
    }
}

/// redb's table as of one moment.
#[derive(Clone)]
pub(super) struct RedbView {
    /// Absent after a compaction has failed.
    moment: Option<Arc<Moment>>,
    encryption: Encryption,
    has_failed_read: Arc<AtomicBool>,
}

struct Moment {
    table: ReadOnlyTable<&'static [u8], &'static [u8]>,
    /// Dropping it closes the file.
    _database: Arc<Database>,
}

impl RedbView {
    fn new(database: &Arc<Database>, settings: &Settings) -> Result<Self, ::redb::Error> {
        let moment = Moment { table: database.begin_read()?.open_table(TABLE)?, _database: database.clone() };
        Ok(Self {
            moment: Some(Arc::new(moment)),
            encryption: settings.encryption.clone(),
            has_failed_read: settings.has_failed_read.clone(),
        })
    }

    fn read_failed(&self, doing: &'static str, error: StorageError) -> Error {
        self.has_failed_read.store(true, Ordering::Release);
        failed(doing)(error.into())
    }

    fn table(&self) -> Result<&ReadOnlyTable<&'static [u8], &'static [u8]>, StorageError> {
        self.moment.as_ref().map(|moment| &moment.table).ok_or(StorageError::PreviousIo)
    }

    fn read(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let Some(value) = self.table()?.get_owned(key)? else { return Ok(None) };
        Ok(Some(self.plain(key, value.value())?.into()))
    }

    /// A stored value, decrypted.
    fn plain(&self, key: &[u8], value: &[u8]) -> Result<Vec<u8>, StorageError> {
        let Some(table) = table_of(key) else { return Ok(value.to_vec()) };
        self.encryption
            .open_item(table, key, value)
            .ok_or_else(|| StorageError::Corrupted("an item does not decrypt".to_owned()))
    }
}

/// The table that the value at a key belongs to, if any.
fn table_of(key: &[u8]) -> Option<TableId> {
    Some(table_and_hash(parse_item(key)?)?.0)
}

impl TablesView for RedbView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.read(key).map_err(|error| self.read_failed("read an item", error))
    }

    fn range(&self, above: &Runs, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        let ends = (bounds.0.as_ref().map(|key| &key[..]), bounds.1.as_ref().map(|key| &key[..]));
        let unread = |error: StorageError| self.read_failed("read items", error);
        let range = self.table().and_then(|table| table.range_owned(ends)).map_err(unread)?;
        let below = directed(range, reverse).map(|pair| {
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
        error @ ::redb::Error::PreviousIo => {
            Error::Io { doing, source: io::Error::new(io::ErrorKind::Interrupted, error) }
        }
        error => Error::Corrupt { doing, source: Damage::Redb(Box::new(error)) },
    }
}

#[cfg(test)]
#[path = "redb_test.rs"]
mod tests;
