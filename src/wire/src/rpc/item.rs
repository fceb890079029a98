//! An item on the wire, kept in its stored encoding.
//!
//! The stored form of an item (`model::codec`) is the canonical encoding of the message `watertable.v1.Item`. So an
//! `Item` here is just those bytes: an answer carries what was read from disk, without decoding it. The generated
//! messages use this type for that message (`build.rs`, `extern_path`).
//!
//! Clients may send other encodings. Protobuf allows entries in any order and twice, fields that are missing,
//! repeated or unknown, overlong varints, and numbers in any notation. `decode` accepts all of it by protobuf's rules
//! (the last one wins; but a repeated value replaces, it does not merge), and returns what `model` accepts. It trusts
//! nothing, and `NESTING_MAX` bounds its recursion, not prost's limit. A node uses `encoded`, which builds no tree, and
//! only checks an item that came in the stored form, as from our own client.

use std::fmt;
use std::mem;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};
use watertable_core::model::{
    self, AttributeValue, Builder, EncodedItem, Error, KeyType, Number, SharedValue, codec,
    limits::NESTING_MAX,
};

use super::wire::v1::{
    self,
    attribute_value::{self as wire, Value},
};

/// The bytes of a message `watertable.v1.Item`. Equality is of bytes: two encodings of one item differ.
#[derive(Clone, Default)]
pub struct Item(Raw);

#[derive(Clone)]
enum Raw {
    /// From this program: canonical.
    Encoded(Bytes),
    /// From the network, collected field by field as prost delivers them.
    Collected(BytesMut),
}

impl Default for Raw {
    fn default() -> Self {
        Self::Encoded(Bytes::new())
    }
}

/// Most bytes of the key and the length of an entry.
const ENTRY_HEAD_BYTES_MAX: usize = 6;

/// Field numbers of the messages an item is made of.
mod field {
    /// The repeated field: an entry of a map, an element of a list, a member of a set.
    pub(super) const EACH: u32 = 1;
    pub(super) const NAME: u32 = 1;
    pub(super) const VALUE: u32 = 2;

    pub(super) const S: u32 = 1;
    pub(super) const N: u32 = 2;
    pub(super) const B: u32 = 3;
    pub(super) const BOOL: u32 = 4;
    pub(super) const NULL: u32 = 5;
    pub(super) const M: u32 = 6;
    pub(super) const L: u32 = 7;
    pub(super) const SS: u32 = 8;
    pub(super) const NS: u32 = 9;
    pub(super) const BS: u32 = 10;
}

impl Item {
    /// Wraps the stored form of an item, without checking or copying it.
    pub fn from_encoded(bytes: Bytes) -> Self {
        Self(Raw::Encoded(bytes))
    }

    /// Encodes an item. It must be valid as for `codec::encode_item`.
    pub fn encode(item: &model::Item) -> Self {
        Self::from_encoded(codec::encoded(item))
    }

    /// The bytes of the message.
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Raw::Encoded(bytes) => bytes,
            Raw::Collected(bytes) => bytes,
        }
    }

    /// Decodes the item from any valid encoding. Errors: those of `model`'s constructors, `NullFalse`, `ValueEmpty`,
    /// `NestingTooDeep`, `Malformed`; `ItemTooLarge` only far beyond the limit.
    pub fn decode(&self) -> Result<model::Item, Error> {
        codec::decode_item(self.as_bytes()).or_else(|_| self.canonical().map(|(item, _)| item))
    }

    /// The item, and its stored form. Errors: as `decode`.
    pub fn canonical(&self) -> Result<(model::Item, Bytes), Error> {
        let bytes = self.encoded()?.bytes().clone();
        Ok((codec::decode_item(&bytes).expect("it is the stored form"), bytes))
    }

    /// The item in its stored form. Errors: as `decode`.
    #[doc(hidden)]
    pub fn encoded(&self) -> Result<EncodedItem, Error> {
        let bytes = match &self.0 {
            Raw::Encoded(bytes) => bytes.clone(),
            Raw::Collected(bytes) => Bytes::copy_from_slice(bytes),
        };
        EncodedItem::parse(bytes).or_else(|_| {
            let mut builder = Builder::default();
            entries(self.as_bytes(), NESTING_MAX, &mut builder).unwrap_or_else(|error| builder.fail(error));
            builder.into_item()
        })
    }
}

impl PartialEq for Item {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Item {}

impl fmt::Debug for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.decode() {
            Ok(item) => f.debug_map().entries(&item).finish(),
            Err(error) => write!(f, "Item({} bytes: {error})", self.as_bytes().len()),
        }
    }
}

