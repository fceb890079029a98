//! Reads one shard, and applies its records or spools them.
//!
//! DynamoDB does not say where an open shard ends, so its lag is an estimate there: a page is taken to have been the last if
//! [`EMPTY_PAGES`] follow it, or [`EMPTY_PAGES_BEHIND`] for a reader that was far behind. A source that confirms its ends needs none.

use std::{collections::VecDeque, sync::Arc};

use super::{Commit, Now, Page, Record, Request, Slot, Target};
use crate::{
    item::{Batch, Write},
    progress::{Entry, ShardProgress},
    report::LAG_MS_MAX,
};

const EMPTY_PAGES: usize = 10;
/// The most that other readers of DynamoDB Streams allow for.
const EMPTY_PAGES_BEHIND: usize = 60;
/// The times of records and of listings are approximate, by at most this much.
const MARGIN_MS: u64 = 60_000;
/// Records have their times in whole seconds.
const ROUNDING_MS: u64 = 2000;
/// An idle shard stores this often that it has been read.
const IDLE_STORE_MS: u64 = 60_000;
/// The pause between two pages. DynamoDB allows five calls a second, and bills each.
const PAUSE_MS_MIN: u64 = 200;
const PAUSE_MS_MAX: u64 = 1000;
/// After a page with this many records, the next is read at once.
const MANY_RECORDS: usize = 500;

/// What a shard needs to know of the rest.
#[derive(Clone, Copy)]
pub(super) struct Context {
    /// Whether the scan and all ancestors are done.
    pub may_apply: bool,
    /// Whether somebody waits for it.
    pub is_urgent: bool,
    /// See [`Origin::is_exact`](crate::Origin::is_exact).
    pub is_exact: bool,
    pub began_ms: u64,
    pub retention_ms: u64,
}

/// Records were trimmed before they were read.
pub(super) struct Gap;

/// A commit that is to be made.
struct Step {
    progress: ShardProgress,
    writes: Arc<[Write]>,
    target: Target,
    /// After it, the copy has all changes of the shard from before this time of the monotonic clock.
    confirmed_ms: Option<u64>,
}

enum Position {
    /// After the last record that was read; without one, at the trim horizon.
    Stored,
    /// That record is trimmed.
    Horizon,
    Iterator {
        iterator: String,
        is_at_horizon: bool,
    },
}

pub(super) struct Shard {
    id: String,
    /// As it is stored, but for later times.
    pub progress: ShardProgress,
    pub version: u64,
    /// The stored [`ShardProgress::read_ms`].
    stored_ms: u64,
    /// The stored [`ShardProgress::asked_ms`], from which the next process counts its pause.
    stored_asked_ms: u64,
    pub slot: Slot,
    steps: VecDeque<Step>,
    position: Position,
    read_due_ms: u64,
    /// When the last empty pages in a row were asked for, by the source's clock.
    empty_pages: VecDeque<u64>,
    /// By the last listing.
    pub is_closed: bool,
    /// Whether its last page has said if it is at the end.
    pub is_confirming: bool,
    /// See [`Step::confirmed_ms`].
    pub confirmed_ms: Option<u64>,
}

/// Sequence numbers are decimal, and of any length.
fn is_later(number: &str, than: &str) -> bool {
    let [number, than] = [number, than].map(|digits| digits.trim_start_matches('0'));
    (number.len(), number) > (than.len(), than)
}

impl Shard {
    /// `version`: 0 for one that has just been found. `iterator`: one from before the scan.
    pub(super) fn new(id: String, progress: ShardProgress, version: u64, iterator: Option<String>) -> Self {
        let iterator = iterator.filter(|_| progress.after.is_none());
        Self {
            id,
            stored_ms: progress.read_ms,
            stored_asked_ms: progress.asked_ms,
            progress,
            version,
            slot: Slot::default(),
            steps: VecDeque::new(),
            position: iterator
                .map_or(Position::Stored, |iterator| Position::Iterator { iterator, is_at_horizon: false }),
            read_due_ms: 0,
            empty_pages: VecDeque::new(),
            is_closed: false,
            is_confirming: false,
            confirmed_ms: None,
        }
    }

