//! Reads and writes the archive. It needs no node: `backup verify` uses it by itself.
//!
//! `watertable_core::archive` says what the objects contain. Here they are wrapped (`envelope`), a table's items are read
//! from them (`snapshot`, `increment`), and all of them are checked (`verify`). `backups` does a node's work on the archive.

#![cfg_attr(not(test), warn(unreachable_pub, clippy::too_many_lines))]

mod envelope;
mod increment;
mod listing;
mod snapshot;
mod verify;

pub use envelope::{Keys, wrapped};
pub use increment::{Increment, LastChange};
pub use listing::{list_chunks, read_manifest};
pub use snapshot::{Items, Reading, Snapshot};
pub use verify::{Finding, Subject, verify};