impl Message for Item {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        buf.put_slice(self.as_bytes());
    }

    /// Copies entries without decoding them, with key and length as short as possible, and drops unknown fields.
    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buf: &mut impl Buf,
        ctx: DecodeContext,
    ) -> Result<(), DecodeError> {
        if tag != field::EACH {
            return encoding::skip_field(wire_type, tag, buf, ctx);
        }
        encoding::wire_type::check_wire_type(WireType::LengthDelimited, wire_type)?;
        let len = encoding::decode_varint(buf)?;
        if len > buf.remaining() as u64 {
            // Only prost can make its errors. A length of 1 with nothing behind it causes the same one.
            return encoding::skip_field(wire_type, tag, &mut &[1][..], ctx);
        }
        let mut bytes = match mem::take(&mut self.0) {
            Raw::Encoded(bytes) => BytesMut::from(bytes),
            Raw::Collected(bytes) => bytes,
        };
        bytes.reserve(ENTRY_HEAD_BYTES_MAX + len as usize);
        encoding::encode_key(tag, wire_type, &mut bytes);
        encoding::encode_varint(len, &mut bytes);
        bytes.put(buf.take(len as usize));
        self.0 = Raw::Collected(bytes);
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        self.as_bytes().len()
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

/// Converts from a generated message. Errors: as `Item::decode`, except `Malformed`.
pub fn value_from_wire(value: &v1::AttributeValue) -> Result<AttributeValue, Error> {
    let value = shared_from_wire(value)?;
    let decoded = |bytes| codec::decode_value(bytes).expect("it is the stored form");
    Ok(value.encoded().map_or_else(|| value.outline().clone(), decoded))
}

/// As [`value_from_wire`], without building a second tree.
#[doc(hidden)]
pub fn shared_from_wire(value: &v1::AttributeValue) -> Result<SharedValue, Error> {
    let mut builder = Builder::default();
    from_wire(value, NESTING_MAX, &mut builder);
    builder.into_value()
}

fn from_wire(value: &v1::AttributeValue, levels: usize, out: &mut Builder) {
    let Some(inner) = levels.checked_sub(1) else { return out.fail(Error::NestingTooDeep) };
    match &value.value {
        None => out.fail(Error::ValueEmpty),
        Some(Value::S(text)) => out.string(text),
        Some(Value::N(text)) => out.number(Number::parse(text)),
        Some(Value::B(bytes)) => out.binary(bytes),
        Some(Value::Bool(value)) => out.boolean(*value),
        Some(Value::Null(flag)) => out.null(*flag),
        Some(Value::M(map)) => out.map(|out| {
            map.entries.iter().for_each(|(name, value)| out.entry(name, |out| from_wire(value, inner, out)));
        }),
        Some(Value::L(list)) => out.list(|out| {
            list.elements.iter().for_each(|value| out.element(|out| from_wire(value, inner, out)));
        }),
        Some(Value::Ss(set)) => {
            out.set(KeyType::S, |out| set.members.iter().for_each(|it| out.member(it.as_bytes())))
        }
        Some(Value::Ns(set)) => {
            out.set(KeyType::N, |out| set.members.iter().for_each(|it| out.number_member(Number::parse(it))));
        }
        Some(Value::Bs(set)) => out.set(KeyType::B, |out| set.members.iter().for_each(|it| out.member(it))),
    }
}

/// Converts to a generated message.
pub fn value_to_wire(value: &AttributeValue) -> v1::AttributeValue {
    let value = match value {
        AttributeValue::S(text) => Value::S(text.clone()),
        AttributeValue::N(number) => Value::N(number.to_string()),
        AttributeValue::B(bytes) => Value::B(bytes.clone()),
        AttributeValue::Bool(value) => Value::Bool(*value),
        AttributeValue::Null => Value::Null(true),
        AttributeValue::M(map) => {
            let entries = map.iter().map(|(name, value)| (name.as_str().to_owned(), value_to_wire(value)));
            Value::M(wire::Map { entries: entries.collect() })
        }
        AttributeValue::L(list) => {
            Value::L(wire::List { elements: list.iter().map(value_to_wire).collect() })
        }
        AttributeValue::Ss(set) => Value::Ss(wire::StringSet { members: set.iter().cloned().collect() }),
        AttributeValue::Ns(set) => {
            Value::Ns(wire::NumberSet { members: set.iter().map(Number::to_string).collect() })
        }
        AttributeValue::Bs(set) => Value::Bs(wire::BinarySet { members: set.iter().cloned().collect() }),
    };
    v1::AttributeValue { value: Some(value) }
}

/// The fields of an untrusted message.
struct Fields<'a> {
    rest: &'a [u8],
}

#[derive(Clone, Copy)]
enum Payload<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
    /// Skipped: none of our fields has this wire type.
    Foreign,
}

