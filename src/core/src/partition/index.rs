//! The indexes of a table, as a partition knows them: what a change does to local ones, and what all of them demand of
//! items.
//!
//! A partition learns of indexes from its own log ([`Control::Indexes`](super::Control::Indexes)), so every replica knows
//! for each change which there were. Entries of local indexes are derived when a change is applied, from its two images:
//! they are never logged, and always agree with the items. Global indexes are tables of their own, to which the leader
//! sends the changes (`feeds`). Both need the old image of each change.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Change, ExpiryBackfill, IndexFeedOrigin, IndexFeedPosition, Units, VectorWork,
    expiry::marker,
    range::{Space, item_key, stored_in, table_and_hash},
    stored::{split, stored},
    write_units,
};
use crate::model::{
    AttributeName, Corrupt, IndexSchema, Item,
    id::{GroupId, HistoryId, TableId},
    index::{IndexEntry, IndexLocation, Indexes, Unfit},
    limits::ITEM_BYTES_MAX,
    lookup,
};

/// How many entries an index has in a partition, and their size in bytes, as DynamoDB counts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexSize {
    /// The number of entries.
    pub items: u64,
    /// Their total size.
    pub bytes: u64,
}

/// An estimate may fall below 0, so sizes are counted modulo 2^64.
impl IndexSize {
    /// The size to show: not below 0.
    pub fn clamped(self) -> Self {
        let clamp = |count: u64| count.cast_signed().max(0).cast_unsigned();
        Self { items: clamp(self.items), bytes: clamp(self.bytes) }
    }

    /// Adds another size.
    pub fn add(&mut self, other: Self) {
        (self.items, self.bytes) =
            (self.items.wrapping_add(other.items), self.bytes.wrapping_add(other.bytes));
    }

    pub(super) fn subtract(&mut self, other: Self) {
        (self.items, self.bytes) =
            (self.items.wrapping_sub(other.items), self.bytes.wrapping_sub(other.bytes));
    }
}

/// What a partition knows of indexes. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexState {
    /// The indexes of its table.
    pub indexes: Indexes,
    /// For each global index, the entry of the log that made it known here: changes after it carry the old image.
    pub since: Arc<BTreeMap<TableId, u64>>,
    /// The sizes of the local indexes and of the vector indexes, by the numbers of their spaces.
    pub sizes: BTreeMap<u8, IndexSize>,
    /// The progress of adding expiry keys for older items.
    #[serde(default, rename = "surveyed")]
    pub expiry_backfill: ExpiryBackfill,
    /// If the partition belongs to a global index: how far it has followed each partition of the table.
    #[serde(rename = "followed")]
    pub feed_positions: Arc<BTreeMap<GroupId, IndexFeedPosition>>,
    /// Where the table's history begins in this log. Since format 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<HistoryStart>,
    /// The spaces of vector indexes that are being cleared or filled, by number. Since format 17.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub vector_work: BTreeMap<u8, VectorWork>,
}

/// Where a history of the archive begins in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryStart {
    /// The history.
    pub id: HistoryId,
    /// It has the changes after this entry.
    pub index: u64,
    /// The stamp of that entry.
    pub now_ms: u64,
    /// Whether it has begun in an ancestor, which has the first base.
    pub is_inherited: bool,
}

impl IndexState {
    /// Whether it is as in a partition that has never heard of an index.
    pub fn is_empty(&self) -> bool {
        static EMPTY: LazyLock<IndexState> = LazyLock::new(IndexState::default);
        *self == *EMPTY
    }

    /// Takes over newer indexes, made known by the entry `at`. `has_no_items`: whether the partition is known to be empty.
    pub(super) fn update(&mut self, indexes: Indexes, at: u64, now_ms: u64, has_no_items: bool) {
        if indexes.revision <= self.indexes.revision {
            return; // from a leader whose catalog was older than its log
        }
        let since = |(table, _)| (table, self.since.get(&table).copied().unwrap_or(at));
        self.since = Arc::new(indexes.global().map(since).collect());
        if indexes.history != self.indexes.history {
            self.history =
                indexes.history.map(|id| HistoryStart { id, index: at, now_ms, is_inherited: false });
        }
        self.plan_vector_work(&indexes, has_no_items);
        self.indexes = indexes;
    }
}

