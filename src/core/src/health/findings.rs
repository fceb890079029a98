//! Describes the problems of an assessed cluster in sentences.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterView, Finding, GroupHealth, NodeReport, Severity, ZoneHealth};
use crate::{
    catalog::{Catalog, Encryption, REPLICAS},
    model::id::{GroupId, NodeId, TableId},
    stream::CLOCK_OFFSET_MS_MAX,
};

/// Maximum number of names in a sentence; the others are only counted.
const NAMES_MAX: usize = 5;

/// Erasing that is later than this is reported. The alert in `deploy/alerts.yaml` has the same threshold.
const ERASURE_BACKLOG_SECONDS_MAX: u64 = 600;

const REBUILD_ADVICE: &str = "Replicas that have lost their items get them from an intact one. If that does not end, see \
                              \"Corruption\" in docs/recovery.md.";

/// The findings, the worst first.
pub(crate) fn of(
    catalog: &Catalog,
    view: &ClusterView,
    groups: &[GroupHealth],
    zones: &[ZoneHealth],
) -> Vec<Finding> {
    let (of_catalog, partitions): (Vec<&GroupHealth>, Vec<_>) =
        groups.iter().partition(|it| it.group == GroupId::CATALOG);
    let describer = Describer { catalog, view, partitions };
    let mut findings = describer.majority_findings();
    findings.extend(of_catalog.first().and_then(|group| describer.of_catalog(group)));
    findings.extend(describer.leader_findings());
    findings.extend(describer.node_findings());
    findings.extend(super::damage::findings(catalog, view));
    findings.extend(super::indexes::findings(catalog, view));
    findings.extend(describer.loss_findings());
    findings.extend(describer.stall_findings(groups));
    findings.extend(describer.link_findings());
    findings.extend(describer.overload_finding());
    findings.extend(describer.join_findings());
    findings.extend(describer.zone_findings(groups, zones));
    findings.extend(describer.change_findings());
    findings.extend(describer.security_findings());
    findings.extend(describer.erasure_finding());
    findings.extend(describer.backlog_finding());
    findings.extend(super::archive::findings(catalog, view));
    findings.extend(super::scrub::findings(view));
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity)); // stable: equally bad ones keep their order
    findings
}

struct Describer<'a> {
    catalog: &'a Catalog,
    view: &'a ClusterView,
    partitions: Vec<&'a GroupHealth>,
}

