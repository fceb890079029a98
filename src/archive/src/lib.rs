//! Reads and writes the archive. It needs no node: `backup verify` uses it by itself.
//!
//! `watertable_core::archive` says what the objects contain. Here they are wrapped (`envelope`), a table's items are read
//! from them (`snapshot`, `increment`), and they are looked for (`audit`) or all read (`verify`). `merging` and `moving` rewrite
//! them. `backups` does a node's work on the archive.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod audit;
mod envelope;
mod increment;
mod listing;
mod merging;
mod moving;
mod snapshot;
mod verify;

pub use audit::Auditor;
pub use envelope::{KeyReader, Keys, wrapped};
pub use increment::{Increment, LastChange};
pub use listing::{chunks_of, list_chunks, manifest_versions, read_chunk, read_manifest, read_service};
pub use merging::merge;
pub use moving::move_all;
pub use snapshot::{Items, Reading, Snapshot};
pub use verify::{Finding, Subject, verify};
