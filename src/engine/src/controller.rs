//! Background care for the groups of a node, and on the leader of the catalog also for the cluster.
//!
//! ```text
//!   state of a group, catalog, who is alive ──► decision (`care`, `voters`: pure) ──► a change of members, a handover,
//!                                                                                     sleep (`groups`, `cluster`)
//! ```
//!
//! - Groups grow from one voter to three, and the catalog's to five, in one change of membership: the new members first
//!   learn the log, and become voters together once they have caught up. Until then the old voters decide alone,
//!   whichever node dies.
//! - A node that leaves gives its replicas to others first (`leaving`).
//! - Idle groups sleep. If many need an election or another leader at once, they take turns (`groups`).
//! - A leader that does not serve stands down (`watchdog`).
//! - Expired items are deleted (`expiry`).
//! - Transactions whose coordinator is gone are finished (`locks`).
//! - The secret of the cluster is rotated, and certificates are renewed (`credentials`).
//! - Each step depends only on the current state. So any node can continue what another has begun.
//!
//! Above `node`, which works without this module, only not for ever.

mod care;
mod cluster;
mod credentials;
mod disk;
mod expiry;
mod groups;
mod leaving;
mod locks;
mod report;
mod voters;
mod watchdog;

use crate::{node::Node, raft};

/// Starts the tasks that care for a node's groups. They run until the node stops.
pub fn start(node: &Node, timing: raft::Options) {
    node.spawn("disk", disk::run(node.clone(), timing.heartbeat * 5 / 2));
    node.spawn("rotation", credentials::rotate(node.clone()));
    node.spawn("certificate", credentials::certify(node.clone()));
    node.spawn("expiry", expiry::run(node.clone()));
    node.spawn("groups", groups::run(node.clone(), timing.heartbeat));
    node.spawn("cluster", cluster::run(node.clone(), timing.heartbeat));
    node.spawn("locks", locks::run(node.clone()));
    node.spawn("watchdog", watchdog::run(node.clone(), timing));
    node.spawn("health", report::run(node.clone(), timing.heartbeat));
}
