//! Streams as clients see them: listed, described, read.

pub(super) mod backlog;
pub(super) mod copy;
pub(super) mod coverage;
mod cuts;
pub(super) mod entry_cache;
mod flushes;
pub(super) mod follow;
mod holds;
pub(super) mod index_reads;
pub(crate) mod marks;
pub(super) mod offload;
pub(super) mod reader;
mod recent_chunks;
pub(super) mod search;
pub(super) mod subscription;
pub(super) mod timeline;
pub(super) mod trimmer;
pub(super) mod unlisted;

use std::{sync::Arc, time::Duration};

use watertable_core::{
    catalog::{Catalog, ForgottenShard, ShardKey, ShardSpan, Stream, StreamStatus, Table},
    model::{
        Corrupt, Item, KeySchema, StreamViewType, TableName,
        id::{GroupId, TableId},
        limits::RECORDS_PER_PAGE_MAX,
    },
    partition::item_key,
    stream::{Cursor, Mark, Record, RecordBuilder, SequenceNumber, ShardId, Start, StreamArn},
};

use self::timeline::{ReadTimeline, timeline_of};
use super::{
    Error, Node,
    log_reader::PageRequest,
    routing::request::{ChangePage, Locate, LoggedChange, RecordsRequest},
};

/// Approximate limit for the images in a page of records, bytes (AWS: 1 MB).
pub(crate) const PAGE_BYTES: usize = 1024 * 1024;

/// In how many shards a start is looked up at once. Each may have to wake a partition, and wait for its election.
pub(crate) const LOOKUPS_MAX: usize = 256;

/// How long the end of a shard waits for this node's catalog to list the shard's children.
const CHILDREN_TIMEOUT: Duration = Duration::from_secs(1);

/// What is read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ShardRef {
    /// A shard as it is listed for clients. It ends when it rolls over.
    Listed(ShardId),
    /// All of a stream that is in one partition.
    Partition(GroupId),
}

/// Describes a stream to clients.
#[derive(Clone, Debug)]
pub struct StreamView {
    /// Its ARN.
    pub arn: StreamArn,
    /// Its status.
    pub status: StreamStatus,
    /// Which images its records contain.
    pub view_type: StreamViewType,
    /// The key schema of its table.
    pub key_schema: KeySchema,
    /// The shards that have been opened, sorted by id.
    pub shards: Vec<ShardView>,
}

/// Describes a shard to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardView {
    /// Its id.
    pub id: ShardId,
    /// No record has a smaller sequence number.
    pub starting: SequenceNumber,
    /// No record has a larger sequence number; absent while the shard is open.
    pub ending: Option<SequenceNumber>,
    /// The parent shard, if there is one.
    pub parent: Option<ShardId>,
}

/// A page of records.
#[derive(Clone, Debug)]
pub struct RecordsPage {
    /// The records.
    pub records: Vec<Record>,
    /// Which images the records contain.
    pub view_type: StreamViewType,
    /// Where to continue; `None`: the shard is closed and has no more records.
    pub next: Option<Cursor>,
    /// The mark of the page's end, if the replica names one.
    pub mark: Option<Mark>,
    /// False for an empty page that no leader has confirmed: there may be records that it does not show.
    pub is_confirmed: bool,
}

/// A stream in one version of the catalog.
struct StreamRef {
    catalog: Arc<Catalog>,
    table: TableId,
    stream_ms: u64,
}

impl StreamRef {
    fn table(&self) -> &Table {
        &self.catalog.tables[&self.table]
    }

    fn stream(&self) -> Result<&Stream, Error> {
        let missing = || Error::internal("a stream is missing from its table", &self.stream_ms);
        self.table().stream(self.stream_ms).ok_or_else(missing)
    }

