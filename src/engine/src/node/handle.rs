//! The handle of a running node, for the higher layers.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use watertable_core::{
    catalog::Catalog,
    expression,
    health::NodeReport,
    model::{
        TableName,
        id::{GroupId, NodeId, TableId},
    },
};
use watertable_log::Log;
use watertable_net::{http_client::HttpClient, peers::Peers, tls::Tls};
use watertable_raft::{Group, Role, Throttle};
use watertable_runtime::{Clock, Environment, Identity, KeyFiles, Pulse, Readiness, Tasks};
use watertable_storage::{Items, SpillingScratch};
use watertable_wire::rpc::Secrets;

use super::{
    Error, Metrics,
    admission::AdmissionControl,
    archive::ArchiveAccess,
    identity_file::IdentityFile,
    join_check::ForeignJoins,
    planning::Planning,
    reconcile::LostReplicas,
    repair::Repairs,
    replica::{handle::Replica, reporter::Reporter, rest::RestingReplicas},
    routing::{leaders::LeaderHints, transactions::RecentTokens, turns::TurnGranter},
    scrub::Scrubs,
    shards::entry_cache::EntryCache,
    shards::{
        follow::{IndexFeeds, ServedReaders},
        unlisted::UnlistedRollovers,
    },
    unconfirmed::Unconfirmed,
};

/// A running node. Cheap to clone.
#[derive(Clone)]
pub struct Node {
    pub(super) shared: Arc<Shared>,
}

/// The state that the parts of a node share.
pub(super) struct Shared {
    pub identity: Identity,
    pub identity_file: IdentityFile,
    /// Absent if the node is not encrypted.
    pub key_files: Option<Arc<KeyFiles>>,
    /// Whether everyone may use gRPC without an access key.
    pub insecure_grpc: bool,
    /// See [`Settings::is_volume_protected`](super::Settings::is_volume_protected).
    pub is_volume_protected: bool,
    /// When [`Settings::objection_time`](super::Settings::objection_time) ends.
    pub objections_until: tokio::time::Instant,
    /// Whether it has stopped because it is in the wrong cluster.
    pub is_misplaced: std::sync::atomic::AtomicBool,
    /// The origins of web pages that may use this node while there are no access keys.
    pub cors: Vec<String>,
    pub admission: AdmissionControl,
    pub archive: ArchiveAccess,
    pub address: String,
    pub data: PathBuf,
    pub environment: Environment,
    pub clock: Clock,
    pub tasks: Tasks,
    pub pulse: Pulse,
    pub metrics: Arc<Metrics>,
    pub log: Log,
    pub items: Arc<dyn Items>,
    pub peers: Peers,
    pub tls: Option<Arc<Tls>>,
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub catalog_group: Group,
    /// Whether this node's catalog has caught up with its leader's since the node started.
    pub catalog_synced: watch::Sender<bool>,
    pub replicas: RwLock<BTreeMap<GroupId, Arc<Replica>>>,
    pub resting: RestingReplicas,
    pub reporter: Reporter,
    pub planning: Planning,
    pub throttle: Arc<Throttle>,
    pub default_partitions: u32,
    pub shard_rollover: Option<Duration>,
    pub erase_within: super::EraseWithin,
    pub trigger_memory: usize,
    /// The children that were born here since the items were last flushed.
    pub unflushed_births: parking_lot::Mutex<std::collections::BTreeSet<GroupId>>,
    pub function_endpoint: Option<String>,
    pub expressions: expression::Cache,
    /// The client that calls functions.
    pub http: HttpClient,
    pub readers: ServedReaders,
    pub index_feeds: Arc<IndexFeeds>,
    pub entry_cache: EntryCache,
    pub granter: TurnGranter,
    pub tokens: RecentTokens,
    pub leader_hints: LeaderHints,
    pub unlisted_rollovers: UnlistedRollovers,
    pub foreign_joins: ForeignJoins,
    pub lost: LostReplicas,
    pub repairs: Repairs,
    pub unconfirmed: Unconfirmed,
    pub scrubs: Scrubs,
    /// See [`Node::is_impaired`].
    pub is_impaired: AtomicBool,
    /// See [`Node::ensure_not_frozen`].
    pub is_frozen: watch::Sender<bool>,
    /// The last condition that each node reported.
    pub conditions: Mutex<BTreeMap<NodeId, NodeReport>>,
    /// The state that `/ready` reports.
    pub readiness: Readiness,
    pub drain: super::drain::Drain,
}

/// The version, disk use and replicas of a node, as the status shows them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Inventory {
    /// The version of its program.
    pub version: String,
    /// Disk bytes of the log: of tables without a stream, of tables with one.
    pub log_bytes: (u64, u64),
    /// Its replicas, the catalog's first.
    pub replicas: Vec<ReplicaView>,
    /// The other groups of which it has a log, except those that have lost their items. Since version 0.4.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unstarted: Vec<GroupId>,
}

