//! Finds members that have a log, but have not applied it yet.
//!
//! A follower acknowledges an entry once it is in its log, and applies it later. One that catches up may be minutes from
//! the end of a log that Raft takes for replicated. It has a *backlog*: as a leader it would serve nothing, and it would not
//! start the children of a split. So it says that in its answers, and stands for no election.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};

use openraft::{
    async_runtime::watch::WatchReceiver, metrics::RaftDataMetrics, type_config::alias::WatchReceiverOf,
};
use parking_lot::{Mutex, MutexGuard};
use watertable_core::model::id::NodeId;

use super::type_config::TypeConfig;

/// More committed entries than this that are not applied are a backlog.
const UNAPPLIED_MAX: u64 = 16;

type Metrics = WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>>;

/// The backlogs in one group, as this member knows them. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Backlogs(Arc<Shared>);

#[derive(Default)]
struct Shared {
    own: OnceLock<Metrics>,
    followers: Mutex<BTreeSet<NodeId>>,
}

impl Backlogs {
    /// Begins to watch this member, which has started.
    pub(crate) fn watch(&self, metrics: Metrics) {
        self.0.own.get_or_init(|| metrics);
    }

    /// Whether this member has a backlog.
    pub(crate) fn has_own(&self) -> bool {
        self.0.own.get().is_some_and(|metrics| {
            let metrics = metrics.borrow_watched();
            let applied = metrics.last_applied.map_or(0, |at| at.index);
            metrics.local_committed.is_some_and(|committed| committed.index > applied + UNAPPLIED_MAX)
        })
    }

    /// Records what a follower has answered.
    pub(crate) fn record(&self, follower: NodeId, has_backlog: bool) {
        match has_backlog {
            true => self.followers().insert(follower),
            false => self.followers().remove(&follower),
        };
    }

    /// The followers that had a backlog when they last answered this member.
    pub(crate) fn followers(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.0.followers.lock()
    }
}
