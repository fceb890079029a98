//! A start that fails leaves a data directory of 0.1 so that 0.1 still runs on it.
//!
//! 0.1 refuses unknown members in `node.json`, and catalog values in a newer format.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use watertable::storage::CatalogStore;

use super::deployment::Deployment;
use super::directories::Recording;
use super::golden::{GOLDEN, Program, entries, read, read_json};
use crate::support::cluster::{Node, until};

/// What 0.1 depends on.
#[derive(Debug, PartialEq)]
struct Contents {
    identity: String,
    /// The top two levels of the directory. Below them, the stores reorganize their files whenever they are opened.
    files: BTreeSet<PathBuf>,
}

impl Contents {
    fn of(node: &Node) -> Self {
        let top = entries(&node.data);
        let second = top.iter().filter(|path| path.is_dir()).flat_map(entries);
        Self { identity: read(&node.data.join("node.json")), files: second.chain(top.clone()).collect() }
    }
}

async fn unpack_cluster() -> Deployment {
    let release = Path::new(GOLDEN).join("0.1");
    let recording: Recording = read_json(&release.join("cluster.json"));
    let mut nodes = recording.unpack(&release.join("cluster.tar.gz"), &Program::present()).await;
    nodes.configure();
    nodes
}

/// The store's lock outlives its last handle for a moment.
async fn open_catalog(node: &Node) -> CatalogStore {
    until("the catalog opening", async || CatalogStore::open(&node.data.join("catalog"), None).ok()).await
}

async fn catalog_values(node: &Node) -> Vec<(Bytes, Bytes)> {
    open_catalog(node).await.scan(b"").expect("the catalog can be read")
}

async fn assert_fails_without_changes(node: &Node, cause: &str) {
    let (contents, catalog) = (Contents::of(node), catalog_values(node).await);
    let (status, log) = node.run_to_end(&[]);
    assert!(status.code() == Some(1) && log.contains(cause), "{status}: {log}");
    assert_eq!(Contents::of(node), contents);
    assert!(catalog_values(node).await == catalog, "the catalog's values have changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_in_use_leaves_the_directories_unchanged() {
    let nodes = unpack_cluster().await;
    for node in &nodes.cluster.nodes {
        let _occupant = TcpListener::bind(&node.address).expect("the address is reserved for this test");
        assert_fails_without_changes(node, "cannot listen").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_catalog_leaves_the_directories_unchanged() {
    let nodes = unpack_cluster().await;
    for node in &nodes.cluster.nodes {
        let store = open_catalog(node).await;
        let values = store.scan(b"").expect("the catalog can be read");
        let (key, value) = values.iter().max_by_key(|(_, value)| value.len()).expect("a value");
        store.put(key, &value[..value.len() / 2]).and_then(|()| store.flush()).expect("a write");
        drop(store);
        assert_fails_without_changes(node, "catalog").await;
    }
}
