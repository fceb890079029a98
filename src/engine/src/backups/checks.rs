//! Audits the objects of each new backup, before it is available.

use futures::{StreamExt, stream};
use tokio::time::sleep;
use watertable_core::catalog::{
    Catalog,
    archive::{ArchiveCommand, Holdings, Recipe, RecordId},
};

use super::{RETRY_DELAY, audits::audit};
use crate::node::Node;

/// How many backups are audited at once.
const BACKUPS_MAX: usize = 8;

/// The backups that wait for their audit, with their attempts.
fn unchecked(catalog: &Catalog) -> Vec<(RecordId, u8, Recipe)> {
    let waiting = catalog.archive.backups.iter().filter(|(_, backup)| backup.is_unchecked);
    waiting.filter_map(|(id, backup)| Some((*id, backup.attempt, backup.cut.recipe.clone()?))).collect()
}

pub(super) async fn run(node: &Node) {
    let mut catalog = node.watch_catalog();
    loop {
        let current = catalog.borrow_and_update().clone();
        let due = unchecked(&current);
        if due.is_empty() {
            if catalog.wait_for(|it| !it.archive.backups.is_same(&current.archive.backups)).await.is_err() {
                return;
            }
            continue;
        }
        let checks: Vec<_> =
            due.into_iter().map(|(id, attempt, recipe)| check(node, id, attempt, recipe)).collect();
        let checked: Vec<bool> = stream::iter(checks).buffer_unordered(BACKUPS_MAX).collect().await;
        if checked.contains(&false) {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns whether the catalog has the result.
async fn check(node: &Node, backup: RecordId, attempt: u8, recipe: Recipe) -> bool {
    let holdings = |_: &Catalog| Holdings::of(&recipe);
    let Some(flaws) = audit(node, recipe.history, &holdings, &|_| false, false).await else { return false };
    node.archive_command(ArchiveCommand::Checked { backup, attempt, flaws }).await.is_ok()
}
