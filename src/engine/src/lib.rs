//! The modules of a node: log, storage, consensus, and the operations on them.

#![cfg_attr(not(test), warn(unreachable_pub, clippy::too_many_lines))]

pub mod archive;
pub mod backups;
pub mod controller;
pub mod encryption;
pub mod feeds;
pub mod guard;
pub mod http_client;
pub mod import;
pub mod log;
pub mod node;
pub mod objects;
pub mod operations;
pub mod peers;
mod platform;
pub mod raft;
pub mod recovery;
pub mod runtime;
pub mod storage;
pub mod telemetry;
pub mod tls;
