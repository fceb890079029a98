//! Built and shared values agree with trees: in their stored form, their sizes, and what other nodes receive.

use proptest::prelude::*;

use super::*;
use crate::model::{Builder, KeyType, format, samples};

/// Writes a value piece by piece, with entries and members in reverse, and each entry behind one that it replaces.
fn build(value: &AttributeValue, out: &mut Builder) {
    match value {
        AttributeValue::M(map) => out.map(|out| {
            for (name, value) in map.iter().rev() {
                out.entry(name.as_str(), |out| out.boolean(true));
                out.entry(name.as_str(), |out| build(value, out));
            }
        }),
        AttributeValue::L(list) => {
            out.list(|out| list.iter().for_each(|it| out.element(|out| build(it, out))))
        }
        AttributeValue::Ss(set) => {
            out.set(KeyType::S, |out| set.iter().rev().for_each(|it| out.member(it.as_bytes())))
        }
        AttributeValue::Ns(set) => {
            out.set(KeyType::N, |out| set.iter().rev().for_each(|it| out.number_member(Ok(*it))))
        }
        AttributeValue::Bs(set) => out.set(KeyType::B, |out| set.iter().rev().for_each(|it| out.member(it))),
        AttributeValue::S(text) => out.string(text),
        AttributeValue::N(number) => out.number(Ok(*number)),
        other => out.value(other),
    }
}

proptest! {
    #[test]
    fn a_built_value_is_its_tree(value in samples::values(), padding in 0..20_000usize) {
        let value = AttributeValue::L(vec![value, AttributeValue::S("x".repeat(padding))]);
        let mut builder = Builder::default();
        build(&value, &mut builder);
        let built = builder.into_value().expect("it is valid");
        prop_assert_eq!(codec::decode_value(built.encoded().expect("a list")), Ok(value.clone()));
        prop_assert_eq!(built.size(), value.size());
        for levels in 0..8 {
            prop_assert_eq!(built.nests_within(levels), value.nests_within(levels));
        }
    }

    #[test]
    fn older_nodes_see_no_difference(value in samples::values()) {
        let shared = SharedValue::from(value.clone());
        prop_assert_eq!(format::encode(&shared), format::encode(&value));
        prop_assert_eq!(format::decode(&format::encode(&value)), Ok(shared));
    }
}

#[test]
fn a_builder_stops_at_the_limit_of_items() {
    let mut builder = Builder::default();
    let text = "x".repeat(ITEM_BYTES_MAX);
    builder.list(|out| (0..100).for_each(|_| out.element(|out| out.string(&text))));
    assert!(builder.position() <= ITEM_ENCODED_BYTES_MAX);
    assert_eq!(builder.into_value(), Err(Error::ItemTooLarge));
}

#[test]
fn a_key_keeps_its_scalars_and_the_types_of_the_rest() {
    let key = EncodedItem::parse(Bytes::from_static(samples::SAMPLE)).expect("sound").key();
    assert_eq!(key.get("b"), samples::sample().get("b"));
    assert_eq!(key.get("h"), Some(&AttributeValue::L(Vec::new())));
}
