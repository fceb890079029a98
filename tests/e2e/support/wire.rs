//! Protobuf messages built field by field, including invalid ones that no client would send.

use prost::Message;

/// A protobuf field that contains bytes.
pub fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let mut out = vec![number << 3 | 2];
    let mut length = bytes.len();
    while length > 127 {
        out.push(length as u8 | 128);
        length >>= 7;
    }
    out.push(length as u8);
    out.extend_from_slice(bytes);
    out
}

/// A protobuf field that contains a number.
pub fn number(number: u8, value: u8) -> Vec<u8> {
    vec![number << 3, value]
}

pub fn join<const N: usize>(parts: [Vec<u8>; N]) -> Vec<u8> {
    parts.concat()
}

/// An attribute with an encoded value.
pub fn attribute(name: &str, value: &[u8]) -> Vec<u8> {
    field(1, &join([field(1, name.as_bytes()), field(2, value)]))
}

pub fn text(text: &str) -> Vec<u8> {
    field(1, text.as_bytes())
}

pub fn digits(digits: &str) -> Vec<u8> {
    field(2, digits.as_bytes())
}

/// A string in nested lists; `levels` counts the string, too.
pub fn nested(levels: usize) -> Vec<u8> {
    (1..levels).fold(text("deep"), |inner, _| field(7, &field(1, &inner)))
}

/// A put into the table `things`, of an item with the key (`id` "a", `at` 1) and the attribute `x`.
pub fn put(value: &[u8]) -> Vec<u8> {
    put_item(&[attribute("id", &text("a")), attribute("at", &digits("1")), attribute("x", value)])
}

pub fn put_item(attributes: &[Vec<u8>]) -> Vec<u8> {
    join([field(1, b"things"), field(2, &attributes.concat())])
}

pub fn get(key: &[Vec<u8>]) -> Vec<u8> {
    join([field(1, b"things"), field(2, &key.concat())])
}

pub fn good_key() -> Vec<u8> {
    [attribute("id", &text("a")), attribute("at", &digits("1"))].concat()
}

/// The expression of an update, with the name `#p` and, if there is one, the value `:v`.
pub fn expression(expression: &str, name: &str, value: Option<&[u8]>) -> Vec<u8> {
    let name = join([field(1, b"#p"), field(2, name.as_bytes())]);
    let value = value.map_or_else(Vec::new, |value| field(6, &join([field(1, b":v"), field(2, value)])));
    join([field(3, expression.as_bytes()), field(5, &name), value])
}

pub fn message(message: impl Message) -> Vec<u8> {
    message.encode_to_vec()
}
