//! Finds damage in segments while the log is open, and repairs it with entries from other replicas.
//!
//! 1. A read that fails makes its segment *suspect*.
//! 2. [`Log::inspect`] reads a whole segment. It clears the suspicion, or says which entries cannot be read.
//! 3. The caller fetches those entries. Entries of a group with the same index and term are equal on all its replicas.
//! 4. [`Log::mend`] replaces the segment by a copy (`compact`) that has the fetched entries in place of the damaged frames.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use watertable_core::model::id::{GroupId, Position};
use watertable_encryption::Sealer;

use super::{
    compact::Remains,
    erase::is_last,
    error::Error,
    frame::{self, Head, Kind, align, narrow},
    handle::{Done, Log, Shared},
    run::{FrameAt, Frames, Run},
    segment::{HEADER_BYTES, Segment, sequence_of},
    structure::corrected_frames,
};

/// What an inspection of a segment has found.
#[derive(Clone, Debug, Default)]
pub struct Inspection {
    /// How much was read.
    pub bytes: u64,
    /// How much the segment's file is shorter than its capacity.
    pub unused_bytes: u64,
    /// The first damage found; `None`: the segment is intact, or gone.
    pub damage: Option<Error>,
    /// The entries that still count, and cannot be read.
    pub unreadable: Vec<Unreadable>,
    /// Whether the segment is the last of its lane. It must then be [ended](crate::Erasure::End) before it can be mended.
    pub is_last: bool,
}

/// Entries of one term that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// Their group.
    pub group: GroupId,
    /// Their term.
    pub term: u64,
    /// Their indexes.
    pub indexes: Range<u64>,
}

/// Entries that take the place of unreadable ones.
#[derive(Clone, Default)]
pub struct Patches(BTreeMap<(GroupId, Position), Bytes>);

impl Patches {
    /// Adds an entry.
    pub fn insert(&mut self, group: GroupId, at: Position, entry: Bytes) {
        self.0.insert((group, at), entry);
    }

    fn entries(&self, group: GroupId, term: u64, indexes: Range<u64>) -> Option<Vec<(Position, Bytes)>> {
        let positions = indexes.map(|index| Position::new(term, index));
        positions.map(|at| Some((at, self.0.get(&(group, at))?.clone()))).collect()
    }

    /// A frame for each entry of a run whose list of frames is damaged. `None`: some entries are missing here.
    pub(super) fn frames_of(&self, group: GroupId, run: &Run) -> Option<Vec<FrameAt>> {
        let entries = self.entries(group, run.term, run.first..run.last + 1)?;
        let frame = |entry: &(Position, Bytes)| {
            let length =
                frame::entries_frame_bytes(std::slice::from_ref(entry)) as usize + Sealer::OVERHEAD_BYTES;
            FrameAt { first: entry.0.index, offset: 0, length: narrow(length), count: 1 }
        };
        Some(entries.iter().map(frame).collect())
    }

    /// Encodes the entries of a frame that count, without padding. `None`: some are missing here.
    pub(super) fn frame(
        &self,
        segment: &Segment,
        group: GroupId,
        run: &Run,
        at: &FrameAt,
    ) -> Option<(Head, Bytes)> {
        let indexes = counting(run, at);
        let entries = self.entries(group, run.term, indexes.clone())?;
        // Only the scan of a lane's last segment looks at the number, the life and the batch, and a copy is never the last.
        let head = Head {
            number: run.number,
            group,
            index: indexes.start,
            term: run.term,
            life: segment.header.life,
            batch: narrow(segment.header.frames_start() as usize),
            count: narrow(entries.len()),
            kind: Kind::Entries,
        };
        let mut encoded = Vec::new();
        let length = frame::encode_entries(
            &mut encoded,
            segment.seed,
            segment.sealer(group).as_ref(),
            &head,
            &entries,
        );
        encoded.truncate(length as usize);
        Some((head, encoded.into()))
    }
}

/// The indexes of a frame's entries that count.
fn counting(run: &Run, frame: &FrameAt) -> Range<u64> {
    frame.first.max(run.first)..(frame.first + u64::from(frame.count)).min(run.last + 1)
}

/// What is known about damage.
#[derive(Default)]
pub(super) struct Damage {
    /// By sequence. `None`: a read has failed, and the segment is not inspected yet. Else the groups that lack entries.
    segments: Mutex<BTreeMap<u64, Option<BTreeSet<GroupId>>>>,
    /// See [`Log::is_beyond_repair`].
    is_beyond_repair: AtomicBool,
    /// The last segment of each lane. It may have no entries, but the next start needs its checkpoint.
    pub lasts: Mutex<[Weak<Segment>; 2]>,
}

