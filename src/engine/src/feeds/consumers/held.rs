//! One shard owned by a member: what was read, what was sent, what is acknowledged.
//!
//! A partition's items are copied page by page. Each page is read as of one position of the log. Before it is sent, the
//! changes up to that position are sent for all items copied earlier. So after every page, everything sent adds up to
//! the copied part of the partition as of that position. The state of the copy is only a stored key and a cursor,
//! however long the copy takes. (After DBLog: Andreakis, Papapanagiotou, "DBLog: A Watermark Based Change-Data-Capture
//! Framework", 2020; here the log's own positions are the watermarks.)

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;
use watertable_core::{
    catalog::{Consumed, Partition, Place, Stream, Streams, Table},
    delivery::{Identity, Subject},
    model::{Corrupt, StreamViewType, id::GroupId, limits::RECORDS_PER_PAGE_MAX},
    partition::item_key,
    stream::{Cursor, Numbering, Projection, Record, ShardId, StreamArn},
};

use super::OpenConsumer;
use crate::{
    feeds::Error,
    node::{Changes, Copied, CopyRequest, LoggedChange, Node, PAGE_BYTES, RecordsRequest, project},
};

/// How long a read waits for new records if the shard had none, ms.
const WAIT_MS: u64 = 1000;
/// How long to wait before retrying a read that was unavailable.
const RETRY: Duration = Duration::from_millis(50);
/// Most unacknowledged batches of one shard.
const BATCHES_MAX: usize = 1000;

/// A read that is due.
#[derive(Debug)]
pub(crate) enum Ask {
    Copy(CopyRequest),
    Changes(RecordsRequest),
}

impl Ask {
    /// Reads the records or items of a partition. A read that is unavailable takes a moment, so that it is not repeated
    /// at once.
    pub async fn perform(self, node: Node, group: GroupId) -> Reading {
        let read = match self {
            Self::Copy(request) => Reading::Copied(node.copy(group, request).await),
            Self::Changes(request) => Reading::Changes(node.records_to_the_end(request).await),
        };
        if let Reading::Copied(Err(error)) | Reading::Changes(Err(error)) = &read
            && error.is_unavailable()
        {
            tokio::time::sleep(RETRY).await;
        }
        read
    }
}

/// The result of a read.
pub(crate) enum Reading {
    Changes(Result<Changes, Error>),
    Copied(Result<Copied, Error>),
}

/// The next batch to send.
pub(crate) struct Sending {
    pub records: Vec<Record>,
    pub is_copy: bool,
    pub copy_ends: bool,
    pub has_gap: bool,
}

/// The position of a record, after which a batch may end.
enum Mark {
    Change(Cursor),
    Item(Bytes),
}

/// Records that were read but not yet sent.
struct Page {
    records: VecDeque<(Mark, Record)>,
    /// Whether they are copied items, not changes.
    is_copy: bool,
    /// The shard's place once all of them are sent.
    behind: Place,
}

/// See the top of this file.
pub(crate) struct Held {
    pub stream: StreamArn,
    pub id: ShardId,
    pub epoch: u64,
    /// The first hash of its partition.
    pub first_hash: u64,
    projection: Projection,
    /// Whether another member owned the shard before: it may have been sent more than was acknowledged.
    is_passed_on: bool,
    /// The log index at which the shard was opened.
    opened: u64,
    /// How far records were read.
    read: Place,
    /// How far records were sent.
    pub sent: Place,
    /// How far records are acknowledged.
    pub acknowledged: Place,
    /// The last acknowledged batch.
    pub number: u64,
    /// The last reported `acknowledged`, and when it was reported.
    told: (Place, Instant),
    /// Unacknowledged batches: their numbers, and the shard's place after each.
    unacknowledged: VecDeque<(u64, Place)>,
    page: Option<Page>,
    /// Copied items that wait until the changes before them are sent.
    copied: Option<Copied>,
    is_reading: bool,
    /// Whether to discard the result of the current read.
    is_stale: bool,
    has_gap: bool,
    /// Whether an empty batch has told the program that there are no more records for now.
    is_idle: bool,
    /// The deadline for releasing the shard, if it is to go to another member.
    to_go: Option<Instant>,
    /// Whether its release is under way.
    pub is_released: bool,
}

