//! What this node knows of the condition of all nodes, itself included.
//!
//! - A node is *alive* if it and this one hear from each other.
//! - It is *up* if it is alive, or another node passes requests on to it.
//! - It is *sidelined* if its disk is [stalled](super::stall), and most nodes are up with good disks. It then gets no work, like
//!   a dead node. Where most disks are slow, nothing is gained by that.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use watertable_core::model::id::NodeId;

use super::Node;

impl Node {
    /// Whether a node is alive.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.peers().is_alive(node)
    }

    /// Whether a node is up.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.is_alive(node) || self.peers().relay_to(node).is_some()
    }

    /// Whether a node is sidelined.
    pub fn is_sidelined(&self, node: NodeId) -> bool {
        if !self.peers().is_stalled(node) {
            return false;
        }
        let catalog = self.catalog();
        let well = catalog.nodes.keys().filter(|it| self.is_up(**it) && !self.peers().is_stalled(**it));
        2 * well.count() > catalog.nodes.len()
    }

    /// Whether a node is up, and not sidelined.
    pub(crate) fn is_in_service(&self, node: NodeId) -> bool {
        self.is_up(node) && !self.is_sidelined(node)
    }

    /// The nodes of the cluster that are not up.
    pub(crate) fn dead_nodes(&self) -> BTreeSet<NodeId> {
        self.catalog().nodes.keys().copied().filter(|node| !self.is_up(*node)).collect()
    }

    /// Whether half of the nodes or more are not up: they are dead, or on the other side of a split of the network.
    pub fn is_in_minority(&self) -> bool {
        2 * self.dead_nodes().len() >= self.catalog().nodes.len()
    }

    /// The nodes of the cluster that are not in service.
    pub(crate) fn nodes_out_of_service(&self) -> BTreeSet<NodeId> {
        self.catalog().nodes.keys().copied().filter(|node| !self.is_in_service(*node)).collect()
    }

    /// Whether the catalog's leader is up, and most of its voters are up with good disks.
    pub fn has_catalog_majority(&self) -> bool {
        let status = self.catalog_group().status();
        let is_well = |node: &&NodeId| self.is_up(**node) && !self.peers().is_stalled(**node);
        status.leader.is_some_and(|leader| self.is_up(leader))
            && status.majorities.iter().all(|voters| 2 * voters.iter().filter(is_well).count() > voters.len())
    }

    /// Whether this node's disk was stalled at the last check, or its link to a node that is up was cut. Cheap enough for each
    /// request.
    pub(crate) fn is_impaired(&self) -> bool {
        self.shared.is_impaired.load(Ordering::Relaxed)
    }

    pub(super) fn set_impaired(&self, is_impaired: bool) {
        self.shared.is_impaired.store(is_impaired, Ordering::Relaxed);
    }
}
