//! A small ordered store for the control plane: on sled, if it is encrypted on redb, and in memory for simulation.
//!
//! Unlike the item store, this is not a cache that the log can rebuild. So a catalog that does not open is refused,
//! never quarantined: an operator must decide.

use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use watertable_encryption::Encryption;

use super::{
    Error,
    batch::Writes,
    directory::DirectoryLock,
    disk::Disk,
    error::catch_damage,
    memory::Memory,
    redb::{Purpose, Redb},
    rounds::Rounds,
    sled::Sled,
    space::FreeBytes,
};

/// The catalog is read only when the node starts, and sled takes several times what it is allowed.
const CACHE_BYTES: u64 = 1024 * 1024;

/// Keys and values of the control plane. Clones share the same store.
#[derive(Clone)]
pub struct CatalogStore {
    disk: Arc<dyn Disk>,
    /// The same, if it is in memory.
    memory: Option<Memory>,
}

impl CatalogStore {
    /// Opens the store in the directory `path`, which is created if missing.
    pub fn open(path: &Path, encryption: Option<&Encryption>) -> Result<Self, Error> {
        let opened = catch_damage("open the catalog", || Self::open_engine(path, encryption));
        let path = path.join(if encryption.is_some() { "redb" } else { "sled" });
        opened.map_err(|error| match error {
            Error::Io { source, .. } => Error::Catalog { path, is_damaged: false, source: source.into() },
            Error::Corrupt { source, .. } => Error::Catalog { path, is_damaged: true, source: source.into() },
            other => other,
        })
    }

    fn open_engine(path: &Path, encryption: Option<&Encryption>) -> Result<Self, Error> {
        let lock = Arc::new(DirectoryLock::take(path)?);
        let disk: Arc<dyn Disk> = match encryption {
            None => Arc::new(Sled::open(&path.join("sled"), CACHE_BYTES, lock)?),
            Some(encryption) => {
                let redb = Redb::open(
                    &path.join("redb"),
                    CACHE_BYTES,
                    encryption,
                    Purpose::Catalog,
                    FreeBytes::of(path),
                )?;
                Arc::new(Rounds::new(redb, lock)?)
            }
        };
        Ok(Self { disk, memory: None })
    }

    /// An empty store in memory.
    pub fn memory() -> Self {
        let memory = Memory::default();
        Self { disk: Arc::new(memory.clone()), memory: Some(memory) }
    }

