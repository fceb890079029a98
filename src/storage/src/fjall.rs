//! Items on fjall, a log-structured merge tree.
//!
//! fjall's journal and memtable hold no items: it takes in the tables of a whole round at once (`rounds`).
//!
//! One keyspace holds everything, because items and states must become visible at the same moment.

pub(super) mod blobs;
pub(super) mod correction;
mod files;
pub(super) mod levels;
pub(super) mod merger;
mod parity;
pub(super) mod reaper;
pub(super) mod relocation;
pub(super) mod writeback;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ::fjall::config::{
    BlockSizePolicy, BloomConstructionPolicy, FilterPolicy, FilterPolicyEntry, PartitioningPolicy,
};
use ::fjall::{AbstractTree, Database, Keyspace, KeyspaceCreateOptions, LsmError};
use bytes::Bytes;
use watertable_core::partition::Visit;

use super::{
    Error, FileId, Reclaimed, Trouble, VerifiedFile,
    batch::{Bounds, directed},
    directory::sync_names,
    disk::{Layer, Size, VisitKey, VisitSize},
    error::Damage,
    recent::{Runs, Value},
    rounds::{Tables, TablesView, Urgency},
    space::FreeBytes,
};

use self::{
    files::ListedFile,
    levels::{Levels, Published, Run},
    merger::{Merger, strategy},
    parity::writer::ParityWriter,
    reaper::Reaper,
    writeback::Writeback,
};

/// fjall stores the number of unmerged tables in one byte, and would not open again with more than 255.
const UNMERGED_TABLES_LIMIT: usize = 240;
/// Pause between checks whether tables were merged.
const PAUSE: Duration = Duration::from_millis(20);
/// How many table files stay open.
const OPEN_FILES_MAX: usize = 256;
/// Size of a block: blocks are read, checked and cached whole.
const BLOCK_BYTES: u32 = 4 * 1024;

/// An open fjall.
pub(super) struct Fjall {
    /// These three stop first, as they use the others.
    merger: Merger,
    _parity: ParityWriter,
    _reaper: Reaper,
    _database: Database,
    path: PathBuf,
    /// See [`files::files_of_names`].
    files_of_names: Vec<ListedFile>,
    keyspace: Keyspace,
    levels: Published,
    writeback: Writeback,
    is_ingesting: AtomicBool,
    /// The keys that all rounds have written so far.
    ingested: AtomicU64,
}

impl Fjall {
    /// Opens or creates the store in `path`.
    pub(crate) fn open(path: &Path, cache_bytes: u64, free_bytes: FreeBytes) -> Result<Self, Error> {
        files::prepare(path, create)?;
        let opened = || -> Result<Self, ::fjall::Error> {
            let levels = Published::default();
            let writeback = Writeback::new(levels.clone(), free_bytes.clone());
            let merges = writeback.clone();
            let database = Database::builder(path)
                .with_compaction_filter_factories(Arc::new(move |_| Some(Arc::new(merges.clone()))))
                .cache_size(cache_bytes)
                .worker_threads_unchecked(0) // see `merger`
                .max_cached_files(Some(OPEN_FILES_MAX))
                .open()?;
            let keyspace = database.keyspace("items", options)?;
            if keyspace.tree.get_highest_seqno().is_some_and(|highest| highest >= database.seqno()) {
                let what = "new writes would get lower sequence numbers than the tables have";
                return Err(io::Error::new(io::ErrorKind::InvalidData, what).into());
            }
            sync_names(keyspace.path())?;
            sync_names(path)?;
            levels.update(&keyspace).check_blob_links()?;
            writeback.begin(keyspace.path());
            let reaper = Reaper::start(keyspace.clone(), levels.clone())?;
            let merger = Merger::start(keyspace.clone(), levels.clone(), writeback.clone(), free_bytes)?;
            let files_of_names = files::files_of_names(store_of(&keyspace))?;
            let parity = ParityWriter::start(&keyspace, levels.clone(), files_of_names.clone())?;
            Ok(Self {
                merger,
                _parity: parity,
                files_of_names,
                _reaper: reaper,
                _database: database,
                path: path.to_owned(),
                keyspace,
                levels,
                writeback,
                is_ingesting: AtomicBool::new(false),
                ingested: AtomicU64::new(0),
            })
        };
        match opened() {
            Ok(opened) => Ok(opened),
            Err(::fjall::Error::Locked) => Err(Error::Locked { path: path.to_path_buf() }),
            Err(error) => Err(files::explain(path, failed("open")(error))),
        }
    }

    /// Whether large values are in blob files.
    pub(crate) fn has_blobs(&self) -> bool {
        self.keyspace.is_kv_separated()
    }

    fn ingest(&self, round: &Runs, urgency: &dyn Fn() -> Urgency) -> Result<(), ::fjall::Error> {
        let mut ingestion = self.keyspace.start_ingestion()?;
        let mut steps = self.writeback.steps();
        round.for_each(|key, value| {
            self.ingested.fetch_add(1, Ordering::Relaxed);
            steps.add(key.len() + value.map_or(0, Bytes::len), &|| urgency() == Urgency::Low)?;
            match value {
                Some(value) => ingestion.write(key.clone(), value.clone()),
                None => ingestion.write_tombstone(key.clone()),
            }
        })?;
        if self.has_blobs() {
            self.writeback.blobs_folder()?.sync_all()?;
        }
        ingestion.finish()
    }
}

