//! The content of chunks and pages.

use std::ops::RangeInclusive;

use bytes::{Buf, BufMut, Bytes};

use crate::{
    model::Corrupt,
    partition::{Entry, entry::Body, item_key},
};

const TRUNCATED: Corrupt = Corrupt { what: "an object that ends too early", offset: 0 };

/// A change, with the time at which it counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedChange {
    /// The index of its entry.
    pub index: u64,
    /// See [`SideEffects::time_of_change`](crate::partition::SideEffects::time_of_change).
    pub time_ms: u64,
    /// The item key.
    pub key: Bytes,
    /// The item before: `Some(None)` if there was none, `None` if it is not logged.
    pub old: Option<Option<Bytes>>,
    /// The item after.
    pub new: Option<Bytes>,
}

fn push(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("entries and items are limited by model::limits"));
    out.put_slice(bytes);
}

fn take(rest: &mut Bytes) -> Result<Bytes, Corrupt> {
    let len = rest.try_get_u32_le().map_err(|_| TRUNCATED)? as usize;
    (rest.len() >= len).then(|| rest.split_to(len)).ok_or(TRUNCATED)
}

/// Adds an entry to a chunk.
pub fn push_entry(chunk: &mut Vec<u8>, index: u64, entry: &[u8]) {
    chunk.put_u64_le(index);
    push(chunk, entry);
}

/// Adds an item to a page.
pub fn push_item(page: &mut Vec<u8>, key: &[u8], item: &[u8]) {
    push(page, key);
    push(page, item);
}

/// The entries of a chunk, with their indexes.
pub fn entries_of(mut chunk: Bytes) -> Result<Vec<(u64, Bytes)>, Corrupt> {
    let mut entries = Vec::new();
    while !chunk.is_empty() {
        entries.push((chunk.try_get_u64_le().map_err(|_| TRUNCATED)?, take(&mut chunk)?));
    }
    Ok(entries)
}

/// The keys and items of a page.
pub fn items_of(mut page: Bytes) -> Result<Vec<(Bytes, Bytes)>, Corrupt> {
    let mut items = Vec::new();
    while !page.is_empty() {
        items.push((take(&mut page)?, take(&mut page)?));
    }
    Ok(items)
}

/// The changes of a chunk at some indexes, in order.
pub fn changes_of(chunk: Bytes, indexes: RangeInclusive<u64>) -> Result<Vec<TimedChange>, Corrupt> {
    let mut timed = Vec::new();
    for (index, entry) in entries_of(chunk)?.into_iter().filter(|(index, _)| indexes.contains(index)) {
        let Entry { now_ms, body: Body::Changes(changes), side_effects, .. } = Entry::decode(entry)? else {
            continue;
        };
        for (ordinal, change) in (0..).zip(changes) {
            let change = change?;
            timed.push(TimedChange {
                index,
                time_ms: side_effects.time_of_change(ordinal, now_ms),
                key: change.key.slice_ref(item_key(&change.key)),
                new: change.new_image(),
                old: if change.version_before.is_some() { change.old.map(Some) } else { Some(None) },
            });
        }
    }
    Ok(timed)
}
