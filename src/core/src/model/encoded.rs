//! Items and values of requests, as a node holds them: in their stored form, and shared by all who use them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::codec::{self, Reader, tag};
use super::limits::{ITEM_BYTES_MAX, ITEM_ENCODED_BYTES_MAX, NESTING_MAX};
use super::lookup::{self, Entries, Stored};
use super::{AttributeName, AttributeValue, Corrupt, Error, Item};

/// More attributes than any key has, even that of an index together with its table's.
const KEY_ATTRIBUTES_MAX: usize = 16;
const SOUND: &str = "it was checked when it was made";

/// An item in its stored form. It may exceed the limits of items: see [`validate`](Self::validate). Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedItem(Bytes);

impl EncodedItem {
    /// Checks that bytes are the stored form of an item.
    pub fn parse(bytes: Bytes) -> Result<Self, Corrupt> {
        codec::item_size_encoded(&bytes).map(|_| Self(bytes))
    }

    pub(super) fn from_sound(bytes: Bytes) -> Self {
        Self(bytes)
    }

    /// The stored form.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// As `Item::size`.
    pub fn size(&self) -> usize {
        lookup::item_size_within(&self.0, usize::MAX).expect(SOUND)
    }

    /// Checks that the item may be stored. Errors: `NestingTooDeep`, `ItemTooLarge`.
    pub fn validate(&self) -> Result<(), Error> {
        let size = lookup::item_size_within(&self.0, NESTING_MAX).map_err(|_| Error::NestingTooDeep)?;
        if size > ITEM_BYTES_MAX || self.0.len() > ITEM_ENCODED_BYTES_MAX {
            return Err(Error::ItemTooLarge);
        }
        Ok(())
    }

    /// The names of the attributes, with the names of their types.
    pub fn attributes(&self) -> impl Iterator<Item = (&str, &'static str)> {
        Entries::of_item(&self.0).map(|entry| {
            let entry = entry.expect(SOUND);
            (std::str::from_utf8(entry.name).expect(SOUND), outline(entry.value).expect(SOUND).type_name())
        })
    }

    /// These attributes, as far as the item has them, each as its [outline](SharedValue::outline).
    pub fn outline<'a>(&self, names: impl IntoIterator<Item = &'a AttributeName>) -> Item {
        outline_of_item(&self.0, names).expect(SOUND)
    }

    /// The item as a key, to be checked against a schema. Of what cannot be a key, only enough is left to refuse it.
    pub fn key(&self) -> Item {
        let attributes = Entries::of_item(&self.0).take(KEY_ATTRIBUTES_MAX).map(|entry| {
            let entry = entry.expect(SOUND);
            let name = AttributeName::parse(std::str::from_utf8(entry.name).expect(SOUND)).expect(SOUND);
            (name, outline(entry.value).expect(SOUND))
        });
        attributes.collect()
    }
}

/// These attributes of a stored item, as far as it has them, each as its [outline](SharedValue::outline).
pub fn outline_of_item<'a>(
    item: &[u8],
    names: impl IntoIterator<Item = &'a AttributeName>,
) -> Result<Item, Corrupt> {
    let mut found = Item::new();
    for name in names {
        if !found.contains(name)
            && let Some(value) = Entries::of_item(item).find(name.as_str())?
        {
            found.insert(name.clone(), outline(value)?);
        }
    }
    Ok(found)
}

fn outline(value: &[u8]) -> Result<AttributeValue, Corrupt> {
    Ok(match Stored::read(value)? {
        Stored::S(text) => AttributeValue::S(text.to_owned()),
        Stored::N(number) => AttributeValue::N(number),
        Stored::B(bytes) => AttributeValue::B(Bytes::copy_from_slice(bytes)),
        Stored::Bool(value) => AttributeValue::Bool(value),
        Stored::Null => AttributeValue::Null,
        Stored::M(_) => AttributeValue::M(BTreeMap::new()),
        Stored::L(_) => AttributeValue::L(Vec::new()),
        Stored::Ss(_) => AttributeValue::Ss(BTreeSet::new()),
        Stored::Ns(_) => AttributeValue::Ns(BTreeSet::new()),
        Stored::Bs(_) => AttributeValue::Bs(BTreeSet::new()),
    })
}

