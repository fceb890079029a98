//! Operations on the cluster. They name no resource, so the guard has authorized them when it admitted the caller.

use std::collections::BTreeMap;

use watertable_core::{
    catalog::{Command, SplitCommand},
    health::{Health, ScrubReport},
    model::{
        TableName,
        id::{GroupId, NodeId},
    },
    planner::Plan,
};

use crate::{
    guard::Guarded,
    node::{Error, Inventory, NodeView, PartitionRecovery, Vitals},
    telemetry::LoadSample,
};

/// The cluster as one node sees it.
pub struct ClusterStatus {
    pub cluster_id: String,
    pub node: NodeId,
    pub catalog_leader: Option<NodeId>,
    pub nodes: Vec<NodeView>,
    pub counters: BTreeMap<NodeId, Vitals>,
    pub inventories: BTreeMap<NodeId, Inventory>,
    pub health: Health,
    /// The nodes that a rotation of the cluster's secret waits for.
    pub rotation_awaits: Vec<NodeId>,
}

/// `is_fresh`: whether to query the other nodes now.
pub async fn status(caller: &Guarded, is_fresh: bool, with_counters: bool) -> Result<ClusterStatus, Error> {
    let node = caller.node();
    node.ensure_joined()?;
    let counters = async { if with_counters { node.vitals().await } else { BTreeMap::new() } };
    let (health, inventories, counters) =
        tokio::join!(node.health(is_fresh), node.inventories(is_fresh), counters);
    Ok(ClusterStatus {
        cluster_id: node.cluster_id().to_owned(),
        node: node.id(),
        catalog_leader: node.catalog_leader_id(),
        nodes: node.node_views(),
        counters,
        inventories,
        health,
        rotation_awaits: node.catalog().nodes_pending_rotation(),
    })
}

/// The load during the last `span_ms`, of one node or of all.
pub async fn load_history(caller: &Guarded, span_ms: u64, node: Option<u64>) -> Vec<LoadSample> {
    caller.node().load_since(caller.now_ms().saturating_sub(span_ms), node.map(NodeId)).await
}

pub async fn remove_node(caller: &Guarded, id: u64) -> Result<(), Error> {
    caller.set_audit_resource(format!("node/{id}"));
    caller.node().remove_node(NodeId(id)).await
}

/// The planner's plan, and the table of each partition in it.
pub async fn plan(caller: &Guarded) -> Result<(Plan, BTreeMap<GroupId, TableName>), Error> {
    caller.node().ensure_joined()?;
    let plan = caller.node().plan().await?;
    let catalog = caller.node().catalog();
    let name_of =
        |group| Some((group, catalog.tables.get(&catalog.partitions.get(&group)?.table)?.name.clone()));
    let groups = plan.steps.iter().map(|it| it.assignment.group).chain(plan.splits.iter().map(|it| it.group));
    let names = groups.filter_map(name_of).collect();
    Ok((plan, names))
}

pub async fn update_planner(caller: &Guarded, is_paused: bool) -> Result<(), Error> {
    caller.set_audit_resource(format!("planner/{}", if is_paused { "pause" } else { "resume" }));
    caller.node().set_planner_paused(is_paused).await
}

/// Turns automatic splits and the rollover of shards on or off.
pub async fn set_automatic_splits(caller: &Guarded, is_on: bool) -> Result<(), Error> {
    caller.set_audit_resource(format!("splits/{}", if is_on { "on" } else { "off" }));
    caller.node().command(Command::Split(SplitCommand::SetAutomatic(is_on))).await.map(drop)
}

/// Has every node begin a scrub. Returns the nodes that have, each with the number of its pass.
pub async fn start_scrub(caller: &Guarded) -> Result<Vec<(NodeId, u64)>, Error> {
    caller.node().ensure_joined()?;
    crate::node::start_scrub(caller.node()).await
}

/// All nodes, each with its scrubs if it has responded.
pub async fn scrubs(caller: &Guarded) -> Result<Vec<(NodeId, Option<ScrubReport>)>, Error> {
    caller.node().ensure_joined()?;
    let mut reports = caller.node().fresh_reports().await;
    let catalog = caller.node().catalog();
    Ok(catalog.nodes.keys().map(|node| (*node, reports.remove(node).map(|report| report.scrub))).collect())
}

/// Says what the recovery of a partition would keep, with the name of its table. Begins it if `is_confirmed`.
pub async fn recover_partition(
    caller: &Guarded,
    group: GroupId,
    is_confirmed: bool,
) -> Result<(PartitionRecovery, Option<TableName>), Error> {
    caller.set_audit_resource(format!("partition/{group}{}", if is_confirmed { "" } else { "/dry-run" }));
    let recovery = caller.node().survey_partition(group).await?;
    let name = caller.node().catalog().tables.get(&recovery.partition.table).map(|table| table.name.clone());
    if is_confirmed {
        caller.node().recover_partition(&recovery).await?;
    }
    Ok((recovery, name))
}
