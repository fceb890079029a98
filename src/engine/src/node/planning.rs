//! Gives the planner what it must know besides the catalog, and runs it. The controller executes its plans.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use watertable_core::{
    catalog::{Command, MoveCommand},
    model::id::NodeId,
    planner::{self, NodeState, Observation, Plan},
};

use super::{
    Error, Node, Settings,
    routing::{
        attempts::{RETRY_WINDOW, millis},
        catalog::CatalogRequest,
        request::{GetPlan, GetUsage, UsageReport},
    },
    usage,
};
use crate::telemetry::{counter, duration_gauge, gauge, unlabelled};

/// How long reports of usage are used, in heartbeats: 10 s by default, which is as often as loads are sampled.
const REPORT_HEARTBEATS: u32 = 100;

/// What a node remembers for the planner.
pub(super) struct Planning {
    replace_after: Option<Duration>,
    pub split_bytes: Option<u64>,
    report_age_max: Duration,
    memory: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    /// Whether each node is alive, and since when. All nodes note this, so a new leader of the catalog knows it, too.
    liveness: BTreeMap<NodeId, (bool, Instant)>,
    /// The last report of each node, and when the nodes were asked.
    reports: BTreeMap<NodeId, UsageReport>,
    asked: Option<Instant>,
    /// The steps of the last plan.
    steps: usize,
}

impl Planning {
    pub(super) fn new(settings: &Settings) -> Self {
        let Settings { replace_after, split_bytes, timing, .. } = *settings;
        Self {
            replace_after,
            split_bytes,
            report_age_max: timing.heartbeat * REPORT_HEARTBEATS,
            memory: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }
}

impl CatalogRequest for GetPlan {
    async fn handle(self, node: &Node, _: u64) -> Result<Plan, Error> {
        node.catch_up().await?;
        node.make_plan().await
    }
}

impl Node {
    /// The plan of the catalog's leader.
    pub(crate) async fn plan(&self) -> Result<Plan, Error> {
        self.send_to_catalog(GetPlan, RETRY_WINDOW).await
    }

    /// Pauses the planner, or resumes it.
    pub(crate) async fn set_planner_paused(&self, is_paused: bool) -> Result<(), Error> {
        self.command(Command::Moves(MoveCommand::SetPaused(is_paused))).await.map(drop)
    }

    /// Notes which nodes have come or gone since the last call, and returns the state of all.
    pub(crate) fn observe_nodes(&self) -> BTreeMap<NodeId, NodeState> {
        let (catalog, now, planning) = (self.catalog(), Instant::now(), &self.shared.planning);
        let Memory { liveness, reports, .. } = &mut *planning.lock();
        liveness.retain(|node, _| catalog.nodes.contains_key(node));
        let state = |node: &NodeId| {
            let is_alive = self.is_in_service(*node);
            let known = liveness.get(node).filter(|(was_alive, _)| *was_alive == is_alive);
            let since = known.map_or(now, |(_, since)| *since);
            liveness.insert(*node, (is_alive, since));
            let is_full = if *node == self.id() { self.log().is_full() } else { self.peers().is_full(*node) };
            let free_bytes = reports.get(node).map(|report| report.free_bytes);
            (*node, NodeState { is_alive, for_ms: millis(now - since), is_full, free_bytes })
        };
        catalog.nodes.keys().map(state).collect()
    }

    /// Whether a node has been down for so long that others take its place.
    pub(crate) fn is_lost(&self, state: &NodeState) -> bool {
        !state.is_alive
            && self.shared.planning.replace_after.is_some_and(|after| state.for_ms >= millis(after))
    }

    /// Whether a node that had this one's address still has replicas or a vote in the catalog.
    pub fn awaits_takeover(&self) -> bool {
        let voters = self.catalog_group().status().voters;
        self.catalog().awaits_takeover(self.id(), &voters)
    }

    /// Runs the planner on this node's catalog.
    pub(crate) async fn make_plan(&self) -> Result<Plan, Error> {
        self.collect_usage().await;
        let (catalog, planning) = (self.catalog(), &self.shared.planning);
        let nodes = self.observe_nodes();
        let usage = usage::combine(planning.lock().reports.values());
        let (replace_after_ms, split_bytes) = (planning.replace_after.map(millis), planning.split_bytes);
        let observation = Observation { nodes, usage, replace_after_ms, split_bytes };
        let plan = self.run_blocking(move || planner::plan(&catalog, &observation)).await?;
        planning.lock().steps = plan.steps.len() + plan.splits.len();
        Ok(plan)
    }

    /// Asks all nodes for their usage if the reports are old, or a live node has none.
    async fn collect_usage(&self) {
        let planning = &self.shared.planning;
        let lacks_report = self.observe_nodes().values().any(|it| it.is_alive && it.free_bytes.is_none());
        if !lacks_report && planning.lock().asked.is_some_and(|at| at.elapsed() < planning.report_age_max) {
            return;
        }
        let reports = self.broadcast(GetUsage { table: None }).await;
        let mut memory = planning.lock();
        memory.asked = Some(Instant::now());
        memory.reports.extend(reports);
        memory.reports.retain(|node, _| self.is_up(*node));
    }

    pub(super) fn render_planning_metrics(&self, out: &mut String) {
        let (catalog, now_ms) = (self.catalog(), self.now_ms());
        let moves =
            || catalog.partitions.values().filter_map(|partition| partition.placement.moving.as_ref());
        let steps = if self.leads_catalog() { self.shared.planning.lock().steps } else { 0 };
        let mut plain = |name, help, value: usize| gauge(out, name, help, &unlabelled(value));
        plain("planner_paused", "1 while the planner is paused.", catalog.is_planner_paused.into());
        plain("planner_steps", "Steps under way or planned, on the catalog's leader.", steps);
        plain("cluster_moves", "Partitions whose replicas are being moved.", moves().count());
        let splitting = catalog.partitions.values().filter(|partition| partition.is_splitting());
        plain("cluster_splits", "Partitions whose split is requested and not complete.", splitting.count());
        let age_ms = moves().map(|moving| now_ms.saturating_sub(moving.since_ms)).max().unwrap_or(0);
        duration_gauge(
            out,
            "cluster_move_age",
            "For how long the oldest move has been under way.",
            &unlabelled(age_ms),
        );
        let help = "Bytes copied for moves: items received, and old log entries sent.";
        counter(out, "move_bytes_total", help, &unlabelled(self.shared.throttle.total_bytes()));
    }
}
