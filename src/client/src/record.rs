//! Records of a stream.

use std::cmp::Ordering;
use std::fmt;

use watertable_core::model::Item;
use watertable_wire::rpc::wire::v1;

use super::{EventName, error::Error, items::decode};

/// One change of one item.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// Unique, and the same whenever the record is read.
    pub event_id: String,
    /// Whether the item was inserted, modified or removed.
    pub event_name: EventName,
    /// Position of the record. Increases with every change of a partition, and so with every change of an item.
    pub sequence_number: SequenceNumber,
    /// When the change was made, milliseconds since 1970.
    pub created_ms: u64,
    /// When the change counts, likewise: the same for all changes of a transaction. Resolved times refer to this.
    pub committed_ms: u64,
    /// The key of the item.
    pub keys: Item,
    /// The item after the change, if it exists and the stream's view type includes it.
    pub new_image: Option<Item>,
    /// The item before the change, if it existed and the stream's view type includes it.
    pub old_image: Option<Item>,
    /// Size of the keys and images by DynamoDB's rules, in bytes.
    pub size_bytes: u64,
    /// Whether the item was deleted because it had expired.
    pub is_expiry: bool,
    /// The transaction that the change belongs to: its id, and the number of its changes in all tables.
    pub transaction: Option<(String, u32)>,
    /// Who made the change, if the table [records writers](crate::Client::record_writers).
    pub writer: Option<v1::Writer>,
}

impl Record {
    pub(super) fn from_wire(record: v1::Record) -> Result<Self, Error> {
        Ok(Self {
            event_name: record.event_name(),
            event_id: record.event_id,
            sequence_number: SequenceNumber(record.sequence_number),
            created_ms: record.created_ms,
            committed_ms: if record.committed_ms == 0 { record.created_ms } else { record.committed_ms },
            keys: decode(record.keys.as_ref().ok_or_else(|| Error::malformed("a record without keys"))?)?,
            new_image: record.new_image.as_ref().map(decode).transpose()?,
            old_image: record.old_image.as_ref().map(decode).transpose()?,
            size_bytes: record.size_bytes,
            is_expiry: record.is_expiry,
            writer: record.writer,
            transaction: record.transaction.map(|transaction| (transaction.id, transaction.changes)),
        })
    }
}

/// A sequence number: decimal digits, ordered as numbers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SequenceNumber(String);

impl SequenceNumber {
    /// Takes decimal digits; does not check them.
    pub fn new(digits: impl Into<String>) -> Self {
        Self(digits.into())
    }

    /// The digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn significant(&self) -> &str {
        self.0.trim_start_matches('0')
    }
}

impl Ord for SequenceNumber {
    fn cmp(&self, other: &Self) -> Ordering {
        let (mine, others) = (self.significant(), other.significant());
        // Compare the text last, as `Eq` does: equal numbers with different leading zeros are not equal.
        mine.len().cmp(&others.len()).then_with(|| mine.cmp(others)).then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for SequenceNumber {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for SequenceNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_are_ordered_as_numbers() {
        let ordered = ["0", "9", "10", "099", "100", "400000000024465870661", "1400000000024465870661"];
        for pair in ordered.windows(2) {
            assert!(SequenceNumber::new(pair[0]) < SequenceNumber::new(pair[1]), "{pair:?}");
        }
    }
}
