//! Expressions as clients write them: text and the values of its placeholders.

use std::collections::BTreeMap;

use watertable_core::model::{AttributeName, AttributeValue, Item};
use watertable_wire::rpc::{item::value_to_wire, wire::v1};

use super::error::{Error, Kind};

/// An expression: a condition, filter, key condition, update or projection. Only the cluster parses and checks it.
///
/// All expressions of a request share their placeholders, so a placeholder must mean the same in all of them.
///
/// ```
/// # mod watertable { pub use {watertable_client as client, watertable_core::model}; }
/// use watertable::client::Expression;
/// use watertable::model::AttributeValue;
///
/// let condition =
///     Expression::new("#size > :least").name("#size", "size").value(":least", AttributeValue::N(3u64.into()));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expression {
    /// The text.
    pub text: String,
    /// Attribute names by placeholder, "#name".
    pub names: BTreeMap<String, String>,
    /// Values by placeholder, ":value".
    pub values: BTreeMap<String, AttributeValue>,
}

impl Expression {
    /// An expression without placeholders.
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    /// Defines a placeholder for an attribute name.
    pub fn name(mut self, placeholder: impl Into<String>, name: impl ToString) -> Self {
        self.names.insert(placeholder.into(), name.to_string());
        self
    }

    /// Defines a placeholder for a value.
    pub fn value(mut self, placeholder: impl Into<String>, value: AttributeValue) -> Self {
        self.values.insert(placeholder.into(), value);
        self
    }

    /// A condition: the attribute exists. For a key attribute: the item exists.
    pub fn exists(name: &AttributeName) -> Self {
        Self::new("attribute_exists(#exists)").name("#exists", name)
    }

    /// A condition: the attribute does not exist. For a key attribute: the item does not exist.
    pub fn not_exists(name: &AttributeName) -> Self {
        Self::new("attribute_not_exists(#exists)").name("#exists", name)
    }

    /// A key condition: all items with this partition key.
    pub fn partition(name: &AttributeName, value: AttributeValue) -> Self {
        Self::new("#partition = :partition").name("#partition", name).value(":partition", value)
    }

    /// A projection: these top-level attributes.
    pub fn attributes<'a>(names: impl IntoIterator<Item = &'a AttributeName>) -> Self {
        let mut expression = Self::default();
        for (at, name) in names.into_iter().enumerate() {
            expression.text += if at == 0 { "" } else { ", " };
            expression.text += &format!("#show{at}");
            expression.names.insert(format!("#show{at}"), name.to_string());
        }
        expression
    }

    /// An update that sets and removes top-level attributes; `None` if there is nothing to change.
    pub fn assign(set: &Item, remove: &[AttributeName]) -> Option<Self> {
        let mut expression = Self::default();
        for (at, (name, value)) in set.iter().enumerate() {
            expression.text += if at == 0 { "SET " } else { ", " };
            expression.text += &format!("#set{at} = :set{at}");
            expression.names.insert(format!("#set{at}"), name.to_string());
            expression.values.insert(format!(":set{at}"), value.clone());
        }
        for (at, name) in remove.iter().enumerate() {
            expression.text += if at == 0 { " REMOVE " } else { ", " };
            expression.text += &format!("#remove{at}");
            expression.names.insert(format!("#remove{at}"), name.to_string());
        }
        (!expression.text.is_empty()).then_some(expression)
    }

    /// The partition key's value in a key condition, if it can be found without parsing. A wrong result only costs a
    /// hop, because the target is a hint.
    pub(super) fn partition_value(&self, name: &AttributeName) -> Option<&AttributeValue> {
        let text = self.text.replace('=', " = ");
        let tokens: Vec<&str> = text.split_whitespace().map(|token| token.trim_matches(['(', ')'])).collect();
        let is_name = |token: &str| {
            token == name.as_str() || self.names.get(token).is_some_and(|text| text == name.as_str())
        };
        tokens.windows(3).find_map(|part| match part {
            [path, "=", value] if is_name(path) => self.values.get(*value),
            _ => None,
        })
    }
}

/// The merged placeholders of all expressions of a request.
#[derive(Default)]
pub(super) struct Placeholders {
    /// Names by placeholder.
    pub names: BTreeMap<String, String>,
    /// Values by placeholder.
    pub values: BTreeMap<String, v1::AttributeValue>,
}

impl Placeholders {
    /// Adds an expression's placeholders and returns its text. Errors: `Invalid` if a placeholder has two meanings.
    pub(super) fn take(&mut self, expression: Option<Expression>) -> Result<Option<String>, Error> {
        let Some(Expression { text, names, values }) = expression else { return Ok(None) };
        for (key, name) in names {
            if let Some(other) = self.names.get(&key).filter(|other| **other != name) {
                let message = format!("{key} stands for {other} in one expression, for {name} in another");
                return Err(Error::local(Kind::Invalid, message));
            }
            self.names.insert(key, name);
        }
        for (key, value) in values {
            let value = value_to_wire(&value);
            if self.values.get(&key).is_some_and(|other| *other != value) {
                let message = format!("{key} stands for different values in two expressions");
                return Err(Error::local(Kind::Invalid, message));
            }
            self.values.insert(key, value);
        }
        Ok(Some(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> AttributeName {
        AttributeName::parse(text).expect("a good name")
    }

    fn s(text: &str) -> AttributeValue {
        AttributeValue::S(text.into())
    }

    #[test]
    fn assignments_take_any_name() {
        let set = [(name("a.b"), s("1")), (name("size"), s("2"))].into_iter().collect();
        let both = Expression::assign(&set, &[name("c d"), name("#")]).expect("something to do");
        assert_eq!(both.text, "SET #set0 = :set0, #set1 = :set1 REMOVE #remove0, #remove1");
        assert_eq!(both.names.get("#set0").map(String::as_str), Some("a.b"));
        assert_eq!(both.values.get(":set1"), Some(&s("2")));
        assert_eq!(both.names.get("#remove1").map(String::as_str), Some("#"));
        let removal = Expression::assign(&Item::new(), &[name("a")]).expect("something to do");
        assert_eq!(removal.text.trim(), "REMOVE #remove0");
        assert_eq!(Expression::assign(&Item::new(), &[]), None);
    }

    #[test]
    fn partition_keys_are_seen_where_they_are_plain() {
        for text in
            ["pk = :p", "pk=:p AND sk > :s", "sk >= :s AND (pk = :p)", "begins_with(sk, :s) and #pk = :p"]
        {
            let key = Expression::new(text).name("#pk", "pk").value(":p", s("p")).value(":s", s("s"));
            assert_eq!(key.partition_value(&name("pk")), Some(&s("p")), "{text}");
        }
        for text in ["", "=", "pk", ":p = pk", "sk = :s", "pk <= :p", "pk = p"] {
            let key = Expression::new(text).value(":p", s("p")).value(":s", s("s"));
            assert_eq!(key.partition_value(&name("pk")), None, "{text}");
        }
    }

    #[test]
    fn a_placeholder_stands_for_one_thing() {
        let one = Expression::new("#a = :a").name("#a", "x").value(":a", s("1"));
        let mut placeholders = Placeholders::default();
        let text = placeholders.take(Some(one.clone())).expect("the first");
        assert_eq!(text.as_deref(), Some("#a = :a"));
        placeholders.take(Some(one.clone())).expect("the same again");
        assert!(placeholders.take(None).expect("nothing").is_none());
        for other in [one.clone().name("#a", "y"), one.value(":a", s("2"))] {
            assert_eq!(placeholders.take(Some(other)).expect_err("another").kind(), Kind::Invalid);
        }
    }
}
