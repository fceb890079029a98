//! Transactions, as one partition sees them: two-phase commit with locks, in which the partition of the first item
//! decides (its *home*).
//!
//! | step | on | what it logs |
//! |---|---|---|
//! | [`Prepare`](TransactionStep::Prepare) | every other partition | a lock for each item, with the item as it will be |
//! | [`Commit`](TransactionStep::Commit) | the home | its own changes, and the decision: this entry is the commit |
//! | [`Finish`](TransactionStep::Finish) | every other partition | the changes, without the locks; or only that they are gone |
//!
//! A transaction within one partition is the second step alone. A step that finds a lock fails
//! instead of waiting, so there are no deadlocks. A partition that has an old lock asks the home for the
//! [outcome](TransactionStep::Resolve). If the home has not decided, it logs that the attempt is aborted, and a late commit is
//! then rejected.
//!
//! Locks and decisions are kept in key spaces of their own, so they are in snapshots and go with the partition. The leader
//! logs what becomes of them ([`SideEffects`]), and every replica only stores it.
//!
//! | space | key, after space and table | value |
//! |---|---|---|
//! | locks | the item key | a [`Lock`] |
//! | decisions | see `decision` | a [`Decision`] |
//!
//! A decision to commit has the id of the client's token, so a repeated call finds it; one to abort has the id of the
//! attempt. Clients repeat calls that timed out, while the first attempt may still be under way. If the
//! later one fails, the earlier one must not succeed after that: [`TransactionStep::Forbid`].
//!
//! Steps are repeated, too, and a copy may arrive late. So each partition notes which attempts are finished there: a late
//! `Prepare` would lock the items again, and a committed transaction would be done twice. And if a repeated `Commit`
//! is rejected, its sender aborts the attempt.
//!
//! Restores and readers with resolved times must have a transaction whole or not at all, whatever the clocks say. So a
//! partition answers `Prepare` with its stamp, the commit is stamped at least as late as all of these, and each `Finish` at
//! least as late as the commit. All changes then count at the commit's stamp.
//!
//! A transaction may also acknowledge records: it moves a reader of the partition's shards as it changes an item
//! ([`Readers`](super::Readers)).

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Change, Checkpoint, CollectionResize, Error, Evaluation, ItemWriteOutput, ReaderId, SideEffects,
    StepContext, TransactionAttempt, TransactionPart, View, Write, WriteAction, WriteRejection,
    decision::{Decision, decision_key, find_decision, finished_key, is_finished},
    evaluate, item_key,
    range::{Space, stored_in, table_and_hash},
    stored::{corrupt, decode_value, encode_value},
};
use crate::{
    expression::sharing::{Leaf, Leaves},
    model::{
        Corrupt, Writer,
        id::TransactionId,
        limits::{ENTRY_BYTES_MAX, TRANSACTION_ENTRY_BYTES_MAX},
    },
};

/// A step of a transaction, for one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionStep {
    /// Evaluates writes and locks their items.
    Prepare {
        /// The attempt.
        attempt: TransactionAttempt,
        /// The writes.
        writes: Vec<Write>,
    },
    /// Evaluates the writes of the home without any effect.
    #[serde(rename = "Judge")]
    Validate {
        /// The attempt.
        attempt: TransactionAttempt,
        /// The writes.
        writes: Vec<Write>,
        /// Identifies the request.
        digest: u128,
    },
    /// Evaluates and executes the writes of the home, and commits the transaction.
    Commit {
        /// The attempt.
        attempt: TransactionAttempt,
        /// The writes.
        writes: Vec<Write>,
        /// Identifies the request, to reject another one with the same token.
        digest: u128,
        /// The number of changes in other partitions.
        prepared: u32,
        /// The stored key of one item in each other partition.
        others: Vec<Bytes>,
        /// The latest stamp that they have answered with. Since format 11.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        prepared_ms: Option<u64>,
    },
    /// Makes sure that no earlier attempt of a client's call commits, before the client learns that the call has failed.
    Forbid {
        /// The attempt.
        attempt: TransactionAttempt,
        /// Identifies the request.
        digest: u128,
    },
    /// Asks what was decided. If nothing was, the attempt is aborted.
    #[serde(rename = "Outcome")]
    Resolve {
        /// The attempt.
        attempt: TransactionAttempt,
        /// When its lock was made, ms since 1970: the partition may have been without a majority for days since then.
        since_ms: u64,
    },
    /// Executes or rolls back what was prepared. The result says how many of the items are finished: the rest does not fit
    /// into one entry.
    Finish {
        /// The attempt.
        attempt: TransactionId,
        /// The stored keys of the items.
        keys: Vec<Bytes>,
        /// The number of changes in all partitions; absent if the transaction is aborted.
        changes: Option<u32>,
        /// The stamp that the commit has answered with. Since format 11.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        committed_ms: Option<u64>,
    },
    /// Deletes old decisions.
    Forget(Vec<Bytes>),
    /// Gives a reader of the partition's shards to its next owner, unless it was moved since that was looked up. Since
    /// format 6.
    Claim {
        /// The reader.
        reader: ReaderId,
        /// The stored key that stands for it.
        key: Bytes,
        /// The checkpoint that the reader must still have.
        #[serde(rename = "found")]
        expected: Option<Checkpoint>,
        /// The new checkpoint.
        #[serde(rename = "kept")]
        checkpoint: Checkpoint,
    },
}

