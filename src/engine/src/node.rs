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

mod admission;
mod cluster;
mod error;
mod generation;
mod handle;
mod identity;
mod metrics;
mod reconcile;
mod replica;
mod routing;
mod shards;
mod start;

pub use crate::raft::Role;
pub use admission::Share;
pub use cluster::Inspected;
pub use error::{Error, cancellation_code};
pub use handle::{Inventory, Node, NodeView, ReplicaView};
pub use metrics::Metrics;
pub use routing::attempts::answer_within;
pub use routing::request::{Read, RecordsPage, Vitals};
pub use shards::{ShardView, StreamView};
pub use start::{Settings, StartError, Starting, start};

// For `feeds`, which reads logs, `controller`, `recovery` and `server`.
pub use admission::{BYTES_MAX, Bodies};
pub(crate) use replica::handle::Replica;
pub(crate) use routing::request::{Changes, LoggedChange, RecordsRequest, decode, encode};
pub(crate) use shards::copy::{Copied, CopyRequest};
pub(crate) use shards::follow::Progress;
pub(crate) use shards::reader::time_of;
pub(crate) use shards::{PAGE_BYTES, project};
pub(crate) use start::failed;
