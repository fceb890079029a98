//! A cache of parsed expressions, keyed by their text: programs repeat the same expressions with other values.
//!
//! Two generations bound the cache. New entries go into the young generation, and so do entries found in the old one.
//! When the young generation has reached half of the limits, it becomes the old one, and the previous old one is
//! dropped. So entries in use stay, at the price of half the space, and no lookup has to reorder a list. What is cached
//! depends only on the calls, not on time or chance.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::error::Error;
use super::parser::parse;
use super::syntax::{EXPRESSION_BYTES_MAX, Kind, Parsed};

/// Parsed expressions, bounded in number and bytes. Safe for many threads: the lock is held for a lookup or an
/// insertion, not for parsing.
#[derive(Debug)]
pub struct Cache(Mutex<Generations>);

impl Cache {
    /// A cache of at most `entries_max` expressions and `bytes_max` bytes, by an estimate that is rather too high. With
    /// `entries_max` below 2 it caches nothing; an expression larger than half of `bytes_max` is not cached.
    pub fn new(entries_max: usize, bytes_max: usize) -> Self {
        Self(Mutex::new(Generations {
            entries_max: entries_max / 2,
            bytes_max: bytes_max / 2,
            ..Generations::default()
        }))
    }

    /// Returns the parsed expression, from the cache if possible. Errors: as `parse`; errors are not cached.
    pub fn parse(&self, kind: Kind, text: &str) -> Result<Arc<Parsed>, Error> {
        // A text that is too long is never cached, so hashing it would be wasted.
        if text.len() <= EXPRESSION_BYTES_MAX
            && let Some(parsed) = self.generations().find(kind, text)
        {
            return Ok(parsed);
        }
        let parsed = Arc::new(parse(kind, text)?);
        self.generations().insert(kind, text.into(), parsed.clone());
        Ok(parsed)
    }

    /// The number of cached expressions.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        let generations = self.generations();
        generations.young.entries + generations.old.entries
    }

    /// Whether the cache is empty.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn generations(&self) -> MutexGuard<'_, Generations> {
        // No code that can panic leaves the generations inconsistent, so a poisoned lock is safe to use.
        self.0.lock()
    }
}

#[derive(Debug, Default)]
struct Generations {
    young: Generation,
    old: Generation,
    /// Limits of each generation.
    entries_max: usize,
    bytes_max: usize,
}

impl Generations {
    fn find(&mut self, kind: Kind, text: &str) -> Option<Arc<Parsed>> {
        if let Some(parsed) = self.young.by_text[kind as usize].get(text) {
            return Some(parsed.clone());
        }
        let (text, parsed) = self.old.remove(kind, text)?;
        self.insert(kind, text, parsed.clone());
        Some(parsed)
    }

    fn insert(&mut self, kind: Kind, text: Box<str>, parsed: Arc<Parsed>) {
        if self.entries_max == 0 || weight(&text) > self.bytes_max {
            return;
        }
        let full = self.young.entries >= self.entries_max;
        if full || self.young.bytes + weight(&text) > self.bytes_max {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(kind, text, parsed);
    }
}

/// Expressions by text, one map for each kind. The maps are never iterated, so the hash does not affect any result. It
/// has no secret, so an attacker can construct colliding texts; a lookup then compares all of them, and their number is
/// bounded.
#[derive(Debug, Default)]
struct Generation {
    by_text: [HashMap<Box<str>, Arc<Parsed>, BuildHasherDefault<TextHasher>>; Kind::COUNT],
    entries: usize,
    /// The total weight of all insertions; removals do not reduce it.
    bytes: usize,
}

impl Generation {
    fn insert(&mut self, kind: Kind, text: Box<str>, parsed: Arc<Parsed>) {
        let weight = weight(&text);
        // Two threads may have parsed the same text.
        if self.by_text[kind as usize].insert(text, parsed).is_none() {
            self.entries += 1;
            self.bytes += weight;
        }
    }

    fn remove(&mut self, kind: Kind, text: &str) -> Option<(Box<str>, Arc<Parsed>)> {
        let removed = self.by_text[kind as usize].remove_entry(text)?;
        self.entries -= 1;
        Some(removed)
    }
}

/// The estimated memory of a parsed expression, in bytes. The worst case is `REMOVE a,b`: every two bytes of text give
/// a path, in a vector that grows by doubling, and a shared name.
fn weight(text: &str) -> usize {
    256 + 80 * text.len()
}

#[derive(Default)]
struct TextHasher(u64);

impl Hasher for TextHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    fn write_u8(&mut self, _: u8) {
        // `str` hashes this byte to mark its end; here nothing follows the text.
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
