//! Tables from CSV and workbooks: a header, then one item a row. An empty cell is no attribute, as in DynamoDB's
//! ImportTable.

pub(super) mod csv;
mod guess;
mod header;
mod numbers;
mod row;
pub(super) mod xlsx;

use std::{collections::BTreeSet, io, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use guess::Rule;
use header::{Header, TYPE_PREFIX};
use numbers::{Reading, assume, code_trait, doubt};
use row::{Cell, CellKind, Row};
use watertable_core::model::{AttributeName, AttributeValue, Item, KeyType, Number};

use super::{
    ColumnType, Decimal, Limits, Origin, Place,
    entry::{excerpt, refuse},
    json::{Converter, parse_plain_cell, parse_typed_cell},
    reader::{Reader, Request},
};

/// What a row of totals begins with.
const TOTAL_WORDS: [&str; 8] =
    ["total", "totals", "grand total", "sum", "summe", "gesamt", "totale", "totaal"];

/// Turns rows into entries. `delimiter`: of CSV; `None` for a workbook.
fn read(
    reader: &mut Reader<'_>,
    rows: &mut dyn Iterator<Item = io::Result<Row>>,
    delimiter: Option<u8>,
) -> io::Result<()> {
    let sample = row::sample(rows, reader.options)?;
    let header = match (header::find(&sample, reader.key.as_ref()), &reader.key) {
        (Some(at), _) => Header::read(reader, &sample, at)?,
        (None, Some(key)) if !sample.is_empty() => return refuse(header::missing(&sample, key)),
        (None, _) => return Ok(()),
    };
    let mut sheet = Sheet {
        sums: vec![Some(Number::from(0u64)); header.headings.len()],
        header,
        rules: Vec::new(),
        delimiter,
        above: [].into(),
        noticed: BTreeSet::new(),
    };
    let data = sample[sheet.header.data_at..].iter().filter(|row| sheet.is_typical(reader, row));
    sheet.rules = guess::rules(reader, &sheet.header, &data.collect::<Vec<_>>(), delimiter)?;
    sheet.above = [sheet.type_line().as_bytes(), &sample[sheet.header.at].text].concat().into();
    reader.columns(sheet.rules.iter().flatten().map(|rule| rule.column.clone()).collect())?;
    let mut rows = sample.into_iter().skip(sheet.header.data_at).map(Ok).chain(rows);
    rows.try_for_each(|row| sheet.row(reader, row?))
}

struct Sheet {
    header: Header,
    /// One for each heading.
    rules: Vec<Option<Rule>>,
    delimiter: Option<u8>,
    /// The lines that must stand above a row for it to be read the same way again.
    above: Arc<[u8]>,
    /// Of each column's numbers so far; `None` after an overflow.
    sums: Vec<Option<Number>>,
    /// The notices that are given once, and were given.
    noticed: BTreeSet<&'static str>,
}

impl Sheet {
    /// Whether a row may take part in guessing types.
    fn is_typical(&self, reader: &Reader<'_>, row: &Row) -> bool {
        let is_repeated = self.header.is_repeated_in(row).unwrap_or(true);
        self.empty_key(reader, row).is_none()
            && !is_repeated
            && !looks_like_totals(row)
            && self.fault(row, reader).is_none()
    }

    /// The key column in which a row has nothing: its number from 0, and its name.
    fn empty_key(&self, reader: &Reader<'_>, row: &Row) -> Option<(usize, &AttributeName)> {
        let key = reader.key.as_ref()?;
        let names = self
            .header
            .headings
            .iter()
            .enumerate()
            .filter_map(|(at, heading)| Some((at, heading.name.as_ref()?)));
        names
            .filter(|(_, name)| key.is_key(name.as_str()))
            .find(|(at, _)| row.cells.get(*at).is_none_or(|cell| cell.text.is_empty()))
    }

    /// The types of the columns as a line of CSV; empty if the key and numbers that the user has declared are all there is.
    fn type_line(&self) -> String {
        let is_certain = |rule: &Rule| {
            let is_plain_number =
                rule.column.kind == ColumnType::NUMBER && rule.decimal != Some(Decimal::Comma);
            rule.column.reason == guess::KEY || (is_plain_number && !rule.is_guessed())
        };
        if self.rules.iter().flatten().all(is_certain) {
            return String::new();
        }
        let cell = |rule: &Option<Rule>| match rule {
            Some(Rule { column, decimal: Some(decimal), .. }) => {
                format!("{TYPE_PREFIX}{}:{decimal}", column.kind.name())
            }
            Some(Rule { column, .. }) => format!("{TYPE_PREFIX}{}", column.kind.name()),
            None => String::new(),
        };
        let cells: Vec<_> = self.rules.iter().map(cell).collect();
        String::from_utf8_lossy(&csv::line(cells.iter().map(String::as_str), self.delimiter.unwrap_or(b',')))
            .into_owned()
            + "\n"
    }

    fn row(&mut self, reader: &mut Reader<'_>, mut row: Row) -> io::Result<()> {
        let line = row.line;
        if row.is_empty() {
            return Ok(());
        }
        if self.header.is_repeated_in(&row)? {
            return self.notice_once(reader, line, "repeats the header; such lines are left out");
        }
        if self.has_totals(&row) {
            return reader.notice(&format!("line {line} has the totals of the rows above, and is left out"));
        }
        if row.is_trimmed {
            self.notice_once(
                reader,
                line,
                "has spaces around a value; such spaces are removed, unless --keep-spaces is given",
            )?;
        }
        // A row without its key, such as one of units, is not about its other cells.
        let missing =
            self.empty_key(reader, &row).map(|(at, name)| (at, format!("the key {name} is missing")));
        let item = match self.fault(&row, reader) {
            Some(fault) => Err(fault),
            None => self
                .item(std::mem::take(&mut row.cells), reader.options.limits)
                .map_err(|fault| missing.unwrap_or(fault)),
        };
        let column = item.as_ref().map_or_else(|(at, _)| *at as u64 + 1, |_| 1);
        let (file, header) = (reader.file.clone(), Some(self.above.clone()));
        let origin = Origin { file, place: Place { line, column }, text: row.text, header };
        reader.entry(origin, item.map(Request::Put).map_err(|(_, why)| why))
    }

    fn notice_once(&mut self, reader: &mut Reader<'_>, line: u64, text: &'static str) -> io::Result<()> {
        if self.noticed.insert(text) { reader.notice(&format!("line {line} {text}")) } else { Ok(()) }
    }

    /// What is wrong with the form of a row: the cell, from 0, and why.
    fn fault(&self, row: &Row, reader: &Reader<'_>) -> Option<(usize, String)> {
        if row.fault.is_some() {
            return row.fault.clone();
        }
        let headings = &self.header.headings;
        let width = headings.iter().rposition(|heading| heading.name.is_some()).map_or(0, |last| last + 1);
        let is_wide = row.cells.iter().skip(width).any(|cell| !cell.text.trim().is_empty());
        let is_short = row.cells.len() < width && self.delimiter.is_some();
        if is_wide || is_short {
            let why = format!("the header has {width} fields, and this row {}", row.cells.len());
            return Some((row.cells.len().min(width), why));
        }
        let delimiter = self.delimiter.filter(|_| !reader.options.no_quotes)?;
        csv::may_be_several_rows(&row.text, delimiter, headings.len()).then(|| {
            let at = row.cells.iter().position(|cell| cell.text.contains(['\n', '\r'])).unwrap_or(0);
            (
                at,
                "its quotation marks span lines that are whole rows; --no-quotes reads them as rows"
                    .to_owned(),
            )
        })
    }

    /// Whether a row has the sums of the rows above it, and nothing else.
    fn has_totals(&self, row: &Row) -> bool {
        let float = |number: Number| number.to_string().parse::<f64>().ok();
        let is_sum = |((rule, cell), sum): ((&Option<Rule>, &Cell), &Option<Number>)| {
            let (total, sum) = (float(self.number(rule.as_ref()?, cell).ok()?)?, float((*sum)?)?);
            // A spreadsheet adds before it rounds.
            Some(sum != 0.0 && (total - sum).abs() <= sum.abs() * 1e-3)
        };
        looks_like_totals(row)
            && self.rules.iter().zip(&row.cells).zip(&self.sums).any(|it| is_sum(it) == Some(true))
    }

    fn item(&mut self, cells: Vec<Cell>, limits: Limits) -> Result<Item, (usize, String)> {
        let (mut item, mut converter) = (Item::new(), Converter::new(limits));
        for (at, cell) in
            cells.into_iter().enumerate().take(self.rules.len()).filter(|(_, cell)| !cell.text.is_empty())
        {
            let (heading, rule) = (&self.header.headings[at], &self.rules[at]);
            let Some((name, rule)) = heading.name.clone().zip(rule.as_ref()) else {
                if heading.is_index || cell.text.trim().is_empty() {
                    continue;
                }
                return Err((at, "this column has no name in the header".to_owned()));
            };
            let value = self.value(rule, cell, &mut converter).map_err(|why| (at, why))?;
            if let AttributeValue::N(number) = &value {
                self.sums[at] = self.sums[at].and_then(|sum| sum.checked_add(number).ok());
            }
            item.insert(name, value);
        }
        Ok(item)
    }

    fn value(
        &self,
        rule: &Rule,
        mut cell: Cell,
        converter: &mut Converter,
    ) -> Result<AttributeValue, String> {
        if rule.has_times && cell.kind == CellKind::Date {
            cell.text += "T00:00:00";
        }
        let of_column = |why| format!("{}: {why}", rule.column.name);
        let value = match rule.column.kind {
            ColumnType::Scalar(KeyType::S) => return Ok(AttributeValue::S(cell.text)),
            ColumnType::Scalar(KeyType::N) => return self.number(rule, &cell).map(AttributeValue::N),
            ColumnType::Typed => {
                let typed = parse_typed_cell(&cell.text, converter);
                return typed.unwrap_or(Ok(AttributeValue::S(cell.text))).map_err(of_column);
            }
            ColumnType::Scalar(KeyType::B) => {
                STANDARD.decode(&cell.text).map(|bytes| AttributeValue::B(bytes.into())).map_err(|_| "base64")
            }
            ColumnType::Bool => {
                cell.text.to_ascii_lowercase().parse().map(AttributeValue::Bool).map_err(|_| "true or false")
            }
            ColumnType::Json => return parse_plain_cell(&cell.text, converter).map_err(of_column),
        };
        value.map_err(|expected| misfit(rule, &cell, expected))
    }

    fn number(&self, rule: &Rule, cell: &Cell) -> Result<Number, String> {
        let text = cell.text.trim();
        if cell.kind == CellKind::Number {
            return Number::parse(text).map_err(|error| format!("{}: {error}", rule.column.name));
        }
        let reading = Reading::of(text).filter(|_| !rule.is_guessed() || code_trait(text).is_none());
        let reading = reading.ok_or_else(|| misfit(rule, cell, "a number"))?;
        let decimal = rule.decimal.or(match reading {
            Reading::Only(Decimal::Comma, _) if self.delimiter != Some(b',') && text.contains(',') => {
                Some(Decimal::Comma)
            }
            Reading::Ambiguous { .. } => assume(&[text], true, self.delimiter),
            Reading::Either(_) | Reading::Only(..) => Some(Decimal::Point),
        });
        let decimal = decimal.ok_or_else(|| format!("{}: \"{text}\" {}", rule.column.name, doubt(text)))?;
        reading.with(decimal).ok_or_else(|| misfit(rule, cell, &format!("a number with --decimal {decimal}")))
    }
}

/// Says that a cell does not have its column's type.
fn misfit(rule: &Rule, cell: &Cell, expected: &str) -> String {
    let (name, text) = (&rule.column.name, excerpt(&cell.text));
    let advice = match rule.is_guessed() {
        true => format!(", as it is in the first rows; {} takes any text", ColumnType::TEXT.flag(name)),
        false => String::new(),
    };
    format!("{name} is not {expected}{advice} (\"{text}\"; --missing makes it an empty cell)")
}

/// Whether a row is the word "Total" and numbers.
fn looks_like_totals(row: &Row) -> bool {
    let mut filled = row.filled().peekable();
    let label = filled.next().unwrap_or_default().trim_end_matches(':');
    TOTAL_WORDS.iter().any(|word| word.eq_ignore_ascii_case(label))
        && filled.peek().is_some()
        && filled.all(|text| Reading::of(text).is_some())
}
