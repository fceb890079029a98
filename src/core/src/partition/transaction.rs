//! Transactions, as one partition sees them: two-phase commit with locks, in which the partition of the first item
//! decides (its *home*).
//!
//! | step | on | what it logs |
//! |---|---|---|
//! | [`Prepare`](Step::Prepare) | every other partition | a lock for each item, with the item as it will be |
//! | [`Commit`](Step::Commit) | the home | its own changes, and the decision: this entry is the commit |
//! | [`Finish`](Step::Finish) | every other partition | the changes, without the locks; or only that they are gone |
//!
//! A transaction within one partition is the second step alone. A step that finds a lock fails
//! instead of waiting, so there are no deadlocks. A partition that has an old lock asks the home for the
//! [outcome](Step::Outcome). If the home has not decided, it logs that the attempt is aborted, and a late commit is
//! refused by that.
//!
//! Locks and decisions are kept in key spaces of their own, so they are in snapshots and go with the partition. The leader
//! says in the entry what becomes of them ([`Hidden`]), and every replica only stores it.
//!
//! | space | key, after space and table | value |
//! |---|---|---|
//! | locks | the item key | a [`Lock`] |
//! | decisions | the partition's first hash (8 bytes), the time in [`KEPT_MS`](super::TRANSACTION_KEPT_MS) (4 bytes), an id (16 bytes) | a [`Decision`] |
//!
//! A decision to commit has the id of the client's token, so a repeated call finds it; one to abort has the id of the
//! attempt. Clients repeat calls that were not answered in time, while the first attempt may still be under way. If the
//! later one fails, the earlier one must not succeed after that: [`Step::Forbid`].
//!
//! Steps are repeated, too, and a copy may arrive late. So each partition notes which attempts are finished there: a late
//! `Prepare` would lock the items again, and a committed transaction would be done twice. And if a repeated `Commit`
//! is refused, its sender has the attempt aborted.
//!
//! A transaction may also acknowledge records: it moves a reader of the partition's shards as it changes an item
//! ([`Readers`]).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Action, Answer, Change, Error, Evaluated, Indexes, Kept, Reader, Readers, Rejected, Resized, Returns,
    View, Write,
    decision::{Decision, decided, decision_key, is_finished},
    evaluate, item_key,
    range::{Space, stored_in, table_and_hash},
    stored::{stored, stored_item},
};
use crate::model::{
    Corrupt, format,
    id::{CallId, Together, TransactionId},
    limits::{ENTRY_BYTES_MAX, TRANSACTION_ENTRY_BYTES_MAX},
};

/// One attempt of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Its id.
    pub id: TransactionId,
    /// The same for all attempts with one client token; without a token, any number.
    pub token: TransactionId,
    /// The stored key of its first item.
    pub home: Bytes,
    /// The client's id for its call, and the number of its attempt, from 1. For each of these, there may be several of
    /// ours.
    pub call: Option<(CallId, u32)>,
}

/// A step of a transaction, for one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Evaluates writes and locks their items.
    Prepare {
        /// The attempt.
        attempt: Attempt,
        /// The writes.
        writes: Vec<Write>,
    },
    /// Evaluates the writes of the home without any effect.
    Judge {
        /// The attempt.
        attempt: Attempt,
        /// The writes.
        writes: Vec<Write>,
        /// Identifies the request.
        digest: u128,
    },
    /// Evaluates the writes of the home, does them, and commits the transaction.
    Commit {
        /// The attempt.
        attempt: Attempt,
        /// The writes.
        writes: Vec<Write>,
        /// Identifies the request, to refuse another one with the same token.
        digest: u128,
        /// The number of changes in other partitions.
        prepared: u32,
        /// The stored key of one item in each other partition.
        others: Vec<Bytes>,
    },
    /// Makes sure that no earlier attempt of a client's call commits, before the client is told that the call has failed.
    Forbid {
        /// The attempt.
        attempt: Attempt,
        /// Identifies the request.
        digest: u128,
    },
    /// Asks what was decided. If nothing was, the attempt is aborted.
    Outcome {
        /// The attempt.
        attempt: Attempt,
        /// When its lock was made, ms since 1970: the partition may have been without a majority for days since then.
        since_ms: u64,
    },
    /// Does what was prepared, or gives it up. The result says how many of the items are finished: the rest does not fit
    /// into one entry.
    Finish {
        /// The attempt.
        attempt: TransactionId,
        /// The stored keys of the items.
        keys: Vec<Bytes>,
        /// The number of changes in all partitions; absent if the transaction is aborted.
        changes: Option<u32>,
    },
    /// Deletes old decisions.
    Forget(Vec<Bytes>),
    /// Gives a reader of the partition's shards to its next owner, unless it was moved since that was looked up. Since
    /// format 6.
    Claim {
        /// The reader.
        reader: Reader,
        /// The stored key that stands for it.
        key: Bytes,
        /// What was found.
        found: Option<Kept>,
        /// The new one.
        kept: Kept,
    },
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stepped {
    /// It is done.
    Done {
        /// The answer to each write.
        answers: Vec<Answer>,
        /// The number of changes.
        changes: u32,
    },
    /// Nothing was done, because of these writes: a reason, or nothing, for each.
    Refused(Vec<Option<Reason>>),
    /// The transaction was committed before.
    Committed {
        /// The attempt that did it.
        by: TransactionId,
        /// The number of changes in all partitions.
        changes: u32,
    },
    /// Another request with the same token was committed before.
    TokenUsed,
    /// The attempt is aborted.
    Aborted,
}