impl Held {
    pub fn new(
        streams: Streams,
        table: &Table,
        stream: &Stream,
        partition: &Partition,
        numbering: Numbering,
        consumed: &Consumed,
    ) -> Self {
        let opened = stream.shards.get(&partition.group).map_or(0, |shard| shard.opened);
        let is_begun = consumed.place != Place::beginning(opened);
        Self {
            stream: StreamArn { table: table.name.clone(), stream_ms: stream.stream_ms },
            id: ShardId { created_ms: stream.stream_ms, group: partition.group },
            epoch: consumed.epoch,
            first_hash: partition.range.first,
            projection: Projection {
                group: partition.group,
                numbering,
                view_type: stream.view_type,
                key_schema: table.key_schema.clone(),
            },
            is_passed_on: consumed.is_passed_on(),
            opened,
            read: consumed.place.clone(),
            sent: consumed.place.clone(),
            acknowledged: consumed.place.clone(),
            number: 0,
            // A transaction may have acknowledged the end of the shard. The catalog does not know that yet.
            told: (
                Some(&consumed.place).filter(|it| **it != Place::Done).cloned().unwrap_or(Place::At(None)),
                Instant::now(),
            ),
            unacknowledged: VecDeque::new(),
            page: None,
            copied: None,
            is_reading: false,
            is_stale: false,
            has_gap: !is_begun && was_off_before(streams, table, stream, partition.group),
            is_idle: false,
            to_go: None,
            is_released: false,
        }
    }

    /// Sets whether the shard is to go to another member; `until` is the deadline for its release.
    pub fn is_to_go(&mut self, is_to_go: bool, until: Instant) {
        if is_to_go && self.to_go.is_none() {
            self.to_go = Some(until);
            // The next owner reads again what was read but not sent.
            (self.page, self.copied, self.read) = (None, None, self.sent.clone());
            self.is_stale = self.is_reading;
        }
        if !is_to_go && !self.is_released {
            self.to_go = None;
        }
    }

    pub fn to_go_until(&self) -> Option<Instant> {
        self.to_go.filter(|_| !self.is_released)
    }

    pub fn is_acknowledged(&self) -> bool {
        self.unacknowledged.is_empty()
    }

    /// The next read, which counts as begun; `None` if none is due.
    pub fn read(&mut self, credit: u64) -> Option<Ask> {
        let waits = self.is_reading || self.page.is_some() || self.to_go.is_some();
        if waits || self.unacknowledged.len() >= BATCHES_MAX {
            return None;
        }
        let limit = usize::try_from(credit).unwrap_or(usize::MAX).clamp(1, RECORDS_PER_PAGE_MAX);
        let (cursor, wait_ms) = match &self.read {
            Place::Done => return None,
            Place::At(cursor) => (*cursor, if self.is_idle { WAIT_MS } else { 0 }),
            Place::Copying { behind, next } => match &self.copied {
                Some(_) => (*next, 0),
                None => {
                    self.is_reading = true;
                    // If an entry was sent in part, the copy must include all of it.
                    let at_least =
                        next.map_or(0, |next| next.index.saturating_sub(u64::from(next.ordinal == 0)));
                    let behind = behind.clone();
                    // Changes before the shard was opened are in no record, so the copy must include them.
                    let at_least = at_least.max(self.opened);
                    return Some(Ask::Copy(CopyRequest { behind, items_max: limit, at_least }));
                }
            },
        };
        self.is_reading = true;
        Some(Ask::Changes(RecordsRequest {
            group: self.id.group,
            stream_ms: self.id.created_ms,
            cursor,
            records_max: limit,
            bytes_max: PAGE_BYTES,
            wait_ms,
            consistent: false,
        }))
    }

    /// Takes the result of a read. Errors: the shard cannot be read any further.
    pub fn take(&mut self, read: Reading, asked: &OpenConsumer, now_ms: u64) -> Result<(), Error> {
        self.is_reading = false;
        if std::mem::take(&mut self.is_stale) || self.to_go.is_some() {
            return Ok(()); // it is read again, by this member or the next owner
        }
        let taken = match read {
            Reading::Copied(Ok(copied)) => {
                self.copied = Some(copied);
                self.take_copy(asked, now_ms)
            }
            Reading::Changes(Ok(changes)) => self.take_changes(changes, asked, now_ms),
            Reading::Changes(Err(Error::Trimmed)) => {
                self.has_gap = true;
                self.copied = None;
                self.read = match self.read {
                    // Changes to copied items are missing, so the copy starts again.
                    Place::Copying { .. } => Place::Copying { behind: None, next: None },
                    Place::At(_) | Place::Done => Place::At(None),
                };
                Ok(())
            }
            Reading::Changes(Err(error)) | Reading::Copied(Err(error)) if error.is_unavailable() => Ok(()),
            Reading::Changes(Err(error)) | Reading::Copied(Err(error)) => return Err(error),
        };
        taken.map_err(|error| Error::internal("a logged change or an item does not decode", &error))
    }

