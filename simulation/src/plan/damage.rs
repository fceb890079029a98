//! Runs in which disks damage what they have stored, while nodes scrub every few seconds.

use super::{Fault, FaultKind, Plan, Scenario};
use crate::entropy::Random;

/// How many partition keys each table has. With only a few, every bad sector would hit the neighbour of another.
const IDS: u64 = 24;

impl Plan {
    /// Each kind of damage gets two consecutive seeds, because only even seeds have encryption.
    pub(super) fn damage(seed: u64) -> Self {
        let mut random = Random::new(seed, "damage");
        let trims = random.percent(30);
        let mut plan = Self::short(seed, trims).with_indexes().with_sessions().with_bank();
        plan.scenario = Scenario::Damage;
        plan.scrub_ms = random.between(1_500, 8_000);
        plan.segment_bytes = *random.pick(&[64 << 10, 256 << 10]);
        // Only items that have reached the disk can rot.
        plan.flush_ms = *random.pick(&[20, 200]);
        plan.tables.iter_mut().for_each(|table| table.ids = IDS);
        plan = plan.with_growth(30).with_lineage(40).with_quick_storage();
        // A lost machine takes its good copies along. Without free space, a store cannot be repaired in place.
        plan.faults
            .retain(|fault| !matches!(fault.kind, FaultKind::Replace { .. } | FaultKind::DiskFull { .. }));
        match seed / 2 % 4 {
            0 => plan.add_bad_sectors(&mut random),
            1 => plan.add_log_rot(&mut random),
            2 => plan.add_lost_log_ends(&mut random),
            _ => plan.falsifies = Some(random.next()),
        }
        plan.faults.sort_by_key(|fault| fault.at_ms);
        plan
    }

    fn add_bad_sectors(&mut self, random: &mut Random) {
        for _ in 0..random.between(2, 5) {
            // The first three nodes are hit at the same moment, or one node is hit alone.
            let nodes = if random.percent(50) { vec![0, 1, 2] } else { vec![self.any_node(random)] };
            let at_ms = self.any_moment(random);
            for node in nodes {
                let kind = FaultKind::BadSector { node, seed: random.next() };
                self.faults.push(Fault { at_ms, for_ms: 0, kind });
            }
        }
    }

    /// Only one node rots, because an entry may be on no more than two. No node crashes, because a node does not start on a log whose
    /// last segment is damaged.
    fn add_log_rot(&mut self, random: &mut Random) {
        self.faults.retain(|fault| !fault.kind.may_crash());
        let node = self.any_node(random);
        for _ in 0..random.between(2, 8) {
            let kind = FaultKind::LogRot { node, seed: random.next() };
            self.faults.push(Fault { at_ms: self.any_moment(random), for_ms: 0, kind });
        }
    }

    /// Only one node loses writes, because an entry may be on no more than two.
    fn add_lost_log_ends(&mut self, random: &mut Random) {
        let node = self.any_node(random);
        for _ in 0..random.between(2, 6) {
            let at_ms = self.any_moment(random);
            let kind = FaultKind::LostLogEnd { node, down_ms: random.between(100, 1_500) };
            self.faults.push(Fault { at_ms, for_ms: 2_000, kind });
            if random.percent(50) {
                // An election follows, in which the node's vote matters.
                let kind = FaultKind::IsolateLeader { group: random.next(), host: None };
                self.faults.push(Fault { at_ms, for_ms: random.between(1_500, 4_000), kind });
            }
        }
    }

    fn any_node(&self, random: &mut Random) -> usize {
        random.below(self.nodes as u64) as usize
    }

    /// A moment at which clients have written something.
    fn any_moment(&self, random: &mut Random) -> u64 {
        random.between(self.faults_ms / 10, self.faults_ms - 1)
    }
}
