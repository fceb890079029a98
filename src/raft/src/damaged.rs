//! Knows which members of a group cannot read some of their items or entries.
//!
//! Such a member votes and acknowledges as usual, because neither needs a read. But as a leader it would fail clients. So it says
//! in its answers that it is damaged, and leadership is handed only to others.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::{Mutex, MutexGuard};
use watertable_core::model::id::NodeId;

/// The damaged members: this one, and the followers that said so when they last answered it. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct DamagedMembers(Arc<Mutex<BTreeSet<NodeId>>>);

impl DamagedMembers {
    /// Returns whether this is news.
    pub(crate) fn record(&self, member: NodeId, is_damaged: bool) -> bool {
        if is_damaged { self.lock().insert(member) } else { self.lock().remove(&member) }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.0.lock()
    }
}
