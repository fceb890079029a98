//! Group statuses for tests.

use std::collections::BTreeSet;

use watertable_core::model::id::{NodeId, Position};
use watertable_raft::{Role, Status};

pub(crate) fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

/// A follower that has the log up to here.
pub(crate) fn at(index: u64) -> Option<u64> {
    Some(index)
}

/// A group as its leader, node 1, sees it, with all entries applied.
pub(crate) fn leader(voters: &[u64], last_index: u64, matched: &[(u64, Option<u64>)]) -> Status {
    Status {
        role: Role::Leader,
        term: 3,
        saved_term: 3,
        leader: Some(NodeId(1)),
        last_index: Some(last_index),
        applied: Some(Position { term: 3, index: last_index }),
        voters: nodes(voters),
        majorities: vec![nodes(voters)],
        matched: matched.iter().map(|(node, at)| (NodeId(*node), *at)).collect(),
        backlogged: BTreeSet::new(),
        damaged: BTreeSet::new(),
    }
}
