//! Entries of a partition's log, as versioned bytes: encoded once by the leader; decoded by apply, recovery and stream.
//!
//! Layout, all numbers little-endian (`raft` uses the values 0x00, 0xfe and 0xff of byte 0 for its own entries):
//!
//! | bytes | field | |
//! |---|---|---|
//! | 1 | kind | 1 changes, 4 control (2 in version 0.1), 6 changes of an index, 8 changes and [`SideEffects`], 10 [compressed](compress) |
//! | 8 | term | the term it was evaluated in |
//! | 8 | now | leader's clock, ms since 1970, never less than in the entry before |
//! | rest | body | changes one after another, or a [`Control`] (`model::format`; in 0.1 postcard) |
//!
//! Before the changes of an index come the length (4 bytes) of their [`IndexFeedOrigin`] and the origin (`model::format`); so does
//! what transactions write besides their changes.
//!
//! A change:
//!
//! | bytes | field | |
//! |---|---|---|
//! | 1 | flags | 1: existed before, 2: old image follows, 4: exists after, 8: the call is known, 16: it expired, 32: the writer is known, 128: salted |
//! | 8 | salt | if flag 128, which only the first change of an entry has: see [`Changes::salt`] |
//! | 2 | key length | |
//! | n | key | the stored key |
//! | 4 | growth | signed: bytes the item is larger than before, as DynamoDB counts them |
//! | 8 | version before | if it existed |
//! | 16 | call | if flag 8: the id of the call that asked for it |
//! | 1 + n | writer | if flag 32: its name |
//! | 1 + n | trace | if flag 32: the [`TraceParent`], or nothing |
//! | 4 + n | old image | if flag 2: encoded item |
//! | 4 + n | stored item | if flag 4: version (8 bytes), then encoded item; put into the item store as it is |

mod compression;

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

pub use self::compression::{compress, decompress, is_compressed, uncompressed_len};
use super::{Checkpoint, DueChanges, Indexes, ReaderId, Recount, VectorStep};
use crate::model::era::EraId;
use crate::model::misdated::MisdatedSpan;
use crate::model::{
    Corrupt, StreamViewType, TraceParent, Writer, format, format1,
    id::{CallId, GroupId, HistoryId, TransactionId, TransactionInfo},
};

const KIND_CHANGES: u8 = 1;
/// Control entries of version 0.1.
const KIND_OLD_CONTROL: u8 = 2;
const KIND_CONTROL: u8 = 4;
const KIND_INDEX_CHANGES: u8 = 6;
const KIND_TRANSACTIONS: u8 = 8;
const KIND_COMPRESSED: u8 = 10;
const HEADER: usize = 17;

const EXISTED: u8 = 1;
const OLD: u8 = 2;
const EXISTS: u8 = 4;
const CALLED: u8 = 8;
const EXPIRED: u8 = 16;
const WRITER: u8 = 32;
const SALTED: u8 = 128;

/// The effect of one write on one item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The stored key.
    pub key: Bytes,
    /// How many bytes larger the item is than before, as DynamoDB counts them. A missing item counts as 0.
    pub growth: i32,
    /// The version of the item before; absent if there was none.
    pub version_before: Option<u64>,
    /// The call that asked for it, to recognize the call when it is repeated.
    pub call: Option<CallId>,
    /// The encoded item before, if the stream or an index wants it or the response shows some of it.
    pub old: Option<Bytes>,
    /// The item after, as stored (version, then encoded item); absent if it is deleted.
    pub stored: Option<Bytes>,
    /// Whether the item was deleted because it had expired.
    pub is_expiry: bool,
    /// Who made it, if the table asks for that. Since format 17.
    pub writer: Option<Arc<Writer>>,
}

impl Change {
    /// The encoded item after the change; absent if it is deleted.
    pub fn new_image(&self) -> Option<Bytes> {
        self.stored.as_ref().map(|stored| stored.slice(8..))
    }

    /// Bytes this change takes in an entry.
    pub fn encoded_len(&self) -> usize {
        let image = |image: &Option<Bytes>| image.as_ref().map_or(0, |bytes| 4 + bytes.len());
        let fixed = 7 + self.version_before.map_or(0, |_| 8) + self.call.map_or(0, |_| 16);
        let writer =
            self.writer.as_deref().map(writer_fields).map_or(0, |[name, trace]| 2 + name.len() + trace.len());
        fixed + writer + self.key.len() + image(&self.old) + image(&self.stored)
    }
}

