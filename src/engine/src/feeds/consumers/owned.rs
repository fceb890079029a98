//! One shard owned by a member: what was read, what was sent, what is acknowledged.
//!
//! A partition's items are copied page by page. Each page is read as of one position of the log. Before it is sent, the
//! changes up to that position are sent for all items copied earlier. So after every page, everything sent adds up to
//! the copied part of the partition as of that position. The state of the copy is only a stored key and a cursor,
//! however long the copy takes. (After DBLog: Andreakis, Papapanagiotou, "DBLog: A Watermark Based Change-Data-Capture
//! Framework", 2020; here the log's own positions are the watermarks.) A split ends the copy with an empty page as of the
//! seal, and the children continue after the same key.
//!
//! For a member that pulls, a page of changes grows while it waits to be sent, up to one full batch.
//!
//! A large page needs a turn (`turns`).

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;
use watertable_core::{
    catalog::{
        ConsumerKey, ConsumerProgress, ConsumerShard, Partition, ShardKey, ShardPosition, Stream, Streams,
        Table,
    },
    delivery::{Identity, Subject},
    model::{Corrupt, StreamViewType, id::TableId, limits::RECORDS_PER_PAGE_MAX},
    partition::item_key,
    stream::{Cursor, Numbering, Record, RecordBuilder, ShardId, StreamArn},
};

use super::{
    OpenConsumer,
    demand::Delivery,
    in_flight::InFlight,
    turns::{self, Turns},
};
use crate::node::log_reader::{LogReader, Page, PageRequest, RETRY_DELAY, RoutedShard};
use crate::{
    feeds::{Error, copy},
    node::{CopyPage, CopyRequest, LoggedChange, Node, PAGE_BYTES, SMALL_PAGE_BYTES, project},
};

/// Most unacknowledged batches of one shard.
const BATCHES_MAX: usize = 1000;

/// A read that is due.
#[derive(Debug)]
pub(crate) enum ReadRequest {
    Copy(CopyRequest),
    Changes(PageRequest),
}

impl ReadRequest {
    /// Reads the records or items. Pauses if they are unavailable, so that the read is not repeated at once.
    pub(crate) async fn send(self, node: Node, shard: ShardKey) -> ReadResponse {
        match self {
            Self::Changes(request) => ReadResponse::Changes(request.send(&RoutedShard { node, shard }).await),
            Self::Copy(request) => {
                let copied = node.copy_items(shard.group, request).await;
                if copied.as_ref().is_err_and(Error::is_unavailable) {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                ReadResponse::Copied(copied)
            }
        }
    }
}

/// The result of a read.
pub(crate) enum ReadResponse {
    Changes(Result<Page<LoggedChange>, Error>),
    Copied(Result<CopyPage, Error>),
}

impl ReadResponse {
    fn bytes(&self) -> usize {
        let of_change = |change: &LoggedChange| {
            change.key.len() + [&change.old, &change.new].into_iter().flatten().map(Bytes::len).sum::<usize>()
        };
        match self {
            Self::Changes(Ok(page)) => page.records.iter().map(of_change).sum(),
            Self::Copied(Ok(copied)) => bytes_of_copy(copied),
            Self::Changes(Err(_)) | Self::Copied(Err(_)) => 0,
        }
    }
}

fn bytes_of_copy(copied: &CopyPage) -> usize {
    copied.items.iter().map(|(key, item)| key.len() + item.len()).sum()
}

/// The next batch to send.
#[derive(Clone)]
pub(crate) struct OutgoingBatch {
    pub records: Vec<Record>,
    pub is_copy: bool,
    pub copy_ends: bool,
    pub has_gap: bool,
    pub was_recovered: bool,
    /// How often it has been sent, with this time.
    pub attempt: u32,
}

/// The position of a record, after which a batch may end.
enum RecordEnd {
    Change(Cursor),
    Item(Bytes),
}

/// Records that were read but not yet sent.
struct BufferedPage {
    records: VecDeque<(RecordEnd, Record)>,
    /// Whether they are copied items, not changes.
    is_copy: bool,
    /// The shard's position once all of them are sent.
    end: ShardPosition,
}

impl BufferedPage {
    /// How many of its first records have at most so many bytes. The very first always counts.
    fn count_within(&self, bytes_max: usize) -> usize {
        let mut bytes = 0;
        let excess = self.records.iter().position(|(_, record)| {
            bytes += record.size_bytes;
            bytes > bytes_max
        });
        excess.map_or(self.records.len(), |index| index.max(1))
    }

