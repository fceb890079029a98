//! The life of records, and what readers that follow whole streams were told.

use std::collections::BTreeSet;

use watertable_client::{Record, SequenceNumber};

use super::{Began, Found, History, Key, Micros, NEVER, ShardStory, StreamStory};
use crate::verdict::Records;

/// When a record came and went, by the oracle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    /// When the first replica applied it.
    pub committed: Micros,
    /// When the first replica trimmed it for the readers that are not registered; `NEVER`: none has.
    pub trimmed: Micros,
    /// When the first replica trimmed it for triggers and consumers, too. Never before `trimmed`.
    pub removed: Micros,
}

/// A stream as the cluster showed it once the faults were over.
#[derive(Clone, Debug)]
pub struct Listing {
    /// Its ARN.
    pub arn: String,
    /// When it had been read.
    pub read: Micros,
    /// Its shards, each read from its trim horizon.
    pub shards: Vec<ShardStory>,
}

/// What a program got that followed a whole stream from one start. It stopped now and then, and resumed from what it had saved.
#[derive(Clone, Debug)]
pub struct Session {
    /// The reader's number in the plan.
    pub reader: u32,

    /// The stream's ARN.
    pub arn: String,
    /// Where it began: at the trim horizon, the newest record, or a time.
    pub began: Began,
    /// When it first asked.
    pub asked: Micros,
    /// What it was told, and when.
    pub events: Vec<(Micros, SessionEvent)>,
    /// Whether it goes on until the run is over.
    pub lasts: bool,
}

/// What the reader of a [`Session`] was told.
#[derive(Clone, Debug)]
pub enum SessionEvent {
    /// It asks for a new subscription.
    Subscribed,
    /// It got a record.
    Record(Key, SequenceNumber),
    /// Every shard has said that it has no more records.
    CaughtUp {
        /// When the reader subscribed this time.
        asked: Micros,
        /// By when the meaning of its start was fixed in every shard.
        fixed: Micros,
    },
    /// A subscription was refused, because records were trimmed. Nothing follows.
    Gap,
    /// An iterator was refused, because records were trimmed. Nothing follows.
    Refused(Position),
    /// It was told that the stream does not exist. Nothing follows.
    Missing,
    /// A listed shard has this parent, which is not listed, and which the reader has not begun. That is the only sign of
    /// such a gap for iterators. Nothing follows.
    Orphaned(String),
    /// An iterator got no record, and the end of its shard. Just before, the same node had listed these shards.
    Ended(Position, BTreeSet<String>),
}

/// Where an iterator is.
#[derive(Clone, Debug)]
pub struct Position {
    /// The id of its shard.
    pub shard: String,
    /// The last record that it has read there, or the shard's starting number.
    pub after: SequenceNumber,
}

/// What the cluster said about the progress of a function or a consumer.
#[derive(Clone, Copy, Debug)]
pub struct LagReport {
    /// When it was asked.
    pub asked: Micros,
    /// When it responded.
    pub answered: Micros,
    /// The age of the oldest record that is still due, ms; `None`: it said that it does not know.
    pub lag_ms: Option<u64>,
    /// Whether a consumer is at risk; `None` for a function.
    pub is_at_risk: Option<bool>,
}

impl History {
    /// Sums up the records.
    pub fn sum_up_records(&self) -> Records {
        let streams = self.tables.iter().flat_map(|table| &table.streams);
        let trimmed = self.lifetimes.values().filter(|it| it.trimmed != NEVER);
        let ages_ms: Vec<u64> = trimmed.map(|it| (it.trimmed - it.committed) / 1_000).collect();
        let events = || self.sessions.iter().flat_map(|session| &session.events).map(|(_, event)| event);
        let receipts = self.receivers.iter().flat_map(|receiver| &receiver.receipts);
        let received = self.readings.iter().map(|reading| reading.records.len()).sum::<usize>()
            + events().filter(|event| matches!(event, SessionEvent::Record(..))).count()
            + receipts.map(|receipt| receipt.records.len()).sum::<usize>();
        let gaps = self.glances.iter().filter(|glance| matches!(glance.found, Found::Gone)).count()
            + events().filter(|event| matches!(event, SessionEvent::Gap | SessionEvent::Refused(_))).count()
            + self.readings.iter().filter(|reading| reading.refused.is_some()).count()
            + self.receivers.iter().map(|receiver| receiver.losses.len()).sum::<usize>();
        Records {
            committed: self.lifetimes.len() as u64,
            shards: streams.map(|stream| stream.shards.len() as u64).sum(),
            received: received as u64,
            trimmed: ages_ms.len() as u64,
            trimmed_at_ms: ages_ms.iter().copied().min().zip(ages_ms.iter().copied().max()),
            gaps: gaps as u64,
        }
    }

    /// A shard as the oracle knows it, and its stream.
    pub fn find_shard(&self, arn: &str, id: &str) -> Option<(&StreamStory, &ShardStory)> {
        let stream = self.tables.iter().flat_map(|table| &table.streams).find(|stream| stream.arn == arn)?;
        Some((stream, stream.shards.iter().find(|shard| shard.id == id)?))
    }

    /// When a record came and went. One that the oracle has not dated was always there.
    pub fn lifetime(&self, record: &Record) -> Lifetime {
        self.lifetimes.get(&record.event_id).copied().unwrap_or(Lifetime {
            committed: 0,
            trimmed: NEVER,
            removed: NEVER,
        })
    }

    /// Whether a record had been trimmed at a time.
    pub fn is_trimmed(&self, record: &Record, at: Micros) -> bool {
        let trimmed = self.lifetime(record).trimmed;
        trimmed != NEVER && trimmed <= at
    }

    /// Whether a record had been trimmed for triggers and consumers at a time.
    pub fn is_removed(&self, record: &Record, at: Micros) -> bool {
        let removed = self.lifetime(record).removed;
        removed != NEVER && removed <= at
    }
}
