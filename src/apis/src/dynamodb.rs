//! The DynamoDB protocol, for AWS's unchanged SDKs and tools. The operations themselves are in `operations`.
//!
//! - `dispatch` lists the operations. Each takes JSON and returns JSON; `server::endpoint` and `aws` do the HTTP.
//! - `requests` defines the members of requests, `shape` checks them, and `violations` words what it finds;
//!   `json`, `kind`, `value` parse them.
//! - `items`, `tables` (with `options`, `policies` and `tags`), `streams`, `backups`, `restores` and `exports` connect
//!   requests and responses to the operations.
//!
//! Invariants and decisions:
//! - `aws::error` is the only table of errors.
//! - Stored items are written as JSON without being decoded first (`model::json`).
//! - While there are no access keys, any signature is accepted, but only from the node's own machine, and there only
//!   from allowed web pages (`aws::cors`).

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // handle each new variant explicitly

mod absent;
mod backups;
mod dispatch;
mod exports;
mod files;
mod indexes;
mod items;
mod json;
mod options;
mod policies;
mod requests;
mod restores;
mod shape;
mod statements;
mod streams;
mod tables;
mod tags;
mod transactions;
mod vector_indexes;
mod vector_search;
mod warm;

pub(crate) use absent::alternative;
pub(crate) use dispatch::check_json;
pub(crate) use dispatch::{execute, exists};