    /// Finds the stream of an ARN.
    fn find(catalog: &Arc<Catalog>, arn: &StreamArn) -> Result<Self, Error> {
        let missing = || Error::NotFound(format!("Requested resource not found: Stream: {arn} not found"));
        let mut tables = catalog.tables.values();
        let table = tables.find(|table| table.name == arn.table && table.stream(arn.stream_ms).is_some());
        let table = table.ok_or_else(missing)?.id;
        Ok(Self { catalog: catalog.clone(), table, stream_ms: arn.stream_ms })
    }

    fn span(&self, shard: ShardRef) -> Result<ShardSpan, Error> {
        let (ShardRef::Listed(ShardId { group, .. }) | ShardRef::Partition(group)) = shard;
        let spans = self.stream()?.spans(group);
        let span = match shard {
            ShardRef::Listed(id) => spans.into_iter().find(|span| span.id == id),
            ShardRef::Partition(_) => spans
                .first()
                .zip(spans.last())
                .map(|(first, last)| ShardSpan { closed: last.closed, ..*first }),
        };
        let missing = || Error::NotFound("Requested resource not found: Shard does not exist".to_owned());
        span.filter(|_| self.catalog.partitions.contains_key(&group)).ok_or_else(missing)
    }

    fn is_split(&self, group: GroupId) -> bool {
        self.catalog.partitions.get(&group).is_some_and(|partition| partition.is_split())
    }
}

impl ShardRef {
    fn request(self, span: ShardSpan, stream_ms: u64, cursor: Option<Cursor>) -> RecordsRequest {
        RecordsRequest {
            group: span.id.group,
            stream_ms,
            opened: matches!(self, Self::Listed(_)).then_some(span.opened),
            cursor,
            records_max: 1,
            bytes_max: 1,
            wait_ms: 0,
            wakes_at_any_entry: false,
            consistent: false,
            last_index: None,
            timeline: None,
            due: None,
            sees_backlog: false,
            mark: None,
        }
    }
}

impl Node {
    /// How long this node keeps the records of a stream that reaches back into the archive, ms.
    pub(crate) fn local_retention_ms(&self) -> u64 {
        u64::try_from(self.archive().settings.local_retention.as_millis()).unwrap_or(u64::MAX)
    }

    /// The table that has a stream.
    pub(crate) fn table_of_stream(&self, arn: &StreamArn) -> Result<TableId, Error> {
        Ok(StreamRef::find(&self.catalog(), arn)?.table)
    }

    /// Finds a shard and its stream.
    async fn find_shard(&self, arn: &StreamArn, shard: ShardRef) -> Result<(StreamRef, ShardSpan), Error> {
        let find = |catalog: &Arc<Catalog>| {
            let resolved = self.find_stream(catalog, arn)?;
            let span = resolved.span(shard)?;
            Ok((resolved, span))
        };
        self.ensure_catalog_synced().await?;
        match (find(&self.catalog()), shard) {
            (Err(Error::NotFound(_)), ShardRef::Listed(id)) => Box::pin(self.learn_of(arn, &[id])).await?,
            (Err(Error::NotFound(_)), ShardRef::Partition(_)) => {}
            (found, _) => return found,
        }
        self.look_up(find).await
    }

    /// Errors: `Unavailable` if a shard has no live quorum, and this node is [cut off](super::cut_off) from its table.
    pub(crate) fn ensure_reaches_shard(&self, arn: &StreamArn, shard: ShardId) -> Result<(), Error> {
        if self.has_live_quorum(shard.group) {
            return Ok(());
        }
        StreamRef::find(&self.catalog(), arn).map_or(Ok(()), |stream| self.ensure_not_cut_off(stream.table))
    }

