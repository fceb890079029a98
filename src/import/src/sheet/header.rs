//! Finds the header among the first rows, and reads what it says.

use std::{collections::BTreeSet, io};

use watertable_core::model::{AttributeName, KeySchema};

use super::{
    csv,
    row::{Cell, CellKind, Row},
};
use crate::{
    ColumnType, Decimal, Options,
    entry::{excerpt, list, refuse},
    reader::Reader,
};

/// Most rows of a title.
const TITLE_ROWS_MAX: usize = 50;
/// Begins each cell of the line above the header that gives the types: `#type:S`, `#type:N:comma`.
pub(super) const TYPE_PREFIX: &str = "#type:";
/// Words of a row below the header that gives the types.
const TYPE_WORDS: [(&str, ColumnType); 3] = [
    ("s string str text varchar date datetime timestamp", ColumnType::TEXT),
    ("n number numeric int integer long bigint float double decimal", ColumnType::NUMBER),
    ("bool boolean", ColumnType::Bool),
];

pub(super) struct Header {
    /// Its row in the sample.
    pub at: usize,
    /// The first row of data in the sample.
    pub data_at: usize,
    pub headings: Vec<Heading>,
}

/// What the header says about a column.
pub(super) struct Heading {
    /// As it is written.
    pub text: String,
    /// `None`: the column has no name, and is left out.
    pub name: Option<AttributeName>,
    /// Whether its values are not wanted: the user says so, or it numbers the rows, as pandas and R do.
    pub is_left_out: bool,
    pub kind: Option<ColumnType>,
    pub decimal: Option<Decimal>,
}

/// A name without its letter case and the marks between its words: `Order ID` is `order_id`.
fn fold(name: &str) -> String {
    name.chars().filter(|character| !" _-".contains(*character)).flat_map(char::to_lowercase).collect()
}

/// Splits `price (N)`, as AWS's older console writes it.
fn split_type(text: &str) -> Option<(&str, ColumnType)> {
    let (name, kind) = text.strip_suffix(')')?.rsplit_once(" (")?;
    let kind = match kind {
        "L" | "M" => ColumnType::Typed,
        _ => ColumnType::named(kind)?,
    };
    Some((name, kind))
}

/// The names in a row, without their types if all have one. The user's names replace them.
fn names<'a>(row: &'a Row, options: &'a Options) -> Vec<&'a str> {
    let has_types = row.filled().all(|text| split_type(text).is_some());
    let name = |text| split_type(text).filter(|_| has_types).map_or(text, |(name, _)| name);
    let mut names: Vec<_> = row.cells.iter().map(|cell| name(cell.text.trim())).collect();
    for (at, name) in &options.names {
        names.resize(names.len().max(at + 1), "");
        names[*at] = name;
    }
    names
}

/// The flags that name a column, or leave it out. `at`: its number from 0.
pub(super) fn naming_flags(at: usize) -> String {
    format!("--column {0}=NAME names it, and --column {0}= leaves it out", at + 1)
}

/// The column of a key: that with its very name, or else the only one with a similar name.
fn key_column(names: &[&str], key: &str) -> Option<usize> {
    let folded = fold(key);
    let mut similar = (0..names.len()).filter(|at| !folded.is_empty() && fold(names[*at]) == folded);
    names.iter().position(|name| *name == key).or_else(|| similar.next().filter(|_| similar.next().is_none()))
}

/// The header that the user has given for a sheet without one.
pub(super) fn given(options: &Options, delimiter: Option<u8>) -> Option<Row> {
    let names = || options.header.iter().map(String::as_str);
    let cells = names().map(|name| Cell { text: name.to_owned(), kind: CellKind::Plain }).collect();
    let text = csv::line(names(), delimiter.unwrap_or(b','));
    (!options.header.is_empty()).then_some(Row {
        line: 0,
        cells,
        text,
        fault: None,
        is_trimmed: false,
        is_unterminated: false,
    })
}

/// The row of a file's sample at which its table begins. With a key, that must be the header, or fit the [`given`] one.
pub(super) fn find_start(sample: &[Row], key: Option<&KeySchema>, options: &Options) -> Option<usize> {
    if options.header.is_empty() {
        return find(sample, key, options);
    }
    let fits = sample.first()?.cells.len() == options.header.len();
    (fits || key.is_none()).then_some(0)
}

