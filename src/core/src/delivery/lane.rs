//! A lane: the records of a shard on their way to a function, one batch after the other.
//!
//! A shard has as many lanes as its trigger's parallelisation factor; all records of one partition key take the same.
//! A lane is given the records read, the time and the results of calls, and decides the next [`LaneAction`].
//!
//! Invariants:
//! - Records leave a lane from its front only, delivered or given up: none is skipped, and a batch starts only after
//!   the one before it has left.
//! - A batch that was cut stays one until it is delivered, given up or split: `pending` cover a prefix of the records
//!   without a gap, and [`Lane::progress`] keeps their bounds, so that another node cuts the same batches.
//! - A batch is never tried more often than the rules say; attempts that did not reach the function do not count.
//!
//! Outside of event source mappings, a lane with a limit [isolates](LaneSettings::isolating) the bad records of a batch.
//!
//! Where AWS documents nothing:
//! - The pause after a failure doubles from 100 ms to 30 s. A webhook with limited retries gets at least a second after a
//!   failure that counts.
//! - If a function names the first record of a batch as failed, nothing was delivered, and bisecting halves the
//!   batch.
//! - A tumbling window is closed one second after its end at the earliest, because an entry may still be on its way.
//!   A large state is not saved, so a node that takes the shard over restarts such a window with all its records.

use std::collections::VecDeque;

use bytes::Bytes;

use super::progress::{BatchProgress, LaneProgress, WindowProgress};
use super::response::{CallFailure, FailureCause, STATE_BYTES_MAX, Verdict};
use super::settings::Settings;
use crate::{
    backoff::Backoff,
    stream::{Cursor, SequenceNumber},
};

/// Largest batch, bytes of its records' events. Source: AWS Lambda Developer Guide, "Lambda quotas" (6 MB for a
/// synchronous call), less room for the rest of the event and for the state of a window.
pub const BATCH_BYTES_MAX: usize = 6 * 1024 * 1024 - 64 * 1024 - STATE_BYTES_MAX;
const PAUSE_MS_MIN: u64 = 100;
const PAUSE_MS_MAX: u64 = 30_000;
/// The first pause between the attempts of a webhook whose retries are limited.
const WEBHOOK_PAUSE_MS_MIN: u64 = 1000;
/// The longest `Retry-After` that is honoured.
const RETRY_AFTER_MS_MAX: u64 = 3_600_000;
/// How often a lane that isolates bad records retries a whole batch, if only the age is limited.
const WHOLE_RETRIES: u32 = 2;
/// An isolated record is discarded this part (1/10) of the age limit early. The records behind it are about as old, and would
/// otherwise reach the limit without ever being tried.
const ISOLATED_LEAD_DIVISOR: u64 = 10;
/// How long after the end of a tumbling window its records may still come, milliseconds.
const WINDOW_GRACE_MS: u64 = 1000;
/// Largest state of a tumbling window that is saved, bytes. Our limit: it is logged with every call.
const SAVED_STATE_BYTES_MAX: usize = 64 * 1024;

/// A record in a lane.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaneRecord {
    /// Where its change is logged.
    pub number: SequenceNumber,
    /// When the change was made, ms since 1970.
    pub created_ms: u64,
    /// The record as JSON.
    pub event: Bytes,
    /// Whether it stands for a copied item. A change may have the same number then.
    pub is_copy: bool,
    /// The event id, if it tells more than the number does: it is random, or that of a copied item.
    pub unique_id: Option<u128>,
}

impl LaneRecord {
    fn at(&self) -> Cursor {
        Cursor::at(self.number)
    }
}

/// The part of the settings that a lane follows.
#[derive(Clone, Copy, Debug)]
pub struct LaneSettings {
    batch_size: usize,
    batching_window_ms: u64,
    retries_max: Option<u32>,
    age_ms_max: u64,
    bisect: bool,
    tumbling_ms: u64,
    /// For how long an [outage](FailureCause::Outage) does not count; 0: Lambda's rules hold.
    outage_ms: u64,
    /// Once a batch has been retried this often, it is bisected as if that were set; `None`: never.
    whole_retries: Option<u32>,
    /// How much earlier than its age limit a record is discarded that has failed by itself, ms.
    isolated_lead_ms: u64,
}