/// The name and the trace of a writer, as they are stored.
fn writer_fields(writer: &Writer) -> [&[u8]; 2] {
    [writer.name.as_bytes(), writer.traceparent.as_ref().map_or(&[], |trace| &trace.0)]
}

/// A position between the changes in a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Offset {
    /// The index of an entry.
    pub index: u64,
    /// How many of its changes come before.
    pub ordinal: u32,
}

/// An entry that does not change items.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Control {
    /// Opens a shard: every change after this entry is in it.
    OpenShard {
        /// When the stream was requested, ms since 1970. Together with the table, this identifies the stream.
        stream_ms: u64,
        /// What its records show.
        view_type: StreamViewType,
    },
    /// Closes the shard of a stream.
    CloseShard {
        /// Identifies the stream, as in `OpenShard`.
        stream_ms: u64,
    },
    /// The trim horizon moves: records at or below this index are gone.
    Trim {
        /// The last index trimmed.
        index: u64,
        /// No change from here on is at or below that index; absent: unknown.
        #[serde(default)]
        changes_end: Option<Offset>,
        /// All that is trimmed was stamped before this time, ms since 1970; absent: unknown.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        before_ms: Option<u64>,
    },
    /// New checkpoints of readers; a reader without one is forgotten. Since format 3.
    Progress(Vec<(ReaderId, Option<Checkpoint>)>),
    /// The indexes of the table from this entry on, if they are newer than the known ones. Since format 4.
    Indexes(Indexes),
    /// Adds expiry keys for items that predate the TTL setting, or removes keys that an earlier setting has
    /// left. Since format 4.
    #[serde(rename = "Survey")]
    BackfillExpiry {
        /// The keys to add.
        added: Vec<Bytes>,
        /// The keys to remove.
        removed: Vec<Bytes>,
        /// The progress of the backfill, if that has changed.
        #[serde(rename = "surveyed")]
        progress: Option<ExpiryBackfill>,
    },
    /// Seals the partition: no change follows. Since format 10.
    Split {
        /// The first hash of each child but the first.
        cuts: Vec<u64>,
    },
    /// Corrects the sizes that a child has estimated at its birth. Since format 10.
    Recount(Recount),
    /// Ends the open shard for clients, and begins its child in the same log. Since format 10.
    Rollover,
    /// Only stamps the log: no later entry is stamped earlier. Since format 11, like the following.
    Stamp {
        /// The earliest stamp that this entry may get, ms since 1970.
        at_least_ms: u64,
    },
    /// The records up to an entry are read from the archive, and the log is cut there.
    Offload(Offload),
    /// The table is deleted: only prepared transactions may still change it. Since format 16.
    DeleteTable {
        /// The cluster whose catalog has the deletion.
        cluster_id: String,
    },
    /// Records for restored readers. Since format 17.
    Due(DueChanges),
    /// Repeats the stored checkpoints for the archive, whose chunks lack those from before its beginning. It changes nothing.
    /// Since format 17.
    KnownCheckpoints {
        /// They were stored by the entry with this stamp, or by earlier ones.
        as_of_ms: u64,
        /// The checkpoints.
        known: Vec<(ReaderId, Checkpoint)>,
    },
    /// Has every replica compute a digest of its items as of this entry. It changes nothing. Since format 17.
    Digest {
        /// Whether an operator waits for the result.
        is_urgent: bool,
    },
    /// The leader has found the log's time to be ahead of its clock. Since format 17.
    Misdated(MisdatedSpan),
    /// Fills a new vector index with older items, or clears a deleted one. Since format 17.
    Vectors(VectorStep),
    /// Begins the era of a new leader. Since format 18.
    Era(EraId),
    /// Records have reached their retention, but stay in the log because a registered reader still needs them. Since format 18.
    Expire(ExpiredRecords),
}

/// The end of the records that only registered readers can still read. The fields are those of [`Control::Trim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiredRecords {
    /// The last index that has expired.
    pub index: u64,
    /// No change from here on is at or below that index; absent: unknown.
    pub changes_end: Option<Offset>,
    /// All that has expired was stamped before this time, ms since 1970; absent: unknown.
    pub before_ms: Option<u64>,
}

