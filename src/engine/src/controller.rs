//! Background maintenance of a node's Raft groups and, on the catalog's leader, of the cluster.
//!
//! ```text
//!   group status, catalog, liveness ──► decision (`actions`, `voters`: pure) ──► membership change, leadership transfer,
//!                                                                                sleep (`groups`, `cluster`)
//! ```
//!
//! - Groups grow from one voter to three, and the catalog's to five, in one membership change: the new members join as
//!   learners, and become voters together once they have caught up. Until then the old voters decide alone, whichever
//!   node dies.
//! - Replicas and leaders move as the planner decides (`moves`).
//! - Partitions are split, and shards roll over (`splits`).
//! - A node that leaves is forgotten once its replicas have moved (`leaving`).
//! - Idle groups sleep. Elections and leadership transfers are rate-limited (`groups`).
//! - A leader that does not serve steps down (`watchdog`). One with a stalled disk or a cut link hands over (`handover`).
//! - Expired items are deleted (`expiry`).
//! - New vector indexes are filled, and deleted ones are cleared (`vectors`).
//! - Transactions whose coordinator is gone are finished (`locks`).
//! - The cluster's secret is rotated, and certificates are renewed (`credentials`).
//!
//! Each decision depends only on the current state, so any node can continue what another has begun. `node` does not
//! depend on this module.

mod actions;
mod cluster;
mod credentials;
mod disk;
mod expiry;
#[cfg(test)]
mod fixtures;
mod groups;
mod handover;
mod learners;
mod leaving;
mod locks;
mod moves;
mod report;
mod scan;
mod splits;
mod vectors;
mod voters;
mod watchdog;

use watertable_raft as raft;

use crate::node::Node;

/// Starts the controller's tasks. They run until the node stops.
pub fn start(node: &Node, timing: raft::Timing) {
    node.spawn("disk", disk::run(node.clone(), timing.heartbeat * 5 / 2));
    let watched = node.clone();
    node.spawn("impairments", async move { watched.watch_impairments(timing.heartbeat * 5 / 2).await });
    node.spawn("rotation", credentials::rotate_secret(node.clone()));
    node.spawn("certificate", credentials::renew_certificate(node.clone()));
    node.spawn("expiry", expiry::run(node.clone()));
    node.spawn("vectors", vectors::run(node.clone()));
    node.spawn("groups", groups::run(node.clone(), timing.heartbeat));
    node.spawn("cluster", cluster::run(node.clone(), timing.heartbeat));
    node.spawn("moves", moves::run(node.clone(), timing.heartbeat));
    node.spawn("splits", splits::run(node.clone()));
    node.spawn("locks", locks::run(node.clone()));
    node.spawn("watchdog", watchdog::run(node.clone(), timing));
    node.spawn("health", report::run(node.clone(), timing.heartbeat));
}
