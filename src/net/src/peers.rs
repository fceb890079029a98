//! Connections to all other nodes.
//!
//! - [`Peers`] keeps one connection to every other node. All Raft messages of all groups to that node share one
//!   long-lived stream; messages that wait are sent together as one [`Frame`]. Responses come back on the same stream,
//!   matched by id. Pings on it show which nodes are alive and how far their clocks are apart.
//! - `serve_messages` is the other end of such a stream.
//! - A second stream on that connection carries small forwarded calls (`Peers::call`), which `serve_calls` executes.
//! - Where nothing between the nodes is in their way, `links` carry the messages and the calls. The streams then carry only pings.
//!
//! Every request has a timeout, chosen by the caller (`requests`). Entries wait for credit before they are queued (`flow`).
//! The queue to a node is bounded: when it is full, a request fails at once as [`Error::Unreachable`]. Without a connection it fails
//! when the next attempt to connect does. Raft retries by itself.
//!
//! Each pair of nodes has two connections, one for the requests of each node, instead of one for both. That costs one more
//! socket per pair, but no rules are needed for who connects and who responds after a failure.

mod calls;
mod error;
mod exchange;
mod flow;
mod framing;
mod links;
mod reach;
mod requests;
mod route;
mod snapshots;
mod watchdog;

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, MissedTickBehavior, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, service::interceptor::InterceptedService, transport::Channel};
use watertable_core::model::{format, id::NodeId, limits::RPC_BYTES_MAX};
use watertable_wire::rpc::{
    Connector, Presenting, Secrets, channel, connect_error, is_of_tls,
    wire::peer::{
        CallRequest, Frame, Generation, Hello, Member, Message, Ping, message::Body, peer_client::PeerClient,
    },
};

use self::{
    calls::Calls,
    flow::{Flow, Total},
    framing::Ticks,
    route::{Outbox, Route},
    snapshots::{SnapshotTurns, SourceTurns},
};
pub use self::{
    calls::{Call, serve_calls},
    error::Error,
    exchange::{MessageResponse, serve_messages},
    flow::{Credit, Lane},
    framing::LINK_MARK,
    links::IncomingLink,
    snapshots::SnapshotTurn,
};
use crate::proof::is_unproven;
use crate::threads::GroupThreads;

/// How long a node may take to accept a stream.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval, in pings, at which a node that was never reached is looked for at other addresses.
const SEARCH_PINGS: u32 = 10;
/// How often a lasting refusal by another node is logged.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// This node, as it introduces itself to the others.
#[derive(Clone, Debug)]
pub struct LocalNode {
    /// Id of the cluster.
    pub cluster_id: String,
    /// Id of this node.
    pub node: NodeId,
    /// Address at which the others reach it.
    pub address: String,
    /// The cluster's secret, which authenticates this node.
    pub secrets: watch::Sender<Secrets>,
}

/// A client for another node's internal API.
pub type NodeClient = PeerClient<InterceptedService<Channel, Presenting>>;

/// The connections to the other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    shared: Arc<Shared>,
}

/// The clocks of this node, in milliseconds.
pub struct Clocks {
    /// The time since 1970.
    pub wall: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// A clock that is never set, and also runs while the machine sleeps.
    pub monotonic: Arc<dyn Fn() -> u64 + Send + Sync>,
}

struct Shared {
    me: LocalNode,
    connector: Arc<dyn Connector>,
    clocks: Clocks,
    threads: GroupThreads,
    started: Instant,
    /// The monotonic clock at the start.
    started_ms: u64,
    /// How often nodes ping each other. A lost connection is dialled again after half of this.
    ping: Duration,
    peers: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    /// Where to look for nodes that are not at their known addresses.
    hints: Mutex<Vec<String>>,
    generation: Mutex<Generation>,
    ids: AtomicU64,
    in_flight: Total,
    snapshots: SnapshotTurns,
    /// Whether this node's disk hangs or is slow.
    is_stalled: AtomicBool,
    /// Counts changes of who is alive, and whose disk is stalled.
    liveness: watch::Sender<u64>,
    /// The message of another node that refused this one because it has left the cluster, or is an old copy.
    expelled: watch::Sender<Option<String>>,
}

