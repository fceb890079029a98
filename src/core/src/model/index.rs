//! Secondary indexes: which entries they have, and the keys of these entries as bytes that sort in DynamoDB's order.
//!
//! An index has one entry for each item that has all its key attributes, with the right types. The key of an entry ends
//! with the key of its item, so entries of different items never have the same key:
//!
//! | part | bytes |
//! |---|---|
//! | partition hash | 8, big-endian: xxh3_64 (seed 0) of the next part |
//! | partition key of the index | each attribute as in the partition key of an item (`key`) |
//! | sort key of the index | likewise |
//! | key of the item | as in an item key, without the hash |
//!
//! In a local index, an entry has the same partition hash as its item, so it lies in the same partition.
//!
//! Source: Amazon DynamoDB Developer Guide, "Improving data access with secondary indexes in DynamoDB".

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec;
use super::error::{Corrupt, Error};
use super::id::{HistoryId, TableId};
use super::item::Item;
use super::key::{
    END_BYTES, HASH_BYTES, KeyAttribute, KeySchema, PartFault, put_hash, put_part, take_part, without_hash,
};
use super::limits::{PARTITION_KEY_BYTES_MAX, SORT_KEY_BYTES_MAX};
use super::lookup::Entries;
use super::name::AttributeName;
use super::value::AttributeValue;
use super::vector::VectorIndex;

/// The attributes that form an index's key, and those that its entries hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexSchema {
    /// The key of its table.
    pub table: KeySchema,
    /// The partition key: one to four attributes.
    pub partition: Vec<KeyAttribute>,
    /// The sort key: up to four attributes.
    pub sort: Vec<KeyAttribute>,
    /// What else its entries hold.
    pub projected: Projected,
}

/// The attributes of items that index entries hold, besides the keys of the index and of the table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Projected {
    /// All others.
    All,
    /// None.
    KeysOnly,
    /// These.
    Include(BTreeSet<AttributeName>),
}

/// The indexes of a table. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Indexes {
    /// Rises whenever an index is created or deleted; 0: there has never been one.
    pub revision: u64,
    /// All of them, by name.
    pub all: Arc<BTreeMap<String, Index>>,
    /// Whether items expire, and when.
    #[serde(default)]
    pub expiry: Option<Expiry>,
    /// The history in the archive that changes go into. Since format 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub history: Option<HistoryId>,
    /// The vector indexes, by name. Since format 17.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[doc(hidden)]
    pub vectors: Arc<BTreeMap<String, VectorIndex>>,
}

/// An index of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Index {
    /// Where its entries are.
    pub place: IndexLocation,
    /// Its keys, and what it holds.
    pub schema: IndexSchema,
}

/// Where the entries of an index are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexLocation {
    /// In the partitions of the table: a local index with this number.
    Local(u8),
    /// In a table of their own: a global index.
    Global(TableId),
}

/// The setting of a table's time to live, as one of its partitions knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    /// The attribute with the time at which an item expires, seconds since 1970.
    pub attribute: AttributeName,
    /// Rises whenever time to live is enabled again.
    pub generation: u64,
    /// The first hash of the partition.
    pub first_hash: u64,
}

/// An entry of an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexEntry {
    /// Its key, in the layout above.
    pub key: Bytes,
    /// The projected item, encoded.
    pub item: Bytes,
}

/// Why an index does not take an item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// A key attribute has another type: its name, the type that the index needs, and the one it has.
    Type(AttributeName, &'static str, &'static str),
    /// A key attribute is empty: its name, and `string` or `binary`.
    Empty(AttributeName, &'static str),
    /// A key attribute is too long: its name, its length in bytes, and the longest allowed.
    TooLong(AttributeName, usize, usize),
}

impl IndexSchema {
    /// The attributes of its key, with the longest value that each may have, in bytes.
    fn keys(&self) -> impl Iterator<Item = (&KeyAttribute, usize)> {
        let partition = self.partition.iter().map(|attribute| (attribute, PARTITION_KEY_BYTES_MAX));
        partition.chain(self.sort.iter().map(|attribute| (attribute, SORT_KEY_BYTES_MAX)))
    }

    /// The names of its key attributes.
    pub fn names(&self) -> impl Iterator<Item = &AttributeName> {
        self.partition.iter().chain(&self.sort).map(|attribute| &attribute.name)
    }

    /// The names of all key attributes that an entry has: those of the index, and those of the table that are not among
    /// them.
    pub fn all_names(&self) -> impl Iterator<Item = &AttributeName> {
        let of_table = self.table.names().filter(|name| !self.names().any(|key| key == *name));
        self.names().chain(of_table)
    }

    /// Whether its entries hold an attribute.
    pub fn holds(&self, name: &str) -> bool {
        let is_key = || self.all_names().any(|key| key.as_str() == name);
        match &self.projected {
            Projected::All => true,
            Projected::KeysOnly => is_key(),
            Projected::Include(names) => names.contains(name) || is_key(),
        }
    }

    /// The entry of an item; `None` if the index has none for it. `item_key`: the item's key; `item`: its encoding. Errors:
    /// the item does not decode.
    pub fn entry(&self, item_key: &[u8], item: &[u8]) -> Result<Option<IndexEntry>, Corrupt> {
        let mut key = vec![0; HASH_BYTES];
        let mut hashed = key.len();
        for (nth, (attribute, bytes_max)) in self.keys().enumerate() {
            let Some(value) = Entries::of_item(item).find(attribute.name.as_str())? else { return Ok(None) };
            if put_part(attribute.kind, &codec::decode_value(value)?, bytes_max, &mut key).is_err() {
                return Ok(None);
            }
            if nth + 1 == self.partition.len() {
                hashed = key.len();
            }
        }
        put_hash(&mut key, hashed);
        key.extend_from_slice(without_hash(item_key));
        Ok(Some(IndexEntry { key: key.into(), item: self.project(item)? }))
    }

