//! Watertable: an open, self-hosted DynamoDB in which every change to a table appears in a stream.
//!
//! The top-level modules, from the lowest layer to the highest. A module imports only those listed before it.
//! - [`model`]: basic types: values, items, keys, names, limits.
//! - [`expression`]: the expressions in requests: parsed, bound, evaluated.
//! - [`partiql`]: statements: parsed, and written as expressions.
//! - [`partition`]: the effect of a write: evaluate, entries, apply.
//! - [`stream`]: streams: shards, records, iterators, retention.
//! - [`access`]: signatures and policies.
//! - [`delivery`]: which records are delivered: filter patterns.
//! - [`catalog`]: the cluster state machine: nodes, tables, placement.
//! - [`encryption`]: encryption at rest: ciphers and keys.
//! - `platform`: all that differs between operating systems.
//! - [`log`]: the segmented log that all groups of a node share.
//! - [`storage`]: the stores for items and for the catalog.
//! - [`rpc`]: communication between nodes: generated messages, connections.
//! - [`tls`]: certificates for nodes and for clients; invitations.
//! - [`raft`]: consensus: groups on top of log, storage and rpc.
//! - [`runtime`]: what a node needs to run: the outside world, tasks, time.
//! - [`health`]: judges the health of a cluster.
//! - [`import`]: reads files of items.
//! - [`telemetry`]: metrics, and what a node remembers of its recent work.
//! - [`node`]: a node: replicas, routing, reading, trimming.
//! - [`controller`]: cares for a node's groups: members, leaders, sleep; and for the cluster.
//! - [`recovery`]: brings a stopped node back that has outlived its cluster.
//! - [`feeds`]: reads the logs and acts on the records: triggers, consumers.
//! - [`guard`]: decides what a caller may do, and records what it did.
//! - [`operations`]: the operations a node offers to clients.
//! - [`grpc`], [`dynamodb`]: the APIs: encodings of the operations. [`console`]: the web page.
//! - [`server`]: a node with its APIs.
//! - [`client`]: the Rust client.
//! - [`config`]: a node's configuration.
//! - [`terminal`]: code that the commands share.
//! - [`mod@bench`]: measures a running cluster.
//! - [`cli`]: the commands.
//!
//! The modules are in five packages, so that they build in parallel, and a change rebuilds little: `core`, `wire`,
//! `engine`, `apis` and `commands`. Each has its list in `src/<package>.rs` and its dependencies in
//! `src/<package>/Cargo.toml`. A module reaches all lower layers through `crate::`, whatever package they are in.
//!
//! To see how it works, follow a write down (`grpc::items`, `operations::items`, `node::items`, `node::replica`,
//! `raft::group`, `log::handle`), then its record up (`node::reader`, `stream::record`).

#[cfg(feature = "server")]
pub use watertable_apis::{console, dynamodb, grpc, server};
#[cfg(feature = "server")]
pub use watertable_commands::{bench, cli, config, terminal};
pub use watertable_core::{access, catalog, delivery, expression, health, model, partiql, partition, stream};
#[cfg(feature = "server")]
pub use watertable_engine::{
    controller, encryption, feeds, guard, import, log, node, operations, raft, recovery, runtime, storage,
    telemetry, tls,
};
pub use watertable_wire::{client, rpc};
