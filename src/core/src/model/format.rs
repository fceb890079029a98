//! The extensible encoding of values that are stored or sent between nodes.
//!
//! | bytes | field | |
//! |---|---|---|
//! | 1 | format | the [`NEWEST`] of the version that wrote the value; never 0 or 1 |
//! | rest | value | MessagePack: structs as maps keyed by field name, enums by variant name |
//!
//! - *A new field* has `#[serde(default)]`, because older values lack it. Older versions skip it.
//! - *A new variant* needs a new format: [`NEWEST`] rises by one, and the variant is written only once the cluster uses
//!   that format (`Catalog::format`). A version that does not know the variant rejects it by name. So a change that
//!   must not be skipped is made as a new variant.
//! - *A field or variant that was ever stored* keeps its name and meaning.
//!
//! Format 1, of version 0.1, was plain postcard; `format1` converts it. Some data has its own layout and
//! does not use this module: items (`codec`), changes in the log, the log's files, votes.

use serde::{Deserialize, Serialize};

use super::unpack::Decoder;

/// The newest format that this version knows. It writes all values in this format.
pub const NEWEST: u8 = 18;
/// The first format in which triggers and consumers hold their unread records, and their losses stay until they are dismissed.
pub const BACKLOGS: u8 = 18;
/// The first format in which a trigger can stand for a pipe, or share its function's limit of calls.
pub const FUNCTIONS: u8 = 18;
/// The first format in which a default read sees every acknowledged write, and a table can opt into local reads.
pub const FRESH_READS: u8 = 18;
/// The first format in which a saved position names the history of its log.
pub const HISTORIES: u8 = 18;
/// The first format in which the log marks the writes of an undo, also in a table that records no writers.
pub const UNDO_MARKS: u8 = 18;
/// The first format in which a node proves that it knows the cluster's secret before it is sent that.
pub const PEER_PROOFS: u8 = 18;
/// The first format in which a cluster of two nodes keeps two replicas.
pub const PAIRS: u8 = 18;
/// The first format in which the catalog knows which recovery windows the stored manifest has.
pub const STORED_WINDOWS: u8 = 18;
/// The first format in which the deletion of any table waits for the transactions that it has committed.
pub const SETTLED_DELETIONS: u8 = 18;
/// The first format in which the archive has triggers, consumers and access keys, and a restore can bring them back.
pub const SERVICE: u8 = 17;
/// The first format in which event ids are salted, and the catalog knows where recoveries have forked the logs.
pub const TIMELINES: u8 = 17;
/// The first format in which the catalog learns where each stream's records ended in a partition that was split.
pub const SHARD_ENDS: u8 = 17;
/// The first format in which the archive keeps bases less than a day apart, if its period is short.
pub const BASE_SPACING: u8 = 16;
/// The first format in which a recovered catalog takes terms and the ends of streams from the partitions.
pub const RECOVERED_REPORTS: u8 = 16;
/// The first format in which the recovery of one partition repeats its split.
pub const RECOVERED_SPLITS: u8 = 16;
/// The first format with searches of streams, and conditions on whole items.
pub const UNDO: u8 = 15;
/// The first format with resolved times, exclusive members of consumers, and triggers' headers and plain records.
pub const RESOLVED: u8 = 14;
/// The first format in which the archive is audited and heals, keeps tables' former settings, merges chunks, and carries streams
/// into a new folder.
pub const AUDITS: u8 = 13;
/// The first format in which a table's retention changes, and the catalog knows what readers have lost and where the changes
/// of retired partitions ended.
pub const GAPS: u8 = 12;
/// The first format in which partitions split, shards roll over, and decisions are stored by their home item.
pub const SPLITS: u8 = 10;
/// The first format in which the planner moves replicas, and nodes delete those that have moved.
pub const MOVES: u8 = 9;
/// The first format in which the catalog knows which streams keep the sequence numbers of version 0.1.
pub const NUMBERING: u8 = 8;
/// The first format in which a trigger has a limit of calls at once, keeps all parameters of Lambda's API, and claims a
/// shard only once.
pub const TURNS: u8 = 8;
/// The first format with policies, audit events and the rotation of secrets.
pub const ACCESS: u8 = 7;
/// The first format in which transactions may acknowledge records.
pub const ACKNOWLEDGEMENTS: u8 = 6;
/// The first format with transactions.
pub const TRANSACTIONS: u8 = 5;
/// The first format with secondary indexes.
pub const INDEXES: u8 = 4;
/// The first format in which the partitions' logs store the progress of readers. Before, only the catalog stored it.
pub const PROGRESS: u8 = 3;
/// The format of version 0.5. A node talks to no other that knows less, and serves only once its cluster has it. The older formats
/// above are named only where stored commands and entries are applied by the rules of their time.
pub const SERVED_MIN: u8 = 17;
/// The oldest format with this encoding.
pub const OLDEST: u8 = 2;
/// How deep MessagePack values may nest. A condition may have hundreds of operators, each inside the next.
const DEPTH_MAX: usize = 8192;

