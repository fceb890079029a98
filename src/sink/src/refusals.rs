//! Tells a broken destination from bad items. It does no IO.
//!
//! An error that hits every row looks like the fault of each item. So refused changes are held here, and nothing is committed, until
//! it is clear whose fault they are. A destination counts as broken once it has refused many different items of a table in a row.
//! `suspects` decides when that ends.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    change::{Change, Key},
    destination::Refusal,
    suspects::{SavedSuspects, Suspects},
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
    /// The length of a streak that shows a broken destination. 0: no streak does.
    refused_max: usize,
    held: BTreeMap<Key, Vec<Held>>,
    /// Hashes of the keys that were refused since the destination has last accepted an item. A hot key counts once.
    streak: BTreeSet<u64>,
    /// The part of the streak that has not gone to the failure table, and is not suspect yet.
    held_of_streak: BTreeSet<u64>,
    suspects: Suspects,
}

fn hash_of(Key(values): &Key) -> u64 {
    xxh3_64(values.join("\0").as_bytes())
}

impl Refusals {
    /// `streak` and `suspects`: as they were [saved](Self::saved_streak).
    pub(crate) fn new(
        is_mirror: bool,
        refused_max: usize,
        streak: &[u64],
        suspects: Option<&SavedSuspects>,
    ) -> Self {
        Self {
            is_mirror,
            refused_max,
            held: BTreeMap::new(),
            streak: streak.iter().copied().collect(),
            held_of_streak: BTreeSet::new(),
            suspects: Suspects::load(suspects),
        }
    }

    /// Takes the result of a write.
    pub(crate) fn on_written(&mut self, changes: &[Change], refusals: Vec<Refusal<'_>>) {
        let is_all_well = self.held.is_empty() && self.streak.is_empty() && self.suspects.is_empty();
        if refusals.is_empty() && is_all_well {
            return;
        }
        let refused: HashSet<&Key> = refusals.iter().map(|refusal| &refusal.change.key).collect();
        for change in changes {
            if self.is_mirror {
                self.held.remove(&change.key);
            }
            let hash = hash_of(&change.key);
            if refused.contains(&change.key) {
                self.on_refused(hash);
            } else if change.body.is_some() {
                self.streak.clear();
                self.held_of_streak.clear();
                self.suspects.on_accepted(hash);
            } else {
                // A broken destination may well accept deletions.
                self.streak.remove(&hash);
                self.held_of_streak.remove(&hash);
                self.suspects.on_deleted(hash);
            }
        }
        for refusal in refusals {
            self.held.entry(refusal.change.key.clone()).or_default().push(refusal.into());
        }
    }

    fn on_refused(&mut self, hash: u64) {
        self.streak.insert(hash);
        self.held_of_streak.insert(hash);
        if self.is_streak_too_long() && self.suspects.is_empty() {
            for hash in self.streak.difference(&self.held_of_streak) {
                self.suspects.add_set_aside(*hash);
            }
        }
        if self.is_streak_too_long() || !self.suspects.is_empty() {
            for hash in std::mem::take(&mut self.held_of_streak) {
                self.suspects.on_refused(hash);
            }
        }
    }

    fn is_streak_too_long(&self) -> bool {
        self.refused_max > 0 && self.streak.len() >= self.refused_max
    }

    /// Whether the held changes must wait, because the destination counts as broken.
    pub(crate) fn is_destination_broken(&self) -> bool {
        let is_suspect =
            self.is_streak_too_long() || self.suspects.shows_broken_destination(self.refused_max);
        is_suspect && !self.held.is_empty()
    }

    /// To be called when all changes so far are written, and none is held. A suspect that has not come again will not come.
    pub(crate) fn on_caught_up(&mut self) {
        assert!(self.held.is_empty(), "a sink that holds refused changes has not caught up");
        self.suspects = Suspects::default();
    }

    /// To be called before a commit moves the position.
    pub(crate) fn on_committing(&mut self) {
        self.drop_cleared_suspects();
        self.suspects.forget_accepted();
    }

    fn drop_cleared_suspects(&mut self) {
        if !self.suspects.shows_broken_destination(self.refused_max) {
            self.suspects = Suspects::default();
        }
    }

    pub(crate) fn saved_suspects(&self) -> Option<SavedSuspects> {
        self.suspects.save()
    }

    pub(crate) fn saved_streak(&self) -> Vec<u64> {
        self.streak.iter().copied().take(SAVED_MAX).collect()
    }

    pub(crate) fn held(&self) -> impl Iterator<Item = &Held> {
        self.held.values().flatten()
    }

