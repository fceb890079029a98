//! Describes the problems of the archive.

use std::collections::BTreeMap;

use super::{
    ClusterView, Finding, Severity,
    findings::{finding, listed},
};
use crate::{
    catalog::{
        Catalog,
        archive::{Definition, Task},
    },
    stream::CLOCK_OFFSET_MS_MAX,
};

/// The archive counts as behind after this many of its intervals.
const LAG_INTERVALS: u64 = 3;
/// How long a gap or a failed restore is mentioned, milliseconds.
pub(super) const MENTIONED_MS: u64 = 24 * 60 * 60 * 1000;

pub(super) fn findings(catalog: &Catalog, view: &ClusterView) -> Vec<Finding> {
    let mut findings = Vec::new();
    let is_used = catalog.archive.has_own_records() || catalog.archive.running_jobs().next().is_some();
    findings.extend(home(catalog, view));
    let mut failing: BTreeMap<(&str, bool), Vec<String>> = BTreeMap::new();
    for (node, report) in view.reports.iter().filter(|_| is_used) {
        if let Some(failure) = &report.archive.failure {
            failing.entry((failure, report.archive.is_another)).or_default().push(format!("node {node}"));
        }
    }
    for ((failure, is_another), nodes) in failing {
        let advice = if is_another {
            "All nodes need the same --archive; a directory must be shared. To begin anew in this store, run \
             `watertable backup reset`."
        } else {
            "Tables are not affected. Their logs are kept until they are archived, within --archive-backlog-mib."
        };
        findings.push(finding(
            Severity::Warning,
            format!("The archive fails on {}: {failure}.", listed(nodes)),
            advice,
        ));
    }
    if let Some(why) = view.reports.values().find_map(|report| report.archive.unreadable.as_ref()) {
        findings.push(finding(
            Severity::Note,
            format!("Other clusters' backups cannot be listed: {why}."),
            "",
        ));
    }
    if let Some(why) = view.reports.values().find_map(|report| report.archive.bucket_failure.as_ref()) {
        let advice = "It fails if that lasts. `watertable backup cancel` ends it now.";
        findings.push(finding(Severity::Warning, format!("An export or an import waits for {why}."), advice));
    }
    findings.extend(of_tables(catalog, view));
    findings.extend(without_backup(catalog, view));
    findings.extend(super::audit::findings(catalog, view));
    findings
}

/// A cluster that has no shared archive and has never made a backup is not expected to have any.
fn without_backup(catalog: &Catalog, view: &ClusterView) -> Option<Finding> {
    let is_shared = view.reports.values().any(|report| report.archive.is_shared);
    if !is_shared && catalog.archive.folder.is_empty() {
        return None;
    }
    let names = catalog.tables_without_backup().map(|table| table_name(view, &catalog.definition(table)));
    let names: Vec<String> = names.collect();
    let text = match names.len() {
        0 => return None,
        1 => format!("Table {} has no backup.", listed(names)),
        _ => format!("Tables {} have no backup.", listed(names)),
    };
    Some(finding(Severity::Note, text, "`watertable backup enable TABLE` turns on point-in-time recovery."))
}

fn home(catalog: &Catalog, view: &ClusterView) -> Option<Finding> {
    let home = catalog.archive.home.filter(|_| catalog.archive.has_own_records())?;
    if view.reports.get(&home).is_some_and(|report| report.archive.is_shared) {
        let text = format!("The backups are moving from the data directory of node {home} to the archive.");
        return Some(finding(Severity::Note, text, "That ends once all nodes run with --archive."));
    }
    let severity = if catalog.nodes.len() > 1 { Severity::Warning } else { Severity::Note };
    let text = format!(
        "The backups are in the data directory of node {home}, and do not survive the loss of its disk."
    );
    Some(finding(severity, text, "Start all nodes with --archive: the backups then move there."))
}

pub(super) fn table_name(view: &ClusterView, table: &Definition) -> String {
    if view.hides_names { format!("#{}", table.table) } else { table.name.to_string() }
}

fn of_tables(catalog: &Catalog, view: &ClusterView) -> Vec<Finding> {
    let (archive, mut findings) = (&catalog.archive, Vec::new());
    let name = |it: &Definition| table_name(view, it);
    let lag_ms_max = LAG_INTERVALS * view.archive_interval_ms + CLOCK_OFFSET_MS_MAX;
    let behind = archive.open_histories().filter(|(id, _)| archive.lag_ms(*id, view.now_ms) > lag_ms_max);
    let behind: Vec<String> = behind.map(|(_, history)| name(&history.definition)).collect();
    if !behind.is_empty() {
        let text = format!("The archive is more than {} s behind on {}.", lag_ms_max / 1000, listed(behind));
        findings.push(finding(
            Severity::Warning,
            text,
            "`watertable backup list` shows what can be restored.",
        ));
    }
    let mut gaps: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (_, history) in archive.open_histories().filter(|(_, it)| view.now_ms < it.began_ms + MENTIONED_MS) {
        if let Some(why) = &history.gap {
            gaps.entry(why).or_default().push(name(&history.definition));
        }
    }
    for (why, tables) in gaps {
        let text = format!("A new recovery window has begun for {}, because {why}.", listed(tables));
        findings.push(finding(Severity::Note, text, "`watertable backup list` shows what can be restored."));
    }
    for job in archive.jobs.values() {
        if let (Task::Restore(restore), Some(end), Some(failure)) = (&job.task, &job.end, job.failure())
            && view.now_ms < end.at_ms + MENTIONED_MS
            && catalog.table(&restore.target.definition.name).is_none()
        {
            let text = format!(
                "The restore into {} has failed: {}.",
                name(&restore.target.definition),
                failure.message
            );
            findings.push(finding(Severity::Note, text, ""));
        }
    }
    findings
}
