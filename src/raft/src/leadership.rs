//! Who leads a group, as one of its members knows it.

use openraft::{
    ServerState, async_runtime::watch::WatchReceiver, metrics::RaftServerMetrics,
    type_config::alias::WatchReceiverOf,
};
use watertable_core::model::id::NodeId;

use super::type_config::{LogId, TypeConfig, Vote};

/// Watches who leads a group.
#[derive(Clone)]
pub struct Leadership {
    pub(super) metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    /// The role, vote and membership at the last change.
    seen: Option<(ServerState, Vote, Option<LogId>)>,
}

impl Leadership {
    pub(super) fn new(metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>) -> Self {
        Self { metrics, seen: None }
    }

    /// Waits for a change of role, term, leader or membership; `false` once the member has stopped.
    pub async fn changed(&mut self) -> bool {
        // The metrics also change with each message of the leader.
        while self.metrics.changed().await.is_ok() {
            let metrics = self.metrics.borrow_watched();
            let now = Some((metrics.state, metrics.vote, *metrics.membership_config.log_id()));
            if std::mem::replace(&mut self.seen, now) != now {
                return true;
            }
        }
        false
    }

    /// The term this member leads in, if it leads.
    pub fn led_term(&self) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let is_leader = metrics.state == ServerState::Leader && metrics.vote.committed;
        is_leader.then_some(metrics.vote.leader_id.term)
    }

    /// Whether a node is a voter, as far as this member knows.
    pub(super) fn is_voter(&self, node: u64) -> bool {
        let metrics = self.metrics.borrow_watched();
        metrics.membership_config.membership().get_joint_config().iter().any(|it| it.contains(&node))
    }

    /// The leader and its term, if this member knows one.
    pub fn leader_and_term(&self) -> Option<(NodeId, u64)> {
        let metrics = self.metrics.borrow_watched();
        Some((NodeId(metrics.current_leader?), metrics.vote.leader_id.term))
    }

    /// The leader, if this member knows one.
    pub fn leader(&self) -> Option<NodeId> {
        self.metrics.borrow_watched().current_leader.map(NodeId)
    }
}
