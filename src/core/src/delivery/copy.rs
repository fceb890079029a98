//! The copy with which a trigger can begin: the items of a partition, merged with their changes.
//!
//! The method is the same as for consumers. Each page of items is read as of one index of the log, in three stages:
//! 1. The page is read while the lanes are empty.
//! 2. The lanes deliver the changes up to the page's index, but only those of items that were sent before. The other changes
//!    are part of the items that are still to come.
//! 3. New lanes deliver the page. No change is read meanwhile.
//!
//! So for each key, the function gets the item first, and then every later change. If a page is sent again after a failover,
//! the function gets the changes of its items before that. It therefore never sees an older state after a newer one.

use bytes::Bytes;

use super::lane::{Lane, LaneRecord, LaneSettings};
use super::progress::{BatchProgress, CopyProgress, LaneProgress};
use crate::stream::{Cursor, ORDINAL_MAX};

/// Most items of a page: their places in it are the ordinals of their sequence numbers.
pub const ITEMS_PER_PAGE_MAX: usize = ORDINAL_MAX as usize;
/// How long a copy pauses at least, after it has dropped a page that the function had not accepted.
const DROPPED_PAUSE_MS_MIN: u64 = 5000;

/// Items of a partition, as of one index of its log.
#[derive(Debug)]
pub struct ItemPage {
    /// That index.
    pub index: u64,
    /// The stored keys of all items, in order.
    pub keys: Vec<Bytes>,
    /// The records of the items that pass the filter, each with its lane. The ordinal in a record's number is its place in
    /// `keys`.
    pub records: Vec<(usize, LaneRecord)>,
    /// Whether the partition has no items after these.
    pub is_last: bool,
}

/// What a copy needs to have read next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyNeed {
    /// A page of items.
    Items {
        /// The page begins after this stored key.
        after: Option<Bytes>,
        /// The page must include the changes before this cursor.
        read_to: Option<Cursor>,
    },
    /// The changes before a cursor; `None`: up to the end of the shard.
    Changes(Option<Cursor>),
    /// Only the changes that complete batches which were cut before.
    RestOfBatches,
    /// Nothing before this time, ms since 1970; `None`: nothing until a call returns.
    Nothing(Option<u64>),
}

/// The result of [`Copier::advance`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyStep {
    /// The lanes are the same.
    Unchanged,
    /// The lanes are new.
    NewLanes,
    /// All items are delivered. The lanes are new, and follow the usual rules.
    Ended,
}

#[derive(Debug)]
enum Stage {
    NoPage,
    /// The page waits until the changes before it are delivered.
    Waiting(ItemPage),
    /// The records of the page are in the lanes.
    Sending(ItemPage),
    /// The partition is split. Its children continue the copy, once the rest of its changes is delivered.
    Sealed,
}

/// How far a lane had come in a page that was dropped. It is given by keys, because the next page may have other items.
#[derive(Clone, Debug, Default)]
struct DroppedLane {
    /// The lane's items up to this key have left it.
    done_to: Option<Bytes>,
    /// The batches that it was trying, with their last keys.
    batches: Vec<(Bytes, BatchProgress)>,
}

/// Steers the lanes of a delivery while the partition's items are copied.
#[derive(Debug)]
pub struct Copier {
    rules: LaneSettings,
    /// Without the page that is being sent.
    progress: CopyProgress,
    /// How many items are copied, without the page that is being sent.
    items: u64,
    stage: Stage,
    dropped: Vec<DroppedLane>,
    /// When the next page may be read, ms since 1970.
    resume_ms: u64,
}

impl Copier {
    /// Continues a copy after `items` items. Returns it with the lanes that continue from `stored`.
    pub fn new(
        rules: LaneSettings,
        progress: CopyProgress,
        items: u64,
        stored: Vec<LaneProgress>,
    ) -> (Self, Vec<Lane>) {
        let dropped = vec![DroppedLane::default(); stored.len()];
        let lanes = stored.into_iter().map(|stored| Lane::new(rules.while_copying(), stored)).collect();
        (Self { rules, progress, items, stage: Stage::NoPage, dropped, resume_ms: 0 }, lanes)
    }

    /// Whether the function is to get the changes of an item now.
    pub fn has_sent(&self, stored_key: &[u8]) -> bool {
        self.progress.sent_to.as_deref().is_some_and(|sent_to| stored_key <= sent_to)
    }

