//! Finds the hash at which a partition's bytes are best divided.

/// About this many places are compared.
const PLACES: u64 = 256;

/// Takes the items of a partition in the order of their hashes. Its memory does not grow with their number.
pub struct Weights {
    /// The least bytes between two places, unless a large item collection begins.
    step: u64,
    /// Hashes at which a cut is possible, each with the bytes before it.
    places: Vec<(u64, u64)>,
    /// The current item collection, as such a place.
    collection: Option<(u64, u64)>,
    bytes: u64,
}

impl Weights {
    /// For a partition of about this many bytes.
    pub fn new(bytes: u64) -> Self {
        Self { step: (bytes / PLACES).max(1), places: Vec::new(), collection: None, bytes: 0 }
    }

    /// Adds an item.
    pub fn add(&mut self, hash: u64, bytes: u64) {
        let collection =
            self.collection.filter(|(current, _)| *current == hash).unwrap_or((hash, self.bytes));
        self.bytes += bytes;
        let (_, placed) = self.places.last().copied().unwrap_or_default();
        if collection.1 > placed && self.bytes - placed >= self.step {
            self.places.push(collection);
        }
        self.collection = Some(collection);
    }

    /// The first hash of the upper part, as near to the middle of the bytes as item collections allow. `None`: one part would
    /// be too small to help. It needs a quarter of the bytes, or half of what a partition may have. `fullness`: how many
    /// times that the partition has.
    pub fn cut(&self, fullness: f64) -> Option<u64> {
        let smaller = |before: u64| before.min(self.bytes - before);
        let (hash, before) = self.places.iter().copied().max_by_key(|(_, before)| smaller(*before))?;
        (smaller(before) as f64 >= self.bytes as f64 * f64::min(0.25, 0.5 / fullness)).then_some(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The cut of hashes 0 to 9,999, with a byte each but for some that have more, in items of 10 bytes.
    fn cut(large: &[(u64, u64)], limit: u64) -> Option<u64> {
        let bytes = 10_000 + large.iter().map(|(_, bytes)| bytes).sum::<u64>();
        let mut weights = Weights::new(bytes);
        for hash in 0..10_000 {
            weights.add(hash, 1);
            let more = large.iter().find(|(of, _)| *of == hash).map_or(0, |(_, bytes)| bytes / 10);
            (0..more).for_each(|_| weights.add(hash, 10));
        }
        assert!(weights.places.len() <= 2 * PLACES as usize);
        weights.cut(bytes as f64 / limit as f64)
    }

    #[test]
    fn the_cut_follows_the_bytes() {
        assert!(cut(&[], 10_000).is_some_and(|hash| hash.abs_diff(5_000) < 50));
        assert!(cut(&[(10, 6_000)], 10_000).is_some_and(|hash| hash.abs_diff(2_000) < 80));
        assert!(cut(&[(7, 500_000), (8, 500_000)], 100_000).is_some_and(|hash| hash == 8));
    }

    #[test]
    fn a_large_collection_is_set_apart_only_from_enough_other_items() {
        assert_eq!(cut(&[(3_000, 500_000)], 100_000), None);
        assert_eq!(cut(&[(3_000, 500_000)], 10_000), Some(3_001));
        assert_eq!(cut(&[(7_000, 500_000)], 10_000), Some(7_000));
    }
}
