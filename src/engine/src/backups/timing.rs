//! Fixes the moments of new backups.

use futures::future::join_all;
use tokio::time::sleep;
use watertable_core::catalog::{Catalog, archive::ArchiveCommand};

use super::RETRY_DELAY;
use crate::node::Node;

/// Asks the partitions of tables for the moment of their new backups. A backup of a history with a hole waits for its new
/// bases.
pub(super) async fn run(node: &Node) {
    let untimed = |catalog: &Catalog| -> Vec<_> {
        let histories = catalog.archive.open_histories();
        let healthy =
            histories.filter(|(id, history)| !history.waiting.is_empty() && !catalog.archive.is_healing(*id));
        let waiting = healthy.flat_map(|(_, history)| &history.waiting);
        let backups = waiting.filter_map(|id| Some((*id, catalog.archive.backups.get(id)?)));
        backups.filter(|(_, it)| it.cut.time_ms.is_none()).map(|(id, it)| (id, it.definition.table)).collect()
    };
    let mut catalog = node.watch_catalog();
    while let Ok(backups) =
        catalog.wait_for(|catalog| !untimed(catalog).is_empty()).await.map(|it| untimed(&it))
    {
        let timed = backups.into_iter().map(async |(id, table)| {
            let time_ms = node.mark_table(table, false).await?;
            node.archive_command(ArchiveCommand::TimeBackup { id, time_ms }).await
        });
        if let Some(Err(error)) = join_all(timed).await.into_iter().find(Result::is_err) {
            tracing::debug!(%error, "could not fix the moment of a backup; retrying");
            sleep(RETRY_DELAY / 5).await;
        }
    }
}
