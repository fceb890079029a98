//! What keeps old records in a partition's log after their time: registered readers that have not read them, and a retention that
//! was raised. Both yield to [`BacklogLimit::since_ms`](watertable_core::catalog::BacklogLimit), and so to a disk that needs the
//! room (`backlog`).
//!
//! A reader's stored position is never ahead of what it has handled, so a hold errs on the side of keeping records.

use watertable_core::{
    catalog::{Catalog, Consumer, ConsumerKey, Member, ShardKey, ShardProgress, Table, Trigger},
    partition::DueTicket,
    stream::{Cursor, last_before},
};
use watertable_raft::PartitionState;

use super::{
    reader::time_of,
    trimmer::{
        OTHER_ENTRIES_MAX, cutoff_for, first_retained, full_retention_ms, has_changes, last_entry,
        trigger_grace_ms,
    },
};
use crate::node::{
    Error, Node, RecordsRequest, Replica,
    checkpoints::{decode_position, trigger_reader},
    log_reader::PageRequest,
};

/// A sink acknowledges records before it has written them. If it falls behind by more than some seconds, it reports that. So
/// without a report, it may lack the records of at most this long before its position, ms.
const SINK_MARGIN_MS: u64 = 600_000;
/// How long after a retention was raised a partition may still have logged records that the archive does not get, ms.
const RAISE_DELAY_MS_MAX: u64 = 3_600_000;

/// Where a registered reader is in a shard.
struct Unread {
    shard: ShardKey,
    /// `None`: at the trim horizon.
    cursor: Option<Cursor>,
    due: Option<DueTicket>,
    /// How long its unread records are kept, ms.
    kept_ms: u64,
}

/// Finds how far a replica that leads may trim its log.
pub(super) struct Holds<'a> {
    node: &'a Node,
    replica: &'a Replica,
    catalog: &'a Catalog,
    table: &'a Table,
    state: PartitionState,
    /// The first entry of the log that is not trimmed.
    first: u64,
    /// The last entry that is old enough to go.
    last_old: u64,
}

