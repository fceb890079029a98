//! Spare copies of the blocks that a start reads, so that a lost sector does not keep the encrypted store from opening.
//!
//! A start needs redb's header, its own trees, the root of the items, and the pages with the partitions' states. redb moves most of
//! these pages with each commit. So after each commit, a `rehearsal` of a start finds out which blocks of the file they are in.
//! The file `spare` gets a copy of each such block, still encrypted:
//!
//! | bytes     | field                                      |
//! |-----------|--------------------------------------------|
//! | 4104 each | a block's offset (8 bytes), and the block  |
//! | 16        | the XXH3 of the file up to here            |
//!
//! Numbers are little-endian.
//!
//! Invariant: once a round has succeeded, the file `spare` is of that round or a later one, or the file is missing or damaged. So a
//! `restoration` never takes the store back before a round on which the log relies.

mod mirror;
mod rehearsal;
mod restoration;

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

use ::redb::BackendError;
use bytes::{Buf, BufMut, Bytes};
use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_128;

use self::{
    mirror::Mirror,
    rehearsal::{Depth, rehearse},
    restoration::{differing_blocks, is_blank},
};
pub(super) use self::{mirror::Watched, restoration::restore};
use super::{Settings, WHOLE, sealed};
use crate::{
    Error,
    error::{Damage, io},
};

const FILE: &str = "spare";
const BLOCK_BYTES: usize = sealed::PAGE as usize;
/// A store whose start reads more blocks than this has no spare copies.
const BLOCKS_MAX: usize = 64 * 1024 * 1024 / BLOCK_BYTES;
/// The seals of this many extents have spare copies, even if a start does not read them. A lost block of seals makes 128 pages
/// unreadable. In a small store that is so large a part that the losses of three replicas would overlap.
const SEALED_EXTENTS: u64 = 128;

/// Blocks of the store's file, by their offsets.
type Blocks = BTreeMap<u64, Bytes>;

/// Keeps the file `spare` of an open store up to date.
#[derive(Debug, Default)]
pub(super) struct Spare {
    mirror: Mutex<Mirror>,
    is_store_closing: AtomicBool,
    has_last_update_failed: AtomicBool,
    /// Whether a rehearsal has found that the store would not open again. redb itself may still have those pages in its cache.
    has_found_damage: AtomicBool,
    /// Whether the disk has answered a read of redb with an error, and not with wrong content.
    has_disk_refused_read: AtomicBool,
}

