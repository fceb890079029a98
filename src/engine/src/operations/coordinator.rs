//! The coordinator of a transaction of writes: it takes the steps of the two-phase commit that `partition::transaction`
//! describes, at the partitions of the items.
//!
//! It stores nothing: if it fails, the leaders of the partitions finish what it has begun (`controller::locks`).
//!
//! A step that finds a lock fails at once. Then the whole transaction is tried again, for [`RETRY_TIMEOUT`]. That ends when the
//! client gives up: it may write something newer then, which the transaction must not undo.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};
use watertable_core::{
    backoff::Backoff,
    model::id::{CallId, GroupId, TransactionId},
    partition::{
        CancelReason, Commit, ItemWriteOutput, StepResult, TransactionAttempt, TransactionStep, Write,
    },
};

use super::bug;
use crate::node::{Error, Node, note_write};

/// How long a transaction that conflicts with locks is retried.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest pauses between attempts.
const BACKOFF: Backoff = Backoff::from_millis(2, 64);

/// The writes of a transaction, with stored keys.
pub(super) struct Transaction {
    pub writes: Vec<Write>,
    pub token: Option<TransactionId>,
    /// Identifies the request.
    pub digest: u128,
    /// The client's id for the call, and the number of its attempt.
    pub attempt: Option<(CallId, u32)>,
}

/// How an attempt ended.
enum Outcome {
    /// It is committed, with these results.
    Committed(Vec<ItemWriteOutput>),
    /// An earlier call with the same token was committed.
    Repeated,
    /// Nothing was done, for these reasons.
    Refused(Vec<Option<CancelReason>>),
    /// Another node considered it abandoned and aborted it, or a split has parted the items of one step.
    Aborted,
}

/// The client that waits for a transaction.
struct Client(watch::Receiver<()>);

impl Client {
    /// Returns once the client has given up.
    async fn disconnected(&self) {
        let _ = self.0.clone().changed().await; // nothing is ever sent
    }
}

/// Commits a transaction; returns the results of the writes, unless an earlier call with the same token had done it.
pub(super) async fn commit(
    node: &Node,
    mut transaction: Transaction,
) -> Result<Option<Vec<ItemWriteOutput>>, Error> {
    let _permit = node.admit_writes(&mut transaction.writes).await?;
    let (sender, result) = oneshot::channel();
    let (_connected, client) = watch::channel(()); // ends with this future
    let coordinator = node.clone();
    // A task of its own: locks must not stay because a client hangs up.
    node.spawn("transaction", async move {
        let _ = sender.send(retry(&coordinator, &transaction, &Client(client)).await); // the client may be gone
    });
    let result = result.await;
    note_write();
    result.map_err(|_| Error::Unknown)?
}

async fn retry(
    node: &Node,
    transaction: &Transaction,
    client: &Client,
) -> Result<Option<Vec<ItemWriteOutput>>, Error> {
    if transaction.token.is_some_and(|token| node.is_token_used(token, transaction.digest)) {
        return Err(Error::TokenUsed);
    }
    let (started, mut round) = (Instant::now(), 0);
    loop {
        let id = TransactionId(u128::from(node.random()) << 64 | u128::from(node.random()));
        let (token, home) = (transaction.token.unwrap_or(id), transaction.writes[0].key.clone());
        let attempt = TransactionAttempt { id, token, home, call: transaction.attempt };
        let is_late = started.elapsed() >= RETRY_TIMEOUT;
        let (coordinator, since_ms) = (Coordinator { node, transaction, attempt }, node.now_ms());
        let outcome = tokio::select! {
            biased; // nothing more is begun once the client is gone
            () = client.disconnected() => {
                coordinator.resolve(since_ms).await?;
                return Err(Error::Unknown);
            }
            outcome = coordinator.run() => match outcome {
                Err(Error::Moved) => Outcome::Aborted,
                outcome => outcome?,
            },
        };
        match outcome {
            Outcome::Committed(results) => {
                if let Some(token) = transaction.token {
                    node.record_token(token, transaction.digest);
                }
                return Ok(Some(results));
            }
            Outcome::Repeated => return Ok(None),
            Outcome::Refused(reasons) if is_late && reasons.contains(&Some(CancelReason::InProgress)) => {
                return Err(Error::InProgress);
            }
            Outcome::Refused(reasons) if is_late || !are_conflicts(&reasons) => {
                return match coordinator.forbid_earlier().await? {
                    true => Err(Error::Cancelled(reasons)),
                    false => Ok(None),
                };
            }
            Outcome::Aborted if is_late => {
                return Err(Error::Unavailable("the transaction took too long, and was given up".to_owned()));
            }
            Outcome::Refused(_) | Outcome::Aborted => back_off(node, round).await,
        }
        round += 1;
    }
}

