//! The interface of the item store, the same for every engine.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use watertable_core::{
    model::id::GroupId,
    partition::{Batch, Span, View},
};

use super::{Error, Repair};

/// The items of all groups of a node, and each group's state. Reading it directly ([`View`]) reads the live items: a
/// single `get` or `range` sees only whole batches, but there may be a commit between two of them.
///
/// One thread at a time writes for a group; different groups may write at once. Their key ranges do not overlap.
pub trait Items: View<Error = Error> + Send + Sync + 'static {
    /// Stores a batch and its group's new state atomically, even if there is a crash. Not durable until the next
    /// [`flush`](Self::flush), but a crash always leaves a prefix of the commits, in their order.
    fn commit(&self, batch: Batch) -> Result<(), Error> {
        self.commit_many(vec![batch])
    }

    /// Stores several batches, of one group or of many, as one atomic write: cheaper than one at a time. If two write
    /// the same key or the same state, the later one wins.
    fn commit_many(&self, batches: Vec<Batch>) -> Result<(), Error>;

    /// The state of the group's last committed batch. `None` if the group was never here, was removed, or
    /// its import is not finished: it must be imported, or replayed from the beginning of its log.
    fn state(&self, group: GroupId) -> Result<Option<Bytes>, Error>;

    /// The state that the group would have after a loss of power. `None` if it would have none, or the engine cannot tell.
    fn flushed_state(&self, group: GroupId) -> Result<Option<Bytes>, Error>;

    /// How long a flush that is not urgent should be put off, because the store does one by itself when that pays.
    fn flush_delay(&self) -> Duration;

    /// The groups that have a state, in ascending order.
    fn groups(&self) -> Result<Vec<GroupId>, Error>;

    /// Makes everything committed before this call survive a loss of power. Blocks until the disk has synced.
    fn flush(&self) -> Result<(), Error>;

    /// A consistent view of everything committed so far: items and states of all groups as of one moment. Cheap to
    /// open, but close it soon: on sled it may expire ([`Error::ViewExpired`]), on fjall it holds back compaction.
    fn view(&self) -> Result<Arc<dyn ItemsView>, Error>;

    /// Like [`view`](Self::view), for a search. Ranges of vectors that are read repeatedly are kept in a cache of their own.
    fn vector_view(&self) -> Result<Arc<dyn ItemsView>, Error>;

    /// Begins to replace all items in `ranges` and the state of `group`. Until
    /// [`import_finish`](Self::import_finish) the group has no state and its ranges read as empty, live and in views
    /// opened meanwhile; views opened before keep what they saw. Deletes the old items, so it may take a while. Calling
    /// it again starts the import anew.
    ///
    /// A crash before the finish is durable leaves one of two things after the next open: the group as it was before
    /// this call (if not even the beginning reached the disk), or no state and no items. Never a part of the new items,
    /// never a mixture.
    fn import_begin(&self, group: GroupId, ranges: &[Span]) -> Result<(), Error>;

    /// Whether an unfinished import or removal hides a part of these ranges. Damage can make that last.
    fn hides(&self, ranges: &[Span]) -> bool;

    /// Adds items to the group's import, in any order; an item added twice counts once. A few hundred KiB at
    /// a time is a good size.
    fn import_chunk(&self, group: GroupId, items: &[(Bytes, Bytes)]) -> Result<(), Error>;

    /// Ends the import: the items and `state` become visible together, and are durable when this returns.
    fn import_finish(&self, group: GroupId, state: Bytes) -> Result<(), Error>;

    /// Deletes the state of `group` and the items in `ranges`, because the replica leaves. The items vanish at once; an
    /// unfinished import is given up. After a crash in the middle, the next open completes the removal. Durable with the
    /// next [`flush`](Self::flush).
    fn remove(&self, group: GroupId, ranges: &[Span]) -> Result<(), Error> {
        self.remove_begin(group, ranges)?;
        self.remove_finish(&[group], &|| true)
    }

    /// The quick first half of [`remove`](Self::remove). Once it is flushed, a crash cannot leave the items behind.
    fn remove_begin(&self, group: GroupId, ranges: &[Span]) -> Result<(), Error>;

    /// The second half, which deletes the items. That is much faster for neighbouring groups together than for one at a
    /// time. While `is_urgent` is false, it pauses often, so that clients do not feel it.
    fn remove_finish(&self, groups: &[GroupId], is_urgent: &dyn Fn() -> bool) -> Result<(), Error>;

    /// Whether removed items may still take space, so that [`reclaim`](Self::reclaim) should be called. Never blocks.
    fn has_garbage(&self) -> bool;

    /// Takes one short step towards returning the space of removed items to the file system.
    fn reclaim(&self) -> Result<Reclaimed, Error>;

    /// Takes one short step of a *purge*, and returns whether that is complete. The files then hold nothing that was deleted or
    /// overwritten by a commit which was flushed before its first step. The new files may take `room_bytes` beside the old ones.
    /// After an error, the next step begins a new purge. sled cannot purge, and does nothing.
    fn purge(&self, room_bytes: u64) -> Result<bool, Error>;

    /// How much free space the store's work in the background may need soon, bytes. Never blocks.
    fn reserve_bytes(&self) -> u64;

    /// Why that work fails at present, if it does. Never blocks.
    fn trouble(&self) -> Option<Trouble>;

    /// Whether so many commits wait to be written to disk that new writes should be refused. Never blocks.
    fn is_behind(&self) -> bool;

    /// While commits are being written to disk in small steps, the number of the step. If it stays the same, the disk hangs. Never
    /// blocks.
    fn flush_step(&self) -> Option<u64>;

    /// Whether reads are likely to wait for the disk at present. Each of them then takes a thread. Never blocks.
    fn is_cold(&self) -> bool;

    /// Whether some items may be unreadable: the store has been found damaged, also before it was last opened, and is not
    /// repaired yet.
    fn is_damaged(&self) -> bool;

    /// The interface for repairs.
    fn repair(&self) -> &dyn Repair;

    /// Makes the next open quarantine the store and begin with an empty one.
    fn condemn(&self) -> Result<(), Error>;

    /// About how many bytes the items take on disk.
    fn size_bytes(&self) -> u64;
}

