//! The commands of the program, and what they need.

pub mod bench;
pub mod cli;
pub mod config;
pub mod terminal;

pub use watertable_apis::{console, dynamodb, grpc, server};
pub use watertable_core::{access, catalog, delivery, expression, health, model, partiql, partition, stream};
pub use watertable_engine::{
    controller, encryption, feeds, guard, import, log, node, operations, raft, recovery, runtime, storage,
    tls,
};
pub use watertable_wire::{client, rpc};
