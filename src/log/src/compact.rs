//! Compacting a segment: a copy with only the entries that still count replaces its file.
//!
//! The copy is an ordinary sealed segment with the same sequence and checkpoint, and a smaller capacity. Frames are copied
//! as they are: neither their checksums nor their encryption depend on their offsets. Only the scan of a lane's last segment
//! needs frames where they were written, and that one is never compacted. A frame of which only some entries count is
//! encoded again without the others.
//!
//! The caller's thread writes and syncs the copy in `spare/`. The writer then renames it over the segment, so a crash leaves
//! one or the other, and both hold every entry that counts. Readers finish with the file that they have begun with.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use parking_lot::Mutex;
use watertable_core::model::id::{GroupId, Position};

use super::{
    error::Error,
    files::File,
    frame::{self, Head, align, narrow},
    handle::{Done, Log, Shared},
    keeper::spare_dir,
    repair::Patches,
    run::{FrameAt, Frames, Run},
    segment::{
        FRAME_AT_BYTES, HEADER_BYTES, Header, RUN_BYTES, SealedFrames, SealedRun, Segment, TRAILER_BYTES,
        Trailer, encode_frames, lane_dir,
    },
    structure::corrected_frames,
    writer::Writer,
};

/// A copy is written and synced in steps of this size, so that the writer's syncs never wait for all of it.
const STEP_BYTES: usize = 1 << 20;
/// A copy must be smaller by one part in this many of a usual segment.
const SAVING_DIVISOR: u64 = 8;
/// A copy leaves this part of `free_bytes_min`: it frees more than it takes, and is needed most on a full disk.
const FREE_DIVISOR: u64 = 8;

/// What still counts of a sealed segment.
pub(super) struct Remains {
    pub segment: Arc<Segment>,
    runs: Vec<(GroupId, Run, Vec<FrameAt>)>,
    patches: Patches,
}

/// A durable copy that has not replaced its segment yet.
pub(super) struct Compacted {
    /// Where it is now.
    path: PathBuf,
    segment: Segment,
    /// Its runs, by group and number.
    runs: BTreeMap<(GroupId, u64), SealedFrames>,
    /// How many entries it holds.
    entries: u64,
    /// Where the writer leaves the error if it cannot put the copy in place.
    failure: Arc<Mutex<Option<Error>>>,
}

/// Whether a run is in a segment that may be compacted.
pub(super) fn is_left_behind(shared: &Shared, run: &Run) -> bool {
    run.segment.sequence < shared.counters.lasts[run.segment.lane as usize].load(Ordering::Acquire)
}

/// Whether a copy of this size is worth making.
pub(super) fn saves_enough(shared: &Shared, capacity: u64, copy_bytes: u64) -> bool {
    copy_bytes + shared.options.segment_bytes / SAVING_DIVISOR <= capacity
}

impl Remains {
    /// Reads the lists of frames. `None`: the segment is gone, or is the last of its lane.
    pub(crate) fn find(shared: &Shared, sequence: u64) -> Result<Option<Self>, Error> {
        Self::find_with(shared, sequence, None)
    }

    /// The same for a repair, with entries that take the place of unreadable ones. Only a repair goes on with a damaged list.
    pub(crate) fn find_with(
        shared: &Shared,
        sequence: u64,
        patches: Option<Patches>,
    ) -> Result<Option<Self>, Error> {
        let mut found = Vec::new();
        for cell in shared.all_cells() {
            let locked = cell.lock();
            // A group's runs are in the order of their entries, which lanes may put into any order of segments.
            let runs = locked.index.runs().iter().filter(|run| run.segment.sequence == sequence);
            found.extend(runs.filter(|run| is_left_behind(shared, run)).map(|run| (cell.id, run.clone())));
        }
        let Some(segment) = found.first().map(|(_, run)| run.segment.clone()) else { return Ok(None) };
        let mut runs = Vec::with_capacity(found.len());
        for (group, run) in found {
            let Frames::Sealed(sealed) = &run.frames else { return Ok(None) };
            if !Arc::ptr_eq(&run.segment, &segment) {
                return Ok(None); // it is just being replaced
            }
            let replacement = |patches: &Patches| {
                patches.frames_of(group, &run).or_else(|| corrected_frames(&segment, sealed))
            };
            let listed = segment.sealed_frames(group, sealed);
            let mut frames = listed.or_else(|error| patches.as_ref().and_then(replacement).ok_or(error))?;
            frames
                .retain(|frame| frame.first <= run.last && frame.first + u64::from(frame.count) > run.first);
            runs.push((group, run, frames));
        }
        Ok(Some(Self { segment, runs, patches: patches.unwrap_or_default() }))
    }