impl Control {
    /// Whether the log of a split partition takes it.
    pub fn may_follow_seal(&self) -> bool {
        matches!(self, Self::Trim { .. } | Self::Expire(_) | Self::Progress(_) | Self::Offload(_))
    }
}

/// The part of a log that is only in the archive: from the trim horizon up to an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offload {
    /// The last entry of it.
    pub index: u64,
    /// Its entries are stamped before this time, ms since 1970.
    pub before_ms: u64,
    /// No entry of it after this one has changes.
    pub chunked: u64,
    /// The folder of the archive that has it.
    pub folder: String,
    /// The history that has it.
    pub history: HistoryId,
    /// The parts before it that other histories have, oldest first. It begins after the last of them. Since format 13.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<Offload>,
}

impl Offload {
    /// Its parts, each in one history, oldest first.
    pub fn parts(&self) -> impl Iterator<Item = &Self> {
        self.earlier.iter().chain([self])
    }
}

/// A decoded entry. Images are slices of the entry's own bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term it was evaluated in.
    pub term: u64,
    /// The leader's clock, ms since 1970.
    pub now_ms: u64,
    /// Its content.
    pub body: Body,
    /// What transactions write besides their changes.
    pub side_effects: SideEffects,
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// Changes of items, in order; decode with [`Changes`].
    Changes(Changes),
    /// Changes of index entries, and where they come from.
    IndexChanges(IndexFeedOrigin, Changes),
    /// Anything else.
    Control(Control),
}

/// What an entry does besides its changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SideEffects {
    /// Locks, decisions and sizes of item collections, by stored key; absent: deleted.
    pub writes: Vec<(Bytes, Option<Bytes>)>,
    /// By how much the number of locks grows.
    pub locks: i64,
    /// The changes that belong to transactions.
    pub parts: Vec<TransactionPart>,
    /// New checkpoints of readers.
    #[serde(default)]
    pub readers: Vec<(ReaderId, Checkpoint)>,
    /// The commit stamps of those checkpoints whose transactions were committed in other partitions. Since format 17.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub readers_committed_ms: Vec<(ReaderId, u64)>,
}

/// Changes of one entry that belong to a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionPart {
    /// The transaction.
    pub transaction: TransactionId,
    /// The ordinal of the first change in the entry.
    pub first: u32,
    /// How many there are here.
    pub count: u32,
    /// How many there are in all partitions.
    pub total: u32,
    /// The stamp of the commit. Since format 11; before 14, only if a partition of the transaction was being archived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub committed_ms: Option<u64>,
}

impl SideEffects {
    /// Whether it does nothing.
    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.readers.is_empty()
    }

    fn part_at(&self, ordinal: u32) -> Option<&TransactionPart> {
        self.parts.iter().find(|part| (part.first..part.first + part.count).contains(&ordinal))
    }

    /// The transaction that the change with this ordinal belongs to.
    pub fn transaction_at(&self, ordinal: u32) -> Option<TransactionInfo> {
        self.part_at(ordinal)
            .map(|part| TransactionInfo { transaction: part.transaction, changes: part.total })
    }

    /// The stamp of the commit of the transaction that the change with this ordinal belongs to.
    pub fn committed_ms_at(&self, ordinal: u32) -> Option<u64> {
        self.part_at(ordinal)?.committed_ms
    }

    /// The time at which a change of an entry stamped `now_ms` counts. That of a transaction counts at its commit. Without
    /// that stamp, every part was prepared before its partition's history began, so it counts at any time.
    pub fn time_of_change(&self, ordinal: u32, now_ms: u64) -> u64 {
        self.part_at(ordinal).map_or(now_ms, |part| part.committed_ms.unwrap_or(0))
    }
}

/// Where changes of a global index come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexFeedOrigin {
    /// The partition of the table.
    pub source: GroupId,
    /// How far the index has followed that partition after these changes.
    #[serde(rename = "followed")]
    pub position: IndexFeedPosition,
}

/// How far a partition of a global index has followed a partition of its table.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct IndexFeedPosition {
    /// All changes up to this index of the source's log are here.
    pub index: u64,
    /// While older items are being copied: the stored key of the last one. All items up to it are here.
    pub copied: Option<Bytes>,
    /// Whether all older items are here.
    #[serde(rename = "is_whole")]
    pub is_backfilled: bool,
}

