//! Sequence numbers and shard ids.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Cursor;
use crate::model::{
    era::{EraId, Eras, GENERATION_MIN, Mark, TAGS},
    id::GroupId,
    limits::{ENTRY_CHANGES_MAX, TRANSACTION_ITEMS_MAX},
};

/// Where a change is logged, as stream clients see it: one decimal number of 31 digits or more (AWS: 21 to 40 digits,
/// compared as big integers). From the left:
///
/// | digits | hold |
/// |---|---|
/// | 1 or more | generation + 1 |
/// | 20 | log index |
/// | 3 | place in the entry + 1 |
/// | 7 | partition; in an [era](Eras), the era's tag and four digits of the partition |
///
/// So numbers rise within a partition, and no two shards of a stream share one: programs keep the numbers of all shards
/// in one set. Streams that version 0.1 began keep its form, with the place alone in the last ten digits: their readers compare
/// numbers with those that they have saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SequenceNumber {
    /// It rises with each era, and where a recovery has forked the partition's log or has replaced the partition.
    pub generation: u32,
    /// Index of the entry.
    pub index: u64,
    /// Place of the change within the entry.
    pub ordinal: u32,
    /// The last seven digits, which tell partitions apart; absent in the form of version 0.1.
    pub partition: Option<u32>,
}

/// How the records of one shard are numbered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Numbering {
    generation: u32,
    /// The generation rises after each of these indexes.
    forks: Vec<u64>,
    eras: Eras,
    partition: Option<u32>,
}

const PER_ORDINAL: u128 = 10_000_000;
const PER_INDEX: u128 = 1000 * PER_ORDINAL;
pub(crate) const ORDINAL_MAX: u32 = 998;
const _: () = assert!(
    ENTRY_CHANGES_MAX + TRANSACTION_ITEMS_MAX <= ORDINAL_MAX as usize,
    "three digits hold any place in an entry"
);
const PER_GENERATION: u128 = PER_INDEX * 100_000_000_000_000_000_000;
/// What a recovery adds to the generation of an era. The lost replicas may have begun eras faster than the clock counts them.
const PER_RECOVERY: u32 = 1000;
const PER_TAG: u32 = PER_ORDINAL as u32 / TAGS;

impl Numbering {
    /// The numbering of a partition's shards.
    pub fn new(group: GroupId, generation: u32) -> Self {
        let partition = u32::try_from(u128::from(group.0) % PER_ORDINAL).expect("seven digits fit");
        Self { generation, forks: Vec::new(), eras: Eras::default(), partition: Some(partition) }
    }

    /// The numbering of version 0.1, in which shards may share numbers.
    pub fn of_version_0_1(generation: u32) -> Self {
        Self { generation, forks: Vec::new(), eras: Eras::default(), partition: None }
    }

    /// The same numbering in a log that recoveries have forked after these indexes.
    pub fn with_forks(self, forks: Vec<u64>) -> Self {
        Self { forks, ..self }
    }

    /// The same numbering in a log that has these eras.
    pub fn with_eras(self, eras: Eras) -> Self {
        Self { eras, ..self }
    }

    /// How many recoveries came before the entry at `index`.
    fn recoveries_before(&self, index: u64) -> u32 {
        let passed = self.forks.iter().filter(|last_index| **last_index < index).count();
        self.generation + u32::try_from(passed).expect("recoveries are rare")
    }

    /// The number of the change at place `ordinal` in the entry at `index`. The entry's era must be known: the catalog knows those
    /// of a shard's bounds, but may lack the newest.
    pub fn number(&self, index: u64, ordinal: u32) -> SequenceNumber {
        self.number_at(Mark { index, era: self.eras.at(index) }, ordinal)
    }

    /// The number that shows where a reader is: all records before it are passed. It has the era of the last entry that the reader
    /// has seen, because the next one may not be logged yet. So a new leader does not change it.
    pub fn of_cursor(&self, cursor: Cursor) -> SequenceNumber {
        self.number_at(Mark { index: cursor.index, era: self.eras.at(cursor.last_index()) }, cursor.ordinal)
    }

