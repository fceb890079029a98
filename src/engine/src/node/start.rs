//! Starting a node, and stopping it, in order.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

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
    catalog::{Catalog, Command, LeaderReport, REPLICAS},
    expression,
    model::{
        format,
        id::{GroupId, NodeId},
    },
};
use watertable_log::{self as log, Log};
use watertable_net::{
    http_client::{DeniedAddresses, HttpClient},
    peers::{Clocks, LocalNode, Peers},
    proof::Challenger,
    tls::{CertificateSource, Invitation, SECRET_LEN_MIN, Tls},
};
use watertable_raft::{self as raft, Group, LogStore, Throttle};
use watertable_runtime::{
    Clock, DataKeyError, Environment, Identity, JoinError, KeyFiles, Listening, MasterKeys, Other, Pulse,
    Readiness, Tasks, encryption_of,
};
use watertable_storage as storage;
use watertable_wire::rpc::{Io, Secret, stands_for_all};

use super::{
    Metrics, Node,
    admission::AdmissionControl,
    archive::{ArchiveAccess, ArchiveSettings},
    catalog_machine::CatalogMachine,
    drain::Drain,
    erasure::{self, EraseWithin, purger::Purger},
    generation,
    handle::Shared,
    identity::{self, LocalCatalog, StartupSecrets},
    identity_file::IdentityFile,
    planning::Planning,
    reconcile, repair,
    replica::{
        handle::Replica,
        reporter::{self, Reporter},
    },
    scrub::{self, ScrubSettings, Scrubs},
    shards::{backlog, copy::remove_spools, offload, trimmer},
    unconfirmed::{self, Unconfirmed},
    upgrade,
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
    /// Nodes of the cluster to join; empty: bootstrap a new cluster. A member uses them to find nodes that have moved.
    pub join: Vec<String>,
    /// Its zone; empty: none.
    pub zone: String,
    /// Number of partitions of a new table if its creator does not set it.
    pub partitions: u32,
    /// How long a node may be down before others take its place; absent: for ever. That of the catalog's leader counts.
    pub replace_after: Option<Duration>,
    /// The size at which a partition is split, bytes; absent: never. That of the catalog's leader counts.
    pub split_bytes: Option<u64>,
    /// The age at which the shards led here roll over; absent: never.
    pub shard_rollover: Option<Duration>,
    /// How soon the bytes of trimmed records leave the log's files.
    pub erase_within: EraseWithin,
    /// The most memory for the records that all its triggers deliver, bytes.
    pub trigger_memory: usize,
    /// The same for the requests of clients.
    pub request_memory: usize,
    /// The same for responses, and the pages for readers of streams.
    pub response_memory: usize,
    /// The most that it copies for moves, bytes a second.
    pub move_rate: u64,
    /// How it looks for damage.
    pub scrub: ScrubSettings,
    /// Its archive.
    pub archive: ArchiveSettings,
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
    /// Whether its data is protected without master keys: it is in memory, or on a volume that is declared to be encrypted.
    pub is_volume_protected: bool,
    /// For how long after its start a node that is alone creates no first table, so that another cluster can claim its address.
    pub objection_time: Duration,
    /// The origins of foreign web pages that may use this node.
    pub cors: Vec<String>,
    /// Bytes of recent log entries kept in memory.
    pub tail_bytes: usize,
    /// Bytes of a segment of the log; absent: the log's own default.
    pub segment_bytes: Option<u64>,
    /// Raft's timing, which pings between nodes follow.
    pub timing: raft::Timing,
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
    Log(log::Error),
    /// The log is damaged where a start needs it.
    #[error(
        "{0}. Do not start this node on it: check the disk, set the whole data directory aside (never the log alone), and join \
         the cluster as a new node. If no other node can start, see \"Corruption\" in docs/recovery.md"
    )]
    DamagedLog(log::Error),
    /// The stores do not open.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// The data directory is unusable: it belongs to another cluster or a newer version, or is incomplete.
    #[error("{0}")]
    Incompatible(String),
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