/// The progress of adding expiry keys for the items that predate the TTL setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiryBackfill {
    /// The setting's generation.
    pub generation: u64,
    /// The stored key of the last item scanned.
    pub last: Option<Bytes>,
    /// Whether all items have been scanned.
    #[serde(rename = "is_whole")]
    pub is_complete: bool,
}

/// Collects the changes of one entry, encoding each once.
pub struct Encoder {
    bytes: BytesMut,
    changes: usize,
    side_effects: SideEffects,
    side_effect_bytes: usize,
    /// The salt, until the first change has taken it.
    salt: Option<u64>,
}

impl Encoder {
    /// An entry of changes, evaluated in `term`.
    pub fn new(term: u64, now_ms: u64) -> Self {
        let mut bytes = BytesMut::with_capacity(4096);
        header(&mut bytes, KIND_CHANGES, term, now_ms);
        Self { bytes, changes: 0, side_effects: SideEffects::default(), side_effect_bytes: 0, salt: None }
    }

    /// An entry of changes of an index, evaluated in `term`.
    pub fn of_index(term: u64, now_ms: u64, origin: &IndexFeedOrigin) -> Self {
        let (mut bytes, origin) = (BytesMut::with_capacity(4096), format::encode(origin));
        header(&mut bytes, KIND_INDEX_CHANGES, term, now_ms);
        bytes.put_u32_le(u32::try_from(origin.len()).expect("an origin is short"));
        bytes.put_slice(&origin);
        Self { bytes, changes: 0, side_effects: SideEffects::default(), side_effect_bytes: 0, salt: None }
    }

    /// Gives the entry a [salt](Changes::salt). Since format 17.
    pub fn with_salt(self, salt: Option<u64>) -> Self {
        assert_eq!(self.changes, 0, "the salt is written with the first change");
        Self { salt, ..self }
    }

    /// Adds a change.
    pub fn push(&mut self, change: &Change) {
        let salt = self.salt.take();
        let flags = change.version_before.map_or(0, |_| EXISTED)
            | change.old.as_ref().map_or(0, |_| OLD)
            | change.stored.as_ref().map_or(0, |_| EXISTS)
            | change.call.map_or(0, |_| CALLED)
            | change.writer.as_ref().map_or(0, |_| WRITER)
            | salt.map_or(0, |_| SALTED)
            | if change.is_expiry { EXPIRED } else { 0 };
        self.bytes.reserve(change.encoded_len());
        self.bytes.put_u8(flags);
        if let Some(salt) = salt {
            self.bytes.put_u64_le(salt);
        }
        let len = u16::try_from(change.key.len()).expect("key lengths are limited by model::limits");
        self.bytes.put_u16_le(len);
        self.bytes.put_slice(&change.key);
        self.bytes.put_i32_le(change.growth);
        if let Some(version) = change.version_before {
            self.bytes.put_u64_le(version);
        }
        if let Some(CallId(call)) = change.call {
            self.bytes.put_u128_le(call);
        }
        for field in change.writer.as_deref().into_iter().flat_map(writer_fields) {
            self.bytes
                .put_u8(u8::try_from(field.len()).expect("names are limited by Writer::NAME_BYTES_MAX"));
            self.bytes.put_slice(field);
        }
        for image in [&change.old, &change.stored].into_iter().flatten() {
            let len = u32::try_from(image.len()).expect("item sizes are limited by model::limits");
            self.bytes.put_u32_le(len);
            self.bytes.put_slice(image);
        }
        self.changes += 1;
    }

