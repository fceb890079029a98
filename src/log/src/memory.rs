//! A simulated disk that separates written from durable data, and crashes on request.
//!
//! It guarantees what an honest disk under a journaling file system does, and no more:
//! - Bytes are durable after `sync_data` of their file. Until then a crash keeps or loses each sector of 512 bytes
//!   independently, and the file's length too.
//! - Names are durable after `sync_dir`. Until then a crash keeps a prefix of the changes of names, in order (as a
//!   journal does). Directories are durable at once.
//!
//! Faults: a crash at the n-th sync, a full disk, a failing sync, a flipped bit, bad reads. Pages of zeros take no
//! memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, MutexGuard};

use super::files::{File, Files, FilesLock};

const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;

type Page = Arc<[u8; PAGE_BYTES]>;

/// How much of the unsynced data survives a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// Nothing.
    Nothing,
    /// Everything: the process died, not the machine.
    Everything,
    /// A random part, sector by sector, decided by this seed.
    Torn(u64),
}

/// A simulated disk. Clones are the same disk.
#[derive(Clone, Default)]
pub struct MemoryFiles {
    disk: Arc<Mutex<Disk>>,
    /// Bytes in pages of all files.
    used: Arc<AtomicU64>,
}

impl fmt::Debug for MemoryFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryFiles").field("used", &self.used).finish_non_exhaustive()
    }
}

type Names = BTreeMap<PathBuf, Arc<Mutex<Inode>>>;

#[derive(Default)]
struct Disk {
    names: Names,
    durable: Names,
    /// Changes of names that are not durable yet, in order.
    pending: Vec<Renaming>,
    dirs: BTreeSet<PathBuf>,
    locks: BTreeSet<PathBuf>,
    /// Syncs requested so far.
    syncs: u64,
    crash_at: Option<u64>,
    fail_at: Option<u64>,
    /// If set, some reads fail and others return a flipped bit.
    misreads: Option<Random>,
    misread: u64,
    capacity: Option<u64>,
    crashed: bool,
    /// Counts crashes. Files opened before one are unusable.
    life: u64,
}

/// One change of names: `to` now names this file, `from` no file.
struct Renaming {
    from: Option<PathBuf>,
    to: Option<(PathBuf, Arc<Mutex<Inode>>)>,
}

impl Renaming {
    fn touches(&self, dir: &Path) -> bool {
        let to = self.to.as_ref().map(|(path, _)| path);
        self.from.iter().chain(to).any(|path| path.parent() == Some(dir))
    }

    fn apply(&self, names: &mut Names) {
        if let Some(from) = &self.from {
            names.remove(from);
        }
        if let Some((to, inode)) = &self.to {
            names.insert(to.clone(), inode.clone());
        }
    }
}

/// A file's contents: as written, and as durable.
struct Inode {
    live: Contents,
    durable: Contents,
    dirty: BTreeSet<u64>,
    used: Arc<AtomicU64>,
}

impl Drop for Inode {
    fn drop(&mut self) {
        self.used.fetch_sub(self.live.bytes(), Ordering::Relaxed);
    }
}

/// The files of a disk at one moment, as a snapshot of a volume has them.
pub struct FilesImage(BTreeMap<PathBuf, Contents>);

/// Pages that are not zeros, and a length.
#[derive(Clone, Default)]
struct Contents {
    pages: BTreeMap<u64, Page>,
    length: u64,
}

impl Contents {
    fn bytes(&self) -> u64 {
        self.pages.len() as u64 * PAGE_BYTES as u64
    }

    fn cut(&mut self, length: u64) {
        self.length = length;
        let whole = length / PAGE_BYTES as u64;
        let within = (length % PAGE_BYTES as u64) as usize;
        self.pages.split_off(&(whole + u64::from(within > 0)));
        if let Some(page) = self.pages.get_mut(&whole) {
            Arc::make_mut(page)[within..].fill(0);
        }
    }
}

impl MemoryFiles {
    /// An empty disk without a size limit.
    pub fn new() -> Self {
        Self::default()
    }

    /// Syncs requested so far, of files and directories.
    pub fn syncs(&self) -> u64 {
        self.disk.lock().syncs
    }

    /// Stops the machine at the sync with this number (counted from 0 since the disk was made), before it syncs
    /// anything. Every operation then fails until `crash`.
    pub fn crash_at_sync(&self, sync: u64) {
        self.disk.lock().crash_at = Some(sync);
    }

    /// Makes the sync with this number fail without making anything durable.
    pub fn fail_sync(&self, sync: u64) {
        self.disk.lock().fail_at = Some(sync);
    }

