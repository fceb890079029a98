//! Copies the records of other clusters from their manifests to the catalog. That is how a new cluster finds what it can
//! restore.

use std::collections::BTreeSet;

use watertable_archive::read_manifest;
use watertable_core::{
    catalog::archive::{ArchiveCommand, ManifestKind},
    model::format,
};
use watertable_objects::Error;

use crate::node::Node;

/// The most records in one command.
const RECORDS_MAX: usize = 50;

/// Looks for other clusters' records. Unless `again`, that is done only once for each folder of this cluster. What fails is
/// shown in the status.
pub(crate) async fn discover(node: &Node, again: bool) {
    let mut discovered = node.archive().discovered.lock().await;
    let (catalog, store) = (node.catalog(), node.archive_store());
    let (Ok(store), true) = (store, catalog.format >= format::ARCHIVE) else { return };
    if !again && discovered.as_ref() == Some(&catalog.archive.folder) {
        return;
    }
    let mut folders: BTreeSet<String> = match store.folders().await {
        Ok(folders) => folders.into_iter().collect(),
        Err(error) => return node.archive().set_unreadable(Some(error.to_string())),
    };
    folders.extend(catalog.archive.other_folders().into_iter().map(str::to_owned));
    folders.remove(&catalog.archive.folder);
    let (mut unreadable, mut is_complete) = (None, true);
    for (folder, kind) in folders.iter().flat_map(|folder| ManifestKind::ALL.map(|kind| (folder, kind))) {
        match read_manifest(&store, folder, kind).await {
            Ok(manifest) => {
                for records in node.catalog().archive.differences(folder, kind, manifest).chunks(RECORDS_MAX)
                {
                    is_complete &=
                        node.archive_command(ArchiveCommand::Discover(records.to_vec())).await.is_ok();
                }
            }
            Err(error) => {
                is_complete &= matches!(error, Error::Damaged(..) | Error::Key(..));
                unreadable = Some(error.to_string());
            }
        }
    }
    node.archive().set_unreadable(unreadable);
    *discovered = is_complete.then(|| catalog.archive.folder.clone());
}
