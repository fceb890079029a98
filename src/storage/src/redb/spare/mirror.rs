//! Keeps some blocks of the store's file in memory: the spare blocks, and those that redb has written since their last update.
//!
//! The update of the spare blocks reads from this mirror. So a sector that has gone bad under a running node does not spoil the copies.

use std::{
    fs::File,
    io,
    os::unix::fs::MetadataExt,
    sync::{Arc, atomic::Ordering},
};

use ::redb::{BackendError, StorageBackend, backends::FileBackend};
use bytes::Bytes;

use super::{BLOCK_BYTES, Blocks, Spare, locate};

/// How many further blocks a round may add. The update reads the other blocks of a larger round from the file.
const WRITTEN_BLOCKS_MAX: usize = 8 * 1024 * 1024 / BLOCK_BYTES;

/// Invariant: each block is what the file `inode` holds at that offset, unless the file is damaged.
#[derive(Debug, Default)]
pub(super) struct Mirror {
    /// While the store moves into a copy, redb writes to two files.
    inode: u64,
    blocks: Blocks,
    blocks_max: usize,
}

impl Mirror {
    pub(super) fn new(inode: u64, blocks: Blocks) -> Self {
        let blocks_max = blocks.len() + WRITTEN_BLOCKS_MAX;
        Self { inode, blocks, blocks_max }
    }

    /// Keeps only the spare blocks. A block that redb has written since it was copied keeps its newer content.
    pub(super) fn reduce_to(&mut self, inode: u64, mut spare: Blocks) {
        for (offset, block) in &mut spare {
            if let Some(newest) = self.blocks.get(offset).filter(|_| inode == self.inode) {
                block.clone_from(newest);
            }
        }
        *self = Self::new(inode, spare);
    }

    /// The blocks that are known of a file.
    pub(super) fn blocks_of(&self, inode: u64) -> Blocks {
        if inode == self.inode { self.blocks.clone() } else { Blocks::new() }
    }

    fn on_write(&mut self, inode: u64, offset: u64, data: &[u8]) {
        if inode != self.inode {
            return;
        }
        let (block_offset, within) = locate(offset, data.len());
        if let Some(block) = self.blocks.get_mut(&block_offset) {
            let mut changed = block.to_vec();
            changed[within..][..data.len()].copy_from_slice(data);
            *block = changed.into();
        } else if data.len() == BLOCK_BYTES && self.blocks.len() < self.blocks_max {
            self.blocks.insert(block_offset, Bytes::copy_from_slice(data));
        }
    }

    fn on_resize(&mut self, inode: u64, length: u64) {
        if inode == self.inode {
            self.blocks.retain(|offset, _| *offset < length);
        }
    }
}

/// A file that tells its [`Spare`], if it has one, what redb writes.
#[derive(Debug)]
pub(in crate::redb) struct Watched {
    file: FileBackend,
    inode: u64,
    spare: Option<Arc<Spare>>,
}

impl Watched {
    pub(in crate::redb) fn new(file: File, spare: Option<Arc<Spare>>) -> io::Result<Self> {
        let inode = file.metadata()?.ino();
        Ok(Self { file: FileBackend::new(file), inode, spare })
    }
}

impl StorageBackend for Watched {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        if let Some(spare) = &self.spare {
            spare.check_is_writable()?;
            spare.mirror().on_resize(self.inode, length);
        }
        self.file.set_len(length)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let read = self.file.read(offset, out);
        if let Some(spare) = self.spare.as_ref().filter(|_| read.is_err()) {
            spare.has_disk_refused_read.store(true, Ordering::Release);
        }
        read
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if let Some(spare) = &self.spare {
            spare.check_is_writable()?;
            spare.mirror().on_write(self.inode, offset, data);
        }
        self.file.write(offset, data)
    }
}
