//! What balancers and supervisors see of a node: whether it is ready, and that it stops when it is told to.

use tonic::transport::Endpoint;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use watertable::client::WriteOptions;

use crate::support::address::reserve;
use crate::support::cluster::{Cluster, PATIENCE, until};
use crate::support::sample::{self, key};

#[tokio::test]
#[ignore = "slow"]
async fn grpc_health_follows_readiness() {
    let mut cluster = Cluster::start(3).await;
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.nodes[0].address)).expect("an address");
    let mut health = HealthClient::new(endpoint.connect().await.expect("a connection"));
    let of = |service: &str| HealthCheckRequest { service: service.to_owned() };
    assert_eq!(health.check(of("other")).await.expect_err("no such service").code(), tonic::Code::NotFound);
    let mut changes = health.watch(of("")).await.expect("a stream").into_inner();
    let mut becomes = async |wanted: ServingStatus| {
        let told = async {
            while changes.message().await.expect("it goes on").expect("a status").status() != wanted {}
        };
        tokio::time::timeout(PATIENCE, told).await.expect("the watcher is told");
    };
    becomes(ServingStatus::Serving).await;
    cluster.kill(1);
    cluster.kill(2);
    becomes(ServingStatus::NotServing).await;
    let checked = health.check(of("watertable.v1.Items")).await.expect("an answer").into_inner();
    assert_eq!(checked.status(), ServingStatus::NotServing);
    cluster.start_node(1);
    becomes(ServingStatus::Serving).await;
    cluster.nodes[0].signal_stop();
    becomes(ServingStatus::NotServing).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_says_it_has_caught_up_has_all_that_it_missed() {
    let mut cluster = Cluster::start(3).await;
    let (client, table) = (cluster.client_of(0), sample::table("missed", None));
    client.create_table(&table).await.expect("a table is created");
    cluster.everywhere(&table.name).await;
    cluster.kill(2);
    for at in 0..80 {
        let item = key(format!("{at}"));
        until("a write", async || client.put_item(&table.name, &item, WriteOptions::default()).await.ok())
            .await;
    }
    let missed = cluster.status(0).await.expect("a status").replicas;
    cluster.start_node(2);
    until("the node listening", async || std::net::TcpStream::connect(&cluster.nodes[2].address).ok()).await;
    let is_ready = || cluster.nodes[2].http("/ready?caught-up").starts_with("HTTP/1.1 200");
    until("the node catching up", async || is_ready().then_some(())).await;
    let held = cluster.status(2).await.expect("a status").replicas;
    for other in missed {
        let own = held.iter().find(|own| own.group_id == other.group_id).expect("a replica");
        assert!(own.last_index >= other.applied_index, "{own:?} is behind {other:?}");
    }
}

#[tokio::test]
async fn a_node_that_still_starts_stops_on_sigterm() {
    let (mut cluster, absent) = (Cluster::unstarted(1).await, reserve());
    let node = &mut cluster.nodes[0];
    node.start(&["--join", &absent.address, "--log", "info"]);
    until("the node waiting", async || node.log().contains("waiting for one of these").then_some(())).await;
    node.signal_stop();
    // Without a handler the signal would kill it, which has no exit code, or be ignored by a container's first process.
    assert_eq!(node.stopped().await.code(), Some(0), "{}", node.log());
}
