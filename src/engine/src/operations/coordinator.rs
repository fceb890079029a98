//! The coordinator of a transaction of writes: it takes the steps of the two-phase commit that `partition::transaction`
//! describes, at the partitions of the items.
//!
//! It keeps nothing: if it is gone, the leaders of the partitions finish what it has begun (`controller::locks`).
//!
//! A step that finds a lock fails at once. Then the whole transaction is tried again, for [`PATIENCE`]. That ends when the
//! client gives up: it may write something newer then, which the transaction must not undo.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};
use watertable_core::{
    model::id::{CallId, GroupId, TransactionId},
    partition::{Answer, Attempt, Reason, Step, Stepped, Write},
};

use crate::node::{Error, Node};

/// How long a transaction that meets locks is tried again.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);
/// Longest pause before that, ms; the first pauses are shorter.
const PAUSE_MS_MAX: u64 = 64;

/// The writes of a transaction, with stored keys.
pub(super) struct Call {
    pub writes: Vec<Write>,
    pub token: Option<TransactionId>,
    /// Identifies the request.
    pub digest: u128,
    /// The client's id for the call, and the number of its attempt.
    pub attempt: Option<(CallId, u32)>,
}

/// How an attempt ended.
enum Tried {
    /// It is committed, with these answers.
    Committed(Vec<Answer>),
    /// An earlier call with the same token was committed.
    Repeated,
    /// Nothing was done, for these reasons.
    Refused(Vec<Option<Reason>>),
    /// Somebody took it for given up.
    Aborted,
}

/// The client that waits for a transaction.
struct Client(watch::Receiver<()>);

impl Client {
    /// Returns once the client has given up.
    async fn gone(&self) {
        let _ = self.0.clone().changed().await; // nothing is ever sent
    }
}

/// Commits a transaction; returns the answers to the writes, unless an earlier call with the same token had done it.
pub(super) async fn commit(node: &Node, call: Call) -> Result<Option<Vec<Answer>>, Error> {
    let (ended, result) = oneshot::channel();
    let (_waits, client) = watch::channel(()); // ends with this future
    let coordinator = node.clone();
    // A task of its own: locks must not stay because a client hangs up.
    node.spawn("transaction", async move {
        let _ = ended.send(attempts(&coordinator, &call, &Client(client)).await); // the client may be gone
    });
    result.await.map_err(|_| Error::Unknown)?
}

async fn attempts(node: &Node, call: &Call, client: &Client) -> Result<Option<Vec<Answer>>, Error> {
    if call.token.is_some_and(|token| node.is_token_used(token, call.digest)) {
        return Err(Error::TokenUsed);
    }
    let began = Instant::now();
    for round in 0.. {
        let id = TransactionId(u128::from(node.random()) << 64 | u128::from(node.random()));
        let (token, home) = (call.token.unwrap_or(id), call.writes[0].key.clone());
        let attempt = Attempt { id, token, home, call: call.attempt };
        let is_late = began.elapsed() >= PATIENCE;
        let (coordinator, since_ms) = (Coordinator { node, call, attempt }, node.now_ms());
        let tried = tokio::select! {
            biased; // nothing more is begun once the client is gone
            () = client.gone() => {
                coordinator.settle(since_ms).await?;
                return Err(Error::Unknown);
            }
            tried = coordinator.run() => tried?,
        };
        match tried {
            Tried::Committed(answers) => {
                if let Some(token) = call.token {
                    node.use_token(token, call.digest);
                }
                return Ok(Some(answers));
            }
            Tried::Repeated => return Ok(None),
            Tried::Refused(reasons) if is_late && reasons.contains(&Some(Reason::InProgress)) => {
                return Err(Error::InProgress);
            }
            Tried::Refused(reasons) if is_late || !are_conflicts(&reasons) => {
                return match coordinator.forbid_earlier().await? {
                    true => Err(Error::Cancelled(reasons)),
                    false => Ok(None),
                };
            }
            Tried::Aborted if is_late => {
                return Err(Error::Unavailable("the transaction took too long, and was given up".to_owned()));
            }
            Tried::Refused(_) | Tried::Aborted => pause(node, round).await,
        }
    }
    Err(Error::Internal)
}

