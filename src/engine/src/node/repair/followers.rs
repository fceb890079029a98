//! Finds followers that are behind their leader and do not move, although their nodes are alive.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;
use watertable_core::model::id::{GroupId, NodeId};
use watertable_raft::Status;

/// A follower is stuck once it has been behind at the same index for this long.
const STANDSTILL_MAX: Duration = Duration::from_secs(15);

/// For each follower that is behind: up to which index its log matches, and since when.
#[derive(Default)]
pub(super) struct FollowerWatch(BTreeMap<(GroupId, NodeId), (Option<u64>, Instant)>);

impl FollowerWatch {
    /// Takes the groups that this node leads and that are awake. Returns the voters that are stuck.
    pub(super) fn check(
        &mut self,
        groups: impl Iterator<Item = (GroupId, Status)>,
        is_alive: impl Fn(NodeId) -> bool,
        now: Instant,
    ) -> BTreeSet<(GroupId, NodeId)> {
        let before = std::mem::take(&mut self.0);
        for (group, status) in groups {
            for (node, matched) in status.matched {
                let is_follower = status.voters.contains(&node) && status.leader != Some(node);
                if is_follower && matched < status.last_index && is_alive(node) {
                    let unchanged = before.get(&(group, node)).filter(|(earlier, _)| *earlier == matched);
                    self.0.insert((group, node), unchanged.copied().unwrap_or((matched, now)));
                }
            }
        }
        let stuck = self.0.iter().filter(|(_, (_, since))| now - *since >= STANDSTILL_MAX);
        stuck.map(|(follower, _)| *follower).collect()
    }
}

#[cfg(test)]
mod tests {
    use watertable_raft::Role;

    use super::*;

    #[test]
    fn a_follower_is_stuck_only_while_it_is_behind_and_stands_still() {
        let mut watch = FollowerWatch::default();
        let start = Instant::now();
        let mut is_stuck = |seconds, matched| {
            let status = Status {
                role: Role::Leader,
                term: 1,
                saved_term: 1,
                leader: Some(NodeId(1)),
                last_index: Some(9),
                applied: None,
                voters: [NodeId(1), NodeId(2)].into(),
                majorities: Vec::new(),
                matched: [(NodeId(2), Some(matched))].into(),
                backlogged: BTreeSet::new(),
                damaged: BTreeSet::new(),
            };
            let now = start + Duration::from_secs(seconds);
            !watch.check([(GroupId(7), status)].into_iter(), |_| true, now).is_empty()
        };
        let verdicts =
            [(0, 3), (14, 4), (28, 4), (29, 4), (30, 9), (99, 9)].map(|(seconds, at)| is_stuck(seconds, at));
        assert_eq!(verdicts, [false, false, false, true, false, false]);
    }
}
