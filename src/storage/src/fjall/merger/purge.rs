//! Rewrites fjall's files so that they keep no deleted or overwritten value.
//!
//! One merge of all tables drops the old values from the tables, and the deleted keys. It also shows which blobs are garbage. Further
//! merges then empty each blob file that has any. Ordinary merges run in between.
//!
//! No smaller merge would do. Keys are hashed, so a few recent deletions touch every table, and fjall lets nobody choose tables.

use std::io;

use super::{Failure, Merger, Shared};
use crate::{
    Error, Trouble,
    fjall::relocation::{Threshold, moved_bytes_max},
    space::ensure_purge_fits,
};

/// How far a purge has come.
#[derive(Default)]
pub(super) enum Purge {
    #[default]
    Idle,
    Tables,
    /// The blob files with lower numbers may still have old values.
    BlobsBelow(u64),
    /// The result, until the caller has got it.
    Ended(Result<(), Error>),
}

impl Merger {
    /// Begins a purge unless one is under way. Returns whether it is complete.
    pub(crate) fn purge(&self, room_bytes: u64) -> Result<bool, Error> {
        let mut state = self.shared.state();
        state.purge_room_bytes = room_bytes;
        match std::mem::take(&mut state.purge) {
            Purge::Ended(result) => return result.map(|()| true),
            _ if state.trouble.is_some() => {
                let source = io::Error::other("its merges fail");
                return Err(Error::Io { doing: "purge its files", source });
            }
            Purge::Idle => {
                state.purge = Purge::Tables;
                state.is_due = true;
                self.shared.changed.notify_all();
            }
            under_way => state.purge = under_way,
        }
        Ok(false)
    }
}

impl Shared {
    /// Does the next merge of the purge, if one is under way.
    pub(super) fn advance_purge(&self) {
        let below = match self.state().purge {
            Purge::Idle | Purge::Ended(_) => return,
            Purge::Tables => None,
            Purge::BlobsBelow(number) => Some(number),
        };
        let merged = self.purge_merge(below);
        let mut state = self.state();
        state.is_due = true;
        state.purge = merged.unwrap_or_else(|(error, _)| {
            // Writes need not wait for this merge to find room.
            let trouble = Trouble::of(&error).filter(|trouble| *trouble != Trouble::Full && !state.stopping);
            state.trouble = state.trouble.take().max(trouble);
            Purge::Ended(Err(error))
        });
    }

    /// Returns what is left to do after the merge.
    fn purge_merge(&self, below: Option<u64>) -> Result<Purge, Failure> {
        if let Some(number) = below
            && !self.has_blob_files_at(Threshold::AnyBelow(number))?
        {
            return Ok(Purge::Ended(Ok(())));
        }
        let needed_bytes = {
            let levels = self.levels.get();
            levels.table_bytes() + levels.blob_bytes().min(moved_bytes_max(&levels))
        };
        let room_bytes = self.state().purge_room_bytes;
        ensure_purge_fits(needed_bytes, room_bytes).map_err(|error| (error, 0))?;
        if let Some(number) = below {
            self.empty_blob_files(Threshold::AnyBelow(number))?;
            return Ok(Purge::BlobsBelow(number));
        }
        self.merge_all(Threshold::default())?;
        let newest = self.levels.get().blob_files().map(|file| file.id()).max();
        Ok(Purge::BlobsBelow(newest.map_or(0, |number| number + 1)))
    }
}
