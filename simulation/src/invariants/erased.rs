//! Within `--erase-within` after a change was trimmed or its table was removed, the change is in no file of a node's log.
//!
//! This searches every byte of those files, also of spares and behind the ends of segments. It looks for the header of a
//! frame of entries, because the entries themselves may be compressed or encrypted.
//!
//! The time starts again for a node that is down or cut off, or whose disk has a fault. For one partition, it also starts again
//! while that has no majority, or while one of its replicas is catching up. `docs/guarantees.md` gives these reasons.

use std::{collections::BTreeMap, ops::Range, path::Path};

use watertable_core::model::id::GroupId;

use super::pauses::Cluster;
use crate::{
    history::{Micros, NEVER, show},
    oracle::Oracle,
    verdict::{Marks, Violation},
    world::machine::{self, LOG_DIRECTORY},
};

/// Frames begin at multiples of this, and their headers have so many bytes (`src/log/src/frame.rs`).
const ALIGNMENT: usize = 8;
const HEADER_BYTES: usize = 56;
/// The last four bytes of the header of a frame of entries.
const KIND_ENTRIES: [u8; 4] = [1, 0, 0, 0];

/// What the header of a frame of entries says.
#[derive(Debug, PartialEq, Eq)]
struct Frame {
    group: GroupId,
    term: u64,
    indexes: Range<u64>,
}

/// Everything in a stretch of a file that looks like the header of a frame of entries.
fn frames_in(bytes: &[u8]) -> impl Iterator<Item = Frame> {
    let headers = bytes.windows(HEADER_BYTES).step_by(ALIGNMENT);
    headers.filter(|header| header[52..] == KIND_ENTRIES).filter_map(frame_of)
}

/// `None`: the bytes are no header. Checkpoints and footers have small numbers, too, but none that fit together like this.
/// The checksum is not used, because a frame that is half overwritten still holds data.
fn frame_of(header: &[u8]) -> Option<Frame> {
    let long = |at: usize| u64::from_le_bytes(*header[at..].first_chunk().expect("it is in the header"));
    let short = |at: usize| long(at) & u64::from(u32::MAX);
    let length = short(0);
    let life = short(40);
    let batch_offset = short(44);
    let count = short(48);
    let has_room_for_entries = count > 0 && length >= HEADER_BYTES as u64 + 4 * count;
    let is_placed = life > 0 && batch_offset > 0 && batch_offset.is_multiple_of(ALIGNMENT as u64);
    let first = long(24);
    let frame =
        Frame { group: GroupId(long(16)), term: long(32), indexes: first..first.saturating_add(count) };
    (has_room_for_entries && is_placed).then_some(frame)
}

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
}

impl Erasing {
    /// For nodes that promise to erase within this time.
    pub fn new(within: Micros) -> Self {
        let (machines_held, groups_held, listed) = Default::default();
        Self { within, machines_held, groups_held, listed, looked: 0 }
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
        &self,
        cluster: &Cluster<'_>,
        oracle: &Oracle,
        marks: &mut Marks,
    ) -> Result<bool, Violation> {
        let mut is_waiting = false;
        for number in cluster.look.keys() {
            let mut found = Vec::new();
            cluster.world.machines[*number].files.visit_contents(Path::new(LOG_DIRECTORY), |path, bytes| {
                let dead = frames_in(bytes).filter_map(|frame| self.first_death(oracle, &frame));
                found.extend(dead.map(|death| (path.to_owned(), death)));
            });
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
        let at = oracle.trimmed_at(group, index).min(self.removed_at(group));
        (at != NEVER).then_some(Death { group, index, at })
    }

    fn has_dead_changes(&self, oracle: &Oracle, group: GroupId) -> bool {
        let Some(index) = oracle.oldest_change(group) else { return false };
        oracle.trimmed_at(group, index).min(self.removed_at(group)) != NEVER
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use watertable_core::model::id::Position;
    use watertable_log::{Log, MemoryFiles, Options, Writing};

    use super::*;

    #[test]
    fn the_search_finds_exactly_the_frames_of_entries_that_a_real_log_has_written() {
        let files = MemoryFiles::new();
        let options = Options { writing: Writing::Inline, ..Options::default() };
        let log = Log::open(Arc::new(files.clone()), LOG_DIRECTORY, options).unwrap();
        let entries = (0..3).map(|index| (Position::new(2, index), vec![7; 5_000].into()));
        log.save_vote(GroupId(9), "vote".into(), Box::new(drop));
        log.append(GroupId(9), entries.collect(), Box::new(drop));
        log.trim(GroupId(9), Position::new(2, 1), Box::new(drop));
        let mut found = Vec::new();
        files.visit_contents(Path::new(LOG_DIRECTORY), |_, bytes| found.extend(frames_in(bytes)));
        assert_eq!(found, [Frame { group: GroupId(9), term: 2, indexes: 0..3 }]);
    }
}