impl TransactionStep {
    /// The earliest stamp that its entry may get, ms since 1970.
    pub fn stamp_ms_min(&self) -> Option<u64> {
        let (Self::Commit { prepared_ms: ms, .. } | Self::Finish { committed_ms: ms, .. }) = self else {
            return None;
        };
        *ms
    }

    /// The stored keys that must all lie in the partition.
    pub fn keys(&self) -> Vec<&Bytes> {
        match self {
            Self::Prepare { writes, .. } | Self::Validate { writes, .. } | Self::Commit { writes, .. } => {
                writes.iter().map(|write| &write.key).collect()
            }
            Self::Forbid { attempt, .. } | Self::Resolve { attempt, .. } => vec![&attempt.home],
            Self::Finish { keys, .. } | Self::Forget(keys) => keys.iter().collect(),
            Self::Claim { key, .. } => vec![key],
        }
    }

    /// The writes that it evaluates.
    pub fn writes(&self) -> &[Write] {
        match self {
            Self::Prepare { writes, .. } | Self::Validate { writes, .. } | Self::Commit { writes, .. } => {
                writes
            }
            Self::Forbid { .. }
            | Self::Resolve { .. }
            | Self::Finish { .. }
            | Self::Forget(_)
            | Self::Claim { .. } => &[],
        }
    }
}

impl Leaves for TransactionStep {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        if let Self::Prepare { writes, .. } | Self::Validate { writes, .. } | Self::Commit { writes, .. } =
            self
        {
            writes.visit(visit);
        }
    }
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepResult {
    /// It is done.
    Done {
        /// The output of each write.
        #[serde(rename = "answers")]
        outputs: Vec<ItemWriteOutput>,
        /// The number of changes.
        changes: u32,
        /// The stamp to be carried to the next step. Since format 11.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stamp_ms: Option<u64>,
    },
    /// Nothing was done, because of these writes: a reason, or nothing, for each.
    #[serde(rename = "Refused")]
    Rejected(Vec<Option<CancelReason>>),
    /// The transaction was committed before.
    Committed {
        /// The attempt that did it.
        by: TransactionId,
        /// The number of changes in all partitions.
        changes: u32,
        /// The stamp to be carried to the next step. Since format 11.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        stamp_ms: Option<u64>,
    },
    /// Another request with the same token was committed before.
    TokenUsed,
    /// The attempt is aborted.
    Aborted,
}

/// What the other partitions must know of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commit {
    /// The number of changes in all partitions.
    pub changes: u32,
    /// The stamp that the home has answered with.
    pub stamp_ms: Option<u64>,
}

/// Why a write of a transaction cannot be done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CancelReason {
    /// The write is rejected.
    Rejected(WriteRejection),
    /// Another transaction has locked the item.
    Conflict,
    /// An earlier attempt of the same transaction has locked the item.
    InProgress,
    /// The item to be inserted exists. Partitions report a failed condition instead.
    Duplicate,
    /// Records cannot be acknowledged: they are already, or their shard has another owner. Since format 6.
    NotOwned,
    /// The table of a PartiQL read does not exist. Never returned by a partition.
    NoTable,
}

