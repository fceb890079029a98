//! Looks into the nodes while they run, and checks the invariants of Raft and of erasing.

use std::time::Duration;

use watertable_core::{
    catalog::{Catalog, Partition, Placement, REPLICAS},
    model::id::GroupId,
};
use watertable_engine::node::MemberState;

use crate::{
    history::{Micros, Trimming},
    invariants::{
        erased::Erasing,
        pauses::{Cluster, Pauses},
        raft,
    },
    oracle::Oracle,
    verdict::{Marks, Violation},
    world::{Look, World},
};

/// What hinders trimming and erasing is noted at one look in this many.
const LOOKS_PER_NOTE: u64 = 5;
/// The files of the logs are searched so many times within the time that nodes have for erasing.
const SEARCHES: u64 = 10;

/// Looks into the nodes regularly.
pub struct Observer {
    raft: raft::Invariants,
    pauses: Pauses,
    erasing: Erasing,
    looks: u64,
    search_interval: Micros,
    searched: Micros,
    last: Look,
    /// Whether all nodes were up and every partition had a leader at the last look.
    pub is_led: bool,
}

impl Observer {
    /// For a run in which faults set clocks by this much in total, and a table has these retentions one after the other.
    pub fn new(clocks_set: Duration, changing_ms: Vec<u64>, erase_within: Micros) -> Self {
        Self {
            raft: raft::Invariants::new(clocks_set, changing_ms),
            pauses: Pauses::default(),
            erasing: Erasing::new(erase_within),
            looks: 0,
            search_interval: erase_within / SEARCHES,
            searched: 0,
            last: Look::new(),
            is_led: false,
        }
    }

    /// When nothing has kept partitions from being trimmed so far.
    pub fn trimming(&self) -> &Trimming {
        self.pauses.found()
    }

    /// Follows what hinders trimming and erasing, and searches the logs' files when that is due. Call it after each look.
    pub fn watch_retention(
        &mut self,
        world: &World,
        oracle: &Oracle,
        now: Micros,
        marks: &mut Marks,
    ) -> Result<(), Violation> {
        self.looks += 1;
        if !self.looks.is_multiple_of(LOOKS_PER_NOTE) {
            return Ok(());
        }
        let cluster = Cluster::of(world, &self.last);
        self.pauses.look(cluster.as_ref(), now);
        let Some(cluster) = cluster else { return Ok(()) };
        self.erasing.look(&cluster, now);
        if now >= self.searched + self.search_interval {
            self.searched = now;
            self.erasing.search(&cluster, oracle, marks)?;
        }
        Ok(())
    }

    /// Searches the logs' files now. Returns whether they hold a dead change whose time is not over yet.
    pub fn search_logs(
        &mut self,
        world: &World,
        oracle: &Oracle,
        marks: &mut Marks,
    ) -> Result<bool, Violation> {
        let look = Self::look(world);
        Cluster::of(world, &look).map_or(Ok(true), |cluster| self.erasing.search(&cluster, oracle, marks))
    }

    /// What the last look showed.
    pub fn last(&self) -> &Look {
        &self.last
    }

    /// Looks once, and checks nothing.
    pub fn look(world: &World) -> Look {
        let nodes = world.machines.iter().enumerate();
        let up = nodes.filter_map(|(number, machine)| Some((number, machine.node()?)));
        up.map(|(number, node)| {
            (number, node.inspect().into_iter().map(|inspected| (inspected.group, inspected)).collect())
        })
        .collect()
    }

    /// Whether all nodes are members of one cluster.
    pub fn has_joined(&self, world: &World, nodes: usize) -> bool {
        let catalogs = world.machines.iter().filter_map(|machine| Some(machine.node()?.catalog()));
        catalogs.filter(|catalog| catalog.nodes.len() == nodes).count() == nodes
    }

    /// Whether all nodes have joined the same cluster, every partition has a leader that serves and no move under way, and all replicas of
    /// each group have applied the same entries.
    pub fn has_converged(&self, world: &World) -> bool {
        let catalogs: Vec<_> =
            world.machines.iter().filter_map(|machine| Some(machine.node()?.catalog())).collect();
        let Some(catalog) = catalogs.first() else { return false };
        let look = Self::look(world);
        catalogs.len() == world.members()
            && catalogs.iter().all(|other| other.cluster_id == catalog.cluster_id)
            && catalogs.iter().all(|other| other.partitions == catalog.partitions)
            && catalog.nodes.len() == world.members()
            && Self::agree(&look, GroupId::CATALOG, catalogs.len())
            && catalog.partitions.iter().all(|(group, partition)| {
                let serving =
                    look.values().filter_map(|groups| groups.get(group)).filter(|member| member.is_serving);
                let Placement { moving, obsolete, .. } = &partition.placement;
                serving.count() == 1
                    && moving.is_none()
                    && obsolete.is_empty()
                    && Self::has_settled_splits(catalog, partition, &look)
                    && Self::agree(&look, *group, partition.replicas.len())
            })
    }

