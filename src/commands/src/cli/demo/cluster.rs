//! The demo's three nodes. Each is started as `serve` starts one, with its own port and data directory.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use watertable_client::{Client, Options};
use watertable_core::model::id::NodeId;
use watertable_engine::node::Node;

use super::wait_for;
use crate::cli::{Error, node::serve};
use crate::config::Config;

const NODES: usize = 3;
const ANY_PORT: &str = "127.0.0.1:0";
/// How long the client retries a call: longer than an election takes.
const CALL_DEADLINE: Duration = Duration::from_secs(10);
/// How many log entries a replica may be behind and still count as caught up. Writes go on while the nodes are asked
/// one after the other, so their positions are rarely equal.
const LAG_MAX: u64 = 32;

/// The nodes, and a temporary directory with their data. Dropping the cluster deletes the directory.
pub(super) struct Cluster {
    directory: PathBuf,
    members: Vec<Member>,
}

/// A node, with what it needs for a restart.
struct Member {
    id: NodeId,
    address: String,
    data: PathBuf,
    /// `None` while the node is down.
    node: Option<Node>,
}

impl Cluster {
    /// Creates the directory. No node runs yet.
    pub(super) fn new() -> Result<Self, Error> {
        let directory = std::env::temp_dir().join(format!("watertable-demo-{}", std::process::id()));
        std::fs::create_dir_all(&directory).map_err(Error::of_file(&directory))?;
        Ok(Self { directory, members: Vec::new() })
    }

    /// Starts the nodes, and waits until they form a cluster. With `prefer_default_port`, the first node takes the
    /// default port if it is free, so that other commands find the cluster without `--endpoint`.
    pub(super) async fn start(&mut self, prefer_default_port: bool) -> Result<(), Error> {
        let default_address = Config::default().listen;
        let use_default_port = prefer_default_port && TcpListener::bind(&default_address).is_ok();
        let first_address = if use_default_port { &default_address } else { ANY_PORT };
        self.add_node(first_address, Vec::new()).await?;
        while self.members.len() < NODES {
            let join = vec![self.first_address().to_owned()];
            self.add_node(ANY_PORT, join).await?;
        }
        self.wait_until_healthy().await
    }

    async fn add_node(&mut self, listen: &str, join: Vec<String>) -> Result<(), Error> {
        let data = self.directory.join(format!("node-{}", self.members.len() + 1));
        let node = start_node(&data, listen, join).await?;
        let address = node.address().to_owned();
        self.members.push(Member { id: node.id(), address, data, node: Some(node) });
        Ok(())
    }

    pub(super) fn client(&self) -> Result<Client, Error> {
        let addresses = self.members.iter().map(|member| member.address.clone()).collect();
        let options = Options { deadline: CALL_DEADLINE, ..Options::default() };
        Ok(Client::connect(addresses, options)?)
    }

    /// The first node's "host:port".
    pub(super) fn first_address(&self) -> &str {
        &self.members.first().expect("the cluster has been started").address
    }

    /// Lists the nodes with their addresses, for people.
    pub(super) fn describe(&self) -> String {
        let describe = |member: &Member| format!("node {} at {}", member.id, member.address);
        let members: Vec<String> = self.members.iter().map(describe).collect();
        members.join(", ")
    }

    /// Stops a node at once. As in a crash, the node does not hand its partitions over to the others.
    pub(super) async fn kill(&mut self, id: NodeId) {
        let node = self.member(id).node.take().expect("only a running node is killed");
        node.halt().await;
    }

    /// Starts a killed node with its old data and address, and waits until it has caught up.
    pub(super) async fn restart(&mut self, id: NodeId) -> Result<(), Error> {
        let member = self.member(id);
        assert!(member.node.is_none(), "node {id} is still running");
        member.node = Some(start_node(&member.data, &member.address, Vec::new()).await?);
        self.wait_until_healthy().await
    }

    pub(super) async fn stop(&mut self) {
        for node in self.members.iter_mut().filter_map(|member| member.node.take()) {
            node.halt().await;
        }
    }

    fn member(&mut self, id: NodeId) -> &mut Member {
        self.members.iter_mut().find(|member| member.id == id).expect("the node is in this cluster")
    }

    async fn wait_until_healthy(&self) -> Result<(), Error> {
        let client = self.client()?;
        wait_for("all nodes to be up and caught up", async || {
            Ok(self.is_healthy(&client).await.then_some(()))
        })
        .await
    }

    /// Whether every node sees all nodes alive, and every replica is a voter that has caught up.
    async fn is_healthy(&self, client: &Client) -> bool {
        let mut applied_by_group: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for member in &self.members {
            let Ok(status) = client.cluster_status_of(&member.address).await else { return false };
            let sees_all_alive = status.nodes.len() == NODES && status.nodes.iter().all(|node| node.alive);
            if !sees_all_alive {
                return false;
            }
            for replica in status.replicas {
                if !["leader", "follower"].contains(&replica.role.as_str()) {
                    return false;
                }
                applied_by_group.entry(replica.group_id).or_default().push(replica.applied_index);
            }
        }
        applied_by_group.values().all(|indexes| {
            let newest = indexes.iter().copied().max().unwrap_or_default();
            indexes.iter().all(|index| newest - index <= LAG_MAX)
        })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // If this fails, the system cleans up its temporary directory later.
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

async fn start_node(data: &Path, listen: &str, join: Vec<String>) -> Result<Node, Error> {
    let config = Config {
        listen: listen.to_owned(),
        data: data.to_owned(),
        join,
        // The defaults are meant for a node that has the machine to itself.
        cache_mib: Some(16),
        tail_mib: Some(16),
        ..Config::default()
    };
    let node = serve::start(&config).await?;
    node.readiness().offer();
    Ok(node)
}
