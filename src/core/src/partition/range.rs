//! Stored keys, and the ranges of them that belong to partitions, segments and queries.
//!
//! | bytes | part of a stored key |
//! |---|---|
//! | 1 | the [`Space`] |
//! | 7 | the table's id, big-endian |
//! | rest | an item key (`model::key`): partition hash, partition key, sort key; or the key of an index entry (`model::index`) |
//!
//! So a partition has one range of stored keys in each space, and a query reads one range, in sort key order. Each
//! key contains both its space and its table.

use std::ops::{Bound, RangeBounds};

use bytes::{BufMut, Bytes, BytesMut};

use super::Span;
use crate::expression::ast::{KeyCondition, SortCondition};
use crate::model::{
    self, AttributeValue, HashRange, IndexSchema, Item, ItemKey, KeySchema, KeyType, id::TableId, vector,
};

/// A range of stored keys. It may be empty; an inverted range is empty, too.
pub type KeyRange = (Bound<Bytes>, Bound<Bytes>);

/// What is stored under a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    /// Items of a table, or entries of a global index, which is a table of its own.
    Items,
    /// Entries of the table's local index with this number, from 1.
    Local(u8),
    /// Items by the time at which they expire (`expiry`).
    Expiry,
    /// Locks of items (`transaction`).
    Locks,
    /// Decisions about transactions (`transaction`).
    Decisions,
    /// Sizes of item collections (`collection`).
    Collections,
    /// Entries of a vector index, under the keys of their items (`vectors`). The number is one of `vector::SPACES`.
    Vectors(u8),
}

/// The number of local indexes that a table may have. Source: Amazon DynamoDB Developer Guide, "Quotas in Amazon
/// DynamoDB".
pub const LOCAL_INDEXES_MAX: u8 = 5;
/// The numbers of the spaces after those of local indexes.
const EXPIRY: u8 = 6;
const LOCKS: u8 = 7;
const DECISIONS: u8 = 8;
const COLLECTIONS: u8 = 9;
const _: () = assert!(EXPIRY > LOCAL_INDEXES_MAX && *vector::SPACES.start() > COLLECTIONS);
/// Bits of a stored key's first 8 bytes that hold the table's id.
const TABLE_BITS: u32 = 56;

impl Space {
    /// All spaces that a partition may have keys in. Whatever copies, counts or removes a partition goes through it.
    pub fn all() -> impl Iterator<Item = Self> {
        [Self::Items, Self::Expiry, Self::Locks, Self::Decisions, Self::Collections]
            .into_iter()
            .chain((1..=LOCAL_INDEXES_MAX).map(Self::Local))
            .chain(vector::SPACES.map(Self::Vectors))
    }

    /// The first 8 bytes of its stored keys, as a number.
    fn of(self, table: TableId) -> u64 {
        assert!(table.0 >> TABLE_BITS == 0, "ids of tables are counted from 1");
        let number = match self {
            Self::Items => 0,
            Self::Local(number) | Self::Vectors(number) => number,
            Self::Expiry => EXPIRY,
            Self::Locks => LOCKS,
            Self::Decisions => DECISIONS,
            Self::Collections => COLLECTIONS,
        };
        u64::from(number) << TABLE_BITS | table.0
    }
}

/// The key an item is stored under.
pub fn stored_key(table: TableId, key: &ItemKey) -> Bytes {
    stored_in(Space::Items, table, key.as_bytes())
}

/// The key under which something is stored in a space.
pub fn stored_in(space: Space, table: TableId, key: &[u8]) -> Bytes {
    prefixed(space.of(table), &[key])
}

/// The table of a stored key, and the hash of its partition key. `None` if the key is too short.
pub fn table_and_hash(stored_key: &[u8]) -> Option<(TableId, u64)> {
    let (prefix, rest) = stored_key.split_first_chunk()?;
    let table = u64::from_be_bytes(*prefix) & ((1 << TABLE_BITS) - 1);
    Some((TableId(table), u64::from_be_bytes(*rest.first_chunk()?)))
}

/// Whether a stored key lies in the space of a vector index.
pub fn is_vector_key(stored_key: &[u8]) -> bool {
    stored_key.first().is_some_and(|space| vector::SPACES.contains(space))
}

/// The item key in a stored key.
pub fn item_key(stored_key: &[u8]) -> &[u8] {
    stored_key.get(8..).unwrap_or_default()
}

fn prefixed(prefix: u64, parts: &[&[u8]]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 + parts.iter().map(|part| part.len()).sum::<usize>());
    bytes.put_u64(prefix);
    parts.iter().for_each(|part| bytes.put_slice(part));
    bytes.freeze()
}

/// The stored keys of a partition's items.
pub fn table_range(table: TableId, range: HashRange) -> Span {
    span(Space::Items.of(table), range)
}

/// The stored keys of a partition in one space.
pub fn range_of(space: Space, table: TableId, range: HashRange) -> Span {
    span(space.of(table), range)
}

/// The stored keys of everything in a partition.
pub fn all_ranges(table: TableId, range: HashRange) -> Vec<Span> {
    Space::all().map(|space| span(space.of(table), range)).collect()
}

