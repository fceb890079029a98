//! Recognizes a row of totals by its form. Whether its figures are the sums is checked later.

use std::collections::BTreeMap;

use watertable_core::model::Number;

use super::{numbers::Reading, row::Row};
use crate::Decimal;

/// The labels of rows of totals.
const TOTAL_WORDS: [&str; 8] =
    ["total", "totals", "grand total", "sum", "summe", "gesamt", "totale", "totaal"];

pub(super) struct Totals {
    /// For each column: the text that most rows of the sample repeat, such as a unit or a currency. It is in lower case.
    units: Vec<Option<String>>,
    /// For each column: the sum of its cells, for as long as each is a figure with a unit.
    sums_with_units: Vec<Option<Number>>,
}

fn has_label(row: &Row) -> bool {
    row.filled().any(is_label)
}

pub(super) fn begins_with_label(row: &Row) -> bool {
    row.filled().next().is_some_and(is_label)
}

fn is_label(text: &str) -> bool {
    let label = text.trim().trim_end_matches(':');
    TOTAL_WORDS.iter().any(|word| word.eq_ignore_ascii_case(label))
}

/// The number in a text such as `3 kg` or `$3.50`. `None` also for a number without a unit.
fn figure_with_unit(text: &str) -> Option<Number> {
    let without_symbol = text.trim_start_matches(['$', '€', '£', '¥', ' ']);
    let figure = without_symbol.trim_end_matches(|character: char| !character.is_ascii_digit());
    let reading = Reading::of(figure).filter(|_| figure.len() < text.len())?;
    reading.with(Decimal::Point).or(reading.with(Decimal::Comma))
}

/// Whether a figure is the sum of a column.
pub(super) fn is_sum(figure: Number, sum: Number) -> bool {
    let float = |number: Number| number.to_string().parse::<f64>().ok();
    // A spreadsheet adds before it rounds.
    float(figure)
        .zip(float(sum))
        .is_some_and(|(figure, sum)| sum != 0.0 && (figure - sum).abs() <= sum.abs() * 1e-3)
}

/// The only text among these, or one that is repeated and makes up half of them. The others may be notes or a repeated header.
fn prevailing<'a>(texts: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut counts = BTreeMap::<String, usize>::new();
    for text in texts.filter(|text| !text.is_empty()) {
        *counts.entry(text.to_lowercase()).or_default() += 1;
    }
    let total: usize = counts.values().sum();
    let (text, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    let prevails = count == total || (count > 1 && 2 * count >= total);
    prevails.then_some(text)
}

impl Totals {
    /// `sample`: the first rows below a header of `width` columns.
    pub(super) fn new(sample: &[Row], width: usize) -> Self {
        let items: Vec<&Row> = sample.iter().filter(|row| !has_label(row)).collect();
        let unit_of = |column: usize| {
            let cells = items.iter().filter_map(|row| row.cells.get(column));
            prevailing(cells.map(|cell| cell.text.as_str()))
        };
        Self {
            units: (0..width).map(unit_of).collect(),
            sums_with_units: vec![Some(Number::from(0u64)); width],
        }
    }

    /// Counts a row that is an item.
    pub(super) fn add(&mut self, row: &Row) {
        for (sum, cell) in
            self.sums_with_units.iter_mut().zip(&row.cells).filter(|(_, cell)| !cell.text.is_empty())
        {
            *sum = sum.and_then(|sum| sum.checked_add(&figure_with_unit(&cell.text)?).ok());
        }
    }

    /// Whether a cell of a row is a figure with a unit, and the sum of those above it.
    pub(super) fn has_sum_with_unit(&self, row: &Row) -> bool {
        let mut columns = row.cells.iter().zip(&self.sums_with_units);
        columns.any(|(cell, sum)| {
            figure_with_unit(&cell.text).zip(*sum).is_some_and(|(figure, sum)| is_sum(figure, sum))
        })
    }

    /// Whether a row has only the word "Total", figures and units.
    pub(super) fn may_be_in(&self, row: &Row) -> bool {
        let is_figure_or_unit = |(column, text): (usize, &String)| {
            let is_figure =
                text.contains(|letter: char| letter.is_ascii_digit()) || !text.contains(char::is_alphabetic);
            is_figure || self.units.get(column).is_some_and(|unit| *unit == Some(text.to_lowercase()))
        };
        let texts = row.cells.iter().map(|cell| &cell.text).enumerate();
        let mut others = texts.filter(|(_, text)| !text.trim().is_empty() && !is_label(text)).peekable();
        has_label(row) && others.peek().is_some() && others.all(is_figure_or_unit)
    }
}