    /// What an iterator gets in a shard that [`records`](Self::records) no longer finds: the shard's end. `None`: it is not a
    /// [forgotten](ForgottenShard) one. Errors: `Trimmed` if records came after the cursor.
    pub(crate) async fn end_of_forgotten(
        &self,
        arn: &StreamArn,
        shard: ShardId,
        cursor: Option<Cursor>,
    ) -> Result<Option<RecordsPage>, Error> {
        let resolved = self.find_stream(&self.catalog(), arn)?;
        let Stream { view_type, .. } = *resolved.stream()?;
        let Some(forgotten) = resolved.stream()?.forgotten(shard) else { return Ok(None) };
        match (forgotten, cursor.filter(|cursor| *cursor != Cursor::END)) {
            (ForgottenShard::Retired { end }, Some(cursor)) if cursor < end => return Err(Error::Trimmed),
            (ForgottenShard::RolledOver, Some(cursor)) => {
                let partition = ShardRef::Partition(shard.group);
                let request = partition.request(resolved.span(partition)?, arn.stream_ms, Some(cursor));
                // A replica that lags would not know that the records are trimmed.
                self.send(shard.group, RecordsRequest { consistent: true, ..request }).await?;
            }
            _ => {}
        }
        Ok(Some(RecordsPage { records: Vec::new(), view_type, next: None, mark: None, is_confirmed: true }))
    }

    /// All streams, of one table or of all, sorted by ARN.
    pub(crate) fn streams(&self, table: Option<&TableName>) -> Vec<StreamArn> {
        let catalog = self.catalog();
        let tables =
            catalog.tables.values().filter(|candidate| table.is_none_or(|name| candidate.name == *name));
        let mut arns: Vec<_> = tables
            .flat_map(|table| {
                let arn =
                    |stream: &Stream| StreamArn { table: table.name.clone(), stream_ms: stream.stream_ms };
                table.streams.iter().map(arn)
            })
            .collect();
        arns.sort_by_cached_key(ToString::to_string);
        arns
    }

    /// A stream with all its shards.
    pub(crate) async fn stream(&self, arn: &StreamArn) -> Result<StreamView, Error> {
        if !self.has_catalog_majority() {
            self.learn_rollovers(arn).await;
        }
        let resolved = self.look_up(|catalog| self.find_stream(catalog, arn)).await?;
        let (table, stream) = (resolved.table(), resolved.stream()?);
        let view = |span: &ShardSpan| {
            let numbering = resolved.catalog.numbering(stream.stream_ms, span.id.group);
            ShardView {
                id: span.id,
                // A rollover is the end of one shard, and the beginning of the next.
                starting: numbering.number(span.opened, span.parent.is_some().into()),
                ending: span.closed.map(|closed| numbering.number(closed, 0)),
                parent: span.parent,
            }
        };
        let shards = resolved.catalog.shard_tree(stream).listed().map(view).collect();
        Ok(StreamView {
            arn: arn.clone(),
            status: table.stream_status(stream),
            view_type: stream.view_type,
            key_schema: table.key_schema.clone(),
            shards,
        })
    }

    /// The partitions whose logs have the records of an item, oldest first, each with the index at which its shard is closed.
    pub(crate) async fn lineage_of(
        &self,
        arn: &StreamArn,
        key: &Item,
    ) -> Result<Vec<(GroupId, Option<u64>)>, Error> {
        let resolved = self.look_up(|catalog| self.find_stream(catalog, arn)).await?;
        let (table, stream) = (resolved.table(), resolved.stream()?);
        let partition = resolved.catalog.partition_of(table, table.key_schema.key_of_key(key)?.hash());
        let group = partition.ok_or_else(Error::no_table)?.group;
        let groups = [group].into_iter().chain(table.ancestors(group));
        let mut lineage: Vec<_> =
            groups.filter_map(|group| Some((group, stream.shards.get(&group)?.closed))).collect();
        lineage.reverse();
        Ok(lineage)
    }

