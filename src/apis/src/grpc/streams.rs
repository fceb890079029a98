//! Streams and their records.

use futures::stream::BoxStream;
use tonic::Request;
use watertable_core::{
    catalog::StreamStatus,
    stream::{EventName, Record},
};
use watertable_engine::{
    guard::Guarded,
    node::Error,
    operations::streams::{self, IteratorStart},
};
use watertable_wire::rpc::{
    item::Item,
    wire::v1::{self, streams_server},
};

use super::{
    error::status,
    items::key_in,
    pushed::pushing,
    search,
    services::{Reply, Services, caller_of, reply},
    subscribe,
    tables::{key_schema_out, view_type_out},
};

/// Converts a record to proto.
pub(super) fn record_out(record: Record) -> v1::Record {
    let event_name = match record.event_name {
        EventName::Insert => v1::EventName::Insert,
        EventName::Modify => v1::EventName::Modify,
        EventName::Remove => v1::EventName::Remove,
    };
    v1::Record {
        event_id: record.event_id_text(),
        event_name: event_name.into(),
        sequence_number: record.sequence_number.to_string(),
        created_ms: record.created_ms,
        committed_ms: record.committed_ms,
        keys: Some(Item::from_encoded(record.keys)),
        new_image: record.new_image.map(Item::from_encoded),
        old_image: record.old_image.map(Item::from_encoded),
        size_bytes: record.size_bytes as u64,
        is_expiry: record.is_expiry,
        writer: record.writer.map(|writer| v1::Writer {
            name: writer.name.clone(),
            traceparent: writer.traceparent.map(|trace| trace.to_string()),
        }),
        transaction: record.transaction.map(|together| v1::TransactionOfRecord {
            id: together.transaction.to_string(),
            changes: together.changes,
        }),
    }
}

fn start_in(request: &v1::GetShardIteratorRequest) -> Result<IteratorStart<'_>, Error> {
    use v1::ShardIteratorType::{AfterSequenceNumber, AtSequenceNumber, AtTimestamp, Latest, TrimHorizon};
    let kind = v1::ShardIteratorType::try_from(request.r#type);
    match (kind, request.sequence_number.as_deref(), request.timestamp_ms) {
        (Ok(TrimHorizon), None, None) => Ok(IteratorStart::TrimHorizon),
        (Ok(Latest), None, None) => Ok(IteratorStart::Latest),
        (Ok(AtSequenceNumber), Some(number), None) => Ok(IteratorStart::At(number)),
        (Ok(AfterSequenceNumber), Some(number), None) => Ok(IteratorStart::After(number)),
        (Ok(AtTimestamp), None, Some(ms)) => Ok(IteratorStart::Timestamp(ms)),
        _ => Err(Error::Invalid(
            "type must be TRIM_HORIZON or LATEST with neither sequence_number nor timestamp_ms, AT_ or \
             AFTER_SEQUENCE_NUMBER with a sequence_number alone, or AT_TIMESTAMP with a timestamp_ms alone"
                .to_owned(),
        )),
    }
}

async fn describe(
    caller: &Guarded,
    request: &v1::DescribeStreamRequest,
) -> Result<v1::DescribeStreamResponse, Error> {
    let start = request.exclusive_start_shard_id.as_deref();
    let (stream, last) = streams::describe(caller, &request.stream_arn, request.limit, start, None).await?;
    let status = match stream.status {
        StreamStatus::Enabling => v1::StreamStatus::Enabling,
        StreamStatus::Enabled => v1::StreamStatus::Enabled,
        StreamStatus::Disabling => v1::StreamStatus::Disabling,
        StreamStatus::Disabled => v1::StreamStatus::Disabled,
    };
    let shards = stream.shards.iter().map(|shard| v1::Shard {
        shard_id: shard.id.to_string(),
        starting_sequence_number: shard.starting.to_string(),
        ending_sequence_number: shard.ending.map(|number| number.to_string()),
        parent_shard_id: shard.parent.map(|parent| parent.to_string()),
    });
    Ok(v1::DescribeStreamResponse {
        stream_arn: stream.arn.to_string(),
        stream_label: watertable_core::stream::label_of(stream.arn.stream_ms),
        status: status.into(),
        view_type: view_type_out(stream.view_type).into(),
        created_ms: stream.arn.stream_ms,
        table_name: stream.arn.table.to_string(),
        key_schema: Some(key_schema_out(&stream.key_schema)),
        shards: shards.collect(),
        last_evaluated_shard_id: last.map(|shard| shard.to_string()),
    })
}

