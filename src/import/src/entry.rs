//! What reading yields, and where it was found.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use watertable_core::model::{Item, ItemKey};

use super::{ColumnType, Schema};

/// A result of reading, in the order of the files.
#[derive(Debug)]
pub enum Event {
    /// The file defines its table. Comes before all entries, and only if the options have no key.
    Schema(Schema),
    /// What the columns of the following rows are taken for.
    Columns(Vec<Column>),
    /// Something was assumed or left out, and the user should know. It begins with the file's name.
    Notice(String),
    /// An item, a deletion, or a bad piece of the file.
    Entry(Entry),
}

/// What a column is taken for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// The attribute that it becomes.
    pub name: String,
    /// Its type.
    pub kind: ColumnType,
    /// Why it has that type.
    pub reason: String,
    /// The flag that decides otherwise, if the type is a guess.
    pub otherwise: Option<String>,
}

/// A piece of a file.
#[derive(Debug)]
pub struct Entry {
    /// Where it is.
    pub origin: Origin,
    /// What it says, or why it is bad.
    pub change: Result<Change, String>,
}

/// What to do to the table.
#[derive(Debug)]
pub struct Change {
    /// The item to put, which is valid; or the key to delete.
    pub item: Item,
    /// Whether the item is to be deleted.
    pub is_deletion: bool,
    /// Whether it is from an export of AWS, in which a later change of a key is meant to replace an earlier one.
    pub is_exported: bool,
    /// Its key; `None` if the table's key is unknown.
    pub key: Option<ItemKey>,
}

/// A place in a text. Lines and columns count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// In a workbook, the row.
    pub line: u64,
    /// In JSON a byte, in a spreadsheet a cell.
    pub column: u64,
}

impl Place {
    pub(super) const START: Self = Self { line: 1, column: 1 };

    /// The place after a text that begins here. Lines end with LF, CRLF or CR.
    pub(super) fn after(self, text: &[u8]) -> Self {
        let ends = memchr::memchr2_iter(b'\n', b'\r', text).filter(|at| !text[*at..].starts_with(b"\r\n"));
        match ends.fold((0, 0), |(count, _), at| (count + 1, at)) {
            (0, _) => Self { column: self.column + text.len() as u64, ..self },
            (count, last) => Self { line: self.line + count, column: (text.len() - last) as u64 },
        }
    }
}

/// Where an entry comes from.
#[derive(Debug)]
pub struct Origin {
    /// The file.
    pub file: Arc<Path>,
    /// Where it begins, or where its fault is.
    pub place: Place,
    /// Its text, in UTF-8. A workbook's row is given as CSV.
    pub text: Vec<u8>,
    /// The lines that must stand above that text for it to be read the same way again.
    pub header: Option<Arc<[u8]>>,
}

impl Origin {
    /// A message that names the place.
    pub fn describe(&self, why: &str) -> String {
        let Place { line, column } = self.place;
        format!("{}: line {line}, column {column}: {why}", self.file.display())
    }
}

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub struct Error {
    /// The file.
    pub path: PathBuf,
    /// The cause.
    pub source: io::Error,
}

impl Error {
    /// Adds the name of a file to an error.
    pub(super) fn of(path: &Path) -> impl FnOnce(io::Error) -> Self + '_ {
        |source| Self { path: path.to_owned(), source }
    }
}

/// Refuses a file.
pub(super) fn refuse<T>(why: impl Into<String>) -> io::Result<T> {
    Err(io::Error::other(why.into()))
}

/// A user's text for a message, cut to a length that fits a line.
pub(super) fn excerpt(text: &str) -> String {
    match text.char_indices().nth(40) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The first few names, for a message.
pub(super) fn list<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    let mut names = names.into_iter();
    let first: Vec<_> = names.by_ref().take(10).map(|name| excerpt(name.as_ref())).collect();
    first.join(", ") + if names.next().is_some() { ", …" } else { "" }
}
