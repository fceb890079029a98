//! Copies everything that can be read into a successor of the engine, and puts the successor in use.
//!
//! Invariants:
//! - Below `Salvage::next` and outside of the holes, the successor has exactly the items of the engine in use.
//! - The successor is adopted only once it has flushed every write. So no flush that has succeeded is undone.
//! - A range becomes a hole only if reads of it fail again and again, as damage.

use std::{
    ops::{Bound, ControlFlow},
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use watertable_core::model::id::GroupId;

use super::{
    Store, StoreView, holes_writes,
    probe::{WholeEngine, end_of_damage},
    verification::Verification,
};
use crate::{
    Error, Salvaged,
    batch::{Bounds, SCALE, Writes},
    disk::Disk,
    error::catch_damage,
    hidden::KeyRange,
    holes::{Holes, next_key},
    keys,
    successors::Successors,
};

/// How much one step copies, about.
const STEP_BYTES: usize = 1024 * 1024 / SCALE;
/// The successor is flushed whenever this much has been copied.
const FLUSH_BYTES: usize = 32 * 1024 * 1024 / SCALE;

/// A salvage that is under way.
pub(super) struct Salvage {
    successor: Arc<dyn Disk>,
    stage: Stage,
    holes: Vec<KeyRange>,
    /// The holes as of the last time that the successor was given reads. `None`: it serves no reads.
    stitched_holes: Option<Vec<KeyRange>>,
    /// What must be read again before the switch. Only a successor that has waited needs that.
    verification: Verification,
    unflushed_bytes: usize,
}

enum Stage {
    /// The successor gets no writes yet.
    Created,
    /// The states of groups and the marks of imports and removals are still to be copied.
    States,
    /// The items from this key on are still to be copied.
    Items(Bytes),
    Complete,
}

impl Salvage {
    pub(super) fn begin(successors: &dyn Successors) -> Result<Self, Error> {
        let successor = successors.create()?.into();
        Ok(Self {
            successor,
            stage: Stage::Created,
            holes: Vec::new(),
            stitched_holes: None,
            verification: Verification::Done,
            unflushed_bytes: 0,
        })
    }

    /// `None`: not everything is copied yet.
    pub(super) fn final_holes(&self) -> Option<&[KeyRange]> {
        matches!(self.stage, Stage::Complete).then_some(&self.holes)
    }

    /// The engine that gets the copy.
    pub(super) fn successor(&self) -> &dyn Disk {
        &*self.successor
    }

    /// Ends the salvage, and returns the engine that has got the copy.
    pub(super) fn into_successor(self) -> Arc<dyn Disk> {
        self.successor
    }

    /// See [`Repair::read_from_copy`](crate::Repair::read_from_copy).
    pub(super) fn serve_reads(&mut self, store: &Store) {
        self.verification = Verification::Files(None);
        if self.final_holes().is_none() || self.stitched_holes.as_ref() == Some(&self.holes) {
            return;
        }
        let Some(mut paused) = store.disk.pause() else { return };
        let stored_ranges: Vec<KeyRange> = self.holes.iter().map(keys::item_range).collect();
        paused.stitch(Holes::default().with(&stored_ranges));
        self.stitched_holes = Some(self.holes.clone());
        // Some of those reads would succeed now. The others will fail again.
        store.damage.failed_keys().clear();
    }

    /// See [`Repair::verify_copy`](crate::Repair::verify_copy).
    pub(super) fn verify(&mut self) -> Result<Option<usize>, Error> {
        self.verification.step(&*self.successor)
    }

    /// Ends holes whose items the successor has got from other replicas.
    pub(super) fn close_holes(&mut self, ranges: &[KeyRange]) {
        self.holes = Holes::default().with(&self.holes).without(ranges).ranges().to_vec();
    }

    pub(super) fn close_holes_outside(&mut self, owned: &[KeyRange]) {
        let outside = Holes::default().with(&self.holes).without(owned);
        self.close_holes(outside.ranges());
    }

    pub(super) fn step(
        &mut self,
        store: &Store,
        successors: &dyn Successors,
        groups: &[GroupId],
    ) -> Result<Salvaged, Error> {
        match &self.stage {
            Stage::Created => {
                if let Some(mut paused) = store.disk.pause() {
                    paused.set_successor(Some(self.successor.clone()));
                    self.stage = Stage::States;
                }
            }
            Stage::States => self.copy_states(store, groups)?,
            Stage::Items(from) => return self.copy_items(store, from.clone()).map(Salvaged::Partly),
            Stage::Complete => return self.finish(store, successors),
        }
        Ok(Salvaged::Partly(0))
    }

    /// Errors: a state cannot be read. Without its state, nobody knows which of a group's items are there.
    fn copy_states(&mut self, store: &Store, groups: &[GroupId]) -> Result<(), Error> {
        if !begin_noting(store, (keys::all_states().0, Bound::Unbounded)) {
            return Ok(());
        }
        let view = store.as_of_now();
        let mut writes = Writes::new();
        for key in groups.iter().map(|group| keys::state(*group)) {
            let state = read_state(&view, &key)?;
            writes.insert(key, state);
        }
        for (group, ranges) in view.hidden.groups() {
            writes.insert(keys::emptying(group), Some(keys::encode_ranges(ranges)));
        }
        if self.write_unless_newer(store, writes)? {
            self.stage = Stage::Items(Bytes::new());
        }
        Ok(())
    }

    /// Returns how many bytes were copied.
    fn copy_items(&mut self, store: &Store, from: Bytes) -> Result<usize, Error> {
        let bounds = keys::item_bounds(Bound::Included(&from), Bound::Unbounded);
        if !begin_noting(store, bounds.clone()) {
            return Ok(0);
        }
        let mut writes = Writes::new();
        let mut bytes = 0;
        let read = catch_damage("read items", || {
            store.disk.view().range(bounds, false, &mut |key, value| {
                bytes += key.len() + value.len();
                writes.insert(Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)));
                if bytes < STEP_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })
        });
        let after_last = writes.last_key_value().and_then(|(key, _)| keys::parse_item(key)).map(next_key);
        let next = match (read, after_last) {
            (Ok(()), _) if bytes < STEP_BYTES => Stage::Complete,
            // After an error, the next step meets that error at once.
            (_, Some(after_last)) => Stage::Items(after_last),
            (_, None) => return self.skip_damage(store, from).map(|()| 0),
        };
        if !self.write_unless_newer(store, writes)? {
            return Ok(0);
        }
        self.stage = next;
        self.unflushed_bytes += bytes;
        if self.unflushed_bytes >= FLUSH_BYTES {
            self.successor.flush()?;
            self.unflushed_bytes = 0;
        }
        Ok(bytes)
    }

    /// Makes a hole from a key at which a read has failed up to the next key that can be read.
    fn skip_damage(&mut self, store: &Store, from: Bytes) -> Result<(), Error> {
        let to = end_of_damage(&WholeEngine(store), &from)?;
        if to.as_ref() == Some(&from) {
            return Ok(());
        }
        self.stage = to.clone().map_or(Stage::Complete, Stage::Items);
        self.holes.push(KeyRange { from, to });
        Ok(())
    }

    /// Writes copied values to the successor, except where it has newer ones. Returns `false` if they must be read again.
    fn write_unless_newer(&self, store: &Store, writes: Writes) -> Result<bool, Error> {
        let Some(mut paused) = store.disk.pause() else { return Ok(false) };
        let Some(writes) = paused.without_noted(writes) else { return Ok(false) };
        self.successor.write_at_once(writes).map(|()| true)
    }

    fn finish(&mut self, store: &Store, successors: &dyn Successors) -> Result<Salvaged, Error> {
        assert!(matches!(self.verification, Verification::Done), "a copy that has waited is verified first");
        // Reads and writes wait for the second flush. This one leaves little for it to do.
        self.successor.flush()?;
        let mut hidden = store.hide();
        let Some(mut paused) = store.disk.pause() else { return Ok(Salvaged::Partly(0)) };
        if !paused.is_successor_sound() {
            let source = std::io::Error::other("a write to the new files has failed, or they are damaged");
            return Err(Error::Io { doing: "switch to new files", source });
        }
        let holes = hidden.holes().with(&self.holes);
        self.successor.write_at_once(holes_writes(&holes))?;
        self.successor.flush()?;
        if let Err(error) = successors.adopt() {
            // Both engines hold every write so far, but only one will get the next ones.
            store.fail_for_good(&error);
        }
        store.replaced().push(paused.replace());
        store.has_replaced_files.store(true, Ordering::Release);
        hidden.set_holes(holes);
        store.damage.on_replaced();
        Ok(Salvaged::Wholly)
    }
}

/// Reads a state in one of two ways, because each needs blocks that the other does not. A get reads the Bloom filters, and only the
/// newest block with its key. A range reads no filter, but the older blocks, too.
fn read_state(view: &StoreView, key: &Bytes) -> Result<Option<Bytes>, Error> {
    if let Ok(state) = catch_damage("read a state", || view.disk.get(key)) {
        return Ok(state);
    }
    let mut state = None;
    let bounds = (Bound::Included(key.clone()), Bound::Included(key.clone()));
    catch_damage("read a state", || {
        view.disk.range(bounds, false, &mut |_, value| {
            state = Some(Bytes::copy_from_slice(value));
            ControlFlow::Break(())
        })
    })?;
    Ok(state)
}

fn begin_noting(store: &Store, bounds: Bounds) -> bool {
    store.disk.pause().map(|mut paused| paused.begin_noting(bounds)).is_some()
}
