//! Implements [`Items`] once for all engines: groups, states, imports and removals.
//!
//! An import or a removal may be too large for one batch, so on disk it is not atomic. Two things make it look atomic:
//! a mark (`keys`, kind `x`), stored in the same write that deletes the group's state, and hiding the range from
//! readers as long as the mark exists. After a crash the mark is still there, and opening the store empties the range
//! before anything reads it.

mod claims;
mod probe;
mod readable;
mod repair;
mod salvage;
mod vector_cache;
mod vector_view;
#[cfg(test)]
mod vector_view_test;
mod verification;

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use watertable_core::{
    model::id::GroupId,
    partition::{Batch, Span, View, Visit, is_vector_key},
};

use self::{claims::Claims, salvage::Salvage, vector_cache::VectorCache, vector_view::VectorView};
use super::{
    Error, Items, ItemsView, Reclaimed, Repair, Trouble,
    batch::Writes,
    disk::{Disk, DiskView},
    error::Damage,
    hidden::{Hidden, KeyRange},
    holes::Holes,
    keys,
    replaceable::Replaceable,
    successors::Successors,
    watch::Watch,
};

/// How many items are deleted in one write when a range is emptied.
const EMPTY_BATCH_ITEMS: usize = 512;
/// And how many bytes are read for it, about.
const EMPTY_BATCH_BYTES: usize = 128 * 1024;

/// Ranges with more bytes to read than this are emptied by dropping whole tables first.
const DROPPED_BYTES_MIN: usize = 32 * 1024 * 1024 / super::batch::SCALE;

/// After each write, a removal pauses for this long for every item and for every KiB that it has read. It then takes
/// less than a tenth of a core, and reads up to 40 MiB or 40,000 items a second.
const PAUSE: Duration = Duration::from_nanos(24_000 / super::batch::SCALE as u64);

/// Less garbage than this is left where it is.
const GARBAGE_BYTES_MIN: u64 = 1024 * 1024 / super::batch::SCALE as u64;

/// Makes the next open quarantine the store.
pub(super) type Condemn = Box<dyn Fn() -> Result<(), Error> + Send + Sync>;

/// The item store on one engine.
pub(super) struct Store {
    disk: Replaceable,
    /// Absent if the engine cannot be salvaged.
    successors: Option<Box<dyn Successors>>,
    salvage: Mutex<Option<Salvage>>,
    /// The engines that salvages have replaced, while views still read them.
    replaced: Mutex<Vec<Arc<dyn Disk>>>,
    has_replaced_files: AtomicBool,
    /// The successor of a cancelled salvage, until its files are deleted.
    cancelled: Mutex<Option<Arc<dyn Disk>>>,
    /// The version of the holes when the last refill began.
    refilled_version: AtomicU64,
    /// The number of marks when the last refill began.
    refilled_marks: AtomicU64,
    /// The groups whose import or removal could not be completed at the open, because of damage.
    stuck: Mutex<BTreeSet<GroupId>>,
    /// Why no flush can be trusted any more.
    failure: OnceLock<String>,
    /// Marks the store as damaged for the next open; absent if it is not on disk.
    condemn: Option<Condemn>,
    damage: Watch,
    /// Held shared while reading live items, and exclusively while a range becomes hidden or visible. That must not
    /// wait for the engine, except when the engine is replaced. Locked before writes are paused.
    hidden: RwLock<Hidden>,
    /// How many marks were written since the store was opened, and how many of them are durable.
    marks: AtomicU64,
    marks_flushed: AtomicU64,
    /// Bytes of removed items that may still take space. Stored with each deletion, so that a crash does not forget them.
    garbage: AtomicU64,
    /// How many removals are deleting items. Their space is reclaimed when all have finished.
    removals: AtomicUsize,
    finishing: Claims,
    vectors: Arc<VectorCache>,
}