/// The directory of a keyspace's store, in the form in which fjall has the paths of its files.
fn store_of(keyspace: &Keyspace) -> &Path {
    keyspace.path().ancestors().nth(2).expect("a keyspace is two levels below its store")
}

/// Makes an empty store, and closes it.
fn create(path: &Path) -> Result<(), Error> {
    let database =
        Database::builder(path).worker_threads_unchecked(0).open().map_err(failed("create its files"))?;
    database.keyspace("items", options).map(drop).map_err(failed("create its files"))
}

impl Tables for Fjall {
    type View = Arc<Levels>;

    fn store(&self, round: &Runs, urgency: &dyn Fn() -> Urgency) -> Result<(), Error> {
        // Not while merges fail: the round may hold the deletions that make room for them.
        while self.levels.get().unmerged > self.merger.unmerged_max()
            && urgency() != Urgency::Stopping
            && self.merger.trouble().is_none()
        {
            std::thread::sleep(PAUSE);
        }
        if self.levels.get().unmerged >= UNMERGED_TABLES_LIMIT {
            let source = io::Error::new(io::ErrorKind::StorageFull, "too many tables are not merged");
            return Err(Error::Io { doing: "write a table", source });
        }
        self.merger.change("write a table", || {
            self.is_ingesting.store(true, Ordering::Relaxed);
            let ingested = self.ingest(round, urgency);
            self.is_ingesting.store(false, Ordering::Relaxed);
            ingested
        })
    }

    fn step(&self) -> Option<u64> {
        // Without the small syncs, the last step syncs the whole round, which may take long on a good disk.
        let has_short_steps = self.is_ingesting.load(Ordering::Relaxed) && self.writeback.syncs_steps();
        has_short_steps.then(|| self.ingested.load(Ordering::Relaxed))
    }

    /// Deletes the tables that have no keys outside of the range, unless that would have to wait for a merge of all tables.
    fn drop_range(&self, bounds: Bounds) -> Result<bool, Error> {
        if self.merger.is_collecting() {
            return Ok(false);
        }
        self.merger.change("delete tables", || Ok(self.keyspace.tree.drop_range(bounds)?)).map(|()| true)
    }

    fn stored_bytes(&self, bounds: &Bounds) -> Result<u64, Error> {
        self.levels.get().stored_bytes(bounds).map_err(|error| failed("read items")(error.into()))
    }

    fn reclaim(&self, garbage_bytes: u64) -> Result<Reclaimed, Error> {
        Ok(self.merger.reclaim(garbage_bytes))
    }

    fn purge(&self, room_bytes: u64) -> Result<bool, Error> {
        self.merger.purge(room_bytes)
    }

    fn reserve_bytes(&self, _: usize) -> u64 {
        self.merger.reserve_bytes()
    }

    fn trouble(&self) -> Option<Trouble> {
        self.merger.trouble()
    }

    fn verify_file(&self, after: Option<FileId>) -> Result<Option<VerifiedFile>, Error> {
        // The files of this list stay until it is dropped.
        let levels = self.levels.get();
        let tables =
            levels.tables().map(|table| (FileId(0, table.id()), table.path.as_path(), table.checksum()));
        let blobs = levels.blob_files().map(|file| (FileId(1, file.id()), file.path(), file.checksum()));
        let next = tables.chain(blobs).filter(|(id, ..)| Some(*id) > after).min_by_key(|(id, ..)| *id);
        let Some((id, path, checksum)) = next else {
            for file in &self.files_of_names {
                files::check_file(&file.path, file.checksum)?;
            }
            let _unchanging = self.keyspace.tree.get_version_history_lock();
            return files::check_lists(&self.path).map(|()| None);
        };
        let bytes = files::check_file(path, checksum.into_u128())?;
        Ok(Some(VerifiedFile { id, bytes }))
    }

    fn view(&self) -> Arc<Levels> {
        self.levels.get()
    }

    fn size_bytes(&self) -> u64 {
        self.levels.get().size_bytes()
    }
}

/// Indexes and filters are in parts at all levels. A whole one may be too large for a shard of the cache, and every get would
/// read it again. A directory keeps the options that it was created with.
fn options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES))
        .filter_policy(FilterPolicy::all(FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(10.0))))
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
        .filter_block_partitioning_policy(PartitioningPolicy::all(true))
        .compaction_strategy(strategy())
        .with_kv_separation(Some(blobs::options()))
}

