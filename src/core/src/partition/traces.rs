//! The traces that transactions leave in a partition. Recovery compares them, when the partitions of one node end at
//! different moments.

use bytes::Bytes;

use super::{
    Checkpoints, Decision, DecisionKeys, Error, Indexes, Lock, SideEffects, StepContext, TransactionAttempt,
    View,
    decision::{DECISION_RETENTION_MS, decision_key, find_decision, generation_of, is_finished},
    lock_of,
    stored::encode_value,
};
use crate::model::{Corrupt, id::TransactionId};

/// How much the times that the steps of one transaction have in different partitions may differ, ms. Locks and decisions
/// are found for longer than that.
const SPREAD_MS: u64 = DECISION_RETENTION_MS / 2;

/// A partition as of the end of its log.
pub struct Traces<'a, V: ?Sized> {
    /// Its locks and decisions.
    pub view: &'a V,
    /// Its first hash.
    pub first_hash: u64,
    /// The time of its last entry, ms since 1970.
    pub now_ms: u64,
}

impl<V: View + ?Sized> Traces<'_, V> {
    /// Whether the partition has gone on so far beyond `at_ms` that it has seen every transaction of that time.
    pub fn is_beyond(&self, at_ms: u64) -> bool {
        self.now_ms >= at_ms.saturating_add(SPREAD_MS)
    }

    /// Whether the partition is, or was lately, locked by an attempt. `key`: the stored key of one of the attempt's items.
    pub fn has_prepared(&self, key: &Bytes, attempt: TransactionId) -> Result<bool, Error<V::Error>> {
        let is_locked = lock_of(self.view, key)?.is_some_and(|lock| lock.attempt.id == attempt);
        Ok(is_locked
            || self.with_context(self.now_ms, |context| is_finished(self.view, key, attempt, context))?)
    }

    /// Whether this partition, the home of the attempt that made a lock, has committed it.
    pub fn has_committed(&self, lock: &Lock) -> Result<bool, Error<V::Error>> {
        let decision = self.with_context(self.now_ms, |context| {
            find_decision(self.view, &lock.attempt, context, true, lock.since_ms)
        })?;
        Ok(matches!(decision, Some(Decision::Committed { by, .. }) if by == lock.attempt.id))
    }

    /// What this partition, the home of an attempt, logs at `now_ms` to commit it without changes of its own. `locked`:
    /// the stored keys of the items that wait for that.
    pub fn commit(
        &self,
        attempt: &TransactionAttempt,
        changes: u32,
        locked: Vec<Bytes>,
        now_ms: u64,
    ) -> Result<SideEffects, Corrupt> {
        // By the attempt's id and not by its token, because the request's digest is lost.
        let key = self.with_context(now_ms, |context| decision_key(&attempt.home, attempt.id, context))?;
        let decision =
            Decision::Committed { by: attempt.id, digest: 0, changes, others: locked, stamp_ms: None };
        Ok(SideEffects { writes: vec![(key, Some(encode_value(&decision)))], ..SideEffects::default() })
    }

    fn with_context<T>(&self, now_ms: u64, run: impl FnOnce(StepContext<'_>) -> T) -> T {
        let (indexes, readers) = (&Indexes::default(), &Checkpoints::default());
        run(StepContext {
            first_hash: self.first_hash,
            decision_keys: DecisionKeys::Mixed,
            now_ms,
            clock_ms: now_ms,
            wants_old: false,
            has_locks: true,
            indexes,
            readers,
        })
    }
}

/// The middle of the period in which the decision with this stored key was made, ms since 1970.
pub fn decided_about_ms(key: &[u8]) -> Option<u64> {
    Some(u64::from(generation_of(key)?) * DECISION_RETENTION_MS + DECISION_RETENTION_MS / 2)
}