    /// Whether later changes may be added to it.
    fn has_room(&self, records_max: usize) -> bool {
        let bytes = || self.records.iter().map(|(_, record)| record.size_bytes).sum::<usize>();
        let is_of_open_stream = !self.is_copy && matches!(self.end, ShardPosition::At(_));
        is_of_open_stream && self.records.len() < records_max && bytes() < PAGE_BYTES
    }
}

/// A member's state in a shard that it owns.
pub(crate) struct OwnedShard {
    delivery: Delivery,
    pub stream: StreamArn,
    pub id: ShardId,
    pub epoch: u64,
    pub table: TableId,
    /// The first hash of its partition.
    pub first_hash: u64,
    projection: RecordBuilder,
    /// Whether another member owned the shard before: it may have been sent more than was acknowledged.
    had_previous_owner: bool,
    /// The log index at which the shard was opened.
    opened: u64,
    pub reader: LogReader,
    /// How far records were sent.
    pub sent: ShardPosition,
    /// How far records are acknowledged.
    pub acknowledged: ShardPosition,
    /// The last acknowledged batch.
    pub number: u64,
    /// The last reported `acknowledged`.
    reported: ShardPosition,
    reported_at: Instant,
    /// Unacknowledged batches: their numbers, and the shard's position after each.
    unacknowledged: VecDeque<(u64, ShardPosition)>,
    /// For a sequential member: the unacknowledged batch.
    in_flight: Option<InFlight>,
    /// Whether the next batch waits until `acknowledged` is stored.
    pub is_storing: bool,
    page: Option<BufferedPage>,
    /// Copied items that wait until the changes before them are sent.
    copied: Option<CopyPage>,
    /// About the bytes of `page` and `copied`.
    held_bytes: usize,
    /// Whether its next page is likely to be large.
    is_behind: bool,
    /// Whether it has shed a page since its last batch. It then reads no large page ahead, or it might shed and read for ever.
    has_shed: bool,
    /// When it got its turn, if it has one.
    turn_since: Option<Instant>,
    is_reading: bool,
    /// Whether to discard the result of the current read.
    is_stale: bool,
    /// Whether changes are missing before the next batch.
    has_gap: bool,
    /// Whether the next batch must tell of a recovery.
    was_recovered: bool,
    /// Whether changes are missing after `page`.
    has_gap_after_page: bool,
    /// Whether the last read of changes has found none.
    is_drained: bool,
    /// Whether an empty batch has shown the program that there are no more records for now.
    is_idle: bool,
    /// The deadline for releasing the shard, if it is to go to another member.
    release_by: Option<Instant>,
    /// Whether its release is under way.
    pub is_releasing: bool,
}

impl OwnedShard {
    pub(crate) fn new(
        streams: Streams,
        table: &Table,
        stream: &Stream,
        partition: &Partition,
        numbering: Numbering,
        assigned: &ConsumerShard,
        delivery: Delivery,
    ) -> Self {
        let opened = stream.shards.get(&partition.group).map_or(0, |shard| shard.opened);
        let is_begun = assigned.position != ShardPosition::after_entry(opened);
        let follows_pause =
            stream.stream_ms > streams.first_ms() && table.was_off_before(stream, partition.group);
        Self {
            delivery,
            stream: StreamArn { table: table.name.clone(), stream_ms: stream.stream_ms },
            id: ShardId { created_ms: stream.stream_ms, group: partition.group },
            epoch: assigned.epoch,
            table: table.id,
            first_hash: partition.range.first,
            projection: RecordBuilder {
                group: partition.group,
                numbering,
                view_type: stream.view_type,
                key_schema: table.key_schema.clone(),
            },
            had_previous_owner: assigned.had_previous_owner(),
            opened,
            reader: LogReader::new(assigned.position.clone()),
            sent: assigned.position.clone(),
            acknowledged: assigned.position.clone(),
            number: 0,
            // A transaction may have acknowledged the end of the shard. The catalog does not know that yet.
            reported: if assigned.position.is_done() {
                ShardPosition::At(None)
            } else {
                assigned.position.clone()
            },
            reported_at: Instant::now(),
            unacknowledged: VecDeque::new(),
            in_flight: None,
            is_storing: false,
            page: None,
            copied: None,
            held_bytes: 0,
            is_behind: true,
            has_shed: false,
            turn_since: None,
            is_reading: false,
            is_stale: false,
            has_gap: assigned.position.cursor() == Some(Cursor::AFTER_GAP)
                || assigned.owes_fork_gap()
                || (!is_begun && follows_pause),
            was_recovered: assigned.owes_recovery_notice(),
            has_gap_after_page: false,
            is_drained: false,
            is_idle: false,
            release_by: None,
            is_releasing: false,
        }
    }

