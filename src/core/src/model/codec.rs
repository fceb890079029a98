//! The stored form of an item: the canonical protobuf encoding of `watertable.v1.Item`. An item is therefore encoded
//! once, and its bytes are copied from disk into the answer unchanged. Canonical means that equal items have equal
//! bytes and different items have different bytes, so comparing bytes shows whether a write changed anything.
//!
//! | what | bytes |
//! |---|---|
//! | item | entries; no bytes for an item without attributes |
//! | entries | `0A` length, entry; for each attribute, names strictly ascending by bytes |
//! | entry | `0A` length, name (UTF-8, 1 to 65535 bytes); `12` length, value |
//! | value S, B | `0A`, `1A`; length, bytes |
//! | value N | `12` length, canonical decimal text: what `Number` displays |
//! | value BOOL | `20 00` false, `20 01` true |
//! | value NULL | `28 01` |
//! | value M | `32` length, entries |
//! | value L | `3A` length; then `0A` length, value for each element |
//! | value SS, BS | `42`, `52`; length (not 0); then `0A` length, bytes for each member, strictly ascending by bytes |
//! | value NS | `4A` length (not 0); then `0A` length, canonical text for each member, strictly ascending numerically |
//! | length | varint: 7 bits per byte, low bits first, high bit = more bytes follow, shortest form, below 2^32 |
//!
//! This decoder accepts only the canonical encoding; `rpc::item` reads any valid protobuf from clients. It does not
//! trust its input: `NESTING_MAX` bounds the recursion, memory is at most a multiple of the input, and bytes that the
//! encoder cannot produce are `Corrupt`. Measuring an item and iterating over its attributes neither allocate nor build
//! numbers.
//!
//! The encoder writes backwards, from the last byte to the first. A length is thus written after the bytes it counts,
//! so nothing is measured first or moved later, however deep the nesting. There is no version byte: the layout is that
//! of the public API, which only grows, and whatever contains an item (a log entry, a stored item) has its own version.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Cursor, Write};

use bytes::Bytes;

use super::decimal::{Decimal, NUMBER_TEXT_BYTES_MAX};
use super::error::Corrupt;
use super::item::Item;
use super::limits::{ATTRIBUTE_NAME_BYTES_MAX, NESTING_MAX};
use super::name::AttributeName;
use super::number::Number;
use super::value::AttributeValue;

/// The first byte of each field: field number * 8 + wire type.
pub(super) mod tag {
    /// A repeated field: an entry of a map, an element of a list, a member of a set.
    pub(crate) const EACH: u8 = 0x0A;
    pub(crate) const NAME: u8 = 0x0A;
    pub(crate) const VALUE: u8 = 0x12;

    pub(crate) const S: u8 = 0x0A;
    pub(crate) const N: u8 = 0x12;
    pub(crate) const B: u8 = 0x1A;
    pub(crate) const BOOL: u8 = 0x20;
    pub(crate) const NULL: u8 = 0x28;
    pub(crate) const M: u8 = 0x32;
    pub(crate) const L: u8 = 0x3A;
    pub(crate) const SS: u8 = 0x42;
    pub(crate) const NS: u8 = 0x4A;
    pub(crate) const BS: u8 = 0x52;
}

/// The stored form of an item, without spare capacity: the bytes may be kept for long. The item must be valid.
pub fn encoded(item: &Item) -> Bytes {
    let mut bytes = Vec::new();
    encode_item(item, &mut bytes);
    bytes.into_boxed_slice().into()
}

/// Appends the stored form of an item. The item must be valid (`Item::validate`) and its sets not empty; otherwise the
/// bytes do not decode.
pub fn encode_item(item: &Item, out: &mut Vec<u8>) {
    let mut writer = Writer::new(out);
    writer.entries(item.as_map().iter());
    writer.finish();
}

/// The stored form of an item that has these attributes, which must be sorted by name. `bytes`: about how long it is.
pub(super) fn encoded_of<'a>(
    attributes: impl DoubleEndedIterator<Item = (&'a AttributeName, &'a AttributeValue)>,
    bytes: usize,
) -> Bytes {
    let mut out = vec![0; bytes];
    let mut writer = Writer { out: &mut out, start: 0, at: bytes };
    writer.entries(attributes);
    writer.finish();
    out.into()
}

