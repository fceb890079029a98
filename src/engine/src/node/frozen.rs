//! Sends clients away from a node whose copy of the catalog is *frozen*: it stands still, while the cluster goes on.
//!
//! A member of a Raft group must store a vote before it follows a new leader. So a node whose disk hangs may learn of no more
//! splits, tables or deleted keys, although it reaches all other nodes. It must not go on serving by what it knew.

use std::time::Duration;

use super::{Error, Node};

fn frozen() -> Error {
    Error::unavailable("this node's disk hangs, and it cannot follow the cluster: use another node")
}

impl Node {
    /// Compares this node's copy of the catalog with the leader's, for as long as the disk is stalled.
    pub(super) async fn watch_for_frozen_catalog(self, interval: Duration) {
        let set = |is_frozen| {
            self.shared.is_frozen.send_if_modified(|was| std::mem::replace(was, is_frozen) != is_frozen)
        };
        let mut is_frozen = false;
        while self.peers().is_stalled(self.id()) {
            // A copy that has fallen behind stays so, even if the others can no longer stand in for this node.
            is_frozen = (is_frozen || self.is_sidelined(self.id())) && self.catch_up().await.is_err();
            if set(is_frozen) && is_frozen {
                tracing::warn!("this node cannot follow the catalog: it refuses clients");
            }
            tokio::time::sleep(interval).await;
        }
        set(false);
    }

    /// Errors: `Unavailable` while the catalog is frozen. Cheap enough for each request.
    pub fn ensure_not_frozen(&self) -> Result<(), Error> {
        if self.is_impaired() && *self.shared.is_frozen.borrow() { Err(frozen()) } else { Ok(()) }
    }

    /// Waits until the catalog is frozen. Returns the error for clients.
    pub(crate) async fn until_frozen(&self) -> Error {
        let _ = self.shared.is_frozen.subscribe().wait_for(|is_frozen| *is_frozen).await; // `self` has the sender
        frozen()
    }
}
