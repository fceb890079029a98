//! An engine whose files can be replaced while it is in use.
//!
//! While a *successor* is being filled, every write goes to both engines. Whoever fills an engine with values that were read
//! earlier must not undo a newer write. So it first has the written keys *noted*, and then leaves those keys alone.
//!
//! A complete successor can serve reads before it replaces the engine (`stitched`). A view then needs both engines as of the same
//! moment. So each write reaches both engines under one lock, which views take, too.

use std::{
    collections::BTreeSet,
    ops::RangeBounds,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use watertable_core::partition::Visit;

use super::{
    Error,
    aside::aside,
    batch::{Bounds, Writes},
    disk::{Disk, DiskView, Layer, VisitSize},
    holes::Holes,
    stitched::{StitchedView, unless_damaged},
};

/// Noting ends once the noted keys have more bytes.
const NOTED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How often, and after which pause, a moment without a write is looked for.
const PAUSE_TRIES: u32 = 50;
const PAUSE_RETRY: Duration = Duration::from_millis(1);

/// The engine in use, and its successor if one is being filled.
pub(super) struct Replaceable {
    current: RwLock<Arc<dyn Disk>>,
    /// Held shared by every change of the engine, and exclusively while writes are paused. Locked before `current`.
    gate: RwLock<Gate>,
    /// Whether the gate has a successor, for those who must not wait for the gate.
    has_successor: AtomicBool,
    /// Present while the successor serves reads. Nothing waits for the disk under this lock. Locked after `gate`, and before `current`.
    stitching: Mutex<Option<Stitching>>,
    /// Whether `stitching` is present, so that an intact store never takes that lock.
    is_stitched: AtomicBool,
}

/// A successor that serves the reads outside of its holes.
#[derive(Clone)]
struct Stitching {
    successor: Successor,
    /// Ranges of stored keys.
    holes: Arc<Holes>,
}

#[derive(Default)]
struct Gate {
    successor: Option<Successor>,
    noted: Mutex<Option<Noted>>,
}

#[derive(Clone)]
struct Successor {
    disk: Arc<dyn Disk>,
    /// Whether a write or a flush has failed there, or a read has met damage. It must then neither serve reads, nor replace the engine in use.
    has_failed: Arc<AtomicBool>,
}

impl Successor {
    fn is_sound(&self) -> bool {
        !self.has_failed.load(Ordering::Acquire)
    }
}

/// The keys within some bounds that were written.
struct Noted {
    bounds: Bounds,
    keys: BTreeSet<Bytes>,
    bytes: usize,
}

impl Gate {
    fn noted(&self) -> MutexGuard<'_, Option<Noted>> {
        self.noted.lock()
    }

    fn note(&self, writes: &Writes) {
        let mut noting = self.noted();
        let Some(noted) = &mut *noting else { return };
        for key in writes.keys().filter(|key| noted.bounds.contains(*key)) {
            noted.bytes += key.len();
            noted.keys.insert(key.clone());
        }
        noting.take_if(|noted| noted.bytes > NOTED_BYTES_MAX);
    }

    /// Does the same to the successor as was done to the engine in use.
    fn mirror(&self, change: impl FnOnce(&dyn Disk) -> Result<(), Error>) {
        if let Some(successor) = &self.successor
            && let Err(error) = change(&*successor.disk)
        {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "could not write to the item store's new files"
            );
            successor.has_failed.store(true, Ordering::Release);
        }
    }
}

impl Replaceable {
    pub(crate) fn new(disk: Box<dyn Disk>) -> Self {
        Self {
            current: RwLock::new(disk.into()),
            gate: RwLock::default(),
            has_successor: AtomicBool::new(false),
            stitching: Mutex::default(),
            is_stitched: AtomicBool::new(false),
        }
    }

