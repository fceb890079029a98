//! Deletes expired items of the partitions led here, within seconds of their time.
//!
//! A deletion is a write like any other, on the condition that the item still has the value that was read: an item that
//! is renewed meanwhile stays. Expiry uses the latest time that has certainly passed (`runtime::time`), so no item
//! is deleted early. At most [`DELETIONS_MAX`] items of a partition are deleted per second, so that a wave of expiries
//! does not crowd out clients.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;
use watertable_core::{
    model::{
        Writer,
        id::{GroupId, TableId},
    },
    partition::{Control, Expiry, Span, Write, expired_item, get, stale_expiry_keys},
};

use super::scan::scan;
use crate::node::{Error, Node, Replica};

/// The interval at which all partitions are checked.
const TICK: Duration = Duration::from_secs(1);
/// How many ticks pass between two searches for stale keys: those that an earlier TTL setting has left.
const CLEANUP_TICKS: u64 = 60;
/// How many expired items of a partition are deleted per tick.
const DELETIONS_MAX: usize = 1000;

/// Looks for expired items until the node stops.
pub(super) async fn run(node: Node) {
    let mut clean = BTreeSet::new(); // partitions that had no stale keys when they were last searched
    for tick in 0..u64::MAX {
        tokio::time::sleep(TICK).await;
        if tick.is_multiple_of(CLEANUP_TICKS) {
            clean.clear();
        }
        let serving = node.replicas_where(Replica::serves_items).into_iter();
        let candidates = serving.filter(|replica| replica.state.borrow().indexing.indexes.revision > 0);
        let checks = candidates.map(|replica| check(&node, replica, &clean)).collect::<Vec<_>>();
        let cleaned = join_all(checks).await;
        clean.extend(cleaned.into_iter().flatten());
    }
}

/// Deletes expired items of a partition. `clean`: the partitions without stale keys. Returns the partition if it has
/// just been found to be one of them.
async fn check(node: &Node, replica: Arc<Replica>, clean: &BTreeSet<GroupId>) -> Option<GroupId> {
    let (expiry, backfill) = {
        let indexing = &replica.state.borrow().indexing;
        (indexing.indexes.expiry.clone(), indexing.expiry_backfill.clone())
    };
    if expiry.is_none() && backfill.generation == 0 {
        return None; // items have never expired here
    }
    let generation = expiry.as_ref().map_or(u64::MAX, |expiry| expiry.generation);
    let result = match &expiry {
        Some(_) if backfill.generation != generation || !backfill.is_complete => {
            replica.backfill_expiry().await
        }
        // A restore may still log earlier changes of the items, which readers must get before the deletions.
        Some(_) if is_being_filled(node, replica.table) => Ok(()),
        Some(expiry) => delete(node, &replica, expiry).await,
        None => Ok(()),
    };
    let group = replica.group.id();
    let cleanup = match clean.contains(&group) {
        true => Ok(false),
        false => {
            remove_stale_keys(
                node,
                &replica,
                stale_expiry_keys(generation, replica.table, replica.range.first),
            )
            .await
        }
    };
    match result.and(cleanup) {
        Ok(is_clean) => is_clean.then_some(group),
        Err(error) => {
            tracing::debug!(%error, %group, "could not delete expired items; retrying");
            None
        }
    }
}

fn is_being_filled(node: &Node, table: TableId) -> bool {
    node.catalog().tables.get(&table).is_some_and(|table| table.archiving.filled_by.is_some())
}

async fn first_keys(node: &Node, span: Span) -> Result<Vec<Bytes>, Error> {
    scan(node, span, DELETIONS_MAX, |key, _| Bytes::copy_from_slice(key)).await
}

/// Deletes items that have expired.
async fn delete(node: &Node, replica: &Replica, expiry: &Expiry) -> Result<(), Error> {
    let range = expiry.expired(replica.table, node.certain_ms() / 1000);
    // The first child of a split has inherited the keys of its siblings' items.
    let is_own = |key: &Bytes| replica.ensure_in_range([&expired_item(replica.table, key)]).is_ok();
    let (due, foreign): (Vec<_>, Vec<_>) = first_keys(node, range).await?.into_iter().partition(is_own);
    if !foreign.is_empty() {
        replica
            .propose_control(Control::BackfillExpiry { added: Vec::new(), removed: foreign, progress: None })
            .await?;
    }
    let writes = due.iter().filter_map(|key| deletion(node, replica.table, expiry, key).transpose());
    let catalog = node.catalog();
    let writer =
        catalog.tables.get(&replica.table).and_then(|table| table.writer(|| Writer::named(Writer::EXPIRY)));
    let queued =
        writes.map(|write| replica.write(Write { writer: writer.clone(), ..write? }, Instant::now()));
    let queued = queued.collect::<Result<Vec<_>, _>>()?;
    for response in queued {
        match response.await {
            Ok(Ok(_) | Err(Error::ConditionFailed { .. })) => {}
            Ok(Err(error)) => return Err(error),
            Err(_) => return Err(Error::Unavailable("the replica dropped the deletion".to_owned())),
        }
    }
    Ok(())
}

/// The write that deletes an item, if it still has the time that it is due for.
fn deletion(node: &Node, table: TableId, expiry: &Expiry, due: &[u8]) -> Result<Option<Write>, Error> {
    let key = expired_item(table, due);
    let item = get(&**node.items(), &key);
    let item = item.map_err(|error| Error::internal("an item could not be read", &error))?;
    let write = item.map(|item| expiry.deletion(key, due, &item)).transpose();
    Ok(write.map_err(|error| Error::internal("an item does not decode", &error))?.flatten())
}

/// Removes stale keys from the expiry space. Returns whether there were none.
async fn remove_stale_keys(node: &Node, replica: &Replica, stale: Span) -> Result<bool, Error> {
    let removed = first_keys(node, stale).await?;
    if removed.is_empty() {
        return Ok(true);
    }
    replica
        .propose_control(Control::BackfillExpiry { added: Vec::new(), removed, progress: None })
        .await
        .map(|_| false)
}
