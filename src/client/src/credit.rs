//! The credit that a member's unacknowledged batches hold.

use std::collections::{BTreeMap, VecDeque};

/// For each shard, the numbers and sizes of the batches that were handed out and are not acknowledged, oldest first.
#[derive(Default)]
pub(super) struct HeldCredit(BTreeMap<String, VecDeque<(u64, u32)>>);

impl HeldCredit {
    pub(super) fn hold(&mut self, shard_id: &str, batch: u64, records: u32) {
        if records > 0 {
            self.0.entry(shard_id.to_owned()).or_default().push_back((batch, records));
        }
    }

    /// Frees the credit of a shard's batches up to this one, because an acknowledgement covers them all. Returns that credit.
    pub(super) fn release(&mut self, shard_id: &str, up_to: u64) -> u32 {
        let Some(batches) = self.0.get_mut(shard_id) else { return 0 };
        let covered = batches.partition_point(|(batch, _)| *batch <= up_to);
        let credit = batches.drain(..covered).map(|(_, records)| records).fold(0, u32::saturating_add);
        if batches.is_empty() {
            self.0.remove(shard_id);
        }
        credit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledgement_frees_the_earlier_batches_of_its_shard_once() {
        let mut held = HeldCredit::default();
        for (shard_id, batch, records) in [("a", 1, 10), ("b", 2, 20), ("a", 3, 30), ("a", 4, 40)] {
            held.hold(shard_id, batch, records);
        }
        assert_eq!([held.release("a", 3), held.release("a", 1), held.release("a", u64::MAX)], [40, 0, 40]);
        assert_eq!(held.release("b", 2), 20);
    }
}
