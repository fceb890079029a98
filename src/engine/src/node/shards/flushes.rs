//! A log is cut only where its items are flushed. Cuts wait for the store's own flushes: small ones would make it rewrite its
//! tables again and again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::Instant;
use watertable_core::model::{format, id::GroupId};
use watertable_raft::{PartitionState, read_flushed_state};

use crate::node::{Node, Replica};

/// A cut forces a flush once the log has grown by this much. Deletions with old images fill the log, but not the store.
const WAIT_BYTES_MAX: u64 = 256 << 20;

/// The removal of the oldest entries of a replica's log.
#[derive(Clone)]
pub(super) struct Cut {
    pub replica: Arc<Replica>,
    /// The last entry to remove.
    pub index: u64,
    /// How long the log is kept.
    pub retention: Duration,
}

/// The cuts that wait for a flush.
#[derive(Default)]
pub(super) struct Flushes(BTreeMap<GroupId, Wait>);

#[derive(Clone, Copy)]
struct Wait {
    /// How far the log could be cut when the wait began.
    limit: Option<u64>,
    since: Instant,
    /// The bytes written to the log until then.
    log_bytes: u64,
}

impl Wait {
    fn is_over(&self, timeout: Duration, log_bytes: u64) -> bool {
        self.since.elapsed() >= timeout || log_bytes - self.log_bytes >= WAIT_BYTES_MAX
    }
}

impl Flushes {
    /// The cuts that can be made now, each as far as it can. Flushes the store if one must not wait.
    pub(super) async fn permit(&mut self, node: &Node, cuts: Vec<Cut>) -> Vec<Cut> {
        if let Some(permitted) = self.without_flush(node, &cuts).await {
            return permitted;
        }
        let items = node.shared.items.clone();
        match node.shared.environment.blocking(move || items.flush()).await {
            Ok(Ok(())) => return cuts,
            Ok(Err(error)) => tracing::warn!(%error, "items were not flushed: logs are kept"),
            Err(error) => tracing::warn!(%error, "items were not flushed: logs are kept"),
        }
        Vec::new()
    }

    /// `None`: a flush is due. The waits then stay as they are, in case it fails.
    async fn without_flush(&mut self, node: &Node, cuts: &[Cut]) -> Option<Vec<Cut>> {
        let states = flushed_states(node, cuts).await?;
        let log_bytes = node.metrics().log_bytes();
        let mut waits = BTreeMap::new();
        let mut permitted = Vec::new();
        for (cut, state) in cuts.iter().zip(states) {
            let group = cut.replica.group.id();
            let limit = cut_limit(&state);
            if limit < Some(cut.index) {
                let begun = self.0.get(&group).copied().filter(|wait| wait.limit == limit);
                let wait = begun.unwrap_or(Wait { limit, since: Instant::now(), log_bytes });
                if wait.is_over(timeout(node, cut, &state), log_bytes) {
                    return None;
                }
                waits.insert(group, wait);
            }
            let floor = node.shared.log.state(group).and_then(|log| log.floor).map(|floor| floor.index);
            if let Some(limit) = limit.filter(|_| limit > floor) {
                permitted.push(Cut { index: cut.index.min(limit), ..cut.clone() });
            }
        }
        self.0 = waits;
        Some(permitted)
    }
}

/// The state that each replica would have after a loss of power; `None`: that of one is unknown.
async fn flushed_states(node: &Node, cuts: &[Cut]) -> Option<Vec<PartitionState>> {
    if cuts.is_empty() {
        return Some(Vec::new());
    }
    let items = node.shared.items.clone();
    let groups: Vec<_> = cuts.iter().map(|cut| cut.replica.group.id()).collect();
    let read = move || groups.into_iter().map(|group| read_flushed_state(&*items, group)).collect();
    node.shared.environment.blocking(read).await.ok()?
}

/// The last entry that a replica with this state can do without. After a snapshot it has the sender's horizon, but still has to
/// apply the log from the sender's floor on.
fn cut_limit(state: &PartitionState) -> Option<u64> {
    state.cut_index().min(state.applied.map(|applied| applied.index))
}

/// How long a cut may wait.
fn timeout(node: &Node, cut: &Cut, flushed: &PartitionState) -> Duration {
    let state = cut.replica.state.borrow().clone();
    let shards = |state: &PartitionState| (state.newest_stream_ms, state.shards.len());
    let may_be_discarded = shards(&state) != shards(flushed);
    let may_rest = state.is_split()
        || node.catalog().tables.get(&cut.replica.table).is_none_or(|table| table.deleted_ms.is_some());
    // Learners may wait for the first cut.
    let is_awaited = node.is_encrypted() && cut_limit(flushed).is_none();
    // An older version that rebuilds a replica needs the sender's floor to be as high as its own.
    let has_older_nodes = node.catalog().format < format::COMPRESSION;
    if node.shared.log.is_full() || has_older_nodes || may_be_discarded || may_rest || is_awaited {
        Duration::ZERO
    } else if state.shards.is_empty() {
        node.items().flush_delay()
    } else {
        node.items().flush_delay().min(cut.retention / 2)
    }
}

#[cfg(test)]
mod tests {
    use watertable_core::model::id::Position;

    use super::*;

    #[test]
    fn a_log_keeps_what_is_not_applied_after_a_snapshot() {
        let limit = |applied: Option<u64>| {
            let applied = applied.map(|index| Position::new(1, index));
            cut_limit(&PartitionState { applied, trimmed: Some(50), ..PartitionState::default() })
        };
        assert_eq!([Some(90), Some(20), None].map(limit), [Some(50), Some(20), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_with_its_timeout_or_with_much_log() {
        let timeout = Duration::from_secs(60);
        let wait = Wait { limit: None, since: Instant::now(), log_bytes: 7 };
        assert!(!wait.is_over(timeout, WAIT_BYTES_MAX));
        assert!(wait.is_over(timeout, WAIT_BYTES_MAX + 7));
        tokio::time::advance(timeout).await;
        assert!(wait.is_over(timeout, 7));
    }
}
