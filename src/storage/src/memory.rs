//! Items in memory, for tests and for nodes without a disk: deterministic, without threads, and able to forget what was not
//! flushed, as after a loss of power.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use watertable_core::partition::Visit;

use super::{
    Error, Items,
    batch::{Bounds, Writes, directed},
    disk::{Disk, DiskView},
    store::Store,
    watch::Watch,
};

/// Items in memory. The test holds this handle; the process under test uses [`items`](Self::items).
#[derive(Clone)]
pub struct MemoryItems {
    memory: Memory,
    store: Arc<Store>,
}

impl MemoryItems {
    /// An empty store.
    pub fn new() -> Self {
        let memory = Memory::default();
        let store =
            Store::open(Box::new(memory.clone()), None, Watch::default()).expect("memory can be read");
        Self { memory, store: Arc::new(store) }
    }

    /// The store, for the process under test. All handles share the same store.
    pub fn items(&self) -> Arc<dyn Items> {
        self.store.clone()
    }

    /// Simulates a loss of power: forgets everything since the last flush, and opens the store again.
    pub fn crash(&self) {
        self.memory.forget();
        self.reopen();
    }

    /// Simulates a restart of the process without a loss of power: nothing committed is lost. As at every open,
    /// unfinished imports are undone and unfinished removals completed.
    pub(crate) fn reopen(&self) {
        let recovered: Result<(), Error> = self.store.recover(&mut BTreeSet::new());
        recovered.expect("memory holds only what this module wrote");
    }
}

impl Default for MemoryItems {
    fn default() -> Self {
        Self::new()
    }
}

/// A map that remembers what it held at the last flush. Clones share the same map.
#[derive(Clone, Default)]
pub(super) struct Memory(Arc<Mutex<Contents>>);

#[derive(Default)]
struct Contents {
    /// Shared with the open views: the first write after one was opened copies it.
    live: Arc<BTreeMap<Bytes, Bytes>>,
    /// The keys written since the last flush, with their values at that flush.
    before: Writes,
    /// After how many more writes everything is flushed.
    flush_after: Option<u64>,
    size_bytes: u64,
}

impl Contents {
    fn put(&mut self, key: Bytes, value: Option<Bytes>) -> Option<Bytes> {
        let size = |value: &Option<Bytes>| value.as_ref().map_or(0, |value| (key.len() + value.len()) as u64);
        let added = size(&value);
        let live = Arc::make_mut(&mut self.live);
        let before = match value {
            Some(value) => live.insert(key.clone(), value),
            None => live.remove(&key),
        };
        self.size_bytes = self.size_bytes + added - size(&before);
        before
    }

    fn flush_if_due(&mut self) {
        if self.flush_after == Some(0) {
            self.flush_after = None;
            self.before.clear();
        }
    }
}

impl Memory {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock()
    }

    pub(crate) fn flush_after(&self, writes: u64) {
        let mut contents = self.contents();
        contents.flush_after = Some(writes);
        contents.flush_if_due();
    }

    pub(crate) fn forget(&self) {
        let mut contents = self.contents();
        contents.flush_after = None;
        for (key, value) in std::mem::take(&mut contents.before) {
            contents.put(key, value);
        }
    }
}

impl Disk for Memory {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.contents().live.get(key).cloned())
    }

    fn write(&self, writes: Writes) -> Result<(), Error> {
        let mut contents = self.contents();
        for (key, value) in writes {
            let before = contents.put(key.clone(), value);
            contents.before.entry(key).or_insert(before);
        }
        contents.flush_after = contents.flush_after.map(|writes| writes - 1);
        contents.flush_if_due();
        Ok(())
    }

    fn flush(&self) -> Result<(), Error> {
        self.contents().before.clear();
        Ok(())
    }

    fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let contents = self.contents();
        Ok(contents.before.get(key).cloned().unwrap_or_else(|| contents.live.get(key).cloned()))
    }

    /// Flushes cost nothing here. They wait a little so that simulated crashes meet such waits.
    fn flush_delay(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn view(&self) -> Box<dyn DiskView> {
        Box::new(MemoryView(self.contents().live.clone()))
    }

    fn size_bytes(&self) -> u64 {
        self.contents().size_bytes
    }

    fn is_in_memory(&self) -> bool {
        true
    }
}

/// The map as of one moment.
struct MemoryView(Arc<BTreeMap<Bytes, Bytes>>);

impl DiskView for MemoryView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.0.get(key).cloned())
    }

    fn walk(&self, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        let _ = directed(self.0.range(bounds), reverse).try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}
