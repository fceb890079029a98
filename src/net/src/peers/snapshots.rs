//! Limits the snapshots that a node pulls at one time. Each has a window of HTTP/2 in flight, and more would not be faster.

use std::sync::Arc;

use futures::future::OptionFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// From all other nodes together.
const SNAPSHOTS_MAX: usize = 8;
/// From one node. So a few nodes whose disks hang cannot take all turns.
const SNAPSHOTS_PER_SOURCE_MAX: usize = 2;
/// For balance. These share one rate, and must leave a turn for a repair at every source.
const BALANCING_SNAPSHOTS_MAX: usize = SNAPSHOTS_PER_SOURCE_MAX - 1;

/// The turns of a node.
pub(super) struct SnapshotTurns {
    all: Arc<Semaphore>,
    balancing: Arc<Semaphore>,
}

/// The turns to pull from one other node.
pub(super) struct SourceTurns(Arc<Semaphore>);

/// The right to pull one snapshot.
pub struct SnapshotTurn {
    _permits: [Option<OwnedSemaphorePermit>; 3],
}

impl Default for SnapshotTurns {
    fn default() -> Self {
        Self {
            all: Semaphore::new(SNAPSHOTS_MAX).into(),
            balancing: Semaphore::new(BALANCING_SNAPSHOTS_MAX).into(),
        }
    }
}

impl Default for SourceTurns {
    fn default() -> Self {
        Self(Semaphore::new(SNAPSHOTS_PER_SOURCE_MAX).into())
    }
}

impl SnapshotTurns {
    /// Waits for a turn. The scarcest permit comes first, so that a waiter holds none that more callers want.
    pub(super) async fn take(&self, source: &SourceTurns, is_for_balance: bool) -> SnapshotTurn {
        let balancing = OptionFuture::from(is_for_balance.then(|| acquire(&self.balancing))).await;
        let of_source = acquire(&source.0).await;
        let of_node = acquire(&self.all).await;
        SnapshotTurn { _permits: [balancing, Some(of_source), Some(of_node)] }
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    semaphore.clone().acquire_owned().await.expect("it is never closed")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_repair_does_not_wait_for_balance_but_all_sources_share_a_limit() {
        let turns = SnapshotTurns::default();
        let sources: [SourceTurns; SNAPSHOTS_MAX] = Default::default();
        let take =
            |source: usize, is_for_balance| turns.take(&sources[source], is_for_balance).now_or_never();

        let mut held = vec![take(0, true), take(0, true), take(0, false), take(0, false)];
        assert_eq!(held.iter().map(Option::is_some).collect::<Vec<_>>(), [true, false, true, false]);
        held.extend((1..SNAPSHOTS_MAX).map(|source| take(source, false)));
        assert_eq!(held.iter().flatten().count(), SNAPSHOTS_MAX);
    }
}
