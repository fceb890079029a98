//! What the clients of a run did and saw, and what the oracle knows of its streams. The invariants judge only this, not how
//! it came about.

mod archive;
mod disaster;
mod losses;
mod resolved;
mod retention;
pub mod show;
mod streams;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use watertable_client::{Record, SequenceNumber, StreamViewType};
use watertable_core::model::{AttributeName, AttributeValue, Item, KeySchema, Number};

pub use self::{
    archive::{Archived, Content, Recovery, Restored, Timed},
    disaster::{Bookmark, Chronicle, Inheritance, Resumed, Sighting, Way},
    losses::{Loss, Notice, ShardName, StoredPosition},
    resolved::{Audit, Audited},
    retention::{Period, RetentionChange, Trimming},
    streams::{LagReport, Lifetime, Listing, Position, Session, SessionEvent},
};

/// Simulated microseconds since the run began; `NEVER`: it has not ended.
pub type Micros = u64;
/// The end of something that has not ended.
pub const NEVER: Micros = Micros::MAX;

/// When runs begin, ms since 1970: 1 January 2026.
pub const EPOCH_MS: u64 = 1_767_225_600_000;
/// The number of accounts of a bank.
pub const ACCOUNTS: u64 = 5;
/// What each of them has at first.
pub const OPENING: i64 = 100;
/// The first partition key reserved for clients like AWS's SDKs.
pub const SDK_IDS: u64 = 20_000_000;

/// An item's key in a run: `id` (a string, "k7") and, in tables with a sort key, `at` (a number).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// Index in `History::tables`.
    pub table: usize,
    /// The partition key.
    pub id: u64,
    /// The sort key; 0 in tables without one.
    pub at: u64,
}

/// What a write does to the item at its key. Except for `Touch` and `Delete`, each sets the attribute `w` to the number
/// of its operation, so that no two writes make the same item.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Puts this item.
    Put(Item),
    /// Sets `w`, and `pad` to this string.
    Set(String),
    /// Sets `w`, and adds this to `n`, which begins at 0.
    Add(i64),
    /// Updates without an expression: changes nothing, but creates an item with only the key if there is none.
    Touch,
    /// Deletes the item.
    Delete,
}

/// The condition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The item exists.
    Exists,
    /// The item does not exist.
    Absent,
    /// The item exists, and its `w` is this.
    WrittenBy(u64),
}

/// The answer to a write.
#[derive(Clone, Debug, PartialEq)]
pub enum WriteOutcome {
    /// It is done, and returned the item if that was requested.
    Done {
        /// The item before (ALL_OLD).
        before: Option<Option<Item>>,
        /// The item after (ALL_NEW).
        after: Option<Option<Item>>,
    },
    /// The condition failed and nothing changed. Contains the item, if that was requested.
    Rejected(Option<Option<Item>>),
    /// It did not happen and will not.
    Failed,
    /// It may have happened, or may still happen, once and completely.
    Unknown,
}

/// A call of a client.
#[derive(Clone, Debug)]
pub enum Call {
    /// A write, alone or in a batch.
    Write {
        /// What it does to the item.
        change: Change,
        /// Its condition.
        condition: Option<Condition>,
        /// The answer.
        outcome: WriteOutcome,
    },
    /// A read of one item, or what a page of a query or scan showed of it.
    Read {
        /// Whether it had to see every write that was acknowledged before it began.
        consistent: bool,
        /// The item it found, if any; outer `None`: the read failed.
        found: Option<Option<Item>>,
    },
}

/// What a client did at one key.
#[derive(Clone, Debug)]
pub struct Operation {
    /// Unique in the run, from 1; also the `w` of the item it writes.
    pub number: u64,
    /// The client. It makes one call at a time.
    pub client: u32,
    /// The key.
    pub key: Key,
    /// When the call was sent.
    pub begun: Micros,
    /// When the answer came.
    pub ended: Micros,
    /// The call.
    pub call: Call,
}

