//! The log's handle: opening, closing and reading. Submitting is in `submit.rs`.

use std::{
    collections::BTreeMap,
    fmt, io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use watertable_core::model::id::{GroupId, Position};
use watertable_encryption::Encryption;

use super::{
    compact::Compacted,
    error::Error,
    files::{Files, FilesLock},
    group::{Cell, GroupState},
    keeper::{self, Keeper},
    leftovers::Leftovers,
    pages::PAGE_BYTES,
    queue::Queue,
    reader::{self, FrameCache},
    recover,
    repair::Damage,
    run::{Frames, Run},
    segment::{Lane, lane_dir},
    sparse::Survey,
    witness::Witness,
    writer::Writer,
};

/// Called once with the result, outside any lock, by the thread that writes (see [`Writing`]).
pub type Done = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// Monotonic time since any fixed moment.
pub type Clock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Called by the writer after each write and sync of a lane. It must be quick, and not call the log.
pub type Observer = Arc<dyn Fn(&WriteBatch) + Send + Sync>;

/// Writes what waits in the queue.
pub type Work = Box<dyn FnOnce() + Send>;

/// When and on which thread submissions are written.
#[derive(Clone)]
pub enum Writing {
    /// At once, by the log's own writer thread. A second thread prepares segments.
    Threads,
    /// Inside the call that submits.
    Inline,
    /// When the [`Work`] given to this function is run, which must not be inside the call. The function is called on
    /// a submission while no earlier work is outstanding. Simulated disks use it to take time.
    Later(Arc<dyn Fn(Work) + Send + Sync>),
}

/// Settings of a log.
#[derive(Clone)]
pub struct Options {
    /// Size of a segment in bytes, a multiple of 4 KiB. A segment is larger if a huge append or very many groups need it.
    pub segment_bytes: u64,
    /// Limit for all groups' in-memory tails together, bytes. Entries that are not durable yet are kept beyond it.
    pub tail_bytes_max: usize,
    /// Submissions block while this many bytes or more wait to be written. Without threads, they write instead.
    pub queue_bytes_max: usize,
    /// The log creates no file that would leave less than this free on the disk, bytes.
    pub free_bytes_min: u64,
    /// When and on which thread submissions are written.
    pub writing: Writing,
    /// Whether writes are of whole pages. Tests turn this off: old frames then lie right behind new ones far more often.
    pub writes_pages: bool,
    /// How long the bytes of entries that no longer count may stay in a file before they are [due](Log::due_erasures).
    pub erase_delay: Duration,
    /// Whether an entry of a group has to be erased. A segment without any such entry is never ended or copied for that.
    pub holds_data: fn(GroupId, &Bytes) -> bool,
    /// Measures writes and syncs, and the delay of erasing.
    pub clock: Clock,
    /// Called after every write.
    pub observer: Option<Observer>,
    /// How many bytes an entry counts against the limit of a read.
    pub weigher: fn(&[u8]) -> usize,
    /// Encrypts the entries of all new segments, and decrypts those of old ones.
    pub encryption: Option<Encryption>,
    /// Whether a lane whose last segment has a heavily damaged frame is [cut](Log::cut) there, instead of being refused. That discards
    /// writes that were synced, so the log's groups must not go on as members of their former clusters.
    pub cuts_at_damage: bool,
}

impl Default for Options {
    fn default() -> Self {
        let start = now();
        Self {
            segment_bytes: 64 << 20,
            tail_bytes_max: 256 << 20,
            queue_bytes_max: 64 << 20,
            free_bytes_min: 256 << 20,
            writing: Writing::Threads,
            writes_pages: true,
            erase_delay: Duration::from_hours(2),
            holds_data: |_, _| true,
            clock: Arc::new(move || now() - start),
            observer: None,
            weigher: <[u8]>::len,
            encryption: None,
            cuts_at_damage: false,
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the default of `Options::clock`; simulation passes its own")]
fn now() -> Instant {
    Instant::now()
}

/// One write and sync of one lane.
#[derive(Clone, Copy, Debug)]
pub struct WriteBatch {
    /// The lane written.
    pub lane: Lane,
    /// Frames written.
    pub frames: u32,
    /// Bytes written.
    pub bytes: usize,
    /// How long the write took.
    pub write: Duration,
    /// How long the sync took.
    pub sync: Duration,
}

/// How far the writer has come since the log was opened. Submissions are finished in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// How many submissions were accepted.
    pub submitted: u64,
    /// How many of them are durable, or have failed.
    pub written: u64,
}

/// The size of a lane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneStats {
    /// Number of segments.
    pub segments: u64,
    /// Their size on disk, bytes (their capacity).
    pub bytes: u64,
}

/// Statistics of a log: counters since it was opened, and gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Gauges of the plain lane.
    pub plain: LaneStats,
    /// Gauges of the stream lane.
    pub stream: LaneStats,
    /// Gauge: spare segment files.
    pub spares: u64,
    /// Gauge: number of groups.
    pub groups: u64,
    /// Gauge: bytes of all tails.
    pub tail_bytes: u64,
    /// Gauge: bytes waiting to be written.
    pub queue_bytes: u64,
    /// Gauge: whether the disk is full or nearly so, as by [`Log::is_full`].
    pub full: bool,
    /// Writes (one per lane and batch), each with one sync.
    pub batches: u64,
    /// Frames written.
    pub frames: u64,
    /// Bytes written.
    pub bytes: u64,
    /// Duration of their syncs together, nanoseconds.
    pub sync_nanos: u64,
    /// All syncs by the writer, including those for new segments.
    pub syncs: u64,
    /// Segments started, including recycled ones.
    pub rolls: u64,
    /// Segments freed.
    pub freed: u64,
    /// Segments replaced by a smaller copy.
    pub compacted: u64,
}

/// A segment is long left behind once so many others have been begun after it.
const PINNED_AGE_MIN: u64 = 8;

/// Counters behind `Stats`.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub disk_low: AtomicBool,
    pub disk_lower: AtomicBool,
    /// The free space at the last look at the disk, bytes.
    pub free: AtomicU64,
    /// Free space that others need, bytes.
    pub reserved: AtomicU64,
    /// Whether there is little room left in the segments being written.
    pub crammed: AtomicBool,
    pub lanes: [(AtomicU64, AtomicU64); 2],
    /// The sequence number of each lane's last segment. All before it are sealed.
    pub lasts: [AtomicU64; 2],
    /// The sequence number that the next segment gets.
    pub sequence: AtomicU64,
    pub tail_bytes: AtomicUsize,
    pub batches: AtomicU64,
    pub frames: AtomicU64,
    pub bytes: AtomicU64,
    pub sync_nanos: AtomicU64,
    pub syncs: AtomicU64,
    pub rolls: AtomicU64,
    pub freed: AtomicU64,
    pub compacted: AtomicU64,
}

