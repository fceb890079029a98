//! Decides which global indexes must be rebuilt because of damage, and describes them.
//!
//! An index has nothing that its table lacks. So if no replica can repair an index, the cluster builds it again from the table. Until
//! then, the index misses updates, and its table can neither trim its log nor take writes for long.

use std::collections::BTreeMap;

use super::{ClusterView, Finding, NodeReport, Severity, findings::finding};
use crate::{
    catalog::{Catalog, Partition, Table},
    model::{
        IndexLocation,
        id::{GroupId, NodeId, TableId},
    },
};

type Reports = BTreeMap<NodeId, NodeReport>;

/// The tables of the global indexes that only a rebuild can repair. An index is left out if its own table is known to lack items.
pub fn indexes_to_rebuild(catalog: &Catalog, reports: &Reports) -> Vec<TableId> {
    index_tables(catalog)
        .filter(|(index, _)| is_beyond_repair(catalog, index, reports))
        // Otherwise the rebuild would never end. The index may also have the last copy of the table's lost items.
        .filter(|(_, table)| partitions_of(catalog, table).all(|partition| seems_whole(partition, reports)))
        .map(|(index, _)| index.id)
        .collect()
}

/// Indexes that wait for a rebuild, or are being rebuilt.
pub(super) fn findings(catalog: &Catalog, view: &ClusterView) -> Vec<Finding> {
    let mut findings = Vec::new();
    let reports = &view.reports;
    let has_damage = reports.values().any(|report| report.is_damaged || report.repair.is_log_damaged);
    for (index, table) in index_tables(catalog) {
        let name = index.label(view.hides_names);
        let is_blocked = || blocked_sources(index, reports).next().is_some();
        if has_damage && (is_blocked() || is_beyond_repair(catalog, index, reports)) {
            let text = format!(
                "Index {name} may miss updates because of damage, so its queries can return outdated results."
            );
            let advice = "The cluster rebuilds the index, unless its table has lost items, too. See \"A damaged global index\" in \
                          docs/recovery.md.";
            findings.push(finding(Severity::Critical, text, advice));
        } else if is_being_rebuilt(index, table) {
            let text = format!("Index {name} cannot be read, because it is being rebuilt after damage.");
            let advice = "`watertable table describe TABLE` shows the progress.";
            findings.push(finding(Severity::Critical, text, advice));
        }
    }
    findings
}

/// The table of each global index, with the table that it indexes.
fn index_tables(catalog: &Catalog) -> impl Iterator<Item = (&Table, &Table)> {
    catalog.tables.values().filter_map(|index| Some((index, catalog.tables.get(&index.index_of?)?)))
}

fn partitions_of<'a>(catalog: &'a Catalog, table: &'a Table) -> impl Iterator<Item = &'a Partition> {
    table.partitions.iter().filter_map(|group| catalog.partitions.get(group))
}

fn is_being_rebuilt(index: &Table, table: &Table) -> bool {
    let location = IndexLocation::Global(index.id);
    let definition = table.indexes.values().find(|definition| definition.location == location);
    definition.is_some_and(|definition| definition.is_rebuilding)
}

fn is_beyond_repair(catalog: &Catalog, index: &Table, reports: &Reports) -> bool {
    let is_broken = |partition| has_lost_items(partition, reports) || cannot_start(partition, reports);
    let mut sources = blocked_sources(index, reports).filter_map(|source| catalog.partitions.get(&source));
    partitions_of(catalog, index).any(is_broken) || sources.any(|source| has_lost_entries(source, reports))
}

/// The partitions whose leaders cannot read the index's next change, and have long failed to repair their logs.
fn blocked_sources<'a>(index: &'a Table, reports: &'a Reports) -> impl Iterator<Item = GroupId> {
    let stuck = reports.values().filter(|report| report.repair.is_log_repair_stuck);
    let feeds = stuck.flat_map(|report| &report.repair.blocked_feeds);
    feeds.filter(|(_, fed_index)| *fed_index == index.id).map(|(source, _)| *source)
}

/// The reports of the nodes that have a partition's data.
fn reports_of<'a>(partition: &'a Partition, reports: &'a Reports) -> impl Iterator<Item = &'a NodeReport> {
    partition.holders().iter().filter_map(|holder| reports.get(holder))
}

/// Whether no running replica of a partition can supply what some replicas lack. Most of the replicas must have said so.
fn is_lost(partition: &Partition, reports: &Reports, lacks: impl Fn(&NodeReport) -> bool) -> bool {
    // A replica that is behind has found nothing missing. But it cannot catch up past the damage, and so it supplies nothing.
    let is_stuck_behind = |node: NodeId| {
        reports.values().any(|report| report.repair.stuck_followers.contains(&(partition.group, node)))
    };
    let mut lacking = 0;
    let mut behind = 0;
    for holder in partition.holders() {
        match reports.get(holder) {
            Some(report) if lacks(report) => lacking += 1,
            Some(_) if is_stuck_behind(*holder) => behind += 1,
            Some(_) => return false,
            None => {}
        }
    }
    lacking > 0 && 2 * (lacking + behind) > partition.holders().len()
}

fn has_lost_items(partition: &Partition, reports: &Reports) -> bool {
    is_lost(partition, reports, |report| report.repair.lacking_items.contains(&partition.group))
}

fn has_lost_entries(partition: &Partition, reports: &Reports) -> bool {
    is_lost(partition, reports, |report| {
        report.repair.is_log_repair_stuck && report.repair.lacking_entries.contains(&partition.group)
    })
}

/// Whether most replicas wait for log entries that no other replica sends.
fn cannot_start(partition: &Partition, reports: &Reports) -> bool {
    let waits_in_vain =
        |report: &&NodeReport| report.repair.is_log_repair_stuck && report.awaits_log(partition.group);
    2 * reports_of(partition, reports).filter(waits_in_vain).count() > partition.holders().len()
}

/// Whether some running replica of a partition has missed no item so far. Only a read of all items can prove that none is lost.
fn seems_whole(partition: &Partition, reports: &Reports) -> bool {
    reports_of(partition, reports).any(|report| {
        // A damaged node knows what it lacks only after its repair has copied the store, and has then failed for a while.
        let has_searched = !report.repair.is_repairing_items && !report.repair.lacking_items.is_empty();
        let is_settled = !report.is_damaged || has_searched;
        let is_running = report.replicas.contains_key(&partition.group);
        is_running && is_settled && !report.repair.lacks_table_items(partition.group)
    })
}

#[cfg(test)]
#[path = "indexes_test.rs"]
mod tests;
