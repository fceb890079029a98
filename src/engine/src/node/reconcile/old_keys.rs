//! Removes the encryption keys of tables and partitions that no longer exist.

use std::{io, sync::Arc};

use watertable_core::{catalog::Catalog, model::id::GroupId};
use watertable_encryption::Needed;

use crate::node::Node;

/// Whether the disk may have such keys.
#[derive(Default)]
pub(super) enum OldKeys {
    /// It may: the node has started, or has deleted a replica.
    #[default]
    Possible,
    /// The keys that this catalog does not need are to be removed. The catalog on the disk is no older.
    Unused(Arc<Catalog>),
    Removed,
}

impl OldKeys {
    /// Removes the keys, as far as that is possible now. No removal of a replica may be under way.
    pub(super) async fn remove(&mut self, node: &Node, catalog: &Arc<Catalog>) {
        // A deleted log comes back if the disk loses its last write. A stale catalog would then start the replica, which could not
        // decrypt its entries. The catalog is flushed only once, because each flush makes the caller run again.
        if matches!(self, Self::Possible) && node.catalog_group().flush().await {
            *self = Self::Unused(catalog.clone());
        }
        if let Self::Unused(flushed) = self
            && remove_unused_keys(node, flushed).await
        {
            *self = Self::Removed;
        }
    }
}

/// Removes the keys of tables and partitions that no longer exist; returns whether that was done. Their replicas must be
/// gone from the disk: a replica that is found there after a crash may be started once more.
async fn remove_unused_keys(node: &Node, catalog: &Catalog) -> bool {
    let tables = Needed { live: catalog.tables.keys().map(|id| id.0).collect(), last: catalog.last_table };
    let groups = catalog.partitions.keys().chain([&GroupId::CATALOG]);
    let groups = Needed { live: groups.map(|id| id.0).collect(), last: catalog.last_group };
    let shared = node.shared.clone();
    let pruned = node.environment().flushing(move || {
        // After a crash, the store could not finish a removal whose items it cannot decrypt.
        shared.items.flush().map_err(io::Error::other)?;
        shared.key_files.as_ref().map_or(Ok(()), |key_files| key_files.prune(&tables, &groups))
    });
    let pruned = pruned.await.flatten();
    match &pruned {
        Ok(()) => tracing::debug!("removed the keys of deleted tables"),
        Err(error) => tracing::warn!(%error, "could not remove the keys of deleted tables"),
    }
    pruned.is_ok()
}
