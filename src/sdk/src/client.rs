//! Signs calls, and repeats what is throttled or not answered, at the next of its addresses. Writes must be safe to repeat.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Uri};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::time::{Instant, sleep, timeout};
use watertable_core::{access::Unsigned, backoff::Backoff};
use watertable_net::http_client::{HttpAnswer, HttpError};

use crate::{CredentialsError, Network, Provider, endpoints::is_of_aws, machine_ms, random};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
const BACKOFF: Backoff = Backoff::from_millis(25, 2000);
/// A page has 1 MiB of items, which take several times that in JSON.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// The header `Date` has whole seconds, and takes time to arrive. So a smaller difference of clocks is not noticed.
const SKEW_MS_MIN: i64 = 5000;
/// A refusal may be due to the clock if it differs this much from what the request was signed with.
const SKEW_MS_REFUSED: u64 = 60_000;
/// Errors with status 400 that pass. Sources: Amazon DynamoDB Developer Guide, "Error messages and codes"; AWS KMS API
/// Reference.
const TRANSIENT: [&str; 8] = [
    "ThrottlingException",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "LimitExceededException",
    "TransactionInProgressException",
    "KMSInternalException",
    "DependencyTimeoutException",
    "KeyUnavailableException",
];
/// Errors that newer credentials may cure.
const EXPIRED: [&str; 4] =
    ["ExpiredToken", "ExpiredTokenException", "UnrecognizedClientException", "InvalidClientTokenId"];

/// Why a call has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Fault {
    /// Repeating it does not help.
    #[error("{message} ({name})")]
    Refused {
        /// The type of the error.
        name: String,
        /// Its text.
        message: String,
        /// The response, which may say more.
        body: Bytes,
    },
    /// It did not happen.
    #[error("{0}")]
    Unavailable(String),
    /// It may have happened.
    #[error("{0}")]
    Unknown(String),
}

impl Fault {
    /// Whether it is a refusal of this type.
    pub fn is(&self, wanted: &str) -> bool {
        matches!(self, Self::Refused { name, .. } if name == wanted)
    }

    /// Whether it says that a table, a stream or a shard does not exist.
    pub fn is_not_found(&self) -> bool {
        self.is("ResourceNotFoundException")
    }

    fn invalid(message: String) -> Self {
        Self::Refused { name: "InvalidRequest".to_owned(), message, body: Bytes::new() }
    }
}

/// How the calls of an API are signed and named.
#[derive(Clone, Copy)]
pub struct Protocol {
    service: &'static str,
    /// What the header `X-Amz-Target` begins with.
    prefix: &'static str,
    content_type: &'static str,
}

impl Protocol {
    /// Amazon DynamoDB.
    pub const DYNAMODB: Self =
        Self { service: "dynamodb", prefix: "DynamoDB_20120810", content_type: "application/x-amz-json-1.0" };
    /// DynamoDB Streams.
    pub const STREAMS: Self = Self { prefix: "DynamoDBStreams_20120810", ..Self::DYNAMODB };
    /// Watertable's own operations in JSON, such as `Tables.DescribeTable`.
    pub const WATERTABLE: Self = Self { prefix: "watertable.v1", ..Self::DYNAMODB };
    /// AWS Key Management Service.
    pub const KMS: Self =
        Self { service: "kms", prefix: "TrentService", content_type: "application/x-amz-json-1.1" };
    /// AWS Lambda.
    pub const LAMBDA: Self = Self { service: "lambda", prefix: "", content_type: "application/json" };
}

/// The request of an operation in JSON.
pub trait Operation: Serialize {
    /// Its API.
    const PROTOCOL: Protocol;
    /// Its name there.
    const NAME: &'static str;
    /// What it returns.
    type Response: DeserializeOwned;
}

/// Any call.
pub struct Call<'a> {
    /// Its API.
    pub protocol: Protocol,
    /// The name of its operation, if the API has that in a header.
    pub operation: Option<&'a str>,
    /// Its HTTP method.
    pub method: &'a str,
    /// Its path below the address. Parameters are encoded, and sorted.
    pub path: &'a str,
    /// Its body.
    pub body: Bytes,
}

struct Address {
    scheme: String,
    host: String,
    path: String,
}

