//! Streams as clients see them: listed, described, read.

pub(super) mod copy;
pub(super) mod follow;
pub(super) mod reader;
pub(super) mod trimmer;

use std::sync::Arc;

use watertable_core::{
    catalog::{Catalog, Stream, StreamStatus, Table},
    model::{
        Corrupt, Item, KeySchema, StreamViewType, TableName,
        id::{GroupId, TableId},
        limits::RECORDS_PER_PAGE_MAX,
    },
    partition::item_key,
    stream::{Cursor, Record, RecordBuilder, SequenceNumber, ShardId, Start, StreamArn},
};

use super::{
    Error, Node,
    routing::request::{ChangePage, Locate, LoggedChange, RecordsRequest},
};

/// Approximate limit for the images in a page of records, bytes (AWS: 1 MB).
pub(crate) const PAGE_BYTES: usize = 1024 * 1024;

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

    fn has_shard(&self, shard: ShardId) -> Result<bool, Error> {
        let stream = self.stream()?;
        let is_listed = shard.created_ms == stream.stream_ms && stream.shards.contains_key(&shard.group);
        Ok(is_listed && self.catalog.partitions.contains_key(&shard.group))
    }
}

impl Node {
    /// Finds a stream that has this shard.
    async fn find_shard(&self, arn: &StreamArn, shard: ShardId) -> Result<StreamRef, Error> {
        let missing = || Error::NotFound("Requested resource not found: Shard does not exist".to_owned());
        self.look_up(|catalog| {
            let resolved = StreamRef::find(catalog, arn)?;
            resolved.has_shard(shard)?.then_some(resolved).ok_or_else(missing)
        })
        .await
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
        let resolved = self.look_up(|catalog| StreamRef::find(catalog, arn)).await?;
        let (table, stream) = (resolved.table(), resolved.stream()?);
        let mut shards = Vec::new();
        for (group, shard) in &stream.shards {
            if !resolved.catalog.partitions.contains_key(group) {
                continue;
            }
            let number = |index| resolved.catalog.numbering(stream.stream_ms, *group).number(index, 0);
            shards.push(ShardView {
                id: ShardId { created_ms: stream.stream_ms, group: *group },
                starting: number(shard.opened),
                ending: shard.closed.map(number),
                parent: None,
            });
        }
        shards.sort_by_key(|shard| shard.id);
        Ok(StreamView {
            arn: arn.clone(),
            status: table.stream_status(stream),
            view_type: stream.view_type,
            key_schema: table.key_schema.clone(),
            shards,
        })
    }

    /// The shard with the records of an item.
    pub(crate) async fn shard_of(&self, arn: &StreamArn, key: &Item) -> Result<ShardId, Error> {
        let resolved = self.look_up(|catalog| StreamRef::find(catalog, arn)).await?;
        let hash = resolved.table().key_schema.key_of_key(key)?.hash();
        let partition = resolved.catalog.partition_of(resolved.table(), hash).ok_or_else(Error::no_table)?;
        Ok(ShardId { created_ms: arn.stream_ms, group: partition.group })
    }

    /// Finds where a reader of a shard starts; `None`: at the trim horizon, wherever that is when it reads.
    pub(crate) async fn locate(
        &self,
        arn: &StreamArn,
        shard: ShardId,
        start: Start,
    ) -> Result<Option<Cursor>, Error> {
        let (group, stream_ms) = (shard.group, arn.stream_ms);
        let resolved = self.find_shard(arn, shard).await?;
        let opened = resolved.stream()?.shards.get(&group).map(|shard| shard.opened);
        match start {
            Start::TrimHorizon => Ok(None),
            // No record has the starting sequence number of its shard: a reader that starts there wants all records.
            Start::At(Cursor { index, ordinal: 0 }) if Some(index) == opened => Ok(None),
            Start::At(cursor) | Start::After(cursor) => {
                let cursor = if matches!(start, Start::After(_)) { cursor.next() } else { cursor };
                let probe = RecordsRequest {
                    group,
                    stream_ms,
                    cursor: Some(cursor),
                    records_max: 1,
                    bytes_max: 1,
                    wait_ms: 0,
                    consistent: false,
                };
                self.send(group, probe).await?;
                Ok(Some(cursor))
            }
            Start::Latest | Start::Timestamp(_) => {
                self.locate_on_leader(group, stream_ms, start).await.map(Some)
            }
        }
    }