/// Why a write of a transaction cannot be done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// The write is rejected.
    Rejected(Rejected),
    /// Another transaction has locked the item.
    Conflict,
    /// An earlier attempt of the same transaction has locked the item.
    InProgress,
    /// The item to be inserted exists. Partitions say that the condition failed.
    Duplicate,
    /// Records cannot be acknowledged: they are already, or their shard has another owner. Since format 6.
    NotOwned,
    /// The table of a PartiQL read does not exist. Partitions never say so.
    NoTable,
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Rejected(Rejected::Condition { .. }) => "The conditional request failed",
            Self::Rejected(Rejected::Invalid(message)) => message,
            Self::Rejected(Rejected::CollectionFull) => "Collection size exceeded",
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
    pub attempt: Attempt,
    /// When, ms since 1970.
    pub since_ms: u64,
    intent: Intent,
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
    Acknowledge(Reader, Kept),
}

/// What an entry does besides its changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hidden {
    /// Locks, decisions and sizes of item collections, by stored key; absent: deleted.
    pub writes: Vec<(Bytes, Option<Bytes>)>,
    /// By how much the number of locks grows.
    pub locks: i64,
    /// The changes that belong to transactions.
    pub parts: Vec<Part>,
    /// New places of readers.
    #[serde(default)]
    pub readers: Vec<(Reader, Kept)>,
}

/// Changes of one entry that belong to a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The transaction.
    pub transaction: TransactionId,
    /// The place of the first change in the entry.
    pub first: u32,
    /// How many there are here.
    pub count: u32,
    /// How many there are in all partitions.
    pub total: u32,
}

impl Hidden {
    /// Whether it does nothing.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.readers.is_empty()
    }

    /// The transaction that the change at this place belongs to.
    pub fn together(&self, place: u32) -> Option<Together> {
        let part = self.parts.iter().find(|part| (part.first..part.first + part.count).contains(&place))?;
        Some(Together { transaction: part.transaction, changes: part.total })
    }
}

/// The result of a step that has no answers.
const DONE: Stepped = Stepped::Done { answers: Vec::new(), changes: 0 };

/// Where and when a step is evaluated.
#[derive(Clone, Copy)]
pub struct Here<'a> {
    /// The first hash of the partition.
    pub first_hash: u64,
    /// The time stamp of the entry, ms since 1970.
    pub now_ms: u64,
    /// Whether the stream shows old images.
    pub wants_old: bool,
    /// Whether the partition may have locks.
    pub has_locks: bool,
    /// The indexes of the table.
    pub indexes: &'a Indexes,
    /// The readers of the partition's shards.
    pub readers: &'a Readers,
}

/// What a step does to the partition, and its result. With neither changes nor hidden writes there is nothing to log.
#[derive(Debug)]
pub struct Effect {
    /// The changes of items.
    pub changes: Vec<Change>,
    /// Everything else. The places of parts count from the first of `changes`.
    pub hidden: Hidden,
    /// The result, once that is logged.
    pub result: Stepped,
}

impl Effect {
    fn nothing(result: Stepped) -> Self {
        Self { changes: Vec::new(), hidden: Hidden::default(), result }
    }
}