impl Shared {
    /// Includes the time that the machine has slept: the clocks of other nodes have run meanwhile.
    fn up_ms(&self) -> u64 {
        (self.clocks.monotonic)().saturating_sub(self.started_ms)
    }

    /// The nodes that were not reached since this one started.
    fn never_reached(&self) -> Vec<u64> {
        self.peers
            .lock()
            .values()
            .filter(|peer| peer.state.lock().last_heard.is_none())
            .map(|peer| peer.node.0)
            .collect()
    }

    /// Adopts the address at which another node reaches a node that this one never has: both may have moved at once.
    fn on_located(&self, Member { node, address }: Member) {
        if let Some(peer) =
            self.peers.lock().get(&NodeId(node)).filter(|peer| peer.state.lock().last_heard.is_none())
        {
            peer.move_to(&address);
        }
    }

    fn hello_to(&self, peer: &Peer) -> Hello {
        Hello {
            cluster_id: self.me.cluster_id.clone(),
            node: self.me.node.0,
            address: self.me.address.clone(),
            to: peer.node.0,
            format: u32::from(format::NEWEST),
            generation: Some(*self.generation.lock()),
        }
    }

    /// The moments of the pings.
    fn ticks(&self) -> Ticks {
        Ticks { origin: self.started, interval: self.ping }
    }

    /// A node silent for longer than this counts as dead (until it responds again): four pings, and half of one for
    /// transit.
    fn silence_max(&self) -> Duration {
        self.ping * 9 / 2
    }
}

struct Peer {
    node: NodeId,
    known_since: Instant,
    address: watch::Sender<String>,
    /// The route of the gRPC stream.
    stream: Arc<Route>,
    /// The route of each group thread's latest link. It may be closed.
    links: Mutex<Vec<Option<Arc<Route>>>>,
    flow: Flow,
    snapshots: SourceTurns,
    /// Whether the node has said on the current connection that it accepts links.
    accepts_links: watch::Sender<bool>,
    state: Mutex<PeerState>,
    stop: watch::Sender<bool>,
}

impl Peer {
    /// The route for the messages of the groups on a thread.
    fn route(&self, thread: usize) -> Arc<Route> {
        let link = self.links.lock()[thread].clone();
        link.filter(|link| link.is_open()).unwrap_or_else(|| self.stream.clone())
    }

    fn move_to(&self, address: &str) {
        self.address.send_if_modified(|known| std::mem::replace(known, address.to_owned()) != address);
    }
}

#[derive(Default)]
struct PeerState {
    /// Its address in the catalog, if known.
    listed: Option<String>,
    last_heard: Option<Instant>,
    /// When the current connection was made, or the last one.
    connected: Option<Instant>,
    /// When a ping last showed that it is alive.
    last_alive: Option<Instant>,
    /// The nodes that it reaches, by its last ping.
    reached: Vec<u64>,
    is_stalled: bool,
    /// Whether its last ping reported that it reaches this node, too.
    reaches_us: bool,
    /// Its clock minus this node's uptime, ms: stays right when this node's clock is set.
    clock_ahead_ms: Option<i64>,
    clock_jump_ms: i64,
    is_full: bool,
    /// The highest generation that it has reported.
    generation: Generation,
    channel: Option<(String, Channel)>,
    /// The stream for calls of the current connection.
    calls: Calls,
    /// The same for the link, which is preferred.
    linked_calls: Calls,
    /// The error of the last connection attempt that the peer rejected, and when that error was logged. This limits the rate of warnings.
    refusal: Option<(String, Instant)>,
}

impl PeerState {
    /// Returns whether the generation can be that of the newest data directory.
    fn record_generation(&mut self, generation: Generation) -> bool {
        if generation.number >= self.generation.number {
            self.generation = generation;
        }
        generation.started_ms == self.generation.started_ms
    }
}

