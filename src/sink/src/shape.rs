//! Gives items the shape that the destination is to have: leaves attributes out, renames them, and replaces NULs.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::value::{RawValue, to_raw_value};
use watertable_core::{
    model::{AttributeName, Corrupt, Item, codec},
    stream::Record,
};

use crate::{Error, Selection, definition::Table};

/// How JSON writes a NUL.
const NUL: &str = r"\u0000";

/// Letter case does not count: one program that writes `Email` must not undo `--omit email`.
fn is_omitted(selection: &Selection, name: &AttributeName) -> bool {
    fn folded(name: &AttributeName) -> impl Iterator<Item = char> {
        name.as_str().chars().flat_map(char::to_lowercase)
    }
    selection.omitted.iter().any(|omitted| folded(omitted).eq(folded(name)))
}

/// Errors: the options would leave an item without its key.
pub(crate) fn check(table: &Table) -> Result<(), Error> {
    let renamed = &table.selection.renamed;
    for key in table.key.names() {
        let name = table.selection.name_of(key);
        if is_omitted(&table.selection, key) {
            return Err(Error::Invalid(format!(
                "{key} is a key of table {}, and cannot be left out",
                table.name
            )));
        }
        if renamed.iter().any(|(from, to)| from != key && to == name) {
            return Err(Error::Invalid(format!(
                "--rename would replace the key {key} of table {}",
                table.name
            )));
        }
    }
    Ok(())
}

/// An encoded item without the omitted attributes, and with the new names. A renamed attribute replaces one that has its new name.
pub(crate) fn item(selection: &Selection, item: &Bytes) -> Result<Bytes, Corrupt> {
    if selection.omitted.is_empty() && selection.renamed.is_empty() {
        return Ok(item.clone());
    }
    let attributes = codec::decode_item(item)?.into_map().into_iter();
    let kept = attributes.filter(|(name, _)| !is_omitted(selection, name));
    let (renamed, others): (Vec<_>, Vec<_>) =
        kept.partition(|(name, _)| selection.renamed.contains_key(name));
    let mut shaped: Item = others.into_iter().collect();
    for (name, value) in renamed {
        shaped.insert(selection.name_of(&name).clone(), value);
    }
    Ok(codec::encoded(&shaped))
}

/// A record whose key and images have that shape.
pub(crate) fn record(selection: &Selection, record: &Record) -> Result<Record, Corrupt> {
    let image = |image: &Option<Bytes>| image.as_ref().map(|image| item(selection, image)).transpose();
    Ok(Record {
        keys: item(selection, &record.keys)?,
        new_image: image(&record.new_image)?,
        old_image: image(&record.old_image)?,
        ..record.clone()
    })
}

/// JSON with a text in place of each NUL, in strings and in names.
pub(crate) fn replace_nuls(json: String, replacement: &str) -> Result<String, Corrupt> {
    if !json.contains(NUL) {
        return Ok(json);
    }
    let replaced = serde_json::from_str(&json).and_then(|value| without_nuls(value, replacement));
    Ok(replaced.map_err(|_| Corrupt { what: "the JSON of an item", offset: 0 })?.get().to_owned())
}

/// This parses one level at a time, because serde_json's `Value` gives some names of members a meaning of its own.
fn without_nuls(value: &RawValue, replacement: &str) -> serde_json::Result<Box<RawValue>> {
    let json = value.get();
    if !json.contains(NUL) {
        return Ok(value.to_owned());
    }
    if json.starts_with('"') {
        let text: String = serde_json::from_str(json)?;
        return to_raw_value(&text.replace('\0', replacement));
    }
    if json.starts_with('[') {
        let elements: Vec<&RawValue> = serde_json::from_str(json)?;
        let replaced = elements.into_iter().map(|element| without_nuls(element, replacement));
        return to_raw_value(&replaced.collect::<Result<Vec<_>, _>>()?);
    }
    let members: BTreeMap<String, &RawValue> = serde_json::from_str(json)?;
    let (renamed, others): (Vec<_>, Vec<_>) = members.into_iter().partition(|(name, _)| name.contains('\0'));
    let mut replaced = BTreeMap::new();
    for (name, member) in others.into_iter().chain(renamed) {
        let mut name = name.replace('\0', replacement);
        // No attribute may take the place of another.
        while replaced.contains_key(&name) {
            name.push('_');
        }
        replaced.insert(name, without_nuls(member, replacement)?);
    }
    to_raw_value(&replaced)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use watertable_core::model::{AttributeName, AttributeValue};

    use super::*;

    fn name(text: &str) -> AttributeName {
        AttributeName::parse(text).unwrap()
    }

    fn encoded(attributes: &[(&str, &str)]) -> Bytes {
        let attribute =
            |(attribute, text): &(&str, &str)| (name(attribute), AttributeValue::S((*text).to_owned()));
        codec::encoded(&attributes.iter().map(attribute).collect())
    }

    #[test]
    fn attributes_are_left_out_and_may_swap_their_names() {
        let renamed =
            [("a", "b"), ("b", "a"), ("_version", "version")].map(|(from, to)| (name(from), name(to))).into();
        let selection = Selection { omitted: [name("email")].into(), renamed, ..Selection::default() };
        let original = encoded(&[
            ("a", "1"),
            ("b", "2"),
            ("_version", "3"),
            ("version", "4"),
            ("email", "5"),
            ("EMail", "5"),
            ("c", "6"),
        ]);
        assert_eq!(
            item(&selection, &original).unwrap(),
            encoded(&[("b", "1"), ("a", "2"), ("version", "3"), ("c", "6")])
        );
    }

    #[test]
    fn only_a_real_nul_is_replaced() {
        let original = json!({ "a\0": ["\0\0", "\\u0000", "\\\0"] });
        let replaced: Value =
            serde_json::from_str(&replace_nuls(original.to_string(), "\"").unwrap()).unwrap();
        assert_eq!(replaced, json!({ "a\"": ["\"\"", "\\u0000", "\\\""] }));
    }
}
