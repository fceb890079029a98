//! Item collections: the items with one partition key, together with their entries in local indexes. In a table with local
//! indexes, a collection has at most 10 GB. Source: Amazon DynamoDB Developer Guide, "Item collection size limit".
//!
//! The size of each is stored in a space of its own, under the hash of the partition key, as an item with the number
//! `bytes`. The leader logs the new size beside each change, because applying reads nothing. Items written before format 7
//! are not counted. The writes of a transaction are checked one by one, so together they may pass the limit.

use bytes::Bytes;

use super::{
    Change, Error, Indexes, View, index_entries,
    range::{Space, stored_in, table_and_hash},
    stored::{split, stored},
};
use crate::model::{AttributeName, AttributeValue, Corrupt, Item, Number, codec, lookup};

/// Largest item collection, bytes.
const BYTES_MAX: u64 = 10 << 30;
const ATTRIBUTE: &str = "bytes";

/// The size of a collection before and after a change.
#[derive(Debug)]
pub struct CollectionResize {
    key: Bytes,
    before: u64,
    after: u64,
}

impl CollectionResize {
    /// Measures a change; `None` if the table has no local index, or the size stays the same.
    pub fn measure<V: View + ?Sized>(
        change: &Change,
        indexes: &Indexes,
        view: &V,
    ) -> Result<Option<Self>, Error<V::Error>> {
        if indexes.local().next().is_none() {
            return Ok(None);
        }
        let (mut growth, new) = (i64::from(change.growth), change.new_image());
        for (_, schema) in indexes.local() {
            let (old, new) = index_entries(schema, &change.key, change.old.as_deref(), new.as_deref())?;
            let [old, new] =
                [old, new].map(|entry| entry.map_or(Ok(0), |entry| lookup::item_size(&entry.item)));
            growth += new? as i64 - old? as i64;
        }
        if growth == 0 {
            return Ok(None);
        }
        let key = collection_key(&change.key)?;
        let known = view.get(&key).map_err(Error::View)?;
        let before = known.map_or(Ok(0), |known| collection_bytes(split(&known)?.1))?;
        Ok(Some(Self { key, before, after: before.saturating_add_signed(growth) }))
    }

    /// Whether the change must be rejected. One that shrinks a collection never is.
    pub fn is_too_large(&self) -> bool {
        self.after > self.before.max(BYTES_MAX)
    }

    /// The stored key and value of the new size; no value for an empty collection.
    pub fn into_write(self) -> (Bytes, Option<Bytes>) {
        let name = AttributeName::parse(ATTRIBUTE).expect("it is a name");
        let bytes = Number::parse(&self.after.to_string()).expect("20 digits are a number");
        let item: Item = [(name, AttributeValue::N(bytes))].into_iter().collect();
        (self.key, (self.after > 0).then(|| stored(0, &codec::encoded(&item))))
    }
}

/// The stored key of the size of an item's collection.
pub fn collection_key(stored_key: &[u8]) -> Result<Bytes, Corrupt> {
    let (table, hash) = table_and_hash(stored_key).ok_or(Corrupt { what: "a stored key", offset: 0 })?;
    Ok(stored_in(Space::Collections, table, &hash.to_be_bytes()))
}

/// The size in the encoded item under a [`collection_key`].
pub fn collection_bytes(item: &[u8]) -> Result<u64, Corrupt> {
    let corrupt = Corrupt { what: "the size of an item collection", offset: 0 };
    let item = codec::decode_item(item)?;
    let Some(AttributeValue::N(bytes)) = item.get(ATTRIBUTE) else { return Err(corrupt) };
    bytes.to_string().parse().map_err(|_| corrupt)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_growth_beyond_the_limit_is_rejected() {
        let resized = |before, after| CollectionResize { key: Bytes::new(), before, after };
        assert!(!resized(BYTES_MAX - 1, BYTES_MAX).is_too_large());
        assert!(resized(BYTES_MAX - 1, BYTES_MAX + 1).is_too_large());
        assert!(!resized(BYTES_MAX + 9, BYTES_MAX + 1).is_too_large());
        let stored = resized(0, BYTES_MAX).into_write().1.unwrap();
        assert_eq!(collection_bytes(split(&stored).unwrap().1), Ok(BYTES_MAX));
        assert_eq!(resized(5, 0).into_write().1, None);
    }
}