fn span(prefix: u64, range: HashRange) -> Span {
    let end = match range.end_key() {
        Some(hash) => prefixed(prefix, &[&hash]),
        None => prefixed(prefix + 1, &[]),
    };
    (prefixed(prefix, &[&range.first_key()]), Some(end))
}

/// The part of a range that lies in a partition; `None` if there is none. The range has a lower bound.
pub fn part_of((from, to): &KeyRange, partition: HashRange) -> Option<KeyRange> {
    let (Bound::Included(lowest) | Bound::Excluded(lowest)) = from else { return None };
    let (first, end) = span(u64::from_be_bytes(*lowest.first_chunk()?), partition);
    let from = match from {
        Bound::Included(key) | Bound::Excluded(key) if *key >= first => from.clone(),
        Bound::Included(_) | Bound::Excluded(_) | Bound::Unbounded => Bound::Included(first),
    };
    let to = match (to, end) {
        (Bound::Included(key) | Bound::Excluded(key), Some(end)) if *key >= end => Bound::Excluded(end),
        (Bound::Unbounded, Some(end)) => Bound::Excluded(end),
        _ => to.clone(),
    };
    let is_empty = match (&from, &to) {
        (Bound::Included(first), Bound::Included(last)) => first > last,
        (Bound::Included(first) | Bound::Excluded(first), Bound::Included(end) | Bound::Excluded(end)) => {
            first >= end
        }
        _ => false,
    };
    (!is_empty).then_some((from, to))
}

/// The hashes of one segment of a parallel scan. The `total` segments divide all hashes among them, in ascending order
/// and in lengths that differ by at most one. `None` if there is no such segment.
pub(super) fn segment_hashes(segment: u32, total: u32) -> Option<HashRange> {
    let bound = |index: u32| (u128::from(index) << 64) / u128::from(total);
    // The casts lose nothing: the first bound, and the second one less 1, are below 2^64.
    (segment < total)
        .then(|| HashRange { first: bound(segment) as u64, last: (bound(segment + 1) - 1) as u64 })
}

/// The segment a hash belongs to; `total` is at least 1. The inverse of `segment_hashes`.
pub fn segment_of_hash(hash: u64, total: u32) -> u32 {
    // The last segment whose first hash, `segment * 2^64 / total` rounded down, is not above the hash.
    (((u128::from(hash) + 1) * u128::from(total) - 1) >> 64) as u32
}

/// The stored keys of a segment of a parallel scan. `None` if there is no such segment.
pub fn segment_range(space: Space, table: TableId, segment: u32, total: u32) -> Option<KeyRange> {
    let (from, end) = span(space.of(table), segment_hashes(segment, total)?);
    Some((Bound::Included(from), end.map_or(Bound::Unbounded, Bound::Excluded)))
}

/// The stored keys of the items that a query reads.
///
/// Errors: those of the keys in the condition (`KeyMismatch`, `KeyEmpty`, `PartitionKeyTooLong`, `SortKeyTooLong`), the
/// partition key's first; `KeyMismatch` also for `begins_with` on a number.
pub fn query_range(
    table: TableId,
    schema: &KeySchema,
    condition: &KeyCondition,
) -> Result<KeyRange, model::Error> {
    let prefix = schema.partition_prefix(&condition.partition)?;
    let (from, to) = match &condition.sort {
        Some(sort) => sort_range(schema, sort)?,
        None => (Bound::Unbounded, Bound::Unbounded),
    };
    let key = |suffix: Bytes| stored_in(Space::Items, table, &[&prefix[..], &suffix].concat());
    let start = stored_in(Space::Items, table, &prefix);
    let end = after_prefix(&start).map_or(Bound::Unbounded, Bound::Excluded);
    let from = if from == Bound::Unbounded { Bound::Included(start) } else { from.map(key) };
    let to = if to == Bound::Unbounded { end } else { to.map(key) };
    Ok((from, to))
}

/// The stored keys of the entries that a vector search reads. `partition_key`: the value of the table's partition key, if the
/// search is limited to one.
///
/// Errors: as [`query_range`].
pub fn vector_range(
    table: TableId,
    index: &vector::VectorIndex,
    partition_key: Option<&AttributeValue>,
) -> Result<KeyRange, model::Error> {
    let prefix = partition_key.map(|value| index.schema.table.partition_prefix(value)).transpose()?;
    let start = stored_in(Space::Vectors(index.space), table, prefix.as_deref().unwrap_or(&[0; 8]));
    let end = match prefix {
        Some(_) => after_prefix(&start),
        None => Some(prefixed(Space::Vectors(index.space).of(table) + 1, &[])),
    };
    Ok((Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded)))
}

