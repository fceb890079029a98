//! Identifiers and log positions: small, copyable, ordered. The log uses nothing else of `model`.

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl From<u64> for $name {
            fn from(value: u64) -> Self {
                Self(value)
            }
        }
    };
}

id! {
    /// A node: one process of the cluster. Never reused.
    NodeId
}
id! {
    /// A Raft group: 0 is the catalog, every other one is a partition. Never reused.
    GroupId
}
id! {
    /// A table. A table created again under the same name gets a new id.
    TableId
}
id! {
    /// A span of time for which the archive has every change of a table. Unique among all clusters.
    HistoryId
}

id! {
    /// The history of a table between two recoveries. A later timeline compares as greater.
    Timeline
}

impl Timeline {
    /// The timeline of a table that was never recovered.
    pub const FIRST: Self = Self(0);

    /// Whether it is [`Self::FIRST`].
    pub fn is_first(self) -> bool {
        self == Self::FIRST
    }
}

/// A transaction, or one attempt of it: a random number, or one made from a client's token.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct TransactionId(pub u128);

/// What a restored trigger or consumer shows in order to see the changes that were still due for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DueTicket {
    /// The attempt of the restore that has logged these changes.
    pub attempt: u64,
    /// The reader's number among the restored readers of its table.
    pub slot: u8,
}

/// The transaction that a change belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TransactionInfo {
    /// The transaction.
    pub transaction: TransactionId,
    /// How many changes it has, in all partitions.
    pub changes: u32,
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A trigger: a random number, written as a UUID.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct TriggerId(pub u128);

impl TriggerId {
    /// Makes a version 4 UUID of random bits. Source: RFC 9562, 5.4.
    pub fn random(bits: u128) -> Self {
        let versioned = bits & !(0xF << 76) | (0x4 << 76);
        Self(versioned & !(0x3 << 62) | (0x2 << 62))
    }

    /// Parses a UUID; `None` if the text is not exactly what [`Display`](fmt::Display) writes.
    pub fn parse(text: &str) -> Option<Self> {
        let digits: String = text.chars().filter(|character| *character != '-').collect();
        let id = Self(u128::from_str_radix(&digits, 16).ok()?);
        (id.to_string() == text).then_some(id)
    }
}

impl fmt::Display for TriggerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.0;
        let (time, version, variant) = (id >> 96, id >> 64 & 0xFFFF, id >> 48 & 0xFFFF);
        write!(
            f,
            "{time:08x}-{:04x}-{version:04x}-{variant:04x}-{:012x}",
            id >> 80 & 0xFFFF,
            id & 0xFFFF_FFFF_FFFF
        )
    }
}

/// Identifies one write of a client's call: the same in every attempt of that call, different for every other call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub struct CallId(pub u128);

impl CallId {
    /// The id of a call that the client named. Retries send the same name and the same `request` bytes.
    pub fn of(name: &[u8], request: &[u8]) -> Self {
        let name = xxhash_rust::xxh3::xxh3_64(name);
        Self(xxhash_rust::xxh3::xxh3_128_with_seed(request, name))
    }

    /// The id of the write to one key, in a call that writes several keys.
    pub fn of_key(self, key: &[u8]) -> Self {
        let seed = (self.0 as u64) ^ ((self.0 >> 64) as u64);
        Self(self.0 ^ xxhash_rust::xxh3::xxh3_128_with_seed(key, seed))
    }
}

impl GroupId {
    /// The group that holds the cluster's own state.
    pub const CATALOG: Self = Self(0);
}

/// The position of an entry in a group's log: Raft's log id. Ordered by term, then index; within one log this is the
/// order by index.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct Position {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The index in the log; a group's first entry has index 0.
    pub index: u64,
}

impl Position {
    /// The position of `index` in `term`.
    pub fn new(term: u64, index: u64) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.term, self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trigger_ids_are_uuids() {
        let id = TriggerId::random(u128::MAX);
        assert_eq!(id.to_string(), "ffffffff-ffff-4fff-bfff-ffffffffffff");
        assert_eq!(TriggerId::random(0).to_string(), "00000000-0000-4000-8000-000000000000");
        let id = TriggerId(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);
        assert_eq!(id.to_string(), "00112233-4455-6677-8899-aabbccddeeff");
        assert_eq!(TriggerId::parse("00112233-4455-6677-8899-aabbccddeeff"), Some(id));
        for bad in ["", "00112233445566778899aabbccddeeff", "00112233-4455-6677-8899-AABBCCDDEEFF", "x"] {
            assert_eq!(TriggerId::parse(bad), None, "{bad}");
        }
    }
}
