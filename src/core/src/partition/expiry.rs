//! Time to live: which items expire, and when.
//!
//! Every item whose expiry attribute is a number has a key in a space of its own, ordered by time, so that the leader
//! finds expired items without looking at others. Like entries of local indexes, these keys are derived when a change is
//! applied. The leader adds those of items that are older than the setting, page by page, and deletes those that a former
//! setting has left.
//!
//! | bytes | part of the key, after space and table |
//! |---|---|
//! | 8 | the first hash of the partition, big-endian, so that the key lies in the partition |
//! | 8 | the setting's generation |
//! | 8 | the time, seconds since 1970 |
//! | rest | the item key |
//!
//! Source: Amazon DynamoDB Developer Guide, "Using time to live (TTL) in DynamoDB".

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::{
    Control, Error, ExpiryBackfill, Span, View, Write, WriteAction,
    range::{Space, stored_in, table_and_hash},
    stored::{split, stored},
};
use crate::{
    expression::ast::{Comparator, Condition, Operand, Path},
    model::{
        AttributeValue, Corrupt, codec,
        id::TableId,
        index::Expiry,
        lookup::{Entries, Stored},
    },
};

/// Items whose time is longer ago than this do not expire: 5 years, in seconds. DynamoDB's.
pub const EXPIRY_PAST_SECS_MAX: u64 = 5 * 365 * 24 * 60 * 60;
const PREFIX_BYTES: usize = 8 + 8 + 8 + 8;

impl Expiry {
    /// The write that deletes an item whose key in the expiry space, `due`, has passed. It happens only if the item still
    /// has the same time. `None`: the item was renewed since `due` was read.
    pub fn deletion(&self, key: Bytes, due: &[u8], item: &[u8]) -> Result<Option<Write>, Corrupt> {
        let is_due = self.key_of(&key, item)?.is_some_and(|now| now[..] == *due);
        let Some(expected) = self.value_of(item)?.filter(|_| is_due) else { return Ok(None) };
        let attribute = Operand::Path(Path { name: self.attribute.clone(), steps: Vec::new() });
        let condition = Condition::Compare(attribute, Comparator::Equal, Operand::Value(expected.into()));
        Ok(Some(Write { condition: Some(condition), ..Write::new(key, WriteAction::Expire) }))
    }

    /// The time at which an encoded item expires, seconds since 1970; `None`: never.
    pub(crate) fn time_of(&self, item: &[u8]) -> Result<Option<u64>, Corrupt> {
        let Some(value) = Entries::of_item(item).find(self.attribute.as_str())? else { return Ok(None) };
        let Stored::N(number) = Stored::read(value)? else { return Ok(None) };
        let seconds: f64 = number.to_string().parse().unwrap_or(0.0);
        // A time beyond these limits never comes, or was never meant as one.
        Ok((1.0..1e15).contains(&seconds).then_some(seconds as u64))
    }

    /// Whether an encoded item is due for deletion at a time, seconds since 1970.
    pub fn has_expired(&self, item: &[u8], now_secs: u64) -> Result<bool, Corrupt> {
        let due = now_secs.saturating_sub(EXPIRY_PAST_SECS_MAX)..=now_secs;
        Ok(self.time_of(item)?.is_some_and(|secs| due.contains(&secs)))
    }

    /// The value of an item's expiry attribute.
    fn value_of(&self, item: &[u8]) -> Result<Option<AttributeValue>, Corrupt> {
        let value = Entries::of_item(item).find(self.attribute.as_str())?;
        value.map(codec::decode_value).transpose()
    }

    fn key(&self, table: TableId, secs: u64, item_key: &[u8]) -> Bytes {
        key(table, self.first_hash, self.generation, secs, item_key)
    }

    /// The key of an encoded item in the expiry space; `None`: it never expires.
    pub(crate) fn key_of(&self, stored_key: &[u8], item: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        let (table, _) = table_and_hash(stored_key).ok_or(Corrupt { what: "a stored key", offset: 0 })?;
        Ok(self.time_of(item)?.map(|secs| self.key(table, secs, super::item_key(stored_key))))
    }

    /// The keys of the items that have expired before a time, seconds since 1970.
    pub fn expired(&self, table: TableId, now_secs: u64) -> Span {
        let first = self.key(table, now_secs.saturating_sub(EXPIRY_PAST_SECS_MAX).max(1), &[]);
        (first, Some(self.key(table, now_secs, &[])))
    }
}

/// The keys in the expiry space that settings before a generation have left in a partition that begins with this hash.
pub fn stale_expiry_keys(generation: u64, table: TableId, first_hash: u64) -> Span {
    (key(table, first_hash, 0, 0, &[]), Some(key(table, first_hash, generation, 0, &[])))
}

fn key(table: TableId, first_hash: u64, generation: u64, secs: u64, item_key: &[u8]) -> Bytes {
    let numbers = [first_hash, generation, secs].map(u64::to_be_bytes);
    stored_in(Space::Expiry, table, &[&numbers.concat(), item_key].concat())
}

