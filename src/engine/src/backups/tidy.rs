//! Deletes what nothing needs.

use std::{collections::BTreeMap, sync::Arc};

use tokio::{sync::watch, time::sleep};
use watertable_core::{
    archive::{Place, is_garbage},
    catalog::{
        Catalog,
        archive::{Archive, ArchiveCommand},
    },
    model::id::{GroupId, HistoryId},
};
use watertable_objects::{Error, PAGE_OBJECTS, Store};

use super::discover;
use crate::node::Node;

/// Gives up what is too old, deletes its objects, and looks for other clusters' records.
pub(super) async fn run(node: &Node, published: &watch::Sender<Option<Arc<Catalog>>>) {
    let mut seen = BTreeMap::new();
    loop {
        if node.archive().settings.shared.is_some() {
            let _ = discover(node, true).await; // the status says what has failed
        }
        let now_ms = node.certain_ms();
        if node.catalog().has_expired_records(now_ms) {
            let command =
                watertable_core::catalog::Command::Archive { command: ArchiveCommand::Expire, now_ms };
            let _ = node.command(command).await; // or the next time
        }
        // An object is deleted only once the manifests no longer name it, and uploads that were under way have ended.
        let catalog = published.borrow().clone();
        if let Some((catalog, store)) = catalog.zip(node.marked_store()) {
            let unswept = catalog.archive.unswept.iter().map(|(key, version)| (*key, *version));
            let due: Vec<_> = unswept
                .clone()
                .filter(|(key, version)| {
                    seen.get(key) == Some(version) || catalog.archive.open_history(key.0).is_some()
                })
                .collect();
            seen = unswept.collect();
            for batch in due.chunks(100) {
                let mut swept = Vec::new();
                for (key, version) in batch {
                    match sweep(&store, &catalog.archive, *key).await {
                        Ok(()) => swept.push((*key, *version)),
                        Err(error) => node.archive().note_failure(&error),
                    }
                }
                let _ = node.archive_command(ArchiveCommand::Swept(swept)).await; // or they are swept again
            }
        }
        sleep(2 * node.archive().settings.interval).await;
    }
}

async fn sweep(
    store: &Store,
    archive: &Archive,
    (history, group): (HistoryId, GroupId),
) -> Result<(), Error> {
    let (place, needed) = (Place::new(&archive.folder, history, group), archive.needed(history, group));
    let mut after = String::new();
    loop {
        let objects = store.list(place.root(), &after).await?;
        for page in objects.chunks(PAGE_OBJECTS) {
            store
                .delete(
                    page.iter().map(|it| it.path.clone()).filter(|path| is_garbage(path, &needed)).collect(),
                )
                .await?;
        }
        match objects.last().filter(|_| objects.len() >= PAGE_OBJECTS) {
            Some(last) => after.clone_from(&last.path),
            None => return Ok(()),
        }
    }
}
