//! Reads fjall's tables without its lock.
//!
//! Whenever its tables change, fjall holds the lock that its own reads need, through four syncs. Under load that would stop
//! every read, and so every write, for tens of milliseconds. Tables never change, and all items are in tables. So reads
//! use a copy of the list of tables, which the store's threads replace after a change. A list that lacks the last merge
//! holds the same items.

use std::{
    collections::BTreeSet,
    ops::Bound,
    sync::{Arc, Mutex, PoisonError, RwLock, Weak},
};

use ::fjall::{AbstractTree, Keyspace};
use lsm_tree::{
    BoxedIterator, KvPair, Result, SeqNo, Slice, Table, merge::Merger, mvcc_stream::MvccStream,
    table::filter::standard_bloom,
};

use crate::batch::Bounds;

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
        self.newest.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Publishes the present tables, and returns them. Waits while fjall changes them.
    pub(crate) fn update(&self, keyspace: &Keyspace) -> Arc<Levels> {
        let version = keyspace.tree.current_version();
        if version.id() > self.get().version {
            let runs = version.iter_levels().flat_map(|level| level.iter()).map(|run| run.to_vec());
            let unmerged = version.iter_levels().next().map_or(0, |level| level.table_count());
            let filled = (0..).zip(version.iter_levels()).filter(|(_, level)| !level.is_empty());
            let sizes = filled.map(|(number, level)| (number, level.size())).collect();
            let mut levels =
                Arc::new(Levels { version: version.id(), unmerged, sizes, runs: runs.collect() });
            let mut all = self.all.lock().unwrap_or_else(PoisonError::into_inner);
            all.retain(|levels| levels.strong_count() > 0);
            all.push(Arc::downgrade(&levels));
            drop(all);
            let mut published = self.newest.write().unwrap_or_else(PoisonError::into_inner);
            if levels.version > published.version {
                std::mem::swap(&mut *published, &mut levels);
            }
            drop(published); // first: dropping the older list may delete files
        }
        self.get()
    }

    /// The numbers of all tables that may still be read.
    pub(crate) fn in_use(&self) -> BTreeSet<u64> {
        let all = self.all.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let all: Vec<Arc<Levels>> = all.iter().filter_map(Weak::upgrade).collect();
        all.iter().flat_map(|levels| levels.tables()).map(Table::id).collect()
    }
}

impl Levels {
    pub(crate) fn tables(&self) -> impl Iterator<Item = &Table> {
        self.runs.iter().flatten()
    }

    /// How many tables a read may have to look into. It rises while merges are behind.
    pub(crate) fn depth(&self) -> usize {
        self.runs.len()
    }

    /// The value at `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Slice>> {
        let hash = standard_bloom::Builder::get_hash(key);
        for run in &self.runs {
            let [table] = within(run, Bound::Included(key), Bound::Included(key)) else { continue };
            if let Some(found) = table.get(key, SeqNo::MAX, hash)? {
                return Ok((!found.is_tombstone()).then_some(found.value));
            }
        }
        Ok(None)
    }

    /// The keys and values of a range.
    pub(crate) fn range(&self, (from, to): &Bounds) -> impl DoubleEndedIterator<Item = Result<KvPair>> + '_ {
        let bounds = (from.clone().map(Slice::from), to.clone().map(Slice::from));
        let (from, to) = (from.as_ref().map(|key| &key[..]), to.as_ref().map(|key| &key[..]));
        let runs = self.runs.iter().map(|run| within(run, from, to)).filter(|tables| !tables.is_empty());
        let runs = runs.map(|tables| {
            let bounds = bounds.clone();
            Box::new(tables.iter().flat_map(move |table| table.range(bounds.clone()))) as BoxedIterator<'_>
        });
        let newest = MvccStream::new(Merger::new(runs.collect()));
        newest
            .filter(|found| !found.as_ref().is_ok_and(|found| found.is_tombstone()))
            .map(|found| found.map(|found| (found.key.user_key, found.value)))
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