/// Decides what a step does.
pub fn take_step<V: View + ?Sized>(view: &V, step: &Step, here: Here<'_>) -> Result<Effect, Error<V::Error>> {
    match step {
        Step::Prepare { attempt, writes } => prepare(view, attempt, writes, here),
        Step::Judge { attempt, writes, digest } => {
            if let Some(decision) = decided(view, attempt, here, (true, here.now_ms))? {
                return Ok(Effect::nothing(told(&decision, *digest)));
            }
            Ok(Effect::nothing(match weigh(view, attempt, writes, here)? {
                Ok(weighed) => Stepped::Done { changes: count(&weighed), answers: answers(weighed) },
                Err(reasons) => Stepped::Refused(reasons),
            }))
        }
        Step::Commit { attempt, writes, digest, prepared, others } => {
            match decided(view, attempt, here, (true, here.now_ms))? {
                Some(decision) => Ok(Effect::nothing(told(&decision, *digest))),
                None => commit(view, (attempt, writes), (*digest, *prepared, others), here),
            }
        }
        Step::Forbid { attempt, digest } => {
            if let Some(decision) = decided(view, attempt, here, (false, here.now_ms))? {
                return Ok(Effect::nothing(told(&decision, *digest)));
            }
            let result = DONE;
            let Some((call, number)) = attempt.call else { return Ok(Effect::nothing(result)) };
            let key = decision_key(&attempt.home, TransactionId(call.0), here, 0)?;
            let writes = vec![(key, Some(written(&Decision::Forbidden(number))))];
            Ok(Effect { changes: Vec::new(), hidden: Hidden { writes, ..Hidden::default() }, result })
        }
        Step::Outcome { attempt, since_ms } => outcome(view, attempt, *since_ms, here),
        Step::Finish { attempt, keys, changes } => finish(view, *attempt, keys, *changes, here),
        Step::Forget(keys) => {
            let writes = keys.iter().map(|key| (key.clone(), None)).collect();
            let hidden = Hidden { writes, ..Hidden::default() };
            Ok(Effect { hidden, ..Effect::nothing(DONE) })
        }
        Step::Claim { reader, key, found, kept } => {
            let known = here.readers.get(*reader);
            if known == Some(kept) {
                return Ok(Effect::nothing(DONE)); // a repeated step
            }
            if known != found.as_ref() || lock_of(view, key)?.is_some() {
                return Ok(Effect::nothing(Stepped::Refused(vec![Some(Reason::Conflict)])));
            }
            let hidden = Hidden { readers: vec![(*reader, kept.clone())], ..Hidden::default() };
            Ok(Effect { hidden, ..Effect::nothing(DONE) })
        }
    }
}

/// The result for a request whose transaction was decided before.
fn told(decision: &Decision, request: u128) -> Stepped {
    match decision {
        Decision::Committed { by, digest, changes, .. } if *digest == request => {
            Stepped::Committed { by: *by, changes: *changes }
        }
        Decision::Committed { .. } => Stepped::TokenUsed,
        Decision::Aborted | Decision::Forbidden(_) | Decision::Finished => Stepped::Aborted,
    }
}

/// The lock of an item, if there is one. `key`: its stored key.
pub fn lock_of<V: View + ?Sized>(view: &V, key: &[u8]) -> Result<Option<Lock>, Error<V::Error>> {
    let Some(key) = lock_key(key) else { return Ok(None) };
    let stored = view.get(&key).map_err(Error::View)?;
    Ok(stored.map(|stored| read(&stored)).transpose()?)
}

/// The locks of a partition, as `range` shows them: the key of a locked item, and its lock.
pub fn read_lock(key: &[u8], stored: &[u8]) -> Result<(Bytes, Lock), Corrupt> {
    let (table, _) = table_and_hash(key).ok_or(corrupt())?;
    let lock = read(&Bytes::copy_from_slice(stored))?;
    Ok((stored_in(Space::Items, table, item_key(key)), lock))
}

/// A write that can be done.
struct Weighed {
    key: Bytes,
    answer: Answer,
    change: Option<Change>,
    /// The reader that it moves.
    moved: Option<(Reader, Kept)>,
}

fn count(weighed: &[Weighed]) -> u32 {
    u32::try_from(weighed.iter().filter(|write| write.change.is_some()).count()).unwrap_or(u32::MAX)
}

fn answers(weighed: Vec<Weighed>) -> Vec<Answer> {
    weighed.into_iter().map(|write| write.answer).collect()
}

