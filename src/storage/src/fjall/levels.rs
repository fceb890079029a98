//! Reads fjall's tables without its lock.
//!
//! Whenever its tables change, fjall holds the lock that its own reads need, through four syncs. Under load that would stop
//! every read, and so every write, for tens of milliseconds. Tables never change, and all items are in tables. So reads
//! use a copy of the list of tables, which the store's threads replace after a change. A list that lacks the last merge
//! holds the same items.

use std::{
    collections::BTreeSet,
    io,
    ops::Bound,
    path::Path,
    sync::{Arc, Weak},
};

use ::fjall::{AbstractTree, Keyspace};
use lsm_tree::{
    BlobFile, BoxedIterator, InternalValue, Result, SeqNo, Slice, Table, ValueType,
    file::{BLOBS_FOLDER, TABLES_FOLDER},
    merge::Merger,
    mvcc_stream::MvccStream,
    table::filter::standard_bloom,
};
use parking_lot::{Mutex, RwLock};

use super::{blobs::Blobs, merger::REWRITTEN_MAX};
use crate::{
    batch::{Bounds, SCALE},
    disk::Size,
    error::Damage,
};

/// Merging tables of this size costs no more than a round.
const SMALL_TABLE_BYTES: u64 = 64 * 1024 * 1024 / SCALE as u64;

/// The tables as of one moment. Their files stay as long as it does.
#[derive(Default)]
pub(crate) struct Levels {
    /// fjall's number of this state; it rises with each change.
    pub version: u64,
    /// How many tables rounds have made that are not merged yet.
    pub unmerged: usize,
    /// The levels that have tables, from the top: fjall's number of each, and its size in bytes.
    pub sizes: Vec<(u8, u64)>,
    /// Newest first. The tables of a run are in the order of their keys, and do not overlap.
    runs: Vec<Vec<Table>>,
    /// The tables that are merged, but not in the last level.
    middle: Vec<Table>,
    /// Absent until the store has changed for the first time.
    blobs: Option<Blobs>,
}

/// The newest [`Levels`] that were read from fjall. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Published {
    newest: Arc<RwLock<Arc<Levels>>>,
    /// All that views may still have.
    all: Arc<Mutex<Vec<Weak<Levels>>>>,
}

impl Published {
    /// Never waits for the disk.
    pub(crate) fn get(&self) -> Arc<Levels> {
        self.newest.read().clone()
    }

    /// Publishes the present tables, and returns them. Waits while fjall changes them.
    pub(crate) fn update(&self, keyspace: &Keyspace) -> Arc<Levels> {
        let version = keyspace.tree.current_version();
        if version.id() > self.get().version {
            let runs = version.iter_levels().flat_map(|level| level.iter()).map(|run| run.to_vec());
            let unmerged = version.iter_levels().next().map_or(0, |level| level.table_count());
            let filled = (0..).zip(version.iter_levels()).filter(|(_, level)| !level.is_empty());
            let sizes = filled.map(|(number, level)| (number, level.size())).collect();
            let middle = version.iter_levels().take(version.level_count() - 1).skip(1);
            let middle = middle.flat_map(|level| level.iter()).flat_map(|run| run.to_vec()).collect();
            let config = keyspace.tree.tree_config();
            let blobs = Some(Blobs {
                tree: keyspace.tree.id(),
                cache: config.cache.clone(),
                open_files: config.descriptor_table.clone().expect("the open files are limited"),
                files: version.blob_files.iter().map(|file| (file.id(), file.clone())).collect(),
                bytes: version.blob_files.on_disk_size(),
            });
            let mut levels = Arc::new(Levels {
                version: version.id(),
                unmerged,
                sizes,
                runs: runs.collect(),
                middle,
                blobs,
            });
            let mut all = self.all.lock();
            all.retain(|levels| levels.strong_count() > 0);
            all.push(Arc::downgrade(&levels));
            drop(all);
            let mut published = self.newest.write();
            if levels.version > published.version {
                std::mem::swap(&mut *published, &mut levels);
            }
            drop(published); // first: dropping the older list may delete files
        }
        self.get()
    }

    /// All files that may still be read, by folder and number.
    pub(crate) fn in_use(&self) -> BTreeSet<(&'static str, u64)> {
        let all = self.all.lock().clone();
        let all: Vec<Arc<Levels>> = all.iter().filter_map(Weak::upgrade).collect();
        let tables = all.iter().flat_map(|levels| levels.tables()).map(|table| (TABLES_FOLDER, table.id()));
        let blobs = all.iter().flat_map(|levels| levels.blob_files()).map(|file| (BLOBS_FOLDER, file.id()));
        tables.chain(blobs).collect()
    }
}

