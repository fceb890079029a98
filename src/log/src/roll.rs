//! Moving on to another segment: making it, and sealing the one before. The current batch is written first, so that
//! the new segment's checkpoint reflects exactly what is durable.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use watertable_core::model::id::GroupId;

use super::{
    error::Error,
    files::File,
    frame::{self, FRAME_HEADER_BYTES, Head, Kind, align, narrow},
    keeper::{Spare, spare_dir},
    pages::PAGE_BYTES,
    run::Frames,
    segment::{
        CAPACITY_MAX, FRAME_AT_BYTES, HEADER_BYTES, Header, Lane, RUN_BYTES, SealedFrames, SealedRun,
        Segment, TRAILER_BYTES, Trailer, encode_checkpoint, encode_frames, file_name, lane_dir,
    },
    writer::{Active, Live, Writer},
};

/// One part in this many of a segment is kept for frames without entries: a full disk must still accept a trim.
const RESERVE_DIVISOR: u64 = 64;

/// Why a lane moves on to another segment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// The lane needs room for so many bytes.
    Room(u64),
    /// The segment has leftovers that are due. Such a lane is slow, and needs no spare.
    Erasure,
}

/// A file in `spare/` that is about to become a segment.
struct NewFile {
    file: Arc<dyn File>,
    path: PathBuf,
    /// Up to which offset it is written.
    filled: u64,
    /// When its old frames are due to be erased, if it has any.
    due: Option<Duration>,
}

impl Writer {
    /// The sequence number that the next segment gets. Only the writer changes it.
    pub(crate) fn sequence(&self) -> u64 {
        self.shared.counters.sequence.load(Ordering::Relaxed)
    }

    /// Makes sure that a lane has room for `bytes` of frames, `entries_frames` of them with entries.
    pub(crate) fn make_room(&mut self, lane: Lane, bytes: u64, entries_frames: u64) -> Result<(), Error> {
        let footer = entries_frames * (RUN_BYTES + FRAME_AT_BYTES);
        if !self.has_room(lane, bytes + footer, entries_frames == 0) {
            self.flush()?;
        }
        if !self.has_room(lane, bytes + footer, entries_frames == 0) {
            self.fills_segments |= self.lanes[lane as usize].active.is_some();
            self.roll(lane, Reason::Room(bytes + footer))?;
        }
        if self.lanes[lane as usize].active.as_ref().is_some_and(|active| active.reopen) {
            self.reopen(lane)?;
        }
        Ok(())
    }

    /// Whether a lane's segment has little room left for small entries that take no more space on the disk.
    pub(crate) fn is_crammed(&self, lane: Lane) -> bool {
        let Some(active) = &self.lanes[lane as usize].active else { return false };
        let some = active.segment.capacity / RESERVE_DIVISOR;
        !self.has_room(lane, some, false) || active.segment.filled() < active.position + some
    }

    fn has_room(&self, lane: Lane, bytes: u64, reserve: bool) -> bool {
        let file = &self.lanes[lane as usize];
        let Some(active) = &file.active else { return false };
        // Whether the frames in the buffer begin runs is not known yet, so assume that each does.
        let pending = file.buffer.len() as u64 + u64::from(file.frames) * (RUN_BYTES + FRAME_AT_BYTES);
        let reopen = if active.reopen { FRAME_HEADER_BYTES as u64 } else { 0 };
        let reserved = if reserve { 0 } else { active.segment.capacity / RESERVE_DIVISOR };
        let taken = active.position + pending + reopen + active.footer_bytes + reserved;
        taken + bytes <= active.segment.capacity
    }

    /// Begins a new life in a segment written before: recovery then ignores whatever older data follows in the file.
    /// This is durable before any other frame of the new life is written.
    fn reopen(&mut self, lane: Lane) -> Result<(), Error> {
        let (life, number) = (self.life, self.number);
        let file = &mut self.lanes[lane as usize];
        assert!(file.buffer.is_empty(), "a life begins before its first frame is put");
        let active = file.active.as_mut().expect("the caller has looked it up");
        assert!(life > active.life, "life {life} is newer than {}", active.life);
        let segment = active.segment.clone();
        let batch = narrow(active.position as usize);
        let (group, kind) = (GroupId(0), Kind::Open);
        let head = Head { number, group, index: 0, term: 0, life, batch, count: 0, kind };
        let mut frame = Vec::new();
        frame::encode(&mut frame, segment.seed, &head, &[]);
        active
            .write(&self.shared, active.position, &frame)
            .map_err(Error::writing("write", &segment.path))?;
        segment.file.sync_data().map_err(Error::syncing(&segment.path))?;
        self.shared.counters.syncs.fetch_add(1, Ordering::Relaxed);
        active.position += frame.len() as u64;
        active.life = life;
        active.reopen = false;
        self.number += 1;
        Ok(())
    }

