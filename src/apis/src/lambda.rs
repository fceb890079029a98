//! AWS Lambda's API for event source mappings, so that AWS's SDKs, command line and tools can create triggers.
//!
//! `/2015-03-31/event-source-mappings`, and `/2017-03-31/tags` for their tags: REST with JSON, signed for the service
//! `lambda`. A mapping is a trigger that is
//! bound to one stream. A function is given by its address, or by a name as in Lambda. A name is looked up below the
//! endpoint given to the node (`--function-endpoint`).
//!
//! Sources: AWS Lambda API Reference, "CreateEventSourceMapping" and related operations; recorded responses of AWS.
//! Parameters that do not apply to DynamoDB streams are rejected.

use std::collections::BTreeMap;

use axum::{
    Router,
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, Method, Response, StatusCode, header, request::Parts},
    routing::any,
};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use watertable_core::{
    access::signature::{decode_path, query_parameter, query_parameters},
    catalog::{StartingPosition, Trigger},
    delivery::{Concurrency, Destination, InertSettings, Secret, Settings, TIMEOUT_MS_MAX, shown_address},
    stream::StreamArn,
};
use watertable_engine::{
    feeds::TriggerDefinition,
    guard::{Guard, Guarded},
    node::Error,
    operations::{
        mappings::{self, Mapping},
        triggers::{self, find},
    },
};

use crate::aws::{
    compression::decompress,
    error::Fault,
    request::{self, has_json, remote, verify},
};

const PATH: &str = "/2015-03-31/event-source-mappings";
const TAGS_PATH: &str = "/2017-03-31/tags/";
const ARN: &str = "arn:aws:lambda:us-east-1:000000000000";
const SERVICE: &str = "lambda";
/// Largest request, which is parsed as a tree of many times its size. Ten of the longest filters fit.
const REQUEST_BYTES_MAX: usize = 256 * 1024;
/// Maximum mappings in a page. Source: AWS Lambda API Reference, "ListEventSourceMappings".
const LIST_MAX: usize = 100;
/// Most bytes of the parameters that are only shown again. Our limit: they are in the catalog.
const ECHOED_BYTES_MAX: usize = 4096;
/// Longest `FunctionName` that is no address, bytes. Our limit: more than Lambda allows.
const NAME_BYTES_MAX: usize = 512;

/// Adds the endpoint to the routes of the port.
pub(crate) fn routes(router: Router, guard: Guard) -> Router {
    let handler = any(respond);
    let mappings = Router::new()
        .route(PATH, handler.clone())
        .route(&format!("{PATH}/"), handler.clone())
        .route(&format!("{PATH}/{{id}}"), handler.clone())
        .route(&format!("{TAGS_PATH}{{arn}}"), handler)
        .with_state(guard);
    router.merge(mappings)
}

