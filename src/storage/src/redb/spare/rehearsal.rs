//! Rehearses a start on the store's file, without changing the file. That shows whether the store opens, and which blocks it needs.

use std::{fs::File, io, sync::Arc};

use ::redb::{BackendError, Database, ReadableDatabase, ReadableTable, StorageBackend};
use bytes::Bytes;
use parking_lot::Mutex;

use super::{BLOCK_BYTES, BLOCKS_MAX, Blocks, locate, read_block};
use crate::{
    Error,
    error::{catch_damage, io},
    keys,
    recent::Runs,
    redb::{Settings, TABLE, WHOLE, failed},
};

const DOING: &str = "rehearse a start";
const CACHE_BYTES: usize = 1024 * 1024;

/// How much a rehearsal reads.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Depth {
    /// What a start reads.
    Start,
    /// Every page. Each must have the checksum that its parent or the header names.
    WholeStore,
}

/// Opens the store as if its file had the blocks `replacements`. Returns the blocks that were read; `None` if they are too many.
pub(super) fn rehearse(
    settings: &Settings,
    replacements: Blocks,
    depth: Depth,
) -> Result<Option<Blocks>, Error> {
    let file = File::open(settings.directory.join(WHOLE)).map_err(io(DOING))?;
    let file_length = file.metadata().map_err(io(DOING))?.len();
    let overlay = Overlay {
        file,
        file_length,
        replacements,
        length: file_length,
        written: Blocks::new(),
        read: Some(Blocks::new()),
    };
    let backend = Backend(Arc::new(Mutex::new(Some(overlay))));
    catch_damage(DOING, || {
        let database = start(settings, backend.clone(), depth).map_err(failed(DOING))?;
        // Without its overlay, redb skips the commit with which it closes.
        let overlay = backend.0.lock().take();
        drop(database);
        Ok(overlay.and_then(|overlay| overlay.read))
    })
}

/// Does what `Redb::open` and `Store::recover` do.
fn start(settings: &Settings, backend: Backend, depth: Depth) -> Result<Database, ::redb::Error> {
    let database = Database::builder()
        .set_cache_size(CACHE_BYTES)
        .set_check_integrity_on_open(depth == Depth::WholeStore)
        .create_with_backend(settings.sealed(backend))?;
    settings.write(&database, &Runs::default())?;

    let table = database.begin_read()?.open_table(TABLE)?;
    table.get(keys::HOLES)?;
    for entry in table.range(keys::FIRST_AFTER_ITEMS..)? {
        entry?;
    }
    Ok(database)
}

/// The store's file as a rehearsal sees it. Writes stay in memory.
#[derive(Debug)]
struct Overlay {
    file: File,
    file_length: u64,
    replacements: Blocks,
    /// The length that the rehearsal has set.
    length: u64,
    written: Blocks,
    /// The blocks that were read before they were written. `None`: they are too many.
    read: Option<Blocks>,
}

impl Overlay {
    fn block(&mut self, offset: u64) -> io::Result<Bytes> {
        if let Some(block) = self.written.get(&offset) {
            return Ok(block.clone());
        }
        if offset >= self.file_length {
            return Ok(vec![0; BLOCK_BYTES].into());
        }
        let block = match self.replacements.get(&offset) {
            Some(block) => block.clone(),
            None => read_block(&self.file, offset)?,
        };
        self.read.take_if(|read| read.len() >= BLOCKS_MAX);
        if let Some(read) = &mut self.read {
            read.insert(offset, block.clone());
        }
        Ok(block)
    }

    fn read(&mut self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let (block_offset, within) = locate(offset, out.len());
        let block = self.block(block_offset)?;
        out.copy_from_slice(&block[within..][..out.len()]);
        Ok(())
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        let (block_offset, within) = locate(offset, data.len());
        let is_whole_block = data.len() == BLOCK_BYTES;
        let mut block =
            if is_whole_block { vec![0; BLOCK_BYTES] } else { self.block(block_offset)?.to_vec() };
        block[within..][..data.len()].copy_from_slice(data);
        self.written.insert(block_offset, block.into());
        Ok(())
    }
}

/// Lends an overlay to redb, until the overlay is taken back.
#[derive(Clone, Debug)]
struct Backend(Arc<Mutex<Option<Overlay>>>);

impl Backend {
    fn with_overlay<T>(&self, work: impl FnOnce(&mut Overlay) -> io::Result<T>) -> Result<T, BackendError> {
        let mut overlay = self.0.lock();
        let result = match overlay.as_mut() {
            Some(overlay) => work(overlay),
            None => Err(io::Error::other("the rehearsal is over")),
        };
        result.map_err(BackendError::Io)
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        self.with_overlay(|overlay| Ok(overlay.length))
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.with_overlay(|overlay| {
            overlay.length = length;
            Ok(())
        })
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.with_overlay(|overlay| overlay.read(offset, out))
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.with_overlay(|overlay| overlay.write(offset, data))
    }
}
