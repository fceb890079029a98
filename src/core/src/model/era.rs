//! Eras tell the histories of a log apart. Since format 18.
//!
//! A log can go back: by a recovery, or because disks were put back from snapshots. Other changes then get the indexes of the lost
//! ones. No node can tell such a start from an ordinary one. So each new leader begins an *era* before it logs anything else, and
//! the eras are part of the partition's state. This is the leader epoch of Kafka (KIP-101, KIP-320). Raft's terms would not do,
//! because they go back with the disks.
//!
//! A [`Mark`] names an entry by its index and its era. Every position that leaves the cluster has the mark of the last entry that
//! its reader may have seen. A replica serves the position only if its own log has that entry.
//!
//! Invariants:
//! - Only one run of one replica logs changes in an era. So two logs that have the same mark are equal up to it.
//! - An era's id comes from the clock, and not from a count, so a log that has gone back does not repeat it.
//! - Raft's own entries begin a term before the leader can begin its era. They belong to the era that follows, and have no mark
//!   until then.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The generation of an era at the beginning of 2026. Sequence numbers then have 38 digits until 2054, so they fit into a number
/// attribute.
pub(crate) const GENERATION_MIN: u32 = 10_000_000;
/// A wrong clock raises generations no further. That leaves room for more eras within the 128 bits of a sequence number.
const GENERATION_BY_CLOCK_MAX: u64 = 300_000_000;
/// The beginning of 2026, ms since 1970.
pub(crate) const ORIGIN_MS: u64 = 1_767_225_600_000;
/// How long the clock takes to raise the generation by one, ms.
const GENERATION_MS: u64 = 10_000;
/// How many different tags there are.
pub(crate) const TAGS: u32 = 1000;
/// How many eras without records are kept. Elections would otherwise add to the state of an idle partition without end.
pub(crate) const EMPTY_ERAS_MAX: usize = 256;

/// Names an era. The default is the era before format 18.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EraId {
    /// Rises with each era of a log, and with the clock.
    pub(crate) generation: u32,
    /// The hundredth of a second within that step of the clock. It tells apart eras that two histories began at about the same
    /// time. Absent: unknown, because a sequence number in the form of version 0.1 has no room for it.
    pub(crate) tag: Option<u32>,
}

impl EraId {
    /// Whether it is the era before format 18.
    pub fn is_first(&self) -> bool {
        self.generation == 0
    }

    /// The era that follows this one, if it begins now.
    pub fn next(self, now_ms: u64) -> Self {
        let steps = now_ms.saturating_sub(ORIGIN_MS) / GENERATION_MS;
        let by_clock = GENERATION_BY_CLOCK_MAX.min(u64::from(GENERATION_MIN) + steps);
        let by_clock = u32::try_from(by_clock).expect("the maximum fits");
        let tag = now_ms % GENERATION_MS * u64::from(TAGS) / GENERATION_MS;
        Self {
            generation: by_clock.max(self.generation + 1),
            tag: Some(u32::try_from(tag).expect("a tag has three digits")),
        }
    }

    fn matches(self, other: Self) -> bool {
        let tags_differ = self.tag.zip(other.tag).is_some_and(|(own, other)| own != other);
        self.generation == other.generation && !tags_differ
    }
}

/// Names one entry in one history of a log. Tokens contain it, so the order of its fields is fixed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    /// The index of the entry.
    pub index: u64,
    /// The era in which it was logged.
    pub era: EraId,
}

/// What a log says of a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The log has the entry, or has trimmed it so long ago that only the trim horizon matters.
    Kept,
    /// The log has another entry at that index.
    Lost,
    /// The log is not known that far. If the leader says so, the entry is lost.
    Unknown,
}

/// An era and the index of its first entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Era {
    first: u64,
    id: EraId,
}

