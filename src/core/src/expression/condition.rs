//! Evaluates conditions and filters on an item.
//!
//! The rules are those of the Amazon DynamoDB Developer Guide, "Condition and filter expressions, operators, and
//! functions". What the guide leaves open follows DynamoDB's behaviour:
//! - With a missing attribute `=` is false and `<>` is true, also if both attributes are missing.
//! - If a value in the item has the wrong type, the comparison is false. The types of the request's own values are
//!   checked when the expression is bound.
//! - The size of a string is its number of UTF-16 units: most characters count 1, an emoji 2. Numbers, booleans and
//!   nulls have no size; a comparison with their size is false, whatever the comparator.

use std::cmp::Ordering;

use crate::model::{AttributeValue, Corrupt, Number};

use super::ast::{Comparator, Condition, Operand};
use super::comparison::{self, Scalar};
use super::subject::{Subject, ValueRef};

impl Condition {
    /// Whether the condition holds for the subject. Errors: `Corrupt` if stored bytes do not decode; only the bytes
    /// needed for the result are read.
    ///
    /// Recursion is as deep as the expression, which binding bounds.
    pub fn holds(&self, subject: Subject<'_>) -> Result<bool, Corrupt> {
        match self {
            Self::And(parts) => {
                for part in parts {
                    if !part.holds(subject)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            Self::Or(parts) => {
                for part in parts {
                    if part.holds(subject)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            Self::Not(part) => Ok(!part.holds(subject)?),
            Self::Compare(left, comparator, right) => {
                Seen::of(left, subject)?.compare(*comparator, Seen::of(right, subject)?)
            }
            Self::Between(operand, low, high) => is_between(operand, low, high, subject),
            Self::In(operand, candidates) => {
                let operand = Seen::of(operand, subject)?;
                for candidate in candidates {
                    if operand.compare(Comparator::Equal, Seen::of(candidate, subject)?)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            Self::Exists(path) => Ok(subject.resolve(path)?.is_some()),
            Self::NotExists(path) => Ok(subject.resolve(path)?.is_none()),
            Self::Type(operand, expected) => {
                Seen::of(operand, subject)?.test(|value| Ok(comparison::type_of(value)? == *expected))
            }
            Self::BeginsWith(operand, prefix) => both(operand, prefix, subject, |whole, prefix| {
                let scalars = Scalar::of(whole)?.zip(Scalar::of(prefix)?);
                Ok(scalars.is_some_and(|(whole, prefix)| whole.begins_with(prefix)))
            }),
            Self::Contains(container, member) => both(container, member, subject, comparison::contains),
            Self::Is(expected) => Ok(subject.is(expected.as_deref())),
        }
    }
}

/// The value of an operand for a given subject.
enum Seen<'a> {
    Missing,
    Value(ValueRef<'a>),
    /// A size; `None` if there is no value, or it has no size.
    Size(Option<AttributeValue>),
}

impl<'a> Seen<'a> {
    #[inline]
    fn of(operand: &'a Operand, subject: Subject<'a>) -> Result<Self, Corrupt> {
        match operand {
            Operand::Path(path) => Ok(subject.resolve(path)?.map_or(Self::Missing, Self::Value)),
            Operand::Value(value) => Ok(Self::Value(value.into())),
            Operand::Size(operand) => match Self::of(operand, subject)? {
                Self::Value(value) => {
                    let size = comparison::size(value)?;
                    Ok(Self::Size(size.map(|size| AttributeValue::N(Number::from(size as u64)))))
                }
                Self::Missing | Self::Size(_) => Ok(Self::Size(None)),
            },
        }
    }

    #[inline]
    fn compare(&self, comparator: Comparator, other: Self) -> Result<bool, Corrupt> {
        if matches!(self, Self::Size(None)) || matches!(other, Self::Size(None)) {
            return Ok(false);
        }
        let (Some(left), Some(right)) = (self.value(), other.value()) else {
            return Ok(comparator == Comparator::NotEqual);
        };
        let ordered = |test: fn(Ordering) -> bool| {
            let scalars = Scalar::of(left)?.zip(Scalar::of(right)?);
            let order = scalars.and_then(|(left, right)| left.order(right));
            Ok(order.is_some_and(test))
        };
        match comparator {
            Comparator::Equal => comparison::equal(left, right),
            Comparator::NotEqual => Ok(!comparison::equal(left, right)?),
            Comparator::Less => ordered(Ordering::is_lt),
            Comparator::LessOrEqual => ordered(Ordering::is_le),
            Comparator::Greater => ordered(Ordering::is_gt),
            Comparator::GreaterOrEqual => ordered(Ordering::is_ge),
        }
    }

    /// `None` if there is no value to compare.
    fn value(&self) -> Option<ValueRef<'_>> {
        match self {
            Self::Missing | Self::Size(None) => None,
            Self::Value(value) => Some(*value),
            Self::Size(Some(size)) => Some(ValueRef::Built(size)),
        }
    }

    /// The result of the test on the value; false if there is no value.
    fn test(&self, test: impl FnOnce(ValueRef<'_>) -> Result<bool, Corrupt>) -> Result<bool, Corrupt> {
        self.value().map_or(Ok(false), test)
    }
}

/// Not within [`Condition::holds`], whose frame is on the stack once for each level.
fn is_between(
    operand: &Operand,
    low: &Operand,
    high: &Operand,
    subject: Subject<'_>,
) -> Result<bool, Corrupt> {
    let operand = Seen::of(operand, subject)?;
    Ok(operand.compare(Comparator::GreaterOrEqual, Seen::of(low, subject)?)?
        && operand.compare(Comparator::LessOrEqual, Seen::of(high, subject)?)?)
}

/// The result of the test on two values; false if one is missing.
fn both(
    left: &Operand,
    right: &Operand,
    subject: Subject<'_>,
    test: impl FnOnce(ValueRef<'_>, ValueRef<'_>) -> Result<bool, Corrupt>,
) -> Result<bool, Corrupt> {
    let (left, right) = (Seen::of(left, subject)?, Seen::of(right, subject)?);
    match (left.value(), right.value()) {
        (Some(left), Some(right)) => test(left, right),
        _ => Ok(false),
    }
}