    /// Whether the function may have got any item.
    pub fn has_begun(&self) -> bool {
        self.progress.sent_to.is_some()
    }

    /// Whether the lanes hold items. These cannot be shed: only the whole page can be dropped.
    pub fn is_sending(&self) -> bool {
        matches!(self.stage, Stage::Sending(_))
    }

    /// Whether the copy goes on in the partition's children.
    pub fn is_sealed(&self) -> bool {
        matches!(self.stage, Stage::Sealed)
    }

    /// The bytes of the events that are held outside the lanes.
    pub fn waiting_bytes(&self) -> usize {
        match &self.stage {
            Stage::Waiting(page) => page.records.iter().map(|(_, record)| record.event.len()).sum(),
            Stage::NoPage | Stage::Sending(_) | Stage::Sealed => 0,
        }
    }

    /// What another node needs in order to continue: the copy, the number of copied items, and the lanes' places in the log.
    pub fn progress(&self, lanes: &[Lane]) -> (CopyProgress, u64, Vec<LaneProgress>) {
        let Stage::Sending(page) = &self.stage else {
            return (self.progress.clone(), self.items, lanes.iter().map(Lane::progress).collect());
        };
        let done = lanes.iter().map(|lane| page.place_of(lane)).min().unwrap_or_default();
        let after = page.key_before(done).or_else(|| self.progress.after.clone());
        let in_log = vec![LaneProgress::at(Some(page.end())); lanes.len()];
        (CopyProgress { after, ..self.progress.clone() }, self.items + done as u64, in_log)
    }

    /// What to read next.
    pub fn need(&self, lanes: &[Lane], now_ms: u64) -> CopyNeed {
        match &self.stage {
            Stage::NoPage if !lanes.iter().all(Lane::is_empty) => CopyNeed::RestOfBatches,
            Stage::NoPage if now_ms < self.resume_ms => CopyNeed::Nothing(Some(self.resume_ms)),
            Stage::NoPage => {
                let read_to = lanes.iter().map(Lane::next_read).max().flatten();
                CopyNeed::Items { after: self.progress.after.clone(), read_to }
            }
            Stage::Waiting(page) => CopyNeed::Changes(Some(page.end())),
            Stage::Sending(_) => CopyNeed::Nothing(None),
            Stage::Sealed => CopyNeed::Changes(None),
        }
    }

    /// The cursor from which changes must stay out of the lanes, because a page comes before them.
    pub fn changes_end(&self) -> Option<Cursor> {
        match &self.stage {
            Stage::Waiting(page) | Stage::Sending(page) => Some(page.end()),
            Stage::NoPage | Stage::Sealed => None,
        }
    }

    /// Takes the page that [`CopyNeed::Items`] has asked for.
    pub fn on_page(&mut self, page: ItemPage) {
        assert!(matches!(self.stage, Stage::NoPage), "one page is read at a time");
        assert!(page.keys.len() <= ITEMS_PER_PAGE_MAX, "each item has an ordinal");
        self.stage = Stage::Waiting(page);
    }

    /// Notes that there is no page, because the partition is split.
    pub fn on_sealed(&mut self) {
        self.stage = Stage::Sealed;
    }

    /// Goes to the next stage, if the lanes are ready for it. `is_tight`: other deliveries wait for memory.
    pub fn advance(&mut self, lanes: &mut Vec<Lane>, is_tight: bool, now_ms: u64) -> CopyStep {
        match std::mem::replace(&mut self.stage, Stage::NoPage) {
            Stage::Waiting(page) if self.is_next(&page, lanes) => self.send(page, lanes, now_ms),
            // The page is read again when the function has accepted the changes before it.
            Stage::Waiting(_) if is_tight && lanes.iter().any(Lane::is_failing) => CopyStep::Unchanged,
            Stage::Sending(page) if lanes.iter().all(Lane::is_empty) => self.leave(page, lanes),
            Stage::Sending(page) if is_tight && is_paused(lanes, now_ms) => {
                self.note_dropped(&page, lanes, now_ms);
                self.leave(page, lanes)
            }
            stage @ (Stage::NoPage | Stage::Waiting(_) | Stage::Sending(_) | Stage::Sealed) => {
                self.stage = stage;
                CopyStep::Unchanged
            }
        }
    }

