//! When trimming may pause. These are the reasons of "When records are trimmed later" in `docs/guarantees.md`, and no others.
//! In particular, a follower that is down, or a node that clients cannot reach, is no reason.
//!
//! Whether nodes run, have good disks and reach each other is taken from the world, not from what the nodes believe.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use watertable_core::{
    catalog::{Catalog, Partition, Table},
    model::id::{GroupId, NodeId},
};
use watertable_engine::node::{MemberState, Role};

use crate::{
    history::{Micros, Trimming},
    world::{Look, World},
};

/// The largest difference between clocks at which nodes trim, less the error in measuring it, ms.
const CLOCKS_APART_MS_MAX: u64 = 9_000;

/// A leader: its machine and its term.
type Leader = Option<(usize, u64)>;

/// The cluster at one look.
pub struct Cluster<'a> {
    pub world: &'a World,
    pub look: &'a Look,
    /// The newest copy that a running node has.
    pub catalog: Arc<Catalog>,
    /// The machine of each running node.
    machines: BTreeMap<NodeId, usize>,
}

impl<'a> Cluster<'a> {
    /// `None`: no node runs.
    pub fn of(world: &'a World, look: &'a Look) -> Option<Self> {
        let applied = |groups: &BTreeMap<GroupId, MemberState>| groups.get(&GroupId::CATALOG)?.status.applied;
        let (newest, _) = look.iter().max_by_key(|(_, groups)| applied(groups))?;
        let catalog = world.machines[*newest].node()?.catalog();
        let machines = look.keys().filter_map(|number| Some((world.machines[*number].node()?.id(), *number)));
        Some(Self { world, look, catalog, machines: machines.collect() })
    }

    /// The members of a group on running nodes, with their machines.
    pub fn members(&self, group: GroupId) -> impl Iterator<Item = (usize, &MemberState)> {
        self.look.iter().filter_map(move |(number, groups)| Some((*number, groups.get(&group)?)))
    }

    fn leader(&self, group: GroupId) -> Leader {
        let leaders = self.members(group).filter(|(_, member)| member.status.role == Role::Leader);
        leaders.map(|(number, member)| (number, member.status.term)).max_by_key(|(_, term)| *term)
    }

    /// Whether most voters of a group run, have good disks, and reach each other.
    pub fn has_majority(&self, group: GroupId) -> bool {
        let newest = self.members(group).max_by_key(|(_, member)| member.last);
        let Some((_, member)) = newest else { return false };
        member.status.majorities.iter().all(|voters| {
            let running = voters.iter().filter_map(|voter| self.machines.get(voter).copied());
            2 * self.world.health.largest_healthy_set(&running.collect::<Vec<_>>()) > voters.len()
        })
    }

    /// Whether all nodes run and reach each other.
    fn is_whole(&self) -> bool {
        let machines: Vec<usize> = self.machines.values().copied().collect();
        let health = &self.world.health;
        self.catalog.nodes.keys().all(|node| self.machines.contains_key(node))
            && machines.iter().all(|one| machines.iter().all(|other| health.are_connected(*one, *other)))
    }

    /// Whether a partition has a reason to pause, besides the clocks.
    fn may_pause(&self, partition: &Partition, table: &Table) -> bool {
        let ancestors =
            table.ancestors(partition.group).filter_map(|group| self.catalog.partitions.get(&group));
        let mut lineage = ancestors.chain([partition]);
        lineage.any(|member| member.is_splitting() || !self.can_confirm_retention(member.group))
            || self.index_may_need_records(table)
            || (!table.archiving.is_initial() && self.world.health.has_archive_trouble())
    }

    /// Whether a partition has a majority, and its leader reaches the catalog's leader.
    fn can_confirm_retention(&self, group: GroupId) -> bool {
        // A group with a majority has no excuse for lacking a leader.
        let leaders = self.leader(group).zip(self.leader(GroupId::CATALOG));
        let are_connected =
            leaders.is_none_or(|((one, _), (other, _))| self.world.health.are_connected(one, other));
        self.has_majority(group) && self.has_majority(GroupId::CATALOG) && are_connected
    }

