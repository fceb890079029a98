//! Implements [`Repair`] for the store.

use std::{
    ops::{Bound, ControlFlow},
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use parking_lot::MutexGuard;
use watertable_core::{model::id::GroupId, partition::Span};

use super::{
    Store, StoreView, holes_writes,
    probe::{WholeEngine, end_of_damage},
    readable,
    salvage::Salvage,
};
use crate::{
    Error, FileId, ItemPage, Items, ItemsView, Repair, Salvaged, Trouble, VerifiedFile,
    batch::{Bounds, Writes},
    error::catch_damage,
    hidden::KeyRange,
    holes::{Holes, next_key},
    keys,
    successors::Successors,
    watch::Watch,
};

/// A refill deletes at most so many keys at once.
const DELETED_KEYS_MAX: usize = 10_000;

fn bounds_of((from, to): &Span) -> Bounds {
    keys::item_bounds(Bound::Included(from), to.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
}

impl Store {
    fn running_salvage(&self) -> MutexGuard<'_, Option<Salvage>> {
        self.salvage.lock()
    }

    /// The hole of a complete copy in which a key lies. Also `None` while a salvage takes a step.
    fn coming_hole_at(&self, key: &[u8]) -> Option<KeyRange> {
        let salvage = self.salvage.try_lock()?;
        salvage.as_ref()?.final_holes()?.iter().find(|hole| hole.contains(key)).cloned()
    }

    fn change_holes(&self, change: impl FnOnce(&Holes) -> Holes) -> Result<(), Error> {
        let mut hidden = self.hide();
        let holes = change(hidden.holes());
        if holes != *hidden.holes() {
            self.disk.write_at_once(holes_writes(&holes))?;
            hidden.set_holes(holes);
        }
        Ok(())
    }

    /// Closes the successor of a cancelled salvage, and deletes its files. Returns `false` if a view still reads those files.
    fn discard_cancelled(&self) -> bool {
        let mut cancelled = self.cancelled.lock();
        if cancelled.as_ref().is_some_and(|engine| Arc::strong_count(engine) > 1) {
            return false;
        }
        *cancelled = None;
        if let Some(Err(error)) = self.successors.as_ref().map(|successors| successors.discard()) {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "unfinished files of the item store stay for now"
            );
        }
        true
    }

    /// The files of a new successor get the same names as those of a cancelled one, so that one must be closed first.
    fn begin_salvage(&self, successors: &dyn Successors) -> Result<Salvage, Error> {
        if !self.discard_cancelled() {
            let source = std::io::Error::other("a cancelled copy is still being read");
            return Err(Error::Io { doing: "create new files", source });
        }
        Salvage::begin(successors)
    }

    /// Completes the imports and removals that damage had kept from ending when the store was opened.
    fn finish_stuck_removals(&self) -> Result<(), Error> {
        let stuck = std::mem::take(&mut *self.stuck.lock());
        self.remove_finish(&Vec::from_iter(stuck), &|| true)
    }
}

impl Repair for Store {
    fn has_damaged_files(&self) -> bool {
        // If the files are replaced meanwhile, the trouble is that of the old ones.
        let watch = self.damage.of_present_files();
        if self.disk.current().trouble() == Some(Trouble::Damaged) {
            watch.record();
        }
        self.damage.is_damaged()
    }

    fn is_damage_final(&self) -> bool {
        self.disk.current().is_damage_final()
    }

    fn holes(&self) -> Vec<Span> {
        self.shown().holes().ranges().iter().map(|hole| (hole.from.clone(), hole.to.clone())).collect()
    }

    fn unreadable(&self) -> Vec<Span> {
        let mut ranges = self.holes();
        ranges.extend(self.damage.failed_keys().iter().map(|key| (key.clone(), Some(next_key(key)))));
        ranges
    }

    fn can_salvage(&self) -> bool {
        self.successors.is_some()
    }