impl std::fmt::Display for CancelReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Rejected(WriteRejection::Condition { .. }) => "The conditional request failed",
            Self::Rejected(WriteRejection::Invalid(message)) => message,
            Self::Rejected(WriteRejection::CollectionFull) => "Collection size exceeded",
            Self::Duplicate => "Duplicate primary key exists in table",
            Self::NoTable => "Requested resource not found",
            Self::NotOwned => {
                "The records are acknowledged already, or their shard has gone to another member"
            }
            Self::Conflict | Self::InProgress => "Transaction is ongoing for the item",
        })
    }
}

/// A locked item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// Who has locked it.
    pub attempt: TransactionAttempt,
    /// When, ms since 1970.
    pub since_ms: u64,
    intent: Intent,
    /// The writer of the change that is intended. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    writer: Option<Arc<Writer>>,
}

impl Lock {
    /// Whether the transaction changes the item.
    pub fn changes_item(&self) -> bool {
        matches!(self.intent, Intent::Put(_) | Intent::Delete)
    }
}

/// What will become of a locked item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Intent {
    Nothing,
    Put(Bytes),
    Delete,
    /// Since format 6.
    Acknowledge(ReaderId, Checkpoint),
}

/// The result of a step that has no outputs.
const DONE: StepResult = StepResult::Done { outputs: Vec::new(), changes: 0, stamp_ms: None };

/// What a step does to the partition, and its result. With neither changes nor hidden writes there is nothing to log.
#[derive(Debug)]
pub struct StepEffect {
    /// The changes of items.
    pub changes: Vec<Change>,
    /// Everything else. The ordinals of parts count from the first of `changes`.
    pub side_effects: SideEffects,
    /// The result, once that is logged.
    pub result: StepResult,
}

impl StepEffect {
    fn unlogged(result: StepResult) -> Self {
        Self { changes: Vec::new(), side_effects: SideEffects::default(), result }
    }

    /// A step that only stores or deletes decisions.
    fn writing(writes: Vec<(Bytes, Option<Bytes>)>, result: StepResult) -> Self {
        Self { side_effects: SideEffects { writes, ..SideEffects::default() }, ..Self::unlogged(result) }
    }
}

/// Decides what a step does.
pub fn evaluate_step<V: View + ?Sized>(
    view: &V,
    step: &TransactionStep,
    context: StepContext<'_>,
) -> Result<StepEffect, Error<V::Error>> {
    match step {
        TransactionStep::Prepare { attempt, writes } => prepare(view, attempt, writes, context),
        TransactionStep::Validate { attempt, writes, digest } => {
            if let Some(decision) = find_decision(view, attempt, context, true, context.now_ms)? {
                return Ok(StepEffect::unlogged(previous_result(&decision, *digest)));
            }
            Ok(StepEffect::unlogged(match evaluate_writes(view, attempt, writes, context)? {
                Ok(accepted) => {
                    StepResult::Done { changes: count(&accepted), outputs: outputs(accepted), stamp_ms: None }
                }
                Err(reasons) => StepResult::Rejected(reasons),
            }))
        }
        TransactionStep::Commit { attempt, writes, digest, prepared, others, .. } => {
            match find_decision(view, attempt, context, true, context.now_ms)? {
                Some(decision) => Ok(StepEffect::unlogged(previous_result(&decision, *digest))),
                None => commit(view, attempt, writes, *digest, *prepared, others, context),
            }
        }
        TransactionStep::Forbid { attempt, digest } => {
            if let Some(decision) = find_decision(view, attempt, context, false, context.now_ms)? {
                return Ok(StepEffect::unlogged(previous_result(&decision, *digest)));
            }
            let Some((call, number)) = attempt.call else { return Ok(StepEffect::unlogged(DONE)) };
            let key = decision_key(&attempt.home, TransactionId(call.0), context)?;
            let writes = vec![(key, Some(encode_value(&Decision::Forbidden(number))))];
            Ok(StepEffect::writing(writes, DONE))
        }
        TransactionStep::Resolve { attempt, since_ms } => outcome(view, attempt, *since_ms, context),
        TransactionStep::Finish { attempt, keys, changes, committed_ms } => finish(
            view,
            *attempt,
            keys,
            changes.map(|changes| Commit { changes, stamp_ms: *committed_ms }),
            context,
        ),
        TransactionStep::Forget(keys) => {
            Ok(StepEffect::writing(keys.iter().map(|key| (key.clone(), None)).collect(), DONE))
        }
        TransactionStep::Claim { reader, key, expected, checkpoint } => {
            let known = context.readers.get(*reader);
            if known == Some(checkpoint) {
                return Ok(StepEffect::unlogged(DONE)); // a repeated step
            }
            if known != expected.as_ref() || lock_of(view, key)?.is_some() {
                return Ok(StepEffect::unlogged(StepResult::Rejected(vec![Some(CancelReason::Conflict)])));
            }
            let side_effects =
                SideEffects { readers: vec![(*reader, checkpoint.clone())], ..SideEffects::default() };
            Ok(StepEffect { side_effects, ..StepEffect::unlogged(DONE) })
        }
    }
}

