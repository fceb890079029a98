//! Lets only one thread at a time finish the removal of a group.
//!
//! An import finishes the removals that overlap it. A second thread that still deleted items for such a removal would then delete the
//! imported ones.

use std::collections::BTreeSet;

use parking_lot::{Condvar, Mutex};
use watertable_core::model::id::GroupId;

/// The groups whose removals some thread is finishing.
#[derive(Default)]
pub(super) struct Claims {
    claimed: Mutex<BTreeSet<GroupId>>,
    released: Condvar,
}

/// Releases its groups when it is dropped.
pub(super) struct Claim<'a> {
    claims: &'a Claims,
    groups: &'a [GroupId],
}

impl Claims {
    /// Waits until no other thread has any of these groups.
    pub(super) fn claim<'a>(&'a self, groups: &'a [GroupId]) -> Claim<'a> {
        let mut claimed = self.claimed.lock();
        let is_taken = |claimed: &mut BTreeSet<GroupId>| groups.iter().any(|group| claimed.contains(group));
        self.released.wait_while(&mut claimed, is_taken);
        claimed.extend(groups);
        Claim { claims: self, groups }
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut claimed = self.claims.claimed.lock();
        for group in self.groups {
            claimed.remove(group);
        }
        self.claims.released.notify_all();
    }
}
