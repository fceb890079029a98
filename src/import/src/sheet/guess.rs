//! Decides the types of columns from a sample of rows, and says why.

use std::{collections::BTreeMap, io};

use super::{
    header::Header,
    numbers::{Reading, assume, code_trait, doubt},
    row::{Cell, CellKind, Row},
};
use crate::{
    Column, ColumnType, Decimal, Options,
    entry::{excerpt, refuse},
    json::{Converter, parse_typed_cell},
    reader::Reader,
};

/// The reason for the type of a key column.
pub(super) const KEY: &str = "key";
const VERSION_WORDS: [&str; 16] = [
    "version",
    "ver",
    "release",
    "revision",
    "section",
    "chapter",
    "firmware",
    "kernel",
    "os",
    "sdk",
    "python",
    "java",
    "ruby",
    "php",
    "ubuntu",
    "kubernetes",
];
const MEASURE_WORDS: [&str; 22] = [
    "price",
    "amount",
    "cost",
    "total",
    "fee",
    "rate",
    "salary",
    "balance",
    "weight",
    "height",
    "width",
    "length",
    "distance",
    "temperature",
    "percent",
    "score",
    "usd",
    "eur",
    "kg",
    "km",
    "cm",
    "preis",
];

/// What the first values of a column have shown. It holds to the end of the load.
#[derive(Clone, Copy)]
pub(crate) struct Guess {
    kind: ColumnType,
    /// Whether its name says that it has versions.
    is_named_version: bool,
    /// Whether its name or its first values show that it has none.
    is_measure: bool,
    /// Whether it has had a number such as `3.9`, and one such as `3.10`. Both together are versions.
    has_short_minor: bool,
    has_round_minor: bool,
    /// Whether one of its numbers had a comma. If not, a later `101,102` may be a list.
    has_commas: bool,
}

impl Guess {
    fn of(column: &Column, samples: &[Sample<'_>]) -> Self {
        Self {
            kind: column.kind,
            is_named_version: is_named(&column.name, &VERSION_WORDS),
            is_measure: are_measures(&column.name, samples),
            has_short_minor: samples.iter().any(|it| is_short_minor(it.text)),
            has_round_minor: false,
            has_commas: samples.iter().any(|it| it.text.contains(',')),
        }
    }

    /// Why a text that can be read as a number contradicts the first values all the same.
    pub(super) fn objection(self, text: &str, reading: Reading, options: &Options) -> Option<&'static str> {
        if is_round_minor(text) && (self.is_named_version || (self.has_short_minor && !self.is_measure)) {
            return Some("looks like a version, and would lose its zero");
        }
        if is_short_minor(text) && self.has_round_minor && !self.is_measure {
            return Some("looks like a version, beside an earlier one that has lost its zero");
        }
        let is_grouped = text.contains(',') && !text.contains('.') && reading.with(Decimal::Point).is_some();
        (is_grouped && !self.has_commas && options.decimal.is_none())
            .then_some("may be a list, or a number with either decimal mark")
    }
}

/// How the cells of a column are read.
pub(super) struct Rule {
    pub column: Column,
    /// `None`: its type is declared, or it has had no value yet.
    pub guess: Option<Guess>,
    /// Of numbers; `None` if the sample does not show it.
    pub decimal: Option<Decimal>,
    /// Whether that is a comma only by an earlier file, and this one has commas between its fields.
    pub is_decimal_in_doubt: bool,
    /// Whether dates are written with their time even at midnight, because others in the column have one.
    pub has_times: bool,
}

impl Rule {
    pub(crate) fn is_guessed(&self) -> bool {
        self.column.otherwise.is_some()
    }

    /// Notes what a number shows of its column, unless it contradicts what is known.
    pub(super) fn observe(&mut self, reader: &mut Reader<'_>, text: &str) {
        let Some(guess) = &mut self.guess else { return };
        let is_first = !guess.has_short_minor && !guess.has_round_minor;
        if is_first && !guess.is_measure && (is_short_minor(text) || is_round_minor(text)) {
            guess.has_short_minor = is_short_minor(text);
            guess.has_round_minor = is_round_minor(text) && !guess.is_named_version;
            reader.guessed.insert(self.column.name.clone(), *guess);
        }
    }