    /// Locks the stitching, unless there is none.
    fn stitching(&self) -> Option<MutexGuard<'_, Option<Stitching>>> {
        let lock = || self.stitching.lock();
        self.is_stitched.load(Ordering::Acquire).then(lock)
    }

    fn set_stitching(&self, stitching: Option<Stitching>) {
        let mut slot = self.stitching.lock();
        self.is_stitched.store(stitching.is_some(), Ordering::Release);
        *slot = stitching;
    }

    /// The engine in use. Changes must go through the other methods.
    pub(crate) fn current(&self) -> Arc<dyn Disk> {
        self.current.read().clone()
    }

    fn enter(&self) -> RwLockReadGuard<'_, Gate> {
        let wait = || self.gate.read();
        self.gate.try_read().unwrap_or_else(|| aside(wait))
    }

    /// See [`Disk::write`].
    pub(crate) fn write(&self, writes: Writes) -> Result<(), Error> {
        let gate = self.enter();
        gate.note(&writes);
        // An empty write still lets each engine see how much has collected, and slow the caller down.
        let writes = self.write_if_stitched(&gate, writes)?;
        gate.mirror(|successor| successor.write(writes.clone()));
        self.current().write(writes)
    }

    /// If the successor serves reads, stores the writes so that no view sees them in only one engine. Returns the writes that are
    /// still to be stored.
    fn write_if_stitched(&self, gate: &Gate, writes: Writes) -> Result<Writes, Error> {
        let Some(_locked) = self.stitching() else { return Ok(writes) };
        gate.mirror(|successor| successor.write_at_once(writes.clone()));
        self.current().write_at_once(writes)?;
        Ok(Writes::new())
    }

    /// See [`Disk::write_at_once`].
    pub(crate) fn write_at_once(&self, writes: Writes) -> Result<(), Error> {
        let gate = self.enter();
        gate.note(&writes);
        let writes = self.write_if_stitched(&gate, writes)?;
        gate.mirror(|successor| successor.write_at_once(writes.clone()));
        self.current().write_at_once(writes)
    }

    /// See [`Disk::flush`].
    pub(crate) fn flush(&self) -> Result<(), Error> {
        let gate = self.enter();
        gate.mirror(|successor| successor.flush());
        self.current().flush()
    }

    /// See [`Disk::flushed`]. The successor may have flushed less than the engine in use.
    pub(crate) fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        if self.has_successor.load(Ordering::Acquire) { Ok(None) } else { self.current().flushed(key) }
    }

    /// See [`Disk::drop_range`]. The successor would keep the dropped keys.
    pub(crate) fn drop_range(&self, bounds: Bounds) -> Result<bool, Error> {
        let gate = self.enter();
        if gate.successor.is_some() { Ok(false) } else { self.current().drop_range(bounds) }
    }

    /// A view of the engine in use alone. See [`Disk::view`].
    pub(crate) fn view(&self) -> Box<dyn DiskView> {
        EngineView::of(self.current())
    }

    /// A view for readers of items. It includes the successor, if that serves reads.
    pub(crate) fn stitched_view(&self) -> Box<dyn DiskView> {
        let Some(locked) = self.stitching() else { return self.view() };
        let Some(Stitching { successor, holes }) = serving(&locked) else { return self.view() };
        Box::new(StitchedView {
            copy: EngineView::of(successor.disk),
            damaged: self.view(),
            holes,
            has_copy_failed: successor.has_failed,
        })
    }

    /// The live value at a stored key, as [`stitched_view`](Self::stitched_view) would read it.
    pub(crate) fn stitched_get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let stitching = self.stitching().and_then(|locked| serving(&locked));
        if let Some(Stitching { successor, holes }) = stitching
            && !holes.contains(key)
            && let Some(read) = unless_damaged(successor.disk.get(key), &successor.has_failed)
        {
            return read;
        }
        self.current().get(key)
    }

    /// Whether the successor should serve reads, but has failed.
    pub(crate) fn has_stitching_failed(&self) -> bool {
        self.stitching().is_some_and(|locked| serving(&locked).is_none())
    }

    /// Pauses all writes until the result is dropped. `None`: writes or flushes were under way all the time. To wait in line for
    /// the gate would hold up all commits behind a long flush.
    pub(crate) fn pause(&self) -> Option<Paused<'_>> {
        for _ in 0..PAUSE_TRIES {
            if let Some(gate) = self.gate.try_write() {
                return Some(Paused { engines: self, gate });
            }
            std::thread::sleep(PAUSE_RETRY);
        }
        None
    }

    /// The same, but waits for as long as it takes.
    pub(crate) fn pause_at_last(&self) -> Paused<'_> {
        Paused { engines: self, gate: self.gate.write() }
    }
}