    /// Whether no split of a partition is under way, its items are counted, and every node has given birth to its children.
    fn has_settled_splits(catalog: &Catalog, partition: &Partition, look: &Look) -> bool {
        let is_deleted = catalog.tables.get(&partition.table).is_none_or(|table| table.deleted_ms.is_some());
        let mut states = look.values().filter_map(|groups| groups.get(&partition.group)?.published.as_ref());
        let is_due = partition.is_splitting() && (partition.is_split() || !is_deleted);
        !is_due
            && states.all(|it| {
                if partition.is_split() { it.is_hollow } else { !it.is_estimated && !it.is_split() }
            })
    }

    /// Whether every partition has all the replicas it can have, and the cluster has converged.
    pub fn has_spread(&self, world: &World) -> bool {
        let Some(node) = world.machines.iter().find_map(|machine| machine.node()) else { return false };
        let wanted = world.members().min(REPLICAS);
        let spread = node.catalog().partitions.values().all(|partition| partition.replicas.len() == wanted);
        spread && self.has_converged(world)
    }

    fn is_led(world: &World, look: &Look) -> bool {
        let Some(catalog) = world.machines.iter().find_map(|machine| Some(machine.node()?.catalog())) else {
            return false;
        };
        let leaders = |group: &GroupId| {
            look.values().filter_map(|groups| groups.get(group)).filter(|member| member.is_serving).count()
        };
        look.len() == world.members() && catalog.partitions.keys().all(|group| leaders(group) == 1)
    }

    /// Whether a group has this many members, and all have applied their whole log, up to the same position.
    fn agree(look: &Look, group: GroupId, count: usize) -> bool {
        let members: Vec<&MemberState> = look.values().filter_map(|groups| groups.get(&group)).collect();
        members.len() == count
            && members.iter().all(|member| {
                member.status.applied.is_some()
                    && member.status.applied.map(|at| at.index) == member.status.last_index
                    && member.status.applied == members[0].status.applied
            })
    }

    /// The state of all nodes, for people.
    pub fn state(&self, world: &World) -> String {
        let mut text = String::new();
        for number in 0..world.machines.len() {
            text.push_str(&format!(
                "\nnode-{}{}:",
                number + 1,
                match world.is_up(number) {
                    _ if world.machines[number].is_gone() => " (gone)",
                    true => "",
                    false => " (down)",
                }
            ));
            for inspected in Self::look(world).remove(&number).unwrap_or_default().into_values() {
                let status = &inspected.status;
                text.push_str(&format!(
                    "\n  group {} {:?} term {} last {:?} applied {:?} leader {:?} serves {}",
                    inspected.group,
                    status.role,
                    status.term,
                    status.last_index,
                    status.applied,
                    status.leader,
                    inspected.is_serving
                ));
            }
        }
        let catalog = world.machines.iter().find_map(|machine| Some(machine.node()?.catalog()));
        for Partition { group, replicas, placement, split, .. } in
            catalog.iter().flat_map(|it| it.partitions.values())
        {
            text.push_str(&format!("\ngroup {group} belongs on {replicas:?}: {placement:?} {split:?}"));
        }
        text
    }

    /// Looks once, and checks the invariants.
    pub fn observe(&mut self, world: &World, marks: &mut Marks) -> Result<(), Violation> {
        let look = Self::look(world);
        self.is_led = Self::is_led(world, &look);
        if look.values().any(|groups| groups.values().any(|member| member.is_resting)) {
            marks.hit("path: a replica rested");
        }
        let states =
            || look.values().flat_map(|groups| groups.values()).filter_map(|it| it.published.as_ref());
        if states().any(|state| state.birth.is_some()) {
            marks.hit("path: a partition was split");
        }
        if states()
            .flat_map(|state| &state.shards)
            .any(|it| it.rollovers.last().is_some_and(|last| last.index > it.opened))
        {
            marks.hit("path: a shard rolled over");
        }
        if states().any(|state| state.items_at.is_some_and(|at| at.term > 0)) {
            marks.hit("path: a replica got a snapshot");
        }
        let catalog = world.machines.iter().find_map(|machine| Some(machine.node()?.catalog()));
        if catalog.is_some_and(|catalog| catalog.partitions.values().any(Partition::is_split_complete)) {
            marks.hit("path: a split was complete");
        }
        self.last = look;
        self.raft.look(world, &self.last, marks)
    }

    /// Checks that the global indexes equal their tables.
    pub fn judge_indexes(&self, world: &World, marks: &mut Marks) -> Result<(), Violation> {
        raft::index_equals_table(world, &Self::look(world), marks)
    }

    /// Checks at the end that replicas, indexes and catalogs are equal.
    pub fn judge(&mut self, world: &World, marks: &mut Marks) -> Result<(), Violation> {
        self.judge_indexes(world, marks)?;
        raft::replicas_equal(world, &Self::look(world), marks)?;
        raft::catalogs_equal(world, marks)
    }
}
