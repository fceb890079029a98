//! What nodes and clients say to each other: messages, connections, and the Rust client.

pub mod client;
pub mod rpc;

pub use watertable_core::{access, catalog, delivery, expression, health, model, partiql, partition, stream};