    pub(crate) fn take_held(&mut self) -> Vec<Held> {
        self.drop_cleared_suspects();
        self.held_of_streak.clear();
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
        let mut refusals = Refusals::new(true, 10, &[], None);
        write(&mut refusals, "a! b+ c! x- d!");
        write(&mut refusals, "d!");
        assert_eq!((refusals.streak.len(), refusals.held().count()), (2, 3));

        let mut resumed = Refusals::new(true, 10, &refusals.saved_streak(), None);
        write(&mut resumed, "e! c-");
        assert_eq!(resumed.streak.len(), 2, "a deleted item no longer counts");
        write(&mut resumed, "f+");
        assert_eq!(resumed.streak.len(), 0);
    }

    #[test]
    fn a_destination_is_broken_until_it_accepts_half_of_the_items_of_a_long_streak() {
        let mut refusals = Refusals::new(true, 3, &[], None);
        write(&mut refusals, "a! b! x+");
        assert!(!refusals.is_destination_broken());
        write(&mut refusals, "c! d! e! f! y+ z+");
        assert!(refusals.is_destination_broken(), "other items prove nothing");

        // The next session may get the same changes in an order that has no long streak.
        let mut resumed = Refusals::new(true, 3, &[], refusals.saved_suspects().as_ref());
        write(&mut resumed, "c! y+ d! z+ e+");
        assert!(resumed.is_destination_broken());
        write(&mut resumed, "f+");
        assert!(!resumed.is_destination_broken());

        for refused_max in [0, 5] {
            let mut lenient = Refusals::new(true, refused_max, &[], refusals.saved_suspects().as_ref());
            write(&mut lenient, "c! d! e! f!");
            assert!(!lenient.is_destination_broken());
        }
    }

    #[test]
    fn items_that_are_refused_during_the_wait_keep_it_from_ending_with_one_deletion() {
        let mut refusals = Refusals::new(true, 2, &[], None);
        write(&mut refusals, "a!");
        refusals.take_held();
        write(&mut refusals, "b! x+ c! y+ d! z+ b-");
        assert!(refusals.is_destination_broken());
    }

    #[test]
    fn bad_items_that_are_deleted_one_in_each_session_add_up() {
        let mut saved = None;
        let sessions = ["a! b! c! d! e! x+", "b! c! d! e! x+ a-", "c! d! e! x+ a- b-"].map(|words| {
            let mut refusals = Refusals::new(true, 4, &[], saved.as_ref());
            write(&mut refusals, words);
            saved = refusals.saved_suspects();
            refusals.is_destination_broken()
        });
        assert_eq!(sessions, [true, true, false]);
    }

    #[test]
    fn short_lived_items_do_not_end_the_wait() {
        let mut refusals = Refusals::new(true, 2, &[], None);
        write(&mut refusals, "a! b! k! l! m! x+ k- l- m-");
        assert!(refusals.is_destination_broken());
    }

    #[test]
    fn a_higher_limit_that_the_items_reach_too_does_not_end_the_wait() {
        let mut refusals = Refusals::new(true, 2, &[], None);
        write(&mut refusals, "a! b! c! d!");
        let mut resumed = Refusals::new(true, 4, &[], refusals.saved_suspects().as_ref());
        write(&mut resumed, "a! x+ b! y+");
        assert!(resumed.is_destination_broken());
    }

    #[test]
    fn items_in_the_failure_table_count_towards_the_limit_during_the_wait() {
        let mut refusals = Refusals::new(true, 3, &[], None);
        write(&mut refusals, "a! b!");
        refusals.take_held();
        write(&mut refusals, "c! x+");
        let mut resumed = Refusals::new(true, 3, &[], refusals.saved_suspects().as_ref());
        write(&mut resumed, "c! x+");
        assert!(resumed.is_destination_broken());
    }

    #[test]
    fn items_in_the_failure_table_keep_no_destination_broken() {
        let mut refusals = Refusals::new(true, 3, &[], None);
        write(&mut refusals, "a! b!");
        refusals.take_held();
        write(&mut refusals, "c!");
        assert!(refusals.is_destination_broken());
        write(&mut refusals, "c+ d!");
        assert!(!refusals.is_destination_broken());
    }

    #[test]
    fn a_later_change_replaces_a_refused_one_only_in_a_mirror() {
        for (is_mirror, held) in [(true, 0), (false, 1)] {
            let mut refusals = Refusals::new(is_mirror, 10, &[], None);
            write(&mut refusals, "a!");
            write(&mut refusals, "a+");
            assert_eq!(refusals.take_held().len(), held);
        }
    }
}