/// A replica on a node, as the status shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReplicaView {
    /// Its group.
    pub group: GroupId,
    /// Its table; absent for the catalog.
    pub table: Option<TableName>,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: u64,
    /// Last index in its log.
    pub last_index: u64,
    /// Last index applied.
    pub applied_index: u64,
    /// Last index cut from its log.
    pub floor_index: u64,
    /// The trim horizon all replicas agree on.
    pub trim_index: u64,
    /// The leader it knows.
    pub leader: Option<NodeId>,
    /// Whether the items in its range are its own, not its children's. Since version 0.4.
    #[serde(default)]
    pub is_owner: bool,
    /// For a leader: the last index that each other member has confirmed to it. Since version 0.6.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub matched: BTreeMap<NodeId, u64>,
}

/// A node, as the status shows it.
#[derive(Clone, Debug)]
pub struct NodeView {
    /// Its id.
    pub node: NodeId,
    /// Where it is reached.
    pub address: String,
    /// Its zone.
    pub zone: String,
    /// Whether it is alive: it and this node hear from each other.
    pub alive: bool,
    /// Partitions it leads, as reported.
    pub leads: usize,
    /// Replicas it holds.
    pub replicas: usize,
    /// The clock of its machine minus this node's time, milliseconds.
    pub clock_offset_ms: i64,
}

impl Node {
    /// Its id.
    pub fn id(&self) -> NodeId {
        self.shared.identity.node
    }

    /// Where it is reached, "host:port".
    pub fn address(&self) -> &str {
        &self.shared.address
    }