    /// The number of the change at place `ordinal` in a marked entry.
    pub fn number_at(&self, Mark { index, era }: Mark, ordinal: u32) -> SequenceNumber {
        let recoveries = self.recoveries_before(index);
        if era.is_first() {
            return SequenceNumber { generation: recoveries, index, ordinal, partition: self.partition };
        }
        let generation = era.generation + recoveries * PER_RECOVERY;
        let partition = self.partition.map(|partition| era.tag.unwrap_or(0) * PER_TAG + partition % PER_TAG);
        SequenceNumber { generation, index, ordinal, partition }
    }

    /// The entry that a number names; `None` if the number is of another partition, or is from before eras and has the wrong
    /// generation. A number that a recovery has lost gives a mark that no log has.
    pub fn mark_of(&self, number: SequenceNumber) -> Option<Mark> {
        let recoveries = self.recoveries_before(number.index);
        if !number.has_era() {
            let mark = Mark { index: number.index, era: EraId::default() };
            return (number.generation == recoveries).then_some(mark);
        }
        let generation = number.generation.checked_sub(recoveries * PER_RECOVERY)?;
        let era = EraId { generation, tag: number.partition.map(|digits| digits / PER_TAG) };
        let is_own = number.partition.map(|it| it % PER_TAG) == self.partition.map(|it| it % PER_TAG);
        is_own.then_some(Mark { index: number.index, era })
    }

    /// The largest number before a cursor. No record need have it: it names a place to [resume](Cursor::after) at. `mark`: that of
    /// the cursor; without one, see [`Self::number`].
    pub fn before(&self, cursor: Cursor, mark: Option<Mark>) -> SequenceNumber {
        let index = cursor.last_index();
        // A mark is earlier than the cursor if only Raft's own entries lie between them.
        let mark =
            mark.filter(|mark| mark.index <= index).unwrap_or(Mark { index, era: self.eras.at(index) });
        self.number_at(mark, cursor.ordinal.checked_sub(1).unwrap_or(ORDINAL_MAX))
    }
}

impl Mark {
    /// The mark of a position in a token that has no marks, and so is from before the first era.
    pub fn before_eras(cursor: Cursor) -> Self {
        Self { index: cursor.last_index(), era: EraId::default() }
    }
}

impl SequenceNumber {
    /// Whether it names an era, as all numbers of entries since format 18 do.
    pub fn has_era(self) -> bool {
        self.generation >= GENERATION_MIN
    }

    /// Parses decimal digits; `None` if they are not a sequence number.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() > 40 || !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let number: u128 = text.parse().ok()?;
        let generation = u32::try_from((number / PER_GENERATION).checked_sub(1)?).ok()?;
        let index = u64::try_from(number % PER_GENERATION / PER_INDEX).ok()?;
        let rest = number % PER_INDEX;
        let (ordinal, partition) = match (rest / PER_ORDINAL).checked_sub(1) {
            Some(ordinal) => (ordinal, Some(u32::try_from(rest % PER_ORDINAL).ok()?)),
            None => (rest, None),
        };
        Some(Self { generation, index, ordinal: u32::try_from(ordinal).ok()?, partition })
    }
}

impl fmt::Display for SequenceNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let place = match self.partition {
            Some(partition) => {
                (u128::from(self.ordinal.min(ORDINAL_MAX)) + 1) * PER_ORDINAL + u128::from(partition)
            }
            None => u128::from(self.ordinal),
        };
        let number =
            (u128::from(self.generation) + 1) * PER_GENERATION + u128::from(self.index) * PER_INDEX + place;
        number.fmt(f)
    }
}

/// `shardId-<20 digits: ms since 1970>-<8 hex digits: group>`: ids sort by time of creation, and client libraries
/// read the time out of the middle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ShardId {
    /// When it was created, ms since 1970.
    pub created_ms: u64,
    /// The partition whose log contains the shard.
    pub group: GroupId,
}

