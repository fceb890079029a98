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

pub(crate) mod error;
pub(crate) mod escape;
pub(crate) mod global;
pub(crate) mod json;
pub(crate) mod key;
pub(crate) mod output;
pub(crate) mod time;
pub(crate) mod view;

pub use error::Error;
pub use global::Global;
pub use output::Output;
