//! Reads the files that people have, and yields their items. The format is found by content, never by name.
//!
//! ```text
//! file, folder or `-` ─`source`─► text ─┬─ `values` ─► JSON values ─`shapes`─┬─► entries, each with its place
//!    (gzip, zstd, byte order mark)      └─ `rows`: CSV ──────────────────────┘
//! ```
//!
//! - A bad entry does not end the reading. The caller decides whether to go on.
//! - Guessing is safe, because the key of an item is a scalar: an object without scalars is typed JSON or a wrapper.
//! - Lines, arrays and CSV are read piece by piece. An object that wraps many items is held in memory as text.
//!
//! Deliberately absent: Amazon Ion, and access to S3 (`aws s3 sync` fetches an export).

mod entry;
mod rows;
mod shapes;
mod source;
mod values;

pub(crate) use entry::{Change, Entry, Origin, Wanted};
pub(crate) use rows::{ColumnType, parse_column};
pub(crate) use source::Source;
