//! Decides whether a leader whose disk is stalled, or whose link to a member is cut, hands its group to another voter. Pure, but
//! for [`Impairments::of`].
//!
//! The successor has neither fault, so leadership never circles.

use std::collections::BTreeSet;

use watertable_core::model::id::NodeId;
use watertable_raft::Status;

use super::actions::TransferReason;
use crate::node::Node;

/// What is wrong with the nodes that are up, as one of them knows it.
#[derive(Default)]
pub(super) struct Impairments {
    /// The nodes whose disks are stalled.
    pub stalled: BTreeSet<NodeId>,
    /// The nodes that this one reaches only through another.
    pub cut_off: BTreeSet<NodeId>,
    /// Pairs of other nodes of which the first does not reach the second.
    pub unlinked: BTreeSet<(NodeId, NodeId)>,
    /// The nodes to which this one is sending a backlog. They would be slow leaders, also of groups that have none.
    pub catching_up: BTreeSet<NodeId>,
}

impl Impairments {
    #[cfg(test)]
    pub(super) const NONE: &Self = &Self {
        stalled: BTreeSet::new(),
        cut_off: BTreeSet::new(),
        unlinked: BTreeSet::new(),
        catching_up: BTreeSet::new(),
    };

    pub(super) fn of(node: &Node) -> Self {
        let peers = node.peers();
        let up: Vec<NodeId> = node.catalog().nodes.keys().copied().filter(|it| node.is_up(*it)).collect();
        let unlinked = |one: &NodeId| {
            let (one, missed) = (*one, peers.missed_by(*one, &up));
            missed.into_iter().map(move |other| (one, other))
        };
        Self {
            stalled: up.iter().copied().filter(|it| peers.is_stalled(*it)).collect(),
            cut_off: peers.cut_off(),
            unlinked: up.iter().flat_map(unlinked).collect(),
            catching_up: up.iter().copied().filter(|other| peers.has_backlog(*other)).collect(),
        }
    }

    /// Whether a node has a good disk, and reaches all members of a group that are up.
    pub(super) fn can_lead(&self, node: NodeId, status: &Status) -> bool {
        let mut members = status.voters.iter().chain(status.matched.keys());
        !self.stalled.contains(&node) && members.all(|member| !self.unlinked.contains(&(node, *member)))
    }

    /// The voter that should lead instead of `me`. `is_usable`: whether a node is alive, and has free space.
    pub(super) fn successor(
        &self,
        me: NodeId,
        status: &Status,
        is_usable: impl Fn(NodeId) -> bool,
    ) -> Option<(NodeId, TransferReason)> {
        let reason = if self.stalled.contains(&me) {
            TransferReason::DiskStalled
        } else if status.matched.keys().any(|member| self.cut_off.contains(member)) {
            TransferReason::LinkCut
        } else {
            return None;
        };
        let is_well = |node: &&NodeId| !self.stalled.contains(node) && is_usable(**node);
        if status.majorities.iter().any(|voters| 2 * voters.iter().filter(is_well).count() <= voters.len()) {
            return None;
        }
        // Under load, an entry is always on its way.
        let is_level = |node: &&NodeId| status.is_caught_up(**node, 1);
        let others = status.voters.iter().filter(|node| **node != me).filter(is_well).filter(is_level);
        let best =
            others.filter(|node| self.can_lead(**node, status)).max_by_key(|node| status.matched.get(node));
        best.map(|node| (*node, reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{at, leader, nodes};

    fn successor(impairments: &Impairments, status: &Status) -> Option<(u64, TransferReason)> {
        let is_usable = |node| !impairments.cut_off.contains(&node);
        impairments.successor(NodeId(1), status, is_usable).map(|(node, reason)| (node.0, reason))
    }

    #[test]
    fn a_stalled_leader_hands_over_only_to_a_majority_with_good_disks() {
        let status = leader(&[1, 2, 3], 50, &[(2, at(50)), (3, at(20))]);
        let stalled = |ids| Impairments { stalled: nodes(ids), ..Impairments::default() };
        assert_eq!(successor(&stalled(&[1]), &status), Some((2, TransferReason::DiskStalled)));
        assert_eq!(successor(&stalled(&[3]), &status), None);
        assert_eq!(successor(&stalled(&[1, 3]), &status), None, "each commit would still need a slow disk");
        assert_eq!(successor(&stalled(&[1]), &leader(&[1], 50, &[])), None, "it is alone");
    }

    #[test]
    fn a_leader_with_a_cut_link_hands_over_to_a_voter_that_reaches_all() {
        let status = leader(&[1, 2, 3], 50, &[(2, at(50)), (3, at(50)), (4, at(20))]);
        let mut cut = Impairments { cut_off: nodes(&[4]), ..Impairments::default() };
        cut.unlinked.insert((NodeId(3), NodeId(4)));
        assert_eq!(successor(&cut, &status), Some((2, TransferReason::LinkCut)));
        cut.unlinked.insert((NodeId(2), NodeId(3)));
        assert_eq!(successor(&cut, &status), None, "no voter does");
        let elsewhere = Impairments { cut_off: nodes(&[5]), ..Impairments::default() };
        assert_eq!(successor(&elsewhere, &status), None, "that node is no member");
    }
}