    /// Where the segment's first frame begins.
    pub(crate) fn frames_start(&self) -> u64 {
        self.segment.header.frames_start()
    }

    /// Where the frames with entries that count are in the segment, with their padding, in the order of their offsets.
    pub(crate) fn frame_ranges(&self) -> Vec<Range<u64>> {
        let frames = self.runs.iter().flat_map(|(_, _, frames)| frames);
        let range = |frame: &FrameAt| {
            u64::from(frame.offset)..u64::from(frame.offset) + align(u64::from(frame.length))
        };
        let mut ranges: Vec<_> = frames.map(range).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        ranges
    }

    /// Whether a frame holds both entries that count and entries that do not.
    pub(crate) fn has_partly_dead_frame(&self) -> bool {
        self.runs.iter().any(|(_, run, frames)| frames.iter().any(|frame| !is_whole(run, frame)))
    }

    /// The most bytes that a copy takes.
    pub(crate) fn bytes(&self) -> u64 {
        let frames = self.runs.iter().flat_map(|(_, _, frames)| frames);
        let frames: u64 = frames.map(|frame| align(u64::from(frame.length)) + FRAME_AT_BYTES).sum();
        self.segment.header.frames_start() + frames + self.runs.len() as u64 * RUN_BYTES + TRAILER_BYTES
    }

    /// Writes the copy to `path`. Verifies all that it reads, so that a bad read does not become damage.
    fn copy(mut self, shared: &Shared, path: &Path) -> Result<Compacted, Error> {
        let from = &self.segment;
        let mut header = from.header;
        // Recovery reads only the checkpoint of a lane's last segment, so the copy can do without a damaged one.
        let checkpoint = from.checkpoint().unwrap_or_default();
        header.checkpoint_bytes = narrow(checkpoint.len());
        header.checkpoint_crc = crc32c::crc32c_append(from.seed, &checkpoint);
        let file = shared.files.create(path).map_err(Error::io("create", path))?;
        // The header follows at the end, when the capacity is known.
        let mut output = Output { file: &*file, path, written: 0, buffer: vec![0; HEADER_BYTES as usize] };
        output.add(&checkpoint)?;
        let mut entries = 0;
        for (group, run, frames) in &mut self.runs {
            for at in frames {
                let (head, bytes) = match self.patches.frame(from, *group, run, at) {
                    Some(patched) => patched,
                    None => read_counting(from, *group, run, at)?,
                };
                let offset = narrow(output.position() as usize);
                *at = FrameAt { first: head.index, offset, length: narrow(bytes.len()), count: head.count };
                entries += u64::from(head.count);
                output.add(&bytes)?;
            }
        }
        let (frames_end, mut lists, mut table) = (output.position(), Vec::new(), Vec::new());
        let mut runs = BTreeMap::new();
        for (group, Run { first, last, term, number, .. }, frames) in self.runs {
            let frames = encode_frames(&mut lists, frames_end, from.seed, &frames);
            SealedRun { group, first, last, term, number, frames }.encode(&mut table);
            runs.insert((group, number), frames);
        }
        let trailer = Trailer {
            sequence: header.sequence,
            frames_end,
            runs_offset: frames_end + lists.len() as u64,
            runs: narrow(runs.len()),
            runs_crc: crc32c::crc32c_append(from.seed, &table),
        };
        output.buffer.extend([lists, table, trailer.encode().to_vec()].concat());
        header.capacity = output.position();
        output.finish(&header)?;
        let encryption = shared.options.encryption.as_ref();
        let segment = Segment::new(file, from.path.clone(), &header, header.capacity, encryption);
        let mut segment = segment.expect("the original has its key");
        segment.generation = from.generation + 1;
        Ok(Compacted { path: path.into(), segment, runs, entries, failure: Arc::default() })
    }
}

