//! A node that can be reached catches up in a time that follows from its backlog and its link, and gets each entry about once.
//!
//! Judged while a node's link is narrow, and carries little but entries and snapshots. Entries that are written meanwhile count as
//! backlog, too. Of a replica's snapshots only the last counts, so one that is sent twice is waste.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use watertable_core::model::id::GroupId;
use watertable_log::{File, Files};

use crate::{
    verdict::{Marks, Violation},
    world::{Look, World, machine::Machine},
};

/// The time may be this many times that which the link needs for the entries.
const TIME_FACTOR: f64 = 1.25;
/// For connections to be made, and for leaders to try again.
const START_TIME: Duration = Duration::from_secs(3);
/// The link may carry this many times the bytes of the entries.
const BYTES_FACTOR: f64 = 1.1;
/// For pings, heartbeats and small requests.
const OTHER_BYTES_PER_SECOND: f64 = 20_000.0;
/// A node stores nothing of a frame until all of it has arrived.
const FRAME_BYTES: u64 = 2 << 20;
/// Where a node stores the snapshots that it receives, each as `GROUP-NUMBER`.
const SPOOL_DIRECTORY: &str = "/data/snapshots";

/// Follows the node whose link is narrow.
#[derive(Default)]
pub struct CatchUp(Option<Watch>);

struct Watch {
    began: Duration,
    /// What the link had carried by then, bytes.
    carried_before: u64,
    looked: Duration,
    replicas: BTreeMap<GroupId, Replica>,
    entry_bytes: u64,
    /// The file of each replica's last snapshot. It keeps its length when it is removed.
    spools: BTreeMap<u64, Arc<dyn File>>,
    progress: Progress,
}

struct Replica {
    /// The index of the first entry that is not counted yet.
    next: u64,
    /// It is behind until it has this entry: the newest that was applied when the replica was first seen.
    target: u64,
}

/// What has happened since the link became narrow.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    elapsed: Duration,
    /// For how much of that time the node was behind.
    behind: Duration,
    is_behind: bool,
    carried_bytes: u64,
    stored_bytes: u64,
}

impl CatchUp {
    /// Judges a look.
    pub fn look(&mut self, world: &World, look: &Look, marks: &mut Marks) -> Result<(), Violation> {
        let narrow = look.keys().find_map(|node| Some((*node, world.machines[*node].link.rate()?)));
        let Some((node, rate)) = narrow else { return Ok(()) };
        let machine = &world.machines[node];
        let now = world.sim.elapsed();
        let watch = self.0.get_or_insert_with(|| Watch::new(machine, look, node, now));
        let was_behind = watch.progress.is_behind;
        watch.advance(machine, look, node, now);
        let progress = watch.progress;
        if !was_behind {
            return Ok(());
        }
        marks.hit("invariant: catch_up");
        if !progress.is_behind && progress.behind > START_TIME {
            tracing::info!(?progress, rate, "a node has caught up");
            marks.hit("path: a node caught up over a narrow link");
        }
        progress.judge(rate).map_err(|what| Violation::new("catch_up", format!("{} {what}", machine.name)))
    }
}

impl Watch {
    fn new(machine: &Machine, look: &Look, node: usize, now: Duration) -> Self {
        let replicas = look[&node].iter().map(|(group, member)| {
            let next = member.last.map_or(0, |last| last.index + 1);
            (*group, Replica { next, target: newest_applied(look, *group) })
        });
        Self {
            began: now,
            carried_before: machine.link.carried().bytes,
            looked: now,
            replicas: replicas.collect(),
            entry_bytes: 0,
            spools: BTreeMap::new(),
            progress: Progress::default(),
        }
    }

    fn advance(&mut self, machine: &Machine, look: &Look, node: usize, now: Duration) {
        let running = machine.node().expect("it is in the look");
        for (group, member) in &look[&node] {
            let new = || Replica { next: 0, target: newest_applied(look, *group) };
            let replica = self.replicas.entry(*group).or_insert_with(new);
            let end = member.last.map_or(0, |last| last.index + 1);
            if replica.next < end {
                let entries = running.log_entries(*group, replica.next, end).unwrap_or_default();
                self.entry_bytes += entries.iter().map(|(_, bytes)| bytes.len() as u64).sum::<u64>();
                replica.next = end;
            }
        }
        self.spools.extend(spools_of(&machine.files));
        let snapshot_bytes: u64 = self.spools.values().map(|spool| spool.length().unwrap_or(0)).sum();
        self.progress.stored_bytes = self.entry_bytes + snapshot_bytes;
        if self.progress.is_behind {
            self.progress.behind += now - self.looked;
        }
        self.looked = now;
        self.progress.elapsed = now - self.began;
        self.progress.is_behind = self.replicas.values().any(|replica| replica.next <= replica.target);
        self.progress.carried_bytes = machine.link.carried().bytes - self.carried_before;
    }
}

/// The snapshots that are being received, by their groups.
fn spools_of(files: &impl Files) -> impl Iterator<Item = (u64, Arc<dyn File>)> {
    let directory = Path::new(SPOOL_DIRECTORY);
    files.list(directory).unwrap_or_default().into_iter().filter_map(|name| {
        let group = name.split_once('-')?.0.parse().ok()?;
        Some((group, files.open(&directory.join(name)).ok()?))
    })
}

fn newest_applied(look: &Look, group: GroupId) -> u64 {
    let applied = look.values().filter_map(|groups| groups.get(&group)?.status.applied);
    applied.map(|at| at.index).max().unwrap_or(0)
}

impl Progress {
    /// `rate`: that of the link, bytes a second.
    fn judge(&self, rate: u64) -> Result<(), String> {
        let Self { elapsed, behind, carried_bytes, stored_bytes, .. } = *self;
        let useful = (stored_bytes + if self.is_behind { FRAME_BYTES } else { 0 }) as f64;
        let needed = Duration::from_secs_f64(useful / rate as f64);
        if behind > START_TIME + needed.mul_f64(TIME_FACTOR) {
            return Err(format!(
                "has been behind for {behind:?}, and stored {stored_bytes} bytes at {rate} a second"
            ));
        }
        if carried_bytes as f64 > BYTES_FACTOR * useful + OTHER_BYTES_PER_SECOND * elapsed.as_secs_f64() {
            return Err(format!("was sent {carried_bytes} bytes in {elapsed:?}, and stored {stored_bytes}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_an_idle_link_nor_a_wasteful_one_passes() {
        let verdict = |secs, carried_mb: u64, is_behind| {
            let time = Duration::from_secs(secs);
            let carried_bytes = carried_mb * 1_000_000;
            Progress { elapsed: time, behind: time, is_behind, carried_bytes, stored_bytes: 20_000_000 }
                .judge(1_000_000)
        };
        verdict(27, 22, false).expect("it is within the bounds");
        verdict(29, 22, false).expect_err("it took too long");
        verdict(24, 24, false).expect_err("entries were sent twice");
        verdict(24, 24, true).expect("a frame is on its way");
    }
}