/// The row of the sample that is the header: the first that names the key. Without a key, the first that is about as full
/// as the fullest.
pub(super) fn find(sample: &[Row], key: Option<&KeySchema>, options: &Options) -> Option<usize> {
    let rows = &sample[..sample.len().min(TITLE_ROWS_MAX + 1)];
    let filled = |at: usize| names(&rows[at], options).iter().filter(|name| !name.is_empty()).count();
    let fullest = (0..rows.len()).map(filled).max()?;
    let is_type_line = |row: &Row| row.filled().all(|text| text.starts_with(TYPE_PREFIX));
    let Some(key) = key else {
        return (0..rows.len()).find(|at| 3 * filled(*at) >= 2 * fullest && !is_type_line(&rows[*at]));
    };
    // A name that the user has given is in every row, so it cannot show which row is the header.
    if key.names().all(|key| options.names.values().any(|name| name == key.as_str())) {
        return find(sample, None, options);
    }
    let is_header = |at: &usize| {
        let names = names(&rows[*at], options);
        let is_exact = key.names().all(|key| names.contains(&key.as_str()));
        // A row of data may have the state ID, but then the real header above it is as full.
        let is_fuller = (0..*at).all(|above| filled(above) < filled(*at) || is_type_line(&rows[above]));
        (is_exact || is_fuller) && key.names().all(|key| key_column(&names, key.as_str()).is_some())
    };
    // A line of the title may name the key, too.
    let mut found = (0..rows.len()).filter(is_header);
    let first = found.next()?;
    Some(found.next().filter(|second| filled(first) < filled(*second)).unwrap_or(first))
}

/// Says why a sample has no header.
pub(super) fn missing(sample: &[Row], key: &KeySchema, options: &Options) -> String {
    let names = find(sample, None, options).map(|at| names(&sample[at], options)).unwrap_or_default();
    let key =
        key.names().find(|key| key_column(&names, key.as_str()).is_none()).unwrap_or(&key.partition.name);
    let hint = if names.len() == 1 {
        "; if that is several names, --delimiter says what separates them"
    } else {
        "; --key names another, --column NUMBER=NAME renames a column, and --header NAME,NAME names the columns of a file \
         without a header"
    };
    format!(
        "the key {key} is missing; the header has {}{hint}",
        list(names.iter().filter(|name| !name.is_empty()))
    )
}

/// The names in the header, with those of the key as the table spells them.
fn attribute_names(reader: &mut Reader<'_>, written: &[&str]) -> io::Result<Vec<String>> {
    let mut names: Vec<_> = written.iter().map(|name| (*name).to_owned()).collect();
    for key in reader.key.clone().iter().flat_map(KeySchema::names) {
        if let Some(at) = key_column(written, key.as_str()).filter(|at| written[*at] != key.as_str()) {
            reader.notice(&format!("the column {} is the key {key}", written[at]))?;
            names[at] = key.to_string();
        }
    }
    if let Some(name) =
        reader.options.types.keys().find(|name| !names.contains(name) && !written.contains(&name.as_str()))
    {
        return refuse(format!("it has no column {name}, which --type names"));
    }
    Ok(names)
}