    /// The value at `key`.
    #[cfg(test)]
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.disk.get(key)
    }

    /// Stores a value. Durable with the next [`flush`](Self::flush).
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.apply(vec![(Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)))])
    }

    /// Deletes a value. Durable with the next [`flush`](Self::flush).
    #[cfg(test)]
    pub(crate) fn remove(&self, key: &[u8]) -> Result<(), Error> {
        self.apply(vec![(Bytes::copy_from_slice(key), None)])
    }

    /// Stores (or, with `None`, deletes) several values atomically, even if there is a crash. Of two writes to a key
    /// the later one wins.
    pub fn apply(&self, writes: Vec<(Bytes, Option<Bytes>)>) -> Result<(), Error> {
        self.disk.write(Writes::from_iter(writes))
    }

    /// Everything whose key begins with `prefix`, in key order, as of one moment.
    pub fn scan(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let mut found = Vec::new();
        let bounds = (Bound::Included(Bytes::copy_from_slice(prefix)), Bound::Unbounded);
        let mut visit = |key: &[u8], value: &[u8]| {
            if !key.starts_with(prefix) {
                return ControlFlow::Break(());
            }
            found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            ControlFlow::Continue(())
        };
        catch_damage("read the catalog", || self.disk.view().range(bounds, false, &mut visit))?;
        Ok(found)
    }

    /// Makes everything stored so far survive a loss of power. Blocks until the disk has synced.
    pub fn flush(&self) -> Result<(), Error> {
        self.disk.flush()
    }

    /// Simulates a loss of power: forgets everything since the last flush. Only for a store in memory.
    pub fn crash(&self) {
        self.memory_of_simulation().forget();
    }

    /// Simulates a store that flushes by itself, after this many more writes (0: now). Only for a store in memory.
    pub fn flush_after(&self, writes: u64) {
        self.memory_of_simulation().flush_after(writes);
    }

    fn memory_of_simulation(&self) -> &Memory {
        self.memory.as_ref().expect("only a catalog in memory does what it is told by a test")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::encryption;

    fn everywhere(check: impl Fn(&CatalogStore)) {
        let directory = tempfile::tempdir().unwrap();
        check(&CatalogStore::open(directory.path(), None).unwrap());
        let directory = tempfile::tempdir().unwrap();
        check(&CatalogStore::open(directory.path(), Some(&encryption())).unwrap());
        check(&CatalogStore::memory());
    }

    fn bytes(text: &str) -> Bytes {
        Bytes::copy_from_slice(text.as_bytes())
    }

    #[test]
    fn a_start_that_was_cut_off_does_not_keep_the_store_from_opening() {
        let directory = tempfile::tempdir().unwrap();
        let catalog = CatalogStore::open(directory.path(), None).unwrap();
        catalog.put(b"table", b"users").unwrap();
        catalog.flush().unwrap();
        drop(catalog);
        std::fs::write(directory.path().join("sled/snap.7FFFFFFFFFFFFFFF.generating"), "").unwrap();
        let catalog = CatalogStore::open(directory.path(), None).unwrap();
        assert_eq!(catalog.get(b"table").unwrap(), Some(bytes("users")));
    }

    #[test]
    fn keeps_what_it_is_given() {
        everywhere(|catalog| {
            catalog.put(b"b/2", b"x").unwrap();
            catalog.put(b"a", b"x").unwrap();
            catalog.put(b"b/1", b"y").unwrap();
            catalog.put(b"c", b"").unwrap();
            assert_eq!(catalog.get(b"c").unwrap(), Some(Bytes::new()));
            assert_eq!(
                catalog.scan(b"b/").unwrap(),
                [(bytes("b/1"), bytes("y")), (bytes("b/2"), bytes("x"))]
            );
            catalog.remove(b"b/1").unwrap();
            catalog
                .apply(vec![(bytes("b/2"), None), (bytes("b/3"), Some(bytes("z"))), (bytes("a"), None)])
                .unwrap();
            assert_eq!(catalog.scan(b"").unwrap(), [(bytes("b/3"), bytes("z")), (bytes("c"), bytes(""))]);
            catalog.flush().unwrap();
        });
    }

    #[test]
    fn on_disk_it_is_found_again_and_locked() {
        let directory = tempfile::tempdir().unwrap();
        let catalog = CatalogStore::open(directory.path(), None).unwrap();
        catalog.put(b"a", b"x").unwrap();
        assert!(matches!(CatalogStore::open(directory.path(), None), Err(Error::Locked { .. })));
        drop(catalog);
        let catalog = CatalogStore::open(directory.path(), None).unwrap();
        assert_eq!(catalog.get(b"a").unwrap(), Some(bytes("x")));
    }

    #[test]
    fn on_disk_damage_is_refused_not_put_aside() {
        let directory = tempfile::tempdir().unwrap();
        drop(CatalogStore::open(directory.path(), None).unwrap());
        let conf = directory.path().join("sled").join("conf");
        std::fs::write(&conf, b"nonsense and more of it").unwrap();
        assert!(matches!(
            CatalogStore::open(directory.path(), None),
            Err(Error::Catalog { is_damaged: true, .. })
        ));
        assert_eq!(std::fs::read(&conf).unwrap(), b"nonsense and more of it");
    }

    #[test]
    fn in_memory_it_forgets_what_was_not_flushed() {
        let catalog = CatalogStore::memory();
        catalog.put(b"a", b"x").unwrap();
        catalog.flush().unwrap();
        catalog.put(b"a", b"y").unwrap();
        catalog.put(b"b", b"y").unwrap();
        catalog.crash();
        assert_eq!(catalog.scan(b"").unwrap(), [(bytes("a"), bytes("x"))]);
    }

    #[test]
    fn in_memory_it_flushes_after_so_many_writes() {
        let catalog = CatalogStore::memory();
        catalog.flush_after(2);
        for value in [b"1", b"2", b"3"] {
            catalog.put(b"a", value).unwrap();
        }
        catalog.crash();
        assert_eq!(catalog.get(b"a").unwrap(), Some(bytes("2")));
        catalog.put(b"a", b"4").unwrap();
        catalog.flush_after(0);
        catalog.crash();
        assert_eq!(catalog.get(b"a").unwrap(), Some(bytes("4")));
    }
}
