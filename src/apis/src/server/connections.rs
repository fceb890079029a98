//! Accepted connections: how many there may be, how long they may be idle, and which are closed when more come.
//!
//! Clients and other nodes use the same port. Every connection takes one of the files that the process may have open,
//! which the log, the stores and calls to other nodes need, too. So connections have a limit of their own
//! ([`Environment::connections_max`](watertable_runtime::Environment)). When it is reached:
//!
//! - Connections that wait for no response are closed: first those without a successful request, then the longest idle. A
//!   request waits for its response once it has arrived whole; before, it counts only for a moment ([`FRESH`]). A health
//!   check never does.
//! - If all connections wait for responses, a new one is accepted, but its requests are refused unless it is another
//!   node.
//! - Connections from other nodes are never closed: without them nothing can be written.
//!
//! A node that is not ready asks its clients to connect again, so that a load balancer can give them another node. HTTP/2
//! connections get a GOAWAY, and HTTP/1.1 connections are closed after their next response. Requests under way are finished.
//!
//! Over HTTP/2 one connection may carry thousands of requests at once, so their heads count towards the same memory
//! budget as their bodies (`node::Share`).

use std::{
    collections::BTreeMap,
    convert::Infallible,
    future::poll_fn,
    io,
    panic::AssertUnwindSafe,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    Router,
    body::{Body, Bytes, HttpBody},
    http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version, header, request::Parts},
};
use futures::{FutureExt, StreamExt, stream::BoxStream};
use http_body_util::Either;
use hyper::{
    body::{Frame, Incoming, SizeHint},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    sync::{Notify, Semaphore},
    time::Instant,
};
use tonic::Status;
use tower::ServiceExt;
use watertable_engine::{
    guard::Guarded,
    node::{Error, PeerService, Reservation, noting_writes},
    operations::batch::FirstAttempt,
};
use watertable_net::peers::{IncomingLink, LINK_MARK};
use watertable_wire::rpc::{FRAME_BYTES_MAX, Io, Remote};

use super::{
    access::{self, is_grpc, is_of_health},
    cluster_id::ClusterId,
    deadline, discovery,
    endpoint::Endpoint,
    probes::Probes,
    refused::{BatchAttempt, RefusedBatches, is_refusal},
    responses::{self, Responses},
    turns::{self, Turns},
};
use crate::{aws::response::respond, grpc::status};

/// How long a connection may take to make its first request.
const FIRST_REQUEST: Duration = Duration::from_secs(30);
/// How long an HTTP/1.1 connection may be idle between requests. Longer than load balancers keep idle connections
/// (Amazon 60 s, Google 600 s): otherwise they would send requests into connections that are being closed.
const IDLE_MAX: Duration = Duration::from_secs(650);
/// A connection this young may be another node that has not identified itself yet, so older ones are closed first. When
/// many come at once, only the newest are protected, up to this part of the maximum: otherwise silent connections would
/// push out those that make requests.
const FRESH: Duration = Duration::from_secs(1);
const FRESH_DIVISOR: usize = 4;
/// Approximate memory of the head of a request, and of each of its headers, bytes.
const HEAD_BYTES: usize = 2 * 1024;
const HEADER_BYTES: usize = 128;
/// How long a connection that is being closed may take to finish its last requests.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a node with clients checks that it is still ready.
const READINESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait after the system has refused a connection, usually because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// At the limit, this part of the maximum is closed at once: choosing connections means looking at all.
const EVICTION_DIVISOR: usize = 16;
/// Maximum size of the head of an HTTP/1.1 request, and of a piece of its body.
const BUFFER_BYTES_MAX: usize = 64 * 1024;
const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 32 * 1024 * 1024;
const STREAMS_MAX: u32 = 65_536;
/// A connection ends if so many of its requests are given up before they are looked at. Its other requests are then unknown,
/// so a client that times out under load should not reach that.
const RESET_STREAMS_MAX: usize = 4096;

/// The handlers of the port.
pub(super) struct Port {
    /// The router has it, too, but its many calls bypass the router.
    endpoint: Endpoint,
    router: Router,
    cluster: ClusterId,
    turns: Arc<Turns>,
    refused: RefusedBatches,
    responses: Arc<Responses>,
    probes: Arc<Probes>,
}

