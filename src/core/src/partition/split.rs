//! A split, as the partition's state machine sees it: the parent's seal, and the state that each child starts from.
//!
//! No item is copied. All partitions of a node share one store, so a child only takes over a range of its keys. A child's
//! log continues the indexes of its parent's, so sequence numbers, cursors and the positions of index feeds keep rising.
//!
//! | What the parent has | What the children get |
//! |---|---|
//! | items, entries of local and vector indexes, decisions | those in their ranges |
//! | an open shard | an open shard each |
//! | checkpoints | the first child gets all: transactions that acknowledge the parent's records go to its first hash |
//! | keys in the expiry space | the first child keeps all, and drops foreign ones when they are due; the others add their own |
//! | sizes | a share by the width of their ranges, corrected by a [`Recount`] |
//! | positions of index feeds, and of the backfills of vector indexes | all |
//! | eras | the newest one, until their first leaders begin their own |
//! | a history in the archive | the same one, from their birth on |

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{
    Checkpoints, Error, ExpiryBackfill, HistoryStart, IndexSize, Offset, ShardState, Space, State, View,
    range_of, stored::split,
};
use crate::model::era::Eras;
use crate::model::{
    HashRange,
    id::{Position, TableId},
    lookup, vector,
};

/// What a partition was like at its last change. Later entries do not touch this, so children are the same on every node,
/// whenever they are born there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// The index of the entry that sealed it.
    pub index: u64,
    /// The time of that entry, ms since 1970.
    pub now_ms: u64,
    /// The first hash of each child but the first.
    pub cuts: Vec<u64>,
    /// The shard that each child begins with, if one was open.
    pub shard: Option<ShardState>,
    /// The checkpoints of its readers.
    pub readers: Checkpoints,
}

impl Seal {
    /// Where the logs of the children begin, as if they had imported a snapshot there. Term 0 needs no vote.
    pub fn birth(&self) -> Position {
        Position::new(0, self.index + 1)
    }
}

/// Where a partition has come from a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Birth {
    /// The floor of its log then.
    pub index: u64,
    /// The newest stream that had a shard in an ancestor; 0: none.
    pub stream_ms: u64,
}

/// What to add to a partition's sizes, modulo 2^64. It holds whatever was written since it was measured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recount {
    items: IndexSize,
    /// Also has the vector indexes.
    local_indexes: BTreeMap<u8, IndexSize>,
}

impl Recount {
    /// What it adds to the number of keys in a space, modulo 2^64.
    pub fn added_keys(&self, space: Space) -> u64 {
        match space {
            Space::Items => self.items.items,
            Space::Local(number) | Space::Vectors(number) => {
                self.local_indexes.get(&number).map_or(0, |size| size.items)
            }
            Space::Locks | Space::Expiry | Space::Decisions | Space::Collections => 0,
        }
    }
}

/// Says that a child's estimated sizes were a share of exact sizes. The errors of all descendants' estimates then add up to zero.
/// A repair uses that to prove that a child is complete, although the child could not count its items.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// The hashes of the nearest ancestor that had exact sizes. That is the parent, unless it was split before it had counted.
    pub ancestor: HashRange,
    /// The error of the child's estimate, once the child has counted.
    pub correction: Option<Recount>,
}

impl State {
    /// Applies [`Control::Split`](super::Control::Split).
    pub(super) fn seal(&mut self, index: u64, now_ms: u64, cuts: Vec<u64>, readers: &Checkpoints) {
        let shard = self.shards.last_mut().filter(|shard| shard.closed.is_none()).map(|open| {
            let first = open.next_rollover(index + 1, now_ms, self.eras.current());
            let inherited = ShardState {
                opened: index + 1,
                rollovers: vec![first],
                since_ms: Some(now_ms + 1),
                ..open.clone()
            };
            (open.closed, open.closed_ms) = (Some(index), Some(now_ms));
            inherited
        });
        self.sealed = Some(Arc::new(Seal { index, now_ms, cuts, shard, readers: readers.clone() }));
    }