/// Why a request is rejected: the name of the exception, its status and message.
struct Exception(&'static str, u16, String);

impl From<Error> for Exception {
    fn from(error: Error) -> Self {
        let message = error.to_string();
        match error {
            Error::Invalid(_) | Error::Archive(..) => Self::invalid(message),
            Error::Denied(_) => Self("AccessDeniedException", 403, message),
            Error::NotFound(_) | Error::NoPolicy => Self("ResourceNotFoundException", 404, message),
            Error::LimitExceeded(_)
            | Error::Conflict
            | Error::Duplicate
            | Error::CollectionFull
            | Error::Cancelled(_)
            | Error::InProgress
            | Error::TokenUsed
            | Error::InUse(_) => Self("ResourceConflictException", 409, message),
            Error::Overloaded => Self("TooManyRequestsException", 429, message),
            Error::ConditionFailed { .. } | Error::Trimmed | Error::LostPosition | Error::IteratorExpired => {
                Self::invalid(message)
            }
            Error::Unavailable(_)
            | Error::DiskFull
            | Error::Moved
            | Error::Damaged
            | Error::MissingRecords(_)
            | Error::Unknown
            | Error::Internal
            | Error::OnlyReplicaDamaged => Self("ServiceException", 500, message),
        }
    }
}

impl Exception {
    fn invalid(message: impl Into<String>) -> Self {
        Self("InvalidParameterValueException", 400, message.into())
    }
}

async fn respond(State(guard): State<Guard>, request: Request) -> Response<Body> {
    let (status, body, exception) = match handle(&guard, request).await {
        Ok((status, body)) => (status, body, None),
        Err(Exception(name, status, message)) => {
            let body = json!({ "Type": if status < 500 { "User" } else { "Service" }, "Message": message, "message": message });
            (status, body, Some(name))
        }
    };
    let body = if body.is_null() { Body::empty() } else { Body::from(body.to_string()) };
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(status).expect("these are statuses of HTTP");
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if let Some(name) = exception {
        headers.insert("x-amzn-errortype", HeaderValue::from_static(name));
    }
    response
}

async fn handle(guard: &Guard, request: Request) -> Result<(u16, Value), Exception> {
    // Browsers let any page post plain text, but send a preflight request before they post JSON.
    if matches!(*request.method(), Method::POST | Method::PUT) && !has_json(request.headers()) {
        let message = "the body must be application/json".to_owned();
        return Err(Exception("UnsupportedMediaTypeException", 415, message));
    }
    let (caller, parts, body) = admit(guard, request).await.map_err(|fault| {
        let exception = fault.exception();
        let status = if exception.name == "AccessDeniedException" { 403 } else { exception.status };
        Exception(exception.name, status, exception.message.unwrap_or_default())
    })?;
    let result = execute(&caller, &parts, &body).await;
    let (Ok((status, _)) | Err(Exception(_, status, _))) = &result;
    caller.record_status(*status);
    result
}

/// Reads a request and authenticates its client.
async fn admit(guard: &Guard, request: Request) -> Result<(Guarded, Parts, Bytes), Fault> {
    let (parts, body) = request.into_parts();
    let received = request::read(guard.node(), SERVICE, Ok(()), &parts, body)
        .await
        .map_err(|rejection| rejection.fault)?;
    let owned = guard.clone();
    let admit = async move {
        let principal = verify(owned.node(), SERVICE, &parts, &received)?;
        let caller = owned.admit(principal, remote(&parts), operation(&parts.method, parts.uri.path()))?;
        let body = decompress(&parts, received)?;
        if body.len() > REQUEST_BYTES_MAX {
            return Err(Fault::Plain(format!("the request is longer than {REQUEST_BYTES_MAX} bytes")));
        }
        Ok((caller, parts, body))
    };
    guard.node().offload(admit).await?
}

/// Whether a path belongs to this API.
pub(crate) fn is_its_path(path: &str) -> bool {
    path.starts_with(PATH) || path.starts_with(TAGS_PATH)
}

/// The guard's name for the operation of a request; empty if there is no such operation.
fn operation(method: &Method, path: &str) -> &'static str {
    match (method.as_str(), path.strip_prefix(PATH).map(|id| id.trim_matches('/'))) {
        ("POST", Some("")) => "CreateTrigger",
        ("GET", Some("")) => "ListTriggers",
        ("GET", Some(_)) => "GetTrigger",
        ("PUT", Some(_)) => "UpdateTrigger",
        ("DELETE", Some(_)) => "DeleteTrigger",
        ("GET", None) => "ListTriggerTags",
        ("POST", None) => "TagTrigger",
        ("DELETE", None) => "UntagTrigger",
        _ => "",
    }
}

async fn execute(caller: &Guarded, parts: &Parts, body: &[u8]) -> Result<(u16, Value), Exception> {
    let (method, path, query) =
        (parts.method.clone(), parts.uri.path(), parts.uri.query().unwrap_or_default());
    if let Some(arn) = path.strip_prefix(TAGS_PATH) {
        return tags(caller, method, &decode_path(arn), query, body).await;
    }
    let id = path.strip_prefix(PATH).unwrap_or_default().trim_matches('/');
    match (method, id) {
        (Method::POST, "") => create(caller, read(body)?).await.map(|mapping| (202, mapping)),
        (Method::GET, "") => list(caller, query).await.map(|listed| (200, listed)),
        (Method::GET, id) => Ok((200, mapping_out(mappings::get(caller, id).await?, None))),
        (Method::PUT, id) => update(caller, id, read(body)?).await.map(|mapping| (202, mapping)),
        (Method::DELETE, id) => Ok((202, mapping_out(mappings::delete(caller, id).await?, Some("Deleting")))),
        _ => Err(Exception("ResourceNotFoundException", 404, "there is no such operation".to_owned())),
    }
}

