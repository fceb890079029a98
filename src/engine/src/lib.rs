//! The modules of a node: its replicas, their maintenance, the readers of their logs, and the operations on them.

#![cfg_attr(not(test), warn(unreachable_pub))]

pub mod backups;
pub mod controller;
pub mod feeds;
pub mod guard;
pub mod node;
pub mod operations;
pub mod recovery;
pub mod telemetry;
