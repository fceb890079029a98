//! The replicas of a node that have lost their items. They take no part in their groups until they have them back.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use watertable_core::model::id::GroupId;

#[derive(Default)]
pub(crate) struct LostReplicas {
    /// Their groups, and when each may ask the other replicas for their items.
    groups: Mutex<BTreeMap<GroupId, Instant>>,
    /// Held during a rebuild. Each needs room for a whole partition on the disk.
    rebuilding: tokio::sync::Mutex<()>,
}

impl LostReplicas {
    /// Waits until no other replica is being rebuilt.
    pub(super) async fn turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.rebuilding.lock().await
    }

    pub(crate) fn groups(&self) -> BTreeSet<GroupId> {
        self.lock().keys().copied().collect()
    }

    pub(in crate::node) fn contains(&self, group: GroupId) -> bool {
        self.lock().contains_key(&group)
    }

    /// Adds a replica, unless it is known. Returns whether it may ask now.
    pub(super) fn insert(&self, group: GroupId) -> bool {
        let now = Instant::now();
        let retry_at = *self.lock().entry(group).or_insert_with(|| {
            tracing::warn!(group = group.0, "the items are lost: they are rebuilt from another replica");
            now
        });
        retry_at <= now
    }

    pub(super) fn postpone(&self, group: GroupId, retry_at: Instant) {
        self.lock().insert(group, retry_at);
    }

    pub(super) fn retain(&self, is_lost: impl Fn(GroupId) -> bool) {
        self.lock().retain(|group, _| is_lost(*group));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Instant>> {
        self.groups.lock()
    }
}
