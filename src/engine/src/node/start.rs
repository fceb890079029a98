//! Starting a node, and stopping it, in order.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use futures::{
    StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use watertable_core::{
    catalog::{Catalog, Command, Report},
    expression,
    model::id::{GroupId, NodeId},
};
use watertable_wire::rpc::{Io, Secret, stands_for_all};

use super::{
    Metrics, Node,
    admission::Bodies,
    generation,
    handle::Shared,
    identity::{self, History, SecretChoice},
    reconcile,
    replica::{
        handle::Replica,
        reporter::{self, Reporter},
    },
    shards::trimmer,
};
use crate::{
    http_client::{DeniedAddresses, HttpClient},
    log::{self, Log},
    peers::{Peers, Self_},
    raft::{self, CatalogMachine, Group, LogStore, Machine},
    runtime::{
        Clock, DataKeyError, Environment, Identity, JoinError, MasterKeys, Milliseconds, Other, Pulse,
        Readiness, Tasks, encryption_of,
    },
    storage,
    tls::{CertificateSource, Invitation, SECRET_LEN_MIN, Tls},
};

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Where to listen, "host:port"; port 0: any free port.
    pub listen: String,
    /// The address at which other nodes and clients reach it; absent: the one it listens at.
    pub advertise: Option<String>,
    /// Its data directory.
    pub data: PathBuf,
    /// Nodes of the cluster to join; empty: found a new cluster. A member looks there for nodes that have moved.
    pub join: Vec<String>,
    /// Its zone; empty: none.
    pub zone: String,
    /// Number of partitions of a new table if its creator does not set it.
    pub partitions: u32,
    /// The endpoint for functions without an address of their own.
    pub function_endpoint: Option<String>,
    /// The cluster's secret; absent: the stored one, the one received on joining, or a new one for a new cluster.
    pub cluster_secret: Option<Secret>,
    /// Proves that it may join, in place of the secret.
    pub token: Option<Invitation>,
    /// Where its certificate for clients comes from; absent: its connections have no TLS.
    pub tls: Option<CertificateSource>,
    /// The addresses that triggers must not call.
    pub function_deny: DeniedAddresses,
    /// Whether everyone may use gRPC without an access key.
    pub insecure_grpc: bool,
    /// The keys that encrypt the data directory; absent: it is not encrypted.
    pub master_keys: Option<MasterKeys>,
    /// The origins of web pages that may use this node while there are no access keys.
    pub cors: Vec<String>,
    /// Bytes of recent log entries kept in memory.
    pub tail_bytes: usize,
    /// Bytes of a segment of the log; absent: the log's own default.
    pub segment_bytes: Option<u64>,
    /// Raft's timing, which pings between nodes follow.
    pub timing: raft::Options,
    /// The newest format that the node knows (`model::format`): `NEWEST`, except where a simulation plays an
    /// older version.
    pub format: u8,
}

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be decrypted, or encrypted.
    #[error(transparent)]
    DataKey(#[from] DataKeyError),
    /// The log does not open.
    #[error(transparent)]
    Log(#[from] log::Error),
    /// The stores do not open.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// The data directory does not fit: it is of another cluster or a newer version, or incomplete.
    #[error("{0}")]
    Foreign(String),
    /// The cluster cannot be joined.
    #[error("cannot join: {0}")]
    Join(JoinError),
    /// The disk or the network failed.
    #[error("{what}")]
    Io {
        /// What failed.
        what: String,
        /// Why it failed.
        source: io::Error,
    },
}

impl StartError {
    /// Whether another process uses the data directory.
    pub fn is_locked(&self) -> bool {
        matches!(self, Self::Log(log::Error::Locked { .. }) | Self::Storage(storage::Error::Locked { .. }))
    }
}

pub(crate) fn failed(what: impl Into<String>) -> impl FnOnce(io::Error) -> StartError {
    let what = what.into();
    move |source| StartError::Io { what, source }
}

/// A started node whose connections nobody answers yet.
pub struct Starting {
    /// The node.
    pub node: Node,
    /// The connections to its port.
    pub connections: BoxStream<'static, io::Result<Io>>,
}

/// Limits of the cache of parsed expressions: their number and bytes.
const EXPRESSIONS_MAX: usize = 4096;
const EXPRESSIONS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How long a stopping node waits for requests that still use it.
const RELEASE_PATIENCE: Duration = Duration::from_secs(5);
/// How long a node that stops may take to hand over what it leads. After 5 s the others would begin to hand it back, and
/// Docker kills what takes 10 s.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(4);
/// How many groups are handed over, or stopped, at the same time.
const GROUPS_AT_ONCE: usize = 64;
/// Pause before a refused command is sent to the catalog again: a group that has failed refuses at once, each time.
const AGAIN: Duration = Duration::from_millis(100);

/// Starts a node: opens its data, joins or founds its cluster, and runs its replicas.
pub fn start(
    settings: Settings,
    environment: Environment,
) -> BoxFuture<'static, Result<Starting, StartError>> {
    Box::pin(run(settings, environment))
}

