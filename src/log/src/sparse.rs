//! Chooses the segments that are worth compacting.
//!
//! Ordinary trimming empties the oldest segments within minutes, and these are recycled: copying them would be wasted.
//! Compacting is for the gaps that a deleted table or a discarded stream leaves among entries that stay.

use std::{collections::BTreeMap, sync::atomic::Ordering};

use super::{
    compact::{Remains, is_left_behind, saves_enough},
    handle::{Log, Shared},
    segment::Lane,
};

/// The stream lane is compacted once that frees one part in this many of it. Ordinary trimming lags by less.
const LANE_DIVISOR: u64 = 8;
/// A segment is nearly empty if no more than one part in this many of it counts.
const EMPTY_DIVISOR: u64 = 8;
/// How many segments one look measures, of those that have not changed since they were first seen. After a start, these
/// are all.
const MEASURED_MAX: usize = 64;

/// What the last look has found.
#[derive(Default)]
pub(super) struct Survey {
    segments: BTreeMap<u64, Usage>,
    /// The sequence number that the next segment was to get.
    sequence: u64,
}

#[derive(Clone, Copy)]
struct Usage {
    lane: Lane,
    capacity: u64,
    /// How many of its entries count. That only falls, and is known without reading the disk.
    entries: u64,
    /// The size of a copy, once it is measured.
    copy_bytes: Option<u64>,
}

impl Log {
    /// The segments to [compact](Self::compact), those with the smallest copies first. Call it every few seconds. It reads
    /// the indexes of segments that have changed.
    pub fn sparse_segments(&self) -> Vec<u64> {
        let shared = &self.0.shared;
        let mut survey = shared.survey.lock();
        let sequence = shared.counters.sequence.load(Ordering::Relaxed);
        let is_quiet = std::mem::replace(&mut survey.sequence, sequence) == sequence;
        survey.segments = measure(shared, &survey.segments);
        let measured =
            survey.segments.iter().filter_map(|(sequence, it)| Some((it.copy_bytes?, *sequence, it)));
        let mut sparse: Vec<_> =
            measured.filter(|(bytes, _, it)| saves_enough(shared, it.capacity, *bytes)).collect();
        let of_stream = sparse.iter().filter(|(_, _, it)| it.lane == Lane::Stream);
        let saving: u64 = of_stream.map(|(bytes, _, it)| it.capacity - bytes).sum();
        let has_gaps =
            saving >= shared.counters.lanes[Lane::Stream as usize].1.load(Ordering::Relaxed) / LANE_DIVISOR;
        let is_full = self.is_full();
        sparse.retain(|(bytes, _, it)| {
            is_full
                || (has_gaps && it.lane == Lane::Stream)
                || (is_quiet && *bytes <= it.capacity / EMPTY_DIVISOR)
        });
        sparse.sort_by_key(|(bytes, ..)| *bytes);
        sparse.into_iter().map(|(_, sequence, _)| sequence).collect()
    }
}

/// The usage of the segments that may be compacted.
fn measure(shared: &Shared, before: &BTreeMap<u64, Usage>) -> BTreeMap<u64, Usage> {
    let mut segments = BTreeMap::new();
    for cell in shared.all_cells() {
        for run in cell.lock().index.runs().iter().filter(|run| is_left_behind(shared, run)) {
            let (lane, capacity) = (run.segment.lane, run.segment.capacity);
            let usage = Usage { lane, capacity, entries: 0, copy_bytes: None };
            segments.entry(run.segment.sequence).or_insert(usage).entries += run.last + 1 - run.first;
        }
    }
    let mut left = MEASURED_MAX;
    for (sequence, usage) in &mut segments {
        let known = before.get(sequence);
        if known.is_none_or(|known| known.entries == usage.entries) {
            usage.copy_bytes = known.and_then(|known| known.copy_bytes);
            if usage.copy_bytes.is_some() || left == 0 {
                continue;
            }
            left -= 1;
        }
        match Remains::find(shared, *sequence) {
            Ok(remains) => usage.copy_bytes = remains.map(|remains| remains.bytes()),
            Err(error) => tracing::warn!(sequence, %error, "could not measure a segment"),
        }
    }
    segments
}
