//! Plans the next membership change of a group. Pure.

use std::collections::BTreeSet;

use watertable_core::model::id::NodeId;
use watertable_raft::Status;

/// A partition's learner becomes a voter once it lags by at most this many entries, so that it does not delay commits.
const LAG_MAX: u64 = 16;

/// One step of changing a group's members, executed by its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MembershipChange {
    /// Leave joint consensus.
    FinishJoint,
    AddLearners(BTreeSet<NodeId>),
    SetVoters(BTreeSet<NodeId>),
    /// Like `SetVoters`, but the former voters stay as learners.
    SwapVoters(BTreeSet<NodeId>),
    RemoveLearner(NodeId),
    /// Precedes the removal of the leader.
    TransferLeader(NodeId),
}

/// The next step towards the voters `wanted` in a group led by `me`. New members join as learners first.
pub(crate) fn next_change(
    status: &Status,
    wanted: &BTreeSet<NodeId>,
    me: NodeId,
    is_alive: impl Fn(NodeId) -> bool,
) -> Option<MembershipChange> {
    if status.is_joint() {
        return Some(MembershipChange::FinishJoint);
    }
    let mut learners = status.matched.keys().filter(|member| !status.voters.contains(member));
    if let Some(unwanted) = learners.find(|member| !wanted.contains(member)) {
        return Some(MembershipChange::RemoveLearner(*unwanted));
    }
    let alive = wanted.iter().filter(|member| is_alive(**member)).count();
    if status.voters == *wanted || 2 * alive <= wanted.len() {
        return None; // without a majority the change could not finish, and would block all writes until it does
    }
    let missing: BTreeSet<NodeId> = wanted.difference(&status.voters).copied().collect();
    if missing.iter().any(|member| !is_alive(*member)) {
        return None;
    }
    let unknown: BTreeSet<NodeId> =
        missing.iter().copied().filter(|member| !status.matched.contains_key(member)).collect();
    if !unknown.is_empty() {
        return Some(MembershipChange::AddLearners(unknown));
    }
    if !missing.iter().all(|member| status.is_caught_up(*member, LAG_MAX)) {
        return None;
    }
    // A leader that is to be removed transfers leadership first: the next leader removes it without an election.
    let mut successors = status.voters.intersection(wanted);
    if !wanted.contains(&me)
        && let Some(successor) = successors.find(|other| is_alive(**other) && status.is_caught_up(**other, 0))
    {
        return Some(MembershipChange::TransferLeader(*successor));
    }
    Some(MembershipChange::SetVoters(wanted.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::fixtures::{at, leader, nodes};

    const ME: NodeId = NodeId(1);

    fn next(status: &Status, wanted: &[u64], dead: &[u64]) -> Option<MembershipChange> {
        next_change(status, &nodes(wanted), ME, |node| !dead.contains(&node.0))
    }

    #[test]
    fn new_members_learn_before_they_vote() {
        let alone = leader(&[1], 500, &[]);
        assert_eq!(next(&alone, &[1, 2, 3], &[]), Some(MembershipChange::AddLearners(nodes(&[2, 3]))));
        let learning = leader(&[1], 500, &[(2, at(490)), (3, at(400))]);
        assert_eq!(next(&learning, &[1, 2, 3], &[]), None, "node 3 is far behind");
        let learned = leader(&[1], 500, &[(2, at(490)), (3, at(499))]);
        assert_eq!(next(&learned, &[1, 2, 3], &[]), Some(MembershipChange::SetVoters(nodes(&[1, 2, 3]))));
        let applying = Status { backlogged: nodes(&[3]), ..learned.clone() };
        assert_eq!(next(&applying, &[1, 2, 3], &[]), None, "node 3 has the log, but not its items");
        let mut joint = learned;
        joint.majorities.push(nodes(&[1, 2, 3]));
        assert_eq!(next(&joint, &[1, 2, 3], &[]), Some(MembershipChange::FinishJoint));
        assert_eq!(next(&leader(&[1, 2, 3], 500, &[]), &[1, 2, 3], &[]), None);
    }

    #[test]
    fn no_change_begins_that_could_not_finish() {
        let alone = leader(&[1], 500, &[(2, at(500)), (3, at(500))]);
        assert_eq!(next(&alone, &[1, 2, 3], &[2, 3]), None);
        assert_eq!(
            next(&alone, &[1, 2, 3], &[3]),
            None,
            "it would have two voters alive of three from the start"
        );
    }

    #[test]
    fn a_leader_that_is_removed_transfers_to_a_caught_up_voter() {
        let matched = [(2, at(499)), (3, at(500)), (4, at(500))];
        let status = leader(&[1, 2, 3], 500, &matched);
        assert_eq!(next(&status, &[2, 3, 4], &[]), Some(MembershipChange::TransferLeader(NodeId(3))));
        let matched = [(2, at(500)), (3, at(500)), (4, at(500))];
        let applying = Status { backlogged: nodes(&[2]), ..leader(&[1, 2, 3], 500, &matched) };
        assert_eq!(next(&applying, &[2, 3, 4], &[]), Some(MembershipChange::TransferLeader(NodeId(3))));
        let busy = leader(&[1, 2, 3], 500, &[(2, at(499)), (3, at(499)), (4, at(499))]);
        assert_eq!(
            next(&busy, &[2, 3, 4], &[]),
            Some(MembershipChange::SetVoters(nodes(&[2, 3, 4]))),
            "no follower is ever fully caught up"
        );
    }
}
