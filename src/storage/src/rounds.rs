//! Commits collect in memory and go to an engine's tables in *rounds*: for engines that write much at once far faster
//! than little at a time.
//!
//! The partition's log has already made a commit durable, so writing each one to disk again would only cost time. Commits
//! collect in memory (`recent`), and a thread gives them to the engine, one round after another. The engine takes all of
//! a round or none. A crash loses what was in memory: the store is then as of the last round, which is a prefix of the
//! commits, and the log replays the rest.

mod driver;

use std::cell::Cell;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use watertable_core::partition::Visit;

pub(super) use self::driver::Driver;
use super::{
    Error, FileId, Reclaimed, Trouble, VerifiedFile,
    aside::{Reads, aside},
    batch::{Bounds, SCALE, Writes},
    directory::DirectoryLock,
    disk::{Disk, DiskView, Layer, Size, VisitKey, VisitSize, is_empty},
    keys,
    recent::{Recent, Runs},
};

/// This much collects before it is written to tables. As much again may collect meanwhile. Beyond that commits are slowed
/// down, and at twice as much they wait.
const COLLECTED_BYTES: usize = 64 * 1024 * 1024 / SCALE;
/// A commit that takes all the room that is left is delayed for this long, and others in proportion.
const DELAY_MAX: Duration = Duration::from_millis(32_000 / SCALE as u64);
/// Shorter delays are left out.
const DELAY_MIN: Duration = Duration::from_millis(1);
/// A round hurries once no commit has come during this many of its steps.
const QUIET_TIMES: u32 = 4;
/// Small rounds make an engine rewrite its tables again and again.
const FLUSH_DELAY: Duration = Duration::from_secs(30 * 60);
/// Pause before another try after a round has failed.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);

/// How fast a round should be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// Commits come and have room: they should not feel the round.
    Low,
    /// No commits come, or they will soon have to wait.
    High,
    /// The store is being closed: the round must wait for nothing.
    Stopping,
}

/// The tables of an engine.
pub(super) trait Tables: Send + Sync + 'static {
    /// The tables as of one moment.
    type View: TablesView;
    /// Stores a round, whole and durably or not at all; then it is visible. May ask for the `urgency` at any time.
    fn store(&self, round: &Runs, urgency: &dyn Fn() -> Urgency) -> Result<(), Error>;
    /// The number of the step that a round is in, if the engine stores rounds in short steps. Never waits for the disk.
    fn step(&self) -> Option<u64> {
        None
    }
    /// See [`Disk::drop_range`].
    fn drop_range(&self, bounds: Bounds) -> Result<bool, Error>;
    /// See [`Disk::stored_bytes`].
    fn stored_bytes(&self, _bounds: &Bounds) -> Result<u64, Error> {
        Ok(0)
    }
    /// One short step towards returning the space of `garbage_bytes` of deleted items.
    fn reclaim(&self, garbage_bytes: u64) -> Result<Reclaimed, Error>;
    /// See [`Items::purge`](super::Items::purge).
    fn purge(&self, _room_bytes: u64) -> Result<bool, Error> {
        Ok(true)
    }
    /// How much free space a round of so many keys may need, with the work that it causes. Never waits for the disk.
    fn reserve_bytes(&self, keys: usize) -> u64;
    /// What is wrong, apart from what `store` has returned. Never waits for the disk.
    fn trouble(&self) -> Option<Trouble>;
    /// See [`Repair::is_damage_final`](super::Repair::is_damage_final).
    fn is_damage_final(&self) -> bool {
        false
    }
    /// See [`Repair::verify_file`](super::Repair::verify_file).
    fn verify_file(&self, _after: Option<FileId>) -> Result<Option<VerifiedFile>, Error> {
        Ok(None)
    }
    /// The value that is stored at `key` now.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.view().get(key)
    }
    /// A view of everything stored so far.
    fn view(&self) -> Self::View;
    /// Bytes on disk.
    fn size_bytes(&self) -> u64;
}

/// The tables of an engine as of one moment.
pub(super) trait TablesView: Send + Sync {
    /// The value at `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;
    /// Visits a range, merged with the newer values in `above`.
    fn range(&self, above: &Runs, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error>;
    /// The same for [`DiskView::sizes`].
    fn sizes(&self, above: &Runs, bounds: Bounds, visit: &mut VisitSize<'_>) -> Result<(), Error> {
        self.range(above, bounds, false, &mut |key, value| visit(key, Size::of(value)))
    }
    /// See [`DiskView::layers`].
    fn layers(&self) -> Vec<Box<dyn Layer + '_>> {
        Vec::new()
    }
}