/// State that callers, the writer and the keeper share.
pub(super) struct Shared {
    pub files: Arc<dyn Files>,
    pub dir: PathBuf,
    pub options: Options,
    pub cells: RwLock<BTreeMap<GroupId, Arc<Cell>>>,
    pub queue: Queue,
    pub keeper: Keeper,
    pub cache: FrameCache,
    pub counters: Counters,
    pub survey: Mutex<Survey>,
    /// Copies that wait for the writer to put them in place of their segments.
    pub compacted: Mutex<Vec<Compacted>>,
    pub leftovers: Leftovers,
    pub damage: Damage,
    pub witness: Witness,
    /// See [`Log::cut`].
    pub cut: Option<Error>,
    /// The sequences of segments that wait for the writer to end them early.
    pub ending: Mutex<Vec<u64>>,
}

impl Shared {
    /// The group's cell, if the group is known.
    pub(crate) fn cell(&self, group: GroupId) -> Option<Arc<Cell>> {
        let cells = self.cells.read();
        cells.get(&group).cloned()
    }

    /// The cells of all groups.
    pub(crate) fn all_cells(&self) -> Vec<Arc<Cell>> {
        self.cells.read().values().cloned().collect()
    }

    /// The map of cells, locked for changes. Lock order: group, then this.
    pub(crate) fn cells_mut(&self) -> parking_lot::RwLockWriteGuard<'_, BTreeMap<GroupId, Arc<Cell>>> {
        self.cells.write()
    }

    pub(crate) fn full(&self) -> Error {
        Error::Full { dir: self.dir.clone() }
    }

    /// Accepts appends again if they were refused and there is space.
    pub(crate) fn resume_if_space(&self) {
        if self.queue.is_refused() && self.has_space() {
            self.queue.resume();
        }
    }

    /// Whether there is room for another segment.
    fn has_space(&self) -> bool {
        let needed = self.options.free_bytes_min.saturating_add(self.options.segment_bytes);
        self.keeper.has_spare() || self.files.free_bytes(&self.dir).is_ok_and(|free| free >= needed)
    }
}