    fn take_changes(&mut self, changes: Changes, asked: &OpenConsumer, now_ms: u64) -> Result<(), Corrupt> {
        let Changes { mut changes, mut next } = changes;
        let is_drained = changes.is_empty();
        if let (Place::Copying { behind, .. }, Some(copied)) = (&self.read, &self.copied) {
            let up_to = Cursor { index: copied.index + 1, ordinal: 0 };
            // Changes to items not copied yet are skipped. But the previous owner may have been sent some of these
            // items: if they were deleted since, the deletion must be sent.
            let is_known = |change: &LoggedChange| {
                Some(&change.key) <= behind.as_ref() || (self.is_passed_on && change.new.is_none())
            };
            changes.retain(|change| change.index <= copied.index && is_known(change));
            // A shard that was closed before the copy ends has no more changes to wait for.
            next = Some(next.map_or(up_to, |next| next.min(up_to)));
        }
        let mut records = VecDeque::new();
        for change in changes {
            let mark = Mark::Change(Cursor { index: change.index, ordinal: change.ordinal }.next());
            records.extend(self.wanted(change, asked)?.map(|record| (mark, record)));
        }
        let behind = match &self.read {
            Place::Copying { behind, .. } => Place::Copying { behind: behind.clone(), next },
            Place::At(_) | Place::Done => next.map_or(Place::Done, |next| Place::At(Some(next))),
        };
        self.turn(Page { records, is_copy: false, behind }, is_drained);
        if self.page.is_none() && self.copied.is_some() {
            return self.take_copy(asked, now_ms);
        }
        Ok(())
    }

    /// Makes a page of the copied items, once the changes before them are sent.
    fn take_copy(&mut self, asked: &OpenConsumer, now_ms: u64) -> Result<(), Corrupt> {
        let Place::Copying { behind, next } = &self.read else { return Ok(()) };
        // Either no item was sent yet, or it is unknown since when sent items may have changed, and the copy starts
        // again.
        let is_first = behind.is_none() && (!self.is_passed_on || next.is_none());
        let is_due = |copied: &Copied| is_first || next.is_some_and(|next| next.index > copied.index);
        let Some(copied) = self.copied.take_if(|copied| is_due(copied)) else { return Ok(()) };
        self.has_gap |= self.is_passed_on && is_first;
        let next = Some(Cursor { index: copied.index + 1, ordinal: 0 });
        let last = copied.items.last().map(|(key, _)| key.clone()).or_else(|| behind.clone());
        let behind = if copied.is_last { Place::At(next) } else { Place::Copying { behind: last, next } };
        let shown = Projection { view_type: StreamViewType::NewImage, ..self.projection.clone() };
        let mut records = VecDeque::new();
        for (key, item) in copied.items {
            let place = (copied.index, 0);
            let record = shown.record(place, now_ms, item_key(&key), false, None, Some(item))?;
            let record = self.filtered(record, StreamViewType::NewImage, asked)?;
            records.extend(record.map(|record| (Mark::Item(key), record)));
        }
        self.turn(Page { records, is_copy: true, behind }, false);
        Ok(())
    }

    fn wanted(&self, change: LoggedChange, asked: &OpenConsumer) -> Result<Option<Record>, Corrupt> {
        let record = project(&self.projection, change)?;
        self.filtered(record, self.projection.view_type, asked)
    }

    /// Applies the program's filter and projection; `None` if the record does not pass.
    fn filtered(
        &self,
        mut record: Record,
        view_type: StreamViewType,
        asked: &OpenConsumer,
    ) -> Result<Option<Record>, Corrupt> {
        if !asked.filter.is_empty() {
            let stream_arn = &self.stream.to_string();
            let identity = record.is_expiry.then_some(Identity::TIME_TO_LIVE);
            let subject = Subject { record: &record, view_type, stream_arn, identity };
            if !asked.filter.matches(&subject)? {
                return Ok(None);
            }
        }
        if let Some(projection) = &asked.projection {
            for image in [&mut record.new_image, &mut record.old_image].into_iter().flatten() {
                *image = projection.project_encoded(image)?;
            }
        }
        Ok(Some(record))
    }

