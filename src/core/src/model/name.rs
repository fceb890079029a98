//! Names as parsed newtypes: an invalid name cannot be constructed.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use super::error::Error;
use super::limits::{ATTRIBUTE_NAME_BYTES_MAX, TABLE_NAME_LEN_MAX, TABLE_NAME_LEN_MIN};

/// The name of a table or an index: 3 to 255 characters of `[a-zA-Z0-9_.-]`. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TableName(Arc<str>);

impl TableName {
    /// Parses a name. Errors: `TableName`. Source: Developer Guide, "Quotas in Amazon DynamoDB".
    pub fn parse(text: &str) -> Result<Self, Error> {
        match Self::faults(text, text.chars().count()).next() {
            Some(demand) => Err(Error::TableName { text: text.to_owned(), demand }),
            None => Ok(Self(text.into())),
        }
    }

    /// What a name must do and does not: its length, then its characters. DynamoDB counts the length in characters or
    /// in UTF-16 units, depending on the operation.
    pub fn faults(text: &str, length: usize) -> impl Iterator<Item = &'static str> {
        const _: () = assert!(TABLE_NAME_LEN_MIN == 3 && TABLE_NAME_LEN_MAX == 255, "the texts say so");
        let is_plain =
            text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-'));
        let faults = [
            (length < TABLE_NAME_LEN_MIN, "have length greater than or equal to 3"),
            (length > TABLE_NAME_LEN_MAX, "have length less than or equal to 255"),
            (!is_plain || text.is_empty(), "satisfy regular expression pattern: [a-zA-Z0-9_.-]+"),
        ];
        faults.into_iter().filter(|(is_fault, _)| *is_fault).map(|(_, demand)| demand)
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// The name of an attribute: 1 to 65535 bytes of any characters, including quotes, dots and NUL. Cheap to clone.
///
/// Ordered by UTF-8 bytes, as `str` is, so a sorted map can be searched with a `&str`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AttributeName(Arc<str>);

impl AttributeName {
    /// Parses a name: only its length is checked. Errors: `AttributeNameEmpty`, `AttributeNameTooLong`. Source: Developer Guide, "Quotas in Amazon DynamoDB".
    pub fn parse(text: &str) -> Result<Self, Error> {
        if text.is_empty() {
            return Err(Error::AttributeNameEmpty);
        }
        if text.len() > ATTRIBUTE_NAME_BYTES_MAX {
            return Err(Error::AttributeNameTooLong);
        }
        Ok(Self(text.into()))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

macro_rules! name_traits {
    ($name:ident) => {
        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }

        impl TryFrom<String> for $name {
            type Error = Error;

            fn try_from(text: String) -> Result<Self, Error> {
                Self::parse(&text)
            }
        }

        impl std::str::FromStr for $name {
            type Err = Error;

            fn from_str(text: &str) -> Result<Self, Error> {
                Self::parse(text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.as_str().to_owned()
            }
        }

        impl PartialEq<str> for $name {
            fn eq(&self, other: &str) -> bool {
                &*self.0 == other
            }
        }

        impl PartialEq<&str> for $name {
            fn eq(&self, other: &&str) -> bool {
                &*self.0 == *other
            }
        }
    };
}

name_traits!(TableName);
name_traits!(AttributeName);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_names() {
        for good in ["abc", "a.b", "A-9_z", &"x".repeat(255)] {
            assert_eq!(TableName::parse(good).expect("a good name").as_str(), good);
        }
        for (bad, demand) in [
            ("ab", "have length greater than or equal to 3"),
            ("🎂🎂", "have length greater than or equal to 3"),
            (&"x".repeat(256), "have length less than or equal to 255"),
            ("🎂🎂🎂", "satisfy regular expression pattern: [a-zA-Z0-9_.-]+"),
        ] {
            let expected = format!(
                "1 validation error detected: Value '{bad}' at 'tableName' failed to satisfy constraint: Member must {demand}"
            );
            assert_eq!(TableName::parse(bad).expect_err("a bad name").to_string(), expected);
        }
        assert_eq!(
            TableName::parse("abc;").expect_err("a bad character").to_string(),
            "1 validation error detected: Value 'abc;' at 'tableName' failed to satisfy constraint: \
             Member must satisfy regular expression pattern: [a-zA-Z0-9_.-]+"
        );
        assert!(TableName::parse("äbc").is_err(), "letters outside ASCII are not in the alphabet");
    }

    #[test]
    fn attribute_names() {
        for good in ["a", "with \"quotes\"", "new\nline", "nul\0", "a.b[0]", &"x".repeat(65_535)] {
            assert_eq!(AttributeName::parse(good).expect("a good name"), *good);
        }
        assert_eq!(AttributeName::parse(""), Err(Error::AttributeNameEmpty));
        assert_eq!(AttributeName::parse(&"x".repeat(65_536)), Err(Error::AttributeNameTooLong));
        assert!(
            Error::AttributeNameEmpty.to_string().ends_with("Empty attribute name"),
            "the text clients look for"
        );
    }
}
