//! Streams as clients see them: listed, described, read.

pub(super) mod copy;
pub(super) mod follow;
pub(super) mod reader;
pub(super) mod trimmer;

use std::sync::Arc;

use watertable_core::{
    catalog::{Catalog, Partition, Stream, StreamStatus, Table},
    model::{Item, KeySchema, StreamViewType, id::GroupId, limits::RECORDS_PER_PAGE_MAX},
    partition::item_key,
    stream::{Cursor, Projection, Record, SequenceNumber, ShardId, Start, StreamArn},
};

use super::{
    Error, Node,
    routing::request::{Changes, Done, LoggedChange, Operation, RecordsPage, RecordsRequest},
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

/// A stream found in the catalog.
struct Found {
    catalog: Arc<Catalog>,
    table: watertable_core::model::id::TableId,
    stream_ms: u64,
}

impl Found {
    fn table(&self) -> &Table {
        &self.catalog.tables[&self.table]
    }

    fn stream(&self) -> Result<&Stream, Error> {
        self.table().stream(self.stream_ms).ok_or(Error::Internal)
    }
}

impl Found {
    /// Finds the stream of an ARN.
    fn find(catalog: &Arc<Catalog>, arn: &StreamArn) -> Result<Self, Error> {
        let missing = || Error::NotFound(format!("Requested resource not found: Stream: {arn} not found"));
        let mut tables = catalog.tables.values();
        let table = tables.find(|table| table.name == arn.table && table.stream(arn.stream_ms).is_some());
        let table = table.ok_or_else(missing)?.id;
        Ok(Self { catalog: catalog.clone(), table, stream_ms: arn.stream_ms })
    }

    /// The partition of a shard.
    fn partition(&self, shard: ShardId) -> Result<&Partition, Error> {
        let missing = || Error::NotFound("Requested resource not found: Shard does not exist".to_owned());
        let stream = self.stream()?;
        if shard.created_ms != stream.stream_ms || !stream.shards.contains_key(&shard.group) {
            return Err(missing());
        }
        self.catalog.partitions.get(&shard.group).ok_or_else(missing)
    }
}

impl Node {
    /// Finds a stream and the partition of one of its shards.
    async fn find_shard(&self, arn: &StreamArn, shard: ShardId) -> Result<(Found, Partition), Error> {
        self.look_up(|catalog| {
            let found = Found::find(catalog, arn)?;
            let partition = found.partition(shard)?.clone();
            Ok((found, partition))
        })
        .await
    }

    /// All streams, of one table or of all, sorted by ARN.
    pub fn streams(&self, table: Option<&watertable_core::model::TableName>) -> Vec<StreamArn> {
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
    pub async fn stream(&self, arn: &StreamArn) -> Result<StreamView, Error> {
        let found = self.look_up(|catalog| Found::find(catalog, arn)).await?;
        let (table, stream) = (found.table(), found.stream()?);
        let mut shards = Vec::new();
        for (group, shard) in &stream.shards {
            if !found.catalog.partitions.contains_key(group) {
                continue;
            }
            let number = |index| found.catalog.numbering(stream.stream_ms, *group).number(index, 0);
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
    pub async fn shard_of(&self, arn: &StreamArn, key: &Item) -> Result<ShardId, Error> {
        let found = self.look_up(|catalog| Found::find(catalog, arn)).await?;
        let hash = found.table().key_schema.key_of_key(key)?.hash();
        let partition = found.catalog.partition_of(found.table(), hash).ok_or_else(Error::no_table)?;
        Ok(ShardId { created_ms: arn.stream_ms, group: partition.group })
    }

    /// Finds where a reader of a shard starts; `None`: at the trim horizon, wherever that is when it reads.
    pub async fn locate(
        &self,
        arn: &StreamArn,
        shard: ShardId,
        start: Start,
    ) -> Result<Option<Cursor>, Error> {
        let (found, partition) = self.find_shard(arn, shard).await?;
        let (group, stream_ms) = (partition.group, arn.stream_ms);
        let opened = found.stream()?.shards.get(&group).map(|shard| shard.opened);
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
                self.records_anywhere(probe).await?;
                Ok(Some(cursor))
            }
            Start::Latest | Start::Timestamp(_) => {
                self.locate_on_leader(group, stream_ms, start).await.map(Some)
            }
        }
    }

    /// Asks the leader where a reader of a shard starts now.
    pub(crate) async fn locate_on_leader(
        &self,
        group: GroupId,
        stream_ms: u64,
        start: Start,
    ) -> Result<Cursor, Error> {
        match self.operate_on_leader(group, Operation::Locate { stream_ms, start }).await? {
            Done::Locate(cursor) => Ok(cursor),
            _ => Err(Error::Internal),
        }
    }

    /// Returns the records of a shard from a cursor on (`None`: from the trim horizon); waits up to `wait_ms` for the
    /// first.
    ///
    /// An empty page is confirmed by the leader, if there is one: it misses no record of a write acknowledged before
    /// the call, and none that another node has shown. Records are the same on every replica, so any replica may return
    /// them.
    pub async fn records(
        &self,
        arn: &StreamArn,
        shard: ShardId,
        cursor: Option<Cursor>,
        records_max: usize,
        wait_ms: u64,
    ) -> Result<RecordsPage, Error> {
        let (found, partition) = self.find_shard(arn, shard).await?;
        let request = RecordsRequest {
            group: partition.group,
            stream_ms: arn.stream_ms,
            cursor,
            records_max: records_max.min(RECORDS_PER_PAGE_MAX),
            bytes_max: PAGE_BYTES,
            wait_ms,
            consistent: false,
        };
        let page = self.records_to_the_end(request).await?;
        let projection = Projection {
            group: partition.group,
            numbering: found.catalog.numbering(arn.stream_ms, partition.group),
            view_type: found.stream()?.view_type,
            key_schema: found.table().key_schema.clone(),
        };
        let records: Result<Vec<Record>, _> =
            page.changes.into_iter().map(|change| project(&projection, change)).collect();
        let records = records.map_err(|error| Error::internal("a logged change does not decode", &error))?;
        self.shared.metrics.records(&records);
        Ok(RecordsPage { records, view_type: projection.view_type, next: page.next })
    }

    pub(crate) async fn records_to_the_end(&self, request: RecordsRequest) -> Result<Changes, Error> {
        let here = self.replica(request.group);
        let page = match &here {
            // Read here if this replica knows the shard; otherwise ask another one.
            Some(replica)
                if self.shows(replica) && replica.published.borrow().shard(request.stream_ms).is_some() =>
            {
                self.records_here(replica, request).await?
            }
            _ => self.records_anywhere(request).await?,
        };
        if !page.changes.is_empty() || page.next.is_none() || !self.may_be_led(request.group) {
            return Ok(page);
        }
        // The leader's trim horizon may be ahead of this replica's: a request for the oldest records stays one.
        let cursor = request.cursor.and(page.next);
        let rest = RecordsRequest { cursor, wait_ms: 0, consistent: true, ..request };
        match self.operate_on_leader(request.group, Operation::Records(rest)).await {
            Ok(Done::Records(rest)) => Ok(rest),
            Ok(_) => Err(Error::Internal),
            Err(Error::Unavailable(_)) => Ok(page), // no leader for a while: return what is known here
            Err(error) => Err(error),
        }
    }

    async fn records_anywhere(&self, request: RecordsRequest) -> Result<Changes, Error> {
        match self.operate_on_any(request.group, Operation::Records(request)).await? {
            Done::Records(changes) => Ok(changes),
            _ => Err(Error::Internal),
        }
    }
}

pub(crate) fn project(
    projection: &Projection,
    change: LoggedChange,
) -> Result<Record, watertable_core::model::Corrupt> {
    let LoggedChange { index, ordinal, now_ms, key, existed, old, new, is_expiry, together } = change;
    let record = projection.record((index, ordinal), now_ms, item_key(&key), existed, old, new)?;
    Ok(Record { is_expiry, together, ..record })
}
