//! What all engines take: ranges of keys, and atomic batches of writes.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The two ends of a range of stored keys.
pub(super) type Bounds = (Bound<Bytes>, Bound<Bytes>);

/// What one atomic write stores (`None` deletes). Sorted and without duplicates, as the engines prefer.
pub(super) type Writes = BTreeMap<Bytes, Option<Bytes>>;

/// A range, read from its start or from its end.
pub(super) fn directed<I: DoubleEndedIterator>(mut range: I, reverse: bool) -> impl Iterator<Item = I::Item> {
    std::iter::from_fn(move || if reverse { range.next_back() } else { range.next() })
}

/// Tests write less than nodes do, so there everything is smaller.
pub(super) const SCALE: usize = if cfg!(test) { 64 } else { 1 };
