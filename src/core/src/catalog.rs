//! The cluster's own state machine: nodes, tables and their options, partitions and their replicas, streams,
//! triggers, consumers, access keys, and what the archive holds. The progress of triggers and consumers is kept in the logs of their
//! partitions; the catalog knows which shards they have begun and finished, and where they were last positioned.
//!
//! It is group 0, replicated like any partition, with a copy on every node. [`Catalog::apply`] is a pure function of
//! state and [`Command`]. New partitions are placed inside it as well, from replicated state, so that replicas cannot
//! differ. Only the leader knows which nodes are alive, so it adds that to each command ([`Command::WithLiveness`]). Later
//! moves are decided outside, by the [planner](crate::planner).
//!
//! The catalog holds intentions and reports. A partition's own log stays the authority on where its shards begin and
//! end and on who leads it; leaders report both here ([`Command::Report`]), so that any node can describe a stream or
//! find a leader without asking others.
//!
//! Invariants:
//! - Ids of nodes, tables and groups rise and are never reused.
//! - The partitions of a table cover every hash exactly once. One that was split is no longer among them, but
//!   stays until its shards are trimmed (`split`).
//! - A table name belongs to at most one table that is not deleted.
//! - At most one stream of a table is on, and it is the last one.
//! - A shard of a trigger or a consumer has one epoch at a time; reports from other epochs are ignored (`trigger`,
//!   `consumer`).
//! - A deleted table stays, but is not found by name, until its streams have outlived its retention.
//!
//! Deliberately absent: clocks (commands carry the time), IO, retries; and anything about single items.

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // a new variant is decided on wherever it matters

mod access;
pub mod archive;
mod backlog;
mod command;
mod consumer;
#[cfg(test)]
mod format1_test;
mod index;
mod lineage;
mod map;
mod membership;
mod moves;
mod options;
mod placement;
mod refusal;
mod samples;
mod shard;
mod split;
mod state;
mod stored;
mod stream;
mod timeline;
mod trigger;
mod vectors;
mod voters;

pub use access::{
    AccessCommand, AccessKey, AuditEvent, AuditOutcome, Authority, KeyChange, ResourcePolicy, Rotation,
    SecretText,
};
pub use backlog::{BacklogLimit, default_backlog_ms};
pub use command::{Command, LeaderReport, Lineage, Outcome, WentBack};
pub use consumer::{
    Consumer, ConsumerCommand, ConsumerKey, ConsumerProgress, ConsumerShard, ConsumerStart, Join, Member,
    SinkReport,
};
pub use index::{GLOBAL_INDEXES_MAX, IndexCapacity, IndexCommand, NewIndex, TableIndex};
pub use lineage::{ForgottenShard, Gap, Positions, ShardTree};
pub use map::Map;
pub use membership::{MOVES_MAX, MemberCommand};
pub use moves::{Assignment, Move, MoveCommand, Placement, Reason};
pub use options::{
    Billing, Encryption, FOLLOWER_TAG, Maximum, Options, OptionsChange, TAGS_MAX, TableClass, Throughput,
};
pub use placement::{REPLICAS, REPLICAS_PER_NODE_MAX, Share, target_group_size};
pub use refusal::Refusal;
pub use shard::{ShardKey, ShardPosition, Streams};
pub use split::{ReportedSeal, Split, SplitCommand};
pub use state::{Catalog, Node, Partition, Table, TableStatus};
pub use stored::Writes;
pub use stream::{Shard, ShardSpan, Stream, StreamStatus};
pub use timeline::Fork;
pub use trigger::{
    Claim, Dropped, FAILURE_TABLE_SUFFIX, NAME_TAG, NewTrigger, ProgressReport, SettingsChange,
    ShardProgress, ShardStart, StartingPosition, Trigger, TriggerCommand, Trouble,
};
pub use vectors::{NewVectorIndex, TableVectorIndex, VectorCommand};
