//! Writes items and values in their stored form ([`codec`]) while they are read from a request or computed.
//!
//! As a tree, a value takes up to 140 times its size: each map has room for eleven entries. So nothing that a client sends
//! becomes a tree on a node.

use std::cmp::Ordering;
use std::io::Write;

use super::codec::{self, Reader, tag};
use super::decimal::Decimal;
use super::limits::{ATTRIBUTE_NAME_BYTES_MAX, ITEM_ENCODED_BYTES_MAX};
use super::lookup::{Elements, Entries, Entry};
use super::{AttributeValue, EncodedItem, Error, KeyType, Number, SharedValue, value};

/// A set with more members is larger than any value may be, because they differ.
const MEMBERS_MAX: usize = 1 << 20;
/// Most members that the error for a set with duplicates lists.
const MEMBERS_SHOWN_MAX: usize = 10_000;
const SOUND: &str = "the builder has written it";

/// Writes one value, or the entries of one item. Entries and members may come in any order.
///
/// The first fault is kept and nothing is written after it, so callers can read on and check only the result. More than
/// `ITEM_ENCODED_BYTES_MAX` bytes are the fault `ItemTooLarge`. Callers limit the nesting.
#[derive(Debug, Default)]
pub struct Builder {
    out: Vec<u8>,
    fault: Option<Error>,
}

impl Builder {
    /// Notes a fault, unless there is one already.
    pub fn fail(&mut self, fault: Error) {
        self.fault.get_or_insert(fault);
    }

    /// How many bytes are written.
    pub fn position(&self) -> usize {
        self.out.len()
    }

    /// Removes whole values that were written between two positions.
    pub fn discard(&mut self, from: usize, to: usize) {
        self.out.drain(from..to);
    }

    /// Writes a value, or entries, elements or members, that are in the stored form already.
    pub fn encoded(&mut self, bytes: &[u8]) {
        if self.out.len() + bytes.len() > ITEM_ENCODED_BYTES_MAX {
            self.fail(Error::ItemTooLarge);
        }
        if self.fault.is_none() {
            self.out.extend_from_slice(bytes);
        }
    }

    /// Writes a value that exists as a tree.
    pub fn value(&mut self, value: &AttributeValue) {
        let mut bytes = Vec::new();
        codec::encode_value(value, &mut bytes);
        self.encoded(&bytes);
    }

    /// Writes a value of a request.
    pub fn shared(&mut self, value: &SharedValue) {
        match value.encoded() {
            Some(bytes) => self.encoded(bytes),
            None => self.value(value.outline()),
        }
    }

    /// Writes a string.
    pub fn string(&mut self, text: &str) {
        self.field(tag::S, text.as_bytes());
    }

    /// Writes a binary.
    pub fn binary(&mut self, bytes: &[u8]) {
        self.field(tag::B, bytes);
    }

    /// Writes a number, or notes why there is none.
    pub fn number(&mut self, number: Result<Number, Error>) {
        self.number_field(tag::N, number);
    }

    /// Writes a boolean.
    pub fn boolean(&mut self, value: bool) {
        self.encoded(&[tag::BOOL, u8::from(value)]);
    }

    /// Writes a null. Faults: `NullFalse`.
    pub fn null(&mut self, flag: bool) {
        if flag { self.encoded(&[tag::NULL, 1]) } else { self.fail(Error::NullFalse) }
    }

    /// Writes a list; `elements` calls [`element`](Self::element).
    pub fn list<T>(&mut self, elements: impl FnOnce(&mut Self) -> T) -> T {
        self.message(tag::L, elements)
    }

    /// Writes an element of a list; `value` writes one value.
    pub fn element<T>(&mut self, value: impl FnOnce(&mut Self) -> T) -> T {
        self.message(tag::EACH, value)
    }

    /// Writes a map; `entries` calls [`entry`](Self::entry). Of entries with one name, the last counts.
    pub fn map<T>(&mut self, entries: impl FnOnce(&mut Self) -> T) -> T {
        let start = self.begin(tag::M);
        let result = entries(self);
        self.sort_entries(start);
        self.end(start);
        result
    }

    /// Writes an entry of a map or an item; `value` writes one value. Faults: those of `AttributeName::parse`.
    pub fn entry<T>(&mut self, name: &str, value: impl FnOnce(&mut Self) -> T) -> T {
        if name.is_empty() {
            self.fail(Error::AttributeNameEmpty);
        } else if name.len() > ATTRIBUTE_NAME_BYTES_MAX {
            self.fail(Error::AttributeNameTooLong);
        }
        let entry = self.begin(tag::EACH);
        self.field(tag::NAME, name.as_bytes());
        let result = self.message(tag::VALUE, value);
        self.end(entry);
        result
    }

