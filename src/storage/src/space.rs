//! The free space of the disk that holds a store.

use std::{
    io,
    panic::RefUnwindSafe,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::Error;

/// Errors: the files that a purge would write do not fit.
pub(super) fn ensure_purge_fits(needed_bytes: u64, room_bytes: u64) -> Result<(), Error> {
    if needed_bytes <= room_bytes {
        return Ok(());
    }
    let missing_mib = (needed_bytes - room_bytes).div_ceil(1 << 20);
    let why = format!("the disk needs {missing_mib} MiB more free space");
    Err(Error::Io { doing: "purge its files", source: io::Error::new(io::ErrorKind::StorageFull, why) })
}

/// Measures free space. Tests bring their own. Cheap to clone.
#[derive(Clone)]
pub(super) struct FreeBytes(pub Arc<dyn Fn() -> u64 + Send + Sync + RefUnwindSafe>);

impl FreeBytes {
    /// Of the file system that holds `path`. If it cannot be measured, writes are tried.
    pub(crate) fn of(path: &Path) -> Self {
        let path = PathBuf::from(path);
        Self(Arc::new(move || fs2::available_space(&path).unwrap_or(u64::MAX)))
    }

    pub(crate) fn get(&self) -> u64 {
        (self.0)()
    }
}