    /// Sets whether the shard is to go to another member, and by when.
    pub(crate) fn set_leaving(&mut self, is_leaving: bool, deadline: Instant) {
        if is_leaving && self.release_by.is_none() {
            self.release_by = Some(deadline);
            // The next owner reads again what was read but not sent.
            self.shed();
        }
        if !is_leaving && !self.is_releasing {
            self.release_by = None;
        }
    }

    /// Drops what was read but not sent. It is read again.
    pub(crate) fn shed(&mut self) {
        self.page = None;
        self.copied = None;
        self.held_bytes = 0;
        self.has_shed = true;
        self.has_gap_after_page = false;
        self.is_drained = false;
        self.reader.seek(self.sent.clone());
        self.is_stale = self.is_reading;
    }

    /// About the bytes that were read and not sent.
    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// About the bytes that were sent, and are kept for another attempt.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.in_flight.as_ref().map_or(0, InFlight::bytes)
    }

    /// Whether the program has given back the batch that it has not acknowledged.
    pub(crate) fn is_failing(&self) -> bool {
        self.in_flight.as_ref().is_some_and(InFlight::has_failed)
    }

    fn count_held_bytes(&mut self) {
        let records = self.page.iter().flat_map(|page| &page.records);
        let of_records: usize = records.map(|(_, record)| record.size_bytes).sum();
        self.held_bytes = of_records + self.copied.as_ref().map_or(0, bytes_of_copy);
    }

    /// Whether it may be made to read again what it holds. Copied items would then be of a later time, and wait for further changes.
    pub(crate) fn may_shed(&self) -> bool {
        self.copied.is_none()
    }

    /// Whether its next batch waits for the program's answer to the last one.
    pub(crate) fn is_blocked(&self) -> bool {
        self.in_flight.is_some() || self.is_storing
    }

    /// When its turn ends if its read has not. `None`: it has no turn, or holds a large page.
    fn turn_end(&self) -> Option<Instant> {
        let is_awaited = self.is_reading && self.held_bytes() < SMALL_PAGE_BYTES;
        self.turn_since.filter(|_| is_awaited).map(|since| since + turns::READ_TIME_MAX)
    }

    /// Whether it holds a large page, or is reading one.
    pub(crate) fn has_turn(&self, now: Instant) -> bool {
        let holds_large_page = self.turn_since.is_some() && self.held_bytes() >= SMALL_PAGE_BYTES;
        holds_large_page || self.turn_end().is_some_and(|end| now < end)
    }

    /// Whether to hand the shard to another member now.
    pub(crate) fn is_release_due(&self, now: Instant) -> bool {
        let Some(deadline) = self.release_by.filter(|_| !self.is_releasing) else { return false };
        match &self.in_flight {
            // However long the handler takes: otherwise the next owner could overtake it.
            Some(in_flight) => in_flight.retry_at().is_some(),
            None => self.unacknowledged.is_empty() || deadline <= now,
        }
    }

