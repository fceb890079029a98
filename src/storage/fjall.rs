//! Items on fjall, a log-structured merge tree.
//!
//! fjall's journal and memtable hold no items: it takes in the tables of a whole round at once (`rounds`).
//!
//! One keyspace holds everything, because items and states must become visible at the same moment.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ::fjall::compaction::Leveled;
use ::fjall::config::{BlockSizePolicy, BloomConstructionPolicy, FilterPolicy, FilterPolicyEntry};
use ::fjall::{
    AbstractTree, Database, Guard, Keyspace, KeyspaceCreateOptions, LsmError, PersistMode, Readable, Snapshot,
};
use bytes::Bytes;

use super::Error;
use super::disk::{Bounds, SCALE};
use super::error::Damage;
use super::reaper::Reaper;
use super::recent::Runs;
use super::rounds::{Tables, TablesView};
use crate::partition::Visit;

/// Tables not yet merged into the tree's levels. Every read looks into all of them, so beyond this number the next
/// round waits for merging.
const UNMERGED_TABLES_MAX: usize = 12;
/// Pause between checks whether tables were merged.
const PAUSE: Duration = Duration::from_millis(20);
/// Target size of a table.
const TABLE_BYTES: u64 = 32 * 1024 * 1024 / SCALE as u64;
/// fjall's own threads, which merge tables.
const WORKER_THREADS: usize = 1;
/// How many table files stay open.
const OPEN_FILES_MAX: usize = 256;
/// A key that `keys` never makes.
const NO_KEY: &[u8] = b"none";
/// Size of a block: blocks are read, checked and cached whole.
const BLOCK_BYTES: u32 = 4 * 1024;

/// An open fjall.
pub(super) struct Fjall {
    /// Stops first, as it uses the others.
    _reaper: Reaper,
    database: Database,
    keyspace: Keyspace,
}

impl Fjall {
    /// Opens or creates the store in `path`.
    pub fn open(path: &Path, cache_bytes: u64) -> Result<Self, Error> {
        let opened = || -> Result<Self, ::fjall::Error> {
            let database = Database::builder(path)
                .cache_size(cache_bytes)
                .worker_threads(WORKER_THREADS)
                .max_cached_files(Some(OPEN_FILES_MAX))
                .open()?;
            let keyspace = database.keyspace("items", options)?;
            Ok(Self { _reaper: Reaper::start(keyspace.clone())?, database, keyspace })
        };
        match opened() {
            Ok(opened) => Ok(opened),
            Err(::fjall::Error::Locked) => Err(Error::Locked { path: path.to_path_buf() }),
            Err(::fjall::Error::InvalidVersion(Some(_))) => Err(Error::Foreign { path: path.to_path_buf() }),
            Err(error) => Err(failed("open")(error)),
        }
    }

    fn ingest(&self, round: &Runs, is_stopping: &dyn Fn() -> bool) -> Result<(), ::fjall::Error> {
        while self.keyspace.l0_table_count() > UNMERGED_TABLES_MAX && !is_stopping() {
            // An error, if a failed merge has ended fjall's worker: nothing would merge any more.
            self.database.persist(PersistMode::Buffer)?;
            if self.database.active_compactions() == 0 {
                self.merge()?;
            }
            std::thread::sleep(PAUSE); // fjall does not signal when it has merged
        }
        let mut ingestion = self.keyspace.start_ingestion()?;
        round.for_each(|key, value| match value {
            Some(value) => ingestion.write(key.clone(), value.clone()),
            None => ingestion.write_tombstone(key.clone()),
        })?;
        ingestion.finish()
    }

    /// Has fjall merge once more. It merges once after each ingestion, even an empty one like this. That may be in deeper
    /// levels, and then the newest tables stay as they are: without this, a round could wait for them for ever.
    fn merge(&self) -> Result<(), ::fjall::Error> {
        self.keyspace.start_ingestion()?.finish()
    }
}

impl Tables for Fjall {
    type View = FjallView;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        found(self.keyspace.get(key))
    }

    fn store(&self, round: &Runs, is_stopping: &dyn Fn() -> bool) -> Result<(), Error> {
        self.ingest(round, is_stopping).map_err(failed("write a table"))
    }

    /// Deletes the tables that have no keys outside of the range.
    fn drop_range(&self, bounds: Bounds) -> Result<(), Error> {
        let keyspace = &self.keyspace;
        let dropped = keyspace.tree.drop_range(bounds).map_err(::fjall::Error::from);
        // fjall deletes the files of dropped tables with its next flush, so it needs something to flush.
        let flushed =
            dropped.and_then(|()| keyspace.remove(NO_KEY)).and_then(|()| keyspace.rotate_memtable());
        flushed.map(drop).map_err(failed("delete tables"))
    }

    fn view(&self) -> FjallView {
        FjallView { snapshot: self.database.snapshot(), keyspace: self.keyspace.clone() }
    }

    fn size_bytes(&self) -> u64 {
        self.keyspace.disk_space()
    }
}

