//! Executes the planner's plans while this node leads the catalog. It only changes the catalog: the leaders of the
//! partitions then change their members (`groups`), and nodes delete the replicas that have moved (`node`).

use std::time::Duration;

use watertable_core::{
    catalog::{Assignment, Command, MoveCommand, SplitCommand},
    planner::{SplitStep, StepState},
};

use crate::node::{Error, Node};

/// The pause between two plans, in heartbeats.
const PAUSE_HEARTBEATS: usize = 5;
/// A single node has only splits to plan, and pauses for this many more.
const ALONE_HEARTBEATS: usize = 25;
/// A plan goes through all partitions. So the pause is a heartbeat longer for every so many of them, and while there is
/// nothing to do, for every tenth of that.
const PARTITIONS_PER_HEARTBEAT: usize = 5000;

/// Runs until the node stops.
pub(super) async fn run(node: Node, heartbeat: Duration) {
    let mut is_idle = false;
    loop {
        let catalog = node.catalog();
        let extra = catalog.partitions.len() * if is_idle { 10 } else { 1 } / PARTITIONS_PER_HEARTBEAT;
        let is_alone = catalog.nodes.len() == 1;
        let is_planned = !is_alone || catalog.splits_automatically;
        let extra = extra + if is_alone { ALONE_HEARTBEATS } else { 0 };
        drop(catalog);
        tokio::time::sleep(heartbeat * (PAUSE_HEARTBEATS + extra) as u32).await;
        if is_planned && node.leads_catalog() {
            let stepped = step(&node).await;
            is_idle = stepped
                .inspect_err(|error| tracing::debug!(%error, "could not begin moves; retrying"))
                .unwrap_or(false);
        }
    }
}

/// Begins the steps that are ready. Returns whether the plan has no steps at all.
async fn step(node: &Node) -> Result<bool, Error> {
    let plan = node.make_plan().await?;
    let assignments = plan.ready();
    for Assignment { group, from, to, reason } in &assignments {
        let [from, to] = [from, to].map(|nodes| nodes.iter().map(|node| node.0).collect::<Vec<_>>());
        tracing::info!(group = group.0, ?from, ?to, reason = reason.name(), "assigning a partition");
    }
    if !assignments.is_empty() {
        node.command(Command::Moves(MoveCommand::Assign { assignments, now_ms: node.now_ms() })).await?;
    }
    for SplitStep { group, cuts, reason, .. } in plan.splits.iter().filter(|it| it.state == StepState::Ready)
    {
        tracing::info!(group = group.0, reason = reason.map(|it| it.name()), "requesting a split");
        let cuts = [(*group, cuts.clone())].into_iter().collect();
        let request = SplitCommand::Request { cuts, reason: *reason };
        node.command(Command::Split(request)).await?;
    }
    Ok(plan.steps.is_empty() && plan.splits.is_empty())
}