/// The result for a request whose transaction was decided before.
fn previous_result(decision: &Decision, request: u128) -> StepResult {
    match decision {
        Decision::Committed { by, digest, changes, stamp_ms, .. } if *digest == request => {
            StepResult::Committed { by: *by, changes: *changes, stamp_ms: *stamp_ms }
        }
        Decision::Committed { .. } => StepResult::TokenUsed,
        Decision::Aborted | Decision::Forbidden(_) | Decision::Finished => StepResult::Aborted,
    }
}

/// The lock of an item, if there is one. `key`: its stored key.
pub fn lock_of<V: View + ?Sized>(view: &V, key: &[u8]) -> Result<Option<Lock>, Error<V::Error>> {
    let Some(key) = lock_key(key) else { return Ok(None) };
    let stored = view.get(&key).map_err(Error::View)?;
    Ok(stored.map(|stored| decode_value(&stored)).transpose()?)
}

/// The locks of a partition, as `range` shows them: the key of a locked item, and its lock.
pub fn read_lock(key: &[u8], stored: &[u8]) -> Result<(Bytes, Lock), Corrupt> {
    let (table, _) = table_and_hash(key).ok_or(corrupt())?;
    let lock = decode_value(&Bytes::copy_from_slice(stored))?;
    Ok((stored_in(Space::Items, table, item_key(key)), lock))
}

/// A write that has passed evaluation.
struct AcceptedWrite {
    key: Bytes,
    output: ItemWriteOutput,
    change: Option<Change>,
    /// The reader that it moves.
    acknowledged: Option<(ReaderId, Checkpoint)>,
}

fn count(accepted: &[AcceptedWrite]) -> u32 {
    u32::try_from(accepted.iter().filter(|write| write.change.is_some()).count()).unwrap_or(u32::MAX)
}

fn outputs(accepted: Vec<AcceptedWrite>) -> Vec<ItemWriteOutput> {
    accepted.into_iter().map(|write| write.output).collect()
}

/// Evaluates writes of different items. `Err`: why some of them cannot be done.
#[expect(
    clippy::type_complexity,
    reason = "the outer result is about reading, the inner one about the writes"
)]
fn evaluate_writes<V: View + ?Sized>(
    view: &V,
    attempt: &TransactionAttempt,
    writes: &[Write],
    context: StepContext<'_>,
) -> Result<Result<Vec<AcceptedWrite>, Vec<Option<CancelReason>>>, Error<V::Error>> {
    let (mut accepted, mut reasons) = (Vec::with_capacity(writes.len()), Vec::new());
    for (at, write) in writes.iter().enumerate() {
        let lock = if context.has_locks { lock_of(view, &write.key)? } else { None };
        let reason = match lock {
            Some(lock) if lock.attempt.token == attempt.token && lock.attempt.id != attempt.id => {
                CancelReason::InProgress
            }
            Some(lock) if lock.attempt.id != attempt.id => CancelReason::Conflict,
            _ => match evaluate_write(view, write, context)? {
                Ok(write) => {
                    accepted.push(write);
                    continue;
                }
                Err(reason) => reason,
            },
        };
        reasons.resize(writes.len(), None);
        reasons[at] = Some(reason);
    }
    let bytes: usize = accepted.iter().flat_map(|write| &write.change).map(Change::encoded_len).sum();
    if reasons.is_empty() && bytes > TRANSACTION_ENTRY_BYTES_MAX {
        let message = "The items of the transaction are too large together";
        reasons =
            vec![Some(CancelReason::Rejected(WriteRejection::Invalid(message.to_owned()))); writes.len()];
    }
    Ok(if reasons.is_empty() { Ok(accepted) } else { Err(reasons) })
}

