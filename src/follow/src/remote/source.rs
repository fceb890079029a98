//! The calls to the source's stream.

use watertable_core::model::limits::RETENTION_MS;
use watertable_sdk::{Client, Fault, table::Description};

use super::{api, table::Table};
use crate::{
    Error, Origin,
    item::{Row, Write},
    machine::{Failure, ListedShard, Page, Record, Response, SourceState},
};

/// Who deletes items that have expired. Source: Amazon DynamoDB Developer Guide, "DynamoDB Streams and Time to Live".
const EXPIRY_PRINCIPAL: &str = "dynamodb.amazonaws.com";
/// A consistent read takes a unit for each so many bytes.
const READ_UNIT_BYTES: u64 = 4096;

/// The two services of a source.
pub struct Source {
    /// DynamoDB.
    pub tables: Client,
    /// DynamoDB Streams.
    pub streams: Client,
}

/// What a promotion can expect of the source.
#[derive(Clone, Copy, Debug)]
pub struct Outlook {
    /// Whether the stream that is followed is off, and no other has replaced it.
    pub is_off: bool,
    /// Whether another has.
    pub is_replaced: bool,
    /// About how many items its table has.
    pub items: u64,
    /// About how many read units a scan of it takes.
    pub read_units: u64,
}

/// What Watertable tells of a table, and DynamoDB does not.
#[derive(Clone, Copy)]
pub(super) struct OwnTable {
    /// How long its records are kept now.
    pub retention_ms: u64,
    pub timeline: u64,
}

impl OwnTable {
    /// What holds for every table of DynamoDB.
    pub(super) const OF_DYNAMODB: Self = Self { retention_ms: RETENTION_MS, timeline: 0 };

    fn of(described: &api::OwnTable) -> Self {
        Self { retention_ms: described.retention_ms.unwrap_or(RETENTION_MS), timeline: described.timeline }
    }
}

fn of_stream(fault: Fault) -> Failure {
    match fault {
        _ if fault.is("ExpiredIteratorException") => Failure::IteratorExpired,
        _ if fault.is("TrimmedDataAccessException") => Failure::Trimmed,
        _ if fault.is_not_found() => Failure::Gone,
        _ => fault.into(),
    }
}

impl api::Shard {
    pub(super) fn listed(self) -> ListedShard {
        let is_closed =
            self.sequence_number_range.is_some_and(|range| range.ending_sequence_number.is_some());
        ListedShard { id: self.shard_id, parent: self.parent_shard_id, is_closed }
    }
}

impl Source {
    pub(super) async fn describe(&self, name: &str) -> Result<Option<Description>, Fault> {
        Table { client: &self.tables, name }.describe().await
    }

    /// Only such a source is sent what DynamoDB does not know. `arn`: that of its table or its stream.
    fn may_be_watertable(&self, arn: &str) -> bool {
        !self.tables.is_aws() && arn.contains(":000000000000:")
    }

    /// What only Watertable tells of a table; `None` if the source does not tell it.
    pub(super) async fn own_table(&self, table_name: &str, arn: &str) -> Result<Option<OwnTable>, Fault> {
        if !self.may_be_watertable(arn) {
            return Ok(None);
        }
        match self.tables.call(&api::DescribeOwnTable { table_name }).await {
            Ok(described) => Ok(Some(OwnTable::of(&described.table))),
            Err(fault @ Fault::Unavailable(_)) => Err(fault),
            Err(Fault::Refused { .. } | Fault::Unknown(_)) => Ok(None),
        }
    }

    /// Whether the table has had a later stream, or may have. `table`: absent if it is deleted.
    async fn is_replaced(&self, origin: &Origin, table: Option<&Description>) -> Result<bool, Fault> {
        if let Some(table) = table {
            return Ok(table.latest_stream_arn.as_ref() != Some(&origin.stream_arn));
        }
        let mut request = api::ListStreams { table_name: &origin.table, exclusive_start_stream_arn: None };
        // An ARN ends with the time at which its stream began.
        let mut latest = None;
        loop {
            let page = match self.streams.call(&request).await {
                Err(Fault::Refused { .. }) => return Ok(true),
                page => page?,
            };
            latest = page.streams.into_iter().map(|it| it.stream_arn).chain(latest).max();
            request.exclusive_start_stream_arn = page.last_evaluated_stream_arn;
            if request.exclusive_start_stream_arn.is_none() {
                return Ok(latest.as_ref() != Some(&origin.stream_arn));
            }
        }
    }

    /// The attribute of its table's time to live. That of a deleted table is the one that it had at first.
    pub async fn expiry(&self, origin: &Origin) -> Result<Option<String>, Error> {
        match (Table { client: &self.tables, name: &origin.table }).expiry().await {
            Err(fault) if fault.is_not_found() => Ok(origin.expiry.clone()),
            expiry => Ok(expiry?),
        }
    }

