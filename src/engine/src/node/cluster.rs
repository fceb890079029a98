//! The cluster as one node sees it, and the state of this node's groups: the source of the cluster's health, its status
//! and the simulator's invariants.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use watertable_core::{
    catalog::{Catalog, Command, MemberCommand, REPLICAS, Share},
    health::{ClusterView, Health, NodeReport, ReplicaReport, assess},
    model::id::{GroupId, NodeId, Position, TableId, TriggerId},
};
use watertable_log as log;
use watertable_net::tls::Tls;
use watertable_raft::{Group, PartitionState, Status};
use watertable_storage::aside;
use watertable_wire::rpc::is_one_machine;

use super::{
    Error, Node, Role,
    handle::{Inventory, NodeView, ReplicaView},
    repair,
    replica::handle::Replica,
    routing::{
        broadcast::NodeRequest,
        request::{GetCondition, GetFunctionCalls, GetInventory, GetLoad, GetVitals, Vitals},
    },
    shards::backlog,
};
use crate::telemetry::{FunctionCall, LoadSample, duration_gauge, gauge, render_process, unlabelled};

/// The health of more partitions than this is not assessed on the threads of Raft.
const ASSESSED_INLINE_MAX: usize = 500;

impl Node {
    /// The cluster's id.
    pub fn cluster_id(&self) -> &str {
        &self.shared.identity.cluster_id
    }

    /// Errors: `Unavailable` while the node, having just joined, has not received the catalog that lists it. Its view
    /// of the cluster would be wrong.
    pub(crate) fn ensure_joined(&self) -> Result<(), Error> {
        let is_listed = self.catalog().nodes.contains_key(&self.id());
        let joining = || Error::unavailable("the node has just joined and does not know the cluster yet");
        is_listed.then_some(()).ok_or_else(joining)
    }

    /// The address at which this node's clients reach another node by gRPC. `None`: it is unknown, or that node would
    /// refuse them; this node then forwards their requests.
    pub(crate) fn grpc_address_of(&self, node: NodeId) -> Option<String> {
        let address = self.address_of(node)?;
        (self.shared.insecure_grpc || is_one_machine(self.address(), &address)).then_some(address)
    }

    /// The node that leads the catalog.
    pub(crate) fn catalog_leader_id(&self) -> Option<NodeId> {
        self.catalog_leader().filter(|leader| self.is_up(*leader))
    }

    /// All nodes.
    pub fn node_views(&self) -> Vec<NodeView> {
        let catalog = self.catalog();
        let mut shares = BTreeMap::<NodeId, Share>::new();
        for partition in catalog.partitions.values() {
            partition.replicas.iter().for_each(|node| shares.entry(*node).or_default().replicas += 1);
            partition.leader.iter().for_each(|(node, _)| shares.entry(*node).or_default().leads += 1);
        }
        catalog
            .nodes
            .values()
            .map(|member| NodeView {
                node: member.id,
                address: member.address.clone(),
                zone: member.zone.clone(),
                alive: self.is_up(member.id),
                leads: shares.get(&member.id).map_or(0, |share| share.leads),
                replicas: shares.get(&member.id).map_or(0, |share| share.replicas),
                clock_offset_ms: self.clock_offset_ms(member.id),
            })
            .collect()
    }

    /// The clock of a node's machine minus this node's time, ms.
    fn clock_offset_ms(&self, node: NodeId) -> i64 {
        if node == self.id() {
            return self.shared.clock.jump_ms();
        }
        let peers = &self.shared.peers;
        peers.clock_offset_ms(node).unwrap_or(0).saturating_add(peers.clock_jump_ms(node))
    }

    /// Removes a node permanently. Returns once that is decided; its replicas move afterwards.
    pub(crate) async fn remove_node(&self, node: NodeId) -> Result<(), Error> {
        let health = self.health(true).await;
        let catalog = health.groups.iter().find(|group| group.group == GroupId::CATALOG);
        if catalog.is_some_and(|group| !group.is_writable()) {
            let reason = health.findings.first().map(|finding| finding.text.clone()).unwrap_or_default();
            return Err(Error::Unavailable(format!("no node can be removed now. {reason}")));
        }
        self.command(Command::Member(MemberCommand::Leave { node })).await.map(drop)
    }

    /// Whether another node has reported that this one has left the cluster, or runs on an old copy of its data.
    pub fn has_left(&self) -> bool {
        self.shared.peers.is_expelled()
    }

