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
    others.into_iter().any(|node| {
        let Some(report) = reports.get(&node) else { return false };
        // A replica that has lost its own items is not reported until it has them back.
        let Some(replica) = report.replicas.get(&group) else { return false };
        // A new replica votes once it has the items. Until then, the log here may be cut for its snapshot.
        let is_voter = replica.majorities.iter().any(|voters| voters.contains(&node));
        is_voter && floor.is_none_or(|floor| !report.is_damaged && replica.applied_index >= floor)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::ReplicaReport;

    const GROUP: GroupId = GroupId(7);

    /// Of the others, only node 3 responds: a voter that has applied 50 entries, but for `change`.
    fn can(floor: Option<u64>, change: fn(&mut NodeReport)) -> bool {
        let majorities = vec![[1, 2, 3].map(NodeId).into()];
        let replica = ReplicaReport { leads: false, term: 1, last_index: 90, applied_index: 50, majorities };
        let mut report = NodeReport { replicas: [(GROUP, replica)].into(), ..NodeReport::default() };
        change(&mut report);
        can_rebuild(GROUP, floor, [NodeId(2), NodeId(3)], &[(NodeId(3), report)].into())
    }

    #[test]
    fn a_cut_log_needs_intact_items_that_reach_its_floor() {
        assert!(can(Some(50), |_| {}));
        assert!(!can(Some(51), |_| {}));
        assert!(!can(Some(50), |report| report.is_damaged = true));
        assert!(!can(Some(50), |report| report.replicas.clear()));
    }

    #[test]
    fn a_whole_log_needs_only_another_voter() {
        assert!(can(None, |report| report.is_damaged = true));
        assert!(!can(None, |report| report.replicas.values_mut().for_each(|it| it.majorities.clear())));
    }
}
