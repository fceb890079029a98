//! `watertable.v1`: converts between proto and model, with one function per operation. The operations themselves are in
//! `operations`.
//!
//! - `error` is the only place that maps errors.
//! - `json` offers the same operations in JSON.
//! - Items are sent as they are stored: their bytes are spliced into the response (`rpc::item`).
//! - `server` authenticates each call, and `guard` decides what it may do.

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // each match that matters must handle a new variant

mod backups;
mod bundles;
mod cluster;
mod consumers;
mod error;
mod indexes;
mod items;
mod json;
mod keys;
mod page_turns;
mod pushed;
mod search;
mod services;
mod statements;
mod streams;
mod subscribe;
mod tables;
mod transactions;
mod triggers;
mod vectors;

pub(crate) use error::status;
pub(crate) use items::named_attempt;
pub(crate) use json::Json;
pub(crate) use json::{operation, streamed_operation};
pub(crate) use pushed::with_pushed_body;
pub(crate) use services::SERVICES;
pub(crate) use services::routes;