    /// Adds what a transaction does; the ordinals of its parts count from the first of its changes.
    pub fn push_step(&mut self, changes: &[Change], side_effects: SideEffects) {
        let before = u32::try_from(self.changes).expect("the changes of an entry are limited");
        self.side_effects.parts.extend(
            side_effects.parts.iter().map(|part| TransactionPart { first: before + part.first, ..*part }),
        );
        let sizes =
            side_effects.writes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len));
        self.side_effect_bytes += sizes.sum::<usize>();
        self.side_effects.writes.extend(side_effects.writes);
        self.side_effects.locks += side_effects.locks;
        self.side_effect_bytes +=
            side_effects.readers.iter().map(|(_, kept)| 48 + kept.position.len()).sum::<usize>();
        self.side_effects.readers.extend(side_effects.readers);
        self.side_effects.readers_committed_ms.extend(side_effects.readers_committed_ms);
        changes.iter().for_each(|change| self.push(change));
    }

    /// The number of changes so far.
    pub fn len(&self) -> usize {
        self.changes
    }

    /// Whether there is nothing to log yet.
    pub fn is_empty(&self) -> bool {
        self.changes == 0 && self.side_effects.is_empty()
    }

    /// Bytes so far, with those of locks and decisions: an entry must fit into the log.
    pub fn bytes(&self) -> usize {
        self.bytes.len() + self.side_effect_bytes
    }

    /// The encoded entry. It takes no more memory than its length, by which the log's tail counts it.
    pub fn finish(self) -> Bytes {
        if self.side_effects.is_empty() {
            return Bytes::copy_from_slice(&self.bytes);
        }
        let side_effects = format::encode(&self.side_effects);
        let mut bytes = BytesMut::with_capacity(self.bytes.len() + 4 + side_effects.len());
        bytes.put_u8(KIND_TRANSACTIONS);
        bytes.put_slice(&self.bytes[1..HEADER]);
        bytes.put_u32_le(u32::try_from(side_effects.len()).expect("the size of an entry is limited"));
        bytes.put_slice(&side_effects);
        bytes.put_slice(&self.bytes[HEADER..]);
        bytes.freeze()
    }
}

/// Encodes a control entry.
pub fn encode_control(term: u64, now_ms: u64, control: &Control) -> Bytes {
    let mut bytes = BytesMut::with_capacity(64);
    header(&mut bytes, KIND_CONTROL, term, now_ms);
    bytes.put_slice(&format::encode(control));
    bytes.freeze()
}

fn header(bytes: &mut BytesMut, kind: u8, term: u64, now_ms: u64) {
    bytes.put_u8(kind);
    bytes.put_u64_le(term);
    bytes.put_u64_le(now_ms);
}

/// The time stamp of an encoded entry, without decoding the rest; absent if it is not an entry of a partition.
pub fn time_of(bytes: &[u8]) -> Option<u64> {
    let kinds = [
        KIND_CHANGES,
        KIND_CONTROL,
        KIND_OLD_CONTROL,
        KIND_INDEX_CHANGES,
        KIND_TRANSACTIONS,
        KIND_COMPRESSED,
    ];
    if !kinds.contains(bytes.first()?) {
        return None;
    }
    Some(u64::from_le_bytes(*bytes.get(9..)?.first_chunk()?))
}

impl Entry {
    /// How many records it has for any reader, if it lies in a shard.
    pub fn record_count(&self) -> usize {
        match &self.body {
            Body::Changes(changes) => changes.clone().count(),
            Body::Control(Control::Due(due)) => due.changes.len(),
            Body::IndexChanges(..) | Body::Control(_) => 0,
        }
    }

    /// The checkpoints that it stores, in order, each with the time at which it counts. An acknowledgement in a transaction
    /// counts at the commit, like the transaction's changes.
    pub fn checkpoints(&self) -> Vec<(ReaderId, &Checkpoint, u64)> {
        if let Body::Control(Control::Progress(progress)) = &self.body {
            let stored =
                progress.iter().filter_map(|(reader, checkpoint)| Some((*reader, checkpoint.as_ref()?)));
            return stored.map(|(reader, checkpoint)| (reader, checkpoint, self.now_ms)).collect();
        }
        if let Body::Control(Control::KnownCheckpoints { as_of_ms, known }) = &self.body {
            return known.iter().map(|(reader, checkpoint)| (*reader, checkpoint, *as_of_ms)).collect();
        }
        let time_ms = |reader: ReaderId| {
            let committed = self.side_effects.readers_committed_ms.iter().rfind(|(of, _)| *of == reader);
            committed.map_or(self.now_ms, |(_, committed_ms)| *committed_ms)
        };
        self.side_effects
            .readers
            .iter()
            .map(|(reader, checkpoint)| (*reader, checkpoint, time_ms(*reader)))
            .collect()
    }