impl Peers {
    /// No peers yet. `ping`: how often nodes ping each other.
    pub fn new(
        me: LocalNode,
        connector: Arc<dyn Connector>,
        clocks: Clocks,
        ping: Duration,
        threads: GroupThreads,
    ) -> Self {
        let shared = Shared {
            me,
            connector,
            generation: Mutex::new(Generation { number: 0, started_ms: (clocks.wall)() }),
            started_ms: (clocks.monotonic)(),
            clocks,
            threads,
            started: Instant::now(),
            ping,
            peers: Mutex::default(),
            hints: Mutex::default(),
            ids: AtomicU64::new(1),
            in_flight: Total::default(),
            snapshots: SnapshotTurns::default(),
            is_stalled: AtomicBool::new(false),
            liveness: watch::Sender::new(0),
            expelled: watch::Sender::new(None),
        };
        Self { shared: Arc::new(shared) }
    }

    /// This node.
    pub fn local_node(&self) -> &LocalNode {
        &self.shared.me
    }

    /// The threads on which this node's groups and their links run.
    pub fn threads(&self) -> &GroupThreads {
        &self.shared.threads
    }

    /// Sets addresses at which other nodes may be, if all have moved and none knows where the others are.
    pub fn set_hints(&self, addresses: &[String]) {
        *self.shared.hints.lock() = addresses.to_vec();
    }

    /// The addresses of those of `nodes` that this node reaches.
    pub fn locate_all(&self, nodes: &[u64]) -> Vec<Member> {
        let reached = nodes.iter().map(|node| NodeId(*node)).filter(|node| self.reaches(*node));
        let peers = reached.filter_map(|node| self.peer(node).ok());
        peers.map(|peer| Member { node: peer.node.0, address: peer.address.borrow().clone() }).collect()
    }

    /// The generation of this node's data directory.
    pub fn generation(&self) -> Generation {
        *self.shared.generation.lock()
    }

    /// Sets the generation number that this node reports. It must be durable already.
    pub fn set_generation(&self, number: u64) {
        self.shared.generation.lock().number = number;
    }

    /// Records the generation with which a node introduces itself. `false`: it had a newer one before its restart.
    pub fn admit_generation(&self, node: NodeId, generation: Generation) -> bool {
        self.peer(node).map_or(true, |peer| peer.state.lock().record_generation(generation))
    }

