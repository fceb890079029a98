//! A node's work on the archive. `catalog::archive` has its state, so any node can continue what another has begun.
//!
//! | who | does | module |
//! |---|---|---|
//! | every node | looks for the cluster's folder, limits its backlog, and moves its own archive to a shared one | `marker`, `backlog`, `home` |
//! | a partition's leader | uploads chunks of its log, and bases | `uploader`, `chunks`, `bases` |
//! | the catalog's leader (`keeper`) | gives times to backups, to replaced settings, and to stamps that are ahead | `timing`, `settings`, `landmarks` |
//! | | looks for the objects of new backups, and of all histories | `checks`, `audits` |
//! | | writes manifests, merges chunks, and deletes what nothing needs | `manifests`, `merger`, `tidy` |
//! | | turns on point-in-time recovery for failure tables | `enrollment` |
//! | | finds the records of other clusters | `discovery` |
//! | | restores, exports and imports | `jobs`, `restore`, `readers`, `export`, `import` |
//!
//! Each loop has a file, and decides by `catalog::archive` and `core::archive`, which are pure. No client waits for the store, except one that reads the old records of a long stream.

mod audits;
mod backlog;
mod bases;
mod checks;
mod chunks;
mod discovery;
mod enrollment;
mod export;
mod fill;
mod home;
mod import;
mod jobs;
mod keeper;
mod landmarks;
mod manifests;
mod marker;
mod merger;
mod readers;
mod restore;
mod rights;
mod run;
mod settings;
mod tidy;
mod timing;
mod uploader;

use std::time::Duration;

pub(crate) use discovery::discover;
pub(crate) use export::{Selection, manifest_key, root as export_folder};
pub(crate) use readers::{readers_in, service_in};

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
        node.spawn("uploader", uploader::run(node.clone()));
        node.spawn("keeper", keeper::run(node.clone()));
        tokio::join!(marker::run(&node), backlog::run(&node), home::run(&node));
    });
}
