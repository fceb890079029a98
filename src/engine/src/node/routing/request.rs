//! Operations on groups. A node does them itself, or asks another node to do them.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use watertable_core::{
    catalog::{Command, Outcome},
    delivery::TurnRequest,
    expression::ast::Projection,
    health::Condition,
    model::{
        StreamViewType,
        format::{self, Unreadable},
        id::{GroupId, Together, TriggerId},
    },
    partition::{
        Answer, Feed, Followed, Found, Kept, KeyRange, Limits, Page, Reader, Select, Size, Step, Stepped,
        Write,
    },
    stream::{Cursor, Start},
};

use crate::{
    node::{
        Error,
        handle::Inventory,
        shards::copy::{Copied, CopyRequest},
    },
    telemetry::{FunctionCall, LoadSample},
};

/// Reads a page of one partition's items.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Read {
    /// The stored keys to read.
    pub range: KeyRange,
    /// Whether to read them from the last to the first.
    pub reverse: bool,
    /// The page ends with the item that reaches one of these limits.
    pub limits: Limits,
    /// Which items to return, and which parts of them.
    pub select: Select,
    /// Whether to see every write acknowledged before.
    pub consistent: bool,
}

/// An operation on a group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Independent writes; done by the leader.
    Write(Vec<Write>),
    /// A step of a transaction; done by the leader. Since format 5.
    Step(Step),
    /// Items by stored key, all of one moment; done by the leader. Since format 5.
    Together(Vec<Bytes>),
    /// Whether items have not changed since an index of the log, and are not locked; done by the leader. Since format 5.
    Unchanged { keys: Vec<Bytes>, since: u64 },
    /// When the oldest lock was made, ms since 1970; done by the leader. Since format 5.
    OldestLock,
    /// Items by stored key, or parts of them; done by the leader if `consistent`, else by any replica.
    Get { keys: Vec<Bytes>, projection: Option<Projection>, consistent: bool },
    /// A page of items.
    Read(Read),
    /// The cursor at which a reader of a shard starts.
    Locate { stream_ms: u64, start: Start },
    /// Records of a shard; done by the leader if `consistent`, else by any replica.
    Records(RecordsRequest),
    /// A page of items as of one index of the log; done by any replica.
    Copy(CopyRequest),
    /// The number of items and their bytes; done by any replica.
    Count,
    /// The sizes of local indexes; done by any replica.
    LocalIndexSizes,
    /// Stores the progress of readers of the partition's shards; done by the leader.
    Keep(Vec<(Reader, Option<Kept>)>),
    /// The progress of a reader, as far as the asked replica knows.
    Progress(Reader),
    /// Changes of a global index, for one of its partitions; done by the leader.
    Feed(Feed),
    /// How far a partition of a global index has followed a partition of its table; done by the leader.
    Followed(GroupId),
    /// A command for the catalog; done by its leader.
    Command(Command),
    /// The index up to which the catalog is applied, everything acknowledged included; done by its leader.
    CatalogIndex,
    /// The counters and sizes of the asked node.
    Vitals,
    /// The condition of the asked node and its replicas.
    Condition,
    /// The inventory of the asked node.
    Inventory,
    /// The load of the asked node from this time on, ms since 1970. Older versions do not answer.
    Load(u64),
    /// The asked node's last calls of a trigger's function. Older versions do not answer.
    FunctionCalls(TriggerId),
    /// Asks for a turn to call a function, renews it or ends it; done by the catalog's leader. Since format 8.
    Turn(TurnRequest),
}

impl Operation {
    /// Whether it may change items.
    pub fn writes(&self) -> bool {
        matches!(self, Self::Write(_) | Self::Step(_))
    }

    /// Whether its result is about one item at most, so that it can share a stream with other calls.
    pub fn is_small(&self) -> bool {
        match self {
            Self::Write(writes) => writes.len() == 1,
            Self::Get { keys, .. } => keys.len() == 1,
            _ => false,
        }
    }
}

/// Asks for records of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordsRequest {
    /// The partition.
    pub group: GroupId,
    /// The stream.
    pub stream_ms: u64,
    /// Where to read; `None`: at the trim horizon.
    pub cursor: Option<Cursor>,
    /// Maximum number of records.
    pub records_max: usize,
    /// Approximate maximum of bytes.
    pub bytes_max: usize,
    /// How long to wait for the first record, milliseconds.
    pub wait_ms: u64,
    /// Whether to see every change acknowledged before; only the leader can do that.
    pub consistent: bool,
}

/// Records of a shard, as logged (images encoded).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Changes {
    /// The changes.
    pub changes: Vec<LoggedChange>,
    /// Where to continue; `None`: the shard is closed and has no more records.
    pub next: Option<Cursor>,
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
    #[serde(default)]
    pub together: Option<Together>,
}

/// A page of records.
#[derive(Clone, Debug)]
pub struct RecordsPage {
    /// The records.
    pub records: Vec<watertable_core::stream::Record>,
    /// Which images the records contain.
    pub view_type: StreamViewType,
    /// Where to continue; `None`: the shard is closed and has no more records.
    pub next: Option<Cursor>,
}

/// The result of an operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Done {
    Write(Vec<Result<Answer, Error>>),
    Step(Stepped),
    /// Encoded items, and the index of the log they are at least as new as; absent: some are locked.
    Together(Option<(Vec<Option<Bytes>>, u64)>),
    Unchanged(bool),
    OldestLock(Option<u64>),
    Get(Vec<Option<Found>>),
    Page(Page),
    Locate(Cursor),
    Records(Changes),
    Copied(Copied),
    /// The number of items, and their bytes.
    Count(u64, u64),
    /// The sizes of local indexes, by number.
    LocalIndexSizes(BTreeMap<u8, Size>),
    Kept,
    Progress(Option<Kept>),
    Followed(Option<Followed>),
    /// The outcome, and the index of the command's entry.
    Command(Outcome, u64),
    CatalogIndex(u64),
    Vitals(Vitals),
    Condition(Condition),
    Inventory(Inventory),
    Load(Vec<LoadSample>),
    FunctionCalls(Vec<FunctionCall>),
    /// Whether the call has a turn.
    Turn(bool),
}

/// The counters of a node since it started, and its sizes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vitals {
    /// Writes done.
    pub writes: u64,
    /// Writes answered no.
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
