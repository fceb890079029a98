//! Merges fjall's tables, on a thread of its own.
//!
//! fjall has workers for that. But one failed merge ends them for good, and keeps its files until the next start. And they
//! merge only as new tables come, so a quiet store would never return the space of removed items.
//!
//! A failed merge changes nothing. Its files are deleted, and if it lacked room, it is tried again when there is more.

mod purge;

use std::{
    fs, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};

use ::fjall::{AbstractTree, Keyspace};
use lsm_tree::{
    SeqNo,
    compaction::{CompactionStrategy, Leveled, PullDown},
    file::{BLOBS_FOLDER, CURRENT_VERSION_FILE, TABLES_FOLDER},
};
use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};

use self::purge::Purge;
use super::{
    blobs, failed, files,
    levels::Published,
    relocation::{ROOM_FACTOR, Relocation, Threshold},
    store_of,
    writeback::{FREE_BYTES_MIN, Writeback},
};
use crate::{Error, Reclaimed, Trouble, batch::SCALE, space::FreeBytes};

/// Tables not yet merged into the tree's levels. Every read looks into all of them, so beyond this number the next
/// round waits for merging.
const UNMERGED_TABLES_MAX: usize = 12;
/// The same limit while all tables are merged to collect blobs, which takes long in a large store. Writes continue for
/// about 4 GiB during such a merge, and then wait for it.
const COLLECTING_TABLES_MAX: usize = 64;
/// Target size of a table.
const TABLE_BYTES: u64 = 32 * 1024 * 1024 / SCALE as u64;
/// About how much of a level one merge rewrites at most: a level is ten times as large as the one above it.
const LEVEL_PART_BYTES: u64 = 12 * TABLE_BYTES;
/// fjall's number of the level at the bottom, where deleted keys end.
const LAST_LEVEL: u8 = 6;
/// To reclaim a byte, up to so many are rewritten in each level.
pub(super) const REWRITTEN_MAX: u64 = 32;
/// Pause before a merge that has failed is considered again.
const RETRY_PAUSE: Duration = Duration::from_millis(1000 / SCALE as u64);

/// Every version of a key but the newest may go: views hold whole tables (`levels`), not fjall's snapshots.
const ALL_VERSIONS: SeqNo = SeqNo::MAX;

/// Chooses the ordinary merges.
pub(crate) fn strategy() -> Arc<Leveled> {
    Arc::new(Leveled::default().with_table_target_size(TABLE_BYTES))
}

/// The thread. Dropping it gives up the merge that is under way.
pub(crate) struct Merger {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    keyspace: Keyspace,
    levels: Published,
    writeback: Writeback,
    free_bytes: FreeBytes,
    /// Held shared while tables are written, and exclusively while the files of a failed change are deleted.
    changing: RwLock<()>,
    state: Mutex<State>,
    /// Signals that `state` has changed.
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// Whether the tables have changed since the last search for a merge.
    is_due: bool,
    /// Bytes of garbage that are to be reclaimed, and those that have been.
    asked: Option<u64>,
    reclaimed: Option<u64>,
    /// The free space that the next ordinary merge waits for, and the next one that reclaims.
    merge_needs: u64,
    reclaim_needs: u64,
    /// The garbage when reclaiming last lacked room. With more, it may need less.
    starved_garbage: u64,
    /// The bytes of blobs that no table pointed to after the last merge.
    blob_garbage: u64,
    is_collecting: bool,
    /// The unmerged tables that have piled up during the last collection. Rounds do not wait for all of them to be merged.
    backlog: usize,
    /// The free space that the next collection of blobs waits for.
    collect_needs: u64,
    purge: Purge,
    /// How much of the disk the next merge of a purge may take.
    purge_room_bytes: u64,
    trouble: Option<Trouble>,
    stopping: bool,
}

/// A failed change, and the size of the files that it had written.
type Failure = (Error, u64);