    /// Decodes an entry. The changes are checked as they are iterated.
    pub fn decode(bytes: Bytes) -> Result<Self, Corrupt> {
        let corrupt = |what| Corrupt { what, offset: 0 };
        let mut rest = decompress(bytes)?;
        if rest.len() < HEADER {
            return Err(corrupt("an entry shorter than its header"));
        }
        let kind = rest.get_u8();
        let term = rest.get_u64_le();
        let now_ms = rest.get_u64_le();
        let mut side_effects = SideEffects::default();
        let body = match kind {
            KIND_CHANGES => Body::Changes(Changes::new(rest)),
            KIND_TRANSACTIONS => {
                let encoded =
                    take_sized(&mut rest).ok_or(corrupt("changes of transactions without the rest"))?;
                side_effects =
                    format::decode(&encoded).map_err(|_| corrupt("a transaction that does not decode"))?;
                Body::Changes(Changes::new(rest))
            }
            KIND_INDEX_CHANGES => {
                let origin =
                    take_sized(&mut rest).ok_or(corrupt("changes of an index without their origin"))?;
                let unknown = "changes of an index whose origin does not decode";
                Body::IndexChanges(format::decode(&origin).map_err(|_| corrupt(unknown))?, Changes::new(rest))
            }
            KIND_CONTROL => {
                let unknown = "a control entry that this version does not know: start a newer one";
                Body::Control(format::decode(&rest).map_err(|_| corrupt(unknown))?)
            }
            KIND_OLD_CONTROL => Body::Control(
                format1::control(&rest).map_err(|_| corrupt("a control entry that does not decode"))?,
            ),
            _ => return Err(corrupt("an entry of an unknown kind")),
        };
        Ok(Self { term, now_ms, body, side_effects })
    }
}

/// The changes of one entry, decoded one by one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    rest: Bytes,
    salt: Option<u64>,
    is_at_first: bool,
}

impl Iterator for Changes {
    type Item = Result<Change, Corrupt>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let change = self.change();
        if change.is_none() {
            self.rest.clear();
        }
        Some(change.ok_or(Corrupt { what: "a change that does not decode", offset: 0 }))
    }
}

impl Changes {
    fn new(rest: Bytes) -> Self {
        let salt = match rest.split_first() {
            Some((flags, after)) if flags & SALTED != 0 => {
                after.first_chunk().copied().map(u64::from_le_bytes)
            }
            Some(_) | None => None,
        };
        Self { rest, salt, is_at_first: true }
    }

    /// A random number of the leader that wrote the entry. It is part of the event ids, because another cluster, or this one
    /// after a recovery, logs other changes at the same place. Absent before format 17, and while the table has no stream.
    pub fn salt(&self) -> Option<u64> {
        self.salt
    }

    fn change(&mut self) -> Option<Change> {
        let flags = self.rest.try_get_u8().ok()?;
        if flags & !(EXISTED | OLD | EXISTS | CALLED | EXPIRED | WRITER | SALTED) != 0 {
            return None;
        }
        let is_first = std::mem::take(&mut self.is_at_first);
        if flags & SALTED != 0 {
            self.rest.try_get_u64_le().ok().filter(|_| is_first)?;
        }
        let key_len = self.rest.try_get_u16_le().ok()?;
        let key = take(&mut self.rest, usize::from(key_len))?;
        let growth = self.rest.try_get_i32_le().ok()?;
        let version_before = if flags & EXISTED != 0 { Some(self.rest.try_get_u64_le().ok()?) } else { None };
        let call = if flags & CALLED != 0 { Some(CallId(self.rest.try_get_u128_le().ok()?)) } else { None };
        let writer = if flags & WRITER != 0 { Some(Arc::new(take_writer(&mut self.rest)?)) } else { None };
        let old = if flags & OLD != 0 { Some(take_sized(&mut self.rest)?) } else { None };
        let stored = if flags & EXISTS != 0 { Some(take_sized(&mut self.rest)?) } else { None };
        if stored.as_ref().is_some_and(|stored| stored.len() < 8) {
            return None;
        }
        let is_expiry = flags & EXPIRED != 0;
        Some(Change { key, growth, version_before, call, old, stored, is_expiry, writer })
    }
}

fn take_writer(rest: &mut Bytes) -> Option<Writer> {
    let mut take_field = || {
        let len = rest.try_get_u8().ok()?;
        take(rest, usize::from(len))
    };
    let name = String::from_utf8(take_field()?.into()).ok()?;
    let trace = take_field()?;
    let traceparent = if trace.is_empty() { None } else { Some(TraceParent(trace[..].try_into().ok()?)) };
    Some(Writer { name, traceparent })
}

/// Takes bytes that come after their length.
fn take_sized(rest: &mut Bytes) -> Option<Bytes> {
    let len = rest.try_get_u32_le().ok()?;
    take(rest, usize::try_from(len).ok()?)
}

