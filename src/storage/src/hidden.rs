//! The key ranges hidden from readers, because an import or a removal is in progress in them. The holes (`holes`) are kept
//! beside them, so that a reader gets both as of one moment.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use bytes::Bytes;
use watertable_core::{model::id::GroupId, partition::Span};

use super::holes::Holes;

/// A range of item keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyRange {
    /// The first key of the range.
    pub from: Bytes,
    /// The first key after the range; absent if it has no end.
    pub to: Option<Bytes>,
}

impl KeyRange {
    /// The ranges of `spans` that are not empty.
    pub(crate) fn all(spans: &[Span]) -> Vec<Self> {
        let ranges = spans.iter().cloned().map(|(from, to)| Self { from, to });
        ranges.filter(|range| !range.is_empty()).collect()
    }

    /// The same keys in as few ranges as possible. The ranges must not overlap.
    pub(crate) fn joined(mut ranges: Vec<Self>) -> Vec<Self> {
        ranges.sort_by(|a, b| a.from.cmp(&b.from));
        ranges.dedup_by(|next, joined| {
            let touches = joined.to.as_ref() == Some(&next.from);
            if touches {
                joined.to = next.to.take();
            }
            touches
        });
        ranges
    }

    /// Whether `key` lies in it.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        *self.from <= *key && self.to.as_ref().is_none_or(|to| *key < **to)
    }

    /// Whether no key can lie in it.
    fn is_empty(&self) -> bool {
        self.to.as_ref().is_some_and(|to| *to <= self.from)
    }
}

/// The hidden ranges, which do not overlap. Mostly there are none, but thousands while a large table is deleted. Cheap to
/// clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Hidden(Arc<Ranges>);

#[derive(Clone, Debug, Default)]
struct Ranges {
    by_group: BTreeMap<GroupId, Vec<KeyRange>>,
    by_start: BTreeMap<Bytes, KeyRange>,
    holes: Holes,
    /// How often the holes have changed.
    holes_version: u64,
}

impl Hidden {
    /// Whether one is a clone of the other, and neither has been changed since.
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(crate) fn holes(&self) -> &Holes {
        &self.0.holes
    }

    pub(crate) fn holes_version(&self) -> u64 {
        self.0.holes_version
    }

    pub(crate) fn set_holes(&mut self, holes: Holes) {
        let ranges = Arc::make_mut(&mut self.0);
        ranges.holes = holes;
        ranges.holes_version += 1;
    }

    /// The groups that hide ranges, with those ranges.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (GroupId, &[KeyRange])> {
        self.0.by_group.iter().map(|(group, ranges)| (*group, ranges.as_slice()))
    }

    /// Whether the item at `key` must not be seen.
    pub(crate) fn hides(&self, key: &[u8]) -> bool {
        let mut begun = self.0.by_start.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        begun.next_back().is_some_and(|(_, range)| range.contains(key))
    }

    /// The hidden ranges of the group.
    pub(crate) fn of(&self, group: GroupId) -> Option<&Vec<KeyRange>> {
        self.0.by_group.get(&group)
    }

    /// The groups that hide a part of these ranges.
    pub(crate) fn overlapping(&self, ranges: &[KeyRange]) -> Vec<GroupId> {
        let overlaps =
            |own: &KeyRange| ranges.iter().any(|it| it.contains(&own.from) || own.contains(&it.from));
        let groups = self.0.by_group.iter().filter(|(_, own)| own.iter().any(overlaps));
        groups.map(|(group, _)| *group).collect()
    }

    /// Hides a group's ranges.
    pub(crate) fn insert(&mut self, group: GroupId, ranges: Vec<KeyRange>) {
        self.remove(group);
        let Ranges { by_group, by_start, .. } = Arc::make_mut(&mut self.0);
        by_start.extend(ranges.iter().map(|range| (range.from.clone(), range.clone())));
        by_group.insert(group, ranges);
    }

    /// Shows a group's ranges again.
    pub(crate) fn remove(&mut self, group: GroupId) {
        let Ranges { by_group, by_start, .. } = Arc::make_mut(&mut self.0);
        for range in by_group.remove(&group).unwrap_or_default() {
            by_start.remove(&range.from);
        }
    }

    /// Shows everything.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}