    /// From now on one read in twenty fails, and one in twenty returns a flipped bit, decided by the seed. Ends with
    /// a crash, or when this is called with `None`.
    pub fn misread(&self, seed: Option<u64>) {
        self.disk.lock().misreads = seed.map(Random);
    }

    /// Runs `look` without bad reads, for inspecting a disk from outside the experiment.
    pub fn reading_well<T>(&self, look: impl FnOnce() -> T) -> T {
        let misreads = self.disk.lock().misreads.take();
        let looked = look();
        self.disk.lock().misreads = misreads;
        looked
    }

    /// Number of bad reads since the last call.
    pub fn take_misreads(&self) -> u64 {
        std::mem::take(&mut self.disk.lock().misread)
    }

    /// Whether the machine has stopped.
    pub fn has_crashed(&self) -> bool {
        self.disk.lock().crashed
    }

    /// Limits the bytes of all files together; `None`: no limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.disk.lock().capacity = bytes;
    }

    /// Bytes of all files.
    pub fn used_bytes(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Calls `visit` with the path, the offset and the bytes of each stretch of written pages of every file below `dir`. The pages
    /// between the stretches are zeros. This looks from outside the experiment: it meets no fault, and counts as no read.
    pub fn visit_contents(&self, dir: &Path, mut visit: impl FnMut(&Path, u64, &[u8])) {
        let disk = self.disk.lock();
        let mut stretch = Vec::new();
        for (path, inode) in disk.names.iter().filter(|(path, _)| path.starts_with(dir)) {
            let inode = inode.lock();
            for (number, page) in &inode.live.pages {
                stretch.extend_from_slice(&page[..]);
                if !inode.live.pages.contains_key(&(number + 1)) {
                    let end = (number + 1) * PAGE_BYTES as u64;
                    visit(path, end - stretch.len() as u64, &stretch);
                    stretch.clear();
                }
            }
        }
    }

    /// Crashes and restarts the machine: open files become unusable, locks are released, and `crash` decides which
    /// unsynced data survives.
    pub fn crash(&self, crash: Crash) {
        let mut disk = self.disk.lock();
        let mut random = Random(match crash {
            Crash::Torn(seed) => seed,
            Crash::Nothing | Crash::Everything => 0,
        });
        let kept = match crash {
            Crash::Nothing => 0,
            Crash::Everything => disk.pending.len(),
            Crash::Torn(_) => random.below(disk.pending.len() as u64 + 1) as usize,
        };
        let pending = std::mem::take(&mut disk.pending);
        for renaming in &pending[..kept] {
            renaming.apply(&mut disk.durable);
        }
        disk.names = disk.durable.clone();
        for inode in disk.names.values() {
            inode.lock().crash(crash, &mut random);
        }
        disk.locks.clear();
        disk.crash_at = None;
        disk.fail_at = None;
        disk.misreads = None;
        disk.crashed = false;
        disk.life += 1;
    }

    /// All that was written so far.
    pub fn image(&self) -> FilesImage {
        let disk = self.disk.lock();
        FilesImage(disk.names.iter().map(|(path, inode)| (path.clone(), inode.lock().live.clone())).collect())
    }

    /// Crashes the machine, and replaces all files by those of an image.
    pub fn restore(&self, FilesImage(files): &FilesImage) {
        self.crash(Crash::Everything);
        let inode = |contents: &Contents| {
            self.used.fetch_add(contents.bytes(), Ordering::Relaxed);
            let (live, durable) = (contents.clone(), contents.clone());
            Arc::new(Mutex::new(Inode { live, durable, dirty: BTreeSet::new(), used: self.used.clone() }))
        };
        let mut disk = self.disk.lock();
        disk.names = files.iter().map(|(path, contents)| (path.clone(), inode(contents))).collect();
        disk.durable = disk.names.clone();
    }

    /// Flips a bit of a file, durably, as a decaying disk does.
    pub fn flip(&self, path: &Path, offset: u64) -> io::Result<()> {
        let disk = self.disk.lock();
        let mut inode = disk.names.get(path).ok_or(io::ErrorKind::NotFound)?.lock();
        let (page, at) = (offset / PAGE_BYTES as u64, offset as usize % PAGE_BYTES);
        let inode = &mut *inode;
        for contents in [&mut inode.live, &mut inode.durable] {
            if let Some(page) = contents.pages.get_mut(&page) {
                Arc::make_mut(page)[at] ^= 1;
            }
        }
        Ok(())
    }

    fn disk(&self) -> io::Result<MutexGuard<'_, Disk>> {
        let disk = self.disk.lock();
        if disk.crashed { Err(io::Error::other("the simulated machine has crashed")) } else { Ok(disk) }
    }

    fn handle(&self, inode: Arc<Mutex<Inode>>, life: u64) -> Arc<dyn File> {
        Arc::new(MemoryFile { files: self.clone(), inode, life })
    }
}

