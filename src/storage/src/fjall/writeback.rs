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
use lsm_tree::{
    Slice,
    file::{BLOBS_FOLDER, TABLES_FOLDER},
};
use parking_lot::Mutex;

use super::{
    levels::Published,
    relocation::{Relocation, Threshold},
};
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
    /// The directory of the keyspace. Known once the store is open.
    directory: Arc<OnceLock<PathBuf>>,
    levels: Published,
    is_stopping: Arc<AtomicBool>,
    /// That of the next merge.
    threshold: Arc<Mutex<Threshold>>,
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
    /// The same for blobs.
    blobs: Option<(File, u64)>,
}

impl Writeback {
    pub(crate) fn new(levels: Published, free_bytes: FreeBytes) -> Self {
        Self {
            directory: Arc::default(),
            levels,
            is_stopping: Arc::default(),
            threshold: Arc::default(),
            free_bytes,
        }
    }

    /// Begins to sync the tables of the keyspace at `path`.
    pub(crate) fn begin(&self, path: &Path) {
        self.directory.get_or_init(|| path.to_owned());
    }

    /// Ends the pauses and merges for good: the store is being closed.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Whether a table is synced after each step: unless merges are behind.
    pub(crate) fn syncs_steps(&self) -> bool {
        self.levels.get().depth() < BEHIND_DEPTH
    }

    /// fjall does not sync the names of new blob files, so this must be synced before it lists them.
    pub(crate) fn blobs_folder(&self) -> io::Result<File> {
        File::open(self.directory.get().expect("the store is open").join(BLOBS_FOLDER))
    }

    pub(crate) fn set_threshold(&self, threshold: Threshold) {
        *self.threshold.lock() = threshold;
    }

    /// The blobs that a merge would move now.
    pub(crate) fn relocation(&self, threshold: Threshold) -> Option<Relocation> {
        let room_bytes = self.free_bytes.get().saturating_sub(FREE_BYTES_MIN);
        let planned = Relocation::plan(self.levels.get(), threshold, room_bytes);
        planned.inspect_err(|error| tracing::warn!(%error, "old values keep their space for now")).ok()?
    }

    pub(crate) fn steps(&self) -> Steps {
        Steps { writeback: self.clone(), bytes: 0, unchecked_bytes: STEP_BYTES, table: None, blobs: None }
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
        let Some(directory) = self.writeback.directory.get() else { return Ok(()) };
        for (last, folder) in [(&mut self.table, TABLES_FOLDER), (&mut self.blobs, BLOBS_FOLDER)] {
            growing(last, &directory.join(folder)).map_or(Ok(()), File::sync_data)?;
        }
        Ok(())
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
}

/// The file that is being written in a directory, if it has grown since `last`. fjall does not say which that is: when one stops
/// growing, it is the newest. If a round and a merge run at once, that may be the other's, which does no harm.
fn growing<'a>(last: &'a mut Option<(File, u64)>, directory: &Path) -> Option<&'a File> {
    let length = |file: &File| file.metadata().map_or(0, |metadata| metadata.len());
    let before = last.as_ref().map_or(0, |(_, length)| *length);
    let grown = last.take().map(|(file, _)| file).filter(|file| length(file) > before);
    let file = grown.or_else(|| File::open(newest(directory)?).ok())?;
    let length = length(&file);
    let (file, _) = last.insert((file, length));
    (length != before).then_some(file)
}

/// The file with the highest number.
fn newest(directory: &Path) -> Option<PathBuf> {
    let names = fs::read_dir(directory).ok()?.flatten().map(|entry| entry.file_name());
    let number: u64 = names.filter_map(|name| name.to_str()?.parse().ok()).max()?;
    Some(directory.join(number.to_string()))
}

/// A compaction filter is the only code of ours that a merge calls. This one keeps every item.
// fjall asks for this. Its locks hold plain values, which a panic leaves usable.
impl std::panic::RefUnwindSafe for Writeback {}

impl Factory for Writeback {
    fn name(&self) -> &str {
        "writeback"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        let threshold = *self.threshold.lock();
        Box::new(Merge { steps: self.steps(), relocation: self.relocation(threshold), blobs_folder: None })
    }
}

struct Merge {
    steps: Steps,
    relocation: Option<Relocation>,
    /// Open once a blob was moved.
    blobs_folder: Option<File>,
}

impl CompactionFilter for Merge {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        let is_blob = item.is_indirection();
        let is_moved = is_blob && self.relocation.as_ref().map_or(Ok(false), |it| it.includes(item.key()))?;
        if is_moved && self.blobs_folder.is_none() {
            self.blobs_folder = Some(self.steps.writeback.blobs_folder()?);
        }
        // To ask for a blob's value reads it.
        let written = if is_blob && !is_moved { Slice::empty() } else { item.value()? };
        let bytes = item.key().len() + written.len();
        self.steps.check_merge(bytes)?;
        self.steps.add(bytes, &|| true)?;
        Ok(if is_moved { Verdict::ReplaceValue(written) } else { Verdict::Keep })
    }

    /// Only a panic can still give the merge up. The merger catches it, and the node stops as after any failed sync.
    fn finish(self: Box<Self>) {
        self.blobs_folder
            .as_ref()
            .map_or(Ok(()), File::sync_all)
            .expect("the names of blob files are synced");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_follow_a_table_while_it_grows_and_then_the_newest() -> io::Result<()> {
        let keyspace = tempfile::tempdir()?;
        let tables = keyspace.path().join(TABLES_FOLDER);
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