    /// The next time at which a release or a retry becomes due.
    pub(crate) fn wake_at(&self, now: Instant) -> Option<Instant> {
        let due = match &self.in_flight {
            Some(in_flight) => in_flight.retry_at(),
            None => self.release_by,
        };
        due.into_iter().chain(self.turn_end()).filter(|due| *due > now).min()
    }

    /// How far the program certainly has the records. A sequential member may still give its batch back.
    pub(crate) fn delivered(&self) -> &ShardPosition {
        if self.delivery == Delivery::Sequential { &self.acknowledged } else { &self.sent }
    }

    /// The cursor before which everything is [delivered](Self::delivered), or the program has been told of the gap.
    pub(crate) fn delivered_before(&self) -> Option<Cursor> {
        match *self.delivered() {
            ShardPosition::At(cursor) if !self.has_gap => cursor,
            _ => None,
        }
    }

    /// Whether everything that the shard had at the last read is acknowledged.
    pub(crate) fn is_caught_up(&self) -> bool {
        let is_read = self.is_drained || self.sent.is_done();
        is_read && self.page.is_none() && self.unacknowledged.is_empty()
    }

    /// The next read, which counts as started; `None` if none is due.
    pub(crate) fn next_read(&mut self, credit: u64, turns: &mut Turns) -> Option<ReadRequest> {
        let waits = self.is_reading || self.has_gap_after_page || self.release_by.is_some();
        if waits || self.unacknowledged.len() >= BATCHES_MAX {
            return None;
        }
        let is_pulled = self.delivery != Delivery::Push;
        let batch_max = usize::try_from(credit).unwrap_or(usize::MAX).clamp(1, RECORDS_PER_PAGE_MAX);
        let limit = match &self.page {
            None => batch_max,
            Some(page) if is_pulled && page.has_room(batch_max) => batch_max - page.records.len(),
            Some(_) => return None,
        };
        let waits_for_records = if is_pulled { self.is_drained } else { self.is_idle };
        let request = match (self.reader.position(), &self.copied) {
            (ShardPosition::Copying { after, next }, None) => {
                ReadRequest::Copy(copy::page_request(after.clone(), *next, self.opened, limit))
            }
            (ShardPosition::Copying { .. }, Some(_)) => {
                ReadRequest::Changes(self.reader.request(limit, false)?)
            }
            _ => ReadRequest::Changes(self.reader.request(limit, waits_for_records)?),
        };
        if self.is_behind || self.held_bytes() >= SMALL_PAGE_BYTES {
            self.keep_or_take_turn(turns).then_some(())?;
        } else {
            self.turn_since = None;
        }
        self.is_reading = true;
        Some(request)
    }

    /// Returns whether it has a turn now.
    fn keep_or_take_turn(&mut self, turns: &mut Turns) -> bool {
        let is_ahead = self.is_blocked() || !turns.has_demand;
        let must_wait = is_ahead && (self.has_shed || self.is_failing());
        let has_turn = !must_wait && (self.has_turn(turns.now) || turns.take(self.is_blocked()));
        self.turn_since = has_turn.then_some(turns.now);
        has_turn
    }

    /// Handles the result of a read. Errors: the shard cannot be read any further.
    pub(crate) fn on_read(
        &mut self,
        read: ReadResponse,
        options: &OpenConsumer,
        now_ms: u64,
        turns: &mut Turns,
    ) -> Result<(), Error> {
        let bytes = read.bytes();
        self.is_behind = bytes >= SMALL_PAGE_BYTES;
        // A read that has outlasted its turn keeps its page. If all reads are slow, none would ever find a turn free.
        let lacks_turn = self.is_behind && self.turn_since.is_none() && !self.keep_or_take_turn(turns);
        self.is_reading = false;
        self.is_drained = false;
        if std::mem::take(&mut self.is_stale) || self.release_by.is_some() || lacks_turn {
            return Ok(()); // it is read again, by this member or the next owner
        }
        let buffered = match read {
            ReadResponse::Copied(Ok(copied)) => {
                self.reader.note(copied.mark);
                self.copied = Some(copied);
                self.buffer_copy(options, now_ms)
            }
            ReadResponse::Copied(Err(error)) if error.is_unavailable() => Ok(()),
            ReadResponse::Copied(Err(error)) => return Err(error),
            ReadResponse::Changes(response) => match self.reader.on_response(response) {
                Ok(Some(changes)) => self.buffer_changes(changes, options, now_ms),
                Ok(None) => Ok(()),
                Err(Error::Trimmed) if self.page.is_some() => {
                    self.has_gap_after_page = true;
                    Ok(())
                }
                Err(Error::Trimmed) => {
                    (self.has_gap, self.copied) = (true, None);
                    Ok(())
                }
                Err(error) => return Err(error),
            },
        };
        self.count_held_bytes();
        buffered.map_err(|error| Error::internal("a logged change or an item does not decode", &error))
    }

