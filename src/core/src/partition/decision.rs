//! What partitions remember of transactions: what was decided, and which attempts have ended.
//!
//! The keys begin with the time, in units of [`DECISION_RETENTION_MS`]: a generation. So old decisions are next to each
//! other, and are deleted together.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Error, Span, StepContext, TransactionAttempt, View,
    range::{Space, stored_in, table_and_hash},
    stored::{corrupt, decode_value},
};
use crate::model::{
    Corrupt,
    id::{TableId, TransactionId},
};

/// How long a decision is kept at least, ms: 10 minutes, as long as DynamoDB remembers a client token. At most twice as long.
pub const DECISION_RETENTION_MS: u64 = 10 * 60 * 1000;

/// What was decided about a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    /// It is committed.
    Committed {
        /// The attempt that did it.
        by: TransactionId,
        /// Identifies the request.
        digest: u128,
        /// The number of changes in all partitions.
        changes: u32,
        /// The stored key of one item in each other partition.
        others: Vec<Bytes>,
    },
    /// The attempt is aborted.
    Aborted,
    /// Of a client's call: attempts before this one may not commit.
    Forbidden(u32),
    /// In another partition than the home: the attempt has ended here, and locks nothing any more.
    Finished,
}

impl Decision {
    /// Reads a stored decision.
    pub fn read(stored: &[u8]) -> Result<Self, Corrupt> {
        decode_value(&Bytes::copy_from_slice(stored))
    }

    /// The stored key of one item in each other partition.
    pub fn others(&self) -> &[Bytes] {
        match self {
            Self::Committed { others, .. } => others,
            Self::Aborted | Self::Forbidden(_) | Self::Finished => &[],
        }
    }
}

/// The stored keys of the decisions of a partition that may be forgotten.
pub fn old_decisions(table: TableId, first_hash: u64, now_ms: u64) -> Span {
    let key = |generation| stored_in(Space::Decisions, table, &prefix(first_hash, generation));
    (key(0), Some(key(generation(now_ms).saturating_sub(1))))
}

/// Whether an attempt has ended in this partition, which has the item with this stored key.
pub(super) fn is_finished<V: View + ?Sized>(
    view: &V,
    key: &Bytes,
    attempt: TransactionId,
    context: StepContext<'_>,
) -> Result<bool, Error<V::Error>> {
    for age in 0..=1 {
        if view.get(&decision_key(key, attempt, context, age)?).map_err(Error::View)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The decision about an attempt, or about another one with the same token. `may_be_aborted`: whether somebody may have
/// asked for the outcome of this one. `since_ms`: how old the decision may be; it is found for [`DECISION_RETENTION_MS`] more.
pub(super) fn find_decision<V: View + ?Sized>(
    view: &V,
    attempt: &TransactionAttempt,
    context: StepContext<'_>,
    may_be_aborted: bool,
    since_ms: u64,
) -> Result<Option<Decision>, Error<V::Error>> {
    let age_max = 1 + generation(context.now_ms).saturating_sub(generation(since_ms));
    let aborted = may_be_aborted.then_some(attempt.id);
    let call = attempt.call.map(|(call, _)| TransactionId(call.0)).filter(|call| *call != attempt.token);
    for id in aborted.into_iter().chain([attempt.token]).chain(call) {
        for age in 0..=age_max {
            let stored = view.get(&decision_key(&attempt.home, id, context, age)?).map_err(Error::View)?;
            match stored.map(|stored| decode_value(&stored)).transpose()? {
                Some(Decision::Forbidden(first))
                    if attempt.call.is_some_and(|(_, number)| number >= first) => {}
                Some(Decision::Finished) | None => {}
                Some(decision) => return Ok(Some(decision)),
            }
        }
    }
    Ok(None)
}

/// `item`: the stored key of an item in this partition. `age`: 0 for a decision made now, 1 for the generation before.
pub(super) fn decision_key(
    item: &Bytes,
    id: TransactionId,
    context: StepContext<'_>,
    age: u32,
) -> Result<Bytes, Corrupt> {
    let (table, _) = table_and_hash(item).ok_or(corrupt())?;
    let prefix = prefix(context.first_hash, generation(context.now_ms).saturating_sub(age));
    Ok(stored_in(Space::Decisions, table, &[&prefix[..], &id.0.to_be_bytes()].concat()))
}

fn generation(now_ms: u64) -> u32 {
    u32::try_from(now_ms / DECISION_RETENTION_MS).unwrap_or(u32::MAX)
}

fn prefix(first_hash: u64, generation: u32) -> Vec<u8> {
    [&first_hash.to_be_bytes()[..], &generation.to_be_bytes()].concat()
}