impl From<log::Error> for StartError {
    fn from(error: log::Error) -> Self {
        if matches!(error, log::Error::Corrupt { .. }) { Self::DamagedLog(error) } else { Self::Log(error) }
    }
}

impl StartError {
    /// Whether another process uses the data directory.
    pub fn is_locked(&self) -> bool {
        matches!(self, Self::Log(log::Error::Locked { .. }) | Self::Storage(storage::Error::Locked { .. }))
    }
}

pub(crate) fn io_error(what: impl Into<String>) -> impl FnOnce(io::Error) -> StartError {
    let what = what.into();
    move |source| StartError::Io { what, source }
}

pub(crate) fn unreadable_catalog(source: io::Error) -> StartError {
    io_error("the catalog cannot be read (see \"Corruption\" in docs/recovery.md)")(source)
}

/// A started node whose connections are not served yet.
pub struct StartedNode {
    /// The node.
    pub node: Node,
    /// The connections to its port.
    pub connections: BoxStream<'static, io::Result<Io>>,
}

/// Limits of the cache of parsed expressions: their number and bytes.
const EXPRESSIONS_MAX: usize = 4096;
const EXPRESSIONS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How long a stopping node waits for requests that still use it.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping node may take to transfer its leaderships. After 5 s the others would start transferring them
/// back, and Docker kills a container after 10 s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(4);
/// After this time, a node that stops says that it waits for calls.
const DRAIN_NOTICE: Duration = Duration::from_secs(1);
/// How many groups are transferred, or stopped, at the same time.
const CONCURRENT_GROUPS: usize = 64;
/// Delay before a refused catalog command is retried: a group that has failed refuses at once, every time.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Starts a node: opens its data, joins or bootstraps its cluster, and runs its replicas.
pub fn start(
    settings: Settings,
    environment: Environment,
) -> BoxFuture<'static, Result<StartedNode, StartError>> {
    Box::pin(run(settings, environment))
}

