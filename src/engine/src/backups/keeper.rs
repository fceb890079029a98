//! The work of the catalog's leader: it fixes the moments of backups, writes the manifests, and deletes what nothing needs.
//!
//! A former leader may go on for a while, and does no harm. Its manifests have lower versions, and what nothing needed at
//! some version is never needed again.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::future::join_all;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use watertable_core::{
    archive::{Place, is_garbage, manifests_path, marker_path},
    catalog::{
        Catalog,
        archive::{Archive, ArchiveCommand, Backup, ManifestKind},
    },
    model::{
        format,
        id::{GroupId, HistoryId},
    },
};
use watertable_objects::{Error, PAGE_OBJECTS, Store};
use xxhash_rust::xxh3::xxh3_128;

use super::{RETRY_DELAY, discover, jobs};
use crate::node::Node;

/// Older manifests are kept in case the newest is damaged.
const MANIFESTS_KEPT: usize = 3;

pub(super) async fn run(node: Node) {
    let mut leadership = node.catalog_group().leadership();
    loop {
        let term = leadership.led_term();
        let ended = async { while leadership.led_term() == term && leadership.changed().await {} };
        let published = watch::Sender::new(None);
        let work = async {
            while node.catalog().format < format::ARCHIVE || node.catch_up().await.is_err() {
                sleep(RETRY_DELAY).await;
            }
            tokio::join!(
                time_backups(&node),
                publish(&node, &published),
                tidy(&node, &published),
                jobs::run(&node)
            );
        };
        tokio::select! {
            () = ended => {}
            () = work, if term.is_some() => {}
        }
        if leadership.led_term() == term {
            return; // the catalog has stopped
        }
    }
}

/// Asks the partitions of tables for the moment of their new backups.
async fn time_backups(node: &Node) {
    let untimed = |catalog: &Catalog| -> Vec<_> {
        let waiting = catalog.archive.open_histories().flat_map(|(_, history)| &history.waiting);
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

/// Writes the manifests: at once if backups have changed, otherwise a few times in each interval.
async fn publish(node: &Node, published: &watch::Sender<Option<Arc<Catalog>>>) {
    let (mut catalog, mut written) = (node.watch_catalog(), [0; 2]);
    let mut known = Archive::default();
    loop {
        let due = Instant::now() + node.archive().settings.interval / 6;
        let is_urgent = |it: &Arc<Catalog>| {
            !it.archive.backups.is_same(&known.backups) || it.archive.folder != known.folder
        };
        drop(timeout_at(due, catalog.wait_for(is_urgent)).await);
        let is_new = |it: &Arc<Catalog>| it.archive.version != known.version && !it.archive.folder.is_empty();
        let Ok(current) = catalog.wait_for(is_new).await.map(|catalog| catalog.clone()) else { return };
        let archive = &current.archive;
        if archive.folder != known.folder {
            written = [0; 2];
        }
        if let Err(error) = write_manifests(node, archive, &mut written).await {
            node.archive().note_failure(&error);
            sleep(RETRY_DELAY).await;
            continue;
        }
        let is_listed = |backup: &Backup| !backup.is_stored && backup.cut.recipe.is_some();
        let backups: Vec<_> =
            archive.backups.iter().filter(|(_, it)| is_listed(it)).map(|(id, _)| *id).collect();
        let is_news = !archive.is_marked || !backups.is_empty();
        let command = ArchiveCommand::Published { folder: archive.folder.clone(), backups };
        if is_news && node.archive_command(command).await.is_err() {
            sleep(RETRY_DELAY).await;
            continue;
        }
        known = archive.clone();
        published.send_replace(Some(current));
    }
}

/// `written`: the digests of the manifests in the store.
async fn write_manifests(node: &Node, archive: &Archive, written: &mut [u128; 2]) -> Result<(), Error> {
    let store = node.archive_store()?;
    if archive.is_marked {
        let mut marker = node.archive().marker.subscribe();
        let checked = marker.wait_for(|(folder, _)| *folder == archive.folder);
        let checked = tokio::time::timeout(node.archive().settings.interval, checked).await;
        let late = || Err(Error::Unavailable("the store does not answer".to_owned()));
        checked.ok().and_then(Result::ok).map_or_else(late, |it| it.1.clone())?;
    } else {
        store.put(&marker_path(&archive.folder), Bytes::new()).await?;
    }
    for (kind, written) in ManifestKind::ALL.into_iter().zip(written) {
        let copy = archive.clone();
        let encode = node.environment().blocking(move || format::encode(&copy.manifest(&copy.folder, kind)));
        let content = encode.await.map_err(|error| Error::Unavailable(error.to_string()))?;
        let (folder, digest) = (manifests_path(&archive.folder, kind), xxh3_128(&content));
        if digest != *written {
            store.put(&format!("{folder}/{:020}", archive.version), content.into()).await?;
            let older = store.list_all(&folder).await?.into_iter().rev().skip(MANIFESTS_KEPT);
            store.delete(older.map(|object| object.path).collect()).await?;
            *written = digest;
        }
    }
    Ok(())
}

/// Gives up what is too old, deletes its objects, and looks for other clusters' records.
async fn tidy(node: &Node, published: &watch::Sender<Option<Arc<Catalog>>>) {
    let mut seen = BTreeMap::new();
    loop {
        if node.archive().settings.shared.is_some() {
            discover(node, true).await;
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
