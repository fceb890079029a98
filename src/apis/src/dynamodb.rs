//! The DynamoDB protocol, for AWS's unchanged SDKs and tools. The operations themselves are in `operations`.
//!
//! - `http` receives requests and sends answers, `dispatch` lists the operations.
//! - `requests` and `shapes` define the members of requests, `shape` checks them, and `violations` words what it finds;
//!   `json`, `kind`, `value` parse them.
//! - `items`, `tables` (with `options`, `policies` and `tags`) and `streams` connect requests and answers to the operations.
//! - `lambda` is AWS Lambda's API for event source mappings.
//! - Watertable's own operations (`grpc::Json`) are at the same endpoint: `X-Amz-Target: watertable.v1.<service>.<operation>`.
//!
//! Invariants and decisions:
//! - `error` is the only table of errors.
//! - Stored items are written as JSON without being decoded first (`model::json`).
//! - While there are no access keys, any signature is accepted, but only from the node's own machine, and there only
//!   from allowed web pages (`pages`).

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // handle each new variant explicitly

mod cors;
mod dispatch;
mod error;
mod files;
pub(crate) mod http;
mod indexes;
mod items;
mod json;
mod options;
mod policies;
mod requests;
mod shape;
mod statements;
mod streams;
mod tables;
mod tags;
mod transactions;
mod warm;

pub use http::Endpoint;
pub(crate) use http::{health, lets_in, not_found};
