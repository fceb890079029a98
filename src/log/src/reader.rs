//! Reading: newest entries from the tail, older ones from segments. A group's lock is held only to look up what to
//! read; the disk is read without any lock. A segment that is freed meanwhile is not overwritten while a reader holds
//! it.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use watertable_core::model::id::{GroupId, Position};

use super::{
    error::Error,
    frame::{self, Kind},
    group::Group,
    handle::Shared,
    repair::Damage,
    run::{FrameAt, Frames},
    segment::{SealedFrames, Segment},
    structure::corrected_frames,
};

/// Most bytes read from disk at once, unless one frame is larger.
const READ_BYTES_MAX: u64 = 4 << 20;
/// If no more than this lies between two frames of the group, one read takes both.
const READ_GAP_BYTES: u64 = 16 << 10;
/// Most frames in the cache of sealed segments' frame lists, 24 bytes each.
const CACHE_FRAMES_MAX: usize = 1 << 20;

/// Frame lists of sealed segments, read recently.
#[derive(Default)]
pub(super) struct FrameCache {
    lists: Mutex<VecDeque<CachedList>>,
}

/// A frame list, by its segment's sequence and generation, and its offset there.
type CachedList = ((u64, u64, u32), Arc<Vec<FrameAt>>);

impl FrameCache {
    fn get(
        &self,
        segment: &Segment,
        group: GroupId,
        at: &SealedFrames,
        damage: &Damage,
    ) -> Result<Arc<Vec<FrameAt>>, Error> {
        let key = (segment.sequence, segment.generation, at.offset);
        let mut lists = self.lists.lock();
        if let Some(place) = lists.iter().position(|(cached, _)| *cached == key) {
            let list = lists.remove(place).expect("a place just found");
            let frames = list.1.clone();
            lists.push_back(list);
            return Ok(frames);
        }
        drop(lists);
        let listed = segment.sealed_frames(group, at).or_else(|error| {
            damage.note(&error);
            corrected_frames(segment, at).ok_or(error)
        });
        let frames = Arc::new(listed?);
        let mut lists = self.lists.lock();
        lists.push_back((key, frames.clone()));
        let mut total: usize = lists.iter().map(|(_, frames)| frames.len()).sum();
        while total > CACHE_FRAMES_MAX && lists.len() > 1 {
            total -= lists.pop_front().map_or(0, |(_, frames)| frames.len());
        }
        Ok(frames)
    }
}

/// Entries of one run to read from disk, below `end`.
struct Stretch {
    segment: Arc<Segment>,
    term: u64,
    end: u64,
    frames: Frames,
}

/// A read in progress.
struct Reading<'a> {
    shared: &'a Shared,
    group: GroupId,
    next: u64,
    to: u64,
    left: usize,
    entries: Vec<(Position, Bytes)>,
}

pub(super) fn read(
    shared: &Shared,
    group: GroupId,
    from: u64,
    to: u64,
    bytes_max: usize,
) -> Result<Vec<(Position, Bytes)>, Error> {
    let Some(cell) = shared.cell(group) else { return Ok(Vec::new()) };
    let mut reading = Reading { shared, group, next: from, to, left: bytes_max, entries: Vec::new() };
    let mut generation = None;
    loop {
        let step = {
            let locked = cell.lock();
            // After a truncation, entries read before it and after it may contradict each other.
            if *generation.get_or_insert(locked.generation) != locked.generation {
                return Ok(reading.entries);
            }
            reading.step(&locked)?
        };
        let Some(stretch) = step else { return Ok(reading.entries) };
        if !reading.read_stretch(&stretch)? {
            return Ok(reading.entries);
        }
    }
}

