//! Recovery: rebuilds the state of every group from the files.
//!
//! 1. Read every segment's header, and the run table of every sealed one. Only the last segment of a lane may be
//!    unsealed.
//! 2. Scan the last segment of each lane frame by frame (`scan.rs`).
//! 3. Hard state is the checkpoint with the highest number, plus the scanned frames from that number on. No other
//!    segment has such frames: all frames before a lane's last segment have lower numbers than that segment's
//!    checkpoint, and so than the highest.
//! 4. A group's index is all its runs, from footers and scans, by number: the newest wins. Clipped to the floor and
//!    the last position it must have no gap, or a file is missing.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use watertable_core::model::id::{GroupId, Position};
use watertable_encryption::Encryption;

use super::{
    correction::correct_record,
    cut::{self, Cut},
    error::Error,
    files::Files,
    frame::{Head, Kind},
    group::{Cell, Hard},
    handle::Options,
    queue::Action,
    run::{FrameAt, Frames, Index, Run},
    scan::{Scan, Scanned, scan},
    segment::{
        self, HEADER_BYTES, Header, Lane, SealedRun, Segment, TRAILER_BYTES, decode_checkpoint, lane_dir,
        sequence_of,
    },
    structure::{corrected_checkpoint, corrected_runs},
    witness::states_after_lost_writes,
    writer::{Active, Durable, Live},
};

/// What the writer starts from.
pub(super) struct Recovered {
    pub groups: BTreeMap<GroupId, Durable>,
    pub actives: [Option<Active>; 2],
    pub live: BTreeMap<u64, Live>,
    /// The sequences of the segments that may hold leftovers.
    pub suspects: Vec<u64>,
    /// The sequences of the segments in which the start has met damage.
    pub damaged: Vec<u64>,
    /// For each lane, the sequence of its last segment and the end of that segment's frames; zeros if it has none.
    pub ends: [(u64, u64); 2],
    /// The trims and truncations of a damaged last write that `groups` already reflect. They must be written again.
    pub redone: Vec<(GroupId, Action)>,
    /// The damage at which a lane was cut.
    pub cut: Option<Error>,
    /// Number of the next frame.
    pub number: u64,
    /// Life of this process.
    pub life: u32,
    /// Sequence of the next segment.
    pub sequence: u64,
}

/// A segment and its header.
struct Found {
    segment: Arc<Segment>,
    header: Header,
    /// Whether its header or its index had a wrong byte.
    is_corrected: bool,
}

/// The contents of a lane.
#[derive(Default)]
struct LaneFound {
    segments: Vec<Found>,
    /// Runs of the sealed segments, with their segments.
    runs: Vec<(SealedRun, Arc<Segment>)>,
    /// Frames of the last segment.
    scan: Option<Scan>,
    /// Whether the last segment is sealed, too: then its frames are in `runs`.
    sealed: bool,
}

/// Recovers the log in `dir`. Writes nothing, so a crash during recovery changes nothing.
pub(super) fn recover(files: &dyn Files, dir: &Path, options: &Options) -> Result<Recovered, Error> {
    match attempt(files, dir, options, None) {
        Err(error @ Error::Corrupt { .. }) if options.cuts_at_damage => {
            attempt(files, dir, options, Some(error))
        }
        recovered => recovered,
    }
}