    /// Whether a global index is being filled, or cannot take changes.
    fn index_may_need_records(&self, table: &Table) -> bool {
        let indexes = self.catalog.tables.values().filter(|index| index.index_of == Some(table.id));
        let mut groups = indexes.flat_map(|index| &index.partitions);
        let is_splitting = |group| self.catalog.partitions.get(group).is_some_and(Partition::is_splitting);
        table.indexes.values().any(|index| !index.missing.is_empty())
            || groups.any(|group| is_splitting(group) || !self.has_majority(*group))
    }

    /// The leaders that trimming a partition depends on. When one changes, the new one needs time to take over.
    fn leaders_for(&self, partition: &Partition, table: &Table) -> Vec<Leader> {
        let indexes = self.catalog.tables.values().filter(|index| index.index_of == Some(table.id));
        let of_indexes = indexes.flat_map(|index| index.partitions.iter().copied());
        let groups = [partition.group, GroupId::CATALOG].into_iter().chain(table.ancestors(partition.group));
        groups.chain(of_indexes).map(|group| self.leader(group)).collect()
    }
}

/// Follows the reasons for pauses through a run.
#[derive(Default)]
pub struct Pauses {
    found: Trimming,
    /// The leaders for each partition that had no reason to pause at the last look.
    leaders: BTreeMap<GroupId, Vec<Leader>>,
    /// Whether a node may still know a clock as being too far off. It keeps that figure while the clock's node is away.
    are_clocks_in_doubt: bool,
    /// The machines that ran at the last look, each with the number of its life.
    running: BTreeSet<(usize, u64)>,
    /// Whether a node may not have met all others since it started.
    has_strangers: bool,
}

impl Pauses {
    /// What the looks have shown.
    pub fn found(&self) -> &Trimming {
        &self.found
    }

    /// Notes a look. `None`: no node runs.
    pub fn look(&mut self, cluster: Option<&Cluster<'_>>, now: Micros) {
        let before = std::mem::take(&mut self.leaders);
        let Some(cluster) = cluster else { return };
        self.follow_clocks(cluster, now);
        if self.are_clocks_in_doubt {
            return;
        }
        for partition in cluster.catalog.partitions.values() {
            let Some(table) = cluster.catalog.tables.get(&partition.table) else { continue };
            if table.streams.is_empty() || cluster.may_pause(partition, table) {
                continue;
            }
            let leaders = cluster.leaders_for(partition, table);
            let goes_on = before.get(&partition.group) == Some(&leaders);
            extend(self.found.unhindered.entry(partition.group.0).or_default(), goes_on, now);
            self.leaders.insert(partition.group, leaders);
        }
    }

    fn follow_clocks(&mut self, cluster: &Cluster<'_>, now: Micros) {
        let is_whole = cluster.is_whole();
        let disagree = cluster.world.clocks_apart_ms() > CLOCKS_APART_MS_MAX;
        self.are_clocks_in_doubt = disagree || (self.are_clocks_in_doubt && !is_whole);

        let life_of = |number: &usize| (*number, cluster.world.machines[*number].life());
        let running: BTreeSet<_> = cluster.look.keys().map(life_of).collect();
        let has_started = !running.is_subset(&self.running);
        self.running = running;
        let had_strangers = self.has_strangers;
        self.has_strangers = has_started || (had_strangers && !is_whole);
        if self.has_strangers {
            extend(&mut self.found.unmeasured_clocks, had_strangers, now);
        }
    }
}

/// Extends the last period up to now, or begins a new one.
fn extend(periods: &mut Vec<(Micros, Micros)>, goes_on: bool, now: Micros) {
    match periods.last_mut() {
        Some((_, until)) if goes_on => *until = now,
        _ => periods.push((now, now)),
    }
}
