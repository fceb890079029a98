//! Operations on the cluster. They name no resource, so the guard has authorized them when it admitted the caller.

use std::collections::BTreeMap;

use watertable_core::{
    health::Health,
    model::{
        TableName,
        id::{GroupId, NodeId},
    },
    planner::Plan,
};

use crate::{
    guard::Guarded,
    node::{Error, Inventory, NodeView, Vitals},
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

/// The load during the last `span_ms`.
pub async fn load_history(caller: &Guarded, span_ms: u64) -> Vec<LoadSample> {
    caller.node().load_since(caller.now_ms().saturating_sub(span_ms)).await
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
    let names = plan.steps.iter().filter_map(|step| name_of(step.assignment.group)).collect();
    Ok((plan, names))
}

pub async fn update_planner(caller: &Guarded, is_paused: bool) -> Result<(), Error> {
    caller.set_audit_resource(format!("planner/{}", if is_paused { "pause" } else { "resume" }));
    caller.node().set_planner_paused(is_paused).await
}