impl Describer<'_> {
    /// Partitions that do not work, or would not if one more node failed. Partitions with equally many voters, and
    /// equally many of them alive, share a finding.
    fn majority_findings(&self) -> Vec<Finding> {
        let mut alike: BTreeMap<(usize, usize), Vec<&GroupHealth>> = BTreeMap::new();
        for group in &self.partitions {
            alike.entry((group.alive.len(), group.voters.len())).or_default().push(group);
        }
        let mut findings = Vec::new();
        for ((alive, count), groups) in alike {
            let replicas = if count == 1 { "1 replica".to_owned() } else { format!("{count} replicas") };
            let (Some(one), what) = (groups.first(), self.tables(&groups)) else { continue };
            if count == 0 {
                let text = format!(
                    "{} cannot be used yet: it has no replicas.",
                    self.some_tables(&groups).unwrap_or_default()
                );
                findings.push(finding(
                    Severity::Critical,
                    text,
                    "They are made as soon as a node can take them.",
                ));
            } else if !one.is_writable() {
                let text = match what {
                    Some(tables) => format!("{replicas}, {alive} alive: {tables} cannot be read or written."),
                    None => format!("{replicas}, {alive} alive: nothing can be read or written."),
                };
                findings.push(self.lacking(&groups, Severity::Critical, text));
            } else if one.tolerated_failures() == 0 && self.catalog.nodes.len() > 1 {
                let then = what.map_or_else(
                    || "no table can be written".to_owned(),
                    |tables| format!("{tables} cannot be written"),
                );
                let text = format!("{replicas}, {alive} alive: if one more node fails, {then}.");
                findings.push(self.lacking(&groups, Severity::Warning, text));
            }
        }
        findings
    }

    fn overload_finding(&self) -> Option<Finding> {
        let busy = self.view.reports.iter().filter(|(_, report)| report.is_throttling);
        let names: Vec<String> = busy.map(|(node, _)| self.name(*node)).collect();
        let advice = "If a partition has no leader, cure that. Otherwise lower the load, add nodes, or split the busy table.";
        (!names.is_empty()).then(|| {
            finding(Severity::Warning, format!("Requests are throttled on {}.", listed(names)), advice)
        })
    }

    /// Nodes that are told to join another cluster.
    fn join_findings(&self) -> Vec<Finding> {
        let misled = self.view.reports.iter().filter(|(_, report)| !report.foreign_joins.is_empty());
        let describe = |(node, report): (&NodeId, &NodeReport)| {
            let addresses = listed(report.foreign_joins.iter().cloned().collect());
            let text = format!("The --join of {} names another cluster: {addresses}.", self.name(*node));
            let advice =
                "They share no data. Find out which has your tables before you empty any data directory.";
            finding(Severity::Warning, text, advice)
        };
        misled.map(describe).collect()
    }

    /// Nodes that hold up a rotation, and nodes that are not encrypted although that is expected.
    fn security_findings(&self) -> Vec<Finding> {
        let names = |nodes: Vec<NodeId>| listed(nodes.into_iter().map(|node| self.name(node)).collect());
        let mut findings = Vec::new();
        let awaited = self.catalog.nodes_pending_rotation();
        if !awaited.is_empty() {
            let text = format!("The rotation of the cluster's secret waits for {}.", names(awaited));
            findings.push(finding(Severity::Note, text, "Start or remove nodes that are down."));
        }
        let conditions = &self.view.reports;
        let plain: Vec<NodeId> =
            conditions.iter().filter(|(_, it)| !it.is_encrypted).map(|(node, _)| *node).collect();
        let mut tables = self.catalog.tables.values().filter(|table| table.deleted_ms.is_none());
        let is_requested =
            tables.any(|table| matches!(table.options.encryption, Some(Encryption::Kms { .. })));
        if !plain.is_empty() && (is_requested || plain.len() < conditions.len()) {
            let although = if is_requested { "a table asks for it" } else { "it is on other nodes" };
            let text = format!("Data is not encrypted on {}, although {although}.", names(plain));
            findings.push(finding(
                Severity::Warning,
                text,
                "Replace each such node by one with --encryption-key, or declare its volume encrypted with --encrypted-volume.",
            ));
        }
        findings
    }

    /// Nodes that keep trimmed records or deleted values for longer than they should.
    fn erasure_finding(&self) -> Option<Finding> {
        let reports = self.view.reports.iter();
        let late = reports.filter(|(_, report)| report.erasure_backlog_seconds > ERASURE_BACKLOG_SECONDS_MAX);
        let names: Vec<String> = late.map(|(node, _)| self.name(*node)).collect();
        if names.is_empty() {
            return None;
        }
        let text =
            format!("Trimmed records or deleted values are erased late from the disk of {}.", listed(names));
        let advice = "The node's log says why. Erasing needs free space on the disk.";
        Some(finding(Severity::Warning, text, advice))
    }

    /// Nodes on which unread records have used half of the room that they can get.
    fn backlog_finding(&self) -> Option<Finding> {
        let reports = self.view.reports.iter();
        let tight = reports.filter(|(_, report)| report.backlog_bytes > report.backlog_room_bytes);
        let names: Vec<String> = tight.map(|(node, _)| self.name(*node)).collect();
        if names.is_empty() {
            return None;
        }
        let text = format!(
            "Unread records are filling the disk of {}. When it is nearly full, the oldest of them are deleted.",
            listed(names)
        );
        let advice = "Let the triggers and consumers that are behind catch up, delete those that you no longer need, or add disk space.";
        Some(finding(Severity::Warning, text, advice))
    }

    fn of_catalog(&self, group: &GroupHealth) -> Option<Finding> {
        let (count, alive) = (group.voters.len(), group.alive.len());
        if !group.is_writable() {
            let text = format!(
                "{alive} of the {count} nodes that keep the catalog are alive: tables, triggers and consumers cannot be \
                 created, changed or deleted."
            );
            return Some(self.lacking(&[group], Severity::Critical, text));
        }
        if group.leader.is_none() {
            let text = "The catalog has no leader at the moment: tables cannot be created or changed.";
            return Some(finding(Severity::Critical, text, "One is elected within seconds."));
        }
        if group.tolerated_failures() == 0 && count > 1 {
            let text = format!(
                "{alive} of the {count} nodes that keep the catalog are alive: if one more of them fails, no table can be \
                 created or changed."
            );
            return Some(self.lacking(&[group], Severity::Warning, text));
        }
        None
    }

    /// Partitions that have enough nodes, but no leader.
    fn leader_findings(&self) -> Vec<Finding> {
        let with_lost_ends = super::damage::groups_with_lost_ends(self.view);
        let can_elect = |group: &&GroupHealth| {
            let awaits_log =
                |node| self.view.reports.get(&node).is_some_and(|report| report.awaits_log(group.group));
            group.has_majority(|node| !awaits_log(node)) && !with_lost_ends.contains(&group.group)
        };
        let is_leaderless = |group: &&GroupHealth| group.is_writable() && group.leader.is_none();
        let leaderless = self.partitions.iter().copied().filter(is_leaderless);
        let takes_writes = |group: &&GroupHealth| {
            self.catalog.partitions.get(&group.group).is_none_or(|partition| !partition.is_split_complete())
        };
        let (current, split): (Vec<_>, Vec<_>) = leaderless.partition(takes_writes);
        let (electing, blocked): (Vec<_>, Vec<_>) = current.into_iter().partition(can_elect);

        let mut findings = Vec::new();
        if let Some(tables) = self.some_tables(&split) {
            let text =
                format!("No leader at the moment: readers may have to wait for older records of {tables}.");
            findings.push(finding(Severity::Warning, text, "If that lasts, look at the nodes' logs."));
        }
        if let Some(tables) = self.some_tables(&electing) {
            let text = format!("No leader at the moment: {tables} cannot be written.");
            let advice = "One is elected within seconds. If not, look at the nodes' logs.";
            findings.push(finding(Severity::Critical, text, advice));
        }
        if let Some(tables) = self.some_tables(&blocked) {
            let text =
                format!("Too many replicas have damaged logs to elect a leader: {tables} cannot be written.");
            let advice =
                "Start the other nodes, if any are down. Otherwise see \"Corruption\" in docs/recovery.md.";
            findings.push(finding(Severity::Critical, text, advice));
        }
        findings
    }

    fn node_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for node in self.catalog.nodes.keys().copied() {
            let name = self.name(node);
            if self.catalog.leaving.contains(&node) {
                let left = self.catalog.replicas_on(node);
                let text = format!("{name} is leaving: {left} replicas still have to go to others.");
                let absent = self.catalog.nodes.keys().filter(|other| !self.view.alive.contains(other));
                findings.push(match self.catalog.check_removal(node, &absent.copied().collect()) {
                    Ok(()) => finding(Severity::Note, text, ""),
                    Err(reason) => {
                        finding(Severity::Warning, format!("{name} cannot leave now: {reason}."), "")
                    }
                });
                continue;
            }
            if !self.view.alive.contains(&node) {
                let successor = self.catalog.successor_of(node, |other| self.view.alive.contains(&other));
                let has_majority = self.view.alive.len() > self.catalog.nodes.len() / 2;
                let advice = if let Some(successor) = successor.filter(|_| has_majority) {
                    format!(
                        "Node {successor} has its address and takes over, and then node {node} is removed. Stop no other \
                         node until then: `watertable cluster plan` shows what is left."
                    )
                } else if self.catalog.replicas_on(node) == 0 && self.catalog.nodes.len() > REPLICAS {
                    format!(
                        "It holds no replicas. Start it again, or run `watertable cluster remove {node}`."
                    )
                } else if !has_majority {
                    // Without a majority, no node can join or be removed.
                    "Start it again on its data directory. If that directory is lost, see \"When a majority is lost\" in \
                     docs/recovery.md."
                        .to_owned()
                } else {
                    format!(
                        "Start it again on its data directory. If that is lost: start a new node with --join, then \
                         `watertable cluster remove {node}`."
                    )
                };
                let text = format!("{name} does not answer.");
                findings.push(Finding { down: Some(node), ..finding(Severity::Warning, text, advice) });
                continue;
            }
            match self.view.reports.get(&node) {
                None => {
                    let text = format!("{name} is alive, but has not reported its status yet.");
                    findings.push(finding(Severity::Note, text, "Ask again in a moment."));
                }
                Some(condition) if condition.is_full && condition.repair.is_starved => {
                    let text =
                        format!("{name} takes no writes, because its damaged item store can store no more.");
                    let advice = "Writes resume when the node has switched to new files. If that does not happen, see \
                                  \"Damaged items that no other replica has\" in docs/recovery.md.";
                    findings.push(finding(Severity::Critical, text, advice));
                }
                Some(condition) if condition.is_full => {
                    let text = format!("The disk of {name} is full: it takes no writes.");
                    let advice = "Delete tables, discard the records that streams still keep of them \
                                  (`watertable stream discard TABLE`), or make the disk larger.";
                    findings.push(finding(Severity::Critical, text, advice));
                }
                Some(_) => {}
            }
            let offset_ms = self.view.clock_offsets_ms.get(&node).copied().unwrap_or(0);
            if offset_ms.unsigned_abs() > CLOCK_OFFSET_MS_MAX {
                let text = format!(
                    "The clock of {name} differs by {} s: old records are not trimmed until clocks agree.",
                    offset_ms / 1000
                );
                findings.push(finding(Severity::Warning, text, "Run NTP on all nodes."));
            }
        }
        findings
    }

    /// Nodes whose replicas wait for their items.
    fn loss_findings(&self) -> Vec<Finding> {
        let describe = |node: &NodeId| {
            let groups: Vec<_> =
                self.partitions.iter().filter(|it| it.lost.contains(node)).copied().collect();
            let tables = self.some_tables(&groups)?;
            let text = format!("{} has lost its items of {tables}.", self.name(*node));
            Some(finding(Severity::Warning, text, REBUILD_ADVICE))
        };
        self.view.alive.iter().filter_map(describe).collect()
    }

    /// Disks that hang or are slow, and the tables that cannot do without them.
    fn stall_findings(&self, groups: &[GroupHealth]) -> Vec<Finding> {
        let is_stalled = |node: NodeId| self.view.is_stalled(node);
        let advice = "Check the disk. If it stays so, stop the node and replace it.";
        let of_node = |node: &NodeId| {
            finding(Severity::Warning, format!("The disk of {} hangs or is slow.", self.name(*node)), advice)
        };
        let mut findings: Vec<_> =
            self.view.alive.iter().filter(|node| is_stalled(**node)).map(of_node).collect();
        let waits = |group: &&GroupHealth| {
            group.is_writable()
                && (group.leader.is_some_and(is_stalled) || !group.has_majority(|it| !is_stalled(it)))
        };
        let groups: Vec<_> = groups.iter().filter(waits).collect();
        let text =
            self.some_tables(&groups).map(|tables| format!("Writes to {tables} wait for a slow disk."));
        findings.extend(text.map(|text| finding(Severity::Critical, text, "")));
        if groups.iter().any(|group| group.group == GroupId::CATALOG) {
            findings.push(finding(
                Severity::Critical,
                "Creating and changing tables waits for a slow disk.",
                "",
            ));
        }
        findings
    }

    /// Pairs of live nodes that do not reach each other.
    fn link_findings(&self) -> Vec<Finding> {
        let reports = self.view.reports.iter();
        let pairs = reports
            .flat_map(|(one, it)| it.cut_off.iter().map(move |other| (*one.min(other), *one.max(other))));
        let pairs: BTreeSet<_> = pairs
            .filter(|(one, other)| self.view.alive.contains(one) && self.view.alive.contains(other))
            .collect();
        let describe = |(one, other)| {
            let text = format!("{} and {} do not reach each other.", self.name(one), self.name(other));
            finding(
                Severity::Warning,
                text,
                "Another node passes their requests on. Check the network between them.",
            )
        };
        pairs.into_iter().map(describe).collect()
    }

    /// What would stop with each zone, if there are several. What has stopped already has its own findings.
    fn zone_findings(&self, groups: &[GroupHealth], zones: &[ZoneHealth]) -> Vec<Finding> {
        let (severity, advice) = match zones.len() {
            0 | 1 => return Vec::new(),
            2 => (Severity::Note, "It takes three zones to survive the loss of each."),
            _ => (Severity::Warning, self.zone_advice()),
        };
        if zones.iter().all(|zone| zone.stopped.is_empty()) {
            let names = listed(zones.iter().map(|zone| zone.name.clone()).collect());
            return vec![finding(Severity::Note, format!("Any one of the zones {names} may fail."), "")];
        }
        let describe = |zone: &ZoneHealth| {
            let stops = |group: &&GroupHealth| group.is_writable() && zone.stopped.contains(&group.group);
            let stopped: Vec<_> = groups.iter().filter(stops).collect();
            let tables = self.some_tables(&stopped).map(|tables| format!("{tables} cannot be written"));
            let catalog = stopped.iter().any(|group| group.group == GroupId::CATALOG);
            let effects: Vec<_> = tables
                .into_iter()
                .chain(catalog.then(|| "no table can be created or changed".to_owned()))
                .collect();
            let text = format!("If zone {} fails, {}.", zone.name, effects.join(", and "));
            let is_down = |node| !self.view.alive.contains(node);
            let is_consequence = stopped.iter().all(|group| group.voters.iter().any(is_down));
            (!effects.is_empty()).then(|| Finding { is_consequence, ..finding(severity, text, advice) })
        };
        zones.iter().filter_map(describe).collect()
    }

    /// What would let the cluster survive the loss of a zone.
    fn zone_advice(&self) -> &'static str {
        if self.catalog.nodes.keys().any(|node| !self.view.alive.contains(node)) {
            "Start the nodes that are down. `watertable cluster plan` shows what is still to move."
        } else if self.view.alive.iter().any(|node| self.view.is_stalled(*node)) {
            "Check the disks that hang or are slow."
        } else if !self.loss_findings().is_empty() {
            REBUILD_ADVICE
        } else if !self.link_findings().is_empty() {
            "Check the network between the nodes that do not reach each other."
        } else {
            "`watertable cluster plan` shows what is still to move."
        }
    }

    /// Replicas that are catching up, being added or being moved.
    fn change_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        let behind = self.partitions.iter().flat_map(|group| group.lagging.difference(&group.lost));
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        behind.for_each(|node| *counts.entry(*node).or_default() += 1);
        for (node, count) in counts {
            let replicas = if count == 1 { "1 replica" } else { &format!("{count} replicas") };
            let text = format!("{replicas} on {} catching up.", are(count, &self.name(node)));
            findings.push(finding(
                Severity::Note,
                text,
                "`watertable cluster status --wait` says when that is done.",
            ));
        }
        let changing = |group: &&&GroupHealth| !group.has_wanted_voters && group.is_writable();
        let groups: Vec<_> = self.partitions.iter().filter(changing).copied().collect();
        if let Some(tables) = self.some_tables(&groups) {
            findings.push(finding(
                Severity::Note,
                format!("Replicas are being added or moved: {tables}."),
                "`watertable cluster plan` shows where to, and why.",
            ));
        }
        if self.catalog.is_planner_paused {
            let text = "The planner is paused: nothing is balanced, and lost nodes are not replaced.";
            findings.push(finding(
                Severity::Note,
                text,
                "Resume it with `watertable cluster plan --resume`.",
            ));
        }
        if !self.catalog.splits_automatically {
            findings.push(finding(
                Severity::Note,
                "Partitions do not split by themselves, and shards do not roll over.",
                "Once your readers of streams look for new shards, run `watertable cluster splits on`.",
            ));
        }
        findings
    }

    fn name(&self, node: NodeId) -> String {
        node_name(self.catalog, node)
    }

    /// A finding about groups that have too few voters alive.
    fn lacking(&self, groups: &[&GroupHealth], severity: Severity, text: String) -> Finding {
        let missing: BTreeSet<NodeId> =
            groups.iter().flat_map(|it| &(&it.voters - &it.alive) - &it.lost).collect();
        let has_lost = groups.iter().any(|group| !group.lost.is_empty());
        if missing.is_empty() && has_lost {
            return finding(severity, text, REBUILD_ADVICE);
        }
        if missing.is_empty() {
            return finding(severity, text, "Have three nodes at least: start more with --join.");
        }
        let is_consequence = !has_lost && missing.is_disjoint(&self.view.alive);
        Finding { is_consequence, ..finding(severity, text, self.restart_advice(&missing)) }
    }

    fn restart_advice(&self, missing: &BTreeSet<NodeId>) -> String {
        let names: Vec<String> = missing.iter().map(|node| self.name(*node)).collect();
        format!(
            "Start {} again, with the same data directory as before. If a data directory is lost for good, the table at \
             the top of docs/recovery.md leads to the right procedure.",
            listed(names)
        )
    }

    /// The names of these partitions' tables; `None`: these are all partitions.
    fn tables(&self, groups: &[&GroupHealth]) -> Option<String> {
        if groups.len() == self.partitions.len() { None } else { self.some_tables(groups) }
    }

    /// See [`table_names`].
    fn some_tables(&self, groups: &[&GroupHealth]) -> Option<String> {
        table_names(self.catalog, self.view, groups.iter().map(|health| health.group))
    }
}

