//! `cluster plan`: what moves next, and why.

use std::time::Duration;

use indicatif::HumanBytes;
use serde_json::{Value, json};
use tokio::time::Instant;
use watertable_client::{Client, ClusterPlan, Kind};
use watertable_wire::rpc::wire::v1::{PlanObstacle, PlanSplit, PlanStep};

use crate::cli::{
    Error,
    output::{Output, print_json, print_line, print_table},
    time,
};

/// Pause between two requests for the plan. The catalog's leader computes it for each.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Arguments {
    /// Wait until nothing is left to do.
    ///
    /// With a duration, fail if this takes longer; without one, wait as long as necessary.
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration)]
    #[arg(num_args = 0..=1, require_equals = true, conflicts_with = "pause")]
    wait: Option<Option<Duration>>,
    /// Stop balancing, automatic splits, and replacing lost nodes. Moves under way are completed.
    #[arg(long, conflicts_with = "resume")]
    pause: bool,
    /// Continue after --pause.
    #[arg(long)]
    resume: bool,
}

pub(super) async fn run(client: &Client, output: Output, arguments: Arguments) -> Result<(), Error> {
    if arguments.pause || arguments.resume {
        client.set_planner_paused(arguments.pause).await?;
    }
    let plan = match arguments.wait {
        Some(timeout) => wait(client, timeout).await?,
        None => client.cluster_plan().await?,
    };
    match output {
        Output::Json => print_json(&to_json(&plan))?,
        Output::Table => show(&plan)?,
    }
    match arguments.wait.flatten() {
        Some(timeout) if !plan.done => {
            Err(Error::Negative(format!("the plan is not done after {timeout:?}")))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the last plan. Prints what is left whenever that changes.
async fn wait(client: &Client, timeout: Option<Duration>) -> Result<ClusterPlan, Error> {
    let (started, mut shown) = (Instant::now(), String::new());
    loop {
        let is_late = timeout.is_some_and(|timeout| started.elapsed() >= timeout);
        let left = match client.cluster_plan().await {
            Ok(plan) if plan.done || is_late => return Ok(plan),
            Ok(plan) => summary(&plan),
            Err(error) if error.kind() == Kind::Unavailable && !is_late => error.to_string(),
            Err(error) => return Err(error.into()),
        };
        if left != shown {
            eprintln!("waiting: {left}");
            shown = left;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What is left, in one line.
fn summary(plan: &ClusterPlan) -> String {
    let states = plan.steps.iter().map(|it| &it.state).chain(plan.splits.iter().map(|it| &it.state));
    let running = states.filter(|state| *state == "running").count();
    let bytes: u64 = plan.steps.iter().map(|step| step.bytes * added(step).len() as u64).sum();
    let copy = if bytes > 0 { format!("; {} to copy", HumanBytes(bytes)) } else { String::new() };
    let paused = if plan.paused { "; the planner is paused" } else { "" };
    match (plan.steps.len() + plan.splits.len(), plan.deletions) {
        _ if plan.done => "Nothing is left to do.".to_owned(),
        (0, 0) => format!("a node is down, and does not count as lost yet{paused}"),
        (0, deletions) => format!("replicas that have moved are being deleted: {deletions}"),
        (steps, _) => format!("steps: {running} under way, {} next{copy}{paused}", steps - running),
    }
}

fn show(plan: &ClusterPlan) -> Result<(), Error> {
    if !plan.steps.is_empty() || !plan.splits.is_empty() {
        let row = |step: &PlanStep| {
            let size =
                if added(step).is_empty() { "-".to_owned() } else { HumanBytes(step.bytes).to_string() };
            [
                step.state.clone(),
                step.table_name.clone(),
                step.group_id.to_string(),
                change(step),
                size,
                reason(step).to_owned(),
            ]
        };
        let rows = plan.steps.iter().map(row).chain(plan.splits.iter().map(split_row));
        print_table(["state", "table", "partition", "change", "size", "why"], rows)?;
        print_line("")?;
    }
    for obstacle in &plan.obstacles {
        print_line(&explain(obstacle))?;
    }
    print_line(&summary(plan))?;
    if plan.paused {
        print_line("The planner is paused. Resume it with `watertable cluster plan --resume`.")?;
    }
    Ok(())
}

fn split_row(split: &PlanSplit) -> [String; 6] {
    let why = match split.reason.as_str() {
        "size" => "it is large",
        "load" => "it is busy, and another node has room",
        "request" => "it was asked for",
        "completion" => "its children have taken over, and are being made durable",
        other => other,
    };
    let change = format!("split in {}", split.children);
    [
        split.state.clone(),
        split.table_name.clone(),
        split.group_id.to_string(),
        change,
        "-".to_owned(),
        why.to_owned(),
    ]
}

fn added(step: &PlanStep) -> Vec<String> {
    without(&step.to, &step.from)
}

fn without(nodes: &[u64], others: &[u64]) -> Vec<String> {
    nodes.iter().filter(|node| !others.contains(node)).map(ToString::to_string).collect()
}

fn change(step: &PlanStep) -> String {
    let (added, removed) = (added(step).join(", "), without(&step.from, &step.to).join(", "));
    match (step.from.first(), step.to.first()) {
        _ if !added.is_empty() && !removed.is_empty() => format!("move from node {removed} to {added}"),
        _ if !added.is_empty() => format!("add on node {added}"),
        _ if !removed.is_empty() => format!("remove from node {removed}"),
        (Some(old), Some(new)) if old != new && ["count", "load"].contains(&&*step.reason) => {
            format!("leader from node {old} to {new}")
        }
        _ => "confirm the replicas".to_owned(),
    }
}

fn reason(step: &PlanStep) -> &str {
    match step.reason.as_str() {
        "missing" => "it has too few replicas",
        "lost" => "the node is lost",
        "leaving" => "the node is leaving",
        "failed" => "the node that was to get it is down or full",
        "stray" => "an earlier version has left a replica behind",
        "zone" => "two replicas are in one zone",
        "count" => "balance by number",
        "size" => "balance by size",
        "load" => "balance by load",
        other => other,
    }
}

fn explain(obstacle: &PlanObstacle) -> String {
    let why = match obstacle.cause.as_str() {
        "not_lost_yet" => {
            &format!("will be rebuilt on others in {}, unless it returns", time::format_ms(obstacle.in_ms))
        }
        "never_lost" => "stay there, because --replace-after is `never`",
        "no_spare_node" => "stay there, because no other node is alive and has room: add one",
        "no_majority" => {
            "stay there, because their partitions have no majority: see `watertable cluster status`"
        }
        other => other,
    };
    format!("The replicas on node {} ({}) {why}.", obstacle.node_id, obstacle.replicas)
}

fn to_json(plan: &ClusterPlan) -> Value {
    let step = |step: &PlanStep| {
        json!({
            "group": step.group_id, "tableName": step.table_name, "from": step.from, "to": step.to,
            "reason": step.reason, "state": step.state, "bytes": step.bytes,
        })
    };
    let obstacle = |it: &PlanObstacle| json!({ "node": it.node_id, "replicas": it.replicas, "cause": it.cause, "inMs": it.in_ms });
    let split = |it: &PlanSplit| {
        json!({
            "group": it.group_id, "tableName": it.table_name, "children": it.children, "reason": it.reason, "state": it.state,
        })
    };
    json!({
        "splits": plan.splits.iter().map(split).collect::<Vec<_>>(), "automaticSplits": plan.automatic_splits,
        "done": plan.done, "paused": plan.paused, "deletions": plan.deletions,
        "steps": plan.steps.iter().map(step).collect::<Vec<_>>(),
        "obstacles": plan.obstacles.iter().map(obstacle).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_told_by_the_nodes_that_differ() {
        let change = |from: &[u64], to: &[u64], reason: &str| {
            change(&PlanStep {
                from: from.into(),
                to: to.into(),
                reason: reason.into(),
                ..PlanStep::default()
            })
        };
        assert_eq!(change(&[1, 2, 3], &[4, 2, 3], "count"), "move from node 1 to 4");
        assert_eq!(change(&[1], &[1, 2, 3], "missing"), "add on node 2, 3");
        assert_eq!(change(&[1, 2, 3], &[1, 2], "leaving"), "remove from node 3");
        assert_eq!(change(&[1, 2, 3], &[3, 1, 2], "load"), "leader from node 1 to 3");
        assert_eq!(change(&[1, 2, 3], &[2, 3, 1], "failed"), "confirm the replicas");
    }
}
