//! Writes fjall's new tables to the disk in small steps.
//!
//! fjall syncs a table when it is complete. The disk then gets tens of megabytes at once, and the next sync of the log waits
//! behind all of them. So the thread that writes a table also syncs it after each step, and then pauses, to leave disk and
//! core to the commits. As merges fall behind, first the pauses end and then the syncs: commits would soon have to wait.
//!
//! A merge is also given up here: when the store closes, and before it takes the last free space of the disk.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ::fjall::compaction::filter::{
    CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict,
};

use super::levels::Published;
use crate::{batch::SCALE, space::FreeBytes};

/// A table is synced whenever this much has been added to it.
const STEP_BYTES: usize = 1024 * 1024 / SCALE;
/// If there is time, after this part of that, and with a pause: about 20 MiB a second.
const SLOW_STEP_BYTES: usize = STEP_BYTES / 4;
const PAUSE: Duration = Duration::from_micros(10_000 / SCALE as u64);
/// There is time while so few tables are unmerged: far fewer than those at which rounds wait.
const UNMERGED_TABLES_FEW: usize = 6;
/// Merges count as behind at this depth of the tables.
const BEHIND_DEPTH: usize = 12;

/// A merge leaves this much of the disk free, for rounds and for the log.
pub(crate) const FREE_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// Makes the [`Steps`] of a store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Writeback {
    /// The directory of the tables. Known once the store is open.
    directory: Arc<OnceLock<PathBuf>>,
    levels: Published,
    is_stopping: Arc<AtomicBool>,
    free_bytes: FreeBytes,
}

/// The steps of one round or merge.
pub(crate) struct Steps {
    writeback: Writeback,
    bytes: usize,
    /// What a merge has read since it last checked whether it may go on.
    unchecked_bytes: usize,
    /// The table that is being written, and its length at the last step.
    table: Option<(File, u64)>,
}

impl Writeback {
    pub(crate) fn new(levels: Published, free_bytes: FreeBytes) -> Self {
        Self { directory: Arc::default(), levels, is_stopping: Arc::default(), free_bytes }
    }

    /// Begins to sync the tables of the keyspace at `path`.
    pub(crate) fn begin(&self, path: &Path) {
        self.directory.get_or_init(|| path.join(lsm_tree::file::TABLES_FOLDER));
    }

    /// Ends the pauses and merges for good: the store is being closed.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Whether a table is synced after each step: unless merges are behind.
    pub(crate) fn syncs_steps(&self) -> bool {
        self.levels.get().depth() < BEHIND_DEPTH
    }

    pub(crate) fn steps(&self) -> Steps {
        Steps { writeback: self.clone(), bytes: 0, unchecked_bytes: STEP_BYTES, table: None }
    }
}

impl Steps {
    /// Counts bytes that go into a table, and syncs it if a step is complete. `has_time` is asked before a pause. Errors: the
    /// sync failed.
    pub(crate) fn add(&mut self, bytes: usize, has_time: &dyn Fn() -> bool) -> io::Result<()> {
        let before = self.bytes;
        self.bytes += bytes;
        if before / SLOW_STEP_BYTES == self.bytes / SLOW_STEP_BYTES {
            return Ok(());
        }
        let Writeback { levels, is_stopping, .. } = &self.writeback;
        let unmerged = levels.get().unmerged;
        let is_slow = unmerged <= UNMERGED_TABLES_FEW && !is_stopping.load(Ordering::Relaxed) && has_time();
        if is_slow {
            std::thread::sleep(PAUSE);
        } else if self.bytes < STEP_BYTES {
            return Ok(());
        }
        self.bytes = 0;
        if !self.writeback.syncs_steps() {
            return Ok(());
        }
        self.growing().map_or(Ok(()), File::sync_data)
    }

    /// Fails if a merge, which has read so many more bytes, must be given up.
    fn check_merge(&mut self, bytes: usize) -> io::Result<()> {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes < STEP_BYTES {
            return Ok(());
        }
        self.unchecked_bytes = 0;
        if self.writeback.is_stopping.load(Ordering::Relaxed) {
            return Err(io::Error::other("the store is being closed"));
        }
        if self.writeback.free_bytes.get() < FREE_BYTES_MIN {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// The table that is being written. fjall does not say which that is: when one stops growing, it is the newest. If a
    /// round and a merge run at once, that may be the other's, which does no harm.
    fn growing(&mut self) -> Option<&File> {
        let length = |file: &File| file.metadata().map_or(0, |metadata| metadata.len());
        let grown = self.table.take().filter(|(file, before)| length(file) > *before).map(|(file, _)| file);
        let file = grown.or_else(|| File::open(newest(self.writeback.directory.get()?)?).ok())?;
        let length = length(&file);
        Some(&self.table.insert((file, length)).0)
    }
}

/// The table with the highest number.
fn newest(directory: &Path) -> Option<PathBuf> {
    let names = fs::read_dir(directory).ok()?.flatten().map(|entry| entry.file_name());
    let number: u64 = names.filter_map(|name| name.to_str()?.parse().ok()).max()?;
    Some(directory.join(number.to_string()))
}

/// A compaction filter is the only code of ours that a merge calls. This one keeps every item.
impl Factory for Writeback {
    fn name(&self) -> &str {
        "writeback"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.steps())
    }
}

impl CompactionFilter for Steps {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        let bytes = item.key().len() + item.value()?.len();
        self.check_merge(bytes)?;
        self.add(bytes, &|| true)?;
        Ok(Verdict::Keep)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_follow_a_table_while_it_grows_and_then_the_newest() -> io::Result<()> {
        let keyspace = tempfile::tempdir()?;
        let tables = keyspace.path().join(lsm_tree::file::TABLES_FOLDER);
        fs::create_dir(&tables)?;
        let writeback = Writeback::new(Published::default(), FreeBytes::of(keyspace.path()));
        writeback.begin(keyspace.path());
        let mut steps = writeback.steps();
        // Tables are told apart by their lengths.
        let mut synced = |lengths: &[(&str, usize)], bytes| {
            lengths.iter().try_for_each(|(name, length)| fs::write(tables.join(name), vec![0; *length]))?;
            steps.add(bytes, &|| false)?;
            io::Result::Ok(steps.table.as_ref().map(|(_, length)| *length))
        };
        assert_eq!(synced(&[("8", 80), ("9", 90)], STEP_BYTES - 1)?, None, "the step is not complete");
        assert_eq!(synced(&[], 1)?, Some(90));
        assert_eq!(synced(&[("9", 91), ("10", 100)], STEP_BYTES)?, Some(91));
        assert_eq!(synced(&[], STEP_BYTES)?, Some(100));
        Ok(())
    }
}
