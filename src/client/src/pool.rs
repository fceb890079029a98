//! The known nodes and the connections to them.
//!
//! A node that does not answer is skipped for a time (`DOWN`) that grows while it stays silent. So an
//! address that is not reachable from here (a cluster behind address translation) is not tried by every call.
//!
//! The cluster also names its nodes in a header. Those are a reserve: they get calls only while no other node is left.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;
use watertable_core::backoff::Backoff;
use watertable_wire::rpc::{Authorities, Connector, FRAME_BYTES_MAX, SecureConnector, connect_within};

use super::Options;
use super::binding::Binding;
use super::error::{Error, Kind};

const DOWN: Backoff = Backoff::from_millis(500, 30_000);
/// How long a node counts as slow after it was.
pub(super) const SLOW_FOR: Duration = Duration::from_secs(10);
/// How often to ask the cluster for its nodes.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Largest message in either direction.
pub(super) const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// One node and its connections.
pub(super) struct Node {
    /// "host:port".
    pub address: String,
    dialer: Dialer,
    channels: Vec<Channel>,
    turn: AtomicUsize,
    silences: AtomicU32,
    /// Until when to skip the node, in milliseconds since the pool was created; 0: do not skip it.
    down_until_ms: AtomicU64,
    /// When it was last slow to answer a bundle.
    slow: Mutex<Option<Instant>>,
}

impl Node {
    /// Whether it has lately been slow to answer a bundle.
    pub(super) fn is_slow(&self) -> bool {
        self.slow.lock().is_some_and(|at| at.elapsed() < SLOW_FOR)
    }

    /// Notes that it is slow to answer a bundle.
    pub(super) fn was_slow(&self) {
        *self.slow.lock() = Some(Instant::now());
    }

    /// A channel to the node; round robin.
    pub(super) fn channel(&self) -> Channel {
        if let [only] = self.channels.as_slice() {
            return only.clone();
        }
        self.channels[self.turn.fetch_add(1, Ordering::Relaxed) % self.channels.len()].clone()
    }

    /// A new channel, for a stream that may fill the window of its connection.
    pub(super) fn own_channel(&self) -> Channel {
        // Once the call has begun, the channel is dropped. hyper then takes the connection for idle, and would not ping it.
        self.dialer.channel_to(&self.dialer.endpoint.clone().keep_alive_while_idle(true))
    }
}

/// Makes channels to one node.
struct Dialer {
    endpoint: Endpoint,
    address: String,
    connector: Arc<dyn Connector>,
    timeout: Duration,
}

impl Dialer {
    /// A channel that connects on first use, and again after a failure.
    fn channel(&self) -> Channel {
        self.channel_to(&self.endpoint)
    }

    fn channel_to(&self, endpoint: &Endpoint) -> Channel {
        let (connector, address) = (self.connector.clone(), self.address.clone());
        let timeout = self.timeout;
        endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
            let connecting = connector.connect(address.clone());
            let address = address.clone();
            async move {
                let connected = connect_within(timeout, connecting).await;
                connected.map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))
            }
        }))
    }
}

/// All known nodes.
pub(super) struct Pool {
    /// First the nodes the client was given, in that order, then those it has learned of.
    nodes: Mutex<Vec<Arc<Node>>>,
    /// The nodes that the cluster has named last. Locked alone, or after `nodes`.
    reserve: Mutex<Vec<Arc<Node>>>,
    /// When to ask for them again, in milliseconds since the pool was created.
    discovery_due_ms: AtomicU64,
    /// How many it was given.
    given: usize,
    /// Locked alone, or after `nodes`.
    binding: Mutex<Binding>,
    turn: AtomicUsize,
    born: Instant,
    options: Options,
    connector: Arc<dyn Connector>,
}

impl Pool {
    /// A pool of the nodes at these addresses. Errors: `Invalid` for an invalid address or an empty list.
    pub(super) fn new(
        endpoints: &[String],
        options: &Options,
        connector: Arc<dyn Connector>,
    ) -> Result<Self, Error> {
        let is_secure = endpoints.iter().any(|endpoint| endpoint.trim().starts_with("https://"));
        let connector = match options.authorities.clone().or_else(|| is_secure.then(Authorities::of_machine))
        {
            Some(authorities) => Arc::new(SecureConnector::new(connector, authorities, "h2")),
            None => connector,
        };
        let mut pool = Self {
            nodes: Mutex::default(),
            reserve: Mutex::default(),
            discovery_due_ms: AtomicU64::new(0),
            given: 0,
            binding: Mutex::default(),
            turn: AtomicUsize::new(0),
            born: Instant::now(),
            options: options.clone(),
            connector,
        };
        for endpoint in endpoints {
            pool.node(parse(endpoint)?)?;
        }
        pool.given = pool.addresses().len();
        if pool.given == 0 {
            return Err(Error::local(Kind::Invalid, "no endpoint was given"));
        }
        Ok(pool)
    }