    /// Finds where a reader of a shard starts now, on the leader.
    pub(crate) async fn locate_on_leader(
        &self,
        group: GroupId,
        stream_ms: u64,
        start: Start,
    ) -> Result<Cursor, Error> {
        self.send(group, Locate { stream_ms, start }).await
    }

    /// Returns the records of a shard from a cursor on (`None`: from the trim horizon); waits up to `wait_ms` for the
    /// first.
    ///
    /// An empty page is confirmed by the leader, if there is one: it misses no record of a write acknowledged before
    /// the call, and none that another node has returned. Records are the same on every replica, so any replica may return
    /// them.
    pub(crate) async fn records(
        &self,
        arn: &StreamArn,
        shard: ShardId,
        cursor: Option<Cursor>,
        records_max: usize,
        wait_ms: u64,
    ) -> Result<RecordsPage, Error> {
        let resolved = self.find_shard(arn, shard).await?;
        let request = RecordsRequest {
            group: shard.group,
            stream_ms: arn.stream_ms,
            cursor,
            records_max: records_max.min(RECORDS_PER_PAGE_MAX),
            bytes_max: PAGE_BYTES,
            wait_ms,
            consistent: false,
        };
        let page = self.read_confirmed_records(request).await?;
        let projection = RecordBuilder {
            group: shard.group,
            numbering: resolved.catalog.numbering(arn.stream_ms, shard.group),
            view_type: resolved.stream()?.view_type,
            key_schema: resolved.table().key_schema.clone(),
        };
        let records: Result<Vec<Record>, _> =
            page.changes.into_iter().map(|change| project(&projection, change)).collect();
        let records = records.map_err(|error| Error::internal("could not decode a logged change", &error))?;
        self.shared.metrics.record_stream_read(&records);
        Ok(RecordsPage { records, view_type: projection.view_type, next: page.next })
    }

    /// Reads records on any replica, and has the leader confirm an empty page.
    pub(crate) async fn read_confirmed_records(&self, request: RecordsRequest) -> Result<ChangePage, Error> {
        let local = self.replica(request.group);
        let page = match &local {
            // Read locally if this replica knows the shard; otherwise use another one.
            Some(replica)
                if self.is_readable(replica) && replica.state.borrow().shard(request.stream_ms).is_some() =>
            {
                let page = self.read_local_records(replica, request).await;
                if replica.ensure_running().is_ok() {
                    page?
                } else {
                    self.send_to_any(request.group, request).await?
                }
            }
            _ => self.send_to_any(request.group, request).await?,
        };
        if !page.changes.is_empty() || page.next.is_none() || !self.has_live_quorum(request.group) {
            return Ok(page);
        }
        // The leader's trim horizon may be ahead of this replica's: a request for the oldest records stays one.
        let cursor = request.cursor.and(page.next);
        let rest = RecordsRequest { cursor, wait_ms: 0, consistent: true, ..request };
        match self.send(request.group, rest).await {
            Err(Error::Unavailable(_)) => Ok(page), // no leader for a while: return what is known locally
            result => result,
        }
    }
}

pub(crate) fn project(projection: &RecordBuilder, change: LoggedChange) -> Result<Record, Corrupt> {
    let LoggedChange { index, ordinal, now_ms, key, existed, old, new, is_expiry, transaction: together } =
        change;
    let record = projection.record(Cursor { index, ordinal }, now_ms, item_key(&key), existed, old, new)?;
    Ok(Record { is_expiry, transaction: together, ..record })
}