impl LaneSettings {
    /// The rules for a trigger's settings, if the table keeps unread records for `retention_ms`.
    pub fn new(settings: &Settings, retention_ms: u64) -> Self {
        Self {
            batch_size: settings.batch_size as usize,
            batching_window_ms: settings.batching_window_ms,
            retries_max: settings.retries_max,
            age_ms_max: settings.record_age_ms_max.unwrap_or(retention_ms).min(retention_ms),
            bisect: settings.bisect,
            tumbling_ms: settings.tumbling_ms,
            outage_ms: 0,
            whole_retries: None,
            isolated_lead_ms: 0,
        }
    }

    /// The same rules, but only records that fail by themselves are discarded for a limit.
    ///
    /// A batch first gets its retries as a whole, so that it keeps its name through a passing failure.
    pub fn isolating(self, settings: &Settings) -> Self {
        let whole_retries = settings.has_limit().then(|| settings.retries_max.unwrap_or(WHOLE_RETRIES));
        let own_age_ms = settings.record_age_ms_max.filter(|age_ms| *age_ms <= self.age_ms_max);
        Self { whole_retries, isolated_lead_ms: own_age_ms.unwrap_or(0) / ISOLATED_LEAD_DIVISOR, ..self }
    }

    /// The same rules for a webhook that may be down for `outage_ms`.
    pub fn with_outage(self, outage_ms: u64) -> Self {
        Self { outage_ms, ..self }
    }

    /// The same rules while a table is copied: no batch waits for more records, and there are no windows.
    pub(super) fn while_copying(self) -> Self {
        Self { batching_window_ms: 0, tumbling_ms: 0, ..self }
    }

    /// The rules for copied items. An item stays in its table, so it never becomes too old.
    pub(super) fn for_items(self) -> Self {
        Self { age_ms_max: u64::MAX, isolated_lead_ms: 0, ..self.while_copying() }
    }
}

/// Why records are given up; the names are Lambda's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiscardReason {
    /// The batch was tried as often as allowed.
    RetryAttemptsExhausted,
    /// The records are too old.
    RecordAgeExceeded,
}

impl DiscardReason {
    /// Lambda's name for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::RetryAttemptsExhausted => "RetryAttemptsExhausted",
            Self::RecordAgeExceeded => "RecordAgeExceeded",
        }
    }
}

/// Records that are delivered or given up together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The records, in order; empty only when a tumbling window is closed.
    pub records: Vec<LaneRecord>,
    /// How often the function was called with them before, also in larger batches.
    pub calls: u32,
    /// Their tumbling window, if the trigger has one.
    pub window: Option<WindowView>,
}

/// A tumbling window as the function sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WindowView {
    /// Its first moment, ms since 1970.
    pub start_ms: u64,
    /// Its end, ms since 1970: the first moment after it.
    pub end_ms: u64,
    /// The state that the function returned last, as JSON.
    pub state: Bytes,
    /// Whether this is the last call for it.
    pub is_final: bool,
    /// Whether it is closed early, because its state is too large.
    pub is_early: bool,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LaneAction {
    /// Call the function with this batch, then [`Lane::on_response`].
    Call(Batch),
    /// Report these records as given up, with the last failure, then [`Lane::on_discarded`] or
    /// [`Lane::on_destination_failed`].
    Discard(Batch, DiscardReason, Option<CallFailure>),
    /// Do nothing before this time (ms since 1970), unless more is read or a call returns.
    Wait(Option<u64>),
    /// The shard is closed, and all records have left the lane.
    Done,
}

/// A batch being tried.
#[derive(Clone, Debug)]
struct BatchState {
    batch: BatchProgress,
    /// Failures in a row, which determine the pause.
    consecutive_failures: u32,
    retry_at_ms: u64,
    failure: Option<CallFailure>,
}

impl BatchState {
    fn new(batch: BatchProgress) -> Self {
        Self { batch, consecutive_failures: 0, retry_at_ms: 0, failure: None }
    }

    fn pause(&mut self, failure: CallFailure, now_ms: u64) {
        let asked_ms = failure.retry_after_ms.min(RETRY_AFTER_MS_MAX);
        let pause_ms = doubled(PAUSE_MS_MIN, self.consecutive_failures).max(asked_ms);
        self.consecutive_failures += 1;
        self.retry_at_ms = now_ms.saturating_add(pause_ms);
        self.failure = Some(failure);
    }
}

/// A pause that has been doubled so often, up to [`PAUSE_MS_MAX`].
fn doubled(first_ms: u64, times: u32) -> u64 {
    Backoff::from_millis(first_ms, PAUSE_MS_MAX).nth(times).as_millis() as u64
}

