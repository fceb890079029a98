//! Watertable: an open, self-hosted DynamoDB in which every change to a table appears in a stream.
//!
//! This crate is the program `watertable` and its Rust client. The supported API is:
//!
//! - [`client`]: tables, items, transactions, streams, triggers and consumers, over gRPC.
//! - [`model`]: the value types: items, attribute values, keys and names.
//! - [`rpc::wire`]: the messages and services that are generated from `proto/`.
//!
//! For the client alone, turn off the default feature `server`.

#[doc(inline)]
pub use watertable_client as client;
pub use watertable_core::model;

/// The gRPC API.
pub mod rpc {
    #[doc(hidden)]
    pub use watertable_wire::rpc::*;
    pub use watertable_wire::rpc::{item, wire};
}

// For the tests. These may change in any version; `docs/architecture.md` describes them.
#[doc(hidden)]
pub use watertable_core::{
    access, archive, catalog, delivery, expression, health, partiql, partition, planner, stream,
};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use {
    watertable_apis::server,
    watertable_commands::{cli, config},
    watertable_encryption as encryption,
    watertable_engine::node,
    watertable_log as log,
    watertable_net::{http_client, peers, tls},
    watertable_objects as objects, watertable_raft as raft, watertable_runtime as runtime,
    watertable_storage as storage,
};
