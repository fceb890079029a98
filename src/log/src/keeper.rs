//! The keeper prepares segment files before the writer needs them, and takes back those no longer needed. It writes
//! zeros ahead of the write position, makes spares, and recycles. It has its own thread if the log has threads;
//! otherwise it only recycles, inline.
//!
//! A spare is a file of `segment_bytes` in `spare/`, written once in full: overwriting it changes neither its size
//! nor its block map, so syncs are cheap. Its contents do not matter to recovery, but the old frames of a recycled
//! file must be erased in time. A failure of the keeper is no error: without a spare, the writer creates the file itself.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

use super::{
    erase::clear,
    error::Error,
    files::{File, Files},
    handle::{Options, Shared, Writing},
    pages::Pages,
    segment::{Segment, file_name, lane_dir, sequence_of},
};

/// Number of spares kept; further files are removed.
const SPARES_MAX: usize = 2;
/// Zeros are written in steps of this size, each synced.
const FILL_STEP_BYTES: u64 = 4 << 20;
/// The same for a spare. A commit waits for the sync of a step, so they are small; there is no hurry.
const SPARE_STEP_BYTES: u64 = 512 << 10;
/// Zeros are kept this far ahead of the write position.
const FILL_AHEAD_BYTES: u64 = 8 << 20;

/// Freeing much space at once holds up the writer's syncs. So removed files are cut down in steps: of this size, or this
/// part of all that waits, with a pause before each.
const CUT_STEP_BYTES: u64 = 1 << 20;
const CUT_DIVISOR: u64 = 1024;
const CUT_PAUSE: Duration = Duration::from_millis(25);

/// A file that is ready to become a segment.
pub(super) struct Spare {
    pub path: PathBuf,
    /// When its old frames are due to be erased; `None`: it has none that matter.
    pub due: Option<Duration>,
}

impl Spare {
    fn is_due(&self, now: Duration) -> bool {
        self.due.is_some_and(|due| due <= now)
    }
}

#[derive(Default)]
struct Jobs {
    spares: Vec<Spare>,
    /// Segments no longer needed, and when their leftovers are due.
    free: Vec<(Arc<Segment>, Option<Duration>)>,
    /// Segments to write zeros ahead in, by sequence, and up to which offset.
    fill: BTreeMap<u64, (Arc<Segment>, u64)>,
    /// Removed files that still take space, and their lengths.
    removed: Vec<(Arc<dyn File>, u64)>,
    /// Whether to make a spare.
    prepare: bool,
    stop: bool,
}

impl Jobs {
    fn is_idle(&self) -> bool {
        self.free.is_empty() && self.fill.is_empty() && !self.prepare
    }
}

/// See above.
pub(super) struct Keeper {
    jobs: Mutex<Jobs>,
    wake: Condvar,
    /// Number of the next file in `spare/`.
    next: AtomicU64,
}

/// Stops the keeper when the writer thread ends. If the writer panicked, also fails all that waits for it.
pub(super) struct StopOnDrop<'a>(pub &'a Shared);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.keeper.stop();
        if thread::panicking() {
            let source = Arc::new(io::Error::other("the writer panicked"));
            let error = Error::Fatal { doing: "write to", file: self.0.dir.clone(), source };
            for operation in self.0.queue.fail(&error) {
                (operation.done)(Err(error.clone()));
            }
        }
    }
}

/// The directory of files that are not yet, or no longer, segments.
pub(super) fn spare_dir(dir: &Path) -> PathBuf {
    dir.join("spare")
}

/// Whether the disk has so many bytes free, besides those that must stay free.
fn has_room(shared: &Shared, bytes: u64) -> bool {
    let needed = shared.options.free_bytes_min.saturating_add(bytes);
    shared.files.free_bytes(&shared.dir).is_ok_and(|free| free >= needed)
}

impl Keeper {
    /// Finds the spares. Removes files of another size, which a crash has left, and surplus ones. If the disk is
    /// nearly full it removes all: the node must still open its stores and accept requests that free space.
    pub(crate) fn open(files: &dyn Files, dir: &Path, options: &Options) -> Result<Self, Error> {
        let Options { segment_bytes, free_bytes_min, .. } = *options;
        let dir = spare_dir(dir);
        let mut jobs = Jobs::default();
        let mut next = 0;
        let free = files.free_bytes(&dir).map_err(Error::io("measure", &dir))?;
        for name in files.list(&dir).map_err(Error::io("list", &dir))? {
            let path = dir.join(&name);
            next = next.max(sequence_of(&name).map_or(0, |number| number + 1));
            let length =
                files.open(&path).and_then(|file| file.length()).map_err(Error::io("open", &path))?;
            if length == segment_bytes && jobs.spares.len() < SPARES_MAX && free >= free_bytes_min / 2 {
                jobs.spares.push(Spare { path, due: Some(options.erasure_deadline_after_start()) });
            } else {
                files.remove(&path).map_err(Error::io("remove", &path))?;
            }
        }
        Ok(Self { jobs: Mutex::new(jobs), wake: Condvar::new(), next: AtomicU64::new(next) })
    }