#[derive(Clone, Debug)]
struct Window {
    start_ms: u64,
    /// Its first record, from which the window restarts on another node if its state is not saved.
    from: Cursor,
    state: Bytes,
    is_closing: bool,
    is_early: bool,
}

/// The result of cutting the next batch.
enum Cut {
    Made,
    /// Not before this time; `None`: not before more is read.
    NotBefore(Option<u64>),
    /// The shard has ended.
    Never,
}

/// The records of one lane that are not delivered yet, and the state of their batches.
#[derive(Debug)]
pub struct Lane {
    settings: LaneSettings,
    records: VecDeque<LaneRecord>,
    bytes: usize,
    pending: VecDeque<BatchState>,
    /// Everything before it is read; `None`: nothing was read yet, and the start is the trim horizon.
    read_to: Option<Cursor>,
    /// Everything logged before this time was read, ms since 1970.
    drained_ms: u64,
    has_ended: bool,
    /// When the next batch began to gather, ms since 1970.
    gathering_ms: Option<u64>,
    is_flushing: bool,
    /// The number of records being delivered or given up.
    busy: Option<usize>,
    window: Option<Window>,
    /// Since when the webhook has been down, ms since 1970.
    outage_since_ms: Option<u64>,
    /// The most bytes of a new batch. It falls when the webhook finds a batch too large.
    batch_bytes_max: usize,
    /// The place and the time of the first record that was [shed](Self::shed), until it is read again.
    shed: Option<(Cursor, u64)>,
    /// How often in a row the destination has not taken records that are given up.
    destination_failures: u32,
    /// When the destination is tried again, ms since 1970.
    destination_retry_ms: u64,
}

impl Lane {
    /// A lane that continues from saved progress.
    pub fn new(settings: LaneSettings, mut progress: LaneProgress) -> Self {
        let mut window = None;
        let saved = progress.window.take().filter(|saved| saved.length_ms == settings.tumbling_ms);
        if let (Some(saved), Some(from)) = (saved, progress.next) {
            let WindowProgress { start_ms, state, is_closing, within, .. } = *saved;
            window = Some(Window { start_ms, from, state, is_closing, is_early: false });
            progress = within;
        }
        Self {
            settings,
            records: VecDeque::new(),
            bytes: 0,
            pending: progress.pending.into_iter().map(BatchState::new).collect(),
            read_to: progress.next,
            drained_ms: 0,
            has_ended: false,
            gathering_ms: None,
            is_flushing: false,
            busy: None,
            window,
            outage_since_ms: None,
            batch_bytes_max: BATCH_BYTES_MAX,
            shed: None,
            destination_failures: 0,
            destination_retry_ms: 0,
        }
    }

    /// What another node needs in order to continue.
    pub fn progress(&self) -> LaneProgress {
        let next = self.records.front().map(LaneRecord::at).or(self.read_to);
        let pending = self.pending.iter().map(|state| state.batch).collect();
        let within = LaneProgress { next, pending, window: None };
        let Some(window) = &self.window else { return within };
        let saved = (window.state.len() <= SAVED_STATE_BYTES_MAX).then(|| WindowProgress {
            start_ms: window.start_ms,
            length_ms: self.settings.tumbling_ms,
            state: window.state.clone(),
            is_closing: window.is_closing,
            within,
        });
        LaneProgress { window: saved.map(Box::new), ..LaneProgress::at(Some(window.from)) }
    }

    /// The time of the oldest record in the lane, ms since 1970.
    pub fn oldest_ms(&self) -> Option<u64> {
        self.oldest().map(|(_, created_ms)| created_ms)
    }

    /// The place and the time of the oldest record that has not left the lane, even if it is shed.
    fn oldest(&self) -> Option<(Cursor, u64)> {
        self.records.front().map(|record| (record.at(), record.created_ms)).or(self.shed)
    }

    /// How often the batch at the front has failed, and its last failure.
    pub fn last_failure(&self) -> Option<(u32, &CallFailure)> {
        let front = self.pending.front()?;
        Some((front.batch.attempts, front.failure.as_ref()?))
    }

    /// The number of records in the lane, and the bytes of their events.
    pub fn waiting(&self) -> (usize, usize) {
        (self.records.len(), self.bytes)
    }

