//! Tells a broken destination from bad items. It does no IO.
//!
//! An error that hits every row looks like the fault of each item. So refused changes are held here, and nothing is committed, until
//! it is clear whose fault they are. A destination counts as broken while it has refused many different items of a table in a row.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    change::{Change, Key},
    destination::Refusal,
};

/// The progress keeps no more hashes of refused keys than this.
const SAVED_MAX: usize = 100;
/// A destination's error may quote a whole item.
const CAUSE_BYTES_MAX: usize = 500;

/// A refused change, with the destination's error.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub change: Change,
    pub cause: String,
}

impl From<Refusal<'_>> for Held {
    fn from(Refusal { change, mut cause }: Refusal<'_>) -> Self {
        cause.truncate(cause.floor_char_boundary(CAUSE_BYTES_MAX));
        Self { change: change.clone(), cause }
    }
}

/// The refusals of one table.
pub(crate) struct Refusals {
    /// Whether a change replaces the earlier ones of its key.
    is_mirror: bool,
    held: BTreeMap<Key, Vec<Held>>,
    /// Hashes of the keys that were refused since the destination has last accepted an item. A hot key counts once.
    streak: BTreeSet<u64>,
}

fn hash_of(Key(values): &Key) -> u64 {
    xxh3_64(values.join("\0").as_bytes())
}

impl Refusals {
    /// `streak`: as it was [saved](Self::saved_streak).
    pub(crate) fn new(is_mirror: bool, streak: &[u64]) -> Self {
        Self { is_mirror, held: BTreeMap::new(), streak: streak.iter().copied().collect() }
    }

    /// Takes the result of a write.
    pub(crate) fn on_written(&mut self, changes: &[Change], refusals: Vec<Refusal<'_>>) {
        if refusals.is_empty() && self.held.is_empty() && self.streak.is_empty() {
            return;
        }
        let refused: HashSet<&Key> = refusals.iter().map(|refusal| &refusal.change.key).collect();
        for change in changes {
            if self.is_mirror {
                self.held.remove(&change.key);
            }
            if refused.contains(&change.key) {
                self.streak.insert(hash_of(&change.key));
            } else if change.body.is_some() {
                self.streak.clear();
            } else {
                // A broken destination may well accept deletions.
                self.streak.remove(&hash_of(&change.key));
            }
        }
        for refusal in refusals {
            self.held.entry(refusal.change.key.clone()).or_default().push(refusal.into());
        }
    }

    /// Drops the refused changes of a key, because a deletion has replaced them.
    pub(crate) fn forget(&mut self, key: &Key) {
        assert!(self.is_mirror, "only in a mirror does a change replace the earlier ones");
        self.held.remove(key);
    }

    /// How many different items were refused in a row.
    pub(crate) fn streak(&self) -> usize {
        self.streak.len()
    }

    pub(crate) fn saved_streak(&self) -> Vec<u64> {
        self.streak.iter().copied().take(SAVED_MAX).collect()
    }

    pub(crate) fn held(&self) -> impl Iterator<Item = &Held> {
        self.held.values().flatten()
    }

    pub(crate) fn take_held(&mut self) -> Vec<Held> {
        std::mem::take(&mut self.held).into_values().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use watertable_core::stream::Cursor;

    use super::*;

    /// Writes changes, one for each word: the key, and then `+` if it is accepted, `!` if it is refused, or `-` for a deletion.
    fn write(refusals: &mut Refusals, words: &str) {
        let change = |word: &str| Change {
            key: Key(vec![word[..1].to_owned()]),
            body: (!word.ends_with('-')).then(|| word.to_owned()),
            time_ms: Some(1),
            version: Cursor::END,
            event_id: 0,
        };
        let changes: Vec<Change> = words.split(' ').map(change).collect();
        let refused =
            changes.iter().filter(|change| change.body.as_ref().is_some_and(|body| body.ends_with('!')));
        refusals
            .on_written(&changes, refused.map(|change| Refusal { change, cause: String::new() }).collect());
    }

    #[test]
    fn only_an_accepted_item_ends_a_streak() {
        let mut refusals = Refusals::new(true, &[]);
        write(&mut refusals, "a! b+ c! x- d!");
        write(&mut refusals, "d!");
        assert_eq!((refusals.streak(), refusals.held().count()), (2, 3));

        let mut resumed = Refusals::new(true, &refusals.saved_streak());
        write(&mut resumed, "e! c-");
        assert_eq!(resumed.streak(), 2, "a deleted item no longer counts");
        write(&mut resumed, "f+");
        assert_eq!(resumed.streak(), 0);
    }

    #[test]
    fn a_later_change_replaces_a_refused_one_only_in_a_mirror() {
        for (is_mirror, held) in [(true, 0), (false, 1)] {
            let mut refusals = Refusals::new(is_mirror, &[]);
            write(&mut refusals, "a!");
            write(&mut refusals, "a+");
            assert_eq!(refusals.take_held().len(), held);
        }
    }
}
