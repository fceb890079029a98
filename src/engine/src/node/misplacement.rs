//! Stops a node that has evidence of being in the wrong cluster.
//!
//! A first node whose disk is replaced or not mounted founds a new cluster at a member's address. Its clients would write to an
//! empty database. Of two clusters that are taken for one, only a node that is alone can be the wrong one without doubt.

use std::{io, sync::atomic::Ordering};

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWrite};
use watertable_core::catalog::Catalog;
use watertable_net::proof::{CHALLENGE_MARK, Challenge};

use super::Node;

/// Anybody can claim to be another cluster, so such a claim stops no node with a table that is older than this, ms.
const NEW_TABLE_MS: u64 = 600_000;

/// Whether an id is that of another cluster. A recovery appends to the id, and the nodes that it has left out may still run.
fn is_foreign(own_id: &str, other_id: &str) -> bool {
    !other_id.is_empty() && other_id.split('.').next() != own_id.split('.').next()
}

fn has_only_new_tables(catalog: &Catalog, now_ms: u64) -> bool {
    catalog.tables.values().all(|table| now_ms < table.created_ms + NEW_TABLE_MS)
}

/// The catalog of a node that has just joined has no nodes yet, or only the first of them.
fn is_alone(catalog: &Catalog) -> bool {
    catalog.nodes.len() == 1
}

impl Node {
    /// Answers the [challenge](watertable_net::proof) with which a connection begins, if it does.
    pub async fn answer_challenge(
        &self,
        io: &mut (impl AsyncBufRead + AsyncWrite + Unpin),
    ) -> io::Result<()> {
        if io.fill_buf().await?.first() != Some(&CHALLENGE_MARK) {
            return Ok(());
        }
        let challenge = Challenge::read(io).await?;
        if has_only_new_tables(&self.catalog(), self.now_ms()) {
            let evidence = "the members of another cluster expect one of theirs at this node's address";
            self.stop_if_alone(&challenge.cluster_id, evidence);
        }
        // With TLS, the secret is never sent over this connection.
        let secrets: Vec<_> =
            self.secrets().borrow().all().filter(|_| self.tls().is_none()).cloned().collect();
        challenge.answer(io, &secrets).await
    }

    /// Gives the members of another cluster the time to call a founder, before that takes its first table and so any write.
    pub(super) async fn await_objections(&self) {
        let catalog = self.catalog();
        if is_alone(&catalog) && catalog.tables.is_empty() {
            tokio::time::sleep_until(self.shared.objections_until).await;
        }
    }

    /// Stops this node if it is a cluster of its own, and `evidence` says that it belongs to the cluster `other_id`.
    pub(super) fn stop_if_alone(&self, other_id: &str, evidence: &str) {
        let catalog = self.catalog();
        if is_foreign(self.cluster_id(), other_id)
            && is_alone(&catalog)
            && catalog.nodes.contains_key(&self.id())
        {
            self.shared.is_misplaced.store(true, Ordering::Release);
            self.fail(format!(
                "{evidence}, but this node is a cluster of its own ({}). If its disk is not mounted, mount it. To replace a lost \
                 member, start this node with an empty data directory and --join. Its present directory has {} tables",
                self.cluster_id(),
                catalog.names.len()
            ));
        }
    }

    /// Whether it has stopped because it is in the wrong cluster.
    pub fn is_misplaced(&self) -> bool {
        self.shared.is_misplaced.load(Ordering::Acquire)
    }
}
