//! The log: one segmented, crash-safe log per node, shared by every Raft group on it. It knows bytes, groups, terms
//! and indexes, never items. Raft's log and the change stream are both read from here; there is no second copy of a
//! change anywhere.
//!
//! # How it works
//! All submissions wait in one queue. One writer drains it, encodes what it took into one buffer per lane, and makes
//! one positional write and one `fdatasync` per lane touched. Then it calls the callbacks (`done`), in order and
//! outside any lock. So the cost per write falls as load rises. Entries are readable from the group's in-memory
//! *tail* as soon as `append` returns; older ones are read from segments, which verifies their checksums.
//! Writes go past the system's cache (`pages`).
//!
//! ```text
//!  append ─► Group (state, tail) ─► Queue ─► Writer ─► plain/0000…12.segment ─┐ header, checkpoint, frames,
//!    ▲            ▲ runs                       ├─────► stream/000…11.segment ─┘ index and trailer when sealed
//!  read ──────────┴── older: pread ◄───────────┴─► Keeper: zeros ahead, spares, recycling
//! ```
//!
//! # Invariants
//! - `done(Ok)` means: on disk, synced. `Full` and `Closed` mean: not in the log now, though after a crash a refused
//!   append may be found as an unacknowledged suffix. After `Fatal` only the next start can tell.
//! - After a crash each group has a prefix of what was submitted for it: everything acknowledged, perhaps more. Of an
//!   append of several entries it may have only the first ones.
//! - An entry's index is the last index + 1, its term at least the last term. Release builds assert this too.
//! - Frames are numbered node-wide. One write batch puts all frames of a group into one lane (a lane change or a
//!   removal ends the batch), so a lane torn by a crash never leaves a hole in a group.
//! - A run of entries in a newer frame replaces every older entry from its first index on. So a group's index is all
//!   its runs in order of frame number, the newest winning, clipped to (floor, last]. It must then have no gap.
//! - A segment's checkpoint reflects exactly the frames with a lower number than its own, all durable. So hard state
//!   (vote, floor, last, lane) never needs an older segment.
//! - A file gets its name `*.segment` in a lane only after its header and checkpoint are synced, and the lane's
//!   previous segment is sealed and synced. So only the last segment of a lane may have a torn tail.
//! - The frames and the footer of a sealed segment never change. But unless it is the last of its lane, its file may be
//!   replaced, atomically, by one without the entries that no longer count (`compact`).
//! - The bytes of an entry that no longer counts stay in a file for `Options::erase_delay` at most, plus the time that the
//!   caller takes to call `Log::erase`.
//! - A frame's checksum covers its segment's sequence number, and each opening of the log writes under a new *life*
//!   number. So old frames in a recycled segment, or behind a cut tail, are never taken for new ones.
//!
//! # Torn tails and damage
//! Recovery cuts the last segment of a lane at its first bad frame. Every frame records where its write batch began.
//! An intact frame of a *later* batch behind the bad frame proves that the bad frame had been synced. That is damage,
//! not a torn tail: the log answers `Corrupt` and refuses to start. Damage in the very last batch of a lane looks
//! like a torn tail: only the `witness` tells them apart. Damage that an open log finds is mended (`repair`).
//!
//! # When the queue or the disk is full
//! - *Queue*: a submission blocks its thread while `queue_bytes_max` bytes or more wait to be written, for at most
//!   about one batch's write and sync. It is not refused, because a Raft storage layer treats a refused append as the
//!   end of its group. Callers that must not block check `Log::is_busy` first. `done` runs on the writer thread: keep
//!   it short. It may submit, and then never waits.
//! - *Disk*: appends fail with `Full`, the group's state returns to what is durable, reads go on. Votes, trims and
//!   other frames without entries still fit into a reserve at the end of the segment, so that trimming can free
//!   space. Appends are accepted again as soon as there is a recycled segment, or room for a new one besides
//!   `free_bytes_min`.
//! - *A failed sync*, or a write that fails for another reason than a full disk, is `Fatal`: nothing after it can be
//!   trusted, so the log accepts nothing more.
//!
//! # Deliberately absent
//! Async, compression, checksummed batches, and any knowledge of what an entry contains.
//! Time comes from `Options::clock`, only for measurements and for erasing.
//! There is no index file: the index is in the segments.
//!
//! # Price
//! A segment stays while any group has an entry in it, and compacting it means copying. That is why there are two lanes,
//! and why a group that writes little must be trimmed for the sake of the others (`Log::pinning`). An idle lane keeps a
//! last segment, even if it is empty.
//! The in-memory index takes about 80 bytes per group and segment, and 24 bytes per frame in unsealed segments.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod commit;
mod compact;
mod correction;
mod cut;
mod erase;
mod error;
mod files;
mod frame;
mod group;
mod handle;
mod keeper;
mod leftovers;
mod memory;
mod pages;
mod queue;
mod reader;
mod recover;
mod repair;
mod roll;
mod run;
mod scan;
mod segment;
mod sparse;
mod structure;
mod submit;
mod tail;
mod witness;
mod writer;

pub use erase::Erasure;
pub use error::Error;
pub use files::{File, Files, StdFiles};
pub use handle::{Clock, Done, Log, Observer, Options, Progress, Work, WriteBatch, Writing};
pub use memory::{Crash, FilesImage, MemoryFiles};
pub use repair::{Inspection, Patches, Unreadable};
pub use segment::Lane;

#[cfg(test)]
mod compact_test;
#[cfg(test)]
mod crash_test;
#[cfg(test)]
mod erase_test;
#[cfg(test)]
mod files_test;
#[cfg(test)]
mod full_test;
#[cfg(test)]
mod log_test;
#[cfg(test)]
mod repair_test;
