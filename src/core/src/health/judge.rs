//! Judges the health of the cluster: a pure function of the catalog, of which nodes are alive, and of what they report
//! about their replicas. The command line, gRPC, `/health`, the console and the log all show its findings.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::findings;
use crate::{
    catalog::{CATALOG_VOTERS_MAX, Catalog, grown},
    model::id::{GroupId, NodeId},
};

/// A replica is reported as behind if it lacks more entries than this: under load all of them are a little behind.
const BEHIND_ENTRIES: u64 = 100;

/// What a node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    /// Whether its disk is full.
    pub is_full: bool,
    /// Whether its data directory is encrypted.
    #[serde(default)]
    pub is_encrypted: bool,
    /// Its replicas, the catalog's among them.
    pub replicas: BTreeMap<GroupId, Holding>,
}

/// What a node reports about one of its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holding {
    /// Whether it leads.
    pub leads: bool,
    /// The newest term it has seen.
    pub term: u64,
    /// The last index in its log.
    pub last_index: u64,
    /// The last index applied.
    pub applied_index: u64,
    /// The voters as this replica knows them. During a change of members there are two sets, and each needs a majority.
    pub majorities: Vec<BTreeSet<NodeId>>,
}

/// What the judging node knows about the nodes.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// The nodes that are alive.
    pub alive: BTreeSet<NodeId>,
    /// Their clocks minus that of the judging node, milliseconds.
    pub clock_offsets_ms: BTreeMap<NodeId, i64>,
    /// Their last reports.
    pub conditions: BTreeMap<NodeId, Condition>,
    /// Whether findings call tables by their numbers, not their names: for the log of an encrypted node.
    pub hides_names: bool,
}

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Good to know.
    Note,
    /// Everything works, but the cluster survives fewer failures than it should.
    Warning,
    /// Something does not work.
    Critical,
}

/// Something a person should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// How bad it is.
    pub severity: Severity,
    /// The problem, in a sentence.
    pub text: String,
    /// What to do: a sentence, or empty.
    pub advice: String,
}

/// The health of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupHealth {
    /// The group.
    pub group: GroupId,
    /// Its voters.
    pub voters: BTreeSet<NodeId>,
    /// The sets of voters that each need a majority: two during a change of members, otherwise one.
    pub majorities: Vec<BTreeSet<NodeId>>,
    /// The voters that are alive.
    pub alive: BTreeSet<NodeId>,
    /// Its leader.
    pub leader: Option<NodeId>,
    /// Live nodes that should have a replica, and have none yet or one that is behind.
    pub behind: BTreeSet<NodeId>,
    /// Whether its voters are those that the catalog wants.
    pub is_as_wanted: bool,
}

impl GroupHealth {
    /// Whether enough voters are alive for writes and consistent reads.
    pub fn is_writable(&self) -> bool {
        self.majorities.iter().all(|voters| 2 * self.alive.intersection(voters).count() > voters.len())
    }

    /// Whether a replica is alive, which is enough for eventually consistent reads.
    pub fn is_readable(&self) -> bool {
        !self.alive.is_empty()
    }

    /// How many more voters may fail before nothing can be written.
    pub fn spare(&self) -> usize {
        let spare = |voters: &BTreeSet<NodeId>| {
            self.alive.intersection(voters).count().saturating_sub(voters.len() / 2 + 1)
        };
        self.majorities.iter().map(spare).min().unwrap_or(0)
    }

    /// Whether it has a leader and the voters that are wanted, all of them alive and caught up.
    pub fn is_level(&self) -> bool {
        self.leader.is_some()
            && self.is_as_wanted
            && self.behind.is_empty()
            && self.alive.len() == self.voters.len()
    }
}

/// The health of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The findings, the worst first.
    pub findings: Vec<Finding>,
    /// All groups, the catalog's first.
    pub groups: Vec<GroupHealth>,
    /// Whether every group is level, and every node alive.
    pub is_level: bool,
}

impl Health {
    /// The severity of the worst finding; `Note` if there are none.
    pub fn severity(&self) -> Severity {
        self.findings.iter().map(|finding| finding.severity).max().unwrap_or(Severity::Note)
    }

    /// `ok`, `warning` or `critical`.
    pub fn state(&self) -> &'static str {
        match self.severity() {
            Severity::Note => "ok",
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

/// Judges the cluster.
pub fn judge(catalog: &Catalog, known: &Known) -> Health {
    let all: BTreeSet<NodeId> = catalog.nodes.keys().copied().collect();
    let absent: BTreeSet<NodeId> = all.difference(&known.alive).copied().collect();
    let lacking = catalog.lacking(&absent);
    let has_grown = |voters: &BTreeSet<NodeId>| {
        let others = known.alive.difference(voters).count();
        voters.is_subset(&all) && grown(voters.len(), others, CATALOG_VOTERS_MAX) == voters.len()
    };
    let mut groups = vec![judge_group(GroupId::CATALOG, &all, known, has_grown)];
    for partition in catalog.partitions.values() {
        let wanted: BTreeSet<NodeId> = partition.replicas.iter().copied().collect();
        let mut judged = judge_group(partition.group, &wanted, known, |voters| *voters == wanted);
        judged.is_as_wanted &= !lacking.contains_key(&partition.group);
        groups.push(judged);
    }
    let is_level =
        catalog.leaving.is_empty() && all.is_subset(&known.alive) && groups.iter().all(GroupHealth::is_level);
    let findings = findings::of(catalog, known, &groups);
    Health { findings, groups, is_level }
}

/// Judges a group that belongs on the nodes `wanted`. `fits`: whether a set of voters is the right one.
fn judge_group(
    group: GroupId,
    wanted: &BTreeSet<NodeId>,
    known: &Known,
    fits: impl FnOnce(&BTreeSet<NodeId>) -> bool,
) -> GroupHealth {
    let answering = known.conditions.iter().filter(|(node, _)| known.alive.contains(node));
    let held: BTreeMap<NodeId, &Holding> =
        answering.filter_map(|(node, said)| Some((*node, said.replicas.get(&group)?))).collect();
    // The leader of the newest term knows the voters best; without a leader, the replica with the longest log.
    let newest = held.iter().max_by_key(|(_, it)| (it.term, it.leads, it.last_index));
    let majorities =
        newest.map(|(_, it)| it.majorities.clone()).filter(|sets| sets.iter().any(|it| !it.is_empty()));
    let majorities = majorities.unwrap_or_else(|| vec![wanted.clone()]);
    let voters: BTreeSet<NodeId> = majorities.iter().flatten().copied().collect();
    let leader = newest.filter(|(_, it)| it.leads).map(|(node, _)| *node);
    let last = newest.map_or(0, |(_, it)| it.last_index);
    let has_all = |node: &NodeId| {
        held.get(node).is_some_and(|it| it.applied_index.saturating_add(BEHIND_ENTRIES) >= last)
    };
    GroupHealth {
        group,
        alive: voters.intersection(&known.alive).copied().collect(),
        leader,
        behind: wanted.intersection(&known.alive).filter(|node| !has_all(node)).copied().collect(),
        is_as_wanted: fits(&voters) && majorities.len() == 1,
        voters,
        majorities,
    }
}

#[cfg(test)]
#[path = "judge_test.rs"]
mod tests;
