//! The decisions, as state machines without IO. Each says which requests to make, and takes their responses.
//!
//! ```text
//! Promotion ─┬─ Follower ─┬─ Lease
//!            │            └─ Replication ─┬─ Segment …
//!            └─ Comparison                ├─ Listing (`lineage`)
//!                                         └─ Shard …
//! ```
//!
//! Each [`Task`] has at most one request under way, and changes its state only when the response says that this is done. So a
//! request that fails is simply made again.

mod comparison;
mod follower;
mod lease;
mod lineage;
mod promotion;
mod replication;
mod segment;
mod shard;

use std::{num::NonZero, sync::Arc};

pub use self::{
    comparison::{Compared, Comparison, Difference},
    follower::Follower,
    promotion::{Promotion, Stage},
};
use crate::{
    Error, Key,
    item::{Row, Write},
    progress::Entry,
};

/// The pause before a request that has failed is made again.
const RETRY_MS: u64 = 250;

/// A state machine that waits for responses.
pub(crate) trait Machine {
    type Output;

    /// The requests that are due, or the result. It is called after each response, and several times a second.
    fn poll(&mut self, now: Now) -> Poll<Self::Output>;

    fn on_response(&mut self, ticket: Ticket, response: Result<Response, Failure>, now: Now);
}

pub(crate) enum Poll<T> {
    Send(Vec<(Ticket, Request)>),
    Done(Result<T, Error>),
}

/// One moment by three clocks, in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Now {
    pub monotonic_ms: u64,
    pub source_ms: u64,
    pub destination_ms: u64,
}

/// Whose request it is.
#[derive(Clone, Debug)]
pub(crate) struct Ticket {
    /// Work that was given up has an earlier turn, and its responses are dropped.
    pub turn: u64,
    pub task: Task,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Task {
    Lease,
    Progress,
    Listing,
    Forgetting,
    Segment(u32),
    Shard(String),
    ComparedSegment(u32),
    Recheck,
}

/// One of the two tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The one that is followed.
    Source,
    /// The one that follows.
    Copy,
}

#[derive(Clone, Debug)]
pub(crate) enum Request {
    DescribeSource,
    ListShards {
        after: Option<String>,
    },
    /// After a sequence number; without one, at the trim horizon.
    GetIterator {
        shard: String,
        after: Option<String>,
    },
    GetRecords {
        iterator: String,
    },
    Scan {
        side: Side,
        segment: u32,
        segments: u32,
        after: Option<Key>,
        limit: Option<u32>,
    },
    GetItems {
        side: Side,
        keys: Vec<Key>,
    },
    GetLease,
    /// That of all segments and shards.
    GetProgress,
    GetSpooled {
        shard: String,
        batch: u64,
    },
    Commit(Commit),
    Forget {
        shard: String,
    },
}

/// Stores an entry together with writes, unless it no longer has its version.
#[derive(Clone, Debug)]
pub(crate) struct Commit {
    pub entry: Entry,
    pub version: u64,
    pub writes: Arc<[Write]>,
    pub target: Target,
}

/// Where the writes of a commit go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Copy,
    /// They wait as this batch of their shard.
    Spool {
        batch: u64,
    },
    /// To the copy; the batch that they come from is deleted.
    CopyFromSpool {
        batch: u64,
        pieces: usize,
    },
}

#[derive(Debug)]
pub(crate) enum Response {
    Source(SourceState),
    Shards {
        shards: Vec<ListedShard>,
        is_disabled: bool,
        last: Option<String>,
    },
    Iterator(String),
    Records(Page),
    Rows {
        rows: Vec<Row>,
        last: Option<Key>,
    },
    /// With their versions.
    Entries(Vec<(Entry, u64)>),
    Spooled {
        writes: Vec<Write>,
        pieces: usize,
    },
    Done,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SourceState {
    /// Whether its table has another stream, or is another table.
    pub is_replaced: bool,
    pub retention_ms: u64,
    /// See [`Origin::timeline`](crate::Origin::timeline).
    pub timeline: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct ListedShard {
    pub id: String,
    pub parent: Option<String>,
    pub is_closed: bool,
}

#[derive(Debug)]
pub(crate) struct Page {
    pub records: Vec<Record>,
    /// `None`: the shard has ended.
    pub next: Option<String>,
    /// Whether the source confirms that no change from before the request follows. `None`: it never says so.
    pub is_at_end: Option<bool>,
}

#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub sequence_number: String,
    pub created_ms: Option<u64>,
    pub is_expiry: bool,
    pub write: Write,
}

/// Why a request has no response.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The entry of a commit has another version.
    Conflict,
    IteratorExpired,
    Trimmed,
    /// The stream or the shard no longer exists.
    Gone,
    /// The request may have been done. It is made again.
    Transient(String),
    Fatal(Error),
}

/// The schedule of a task.
#[derive(Debug, Default)]
struct Slot {
    /// When the request that is under way was made.
    sent: Option<Now>,
    due_ms: u64,
    /// Why the last request has failed.
    error: Option<String>,
}

impl Slot {
    fn is_ready(&self, now: Now) -> bool {
        self.sent.is_none() && self.due_ms <= now.monotonic_ms
    }

    fn send(&mut self, request: Request, now: Now) -> Request {
        assert!(self.sent.replace(now).is_none(), "a task has one request at a time");
        request
    }

    /// Ends the request. Returns when it was made, and its response unless it is to be repeated.
    fn receive(
        &mut self,
        response: Result<Response, Failure>,
        now: Now,
    ) -> Option<(Now, Result<Response, Failure>)> {
        let sent = self.sent.take().expect("a response has a request");
        self.error = None;
        if response.is_err() {
            self.due_ms = now.monotonic_ms + RETRY_MS;
        }
        match response {
            Err(Failure::Transient(why)) => {
                self.error = Some(why);
                None
            }
            response => Some((sent, response)),
        }
    }
}

/// The error for a response that its task cannot go on with.
fn unexpected(response: Result<Response, Failure>) -> Error {
    match response {
        Err(Failure::Fatal(error)) => error,
        Err(failure) => Error::Refused(format!("a request has failed in a way that it cannot: {failure:?}")),
        Ok(_) => unreachable!("each request has one kind of response"),
    }
}

/// Limits the items a second that the segments of a scan read together.
#[derive(Debug)]
struct Pace {
    rate: Option<NonZero<u32>>,
    due_ms: u64,
}

impl Pace {
    fn new(rate: Option<NonZero<u32>>) -> Self {
        Self { rate, due_ms: 0 }
    }

    fn is_ready(&self, now: Now) -> bool {
        self.due_ms <= now.monotonic_ms
    }

    /// Accounts for a page, and returns its limit.
    fn take(&mut self, segments: u32, now: Now) -> Option<u32> {
        let rate = self.rate?.get();
        let limit = rate.div_ceil(segments);
        // What a late poll has missed is made up for.
        self.due_ms = self.due_ms.max(now.monotonic_ms.saturating_sub(100))
            + (1000 * u64::from(limit)).div_ceil(rate.into());
        Some(limit)
    }
}