    pub(super) async fn state(&self, origin: &Origin) -> Result<SourceState, Fault> {
        let table = self.describe(&origin.table).await?;
        let is_replaced = self.is_replaced(origin, table.as_ref()).await?;
        // A deleted table is not described any more.
        let undescribed = OwnTable { timeline: origin.timeline, ..OwnTable::OF_DYNAMODB };
        let own = self.own_table(&origin.table, &origin.stream_arn).await?.unwrap_or(undescribed);
        Ok(SourceState { is_replaced, retention_ms: own.retention_ms, timeline: own.timeline })
    }

    /// Asks the source what a promotion can expect.
    pub async fn outlook(&self, origin: &Origin) -> Result<Outlook, Error> {
        let table = self.describe(&origin.table).await?;
        let is_replaced = self.is_replaced(origin, table.as_ref()).await?;
        let Some(table) = table else {
            let why = "the source's table is deleted, and may have had changes in a later stream";
            let ended = Outlook { is_off: true, is_replaced, items: 0, read_units: 0 };
            return if is_replaced { Err(Error::Refused(why.to_owned())) } else { Ok(ended) };
        };
        let is_on = table.definition.stream_specification.is_some_and(|stream| stream.stream_enabled);
        Ok(Outlook {
            is_off: !is_on && !is_replaced,
            is_replaced,
            items: table.item_count,
            read_units: table.size_bytes.div_ceil(READ_UNIT_BYTES),
        })
    }

    pub(super) async fn list(
        &self,
        stream_arn: &str,
        exclusive_start_shard_id: Option<&str>,
    ) -> Result<Response, Failure> {
        let request = api::DescribeStream { stream_arn, exclusive_start_shard_id };
        let page = self.streams.call(&request).await.map_err(of_stream)?.stream_description;
        let shards = page.shards.into_iter().map(api::Shard::listed).collect();
        Ok(Response::Shards {
            shards,
            is_disabled: page.stream_status == "DISABLED",
            last: page.last_evaluated_shard_id,
        })
    }

    pub(super) async fn iterator(
        &self,
        origin: &Origin,
        shard_id: &str,
        sequence_number: Option<&str>,
    ) -> Result<String, Failure> {
        let (shard_iterator_type, number) = match sequence_number
            .or(origin.starts.get(shard_id).map(|it| &**it))
        {
            Some(number) => ("AFTER_SEQUENCE_NUMBER", Some(number.to_owned())),
            None if origin.is_exact() => ("AT_SEQUENCE_NUMBER", Some(self.start_of(origin, shard_id).await?)),
            None => ("TRIM_HORIZON", None),
        };
        let request = api::GetShardIterator {
            stream_arn: &origin.stream_arn,
            shard_id,
            shard_iterator_type,
            sequence_number: number.as_deref(),
        };
        Ok(self.streams.call(&request).await.map_err(of_stream)?.shard_iterator)
    }

    /// The sequence number at which a shard begins.
    async fn start_of(&self, origin: &Origin, shard_id: &str) -> Result<String, Failure> {
        let mut after = None;
        loop {
            let request = api::DescribeStream {
                stream_arn: &origin.stream_arn,
                exclusive_start_shard_id: after.as_deref(),
            };
            let page = self.streams.call(&request).await.map_err(of_stream)?.stream_description;
            if let Some(shard) = page.shards.into_iter().find(|it| it.shard_id == shard_id) {
                return shard
                    .sequence_number_range
                    .and_then(|it| it.starting_sequence_number)
                    .ok_or(Failure::Gone);
            }
            after = Some(page.last_evaluated_shard_id.ok_or(Failure::Gone)?);
        }
    }

    /// A sequence number near an iterator that is at a shard's end, if the source names one.
    pub(super) async fn position(
        &self,
        origin: &Origin,
        shard_iterator: &str,
    ) -> Result<Option<String>, Fault> {
        if !self.may_be_watertable(&origin.stream_arn) {
            return Ok(None);
        }
        let request = api::GetRecords { shard_iterator, wants_end: true };
        Ok(self.streams.call(&request).await?.position)
    }

    pub(super) async fn records(&self, origin: &Origin, shard_iterator: &str) -> Result<Page, Failure> {
        let request =
            api::GetRecords { shard_iterator, wants_end: self.may_be_watertable(&origin.stream_arn) };
        let page = self.streams.call(&request).await.map_err(of_stream)?;
        let records = page.records.into_iter().map(record_of).collect::<Result<_, _>>()?;
        Ok(Page { records, next: page.next_shard_iterator, is_at_end: page.is_at_end })
    }
}

fn record_of(
    api::Record { event_name, dynamodb: change, user_identity }: api::Record,
) -> Result<Record, Error> {
    let write = match change.new_image {
        _ if event_name == "REMOVE" => Write::Delete(change.keys),
        Some(item) => Write::Put(Row { key: change.keys, item }),
        None => return Err(Error::Ended("a record has no new image".to_owned())),
    };
    let seconds = change.approximate_creation_date_time.and_then(|time| time.as_f64());
    Ok(Record {
        sequence_number: change.sequence_number,
        created_ms: seconds.map(|seconds| (seconds * 1000.0) as u64),
        is_expiry: user_identity.and_then(|identity| identity.principal_id).as_deref()
            == Some(EXPIRY_PRINCIPAL),
        write,
    })
}
