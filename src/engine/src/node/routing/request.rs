//! The types of requests between nodes, and of their responses. `wire` pairs them up. Field names are the wire format.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use watertable_core::{
    expression::ast::Projection,
    model::{
        Writer,
        format::{self, Unreadable},
        id::{GroupId, TableId, Timeline, TransactionInfo, TriggerId},
    },
    partition::{Checkpoint, DueTicket, KeyRange, PageLimits, ReaderId, Select, Write},
    planner::Usage,
    stream::{Cursor, EraId, Mark, Start},
};

/// Executes independent writes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WriteItems(pub Vec<Write>);

/// Reads items, or parts of them, by stored key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetItems {
    pub keys: Vec<Bytes>,
    pub projection: Option<Projection>,
    pub consistent: bool,
}

/// Reads a page of one partition's items.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ItemPageRequest {
    /// The stored keys to read.
    pub range: KeyRange,
    /// Whether to read them from the last to the first.
    pub reverse: bool,
    /// The page ends with the item that reaches one of these limits.
    pub limits: PageLimits,
    /// Which items to return, and which parts of them.
    pub select: Select,
    /// Whether to see every write acknowledged before.
    pub consistent: bool,
}

/// Reads the number of items, and their bytes.
#[derive(Clone, Debug, Default)]
pub(crate) struct CountItems;

/// Reads the sizes of local indexes, by number.
#[derive(Clone, Debug, Default)]
pub(crate) struct GetLocalIndexSizes;

/// Reads encoded items by stored key as of one moment, with an index of the log that they are at least as new as.
/// Responds with `None` if any is locked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetAtomically(pub Vec<Bytes>);

/// Checks that items are not locked, and have not changed since an index of the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CheckUnchanged {
    pub keys: Vec<Bytes>,
    pub since: u64,
}

/// Reads when the oldest lock was taken, ms since 1970.
#[derive(Clone, Debug, Default)]
pub(crate) struct GetOldestLock;

/// Makes a leader refuse transactions with other partitions for a few seconds, because its table is about to be deleted. The
/// response says whether other tables have finished all transactions that the partition has committed.
#[derive(Clone, Debug, Default)]
pub(crate) struct FenceTransactions;

/// Finds the cursor at which a reader of a shard starts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Locate {
    pub stream_ms: u64,
    pub start: Start,
    /// See [`RecordsRequest::sees_backlog`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sees_backlog: bool,
}

/// Stores the checkpoints of readers of the partition's shards; `None` deletes a reader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SaveCheckpoints(pub Vec<(ReaderId, Option<Checkpoint>)>);

/// Reads a reader's checkpoint, as far as the replica knows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetCheckpoint(pub ReaderId);

/// Reads a trigger's checkpoint in a sealed partition. Those of consumers have gone to its first child.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetSealedCheckpoint(pub ReaderId);

/// Reads all recent calls of a sealed partition at once. It is sent only before format 18.
#[derive(Clone, Debug, Default)]
pub(crate) struct GetRecentCalls;

/// Reads a page of the recent calls of a sealed partition. Since format 18.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetCallsPage {
    /// The last key of the page before; `None`: this is the first page.
    pub after: Option<u64>,
}

/// Asks a node where a stream's shards have rolled over after a time, ms since 1970, in its replicas.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetRollovers {
    pub table: TableId,
    pub stream_ms: u64,
    pub after_ms: u64,
}

/// Asks a replica who leads its partition, and in which term.
#[derive(Clone, Debug, Default)]
pub(crate) struct GetLeader;

/// Trims the records of a sealed partition that are only in the archive.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrimOffloaded;

/// Asks a node which of these partitions have their items on its disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetDurable(pub Vec<GroupId>);

/// Reads how far a partition of a global index has followed a partition of its table.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct GetIndexPosition {
    pub source: GroupId,
}

/// Reads the catalog's applied index, which includes everything acknowledged.
#[derive(Clone, Debug, Default)]
pub(crate) struct GetCatalogIndex;

/// Runs the planner, without executing its plan.
#[derive(Clone, Debug, Default)]
pub(crate) struct GetPlan;

/// Reads the size and load of a node's replicas: all of one table, or else those that are large or busy.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetUsage {
    pub table: Option<TableId>,
}

/// The response to [`GetUsage`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UsageReport {
    /// The free space on the node's disk.
    pub free_bytes: u64,
    pub partitions: Vec<(GroupId, Usage)>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct GetVitals;