impl Port {
    pub(crate) fn new(endpoint: Endpoint, router: Router, probes: Arc<Probes>) -> Arc<Self> {
        let cluster = ClusterId::new(endpoint.guard.node().cluster_id());
        let node = endpoint.guard.node();
        let responses = Responses::new(node.response_memory().clone(), node.write_response_memory().clone());
        let router = router.with_state(()); // once for all requests
        Arc::new(Self {
            endpoint,
            cluster,
            router,
            turns: Turns::new(),
            refused: RefusedBatches::default(),
            responses,
            probes,
        })
    }
}

/// Accepts and serves connections until the node stops.
pub(super) async fn run(mut connections: BoxStream<'static, io::Result<Io>>, port: Arc<Port>) {
    let node = port.endpoint.guard.node();
    let max = node.environment().connections_max;
    node.spawn("turns", port.turns.clone().give());
    node.spawn("responses", port.responses.clone().cut_off_stalled());
    let guests = Arc::new(Guests { max, open: Mutex::default() });
    node.spawn("readiness", watch_readiness(port.probes.clone(), guests.clone()));
    let mut is_refused = false;
    // Closing takes a moment, so more than `max` connections may be open meanwhile.
    let places_max = max + max / 4 + 1;
    let places = Arc::new(Semaphore::new(places_max));
    loop {
        // If some connections are closing already, wait for them: closing more would hit those that have just come.
        if places.available_permits() == 0 && guests.count() == places_max {
            guests.evict();
        }
        let place = places.clone().acquire_owned().await.expect("it is never closed");
        let Some(connection) = connections.next().await else { break };
        match connection {
            Ok(io) => {
                is_refused = false;
                let guest = guests.enter(Instant::now());
                let executor = Executor { turns: port.turns.clone(), guest: guest.clone() };
                let attended =
                    Box::pin(serve(port.clone(), server(executor.clone()), guests.clone(), guest, io));
                node.spawn("connection", async move {
                    executor.turns.run(|| executor.guest.is_idle(), attended).await;
                    drop(place);
                });
            }
            Err(error) => {
                if !std::mem::replace(&mut is_refused, true) {
                    tracing::warn!(%error, "could not accept a connection: closing idle ones");
                }
                guests.evict();
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    node.fail("the listening socket closed".to_owned());
}

/// Sends the clients away while the node is not ready. Runs until the node stops.
async fn watch_readiness(probes: Arc<Probes>, guests: Arc<Guests>) {
    loop {
        tokio::time::sleep(READINESS_INTERVAL).await;
        if guests.has_clients() && !probes.keeps_clients().await {
            guests.send_clients_away();
        }
    }
}

/// Starts the requests of an HTTP/2 connection: each with a turn, unless they are another node's.
#[derive(Clone)]
struct Executor {
    turns: Arc<Turns>,
    guest: Arc<Guest>,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, request: F) {
        let turns = (!self.guest.is_node.load(Ordering::Relaxed)).then(|| self.turns.clone());
        let request = Box::pin(request); // or the task would have room for it twice
        TokioExecutor::new().execute(async move {
            if let Some(turns) = turns {
                turns.take().await;
            }
            request.await;
        });
    }
}

fn server(executor: Executor) -> auto::Builder<Executor> {
    let mut server = auto::Builder::new(executor);
    server.http1().timer(TokioTimer::new()).header_read_timeout(IDLE_MAX).max_buf_size(BUFFER_BYTES_MAX);
    server
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        // No pool counts this buffer, and a client that stalls keeps it even once it is cut off.
        .max_send_buf_size(responses::SLICE_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(RESET_STREAMS_MAX)
        .keep_alive_interval(Duration::from_secs(20));
    server
}

/// The headers that proxies add to the requests that they forward.
static FORWARDING_HEADERS: [HeaderName; 6] = [
    header::FORWARDED,
    header::VIA,
    HeaderName::from_static("x-forwarded-for"),
    HeaderName::from_static("x-forwarded-host"),
    HeaderName::from_static("x-forwarded-proto"),
    HeaderName::from_static("x-real-ip"),
];

/// Serves one connection until either side closes it.
async fn serve(
    port: Arc<Port>,
    server: auto::Builder<Executor>,
    guests: Arc<Guests>,
    guest: Arc<Guest>,
    io: Io,
) {
    let served = async {
        let io = match port.endpoint.guard.node().tls() {
            None => io,
            Some(tls) => match guest.unless_dismissed(tls.accept(io)).await {
                Some(secured) => secured?,
                None => return Ok(()),
            },
        };
        let remote = io.remote();
        // Later reads bypass this buffer, because they are larger.
        let mut io = BufReader::with_capacity(1, io);
        let Some(answered) =
            guest.unless_dismissed(port.endpoint.guard.node().answer_challenge(&mut io)).await
        else {
            return Ok(());
        };
        answered?;
        let Some(first) = guest.unless_dismissed(io.fill_buf()).await else { return Ok(()) };
        if first? == [LINK_MARK] {
            return Ok(serve_link(&port, &guest, Io::from(io, remote)).await?);
        }
        let service =
            service_fn(|request| handle(port.clone(), guest.clone(), remote, request, Instant::now()));
        let mut connection = pin!(server.serve_connection(TokioIo::new(io), service));
        tokio::select! {
            ended = after_others(&mut connection, || guest.awaits_several_responses()) => return ended,
            () = guest.is_overdue() => return Ok(()),
            () = guest.leave.notified() => {}
        }
        if guest.has_request() {
            connection.as_mut().graceful_shutdown();
            // A client that is only sent away may finish its calls, unless its connection is evicted meanwhile.
            if guests.contains(&guest) && !guest.is_surplus {
                tokio::select! {
                    ended = &mut connection => return ended,
                    () = guest.leave.notified() => {}
                }
            }
            return tokio::time::timeout(SHUTDOWN_TIMEOUT, connection).await.unwrap_or(Ok(()));
        }
        Ok(())
    };
    // A panic in a request is a bug, but ends only this connection.
    match AssertUnwindSafe(served).catch_unwind().await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(error, "a connection broke"),
        Err(_) => tracing::error!("a request panicked: its connection is closed"),
    }
    guests.leave(&guest);
}

/// Serves a link of another node. A refused link is simply closed.
async fn serve_link(port: &Port, guest: &Arc<Guest>, io: Io) -> io::Result<()> {
    let remote = io.remote();
    let Some(link) = guest.unless_dismissed(IncomingLink::read(io)).await else { return Ok(()) };
    if let Some(serving) = PeerService::of(port.endpoint.guard.node()).accept_link(link?, remote) {
        let _busy = guest.begin(true);
        serving.await;
    }
    Ok(())
}

/// Runs a connection. While it `is_busy`, it lets the tasks that are ready run first whenever it is woken: the responses
/// that they add leave with one system call.
async fn after_others<F: Future + Unpin>(mut connection: F, is_busy: impl Fn() -> bool) -> F::Output {
    let mut has_waited = false;
    let polled = poll_fn(|cx| {
        has_waited = !has_waited && is_busy();
        if has_waited {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        connection.poll_unpin(cx)
    });
    polled.await
}

async fn handle(
    port: Arc<Port>,
    guest: Arc<Guest>,
    remote: Remote,
    request: Request<Incoming>,
    arrived: Instant,
) -> Result<Response<ResponseBody>, Infallible> {
    let (mut head, body) = request.into_parts();
    let first_attempt = BatchAttempt::of(&head).filter(|attempt| port.refused.begin(*attempt));
    if first_attempt.is_some() {
        head.extensions.insert(FirstAttempt);
    }
    let node = port.endpoint.guard.node();
    guest.is_multiplexed.store(head.version == Version::HTTP_2, Ordering::Relaxed);
    // A proxy on this machine says so of clients that are not.
    let is_forwarded = || FORWARDING_HEADERS.iter().any(|name| head.headers.contains_key(name));
    let remote = Remote { is_local: remote.is_local && !is_forwarded(), ..remote };
    let is_node = access::is_node(node, &head, remote);
    let busy = guest.begin(is_node);
    let path = head.uri.path();
    // Probes are answered even when there is no memory for other requests.
    let is_probe = matches!(path, "/ready" | "/health" | "/metrics");
    let bytes = if is_probe { 0 } else { HEAD_BYTES + head.headers.len() * HEADER_BYTES };
    let is_call = !is_node && is_grpc(path);
    let names_cluster = is_call || path == "/ready";
    let waited = arrived.elapsed();
    let timeout = deadline::of_request(&head.headers);
    let is_of_health = is_of_health(path);
    let mut reset = Some(responses::reset_for(path));
    guest.has_work.fetch_or(!is_of_health, Ordering::Relaxed);
    let names_nodes = is_call && discovery::is_requested(&head.headers);
    let is_http_1 = head.version != Version::HTTP_2;
    let mut response = match (!is_node).then(|| node.reserve_memory(bytes)).transpose() {
        _ if is_call && let Some(refusal) = port.cluster.refusal(&head.headers) => refusal,
        _ if guest.is_surplus && !is_node => {
            guest.leave.notify_one();
            node.record_throttled();
            unavailable(path, "this node has too many connections: use another one, or try again")
        }
        Err(_) => throttled(&head),
        _ if turns::is_too_late(waited, timeout) && !is_node && !is_probe && !is_of_health => {
            node.record_throttled();
            throttled(&head)
        }
        Ok(share) => {
            let body = RequestBody {
                body,
                share: share.clone(),
                caller: None,
                busy: (!is_of_health).then(|| busy.clone()),
            };
            let late = || Status::deadline_exceeded("the call took longer than its client waits").into_http();
            let left = timeout.map(|timeout| timeout.saturating_sub(waited));
            let routed = noting_writes(route(&port, remote, head, body));
            let (mut response, has_written) =
                deadline::within(left, routed).await.unwrap_or_else(|| (late(), false));
            if has_written {
                reset = None;
            }
            if let Some(share) = share {
                share.release();
            }
            let is_refused = response.headers().get("grpc-status").is_some_and(|status| status != "0");
            if response.status().is_success() && !is_refused && !is_of_health {
                guest.is_served.store(true, Ordering::Relaxed);
                if names_nodes {
                    discovery::name_nodes_in(response.headers_mut(), &node.catalog(), node.id());
                }
            }
            response
        }
    };
    if let Some(attempt) = first_attempt.filter(|_| is_refusal(&response)) {
        port.refused.record(attempt);
    }
    if names_cluster {
        port.cluster.name_in(response.headers_mut());
    }
    if is_http_1 && guest.is_sent_away.load(Ordering::Relaxed) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response.map(|body| {
        // What goes to another node has a flow control of its own, and must not be cut off.
        let body = if is_node { Either::Left(body) } else { Either::Right(port.responses.body(body, reset)) };
        ResponseBody { body, _busy: busy }
    }))
}

/// Passes a request through the guard to its handler.
async fn route(port: &Port, remote: Remote, mut head: Parts, mut body: RequestBody) -> Response<Body> {
    let guarded = match access::admit(&port.endpoint.guard, &mut head, remote).await {
        Ok(guarded) => guarded,
        Err(refusal) => return *refusal,
    };
    // A gRPC call may stream in both directions for any time, so it counts as waiting from its start.
    if let Some(busy) = body.busy.as_ref().filter(|_| is_grpc(head.uri.path()) || body.is_end_stream()) {
        busy.wait();
    }
    if let Some(share) = &body.share {
        head.extensions.insert(share.clone());
    }
    match &guarded {
        Some(guarded) => drop(head.extensions.insert(guarded.clone())),
        None => drop(head.extensions.insert(remote)),
    }
    body.caller.clone_from(&guarded);
    let request = Request::from_parts(head, Body::new(body));
    if guarded.is_none() && request.method() == Method::POST && request.uri().path() == "/" {
        return port.endpoint.handle(request).await;
    }
    let Ok(response) = port.router.clone().oneshot(request).await;
    if let Some(guarded) = guarded {
        access::audit(&guarded, &response);
    }
    crate::grpc::with_pushed_body(response)
}

/// The response to a client of an overloaded node, which makes it back off.
fn throttled(head: &Parts) -> Response<Body> {
    match head.uri.path() {
        path if is_grpc(path) => status(&Error::Overloaded).into_http(),
        "/" if head.method == Method::POST => respond(None, Err(Error::Overloaded.into())),
        path => unavailable(path, "this node is too busy: nothing happened, try again"),
    }
}

/// The response to a client that is better off at another node.
fn unavailable(path: &str, reason: &'static str) -> Response<Body> {
    if is_grpc(path) {
        return Status::unavailable(reason).into_http();
    }
    let mut response = Response::new(Body::from(reason));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
}

/// The open connections.
struct Guests {
    max: usize,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    next: u64,
    guests: BTreeMap<u64, Arc<Guest>>,
}

impl Guests {
    /// Adds a new connection, and closes others if there are too many.
    fn enter(&self, now: Instant) -> Arc<Guest> {
        let mut open = self.open.lock();
        let is_full = open.guests.len() >= self.max && !open.evict(self.max, now);
        let id = open.next;
        open.next += 1;
        let guest = Arc::new(Guest {
            id,
            accepted_at: now,
            is_surplus: is_full,
            is_served: AtomicBool::new(false),
            is_multiplexed: AtomicBool::new(false),
            has_work: AtomicBool::new(false),
            is_sent_away: AtomicBool::new(false),
            leave: Notify::new(),
            is_node: AtomicBool::new(false),
            state: Mutex::new(GuestState { since: now, waiting: 0, arriving: None, has_request: false }),
        });
        open.guests.insert(id, guest.clone());
        guest
    }

    /// The number of connections, without those that are being closed.
    fn count(&self) -> usize {
        self.open.lock().guests.len()
    }

    /// Closes some connections that wait for no response.
    fn evict(&self) {
        self.open.lock().evict(self.max, Instant::now());
    }

    /// Whether the connection is open, and was not evicted.
    fn contains(&self, guest: &Guest) -> bool {
        self.open.lock().guests.contains_key(&guest.id)
    }

    fn has_clients(&self) -> bool {
        self.open.lock().guests.values().any(|guest| guest.is_client())
    }

    /// Asks all clients to connect again.
    fn send_clients_away(&self) {
        for guest in self.open.lock().guests.values().filter(|guest| guest.is_client()) {
            let is_new = !guest.is_sent_away.swap(true, Ordering::Relaxed);
            // Closing an idle HTTP/1.1 connection could hit a request on its way, whose outcome would then be unknown.
            if is_new && guest.is_multiplexed.load(Ordering::Relaxed) {
                guest.leave.notify_one();
            }
        }
    }

    fn leave(&self, guest: &Guest) {
        self.open.lock().guests.remove(&guest.id);
    }
}

impl Open {
    /// Closes a part of `max` connections that wait for no response; `false`: there are none.
    fn evict(&mut self, max: usize, now: Instant) -> bool {
        // The oldest first.
        let mut fresh: Vec<u64> =
            self.guests.values().filter(|it| it.is_fresh(now)).map(|it| it.id).collect();
        let safe = fresh.split_off(fresh.len().saturating_sub((max / FRESH_DIVISOR).max(1)));
        let idle = self.guests.values().filter_map(|guest| {
            let claim = guest.claim(now)?;
            Some((safe.binary_search(&guest.id).is_ok(), claim, guest.id))
        });
        let mut idle: Vec<_> = idle.collect();
        idle.sort_unstable();
        for (.., id) in idle.iter().take((max / EVICTION_DIVISOR).max(1)) {
            if let Some(guest) = self.guests.remove(id) {
                guest.leave.notify_one();
            }
        }
        !idle.is_empty()
    }
}

/// One connection.
struct Guest {
    id: u64,
    accepted_at: Instant,
    /// It arrived at the limit: it is served only if it is another node.
    is_surplus: bool,
    /// Whether one of its requests has succeeded, other than health checks.
    is_served: AtomicBool,
    /// Whether it speaks HTTP/2.
    is_multiplexed: AtomicBool,
    /// Whether it is another node's.
    is_node: AtomicBool,
    /// Whether it has had a request other than a check of gRPC's health service.
    has_work: AtomicBool,
    /// Whether it was asked to connect again, because the node was not ready.
    is_sent_away: AtomicBool,
    /// Notified when the connection must close.
    leave: Notify,
    state: Mutex<GuestState>,
}

struct GuestState {
    /// When it was accepted, or its last request ended.
    since: Instant,
    /// Requests that wait for their responses.
    waiting: usize,
    /// When the newest request began that has not arrived whole.
    arriving: Option<Instant>,
    has_request: bool,
}

/// The order in which connections are closed that wait for no response: the lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Silent(Instant),
    Idle(Instant),
}

impl Guest {
    /// `None`: it must stay, as it is another node or waits for a response.
    fn claim(&self, now: Instant) -> Option<Claim> {
        let state = self.state.lock();
        let is_arriving = state.arriving.is_some_and(|begun| now.duration_since(begun) < FRESH);
        let since = state.arriving.unwrap_or(state.since);
        match self.is_served.load(Ordering::Relaxed) {
            _ if self.is_node.load(Ordering::Relaxed) || state.waiting > 0 || is_arriving => None,
            true => Some(Claim::Idle(since)),
            false => Some(Claim::Silent(since)),
        }
    }

    /// Whether it is new, and none of its requests has succeeded yet.
    fn is_fresh(&self, now: Instant) -> bool {
        !self.is_served.load(Ordering::Relaxed) && now.duration_since(self.accepted_at) < FRESH
    }

    /// A health checker is no client: it asks about this very node, and a GOAWAY could cancel its question.
    fn is_client(&self) -> bool {
        self.has_work.load(Ordering::Relaxed) && !self.is_node.load(Ordering::Relaxed)
    }

    /// Whether it is a client's, and has no request that waits for its response.
    fn is_idle(&self) -> bool {
        !self.is_node.load(Ordering::Relaxed) && self.state.lock().waiting == 0
    }

    fn awaits_several_responses(&self) -> bool {
        self.is_multiplexed.load(Ordering::Relaxed) && self.state.lock().waiting > 1
    }

    fn has_request(&self) -> bool {
        self.state.lock().has_request
    }

    /// Returns if no request arrives in time; otherwise never.
    async fn is_overdue(&self) {
        tokio::time::sleep_until(self.accepted_at + FIRST_REQUEST).await;
        if self.has_request() {
            std::future::pending().await
        }
    }

    /// Runs a step that comes before the first request. `None`: the connection is overdue, or must close.
    async fn unless_dismissed<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            result = step => Some(result),
            () = self.is_overdue() => None,
            () = self.leave.notified() => None,
        }
    }

    /// Begins a request.
    fn begin(self: &Arc<Self>, is_node: bool) -> Arc<Busy> {
        let mut state = self.state.lock();
        state.has_request = true;
        state.arriving = Some(Instant::now());
        self.is_node.fetch_or(is_node, Ordering::Relaxed);
        Arc::new(Busy { guest: self.clone(), waits: AtomicBool::new(false) })
    }
}

