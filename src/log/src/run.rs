//! Runs: where the durable entries of a group are. A run is a series of entries of one term in one segment, written
//! without a truncation or a change of lane in between.

use std::{collections::VecDeque, ops::RangeInclusive, sync::Arc};

use watertable_core::model::id::Position;

use super::segment::{SealedFrames, Segment};

/// One entries frame of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameAt {
    /// Index of its first entry.
    pub first: u64,
    /// Its offset in the segment.
    pub offset: u32,
    /// Its length without padding.
    pub length: u32,
    /// How many entries it holds.
    pub count: u32,
}

/// The frames of a run, in order.
#[derive(Clone, Debug)]
pub(super) enum Frames {
    /// The segment is being written: its frames are listed here.
    Open(Vec<FrameAt>),
    /// The segment is sealed: its footer lists them.
    Sealed(SealedFrames),
}

/// See above. `first` and `last` bound the entries that still count; the frames may hold more on either side.
#[derive(Clone, Debug)]
pub(super) struct Run {
    pub segment: Arc<Segment>,
    pub first: u64,
    pub last: u64,
    pub term: u64,
    /// Number of its first frame. Of two runs with the same index, the one with the higher number counts.
    pub number: u64,
    pub frames: Frames,
}

/// The runs of a group, by index, without overlap.
#[derive(Debug, Default)]
pub(super) struct Index {
    runs: VecDeque<Run>,
    /// Whether the last run may grow. False after a truncation, a change of lane, or sealing.
    growing: bool,
}

impl Index {
    /// The runs, by index.
    pub(crate) fn runs(&self) -> &VecDeque<Run> {
        &self.runs
    }

    /// The run that contains `index`.
    pub(crate) fn run_of(&self, index: u64) -> Option<&Run> {
        let after = self.runs.partition_point(|run| run.first <= index);
        let run = self.runs.get(after.checked_sub(1)?)?;
        (index <= run.last).then_some(run)
    }

    /// The sequences of the segments that hold entries of this range. A segment may come several times.
    pub(crate) fn segments_of(&self, indexes: RangeInclusive<u64>) -> impl Iterator<Item = u64> {
        let first = self.runs.partition_point(|run| run.last < *indexes.start());
        let runs = self.runs.range(first..).take_while(move |run| run.first <= *indexes.end());
        runs.map(|run| run.segment.sequence)
    }

    /// Adds a frame just written, which replaces all entries from its first index on. Calls `left` with the segment
    /// of each run dropped. Returns whether the frame began a new run.
    pub(crate) fn add(
        &mut self,
        segment: &Arc<Segment>,
        term: u64,
        number: u64,
        frame: FrameAt,
        left: impl FnMut(&Arc<Segment>),
    ) -> bool {
        self.cut(frame.first, left);
        let last = frame.first + u64::from(frame.count) - 1;
        if self.growing
            && let Some(run) = self.runs.back_mut()
            && run.segment.sequence == segment.sequence
            && run.term == term
            && run.last + 1 == frame.first
            && let Frames::Open(frames) = &mut run.frames
        {
            frames.push(frame);
            run.last = last;
            return false;
        }
        let frames = Frames::Open(vec![frame]);
        self.runs.push_back(Run { segment: segment.clone(), first: frame.first, last, term, number, frames });
        self.growing = true;
        true
    }

    /// Adds a run of a sealed segment. It must be newer than all runs present.
    pub(crate) fn place(&mut self, run: Run) {
        self.cut(run.first, |_| {});
        self.runs.push_back(run);
        self.growing = false;
    }

    /// Drops every entry from `first` on.
    pub(crate) fn cut(&mut self, first: u64, mut left: impl FnMut(&Arc<Segment>)) {
        while let Some(run) = self.runs.back_mut() {
            if run.last < first {
                break;
            }
            self.growing = false;
            if run.first < first {
                run.last = first - 1;
                break;
            }
            left(&run.segment);
            self.runs.pop_back();
        }
    }

    /// Drops every entry up to and including `floor`.
    pub(crate) fn trim(&mut self, floor: u64, mut left: impl FnMut(&Arc<Segment>)) {
        while let Some(run) = self.runs.front_mut() {
            if run.first > floor {
                break;
            }
            if run.last > floor {
                run.first = floor + 1;
                // Drop trimmed frames: recovery finds them again, but the footer may have no room for those
                // trimmed before a restart.
                if let Frames::Open(frames) = &mut run.frames {
                    frames.retain(|frame| frame.first + u64::from(frame.count) > run.first);
                }
                break;
            }
            left(&run.segment);
            self.runs.pop_front();
        }
    }

    /// Ends the last run: the next frame begins a new one.
    pub(crate) fn end_run(&mut self) {
        self.growing = false;
    }

    /// Gives up the room for more runs and frames.
    pub(crate) fn shrink(&mut self) {
        self.runs.shrink_to_fit();
        for run in &mut self.runs {
            if let Frames::Open(frames) = &mut run.frames {
                frames.shrink_to_fit();
            }
        }
    }

    /// How many entries that count are in one segment.
    pub(crate) fn entries_in(&self, sequence: u64) -> u64 {
        let runs = self.runs.iter().filter(|run| run.segment.sequence == sequence);
        runs.map(|run| run.last + 1 - run.first).sum()
    }

    /// The runs in one segment.
    pub(crate) fn runs_in(&mut self, sequence: u64) -> impl Iterator<Item = &mut Run> {
        self.runs.iter_mut().filter(move |run| run.segment.sequence == sequence)
    }

    /// Cuts the runs to the entries behind `floor` up to `last`. Returns the first index that is missing then, or the
    /// last one if its term is wrong.
    pub(crate) fn clip(&mut self, floor: Option<Position>, last: Option<Position>) -> Result<(), u64> {
        let mut next = first_index(floor);
        self.cut(last.map_or(0, |last| last.index + 1), |_| {});
        if let Some(floor) = floor {
            self.trim(floor.index, |_| {});
        }
        for run in &self.runs {
            if run.first != next {
                return Err(next);
            }
            next = run.last + 1;
        }
        let end = last.map_or(0, |last| last.index + 1);
        if next != end {
            return Err(next);
        }
        match (self.runs.back(), last) {
            (Some(run), Some(last)) if run.term != last.term => Err(last.index),
            _ => Ok(()),
        }
    }
}

/// The first index behind a floor.
pub(super) fn first_index(floor: Option<Position>) -> u64 {
    floor.map_or(0, |floor| floor.index + 1)
}
