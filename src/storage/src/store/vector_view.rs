//! A view of the store that reads the entries of vector indexes through the [`VectorCache`].
//!
//! The entries of a block follow each other. Each is the length of its key and of its value, 4 bytes each, and then both.

use std::{
    ops::{Bound, ControlFlow},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use watertable_core::{
    model::id::GroupId,
    partition::{View, Visit, is_vector_key},
};

use super::{
    StoreView,
    vector_cache::{Block, Moment, Next, VectorCache},
};
use crate::{Error, ItemsView, batch::SCALE, holes::next_key};

/// The usual size of a block. After a write, a search reads about so many bytes from the engine.
const BLOCK_BYTES: usize = 256 * 1024 / SCALE;
const LENGTHS_BYTES: usize = 8;

pub(super) struct VectorView {
    pub store: StoreView,
    pub cache: Arc<VectorCache>,
    pub opened: Moment,
}

fn packed_bytes(key: &[u8], value: &[u8]) -> usize {
    LENGTHS_BYTES + key.len() + value.len()
}

fn pack(entries: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    entries.extend((key.len() as u32).to_le_bytes());
    entries.extend((value.len() as u32).to_le_bytes());
    entries.extend_from_slice(key);
    entries.extend_from_slice(value);
}

/// The keys and values of a block.
fn unpack(mut entries: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (key_length, rest) = entries.split_first_chunk()?;
        let (value_length, rest) = rest.split_first_chunk()?;
        let (key, rest) = rest.split_at(u32::from_le_bytes(*key_length) as usize);
        let (value, rest) = rest.split_at(u32::from_le_bytes(*value_length) as usize);
        entries = rest;
        Some((key, value))
    })
}

/// Ends the last of some blocks at a key, or adds a further block that ends there.
fn cut_block(blocks: &mut Vec<Block>, first: &Bytes, end: Bytes, bytes: usize) {
    match blocks.last_mut() {
        // Otherwise each new entry in a full block would leave a tiny block behind.
        Some(last) if bytes < BLOCK_BYTES / 2 => {
            last.end = end;
            last.bytes += bytes;
        }
        last => {
            let start = last.map_or(first, |last| &last.end).clone();
            blocks.push(Block { start, end, bytes, entries: OnceLock::new() });
        }
    }
}

impl VectorView {
    fn read_engine(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<ControlFlow<()>, Error> {
        let mut flow = ControlFlow::Continue(());
        self.store.range(Bound::Included(from), Bound::Excluded(to), false, &mut |key, value| {
            flow = visit(key, value);
            flow
        })?;
        Ok(flow)
    }

    /// Reads a range from the engine, and offers what was read to the cache as blocks.
    fn read_uncached(
        &self,
        from: &Bytes,
        to: &Bytes,
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, Error> {
        let mut blocks = Vec::new();
        let mut bytes = 0;
        let flow = self.read_engine(from, to, &mut |key, value| {
            bytes += packed_bytes(key, value);
            if bytes >= BLOCK_BYTES {
                cut_block(&mut blocks, from, next_key(key), std::mem::take(&mut bytes));
            }
            visit(key, value)
        })?;
        if flow.is_continue() {
            cut_block(&mut blocks, from, to.clone(), bytes);
        }
        for block in blocks {
            self.cache.offer(block);
        }
        Ok(flow)
    }

    /// The entries of a block. `None`: they cannot be cached.
    fn filled<'a>(&self, block: &'a Block) -> Option<&'a [u8]> {
        if let Some(entries) = block.entries.get() {
            return Some(entries);
        }
        let mut entries = Vec::with_capacity(block.bytes);
        let read = self.read_engine(&block.start, &block.end, &mut |key, value| {
            // The range may have grown between the read that has measured it and the block's arrival in the cache.
            if entries.len() + packed_bytes(key, value) > block.bytes {
                return ControlFlow::Break(());
            }
            pack(&mut entries, key, value);
            ControlFlow::Continue(())
        });
        // The caller reads its part of the block from the engine instead, and so meets any error in that part again.
        if !matches!(read, Ok(ControlFlow::Continue(()))) {
            self.cache.forget(&block.start);
            return None;
        }
        Some(block.entries.get_or_init(|| entries.into()))
    }

    /// Reads a range that lies within a block.
    fn read_block(
        &self,
        block: &Block,
        from: &[u8],
        to: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, Error> {
        let Some(entries) = self.filled(block) else { return self.read_engine(from, to, visit) };
        let from_first = unpack(entries).skip_while(|(key, _)| *key < from);
        let mut wanted = from_first.take_while(|(key, _)| *key < to);
        Ok(wanted.try_for_each(|(key, value)| visit(key, value)))
    }

    fn read_vectors(&self, mut from: Bytes, end: &Bytes, visit: &mut Visit<'_>) -> Result<(), Error> {
        while from < *end {
            let next = self.cache.next(&from, self.opened);
            let to = match &next {
                Next::Block(block) => end.min(&block.end),
                Next::Engine(Some(to)) => end.min(to),
                Next::Engine(None) => end,
            };
            let flow = match &next {
                Next::Block(block) => self.read_block(block, &from, to, visit)?,
                Next::Engine(_) => self.read_uncached(&from, to, visit)?,
            };
            if flow.is_break() {
                break;
            }
            from = to.clone();
        }
        Ok(())
    }
}

impl View for VectorView {
    type Error = Error;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.store.get(key)
    }

    fn range(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        match (from, to) {
            // Commits tell the cache only of the keys of vectors. All keys between two of those are keys of vectors, too.
            (Bound::Included(first) | Bound::Excluded(first), Bound::Excluded(end))
                if !reverse && is_vector_key(first) && is_vector_key(end) =>
            {
                let is_included = matches!(from, Bound::Included(_));
                let first = if is_included { Bytes::copy_from_slice(first) } else { next_key(first) };
                self.read_vectors(first, &Bytes::copy_from_slice(end), visit)
            }
            _ => self.store.range(from, to, reverse, visit),
        }
    }
}

impl ItemsView for VectorView {
    fn state(&self, group: GroupId) -> Result<Option<Bytes>, Error> {
        self.store.state(group)
    }

    fn groups(&self) -> Result<Vec<GroupId>, Error> {
        self.store.groups()
    }
}