    /// The attributes of an encoded item that an entry holds.
    fn project(&self, item: &[u8]) -> Result<Bytes, Corrupt> {
        if self.projected == Projected::All {
            return Ok(Bytes::copy_from_slice(item));
        }
        let mut held = Vec::with_capacity(item.len());
        for entry in Entries::of_item(item) {
            let entry = entry?;
            if std::str::from_utf8(entry.name).is_ok_and(|name| self.holds(name)) {
                held.extend_from_slice(entry.whole);
            }
        }
        Ok(held.into())
    }

    /// Checks the key attributes that an item has, if they concern the caller. An item that lacks some is fine: the index
    /// has no entry for it.
    pub fn check(&self, item: &Item, concerns: impl Fn(&AttributeName) -> bool) -> Result<(), Unfit> {
        for (attribute, bytes_max) in self.keys().filter(|(attribute, _)| concerns(&attribute.name)) {
            let Some(value) = item.get(&attribute.name) else { continue };
            let name = || attribute.name.clone();
            match put_part(attribute.kind, value, bytes_max, &mut Vec::new()) {
                Ok(()) => {}
                Err(PartFault::Type) => {
                    return Err(Unfit::Type(name(), attribute.kind.type_name(), value.type_name()));
                }
                Err(PartFault::Empty(kind)) => return Err(Unfit::Empty(name(), kind)),
                Err(PartFault::TooLong(bytes)) => return Err(Unfit::TooLong(name(), bytes, bytes_max)),
            }
        }
        Ok(())
    }

    /// The common start of the keys of all entries with these values of the first key attributes, at least those of the
    /// partition key. Errors: `KeyMismatch` for a wrong type, `KeyEmpty`, `PartitionKeyTooLong`, `SortKeyTooLong`.
    pub fn prefix(&self, values: &[&AttributeValue]) -> Result<Bytes, Error> {
        let mut key = vec![0; HASH_BYTES];
        let mut hashed = key.len();
        for (nth, ((attribute, bytes_max), value)) in self.keys().zip(values).enumerate() {
            put_part(attribute.kind, value, bytes_max, &mut key).map_err(|fault| match fault {
                PartFault::Type => Error::KeyMismatch,
                PartFault::Empty(kind) => Error::KeyEmpty { name: attribute.name.to_string(), kind },
                PartFault::TooLong(_) if nth < self.partition.len() => Error::PartitionKeyTooLong,
                PartFault::TooLong(_) => Error::SortKeyTooLong,
            })?;
            if nth + 1 == self.partition.len() {
                hashed = key.len();
            }
        }
        put_hash(&mut key, hashed);
        Ok(key.into())
    }

    /// As [`prefix`](Self::prefix), with the beginning of the next key attribute's text or bytes.
    pub fn prefix_of_text(&self, values: &[&AttributeValue], text: &AttributeValue) -> Result<Bytes, Error> {
        let whole = self.prefix(&values.iter().copied().chain([text]).collect::<Vec<_>>())?;
        let has_beginnings = matches!(text, AttributeValue::S(_) | AttributeValue::B(_));
        has_beginnings.then(|| whole.slice(..whole.len() - END_BYTES)).ok_or(Error::KeyMismatch)
    }

    /// The key of an entry, given as a map of exactly the key attributes of index and table. Errors: `KeyMismatch`, or an
    /// invalid value.
    pub fn key_of_key(&self, key: &Item) -> Result<Bytes, Error> {
        if key.len() != self.all_names().count() {
            return Err(Error::KeyMismatch);
        }
        let value = |name: &AttributeName| key.get(name).ok_or(Error::KeyMismatch);
        let values = self.names().map(value).collect::<Result<Vec<_>, _>>()?;
        let own = self.table.names().map(|name| Ok((name.clone(), value(name)?.clone())));
        let own = self.table.key_of_key(&own.collect::<Result<Item, Error>>()?)?;
        Ok([&self.prefix(&values)?, without_hash(own.as_bytes())].concat().into())
    }

    /// Decodes the key of an entry into the key attributes of index and table.
    pub fn decode_key(&self, key: &[u8]) -> Result<Item, Corrupt> {
        let (parts, own) = self.parts(key)?;
        let own = self.table.decode_without_hash(own)?;
        Ok(parts.into_iter().chain(own).collect())
    }

    /// The key of the item that an entry of a local index belongs to.
    pub fn item_key(&self, key: &[u8]) -> Result<Bytes, Corrupt> {
        let (_, own) = self.parts(key)?;
        Ok([&key[..HASH_BYTES], own].concat().into())
    }

    /// The key attributes of an entry, and the rest of its key: that of the item, without the hash.
    fn parts<'a>(&self, key: &'a [u8]) -> Result<(Item, &'a [u8]), Corrupt> {
        let mut rest = without_hash(key);
        let mut parts = Item::new();
        for (attribute, _) in self.keys() {
            let taken = take_part(attribute.kind, rest);
            let (value, len) =
                taken.ok_or(Corrupt { what: "a malformed index key", offset: key.len() - rest.len() })?;
            parts.insert(attribute.name.clone(), value);
            rest = &rest[len..];
        }
        Ok((parts, rest))
    }
}

#[cfg(test)]
#[path = "index_test.rs"]
mod tests;