    /// Finds where a reader of a shard starts; `None`: at the trim horizon, wherever that is when it reads.
    pub(crate) async fn locate(
        &self,
        arn: &StreamArn,
        shard: ShardRef,
        start: Start,
    ) -> Result<Option<Cursor>, Error> {
        let (resolved, span) = self.find_shard(arn, shard).await?;
        let group = span.id.group;
        // A split partition may rest, and need not be woken for this.
        let end = span.closed.filter(|_| resolved.is_split(group)).map(|index| Cursor { index, ordinal: 0 });
        match start {
            Start::TrimHorizon => Ok(None),
            // No record has the starting sequence number of its shard: a reader that starts there wants all records.
            Start::At(Cursor { index, ordinal: 0 | 1 }) if index == span.opened => Ok(None),
            Start::At(cursor) | Start::After(cursor) => {
                let cursor = if matches!(start, Start::After(_)) { cursor.next() } else { cursor };
                // A start before the shard may lie in its trimmed parent. A replica that lags would not know, and skip the rest of it.
                let request = shard.request(span, arn.stream_ms, Some(cursor));
                self.send(group, RecordsRequest { consistent: cursor.index < span.opened, ..request })
                    .await?;
                Ok(Some(cursor))
            }
            Start::Latest if end.is_some() => Ok(end),
            Start::Latest | Start::Timestamp(_) => {
                match self.locate_on_leader(group, arn.stream_ms, start).await {
                    Err(Error::Trimmed) if end.is_some() => Ok(end),
                    cursor => {
                        cursor.map(|cursor| Some(cursor.max(Cursor { index: span.opened + 1, ordinal: 0 })))
                    }
                }
            }
        }
    }

    /// The same for an iterator. One that asks for a time after a split has no position, and so misses nothing in the children.
    pub(crate) async fn locate_iterator(
        &self,
        arn: &StreamArn,
        shard: ShardId,
        start: Start,
    ) -> Result<Option<Cursor>, Error> {
        let has_position = !matches!(start, Start::Latest | Start::Timestamp(_));
        let cursor = match self.locate(arn, ShardRef::Listed(shard), start).await {
            // The partition has trimmed the whole shard, and the catalog does not know that yet.
            Err(Error::Trimmed) if !has_position => return Ok(Some(Cursor::END)),
            cursor => cursor?,
        };
        let resolved = self.find_stream(&self.catalog(), arn)?;
        let end = resolved.span(ShardRef::Listed(shard))?.end().filter(|_| resolved.is_split(shard.group));
        let is_past_end = !has_position && end.is_some() && cursor >= end;
        Ok(if is_past_end { Some(Cursor::END) } else { cursor })
    }

    /// Finds where a reader of a shard starts now, on the leader.
    pub(crate) async fn locate_on_leader(
        &self,
        group: GroupId,
        stream_ms: u64,
        start: Start,
    ) -> Result<Cursor, Error> {
        self.send(group, Locate { stream_ms, start, sees_backlog: false }).await
    }

    /// The same for a trigger or a consumer that is moved. It can go back to the expired records that are still kept.
    pub(crate) async fn locate_in_backlog(&self, shard: ShardKey, start: Start) -> Result<Cursor, Error> {
        self.send(shard.group, Locate { stream_ms: shard.stream_ms, start, sees_backlog: true }).await
    }

