//! The cluster as one node sees it, and the state of this node's groups: the source of the cluster's health, its status
//! and the simulator's invariants.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::PoisonError,
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;
use watertable_core::{
    catalog::{Catalog, Command, MemberCommand},
    health::{Condition, Health, Holding, Known, judge},
    model::id::{GroupId, NodeId, Position, TableId, TriggerId},
};
use watertable_wire::rpc::is_one_machine;

use super::{
    Error, Node, Role,
    handle::{Inventory, NodeView, ReplicaView},
    replica::handle::Replica,
    routing::request::{Done, Operation, Vitals},
};
use crate::{
    log,
    raft::{Group, Published, Status},
    telemetry::{FunctionCall, LoadSample, SAMPLE_MS, duration_gauge, gauge, render_process, unlabelled},
};

impl Node {
    /// The cluster's id.
    pub fn cluster_id(&self) -> &str {
        &self.shared.identity.cluster_id
    }

    /// Errors: `Unavailable` while the node, having just joined, has not received the catalog that lists it. What it
    /// could say of the cluster would be wrong.
    pub fn knows_cluster(&self) -> Result<(), Error> {
        match self.catalog().nodes.contains_key(&self.id()) {
            true => Ok(()),
            false => Err(Error::Unavailable(
                "the node has just joined and does not know the cluster yet".to_owned(),
            )),
        }
    }

    /// The address at which this node's clients reach another node by gRPC. `None`: it is unknown, or that node would
    /// refuse them; this node then asks it on their behalf.
    pub fn grpc_address_of(&self, node: NodeId) -> Option<String> {
        let address = self.address_of(node)?;
        (self.shared.insecure_grpc || is_one_machine(self.address(), &address)).then_some(address)
    }

    /// The node that leads the catalog.
    pub fn catalog_leader_id(&self) -> Option<NodeId> {
        self.catalog_leader().filter(|leader| self.shared.peers.is_alive(*leader))
    }

