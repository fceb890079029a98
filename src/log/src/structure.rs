//! Reads the run table, a frame list or the checkpoint of a segment in spite of one wrong byte. No other replica is needed for that.
//!
//! The correction exists only in memory. The caller reports the segment as damaged, and the repair replaces the file.
//!
//! A checksum has only 32 bits, so heavier damage to a long part can look like one wrong byte. Each correction must therefore
//! pass a second check.

use std::collections::BTreeMap;

use watertable_core::model::id::GroupId;

use super::{
    correction::{correct_covered, correct_record},
    error::Error,
    group::Hard,
    run::FrameAt,
    segment::{
        FRAME_AT_BYTES, HEADER_BYTES, RUN_BYTES, SealedFrames, SealedRun, Segment, TRAILER_BYTES, Trailer,
        decode_checkpoint, decode_frames, encode_checkpoint,
    },
};

/// The runs of a sealed segment whose trailer or run table is damaged. `None`: more than one byte of either is wrong.
pub(super) fn corrected_runs(segment: &Segment) -> Result<Option<Vec<SealedRun>>, Error> {
    let Some(trailer) = corrected_trailer(segment)? else { return Ok(None) };
    let length = u64::from(trailer.runs) * RUN_BYTES;
    if trailer.runs_offset.saturating_add(length) > segment.capacity {
        return Ok(None);
    }
    let mut table = segment.read(trailer.runs_offset, length as usize)?;
    if !correct_covered(&mut table, segment.seed, trailer.runs_crc) {
        return Ok(None);
    }
    let runs: Vec<SealedRun> = table.as_chunks().0.iter().map(SealedRun::decode).collect();
    let are_confirmed = runs.iter().all(|run| matches_its_frame_list(segment, &trailer, run));
    Ok(are_confirmed.then_some(runs))
}

fn corrected_trailer(segment: &Segment) -> Result<Option<Trailer>, Error> {
    let length = segment.file.length().map_err(Error::io("measure", &segment.path))?;
    if length < segment.capacity {
        return Ok(None);
    }
    let mut bytes = segment.read(segment.capacity - TRAILER_BYTES, TRAILER_BYTES as usize)?;
    correct_record(&mut bytes);
    Ok(bytes.first_chunk().and_then(|bytes| Trailer::decode(bytes, segment.sequence)))
}

/// Whether a run points to an intact list of frames that hold its entries.
fn matches_its_frame_list(segment: &Segment, trailer: &Trailer, run: &SealedRun) -> bool {
    let list_end = u64::from(run.frames.offset) + u64::from(run.frames.count) * FRAME_AT_BYTES;
    if list_end > trailer.runs_offset {
        return false;
    }
    let Ok(frames) = segment.sealed_frames(run.group, &run.frames) else { return false };
    let (Some(first), Some(last)) = (frames.first(), frames.last()) else { return false };
    first.first <= run.first && run.last < last.first + u64::from(last.count)
}

/// The frames in a list that does not match its checksum. `None`: the list cannot be read, or more than one byte is wrong.
///
/// The caller must verify each frame that it uses.
pub(super) fn corrected_frames(segment: &Segment, sealed: &SealedFrames) -> Option<Vec<FrameAt>> {
    let length = sealed.count as usize * FRAME_AT_BYTES as usize;
    let mut bytes = segment.read(u64::from(sealed.offset), length).ok()?;
    if !correct_covered(&mut bytes, segment.seed, sealed.crc) {
        return None;
    }
    let frames = decode_frames(&bytes);
    let end_of = |frame: &FrameAt| u64::from(frame.offset) + u64::from(frame.length);
    let next_index = |frame: &FrameAt| frame.first.checked_add(u64::from(frame.count));
    let are_consecutive = frames.array_windows().all(|[frame, next]| {
        next_index(frame) == Some(next.first) && end_of(frame) <= u64::from(next.offset)
    });
    let last = frames.last()?;
    let ends_before_the_list = next_index(last).is_some() && end_of(last) <= u64::from(sealed.offset);
    (are_consecutive && ends_before_the_list).then_some(frames)
}

/// The groups in a checkpoint that does not match its checksum. `None`: more than one byte is wrong.
pub(super) fn corrected_checkpoint(segment: &Segment) -> Result<Option<BTreeMap<GroupId, Hard>>, Error> {
    let mut bytes = segment.read(HEADER_BYTES, segment.header.checkpoint_bytes as usize)?;
    if !correct_covered(&mut bytes, segment.seed, segment.header.checkpoint_crc) {
        return Ok(None);
    }
    let Some(groups) = decode_checkpoint(&bytes) else { return Ok(None) };
    // Garbage is very unlikely to have ascending ids, valid flags, and zeros in all unused fields.
    let encoded_again = encode_checkpoint(groups.iter().map(|(group, hard)| (*group, hard)));
    Ok((encoded_again == bytes).then_some(groups))
}