/// A table of a run.
#[derive(Clone, Debug)]
pub struct TableStory {
    /// Its key schema.
    pub schema: KeySchema,
    /// Its streams, in order.
    pub streams: Vec<StreamStory>,
    /// What a strongly consistent scan found at the end, after all faults were over.
    pub items: BTreeMap<Key, Item>,
    /// How long its records are kept at first, ms; 0: longer than any run.
    pub retention_ms: u64,
    /// The change of that, if one was asked for.
    pub retention_change: Option<RetentionChange>,
    /// How long it keeps the unread records of functions and consumers, ms; `None`: the default for its retention.
    pub backlog_ms: Option<u64>,
}

/// A stream of a table, from when it was turned on to when it was turned off.
#[derive(Clone, Debug)]
pub struct StreamStory {
    /// Its ARN.
    pub arn: String,
    /// What its records show.
    pub view_type: StreamViewType,
    /// When turning it on was requested, and when that was answered. (0, 0): the table was created with it.
    pub on: (Micros, Micros),
    /// When turning it off was requested, and when that was answered. `NEVER` twice: it is still on.
    pub off: (Micros, Micros),
    /// All shards that it ever had, by the oracle; parents before children.
    pub shards: Vec<ShardStory>,
}

/// A shard.
#[derive(Clone, Debug)]
pub struct ShardStory {
    /// Its id.
    pub id: String,
    /// Its parent's id.
    pub parent: Option<String>,
    /// Where it begins.
    pub starting: SequenceNumber,
    /// Where it ends, once it is closed.
    pub ending: Option<SequenceNumber>,
    /// Its records.
    pub records: Vec<Record>,
}

/// Where a reading began.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Began {
    /// At the trim horizon.
    Horizon,
    /// After the newest record. The iterator or subscription was requested at the first time, and answered at the
    /// second.
    Latest(Micros, Micros),
    /// At the first record created at or after this time, ms since 1970, or at a record that was being written when the
    /// iterator was requested. The second value is the time of that request.
    Timestamp(u64, Micros),
    /// At the record with this number.
    At(SequenceNumber),
    /// After the record with this number.
    After(SequenceNumber),
}

/// How a reader has asked for records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Grpc,
    /// `GetRecords`, as AWS's SDKs send it.
    DynamoDb,
}

impl Protocol {
    /// A record as this protocol shows it. DynamoDB's has whole seconds, and knows no transactions.
    pub fn show(self, record: &Record) -> Cow<'_, Record> {
        let created_ms = record.created_ms / 1_000 * 1_000;
        match self {
            Self::Grpc => Cow::Borrowed(record),
            Self::DynamoDb => Cow::Owned(Record {
                created_ms,
                committed_ms: created_ms,
                transaction: None,
                ..record.clone()
            }),
        }
    }
}

/// What one reader saw of one shard, through one chain of iterators or one subscription, in the order of arrival.
#[derive(Clone, Debug)]
pub struct Reading {
    /// The reader's number in the plan.
    pub reader: u32,
    /// The stream's ARN.
    pub arn: String,
    /// The shard's id.
    pub shard: String,
    /// Where it began.
    pub began: Began,
    /// The records, each with its time of arrival.
    pub records: Vec<(Micros, Record)>,
    /// The empty pages that did not end the shard.
    pub empties: Vec<Empty>,
    /// When the shard reported its end: no further record will come.
    pub ended: Option<Micros>,
    /// When it was refused, because records were trimmed. Nothing follows.
    pub refused: Option<Micros>,
    /// Whether it goes on until the run is over.
    pub lasts: bool,
    pub protocol: Protocol,
}

/// The place from which a page was requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// TRIM_HORIZON.
    Horizon,
    /// AT_SEQUENCE_NUMBER of a record that a reader had seen.
    At(SequenceNumber),
    /// AFTER_SEQUENCE_NUMBER of such a record.
    After(SequenceNumber),
}

/// What was found at a place of a shard.
#[derive(Clone, Debug)]
pub enum Found {
    /// A page that begins with this record; `None`: an empty page.
    Page(Option<SequenceNumber>),
    /// The place is trimmed, or the stream or shard no longer exists.
    Gone,
}