fn evaluate_write<V: View + ?Sized>(
    view: &V,
    write: &Write,
    context: StepContext<'_>,
) -> Result<Result<AcceptedWrite, CancelReason>, Error<V::Error>> {
    let (key, output) = (write.key.clone(), ItemWriteOutput::default());
    let movement = match &write.action {
        WriteAction::Acknowledge(reader, to) => Some((*reader, None, to)),
        WriteAction::AcknowledgeNext { reader, after, to } => Some((*reader, Some(*after), to)),
        WriteAction::Put { .. }
        | WriteAction::Update { .. }
        | WriteAction::Delete
        | WriteAction::Check
        | WriteAction::Expire => None,
    };
    if let Some((reader, after, checkpoint)) = movement {
        let acknowledged = Some((reader, checkpoint.clone()));
        let may_move = context.readers.may_move(reader, after, checkpoint);
        let accepted = AcceptedWrite { key, output, change: None, acknowledged };
        return Ok(if may_move { Ok(accepted) } else { Err(CancelReason::NotOwned) });
    }
    Ok(match evaluate(view, write, context.wants_old, context.indexes)? {
        Evaluation::Changed { change, output } => {
            match CollectionResize::measure(&change, context.indexes, view)? {
                Some(resized) if resized.is_too_large() => {
                    Err(CancelReason::Rejected(WriteRejection::CollectionFull))
                }
                Some(_) | None => Ok(AcceptedWrite { key, output, change: Some(change), acknowledged: None }),
            }
        }
        Evaluation::Unchanged { output } => {
            Ok(AcceptedWrite { key, output, change: None, acknowledged: None })
        }
        Evaluation::Rejected(rejected) => Err(CancelReason::Rejected(rejected)),
    })
}

fn prepare<V: View + ?Sized>(
    view: &V,
    attempt: &TransactionAttempt,
    writes: &[Write],
    context: StepContext<'_>,
) -> Result<StepEffect, Error<V::Error>> {
    if let Some(write) = writes.first()
        && is_finished(view, &write.key, attempt.id, context)?
    {
        return Ok(StepEffect::unlogged(StepResult::Aborted));
    }
    let accepted = match evaluate_writes(view, attempt, writes, StepContext { wants_old: false, ..context })?
    {
        Ok(accepted) => accepted,
        Err(reasons) => return Ok(StepEffect::unlogged(StepResult::Rejected(reasons))),
    };
    let mut side_effects = SideEffects::default();
    for AcceptedWrite { key, change, acknowledged, .. } in &accepted {
        let intent = match (change, acknowledged) {
            (Some(change), _) => change.new_image().map_or(Intent::Delete, Intent::Put),
            (None, Some((reader, checkpoint))) => Intent::Acknowledge(*reader, checkpoint.clone()),
            (None, None) => Intent::Nothing,
        };
        // A repeated step finds its own locks.
        if !context.has_locks || lock_of(view, key)?.is_none() {
            let writer = change.as_ref().and_then(|change| change.writer.clone());
            let lock = Lock { attempt: attempt.clone(), since_ms: context.now_ms, intent, writer };
            side_effects.writes.push((lock_key(key).ok_or(corrupt())?, Some(encode_value(&lock))));
            side_effects.locks += 1;
        }
    }
    let stamp_ms = Some(context.now_ms);
    let result = StepResult::Done { changes: count(&accepted), outputs: outputs(accepted), stamp_ms };
    Ok(StepEffect { changes: Vec::new(), side_effects, result })
}

fn commit<V: View + ?Sized>(
    view: &V,
    attempt: &TransactionAttempt,
    writes: &[Write],
    digest: u128,
    prepared: u32,
    others: &[Bytes],
    context: StepContext<'_>,
) -> Result<StepEffect, Error<V::Error>> {
    let accepted = match evaluate_writes(view, attempt, writes, context)? {
        Ok(accepted) => accepted,
        Err(reasons) => return Ok(StepEffect::unlogged(StepResult::Rejected(reasons))),
    };
    let own = count(&accepted);
    let changes = own + prepared;
    let stamp_ms = Some(context.now_ms);
    let decision = Decision::Committed { by: attempt.id, digest, changes, others: others.to_vec(), stamp_ms };
    let part = TransactionPart {
        transaction: attempt.id,
        first: 0,
        count: own,
        total: changes,
        committed_ms: stamp_ms,
    };
    let mut side_effects = SideEffects {
        writes: vec![(decision_key(&attempt.home, attempt.token, context)?, Some(encode_value(&decision)))],
        parts: vec![part],
        ..SideEffects::default()
    };
    let (mut changed, mut outputs) = (Vec::new(), Vec::new());
    for AcceptedWrite { output, change, acknowledged, .. } in accepted {
        side_effects.readers.extend(acknowledged);
        changed.extend(change);
        outputs.push(output);
    }
    Ok(StepEffect { changes: changed, side_effects, result: StepResult::Done { outputs, changes, stamp_ms } })
}

