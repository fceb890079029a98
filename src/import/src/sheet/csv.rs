//! Rows of CSV (RFC 4180) with any delimiter, and with the faults that people and simple programs put into it.

use std::{cmp::Reverse, io};

use csv_core::ReadRecordResult;
use watertable_core::model::KeySchema;

use super::{
    header,
    merges::Merges,
    row::{CELLS_MAX, Cell, CellKind, Row},
};
use crate::{Options, buffer::Buffer, entry::refuse, reader::Reader};

/// The delimiters that are detected. Of two that fit as well, the earlier one is less likely to be part of a name.
const DELIMITERS: [u8; 4] = *b"\t;|,";
/// How many rows show the delimiter.
const SNIFFED_ROWS: usize = 100;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

pub(crate) fn read(reader: &mut Reader<'_>, buffer: &mut Buffer<'_>) -> io::Result<()> {
    let options = reader.options;
    let declared = take_sep_line(buffer)?;
    let delimiter = match options.delimiter.or(declared) {
        Some(delimiter) => delimiter,
        None => sniff(buffer, options, reader.key.as_ref())?,
    };
    let mut parser = Parser::new(delimiter, options);
    super::read(
        reader,
        &mut std::iter::from_fn(|| parser.next_row(buffer).transpose()),
        Some(delimiter),
        Merges::default(),
    )
}

/// Reads `sep=;`, which tells Excel the delimiter.
fn take_sep_line(buffer: &mut Buffer<'_>) -> io::Result<Option<u8>> {
    let length = buffer.measure(|text| memchr::memchr2(b'\r', b'\n', text))?;
    let line = buffer.text()[..length].to_ascii_lowercase();
    let ([b's', b'e', b'p', b'=', delimiter, rest @ ..]
    | [b'"', b's', b'e', b'p', b'=', delimiter, b'"', rest @ ..]) = &line[..]
    else {
        return Ok(None);
    };
    if !rest.iter().all(|byte| byte == delimiter || *byte == b' ') {
        return Ok(None);
    }
    buffer.consume(length);
    Ok(Some(*delimiter))
}

/// The delimiter with which the first rows have a header that names the key, and as many cells as that.
fn sniff(buffer: &mut Buffer<'_>, options: &Options, key: Option<&KeySchema>) -> io::Result<u8> {
    let fit = |delimiter: u8| {
        let (mut parser, mut text, mut rows) = (Parser::new(delimiter, options), buffer.text(), Vec::new());
        text = &text[..text.len().min(256 * 1024)];
        while rows.len() < SNIFFED_ROWS {
            text = &text[blank_length(text).unwrap_or(text.len())..];
            // A header that is longer than the window still shows its delimiter.
            let is_last = rows.is_empty() || (buffer.is_ended() && buffer.text().ends_with(text));
            let Some(Ok((row, length))) =
                Some(text).filter(|text| !text.is_empty()).and_then(|text| parser.parse(text, is_last))
            else {
                break;
            };
            text = &text[length..];
            rows.extend(Some(row).filter(|row| !row.is_empty()));
        }
        let with_key = key.and_then(|key| header::find_start(&rows, Some(key), options));
        let at = with_key.or(header::find_start(&rows, None, options))?;
        let width = rows[at].cells.len();
        let fitting = rows[at..].iter().filter(|row| row.fault.is_none() && row.cells.len() == width).count();
        let tenths = if width > 1 { 10 * fitting / (rows.len() - at) } else { 0 };
        let rank = (with_key.is_some(), width > 1, tenths, Reverse(at));
        Some(Fit { delimiter, rank, width })
    };
    let mut fits: Vec<_> = DELIMITERS.into_iter().filter_map(fit).collect();
    fits.sort_by_key(|fit| Reverse(fit.rank));
    Ok(match &fits[..] {
        [best, ..] if best.width == 1 => b',',
        [best, second, ..] if best.rank == second.rank && best.rank.0 => {
            let [best, second] = [best, second].map(|fit| char::from(fit.delimiter));
            return refuse(format!(
                "both {best:?} and {second:?} may separate its fields: --delimiter decides"
            ));
        }
        [best, ..] => best.delimiter,
        [] => b',',
    })
}