    /// Returns once a node has left the cluster.
    pub(super) fn wait_until_removed(&self, node: NodeId) -> impl Future<Output = ()> + Send + 'static {
        let mut catalog = self.shared.catalog.clone();
        async move {
            let _ = catalog.wait_for(|catalog| catalog.has_left(node)).await; // or this one stops
        }
    }

    /// The counters of all nodes that respond.
    pub(crate) async fn vitals(&self) -> BTreeMap<NodeId, Vitals> {
        self.broadcast(GetVitals).await.into_iter().collect()
    }

    /// What all nodes that respond report about themselves now.
    pub(crate) async fn fresh_reports(&self) -> BTreeMap<NodeId, NodeReport> {
        self.broadcast(GetCondition).await.into_iter().collect()
    }

    /// The inventories of all nodes that respond, or of this node alone.
    pub async fn inventories(&self, all_nodes: bool) -> BTreeMap<NodeId, Inventory> {
        if !all_nodes {
            return [(self.id(), GetInventory.handle(self))].into_iter().collect();
        }
        self.broadcast(GetInventory).await.into_iter().collect()
    }

    fn replica_views(&self) -> Vec<ReplicaView> {
        let catalog = self.catalog();
        let view = |member: &MemberState| ReplicaView {
            group: member.group,
            table: member.table.and_then(|table| Some(catalog.tables.get(&table)?.name.clone())),
            role: member.status.role,
            term: member.status.term,
            last_index: member.status.last_index.unwrap_or(0),
            applied_index: member.status.applied.map_or(0, |applied| applied.index),
            floor_index: member.floor.map_or(0, |floor| floor.index),
            trim_index: member.published.as_ref().and_then(|published| published.trimmed).unwrap_or(0),
            leader: member.status.leader,
            is_owner: member.published.as_ref().is_some_and(|published| !published.is_hollow),
            matched: member.status.matched.iter().map(|(node, index)| (*node, index.unwrap_or(0))).collect(),
        };
        self.inspect_as(view)
    }

    /// Assesses the health of the cluster. `is_fresh`: queries all nodes now; otherwise uses their last responses, a few
    /// seconds old.
    pub async fn health(&self, is_fresh: bool) -> Health {
        self.assess_health(is_fresh, false).await
    }

    /// The current health, without the names of tables if those must stay out of the log.
    pub(crate) async fn health_for_log(&self) -> Health {
        self.assess_health(true, self.is_encrypted()).await
    }

    /// Waits until no other cluster can still claim this node. Errors: one has.
    pub(crate) async fn require_own_cluster(&self) -> Result<(), Error> {
        self.await_objections().await;
        if self.is_misplaced() {
            return Err(Error::unavailable("this node is in the wrong cluster, and stops"));
        }
        Ok(())
    }

    /// Whether a new table would have three replicas while the catalog depends on one node. The nodes of a new cluster vote a
    /// moment after they have joined. Only the catalog's leader can tell: a new node has not met the others yet.
    pub(super) fn lacks_voters(&self) -> bool {
        let catalog = self.catalog();
        let usable =
            catalog.nodes.keys().filter(|node| self.is_up(**node) && !catalog.leaving.contains(*node));
        let has_single_voter =
            self.catalog_group().status().majorities.iter().any(|voters| voters.len() == 1);
        has_single_voter && usable.count() >= REPLICAS
    }

    /// The nodes that respond, and store their data in the clear.
    pub(super) async fn unprotected_nodes(&self) -> Vec<NodeId> {
        let reports = self.broadcast(GetCondition).await.into_iter();
        reports.filter(|(_, report)| !report.is_encrypted).map(|(node, _)| node).collect()
    }

    async fn assess_health(&self, is_fresh: bool, hides_names: bool) -> Health {
        if is_fresh {
            let conditions = self.send_to_others(&GetCondition).await.into_iter().collect();
            *self.shared.conditions.lock() = conditions;
        }
        let catalog = self.catalog();
        let alive = |node: &NodeId| self.is_up(*node);
        let offset = |node: NodeId| Some((node, self.shared.peers.clock_offset_ms(node)?));
        let mut known = ClusterView {
            hides_names,
            now_ms: self.now_ms(),
            archive_interval_ms: self.archive().settings.interval.as_millis() as u64,
            alive: catalog.nodes.keys().copied().filter(alive).collect(),
            clock_offsets_ms: catalog.nodes.keys().copied().filter_map(offset).collect(),
            reports: self.shared.conditions.lock().clone(),
        };
        known.reports.insert(self.id(), GetCondition.handle(self));
        let assess = || assess(&catalog, &known);
        // With thousands of partitions, this takes long enough to delay heartbeats.
        let mut health =
            if catalog.partitions.len() < ASSESSED_INLINE_MAX { assess() } else { aside(assess) };
        health.is_converged &= self.is_ready(); // an old catalog may lack nodes and partitions
        health
    }

    /// The latest calls of a trigger's function by all nodes that respond, newest first.
    pub(crate) async fn function_calls(&self, trigger: TriggerId) -> Vec<FunctionCall> {
        let responses = self.broadcast(GetFunctionCalls(trigger)).await;
        let mut calls: Vec<_> = responses.into_iter().flat_map(|(_, calls)| calls).collect();
        calls.sort_by_key(|call| std::cmp::Reverse(call.at_ms));
        calls.truncate(FunctionCall::KEPT_MAX);
        calls
    }

    /// The metrics of the process and of its disk, in Prometheus' text format.
    pub async fn render_host_metrics(&self) -> String {
        let (files, data) = (self.environment().files.clone(), self.shared.data.clone());
        let rendered = self.environment().blocking(move || {
            let mut out = render_process();
            if let Ok(free) = files.free_bytes(&data) {
                gauge(&mut out, "disk_free_bytes", "Free space for the data directory.", &unlabelled(free));
            }
            out
        });
        rendered.await.unwrap_or_default()
    }

    pub(super) fn max_lag(&self) -> u64 {
        self.lags().into_iter().map(|(_, lag)| lag).max().unwrap_or(0)
    }

    /// Entries logged here and not yet readable, by partition. Sleeping partitions are left out.
    fn lags(&self) -> Vec<(GroupId, u64)> {
        let replicas = self.replicas_where(|replica| !replica.group.is_asleep()).into_iter();
        let lag = |replica: std::sync::Arc<Replica>| {
            let status = replica.group.status();
            let applied = status.applied.map_or(0, |applied| applied.index);
            (replica.group.id(), status.last_index.unwrap_or(0).saturating_sub(applied))
        };
        replicas.map(lag).collect()
    }

    /// Everything this node measures, in Prometheus' text format.
    pub(crate) fn render_metrics(&self) -> String {
        let mut out = String::new();
        self.metrics().render(&mut out);
        let stats = self.shared.log.stats();
        let lanes = [("{lane=\"plain\"}", stats.plain), ("{lane=\"stream\"}", stats.stream)];
        let bytes: Vec<_> = lanes.iter().map(|(labels, lane)| ((*labels).to_owned(), lane.bytes)).collect();
        gauge(&mut out, "log_disk_bytes", "Disk taken by the segments of a lane.", &bytes);
        let segments: Vec<_> =
            lanes.iter().map(|(labels, lane)| ((*labels).to_owned(), lane.segments)).collect();
        gauge(&mut out, "log_segments", "Segments of a lane.", &segments);
        let catalog = self.catalog();
        let existing = |table| catalog.tables.get(&table).filter(|table| table.deleted_ms.is_none());
        self.metrics().operations.render(&mut out, |table| Some(existing(table)?.label(self.is_encrypted())));
        let mut plain = |name, help, value: u64| gauge(&mut out, name, help, &unlabelled(value));
        plain("log_tail_bytes", "Recent entries kept in memory.", stats.tail_bytes);
        plain("log_full", "1 while the disk is full and writes are refused.", u64::from(stats.full));
        let is_stalled = self.shared.peers.is_stalled(self.id());
        plain("log_stalled", "1 while the disk hangs or is slow.", u64::from(is_stalled));
        let help = "For how long trimmed records have been due to be erased from the log.";
        plain("log_erasure_backlog_seconds", help, self.log().erasure_backlog().as_secs());
        let help = "For how long the erasure of deleted values from the item store has been failing.";
        let purge_seconds = self.metrics().purge_backlog_seconds.load(Ordering::Relaxed);
        plain("storage_erasure_backlog_seconds", help, purge_seconds);
        let help = "How long ago the oldest item expired whose deletion is behind.";
        plain("expiry_backlog_seconds", help, self.metrics().expiry_backlog_seconds.load(Ordering::Relaxed));
        let help = "About how much of the log is past its time, and is kept for triggers and consumers that are behind.";
        plain("stream_backlog_bytes", help, self.metrics().backlog_bytes.load(Ordering::Relaxed));
        let help = "How much more the disk takes before the oldest of those records are deleted.";
        plain("stream_backlog_room_bytes", help, backlog::room_bytes(self));
        let help = "Nodes that this one reaches only through another.";
        plain("cluster_links_cut", help, self.shared.peers.cut_off().len() as u64);
        plain("storage_items_bytes", "Disk taken by the items.", self.shared.items.size_bytes());
        plain(
            "storage_damaged",
            "1 from when damage is found in the item store until it is repaired.",
            u64::from(self.shared.items.is_damaged()),
        );
        let help = "1 from when damage is found in the log until it is repaired.";
        plain("log_damaged", help, u64::from(self.log().is_damaged()));
        let help = "Groups whose last entries this node has lost, and has not received again yet.";
        let lost =
            self.log().lost_votes().into_iter().filter(|(group, _)| self.log().lost_end(*group).is_some());
        plain("log_lost_ends", help, lost.count() as u64);
        let help = "Open links to other nodes. Without them, messages take gRPC streams, which cost more.";
        plain("peer_links", help, self.shared.peers.open_links() as u64);
        let help = "When the certificate for clients expires; 0: there is none.";
        let expires_ms = self.tls().and_then(Tls::certificate_expires_ms).unwrap_or(0);
        plain("tls_certificate_expiry_timestamp_seconds", help, expires_ms / 1000);
        self.shared.scrubs.render_metrics(&mut out);
        let help =
            "How far the machine's clock has jumped, ahead or back, while the node does not follow it.";
        duration_gauge(&mut out, "clock_jump", help, &unlabelled(self.shared.clock.jump_ms().unsigned_abs()));
        self.render_replica_metrics(&mut out);
        self.render_planning_metrics(&mut out);
        self.render_archive_metrics(&mut out);
        out
    }

    fn render_replica_metrics(&self, out: &mut String) {
        let replicas = self.replicas();
        let led = || replicas.iter().filter(|replica| replica.is_serving());
        let mut plain = |name, help, value: u64| gauge(out, name, help, &unlabelled(value));
        plain("raft_replicas", "Replicas of partitions that run on this node.", replicas.len() as u64);
        plain("raft_leaderships", "Partitions this node leads.", led().count() as u64);
        let help = "Items locked by transactions, in the partitions this node leads.";
        plain("transactions_locked_items", help, led().map(|replica| replica.state.borrow().locks).sum());
        let awake = replicas.iter().filter(|replica| !replica.group.is_asleep()).count();
        plain("raft_replicas_awake", "Replicas that send or expect heartbeats.", awake as u64);
        let help =
            "Replicas of deleted tables and split partitions that have stopped until somebody needs them.";
        plain("raft_replicas_resting", help, self.shared.resting.count());
        // A replica that sleeps has no lag. It keeps its series, because one that comes and goes is hard to alert on.
        let mut lags: BTreeMap<GroupId, u64> =
            replicas.iter().map(|replica| (replica.group.id(), 0)).collect();
        lags.extend(self.lags());
        let lag = |(group, lag): (GroupId, u64)| (format!("{{partition=\"{group}\"}}"), lag);
        let lag: Vec<_> = lags.into_iter().map(lag).collect();
        gauge(out, "stream_lag_entries", "Entries logged here and not yet readable.", &lag);
    }
}