    /// Writes a set; `members` calls [`member`](Self::member) or [`number_member`](Self::number_member). Faults:
    /// `SetEmpty`, `SetDuplicates`.
    pub fn set<T>(&mut self, kind: KeyType, members: impl FnOnce(&mut Self) -> T) -> T {
        let start = self.begin(match kind {
            KeyType::S => tag::SS,
            KeyType::N => tag::NS,
            KeyType::B => tag::BS,
        });
        let result = members(self);
        if self.fault.is_none()
            && let Err(fault) = self.sort_members(start, kind)
        {
            self.fail(fault);
        }
        self.end(start);
        result
    }

    /// Writes a member of a set: the bytes of a string or a binary, or the canonical text of a number.
    pub fn member(&mut self, bytes: &[u8]) {
        self.field(tag::EACH, bytes);
    }

    /// Writes a member of a set of numbers, or notes why there is none.
    pub fn number_member(&mut self, number: Result<Number, Error>) {
        self.number_field(tag::EACH, number);
    }

    /// What was written, or the first fault.
    pub fn into_bytes(mut self) -> Result<Vec<u8>, Error> {
        self.encoded(&[]); // lengths and numbers are written without a check
        self.fault.map_or(Ok(self.out), Err)
    }

    /// The one value that was written, or the first fault.
    pub fn into_value(self) -> Result<SharedValue, Error> {
        self.into_bytes().map(SharedValue::from_encoded)
    }

    /// The item whose entries were written, or the first fault.
    pub fn into_item(mut self) -> Result<EncodedItem, Error> {
        self.sort_entries(0);
        self.into_bytes().map(|bytes| EncodedItem::from_sound(bytes.into_boxed_slice().into()))
    }

    fn field(&mut self, tag: u8, payload: &[u8]) {
        self.message(tag, |builder| builder.encoded(payload));
    }

    fn number_field(&mut self, tag: u8, number: Result<Number, Error>) {
        match number {
            Ok(number) if self.fault.is_none() => {
                self.message(tag, |builder| write!(builder.out, "{number}").expect("memory takes it"));
            }
            Ok(_) => {}
            Err(fault) => self.fail(fault),
        }
    }

    fn message<T>(&mut self, tag: u8, payload: impl FnOnce(&mut Self) -> T) -> T {
        let start = self.begin(tag);
        let result = payload(self);
        self.end(start);
        result
    }

    /// Writes a tag and one byte for the length, which is enough for most. Returns where the payload starts.
    fn begin(&mut self, tag: u8) -> usize {
        self.encoded(&[tag, 0]);
        self.out.len()
    }

    fn end(&mut self, start: usize) {
        if self.fault.is_some() {
            return;
        }
        let mut rest = self.out.len() - start;
        if rest < 0x80 {
            self.out[start - 1] = rest as u8;
            return;
        }
        let (mut length, mut used) = ([0; 5], 0);
        while rest >= 0x80 {
            length[used] = rest as u8 | 0x80;
            (rest, used) = (rest >> 7, used + 1);
        }
        length[used] = rest as u8;
        let end = self.out.len();
        self.out.resize(end + used, 0);
        self.out.copy_within(start..end, start + used);
        self.out[start - 1..start + used].copy_from_slice(&length[..=used]);
    }

    fn sort_entries(&mut self, start: usize) {
        let entries = || Entries::of_item(&self.out[start..]).map(|entry| entry.expect(SOUND));
        if self.fault.is_some() || entries().is_sorted_by(|left, right| left.name < right.name) {
            return;
        }
        let mut sorted: Vec<_> = entries().map(|Entry { name, whole, .. }| (name, whole)).collect();
        // By address, last first: an unstable sort needs no further memory.
        sorted
            .sort_unstable_by(|left, right| left.0.cmp(right.0).then(right.1.as_ptr().cmp(&left.1.as_ptr())));
        sorted.dedup_by_key(|(name, _)| *name);
        let mut bytes = Vec::with_capacity(self.out.len() - start);
        sorted.into_iter().for_each(|(_, whole)| bytes.extend_from_slice(whole));
        self.out.truncate(start);
        self.out.extend_from_slice(&bytes);
    }

    fn sort_members(&mut self, start: usize, kind: KeyType) -> Result<(), Error> {
        let written = self.out.split_off(start);
        let members = || Elements::of(Reader { bytes: &written, at: 0 }).map(|member| member.expect(SOUND));
        let order = |left: &&[u8], right: &&[u8]| match kind {
            KeyType::S | KeyType::B => left.cmp(right),
            KeyType::N => Decimal::of(left).partial_cmp(&Decimal::of(right)).unwrap_or(Ordering::Equal),
        };
        let mut sorted: Vec<&[u8]> = members().take(MEMBERS_MAX).collect();
        sorted.sort_unstable_by(order);
        if sorted.is_empty() || sorted.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(value::invalid_set(kind, &members().take(MEMBERS_SHOWN_MAX).collect::<Vec<_>>()));
        }
        if sorted.len() == MEMBERS_MAX {
            return Err(Error::ItemTooLarge);
        }
        sorted.into_iter().for_each(|member| self.member(member));
        Ok(())
    }
}
