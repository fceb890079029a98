//! Key schemas as people write them: "iata:S".

use watertable_core::model::{
    AttributeName, Item, KeyAttribute, KeySchema, KeyType, limits::KEY_NAME_BYTES_MAX,
};

/// A key attribute from "name:S", "name:N" or "name:B".
pub fn parse_attribute(text: &str) -> Result<KeyAttribute, String> {
    let wrong = || format!("{text} is not a key attribute; say name:S, name:N or name:B");
    let (name, kind) = text.rsplit_once(':').ok_or_else(wrong)?;
    let kind = match kind {
        "S" => KeyType::S,
        "N" => KeyType::N,
        "B" => KeyType::B,
        _ => return Err(wrong()),
    };
    let is_second = name.rsplit_once(':').is_some_and(|(_, kind)| matches!(kind, "S" | "N" | "B"));
    if is_second || [":S,", ":N,", ":B,"].iter().any(|end| name.contains(end)) {
        return Err(format!(
            "{text} has two types; the sort key has an option of its own: --sort name:{kind}",
            kind = kind.type_name()
        ));
    }
    if name.len() > KEY_NAME_BYTES_MAX {
        return Err(format!("the name of a key attribute has at most {KEY_NAME_BYTES_MAX} bytes"));
    }
    let name = AttributeName::parse(name).map_err(|error| error.to_string())?;
    Ok(KeyAttribute { name, kind })
}

/// Formats a key attribute as `parse_attribute` reads it.
pub fn format_attribute(attribute: &KeyAttribute) -> String {
    format!("{}:{}", attribute.name, attribute.kind.type_name())
}

/// Formats a key schema.
pub fn format(key: &KeySchema) -> String {
    std::iter::once(&key.partition).chain(&key.sort).map(format_attribute).collect::<Vec<_>>().join(" ")
}

/// Only the key attributes of an item.
pub fn of_item(key: &KeySchema, item: &Item) -> Item {
    let attributes = key.names().filter_map(|name| Some((name.clone(), item.get(name)?.clone())));
    attributes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_attributes() {
        let key = parse_attribute("iata:S").expect("a good attribute");
        assert_eq!((key.name.as_str(), key.kind), ("iata", KeyType::S));
        assert_eq!(parse_attribute("a:b:N").expect("a name may have colons").name.as_str(), "a:b");
        for bad in ["id:S,s:N", "iata", "iata:", ":S", "iata:X", "iata:s", "", "iata:S:N"] {
            assert!(parse_attribute(bad).is_err(), "{bad}");
        }
    }
}