impl Damage {
    /// The segments with these sequences are suspect from the start.
    pub(crate) fn suspecting(sequences: &[u64]) -> Self {
        let segments = sequences.iter().map(|sequence| (*sequence, None)).collect();
        Self { segments: Mutex::new(segments), ..Self::default() }
    }

    /// Makes a segment suspect, if the error is that of a read of it.
    pub(crate) fn note(&self, error: &Error) {
        let (Error::Corrupt { file, .. } | Error::Io { doing: "read", file, .. }) = error else { return };
        if let Some(sequence) = file.file_name().and_then(|name| sequence_of(name.to_str()?)) {
            self.segments.lock().entry(sequence).or_default();
        }
    }
}

impl Log {
    /// The sequences of all segments that the log still needs. Never reads the disk.
    pub fn segments(&self) -> BTreeSet<u64> {
        let shared = &self.0.shared;
        let lasts = shared.counters.lasts.iter().map(|last| last.load(Ordering::Acquire));
        let mut sequences: BTreeSet<u64> = lasts.filter(|sequence| *sequence > 0).collect();
        for cell in shared.all_cells() {
            sequences.extend(cell.lock().index.runs().iter().map(|run| run.segment.sequence));
        }
        sequences
    }

    /// The sequences of the segments that are damaged or suspect. Never reads the disk.
    pub fn suspect_segments(&self) -> Vec<u64> {
        self.0.shared.damage.segments.lock().keys().copied().collect()
    }

    /// Whether the last inspection of some segment has found damage. Never reads the disk.
    pub fn is_damaged(&self) -> bool {
        self.0.shared.damage.segments.lock().values().any(Option::is_some)
    }

    /// Whether the caller has found that no other node can supply the damaged entries, so that waiting for them is pointless.
    pub fn is_beyond_repair(&self) -> bool {
        self.0.shared.damage.is_beyond_repair.load(Ordering::Acquire)
    }

    /// Sets what [`is_beyond_repair`](Self::is_beyond_repair) returns.
    pub fn set_beyond_repair(&self, is_beyond_repair: bool) {
        self.0.shared.damage.is_beyond_repair.store(is_beyond_repair, Ordering::Release);
    }

    /// The groups of which inspections could not read some entries. Never reads the disk.
    pub fn damaged_groups(&self) -> BTreeSet<GroupId> {
        self.0.shared.damage.segments.lock().values().flatten().flatten().copied().collect()
    }

    /// Reads and verifies all that the log needs of a segment. Blocks.
    pub fn inspect(&self, sequence: u64) -> Inspection {
        let shared = &self.0.shared;
        let mut inspection = inspect(shared, sequence);
        // A disk may misread once, and have good data all the same.
        if inspection.damage.is_some() {
            inspection = inspect(shared, sequence);
        }
        let mut segments = shared.damage.segments.lock();
        if inspection.damage.is_some() {
            segments
                .insert(sequence, Some(inspection.unreadable.iter().map(|entries| entries.group).collect()));
        } else {
            segments.remove(&sequence);
        }
        inspection
    }

    /// Replaces a damaged segment by an intact copy. `patches` must have all its unreadable entries. Blocks while it copies. An
    /// error harms nothing. Only another [inspection](Self::inspect) tells that the damage is gone.
    pub fn mend(&self, sequence: u64, patches: Patches, done: Done) {
        match Remains::find_with(&self.0.shared, sequence, Some(patches)) {
            Ok(Some(remains)) => self.replace_by_copy(remains, done),
            other => done(other.map(drop)),
        }
    }
}

fn inspect(shared: &Shared, sequence: u64) -> Inspection {
    let mut runs = Vec::new();
    for cell in shared.all_cells() {
        let locked = cell.lock();
        let in_segment = locked.index.runs().iter().filter(|run| run.segment.sequence == sequence);
        runs.extend(in_segment.map(|run| (cell.id, run.clone())));
    }
    let lasts: Vec<Arc<Segment>> = shared.damage.lasts.lock().iter().filter_map(Weak::upgrade).collect();
    let mut segments = runs.iter().map(|(_, run)| &run.segment).chain(&lasts);
    let Some(segment) = segments.find(|segment| segment.sequence == sequence).cloned() else {
        return Inspection::default();
    };
    // This comes before the file is read, so that the bytes up to there are complete.
    let synced_end = shared.witness.synced_end(segment.lane, sequence).unwrap_or(0);
    let mut inspector = Inspector::new(&segment, is_last(shared, sequence), synced_end);
    // The other runs are in a copy that is just replacing this file.
    for (group, run) in runs.iter().filter(|(_, run)| Arc::ptr_eq(&run.segment, &segment)) {
        inspector.check_run(*group, run);
    }
    let is_sealed = runs.iter().any(|(_, run)| matches!(run.frames, Frames::Sealed(_)));
    if let Err(error) = inspector.check_structure(is_sealed) {
        inspector.found.damage.get_or_insert(error);
    }
    inspector.found
}

