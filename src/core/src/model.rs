//! The data types of the whole product: table names, attribute values, items, keys, log positions.
//!
//! This module is pure: no IO, no async, no clock, no randomness, no dependency on another module. It holds what is true of
//! a value wherever the value comes from. Requests in JSON and protobuf are read in `dynamodb` and `rpc`; operations on
//! items are in `expression` and `partition`.
//!
//! Invariants:
//! - External input becomes a name, number or set only through `parse` and the set constructors, which reject invalid
//!   input with DynamoDB's exact message. `Item::validate` checks an item as a whole.
//! - Each value has exactly one representation. Equality is by value (numbers compare numerically, sets and maps are
//!   unordered), and equal values have equal stored bytes (`codec`). So comparing bytes shows whether a write changed
//!   anything.
//! - Within a partition key, the byte order of item keys is DynamoDB's sort order (`key`), so a query reads one range.
//! - A node holds what clients send in the stored form (`Builder`, `EncodedItem`, `SharedValue`), never as trees.
//! - Decoders do not trust their input: hostile bytes give `Corrupt`, in bounded time, memory and stack.
//! - Layouts and hashes are on disk and never change; golden tests pin them. A new layout is a new version.
//!
//! Deliberately absent: reading requests, defaults, anything that depends on a table's settings.
//!
//! Decision: sorted maps and sets everywhere. They cost more to build than hash maps, but make order, equality,
//! encoding and the simulation deterministic.

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // each match that matters must handle a new variant

mod builder;
pub mod codec;
mod decimal;
mod encoded;
pub mod era;
pub mod error;
pub mod format;
pub mod format1;
pub mod id;
pub mod index;
pub mod item;
pub mod json;
pub mod key;
pub mod limits;
pub mod lookup;
pub mod misdated;
pub mod name;
pub mod number;
#[cfg(test)]
pub(crate) mod samples;
mod transcode;
mod unpack;
pub mod value;
pub mod vector;
pub mod view_type;
mod writer;

#[doc(hidden)]
pub use builder::Builder;
#[doc(hidden)]
pub use encoded::{EncodedItem, SharedValue, outline_of_item};
pub use error::{Corrupt, Error};
pub use index::{Expiry, Index, IndexLocation, IndexSchema, Indexes, Projected};
pub use item::Item;
pub use key::{HashRange, ItemKey, KeyAttribute, KeySchema, KeyType};
pub use name::{AttributeName, TableName};
pub use number::Number;
pub use value::AttributeValue;
pub use view_type::StreamViewType;
pub use writer::{TraceParent, Writer};
