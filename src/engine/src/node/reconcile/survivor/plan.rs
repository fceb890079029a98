//! Chooses the replica with which a partition continues. It does no IO.

use std::collections::BTreeMap;

use watertable_core::{
    catalog::{Catalog, Partition},
    model::id::NodeId,
};

use crate::node::{Error, Inventory, handle::ReplicaView};

/// What the live nodes have.
type Inventories = BTreeMap<NodeId, Inventory>;

/// What the recovery of a partition keeps.
pub struct PartitionRecovery {
    /// The partition, as it was.
    pub partition: Partition,
    /// The live node with the longest log, and the index of its last entry; `None`: no live replica can continue.
    pub survivor: Option<(NodeId, u64)>,
    /// The descendants whose split the survivor has missed. Their other replicas must be obsolete before it gives birth to them:
    /// those began with other items.
    pub(super) unborn: Vec<Partition>,
}

impl PartitionRecovery {
    /// Errors: a live node may have items that a recovery would lose now.
    pub(super) fn plan(
        catalog: &Catalog,
        inventories: &Inventories,
        partition: Partition,
    ) -> Result<Self, Error> {
        let descendants = lost_descendants(catalog, inventories, &partition);
        let usable =
            live_replicas(inventories, &partition).filter(|(_, it)| descendants.is_some() || !it.is_owner);
        let Some((node, replica)) = usable.max_by_key(|(_, replica)| replica.last_index) else {
            ensure_nothing_is_left(catalog, inventories, &partition)?;
            return Ok(Self { partition, survivor: None, unborn: Vec::new() });
        };
        let mut unborn = descendants.filter(|_| replica.is_owner).unwrap_or_default();
        unborn.iter().try_for_each(|child| ensure_started(inventories, child, Some(node)))?;
        unborn.retain(|child| child.holders().contains(&node));
        Ok(Self { survivor: Some((node, replica.last_index)), partition, unborn })
    }
}

/// The live replicas of a partition that have entries. After a crash, one applies none of them until there is a leader.
fn live_replicas<'a>(
    inventories: &'a Inventories,
    partition: &'a Partition,
) -> impl Iterator<Item = (NodeId, &'a ReplicaView)> {
    partition.holders().iter().filter_map(|node| {
        let replica = inventories.get(node)?.replicas.iter().find(|it| it.group == partition.group)?;
        (replica.last_index > 0 || replica.applied_index > 0).then_some((*node, replica))
    })
}

/// All descendants of a partition, if its split can be repeated: none has a live replica or was replaced.
fn lost_descendants(
    catalog: &Catalog,
    inventories: &Inventories,
    parent: &Partition,
) -> Option<Vec<Partition>> {
    let mut lost = Vec::new();
    for group in parent.children() {
        let child =
            catalog.partitions.get(group).filter(|it| live_replicas(inventories, it).next().is_none())?;
        lost.extend(lost_descendants(catalog, inventories, child)?);
        lost.push(child.clone());
    }
    Some(lost)
}

/// Errors: an ancestor has the partition's items, or a replica that may have them has not started.
fn ensure_nothing_is_left(
    catalog: &Catalog,
    inventories: &Inventories,
    partition: &Partition,
) -> Result<(), Error> {
    let lineage = || std::iter::successors(Some(partition), |child| catalog.parent_of(child));
    for ancestor in lineage().skip(1) {
        if let Some((node, _)) = live_replicas(inventories, ancestor).find(|(_, replica)| replica.is_owner) {
            return Err(Error::Invalid(format!(
                "node {node} has missed a split, and has the items of partition {} in partition {}: recover that \
                 first, or if it has a majority, try again",
                partition.group, ancestor.group
            )));
        }
    }
    lineage().try_for_each(|member| ensure_started(inventories, member, None))
}

fn ensure_started(
    inventories: &Inventories,
    partition: &Partition,
    except: Option<NodeId>,
) -> Result<(), Error> {
    let group = partition.group;
    let mut holders = partition.holders().iter().filter(|node| Some(**node) != except);
    match holders.find(|node| inventories.get(node).is_some_and(|it| it.unstarted.contains(&group))) {
        Some(node) => Err(Error::unavailable(format!(
            "node {node} has not started its replica of partition {group} yet"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use watertable_core::model::format;
    use watertable_core::{
        catalog::Split,
        model::{
            HashRange,
            id::{GroupId, TableId},
        },
    };
    use watertable_raft::Role;

    use super::*;

    /// Partition 1 is split into 2 and 3. All are on nodes 1 to 3.
    fn catalog() -> Catalog {
        let mut catalog = Catalog::default();
        for group in (1..=3).map(GroupId) {
            let children = vec![GroupId(2), GroupId(3)];
            let split = Split::Done { children, voters: Vec::new(), sealed_ms: 0, is_complete: false };
            let partition = Partition {
                group,
                table: TableId(1),
                range: HashRange::FULL,
                generation: 0,
                replicas: (1..=3).map(NodeId).collect(),
                initial_members: 0,
                leader: None,
                placement: Default::default(),
                format: format::NEWEST,
                split: (group == GroupId(1)).then_some(split),
            };
            catalog.partitions.insert(group, partition);
        }
        catalog
    }

    /// A node whose replicas have entries, and have applied none.
    fn node(owners: &[u64], unstarted: &[u64]) -> Inventory {
        let view = |group: &u64| ReplicaView {
            group: GroupId(*group),
            table: None,
            role: Role::Follower,
            term: 1,
            last_index: 9,
            applied_index: 0,
            floor_index: 0,
            trim_index: 0,
            leader: None,
            is_owner: true,
            matched: Default::default(),
        };
        Inventory {
            version: String::new(),
            log_bytes: (0, 0),
            replicas: owners.iter().map(view).collect(),
            unstarted: unstarted.iter().copied().map(GroupId).collect(),
        }
    }

    /// The survivor of partition 1 and the number of unborn descendants; `None`: it is refused.
    fn plan(catalog: &Catalog, nodes: [Inventory; 2]) -> Option<(Option<u64>, usize)> {
        let inventories = (1..).map(NodeId).zip(nodes).collect();
        let plan =
            PartitionRecovery::plan(catalog, &inventories, catalog.partitions[&GroupId(1)].clone()).ok()?;
        Some((plan.survivor.map(|(node, _)| node.0), plan.unborn.len()))
    }

    #[test]
    fn a_missed_split_is_repeated_only_if_all_children_are_lost() {
        let mut catalog = catalog();
        assert_eq!(plan(&catalog, [node(&[1], &[2]), node(&[], &[])]), Some((Some(1), 2)));
        assert_eq!(plan(&catalog, [node(&[1], &[]), node(&[3], &[])]), Some((None, 0)));
        catalog.partitions.remove(&GroupId(3));
        assert_eq!(plan(&catalog, [node(&[1], &[]), node(&[], &[])]), Some((None, 0)), "it was replaced");
    }

    #[test]
    fn a_replica_that_has_not_started_is_not_taken_for_lost() {
        assert_eq!(plan(&catalog(), [node(&[], &[1]), node(&[], &[])]), None);
        assert_eq!(plan(&catalog(), [node(&[1], &[]), node(&[], &[3])]), None);
    }
}
