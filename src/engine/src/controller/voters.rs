//! Which nodes should vote in a group, and the next step there. Pure.

use std::collections::BTreeSet;

use watertable_core::model::id::NodeId;

use crate::raft::Status;

/// A new member of a partition votes once it lacks at most this many entries: then it does not delay commits.
const CLOSE: u64 = 16;

/// A step towards other members of a group, taken by its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Finish a change of voters that has begun.
    Finish,
    /// Let these nodes learn the log.
    Teach(BTreeSet<NodeId>),
    /// Change the voters to these.
    Vote(BTreeSet<NodeId>),
    /// Remove a member without a vote.
    Dismiss(NodeId),
    /// Hand over the leadership.
    HandOver(NodeId),
}

/// Whether a follower lacks at most `entries` entries.
pub fn is_close(status: &Status, member: NodeId, entries: u64) -> bool {
    let matched = status.matched.get(&member).copied().flatten();
    matched.is_some_and(|at| at + entries >= status.last_index.unwrap_or(0))
}

/// The next step towards the voters `wanted` in a group led by `me`. New ones first learn the log, then all vote.
pub fn towards(
    status: &Status,
    wanted: &BTreeSet<NodeId>,
    me: NodeId,
    is_alive: impl Fn(NodeId) -> bool,
) -> Option<Step> {
    if status.is_joint() {
        return Some(Step::Finish);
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
        return Some(Step::Teach(unknown));
    }
    if !missing.iter().all(|member| is_close(status, *member, CLOSE)) {
        return None;
    }
    // A leader that must go hands over first: the next leader removes it without an election.
    let mut heirs = status.voters.intersection(wanted);
    if !wanted.contains(&me)
        && let Some(heir) = heirs.find(|other| is_alive(**other) && is_close(status, **other, 0))
    {
        return Some(Step::HandOver(*heir));
    }
    Some(Step::Vote(wanted.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::care::sample::{at, leader, nodes};

    const ME: NodeId = NodeId(1);

    fn next(status: &Status, wanted: &[u64], dead: &[u64]) -> Option<Step> {
        towards(status, &nodes(wanted), ME, |node| !dead.contains(&node.0))
    }

    #[test]
    fn new_members_learn_before_they_vote() {
        let alone = leader(&[1], 500, &[]);
        assert_eq!(next(&alone, &[1, 2, 3], &[]), Some(Step::Teach(nodes(&[2, 3]))));
        let learning = leader(&[1], 500, &[(2, at(490)), (3, at(400))]);
        assert_eq!(next(&learning, &[1, 2, 3], &[]), None, "node 3 is far behind");
        let learned = leader(&[1], 500, &[(2, at(490)), (3, at(499))]);
        assert_eq!(next(&learned, &[1, 2, 3], &[]), Some(Step::Vote(nodes(&[1, 2, 3]))));
        let mut joint = learned;
        joint.majorities.push(nodes(&[1, 2, 3]));
        assert_eq!(next(&joint, &[1, 2, 3], &[]), Some(Step::Finish));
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
    fn a_leader_that_must_go_hands_over_to_one_that_has_everything() {
        let matched = [(2, at(499)), (3, at(500)), (4, at(500))];
        let status = leader(&[1, 2, 3], 500, &matched);
        assert_eq!(next(&status, &[2, 3, 4], &[]), Some(Step::HandOver(NodeId(3))));
        let busy = leader(&[1, 2, 3], 500, &[(2, at(499)), (3, at(499)), (4, at(499))]);
        assert_eq!(
            next(&busy, &[2, 3, 4], &[]),
            Some(Step::Vote(nodes(&[2, 3, 4]))),
            "nobody ever has everything"
        );
    }
}
