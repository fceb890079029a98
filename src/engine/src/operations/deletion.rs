//! Lets the transactions of a table finish before the table is deleted.
//!
//! The decision of a transaction is in the partition of its first item. If that went with its table, the locks in other tables
//! would be given up, although the transaction is committed. A table with a history in the archive outlives its deletion until
//! its transactions are finished ([`Table::is_draining`]). The others go at once, so their deletion waits before.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};
use watertable_core::{
    catalog::{Catalog, Table, TableStatus},
    model::{format, id::GroupId},
};

use crate::{
    guard::Guarded,
    node::{Error, FenceTransactions, LOOKUPS_MAX},
};

/// How long to wait. The locks of a dead coordinator are finished after about four seconds.
const TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Errors: `Unavailable` if another table may not have its part of a committed transaction yet.
pub(super) async fn settle_transactions(caller: &Guarded, table: &Table) -> Result<(), Error> {
    if !must_settle(&caller.node().catalog(), table) {
        return Ok(());
    }
    let deadline = Instant::now() + TIMEOUT;
    let settled = stream::iter(table.partitions.clone()).map(|group| settle(caller, group, deadline));
    settled.buffer_unordered(LOOKUPS_MAX).try_collect().await
}

fn must_settle(catalog: &Catalog, table: &Table) -> bool {
    catalog.format >= format::SETTLED_DELETIONS
        && table.archiving.history.is_none()
        && catalog.status(table) != TableStatus::Creating
}

async fn settle(caller: &Guarded, group: GroupId, deadline: Instant) -> Result<(), Error> {
    let node = caller.node();
    // A partition that is lost or damaged cannot tell its decisions to anybody, and it must be possible to delete its table.
    while node.has_live_quorum(group)
        && let Ok(is_finished) = node.send(group, FenceTransactions).await
    {
        let is_late = Instant::now() >= deadline;
        // Its own locks matter only for the last records of its stream, so they get no more than that time.
        if is_finished && (is_late || node.has_locks(group).await != Ok(true)) {
            break;
        }
        if is_late {
            return Err(Error::unavailable(
                "the table is not deleted yet: another table may not have finished a transaction that this one has committed. \
                 `watertable cluster status` shows whether a table is unavailable",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
