//! The requests that transactions send: steps go to the leader of a partition, and items of several partitions are
//! read as of one moment. `operations::transactions` coordinates them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    ops::{Bound, ControlFlow},
    sync::atomic::Ordering,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;
use watertable_core::{
    model::id::{GroupId, TransactionId},
    partition::{
        Commit, Control, DECISION_RETENTION_MS, Decision, Lock, Space, Span, StepResult, TransactionAttempt,
        TransactionStep, lock_of, range_of, read_lock, stored_item, table_and_hash,
    },
};

use super::{
    attempts::Attempts,
    partition::{PartitionRequest, ReadFrom},
    request::{CheckUnchanged, FenceTransactions, GetAtomically, GetOldestLock},
};
use crate::node::{Error, Node, replica::handle::Replica};

/// Items count as changed if more than this many pages of the log would have to be read to tell.
const PAGES_MAX: usize = 4;
/// How long [`FenceTransactions`] holds, ms. It must outlast the deletion that follows it, and end if none does.
const FENCE_MS: u64 = 15_000;

/// The tokens of transactions that this node has committed recently, with the digests of their requests. The
/// deciding partition knows its own tokens, but a different request with the same token may be decided elsewhere.
#[derive(Default)]
pub(crate) struct RecentTokens(Mutex<[HashMap<TransactionId, (u128, Instant)>; 2]>);

/// The size of each of the two generations of [`RecentTokens`].
const TOKENS_MAX: usize = 50_000;

impl Node {
    /// Whether this node has committed another request with the same token recently.
    pub(crate) fn is_token_used(&self, token: TransactionId, digest: u128) -> bool {
        let tokens = self.shared.tokens.0.lock();
        let known = tokens.iter().find_map(|tokens| tokens.get(&token));
        let is_recent = |since: &Instant| since.elapsed() < Duration::from_millis(DECISION_RETENTION_MS);
        known.is_some_and(|(known, since)| *known != digest && is_recent(since))
    }

    /// Remembers the token of a transaction that was committed.
    pub(crate) fn record_token(&self, token: TransactionId, digest: u128) {
        let mut tokens = self.shared.tokens.0.lock();
        if tokens[0].len() >= TOKENS_MAX {
            tokens[1] = std::mem::take(&mut tokens[0]);
        }
        tokens[0].insert(token, (digest, Instant::now()));
    }

    /// Executes a step of a transaction at the leader of the partition that has `key`. Steps can be repeated. Errors:
    /// *unknown* if the step may have been executed.
    pub(crate) async fn execute_step(&self, key: &[u8], step: TransactionStep) -> Result<StepResult, Error> {
        let mut attempts = Attempts::for_write(Instant::now());
        let TransactionStep::Commit { attempt, .. } = &step else {
            return self.send_step(&mut attempts, key, step).await;
        };
        let abort = TransactionStep::Resolve { attempt: attempt.clone(), since_ms: self.now_ms() };
        let result = self.send_step(&mut attempts, key, step).await;
        if !(attempts.may_have_succeeded()
            && matches!(result, Ok(StepResult::Rejected(_)) | Err(Error::Moved | Error::NotFound(_))))
        {
            return result;
        }
        // A refusal is not logged. An earlier copy of the commit may still arrive, and succeed when the locks elsewhere are
        // gone. Or it has succeeded before the partition was split, or the table deleted.
        let outcome = self.send_step(&mut attempts, key, abort).await.map_err(|_| Error::Unknown)?;
        if outcome == StepResult::Aborted { result } else { Ok(outcome) }
    }

    async fn send_step(
        &self,
        attempts: &mut Attempts,
        key: &[u8],
        step: TransactionStep,
    ) -> Result<StepResult, Error> {
        let finishes = matches!(step, TransactionStep::Resolve { .. } | TransactionStep::Finish { .. });
        let find = || if finishes { self.partition_of_locks(key) } else { self.partition_of(key) };
        self.route(attempts, ReadFrom::Leader, find, &step).await
    }

    /// Gets an attempt's outcome from its deciding partition: its commit, if there is one. If nothing is
    /// decided yet, the attempt is aborted. `since_ms`: when it began, ms since 1970.
    pub(crate) async fn resolve_transaction(
        &self,
        attempt: &TransactionAttempt,
        since_ms: u64,
    ) -> Result<Option<Commit>, Error> {
        let request = async {
            // A copy of the catalog that is stale may lack the table. That must not be mistaken for its deletion.
            self.look_up(|_| self.partition_of_locks(&attempt.home)).await?;
            self.execute_step(&attempt.home, TransactionStep::Resolve { attempt: attempt.clone(), since_ms })
                .await
        };
        match request.await {
            Ok(StepResult::Committed { changes, stamp_ms, .. }) => Ok(Some(Commit { changes, stamp_ms })),
            // A deletion has waited for the commits of its table, unless the partition was lost (`operations::deletion`).
            Ok(StepResult::Aborted) | Err(Error::NotFound(_)) => Ok(None),
            Ok(result) => Err(unexpected(&result)),
            Err(error) => Err(error),
        }
    }