async fn run(settings: Settings, mut environment: Environment) -> Result<Starting, StartError> {
    let (data, metrics) = (settings.data.clone(), Arc::<Metrics>::default());
    let at = data.display().to_string();
    environment.files.create_dir(&data).map_err(failed(format!("the data directory {at} cannot be made")))?;
    environment.encryption = encryption_of(&data, settings.master_keys.as_ref(), &environment)?;
    let clock = Clock::new(&environment, &data);
    let environment = clock.told_to(environment);
    let log = open_log(&settings, &environment, &metrics)?;
    let listening = (environment.listen)(settings.listen.clone()).await;
    let listening = listening.map_err(failed(format!("cannot listen at {}", settings.listen)))?;
    let address = settings.advertise.clone().unwrap_or_else(|| listening.address.clone());
    refuse_unreachable(&settings, &address)?;
    let identity = identity::identify(&settings, &environment, &address).await?;
    let stores = (environment.stores)(&data, environment.encryption.as_ref())?;
    if let Some(aside) = &stores.quarantined {
        tracing::warn!(path = %aside.display(), "the item store was damaged: it is rebuilt from other replicas");
    }
    let http = HttpClient::new(settings.function_deny.clone().around(environment.connector.clone()));
    let (machine, catalog) =
        CatalogMachine::open(stores.catalog).map_err(failed("the catalog does not open"))?;
    let history = examine(&identity, &log, &*stores.items, &machine, &settings)?;
    let secrets = SecretChoice::new(&identity, &settings, &history, &environment)?;
    let (peers, tls) = connect(&settings, &environment, secrets.introduce(&address))?;
    secrets.save_before_start(&environment, &data)?;
    let is_founder = identity.node == NodeId(1) && history.stored.cluster_id.is_empty();
    let catalog_group =
        start_catalog(&log, &peers, machine, (is_founder, settings.timing, environment.monotonic.clone()))
            .await?;
    let tasks = Tasks::default();
    tasks.spawn("admit", catalog_group.clone().admit());
    let (reporter, reports) = Reporter::new(tasks.clone());
    let shared = Shared {
        identity,
        insecure_grpc: settings.insecure_grpc,
        cors: settings.cors.clone(),
        bodies: Bodies::default(),
        address,
        data,
        environment,
        clock,
        tasks,
        pulse: Pulse::new(settings.timing.heartbeat),
        metrics,
        log,
        items: stores.items,
        tls,
        peers,
        catalog,
        catalog_group,
        settled: watch::Sender::new(false),
        replicas: Default::default(),
        resting: Default::default(),
        reporter,
        partitions_default: settings.partitions,
        function_endpoint: settings.function_endpoint.clone(),
        expressions: expression::Cache::new(EXPRESSIONS_MAX, EXPRESSIONS_BYTES_MAX),
        http,
        readers: Default::default(),
        following: Default::default(),
        granter: Default::default(),
        tokens: Default::default(),
        conditions: Default::default(),
        readiness: Default::default(),
    };
    let node = Node { shared: Arc::new(shared) };
    reconcile::connect(&node, &history.expected);
    begin(&node, &settings, reports).await;
    secrets.save_when_ready(&node);
    Ok(Starting { node, connections: listening.connections })
}

