//! `watertable proxy` in front of three nodes.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::Child;

use watertable::client::{Client, Options};

use crate::support::address::reserve;
use crate::support::cluster::{Cluster, until};
use crate::support::program::watertable;

struct Proxy(Child);

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.0.kill(); // it may have ended already
        let _ = self.0.wait();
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
    let (listen, log) = (reserve(), cluster.root().join("proxy.log"));
    let nodes: Vec<&str> = cluster.nodes.iter().map(|node| node.address.as_str()).collect();
    let mut command = watertable();
    command.args(["proxy", "--listen", &listen.address, "--endpoint", &nodes.join(",")]);
    let _proxy = Proxy(command.stderr(File::create(&log).expect("a log file")).spawn().expect("it starts"));
    let offered = || fs::read_to_string(&log).expect("the log").matches(": ready").count();
    until("the proxy knowing all nodes", async || (offered() >= 3).then_some(())).await;

    // The proxy rightly leaves a node that fails a probe, as any node may on a busy machine.
    let before = until("six calls while the proxy sees no change", async || {
        let logged = || fs::read_to_string(&log).expect("the log");
        let earlier = logged();
        let nodes = answering(&listen.address).await;
        (logged() == earlier).then_some(nodes)
    })
    .await;
    assert_eq!(before.len(), 1, "{before:?}");
    for at in 0..3 {
        if before.contains(&cluster.status(at).await.expect("a status").node_id) {
            cluster.kill(at);
        }
    }
    until("another node taking over", async || {
        let after = answering(&listen.address).await;
        (after.len() == 1 && after != before).then_some(())
    })
    .await;
}
