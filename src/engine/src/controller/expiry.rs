//! Deletes expired items of the partitions led here, within seconds of their time.
//!
//! A deletion is a write like any other, on the condition that the item still has the value that was read: an item that
//! is renewed meanwhile stays. Expiry uses the latest time that has certainly passed (`runtime::time`), so no item
//! is deleted early. A partition deletes [`DELETIONS_MAX`] items at a time, so clients' writes get their turns in a wave of
//! expiries. One that is behind goes on without a pause, but only [`BEHIND_AT_ONCE`] of them at the same time.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::Instant;
use watertable_core::{
    model::{
        Writer,
        id::{GroupId, TableId},
    },
    partition::{Control, Expiry, Span, Write, expired_item, expiry_secs, get, stale_expiry_keys},
};

use super::scan::scan;
use crate::node::{Error, Node, Replica};

/// The interval at which all partitions are checked.
const TICK: Duration = Duration::from_secs(1);
/// How many ticks pass between two searches for stale keys: those that an earlier TTL setting has left.
const CLEANUP_TICKS: u64 = 60;
/// How many expired items of a partition are deleted in one round: about as many as clients may write at a time.
const DELETIONS_MAX: usize = 1000;
/// A round ends earlier once its items have so many bytes: they are logged, and clients wait behind them.
const ROUND_BYTES: usize = 1024 * 1024;
/// How many partitions may have further rounds at the same time.
const BEHIND_AT_ONCE: usize = 4;

/// A partition that has more expired items than one round has deleted.
struct Backlog {
    replica: Arc<Replica>,
    expiry: Expiry,
    /// The key of the expiry space at which the next round begins. Starting before it would step over all deleted keys.
    next: Bytes,
    /// Whether the last round has failed.
    is_stuck: bool,
}

/// What a check of a partition has found.
#[derive(Default)]
struct Checked {
    /// The partition, if it has just been found to have no stale keys.
    clean: Option<GroupId>,
    backlog: Option<Backlog>,
}

/// Looks for expired items until the node stops.
pub(super) async fn run(node: Node) {
    let mut clean = BTreeSet::new(); // partitions that had no stale keys when they were last searched
    let mut left: Vec<Backlog> = Vec::new();
    let mut next_tick = Instant::now() + TICK;
    for tick in 0..u64::MAX {
        tokio::time::sleep_until(next_tick).await;
        if tick.is_multiple_of(CLEANUP_TICKS) {
            clean.clear();
            left.clear(); // items that were written since may have expired before these
        }
        let serving = node.replicas_where(Replica::serves_items).into_iter();
        let candidates = serving.filter(|replica| replica.state.borrow().indexing.indexes.revision > 0);
        let checks = candidates.map(|replica| check(&node, replica, &clean, &left)).collect::<Vec<_>>();
        let checked = join_all(checks).await;
        clean.extend(checked.iter().filter_map(|checked| checked.clean));
        next_tick = Instant::now() + TICK;
        let backlogs = checked.into_iter().filter_map(|checked| checked.backlog).collect();
        left = work_off(&node, backlogs, next_tick).await;
        let oldest_secs = left.iter().map(|backlog| expiry_secs(&backlog.next)).min();
        let waited_secs = oldest_secs.map_or(0, |secs| (node.certain_ms() / 1000).saturating_sub(secs));
        node.metrics().set_expiry_backlog(waited_secs);
    }
}

/// Gives the partitions further rounds, round-robin, until a deadline. Returns what is left.
async fn work_off(node: &Node, mut waiting: VecDeque<Backlog>, deadline: Instant) -> Vec<Backlog> {
    let mut rounds = FuturesUnordered::new();
    let mut left = Vec::new();
    loop {
        while rounds.len() < BEHIND_AT_ONCE
            && let Some(backlog) = waiting.pop_front()
        {
            let has_changed =
                backlog.replica.state.borrow().indexing.indexes.expiry.as_ref() != Some(&backlog.expiry);
            match backlog {
                _ if has_changed => {}
                _ if backlog.is_stuck || Instant::now() >= deadline => left.push(backlog),
                Backlog { replica, expiry, next, .. } => {
                    rounds.push(round(node, replica, expiry, Some(next)))
                }
            }
        }
        let Some(backlog) = rounds.next().await else { return left };
        waiting.extend(backlog);
    }
}

/// Deletes the first expired items of a partition, or those from a key of the expiry space on.
async fn round(node: &Node, replica: Arc<Replica>, expiry: Expiry, from: Option<Bytes>) -> Option<Backlog> {
    let (first, end) = expiry.expired(replica.table, node.certain_ms() / 1000);
    let group = replica.group.id();
    let report = |error: &Error| tracing::debug!(%error, %group, "could not delete expired items; retrying");
    let keys = first_keys(node, (from.unwrap_or(first), end)).await.inspect_err(report).ok()?;
    let deleted = delete(node, &replica, &expiry, &keys).await.inspect_err(report);
    let is_stuck = deleted.is_err();
    let next = match deleted {
        Ok(first_left) => first_left.or_else(|| keys.get(DELETIONS_MAX - 1).cloned()),
        Err(_) => keys.first().cloned(),
    };
    Some(Backlog { next: next?, replica, expiry, is_stuck })
}

