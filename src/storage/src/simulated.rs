//! The item store of the simulator: the real `store` and `rounds`, above tables in memory that can stall, fill up, fail and rot.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use watertable_core::partition::Visit;

use super::{
    Error, FileId, Items, Reclaimed, Trouble, VerifiedFile,
    batch::{Bounds, directed},
    disk::{Disk, Layer, VisitKey},
    error::Damage,
    keys,
    recent::Runs,
    rounds::{Driver, Rounds, Tables, TablesView, Urgency},
    store::Store,
    successors::Successors,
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
    engines: Engines,
    store: Mutex<Arc<Store>>,
}

/// What had reached the disk of a simulated store at one moment.
pub struct ItemsImage(SimulatedDisk);

/// The engine in use, and its successor during a salvage. Clones share them.
#[derive(Clone)]
struct Engines {
    round_bytes: Option<usize>,
    current: Arc<Mutex<OpenEngine>>,
    successor: Arc<Mutex<Option<OpenEngine>>>,
}

struct OpenEngine {
    tables: SimulatedTables,
    driver: Driver<SimulatedTables>,
}

impl OpenEngine {
    fn on(tables: SimulatedTables, round_bytes: Option<usize>) -> (Self, Box<dyn Disk>) {
        let (rounds, driver) = Rounds::driven(tables.clone(), round_bytes);
        (Self { tables, driver }, Box::new(rounds))
    }
}

impl SimulatedItems {
    /// An empty store. It begins a round by itself once so many bytes have collected; `None`: as many as in a real store.
    pub fn new(round_bytes: Option<usize>) -> Self {
        let (engine, disk) = OpenEngine::on(SimulatedTables::default(), round_bytes);
        let engines =
            Engines { round_bytes, current: Arc::new(Mutex::new(engine)), successor: Arc::default() };
        let store = Mutex::new(engines.open_store(disk));
        Self { engines, store }
    }

    fn engine(&self) -> MutexGuard<'_, OpenEngine> {
        self.engines.current.lock()
    }

    /// The store as it was last opened.
    pub fn items(&self) -> Arc<dyn Items> {
        self.store.lock().clone()
    }

    /// Does the next step of the store's thread. Returns the pause that the thread makes after it.
    pub fn advance(&self) -> Duration {
        let is_stalled = self.is_stalled();
        let engine = self.engine();
        if is_stalled && engine.driver.is_in_round() {
            return Duration::ZERO;
        }
        engine.driver.advance()
    }

    /// Begins a round after this many more writes (0: now). A real store may begin one at any moment, also between two
    /// writes of one operation.
    pub fn flush_after(&self, writes: u64) {
        self.engine().driver.begin_after(writes);
    }

    /// Begins a fault, or ends it with `None`.
    pub fn set_fault(&self, fault: Option<ItemsFault>) {
        *self.engine().tables.fault.lock() = fault;
    }

    /// Whether a flush would hang now. The store cannot wait, so the simulator must put such a flush off.
    pub fn is_stalled(&self) -> bool {
        *self.engine().tables.fault.lock() == Some(ItemsFault::Stalled)
    }

    /// The keys of the items that have reached the disk, in order.
    pub fn stored_keys(&self) -> Vec<Bytes> {
        let contents = self.engine().tables.view().contents;
        contents.keys().filter_map(|key| keys::parse_item(key)).map(Bytes::copy_from_slice).collect()
    }

    /// Makes the items at these keys unreadable, as a bad sector does. That lasts until the store's files are replaced.
    pub fn break_items(&self, item_keys: &[Bytes]) {
        let engine = self.engine();
        Arc::make_mut(&mut engine.tables.disk().broken).extend(item_keys.iter().map(|key| keys::item(key)));
    }

    /// Makes reads of ranges fail at these keys, while reads by key succeed. A damaged block of an LSM tree does that to the items
    /// that other tables keep between its keys. It lasts until the store's files are replaced.
    pub fn shadow_items(&self, item_keys: &[Bytes]) {
        let engine = self.engine();
        Arc::make_mut(&mut engine.tables.disk().shadowed).extend(item_keys.iter().map(|key| keys::item(key)));
    }

    /// Whether the files in use have unreadable items.
    pub fn has_broken_items(&self) -> bool {
        !self.engine().tables.disk().broken.is_empty()
    }

    /// Changes or deletes an item on the disk, and leaves no trace that a read could notice.
    pub fn falsify_item(&self, key: &[u8], value: Option<Bytes>) {
        self.engine().tables.disk().write(&keys::item(key), value.as_ref());
    }

    /// What has reached the disk so far.
    pub fn image(&self) -> ItemsImage {
        ItemsImage(self.engine().tables.disk().clone())
    }

    /// Replaces the disk's contents by an image, and opens the store again.
    pub fn restore(&self, ItemsImage(image): &ItemsImage) {
        *self.engine().tables.disk() = image.clone();
        self.crash();
    }

    /// Forgets all commits that no round has stored, and opens the store again.
    pub fn crash(&self) {
        let tables = self.engine().tables.clone();
        tables.fault.lock().take_if(|fault| *fault == ItemsFault::Failing);
        let (engine, disk) = OpenEngine::on(tables, self.engines.round_bytes);
        *self.engine() = engine;
        *self.engines.successor.lock() = None;
        *self.store.lock() = self.engines.open_store(disk);
    }
}

