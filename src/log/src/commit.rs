//! What the writer does in memory after it has written a batch, or failed to: it updates the durable state of groups,
//! drops runs, frees segments, evicts tails, and resets groups when the disk was full.

use std::{
    collections::VecDeque,
    mem,
    sync::{Arc, atomic::Ordering},
};

use watertable_core::model::id::{GroupId, Position};

use super::{
    error::Error,
    group::{Cell, Hard},
    queue::{Action, Operation},
    run::first_index,
    segment::Lane,
    witness::SyncedWrite,
    writer::{Durable, Encoded, LaneFile, Live, Placed, Writer},
};

impl Writer {
    /// Commits the current batch. Operations of lanes that could not be written (`failed`) are refused.
    pub(crate) fn commit(&mut self, failed: &[Option<Error>; 2]) {
        let mut placed = mem::take(&mut self.placed).into_iter();
        // There may be thousands of segments, and most batches only append.
        let only_appends = |it: &Encoded| matches!(it.operation.work, Some((_, Action::Append { .. })));
        let may_free = !self.batch.iter().all(only_appends);
        let mut changed: [Vec<GroupId>; 2] = Default::default();
        for Encoded { operation, lane, frames } in mem::take(&mut self.batch) {
            let mut placed = placed.by_ref().take(frames);
            let has_failed = |lane: Lane| failed[lane as usize].is_some();
            if lane.map_or_else(|| Lane::ALL.into_iter().any(has_failed), has_failed) {
                placed.for_each(drop);
                self.refused.push(operation);
                continue;
            }
            let Operation { work, done } = operation;
            if let (Some((cell, action)), Some(lane)) = (work, lane) {
                self.commit_action(&cell, lane, action, &mut placed);
                changed[lane as usize].push(cell.id);
            }
            self.finished.push((done, Ok(())));
        }
        for (lane, groups) in Lane::ALL.into_iter().zip(changed) {
            self.tell_witness(lane, &groups);
        }
        if may_free {
            self.release_dead();
        }
        self.evict();
    }

    fn tell_witness(&mut self, lane: Lane, changed: &[GroupId]) {
        let Some((sequence, bytes)) = self.lanes[lane as usize].synced.take() else { return };
        // A group that was removed has the empty state.
        let state = |group| self.groups.get(group).map(|durable| durable.hard.clone()).unwrap_or_default();
        let groups = changed.iter().map(|group| (*group, state(group))).collect();
        self.shared.witness.note(lane, SyncedWrite { sequence, bytes, groups });
    }

    fn commit_action(
        &mut self,
        cell: &Arc<Cell>,
        lane: Lane,
        action: Action,
        placed: &mut dyn Iterator<Item = Placed>,
    ) {
        let dying = match action {
            Action::Truncate { after } => Some(first_index(after)..=u64::MAX),
            Action::Floor(floor) => Some(0..=floor.index),
            Action::Remove => Some(0..=u64::MAX),
            Action::Append { .. } | Action::Vote(_) | Action::Lane(_) | Action::Nothing => None,
        };
        // An eraser that has seen a note must also find its entries dead, so the note follows the change.
        let holders: Vec<u64> =
            dying.map_or_else(Vec::new, |dying| cell.lock().index.segments_of(dying).collect());
        self.apply_action(cell, lane, action, placed);
        self.note_dead_entries(&holders);
    }

