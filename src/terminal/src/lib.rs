//! What all commands share: parsing arguments, printing answers, and exit codes.
//!
//! Guarantees for scripts:
//! - The answer is on standard output, everything else on standard error. `--output json` prints JSON documents: one,
//!   or one per line where their number is not known in advance (items, records).
//! - Exit codes: 0 done; 1 rejected, not found or different; 2 bad usage, invalid request, or a file that cannot be
//!   read; 3 unavailable: nothing happened; 4 unknown: a write may have happened.
//! - Numbers keep all their digits (serde_json with `arbitrary_precision`).
//! - Control characters in names and values are printed as escapes (`escape`).
//! - If the reader of the output goes away (`| head`), the program ends without an error.

#![cfg_attr(not(test), warn(unreachable_pub))]

pub mod backlog;
pub mod consent;
pub mod error;
pub mod escape;
pub mod filters;
pub mod flags;
pub mod global;
pub mod json;
pub mod key;
pub mod output;
pub mod placeholders;
pub mod shape;
pub mod ticker;
pub mod time;
pub mod vector_index;
pub mod view;

pub use error::Error;
pub use global::Global;
pub use output::Output;
