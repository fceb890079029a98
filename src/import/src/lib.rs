//! Reads the files that people have, and yields their items. `load` and the console both read with this module.
//!
//! ```text
//! source ─► compression ─┬─► encoding ─► buffer ─┬─► json (JSON and Ion) ──────┬─► reader ─► events
//!                        │                       └─► sheet::csv ─┬─► sheet ────┘
//!                        └─────────────────────────► sheet::xlsx ┘
//! ```
//!
//! - The format is found by content, never by name.
//! - An ordinary file gives the same items as a clean one. Whatever is guessed or left out is reported as an [`Event`]. An
//!   ambiguous file is refused, with the flag that decides it.
//! - A bad entry does not end the reading. The caller decides whether to go on.
//! - Everything is read piece by piece, within [`Limits`]. All of it blocks.
//!
//! Deliberately absent: binary Ion, `.xls` and `.ods` (their readers hold a whole sheet in memory), and access to S3: `ImportTable`
//! fetches its files elsewhere, and reads them by AWS's rules (`strict`).

#![cfg_attr(not(test), warn(unreachable_pub))]

mod buffer;
mod compression;
mod duplicates;
mod encoding;
mod entry;
mod export;
mod json;
mod options;
mod present_types;
mod reader;
mod repeats;
mod schema;
mod sheet;
mod source;
mod strict;
#[cfg(test)]
mod tests;

pub use duplicates::Duplicates;
pub use entry::{Change, Column, Entry, Error, Event, Origin, Place};
pub use json::{parse_item, parse_value};
pub use options::{
    CELLS_MAX, ColumnType, Decimal, Encoding, Limits, Options, parse_column, parse_column_name,
    parse_delimiter, parse_encoding,
};
pub use present_types::{TYPE_SAMPLE_ITEMS, sample_denied, uniform_types};
pub use repeats::Repeats;
pub use schema::{IndexDefinition, Schema};
pub use source::Source;
pub use strict::StrictReader;
