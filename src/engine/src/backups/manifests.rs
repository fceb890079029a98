//! Writes the cluster's records to its folder, and again if they are lost there.

use std::sync::Arc;

use bytes::Bytes;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use watertable_archive::manifest_versions;
use watertable_core::{
    archive::{manifest_paths, marker_path, service_path},
    catalog::{
        Catalog,
        archive::{Archive, ArchiveCommand, Backup, ManifestKind, Service},
    },
    model::format,
};
use watertable_objects::{Error, Store};
use xxhash_rust::xxh3::xxh3_128;

use super::{RETRY_DELAY, audits::INTERVALS_MIN, marker::leave_if_outdated};
use crate::node::Node;

/// Older manifests are kept in case the newest is damaged.
const MANIFESTS_KEPT: usize = 3;

/// The digests of the manifests in the store, in the order of [`manifest_paths`]; `None`: it is not written yet.
type Digests = [Option<u128>; 3];

/// Writes the manifests: at once if backups have changed, otherwise a few times in each interval.
pub(super) async fn run(node: &Node, published: &watch::Sender<Option<Arc<Catalog>>>) {
    let (mut catalog, mut written) = (node.watch_catalog(), Digests::default());
    let mut known = Archive::default();
    let audit_pause = INTERVALS_MIN as u32 * node.archive().settings.interval;
    let mut audit_due = Instant::now() + audit_pause;
    loop {
        if audit_due <= Instant::now() {
            audit_due = Instant::now() + audit_pause;
            if !known.folder.is_empty() && is_lost(node, &known.folder, written).await == Ok(true) {
                tracing::warn!("a manifest in the archive is missing or damaged: it is written again");
                (written, known.version) = (Digests::default(), 0);
            }
        }
        let due = Instant::now() + node.archive().settings.interval / 6;
        let is_urgent = |it: &Arc<Catalog>| {
            !it.archive.backups.is_same(&known.backups)
                || it.archive.folder != known.folder
                || has_new_window(it)
        };
        drop(timeout_at(due, catalog.wait_for(is_urgent)).await);
        let is_new = |it: &Arc<Catalog>| {
            (it.archive.version != known.version || has_new_window(it)) && !it.archive.folder.is_empty()
        };
        let Ok(current) =
            timeout_at(audit_due, catalog.wait_for(is_new)).await.map(|it| it.map(|it| it.clone()))
        else {
            continue;
        };
        let Ok(current) = current else { return };
        let archive = &current.archive;
        if archive.folder != known.folder {
            written = Digests::default();
        }
        if let Err(error) = write_manifests(node, &current, &mut written).await {
            node.archive().note_failure(&error);
            sleep(RETRY_DELAY).await;
            continue;
        }
        let is_listed = |backup: &Backup| !backup.is_stored && backup.is_complete();
        let backups: Vec<_> =
            archive.backups.iter().filter(|(_, it)| is_listed(it)).map(|(id, _)| *id).collect();
        let windows = has_new_window(&current).then(|| archive.ready_windows());
        let is_news = !archive.is_marked || !backups.is_empty() || windows.is_some();
        let command = ArchiveCommand::Published { folder: archive.folder.clone(), backups, windows };
        if is_news && node.archive_command(command).await.is_err() {
            sleep(RETRY_DELAY).await;
            continue;
        }
        known = archive.clone();
        published.send_replace(Some(current));
    }
}

/// Whether a table can be restored, but only this catalog knows so.
fn has_new_window(catalog: &Catalog) -> bool {
    let archive = &catalog.archive;
    catalog.format >= format::STORED_WINDOWS && !archive.ready_windows().is_subset(&archive.stored_windows)
}

/// Whether the store lacks a manifest with one of these digests as its newest.
async fn is_lost(node: &Node, folder: &str, written: Digests) -> Result<bool, Error> {
    let store = node.archive_store()?;
    for (manifests, written) in manifest_paths(folder).into_iter().zip(written) {
        let Some(written) = written else { continue };
        let Some((_, path)) = manifest_versions(&store, &manifests).await?.pop() else { return Ok(true) };
        match store.get(&path, None).await {
            Ok(content) if xxh3_128(&content) == written => {}
            Err(error @ Error::Unavailable(_)) => return Err(error),
            Ok(_) | Err(_) => return Ok(true),
        }
    }
    Ok(false)
}

/// The contents of the manifests, in the order of [`manifest_paths`].
///
/// `is_exposed`: whether the store is outside the data directory, and has no key.
fn contents(catalog: &Catalog, is_exposed: bool) -> [Vec<u8>; 3] {
    let archive = &catalog.archive;
    let [tables, backups] =
        ManifestKind::ALL.map(|kind| format::encode(&archive.manifest(&archive.folder, kind)));
    let service = if is_exposed { catalog.service().without_secrets() } else { catalog.service() };
    [format::encode(&service), tables, backups]
}

async fn write_manifests(node: &Node, catalog: &Arc<Catalog>, written: &mut Digests) -> Result<(), Error> {
    let archive = &catalog.archive;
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
    let copy = catalog.clone();
    let is_exposed = node.archive().settings.shared.as_ref().is_some_and(|(_, keys)| keys.current.is_none());
    let encode = node.environment().blocking(move || contents(&copy, is_exposed));
    let contents = encode.await.map_err(|error| Error::Unavailable(error.to_string()))?;
    for ((folder, content), written) in manifest_paths(&archive.folder).into_iter().zip(contents).zip(written)
    {
        let digest = Some(xxh3_128(&content));
        if digest != *written {
            store.put(&format!("{folder}/{:020}", archive.version), content.into()).await?;
            let versions = manifest_versions(&store, &folder).await?;
            if let Some((newest, _)) = versions.last().filter(|(newest, _)| *newest > archive.version) {
                leave_if_outdated(node, &archive.folder, *newest, None).await?;
            }
            let is_first_write = std::mem::replace(written, digest).is_none();
            let mut kept: Vec<String> = versions.into_iter().rev().map(|(_, path)| path).collect();
            let mut unwanted = kept.split_off(kept.len().min(MANIFESTS_KEPT));
            // An earlier leader may have been of a version that stores secrets in any archive.
            if is_exposed && is_first_write && folder == service_path(&archive.folder) {
                unwanted.extend(with_secrets(&store, kept.into_iter().skip(1)).await);
            }
            // Backups do not wait for that.
            if let Err(error) = store.delete(unwanted).await {
                node.archive().note_failure(&error);
            }
        }
    }
    Ok(())
}

/// Those of some manifests of the service that are seen to hold secrets.
async fn with_secrets(store: &Store, paths: impl Iterator<Item = String>) -> Vec<String> {
    let mut found = Vec::new();
    for path in paths {
        let Ok(content) = store.get(&path, None).await else { continue };
        if format::decode::<Service>(&content).is_ok_and(|service| service.has_secrets()) {
            found.push(path);
        }
    }
    found
}
