//! Transactions, as far as nodes take part: steps go to the leader of a partition, and items of several partitions are
//! read as of one moment. `operations::transactions` coordinates them.

use std::{
    collections::{BTreeSet, HashMap},
    ops::ControlFlow,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use tokio::time::Instant;
use watertable_core::{
    model::id::TransactionId,
    partition::{
        Attempt, Lock, Space, Step, Stepped, TRANSACTION_KEPT_MS, lock_of, range_of, read_lock, stored_item,
    },
};

use super::{
    Whom,
    attempts::Attempts,
    request::{Done, Operation},
};
use crate::node::{Error, Node, replica::handle::Replica};

/// Reading items together fails if more entries than about this many pages of the log have followed meanwhile.
const PAGES_MAX: usize = 4;

/// The tokens of transactions that this node has committed lately, with what identifies their requests. The partition that
/// decides knows its own tokens. But a wrong request with the same token may be decided elsewhere.
#[derive(Default)]
pub(crate) struct Tokens(Mutex<[HashMap<TransactionId, (u128, Instant)>; 2]>);

/// How many tokens are remembered at least, and half of how many at most.
const TOKENS_MAX: usize = 50_000;

impl Node {
    /// Whether this node has committed another request with the same token lately.
    pub fn is_token_used(&self, token: TransactionId, digest: u128) -> bool {
        let tokens = self.shared.tokens.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = tokens.iter().find_map(|tokens| tokens.get(&token));
        let is_recent = |since: &Instant| since.elapsed() < Duration::from_millis(TRANSACTION_KEPT_MS);
        known.is_some_and(|(known, since)| *known != digest && is_recent(since))
    }

    /// Remembers the token of a transaction that was committed.
    pub fn use_token(&self, token: TransactionId, digest: u128) {
        let mut tokens = self.shared.tokens.0.lock().unwrap_or_else(PoisonError::into_inner);
        if tokens[0].len() >= TOKENS_MAX {
            tokens[1] = std::mem::take(&mut tokens[0]);
        }
        tokens[0].insert(token, (digest, Instant::now()));
    }

    /// Takes a step of a transaction at the leader of the partition that has `key`. Steps can be repeated. Errors:
    /// *unknown* if the step may have been taken.
    pub(crate) async fn step(&self, key: &[u8], step: Step) -> Result<Stepped, Error> {
        let mut attempts = Attempts::of_write(Instant::now());
        let Step::Commit { attempt, .. } = &step else {
            return self.send_step(&mut attempts, key, step).await;
        };
        let abort = Step::Outcome { attempt: attempt.clone(), since_ms: self.now_ms() };
        let stepped = self.send_step(&mut attempts, key, step).await?;
        if !(attempts.may_be_done() && matches!(stepped, Stepped::Refused(_))) {
            return Ok(stepped);
        }
        // A refusal is in no log. An earlier copy of the commit may still arrive, and succeed when the locks elsewhere are gone.
        let outcome = self.send_step(&mut attempts, key, abort).await?;
        Ok(if outcome == Stepped::Aborted { stepped } else { outcome })
    }

    async fn send_step(&self, attempts: &mut Attempts, key: &[u8], step: Step) -> Result<Stepped, Error> {
        match self
            .operate_as(attempts, Whom::Leader, || self.partition_of(key), Operation::Step(step))
            .await?
        {
            Done::Step(stepped) => Ok(stepped),
            _ => Err(Error::Internal),
        }
    }

    /// Asks the home of an attempt how it ended: the number of changes if it is committed. If nothing is decided yet, the
    /// attempt is aborted. `since_ms`: when it began, ms since 1970.
    pub(crate) async fn outcome(&self, attempt: &Attempt, since_ms: u64) -> Result<Option<u32>, Error> {
        let asked = async {
            // A copy of the catalog that is behind may lack the table. That must not be taken for its deletion.
            self.look_up(|_| self.partition_of(&attempt.home)).await?;
            self.step(&attempt.home, Step::Outcome { attempt: attempt.clone(), since_ms }).await
        };
        match asked.await {
            Ok(Stepped::Committed { changes, .. }) => Ok(Some(changes)),
            // Or the table that decides is deleted: then nobody sees the part of the transaction that was there.
            Ok(Stepped::Aborted) | Err(Error::NotFound(_)) => Ok(None),
            Ok(_) => Err(Error::Internal),
            Err(error) => Err(error),
        }
    }

    /// Finishes items of one partition that an attempt has locked: with the changes that were prepared, or without.
    /// `changes`: the number of changes in all partitions, if the transaction is committed.
    pub(crate) async fn finish(
        &self,
        attempt: TransactionId,
        mut keys: Vec<Bytes>,
        changes: Option<u32>,
    ) -> Result<(), Error> {
        while let Some(first) = keys.first().cloned() {
            match self.step(&first, Step::Finish { attempt, keys: keys.clone(), changes }).await {
                Ok(Stepped::Done { changes: finished, .. }) if finished > 0 => {
                    keys.drain(..keys.len().min(finished as usize));
                }
                Ok(_) => return Err(Error::Internal),
                Err(Error::NotFound(_)) => return Ok(()), // the table is deleted, and its locks with it
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Reads items of one partition as of one moment: encoded items, and an index of the log that they are at least as
    /// new as. `None`: a transaction has locked some of them.
    pub async fn together(&self, keys: Vec<Bytes>) -> Result<Option<(Vec<Option<Bytes>>, u64)>, Error> {
        let first = keys.first().cloned().ok_or(Error::Internal)?;
        match self.operate(Whom::Leader, || self.partition_of(&first), Operation::Together(keys)).await? {
            Done::Together(read) => Ok(read),
            _ => Err(Error::Internal),
        }
    }

    /// Whether items of one partition have not changed since an index of the log, and are not locked.
    pub async fn unchanged(&self, keys: Vec<Bytes>, since: u64) -> Result<bool, Error> {
        let first = keys.first().cloned().ok_or(Error::Internal)?;
        let operation = Operation::Unchanged { keys, since };
        match self.operate(Whom::Leader, || self.partition_of(&first), operation).await? {
            Done::Unchanged(is_so) => Ok(is_so),
            _ => Err(Error::Internal),
        }
    }

    /// When the oldest lock in the partition of a key was made, ms since 1970.
    pub(crate) async fn oldest_lock(&self, key: &[u8]) -> Result<Option<u64>, Error> {
        match self.operate(Whom::Leader, || self.partition_of(key), Operation::OldestLock).await? {
            Done::OldestLock(since_ms) => Ok(since_ms),
            _ => Err(Error::Internal),
        }
    }

    pub(crate) async fn step_here(&self, replica: &Replica, step: Step) -> Result<Stepped, Error> {
        if replica.serves() { replica.step(step).await } else { Err(Error::no_leader()) }
    }

    pub(crate) async fn together_here(
        &self,
        replica: &Replica,
        keys: &[Bytes],
    ) -> Result<Option<(Vec<Option<Bytes>>, u64)>, Error> {
        self.confirm(replica, true).await?;
        let index = replica.applied_index();
        let unread = |error: &dyn std::fmt::Display| Error::internal("items could not be read", error);
        let view = self.shared.items.view().map_err(|error| unread(&error))?;
        let mut items = Vec::with_capacity(keys.len());
        for key in keys {
            if lock_of(&*view, key).map_err(|error| unread(&error))?.is_some() {
                return Ok(None);
            }
            items.push(view.get(key).map_err(|error| unread(&error))?.map(|stored| stored_item(&stored)));
        }
        Ok(Some((items, index)))
    }

    pub(crate) async fn unchanged_here(
        &self,
        replica: &Replica,
        keys: &[Bytes],
        since: u64,
    ) -> Result<bool, Error> {
        self.confirm(replica, true).await?;
        for key in keys {
            let lock = lock_of(&*self.shared.items, key);
            if lock.map_err(|error| Error::internal("an item could not be read", &error))?.is_some() {
                return Ok(false);
            }
        }
        // A transaction that has just ended had its locks a moment ago, and its changes are in the log. So the end of the
        // log is looked up after the locks. Entries that are not committed yet do no harm.
        let state = self.shared.log.state(replica.group.id());
        let last = state.and_then(|state| state.last).map_or(0, |last| last.index);
        let keys: BTreeSet<&Bytes> = keys.iter().collect();
        let mut from = since + 1;
        for _ in 0..PAGES_MAX {
            if from > last {
                return Ok(true);
            }
            let Ok(entries) = self.logged_changes(replica.group.id(), from, last + 1).await else {
                return Ok(false); // the log is cut already
            };
            let Some((read, _)) = entries.last() else { return Ok(false) };
            from = read + 1;
            if entries.iter().flat_map(|(_, changes)| changes).any(|change| keys.contains(&change.key)) {
                return Ok(false);
            }
        }
        Ok(false)
    }

    pub(crate) async fn oldest_lock_here(&self, replica: &Replica) -> Result<Option<u64>, Error> {
        self.confirm(replica, true).await?;
        Ok(self.locks(replica, usize::MAX).await?.iter().map(|(_, lock)| lock.since_ms).min())
    }

    /// The locks in this replica, at most `max`, with the stored keys of their items.
    pub(crate) async fn locks(&self, replica: &Replica, max: usize) -> Result<Vec<(Bytes, Lock)>, Error> {
        if replica.published.borrow().locks == 0 {
            return Ok(Vec::new());
        }
        let (items, span) = (self.shared.items.clone(), range_of(Space::Locks, replica.table, replica.range));
        let read = move || {
            let (mut locks, mut corrupt) = (Vec::new(), None);
            let (from, to) = (std::ops::Bound::Included(&span.0[..]), span.1.as_ref());
            let to = to.map_or(std::ops::Bound::Unbounded, |to| std::ops::Bound::Excluded(&to[..]));
            let read = items.range(from, to, false, &mut |key, stored| {
                match read_lock(key, stored) {
                    Ok(lock) => locks.push(lock),
                    Err(error) => corrupt = Some(error),
                }
                if locks.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            read.map_err(|error| Error::internal("locks could not be read", &error))?;
            corrupt.map_or(Ok(locks), |error| Err(Error::internal("a lock does not decode", &error)))
        };
        let read = self.shared.environment.blocking(read).await;
        read.map_err(|error| Error::internal("a read was cut short", &error))?
    }
}