impl Merger {
    pub(crate) fn start(
        keyspace: Keyspace,
        levels: Published,
        writeback: Writeback,
        free_bytes: FreeBytes,
    ) -> ::fjall::Result<Self> {
        let (changing, changed) = Default::default();
        let state = Mutex::new(State { is_due: true, ..State::default() });
        let shared = Arc::new(Shared { keyspace, levels, writeback, free_bytes, changing, state, changed });
        if blobs::skip_used_numbers(&shared.keyspace)? {
            shared.sweep()?;
        }
        let merging = shared.clone();
        let thread = std::thread::Builder::new().name("items-merger".to_owned()).spawn(move || {
            if catch_unwind(AssertUnwindSafe(|| merging.run())).is_err() {
                merging.state().trouble = Some(Trouble::Failed("item store: a merge panicked".to_owned()));
            }
        })?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Changes the tables by `work`, and publishes them. If it fails, its files are deleted.
    pub(crate) fn change(
        &self,
        doing: &'static str,
        work: impl FnOnce() -> Result<(), ::fjall::Error>,
    ) -> Result<(), Error> {
        self.shared.change(doing, work).map_err(|(error, _)| error)?;
        self.shared.state().is_due = true;
        self.shared.changed.notify_all();
        Ok(())
    }

    /// Has the newest tables merged into the levels below, as far down as this much garbage is worth.
    ///
    /// Nothing is merged until the garbage reaches 12 MiB, or 1/32 of the tables' size if that is less.
    pub(crate) fn reclaim(&self, garbage_bytes: u64) -> Reclaimed {
        let (levels, free_bytes) = (self.shared.levels.get(), self.shared.free_bytes.get());
        let mut state = self.shared.state();
        if let Some(bytes) = state.reclaimed.take() {
            return Reclaimed::Done(bytes);
        }
        if state.trouble > Some(Trouble::Full) {
            return Reclaimed::Later;
        }
        if state.asked.is_none() {
            let is_starved = garbage_bytes == state.starved_garbage && free_bytes < state.reclaim_needs;
            if is_starved
                || levels.table_bytes().min(LEVEL_PART_BYTES) > garbage_bytes.saturating_mul(REWRITTEN_MAX)
            {
                return Reclaimed::Later;
            }
            state.asked = Some(garbage_bytes);
            self.shared.changed.notify_all();
        }
        Reclaimed::Partly
    }

    /// About how much the next ordinary merge may write: the unmerged tables, and a part of a level.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        let levels = self.shared.levels.get();
        let unmerged = levels.sizes.iter().filter(|(level, _)| *level == 0);
        let merged = levels.sizes.iter().filter(|(level, _)| *level > 0);
        let [unmerged, merged]: [u64; 2] =
            [unmerged.map(|(_, bytes)| bytes).sum(), merged.map(|(_, bytes)| bytes).sum()];
        unmerged + merged.min(LEVEL_PART_BYTES)
    }

    /// Whether ordinary merges wait for a collection of blobs.
    pub(crate) fn is_collecting(&self) -> bool {
        self.shared.state().is_collecting
    }

    /// With more unmerged tables than this, a round waits.
    pub(crate) fn unmerged_max(&self) -> usize {
        let state = self.shared.state();
        if state.is_collecting { COLLECTING_TABLES_MAX } else { UNMERGED_TABLES_MAX + state.backlog }
    }

    /// Why ordinary merges fail.
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        self.shared.state().trouble.clone()
    }
}

impl Drop for Merger {
    fn drop(&mut self) {
        self.shared.state().stopping = true;
        self.shared.writeback.stop();
        self.shared.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join(); // it catches its panics
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn run(&self) {
        loop {
            let is_idle = |state: &mut State| !state.is_due && state.asked.is_none() && !state.stopping;
            let mut state = self.state();
            self.changed.wait_while(&mut state, is_idle);
            if state.stopping || state.trouble > Some(Trouble::Full) {
                return;
            }
            state.is_due = false;
            let (asked, needs) = (state.asked, state.merge_needs);
            drop(state);
            let is_well = match asked {
                Some(garbage_bytes) => self.reclaim(garbage_bytes),
                None => (needs == 0 || self.free_bytes.get() >= needs) && self.merge(),
            };
            if is_well {
                self.collect_blobs();
                self.advance_purge();
            } else {
                let mut state = self.state();
                state.is_due = true;
                self.changed.wait_while_for(&mut state, |state| !state.stopping, RETRY_PAUSE);
            }
        }
    }

    /// Does an ordinary merge, if one is due. Returns whether nothing has failed.
    fn merge(&self) -> bool {
        let before = self.levels.get().version;
        let merged = self.compact(strategy());
        let mut state = self.state();
        let Err((error, written_bytes)) = merged else {
            let levels = self.levels.get();
            state.is_due |= levels.version != before;
            state.backlog = state.backlog.min(levels.unmerged.saturating_sub(UNMERGED_TABLES_MAX));
            state.merge_needs = 0;
            state.trouble.take_if(|trouble| *trouble == Trouble::Full);
            return true;
        };
        if !state.stopping {
            tracing::warn!(error = &error as &dyn std::error::Error, "a merge of items has failed");
            state.merge_needs = needs(written_bytes);
            state.trouble = state.trouble.take().max(Trouble::of(&error));
        }
        false
    }

    /// Merges each level into the next, from the top. Returns whether nothing has failed.
    ///
    /// Stops before a merge that would rewrite both more than 384 MiB and more than 32 times the garbage.
    fn reclaim(&self, garbage_bytes: u64) -> bool {
        let (mut upper, mut merged) = (0, Ok(()));
        while upper < LAST_LEVEL && merged.is_ok() {
            let mut sizes = self.levels.get().sizes.clone().into_iter().filter(|(level, _)| *level >= upper);
            let Some((from, from_bytes)) = sizes.next().filter(|(level, _)| *level < LAST_LEVEL) else {
                break;
            };
            let (to, to_bytes) = match sizes.next().unwrap_or((LAST_LEVEL, 0)) {
                // The newest tables first lose their own garbage, which needs little room.
                (to, bytes) if from == 0 && to > 1 && bytes > LEVEL_PART_BYTES => (to - 1, 0),
                next => next,
            };
            if from_bytes + to_bytes > garbage_bytes.saturating_mul(REWRITTEN_MAX).max(LEVEL_PART_BYTES) {
                break; // what is left down there is little: most has gone with whole tables
            }
            (upper, merged) = (to, self.compact(Arc::new(PullDown(from, to))));
        }
        let merged = merged.and_then(|()| self.reclaim_blobs(garbage_bytes));
        let mut state = self.state();
        (state.asked, state.is_due, state.merge_needs) = (None, true, 0);
        state.collect_needs = 0; // the tables may be smaller now
        let Err((error, written_bytes)) = merged else {
            state.reclaimed = Some(garbage_bytes);
            return true;
        };
        if !state.stopping {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "removed items keep their space for now"
            );
            (state.starved_garbage, state.reclaim_needs) = (garbage_bytes, needs(written_bytes));
            // Writes need not wait for this merge to find room.
            state.trouble = state.trouble.take().max(Trouble::of(&error).filter(|it| *it != Trouble::Full));
        }
        false
    }