    /// Returns a page of the records of a shard.
    ///
    /// An empty page is confirmed by the leader, if there is one: it misses no record of a write acknowledged before
    /// the call, and none that another node has returned. Records are the same on every replica, so any replica may return
    /// them.
    pub(crate) async fn records(
        &self,
        arn: &StreamArn,
        shard: ShardRef,
        request: PageRequest,
    ) -> Result<RecordsPage, Error> {
        let PageRequest { cursor, records_max, wait_ms, wakes_at_any_entry, registration, mark } = request;
        let (resolved, span) = self.find_shard(arn, shard).await?;
        let request = RecordsRequest {
            records_max: records_max.min(RECORDS_PER_PAGE_MAX),
            bytes_max: PAGE_BYTES,
            wait_ms,
            wakes_at_any_entry,
            due: registration.and_then(|registration| registration.due),
            sees_backlog: registration.is_some(),
            mark,
            ..shard.request(span, arn.stream_ms, cursor)
        };
        let (page, is_confirmed) = match span.closed.zip(cursor) {
            Some((closed, cursor)) if cursor.index >= closed => {
                // The shard may have been closed after the log went back, with records that this reader has not seen.
                let key = ShardKey { stream_ms: arn.stream_ms, group: span.id.group };
                Box::pin(self.ensure_kept(resolved.table, key, mark)).await?;
                (ChangePage::END, true)
            }
            _ => self.read_confirmed_records(request).await?,
        };
        if page.next.is_none() && span.closed.is_none() {
            // A reader that reaches the end of a shard looks for its children next.
            let is_listed_closed = |catalog: &Arc<Catalog>| {
                let span = StreamRef::find(catalog, arn).and_then(|listed| listed.span(shard));
                span.ok().is_none_or(|span| span.closed.is_some())
            };
            self.wait_for_catalog(CHILDREN_TIMEOUT, is_listed_closed).await;
            if !is_listed_closed(&self.catalog()) {
                self.learn_rollovers(arn).await;
            }
        }
        ReadTimeline::of(resolved.table()).ensure_current(&self.catalog())?;
        let projection = RecordBuilder {
            group: span.id.group,
            numbering: resolved.catalog.numbering(arn.stream_ms, span.id.group),
            view_type: resolved.stream()?.view_type,
            key_schema: resolved.table().key_schema.clone(),
        };
        let records: Result<Vec<Record>, _> =
            page.changes.into_iter().map(|change| project(&projection, change)).collect();
        let records = records.map_err(|error| Error::internal("could not decode a logged change", &error))?;
        self.shared.metrics.record_stream_read(&records);
        Ok(RecordsPage {
            records,
            view_type: projection.view_type,
            next: page.next,
            mark: page.mark,
            is_confirmed,
        })
    }

    /// Reads records on any replica, and has the leader confirm an empty page. Also returns whether the page is
    /// [confirmed](RecordsPage::is_confirmed).
    pub(crate) async fn read_confirmed_records(
        &self,
        request: RecordsRequest,
    ) -> Result<(ChangePage, bool), Error> {
        let timeline = timeline_of(&self.catalog(), request.group);
        let request = RecordsRequest { timeline: Some(timeline), ..request };
        let local = self.replica(request.group).filter(|_| !self.is_left_behind(request.group));
        let page = match &local {
            // Read locally if this replica knows the shard; otherwise use another one.
            Some(replica)
                if self.is_readable(replica) && replica.state.borrow().shard(request.stream_ms).is_some() =>
            {
                let page = self.read_local_records(replica, request).await;
                if replica.ensure_running().is_ok() && !matches!(page, Err(Error::Damaged)) {
                    page?
                } else {
                    self.send_to_any(request.group, request).await?
                }
            }
            _ => self.send_to_any(request.group, request).await?,
        };
        let is_certain = !page.changes.is_empty() || page.next.is_none();
        if is_certain || !self.has_live_quorum(request.group) {
            return Ok((page, is_certain));
        }
        // The leader's trim horizon may be ahead of this replica's: a request for the oldest records stays one.
        let cursor = request.cursor.and(page.next);
        let rest = RecordsRequest { cursor, wait_ms: 0, consistent: true, ..request };
        match self.send(request.group, rest).await {
            Err(Error::Unavailable(_)) => Ok((page, false)), // no leader for a while: return what is known locally
            result => Ok((result?, true)),
        }
    }
}

pub(crate) fn project(projection: &RecordBuilder, change: LoggedChange) -> Result<Record, Corrupt> {
    let cursor = Cursor { index: change.index, ordinal: change.ordinal };
    let key = item_key(&change.key);
    let record = projection.record(cursor, change.now_ms, key, change.existed, change.old, change.new)?;
    Ok(Record {
        sequence_number: projection
            .numbering
            .number_at(Mark { index: change.index, era: change.era }, change.ordinal),
        event_id: change.event_id.unwrap_or_else(|| projection.event_id(cursor, change.salt)),
        is_expiry: change.is_expiry,
        transaction: change.transaction,
        writer: change.writer.filter(|writer| writer.is_shown()),
        committed_ms: change.committed_ms.unwrap_or(change.now_ms),
        ..record
    })
}
