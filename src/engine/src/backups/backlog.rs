//! Keeps the log that waits for the archive from filling a node's disk.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::sleep;
use watertable_core::{catalog::archive::ArchiveCommand, model::id::HistoryId};

use crate::node::{Node, Replica, log_retention_ms};

const BACKLOG_TICK: Duration = Duration::from_secs(1);

/// About how much of a replica's log is kept only for a history.
fn backlog_of(node: &Node, replica: &Replica) -> Option<(HistoryId, u64)> {
    let (catalog, group, start) =
        (node.catalog(), replica.group.id(), replica.state.borrow().indexing.history?);
    catalog.archive.open_history(start.id)?;
    let log = catalog.archive.progress.get(&(start.id, group)).map(|progress| progress.log);
    let (scanned, stamp_ms) = log.map_or((start.index, start.now_ms), |log| (log.scanned, log.stamp_ms));
    let (applied, first) = (replica.applied_index(), node.log().state(group)?.first_index);
    let share = applied.saturating_sub(scanned) as f64 / (applied + 1).saturating_sub(first).max(1) as f64;
    let age_ms = replica.state.borrow().now_ms.saturating_sub(stamp_ms);
    let overdue = age_ms.saturating_sub(log_retention_ms(node, replica)) as f64 / age_ms.max(1) as f64;
    let bytes = node.log().estimated_bytes(group) as f64 * share.min(1.0) * overdue;
    log.is_none_or(|log| !log.is_final).then_some((start.id, bytes as u64))
}

/// Gives up the history with the largest backlog while all of them together are too large.
pub(super) async fn run(node: &Node) {
    loop {
        sleep(BACKLOG_TICK).await;
        let mut backlogs: BTreeMap<HistoryId, u64> = BTreeMap::new();
        let archived = node.replicas_where(|replica| replica.state.borrow().indexing.history.is_some());
        for (history, bytes) in archived.iter().filter_map(|replica| backlog_of(node, replica)) {
            *backlogs.entry(history).or_default() += bytes;
        }
        let total: u64 = backlogs.values().sum();
        node.archive().set_backlog(total);
        if let Some((history, _)) = backlogs.into_iter().max_by_key(|(_, bytes)| *bytes)
            && total > 0
            && total > node.archive().settings.backlog_bytes.min(node.log().free_bytes())
        {
            let why = format!("node {} had no more room for the log that waited for the store", node.id());
            tracing::warn!(
                bytes = total,
                "the archive is too far behind: it gives up a table's changes, and begins anew"
            );
            let _ = node.archive_command(ArchiveCommand::Interrupt { history, why }).await; // or at the next tick
        }
    }
}
