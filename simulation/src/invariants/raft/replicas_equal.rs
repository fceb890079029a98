//! Replicas that have applied the same entries are byte-equal: state machines are deterministic (Schneider 1990,
//! "Implementing Fault-Tolerant Services Using the State Machine Approach"). Judged at the end, when all replicas have
//! applied everything. A node without a replica has nothing of the partition on its disk.

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
};

use bytes::Bytes;
use watertable_core::{
    catalog::Partition,
    model::id::GroupId,
    partition::{all_ranges, table_range},
};
use watertable_log as log;
use watertable_raft::PartitionState;

use super::{Look, item_counts, name};
use crate::{
    verdict::{Marks, Violation},
    world::World,
};

/// Judges all partitions.
pub fn check(world: &World, look: &Look, marks: &mut Marks) -> Result<(), Violation> {
    marks.add("invariant: replicas_equal", 0);
    let Some(catalog) = world.machines.iter().find_map(|machine| Some(machine.node()?.catalog())) else {
        return Ok(());
    };
    for (group, partition) in catalog.partitions.iter() {
        let (from, to) = table_range(partition.table, partition.range);
        let mut first: Option<(usize, BTreeMap<Bytes, Bytes>)> = None;
        for (node, groups) in look {
            if !groups.contains_key(group) {
                has_nothing(world, *node, partition)?;
                continue;
            }
            let mut items = BTreeMap::new();
            if !partition.is_split() {
                items = dump(world, *node, (&from, to.as_ref()))?;
                item_counts::check(*group, *node, items.len(), look, marks)?;
            }
            match &first {
                None => first = Some((*node, items)),
                Some((other, expected)) => {
                    marks.add("invariant: replicas_equal", 1 + items.len() as u64);
                    compare(*group, (*other, expected), (*node, &items))?;
                    states(*group, look, *other, *node)?;
                }
            }
        }
    }
    Ok(())
}

fn has_nothing(world: &World, node: usize, partition: &Partition) -> Result<(), Violation> {
    let logged = world.machines[node].node().map(|it| it.log_entries(partition.group, 0, u64::MAX));
    let mut has_some = matches!(logged, Some(Err(log::Error::Trimmed { .. })));
    has_some |= logged.is_some_and(|entries| entries.is_ok_and(|entries| !entries.is_empty()));
    for (from, to) in
        all_ranges(partition.table, partition.range).into_iter().filter(|_| !partition.is_split())
    {
        has_some |= !dump(world, node, (&from, to.as_ref()))?.is_empty();
    }
    let what = format!("{} has no replica of group {}, but items or entries", name(node), partition.group);
    if has_some { Err(Violation::new("replicas_equal", what)) } else { Ok(()) }
}

/// What a node stores in a range of keys.
pub(super) fn dump(
    world: &World,
    node: usize,
    (from, to): (&Bytes, Option<&Bytes>),
) -> Result<BTreeMap<Bytes, Bytes>, Violation> {
    let mut items = BTreeMap::new();
    let to = to.map_or(Bound::Unbounded, |to| Bound::Excluded(&to[..]));
    let read =
        world.machines[node].items.items().range(Bound::Included(&from[..]), to, false, &mut |key, value| {
            items.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            ControlFlow::Continue(())
        });
    read.map_err(|error| Violation::new("replicas_equal", format!("{}: {error}", name(node))))?;
    Ok(items)
}

fn compare(
    group: GroupId,
    (one, left): (usize, &BTreeMap<Bytes, Bytes>),
    (other, right): (usize, &BTreeMap<Bytes, Bytes>),
) -> Result<(), Violation> {
    let differs = left.keys().chain(right.keys()).find(|key| left.get(*key) != right.get(*key));
    let Some(key) = differs else { return Ok(()) };
    let what = format!(
        "group {group}: {} has {:?} at {key:?}, {} has {:?}",
        name(one),
        left.get(key),
        name(other),
        right.get(key)
    );
    Err(Violation::new("replicas_equal", what))
}

fn states(group: GroupId, look: &Look, one: usize, other: usize) -> Result<(), Violation> {
    // `items_at` depends on when the replica last imported a snapshot, so it may differ.
    let state = |node: usize| {
        let published = look[&node].get(&group).and_then(|member| member.published.clone());
        published.map(|published| PartitionState { items_at: None, ..published })
    };
    let (left, right) = (state(one), state(other));
    if left == right {
        return Ok(());
    }
    let what = format!("group {group}: {} knows {left:?}, {} {right:?}", name(one), name(other));
    Err(Violation::new("replicas_equal", what))
}
