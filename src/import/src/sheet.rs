//! Tables from CSV and workbooks: a header, then one item a row. An empty cell is no attribute, as in DynamoDB's
//! ImportTable.

mod aligned;
pub(super) mod csv;
mod footer;
mod guess;
mod header;
mod merges;
mod numbers;
mod row;
mod spellings;
mod totals;
pub(super) mod xlsx;

use std::{collections::BTreeSet, io, sync::Arc};

use base64::{Engine, engine::general_purpose::STANDARD};
use footer::Footer;
pub(super) use guess::Guess;
use guess::Rule;
use header::{Header, TYPE_PREFIX};
use merges::Merges;
use numbers::{Reading, assume, code_trait, doubt};
use row::{Cell, CellKind, Row};
use totals::Totals;
use watertable_core::model::{AttributeName, AttributeValue, Item, KeyType, Number};

use super::{
    ColumnType, Decimal, Options, Origin, Place,
    entry::{excerpt, refuse},
    json::{Converter, parse_plain_cell, parse_set_cell, parse_typed_cell},
    reader::{Reader, Request},
};

pub(crate) use self::spellings::Spellings;

/// Turns rows into entries. `delimiter`: of CSV; `None` for a workbook.
fn read(
    reader: &mut Reader<'_>,
    rows: &mut dyn Iterator<Item = io::Result<Row>>,
    delimiter: Option<u8>,
    mut merges: Merges,
) -> io::Result<()> {
    let mut sample = row::sample(rows, reader.options)?;
    let mut candidates = sample.len();
    if let Some(given) = header::given(reader.options, delimiter) {
        sample.insert(0, given);
        candidates = 1;
    }
    let candidates = &sample[..candidates];
    let header = match (header::find(candidates, reader.key.as_ref(), reader.options), &reader.key) {
        (Some(at), _) => Header::read(reader, &sample, at)?,
        (None, Some(key)) if !sample.is_empty() => {
            return refuse(header::missing(candidates, key, reader.options));
        }
        (None, _) => return Ok(()),
    };
    sample[header.data_at..].iter_mut().for_each(|row| merges.fill(row));
    let mut footer = Footer::new(&sample[header.data_at - 1], header.headings.len(), delimiter.is_some());
    let mut sheet = Sheet {
        header_text: sample[header.at].text.clone(),
        totals: Totals::new(&sample[header.data_at..], header.headings.len()),
        sums: vec![Some(Number::from(0u64)); header.headings.len()],
        header,
        rules: Vec::new(),
        delimiter,
        above: [].into(),
        noticed: BTreeSet::new(),
    };
    let data = sample[sheet.header.data_at..].iter().filter(|row| sheet.is_typical(reader, row));
    sheet.rules = guess::rules(reader, &sheet.header, &data.collect::<Vec<_>>(), delimiter)?;
    sheet.renew_above();
    reader.columns(sheet.rules.iter().flatten().map(|rule| rule.column.clone()).collect())?;
    let later = rows.map(|row| {
        let mut row = row?;
        merges.fill(&mut row);
        Ok::<_, io::Error>(row)
    });
    for row in sample.into_iter().skip(sheet.header.data_at).map(Ok).chain(later) {
        match reader.options.lone_keys {
            true => sheet.row(reader, row?)?,
            false => footer.pass(row?, |row| sheet.row(reader, row))?,
        }
    }
    let notice = footer.end(|row| sheet.row(reader, row))?;
    notice.into_iter().chain(merges.notice()).try_for_each(|notice| reader.notice(&notice))
}

struct Sheet {
    header: Header,
    header_text: Vec<u8>,
    /// One for each heading.
    rules: Vec<Option<Rule>>,
    delimiter: Option<u8>,
    /// The lines that must stand above a row for it to be read the same way again.
    above: Arc<[u8]>,
    totals: Totals,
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
            && (reader.options.keep_totals || !self.totals.may_be_in(row))
            && !footer::is_note(row, self.header.headings.len())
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

    fn renew_above(&mut self) {
        self.above = [self.type_line().as_bytes(), &self.header_text].concat().into();
    }

