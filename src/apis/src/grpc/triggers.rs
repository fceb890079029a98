//! `watertable.v1.Triggers`: converts between proto and the triggers of the catalog.

use watertable_core::{
    catalog::StartingPosition,
    delivery::{
        Concurrency, Destination, OUTAGE_MS_DEFAULT, RecordFormat, Secret, Settings, parse_headers,
        shown_address,
    },
};
use watertable_engine::{
    feeds::{FailedRecord, TriggerDefinition},
    guard::Guarded,
    node::Error,
    operations::{
        tables,
        triggers::{self, TriggerDescription, TriggerShardDescription},
    },
    telemetry::FunctionCall,
};
use watertable_wire::rpc::wire::v1::{self, triggers_server};

use super::services::unary_service;

/// The `on_failure` of a trigger that is told to drop what it discards.
const NO_DESTINATION: &str = "none";

/// Applies the requested settings to existing ones. What is absent stays the same.
fn settings_in(requested: Option<v1::TriggerSettings>, mut settings: Settings) -> Result<Settings, Error> {
    fn set<T>(to: &mut T, requested: Option<T>) {
        if let Some(requested) = requested {
            *to = requested;
        }
    }
    let requested = requested.unwrap_or_default();
    set(&mut settings.batch_size, requested.batch_size);
    set(&mut settings.batching_window_ms, requested.maximum_batching_window_millis);
    set(&mut settings.parallel, requested.parallelization_factor);
    set(&mut settings.concurrency, requested.maximum_concurrency.map(concurrency_in).transpose()?);
    let retries =
        requested.maximum_retry_attempts.map(|requested| limit_in("MaximumRetryAttempts", requested));
    set(&mut settings.retries_max, retries.transpose()?);
    let age =
        requested.maximum_record_age_seconds.map(|requested| limit_in("MaximumRecordAgeSeconds", requested));
    let in_ms = |age: Option<u32>| age.map(|seconds| u64::from(seconds) * 1000);
    set(&mut settings.record_age_ms_max, age.transpose()?.map(in_ms));
    set(&mut settings.bisect, requested.bisect_batch_on_function_error);
    set(&mut settings.report_failures, requested.report_batch_item_failures);
    set(
        &mut settings.tumbling_ms,
        requested.tumbling_window_seconds.map(|seconds| u64::from(seconds) * 1000),
    );
    set(&mut settings.filters, requested.filters.map(|filters| filters.patterns));
    if let Some(text) = requested.on_failure {
        settings.drops = text == NO_DESTINATION;
        settings.on_failure =
            if text.is_empty() || settings.drops { None } else { Some(Destination::parse(&text)?) };
    }
    set(&mut settings.timeout_ms, requested.timeout_millis);
    if let Some(secret) = requested.secret {
        settings.secret = Some(secret).filter(|secret| !secret.is_empty()).map(Secret);
    }
    set(&mut settings.headers, requested.headers.map(|headers| parse_headers(&headers.lines)).transpose()?);
    let format = |is_plain| if is_plain { RecordFormat::Plain } else { RecordFormat::Lambda };
    set(&mut settings.format, requested.plain_records.map(format));
    if let Some(outage_ms) = requested.outage_millis {
        // A client that sends back what it was shown must not need a newer format for that.
        settings.outage_ms = Some(outage_ms).filter(|outage_ms| *outage_ms != OUTAGE_MS_DEFAULT);
    }
    if let Some(pem) = requested.client_certificate {
        settings.client_certificate = Some(pem).filter(|pem| !pem.is_empty()).map(Secret);
    }
    settings.check()?;
    Ok(settings)
}

/// Parses a limit; -1 means none.
fn limit_in(name: &str, requested: i32) -> Result<Option<u32>, Error> {
    let below = |_| Error::Invalid(format!("{name} must not be below -1, but is {requested}"));
    (requested != -1).then(|| u32::try_from(requested).map_err(below)).transpose()
}