/// The stored keys of the index entries that a query reads: those whose first key attributes have the values `equal`,
/// and whose next one meets `last`. Several entries may have the same values, so each value stands for the range of keys
/// that begin with it.
///
/// Errors: as [`query_range`].
pub fn index_range(
    space: Space,
    table: TableId,
    schema: &IndexSchema,
    equal: &[&AttributeValue],
    last: Option<&SortCondition>,
) -> Result<KeyRange, model::Error> {
    use Bound::{Excluded, Included, Unbounded};
    let prefix = |value: Option<&AttributeValue>| {
        let values: Vec<&AttributeValue> = equal.iter().copied().chain(value).collect();
        schema.prefix(&values).map(|key| stored_in(space, table, &key))
    };

    let all = prefix(None)?;
    let end = after_prefix(&all).map_or(Unbounded, Excluded);
    let from = |value| prefix(Some(value)).map(Included);
    let above = |value| Ok::<_, model::Error>(after_prefix(&prefix(Some(value))?));
    Ok(match last {
        None => (Included(all), end),
        Some(SortCondition::Equal(value)) => (from(value)?, above(value)?.map_or(Unbounded, Excluded)),
        Some(SortCondition::Less(value)) => (Included(all), Excluded(prefix(Some(value))?)),
        Some(SortCondition::LessOrEqual(value)) => (Included(all), above(value)?.map_or(end, Excluded)),
        Some(SortCondition::Greater(value)) => (above(value)?.map_or(Excluded(all), Included), end),
        Some(SortCondition::GreaterOrEqual(value)) => (from(value)?, end),
        Some(SortCondition::Between(low, high)) => (from(low)?, above(high)?.map_or(end, Excluded)),
        Some(SortCondition::BeginsWith(value)) => {
            let start = stored_in(space, table, &schema.prefix_of_text(equal, value)?);
            let end = after_prefix(&start).map_or(end, Excluded);
            (Included(start), end)
        }
    })
}

/// The encoded sort keys that meet the condition; an unbounded end is the end of the partition key's items.
fn sort_range(schema: &KeySchema, condition: &SortCondition) -> Result<KeyRange, model::Error> {
    use Bound::{Excluded, Included, Unbounded};
    let bytes = |value| schema.sort_suffix(value);
    Ok(match condition {
        SortCondition::Equal(value) => {
            let only = bytes(value)?;
            (Included(only.clone()), Included(only))
        }
        SortCondition::Less(value) => (Unbounded, Excluded(bytes(value)?)),
        SortCondition::LessOrEqual(value) => (Unbounded, Included(bytes(value)?)),
        SortCondition::Greater(value) => (Excluded(bytes(value)?), Unbounded),
        SortCondition::GreaterOrEqual(value) => (Included(bytes(value)?), Unbounded),
        SortCondition::Between(low, high) => (Included(bytes(low)?), Included(bytes(high)?)),
        SortCondition::BeginsWith(value) => {
            let prefix = bytes(value)?;
            if schema.sort.as_ref().is_some_and(|sort| sort.kind == KeyType::N) {
                return Err(model::Error::KeyMismatch);
            }
            let end = after_prefix(&prefix).map_or(Unbounded, Excluded);
            (Included(prefix), end)
        }
    })
}

/// The smallest key above all keys that begin with the prefix; `None` if there is none.
fn after_prefix(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte < 0xFF)?;
    let mut bytes = BytesMut::from(&prefix[..=last]);
    bytes[last] += 1;
    Some(bytes.freeze())
}

/// Why a query cannot start after a key (its `ExclusiveStartKey`). Kind: *invalid*. `Display` is DynamoDB's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartKeyError {
    /// Its sort key does not meet the query's condition.
    #[error("The provided starting key does not match the range key predicate")]
    Sort,
    /// It has another partition key than the query.
    #[error("The provided starting key is outside query boundaries based on provided conditions")]
    Partition,
}

/// Checks that a query may start after a key, given as the map of its key attributes: only if it could read an item
/// there. Errors: the fault of the sort key comes before that of the partition key. The key must be valid: see
/// `KeySchema::key_of_key`.
pub fn check_start(schema: &KeySchema, condition: &KeyCondition, start: &Item) -> Result<(), StartKeyError> {
    if let (Some(sort), Some(attribute)) = (&condition.sort, &schema.sort) {
        let range = sort_range(schema, sort);
        let suffix = start.get(&attribute.name).map(|value| schema.sort_suffix(value));
        if !matches!((range, suffix), (Ok(range), Some(Ok(suffix))) if range.contains(&suffix)) {
            return Err(StartKeyError::Sort);
        }
    }
    if start.get(&schema.partition.name) != Some(&condition.partition) {
        return Err(StartKeyError::Partition);
    }
    Ok(())
}

/// The part of a range that comes after a key, in the direction of reading; the whole range if it begins after the key.
pub fn range_after(range: KeyRange, key: Bytes, reverse: bool) -> KeyRange {
    let (from, to) = range;
    let begin = if reverse { &to } else { &from };
    let is_passed = match begin {
        Bound::Unbounded => true,
        Bound::Included(begin) | Bound::Excluded(begin) if reverse => key <= *begin,
        Bound::Included(begin) | Bound::Excluded(begin) => key >= *begin,
    };
    match reverse {
        _ if !is_passed => (from, to),
        false => (Bound::Excluded(key), to),
        true => (from, Bound::Excluded(key)),
    }
}