/// An open engine. Dropping it stores what is in memory.
pub(super) struct Rounds<T: Tables> {
    shared: Arc<Shared<T>>,
    writer: Writer<T>,
    /// Absent if the tables have no directory.
    lock: Option<Arc<DirectoryLock>>,
}

/// What does the rounds.
enum Writer<T> {
    /// A thread; absent once it was joined.
    Thread(Option<JoinHandle<()>>),
    Driver(Driver<T>),
}

struct Shared<T> {
    tables: T,
    /// [`COLLECTED_BYTES`], except in the simulator.
    round_bytes: usize,
    recent: RwLock<Recent>,
    reads: Reads,
    progress: Mutex<Progress>,
    /// Signals that `progress` has changed.
    changed: Condvar,
}

/// Progress of the rounds. Locked alone or after `recent`, never before it.
#[derive(Default)]
struct Progress {
    /// Rounds requested so far, begun, and ended.
    asked: u64,
    begun: u64,
    ended: u64,
    /// How many have failed.
    failures: u64,
    /// Why the last round failed, if it did.
    failed: Option<Error>,
    /// What that means for the node. It stays when a caller has taken the error.
    trouble: Option<Trouble>,
    /// Whether runs in memory are due to be merged.
    merging: bool,
    stopping: bool,
}

impl<T: Tables> Rounds<T> {
    /// Starts the thread that writes.
    pub(crate) fn new(tables: T, lock: Arc<DirectoryLock>) -> Result<Self, Error> {
        let reads = Reads::new(tables.size_bytes());
        let shared = Shared::new(tables, reads, COLLECTED_BYTES);
        let writing = shared.clone();
        let thread = std::thread::Builder::new().name("items-writer".to_owned());
        let writer = thread.spawn(move || writing.run());
        let writer = writer.map_err(|source| Error::Io { doing: "start its thread", source })?;
        Ok(Self { shared, writer: Writer::Thread(Some(writer)), lock: Some(lock) })
    }

    fn driver(&self) -> Option<&Driver<T>> {
        match &self.writer {
            Writer::Driver(driver) => Some(driver),
            Writer::Thread(_) => None,
        }
    }
}