async fn run(settings: Settings, mut environment: Environment) -> Result<StartedNode, StartError> {
    let (data, metrics) = (settings.data.clone(), Arc::<Metrics>::default());
    create_data_directory(&settings, &environment)?;
    environment.encryption = encryption_of(&data, settings.master_keys.as_ref(), &environment)?;
    let clock = Clock::new(&environment, &data);
    let environment = clock.told_to(environment);
    let log = open_log(&settings, &environment, &metrics)?;
    if let Some(loss) = log.unknown_loss() {
        return Err(loss.into());
    }
    // Before the stores open: on a full disk, they may need this space.
    remove_spools(&*environment.files, &data).map_err(io_error("unfinished snapshots cannot be deleted"))?;
    let (listening, address) = listen(&settings, &environment).await?;
    let identity = identity::load_or_create(&settings, &environment, &address).await?;
    let stores = open_stores(&settings, &environment)?;

    let (machine, catalog) = CatalogMachine::open(stores.catalog).map_err(unreadable_catalog)?;
    let local_catalog = check_data_directory(&identity, &log, &*stores.items, &machine, &settings)?;
    super::protection::keep_declaration(&settings, &environment, &local_catalog.expected)?;
    raft::restore_lost_votes(&log).await.map_err(io_error("the log cannot be written"))?;
    let secrets = StartupSecrets::new(&identity, &settings, &local_catalog, &environment)?;
    let (peers, tls) = connect(&settings, &environment, secrets.local_peer(&address), catalog.clone())?;
    let stored_identity = secrets.save(&environment, &data)?;
    let is_first_node = identity.node == NodeId(1) && local_catalog.stored.cluster_id.is_empty();
    let catalog_group = start_catalog(&log, &peers, machine, is_first_node, &settings, &environment).await?;
    let unconfirmed = Unconfirmed::load_or_reset(&environment, &data);
    let unconfirmed = unconfirmed.map_err(io_error("the data directory cannot be read"))?;
    let key_files = KeyFiles::open(&data, &environment).map_err(DataKeyError::Io)?;
    let (reporter, reports) = Reporter::new();
    let shared = Shared {
        identity,
        identity_file: IdentityFile::new(environment.clone(), data.clone(), stored_identity),
        key_files: key_files.map(Arc::new),
        insecure_grpc: settings.insecure_grpc,
        is_volume_protected: settings.is_volume_protected,
        objections_until: tokio::time::Instant::now() + settings.objection_time,
        is_misplaced: Default::default(),
        cors: settings.cors.clone(),
        admission: AdmissionControl::new(settings.request_memory, settings.response_memory, metrics.clone()),
        archive: ArchiveAccess::new(settings.archive.clone(), &environment),
        http: HttpClient::new(settings.function_deny.clone().around(environment.connector.clone())),
        address,
        data,
        environment,
        clock,
        tasks: Tasks::default(),
        pulse: Pulse::new(settings.timing.heartbeat),
        metrics,
        log,
        items: stores.items,
        tls,
        peers,
        catalog,
        catalog_group,
        catalog_synced: watch::Sender::new(false),
        replicas: Default::default(),
        resting: Default::default(),
        reporter,
        planning: Planning::new(&settings),
        unflushed_births: Default::default(),
        throttle: Throttle::new(settings.move_rate).into(),
        default_partitions: settings.partitions,
        shard_rollover: settings.shard_rollover,
        erase_within: settings.erase_within,
        trigger_memory: settings.trigger_memory,
        function_endpoint: settings.function_endpoint.clone(),
        expressions: expression::Cache::new(EXPRESSIONS_MAX, EXPRESSIONS_BYTES_MAX),
        readers: Default::default(),
        index_feeds: Default::default(),
        entry_cache: Default::default(),
        granter: Default::default(),
        tokens: Default::default(),
        leader_hints: Default::default(),
        unlisted_rollovers: Default::default(),
        foreign_joins: Default::default(),
        is_impaired: Default::default(),
        is_frozen: Default::default(),
        lost: Default::default(),
        repairs: Default::default(),
        unconfirmed,
        scrubs: Scrubs::new(settings.scrub, settings.move_rate),
        conditions: Default::default(),
        readiness: Default::default(),
        drain: Drain::default(),
    };
    let node = Node { shared: Arc::new(shared) };
    reconcile::connect(&node, &local_catalog.expected);
    spawn_tasks(&node, &settings, reports).await;
    Ok(StartedNode { node, connections: listening.connections })
}

fn create_data_directory(settings: &Settings, environment: &Environment) -> Result<(), StartError> {
    let what = format!("could not create the data directory {}", settings.data.display());
    environment.files.create_dir(&settings.data).map_err(io_error(what))
}

/// Reads the local catalog, and checks that the data directory is usable. Changes nothing.
fn check_data_directory(
    identity: &Identity,
    log: &Log,
    items: &dyn storage::Items,
    machine: &CatalogMachine,
    settings: &Settings,
) -> Result<LocalCatalog, StartError> {
    let stored = machine.stored();
    check_cluster_id(identity, &stored)?;
    check_logs_exist(log, items, &stored)?;
    let expected = machine.with_log_applied(log).map_err(unreadable_catalog)?;
    check_format(&expected, settings.format)?;
    check_lost_ends(log, &expected)?;
    check_partition_states(items)?;
    Ok(LocalCatalog {
        is_of_0_1: machine.is_of_version_0_1(log).map_err(unreadable_catalog)?,
        stored,
        expected,
    })
}

/// Starts this node's member of the catalog's group. The first node of a cluster bootstraps the group.
async fn start_catalog(
    log: &Log,
    peers: &Peers,
    machine: CatalogMachine,
    is_first_node: bool,
    settings: &Settings,
    environment: &Environment,
) -> Result<Group, StartError> {
    let log_store = LogStore::new(log.clone(), GroupId::CATALOG);
    if is_first_node && log_store.is_empty() {
        let bootstrapped = log_store.bootstrap(&[peers.local_node().node]).await;
        bootstrapped.map_err(io_error("could not bootstrap the cluster"))?;
    }
    let member = Group::start(raft::GroupConfig {
        group: GroupId::CATALOG,
        peers: peers.clone(),
        log_store,
        machine: Box::new(machine),
        timing: settings.timing,
        election_delay: Duration::ZERO,
        fence: None,
        throttle: Throttle::new(u64::MAX).into(), // the catalog is small, and a new node needs it first
        monotonic: environment.monotonic.clone(),
    });
    member.await.map_err(io_error("could not start the catalog"))
}