/// Appends the stored form of one value: the fields of an `AttributeValue` message. The value must be valid, as for
/// `encode_item`.
pub fn encode_value(value: &AttributeValue, out: &mut Vec<u8>) {
    let mut writer = Writer::new(out);
    writer.value(value);
    writer.finish();
}

/// Decodes an item; all of `bytes` must be what `encode_item` wrote. Errors: `Corrupt` for anything else.
pub fn decode_item(bytes: &[u8]) -> Result<Item, Corrupt> {
    decode_item_within(bytes, NESTING_MAX)
}

/// As `decode_item`, for values that may nest `levels` deep.
pub(crate) fn decode_item_within(bytes: &[u8], levels: usize) -> Result<Item, Corrupt> {
    Ok(Item::from(Reader { bytes, at: 0 }.map(levels)?))
}

/// Decodes a value; all of `bytes` must be what `encode_value` wrote. Errors: `Corrupt` for anything else.
pub fn decode_value(bytes: &[u8]) -> Result<AttributeValue, Corrupt> {
    decode_value_within(bytes, NESTING_MAX)
}

/// As `decode_value`, for a value that may nest `levels` deep.
pub(super) fn decode_value_within(bytes: &[u8], levels: usize) -> Result<AttributeValue, Corrupt> {
    Reader { bytes, at: 0 }.value(levels)
}

/// `Item::size` of a stored item, in bytes as DynamoDB counts them, without decoding the item. Errors: `Corrupt`
/// exactly when `decode_item` returns it.
pub fn item_size_encoded(bytes: &[u8]) -> Result<usize, Corrupt> {
    let mut reader = Reader { bytes, at: 0 };
    let (size, _) = reader.measure_map(NESTING_MAX)?;
    Ok(size)
}

/// Iterates over the attributes of a stored item in order, each value in its stored form (for `decode_value`), without
/// allocating. Each attribute is checked before it is returned; the iterator ends after the first `Corrupt`.
pub fn attributes(bytes: &[u8]) -> Attributes<'_> {
    Attributes { reader: Reader { bytes, at: 0 }, previous: None }
}

/// The iterator that `attributes` returns.
#[derive(Clone, Debug)]
pub struct Attributes<'a> {
    reader: Reader<'a>,
    previous: Option<&'a str>,
}

impl<'a> Iterator for Attributes<'a> {
    type Item = Result<(&'a str, &'a [u8]), Corrupt>;

    fn next(&mut self) -> Option<Self::Item> {
        self.reader.next_part(|reader| {
            let (name, mut value) = reader.entry(self.previous)?;
            self.previous = Some(name);
            let bytes = &value.bytes[value.at..];
            value.measure(NESTING_MAX)?;
            Ok((name, bytes))
        })
    }
}

/// Writes from the last byte to the first, after the existing contents of `out`.
struct Writer<'a> {
    out: &'a mut Vec<u8>,
    /// `out[..start]` are the existing contents, which stay unchanged.
    start: usize,
    /// `out[at..]` is written, `out[start..at]` is free.
    at: usize,
}

impl<'a> Writer<'a> {
    fn new(out: &'a mut Vec<u8>) -> Self {
        let start = out.len();
        Self { out, start, at: start }
    }

    fn finish(self) {
        let len = self.len();
        self.out.copy_within(self.at.., self.start);
        self.out.truncate(self.start + len);
    }

    /// Number of bytes written.
    fn len(&self) -> usize {
        self.out.len() - self.at
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        if self.at - self.start < bytes.len() {
            self.grow(bytes.len());
        }
        let end = self.at;
        self.at -= bytes.len();
        self.out[self.at..end].copy_from_slice(bytes);
    }

    /// At least doubles the space, so all moves together copy fewer bytes than are written in the end.
    #[cold]
    fn grow(&mut self, needed: usize) {
        const FIRST: usize = 512;
        let len = self.out.len();
        let extra = needed.max(len - self.start).max(FIRST);
        self.out.resize(len + extra, 0);
        self.out.copy_within(self.at..len, self.at + extra);
        self.at += extra;
    }