/// A value in an expression or a statement. Cheap to clone; serialized like an [`AttributeValue`].
///
/// Scalars are decoded, because filters compare them with every item. Maps, lists and sets are in their stored form.
#[derive(Clone, PartialEq, Eq)]
pub struct SharedValue(Arc<Contents>);

#[derive(PartialEq, Eq)]
struct Contents {
    outline: AttributeValue,
    /// Empty for a scalar.
    encoded: Box<[u8]>,
    size: usize,
    levels: usize,
}

impl SharedValue {
    pub(super) fn from_encoded(bytes: Vec<u8>) -> Self {
        let outline = outline(&bytes).expect(SOUND);
        if is_scalar(&outline) {
            return outline.into();
        }
        let size = lookup::value_size(&bytes, usize::MAX).expect(SOUND);
        Self(Arc::new(Contents { outline, size, levels: levels(&bytes), encoded: bytes.into() }))
    }

    /// A scalar as it is; for a map, a list or a set, an empty one. That is all that checks of types and keys need.
    pub fn outline(&self) -> &AttributeValue {
        &self.0.outline
    }

    /// The stored form of a map, a list or a set.
    pub fn encoded(&self) -> Option<&[u8]> {
        (!self.0.encoded.is_empty()).then_some(&self.0.encoded)
    }

    /// As [`AttributeValue::type_name`].
    pub fn type_name(&self) -> &'static str {
        self.0.outline.type_name()
    }

    /// As [`AttributeValue::size`].
    pub fn size(&self) -> usize {
        self.0.size
    }

    /// About the bytes that it takes in memory, or in a message.
    pub fn weight(&self) -> usize {
        self.0.size.max(self.0.encoded.len())
    }

    /// As [`AttributeValue::nests_within`].
    pub fn nests_within(&self, levels: usize) -> bool {
        self.0.levels <= levels
    }

    /// The item that has the entries of this map.
    pub fn to_item(&self) -> Option<EncodedItem> {
        let mut reader = Reader { bytes: self.encoded()?, at: 0 };
        reader.tag(tag::M).ok()?;
        Some(EncodedItem(Bytes::copy_from_slice(reader.slice().expect(SOUND))))
    }

    /// The same for all clones of a value, and for no other that exists.
    pub fn address(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }
}

fn is_scalar(value: &AttributeValue) -> bool {
    use AttributeValue::{B, Bool, N, Null, S};
    matches!(value, S(_) | N(_) | B(_) | Bool(_) | Null)
}

/// How deep a sound value nests, itself being the first level.
fn levels(value: &[u8]) -> usize {
    if !matches!(value[0], tag::M | tag::L) {
        return 1;
    }
    let deepest = match Stored::read(value).expect(SOUND) {
        Stored::M(entries) => entries.map(|entry| levels(entry.expect(SOUND).value)).max(),
        Stored::L(elements) => elements.map(|element| levels(element.expect(SOUND))).max(),
        Stored::S(_) | Stored::N(_) | Stored::B(_) | Stored::Bool(_) | Stored::Null => None,
        Stored::Ss(_) | Stored::Ns(_) | Stored::Bs(_) => None,
    };
    1 + deepest.unwrap_or(0)
}

impl From<AttributeValue> for SharedValue {
    fn from(value: AttributeValue) -> Self {
        if is_scalar(&value) {
            return Self(Arc::new(Contents {
                size: value.size(),
                outline: value,
                encoded: [].into(),
                levels: 1,
            }));
        }
        let mut bytes = Vec::new();
        codec::encode_value(&value, &mut bytes);
        Self::from_encoded(bytes)
    }
}

impl fmt::Debug for SharedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.encoded().map(|bytes| codec::decode_value_within(bytes, usize::MAX)) {
            None => self.0.outline.fmt(f),
            Some(Ok(value)) => value.fmt(f),
            Some(Err(error)) => error.fmt(f),
        }
    }
}

#[cfg(test)]
#[path = "encoded_test.rs"]
mod tests;
