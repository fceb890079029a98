//! The sort keys that a query reads.

use std::cmp::Ordering;

use super::ast::{Condition, Operand};
use crate::expression::{ast::Comparator, order};
use crate::model::{AttributeValue, SharedValue};

/// A range of sort keys.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Span {
    low: Option<(SharedValue, End)>,
    high: Option<(SharedValue, End)>,
}

/// How a value ends a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Included,
    Excluded,
    /// The range includes all that begins with it.
    Prefix,
}

impl Span {
    pub(crate) const ALL: Self = Self { low: None, high: None };

    /// The values for which a condition on the sort key holds.
    pub(crate) fn of(condition: &Condition) -> Self {
        use End::{Excluded, Included, Prefix};
        let end = |operand: &Operand, end| match operand {
            Operand::Value(value) => Some((value.clone(), end)),
            _ => None,
        };
        let (low, high) = match condition {
            Condition::Compare(_, Comparator::Equal, right) => (end(right, Included), end(right, Included)),
            Condition::Compare(_, Comparator::Less, right) => (None, end(right, Excluded)),
            Condition::Compare(_, Comparator::LessOrEqual, right) => (None, end(right, Included)),
            Condition::Compare(_, Comparator::Greater, right) => (end(right, Excluded), None),
            Condition::Compare(_, Comparator::GreaterOrEqual, right) => (end(right, Included), None),
            Condition::Between(_, low, high) => (end(low, Included), end(high, Included)),
            Condition::Call(_, operands) => (end(&operands[1], Included), end(&operands[1], Prefix)),
            _ => (None, None),
        };
        Self { low, high }
    }

    /// The values at its ends.
    pub(crate) fn ends(&self) -> impl Iterator<Item = &SharedValue> {
        self.low.iter().chain(&self.high).map(|(value, _)| value)
    }

    /// The last value in it, read forward or backward, if that is known.
    pub(crate) fn last(&self, forward: bool) -> Option<&AttributeValue> {
        let end = if forward { &self.high } else { &self.low };
        end.as_ref().filter(|(_, end)| *end == End::Included).map(|(value, _)| value.outline())
    }

    /// Orders spans by where they begin.
    pub(crate) fn order(&self, other: &Self) -> Ordering {
        match (&self.low, &other.low) {
            (Some((one, end)), Some((other, other_end))) => compare(one, other).then(end.cmp(other_end)),
            (one, other) => one.is_some().cmp(&other.is_some()),
        }
    }

    /// Whether a value may be in both.
    pub(crate) fn meets(&self, other: &Self) -> bool {
        !self.is_below(other) && !other.is_below(self)
    }

    fn is_below(&self, other: &Self) -> bool {
        let (Some((high, high_end)), Some((low, low_end))) = (&self.high, &other.low) else { return false };
        match (high_end, low_end) {
            (End::Prefix, _) => compare(high, low).is_lt() && !begins_with(low, high),
            (End::Included, End::Included) => compare(high, low).is_lt(),
            _ => compare(high, low).is_le(),
        }
    }
}

fn begins_with(value: &SharedValue, prefix: &SharedValue) -> bool {
    match (value.outline(), prefix.outline()) {
        (AttributeValue::S(value), AttributeValue::S(prefix)) => value.starts_with(prefix),
        (AttributeValue::B(value), AttributeValue::B(prefix)) => value.starts_with(prefix),
        _ => false,
    }
}

/// Compares values of one key.
pub(super) fn compare(a: &SharedValue, b: &SharedValue) -> Ordering {
    order(a, b).unwrap_or(Ordering::Equal)
}