    /// Adds a record that was read; ignores one before the cursor up to which the lane has read.
    pub fn offer(&mut self, record: LaneRecord, now_ms: u64) {
        let at = record.at();
        if self.read_to.is_some_and(|read_to| at < read_to) {
            return;
        }
        self.read_to(at.next());
        if self.records.is_empty() {
            self.gathering_ms = Some(now_ms);
        }
        self.bytes += record.event.len();
        self.records.push_back(record);
    }

    /// Notes that everything before `cursor` was read, and offered if it belongs to this lane.
    pub fn read_to(&mut self, cursor: Cursor) {
        self.read_to = self.read_to.max(Some(cursor));
        self.shed = self.shed.filter(|(at, _)| *at >= cursor);
    }

    /// Where the lane's next record is to be read; `None`: at the trim horizon. A page that begins later is not for this lane.
    pub fn next_read(&self) -> Option<Cursor> {
        self.read_to
    }

    /// Whether the lane has a use for more records. With `reads_ahead`, it also takes them while it has others to deliver.
    /// A lane whose function fails takes only those of its batch.
    pub fn wants_records(&self, reads_ahead: bool, now_ms: u64) -> bool {
        // Records beyond those of a running call or discard would be shed at once, and read again without end.
        if self.busy.is_some() && !reads_ahead {
            return false;
        }
        if self.wants_more() {
            return self.due_ms() <= now_ms;
        }
        !self.has_ended && !self.is_failing() && (reads_ahead || self.records.is_empty())
    }

    /// Whether the batch at the front has failed, or could not be given up.
    pub fn is_failing(&self) -> bool {
        self.last_failure().is_some() || self.destination_failures > 0
    }

    /// When the batch at the front is tried again or given up, ms since 1970.
    fn due_ms(&self) -> u64 {
        let Some(front) = self.pending.front() else { return 0 };
        let is_exhausted = self.settings.retries_max.is_some_and(|max| front.batch.attempts > max);
        let retry_at_ms = if is_exhausted { 0 } else { front.retry_at_ms };
        let too_old_ms = self.oldest().map_or(u64::MAX, |(at, created_ms)| self.too_old_ms(at, created_ms));
        retry_at_ms.min(too_old_ms).max(self.destination_retry_ms)
    }

    /// Frees memory: forgets the records that are not needed now, so that they are read again when they are.
    pub fn shed(&mut self, now_ms: u64) {
        let kept = match self.busy {
            Some(count) => count,
            None if self.due_ms() > now_ms => 0,
            None => return,
        };
        let Some(first) = self.records.get(kept) else { return };
        self.shed = Some((first.at(), first.created_ms));
        self.read_to = Some(first.at());
        self.has_ended = false;
        self.drained_ms = 0;
        self.bytes -= self.records.drain(kept..).map(|record| record.event.len()).sum::<usize>();
        self.records.shrink_to_fit();
    }

    /// Notes that everything logged before this time was read.
    pub fn on_drained(&mut self, now_ms: u64) {
        self.drained_ms = self.drained_ms.max(now_ms);
    }

    /// Whether a batch that was cut before is not completely read again yet: nothing leaves the lane before it is.
    pub fn wants_more(&self) -> bool {
        self.pending.front().is_some_and(|front| self.is_missing(front.batch.to))
    }

    /// Whether the lane lacks the rest of a batch that is due, or of which it holds a part. One that pauses with nothing does not:
    /// other lanes would read ahead on its overdraft, shed those records, and read them again without end.
    pub fn is_amid_batch(&self, now_ms: u64) -> bool {
        self.wants_more() && (self.due_ms() <= now_ms || !self.records.is_empty())
    }

    /// Whether records up to `to` may still have to be read.
    fn is_missing(&self, to: Cursor) -> bool {
        self.read_to.is_none_or(|read_to| read_to <= to) && !self.has_ended
    }

    /// Notes that the shard is closed and completely read.
    pub fn end(&mut self) {
        self.has_ended = true;
        self.shed = None;
    }

    /// Whether the shard is closed and the lane is empty: the next step is [`LaneAction::Done`].
    pub fn is_done(&self) -> bool {
        self.has_ended && self.is_empty()
    }