fn concurrency_in(requested: i32) -> Result<Concurrency, Error> {
    Ok(match limit_in("MaximumConcurrency", requested)? {
        None => Concurrency::Unlimited,
        Some(0) => Concurrency::ByTarget,
        Some(calls) => Concurrency::AtMost(calls),
    })
}

fn settings_out(settings: &Settings, target: &str, destination: Option<Destination>) -> v1::TriggerSettings {
    let nowhere = if settings.drops { NO_DESTINATION } else { "" };
    let limit = |limit: Option<u64>| limit.map_or(-1, |limit| i32::try_from(limit).unwrap_or(i32::MAX));
    v1::TriggerSettings {
        batch_size: Some(settings.batch_size),
        maximum_batching_window_millis: Some(settings.batching_window_ms),
        parallelization_factor: Some(settings.parallel),
        maximum_retry_attempts: Some(limit(settings.retries_max.map(u64::from))),
        maximum_record_age_seconds: Some(limit(settings.record_age_ms_max.map(|ms| ms / 1000))),
        bisect_batch_on_function_error: Some(settings.bisect),
        report_batch_item_failures: Some(settings.report_failures),
        tumbling_window_seconds: u32::try_from(settings.tumbling_ms / 1000).ok(),
        filters: Some(v1::trigger_settings::Filters { patterns: settings.filters.clone() }),
        on_failure: Some(
            destination.map_or_else(|| nowhere.to_owned(), |destination| destination.to_string()),
        ),
        timeout_millis: Some(settings.timeout_ms),
        outage_millis: Some(settings.outage_ms.unwrap_or(OUTAGE_MS_DEFAULT)),
        client_certificate: None,
        secret: None,
        headers: None,
        plain_records: Some(settings.format == RecordFormat::Plain),
        maximum_concurrency: Some(limit(settings.calls_max(target).map(u64::from))),
    }
}

fn shard_out(shard: TriggerShardDescription) -> v1::TriggerShard {
    let (last_error, last_error_millis) =
        shard.trouble.as_ref().map(|trouble| (trouble.error.clone(), trouble.at_ms)).unzip();
    v1::TriggerShard {
        shard_id: shard.id.to_string(),
        node_id: shard.node.map(|node| node.0),
        sequence_number: shard.number.map(|number| number.to_string()),
        attempts: shard.trouble.map_or(0, |trouble| trouble.attempts),
        lag_millis: shard.lag.age_ms,
        lag_records: shard.lag_records.map(|(count, _)| count),
        lag_records_estimated: shard.lag_records.is_some_and(|(_, is_estimate)| is_estimate),
        gap: shard.lag.has_gap,
        last_error,
        last_error_millis,
        done: shard.is_done,
        copying: shard.is_copying,
        copied_items: shard.copied_items,
    }
}

fn trigger_out(described: TriggerDescription) -> v1::Trigger {
    let trigger = described.trigger;
    v1::Trigger {
        trigger_id: trigger.id.to_string(),
        name: trigger.name().unwrap_or_default().to_owned(),
        table_name: described.table_name,
        table_deleted: described.is_table_deleted,
        stream_arn: described.only.map(|arn| arn.to_string()),
        enabled: trigger.enabled,
        settings: Some(settings_out(&trigger.settings, &trigger.target, described.destination)),
        has_client_certificate: trigger.settings.client_certificate.is_some(),
        header_names: trigger.settings.headers.into_keys().collect(),
        target: shown_address(&trigger.target),
        created_millis: trigger.created_ms,
        updated_millis: trigger.updated_ms,
        last_result: described.last_result,
        has_failures: described.has_failures,
        lost_millis: trigger.lost_ms,
        dropped_records: trigger.dropped.as_ref().map_or(0, |dropped| dropped.records),
        recovered_millis: trigger.recovered_ms,
        dropped_millis: trigger.dropped.map(|dropped| dropped.at_ms),
        backlog_millis: described.backlog_ms,
        shards: described.shards.into_iter().map(shard_out).collect(),
    }
}

