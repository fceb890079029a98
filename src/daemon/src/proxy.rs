//! `proxy`: one address for a whole cluster, for clients that know only one, as AWS's SDKs do.
//!
//! Each request goes to a node that says it is `/ready`, or waits for one. A client stays with one node for as long as
//! that is ready (`affinity`). Nodes of another cluster get no requests (`choice`).
//!
//! Requests pass unchanged, so signatures stay valid and the proxy needs no key. It never sends a request twice: if a
//! node is lost during one, the answer is *unknown*, and the client's own retry goes to another node and counts once.

mod affinity;
mod choice;

use std::{
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use axum::{
    BoxError,
    body::Body,
    response::{IntoResponse, Response},
};
use futures::future::{BoxFuture, LocalBoxFuture};
use http_body_util::BodyExt;
use hyper::{
    Request, StatusCode, Uri,
    body::Incoming,
    client::conn::http2::{self, SendRequest},
    header::{CONNECTION, CONTENT_TYPE, FORWARDED, HOST, HeaderValue},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use parking_lot::Mutex;
use serde_json::json;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use self::{
    affinity::Affinity,
    choice::{Answer, Choice},
};
use watertable_wire::rpc::{
    CLUSTER_HEADER, Connector, MINORITY_HEADER, Remote, SecureConnector, TcpConnector, describe_connect_error,
};

use super::{Error, Global, global::address_in, logging, signals::signalled};

/// How often each node is asked whether it is ready.
const PROBE: Duration = Duration::from_millis(250);
/// A node that is silent for this long is lost.
const SILENCE: Duration = Duration::from_secs(3);
/// How long a connection may take to send its first byte.
const FIRST_BYTE: Duration = Duration::from_secs(30);
/// How long a connection may be idle, as at a node.
const IDLE: Duration = Duration::from_secs(650);
/// More clients wait until others have left.
const CONNECTIONS_MAX: usize = 10_000;
/// A node ends a connection with a much larger head, and with it the requests of all clients.
const HEAD_BYTES_MAX: usize = 12 * 1024;
/// All requests share one connection to a node. Clients that do not read their answers must not use up its window.
const STREAM_WINDOW_BYTES: u32 = 128 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// The arguments.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  watertable proxy --endpoint 10.0.0.1:8000,10.0.0.2:8000,10.0.0.3:8000")]
pub struct Arguments {
    /// Address to listen on, without TLS. If the nodes have TLS, it must be a loopback address.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8000")]
    listen: String,
}

/// What is known of the endpoints, in their order.
struct Nodes {
    /// Each, while it is ready.
    ready: Vec<Option<ReadyNode>>,
    choice: Choice,
}

#[derive(Clone)]
struct ReadyNode {
    connection: SendRequest<Body>,
    /// Whether it does not reach most nodes. It then serves only some tables, so it is the last resort.
    is_in_minority: bool,
}

struct Proxy {
    nodes: watch::Sender<Nodes>,
    affinity: Mutex<Affinity>,
    connector: Arc<dyn Connector>,
    /// How long a request waits for a node.
    node_timeout: Duration,
}

/// Runs the proxy until a signal stops it.
pub fn run(global: Global, arguments: Arguments) -> LocalBoxFuture<'static, Result<(), Error>> {
    Box::pin(async move { serve(&global, arguments).await })
}

async fn serve(global: &Global, Arguments { listen }: Arguments) -> Result<(), Error> {
    global.client()?; // checks the addresses
    if global.endpoint.iter().any(|url| address_in(url) == listen) {
        return Err(Error::Invalid(format!(
            "the proxy would call itself at {listen}: name the nodes with --endpoint, or set --listen"
        )));
    }
    let (address, serving) = bind(global, &listen).await?;
    logging::log_to_stderr("info", "text")?;
    tracing::info!(%address, "listening");
    tokio::select! {
        () = serving => {}
        () = signalled() => {}
    }
    Ok(())
}

/// Listens for the clients of the nodes in `global`. Returns the address, and what serves it for ever.
pub async fn bind(global: &Global, listen: &str) -> Result<(SocketAddr, BoxFuture<'static, ()>), Error> {
    let addresses: Vec<String> = global.endpoint.iter().map(|url| address_in(url).to_owned()).collect();
    let failed = |error| Error::Node(format!("cannot listen at {listen}: {error}"));
    let listener = TcpListener::bind(listen).await.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    let connector: Arc<dyn Connector> = match global.options()?.authorities {
        None => Arc::new(TcpConnector),
        Some(trusted) if address.ip().is_loopback() => {
            Arc::new(SecureConnector::new(Arc::new(TcpConnector), trusted, "h2"))
        }
        Some(_) => {
            return Err(Error::Invalid(
                "the nodes have TLS and the proxy has none: it must listen at 127.0.0.1".to_owned(),
            ));
        }
    };
    let nodes = watch::Sender::new(Nodes {
        ready: vec![None; addresses.len()],
        choice: Choice::new(addresses.len()),
    });
    let affinity = Mutex::new(Affinity::new());
    let proxy = Arc::new(Proxy { nodes, affinity, connector, node_timeout: global.timeout });
    let serving = async move {
        let mut watchers = JoinSet::new();
        for (at, address) in addresses.into_iter().enumerate() {
            let proxy = proxy.clone();
            watchers.spawn(async move { proxy.watch(at, &address).await });
        }
        proxy.accept(listener).await;
    };
    Ok((address, Box::pin(serving)))
}

impl Proxy {
    /// Keeps a connection to one node.
    async fn watch(&self, at: usize, address: &str) {
        let mut told = String::new();
        loop {
            let Err(error) = self.probe(at, address).await;
            let why = describe_connect_error(address, &*error);
            if self.offer(at, Answer::Silent, None) || why != told {
                tracing::warn!("{why}");
            }
            told = why;
            sleep(PROBE).await;
        }
    }

    /// Connects to a node, and offers it whenever it is ready, until the connection is lost.
    async fn probe(&self, at: usize, address: &str) -> Result<Infallible, BoxError> {
        let io = timeout(SILENCE, self.connector.connect(address.to_owned())).await??;
        let (mut node, connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PROBE * 2)
            .keep_alive_timeout(SILENCE)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(TokioIo::new(io))
            .await?;
        let probing = async {
            let mut reported = None;
            loop {
                let request = Request::get(format!("http://{address}/ready")).body(Body::empty())?;
                let mut is_ready = false;
                let mut is_in_minority = false;
                let mut named = Answer::Silent;
                if let Ok(answer) = timeout(SILENCE, node.send_request(request)).await {
                    let answer = answer?;
                    is_ready = answer.status().is_success();
                    is_in_minority = answer.headers().contains_key(MINORITY_HEADER);
                    let cluster = answer.headers().get(CLUSTER_HEADER).and_then(|id| id.to_str().ok());
                    named = cluster.map_or(Answer::Silent, |id| Answer::Of(id.to_owned()));
                    answer.collect().await?; // an answer that is dropped counts as an abuse of the connection
                }
                let ready = is_ready.then(|| ReadyNode { connection: node.clone(), is_in_minority });
                if self.offer(at, named, ready) {
                    tracing::info!(node = address, "{}", if is_ready { "ready" } else { "not ready" });
                }
                self.report_other_cluster(at, address, &mut reported);
                sleep(PROBE).await;
            }
        };
        tokio::select! {
            failed = probing => failed,
            _ = connection => Err("the connection has ended".into()),
        }
    }

    /// Records what a node has answered. Returns whether its readiness has changed.
    fn offer(&self, at: usize, answer: Answer, node: Option<ReadyNode>) -> bool {
        let has_changed = node.is_some() != self.nodes.borrow().ready[at].is_some();
        self.nodes.send_if_modified(|nodes| {
            nodes.ready[at] = node;
            let before = nodes.choice.cluster().map(str::to_owned);
            let is_news = nodes.choice.record(at, answer);
            if before.is_some() && before.as_deref() != nodes.choice.cluster() {
                tracing::warn!(
                    before,
                    now = nodes.choice.cluster(),
                    "requests go to a different cluster from now on"
                );
            }
            is_news || has_changed
        });
        has_changed
    }

    /// Logs that a node belongs to another cluster, unless that is the one `reported` before.
    fn report_other_cluster(&self, at: usize, address: &str, reported: &mut Option<String>) {
        let choice = &self.nodes.borrow().choice;
        let other = choice.other_cluster_at(at);
        if other.is_some() && other != reported.as_deref() {
            let served = choice.cluster();
            tracing::error!(
                node = address,
                other,
                served,
                "this node is of ANOTHER CLUSTER, and gets no requests"
            );
        }
        *reported = other.map(str::to_owned);
    }

    /// The node of a client. Waits until one is ready.
    async fn node_for(&self, client: IpAddr) -> Option<SendRequest<Body>> {
        let mut offers = self.nodes.subscribe();
        let chosen = async {
            loop {
                if let Some(node) = self.choose(client, &offers.borrow_and_update()) {
                    return Some(node);
                }
                offers.changed().await.ok()?;
            }
        };
        timeout(self.node_timeout, chosen).await.ok()?
    }

    fn choose(&self, client: IpAddr, nodes: &Nodes) -> Option<SendRequest<Body>> {
        let is_open = |at: &usize| nodes.ready[*at].as_ref().is_some_and(|node| !node.connection.is_closed());
        let mut ready: Vec<usize> =
            (0..nodes.ready.len()).filter(is_open).filter(|at| nodes.choice.allows(*at)).collect();
        let is_preferred = |at: &usize| nodes.ready[*at].as_ref().is_some_and(|node| !node.is_in_minority);
        if ready.iter().any(is_preferred) {
            ready.retain(is_preferred);
        }
        let mut affinity = self.affinity.lock();
        nodes.ready[affinity.node_for(client, &ready)?].as_ref().map(|node| node.connection.clone())
    }

    async fn accept(self: &Arc<Self>, listener: TcpListener) {
        let mut clients = JoinSet::new();
        loop {
            tokio::select! {
                Some(_) = clients.join_next() => {}
                accepted = listener.accept(), if clients.len() < CONNECTIONS_MAX => match accepted {
                    Ok((client, from)) => drop(clients.spawn(self.clone().attend(client, from))),
                    Err(error) => {
                        tracing::warn!(%error, "could not accept a connection");
                        sleep(PROBE).await;
                    }
                },
            }
        }
    }

    async fn attend(self: Arc<Self>, client: TcpStream, from: SocketAddr) -> Result<(), BoxError> {
        client.set_nodelay(true)?;
        timeout(FIRST_BYTE, client.peek(&mut [0])).await??;
        // Nodes without access keys trust their own machine. A stranger must not borrow that trust.
        let is_local = Remote::new(from, client.local_addr().ok()).is_local;
        let forwarded = HeaderValue::try_from(format!("for=\"{from}\""))?;
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.headers_mut().remove(CONNECTION); // the headers that it names would be dropped
            if !is_local {
                request.headers_mut().append(FORWARDED, forwarded.clone());
            }
            self.clone().forward(from.ip(), request.map(Body::new))
        });
        let mut server = auto::Builder::new(TokioExecutor::new());
        server.http1().timer(TokioTimer::new()).header_read_timeout(IDLE);
        server.http2().timer(TokioTimer::new()).keep_alive_interval(FIRST_BYTE);
        server.serve_connection(TokioIo::new(client), service).await
    }

    async fn forward(
        self: Arc<Self>,
        client: IpAddr,
        mut request: Request<Body>,
    ) -> Result<Response, axum::http::Error> {
        let is_grpc = request
            .headers()
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"));
        if request.uri().authority().is_none() {
            let host = request.headers().get(HOST).map_or(&b"localhost"[..], HeaderValue::as_bytes);
            *request.uri_mut() = Uri::builder()
                .scheme("http")
                .authority(host)
                .path_and_query(request.uri().to_string())
                .build()?;
        }
        let headers = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
        if request.uri().to_string().len() + request.method().as_str().len() + headers.sum::<usize>()
            > HEAD_BYTES_MAX
        {
            return Ok(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE.into_response());
        }
        while let Some(mut node) = self.node_for(client).await {
            match node.try_send_request(request).await.map_err(|mut error| error.take_message()) {
                Ok(answer) => return Ok(answer.map(Body::new)),
                Err(Some(unsent)) => request = unsent,
                Err(None) => return Ok(UNKNOWN.answer(is_grpc)),
            }
            tokio::task::yield_now().await;
        }
        Ok(UNAVAILABLE.answer(is_grpc))
    }
}

/// An answer of the proxy itself, with the codes that a node would give.
struct Refusal {
    status: StatusCode,
    exception: &'static str,
    grpc_status: &'static str,
    message: &'static str,
}

const UNKNOWN: Refusal = Refusal {
    status: StatusCode::INTERNAL_SERVER_ERROR,
    exception: "InternalServerError",
    grpc_status: "10",
    message: "the node was lost during the request: it may have happened",
};
const UNAVAILABLE: Refusal = Refusal {
    status: StatusCode::SERVICE_UNAVAILABLE,
    exception: "ServiceUnavailable",
    grpc_status: "14",
    message: "no node of the cluster is ready: nothing happened",
};

impl Refusal {
    fn answer(self, is_grpc: bool) -> Response {
        let Self { status, exception, grpc_status, message } = self;
        if is_grpc {
            return [
                ("content-type", "application/grpc"),
                ("grpc-status", grpc_status),
                ("grpc-message", message),
            ]
            .into_response();
        }
        let body =
            json!({ "__type": format!("com.amazonaws.dynamodb.v20120810#{exception}"), "message": message });
        (status, [(CONTENT_TYPE, "application/x-amz-json-1.0")], body.to_string()).into_response()
    }
}