/// Waits a random time, so that conflicting transactions do not conflict again.
pub(super) async fn back_off(node: &Node, round: u32) {
    let max_ms = BACKOFF.nth(round).as_millis() as u64;
    tokio::time::sleep(Duration::from_millis(1 + node.random() % max_ms)).await;
}

fn are_conflicts(reasons: &[Option<CancelReason>]) -> bool {
    reasons.iter().flatten().all(|reason| matches!(reason, CancelReason::Conflict | CancelReason::InProgress))
}

/// The writes or reads of one partition: their positions in the request.
pub(super) type Part = Vec<usize>;

/// Groups keys by partition; the first group is that of the first key.
pub(super) fn group_by_partition<'a>(
    node: &Node,
    keys: impl Iterator<Item = &'a Bytes>,
) -> Result<Vec<Part>, Error> {
    let (mut groups, mut parts) = (BTreeMap::<GroupId, usize>::new(), Vec::<Part>::new());
    for (at, key) in keys.enumerate() {
        let position = *groups.entry(node.partition_of(key)?).or_insert(parts.len());
        if position == parts.len() {
            parts.push(Vec::new());
        }
        parts[position].push(at);
    }
    Ok(parts)
}

/// One attempt.
struct Coordinator<'a> {
    node: &'a Node,
    transaction: &'a Transaction,
    attempt: TransactionAttempt,
}

