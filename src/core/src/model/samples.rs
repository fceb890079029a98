//! Items for tests: one of each type, hostile ones, any.
#![allow(missing_docs, reason = "only tests use them")]

use bytes::Bytes;
use proptest::prelude::*;

use crate::model::{AttributeName, AttributeValue, Item, Number};

pub fn name(text: &str) -> AttributeName {
    AttributeName::parse(text).expect("a good name")
}

pub fn number(text: &str) -> Number {
    Number::parse(text).expect("a good number")
}

/// A small item with values of every type.
pub fn sample() -> Item {
    let set = |set: Result<AttributeValue, crate::model::Error>| set.expect("distinct members");
    let pairs = [
        ("a", AttributeValue::S("é".into())),
        ("b", AttributeValue::N(number("-12.5"))),
        ("c", AttributeValue::B(Bytes::from_static(&[0, 255]))),
        ("d", AttributeValue::Bool(false)),
        ("e", AttributeValue::Bool(true)),
        ("f", AttributeValue::Null),
        ("g", AttributeValue::M([(name("x"), AttributeValue::Null)].into())),
        ("h", AttributeValue::L(vec![AttributeValue::L(vec![]), AttributeValue::S(String::new())])),
        ("i", set(AttributeValue::string_set(vec!["z".into(), "".into()]))),
        ("j", set(AttributeValue::number_set(vec![number("1"), number("-1"), number("0")]))),
        ("k", set(AttributeValue::binary_set(vec![Bytes::from_static(&[9])]))),
    ];
    pairs.into_iter().map(|(text, value)| (name(text), value)).collect()
}

#[rustfmt::skip]
pub const SAMPLE: &[u8] = &[
    0x0A, 9, 0x0A, 1, b'a', 0x12, 4, 0x0A, 2, 0xC3, 0xA9,
    0x0A, 12, 0x0A, 1, b'b', 0x12, 7, 0x12, 5, b'-', b'1', b'2', b'.', b'5',
    0x0A, 9, 0x0A, 1, b'c', 0x12, 4, 0x1A, 2, 0, 255,
    0x0A, 7, 0x0A, 1, b'd', 0x12, 2, 0x20, 0,
    0x0A, 7, 0x0A, 1, b'e', 0x12, 2, 0x20, 1,
    0x0A, 7, 0x0A, 1, b'f', 0x12, 2, 0x28, 1,
    0x0A, 16, 0x0A, 1, b'g', 0x12, 11, 0x32, 9, 0x0A, 7, 0x0A, 1, b'x', 0x12, 2, 0x28, 1,
    0x0A, 15, 0x0A, 1, b'h', 0x12, 10, 0x3A, 8, 0x0A, 2, 0x3A, 0, 0x0A, 2, 0x0A, 0,
    0x0A, 12, 0x0A, 1, b'i', 0x12, 7, 0x42, 5, 0x0A, 0, 0x0A, 1, b'z',
    0x0A, 17, 0x0A, 1, b'j', 0x12, 12, 0x4A, 10, 0x0A, 2, b'-', b'1', 0x0A, 1, b'0', 0x0A, 1, b'1',
    0x0A, 10, 0x0A, 1, b'k', 0x12, 5, 0x52, 3, 0x0A, 1, 9,
];

/// An item with `levels` nested lists. It is encoded by hand, backwards and without recursion, so any depth works.
pub fn nested_lists(levels: usize) -> Vec<u8> {
    const NULL: [u8; 2] = [1, 0x28];
    const NAME: [u8; 3] = [b'k', 1, 0x0A];
    const EACH: u8 = 0x0A;
    const LIST: u8 = 0x3A;
    const VALUE: u8 = 0x12;

    let mut backwards = NULL.to_vec();
    for _ in 0..levels {
        wrap(EACH, &mut backwards);
        wrap(LIST, &mut backwards);
    }
    wrap(VALUE, &mut backwards);
    backwards.extend(NAME);
    wrap(EACH, &mut backwards);
    backwards.reverse();
    backwards
}

/// Puts the tag and the length of what is there in front of it.
fn wrap(tag: u8, backwards: &mut Vec<u8>) {
    let mut varint = Vec::new();
    let mut rest = backwards.len();
    while rest >= 0x80 {
        varint.push((rest & 0x7F) as u8 | 0x80);
        rest >>= 7;
    }
    varint.push(rest as u8);
    backwards.extend(varint.iter().rev());
    backwards.push(tag);
}

pub fn numbers() -> impl Strategy<Value = Number> {
    let anywhere = ("-?[0-9]{1,38}", -168i32..126).prop_filter_map("in range", |(digits, exponent)| {
        Number::parse(&format!("{digits}e{exponent}")).ok()
    });
    let near =
        ("-?[0-9]{1,3}", -4i32..4).prop_map(|(digits, exponent)| number(&format!("{digits}e{exponent}")));
    prop_oneof![anywhere, near]
}

pub fn values() -> impl Strategy<Value = AttributeValue> {
    let bytes = || any::<Vec<u8>>().prop_map(Bytes::from);
    let leaf = prop_oneof![
        "\\PC{0,20}".prop_map(AttributeValue::S),
        numbers().prop_map(AttributeValue::N),
        bytes().prop_map(AttributeValue::B),
        any::<bool>().prop_map(AttributeValue::Bool),
        Just(AttributeValue::Null),
        prop::collection::btree_set("\\PC{0,5}", 1..5).prop_map(AttributeValue::Ss),
        prop::collection::btree_set(numbers(), 1..5).prop_map(AttributeValue::Ns),
        prop::collection::btree_set(bytes(), 1..5).prop_map(AttributeValue::Bs),
    ];
    leaf.prop_recursive(5, 40, 5, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..5).prop_map(AttributeValue::L),
            prop::collection::btree_map(names(), inner, 0..5).prop_map(AttributeValue::M),
        ]
    })
}

fn names() -> impl Strategy<Value = AttributeName> {
    "\\PC{1,4}".prop_map(|text| name(&text))
}

pub fn items() -> impl Strategy<Value = Item> {
    prop::collection::btree_map(names(), values(), 0..8).prop_map(Item::from)
}

/// A byte that is likely to occur in an encoding.
pub fn wire_byte() -> impl Strategy<Value = u8> {
    prop_oneof![
        0u8..20,
        prop::sample::select(vec![
            0x0A, 0x12, 0x1A, 0x20, 0x28, 0x32, 0x3A, 0x42, 0x4A, 0x52, b'0', b'1', b'-'
        ]),
        any::<u8>()
    ]
}
