//! Attribute values: ten types, equality by value, DynamoDB's size.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::error::Error;
use super::key::KeyType;
use super::limits::NESTING_MAX;
use super::name::AttributeName;
use super::number::Number;

/// A value of an attribute. Equality is deep and by value: sets and maps are unordered, numbers compare numerically.
///
/// The set variants are public and could be built empty. Build sets from external input with `string_set`, `number_set`
/// and `binary_set`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AttributeValue {
    /// A string of any code points, NUL included; may be empty.
    S(String),
    /// A number.
    N(Number),
    /// Bytes; may be empty.
    B(Bytes),
    /// A boolean.
    Bool(bool),
    /// The null value.
    Null,
    /// A map; may be empty.
    M(BTreeMap<AttributeName, AttributeValue>),
    /// A list; may be empty.
    L(Vec<AttributeValue>),
    /// A set of strings; not empty.
    Ss(BTreeSet<String>),
    /// A set of numbers; not empty.
    Ns(BTreeSet<Number>),
    /// A set of bytes; not empty.
    Bs(BTreeSet<Bytes>),
}

impl AttributeValue {
    /// DynamoDB's name of the type: `S`, `N`, `B`, `BOOL`, `NULL`, `M`, `L`, `SS`, `NS` or `BS`.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::S(_) => "S",
            Self::N(_) => "N",
            Self::B(_) => "B",
            Self::Bool(_) => "BOOL",
            Self::Null => "NULL",
            Self::M(_) => "M",
            Self::L(_) => "L",
            Self::Ss(_) => "SS",
            Self::Ns(_) => "NS",
            Self::Bs(_) => "BS",
        }
    }

    /// The size in bytes as DynamoDB counts it, without the attribute's name. Source: Developer Guide, "DynamoDB item sizes and formats".
    pub fn size(&self) -> usize {
        match self {
            Self::S(text) => text.len(),
            Self::N(number) => number.size(),
            Self::B(bytes) => bytes.len(),
            Self::Bool(_) | Self::Null => 1,
            Self::M(map) => {
                3 + map.iter().map(|(name, value)| 1 + name.as_str().len() + value.size()).sum::<usize>()
            }
            Self::L(list) => 3 + list.iter().map(|value| 1 + value.size()).sum::<usize>(),
            Self::Ss(set) => set.iter().map(String::len).sum(),
            Self::Ns(set) => set.iter().map(Number::size).sum(),
            Self::Bs(set) => set.iter().map(Bytes::len).sum(),
        }
    }

    /// A set of strings. Errors: `SetEmpty`, `SetDuplicates`. Source: Developer Guide, "Supported data types and naming rules".
    pub fn string_set(members: Vec<String>) -> Result<Self, Error> {
        let len = members.len();
        let set: BTreeSet<String> = members.iter().cloned().collect();
        check_set("SS", len, set.len(), || duplicates("SS", &members, ", ", String::clone))?;
        Ok(Self::Ss(set))
    }

    /// A set of numbers; members are compared numerically. Errors: `SetEmpty`, `SetDuplicates`. Source: Developer Guide, "Supported data types and naming rules".
    pub fn number_set(members: Vec<Number>) -> Result<Self, Error> {
        let len = members.len();
        let set: BTreeSet<Number> = members.into_iter().collect();
        check_set("NS", len, set.len(), || duplicates::<Number>("NS", &[], "", Number::to_string))?;
        Ok(Self::Ns(set))
    }

    /// A set of bytes. Errors: `SetEmpty`, `SetDuplicates`. Source: Developer Guide, "Supported data types and naming rules".
    pub fn binary_set(members: Vec<Bytes>) -> Result<Self, Error> {
        let len = members.len();
        let set: BTreeSet<Bytes> = members.iter().cloned().collect();
        check_set("BS", len, set.len(), || {
            duplicates("BS", &members, ",", |member| STANDARD.encode(member))
        })?;
        Ok(Self::Bs(set))
    }

    /// Checks that the value nests at most `NESTING_MAX` levels, the value itself being the first. Errors:
    /// `NestingTooDeep`. Source: Developer Guide, "Quotas in Amazon DynamoDB".
    pub fn check_nesting(&self) -> Result<(), Error> {
        if self.nests_within(NESTING_MAX) { Ok(()) } else { Err(Error::NestingTooDeep) }
    }

    /// Whether the value nests at most `levels` levels. Recurses no deeper than that, however deep the value.
    pub fn nests_within(&self, levels: usize) -> bool {
        if levels == 0 {
            return false;
        }
        match self {
            Self::M(map) => map.values().all(|value| value.nests_within(levels - 1)),
            Self::L(list) => list.iter().all(|value| value.nests_within(levels - 1)),
            Self::S(_) | Self::N(_) | Self::B(_) | Self::Bool(_) | Self::Null => true,
            Self::Ss(_) | Self::Ns(_) | Self::Bs(_) => true,
        }
    }
}

fn check_set(
    type_name: &'static str,
    len: usize,
    distinct: usize,
    duplicates: impl FnOnce() -> Error,
) -> Result<(), Error> {
    if len == 0 {
        return Err(Error::SetEmpty { type_name });
    }
    if len != distinct {
        return Err(duplicates());
    }
    Ok(())
}

/// The error for a set without members, or with equal ones. The members are in their stored form.
pub(super) fn invalid_set(kind: KeyType, members: &[&[u8]]) -> Error {
    let (type_name, shown) = match kind {
        KeyType::S => ("SS", members),
        KeyType::N => ("NS", &[][..]),
        KeyType::B => ("BS", members),
    };
    match kind {
        _ if members.is_empty() => Error::SetEmpty { type_name },
        KeyType::B => duplicates(type_name, shown, ",", |member| STANDARD.encode(member)),
        KeyType::S | KeyType::N => {
            duplicates(type_name, shown, ", ", |member| String::from_utf8_lossy(member).into_owned())
        }
    }
}

/// The error for a set with equal members. `between` separates its members in the message.
fn duplicates<T: Ord>(
    type_name: &'static str,
    members: &[T],
    between: &str,
    shown: impl Fn(&T) -> String,
) -> Error {
    let mut before: BTreeSet<&T> = BTreeSet::new();
    let distinct = members.iter().take_while(|member| before.insert(member)).count();
    let ordered = before.into_iter().chain(&members[distinct..]);
    let ordered: Vec<String> = ordered.map(|member| format!("\"{}\"", shown(member))).collect();
    let sent: Vec<String> = members.iter().map(shown).collect();
    Error::SetDuplicates { type_name, ordered: ordered.join(between), sent: sent.join(", ") }
}

#[cfg(test)]
#[path = "value_test.rs"]
mod tests;
