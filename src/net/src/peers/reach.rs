//! What nodes tell each other of their connections and their disks, and which third node reaches one that this node does not.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use watertable_core::model::id::NodeId;

use super::Peers;

impl Peers {
    /// Nodes notice a death or a start at different moments. After this time, all that can have noticed.
    fn settled_after(&self) -> Duration {
        self.shared.silence_max() * 2
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.shared.peers.lock().keys().copied().collect()
    }

    /// The nodes that are alive, and have been connected for a while.
    pub fn reached(&self) -> Vec<u64> {
        let is_settled = |node: &NodeId| {
            let since = self.peer(*node).ok().and_then(|peer| peer.state.lock().connected);
            since.is_some_and(|since| since.elapsed() >= self.settled_after()) && self.is_alive(*node)
        };
        self.nodes().into_iter().filter(is_settled).map(|node| node.0).collect()
    }

    /// Those of `nodes` that another node does not reach, by its last ping. None if it has not said.
    pub fn missed_by(&self, node: NodeId, nodes: &[NodeId]) -> Vec<NodeId> {
        let Ok(peer) = self.peer(node) else { return Vec::new() };
        let reached = &peer.state.lock().reached;
        let is_missed = |other: &NodeId| *other != node && !reached.is_empty() && !reached.contains(&other.0);
        nodes.iter().copied().filter(is_missed).collect()
    }

    /// A live node that reaches a node which has not been alive here for a while.
    pub fn relay_to(&self, node: NodeId) -> Option<NodeId> {
        let peer = self.peer(node).ok().filter(|_| !self.is_alive(node))?;
        let was_alive = peer.state.lock().last_alive.unwrap_or(peer.known_since);
        if was_alive.elapsed() < self.settled_after() {
            return None;
        }
        let reaches_it =
            |other: NodeId| self.peer(other).is_ok_and(|peer| peer.state.lock().reached.contains(&node.0));
        self.nodes().into_iter().find(|other| self.is_alive(*other) && reaches_it(*other))
    }

    /// The nodes that this one reaches only [through another](Self::relay_to).
    pub fn cut_off(&self) -> BTreeSet<NodeId> {
        self.nodes().into_iter().filter(|node| self.relay_to(*node).is_some()).collect()
    }

    /// Whether the disk of a node hangs or is slow, by its last ping. It may be this node.
    pub fn is_stalled(&self, node: NodeId) -> bool {
        if node == self.shared.me.node {
            return self.shared.is_stalled.load(Ordering::Relaxed);
        }
        self.reaches(node) && self.peer(node).is_ok_and(|peer| peer.state.lock().is_stalled)
    }

    /// Sets whether this node's disk hangs or is slow. Returns what was set before.
    pub fn set_stalled(&self, is_stalled: bool) -> bool {
        let was_stalled = self.shared.is_stalled.swap(is_stalled, Ordering::Relaxed);
        if was_stalled != is_stalled {
            self.shared.liveness.send_modify(|count| *count += 1);
        }
        was_stalled
    }
}
