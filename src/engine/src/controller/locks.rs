//! Finishes transactions whose coordinator is gone, and forgets old decisions.
//!
//! For a lock older than [`LOCK_TIMEOUT_MS`], the transaction's home partition is asked for the outcome. If there is no
//! decision yet, that request aborts the transaction. This is harmless if the coordinator is only slow: it retries.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, future::join_all};
use watertable_core::{
    model::{
        Corrupt,
        id::{GroupId, TransactionId},
    },
    partition::{
        DECISION_RETENTION_MS, Decision, Space, TransactionAttempt, TransactionStep, is_old_decision,
        range_of,
    },
};

use super::scan::scan;
use crate::node::{Error, Node, Replica};

/// The interval at which all partitions are checked for old locks.
const TICK: Duration = Duration::from_secs(1);
/// How old a lock must be for its coordinator to be presumed dead, ms. Transactions take milliseconds.
const LOCK_TIMEOUT_MS: u64 = 3000;
/// Locks of a partition that are read per tick.
const LOCKS_MAX: usize = 1000;
/// The interval at which all partitions are checked for old decisions.
const FORGET_TICK: Duration = Duration::from_secs(5);
/// Decisions that are forgotten in one entry.
const DECISIONS_MAX: usize = 500;
/// Partitions that forget decisions concurrently.
const FORGETTING_MAX: usize = 16;

/// Looks for old locks and decisions until the node stops.
pub(super) async fn run(node: Node) {
    futures::future::join(finish_all(&node), forget_all(&node)).await;
}

/// For how long each attempt has been seen with locks, ms. Their stamps may be far ahead of this node's clock.
type SeenFor = BTreeMap<TransactionId, u64>;

async fn finish_all(node: &Node) {
    let mut seen = SeenFor::new();
    loop {
        tokio::time::sleep(TICK).await;
        let serving = node.replicas_where(Replica::serves_items);
        let locked = serving.iter().filter(|replica| replica.state.borrow().locks > 0);
        seen = join_all(locked.map(|replica| finish_old(node, replica, &seen)))
            .await
            .into_iter()
            .flatten()
            .collect();
    }
}

async fn forget_all(node: &Node) {
    // The generation in which each partition has forgotten all old decisions. They become old a whole generation at a time.
    let mut forgotten = BTreeMap::<GroupId, u64>::new();
    loop {
        tokio::time::sleep(FORGET_TICK).await;
        let (now_ms, mut before) = (node.certain_ms(), std::mem::take(&mut forgotten));
        let (generation, mut checks) = (now_ms / DECISION_RETENTION_MS, Vec::new());
        for replica in node.replicas_where(Replica::serves_items) {
            let group = replica.group.id();
            if before.remove(&group) == Some(generation) {
                forgotten.insert(group, generation);
            } else {
                checks.push(async move { (group, forget(node, &replica, now_ms).await) });
            }
        }
        let mut checks = futures::stream::iter(checks).buffer_unordered(FORGETTING_MAX);
        while let Some((group, result)) = checks.next().await {
            match result {
                Ok(true) => drop(forgotten.insert(group, generation)),
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "could not forget old decisions; retrying"),
            }
        }
    }
}

/// The timed-out locks of one attempt in one partition.
struct OldLocks {
    attempt: TransactionAttempt,
    since_ms: u64,
    keys: Vec<Bytes>,
}

/// Finishes the transactions that have old locks in a partition.
async fn finish_old(node: &Node, replica: &Arc<Replica>, before: &SeenFor) -> SeenFor {
    let log = |error: &Error| tracing::debug!(%error, "could not finish transactions; retrying");
    let now_ms = node.now_ms();
    let mut seen = SeenFor::new();
    let mut by_attempt: BTreeMap<TransactionId, OldLocks> = BTreeMap::new();
    for (key, lock) in node.locks(replica, LOCKS_MAX).await.inspect_err(log).unwrap_or_default() {
        let seen_ms = before.get(&lock.attempt.id).map_or(0, |ms| ms + TICK.as_millis() as u64);
        seen.insert(lock.attempt.id, seen_ms);
        if seen_ms.max(now_ms.saturating_sub(lock.since_ms)) >= LOCK_TIMEOUT_MS {
            let locks = OldLocks { attempt: lock.attempt, since_ms: lock.since_ms, keys: Vec::new() };
            by_attempt.entry(locks.attempt.id).or_insert(locks).keys.push(key);
        }
    }
    let finished = by_attempt.into_values().map(|OldLocks { attempt, since_ms, keys }| async move {
        let commit = node.resolve_transaction(&attempt, since_ms).await?;
        tracing::info!(transaction = %attempt.id, is_committed = commit.is_some(), "finishing a transaction");
        node.finish_transaction(attempt.id, keys, commit).await
    });
    join_all(finished).await.iter().filter_map(|result| result.as_ref().err()).for_each(log);
    seen
}

/// Forgets old decisions, unless a partition may still have to ask about them. Returns whether none is left.
async fn forget(node: &Node, replica: &Arc<Replica>, now_ms: u64) -> Result<bool, Error> {
    let (mut from, to) = range_of(Space::Decisions, replica.table, replica.range);
    let (mut count, mut checked) = (0, BTreeSet::<GroupId>::new());
    loop {
        let decode = |key: &[u8], stored: &[u8]| Ok((Bytes::copy_from_slice(key), Decision::read(stored)?));
        let rows = scan(node, (from, to.clone()), DECISIONS_MAX, decode).await?;
        let decisions: Result<Vec<_>, Corrupt> = rows.into_iter().collect();
        let mut decisions =
            decisions.map_err(|error| Error::internal("a decision does not decode", &error))?;
        let Some((last, _)) = decisions.last() else { break };
        // The next key after it: reading from the start would have to skip everything that was deleted.
        from = [&last[..], &[0]].concat().into();
        decisions.retain(|(key, _)| is_old_decision(key, now_ms));
        if decisions.is_empty() {
            continue;
        }
        if count == 0 {
            node.catch_up().await?; // a table that is missing below must be a deleted one
        }
        let others: Vec<&Bytes> = decisions.iter().flat_map(|(_, decision)| decision.others()).collect();
        for other in others {
            // A table that is gone has no locks that could need the decision.
            let Ok(group) = node.partition_of_locks(other) else { continue };
            if checked.insert(group) {
                let oldest_ms = node.oldest_lock(other).await?;
                if oldest_ms
                    .is_some_and(|oldest_ms| oldest_ms.saturating_add(DECISION_RETENTION_MS) <= now_ms)
                {
                    return Ok(false);
                }
            }
        }
        count += decisions.len();
        replica
            .execute_step(TransactionStep::Forget(decisions.into_iter().map(|(key, _)| key).collect()))
            .await?;
    }
    if count > 0 {
        tracing::debug!(group = replica.group.id().0, count, "forgot old decisions");
    }
    Ok(true)
}
