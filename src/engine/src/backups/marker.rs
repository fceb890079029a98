//! Makes sure that a node's store has this cluster's folder, and that no copy of the cluster is further in it. Until then, the
//! node writes nothing there.

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use watertable_archive::manifest_versions;
use watertable_core::archive::{manifest_paths, marker_path};
use watertable_objects::{Error, Store};

use super::RETRY_DELAY;
use crate::node::Node;

/// The checks of one folder.
struct Watch {
    folder: String,
    /// The archive's version when this node began to look. Absent once the manifests were found to be no newer.
    first_version: Option<u64>,
}

pub(super) async fn run(node: &Node) {
    let mut catalog = node.watch_catalog();
    let mut watch = Watch { folder: String::new(), first_version: None };
    loop {
        let marked = catalog.wait_for(|catalog| catalog.archive.is_marked).await;
        let Ok((folder, home)) = marked.map(|it| (it.archive.folder.clone(), it.archive.home)) else {
            return;
        };
        if watch.folder != folder {
            if node.catch_up().await.is_err() {
                sleep(RETRY_DELAY).await;
                continue;
            }
            watch = Watch { folder: folder.clone(), first_version: Some(node.catalog().archive.version) };
        }
        let found = watch.check(node).await;
        let pause = if found.is_ok() { node.archive().settings.interval } else { 2 * RETRY_DELAY };
        drop(node.archive().marker.send_replace((folder.clone(), found)));
        let changed =
            catalog.wait_for(|catalog| catalog.archive.folder != folder || catalog.archive.home != home);
        if let Ok(Err(_)) = timeout(pause, changed).await {
            return;
        }
    }
}

impl Watch {
    async fn check(&mut self, node: &Node) -> Result<(), Error> {
        let (store, path) = (node.archive_store()?, marker_path(&self.folder));
        match store.get(&path, None).await {
            // No node has the old key any more. Audits then find what is lost with it.
            Err(Error::Key(..)) if node.leads_catalog() && node.have_all_one_key().await => {
                tracing::warn!(
                    "none of the nodes' keys opens the existing archive; continuing with their archive_key. To restore \
                     backups that were written with an earlier key, add that key to former_archive_keys"
                );
                store.put(&path, Bytes::new()).await?;
            }
            found => drop(found?),
        }
        let Some(first_version) = self.first_version else { return Ok(()) };
        if let Some(newest) = newest_version(&store, &self.folder).await? {
            leave_if_outdated(node, &self.folder, newest, Some(first_version)).await?;
        }
        // With this node's key: once all nodes have a new one, the marker must not need the former.
        if node.archive().keys.as_ref().is_some_and(|keys| !keys.former.is_empty()) {
            store.put(&path, Bytes::new()).await?;
        }
        self.first_version = None;
        Ok(())
    }
}

async fn newest_version(store: &Store, folder: &str) -> Result<Option<u64>, Error> {
    let mut newest = None;
    for path in manifest_paths(folder) {
        newest = newest.max(manifest_versions(store, &path).await?.pop().map(|(version, _)| version));
    }
    Ok(newest)
}

/// Begins a new folder if a manifest has a version that this cluster never had. The cluster was then started from an old copy of
/// its data, and its entries would mix with others at the same indexes. Errors: the folder must not be written to.
///
/// A single node goes by `first_version`: its version rises while the store is down, though it writes no manifest.
pub(super) async fn leave_if_outdated(
    node: &Node,
    folder: &str,
    stored_version: u64,
    first_version: Option<u64>,
) -> Result<(), Error> {
    let unknown = |error| {
        Error::Unavailable(format!("the catalog does not say whether the folder is this cluster's: {error}"))
    };
    node.catch_up().await.map_err(unknown)?;
    let catalog = node.catalog();
    let version = first_version.filter(|_| catalog.nodes.len() == 1).unwrap_or(catalog.archive.version);
    if stored_version <= version {
        return Ok(());
    }
    let why = "the cluster was started from an old copy of its data";
    tracing::warn!(folder, "{why}: the archive begins a new folder");
    node.reopen_archive(folder.to_owned(), catalog.archive.home, why, true).await.map_err(unknown)?;
    Err(Error::Unavailable(why.to_owned()))
}
