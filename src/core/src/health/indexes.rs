//! Decides which global indexes must be rebuilt because of damage, and describes them.
//!
//! An index has nothing that its table lacks. So if no replica can repair an index, the cluster builds it again from the table. Until
//! then, the index misses updates, and its table can neither trim its log nor take writes for long.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterView, Finding, NodeReport, Severity, findings::finding};
use crate::{
    catalog::{Catalog, Partition, Table},
    model::{
        IndexLocation,
        id::{GroupId, NodeId, TableId},
    },
};

type Reports = BTreeMap<NodeId, NodeReport>;

/// The tables of the global indexes that only a rebuild can repair, and whose own tables can supply all items.
///
/// `blocked_feeds`: pairs of a partition and an index, whose next change the partition's leader cannot read from its log.
pub fn indexes_to_rebuild(
    catalog: &Catalog,
    reports: &Reports,
    blocked_feeds: &BTreeSet<(GroupId, TableId)>,
) -> Vec<TableId> {
    let misses_change = |index: &Table| {
        let feeds = blocked_feeds.iter().filter(|(_, fed_index)| *fed_index == index.id);
        let mut sources = feeds.filter_map(|(source, _)| catalog.partitions.get(source));
        sources.any(|source| has_lost_entries(source, reports))
    };
    index_tables(catalog)
        .filter(|(index, _)| is_beyond_repair(catalog, index, reports) || misses_change(index))
        // Otherwise the rebuild would never end. The index may also have the last copy of the table's lost items.
        .filter(|(_, table)| partitions_of(catalog, table).all(|partition| is_whole(partition, reports)))
        .map(|(index, _)| index.id)
        .collect()
}

/// Indexes that wait for a rebuild, or are being rebuilt.
pub(super) fn findings(catalog: &Catalog, view: &ClusterView) -> Vec<Finding> {
    let mut findings = Vec::new();
    let has_damage = view.reports.values().any(|report| report.is_damaged || report.repair.is_log_damaged);
    for (index, table) in index_tables(catalog) {
        let name = index.label(view.hides_names);
        if has_damage && is_beyond_repair(catalog, index, &view.reports) {
            let text = format!(
                "Index {name} is damaged on every running replica. It may miss updates, so its queries can return outdated results."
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
    definition.is_some_and(|definition| definition.is_rebuilt && !definition.missing.is_empty())
}

fn is_beyond_repair(catalog: &Catalog, index: &Table, reports: &Reports) -> bool {
    partitions_of(catalog, index)
        .any(|partition| has_lost_items(partition, reports) || cannot_start(partition, reports))
}

/// The reports of the nodes that have a partition's data.
fn reports_of<'a>(partition: &'a Partition, reports: &'a Reports) -> impl Iterator<Item = &'a NodeReport> {
    partition.holders().iter().filter_map(|holder| reports.get(holder))
}

/// Whether most of a partition's nodes have reported, and something holds for each of those.
fn holds_everywhere(partition: &Partition, reports: &Reports, holds: impl Fn(&NodeReport) -> bool) -> bool {
    let has_majority = 2 * reports_of(partition, reports).count() > partition.holders().len();
    has_majority && reports_of(partition, reports).all(holds)
}

fn has_lost_items(partition: &Partition, reports: &Reports) -> bool {
    holds_everywhere(partition, reports, |report| report.repair.lacking_items.contains(&partition.group))
}

fn has_lost_entries(partition: &Partition, reports: &Reports) -> bool {
    holds_everywhere(partition, reports, |report| {
        report.repair.is_log_repair_stuck && report.repair.lacking_entries.contains(&partition.group)
    })
}

/// Whether most replicas wait for log entries that no other replica sends.
fn cannot_start(partition: &Partition, reports: &Reports) -> bool {
    let waits_in_vain =
        |report: &&NodeReport| report.repair.is_log_repair_stuck && report.awaits_log(partition.group);
    2 * reports_of(partition, reports).filter(waits_in_vain).count() > partition.holders().len()
}

/// Whether some running replica is known to have all items of a partition.
fn is_whole(partition: &Partition, reports: &Reports) -> bool {
    reports_of(partition, reports).any(|report| {
        // A damaged node knows what it lacks only after its repair has copied the store, and has then failed for a while.
        let has_searched = !report.repair.is_repairing_items && !report.repair.lacking_items.is_empty();
        let is_known = !report.is_damaged || has_searched;
        let is_running = report.replicas.contains_key(&partition.group);
        is_running && is_known && !report.repair.lacking_items.contains(&partition.group)
    })
}

#[cfg(test)]
#[path = "indexes_test.rs"]
mod tests;
