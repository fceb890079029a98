//! Decides when a destination that was found broken counts as working again. It does no IO.
//!
//! One accepted item proves nothing: a new constraint or a broken trigger may refuse most writes, and accept a few. The evidence that
//! counts is what becomes of the very items that the destination has refused.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The progress keeps no more hashes than this.
const SAVED_MAX: usize = 100;

/// A sample of the suspects, for the next session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedSuspects {
    /// The `--max-refused` that their streak has reached.
    refused_max: usize,
    hashes: Vec<u64>,
}

/// The items that were refused since the sink has taken a destination for broken, as hashes of their keys.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    refused: BTreeSet<u64>,
    /// Those that were accepted or deleted afterwards.
    resolved: BTreeSet<u64>,
}

impl Suspects {
    /// A higher limit, or none, overrules the decision of an earlier session. `refused_max`: as `--max-refused`.
    pub(crate) fn load(saved: Option<&SavedSuspects>, refused_max: usize) -> Self {
        let applies = |saved: &&SavedSuspects| (1..=saved.refused_max).contains(&refused_max);
        let hashes = saved.filter(applies).into_iter().flat_map(|saved| &saved.hashes);
        Self { refused: hashes.copied().collect(), resolved: BTreeSet::new() }
    }

    /// This includes the resolved items, because the next session gets their changes again.
    pub(crate) fn save(&self, refused_max: usize) -> Option<SavedSuspects> {
        let hashes = self.refused.union(&self.resolved).copied().take(SAVED_MAX).collect();
        (!self.is_empty()).then_some(SavedSuspects { refused_max, hashes })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.refused.is_empty()
    }

    pub(crate) fn on_refused(&mut self, hash: u64) {
        self.resolved.remove(&hash);
        self.refused.insert(hash);
    }

    /// An item was accepted or deleted. Half of the suspects are enough, because some items may really be at fault.
    pub(crate) fn on_resolved(&mut self, hash: u64) {
        if !self.refused.remove(&hash) {
            return;
        }
        self.resolved.insert(hash);
        if self.resolved.len() >= self.refused.len() {
            *self = Self::default();
        }
    }

    /// After a commit, no session gets the changes that have resolved items.
    pub(crate) fn forget_resolved(&mut self) {
        self.resolved.clear();
    }
}