    /// Decides what the sample has left open and a row shows: the type of a column, or its decimal mark.
    fn decide_by(&mut self, reader: &mut Reader<'_>, row: &Row) -> io::Result<()> {
        let mut notices = Vec::new();
        for (rule, cell) in self.rules.iter_mut().zip(&row.cells).filter(|(_, cell)| !cell.text.is_empty()) {
            let Some(rule) = rule else { continue };
            notices.extend(rule.decide_by_first(reader, row.line, cell, self.delimiter));
            if rule.column.kind != ColumnType::NUMBER {
                continue;
            }
            rule.observe(reader, &cell.text);
            if rule.decimal.is_some() || !cell.text.contains(['.', ',']) {
                continue;
            }
            if let Some(Reading::Ambiguous { .. }) = Reading::of(cell.text.trim()) {
                rule.decimal = guess::common(reader.decimals.values().copied());
            }
            if let Ok((number, Some(decimal))) = number(rule, cell, self.delimiter, reader.options) {
                let (name, text) = (&rule.column.name, excerpt(&cell.text));
                notices.push(format!(
                    "column {name}: \"{text}\" in line {} is {number} (--decimal {decimal})",
                    row.line
                ));
                reader.decimals.insert(name.clone(), *rule.decimal.insert(decimal));
            }
        }
        if !notices.is_empty() {
            self.renew_above();
        }
        notices.iter().try_for_each(|notice| reader.notice(notice))
    }