/// Waits a random time, so that transactions that meet each other do not meet again.
pub(super) async fn pause(node: &Node, round: u32) {
    let most = (2 << round.min(5)).min(PAUSE_MS_MAX);
    tokio::time::sleep(Duration::from_millis(1 + node.random() % most)).await;
}

fn are_conflicts(reasons: &[Option<Reason>]) -> bool {
    reasons.iter().flatten().all(|reason| matches!(reason, Reason::Conflict | Reason::InProgress))
}

/// The writes or reads of one partition: their places in the request.
pub(super) type Part = Vec<usize>;

/// Groups keys by partition; the first group is that of the first key.
pub(super) fn parts<'a>(node: &Node, keys: impl Iterator<Item = &'a Bytes>) -> Result<Vec<Part>, Error> {
    let (mut groups, mut parts) = (BTreeMap::<GroupId, usize>::new(), Vec::<Part>::new());
    for (at, key) in keys.enumerate() {
        let place = *groups.entry(node.partition_of(key)?).or_insert(parts.len());
        if place == parts.len() {
            parts.push(Vec::new());
        }
        parts[place].push(at);
    }
    Ok(parts)
}

/// One attempt.
struct Coordinator<'a> {
    node: &'a Node,
    call: &'a Call,
    attempt: Attempt,
}