/// Evaluates writes of different items. `Err`: why some of them cannot be done.
#[expect(
    clippy::type_complexity,
    reason = "the outer result is about reading, the inner one about the writes"
)]
fn weigh<V: View + ?Sized>(
    view: &V,
    attempt: &Attempt,
    writes: &[Write],
    here: Here<'_>,
) -> Result<Result<Vec<Weighed>, Vec<Option<Reason>>>, Error<V::Error>> {
    let (mut weighed, mut reasons) = (Vec::with_capacity(writes.len()), Vec::new());
    for (at, write) in writes.iter().enumerate() {
        let lock = if here.has_locks { lock_of(view, &write.key)? } else { None };
        let reason = match lock {
            Some(lock) if lock.attempt.token == attempt.token && lock.attempt.id != attempt.id => {
                Reason::InProgress
            }
            Some(lock) if lock.attempt.id != attempt.id => Reason::Conflict,
            _ => match weigh_one(view, write, here)? {
                Ok(write) => {
                    weighed.push(write);
                    continue;
                }
                Err(reason) => reason,
            },
        };
        reasons.resize(writes.len(), None);
        reasons[at] = Some(reason);
    }
    let bytes: usize = weighed.iter().flat_map(|write| &write.change).map(Change::encoded_len).sum();
    if reasons.is_empty() && bytes > TRANSACTION_ENTRY_BYTES_MAX {
        let why = "The items of the transaction are too large together";
        reasons = vec![Some(Reason::Rejected(Rejected::Invalid(why.to_owned()))); writes.len()];
    }
    Ok(if reasons.is_empty() { Ok(weighed) } else { Err(reasons) })
}

fn weigh_one<V: View + ?Sized>(
    view: &V,
    write: &Write,
    here: Here<'_>,
) -> Result<Result<Weighed, Reason>, Error<V::Error>> {
    let (key, answer) = (write.key.clone(), Answer::default());
    if let Action::Acknowledge(reader, kept) = &write.action {
        let moved = Some((*reader, kept.clone()));
        let may_move = here.readers.may_move(*reader, kept);
        let weighed = Weighed { key, answer, change: None, moved };
        return Ok(if may_move { Ok(weighed) } else { Err(Reason::NotOwned) });
    }
    Ok(match evaluate(view, write, here.wants_old, here.indexes)? {
        Evaluated::Changed { change, answer } => match Resized::by(&change, here.indexes, view)? {
            Some(resized) if resized.is_too_large() => Err(Reason::Rejected(Rejected::CollectionFull)),
            Some(_) | None => Ok(Weighed { key, answer, change: Some(change), moved: None }),
        },
        Evaluated::Unchanged { answer } => Ok(Weighed { key, answer, change: None, moved: None }),
        Evaluated::Rejected(rejected) => Err(Reason::Rejected(rejected)),
    })
}

fn prepare<V: View + ?Sized>(
    view: &V,
    attempt: &Attempt,
    writes: &[Write],
    here: Here<'_>,
) -> Result<Effect, Error<V::Error>> {
    if let Some(write) = writes.first()
        && is_finished(view, &write.key, attempt.id, here)?
    {
        return Ok(Effect::nothing(Stepped::Aborted));
    }
    let weighed = match weigh(view, attempt, writes, Here { wants_old: false, ..here })? {
        Ok(weighed) => weighed,
        Err(reasons) => return Ok(Effect::nothing(Stepped::Refused(reasons))),
    };
    let mut hidden = Hidden::default();
    for Weighed { key, change, moved, .. } in &weighed {
        let intent = match (change, moved) {
            (Some(change), _) => change.new_image().map_or(Intent::Delete, Intent::Put),
            (None, Some((reader, kept))) => Intent::Acknowledge(*reader, kept.clone()),
            (None, None) => Intent::Nothing,
        };
        // A repeated step finds its own locks.
        if !here.has_locks || lock_of(view, key)?.is_none() {
            let lock = Lock { attempt: attempt.clone(), since_ms: here.now_ms, intent };
            hidden.writes.push((lock_key(key).ok_or(corrupt())?, Some(written(&lock))));
            hidden.locks += 1;
        }
    }
    let result = Stepped::Done { changes: count(&weighed), answers: answers(weighed) };
    Ok(Effect { changes: Vec::new(), hidden, result })
}

