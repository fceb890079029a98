//! Which groups have a healthy majority, which nothing keeps from serving, and since when.
//!
//! A node is healthy while it runs, clients reach it, and its disk has no fault. Two nodes are connected while messages
//! arrive in both directions. After a network fault they stay disconnected for as long as a broken connection can go
//! unnoticed, because the simulated network does not resend what it lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use watertable_core::{
    catalog::Partition,
    model::id::{GroupId, NodeId},
};

use crate::{
    plan::FaultKind,
    world::{Look, machine::Machine},
};

/// What a fault affects. Nodes are counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// A node.
    Node(usize),
    /// The network between two nodes.
    Between(usize, usize),
    /// The object store of the archive.
    Archive,
    /// The whole cluster.
    Everything,
}

struct Trouble {
    kind: FaultKind,
    place: Place,
    /// When its effects end; `None`: it still lasts.
    until: Option<Duration>,
}

/// The faults that last, and those whose effects still do.
#[derive(Default)]
pub struct Health {
    troubles: Vec<Trouble>,
    /// The places of the troubles, and the healthy nodes with their crashes; and since when they have been the same.
    state: (Vec<Place>, Vec<(usize, u64)>),
    unchanged_since: Duration,
}

/// A healthy majority of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Majority {
    /// Since when it has been healthy.
    pub since: Duration,
    /// Its nodes, each with the number of its crashes.
    pub nodes: BTreeMap<usize, u64>,
    /// The nodes through which it must serve: all that are healthy and ready, if at most one link between them is cut, and a third
    /// one reaches both its ends.
    pub entrances: BTreeSet<usize>,
    /// When a fault last began or ended.
    pub unchanged_since: Duration,
}

/// The healthy majorities, for each group that has one.
pub type Majorities = BTreeMap<GroupId, Majority>;

impl Health {
    /// A fault begins at these places.
    pub fn begin(&mut self, kind: &FaultKind, places: Vec<Place>) {
        self.troubles.extend(places.into_iter().map(|place| Trouble {
            kind: kind.clone(),
            place,
            until: None,
        }));
    }

    /// The fault is over, but its effects last until this time.
    pub fn end(&mut self, kind: &FaultKind, until: Duration) {
        let ended =
            self.troubles.iter_mut().filter(|trouble| trouble.until.is_none() && trouble.kind == *kind);
        ended.for_each(|trouble| trouble.until = Some(until));
    }

    fn is_well(&self, place: Place) -> bool {
        let wrong = |trouble: &Trouble| match (trouble.place, place) {
            (Place::Everything, _) => true,
            (Place::Between(one, other), Place::Between(this, that)) => {
                (one, other) == (this, that) || (one, other) == (that, this)
            }
            (trouble, place) => trouble == place,
        };
        !self.troubles.iter().any(wrong)
    }

    /// Whether messages between two nodes arrive in both directions.
    pub fn are_connected(&self, one: usize, other: usize) -> bool {
        one == other || self.is_well(Place::Between(one, other))
    }

    /// Whether a node's disk has no fault. Whether clients reach the node does not matter.
    pub fn has_good_disk(&self, node: usize) -> bool {
        let is_of_disk = |trouble: &Trouble| !matches!(trouble.kind, FaultKind::CutOff { .. });
        !self.troubles.iter().any(|trouble| trouble.place == Place::Node(node) && is_of_disk(trouble))
    }

    /// Whether the object store of the archive is slow, or loses requests.
    pub fn has_archive_trouble(&self) -> bool {
        self.troubles.iter().any(|trouble| trouble.place == Place::Archive)
    }

    /// How many of these running nodes at most have good disks, and all reach each other.
    pub fn largest_healthy_set(&self, nodes: &[usize]) -> usize {
        let Some((first, others)) = nodes.split_first() else { return 0 };
        let reached: Vec<usize> =
            others.iter().copied().filter(|other| self.are_connected(*first, *other)).collect();
        let with_first = if self.has_good_disk(*first) { 1 + self.largest_healthy_set(&reached) } else { 0 };
        if with_first == nodes.len() { with_first } else { with_first.max(self.largest_healthy_set(others)) }
    }

