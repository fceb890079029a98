//! The operations that clients can call on a node, whatever protocol they use.
//!
//! This module parses names, checks limits and takes keys from items, then calls the node. `parameters` turns expressions
//! and legacy parameters into what partitions evaluate, for all operations. The APIs (`grpc`, `dynamodb`,
//! `lambda`) decode requests and encode responses.
//!
//! - Each operation authorizes what it uses (`guard`) before it changes or reveals anything.
//! - Nothing here decides semantics: `partition` defines what a write means, `node` where it goes.
//! - Items are not decoded on their way out: an API splices the stored bytes into its response.
//!
//! An operation keeps no state between calls. Most operations do not retry either: the router repeats what is safe to
//! repeat, and the client decides about the rest. There are two exceptions, and each runs in a task of its own:
//!
//! - `coordinator` retries a transaction that finds an item locked.
//! - `undo` keeps a ledger of the selected items during its call, and retries steps that fail temporarily.

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // each match that matters must handle a new variant
#![allow(missing_docs, reason = "members that are what their names say need no sentence")]

pub mod access;
pub mod backups;
pub mod batch;
pub mod capacity;
pub mod cluster;
pub mod collections;
pub mod consumers;
mod coordinator;
mod deletion;
pub mod exports;
mod failure_tables;
pub mod files;
pub mod indexes;
pub mod items;
pub mod mappings;
pub mod parameters;
pub mod policies;
pub mod query;
pub mod restores;
pub mod retention;
pub mod search;
mod selects;
mod source;
pub mod sources;
pub mod statements;
pub mod streams;
pub mod subscriptions;
pub mod tables;
mod target;
pub mod transactions;
pub mod triggers;
pub mod undo;
pub mod vector_indexes;
pub mod vector_search;

use crate::node::Error;

fn invalid(message: impl Into<String>) -> Error {
    Error::Invalid(message.into())
}

/// The number of entries in a page, for a client's limit; 0: as many as possible.
fn page_size(limit: u32, max: usize) -> Result<usize, Error> {
    match limit as usize {
        0 => Ok(max),
        limit if limit <= max => Ok(limit),
        _ => Err(invalid(format!("limit must be between 1 and {max}, not {limit}"))),
    }
}

/// Cuts a list to one page. Returns its last entry if there were more.
fn cut_to_page<T>(list: &mut Vec<T>, size: usize) -> Option<&T> {
    let has_more = list.len() > size;
    list.truncate(size);
    list.last().filter(|_| has_more)
}

/// The error for a case that earlier checks rule out.
fn bug(cause: &'static str) -> Error {
    Error::internal("an operation reached an impossible state", &cause)
}
