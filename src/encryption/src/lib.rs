//! Encryption at rest: the ciphers for a node's files, and their keys.
//!
//! ```text
//! master key ─wraps─► data key ─┬─derives─► keys for the pages of the stores, and one for the node's identity
//! (the operator's)              └─wraps───► table keys (`tree`) ─┬─► a key for each table ─► one for each item
//!                                                                └─► a key for each partition in each segment or snapshot
//! ```
//!
//! - Everything is sealed with AES-256-GCM (`Sealer`), so a changed byte is noticed. Nonces are random, never a place in a
//!   file, so recycled segments, torn tails and reused pages repeat none.
//! - An item is sealed twice: by itself, and with its page, which also hides the item's key. Before format 8, all items of a
//!   table are sealed with the table's key itself.
//! - A new master key wraps the same data key: no data is rewritten.
//! - Once a deleted table is gone from a node, its keys are removed from the disk. What is left of its items and records in
//!   free pages and shared segments cannot be read even with the master key. Its name and the keys of its items can, until
//!   their pages are used again.
//!
//! Not hidden: how much each partition writes, and when.
//!
//! Pure but for the random numbers, which are an argument. `runtime` reads the master key and stores the others.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod keys;
mod sealer;
mod tree;

pub use keys::{ArchiveKey, Encryption, MasterKey, Wrapped};
pub use sealer::Sealer;
pub use tree::Needed;
