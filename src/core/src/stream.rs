//! What a stream is: a partition's log seen as shards of records.
//!
//! A stream copies nothing. A shard is a stretch of one partition's log, from the entry that opened it to the entry
//! that closed it. A [`SequenceNumber`] is a position in the log. A [`Record`] is a logged change, projected by the
//! stream's view type. A shard iterator ([`ShardIterator`]) is a signed position to continue reading from.
//!
//! Invariants:
//! - Sequence numbers rise with a partition's log, and across a recovery (the generation is higher after
//!   it): so they rise along every key. As text they are decimal digits whose numeric order is log order.
//! - A record's event id and sequence number depend only on its log entry: every replica always gives the same. No other
//!   change has that event id, not in another cluster and not after a recovery.
//! - A position names its history by a [`Mark`]. If the log has gone back behind the mark, reading there is an error.
//! - Reading below the trim horizon gives the error *trimmed*, never an empty page.
//! - Nothing younger than retention is trimmed (`retention`), as long as the nodes' clocks stay within their bound.
//!
//! Sources: the DynamoDB Streams API reference and developer guide (shapes, limits, iterator rules); ids and ARNs
//! have the form AWS gives them, because client libraries parse them.
//!
//! Deliberately absent: reading the log (`node`'s reader does that), clocks (`now` is an argument), and wire
//! encodings except a record's JSON (`event`), which functions are called with, too.

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // a new variant is decided on wherever it matters

mod arn;
#[cfg(test)]
mod era_test;
mod event;
mod iterator;
mod record;
mod resolved;
mod retention;
mod shard;
pub mod token;

pub use crate::model::era::{EraId, Eras, Fate, Mark};
pub use arn::{REGION, StreamArn, label_of, own_arn, table_arn, table_in_arn};
pub use event::{EVENT_SOURCE, EVENT_VERSION, write_identity};
pub use iterator::{Cursor, Error, IteratorPosition, ShardIterator, Start};
pub use record::event_id;
pub use record::{EventName, Record, RecordBuilder};
pub use resolved::{Coverage, Frontier};
pub use retention::{CLOCK_OFFSET_MS_MAX, LogSamples, cutoff, last_before};
pub(crate) use shard::ORDINAL_MAX;
pub use shard::{Numbering, Rollover, SequenceNumber, ShardId};