/// The eras of a log, as far as they are known. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Eras {
    /// Oldest first. The era before format 18 is not listed.
    pub(crate) list: Arc<Vec<Era>>,
    /// Eras before this index may be forgotten.
    known_from: u64,
    /// The last entry whose era is known.
    pub(crate) known_to: u64,
}

impl Eras {
    /// The eras of a log that begins at an index, within an era of its parent.
    pub fn inherited(id: EraId, index: u64) -> Self {
        if id.is_first() {
            return Self::default();
        }
        Self { list: Arc::new(vec![Era { first: index, id }]), known_from: index, known_to: index }
    }

    /// Whether no era has begun since format 18.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// The newest era.
    pub fn current(&self) -> EraId {
        self.list.last().map_or_else(EraId::default, |era| era.id)
    }

    /// The era of an entry. Beyond the known entries it is the newest one.
    pub fn at(&self, index: u64) -> EraId {
        let begun = &self.list[..self.list.partition_point(|era| era.first <= index)];
        begun.last().map_or_else(EraId::default, |era| era.id)
    }

    /// The mark of the last known entry up to an index.
    pub fn mark(&self, index: u64) -> Mark {
        let index = index.min(self.known_to);
        Mark { index, era: self.at(index) }
    }

    /// Whether the log has a marked entry.
    pub fn fate(&self, mark: Mark) -> Fate {
        if mark.index > self.known_to {
            Fate::Unknown
        } else if mark.index < self.known_from || self.at(mark.index).matches(mark.era) {
            Fate::Kept
        } else {
            Fate::Lost
        }
    }

    /// The same eras, given that no other has begun up to an index.
    pub fn known_through(&self, index: u64) -> Self {
        Self { known_to: self.known_to.max(index), ..self.clone() }
    }

    /// The same eras without their progress, so that the value changes only when an era begins or is forgotten.
    pub fn outline(&self) -> Self {
        Self { known_to: self.list.last().map_or(0, |era| era.first), ..self.clone() }
    }

    /// Applies the entry that begins an era.
    ///
    /// # Panics
    /// If its generation does not rise: sequence numbers would fall.
    pub fn begin(&mut self, id: EraId, index: u64) {
        assert!(id.generation > self.current().generation, "the era at {index} is older than the one before");
        // Positions from before format 18 may lie behind Raft's own entries.
        let first = if self.is_empty() { index } else { self.known_to + 1 };
        Arc::make_mut(&mut self.list).push(Era { first, id });
        self.known_to = index;
    }

    /// Applies any other entry that is not one of Raft's own.
    pub fn extend_to(&mut self, index: u64) {
        if !self.is_empty() {
            self.known_to = index;
        }
    }

    /// Adds the era of one entry to a copy that may lack it. Where that era began is not known, so older marks are not judged.
    pub fn learn(&mut self, id: EraId, index: u64) {
        if id > self.current() {
            Arc::make_mut(&mut self.list).push(Era { first: index, id });
            self.known_from = index;
        }
    }

    /// Forgets eras after a trim up to `trimmed`. `records_end`: the entry in which the trimmed records end. A reader before it
    /// is told of the trim, whatever its history. `bounds`: the entries that must keep their sequence numbers.
    pub fn forget(&mut self, trimmed: u64, records_end: u64, bounds: &[u64]) {
        if self.is_empty() {
            return;
        }
        let begun = self.list.partition_point(|era| era.first <= trimmed);
        let oldest_empty = begun.checked_sub(EMPTY_ERAS_MAX).map_or(0, |at| self.list[at].first);
        // The position at the beginning of an entry has the mark of the entry before it.
        self.known_from = self.known_from.max(records_end.saturating_sub(1)).max(oldest_empty);
        let needed: Vec<EraId> = bounds.iter().map(|index| self.at(*index)).collect();
        let oldest_known = self.at(self.known_from);
        Arc::make_mut(&mut self.list).retain(|era| era.id >= oldest_known || needed.contains(&era.id));
    }
}