    /// The majorities that are healthy now. A majority keeps its `since` if it still has all nodes it had `before`, and
    /// none of them has crashed.
    ///
    /// `look`: the groups as their members know them. While a node is replaced, the voters of a group differ from the
    /// replicas in the catalog. Then both need a healthy majority.
    pub fn majorities(
        &mut self,
        machines: &[Arc<Machine>],
        now: Duration,
        (look, before): (&Look, &Majorities),
    ) -> Majorities {
        self.troubles.retain(|trouble| trouble.until.is_none_or(|until| until > now));
        let nodes = machines.iter().enumerate().filter_map(|(number, machine)| {
            let node = machine.node().filter(|_| self.is_well(Place::Node(number)))?;
            Some((node.id(), (number, machine.life(), node)))
        });
        let nodes: BTreeMap<NodeId, _> = nodes.collect();
        self.note_state(nodes.values().map(|(number, life, _)| (*number, *life)).collect(), now);
        let ready: BTreeSet<usize> = nodes.values().filter(|(.., it)| it.is_ready()).map(|it| it.0).collect();
        let entrances = self.entrances(&ready);
        let well = |members: &[NodeId]| -> Option<BTreeMap<usize, u64>> {
            let members: Vec<_> = members.iter().filter_map(|member| nodes.get(member)).collect();
            // Groups are small, so all subsets can be checked.
            let sets = (1u32..1 << members.len()).map(|set| {
                let within = members.iter().enumerate().filter(move |(at, _)| set >> at & 1 == 1);
                within.map(|(_, (number, life, _))| (*number, *life)).collect::<BTreeMap<_, _>>()
            });
            let connected = |set: &BTreeMap<usize, u64>| {
                set.keys().all(|one| {
                    set.range(one + 1..).all(|(other, _)| self.is_well(Place::Between(*one, *other)))
                })
            };
            sets.filter(connected).max_by_key(BTreeMap::len)
        };
        let Some((.., node)) = nodes.values().next() else { return Majorities::new() };
        let catalog = node.catalog();
        let all: Vec<NodeId> = catalog.nodes.keys().copied().collect();
        let has_catalog = well(&all).is_some_and(|well| 2 * well.len() > all.len());
        let majority = |(group, partition): (&GroupId, &Partition)| {
            let members = &partition.replicas;
            let chosen = well(members).filter(|chosen| 2 * chosen.len() > members.len())?;
            // A node that starts asks the catalog, and so do moves and splits.
            let needs_catalog = chosen.keys().any(|it| !ready.contains(it)) || !is_at_rest(partition, look);
            if needs_catalog && !has_catalog {
                return None;
            }
            let is_chosen =
                |voter: &&NodeId| nodes.get(voter).is_some_and(|(number, ..)| chosen.contains_key(number));
            let knows = |number| look.get(number).and_then(|groups| groups.get(group));
            let mut voters = chosen.keys().filter_map(knows).flat_map(|member| &member.status.majorities);
            if voters.any(|voters| 2 * voters.iter().filter(is_chosen).count() <= voters.len()) {
                return None;
            }
            let earlier = before
                .get(group)
                .filter(|before| before.nodes.iter().all(|(number, life)| chosen.get(number) == Some(life)));
            let since = earlier.map_or(now, |before| before.since);
            let unchanged_since = self.unchanged_since;
            Some((*group, Majority { since, nodes: chosen, entrances: entrances.clone(), unchanged_since }))
        };
        catalog.partitions.iter().filter_map(majority).collect()
    }

    fn note_state(&mut self, nodes: Vec<(usize, u64)>, now: Duration) {
        let state = (self.troubles.iter().map(|trouble| trouble.place).collect(), nodes);
        if self.state != state {
            (self.state, self.unchanged_since) = (state, now);
        }
    }

    fn entrances(&self, ready: &BTreeSet<usize>) -> BTreeSet<usize> {
        let links =
            ready.iter().flat_map(|one| ready.range(one + 1..).map(|other| Place::Between(*one, *other)));
        let cuts_max = usize::from(ready.len() > 2);
        if links.filter(|link| !self.is_well(*link)).count() <= cuts_max {
            ready.clone()
        } else {
            BTreeSet::new()
        }
    }
}

/// Whether a partition is neither moving nor being split.
fn is_at_rest(partition: &Partition, look: &Look) -> bool {
    let mut members = look.values().filter_map(|groups| groups.get(&partition.group));
    partition.placement.moving.is_none()
        && partition.split.is_none()
        && members.all(|member| member.published.as_ref().is_some_and(|state| !state.is_split()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_clients_do_not_reach_still_counts_among_the_nodes() {
        let mut health = Health::default();
        health.begin(&FaultKind::CutOff { node: 0 }, vec![Place::Node(0)]);
        assert_eq!(health.largest_healthy_set(&[0, 1, 2]), 3);
        health.begin(&FaultKind::Hold { one: 0, other: 1 }, vec![Place::Between(0, 1)]);
        assert_eq!(health.largest_healthy_set(&[0, 1, 2]), 2);
        health.begin(&FaultKind::DiskFull { node: 2 }, vec![Place::Node(2)]);
        assert_eq!(health.largest_healthy_set(&[0, 1, 2]), 1);
    }

    #[test]
    fn what_is_over_lasts_until_it_is_forgotten() {
        let mut health = Health::default();
        let kind = FaultKind::Mute { node: 1 };
        health.begin(&kind, vec![Place::Between(1, 0), Place::Between(1, 2)]);
        assert!(!health.is_well(Place::Between(0, 1)) && !health.is_well(Place::Between(1, 2)));
        assert!(health.is_well(Place::Between(0, 2)) && health.is_well(Place::Node(1)));
        health.end(&kind, Duration::from_secs(5));
        health.majorities(&[], Duration::from_secs(4), (&Look::new(), &Majorities::new()));
        assert!(!health.is_well(Place::Between(0, 1)));
        health.majorities(&[], Duration::from_secs(5), (&Look::new(), &Majorities::new()));
        assert!(health.is_well(Place::Between(0, 1)));
    }
}