    /// Moves on to another segment although the lane's last one has room. The current batch must be empty.
    pub(crate) fn roll_early(&mut self, lane: Lane) -> Result<(), Error> {
        if let Some(active) = &self.lanes[lane as usize].active {
            active.segment.end_early();
        }
        self.roll(lane, Reason::Erasure)?;
        // The lane may get no write for long, and only writes make the keeper allocate space ahead. Without that space the
        // log would be crammed once the disk is full, and would refuse the very entries that free space.
        let segment = &self.lanes[lane as usize].active.as_ref().expect("the segment just made").segment;
        let reserve_bytes = segment.capacity / RESERVE_DIVISOR;
        if let Err(error) = segment.fill(&*self.shared.files, 2 * reserve_bytes) {
            tracing::warn!(%error, file = ?segment, "could not allocate the reserve of a new segment");
        }
        Ok(())
    }

    /// Seals a lane's segment and makes another. The current batch must be empty.
    fn roll(&mut self, lane: Lane, reason: Reason) -> Result<(), Error> {
        let bytes = match reason {
            Reason::Room(bytes) => bytes,
            Reason::Erasure => 0,
        };
        let checkpoint =
            encode_checkpoint(self.groups.iter().map(|(group, durable)| (*group, &durable.hard)));
        let fixed = align(HEADER_BYTES + checkpoint.len() as u64) + TRAILER_BYTES + FRAME_HEADER_BYTES as u64;
        let needed = (fixed + bytes) * RESERVE_DIVISOR / (RESERVE_DIVISOR - 1);
        let usual = self.shared.options.segment_bytes;
        let capacity = usual.max(needed.next_multiple_of(PAGE_BYTES));
        assert!(capacity <= CAPACITY_MAX, "a segment of {capacity} bytes is too large");
        // Make the file before sealing: if that fails, the old segment's reserve can still be written to.
        let new = self.new_file(capacity, reason)?;
        let path = new.path.clone();
        let made = self
            .settle_others(lane)
            .and_then(|()| self.seal(lane))
            .and_then(|()| self.make_segment(lane, capacity, &checkpoint, new));
        if made.is_err() {
            // It never became a segment. If this fails, the next start removes it.
            let _ = self.shared.files.remove(&path);
        }
        made?;
        self.release_dead();
        Ok(())
    }

    /// Refused frames may still be found in the other lane's segment, and no checkpoint may be newer than such
    /// frames. So the other lane first begins a new life, or is sealed if it has no room for that.
    fn settle_others(&mut self, lane: Lane) -> Result<(), Error> {
        for other in Lane::ALL.into_iter().filter(|other| *other != lane) {
            if self.lanes[other as usize].active.as_ref().is_some_and(|active| active.reopen) {
                if self.has_room(other, 0, true) { self.reopen(other)? } else { self.seal(other)? }
            }
        }
        Ok(())
    }

    /// A file for a segment: a spare, or a new one.
    fn new_file(&mut self, capacity: u64, reason: Reason) -> Result<NewFile, Error> {
        let shared = &self.shared;
        if capacity == shared.options.segment_bytes
            && reason != Reason::Erasure
            && let Some(Spare { path, due }) = shared.keeper.take_spare()
        {
            let file = shared.files.open(&path).map_err(Error::writing("open", &path))?;
            return Ok(NewFile { file, path, filled: capacity, due });
        }
        let free = shared.files.free_bytes(&shared.dir).map_err(Error::writing("measure", &shared.dir))?;
        if free < shared.options.free_bytes_min.saturating_add(capacity) {
            return Err(shared.full());
        }
        let path = shared.keeper.new_path(shared);
        let file = shared.files.create(&path).map_err(Error::writing("create", &path))?;
        Ok(NewFile { file, path, filled: 0, due: None })
    }