    /// Guesses the type of a column that has been empty so far by its first value. Returns what to tell the user.
    pub(super) fn decide_by_first(
        &mut self,
        reader: &mut Reader<'_>,
        line: u64,
        cell: &Cell,
        delimiter: Option<u8>,
    ) -> Option<String> {
        if !self.is_guessed() || self.guess.is_some() || reader.options.is_text_in_table(&self.column.name) {
            return None;
        }
        let samples = [Sample::new(line, cell)];
        let column = guess(self.column.name.clone(), &samples, reader.options, delimiter);
        // The type that the column has takes text, too.
        let is_changed = [ColumnType::NUMBER, ColumnType::Bool].contains(&column.kind);
        if is_changed {
            self.decimal = reader.options.decimal.filter(|_| column.kind == ColumnType::NUMBER);
            self.column = column;
        }
        let Column { name, kind, otherwise, .. } = &self.column;
        reader.guessed.insert(name.clone(), *self.guess.insert(Guess::of(&self.column, &samples)));
        let otherwise = otherwise.as_deref().unwrap_or_default();
        is_changed.then(|| {
            format!(
                "column {name} is {}, as its first value is {}; otherwise {otherwise}",
                kind.name(),
                samples[0].show()
            )
        })
    }
}

/// A cell of the sample that is not empty.
#[derive(Clone, Copy)]
struct Sample<'a> {
    line: u64,
    text: &'a str,
    kind: CellKind,
    /// `None` also if the workbook stores a number: then there is no doubt.
    reading: Option<Reading>,
}

impl<'a> Sample<'a> {
    fn new(line: u64, cell: &'a Cell) -> Self {
        let reading = (cell.kind != CellKind::Number).then(|| Reading::of(&cell.text)).flatten();
        Self { line, text: &cell.text, kind: cell.kind, reading }
    }

    fn show(&self) -> String {
        format!("\"{}\" in line {}", excerpt(self.text), self.line)
    }

    fn only(&self, decimal: Decimal) -> bool {
        matches!(self.reading, Some(Reading::Only(only, _)) if only == decimal)
    }

    fn fraction(&self) -> Option<&str> {
        self.text.split_once('.').map(|(_, fraction)| fraction)
    }
}

