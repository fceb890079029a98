//! Sends the readers of a table away from a node that is *cut off* from it: half of its partitions or more have no live quorum.
//!
//! The node cannot tell whether the other replicas are dead, or go on beyond a split of the network. A reader that stayed would
//! wait in silence.

use std::time::Duration;

use watertable_core::model::id::{GroupId, TableId};

use super::{Error, Node};

/// How often a reader that waits checks whether its node is cut off.
pub const CUT_OFF_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// Errors: `Unavailable` if this node is cut off from a table.
    pub(super) fn ensure_not_cut_off(&self, table: TableId) -> Result<(), Error> {
        let catalog = self.catalog();
        let Some(table) = catalog.tables.get(&table) else { return Ok(()) };
        let lost = table.partitions.iter().filter(|group| !self.has_live_quorum(**group)).count();
        if lost == 0 || 2 * lost < table.partitions.len() {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "node {} does not reach most replicas of table {}: use another node",
            self.id(),
            table.name
        )))
    }

    /// Errors: `Unavailable` if no replica of a table is up, so that there is nothing to read here.
    pub(super) fn ensure_reaches_a_replica(&self, table: TableId) -> Result<(), Error> {
        let catalog = self.catalog();
        let mut groups = catalog.tables.get(&table).into_iter().flat_map(|table| &table.partitions);
        if groups.any(|group| self.reaches_a_replica(*group)) {
            Ok(())
        } else {
            self.ensure_not_cut_off(table)
        }
    }

    /// Whether some replica of a partition is up, or the partition is unknown.
    pub(super) fn reaches_a_replica(&self, group: GroupId) -> bool {
        let catalog = self.catalog();
        catalog.partitions.get(&group).is_none_or(|it| it.replicas.iter().any(|node| self.is_up(*node)))
    }

    /// Waits until a member of a consumer must leave this node. Returns the error for its program.
    ///
    /// A program can only join where the catalog has its majority, and that may be nowhere. So it stays if it is there already,
    /// or if any partition of the table goes on here.
    pub(crate) async fn until_member_is_cut_off(self, table: TableId) -> Error {
        // A process that was paused takes all others for dead at first, so one check is not enough.
        let mut was_cut_off = false;
        loop {
            tokio::time::sleep(CUT_OFF_CHECK_INTERVAL).await;
            let catalog = self.catalog();
            let mut groups = catalog.tables.get(&table).into_iter().flat_map(|table| &table.partitions);
            let stays = self.has_catalog_majority() || groups.any(|group| self.has_live_quorum(*group));
            let reach = if stays { Ok(()) } else { self.ensure_not_cut_off(table) };
            match reach {
                Err(error) if was_cut_off => return error,
                reach => was_cut_off = reach.is_err(),
            }
        }
    }
}