impl Engines {
    fn open_store(&self, disk: Box<dyn Disk>) -> Arc<Store> {
        let store = Store::open(disk, None, Watch::default()).expect("only items are ever broken");
        let store = store.with_successors(Box::new(self.clone()), false);
        store.recover(&mut BTreeSet::new()).expect("memory holds only what a store has written");
        Arc::new(store)
    }
}

impl Successors for Engines {
    fn create(&self) -> Result<Box<dyn Disk>, Error> {
        let fault = self.current.lock().tables.fault.clone();
        let (engine, disk) =
            OpenEngine::on(SimulatedTables { disk: Arc::default(), fault }, self.round_bytes);
        *self.successor.lock() = Some(engine);
        Ok(disk)
    }

    fn discard(&self) -> Result<(), Error> {
        *self.successor.lock() = None;
        Ok(())
    }

    fn adopt(&self) -> Result<(), Error> {
        *self.current.lock() = self.successor.lock().take().expect("a successor was created");
        Ok(())
    }

    fn delete_replaced(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// What has reached the disk. Clones are the same tables.
#[derive(Clone, Default)]
struct SimulatedTables {
    disk: Arc<Mutex<SimulatedDisk>>,
    /// Shared with the tables of a successor.
    fault: Arc<Mutex<Option<ItemsFault>>>,
}

#[derive(Clone, Default)]
struct SimulatedDisk {
    /// Shared with the open views: a round copies it if there are any.
    contents: Arc<BTreeMap<Bytes, Bytes>>,
    /// The keys at which reads fail.
    broken: Arc<BTreeSet<Bytes>>,
    /// The keys at which only reads of ranges fail.
    shadowed: Arc<BTreeSet<Bytes>>,
    size_bytes: u64,
}

impl SimulatedDisk {
    fn write(&mut self, key: &Bytes, value: Option<&Bytes>) {
        let contents = Arc::make_mut(&mut self.contents);
        let size = |value: &Bytes| (key.len() + value.len()) as u64;
        let before = match value {
            Some(value) => contents.insert(key.clone(), value.clone()),
            None => contents.remove(key),
        };
        self.size_bytes = self.size_bytes + value.map_or(0, size) - before.as_ref().map_or(0, size);
    }
}

/// The tables as of one moment.
struct SimulatedView {
    contents: Arc<BTreeMap<Bytes, Bytes>>,
    broken: Arc<BTreeSet<Bytes>>,
    shadowed: Arc<BTreeSet<Bytes>>,
}

impl SimulatedView {
    fn check(&self, key: &[u8]) -> Result<(), Error> {
        if self.broken.contains(key) { Err(bad_sector()) } else { Ok(()) }
    }

    fn check_in_range(&self, key: &[u8]) -> Result<(), Error> {
        if self.shadowed.contains(key) { Err(bad_sector()) } else { self.check(key) }
    }
}

fn bad_sector() -> Error {
    let source = Damage::File { path: "the simulated table".into(), what: "has a bad sector".to_owned() };
    Error::Corrupt { doing: "read items", source }
}

impl SimulatedTables {
    fn disk(&self) -> MutexGuard<'_, SimulatedDisk> {
        self.disk.lock()
    }
}

impl Tables for SimulatedTables {
    type View = SimulatedView;

    fn store(&self, round: &Runs, _urgency: &dyn Fn() -> Urgency) -> Result<(), Error> {
        let failed = |source: io::Error| Err(Error::Io { doing: "write a table", source });
        match *self.fault.lock() {
            Some(ItemsFault::Full) => return failed(io::ErrorKind::StorageFull.into()),
            Some(ItemsFault::Failing) => return failed(io::Error::other("the simulated disk fails")),
            Some(ItemsFault::Stalled) | None => {}
        }
        let mut disk = self.disk();
        round.for_each(|key, value| {
            disk.write(key, value);
            Ok(())
        })
    }

    fn verify_file(&self, _after: Option<FileId>) -> Result<Option<VerifiedFile>, Error> {
        let view = self.view();
        view.broken.iter().try_for_each(|key| view.check(key)).map(|()| None)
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
        let disk = self.disk();
        SimulatedView {
            contents: disk.contents.clone(),
            broken: disk.broken.clone(),
            shadowed: disk.shadowed.clone(),
        }
    }

    fn size_bytes(&self) -> u64 {
        self.disk().size_bytes
    }
}

impl TablesView for SimulatedView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.check(key)?;
        Ok(self.contents.get(key).cloned())
    }

    fn range(&self, above: &Runs, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        let pairs = directed(self.contents.range(bounds.clone()), reverse);
        let below = pairs.map(|(key, value)| self.check_in_range(key).map(|()| (key, value)));
        above.merge(&bounds, reverse, below, visit)
    }

    fn layers(&self) -> Vec<Box<dyn Layer + '_>> {
        vec![Box::new(self)]
    }
}

impl Layer for &SimulatedView {
    fn keys(&self, bounds: Bounds, reverse: bool, visit: &mut VisitKey<'_>) -> Result<(), Error> {
        for (key, _) in directed(self.contents.range(bounds), reverse) {
            self.check(key)?;
            if visit(key).is_break() {
                break;
            }
        }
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