impl Holds<'_> {
    /// The last entry up to `last_old` that nothing holds. Errors: a reader's position or the log could not be read.
    pub(super) async fn last_free(node: &Node, replica: &Replica, last_old: u64) -> Result<u64, Error> {
        let catalog = node.catalog();
        let Some(table) = catalog.tables.get(&replica.table) else { return Ok(last_old) };
        let state = replica.state.borrow().clone();
        let first = first_retained(node.log(), replica.group.id(), &state);
        // The records of a key go oldest first, also for registered readers.
        if table.has_older_held_records(replica.group.id()) {
            return Ok(first.saturating_sub(1).min(last_old));
        }
        let holds = Holds { node, replica, catalog: &catalog, table, state, first, last_old };

        let mut last_free = holds.for_raised_retention().await?;
        for unread in holds.readers().await? {
            last_free = last_free.min(holds.for_reader(&unread, last_free).await?);
        }
        Ok(last_free)
    }

    /// The archive gets only the records from after a raise. The earlier ones stay on the disks for the whole new retention.
    async fn for_raised_retention(&self) -> Result<u64, Error> {
        let retention_ms = full_retention_ms(self.node, self.replica);
        let last_local = self.node.last_local_only(self.replica);
        let Some(last_local) = last_local.filter(|_| is_lately_raised(self.table, self.node.now_ms())) else {
            return Ok(self.last_old);
        };
        let last_expired = self.last_older_than(retention_ms).await?;
        let young = last_expired + 1..=last_local.min(self.last_old);
        // The search gives up in a long run of other entries, behind which there may be records.
        let is_too_long = young.end().saturating_sub(*young.start()) >= OTHER_ENTRIES_MAX;
        let (log, group) = (self.node.log().clone(), self.replica.group.id());
        let search = self.node.run_blocking(move || last_entry(&log, group, young, has_changes));
        let has_young_record = search.await?.map_err(Error::unreadable_log)?.is_some();
        Ok(if has_young_record || is_too_long { last_expired } else { self.last_old })
    }

    /// The last entry up to `last` that a reader does not hold.
    async fn for_reader(&self, unread: &Unread, last: u64) -> Result<u64, Error> {
        if last < self.first || unread.cursor.is_some_and(|cursor| cursor.index > last) {
            return Ok(last);
        }
        // A position does not move past entries without records, so only a record can hold the log.
        let first_record = async |cursor| {
            let request = PageRequest::at_once(cursor, 1).registered(unread.due).in_shard(unread.shard);
            let request = RecordsRequest { last_index: Some(last), ..request };
            self.node.read_local_records(self.replica, request).await
        };
        let page = match first_record(unread.cursor).await {
            Err(Error::Trimmed) => first_record(None).await?,
            page => page?,
        };
        match page.changes.first() {
            Some(record) => Ok(self.last_older_than(unread.kept_ms).await?.max(record.index - 1)),
            None => Ok(last),
        }
    }

    /// The positions of those readers whose records are kept for longer than the retention.
    async fn readers(&self) -> Result<Vec<Unread>, Error> {
        let mut readers = Vec::new();
        if self.table.backlog_ms() <= self.table.retention_ms {
            return Ok(readers);
        }
        let group = self.replica.group.id();
        for opened in self.state.shards.iter().filter(|shard| shard.opened < self.last_old) {
            let shard = ShardKey { stream_ms: opened.stream_ms, group };
            let triggers = self.catalog.triggers.values().filter(|trigger| trigger.table == self.table.id);
            readers.extend(triggers.filter_map(|trigger| self.of_trigger(trigger, shard)));
            for (key, consumer) in self.catalog.consumers.iter().filter(|((of, _), _)| *of == self.table.id) {
                readers.extend(self.of_consumer(key, consumer, shard).await?);
            }
        }
        Ok(readers)
    }

    fn of_trigger(&self, trigger: &Trigger, shard: ShardKey) -> Option<Unread> {
        let age_ms = trigger.backlog_ms(self.table);
        if age_ms <= self.table.retention_ms
            || !trigger.streams.contains(shard.stream_ms)
            || trigger.is_done(shard)
        {
            return None;
        }
        let listed = trigger.progress_in(self.table, shard);
        let logged =
            self.replica.readers.borrow().get(trigger_reader(self.catalog, trigger.id, shard)).cloned();
        // After a rewind, the catalog has the newer epoch.
        let logged = logged.filter(|logged| logged.epoch >= listed.epoch);
        let progress = logged.and_then(|logged| decode_position::<ShardProgress>(&logged)).unwrap_or(listed);
        let kept_ms = age_ms + trigger_grace_ms(age_ms);
        Some(Unread { shard, cursor: progress.cursor(), due: trigger.due, kept_ms })
    }

    async fn of_consumer(
        &self,
        key: &ConsumerKey,
        consumer: &Consumer,
        shard: ShardKey,
    ) -> Result<Option<Unread>, Error> {
        if !consumer.streams.contains(shard.stream_ms) {
            return Ok(None);
        }
        let unread = |cursor| Unread { shard, cursor, due: consumer.due, kept_ms: self.table.backlog_ms() };
        let position = match consumer.shards.get(&shard) {
            Some(assigned) if assigned.position.is_done() => assigned.position.clone(),
            Some(assigned) => self.node.find_position(key, shard, assigned).await?.1,
            None => return Ok(Some(unread(None))),
        };
        let Some(report) = &consumer.sink else {
            return Ok((!position.is_done()).then(|| unread(position.cursor())));
        };
        let end = match position.cursor() {
            Some(cursor) => cursor.index,
            None if position.is_done() => {
                self.state.shard(shard.stream_ms).and_then(|it| it.closed).unwrap_or(0)
            }
            None => return Ok(Some(unread(None))),
        };
        // A sink that has been running for a while, and reports no delay, has long written the old records that it has read.
        let is_settled = |member: &Member| member.since_ms + SINK_MARGIN_MS < self.node.now_ms();
        let has_margin = !consumer.members.values().any(is_settled);
        let margin_ms =
            self.stamp_before(end).await?.filter(|_| has_margin).map(|ms| ms.saturating_sub(SINK_MARGIN_MS));
        let Some(since_ms) = margin_ms.into_iter().chain(report.behind_since_ms).min() else {
            return Ok((!position.is_done()).then(|| unread(position.cursor())));
        };
        let written = Cursor::after_entry(self.last_stamped_before(since_ms).await?);
        Ok(Some(unread(Some(position.cursor().map_or(written, |cursor| cursor.min(written))))))
    }

    /// The last entry that is older than an age, or from before the table's limit.
    async fn last_older_than(&self, age_ms: u64) -> Result<u64, Error> {
        let cutoff_ms = cutoff_for(self.node, age_ms).unwrap_or(0);
        self.last_stamped_before(cutoff_ms.max(self.table.backlog.since_ms)).await
    }

    /// The last old entry from before a time; the one before the log's first if there is none.
    async fn last_stamped_before(&self, before_ms: u64) -> Result<u64, Error> {
        let (log, group) = (self.node.log().clone(), self.replica.group.id());
        let (first, last) = (self.first, self.last_old);
        let search = move || last_before(first, last, before_ms, |index| time_of(&log, group, index));
        let found = self.node.run_blocking(search).await?.map_err(Error::unreadable_log)?;
        Ok(found.unwrap_or(first.saturating_sub(1)))
    }

    /// The newest stamp before an index, ms since 1970; `None`: the log has none there.
    async fn stamp_before(&self, index: u64) -> Result<Option<u64>, Error> {
        let (log, group) = (self.node.log().clone(), self.replica.group.id());
        let applied = self.state.applied.map_or(0, |applied| applied.index);
        let indexes = self.first..index.min(applied + 1);
        let search = move || indexes.rev().find_map(|index| time_of(&log, group, index).transpose());
        self.node.run_blocking(search).await?.transpose().map_err(Error::unreadable_log)
    }
}

/// Whether a table may still have records from before its retention began to need the archive.
pub(super) fn is_lately_raised(table: &Table, now_ms: u64) -> bool {
    let lasts_ms = table.retention_ms + trigger_grace_ms(table.retention_ms) + RAISE_DELAY_MS_MAX;
    table.archiving.long_since_ms.is_some_and(|since_ms| now_ms < since_ms + lasts_ms)
}