    /// The cluster's state as this node knows it.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.shared.catalog.borrow().clone()
    }

    /// Follows the cluster's state as this node knows it.
    pub(crate) fn watch_catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.shared.catalog.clone()
    }

    /// Whether it leads the catalog.
    pub(crate) fn leads_catalog(&self) -> bool {
        self.shared.catalog_group.leadership().led_term().is_some()
    }

    /// The other nodes.
    pub(crate) fn peers(&self) -> &Peers {
        &self.shared.peers
    }

    /// The log that all its groups share.
    pub(crate) fn log(&self) -> &Log {
        &self.shared.log
    }

    /// The store of all its items.
    pub(crate) fn items(&self) -> &Arc<dyn Items> {
        &self.shared.items
    }

    /// This node's member of the catalog's group.
    pub(crate) fn catalog_group(&self) -> &Group {
        &self.shared.catalog_group
    }

    /// Its interface to the outside world.
    pub fn environment(&self) -> &Environment {
        &self.shared.environment
    }

    /// How many bytes of records all triggers of this node may hold together.
    pub(crate) fn trigger_memory(&self) -> usize {
        self.shared.trigger_memory
    }

    /// The client that calls functions.
    pub(crate) fn http(&self) -> &HttpClient {
        &self.shared.http
    }

    /// Waits until `condition` is true of this node's catalog, or `timeout` has passed.
    pub(crate) async fn wait_for_catalog(
        &self,
        timeout: Duration,
        condition: impl FnMut(&Arc<Catalog>) -> bool,
    ) {
        let mut catalog = self.shared.catalog.clone();
        let met = async {
            // The catalog's replica has failed. To return at once would make a caller's loop spin.
            if catalog.wait_for(condition).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        let _ = tokio::time::timeout(timeout, met).await;
    }

    /// Now, ms since 1970.
    pub fn now_ms(&self) -> u64 {
        self.shared.environment.now_ms()
    }

    /// Milliseconds since any fixed moment. This clock is never set, and also runs while the machine sleeps.
    pub(super) fn monotonic_ms(&self) -> u64 {
        (self.shared.environment.monotonic)()
    }

    /// The latest time that has certainly passed, ms since 1970 (`time`). Only by this time is data old enough to be
    /// deleted.
    pub(crate) fn certain_ms(&self) -> u64 {
        self.shared.clock.certain_ms()
    }

    /// The time of the machine's clock, ms since 1970. Signatures are checked by it, as clients sign by their own
    /// clocks.
    pub fn machine_ms(&self) -> u64 {
        self.shared.clock.machine_ms()
    }

    /// A random number.
    pub fn random(&self) -> u64 {
        (self.shared.environment.random)()
    }

    /// How many partitions a table gets when its creator does not say.
    pub(crate) fn default_partitions(&self) -> u32 {
        self.shared.default_partitions
    }

    /// The age at which shards roll over; `None`: they do not.
    pub(crate) fn shard_rollover(&self) -> Option<Duration> {
        self.shared.shard_rollover.filter(|_| self.shared.catalog.borrow().splits_automatically)
    }

    /// The origins of web pages that may use this node while there are no access keys; `*`: any.
    pub fn cors(&self) -> &[String] {
        &self.shared.cors
    }

    /// The secrets by which the nodes of the cluster authenticate to each other.
    pub fn secrets(&self) -> watch::Receiver<Secrets> {
        self.shared.peers.local_node().secrets.subscribe()
    }

    /// Stores new secrets, and then uses them.
    pub(crate) async fn store_secrets(&self, secrets: Secrets) -> io::Result<()> {
        let identity = Identity::new(self.cluster_id().to_owned(), self.id(), secrets.clone());
        self.shared.identity_file.replace(identity).await?;
        self.shared.peers.local_node().secrets.send_replace(secrets);
        Ok(())
    }

    /// Its TLS, if its connections have any.
    pub fn tls(&self) -> Option<&Tls> {
        self.shared.tls.as_deref()
    }

    /// An empty temporary store, which spills into its data directory.
    pub(crate) fn scratch(&self) -> Box<SpillingScratch> {
        let directory = self.environment().has_disk.then(|| self.data_dir().to_owned());
        Box::new(SpillingScratch::new(directory, self.environment().random.clone()))
    }

    /// Its data directory.
    pub(crate) fn data_dir(&self) -> &Path {
        &self.shared.data
    }

    /// Whether its data directory is encrypted. Then the names of tables are in neither its log nor its metrics.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.shared.environment.encryption.is_some()
    }

    /// Errors: `Unavailable` while some node is too old for `feature`, which needs this format.
    pub(crate) fn require_format(&self, format: u8, feature: &str) -> Result<(), Error> {
        if self.shared.catalog.borrow().format >= format {
            return Ok(());
        }
        Err(Error::Unavailable(format!(
            "{feature} are available once all nodes run this version of Watertable"
        )))
    }

    /// Whether everyone may use gRPC without an access key.
    pub fn is_grpc_insecure(&self) -> bool {
        self.shared.insecure_grpc
    }

    /// The endpoint of functions that have none of their own.
    pub(crate) fn function_endpoint(&self) -> Option<&str> {
        self.shared.function_endpoint.as_deref()
    }

    /// The cache of expressions that clients have used recently.
    pub(crate) fn expressions(&self) -> &expression::Cache {
        &self.shared.expressions
    }

    /// Its counters.
    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics
    }

    /// Reports a fatal error: the node cannot continue.
    pub fn fail(&self, reason: String) {
        self.shared.tasks.fail(reason);
    }

    /// Waits for a fatal error, and returns it.
    pub async fn failed(&self) -> String {
        self.shared.tasks.failed().await
    }

    /// Looks up a table that clients can use. The error is that of item operations.
    pub(crate) async fn table(&self, name: &TableName) -> Result<(Arc<Catalog>, TableId), Error> {
        self.look_up(|catalog| {
            let id = catalog.usable_table(name).ok_or_else(Error::no_table)?.id;
            Ok((catalog.clone(), id))
        })
        .await
    }

    /// Runs a task until it ends or the node stops.
    pub fn spawn(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        self.shared.tasks.spawn(name, future);
    }

    /// This node's replica of a group, for a caller that needs it. If it is resting, this resumes it and returns
    /// `None`: retry a moment later.
    pub(crate) fn replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        let running = self.running_replica(group);
        match &running {
            Some(replica) => {
                replica.is_used.store(true, Ordering::Relaxed);
                if replica.group.lacks_leader() {
                    replica.group.wake(); // without waiting for the periodic check
                }
            }
            None => self.shared.resting.resume(group),
        }
        running
    }

    pub(crate) fn running_replica(&self, group: GroupId) -> Option<Arc<Replica>> {
        self.shared.replicas.read().get(&group).cloned()
    }

    pub(crate) fn replicas(&self) -> Vec<Arc<Replica>> {
        self.shared.replicas.read().values().cloned().collect()
    }

    /// The replicas that match a filter. For periodic checks: of thousands of replicas, few have work.
    pub(crate) fn replicas_where(&self, filter: impl Fn(&Replica) -> bool) -> Vec<Arc<Replica>> {
        let replicas = self.shared.replicas.read();
        replicas.values().filter(|replica| filter(replica)).cloned().collect()
    }

    pub(super) fn catalog_leader(&self) -> Option<NodeId> {
        self.shared.catalog_group.leadership().leader()
    }

    /// Whether a replica may serve reads, at least eventually consistent ones.
    pub(super) fn is_readable(&self, replica: &Replica) -> bool {
        let is_assigned = || {
            let catalog = self.shared.catalog.borrow();
            let partition = catalog.partitions.get(&replica.group.id());
            // An incoming replica may be hours behind.
            partition.is_none_or(|it| it.replicas.contains(&self.id()) && !it.is_incoming(self.id()))
        };
        replica.is_serving() || (replica.has_replayed_log() && is_assigned())
    }

    /// The address of a node, "host:port".
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        self.shared.catalog.borrow().nodes.get(&node).map(|node| node.address.clone())
    }
}
