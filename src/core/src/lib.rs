//! The pure modules: what tables, writes and streams mean. They do no IO, and time, randomness and ids are arguments.
//!
//! The modules are in several packages, because much of a package is compiled by one thread, and every change
//! compiles all of it again. The price is that an async function is compiled in each package that awaits it, with all
//! that it awaits. So functions that others build upon return a `BoxFuture`: `node::start`, `server::start`, what the
//! router does, tasks.

#![cfg_attr(not(test), warn(unreachable_pub))]

pub mod access;
pub mod archive;
pub mod backoff;
pub mod catalog;
pub mod delivery;
pub mod expression;
pub mod health;
pub mod model;
pub mod partiql;
pub mod partition;
pub mod planner;
pub mod search;
pub mod stream;
pub mod undelivered;
pub mod undo;