    pub(crate) fn spares(&self) -> usize {
        self.jobs.lock().spares.len()
    }

    pub(crate) fn has_spare(&self) -> bool {
        self.spares() > 0
    }

    /// Takes a file ready to become a segment of `segment_bytes`.
    pub(crate) fn take_spare(&self) -> Option<Spare> {
        self.jobs.lock().spares.pop()
    }

    /// When the old frames of a spare are due to be erased next.
    pub(crate) fn next_spare_due(&self) -> Option<Duration> {
        self.jobs.lock().spares.iter().filter_map(|spare| spare.due).min()
    }

    /// Overwrites the spares that are due with zeros.
    pub(crate) fn clear_due_spares(&self, shared: &Shared) -> Result<(), Error> {
        let now = (shared.options.clock)();
        // The writer must not take a spare while it is being overwritten.
        let take_due = || self.jobs.lock().spares.extract_if(.., |spare| spare.is_due(now)).next();
        while let Some(Spare { path, due }) = take_due() {
            let file = shared.files.open(&path);
            let cleared = file.and_then(|file| clear(&*file, 0..shared.options.segment_bytes));
            let cleared = cleared.map_err(Error::io("erase", &path));
            self.jobs.lock().spares.push(Spare { path, due: due.filter(|_| cleared.is_err()) });
            cleared?;
        }
        Ok(())
    }

    /// A path for a new file in `spare/`.
    pub(crate) fn new_path(&self, shared: &Shared) -> PathBuf {
        spare_dir(&shared.dir).join(file_name(self.next.fetch_add(1, Ordering::Relaxed)))
    }

    /// Requests a spare, if there is none.
    pub(crate) fn prepare(&self) {
        let mut jobs = self.jobs.lock();
        jobs.prepare = jobs.spares.is_empty();
        drop(jobs);
        self.wake.notify_one();
    }

    /// Requests zeros ahead of `position` in a segment that was not made from a spare.
    pub(crate) fn fill(&self, segment: &Arc<Segment>, position: u64) {
        let target = segment.capacity.min(position + FILL_AHEAD_BYTES);
        if segment.filled() >= segment.capacity.min(position + FILL_AHEAD_BYTES / 2) {
            return;
        }
        self.jobs.lock().fill.insert(segment.sequence, (segment.clone(), target));
        self.wake.notify_one();
    }

    /// Hands over a segment that is no longer needed. `due`: when its leftovers must be erased.
    pub(crate) fn free(&self, segment: Arc<Segment>, due: Option<Duration>) {
        let mut jobs = self.jobs.lock();
        jobs.fill.remove(&segment.sequence);
        jobs.free.push((segment, due));
        drop(jobs);
        self.wake.notify_one();
    }

    /// Hands over a segment whose file has durably lost its name.
    pub(crate) fn discard(&self, shared: &Shared, segment: Arc<Segment>) {
        if let (Ok(segment), Writing::Threads) = (Arc::try_unwrap(segment), &shared.options.writing) {
            self.jobs.lock().removed.push((segment.file, segment.capacity));
            self.wake.notify_one();
        }
    }

    pub(crate) fn stop(&self) {
        self.jobs.lock().stop = true;
        self.wake.notify_one();
    }

    /// Blocks until there is a job; false when stopped.
    pub(crate) fn wait(&self) -> bool {
        let mut jobs = self.jobs.lock();
        while jobs.is_idle() && !jobs.stop {
            if !jobs.removed.is_empty() {
                self.wake.wait_for(&mut jobs, CUT_PAUSE);
                break;
            }
            self.wake.wait(&mut jobs);
        }
        !jobs.stop
    }

