//! Lasting damage on the disks of machines. Nothing here ends by itself: only a node's repair does that.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::{Buf, Bytes};
use watertable_core::{model::TableName, partition::table_range};
use watertable_engine::node::Node;
use watertable_log::{Crash, Files, MemoryFiles};

use super::{
    World,
    machine::{LOG_DIRECTORY, Machine},
};
use crate::{entropy::Random, verdict::Marks};

/// The directories of the log's lanes, in the order of the witness file.
const LANES: [&str; 2] = ["plain", "stream"];
/// A write to the log begins within so many bytes after the end of the previous one.
const WRITE_GAP_BYTES: usize = 8 << 10;

/// The damage that has been done, and that is about to be done.
#[derive(Default)]
pub struct Damage {
    /// The machine on which each item has had a bad sector. No other machine gets one at the same item.
    bad_sectors: BTreeMap<Bytes, usize>,
    /// Machines that will lose the end of their log as soon as possible, each with the time for which it is down then.
    losing: BTreeMap<usize, Duration>,
    /// The writes that were lost: the machine, the segment, and where the write ended.
    lost_writes: BTreeSet<(usize, PathBuf, u64)>,
    /// The item that differs silently, if one does.
    pub falsified: Option<Falsified>,
}

/// An item that was changed on one machine's disk.
pub struct Falsified {
    pub machine: usize,
    pub key: Bytes,
    /// What the disk has now.
    pub value: Option<Bytes>,
}

impl World {
    /// Makes one stored item of a machine unreadable.
    pub(super) fn break_sector(&mut self, number: usize, seed: u64) {
        let items = &self.machines[number].items;
        let mut keys = items.stored_keys();
        keys.retain(|key| !self.damage.bad_sectors.contains_key(key));
        if keys.is_empty() {
            return;
        }
        let mut random = Random::new(seed, "bad sector");
        let key = random.pick(&keys).clone();
        tracing::info!(node = self.machines[number].name, ?key, "an item gets a bad sector");
        items.break_items(std::slice::from_ref(&key));
        if random.percent(50) {
            // The sector holds a block of a small table, which spans the keys of many other items.
            let all = items.stored_keys();
            let at = all.partition_point(|other| *other < key);
            let first = at.saturating_sub(random.below(all.len() as u64) as usize);
            let last = (at + random.below(all.len() as u64) as usize).min(all.len() - 1);
            items.shadow_items(&all[first..=last]);
        }
        self.damage.bad_sectors.insert(key, number);
    }

    /// Flips one bit that a machine has written to a segment of its log.
    pub(super) fn rot_log(&self, number: usize, seed: u64) {
        let files = &self.machines[number].files;
        let mut random = Random::new(seed, "log rot");
        let segments: Vec<PathBuf> = LANES.iter().flat_map(|lane| segments_of(files, lane)).collect();
        if segments.is_empty() {
            return;
        }
        let path = random.pick(&segments);
        let contents = read(files, path, 0, usize::MAX);
        let written: Vec<usize> = (0..contents.len()).filter(|offset| contents[*offset] != 0).collect();
        if written.is_empty() {
            return;
        }
        let offset = *random.pick(&written) as u64;
        tracing::info!(node = self.machines[number].name, ?path, offset, "a bit of the log flips");
        files.flip(path, offset).expect("the file was just read");
    }

    /// Has a machine lose the end of its log soon; `None` calls that off.
    pub(super) fn plan_lost_end(&mut self, number: usize, down: Option<Duration>) {
        match down {
            Some(down) => self.damage.losing.insert(number, down),
            None => self.damage.losing.remove(&number),
        };
    }

    /// Kills the machines that are to lose the end of their log, and damages their last write. That waits until the write is in the
    /// log's witness file. Before that, nothing could tell the damage from a write that a crash has torn.
    pub(super) fn lose_log_ends(&mut self, marks: &mut Marks) {
        for (number, down) in self.damage.losing.clone() {
            let machine = self.machines[number].clone();
            // If the node is the only voter of a group, no other node need have the write, and only an operator can help.
            let node = machine.node().filter(|node| !is_only_voter(node));
            let Some((path, write)) = node.and_then(|_| witnessed_last_write(&machine.files)) else {
                continue;
            };
            // After a loss, the file names the lost write for a moment, although other writes have taken its place.
            if !self.damage.lost_writes.insert((number, path.clone(), write.end)) {
                continue;
            }
            self.damage.losing.remove(&number);
            tracing::info!(node = machine.name, ?path, ?write, "the last write to the log is damaged");
            marks.hit("path: a log lost its end");
            self.crash(number, Crash::Everything, self.sim.elapsed() + down);
            machine.files.flip(&path, write.start).expect("a killed process loses no file");
        }
    }

