//! The closed set of engines: ordered keys and values, atomic writes, consistent views. `store` defines the keys.

use std::ops::Bound;

use bytes::Bytes;
use watertable_core::partition::Visit;

use super::batch::{Bounds, Writes};
use super::{
    Error, Reclaimed, Trouble,
    fjall::Fjall,
    memory::{Memory, MemoryView},
    redb::Redb,
    rounds::{Rounds, RoundsView},
    sled::{Sled, SledView},
};

/// An open engine.
pub(super) enum Disk {
    /// Log-structured merge tree.
    Fjall(Rounds<Fjall>),
    /// Copy-on-write B+ tree; its files can be encrypted.
    Redb(Rounds<Redb>),
    /// B+ tree on a log.
    Sled(Sled),
    /// A map that knows what was flushed.
    Memory(Memory),
}

impl Disk {
    /// The live value at `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match self {
            Self::Fjall(fjall) => fjall.get(key),
            Self::Redb(redb) => redb.get(key),
            Self::Sled(sled) => sled.get(key),
            Self::Memory(memory) => Ok(memory.get(key)),
        }
    }

    /// Stores all of `writes` or, after a crash, none.
    pub(crate) fn write(&self, writes: Writes) -> Result<(), Error> {
        match self {
            Self::Fjall(fjall) => fjall.write(writes),
            Self::Redb(redb) => redb.write(writes),
            Self::Sled(sled) => sled.write(writes),
            Self::Memory(memory) => {
                memory.write(writes);
                Ok(())
            }
        }
    }

    /// Deletes most of a range at once, if the engine can. Some keys may stay, also with older values.
    pub(crate) fn drop_range(&self, bounds: Bounds) -> Result<(), Error> {
        match self {
            Self::Fjall(fjall) => fjall.drop_range(bounds),
            Self::Redb(redb) => redb.drop_range(bounds),
            Self::Sled(_) | Self::Memory(_) => Ok(()),
        }
    }

    /// Whether the engine needs [`reclaim`](Self::reclaim).
    pub(crate) fn keeps_garbage(&self) -> bool {
        matches!(self, Self::Fjall(_) | Self::Redb(_))
    }

    /// One step towards returning the space of `garbage_bytes` of items whose deletion is flushed.
    pub(crate) fn reclaim(&self, garbage_bytes: u64) -> Result<Reclaimed, Error> {
        match self {
            Self::Fjall(fjall) => fjall.reclaim(garbage_bytes),
            Self::Redb(redb) => redb.reclaim(garbage_bytes),
            Self::Sled(_) | Self::Memory(_) => Ok(Reclaimed::Done(garbage_bytes)),
        }
    }

    /// How much free space the work in the background may need soon.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        match self {
            Self::Fjall(fjall) => fjall.reserve_bytes(),
            Self::Redb(redb) => redb.reserve_bytes(),
            Self::Sled(_) | Self::Memory(_) => 0,
        }
    }

    /// Why the work in the background fails.
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        match self {
            Self::Fjall(fjall) => fjall.trouble(),
            Self::Redb(redb) => redb.trouble(),
            Self::Sled(sled) => sled.trouble(),
            Self::Memory(_) => None,
        }
    }

    /// Makes every write so far survive a loss of power.
    pub(crate) fn flush(&self) -> Result<(), Error> {
        match self {
            Self::Fjall(fjall) => fjall.flush(),
            Self::Redb(redb) => redb.flush(),
            Self::Sled(sled) => sled.flush(),
            Self::Memory(memory) => {
                memory.flush();
                Ok(())
            }
        }
    }

    /// A view of everything written so far.
    pub(crate) fn view(&self) -> DiskView {
        match self {
            Self::Fjall(fjall) => DiskView::Fjall(fjall.view()),
            Self::Redb(redb) => DiskView::Redb(redb.view()),
            Self::Sled(sled) => DiskView::Sled(sled.view()),
            Self::Memory(memory) => DiskView::Memory(memory.view()),
        }
    }

    /// About how many bytes are in use.
    pub(crate) fn size_bytes(&self) -> u64 {
        match self {
            Self::Fjall(fjall) => fjall.size_bytes(),
            Self::Redb(redb) => redb.size_bytes(),
            Self::Sled(sled) => sled.size_bytes(),
            Self::Memory(memory) => memory.size_bytes(),
        }
    }
}

/// An engine as of one moment.
pub(super) enum DiskView {
    /// Its tables, and what is newer.
    Fjall(RoundsView<Fjall>),
    /// Its table, and what is newer.
    Redb(RoundsView<Redb>),
    /// The live tree and what to undo in it.
    Sled(SledView),
    /// A shared map.
    Memory(MemoryView),
}

impl DiskView {
    /// The value at `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match self {
            Self::Fjall(view) => view.get(key),
            Self::Redb(view) => view.get(key),
            Self::Sled(view) => view.get(key),
            Self::Memory(view) => Ok(view.get(key)),
        }
    }

    /// Visits a range in the order of its keys, or in reverse, until `visit` breaks.
    pub(crate) fn range(&self, bounds: Bounds, reverse: bool, visit: &mut Visit<'_>) -> Result<(), Error> {
        if is_empty(&bounds) {
            return Ok(());
        }
        match self {
            Self::Fjall(view) => view.range(bounds, reverse, visit),
            Self::Redb(view) => view.range(bounds, reverse, visit),
            Self::Sled(view) => view.range(bounds, reverse, visit),
            Self::Memory(view) => {
                view.range(bounds, reverse, visit);
                Ok(())
            }
        }
    }
}

/// Whether no key can lie in the bounds. Checked here because the engines treat an inverted range differently.
fn is_empty(bounds: &Bounds) -> bool {
    match bounds {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(from), Bound::Included(to)) => from > to,
        (Bound::Included(from) | Bound::Excluded(from), Bound::Included(to) | Bound::Excluded(to)) => {
            from >= to
        }
    }
}
