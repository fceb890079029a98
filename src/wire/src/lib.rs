//! What nodes and clients say to each other: messages, connections, and the Rust client.

pub mod client;
pub mod rpc;
