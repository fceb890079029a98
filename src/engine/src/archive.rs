//! Reads and writes the archive. It needs no node: `backup verify` uses it by itself.
//!
//! `watertable_core::archive` says what the objects contain. Here they are wrapped (`envelope`), a table's items are read
//! from them (`snapshot`, `increment`), and all of them are checked (`verify`). `backups` does a node's work on the archive.

mod envelope;
mod increment;
mod listing;
mod snapshot;
mod verify;

pub use envelope::{Keys, wrapped};
pub(crate) use increment::{Increment, LastChange};
pub(crate) use listing::{list_chunks, read_manifest};
pub(crate) use snapshot::{Items, Reading, Snapshot};
pub use verify::{Finding, Subject, verify};
