//! An encrypted file for redb, which reads and writes whole pages, except in its first one.
//!
//! The file consists of extents: 128 pages, after a page with their seals (tag and nonce, 32 bytes each). Each extent has
//! its own key, so no key seals enough pages for a random nonce to repeat. redb's first page says only where the trees
//! begin, has checksums of its own, and is not encrypted.
//!
//! A crash may leave a page without its seal. That does no harm: redb never overwrites a page in use, and the first
//! page is written only once all others are synced. (redb would do that itself for our commits, but not for those with
//! which it compacts.) The seals also reveal damage, which redb does not look for in reads.
//!
//! The keys and seals of recently used extents stay in memory, so that a page takes one system call. Their seals are
//! written before a sync, or when they make room for others.

use std::{
    fmt, io,
    sync::atomic::{AtomicBool, Ordering},
};

use ::redb::{BackendError, StorageBackend};
use parking_lot::Mutex;
use watertable_encryption::{Encryption, Sealer};

use crate::batch::SCALE;

pub(super) const PAGE: u64 = 4096;
const SEAL: u64 = 32;
/// Pages in an extent, without that of their seals.
const EXTENT: u64 = PAGE / SEAL;
const _: () = assert!(Sealer::OVERHEAD_BYTES as u64 <= SEAL);
/// Where redb's first page is in the file.
pub(super) const HEADER_OFFSET: u64 = page_offset(0);
/// How many extents are in memory at most: 10 MiB, for 1 GiB of the file.
const EXTENTS_MAX: usize = 2048 / SCALE;
/// The file is synced whenever this much has been written. The disk would else get a whole round at once, and syncs of the
/// log would wait behind it.
const STEP_BYTES: usize = 2 * 1024 * 1024;

/// A file, as redb sees it: decrypted.
#[derive(Debug)]
pub(crate) struct Sealed<B> {
    below: B,
    encryption: Encryption,
    /// The name from which its keys are derived.
    store: &'static str,
    /// Each extent has one place here, which it shares with others. Locked alone or after `unsynced`.
    extents: Vec<Mutex<Option<Box<Extent>>>>,
    unsynced: Mutex<Unsynced>,
    /// Whether a read has failed. redb then gives up, and the file is opened again. From then on, a write from here could undo
    /// a newer one.
    has_failed: AtomicBool,
}

/// An extent in memory.
struct Extent {
    number: u64,
    sealer: Sealer,
    seals: [[u8; SEAL as usize]; EXTENT as usize],
    /// Whether the file lacks some of the seals.
    is_dirty: bool,
}

impl Extent {
    fn seal_of(&mut self, page: u64) -> &mut [u8] {
        &mut self.seals[(page % EXTENT) as usize][..Sealer::OVERHEAD_BYTES]
    }

    fn write_seals(&mut self, file: &impl StorageBackend) -> Result<(), BackendError> {
        if self.is_dirty {
            file.write(extent_offset(self.number), self.seals.as_flattened())?;
            self.is_dirty = false;
        }
        Ok(())
    }
}

impl fmt::Debug for Extent {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "extent {}", self.number)
    }
}

#[derive(Debug, Default)]
struct Unsynced {
    /// The size of the encrypted pages that have been written.
    bytes: usize,
    /// How much of that the disk has, although it may lack their seals.
    stepped_bytes: usize,
    /// Writes to the first page that wait for the next sync, with their offsets.
    first_page: Vec<(u64, Vec<u8>)>,
}

impl<B> Sealed<B> {
    pub(crate) fn new(below: B, encryption: Encryption, store: &'static str) -> Self {
        let extents = (0..EXTENTS_MAX).map(|_| Mutex::default()).collect();
        Self {
            below,
            encryption,
            store,
            extents,
            unsynced: Mutex::default(),
            has_failed: AtomicBool::new(false),
        }
    }
}

impl<B: StorageBackend> Sealed<B> {
    /// Runs `work` with the extent of a page.
    fn with_extent(
        &self,
        page: u64,
        work: impl FnOnce(&mut Extent) -> Result<(), BackendError>,
    ) -> Result<(), BackendError> {
        let number = page / EXTENT;
        let mut place = self.extents[number as usize % EXTENTS_MAX].lock();
        match &mut *place {
            Some(extent) if extent.number == number => return work(extent),
            Some(other) if !self.has_failed.load(Ordering::Acquire) => other.write_seals(&self.below)?,
            Some(_) | None => {}
        }
        let (sealer, seals) = (self.encryption.of_pages(self.store, number), [[0; _]; _]);
        let mut extent = Box::new(Extent { number, sealer, seals, is_dirty: false });
        self.below.read(extent_offset(number), extent.seals.as_flattened_mut())?;
        work(place.insert(extent))
    }