impl Spare {
    fn mirror(&self) -> MutexGuard<'_, Mirror> {
        self.mirror.lock()
    }

    /// To be called before redb opens the store's file, which a restoration may have changed.
    pub(super) fn begin_mirror(&self, file: &File) -> io::Result<()> {
        *self.mirror() = Mirror::new(file.metadata()?.ino(), Blocks::new());
        Ok(())
    }

    /// Copies the blocks of the last commit. No other commit may be under way.
    ///
    /// The store works without spare copies. So this fails only if it can neither replace nor delete the outdated ones.
    pub(super) fn update(&self, settings: &Settings) -> io::Result<()> {
        let Err(error) = self.copy_blocks(settings) else {
            self.has_last_update_failed.store(false, Ordering::Release);
            return Ok(());
        };
        if matches!(error, Error::Corrupt { .. }) {
            self.has_found_damage.store(true, Ordering::Release);
        }
        if !self.has_last_update_failed.swap(true, Ordering::AcqRel) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "the item store has no spare copies of the blocks that a start needs");
        }
        // The mirror may be of a file that was replaced, and a later file may get the same inode.
        *self.mirror() = Mirror::default();
        match fs::remove_file(settings.directory.join(FILE)) {
            Ok(()) => File::open(&settings.directory)?.sync_all(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn copy_blocks(&self, settings: &Settings) -> Result<(), Error> {
        const DOING: &str = "copy spare blocks";
        let file = File::open(settings.directory.join(WHOLE)).map_err(io(DOING))?;
        let inode = file.metadata().map_err(io(DOING))?.ino();
        let mirrored = self.mirror().blocks_of(inode);
        let read = rehearse(settings, mirrored.clone(), Depth::Start)?;
        let mut blocks = read.ok_or_else(|| io(DOING)(io::Error::other("a start reads too many blocks")))?;

        for offset in (0..SEALED_EXTENTS).map(sealed::extent_offset) {
            // A block that cannot be read is damaged, or lies behind the end of the file.
            let seals = mirrored.get(&offset).cloned().or_else(|| read_block(&file, offset).ok());
            blocks.extend(seals.map(|seals| (offset, seals)));
        }
        save(&settings.directory, &blocks).map_err(io(DOING))?;
        self.mirror().reduce_to(inode, blocks);
        Ok(())
    }

    pub(super) fn has_found_damage(&self) -> bool {
        self.has_found_damage.load(Ordering::Acquire)
    }

    pub(super) fn has_disk_refused_read(&self) -> bool {
        self.has_disk_refused_read.load(Ordering::Acquire)
    }

    /// Compares the spare blocks with the store's file. A damaged file `spare` is an error, too, and is written again.
    /// No commit may be under way.
    pub(super) fn verify(&self, settings: &Settings) -> Result<(), Error> {
        const DOING: &str = "check its spare blocks";
        let spare = match load(&settings.directory) {
            Ok(spare) => spare.unwrap_or_default(),
            Err(error) => {
                self.update(settings).map_err(io(DOING))?;
                return Err(io(DOING)(error));
            }
        };
        let path = settings.directory.join(WHOLE);
        let file = File::open(&path).map_err(io(DOING))?;
        let mut differing = differing_blocks(&file, spare).map_err(io(DOING))?;
        // Between two commits, redb may write free pages, and so change their seals.
        differing.retain(|offset, _| !sealed::is_block_of_seals(*offset) || is_blank(&file, *offset));
        let Some(offset) = differing.keys().next() else { return Ok(()) };
        let what = format!("differs from its spare block at offset {offset}");
        Err(Error::Corrupt { doing: DOING, source: Damage::File { path, what } })
    }

    /// redb would commit once more as it closes, and the copies would then be outdated. This makes that commit fail.
    /// Nothing is lost by that: the file is left as a crash would leave it, and opens as quickly.
    pub(super) fn refuse_further_writes(&self) {
        self.is_store_closing.store(true, Ordering::Release);
    }

    fn check_is_writable(&self) -> Result<(), BackendError> {
        if self.is_store_closing.load(Ordering::Acquire) {
            return Err(BackendError::Io(io::Error::other("the store is closed")));
        }
        Ok(())
    }
}

fn read_block(file: &File, offset: u64) -> io::Result<Bytes> {
    let mut block = vec![0; BLOCK_BYTES];
    file.read_exact_at(&mut block, offset)?;
    Ok(block.into())
}

/// Splits the offset of a read or a write into the offset of its block, and the offset within that block.
fn locate(offset: u64, length: usize) -> (u64, usize) {
    let within = (offset % sealed::PAGE) as usize;
    assert!(within + length <= BLOCK_BYTES, "`Sealed` reads and writes one block at a time");
    (offset - within as u64, within)
}

/// Overwrites the file in place, which takes only one sync. A crash meanwhile leaves a file that fails its checksum.
fn save(directory: &Path, blocks: &Blocks) -> io::Result<()> {
    let mut bytes = Vec::new();
    for (offset, block) in blocks {
        bytes.put_u64_le(*offset);
        bytes.put_slice(block);
    }
    bytes.put_u128_le(xxh3_128(&bytes));
    let mut file = OpenOptions::new().write(true).create(true).truncate(false).open(directory.join(FILE))?;
    file.write_all(&bytes)?;
    file.set_len(bytes.len() as u64)?;
    file.sync_data()
}

/// The spare blocks of a store; `None` if it has none. A damaged file is deleted, so that the next one gets other sectors.
fn load(directory: &Path) -> io::Result<Option<Blocks>> {
    let path = directory.join(FILE);
    let error = match fs::read(&path).map(|bytes| decode(&bytes.into())) {
        Ok(Some(blocks)) => return Ok(Some(blocks)),
        Ok(None) => io::Error::other("the file does not match its checksum, because of damage or a crash"),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if Damage::explains_read(&error) => error,
        Err(error) => return Err(error),
    };
    tracing::warn!(%error, file = %path.display(), "the spare blocks of the item store will be written again");
    fs::remove_file(&path)?;
    Err(error)
}

fn decode(bytes: &Bytes) -> Option<Blocks> {
    let (entries, checksum) = bytes.split_last_chunk()?;
    if xxh3_128(entries) != u128::from_le_bytes(*checksum) {
        return None;
    }
    let mut blocks = Blocks::new();
    let (entries, _) = entries.as_chunks::<{ size_of::<u64>() + BLOCK_BYTES }>();
    for entry in entries {
        let mut entry = entry.as_slice();
        let offset = entry.get_u64_le();
        blocks.insert(offset, bytes.slice_ref(entry));
    }
    Some(blocks)
}

#[cfg(test)]
#[path = "spare_test.rs"]
mod tests;