/// A look at one place of a shard. The invariants of retention judge it.
#[derive(Clone, Debug)]
pub struct Glance {
    /// The stream's ARN.
    pub arn: String,
    /// The shard's id.
    pub shard: String,
    /// The place.
    pub place: Place,
    /// When the page was requested.
    pub asked: Micros,
    /// When the answer came.
    pub answered: Micros,
    /// What was found.
    pub found: Found,
}

/// An iterator that was used some time after it was issued.
#[derive(Clone, Copy, Debug)]
pub struct Use {
    /// When it was requested, and when it came.
    pub issued: (Micros, Micros),
    /// When it was used, and when that was answered.
    pub used: (Micros, Micros),
    /// Whether it was rejected as expired.
    pub expired: bool,
}

/// A record that was delivered to a receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// The stream's ARN.
    pub arn: String,
    /// The key of its item.
    pub key: Key,
    /// Its sequence number.
    pub number: SequenceNumber,
}

/// Records that were delivered together.
#[derive(Clone, Debug)]
pub struct Receipt {
    /// When they came.
    pub at: Micros,
    /// When the receiver answered.
    pub ended: Micros,
    /// The records, in order.
    pub records: Vec<Received>,
    /// How many of them, from the first on, the receiver had then finished.
    pub done: usize,
    /// The name of their batch, if the receiver is a function that counts each name once.
    pub batch: Option<String>,
}

/// A function or a consumer. Every record of a table is delivered to it, from the oldest on.
#[derive(Clone, Debug, Default)]
pub struct Receiver {
    /// Its name in messages.
    pub name: String,
    /// The table whose records it gets.
    pub table: usize,
    /// When its creation was requested, and when it certainly existed; `None`: it may never have existed.
    pub created: Option<(Micros, Micros)>,
    /// What was delivered, in the order in which the receiver answered.
    pub receipts: Vec<Receipt>,
    /// Whether it is a function. Only a consumer's batches tell of gaps.
    pub is_function: bool,
    /// The records that its trigger gave up as too old, and when that was told.
    pub expired: Vec<(Micros, Received)>,
    /// The id of its trigger, once that is known.
    pub trigger_id: Option<String>,
    /// What it was told about lost records.
    pub losses: Vec<Loss>,
    /// Its stored positions, whenever a description showed a new one.
    pub positions: Vec<StoredPosition>,
    /// What the cluster said about its progress.
    pub reports: Vec<LagReport>,
}

/// A page without records: there are none for now.
#[derive(Clone, Copy, Debug)]
pub struct Empty {
    /// When it was requested.
    pub asked: Micros,
    /// When it came.
    pub answered: Micros,
    /// How many records the reading had seen before.
    pub seen: usize,
}

/// Whether an item that expires was there.
#[derive(Clone, Copy, Debug)]
pub struct Look {
    /// Its number.
    pub number: u64,
    /// When it expires.
    pub expires: Micros,
    /// When it was read.
    pub asked: Micros,
    /// When the answer came.
    pub answered: Micros,
    /// Whether it was there.
    pub found: bool,
    /// Whether all faults had been over for so long that it should be gone if its time had come.
    pub is_last: bool,
}

/// Whether a transfer was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Settled {
    Done,
    Not,
    /// It may have been done.
    Perhaps,
}

/// A transfer between two accounts of a bank.
#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    /// The actor that keeps the bank.
    pub bank: u32,
    /// The number of its receipt.
    pub number: u64,
    pub from: u64,
    pub to: u64,
    pub amount: i64,
    pub settled: Settled,
}

/// What a look at a whole bank has shown.
#[derive(Clone, Debug)]
pub struct Statement {
    /// The actor that keeps the bank.
    pub bank: u32,
    /// When the answer came.
    pub answered: Micros,
    /// What each account had.
    pub accounts: Vec<i64>,
    /// How many doctors were on call.
    pub on_call: i64,
    /// The numbers of all receipts, if this was the last look, when all faults were over.
    pub receipts: Option<BTreeSet<u64>>,
    /// How many receipts were counted by then, if this was the last look and the bookkeepers missed no record.
    pub counted: Option<u64>,
}

