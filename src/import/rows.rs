//! CSV: a header, then one item a row. An empty field is no attribute, as in DynamoDB's ImportTable.

use std::{
    io::{self, Read},
    path::Path,
    sync::Arc,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use csv::ByteRecord;

use super::{
    Change, Entry, Origin, Wanted,
    entry::{Place, Sink},
};
use crate::{
    model::{AttributeName, AttributeValue, Item, KeyType, Number},
    terminal::json::Form,
};

/// Types are guessed from this many rows.
const SAMPLE_ROWS: usize = 1000;

/// The type of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnType {
    /// A string, a number, or binary data in base64.
    Scalar(KeyType),
    Bool,
    /// Any value, in plain JSON.
    Json,
}

/// Parses "zip:S".
pub fn parse_column(text: &str) -> Result<(String, ColumnType), String> {
    let (name, kind) = text.rsplit_once(':').unwrap_or_default();
    let kind = match kind {
        "S" => ColumnType::Scalar(KeyType::S),
        "N" => ColumnType::Scalar(KeyType::N),
        "B" => ColumnType::Scalar(KeyType::B),
        "BOOL" => ColumnType::Bool,
        "JSON" => ColumnType::Json,
        _ => return Err("say NAME:S, NAME:N, NAME:B, NAME:BOOL or NAME:JSON".to_owned()),
    };
    Ok((name.to_owned(), kind))
}

impl ColumnType {
    /// The type that fits all fields.
    fn guess<'a>(fields: impl Iterator<Item = &'a [u8]>) -> Self {
        let fields: Vec<_> = fields.filter(|field| !field.is_empty()).map(String::from_utf8_lossy).collect();
        let fits =
            |kind: &Self| !fields.is_empty() && fields.iter().all(|field| kind.value(field, true).is_some());
        [Self::Scalar(KeyType::N), Self::Bool].into_iter().find(fits).unwrap_or(Self::Scalar(KeyType::S))
    }

    fn value(self, text: &str, is_guessed: bool) -> Option<AttributeValue> {
        match self {
            Self::Scalar(KeyType::S) => Some(AttributeValue::S(text.to_owned())),
            Self::Scalar(KeyType::N) if is_guessed && looks_like_code(text) => None,
            Self::Scalar(KeyType::N) => Number::parse(text.trim()).ok().map(AttributeValue::N),
            Self::Scalar(KeyType::B) => {
                STANDARD.decode(text).ok().map(|bytes| AttributeValue::B(bytes.into()))
            }
            Self::Bool => text.to_ascii_lowercase().parse().ok().map(AttributeValue::Bool),
            Self::Json => Form::Plain.value(serde_json::from_str(text).ok()?).ok(),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Scalar(KeyType::S) => "text",
            Self::Scalar(KeyType::N) => "a number",
            Self::Scalar(KeyType::B) => "base64",
            Self::Bool => "true or false",
            Self::Json => "JSON",
        }
    }
}

/// Whether a text would lose something as a number: the postal code 01067, the telephone number +4930, the seat 12E3.
fn looks_like_code(text: &str) -> bool {
    let has_bare_exponent = text.contains(['e', 'E']) && !text.contains(['.', '-', '+']);
    has_bare_exponent || matches!(text.trim().as_bytes(), [b'+', ..] | [b'0', b'0'..=b'9', ..])
}

struct Column {
    name: AttributeName,
    kind: ColumnType,
    is_guessed: bool,
}

impl Column {
    fn value(&self, field: &[u8]) -> Result<AttributeValue, String> {
        let Self { name, kind, is_guessed } = self;
        let text = str::from_utf8(field).map_err(|_| format!("{name} is not UTF-8"))?;
        kind.value(text, *is_guessed).ok_or_else(|| {
            let advice = if *is_guessed {
                format!(", as it is in the first rows; --type '{name}:S' takes any text")
            } else {
                String::new()
            };
            format!("{name} is not {}{advice}", kind.name())
        })
    }
}

/// Reads a text. Its `head` shows whether commas, semicolons or tabs separate the fields.
pub(super) fn read(
    file: Arc<Path>,
    (head, text): (&[u8], impl Read),
    wanted: &mut Wanted,
    sink: &mut Sink<'_>,
) -> io::Result<()> {
    let first_line = head.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let unquoted = first_line.split(|byte| *byte == b'"').step_by(2).flatten();
    let uses = |delimiter: &u8| unquoted.clone().filter(|byte| *byte == delimiter).count();
    let delimiter = b"\t;,".iter().copied().max_by_key(uses).unwrap_or(b',');
    let reader = csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .flexible(true)
        .has_headers(false)
        .from_reader(Kept { text, bytes: Vec::new(), taken: 0 });
    let mut rows = Rows { reader, place: Place { line: 1, column: 1 } };
    let Some(header) = rows.next().transpose()? else { return Ok(()) };
    let sample = rows.by_ref().take(SAMPLE_ROWS).collect::<io::Result<Vec<_>>>()?;
    if sample.is_empty() {
        return Ok(());
    }
    let columns = columns(&header.fields, &sample, wanted).map_err(io::Error::other)?;
    let header = Some(Arc::from(header.text));
    for row in sample.into_iter().map(Ok).chain(rows) {
        let Row { fields, mut place, text } = row?;
        let change = item(&columns, &fields, &text).map(Change::Put).map_err(|(at, why)| {
            place.column = at as u64 + 1;
            why
        });
        sink(Entry { origin: Origin { file: file.clone(), place, text, header: header.clone() }, change })?;
    }
    Ok(())
}

