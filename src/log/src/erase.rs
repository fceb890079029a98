//! Erasing: removes the bytes of entries that no longer count from the log's files.
//!
//! Leftovers (`leftovers.rs`) first wait for `Options::erase_delay`. On a busy log, their segments are freed and
//! overwritten within that time, so erasing has almost nothing to do. What is still there afterwards goes as follows:
//!
//! | Where the leftovers are | What is done |
//! |---|---|
//! | In the last segment of a lane | The lane moves on to a new segment. Then the old one is like any other |
//! | Among the frames of a sealed segment | The segment is compacted |
//! | Between the footer and the trailer of a sealed segment | Those bytes are overwritten with zeros |
//! | In a spare | The spare is overwritten with zeros |
//!
//! None of these steps makes new leftovers. So a log that gets no more submissions comes to rest.

use std::{io, ops::Range, sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use watertable_core::model::id::{GroupId, Position};

use super::{
    compact::{Remains, saves_enough},
    error::Error,
    files::File,
    frame::{self, Kind, align},
    handle::{Done, Log, Options, Shared},
    segment::{Lane, RUN_BYTES, Segment, TRAILER_BYTES, Trailer},
    writer::Writer,
};

/// Zeros are written and synced in steps of this size, so that the writer's syncs never wait for a whole file.
const STEP_BYTES: u64 = 512 << 10;
/// A longer hole between two frames that count is taken for dead entries, without reading it.
const HOLE_BYTES_MAX: u64 = 1 << 20;
/// What is found at a start waits for only one part in this many of the delay, because its age is unknown.
const FOUND_DIVISOR: u32 = 16;

/// One step of erasing, for [`Log::erase`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Erasure {
    /// Ends the segment with this sequence, which is the last of its lane.
    End(u64),
    /// Removes the leftovers from the sealed segment with this sequence.
    Clean(u64),
    /// Clears the spares that are due.
    Spares,
}

impl Options {
    /// When leftovers that arise now are due.
    pub(super) fn erasure_deadline(&self) -> Duration {
        (self.clock)().saturating_add(self.erase_delay)
    }

    /// When leftovers that an earlier process has left are due.
    pub(super) fn erasure_deadline_after_start(&self) -> Duration {
        (self.clock)().saturating_add(self.erase_delay / FOUND_DIVISOR)
    }
}

impl Log {
    /// The steps that are due, in the order in which to [do](Self::erase) them. Call it every few seconds. It never reads
    /// the disk.
    pub fn due_erasures(&self) -> Vec<Erasure> {
        let shared = &self.0.shared;
        let now = (shared.options.clock)();
        let mut erasures = Vec::new();
        for (sequence, deadlines) in shared.leftovers.all() {
            let is_last = is_last(shared, sequence);
            if is_last && deadlines.is_due(now) {
                erasures.extend([Erasure::End(sequence), Erasure::Clean(sequence)]);
            } else if !is_last && (deadlines.is_due(now) || deadlines.tail.is_some()) {
                erasures.push(Erasure::Clean(sequence));
            }
        }
        if shared.keeper.next_spare_due().is_some_and(|due| due <= now) {
            erasures.push(Erasure::Spares);
        }
        erasures
    }

    /// For how long the oldest leftovers have been due; zero: none are due.
    pub fn erasure_backlog(&self) -> Duration {
        let shared = &self.0.shared;
        let of_segments =
            shared.leftovers.all().into_iter().filter_map(|(_, deadlines)| deadlines.earliest());
        let earliest = of_segments.chain(shared.keeper.next_spare_due()).min();
        earliest.map_or(Duration::ZERO, |due| (shared.options.clock)().saturating_sub(due))
    }

    /// Does one step. Blocks while it reads and writes. An error harms nothing, and the step stays due.
    pub fn erase(&self, erasure: Erasure, done: Done) {
        let shared = &self.0.shared;
        match erasure {
            Erasure::End(sequence) => {
                shared.ending.lock().push(sequence);
                // The writer looks for segments to end after every batch.
                self.sync(done);
            }
            Erasure::Clean(sequence) => match clean_in_place(shared, sequence) {
                Ok(Cleaned::NeedsCopy(remains)) => self.replace_by_copy(remains, done),
                Ok(Cleaned::InPlace) => done(Ok(())),
                Err(error) => {
                    shared.damage.note(&error);
                    done(Err(error));
                }
            },
            Erasure::Spares => done(shared.keeper.clear_due_spares(shared)),
        }
    }
}

pub(super) fn is_last(shared: &Shared, sequence: u64) -> bool {
    shared.counters.lasts.iter().any(|last| last.load(Ordering::Acquire) == sequence)
}

enum Cleaned {
    /// Nothing more is due.
    InPlace,
    NeedsCopy(Remains),
}

