//! What is stored of a copy, as JSON. Version 0.3 reads and writes the same, without the members that have defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Key, Report};

/// What a copy follows. It never changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Origin {
    /// The addresses of the source, when the copy began.
    pub endpoints: Vec<String>,
    /// The address of its streams, if that was given.
    #[serde(default)]
    pub streams_endpoint: Option<String>,
    /// Its table.
    pub table: String,
    pub(crate) stream_arn: String,
    /// The names of the key attributes.
    pub(crate) key: Vec<String>,
    /// The attribute of the source's time to live. That of the copy is off until it is promoted.
    pub expiry: Option<String>,
    pub(crate) retention_ms: u64,
    /// About how many items the source had.
    pub items: u64,
    pub(crate) segments: u32,
    /// A time before the scan began, by the source's clock.
    pub(crate) began_ms: u64,
    /// The shards that had no children then. Their ancestors are older than the scan.
    pub(crate) leaves: Vec<String>,
    /// The sequence number after which each of them is read, if the source names one.
    #[serde(default)]
    pub(crate) starts: BTreeMap<String, String>,
    /// The timeline of the source's table, if the source is Watertable. A recovery there begins another.
    #[serde(default)]
    pub(crate) timeline: u64,
}

impl Origin {
    /// Whether every shard is read from a sequence number, at a source that refuses this just if later records are trimmed.
    pub(crate) fn is_exact(&self) -> bool {
        !self.starts.is_empty()
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SegmentProgress {
    /// The key of the last item.
    pub after: Option<Key>,
    pub items: u64,
    pub is_done: bool,
}

/// Times are by the source's clock.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ShardProgress {
    pub parent: Option<String>,
    /// The sequence number of the last record that was read.
    pub after: Option<String>,
    /// No older record is unread. Unless the source confirms the ends of its shards, this is an estimate.
    pub read_ms: u64,
    /// No older record is in the spool.
    pub applied_ms: u64,
    pub is_read: bool,
    /// How many batches were spooled, and how many of these are applied.
    pub spooled: u64,
    pub unspooled: u64,
    /// Like `read_ms`, but never an estimate.
    #[serde(default)]
    pub proved_ms: u64,
    /// When a page of it or of an ancestor was last read. A follower that is behind reads long after `read_ms`.
    #[serde(default)]
    pub asked_ms: u64,
    /// When it was last listed as open. The records of its children are later.
    #[serde(default)]
    pub open_ms: u64,
    /// Whether it is proved that no record of it or of its ancestors was trimmed before it was read.
    #[serde(default)]
    pub is_whole: bool,
}

impl ShardProgress {
    pub(crate) fn is_applied(&self) -> bool {
        self.unspooled == self.spooled
    }

    pub(crate) fn is_done(&self) -> bool {
        self.is_read && self.is_applied()
    }
}

/// Something that is stored with a version, which rises with each change. Version 0: it is not stored.
#[derive(Clone, Debug)]
pub(crate) enum Entry {
    Lease(Report),
    Segment(u32, SegmentProgress),
    Shard(String, ShardProgress),
}