    /// Moves live values out of the blob files that they share with removed ones, until that has freed as much as was removed.
    ///
    /// Takes the files that are at least 1/8 garbage. Does nothing if the tables are 32 times as large as the space to be
    /// freed, because it has to rewrite all tables.
    fn reclaim_blobs(&self, mut garbage_bytes: u64) -> Result<(), Failure> {
        loop {
            let wanted_bytes = garbage_bytes.min(self.state().blob_garbage);
            if self.levels.get().table_bytes() >= wanted_bytes.saturating_mul(REWRITTEN_MAX) {
                return Ok(());
            }
            if !self.has_blob_files_at(Threshold::Eighth)? {
                return Ok(());
            }
            garbage_bytes = garbage_bytes.saturating_sub(self.empty_blob_files(Threshold::Eighth)?);
        }
    }

    /// Whether any blob file has reached a threshold.
    fn has_blob_files_at(&self, threshold: Threshold) -> Result<bool, Failure> {
        let with_room = Relocation::plan(self.levels.get(), threshold, u64::MAX);
        Ok(with_room.map_err(|error| (failed("count blobs")(error.into()), 0))?.is_some())
    }

    /// Empties as many of those files as one merge may, and at least one. Returns the garbage that they had.
    fn empty_blob_files(&self, threshold: Threshold) -> Result<u64, Failure> {
        let Some(mut emptied) = self.writeback.relocation(threshold).map(Relocation::into_files) else {
            return Err(lacks_room(ROOM_FACTOR * blobs::FILE_BYTES));
        };
        self.merge_all(threshold)?;
        for file in self.levels.get().blob_files() {
            emptied.remove(&file.id());
        }
        if emptied.is_empty() {
            return Err(lacks_room(ROOM_FACTOR * blobs::FILE_BYTES)); // the room has gone since the plan
        }
        Ok(emptied.values().sum())
    }

    /// Merges all tables at once if much of the store may be garbage in blob files. Keys are hashed, so many tables point into each
    /// file, and ordinary merges may not reach them all for long.
    fn collect_blobs(&self) {
        let State { blob_garbage: before, collect_needs, .. } = *self.state();
        if self.free_bytes.get() < collect_needs || !self.is_worth_collecting(before) {
            return;
        }
        let merged = self.merge_all(Threshold::Half);
        let mut state = self.state();
        state.is_due |= state.blob_garbage != before;
        state.collect_needs = 0;
        if let Err((error, written_bytes)) = merged
            && !state.stopping
        {
            tracing::warn!(error = &error as &dyn std::error::Error, "old values keep their space for now");
            state.collect_needs = needs(written_bytes);
            state.trouble = state.trouble.take().max(Trouble::of(&error).filter(|it| *it != Trouble::Full));
        }
    }

    /// Whether unmerged levels may hide much garbage in blob files, or half of the store is known to be such garbage.
    fn is_worth_collecting(&self, garbage_bytes: u64) -> bool {
        let levels = self.levels.get();
        // The ordinary merges report a table that cannot be read.
        levels.may_hide_blob_garbage().unwrap_or(false)
            || (garbage_bytes > levels.size_bytes() / 2
                && self.writeback.relocation(Threshold::Half).is_some())
    }