impl Disk {
    /// Counts a sync. Fails if a crash or a failure is due at this one.
    fn sync(&mut self) -> io::Result<()> {
        let sync = self.syncs;
        self.syncs += 1;
        if self.crash_at == Some(sync) {
            self.crashed = true;
            return Err(io::Error::other("the simulated machine crashes"));
        }
        if self.fail_at == Some(sync) {
            return Err(io::Error::other("the simulated disk fails to sync"));
        }
        Ok(())
    }

    /// Makes this read a bad one, if it is due.
    fn spoil(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        let Some(random) = &mut self.misreads else { return Ok(()) };
        match random.below(20) {
            0 => {
                self.misread += 1;
                return Err(io::Error::other("the simulated disk fails to read"));
            }
            1 if !bytes.is_empty() => {
                self.misread += 1;
                let bit = random.below(8 * bytes.len() as u64);
                bytes[(bit / 8) as usize] ^= 1 << (bit % 8);
            }
            _ => {}
        }
        Ok(())
    }

    fn rename(&mut self, renaming: Renaming) {
        renaming.apply(&mut self.names);
        self.pending.push(renaming);
    }
}

impl Files for MemoryFiles {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let disk = self.disk()?;
        let inode = disk.names.get(path).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(self.handle(inode, disk.life))
    }

    fn open_direct(&self, path: &Path) -> Option<Arc<dyn File>> {
        self.open(path).ok()
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut disk = self.disk()?;
        if disk.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if !path.parent().is_some_and(|dir| disk.dirs.contains(dir)) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let used = self.used.clone();
        let (live, durable, dirty) = (Contents::default(), Contents::default(), BTreeSet::new());
        let inode = Arc::new(Mutex::new(Inode { live, durable, dirty, used }));
        disk.rename(Renaming { from: None, to: Some((path.into(), inode.clone())) });
        Ok(self.handle(inode, disk.life))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.disk()?;
        let inode = disk.names.get(from).cloned().ok_or(io::ErrorKind::NotFound)?;
        disk.rename(Renaming { from: Some(from.into()), to: Some((to.into(), inode)) });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk()?;
        if !disk.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        disk.rename(Renaming { from: Some(path.into()), to: None });
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let disk = self.disk()?;
        if !disk.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let dirs = disk.dirs.iter();
        let inside = disk.names.keys().chain(dirs).filter(|path| path.parent() == Some(dir));
        let mut names: Vec<_> =
            inside.filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned())).collect();
        names.sort_unstable();
        Ok(names)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.disk()?;
        disk.dirs.extend(dir.ancestors().map(PathBuf::from));
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.disk()?;
        disk.sync()?;
        let count = disk.pending.iter().rposition(|renaming| renaming.touches(dir)).map_or(0, |at| at + 1);
        let kept = disk.pending.split_off(count);
        for renaming in std::mem::replace(&mut disk.pending, kept) {
            renaming.apply(&mut disk.durable);
        }
        Ok(())
    }

    fn free_bytes(&self, _dir: &Path) -> io::Result<u64> {
        let disk = self.disk()?;
        Ok(disk.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used_bytes())))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FilesLock>> {
        let mut disk = self.disk()?;
        if !disk.locks.insert(path.into()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(MemoryLock { files: self.clone(), path: path.into(), life: disk.life }))
    }
}

struct MemoryLock {
    files: MemoryFiles,
    path: PathBuf,
    life: u64,
}

impl FilesLock for MemoryLock {}

impl Drop for MemoryLock {
    fn drop(&mut self) {
        let mut disk = self.files.disk.lock();
        // After a crash the lock may have another owner.
        if disk.life == self.life {
            disk.locks.remove(&self.path);
        }
    }
}

struct MemoryFile {
    files: MemoryFiles,
    inode: Arc<Mutex<Inode>>,
    life: u64,
}

impl MemoryFile {
    fn disk(&self) -> io::Result<MutexGuard<'_, Disk>> {
        let disk = self.files.disk()?;
        if disk.life == self.life { Ok(disk) } else { Err(io::Error::other("opened before a crash")) }
    }
}

