//! Counts the items that replace an earlier one, in bounded memory.

use std::collections::HashSet;

use watertable_core::model::ItemKey;
use xxhash_rust::xxh3::xxh3_64;

/// As many as fit a hash table of 2^20 slots, which takes 9 MiB.
const KEYS_MAX: usize = 900_000;

/// Remembers the hashes of keys. When there are too many, it keeps only those with one more leading zero bit, and counts
/// each of their repeats twice as much. So a file without duplicates never seems to have any.
#[derive(Debug, Default)]
pub struct Duplicates {
    hashes: HashSet<u64>,
    zero_bits: u32,
    count: u64,
}

impl Duplicates {
    /// Notes that an item was put.
    pub fn put(&mut self, key: &ItemKey) {
        let hash = xxh3_64(key.as_bytes());
        if hash.leading_zeros() >= self.zero_bits && !self.hashes.insert(hash) {
            self.count += 1 << self.zero_bits;
        }
        if self.hashes.len() > KEYS_MAX {
            self.zero_bits += 1;
            self.hashes = self.hashes.drain().filter(|hash| hash.leading_zeros() >= self.zero_bits).collect();
        }
    }

    /// Notes that an item was deleted.
    pub fn delete(&mut self, key: &ItemKey) {
        self.hashes.remove(&xxh3_64(key.as_bytes()));
    }

    /// How many items replaced an earlier one.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Whether the count comes from a sample of the keys.
    pub fn is_estimate(&self) -> bool {
        self.zero_bits > 0
    }
}