/// The log; see its module. Clones are the same log, which closes with the last of them.
#[derive(Clone)]
pub struct Log(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub shared: Arc<Shared>,
    /// The writer, if there is no writer thread.
    pub inline: Option<Mutex<Writer>>,
    /// Whether a [`Work`] is outstanding that will write what waits.
    awaited: AtomicBool,
    threads: Mutex<Vec<JoinHandle<()>>>,
    lock: Mutex<Option<Box<dyn FilesLock>>>,
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("dir", &self.0.shared.dir).finish_non_exhaustive()
    }
}

impl Log {
    /// Opens the log in `dir`, creating it if missing, and recovers its contents. Takes milliseconds on an empty
    /// directory, otherwise the time to read the last segment of each lane.
    pub fn open(files: Arc<dyn Files>, dir: impl Into<PathBuf>, options: Options) -> Result<Self, Error> {
        let dir = dir.into();
        let bytes = options.segment_bytes;
        assert!(
            bytes > 0 && bytes.is_multiple_of(PAGE_BYTES),
            "a segment has whole pages, not {bytes} bytes"
        );
        let locked = prepare_dirs(&*files, &dir)?;
        let keeper = Keeper::open(&*files, &dir, &options)?;
        let mut recovered = recover::recover(&*files, &dir, &options)?;
        let witness = Witness::open(&*files, &dir, &recovered)?;
        let redone = std::mem::take(&mut recovered.redone);
        let cells = recovered.groups.iter().map(|(group, durable)| (*group, durable.cell.clone())).collect();
        let shared = Arc::new(Shared {
            files,
            queue: Queue::new(options.queue_bytes_max),
            keeper,
            cache: FrameCache::default(),
            counters: Counters::default(),
            survey: Mutex::default(),
            compacted: Mutex::default(),
            leftovers: Leftovers::default(),
            damage: Damage::suspecting(&recovered.damaged),
            witness,
            cut: recovered.cut.clone(),
            ending: Mutex::default(),
            cells: RwLock::new(cells),
            dir,
            options,
        });
        let mut writer = Writer::new(shared.clone(), recovered);
        writer.release_dead();
        writer.publish();
        let mut threads = Vec::new();
        let mut inline = None;
        if let Writing::Threads = shared.options.writing {
            let io_error = Error::io("start a thread for", &shared.dir);
            threads = start_threads(&shared, writer).map_err(io_error)?;
        } else {
            inline = Some(Mutex::new(writer));
            while shared.keeper.step(&shared) {}
        }
        let log = Self(Arc::new(Inner {
            shared,
            inline,
            awaited: AtomicBool::new(false),
            threads: Mutex::new(threads),
            lock: Mutex::new(Some(locked)),
        }));
        for (group, action) in redone {
            log.write_again(group, action);
        }
        Ok(log)
    }

    /// All groups, by id.
    pub fn groups(&self) -> Vec<GroupId> {
        let cells = self.0.shared.cells.read();
        cells.keys().copied().collect()
    }

    /// The state of a group as submitted; `None` if the group is unknown.
    pub fn state(&self, group: GroupId) -> Option<GroupState> {
        let cell = self.0.shared.cell(group)?;
        let group = cell.lock();
        (!group.removed).then(|| group.state())
    }

