//! Searches of a stream: which records are wanted (`selector`), and in which order its partitions are read (`merge`).
//!
//! A node keeps nothing between the pages of a search. What is left to read travels with the client, so any node can continue,
//! and a client cancels a search by not asking for the next page.

mod merge;
mod selector;

pub use merge::{Found, Merge, Order, Step, Stretch};
pub use selector::Selector;
