//! Cells of a workbook that are merged over several rows. The file has their value in the first row only.

use std::{cmp::Reverse, collections::BTreeMap};

use super::{
    csv,
    row::{CELLS_MAX, Cell, Row},
};

/// A range of merged cells.
#[derive(Clone, Copy)]
pub(super) struct Merge {
    pub first_line: u64,
    pub last_line: u64,
    /// Its first column, from 0.
    pub column: usize,
}

/// Fills the rows of a sheet, which must come in their order.
#[derive(Default)]
pub(super) struct Merges {
    /// Those that have not begun, the next one last.
    waiting: Vec<Merge>,
    /// By column: the value of the range that is under way, and its last line.
    open: BTreeMap<usize, (Cell, u64)>,
    /// The first range that had a value.
    example: Option<Merge>,
}

impl Merges {
    pub(super) fn new(merges: impl Iterator<Item = Merge>) -> Self {
        let mut waiting: Vec<_> = merges.filter(|merge| merge.column < CELLS_MAX).collect();
        waiting.sort_by_key(|merge| Reverse(merge.first_line));
        Self { waiting, ..Self::default() }
    }

    /// Gives a row the values that are merged into it. An empty row stays empty.
    pub(super) fn fill(&mut self, row: &mut Row) {
        self.open.retain(|_, (_, last_line)| row.line <= *last_line);
        if !self.open.is_empty() && !row.is_empty() {
            for (column, (cell, _)) in &self.open {
                row.cells.resize(row.cells.len().max(column + 1), Cell::EMPTY);
                if row.cells[*column].text.is_empty() {
                    row.cells[*column] = cell.clone();
                }
            }
            row.text = csv::line(row.cells.iter().map(|cell| cell.text.as_str()), b',');
        }
        while let Some(merge) = self.waiting.pop_if(|merge| merge.first_line <= row.line) {
            let value = row
                .cells
                .get(merge.column)
                .filter(|cell| merge.first_line == row.line && !cell.text.is_empty());
            if let Some(value) = value {
                self.open.insert(merge.column, (value.clone(), merge.last_line));
                self.example.get_or_insert(merge);
            }
        }
    }

    /// What to tell the user.
    pub(super) fn notice(&self) -> Option<String> {
        let Merge { first_line, column, .. } = self.example?;
        Some(format!(
            "line {first_line}, column {} is a merged cell; each row of such cells gets their value, in their first column",
            column + 1
        ))
    }
}
