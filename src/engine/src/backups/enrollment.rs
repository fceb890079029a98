//! Has the failure tables of triggers archived together with the tables that feed them.

use tokio::time::sleep;
use watertable_core::catalog::archive::ArchiveCommand;

use super::RETRY_DELAY;
use crate::node::Node;

pub(super) async fn run(node: &Node) {
    let mut catalog = node.watch_catalog();
    loop {
        let due = catalog.wait_for(|catalog| catalog.unenrolled_failure_tables().next().is_some()).await;
        if due.map(drop).is_err() {
            return;
        }
        if node.archive_command(ArchiveCommand::EnrollFailureTables).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
    }
}
