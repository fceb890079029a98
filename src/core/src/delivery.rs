//! How the records of a stream are delivered to functions: filters, batches, retries, the meaning of responses, and the
//! report on records that are given up. The semantics are those of AWS Lambda's event source mappings. Webhooks have
//! a few rules of their own: see [`FailureCause`].
//!
//! ```text
//!   record ──► Filter ──► event (its JSON, once) ──► Lane: batches, retries, halves, windows ──► call, or give up
//!                                                      ▲                    │ progress: kept in the shard's log
//!                                                      └── Verdict ◄── FunctionResponse
//! ```
//!
//! - [`Settings`] are a trigger's settings, with their limits. A [`Lane`] carries them out: it is given the records
//!   read, the time and the responses, and decides the next step.
//! - A lane delivers records in order and skips none. What is saved of it ([`LaneProgress`]) is enough for another
//!   node to continue with the same batches and counts of attempts.
//! - [`Turns`] keep the calls of all lanes, on all nodes, within a trigger's [`CallLimit`].
//!
//! A [`Filter`] is a few patterns in the language of AWS Lambda's event filtering, which is EventBridge's ("event
//! ruler"). A [`Subject`] is a record seen as the event Lambda would deliver for it. A record passes if any pattern
//! matches, or if there are no patterns.
//!
//! Invariants of filters:
//! - The event is never built in order to match it. A pattern reads the stored images in place, and only along the
//!   names that it mentions. Nothing is allocated for a record, unless a binary value is compared as text, or
//!   dots give several attributes the same path.
//! - Matching never panics, whatever the pattern and the stored bytes. Damaged bytes give `Corrupt` if they are read,
//!   and go unnoticed if they are skipped.
//! - Time is bounded by the size of the pattern times the size of what it names in the record.
//!
//! Where AWS's documents, its library and behaviour recorded from AWS differ, the recorded behaviour decides:
//! - `exists` applies to leaves only. An attribute is an object, `{"S": ..}`: so `{"k": [{"exists": true}]}` never
//!   matches and `{"k": [{"exists": false}]}` always does. The useful form is `{"k": {"S": [{"exists": true}]}}`.
//! - The `N` of an attribute is text: `numeric` and literal numbers never match it, and `anything-but` with numbers
//!   always does. What is a number in the event is compared by value.
//! - Arrays disappear from paths. Everything that a pattern says below one list must hold for one element. What must
//!   be absent must be absent from that element, or from all elements if the pattern says nothing else there; in
//!   AWS's library this depends on the alphabetical order of the names.
//! - `$or` needs at least two objects, none of which names an operator at its top; otherwise it is an ordinary name.
//!   Fields beside it must match as well, even if a branch has the same name: in AWS's library the branch would
//!   replace them.
//! - A path is its names joined by dots: `{"a.b": ..}` and `{"a": {"b": ..}}` mean the same, and both match an attribute
//!   that is named `a.b`.
//! - `cidr` matches the whole network, whichever of its addresses is written.
//!
//! Two extensions beyond AWS, which rejects the first and never matches the second:
//! - `{"decimal": [">", "100.5", "<=", "1e3"]}` where `numeric` could stand: compares `N`, members of `NS` and the
//!   event's own numbers exactly, as DynamoDB does. Bounds are texts or numbers.
//! - `"changed": ["price", "stock"]` at the top of a pattern, or of a branch of `$or` there: at least one of these
//!   attributes differs between the old and the new image. An item that does not exist has no attributes. It never
//!   matches if the stream does not show both images: check [`Filter::needs_both_images`] and reject such a filter.
//!
//! Deliberately absent: reading logs, calling functions, clocks; the wire forms of settings.
//!
//! Decision: a pattern becomes a tree, not an automaton over many patterns as in AWS's library: a stream has few
//! patterns, and most records are decided by a name and one attribute. Its price: patterns are tried one after the
//! other. A `$or` stays a choice in the tree; it is multiplied out, within a limit, only where two parts of a pattern
//! concern the same list.

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // a new variant is decided on wherever it matters

mod address;
#[cfg(test)]
mod agreement_test;
mod copy;
mod event;
mod headers;
mod lane;
mod matching;
mod mistakes;
mod operator;
mod pattern;
mod progress;
mod response;
mod settings;
pub mod signature;
mod subject;
mod text;
mod turns;

pub use address::{has_hidden_parts, hide_secrets_of, origin_of, shown_address};
pub use copy::{Copier, CopyNeed, CopyStep, ITEMS_PER_PAGE_MAX, ItemPage};
pub use event::{DiscardReport, RecordFormat, RecordNames, event_of};
pub use headers::{Headers, parse_headers};
pub use lane::{BATCH_BYTES_MAX, Batch, DiscardReason, Lane, LaneAction, LaneRecord, LaneSettings};
pub use mistakes::mistake_in;
pub use pattern::{Filter, covers};
#[cfg(test)]
pub(crate) use progress::BatchProgress;
pub use progress::{CopyProgress, LaneProgress};
pub use response::{
    CallFailure, FailureCause, FunctionResponse, InvokeProtocol, Reports, ResponseContext, Verdict,
};
pub use settings::{
    Concurrency, Destination, InertSettings, OUTAGE_MS_DEFAULT, Secret, Settings, SettingsError,
    TIMEOUT_MS_MAX, check_target,
};
pub use subject::{Identity, Subject};
pub use turns::{CallLimit, CallPhase, TURN_RENEWAL_MS, TurnRequest, Turns};