    /// The node at "host:port"; added if it is new. Errors: `Invalid` for an invalid address.
    pub(super) fn node(&self, address: &str) -> Result<Arc<Node>, Error> {
        let mut nodes = self.nodes.lock();
        if let Some(node) = nodes.iter().find(|node| node.address == address) {
            return Ok(node.clone());
        }
        let reserved = self.reserve().iter().find(|node| node.address == address).cloned();
        let node = reserved.map_or_else(|| self.new_node(address), Ok)?;
        nodes.push(node.clone());
        Ok(node)
    }

    fn new_node(&self, address: &str) -> Result<Arc<Node>, Error> {
        let dialer = Dialer {
            endpoint: self.endpoint(address)?,
            address: address.to_owned(),
            connector: self.connector.clone(),
            timeout: self.options.connect_timeout,
        };
        Ok(Arc::new(Node {
            address: address.to_owned(),
            channels: (0..self.options.channels_per_node.max(1)).map(|_| dialer.channel()).collect(),
            dialer,
            turn: AtomicUsize::new(0),
            silences: AtomicU32::new(0),
            down_until_ms: AtomicU64::new(0),
            slow: Mutex::default(),
        }))
    }

    fn reserve(&self) -> MutexGuard<'_, Vec<Arc<Node>>> {
        self.reserve.lock()
    }

    /// Whether a call should ask for the cluster's nodes.
    pub(super) fn is_discovery_due(&self) -> bool {
        self.discovery_due_ms.load(Ordering::Relaxed) <= self.now_ms()
    }

    pub(super) fn never_discover(&self) {
        self.discovery_due_ms.store(u64::MAX, Ordering::Relaxed);
    }

    /// Replaces the reserve by the addresses that an answer names, with commas between them.
    pub(super) fn discover(&self, addresses: &str) {
        let due_ms = self.now_ms() + DISCOVERY_INTERVAL.as_millis() as u64;
        self.discovery_due_ms.fetch_max(due_ms, Ordering::Relaxed);
        let nodes = self.nodes.lock();
        let mut reserve = self.reserve();
        let is_new = |address: &&str| nodes.iter().all(|node| node.address != *address);
        let node_at = |address: &str| {
            let known = reserve.iter().find(|node| node.address == address).cloned();
            known.or_else(|| self.new_node(address).ok())
        };
        *reserve = addresses.split(',').filter(is_new).filter_map(node_at).collect();
    }

    /// The next node, round robin, that is neither skipped nor `avoid`. If there is none, such a node of the reserve, or
    /// else any node. Until one has answered, it is the first such node.
    pub(super) fn any(&self, avoid: Option<&Arc<Node>>) -> Arc<Node> {
        let nodes = self.nodes.lock();
        let has_left = self.has_left_cluster();
        let nodes = if has_left { &nodes[..self.given] } else { &nodes[..] };
        let turn = if self.binding().is_settled() { self.turn.fetch_add(1, Ordering::Relaxed) } else { 0 };
        let in_turn = || (0..nodes.len()).map(|step| &nodes[(turn + step) % nodes.len()]);
        let other = |node: &&Arc<Node>| avoid.is_none_or(|avoid| !Arc::ptr_eq(node, avoid));
        let is_good = |node: &&Arc<Node>| other(node) && !self.is_down(node);
        let good = in_turn().find(is_good).cloned();
        let good = good.or_else(|| self.reserve().iter().filter(|_| !has_left).find(is_good).cloned());
        let chosen = good.or_else(|| in_turn().find(other).or_else(|| in_turn().next()).cloned());
        chosen.expect("a pool has at least one node")
    }

    /// Whether the node is skipped at the moment.
    pub(super) fn is_down(&self, node: &Node) -> bool {
        let until_ms = node.down_until_ms.load(Ordering::Relaxed);
        until_ms != 0 && self.now_ms() < until_ms
    }

    /// Notes that the node did not answer.
    pub(super) fn was_silent(&self, node: &Node) {
        if self.is_down(node) {
            return;
        }
        let silences = node.silences.fetch_add(1, Ordering::Relaxed);
        let pause = DOWN.nth(silences);
        node.down_until_ms.store(self.now_ms() + pause.as_millis() as u64, Ordering::Relaxed);
    }

    /// Notes that the node answered.
    pub(super) fn has_answered(&self, node: &Node) {
        if node.silences.load(Ordering::Relaxed) != 0 {
            node.silences.store(0, Ordering::Relaxed);
            node.down_until_ms.store(0, Ordering::Relaxed);
        }
    }

    fn binding(&self) -> MutexGuard<'_, Binding> {
        self.binding.lock()
    }

    /// The cluster that calls are meant for, once it is known.
    pub(super) fn cluster(&self) -> Option<AsciiMetadataValue> {
        self.binding().cluster().cloned()
    }

    /// Whether only the given nodes may be called; see [`Binding::has_left`].
    pub(super) fn has_left_cluster(&self) -> bool {
        self.binding().has_left()
    }

    /// Notes the cluster that a node's answer names. Errors: it is another one; says so to people.
    pub(super) fn admit(&self, node: &Node, named: Option<&str>) -> Result<(), String> {
        if self.has_left_cluster() && !self.addresses()[..self.given].contains(&node.address) {
            return Err(format!("{} was named by a cluster that this client has left", node.address));
        }
        let admitted = self.binding().admit(&node.address, named);
        admitted.inspect_err(|_| {
            let nodes = self.nodes.lock();
            let (given, learned) = nodes.split_at(self.given);
            let learned = learned.iter().filter(|node| node.silences.load(Ordering::Relaxed) == 0);
            self.binding().leave_if_gone(given.iter().chain(learned).map(|node| node.address.as_str()));
        })
    }

    /// The addresses of all known nodes.
    pub(super) fn addresses(&self) -> Vec<String> {
        let nodes = self.nodes.lock();
        nodes.iter().map(|node| node.address.clone()).collect()
    }

    fn now_ms(&self) -> u64 {
        self.born.elapsed().as_millis() as u64 + 1
    }

    fn endpoint(&self, address: &str) -> Result<Endpoint, Error> {
        let invalid = |error: tonic::transport::Error| {
            Error::local(Kind::Invalid, format!("{address} is not the address of a node: {error}"))
        };
        Ok(Endpoint::from_shared(format!("http://{address}"))
            .map_err(invalid)?
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES_MAX)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE))
    }
}

