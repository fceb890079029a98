//! The state of a group, as one of its members knows it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use watertable_core::model::id::{NodeId, Position};

/// The role of a member in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Leads it.
    Leader,
    /// Follows a leader, or waits for one.
    Follower,
    /// Stands for election.
    Candidate,
    /// Follows without a vote.
    Learner,
    /// Stopped.
    Stopped,
}

/// The state of a group, as this member knows it.
#[derive(Clone, Debug)]
pub struct Status {
    /// This member's role.
    pub role: Role,
    /// The newest term it has seen.
    pub term: u64,
    /// The newest term that its log has reported as durable; 0 while the member starts.
    pub saved_term: u64,
    /// The leader, if this member knows one.
    pub leader: Option<NodeId>,
    /// The last entry in its log.
    pub last_index: Option<u64>,
    /// The last entry applied.
    pub applied: Option<Position>,
    /// The voters; during a change of voters, both the old and the new ones.
    pub voters: BTreeSet<NodeId>,
    /// The sets of voters that each need a majority: two during a change of voters, otherwise one.
    pub majorities: Vec<BTreeSet<NodeId>>,
    /// Up to which index each follower's log matches this one; leader only.
    pub matched: BTreeMap<NodeId, Option<u64>>,
    /// The followers that have many committed entries left to apply; leader only.
    pub backlogged: BTreeSet<NodeId>,
    /// The members that cannot read some of their items or entries. Only a leader knows this of the others.
    pub damaged: BTreeSet<NodeId>,
}

impl Status {
    /// Whether a change of voters has begun and is not finished.
    pub fn is_joint(&self) -> bool {
        self.majorities.len() > 1
    }

    /// Whether a follower's log lags by at most `entries` entries, and it has applied nearly all of that log.
    pub fn is_caught_up(&self, member: NodeId, entries: u64) -> bool {
        let matched = self.matched.get(&member).copied().flatten();
        !self.backlogged.contains(&member)
            && matched.is_some_and(|at| at + entries >= self.last_index.unwrap_or(0))
    }
}