struct Inspector<'a> {
    segment: &'a Segment,
    /// The whole file, if that could be read at once.
    contents: Option<Bytes>,
    /// Up to here, the frames are known to be synced.
    frames_end: u64,
    found: Inspection,
}

impl<'a> Inspector<'a> {
    fn new(segment: &'a Segment, is_last: bool, synced_end: u64) -> Self {
        let length = segment.file.length().map_or(0, |length| length.min(segment.capacity));
        let contents = segment.read(0, length as usize).ok().map(Bytes::from);
        Self {
            segment,
            contents,
            frames_end: synced_end,
            found: Inspection {
                bytes: length,
                unused_bytes: segment.capacity - length,
                is_last,
                ..Inspection::default()
            },
        }
    }

    fn read(&self, offset: u64, length: usize) -> Result<Bytes, Error> {
        let range = offset as usize..offset as usize + length;
        match self.contents.as_ref().filter(|contents| range.end <= contents.len()) {
            Some(contents) => Ok(contents.slice(range)),
            None => self.segment.read(offset, length).map(Bytes::from),
        }
    }

    fn check_run(&mut self, group: GroupId, run: &Run) {
        let listed = match &run.frames {
            Frames::Open(frames) => Ok(frames.clone()),
            Frames::Sealed(sealed) => self.segment.sealed_frames(group, sealed).or_else(|error| {
                self.found.damage.get_or_insert(error.clone());
                corrected_frames(self.segment, sealed).ok_or(error)
            }),
        };
        let frames = match listed {
            Ok(frames) => frames,
            Err(error) => return self.note(error, group, run.term, run.first..run.last + 1),
        };
        for frame in frames.iter().filter(|frame| !counting(run, frame).is_empty()) {
            self.frames_end = self.frames_end.max(u64::from(frame.offset) + u64::from(frame.length));
            if let Err(error) = self.check_frame(group, run, frame) {
                self.note(error, group, run.term, counting(run, frame));
            }
        }
    }

    fn check_frame(&self, group: GroupId, run: &Run, at: &FrameAt) -> Result<(), Error> {
        let bytes = self.read(u64::from(at.offset), at.length as usize)?;
        let is_intact = frame::decode(&bytes, self.segment.seed).is_some_and(|(head, length)| {
            let is_expected = head.group == group && head.index == at.first && head.term == run.term;
            is_expected && length == bytes.len()
        });
        if is_intact {
            return Ok(());
        }
        Err(self.segment.corrupt(u64::from(at.offset), Some(group), "the checksum of a frame does not match"))
    }

    fn note(&mut self, error: Error, group: GroupId, term: u64, indexes: Range<u64>) {
        self.found.damage.get_or_insert(error);
        match self.found.unreadable.last_mut() {
            Some(last) if last.group == group && last.term == term && last.indexes.end == indexes.start => {
                last.indexes.end = indexes.end;
            }
            _ => self.found.unreadable.push(Unreadable { group, term, indexes }),
        }
    }

    /// Checks what no read of entries needs, but the next start does.
    fn check_structure(&self, is_sealed: bool) -> Result<(), Error> {
        let segment = self.segment;
        if self.read(0, HEADER_BYTES as usize)?[..] != segment.header.encode() {
            return Err(segment.corrupt(0, None, "the header is damaged"));
        }
        if is_sealed {
            let runs = segment.trailer()?.map(|trailer| segment.sealed_runs(&trailer)).transpose()?;
            if runs.flatten().is_none() {
                return Err(segment.corrupt(
                    segment.capacity,
                    None,
                    "the index of a sealed segment is damaged",
                ));
            }
        }
        if !self.found.is_last {
            return Ok(());
        }
        // A start replays the checkpoint and all frames of a lane's last segment, also votes and entries that no longer count.
        segment.checkpoint()?;
        let mut offset = segment.header.frames_start();
        let frames = self.read(offset, self.frames_end.saturating_sub(offset) as usize)?;
        let start = offset;
        while offset < self.frames_end {
            let decoded = frame::decode(&frames[(offset - start) as usize..], segment.seed);
            let (_, length) = decoded.ok_or_else(|| segment.corrupt(offset, None, "a frame is damaged"))?;
            offset = align(offset + length as u64);
        }
        Ok(())
    }
}
