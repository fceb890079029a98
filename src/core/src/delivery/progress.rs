//! How far a trigger has come in a shard: what another node needs in order to continue.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::stream::Cursor;

/// How far one lane of a shard has come.
///
/// Everything before `next` is delivered or given up. `pending` are the batches that were already cut after it, so that
/// another node makes the same batches and knows how often they were tried.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaneProgress {
    /// Where to continue; `None`: at the trim horizon, wherever that is then.
    pub next: Option<Cursor>,
    /// The batches being tried, in order. They follow each other without a gap.
    #[serde(rename = "tries")]
    pub pending: Vec<BatchProgress>,
    /// The open tumbling window, if its state is small. `next` is its first record then: without this field, as in
    /// version 0.2, the window begins again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<Box<WindowProgress>>,
}

/// How far a tumbling window has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowProgress {
    /// Its first moment, ms since 1970.
    pub start_ms: u64,
    /// Its length, milliseconds.
    pub length_ms: u64,
    /// The state that the function returned last, as JSON.
    pub state: Bytes,
    /// Whether the next call is its last.
    pub is_closing: bool,
    /// The records that the state includes, and the batches after them.
    pub within: LaneProgress,
}

impl LaneProgress {
    /// A lane that has cut no batch after this cursor.
    pub fn at(next: Option<Cursor>) -> Self {
        Self { next, ..Self::default() }
    }

    /// Whether lanes that continue from either would call the function with the same records first.
    pub fn has_same_batch(&self, other: &Self) -> bool {
        let bounds = |lane: &Self| {
            let lane = lane.window.as_ref().map_or(lane, |window| &window.within);
            (lane.next, lane.pending.first().map(|batch| batch.to))
        };
        bounds(self) == bounds(other)
    }
}

/// A batch, or a part of one, with which the function is to be called, or was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchProgress {
    /// Its last record.
    pub to: Cursor,
    /// How many of its failures count against the retry limit.
    pub attempts: u32,
    /// How often the function was called with it, also in larger batches.
    pub calls: u32,
}

/// How far the items of a partition are copied to a trigger's function. Items are copied in the order of their stored keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyProgress {
    /// The items up to this key are delivered or given up; `None`: no item is.
    pub after: Option<Bytes>,
    /// The function may have got the items up to this key, so it must get their changes; `None`: it has got no item.
    pub sent_to: Option<Bytes>,
    /// Random. With an item's key, it makes the event id of the item's record.
    pub salt: u64,
}

impl CopyProgress {
    /// A copy that has not begun.
    pub fn new(salt: u64) -> Self {
        Self { after: None, sent_to: None, salt }
    }

    /// The event id of an item's record. It is the same if the item is sent again, even by a restored trigger.
    pub fn event_id(&self, item_key: &[u8]) -> u128 {
        xxh3_128_with_seed(item_key, self.salt)
    }
}
