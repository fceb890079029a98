//! Reads the stored text of a number without building a `Number`.

use std::cmp::Ordering;

use super::limits::{NUMBER_DIGITS_MAX, NUMBER_MAGNITUDE_MAX, NUMBER_MAGNITUDE_MIN};
use super::number::Number;

/// Longest plain decimal: sign, `0.`, leading zeros, digits.
pub(super) const NUMBER_TEXT_BYTES_MAX: usize =
    3 + NUMBER_MAGNITUDE_MIN.unsigned_abs() as usize - 1 + NUMBER_DIGITS_MAX;

/// The canonical text of a number, with what is needed for its size and order.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Decimal<'a> {
    text: &'a [u8],
    negative: bool,
    /// Significant digits; 0 for zero.
    digits: usize,
    /// Decimal exponent of the leading digit; 0 for zero.
    magnitude: i16,
}

impl<'a> Decimal<'a> {
    /// `None` if the text is not canonical, that is, not what `Number` displays.
    pub(super) fn of(text: &'a [u8]) -> Option<Self> {
        if text.len() > NUMBER_TEXT_BYTES_MAX {
            return None;
        }
        let plain = text.strip_prefix(b"-").unwrap_or(text);
        let negative = plain.len() < text.len();
        let (whole, fraction) = match plain.iter().position(|byte| *byte == b'.') {
            Some(point) => (&plain[..point], Some(&plain[point + 1..])),
            None => (plain, None),
        };
        if !whole.iter().chain(fraction.unwrap_or_default()).all(u8::is_ascii_digit) {
            return None;
        }
        let (digits, magnitude) = match (whole, fraction) {
            ([b'0'], None) if !negative => (0, 0),
            ([b'0'], Some(fraction @ [.., b'1'..=b'9'])) => {
                let digits = fraction.iter().skip_while(|byte| **byte == b'0').count();
                (digits, -1 - (fraction.len() - digits) as i16)
            }
            ([b'1'..=b'9', ..], None) => {
                let digits = whole.iter().rev().skip_while(|byte| **byte == b'0').count();
                (digits, whole.len() as i16 - 1)
            }
            ([b'1'..=b'9', ..], Some(fraction @ [.., b'1'..=b'9'])) => {
                (whole.len() + fraction.len(), whole.len() as i16 - 1)
            }
            _ => return None,
        };
        let sound =
            digits <= NUMBER_DIGITS_MAX && (NUMBER_MAGNITUDE_MIN..=NUMBER_MAGNITUDE_MAX).contains(&magnitude);
        sound.then_some(Self { text, negative, digits, magnitude })
    }

    pub(super) fn number(&self) -> Number {
        let text = std::str::from_utf8(self.text).expect("digits, signs and points are ASCII");
        Number::parse(text).expect("canonical text in range is a number")
    }

    /// The same as `Number::size`.
    pub(super) fn size(&self) -> usize {
        if self.digits == 0 {
            return 1;
        }
        let straddles = self.digits.is_multiple_of(2) && self.magnitude % 2 == 0;
        1 + self.digits.div_ceil(2) + usize::from(straddles) + usize::from(self.negative)
    }

    /// -1, 0 or 1: negative, zero or positive.
    fn sign(&self) -> i8 {
        if self.negative { -1 } else { i8::from(self.digits > 0) }
    }
}

impl PartialOrd for Decimal<'_> {
    /// Numeric order. Texts with the same sign and magnitude have the decimal point at the same place, so their bytes
    /// order them.
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        let order = self.sign().cmp(&other.sign()).then_with(|| {
            let size = self.magnitude.cmp(&other.magnitude).then_with(|| self.text.cmp(other.text));
            if self.negative { size.reverse() } else { size }
        });
        Some(order)
    }
}