fn call_out(call: FunctionCall) -> v1::TriggerCall {
    let FunctionCall { at_ms, took_us, records, payload, status, answer, error } = call;
    v1::TriggerCall {
        at_millis: at_ms,
        took_micros: took_us,
        records,
        payload,
        status: status.map(u32::from),
        answer,
        error,
    }
}

fn failure_out(failed: FailedRecord) -> v1::Failure {
    v1::Failure {
        failure_id: failed.failure_id,
        shard_id: failed.shard_id,
        sequence_number: failed.number.map(|number| number.to_string()).unwrap_or_default(),
        condition: failed.condition,
        attempts: failed.attempts,
        error: failed.error,
        failed_at: failed.failed_at,
        record: failed.record,
    }
}

/// Parses a starting position; the default is LATEST.
fn start_in(position: i32, timestamp_ms: Option<u64>) -> Result<StartingPosition, Error> {
    use v1::StartingPosition::{AtTimestamp, Latest, Snapshot, TrimHorizon, Unspecified};
    let invalid = |message: String| Err(Error::Invalid(message));
    match (v1::StartingPosition::try_from(position), timestamp_ms) {
        (Ok(Unspecified | Latest), None) => Ok(StartingPosition::Latest),
        (Ok(TrimHorizon), None) => Ok(StartingPosition::TrimHorizon),
        (Ok(Snapshot), None) => Ok(StartingPosition::Snapshot),
        (Ok(AtTimestamp), Some(ms)) => Ok(StartingPosition::Timestamp(ms)),
        (Ok(AtTimestamp), None) => {
            invalid("StartingPosition AT_TIMESTAMP needs a StartingTimestampMillis".to_owned())
        }
        (Ok(Unspecified | Latest | TrimHorizon | Snapshot), Some(_)) => invalid(
            "StartingTimestampMillis must be given with the StartingPosition AT_TIMESTAMP only".to_owned(),
        ),
        (Err(_), _) => invalid(format!("starting_position has no value {position}")),
    }
}

async fn create(caller: &Guarded, request: v1::CreateTriggerRequest) -> Result<v1::Trigger, Error> {
    let new = TriggerDefinition {
        table: tables::parse_name(&request.table_name)?,
        only: None,
        target: request.target,
        function: None,
        settings: settings_in(request.settings, Settings::default())?,
        enabled: request.enabled.unwrap_or(true),
        start: start_in(request.starting_position, request.starting_timestamp_millis)?,
        tags: triggers::tags_of_name(request.name)?,
    };
    triggers::create(caller, new).await.map(trigger_out)
}

async fn rewind(caller: &Guarded, request: v1::RewindTriggerRequest) -> Result<v1::Trigger, Error> {
    let start = start_in(request.starting_position, request.starting_timestamp_millis)?;
    triggers::rewind(caller, &request.trigger_id, start).await.map(trigger_out)
}

async fn get(caller: &Guarded, request: v1::GetTriggerRequest) -> Result<v1::Trigger, Error> {
    let mut described = triggers::get(caller, &request.trigger_id).await?;
    if request.count_records {
        triggers::count_records(caller, &mut described).await;
    }
    Ok(trigger_out(described))
}

async fn list(caller: &Guarded, request: v1::ListTriggersRequest) -> Result<v1::ListTriggersResponse, Error> {
    let listed = triggers::list(caller, &request.table_name).await?;
    Ok(v1::ListTriggersResponse { triggers: listed.into_iter().map(trigger_out).collect() })
}

async fn update(caller: &Guarded, request: v1::UpdateTriggerRequest) -> Result<v1::Trigger, Error> {
    let v1::UpdateTriggerRequest { trigger_id, target, settings, enabled } = request;
    let credentials = triggers::GivenCredentials {
        headers: settings.as_ref().is_some_and(|settings| settings.headers.is_some()),
        client_certificate: settings.as_ref().is_some_and(|settings| settings.client_certificate.is_some()),
    };
    let settings = |present| settings_in(settings, present);
    triggers::update(caller, &trigger_id, target, enabled, credentials, settings).await.map(trigger_out)
}