/// Reads what a data directory has of the catalog, and refuses a directory that does not fit. Changes nothing.
fn examine(
    identity: &Identity,
    log: &Log,
    items: &dyn storage::Items,
    machine: &CatalogMachine,
    settings: &Settings,
) -> Result<History, StartError> {
    let stored = machine.stored();
    refuse_foreign(identity, &stored)?;
    refuse_without_log(log, items, &stored)?;
    let unreadable = || failed("the catalog's log cannot be read");
    let expected = machine.expected(log).map_err(unreadable())?;
    refuse_newer(&expected, settings.format)?;
    refuse_unreadable(items)?;
    Ok(History { is_of_0_1: machine.is_of_version_0_1(log).map_err(unreadable())?, stored, expected })
}

/// Starts this node's member of the catalog's group; the first node of a cluster founds it.
async fn start_catalog(
    log: &Log,
    peers: &Peers,
    machine: CatalogMachine,
    (is_founder, options, monotonic): (bool, raft::Options, Milliseconds),
) -> Result<Group, StartError> {
    let (log_store, _) = LogStore::new(log.clone(), GroupId::CATALOG);
    if is_founder && log_store.is_empty() {
        let founded = log_store.found(&[peers.me().node]).await;
        founded.map_err(failed("the cluster cannot be founded"))?;
    }
    let member = Group::start(raft::Start {
        group: GroupId::CATALOG,
        peers: peers.clone(),
        log_store,
        machine: Machine::Catalog(machine),
        options,
        patience: Duration::ZERO,
        monotonic,
    });
    member.await.map_err(failed("the catalog does not start"))
}

fn open_log(
    settings: &Settings,
    environment: &Environment,
    metrics: &Arc<Metrics>,
) -> Result<Log, StartError> {
    let counted = metrics.clone();
    let options = log::Options {
        tail_bytes_max: settings.tail_bytes,
        segment_bytes: settings.segment_bytes.unwrap_or(log::Options::default().segment_bytes),
        writing: environment.writing.clone(),
        observer: Some(Arc::new(move |batch| counted.log_written(batch))),
        encryption: environment.encryption.clone(),
        ..log::Options::default()
    };
    Ok(Log::open(environment.files.clone(), settings.data.join("log"), options)?)
}

/// The connections to the other nodes, and the TLS of this one.
fn connect(
    settings: &Settings,
    environment: &Environment,
    me: Self_,
) -> Result<(Peers, Option<Arc<Tls>>), StartError> {
    if settings.tls.is_some() && me.secrets.borrow().current.reveal().len() < SECRET_LEN_MIN {
        return Err(StartError::Foreign(format!(
            "with TLS, the cluster's secret needs at least {SECRET_LEN_MIN} random characters: start all nodes with a \
             longer --cluster-secret (`openssl rand -hex 32`)"
        )));
    }
    let below = environment.connector.clone();
    let tls =
        settings.tls.clone().map(|source| Arc::new(Tls::new(source, me.secrets.subscribe(), below.clone())));
    let connector = tls.clone().map_or(below, |tls| tls);
    let peers = Peers::new(me, connector, environment.clock.clone(), settings.timing.heartbeat * 2);
    peers.set_hints(&settings.join);
    let generation = generation::load(environment, &settings.data);
    peers.set_generation(generation.map_err(failed("the data directory cannot be read"))?);
    Ok((peers, tls))
}

/// Refuses to join with an unspecified address such as 0.0.0.0: the other nodes could not reach this one.
fn refuse_unreachable(settings: &Settings, address: &str) -> Result<(), StartError> {
    if stands_for_all(address) && !settings.join.is_empty() {
        return Err(StartError::Join(JoinError::Failed(format!(
            "others cannot reach this node at {address}: set an address that they can reach with --advertise HOST:PORT"
        ))));
    }
    Ok(())
}

/// Refuses a data directory whose identity and catalog are of different clusters.
fn refuse_foreign(identity: &Identity, catalog: &Catalog) -> Result<(), StartError> {
    if !catalog.cluster_id.is_empty() && catalog.cluster_id != identity.cluster_id {
        return Err(StartError::Foreign(format!(
            "the data directory is of node {} of cluster {}, but its catalog of cluster {}: put the right files back, or \
             run `watertable recover` again if that was interrupted",
            identity.node, identity.cluster_id, catalog.cluster_id
        )));
    }
    Ok(())
}

/// Refuses to run a version that is too old for its cluster; `expected`: the catalog with all entries of its log
/// applied.
fn refuse_newer(expected: &Catalog, known: u8) -> Result<(), StartError> {
    if expected.format > known {
        return Err(StartError::Foreign(format!(
            "the cluster uses format {}, and this version of Watertable knows formats up to {known}: start a newer one",
            expected.format
        )));
    }
    Ok(())
}