    /// Makes a page the next one to send. If it has nothing to say, only the shard's place moves on.
    fn turn(&mut self, page: Page, is_drained: bool) {
        self.read = page.behind.clone();
        let ends_copy = page.is_copy && matches!(page.behind, Place::At(_));
        let tells_idle = is_drained && !self.is_idle && matches!(page.behind, Place::At(_));
        if !page.records.is_empty() || ends_copy || tells_idle || self.has_gap || page.behind == Place::Done {
            self.is_idle = page.records.is_empty() && is_drained;
            self.page = Some(page);
        } else {
            self.sent = page.behind.clone();
            match self.unacknowledged.back_mut() {
                Some((_, place)) => *place = page.behind,
                // Only entries without changes were passed, such as stored progress. Reporting that would add another
                // such entry.
                None if is_drained && self.told.0 == self.acknowledged => {
                    (self.told.0, self.acknowledged) = (page.behind.clone(), page.behind);
                }
                None => self.acknowledged = page.behind,
            }
        }
    }

    /// Whether a batch may be sent with this credit. One without records needs none.
    pub fn is_ready(&self, credit: u64) -> bool {
        self.page.as_ref().is_some_and(|page| credit > 0 || page.records.is_empty())
    }

    /// Takes the next batch, with at most `credit` records.
    pub fn send(&mut self, number: u64, credit: u64) -> Option<Sending> {
        let mut page = self.page.take()?;
        let fits = usize::try_from(credit).unwrap_or(usize::MAX).min(page.records.len());
        let rest = page.records.split_off(fits);
        let place = match (rest.is_empty(), page.records.back()) {
            (true, _) | (false, None) => page.behind.clone(),
            (false, Some((mark, _))) => part(mark, &page.behind, &self.sent),
        };
        let (is_copy, ends) = (page.is_copy, rest.is_empty());
        let sending = Sending {
            copy_ends: is_copy && ends && matches!(page.behind, Place::At(_)),
            is_copy,
            has_gap: std::mem::take(&mut self.has_gap),
            records: page.records.into_iter().map(|(_, record)| record).collect(),
        };
        if !ends {
            self.page = Some(Page { records: rest, is_copy, behind: page.behind });
        }
        self.sent = place.clone();
        let says_something = !sending.records.is_empty() || sending.copy_ends || sending.has_gap;
        match self.unacknowledged.back_mut() {
            _ if says_something => self.unacknowledged.push_back((number, place)),
            // A batch that says nothing is not acknowledged: its place counts with the batch before it.
            Some((_, last)) => *last = place,
            None => self.acknowledged = place,
        }
        Some(sending)
    }

    /// Marks all batches up to `number` as acknowledged.
    pub fn acknowledge(&mut self, number: u64) {
        while let Some((first, place)) = self.unacknowledged.pop_front_if(|(first, _)| *first <= number) {
            (self.number, self.acknowledged) = (first, place);
        }
    }

    /// The acknowledged place, if it has changed and a report is due: immediately with `at_once`, else `silent` after
    /// the last report.
    pub fn tell(&mut self, at_once: bool, silent: Duration) -> Option<Place> {
        if self.told.0 == self.acknowledged || (!at_once && self.told.1.elapsed() < silent) {
            return None;
        }
        self.told = (self.acknowledged.clone(), Instant::now());
        Some(self.acknowledged.clone())
    }
}

/// Whether the stream was off before a shard was opened, so that some changes may be in no record. Also true if the
/// stream before it is forgotten: that one was closed long before.
fn was_off_before(streams: Streams, table: &Table, stream: &Stream, group: GroupId) -> bool {
    let before = table.streams.iter().rfind(|it| it.stream_ms < stream.stream_ms);
    let closed = before.and_then(|it| it.shards.get(&group)?.closed);
    let opened = stream.shards.get(&group).map(|shard| shard.opened);
    stream.stream_ms > streams.first_ms() && closed.map(|closed| closed + 1) != opened
}

/// The shard's place after a record that is not the last of its page.
fn part(mark: &Mark, behind: &Place, sent: &Place) -> Place {
    match (mark, behind, sent) {
        // All items of a page are as of the same position.
        (Mark::Item(key), Place::Copying { next, .. } | Place::At(next), _) => {
            Place::Copying { behind: Some(key.clone()), next: *next }
        }
        (Mark::Change(cursor), Place::Copying { behind, .. }, _) => {
            Place::Copying { behind: behind.clone(), next: Some(*cursor) }
        }
        (Mark::Change(cursor), Place::At(_) | Place::Done, _) => Place::At(Some(*cursor)),
        (Mark::Item(_), Place::Done, sent) => sent.clone(),
    }
}

#[cfg(test)]
#[path = "held_test.rs"]
mod tests;
