//! Describes damaged files, followers that do not catch up, and certificates that expire.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ClusterView, Finding, NodeReport, RepairReport, Severity,
    findings::{finding, node_name, table_names},
};
use crate::{
    catalog::Catalog,
    model::id::{GroupId, NodeId},
    stream::label_of,
};

/// A certificate is reported from this long before it expires, ms: 14 days.
const EXPIRY_NOTICE_MS: u64 = 14 * 24 * 3600 * 1000;

const REPAIR_ADVICE: &str = "The node is trying to repair that. Check its disk.";
const LONE_REPAIR_ADVICE: &str =
    "The node is alone, so it can repair only damage outside of the log's entries. Check its disk.";
const NO_REPAIR_ADVICE: &str = "Start the other nodes, if there are any. Otherwise check the disk, and see \"Damaged items that no other \
                                replica has\" in docs/recovery.md. Export the other tables before you restart this node, because a \
                                damaged store may not open again.";

pub(super) fn findings(catalog: &Catalog, view: &ClusterView) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, report) in &view.reports {
        let name = node_name(catalog, *node);
        let tables_of = |groups: &BTreeSet<GroupId>| table_names(catalog, view, groups.iter().copied());
        let lacking = report.repair.lacking_items.iter().copied();
        let (without_items, without_entries) =
            lacking.partition(|group| report.repair.lacks_table_items(*group));
        findings.extend(of_items(&name, report, tables_of(&without_items), tables_of(&without_entries)));
        let is_alone = catalog.nodes.len() == 1;
        findings.extend(of_log(&name, report, tables_of(&report.repair.lacking_entries), is_alone));
        findings.extend(
            report.certificate_expires_ms.and_then(|at_ms| of_certificate(&name, at_ms, view.now_ms)),
        );
    }
    findings.extend(of_hidden_calls(catalog, view));
    findings.extend(of_followers(catalog, view));
    findings.extend(of_lost_ends(view));
    findings
}

/// `tables`: those whose items the repair has not found. `indexed_tables`: those that lack only entries of local or vector indexes.
fn of_items(
    name: &str,
    report: &NodeReport,
    tables: Option<String>,
    indexed_tables: Option<String>,
) -> Option<Finding> {
    if !report.is_damaged {
        return None;
    }
    let mut text = format!("The item store of {name} is damaged: some items may be unreadable.");
    if report.repair.missing_bytes > 0 {
        let missing_mib = report.repair.missing_bytes.div_ceil(1024 * 1024);
        let advice = format!(
            "Its repair needs {missing_mib} MiB more of free disk space, and then begins by itself. Start the other nodes, if any are down."
        );
        return Some(finding(Severity::Critical, text, &advice));
    }
    if report.repair.is_repairing_items {
        return Some(finding(
            Severity::Warning,
            format!("The item store of {name} is damaged."),
            REPAIR_ADVICE,
        ));
    }
    if let Some(tables) = tables {
        text += &format!(" The repair has found no good copy of some items of {tables}.");
    }
    if let Some(tables) = indexed_tables {
        text += &format!(
            " A local or vector index of {tables} has entries without a good copy, but no item is missing there."
        );
    }
    let failure =
        report.repair.item_failure.as_ref().map(|reason| format!(" The last attempt has failed: {reason}."));
    Some(finding(Severity::Critical, text, format!("{NO_REPAIR_ADVICE}{}", failure.unwrap_or_default())))
}

/// `tables`: those with unreadable entries. `is_alone`: the cluster has no other node.
fn of_log(name: &str, report: &NodeReport, tables: Option<String>, is_alone: bool) -> Option<Finding> {
    if !report.repair.is_log_damaged {
        return None;
    }
    let affected =
        tables.map(|tables| format!(" The unreadable entries are of {tables}.")).unwrap_or_default();
    if !report.repair.is_log_repair_stuck {
        let advice = if is_alone { LONE_REPAIR_ADVICE } else { REPAIR_ADVICE };
        return Some(finding(Severity::Warning, format!("The log of {name} is damaged.{affected}"), advice));
    }
    let text = format!(
        "The log of {name} is damaged, and could not be repaired so far: some records may be unreadable.{affected}"
    );
    let advice = "Start the other nodes, if there are any. The node's log says what is missing. See \"Log entries that no replica has\" in docs/recovery.md.";
    Some(finding(Severity::Critical, text, advice))
}

/// The groups for which every running replica has some trouble. `troubled`: the groups that have the trouble on one node.
fn troubled_everywhere(
    view: &ClusterView,
    troubled: fn(&RepairReport) -> &BTreeSet<GroupId>,
) -> BTreeSet<GroupId> {
    let reports = || view.reports.values();
    let is_troubled_everywhere = |group: &GroupId| {
        let mut holders = reports().filter(|report| report.replicas.contains_key(group));
        holders.all(|report| troubled(&report.repair).contains(group))
    };
    let troubled_somewhere = reports().flat_map(|report| troubled(&report.repair)).copied();
    troubled_somewhere.filter(is_troubled_everywhere).collect()
}

/// Partitions in which no running replica could recognize the retry of a recent write.
fn of_hidden_calls(catalog: &Catalog, view: &ClusterView) -> Option<Finding> {
    let groups = troubled_everywhere(view, |repair| &repair.hidden_calls);
    let tables = table_names(catalog, view, groups)?;
    let text = format!(
        "Writes to {tables} are refused, because every running replica has a recent entry of its log damaged. \
         A retried write could be executed twice."
    );
    let advice = "Start the other nodes, if any are down. Otherwise writes resume by themselves, about 3 minutes after the damaged write.";
    Some(finding(Severity::Critical, text, advice))
}