impl Coordinator<'_> {
    fn writes(&self, part: &Part) -> Vec<Write> {
        part.iter().map(|at| self.call.writes[*at].clone()).collect()
    }

    async fn run(&self) -> Result<Tried, Error> {
        let parts = parts(self.node, self.call.writes.iter().map(|write| &write.key))?;
        let (home, others) = parts.split_first().ok_or(Error::Internal)?;
        let mut answers = vec![Answer::default(); self.call.writes.len()];
        let mut reasons = vec![None; self.call.writes.len()];
        let prepares = others.iter().map(|part| {
            let step = Step::Prepare { attempt: self.attempt.clone(), writes: self.writes(part) };
            self.node.step(&self.call.writes[part[0]].key, step)
        });
        let (mut prepared, mut failed, mut is_refused, mut is_aborted) = (0, None, false, false);
        for (part, result) in others.iter().zip(join_all(prepares).await) {
            match result {
                Ok(Stepped::Done { answers: some, changes }) => {
                    prepared += changes;
                    part.iter().zip(some).for_each(|(at, answer)| answers[*at] = answer);
                }
                Ok(Stepped::Refused(some)) => {
                    is_refused = true;
                    part.iter().zip(some).for_each(|(at, reason)| reasons[*at] = reason);
                }
                Ok(Stepped::Aborted) => is_aborted = true,
                Ok(Stepped::Committed { .. } | Stepped::TokenUsed) => failed = Some(Error::Internal),
                Err(error) => failed = Some(error),
            }
        }
        if let Some(error) = failed {
            self.give_up(others);
            // Nothing is committed yet.
            return Err(if error == Error::Unknown { Error::no_leader() } else { error });
        }
        if is_aborted {
            self.finish(self.attempt.id, others, None).await?;
            return Ok(Tried::Aborted);
        }
        if is_refused {
            self.finish(self.attempt.id, others, None).await?;
            if are_conflicts(&reasons) {
                return Ok(Tried::Refused(reasons));
            }
            return self.judge(home, others, reasons).await;
        }
        self.decide(home, others, prepared, (answers, reasons)).await
    }

    /// Makes sure that no earlier attempt of the call commits after this refusal. Returns whether none has.
    async fn forbid_earlier(&self) -> Result<bool, Error> {
        if self.attempt.call.is_none_or(|(_, number)| number <= 1) {
            return Ok(true);
        }
        let step = Step::Forbid { attempt: self.attempt.clone(), digest: self.call.digest };
        match self.node.step(&self.attempt.home, step).await? {
            Stepped::Done { .. } => Ok(true),
            Stepped::Committed { by, changes } => {
                let parts = parts(self.node, self.call.writes.iter().map(|write| &write.key))?;
                self.finish(by, parts.get(1..).unwrap_or_default(), Some(changes)).await?;
                Ok(false)
            }
            Stepped::TokenUsed => Err(Error::TokenUsed),
            Stepped::Refused(_) | Stepped::Aborted => Err(Error::Internal),
        }
    }

    /// Collects the reasons of the home, too. An earlier call with the same token may be why the writes cannot be done.
    async fn judge(
        &self,
        home: &Part,
        others: &[Part],
        mut reasons: Vec<Option<Reason>>,
    ) -> Result<Tried, Error> {
        let (attempt, writes, digest) = (self.attempt.clone(), self.writes(home), self.call.digest);
        match self.node.step(&self.attempt.home, Step::Judge { attempt, writes, digest }).await? {
            Stepped::Committed { by, changes } => {
                self.finish(by, others, Some(changes)).await?;
                Ok(Tried::Repeated)
            }
            Stepped::TokenUsed => Err(Error::TokenUsed),
            Stepped::Refused(some) => {
                home.iter().zip(some).for_each(|(at, reason)| reasons[*at] = reason);
                Ok(Tried::Refused(reasons))
            }
            Stepped::Done { .. } | Stepped::Aborted => Ok(Tried::Refused(reasons)),
        }
    }

    /// Commits at the home, and tells the other partitions.
    async fn decide(
        &self,
        home: &Part,
        others: &[Part],
        prepared: u32,
        (mut answers, mut reasons): (Vec<Answer>, Vec<Option<Reason>>),
    ) -> Result<Tried, Error> {
        let step = Step::Commit {
            attempt: self.attempt.clone(),
            writes: self.writes(home),
            digest: self.call.digest,
            prepared,
            others: others.iter().map(|part| self.call.writes[part[0]].key.clone()).collect(),
        };
        match self.node.step(&self.attempt.home, step).await {
            Ok(Stepped::Done { answers: some, changes }) => {
                home.iter().zip(some).for_each(|(at, answer)| answers[*at] = answer);
                self.finish(self.attempt.id, others, Some(changes)).await?;
                Ok(Tried::Committed(answers))
            }
            Ok(Stepped::Committed { by, changes }) => {
                if by != self.attempt.id {
                    self.finish(self.attempt.id, others, None).await?;
                }
                self.finish(by, others, Some(changes)).await?;
                Ok(if by == self.attempt.id { Tried::Committed(answers) } else { Tried::Repeated })
            }
            Ok(Stepped::Refused(some)) => {
                self.finish(self.attempt.id, others, None).await?;
                home.iter().zip(some).for_each(|(at, reason)| reasons[*at] = reason);
                Ok(Tried::Refused(reasons))
            }
            Ok(Stepped::TokenUsed) => {
                self.give_up(others);
                Err(Error::TokenUsed)
            }
            Ok(Stepped::Aborted) => {
                self.finish(self.attempt.id, others, None).await?;
                Ok(Tried::Aborted)
            }
            // Whether it is committed will be found out by those who meet its locks.
            Err(Error::Unknown) => Err(Error::Unknown),
            Err(error) => {
                self.give_up(others);
                Err(error)
            }
        }
    }

    /// Does what an attempt has prepared in other partitions, or (without `changes`) removes its locks.
    async fn finish(
        &self,
        attempt: TransactionId,
        parts: &[Part],
        changes: Option<u32>,
    ) -> Result<(), Error> {
        let keys = parts.iter().map(|part| part.iter().map(|at| self.call.writes[*at].key.clone()).collect());
        let finished = join_all(keys.map(|keys| self.node.finish(attempt, keys, changes))).await;
        // Those that are not finished will be, by their leaders. Until then, reads may show the state before.
        finished.into_iter().collect::<Result<(), _>>().map_err(|error| match changes {
            Some(_) => Error::Unknown,
            None => error,
        })
    }

    /// Ends an attempt that was interrupted: it is aborted, unless it is committed already.
    async fn settle(&self, since_ms: u64) -> Result<(), Error> {
        let parts = parts(self.node, self.call.writes.iter().map(|write| &write.key))?;
        let others = parts.get(1..).unwrap_or_default();
        if others.is_empty() {
            return Ok(()); // nothing is locked
        }
        let changes = self.node.outcome(&self.attempt, since_ms).await?;
        self.finish(self.attempt.id, others, changes).await
    }

    /// Removes the locks without keeping the client waiting.
    fn give_up(&self, parts: &[Part]) {
        for part in parts {
            let keys: Vec<Bytes> = part.iter().map(|at| self.call.writes[*at].key.clone()).collect();
            let (node, attempt) = (self.node.clone(), self.attempt.id);
            self.node.spawn("locks", async move {
                let _ = node.finish(attempt, keys, None).await; // else they are removed when they are old
            });
        }
    }
}