impl Coordinator<'_> {
    fn parts(&self) -> Result<Vec<Part>, Error> {
        group_by_partition(self.node, self.transaction.writes.iter().map(|write| &write.key))
    }

    fn keys(&self, part: &Part) -> Vec<Bytes> {
        part.iter().map(|at| self.transaction.writes[*at].key.clone()).collect()
    }

    fn writes(&self, part: &Part) -> Vec<Write> {
        part.iter().map(|at| self.transaction.writes[*at].clone()).collect()
    }

    async fn run(&self) -> Result<Outcome, Error> {
        let parts = self.parts()?;
        let (home, others) = parts.split_first().ok_or_else(|| bug("a transaction has no writes"))?;
        let mut results = vec![ItemWriteOutput::default(); self.transaction.writes.len()];
        let mut reasons = vec![None; self.transaction.writes.len()];
        let prepares = others.iter().map(|part| {
            let step = TransactionStep::Prepare { attempt: self.attempt.clone(), writes: self.writes(part) };
            self.node.execute_step(&self.transaction.writes[part[0]].key, step)
        });
        let mut prepared = Commit { changes: 0, stamp_ms: None };
        let (mut failed, mut is_refused, mut is_aborted) = (None, false, false);
        for (part, result) in others.iter().zip(join_all(prepares).await) {
            match result {
                Ok(StepResult::Done { outputs: part_results, changes, stamp_ms }) => {
                    prepared = Commit {
                        changes: prepared.changes + changes,
                        stamp_ms: prepared.stamp_ms.max(stamp_ms),
                    };
                    part.iter().zip(part_results).for_each(|(at, result)| results[*at] = result);
                }
                Ok(StepResult::Rejected(part_results)) => {
                    is_refused = true;
                    part.iter().zip(part_results).for_each(|(at, reason)| reasons[*at] = reason);
                }
                Ok(StepResult::Aborted) => is_aborted = true,
                Ok(StepResult::Committed { .. } | StepResult::TokenUsed) => {
                    failed = Some(bug("unexpected result of Prepare"))
                }
                Err(error) => failed = Some(error),
            }
        }
        if let Some(error) = failed {
            self.unlock_in_background(others);
            // Nothing is committed yet.
            let unconfirmed = || Error::Unavailable("a partition did not confirm its locks".to_owned());
            return Err(if error == Error::Unknown { unconfirmed() } else { error });
        }
        if is_aborted {
            self.finish(self.attempt.id, others, None).await?;
            return Ok(Outcome::Aborted);
        }
        if is_refused {
            self.finish(self.attempt.id, others, None).await?;
            if are_conflicts(&reasons) {
                return Ok(Outcome::Refused(reasons));
            }
            return self.collect_reasons(home, others, reasons).await;
        }
        self.commit(home, others, prepared, results).await
    }

    /// Makes sure that no earlier attempt of the call commits after this refusal. Returns whether none has.
    async fn forbid_earlier(&self) -> Result<bool, Error> {
        if self.attempt.call.is_none_or(|(_, number)| number <= 1) {
            return Ok(true);
        }
        let step = TransactionStep::Forbid { attempt: self.attempt.clone(), digest: self.transaction.digest };
        match self.node.execute_step(&self.attempt.home, step).await? {
            StepResult::Done { .. } => Ok(true),
            StepResult::Committed { by, changes, stamp_ms } => {
                let parts = self.parts()?;
                self.finish(by, parts.get(1..).unwrap_or_default(), Some(Commit { changes, stamp_ms }))
                    .await?;
                Ok(false)
            }
            StepResult::TokenUsed => Err(Error::TokenUsed),
            StepResult::Rejected(_) | StepResult::Aborted => Err(bug("unexpected result of Forbid")),
        }
    }

    /// Collects the home partition's reasons, too. An earlier call with the same token may be why the writes cannot be done.
    async fn collect_reasons(
        &self,
        home: &Part,
        others: &[Part],
        mut reasons: Vec<Option<CancelReason>>,
    ) -> Result<Outcome, Error> {
        let (attempt, writes, digest) = (self.attempt.clone(), self.writes(home), self.transaction.digest);
        match self
            .node
            .execute_step(&self.attempt.home, TransactionStep::Validate { attempt, writes, digest })
            .await?
        {
            StepResult::Committed { by, changes, stamp_ms } => {
                self.finish(by, others, Some(Commit { changes, stamp_ms })).await?;
                Ok(Outcome::Repeated)
            }
            StepResult::TokenUsed => Err(Error::TokenUsed),
            StepResult::Rejected(part_results) => {
                home.iter().zip(part_results).for_each(|(at, reason)| reasons[*at] = reason);
                Ok(Outcome::Refused(reasons))
            }
            StepResult::Done { .. } | StepResult::Aborted => Ok(Outcome::Refused(reasons)),
        }
    }

    /// Commits at the home partition, then at the others.
    async fn commit(
        &self,
        home: &Part,
        others: &[Part],
        prepared: Commit,
        mut results: Vec<ItemWriteOutput>,
    ) -> Result<Outcome, Error> {
        let step = TransactionStep::Commit {
            attempt: self.attempt.clone(),
            writes: self.writes(home),
            digest: self.transaction.digest,
            prepared: prepared.changes,
            prepared_ms: prepared.stamp_ms,
            others: others.iter().map(|part| self.transaction.writes[part[0]].key.clone()).collect(),
        };
        match self.node.execute_step(&self.attempt.home, step).await {
            Ok(StepResult::Done { outputs: part_results, changes, stamp_ms }) => {
                home.iter().zip(part_results).for_each(|(at, result)| results[*at] = result);
                self.finish(self.attempt.id, others, Some(Commit { changes, stamp_ms })).await?;
                Ok(Outcome::Committed(results))
            }
            Ok(StepResult::Committed { by, changes, stamp_ms }) => {
                if by != self.attempt.id {
                    self.finish(self.attempt.id, others, None).await?;
                }
                self.finish(by, others, Some(Commit { changes, stamp_ms })).await?;
                Ok(if by == self.attempt.id { Outcome::Committed(results) } else { Outcome::Repeated })
            }
            Ok(StepResult::Rejected(part_results)) => {
                self.finish(self.attempt.id, others, None).await?;
                let mut reasons = vec![None; self.transaction.writes.len()];
                home.iter().zip(part_results).for_each(|(at, reason)| reasons[*at] = reason);
                Ok(Outcome::Refused(reasons))
            }
            Ok(StepResult::TokenUsed) => {
                self.unlock_in_background(others);
                Err(Error::TokenUsed)
            }
            Ok(StepResult::Aborted) => {
                self.finish(self.attempt.id, others, None).await?;
                Ok(Outcome::Aborted)
            }
            // Whoever runs into its locks finds out whether it is committed.
            Err(Error::Unknown) => Err(Error::Unknown),
            Err(error) => {
                self.unlock_in_background(others);
                Err(error)
            }
        }
    }

    /// Applies what an attempt has prepared in other partitions, or (without a commit) removes its locks.
    async fn finish(
        &self,
        attempt: TransactionId,
        parts: &[Part],
        commit: Option<Commit>,
    ) -> Result<(), Error> {
        let finished =
            join_all(parts.iter().map(|part| self.node.finish_transaction(attempt, self.keys(part), commit)))
                .await;
        // Those that are not finished will be, by their leaders. Until then, reads may show the state before.
        finished.into_iter().collect::<Result<(), _>>().map_err(|error| match commit {
            Some(_) => Error::Unknown,
            None => error,
        })
    }

    /// Ends an attempt that was interrupted: it is aborted, unless it is committed already.
    async fn resolve(&self, since_ms: u64) -> Result<(), Error> {
        let parts = self.parts()?;
        let others = parts.get(1..).unwrap_or_default();
        if others.is_empty() {
            return Ok(()); // nothing is locked
        }
        let commit = self.node.resolve_transaction(&self.attempt, since_ms).await?;
        self.finish(self.attempt.id, others, commit).await
    }

    /// Removes the locks without keeping the client waiting.
    fn unlock_in_background(&self, parts: &[Part]) {
        for part in parts {
            let (node, attempt, keys) = (self.node.clone(), self.attempt.id, self.keys(part));
            self.node.spawn("locks", async move {
                let _ = node.finish_transaction(attempt, keys, None).await; // else they are removed when they are old
            });
        }
    }
}