    /// Has its progress stored as it is. After that, no commit that another process has begun succeeds.
    pub(super) fn store(&mut self) {
        self.steps.push_back(Step {
            progress: self.progress.clone(),
            writes: [].into(),
            target: Target::Copy,
            confirmed_ms: None,
        });
    }

    /// Takes over what holds for the end of its parent.
    pub(super) fn inherit(&mut self, parent: &ShardProgress) {
        let ShardProgress { read_ms, proved_ms, asked_ms, is_whole, after, .. } = &mut self.progress;
        *asked_ms = (*asked_ms).max(parent.asked_ms);
        *proved_ms = (*proved_ms).max(parent.proved_ms).max(parent.open_ms.saturating_sub(MARGIN_MS));
        *is_whole &= parent.is_whole;
        if after.is_none() {
            *read_ms = (*read_ms).max(parent.read_ms);
        }
    }

    /// The copy has its changes from before this time of the source's clock, once its ancestors are done.
    pub(super) fn applied_ms(&self) -> u64 {
        if self.progress.is_applied() { self.progress.read_ms } else { self.progress.applied_ms }
    }

    /// Whether it has a page in memory, or waits for a response.
    pub(super) fn is_busy(&self) -> bool {
        self.slot.sent.is_some() || !self.steps.is_empty()
    }

    /// Since when it has wanted to read, by the monotonic clock; `None`: it does not now.
    pub(super) fn reading_due(&self, may_apply: bool, now: Now) -> Option<u64> {
        if self.is_busy() || !self.slot.is_ready(now) {
            return None;
        }
        let has_spooled = may_apply && !self.progress.is_applied();
        (has_spooled || (!self.progress.is_read && self.read_due_ms <= now.monotonic_ms))
            .then_some(self.read_due_ms)
    }

    pub(super) fn read(&mut self, may_apply: bool, now: Now) -> Request {
        let shard = self.id.clone();
        let request = match &self.position {
            _ if may_apply && !self.progress.is_applied() => {
                Request::GetSpooled { shard, batch: self.progress.unspooled }
            }
            Position::Stored => Request::GetIterator { shard, after: self.progress.after.clone() },
            Position::Horizon => Request::GetIterator { shard, after: None },
            Position::Iterator { iterator, .. } => Request::GetRecords { iterator: iterator.clone() },
        };
        self.slot.send(request, now)
    }

    pub(super) fn poll_commit(&mut self, now: Now) -> Option<Request> {
        let Step { progress, writes, target, .. } = self.steps.front().filter(|_| self.slot.is_ready(now))?;
        let entry = Entry::Shard(self.id.clone(), progress.clone());
        let commit = Commit { entry, version: self.version, writes: writes.clone(), target: *target };
        Some(self.slot.send(Request::Commit(commit), now))
    }

    /// Returns the writes that the copy has got.
    pub(super) fn on_committed(&mut self) -> Arc<[Write]> {
        let Step { progress, writes, target, confirmed_ms } =
            self.steps.pop_front().expect("a step was being stored");
        self.stored_ms = progress.read_ms;
        self.stored_asked_ms = progress.asked_ms;
        self.progress = ShardProgress { open_ms: self.progress.open_ms, ..progress };
        self.version += 1;
        self.confirmed_ms = confirmed_ms.or(self.confirmed_ms);
        if let Target::Spool { .. } = target { [].into() } else { writes }
    }

    pub(super) fn on_spooled(&mut self, writes: Vec<Write>, pieces: usize, now: Now) {
        let batch = self.progress.unspooled;
        assert!(batch < self.progress.spooled);
        let progress = ShardProgress { unspooled: batch + 1, ..self.progress.clone() };
        self.steps.push_back(Step {
            progress,
            writes: writes.into(),
            target: Target::CopyFromSpool { batch, pieces },
            confirmed_ms: None,
        });
        self.read_due_ms = now.monotonic_ms;
    }