    /// Makes a file the lane's segment. Header and checkpoint are durable before it gets the segment's name.
    fn make_segment(
        &mut self,
        lane: Lane,
        capacity: u64,
        checkpoint: &[u8],
        new: NewFile,
    ) -> Result<(), Error> {
        let NewFile { file, ref path, filled, due } = new;
        let sequence = self.sequence();
        let encryption = self.shared.options.encryption.as_ref();
        let header = Header {
            is_encrypted: encryption.is_some(),
            lane,
            sequence,
            capacity,
            number: self.number,
            life: self.life,
            checkpoint_bytes: narrow(checkpoint.len()),
            checkpoint_crc: crc32c::crc32c_append(frame::seed(sequence), checkpoint),
        };
        let mut bytes = header.encode().to_vec();
        bytes.extend_from_slice(checkpoint);
        bytes.resize(header.frames_start() as usize, 0);
        file.write_at(0, &bytes).map_err(Error::writing("write", path))?;
        file.sync_data().map_err(Error::syncing(path))?;
        let shared = &self.shared;
        let dir = lane_dir(&shared.dir, lane);
        let name = dir.join(file_name(sequence));
        shared.files.rename(path, &name).map_err(Error::writing("rename", path))?;
        for dir in [&dir, &spare_dir(&shared.dir)] {
            shared.files.sync_dir(dir).map_err(Error::syncing(dir))?;
        }
        shared.counters.syncs.fetch_add(3, Ordering::Relaxed);
        shared.counters.rolls.fetch_add(1, Ordering::Relaxed);
        let filled = filled.max(header.frames_start());
        let segment = Segment::new(file, name, &header, filled, encryption);
        let segment = Arc::new(segment.expect("what is encrypted now has a key"));
        self.live
            .insert(sequence, Live { segment: segment.clone(), runs: 0, sealed: false, has_data: false });
        if let Some(due) = due {
            self.shared.leftovers.note_tail(sequence, due);
        }
        self.lanes[lane as usize].active = Some(Active::new(segment, header.frames_start(), self.life));
        self.shared.counters.sequence.store(sequence + 1, Ordering::Relaxed);
        Ok(())
    }

    /// Seals a lane's segment with the index of its frames.
    fn seal(&mut self, lane: Lane) -> Result<(), Error> {
        let file = &mut self.lanes[lane as usize];
        assert!(file.buffer.is_empty(), "a segment is sealed between batches");
        let Some(mut active) = file.active.take() else { return Ok(()) };
        let segment = active.segment.clone();
        let (bytes, trailer, sealed) = encode_footer(&active);
        assert!(
            active.position + bytes.len() as u64 + TRAILER_BYTES <= segment.capacity,
            "the footer fits into {segment:?}"
        );
        let written = active
            .write(&self.shared, active.position, &bytes)
            .and_then(|()| active.write(&self.shared, segment.capacity - TRAILER_BYTES, &trailer.encode()))
            .map_err(Error::writing("write", &segment.path));
        if let Err(error) = written {
            // It is not sealed, and will be continued when there is space.
            file.active = Some(active);
            return Err(error);
        }
        segment.file.sync_data().map_err(Error::syncing(&segment.path))?;
        self.shared.counters.syncs.fetch_add(1, Ordering::Relaxed);
        for (group, number, frames) in sealed {
            let cell = active.cells.get(&group).expect("a run sealed is of a group in the segment");
            let mut locked = cell.lock();
            for run in locked.index.runs_in(segment.sequence).filter(|run| run.number == number) {
                run.frames = Frames::Sealed(frames);
            }
            locked.index.end_run();
        }
        self.live.get_mut(&segment.sequence).expect("an active segment is live").sealed = true;
        Ok(())
    }
}

/// A sealed run: its group, its number, and where the footer lists its frames.
type Listed = (GroupId, u64, SealedFrames);

/// Encodes the footer of a segment, and the trailer that points to it. Lists where each run's frames are in it.
fn encode_footer(active: &Active) -> (Vec<u8>, Trailer, Vec<Listed>) {
    let segment = &active.segment;
    let (mut bytes, mut table, mut listed) = (Vec::new(), Vec::new(), Vec::new());
    for (group, cell) in &active.cells {
        let mut locked = cell.lock();
        for run in locked.index.runs_in(segment.sequence) {
            let Frames::Open(frames) = &run.frames else {
                panic!("a run of {segment:?} is sealed before the segment is");
            };
            let frames = encode_frames(&mut bytes, active.position, segment.seed, frames);
            let (first, last, term, number) = (run.first, run.last, run.term, run.number);
            SealedRun { group: *group, first, last, term, number, frames }.encode(&mut table);
            listed.push((*group, number, frames));
        }
    }
    let trailer = Trailer {
        sequence: segment.sequence,
        frames_end: active.position,
        runs_offset: active.position + bytes.len() as u64,
        runs: narrow(listed.len()),
        runs_crc: crc32c::crc32c_append(segment.seed, &table),
    };
    bytes.extend_from_slice(&table);
    (bytes, trailer, listed)
}
