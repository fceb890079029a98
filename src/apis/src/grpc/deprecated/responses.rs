//! The responses of version 0.1, made from the messages of `watertable.v1`. Each function also gets the request.

use serde_json::{Value, json};
use watertable_wire::rpc::wire::v1::{self, consumer_shard::Phase};

pub(super) fn cluster_status<R>(_: &R, status: v1::GetClusterStatusResponse) -> Value {
    json!({
        "ClusterId": status.cluster_id,
        "NodeId": status.node_id,
        "CatalogLeader": status.catalog_leader,
        "Version": status.version,
        "NowMillis": status.now_ms,
        "Nodes": all(status.nodes, node),
    })
}

fn node(node: v1::NodeStatus) -> Value {
    let counters = node.counters.map(|counters| {
        json!({
            "Writes": counters.writes,
            "WritesRejected": counters.writes_rejected,
            "WritesUnavailable": counters.writes_unavailable,
            "WritesUnknown": counters.writes_unknown,
            "Reads": counters.reads,
            "StreamRecords": counters.stream_records,
            "LogDiskBytes": counters.log_disk_bytes,
            "ItemsDiskBytes": counters.items_disk_bytes,
            "StreamLagEntries": counters.stream_lag_entries,
        })
    });
    without_nulls(json!({
        "NodeId": node.node_id,
        "Address": node.address,
        "Zone": node.zone,
        "Alive": node.alive,
        "Leads": node.leads,
        "Replicas": node.replicas,
        "ClockOffsetMillis": node.clock_offset_ms,
        "Counters": counters,
    }))
}

pub(super) fn partitions(
    request: &v1::DescribePartitionsRequest,
    described: v1::DescribePartitionsResponse,
) -> Value {
    let shard = |shard: v1::PartitionShard| {
        json!({
            "StreamArn": shard.stream_arn,
            "ShardId": shard.shard_id,
            "Open": shard.open,
            "OldestMillis": shard.oldest_ms,
        })
    };
    let partition = |described: v1::PartitionDescription| {
        let partition = described.partition.unwrap_or_default();
        json!({
            "PartitionId": partition.group_id,
            "HashStart": format!("{:016x}", partition.first_hash),
            "HashEnd": format!("{:016x}", partition.last_hash),
            "Leader": (partition.leader != 0).then_some(partition.leader),
            "Term": described.term,
            "Replicas": partition.replicas,
            "Shards": all(described.shards, shard),
        })
    };
    json!({
        "TableName": request.table_name,
        "RetentionMillis": described.retention_ms,
        "Partitions": all(described.partitions, partition),
    })
}

pub(super) fn consumer<R>(_: &R, consumer: v1::Consumer) -> Value {
    json!({ "Consumer": one_consumer(consumer) })
}

pub(super) fn consumers<R>(_: &R, listed: v1::ListConsumersResponse) -> Value {
    json!({ "Consumers": all(listed.consumers, one_consumer) })
}

fn one_consumer(consumer: v1::Consumer) -> Value {
    let member = |member: v1::ConsumerMember| {
        json!({
            "MemberId": member.member_id.to_string(),
            "NodeId": member.node_id,
            "SinceMillis": member.since_millis,
            "Shards": member.shards,
        })
    };
    let shard = |shard: v1::ConsumerShard| {
        let phase = match shard.phase() {
            Phase::Copy => "Copy",
            Phase::Stream | Phase::Unspecified => "Stream",
            Phase::Done => "Done",
        };
        without_nulls(json!({
            "StreamArn": shard.stream_arn,
            "ShardId": shard.shard_id,
            "MemberId": shard.member_id.map(|id| id.to_string()),
            "Phase": phase,
            "SequenceNumber": shard.sequence_number,
            "LagMillis": shard.lag_millis,
        }))
    };
    json!({
        "Name": consumer.name,
        "TableName": consumer.table_name,
        "StartingPosition": consumer.start().as_str_name().trim_start_matches("CONSUMER_START_"),
        "CreatedMillis": consumer.created_millis,
        "Members": all(consumer.members, member),
        "Shards": all(consumer.shards, shard),
        "LagMillis": consumer.lag_millis,
        "AtRisk": consumer.at_risk,
        "Position": consumer.position,
    })
}