/// Changes of a global index, for one of its partitions. The partition applies them only if it has followed the source
/// exactly up to `after`. So each change is applied once, and in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexFeedBatch {
    /// Where they come from, and how far the partition has followed after them.
    pub origin: IndexFeedOrigin,
    /// How far it has followed before them; absent: it has nothing of the source yet.
    #[serde(rename = "behind")]
    pub after: Option<IndexFeedPosition>,
    /// The stored keys of entries, each with the encoded entry; absent: it is deleted.
    pub entries: Vec<(Bytes, Option<Bytes>)>,
}

impl IndexFeedBatch {
    /// How many changes a task builds or evaluates before it yields to client requests.
    pub const BURST: usize = 8;
}

impl Indexes {
    /// The local indexes, with their numbers.
    pub(super) fn local(&self) -> impl Iterator<Item = (u8, &IndexSchema)> + Clone {
        self.all.values().filter_map(|index| match index.place {
            IndexLocation::Local(number) => Some((number, &index.schema)),
            IndexLocation::Global(_) => None,
        })
    }

    /// The global indexes: the table that holds the entries of each, and its schema.
    pub fn global(&self) -> impl Iterator<Item = (TableId, &IndexSchema)> {
        self.all.values().filter_map(|index| match index.place {
            IndexLocation::Global(table) => Some((table, &index.schema)),
            IndexLocation::Local(_) => None,
        })
    }

    /// Whether changes have to carry the old image.
    pub(crate) fn want_old(&self) -> bool {
        !self.all.is_empty() || self.expiry.is_some() || !self.vectors.is_empty()
    }

    /// Whether an attribute is part of the key of an index.
    pub(super) fn have_key_attribute(&self, name: &AttributeName) -> bool {
        let mut schemas = self.all.values().map(|index| &index.schema);
        schemas.any(|schema| schema.partition.iter().chain(&schema.sort).any(|key| key.name == *name))
    }

    /// Whether an encoded item is too large together with its entries in local indexes.
    pub(super) fn are_too_large(&self, item_key: &[u8], item: &[u8]) -> Result<bool, Corrupt> {
        are_too_large(self.local().map(|(_, schema)| schema), item_key, item)
    }

    /// The cost of a write in each index that it changes, by name. `before`, `after`: the encoded item.
    ///
    /// Source: Amazon DynamoDB Developer Guide, "Write capacity units" of secondary indexes.
    pub(super) fn units(
        &self,
        stored_key: &[u8],
        before: Option<&[u8]>,
        after: Option<&[u8]>,
    ) -> Result<BTreeMap<String, Units>, Corrupt> {
        let mut units = BTreeMap::new();
        for (name, index) in &*self.all {
            let (old, new) = index_entries(&index.schema, stored_key, before, after)?;
            let size = |entry: &Option<IndexEntry>| {
                entry.as_ref().map(|entry| lookup::item_size(&entry.item)).transpose()
            };
            let cost = match (&old, &new) {
                _ if old == new => continue,
                (Some(before), Some(after)) if before.key == after.key => {
                    write_units(size(&old)?.max(size(&new)?).unwrap_or(0))
                }
                _ => [size(&old)?, size(&new)?].into_iter().flatten().map(write_units).sum(),
            };
            units.insert(name.clone(), cost);
        }
        Ok(units)
    }