    fn apply_action(
        &mut self,
        cell: &Arc<Cell>,
        lane: Lane,
        action: Action,
        placed: &mut dyn Iterator<Item = Placed>,
    ) {
        if let Action::Remove = action {
            return self.commit_remove(cell);
        }
        let durable = self
            .groups
            .entry(cell.id)
            .or_insert_with(|| Durable { hard: Hard::default(), cell: cell.clone() });
        assert!(Arc::ptr_eq(&durable.cell, cell), "group {} is removed before it begins anew", cell.id);
        let hard = &mut durable.hard;
        let live = &mut self.live;
        let left = |segment: &Arc<super::segment::Segment>| forget_run(live, segment.sequence);
        match action {
            Action::Append { entries, generation } => {
                self.note_data(lane, cell.id, &entries);
                let last = entries.last().map(|(position, _)| *position);
                self.commit_append(cell, lane, last.expect("an append has an entry"), generation, placed);
            }
            Action::Truncate { after } => {
                hard.last = after;
                let mut group = cell.lock();
                group.index.cut(first_index(after), left);
                group.index.end_run();
            }
            Action::Vote(vote) => hard.vote = Some(vote),
            Action::Floor(floor) => {
                hard.floor = Some(floor);
                if hard.last.is_none_or(|last| last.index < floor.index) {
                    hard.last = Some(floor);
                }
                let mut group = cell.lock();
                group.durable_floor = Some(floor);
                group.index.trim(floor.index, left);
            }
            Action::Lane(lane) => {
                hard.lane = lane;
                cell.lock().index.end_run();
            }
            Action::Remove | Action::Nothing => {}
        }
    }

    fn commit_append(
        &mut self,
        cell: &Arc<Cell>,
        lane: Lane,
        last: Position,
        generation: u64,
        placed: &mut dyn Iterator<Item = Placed>,
    ) {
        let active = self.lanes[lane as usize].active.as_mut().expect("the segment just written");
        let durable = self.groups.get_mut(&cell.id).expect("the caller has looked it up");
        let mut group = cell.lock();
        for Placed { term, number, frame } in placed {
            let next = durable.hard.last.map_or(0, |last| last.index + 1);
            assert_eq!(frame.first, next, "a frame goes on behind {:?}", durable.hard.last);
            let frame_last = frame.first + u64::from(frame.count) - 1;
            durable.hard.last = Some(Position::new(term, frame_last));
            let began = group.index.add(&active.segment, term, number, frame, |segment| {
                panic!("entries of {segment:?} were truncated without a truncation");
            });
            if began {
                active.count_run(1);
                self.live.get_mut(&active.segment.sequence).expect("an active segment is live").runs += 1;
            } else {
                active.footer_bytes += super::segment::FRAME_AT_BYTES;
            }
        }
        assert_eq!(durable.hard.last, Some(last), "all of an append is on disk");
        if group.generation == generation {
            group.tail.set_durable(last.index + 1);
        }
        drop(group);
        active.cells.entry(cell.id).or_insert_with(|| cell.clone());
        self.evictable.push_back((cell.clone(), last.index + 1));
    }

    fn commit_remove(&mut self, cell: &Arc<Cell>) {
        self.groups.remove(&cell.id);
        for LaneFile { active, .. } in &mut self.lanes {
            if let Some(active) = active {
                active.cells.remove(&cell.id);
            }
        }
        let live = &mut self.live;
        cell.lock().index.cut(0, |segment| forget_run(live, segment.sequence));
    }

    /// Hands sealed segments without runs to the keeper, and counts the others. The last segment of a lane stays: recovery
    /// needs its hard state.
    pub(crate) fn release_dead(&mut self) {
        let last = |lane: Lane| self.live.values().rfind(|live| live.segment.lane == lane);
        let kept = Lane::ALL.map(|lane| last(lane).map(|live| live.segment.sequence));
        *self.shared.damage.lasts.lock() =
            Lane::ALL.map(|lane| last(lane).map(|live| Arc::downgrade(&live.segment)).unwrap_or_default());
        for (last, sequence) in self.shared.counters.lasts.iter().zip(kept) {
            last.store(sequence.unwrap_or(0), Ordering::Release);
        }
        let is_dead = |live: &Live| live.sealed && live.runs == 0 && !self.has_unconfirmed_cut;
        let dead: Vec<u64> = self
            .live
            .iter()
            .filter(|(sequence, live)| is_dead(live) && !kept.contains(&Some(**sequence)))
            .map(|(sequence, _)| *sequence)
            .collect();
        for sequence in dead {
            let live = self.live.remove(&sequence).expect("a segment just found");
            self.shared.counters.freed.fetch_add(1, Ordering::Relaxed);
            self.shared.keeper.free(live.segment, self.shared.leftovers.forget(sequence));
        }
        for lane in Lane::ALL {
            let of_lane = || self.live.values().filter(|live| live.segment.lane == lane);
            let (segments, bytes) = &self.shared.counters.lanes[lane as usize];
            segments.store(of_lane().count() as u64, Ordering::Relaxed);
            bytes.store(of_lane().map(|live| live.segment.capacity).sum(), Ordering::Relaxed);
        }
    }