/// Refuses items without the log they came from: the log holds the votes, and a node that has lost its votes may vote
/// twice.
fn refuse_without_log(log: &Log, items: &dyn storage::Items, catalog: &Catalog) -> Result<(), StartError> {
    let mut stored = items.groups()?;
    if !catalog.cluster_id.is_empty() {
        stored.push(GroupId::CATALOG);
    }
    match stored.into_iter().find(|group| log.state(*group).is_none()) {
        Some(group) => Err(StartError::Foreign(format!(
            "the log of group {group} is missing, but its state is in this data directory: put the log directory back, \
             or remove the whole data directory and let the node join as a new one"
        ))),
        None => Ok(()),
    }
}

/// Refuses states of partitions that do not decode. Their replicas would find that out, too, but only after the catalog has
/// been stored in a format that the previous version may not read.
fn refuse_unreadable(items: &dyn storage::Items) -> Result<(), StartError> {
    let view = items.view()?;
    for group in items.groups()? {
        raft::state_in(&*view, group)
            .map_err(failed(format!("the state of partition {group} cannot be read")))?;
    }
    Ok(())
}

/// Starts the node's tasks.
async fn begin(node: &Node, settings: &Settings, reports: mpsc::Receiver<Report>) {
    let tasks = &node.shared.tasks;
    let group = &node.shared.catalog_group;
    if group.status().voters.iter().eq([&node.id()]) {
        group.stand().await;
    }
    if node.catalog().cluster_id.is_empty() && node.id() == NodeId(1) {
        tasks.spawn("found", found(node.clone(), settings.zone.clone(), settings.format));
    }
    tasks.spawn("announce", announce(node.clone(), settings.zone.clone(), settings.format));
    tasks.spawn("settle", settle(node.clone()));
    tasks.spawn("generation", generation::run(node.clone()));
    tasks.spawn("reconcile", reconcile::run(node.clone(), settings.timing));
    tasks.spawn("tables", reconcile::tell_replicas(node.clone()));
    tasks.spawn("reporter", reporter::run(node.clone(), reports));
    let beating = node.clone();
    tasks.spawn("pulse", async move { beating.shared.pulse.run().await });
    let Shared { clock, environment, data, .. } = &*node.shared;
    let clocked = node.clone();
    let others = move || clocked.clocks();
    let (environment, data) = (environment.clone(), data.clone());
    tasks.spawn("clock", clock.clone().run(environment, data, settings.timing.heartbeat, others));
    tasks.spawn("sample", node.clone().sample());
    tasks.spawn("trimmer", trimmer::run(node.clone()));
    let expelled = node.clone();
    tasks.spawn("expelled", async move {
        expelled.shared.tasks.fail(expelled.shared.peers.expelled().await);
    });
}

/// Founds the cluster with the first command to the catalog.
async fn found(node: Node, zone: String, format: u8) {
    let random = &node.shared.environment.random;
    let mut secret = [0; 32];
    for part in secret.chunks_mut(8) {
        part.copy_from_slice(&random().to_le_bytes());
    }
    let cluster_id = node.shared.identity.cluster_id.clone();
    let command = Command::Found { cluster_id, secret, address: node.address().to_owned(), zone, format };
    while node.catalog().cluster_id.is_empty() {
        if let Err(error) = node.command(command.clone()).await {
            tracing::debug!(%error, "could not create the cluster yet; will try again");
            tokio::time::sleep(AGAIN).await;
        }
    }
}

/// Brings the catalog up to date at once, not on the first request: by then this node may be alone.
async fn settle(node: Node) {
    while let Err(error) = node.settled().await {
        tracing::debug!(%error, "the catalog is not up to date yet");
        tokio::time::sleep(AGAIN).await;
    }
}

/// Reports this node's address and the newest format it knows to the catalog, if they have changed.
async fn announce(node: Node, zone: String, format: u8) {
    let mut catalog: watch::Receiver<Arc<Catalog>> = node.shared.catalog.clone();
    loop {
        let (me, known) = (node.id(), catalog.borrow_and_update().clone());
        let command = match known.nodes.get(&me) {
            Some(member) if member.address != node.address() => {
                Command::Move { node: me, address: node.address().to_owned(), zone: zone.clone() }
            }
            Some(_) if known.formats.get(&me) != Some(&format) => Command::Knows { node: me, format },
            Some(_) => return,
            None if catalog.changed().await.is_err() => return,
            None => continue,
        };
        if node.command(command).await.is_err() {
            tokio::time::sleep(AGAIN).await;
        }
    }
}

