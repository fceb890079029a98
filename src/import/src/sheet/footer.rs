//! Notes below a table, such as "Source: …". Only the end of the file shows that they are below it, so they are held back.

use std::io;

use super::row::Row;
use crate::entry::excerpt;

/// The most rows of a footer, and the longest.
const ROWS_MAX: usize = 50;
const ROW_BYTES_MAX: usize = 10_000;

pub(super) struct Footer {
    held: Vec<Row>,
    /// The line after the last row that was not empty.
    next_line: u64,
    /// The number of columns of the table.
    width: usize,
    is_csv: bool,
}

/// Whether a row has one cell, and that reads like a note.
pub(super) fn is_note(row: &Row, width: usize) -> bool {
    let mut filled = row.filled();
    let (Some(text), None) = (filled.next(), filled.next()) else { return false };
    let is_prose = text.contains(": ")
        || text.ends_with(':')
        || text.starts_with(['*', '©', '†'])
        || text.split_whitespace().count() > 2;
    width > 1 && is_prose
}

impl Footer {
    /// `above`: the row above the first item.
    pub(super) fn new(above: &Row, width: usize, is_csv: bool) -> Self {
        let mut footer = Self { held: Vec::new(), next_line: 0, width, is_csv };
        footer.advance(above);
        footer
    }

    fn advance(&mut self, row: &Row) {
        let breaks = if self.is_csv { memchr::memchr_iter(b'\n', &row.text).count() } else { 0 };
        self.next_line = row.line + 1 + breaks as u64;
    }

    /// Passes a row on, with those before it, unless it may belong to the footer.
    pub(super) fn pass(&mut self, row: Row, mut next: impl FnMut(Row) -> io::Result<()>) -> io::Result<()> {
        if row.is_empty() {
            return Ok(());
        }
        let is_apart = row.line > self.next_line || (self.is_csv && row.cells.len() == 1);
        self.advance(&row);
        let may_belong = if self.held.is_empty() {
            is_apart && is_note(&row, self.width)
        } else {
            row.filled().count() == 1
        };
        if may_belong && row.fault.is_none() && row.text.len() <= ROW_BYTES_MAX && self.held.len() < ROWS_MAX
        {
            self.held.push(row);
            return Ok(());
        }
        self.held.drain(..).chain([row]).try_for_each(&mut next)
    }

    /// Ends the file. Rows that are mostly no notes are passed on after all. Returns what to tell the user.
    pub(super) fn end(self, next: impl FnMut(Row) -> io::Result<()>) -> io::Result<Option<String>> {
        let notes = self.held.iter().filter(|row| is_note(row, self.width)).count();
        let Some(first) = self.held.first().filter(|_| 2 * notes >= self.held.len()) else {
            return self.held.into_iter().try_for_each(next).map(|()| None);
        };
        let text = excerpt(first.filled().next().unwrap_or_default());
        let rows = if self.held.len() == 1 {
            "this row is".to_owned()
        } else {
            format!("these {} rows are", self.held.len())
        };
        let line = first.line;
        Ok(Some(format!(
            "line {line} begins notes below the table (\"{text}\"); {rows} left out, unless --lone-keys is given"
        )))
    }
}
