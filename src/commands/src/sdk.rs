//! A client of AWS's protocols in plain JSON, for commands that also talk to DynamoDB itself, or pass on what a template says.
//!
//! It repeats what is throttled or not answered, at the next of its addresses. Writes must be safe to repeat.

mod keys;

use std::{cell::Cell, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Uri};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use watertable_client::Authorities;
use watertable_core::access::Unsigned;
use watertable_net::http_client::{HttpAnswer, HttpClient, HttpError};
use watertable_runtime::Environment;
use watertable_wire::rpc::SecureConnector;

pub(crate) use self::keys::{Keys, Profile};
use watertable_terminal::{Error, Global};

pub(crate) const REGION: &str = "us-east-1";
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A page has 1 MiB of items, which take several times that in JSON.
const ANSWER_BYTES_MAX: usize = 32 << 20;
/// Errors with status 400 that pass. Source: Amazon DynamoDB Developer Guide, "Error messages and codes".
const PASSING: [&str; 5] = [
    "ThrottlingException",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "LimitExceededException",
    "TransactionInProgressException",
];

/// Why a call has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    /// Repeating it does not help.
    #[error("{message} ({name})")]
    Refused { name: String, message: String },
    /// It did not happen.
    #[error("{0}")]
    Unavailable(String),
    /// It may have happened.
    #[error("{0}")]
    Unknown(String),
}

impl Fault {
    pub(crate) fn is(&self, wanted: &str) -> bool {
        matches!(self, Self::Refused { name, .. } if name == wanted)
    }

    pub(crate) fn is_not_found(&self) -> bool {
        self.is("ResourceNotFoundException")
    }
}

impl From<Fault> for Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Refused { .. } => Self::Negative(fault.to_string()),
            Fault::Unavailable(why) => Self::Unavailable(why),
            Fault::Unknown(why) => Self::Unknown(why),
        }
    }
}

/// A client of one service, which may have several addresses.
pub(crate) struct Sdk {
    http: HttpClient,
    environment: Environment,
    /// The scheme to dial with, and the host.
    addresses: Vec<(&'static str, String)>,
    turn: Cell<usize>,
    keys: Keys,
    region: String,
    retry_timeout: Duration,
    /// How far the service's clock is ahead.
    ahead_ms: Cell<i64>,
}

struct Call<'a> {
    service: &'static str,
    method: &'a str,
    path: &'a str,
    target: Option<String>,
    body: Bytes,
}

pub(crate) fn is_of_aws(host: &str) -> bool {
    [".amazonaws.com", ".amazonaws.com.cn", ".api.aws"]
        .iter()
        .any(|end| host.trim_end_matches('/').ends_with(end))
}

