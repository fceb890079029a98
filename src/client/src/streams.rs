//! Streams, their shards, and reading a shard page by page.

use watertable_core::model::{KeySchema, TableName};
use watertable_wire::rpc::wire::v1;

use super::{
    Client, Record, SequenceNumber, StreamStatus, StreamViewType, call::Target, error::Error, method::Method,
    table::key_from_wire,
};

/// A stream in a list.
#[derive(Clone, Debug)]
pub struct StreamName {
    /// Its ARN.
    pub arn: String,
    /// Its table.
    pub table: TableName,
    /// When the stream was turned on, ISO 8601; part of the ARN.
    pub label: String,
}

/// A stream with all its shards.
#[derive(Clone, Debug)]
pub struct Stream {
    /// Its ARN.
    pub arn: String,
    /// When the stream was turned on, ISO 8601; part of the ARN.
    pub label: String,
    /// Whether it is on, off, or changing.
    pub status: StreamStatus,
    /// Which images its records contain.
    pub view_type: StreamViewType,
    /// When it was turned on, milliseconds since 1970.
    pub created_ms: u64,
    /// Its table.
    pub table: TableName,
    /// The key schema of its table.
    pub key: KeySchema,
    /// Its shards, ordered by id.
    pub shards: Vec<Shard>,
}

/// A contiguous part of the changes of one partition.
#[derive(Clone, Debug)]
pub struct Shard {
    /// Its id.
    pub id: String,
    /// The lower bound of the sequence numbers of its records.
    pub starting: SequenceNumber,
    /// The upper bound of the sequence numbers of its records, once the shard is closed.
    pub ending: Option<SequenceNumber>,
    /// The shard with the earlier changes of the same partition.
    pub parent: Option<String>,
}

/// Where to start reading.
#[derive(Clone, Debug)]
pub enum Start {
    /// At the oldest record that is still kept.
    TrimHorizon,
    /// Behind the newest record.
    Latest,
    /// At the first record not older than this time, in milliseconds since 1970. Records that are being written at the
    /// moment may come before it.
    AtTimestamp(u64),
    /// At this record. Not for subscriptions.
    At(SequenceNumber),
    /// Behind this record. Not for subscriptions; they use `resume`.
    After(SequenceNumber),
}

impl Start {
    pub(super) fn wire_type(&self) -> v1::ShardIteratorType {
        match self {
            Self::TrimHorizon => v1::ShardIteratorType::TrimHorizon,
            Self::Latest => v1::ShardIteratorType::Latest,
            Self::AtTimestamp(_) => v1::ShardIteratorType::AtTimestamp,
            Self::At(_) => v1::ShardIteratorType::AtSequenceNumber,
            Self::After(_) => v1::ShardIteratorType::AfterSequenceNumber,
        }
    }

    pub(super) fn timestamp_ms(&self) -> Option<u64> {
        if let Self::AtTimestamp(at_ms) = self { Some(*at_ms) } else { None }
    }

    fn sequence_number(&self) -> Option<String> {
        match self {
            Self::At(number) | Self::After(number) => Some(number.to_string()),
            Self::TrimHorizon | Self::Latest | Self::AtTimestamp(_) => None,
        }
    }
}

/// A page of records.
#[derive(Clone, Debug)]
pub struct RecordsPage {
    /// The records. May be empty even if more follow.
    pub records: Vec<Record>,
    /// The iterator of the next page; `None`: the shard is closed and was read to its end.
    pub next: Option<String>,
}