impl<T: Tables> Disk for Rounds<T> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let recent = self.shared.recent().get(key);
        match recent {
            Some(known) => Ok(known),
            // Not in memory, so in the tables: commits leave memory only when their tables are visible.
            None => self.shared.reads.read(|| self.shared.tables.get(key)),
        }
    }

    fn write(&self, writes: Writes) -> Result<(), Error> {
        let (before, waiting) = {
            let mut recent = self.shared.recent_mut();
            let before = recent.waiting_bytes();
            recent.add(writes);
            (before, recent.waiting_bytes())
        };
        self.driver().inspect(|driver| driver.on_write());
        if waiting < self.shared.round_bytes {
            return Ok(());
        }
        let mut progress = self.shared.progress();
        if progress.asked == progress.begun {
            progress.asked += 1;
            self.shared.changed.notify_all();
        }
        let (begun, delay) = (progress.begun, delay(waiting - before, waiting));
        if delay < DELAY_MIN || self.driver().is_some() {
            return Ok(());
        }
        let wait = |progress: &mut Progress| progress.begun == begun && progress.failed.is_none();
        aside(|| {
            self.shared.changed.wait_while_for(&mut progress, wait, delay);
            if waiting < 2 * COLLECTED_BYTES { Ok(()) } else { progress.outcome() }
        })
    }

    fn write_at_once(&self, writes: Writes) -> Result<(), Error> {
        self.shared.recent_mut().add(writes);
        self.driver().inspect(|driver| driver.on_write());
        Ok(())
    }

    /// With so much collected, a large commit is delayed for about a second.
    fn is_behind(&self) -> bool {
        self.shared.recent().waiting_bytes() >= self.shared.round_bytes * 3 / 2
    }

    fn flush_step(&self) -> Option<u64> {
        self.driver().map_or_else(|| self.shared.tables.step(), Driver::step)
    }

    fn is_in_memory(&self) -> bool {
        self.lock.is_none()
    }

    fn is_cold(&self) -> bool {
        self.shared.reads.is_cold()
    }

    fn drop_range(&self, bounds: Bounds) -> Result<bool, Error> {
        self.shared.tables.drop_range(bounds)
    }

    fn keeps_garbage(&self) -> bool {
        true
    }

    fn stored_bytes(&self, bounds: &Bounds) -> Result<u64, Error> {
        self.shared.tables.stored_bytes(bounds)
    }

    fn reclaim(&self, garbage_bytes: u64) -> Result<Reclaimed, Error> {
        self.shared.tables.reclaim(garbage_bytes)
    }

    fn purge(&self, room_bytes: u64) -> Result<bool, Error> {
        self.shared.tables.purge(room_bytes)
    }

    fn reserve_bytes(&self) -> u64 {
        let keys = self.shared.recent().keys();
        self.shared.tables.reserve_bytes(keys)
    }

    fn verify_file(&self, after: Option<FileId>) -> Result<Option<VerifiedFile>, Error> {
        self.shared.tables.verify_file(after)
    }

    fn is_damage_final(&self) -> bool {
        self.shared.tables.is_damage_final()
    }

    /// The worse of the rounds' trouble and the engine's.
    fn trouble(&self) -> Option<Trouble> {
        let of_rounds = self.shared.progress().trouble.clone();
        of_rounds.max(self.shared.tables.trouble())
    }

    fn flush(&self) -> Result<(), Error> {
        if self.shared.recent().bytes() == 0 {
            return Ok(());
        }
        let mut progress = self.shared.progress();
        // A round that has begun may not hold the newest commit; the next one does.
        let needed = progress.begun + 1;
        progress.asked = progress.asked.max(needed);
        progress.failed = None;
        self.shared.changed.notify_all();
        let failures = progress.failures;
        let wait = |progress: &mut Progress| progress.ended < needed && progress.failures == failures;
        while let Some(driver) = self.driver()
            && wait(&mut progress)
        {
            drop(progress);
            driver.advance();
            progress = self.shared.progress();
        }
        self.shared.changed.wait_while(&mut progress, wait);
        if progress.ended >= needed {
            return Ok(());
        }
        // Only one of the callers gets the round's own error. If the others waited for theirs, they would pile up.
        progress.outcome()?;
        Err(Error::Io { doing: "flush", source: std::io::Error::other("the items could not be written") })
    }

    fn flush_delay(&self) -> Duration {
        FLUSH_DELAY
    }

    fn flushed(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.shared.tables.get(key)
    }

    fn view(&self) -> Box<dyn DiskView> {
        let mut recent = self.shared.recent_mut();
        // In this order and under the lock: otherwise commits that leave memory in between would be in neither.
        let (runs, tables) = (recent.view(), self.shared.tables.view());
        if recent.unmerged().is_some() && !std::mem::replace(&mut self.shared.progress().merging, true) {
            self.shared.changed.notify_all();
        }
        drop(recent);
        Box::new(RoundsView { runs, tables, shared: self.shared.clone(), _lock: self.lock.clone() })
    }

    fn size_bytes(&self) -> u64 {
        self.shared.tables.size_bytes() + self.shared.recent().bytes() as u64
    }
}

impl<T: Tables> Drop for Rounds<T> {
    fn drop(&mut self) {
        self.shared.progress().stopping = true;
        self.shared.changed.notify_all();
        if let Writer::Thread(writer) = &mut self.writer
            && let Some(writer) = writer.take()
            && writer.join().is_err()
        {
            tracing::error!("the thread that writes items panicked: the next start replays the log");
        }
    }
}

/// How long a commit of so many bytes waits at most for a round that is overdue. A round may have to wait for a merge of
/// many seconds. If commits went on at full speed, they would then stand still for all that time, the small with the large.
fn delay(bytes: usize, waiting: usize) -> Duration {
    match (2 * COLLECTED_BYTES).saturating_sub(waiting) {
        0 => Duration::MAX,
        room => DELAY_MAX.mul_f64(bytes as f64 / room as f64),
    }
}

impl Progress {
    fn outcome(&mut self) -> Result<(), Error> {
        self.failed.take().map_or(Ok(()), Err)
    }
}

