//! Keeps runs of the entries of vector indexes in contiguous memory, because a search compares a vector in a tenth of the time
//! that an engine takes to find the next entry.
//!
//! A *block* stands for a range of keys. The first search that reads the range from the engine adds the block without its entries.
//! The next search fills the block. So a range that changes between any two searches is never copied.
//!
//! Invariant: while a block is in the cache, nothing has changed in its range since the block was added. Three rules keep that:
//! - A commit removes the blocks of its keys before it writes.
//! - No block is added while a commit of vectors is under way.
//! - Imports, removals and repairs change the hidden ranges, and a view with other hidden ranges empties the cache.
//!
//! So all views that were opened after a block was added see the same entries in its range. Only those views use or fill the block.

use std::{
    collections::BTreeMap,
    ops::Bound,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::hidden::Hidden;

/// What a block takes in memory besides its entries, about.
const BLOCK_OVERHEAD_BYTES: u64 = 512;
/// A block may be evicted once searches have read so many times the cache's size without it. Evicting the least recently used
/// block instead would leave no hit for an index that is a little larger than the cache.
const IDLE_ROUNDS: u64 = 16;

/// A range of keys, and its entries once they are read.
pub(super) struct Block {
    pub start: Bytes,
    /// The first key after the range.
    pub end: Bytes,
    /// The most bytes that the entries may take.
    pub bytes: usize,
    pub entries: OnceLock<Box<[u8]>>,
}

impl Block {
    fn weight(&self) -> u64 {
        (self.start.len() + self.end.len() + self.bytes) as u64 + BLOCK_OVERHEAD_BYTES
    }
}

/// How many blocks had been added when a view was opened.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) struct Moment(u64);

/// How to read on from a key.
pub(super) enum Next {
    /// This block has the key.
    Block(Arc<Block>),
    /// From the engine, up to this key or without an end.
    Engine(Option<Bytes>),
}

struct Cached {
    block: Arc<Block>,
    added: Moment,
    /// `Blocks::read_bytes` at the block's last use.
    used_at_bytes: u64,
}

#[derive(Default)]
struct Blocks {
    /// The ranges do not overlap.
    by_start: BTreeMap<Bytes, Cached>,
    weight: u64,
    added: u64,
    commits_under_way: usize,
    /// The hidden ranges of the newest view.
    hidden: Hidden,
    /// All bytes that searches have read. This is the clock for evictions.
    read_bytes: u64,
    evicted_at_bytes: u64,
}

impl Blocks {
    fn containing(&mut self, key: &[u8]) -> Option<&mut Cached> {
        let mut begun = self.by_start.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        let (_, last) = begun.next_back()?;
        (key < &last.block.end[..]).then_some(last)
    }

    fn start_after(&self, key: &[u8]) -> Option<&Bytes> {
        let mut later = self.by_start.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded));
        later.next().map(|(start, _)| start)
    }

    fn overlaps(&mut self, block: &Block) -> bool {
        self.containing(&block.start).is_some()
            || self.start_after(&block.start).is_some_and(|start| *start < block.end)
    }

    fn remove_containing(&mut self, key: &[u8]) {
        let Some(cached) = self.containing(key) else { return };
        let block = cached.block.clone();
        self.by_start.remove(&block.start);
        self.weight -= block.weight();
    }

    /// This looks at every block, so it does nothing until searches have read as much as the cache holds.
    fn evict_idle(&mut self, bytes_max: u64) {
        if self.read_bytes - self.evicted_at_bytes < bytes_max {
            return;
        }
        self.evicted_at_bytes = self.read_bytes;
        let oldest_use = self.read_bytes.saturating_sub(IDLE_ROUNDS.saturating_mul(bytes_max));
        self.by_start.retain(|_, cached| cached.used_at_bytes >= oldest_use);
        self.weight = self.by_start.values().map(|cached| cached.block.weight()).sum();
    }
}

/// The blocks of one store.
#[derive(Default)]
pub(super) struct VectorCache {
    bytes_max: u64,
    blocks: Mutex<Blocks>,
}

/// A commit of vectors is under way until this is dropped.
pub(super) struct CommitGuard<'a>(&'a VectorCache);

impl Drop for CommitGuard<'_> {
    fn drop(&mut self) {
        self.0.blocks().commits_under_way -= 1;
    }
}

impl VectorCache {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self { bytes_max, blocks: Mutex::default() }
    }

    fn blocks(&self) -> MutexGuard<'_, Blocks> {
        self.blocks.lock()
    }

    /// Must be called before these keys are written.
    pub(super) fn begin_commit(&self, keys: &[Bytes]) -> CommitGuard<'_> {
        let mut blocks = self.blocks();
        blocks.commits_under_way += 1;
        for key in keys {
            blocks.remove_containing(key);
        }
        CommitGuard(self)
    }

    /// Must be called before a view of the engine is taken, while the hidden ranges cannot change.
    pub(super) fn begin_view(&self, hidden: &Hidden) -> Moment {
        let mut blocks = self.blocks();
        if !blocks.hidden.is_same_as(hidden) {
            blocks.hidden = hidden.clone();
            blocks.by_start.clear();
            blocks.weight = 0;
        }
        Moment(blocks.added)
    }

    /// Where a view that was opened at a moment finds the entries from a key on.
    pub(super) fn next(&self, key: &[u8], opened: Moment) -> Next {
        let mut blocks = self.blocks();
        let now_bytes = blocks.read_bytes;
        let Some(cached) = blocks.containing(key) else {
            return Next::Engine(blocks.start_after(key).cloned());
        };
        if cached.added > opened {
            return Next::Engine(Some(cached.block.end.clone()));
        }
        cached.used_at_bytes = now_bytes;
        let block = cached.block.clone();
        blocks.read_bytes += block.weight();
        Next::Block(block)
    }

    /// Adds a block that was just read from the engine, if the rules and the size of the cache allow it.
    pub(super) fn offer(&self, block: Block) {
        assert!(
            block.start < block.end && block.entries.get().is_none(),
            "only a later view may fill a block"
        );
        let mut blocks = self.blocks();
        blocks.read_bytes += block.weight();
        if blocks.weight + block.weight() > self.bytes_max {
            blocks.evict_idle(self.bytes_max);
        }
        let fits = blocks.weight + block.weight() <= self.bytes_max;
        if !fits || blocks.commits_under_way > 0 || blocks.overlaps(&block) {
            return;
        }
        blocks.added += 1;
        blocks.weight += block.weight();
        let added = Moment(blocks.added);
        let used_at_bytes = blocks.read_bytes;
        blocks.by_start.insert(block.start.clone(), Cached { block: block.into(), added, used_at_bytes });
    }

    /// Removes the block that has a key.
    pub(super) fn forget(&self, key: &[u8]) {
        self.blocks().remove_containing(key);
    }

    /// The bytes of the entries in the cache.
    #[cfg(test)]
    pub(super) fn filled_bytes(&self) -> usize {
        let blocks = self.blocks();
        blocks
            .by_start
            .values()
            .filter_map(|cached| cached.block.entries.get())
            .map(|entries| entries.len())
            .sum()
    }
}
