//! Operations on streams in the DynamoDB protocol.

use watertable_core::{
    catalog::StreamStatus,
    model::{Corrupt, json::Object},
    stream::{label_of, write_identity},
};
use watertable_engine::{
    guard::Guarded,
    node::{Error, ShardView},
    operations::streams::{self, IteratorStart},
};

use super::{
    indexes::key_schema_out,
    items::{Response, respond},
    requests::{DescribeStream, GetRecords, GetShardIterator, ListStreams, ShardFilter},
    shape::{
        Shape, Shaped, given, optional_word,
        violations::{invalid, missing},
    },
};

/// Checks that a limit is at most `max`. Its shape has already checked the minimum. An absent limit is 0.
fn limit<S: Shape<Value = super::json::Integer>>(limit: Option<Shaped<S>>, max: i64) -> Result<u32, Error> {
    match limit.map(|limit| limit.0.0) {
        None => Ok(0),
        Some(limit) if limit <= max => Ok(u32::try_from(limit).unwrap_or(0)),
        Some(limit) => Err(Error::Invalid(format!(
            "1 validation error detected: Value '{limit}' at 'limit' failed to satisfy constraint: Member must have \
             value less than or equal to {max}"
        ))),
    }
}

pub(super) async fn list(caller: &Guarded, request: ListStreams) -> Response {
    let limit = limit(request.limit, 100)?;
    let table = optional_word(&request.table_name).unwrap_or_default();
    let (arns, last) = streams::list(caller, table, limit, optional_word(&request.start)).await?;
    respond(|object| {
        object.objects("Streams", &arns, |object, arn| {
            object.text("StreamArn", &arn.to_string());
            object.text("TableName", arn.table.as_str());
            object.text("StreamLabel", &label_of(arn.stream_ms));
            Ok(())
        })?;
        if let Some(last) = &last {
            object.text("LastEvaluatedStreamArn", last);
        }
        Ok(())
    })
}

fn status_name(status: StreamStatus) -> &'static str {
    match status {
        StreamStatus::Enabling => "ENABLING",
        StreamStatus::Enabled => "ENABLED",
        StreamStatus::Disabling => "DISABLING",
        StreamStatus::Disabled => "DISABLED",
    }
}

fn shard_out(object: &mut Object<'_>, shard: &ShardView) -> Result<(), Corrupt> {
    object.text("ShardId", &shard.id.to_string());
    object.object("SequenceNumberRange", |object| {
        object.text("StartingSequenceNumber", &shard.starting.to_string());
        if let Some(ending) = &shard.ending {
            object.text("EndingSequenceNumber", &ending.to_string());
        }
        Ok(())
    })?;
    if let Some(parent) = &shard.parent {
        object.text("ParentShardId", &parent.to_string());
    }
    Ok(())
}

/// The shard whose children are requested.
fn parent(filter: Option<ShardFilter>) -> Result<Option<String>, Error> {
    let Some(filter) = filter else { return Ok(None) };
    match (filter.kind, filter.shard) {
        (Some(_), Some(shard)) => Ok(Some(shard.0.0)),
        (None, _) => Err(missing("shardFilter.type")),
        (Some(_), None) => Err(missing("shardFilter.shardId")),
    }
}

pub(super) async fn describe(caller: &Guarded, request: DescribeStream) -> Response {
    let limit = limit(request.limit, 100)?;
    let (arn, parent) = (given(request.stream).0.0, parent(request.filter)?);
    let start = request.start.map(|shard| shard.0.0);
    let (view, last) = streams::describe(caller, &arn, limit, start.as_deref(), parent.as_deref()).await?;
    respond(|object| {
        object.object("StreamDescription", |object| {
            object.text("StreamArn", &view.arn.to_string());
            object.text("StreamLabel", &label_of(view.arn.stream_ms));
            object.text("StreamStatus", status_name(view.status));
            object.text("StreamViewType", view.view_type.name());
            object.time("CreationRequestDateTime", view.arn.stream_ms);
            object.text("TableName", view.arn.table.as_str());
            key_schema_out(object, [&view.key_schema.partition], &view.key_schema.sort)?;
            object.objects("Shards", &view.shards, shard_out)?;
            if let Some(last) = &last {
                object.text("LastEvaluatedShardId", &last.to_string());
            }
            Ok(())
        })
    })
}

fn iterator_start<'a>(
    kind: &str,
    number: Option<&'a str>,
    ms: Option<u64>,
) -> Result<IteratorStart<'a>, Error> {
    match (kind, number, ms) {
        ("TRIM_HORIZON", None, None) => Ok(IteratorStart::TrimHorizon),
        ("LATEST", None, None) => Ok(IteratorStart::Latest),
        ("AT_SEQUENCE_NUMBER", Some(number), None) => Ok(IteratorStart::At(number)),
        ("AFTER_SEQUENCE_NUMBER", Some(number), None) => Ok(IteratorStart::After(number)),
        ("AT_TIMESTAMP", None, Some(ms)) => Ok(IteratorStart::Timestamp(ms)),
        ("AT_SEQUENCE_NUMBER" | "AFTER_SEQUENCE_NUMBER", None, _) => Err(invalid(
            "SequenceNumber is required for AT_SEQUENCE_NUMBER and AFTER_SEQUENCE_NUMBER shard iterator types",
        )),
        ("AT_TIMESTAMP", _, None) => {
            Err(invalid("Timestamp is required for the AT_TIMESTAMP shard iterator type"))
        }
        _ => {
            let member = if number.is_some() { "SequenceNumber" } else { "Timestamp" };
            Err(invalid(format!("{member} must not be given for the shard iterator type {kind}")))
        }
    }
}

pub(super) async fn iterator(caller: &Guarded, request: GetShardIterator) -> Response {
    let (arn, shard) = (given(request.stream).0.0, given(request.shard).0.0);
    let (kind, timestamp) = (given(request.kind).0.0, request.timestamp.map(|timestamp| timestamp.0));
    let start = iterator_start(&kind, optional_word(&request.sequence_number), timestamp)?;
    let iterator = streams::iterator(caller, &arn, &shard, start).await?;
    respond(|object| {
        object.text("ShardIterator", &iterator);
        Ok(())
    })
}

pub(super) async fn records(caller: &Guarded, request: GetRecords) -> Response {
    let limit = limit(request.limit, 1000)?;
    let (page, next) = streams::records(caller, &given(request.iterator).0.0, limit).await?;
    let is_at_end = match (request.wants_end.is_some_and(|wants| wants.0), &next) {
        (true, Some(next)) => Some(page.is_confirmed && streams::is_at_end(caller, next).await),
        (wants, None) => wants.then_some(true),
        (false, Some(_)) => None,
    };
    let position = is_at_end.and(next.as_ref()).and_then(|next| streams::position_of(caller, next));
    respond(|object| {
        let (records, view_type) = (&page.records, page.view_type);
        object.objects("Records", records, |object, record| {
            record.write_event(view_type, object)?;
            write_identity(record, ["PrincipalId", "Type"], object)
        })?;
        if let Some(next) = &next {
            object.text("NextShardIterator", next);
        }
        if let Some(is_at_end) = is_at_end {
            object.boolean("WatertableIsAtEnd", is_at_end);
        }
        if let Some(position) = position {
            object.text("WatertablePosition", &position.to_string());
        }
        Ok(())
    })
}