    fn salvage(&self, groups: &[GroupId]) -> Result<Salvaged, Error> {
        let successors =
            self.successors.as_deref().expect("the caller has asked whether the store can be salvaged");
        let mut slot = self.running_salvage();
        let stepped = match &mut *slot {
            Some(salvage) => salvage.step(self, successors, groups),
            None => self.begin_salvage(successors).map(|salvage| {
                *slot = Some(salvage);
                Salvaged::Partly(0)
            }),
        };
        slot.take_if(|_| matches!(stepped, Ok(Salvaged::Wholly)));
        drop(slot);
        match &stepped {
            Ok(Salvaged::Wholly) => self.finish_stuck_removals()?,
            Ok(Salvaged::Partly(_)) => {}
            Err(_) => self.cancel_salvage(),
        }
        stepped
    }

    fn coming_holes(&self) -> Option<Vec<Span>> {
        let salvage = self.running_salvage();
        let holes = salvage.as_ref()?.final_holes()?;
        Some(holes.iter().map(|hole| (hole.from.clone(), hole.to.clone())).collect())
    }

    fn fill_copy(&self, items: &[(Bytes, Bytes)]) -> Result<bool, Error> {
        let salvage = self.running_salvage();
        let Some(salvage) = salvage.as_ref() else { return Ok(false) };
        let writes = items.iter().map(|(key, value)| (keys::item(key), Some(value.clone()))).collect();
        // No import or removal can begin while this guard is held.
        let hidden = self.shown();
        if self.marks.load(Ordering::Acquire) != self.refilled_marks.load(Ordering::Acquire) {
            return Ok(false);
        }
        let Some(mut paused) = self.disk.pause() else { return Ok(false) };
        let Some(writes) = paused.without_noted(writes) else { return Ok(false) };
        salvage.successor().write_at_once(writes)?;
        drop((paused, hidden));
        // An empty write lets the engine see how much has collected, and slow the caller down.
        salvage.successor().write(Writes::new()).map(|()| true)
    }

    fn view_of_copy(&self) -> Option<Arc<dyn ItemsView>> {
        let salvage = self.running_salvage();
        let hidden = self.shown();
        let disk = salvage.as_ref()?.successor().view();
        Some(Arc::new(StoreView { disk, damage: Watch::default(), hidden: hidden.clone() }))
    }

    fn close_coming_holes(&self, ranges: &[Span]) {
        if let Some(salvage) = self.running_salvage().as_mut() {
            salvage.close_holes(&KeyRange::all(ranges));
        }
    }

    fn close_coming_holes_outside(&self, owned: &[Span]) {
        if let Some(salvage) = self.running_salvage().as_mut() {
            salvage.close_holes_outside(&KeyRange::all(owned));
        }
    }

    fn read_from_copy(&self) -> bool {
        let mut slot = self.running_salvage();
        let Some(salvage) = slot.as_mut() else { return true };
        salvage.serve_reads(self);
        !self.disk.has_stitching_failed() && salvage.successor().trouble() != Some(Trouble::Damaged)
    }

    fn verify_copy(&self) -> Result<Option<usize>, Error> {
        let verified = self.running_salvage().as_mut().map_or(Ok(None), Salvage::verify);
        verified.inspect_err(|_| self.cancel_salvage())
    }

    fn can_replace(&self, ranges: &[Span]) -> bool {
        // An import lists the keys in the same way, to delete them.
        let can_list = |range: &Span| {
            let list = || self.disk.view().sizes(bounds_of(range), &mut |_, _| ControlFlow::Continue(()));
            catch_damage("list keys", list).is_ok()
        };
        self.trouble().is_none() && !self.hides(ranges) && ranges.iter().all(can_list)
    }

    fn cancel_salvage(&self) {
        let salvage = self.running_salvage().take();
        if let Some(salvage) = salvage {
            self.disk.pause_at_last().set_successor(None);
            *self.cancelled.lock() = Some(salvage.into_successor());
        }
        // The successor's threads end here, and not while writes are paused.
        self.discard_cancelled();
    }

    fn has_replaced_files(&self) -> bool {
        self.has_replaced_files.load(Ordering::Acquire)
    }