/// `earlier_error`: why an attempt has failed, if the log may be cut.
fn attempt(
    files: &dyn Files,
    dir: &Path,
    options: &Options,
    earlier_error: Option<Error>,
) -> Result<Recovered, Error> {
    let lanes = [read_lane(files, dir, Lane::Plain, options)?, read_lane(files, dir, Lane::Stream, options)?];
    let cuts: Vec<&Cut> = lanes.iter().filter_map(|lane| lane.scan.as_ref()?.cut.as_ref()).collect();
    // A crash may have interrupted the confirmation of a cut. The cut segment is then sealed, and its footer hides the damage.
    let interrupted_cut = earlier_error.filter(|_| lanes.iter().any(|lane| lane.sealed));
    let cut = cuts.first().map(|cut| cut.error.clone()).or(interrupted_cut);
    let mut damaged: Vec<u64> = lanes.iter().flat_map(damaged_segments).collect();
    let hard = recover_hard(&lanes, cut.is_some(), &mut damaged)?;
    let mut indexes = recover_indexes(&lanes);
    let mut groups = BTreeMap::new();
    let mut live: BTreeMap<u64, Live> = BTreeMap::new();
    for lane in &lanes {
        let last = lane.segments.last().map(|found| found.segment.sequence);
        for Found { segment, .. } in &lane.segments {
            let sealed = Some(segment.sequence) != last || lane.sealed;
            live.insert(segment.sequence, Live { segment: segment.clone(), runs: 0, sealed, has_data: true });
        }
    }
    let ends = lanes.each_ref().map(|lane| {
        let last = lane.segments.last().zip(lane.scan.as_ref());
        last.map_or((0, 0), |(found, scan)| (found.segment.sequence, scan.end))
    });
    let lost_states = states_after_lost_writes(files, dir, ends);
    let mut redone = Vec::new();
    for (group, mut hard) in hard {
        let mut index = indexes.remove(&group).unwrap_or_default();
        if cut.is_some() {
            // Nothing is written again: the checkpoint that confirms the cut has the result.
            drop_freed_entries(&mut hard, &mut index, &cut::state_after(&cuts, group));
        } else if let Some(lost) = lost_states.get(&group) {
            let actions = drop_freed_entries(&mut hard, &mut index, lost);
            redone.extend(actions.into_iter().map(|action| (group, action)));
        }
        index.clip(hard.floor, hard.last).map_err(|missing| lost(dir, group, missing))?;
        for run in index.runs() {
            live.get_mut(&run.segment.sequence).expect("a run is in a segment found").runs += 1;
        }
        let cell = Cell::new(group, hard.clone(), index);
        groups.insert(group, Durable { hard, cell });
    }
    let life = lanes.iter().flat_map(lives).max().unwrap_or(0) + 1;
    let number = lanes.iter().flat_map(numbers).max().unwrap_or(0);
    let sequence = live.last_key_value().map_or(1, |(sequence, _)| sequence + 1);
    let suspects = lanes.iter().flat_map(|lane| suspects(lane, &groups)).collect();
    let actives = lanes.map(|lane| active(lane, &groups));
    Ok(Recovered { groups, actives, live, suspects, damaged, ends, redone, cut, number, life, sequence })
}

/// A write that is lost may have trimmed, truncated or removed a group, and the entries that it freed may be gone by now. This
/// drops those entries again, and returns what it has done. `lost`: the group's state after that write. If the group ends up
/// shorter than that, the witness reports a lost end.
fn drop_freed_entries(hard: &mut Hard, index: &mut Index, lost: &Hard) -> Vec<Action> {
    let mut actions = Vec::new();
    if index.clip(hard.floor, hard.last).is_err()
        && let Some(floor) = lost.floor.filter(|floor| Some(*floor) > hard.floor)
    {
        hard.floor = Some(floor);
        hard.last = hard.last.filter(|last| last.index >= floor.index).or(Some(floor));
        actions.push(Action::Floor(floor));
    }
    if let Err(missing) = index.clip(hard.floor, hard.last) {
        let last_run = index.runs().iter().rfind(|run| run.first < missing);
        hard.last = last_run.map(|run| Position::new(run.term, missing - 1)).or(hard.floor);
        actions.push(Action::Truncate { after: hard.last });
    }
    actions
}

/// The segments of a lane that may hold leftovers. Only an unsealed segment was read far enough to rule that out.
fn suspects(lane: &LaneFound, groups: &BTreeMap<GroupId, Durable>) -> Vec<u64> {
    let mut sequences: Vec<u64> = lane.segments.iter().map(|found| found.segment.sequence).collect();
    let (Some(&last), Some(scan)) = (sequences.last(), &lane.scan) else { return sequences };
    let written: u64 = scan.frames.iter().map(|frame| u64::from(frame.head.count)).sum();
    let counting: u64 = groups.values().map(|durable| durable.cell.lock().index.entries_in(last)).sum();
    if !lane.sealed && !scan.has_stale_tail && written == counting {
        sequences.pop();
    }
    sequences
}