    /// Evicts the oldest durable entries from tails while these exceed `tail_bytes_max`.
    fn evict(&mut self) {
        let bytes = &self.shared.counters.tail_bytes;
        while bytes.load(Ordering::Relaxed) > self.shared.options.tail_bytes_max {
            let Some((cell, end)) = self.evictable.pop_front() else { return };
            bytes.fetch_sub(cell.lock().tail.evict(end), Ordering::Relaxed);
        }
        // Trims leave stale elements in `evictable`. While tails stay small, nothing else removes them.
        if self.evictable.len() > self.evictable_max {
            self.evictable.retain(|(cell, end)| cell.lock().tail.first().is_some_and(|first| first < *end));
            self.evictable_max = (self.evictable.len() * 2).max(1024);
        }
    }

    /// Fails the current batch and all that waits with `error`. After a full disk, resets groups to what is durable.
    pub(crate) fn give_up(&mut self, error: &Error, mut operations: VecDeque<Operation>) {
        let full = matches!(error, Error::Full { .. });
        let error = if full { self.shared.full() } else { error.clone() };
        for lane in &mut self.lanes {
            lane.buffer.clear();
            lane.frames = 0;
        }
        self.placed.clear();
        let mut refused = mem::take(&mut self.refused);
        refused.extend(mem::take(&mut self.batch).into_iter().map(|encoded| encoded.operation));
        refused.extend(operations.drain(..));
        refused.extend(if full { self.shared.queue.refuse() } else { self.shared.queue.fail(&error) });
        if full {
            tracing::warn!(dir = %self.shared.dir.display(), "the disk is full, appends are refused");
            for (cell, _) in refused.iter().filter_map(|operation| operation.work.as_ref()) {
                self.set_back(cell);
            }
            self.shared.queue.refused();
        } else {
            tracing::error!(%error, "the log has failed and takes no more writes");
        }
        self.finished.extend(refused.into_iter().map(|operation| (operation.done, Err(error.clone()))));
    }

    /// Resets the state that callers see of a group to what is on disk. The queue accepts nothing meanwhile.
    fn set_back(&self, cell: &Arc<Cell>) {
        let mut group = cell.lock();
        group.generation += 1;
        let freed = group.tail.clear();
        self.shared.counters.tail_bytes.fetch_sub(freed, Ordering::Relaxed);
        let durable = self.groups.get(&cell.id).filter(|durable| Arc::ptr_eq(&durable.cell, cell));
        let Some(durable) = durable else {
            // The refused operation had created the group.
            group.removed = true;
            drop(group);
            let mut cells = self.shared.cells_mut();
            if cells.get(&cell.id).is_some_and(|known| Arc::ptr_eq(known, cell)) {
                cells.remove(&cell.id);
            }
            return;
        };
        group.hard = durable.hard.clone();
        group.removed = false;
        drop(group);
        let replaced = self.shared.cells_mut().insert(cell.id, cell.clone());
        if let Some(replaced) = replaced
            && !Arc::ptr_eq(&replaced, cell)
        {
            replaced.lock().removed = true;
        }
    }

    /// Publishes whether the log is crammed.
    pub(crate) fn publish(&self) {
        let is_crammed = Lane::ALL.into_iter().any(|lane| self.is_crammed(lane));
        self.shared.counters.crammed.store(is_crammed, Ordering::Relaxed);
    }
}

/// Counts one run less in a segment.
fn forget_run(live: &mut std::collections::BTreeMap<u64, Live>, sequence: u64) {
    let live = live.get_mut(&sequence).expect("a run is in a live segment");
    assert!(live.runs > 0, "segment {sequence} has a run to forget");
    live.runs -= 1;
}
