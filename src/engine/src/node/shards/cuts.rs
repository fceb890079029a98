//! Cuts this node's logs at their trim horizons. A leader waits for followers that are catching up.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use tokio::time::Instant;
use watertable_core::model::id::{GroupId, NodeId, Position};
use watertable_raft::Status;

use super::{
    flushes::{Cut, Flushes},
    trimmer::log_retention_ms,
};
use crate::node::Node;

/// How long the log is kept for a follower that makes no progress; after that it will need a snapshot.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// On every replica: cuts the log at the trim horizon.
pub(super) async fn cut(node: &Node, followers: &mut Followers, flushes: &mut Flushes) {
    let cuts: Vec<_> = node
        .replicas()
        .into_iter()
        .filter_map(|replica| {
            let (trimmed, applied) = {
                let published = replica.state.borrow();
                (published.cut_index()?, published.applied?.index)
            };
            let floor = node.shared.log.state(replica.group.id()).and_then(|state| state.floor);
            let is_full = node.shared.log.is_full();
            let is_held = replica.snapshots_in_transfer.load(Ordering::Acquire) > 0
                || (replica.group.is_sending_snapshot() && !is_full);
            let slowest = if is_held || is_full || !replica.is_serving() {
                followers.forget(replica.group.id());
                u64::MAX
            } else {
                let is_alive = |other| other != node.id() && node.shared.peers.is_alive(other);
                followers.slowest(replica.group.id(), &replica.group.status(), is_alive)
            };
            let target = trimmed.min(applied).min(slowest);
            (!is_held && floor.is_none_or(|floor| floor.index < target)).then(|| Cut {
                retention: Duration::from_millis(log_retention_ms(node, &replica)),
                replica,
                index: target,
            })
        })
        .collect();
    for Cut { replica, index, .. } in flushes.permit(node, cuts).await {
        let group = replica.group.id();
        match node.shared.log.term_of(group, index) {
            Ok(Some(term)) => {
                replica.group.set_floor(Position::new(term, index)).await;
                tracing::debug!(group = group.0, index, "cut the log");
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(group = group.0, %error, "could not trim the log"),
        }
    }
}

/// The last index each follower has, and since when it has not moved.
#[derive(Default)]
pub(super) struct Followers {
    progress: BTreeMap<(GroupId, NodeId), (u64, Instant)>,
}

impl Followers {
    /// On the leader: the index of the slowest live follower that makes progress; cutting beyond it would cost a
    /// snapshot. A follower that is stalled does not hold up their logs: its disk may be full, and
    /// stay so.
    fn slowest(&mut self, group: GroupId, status: &Status, is_alive: impl Fn(NodeId) -> bool) -> u64 {
        let progressing = |(follower, matched): (&NodeId, &Option<u64>)| {
            let matched = matched.unwrap_or(0);
            let (index, since) = self.progress.entry((group, *follower)).or_insert((matched, Instant::now()));
            if *index != matched || Some(matched) == status.last_index {
                (*index, *since) = (matched, Instant::now());
            }
            (is_alive(*follower) && since.elapsed() < STALL_TIMEOUT).then_some(matched)
        };
        status.matched.iter().filter_map(progressing).min().unwrap_or(u64::MAX)
    }

    /// Forgets the followers of all groups but those that `is_kept` selects.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&GroupId) -> bool) {
        self.progress.retain(|(group, _), _| is_kept(group));
    }

    /// Restarts the time for all followers of a group: a snapshot is being sent, or no follower is waited for now.
    fn forget(&mut self, group: GroupId) {
        self.progress.extract_if((group, NodeId(0))..=(group, NodeId(u64::MAX)), |_, _| true).for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn status(matched: [(u64, u64); 2]) -> Status {
        Status {
            role: watertable_raft::Role::Leader,
            term: 1,
            saved_term: 1,
            leader: Some(NodeId(1)),
            last_index: Some(100),
            applied: None,
            voters: Default::default(),
            majorities: Vec::new(),
            matched: matched.map(|(node, index)| (NodeId(node), Some(index))).into(),
            backlogged: Default::default(),
            damaged: Default::default(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_waits_for_progressing_followers_and_for_the_receiver_of_a_snapshot() {
        let mut followers = Followers::default();
        let mut slowest = |at: u64| followers.slowest(GROUP, &status([(2, 100), (3, at)]), |_| true);
        assert_eq!(slowest(40), 40);
        tokio::time::advance(STALL_TIMEOUT / 2).await;
        assert_eq!(slowest(41), 41, "it makes progress");
        tokio::time::advance(STALL_TIMEOUT).await;
        assert_eq!(slowest(41), 100, "it is stalled: it will need a snapshot");
        // It receives a snapshot, however long that takes; then its time starts anew.
        followers.forget(GROUP);
        assert_eq!(followers.slowest(GROUP, &status([(2, 100), (3, 41)]), |_| true), 41);
        assert_eq!(followers.slowest(GROUP, &status([(2, 100), (3, 41)]), |node| node != NodeId(3)), 100);
    }
}