    /// Deletes one item of a table on one machine's disk, or gives it the value of another item. No checksum shows that.
    pub fn falsify_item(&mut self, table: &TableName, seed: u64) {
        let mut random = Random::new(seed, "falsify");
        let number = random.below(self.machines.len() as u64) as usize;
        let machine = &self.machines[number];
        machine.items.items().flush().expect("the faults are over");
        let keys = keys_of(machine, table);
        if keys.is_empty() {
            return;
        }
        let stored = |key: &Bytes| machine.items.items().get(key).expect("the store is repaired");
        let key = random.pick(&keys).clone();
        let other_value = stored(random.pick(&keys));
        let value =
            other_value.filter(|_| random.percent(50)).filter(|value| Some(value) != stored(&key).as_ref());
        tracing::info!(node = machine.name, ?key, ?value, "an item is falsified");
        machine.items.falsify_item(&key, value.clone());
        assert_eq!(stored(&key), value, "no commit in memory hides the change");
        self.damage.falsified = Some(Falsified { machine: number, key, value });
    }

    /// Whether some items of a machine cannot be read, or were falsified.
    pub fn has_bad_items(&self, number: usize) -> bool {
        let items = &self.machines[number].items;
        let is_falsified = self.damage.falsified.as_ref().is_some_and(|item| item.machine == number);
        is_falsified || items.has_broken_items() || items.items().is_damaged()
    }
}

/// The keys of a table's items on a machine's disk.
fn keys_of(machine: &Machine, table: &TableName) -> Vec<Bytes> {
    let Some(catalog) = machine.node().map(|node| node.catalog()) else { return Vec::new() };
    let Some(table) = catalog.table(table) else { return Vec::new() };
    let partitions = catalog.partitions.values().filter(|partition| partition.table == table.id);
    let ranges: Vec<_> = partitions.map(|partition| table_range(table.id, partition.range)).collect();
    let mut keys = machine.items.stored_keys();
    keys.retain(|key| ranges.iter().any(|(from, to)| from <= key && to.as_ref().is_none_or(|to| key < to)));
    keys
}

/// The segments of a lane, oldest first.
fn segments_of(files: &MemoryFiles, lane: &str) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    files.visit_contents(&Path::new(LOG_DIRECTORY).join(lane), |path, _, _| paths.push(path.to_owned()));
    paths.dedup();
    paths
}

/// Reads up to so many bytes. A file that is missing is empty.
fn read(files: &MemoryFiles, path: &Path, offset: u64, bytes_max: usize) -> Vec<u8> {
    let read = || {
        let file = files.open(path).ok()?;
        let available = file.length().ok()?.saturating_sub(offset) as usize;
        let mut bytes = vec![0; available.min(bytes_max)];
        file.read_at(offset, &mut bytes).ok()?;
        Some(bytes)
    };
    files.reading_well(read).unwrap_or_default()
}

/// The last write of some lane, if the witness file has it. The file's format is in the log's `witness.rs`.
fn witnessed_last_write(files: &MemoryFiles) -> Option<(PathBuf, Range<u64>)> {
    let mut witness = Bytes::from(read(files, &Path::new(LOG_DIRECTORY).join("witness"), 8, usize::MAX));
    let mut found = None;
    for lane in LANES {
        let sequence = witness.try_get_u64_le().ok()?;
        let start = witness.try_get_u64_le().ok()?;
        let end = witness.try_get_u64_le().ok()?;
        let groups_bytes = witness.try_get_u32_le().ok()?;
        witness.advance(groups_bytes as usize);

        let path = Path::new(LOG_DIRECTORY).join(lane).join(format!("{sequence:016}.segment"));
        let is_last_write =
            start < end && read(files, &path, end, WRITE_GAP_BYTES).iter().all(|byte| *byte == 0);
        // The later lane is preferred, because it has the changes of tables with streams.
        if is_last_write && segments_of(files, lane).last() == Some(&path) {
            found = Some((path, start..end));
        }
    }
    found
}

/// Whether a group of the node has a single voter, as the catalog has in a cluster's first moments.
fn is_only_voter(node: &Node) -> bool {
    node.inspect().iter().any(|member| member.status.voters.len() == 1)
}