impl Store {
    /// Opens the store on an engine. Unless that is empty, [`Self::recover`] must come next.
    pub(crate) fn open(disk: Box<dyn Disk>, condemn: Option<Condemn>, damage: Watch) -> Result<Self, Error> {
        let stored = disk.get(keys::GARBAGE)?.and_then(|value| value.first_chunk().copied());
        let garbage = AtomicU64::new(stored.map_or(0, u64::from_be_bytes));
        Ok(Self {
            disk: Replaceable::new(disk),
            successors: None,
            salvage: Mutex::default(),
            replaced: Mutex::default(),
            has_replaced_files: AtomicBool::new(false),
            cancelled: Mutex::default(),
            refilled_version: AtomicU64::default(),
            refilled_marks: AtomicU64::default(),
            stuck: Mutex::default(),
            failure: OnceLock::new(),
            condemn,
            damage,
            hidden: RwLock::default(),
            marks: AtomicU64::default(),
            marks_flushed: AtomicU64::default(),
            garbage,
            removals: AtomicUsize::default(),
            finishing: Claims::default(),
            vectors: Arc::default(),
        })
    }

    /// Lets searches keep up to so many bytes of vectors in memory.
    pub(crate) fn with_vector_cache(self, bytes_max: u64) -> Self {
        Self { vectors: VectorCache::new(bytes_max).into(), ..self }
    }

    /// Lets the store be salvaged. `has_replaced_files`: whether an earlier process has left such files.
    pub(crate) fn with_successors(self, successors: Box<dyn Successors>, has_replaced_files: bool) -> Self {
        Self { successors: Some(successors), has_replaced_files: has_replaced_files.into(), ..self }
    }

    /// Empties the ranges of all imports and removals that were not finished. One with damaged files stays hidden: the other
    /// items may have no copy elsewhere. Its group is added to `unreadable`, and the ranges of those are not read again.
    pub(crate) fn recover(&self, unreadable: &mut BTreeSet<GroupId>) -> Result<(), Error> {
        self.hide().clear();
        if let Some(stored) = self.disk.current().get(keys::HOLES)? {
            let ranges = keys::decode_ranges(&stored)
                .ok_or(Error::Corrupt { doing: "open", source: Damage::Alien })?;
            self.hide().set_holes(Holes::default().with(&ranges));
        }
        let mut marks = Vec::new();
        self.disk.view().range(keys::all_emptying(), false, &mut |key, value| {
            marks.push(keys::parse_group(key).zip(keys::decode_ranges(value)));
            ControlFlow::Continue(())
        })?;
        for mark in marks {
            let Some((group, ranges)) = mark else {
                return Err(Error::Corrupt { doing: "open", source: Damage::Alien });
            };
            if unreadable.contains(&group) {
                self.hide().insert(group, ranges);
                continue;
            }
            tracing::info!(%group, "completing an import or a removal that was interrupted");
            match self.empty_removed(&ranges, &|| true) {
                Ok(()) => self.disk.write(Writes::from([(keys::emptying(group), None)]))?,
                Err(error @ Error::Corrupt { .. }) => {
                    tracing::error!(%group, %error, "items could not be removed, and stay hidden");
                    unreadable.insert(group);
                    self.hide().insert(group, ranges);
                }
                Err(error) => return Err(error),
            }
        }
        self.stuck.lock().clone_from(unreadable);
        Ok(())
    }