/// The stitching, unless its successor has failed.
fn serving(stitching: &Option<Stitching>) -> Option<Stitching> {
    stitching.clone().filter(|stitching| stitching.successor.is_sound())
}

/// The engines while nothing writes.
pub(super) struct Paused<'a> {
    engines: &'a Replaceable,
    gate: RwLockWriteGuard<'a, Gate>,
}

impl Paused<'_> {
    /// Sets the successor, or removes it.
    pub(crate) fn set_successor(&mut self, disk: Option<Arc<dyn Disk>>) {
        self.engines.set_stitching(None);
        self.engines.has_successor.store(disk.is_some(), Ordering::Release);
        self.gate.successor = disk.map(|disk| Successor { disk, has_failed: Arc::default() });
    }

    /// Whether the successor has got every write and every flush, and no read has met damage there.
    pub(crate) fn is_successor_sound(&self) -> bool {
        self.gate.successor.as_ref().is_some_and(Successor::is_sound)
    }

    /// Lets the successor serve the reads outside of some ranges of stored keys. It must have all items there.
    pub(crate) fn stitch(&mut self, holes: Holes) {
        let successor = self.gate.successor.clone().expect("only a successor is stitched to the engine");
        self.engines.set_stitching(Some(Stitching { successor, holes: holes.into() }));
    }

    /// Begins to note the keys within some bounds that are written. Forgets what was noted before.
    pub(crate) fn begin_noting(&mut self, bounds: Bounds) {
        *self.gate.noted() = Some(Noted { bounds, keys: BTreeSet::new(), bytes: 0 });
    }

    /// Ends the noting, and returns the writes without those to noted keys. `None`: there were too many keys to note.
    pub(crate) fn without_noted(&mut self, mut writes: Writes) -> Option<Writes> {
        let noted = self.gate.noted().take()?;
        writes.retain(|key, _| !noted.keys.contains(key));
        Some(writes)
    }

    /// Writes to both engines.
    pub(crate) fn write(&mut self, writes: Writes) -> Result<(), Error> {
        self.gate.mirror(|successor| successor.write_at_once(writes.clone()));
        self.engines.current().write_at_once(writes)
    }

    /// Puts the successor in use. Returns the engine that it replaces.
    pub(crate) fn replace(&mut self) -> Arc<dyn Disk> {
        let successor = self.gate.successor.take().expect("only a successor replaces the engine");
        self.engines.set_stitching(None);
        let mut current = self.engines.current.write();
        let replaced = std::mem::replace(&mut *current, successor.disk);
        self.engines.has_successor.store(false, Ordering::Release);
        replaced
    }
}

/// A view that counts as a user of its engine, so that the files of a replaced engine stay until the view is closed.
struct EngineView {
    view: Box<dyn DiskView>,
    _disk: Arc<dyn Disk>,
}

impl EngineView {
    fn of(disk: Arc<dyn Disk>) -> Box<dyn DiskView> {
        Box::new(Self { view: disk.view(), _disk: disk })
    }
}

impl DiskView for EngineView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.view.get(key)
    }

    fn walk(&self, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        self.view.walk(bounds, reverse, visit)
    }

    fn sizes(&self, bounds: Bounds, visit: &mut VisitSize<'_>) -> Result<(), Error> {
        self.view.sizes(bounds, visit)
    }

    fn layers(&self) -> Vec<Box<dyn Layer + '_>> {
        self.view.layers()
    }
}