/// The stored key of the item that a key in the expiry space stands for.
pub fn expired_item(table: TableId, key: &[u8]) -> Bytes {
    stored_in(Space::Items, table, key.get(PREFIX_BYTES..).unwrap_or_default())
}

/// The time in a key of the expiry space, seconds since 1970.
pub fn expiry_secs(key: &[u8]) -> u64 {
    key.get(..PREFIX_BYTES).and_then(<[u8]>::last_chunk).map_or(0, |secs| u64::from_be_bytes(*secs))
}

/// What is stored under a key in the expiry space: only the key matters.
pub(super) fn marker() -> Bytes {
    stored(0, &[])
}

/// How many older items are scanned per entry, after time to live is enabled.
const BACKFILL_PAGE_ITEMS: usize = 500;

/// The entry that adds the keys of the next page of items that are older than the setting.
pub fn backfill_expiry<V: View + ?Sized>(
    view: &V,
    span: Span,
    expiry: &Expiry,
    progress: ExpiryBackfill,
) -> Result<Control, Error<V::Error>> {
    let (first, end) = span;
    let last = progress.last.filter(|_| progress.generation == expiry.generation);
    let from = last.as_ref().map_or(Bound::Included(&first[..]), |last| Bound::Excluded(&last[..]));
    let to = end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
    let (mut added, mut corrupt, mut count, mut newest) = (Vec::new(), None, 0, last.clone());
    let read = view.range(from, to, false, &mut |key, stored| {
        match split(stored).and_then(|(_, item)| expiry.key_of(key, item)) {
            Ok(key) => added.extend(key),
            Err(error) => corrupt = Some(error),
        }
        (count, newest) = (count + 1, Some(Bytes::copy_from_slice(key)));
        if count < BACKFILL_PAGE_ITEMS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    read.map_err(Error::View)?;
    corrupt.map_or(Ok(()), Err)?;
    let is_complete = count < BACKFILL_PAGE_ITEMS;
    let progress =
        ExpiryBackfill { generation: expiry.generation, last: newest.filter(|_| !is_complete), is_complete };
    Ok(Control::BackfillExpiry { added, removed: Vec::new(), progress: Some(progress) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{model::codec::encoded, partition::store_test::name};

    #[test]
    fn only_numbers_that_are_times_expire() {
        let expiry = Expiry { attribute: name("ttl"), generation: 3, first_hash: 0 };
        let time = |value: AttributeValue| {
            let item = [(name("ttl"), value)].into_iter().collect();
            expiry.time_of(&encoded(&item)).expect("sound")
        };
        let number = |text: &str| time(AttributeValue::N(text.parse().expect("a number")));
        assert_eq!(number("1700000000"), Some(1_700_000_000));
        assert_eq!(number("1.7e9"), Some(1_700_000_000));
        assert_eq!(number("1700000000.75"), Some(1_700_000_000));
        assert_eq!((number("0"), number("-5"), number("1e99")), (None, None, None));
        assert_eq!(time(AttributeValue::S("1700000000".to_owned())), None);
        assert_eq!(expiry.time_of(&[]), Ok(None), "an item without the attribute");
    }

    #[test]
    fn an_item_that_was_renewed_is_not_deleted() {
        let expiry = Expiry { attribute: name("ttl"), generation: 3, first_hash: 0 };
        let item = |secs: &str| {
            let value = AttributeValue::N(secs.parse().expect("a number"));
            encoded(&[(name("ttl"), value)].into_iter().collect())
        };
        let key = stored_in(Space::Items, TableId(1), &[7; 12]);
        let due = expiry.key_of(&key, &item("1700000000")).expect("sound").expect("it expires");
        let deletion = |secs: &str| expiry.deletion(key.clone(), &due, &item(secs)).expect("sound");
        assert!(deletion("1700000000").is_some());
        assert!(deletion("1800000000").is_none(), "it was renewed after its key was read");
    }

    #[test]
    fn what_has_expired_is_one_range() {
        let expiry = Expiry { attribute: name("ttl"), generation: 3, first_hash: 7 };
        let now = 1_700_000_000;
        let (from, to) = expiry.expired(TableId(1), now);
        let to = to.expect("an end");
        let is_in = |secs| (from.clone()..to.clone()).contains(&expiry.key(TableId(1), secs, b"key"));
        assert!(is_in(now - 1) && is_in(now - EXPIRY_PAST_SECS_MAX));
        assert!(!is_in(now) && !is_in(now - EXPIRY_PAST_SECS_MAX - 1));
        let old = Expiry { generation: 2, ..expiry.clone() }.key(TableId(1), now - 1, b"key");
        assert!(!(from..to).contains(&old));
        let (from, to) = stale_expiry_keys(3, TableId(1), 7);
        assert!((from..to.expect("an end")).contains(&old));
    }
}