    fn replaced(&self) -> MutexGuard<'_, Vec<Arc<dyn Disk>>> {
        self.replaced.lock()
    }

    /// Makes all later flushes fail, and asks the node to stop.
    fn fail_for_good(&self, error: &Error) {
        let cause = std::error::Error::source(error).map_or_else(String::new, |source| format!(": {source}"));
        self.failure.get_or_init(|| format!("{error}{cause}"));
    }

    fn shown(&self) -> RwLockReadGuard<'_, Hidden> {
        self.hidden.read()
    }

    fn hide(&self) -> RwLockWriteGuard<'_, Hidden> {
        self.hidden.write()
    }

    /// The engine and the hidden ranges as of one moment.
    fn as_of_now(&self) -> StoreView {
        self.view_with(&self.shown())
    }

    /// The caller must hold the lock on the hidden ranges.
    fn view_with(&self, hidden: &Hidden) -> StoreView {
        let disk = self.disk.stitched_view();
        StoreView { disk, damage: self.damage.of_present_files(), hidden: hidden.clone() }
    }

    /// Hides the ranges of a group, and deletes the group's state at the same moment.
    fn begin(&self, group: GroupId, ranges: Vec<KeyRange>) -> Result<(), Error> {
        let mark = keys::encode_ranges(&ranges);
        let mut hidden = self.hide();
        let mut writes = Writes::from([(keys::state(group), None), (keys::emptying(group), Some(mark))]);
        // The ranges are emptied, so nothing is missing from them any more.
        let holes = hidden.holes().without(&ranges);
        if holes != *hidden.holes() {
            writes.extend(holes_writes(&holes));
            hidden.set_holes(holes);
        }
        hidden.insert(group, ranges);
        let written = self.disk.write_at_once(writes);
        self.marks.fetch_add(1, Ordering::AcqRel); // also after an error: the mark may be in memory
        written
    }

    /// Shows the ranges of a group again, with its new state, if it has one.
    fn finish(&self, group: GroupId, state: Option<Bytes>) -> Result<(), Error> {
        let mut hidden = self.hide();
        self.disk
            .write_at_once(Writes::from([(keys::state(group), state), (keys::emptying(group), None)]))?;
        hidden.remove(group);
        Ok(())
    }

    /// Gives up the group's unfinished import, if there is one, and deletes its items.
    fn give_up(&self, group: GroupId) -> Result<(), Error> {
        self.remove_finish(&[group], &|| true)
    }

    /// Deletes the items of hidden ranges that will stay empty.
    fn empty_removed(&self, ranges: &[KeyRange], is_urgent: &dyn Fn() -> bool) -> Result<(), Error> {
        self.removals.fetch_add(1, Ordering::AcqRel);
        let is_garbage = self.disk.current().keeps_garbage();
        let emptied = ranges.iter().try_for_each(|range| self.empty(range, is_garbage, is_urgent));
        // The engine can only reclaim what it knows to be deleted. After a failure the round is tried again.
        if self.garbage.load(Ordering::Acquire) >= GARBAGE_BYTES_MIN
            && let Err(error) = self.flush()
        {
            tracing::warn!(%error, "removed items may keep their space");
        }
        self.removals.fetch_sub(1, Ordering::AcqRel);
        self.damage.over(emptied)
    }

    /// Deletes the items of a hidden range, in several writes; if they are many, most of them at once.
    fn empty(&self, range: &KeyRange, is_garbage: bool, is_urgent: &dyn Fn() -> bool) -> Result<(), Error> {
        let to = range.to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let whole = keys::item_bounds(Bound::Included(&range.from), to);
        let mut bounds = whole.clone();
        let (mut read_bytes, mut removed_bytes) = (0, 0);
        let mut is_dropped = false;
        loop {
            let mut writes = Writes::new();
            let (read_before, removed_before) = (read_bytes, removed_bytes);
            self.disk.view().sizes(bounds.clone(), &mut |key, size| {
                read_bytes += key.len() + size.read_bytes;
                removed_bytes += (key.len() + size.bytes) as u64;
                writes.insert(Bytes::copy_from_slice(key), None);
                if writes.len() < EMPTY_BATCH_ITEMS && read_bytes - read_before < EMPTY_BATCH_BYTES {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            })?;
            let Some((last, _)) = writes.last_key_value() else { break };
            // Continue after the deleted keys: an LSM would otherwise read all its tombstones again.
            bounds.0 = Bound::Excluded(last.clone());
            let pause = PAUSE * (writes.len() + (read_bytes - read_before) / 1024) as u32;
            if is_garbage {
                writes.extend([self.add_garbage(removed_bytes - removed_before)]);
            }
            self.disk.write(writes)?;
            if !self.disk.current().is_in_memory() && !is_urgent() {
                std::thread::sleep(pause);
            }
            if read_bytes > DROPPED_BYTES_MIN && !is_dropped {
                // The mark of the import or removal must be durable first: the tables are gone for good.
                if self.marks_flushed.load(Ordering::Acquire) < self.marks.load(Ordering::Acquire) {
                    self.flush()?;
                }
                is_dropped = self.disk.drop_range(bounds.clone()).unwrap_or_else(|error| {
                    tracing::warn!(%error, "many items are deleted one by one");
                    true
                });
            }
        }
        // Items that were deleted or replaced earlier may still take space.
        let unseen = if is_garbage {
            self.disk.current().stored_bytes(&whole)?.saturating_sub(removed_bytes)
        } else {
            0
        };
        if unseen == 0 { Ok(()) } else { self.disk.write(Writes::from([self.add_garbage(unseen)])) }
    }

    /// Counts more garbage, and returns the write that stores the sum.
    fn add_garbage(&self, bytes: u64) -> (Bytes, Option<Bytes>) {
        garbage_write(self.garbage.fetch_add(bytes, Ordering::AcqRel) + bytes)
    }
}