    /// Sets the address of a node in the catalog. Returns a future for a new node: it keeps the connection open and must
    /// be run.
    pub fn set_address(
        &self,
        node: NodeId,
        address: &str,
    ) -> Option<impl Future<Output = ()> + Send + 'static> {
        self.update_address(node, address, true)
    }

    /// Sets the address that a node sends when it connects to this one. It applies until the address in the catalog changes:
    /// a node that has moved is in the catalog with its old address. Returns the same as `set_address`.
    pub fn on_hello(&self, node: NodeId, address: &str) -> Option<impl Future<Output = ()> + Send + 'static> {
        self.update_address(node, address, false)
    }

    fn update_address(
        &self,
        node: NodeId,
        address: &str,
        is_listed: bool,
    ) -> Option<impl Future<Output = ()> + Send + 'static + use<>> {
        if node == self.shared.me.node {
            return None;
        }
        let mut peers = self.shared.peers.lock();
        if let Some(peer) = peers.get(&node) {
            if is_listed {
                let listed = peer.state.lock().listed.replace(address.to_owned());
                if listed.is_none_or(|listed| listed == address) {
                    return None; // the node may have moved since
                }
            }
            peer.move_to(address);
            return None;
        }
        let (stream, outbox) = Route::new();
        let peer = Arc::new(Peer {
            node,
            known_since: Instant::now(),
            address: watch::Sender::new(address.to_owned()),
            stream,
            links: Mutex::new(vec![None; self.shared.threads.count()]),
            flow: Flow::new(&self.shared.in_flight),
            snapshots: SourceTurns::default(),
            accepts_links: watch::Sender::new(false),
            state: Mutex::new(PeerState {
                listed: is_listed.then(|| address.to_owned()),
                ..PeerState::default()
            }),
            stop: watch::Sender::new(false),
        });
        peers.insert(node, peer.clone());
        Some(keep_connected(self.shared.clone(), peer, outbox))
    }

    /// Closes the connections to nodes that are no longer members of the cluster.
    pub fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.shared.peers.lock().retain(|node, peer| {
            let keep = is_member(*node);
            if !keep {
                peer.stop.send_replace(true);
            }
            keep
        });
    }

    /// Waits until another node reports that this one has left the cluster, and returns its message.
    pub async fn wait_until_expelled(&self) -> String {
        let mut expelled = self.shared.expelled.subscribe();
        let reason = expelled.wait_for(Option::is_some).await.map(|reason| reason.clone());
        reason.ok().flatten().unwrap_or_default()
    }

    /// Whether another node has reported that this one has left the cluster.
    pub fn is_expelled(&self) -> bool {
        self.shared.expelled.borrow().is_some()
    }

    /// Closes all connections.
    pub fn close(&self) {
        self.retain(|_| false);
    }

    fn peer(&self, node: NodeId) -> Result<Arc<Peer>, Error> {
        self.shared.peers.lock().get(&node).cloned().ok_or(Error::Unreachable(node.0))
    }

    /// Waits for a turn to pull a snapshot from a node.
    pub async fn snapshot_turn(&self, node: NodeId, is_for_balance: bool) -> Result<SnapshotTurn, Error> {
        let source = self.peer(node)?;
        Ok(self.shared.snapshots.take(&source.snapshots, is_for_balance).await)
    }

    /// Sends a call on the stream for calls. `None`: nothing was sent, because that stream is not open or does not accept the
    /// call; use [`client`](Self::client).
    pub fn call(&self, node: NodeId, request: &CallRequest) -> Option<Call> {
        let peer = self.peer(node).ok()?;
        let state = peer.state.lock();
        let calls = if state.linked_calls.is_open() { &state.linked_calls } else { &state.calls };
        calls.call(request)
    }

    /// A gRPC client for calls to a node outside the streams.
    pub fn client(&self, node: NodeId) -> Result<NodeClient, Error> {
        let peer = self.peer(node)?;
        let address = peer.address.borrow().clone();
        let mut state = peer.state.lock();
        let channel = match &state.channel {
            Some((known, channel)) if *known == address => channel.clone(),
            _ => {
                let fresh = channel(self.shared.connector.clone(), &address)
                    .map_err(|_| Error::Unreachable(node.0))?;
                state.channel = Some((address, fresh.clone()));
                fresh
            }
        };
        Ok(client(&self.shared.me, channel))
    }

    /// Whether a node has responded recently and also reaches this one; always true for this node. A node that is
    /// reached but reaches nobody cannot lead anything.
    pub fn is_alive(&self, node: NodeId) -> bool {
        node == self.shared.me.node
            || (self.reaches(node) && self.peer(node).is_ok_and(|peer| peer.state.lock().reaches_us))
    }

    /// Whether a node has responded recently.
    pub fn reaches(&self, node: NodeId) -> bool {
        let silence_max = self.shared.silence_max();
        let heard = self.peer(node).ok().and_then(|peer| peer.state.lock().last_heard);
        heard.is_some_and(|heard| heard.elapsed() < silence_max)
    }

    /// Waits until a node is not alive, or its disk is stalled.
    pub async fn wait_until_unwell(&self, node: NodeId) {
        let mut liveness = self.liveness();
        while self.is_alive(node) && !self.is_stalled(node) {
            // When a node falls silent its connection ends, which changes `liveness`.
            if liveness.changed().await.is_err() {
                return;
            }
        }
    }

    /// Clock of that node minus this node's, milliseconds; `None` if not measured yet.
    pub fn clock_offset_ms(&self, node: NodeId) -> Option<i64> {
        if node == self.shared.me.node {
            return Some(0);
        }
        let ahead_ms = self.peer(node).ok().and_then(|peer| peer.state.lock().clock_ahead_ms)?;
        let own_ms = (self.shared.clocks.wall)().wrapping_sub(self.shared.up_ms()).cast_signed();
        Some(ahead_ms.saturating_sub(own_ms))
    }

    /// How far the clock of that node's machine has jumped, if the node does not follow it, milliseconds.
    pub fn clock_jump_ms(&self, node: NodeId) -> i64 {
        self.peer(node).map_or(0, |peer| peer.state.lock().clock_jump_ms)
    }

    /// Whether that node's disk is too full for more writes.
    pub fn is_full(&self, node: NodeId) -> bool {
        self.peer(node).is_ok_and(|peer| peer.state.lock().is_full)
    }

    /// Changes whenever a connection is made, fails or is lost, a node starts or stops reaching this one, or a disk
    /// stalls or recovers.
    pub fn liveness(&self) -> watch::Receiver<u64> {
        self.shared.liveness.subscribe()
    }
}

