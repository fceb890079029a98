//! The free space of the disk that holds a store.

use std::{
    panic::RefUnwindSafe,
    path::{Path, PathBuf},
    sync::Arc,
};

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