impl Reading<'_> {
    /// Takes entries from the tail, or returns where on disk to continue.
    fn step(&mut self, group: &Group) -> Result<Option<Stretch>, Error> {
        if let Some(floor) = group.hard.floor
            && self.next <= floor.index
        {
            let error = Error::Trimmed { group: self.group, index: self.next, floor };
            return if self.entries.is_empty() { Err(error) } else { Ok(None) };
        }
        let end = self.to.min(group.next_index());
        if self.next >= end {
            return Ok(None);
        }
        let tail_first = group.tail.first().unwrap_or(u64::MAX);
        if self.next >= tail_first {
            while self.next < end
                && let Some((position, bytes)) = group.tail.get(self.next)
                && self.take(*position, bytes.clone())
            {}
            return Ok(None);
        }
        let run = group.index.run_of(self.next).expect("an entry before the tail is durable");
        let end = end.min(run.last + 1).min(tail_first);
        let frames = match &run.frames {
            Frames::Open(frames) => Frames::Open(pick(frames, self.next, end, self.left).to_vec()),
            Frames::Sealed(sealed) => Frames::Sealed(*sealed),
        };
        Ok(Some(Stretch { segment: run.segment.clone(), term: run.term, end, frames }))
    }

    /// Adds an entry; false if there is no more room for it.
    fn take(&mut self, position: Position, bytes: Bytes) -> bool {
        assert_eq!(position.index, self.next, "entries are read without a gap");
        let length = (self.shared.options.weigher)(&bytes);
        if length > self.left && !self.entries.is_empty() {
            return false;
        }
        self.left = self.left.saturating_sub(length);
        self.next += 1;
        self.entries.push((position, bytes));
        true
    }

    /// Reads from disk; false if there is no more room.
    fn read_stretch(&mut self, stretch: &Stretch) -> Result<bool, Error> {
        let list;
        let frames = match &stretch.frames {
            Frames::Open(frames) => frames.as_slice(),
            Frames::Sealed(sealed) => {
                list = self.shared.cache.get(&stretch.segment, self.group, sealed, &self.shared.damage)?;
                pick(&list, self.next, stretch.end, self.left)
            }
        };
        let before = self.next;
        let mut rest = frames;
        while let Some((first, _)) = rest.split_first() {
            let (together, later) = rest.split_at(adjacent(rest));
            let last = together.last().unwrap_or(first);
            let length = last.offset + last.length - first.offset;
            let bytes = Bytes::from(stretch.segment.read(u64::from(first.offset), length as usize)?);
            for (at, frame) in together.iter().enumerate() {
                let start = (frame.offset - first.offset) as usize;
                let bytes = bytes.slice(start..start + frame.length as usize);
                let following = together.get(at + 1).or(later.first());
                let end = following.map_or(stretch.end, |frame| frame.first.min(stretch.end));
                if !self.read_frame(stretch, frame, bytes, end)? {
                    return Ok(false);
                }
            }
            rest = later;
        }
        if self.next == before {
            let what = "an entry is missing from the list of frames";
            return Err(stretch.segment.corrupt(0, Some(self.group), what));
        }
        Ok(true)
    }

    /// Takes the entries of one frame below `end`; false if there is no more room.
    fn read_frame(&mut self, stretch: &Stretch, at: &FrameAt, bytes: Bytes, end: u64) -> Result<bool, Error> {
        let group = self.group;
        let corrupt = |what| Err(stretch.segment.corrupt(u64::from(at.offset), Some(group), what));
        let Some((head, length)) = frame::decode(&bytes, stretch.segment.seed) else {
            return corrupt("the checksum of a frame does not match");
        };
        if length != bytes.len() || head.kind != Kind::Entries || head.group != self.group {
            return corrupt("an unexpected frame");
        }
        if head.index != at.first || head.term != stretch.term || head.count != at.count {
            return corrupt("unexpected entries in a frame");
        }
        let bytes = match &stretch.segment.sealer(self.group) {
            None => bytes,
            Some(sealer) => match frame::open(&bytes, sealer) {
                Some(opened) => opened,
                None => return corrupt("the entries of a frame do not decrypt"),
            },
        };
        let mut room = true;
        let ranges = frame::entry_ranges(&bytes, head.count, |ordinal, range| {
            let index = head.index + u64::from(ordinal);
            if room && index >= self.next && index < end {
                let position = Position::new(head.term, index);
                room = self.take(position, bytes.slice(range));
            }
        });
        match ranges {
            Some(()) => Ok(room),
            None => corrupt("the lengths of a frame's entries do not add up"),
        }
    }
}

/// The frames of a run that hold entries from `next` up to, not including, `end`: enough of them to find `bytes`
/// bytes in, and at least one.
fn pick(frames: &[FrameAt], next: u64, end: u64, bytes: usize) -> &[FrameAt] {
    let start = frames.partition_point(|frame| frame.first <= next).saturating_sub(1);
    let frames = &frames[start..];
    let mut found = 0;
    let mut count = 0;
    for frame in frames {
        // The first frame may begin long before `next`, so it is not counted.
        if frame.first >= end || (count > 1 && found >= bytes) {
            break;
        }
        found += if count == 0 { 0 } else { frame.length as usize };
        count += 1;
    }
    &frames[..count]
}

/// How many of the frames, from the first on, to read at once.
fn adjacent(frames: &[FrameAt]) -> usize {
    let start = frames.first().map_or(0, |frame| u64::from(frame.offset));
    let mut end = start;
    let mut count = 0;
    for frame in frames {
        let offset = u64::from(frame.offset);
        let next_end = offset + u64::from(frame.length);
        if count > 0 && (offset - end > READ_GAP_BYTES || next_end - start > READ_BYTES_MAX) {
            break;
        }
        end = next_end;
        count += 1;
    }
    count
}