async fn delete(
    caller: &Guarded,
    request: v1::DeleteTriggerRequest,
) -> Result<v1::DeleteTriggerResponse, Error> {
    triggers::delete(caller, &request.trigger_id).await.map(|()| v1::DeleteTriggerResponse {})
}

async fn failures(
    caller: &Guarded,
    request: v1::ListFailuresRequest,
) -> Result<v1::ListFailuresResponse, Error> {
    let after = request.exclusive_start_failure_id.as_deref();
    let (failed, more) = triggers::failures(caller, &request.trigger_id, request.limit, after).await?;
    let last_failure_id = failed.last().filter(|_| more).map(|last| last.failure_id.clone());
    Ok(v1::ListFailuresResponse { failures: failed.into_iter().map(failure_out).collect(), last_failure_id })
}

async fn redrive(
    caller: &Guarded,
    request: v1::RedriveTriggerRequest,
) -> Result<v1::RedriveTriggerResponse, Error> {
    let v1::RedriveTriggerRequest { trigger_id, limit, exclusive_start_failure_id: after, failure_ids } =
        request;
    let redriven = triggers::redrive(caller, &trigger_id, failure_ids, limit, after).await?;
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    Ok(v1::RedriveTriggerResponse {
        redriven: count(redriven.delivered),
        failed: count(redriven.failed),
        last_failure_id: redriven.last,
        error: redriven.error,
    })
}

async fn dismiss_failures(
    caller: &Guarded,
    request: v1::DismissFailuresRequest,
) -> Result<v1::DismissFailuresResponse, Error> {
    triggers::dismiss_failures(caller, &request.trigger_id, request.failure_ids).await?;
    Ok(v1::DismissFailuresResponse {})
}

async fn dismiss_loss(
    caller: &Guarded,
    request: v1::DismissTriggerLossRequest,
) -> Result<v1::Trigger, Error> {
    triggers::dismiss_loss(caller, &request.trigger_id).await.map(trigger_out)
}

async fn calls(
    caller: &Guarded,
    request: v1::ListTriggerCallsRequest,
) -> Result<v1::ListTriggerCallsResponse, Error> {
    let calls = triggers::calls(caller, &request.trigger_id).await?;
    Ok(v1::ListTriggerCallsResponse { calls: calls.into_iter().map(call_out).collect() })
}

async fn test(caller: &Guarded, request: v1::TestTriggerRequest) -> Result<v1::TestTriggerResponse, Error> {
    Ok(v1::TestTriggerResponse { error: triggers::test(caller, &request.trigger_id).await? })
}

unary_service! {
    triggers_server::Triggers:
    create_trigger(CreateTriggerRequest) -> Trigger = create;
    rewind_trigger(RewindTriggerRequest) -> Trigger = rewind;
    get_trigger(GetTriggerRequest) -> Trigger = get;
    list_triggers(ListTriggersRequest) -> ListTriggersResponse = list;
    update_trigger(UpdateTriggerRequest) -> Trigger = update;
    delete_trigger(DeleteTriggerRequest) -> DeleteTriggerResponse = delete;
    list_failures(ListFailuresRequest) -> ListFailuresResponse = failures;
    redrive_trigger(RedriveTriggerRequest) -> RedriveTriggerResponse = redrive;
    dismiss_failures(DismissFailuresRequest) -> DismissFailuresResponse = dismiss_failures;
    dismiss_trigger_loss(DismissTriggerLossRequest) -> Trigger = dismiss_loss;
    list_trigger_calls(ListTriggerCallsRequest) -> ListTriggerCallsResponse = calls;
    test_trigger(TestTriggerRequest) -> TestTriggerResponse = test;
}
