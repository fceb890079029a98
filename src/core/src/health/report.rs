//! What nodes report about themselves, and the health that is derived from it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ScrubReport;
use crate::model::id::{GroupId, NodeId, TableId};

/// What a node reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// Whether its disk is full.
    pub is_full: bool,
    /// Whether its disk hangs or is slow.
    #[serde(default)]
    pub is_stalled: bool,
    /// Whether it has found damage in its item store.
    #[serde(default)]
    pub is_damaged: bool,
    /// The groups whose replicas here have lost their items, and wait for those of another.
    #[serde(default)]
    pub lost: BTreeSet<GroupId>,
    /// The nodes that it reaches only through another.
    #[serde(default)]
    pub cut_off: BTreeSet<NodeId>,
    /// Whether it has lately refused requests because of overload.
    #[serde(default)]
    pub is_throttling: bool,
    /// The addresses of its `--join` that lead to other clusters.
    #[serde(default)]
    pub foreign_joins: BTreeSet<String>,
    /// Whether its data is encrypted, in memory, or on a volume that is declared to be encrypted.
    #[serde(default)]
    pub is_encrypted: bool,
    /// For how long trimmed records have been due to be erased from its log, or deleted values from its item store; seconds.
    #[serde(default)]
    pub erasure_backlog_seconds: u64,
    /// About how many bytes of its log are kept only for registered readers, or for a retention that was raised.
    #[serde(default)]
    pub backlog_bytes: u64,
    /// How many more bytes its disk takes before such records are deleted to make room.
    #[serde(default)]
    pub backlog_room_bytes: u64,
    /// How it fares with repairs.
    #[serde(default)]
    pub repair: RepairReport,
    /// The node's last scrub, and the one that is under way.
    #[serde(default)]
    pub scrub: ScrubReport,
    /// When its certificate for clients expires, ms since 1970.
    #[serde(default)]
    pub certificate_expires_ms: Option<u64>,
    /// How it fares with the archive.
    #[serde(default)]
    pub archive: ArchiveReport,
    /// Its replicas, the catalog's among them.
    pub replicas: BTreeMap<GroupId, ReplicaReport>,
}

impl NodeReport {
    /// Whether its replica of a group cannot start until its log is repaired.
    pub(super) fn awaits_log(&self, group: GroupId) -> bool {
        self.repair.lacking_entries.contains(&group) && !self.replicas.contains_key(&group)
    }
}

/// What a node reports about repairs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairReport {
    /// Whether a repair of its item store, if one is needed, is making progress.
    pub is_repairing_items: bool,
    /// How much more free disk space the repair of its item store needs before it can begin.
    #[serde(default)]
    pub missing_bytes: u64,
    /// Whether it refuses writes because the damaged files of its item store take no more.
    #[serde(default)]
    pub is_starved: bool,
    /// The partitions of which the repair of its item store has not found all items so far.
    #[serde(default)]
    pub lacking_items: BTreeSet<GroupId>,
    /// The partitions in which that repair lacks only entries of local or vector indexes, and no item of the table.
    #[serde(default)]
    pub lacking_only_indexes: BTreeSet<GroupId>,
    /// Why the last attempt of that repair has failed.
    #[serde(default)]
    pub item_failure: Option<String>,
    /// The groups of which its log has unreadable entries.
    #[serde(default)]
    pub lacking_entries: BTreeSet<GroupId>,
    /// Pairs of a partition that it leads and a global index, whose next change it cannot read from its log.
    #[serde(default)]
    pub blocked_feeds: BTreeSet<(GroupId, TableId)>,
    /// The partitions whose replicas here execute no new write, because damage of the log hides their recent writes.
    #[serde(default)]
    pub hidden_calls: BTreeSet<GroupId>,
    /// The groups whose logs here have lost their last write, and have not got it again.
    #[serde(default)]
    pub lost_ends: BTreeSet<GroupId>,
    /// Whether it has found damage in its log.
    pub is_log_damaged: bool,
    /// Whether the repair of its log has failed again and again.
    pub is_log_repair_stuck: bool,
    /// The followers of its groups that are behind, and have long received nothing.
    pub stuck_followers: BTreeSet<(GroupId, NodeId)>,
}

impl RepairReport {
    /// Whether a partition lacks more than entries of its local or vector indexes.
    pub(super) fn lacks_table_items(&self, group: GroupId) -> bool {
        self.lacking_items.contains(&group) && !self.lacking_only_indexes.contains(&group)
    }
}