/// The rules of the header's columns; `None` for one without a name.
pub(super) fn rules(
    reader: &mut Reader<'_>,
    header: &Header,
    rows: &[&Row],
    delimiter: Option<u8>,
) -> io::Result<Vec<Option<Rule>>> {
    let given = reader.options.decimal;
    let samples = |at: usize| -> Vec<_> {
        let cells = rows.iter().filter_map(|row| Some((row.line, row.cells.get(at)?)));
        let filled = cells.filter(|(_, cell)| !cell.text.is_empty());
        filled.map(|(line, cell)| Sample::new(line, cell)).collect()
    };
    let mut rules = Vec::new();
    for (at, heading) in header.headings.iter().enumerate() {
        rules.push(heading.name.as_ref().map(|name| {
            let (name, samples) = (name.to_string(), samples(at));
            let declared = declared(reader, &name).or(heading.kind.map(|kind| (kind, "the file says so")));
            let column = match (declared, reader.guessed.get(&name)) {
                (Some((kind, reason)), _) => {
                    Column { name, kind, reason: reason.to_owned(), otherwise: None }
                }
                (None, Some(earlier)) => guessed(name, earlier.kind, "as in the file before".to_owned()),
                (None, None) if reader.options.is_text_in_table(&name) => {
                    guessed(name, ColumnType::TEXT, "as in the table's items".to_owned())
                }
                (None, None) => guess(name, &samples, reader.options, delimiter),
            };
            if column.otherwise.is_some() && !samples.is_empty() {
                reader.guessed.entry(column.name.clone()).or_insert_with(|| Guess::of(&column, &samples));
            }
            let guess = reader.guessed.get(&column.name).copied().filter(|_| column.otherwise.is_some());
            let earlier = reader.decimals.get(&column.name).copied();
            let is_number = column.kind == ColumnType::NUMBER;
            let decimal = given
                .or(heading.decimal)
                .or(earlier)
                .or_else(|| shown_decimal(&samples))
                .filter(|_| is_number);
            Rule {
                column,
                guess,
                decimal,
                is_decimal_in_doubt: false,
                has_times: samples.iter().any(|it| it.kind == CellKind::DateTime),
            }
        }));
    }
    let of_file = common(
        rules.iter().flatten().filter_map(|rule| rule.decimal).chain(reader.decimals.values().copied()),
    );
    let has_comma = |at: usize| {
        let is_number = rules[at].as_ref().is_some_and(|rule| rule.column.kind == ColumnType::NUMBER);
        header.headings[at].decimal.is_some()
            || (is_number && samples(at).iter().any(|it| it.text.contains(',')))
    };
    let suggests_point = delimiter == Some(b',') && given.is_none() && !(0..rules.len()).any(has_comma);
    for (at, rule) in rules.iter_mut().enumerate() {
        if let Some(rule) = rule.as_mut().filter(|rule| rule.column.kind == ColumnType::NUMBER) {
            settle_decimal(rule, &samples(at), of_file, delimiter)?;
            rule.is_decimal_in_doubt = suggests_point && rule.decimal == Some(Decimal::Comma);
            reader.decimals.extend(rule.decimal.map(|decimal| (rule.column.name.clone(), decimal)));
        }
    }
    Ok(rules)
}

/// The decimal mark that all of these have.
pub(super) fn common(mut marks: impl Iterator<Item = Decimal>) -> Option<Decimal> {
    marks.next().filter(|first| marks.all(|other| other == *first))
}

fn declared(reader: &Reader<'_>, name: &str) -> Option<(ColumnType, &'static str)> {
    let mut keys = reader.key.iter().flat_map(|key| [&key.partition].into_iter().chain(&key.sort));
    let of_key = keys.find(|key| key.name.as_str() == name).map(|key| (key.kind, KEY));
    let of_key = of_key.or(reader.index_keys.get(name).map(|kind| (*kind, "key of an index")));
    let given = reader.options.types.get(name).map(|kind| (*kind, "as given"));
    given.or(of_key.map(|(kind, reason)| (ColumnType::Scalar(kind), reason)))
}

fn guessed(name: String, kind: ColumnType, reason: String) -> Column {
    let other = if kind == ColumnType::TEXT { ColumnType::NUMBER } else { ColumnType::TEXT };
    Column { otherwise: Some(other.flag(&name)), name, kind, reason }
}

