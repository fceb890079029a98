//! Moves the archive from this node's data directory to the store that it has been given.

use tokio::time::sleep;
use watertable_archive::move_all;
use watertable_core::catalog::archive::ArchiveCommand;

use super::RETRY_DELAY;
use crate::node::Node;

pub(super) async fn run(node: &Node) {
    let Some(both) = node.archive().layered() else { return };
    let mut catalog = node.watch_catalog();
    // New objects go to the new store, so one pass moves all.
    let mut has_moved = false;
    while catalog.wait_for(|catalog| catalog.archive.home == Some(node.id())).await.map(drop).is_ok() {
        if !has_moved {
            let moved = move_all(&both, &node.catalog().archive.folder, node.random()).await;
            has_moved = moved.inspect_err(|error| node.archive().note_failure(error)).is_ok();
        }
        if has_moved
            && node.have_all_shared_stores().await
            && node.archive_command(ArchiveCommand::LeaveHome).await.is_ok()
        {
            tracing::info!("the backups have moved from the data directory to the archive");
        }
        sleep(2 * RETRY_DELAY).await;
    }
}