    /// Does one job; false if there was none.
    pub(crate) fn step(&self, shared: &Shared) -> bool {
        let mut jobs = self.jobs.lock();
        if let Some(entry) = jobs.fill.first_entry() {
            let (segment, target) = entry.get().clone();
            if segment.filled() >= target {
                entry.remove();
                return true;
            }
            drop(jobs);
            if let Err(error) = segment.fill(&*shared.files, FILL_STEP_BYTES) {
                tracing::warn!(%error, file = ?segment, "could not preallocate a segment");
                self.jobs.lock().fill.remove(&segment.sequence);
            }
            return true;
        }
        if let Some((segment, due)) = jobs.free.pop() {
            let spares = jobs.spares.len();
            drop(jobs);
            self.take_back(shared, segment, due, spares < SPARES_MAX);
            return true;
        }
        let prepare = std::mem::take(&mut jobs.prepare);
        drop(jobs);
        if prepare {
            self.make_spare(shared);
        }
        prepare || self.cut(shared)
    }

    /// Frees some space of removed files, or all if the disk needs it; false if there are none.
    fn cut(&self, shared: &Shared) -> bool {
        let mut removed = std::mem::take(&mut self.jobs.lock().removed);
        let waiting: u64 = removed.iter().map(|(_, length)| length).sum();
        let Some((file, length)) = removed.pop() else { return false };
        if has_room(shared, waiting + shared.options.segment_bytes) {
            let left = length.saturating_sub(CUT_STEP_BYTES.max(waiting / CUT_DIVISOR));
            if left > 0 && file.set_length(left).is_ok() {
                removed.push((file, left));
            }
            self.jobs.lock().removed.append(&mut removed);
        }
        true
    }

    /// Recycles or removes a segment. If a reader still has it open, it must not be overwritten and is removed.
    fn take_back(&self, shared: &Shared, segment: Arc<Segment>, due: Option<Duration>, wanted: bool) {
        let usual = segment.capacity == shared.options.segment_bytes && segment.is_written_in_full();
        let path = segment.path.clone();
        let result = match Arc::try_unwrap(segment) {
            Ok(_) if usual && wanted => self.recycle(shared, &path, due),
            Ok(segment) if matches!(shared.options.writing, Writing::Threads) => self.remove(shared, segment),
            Ok(_) | Err(_) => shared.files.remove(&path),
        };
        if let Err(error) = result {
            tracing::warn!(%error, file = %path.display(), "could not free a segment, the next start will");
        }
    }

    /// Removes the name of a segment, durably: a crash must not bring it back with a file that is cut down.
    fn remove(&self, shared: &Shared, segment: Segment) -> io::Result<()> {
        shared.files.remove(&segment.path)?;
        shared.files.sync_dir(&lane_dir(&shared.dir, segment.lane))?;
        self.jobs.lock().removed.push((segment.file, segment.capacity));
        Ok(())
    }

    /// The new name must be durable before the contents change. Otherwise a crash could bring back the old name with
    /// contents that do not belong to it.
    fn recycle(&self, shared: &Shared, path: &Path, due: Option<Duration>) -> io::Result<()> {
        let spare = self.new_path(shared);
        shared.files.rename(path, &spare)?;
        let dirs = [&spare_dir(&shared.dir), path.parent().expect("a segment is in a lane's directory")];
        if let Err(error) = dirs.into_iter().try_for_each(|dir| shared.files.sync_dir(dir)) {
            // A file that is no spare would never be erased.
            let _ = shared.files.remove(&spare);
            return Err(error);
        }
        self.jobs.lock().spares.push(Spare { path: spare, due });
        Ok(())
    }

    fn make_spare(&self, shared: &Shared) {
        let bytes = shared.options.segment_bytes;
        if !has_room(shared, bytes) {
            return;
        }
        let path = self.new_path(shared);
        let made = self.fill_spare(shared, &path, bytes);
        match made {
            Ok(true) => self.jobs.lock().spares.push(Spare { path, due: None }),
            // The next start removes the unfinished file.
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(%error, file = %path.display(), "could not prepare a segment");
                // If this fails, the next start removes the file.
                let _ = shared.files.remove(&path);
            }
        }
    }

    /// Writes a spare in steps, so that the writer's syncs never wait for the whole file. False when stopped.
    fn fill_spare(&self, shared: &Shared, path: &Path, bytes: u64) -> io::Result<bool> {
        let file = shared.files.create(path)?;
        let (mut pages, mut filled) = (Pages::open(&*shared.files, &file, path), 0);
        while filled < bytes {
            if self.jobs.lock().stop {
                return Ok(false);
            }
            let to = bytes.min(filled + SPARE_STEP_BYTES);
            pages.zero(filled, to)?;
            file.sync_data()?;
            filled = to;
        }
        shared.files.sync_dir(&spare_dir(&shared.dir))?;
        Ok(true)
    }
}
