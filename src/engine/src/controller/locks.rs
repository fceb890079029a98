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
use futures::{StreamExt, future::join_all};
use watertable_core::{
    model::id::{GroupId, TransactionId},
    partition::{Attempt, Decision, Span, Step, TRANSACTION_KEPT_MS, old_decisions},
};

use crate::node::{Error, Node, Replica};

/// Pause between two looks at all partitions.
const TICK: Duration = Duration::from_secs(1);
/// How old a lock must be for its coordinator to be taken for gone, ms. Transactions take milliseconds.
const OLD_MS: u64 = 3000;
/// Locks of a partition that are looked at together.
const LOCKS_MAX: usize = 1000;
/// Pause between two looks for partitions whose decisions have become old.
const FORGET_TICK: Duration = Duration::from_secs(5);
/// Decisions that are forgotten in one entry.
const DECISIONS_MAX: usize = 500;
/// Partitions that forget at once.
const FORGETTING_MAX: usize = 16;

/// Looks for old locks and decisions until the node stops.
pub(super) async fn run(node: Node) {
    futures::future::join(finish_all(&node), forget_all(&node)).await;
}

async fn finish_all(node: &Node) {
    loop {
        tokio::time::sleep(TICK).await;
        let serving = node.replicas_that(Replica::serves);
        let locked = serving.iter().filter(|replica| replica.published.borrow().locks > 0);
        let looks = join_all(locked.map(|replica| finish_old(node, replica))).await;
        for error in looks.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "transactions could not be finished; will try again");
        }
    }
}

async fn forget_all(node: &Node) {
    // The old decisions of each partition that are all forgotten. They become old a whole generation at a time.
    let mut forgotten = BTreeMap::<GroupId, Span>::new();
    loop {
        tokio::time::sleep(FORGET_TICK).await;
        let (now_ms, mut before) = (node.certain_ms(), std::mem::take(&mut forgotten));
        let mut looks = Vec::new();
        for replica in node.replicas_that(Replica::serves) {
            let (group, old) =
                (replica.group.id(), old_decisions(replica.table, replica.range.first, now_ms));
            if before.remove(&group).as_ref() == Some(&old) {
                forgotten.insert(group, old);
            } else {
                looks.push(async move { (group, forget(node, &replica, old.clone(), now_ms).await, old) });
            }
        }
        let mut looks = futures::stream::iter(looks).buffer_unordered(FORGETTING_MAX);
        while let Some((group, result, old)) = looks.next().await {
            match result {
                Ok(true) => drop(forgotten.insert(group, old)),
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "transactions could not be forgotten; will try again"),
            }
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

/// Forgets the decisions in `old`, unless a partition may still have to ask about them. Returns whether none is left.
async fn forget(node: &Node, replica: &Arc<Replica>, mut old: Span, now_ms: u64) -> Result<bool, Error> {
    let (mut count, mut asked) = (0, BTreeSet::<GroupId>::new());
    loop {
        let found = decisions(node, old.clone()).await?;
        let Some((last, _)) = found.last() else { break };
        // The next key after it: reading from the start would pass over everything that was deleted.
        old.0 = [&last[..], &[0]].concat().into();
        if count == 0 {
            node.catch_up().await?; // a table that is missing below must be a deleted one
        }
        let others: Vec<&Bytes> = found.iter().flat_map(|(_, decision)| decision.others()).collect();
        for other in others {
            // Where a table is deleted, nobody asks any more.
            let Ok(group) = node.partition_of(other) else { continue };
            if asked.insert(group) {
                let oldest_ms = node.oldest_lock(other).await?;
                if oldest_ms.is_some_and(|oldest_ms| oldest_ms.saturating_add(TRANSACTION_KEPT_MS) <= now_ms)
                {
                    return Ok(false);
                }
            }
        }
        count += found.len();
        replica.step(Step::Forget(found.into_iter().map(|(key, _)| key).collect())).await?;
    }
    if count > 0 {
        tracing::debug!(group = replica.group.id().0, count, "forgot old decisions");
    }
    Ok(true)
}

/// The first decisions in a range, with their stored keys.
async fn decisions(node: &Node, span: Span) -> Result<Vec<(Bytes, Decision)>, Error> {
    let items = node.items().clone();
    let read = node.environment().blocking(move || {
        let mut found = Vec::new();
        let to = span.1.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(&to[..]));
        let read = items.range(Bound::Included(&span.0), to, false, &mut |key, stored| {
            found.push(Decision::read(stored).map(|decision| (Bytes::copy_from_slice(key), decision)));
            if found.len() < DECISIONS_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        read.map(|()| found)
    });
    let read = read.await.map_err(|error| Error::internal("a read was cut short", &error))?;
    let found = read.map_err(|error| Error::internal("decisions could not be read", &error))?;
    let found: Result<_, _> = found.into_iter().collect();
    found.map_err(|error| Error::internal("a decision does not decode", &error))
}
