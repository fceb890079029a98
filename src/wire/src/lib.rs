//! What clients need: messages, connections, and the Rust client.

#![cfg_attr(not(test), warn(unreachable_pub, clippy::too_many_lines))]

pub mod client;
pub mod rpc;
