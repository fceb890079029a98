//! The item store of the simulator: the real `store` and `rounds`, above tables in memory that can stall, fill up and fail.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use watertable_core::partition::Visit;

use super::{
    Error, Items, Reclaimed, Trouble,
    batch::{Bounds, directed},
    recent::Runs,
    rounds::{Driver, Rounds, Tables, TablesView, Urgency},
    store::Store,
    watch::Watch,
};

/// What is wrong with the disk below a simulated store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemsFault {
    /// A round that has begun makes no progress.
    Stalled,
    /// Rounds fail for lack of space.
    Full,
    /// Rounds fail with an error of the disk, until the store is opened again.
    Failing,
}

/// An item store without threads. The simulator holds this handle, and gives [`items`](Self::items) to the node.
pub struct SimulatedItems {
    tables: SimulatedTables,
    round_bytes: Option<usize>,
    open: Mutex<OpenStore>,
}

struct OpenStore {
    store: Arc<Store>,
    driver: Driver<SimulatedTables>,
}

impl SimulatedItems {
    /// An empty store. It begins a round by itself once so many bytes have collected; `None`: as many as in a real store.
    pub fn new(round_bytes: Option<usize>) -> Self {
        let tables = SimulatedTables::default();
        let open = Mutex::new(OpenStore::on(&tables, round_bytes));
        Self { tables, round_bytes, open }
    }

    fn open(&self) -> MutexGuard<'_, OpenStore> {
        self.open.lock().expect("a panic ends a simulation")
    }

    /// The store as it was last opened.
    pub fn items(&self) -> Arc<dyn Items> {
        self.open().store.clone()
    }

    /// Does the next step of the store's thread. Returns the pause that the thread makes after it.
    pub fn advance(&self) -> Duration {
        let open = self.open();
        if self.is_stalled() && open.driver.is_in_round() {
            return Duration::ZERO;
        }
        open.driver.advance()
    }

    /// Begins a round after this many more writes (0: now). A real store may begin one at any moment, also between two
    /// writes of one operation.
    pub fn flush_after(&self, writes: u64) {
        self.open().driver.begin_after(writes);
    }

    /// Begins a fault, or ends it with `None`.
    pub fn set_fault(&self, fault: Option<ItemsFault>) {
        self.tables.disk().fault = fault;
    }

    /// Whether a flush would hang now. The store cannot wait, so the simulator must put such a flush off.
    pub fn is_stalled(&self) -> bool {
        self.tables.disk().fault == Some(ItemsFault::Stalled)
    }

    /// Forgets all commits that no round has stored, and opens the store again.
    pub fn crash(&self) {
        self.tables.disk().fault.take_if(|fault| *fault == ItemsFault::Failing);
        let reopened = OpenStore::on(&self.tables, self.round_bytes);
        *self.open() = reopened;
    }
}

impl OpenStore {
    fn on(tables: &SimulatedTables, round_bytes: Option<usize>) -> Self {
        let (rounds, driver) = Rounds::driven(tables.clone(), round_bytes);
        let store = Store::open(Box::new(rounds), None, Watch::default()).expect("memory can be read");
        store.recover(&mut BTreeSet::new()).expect("memory holds only what a store has written");
        Self { store: Arc::new(store), driver }
    }
}

/// What has reached the disk. Clones are the same tables.
#[derive(Clone, Default)]
struct SimulatedTables(Arc<Mutex<SimulatedDisk>>);

#[derive(Default)]
struct SimulatedDisk {
    /// Shared with the open views: a round copies it if there are any.
    contents: Arc<BTreeMap<Bytes, Bytes>>,
    size_bytes: u64,
    fault: Option<ItemsFault>,
}

impl SimulatedTables {
    fn disk(&self) -> MutexGuard<'_, SimulatedDisk> {
        self.0.lock().expect("a panic ends a simulation")
    }
}

impl Tables for SimulatedTables {
    type View = Arc<BTreeMap<Bytes, Bytes>>;

