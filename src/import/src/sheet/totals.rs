//! Recognizes a row of totals by its form. Whether its figures are the sums is checked later.

use super::row::Row;

/// What a row of totals begins with.
const TOTAL_WORDS: [&str; 8] =
    ["total", "totals", "grand total", "sum", "summe", "gesamt", "totale", "totaal"];

pub(super) struct Totals {
    /// For each column: its text, if that is the same in all rows of the sample, such as a unit or a currency.
    units: Vec<Option<String>>,
}

fn has_label(row: &Row) -> bool {
    let label = row.filled().next().unwrap_or_default().trim_end_matches(':');
    TOTAL_WORDS.iter().any(|word| word.eq_ignore_ascii_case(label))
}

impl Totals {
    /// `sample`: the first rows below a header of `width` columns.
    pub(super) fn new(sample: &[Row], width: usize) -> Self {
        let items: Vec<&Row> = sample.iter().filter(|row| !has_label(row)).collect();
        let unit_of = |column: usize| {
            let cells = items.iter().filter_map(|row| row.cells.get(column));
            let mut texts = cells.map(|cell| &cell.text).filter(|text| !text.is_empty());
            let first = texts.next()?;
            texts.all(|text| text == first).then(|| first.clone())
        };
        Self { units: (0..width).map(unit_of).collect() }
    }

    /// Whether a row has only the word "Total", figures and units.
    pub(super) fn may_be_in(&self, row: &Row) -> bool {
        let is_figure_or_unit = |(column, text): (usize, &String)| {
            let is_figure =
                text.contains(|letter: char| letter.is_ascii_digit()) || !text.contains(char::is_alphabetic);
            is_figure || self.units.get(column).is_some_and(|unit| unit.as_ref() == Some(text))
        };
        let texts = row.cells.iter().map(|cell| &cell.text).enumerate();
        let mut after_label = texts.filter(|(_, text)| !text.trim().is_empty()).skip(1).peekable();
        has_label(row) && after_label.peek().is_some() && after_label.all(is_figure_or_unit)
    }
}
