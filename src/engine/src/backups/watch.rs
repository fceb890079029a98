//! What every node sees to: that its store is this cluster's, that the log which waits for the archive does not fill its
//! disk, and that an archive in its data directory moves to a shared store.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use tokio::time::sleep;
use watertable_core::{archive::marker_path, catalog::archive::ArchiveCommand, model::id::HistoryId};
use watertable_objects as objects;

use super::RETRY_DELAY;
use crate::node::{Node, Replica, log_retention_ms};

const BACKLOG_TICK: Duration = Duration::from_secs(1);

pub(super) async fn run(node: Node) {
    tokio::join!(watch_marker(&node), limit_backlog(&node), leave_home(&node));
}

async fn watch_marker(node: &Node) {
    let (mut catalog, mut rewritten) = (node.watch_catalog(), String::new());
    loop {
        let marked = catalog.wait_for(|catalog| catalog.archive.is_marked).await;
        let Ok((folder, home)) = marked.map(|it| (it.archive.folder.clone(), it.archive.home)) else {
            return;
        };
        let found = async {
            let store = node.archive_store()?;
            store.get(&marker_path(&folder), None).await?;
            // With this node's key: once all nodes have a new one, the marker must not need the former.
            if rewritten != folder
                && node.archive().settings.shared.as_ref().is_some_and(|(_, it)| !it.former.is_empty())
            {
                store.put(&marker_path(&folder), Bytes::new()).await?;
                rewritten.clone_from(&folder);
            }
            Ok::<_, objects::Error>(())
        };
        let found = found.await;
        let pause = if found.is_ok() { node.archive().settings.interval } else { 2 * RETRY_DELAY };
        drop(node.archive().marker.send_replace((folder.clone(), found)));
        let changed =
            catalog.wait_for(|catalog| catalog.archive.folder != folder || catalog.archive.home != home);
        drop(tokio::time::timeout(pause, changed).await);
    }
}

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
async fn limit_backlog(node: &Node) {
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

async fn leave_home(node: &Node) {
    let Some(both) = node.archive().layered() else { return };
    let mut catalog = node.watch_catalog();
    while catalog.wait_for(|catalog| catalog.archive.home == Some(node.id())).await.map(drop).is_ok() {
        match both.move_some().await {
            Ok(false) => continue,
            Ok(true) if node.have_all_shared_stores().await => {
                if node.archive_command(ArchiveCommand::LeaveHome).await.is_ok() {
                    tracing::info!("the backups have moved from the data directory to the archive");
                }
            }
            Ok(true) => {}
            Err(error) => node.archive().note_failure(&error),
        }
        sleep(2 * RETRY_DELAY).await;
    }
}
