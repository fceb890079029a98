//! Decides whether a node may discard its damaged item store: damaged items are better than none.

use std::collections::BTreeMap;

use super::NodeReport;
use crate::model::id::{GroupId, NodeId};

/// Whether a replica could get its items back. `floor` is where its log is cut, if it is. `others` are the nodes with the
/// other replicas, and `reports` those of the nodes that respond.
///
/// The reports must be newer than this node's own damage. Then of two damaged nodes, at most one relies on the other.
pub fn can_rebuild(
    group: GroupId,
    floor: Option<u64>,
    others: impl IntoIterator<Item = NodeId>,
    reports: &BTreeMap<NodeId, NodeReport>,
) -> bool {
    others.into_iter().filter_map(|node| reports.get(&node)).any(|report| {
        // A replica that has lost its own items is not reported until it has them back.
        let applied = report.replicas.get(&group).map(|replica| replica.applied_index);
        floor.is_none() || (!report.is_damaged && applied >= floor)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::ReplicaReport;

    const GROUP: GroupId = GroupId(7);

    fn can(floor: Option<u64>, applied: Option<u64>, is_damaged: bool) -> bool {
        let replica = |applied_index| {
            (
                GROUP,
                ReplicaReport { leads: false, term: 1, last_index: 90, applied_index, majorities: vec![] },
            )
        };
        let replicas = applied.map(replica).into_iter().collect();
        let report = NodeReport { is_damaged, replicas, ..NodeReport::default() };
        can_rebuild(GROUP, floor, [NodeId(2), NodeId(3)], &[(NodeId(3), report)].into())
    }

    #[test]
    fn a_cut_log_needs_intact_items_that_reach_its_floor() {
        assert!(can(Some(50), Some(50), false));
        assert!(!can(Some(50), Some(49), false));
        assert!(!can(Some(50), Some(90), true));
        assert!(!can(Some(50), None, false));
    }

    #[test]
    fn a_whole_log_needs_only_another_node_that_responds() {
        assert!(can(None, None, true));
        assert!(!can_rebuild(GROUP, None, [NodeId(2)], &BTreeMap::new()));
    }
}