    /// Reads entries of `group` from `from_index` up to, not including, `to_index`: as many as fit into `bytes_max`,
    /// but at least one if there is one. Returns no entries if the group is unknown or the range begins behind its
    /// last entry; `Trimmed` if it begins at or below the floor. May read from disk: see `is_in_tail`.
    pub fn read(
        &self,
        group: GroupId,
        from_index: u64,
        to_index: u64,
        bytes_max: usize,
    ) -> Result<Vec<(Position, Bytes)>, Error> {
        let shared = &self.0.shared;
        reader::read(shared, group, from_index, to_index, bytes_max)
            .inspect_err(|error| shared.damage.note(error))
    }

    /// Like [`read`](Self::read), but if a later entry is damaged, returns some of the entries before it. Fails on damage only if the
    /// first entry cannot be read.
    pub fn read_before_damage(
        &self,
        group: GroupId,
        from_index: u64,
        mut to_index: u64,
        bytes_max: usize,
    ) -> Result<Vec<(Position, Bytes)>, Error> {
        loop {
            let read = self.read(group, from_index, to_index, bytes_max);
            let has_several = to_index.saturating_sub(from_index) > 1;
            if !has_several || !read.as_ref().is_err_and(Error::is_unreadable) {
                return read;
            }
            to_index = from_index.midpoint(to_index);
        }
    }

    /// Whether a read from `index` on needs no disk: the entry is in the tail, or behind the last one.
    pub fn is_in_tail(&self, group: GroupId, index: u64) -> bool {
        self.0.shared.cell(group).is_none_or(|cell| {
            let group = cell.lock();
            index >= group.tail.first().unwrap_or_else(|| group.next_index())
        })
    }

    /// Frees what memory it can of a group that will be idle for long. Its durable entries are then read from the disk.
    pub fn shrink(&self, group: GroupId) {
        let Some(cell) = self.0.shared.cell(group) else { return };
        let mut group = cell.lock();
        self.0.shared.counters.tail_bytes.fetch_sub(group.tail.shrink(), Ordering::Relaxed);
        group.index.shrink();
    }

    /// The term of the entry at `index`, or of the floor itself; `None` behind the last entry; `Trimmed` below the
    /// floor. Never reads the disk.
    pub fn term_of(&self, group: GroupId, index: u64) -> Result<Option<u64>, Error> {
        let Some(cell) = self.0.shared.cell(group) else { return Ok(None) };
        let locked = cell.lock();
        match locked.hard.floor {
            Some(floor) if index < floor.index => Err(Error::Trimmed { group, index, floor }),
            _ => Ok(locked.term_of(index)),
        }
    }

    /// Whether the entry at `index` keeps a segment on the disk that the log has long left behind. If so, returns the last
    /// index of the group in a sealed segment: trimming up to there lets go of all of them. Never reads the disk.
    pub fn pinning(&self, group: GroupId, index: u64) -> Option<u64> {
        let cell = self.0.shared.cell(group)?;
        let locked = cell.lock();
        let next = self.0.shared.counters.sequence.load(Ordering::Relaxed);
        let is_sealed = |run: &&Run| matches!(run.frames, Frames::Sealed(_));
        locked
            .index
            .run_of(index)
            .filter(|run| is_sealed(run) && run.segment.sequence + PINNED_AGE_MIN < next)?;
        locked.index.runs().iter().rfind(is_sealed).map(|run| run.last)
    }

    /// About how many bytes the entries of a group have.
    pub fn estimated_bytes(&self, group: GroupId) -> u64 {
        self.0.shared.cell(group).map_or(0, |cell| cell.lock().estimated_bytes())
    }

    /// The free space at the last [look](Self::look_at_disk), bytes.
    pub fn free_bytes(&self) -> u64 {
        self.0.shared.counters.free.load(Ordering::Relaxed)
    }

    /// The free space below which the log counts as [full](Self::is_full), unless more is [reserved](Self::reserve), bytes.
    pub fn full_below_bytes(&self) -> u64 {
        let options = &self.0.shared.options;
        options.free_bytes_min.saturating_add(2 * options.segment_bytes)
    }

