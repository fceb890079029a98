//! One group in the log: its state as submitted, its tail, and the places of its durable entries.
//!
//! A group has two states. *Submitted* is what callers see; it is here, behind the group's lock. *Durable* is what is
//! on disk: its runs are here too, because readers need them; its hard state belongs to the writer. Submitted is
//! durable plus what waits in the queue. Lock order: group, then queue.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use watertable_core::model::id::{GroupId, Position};

use super::{
    run::{Index, first_index},
    segment::Lane,
    tail::Tail,
};

/// A group's state besides its entries. Every segment's checkpoint has it for all groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Hard {
    pub vote: Option<Bytes>,
    pub floor: Option<Position>,
    pub last: Option<Position>,
    pub lane: Lane,
}

/// The state of a group as submitted, durable or not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupState {
    /// The vote saved last.
    pub vote: Option<Bytes>,
    /// The last position trimmed. Everything up to it is gone.
    pub floor: Option<Position>,
    /// The last position: of the last entry, or the floor if no entry follows it.
    pub last: Option<Position>,
    /// The lane of new entries.
    pub lane: Lane,
    /// Index of the first entry, or of the next one if there is none.
    pub first_index: u64,
}

/// A group, shared by callers, readers and the writer.
#[derive(Debug)]
pub(super) struct Cell {
    pub id: GroupId,
    group: Mutex<Group>,
}

/// The data behind the lock.
#[derive(Debug, Default)]
pub(super) struct Group {
    /// As submitted.
    pub hard: Hard,
    /// The floor on the disk. A full disk can refuse a trim, and the submitted floor then goes back to this one.
    pub durable_floor: Option<Position>,
    /// The group was removed: callers that still hold this cell must look the group up again.
    pub removed: bool,
    /// Counts truncations and resets. An append submitted before one must not mark entries submitted after it as
    /// durable.
    pub generation: u64,
    pub tail: Tail,
    /// The durable entries.
    pub index: Index,
    /// How many entries were appended since the log was opened, and their bytes.
    pub appended_entries: u64,
    pub appended_bytes: u64,
}

impl Cell {
    pub(crate) fn new(id: GroupId, hard: Hard, index: Index) -> Arc<Self> {
        let group = Group { durable_floor: hard.floor, hard, index, ..Group::default() };
        Arc::new(Self { id, group: Mutex::new(group) })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Group> {
        self.group.lock()
    }
}

impl Group {
    pub(crate) fn state(&self) -> GroupState {
        let Hard { vote, floor, last, lane } = self.hard.clone();
        GroupState { vote, floor, last, lane, first_index: first_index(floor) }
    }

    /// The size of its entries, estimated from those appended since the log was opened.
    pub(crate) fn estimated_bytes(&self) -> u64 {
        const USUAL_ENTRY_BYTES: u64 = 1024;
        let mean = (self.appended_bytes + USUAL_ENTRY_BYTES) / (self.appended_entries + 1);
        self.next_index().saturating_sub(first_index(self.hard.floor)) * mean
    }

    /// The index the next entry must have.
    pub(crate) fn next_index(&self) -> u64 {
        self.hard.last.map_or(0, |last| last.index + 1)
    }

    /// The term of the entry at `index`, or of the floor; `None` if there is no such entry.
    pub(crate) fn term_of(&self, index: u64) -> Option<u64> {
        match (self.hard.floor, self.hard.last) {
            (Some(floor), _) if index == floor.index => return Some(floor.term),
            (Some(floor), _) if index < floor.index => return None,
            (_, Some(last)) if index <= last.index => {}
            _ => return None,
        }
        if let Some((position, _)) = self.tail.get(index) {
            return Some(position.term);
        }
        self.index.run_of(index).map(|run| run.term)
    }
}
