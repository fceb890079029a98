//! Merges what is found in the logs of several partitions by time.
//!
//! Stamps never fall along a log or from a parent to its children, and a child has a larger id. So the order by stamp and id
//! keeps the records of each key in theirs.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use serde::{Deserialize, Serialize};

use crate::{model::id::GroupId, stream::Cursor};

/// The direction of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "they are what their names say")]
pub enum Order {
    OldestFirst,
    NewestFirst,
}

/// What is left to search in one partition's log. It is part of a token, so the order of its fields is fixed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stretch {
    /// The partition.
    pub group: GroupId,
    /// The changes that are left.
    pub rest: Range<Cursor>,
    /// The stamp that the search has reached, ms since 1970; `None`: it has read nothing.
    pub reached_ms: Option<u64>,
    /// The logarithm of how much to read at once. It rises while all that is read is used.
    pub scale: u8,
}

impl Stretch {
    /// How many entries of the log are left.
    pub fn entries(&self) -> u64 {
        self.rest.end.index.saturating_sub(self.rest.start.index)
    }
}

/// Something that was found in a log.
pub struct Found<T> {
    /// Where.
    pub cursor: Cursor,
    /// Its stamp, ms since 1970.
    pub stamp_ms: u64,
    /// What.
    pub value: T,
}

/// What a search does next.
pub enum Step<T> {
    /// Returns this.
    Yield(T),
    /// Reads from this stretch, and [adds](Merge::add) it again.
    Read(Stretch),
}

/// A stretch, with what was found in it and not yielded yet.
type Lane<T> = (Stretch, VecDeque<Found<T>>);

/// The stretches of a search.
pub struct Merge<T> {
    order: Order,
    /// The first one is next.
    lanes: BTreeMap<(u64, u64), Lane<T>>,
}

impl<T> Merge<T> {
    /// Begins or continues a search.
    pub fn new(order: Order, stretches: Vec<Stretch>) -> Self {
        let mut merge = Self { order, lanes: BTreeMap::new() };
        stretches.into_iter().for_each(|stretch| merge.add(stretch, VecDeque::new()));
        merge
    }

    /// `found`: what comes before the stretch's rest, in the order of the search.
    pub fn add(&mut self, stretch: Stretch, found: VecDeque<Found<T>>) {
        if found.is_empty() && stretch.rest.is_empty() {
            return;
        }
        let rank = |number: u64| if self.order == Order::OldestFirst { number } else { !number };
        let next_ms = found.front().map(|next| next.stamp_ms).or(stretch.reached_ms);
        self.lanes.insert((next_ms.map_or(0, rank), rank(stretch.group.0)), (stretch, found));
    }

    /// `None`: the search is finished.
    pub fn step(&mut self) -> Option<Step<T>> {
        let (_, (stretch, mut found)) = self.lanes.pop_first()?;
        let Some(next) = found.pop_front() else { return Some(Step::Read(stretch)) };
        self.add(stretch, found);
        Some(Step::Yield(next.value))
    }

    /// What is left, the next stretch first. What was not yielded will be read again.
    pub fn suspend(self) -> Vec<Stretch> {
        let rewind = |(mut stretch, found): Lane<T>| {
            if let Some(next) = found.front() {
                match self.order {
                    Order::OldestFirst => stretch.rest.start = next.cursor,
                    Order::NewestFirst => stretch.rest.end = next.cursor.next(),
                }
                stretch.reached_ms = Some(next.stamp_ms);
                stretch.scale = stretch.scale.saturating_sub(2);
            }
            stretch
        };
        self.lanes.into_values().map(rewind).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// A stamp, a partition, and a place in its log.
    type Change = (u64, u64, u32);

    fn at(ordinal: u32) -> Cursor {
        Cursor { index: 1, ordinal }
    }

    fn read(all: &[Change], stretch: &mut Stretch, order: Order) -> VecDeque<Found<Change>> {
        let left = all.iter().filter(|it| it.1 == stretch.group.0 && stretch.rest.contains(&at(it.2)));
        let page: Vec<Change> = left.copied().take(3).collect();
        let (stamp_ms, _, last) = page[page.len() - 1];
        stretch.reached_ms = Some(stamp_ms);
        match order {
            Order::OldestFirst => stretch.rest.start = at(last + 1),
            Order::NewestFirst => stretch.rest.end = at(last),
        }
        page.into_iter().map(|value| Found { cursor: at(value.2), stamp_ms: value.0, value }).collect()
    }

    proptest! {
        #[test]
        fn pages_of_any_size_yield_everything_once_and_in_order(
            logs in vec(vec(1..9u64, 0..12), 1..5), steps in 2..9usize, is_reverse: bool,
        ) {
            let (mut all, mut stretches) = (Vec::new(), Vec::new());
            for (group, mut stamps) in (0..).zip(logs) {
                stamps.sort_unstable();
                let rest = at(0)..at(stamps.len() as u32);
                stretches.push(Stretch { group: GroupId(group), rest, reached_ms: None, scale: 0 });
                all.extend((0..).zip(stamps).map(|(place, stamp)| (stamp, group, place)));
            }
            all.sort_by(|one, other| if is_reverse { other.cmp(one) } else { one.cmp(other) });
            let order = if is_reverse { Order::NewestFirst } else { Order::OldestFirst };
            let mut yielded = Vec::new();
            for _ in 0..100 {
                let mut merge = Merge::new(order, stretches);
                for _ in 0..steps {
                    match merge.step() {
                        Some(Step::Yield(change)) => yielded.push(change),
                        Some(Step::Read(mut stretch)) => {
                            let found = read(&all, &mut stretch, order);
                            merge.add(stretch, found);
                        }
                        None => {}
                    }
                }
                stretches = merge.suspend();
            }
            prop_assert_eq!((yielded, stretches), (all, Vec::new()));
        }
    }
}
