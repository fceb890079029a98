//! Rows and cells, from CSV or from a workbook.

use std::io;

use crate::Options;
pub(super) use crate::options::CELLS_MAX;

/// The header is searched, and types are guessed, in this many rows, or in as many as fit a quarter of the longest entry.
pub(super) const SAMPLE_ROWS: usize = 1000;

/// What a file says about a cell besides its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CellKind {
    /// Nothing.
    Plain,
    /// It is in quotation marks, so its spaces belong to it.
    Quoted,
    /// It is stored as text.
    Text,
    /// It is stored as a number. Its text has a decimal point.
    Number,
    /// It is stored as a date with the time 0:00. Its text is `2026-01-31`.
    Date,
    /// Its text is `2026-01-31T09:30:00`.
    DateTime,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    pub text: String,
    pub kind: CellKind,
}

impl Cell {
    pub(crate) const EMPTY: Self = Self { text: String::new(), kind: CellKind::Plain };

    pub(crate) fn new(text: &str, kind: CellKind, options: &Options) -> Self {
        let is_exact = options.keep_spaces || kind == CellKind::Quoted;
        let text = if is_exact { text } else { text.trim() };
        if options.missing.iter().any(|missing| missing == text) {
            return Self::EMPTY;
        }
        // Exports write ="01067" so that Excel keeps the zero.
        match text.strip_prefix("=\"").and_then(|rest| rest.strip_suffix('"')).filter(|it| !it.contains('"'))
        {
            Some(text) => Self { text: text.to_owned(), kind: CellKind::Text },
            None => Self { text: text.to_owned(), kind },
        }
    }
}

#[derive(Debug)]
pub(super) struct Row {
    pub line: u64,
    pub cells: Vec<Cell>,
    /// As CSV, without its line break.
    pub text: Vec<u8>,
    /// The cell that cannot be read, from 0, and why.
    pub fault: Option<(usize, String)>,
    /// Whether spaces around a value were removed.
    pub is_trimmed: bool,
    /// Whether the text ends with it, without a line break.
    pub is_unterminated: bool,
}

impl Row {
    /// The texts of the cells that are not empty.
    pub(crate) fn filled(&self) -> impl Iterator<Item = &str> {
        self.cells.iter().map(|cell| cell.text.trim()).filter(|text| !text.is_empty())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.fault.is_none() && self.filled().next().is_none()
    }
}

/// Takes the first rows that are not empty.
pub(super) fn sample(
    rows: &mut dyn Iterator<Item = io::Result<Row>>,
    options: &Options,
) -> io::Result<Vec<Row>> {
    let (mut sample, mut bytes) = (Vec::new(), 0);
    while sample.len() <= SAMPLE_ROWS && (sample.len() < 2 || bytes < options.limits.entry_bytes / 4) {
        let Some(row) = rows.next().transpose()? else { break };
        if !row.is_empty() {
            bytes += row.text.len() + row.cells.len() * size_of::<Cell>() / 2;
            sample.push(row);
        }
    }
    Ok(sample)
}
