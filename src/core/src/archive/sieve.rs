//! Lets each key pass once, in bounded memory.
//!
//! Changes are read from the newest to the oldest, and the pages last, so the first image of a key is the one that counts.
//! The sieve remembers a digest of each key. If those are too many, it leaves half of them to another pass over the same
//! objects.

use std::collections::HashSet;

use xxhash_rust::xxh3::xxh3_128_with_seed;

/// A share of all keys, by their digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    seed: u64,
    first: u128,
    last: u128,
}

impl Share {
    /// All keys. With a seed that nobody can guess, nobody can make keys whose digests are equal.
    pub fn all(seed: u64) -> Self {
        Self { seed, first: 0, last: u128::MAX }
    }

    /// The digest of a key in this share.
    pub fn digest(&self, key: &[u8]) -> Option<u128> {
        Some(xxh3_128_with_seed(key, self.seed)).filter(|digest| self.contains(*digest))
    }

    /// Whether the key with this digest is in it.
    pub fn contains(&self, digest: u128) -> bool {
        (self.first..=self.last).contains(&digest)
    }

    /// Keeps one half, and returns the other.
    #[must_use]
    pub fn halve(&mut self) -> Self {
        let middle = self.first + (self.last - self.first) / 2;
        Self { first: middle + 1, last: std::mem::replace(&mut self.last, middle), ..*self }
    }
}

/// The state of the passes over one piece.
#[derive(Debug)]
pub struct Sieve {
    share: Share,
    seen: HashSet<u128>,
    keys_max: usize,
    /// How many changes this pass has looked at.
    count: u64,
    /// Up to that count, an earlier pass has let the keys of this share through.
    passed: u64,
    later: Vec<(Share, u64)>,
}

impl Sieve {
    /// A sieve for the keys of a share, which remembers at most `keys_max` of them.
    pub fn new(share: Share, keys_max: usize) -> Self {
        Self { share, seen: HashSet::new(), keys_max, count: 0, passed: 0, later: Vec::new() }
    }

    /// Whether this change is the first of its key. Every pass must offer the same changes in the same order.
    pub fn takes_change(&mut self, key: &[u8]) -> bool {
        self.count += 1;
        let is_first = self.share.digest(key).is_some_and(|digest| self.seen.insert(digest));
        while self.seen.len() >= self.keys_max {
            self.later.push((self.share.halve(), self.passed.max(self.count)));
            self.seen.retain(|digest| self.share.contains(*digest));
        }
        is_first && self.count > self.passed
    }

    /// Whether an item of a page counts in this pass: no change has replaced it.
    pub fn takes_item(&self, key: &[u8]) -> bool {
        self.share.digest(key).is_some_and(|digest| !self.seen.contains(&digest))
    }

    /// Begins the next pass, if one is needed.
    pub fn next_pass(&mut self) -> bool {
        let Some((share, passed)) = self.later.pop() else { return false };
        (self.share, self.passed, self.count) = (share, passed, 0);
        self.seen.clear();
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_key_passes_once_with_its_first_image(changes: Vec<u8>, keys_max in 2_usize..40, seed: u64) {
            let (mut sieve, mut taken) = (Sieve::new(Share::all(seed), keys_max), Vec::new());
            loop {
                for (at, key) in changes.iter().enumerate() {
                    taken.extend(sieve.takes_change(&[*key]).then_some((*key, Some(at))));
                    prop_assert!(sieve.seen.len() < keys_max);
                }
                taken.extend((0..=u8::MAX).filter(|key| sieve.takes_item(&[*key])).map(|key| (key, None)));
                if !sieve.next_pass() {
                    break;
                }
            }
            taken.sort_unstable();
            let first: BTreeMap<_, _> = (0..=u8::MAX).map(|key| (key, changes.iter().position(|it| *it == key))).collect();
            prop_assert_eq!(taken, first.into_iter().collect::<Vec<_>>());
        }
    }
}