    pub(super) fn on_iterator(&mut self, iterator: String) {
        let is_at_horizon = matches!(self.position, Position::Horizon) || self.progress.after.is_none();
        self.position = Position::Iterator { iterator, is_at_horizon };
        self.empty_pages.clear();
    }

    pub(super) fn on_iterator_expired(&mut self) {
        self.position = Position::Stored;
    }

    /// At DynamoDB, the last record that was read may be all that is trimmed. Nothing proves that.
    pub(super) fn on_trimmed(&mut self, context: Context, now: Now) -> Result<(), Gap> {
        self.position = Position::Horizon;
        self.progress.is_whole = false;
        if context.is_exact { Err(Gap) } else { self.check_horizon(context, now) }
    }

    /// The source no longer knows the shard. If the shard is old enough to be trimmed, all its records may have been read.
    pub(super) fn on_gone(&mut self, context: Context, now: Now) -> Result<(), Gap> {
        let horizon_ms = now.source_ms.saturating_sub(context.retention_ms);
        if !self.is_closed || self.progress.proved_ms > horizon_ms {
            return Err(Gap);
        }
        self.check_horizon(context, now)?;
        self.progress.is_whole = false;
        let mut progress = ShardProgress { is_read: true, ..self.progress.clone() };
        self.push_step(&mut progress, Batch::default(), false, None);
        Ok(())
    }

    /// A source does not say whether its trim horizon has passed records that were never read.
    ///
    /// The times can prove that it has not. Otherwise a gap is possible, and the follower goes on without its proof. Only a pause that
    /// is longer than the retention counts as a gap.
    fn check_horizon(&mut self, context: Context, now: Now) -> Result<(), Gap> {
        let horizon_ms = now.source_ms.saturating_sub(context.retention_ms);
        let ShardProgress { read_ms, proved_ms, asked_ms, .. } = self.progress;
        self.progress.is_whole &= proved_ms >= horizon_ms + MARGIN_MS.min(context.retention_ms / 8);
        if read_ms.max(proved_ms).max(asked_ms) < horizon_ms { Err(Gap) } else { Ok(()) }
    }

    pub(super) fn on_page(&mut self, page: Page, context: Context, sent: Now, now: Now) -> Result<(), Gap> {
        assert!(self.steps.is_empty(), "a page is read only after the one before is stored");
        if matches!(self.position, Position::Iterator { is_at_horizon: true, .. }) && !context.is_exact {
            self.check_horizon(context, now)?;
        }
        let Page { records, next, is_at_end } = page;
        let count = records.len();
        let is_direct = context.may_apply && self.progress.is_applied();
        self.is_confirming = is_at_end.is_some();
        let mut progress = self.progress.clone();
        progress.applied_ms = self.applied_ms();
        progress.asked_ms = sent.source_ms;
        let batch = self.cut_batches(records, &mut progress, is_direct, context);
        match is_at_end {
            // It may have ended long ago, and its children begin there.
            _ if next.is_none() => {}
            Some(true) => {
                progress.read_ms = progress.read_ms.max(sent.source_ms);
                progress.proved_ms = progress.proved_ms.max(sent.source_ms);
            }
            None if count == 0 && !self.is_closed => progress.read_ms = self.on_empty_page(sent),
            Some(false) | None => self.empty_pages.clear(),
        }
        progress.is_read = next.is_none();
        self.position =
            next.map_or(Position::Stored, |iterator| Position::Iterator { iterator, is_at_horizon: false });
        let is_behind = now.source_ms > progress.read_ms + LAG_MS_MAX / 2;
        self.read_due_ms = now.monotonic_ms
            + match count {
                MANY_RECORDS.. => 0,
                _ if count > 0 || context.is_urgent || is_behind => PAUSE_MS_MIN,
                _ => self.idle_pause_ms(is_at_end, sent),
            };
        let confirmed_ms = (is_direct && is_at_end == Some(true)).then_some(sent.monotonic_ms);
        let interval_ms = IDLE_STORE_MS.min(context.retention_ms / 8);
        let is_stale = progress.read_ms > self.stored_ms + interval_ms
            || progress.asked_ms > self.stored_asked_ms + interval_ms;
        if count > 0 || progress.is_read || is_stale {
            self.push_step(&mut progress, batch, is_direct, confirmed_ms);
        } else {
            self.progress = progress;
            self.confirmed_ms = confirmed_ms.or(self.confirmed_ms);
        }
        Ok(())
    }