fn options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES))
        .filter_policy(FilterPolicy::all(FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(10.0))))
        .compaction_strategy(Arc::new(Leveled::default().with_table_target_size(TABLE_BYTES)))
}

/// fjall's tables as of one moment.
pub(super) struct FjallView {
    snapshot: Snapshot,
    keyspace: Keyspace,
}

impl TablesView for FjallView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        found(self.snapshot.get(&self.keyspace, key))
    }

    fn range(&self, above: &Runs, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        let mut range = self.snapshot.range(&self.keyspace, bounds.clone());
        let below = std::iter::from_fn(|| if reverse { range.next_back() } else { range.next() });
        above.merge(&bounds, reverse, below.map(Guard::into_inner), visit).map_err(failed("read items"))
    }
}

fn found(value: Result<Option<::fjall::UserValue>, ::fjall::Error>) -> Result<Option<Bytes>, Error> {
    let value = value.map_err(failed("read an item"))?;
    Ok(value.map(Bytes::from)) // shares the memory of its block
}

/// Sorts fjall's errors by what the caller does next. A database is poisoned after a failed write or sync. Its files
/// are intact up to there, so that is a failure of the disk, not damage.
fn failed(doing: &'static str) -> impl FnOnce(::fjall::Error) -> Error {
    move |error| match error {
        ::fjall::Error::Io(source) | ::fjall::Error::Storage(LsmError::Io(source))
            if !Damage::explains(&source) =>
        {
            Error::Io { doing, source }
        }
        error @ ::fjall::Error::Poisoned => Error::Io { doing, source: std::io::Error::other(error) },
        error => Error::Corrupt { doing, source: Damage::Fjall(error) },
    }
}

#[cfg(test)]
mod tests {
    use std::{ops::Bound, sync::mpsc::sync_channel};

    use super::*;
    use crate::storage::{open::DirectoryLock, rounds::Rounds};

    /// The size of all files below a directory.
    fn files_bytes(directory: &Path) -> u64 {
        let entries = std::fs::read_dir(directory).expect("it is there").flatten();
        let sizes = entries.map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => files_bytes(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0, // deleted since
        });
        sizes.sum()
    }

    #[test]
    fn a_large_load_does_not_stop_and_is_dropped_at_once() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let lock = Arc::new(DirectoryLock::take(directory.path()).expect("it is free"));
        let fjall = Fjall::open(&directory.path().join("fjall"), 1024 * 1024).expect("it opens");
        let fjall = Rounds::new(fjall, lock).expect("it starts");
        let path = directory.path().join("fjall/keyspaces");
        let noise = |n: u64| n.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes();
        let (done, loaded) = sync_channel(1);
        let loading = move || {
            for batch in 0..4000_u64 {
                let writes = (0..16).map(|n| {
                    let key = batch * 16 + n;
                    let value: Vec<u8> = (0..128).flat_map(|part| noise(key * 1000 + part)).collect();
                    (Bytes::copy_from_slice(&noise(key)), Some(Bytes::from(value)))
                });
                fjall.write(writes.collect()).expect("it is written");
            }
            let is_there = fjall.get(&noise(7)).expect("it is read").is_some();
            fjall.flush().expect("it is written");
            let full = fjall.size_bytes();
            fjall.drop_range((Bound::Unbounded, Bound::Unbounded)).expect("they are dropped");
            let _ = done.send(is_there && full > 60_000_000 && fjall.size_bytes() < 10_000);
            while files_bytes(&path) > 10_000_000 {
                // until the files are deleted, too
                std::thread::sleep(PAUSE);
            }
            let _ = done.send(true);
        };
        let thread = std::thread::Builder::new().spawn(loading).expect("a thread");
        assert_eq!(loaded.recv_timeout(Duration::from_secs(60)), Ok(true));
        assert_eq!(loaded.recv_timeout(Duration::from_secs(60)), Ok(true), "the files are deleted");
        thread.join().expect("it ends");
    }
}
