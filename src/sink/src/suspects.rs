//! Decides when a destination that was found broken counts as working again. It does no IO.
//!
//! One accepted item proves nothing: a new constraint or a broken trigger may refuse most writes, and accept a few. The evidence that
//! counts is that the destination accepts the very items that it has refused.

use std::collections::BTreeSet;

/// The items that have made the sink take a destination for broken, as hashes of their keys.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    /// Those that the destination has not accepted since.
    refused: BTreeSet<u64>,
    /// How many it has accepted since.
    accepted: usize,
}

impl Suspects {
    pub(crate) fn is_empty(&self) -> bool {
        self.refused.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u64> {
        self.refused.iter().copied()
    }

    pub(crate) fn add(&mut self, hashes: impl IntoIterator<Item = u64>) {
        self.refused.extend(hashes);
    }

    pub(crate) fn on_accepted(&mut self, hash: u64) {
        if self.refused.remove(&hash) {
            self.accepted += 1;
            self.clear_if_mended();
        }
    }

    /// A deleted item says nothing of the destination, because a broken destination may well accept deletions.
    pub(crate) fn on_deleted(&mut self, hash: u64) {
        if self.refused.remove(&hash) {
            self.clear_if_mended();
        }
    }

    /// Half of the items are enough, because some items may really be at fault.
    fn clear_if_mended(&mut self) {
        if self.accepted >= self.refused.len() {
            *self = Self::default();
        }
    }
}