    fn delete_replaced_files(&self) -> Result<(), Error> {
        let mut replaced = self.replaced();
        replaced.retain(|engine| Arc::strong_count(engine) > 1);
        let is_in_use = !replaced.is_empty();
        drop(replaced);
        let is_needed = is_in_use || !self.holes().is_empty();
        let Some(successors) = self.successors.as_ref().filter(|_| !is_needed) else { return Ok(()) };
        // The old data stay until the new ones are durable.
        self.flush()?;
        successors.delete_replaced()?;
        self.has_replaced_files.store(false, Ordering::Release);
        Ok(())
    }

    fn distrust(&self, ranges: &[Span]) -> Result<(), Error> {
        self.change_holes(|holes| holes.with(&KeyRange::all(ranges)))?;
        self.flush()
    }

    fn forget_holes_outside(&self, owned: &[Span]) -> Result<(), Error> {
        self.change_holes(|holes| holes.without(holes.without(&KeyRange::all(owned)).ranges()))
    }

    fn ignore_holes(&self) {
        self.hide().set_holes(Holes::default());
    }

    fn end_holes(&self) -> Result<(), Error> {
        self.ignore_holes();
        self.disk.write_at_once(holes_writes(&Holes::default()))
    }

    fn begin_refill(&self, range: &Span) -> bool {
        self.refilled_marks.store(self.marks.load(Ordering::Acquire), Ordering::Release);
        self.refilled_version.store(self.shown().holes_version(), Ordering::Release);
        self.disk.pause().map(|mut paused| paused.begin_noting(bounds_of(range))).is_some()
    }

    fn finish_refill(&self, range: &Span, items: &[(Bytes, Bytes)]) -> Result<bool, Error> {
        let refilled = KeyRange { from: range.0.clone(), to: range.1.clone() };
        assert!(
            items.iter().all(|(key, _)| refilled.contains(key)),
            "the items of a refill lie in its range"
        );
        let mut writes: Writes =
            items.iter().map(|(key, value)| (keys::item(key), Some(value.clone()))).collect();
        let mut deleted = 0;
        let listed = self.disk.view().sizes(bounds_of(range), &mut |key, _| {
            if !writes.contains_key(key) {
                writes.insert(Bytes::copy_from_slice(key), None);
                deleted += 1;
            }
            if deleted < DELETED_KEYS_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        self.damage.over(listed)?;
        let mut hidden = self.hide();
        let Some(mut paused) = self.disk.pause() else { return Ok(false) };
        let Some(mut writes) = paused.without_noted(writes) else { return Ok(false) };
        // An import or a removal may have taken the range meanwhile.
        if hidden.holes_version() != self.refilled_version.load(Ordering::Acquire) {
            return Ok(false);
        }
        let is_complete = deleted < DELETED_KEYS_MAX;
        let holes = if is_complete { hidden.holes().without(&[refilled]) } else { hidden.holes().clone() };
        writes.extend(holes_writes(&holes));
        paused.write(writes)?;
        hidden.set_holes(holes);
        drop((paused, hidden));
        // An empty write lets the engine see how much has collected, and slow the refill down.
        self.disk.write(Writes::new()).map(|()| is_complete)
    }

    fn readable_items(&self, range: &Span, bytes_max: usize) -> Result<ItemPage, Error> {
        readable::readable_items(self, range, bytes_max)
    }

    fn next_readable(&self, from: &Bytes) -> Result<Option<Bytes>, Error> {
        let hole = self.shown().holes().ranges().iter().find(|hole| hole.contains(from)).cloned();
        // A search takes dozens of failed reads, and redb is opened again after each. A complete copy already has the answer.
        let hole = hole.or_else(|| self.coming_hole_at(from));
        hole.map_or_else(|| end_of_damage(&WholeEngine(self), from), |hole| Ok(hole.to))
    }

    fn verify_file(&self, after: Option<FileId>) -> Result<Option<VerifiedFile>, Error> {
        let watch = self.damage.of_present_files();
        watch.over(self.disk.current().verify_file(after))
    }
}
