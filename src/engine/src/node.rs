//! Nodes and their replicas, and the routing of each operation to a replica that can do it.
//!
//! ```text
//!   operations ──► items, router: key → partition → leader here? ──no──► the same operation, on its node (service)
//!                         │ yes
//!                         ▼
//!           replica loop: drain queue → evaluate over items + overlay → one entry → propose, fenced by term
//!                         │                                                  │ applied
//!                         └── no change or rejected: answered once the ◄─────┘ answers, in order
//!                             entry they were evaluated on is committed
//!           reader: iterator → log range ≤ applied → records
//!           trimmer, reconciler: background, per node; replicas of deleted tables rest
//! ```
//!
//! Invariants:
//! - One task owns the writes of a replica (`replica`): overlay, batch, answers. Other tasks send to its bounded queue.
//!   When the queue is full, a write is refused at once ([`Error::Overloaded`]) and has changed nothing. The partitions of
//!   a busy table take from their queues at the same moments (`queue`).
//! - A write refused before it reached the log is *unavailable*. A write that reached the log but was not seen applied
//!   is *unknown*. Unavailable operations are retried for a while, unless a queue or a disk is full. Unknown writes are
//!   retried by the id of their call, so that none is applied twice (`repeats`); unknown commands to the catalog are
//!   not retried.
//! - No node contradicts what another has shown of tables and streams. "Not found" is answered only from a catalog as
//!   new as its leader's, and the end of a shard only by the partition's leader, while there is one. A node that starts
//!   brings its catalog up to date before it answers from it, and a replica that starts first applies what its log
//!   holds.
//! - A node reaches the outside world only through its environment (`runtime`).
//!
//! Deliberately absent: wire encodings of the public API (those are `dynamodb` and `grpc`), and any knowledge of the
//! contents of items.

mod attempts;
mod bodies;
mod cluster;
mod error;
mod follow;
mod generation;
mod handle;
mod identity;
mod items;
mod metrics;
mod operation;
mod queue;
mod reader;
mod reconcile;
mod repeats;
mod replica;
mod reporter;
mod requests;
mod rest;
mod router;
mod service;
mod sharing;
mod snapshots;
mod start;
mod steps;
mod streams;
mod term;
mod trimmer;
mod turns;

pub use crate::raft::Role;
pub use attempts::answer_within;
pub use bodies::Share;
pub use cluster::Inspected;
pub use error::{Error, cancellation_code};
pub use handle::{Inventory, Node, NodeView, ReplicaView};
pub use metrics::Metrics;
pub use operation::{Read, RecordsPage, Vitals};
pub use start::{Settings, StartError, Starting, start};
pub use streams::{ShardView, StreamView};

// For `feeds`, which reads logs, `controller`, `recovery` and `server`.
pub use bodies::{BYTES_MAX, Bodies};
pub(crate) use follow::Progress;
pub(crate) use operation::{Changes, LoggedChange, RecordsRequest, decode, encode};
pub(crate) use reader::time_of;
pub(crate) use requests::Replica;
pub(crate) use snapshots::{Copied, CopyRequest};
pub(crate) use start::failed;
pub(crate) use streams::{PAGE_BYTES, project};
