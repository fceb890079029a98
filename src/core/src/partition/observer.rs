//! Lets the simulator see what is committed.

use std::sync::Arc;

use super::Entry;
use crate::model::{
    HashRange,
    id::{GroupId, TableId},
};

/// Is called with each entry before a replica applies it. So it sees an entry once for each replica, and again after a
/// restart.
pub type Observer = Arc<dyn Fn(CommittedEntry<'_>) + Send + Sync>;

/// A committed entry of a partition's log.
#[derive(Clone, Copy, Debug)]
pub struct CommittedEntry<'a> {
    /// The partition.
    pub group: GroupId,
    /// Its table.
    pub table: TableId,
    /// Its hashes.
    pub range: HashRange,
    /// The index of the entry.
    pub index: u64,
    /// The entry; `None`: one of Raft's own.
    pub entry: Option<&'a Entry>,
}