impl Header {
    pub(crate) fn read(reader: &mut Reader<'_>, sample: &[Row], at: usize) -> io::Result<Self> {
        let row = &sample[at];
        if let Some((cell, why)) = &row.fault {
            return refuse(format!("line {}, column {}: {why}", row.line, cell + 1));
        }
        let options = reader.options;
        let written = names(row, options);
        let has_types = row.filled().all(|text| split_type(text).is_some());
        let names = attribute_names(reader, &written)?;
        let (mut headings, mut seen) = (Vec::new(), BTreeSet::new());
        for (column, name) in names.iter().enumerate() {
            let text = row.cells.get(column).map_or("", |cell| cell.text.trim()).to_owned();
            let kind = split_type(&text).filter(|_| has_types).map(|(_, kind)| kind);
            let is_left_out = options.names.get(&column).is_some_and(String::is_empty);
            let mut heading =
                Heading { text, name: AttributeName::parse(name).ok(), kind, is_left_out, decimal: None };
            let values = sample[at + 1..]
                .iter()
                .filter(|other| other.cells.len() <= row.cells.len() && other.text != row.text);
            let mut values = values
                .filter_map(|other| other.cells.get(column))
                .filter(|it| !it.text.trim().is_empty())
                .peekable();
            if heading.name.is_none() && !is_left_out && values.peek().is_some() {
                let is_first = headings.iter().all(|left: &Heading| left.name.is_none() && !left.is_left_out);
                heading.is_left_out = is_first && values.all(|cell| cell.text.parse::<u64>().is_ok());
                if !heading.is_left_out {
                    let place = if row.line == 0 {
                        "--header".to_owned()
                    } else {
                        format!("the header (line {})", row.line)
                    };
                    return refuse(format!(
                        "column {} has values, but no name in {place}: {}",
                        column + 1,
                        naming_flags(column)
                    ));
                }
                reader.notice(&format!(
                    "column {} has no name and numbers the rows, so it is left out",
                    column + 1
                ))?;
            }
            if heading.name.is_some() && !seen.insert(name) {
                return refuse(format!(
                    "two columns of the header (line {}) are named {}: {}",
                    row.line,
                    excerpt(name),
                    naming_flags(column)
                ));
            }
            headings.push(heading);
        }
        let replaced = options.names.iter().filter_map(|(column, name)| {
            let text = headings[*column].text.as_str();
            (!text.is_empty() && !name.is_empty() && text != name)
                .then(|| format!("\"{}\" by {name}", excerpt(text)))
        });
        let replaced = replaced.collect::<Vec<_>>().join(", ");
        if !replaced.is_empty() && options.header.is_empty() {
            reader.notice(&format!(
                "line {} is the header, and --column replaces {replaced}. If the file has no header, give --header instead",
                row.line
            ))?;
        }
        let mut header = Self { at, data_at: at + 1, headings };
        let title = &sample[..at - usize::from(at > 0 && header.take_type_line(&sample[at - 1]))];
        if let Some(first) = title.first().and_then(|first| first.filled().next()) {
            reader.notice(&format!(
                "the header is in line {}; what is above it is left out (\"{}\")",
                row.line,
                excerpt(first)
            ))?;
        }
        if header.take_type_row(&sample[at + 1..]) {
            header.data_at += 1;
            reader.notice(&format!("line {} gives the types of the columns", sample[at + 1].line))?;
        }
        Ok(header)
    }

    /// Takes the types from the line above the header, which `--skip-bad` writes.
    fn take_type_line(&mut self, row: &Row) -> bool {
        if !row.filled().all(|text| text.starts_with(TYPE_PREFIX)) {
            return false;
        }
        for (heading, cell) in self.headings.iter_mut().zip(&row.cells) {
            let mut parts = cell.text.split(':').skip(1);
            heading.kind = parts.next().and_then(ColumnType::named);
            heading.decimal = parts.next().and_then(|decimal| decimal.parse().ok());
        }
        true
    }

    /// Takes the types from the row below the header, if it has only names of types and the rows after it do not.
    fn take_type_row(&mut self, rows: &[Row]) -> bool {
        let kind = |text: &str| {
            let is_among = |words: &str| words.split(' ').any(|word| word.eq_ignore_ascii_case(text.trim()));
            TYPE_WORDS.iter().find(|(words, _)| is_among(words)).map(|(_, kind)| *kind)
        };
        let [row, next, ..] = rows else { return false };
        let kinds: Vec<_> = row.cells.iter().map(|cell| kind(&cell.text)).collect();
        let is_whole = self
            .headings
            .iter()
            .enumerate()
            .all(|(at, it)| it.name.is_none() || kinds.get(at).is_some_and(Option::is_some));
        let has_number = |(kind, cell): (&Option<ColumnType>, &Cell)| {
            *kind == Some(ColumnType::NUMBER) && cell.text.ends_with(|last: char| last.is_ascii_digit())
        };
        if !is_whole || row.filled().count() < 2 || !kinds.iter().zip(&next.cells).any(has_number) {
            return false;
        }
        self.headings.iter_mut().zip(kinds).for_each(|(heading, kind)| heading.kind = kind);
        true
    }

    /// Whether a row is the header again, as in files that were joined. An error if its columns have another order.
    pub(crate) fn is_repeated_in(&self, row: &Row) -> io::Result<bool> {
        let names =
            || self.headings.iter().map(|heading| heading.text.as_str()).filter(|text| !text.is_empty());
        let is_name = |text: &str| names().any(|name| name.eq_ignore_ascii_case(text));
        if !row.filled().all(is_name) || row.filled().collect::<BTreeSet<_>>().len() != names().count() {
            return Ok(false);
        }
        if !row.filled().zip(names()).all(|(text, name)| name.eq_ignore_ascii_case(text)) {
            return refuse(format!(
                "line {} is the header again, in another order: load the parts one by one",
                row.line
            ));
        }
        Ok(true)
    }
}