fn commit<V: View + ?Sized>(
    view: &V,
    (attempt, writes): (&Attempt, &[Write]),
    (digest, prepared, others): (u128, u32, &[Bytes]),
    here: Here<'_>,
) -> Result<Effect, Error<V::Error>> {
    let weighed = match weigh(view, attempt, writes, here)? {
        Ok(weighed) => weighed,
        Err(reasons) => return Ok(Effect::nothing(Stepped::Refused(reasons))),
    };
    let own = count(&weighed);
    let changes = own + prepared;
    let decision = Decision::Committed { by: attempt.id, digest, changes, others: others.to_vec() };
    let part = Part { transaction: attempt.id, first: 0, count: own, total: changes };
    let mut hidden = Hidden {
        writes: vec![(decision_key(&attempt.home, attempt.token, here, 0)?, Some(written(&decision)))],
        parts: vec![part],
        ..Hidden::default()
    };
    let (mut changed, mut answers) = (Vec::new(), Vec::new());
    for Weighed { answer, change, moved, .. } in weighed {
        hidden.readers.extend(moved);
        changed.extend(change);
        answers.push(answer);
    }
    Ok(Effect { changes: changed, hidden, result: Stepped::Done { answers, changes } })
}

fn outcome<V: View + ?Sized>(
    view: &V,
    attempt: &Attempt,
    since_ms: u64,
    here: Here<'_>,
) -> Result<Effect, Error<V::Error>> {
    match decided(view, attempt, here, (true, since_ms))? {
        Some(Decision::Committed { by, changes, .. }) if by == attempt.id => {
            Ok(Effect::nothing(Stepped::Committed { by, changes }))
        }
        // If another attempt was committed, this one never will be.
        Some(_) => Ok(Effect::nothing(Stepped::Aborted)),
        None => {
            let key = decision_key(&attempt.home, attempt.id, here, 0)?;
            let hidden =
                Hidden { writes: vec![(key, Some(written(&Decision::Aborted)))], ..Hidden::default() };
            Ok(Effect { changes: Vec::new(), hidden, result: Stepped::Aborted })
        }
    }
}

fn finish<V: View + ?Sized>(
    view: &V,
    attempt: TransactionId,
    keys: &[Bytes],
    total: Option<u32>,
    here: Here<'_>,
) -> Result<Effect, Error<V::Error>> {
    let (mut changes, mut hidden) = (Vec::new(), Hidden::default());
    let (mut finished, mut bytes) = (0, 0);
    for key in keys {
        if bytes > ENTRY_BYTES_MAX {
            break;
        }
        finished += 1;
        // Without a lock of this attempt, the item is finished already.
        let Some(lock) = lock_of(view, key)?.filter(|lock| lock.attempt.id == attempt) else { continue };
        hidden.writes.push((lock_key(key).ok_or(corrupt())?, None));
        hidden.locks -= 1;
        let action = match lock.intent {
            Intent::Put(item) if total.is_some() => Action::Put { item },
            Intent::Delete if total.is_some() => Action::Delete,
            Intent::Acknowledge(reader, kept) => {
                hidden.readers.extend(total.map(|_| (reader, kept)));
                continue;
            }
            Intent::Put(_) | Intent::Delete | Intent::Nothing => continue,
        };
        let (returns, condition) = (Returns::Nothing, None);
        let (shows_rejected, measures, call) = (false, false, None);
        let write = Write { key: key.clone(), action, condition, returns, shows_rejected, measures, call };
        // The images are made now: streams and indexes may have changed since the lock.
        if let Evaluated::Changed { change, .. } = evaluate(view, &write, here.wants_old, here.indexes)? {
            bytes += change.encoded_len();
            changes.push(change);
        }
    }
    if let Some(key) = keys.first().filter(|_| hidden.locks < 0)
        && !is_finished(view, key, attempt, here)?
    {
        hidden.writes.push((decision_key(key, attempt, here, 0)?, Some(written(&Decision::Finished))));
    }
    let count = u32::try_from(changes.len()).unwrap_or(u32::MAX);
    if let Some(total) = total.filter(|_| count > 0) {
        hidden.parts.push(Part { transaction: attempt, first: 0, count, total });
    }
    Ok(Effect { changes, hidden, result: Stepped::Done { answers: Vec::new(), changes: finished } })
}

fn lock_key(key: &[u8]) -> Option<Bytes> {
    let (table, _) = table_and_hash(key)?;
    Some(stored_in(Space::Locks, table, item_key(key)))
}

fn written(value: &impl Serialize) -> Bytes {
    stored(1, &format::encode(value))
}

pub(super) fn read<T: serde::de::DeserializeOwned>(stored: &Bytes) -> Result<T, Corrupt> {
    format::decode(&stored_item(stored)).map_err(|_| corrupt())
}

pub(super) fn corrupt() -> Corrupt {
    Corrupt { what: "a lock or a decision that does not decode", offset: 0 }
}

#[cfg(test)]
#[path = "transaction_test.rs"]
mod tests;
