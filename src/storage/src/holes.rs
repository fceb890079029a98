//! Holes: the ranges of keys whose items this store has lost, or no longer trusts.
//!
//! A read that reaches a hole fails, as it would at a damaged block. Writes go on, also into a hole. A hole ends when it is
//! [refilled](crate::Repair::finish_refill) from another replica, or when its items are replaced or removed.

use std::ops::Bound;

use bytes::Bytes;

use super::hidden::KeyRange;

/// Sorted ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Holes(Vec<KeyRange>);

/// Whether a key lies before the end of a range.
fn is_before(key: &[u8], end: Option<&Bytes>) -> bool {
    end.is_none_or(|end| key < &end[..])
}

impl Holes {
    pub(crate) fn ranges(&self) -> &[KeyRange] {
        &self.0
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.0.iter().any(|hole| hole.contains(key))
    }

    /// These holes, and some more.
    pub(crate) fn with(&self, ranges: &[KeyRange]) -> Self {
        let mut holes = self.clone();
        for range in ranges {
            holes = holes.without(std::slice::from_ref(range));
            holes.0.push(range.clone());
        }
        Self(KeyRange::joined(holes.0))
    }

    /// What is left of these holes outside of some ranges.
    pub(crate) fn without(&self, ranges: &[KeyRange]) -> Self {
        let mut holes = self.0.clone();
        for range in ranges {
            holes = holes.into_iter().flat_map(|hole| outside(hole, range)).collect();
        }
        Self(holes)
    }

    /// The first hole that a read between two bounds would reach.
    pub(crate) fn first_between(
        &self,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
        reverse: bool,
    ) -> Option<&KeyRange> {
        let is_reached = |hole: &&KeyRange| {
            let ends_later = match from {
                Bound::Included(from) => is_before(from, hole.to.as_ref()),
                Bound::Excluded(from) => is_before(&next_key(from), hole.to.as_ref()),
                Bound::Unbounded => true,
            };
            let begins_earlier = match to {
                Bound::Included(to) => &hole.from[..] <= to,
                Bound::Excluded(to) => &hole.from[..] < to,
                Bound::Unbounded => true,
            };
            ends_later && begins_earlier
        };
        let mut reached = self.0.iter().filter(is_reached);
        if reverse { reached.next_back() } else { reached.next() }
    }
}

/// The parts of a hole before and after a range.
fn outside(hole: KeyRange, range: &KeyRange) -> Vec<KeyRange> {
    let overlaps = is_before(&hole.from, range.to.as_ref()) && is_before(&range.from, hole.to.as_ref());
    if !overlaps {
        return vec![hole];
    }
    let mut parts = Vec::new();
    if hole.from < range.from {
        parts.push(KeyRange { from: hole.from, to: Some(range.from.clone()) });
    }
    if let Some(end) = range.to.clone().filter(|end| is_before(end, hole.to.as_ref())) {
        parts.push(KeyRange { from: end, to: hole.to });
    }
    parts
}

/// The least key that is greater than `key`.
pub fn next_key(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range() -> impl Strategy<Value = KeyRange> {
        (0..12_u8, 1..8_u8).prop_map(|(from, length)| KeyRange {
            from: vec![from].into(),
            to: (length < 7).then(|| vec![from + length].into()),
        })
    }

    proptest! {
        #[test]
        fn holes_are_a_set_of_keys(steps in proptest::collection::vec((any::<bool>(), range()), 0..8)) {
            let mut holes = Holes::default();
            let mut model = [false; 20];
            for (is_added, range) in steps {
                for key in (0..20).filter(|key| range.contains(&[*key])) {
                    model[usize::from(key)] = is_added;
                }
                holes = if is_added { holes.with(&[range]) } else { holes.without(&[range]) };
            }
            for key in 0..20_u8 {
                let bound = Bound::Included(&[key][..]);
                prop_assert_eq!(holes.contains(&[key]), model[usize::from(key)]);
                prop_assert_eq!(holes.first_between(bound, bound, false).is_some(), model[usize::from(key)]);
            }
            prop_assert!(holes.ranges().is_sorted_by(|one, next| one.to.as_ref().is_some_and(|to| *to < next.from)));
        }
    }
}