    /// Whether all that the lane has read has left it.
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty() && self.pending.is_empty() && self.window.is_none()
    }

    /// Until when the lane pauses after a failure, ms since 1970; `None`: it does not pause now.
    pub(super) fn paused_until(&self, now_ms: u64) -> Option<u64> {
        Some(self.due_ms()).filter(|due_ms| self.busy.is_none() && *due_ms > now_ms)
    }

    /// Ends the gathering of the next batch: there is no memory to read more before records leave.
    pub fn flush(&mut self) {
        self.is_flushing = true;
    }

    /// The first moment at which a record is too old, ms since 1970.
    fn too_old_ms(&self, at: Cursor, created_ms: u64) -> u64 {
        let is_isolated = self.pending.front().is_some_and(|front| {
            let is_alone = front.batch.to == at && self.oldest().is_some_and(|(oldest, _)| oldest == at);
            is_alone && front.batch.attempts > 0
        });
        let lead_ms = if is_isolated { self.settings.isolated_lead_ms } else { 0 };
        created_ms.saturating_add(self.settings.age_ms_max - lead_ms).saturating_add(1)
    }

    /// Whether the batch at the front is bisected if it fails now.
    fn bisects(&self) -> bool {
        let calls = self.pending.front().map_or(0, |front| front.batch.calls);
        self.settings.bisect || self.settings.whole_retries.is_some_and(|retries| calls >= retries)
    }

    /// Decides the next step.
    pub fn next_action(&mut self, now_ms: u64) -> LaneAction {
        if self.busy.is_some() {
            return LaneAction::Wait(None);
        }
        if self.destination_retry_ms > now_ms {
            return LaneAction::Wait(Some(self.destination_retry_ms));
        }
        loop {
            if self.pending.is_empty() {
                match self.cut(now_ms) {
                    Cut::Made => {}
                    Cut::NotBefore(until_ms) => return LaneAction::Wait(until_ms),
                    Cut::Never => return LaneAction::Done,
                }
            }
            let Some(front) = self.pending.front() else { continue };
            if self.is_missing(front.batch.to) {
                // Not all of it has been read again. It is read when it is due.
                return LaneAction::Wait(Some(self.due_ms()).filter(|due_ms| *due_ms > now_ms));
            }
            let count = self.count_to(front.batch.to);
            let closing = self.window.as_ref().filter(|window| window.is_closing);
            if count == 0 && closing.is_none() {
                self.pending.pop_front(); // its records are trimmed
                self.destination_failures = 0;
                continue;
            }
            if count > self.settings.batch_size {
                self.split(self.settings.batch_size); // the batch size was reduced after it was cut
                continue;
            }
            let horizon_ms = now_ms.saturating_sub(self.settings.age_ms_max);
            let old = self
                .records
                .iter()
                .take(count)
                .take_while(|record| self.too_old_ms(record.at(), record.created_ms) <= now_ms)
                .count();
            // A window's last call has no records: it is as old as the window's end.
            let is_over =
                closing.is_some_and(|window| window.start_ms + self.settings.tumbling_ms < horizon_ms);
            let is_exhausted = self.settings.retries_max.is_some_and(|max| front.batch.attempts > max);
            return if old > 0 || is_over {
                self.discard(old, DiscardReason::RecordAgeExceeded)
            } else if is_exhausted && count > 1 && self.settings.whole_retries.is_some() {
                // The limit was lowered after the batch had failed, so its records were never tried apart.
                self.front().batch.attempts = 0;
                continue;
            } else if is_exhausted {
                self.discard(count, DiscardReason::RetryAttemptsExhausted)
            } else if front.retry_at_ms > now_ms {
                let old_at_ms = self
                    .records
                    .front()
                    .filter(|_| count > 0)
                    .map(|first| self.too_old_ms(first.at(), first.created_ms));
                LaneAction::Wait(Some(old_at_ms.map_or(front.retry_at_ms, |ms| ms.min(front.retry_at_ms))))
            } else {
                self.busy = Some(count);
                LaneAction::Call(self.batch(count))
            };
        }
    }

    /// Splits the batch at the front after `count` records. Both parts keep its counts of attempts and calls.
    fn split(&mut self, count: usize) {
        let middle = self.records[count - 1].at();
        let front = self.front();
        let rest = BatchState { failure: front.failure.clone(), ..BatchState::new(front.batch) };
        front.batch.to = middle;
        self.pending.insert(1, rest);
    }

    fn discard(&mut self, count: usize, condition: DiscardReason) -> LaneAction {
        self.busy = Some(count);
        let failure = self.pending.front().and_then(|front| front.failure.clone());
        LaneAction::Discard(self.batch(count), condition, failure)
    }

    fn count_to(&self, to: Cursor) -> usize {
        self.records.partition_point(|record| record.at() <= to)
    }

    fn batch(&self, count: usize) -> Batch {
        let length_ms = self.settings.tumbling_ms;
        let window = self.window.as_ref().map(|window| WindowView {
            start_ms: window.start_ms,
            end_ms: window.start_ms + length_ms,
            state: window.state.clone(),
            is_final: window.is_closing,
            is_early: window.is_early,
        });
        let calls = self.pending.front().map_or(0, |front| front.batch.calls);
        Batch { records: self.records.iter().take(count).cloned().collect(), calls, window }
    }

    /// Cuts the next batch, if it is time.
    fn cut(&mut self, now_ms: u64) -> Cut {
        let Some(first) = self.records.front() else { return self.cut_nothing(now_ms) };
        let mut end_ms = u64::MAX;
        if self.settings.tumbling_ms > 0 {
            let start_ms = first.created_ms - first.created_ms % self.settings.tumbling_ms;
            let from = first.at();
            let window = self.window.get_or_insert_with(|| Window {
                start_ms,
                from,
                state: Bytes::from_static(b"{}"),
                is_closing: false,
                is_early: false,
            });
            if window.start_ms != start_ms || window.is_early {
                return self.close();
            }
            end_ms = start_ms + self.settings.tumbling_ms;
        }
        let (mut count, mut bytes) = (0, 0);
        for record in &self.records {
            bytes += record.event.len() + 1;
            let fits = count < self.settings.batch_size
                && bytes <= self.batch_bytes_max
                && record.created_ms < end_ms;
            if !fits && count > 0 {
                break;
            }
            count += 1;
        }
        let is_full = count == self.settings.batch_size || count < self.records.len();
        let since_ms = self.gathering_ms.unwrap_or(now_ms);
        let until_ms = since_ms.saturating_add(self.settings.batching_window_ms).min(end_ms);
        if !is_full && !self.has_ended && !self.is_flushing && now_ms < until_ms {
            return Cut::NotBefore(Some(until_ms));
        }
        self.is_flushing = false;
        let to = self.records[count - 1].at();
        self.pending.push_back(BatchState::new(BatchProgress { to, attempts: 0, calls: 0 }));
        Cut::Made
    }

    /// If no record is waiting, a tumbling window may have to be closed.
    fn cut_nothing(&mut self, now_ms: u64) -> Cut {
        let Some(window) = &self.window else {
            return if self.has_ended { Cut::Never } else { Cut::NotBefore(None) };
        };
        let over_ms = window.start_ms + self.settings.tumbling_ms + WINDOW_GRACE_MS;
        if self.has_ended || window.is_early || self.drained_ms >= over_ms {
            return self.close();
        }
        Cut::NotBefore((now_ms < over_ms).then_some(over_ms))
    }

    /// Makes the last call for the open window the next one.
    fn close(&mut self) -> Cut {
        let window = self.window.as_mut().expect("only an open window is closed");
        window.is_closing = true;
        // A cursor before all records: the call has none.
        let to = Cursor::default();
        self.pending.push_back(BatchState::new(BatchProgress { to, attempts: 0, calls: 0 }));
        Cut::Made
    }

    /// Handles the result of the call.
    pub fn on_response(&mut self, verdict: Verdict, now_ms: u64) {
        let count = self.busy.take().expect("a response follows a call");
        let is_excused = self.note_outage(&verdict, now_ms);
        match verdict {
            Verdict::Delivered { state } => {
                // The webhook's limit may have been a passing mistake, so batches slowly grow again.
                self.batch_bytes_max =
                    BATCH_BYTES_MAX.min(self.batch_bytes_max + self.batch_bytes_max / 64 + 1);
                self.remove_batch(count, now_ms);
                self.update_window(state);
            }
            Verdict::FailedFrom { number, state } => {
                let done =
                    self.records.iter().take(count).take_while(|record| record.number < number).count();
                self.remove(done);
                if let Some(window) = self.window.as_mut().filter(|_| !state.is_empty()) {
                    window.state = state;
                }
                let failure = CallFailure::new(format!("the function reports a failure at {number}"));
                self.failed(count - done, done > 0 && self.bisects(), failure, now_ms);
            }
            Verdict::Failed(failure) if is_excused => self.front().pause(failure, now_ms),
            Verdict::Failed(failure) if failure.cause == FailureCause::Size && count > 1 => {
                self.shrink(count)
            }
            Verdict::Failed(failure) => self.failed(count, false, failure, now_ms),
            Verdict::Busy(failure) => self.front().pause(failure, now_ms),
        }
    }

    /// Notes whether the webhook is down. Returns whether it is, and has not been down for too long yet.
    fn note_outage(&mut self, verdict: &Verdict, now_ms: u64) -> bool {
        match verdict {
            Verdict::Failed(failure) if failure.cause == FailureCause::Outage => {
                let since_ms = *self.outage_since_ms.get_or_insert(now_ms);
                now_ms.saturating_sub(since_ms) < self.settings.outage_ms
            }
            Verdict::Busy(_) => false,
            Verdict::Failed(_) | Verdict::FailedFrom { .. } | Verdict::Delivered { .. } => {
                self.outage_since_ms = None;
                false
            }
        }
    }

    /// Halves the batch at the front, of `count` records, and keeps later batches smaller than it.
    fn shrink(&mut self, count: usize) {
        let bytes: usize = self.records.iter().take(count).map(|record| record.event.len() + 1).sum();
        self.batch_bytes_max = self.batch_bytes_max.min(bytes / 2);
        self.split(count / 2);
    }

    fn front(&mut self) -> &mut BatchState {
        self.pending.front_mut().expect("a batch stays while it is being tried")
    }

    /// `is_split`: the records before the failed one have left, which replaces halving the batch.
    fn failed(&mut self, count: usize, is_split: bool, failure: CallFailure, now_ms: u64) {
        let halves = self.bisects() && !is_split && count > 1;
        let isolates = self.settings.whole_retries.is_some();
        let middle = halves.then(|| self.records[count / 2 - 1].at());
        let has_webhook_rules = self.settings.outage_ms > 0;
        let front = self.front();
        front.batch.calls += 1;
        if !halves && !is_split {
            front.batch.attempts += 1;
        } else if isolates {
            // The failures so far may be those of other records.
            front.batch.attempts = 0;
        }
        let whole = front.batch;
        if let Some(middle) = middle {
            front.batch.to = middle;
            front.consecutive_failures = 0;
        }
        front.pause(failure.clone(), now_ms);
        if has_webhook_rules && !halves && !is_split {
            let pause_ms = doubled(WEBHOOK_PAUSE_MS_MIN, whole.attempts - 1);
            front.retry_at_ms = front.retry_at_ms.max(now_ms.saturating_add(pause_ms));
        }
        if halves {
            let second = BatchState { failure: Some(failure), ..BatchState::new(whole) };
            self.pending.insert(1, second);
        }
    }

    /// Keeps the records that were to be given up, because their destination has not taken them. They are reported again
    /// after a pause.
    pub fn on_destination_failed(&mut self, now_ms: u64) {
        self.busy.take().expect("what is discarded was given up");
        self.destination_retry_ms = now_ms.saturating_add(doubled(PAUSE_MS_MIN, self.destination_failures));
        self.destination_failures += 1;
    }

    /// Removes the records that were given up, after they were reported.
    pub fn on_discarded(&mut self, now_ms: u64) {
        let count = self.busy.take().expect("what is discarded was given up");
        self.destination_failures = 0;
        let to = self.front().batch.to;
        if count == self.count_to(to) {
            self.remove_batch(count, now_ms);
            if self.window.as_ref().is_some_and(|window| window.is_closing) {
                self.window = None;
            }
        } else {
            self.remove(count);
        }
        if self.records.is_empty() {
            // No call will show when this outage ends, so the next failure begins another.
            self.outage_since_ms = None;
        }
    }

    /// Removes the batch at the front, of `count` records.
    fn remove_batch(&mut self, count: usize, now_ms: u64) {
        self.remove(count);
        self.pending.pop_front();
        self.gathering_ms = Some(now_ms);
    }

    fn remove(&mut self, count: usize) {
        let gone = self.records.drain(..count).map(|record| record.event.len());
        self.bytes -= gone.sum::<usize>();
    }

    fn update_window(&mut self, state: Bytes) {
        let Some(window) = &mut self.window else { return };
        if window.is_closing {
            self.window = None;
        } else {
            window.is_early = state.len() > STATE_BYTES_MAX;
            window.state = state;
        }
    }
}

#[cfg(test)]
#[path = "lane_test.rs"]
mod tests;