    /// Whether all changes that must come before a page are delivered.
    fn is_next(&self, page: &ItemPage, lanes: &[Lane]) -> bool {
        let has_nothing_sent = self.progress.sent_to.is_none();
        let has_read =
            |lane: &Lane| has_nothing_sent || lane.is_done() || lane.next_read() >= Some(page.end());
        lanes.iter().all(|lane| lane.is_empty() && has_read(lane))
    }

    /// Replaces the lanes by new ones that hold the records of a page.
    fn send(&mut self, mut page: ItemPage, lanes: &mut Vec<Lane>, now_ms: u64) -> CopyStep {
        self.progress.sent_to = self.progress.sent_to.take().max(page.keys.last().cloned());
        let new_lane = |dropped| Lane::new(self.rules.for_items(), page.continuation(dropped));
        *lanes = self.dropped.iter().map(new_lane).collect();
        for (lane, record) in std::mem::take(&mut page.records) {
            let key = &page.keys[record.number.ordinal as usize];
            if Some(key) > self.dropped[lane].done_to.as_ref() {
                lanes[lane].offer(record, now_ms);
            }
        }
        for lane in lanes.iter_mut() {
            lane.read_to(page.cursor(page.keys.len()));
            lane.end();
        }
        self.stage = Stage::Sending(page);
        CopyStep::NewLanes
    }

    /// Replaces the lanes of a page by lanes for the changes after it.
    fn leave(&mut self, page: ItemPage, lanes: &mut Vec<Lane>) -> CopyStep {
        let has_ended = page.is_last && lanes.iter().all(Lane::is_empty);
        self.stage = Stage::Sending(page);
        let (progress, items, in_log) = self.progress(lanes);
        self.progress = progress;
        self.items = items;
        self.stage = Stage::NoPage;
        let rules = if has_ended { self.rules } else { self.rules.while_copying() };
        *lanes = in_log.into_iter().map(|progress| Lane::new(rules, progress)).collect();
        if has_ended { CopyStep::Ended } else { CopyStep::NewLanes }
    }

    /// Keeps how far each lane has come. Otherwise an item that always fails would never use up its retries.
    fn note_dropped(&mut self, page: &ItemPage, lanes: &[Lane], now_ms: u64) {
        for (dropped, lane) in self.dropped.iter_mut().zip(lanes) {
            dropped.done_to = dropped.done_to.take().max(page.key_before(page.place_of(lane)));
            let with_key = |batch: BatchProgress| (page.keys[batch.to.ordinal as usize].clone(), batch);
            dropped.batches = lane.progress().pending.into_iter().map(with_key).collect();
        }
        let due_ms = lanes.iter().filter_map(|lane| lane.paused_until(now_ms)).min().unwrap_or(now_ms);
        self.resume_ms = due_ms.max(now_ms + DROPPED_PAUSE_MS_MIN);
    }
}

/// Whether each lane is empty or waits for a retry.
fn is_paused(lanes: &[Lane], now_ms: u64) -> bool {
    lanes.iter().all(|lane| lane.is_empty() || lane.paused_until(now_ms).is_some())
}

impl ItemPage {
    /// The place in the log after the changes that the page includes.
    fn end(&self) -> Cursor {
        Cursor::after_entry(self.index)
    }

    fn cursor(&self, place: usize) -> Cursor {
        Cursor { index: self.index, ordinal: u32::try_from(place).expect("a page is small") }
    }

    /// The place of the first item that a lane still holds; the number of items if it holds none.
    fn place_of(&self, lane: &Lane) -> usize {
        lane.progress().next.map_or(0, |next| next.ordinal as usize)
    }

    fn key_before(&self, place: usize) -> Option<Bytes> {
        self.keys[..place].last().cloned()
    }

    /// The progress with which a lane begins this page: it has the batches that it was trying in a dropped page.
    fn continuation(&self, dropped: &DroppedLane) -> LaneProgress {
        let in_this_page = |(last_key, batch): &(Bytes, BatchProgress)| {
            let place = self.keys.partition_point(|key| key <= last_key).checked_sub(1)?;
            Some(BatchProgress { to: self.cursor(place), ..*batch })
        };
        let pending = dropped.batches.iter().filter_map(in_this_page).collect();
        LaneProgress { pending, ..LaneProgress::at(Some(self.cursor(0))) }
    }
}

#[cfg(test)]
#[path = "copy_test.rs"]
mod tests;