/// The sequences of the segments of a lane that needed a correction, or whose scan has met damage.
fn damaged_segments(lane: &LaneFound) -> impl Iterator<Item = u64> {
    let corrected = lane.segments.iter().filter(|found| found.is_corrected);
    let has_damaged_frame = lane.scan.as_ref().is_some_and(|scan| scan.is_damaged);
    let scanned = lane.segments.last().filter(|_| has_damaged_frame);
    corrected.chain(scanned).map(|found| found.segment.sequence)
}

fn lost(dir: &Path, group: GroupId, index: u64) -> Error {
    tracing::error!(%group, index, "an entry is missing from the log");
    Error::Corrupt {
        file: dir.into(),
        offset: 0,
        group: Some(group),
        what: "entries are missing (a segment file was deleted or replaced by an older one)",
    }
}

fn lives(lane: &LaneFound) -> impl Iterator<Item = u32> {
    let headers = lane.segments.iter().map(|found| found.header.life);
    headers.chain(lane.scan.iter().map(|scan| scan.life))
}

/// Lower bounds for the number of the next frame.
fn numbers(lane: &LaneFound) -> impl Iterator<Item = u64> {
    let headers = lane.segments.iter().map(|found| found.header.number);
    let frames = lane.scan.iter().flat_map(|scan| scan.frames.last()).map(|frame| frame.head.number + 1);
    headers.chain(frames)
}

/// Reads the headers, the run tables and the last segment of a lane.
fn read_lane(files: &dyn Files, dir: &Path, lane: Lane, options: &Options) -> Result<LaneFound, Error> {
    let encryption = options.encryption.as_ref();
    let dir = lane_dir(dir, lane);
    let mut found = LaneFound::default();
    for name in files.list(&dir).map_err(Error::io("list", &dir))? {
        let Some(sequence) = sequence_of(&name) else {
            let what = "unexpected file name";
            return Err(Error::WrongDirectory { file: dir.join(name), what });
        };
        found.segments.push(read_header(files, dir.join(name), lane, sequence, encryption)?);
    }
    found.segments.sort_by_key(|found| found.segment.sequence);
    let count = found.segments.len();
    for (at, Found { segment, header, is_corrected }) in found.segments.iter_mut().enumerate() {
        let last = at + 1 == count;
        let trailer = segment.trailer()?;
        let runs = match &trailer {
            Some(trailer) => segment.sealed_runs(trailer)?,
            None => None,
        };
        // A crash while the last segment was being sealed may have torn its footer: it then counts as unsealed.
        let mut runs = runs.filter(|runs| !last || has_lists(segment, runs));
        if runs.is_none() && !last {
            runs = corrected_runs(segment)?;
            *is_corrected = runs.is_some();
        }
        let at = segment.capacity - TRAILER_BYTES;
        match &runs {
            Some(runs) => found.runs.extend(runs.iter().map(|run| (*run, segment.clone()))),
            None if last => {}
            None => return Err(segment.corrupt(at, None, "the index of a sealed segment is damaged")),
        }
        if last {
            found.sealed = runs.is_some();
            let sealed_end = trailer.filter(|_| runs.is_some()).map(|trailer| trailer.frames_end);
            found.scan = Some(scan(segment, header, sealed_end, options.cuts_at_damage)?);
        }
    }
    Ok(found)
}

/// Whether the frame lists that runs point to are intact.
fn has_lists(segment: &Segment, runs: &[SealedRun]) -> bool {
    runs.iter().all(|run| segment.sealed_frames(run.group, &run.frames).is_ok())
}

