//! The deletion of a table in the logs of its partitions.
//!
//! A deleted table's shards are closed and its history is ended, so a later change would be in neither. The next leader's
//! catalog may be behind. So the deletion is logged first, and every later leader finds it in its own log.

use watertable_core::{
    catalog::Catalog,
    model::id::{GroupId, TableId},
    partition::Control,
};
use watertable_raft::PartitionState;

/// Whether the catalog or the partition's log says that the table is deleted.
pub(super) fn is_deleted(catalog: &Catalog, table: TableId, state: &PartitionState) -> bool {
    is_logged(catalog, state) || catalog.tables.get(&table).is_some_and(|table| table.deleted_ms.is_some())
}

/// The entry that must be applied before the partition's shard is closed or its history is ended, if there is one.
pub(crate) fn due_entry(catalog: &Catalog, group: GroupId, state: &PartitionState) -> Option<Control> {
    let partition = catalog.partitions.get(&group).filter(|it| !it.is_split() && state.sealed.is_none())?;
    let table = catalog.tables.get(&partition.table).filter(|table| table.deleted_ms.is_some())?;
    let is_recorded = state.open_shard().is_some() || table.is_draining();
    (is_recorded && !is_logged(catalog, state))
        .then(|| Control::DeleteTable { cluster_id: catalog.cluster_id.clone() })
}

/// A recovered cluster has another id. If its catalog has lost the deletion, the table exists.
fn is_logged(catalog: &Catalog, state: &PartitionState) -> bool {
    state.deleted_in.as_ref() == Some(&catalog.cluster_id)
}
