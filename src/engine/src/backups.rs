//! A node's work on the archive. `catalog::archive` has its state, so any node can continue what another has begun.
//!
//! | who | does | module |
//! |---|---|---|
//! | every node | looks for the cluster's marker, limits its backlog, and moves its own archive to a shared one | `watch` |
//! | a partition's leader | uploads chunks of its log, and bases | `uploader`, `chunks`, `bases` |
//! | the catalog's leader | times backups, writes manifests, deletes what nothing needs | `keeper` |
//! | | finds the records of other clusters | `discovery` |
//! | | restores, exports and imports | `jobs`, `restore`, `export`, `import` |
//!
//! No client waits for the store, except one that reads the old records of a long stream.

mod bases;
mod chunks;
mod discovery;
mod export;
mod fill;
mod import;
mod jobs;
mod keeper;
mod restore;
mod uploader;
mod watch;

use std::time::Duration;

pub(crate) use discovery::discover;
pub(crate) use export::{Selection, manifest_key};

use crate::node::Node;

/// The pause before something that has failed is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// About the size of a chunk or a page, before it is compressed.
const OBJECT_BYTES: usize = 4 << 20;

/// Starts the tasks. They do nothing until the archive is used, and run until the node stops.
pub fn start(node: &Node) {
    let node = node.clone();
    node.clone().spawn("archive", async move {
        if node.archive().settings.shared.is_none() {
            let _ = node.watch_catalog().wait_for(|catalog| catalog.archive.version > 0).await;
        }
        node.spawn("archive watch", watch::run(node.clone()));
        node.spawn("uploader", uploader::run(node.clone()));
        node.spawn("keeper", keeper::run(node.clone()));
    });
}