    fn store(&self, round: &Runs, _urgency: &dyn Fn() -> Urgency) -> Result<(), Error> {
        let mut disk = self.disk();
        let failed = |source: io::Error| Err(Error::Io { doing: "write a table", source });
        match disk.fault {
            Some(ItemsFault::Full) => return failed(io::ErrorKind::StorageFull.into()),
            Some(ItemsFault::Failing) => return failed(io::Error::other("the simulated disk fails")),
            Some(ItemsFault::Stalled) | None => {}
        }
        let SimulatedDisk { contents, size_bytes, .. } = &mut *disk;
        let contents = Arc::make_mut(contents);
        round.for_each(|key, value| {
            let size = |value: &Bytes| (key.len() + value.len()) as u64;
            let before = match value {
                Some(value) => contents.insert(key.clone(), value.clone()),
                None => contents.remove(key),
            };
            *size_bytes = *size_bytes + value.map_or(0, size) - before.as_ref().map_or(0, size);
            Ok(())
        })
    }

    fn drop_range(&self, _bounds: Bounds) -> Result<bool, Error> {
        Ok(true)
    }

    fn reclaim(&self, garbage_bytes: u64) -> Result<Reclaimed, Error> {
        Ok(Reclaimed::Done(garbage_bytes))
    }

    fn reserve_bytes(&self, _keys: usize) -> u64 {
        0
    }

    fn trouble(&self) -> Option<Trouble> {
        None
    }

    fn view(&self) -> Self::View {
        self.disk().contents.clone()
    }

    fn size_bytes(&self) -> u64 {
        self.disk().size_bytes
    }
}

impl TablesView for Arc<BTreeMap<Bytes, Bytes>> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(BTreeMap::get(self, key).cloned())
    }

    fn range(&self, above: &Runs, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        let below = directed(BTreeMap::range(self, bounds.clone()), reverse).map(Ok::<_, Infallible>);
        let Ok(()) = above.merge(&bounds, reverse, below, visit);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use watertable_core::{model::id::GroupId, partition::Batch};

    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn commit(store: &SimulatedItems, state: &'static str) {
        let batch =
            Batch { group: GROUP, state: state.into(), writes: vec![("key".into(), Some(state.into()))] };
        store.items().commit(batch).unwrap();
    }

    fn after_crash(store: &SimulatedItems) -> Option<Bytes> {
        store.crash();
        store.items().state(GROUP).unwrap()
    }

    #[test]
    fn a_crash_keeps_the_commits_before_the_last_round_that_has_ended() {
        let store = SimulatedItems::new(None);
        store.flush_after(1);
        commit(&store, "first");
        commit(&store, "second");
        store.advance();
        store.flush_after(0);
        assert_eq!(store.items().get(b"key").unwrap().unwrap(), "second");
        assert_eq!(after_crash(&store).unwrap(), "first");
    }

    #[test]
    fn a_stalled_round_stands_still_and_the_store_falls_behind() {
        let store = SimulatedItems::new(Some(16));
        store.set_fault(Some(ItemsFault::Stalled));
        commit(&store, "the first commit fills a round");
        store.advance();
        let step = store.items().flush_step();
        commit(&store, "the second one has to wait for it");
        store.advance();
        assert!(step.is_some() && store.items().flush_step() == step && store.items().is_behind());
        store.set_fault(None);
        (0..3).for_each(|_| assert_eq!(store.advance(), Duration::ZERO));
        assert!(store.items().flush_step().is_none() && !store.items().is_behind());
    }

    #[test]
    fn a_full_store_says_so_keeps_its_commits_and_tries_again() {
        let store = SimulatedItems::new(None);
        commit(&store, "first");
        store.set_fault(Some(ItemsFault::Full));
        store.items().flush().unwrap_err();
        assert_eq!(store.items().trouble(), Some(Trouble::Full));
        store.advance();
        assert!(store.advance() > Duration::ZERO, "it pauses after a round has failed");
        store.set_fault(None);
        store.advance();
        store.advance();
        assert_eq!(store.items().trouble(), None);
        assert_eq!(after_crash(&store).unwrap(), "first");
    }

    #[test]
    fn a_failing_store_asks_its_node_to_stop() {
        let store = SimulatedItems::new(None);
        commit(&store, "first");
        store.set_fault(Some(ItemsFault::Failing));
        store.items().flush().unwrap_err();
        assert!(matches!(store.items().trouble(), Some(Trouble::Failed(_))));
        assert_eq!(after_crash(&store), None);
    }
}