fn client(me: &LocalNode, channel: Channel) -> NodeClient {
    PeerClient::with_interceptor(channel, Presenting(Some(me.secrets.borrow().current.clone())))
        .max_decoding_message_size(4 * RPC_BYTES_MAX)
        .max_encoding_message_size(4 * RPC_BYTES_MAX)
}

/// Keeps a stream to a node, dialling again whenever it breaks.
async fn keep_connected(shared: Arc<Shared>, peer: Arc<Peer>, mut outbox: Outbox) {
    let mut stopped = peer.stop.subscribe();
    let dial = async {
        loop {
            let address = peer.address.borrow().clone();
            run_stream(&shared, &peer, &address, &mut outbox).await;
            outbox.clear();
            // The node may come back with an older version.
            peer.accepts_links.send_replace(false);
            // Whatever broke the stream may have broken the connection for calls, too. Its keep-alive would take seconds to notification.
            peer.state.lock().channel = None;
            shared.liveness.send_modify(|count| *count += 1);
            tokio::time::sleep(shared.ping / 2).await;
        }
    };
    tokio::select! {
        _ = async { tokio::join!(dial, search(&shared, &peer)) } => {}
        _ = stopped.wait_for(|stop| *stop) => {}
    }
}

/// Until a node has been reached once, sends it a hello at the hinted addresses. If it is at one, it connects back and
/// reports its address. The hint itself is not used as its address: it may be the name of a load balancer.
async fn search(shared: &Shared, peer: &Peer) {
    loop {
        tokio::time::sleep(shared.ping * SEARCH_PINGS).await;
        if peer.state.lock().last_heard.is_some() {
            return;
        }
        let known = peer.address.borrow().clone();
        let hints = shared.hints.lock().clone();
        for hint in hints.iter().filter(|hint| ![&known, &shared.me.address].contains(hint)) {
            let Ok(channel) = channel(shared.connector.clone(), hint) else { continue };
            let frames = tokio_stream::once(hello(shared, peer));
            // Any other node refuses a hello that is not addressed to it.
            let _ = timeout(CONNECT_TIMEOUT, client(&shared.me, channel).exchange(frames)).await;
        }
    }
}

/// The first frame of a stream.
fn hello(shared: &Shared, peer: &Peer) -> Frame {
    let hello = shared.hello_to(peer);
    Frame { messages: vec![Message { group: 0, id: 0, body: Some(Body::Hello(hello)) }] }
}