/// How well a delimiter fits.
struct Fit {
    delimiter: u8,
    /// Whether the key is found; whether there are several columns; the share of rows that are as wide as the header; how
    /// early that comes.
    rank: (bool, bool, usize, Reverse<usize>),
    width: usize,
}

/// The length of the line breaks before a row; `None` if no row follows. Files that were joined keep their byte order
/// marks, and DOS ends a file with Ctrl-Z.
fn blank_length(text: &[u8]) -> Option<usize> {
    let at = text.iter().position(|byte| !b"\r\n\x1a".contains(byte))?;
    match &text[at..] {
        rest if BYTE_ORDER_MARK.starts_with(rest) => None,
        rest if rest.starts_with(BYTE_ORDER_MARK) => Some(at + BYTE_ORDER_MARK.len()),
        _ => Some(at),
    }
}

/// Whether programs write fields with this delimiter without ever quoting them.
fn allows_stray_quotes(delimiter: u8) -> bool {
    b"\t|".contains(&delimiter)
}

/// Whether each line of a row that has several is a whole row, too. Then its quotation marks may be stray ones.
pub(super) fn may_be_several_rows(text: &[u8], delimiter: u8, width: usize) -> bool {
    let mut lines = text.split(|byte| b"\r\n".contains(byte)).filter(|line| !line.is_empty());
    allows_stray_quotes(delimiter)
        && width > 1
        && memchr::memchr2(b'\r', b'\n', text).is_some()
        && lines.all(|line| memchr::memchr_iter(delimiter, line).count() == width - 1)
}

/// Writes a row, without its line break.
pub(super) fn line<'a>(cells: impl Iterator<Item = &'a str>, delimiter: u8) -> Vec<u8> {
    let mut line = Vec::new();
    for (at, cell) in cells.enumerate() {
        line.extend((at > 0).then_some(delimiter));
        match cell.bytes().any(|byte| byte == delimiter || b"\"\r\n".contains(&byte)) {
            true => line.extend(format!("\"{}\"", cell.replace('"', "\"\"")).bytes()),
            false => line.extend(cell.bytes()),
        }
    }
    line
}

struct Parser<'a> {
    csv: csv_core::Reader,
    delimiter: u8,
    options: &'a Options,
    /// The fields of a record, and where each ends.
    fields: Vec<u8>,
    ends: Vec<usize>,
}

impl<'a> Parser<'a> {
    fn new(delimiter: u8, options: &'a Options) -> Self {
        let csv = csv_core::ReaderBuilder::new().delimiter(delimiter).quoting(!options.no_quotes).build();
        Self { csv, delimiter, options, fields: Vec::new(), ends: vec![0; CELLS_MAX] }
    }

    fn next_row(&mut self, buffer: &mut Buffer<'_>) -> io::Result<Option<Row>> {
        while let length @ 1.. = buffer.measure(blank_length)? {
            buffer.consume(length);
        }
        let line = buffer.place.line;
        while !buffer.text().is_empty() {
            let parsed = match self.parse(buffer.text(), buffer.is_ended()) {
                Some(parsed) => parsed,
                None if buffer.grow()? => continue,
                // A quotation mark that is never closed.
                None => match self.parse_line(buffer.text(), false) {
                    Some(parsed) => parsed,
                    None => return buffer.too_long(),
                },
            };
            let (row, length) = parsed.or_else(|why| refuse(format!("line {line}: {why}")))?;
            buffer.consume(length);
            return Ok(Some(Row { line, is_unterminated: buffer.text().is_empty(), ..row }));
        }
        Ok(None)
    }