fn open_stores(
    settings: &Settings,
    environment: &Environment,
) -> Result<watertable_runtime::Stores, StartError> {
    let stores = (environment.stores)(&settings.data, environment.encryption.as_ref())?;
    if let Some(path) = &stores.quarantined {
        tracing::warn!(path = %path.display(), "the item store was damaged: it is rebuilt from other replicas");
    }
    Ok(stores)
}

fn open_log(
    settings: &Settings,
    environment: &Environment,
    metrics: &Arc<Metrics>,
) -> Result<Log, StartError> {
    let metrics = metrics.clone();
    let options = log::Options {
        tail_bytes_max: settings.tail_bytes,
        segment_bytes: settings.segment_bytes.unwrap_or(log::Options::default().segment_bytes),
        writing: environment.writing.clone(),
        observer: Some(Arc::new(move |batch| metrics.record_log_write(batch))),
        encryption: environment.encryption.clone(),
        weigher: watertable_core::partition::entry::uncompressed_len,
        erase_delay: settings.erase_within.log_delay(),
        holds_data: erasure::holds_data,
        ..log::Options::default()
    };
    Ok(Log::open(environment.files.clone(), settings.data.join("log"), options)?)
}

/// The connections to the other nodes, and the TLS of this one.
fn connect(
    settings: &Settings,
    environment: &Environment,
    me: LocalNode,
    catalog: watch::Receiver<Arc<Catalog>>,
) -> Result<(Peers, Option<Arc<Tls>>), StartError> {
    if settings.tls.is_some() && me.secrets.borrow().current.reveal().len() < SECRET_LEN_MIN {
        return Err(StartError::Incompatible(format!(
            "with TLS, the cluster's secret needs at least {SECRET_LEN_MIN} random characters: start all nodes with a \
             longer --cluster-secret (`openssl rand -hex 32`)"
        )));
    }
    let plain = environment.connector.clone();
    let tls =
        settings.tls.clone().map(|source| Arc::new(Tls::new(source, me.secrets.subscribe(), plain.clone())));
    let connector = Arc::new(Challenger {
        plain,
        secure: tls.clone().map(|tls| tls as _),
        cluster_id: me.cluster_id.clone(),
        secrets: me.secrets.subscribe(),
        is_understood: Arc::new(move || catalog.borrow().format >= format::PEER_PROOFS),
        random: environment.random.clone(),
    });
    let clocks = Clocks { wall: environment.clock.clone(), monotonic: environment.monotonic.clone() };
    let peers =
        Peers::new(me, connector, clocks, settings.timing.heartbeat * 2, environment.group_threads.clone());
    peers.set_hints(&settings.join);
    let generation = generation::load(environment, &settings.data);
    peers.set_generation(generation.map_err(io_error("the data directory cannot be read"))?);
    Ok((peers, tls))
}

/// Refuses to join with an unspecified address such as 0.0.0.0: the other nodes could not reach this one.
fn check_address(settings: &Settings, address: &str) -> Result<(), StartError> {
    if stands_for_all(address) && !settings.join.is_empty() {
        return Err(StartError::Join(JoinError::Failed(format!(
            "others cannot reach this node at {address}: set an address that they can reach with --advertise HOST:PORT"
        ))));
    }
    Ok(())
}

/// Refuses a data directory whose identity and catalog are of different clusters.
fn check_cluster_id(identity: &Identity, catalog: &Catalog) -> Result<(), StartError> {
    if !catalog.cluster_id.is_empty() && catalog.cluster_id != identity.cluster_id {
        return Err(StartError::Incompatible(format!(
            "the data directory is of node {} of cluster {}, but its catalog of cluster {}: put the right files back, or \
             run `watertable recover` again if that was interrupted",
            identity.node, identity.cluster_id, catalog.cluster_id
        )));
    }
    Ok(())
}