    /// The number of cells up to the last that the header names or leaves out.
    fn width(&self) -> usize {
        let headings = &self.header.headings;
        headings.iter().rposition(|it| it.name.is_some() || it.is_left_out).map_or(0, |last| last + 1)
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
        if self.has_totals(&row, reader.options) {
            return reader.notice(&format!(
                "line {line} has the totals of the rows above, and is left out, unless --keep-totals is given"
            ));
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
            None => {
                if self.delimiter.is_some() && row.cells.len() < self.width() {
                    self.notice_once(
                        reader,
                        line,
                        "has fewer fields than the header; the last ones count as empty",
                    )?;
                }
                if missing.is_none() {
                    self.decide_by(reader, &row)?;
                    self.totals.add(&row);
                }
                self.item(std::mem::take(&mut row.cells), reader.options, &mut reader.spellings)
                    .map_err(|fault| missing.unwrap_or(fault))
            }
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
        let width = self.width();
        let is_wide = row.cells.iter().skip(width).any(|cell| !cell.text.trim().is_empty());
        // A line without any delimiter is more likely a heading, or has another delimiter, than a key alone.
        let is_lone =
            row.cells.len() == 1 && width > 1 && self.delimiter.is_some() && !reader.options.lone_keys;
        if is_wide || is_lone {
            let advice = if is_wide {
                header::naming_flags(width)
            } else {
                "--lone-keys reads it as an item, and --skip-bad FILE goes on without it".to_owned()
            };
            let why = format!("the header has {width} fields, and this row {}; {advice}", row.cells.len());
            return Some((row.cells.len().min(width), why));
        }
        let is_key_alone = row.cells.len() == 1 && reader.options.lone_keys;
        let is_short = row.cells.len() < width && !is_key_alone;
        if row.is_unterminated && is_short && !reader.options.allows_partial {
            let why = format!(
                "the file seems to be cut off: it ends after {} of {width} fields, without a line break; --partial loads this row",
                row.cells.len()
            );
            return Some((row.cells.len() - 1, why));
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
    fn has_totals(&self, row: &Row, options: &Options) -> bool {
        let is_sum = |((rule, cell), sum): ((&Option<Rule>, &Cell), &Option<Number>)| {
            let (total, _) = number(rule.as_ref()?, cell, self.delimiter, options).ok()?;
            Some(totals::is_sum(total, (*sum)?))
        };
        if options.keep_totals || !self.totals.may_be_in(row) {
            return false;
        }
        let are_sums: Vec<bool> =
            self.rules.iter().zip(&row.cells).zip(&self.sums).filter_map(is_sum).collect();
        let has_sum = are_sums.contains(&true) || self.totals.has_sum_with_unit(row);
        // A label further right may be an ordinary value, and the third id is often the sum of the first two.
        has_sum && (totals::begins_with_label(row) || !are_sums.contains(&false))
    }

    fn item(
        &mut self,
        cells: Vec<Cell>,
        options: &Options,
        spellings: &mut Spellings,
    ) -> Result<Item, (usize, String)> {
        let mut item = Item::new();
        let mut converter = Converter::new(options.limits);
        for (at, cell) in
            cells.into_iter().enumerate().take(self.rules.len()).filter(|(_, cell)| !cell.text.is_empty())
        {
            let (heading, rule) = (&self.header.headings[at], &self.rules[at]);
            let Some((name, rule)) = heading.name.clone().zip(rule.as_ref()) else {
                if heading.is_left_out || cell.text.trim().is_empty() {
                    continue;
                }
                return Err((
                    at,
                    format!("this column has no name in the header: {}", header::naming_flags(at)),
                ));
            };
            let is_guessed_number = rule.is_guessed() && rule.column.kind == ColumnType::NUMBER;
            let written = (is_guessed_number && cell.kind != CellKind::Number).then(|| cell.text.clone());
            let value = self.value(rule, cell, options, &mut converter).map_err(|why| (at, why))?;
            if let AttributeValue::N(number) = &value {
                if let Some(text) = written.filter(|text| spellings.differs(name.as_str(), *number, text)) {
                    let why = "would be one number with another text in an earlier row";
                    return Err((at, objection_message(name.as_str(), &text, why)));
                }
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
        options: &Options,
        converter: &mut Converter,
    ) -> Result<AttributeValue, String> {
        if rule.has_times && cell.kind == CellKind::Date {
            cell.text += "T00:00:00";
        }
        let of_column = |why| format!("{}: {why}", rule.column.name);
        let value = match rule.column.kind {
            ColumnType::Scalar(KeyType::S) => return Ok(AttributeValue::S(cell.text)),
            ColumnType::Scalar(KeyType::N) => {
                return number(rule, &cell, self.delimiter, options)
                    .map(|(number, _)| AttributeValue::N(number));
            }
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
            ColumnType::Null => {
                let is_null = ["true", "null"].iter().any(|word| word.eq_ignore_ascii_case(&cell.text));
                is_null.then_some(AttributeValue::Null).ok_or("true or null")
            }
            ColumnType::Set(kind) => {
                let (name, flag) = (&rule.column.name, ColumnType::TEXT.flag(&rule.column.name));
                return parse_set_cell(&cell.text, kind, converter).map_err(|why| {
                    format!("{name} is no set such as {{ \"a\", \"b\" }} ({why}); {flag} takes any text")
                });
            }
            ColumnType::Json => return parse_plain_cell(&cell.text, converter).map_err(of_column),
        };
        value.map_err(|expected| misfit(rule, &cell, expected))
    }
}

/// The number in a cell, and the decimal mark that it is read with, if that matters.
fn number(
    rule: &Rule,
    cell: &Cell,
    delimiter: Option<u8>,
    options: &Options,
) -> Result<(Number, Option<Decimal>), String> {
    let (name, text) = (&rule.column.name, cell.text.trim());
    if cell.kind == CellKind::Number {
        return Number::parse(text).map(|number| (number, None)).map_err(|error| format!("{name}: {error}"));
    }
    let reading = Reading::of(text).filter(|_| !rule.is_guessed() || code_trait(text).is_none());
    let reading = reading.ok_or_else(|| misfit(rule, cell, "a number"))?;
    let objection = rule.guess.and_then(|guess| guess.objection(text, reading, options));
    if let Some(why) = objection.filter(|_| rule.decimal != Some(Decimal::Comma)) {
        return Err(objection_message(name, text, why));
    }
    if rule.is_decimal_in_doubt && matches!(reading, Reading::Ambiguous { .. }) && text.contains('.') {
        return Err(format!(
            "{name}: \"{text}\" seems to have a decimal point, and an earlier file has a decimal comma; --decimal comma reads it as thousands"
        ));
    }
    let decimal = rule.decimal.or(match reading {
        Reading::Either(number) => return Ok((number, None)),
        Reading::Only(Decimal::Comma, _) if delimiter != Some(b',') && text.contains(',') => {
            Some(Decimal::Comma)
        }
        Reading::Ambiguous { .. } => assume(&[text], true, delimiter),
        Reading::Only(..) => Some(Decimal::Point),
    });
    let decimal = decimal.ok_or_else(|| format!("{name}: \"{text}\" {}", doubt(text)))?;
    let number = reading
        .with(decimal)
        .ok_or_else(|| misfit(rule, cell, &format!("a number with --decimal {decimal}")))?;
    Ok((number, Some(decimal)))
}

/// Says why a text is not taken for a number, although its column has numbers so far.
fn objection_message(name: &str, text: &str, why: &str) -> String {
    let [as_text, as_number] = [ColumnType::TEXT, ColumnType::NUMBER].map(|kind| kind.flag(name));
    format!("{name}: \"{text}\" {why}; {as_text} keeps the column as text, and {as_number} reads numbers")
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
