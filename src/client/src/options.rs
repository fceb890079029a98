//! How a client connects and how long it waits.

use std::time::Duration;

use watertable_core::access::Credentials;
use watertable_wire::rpc::{Authorities, Secret};

/// Options of a client.
#[derive(Clone, Debug)]
pub struct Options {
    /// HTTP/2 connections to each node. One carries some ten thousand small calls a second.
    pub channels_per_node: usize,
    /// Whether calls on items of one table that go to the same node at the same moment travel together. That saves CPU time
    /// on both sides. But all are answered with the slowest, which may wait half a second for the lock of a transaction, or
    /// some seconds for a leader. Once a node is that slow, only calls of the same partition travel together.
    pub bundles: bool,
    /// The longest a call may take, with all its attempts. Before that, a call may spend up to a second, or this
    /// long if it is less, fetching its table's partitions.
    pub deadline: Duration,
    /// The longest time to establish a connection.
    pub connect_timeout: Duration,
    /// Whether calls fail long before the deadline while no node has ever accepted a connection: the address is probably
    /// wrong.
    pub fails_fast: bool,
    /// The access key that signs all calls. A cluster with access keys demands one, and so do nodes on other machines.
    pub credentials: Option<Credentials>,
    /// The secret of the cluster, sent instead of a signature: for an operator who has lost all access keys.
    pub cluster_secret: Option<Secret>,
    /// Use TLS, and trust these authorities. Without them, an `https` endpoint means TLS with those of the machine.
    pub authorities: Option<Authorities>,
    /// Seed of the jitter between attempts; `None`: a random one.
    pub seed: Option<u64>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            channels_per_node: 1,
            bundles: true,
            deadline: Duration::from_secs(5),
            connect_timeout: Duration::from_secs(1),
            fails_fast: false,
            credentials: None,
            cluster_secret: None,
            authorities: None,
            seed: None,
        }
    }
}
