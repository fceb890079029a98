//! The chunks of the archive that readers of streams are in: a chunk has many pages of records.
//!
//! Trimming reads each chunk once, too. Those would fill the cache for good, so a chunk goes when it has been idle for a while.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

const BYTES_MAX: usize = 64 << 20;
/// A small chunk counts with this much, which keeps the list short.
const CHUNK_BYTES_MIN: usize = BYTES_MAX / 256;
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The entries of a chunk, with their indexes.
pub(super) type Entries = Arc<Vec<(u64, Bytes)>>;

/// The chunk that was used last is at the back.
#[derive(Default)]
pub(super) struct RecentChunks(Mutex<VecDeque<Chunk>>);

struct Chunk {
    path: String,
    entries: Entries,
    bytes: usize,
    used: Instant,
}

impl RecentChunks {
    pub(super) fn get(&self, path: &str) -> Option<Entries> {
        let mut chunks = self.chunks();
        let at = chunks.iter().position(|chunk| chunk.path == path)?;
        let chunk = chunks.remove(at)?;
        let entries = chunk.entries.clone();
        chunks.push_back(Chunk { used: Instant::now(), ..chunk });
        Some(entries)
    }

    pub(super) fn insert(&self, path: String, entries: Entries, bytes: usize) {
        let mut chunks = self.chunks();
        chunks.push_back(Chunk { path, entries, bytes: bytes.max(CHUNK_BYTES_MIN), used: Instant::now() });
        while chunks.iter().map(|chunk| chunk.bytes).sum::<usize>() > BYTES_MAX {
            chunks.pop_front();
        }
    }

    pub(super) fn remove_idle(&self) {
        self.chunks().retain(|chunk| chunk.used.elapsed() < IDLE_MAX);
    }

    fn chunks(&self) -> MutexGuard<'_, VecDeque<Chunk>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_chunk_stays_only_while_it_is_used() {
        let chunks = RecentChunks::default();
        let kept = |paths: [&str; 2]| paths.map(|path| chunks.get(path).is_some());
        for path in ["read", "trimmed"] {
            chunks.insert(path.to_owned(), Entries::default(), BYTES_MAX / 2);
        }
        for _ in 0..2 {
            tokio::time::advance(IDLE_MAX / 2).await;
            chunks.remove_idle();
            assert!(chunks.get("read").is_some());
        }
        assert_eq!(kept(["read", "trimmed"]), [true, false]);
        chunks.insert("large".to_owned(), Entries::default(), BYTES_MAX);
        assert_eq!(kept(["read", "large"]), [false, true]);
    }
}
