//! Chooses the blobs that a merge writes anew, so that files that are mostly garbage can be deleted.
//!
//! fjall can do that itself, but without a limit: after many deletions, every merge could need more room than the disk has.

use std::{collections::BTreeMap, sync::Arc};

use lsm_tree::Result;

use super::levels::Levels;
use crate::batch::SCALE;

/// A merge may move this much, or as much as the store has in tables, if that is more.
const BUDGET_BYTES_MIN: u64 = 384 * 1024 * 1024 / SCALE as u64;
/// It needs so many times the room of what it moves.
pub(crate) const ROOM_FACTOR: u64 = 4;

/// How much of a file must be garbage for its live blobs to be moved.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Threshold {
    #[default]
    Half,
    /// After a removal, whose space is expected back.
    Eighth,
    /// For a purge: one dead blob is enough in the files with lower numbers.
    AnyBelow(u64),
}

impl Threshold {
    fn is_reached(self, file: &Candidate) -> bool {
        let divisor = match self {
            Self::Half => 2,
            Self::Eighth => 8,
            Self::AnyBelow(number) => return file.number < number,
        };
        divisor * file.bytes.saturating_sub(file.live_bytes) >= file.bytes
    }
}

/// The blob files that one merge empties, as far as its tables point into them.
pub(crate) struct Relocation {
    levels: Arc<Levels>,
    /// The garbage in each of them, by number.
    files: BTreeMap<u64, u64>,
}

/// A blob file that has garbage.
struct Candidate {
    number: u64,
    bytes: u64,
    live_bytes: u64,
}

impl Relocation {
    /// `None`: no file is worth it, or there is no room. Reads the disk for each table and file.
    pub(crate) fn plan(levels: Arc<Levels>, threshold: Threshold, room_bytes: u64) -> Result<Option<Self>> {
        let budget_bytes = moved_bytes_max(&levels).min(room_bytes / ROOM_FACTOR);
        let files = choose(candidates(&levels)?, threshold, budget_bytes);
        Ok((!files.is_empty()).then_some(Self { levels, files }))
    }

    /// Whether the blob at a key is to be moved. A merge does not tell where that is, so the newest one counts. If the merge has
    /// an older one, moving it does no harm.
    pub(crate) fn includes(&self, key: &[u8]) -> Result<bool> {
        Ok(self.levels.blob_file_of(key)?.is_some_and(|number| self.files.contains_key(&number)))
    }

    /// Those files, and the garbage in each.
    pub(crate) fn into_files(self) -> BTreeMap<u64, u64> {
        self.files
    }
}

/// How many bytes of blobs one merge moves at most.
pub(crate) fn moved_bytes_max(levels: &Levels) -> u64 {
    levels.table_bytes().max(BUDGET_BYTES_MIN)
}

fn candidates(levels: &Levels) -> Result<Vec<Candidate>> {
    let mut live = BTreeMap::<u64, (u64, u64)>::new();
    for table in levels.tables() {
        for link in table.list_blob_file_references()?.unwrap_or_default() {
            let (count, bytes) = live.entry(link.blob_file_id).or_default();
            *count += link.len as u64;
            *bytes += link.on_disk_bytes;
        }
    }
    let mut candidates = Vec::new();
    for file in levels.blob_files() {
        if let Some(&(_, live_bytes)) = live.get(&file.id()).filter(|(count, _)| *count < file.len()) {
            candidates.push(Candidate {
                number: file.id(),
                bytes: file.path().metadata()?.len(),
                live_bytes,
            });
        }
    }
    Ok(candidates)
}

/// The emptiest of the files that have enough garbage, while their live blobs fit the budget.
fn choose(mut candidates: Vec<Candidate>, threshold: Threshold, mut budget_bytes: u64) -> BTreeMap<u64, u64> {
    candidates.retain(|file| threshold.is_reached(file));
    candidates.sort_by_key(|file| 1000 * file.live_bytes / file.bytes.max(1));
    let fitting = candidates.iter().map_while(|file| {
        budget_bytes = budget_bytes.checked_sub(file.live_bytes)?;
        Some((file.number, file.bytes - file.live_bytes))
    });
    fitting.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_emptiest_files_come_first_within_the_budget() {
        let chosen = |budget| {
            let files =
                [50, 51, 10, 30].map(|live_bytes| Candidate { number: live_bytes, bytes: 100, live_bytes });
            Vec::from_iter(choose(files.into(), Threshold::Half, budget).into_keys())
        };
        assert_eq!([1000, 89, 9].map(chosen), [vec![10, 30, 50], vec![10, 30], vec![]]);
    }
}
