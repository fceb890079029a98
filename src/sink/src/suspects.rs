//! Decides when a destination that was found broken counts as working again. It does no IO.
//!
//! One accepted item proves nothing: a new constraint or a broken trigger may refuse most writes, and accept a few. The evidence that
//! counts is what becomes of the very items that the destination has refused. The destination counts as working in two cases:
//!
//! - It has accepted at least half of the held items. The others may really be at fault.
//! - So many were accepted or deleted that the rest would not have reached the limit.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The progress keeps no more hashes of each kind than this.
const SAVED_MAX: usize = 100;

/// A sample of the suspects, for the next session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedSuspects {
    hashes: Vec<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    set_aside: Vec<u64>,
}

/// The items of the streak that made the sink take a destination for broken, and all that were refused since. They are hashes of keys.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    /// Those that are held, and still refused.
    refused: BTreeSet<u64>,
    /// Those that went to the failure table before the streak had reached the limit.
    set_aside: BTreeSet<u64>,
    /// Those that were held, and were accepted afterwards.
    accepted: BTreeSet<u64>,
}

impl Suspects {
    pub(crate) fn load(saved: Option<&SavedSuspects>) -> Self {
        let Some(SavedSuspects { hashes, set_aside }) = saved else { return Self::default() };
        Self {
            refused: hashes.iter().copied().collect(),
            set_aside: set_aside.iter().copied().collect(),
            accepted: BTreeSet::new(),
        }
    }

    /// This includes the accepted items, because the next session gets their changes again.
    pub(crate) fn save(&self) -> Option<SavedSuspects> {
        let hashes = self.refused.iter().chain(&self.accepted).copied().take(SAVED_MAX).collect();
        let set_aside = self.set_aside.iter().copied().take(SAVED_MAX).collect();
        (!self.is_empty()).then_some(SavedSuspects { hashes, set_aside })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.refused.is_empty()
    }

    /// Whether the destination still counts as broken. `refused_max`: as `--max-refused`.
    pub(crate) fn shows_broken_destination(&self, refused_max: usize) -> bool {
        let has_limit = refused_max > 0;
        // A full sample may stand for any higher number of items.
        let are_many = self.refused.len() + self.set_aside.len() >= refused_max.min(SAVED_MAX);
        let are_most_refused = self.refused.len() > self.accepted.len();
        has_limit && are_many && are_most_refused
    }

    pub(crate) fn on_refused(&mut self, hash: u64) {
        self.accepted.remove(&hash);
        self.set_aside.remove(&hash);
        self.refused.insert(hash);
    }

    /// Adds an item of the streak that is in the failure table, unless it is a suspect already.
    pub(crate) fn add_set_aside(&mut self, hash: u64) {
        if !self.refused.contains(&hash) {
            self.set_aside.insert(hash);
        }
    }

    pub(crate) fn on_accepted(&mut self, hash: u64) {
        self.set_aside.remove(&hash);
        if self.refused.remove(&hash) {
            self.accepted.insert(hash);
        }
    }

    /// A broken destination may well accept deletions, so a deletion is no evidence that it works.
    pub(crate) fn on_deleted(&mut self, hash: u64) {
        self.set_aside.remove(&hash);
        self.refused.remove(&hash);
    }

    /// After a commit, no session gets the changes that were accepted.
    pub(crate) fn forget_accepted(&mut self) {
        self.accepted.clear();
    }
}
