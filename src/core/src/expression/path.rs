//! The order of paths: paths below the same place are adjacent, and list elements are ordered by index.

use std::cmp::Ordering;

use crate::model::AttributeName;

use super::ast::{Path, Step};

/// One level of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key<'a> {
    Index(u32),
    Name(&'a AttributeName),
}

impl Path {
    /// The key at this depth: the attribute's name is at depth 0.
    pub(super) fn key(&self, depth: usize) -> Option<Key<'_>> {
        let Some(depth) = depth.checked_sub(1) else { return Some(Key::Name(&self.name)) };
        self.steps.get(depth).map(|step| match step {
            Step::Member(name) => Key::Name(name),
            Step::Index(index) => Key::Index(*index),
        })
    }

    /// Compares the keys, outermost first.
    pub(super) fn order(&self, other: &Self) -> Ordering {
        let keys = |path| (0..).map_while(move |depth| Path::key(path, depth));
        keys(self).cmp(keys(other))
    }
}
