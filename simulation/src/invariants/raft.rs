//! The invariants of Raft, one per file, checked while the cluster runs: what the nodes report, and what is in their
//! logs, must never disagree. Also those of the replicas' items and indexes.

mod catalogs_equal;
mod election_safety;
mod horizon;
mod index_equals_table;
mod item_counts;
mod leader_completeness;
mod local_index;
mod log_matching;
mod monotonic;
mod obsolete;
mod quorum;
mod replicas_equal;
mod state_machine_safety;

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use watertable_core::{
    model::id::{GroupId, Position},
    partition::{Entry, entry::Body},
};
use watertable_engine::node::MemberState;
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    verdict::{Marks, Violation},
    world::{Look, World},
};

pub use catalogs_equal::check as catalogs_equal;
pub use index_equals_table::check as index_equals_table;
pub use replicas_equal::check as replicas_equal;

/// An entry's term and the hash of its bytes.
type Hashed = (u64, u64);

/// One look, with access to the logs of the nodes.
pub struct Sight<'a> {
    world: &'a World,
    look: &'a Look,
}

impl Sight<'_> {
    /// All members of all groups, each with the number of its node.
    fn members(&self) -> impl Iterator<Item = (usize, &MemberState)> {
        self.look.iter().flat_map(|(node, groups)| groups.values().map(|member| (*node, member)))
    }

    /// The entries of a node's log from index `from` to `last`, both included, without trimmed ones.
    fn entries(&self, node: usize, group: GroupId, from: u64, last: u64) -> Vec<(u64, Hashed)> {
        let entries = self.logged(node, group, from, last).into_iter();
        entries.map(|(at, bytes)| (at.index, (at.term, xxh3_64(&bytes)))).collect()
    }

    fn logged(&self, node: usize, group: GroupId, from: u64, last: u64) -> Vec<(Position, Bytes)> {
        let machine = &self.world.machines[node];
        let Some(running) = machine.node() else { return Vec::new() };
        let floor = self.look[&node].get(&group).and_then(|member| member.floor);
        let from = from.max(floor.map_or(0, |floor| floor.index + 1));
        if from > last {
            return Vec::new();
        }
        machine.files.reading_well(|| running.log_entries(group, from, last + 1)).unwrap_or_default()
    }

    /// The index of the newest entry with changes in a range of a node's log, both ends included.
    fn newest_change(&self, node: usize, group: GroupId, (from, last): (u64, u64)) -> Option<u64> {
        let is_change =
            |payload: Bytes| Entry::decode(payload).is_ok_and(|entry| matches!(entry.body, Body::Changes(_)));
        let mut entries = self.logged(node, group, from, last).into_iter().rev();
        entries.find_map(|(at, payload)| is_change(payload).then_some(at.index))
    }
}

/// What the looks so far have shown about all groups.
#[derive(Default)]
pub struct Invariants {
    election_safety: election_safety::Leaders,
    horizon: horizon::Horizons,
    leader_completeness: leader_completeness::Elected,
    local_index: local_index::Judged,
    log_matching: log_matching::Entries,
    monotonic: monotonic::Newest,
    obsolete: obsolete::Deleted,
    quorum: quorum::Commits,
    state_machine_safety: state_machine_safety::Applied,
}

/// All entries that were applied on any node, by group and index.
pub type Committed = BTreeMap<GroupId, BTreeMap<u64, Hashed>>;

impl Invariants {
    /// For a run in which faults set clocks by this much in total.
    pub fn new(clocks_set: Duration, changing_ms: Vec<u64>) -> Self {
        Self { horizon: horizon::Horizons::new(clocks_set, changing_ms), ..Self::default() }
    }

    /// Checks all invariants on one look.
    pub fn look(&mut self, world: &World, look: &Look, marks: &mut Marks) -> Result<(), Violation> {
        let sight = Sight { world, look };
        self.election_safety.look(&sight, marks)?;
        self.monotonic.look(&sight, marks)?;
        self.obsolete.look(&sight, marks)?;
        self.horizon.look(&sight, marks)?;
        self.local_index.look(&sight, marks)?;
        self.log_matching.look(&sight, marks)?;
        self.state_machine_safety.look(&sight, marks)?;
        let committed = &self.state_machine_safety.committed;
        self.quorum.look(&sight, committed, marks)?;
        self.leader_completeness.look(&sight, committed, marks)
    }
}

fn name(node: usize) -> String {
    crate::world::machine::name(node)
}

fn index(at: Option<Position>) -> u64 {
    at.map_or(0, |at| at.index)
}