/// Refuses to run a version that is too old for its cluster; `expected`: the catalog with all entries of its log
/// applied.
fn check_format(expected: &Catalog, known: u8) -> Result<(), StartError> {
    if expected.format > known {
        return Err(StartError::Incompatible(format!(
            "the cluster uses format {}, and this version of Watertable knows formats up to {known}: start a newer one",
            expected.format
        )));
    }
    Ok(())
}

/// Listens, and returns the address at which others reach the node.
async fn listen(settings: &Settings, environment: &Environment) -> Result<(Listening, String), StartError> {
    let listening = (environment.listen)(settings.listen.clone()).await;
    let listening = listening.map_err(io_error(format!("cannot listen at {}", settings.listen)))?;
    let address = settings.advertise.clone().unwrap_or_else(|| listening.address.clone());
    check_address(settings, &address)?;
    Ok((listening, address))
}

/// Refuses items without the log they came from: the log holds the votes, and a node that has lost its votes may vote
/// twice.
fn check_logs_exist(log: &Log, items: &dyn storage::Items, catalog: &Catalog) -> Result<(), StartError> {
    let mut stored = items.groups()?;
    if !catalog.cluster_id.is_empty() {
        stored.push(GroupId::CATALOG);
    }
    match stored.into_iter().find(|group| log.state(*group).is_none()) {
        Some(group) => Err(StartError::Incompatible(format!(
            "the log of group {group} is missing, but its state is in this data directory: put the log directory back, \
             or remove the whole data directory and let the node join as a new one"
        ))),
        None => Ok(()),
    }
}

/// Refuses a log that has lost entries which no majority of other replicas can send again.
fn check_lost_ends(log: &Log, catalog: &Catalog) -> Result<(), StartError> {
    for (group, _) in log.lost_votes() {
        let replicas =
            catalog.partitions.get(&group).map_or(catalog.nodes.len(), |partition| partition.holders().len());
        if let Some(end) = log.lost_end(group).filter(|_| replicas < REPLICAS) {
            let advice = match (catalog.nodes.len(), replicas) {
                (..=1, _) => "To go on without them, run `watertable recover`",
                (_, ..=1) => {
                    "No other node has this partition, and a recovery on any node empties the partitions of the others. \
                     Read what `watertable recover` prints on each node before you give --yes"
                }
                _ => "Recover the cluster on another node, if that is intact and has all partitions",
            };
            return Err(StartError::Incompatible(format!(
                "the last write to the log is damaged or missing, with entries of group {group} up to index {}. They may have \
                 been acknowledged, and there are too few other replicas to get them from. {advice}: see \"Corruption\" in \
                 docs/recovery.md",
                end.index
            )));
        }
    }
    Ok(())
}

/// Refuses states of partitions that do not decode. Their replicas would find that out, too, but only after the catalog has
/// been stored in a format that the previous version may not read.
fn check_partition_states(items: &dyn storage::Items) -> Result<(), StartError> {
    let view = items.view()?;
    for group in items.groups()? {
        raft::read_partition_state(&*view, group)
            .map_err(io_error(format!("the state of partition {group} cannot be read")))?;
    }
    Ok(())
}

