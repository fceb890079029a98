//! The interface by which a node repairs its item store while the store is in use.
//!
//! ```text
//!              a read fails             salvage                    refill
//!   intact ─────────────────► damaged files ─────► new files, holes ─────► intact
//!      └──────────────────────── distrust ──────────────────┘
//! ```
//!
//! No engine can delete or merge a block that it cannot read. So a *salvage* copies everything that can be read into new files.
//! What cannot be read becomes a *hole* (`holes`). A *refill* then fetches only the items of the holes from other replicas. The
//! old files are deleted once no hole is left.
//!
//! If the damage of all replicas overlaps, none can refill a hole. The copy is then *filled* before it is put in use, with the
//! items that any replica can still read by their keys (`store::readable`). If some items have no good copy at all, the damaged files
//! stay in use. The copy then serves the reads outside of its holes (`stitched`).

use std::sync::Arc;

use bytes::Bytes;
use watertable_core::{model::id::GroupId, partition::Span};

use super::{Error, ItemsView};

/// Repairs a store. One thread at a time salvages or refills. All calls may wait for the disk, unless they say otherwise.
pub trait Repair {
    /// Whether the engine's files have been found damaged, also before the store was last opened. Never blocks.
    fn has_damaged_files(&self) -> bool;

    /// Whether what the damaged files cannot read now stays unreadable. That is not so if the disk has refused a read, because the disk
    /// may recover. Neither is it so for an engine whose next start may restore a block. Never blocks.
    fn is_damage_final(&self) -> bool;

    /// The holes, in the order of their keys. Never blocks.
    fn holes(&self) -> Vec<Span>;

    /// The holes, and the keys at which reads have met damaged files. Never blocks.
    fn unreadable(&self) -> Vec<Span>;

    /// Whether the engine can be salvaged. Never blocks.
    fn can_salvage(&self) -> bool;

    /// Takes one short step of a salvage, and begins one if none is under way. `groups` must include all that have a state.
    /// After an error the salvage is cancelled, and the store is as it was.
    fn salvage(&self, groups: &[GroupId]) -> Result<Salvaged, Error>;

    /// The holes that the new files have, if a salvage has copied everything, so that its next step puts them in use.
    fn coming_holes(&self) -> Option<Vec<Span>>;

    /// Adds items to the coming holes of a salvage's copy. The rules of [`finish_refill`](Self::finish_refill) apply, but no hole ends.
    fn fill_copy(&self, items: &[(Bytes, Bytes)]) -> Result<bool, Error>;

    /// A view of a salvage's copy. In the coming holes, it shows what has been filled in or written.
    fn view_of_copy(&self) -> Option<Arc<dyn ItemsView>>;

    /// Ends the coming holes in these ranges, because the copy has all their items.
    fn close_coming_holes(&self, ranges: &[Span]);

    /// Ends the coming holes that lie outside of these ranges, because no replica here has their keys.
    fn close_coming_holes_outside(&self, owned: &[Span]);

    /// Lets a complete copy serve the reads outside of its coming holes, while the damaged files stay in use. Call it again after
    /// closing holes. It does nothing if the store is too busy at the moment. The copy must then be [verified](Self::verify_copy) before it is put in use.
    ///
    /// Returns `false` if the copy has missed a write, or is damaged itself. The caller then cancels the salvage.
    fn read_from_copy(&self) -> bool;

    /// Takes one short step of the verification of a copy that has waited. Returns how many bytes were read. `None`: nothing is
    /// left to verify. After an error the salvage is cancelled.
    fn verify_copy(&self) -> Result<Option<usize>, Error>;

    /// Whether an import into these ranges would stay clear of the damage, and the damaged files still take writes.
    fn can_replace(&self, ranges: &[Span]) -> bool;

    /// Cancels a salvage if one is under way, and deletes its files. If a view still reads those files, a later call deletes them.
    fn cancel_salvage(&self);

    /// Whether files that a salvage has replaced may still be on the disk. Never blocks.
    fn has_replaced_files(&self) -> bool;

    /// Deletes those files, unless there are holes, or a view still uses the files.
    fn delete_replaced_files(&self) -> Result<(), Error>;

    /// Makes holes of ranges whose items can be read, but are wrong. Durable when this returns.
    fn distrust(&self, ranges: &[Span]) -> Result<(), Error>;

    /// Ends the holes that lie outside of these ranges, because no replica here has their keys.
    fn forget_holes_outside(&self, owned: &[Span]) -> Result<(), Error>;

    /// Lets reads see what is left in the holes, until the store is opened again. For a recovery, which has no other replica.
    fn ignore_holes(&self);

    /// The same for good. Durable with the next flush.
    fn end_holes(&self) -> Result<(), Error>;

    /// Begins to note which keys of a range are written. Returns `false` if the store is too busy at the moment.
    fn begin_refill(&self, range: &Span) -> bool;

    /// Replaces the items of a range, and ends its hole. The range must be a part of the one in
    /// [`begin_refill`](Self::begin_refill). Keys that were written since then keep their values. So `items` must be as of
    /// a commit between that call and this one. Returns `false` if the refill must begin again.
    fn finish_refill(&self, range: &Span, items: &[(Bytes, Bytes)]) -> Result<bool, Error>;

    /// The first items of a range that can be read by their keys, also where a read of the range fails. The page leaves out all other
    /// items without notice. It has about `bytes_max` bytes at most. Each value is as of some moment during the call.
    fn readable_items(&self, range: &Span, bytes_max: usize) -> Result<ItemPage, Error>;

    /// Where the hole or the damage ends that makes a read from this key on fail. `None`: it has no end.
    fn next_readable(&self, from: &Bytes) -> Result<Option<Bytes>, Error>;

    /// Compares the file that follows `after` with its checksum. `None`: there are no more. An engine without checksums of
    /// whole files has none: reading its items checks their pages. The encrypted store checks its spare blocks here.
    fn verify_file(&self, after: Option<FileId>) -> Result<Option<VerifiedFile>, Error>;
}

/// The first items of a range.
#[derive(Debug)]
pub struct ItemPage {
    /// Keys and values, in the order of the keys.
    pub items: Vec<(Bytes, Bytes)>,
    /// The page covers the range up to here.
    pub end: Option<Bytes>,
}

/// The result of a step of a salvage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Salvaged {
    /// So many bytes were copied, perhaps none: call again.
    Partly(usize),
    /// The store uses the new files.
    Wholly,
}

/// Orders the files of a store: their kind, and their number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileId(pub(crate) u8, pub(crate) u64);

/// A file that matches its checksum.
#[derive(Clone, Copy, Debug)]
pub struct VerifiedFile {
    /// Where to continue.
    pub id: FileId,
    /// Its size.
    pub bytes: u64,
}
