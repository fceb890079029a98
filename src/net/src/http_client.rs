//! HTTP calls to other programs: the functions of triggers, the destinations of records that they gave up on, and S3.
//!
//! Connections are made by the [`Connector`], and kept for the next call to the same place. `https` trusts the
//! certificates that the machine trusts (`SSL_CERT_FILE` names others).

mod denied;

pub use denied::DeniedAddresses;
use std::{
    io,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    HeaderMap, Request, Uri,
    header::{CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER},
};
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioIo},
};
use tower::Service;
use watertable_wire::rpc::{Authorities, ClientIdentity, Connector, Io, SecureConnector};

/// Largest answer accepted, bytes. Source: AWS Lambda Developer Guide, "Lambda quotas" (a synchronous answer).
const ANSWER_BYTES_MAX: usize = 6 * 1024 * 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle connections kept per host.
const IDLE_MAX: usize = 16;

/// An HTTP client. Cheap to clone.
#[derive(Clone)]
pub struct HttpClient {
    pool: Client<Outward, Full<Bytes>>,
    outward: Outward,
}

/// An answer.
#[derive(Clone, Debug)]
pub struct HttpAnswer {
    /// Its status.
    pub status: u16,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its body.
    pub body: Bytes,
}

impl HttpAnswer {
    /// How long its header `Retry-After` asks to wait at `now_ms`, ms since 1970. Source: RFC 9110, 10.2.3.
    pub fn retry_after(&self, now_ms: u64) -> Option<Duration> {
        let text = self.headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
        if let Ok(seconds) = text.parse() {
            return Some(Duration::from_secs(seconds));
        }
        let date = httpdate::parse_http_date(text).ok()?;
        date.duration_since(UNIX_EPOCH + Duration::from_millis(now_ms)).ok()
    }
}

/// Why there is no answer. The text continues a sentence that begins with the program called.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// *Unavailable*: the program was not called.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
    /// *Unknown*: no answer within this time.
    #[error("did not answer within {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// *Unknown*: the connection broke, or the answer is invalid.
    #[error("sent an incomplete or invalid answer: {0}")]
    Broken(String),
}

impl HttpClient {
    /// A client that connects with `connector`.
    pub fn new(connector: Arc<dyn Connector>) -> Self {
        let below = connector.clone();
        Self::with_tls(
            connector,
            Arc::new(move || SecureConnector::new(below.clone(), Authorities::of_machine(), "http/1.1")),
        )
    }

    /// The same, but for `https` it connects with what `secure` returns.
    pub fn with_tls(
        connector: Arc<dyn Connector>,
        secure: Arc<dyn Fn() -> SecureConnector + Send + Sync>,
    ) -> Self {
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_max_idle_per_host(IDLE_MAX);
        let outward = Outward { connector, secure, tls: Arc::default() };
        Self { pool: builder.build(outward.clone()), outward }
    }

    /// A client with connections of its own, which shows a certificate to the servers that ask for one.
    pub fn showing(&self, identity: ClientIdentity) -> Self {
        let shared = self.outward.clone();
        let secure = move || shared.tls.get_or_init(&*shared.secure).showing(identity.clone());
        Self::with_tls(self.outward.connector.clone(), Arc::new(secure))
    }

    /// Posts JSON and waits for the answer, at most for `timeout`.
    pub async fn post(
        &self,
        url: &str,
        headers: &[(HeaderName, HeaderValue)],
        body: Bytes,
        timeout: Duration,
    ) -> Result<HttpAnswer, HttpError> {
        let mut request = Request::post(url)
            .body(Full::new(body))
            .map_err(|error| HttpError::Unreachable(format!("invalid address: {error}")))?;
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        for (name, value) in headers {
            request.headers_mut().insert(name, value.clone());
        }
        tokio::time::timeout(timeout, self.exchange(request, ANSWER_BYTES_MAX))
            .await
            .map_err(|_| HttpError::TimedOut(timeout))?
    }

    /// Sends any request, and waits for an answer of at most `bytes_max`.
    pub async fn exchange(
        &self,
        request: Request<Full<Bytes>>,
        bytes_max: usize,
    ) -> Result<HttpAnswer, HttpError> {
        let answer = self.pool.request(request).await.map_err(|error| {
            let cause = innermost(&error);
            if error.is_connect() { HttpError::Unreachable(cause) } else { HttpError::Broken(cause) }
        })?;
        let (parts, body) = answer.into_parts();
        let body = Limited::new(body, bytes_max).collect().await;
        let body = body.map_err(|error| HttpError::Broken(error.to_string()))?.to_bytes();
        Ok(HttpAnswer { status: parts.status.as_u16(), headers: parts.headers, body })
    }
}

fn innermost(error: &hyper_util::client::legacy::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// Opens connections to the host in a URI.
#[derive(Clone)]
struct Outward {
    connector: Arc<dyn Connector>,
    secure: Arc<dyn Fn() -> SecureConnector + Send + Sync>,
    /// Made on first use: reading the machine's certificates takes a while.
    tls: Arc<OnceLock<SecureConnector>>,
}

impl Service<Uri> for Outward {
    type Response = TokioIo<Io>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<Io>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let this = self.clone();
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the connection was not accepted in time");
        Box::pin(async move { tokio::time::timeout(CONNECT_TIMEOUT, this.connect(uri)).await.map_err(late)? })
    }
}

impl Outward {
    async fn connect(&self, uri: Uri) -> io::Result<TokioIo<Io>> {
        let is_tls = uri.scheme_str() == Some("https");
        let host = uri.host().unwrap_or_default().to_owned();
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let connector: &dyn Connector =
            if is_tls { self.tls.get_or_init(&*self.secure) } else { &*self.connector };
        connector.connect(format!("{host}:{port}")).await.map(TokioIo::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_number_of_seconds_or_a_date() {
        let after = |text: &'static str| {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, HeaderValue::from_static(text))]);
            HttpAnswer { status: 429, headers, body: Bytes::new() }
                .retry_after(60_000)
                .map(|pause| pause.as_secs())
        };
        assert_eq!(after("30"), Some(30));
        assert_eq!(after("Thu, 01 Jan 1970 00:03:00 GMT"), Some(120));
        assert_eq!(after("Thu, 01 Jan 1970 00:00:10 GMT"), None);
        assert_eq!(after("soon"), None);
    }
}