/// Starts the node's tasks.
async fn spawn_tasks(node: &Node, settings: &Settings, reports: mpsc::Receiver<LeaderReport>) {
    let tasks = &node.shared.tasks;
    let group = &node.shared.catalog_group;
    tasks.spawn("elections", group.clone().run_elections());
    if group.status().voters.iter().eq([&node.id()]) {
        group.campaign().await;
    }
    if node.catalog().cluster_id.is_empty() && node.id() == NodeId(1) {
        tasks.spawn("found", bootstrap(node.clone(), settings.zone.clone(), settings.format));
    }
    tasks.spawn("announce", announce(node.clone(), settings.zone.clone(), settings.format));
    tasks.spawn("upgrade", upgrade::run(node.clone()));
    tasks.spawn("settle", catch_up_catalog(node.clone()));
    tasks.spawn("join", node.clone().check_joins(settings.join.clone()));
    tasks.spawn("generation", generation::run(node.clone()));
    tasks.spawn("reconcile", reconcile::run(node.clone(), settings.timing));
    tasks.spawn("tables", reconcile::notify_replicas(node.clone()));
    tasks.spawn("reporter", reporter::run(node.clone(), reports));
    let pulse_node = node.clone();
    tasks.spawn("pulse", async move { pulse_node.shared.pulse.run().await });
    let Shared { clock, environment, data, .. } = &*node.shared;
    let clock_node = node.clone();
    let others = move || clock_node.clocks();
    let (environment, data) = (environment.clone(), data.clone());
    tasks.spawn("clock", clock.clone().run(environment, data, settings.timing.heartbeat, others));
    tasks.spawn("sample", node.clone().sample_load());
    tasks.spawn("trimmer", trimmer::run(node.clone()));
    let (log, environment) = (node.log().clone(), node.environment().clone());
    tasks.spawn("eraser", erasure::eraser::run(log, environment, node.shared.erase_within));
    tasks.spawn("purger", purge_items(node.clone()));
    tasks.spawn("backlog", backlog::run(node.clone()));
    tasks.spawn("offload", offload::run(node.clone()));
    let check_interval = settings.timing.heartbeat * 5 / 2;
    tasks.spawn("unconfirmed", unconfirmed::run(node.clone(), check_interval));
    repair::start(node, check_interval);
    scrub::start(node);
    let expelled = node.clone();
    tasks.spawn("expelled", async move {
        expelled.shared.tasks.fail(expelled.shared.peers.wait_until_expelled().await);
    });
}

async fn purge_items(node: Node) {
    node.ready().await;
    let measured = node.clone();
    let delayed = node.clone();
    let purger = Purger {
        node: node.id(),
        items: node.items().clone(),
        environment: node.environment().clone(),
        data: node.data_dir().to_owned(),
        within: node.shared.erase_within,
        room_bytes: Box::new(move || backlog::room_bytes(&measured)),
        on_delay: Box::new(move |delay| {
            delayed.metrics().purge_backlog_seconds.store(delay.as_secs(), Ordering::Relaxed);
        }),
    };
    purger.run().await;
}