fn holes_writes(holes: &Holes) -> Writes {
    let ranges = holes.ranges();
    let value = (!ranges.is_empty()).then(|| keys::encode_ranges(ranges));
    Writes::from([(Bytes::from_static(keys::HOLES), value), keys::separator_before_items()])
}

fn in_hole() -> Error {
    Error::Corrupt { doing: "read items", source: Damage::Hole }
}

fn garbage_write(bytes: u64) -> (Bytes, Option<Bytes>) {
    (Bytes::from_static(keys::GARBAGE), (bytes > 0).then(|| Bytes::copy_from_slice(&bytes.to_be_bytes())))
}

impl View for Store {
    type Error = Error;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let hidden = self.shown();
        if hidden.hides(key) {
            return Ok(None);
        }
        if hidden.holes().contains(key) {
            return Err(in_hole());
        }
        self.damage.over_read(Some(key), self.disk.stitched_get(&keys::item(key)))
    }

    fn range(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        self.as_of_now().range(from, to, reverse, visit)
    }
}

impl Items for Store {
    fn commit_many(&self, batches: Vec<Batch>) -> Result<(), Error> {
        let mut writes = Writes::new();
        let mut vector_keys = Vec::new();
        for batch in batches {
            if self.shown().of(batch.group).is_some() {
                return Err(Error::Importing { group: batch.group });
            }
            writes.insert(keys::state(batch.group), Some(batch.state));
            for (key, value) in batch.writes {
                writes.insert(keys::item(&key), value);
                if is_vector_key(&key) {
                    vector_keys.push(key);
                }
            }
        }
        let _under_way = (!vector_keys.is_empty()).then(|| self.vectors.begin_commit(&vector_keys));
        self.damage.over(self.disk.write(writes))
    }

    fn state(&self, group: GroupId) -> Result<Option<Bytes>, Error> {
        self.damage.over(self.disk.current().get(&keys::state(group)))
    }

    fn flush_delay(&self) -> Duration {
        self.disk.current().flush_delay()
    }

    fn flushed_state(&self, group: GroupId) -> Result<Option<Bytes>, Error> {
        if self.failure.get().is_some() {
            return Ok(None);
        }
        self.damage.over(self.disk.flushed(&keys::state(group)))
    }

    fn groups(&self) -> Result<Vec<GroupId>, Error> {
        self.as_of_now().groups()
    }

