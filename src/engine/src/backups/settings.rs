//! Tells the catalog when tables' settings were replaced.

use tokio::time::sleep;
use watertable_core::catalog::archive::ArchiveCommand;

use super::RETRY_DELAY;
use crate::node::Node;

pub(super) async fn run(node: &Node) {
    let mut catalog = node.watch_catalog();
    while catalog
        .wait_for(|catalog| catalog.archive.undated_histories().next().is_some())
        .await
        .map(drop)
        .is_ok()
    {
        if node.archive_command(ArchiveCommand::DateSettings).await.is_err() {
            sleep(RETRY_DELAY / 5).await;
        }
    }
}
