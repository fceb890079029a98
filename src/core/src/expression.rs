//! Expressions: the conditions, updates, projections and key conditions of a request, from text to evaluation.
//!
//! An expression goes through three steps: `parse` (text to a tree that still has placeholders), binding with the
//! request's `Placeholders` (to an `ast` that has the names and values), and evaluation. Legacy parameters are
//! translated directly to the same `ast`.
//!
//! Invariants:
//! - An `ast` from binding is fully checked: only the contents of the item can still make its evaluation fail.
//! - Errors have DynamoDB's texts; of several errors, the one that DynamoDB would report is returned. Parsing and
//!   binding find them before anything is read, so they do not depend on the item.
//! - Hostile text takes time and memory linear in its length, which is at most 4 KB, and a bounded stack: limits on
//!   operators and nested operands bound the depth.
//! - All uses of a placeholder share its name or value, also between nodes (`sharing`).
//! - Pure: no IO, no async, no clock, no randomness. The cache has a lock, but its state never affects a result.
//!
//! Decision: one tree before binding and another one after it. Programs repeat their expressions with other values, so
//! the first tree is cached (`Cache`) and shared. The second is compact, because it is sent between nodes. The price is
//! one more pass over the tree, which checking the values needs anyway.

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // each match that matters must handle a new variant

pub mod ast;
mod binding;
mod cache;
mod clauses;
mod comparison;
mod condition;
mod effects;
mod error;
mod key_condition;
pub mod legacy;
mod lexer;
mod operands;
mod overlap;
mod parser;
mod path;
mod placeholders;
mod print;
mod projection;
mod reserved;
mod search_condition;
pub mod sharing;
mod subject;
mod syntax;
mod update;

pub use cache::Cache;
pub(crate) use comparison::order;
pub use error::{Error, Fault, Map, MapFault};
pub use key_condition::check_key_paths;
pub use parser::parse;
pub use placeholders::Placeholders;
pub use search_condition::{SearchCondition, SearchFault};
pub use subject::Subject;
pub use syntax::{Kind, Parsed};
pub use update::Refused;

#[cfg(test)]
mod agreement_test;
#[cfg(test)]
mod cache_test;
#[cfg(test)]
mod evaluation_test;
#[cfg(test)]
mod parser_test;
#[cfg(test)]
mod text_test;
#[cfg(test)]
pub(crate) mod values_test;
