//! Guesses from the text of an error which rows it is about. A trial checks each guess.

use serde_json::{Map, Value};

use crate::change::{Change, Key};

/// The columns and values in an error such as "Key (shop, customer)=(7, ann) is not present". This is only a guess: PostgreSQL does not quote
/// the values, and the error of a trigger has any form.
pub(super) fn named_values(error: &str) -> Vec<(&str, &str)> {
    let parse = || {
        let (before, after) = error.split_once(")=(")?;
        let (_, columns) = before.rsplit_once('(')?;
        let (values, _) = after.split_once(") ")?;
        let columns: Vec<&str> = columns.split(", ").map(|column| column.trim_matches('"')).collect();
        // The last value may contain the separator.
        let values = values.splitn(columns.len(), ", ");
        Some(columns.into_iter().zip(values).collect())
    };
    parse().unwrap_or_default()
}

/// Whether the item of a change has all of these attributes with these values. A column has the name of its attribute.
/// Of a deleted item, only the key is known.
pub(super) fn has_values(change: &Change, values: &[(&str, &str)]) -> bool {
    let Some(body) = &change.body else {
        return change.key.0.iter().eq(values.iter().map(|(_, value)| value));
    };
    let Ok(item) = serde_json::from_str::<Map<String, Value>>(body) else { return false };
    let has_value = |(name, value): &(&str, &str)| match item.get(*name) {
        Some(Value::String(text)) => text == value,
        Some(other) => serde_json::from_str::<Value>(value).is_ok_and(|parsed| parsed == *other),
        None => false,
    };
    !values.is_empty() && values.iter().all(has_value)
}

/// Whether the item of a change has all of these values, in any attributes. A foreign key's error names the columns that refer to a
/// missing row, and those may have other names in the missing row.
pub(super) fn contains_values(change: &Change, values: &[(&str, &str)]) -> bool {
    let Some(body) = &change.body else { return has_values(change, values) };
    values.iter().all(|(_, value)| has_word(body, value))
}

/// Whether an error has each value of a key as a word of its own. The error of a trigger often names a row in that way.
pub(super) fn mentions_key(error: &str, Key(values): &Key) -> bool {
    values.iter().all(|value| has_word(error, value))
}

fn has_word(text: &str, word: &str) -> bool {
    text.match_indices(word).any(|(start, _)| {
        let before = text[..start].chars().next_back();
        let after = text[start + word.len()..].chars().next();
        !before.into_iter().chain(after).any(char::is_alphanumeric)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_columns_with_their_values() {
        let orphan =
            r#"violates "fk" (Key ("Shop", customer)=(7, ann) is not present in table "customers".)"#;
        assert_eq!(named_values(orphan), [("Shop", "7"), ("customer", "ann")]);
        assert_eq!(named_values("duplicate key (Key (code)=(x) already exists.)"), [("code", "x")]);
        assert_eq!(named_values("(Key (name)=(Doe, John) already exists.)"), [("name", "Doe, John")]);
        assert_eq!(named_values("no such customer"), []);
    }

    #[test]
    fn an_error_mentions_a_key_only_by_whole_words() {
        let is_mentioned = |values: &[&str]| {
            let key = Key(values.iter().map(ToString::to_string).collect());
            mentions_key("Key (shop, customer)=(7, c12) is not present", &key)
        };
        assert!(is_mentioned(&["c12"]) && is_mentioned(&["7", "c12"]));
        assert!(!is_mentioned(&["c1"]) && !is_mentioned(&["12"]) && !is_mentioned(&["8", "c12"]));
    }
}