fn guess(name: String, samples: &[Sample<'_>], options: &Options, delimiter: Option<u8>) -> Column {
    let is_bool = |it: &Sample<'_>| ["true", "false"].iter().any(|word| word.eq_ignore_ascii_case(it.text));
    let is_nested = |it: &&Sample<'_>| it.text.starts_with(['[', '{']);
    let is_typed = |it: &&Sample<'_>| {
        it.text.len() > 2 && parse_typed_cell(it.text, &mut Converter::new(options.limits)).is_some()
    };
    let Some(first) = samples.first() else {
        return guessed(name, ColumnType::Typed, "empty in the sample".to_owned());
    };
    if samples.iter().all(is_bool) {
        return guessed(name, ColumnType::Bool, "all are true or false".to_owned());
    }
    if let Some(typed) = samples.iter().find(is_typed) {
        return guessed(name, ColumnType::Typed, format!("line {} has DynamoDB's typed JSON", typed.line));
    }
    if samples.iter().all(|it| is_nested(&it)) {
        if options.vectors.contains_key(&name) {
            return guessed(name, ColumnType::Json, "vector of an index".to_owned());
        }
        let otherwise = Some(ColumnType::Json.flag(&name));
        return Column {
            otherwise,
            ..guessed(name, ColumnType::TEXT, format!("{} has no types", first.show()))
        };
    }
    match why_text(&name, samples, options.decimal, delimiter) {
        Some(reason) => guessed(name, ColumnType::TEXT, reason),
        None => {
            let may_be_version = |it: &&Sample<'_>| is_round_minor(it.text) && !are_measures(&name, samples);
            let shortened = samples.iter().find(|it| is_round_minor(it.text)).filter(may_be_version);
            let note = shortened.map(|it| format!("; {} is {}", it.show(), it.text.trim_end_matches('0')));
            guessed(name, ColumnType::NUMBER, format!("all are numbers{}", note.unwrap_or_default()))
        }
    }
}

/// Why a column is not one of numbers.
fn why_text(
    name: &str,
    samples: &[Sample<'_>],
    decimal: Option<Decimal>,
    delimiter: Option<u8>,
) -> Option<String> {
    let written = || samples.iter().filter(|it| it.kind != CellKind::Number);
    for sample in written() {
        let why = match (sample.reading, decimal) {
            (None, _) if matches!(sample.kind, CellKind::Date | CellKind::DateTime) => "is a date",
            (None, _) => "is not a number",
            (Some(reading), Some(decimal)) if reading.with(decimal).is_none() => "has another decimal mark",
            _ => match code_trait(sample.text) {
                Some(why) => why,
                None => continue,
            },
        };
        return Some(format!("{} {why}", sample.show()));
    }
    if samples.iter().all(|it| it.kind == CellKind::Text) && !written().any(|it| it.text.contains(',')) {
        return Some(format!("{} is stored as text", samples[0].show()));
    }
    let [point, comma] =
        [Decimal::Point, Decimal::Comma].map(|decimal| written().find(|it| it.only(decimal)));
    match (point, comma) {
        (Some(point), Some(comma)) => {
            Some(format!("{} and {} have different decimal marks", point.show(), comma.show()))
        }
        (_, Some(comma)) if decimal.is_none() && !shows_decimal_comma(samples, delimiter) => {
            Some(format!("{} may be a list or a code; --decimal comma makes it a number", comma.show()))
        }
        (_, comma) => {
            let decimal = decimal.or(comma.map(|_| Decimal::Comma)).unwrap_or(Decimal::Point);
            why_merged(samples, decimal).or_else(|| why_versions(name, samples))
        }
    }
}

/// Whether a column that fits only the decimal comma has numbers beyond doubt, and not lists (`1,2`) or addresses
/// (`192.168.100.200`).
fn shows_decimal_comma(samples: &[Sample<'_>], delimiter: Option<u8>) -> bool {
    let fractions: Vec<_> = samples.iter().filter_map(|it| it.text.split_once(',')).collect();
    if fractions.is_empty() {
        let points = |it: &Sample<'_>| it.text.matches('.').count();
        return samples.iter().any(|it| points(it) != points(&samples[0]));
    }
    let is_no_list = |(integer, fraction): &(&str, &str)| {
        !integer.bytes().all(|byte| byte.is_ascii_digit()) || *integer == "0" || fraction.starts_with('0')
    };
    !matches!(delimiter, Some(b',') | None)
        || fractions.iter().any(is_no_list)
        || fractions.iter().all(|(_, fraction)| fraction.len() == 2)
}

/// Whether a column's name has one of these words.
fn is_named(name: &str, words: &[&str]) -> bool {
    name.to_lowercase()
        .split(|it: char| !it.is_alphabetic())
        .any(|part| words.iter().any(|word| part == *word || (word.len() > 4 && part.ends_with(word))))
}

fn is_short_minor(text: &str) -> bool {
    text.split_once('.').is_some_and(|(_, minor)| minor.len() == 1)
}

/// Whether a text is a version such as 3.10, which as a number would be another one.
fn is_round_minor(text: &str) -> bool {
    text.split_once('.').is_some_and(|(major, minor)| {
        major.bytes().all(|byte| byte.is_ascii_digit()) && ["10", "20", "30", "40"].contains(&minor)
    })
}

/// Whether a column's name or values show prices or measures. No version is negative, and few have a minor number such as 05
/// or 99.
fn are_measures(name: &str, samples: &[Sample<'_>]) -> bool {
    let is_measure = |it: &Sample<'_>| {
        let fraction = it.fraction().unwrap_or("0");
        let is_minor = fraction
            .parse()
            .is_ok_and(|minor: u8| minor <= 40 && (fraction.len() == 1 || minor >= 10 || minor == 0));
        !is_minor || !it.text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
    };
    is_named(name, &MEASURE_WORDS) || samples.iter().any(is_measure)
}

/// Names two different texts of a column that would become the same number.
fn why_merged(samples: &[Sample<'_>], decimal: Decimal) -> Option<String> {
    let mut seen = BTreeMap::new();
    samples.iter().find_map(|sample| {
        let earlier = *seen.entry(sample.reading?.with(decimal)?).or_insert(sample);
        (earlier.text != sample.text)
            .then(|| format!("{} and {} would be one number", earlier.show(), sample.show()))
    })
}

/// Why a column has versions, of which 1.1 and 1.10 are two.
fn why_versions(name: &str, samples: &[Sample<'_>]) -> Option<String> {
    let dotted = || {
        samples
            .iter()
            .filter(|it| it.reading.is_some() && it.fraction().is_some() && !it.only(Decimal::Comma))
    };
    if let Some(version) =
        dotted().find(|it| it.text.ends_with('0')).filter(|_| is_named(name, &VERSION_WORDS))
    {
        return Some(format!("{} looks like a version", version.show()));
    }
    if are_measures(name, samples) {
        return None;
    }
    // Who writes numbers as 3.9 does not write them as 3.10.
    let short = dotted().find(|sample| is_short_minor(sample.text))?;
    let round = dotted().find(|sample| is_round_minor(sample.text))?;
    Some(format!("{} beside {} looks like a version", round.show(), short.show()))
}

/// The decimal mark that the column's own numbers show. Where they contradict each other, the more frequent one.
fn shown_decimal(samples: &[Sample<'_>]) -> Option<Decimal> {
    let counts = [Decimal::Comma, Decimal::Point]
        .map(|mark| (samples.iter().filter(|it| it.only(mark)).count(), mark));
    counts.into_iter().filter(|(count, _)| *count > 0).max_by_key(|(count, _)| *count).map(|(_, mark)| mark)
}

/// Decides the decimal mark of a column of numbers that does not show it, and says how its numbers are read.
fn settle_decimal(
    rule: &mut Rule,
    samples: &[Sample<'_>],
    of_file: Option<Decimal>,
    delimiter: Option<u8>,
) -> io::Result<()> {
    let ambiguous: Vec<_> =
        samples.iter().filter(|it| matches!(it.reading, Some(Reading::Ambiguous { .. }))).collect();
    let is_shown = rule.decimal.is_some();
    rule.decimal = rule.decimal.or(of_file);
    if let (None, Some(first)) = (rule.decimal, ambiguous.first()) {
        let texts: Vec<_> = ambiguous.iter().map(|it| it.text).collect();
        rule.decimal = assume(&texts, texts.len() < samples.len(), delimiter);
        if rule.decimal.is_none() {
            let (name, text) = (&rule.column.name, ColumnType::TEXT.flag(&rule.column.name));
            return refuse(format!(
                "column {name}: {} {}; {text} keeps the text",
                first.show(),
                doubt(first.text)
            ));
        }
    }
    let Some(decimal) = rule.decimal else { return Ok(()) };
    let is_unusual = |it: &&Sample<'_>| it.only(Decimal::Comma) || it.text.contains(',');
    let example = ambiguous.first().copied().filter(|_| !is_shown).or(samples.iter().find(is_unusual));
    if let Some((example, number)) = example.and_then(|it| Some((it, it.reading?.with(decimal)?))) {
        rule.column.reason += &format!("; {} is {number} (--decimal {decimal})", example.show());
    }
    Ok(())
}