    /// How far the writer has come. This never waits for the disk.
    pub fn progress(&self) -> Progress {
        self.0.shared.queue.progress()
    }

    /// Whether a submission would have to wait for room in the queue.
    pub fn is_busy(&self) -> bool {
        self.0.shared.queue.is_busy()
    }

    /// Whether to refuse new writes: the disk is full, or was nearly full at the last
    /// [look](Self::look_at_disk).
    pub fn is_full(&self) -> bool {
        self.refuses() || self.0.shared.counters.disk_low.load(Ordering::Relaxed)
    }

    /// Whether to refuse even entries that other nodes have accepted. This limit comes a little later than that of
    /// `is_full`: when all disks fill up together, groups can still agree on changes that free space.
    pub fn is_packed(&self) -> bool {
        self.refuses() || self.0.shared.counters.disk_lower.load(Ordering::Relaxed)
    }

    /// Whether not even a few small entries fit, such as those that free space.
    pub fn is_crammed(&self) -> bool {
        let crammed = |crammed: &AtomicBool| crammed.load(Ordering::Relaxed);
        self.refuses() || (self.is_packed() && crammed(&self.0.shared.counters.crammed))
    }

    /// Whether appends are refused: the disk is full.
    fn refuses(&self) -> bool {
        self.0.shared.queue.is_refused()
    }

    /// Sets the free space that others on this disk need. From the next [look](Self::look_at_disk) on, [`is_full`](Self::is_full)
    /// counts it instead of `free_bytes_min` if it is more. Entries that free space are not held up by it.
    pub fn reserve(&self, bytes: u64) {
        self.0.shared.counters.reserved.store(bytes, Ordering::Relaxed);
    }

    /// Measures the disk's free space, and accepts appends again if there is some. Call it a few times a second, so
    /// that writes are refused before appends are: a refused append ends a Raft group, a refused write is tried
    /// again.
    pub fn look_at_disk(&self) {
        let shared = &self.0.shared;
        let (least, segment) = (shared.options.free_bytes_min, shared.options.segment_bytes);
        let reserved = least.max(shared.counters.reserved.load(Ordering::Relaxed));
        let spares = shared.keeper.spares() as u64 * segment; // space that the log already has
        let free = shared.files.free_bytes(&shared.dir).map_or(u64::MAX, |free| free.saturating_add(spares));
        shared.counters.free.store(free, Ordering::Relaxed);
        shared.counters.disk_low.store(free < reserved.saturating_add(2 * segment), Ordering::Relaxed);
        shared
            .counters
            .disk_lower
            .store(free < least.saturating_add(segment + segment / 2), Ordering::Relaxed);
        shared.resume_if_space();
    }

    /// The current statistics.
    pub fn stats(&self) -> Stats {
        let shared = &self.0.shared;
        let counters = &shared.counters;
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let lane = |lane: Lane| {
            let (segments, bytes) = &counters.lanes[lane as usize];
            LaneStats { segments: get(segments), bytes: get(bytes) }
        };
        Stats {
            plain: lane(Lane::Plain),
            stream: lane(Lane::Stream),
            spares: shared.keeper.spares() as u64,
            groups: self.groups().len() as u64,
            tail_bytes: counters.tail_bytes.load(Ordering::Relaxed) as u64,
            queue_bytes: shared.queue.bytes() as u64,
            full: self.is_full(),
            batches: get(&counters.batches),
            frames: get(&counters.frames),
            bytes: get(&counters.bytes),
            sync_nanos: get(&counters.sync_nanos),
            syncs: get(&counters.syncs),
            rolls: get(&counters.rolls),
            freed: get(&counters.freed),
            compacted: get(&counters.compacted),
        }
    }

    /// Writes what waits, stops the threads and unlocks the directory. Closes all clones; dropping the last one does
    /// the same. Recovery does not depend on a clean close.
    pub fn close(self) {
        self.0.close();
    }
}

impl Inner {
    /// Returns once there is room for more.
    pub(crate) fn wait_for_room(&self) {
        match self.shared.options.writing {
            Writing::Threads => self.shared.queue.wait_for_room(),
            Writing::Inline => {}
            Writing::Later(_) if self.shared.queue.is_busy() => self.pump(),
            Writing::Later(_) => {}
        }
    }