impl<'a> Fields<'a> {
    fn field(&mut self) -> Result<(u32, Payload<'a>), Error> {
        let (number, wire_type) =
            encoding::decode_key(&mut self.rest).map_err(|_| malformed("a broken field key"))?;
        let payload = match wire_type {
            WireType::Varint => Payload::Varint(self.varint()?),
            WireType::LengthDelimited => {
                let len = usize::try_from(self.varint()?).unwrap_or(usize::MAX);
                let (payload, rest) =
                    self.rest.split_at_checked(len).ok_or(malformed("a field longer than its message"))?;
                self.rest = rest;
                Payload::Bytes(payload)
            }
            WireType::SixtyFourBit | WireType::ThirtyTwoBit | WireType::StartGroup | WireType::EndGroup => {
                encoding::skip_field(wire_type, number, &mut self.rest, DecodeContext::default())
                    .map_err(|_| malformed("a broken unknown field"))?;
                Payload::Foreign
            }
        };
        Ok((number, payload))
    }

    fn varint(&mut self) -> Result<u64, Error> {
        encoding::decode_varint(&mut self.rest).map_err(|_| malformed("a broken varint"))
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u32, Payload<'a>), Error>;

    /// After an error the rest cannot be read: callers must stop.
    fn next(&mut self) -> Option<Self::Item> {
        (!self.rest.is_empty()).then(|| self.field())
    }
}

impl<'a> Payload<'a> {
    fn bytes(self) -> Result<&'a [u8], Error> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            Self::Varint(_) | Self::Foreign => Err(malformed("a field of the wrong wire type")),
        }
    }

    fn text(self) -> Result<&'a str, Error> {
        std::str::from_utf8(self.bytes()?).map_err(|_| malformed("text that is not UTF-8"))
    }

    fn bool(self) -> Result<bool, Error> {
        match self {
            Self::Varint(value) => Ok(value != 0),
            Self::Bytes(_) | Self::Foreign => Err(malformed("a field of the wrong wire type")),
        }
    }
}

fn malformed(what: &'static str) -> Error {
    Error::Malformed { what }
}

/// Reads the repeated field of a message, one element after another. An error is noted at once, before the builder finds
/// faults that follow from it.
fn each<'a>(
    bytes: &'a [u8],
    out: &mut Builder,
    read: impl Fn(Payload<'a>, &mut Builder) -> Result<(), Error>,
) -> Result<(), Error> {
    let read = (Fields { rest: bytes }).try_for_each(|field| match field? {
        (field::EACH, payload) => read(payload, out),
        _ => Ok(()),
    });
    read.inspect_err(|error| out.fail(error.clone()))
}

/// Writes the entries of a map whose values may nest `levels` deep.
fn entries(bytes: &[u8], levels: usize, out: &mut Builder) -> Result<(), Error> {
    each(bytes, out, |payload, out| entry(payload.bytes()?, levels, out))
}

/// As protobuf says, a missing name or value is empty; it is therefore refused.
fn entry(bytes: &[u8], levels: usize, out: &mut Builder) -> Result<(), Error> {
    let (mut name, mut value) = (Payload::Bytes(&[]), Payload::Bytes(&[]));
    for field in (Fields { rest: bytes }) {
        match field? {
            (field::NAME, payload) => name = payload,
            (field::VALUE, payload) => value = payload,
            _ => {}
        }
    }
    out.entry(name.text()?, |out| value_of(value.bytes()?, levels, out))
}

/// Writes a value that may nest `levels` deep, itself being the first.
fn value_of(bytes: &[u8], levels: usize, out: &mut Builder) -> Result<(), Error> {
    let inner = levels.checked_sub(1).ok_or(Error::NestingTooDeep)?;
    let mut last = None;
    for field in (Fields { rest: bytes }) {
        let (number, payload) = field?;
        if (field::S..=field::BS).contains(&number) {
            last = Some((number, payload));
        }
    }
    let (number, payload) = last.ok_or(Error::ValueEmpty)?;
    match number {
        field::S => out.string(payload.text()?),
        field::N => out.number(Number::parse(payload.text()?)),
        field::B => out.binary(payload.bytes()?),
        field::BOOL => out.boolean(payload.bool()?),
        field::NULL => out.null(payload.bool()?),
        field::M => out.map(|out| entries(payload.bytes()?, inner, out))?,
        field::L => out.list(|out| {
            each(payload.bytes()?, out, |element, out| {
                out.element(|out| value_of(element.bytes()?, inner, out))
            })
        })?,
        field::SS => set_of(payload.bytes()?, KeyType::S, out)?,
        field::NS => set_of(payload.bytes()?, KeyType::N, out)?,
        field::BS => set_of(payload.bytes()?, KeyType::B, out)?,
        _ => return Err(Error::ValueEmpty),
    }
    Ok(())
}

fn set_of(bytes: &[u8], kind: KeyType, out: &mut Builder) -> Result<(), Error> {
    let member = |member: Payload<'_>, out: &mut Builder| {
        match kind {
            KeyType::S => out.member(member.text()?.as_bytes()),
            KeyType::N => out.number_member(Number::parse(member.text()?)),
            KeyType::B => out.member(member.bytes()?),
        }
        Ok(())
    };
    out.set(kind, |out| each(bytes, out, member))
}

#[cfg(test)]
#[path = "item_test.rs"]
mod tests;