    fn buffer_changes(
        &mut self,
        mut changes: Vec<LoggedChange>,
        options: &OpenConsumer,
        now_ms: u64,
    ) -> Result<(), Corrupt> {
        let mut end = self.reader.position().clone();
        let is_drained = changes.is_empty();
        if let (ShardPosition::Copying { after, next }, Some(copied)) = (&mut end, &self.copied) {
            let up_to = Cursor { index: copied.index + 1, ordinal: 0 };
            // Changes to items not copied yet are skipped. But the previous owner may have been sent some of these
            // items: if they were deleted since, the deletion must be sent.
            let is_known = |change: &LoggedChange| {
                Some(&change.key) <= after.as_ref() || (self.had_previous_owner && change.new.is_none())
            };
            changes.retain(|change| change.index <= copied.index && is_known(change));
            // A shard that was closed before the copy ends has no more changes to wait for.
            *next = Some(next.map_or(up_to, |next| next.min(up_to)));
        }
        let mut records = VecDeque::new();
        for change in changes {
            let record_end =
                RecordEnd::Change(Cursor { index: change.index, ordinal: change.ordinal }.next());
            let record =
                self.filtered(project(&self.projection, change)?, self.projection.view_type, options)?;
            records.extend(record.map(|record| (record_end, record)));
        }
        self.buffer(BufferedPage { records, is_copy: false, end }, is_drained);
        if self.page.is_none() && self.copied.is_some() {
            return self.buffer_copy(options, now_ms);
        }
        Ok(())
    }

    /// Makes a page of the copied items, once the changes before them are sent.
    fn buffer_copy(&mut self, options: &OpenConsumer, now_ms: u64) -> Result<(), Corrupt> {
        let ShardPosition::Copying { after, next } = self.reader.position() else { return Ok(()) };
        // Either no item was sent yet, or it is unknown since when sent items may have changed, and the copy starts
        // again.
        let is_first = after.is_none() && (!self.had_previous_owner || next.is_none());
        let is_due = |copied: &CopyPage| is_first || next.is_some_and(|next| next.index > copied.index);
        let Some(copied) = self.copied.take_if(|copied| is_due(copied)) else { return Ok(()) };
        self.has_gap |= self.had_previous_owner && is_first;
        let next = Some(Cursor { index: copied.index + 1, ordinal: 0 });
        let last = copied.items.last().map(|(key, _)| key.clone()).or_else(|| after.clone());
        let end = if copied.is_sealed {
            ShardPosition::DoneCopying { after: last }
        } else if copied.is_last {
            ShardPosition::At(next)
        } else {
            ShardPosition::Copying { after: last, next }
        };
        let sequence_number =
            self.projection.numbering.before(Cursor::after_entry(copied.index), copied.mark);
        let mut records = VecDeque::new();
        for (key, item) in copied.items {
            let record = self.projection.copied(sequence_number, now_ms, item_key(&key), item)?;
            let record = self.filtered(record, StreamViewType::NewImage, options)?;
            records.extend(record.map(|record| (RecordEnd::Item(key), record)));
        }
        self.buffer(BufferedPage { records, is_copy: true, end }, false);
        Ok(())
    }