    /// Has what was just submitted written: wakes the writer thread, or else writes it or schedules that.
    pub(crate) fn submitted(self: &Arc<Self>) {
        match &self.shared.options.writing {
            Writing::Threads => self.shared.queue.wake(),
            Writing::Inline => self.pump(),
            Writing::Later(_) if self.awaited.swap(true, Ordering::AcqRel) => {}
            Writing::Later(later) => {
                let this = Arc::downgrade(self);
                later(Box::new(move || {
                    if let Some(this) = this.upgrade() {
                        this.awaited.store(false, Ordering::Release);
                        this.write_batch();
                    }
                }));
            }
        }
    }

    /// Without a writer thread: writes what waits, and what callbacks submit meanwhile. Otherwise does nothing.
    pub(crate) fn pump(&self) {
        while self.write_batch() {}
    }

    /// Writes one batch. False if nothing waits, or if there is a writer thread.
    fn write_batch(&self) -> bool {
        let Some(writer) = &self.inline else { return false };
        let mut writer = writer.lock();
        let Some(operations) = self.shared.queue.try_take() else { return false };
        writer.run(operations);
        self.shared.queue.finish();
        let finished = std::mem::take(&mut writer.finished);
        drop(writer);
        for (done, result) in finished {
            done(result);
        }
        while self.shared.keeper.step(&self.shared) {}
        true
    }

    fn close(&self) {
        self.shared.queue.close();
        self.pump();
        for thread in std::mem::take(&mut *self.threads.lock()) {
            // The last handle may be dropped by a callback, on the writer thread itself.
            if thread.thread().id() != thread::current().id() {
                // A panic was reported when it happened.
                let _ = thread.join();
            }
        }
        // Without the lock, the files may be those of another log by now.
        if let Some(_locked) = self.lock.lock().take()
            && let Err(error) = self.shared.witness.store(&self.shared)
        {
            tracing::debug!(%error, "could not record how far the log is synced");
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.close();
    }
}

/// Creates the directories and takes the lock.
fn prepare_dirs(files: &dyn Files, dir: &std::path::Path) -> Result<Box<dyn FilesLock>, Error> {
    let new = files.list(dir).is_err();
    files.create_dir(dir).map_err(Error::io("create", dir))?;
    let locked = files.lock(&dir.join("lock")).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => Error::Locked { dir: dir.into() },
        _ => Error::io("lock", dir)(error),
    })?;
    for lane in Lane::ALL {
        let dir = lane_dir(dir, lane);
        files.create_dir(&dir).map_err(Error::io("create", &dir))?;
    }
    let spare = keeper::spare_dir(dir);
    files.create_dir(&spare).map_err(Error::io("create", &spare))?;
    files.sync_dir(dir).map_err(Error::io("sync", dir))?;
    if let Some(parent) = dir.parent()
        && new
        && !parent.as_os_str().is_empty()
    {
        files.sync_dir(parent).map_err(Error::io("sync", parent))?;
    }
    Ok(locked)
}

fn start_threads(shared: &Arc<Shared>, mut writer: Writer) -> io::Result<Vec<JoinHandle<()>>> {
    let keeping = shared.clone();
    let keeper = thread::Builder::new().name("log-keeper".into()).spawn(move || {
        while keeping.keeper.wait() {
            keeping.keeper.step(&keeping);
        }
    })?;
    let writing = shared.clone();
    let writer = thread::Builder::new().name("log-writer".into()).spawn(move || {
        writing.queue.set_writer();
        let stop = keeper::StopOnDrop(&writing);
        while let Some(operations) = writing.queue.take() {
            writer.run(operations);
            writing.queue.finish();
            for (done, result) in writer.finished.drain(..) {
                done(result);
            }
        }
        drop(stop);
    });
    match writer {
        Ok(writer) => Ok(vec![writer, keeper]),
        Err(error) => {
            shared.keeper.stop();
            Err(error)
        }
    }
}