impl File for MemoryFile {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let mut disk = self.disk()?;
        self.inode.lock().live.read(offset, bytes)?;
        disk.spoil(bytes)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let disk = self.disk()?;
        let room = disk.capacity.unwrap_or(u64::MAX);
        self.inode.lock().write(offset, bytes, room)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk()?.sync()?;
        self.inode.lock().sync();
        Ok(())
    }

    fn length(&self) -> io::Result<u64> {
        let _disk = self.disk()?;
        Ok(self.inode.lock().live.length)
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        let _disk = self.disk()?;
        let mut inode = self.inode.lock();
        let before = inode.live.bytes();
        if length < inode.live.length {
            let from = length / PAGE_BYTES as u64;
            let cut: Vec<_> = inode.live.pages.range(from..).map(|(page, _)| *page).collect();
            inode.dirty.extend(cut);
            inode.live.cut(length);
        }
        inode.live.length = length;
        inode.used.fetch_sub(before - inode.live.bytes(), Ordering::Relaxed);
        Ok(())
    }
}

impl Contents {
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        if offset + bytes.len() as u64 > self.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        for (page, within, range) in pieces(offset, bytes.len()) {
            let length = range.len();
            match self.pages.get(&page) {
                Some(page) => bytes[range].copy_from_slice(&page[within..within + length]),
                None => bytes[range].fill(0),
            }
        }
        Ok(())
    }
}

/// Splits `length` bytes from `offset` on by page: the page, the place in it, the range of the bytes.
fn pieces(offset: u64, length: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == length {
            return None;
        }
        let at = offset + done as u64;
        let within = (at % PAGE_BYTES as u64) as usize;
        let from = done;
        done = length.min(from + PAGE_BYTES - within);
        Some((at / PAGE_BYTES as u64, within, from..done))
    })
}

impl Inode {
    /// Writes page by page, until there is no room: a failed write may be done in part.
    fn write(&mut self, offset: u64, bytes: &[u8], room: u64) -> io::Result<()> {
        for (number, within, range) in pieces(offset, bytes.len()) {
            let piece = &bytes[range];
            let known = self.live.pages.contains_key(&number);
            let end = number * PAGE_BYTES as u64 + (within + piece.len()) as u64;
            if known || piece.iter().any(|byte| *byte != 0) {
                if !known {
                    let used = self.used.fetch_add(PAGE_BYTES as u64, Ordering::Relaxed);
                    if used + PAGE_BYTES as u64 > room {
                        self.used.fetch_sub(PAGE_BYTES as u64, Ordering::Relaxed);
                        return Err(io::ErrorKind::StorageFull.into());
                    }
                }
                let page = self.live.pages.entry(number).or_insert_with(|| Arc::new([0; PAGE_BYTES]));
                Arc::make_mut(page)[within..within + piece.len()].copy_from_slice(piece);
                self.dirty.insert(number);
            }
            self.live.length = self.live.length.max(end);
        }
        Ok(())
    }

    fn sync(&mut self) {
        for page in std::mem::take(&mut self.dirty) {
            match self.live.pages.get(&page) {
                Some(contents) => self.durable.pages.insert(page, contents.clone()),
                None => self.durable.pages.remove(&page),
            };
        }
        self.durable.length = self.live.length;
    }

    /// Keeps what `crash` lets survive, as both written and durable.
    fn crash(&mut self, crash: Crash, random: &mut Random) {
        let before = self.live.bytes();
        match crash {
            Crash::Everything => {}
            Crash::Nothing => self.live = self.durable.clone(),
            Crash::Torn(_) => self.tear(random),
        }
        self.dirty.clear();
        self.durable = self.live.clone();
        self.used.fetch_add(self.live.bytes(), Ordering::Relaxed);
        self.used.fetch_sub(before, Ordering::Relaxed);
    }

    fn tear(&mut self, random: &mut Random) {
        let mut torn = self.durable.clone();
        if random.below(2) == 0 {
            torn.length = self.live.length;
        }
        for number in &self.dirty {
            let mut page = torn.pages.get(number).map_or([0; PAGE_BYTES], |page| **page);
            let live = self.live.pages.get(number).map_or([0; PAGE_BYTES], |page| **page);
            for sector in 0..PAGE_BYTES / SECTOR_BYTES {
                let range = sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES;
                if random.below(2) == 0 {
                    page[range.clone()].copy_from_slice(&live[range]);
                }
            }
            torn.pages.insert(*number, Arc::new(page));
        }
        let length = torn.length;
        torn.cut(length);
        self.live = torn;
    }
}

/// The generator splitmix64: the seed decides everything.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) % bound
    }
}