/// Why the cluster refused something that it had given out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// It is trimmed.
    Trimmed,
    /// It does not exist.
    Missing,
    /// It has expired.
    Expired,
    /// The time that was asked for is in the future.
    Future,
    /// Any other reason: the request is called invalid.
    Other,
}

/// What is known about the age of the records at a place of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// The place is a time, ms since 1970, which was first asked for at the second time.
    Time(u64, Micros),
    /// Nothing is known.
    Unknown,
    /// The record there, or one before it, was created at this time, ms since 1970.
    Of(u64),
    /// They are the oldest that exist when the request arrives, so no client can be too late for them.
    Oldest,
}

/// A refused request for something that the cluster had given out.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The client's number in the plan.
    pub client: u32,
    /// The call.
    pub what: String,
    /// The table.
    pub table: usize,
    /// The stream; `None` for the table itself.
    pub arn: Option<String>,
    /// The age of the records at the requested place.
    pub age: Age,
    /// When the answer came.
    pub answered: Micros,
    /// Why it was refused.
    pub reason: Reason,
    /// The error message.
    pub message: String,
}

/// The history of a whole run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The tables; `Key::table` is an index into them.
    pub tables: Vec<TableStory>,
    /// How long the slowest creation of a table took, before there were any faults.
    pub slowest_creation: Micros,
    /// What the clients did.
    pub operations: Vec<Operation>,
    /// What the readers saw.
    pub readings: Vec<Reading>,
    /// Looks at single places of shards.
    pub glances: Vec<Glance>,
    /// What the readers of whole streams were told.
    pub sessions: Vec<Session>,
    /// The streams as they were read at the end.
    pub listings: Vec<Listing>,
    /// When each record came and went, by its event id.
    pub lifetimes: BTreeMap<String, Lifetime>,
    /// Iterators that were kept for a while.
    pub uses: Vec<Use>,
    /// Looks at items that expire.
    pub looks: Vec<Look>,
    /// Transfers of banks.
    pub transfers: Vec<Transfer>,
    /// Looks at whole banks.
    pub statements: Vec<Statement>,
    /// Items of banks that could not be written once all faults were over.
    pub stuck: Vec<String>,
    /// Banks whose consumers reported a gap.
    pub uncounted: BTreeSet<u32>,
    /// What the auditors of banks got.
    pub audits: Vec<Audit>,
    /// Those that got no resolved time at the end.
    pub unresolved: Vec<&'static str>,
    /// What the archivist did and saw.
    pub archived: Archived,
    /// What the historian saw.
    pub chronicle: Chronicle,
    /// What the heir's restores have brought.
    pub inheritances: Vec<Inheritance>,
    /// When faults were active, other than splits and moves: from, until.
    pub disturbed: Vec<(Micros, Micros)>,
    /// When nothing kept partitions from being trimmed.
    pub trimming: Trimming,
    /// Those of the faults that lost or delayed messages of clients.
    pub clients_hindered: Vec<(Micros, Micros)>,
    /// How far faults set clocks ahead or back at most, µs. Drift and jumps do not count.
    pub clocks_set: Micros,
    /// Whether a clock jumped. A node that starts then uses this clock until it has met most other nodes.
    pub clocks_jumped: bool,
    /// How far two clocks were apart at most without being set, µs: from the beginning, and through drift.
    pub clocks_ran: Micros,
    /// The periods in which no fault could separate nodes and clients, and every partition had a leader.
    pub calm: Vec<(Micros, Micros)>,
    /// The functions and consumers.
    pub receivers: Vec<Receiver>,
    /// How many requests for something that the cluster had given out were not refused.
    pub served: u64,
    /// The requests that were refused.
    pub refusals: Vec<Refusal>,
    /// How often a client with retries tried a call more than once.
    pub tried_again: u64,
    /// How many indexes were added to tables in use.
    pub indexes_added: u64,
    /// How many indexes were deleted.
    pub indexes_deleted: u64,
    /// How often a prober checked a partition, including those that did not have to take a write.
    pub probes: u64,
    /// How often a partition was written and read through one node.
    pub visits: u64,
    /// How often a node named all faults that were old enough.
    pub inspections: u64,
    /// The interval at which the archive gets changes; 0: there is no archive.
    pub archive_interval: Micros,
    /// The interval of heartbeats.
    pub heartbeat: Micros,
    /// When the run ended.
    pub ended: Micros,
}