fn columns(header: &ByteRecord, sample: &[Row], wanted: &mut Wanted) -> Result<Vec<Column>, String> {
    let mut columns: Vec<Column> = Vec::new();
    for (at, name) in header.iter().enumerate() {
        let name = str::from_utf8(name).ok().and_then(|name| AttributeName::parse(name.trim()).ok());
        let name = name.filter(|name| columns.iter().all(|column| column.name != *name));
        let name =
            name.ok_or_else(|| format!("column {} of the header needs a name of its own, in UTF-8", at + 1))?;
        let whole = sample.iter().filter(|row| row.fields.len() == header.len());
        let told = wanted.told.get(name.as_str()).or(wanted.keys.get(name.as_str())).copied();
        let kind = told.unwrap_or_else(|| {
            *wanted
                .guessed
                .entry(name.to_string())
                .or_insert_with(|| ColumnType::guess(whole.map(|row| &row.fields[at])))
        });
        columns.push(Column { name, kind, is_guessed: told.is_none() });
    }
    match wanted.told.keys().find(|name| columns.iter().all(|column| column.name.as_str() != *name)) {
        Some(name) => Err(format!("it has no column {name}, which --type names")),
        None => Ok(columns),
    }
}

/// Errors: the field, from 0, and what is wrong with it.
fn item(columns: &[Column], fields: &ByteRecord, text: &[u8]) -> Result<Item, (usize, String)> {
    if let Some(at) = misquoted(fields, text) {
        return Err((at, "the quotation mark at its start has none at its end".to_owned()));
    }
    if fields.len() != columns.len() {
        let why = format!("the header has {} fields, and this row {}", columns.len(), fields.len());
        return Err((fields.len().min(columns.len()), why));
    }
    let filled = columns.iter().zip(fields).enumerate().filter(|(_, (_, field))| !field.is_empty());
    filled
        .map(|(at, (column, field))| Ok((column.name.clone(), column.value(field).map_err(|why| (at, why))?)))
        .collect()
}

/// The first field that begins with a quotation mark and does not end with its partner. The parser accepts those, and would
/// take the following rows for their text.
fn misquoted(fields: &ByteRecord, mut text: &[u8]) -> Option<usize> {
    fields.iter().position(|field| {
        let is_quoted = text.starts_with(b"\"");
        let length = field.len() + if is_quoted { 2 + memchr::memchr_iter(b'"', field).count() } else { 0 };
        let quoted = || {
            [b"\"", &field.split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..])[..], b"\""]
                .concat()
        };
        let is_wrong = is_quoted && !text.starts_with(&quoted());
        text = text.get(length + 1..).unwrap_or_default();
        is_wrong
    })
}

struct Row {
    fields: ByteRecord,
    place: Place,
    text: Vec<u8>,
}

/// The rows of a text, each with its own text and line.
struct Rows<R> {
    reader: csv::Reader<Kept<R>>,
    place: Place,
}

impl<R: Read> Iterator for Rows<R> {
    type Item = io::Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        let (mut fields, from) = (ByteRecord::new(), self.reader.position().byte());
        match self.reader.read_byte_record(&mut fields) {
            Ok(true) => {}
            Ok(false) => return None,
            Err(error) => return Some(Err(error.into())),
        }
        let count = (self.reader.position().byte() - from) as usize;
        let kept = self.reader.get_mut();
        let text = &kept.bytes[kept.taken..][..count];
        kept.taken += count;
        let is_content = |byte: &u8| !b"\r\n".contains(byte);
        let (start, last) = (text.iter().position(is_content)?, text.iter().rposition(is_content)?);
        let place = Place { column: 1, ..self.place.after(&text[..start]) };
        self.place = self.place.after(text);
        Some(Ok(Row { fields, place, text: text[start..=last].to_vec() }))
    }
}

/// Keeps what the parser has read until it is taken.
struct Kept<R> {
    text: R,
    bytes: Vec<u8>,
    taken: usize,
}

impl<R: Read> Read for Kept<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.text.read(into)?;
        self.bytes.drain(..std::mem::take(&mut self.taken));
        self.bytes.extend_from_slice(&into[..count]);
        Ok(count)
    }
}