    /// The state and the checkpoints of a child of this sealed partition. `locks`: how many of the child's items are locked.
    pub fn child(&self, seal: &Seal, parent: HashRange, range: HashRange, locks: u64) -> (Self, Checkpoints) {
        let share = |size: IndexSize| {
            let up_to = |total: u64, hashes: u128| (u128::from(total) * hashes / parent.width()) as u64;
            let before = u128::from(range.first - parent.first);
            let of = |total| up_to(total, before + range.width()) - up_to(total, before);
            IndexSize { items: of(size.items), bytes: of(size.bytes) }
        };
        let (at, is_first, size) = (seal.birth(), range.first == parent.first, share(self.size()));
        let mut indexing = self.indexing.clone();
        indexing.sizes.values_mut().for_each(|size| *size = share(size.clamped()));
        indexing.since = Arc::new(indexing.since.keys().map(|index| (*index, at.index)).collect());
        indexing.history = indexing.history.map(|it| HistoryStart {
            index: at.index,
            now_ms: seal.now_ms,
            is_inherited: true,
            ..it
        });
        if !is_first {
            indexing.expiry_backfill = ExpiryBackfill::default();
            indexing.indexes.expiry.iter_mut().for_each(|expiry| expiry.first_hash = range.first);
        }
        let state = Self {
            applied: Some(at),
            items_at: Some(at),
            shards: seal.shard.iter().cloned().collect(),
            newest_stream_ms: self.newest_stream_ms,
            trimmed: Some(at.index),
            trimmed_end: Some(Offset::default()),
            now_ms: seal.now_ms,
            misdated: self.misdated.clone(),
            eras: Eras::inherited(self.eras.current(), at.index),
            items: size.items,
            bytes: size.bytes,
            locks,
            indexing,
            birth: Some(Birth { index: at.index, stream_ms: self.newest_stream_ms }),
            is_estimated: true,
            share: self.share_of_children(parent),
            deleted_in: self.deleted_in.clone(),
            ..Self::default()
        };
        (state, if is_first { seal.readers.clone() } else { Checkpoints::default() })
    }

    /// `range`: the hashes of this partition.
    fn share_of_children(&self, range: HashRange) -> Option<Arc<Share>> {
        if !self.is_estimated {
            return Some(Arc::new(Share { ancestor: range, correction: None }));
        }
        // The children of an estimate below 0 get 0, so their sizes no longer add up.
        let mut counts = self.indexing.sizes.values().map(|size| size.items).chain([self.items]);
        let adds_up = counts.all(|count| count.cast_signed() >= 0);
        self.share.clone().filter(|_| adds_up)
    }

    /// Applies [`Control::Recount`](super::Control::Recount). Two leaders may have counted: only the first one counts.
    pub(super) fn correct_sizes(&mut self, recount: Recount) {
        if std::mem::take(&mut self.is_estimated) {
            if let Some(share) = &mut self.share {
                Arc::make_mut(share).correction = Some(recount.clone());
            }
            self.items = self.items.wrapping_add(recount.items.items);
            self.bytes = self.bytes.wrapping_add(recount.items.bytes);
            for (number, more) in recount.local_indexes {
                self.indexing.sizes.entry(number).or_default().add(more);
            }
        }
    }
}

/// Counts a partition's items and the entries of its local and vector indexes. `state` must be the one stored in `view`.
pub fn recount<V: View + ?Sized>(
    view: &V,
    state: &State,
    table: TableId,
    range: HashRange,
) -> Result<Recount, Error<V::Error>> {
    let difference = |space, estimate: IndexSize| {
        let mut size = measure(view, space, table, range)?;
        size.subtract(estimate);
        Ok::<_, Error<V::Error>>(size)
    };
    let local = state.indexing.indexes.local().map(|(number, _)| (number, Space::Local(number)));
    let vectors = vector::SPACES.filter(|number| state.indexing.sizes.contains_key(number));
    let local = local.chain(vectors.map(|number| (number, Space::Vectors(number)))).map(|(number, space)| {
        let estimate = state.indexing.sizes.get(&number).copied().unwrap_or_default();
        Ok((number, difference(space, estimate)?))
    });
    Ok(Recount {
        items: difference(Space::Items, IndexSize { items: state.items, bytes: state.bytes })?,
        local_indexes: local.collect::<Result<_, Error<V::Error>>>()?,
    })
}

fn measure<V: View + ?Sized>(
    view: &V,
    space: Space,
    table: TableId,
    range: HashRange,
) -> Result<IndexSize, Error<V::Error>> {
    let ((from, to), mut size) = (range_of(space, table, range), Ok(IndexSize::default()));
    let to = to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let is_packed = matches!(space, Space::Vectors(_));
    let bytes_of = |value: &[u8]| if is_packed { Ok(value.len()) } else { lookup::item_size(value) };
    let read = view.range(Bound::Included(&from), to, false, &mut |_, stored| {
        match (split(stored).and_then(|(_, value)| bytes_of(value)), &mut size) {
            (Ok(bytes), Ok(size)) => size.add(IndexSize { items: 1, bytes: bytes as u64 }),
            (Err(corrupt), _) => size = Err(corrupt),
            (Ok(_), Err(_)) => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    });
    read.map_err(Error::View)?;
    Ok(size?)
}