impl Reading {
    /// A reading over gRPC that has seen nothing yet.
    pub fn new(reader: u32, arn: &str, shard: &str, began: Began) -> Self {
        Self {
            reader,
            arn: arn.to_owned(),
            shard: shard.to_owned(),
            began,
            records: Vec::new(),
            empties: Vec::new(),
            ended: None,
            refused: None,
            lasts: false,
            protocol: Protocol::Grpc,
        }
    }

    /// When its first page came.
    pub fn first_page(&self) -> Option<Micros> {
        let empty = self.empties.first().map(|empty| empty.answered);
        self.records.first().map(|(came, _)| *came).into_iter().chain(empty).chain(self.ended).min()
    }
}

/// Parses an attribute name.
pub fn name(text: &str) -> AttributeName {
    AttributeName::parse(text).expect("names of the simulator are good")
}

fn number(value: impl ToString) -> AttributeValue {
    AttributeValue::N(Number::parse(&value.to_string()).expect("integers are numbers"))
}

impl Key {
    /// The key as an item. `sorted`: the table has a sort key.
    pub fn item(&self, sorted: bool) -> Item {
        let id = (name("id"), AttributeValue::S(format!("k{}", self.id)));
        std::iter::once(id).chain(sorted.then(|| (name("at"), number(self.at)))).collect()
    }

    /// The key of an item or of a record's keys, in the table with this number.
    pub fn of(table: usize, item: &Item) -> Option<Self> {
        let AttributeValue::S(id) = item.get("id")? else { return None };
        let at = match item.get("at") {
            Some(AttributeValue::N(at)) => at.to_string().parse().ok()?,
            _ => 0,
        };
        Some(Self { table, id: id.strip_prefix('k')?.parse().ok()?, at })
    }
}

/// The number of the operation that wrote an item: its `w`. `None` if `Touch` created the item.
pub fn written_by(item: &Item) -> Option<u64> {
    match item.get("w") {
        Some(AttributeValue::N(number)) => number.to_string().parse().ok(),
        _ => None,
    }
}

/// The sum of all additions to an item: its `n`, which begins at 0.
pub fn counted(item: &Item) -> i64 {
    match item.get("n") {
        Some(AttributeValue::N(n)) => n.to_string().parse().expect("`n` is an integer"),
        _ => 0,
    }
}

impl Condition {
    /// Whether the condition holds for an item.
    pub fn holds(&self, before: Option<&Item>) -> bool {
        match self {
            Self::Exists => before.is_some(),
            Self::Absent => before.is_none(),
            Self::WrittenBy(w) => before.and_then(written_by) == Some(*w),
        }
    }
}

impl Change {
    /// The item after the change, made by the operation with this number to the item with this key.
    pub fn apply(&self, operation: u64, key: &Item, before: Option<&Item>) -> Option<Item> {
        let mut after = before.cloned().unwrap_or_else(|| key.clone());
        match self {
            Self::Put(item) => return Some(item.clone()),
            Self::Delete => return None,
            Self::Touch => return Some(after),
            Self::Set(pad) => {
                after.insert(name("pad"), AttributeValue::S(pad.clone()));
            }
            Self::Add(amount) => {
                let n = counted(&after);
                after.insert(name("n"), number(n + amount));
            }
        }
        after.insert(name("w"), number(operation));
        Some(after)
    }
}