impl TablesView for Arc<Levels> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = Levels::get(self, key).map_err(|error| failed("read an item")(error.into()))?;
        Ok(value.map(Bytes::from)) // shares the memory of its block
    }

    fn range(&self, above: &Runs, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        let below = directed(Levels::range(self, &bounds), reverse);
        let read = above.merge_unread(&bounds, reverse, below, |key, value| match value {
            Value::Recent(value) => Ok(visit(key, value)),
            Value::Below(entry) => Ok(visit(key, &self.value_of(entry)?)),
        });
        read.map_err(|error| failed("read items")(error.into()))
    }

    fn sizes(&self, above: &Runs, bounds: Bounds, visit: &mut VisitSize<'_>) -> Result<(), Error> {
        let read =
            above.merge_unread(&bounds, false, Levels::range(self, &bounds), |key, value| match value {
                Value::Recent(value) => Ok(visit(key, Size::of(value))),
                Value::Below(entry) => Ok(visit(key, self.size_of(&entry)?)),
            });
        read.map_err(|error| failed("read items")(error.into()))
    }

    fn layers(&self) -> Vec<Box<dyn Layer + '_>> {
        self.runs().map(|run| Box::new(run) as Box<dyn Layer>).collect()
    }
}

impl Layer for Run<'_> {
    fn keys(&self, bounds: Bounds, reverse: bool, visit: &mut VisitKey<'_>) -> Result<(), Error> {
        let Some(entries) = self.entries(&bounds) else { return Ok(()) };
        for entry in directed(entries, reverse) {
            let entry = entry.map_err(|error| failed("read keys")(error.into()))?;
            if visit(&entry.key.user_key).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Sorts fjall's errors by what the caller does next. A database is poisoned after a failed write or sync. Its files
/// are intact up to there, so that is a failure of the disk, not damage.
pub(super) fn failed(doing: &'static str) -> impl FnOnce(::fjall::Error) -> Error {
    move |error| match error {
        ::fjall::Error::Io(source) | ::fjall::Error::Storage(LsmError::Io(source))
            if !Damage::explains(&source) =>
        {
            Error::Io { doing, source }
        }
        error @ ::fjall::Error::Poisoned => Error::Io { doing, source: io::Error::other(error) },
        error => Error::Corrupt { doing, source: Damage::Fjall(error) },
    }
}

#[cfg(test)]
mod tests {
    use std::{ops::Bound, sync::mpsc::sync_channel};

    use watertable_testing::polling::{TIMEOUT, until};

    use super::*;
    use crate::{directory::DirectoryLock, disk::Disk, recent::Recent, rounds::Rounds};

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
    fn reads_do_not_wait_while_fjall_changes_its_tables() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let fjall =
            Fjall::open(directory.path(), 1024 * 1024, FreeBytes::of(directory.path())).expect("it opens");
        for round in [[("a", Some("old")), ("b", Some("old"))], [("a", None), ("b", Some("new"))]] {
            let mut recent = Recent::default();
            recent.add(round.map(|(key, value)| (key.into(), value.map(Bytes::from))).into());
            fjall.store(&recent.leave(), &|| Urgency::High).expect("it is stored");
        }
        let read = || {
            let mut all = Vec::new();
            let everything = (Bound::Unbounded, Bound::Unbounded);
            let visited = fjall.view().range(&Runs::default(), everything, false, &mut |key, value| {
                all.push([key, value].concat());
                std::ops::ControlFlow::Continue(())
            });
            visited.expect("they are read");
            (
                all,
                [b"a", b"b"].map(|key| TablesView::get(&fjall.view(), key).expect("it is read")),
                fjall.size_bytes() > 0,
            )
        };
        let (done, result) = sync_channel(1);
        let found = std::thread::scope(|scope| {
            let _changing = fjall.keyspace.tree.get_version_history_lock();
            scope.spawn(|| done.send(read()));
            result.recv_timeout(TIMEOUT)
        });
        assert_eq!(found, Ok((vec![b"bnew".to_vec()], [None, Some("new".into())], true)));
    }

    #[test]
    fn only_what_a_round_has_stored_counts_as_flushed() {
        let directory = tempfile::tempdir().unwrap();
        let lock = Arc::new(DirectoryLock::take(directory.path()).unwrap());
        let fjall =
            Fjall::open(&directory.path().join("fjall"), 1024 * 1024, FreeBytes::of(directory.path()));
        let rounds = Rounds::new(fjall.unwrap(), lock).unwrap();
        for (value, flushed) in [("old", None), ("new", Some("old"))] {
            rounds.write([("a".into(), Some(value.into()))].into()).unwrap();
            assert_eq!(rounds.flushed(b"a").unwrap(), flushed.map(Bytes::from));
            rounds.flush().unwrap();
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_large_load_does_not_stop_and_is_dropped_at_once() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let lock = Arc::new(DirectoryLock::take(directory.path()).expect("it is free"));
        let fjall =
            Fjall::open(&directory.path().join("fjall"), 1024 * 1024, FreeBytes::of(directory.path()))
                .expect("it opens");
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
            fjall
        };
        let thread = std::thread::Builder::new().spawn(loading).expect("a thread");
        assert_eq!(loaded.recv_timeout(5 * TIMEOUT), Ok(true));
        let _still_open = thread.join().expect("it ends");
        until("the files being deleted", || files_bytes(&path) <= 10_000_000);
    }
}
