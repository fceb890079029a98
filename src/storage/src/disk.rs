//! What every engine gives: ordered keys and values, atomic writes, consistent views. `store` defines the keys.

use std::ops::{Bound, ControlFlow};

use std::time::Duration;

use bytes::Bytes;
use watertable_core::partition::Visit;

use super::batch::{Bounds, Writes};
use super::{Error, FileId, Reclaimed, Trouble, VerifiedFile};

/// An open engine. The provided methods suit one that has no work in the background.
pub(super) trait Disk: Send + Sync {
    /// The live value at `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// Stores all of `writes` or, after a crash, none.
    fn write(&self, writes: Writes) -> Result<(), Error>;

    /// Like [`write`](Self::write), for a few bytes that must not wait even if the engine [is behind](Self::is_behind).
    fn write_at_once(&self, writes: Writes) -> Result<(), Error> {
        self.write(writes)
    }

    /// Makes every write so far survive a loss of power.
    fn flush(&self) -> Result<(), Error>;

    /// The value at `key` that would survive one. `None` also if the engine cannot tell.
    fn flushed(&self, _key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(None)
    }

    /// How long a flush that is not urgent should be put off, because the engine does one by itself when that pays.
    fn flush_delay(&self) -> Duration {
        Duration::ZERO
    }

    /// A view of everything written so far.
    fn view(&self) -> Box<dyn DiskView>;

    /// About how many bytes are in use.
    fn size_bytes(&self) -> u64;

    /// Deletes most of a range at once, if the engine can. Some keys may stay, also with older values. Returns `false` if
    /// it is busy, and has done nothing.
    fn drop_range(&self, _bounds: Bounds) -> Result<bool, Error> {
        Ok(true)
    }

    /// Whether the engine needs [`reclaim`](Self::reclaim).
    fn keeps_garbage(&self) -> bool {
        false
    }

    /// The bytes that a range takes in the engine's files, with its deleted and replaced values; 0 if the engine cannot tell.
    fn stored_bytes(&self, _bounds: &Bounds) -> Result<u64, Error> {
        Ok(0)
    }

    /// One step towards returning the space of `garbage_bytes` of items whose deletion is flushed.
    fn reclaim(&self, garbage_bytes: u64) -> Result<Reclaimed, Error> {
        Ok(Reclaimed::Done(garbage_bytes))
    }

    /// See [`Items::purge`](super::Items::purge).
    fn purge(&self, _room_bytes: u64) -> Result<bool, Error> {
        Ok(true)
    }

    /// How much free space the work in the background may need soon.
    fn reserve_bytes(&self) -> u64 {
        0
    }

    /// Why the work in the background fails.
    fn trouble(&self) -> Option<Trouble> {
        None
    }

    /// See [`Repair::is_damage_final`](super::Repair::is_damage_final).
    fn is_damage_final(&self) -> bool {
        false
    }

    /// See [`Repair::verify_file`](super::Repair::verify_file).
    fn verify_file(&self, _after: Option<FileId>) -> Result<Option<VerifiedFile>, Error> {
        Ok(None)
    }

    /// Whether its work in the background is far behind the writes.
    fn is_behind(&self) -> bool {
        false
    }

    /// See [`Items::flush_step`](super::Items::flush_step).
    fn flush_step(&self) -> Option<u64> {
        None
    }

    /// Whether reads are likely to wait for the disk.
    fn is_cold(&self) -> bool {
        false
    }

    /// Whether it has no files.
    fn is_in_memory(&self) -> bool {
        false
    }
}

/// The size of a value.
#[derive(Clone, Copy)]
pub(super) struct Size {
    pub bytes: usize,
    /// How much was read to learn that.
    pub read_bytes: usize,
}

impl Size {
    /// That of a value that was read.
    pub(super) fn of(value: &[u8]) -> Self {
        Self { bytes: value.len(), read_bytes: value.len() }
    }
}

/// Gets each key of a range with the size of its value, until it breaks.
pub(super) type VisitSize<'a> = dyn FnMut(&[u8], Size) -> ControlFlow<()> + 'a;

/// Gets each key of a range, until it breaks.
pub(super) type VisitKey<'a> = dyn FnMut(&[u8]) -> ControlFlow<()> + 'a;

/// An engine as of one moment.
pub(super) trait DiskView: Send + Sync {
    /// The value at `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;

    /// As [`range`](Self::range), for bounds that are not inverted.
    fn walk(&self, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error>;

    /// Visits a range in the order of its keys, or in reverse, until `visit` breaks.
    fn range(&self, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        if is_empty(&bounds) { Ok(()) } else { self.walk(bounds, reverse, visit) }
    }

    /// Visits the keys of a range in order, and reads as little of their values as the engine allows.
    fn sizes(&self, bounds: Bounds, visit: &mut VisitSize<'_>) -> Result<(), Error> {
        self.range(bounds, false, &mut |key, value| visit(key, Size::of(value)))
    }

    /// The layers of an engine that keeps the keys of one range in several places, as an LSM tree does. Other engines have none.
    fn layers(&self) -> Vec<Box<dyn Layer + '_>> {
        Vec::new()
    }
}

/// A sorted part of an engine. A read of a range merges all layers, and so fails if one of them is damaged there.
pub(super) trait Layer {
    /// Visits the keys of a range that have an entry in this layer. The entry may be outdated, or a deletion.
    fn keys(&self, bounds: Bounds, reverse: bool, visit: &mut VisitKey<'_>) -> Result<(), Error>;
}

/// Whether no key can lie in the bounds. Checked here because the engines treat an inverted range differently.
pub(super) fn is_empty(bounds: &Bounds) -> bool {
    match bounds {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(from), Bound::Included(to)) => from > to,
        (Bound::Included(from) | Bound::Excluded(from), Bound::Included(to) | Bound::Excluded(to)) => {
            from >= to
        }
    }
}