fn clean_in_place(shared: &Shared, sequence: u64) -> Result<Cleaned, Error> {
    let Some(seen) = shared.leftovers.of(sequence) else { return Ok(Cleaned::InPlace) };
    if is_last(shared, sequence) {
        // Only a full disk keeps the writer from ending a segment.
        return Err(shared.full());
    }
    // Without remains, the segment is just being freed or replaced.
    let Some(remains) = Remains::find(shared, sequence)? else { return Ok(Cleaned::InPlace) };
    let segment = &remains.segment;
    let trailer_at = segment.capacity - TRAILER_BYTES;
    let trailer =
        segment.trailer()?.ok_or_else(|| segment.corrupt(trailer_at, None, "the trailer is damaged"))?;
    let is_due = seen.is_due((shared.options.clock)());
    let footer_end = trailer.runs_offset + u64::from(trailer.runs) * RUN_BYTES;
    // A segment that was ended early has a long tail. A copy frees that space instead of clearing it.
    let has_long_tail = saves_enough(shared, segment.capacity, footer_end);
    if is_due && (has_long_tail || has_dead_entries(&remains, &trailer)?) {
        return Ok(Cleaned::NeedsCopy(remains));
    }
    clear(&*segment.file, footer_end..trailer_at).map_err(Error::io("erase", &segment.path))?;
    shared.leftovers.note_cleared(sequence, seen, is_due);
    Ok(Cleaned::InPlace)
}

/// Whether a segment holds entries besides those that count. Reads only the holes between the frames that count.
fn has_dead_entries(remains: &Remains, trailer: &Trailer) -> Result<bool, Error> {
    if remains.has_partly_dead_frame() {
        return Ok(true);
    }
    let mut covered = remains.frames_start();
    let end = trailer.frames_end..trailer.frames_end;
    for frame in remains.frame_ranges().into_iter().chain([end]) {
        assert!(covered <= frame.start, "the frames of {:?} do not overlap", remains.segment);
        if may_hold_entries(&remains.segment, covered..frame.start)? {
            return Ok(true);
        }
        covered = frame.end;
    }
    Ok(false)
}

/// Whether a stretch of a segment holds anything but intact frames without entries, such as votes and trims.
fn may_hold_entries(segment: &Segment, hole: Range<u64>) -> Result<bool, Error> {
    if hole.is_empty() {
        return Ok(false);
    }
    if hole.end - hole.start > HOLE_BYTES_MAX {
        return Ok(true);
    }
    let bytes = segment.read(hole.start, (hole.end - hole.start) as usize)?;
    let mut at = 0;
    while at < bytes.len() {
        match frame::decode(&bytes[at..], segment.seed) {
            Some((head, length)) if head.kind != Kind::Entries => at += align(length as u64) as usize,
            _ => return Ok(true),
        }
    }
    Ok(false)
}

/// Makes a range of a file zeros, durably. Writes only where something else is.
pub(super) fn clear(file: &dyn File, range: Range<u64>) -> io::Result<()> {
    let mut bytes = Vec::new();
    for offset in range.clone().step_by(STEP_BYTES as usize) {
        bytes.resize(STEP_BYTES.min(range.end - offset) as usize, 0);
        file.read_at(offset, &mut bytes)?;
        if !is_zeros(&bytes) {
            bytes.fill(0);
            file.write_at(offset, &bytes)?;
            file.sync_data()?;
        }
    }
    Ok(())
}

/// Compares whole blocks, which is fast also in an unoptimized build.
pub(super) fn is_zeros(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|block| block == &ZEROS[..block.len()])
}

impl Writer {
    /// Ends the segments that [`Erasure::End`] has named. Call it between batches.
    pub(crate) fn end_due_segments(&mut self) -> Result<(), Error> {
        let ending = std::mem::take(&mut *self.shared.ending.lock());
        for lane in Lane::ALL {
            let last = self.shared.counters.lasts[lane as usize].load(Ordering::Acquire);
            if !ending.contains(&last) {
                continue;
            }
            match self.roll_early(lane) {
                // No append has failed, so none is refused. The segment stays due.
                Err(Error::Full { .. }) => {}
                Err(error) => return Err(error),
                // The new segment's checkpoint has the groups as they are after a cut.
                Ok(()) => self.has_unconfirmed_cut = false,
            }
        }
        Ok(())
    }

    /// Notes that entries of these segments have died.
    pub(crate) fn note_dead_entries(&self, sequences: &[u64]) {
        for sequence in sequences.iter().filter(|sequence| self.live[sequence].has_data) {
            self.shared.leftovers.note_entries(*sequence, self.shared.options.erasure_deadline());
        }
    }

    /// Notes whether entries that were just written to a lane will have to be erased.
    pub(crate) fn note_data(&mut self, lane: Lane, group: GroupId, entries: &[(Position, Bytes)]) {
        let active = self.lanes[lane as usize].active.as_ref().expect("the segment just written");
        let live = self.live.get_mut(&active.segment.sequence).expect("an active segment is live");
        let holds_data = self.shared.options.holds_data;
        live.has_data = live.has_data || entries.iter().any(|(_, entry)| holds_data(group, entry));
    }
}