impl Client {
    /// The streams of one table or of all tables, including streams that are off but whose records are still kept.
    pub async fn list_streams(&self, table: Option<&TableName>) -> Result<Vec<StreamName>, Error> {
        let table_name = table.map(ToString::to_string).unwrap_or_default();
        let mut request = v1::ListStreamsRequest { table_name, ..Default::default() };
        let mut names = Vec::new();
        loop {
            let answer: v1::ListStreamsResponse =
                self.call(Method::LIST_STREAMS, Target::Any, &request).await?;
            for stream in answer.streams {
                let table = TableName::parse(&stream.table_name).map_err(Error::malformed)?;
                names.push(StreamName { arn: stream.stream_arn, table, label: stream.stream_label });
            }
            match answer.last_evaluated_stream_arn {
                Some(last) => request.exclusive_start_stream_arn = Some(last),
                None => return Ok(names),
            }
        }
    }

    /// Describes a stream with all its shards.
    pub async fn describe_stream(&self, arn: &str) -> Result<Stream, Error> {
        let mut request = v1::DescribeStreamRequest { stream_arn: arn.to_owned(), ..Default::default() };
        let mut shards = Vec::new();
        loop {
            let mut answer: v1::DescribeStreamResponse =
                self.call(Method::DESCRIBE_STREAM, Target::Any, &request).await?;
            shards.extend(answer.shards.drain(..).map(Shard::from_wire));
            match answer.last_evaluated_shard_id.take() {
                Some(last) => request.exclusive_start_shard_id = Some(last),
                None => return Stream::from_wire(answer, shards),
            }
        }
    }

    /// Discards the records of a stream before their retention has passed. The stream must be off or its table deleted.
    pub async fn discard_stream(&self, arn: &str) -> Result<(), Error> {
        let request = v1::DiscardStreamRequest { stream_arn: arn.to_owned() };
        self.call(Method::DISCARD_STREAM, Target::Any, &request).await
    }

    /// Creates an iterator at a position in a shard.
    pub async fn shard_iterator(&self, arn: &str, shard_id: &str, start: &Start) -> Result<String, Error> {
        let request = v1::GetShardIteratorRequest {
            stream_arn: arn.to_owned(),
            shard_id: shard_id.to_owned(),
            r#type: start.wire_type().into(),
            sequence_number: start.sequence_number(),
            timestamp_ms: start.timestamp_ms(),
        };
        let answer: v1::GetShardIteratorResponse =
            self.call(Method::GET_SHARD_ITERATOR, Target::Any, &request).await?;
        Ok(answer.shard_iterator)
    }

    /// Reads records at an iterator, at most `limit` (0: 1,000).
    pub async fn get_records(&self, shard_iterator: &str, limit: u32) -> Result<RecordsPage, Error> {
        let answer = self.get_records_undecoded(shard_iterator, limit).await?;
        let records = answer.records.into_iter().map(Record::from_wire).collect::<Result<_, _>>()?;
        Ok(RecordsPage { records, next: answer.next_shard_iterator })
    }

    /// Like `get_records`, but leaves the items encoded, for callers that only count them.
    pub async fn get_records_undecoded(
        &self,
        shard_iterator: &str,
        limit: u32,
    ) -> Result<v1::GetRecordsResponse, Error> {
        let request = v1::GetRecordsRequest { shard_iterator: shard_iterator.to_owned(), limit };
        self.call(Method::GET_RECORDS, Target::Any, &request).await
    }
}

impl Stream {
    fn from_wire(stream: v1::DescribeStreamResponse, shards: Vec<Shard>) -> Result<Self, Error> {
        let key = stream.key_schema.clone().ok_or_else(|| Error::malformed("a stream without key schema"))?;
        Ok(Self {
            status: stream.status(),
            view_type: stream.view_type(),
            arn: stream.stream_arn,
            label: stream.stream_label,
            created_ms: stream.created_ms,
            table: TableName::parse(&stream.table_name).map_err(Error::malformed)?,
            key: key_from_wire(key)?,
            shards,
        })
    }
}

impl Shard {
    fn from_wire(shard: v1::Shard) -> Self {
        Self {
            id: shard.shard_id,
            starting: SequenceNumber::new(shard.starting_sequence_number),
            ending: shard.ending_sequence_number.map(SequenceNumber::new),
            parent: shard.parent_shard_id,
        }
    }
}
