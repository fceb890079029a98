//! Copies the records of other clusters from their manifests to the catalog. That is how a new cluster finds what it can
//! restore.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use watertable_archive::read_manifest;
use watertable_core::catalog::archive::{ArchiveCommand, ManifestKind};
use watertable_objects as objects;

use crate::node::{Discovery, Error, Node};

/// The most records in one command.
const RECORDS_MAX: usize = 50;
/// How many manifests are read at once.
const READS_MAX: usize = 4;

/// Looks for other clusters' records. Unless `again`, that is done only once for each folder of this cluster. Errors:
/// `Unavailable` if the catalog may lack some.
pub(crate) async fn discover(node: &Node, again: bool) -> Result<Discovery, Error> {
    let catalog = node.catalog();
    let known = || node.archive().discovery().filter(|it| !again && it.folder == catalog.archive.folder);
    if let Some(discovery) = known() {
        return Ok(discovery);
    }
    let _turn = node.archive().discovering.lock().await;
    if let Some(discovery) = known() {
        return Ok(discovery);
    }
    let discovered = read_folders(node).await;
    node.archive().set_discovery(&discovered);
    discovered
}

async fn read_folders(node: &Node) -> Result<Discovery, Error> {
    let catalog = node.catalog();
    let mut discovery = Discovery { folder: catalog.archive.folder.clone(), unreadable: BTreeMap::new() };
    let Ok(store) = node.archive_store() else {
        return Ok(discovery);
    };
    let failed = |error: objects::Error| Error::unavailable(format!("the archive cannot be read: {error}"));
    let mut folders: BTreeSet<String> = store.folders().await.map_err(failed)?.into_iter().collect();
    folders.extend(catalog.archive.other_folders().into_iter().map(str::to_owned));
    folders.remove(&catalog.archive.folder);
    let all: Vec<_> =
        folders.iter().flat_map(|folder| ManifestKind::ALL.map(|kind| (folder, kind))).collect();
    let reads: Vec<_> = all.iter().map(|(folder, kind)| read_manifest(&store, folder, *kind)).collect();
    let mut manifests = stream::iter(reads).buffered(READS_MAX);
    for (folder, kind) in all {
        match manifests.next().await.expect("each is read") {
            Ok(manifest) => {
                for records in node.catalog().archive.differences(folder, kind, manifest).chunks(RECORDS_MAX)
                {
                    let stored = node.archive_command(ArchiveCommand::Discover(records.to_vec())).await;
                    stored.map_err(|error| {
                        Error::unavailable(format!("the archive's records are not stored: {error}"))
                    })?;
                }
            }
            // Its cluster has just written newer ones, or the store is down.
            Err(error @ (objects::Error::Missing(_) | objects::Error::Unavailable(_))) => {
                return Err(failed(error));
            }
            Err(error) => drop(discovery.unreadable.insert((folder.clone(), kind), error.to_string())),
        }
    }
    Ok(discovery)
}