/// Lists, sets or removes the tags of the mapping with this ARN.
async fn tags(
    caller: &Guarded,
    method: Method,
    arn: &str,
    query: &str,
    body: &[u8],
) -> Result<(u16, Value), Exception> {
    let id = arn.split_once(":event-source-mapping:").map(|(_, id)| id);
    let trigger =
        find(caller, id.ok_or_else(|| Exception::invalid(format!("Unknown resource: {arn}")))?).await?;
    let tags = match method {
        Method::GET => return Ok((200, json!({ "Tags": trigger.tags }))),
        Method::POST => {
            let Tagged { tags } = read(body)?;
            tags.into_iter().map(|(key, value)| (key, Some(value))).collect()
        }
        Method::DELETE => query_parameters(query, "tagKeys").into_iter().map(|key| (key, None)).collect(),
        _ => {
            return Err(Exception("ResourceNotFoundException", 404, "there is no such operation".to_owned()));
        }
    };
    mappings::tag(caller, &trigger, tags).await?;
    Ok((204, Value::Null))
}

/// The request of TagResource.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tagged {
    tags: BTreeMap<String, String>,
}

fn read<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Exception> {
    serde_json::from_slice(body).map_err(|error| {
        Exception(
            "InvalidRequestContentException",
            400,
            format!("Could not parse request body into json: {error}"),
        )
    })
}