impl Levels {
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Table> {
        self.runs.iter().flatten()
    }

    pub(crate) fn blob_files(&self) -> impl Iterator<Item = &BlobFile> {
        self.blobs.iter().flat_map(|blobs| blobs.files.values())
    }

    pub(crate) fn blob_bytes(&self) -> u64 {
        self.blobs.as_ref().map_or(0, |blobs| blobs.bytes)
    }

    /// The bytes of blobs that no table points to. Reads the disk once for each table.
    pub(crate) fn blob_garbage_bytes(&self) -> Result<u64> {
        let referenced = self.tables().map(Table::referenced_blob_bytes).sum::<Result<u64>>()?;
        Ok(self.blob_bytes().saturating_sub(referenced))
    }

    /// Whether the store is mostly blobs, and an eighth of them may be deleted, or replaced. That shows only
    /// when levels are merged, and fjall does that by the number and size of their tables, in which a blob hardly counts.
    ///
    /// Any one of these signs is enough:
    /// - The middle levels point to blobs that are more than 1/8 of the store.
    /// - Deletions are more than 1/8 of all keys. With at most 64 MiB of tables, 1/8 of the number of blobs is enough.
    /// - New small values, each of which may have replaced a blob, are more than 1/8 of all keys. With more than 64 MiB of
    ///   tables, the upper tables must also be 1/32 of those bytes, so that the merge is worth its cost.
    pub(crate) fn may_hide_blob_garbage(&self) -> Result<bool> {
        if self.blob_bytes() <= self.size_bytes() / 2 {
            return Ok(false);
        }
        let blob_bytes = self.middle.iter().map(Table::referenced_blob_bytes).sum::<Result<u64>>()?;
        let deletions: u64 = self.tables().map(Table::tombstone_count).sum();
        let keys: u64 = self.tables().map(|table| table.metadata.item_count).sum();
        // A deletion does not tell what it deletes. Where a look is cheap, each is taken for that of a blob.
        let suspects = if self.table_bytes() <= SMALL_TABLE_BYTES {
            keys.min(self.blob_files().map(BlobFile::len).sum())
        } else {
            keys
        };
        let upper_bytes: u64 = self.upper_tables().map(|table| table.metadata.file_size).sum();
        let is_affordable = self.table_bytes() <= SMALL_TABLE_BYTES.max(upper_bytes * REWRITTEN_MAX);
        Ok(blob_bytes > self.size_bytes() / 8
            || deletions > suspects / 8
            || (is_affordable && self.upper_small_entries()? > keys / 8))
    }

    /// The tables above the last level.
    fn upper_tables(&self) -> impl Iterator<Item = &Table> {
        self.tables().take(self.unmerged).chain(&self.middle)
    }

    /// How many entries of the upper tables point to no blob. Each may have replaced one. Reads the disk for each table.
    fn upper_small_entries(&self) -> Result<u64> {
        let count = |table: &Table| {
            let links = table.list_blob_file_references()?.unwrap_or_default();
            Ok(table.metadata.item_count.saturating_sub(links.iter().map(|link| link.len as u64).sum()))
        };
        self.upper_tables().map(count).sum()
    }

    /// Errors: a table lists a blob file that the store lacks. These lists have no checksum, and fjall's merge would panic.
    pub(crate) fn check_blob_links(&self) -> Result<()> {
        let Some(blobs) = &self.blobs else { return Ok(()) };
        for table in self.tables() {
            let links = table.list_blob_file_references()?.unwrap_or_default();
            if let Some(link) = links.iter().find(|link| !blobs.files.contains_key(&link.blob_file_id)) {
                let damage =
                    format!("table {} lists the unknown blob file {}", table.id(), link.blob_file_id);
                return Err(io::Error::new(io::ErrorKind::InvalidData, damage).into());
            }
        }
        Ok(())
    }

    pub(crate) fn table_bytes(&self) -> u64 {
        self.sizes.iter().map(|(_, bytes)| bytes).sum()
    }

