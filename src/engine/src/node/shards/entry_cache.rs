//! Entries that were decompressed lately. The live readers of a shard want the same ones at about the same time, and a reader
//! with small pages wants one many times.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use watertable_core::{model::Corrupt, partition::entry};

const BYTES_MAX: usize = 8 << 20;
/// What an entry takes besides its bytes.
const OVERHEAD_BYTES: usize = 256;

/// Entries are found by their content, so nothing that happens to a log can make one stale.
#[derive(Default)]
pub(crate) struct EntryCache(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    by_compressed: BTreeMap<Bytes, Bytes>,
    oldest_first: VecDeque<Bytes>,
    bytes: usize,
}

impl EntryCache {
    /// Like [`entry::decompress`].
    pub(crate) fn decompress(&self, logged: Bytes) -> Result<Bytes, Corrupt> {
        if !entry::is_compressed(&logged) || cost(&logged) > BYTES_MAX {
            return entry::decompress(logged);
        }
        if let Some(plain) = self.entries().by_compressed.get(&logged) {
            return Ok(plain.clone());
        }
        let compressed = Bytes::copy_from_slice(&logged); // it may be a part of a large read
        let plain = entry::decompress(logged)?;
        self.entries().insert(compressed, plain.clone());
        Ok(plain)
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock()
    }
}

impl Entries {
    fn insert(&mut self, compressed: Bytes, plain: Bytes) {
        if self.by_compressed.insert(compressed.clone(), plain).is_none() {
            self.bytes += cost(&compressed);
            self.oldest_first.push_back(compressed);
        }
        while let Some(oldest) = self.oldest_first.pop_front_if(|_| self.bytes > BYTES_MAX) {
            self.bytes -= cost(&oldest);
            self.by_compressed.remove(&oldest);
        }
    }
}

fn cost(compressed: &[u8]) -> usize {
    OVERHEAD_BYTES + compressed.len() + entry::uncompressed_len(compressed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_share_one_copy_until_newer_entries_need_the_room() {
        let cache = EntryCache::default();
        let read = |byte| cache.decompress(entry::compress(vec![byte; BYTES_MAX / 3].into())).unwrap();
        let first = read(1);
        assert!(read(2) == vec![2; BYTES_MAX / 3]);
        assert_eq!(read(1).as_ptr(), first.as_ptr());
        read(3);
        assert_ne!(read(1).as_ptr(), first.as_ptr());
    }
}