    fn read_pages(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset + out.len() as u64 <= PAGE {
            self.flush()?;
            return self.below.read(page_offset(0) + offset, out);
        }
        let mut sealed = [0; PAGE as usize + Sealer::OVERHEAD_BYTES];
        for (page, out) in (first_page(offset, out.len())?..).zip(out.chunks_mut(PAGE as usize)) {
            self.with_extent(page, |extent| {
                let (body, seal) = sealed.split_at_mut(out.len());
                self.below.read(page_offset(page), body)?;
                seal.copy_from_slice(extent.seal_of(page));
                extent.sealer.open(&page.to_le_bytes(), &mut sealed).map(drop).ok_or_else(|| {
                    let what = format!("page {page} does not decrypt");
                    BackendError::Io(io::Error::new(io::ErrorKind::InvalidData, what))
                })
            })?;
            out.copy_from_slice(&sealed[..out.len()]);
        }
        Ok(())
    }

    fn write_seals(&self) -> Result<(), BackendError> {
        let write = |place: &Mutex<Option<Box<Extent>>>| {
            place.lock().as_mut().map_or(Ok(()), |extent| extent.write_seals(&self.below))
        };
        self.extents.iter().try_for_each(write)
    }

    /// Does the writes that wait: of seals, and once those are synced, to the first page.
    fn flush(&self) -> Result<(), BackendError> {
        let mut unsynced = self.unsynced.lock();
        if unsynced.bytes > 0 {
            self.write_seals()?;
            if !unsynced.first_page.is_empty() {
                self.below.sync_data()?;
                (unsynced.bytes, unsynced.stepped_bytes) = (0, 0);
            }
        }
        unsynced
            .first_page
            .drain(..)
            .try_for_each(|(offset, data)| self.below.write(page_offset(0) + offset, &data))
    }
}

/// Where an extent is in the file. It begins with its seals.
pub(super) const fn extent_offset(extent: u64) -> u64 {
    extent * (EXTENT + 1) * PAGE
}

pub(super) fn is_block_of_seals(offset: u64) -> bool {
    offset.is_multiple_of(extent_offset(1))
}

const fn page_offset(page: u64) -> u64 {
    extent_offset(page / EXTENT) + (page % EXTENT + 1) * PAGE
}

/// The number of the page at which a range of whole, encrypted pages begins.
fn first_page(offset: u64, length: usize) -> Result<u64, BackendError> {
    if offset == 0 || !offset.is_multiple_of(PAGE) || !(length as u64).is_multiple_of(PAGE) {
        return Err(BackendError::Io(io::Error::other(format!(
            "{length} bytes at {offset} are not whole pages"
        ))));
    }
    Ok(offset / PAGE)
}

impl<B: StorageBackend> StorageBackend for Sealed<B> {
    fn len(&self) -> Result<u64, BackendError> {
        let pages = self.below.len()? / PAGE;
        Ok((pages - pages.div_ceil(EXTENT + 1)) * PAGE)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let pages = length.div_ceil(PAGE);
        for place in &self.extents {
            place.lock().take_if(|extent| extent.number * EXTENT >= pages);
        }
        self.below.set_len((pages + pages.div_ceil(EXTENT)) * PAGE)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.flush()?;
        self.below.sync_data()
    }

    fn close(&self) -> Result<(), BackendError> {
        if self.has_failed.load(Ordering::Acquire) { Ok(()) } else { self.flush() }
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.read_pages(offset, out).map_err(|error| {
            self.has_failed.store(true, Ordering::Release);
            match error {
                BackendError::Io(source) if watertable_platform::is_bad_sector(&source) => {
                    BackendError::Io(io::Error::new(io::ErrorKind::InvalidData, source))
                }
                other => other,
            }
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset + data.len() as u64 <= PAGE {
            self.unsynced.lock().first_page.push((offset, data.to_vec()));
            return Ok(());
        }
        let mut body = [0; PAGE as usize];
        for (page, plain) in (first_page(offset, data.len())?..).zip(data.chunks(PAGE as usize)) {
            body.copy_from_slice(plain);
            self.with_extent(page, |extent| {
                let seal = extent.sealer.seal(&page.to_le_bytes(), &mut body);
                extent.seal_of(page).copy_from_slice(&seal);
                extent.is_dirty = true;
                self.below.write(page_offset(page), &body)
            })?;
        }
        let mut unsynced = self.unsynced.lock();
        unsynced.bytes += data.len();
        if unsynced.bytes - unsynced.stepped_bytes < STEP_BYTES {
            return Ok(());
        }
        unsynced.stepped_bytes = unsynced.bytes;
        drop(unsynced);
        self.below.sync_data()
    }
}