/// Deletes expired items of a partition. `clean`: the partitions without stale keys. `left`: what the last tick has left.
async fn check(node: &Node, replica: Arc<Replica>, clean: &BTreeSet<GroupId>, left: &[Backlog]) -> Checked {
    let (expiry, backfill) = {
        let indexing = &replica.state.borrow().indexing;
        (indexing.indexes.expiry.clone(), indexing.expiry_backfill.clone())
    };
    if expiry.is_none() && backfill.generation == 0 {
        return Checked::default(); // items have never expired here
    }
    let generation = expiry.as_ref().map_or(u64::MAX, |expiry| expiry.generation);
    let mut backlog = None;
    let result = match expiry {
        Some(_) if backfill.generation != generation || !backfill.is_complete => {
            replica.backfill_expiry().await
        }
        // A restore may still log earlier changes of the items, which readers must get before the deletions.
        Some(_) if is_being_filled(node, replica.table) => Ok(()),
        Some(expiry) => {
            let is_own =
                |earlier: &&Backlog| Arc::ptr_eq(&earlier.replica, &replica) && earlier.expiry == expiry;
            let from = left.iter().find(is_own).map(|earlier| earlier.next.clone());
            backlog = round(node, replica.clone(), expiry, from).await;
            Ok(())
        }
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
    let is_clean = result.and(cleanup).unwrap_or_else(|error| {
        tracing::debug!(%error, %group, "could not update the times of items; retrying");
        false
    });
    Checked { clean: is_clean.then_some(group), backlog }
}

fn is_being_filled(node: &Node, table: TableId) -> bool {
    node.catalog().tables.get(&table).is_some_and(|table| table.archiving.filled_by.is_some())
}

async fn first_keys(node: &Node, span: Span) -> Result<Vec<Bytes>, Error> {
    scan(node, span, DELETIONS_MAX, |key, _| Bytes::copy_from_slice(key)).await
}

/// Deletes the items that keys of the expiry space stand for, up to [`ROUND_BYTES`]. Returns the first key that is left.
async fn delete(
    node: &Node,
    replica: &Replica,
    expiry: &Expiry,
    keys: &[Bytes],
) -> Result<Option<Bytes>, Error> {
    // The first child of a split has inherited the keys of its siblings' items.
    let is_own = |key: &Bytes| replica.ensure_in_range([&expired_item(replica.table, key)]).is_ok();
    let (due, foreign): (Vec<_>, Vec<_>) = keys.iter().cloned().partition(is_own);
    if !foreign.is_empty() {
        replica
            .propose_control(Control::BackfillExpiry { added: Vec::new(), removed: foreign, progress: None })
            .await?;
    }
    let catalog = node.catalog();
    let writer =
        catalog.tables.get(&replica.table).and_then(|table| table.writer(|| Writer::named(Writer::EXPIRY)));
    let mut due = due.into_iter();
    let mut queued = Vec::new();
    for write in take_round(&mut due, |key| deletion(node, replica.table, expiry, &key))? {
        queued.push(replica.write(Write { writer: writer.clone(), ..write }, Instant::now())?);
    }
    for response in queued {
        match response.await {
            Ok(Ok(_) | Err(Error::ConditionFailed { .. })) => {}
            Ok(Err(error)) => return Err(error),
            Err(_) => return Err(Error::Unavailable("the replica dropped the deletion".to_owned())),
        }
    }
    Ok(due.next())
}

/// Takes keys until their items have [`ROUND_BYTES`], and returns their deletions.
fn take_round<Key, Deletion>(
    due: &mut impl Iterator<Item = Key>,
    deletion_of: impl Fn(Key) -> Result<Option<(Deletion, usize)>, Error>,
) -> Result<Vec<Deletion>, Error> {
    let mut deletions = Vec::new();
    let mut bytes = 0;
    while bytes < ROUND_BYTES
        && let Some(key) = due.next()
    {
        let Some((deletion, item_bytes)) = deletion_of(key)? else { continue };
        deletions.push(deletion);
        bytes += item_bytes;
    }
    Ok(deletions)
}

/// The write that deletes an item, if it still has the time that it is due for, and the item's bytes.
fn deletion(
    node: &Node,
    table: TableId,
    expiry: &Expiry,
    due: &[u8],
) -> Result<Option<(Write, usize)>, Error> {
    let key = expired_item(table, due);
    let item = get(&**node.items(), &key);
    let item = item.map_err(|error| Error::internal("an item could not be read", &error))?;
    let Some(item) = item else { return Ok(None) };
    let write = expiry.deletion(key, due, &item);
    let write = write.map_err(|error| Error::internal("an item does not decode", &error))?;
    Ok(write.map(|write| (write, item.len())))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_of_large_items_ends_early_and_leaves_the_other_keys() {
        let mut due = 0..100;
        let odd_are_gone = |key: u32| Ok(key.is_multiple_of(2).then_some((key, ROUND_BYTES / 3 + 1)));
        assert_eq!(take_round(&mut due, odd_are_gone).unwrap(), [0, 2, 4]);
        assert_eq!(due.next(), Some(5));
    }
}