/// Extracts "host:port" from an endpoint.
fn parse(endpoint: &str) -> Result<&str, Error> {
    let endpoint = endpoint.trim().trim_end_matches('/');
    let address = endpoint.strip_prefix("http://").or(endpoint.strip_prefix("https://")).unwrap_or(endpoint);
    let has_port =
        address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if address.contains('/') || !has_port {
        let message = format!("{endpoint} is not an endpoint; say http://host:port");
        return Err(Error::local(Kind::Invalid, message));
    }
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(endpoints: &[&str]) -> Result<Pool, Error> {
        let endpoints: Vec<String> = endpoints.iter().map(|text| text.to_string()).collect();
        Pool::new(&endpoints, &Options::default(), Arc::new(watertable_wire::rpc::TcpConnector))
    }

    #[tokio::test]
    async fn endpoints_are_taken_with_and_without_scheme() {
        let pool = pool(&["http://a:1/", "b:2", "http://a:1"]).expect("good endpoints");
        assert_eq!(pool.addresses(), ["a:1", "b:2"]);
    }

    #[tokio::test]
    async fn what_is_no_endpoint_is_refused() {
        for bad in [vec![], vec!["ftp://a:1"], vec!["http://a:1/path"], vec![""], vec!["a"], vec!["a:b"]] {
            assert_eq!(pool(&bad).err().map(|error| error.kind()), Some(Kind::Invalid), "{bad:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_nodes_that_the_cluster_names_are_used_only_if_no_other_is_left() {
        let pool = pool(&["a:1"]).expect("good endpoints");
        assert!(pool.is_discovery_due());
        pool.discover("b:2,c:3,a:1");
        assert!(!pool.is_discovery_due());
        for expected in ["a:1", "b:2", "c:3", "a:1"] {
            let node = pool.any(None);
            assert_eq!(node.address, expected);
            pool.was_silent(&node);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_given_address_can_name_the_next_cluster() {
        let pool = pool(&["a:1"]).expect("good endpoints");
        let given = pool.any(None);
        pool.admit(&given, Some("first")).expect("it has no cluster yet");
        pool.discover("b:2");
        let named = pool.any(Some(&given));
        pool.admit(&given, Some("second")).expect_err("that is another cluster");
        assert_eq!(pool.any(Some(&given)).address, "a:1");
        pool.admit(&named, Some("third")).expect_err("the first cluster has named that address");
        pool.admit(&given, Some("second")).expect("it has left the first cluster");
    }

    #[tokio::test(start_paused = true)]
    async fn silent_nodes_are_left_out_while_there_are_others() {
        let pool = pool(&["a:1", "b:2"]).expect("good endpoints");
        assert!((0..10).all(|_| pool.any(None).address == "a:1"), "b might be of another cluster");
        let (a, b) = (pool.node("a:1").expect("known"), pool.node("b:2").expect("known"));
        pool.was_silent(&a);
        assert!((0..10).all(|_| pool.any(None).address == "b:2"));
        pool.was_silent(&b);
        assert_eq!(pool.any(Some(&b)).address, "a:1", "when all are silent, one is tried all the same");
        pool.has_answered(&a);
        assert!((0..10).all(|_| pool.any(None).address == "a:1"));
        assert_eq!(pool.any(Some(&a)).address, "b:2");
    }
}
