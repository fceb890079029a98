//! A node: its replicas, and the routing of each request to a replica that can serve it.
//!
//! ```text
//!   operations ──► routing: key → partition → is the leader here? ──no──► the same request, on the leader's node
//!                         │ yes
//!                         ▼
//!           replica: drain queue → evaluate over items + overlay → one entry → propose, fenced by term
//!                         │                                                  │ applied
//!                         └── no change or rejected: responds once the ◄─────┘ responds, in order
//!                             entry they were evaluated on is committed
//!           shards: cursor → log range ≤ applied → records
//! ```
//!
//! | module | job |
//! |---|---|
//! | `routing/` | typed requests, their retries, and calls to and from other nodes |
//! | `replica/` | the write loop of one partition's replica |
//! | `shards/` | reading the log as a stream, copying items, trimming the log |
//! | `archive/` | reaching the archive, and what partitions do for it |
//! | `start`, `reconcile` | starting the node; starting and removing replicas as the catalog changes |
//! | `usage`, `planning` | the size and load of partitions; what else the planner must know |
//! | `admission`, `in_flight`, `pages` | limits on requests, and their fair order |
//! | `cluster`, `join_check`, `stall`, `metrics` | status and health; counters |
//! | `frozen`, `cut_off` | sending clients to other nodes |
//!
//! Invariants:
//! - One task owns the writes of a replica: overlay, batch, responses. Other tasks send to its bounded queue. A write
//!   is refused ([`Error::Overloaded`]), and has changed nothing, if the queue is full, if it has waited too long, or if its
//!   partition is busy while the store is far behind. The partitions of a busy table drain their queues at the same
//!   moments (`replica::queue`).
//! - A write refused before it reached the log is *unavailable*. A write that reached the log but was not seen applied
//!   is *unknown*. Unavailable requests are retried for a while, unless a queue or a disk is full. Unknown writes are
//!   retried with the id of their call, so that none is applied twice; unknown commands to the catalog are not retried.
//! - No node contradicts what another has returned about tables and streams. "Not found" comes only from a catalog as
//!   new as its leader's, and the end of a shard only from the partition's leader, while there is one. A node that starts
//!   brings its catalog up to date before it serves from it, and a replica that starts first applies what its log holds.
//! - A node reaches the outside world only through its environment (`runtime`).
//!
//! Deliberately absent: wire encodings of the public API (those are `dynamodb` and `grpc`), and any knowledge of the
//! contents of items.

mod admission;
mod archive;
pub(crate) mod buckets;
mod catalog_machine;
pub(crate) mod checkpoints;
mod cluster;
mod cut_off;
mod drain;
mod erasure;
mod error;
mod frozen;
mod generation;
mod handle;
mod identity;
mod identity_file;
mod in_flight;
mod join_check;
mod liveness;
mod load;
pub(crate) mod log_reader;
mod metrics;
mod misplacement;
mod pages;
mod planning;
mod protection;
mod reconcile;
mod repair;
mod replica;
mod response_memory;
mod routing;
mod scrub;
mod shards;
mod stall;
mod start;
mod unconfirmed;
mod upgrade;
mod usage;

pub use admission::Reservation;
pub use archive::ArchiveSettings;
pub(crate) use archive::Discovery;
pub use cluster::MemberState;
pub use cut_off::CUT_OFF_CHECK_INTERVAL;
pub use erasure::EraseWithin;
pub use error::{Error, cancellation_code};
pub(crate) use handle::NodeView;
pub use handle::{Inventory, Node};
pub(crate) use metrics::Metrics;
pub(crate) use pages::Turn as ReadTurn;
pub use protection::refusal_of_encryption;
pub use reconcile::survivor::PartitionRecovery;
pub(crate) use repair::indexes::note_blocked_feed;
pub(crate) use repair::is_repair_stuck;
pub(crate) use repair::parts_in;
pub(crate) use repair::starvation::{Starvation, is_starved};
pub use routing::attempts::with_caller_timeout;
pub(crate) use routing::request::ItemPageRequest;
pub use routing::request::Vitals;
pub use routing::service::PeerService;
pub(crate) use routing::vectors::search as search_vectors;
pub use scrub::{ScrubSettings, start_everywhere as start_scrub};
pub use shards::{
    RecordsPage, ShardView,
    subscription::{NextShard, PositionMarks, SubscriptionStart},
    timeline::ReadTimeline,
};
pub(crate) use shards::{ShardRef, StreamView};
pub use start::{Settings, StartError, StartedNode, start};
pub use watertable_archive::Keys as ArchiveKeys;
pub use watertable_raft::Role;

// For `feeds`, which reads logs, `controller`, `recovery` and `server`.
pub use admission::AdmissionControl;
pub(crate) use archive::partitions::{Fill, LogDue, lacks_first_base};
pub(crate) use catalog_machine::CatalogMachine;
pub use handle::ReplicaView;
pub(crate) use replica::{
    deletion,
    handle::{Replica, SealRequest},
    reporter::leader_report,
};
pub(crate) use response_memory::note_write;
pub use response_memory::{Charge, ResponseMemory, SMALL_PAGE_BYTES, noting_writes};
pub(crate) use routing::request::{
    ChangePage, CopyPage, CopyRequest, FenceTransactions, LoggedChange, RecordsRequest, decode, encode,
};
pub(crate) use shards::coverage::GetCoverage;
pub(crate) use shards::follow::IndexProgress;
pub(crate) use shards::reader::time_of;
pub(crate) use shards::search::{Extent, StreamSearch};
pub(crate) use shards::trimmer::log_retention_ms;
pub(crate) use shards::{LOOKUPS_MAX, PAGE_BYTES, project};
pub(crate) use shards::{
    marks::{self, Marks},
    timeline::mark_of_number,
};
pub(crate) use start::{io_error, unreadable_catalog};
pub(crate) use unconfirmed::Unconfirmed;