    fn flush(&self) -> Result<(), Error> {
        let marks = self.marks.load(Ordering::Acquire);
        self.damage.over(self.disk.flush())?;
        if let Some(reason) = self.failure.get() {
            return Err(Error::Io { doing: "flush", source: std::io::Error::other(reason.clone()) });
        }
        self.marks_flushed.fetch_max(marks, Ordering::AcqRel);
        Ok(())
    }

    fn view(&self) -> Result<Arc<dyn ItemsView>, Error> {
        Ok(Arc::new(self.as_of_now()))
    }

    fn vector_view(&self) -> Result<Arc<dyn ItemsView>, Error> {
        let hidden = self.shown();
        let opened = self.vectors.begin_view(&hidden);
        Ok(Arc::new(VectorView { store: self.view_with(&hidden), cache: self.vectors.clone(), opened }))
    }

    fn import_begin(&self, group: GroupId, ranges: &[Span]) -> Result<(), Error> {
        let ranges = KeyRange::all(ranges);
        let emptied = self.give_up(group).and_then(|()| {
            // The mark of a removal that damage has kept from ending would later delete the new items.
            // Such a mark outlasts the repair of the damage.
            let unfinished = self.shown().overlapping(&ranges);
            self.remove_finish(&unfinished, &|| true)?;
            self.begin(group, ranges.clone())?;
            ranges.iter().try_for_each(|range| self.empty(range, false, &|| true))
        });
        self.damage.over(emptied)
    }

    fn hides(&self, ranges: &[Span]) -> bool {
        !self.shown().overlapping(&KeyRange::all(ranges)).is_empty()
    }

    fn import_chunk(&self, group: GroupId, items: &[(Bytes, Bytes)]) -> Result<(), Error> {
        let Some(ranges) = self.shown().of(group).cloned() else {
            return Err(Error::NoImport { group });
        };
        if !items.iter().all(|(key, _)| ranges.iter().any(|range| range.contains(key))) {
            return Err(Error::Outside { group });
        }
        self.disk.write(items.iter().map(|(key, value)| (keys::item(key), Some(value.clone()))).collect())
    }

    fn import_finish(&self, group: GroupId, state: Bytes) -> Result<(), Error> {
        if self.shown().of(group).is_none() {
            return Err(Error::NoImport { group });
        }
        self.finish(group, Some(state))?;
        self.flush()
    }

    fn remove_begin(&self, group: GroupId, ranges: &[Span]) -> Result<(), Error> {
        self.give_up(group)?;
        let ranges = KeyRange::all(ranges);
        if ranges.is_empty() {
            return self.disk.write(Writes::from([(keys::state(group), None)]));
        }
        self.begin(group, ranges)
    }

    fn remove_finish(&self, groups: &[GroupId], is_urgent: &dyn Fn() -> bool) -> Result<(), Error> {
        let _claim = self.finishing.claim(groups);
        let hidden = self.shown().clone();
        let begun = || groups.iter().filter_map(|group| Some((*group, hidden.of(*group)?)));
        if begun().next().is_none() {
            return Ok(());
        }
        let ranges = KeyRange::joined(begun().flat_map(|(_, ranges)| ranges.clone()).collect());
        self.empty_removed(&ranges, is_urgent)?;
        begun().try_for_each(|(group, _)| self.finish(group, None))
    }

    fn has_garbage(&self) -> bool {
        self.garbage.load(Ordering::Acquire) >= GARBAGE_BYTES_MIN
    }

    fn reclaim(&self) -> Result<Reclaimed, Error> {
        // Rewriting the files would meet the damage, and that stops redb's reads and fjall's merges.
        if !self.has_garbage() || self.damage.is_damaged() || self.removals.load(Ordering::Acquire) > 0 {
            return Ok(Reclaimed::Later);
        }
        let reclaimed =
            self.damage.over(self.disk.current().reclaim(self.garbage.load(Ordering::Acquire)))?;
        if let Reclaimed::Done(bytes) = reclaimed {
            let left = self.garbage.fetch_sub(bytes, Ordering::AcqRel) - bytes;
            self.disk.write(Writes::from([garbage_write(left)]))?;
        }
        Ok(reclaimed)
    }