/// Percent-encodes all but unreserved characters and those in `kept`.
pub(crate) fn encode(text: &str, kept: &str) -> String {
    let is_kept =
        |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || kept.as_bytes().contains(&byte);
    text.bytes()
        .map(|byte| if is_kept(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

impl Sdk {
    /// `authorities`: use TLS, and trust these. `retry_timeout`: how long a call is repeated.
    pub(crate) fn new(
        urls: &[String],
        authorities: Option<Authorities>,
        keys: Keys,
        region: String,
        retry_timeout: Duration,
    ) -> Result<Self, Error> {
        let environment = Environment::production(None, 0);
        let address = |url: &String| {
            let uri =
                if url.contains("://") { url.parse::<Uri>() } else { format!("http://{url}").parse() }.ok();
            let wrong = || Error::Invalid(format!("{url} is not an address such as http://127.0.0.1:8000"));
            let uri = uri
                .filter(|it| it.path() == "/" && matches!(it.scheme_str(), Some("http" | "https")))
                .ok_or_else(wrong)?;
            let (host, is_secure) =
                (uri.authority().ok_or_else(wrong)?.to_string(), uri.scheme_str() == Some("https"));
            Ok::<_, Error>(match (is_secure, &authorities) {
                (true, None) => ("https", host),
                (true, Some(_)) if uri.port().is_none() => ("http", format!("{host}:443")),
                _ => ("http", host),
            })
        };
        let addresses = urls.iter().map(address).collect::<Result<_, _>>()?;
        let plain = environment.connector.clone();
        let connector =
            authorities.map_or(plain.clone(), |it| Arc::new(SecureConnector::new(plain, it, "http/1.1")));
        let (http, turn, ahead_ms) = (HttpClient::new(connector), Cell::new(0), Cell::new(0));
        Ok(Self { http, environment, addresses, turn, keys, region, retry_timeout, ahead_ms })
    }

    /// A client of the cluster that the global options name.
    pub(crate) fn of_cluster(global: &Global) -> Result<Self, Error> {
        let (authorities, keys) = (global.options()?.authorities, Keys::given(global.access_key.clone()));
        Self::new(&global.endpoint, authorities, keys, REGION.to_owned(), global.timeout)
    }

    pub(crate) fn is_aws(&self) -> bool {
        self.addresses.iter().any(|(_, host)| is_of_aws(host))
    }

    /// The time by the service's clock, ms since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        (self.environment.clock)().saturating_add_signed(self.ahead_ms.get())
    }

    /// A new `ClientRequestToken`.
    pub(crate) fn token(&self) -> String {
        format!("{:016x}{:016x}", (self.environment.random)(), (self.environment.random)())
    }

    /// Calls an operation of DynamoDB or DynamoDB Streams, or one of our own: `Tables.DescribeTable`.
    pub(crate) async fn call(&self, operation: &str, request: Value) -> Result<Value, Fault> {
        let answer = self.call_raw(operation, request.to_string()).await?;
        if answer.is_empty() { Ok(Value::Null) } else { parse(&answer) }
    }

    /// The same, with the JSON as text.
    pub(crate) async fn call_raw(&self, operation: &str, request: String) -> Result<Bytes, Fault> {
        let prefix = match operation {
            "DescribeStream" | "GetShardIterator" | "GetRecords" => "DynamoDBStreams_20120810",
            _ if operation.contains('.') => "watertable.v1",
            _ => "DynamoDB_20120810",
        };
        let target = Some(format!("{prefix}.{operation}"));
        self.send(Call { service: "dynamodb", method: "POST", path: "/", target, body: request.into() }).await
    }

    /// Calls Lambda's API. The parameters in `path` are encoded, and sorted.
    pub(crate) async fn lambda(
        &self,
        method: &str,
        path: &str,
        request: Option<&Value>,
    ) -> Result<Value, Fault> {
        let body = request.map(Value::to_string).unwrap_or_default().into();
        let answer = self.send(Call { service: "lambda", method, path, target: None, body }).await?;
        if answer.is_empty() { Ok(Value::Null) } else { parse(&answer) }
    }

    /// Describes a table; `None`: there is none.
    pub(crate) async fn table(&self, name: &str) -> Result<Option<Value>, Fault> {
        match self.call("DescribeTable", serde_json::json!({ "TableName": name })).await {
            Err(fault) if fault.is_not_found() => Ok(None),
            described => Ok(Some(described?["Table"].take())),
        }
    }

    /// Waits until a table is active. With `and_indexes`, so are its global indexes.
    pub(crate) async fn active(&self, name: &str, and_indexes: bool) -> Result<Value, Fault> {
        loop {
            let table =
                self.call("DescribeTable", serde_json::json!({ "TableName": name })).await?["Table"].take();
            let is_built =
                list(&table["GlobalSecondaryIndexes"]).iter().all(|index| index["IndexStatus"] == "ACTIVE");
            if table["TableStatus"] == "ACTIVE" && (is_built || !and_indexes) {
                return Ok(table);
            }
            sleep(if self.is_aws() { PAUSE_MAX } else { PAUSE_MIN }).await;
        }
    }

    /// The tags of a table.
    pub(crate) async fn tags(&self, table: &Value) -> Result<Vec<Value>, Fault> {
        let (mut tags, mut request) = (Vec::new(), serde_json::json!({ "ResourceArn": table["TableArn"] }));
        loop {
            let page = self.call("ListTagsOfResource", request.clone()).await?;
            tags.extend_from_slice(list(&page["Tags"]));
            let Some(next) = page.get("NextToken") else { return Ok(tags) };
            request["NextToken"] = next.clone();
        }
    }

    async fn send(&self, call: Call<'_>) -> Result<Bytes, Fault> {
        let (deadline, mut pause, mut is_unknown) = (Instant::now() + self.retry_timeout, PAUSE_MIN, false);
        loop {
            let turn = self.turn.get();
            let why = match self.attempt(&call, &self.addresses[turn % self.addresses.len()]).await {
                Err(Fault::Unavailable(why)) => why,
                Err(Fault::Unknown(why)) => {
                    is_unknown = true;
                    why
                }
                answer => return answer,
            };
            self.turn.set(turn + 1);
            if Instant::now() + pause > deadline {
                return Err(if is_unknown { Fault::Unknown(why) } else { Fault::Unavailable(why) });
            }
            let share = 0.5 + ((self.environment.random)() % 512) as f64 / 1024.0;
            sleep(pause.mul_f64(share)).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    async fn attempt(&self, call: &Call<'_>, (scheme, host): &(&str, String)) -> Result<Bytes, Fault> {
        let refused = |message: String| Fault::Refused { name: "InvalidRequest".to_owned(), message };
        let (credentials, token) = self.keys.current().await.map_err(refused)?;
        let headers = [("x-amz-security-token", token.as_deref()), ("x-amz-target", call.target.as_deref())];
        let headers: Vec<(&str, &str)> =
            headers.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        let (path, query) = call.path.split_once('?').unwrap_or((call.path, ""));
        let (Call { service, method, body, .. }, path) = (call, &format!("{}?{query}", encode(path, "/")));
        let unsigned = Unsigned {
            region: &self.region,
            service,
            method,
            path,
            host,
            headers: &headers,
            body: Some(body),
        };
        let (date, authorization) = credentials.sign_request(&unsigned, self.now_ms());
        let kind = if call.target.is_some() { "application/x-amz-json-1.0" } else { "application/json" };
        let more = [
            ("host", &**host),
            ("x-amz-date", &date),
            ("authorization", &authorization),
            ("content-type", kind),
        ];
        let head = Request::builder().method(*method).uri(format!("{scheme}://{host}{}", call.path));
        let head = headers.iter().chain(&more).fold(head, |head, (name, value)| head.header(*name, *value));
        let request = head.body(Full::new(body.clone())).map_err(|error| refused(error.to_string()))?;
        let answer = timeout(ATTEMPT_TIMEOUT, self.http.exchange(request, ANSWER_BYTES_MAX)).await;
        match answer.unwrap_or(Err(HttpError::TimedOut(ATTEMPT_TIMEOUT))) {
            Ok(answer) => self.judge(host, answer),
            Err(error @ HttpError::Unreachable(_)) => Err(Fault::Unavailable(format!("{host} {error}"))),
            Err(error) => Err(Fault::Unknown(format!("{host} {error}"))),
        }
    }

    fn judge(&self, host: &str, HttpAnswer { status, headers, body }: HttpAnswer) -> Result<Bytes, Fault> {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        if let Some(date) = header("date").and_then(|text| chrono::DateTime::parse_from_rfc2822(text).ok()) {
            let ahead_ms = date.timestamp_millis() - (self.environment.clock)().cast_signed();
            self.ahead_ms.set(if ahead_ms.abs() > 5000 { ahead_ms } else { 0 }); // the header has whole seconds
        }
        if status < 300 {
            return Ok(body);
        }
        let error: Value = serde_json::from_slice(&body).unwrap_or_default();
        let name =
            error["__type"].as_str().or(header("x-amzn-errortype")).and_then(|it| it.rsplit('#').next());
        let name = name.map_or_else(|| format!("HTTP {status}"), str::to_owned);
        let reason = error["message"].as_str().or(error["Message"].as_str());
        let message = reason.map_or_else(|| format!("{host} refuses the request"), str::to_owned);
        Err(match status {
            500.. => Fault::Unknown(format!("{host}: {message} ({name})")),
            _ if status == 429
                || PASSING.contains(&&*name)
                || (name.starts_with("ExpiredToken") && self.keys.expire()) =>
            {
                Fault::Unavailable(format!("{host}: {message} ({name})"))
            }
            _ => Fault::Refused { name, message },
        })
    }
}

pub(crate) fn parse<'a, T: serde::Deserialize<'a>>(answer: &'a [u8]) -> Result<T, Fault> {
    serde_json::from_slice(answer)
        .map_err(|error| Fault::Unknown(format!("the answer is not as DynamoDB's: {error}")))
}

/// The elements of a list that may be absent.
pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A text that may be absent.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