    /// All nodes.
    pub fn node_views(&self) -> Vec<NodeView> {
        let catalog = self.catalog();
        let partitions = || catalog.partitions.values();
        catalog
            .nodes
            .values()
            .map(|member| NodeView {
                node: member.id,
                address: member.address.clone(),
                zone: member.zone.clone(),
                alive: self.shared.peers.is_alive(member.id),
                leads: partitions()
                    .filter(|partition| partition.leader.is_some_and(|(leader, _)| leader == member.id))
                    .count(),
                replicas: partitions().filter(|partition| partition.replicas.contains(&member.id)).count(),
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

    /// Removes a node for good. Returns once that is decided; its replicas move afterwards.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), Error> {
        let health = self.health(true).await;
        let catalog = health.groups.iter().find(|group| group.group == GroupId::CATALOG);
        if catalog.is_some_and(|group| !group.is_writable()) {
            let why = health.findings.first().map(|finding| finding.text.clone()).unwrap_or_default();
            return Err(Error::Unavailable(format!("no node can be removed now. {why}")));
        }
        self.command(Command::Member(MemberCommand::Leave { node })).await.map(drop)
    }

    /// Whether another node has said that this one has left the cluster, or runs on an old copy of its data.
    pub fn has_left(&self) -> bool {
        self.shared.peers.is_expelled()
    }

    /// Returns once a node has left the cluster.
    pub(super) fn left(&self, node: NodeId) -> impl Future<Output = ()> + Send + 'static {
        let mut catalog = self.shared.catalog.clone();
        async move {
            let _ = catalog.wait_for(|catalog| catalog.has_left(node)).await; // or this one stops
        }
    }

    /// The nodes of the cluster that are not alive, as far as this node knows.
    pub(crate) fn absent(&self) -> BTreeSet<NodeId> {
        let is_absent = |member: &NodeId| !self.shared.peers.is_alive(*member);
        self.shared.catalog.borrow().nodes.keys().copied().filter(is_absent).collect()
    }

    /// Adds the nodes that are absent now to a command, as the catalog's leader does before it proposes it.
    pub(super) fn taken(&self, command: &Command) -> Command {
        Command::Taken { absent: self.absent(), command: Box::new(command.clone()) }
    }

    /// The inventories of all nodes that answer; if not `of_all`, of this node alone.
    pub async fn inventories(&self, of_all: bool) -> BTreeMap<NodeId, Inventory> {
        let said = if of_all { self.ask_others(&Operation::Inventory).await } else { Vec::new() };
        let others = said.into_iter().filter_map(|(node, done)| match done {
            Done::Inventory(inventory) => Some((node, inventory)),
            _ => None,
        });
        others.chain([(self.id(), self.inventory())]).collect()
    }

    /// The inventory of this node.
    pub(super) fn inventory(&self) -> Inventory {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        Inventory { version, log_bytes: self.log_bytes(), replicas: self.replica_views() }
    }

    fn replica_views(&self) -> Vec<ReplicaView> {
        let catalog = self.catalog();
        let view = |it: &Inspected| ReplicaView {
            group: it.group,
            table: it.table.and_then(|table| Some(catalog.tables.get(&table)?.name.clone())),
            role: it.status.role,
            term: it.status.term,
            last_index: it.status.last_index.unwrap_or(0),
            applied_index: it.status.applied.map_or(0, |applied| applied.index),
            floor_index: it.floor.map_or(0, |floor| floor.index),
            trim_index: it.published.as_ref().and_then(|published| published.trimmed).unwrap_or(0),
            leader: it.status.leader,
        };
        self.inspect_as(view)
    }

    /// Judges the health of the cluster. `is_fresh`: asks all nodes now; otherwise uses their last answers, some
    /// seconds old.
    pub async fn health(&self, is_fresh: bool) -> Health {
        self.judge(is_fresh, false).await
    }

    /// Judges it afresh, in words that may be logged.
    pub(crate) async fn health_for_log(&self) -> Health {
        self.judge(true, self.is_encrypted()).await
    }

    async fn judge(&self, is_fresh: bool, hides_names: bool) -> Health {
        if is_fresh {
            let said = self.ask_others(&Operation::Condition).await.into_iter();
            let said = said.filter_map(|(node, done)| match done {
                Done::Condition(condition) => Some((node, condition)),
                _ => None,
            });
            *self.shared.conditions.lock().unwrap_or_else(PoisonError::into_inner) = said.collect();
        }
        let catalog = self.catalog();
        let alive = |node: &NodeId| self.shared.peers.is_alive(*node);
        let offset = |node: NodeId| Some((node, self.shared.peers.clock_offset_ms(node)?));
        let mut known = Known {
            hides_names,
            alive: catalog.nodes.keys().copied().filter(alive).collect(),
            clock_offsets_ms: catalog.nodes.keys().copied().filter_map(offset).collect(),
            conditions: self.shared.conditions.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        };
        known.conditions.insert(self.id(), self.own_condition());
        let mut health = judge(&catalog, &known);
        health.is_level &= self.is_ready(); // an old catalog may lack nodes and partitions
        health
    }

    /// The condition of this node and its replicas.
    pub(super) fn own_condition(&self) -> Condition {
        let holding = |Inspected { group, status, .. }: &Inspected| {
            let holding = Holding {
                leads: status.role == Role::Leader,
                term: status.term,
                last_index: status.last_index.unwrap_or(0),
                applied_index: status.applied.map_or(0, |applied| applied.index),
                majorities: status.majorities.clone(),
            };
            (*group, holding)
        };
        let replicas = self.inspect_as(holding).into_iter().collect();
        Condition { is_full: self.shared.log.is_full(), is_encrypted: self.is_encrypted(), replicas }
    }

    /// The counters and sizes of this node.
    pub(super) fn own_vitals(&self) -> Vitals {
        let stats = self.shared.log.stats();
        let lag = self.lags().into_iter().map(|(_, lag)| lag).max();
        Vitals {
            log_bytes: stats.plain.bytes + stats.stream.bytes,
            items_bytes: self.shared.items.size_bytes(),
            stream_lag_entries: lag.unwrap_or(0),
            ..self.metrics().vitals()
        }
    }

    /// The load of all nodes that answer, from this time on, ms since 1970.
    pub async fn load_since(&self, since_ms: u64) -> Vec<LoadSample> {
        let said = self.ask_others(&Operation::Load(since_ms)).await.into_iter();
        let others =
            said.flat_map(|(_, done)| if let Done::Load(samples) = done { samples } else { Vec::new() });
        LoadSample::sum(others.chain(self.metrics().load.since(since_ms)))
    }

    /// The last calls of a trigger's function by all nodes that answer, newest first.
    pub async fn function_calls(&self, trigger: TriggerId) -> Vec<FunctionCall> {
        let mut calls = self.metrics().function_calls.of(trigger);
        for (_, done) in self.ask_others(&Operation::FunctionCalls(trigger)).await {
            if let Done::FunctionCalls(more) = done {
                calls.extend(more);
            }
        }
        calls.sort_by_key(|call| std::cmp::Reverse(call.at_ms));
        calls.truncate(FunctionCall::KEPT_MAX);
        calls
    }

    /// Takes samples of the load, and forgets the telemetry of what is deleted, until the node stops.
    pub(super) async fn sample(self) {
        let (mut before, mut since) = (Vitals::default(), Instant::now());
        loop {
            let now_ms = self.now_ms();
            let at_ms = (now_ms + SAMPLE_MS / 10).next_multiple_of(SAMPLE_MS);
            tokio::time::sleep(Duration::from_millis(at_ms - now_ms)).await;
            let (metrics, catalog) = (self.metrics(), self.catalog());
            let now = metrics.vitals();
            let rate = |count: u64| count as f32 / since.elapsed().as_secs_f32();
            metrics.load.add(LoadSample {
                at_ms,
                writes: rate(now.writes - before.writes),
                reads: rate(now.reads - before.reads),
                records: rate(now.stream_records - before.stream_records),
                lag: self.lags().into_iter().map(|(_, lag)| lag).max().unwrap_or(0) as f32,
            });
            (before, since) = (now, Instant::now());
            metrics.operations.retain(|table| catalog.tables.contains_key(&table));
            metrics.function_calls.retain(|trigger| catalog.triggers.contains_key(&trigger));
        }
    }

    /// The metrics of the process and of its disk, in Prometheus' text format.
    pub async fn render_machine(&self) -> String {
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

    /// Entries logged here and not yet readable, by partition. Sleeping partitions are left out.
    fn lags(&self) -> Vec<(GroupId, u64)> {
        let replicas = self.replicas_that(|replica| !replica.group.is_asleep()).into_iter();
        let lag = |replica: std::sync::Arc<Replica>| {
            let status = replica.group.status();
            let applied = status.applied.map_or(0, |applied| applied.index);
            (replica.group.id(), status.last_index.unwrap_or(0).saturating_sub(applied))
        };
        replicas.map(lag).collect()
    }

    fn log_bytes(&self) -> (u64, u64) {
        let stats = self.shared.log.stats();
        (stats.plain.bytes, stats.stream.bytes)
    }

    /// Everything this node measures, in Prometheus' text format.
    pub fn render_metrics(&self) -> String {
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
        gauge(&mut out, "log_tail_bytes", "Recent entries kept in memory.", &unlabelled(stats.tail_bytes));
        gauge(
            &mut out,
            "log_full",
            "1 while the disk is full and writes are refused.",
            &unlabelled(u64::from(stats.full)),
        );
        gauge(
            &mut out,
            "storage_items_bytes",
            "Disk taken by the items.",
            &unlabelled(self.shared.items.size_bytes()),
        );
        duration_gauge(
            &mut out,
            "clock_jump",
            "How far the machine's clock has jumped, ahead or back, while the node does not follow it.",
            &unlabelled(self.shared.clock.jump_ms().unsigned_abs()),
        );
        let serving = self.replicas().iter().filter(|replica| replica.serves()).count() as u64;
        gauge(&mut out, "raft_leaderships", "Partitions this node leads.", &unlabelled(serving));
        let serving = self.replicas().into_iter().filter(|replica| replica.serves());
        let locked: u64 = serving.map(|replica| replica.published.borrow().locks).sum();
        let help = "Items locked by transactions, in the partitions this node leads.";
        gauge(&mut out, "transactions_locked_items", help, &unlabelled(locked));
        let awake = self.replicas().iter().filter(|replica| !replica.group.is_asleep()).count() as u64;
        gauge(
            &mut out,
            "raft_replicas_awake",
            "Replicas that send or expect heartbeats.",
            &unlabelled(awake),
        );
        gauge(
            &mut out,
            "raft_replicas_resting",
            "Replicas of deleted tables that have stopped until somebody needs them.",
            &unlabelled(self.shared.resting.count()),
        );
        // A replica that sleeps has no lag. It keeps its series, because one that comes and goes is hard to alert on.
        let mut lags: BTreeMap<GroupId, u64> =
            self.replicas().iter().map(|replica| (replica.group.id(), 0)).collect();
        lags.extend(self.lags());
        let lag = |(group, lag): (GroupId, u64)| (format!("{{partition=\"{group}\"}}"), lag);
        let lag: Vec<_> = lags.into_iter().map(lag).collect();
        gauge(&mut out, "stream_lag_entries", "Entries logged here and not yet readable.", &lag);
        out
    }
}

/// One group's member on this node.
#[derive(Clone, Debug)]
pub struct Inspected {
    /// The group.
    pub group: GroupId,
    /// Its table; absent for the catalog.
    pub table: Option<TableId>,
    /// Whether it rests. Then everything here is as it was when it stopped.
    pub rests: bool,
    /// Its Raft state.
    pub status: Status,
    /// Whether it answers writes and consistent reads.
    pub serves: bool,
    /// Whether it answers eventually consistent reads, and readers of its stream.
    pub shows: bool,
    /// The last position cut from its log.
    pub floor: Option<Position>,
    /// The last position in its log.
    pub last: Option<Position>,
    /// How long its table keeps records, ms; 0: this node knows no such table.
    pub retention_ms: u64,
    /// Its state as readers see it; absent for the catalog.
    pub published: Option<Published>,
}

impl Node {
    /// All groups with a member on this node, the catalog's first.
    pub fn inspect(&self) -> Vec<Inspected> {
        self.inspect_as(Inspected::clone)
    }

    /// A view of each of them: there may be too many to copy all that is known.
    fn inspect_as<T>(&self, view: impl Fn(&Inspected) -> T) -> Vec<T> {
        let (replicas, catalog) = (self.replicas(), self.catalog());
        let mut members = vec![view(&self.inspect_group(&self.shared.catalog_group))];
        members.extend(replicas.iter().map(|replica| view(&self.inspect_replica(&catalog, replica))));
        members.extend(self.shared.resting.inspect(view));
        members
    }

    pub(super) fn inspect_replica(&self, catalog: &Catalog, replica: &Replica) -> Inspected {
        let serves = replica.serves();
        Inspected {
            table: Some(replica.table),
            serves,
            shows: self.shows(replica),
            retention_ms: catalog.tables.get(&replica.table).map_or(0, |table| table.retention_ms),
            published: Some(replica.published.borrow().clone()),
            ..self.inspect_group(&replica.group)
        }
    }

    fn inspect_group(&self, group: &Group) -> Inspected {
        let state = self.shared.log.state(group.id());
        Inspected {
            group: group.id(),
            table: None,
            rests: false,
            status: group.status(),
            serves: false,
            shows: false,
            floor: state.as_ref().and_then(|state| state.floor),
            last: state.and_then(|state| state.last),
            retention_ms: 0,
            published: None,
        }
    }

    /// Hands leadership of a partition to another member, if this node leads it.
    pub async fn hand_over(&self, group: GroupId, to: NodeId) {
        if let Some(replica) = self.replica(group) {
            replica.group.transfer(to).await;
        }
    }

    /// Entries of a group's log here, from `from` on and below `end`.
    pub fn logged(&self, group: GroupId, from: u64, end: u64) -> Result<Vec<(Position, Bytes)>, log::Error> {
        self.shared.log.read(group, from, end, usize::MAX)
    }
}