/// The names of these partitions' tables, each with the number of partitions unless it is all of them. `None`: no table.
pub(super) fn table_names(
    catalog: &Catalog,
    view: &ClusterView,
    groups: impl IntoIterator<Item = GroupId>,
) -> Option<String> {
    // Partitions that were split keep only records. Users do not see them among a table's partitions, so they are not counted.
    let mut counts: BTreeMap<TableId, usize> = BTreeMap::new();
    for group in groups {
        if let Some(partition) = catalog.partitions.get(&group) {
            *counts.entry(partition.table).or_default() += usize::from(!partition.is_split());
        }
    }
    let name = |(id, count): (TableId, usize)| {
        let table = catalog.tables.get(&id)?;
        let all = table.partitions.len();
        let part = match count {
            0 => " (only partitions that were split)".to_owned(),
            _ if count == all => String::new(),
            _ => format!(" ({count} of {all} partitions)"),
        };
        Some(format!("{}{part}", table.label(view.hides_names)))
    };
    let names: Vec<String> = counts.into_iter().filter_map(name).collect();
    let noun = if names.len() == 1 { "table" } else { "tables" };
    (!names.is_empty()).then(|| format!("{noun} {}", listed(names)))
}

/// A node's id and address.
pub(super) fn node_name(catalog: &Catalog, node: NodeId) -> String {
    let address = catalog.nodes.get(&node).map(|node| format!(" ({})", node.address));
    format!("node {node}{}", address.unwrap_or_default())
}

fn are(count: usize, whose: &str) -> String {
    format!("{whose} {}", if count == 1 { "is" } else { "are" })
}

pub(super) fn finding(severity: Severity, text: impl Into<String>, advice: impl Into<String>) -> Finding {
    let text = text.into();
    let mut letters = text.chars();
    let text = letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect());
    Finding { severity, text, advice: advice.into(), down: None, is_consequence: false }
}

/// `a`, `a and b`, `a, b and 7 more`.
pub(super) fn listed(mut names: Vec<String>) -> String {
    let more = names.len().saturating_sub(NAMES_MAX);
    if more > 0 {
        names.truncate(NAMES_MAX);
        names.push(format!("{more} more"));
    }
    match names.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} and {last}", rest.join(", ")),
        _ => names.concat(),
    }
}
