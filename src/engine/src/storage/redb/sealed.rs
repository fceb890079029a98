//! An encrypted file for redb, which reads and writes whole pages, except in its first one.
//!
//! The file consists of extents: 128 pages, after a page with their seals (tag and nonce, 32 bytes each). Each extent has
//! its own key, so no key seals enough pages for a random nonce to repeat. redb's first page says only where the trees
//! begin, has checksums of its own, and is not encrypted.
//!
//! A crash may leave a page without its seal. That does no harm: redb never overwrites a page in use, and the first
//! page is written only once all others are synced. (redb would do that itself for our commits, but not for those with
//! which it compacts.) The seals also reveal damage, which redb does not look for in reads.

use std::{
    io,
    sync::{Mutex, MutexGuard, PoisonError},
};

use ::redb::{BackendError, StorageBackend};

use crate::encryption::{Encryption, Sealer};

const PAGE: u64 = 4096;
const SEAL: u64 = 32;
/// Pages in an extent, without that of their seals.
const EXTENT: u64 = PAGE / SEAL;
const _: () = assert!(Sealer::OVERHEAD_BYTES as u64 <= SEAL);

/// A file, as redb sees it: decrypted.
#[derive(Debug)]
pub(crate) struct Sealed<B> {
    below: B,
    encryption: Encryption,
    /// The name from which its keys are derived.
    store: &'static str,
    unsynced: Mutex<Unsynced>,
}

#[derive(Debug, Default)]
struct Unsynced {
    /// Whether encrypted pages have been written.
    has_pages: bool,
    /// Writes to the first page that wait for the next sync, with their offsets.
    first_page: Vec<(u64, Vec<u8>)>,
}

impl<B> Sealed<B> {
    pub(crate) fn new(below: B, encryption: Encryption, store: &'static str) -> Self {
        Self { below, encryption, store, unsynced: Mutex::default() }
    }

    fn unsynced(&self) -> MutexGuard<'_, Unsynced> {
        self.unsynced.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<B: StorageBackend> Sealed<B> {
    /// Does the writes to the first page that wait.
    fn write_first_page(&self) -> Result<(), BackendError> {
        let mut unsynced = self.unsynced();
        if unsynced.has_pages && !unsynced.first_page.is_empty() {
            self.below.sync_data()?;
            unsynced.has_pages = false;
        }
        unsynced
            .first_page
            .drain(..)
            .try_for_each(|(offset, data)| self.below.write(places(0).0 + offset, &data))
    }
}

/// Where a page is in the file, and where its seal is.
fn places(page: u64) -> (u64, u64) {
    let (start, within) = (page / EXTENT * (EXTENT + 1) * PAGE, page % EXTENT);
    (start + (within + 1) * PAGE, start + within * SEAL)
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
        self.below.set_len((pages + pages.div_ceil(EXTENT)) * PAGE)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.write_first_page()?;
        self.below.sync_data()
    }

    fn close(&self) -> Result<(), BackendError> {
        self.write_first_page()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if offset + out.len() as u64 <= PAGE {
            self.write_first_page()?;
            return self.below.read(places(0).0 + offset, out);
        }
        let mut sealed = [0; PAGE as usize + Sealer::OVERHEAD_BYTES];
        for (page, out) in (first_page(offset, out.len())?..).zip(out.chunks_mut(PAGE as usize)) {
            let ((at, seal_at), (body, seal)) = (places(page), sealed.split_at_mut(out.len()));
            self.below.read(at, body)?;
            self.below.read(seal_at, seal)?;
            if self
                .encryption
                .of_pages(self.store, page / EXTENT)
                .open(&page.to_le_bytes(), &mut sealed)
                .is_none()
            {
                let what = format!("page {page} does not decrypt");
                return Err(BackendError::Io(io::Error::new(io::ErrorKind::InvalidData, what)));
            }
            out.copy_from_slice(&sealed[..out.len()]);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset + data.len() as u64 <= PAGE {
            self.unsynced().first_page.push((offset, data.to_vec()));
            return Ok(());
        }
        self.unsynced().has_pages = true;
        for (page, plain) in (first_page(offset, data.len())?..).zip(data.chunks(PAGE as usize)) {
            let sealed =
                self.encryption.of_pages(self.store, page / EXTENT).sealed(&page.to_le_bytes(), plain);
            let ((at, seal_at), (body, seal)) = (places(page), sealed.split_at(plain.len()));
            self.below.write(at, body)?;
            self.below.write(seal_at, seal)?;
        }
        Ok(())
    }
}