async fn changes(
    caller: &Guarded,
    request: v1::ListItemChangesRequest,
) -> Result<v1::ListItemChangesResponse, Error> {
    let (key, time_ms) = (key_in(request.key)?, request.since_ms..request.before_ms.unwrap_or(u64::MAX));
    let after = request.exclusive_start_sequence_number.as_deref();
    let (records, last) = streams::changes_of_item(caller, &request.stream_arn, &key, time_ms, after).await?;
    Ok(v1::ListItemChangesResponse {
        records: records.into_iter().map(record_out).collect(),
        last_evaluated_sequence_number: last.map(|number| number.to_string()),
    })
}

#[tonic::async_trait]
impl streams_server::Streams for Services {
    type SubscribeStream = BoxStream<'static, subscribe::Pushed>;
    type PlanUndoStream = search::Reports;
    type UndoStream = search::Reports;

    async fn search_records(
        &self,
        request: Request<v1::SearchRecordsRequest>,
    ) -> Reply<v1::SearchRecordsResponse> {
        reply(search::page(&caller_of(&request)?, request.into_inner()).await)
    }

    async fn plan_undo(&self, request: Request<v1::UndoRequest>) -> Reply<search::Reports> {
        reply(search::undo(&caller_of(&request)?, request.into_inner(), false).await)
    }

    async fn undo(&self, request: Request<v1::UndoRequest>) -> Reply<search::Reports> {
        reply(search::undo(&caller_of(&request)?, request.into_inner(), true).await)
    }

    async fn list_item_changes(
        &self,
        request: Request<v1::ListItemChangesRequest>,
    ) -> Reply<v1::ListItemChangesResponse> {
        reply(changes(&caller_of(&request)?, request.into_inner()).await)
    }

    async fn list_streams(&self, request: Request<v1::ListStreamsRequest>) -> Reply<v1::ListStreamsResponse> {
        let caller = caller_of(&request)?;
        let v1::ListStreamsRequest { table_name, limit, exclusive_start_stream_arn } = request.into_inner();
        let listed = streams::list(&caller, &table_name, limit, exclusive_start_stream_arn.as_deref()).await;
        let (arns, last_evaluated_stream_arn) = listed.map_err(|error| status(&error))?;
        let streams = arns.into_iter().map(|arn| v1::StreamSummary {
            stream_arn: arn.to_string(),
            table_name: arn.table.to_string(),
            stream_label: watertable_core::stream::label_of(arn.stream_ms),
        });
        reply(Ok(v1::ListStreamsResponse { streams: streams.collect(), last_evaluated_stream_arn }))
    }

    async fn describe_stream(
        &self,
        request: Request<v1::DescribeStreamRequest>,
    ) -> Reply<v1::DescribeStreamResponse> {
        reply(describe(&caller_of(&request)?, request.get_ref()).await)
    }

    async fn get_shard_iterator(
        &self,
        request: Request<v1::GetShardIteratorRequest>,
    ) -> Reply<v1::GetShardIteratorResponse> {
        let caller = caller_of(&request)?;
        let request = request.into_inner();
        let start = start_in(&request).map_err(|error| status(&error))?;
        let iterator = streams::iterator(&caller, &request.stream_arn, &request.shard_id, start).await;
        reply(iterator.map(|shard_iterator| v1::GetShardIteratorResponse { shard_iterator }))
    }

    async fn get_records(&self, request: Request<v1::GetRecordsRequest>) -> Reply<v1::GetRecordsResponse> {
        let caller = caller_of(&request)?;
        let v1::GetRecordsRequest { shard_iterator, limit } = request.into_inner();
        let page = streams::records(&caller, &shard_iterator, limit).await;
        reply(page.map(|(page, next_shard_iterator)| v1::GetRecordsResponse {
            records: page.records.into_iter().map(record_out).collect(),
            next_shard_iterator,
        }))
    }

    async fn discard_stream(
        &self,
        request: Request<v1::DiscardStreamRequest>,
    ) -> Reply<v1::DiscardStreamResponse> {
        let caller = caller_of(&request)?;
        let discarded = streams::discard(&caller, &request.get_ref().stream_arn).await;
        reply(discarded.map(|()| v1::DiscardStreamResponse {}))
    }

    async fn subscribe(&self, request: Request<v1::SubscribeRequest>) -> Reply<Self::SubscribeStream> {
        let messages = subscribe::subscribe(&caller_of(&request)?, request.into_inner()).await;
        messages.map(pushing).map_err(|error| status(&error))
    }
}
