//! Tests of the keys of index entries, and of what entries hold.

use proptest::prelude::*;

use super::*;
use crate::model::{KeyType, Number};

fn name(text: &str) -> AttributeName {
    AttributeName::parse(text).expect("a good name")
}

fn key(text: &str, kind: KeyType) -> KeyAttribute {
    KeyAttribute { name: name(text), kind }
}

fn text(text: &str) -> AttributeValue {
    AttributeValue::S(text.into())
}

fn number(value: i64) -> AttributeValue {
    AttributeValue::N(Number::parse(&value.to_string()).expect("a good number"))
}

fn item(pairs: &[(&str, AttributeValue)]) -> Item {
    pairs.iter().map(|(text, value)| (name(text), value.clone())).collect()
}

/// An index on `g`, ordered by `a` and `b`, of a table with the key `p`, `s`.
fn schema(projected: Projected) -> IndexSchema {
    IndexSchema {
        table: KeySchema { partition: key("p", KeyType::S), sort: Some(key("s", KeyType::S)) },
        partition: vec![key("g", KeyType::S)],
        sort: vec![key("a", KeyType::S), key("b", KeyType::N)],
        projected,
    }
}

fn entry(schema: &IndexSchema, item: &Item) -> Option<IndexEntry> {
    let own = schema.table.key_of_item(item).expect("it has its key");
    let mut encoded = Vec::new();
    codec::encode_item(item, &mut encoded);
    schema.entry(own.as_bytes(), &encoded).expect("sound")
}

fn held(schema: &IndexSchema, item: &Item) -> Vec<String> {
    let entry = entry(schema, item).expect("it is in the index");
    let held = codec::decode_item(&entry.item).expect("sound");
    held.iter().map(|(name, _)| name.to_string()).collect()
}

#[test]
fn the_layout_is_golden() {
    // These bytes are on disk. The first 8 are the hash of "g1", computed with the reference implementation of xxHash.
    let whole = item(&[
        ("p", text("p1")),
        ("s", text("s1")),
        ("g", text("g1")),
        ("a", text("x")),
        ("b", number(1000)),
    ]);
    let found = entry(&schema(Projected::All), &whole).expect("it is in the index");
    let hex: String = found.key.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, "2310b46e49dd55d167310001780001028514703100017331");
}

#[test]
fn only_items_with_the_whole_key_are_there() {
    let whole =
        item(&[("p", text("p")), ("s", text("s")), ("g", text("g")), ("a", text("a")), ("b", number(1))]);
    for missing in ["g", "a", "b"] {
        let mut part = whole.clone();
        part.remove(missing);
        assert_eq!(entry(&schema(Projected::All), &part), None, "{missing} is missing");
        part.insert(name(missing), AttributeValue::Bool(true));
        assert_eq!(entry(&schema(Projected::All), &part), None, "{missing} has another type");
        let unfit = schema(Projected::All).check(&part, |_| true);
        assert!(matches!(unfit, Err(Unfit::Type(name, _, "BOOL")) if name.as_str() == missing));
        assert_eq!(schema(Projected::All).check(&part, |name| name.as_str() != missing), Ok(()));
    }
    let mut long = whole.clone();
    long.insert(name("a"), text(&"a".repeat(1025)));
    assert_eq!(schema(Projected::All).check(&long, |_| true), Err(Unfit::TooLong(name("a"), 1025, 1024)));
    long.insert(name("a"), text(""));
    assert_eq!(schema(Projected::All).check(&long, |_| true), Err(Unfit::Empty(name("a"), "string")));
}

#[test]
fn entries_hold_what_is_projected() {
    let whole = item(&[
        ("p", text("p")),
        ("s", text("s")),
        ("g", text("g")),
        ("a", text("a")),
        ("b", number(1)),
        ("x.y", number(2)),
        ("z", number(3)),
    ]);
    assert_eq!(held(&schema(Projected::KeysOnly), &whole), ["a", "b", "g", "p", "s"]);
    let some = Projected::Include([name("x.y"), name("w")].into());
    assert_eq!(held(&schema(some), &whole), ["a", "b", "g", "p", "s", "x.y"]);
    assert_eq!(held(&schema(Projected::All), &whole).len(), 7);
}

#[test]
fn start_keys_have_exactly_the_key_attributes() {
    let schema = schema(Projected::KeysOnly);
    let mut key =
        item(&[("p", text("p")), ("s", text("s")), ("g", text("g")), ("a", text("a")), ("b", number(1))]);
    assert!(schema.key_of_key(&key).is_ok());
    key.insert(name("x"), number(1));
    assert_eq!(schema.key_of_key(&key), Err(Error::KeyMismatch));
    key.remove("x");
    key.remove("p");
    assert_eq!(schema.key_of_key(&key), Err(Error::KeyMismatch));
}

/// Short texts, with bytes that have a meaning in keys.
fn texts() -> impl Strategy<Value = String> {
    proptest::collection::vec(prop_oneof![Just('\0'), Just('\u{1}'), Just('a'), Just('b')], 1..4)
        .prop_map(|characters| characters.into_iter().collect())
}

prop_compose! {
    fn items()(
        p in texts(), s in texts(), a in texts(), b in -2..3i64,
    ) -> (String, i64, String, String) {
        (a, b, p, s)
    }
}

fn item_of((a, b, p, s): &(String, i64, String, String)) -> Item {
    item(&[("p", text(p)), ("s", text(s)), ("g", text("g")), ("a", text(a)), ("b", number(*b))])
}

proptest! {
    #[test]
    fn entries_are_in_the_order_of_the_index_and_then_of_the_table(one in items(), other in items()) {
        let schema = schema(Projected::All);
        let key = |of| entry(&schema, &item_of(of)).expect("it is in the index").key;
        prop_assert_eq!(one.cmp(&other), key(&one).cmp(&key(&other)));
    }

    #[test]
    fn keys_round_trip(one in items()) {
        let (schema, item) = (schema(Projected::All), item_of(&one));
        let key = entry(&schema, &item).expect("it is in the index").key;
        prop_assert_eq!(&schema.decode_key(&key).expect("decodes"), &item);
        prop_assert_eq!(&schema.key_of_key(&item).expect("a good key"), &key);
        let own = schema.table.key_of_item(&item).expect("a good key");
        prop_assert_eq!(&schema.item_key(&key).expect("decodes")[HASH_BYTES..], &own.as_bytes()[HASH_BYTES..]);
        let values: Vec<_> = ["g", "a", "b"].into_iter().filter_map(|name| item.get(name)).collect();
        for count in 1..=3 {
            prop_assert!(key.starts_with(&schema.prefix(&values[..count]).expect("good values")));
        }
    }

    #[test]
    fn decoding_never_panics(bytes: Vec<u8>) {
        let schema = schema(Projected::All);
        let _ = (schema.decode_key(&bytes), schema.item_key(&bytes));
    }
}
