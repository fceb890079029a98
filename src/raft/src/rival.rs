//! Breaks the tie between members that stand for election at the same moment.
//!
//! If the pre-votes of two members cross, each grants the other's and then votes for itself. The vote is split, and the group
//! waits for another election timeout. So one of them gives way, by ignoring what it was granted: the one with the shorter log,
//! or else with the lower id. To openraft that is a lost message, which is always safe.

use std::{sync::Arc, time::Duration};

use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use tokio::time::Instant;
use watertable_core::model::id::Position;

use crate::type_config::{TypeConfig, position};

/// A pre-vote that arrived this long before the own one left has won or failed. It is far less than an election timeout, so a rival that
/// cannot win seldom holds up a member that can.
const CROSSING_TIME: Duration = Duration::from_millis(25);

/// What a pre-vote says of its candidate.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    term: u64,
    last: Option<Position>,
    node: u64,
}

impl Candidate {
    pub(super) fn of(request: &VoteRequest<TypeConfig>) -> Self {
        let leader = request.vote.leader_id;
        Self { term: leader.term, last: request.last_log_id.as_ref().map(position), node: leader.voted_for }
    }
}

/// The last candidate that asked this member for a pre-vote. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Rival(Arc<Mutex<Option<(Candidate, Instant)>>>);

impl Rival {
    /// Records a pre-vote that has just arrived.
    pub(super) fn record(&self, candidate: Candidate) {
        *self.0.lock() = Some((candidate, Instant::now()));
    }

    /// Whether this member, whose own pre-vote was `sent` and has now been granted, must give way.
    pub(super) fn outranks(&self, own: Candidate, sent: Instant) -> bool {
        self.0.lock().is_some_and(|(rival, arrived)| {
            sent < arrived + CROSSING_TIME
                && rival.term == own.term
                && (rival.last, rival.node) > (own.last, own.node)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(term: u64, index: u64, node: u64) -> Candidate {
        Candidate { term, last: Some(Position::new(1, index)), node }
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_gives_way_only_to_a_better_candidate_of_its_term_and_only_briefly() {
        let rival = Rival::default();
        let own = candidate(5, 10, 2);
        let sent = Instant::now();
        assert!(!rival.outranks(own, sent));
        for (term, index, node, outranks) in
            [(5, 10, 1, false), (5, 9, 3, false), (4, 10, 3, false), (5, 11, 1, true), (5, 10, 3, true)]
        {
            rival.record(candidate(term, index, node));
            assert_eq!(rival.outranks(own, sent), outranks, "term {term}, index {index}, node {node}");
        }
        tokio::time::advance(CROSSING_TIME).await;
        assert!(rival.outranks(own, sent), "however long the grant takes");
        assert!(!rival.outranks(own, Instant::now()));
    }
}