/// Groups in which every running replica has lost the end of its log, so that none of them can be elected.
pub(super) fn groups_with_lost_ends(view: &ClusterView) -> BTreeSet<GroupId> {
    troubled_everywhere(view, |repair| &repair.lost_ends)
}

fn of_lost_ends(view: &ClusterView) -> Option<Finding> {
    let count = groups_with_lost_ends(view).len();
    let text = format!(
        "In {count} of the Raft groups, every running replica has lost the last write to its log: no leader can be elected there."
    );
    let advice = "Start the other nodes, if any are down. Otherwise see \"A log that has lost its end\" in docs/recovery.md.";
    (count > 0).then(|| finding(Severity::Critical, text, advice))
}

fn of_certificate(name: &str, expires_ms: u64, now_ms: u64) -> Option<Finding> {
    let advice = "Renew its certificate file. The node loads the new one without a restart.";
    let time = label_of(expires_ms);
    if expires_ms <= now_ms {
        let text = format!("The certificate of {name} has expired at {time}Z: clients cannot connect.");
        return Some(finding(Severity::Critical, text, advice));
    }
    let text = format!("The certificate of {name} expires at {time}Z.");
    (expires_ms - now_ms <= EXPIRY_NOTICE_MS).then(|| finding(Severity::Warning, text, advice))
}

/// Followers that are behind and do not move, unless another finding says why.
fn of_followers(catalog: &Catalog, view: &ClusterView) -> Vec<Finding> {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (group, node) in view.reports.values().flat_map(|report| &report.repair.stuck_followers) {
        let Some(report) = view.reports.get(node).filter(|_| view.alive.contains(node)) else { continue };
        let is_explained =
            report.is_full || report.is_stalled || report.lost.contains(group) || !report.cut_off.is_empty();
        if !is_explained {
            *counts.entry(*node).or_default() += 1;
        }
    }
    let describe = |(node, count): (NodeId, usize)| {
        let name = node_name(catalog, node);
        let text =
            format!("On {name}, {count} of the replicas are behind their leaders, and do not catch up.");
        finding(
            Severity::Warning,
            text,
            "They count for no majority. Look at the logs of that node and of the leaders.",
        )
    };
    counts.into_iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::ReplicaReport;

    fn severities(change: impl FnOnce(&mut NodeReport)) -> Vec<Severity> {
        let mut report = NodeReport::default();
        change(&mut report);
        let reports = [(NodeId(1), report)].into();
        let view = ClusterView { now_ms: 1000, alive: [NodeId(1)].into(), reports, ..ClusterView::default() };
        findings(&Catalog::default(), &view).iter().map(|finding| finding.severity).collect()
    }

    #[test]
    fn damage_is_a_problem_only_if_the_node_cannot_repair_it() {
        assert_eq!(severities(|report| report.is_damaged = true), [Severity::Critical]);
        let repairing = |report: &mut NodeReport| {
            report.is_damaged = true;
            report.repair.is_repairing_items = true;
            report.repair.is_log_damaged = true;
        };
        assert_eq!(severities(repairing), [Severity::Warning, Severity::Warning]);
    }

    #[test]
    fn a_repair_without_room_says_how_much_space_it_needs() {
        let mut report = NodeReport { is_damaged: true, ..NodeReport::default() };
        report.repair.missing_bytes = 3 * 1024 * 1024 - 1;
        let finding = of_items("node 1", &report, None, None).unwrap();
        assert!(finding.advice.contains("needs 3 MiB more"), "{finding:?}");
    }

    #[test]
    fn a_stuck_repair_says_what_it_waits_for() {
        let mut report = NodeReport { is_damaged: true, ..NodeReport::default() };
        report.repair.item_failure = Some("it may have lost expiry times".to_owned());
        let finding = of_items("node 1", &report, None, None).unwrap();
        assert!(finding.advice.ends_with("has failed: it may have lost expiry times."), "{finding:?}");
    }

    #[test]
    fn a_lost_end_is_a_problem_only_if_every_running_replica_has_it() {
        let report = |has_lost_end: bool| {
            let mut report = NodeReport::default();
            let replica = ReplicaReport {
                leads: false,
                term: 1,
                last_index: 5,
                applied_index: 5,
                majorities: Vec::new(),
            };
            report.replicas.insert(GroupId(7), replica);
            report.repair.lost_ends.extend(has_lost_end.then_some(GroupId(7)));
            report
        };
        let is_problem = |lost: [bool; 2]| {
            let reports = [NodeId(1), NodeId(2)].into_iter().zip(lost.map(report)).collect();
            of_lost_ends(&ClusterView { reports, ..ClusterView::default() }).is_some()
        };
        assert_eq!([[true, true], [true, false], [false, false]].map(is_problem), [true, false, false]);
    }

    #[test]
    fn a_certificate_is_reported_two_weeks_before_it_expires() {
        let expiring = |at_ms| severities(|report| report.certificate_expires_ms = Some(at_ms));
        assert_eq!(expiring(1001 + EXPIRY_NOTICE_MS), []);
        assert_eq!(expiring(1000 + EXPIRY_NOTICE_MS), [Severity::Warning]);
        assert_eq!(expiring(1000), [Severity::Critical]);
    }

    #[test]
    fn a_follower_that_stands_still_is_reported_unless_its_disk_is_full() {
        let stuck = |is_full| {
            severities(|report| {
                report.is_full = is_full;
                report.repair.stuck_followers.insert((GroupId(7), NodeId(1)));
            })
        };
        assert_eq!([stuck(false), stuck(true)], [vec![Severity::Warning], vec![]]);
    }
}