/// Runs one stream until it breaks.
async fn run_stream(shared: &Arc<Shared>, peer: &Arc<Peer>, address: &str, outbox: &mut Outbox) {
    let Ok(channel) = channel(shared.connector.clone(), address) else { return };
    let (frames, outbound) = mpsc::channel(8);
    if frames.send(hello(shared, peer)).await.is_err() {
        return;
    }
    let mut client = client(&shared.me, channel);
    let connecting = client.exchange(ReceiverStream::new(outbound));
    let mut inbound = match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(status)) => return on_refused(shared, peer, address, &status),
        Err(_) => return,
    };
    tracing::info!(node = peer.node.0, address, "connected");
    {
        let mut state = peer.state.lock();
        (state.last_heard, state.refusal) = (Some(Instant::now()), None);
        state.connected = state.last_heard;
    }
    shared.liveness.send_modify(|count| *count += 1);
    let mut moved = peer.address.subscribe();
    moved.mark_unchanged();
    // At the same moments to all nodes: one wake-up is enough.
    let mut pings = tokio::time::interval_at(shared.started, shared.ping);
    pings.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut unsent = None;
    let mut links = pin!(links::keep_open(shared, peer, address));
    let mut calls = pin!(run_call_stream(peer, client));
    loop {
        tokio::select! {
            // Wait for capacity here, not in `send`: silence must be noticed meanwhile.
            permit = frames.reserve(), if unsent.is_some() => match permit {
                Ok(permit) => permit.send(unsent.take().expect("the branch has this condition")),
                Err(_) => return,
            },
            // Only a ping tells a node before 0.5, which would misread what is in our logs, by its lack of links.
            frame = outbox.next_frame(), if unsent.is_none() && *peer.accepts_links.borrow() => unsent = Some(frame),
            frame = inbound.message() => match frame {
                Ok(Some(frame)) => on_frame(shared, peer, frame),
                Ok(None) | Err(_) => return,
            },
            _ = pings.tick() => {
                let is_silent = peer.state.lock().last_heard.is_none_or(|heard| heard.elapsed() > shared.silence_max());
                let ping = Body::Ping(Ping { now_ms: shared.up_ms(), sought: shared.never_reached(), ..Ping::default() });
                let ping = Frame { messages: vec![Message { group: 0, id: 0, body: Some(ping) }] };
                if is_silent {
                    return;
                }
                let _ = frames.try_send(ping); // a stream too busy for a ping shows anyway that this node is alive
            }
            _ = moved.changed() => return,
            () = &mut calls => return,
            () = &mut links => return,
        }
    }
}

/// Runs the stream for calls until it breaks.
async fn run_call_stream(peer: &Peer, mut client: NodeClient) {
    let (calls, guard) = Calls::new();
    let Ok(response) = client.calls(calls.outbound()).await else { return };
    let mut inbound = response.into_inner();
    peer.state.lock().calls = calls;
    while let Ok(Some(responses)) = inbound.message().await {
        guard.on_responses(responses);
    }
}

/// Handles the refusal of a connection by another node.
fn on_refused(shared: &Shared, peer: &Peer, address: &str, status: &tonic::Status) {
    let unproven = connect_error(status).filter(|why| is_unproven(*why)).map(ToString::to_string);
    let reason = unproven.as_deref().unwrap_or(status.message());
    let advice = match status.code() {
        Code::NotFound => return drop(shared.expelled.send_replace(Some(reason.to_owned()))),
        Code::FailedPrecondition => None,
        code if code == Code::PermissionDenied || is_of_tls(status) || unproven.is_some() => Some(
            "The two nodes may differ in --tls, or in the cluster's secret. If all nodes refuse this one, check its \
             --cluster-secret, and the secret in its node.json",
        ),
        _ => return,
    };
    let mut state = peer.state.lock();
    let is_known = |(logged, at): &(String, Instant)| logged == reason && at.elapsed() < REFUSAL_LOG_INTERVAL;
    if state.refusal.as_ref().is_some_and(is_known) {
        return;
    }
    state.refusal = Some((reason.to_owned(), Instant::now()));
    drop(state);
    tracing::warn!(node = peer.node.0, address, reason, advice, "connection refused");
}