fn take(rest: &mut Bytes, len: usize) -> Option<Bytes> {
    (rest.len() >= len).then(|| rest.split_to(len))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn image() -> impl Strategy<Value = Option<Bytes>> {
        proptest::option::of(proptest::collection::vec(any::<u8>(), 8..40).prop_map(Bytes::from))
    }

    prop_compose! {
        fn change()(key in proptest::collection::vec(any::<u8>(), 0..30), growth: i32, version_before: Option<u64>,
                    call: Option<u128>, old in image(), stored in image(), is_expiry: bool,
                    name in proptest::option::of(".{0,20}"), trace: Option<[u8; TraceParent::BYTES]>) -> Change {
            let writer = name.map(|name| Arc::new(Writer { name, traceparent: trace.map(TraceParent) }));
            Change { key: key.into(), growth, version_before, call: call.map(CallId), old, stored, is_expiry, writer }
        }
    }

    proptest! {
        #[test]
        fn changes_round_trip(changes in proptest::collection::vec(change(), 0..6), term: u64, now: u64) {
            let mut encoder = Encoder::new(term, now);
            for change in &changes {
                let before = encoder.bytes();
                encoder.push(change);
                prop_assert_eq!(encoder.bytes() - before, change.encoded_len());
            }
            prop_assert_eq!(encoder.len(), changes.len());
            let bytes = encoder.finish();
            let whole = BytesMut::from(bytes);
            prop_assert_eq!(whole.capacity(), whole.len());
            let bytes = whole.freeze();
            prop_assert_eq!(time_of(&bytes), Some(now));
            let entry = Entry::decode(bytes).expect("decodes");
            prop_assert_eq!((entry.term, entry.now_ms), (term, now));
            let Body::Changes(decoded) = entry.body else { panic!("changes") };
            let decoded: Vec<Change> = decoded.collect::<Result<_, _>>().expect("decodes");
            prop_assert_eq!(decoded, changes);
        }

        #[test]
        fn a_salt_is_stored_once_for_all_changes(changes in proptest::collection::vec(change(), 1..6), salt: u64) {
            let mut encoder = Encoder::new(3, 9).with_salt(Some(salt));
            changes.iter().for_each(|change| encoder.push(change));
            prop_assert_eq!(encoder.bytes(), HEADER + 8 + changes.iter().map(Change::encoded_len).sum::<usize>());
            let Body::Changes(decoded) = Entry::decode(encoder.finish()).expect("decodes").body else { panic!("changes") };
            prop_assert_eq!(decoded.salt(), Some(salt));
            prop_assert_eq!(decoded.collect::<Result<Vec<_>, _>>(), Ok(changes));
        }

        #[test]
        fn locks_and_decisions_count_for_the_size_of_an_entry(length in 0_usize..5000) {
            let mut encoder = Encoder::new(3, 9);
            let before = encoder.bytes();
            let writes = vec![(Bytes::from_static(b"key"), Some(vec![7; length].into()))];
            encoder.push_step(&[], SideEffects { writes, ..SideEffects::default() });
            prop_assert_eq!(encoder.bytes(), before + 3 + length);
        }

        #[test]
        fn hostile_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80), kind in 0u8..12) {
            let mut bytes = bytes;
            bytes.insert(0, kind);
            if let Ok(Entry { body: Body::Changes(changes), .. }) = Entry::decode(bytes.into()) {
                prop_assert!(changes.count() <= 80);
            }
        }
    }

    #[test]
    fn controls_round_trip() {
        for control in [
            Control::OpenShard { stream_ms: 7, view_type: StreamViewType::OldImage },
            Control::CloseShard { stream_ms: 7 },
            Control::Trim {
                index: u64::MAX,
                changes_end: Some(Offset { index: 8, ordinal: 2 }),
                before_ms: Some(7),
            },
            Control::Progress(vec![
                (
                    ReaderId { id: u128::MAX, stream_ms: 7 },
                    Some(Checkpoint { epoch: 1, position: Bytes::from_static(b"here"), number: 2 }),
                ),
                (ReaderId { id: 0, stream_ms: 7 }, None),
            ]),
        ] {
            let bytes = encode_control(3, 9, &control);
            let entry = Entry::decode(bytes).expect("decodes");
            let side_effects = SideEffects::default();
            assert_eq!(entry, Entry { term: 3, now_ms: 9, body: Body::Control(control), side_effects });
        }
    }
}
