//! Items on sled: a B+ tree on a log. sled 0.34 has no views, so they are made here: while a view is open,
//! every write first notes what it overwrites (`undo`), and the view reads the live tree through its notes.

pub(super) mod blobs;
pub(super) mod undo;

use std::fs::{File, TryLockError};
use std::ops::Bound;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use watertable_core::partition::Visit;

use super::{
    Error, Trouble,
    aside::{Reads, aside},
    batch::{Bounds, Writes, directed},
    directory::{DirectoryLock, sync_names},
    disk::{Disk, DiskView},
    error::Damage,
};

use self::{
    blobs::Blobs,
    undo::{Page, Undos},
};

/// How many keys a view reads under the lock, at first and at most. Few: pages are often short, and writers wait.
const PAGE_KEYS_MIN: usize = 8;
const PAGE_KEYS_MAX: usize = 64;

/// How long, and how often, opening waits for a sled just dropped.
const PREDECESSOR_WAIT: Duration = Duration::from_millis(5);
const PREDECESSOR_WAITS_MAX: u32 = 400;

/// An open sled.
pub(super) struct Sled(Arc<Open>);

struct Open {
    database: ::sled::Db,
    /// sled's file, opened a second time to sync it.
    file: File,
    blobs: Mutex<Blobs>,
    /// Why a flush has failed. No later one can be trusted: the system may have dropped what it could not write.
    failure: OnceLock<Trouble>,
    /// Held exclusively by writers, shared by the reads of views.
    undos: RwLock<Undos>,
    reads: Reads,
    _lock: Arc<DirectoryLock>,
}

impl Sled {
    /// Opens or creates the store in `path`.
    pub(crate) fn open(path: &Path, cache_bytes: u64, lock: Arc<DirectoryLock>) -> Result<Self, Error> {
        wait_for_predecessor(&path.join("db"))?;
        remove_unfinished_snapshots(path).map_err(|source| Error::Io { doing: "open", source })?;
        let config = ::sled::Config::new().path(path).cache_capacity(cache_bytes).flush_every_ms(None);
        let database = config.open().map_err(failed("open"))?;
        let synced = || {
            let file = File::open(path.join("db"))?;
            let blobs = Blobs::open(path.join("blobs"), file.try_clone()?)?;
            File::open(path.join("conf"))?.sync_all()?;
            sync_names(path).map(|()| (file, Mutex::new(blobs)))
        };
        let (file, blobs) = synced().map_err(|source| Error::Io { doing: "open", source })?;
        let reads = Reads::new(size_bytes(&file));
        let (failure, undos) = Default::default();
        Ok(Self(Arc::new(Open { database, file, blobs, failure, undos, reads, _lock: lock })))
    }

    /// Syncs a second time: on Linux sled only calls `sync_file_range`, which guarantees neither the file's length nor
    /// that the disk's own cache is written.
    fn sync(&self) -> Result<(), Error> {
        let unsynced = |source| Error::Io { doing: "flush", source };
        let mut blobs = self.0.blobs();
        blobs.sync_new().map_err(unsynced)?;
        self.0.database.flush().map_err(failed("flush"))?;
        blobs.settle().and_then(|()| blobs.sync_new()).map_err(unsynced)?;
        drop(blobs);
        self.0.reads.measured(self.size_bytes());
        self.0.file.sync_all().map_err(unsynced)
    }
}

impl Disk for Sled {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.0.get(key)
    }

    fn write(&self, writes: Writes) -> Result<(), Error> {
        let mut undos = self.0.writing();
        undos.note(writes.keys(), |key| self.0.get(key))?;
        let mut batch = ::sled::Batch::default();
        for (key, value) in writes {
            match value {
                Some(value) => batch.insert(&key[..], &value[..]),
                None => batch.remove(&key[..]),
            }
        }
        self.0.database.apply_batch(batch).map_err(failed("commit"))?;
        drop(undos);
        let mut blobs = self.0.blobs();
        if blobs.has_changed() {
            aside(|| blobs.sync_new()).map_err(|source| Error::Io { doing: "commit", source })?;
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), Error> {
        if self.0.failure.get().is_some() {
            return Err(Error::Io {
                doing: "flush",
                source: std::io::Error::other("an earlier flush has failed"),
            });
        }
        self.sync().inspect_err(|error| {
            if Trouble::of(error).is_some() {
                self.0.failure.get_or_init(|| Trouble::lasting(error));
            }
        })
    }

    fn trouble(&self) -> Option<Trouble> {
        self.0.failure.get().cloned()
    }

    fn is_cold(&self) -> bool {
        self.0.reads.is_cold()
    }

    fn view(&self) -> Box<dyn DiskView> {
        let id = self.0.writing().open();
        Box::new(SledView { id, sled: self.0.clone() })
    }

    fn size_bytes(&self) -> u64 {
        size_bytes(&self.0.file)
    }
}

