//! Finishes transactions whose coordinator is gone, and forgets old decisions.
//!
//! A lock that is older than [`OLD_MS`] is asked about at the partition that decides. Asking is what decides, if nothing
//! is decided yet: the transaction is aborted then. So it does no harm if the coordinator is only slow: it tries again.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{Bound, ControlFlow},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;

use crate::{
    model::id::{GroupId, TransactionId},
    node::{Error, Node, Replica},
    partition::{Attempt, Decision, Step, TRANSACTION_KEPT_MS, old_decisions},
};

/// Pause between two looks at all partitions.
const TICK: Duration = Duration::from_secs(1);
/// How old a lock must be for its coordinator to be taken for gone, ms. Transactions take milliseconds.
const OLD_MS: u64 = 3000;
/// Locks of a partition that are looked at together.
const LOCKS_MAX: usize = 1000;
/// How many looks pass between two searches for old decisions.
const FORGET: u64 = 60;
/// Decisions that are forgotten together.
const DECISIONS_MAX: usize = 500;

/// Looks for old locks and decisions until the node stops.
pub(super) async fn run(node: Node) {
    for tick in 1_u64.. {
        tokio::time::sleep(TICK).await;
        let serving = node.replicas_that(Replica::serves);
        let locked = serving.iter().filter(|replica| replica.published.borrow().locks > 0);
        let mut looks = join_all(locked.map(|replica| finish_old(&node, replica))).await;
        if tick.is_multiple_of(FORGET) {
            looks.extend(join_all(serving.iter().map(|replica| forget(&node, replica))).await);
        }
        for error in looks.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "transactions could not be finished or forgotten; will try again");
        }
    }
}

/// Finishes the transactions that have old locks in a partition.
async fn finish_old(node: &Node, replica: &Arc<Replica>) -> Result<(), Error> {
    let now_ms = node.now_ms();
    let mut left: BTreeMap<TransactionId, (Attempt, u64, Vec<Bytes>)> = BTreeMap::new();
    for (key, lock) in node.locks(replica, LOCKS_MAX).await? {
        if lock.since_ms.saturating_add(OLD_MS) <= now_ms {
            let id = lock.attempt.id;
            left.entry(id).or_insert_with(|| (lock.attempt, lock.since_ms, Vec::new())).2.push(key);
        }
    }
    let finished = left.into_values().map(|(attempt, since_ms, keys)| async move {
        let changes = node.outcome(&attempt, since_ms).await?;
        tracing::info!(transaction = %attempt.id, is_committed = changes.is_some(), "finishing a transaction");
        node.finish(attempt.id, keys, changes).await
    });
    join_all(finished).await.into_iter().collect()
}

/// Forgets decisions that are old enough, unless a partition may still have to ask about them.
async fn forget(node: &Node, replica: &Arc<Replica>) -> Result<(), Error> {
    let now_ms = node.certain_ms();
    let span = old_decisions(replica.table, replica.range.first, now_ms);
    let items = node.items().clone();
    let read = node.environment().blocking(move || {
        let mut found = Vec::new();
        let to = span.1.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(&to[..]));
        let read = items.range(Bound::Included(&span.0), to, false, &mut |key, stored| {
            found.push((Bytes::copy_from_slice(key), Decision::read(stored)));
            if found.len() < DECISIONS_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        read.map(|()| found)
    });
    let read = read.await.map_err(|error| Error::internal("a read was cut short", &error))?;
    let found = read.map_err(|error| Error::internal("decisions could not be read", &error))?;
    if found.is_empty() {
        return Ok(());
    }
    node.catch_up().await?; // a table that is missing below must be a deleted one
    let (mut keys, mut asked) = (Vec::with_capacity(found.len()), BTreeSet::<GroupId>::new());
    for (key, decision) in found {
        let decision = decision.map_err(|error| Error::internal("a decision does not decode", &error))?;
        for other in decision.others() {
            // Where a table is deleted, nobody asks any more.
            let Ok(group) = node.partition_of(other) else { continue };
            if asked.insert(group) {
                let oldest_ms = node.oldest_lock(other).await?;
                if oldest_ms.is_some_and(|oldest_ms| oldest_ms.saturating_add(TRANSACTION_KEPT_MS) <= now_ms)
                {
                    return Ok(());
                }
            }
        }
        keys.push(key);
    }
    replica.step(Step::Forget(keys)).await.map(drop)
}
