//! The interface to the disk: everything the log needs of a file system. `StdFiles` in production, `MemoryFiles` in
//! tests and simulation. Both must pass the same contract (`files_test.rs`).

use std::{fs, io, os::unix::fs::FileExt, path::Path, sync::Arc, thread, time::Duration};

use watertable_platform as platform;

/// A file system. Names become durable with `sync_dir` of their directory, contents with `File::sync_data`. Until
/// then a crash may keep or lose them, in part and in any order.
pub trait Files: Send + Sync + 'static {
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens an existing file for writes that go past the system's cache; `None` if that cannot be done now. They must be of
    /// whole pages, from aligned memory, and still need `File::sync_data`.
    fn open_direct(&self, path: &Path) -> Option<Arc<dyn File>>;
    /// Creates an empty file; fails if the name exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Moves a file atomically, replacing any file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file's name. Open handles remain usable.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// The names in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Creates a directory and its missing parents.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Bytes that may still be written in the file system of `dir`.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;
    /// Takes the lock on `path`, creating the file if needed. Fails with `WouldBlock` if another process, or this
    /// one, has it. The lock is released when dropped or when the process ends, however it ends.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FilesLock>>;
}

/// An open file, shared by any number of threads; every access names its offset.
pub trait File: Send + Sync {
    /// Fills `bytes` from `offset`; `UnexpectedEof` if the file ends before.
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes` at `offset`, growing the file if needed (any gap reads as zeros).
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes contents and length durable.
    fn sync_data(&self) -> io::Result<()>;
    /// The file's length in bytes.
    fn length(&self) -> io::Result<u64>;
    /// Truncates the file, or grows it with zeros.
    fn set_length(&self, length: u64) -> io::Result<()>;
}

/// A held lock; dropping it releases it.
pub trait FilesLock: Send + Sync {}

/// If too many files are open, an operation waits for others to be closed: this many pauses at most.
const PATIENCE: u32 = 100;
const PAUSE: Duration = Duration::from_millis(50);

/// Opens a file. While too many are open, waits for others to be closed, for at most `pauses` pauses.
pub(super) fn patiently<T>(mut pauses: u32, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    loop {
        match open() {
            Err(error) if platform::is_out_of_files(&error) && pauses > 0 => pauses -= 1,
            opened => return opened,
        }
        thread::sleep(PAUSE);
    }
}

/// The operating system's files.
#[derive(Clone, Copy, Debug, Default)]
pub struct StdFiles;

/// A file whose lock this process holds.
struct LockedFile(fs::File);

impl FilesLock for LockedFile {}

impl Drop for LockedFile {
    /// Closing the file would not be enough: a child process that another thread is starting shares the file for a moment.
    fn drop(&mut self) {
        // If this fails, the lock still ends once the file is closed.
        let _ = self.0.unlock();
    }
}

impl Files for StdFiles {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let open = || fs::File::options().read(true).write(true).open(path);
        Ok(Arc::new(patiently(PATIENCE, open)?))
    }

    fn open_direct(&self, path: &Path) -> Option<Arc<dyn File>> {
        Some(Arc::new(platform::open_direct(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let create = || fs::File::options().read(true).write(true).create_new(true).open(path);
        Ok(Arc::new(patiently(PATIENCE, create)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in patiently(PATIENCE, || fs::read_dir(dir))? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        // A failed sync ends the process, so this waits for as long as it takes.
        patiently(u32::MAX, || fs::File::open(dir))?.sync_all()
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        fs2::available_space(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FilesLock>> {
        let file = fs::File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(LockedFile(file))),
            Err(fs::TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }
}

impl File for fs::File {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        Self::sync_data(self)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_ends_although_a_child_process_still_shares_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("lock");
        let file = fs::File::create(&path).unwrap();
        file.try_lock().unwrap();
        let _inherited = file.try_clone().unwrap();
        let lock = LockedFile(file);
        assert!(StdFiles.lock(&path).is_err());
        drop(lock);
        assert!(StdFiles.lock(&path).is_ok());
    }
}
