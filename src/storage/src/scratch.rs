//! A temporary ordered map that moves to the disk when it outgrows its memory.
//!
//! Its file has no name, so nothing is left after a crash. It is encrypted with a key that is never stored.

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs::{self, OpenOptions},
    ops::Bound::{Excluded, Unbounded},
    path::{Path, PathBuf},
    sync::Arc,
};

use ::redb::{Database, ReadOnlyTable, ReadableDatabase, ReadableTable, backends::FileBackend};
use bytes::Bytes;
use watertable_core::undo::{Error, Scratch};
use watertable_encryption::{Encryption, MasterKey};

use super::{
    batch::SCALE,
    redb::{TABLE, sealed::Sealed},
    space::FreeBytes,
};

/// The memory for what is not in the file yet, and again for the file's cache.
const MEMORY_BYTES: usize = (32 << 20) / SCALE;
/// What an entry takes in memory besides its key and value.
const ENTRY_BYTES: usize = 128;
/// The file does not grow with less free space than this: the node's own writes come first.
const FREE_BYTES_MIN: u64 = 1 << 30;

type Table = ReadOnlyTable<&'static [u8], &'static [u8]>;

/// A [`Scratch`] store. All its methods may block, and so may dropping it.
pub struct SpillingScratch {
    recent: BTreeMap<Vec<u8>, Bytes>,
    recent_bytes: usize,
    spilled: Option<(Table, Database)>,
    directory: Option<PathBuf>,
    random: Arc<dyn Fn() -> u64 + Send + Sync>,
}

fn failed(error: impl Display) -> Error {
    Error::Scratch(error.to_string())
}

impl SpillingScratch {
    /// `directory`: where its file is made; `None`: it stays in memory.
    pub fn new(directory: Option<PathBuf>, random: Arc<dyn Fn() -> u64 + Send + Sync>) -> Self {
        Self { recent: BTreeMap::new(), recent_bytes: 0, spilled: None, directory, random }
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
            self.spilled.take().map_or_else(|| self.create(directory), |(_, database)| Ok(database))?;
        let transaction = database.begin_write()?;
        let mut table = transaction.open_table(TABLE)?;
        for (key, value) in std::mem::take(&mut self.recent) {
            table.insert(&key[..], &value[..])?;
        }
        drop(table);
        transaction.commit()?;
        self.recent_bytes = 0;
        self.spilled = Some((database.begin_read()?.open_table(TABLE)?, database));
        Ok(())
    }
}

impl Scratch for SpillingScratch {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match (self.recent.get(key), &self.spilled) {
            (None, Some((table, _))) => {
                Ok(table.get(key).map_err(failed)?.map(|it| Bytes::copy_from_slice(it.value())))
            }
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
        let Some((table, _)) = &self.spilled else { return Ok(recent) };
        let spilled = table.range(above).map_err(failed)?.next().transpose().map_err(failed)?;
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
            let (key, value) =
                (vec![(nth * 37) as u8], Bytes::from(vec![(nth % 251) as u8; MEMORY_BYTES / 100]));
            scratch.put(key.clone(), value.clone()).unwrap();
            model.insert(key, value);
            assert!(scratch.recent.values().map(Bytes::len).sum::<usize>() <= MEMORY_BYTES);
        }
        let keys = std::iter::successors(Some(Vec::new()), |key| scratch.key_after(key).unwrap());
        assert!(keys.skip(1).map(|key| (key.clone(), scratch.get(&key).unwrap().unwrap())).eq(model));
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
