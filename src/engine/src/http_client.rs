//! HTTP calls to other programs: the functions of triggers, and the destinations of records that triggers gave up on.
//!
//! Connections are made by the [`Connector`], and kept for the next call to the same place. `https` trusts the
//! certificates that the machine trusts (`SSL_CERT_FILE` names others).

mod denied;

pub use denied::DeniedAddresses;
use std::{
    io,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    HeaderMap, Request, Uri,
    header::{CONTENT_TYPE, HeaderName, HeaderValue},
    rt::ReadBufCursor,
};
use hyper_util::{
    client::legacy::{
        Client,
        connect::{Connected, Connection},
    },
    rt::{TokioExecutor, TokioIo},
};
use tower::Service;
use watertable_wire::rpc::{Authorities, Connector, Io, SecureConnector};

/// Largest answer accepted, bytes. Source: AWS Lambda Developer Guide, "Lambda quotas" (a synchronous answer).
const ANSWER_BYTES_MAX: usize = 6 * 1024 * 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Idle connections kept per host.
const IDLE_MAX: usize = 16;

/// An HTTP client. Cheap to clone.
#[derive(Clone)]
pub struct HttpClient(Client<Outward, Full<Bytes>>);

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
        let mut builder = Client::builder(TokioExecutor::new());
        builder.pool_max_idle_per_host(IDLE_MAX);
        Self(builder.build(Outward { connector, tls: Arc::default() }))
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
        match tokio::time::timeout(timeout, self.exchange(request)).await {
            Ok(answered) => answered,
            Err(_) => Err(HttpError::TimedOut(timeout)),
        }
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<HttpAnswer, HttpError> {
        let answer = self.0.request(request).await.map_err(|error| {
            let cause = innermost(&error);
            if error.is_connect() { HttpError::Unreachable(cause) } else { HttpError::Broken(cause) }
        })?;
        let (parts, body) = answer.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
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
    /// Made on first use: reading the machine's certificates takes a while.
    tls: Arc<OnceLock<SecureConnector>>,
}

impl Service<Uri> for Outward {
    type Response = Outgoing;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Outgoing>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            match tokio::time::timeout(CONNECT_TIMEOUT, this.connect(uri)).await {
                Ok(connected) => connected,
                Err(_) => {
                    Err(io::Error::new(io::ErrorKind::TimedOut, "the connection was not accepted in time"))
                }
            }
        })
    }
}

impl Outward {
    async fn connect(&self, uri: Uri) -> io::Result<Outgoing> {
        let is_tls = uri.scheme_str() == Some("https");
        let host = uri.host().unwrap_or_default().to_owned();
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let secure = || SecureConnector::new(self.connector.clone(), Authorities::of_machine(), "http/1.1");
        let connector: &dyn Connector = if is_tls { self.tls.get_or_init(secure) } else { &*self.connector };
        Ok(Outgoing(TokioIo::new(connector.connect(format!("{host}:{port}")).await?)))
    }
}

/// A connection as the pool holds it.
struct Outgoing(TokioIo<Io>);

impl Connection for Outgoing {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl hyper::rt::Read for Outgoing {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl hyper::rt::Write for Outgoing {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(cx, bytes)
    }
}
