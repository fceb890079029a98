//! Locks a store's directory, syncs the names in it, and deletes its temporary files.

use super::Error;
use super::error::io;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

/// A file that is deleted unless it has been renamed.
pub(crate) struct Temporary(pub PathBuf);

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0); // or the next start does
    }
}

/// Locks a store's directory until dropped. The system releases the lock when the process ends.
pub(super) struct DirectoryLock {
    _file: File,
}

impl DirectoryLock {
    /// Creates the directory, if missing, and locks it.
    pub(crate) fn take(path: &Path) -> Result<Self, Error> {
        let create = || {
            fs::create_dir_all(path)?;
            File::create(path.join("lock"))
        };
        let file = create().map_err(io("open"))?;
        match file.try_lock() {
            Ok(()) => Ok(Self { _file: file }),
            Err(TryLockError::WouldBlock) => Err(Error::Locked { path: path.to_path_buf() }),
            Err(TryLockError::Error(source)) => Err(io("lock")(source)),
        }
    }
}

/// Makes the names in an engine's directory durable, and those that lead to it from the data directory.
pub(super) fn sync_names(directory: &Path) -> std::io::Result<()> {
    directory.ancestors().take(3).filter(|it| it.is_dir()).try_for_each(|it| File::open(it)?.sync_all())
}