fn size_bytes(file: &File) -> u64 {
    file.metadata().map_or(0, |metadata| metadata.len())
}

impl Open {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = self.reads.read(|| self.database.get(key)).map_err(failed("read an item"))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn blobs(&self) -> MutexGuard<'_, Blobs> {
        self.blobs.lock()
    }

    fn reading(&self) -> RwLockReadGuard<'_, Undos> {
        self.undos.read()
    }

    fn writing(&self) -> RwLockWriteGuard<'_, Undos> {
        self.undos.write()
    }
}

/// sled writes a snapshot of its page table whenever it opens. If that is cut off, it takes the unfinished file for the newest
/// snapshot, and never opens again.
fn remove_unfinished_snapshots(path: &Path) -> std::io::Result<()> {
    if !path.try_exists()? {
        return Ok(());
    }
    for entry in std::fs::read_dir(path)? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "generating") {
            std::fs::remove_file(file)?;
        }
    }
    Ok(())
}

/// Waits for a sled that this process has just dropped: it releases its file a moment later, when its threads notice.
/// (No other process can have it, because we hold the directory's lock.)
fn wait_for_predecessor(path: &Path) -> Result<(), Error> {
    if !path.exists() {
        return Ok(());
    }
    let file = File::open(path).map_err(|source| Error::Io { doing: "open", source })?;
    for _ in 0..PREDECESSOR_WAITS_MAX {
        match file.try_lock() {
            Ok(()) => return Ok(()),
            Err(TryLockError::WouldBlock) => std::thread::sleep(PREDECESSOR_WAIT),
            Err(TryLockError::Error(source)) => return Err(Error::Io { doing: "lock", source }),
        }
    }
    Err(Error::Locked { path: path.to_path_buf() })
}

/// A consistent view of the store.
struct SledView {
    id: u64,
    sled: Arc<Open>,
}

impl DiskView for SledView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let undos = self.sled.reading();
        match undos.of(self.id)?.get(key) {
            Some(before) => Ok(before.clone()),
            None => self.sled.get(key),
        }
    }

    /// Reads a page of keys at a time, so that `visit` runs without the lock and without pinning sled's pages: it may
    /// read or write the store itself.
    fn walk(&self, mut bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        let mut keys_max = PAGE_KEYS_MIN;
        loop {
            let page = self.page(&bounds, reverse, keys_max)?;
            for (key, value) in &page.found {
                if visit(key, value).is_break() {
                    return Ok(());
                }
            }
            let Some(last) = page.last else { return Ok(()) };
            if reverse {
                bounds.1 = Bound::Excluded(last);
            } else {
                bounds.0 = Bound::Excluded(last);
            }
            keys_max = (2 * keys_max).min(PAGE_KEYS_MAX);
        }
    }
}

impl SledView {
    fn page(&self, bounds: &Bounds, reverse: bool, keys_max: usize) -> Result<Page, Error> {
        let undos = self.sled.reading();
        let undo = undos.of(self.id)?;
        let live = directed(self.sled.database.range::<Bytes, _>(bounds.clone()), reverse).map(|found| {
            let (key, value) = found.map_err(failed("read items"))?;
            Ok((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)))
        });
        undo.page(bounds, reverse, keys_max, live)
    }
}

impl Drop for SledView {
    fn drop(&mut self) {
        self.sled.writing().close(self.id);
    }
}

/// Sorts sled's errors by what the caller does next.
fn failed(doing: &'static str) -> impl FnOnce(::sled::Error) -> Error {
    move |error| match error {
        ::sled::Error::Io(source) if !Damage::explains(&source) => Error::Io { doing, source },
        error => Error::Corrupt { doing, source: Damage::Sled(error) },
    }
}