    fn purge(&self, room_bytes: u64) -> Result<bool, Error> {
        // As in `reclaim`, rewriting the files would meet the damage.
        if self.damage.is_damaged() {
            let source = std::io::Error::other("it must be repaired first");
            return Err(Error::Io { doing: "purge its files", source });
        }
        self.damage.over(self.disk.current().purge(room_bytes))
    }

    fn reserve_bytes(&self) -> u64 {
        self.disk.current().reserve_bytes()
    }

    fn trouble(&self) -> Option<Trouble> {
        self.failure.get().cloned().map(Trouble::Failed).or_else(|| self.disk.current().trouble())
    }

    fn is_behind(&self) -> bool {
        self.disk.current().is_behind()
    }

    fn flush_step(&self) -> Option<u64> {
        self.disk.current().flush_step()
    }

    fn is_cold(&self) -> bool {
        self.disk.current().is_cold()
    }

    fn is_damaged(&self) -> bool {
        self.has_damaged_files() || !self.shown().holes().ranges().is_empty()
    }

    fn repair(&self) -> &dyn Repair {
        self
    }

    fn condemn(&self) -> Result<(), Error> {
        self.condemn.as_ref().map_or(Ok(()), |condemn| condemn())
    }

    fn size_bytes(&self) -> u64 {
        self.disk.current().size_bytes()
    }
}

/// The store as of one moment.
struct StoreView {
    disk: Box<dyn DiskView>,
    damage: Watch,
    hidden: Hidden,
}

impl View for StoreView {
    type Error = Error;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        if self.hidden.hides(key) {
            return Ok(None);
        }
        if self.hidden.holes().contains(key) {
            return Err(in_hole());
        }
        self.damage.over_read(Some(key), self.disk.get(&keys::item(key)))
    }

    fn range(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
        visit: &mut Visit<'_>,
    ) -> Result<(), Error> {
        // The items before a hole are visited, because they may be all that the caller wants.
        let hole = self.hidden.holes().first_between(from, to, reverse);
        let bounds = match hole {
            None => keys::item_bounds(from, to),
            Some(hole) if !reverse => keys::item_bounds(from, Bound::Excluded(&hole.from)),
            Some(hole) => keys::item_bounds(Bound::Included(hole.to.as_deref().ok_or_else(in_hole)?), to),
        };
        let mut flow = ControlFlow::Continue(());
        let read = self.disk.range(bounds, reverse, &mut |key, value| {
            let key = keys::parse_item(key).expect("the bounds admit only items");
            if !self.hidden.hides(key) {
                flow = visit(key, value);
            }
            flow
        });
        let first = if let Bound::Included(key) | Bound::Excluded(key) = from { Some(key) } else { None };
        self.damage.over_read(first, read)?;
        if hole.is_some() && flow.is_continue() { Err(in_hole()) } else { Ok(()) }
    }
}

impl ItemsView for StoreView {
    fn state(&self, group: GroupId) -> Result<Option<Bytes>, Error> {
        self.damage.over(self.disk.get(&keys::state(group)))
    }

    fn groups(&self) -> Result<Vec<GroupId>, Error> {
        let mut groups = Vec::new();
        let mut alien = false;
        self.disk.range(keys::all_states(), false, &mut |key, _| {
            match keys::parse_group(key) {
                Some(group) => groups.push(group),
                None => alien = true,
            }
            ControlFlow::Continue(())
        })?;
        if alien {
            Err(Error::Corrupt { doing: "list its groups", source: Damage::Alien })
        } else {
            Ok(groups)
        }
    }
}