fn on_frame(shared: &Shared, peer: &Peer, frame: Frame) {
    let heard = Instant::now();
    peer.state.lock().last_heard = Some(heard);
    for Message { id, body, .. } in frame.messages {
        match body {
            Some(Body::Ping(ping)) => {
                // The other clock was read about half a round trip ago.
                let up_ms = shared.up_ms();
                let read_ms = up_ms - up_ms.saturating_sub(ping.echo_ms) / 2;
                let mut state = peer.state.lock();
                state.clock_ahead_ms = Some(ping.now_ms.wrapping_sub(read_ms).cast_signed());
                (state.clock_jump_ms, state.is_full) = (ping.jump_ms, ping.is_full);
                state.record_generation(ping.generation.unwrap_or_default());
                let changed = (state.reaches_us, state.is_stalled) != (ping.reaches_you, ping.is_stalled);
                (state.reaches_us, state.is_stalled, state.reached) =
                    (ping.reaches_you, ping.is_stalled, ping.reached);
                state.last_alive = ping.reaches_you.then_some(heard).or(state.last_alive);
                drop(state);
                peer.accepts_links
                    .send_if_modified(|known| std::mem::replace(known, ping.accepts_links) != *known);
                ping.located.into_iter().for_each(|member| shared.on_located(member));
                if changed {
                    shared.liveness.send_modify(|count| *count += 1);
                }
            }
            Some(body) => peer.stream.on_response(id, body),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use watertable_wire::rpc::TcpConnector;

    #[tokio::test]
    async fn a_node_that_cannot_reach_us_is_reachable_but_not_alive() {
        let secrets = tokio::sync::watch::Sender::new(watertable_wire::rpc::Secret::of([0; 4]).into());
        let me = LocalNode { cluster_id: String::new(), node: NodeId(1), address: String::new(), secrets };
        let peers = Peers::new(
            me,
            Arc::new(TcpConnector),
            Clocks { wall: Arc::new(|| 0), monotonic: Arc::new(|| 0) },
            Duration::from_secs(1),
            GroupThreads::default(),
        );
        drop(peers.set_address(NodeId(2), "127.0.0.1:1").expect("a new node"));
        let peer = peers.peer(NodeId(2)).expect("it is known");
        assert!(!peers.reaches(NodeId(2)));
        for reaches_you in [false, true, false] {
            let ping = Body::Ping(Ping { reaches_you, ..Ping::default() });
            let frame = Frame { messages: vec![Message { group: 0, id: 0, body: Some(ping) }] };
            on_frame(&peers.shared, &peer, frame);
            assert!(peers.reaches(NodeId(2)));
            assert_eq!(peers.is_alive(NodeId(2)), reaches_you);
        }
    }

    #[tokio::test]
    async fn the_offset_of_a_dead_node_outlasts_a_sleep_of_this_machine() {
        let secrets = tokio::sync::watch::Sender::new(watertable_wire::rpc::Secret::of([0; 4]).into());
        let me = LocalNode { cluster_id: String::new(), node: NodeId(1), address: String::new(), secrets };
        let elapsed_ms = Arc::new(AtomicU64::new(0));
        let clock_from = |start_ms: u64| {
            let elapsed_ms = elapsed_ms.clone();
            Arc::new(move || start_ms + elapsed_ms.load(Ordering::Relaxed))
        };
        let clocks = Clocks { wall: clock_from(1_000_000), monotonic: clock_from(70) };
        let peers =
            Peers::new(me, Arc::new(TcpConnector), clocks, Duration::from_secs(1), GroupThreads::default());
        drop(peers.set_address(NodeId(2), "127.0.0.1:1").expect("a new node"));
        let ping = Body::Ping(Ping { now_ms: 1_000_025, ..Ping::default() });
        let frame = Frame { messages: vec![Message { group: 0, id: 0, body: Some(ping) }] };
        on_frame(&peers.shared, &peers.peer(NodeId(2)).expect("it is known"), frame);
        elapsed_ms.store(3_600_000, Ordering::Relaxed);
        assert_eq!(peers.clock_offset_ms(NodeId(2)), Some(25));
    }
}
