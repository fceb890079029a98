//! The changes that a restore brings for triggers and consumers, because these had not got them yet. Since format 17.
//!
//! They are logged at the beginning of the new table's stream. They change no item, and only the readers that they are due for
//! see them.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{
    Writer,
    id::{DueTicket, TransactionInfo},
};

/// The content of one log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueChanges {
    /// A random number of the attempt that has logged them. An interrupted attempt is repeated from its beginning, and no
    /// reader gets a ticket for it. So no reader sees a change twice.
    pub attempt: u64,
    /// The changes, in order.
    pub changes: Vec<DueChange>,
}

/// A change of the table that was restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DueChange {
    /// One bit for each reader that it is due for.
    pub readers: u128,
    /// The event id that it had.
    pub event_id: u128,
    /// The stored key.
    pub key: Bytes,
    /// Whether the item existed before.
    pub existed: bool,
    /// The encoded item before, if that was logged.
    pub old: Option<Bytes>,
    /// The encoded item after; absent if it was deleted.
    pub new: Option<Bytes>,
    /// Whether the item was deleted because it had expired.
    pub is_expiry: bool,
    /// The transaction that it belonged to.
    pub transaction: Option<TransactionInfo>,
    /// When it was committed, ms since 1970.
    pub committed_ms: u64,
    /// Who made it.
    pub writer: Option<Arc<Writer>>,
}

impl DueChange {
    /// The bytes of its other fields, at most.
    const OVERHEAD_BYTES: usize = 400;

    /// About how many bytes it takes in an entry.
    pub fn bytes(&self) -> usize {
        let images = self.old.iter().chain(&self.new).map(Bytes::len);
        Self::OVERHEAD_BYTES + self.key.len() + images.sum::<usize>()
    }

    /// Whether it is due for the holder of a ticket, if this attempt has logged it.
    pub fn is_for(&self, ticket: DueTicket, attempt: u64) -> bool {
        ticket.attempt == attempt && self.readers & (1 << ticket.slot) != 0
    }
}
