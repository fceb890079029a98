//! Within `--erase-within` after a change was trimmed or its table was removed, the change is in no file of a node's log.
//!
//! This searches every byte of those files, also of spares and behind the ends of segments: see `frames`.
//!
//! The time starts again for a node that is down or cut off, or whose disk has a fault. For one partition, it also starts again
//! while that has no majority, or while one of its replicas is catching up. `docs/guarantees.md` gives these reasons.

mod frames;

use std::{collections::BTreeMap, path::Path};

use watertable_core::model::id::GroupId;

use self::frames::{Frame, FrameSearch};
use super::pauses::Cluster;
use crate::{
    history::{Micros, NEVER, show},
    oracle::Oracle,
    verdict::{Marks, Violation},
    world::machine::{self, LOG_DIRECTORY},
};

/// Follows what holds up erasing, and searches the files.
pub struct Erasing {
    within: Micros,
    /// When each machine last had a reason not to erase anything.
    machines_held: BTreeMap<usize, Micros>,
    /// When each group's replicas last had a reason not to erase its entries.
    groups_held: BTreeMap<GroupId, Micros>,
    /// When each group was last in the catalog.
    listed: BTreeMap<GroupId, Micros>,
    looked: Micros,
    /// The search of each machine's files.
    searches: BTreeMap<usize, FrameSearch>,
}

impl Erasing {
    /// For nodes that promise to erase within this time.
    pub fn new(within: Micros) -> Self {
        Self {
            within,
            machines_held: BTreeMap::new(),
            groups_held: BTreeMap::new(),
            listed: BTreeMap::new(),
            looked: 0,
            searches: BTreeMap::new(),
        }
    }

    /// Notes the reasons that hold now.
    pub fn look(&mut self, cluster: &Cluster<'_>, now: Micros) {
        let health = &cluster.world.health;
        let has_catalog = cluster.has_majority(GroupId::CATALOG);
        for (number, machine) in cluster.world.machines.iter().enumerate() {
            let is_connected = cluster.look.keys().all(|other| health.are_connected(number, *other));
            let is_ready = machine.node().is_some_and(|node| node.is_ready());
            if !(is_ready && is_connected && health.has_good_disk(number) && has_catalog) {
                self.machines_held.insert(number, now);
            }
        }
        for (group, partition) in cluster.catalog.partitions.iter() {
            self.listed.insert(*group, now);
            if partition.placement.moving.is_some()
                || !cluster.has_majority(*group)
                || is_catching_up(cluster, *group)
            {
                self.groups_held.insert(*group, now);
            }
        }
        self.looked = now;
    }

    /// Searches the logs of all running nodes. Returns whether a dead change is left whose time is not over yet.
    pub fn search(
        &mut self,
        cluster: &Cluster<'_>,
        oracle: &Oracle,
        marks: &mut Marks,
    ) -> Result<bool, Violation> {
        let mut is_waiting = false;
        for number in cluster.look.keys() {
            let files = &cluster.world.machines[*number].files;
            let frames = self.searches.entry(*number).or_default().run(files, Path::new(LOG_DIRECTORY));
            let found: Vec<_> = frames
                .into_iter()
                .filter_map(|(path, frame)| Some((path, self.first_death(oracle, &frame)?)))
                .collect();
            for (path, Death { group, index, at }) in &found {
                let held =
                    self.machines_held.get(number).into_iter().chain(self.groups_held.get(group)).max();
                let due = (*at).max(held.copied().unwrap_or(0)) + self.within;
                if self.looked > due {
                    let node = machine::name(*number);
                    let path = path.display();
                    let at = show::time(*at);
                    let due = show::time(due);
                    let what = format!(
                        "entry {index} of group {group} is dead since {at}, but was in {path} of {node} after {due}"
                    );
                    return Err(Violation::new("erased", what));
                }
            }
            is_waiting |= !found.is_empty();
            let is_erased = |group: &&GroupId| {
                self.has_dead_changes(oracle, **group)
                    && found.iter().all(|(_, death)| death.group != **group)
            };
            marks.add("invariant: erased", self.listed.keys().filter(is_erased).count() as u64);
        }
        Ok(is_waiting)
    }

    /// When a group was last in the catalog, if it is no longer there.
    fn removed_at(&self, group: GroupId) -> Micros {
        self.listed.get(&group).copied().filter(|listed| *listed < self.looked).unwrap_or(NEVER)
    }

    fn first_death(&self, oracle: &Oracle, frame: &Frame) -> Option<Death> {
        let Frame { group, term, .. } = *frame;
        let index = oracle.first_change(group, term, frame.indexes.clone())?;
        let at = oracle.removed_at(group, index).min(self.removed_at(group));
        (at != NEVER).then_some(Death { group, index, at })
    }

    fn has_dead_changes(&self, oracle: &Oracle, group: GroupId) -> bool {
        let Some(index) = oracle.oldest_change(group) else { return false };
        oracle.removed_at(group, index).min(self.removed_at(group)) != NEVER
    }
}

/// An entry with changes that no longer counts.
struct Death {
    group: GroupId,
    index: u64,
    /// When it was trimmed, or its partition was removed.
    at: Micros,
}

/// Whether a running replica lacks entries that another one has trimmed. The leader then keeps its log for it.
fn is_catching_up(cluster: &Cluster<'_>, group: GroupId) -> bool {
    let states =
        || cluster.members(group).filter_map(|(_, member)| Some((member.last, member.published.as_ref()?)));
    let cut = states().filter_map(|(_, state)| state.cut_index()).max();
    states().any(|(last, state)| state.is_importing || last.map(|last| last.index) < cut)
}
