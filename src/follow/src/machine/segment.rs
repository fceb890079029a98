//! One segment of the first copy: a consistent scan.

use std::{collections::VecDeque, sync::Arc};

use super::{Commit, Now, Pace, Request, Side, Slot, Target};
use crate::{
    Key,
    item::{Batch, Row, Write},
    progress::{Entry, SegmentProgress},
};

pub(super) struct Segment {
    number: u32,
    /// As it is stored.
    pub progress: SegmentProgress,
    version: u64,
    pub slot: Slot,
    /// What is left of the last page: each batch with the progress after it.
    batches: VecDeque<(Arc<[Write]>, SegmentProgress)>,
}

impl Segment {
    pub(super) fn new(number: u32, progress: SegmentProgress, version: u64) -> Self {
        Self { number, progress, version, slot: Slot::default(), batches: VecDeque::new() }
    }

    /// Whether it has a page in memory, or waits for one.
    pub(super) fn is_busy(&self) -> bool {
        self.slot.sent.is_some() || !self.batches.is_empty()
    }

    /// `pace`: absent if no further page may be read now.
    pub(super) fn poll(&mut self, now: Now, segments: u32, pace: Option<&mut Pace>) -> Option<Request> {
        if !self.slot.is_ready(now) || self.progress.is_done {
            return None;
        }
        let request = match self.batches.front().cloned() {
            Some((writes, progress)) => {
                let entry = Entry::Segment(self.number, progress);
                Request::Commit(Commit { entry, version: self.version, writes, target: Target::Copy })
            }
            None => {
                let limit = pace.filter(|pace| pace.is_ready(now))?.take(segments, now);
                Request::Scan {
                    side: Side::Source,
                    segment: self.number,
                    segments,
                    after: self.progress.after.clone(),
                    limit,
                }
            }
        };
        Some(self.slot.send(request, now))
    }

    pub(super) fn on_page(&mut self, rows: Vec<Row>, last: Option<Key>) {
        assert!(self.batches.is_empty(), "a page is read only after the one before is stored");
        let mut progress = self.progress.clone();
        let mut batch = Batch::default();
        for row in rows {
            if !batch.can_take(&row.key) {
                self.batches.push_back((std::mem::take(&mut batch).writes.into(), progress.clone()));
            }
            progress.after = Some(row.key.clone());
            progress.items += 1;
            batch.push(Write::Put(row));
        }
        self.batches.push_back((
            batch.writes.into(),
            SegmentProgress { is_done: last.is_none(), after: last, ..progress },
        ));
    }

    pub(super) fn on_committed(&mut self) {
        (_, self.progress) = self.batches.pop_front().expect("a batch was being stored");
        self.version += 1;
    }
}