/// A request that is not answered yet.
struct Busy {
    guest: Arc<Guest>,
    /// Whether it waits for its response.
    waits: AtomicBool,
}

impl Busy {
    /// Counts the request as waiting for its response from now on.
    fn wait(&self) {
        if !self.waits.swap(true, Ordering::Relaxed) {
            let mut state = self.guest.state.lock();
            state.waiting += 1;
            state.arriving = None;
        }
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut state = self.guest.state.lock();
        match *self.waits.get_mut() {
            true => state.waiting -= 1,
            false => state.arriving = None,
        }
        state.since = Instant::now();
    }
}

/// The body of a request. Its bytes are taken from the budget as they arrive. Once all have arrived, the request waits
/// for its response.
struct RequestBody<B = Incoming> {
    body: B,
    /// `None`: a request from another node, whose bytes are not counted.
    share: Option<Reservation>,
    busy: Option<Arc<Busy>>,
    /// Must still be authorized whenever more arrives.
    caller: Option<Guarded>,
}

impl<B: HttpBody<Data = Bytes, Error: Into<axum::BoxError>> + Unpin> HttpBody for RequestBody<B> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = std::task::ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Err(denied)) = self.caller.as_ref().map(Guarded::reauthorize) {
            return Poll::Ready(Some(Err(status(&denied))));
        }
        if (frame.is_none() || self.body.is_end_stream())
            && let Some(busy) = self.busy.take()
        {
            busy.wait();
        }
        Poll::Ready(frame.map(|frame| {
            let frame = frame.map_err(|error| Status::from_error(error.into()))?;
            if let (Some(share), Some(data)) = (&self.share, frame.data_ref()) {
                let full = |_| Status::resource_exhausted("too many requests at once, nothing happened");
                share.grow(data.len()).map_err(full)?;
            }
            Ok(frame)
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a response. The request ends when it is dropped.
struct ResponseBody {
    body: Either<Body, responses::ResponseBody>,
    _busy: Arc<Busy>,
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::BoxError>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
#[path = "connections_test.rs"]
mod tests;