    /// Applies the program's filter and projection; `None` if the record does not pass.
    fn filtered(
        &self,
        mut record: Record,
        view_type: StreamViewType,
        options: &OpenConsumer,
    ) -> Result<Option<Record>, Corrupt> {
        if !options.filter.is_empty() {
            let stream_arn = &self.stream.to_string();
            let identity = record.is_expiry.then_some(Identity::TIME_TO_LIVE);
            let subject = Subject { record: &record, view_type, stream_arn, identity };
            if !options.filter.matches(&subject)? {
                return Ok(None);
            }
        }
        if let Some(projection) = &options.projection {
            for image in [&mut record.new_image, &mut record.old_image].into_iter().flatten() {
                *image = projection.project_encoded(image)?;
            }
        }
        Ok(Some(record))
    }

    /// Makes a page the next one to send. If there is nothing to send, only the shard's position moves on.
    fn buffer(&mut self, page: BufferedPage, is_drained: bool) {
        self.reader.seek(page.end.clone());
        self.is_drained = is_drained;
        if let Some(waiting) = &mut self.page {
            assert!(!waiting.is_copy && !page.is_copy, "only pages of changes grow");
            self.is_idle &= page.records.is_empty();
            waiting.records.extend(page.records);
            waiting.end = page.end;
            return;
        }
        let ends_copy = page.is_copy && matches!(page.end, ShardPosition::At(_));
        let signals_idle = is_drained && !self.is_idle && matches!(page.end, ShardPosition::At(_));
        // A handler is called only if it has something to do.
        let signals =
            self.delivery != Delivery::Sequential && (ends_copy || signals_idle || page.end.is_done());
        if !page.records.is_empty() || self.has_gap || self.was_recovered || signals {
            self.is_idle = page.records.is_empty() && is_drained;
            self.page = Some(page);
        } else {
            self.sent = page.end.clone();
            match self.unacknowledged.back_mut() {
                Some((_, position)) => *position = page.end,
                // Only entries without changes were passed, such as stored progress. Reporting that would add another
                // such entry.
                None if is_drained && self.reported == self.acknowledged && !page.end.is_done() => {
                    (self.reported, self.acknowledged) = (page.end.clone(), page.end);
                }
                None => self.acknowledged = page.end,
            }
        }
    }

    /// Whether a batch may be sent with this credit. One without records needs none.
    pub(crate) fn is_ready(&self, credit: u64, now: Instant) -> bool {
        match &self.in_flight {
            Some(in_flight) => {
                self.release_by.is_none() && in_flight.retry_at().is_some_and(|due| due <= now)
            }
            None if self.is_storing => false,
            None => self.page.as_ref().is_some_and(|page| credit > 0 || page.records.is_empty()),
        }
    }

    /// Takes the next batch, with at most `credit` records. Only its first record may exceed `bytes_max`.
    pub(crate) fn send(&mut self, number: u64, credit: u64, bytes_max: usize) -> Option<OutgoingBatch> {
        if let Some(in_flight) = &mut self.in_flight {
            assert_eq!(
                self.unacknowledged.len(),
                1,
                "a sequential member has one batch of a shard at a time"
            );
            // With the new number, a late answer to an earlier attempt changes nothing.
            self.unacknowledged[0] = (number, self.sent.clone());
            return Some(in_flight.resend());
        }
        let mut page = self.page.take()?;
        self.has_shed = false;
        let fits = usize::try_from(credit).unwrap_or(usize::MAX).min(page.count_within(bytes_max));
        let rest = page.records.split_off(fits);
        let position = match (rest.is_empty(), page.records.back()) {
            (true, _) | (false, None) => page.end.clone(),
            (false, Some((record_end, _))) => position_after(record_end, &page.end, &self.sent),
        };
        let (is_copy, ends) = (page.is_copy, rest.is_empty());
        let sending = OutgoingBatch {
            copy_ends: is_copy && ends && matches!(page.end, ShardPosition::At(_)),
            is_copy,
            has_gap: std::mem::take(&mut self.has_gap),
            was_recovered: std::mem::take(&mut self.was_recovered),
            records: page.records.into_iter().map(|(_, record)| record).collect(),
            attempt: 1,
        };
        if !ends {
            self.page = Some(BufferedPage { records: rest, is_copy, end: page.end });
        }
        self.sent = position.clone();
        // Clients of 0.4 do not know this notice, so they would never acknowledge it. They all have batches pushed.
        let has_notice = sending.was_recovered && self.delivery != Delivery::Push;
        let needs_acknowledgement =
            !sending.records.is_empty() || sending.copy_ends || sending.has_gap || has_notice;
        match self.unacknowledged.back_mut() {
            _ if needs_acknowledgement => self.unacknowledged.push_back((number, position)),
            // An empty batch is not acknowledged: its position counts with the batch before it.
            Some((_, last)) => *last = position,
            None => self.acknowledged = position,
        }
        if self.delivery == Delivery::Sequential {
            assert!(needs_acknowledgement, "a sequential member gets no empty batches");
            self.in_flight = Some(InFlight::new(sending.clone()));
        }
        if ends {
            self.on_page_sent();
        }
        self.count_held_bytes();
        Some(sending)
    }

