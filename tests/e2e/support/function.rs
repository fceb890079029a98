//! A function for triggers: an HTTP server in the test that answers as the test says, and records its calls.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::serve::Listener;
use futures::future::BoxFuture;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::server::TlsStream;

/// An answer of the function.
pub enum Reply {
    Status(u16, String),
    /// Once a future is done.
    Held(BoxFuture<'static, ()>, Box<Reply>),
    /// With the header by which Lambda reports a failed function.
    Failed(String),
}

impl Reply {
    pub fn ok() -> Self {
        Self::Status(200, String::new())
    }

    /// Succeeds once `event` is done.
    pub fn ok_after(event: impl Future + Send + 'static) -> Self {
        Self::Held(Box::pin(async move { drop(event.await) }), Box::new(Self::ok()))
    }
}

/// A call that the function received.
#[derive(Clone)]
pub struct Call {
    pub event: Value,
    pub headers: HeaderMap,
    /// Whether the function answered that all records succeeded.
    pub succeeded: bool,
    /// How many records succeeded: all, or those before the one that the answer named.
    pub done: usize,
}

impl Call {
    pub fn records(&self) -> &Vec<Value> {
        self.event["Records"].as_array().expect("an event has records")
    }
}

/// A listener for TLS connections.
struct Tls {
    listener: TcpListener,
    acceptor: TlsAcceptor,
}

impl Listener for Tls {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            let (stream, from) = self.listener.accept().await.expect("a connection");
            // Clients that do not trust the certificate disconnect.
            if let Ok(stream) = self.acceptor.accept(stream).await {
                return (stream, from);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

type Calls = Arc<Mutex<Vec<Call>>>;

/// The running function. Dropping it closes its socket.
pub struct Function {
    pub url: String,
    calls: Calls,
    server: JoinHandle<()>,
}

impl Function {
    /// Serves `path` on any free port.
    pub async fn serve(path: &str, answer: impl Fn(&Value) -> Reply + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        Self::serve_at(listener, path, answer)
    }

    /// The same on an existing socket.
    pub fn serve_at(
        listener: TcpListener,
        path: &str,
        answer: impl Fn(&Value) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let url = format!("http://{}{path}", listener.local_addr().expect("an address"));
        Self::run(url, listener, path, answer)
    }

    /// The same with TLS and the certificate in `localhost.pem`, which the authority in `authority.pem` has signed.
    pub async fn serve_tls(path: &str, answer: impl Fn(&Value) -> Reply + Send + Sync + 'static) -> Self {
        // The server listens on all addresses of this machine, but the certificate is only for 127.0.0.1.
        let listener = TcpListener::bind("0.0.0.0:0").await.expect("a port");
        let url = format!("https://127.0.0.1:{}{path}", listener.local_addr().expect("an address").port());
        let pem = include_bytes!("localhost.pem");
        let chain = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>().expect("a certificate");
        let key = PrivateKeyDer::from_pem_slice(pem).expect("a key");
        let config = ServerConfig::builder_with_provider(watertable_wire::rpc::tls_provider())
            .with_safe_default_protocol_versions()
            .expect("the provider has the default versions")
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .expect("they belong together");
        Self::run(url, Tls { listener, acceptor: Arc::new(config).into() }, path, answer)
    }

    fn run(
        url: String,
        listener: impl Listener<Addr: Debug>,
        path: &str,
        answer: impl Fn(&Value) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let calls = Calls::default();
        let (kept, answer) = (calls.clone(), Arc::new(answer));
        let handler = move |headers: HeaderMap, body: Bytes| {
            let (kept, answer) = (kept.clone(), answer.clone());
            async move {
                let event: Value = serde_json::from_slice(&body).expect("an event is JSON");
                let reply = in_time(answer(&event)).await;
                let done = done(&event, &reply);
                let succeeded =
                    matches!(&reply, Reply::Status(200..300, body) if !body.contains("batchItemFailures"));
                kept.lock().expect("no test panicked").push(Call { event, headers, succeeded, done });
                into_response(reply)
            }
        };
        let router =
            Router::new().route(path, post(handler)).layer(axum::extract::DefaultBodyLimit::disable());
        #[expect(clippy::disallowed_methods, reason = "a server of a test, which owns it")]
        let server = tokio::spawn(async move { axum::serve(listener, router).await.expect("it serves") });
        Self { url, calls, server }
    }

    /// The calls so far.
    pub fn calls(&self) -> Vec<Call> {
        self.calls.lock().expect("no test panicked").clone()
    }

    /// The values of a number attribute in the new images that were delivered, by partition key, in order and with
    /// all repetitions.
    pub fn delivered(&self, key: &str, attribute: &str) -> BTreeMap<String, Vec<u64>> {
        delivered_by(&self.calls(), key, attribute)
    }
}

impl Drop for Function {
    fn drop(&mut self) {
        self.server.abort();
    }
}

/// [`Function::delivered`] for some of the calls.
pub fn delivered_by(calls: &[Call], key: &str, attribute: &str) -> BTreeMap<String, Vec<u64>> {
    let mut delivered: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for call in calls {
        for record in call.records().iter().take(call.done) {
            let change = &record["dynamodb"];
            let text = |value: &Value| value.as_str().expect("text").to_owned();
            let key = text(&change["Keys"][key]["S"]);
            let number = text(&change["NewImage"][attribute]["N"]).parse().expect("a number");
            delivered.entry(key).or_default().push(number);
        }
    }
    delivered
}

/// Waits until the answer is due.
async fn in_time(mut reply: Reply) -> Reply {
    loop {
        reply = match reply {
            Reply::Held(happened, then) => {
                happened.await;
                *then
            }
            Reply::Status(..) | Reply::Failed(_) => return reply,
        };
    }
}

fn done(event: &Value, reply: &Reply) -> usize {
    let records = event["Records"].as_array().map_or(&[][..], Vec::as_slice);
    let Reply::Status(200..300, body) = reply else { return 0 };
    let answer: Value = serde_json::from_str(body).unwrap_or_default();
    let failed = &answer["batchItemFailures"][0]["itemIdentifier"];
    records.iter().position(|record| &record["dynamodb"]["SequenceNumber"] == failed).unwrap_or(records.len())
}

fn into_response(reply: Reply) -> Response {
    match reply {
        Reply::Status(status, body) => {
            (StatusCode::from_u16(status).expect("a status"), body).into_response()
        }
        Reply::Failed(body) => ([("x-amz-function-error", "Unhandled")], body).into_response(),
        Reply::Held(_, then) => into_response(*then),
    }
}

/// Checks that each key's numbers are `0..count`, and that none was delivered before a smaller one. Repetitions are
/// allowed.
#[track_caller]
pub fn assert_in_order(delivered: &BTreeMap<String, Vec<u64>>, keys: usize, count: u64) {
    assert_eq!(delivered.len(), keys, "every key is delivered");
    for (key, numbers) in delivered {
        let mut next = 0;
        for number in numbers {
            assert!(*number <= next, "{key}: {number} came before {next} in {numbers:?}");
            next = next.max(number + 1);
        }
        assert_eq!(next, count, "{key}: {numbers:?}");
    }
}
