//! Decides which partitions split.
//!
//! - *By size*, so that a move or a repair never has much to copy. A move copies the retained log, too.
//! - *By load*, only if another node could lead one half: on the same node, two partitions do less than one.
//!
//! One hash is never divided, so neither a large item collection nor a hot key causes a split.

use super::{STEPS_MAX, SplitStep, StepState, model::Model};
use crate::catalog::{Partition, Reason, Split};

/// A log may be this many times as large as the items may be.
const LOG_FACTOR: u64 = 4;
/// A partition with fewer requests a second is not split for its load.
const LOAD_MIN: f32 = 3000.0;
/// Automatic splits under way at once. Each is followed by a count of all its items.
const RUNNING_MAX: usize = 8;

impl Model<'_> {
    pub(super) fn split(&mut self) {
        let catalog = self.catalog;
        for partition in catalog.partitions.values().filter(|it| it.is_splitting()) {
            if self.is_deleted(partition) {
                continue;
            }
            let (cuts, reason) = match &partition.split {
                Some(Split::Requested { cuts, reason }) => (cuts.clone(), *reason),
                Some(Split::Done { .. }) | None => (catalog.cuts_of(partition), None),
            };
            self.plan.splits.push(SplitStep {
                group: partition.group,
                cuts,
                reason,
                is_sealed: partition.is_split(),
                state: StepState::Running,
            });
        }
        self.plan.splits.truncate(STEPS_MAX);
        if !catalog.splits_automatically {
            return;
        }
        for partition in self.observation.usage.keys().filter_map(|group| catalog.partitions.get(group)) {
            let count = self.plan.splits.len();
            if count >= STEPS_MAX || catalog.check_room(2 * (count + 1)).is_err() {
                return;
            }
            if let Some((cut, reason)) = self.cut(partition) {
                let is_queued = self.plan.is_paused || count >= RUNNING_MAX;
                let state = if is_queued { StepState::Queued } else { StepState::Ready };
                self.plan.splits.push(SplitStep {
                    group: partition.group,
                    cuts: vec![cut],
                    reason: Some(reason),
                    is_sealed: false,
                    state,
                });
            }
        }
    }

    /// Where and why a partition should be split.
    fn cut(&self, partition: &Partition) -> Option<(u64, Reason)> {
        let (usage, limit) = (self.usage(partition), self.observation.split_bytes.unwrap_or(u64::MAX));
        let candidates = [
            (usage.size_cut.filter(|_| usage.item_bytes >= limit), Reason::Size),
            (usage.load_cut.filter(|_| usage.log_bytes / LOG_FACTOR >= limit), Reason::Size),
            (
                usage.load_cut.filter(|_| usage.load >= LOAD_MIN && self.has_idle_node(partition)),
                Reason::Load,
            ),
        ];
        let (cut, reason) = candidates.into_iter().find_map(|(cut, reason)| Some((cut?, reason)))?;
        (self.is_movable(partition) && partition.range.cut(&[cut]).is_some()).then_some((cut, reason))
    }

    /// Whether some node could take over half of a partition's load, and would still lead less than its leader does now.
    fn has_idle_node(&self, partition: &Partition) -> bool {
        let [.., load] = self.weight(partition);
        let Some(leader) = partition.replicas.first().and_then(|leader| self.nodes.get(leader)) else {
            return false;
        };
        self.nodes.values().any(|node| node.is_target() && node.led[2] + load * 0.75 < leader.led[2])
    }
}
