//! The item state machine: what a write does, how it is logged, and what applying the log does to the items.
//!
//! **A write is evaluated once.** [`evaluate`] runs on the partition's leader, over the stored items and the
//! [`Overlay`] of changes that are proposed and not yet applied. It yields a [`Change`]: key and images. Changes go
//! into an [`entry`], the entry goes into the log, and [`State::apply`] - on every replica, at recovery, in the
//! simulator - only turns it into a [`Batch`]. Conditions and updates never run twice, and a write that is rejected or
//! changes nothing never reaches the log. The client's response is built together with the change: a [`ItemWriteOutput`] with the
//! attributes it asked for, or [`WriteRejection`] with DynamoDB's message. It is sent only when the items it is based on are
//! committed (rules 1, 3).
//!
//! **A read is a range of stored keys.** A partition, a segment of a scan and a query are one range each
//! ([`table_range`], [`segment_range`], [`query_range`]), because the order of stored keys is DynamoDB's. [`page`]
//! evaluates the items of a range up to its [`PageLimits`], filters, then projects. The next page begins [after](range_after) the
//! last key of this one. Only this module knows the layout of a stored key. Others ask for its [table and
//! hash](table_and_hash), its [item key](item_key), or [a part of a range](part_of).
//!
//! The rules that make this safe:
//! 1. The leader evaluates a write against everything before it in its own log: applied items plus the overlay. It
//!    starts only after applying the first entry of its term. If a proposal fails, so does everything evaluated on it.
//! 2. Every proposal is fenced by term. Its entry carries the term it was evaluated in, and `apply` asserts that it was
//!    logged in the same term.
//! 3. A rejection makes a claim about the items. So it is sent only when the items it is based on are committed and
//!    leadership is confirmed. A write that changes nothing waits in the same way. It has no log entry and no record.
//! 4. Entries carry images: always the new one; the old one only if the view type of the stream or an index wants it, or
//!    if the response shows some of it and the client may repeat the call.
//! 5. Apply is total: every entry that decodes can be applied. It panics rather than let replicas diverge.
//!
//! **Versions.** Every stored item carries a *version*: 1 for a new item, one more with each change. A change names the
//! version it was evaluated on, if there was an item. The version is a count and not the index of the last change's
//! entry, because the evaluator does not know the index yet when a second write of the same key joins the batch.
//!
//! **Each call takes effect once.** A change names the call that asked for it, and every replica remembers the calls of
//! the last minutes ([`RecentCalls`]). A repeated write is not executed again, and gets its [first response](rebuild_output).
//!
//! **Indexes follow the changes.** Entries of local indexes are derived when a change is applied, and stored with the item;
//! changes of global indexes are sent to their own tables (`index`). Vector indexes are derived like local ones (`vectors`), and
//! searched page by page (`nearest`).
//!
//! **Readers continue where they were.** The checkpoints of triggers and consumers in the partition's shards are kept in the
//! same log ([`Checkpoints`]).
//!
//! **A split seals the partition.** Its log then takes no more changes, and its children start from its state (`split`).
//!
//! **Bytes, not trees.** Items are equal if their canonical bytes are (`model::codec`), so "changes nothing" is a
//! memcmp, by value: 1 and 1.0 are the same. Conditions, filters and projections work on the stored bytes, where they
//! find a few attributes faster than the item could be decoded. Only an update decodes an item, and only the one it
//! changes. The price: each of them must mean the same on bytes as on values. `expression` tests that.
//!
//! **Sizes** are DynamoDB's (names and values), not those of the encoded bytes, and always of the whole item, whatever
//! a read returns of it. They end pages and determine capacity [`Units`]. Measuring an item walks over it, so a
//! truncated or torn item is an [`Error`]. Texts and numbers are not checked: the layers below have checksums.
//!
//! Deliberately absent: IO, clocks, async, Raft; `now` and the view are arguments. Also the validation of requests:
//! that a put is a valid item, that an update leaves the key alone, or that a filter is allowed is checked before there
//! is a [`Write`] or a [`Select`].

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // a new variant needs a decision wherever it matters

mod apply;
mod attempt;
mod calls;
mod capacity;
mod collection;
mod decision;
mod due;
pub mod entry;
mod error;
mod evaluate;
mod expiry;
mod index;
mod nearest;
mod observer;
mod overlay;
mod range;
mod read;
mod readers;
mod split;
mod stored;
mod traces;
mod transaction;
mod vectors;
mod view;
mod weights;
mod write;

pub use crate::model::id::DueTicket;
pub use crate::model::index::{Expiry, Index, IndexLocation, Indexes};
pub use apply::{ApplyOutcome, ShardState, State, record_calls};
pub use attempt::{StepContext, TransactionAttempt};
pub use calls::{CallsPage, RecentCalls};
pub use capacity::{Units, read_units, write_units};
pub use collection::{CollectionResize, collection_bytes, collection_key};
pub use decision::{DECISION_RETENTION_MS, Decision, DecisionKeys, former_decisions, is_old_decision};
pub use due::{DueChange, DueChanges};
pub use entry::{
    Change, Control, Entry, ExpiredRecords, IndexFeedOrigin, IndexFeedPosition, Offload, Offset, SideEffects,
};
pub(crate) use entry::{ExpiryBackfill, TransactionPart};
pub use error::Error;
pub use evaluate::{Evaluation, ItemWriteOutput, WriteRejection, evaluate, rebuild_output};
pub use expiry::{EXPIRY_PAST_SECS_MAX, backfill_expiry, expired_item, expiry_secs, stale_expiry_keys};
pub use index::{
    HistoryStart, IndexFeedBatch, IndexSize, IndexState, are_too_large, check_put, index_entries,
};
pub use nearest::{Nearest, Neighbor, NeighborPage, VectorSearch, search_page};
pub use observer::{CommittedEntry, Observer};
pub use overlay::Overlay;
pub use range::{
    KeyRange, LOCAL_INDEXES_MAX, Space, StartKeyError, all_ranges, check_start, index_range, is_vector_key,
    item_key, part_of, query_range, range_after, range_of, segment_of_hash, segment_range, stored_in,
    stored_key, table_and_hash, table_range, vector_range,
};
pub use read::{Fetch, Page, PageLimits, ProjectedItem, Select, find, get, page};
pub use readers::{Checkpoint, Checkpoints, ReaderId, lane_of};
pub use split::{Birth, Recount, Seal, Share, recount};
pub use stored::stored_item;
pub use traces::{Traces, decided_about_ms};
pub use transaction::{
    CancelReason, Commit, Lock, StepResult, TransactionStep, evaluate_step, lock_of, read_lock,
};
pub use vectors::{VectorStep, VectorWork, check_vectors, next_vector_step};
pub use view::{Batch, Span, View, Visit};
pub use weights::Weights;
pub use write::{CallAttempt, ReturnImage, Write, WriteAction};

#[cfg(test)]
mod index_test;
#[cfg(test)]
mod reads_test;
#[cfg(test)]
mod script_test;
#[cfg(test)]
mod store_test;
#[cfg(test)]
mod vectors_test;
#[cfg(test)]
mod writes_test;