fn read_header(
    files: &dyn Files,
    path: PathBuf,
    lane: Lane,
    sequence: u64,
    encryption: Option<&Encryption>,
) -> Result<Found, Error> {
    let file = files.open(&path).map_err(Error::io("open", &path))?;
    let length = file.length().map_err(Error::io("measure", &path))?;
    let corrupt = |what| Error::Corrupt { file: path.clone(), offset: 0, group: None, what };
    if length < HEADER_BYTES {
        return Err(corrupt("incomplete segment header"));
    }
    let mut bytes = [0; HEADER_BYTES as usize];
    file.read_at(0, &mut bytes).map_err(Error::io("read", &path))?;
    let is_corrected = correct_record(&mut bytes);
    let header = Header::decode(&bytes).map_err(|(what, damage)| match damage {
        true => corrupt(what),
        false => Error::WrongDirectory { file: path.clone(), what },
    })?;
    if header.lane != lane || header.sequence != sequence {
        let what = "its header belongs to another file name or lane";
        return Err(Error::WrongDirectory { file: path, what });
    }
    if header.frames_start() > length || header.capacity > segment::CAPACITY_MAX {
        return Err(corrupt("less data than the segment header says"));
    }
    match Segment::new(file, path.clone(), &header, length, encryption) {
        Some(segment) => Ok(Found { segment: Arc::new(segment), header, is_corrected }),
        None => Err(Error::WrongDirectory { file: path, what: "it is encrypted, and there is no key" }),
    }
}

/// Step 3. If a lane `is_cut`, frames of the other lane may continue frames that are gone. Such frames are left out.
/// Adds the checkpoint's segment to `damaged` if the checkpoint needs a correction.
fn recover_hard(
    lanes: &[LaneFound; 2],
    is_cut: bool,
    damaged: &mut Vec<u64>,
) -> Result<BTreeMap<GroupId, Hard>, Error> {
    let newest = lanes.iter().filter_map(|lane| lane.segments.last()).max_by_key(|found| found.header.number);
    let Some(Found { segment, header, .. }) = newest else { return Ok(BTreeMap::new()) };
    let checkpoint = match segment.checkpoint() {
        Ok(bytes) => decode_checkpoint(&bytes),
        Err(Error::Corrupt { .. }) => {
            damaged.push(segment.sequence);
            corrected_checkpoint(segment)?
        }
        Err(error) => return Err(error),
    };
    let mut groups = checkpoint.ok_or_else(|| {
        segment.corrupt(HEADER_BYTES, None, "the checksum of the checkpoint does not match")
    })?;
    for (segment, frame) in frames(lanes) {
        if frame.head.number < header.number {
            continue;
        }
        if let Err(what) = replay(&mut groups, frame)
            && !is_cut
        {
            return Err(segment.corrupt(u64::from(frame.offset), Some(frame.head.group), what));
        }
    }
    Ok(groups)
}

/// The scanned frames of both lanes by number.
fn frames(lanes: &[LaneFound; 2]) -> Vec<(&Arc<Segment>, &Scanned)> {
    let mut frames: Vec<_> = lanes
        .iter()
        .filter_map(|lane| Some((&lane.segments.last()?.segment, lane.scan.as_ref()?)))
        .flat_map(|(segment, scan)| scan.frames.iter().map(move |frame| (segment, frame)))
        .collect();
    frames.sort_by_key(|(_, frame)| frame.head.number);
    frames
}

/// The last position after a truncation.
fn truncated(head: &Head) -> Option<Position> {
    head.index.checked_sub(1).map(|index| Position::new(head.term, index))
}