impl Node {
    /// The clocks of the other nodes that are alive.
    fn clocks(&self) -> Vec<Other> {
        let peers = &self.shared.peers;
        let clock = |id: &NodeId| {
            let time_ms = peers.clock_offset_ms(*id).filter(|_| *id != self.id() && peers.is_alive(*id))?;
            Some(Other { time_ms, clock_ms: time_ms.saturating_add(peers.clock_jump_ms(*id)) })
        };
        self.shared.catalog.borrow().nodes.keys().filter_map(clock).collect()
    }

    /// Whether the node is a member of its cluster and its copy of the catalog has been as new as the leader's since
    /// the start. From then on it can answer any request.
    pub fn is_ready(&self) -> bool {
        *self.shared.settled.borrow() && self.shared.catalog.borrow().nodes.contains_key(&self.id())
    }

    /// What it tells load balancers.
    pub fn readiness(&self) -> &Readiness {
        &self.shared.readiness
    }

    /// Waits until the node is ready, or stops.
    pub async fn ready(&self) {
        let (mut catalog, mut settled) = (self.shared.catalog.clone(), self.shared.settled.subscribe());
        let _ = settled.wait_for(|settled| *settled).await;
        let _ = catalog.wait_for(|catalog| catalog.nodes.contains_key(&self.id())).await;
    }

    /// Stops in order: warns load balancers, hands over leaderships, stops replicas, flushes stores.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_in_order())
    }

    async fn stop_in_order(self) {
        self.readiness().withdraw().await;
        if timeout(HAND_OVER_PATIENCE, self.hand_over_all()).await.is_err() {
            tracing::warn!("some partitions were not handed over: they are without a leader for a moment");
        }
        self.halt().await;
    }

    /// Hands over what this node leads, and gives the others a second to take it.
    async fn hand_over_all(&self) {
        let replicas = self.replicas();
        let hand_over = |replica: Arc<Replica>| async move {
            let is_other = |node: &NodeId| *node != self.id() && self.shared.peers.is_alive(*node);
            let others = replica.group.status().matched.into_iter().filter(|(node, _)| is_other(node));
            if let Some((heir, _)) = others.max_by_key(|(_, matched)| *matched)
                && replica.serves()
            {
                replica.group.transfer(heir).await;
            }
        };
        stream::iter(replicas.clone()).for_each_concurrent(GROUPS_AT_ONCE, hand_over).await;
        let leads = |replica: &Arc<Replica>| replica.serves() && replica.group.status().voters.len() > 1;
        for _ in 0..40 {
            if !replicas.iter().any(leads) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    }

    /// Stops at once without handing over leaderships: as close to a crash as a process can come by itself. Afterwards
    /// another node may be started on the same data directory, even by this process.
    pub fn halt(self) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_at_once())
    }

    async fn stop_at_once(self) {
        // Stop the tasks first: those that watch the groups would take a stopped group for a failed one.
        self.shared.tasks.cancel();
        self.shared.peers.close();
        let stop = |replica: Arc<Replica>| async move {
            replica.stop.send_replace(true);
            replica.group.stop().await;
        };
        stream::iter(self.replicas()).for_each_concurrent(GROUPS_AT_ONCE, stop).await;
        self.shared.catalog_group.stop().await;
        self.shared.tasks.stop(Duration::from_secs(5)).await;
        let items = self.shared.items.clone();
        let flushed = self.shared.environment.blocking(move || items.flush()).await;
        if !matches!(flushed, Ok(Ok(()))) {
            tracing::warn!("could not flush the items: the next start replays them from the log");
        }
        self.shared.log.clone().close();
        // Requests that are still being answered hold the stores, and the stores hold their locks.
        let deadline = tokio::time::Instant::now() + RELEASE_PATIENCE;
        while Arc::strong_count(&self.shared) > 1 {
            if tokio::time::Instant::now() > deadline {
                return tracing::warn!(
                    left = Arc::strong_count(&self.shared),
                    "some requests still use the data directory"
                );
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
