//! The requests of version 0.1, and the messages that they become. Unknown members are refused.

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use watertable_engine::node::Error;
use watertable_wire::rpc::wire::v1;

/// A message that replaces a request of 0.1.
pub(super) trait FromFormer: Sized {
    type Former: DeserializeOwned;

    fn from_former(former: Self::Former) -> Result<Self, Error>;
}

pub(super) fn parse<T: FromFormer>(body: &[u8]) -> Result<T, Error> {
    T::from_former(serde_json::from_slice(body).map_err(invalid)?)
}

fn invalid(error: serde_json::Error) -> Error {
    Error::Invalid(format!("the request is wrong: {error}"))
}

macro_rules! conversions {
    ($($message:ident from $request:tt: $former:ty => { $($fields:tt)* })*) => {
        $(impl FromFormer for v1::$message {
            type Former = $former;

            fn from_former($request: $former) -> Result<Self, Error> {
                Ok(Self { $($fields)* })
            }
        })*
    };
}

conversions! {
    GetClusterStatusRequest from _: Nothing => { fresh: false, counters: true, summary: true }
    DescribePartitionsRequest from request: OfTable => { table_name: request.table_name }
    GetConsumerRequest from request: OfConsumer => { table_name: request.table_name, name: request.name }
    DeleteConsumerRequest from request: OfConsumer => { table_name: request.table_name, name: request.name }
    ListConsumersRequest from request: OfAnyTable => {
        table_name: request.table_name.unwrap_or_default(),
        count_records: false,
    }
    ListTriggersRequest from request: OfAnyTable => { table_name: request.table_name.unwrap_or_default() }
    GetTriggerRequest from request: OfTrigger => { trigger_id: request.trigger_id, count_records: false }
    DeleteTriggerRequest from request: OfTrigger => { trigger_id: request.trigger_id }
    TestTriggerRequest from request: OfTrigger => { trigger_id: request.trigger_id }
    CreateTriggerRequest from request: Create => {
        table_name: request.table_name,
        target: request.target,
        starting_position: starting_position(request.starting_position.as_deref().unwrap_or("LATEST"))?,
        starting_timestamp_millis: request.starting_timestamp_millis,
        settings: Some(settings(request.settings)?),
        enabled: request.enabled,
        name: String::new(),
    }
    UpdateTriggerRequest from request: Update => {
        trigger_id: request.trigger_id,
        target: request.target,
        settings: Some(settings(request.settings)?),
        enabled: request.enabled,
    }
    RewindTriggerRequest from request: Rewind => {
        trigger_id: request.trigger_id,
        starting_position: starting_position(&request.starting_position)?,
        starting_timestamp_millis: request.starting_timestamp_millis,
    }
    ListFailuresRequest from request: OfFailures => {
        trigger_id: request.trigger_id,
        limit: request.limit.unwrap_or(0),
        exclusive_start_failure_id: request.exclusive_start_failure_id,
    }
    RedriveTriggerRequest from request: OfFailures => {
        failure_ids: Vec::new(),
        trigger_id: request.trigger_id,
        limit: request.limit.unwrap_or(0),
        exclusive_start_failure_id: request.exclusive_start_failure_id,
    }
}

fn starting_position(name: &str) -> Result<i32, Error> {
    match name {
        "TRIM_HORIZON" => Ok(v1::StartingPosition::TrimHorizon.into()),
        "LATEST" => Ok(v1::StartingPosition::Latest.into()),
        "AT_TIMESTAMP" => Ok(v1::StartingPosition::AtTimestamp.into()),
        other => Err(Error::Invalid(format!(
            "StartingPosition must be TRIM_HORIZON, LATEST or AT_TIMESTAMP, not {other}"
        ))),
    }
}

/// The settings of a trigger: all members of its request that are nothing else.
fn settings(members: Map<String, Value>) -> Result<v1::TriggerSettings, Error> {
    let settings: Settings = serde_json::from_value(Value::Object(members)).map_err(invalid)?;
    Ok(v1::TriggerSettings {
        batch_size: settings.batch_size,
        maximum_batching_window_millis: settings.maximum_batching_window_millis,
        parallelization_factor: settings.parallelization_factor,
        maximum_retry_attempts: settings.maximum_retry_attempts,
        maximum_record_age_seconds: settings.maximum_record_age_seconds,
        bisect_batch_on_function_error: settings.bisect_batch_on_function_error,
        report_batch_item_failures: settings.report_batch_item_failures,
        tumbling_window_seconds: settings.tumbling_window_seconds,
        filters: settings.filters.map(|patterns| v1::trigger_settings::Filters { patterns }),
        on_failure: settings.on_failure,
        timeout_millis: settings.timeout_millis,
        secret: settings.secret,
        ..Default::default()
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Nothing {}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub(super) struct OfTable {
    table_name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub(super) struct OfAnyTable {
    table_name: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub(super) struct OfTrigger {
    trigger_id: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub(super) struct OfConsumer {
    table_name: String,
    name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub(super) struct OfFailures {
    trigger_id: String,
    limit: Option<u32>,
    exclusive_start_failure_id: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub(super) struct Rewind {
    trigger_id: String,
    starting_position: String,
    starting_timestamp_millis: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Create {
    table_name: String,
    target: String,
    starting_position: Option<String>,
    starting_timestamp_millis: Option<u64>,
    enabled: Option<bool>,
    #[serde(flatten)]
    settings: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Update {
    trigger_id: String,
    target: Option<String>,
    enabled: Option<bool>,
    #[serde(flatten)]
    settings: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct Settings {
    batch_size: Option<u32>,
    maximum_batching_window_millis: Option<u64>,
    parallelization_factor: Option<u32>,
    maximum_retry_attempts: Option<i32>,
    maximum_record_age_seconds: Option<i32>,
    bisect_batch_on_function_error: Option<bool>,
    report_batch_item_failures: Option<bool>,
    tumbling_window_seconds: Option<u32>,
    filters: Option<Vec<String>>,
    on_failure: Option<String>,
    timeout_millis: Option<u64>,
    secret: Option<String>,
}