fn outcome<V: View + ?Sized>(
    view: &V,
    attempt: &TransactionAttempt,
    since_ms: u64,
    context: StepContext<'_>,
) -> Result<StepEffect, Error<V::Error>> {
    match find_decision(view, attempt, context, true, since_ms)? {
        Some(Decision::Committed { by, changes, stamp_ms, .. }) if by == attempt.id => {
            Ok(StepEffect::unlogged(StepResult::Committed { by, changes, stamp_ms }))
        }
        // If another attempt was committed, this one never will be.
        Some(_) => Ok(StepEffect::unlogged(StepResult::Aborted)),
        None => {
            let key = decision_key(&attempt.home, attempt.id, context)?;
            Ok(StepEffect::writing(vec![(key, Some(encode_value(&Decision::Aborted)))], StepResult::Aborted))
        }
    }
}

fn finish<V: View + ?Sized>(
    view: &V,
    attempt: TransactionId,
    keys: &[Bytes],
    commit: Option<Commit>,
    context: StepContext<'_>,
) -> Result<StepEffect, Error<V::Error>> {
    let (mut changes, mut side_effects) = (Vec::new(), SideEffects::default());
    let (mut finished, mut bytes) = (0, 0);
    for key in keys {
        if bytes > ENTRY_BYTES_MAX {
            break;
        }
        finished += 1;
        // Without a lock of this attempt, the item is finished already.
        let Some(lock) = lock_of(view, key)?.filter(|lock| lock.attempt.id == attempt) else { continue };
        side_effects.writes.push((lock_key(key).ok_or(corrupt())?, None));
        side_effects.locks -= 1;
        let action = match lock.intent {
            Intent::Put(item) if commit.is_some() => WriteAction::Put { item },
            Intent::Delete if commit.is_some() => WriteAction::Delete,
            Intent::Acknowledge(reader, checkpoint) => {
                side_effects.readers.extend(commit.map(|_| (reader, checkpoint)));
                let committed_ms = commit.and_then(|commit| commit.stamp_ms);
                side_effects.readers_committed_ms.extend(committed_ms.map(|ms| (reader, ms)));
                continue;
            }
            Intent::Put(_) | Intent::Delete | Intent::Nothing => continue,
        };
        let write = Write { writer: lock.writer, ..Write::new(key.clone(), action) };
        // The images are made now: streams and indexes may have changed since the lock.
        if let Evaluation::Changed { change, .. } =
            evaluate(view, &write, context.wants_old, context.indexes)?
        {
            bytes += change.encoded_len();
            changes.push(change);
        }
    }
    if let Some(key) = keys.first().filter(|_| side_effects.locks < 0)
        && !is_finished(view, key, attempt, context)?
    {
        side_effects
            .writes
            .push((finished_key(key, attempt, context, 0)?, Some(encode_value(&Decision::Finished))));
    }
    let count = u32::try_from(changes.len()).unwrap_or(u32::MAX);
    if let Some(Commit { changes: total, stamp_ms: committed_ms }) = commit.filter(|_| count > 0) {
        side_effects.parts.push(TransactionPart {
            transaction: attempt,
            first: 0,
            count,
            total,
            committed_ms,
        });
    }
    Ok(StepEffect {
        changes,
        side_effects,
        result: StepResult::Done { outputs: Vec::new(), changes: finished, stamp_ms: None },
    })
}

fn lock_key(key: &[u8]) -> Option<Bytes> {
    let (table, _) = table_and_hash(key)?;
    Some(stored_in(Space::Locks, table, item_key(key)))
}

#[cfg(test)]
#[path = "transaction_test.rs"]
mod tests;
