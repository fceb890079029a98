//! A temporary ordered map that moves to the disk when it outgrows its memory.
//!
//! Its file has no name, so nothing is left after a crash. It is encrypted with a key that is never stored. The file has two
//! tables: chunks of values, which are only appended, and the place of each key's value. So scattered keys rewrite little.

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs::{self, OpenOptions},
    ops::Bound::{Excluded, Unbounded},
    path::{Path, PathBuf},
    sync::Arc,
};

use ::redb::{
    Database, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition, backends::FileBackend,
};
use bytes::Bytes;
use watertable_core::undo::{Error, Scratch};
use watertable_encryption::{Encryption, MasterKey};

use super::{batch::SCALE, redb::sealed::Sealed, space::FreeBytes};

/// The memory for what is not in the file yet, and again for the file's cache.
const MEMORY_BYTES: usize = (32 << 20) / SCALE;
/// What an entry takes in memory besides its key and value.
const ENTRY_BYTES: usize = 128;
/// The file does not grow with less free space than this: the node's own writes come first.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// A chunk of several values fits into a page of 16 KiB.
const CHUNK_BYTES: usize = 16_000;

/// The number of a chunk, and where a value begins and ends in it.
type Place = (u64, u32, u32);

const PLACES: TableDefinition<'_, &[u8], Place> = TableDefinition::new("places");
const CHUNKS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("chunks");

struct Spilled {
    places: ReadOnlyTable<&'static [u8], Place>,
    chunks: ReadOnlyTable<u64, &'static [u8]>,
    database: Database,
}

impl Spilled {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let Some(place) = self.places.get(key).map_err(failed)? else { return Ok(None) };
        let (number, from, to) = place.value();
        let chunk = self.chunks.get(number).map_err(failed)?.ok_or_else(|| failed("a chunk is missing"))?;
        Ok(Some(Bytes::copy_from_slice(&chunk.value()[from as usize..to as usize])))
    }
}

/// A [`Scratch`] store. All its methods may block, and so may dropping it.
pub struct SpillingScratch {
    recent: BTreeMap<Vec<u8>, Bytes>,
    recent_bytes: usize,
    spilled: Option<Spilled>,
    next_chunk: u64,
    directory: Option<PathBuf>,
    random: Arc<dyn Fn() -> u64 + Send + Sync>,
}

fn failed(error: impl Display) -> Error {
    Error::Scratch(error.to_string())
}

impl SpillingScratch {
    /// `directory`: where its file is made; `None`: it stays in memory.
    pub fn new(directory: Option<PathBuf>, random: Arc<dyn Fn() -> u64 + Send + Sync>) -> Self {
        Self { recent: BTreeMap::new(), recent_bytes: 0, spilled: None, next_chunk: 0, directory, random }
    }

    fn create(&self, directory: &Path) -> Result<Database, ::redb::Error> {
        let path = directory.join(format!("scratch-{}", (self.random)()));
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(&path)?;
        fs::remove_file(path)?;
        let key = MasterKey(std::array::from_fn(|_| (self.random)() as u8));
        let (encryption, _) = Encryption::new(&key, self.random.clone());
        let sealed = Sealed::new(FileBackend::new(file), encryption, "scratch");
        Ok(Database::builder().set_cache_size(MEMORY_BYTES).create_with_backend(sealed)?)
    }

    fn spill(&mut self, directory: &Path) -> Result<(), ::redb::Error> {
        let database =
            self.spilled.take().map_or_else(|| self.create(directory), |spilled| Ok(spilled.database))?;
        let transaction = database.begin_write()?;
        let (mut places, mut chunks) = (transaction.open_table(PLACES)?, transaction.open_table(CHUNKS)?);
        let (mut entries, mut chunk) = (std::mem::take(&mut self.recent).into_iter().peekable(), Vec::new());
        while let Some((key, value)) = entries.next() {
            places.insert(
                &key[..],
                (self.next_chunk, chunk.len() as u32, (chunk.len() + value.len()) as u32),
            )?;
            chunk.extend_from_slice(&value);
            if entries.peek().is_none_or(|(_, next)| chunk.len() + next.len() > CHUNK_BYTES) {
                chunks.insert(self.next_chunk, &chunk[..])?;
                self.next_chunk += 1;
                chunk.clear();
            }
        }
        drop((places, chunks));
        transaction.commit()?;
        self.recent_bytes = 0;
        let read = database.begin_read()?;
        self.spilled =
            Some(Spilled { places: read.open_table(PLACES)?, chunks: read.open_table(CHUNKS)?, database });
        Ok(())
    }
}

impl Scratch for SpillingScratch {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match (self.recent.get(key), &self.spilled) {
            (None, Some(spilled)) => spilled.get(key),
            (recent, _) => Ok(recent.cloned()),
        }
    }

    fn put(&mut self, key: Vec<u8>, value: Bytes) -> Result<(), Error> {
        let overhead = key.len() + ENTRY_BYTES;
        self.recent_bytes += overhead + value.len();
        self.recent_bytes -= self.recent.insert(key, value).map_or(0, |replaced| overhead + replaced.len());
        let Some(directory) = self.directory.as_ref().filter(|_| self.recent_bytes > MEMORY_BYTES).cloned()
        else {
            return Ok(());
        };
        if FreeBytes::of(&directory).get() < FREE_BYTES_MIN {
            return Err(failed(
                "its disk has less than 1 GiB free; select fewer changes, or ask another node",
            ));
        }
        self.spill(&directory).map_err(failed)
    }

    fn key_after(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let above = (Excluded(key), Unbounded);
        let recent = self.recent.range::<[u8], _>(above).next().map(|(key, _)| key.clone());
        let Some(Spilled { places, .. }) = &self.spilled else { return Ok(recent) };
        let spilled = places.range(above).map_err(failed)?.next().transpose().map_err(failed)?;
        Ok(recent.into_iter().chain(spilled.map(|(key, _)| key.value().to_vec())).min())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_a_map_whose_memory_is_bounded_and_whose_file_has_no_name() {
        let directory = tempfile::tempdir().unwrap();
        let mut scratch = SpillingScratch::new(Some(directory.path().to_owned()), Arc::new(|| 7));
        let mut model = BTreeMap::new();
        for nth in 0..350usize {
            let (key, value) = (
                vec![(nth * 37) as u8],
                Bytes::from(vec![(nth % 251) as u8; [0, nth, MEMORY_BYTES / 30][nth % 3]]),
            );
            scratch.put(key.clone(), value.clone()).unwrap();
            model.insert(key, value);
            assert!(scratch.recent.values().map(Bytes::len).sum::<usize>() <= MEMORY_BYTES);
        }
        let keys = std::iter::successors(Some(Vec::new()), |key| scratch.key_after(key).unwrap());
        assert!(keys.skip(1).map(|key| (key.clone(), scratch.get(&key).unwrap().unwrap())).eq(model));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
