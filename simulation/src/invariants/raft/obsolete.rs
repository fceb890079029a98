//! A replica that its node may delete is no member of its group, for any leader since the move was settled. Otherwise the
//! group would count on votes and entries that are about to be forgotten.

use std::collections::{BTreeMap, BTreeSet};

use watertable_core::{
    catalog::{Partition, Reason},
    model::id::{GroupId, NodeId},
};
use watertable_engine::node::Role;

use super::{Sight, name};
use crate::verdict::{Marks, Violation};

/// The replicas that were seen obsolete.
#[derive(Default)]
pub struct Deleted(BTreeSet<(GroupId, NodeId)>);

impl Deleted {
    /// Judges a look.
    pub fn look(&mut self, sight: &Sight<'_>, marks: &mut Marks) -> Result<(), Violation> {
        marks.add("invariant: obsolete", 0);
        let catalogs: Vec<_> =
            sight.world.machines.iter().filter_map(|it| Some(it.node()?.catalog())).collect();
        let mut newest = BTreeMap::<GroupId, &Partition>::new();
        for partition in
            catalogs.iter().flat_map(|it| it.partitions.values()).filter(|it| it.placement.epoch > 0)
        {
            let known = newest.entry(partition.group).or_insert(partition);
            *known = std::cmp::max_by_key(*known, partition, |it| it.placement.epoch);
        }
        for partition in newest.into_values() {
            self.mark(partition, marks);
            let is_since = |term| partition.placement.fence.is_none_or(|fence| term >= fence.term);
            let members = sight.members().filter(|(_, member)| member.group == partition.group);
            for (node, leader) in
                members.filter(|(_, it)| it.status.role == Role::Leader && is_since(it.status.term))
            {
                // The node that knows of a later epoch may be down.
                let knows_more = || sight.look.len() < sight.world.members();
                for obsolete in partition.placement.obsolete.keys() {
                    marks.hit("invariant: obsolete");
                    if leader.status.matched.contains_key(obsolete) && !knows_more() {
                        let (group, leader) = (partition.group, name(node));
                        let what =
                            format!("node {obsolete} may delete group {group}, but is a member for {leader}");
                        return Err(Violation::new("obsolete", what));
                    }
                }
            }
        }
        Ok(())
    }

    fn mark(&mut self, partition: &Partition, marks: &mut Marks) {
        for node in partition.placement.obsolete.keys() {
            if self.0.insert((partition.group, *node)) {
                marks.hit("path: a replica was moved");
            }
        }
        for node in partition.replicas.iter().filter(|node| partition.is_incoming(**node)) {
            if self.0.remove(&(partition.group, *node)) {
                marks.hit("path: a deleted replica came back");
            }
        }
        match partition.placement.moving.as_ref().map(|moving| moving.reason) {
            Some(Reason::Lost) => marks.hit("path: the replica of a lost node was rebuilt"),
            Some(Reason::Failed) => marks.hit("path: the target of a move failed"),
            _ => {}
        }
    }
}