/// The parameters of a mapping that are used; `unread` holds all others.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default, expecting = "struct Ask")] // clients see this text in errors
struct MappingRequest {
    event_source_arn: Option<String>,
    function_name: Option<String>,
    enabled: Option<bool>,
    batch_size: Option<i64>,
    maximum_batching_window_in_seconds: Option<i64>,
    parallelization_factor: Option<i64>,
    starting_position: Option<String>,
    destination_config: Option<DestinationConfig>,
    maximum_record_age_in_seconds: Option<i64>,
    bisect_batch_on_function_error: Option<bool>,
    maximum_retry_attempts: Option<i64>,
    tumbling_window_in_seconds: Option<i64>,
    function_response_types: Option<Vec<String>>,
    filter_criteria: Option<FilterCriteria>,
    tags: Option<BTreeMap<String, String>>,
    metrics_config: Option<MetricsConfig>,
    logging_config: Option<LoggingConfig>,
    #[serde(rename = "KMSKeyArn")]
    kms_key_arn: Option<String>,
    /// Our own, for an update: a later stream of the table, which the mapping reads after the rest of its present one.
    #[serde(rename = "WatertableNextStreamArn")]
    next_stream_arn: Option<String>,
    /// Our own, for an update: whether the mapping goes back to the oldest record.
    #[serde(rename = "WatertableRewind")]
    rewinds: bool,
    /// Our own: how long a call may take. In Lambda, the function has this limit, and the next one.
    #[serde(rename = "WatertableTimeoutInSeconds")]
    timeout_in_seconds: Option<i64>,
    /// Our own: the most calls of the function at once. 0: as the address suggests.
    #[serde(rename = "WatertableConcurrency")]
    concurrency: Option<i64>,
    /// Our own: whether the mapping stands for a pipe.
    #[serde(rename = "WatertablePipe")]
    is_pipe: Option<bool>,
    /// Our own: what calls are signed with.
    #[serde(rename = "WatertableSecret")]
    secret: Option<Secret>,
    #[serde(flatten)]
    unread: Map<String, Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct MetricsConfig {
    metrics: Option<Vec<String>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct LoggingConfig {
    system_log_level: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DestinationConfig {
    on_success: Option<DestinationOf>,
    on_failure: Option<DestinationOf>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DestinationOf {
    destination: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct FilterCriteria {
    filters: Option<Vec<FilterOf>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct FilterOf {
    pattern: Option<String>,
}

impl MappingRequest {
    /// Applies the parameters that have no effect. An empty one removes what was there.
    fn echoed(&self, mut echoed: InertSettings) -> Result<InertSettings, Exception> {
        if let Some(config) = &self.metrics_config {
            echoed.metrics = config.metrics.clone().unwrap_or_default();
        }
        if let Some(config) = &self.logging_config {
            echoed.log_level.clone_from(&config.system_log_level);
        }
        if let Some(arn) = &self.kms_key_arn {
            echoed.kms_key_arn = Some(arn.clone()).filter(|arn| !arn.is_empty());
        }
        let texts = echoed.metrics.iter().chain(&echoed.log_level).chain(&echoed.kms_key_arn);
        if texts.map(|text| text.len() + 1).sum::<usize>() > ECHOED_BYTES_MAX {
            return Err(Exception::invalid(format!(
                "MetricsConfig, LoggingConfig and KMSKeyArn must have at most {ECHOED_BYTES_MAX} bytes together"
            )));
        }
        Ok(echoed)
    }

    fn settings(&self, mut settings: Settings) -> Result<Settings, Exception> {
        if let Some(name) = self.unread.keys().next() {
            return Err(Exception::invalid(format!("Unsupported parameter for a DynamoDB stream: {name}")));
        }
        let natural = |name: &str, value: i64, min: i64, max: i64| match (min..=max).contains(&value) {
            true => Ok(value.unsigned_abs()),
            false => Err(constraint(name, value, min, max)),
        };
        let small = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
        if let Some(size) = self.batch_size {
            settings.batch_size = small(natural("batchSize", size, 1, 10_000)?);
        }
        if let Some(seconds) = self.maximum_batching_window_in_seconds {
            settings.batching_window_ms = natural("maximumBatchingWindowInSeconds", seconds, 0, 300)? * 1000;
        }
        if let Some(factor) = self.parallelization_factor {
            settings.parallel = small(natural("parallelizationFactor", factor, 1, 10)?);
        }
        if let Some(attempts) = self.maximum_retry_attempts {
            let attempts_max = natural("maximumRetryAttempts", attempts, -1, 10_000)?;
            settings.retries_max = (attempts >= 0).then_some(small(attempts_max));
        }
        if let Some(seconds) = self.maximum_record_age_in_seconds {
            let age = natural("maximumRecordAgeInSeconds", seconds, -1, 604_800)?;
            if (0..60).contains(&seconds) {
                return Err(Exception::invalid("MaximumRecordAgeInSeconds must be -1 or from 60 to 604800"));
            }
            settings.record_age_ms_max = (seconds >= 0).then_some(age * 1000);
        }
        if let Some(seconds) = self.tumbling_window_in_seconds {
            settings.tumbling_ms = natural("tumblingWindowInSeconds", seconds, 0, 900)? * 1000;
        }
        if let Some(seconds) = self.timeout_in_seconds {
            settings.timeout_ms = natural("watertableTimeoutInSeconds", seconds, 1, 900)? * 1000;
        }
        if let Some(calls) = self.concurrency {
            settings.concurrency = match small(natural("watertableConcurrency", calls, 0, 1000)?) {
                0 => Concurrency::ByTarget,
                calls => Concurrency::OfFunction(calls),
            };
        }
        settings.is_pipe = self.is_pipe.unwrap_or(settings.is_pipe);
        settings.secret = self.secret.clone().or(settings.secret);
        settings.bisect = self.bisect_batch_on_function_error.unwrap_or(settings.bisect);
        if let Some(types) = &self.function_response_types {
            if let Some(other) = types.iter().find(|kind| *kind != "ReportBatchItemFailures") {
                return Err(Exception::invalid(format!("Invalid function response type: {other}")));
            }
            settings.report_failures = !types.is_empty();
        }
        if let Some(criteria) = &self.filter_criteria {
            let patterns = criteria.filters.iter().flatten();
            settings.filters = patterns.map(|filter| filter.pattern.clone().unwrap_or_default()).collect();
        }
        if let Some(config) = &self.destination_config {
            settings.on_failure = destination(config)?;
        }
        settings.echoed = self.echoed(settings.echoed)?;
        settings.check().map_err(|error| Exception::invalid(error.to_string()))?;
        Ok(settings)
    }
}

fn constraint(name: &str, value: i64, min: i64, max: i64) -> Exception {
    let demand = if value < min {
        format!("Member must have value greater than or equal to {min}")
    } else {
        format!("Member must have value less than or equal to {max}")
    };
    let message = format!(
        "1 validation error detected: Value '{value}' at '{name}' failed to satisfy constraint: {demand}"
    );
    Exception("ValidationException", 400, message)
}

fn destination(config: &DestinationConfig) -> Result<Option<Destination>, Exception> {
    let of = |which: &Option<DestinationOf>| which.as_ref().and_then(|it| it.destination.clone());
    if of(&config.on_success).is_some() {
        return Err(Exception::invalid(
            "Unsupported DestinationConfig parameter for given event source mapping type.",
        ));
    }
    let Some(text) = of(&config.on_failure).filter(|text| !text.is_empty()) else { return Ok(None) };
    Destination::parse(&text).map(Some).map_err(|error| Exception::invalid(error.to_string()))
}

/// A function as Lambda names it: by name, partial ARN or ARN, each with or without a version or an alias.
struct FunctionName<'a> {
    /// What an ARN has before `:function:`, or the account of a partial ARN.
    owner: Option<&'a str>,
    /// `name` or `name:qualifier`.
    qualified: &'a str,
}

impl<'a> FunctionName<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let is_of = |text: &str, more: &[u8]| {
            !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || more.contains(&byte))
        };
        let (owner, qualified) =
            text.split_once(":function:").map_or((None, text), |(owner, rest)| (Some(owner), rest));
        let (name, qualifier) = qualified.split_once(':').unwrap_or((qualified, "$LATEST"));
        let is_valid = text.len() <= NAME_BYTES_MAX
            && owner.is_none_or(|owner| is_of(owner, b"-:"))
            && is_of(name, b"-_")
            && is_of(qualifier, b"-_$.");
        is_valid.then_some(Self { owner, qualified })
    }

    fn address(&self, endpoint: &str) -> String {
        let (name, query) = match self.qualified.split_once(':') {
            Some((name, qualifier)) => (name, format!("?Qualifier={}", qualifier.replace('$', "%24"))),
            None => (self.qualified, String::new()),
        };
        format!("{}/2015-03-31/functions/{name}/invocations{query}", endpoint.trim_end_matches('/'))
    }

    /// Its ARN, if at least a part of one was given.
    fn arn(&self) -> Option<String> {
        let owner = self.owner?;
        let start = if owner.starts_with("arn:") { "" } else { "arn:aws:lambda:us-east-1:" };
        Some(format!("{start}{owner}:function:{}", self.qualified))
    }
}

/// The address of a function, and its name or ARN if it was given so.
fn function(caller: &Guarded, name: &str) -> Result<(String, Option<String>), Exception> {
    if name.starts_with("http://") || name.starts_with("https://") {
        return Ok((name.to_owned(), None));
    }
    let invalid = || Exception::invalid(format!("Invalid function name: {name}"));
    let function = FunctionName::parse(name).ok_or_else(invalid)?;
    let Some(endpoint) = mappings::function_endpoint(caller) else {
        return Err(Exception::invalid(format!(
            "Function does not exist: {name} is no address, and this node knows no endpoint of functions \
             (--function-endpoint)"
        )));
    };
    let arn = function.arn();
    Ok((function.address(endpoint), Some(arn.unwrap_or_else(|| function.qualified.to_owned()))))
}

async fn create(caller: &Guarded, request: MappingRequest) -> Result<Value, Exception> {
    let name =
        request.function_name.as_deref().ok_or_else(|| Exception::invalid("FunctionName is required"))?;
    let arn = request
        .event_source_arn
        .as_deref()
        .ok_or_else(|| Exception::invalid("EventSourceArn is required"))?;
    let stream = StreamArn::parse(arn);
    let stream = stream.ok_or_else(|| {
        Exception::invalid(format!("Unrecognized event source, must be a DynamoDB stream: {arn}"))
    })?;
    let start = match request.starting_position.as_deref() {
        Some("TRIM_HORIZON") => StartingPosition::TrimHorizon,
        Some("LATEST") => StartingPosition::Latest,
        Some("AT_TIMESTAMP") => {
            return Err(Exception::invalid("Unsupported starting position for arn type: AT_TIMESTAMP"));
        }
        Some(other) => return Err(Exception::invalid(format!("Unknown starting position: {other}"))),
        None => {
            return Err(Exception::invalid(
                "1 validation error detected: Value null at 'startingPosition' failed to satisfy constraint: Member must \
                 not be null.",
            ));
        }
    };
    let (target, function) = function(caller, name)?;
    // This API has no timeout: a function has its own, and may take as long as Lambda allows.
    let requested = TriggerDefinition {
        table: stream.table.clone(),
        only: Some(stream),
        target,
        function,
        settings: request.settings(Settings { timeout_ms: TIMEOUT_MS_MAX, ..Settings::default() })?,
        enabled: request.enabled.unwrap_or(true),
        start,
        tags: request.tags.unwrap_or_default(),
    };
    let trigger = triggers::start(caller, requested).await?;
    Ok(mapping_out(mappings::describe(caller, trigger), Some("Creating")))
}

async fn update(caller: &Guarded, id: &str, request: MappingRequest) -> Result<Value, Exception> {
    let trigger = find(caller, id).await?;
    if request.event_source_arn.is_some() || request.starting_position.is_some() {
        return Err(Exception::invalid("EventSourceArn and StartingPosition cannot be changed"));
    }
    let target = request.function_name.as_deref().map(|name| function(caller, name)).transpose()?;
    let to = request.settings(trigger.settings.clone())?;
    let state = match request.enabled {
        Some(true) if !trigger.enabled => "Enabling",
        Some(false) if trigger.enabled => "Disabling",
        _ => "Updating",
    };
    let credentials = triggers::GivenCredentials::default();
    if let Some(arn) = &request.next_stream_arn {
        let stream =
            StreamArn::parse(arn).ok_or_else(|| Exception::invalid(format!("Invalid StreamArn: {arn}")))?;
        mappings::continue_with(caller, &trigger, &stream).await?;
    }
    let updated = triggers::change(caller, trigger, target, to, credentials, request.enabled).await?;
    // After the change, so that only the new function gets the records again.
    if request.rewinds {
        mappings::rewind(caller, &updated).await?;
    }
    Ok(mapping_out(mappings::describe(caller, updated), Some(state)))
}

async fn list(caller: &Guarded, query: &str) -> Result<Value, Exception> {
    let source = query_parameter(query, "EventSourceArn").map(|arn| watertable_core::stream::own_arn(&arn));
    let marker = query_parameter(query, "Marker");
    let max = match query_parameter(query, "MaxItems").map(|max| max.parse::<usize>()) {
        None => LIST_MAX,
        Some(Ok(max @ 1..=10_000)) => max.min(LIST_MAX),
        Some(_) => return Err(Exception::invalid("MaxItems must be from 1 to 10000")),
    };
    let function = query_parameter(query, "FunctionName").map(|name| function(caller, &name)).transpose()?;
    let filter = |trigger: &Trigger| {
        function
            .as_ref()
            .is_none_or(|(address, _)| [&trigger.target, &shown_address(&trigger.target)].contains(&address))
            && marker.as_ref().is_none_or(|marker| trigger.id.to_string() > *marker)
    };
    let (page, has_more) = mappings::list(caller, source.as_deref(), filter, max).await?;
    let next = page.last().filter(|_| has_more).map(|last| last.trigger.id.to_string());
    let page: Vec<_> = page.into_iter().map(|mapping| mapping_out(mapping, None)).collect();
    let mut listed = json!({ "EventSourceMappings": page });
    if let Some(next) = next {
        listed["NextMarker"] = next.into();
    }
    Ok(listed)
}

/// A trigger as Lambda describes a mapping. `state`: the state to report while a change is under way.
fn mapping_out(
    Mapping { trigger, source, last_result, is_table_deleted }: Mapping,
    state: Option<&str>,
) -> Value {
    let settings = &trigger.settings;

    let function = match &trigger.function {
        Some(arn) if arn.starts_with("arn:") => arn.clone(),
        Some(name) => format!("{ARN}:function:{name}"),
        None => shown_address(&trigger.target),
    };
    let seconds = |ms: u64| ms / 1000;
    let on_failure = match &settings.on_failure {
        Some(Destination::Table(table)) => {
            json!({ "Destination": watertable_core::stream::table_arn(table) })
        }
        Some(Destination::Url(url)) => json!({ "Destination": shown_address(url) }),
        None => json!({}),
    };
    let steady = if trigger.enabled { "Enabled" } else { "Disabled" };
    let start = match trigger.start {
        // Lambda has no name for a snapshot, and its SDKs may reject one that they do not know.
        StartingPosition::TrimHorizon | StartingPosition::Snapshot => "TRIM_HORIZON",
        StartingPosition::Latest => "LATEST",
        StartingPosition::Timestamp(_) => "AT_TIMESTAMP",
    };
    let mut out = json!({
        "UUID": trigger.id.to_string(),
        "EventSourceMappingArn": format!("{ARN}:event-source-mapping:{}", trigger.id),
        "EventSourceArn": source,
        "FunctionArn": function,
        "State": state.unwrap_or(steady),
        "StateTransitionReason": "User action",
        "LastProcessingResult": last_result,
        "LastModified": trigger.updated_ms as f64 / 1000.0,
        "BatchSize": settings.batch_size,
        "MaximumBatchingWindowInSeconds": seconds(settings.batching_window_ms),
        "ParallelizationFactor": settings.parallel,
        "MaximumRecordAgeInSeconds": settings.record_age_ms_max.map_or(-1, |ms| seconds(ms) as i64),
        "MaximumRetryAttempts": settings.retries_max.map_or(-1, i64::from),
        "BisectBatchOnFunctionError": settings.bisect,
        "TumblingWindowInSeconds": seconds(settings.tumbling_ms),
        "FunctionResponseTypes": if settings.report_failures { json!(["ReportBatchItemFailures"]) } else { json!([]) },
        "DestinationConfig": { "OnFailure": on_failure },
        "StartingPosition": start,
    });
    if is_table_deleted {
        out["WatertableTableDeleted"] = true.into();
    }
    if !trigger.is_mapping() {
        out["WatertableFollowsNewStreams"] = true.into();
    }
    if !settings.filters.is_empty() {
        let filters = settings.filters.iter().map(|pattern| json!({ "Pattern": pattern }));
        out["FilterCriteria"] = json!({ "Filters": filters.collect::<Vec<_>>() });
    }
    let InertSettings { metrics, log_level, kms_key_arn } = &settings.echoed;
    if !metrics.is_empty() {
        out["MetricsConfig"] = json!({ "Metrics": metrics });
    }
    if let Some(level) = log_level {
        out["LoggingConfig"] = json!({ "SystemLogLevel": level });
    }
    if let Some(arn) = kms_key_arn {
        out["KMSKeyArn"] = arn.as_str().into();
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_keeps_its_qualifier_and_its_arn() {
        let arn = "arn:aws:lambda:eu-central-1:123456789012:function:f";
        for (text, path, shown) in [
            ("f", "f/invocations", "f"),
            ("f:prod", "f/invocations?Qualifier=prod", "f:prod"),
            ("f:$LATEST", "f/invocations?Qualifier=%24LATEST", "f:$LATEST"),
            (arn, "f/invocations", arn),
            (&format!("{arn}:7"), "f/invocations?Qualifier=7", &format!("{arn}:7")),
            ("123456789012:function:f", "f/invocations", &arn.replace("eu-central-1", "us-east-1")),
        ] {
            let name = FunctionName::parse(text).expect(text);
            assert_eq!(name.address("http://e/"), format!("http://e/2015-03-31/functions/{path}"));
            assert_eq!(name.arn().unwrap_or(name.qualified.to_owned()), shown);
        }
        for text in ["", "f:", ":a", "f:a:b", "f:a&b=c", "f/g", "a b:function:f", &"f".repeat(513)] {
            assert!(FunctionName::parse(text).is_none(), "{text}");
        }
    }
}
