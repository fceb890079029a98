//! The objects of the archive: their names, what they contain, and how a table is put together from them.
//!
//! | name | content |
//! |---|---|
//! | `FOLDER/cluster` | nothing: it marks the store as this cluster's |
//! | `FOLDER/tables/VERSION`, `FOLDER/backups/VERSION`, `FOLDER/service/VERSION` | a manifest (`model::format`); the highest version counts |
//! | `FOLDER/HISTORY/GROUP/log/LAST-FIRST-STAMP-COVERED` | a chunk: the entries with changes or checkpoints among `FIRST..=LAST` |
//! | `FOLDER/HISTORY/GROUP/base/START-ATTEMPT-PAGE` | a page of a base: items, in the order of their keys |
//!
//! A chunk is a series of index (8 bytes), length (4) and entry (`partition::entry`). A page is a series of length (4) and
//! item key, length (4) and encoded item. Numbers are little-endian. The engine compresses and encrypts each object.
//!
//! Committed entries are the same on every replica. So chunks of a deposed leader may overlap others, and do no harm. Nor
//! do merged ones.
//!
//! An item at a time is the new image of its last change up to that time. Without such a change, it is the old image of its
//! first change during the copy; otherwise, what its page shows.

pub mod ion;
mod merge;
mod names;
mod objects;
mod sieve;

pub use merge::runs;
pub use names::{
    ChunkName, Place, chain, holes, is_garbage, log_part, manifest_paths, manifests_path, marker_path,
    service_path,
};
pub use objects::{TimedChange, changes_of, entries_of, items_of, push_entry, push_item};
pub use sieve::{Share, Sieve};
