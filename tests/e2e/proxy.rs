//! `watertable proxy` in front of three nodes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Child;

use watertable::client::{Client, Options};

use crate::support::address::{Reservation, reserve};
use crate::support::cluster::{Cluster, until};
use crate::support::program::watertable;

/// A proxy in front of all nodes.
pub struct Proxy {
    child: Child,
    listen: Reservation,
    log: PathBuf,
}

impl Proxy {
    pub fn start(cluster: &Cluster, flags: &[&str]) -> Self {
        let listen = reserve();
        let log = cluster.root().join("proxy.log");
        let nodes: Vec<&str> = cluster.nodes.iter().map(|node| node.address.as_str()).collect();
        let mut command = watertable();
        command.args(["proxy", "--listen", &listen.address, "--endpoint", &nodes.join(",")]).args(flags);
        let child = command.stderr(File::create(&log).expect("a log file")).spawn().expect("it starts");
        Self { child, listen, log }
    }

    pub fn address(&self) -> String {
        self.listen.address.clone()
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("the log")
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.child.kill(); // it may have ended already
        let _ = self.child.wait();
    }
}

/// The nodes that answer six calls, each on a connection of its own.
async fn answering(proxy: &str) -> BTreeSet<u64> {
    let mut nodes = BTreeSet::new();
    for _ in 0..6 {
        let client = Client::connect(vec![proxy.to_owned()], Options::default()).expect("a good address");
        let status = until("an answer", async || client.cluster_status_of(proxy).await.ok()).await;
        nodes.insert(status.node_id);
    }
    nodes
}

#[tokio::test]
async fn all_connections_of_a_client_go_to_one_node_until_that_is_lost() {
    let mut cluster = Cluster::start(3).await;
    let proxy = Proxy::start(&cluster, &[]);
    let offered = || proxy.log().matches(": ready").count();
    until("the proxy knowing all nodes", async || (offered() >= 3).then_some(())).await;

    // The proxy rightly leaves a node that fails a probe, as any node may on a busy machine.
    let before = until("six calls while the proxy sees no change", async || {
        let earlier = proxy.log();
        let nodes = answering(&proxy.address()).await;
        (proxy.log() == earlier).then_some(nodes)
    })
    .await;
    assert_eq!(before.len(), 1, "{before:?}");
    for at in 0..3 {
        if before.contains(&cluster.status(at).await.expect("a status").node_id) {
            cluster.kill(at);
        }
    }
    until("another node taking over", async || {
        let after = answering(&proxy.address()).await;
        (after.len() == 1 && after != before).then_some(())
    })
    .await;
}