/// Why bytes do not decode.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// A newer version wrote them.
    #[error(
        "it is in format {0}, and this version of Watertable knows formats up to {NEWEST}: start a newer one"
    )]
    Newer(u8),
    /// They are not in any format that this version knows.
    #[error("it does not decode: {0}")]
    Unknown(String),
}

/// Encodes a value in the format [`NEWEST`].
pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(512); // enough for what is encoded with every write
    bytes.push(NEWEST);
    rmp_serde::encode::write_named(&mut bytes, value).expect("what is stored serializes");
    bytes
}

/// Encodes a storage key. It has no format byte, so that every version computes the same key.
pub fn encode_key(key: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    rmp_serde::encode::write_named(&mut bytes, key).expect("what is stored serializes");
    bytes
}

/// Decodes a storage key.
pub fn decode_key<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Unreadable> {
    T::deserialize(&mut Decoder::new(bytes, DEPTH_MAX))
        .map_err(|error| Unreadable::Unknown(error.to_string()))
}

/// Decodes a value. Errors: `Newer` if it does not decode and its format is above [`NEWEST`], else `Unknown`.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Unreadable> {
    let unknown = |why: &dyn std::fmt::Display| Unreadable::Unknown(why.to_string());
    let (format, rest) = bytes.split_first().ok_or_else(|| unknown(&"there is nothing"))?;
    match (*format, T::deserialize(&mut Decoder::new(rest, DEPTH_MAX))) {
        (OLDEST.., Ok(value)) => Ok(value),
        (format, Err(_)) if format > NEWEST => Err(Unreadable::Newer(format)),
        (OLDEST.., Err(error)) => Err(unknown(&error)),
        (format, _) => Err(unknown(&format!("there is no format {format}"))),
    }
}

impl From<Unreadable> for std::io::Error {
    fn from(error: Unreadable) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Old {
        Named { size: u64 },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum New {
        Named {
            size: u64,
            #[serde(default)]
            more: Option<String>,
        },
        Split,
    }

    #[test]
    fn members_and_variants_can_be_added() {
        let old = encode(&Old::Named { size: 7 });
        assert_eq!(decode(&old), Ok(New::Named { size: 7, more: None }));
        let new = encode(&New::Named { size: 7, more: Some("x".to_owned()) });
        assert_eq!(decode(&new), Ok(Old::Named { size: 7 }), "what is not known is passed over");
        let Err(Unreadable::Unknown(why)) = decode::<Old>(&encode(&New::Split)) else {
            panic!("it was read")
        };
        assert!(why.contains("Split"), "{why}");
    }

    #[test]
    fn what_is_newer_is_refused_by_its_format() {
        let mut bytes = encode(&New::Split);
        bytes[0] = NEWEST + 1;
        assert_eq!(decode::<Old>(&bytes), Err(Unreadable::Newer(NEWEST + 1)));
        assert!(matches!(decode::<Old>(&[]), Err(Unreadable::Unknown(_))));
        assert!(matches!(decode::<Old>(&[0, 0]), Err(Unreadable::Unknown(_))));
    }

    #[test]
    fn large_numbers_and_deep_values_come_back() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Deep(u128, Option<Box<Deep>>);
        let deep = (0..100).fold(None, |inner, _| Some(Box::new(Deep(u128::MAX, inner))));
        assert_eq!(decode(&encode(&deep)), Ok(deep));
    }
}
