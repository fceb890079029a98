//! What a historian and an heir saw. Each of their writes has a number of its own.

use watertable_client::SequenceNumber;

use super::Micros;

/// A record, as a reader got it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// Its shard; empty if the reader is not told.
    pub shard: String,
    pub sequence_number: SequenceNumber,
    pub event_id: String,
    /// The item.
    pub key: String,
    /// The number of its write.
    pub write: u64,
    /// When it counts, ms since 1970.
    pub committed_ms: u64,
}

/// How a reader continues from a saved position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// With the iterator that it got with its last page.
    Iterator,
    /// With a new iterator after the sequence number of its last record.
    SequenceNumber,
    /// With a subscription after that number.
    Subscription,
    /// With a consumer at the position that came with its last batch.
    Consumer,
}

/// What a reader got when it continued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resumed {
    /// The error that says that records are gone.
    Refused,
    /// The event id of its first record; `None`: it found no record.
    Continued(Option<String>),
}

/// A saved position, and the result of reading from it after the recovery.
#[derive(Clone, Debug)]
pub struct Bookmark {
    /// The last record before the position.
    pub last: Sighting,
    /// When the reader got the position.
    pub saved: Micros,
    pub way: Way,
    pub resumed: Resumed,
}

/// The story of a historian.
#[derive(Clone, Debug, Default)]
pub struct Chronicle {
    /// What its iterators got, before and after the recovery.
    pub sightings: Vec<Sighting>,
    /// The calls of its function: the name of the batch, and its records.
    pub batches: Vec<(String, Vec<Sighting>)>,
    /// All records of the stream at the end, those of each shard in order.
    pub survivors: Vec<Sighting>,
    pub bookmarks: Vec<Bookmark>,
    /// All that was committed before this moment has survived for certain; 0: there is no such moment.
    pub kept_until: Micros,
}

/// A restore of a table whose consumer had read nothing.
#[derive(Clone, Debug)]
pub struct Inheritance {
    /// Its moment, ms since 1970.
    pub time_ms: u64,
    /// What the restored consumer got, in order.
    pub received: Vec<Sighting>,
    /// All records of the source, those of each item in order.
    pub source: Vec<Sighting>,
}