/// A point in a partition's log from which clients see its records under a new shard id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollover {
    /// The index of the entry, which has no records.
    pub index: u64,
    /// The time in the new id, ms since 1970.
    pub created_ms: u64,
    /// The era of the entry. Since format 18.
    #[serde(default, skip_serializing_if = "EraId::is_first")]
    pub era: EraId,
}

impl ShardId {
    /// Parses an id; `None` if it does not have the form.
    pub fn parse(text: &str) -> Option<Self> {
        let (time, group) = text.strip_prefix("shardId-")?.split_once('-')?;
        if time.len() != 20 || group.len() != 8 {
            return None;
        }
        let id =
            Self { created_ms: time.parse().ok()?, group: GroupId(u64::from_str_radix(group, 16).ok()?) };
        (id.to_string() == text).then_some(id)
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shardId-{:020}-{:08x}", self.created_ms, self.group.0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    prop_compose! {
        fn number()(generation in 0..1000u32, index: u64, ordinal in 0..=ORDINAL_MAX, group: u64) -> SequenceNumber {
            Numbering::new(GroupId(group), generation).number(index, ordinal)
        }
    }

    proptest! {
        #[test]
        fn text_order_is_log_order(a in number(), b in number()) {
            let (x, y) = (a.to_string(), b.to_string());
            prop_assert_eq!(SequenceNumber::parse(&x), Some(a));
            prop_assert!((21..=40).contains(&x.len()));
            prop_assert_eq!((x.len(), &x).cmp(&(y.len(), &y)), a.cmp(&b));
        }

        #[test]
        fn a_cursor_survives_as_the_number_before_it(index in 1..u64::MAX, ordinal in 0..=ORDINAL_MAX) {
            let cursor = Cursor { index, ordinal };
            for numbering in [Numbering::new(GroupId(3), 0), Numbering::of_version_0_1(0)] {
                let number = SequenceNumber::parse(&numbering.before(cursor, None).to_string());
                prop_assert_eq!(number.map(Cursor::after), Some(cursor));
            }
        }

        #[test]
        fn hostile_text_never_panics(text in ".{0,60}") {
            let _ = SequenceNumber::parse(&text);
            let _ = ShardId::parse(&text);
        }
    }

    #[test]
    fn the_largest_number_has_forty_digits() {
        let number = Numbering::new(GroupId(9_999_999), 100_000_000).number(u64::MAX, ORDINAL_MAX);
        assert_eq!(SequenceNumber::parse(&number.to_string()), Some(number));
        assert_eq!(number.to_string().len(), 39);
        assert_eq!(SequenceNumber::parse("12"), None);
        assert_eq!(SequenceNumber::parse(&"9".repeat(40)), None);
    }

    #[test]
    fn numbers_differ_between_partitions() {
        let number = |group| Numbering::new(GroupId(group), 0).number(7, 2).to_string();
        assert_eq!(number(3), "1000000000000000000070030000003");
        assert_ne!(number(3), number(4));
    }

    #[test]
    fn numbers_of_version_0_1_keep_their_form() {
        let (number, text) = (Numbering::of_version_0_1(0).number(7, 2), "1000000000000000000070000000002");
        assert_eq!(number.to_string(), text);
        assert_eq!(SequenceNumber::parse(text), Some(number));
    }

    #[test]
    fn shard_ids_have_the_form_of_aws() {
        let id = ShardId { created_ms: 1_573_689_847_184, group: GroupId(0x8647_58bb) };
        assert_eq!(id.to_string(), "shardId-00000001573689847184-864758bb");
        assert_eq!(ShardId::parse(&id.to_string()), Some(id));
        assert_eq!(ShardId::parse("shardId-00000001573689847184-864758BB"), None);
        assert_eq!(ShardId::parse("shardId-1573689847184-864758bb"), None);
    }
}