impl NodeRequest for GetVitals {
    fn handle(self, node: &Node) -> Vitals {
        let stats = node.shared.log.stats();
        Vitals {
            log_bytes: stats.plain.bytes + stats.stream.bytes,
            items_bytes: node.shared.items.size_bytes(),
            stream_lag_entries: node.max_lag(),
            ..node.metrics().vitals()
        }
    }
}

impl NodeRequest for GetCondition {
    fn handle(self, node: &Node) -> NodeReport {
        let report = |status: Status| ReplicaReport {
            leads: status.role == Role::Leader,
            term: status.term,
            last_index: status.last_index.unwrap_or(0),
            applied_index: status.applied.map_or(0, |applied| applied.index),
            majorities: status.majorities,
        };
        let running = node.replicas();
        let groups = running.iter().map(|replica| &replica.group).chain([node.catalog_group()]);
        let mut replicas: BTreeMap<_, _> = groups.map(|group| (group.id(), report(group.status()))).collect();
        replicas.extend(node.shared.resting.inspect(|member| (member.group, report(member.status.clone()))));
        NodeReport {
            is_full: node.shared.log.is_full(),
            is_stalled: node.shared.peers.is_stalled(node.id()),
            is_damaged: node.shared.items.is_damaged(),
            lost: node.shared.lost.groups(),
            cut_off: node.shared.peers.cut_off(),
            is_throttling: node.metrics().is_throttling(),
            foreign_joins: node.shared.foreign_joins.addresses(),
            is_encrypted: node.is_protected(),
            backlog_bytes: node.metrics().backlog_bytes.load(Ordering::Relaxed),
            backlog_room_bytes: backlog::room_bytes(node),
            erasure_backlog_seconds: node
                .log()
                .erasure_backlog()
                .as_secs()
                .max(node.metrics().purge_backlog_seconds.load(Ordering::Relaxed)),
            repair: repair::report(node),
            scrub: node.shared.scrubs.report(),
            certificate_expires_ms: node.tls().and_then(Tls::certificate_expires_ms),
            archive: node.archive_report(),
            replicas,
        }
    }
}