pub(super) fn trigger<R>(_: &R, trigger: v1::Trigger) -> Value {
    json!({ "Trigger": one_trigger(trigger) })
}

pub(super) fn triggers<R>(_: &R, listed: v1::ListTriggersResponse) -> Value {
    json!({ "Triggers": all(listed.triggers, one_trigger) })
}

fn one_trigger(trigger: v1::Trigger) -> Value {
    let shard = |shard: v1::TriggerShard| {
        without_nulls(json!({
            "ShardId": shard.shard_id,
            "Node": shard.node_id,
            "SequenceNumber": shard.sequence_number,
            "Attempts": shard.attempts,
            "LagMillis": shard.lag_millis,
            "LastError": shard.last_error,
            "LastErrorMillis": shard.last_error_millis,
            "Done": shard.done,
        }))
    };
    without_nulls(json!({
        "TriggerId": trigger.trigger_id,
        "TableName": trigger.table_name,
        "StreamArn": trigger.stream_arn,
        "Target": trigger.target,
        "State": if trigger.enabled { "Enabled" } else { "Disabled" },
        "Settings": settings(trigger.settings.unwrap_or_default()),
        "CreatedMillis": trigger.created_millis,
        "UpdatedMillis": trigger.updated_millis,
        "LastResult": trigger.last_result,
        "Shards": all(trigger.shards, shard),
    }))
}

fn settings(settings: v1::TriggerSettings) -> Value {
    json!({
        "BatchSize": settings.batch_size,
        "MaximumBatchingWindowMillis": settings.maximum_batching_window_millis,
        "ParallelizationFactor": settings.parallelization_factor,
        "MaximumRetryAttempts": settings.maximum_retry_attempts,
        "MaximumRecordAgeSeconds": settings.maximum_record_age_seconds,
        "BisectBatchOnFunctionError": settings.bisect_batch_on_function_error,
        "ReportBatchItemFailures": settings.report_batch_item_failures,
        "TumblingWindowSeconds": settings.tumbling_window_seconds,
        "Filters": settings.filters.unwrap_or_default().patterns,
        "OnFailure": settings.on_failure,
        "TimeoutMillis": settings.timeout_millis,
    })
}

pub(super) fn tested<R>(_: &R, tested: v1::TestTriggerResponse) -> Value {
    json!({ "Error": tested.error })
}

pub(super) fn failures<R>(_: &R, listed: v1::ListFailuresResponse) -> Value {
    let failure = |failure: v1::Failure| {
        json!({
            "FailureId": failure.failure_id,
            "ShardId": failure.shard_id,
            "SequenceNumber": Some(failure.sequence_number).filter(|number| !number.is_empty()),
            "Condition": failure.condition,
            "Attempts": failure.attempts,
            "Error": failure.error,
            "FailedAt": failure.failed_at,
            "Record": failure.record,
        })
    };
    json!({ "Failures": all(listed.failures, failure), "LastFailureId": listed.last_failure_id })
}

pub(super) fn redriven<R>(_: &R, redriven: v1::RedriveTriggerResponse) -> Value {
    json!({
        "Redriven": redriven.redriven,
        "Failed": redriven.failed,
        "LastFailureId": redriven.last_failure_id,
        "Error": redriven.error,
    })
}

fn all<T>(messages: Vec<T>, convert: impl Fn(T) -> Value) -> Value {
    messages.into_iter().map(convert).collect()
}

/// In these objects 0.1 left out what is absent; in the others it wrote `null`.
fn without_nulls(mut object: Value) -> Value {
    if let Some(members) = object.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    object
}