    fn merge_all(&self, threshold: Threshold) -> Result<(), Failure> {
        // It writes all tables anew. To find out by trying would take the room of the log.
        let table_bytes = self.levels.get().table_bytes();
        if self.free_bytes.get() < needs(table_bytes) {
            return Err(lacks_room(table_bytes));
        }
        self.state().is_collecting = true;
        self.writeback.set_threshold(threshold);
        let merge = || Ok(self.keyspace.tree.major_compact(TABLE_BYTES, ALL_VERSIONS)?);
        let merged = self.change("collect blobs", merge).and_then(|()| self.drop_dead_blobs());
        self.writeback.set_threshold(Threshold::default());
        let mut state = self.state();
        state.is_collecting = false;
        state.backlog = self.levels.get().unmerged.min(COLLECTING_TABLES_MAX);
        merged
    }

    fn compact(&self, strategy: Arc<dyn CompactionStrategy>) -> Result<(), Failure> {
        self.change("merge tables", || Ok(self.keyspace.tree.compact(strategy, ALL_VERSIONS)?))?;
        self.drop_dead_blobs()
    }

    /// fjall deletes a blob file only in the merge after the one that has removed the last pointer into it. So this merges a
    /// level that is empty.
    fn drop_dead_blobs(&self) -> Result<(), Failure> {
        let count = || {
            self.levels.get().blob_garbage_bytes().map_err(|error| (failed("count blobs")(error.into()), 0))
        };
        if count()? != self.state().blob_garbage {
            let sizes = self.levels.get().sizes.clone();
            let level =
                (1..LAST_LEVEL).find(|level| sizes.iter().all(|(filled, _)| filled != level)).unwrap_or(1);
            let nothing = Arc::new(PullDown(level, level));
            self.change("delete blobs", || Ok(self.keyspace.tree.compact(nothing, ALL_VERSIONS)?))?;
            self.state().blob_garbage = count()?;
        }
        Ok(())
    }

    fn change(
        &self,
        doing: &'static str,
        work: impl FnOnce() -> Result<(), ::fjall::Error>,
    ) -> Result<(), Failure> {
        let changing = self.changing.read();
        let done = work();
        self.levels.update(&self.keyspace);
        drop(changing);
        if let Err(error) = done {
            let swept =
                self.sweep().inspect_err(|error| tracing::warn!(%error, "unused tables stay for now"));
            let store = store_of(&self.keyspace);
            return Err((files::explain(store, failed(doing)(error)), swept.unwrap_or(0)));
        }
        // fjall's older lists of tables keep the files of obsolete ones.
        let forgotten =
            self.keyspace.tree.get_version_history_lock().maintenance(self.keyspace.path(), ALL_VERSIONS);
        if let Err(error) = forgotten {
            tracing::warn!(%error, "obsolete tables stay for now");
        }
        Ok(())
    }

    /// Deletes the tables and blob files that nothing uses. Returns their size.
    fn sweep(&self) -> io::Result<u64> {
        let _alone = self.changing.write();
        let (path, version) = (self.keyspace.path(), self.levels.update(&self.keyspace).version);
        // If only its last sync has failed, the change is on the disk, and the next start needs its tables.
        if !fs::read(path.join(CURRENT_VERSION_FILE))?.starts_with(&version.to_le_bytes()) {
            let reason = "item store: its list of tables could not be synced";
            self.state().trouble = Some(Trouble::Failed(reason.to_owned()));
            return Err(io::Error::other(reason));
        }
        let in_use = self.levels.in_use();
        let mut bytes = 0;
        for folder in
            [TABLES_FOLDER].into_iter().chain(self.keyspace.is_kv_separated().then_some(BLOBS_FOLDER))
        {
            for entry in fs::read_dir(path.join(folder))? {
                let entry = entry?;
                let number = entry.file_name().to_str().and_then(|name| name.parse().ok());
                if number.is_some_and(|number| !in_use.contains(&(folder, number)))
                    && let Ok(metadata) = entry.metadata()
                {
                    bytes += metadata.len();
                    let _ = fs::remove_file(entry.path()); // fjall may just have deleted an obsolete one
                }
            }
        }
        Ok(bytes)
    }
}

/// The failure of a collection of blobs that was not begun, because it would write so much.
fn lacks_room(bytes: u64) -> Failure {
    (Error::Io { doing: "collect blobs", source: io::ErrorKind::StorageFull.into() }, bytes)
}

/// The free space with which a merge is worth another try, after it has failed with so much written.
fn needs(written_bytes: u64) -> u64 {
    FREE_BYTES_MIN + written_bytes + written_bytes / 4 + TABLE_BYTES / 4
}