/// Whether all entries of one of a run's frames count.
fn is_whole(run: &Run, frame: &FrameAt) -> bool {
    run.first <= frame.first && frame.first + u64::from(frame.count) - 1 <= run.last
}

/// Reads and verifies a frame of a run. Returns it with only the entries that count, and without padding.
fn read_counting(from: &Segment, group: GroupId, run: &Run, at: &FrameAt) -> Result<(Head, Bytes), Error> {
    let corrupt = |what| from.corrupt(u64::from(at.offset), Some(group), what);
    let bytes = Bytes::from(from.read(u64::from(at.offset), at.length as usize)?);
    let decoded = frame::decode(&bytes, from.seed).filter(|(_, length)| *length == bytes.len());
    let (head, _) = decoded.ok_or_else(|| corrupt("the checksum of a frame does not match"))?;
    if is_whole(run, at) {
        return Ok((head, bytes));
    }
    let sealer = from.sealer(group);
    let plain = match &sealer {
        Some(sealer) => {
            frame::open(&bytes, sealer).ok_or_else(|| corrupt("the entries of a frame do not decrypt"))?
        }
        None => bytes,
    };
    let mut counting = Vec::new();
    let listed = frame::entry_ranges(&plain, head.count, |ordinal, range| {
        let index = head.index + u64::from(ordinal);
        if (run.first..=run.last).contains(&index) {
            counting.push((Position::new(head.term, index), plain.slice(range)));
        }
    });
    listed.ok_or_else(|| corrupt("the lengths of a frame's entries do not add up"))?;
    let (first, _) = counting.first().ok_or_else(|| corrupt("unexpected entries in a frame"))?;
    let head = Head { index: first.index, count: narrow(counting.len()), ..head };
    let mut encoded = Vec::new();
    let length = frame::encode_entries(&mut encoded, from.seed, sealer.as_ref(), &head, &counting);
    encoded.truncate(length as usize);
    Ok((head, encoded.into()))
}

/// A file that is written from its start.
struct Output<'a> {
    file: &'a dyn File,
    path: &'a Path,
    written: u64,
    buffer: Vec<u8>,
}

impl Output<'_> {
    fn position(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Adds bytes, padded as frames are.
    fn add(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.buffer.extend_from_slice(bytes);
        self.buffer.resize(align(self.buffer.len() as u64) as usize, 0);
        if self.buffer.len() < STEP_BYTES { Ok(()) } else { self.flush() }
    }

    /// Writes the header at the start, and the rest.
    fn finish(&mut self, header: &Header) -> Result<(), Error> {
        if self.written == 0 {
            self.buffer[..HEADER_BYTES as usize].copy_from_slice(&header.encode());
        } else {
            self.file.write_at(0, &header.encode()).map_err(Error::io("write", self.path))?;
        }
        self.flush()
    }

    fn flush(&mut self) -> Result<(), Error> {
        let written = self.file.write_at(self.written, &self.buffer).and_then(|()| self.file.sync_data());
        self.written = self.position();
        self.buffer.clear();
        written.map_err(Error::io("write", self.path))
    }
}

impl Log {
    /// Replaces a segment by a smaller copy, if that saves enough; see [`sparse_segments`](Self::sparse_segments). Blocks
    /// while it copies. An error harms nothing: the segment stays as it is.
    pub fn compact(&self, sequence: u64, done: Done) {
        let shared = &self.0.shared;
        match Remains::find(shared, sequence) {
            Ok(Some(remains)) if saves_enough(shared, remains.segment.capacity, remains.bytes()) => {
                self.replace_by_copy(remains, done);
            }
            other => done(other.map(drop).inspect_err(|error| shared.damage.note(error))),
        }
    }

