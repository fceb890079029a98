//! Makes elections as patient as the disks are slow.
//!
//! An election takes several writes of votes, one after another. If these take longer than the election timeout, each election
//! is cut short by the next, and no leader is ever found. So a member that has stored a vote does not stand for some multiples
//! of the time that this took. The multiple varies, which parts candidates that have split the votes.
//!
//! On a quick disk, the pause ends long before the election timeout does.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use watertable_core::model::id::{GroupId, NodeId};

/// The pause, in writes: at least those that the election still needs.
const WRITES_MIN: u32 = 3;
const WRITES_SPREAD: u32 = 6;
/// A longer write counts as this: the disk may have hung, and be quick again.
const WRITE_TIME_MAX: Duration = Duration::from_secs(1);

/// A member's last write of a vote. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Backoff(Arc<Mutex<Option<VoteWrite>>>);

#[derive(Clone, Copy)]
struct VoteWrite {
    term: u64,
    took: Duration,
    ended: Instant,
}

impl Backoff {
    /// Records a write of a vote that has just ended.
    pub(super) fn record(&self, term: u64, took: Duration) {
        *self.0.lock() = Some(VoteWrite { term, took, ended: Instant::now() });
    }

    /// Whether the member must not stand for election yet.
    pub(super) fn is_pausing(&self, node: NodeId, group: GroupId) -> bool {
        let last = *self.0.lock();
        last.is_some_and(|VoteWrite { term, took, ended }| {
            let chance =
                BuildHasherDefault::<DefaultHasher>::default().hash_one((node.0, group.0, term)) % 256;
            let write = took.min(WRITE_TIME_MAX);
            ended.elapsed() < write * WRITES_MIN + write * WRITES_SPREAD * chance as u32 / 256
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn members_pause_for_some_writes_and_not_all_alike() {
        let backoff = Backoff::default();
        let pausing = || (1..=30).filter(|node| backoff.is_pausing(NodeId(*node), GroupId(1))).count();
        assert_eq!(pausing(), 0);
        backoff.record(7, 60 * WRITE_TIME_MAX);
        let mut counts = Vec::new();
        for writes in [WRITES_MIN - 1, 1 + WRITES_SPREAD / 2, WRITES_SPREAD / 2] {
            tokio::time::advance(writes * WRITE_TIME_MAX).await;
            counts.push(pausing());
        }
        assert!(matches!(counts[..], [30, 1..30, 0]), "{counts:?}");
    }
}
