//! An attempt of a transaction, and the context in which a partition evaluates its steps.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Checkpoints, DecisionKeys, Indexes};
use crate::model::id::{CallId, TransactionId};

/// One attempt of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionAttempt {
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

/// Where and when a step is evaluated.
#[derive(Clone, Copy)]
pub struct StepContext<'a> {
    /// The first hash of the partition.
    pub first_hash: u64,
    /// Where the partition has its decisions.
    pub decision_keys: DecisionKeys,
    /// The time stamp of the entry, ms since 1970.
    pub now_ms: u64,
    /// The leader's clock, likewise. The stamp may have just leapt far ahead of it, to that of another partition.
    pub clock_ms: u64,
    /// Whether the stream shows old images.
    pub wants_old: bool,
    /// Whether the partition may have locks.
    pub has_locks: bool,
    /// The indexes of the table.
    pub indexes: &'a Indexes,
    /// The readers of the partition's shards.
    pub readers: &'a Checkpoints,
}
