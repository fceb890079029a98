//! Numbers as people write them: `1,234.5`, `1.234,5`, `1 234,5`, `1'234.5`, `−7`.

use std::borrow::Cow;

use watertable_core::model::Number;

use crate::Decimal;

/// What a text is as a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// The same number with either decimal mark: `12`.
    Either(Number),
    /// A number only with this decimal mark: `7.25`, `7,25`, `1,234,567`.
    Only(Decimal, Number),
    /// Two different numbers: `12.000`.
    Ambiguous { point: Number, comma: Number },
}

impl Reading {
    /// `None` if the text is no number.
    pub(crate) fn of(text: &str) -> Option<Self> {
        let text = text.trim();
        if !text.contains(['.', ',']) {
            return parse(text, Decimal::Point).map(Self::Either);
        }
        Some(match (parse(text, Decimal::Point), parse(text, Decimal::Comma)) {
            (Some(point), Some(comma)) => Self::Ambiguous { point, comma },
            (Some(number), None) => Self::Only(Decimal::Point, number),
            (None, number) => Self::Only(Decimal::Comma, number?),
        })
    }

    /// The number with this decimal mark.
    pub(crate) fn with(self, decimal: Decimal) -> Option<Number> {
        match self {
            Self::Either(number) => Some(number),
            Self::Only(only, number) => (only == decimal).then_some(number),
            Self::Ambiguous { point, comma } => Some(if decimal == Decimal::Point { point } else { comma }),
        }
    }
}

fn parse(text: &str, decimal: Decimal) -> Option<Number> {
    let (mark, other) = if decimal == Decimal::Point { ('.', ',') } else { (',', '.') };
    let (sign, digits) = text.strip_prefix(['-', '−']).map_or(("", text), |digits| ("-", digits));
    if !digits.starts_with(|first: char| first.is_ascii_digit() || first == mark || first == '+') {
        return None;
    }
    let (integer, fraction) =
        digits.split_once(mark).map_or((digits, None), |(before, after)| (before, Some(after)));
    let is_separator =
        |character: char| character == other || " \u{a0}\u{202f}\u{2009}'’".contains(character);
    let integer = match integer.chars().find(|character| is_separator(*character)) {
        Some(separator) => {
            let mut groups = integer.split(separator);
            let first =
                groups.next().filter(|first| (1..=3).contains(&first.len()) && !first.starts_with('0'));
            let is_grouped = first.is_some() && groups.all(|group| group.len() == 3);
            let joined = integer.replace(separator, "");
            Cow::from(
                Some(joined)
                    .filter(|joined| is_grouped && joined.bytes().all(|byte| byte.is_ascii_digit()))?,
            )
        }
        None if fraction.is_none() && text.is_ascii() => return Number::parse(text).ok(),
        None => integer.into(),
    };
    Number::parse(
        &[sign, &integer, if fraction.is_some() { "." } else { "" }, fraction.unwrap_or("")].concat(),
    )
    .ok()
}

/// Why a text that could be a number is more likely a code, which would lose something as one.
pub(super) fn code_trait(text: &str) -> Option<&'static str> {
    let text = text.trim();
    match text.as_bytes() {
        [b'0', b'0'..=b'9', ..] => Some("begins with a zero"),
        [b'+', ..] => Some("begins with a plus sign"),
        _ if text.contains(['e', 'E']) && !text.contains(['.', ',', '-', '+']) => Some("looks like a code"),
        _ if text.contains(' ') && !text.contains(['.', ',']) => {
            Some("has spaces, as a telephone number does")
        }
        _ => None,
    }
}

/// The decimal mark of a column that has only integers and these ambiguous texts, in a file whose other columns show
/// none; `None` if there is real doubt. Where commas are decimal marks, spreadsheets separate fields with semicolons.
pub(super) fn assume(ambiguous: &[&str], has_integers: bool, delimiter: Option<u8>) -> Option<Decimal> {
    let with_point: Vec<_> = ambiguous.iter().filter(|text| text.contains('.')).collect();
    // Who writes 950 without decimals does not write twelve as 12.000.
    let looks_grouped = (!with_point.is_empty() && with_point.iter().all(|text| text.ends_with("00")))
        || (has_integers && with_point.iter().any(|text| text.ends_with('0')));
    let is_clear = match delimiter {
        Some(b';') => false,
        Some(b',') => !looks_grouped,
        _ => !looks_grouped && with_point.len() == ambiguous.len(),
    };
    is_clear.then_some(Decimal::Point)
}

/// Says what an ambiguous text may mean, and how to decide.
pub(super) fn doubt(text: &str) -> String {
    let Some(Reading::Ambiguous { point, comma }) = Reading::of(text) else { return String::new() };
    format!("is {point} with --decimal point, and {comma} with --decimal comma")
}
