//! The writer: takes what waits, encodes it into one buffer per lane, writes and syncs. Only the writer writes
//! frames. Updating memory afterwards is in `commit.rs`, moving on to another segment in `roll.rs`.

use std::{
    collections::{BTreeMap, VecDeque},
    io, mem,
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

use watertable_core::model::id::{GroupId, Position};
use watertable_encryption::Sealer;

use super::{
    error::Error,
    frame::{self, FRAME_HEADER_BYTES, Head, Kind, align, narrow},
    group::{Cell, Hard},
    handle::{Done, Shared, WriteBatch, Writing},
    pages::{PAGE_BYTES, Pages},
    queue::{Action, Operation},
    recover::Recovered,
    run::{FrameAt, first_index},
    segment::{FRAME_AT_BYTES, Lane, RUN_BYTES, Segment, TRAILER_BYTES},
};

/// Most bytes of an entries frame, unless one entry is larger. A read verifies whole frames, so they are kept small.
const FRAME_BYTES_MAX: u64 = 1 << 20;
/// A buffer that grew beyond this is shrunk again.
const BUFFER_BYTES_MAX: usize = 16 << 20;

/// The durable state of a group.
pub(super) struct Durable {
    pub hard: Hard,
    pub cell: Arc<Cell>,
}

/// A segment on disk, and how many of its runs still count.
pub(super) struct Live {
    pub segment: Arc<Segment>,
    pub runs: usize,
    pub sealed: bool,
    /// Whether an entry in it may have to be erased; see `Options::holds_data`.
    pub has_data: bool,
}

/// The segment of a lane that is being written.
pub(super) struct Active {
    pub segment: Arc<Segment>,
    /// Where the next write goes: everything before is written and synced.
    pub position: u64,
    /// The life of its next frames.
    pub life: u32,
    /// Data at `position` may look like frames of this life: begin a new life before writing.
    pub reopen: bool,
    /// Most bytes that footer and trailer will take.
    pub footer_bytes: u64,
    /// Groups that may have runs in it.
    pub cells: BTreeMap<GroupId, Arc<Cell>>,
    /// Whether the keeper was asked for the next segment's file.
    pub asked: bool,
    /// From the first write on.
    pages: Option<Pages>,
}

impl Active {
    pub(crate) fn new(segment: Arc<Segment>, position: u64, life: u32) -> Self {
        let (cells, footer_bytes) = (BTreeMap::new(), TRAILER_BYTES);
        Self { segment, position, life, reopen: false, footer_bytes, cells, asked: false, pages: None }
    }

    /// Writes at `offset`. What follows in the same page may be cleared.
    pub(crate) fn write(&mut self, shared: &Shared, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (segment, end) = (&self.segment, offset + bytes.len() as u64);
        if !shared.options.writes_pages {
            segment.claim(end);
            return segment.file.write_at(offset, bytes);
        }
        segment.claim(end.next_multiple_of(PAGE_BYTES));
        let pages =
            self.pages.get_or_insert_with(|| Pages::open(&*shared.files, &segment.file, &segment.path));
        pages.write(offset, bytes)
    }

    /// Counts the bytes of a run with this many frames in the footer.
    pub(crate) fn count_run(&mut self, frames: usize) {
        self.footer_bytes += RUN_BYTES + frames as u64 * FRAME_AT_BYTES;
    }
}

/// What the writer keeps of a lane.
#[derive(Default)]
pub(super) struct LaneFile {
    pub active: Option<Active>,
    /// Frames of the current batch, to be written at the active segment's position.
    pub buffer: Vec<u8>,
    pub frames: u32,
    /// The segment and the bytes in it to which the current batch was written and synced.
    pub synced: Option<(u64, Range<u64>)>,
}

/// An encoded operation of the current batch.
pub(super) struct Encoded {
    pub operation: Operation,
    /// Its lane; `None` if it waits for both.
    pub lane: Option<Lane>,
    /// How many entries frames it became.
    pub frames: usize,
}

/// An entries frame of the current batch.
pub(super) struct Placed {
    pub term: u64,
    pub number: u64,
    pub frame: FrameAt,
}

/// See above.
pub(super) struct Writer {
    pub shared: Arc<Shared>,
    pub lanes: [LaneFile; 2],
    pub groups: BTreeMap<GroupId, Durable>,
    pub live: BTreeMap<u64, Live>,
    pub number: u64,
    pub life: u32,
    /// Whether the log gets enough entries to fill segments.
    pub fills_segments: bool,
    /// Whether entries count as dead only because of a [cut](crate::Log::cut) that may never be confirmed.
    pub has_unconfirmed_cut: bool,
    /// The current batch, in order.
    pub batch: Vec<Encoded>,
    pub placed: Vec<Placed>,
    /// Operations that the disk had no space for.
    pub refused: Vec<Operation>,
    /// The durable appends in tails, oldest first: a group, and the index behind the last entry.
    pub evictable: VecDeque<(Arc<Cell>, u64)>,
    pub evictable_max: usize,
    /// Callbacks to call once no lock is held, and their results.
    pub finished: Vec<(Done, Result<(), Error>)>,
}

impl Writer {
    pub(crate) fn new(shared: Arc<Shared>, recovered: Recovered) -> Self {
        shared.counters.sequence.store(recovered.sequence, Ordering::Relaxed);
        let lanes = recovered.actives.map(|active| LaneFile { active, ..LaneFile::default() });
        let due = shared.options.erasure_deadline_after_start();
        for sequence in recovered.suspects {
            shared.leftovers.note_entries(sequence, due);
        }
        let whole =
            recovered.live.values().filter(|live| live.segment.capacity >= shared.options.segment_bytes);
        let fills_segments = shared.keeper.has_spare() || whole.count() > Lane::ALL.len();
        Self {
            shared,
            lanes,
            fills_segments,
            has_unconfirmed_cut: recovered.cut.is_some(),
            groups: recovered.groups,
            live: recovered.live,
            number: recovered.number,
            life: recovered.life,
            batch: Vec::new(),
            placed: Vec::new(),
            refused: Vec::new(),
            evictable: VecDeque::new(),
            evictable_max: 1024,
            finished: Vec::new(),
        }
    }

    /// Writes or refuses all of `operations`, and puts the results into `finished`.
    pub(crate) fn run(&mut self, operations: Vec<Operation>) {
        let mut operations = VecDeque::from(operations);
        let outcome = loop {
            let Some(operation) = operations.front() else { break self.flush() };
            let (lane, frames, ends_batch) = match self.encode(operation) {
                Ok(encoded) => encoded,
                Err(error) => break Err(error),
            };
            let operation = operations.pop_front().expect("the operation just encoded");
            self.batch.push(Encoded { operation, lane, frames });
            if ends_batch && let Err(error) = self.flush() {
                break Err(error);
            }
        };
        if let Err(error) = outcome.and_then(|()| self.end_due_segments()) {
            self.give_up(&error, operations);
        }
        self.install_compacted();
        self.publish();
    }

    /// Encodes an operation into its lane's buffer. Returns the lane (`None`: it waits for both), how many entries
    /// frames it became, and whether the batch must end with it.
    fn encode(&mut self, operation: &Operation) -> Result<(Option<Lane>, usize, bool), Error> {
        let Some((cell, action)) = &operation.work else { return Ok((None, 0, false)) };
        let lane = self.groups.get(&cell.id).map_or(Lane::Plain, |durable| durable.hard.lane);
        let at = |position: Position| (position.index, position.term);
        let (kind, (index, term), payload): (Kind, (u64, u64), &[u8]) = match action {
            Action::Nothing => return Ok((Some(lane), 0, false)),
            Action::Append { entries, .. } => {
                let frames = self.encode_append(lane, cell.id, entries)?;
                return Ok((Some(lane), frames, false));
            }
            Action::Truncate { after } => {
                (Kind::Truncate, (first_index(*after), after.map_or(0, |after| after.term)), &[])
            }
            Action::Vote(vote) => (Kind::Vote, (0, 0), vote),
            Action::Floor(upto) => (Kind::Floor, at(*upto), &[]),
            Action::Lane(Lane::Plain) => (Kind::Lane, (0, 0), &[Lane::Plain as u8]),
            Action::Lane(Lane::Stream) => (Kind::Lane, (0, 0), &[Lane::Stream as u8]),
            Action::Remove => (Kind::Remove, (0, 0), &[]),
        };
        let bytes = align((FRAME_HEADER_BYTES + payload.len()) as u64);
        self.make_room(lane, bytes, 0)?;
        let head = Head { number: 0, group: cell.id, index, term, life: 0, batch: 0, count: 0, kind };
        self.put(lane, head, |buffer, segment, head| frame::encode(buffer, segment.seed, head, payload));
        // After either of these the group may continue in another lane, which must not be in the same write.
        let ends_batch = matches!(action, Action::Lane(_) | Action::Remove);
        Ok((Some(lane), 0, ends_batch))
    }

    /// Encodes an append: one frame per term, and a new one every `FRAME_BYTES_MAX`. Returns the number of frames.
    fn encode_append(
        &mut self,
        lane: Lane,
        group: GroupId,
        entries: &[(Position, bytes::Bytes)],
    ) -> Result<usize, Error> {
        let chunks: Vec<_> = Chunks(entries).collect();
        let sealed = if self.shared.options.encryption.is_some() { Sealer::OVERHEAD_BYTES as u64 } else { 0 };
        let bytes = chunks.iter().map(|chunk| align(frame::entries_frame_bytes(chunk) + sealed)).sum();
        self.make_room(lane, bytes, chunks.len() as u64)?;
        for &chunk in &chunks {
            let (first, _) = chunk.first().expect("a chunk has an entry");
            let count = narrow(chunk.len());
            let (index, term) = (first.index, first.term);
            let head = Head { number: 0, group, index, term, life: 0, batch: 0, count, kind: Kind::Entries };
            let (number, offset, length) = self.put(lane, head, |buffer, segment, head| {
                frame::encode_entries(buffer, segment.seed, segment.sealer(group).as_ref(), head, chunk)
            });
            let frame = FrameAt { first: index, offset, length, count };
            self.placed.push(Placed { term, number, frame });
        }
        Ok(chunks.len())
    }

    /// Puts a frame into a lane's buffer; there must be room. Returns its number, offset and length.
    fn put(
        &mut self,
        lane: Lane,
        mut head: Head,
        encode: impl FnOnce(&mut Vec<u8>, &Segment, &Head) -> u32,
    ) -> (u64, u32, u32) {
        let LaneFile { active, buffer, frames, .. } = &mut self.lanes[lane as usize];
        let active = active.as_ref().expect("room was made in a segment");
        assert!(!active.reopen, "a new life begins before the first frame is put");
        head.number = self.number;
        head.life = active.life;
        head.batch = narrow(active.position as usize);
        let offset = narrow(active.position as usize + buffer.len());
        let length = encode(buffer, &active.segment, &head);
        self.number += 1;
        *frames += 1;
        (head.number, offset, length)
    }

    /// Writes and syncs the current batch, then commits it in memory. If one lane has no space, the other's part is
    /// still committed.
    pub(crate) fn flush(&mut self) -> Result<(), Error> {
        let mut failed = [None, None];
        for lane in Lane::ALL {
            match self.write_lane(lane) {
                Err(error @ Error::Full { .. }) => failed[lane as usize] = Some(error),
                other => other?,
            }
        }
        self.commit(&failed);
        failed.into_iter().flatten().next().map_or(Ok(()), Err)
    }

    fn write_lane(&mut self, lane: Lane) -> Result<(), Error> {
        let clock = self.shared.options.clock.clone();
        let LaneFile { active, buffer, frames, synced } = &mut self.lanes[lane as usize];
        if buffer.is_empty() {
            return Ok(());
        }
        let active = active.as_mut().expect("frames are put where there is a segment");
        let bytes = buffer.len();
        let frames = mem::take(frames);
        let begun = clock();
        let written = active.write(&self.shared, active.position, buffer);
        let segment = &active.segment;
        buffer.clear();
        if buffer.capacity() > BUFFER_BYTES_MAX {
            buffer.shrink_to(BUFFER_BYTES_MAX);
        }
        if let Err(error) = written.map_err(Error::writing("write", &segment.path)) {
            // Part of it may be on disk now. A new life keeps recovery from taking that for what is written next.
            self.life += 1;
            active.reopen = true;
            self.shared.leftovers.note_tail(segment.sequence, self.shared.options.erasure_deadline());
            return Err(error);
        }
        let write_done = clock();
        segment.file.sync_data().map_err(Error::syncing(&segment.path))?;
        let sync_done = clock();
        *synced = Some((segment.sequence, active.position..active.position + bytes as u64));
        active.position += bytes as u64;
        let (write, sync) = (write_done.saturating_sub(begun), sync_done.saturating_sub(write_done));
        self.observe(&WriteBatch { lane, frames, bytes, write, sync });
        self.look_ahead(lane);
        Ok(())
    }

    fn observe(&self, batch: &WriteBatch) {
        let counters = &self.shared.counters;
        counters.batches.fetch_add(1, Ordering::Relaxed);
        counters.syncs.fetch_add(1, Ordering::Relaxed);
        counters.frames.fetch_add(u64::from(batch.frames), Ordering::Relaxed);
        counters.bytes.fetch_add(batch.bytes as u64, Ordering::Relaxed);
        let nanos = u64::try_from(batch.sync.as_nanos()).unwrap_or(u64::MAX);
        counters.sync_nanos.fetch_add(nanos, Ordering::Relaxed);
        if let Some(observer) = &self.shared.options.observer {
            observer(batch);
        }
    }

    /// Has the keeper prepare the file space needed soon.
    fn look_ahead(&mut self, lane: Lane) {
        let Some(active) = self.lanes[lane as usize].active.as_mut() else { return };
        if !matches!(self.shared.options.writing, Writing::Threads) {
            return;
        }
        self.shared.keeper.fill(&active.segment, active.position);
        // Once a log has filled a segment it always keeps a spare, which also gives a full disk some room.
        if !active.asked && (self.fills_segments || active.position > active.segment.capacity / 2) {
            active.asked = true;
            self.shared.keeper.prepare();
        }
    }
}

/// Splits entries where the term changes or a frame is full.
struct Chunks<'a>(&'a [(Position, bytes::Bytes)]);

impl<'a> Iterator for Chunks<'a> {
    type Item = &'a [(Position, bytes::Bytes)];

    fn next(&mut self) -> Option<Self::Item> {
        let (first, _) = self.0.first()?;
        let mut bytes = FRAME_HEADER_BYTES as u64;
        let mut count = 0;
        for (position, payload) in self.0 {
            bytes += 4 + payload.len() as u64;
            if position.term != first.term || (count > 0 && bytes > FRAME_BYTES_MAX) {
                break;
            }
            count += 1;
        }
        let (chunk, rest) = self.0.split_at(count);
        self.0 = rest;
        Some(chunk)
    }
}
