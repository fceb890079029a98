//! Reads the complete copy of a salvage, and the damaged engine only where the copy has holes.
//!
//! A damaged block makes reads fail over all keys that it spans, also over those of partitions that have lost nothing. The copy can
//! serve those partitions. But if some items have no good copy, the copy must not replace the damaged engine: within a hole, only the
//! damaged engine can still read the surviving items by their keys.
//!
//! The copy lies on the same bad disk. If a read meets damage there, the damaged engine takes that read over, and the copy is marked as failed.

use std::{
    ops::{Bound, ControlFlow},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use watertable_core::partition::Visit;

use super::{
    Error,
    batch::Bounds,
    disk::{DiskView, is_empty},
    hidden::KeyRange,
    holes::{Holes, next_key},
};

/// Two engines as of the same moment.
pub(super) struct StitchedView {
    pub copy: Box<dyn DiskView>,
    pub damaged: Box<dyn DiskView>,
    /// The holes of the copy, as ranges of stored keys.
    pub holes: Arc<Holes>,
    pub has_copy_failed: Arc<AtomicBool>,
}

/// Returns the result of a read of the copy. `None`: the copy is damaged, and is now marked as failed.
pub(super) fn unless_damaged<T>(
    read: Result<T, Error>,
    has_copy_failed: &AtomicBool,
) -> Option<Result<T, Error>> {
    let Err(error @ Error::Corrupt { .. }) = &read else { return Some(read) };
    if !has_copy_failed.swap(true, Ordering::AcqRel) {
        tracing::warn!(error = error as &dyn std::error::Error, "the item store's new files are damaged");
    }
    None
}

/// The engine that serves a part of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Copy,
    Damaged,
}

impl StitchedView {
    /// Visits a range that lies outside of the holes.
    fn walk_copy(&self, mut bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        // No stored key is empty.
        let mut last_key = Vec::new();
        let read = self.copy.range(bounds.clone(), reverse, &mut |key, value| {
            key.clone_into(&mut last_key);
            visit(key, value)
        });
        unless_damaged(read, &self.has_copy_failed).unwrap_or_else(|| {
            if !last_key.is_empty() {
                let start = if reverse { &mut bounds.1 } else { &mut bounds.0 };
                *start = Bound::Excluded(last_key.into());
            }
            self.damaged.range(bounds, reverse, visit)
        })
    }
}

impl DiskView for StitchedView {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        if self.holes.contains(key) {
            return self.damaged.get(key);
        }
        unless_damaged(self.copy.get(key), &self.has_copy_failed).unwrap_or_else(|| self.damaged.get(key))
    }

    fn walk(&self, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        let mut parts = split_at_holes(&bounds, self.holes.ranges());
        if reverse {
            parts.reverse();
        }
        for (source, part) in parts {
            let mut flow = ControlFlow::Continue(());
            let mut visit_part = |key: &[u8], value: &[u8]| {
                flow = visit(key, value);
                flow
            };
            match source {
                Source::Copy => self.walk_copy(part, reverse, &mut visit_part)?,
                Source::Damaged => self.damaged.range(part, reverse, &mut visit_part)?,
            }
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Divides a range into its parts within and between sorted holes, in the order of their keys.
fn split_at_holes((from, to): &Bounds, holes: &[KeyRange]) -> Vec<(Source, Bounds)> {
    let first = match from {
        Bound::Included(key) => key.clone(),
        Bound::Excluded(key) => next_key(key),
        Bound::Unbounded => Bytes::new(),
    };
    let end = match to {
        Bound::Included(key) => Some(next_key(key)),
        Bound::Excluded(key) => Some(key.clone()),
        Bound::Unbounded => None,
    };
    let mut parts = Vec::new();
    let mut add_part = |source: Source, part_first: &Bytes, part_end: Option<&Bytes>| {
        let lower = Bound::Included(part_first.max(&first).clone());
        let nearer_end = part_end.into_iter().chain(&end).min();
        let upper = nearer_end.cloned().map_or(Bound::Unbounded, Bound::Excluded);
        let part = (lower, upper);
        if !is_empty(&part) {
            parts.push((source, part));
        }
    };
    let mut after_holes = Some(&first);
    for hole in holes {
        let previous_end = after_holes.expect("only the last hole can be endless");
        add_part(Source::Copy, previous_end, Some(&hole.from));
        add_part(Source::Damaged, &hole.from, hole.to.as_ref());
        after_holes = hole.to.as_ref();
    }
    if let Some(after_holes) = after_holes {
        add_part(Source::Copy, after_holes, None);
    }
    parts
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds;

    use proptest::prelude::*;

    use super::*;

    fn key(number: u8) -> Bytes {
        vec![number].into()
    }

    fn bound() -> impl Strategy<Value = Bound<Bytes>> {
        prop_oneof![
            (0..20_u8).prop_map(|number| Bound::Included(key(number))),
            (0..20_u8).prop_map(|number| Bound::Excluded(key(number))),
            Just(Bound::Unbounded),
        ]
    }

    fn hole() -> impl Strategy<Value = KeyRange> {
        (0..16_u8, 1..6_u8).prop_map(|(from, length)| KeyRange {
            from: key(from),
            to: (length < 5).then(|| key(from + length)),
        })
    }

    proptest! {
        #[test]
        fn each_key_of_a_range_is_read_once_in_order_and_from_the_right_engine(
            bounds in (bound(), bound()),
            holes in proptest::collection::vec(hole(), 0..4),
        ) {
            let holes = Holes::default().with(&holes);
            let keys_within = |bounds: Bounds| (0..22).map(key).filter(move |key| bounds.contains(key));
            let source_of = |key: &Bytes| if holes.contains(key) { Source::Damaged } else { Source::Copy };
            let expected: Vec<_> = keys_within(bounds.clone()).map(|key| (source_of(&key), key)).collect();

            let parts = split_at_holes(&bounds, holes.ranges()).into_iter();
            let read = parts.flat_map(|(source, part)| keys_within(part).map(move |key| (source, key)));
            prop_assert_eq!(read.collect::<Vec<_>>(), expected);
        }
    }
}