/// A client of one service, which may have several addresses.
pub struct Client {
    network: Network,
    addresses: Vec<Address>,
    /// Which of them is in use.
    turn: AtomicUsize,
    /// `None`: calls are not signed.
    credentials: Option<Arc<Provider>>,
    region: String,
    retry_timeout: Duration,
    /// How far the service's clock is ahead.
    ahead_ms: AtomicI64,
}

/// Percent-encodes all but unreserved characters and those in `kept`.
pub fn encode(text: &str, kept: &str) -> String {
    let is_kept =
        |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || kept.as_bytes().contains(&byte);
    text.bytes()
        .map(|byte| if is_kept(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

/// Parses a response in JSON. An empty one has no members.
pub fn parse<'a, T: Deserialize<'a>>(response: &'a [u8]) -> Result<T, Fault> {
    serde_json::from_slice(if response.is_empty() { b"{}" } else { response })
        .map_err(|error| Fault::Unknown(format!("the response is not as the API describes it: {error}")))
}

impl Address {
    fn parse(url: &str) -> Result<Self, String> {
        let uri = if url.contains("://") { url.parse::<Uri>() } else { format!("http://{url}").parse() };
        let parts = uri.ok().filter(|uri| uri.query().is_none()).and_then(|uri| {
            let scheme = uri.scheme_str().filter(|scheme| ["http", "https"].contains(scheme))?.to_owned();
            Some(Self { scheme, host: uri.authority()?.to_string(), path: uri.path().to_owned() })
        });
        parts.ok_or_else(|| format!("{url} is not an address such as http://127.0.0.1:8000"))
    }
}

impl Client {
    /// `retry_timeout`: how long a call is repeated. Errors: an address is wrong.
    pub fn new(
        network: Network,
        urls: &[String],
        credentials: Option<Arc<Provider>>,
        region: String,
        retry_timeout: Duration,
    ) -> Result<Self, String> {
        let addresses: Vec<_> = urls.iter().map(|url| Address::parse(url)).collect::<Result<_, _>>()?;
        if addresses.is_empty() {
            return Err("an address is needed, such as http://127.0.0.1:8000".to_owned());
        }
        Ok(Self {
            network,
            addresses,
            turn: 0.into(),
            credentials,
            region,
            retry_timeout,
            ahead_ms: 0.into(),
        })
    }

    /// Whether the service is AWS's.
    pub fn is_aws(&self) -> bool {
        self.addresses.iter().any(|address| is_of_aws(&address.host))
    }

    /// The time by the service's clock, ms since 1970.
    pub fn now_ms(&self) -> u64 {
        machine_ms().saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed))
    }

    /// A new `ClientRequestToken`.
    pub fn token(&self) -> String {
        format!("{:016x}{:016x}", random(), random())
    }

    /// Calls an operation.
    pub async fn call<O: Operation>(&self, request: &O) -> Result<O::Response, Fault> {
        self.call_named(O::PROTOCOL, O::NAME, request).await
    }

    /// Calls an operation whose request the caller passes on.
    pub async fn call_named<R: DeserializeOwned>(
        &self,
        protocol: Protocol,
        name: &str,
        request: &impl Serialize,
    ) -> Result<R, Fault> {
        let body = serde_json::to_vec(request).map_err(|error| Fault::invalid(error.to_string()))?.into();
        parse(&self.send(Call { protocol, operation: Some(name), method: "POST", path: "", body }).await?)
    }

    /// Makes a call, and returns the body of its response.
    pub async fn send(&self, call: Call<'_>) -> Result<Bytes, Fault> {
        let deadline = Instant::now() + self.retry_timeout;
        let mut pause = BACKOFF.first;
        let mut is_unknown = false;
        let mut is_corrected = false;
        loop {
            let turn = self.turn.load(Ordering::Relaxed);
            let ahead_ms = self.ahead_ms.load(Ordering::Relaxed);
            let why = match self.attempt(&call, &self.addresses[turn % self.addresses.len()]).await {
                Err(Fault::Unavailable(why)) => why,
                Err(Fault::Unknown(why)) => {
                    is_unknown = true;
                    why
                }
                Err(_)
                    if !is_corrected
                        && ahead_ms.abs_diff(self.ahead_ms.load(Ordering::Relaxed)) > SKEW_MS_REFUSED =>
                {
                    is_corrected = true;
                    continue;
                }
                response => return response,
            };
            self.turn.store(turn + 1, Ordering::Relaxed);
            if Instant::now() + pause > deadline {
                return Err(if is_unknown { Fault::Unknown(why) } else { Fault::Unavailable(why) });
            }
            sleep(pause.mul_f64(0.5 + (random() % 512) as f64 / 1024.0)).await;
            pause = BACKOFF.after(pause);
        }
    }

    async fn attempt(&self, call: &Call<'_>, address: &Address) -> Result<Bytes, Fault> {
        let Address { scheme, host, path } = address;
        let session = match &self.credentials {
            Some(provider) => Some(provider.session().await.map_err(|error| match error {
                CredentialsError::Wrong(why) => Fault::invalid(why),
                CredentialsError::Unavailable(why) => Fault::Unavailable(why),
            })?),
            None => None,
        };
        let target = call.operation.map(|name| format!("{}.{name}", call.protocol.prefix));
        let token = session.as_ref().and_then(|session| session.token.as_deref());
        let signed = [("x-amz-security-token", token), ("x-amz-target", target.as_deref())];
        let signed: Vec<(&str, &str)> =
            signed.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        let path = if call.path.is_empty() {
            path.clone()
        } else {
            format!("{}{}", path.trim_end_matches('/'), call.path)
        };
        let mut head = Request::builder()
            .method(call.method)
            .uri(format!("{scheme}://{host}{path}"))
            .header("host", host)
            .header("content-type", call.protocol.content_type);
        head = signed.iter().fold(head, |head, (name, value)| head.header(*name, *value));
        if let Some(session) = &session {
            let (path, query) = path.split_once('?').unwrap_or((&path, ""));
            let unsigned = Unsigned {
                region: &self.region,
                service: call.protocol.service,
                method: call.method,
                path: &format!("{}?{query}", encode(path, "/")),
                host,
                headers: &signed,
                body: Some(&call.body),
            };
            let (date, authorization) = session.key.sign_request(&unsigned, self.now_ms());
            head = head.header("x-amz-date", date).header("authorization", authorization);
        }
        let request =
            head.body(Full::new(call.body.clone())).map_err(|error| Fault::invalid(error.to_string()))?;
        let response =
            timeout(ATTEMPT_TIMEOUT, self.network.http.exchange(request, RESPONSE_BYTES_MAX)).await;
        let result = match response.unwrap_or(Err(HttpError::TimedOut(ATTEMPT_TIMEOUT))) {
            Ok(response) => self.on_response(host, response),
            Err(error @ HttpError::Unreachable(_)) => Err(Fault::Unavailable(format!("{host} {error}"))),
            Err(error) => Err(Fault::Unknown(format!("{host} {error}"))),
        };
        let Some((provider, session)) = self.credentials.as_ref().zip(session) else { return result };
        match result {
            Err(fault)
                if EXPIRED.iter().any(|name| fault.is(name))
                    && provider.on_refused(&session, &fault).await =>
            {
                Err(Fault::Unavailable(format!("{host}: {fault}")))
            }
            result => result,
        }
    }

    fn on_response(
        &self,
        host: &str,
        HttpAnswer { status, headers, body }: HttpAnswer,
    ) -> Result<Bytes, Fault> {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        if let Some(date) = header("date").and_then(|text| chrono::DateTime::parse_from_rfc2822(text).ok()) {
            let ahead_ms = date.timestamp_millis() - machine_ms().cast_signed();
            self.ahead_ms.store(if ahead_ms.abs() > SKEW_MS_MIN { ahead_ms } else { 0 }, Ordering::Relaxed);
        }
        if status < 300 {
            return Ok(body);
        }
        let ErrorBody { name, message } = ErrorBody::of(&body);
        let name = name.as_deref().or(header("x-amzn-errortype")).and_then(|name| name.rsplit('#').next());
        let name = name.map_or_else(|| format!("HTTP {status}"), str::to_owned);
        let message = message.unwrap_or_else(|| format!("{host} refuses the request"));
        Err(match status {
            500.. => Fault::Unknown(format!("{host}: {message} ({name})")),
            _ if [408, 429].contains(&status) || TRANSIENT.contains(&&*name) => {
                Fault::Unavailable(format!("{host}: {message} ({name})"))
            }
            _ => Fault::Refused { name, message, body },
        })
    }
}

struct ErrorBody {
    name: Option<String>,
    message: Option<String>,
}

impl ErrorBody {
    fn of(body: &[u8]) -> Self {
        let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let text = |name| json[name].as_str().map(str::to_owned);
        Self { name: text("__type"), message: text("message").or_else(|| text("Message")) }
    }
}