    /// The size of tables and blobs.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.table_bytes() + self.blob_bytes()
    }

    /// The value of an entry of a table, which may be in a blob.
    pub(crate) fn value_of(&self, InternalValue { key, value }: InternalValue) -> Result<Slice> {
        match &self.blobs {
            Some(blobs) if key.value_type == ValueType::Indirection => blobs.get(&key.user_key, &value),
            _ => Ok(value),
        }
    }

    /// Its size as it is stored. Reads no blob.
    pub(crate) fn size_of(&self, InternalValue { key, value }: &InternalValue) -> Result<Size> {
        match &self.blobs {
            Some(blobs) if key.value_type == ValueType::Indirection => {
                Ok(Size { bytes: blobs.locate(value)?.bytes, read_bytes: value.len() })
            }
            _ => Ok(Size::of(value)),
        }
    }

    /// How many tables a read may have to look into. It rises while merges are behind.
    pub(crate) fn depth(&self) -> usize {
        self.runs.len()
    }

    /// The value at `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Slice>> {
        self.find(key)?.map(|found| self.value_of(found)).transpose()
    }

    /// The number of the file that has the value at `key`, if that is a blob.
    pub(crate) fn blob_file_of(&self, key: &[u8]) -> Result<Option<u64>> {
        let pointer = self.find(key)?.filter(|found| found.key.value_type == ValueType::Indirection);
        pointer
            .zip(self.blobs.as_ref())
            .map(|(pointer, blobs)| Ok(blobs.locate(&pointer.value)?.file))
            .transpose()
    }

    fn find(&self, key: &[u8]) -> Result<Option<InternalValue>> {
        let hash = standard_bloom::Builder::get_hash(key);
        for run in &self.runs {
            let [table] = within(run, Bound::Included(key), Bound::Included(key)) else { continue };
            if let Some(found) =
                table.get(key, SeqNo::MAX, hash).map_err(|error| in_file(&table.path, error))?
            {
                return Ok((!found.is_tombstone()).then_some(found));
            }
        }
        Ok(None)
    }

    /// The keys of a range, and their entries.
    pub(crate) fn range(
        &self,
        bounds: &Bounds,
    ) -> impl DoubleEndedIterator<Item = Result<(Slice, InternalValue)>> + '_ {
        let newest = MvccStream::new(Merger::new(self.entries(bounds)));
        newest
            .filter(|found| !found.as_ref().is_ok_and(|found| found.is_tombstone()))
            .map(|found| found.map(|found| (found.key.user_key.clone(), found)))
    }

    /// The size of all versions of the keys of a range. Reads its tables, but no blobs.
    pub(crate) fn stored_bytes(&self, bounds: &Bounds) -> Result<u64> {
        let bytes =
            |entry: InternalValue| Ok((entry.key.user_key.len() + self.size_of(&entry)?.bytes) as u64);
        self.entries(bounds).into_iter().flatten().map(|entry| bytes(entry?)).sum()
    }

    /// The entries of a range in each run.
    fn entries(&self, bounds: &Bounds) -> Vec<BoxedIterator<'_>> {
        self.runs().filter_map(|run| run.entries(bounds)).collect()
    }

    /// The runs, newest first.
    pub(crate) fn runs(&self) -> impl Iterator<Item = Run<'_>> {
        self.runs.iter().map(|tables| Run(tables))
    }
}

/// Tables that are in the order of their keys, and do not overlap.
#[derive(Clone, Copy)]
pub(crate) struct Run<'a>(&'a [Table]);

impl<'a> Run<'a> {
    /// The entries of a range. `None`: no table has keys in the range.
    pub(crate) fn entries(self, (from, to): &Bounds) -> Option<BoxedIterator<'a>> {
        let tables = within(self.0, from.as_ref().map(|key| &key[..]), to.as_ref().map(|key| &key[..]));
        if tables.is_empty() {
            return None;
        }
        let bounds = (from.clone().map(Slice::from), to.clone().map(Slice::from));
        let entries = tables.iter().flat_map(move |table| {
            table.range(bounds.clone()).map(|entry| entry.map_err(|error| in_file(&table.path, error)))
        });
        Some(Box::new(entries))
    }
}

/// The error of a read of a file. If it shows damage, it names the file.
pub(super) fn in_file(path: &Path, error: lsm_tree::Error) -> lsm_tree::Error {
    match error {
        lsm_tree::Error::Io(source) if !Damage::explains_read(&source) => source.into(),
        error => io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display())).into(),
    }
}

/// The tables of a run that may have keys between two bounds.
fn within<'a>(run: &'a [Table], from: Bound<&[u8]>, to: Bound<&[u8]>) -> &'a [Table] {
    let run = match from {
        Bound::Included(from) | Bound::Excluded(from) => {
            &run[run.partition_point(|table| &table.metadata.key_range.max()[..] < from)..]
        }
        Bound::Unbounded => run,
    };
    match to {
        Bound::Included(to) | Bound::Excluded(to) => {
            &run[..run.partition_point(|table| &table.metadata.key_range.min()[..] <= to)]
        }
        Bound::Unbounded => run,
    }
}
