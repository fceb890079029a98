//! What partitions remember of transactions: what was decided, and which attempts have ended.
//!
//! A key has a hash (8 bytes), the time in units of [`DECISION_RETENTION_MS`] (a generation, 4 bytes), and an id (16 bytes).
//! The hash of a decision is that of the transaction's home item, so after a split it is in the child that will be asked.
//! Notes that an attempt is finished have the partition's first hash: they only stop late copies of steps, which are
//! addressed to this very partition.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Error, Span, StepContext, TransactionAttempt, View,
    range::{Space, item_key, range_of, stored_in, table_and_hash},
    stored::{corrupt, decode_value},
};
use crate::model::{
    Corrupt, HashRange,
    id::{TableId, TransactionId},
};

/// How long a decision is kept at least, ms: 10 minutes, as long as DynamoDB remembers a client token. At most twice as long.
pub const DECISION_RETENTION_MS: u64 = 10 * 60 * 1000;

/// Where a partition has its decisions. Before format 10, all had its first hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecisionKeys {
    /// New ones are stored by their items, and older ones may have the first hash.
    Mixed,
    /// All are stored by their items.
    ByItem,
}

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
        /// The stamp of the commit. Since format 11; before 14, only if a partition of the transaction was being archived.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stamp_ms: Option<u64>,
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

/// Whether the decision with this stored key may be forgotten.
pub fn is_old_decision(key: &[u8], now_ms: u64) -> bool {
    generation_of(key).is_some_and(|made| made < generation(now_ms).saturating_sub(1))
}

/// The stored keys that have a partition's first hash. Only its first child would find decisions there.
pub fn former_decisions(table: TableId, first_hash: u64) -> Span {
    range_of(Space::Decisions, table, HashRange { first: first_hash, last: first_hash })
}

pub(super) fn generation_of(key: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(*item_key(key).get(8..)?.first_chunk()?))
}

/// Whether an attempt has ended in this partition, which has the item with this stored key.
pub(super) fn is_finished<V: View + ?Sized>(
    view: &V,
    key: &Bytes,
    attempt: TransactionId,
    context: StepContext<'_>,
) -> Result<bool, Error<V::Error>> {
    let (table, _) = table_and_hash(key).ok_or(corrupt())?;
    for age in ages(view, table, context.first_hash, context, context.now_ms)? {
        if view.get(&finished_key(key, attempt, context, age)?).map_err(Error::View)?.is_some() {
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
    let aborted = may_be_aborted.then_some(attempt.id);
    let call = attempt.call.map(|(call, _)| TransactionId(call.0)).filter(|call| *call != attempt.token);
    let (table, home) = table_and_hash(&attempt.home).ok_or(corrupt())?;
    let hashes =
        &[home, context.first_hash][..if context.decision_keys == DecisionKeys::ByItem { 1 } else { 2 }];
    let mut places = Vec::new();
    for hash in hashes {
        places.extend(ages(view, table, *hash, context, since_ms)?.map(|age| (age, *hash)));
    }
    places.sort_by_key(|(age, _)| *age);
    for id in aborted.into_iter().chain([attempt.token]).chain(call) {
        for &(age, hash) in &places {
            let stored = view.get(&key(table, hash, id, context, age)).map_err(Error::View)?;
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

/// The generations that may have decisions with this hash from `since_ms` on, or recent ones by the clock. Of all but the newest
/// two, only those that have any: a stamp may be years ahead.
fn ages<V: View + ?Sized>(
    view: &V,
    table: TableId,
    hash: u64,
    context: StepContext<'_>,
    since_ms: u64,
) -> Result<impl Iterator<Item = u32> + use<V>, Error<V::Error>> {
    let newest = generation(context.now_ms);
    let first_of = |age| key(table, hash, TransactionId(0), context, age);
    let mut older = Vec::new();
    let mut age_max = 1 + newest.saturating_sub(generation(since_ms.min(context.clock_ms)));
    while age_max.min(newest) > 1 {
        let mut found = None;
        let read = view.range(
            Bound::Included(&first_of(age_max)),
            Bound::Excluded(&first_of(1)),
            false,
            &mut |key, _| {
                found = generation_of(key).map(|generation| newest - generation);
                ControlFlow::Break(())
            },
        );
        read.map_err(Error::View)?;
        older.extend(found);
        age_max = found.map_or(0, |age| age - 1);
    }
    Ok((0..=1).chain(older))
}

/// The stored key for a decision made now. `home`: the stored key of the transaction's home item.
pub(super) fn decision_key(
    home: &Bytes,
    id: TransactionId,
    context: StepContext<'_>,
) -> Result<Bytes, Corrupt> {
    let (table, hash) = table_and_hash(home).ok_or(corrupt())?;
    Ok(key(table, hash, id, context, 0))
}

/// The stored key of [`Decision::Finished`]. `item`: the stored key of an item in this partition.
pub(super) fn finished_key(
    item: &Bytes,
    attempt: TransactionId,
    context: StepContext<'_>,
    age: u32,
) -> Result<Bytes, Corrupt> {
    let (table, _) = table_and_hash(item).ok_or(corrupt())?;
    Ok(key(table, context.first_hash, attempt, context, age))
}

/// `age`: 0 for a decision made now, 1 for the generation before.
fn key(table: TableId, hash: u64, id: TransactionId, context: StepContext<'_>, age: u32) -> Bytes {
    let generation = generation(context.now_ms).saturating_sub(age);
    let parts = [&hash.to_be_bytes()[..], &generation.to_be_bytes(), &id.0.to_be_bytes()];
    stored_in(Space::Decisions, table, &parts.concat())
}

fn generation(now_ms: u64) -> u32 {
    u32::try_from(now_ms / DECISION_RETENTION_MS).unwrap_or(u32::MAX)
}