    /// Parses the row at the start of the text; also returns its length without the line break. `None` if it may go on.
    fn parse(&mut self, text: &[u8], is_last: bool) -> Option<Result<(Row, usize), String>> {
        if self.fields.len() <= text.len() {
            self.fields = vec![0; text.len() + 1];
        }
        self.csv.reset();
        let (result, read, written, mut count) = self.csv.read_record(text, &mut self.fields, &mut self.ends);
        let length = match result {
            ReadRecordResult::Record => read - 1,
            ReadRecordResult::InputEmpty if !is_last => return None,
            ReadRecordResult::InputEmpty if count < CELLS_MAX => {
                count += self.csv.read_record(&[], &mut self.fields[written..], &mut self.ends[count..]).3;
                read
            }
            _ => return Some(Err(too_wide())),
        };
        let (mut row, mut rest, mut start) = (empty_row(&text[..length]), &text[..length], 0);
        for end in &self.ends[..count] {
            let field = &self.fields[std::mem::replace(&mut start, *end)..*end];
            // The parser takes whatever it finds. A field is regular if writing it again gives the same text.
            let quoted = if self.options.no_quotes { None } else { quoted_length(rest) };
            let written = quoted.unwrap_or(field.len());
            let is_regular = match quoted {
                Some(length) => rest.get(length).is_none_or(|byte| *byte == self.delimiter),
                None => {
                    self.options.no_quotes
                        || !field.trim_ascii_start().starts_with(b"\"") && !rest.starts_with(b"\"")
                }
            };
            if !is_regular {
                return self.parse_line(text, is_last);
            }
            self.push(&mut row, field, quoted.is_some());
            rest = rest.get(written + 1..).unwrap_or_default();
        }
        Some(Ok((row, length)))
    }

    /// Parses one line that has spaces around quotation marks, or stray ones.
    fn parse_line(&self, text: &[u8], is_last: bool) -> Option<Result<(Row, usize), String>> {
        let length = memchr::memchr2(b'\r', b'\n', text).or(is_last.then_some(text.len()))?;
        let (mut row, mut rest) = (empty_row(&text[..length]), Some(&text[..length]));
        let spaces =
            |text: &[u8]| text.iter().take_while(|byte| **byte == b' ' && self.delimiter != b' ').count();
        while let Some(text) = rest {
            if row.cells.len() == CELLS_MAX {
                return Some(Err(too_wide()));
            }
            let start = spaces(text);
            let closed = quoted_length(&text[start..]).map(|length| start + length);
            let quoted = closed.map(|end| (end, end + spaces(&text[end..])));
            let end =
                match quoted.filter(|(_, next)| text.get(*next).is_none_or(|byte| *byte == self.delimiter)) {
                    Some((end, next)) => {
                        let mut inner = text[start + 1..end - 1].to_vec();
                        let mut is_second = false;
                        inner.retain(|byte| {
                            is_second = *byte == b'"' && !is_second;
                            *byte != b'"' || is_second
                        });
                        self.push(&mut row, &inner, true);
                        next
                    }
                    None => {
                        let is_open = text[start..].starts_with(b"\"") && (start == 0 || closed.is_none());
                        if is_open && !allows_stray_quotes(self.delimiter) {
                            let why = "the quotation mark at its start has none at its end";
                            row.fault.get_or_insert((row.cells.len(), why.to_owned()));
                        }
                        let end = memchr::memchr(self.delimiter, text).unwrap_or(text.len());
                        self.push(&mut row, &text[..end], false);
                        end
                    }
                };
            rest = text.get(end + 1..);
        }
        Some(Ok((row, length)))
    }

    fn push(&self, row: &mut Row, field: &[u8], is_quoted: bool) {
        let text = String::from_utf8_lossy(field);
        let cell = Cell::new(&text, if is_quoted { CellKind::Quoted } else { CellKind::Plain }, self.options);
        row.is_trimmed |=
            !cell.text.is_empty() && cell.kind == CellKind::Plain && cell.text.len() < text.len();
        row.cells.push(cell);
    }
}

fn empty_row(text: &[u8]) -> Row {
    Row {
        line: 0,
        cells: Vec::new(),
        text: text.to_vec(),
        fault: None,
        is_trimmed: false,
        is_unterminated: false,
    }
}

fn too_wide() -> String {
    format!("a row has at most {CELLS_MAX} fields")
}

/// The length of the quoted text that this one begins with, quotation marks included.
fn quoted_length(text: &[u8]) -> Option<usize> {
    let mut at = text.starts_with(b"\"").then_some(1)?;
    loop {
        at += memchr::memchr(b'"', &text[at..])? + 1;
        if text.get(at) != Some(&b'"') {
            return Some(at);
        }
        at += 1;
    }
}
