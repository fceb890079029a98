//! Remembers that an engine has found its files damaged, also across restarts: reads may not meet the damage again for long.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Error;

/// Looks at the results of an engine's calls. The default is for a store without a directory.
#[derive(Clone, Default)]
pub(super) struct Watch(Arc<State>);

#[derive(Default)]
struct State {
    is_damaged: AtomicBool,
    marker: Option<PathBuf>,
}

impl Watch {
    /// The file `marker` exists once damage was found.
    pub(super) fn with_marker(marker: PathBuf) -> Self {
        Self(Arc::new(State { is_damaged: AtomicBool::new(marker.exists()), marker: Some(marker) }))
    }

    pub(super) fn over<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Corrupt { .. }) = &result {
            self.record();
        }
        result
    }

    pub(super) fn record(&self) {
        if !self.0.is_damaged.swap(true, Ordering::Relaxed)
            && let Some(marker) = &self.0.marker
            && let Err(error) = create_marker(marker)
        {
            tracing::warn!(%error, "the next start will not know that the item store is damaged");
        }
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.0.is_damaged.load(Ordering::Relaxed)
    }
}

/// Creates an empty file, durably.
pub(super) fn create_marker(path: &Path) -> io::Result<()> {
    File::create(path)?.sync_all()?;
    File::open(path.with_file_name("."))?.sync_all()
}