    /// Writes the tag and the length, after the payload of `len` bytes was written.
    #[inline]
    fn header(&mut self, tag: u8, len: usize) {
        if len < 0x80 {
            return self.put(&[tag, len as u8]);
        }
        let mut rest = u32::try_from(len).expect("limits keep lengths below 2^32");
        let mut bytes = [tag, 0, 0, 0, 0, 0];
        let mut at = 1;
        while rest >= 0x80 {
            bytes[at] = rest as u8 | 0x80;
            rest >>= 7;
            at += 1;
        }
        bytes[at] = rest as u8;
        self.put(&bytes[..=at]);
    }

    #[inline]
    fn field(&mut self, tag: u8, payload: &[u8]) {
        self.put(payload);
        self.header(tag, payload.len());
    }

    /// Writes a field whose payload is what `write` writes.
    #[inline]
    fn message(&mut self, tag: u8, write: impl FnOnce(&mut Self)) {
        let before = self.len();
        write(self);
        self.header(tag, self.len() - before);
    }

    fn number(&mut self, tag: u8, number: &Number) {
        let mut text = Cursor::new([0; NUMBER_TEXT_BYTES_MAX]);
        write!(text, "{number}").expect("a number's text fits its bound");
        self.field(tag, &text.get_ref()[..text.position() as usize]);
    }

    fn value(&mut self, value: &AttributeValue) {
        match value {
            AttributeValue::S(text) => self.field(tag::S, text.as_bytes()),
            AttributeValue::N(number) => self.number(tag::N, number),
            AttributeValue::B(bytes) => self.field(tag::B, bytes),
            AttributeValue::Bool(value) => self.put(&[tag::BOOL, u8::from(*value)]),
            AttributeValue::Null => self.put(&[tag::NULL, 1]),
            AttributeValue::M(map) => self.message(tag::M, |writer| writer.entries(map.iter())),
            AttributeValue::L(list) => self.message(tag::L, |writer| {
                for value in list.iter().rev() {
                    writer.message(tag::EACH, |writer| writer.value(value));
                }
            }),
            AttributeValue::Ss(set) => self.message(tag::SS, |writer| {
                set.iter().rev().for_each(|member| writer.field(tag::EACH, member.as_bytes()));
            }),
            AttributeValue::Ns(set) => self.message(tag::NS, |writer| {
                set.iter().rev().for_each(|member| writer.number(tag::EACH, member));
            }),
            AttributeValue::Bs(set) => self.message(tag::BS, |writer| {
                set.iter().rev().for_each(|member| writer.field(tag::EACH, member));
            }),
        }
    }

    fn entries<'m>(
        &mut self,
        entries: impl DoubleEndedIterator<Item = (&'m AttributeName, &'m AttributeValue)>,
    ) {
        for (name, value) in entries.rev() {
            self.message(tag::EACH, |writer| {
                writer.message(tag::VALUE, |writer| writer.value(value));
                writer.field(tag::NAME, name.as_str().as_bytes());
            });
        }
    }
}

/// A reading position in an untrusted message. `bytes` ends where the message ends; offsets count from the start of the
/// decoder's input.
#[derive(Clone, Debug)]
pub(super) struct Reader<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) at: usize,
}

impl<'a> Reader<'a> {
    fn corrupt(&self, what: &'static str) -> Corrupt {
        Corrupt { what, offset: self.at }
    }

    fn done(&self) -> bool {
        self.at == self.bytes.len()
    }