#[derive(Clone, Debug, Default)]
pub(crate) struct GetCondition;

#[derive(Clone, Debug, Default)]
pub(crate) struct GetInventory;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct GetLoad {
    pub since_ms: u64,
}

/// Reads a node's latest calls of a trigger's function.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetFunctionCalls(pub TriggerId);

/// Reads a page of a partition's items as of one index of the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyRequest {
    /// The last stored key of the previous page; `None`: start at the first item.
    #[serde(rename = "behind")]
    pub after: Option<Bytes>,
    pub items_max: usize,
    /// The page must be as of this index of the log or a later one.
    #[serde(rename = "at_least")]
    pub min_index: u64,
}

/// The response to a [`CopyRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CopyPage {
    /// The page shows the items as of this index of the log.
    pub index: u64,
    /// Stored keys and encoded items, in the order of the keys.
    pub items: Vec<(Bytes, Bytes)>,
    pub is_last: bool,
    /// Whether the partition was sealed at `index`. The page then has no items.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sealed: bool,
    /// The mark of `index`. Since format 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<Mark>,
}

/// Reads records of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordsRequest {
    pub group: GroupId,
    pub stream_ms: u64,
    /// Reads only from this opening or rollover up to the next; absent: across rollovers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opened: Option<u64>,
    /// Where to read; `None`: at the trim horizon.
    pub cursor: Option<Cursor>,
    pub records_max: usize,
    /// Approximate maximum of bytes.
    pub bytes_max: usize,
    /// How long to wait for the first record, milliseconds.
    pub wait_ms: u64,
    /// Whether an entry without records ends the wait, too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wakes_at_any_entry: bool,
    /// Whether to see every change acknowledged before; only the leader can do that.
    pub consistent: bool,
    /// No later entry is read. Since format 15.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_index: Option<u64>,
    /// The timeline that the reader knows. A replica that knows a later one refuses. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline: Option<Timeline>,
    /// The ticket of a restored reader. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due: Option<DueTicket>,
    /// Whether it is for a registered reader, which also gets the expired records that are still kept. Since format 18.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sees_backlog: bool,
    /// The last entry that the reader may have seen. A replica whose log has lost it refuses. Since format 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<Mark>,
}

/// Records of a shard, as logged (images encoded).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChangePage {
    pub changes: Vec<LoggedChange>,
    /// Where to continue; `None`: the shard is closed and has no more records.
    pub next: Option<Cursor>,
    /// The mark of the page's end. Absent if the replica is behind the reader, and so cannot confirm its mark. Since format 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<Mark>,
}

/// A change with its position in the log and its time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LoggedChange {
    pub index: u64,
    pub ordinal: u32,
    pub now_ms: u64,
    /// The stored key.
    pub key: Bytes,
    pub existed: bool,
    pub old: Option<Bytes>,
    pub new: Option<Bytes>,
    /// Whether the item was deleted because it had expired.
    #[serde(default)]
    pub is_expiry: bool,
    /// The transaction that it belongs to.
    #[serde(default, rename = "together")]
    pub transaction: Option<TransactionInfo>,
    /// The stamp of that transaction's commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub committed_ms: Option<u64>,
    /// The salt of its entry. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salt: Option<u64>,
    /// Who made it. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writer: Option<Arc<Writer>>,
    /// The id that it had in the table from which it was restored. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_id: Option<u128>,
    /// The era of its entry. Since format 18.
    #[serde(default, skip_serializing_if = "EraId::is_first")]
    pub era: EraId,
}

/// The counters of a node since it started, and its sizes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vitals {
    /// Writes that succeeded.
    pub writes: u64,
    /// Writes that were rejected.
    pub writes_rejected: u64,
    /// Writes that did not happen.
    pub writes_unavailable: u64,
    /// Writes whose outcome is unknown.
    pub writes_unknown: u64,
    /// Reads of items.
    pub reads: u64,
    /// Stream records read.
    pub stream_records: u64,
    /// Disk taken by the log, bytes.
    pub log_bytes: u64,
    /// Disk taken by the items, bytes.
    pub items_bytes: u64,
    /// Entries logged and not yet readable, in the partition that has most of them.
    pub stream_lag_entries: u64,
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Bytes {
    format::encode(value).into()
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Unreadable> {
    format::decode(bytes)
}