/// What a node reports about the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveReport {
    /// Whether it was given a store outside its data directory.
    pub is_shared: bool,
    /// Why it cannot use the archive.
    pub failure: Option<String>,
    /// Whether its store lacks this cluster's folder.
    pub is_another: bool,
    /// Why it cannot read the records of another cluster.
    pub unreadable: Option<String>,
    /// The bucket that an export or an import waits for, and why.
    #[serde(default)]
    pub bucket_failure: Option<String>,
    /// The id of its archive key, 0 for no encryption; absent without a shared store.
    #[serde(default)]
    pub key: Option<u64>,
    /// Those of its former keys, in the order in which they were given.
    #[serde(default)]
    pub former_keys: Vec<u64>,
    /// Whether it leads the catalog, and has audited all of the archive since.
    #[serde(default)]
    pub is_audited: bool,
}

/// What a node reports about one of its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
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

/// What the assessing node knows about the nodes.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// The nodes that are alive.
    pub alive: BTreeSet<NodeId>,
    /// Their clocks minus that of the assessing node, milliseconds.
    pub clock_offsets_ms: BTreeMap<NodeId, i64>,
    /// Their last reports.
    pub reports: BTreeMap<NodeId, NodeReport>,
    /// Whether findings call tables by their numbers, not their names: for the log of an encrypted node.
    pub hides_names: bool,
    /// Now, ms since 1970.
    pub now_ms: u64,
    /// How often changes are archived, milliseconds.
    pub archive_interval_ms: u64,
}

impl ClusterView {
    pub(super) fn is_stalled(&self, node: NodeId) -> bool {
        self.reports.get(&node).is_some_and(|report| report.is_stalled)
    }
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
    /// The node that is down, if that is what it says.
    pub down: Option<NodeId>,
    /// Whether it only follows from nodes that are down.
    pub is_consequence: bool,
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
    /// The voters that are alive and have their items. With cut links between them: the most that one of them reaches.
    pub alive: BTreeSet<NodeId>,
    /// The voters that are alive, but have lost their items.
    pub lost: BTreeSet<NodeId>,
    /// Its leader.
    pub leader: Option<NodeId>,
    /// Live nodes that should have a replica, and have none yet or one that is behind.
    pub lagging: BTreeSet<NodeId>,
    /// Whether its voters are those that the catalog wants.
    pub has_wanted_voters: bool,
}

impl GroupHealth {
    /// Whether enough voters are alive for writes and consistent reads.
    pub fn is_writable(&self) -> bool {
        self.has_majority(|_| true)
    }

    /// Whether that also holds if only some nodes count.
    pub(super) fn has_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let counted = |voters| self.alive.intersection(voters).filter(|node| counts(**node)).count();
        self.majorities.iter().all(|voters| 2 * counted(voters) > voters.len())
    }

    /// Whether a replica is alive, which is enough for local reads.
    pub fn is_readable(&self) -> bool {
        !self.alive.is_empty()
    }

    /// How many more voters may fail before nothing can be written.
    pub fn tolerated_failures(&self) -> usize {
        let spare = |voters: &BTreeSet<NodeId>| {
            self.alive.intersection(voters).count().saturating_sub(voters.len() / 2 + 1)
        };
        self.majorities.iter().map(spare).min().unwrap_or(0)
    }

    /// Whether it has a leader and the voters that are wanted, all of them alive and caught up.
    pub fn is_converged(&self) -> bool {
        self.leader.is_some()
            && self.has_wanted_voters
            && self.lagging.is_empty()
            && self.alive.len() == self.voters.len()
    }
}

/// What would happen if all nodes of a zone failed now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneHealth {
    /// The zone.
    pub name: String,
    /// The groups that would have no majority.
    pub stopped: BTreeSet<GroupId>,
}

/// The health of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// The findings, the worst first.
    pub findings: Vec<Finding>,
    /// All groups, the catalog's first.
    pub groups: Vec<GroupHealth>,
    /// All zones, by name.
    pub zones: Vec<ZoneHealth>,
    /// The nodes that report that they store their data in the clear.
    pub unencrypted: Vec<NodeId>,
    /// Whether every group has converged, and every node is alive, with a good disk and all its links.
    pub is_converged: bool,
}

impl Health {
    /// The severity of the worst finding; `Note` if there are none.
    pub(crate) fn severity(&self) -> Severity {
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
