//! Remembers that an engine has found its files damaged, also across restarts: reads may not meet the damage again for long.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::Error;

/// How many keys of failed reads are remembered.
const FAILED_KEYS_MAX: usize = 1024;

/// Looks at the results of an engine's calls. The default is for a store without a directory.
#[derive(Clone, Default)]
pub(super) struct Watch {
    state: Arc<State>,
    /// If present, only errors count that occur before the files are replaced again.
    replacements: Option<u64>,
}

#[derive(Default)]
struct State {
    is_damaged: AtomicBool,
    marker: Option<PathBuf>,
    /// How often the files were replaced.
    replacements: AtomicU64,
    /// The item keys at which reads have failed.
    failed_keys: Mutex<BTreeSet<Bytes>>,
}

impl Watch {
    /// The file `marker` exists once damage was found.
    pub(super) fn with_marker(marker: PathBuf) -> Self {
        let state =
            State { is_damaged: AtomicBool::new(marker.exists()), marker: Some(marker), ..State::default() };
        Self { state: Arc::new(state), replacements: None }
    }

    /// A watch for a view, which keeps reading the present files after they are replaced.
    pub(super) fn of_present_files(&self) -> Self {
        Self {
            state: self.state.clone(),
            replacements: Some(self.state.replacements.load(Ordering::Acquire)),
        }
    }

    pub(super) fn over<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        self.over_read(None, result)
    }

    /// The same for a read of items, which began at `key` if that is known.
    pub(super) fn over_read<T>(&self, key: Option<&[u8]>, result: Result<T, Error>) -> Result<T, Error> {
        let Err(error @ Error::Corrupt { .. }) = &result else { return result };
        if self.is_outdated() {
            return result;
        }
        if !self.is_damaged() {
            tracing::error!(error = error as &dyn std::error::Error, "the item store is damaged");
        }
        let mut failed_keys = self.failed_keys();
        if failed_keys.len() < FAILED_KEYS_MAX {
            failed_keys.extend(key.map(Bytes::copy_from_slice));
        }
        drop(failed_keys);
        self.record();
        result
    }

    fn is_outdated(&self) -> bool {
        self.replacements.is_some_and(|own| own != self.state.replacements.load(Ordering::Acquire))
    }

    pub(super) fn record(&self) {
        if !self.is_outdated()
            && !self.state.is_damaged.swap(true, Ordering::Relaxed)
            && let Some(marker) = &self.state.marker
            && let Err(error) = create_marker(marker)
        {
            tracing::warn!(%error, "the next start will not know that the item store is damaged");
        }
    }

    /// Forgets the damage, because the files were replaced.
    pub(super) fn on_replaced(&self) {
        self.state.replacements.fetch_add(1, Ordering::AcqRel);
        self.failed_keys().clear();
        if let Some(marker) = &self.state.marker {
            // A marker that stays only causes another salvage after the next start.
            let _ = std::fs::remove_file(marker);
        }
        self.state.is_damaged.store(false, Ordering::Relaxed);
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.state.is_damaged.load(Ordering::Relaxed)
    }

    pub(super) fn failed_keys(&self) -> MutexGuard<'_, BTreeSet<Bytes>> {
        self.state.failed_keys.lock()
    }
}

/// Creates an empty file, durably.
pub(super) fn create_marker(path: &Path) -> io::Result<()> {
    File::create(path)?.sync_all()?;
    File::open(path.with_file_name("."))?.sync_all()
}
