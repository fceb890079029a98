//! Finds the frames of entries that a log's files still hold, wholly or in part.
//!
//! Entries may be compressed or encrypted, so their bytes cannot be known beforehand. A whole frame is recognized by its header. The
//! search then remembers pieces of that frame's payload, so that later searches recognize the payload without the header.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
};

use watertable_core::model::id::GroupId;
use watertable_log::MemoryFiles;

/// Frames begin at multiples of this, and their headers have so many bytes (`src/log/src/frame.rs`).
const ALIGNMENT: usize = 8;
const HEADER_BYTES: usize = 56;
/// The last four bytes of the header of a frame of entries.
const KIND_ENTRIES: [u8; 4] = [1, 0, 0, 0];
const PIECE_BYTES: usize = 32;

/// What the header of a frame of entries says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Frame {
    pub group: GroupId,
    pub term: u64,
    pub indexes: Range<u64>,
}

/// Some bytes of a file, with their offset. A file keeps its offsets when it is renamed for recycling.
type Piece = (u64, [u8; PIECE_BYTES]);

/// Searches the files of one log again and again.
#[derive(Default)]
pub(super) struct FrameSearch {
    /// The pieces of payloads that the last search has found.
    pieces: BTreeMap<Piece, Frame>,
}

impl FrameSearch {
    /// The frames of which the files below `directory` hold the header, or a piece that an earlier search has seen.
    pub(super) fn run(&mut self, files: &MemoryFiles, directory: &Path) -> Vec<(PathBuf, Frame)> {
        let earlier = std::mem::take(&mut self.pieces);
        let mut found = Vec::new();
        files.visit_contents(directory, |path, offset, bytes| {
            let frames = self.search_stretch(&earlier, offset, bytes);
            found.extend(frames.into_iter().map(|frame| (path.to_owned(), frame)));
        });
        found
    }

    fn search_stretch(&mut self, earlier: &BTreeMap<Piece, Frame>, offset: u64, bytes: &[u8]) -> Vec<Frame> {
        let piece_at = |at: usize| {
            let content = *bytes[at..].first_chunk().filter(|content| is_distinctive(content))?;
            Some((offset + at as u64, content))
        };
        let mut found = Vec::new();
        let mut payload_end = 0;
        for at in (0..bytes.len()).step_by(ALIGNMENT) {
            if let Some((frame, length)) = bytes[at..].first_chunk().and_then(parse_header) {
                payload_end = bytes.len().min(at + length);
                let starts = (at + HEADER_BYTES..=payload_end - PIECE_BYTES).step_by(PIECE_BYTES);
                self.pieces.extend(starts.filter_map(piece_at).map(|piece| (piece, frame.clone())));
                found.push(frame);
            } else if at >= payload_end
                && let Some(piece) = piece_at(at)
                && let Some(frame) = earlier.get(&piece)
            {
                self.pieces.insert(piece, frame.clone());
                found.push(frame.clone());
            }
        }
        found.dedup();
        found
    }
}

/// Checkpoints and footers are mostly zeros. So they could equal a piece by chance if that is mostly zeros, too.
fn is_distinctive(content: &[u8; PIECE_BYTES]) -> bool {
    let is_empty = *content == [0; PIECE_BYTES];
    !is_empty && content.iter().filter(|byte| **byte != 0).count() > PIECE_BYTES / 2
}

/// Returns the frame and its length. `None`: the bytes are no header. Checkpoints and footers have small numbers, too, but none that fit
/// together like this. The checksum is not used, because a frame that is half overwritten still holds data.
fn parse_header(header: &[u8; HEADER_BYTES]) -> Option<(Frame, usize)> {
    if header[52..] != KIND_ENTRIES {
        return None;
    }
    let long = |at: usize| u64::from_le_bytes(*header[at..].first_chunk().expect("it is in the header"));
    let short = |at: usize| long(at) & u64::from(u32::MAX);
    let length = short(0);
    let life = short(40);
    let batch_offset = short(44);
    let count = short(48);
    let has_room_for_entries = count > 0 && length >= HEADER_BYTES as u64 + 4 * count;
    let is_placed = life > 0 && batch_offset > 0 && batch_offset.is_multiple_of(ALIGNMENT as u64);
    let first = long(24);
    let frame =
        Frame { group: GroupId(long(16)), term: long(32), indexes: first..first.saturating_add(count) };
    (has_room_for_entries && is_placed).then_some((frame, length as usize))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use watertable_core::model::id::Position;
    use watertable_log::{Log, Options, Writing};

    use super::*;

    const FRAME: Frame = Frame { group: GroupId(9), term: 2, indexes: 0..3 };

    fn files_with_one_frame() -> MemoryFiles {
        let files = MemoryFiles::new();
        let options = Options { writing: Writing::Inline, ..Options::default() };
        let log = Log::open(Arc::new(files.clone()), "/log", options).unwrap();
        let entries = (0..3).map(|index| (Position::new(2, index), vec![7; 5_000].into()));
        log.save_vote(GroupId(9), "vote".into(), Box::new(drop));
        log.append(GroupId(9), entries.collect(), Box::new(drop));
        log.trim(GroupId(9), Position::new(2, 1), Box::new(drop));
        files
    }

    #[test]
    fn the_search_finds_exactly_the_frames_of_entries_that_a_real_log_has_written() {
        let found = FrameSearch::default().run(&files_with_one_frame(), Path::new("/log"));
        assert_eq!(Vec::from_iter(found.into_iter().map(|(_, frame)| frame)), [FRAME]);
    }

    #[test]
    fn a_frame_is_found_until_its_last_piece_is_overwritten() {
        let mut stretch = Vec::new();
        files_with_one_frame().visit_contents(Path::new("/log"), |_, _, bytes| {
            if bytes.windows(64).any(|window| window == [7; 64]) {
                stretch = bytes.to_vec();
            }
        });
        let end = stretch.windows(64).rposition(|window| window == [7; 64]).unwrap() + 64;
        let mut search = FrameSearch::default();
        let mut find_after_erasing = |erased: usize| {
            stretch[..erased].fill(0);
            let earlier = std::mem::take(&mut search.pieces);
            search.search_stretch(&earlier, 0, &stretch)
        };
        assert_eq!(find_after_erasing(0), [FRAME]);
        assert_eq!(find_after_erasing(end - 10_000), [FRAME]);
        assert_eq!(find_after_erasing(end - 2 * PIECE_BYTES), [FRAME]);
        assert_eq!(find_after_erasing(end), []);
    }
}
