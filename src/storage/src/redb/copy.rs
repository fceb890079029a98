//! A copy of redb's file without its free pages, made in steps while the store is in use.
//!
//! Rounds go into both files meanwhile. The copy gets the store's name only when it is complete and durable, so a crash
//! leaves one whole file or the other.

use std::ops::Bound;

use ::redb::{Database, ReadOnlyTable};

use super::{TABLE, begin};
use crate::{batch::SCALE, directory::Temporary};

/// How much one step copies. Rounds wait for it, and syncs of the log for its sync.
const STEP_BYTES: usize = 4 * 1024 * 1024 / SCALE;

/// An unfinished copy.
pub(crate) struct FileCopy {
    pub database: Database,
    /// The garbage that it leaves behind, bytes.
    pub garbage_bytes: u64,
    /// The free space of the disk when it began.
    pub free_bytes: u64,
    /// The last key copied.
    last: Option<Vec<u8>>,
    _file: Temporary,
}

impl FileCopy {
    pub(crate) fn new(database: Database, file: Temporary, garbage_bytes: u64, free_bytes: u64) -> Self {
        Self { database, garbage_bytes, free_bytes, last: None, _file: file }
    }

    /// Copies the next items of the store's present table, as they are sealed. Returns whether they were the last.
    pub(crate) fn step(
        &mut self,
        from: &ReadOnlyTable<&'static [u8], &'static [u8]>,
    ) -> Result<bool, ::redb::Error> {
        let after = self.last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut pairs = from.range_owned((after, Bound::<&[u8]>::Unbounded))?;
        let transaction = begin(&self.database)?;
        let (mut table, mut bytes) = (transaction.open_table(TABLE)?, 0);
        while bytes < STEP_BYTES
            && let Some((key, value)) = pairs.next().transpose()?
        {
            table.insert(key.value(), value.value())?;
            bytes += key.value().len() + value.value().len();
            if bytes >= STEP_BYTES {
                self.last = Some(key.value().to_vec());
            }
        }
        drop(table);
        transaction.commit()?;
        Ok(bytes < STEP_BYTES)
    }
}
