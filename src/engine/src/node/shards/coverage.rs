//! Up to which time a partition's log has all its changes. The archive's moments and readers' resolved times rest on this.
//!
//! Stamps never go back, so a committed entry proves that no later change counts earlier. The exception is a transaction that
//! has a lock here: it counts at its commit, which may be as early as the lock.

use std::{
    io,
    ops::{Bound, ControlFlow},
};

use serde::{Deserialize, Serialize};
use watertable_core::{
    partition::{Control, Space, range_of, read_lock},
    stream::Coverage,
};
use watertable_raft::{PartitionState, read_partition_state};

use crate::node::{Error, Node, Replica, routing::partition::PartitionRequest};

/// Has the leader stamp its log if necessary, and say what that covers. `None`: the stream's shard is not open.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct GetCoverage {
    pub stream_ms: u64,
    /// The last stamp must be at least this, ms since 1970.
    pub at_least_ms: u64,
    /// And at most this old, ms.
    pub age_ms_max: u64,
}

impl PartitionRequest for GetCoverage {
    // It is no load that a split would share.
    const IS_READ: bool = false;

    async fn handle(self, node: &Node, replica: &Replica) -> Result<Option<Coverage>, Error> {
        let Self { stream_ms, at_least_ms, age_ms_max } = self;
        let is_open = |state: &PartitionState| state.open_shard().is_some_and(|it| it.stream_ms == stream_ms);
        node.ensure_readable(replica, true).await?;
        let wanted_ms = at_least_ms.max(node.now_ms().saturating_sub(age_ms_max));
        let is_due = |state: &PartitionState| is_open(state) && state.now_ms < wanted_ms;
        if is_due(&replica.state.borrow()) {
            replica.propose_control(Control::Stamp { at_least_ms }).await?;
        }
        let read = node.read_coverage(replica).await;
        replica.ensure_running()?;
        let read = read.map_err(|error| Error::internal("could not read a partition's state", &error))?;
        Ok(read.filter(|(_, state)| is_open(state)).map(|(coverage, _)| coverage))
    }
}

impl Node {
    /// What a replica's applied entries cover, and its state there, from one view. `None`: the replica is behind.
    pub(crate) async fn read_coverage(
        &self,
        replica: &Replica,
    ) -> io::Result<Option<(Coverage, PartitionState)>> {
        let items = self.items().clone();
        let group = replica.group.id();
        let (from, to) = range_of(Space::Locks, replica.table, replica.range);
        let read = self.environment().blocking(move || {
            let view = items.view().map_err(io::Error::other)?;
            let state = read_partition_state(&*view, group)?;
            if let Some(seal) = &state.sealed {
                let coverage =
                    Coverage { index: seal.index, stamp_ms: seal.now_ms, covered_ms: seal.now_ms - 1 };
                return Ok(Some((coverage, state)));
            }
            let mut open_ms = state.now_ms;
            if state.locks > 0 {
                let to = to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let read = view.range(Bound::Included(&from), to, false, &mut |key, stored| {
                    let since_ms = read_lock(key, stored).map_or(1, |(_, lock)| lock.since_ms);
                    open_ms = open_ms.min(since_ms);
                    ControlFlow::Continue(())
                });
                read.map_err(io::Error::other)?;
            }
            let applied =
                state.applied.filter(|applied| Some(*applied) >= state.items_at && !state.is_hollow);
            let covered_ms = open_ms.saturating_sub(1);
            Ok(applied.map(|at| (Coverage { index: at.index, stamp_ms: state.now_ms, covered_ms }, state)))
        });
        read.await.flatten()
    }
}