    /// The next element of an iterator over this message, which ends after the first error.
    #[inline]
    pub(super) fn next_part<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, Corrupt>,
    ) -> Option<Result<T, Corrupt>> {
        (!self.done()).then(|| read(self).inspect_err(|_| self.at = self.bytes.len()))
    }

    pub(super) fn end(&self) -> Result<(), Corrupt> {
        if self.done() { Ok(()) } else { Err(self.corrupt("bytes after the end")) }
    }

    #[inline]
    pub(super) fn byte(&mut self) -> Result<u8, Corrupt> {
        let byte = *self.bytes.get(self.at).ok_or_else(|| self.corrupt("an early end"))?;
        self.at += 1;
        Ok(byte)
    }

    #[inline]
    fn varint(&mut self) -> Result<usize, Corrupt> {
        let first = self.byte()?;
        if first < 0x80 { Ok(usize::from(first)) } else { self.long_varint(first) }
    }

    fn long_varint(&mut self, first: u8) -> Result<usize, Corrupt> {
        let mut value = u64::from(first & 0x7F);
        for shift in (7..35).step_by(7) {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                if byte == 0 {
                    return Err(self.corrupt("a length longer than need be"));
                }
                let value = u32::try_from(value).map_err(|_| self.corrupt("a length above 2^32"))?;
                return Ok(value as usize);
            }
        }
        Err(self.corrupt("a length without end"))
    }

    /// The payload of a field whose tag was just read: a length, then that many bytes.
    #[inline]
    pub(super) fn slice(&mut self) -> Result<&'a [u8], Corrupt> {
        let len = self.varint()?;
        let slice = self.bytes[self.at..].get(..len);
        let slice = slice.ok_or_else(|| self.corrupt("a length larger than the rest"))?;
        self.at += len;
        Ok(slice)
    }

    /// Like `slice`, but returns a reader of the payload.
    #[inline]
    pub(super) fn message(&mut self) -> Result<Self, Corrupt> {
        let len = self.slice()?.len();
        Ok(Self { bytes: &self.bytes[..self.at], at: self.at - len })
    }

    pub(super) fn text(&mut self) -> Result<&'a str, Corrupt> {
        let slice = self.slice()?;
        std::str::from_utf8(slice).map_err(|_| self.corrupt("text that is not UTF-8"))
    }

    pub(super) fn decimal(&mut self) -> Result<Decimal<'a>, Corrupt> {
        let slice = self.slice()?;
        Decimal::of(slice).ok_or_else(|| self.corrupt("a malformed number"))
    }

    /// The byte of a boolean (`least` = 0) or of a null (`least` = 1).
    pub(super) fn flag(&mut self, least: u8) -> Result<bool, Corrupt> {
        match self.byte()? {
            flag if flag == 1 || flag == least => Ok(flag == 1),
            _ => Err(Corrupt { what: "a malformed boolean or null", offset: self.at - 1 }),
        }
    }

    #[inline]
    pub(super) fn tag(&mut self, expected: u8) -> Result<(), Corrupt> {
        match self.byte()? {
            tag if tag == expected => Ok(()),
            _ => Err(Corrupt { what: "an unknown field", offset: self.at - 1 }),
        }
    }

    fn rising<T: PartialOrd>(&self, previous: Option<T>, next: T) -> Result<T, Corrupt> {
        if previous.is_some_and(|previous| previous >= next) {
            return Err(self.corrupt("names or members that do not rise"));
        }
        Ok(next)
    }

    /// Reads an entry of a map: its name, and a reader of its value.
    #[inline]
    fn entry(&mut self, previous: Option<&'a str>) -> Result<(&'a str, Self), Corrupt> {
        self.tag(tag::EACH)?;
        let mut entry = self.message()?;
        entry.tag(tag::NAME)?;
        let name = entry.text()?;
        if name.is_empty() || name.len() > ATTRIBUTE_NAME_BYTES_MAX {
            return Err(entry.corrupt("an attribute name of a wrong length"));
        }
        entry.rising(previous, name)?;
        entry.tag(tag::VALUE)?;
        let value = entry.message()?;
        entry.end()?;
        Ok((name, value))
    }

    /// Reads the tag of a value that may nest `levels` deep, the value itself being the first level.
    #[inline]
    fn type_tag(&mut self, levels: usize) -> Result<u8, Corrupt> {
        if levels == 0 {
            return Err(self.corrupt("values nested too deep"));
        }
        self.byte()
    }

    /// Reads this message as the entries of a map.
    #[inline]
    fn entries(
        &mut self,
        mut take: impl FnMut(&'a str, &mut Self) -> Result<(), Corrupt>,
    ) -> Result<(), Corrupt> {
        let mut previous = None;
        while !self.done() {
            let (name, mut value) = self.entry(previous)?;
            previous = Some(name);
            take(name, &mut value)?;
        }
        Ok(())
    }

    /// Reads the elements of a list.
    fn elements(&mut self, mut take: impl FnMut(&mut Self) -> Result<(), Corrupt>) -> Result<(), Corrupt> {
        let mut list = self.message()?;
        while !list.done() {
            list.tag(tag::EACH)?;
            take(&mut list.message()?)?;
        }
        Ok(())
    }

    /// Reads the members of a set.
    #[inline]
    fn members<T: PartialOrd + Copy>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, Corrupt>,
        mut take: impl FnMut(T),
    ) -> Result<(), Corrupt> {
        let mut set = self.message()?;
        if set.done() {
            return Err(set.corrupt("an empty set"));
        }
        let mut previous = None;
        while !set.done() {
            set.tag(tag::EACH)?;
            let next = read(&mut set)?;
            previous = Some(set.rising(previous, next)?);
            take(next);
        }
        Ok(())
    }

    /// Reads this message as a value.
    fn value(&mut self, levels: usize) -> Result<AttributeValue, Corrupt> {
        let tag = self.type_tag(levels)?;
        let value = match tag {
            tag::S => AttributeValue::S(self.text()?.to_owned()),
            tag::N => AttributeValue::N(self.decimal()?.number()),
            tag::B => AttributeValue::B(Bytes::copy_from_slice(self.slice()?)),
            tag::BOOL => AttributeValue::Bool(self.flag(0)?),
            tag::NULL => self.flag(1).map(|_| AttributeValue::Null)?,
            tag::M => AttributeValue::M(self.message()?.map(levels - 1)?),
            tag::L => {
                let mut list = Vec::new();
                self.elements(|element| {
                    list.push(element.value(levels - 1)?);
                    Ok(())
                })?;
                AttributeValue::L(list)
            }
            tag::SS => AttributeValue::Ss(self.set(Self::text, str::to_owned)?),
            tag::NS => AttributeValue::Ns(self.set(Self::decimal, |decimal| decimal.number())?),
            tag::BS => AttributeValue::Bs(self.set(Self::slice, Bytes::copy_from_slice)?),
            _ => return Err(Corrupt { what: "an unknown type of a value", offset: self.at - 1 }),
        };
        self.end()?;
        Ok(value)
    }

    /// Reads this message as a map of attributes, whose values may nest `levels` deep.
    fn map(&mut self, levels: usize) -> Result<BTreeMap<AttributeName, AttributeValue>, Corrupt> {
        let mut pairs = Vec::new();
        self.entries(|name, value| {
            let name = AttributeName::parse(name).expect("names of a wrong length are refused above");
            pairs.push((name, value.value(levels)?));
            Ok(())
        })?;
        Ok(pairs.into_iter().collect())
    }

    fn set<T: PartialOrd + Copy, M: Ord>(
        &mut self,
        read: impl Fn(&mut Self) -> Result<T, Corrupt>,
        own: impl Fn(T) -> M,
    ) -> Result<BTreeSet<M>, Corrupt> {
        let mut members = Vec::new();
        self.members(read, |member| members.push(own(member)))?;
        Ok(members.into_iter().collect())
    }

    /// Checks a value as `value` does, without building it; returns its size as DynamoDB counts it.
    fn measure(&mut self, levels: usize) -> Result<usize, Corrupt> {
        let mut size = 0;
        match self.type_tag(levels)? {
            tag::S => size = self.text()?.len(),
            tag::N => size = self.decimal()?.size(),
            tag::B => size = self.slice()?.len(),
            tag::BOOL => size = self.flag(0).map(|_| 1)?,
            tag::NULL => size = self.flag(1).map(|_| 1)?,
            tag::M => {
                let (inner, count) = self.message()?.measure_map(levels - 1)?;
                size = 3 + count + inner;
            }
            tag::L => {
                size = 3;
                self.elements(|element| {
                    size += 1 + element.measure(levels - 1)?;
                    Ok(())
                })?;
            }
            tag::SS => self.members(Self::text, |member| size += member.len())?,
            tag::NS => self.members(Self::decimal, |member| size += member.size())?,
            tag::BS => self.members(Self::slice, |member| size += member.len())?,
            _ => return Err(Corrupt { what: "an unknown type of a value", offset: self.at - 1 }),
        }
        self.end()?;
        Ok(size)
    }

    /// Checks a map without building it; returns the total size of its names and values, and its number of entries.
    fn measure_map(&mut self, levels: usize) -> Result<(usize, usize), Corrupt> {
        let (mut size, mut count) = (0, 0);
        self.entries(|name, value| {
            size += name.len() + value.measure(levels)?;
            count += 1;
            Ok(())
        })?;
        Ok((size, count))
    }
}

#[cfg(test)]
#[path = "codec_test.rs"]
mod tests;
