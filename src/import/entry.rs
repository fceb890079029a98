//! What is read from a file, and where it was found.

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use super::ColumnType;
use crate::{
    model::{Item, TableName},
    terminal::Error,
};

/// What a file cannot say itself.
pub struct Wanted {
    /// The table. Files for `batch-write-item` may have items of several.
    pub table: TableName,
    /// Whether JSON must be typed.
    pub is_typed: bool,
    /// The key attributes of the table and its indexes.
    pub keys: BTreeMap<String, ColumnType>,
    /// Types of CSV columns that the user has given.
    pub told: BTreeMap<String, ColumnType>,
    /// Those of the other columns. What is guessed in one file holds for the next.
    pub guessed: BTreeMap<String, ColumnType>,
}

/// What to do to the table.
pub enum Change {
    Put(Item),
    /// Deletes the item with this key.
    Delete(Item),
}

/// A place in a text. Lines and columns count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub line: u64,
    /// In JSON a byte, in CSV a field.
    pub column: u64,
}

impl Place {
    /// The place after a text that begins here.
    pub fn after(self, text: &[u8]) -> Self {
        match memchr::memrchr(b'\n', text) {
            Some(last) => Self {
                line: self.line + memchr::memchr_iter(b'\n', text).count() as u64,
                column: (text.len() - last) as u64,
            },
            None => Self { column: self.column + text.len() as u64, ..self },
        }
    }
}

/// Where an entry comes from.
pub struct Origin {
    pub file: Arc<Path>,
    /// Where it begins, or where its fault is.
    pub place: Place,
    /// Its text.
    pub text: Vec<u8>,
    /// The header, if that text is a row of CSV.
    pub header: Option<Arc<[u8]>>,
}

impl Origin {
    /// An error that names the place.
    pub fn fault(&self, why: &str) -> Error {
        let Place { line, column } = self.place;
        Error::Invalid(format!("{}: line {line}, column {column}: {why}", self.file.display()))
    }
}

/// A change, or why a piece of the file is none.
pub struct Entry {
    pub origin: Origin,
    pub change: Result<Change, String>,
}

/// Takes entries. An error ends the reading.
pub type Sink<'a> = dyn FnMut(Entry) -> io::Result<()> + 'a;