impl NodeRequest for GetInventory {
    fn handle(self, node: &Node) -> Inventory {
        let (version, stats) = (env!("CARGO_PKG_VERSION").to_owned(), node.shared.log.stats());
        // In this order: the logs of children begin before their parent gives up its items.
        let replicas = node.replica_views();
        let started: BTreeSet<GroupId> = replicas.iter().map(|replica| replica.group).collect();
        let is_unstarted = |group: &GroupId| {
            !started.contains(group)
                && !node.shared.lost.contains(*group)
                && node.log().state(*group).is_some_and(|log| log.last.or(log.floor).is_some())
        };
        Inventory {
            version,
            log_bytes: (stats.plain.bytes, stats.stream.bytes),
            replicas,
            unstarted: node.log().groups().into_iter().filter(is_unstarted).collect(),
        }
    }
}

impl NodeRequest for GetLoad {
    fn handle(self, node: &Node) -> Vec<LoadSample> {
        node.metrics().load.since(self.since_ms)
    }
}

impl NodeRequest for GetFunctionCalls {
    fn handle(self, node: &Node) -> Vec<FunctionCall> {
        let Self(trigger) = self;
        node.metrics().function_calls.of(trigger)
    }
}

/// The state of one group's member on this node.
#[derive(Clone, Debug)]
pub struct MemberState {
    /// The group.
    pub group: GroupId,
    /// Its table; absent for the catalog.
    pub table: Option<TableId>,
    /// Whether it is stopped until needed. Then the other fields are as they were when it stopped.
    pub is_resting: bool,
    /// Its Raft state.
    pub status: Status,
    /// Whether it serves writes and consistent reads.
    pub is_serving: bool,
    /// Whether it serves eventually consistent reads, and readers of its stream.
    pub is_readable: bool,
    /// The last position cut from its log.
    pub floor: Option<Position>,
    /// The same, without trims that are not on the disk yet.
    pub durable_floor: Option<Position>,
    /// The last position in its log.
    pub last: Option<Position>,
    /// How long its table keeps records, ms; 0: this node knows no such table.
    pub retention_ms: u64,
    /// Its state as readers see it; absent for the catalog.
    pub published: Option<PartitionState>,
}