    /// The pause grows while nothing comes.
    fn idle_pause_ms(&self, is_at_end: Option<bool>, sent: Now) -> u64 {
        let is_idle = match is_at_end {
            Some(_) => sent.source_ms > self.stored_ms + EMPTY_PAGES as u64 * PAUSE_MS_MIN,
            None => self.empty_pages.len() >= EMPTY_PAGES,
        };
        if is_idle { PAUSE_MS_MAX } else { PAUSE_MS_MIN }
    }

    /// Makes steps of all records but those of the last batch, which it returns.
    fn cut_batches(
        &mut self,
        records: Vec<Record>,
        progress: &mut ShardProgress,
        is_direct: bool,
        context: Context,
    ) -> Batch {
        let mut batch = Batch::default();
        for Record { sequence_number, created_ms, write, .. } in records {
            if progress.after.as_ref().is_some_and(|after| !is_later(&sequence_number, after)) {
                continue;
            }
            if !batch.can_take(write.key()) {
                self.push_step(progress, std::mem::take(&mut batch), is_direct, None);
            }
            progress.after = Some(sequence_number);
            if let Some(created_ms) = created_ms {
                // An old record shows that the estimate was wrong.
                let is_old = !self.is_confirming && created_ms + ROUNDING_MS < progress.read_ms;
                progress.read_ms = if is_old { created_ms } else { progress.read_ms.max(created_ms) };
                progress.proved_ms = progress.proved_ms.max(created_ms);
            }
            // The scan has what is older than itself.
            if created_ms.is_none_or(|created_ms| created_ms + MARGIN_MS >= context.began_ms) {
                batch.push(write);
            }
        }
        batch
    }

    fn push_step(
        &mut self,
        progress: &mut ShardProgress,
        batch: Batch,
        is_direct: bool,
        confirmed_ms: Option<u64>,
    ) {
        let mut target = Target::Copy;
        if is_direct {
            progress.applied_ms = progress.read_ms;
        } else if !batch.writes.is_empty() {
            target = Target::Spool { batch: progress.spooled };
            progress.spooled += 1;
        }
        self.steps.push_back(Step {
            progress: progress.clone(),
            writes: batch.writes.into(),
            target,
            confirmed_ms,
        });
    }

    /// Returns the estimate of how far the shard is read.
    fn on_empty_page(&mut self, sent: Now) -> u64 {
        if self.empty_pages.back().is_some_and(|last_ms| sent.source_ms > last_ms + LAG_MS_MAX) {
            self.empty_pages.clear();
        }
        if self.empty_pages.len() == EMPTY_PAGES_BEHIND {
            self.empty_pages.pop_front();
        }
        self.empty_pages.push_back(sent.source_ms);
        let (count, read_ms) = (self.empty_pages.len(), self.progress.read_ms);
        let needed =
            if self.empty_pages[0] <= read_ms + LAG_MS_MAX { EMPTY_PAGES } else { EMPTY_PAGES_BEHIND };
        if count >= needed { read_ms.max(self.empty_pages[count - EMPTY_PAGES]) } else { read_ms }
    }
}