/// Applies a frame to the hard state of its group.
fn replay(groups: &mut BTreeMap<GroupId, Hard>, frame: &Scanned) -> Result<(), &'static str> {
    let head = &frame.head;
    if head.kind == Kind::Open {
        return Ok(());
    }
    if head.kind == Kind::Remove {
        groups.remove(&head.group);
        return Ok(());
    }
    let hard = groups.entry(head.group).or_default();
    match head.kind {
        Kind::Entries => {
            let next = hard.last.map_or(0, |last| last.index + 1);
            if head.index != next || head.count == 0 || hard.last.is_some_and(|last| head.term < last.term) {
                return Err("entries out of sequence");
            }
            hard.last = Some(Position::new(head.term, head.index + u64::from(head.count) - 1));
        }
        Kind::Truncate => {
            let after = truncated(head);
            if after.map(|after| after.index) > hard.last.map(|last| last.index) {
                return Err("a truncation lies behind the last entry");
            }
            hard.last = after;
        }
        Kind::Vote => hard.vote = Some(frame.payload.clone()),
        Kind::Floor => {
            let floor = Position::new(head.term, head.index);
            hard.floor = Some(floor);
            if hard.last.is_none_or(|last| last.index < floor.index) {
                hard.last = Some(floor);
            }
        }
        Kind::Lane => {
            let lane = frame.payload.first().and_then(|lane| Lane::from_ordinal(u64::from(*lane)));
            hard.lane = lane.ok_or("a lane is unknown")?;
        }
        Kind::Remove | Kind::Open => {}
    }
    Ok(())
}

/// Step 4, without clipping.
fn recover_indexes(lanes: &[LaneFound; 2]) -> BTreeMap<GroupId, Index> {
    enum Event<'a> {
        Run(&'a SealedRun),
        Frame(&'a Scanned),
    }
    let mut events = Vec::new();
    for lane in lanes {
        let runs = lane.runs.iter().map(|(run, segment)| (run.number, segment, Event::Run(run)));
        events.extend(runs);
        let frames = lane.scan.iter().flat_map(|scan| &scan.frames);
        let last = lane.segments.last().map(|found| &found.segment);
        if let (Some(segment), false) = (last, lane.sealed) {
            events.extend(frames.map(|frame| (frame.head.number, segment, Event::Frame(frame))));
        }
    }
    events.sort_by_key(|(number, _, _)| *number);
    let mut indexes: BTreeMap<GroupId, Index> = BTreeMap::new();
    for (number, segment, event) in events {
        match event {
            Event::Run(run) => indexes.entry(run.group).or_default().place(Run {
                segment: segment.clone(),
                first: run.first,
                last: run.last,
                term: run.term,
                number,
                frames: Frames::Sealed(run.frames),
            }),
            Event::Frame(frame) => index_frame(indexes.entry(frame.head.group).or_default(), segment, frame),
        }
    }
    indexes
}

fn index_frame(index: &mut Index, segment: &Arc<Segment>, frame: &Scanned) {
    let Head { number, term, index: first, count, kind, .. } = frame.head;
    match kind {
        Kind::Entries => {
            let frame = FrameAt { first, offset: frame.offset, length: frame.length, count };
            index.add(segment, term, number, frame, |_| {});
        }
        Kind::Truncate => {
            index.cut(first, |_| {});
            index.end_run();
        }
        Kind::Remove => {
            index.cut(0, |_| {});
            index.end_run();
        }
        Kind::Lane => index.end_run(),
        Kind::Vote | Kind::Floor | Kind::Open => {}
    }
}

/// The segment of a lane that will be continued, if it is not sealed.
fn active(lane: LaneFound, groups: &BTreeMap<GroupId, Durable>) -> Option<Active> {
    if lane.sealed {
        return None;
    }
    let (found, scan) = (lane.segments.into_iter().next_back()?, lane.scan?);
    let sequence = found.segment.sequence;
    let mut active = Active::new(found.segment, scan.end, scan.life);
    // The file may continue with a torn write, so this process must begin a new life before it writes.
    active.reopen = true;
    for (group, durable) in groups {
        let locked = durable.cell.lock();
        let runs = locked.index.runs().iter().filter(|run| run.segment.sequence == sequence);
        for run in runs {
            active.cells.insert(*group, durable.cell.clone());
            let Frames::Open(frames) = &run.frames else { continue };
            active.count_run(frames.len());
        }
    }
    Some(active)
}