impl Node {
    /// All groups with a member on this node, the catalog's first.
    pub fn inspect(&self) -> Vec<MemberState> {
        self.inspect_as(MemberState::clone)
    }

    /// Maps each member to a smaller value: there may be too many to copy their whole state.
    fn inspect_as<T>(&self, view: impl Fn(&MemberState) -> T) -> Vec<T> {
        let (replicas, catalog) = (self.replicas(), self.catalog());
        let mut members = vec![view(&self.inspect_group(&self.shared.catalog_group))];
        members.extend(replicas.iter().map(|replica| view(&self.inspect_replica(&catalog, replica))));
        members.extend(self.shared.resting.inspect(view));
        members
    }

    pub(super) fn inspect_replica(&self, catalog: &Catalog, replica: &Replica) -> MemberState {
        let serves = replica.is_serving();
        MemberState {
            table: Some(replica.table),
            is_serving: serves,
            is_readable: self.is_readable(replica),
            retention_ms: catalog.tables.get(&replica.table).map_or(0, |table| table.retention_ms),
            published: Some(replica.state.borrow().clone()),
            ..self.inspect_group(&replica.group)
        }
    }

    fn inspect_group(&self, group: &Group) -> MemberState {
        let state = self.shared.log.state(group.id());
        MemberState {
            group: group.id(),
            table: None,
            is_resting: false,
            status: group.status(),
            is_serving: false,
            is_readable: false,
            floor: state.as_ref().and_then(|state| state.floor),
            durable_floor: self.shared.log.durable_floor(group.id()),
            last: state.and_then(|state| state.last),
            retention_ms: 0,
            published: None,
        }
    }

    /// Transfers leadership of a partition to another member, if this node leads it.
    pub async fn transfer_leadership(&self, group: GroupId, to: NodeId) {
        if let Some(replica) = self.replica(group) {
            replica.group.transfer_leadership(to).await;
        }
    }

    /// Entries of a group's log here, in `from..end`.
    pub fn log_entries(
        &self,
        group: GroupId,
        from: u64,
        end: u64,
    ) -> Result<Vec<(Position, Bytes)>, log::Error> {
        self.shared.log.read(group, from, end, usize::MAX)
    }
}