/// The result of a step of [`Items::reclaim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reclaimed {
    /// The work is under way: call again in a moment.
    Partly,
    /// It is not worth its cost yet, or cannot be done now.
    Later,
    /// The space of so many bytes of items was returned.
    Done(u64),
}

/// Why a store cannot write in the background, by what its node does next.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trouble {
    /// The disk has no room. The store tries again by itself: refuse writes meanwhile.
    Full,
    /// Its files are damaged: see [`Items::is_damaged`].
    Damaged,
    /// The disk has failed, for this reason: stop the process.
    Failed(String),
}

impl Trouble {
    /// What an error means. `None`: too many files are open, which passes.
    pub(super) fn of(error: &Error) -> Option<Self> {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        match error {
            Error::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded) => {
                Some(Self::Full)
            }
            Error::Io { source, .. } if watertable_platform::is_out_of_files(source) => None,
            _ => Some(Self::lasting(error)),
        }
    }

    /// What an error means for a store that cannot try again.
    pub(super) fn lasting(error: &Error) -> Self {
        match error {
            Error::Io { source, .. } => Self::Failed(format!("{error}: {source}")),
            Error::Corrupt { .. } => Self::Damaged,
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// All items and states as of one moment.
pub trait ItemsView: View<Error = Error> + Send + Sync + 'static {
    /// The state of the group's last batch the view sees.
    fn state(&self, group: GroupId) -> Result<Option<Bytes>, Error>;

    /// The groups that had a state, in ascending order.
    fn groups(&self) -> Result<Vec<GroupId>, Error>;
}
