//! What nodes and clients share: messages and connections.

#![cfg_attr(not(test), warn(unreachable_pub))]

pub mod rpc;