impl<T: Tables> Shared<T> {
    fn new(tables: T, reads: Reads, round_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            tables,
            round_bytes,
            reads,
            recent: RwLock::default(),
            progress: Mutex::default(),
            changed: Condvar::new(),
        })
    }

    fn recent(&self) -> RwLockReadGuard<'_, Recent> {
        self.recent.read()
    }

    fn recent_mut(&self) -> RwLockWriteGuard<'_, Recent> {
        self.recent.write()
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    fn run(&self) {
        loop {
            let stopping = self.merge_until_asked();
            let is_stored = self.end_round(self.begin_round());
            if stopping {
                return;
            }
            if !is_stored {
                std::thread::sleep(REFUSED_PAUSE);
            }
        }
    }

    /// Merges runs in memory whenever that is due, until a round is asked for. Returns whether that is the last one.
    fn merge_until_asked(&self) -> bool {
        let is_asked = |progress: &Progress| progress.asked > progress.begun || progress.stopping;
        loop {
            let mut progress = self.progress();
            self.changed.wait_while(&mut progress, |progress| !is_asked(progress) && !progress.merging);
            if is_asked(&progress) {
                return progress.stopping;
            }
            progress.merging = false;
            drop(progress);
            self.merge();
        }
    }

    fn merge(&self) {
        let unmerged = self.recent().unmerged();
        if let Some(unmerged) = unmerged {
            let merged = unmerged.merged();
            self.recent_mut().replace(&unmerged, &merged);
        }
    }

    /// `seen`: the bytes that waited when this was last asked, and how many times in a row they were the same.
    fn urgency(&self, seen: &Cell<(usize, u32)>) -> Urgency {
        let (waiting, (before, times)) = (self.recent().waiting_bytes(), seen.get());
        let times = if waiting == before { times.saturating_add(1) } else { 0 };
        seen.set((waiting, times));
        match self.progress().stopping {
            true => Urgency::Stopping,
            false if times < QUIET_TIMES && waiting < self.round_bytes * 3 / 4 => Urgency::Low,
            false => Urgency::High,
        }
    }

    /// Takes what is in memory for a round.
    fn begin_round(&self) -> Runs {
        let runs = {
            let mut recent = self.recent_mut();
            // A round may become a file of its own, so each needs the separator.
            if recent.waiting_bytes() > 0 {
                recent.add(Writes::from([keys::separator_after_items()]));
            }
            let runs = recent.leave();
            let mut progress = self.progress();
            progress.begun += 1;
            progress.asked = progress.asked.max(progress.begun);
            runs
        };
        self.changed.notify_all();
        runs
    }

    /// Stores a round, and tells those who wait for it. Returns whether that worked; if not, another round is asked for.
    fn end_round(&self, runs: Runs) -> bool {
        let written = self.write_out(runs);
        let is_stored = written.is_ok();
        let mut progress = self.progress();
        progress.trouble = written.as_ref().err().and_then(Trouble::of);
        match written {
            Ok(()) => {
                self.reads.measured(self.tables.size_bytes());
                progress.ended = progress.begun;
                progress.failed = None;
            }
            Err(error) => {
                tracing::error!(%error, "could not write items to disk; they stay in memory");
                progress.failed = Some(error);
                progress.failures += 1;
                progress.asked += 1;
            }
        }
        drop(progress);
        self.changed.notify_all();
        is_stored
    }

    fn write_out(&self, runs: Runs) -> Result<(), Error> {
        let seen = Cell::new((0, 0));
        let written = self.tables.store(&runs, &|| self.urgency(&seen));
        let mut recent = self.recent_mut();
        let left = match written {
            Ok(()) => Some(recent.left()),
            Err(_) => {
                recent.stay();
                None
            }
        };
        drop(recent);
        drop((left, runs)); // freeing many commits takes long: not while others wait for the lock
        written
    }
}

/// A consistent view of the store.
struct RoundsView<T: Tables> {
    runs: Runs,
    tables: T::View,
    /// A view may outlive the store it came from, so it keeps the store open and locked.
    shared: Arc<Shared<T>>,
    _lock: Option<Arc<DirectoryLock>>,
}

impl<T: Tables> DiskView for RoundsView<T> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match self.runs.get(key) {
            Some(known) => Ok(known),
            None => self.shared.reads.read(|| self.tables.get(key)),
        }
    }

    fn walk(&self, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        self.shared.reads.read(|| self.tables.range(&self.runs, bounds, reverse, visit))
    }

    fn sizes(&self, bounds: Bounds, visit: &mut VisitSize<'_>) -> Result<(), Error> {
        if is_empty(&bounds) {
            return Ok(());
        }
        self.shared.reads.read(|| self.tables.sizes(&self.runs, bounds, visit))
    }

    fn layers(&self) -> Vec<Box<dyn Layer + '_>> {
        let mut layers = self.tables.layers();
        if !layers.is_empty() {
            layers.push(Box::new(&self.runs));
        }
        layers
    }
}

impl Layer for &Runs {
    fn keys(&self, bounds: Bounds, reverse: bool, visit: &mut VisitKey<'_>) -> Result<(), Error> {
        let nothing_below = std::iter::empty::<Result<(Bytes, Bytes), Error>>();
        self.merge(&bounds, reverse, nothing_below, &mut |key, _| visit(key))
    }
}

#[cfg(test)]
#[path = "rounds_test.rs"]
mod tests;