    /// Adds what a change does to the entries of local indexes to `writes`, and to their `sizes`.
    pub(super) fn update_entries(
        &self,
        change: &Change,
        sizes: &mut BTreeMap<u8, IndexSize>,
        writes: &mut Vec<(Bytes, Option<Bytes>)>,
    ) -> Result<(), Corrupt> {
        let mut local = self.local().peekable();
        if local.peek().is_none() && self.expiry.is_none() {
            return Ok(());
        }
        if change.version_before.is_some() && change.old.is_none() {
            return Err(Corrupt { what: "a change without the old image that its indexes need", offset: 0 });
        }
        let (table, _) = table_and_hash(&change.key).ok_or(Corrupt { what: "a stored key", offset: 0 })?;
        let after = change.stored.as_ref().map(|stored| split(stored)).transpose()?;
        if let Some(expiry) = &self.expiry {
            let key = |item: Option<&[u8]>| item.map_or(Ok(None), |item| expiry.key_of(&change.key, item));
            let (old, new) = (key(change.old.as_deref())?, key(after.map(|(_, item)| item))?);
            if old != new {
                writes.extend(old.map(|key| (key, None)));
                writes.extend(new.map(|key| (key, Some(marker()))));
            }
        }
        for (number, schema) in local {
            let (old, new) =
                index_entries(schema, &change.key, change.old.as_deref(), after.map(|(_, item)| item))?;
            if old == new {
                continue;
            }
            let size = sizes.entry(number).or_default();
            let key = |entry: &IndexEntry| stored_in(Space::Local(number), table, &entry.key);
            if let Some(old) = &old {
                size.subtract(IndexSize { items: 1, bytes: lookup::item_size(&old.item)? as u64 });
                writes.push((key(old), None));
            }
            if let Some((new, (version, _))) = new.as_ref().zip(after) {
                size.add(IndexSize { items: 1, bytes: lookup::item_size(&new.item)? as u64 });
                writes.push((key(new), Some(stored(version, &new.item))));
            }
        }
        Ok(())
    }
}

/// The entries that an index has for an item before and after a change. `before`, `after`: the encoded item.
pub fn index_entries(
    schema: &IndexSchema,
    stored_key: &[u8],
    before: Option<&[u8]>,
    after: Option<&[u8]>,
) -> Result<(Option<IndexEntry>, Option<IndexEntry>), Corrupt> {
    let entry = |item: Option<&[u8]>| item.map_or(Ok(None), |item| schema.entry(item_key(stored_key), item));
    Ok((entry(before)?, entry(after)?))
}

/// Checks that indexes, given by name, can take an item, or the attributes that an update sets. The error is DynamoDB's
/// text.
pub fn check_put<'a>(
    mut indexes: impl Iterator<Item = (&'a String, &'a IndexSchema)>,
    item: &Item,
    updates: bool,
) -> Result<(), String> {
    indexes.try_for_each(|(name, schema)| {
        schema.check(item, |_| true).map_err(|unfit| rejection_message(&unfit, name, updates))
    })
}

/// Whether an encoded item is too large together with its entries in local indexes.
pub fn are_too_large<'a>(
    locals: impl Iterator<Item = &'a IndexSchema> + Clone,
    item_key: &[u8],
    item: &[u8],
) -> Result<bool, Corrupt> {
    let whole = lookup::item_size(item)?;
    if whole * (1 + locals.clone().count()) <= ITEM_BYTES_MAX {
        return Ok(false);
    }
    let mut bytes = whole;
    for schema in locals {
        if let Some(entry) = schema.entry(item_key, item)? {
            bytes += lookup::item_size(&entry.item)?;
        }
    }
    Ok(bytes > ITEM_BYTES_MAX)
}

/// DynamoDB's text for an item that an index cannot take.
pub(super) fn rejection_message(unfit: &Unfit, index: &str, updates: bool) -> String {
    match unfit {
        Unfit::Type(name, expected, actual) => format!(
            "One or more parameter values were invalid: Type mismatch for Index Key {name} Expected: {expected} Actual: \
             {actual} IndexName: {index}"
        ),
        Unfit::TooLong(name, bytes, bytes_max) => format!(
            "One or more parameter values were invalid: Size limit exceeded for Index Key {name} Actual Size: {bytes} bytes \
             Max Size: {bytes_max} bytes IndexName: {index}"
        ),
        Unfit::Empty(_, kind) if updates => format!(
            "One or more parameter values are not valid. The update expression attempted to update a secondary index key to \
             a value that is not supported. The AttributeValue for a key attribute cannot contain an empty {kind} value."
        ),
        Unfit::Empty(name, kind) => format!(
            "One or more parameter values are not valid. A value specified for a secondary index key is not supported. The \
             AttributeValue for a key attribute cannot contain an empty {kind} value. IndexName: {index}, IndexKey: {name}"
        ),
    }
}