    /// Acts on what was read while the page waited.
    fn on_page_sent(&mut self) {
        if std::mem::take(&mut self.has_gap_after_page) {
            self.has_gap = true;
        } else if self.delivery == Delivery::Pull && self.is_drained && !self.sent.is_done() {
            // The current read waits for new records, so it would take long to say that there are none.
            let end = self.sent.clone();
            self.buffer(BufferedPage { records: VecDeque::new(), is_copy: false, end }, true);
        }
    }

    /// Has a sequential member's batch sent again after a pause.
    pub(crate) fn give_back(&mut self, number: u64, now: Instant) {
        let is_current = self.unacknowledged.back().is_some_and(|(last, _)| *last == number);
        if let Some(in_flight) = self.in_flight.as_mut().filter(|_| is_current) {
            in_flight.give_back(now);
        }
        if self.is_failing() && self.held_bytes >= SMALL_PAGE_BYTES && self.may_shed() {
            self.shed();
        }
    }

    /// Marks all batches up to `number` as acknowledged.
    pub(crate) fn acknowledge(&mut self, number: u64) {
        while let Some((first, position)) = self.unacknowledged.pop_front_if(|(first, _)| *first <= number) {
            (self.number, self.acknowledged) = (first, position);
            self.in_flight = None;
        }
    }

    /// Whether the acknowledged position is to be reported now: it has changed, and the last report was at least
    /// `interval` ago or this one is wanted `immediately`. It then counts as reported.
    pub(crate) fn take_report(&mut self, immediately: bool, interval: Duration) -> bool {
        let is_due =
            self.reported != self.acknowledged && (immediately || self.reported_at.elapsed() >= interval);
        if is_due {
            (self.reported, self.reported_at) = (self.acknowledged.clone(), Instant::now());
        }
        is_due
    }

    /// The acknowledged position, as the catalog takes it.
    pub(crate) fn progress(&self, key: &ConsumerKey, member: u64) -> ConsumerProgress {
        let (shard, position) = (self.id.into(), self.acknowledged.clone());
        ConsumerProgress { key: key.clone(), shard, member, epoch: self.epoch, position, number: 0 }
    }
}

/// The shard's position after a record that is not the last of its page.
fn position_after(record_end: &RecordEnd, end: &ShardPosition, sent: &ShardPosition) -> ShardPosition {
    match (record_end, end, sent) {
        // All items of a page are as of the same position.
        (RecordEnd::Item(key), ShardPosition::Copying { next, .. } | ShardPosition::At(next), _) => {
            ShardPosition::Copying { after: Some(key.clone()), next: *next }
        }
        (RecordEnd::Change(cursor), ShardPosition::Copying { after, .. }, _) => {
            ShardPosition::Copying { after: after.clone(), next: Some(*cursor) }
        }
        (RecordEnd::Change(cursor), _, _) => ShardPosition::At(Some(*cursor)),
        (RecordEnd::Item(_), _, sent) => sent.clone(),
    }
}

#[cfg(test)]
#[path = "owned_test.rs"]
mod tests;