/// Bootstraps the cluster with the first command to the catalog.
async fn bootstrap(node: Node, zone: String, format: u8) {
    let random = &node.shared.environment.random;
    let mut secret = [0; 32];
    for part in secret.chunks_mut(8) {
        part.copy_from_slice(&random().to_le_bytes());
    }
    let cluster_id = node.shared.identity.cluster_id.clone();
    let command = Command::Bootstrap { cluster_id, secret, address: node.address().to_owned(), zone, format };
    while node.catalog().cluster_id.is_empty() {
        if let Err(error) = node.command(command.clone()).await {
            tracing::debug!(%error, "could not create the cluster yet; retrying");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Brings the catalog up to date at once, not on the first request: by then this node may be alone.
async fn catch_up_catalog(node: Node) {
    while let Err(error) = node.ensure_catalog_synced().await {
        tracing::debug!(%error, "the catalog is not up to date yet");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// A node that is started without a zone keeps the one that it had.
fn has_new_zone(member: &watertable_core::catalog::Node, zone: &str) -> bool {
    !zone.is_empty() && member.zone != zone
}

/// Reports this node's address, its zone and the newest format it knows to the catalog, if they have changed.
async fn announce(node: Node, zone: String, format: u8) {
    let mut catalog: watch::Receiver<Arc<Catalog>> = node.shared.catalog.clone();
    loop {
        let (me, known) = (node.id(), catalog.borrow_and_update().clone());
        let command = match known.nodes.get(&me) {
            Some(member) if member.address != node.address() || has_new_zone(member, &zone) => {
                Command::Move { node: me, address: node.address().to_owned(), zone: zone.clone() }
            }
            Some(_) if known.formats.get(&me) != Some(&format) => Command::SetNodeFormat { node: me, format },
            // Until then, the catalog's leader may still report an older format for this node (`upgrade`).
            Some(_) if known.format >= format => return,
            _ if catalog.changed().await.is_err() => return,
            _ => continue,
        };
        if node.command(command).await.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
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

    /// Whether the node is a member of its cluster and its catalog has caught up with the leader's since the start.
    /// From then on it can serve any request.
    pub fn is_ready(&self) -> bool {
        *self.shared.catalog_synced.borrow() && self.shared.catalog.borrow().nodes.contains_key(&self.id())
    }

    /// The state that it reports to load balancers.
    pub fn readiness(&self) -> &Readiness {
        &self.shared.readiness
    }

    pub(crate) fn drain(&self) -> &Drain {
        &self.shared.drain
    }

    /// Waits until the node is ready, or stops.
    pub async fn ready(&self) {
        let (mut catalog, mut settled) =
            (self.shared.catalog.clone(), self.shared.catalog_synced.subscribe());
        let _ = settled.wait_for(|settled| *settled).await;
        let _ = catalog.wait_for(|catalog| catalog.nodes.contains_key(&self.id())).await;
    }

    /// Stops gracefully: finishes the calls of functions, warns load balancers, transfers leaderships, stops replicas, flushes stores.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_gracefully())
    }

    async fn stop_gracefully(self) {
        // Until then it serves as usual: the functions may use it.
        if timeout(DRAIN_NOTICE, self.drain().finish()).await.is_err() {
            tracing::info!("waiting for the calls of functions to end");
            self.drain().finish().await;
        }
        // Triggers go on elsewhere while load balancers take notice. A leadership may come back in that time.
        let _ =
            tokio::join!(self.readiness().withdraw(), timeout(TRANSFER_TIMEOUT, self.transfer_leaderships()));
        if timeout(TRANSFER_TIMEOUT, self.transfer_leaderships()).await.is_err() {
            tracing::warn!("some partitions were not handed over: they are without a leader for a moment");
        }
        self.halt().await;
    }

    /// Transfers this node's leaderships, and waits up to a second for the others to take over.
    async fn transfer_leaderships(&self) {
        let replicas = self.replicas();
        let transfer = |replica: Arc<Replica>| async move {
            let is_other = |node: &NodeId| *node != self.id() && self.shared.peers.is_alive(*node);
            let status = replica.group.status();
            let fitness = |node: &NodeId| (!status.backlogged.contains(node), status.matched.get(node));
            if let Some(successor) = status.voters.iter().copied().filter(is_other).max_by_key(fitness)
                && replica.is_serving()
            {
                replica.group.transfer_leadership(successor).await;
            }
        };
        stream::iter(replicas.clone()).for_each_concurrent(CONCURRENT_GROUPS, transfer).await;
        let leads = |replica: &Arc<Replica>| replica.is_serving() && replica.group.status().voters.len() > 1;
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
        Box::pin(self.stop_immediately())
    }

    async fn stop_immediately(self) {
        // Stop the tasks first: those that watch the groups would take a stopped group for a failed one.
        self.shared.tasks.cancel();
        self.shared.peers.close();
        let stop = |replica: Arc<Replica>| async move {
            replica.stop.send_replace(true);
            replica.group.stop().await;
        };
        stream::iter(self.replicas()).for_each_concurrent(CONCURRENT_GROUPS, stop).await;
        self.shared.catalog_group.stop().await;
        self.shared.tasks.stop(Duration::from_secs(5)).await;
        let items = self.shared.items.clone();
        let flushed = self.shared.environment.flushing(move || items.flush()).await;
        if !matches!(flushed, Ok(Ok(()))) {
            tracing::warn!("could not flush the items: the next start replays them from the log");
        }
        self.shared.log.clone().close();
        // Requests in progress hold the stores, and the stores hold their file locks.
        let deadline = tokio::time::Instant::now() + RELEASE_TIMEOUT;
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