    /// Replaces a segment by a copy of its remains, however little that saves.
    pub(super) fn replace_by_copy(&self, remains: Remains, done: Done) {
        let shared = &self.0.shared;
        match copy(shared, remains) {
            Ok(compacted) => {
                let failure = compacted.failure.clone();
                shared.compacted.lock().push(compacted);
                // The writer looks for copies after every batch, before it reports the batch's results.
                self.sync(Box::new(move |synced| done(failure.lock().take().map_or(synced, Err))));
            }
            Err(error) => {
                shared.damage.note(&error);
                done(Err(error));
            }
        }
    }
}

fn copy(shared: &Shared, remains: Remains) -> Result<Compacted, Error> {
    let free = shared.files.free_bytes(&shared.dir).map_err(Error::io("measure", &shared.dir))?;
    if free < remains.bytes() + shared.options.free_bytes_min / FREE_DIVISOR {
        return Err(shared.full());
    }
    let path = shared.keeper.new_path(shared);
    let compacted = remains.copy(shared, &path);
    if compacted.is_err() {
        let _ = shared.files.remove(&path); // or the next start does
    }
    compacted
}

impl Writer {
    /// Puts the copies that wait in place of their segments. Call it between batches.
    pub(crate) fn install_compacted(&mut self) {
        let waiting = std::mem::take(&mut *self.shared.compacted.lock());
        for compacted in waiting {
            let (files, path) = (self.shared.files.clone(), compacted.path.clone());
            if self.can_replace(&compacted) {
                let Err(error) = files.rename(&path, &compacted.segment.path) else {
                    self.replace(compacted);
                    continue;
                };
                *compacted.failure.lock() = Some(Error::io("replace", &compacted.segment.path)(error));
            }
            let _ = files.remove(&path); // or the next start does
        }
    }

    /// Whether the copy is of the segment's present file, and has all its runs. It lacks those of a group whose removal was
    /// submitted, but has been refused since.
    fn can_replace(&self, Compacted { segment, runs, .. }: &Compacted) -> bool {
        let is_live = |(group, number): &&(GroupId, u64)| {
            let Some(durable) = self.groups.get(group) else { return false };
            durable.cell.lock().index.runs_in(segment.sequence).any(|run| run.number == *number)
        };
        self.live.get(&segment.sequence).is_some_and(|live| {
            segment.generation == live.segment.generation + 1
                && live.runs == runs.keys().filter(is_live).count()
        })
    }

    /// Moves the runs to a copy that has got the name of its segment.
    fn replace(&mut self, Compacted { segment, runs, entries, .. }: Compacted) {
        let segment = Arc::new(segment);
        let mut counting = 0;
        for ((group, number), frames) in runs {
            let Some(durable) = self.groups.get(&group) else { continue };
            let mut locked = durable.cell.lock();
            for run in locked.index.runs_in(segment.sequence).filter(|run| run.number == number) {
                (run.segment, run.frames) = (segment.clone(), Frames::Sealed(frames));
                counting += run.last + 1 - run.first;
            }
        }
        // The copy has no leftovers, except for the entries that have died while it was being made.
        self.shared.leftovers.forget(segment.sequence);
        if counting < entries {
            self.note_dead_entries(&[segment.sequence]);
        }
        let shared = &self.shared;
        let dirs = [lane_dir(&shared.dir, segment.lane), spare_dir(&shared.dir)];
        let live = self.live.get_mut(&segment.sequence).expect("the caller has looked it up");
        let replaced = std::mem::replace(&mut live.segment, segment);
        // While a crash may bring the old file back, it must stay whole.
        match dirs.iter().try_for_each(|dir| shared.files.sync_dir(dir)) {
            Ok(()) => shared.keeper.discard(shared, replaced),
            Err(error) => {
                tracing::warn!(%error, file = ?replaced, "could not sync the name of a compacted segment")
            }
        }
        shared.counters.compacted.fetch_add(1, Ordering::Relaxed);
        self.release_dead();
    }
}
