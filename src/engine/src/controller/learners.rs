//! Has the new replicas of an encrypted partition begin with a snapshot, even while its log is whole.
//!
//! The log has its keys in random order, for each of which an encrypted store rewrites a page. A snapshot has them sorted. Raft
//! sends one as soon as any entry is missing from the log, so the leader trims the first: that holds only the first members.

use std::{sync::Arc, time::Duration};

use watertable_core::partition::{Control, Offset};

use crate::node::{Node, Replica};

/// With fewer bytes of items, replaying the log costs less than the flushes for a snapshot.
const ITEM_BYTES_MIN: u64 = 4 << 20;
/// How long learners wait for the log to be cut. After that they get the log.
pub(super) const CUT_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a learner would replay a log, although a snapshot is faster.
pub(super) fn needs_trim(node: &Node, replica: &Replica) -> bool {
    let state = replica.state.borrow();
    let is_whole = node.log().state(replica.group.id()).is_some_and(|log| log.floor.is_none());
    node.is_encrypted() && is_whole && !state.is_split() && state.size().bytes >= ITEM_BYTES_MIN
}

/// Trims the first entry, which no reader needs.
pub(super) async fn trim_first_entry(replica: Arc<Replica>) {
    if replica.state.borrow().cut_index().is_none() {
        let trim = Control::Trim { index: 0, changes_end: Some(Offset::default()), before_ms: None };
        if let Err(error) = replica.propose_control(trim).await {
            tracing::debug!(group = replica.group.id().0, %error, "could not trim the first entry");
        }
    }
}