    /// Finishes items that an attempt has locked: with the changes that were prepared, if it is committed.
    pub(crate) async fn finish_transaction(
        &self,
        attempt: TransactionId,
        mut keys: Vec<Bytes>,
        commit: Option<Commit>,
    ) -> Result<(), Error> {
        let (changes, committed_ms) = (commit.map(|it| it.changes), commit.and_then(|it| it.stamp_ms));
        while let Some(first) = keys.first().cloned() {
            // The items were in one partition when they were locked, or when the attempt began.
            let group = self.partition_of_locks(&first).ok();
            let count = keys.iter().take_while(|key| self.partition_of_locks(key).ok() == group).count();
            let finish =
                TransactionStep::Finish { attempt, keys: keys[..count].to_vec(), changes, committed_ms };
            match self.execute_step(&first, finish).await {
                Ok(StepResult::Done { changes: finished, .. }) if finished > 0 => {
                    keys.drain(..count.min(finished as usize));
                }
                Err(Error::Moved) if self.partition_of_locks(&first).ok() != group => {}
                Ok(result) => return Err(unexpected(&result)),
                Err(Error::NotFound(_)) => return Ok(()), // the table is deleted, and its locks with it
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads items of one partition as of one moment: encoded items, and an index of the log that they are at least as
    /// new as. `None`: a transaction has locked some of them, or a split has parted them.
    pub(crate) async fn get_atomically(
        &self,
        keys: Vec<Bytes>,
    ) -> Result<Option<(Vec<Option<Bytes>>, u64)>, Error> {
        let first = keys.first().cloned().unwrap_or_default();
        self.send_by_key(&first, GetAtomically(keys)).await.or_else(|error| if_moved(error, None))
    }

    /// Whether items of one partition have not changed since an index of the log, and are not locked.
    pub(crate) async fn are_unchanged(&self, keys: Vec<Bytes>, since: u64) -> Result<bool, Error> {
        let first = keys.first().cloned().unwrap_or_default();
        self.send_by_key(&first, CheckUnchanged { keys, since }).await.or_else(|error| if_moved(error, false))
    }

    /// When the oldest lock in the partition of a key was taken, ms since 1970.
    pub(crate) async fn oldest_lock(&self, key: &[u8]) -> Result<Option<u64>, Error> {
        let mut attempts = Attempts::for_read(Instant::now());
        self.route(&mut attempts, GetOldestLock.read_from(), || self.partition_of_locks(key), &GetOldestLock)
            .await
    }

    /// Whether a partition has locks, as its leader says.
    pub(crate) async fn has_locks(&self, group: GroupId) -> Result<bool, Error> {
        Ok(self.send(group, GetOldestLock).await?.is_some())
    }

    /// Whether no other partition can still have a lock of a transaction that this replica has committed with a stamp.
    pub(crate) async fn are_commits_finished(&self, replica: &Replica) -> Result<bool, Error> {
        self.are_finished(self.read_last_commits(replica).await?).await
    }

    async fn read_last_commits(&self, replica: &Replica) -> Result<Vec<(Bytes, u64)>, Error> {
        let (node, span) = (self.clone(), range_of(Space::Decisions, replica.table, replica.range));
        Ok(self.run_blocking(move || node.last_commits(&span)).await??.into_values().collect())
    }

    /// Whether the partitions of these keys have finished the commits up to these stamps.
    async fn are_finished(&self, commits: Vec<(Bytes, u64)>) -> Result<bool, Error> {
        for (key, stamp_ms) in commits {
            match self.oldest_lock(&key).await {
                // A commit is stamped no earlier than its locks.
                Ok(Some(since_ms)) if since_ms <= stamp_ms => return Ok(false),
                Ok(_) | Err(Error::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// For each other partition that these decisions concern: one of its stored keys, and the stamp of the last commit.
    fn last_commits(&self, (first, end): &Span) -> Result<BTreeMap<GroupId, (Bytes, u64)>, Error> {
        let (mut commits, mut corrupt) = (BTreeMap::new(), None);
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let read = self.shared.items.range(Bound::Included(&first[..]), to, false, &mut |_, stored| {
            match Decision::read(stored) {
                Ok(Decision::Committed { others, stamp_ms: Some(stamp_ms), .. }) => {
                    for key in others {
                        let Ok(group) = self.partition_of_locks(&key) else { continue }; // its locks are gone with it
                        let (_, last_ms) = commits.entry(group).or_insert((key, stamp_ms));
                        *last_ms = stamp_ms.max(*last_ms);
                    }
                }
                Ok(_) => {}
                Err(error) => corrupt = Some(error),
            }
            ControlFlow::Continue(())
        });
        read.map_err(Error::unreadable_items)?;
        corrupt.map_or(Ok(commits), |error| Err(Error::internal("could not decode a decision", &error)))
    }

    /// The locks in this replica, at most `max`, with the stored keys of their items.
    pub(crate) async fn locks(&self, replica: &Replica, max: usize) -> Result<Vec<(Bytes, Lock)>, Error> {
        if replica.state.borrow().locks == 0 {
            return Ok(Vec::new());
        }
        let (items, (first, end)) =
            (self.shared.items.clone(), range_of(Space::Locks, replica.table, replica.range));
        let read = move || {
            let (mut locks, mut corrupt) = (Vec::new(), None);
            let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let read = items.range(Bound::Included(&first[..]), to, false, &mut |key, stored| {
                match read_lock(key, stored) {
                    Ok(lock) => locks.push(lock),
                    Err(error) => corrupt = Some(error),
                }
                if locks.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            read.map_err(Error::unreadable_items)?;
            corrupt.map_or(Ok(locks), |error| Err(Error::internal("could not decode a lock", &error)))
        };
        self.run_blocking(read).await?
    }
}

fn if_moved<T>(error: Error, value: T) -> Result<T, Error> {
    if error == Error::Moved { Ok(value) } else { Err(error) }
}

fn unexpected(result: &StepResult) -> Error {
    // Only the variant: its fields may hold items, which must stay out of the log.
    let variant = std::mem::discriminant(result);
    Error::internal("a transaction step had an unexpected result", &format_args!("{variant:?}"))
}

impl PartitionRequest for TransactionStep {
    const IS_READ: bool = false;

    async fn handle(self, node: &Node, replica: &Replica) -> Result<StepResult, Error> {
        node.ensure_leader(replica)?;
        replica.ensure_in_range(self.keys())?;
        node.prefetch(replica.table, || self.writes().iter().map(|write| write.key.clone()).collect()).await;
        replica.execute_step(self).await
    }
}

impl PartitionRequest for GetAtomically {
    async fn handle(self, node: &Node, replica: &Replica) -> Result<Self::Response, Error> {
        let Self(keys) = self;
        node.prefetch(replica.table, || keys.clone()).await;
        node.ensure_readable(replica, true).await?;
        let index = replica.applied_index();
        let read = async {
            let view = node.shared.items.view().map_err(Error::unreadable_items)?;
            let mut items = Vec::with_capacity(keys.len());
            for key in &keys {
                if lock_of(&*view, key).map_err(Error::unreadable_items)?.is_some() {
                    return Ok(None);
                }
                items
                    .push(view.get(key).map_err(Error::unreadable_items)?.map(|stored| stored_item(&stored)));
            }
            Ok(Some((items, index)))
        };
        replica.read_items(&keys, read).await
    }
}

impl PartitionRequest for CheckUnchanged {
    async fn handle(self, node: &Node, replica: &Replica) -> Result<bool, Error> {
        node.ensure_readable(replica, true).await?;
        replica.read_items(&self.keys, self.check(node, replica)).await
    }
}

impl CheckUnchanged {
    async fn check(&self, node: &Node, replica: &Replica) -> Result<bool, Error> {
        let Self { keys, since } = self;
        for key in keys {
            if lock_of(&*node.shared.items, key).map_err(Error::unreadable_items)?.is_some() {
                return Ok(false);
            }
        }
        // A transaction that has just ended had its locks a moment ago, and its changes are in the log. So the end of the
        // log is looked up after the locks. Entries that are not committed yet do no harm.
        let state = node.shared.log.state(replica.group.id());
        let last = state.and_then(|state| state.last).map_or(0, |last| last.index);
        let keys: BTreeSet<&Bytes> = keys.iter().collect();
        let mut from = since + 1;
        for _ in 0..PAGES_MAX {
            if from > last {
                return Ok(true);
            }
            let Ok(entries) = node.logged_changes(replica.group.id(), from, last + 1).await else {
                return Ok(false); // the log is trimmed already
            };
            let Some((last_read, _)) = entries.last() else { return Ok(false) };
            from = last_read + 1;
            if entries.iter().flat_map(|(_, changes)| changes).any(|change| keys.contains(&change.key)) {
                return Ok(false);
            }
        }
        Ok(false)
    }
}

impl PartitionRequest for GetOldestLock {
    async fn handle(self, node: &Node, replica: &Replica) -> Result<Option<u64>, Error> {
        node.ensure_readable(replica, true).await?;
        Ok(replica
            .read_items(&[], node.locks(replica, usize::MAX))
            .await?
            .iter()
            .map(|(_, lock)| lock.since_ms)
            .min())
    }
}

impl PartitionRequest for FenceTransactions {
    const IS_READ: bool = false;

    async fn handle(self, node: &Node, replica: &Replica) -> Result<bool, Error> {
        node.ensure_leader(replica)?;
        replica.fenced_until_ms.store(node.now_ms() + FENCE_MS, Ordering::Release);
        // Commits that were evaluated before the fence are applied before this entry.
        replica.propose_control(Control::Stamp { at_least_ms: 0 }).await?;
        let mut commits = node.read_last_commits(replica).await?;
        commits.retain(|(key, _)| table_and_hash(key).is_some_and(|(table, _)| table != replica.table));
        // A partition that does not answer may have locks.
        Ok(node.are_finished(commits).await == Ok(true))
    }
}
