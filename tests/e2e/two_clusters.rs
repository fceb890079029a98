//! Addresses that belong to two clusters, each with a table of the same name.

use std::fs;
use std::time::Duration;

use watertable::client::{Client, Error, Kind, Options, WriteOptions};

use crate::proxy::Proxy;
use crate::support::cluster::{Cluster, run_in, until};
use crate::support::sample;

/// Two nodes that are clusters of their own. Only the first one runs.
async fn first_of_two() -> Cluster {
    let mut both = Cluster::unstarted(2).await;
    both.nodes[1].join.clear();
    start_with_table(&mut both, 0).await;
    both
}

async fn start_with_table(both: &mut Cluster, at: usize) {
    both.start_node(at);
    let client = both.client_of(at);
    let table = sample::table("items", None);
    client.create_table(&table).await.expect("it is created");
    client.wait_active(&table.name, Duration::from_secs(60)).await.expect("it becomes active");
}

fn addresses(both: &Cluster) -> Vec<String> {
    both.nodes.iter().map(|node| node.address.clone()).collect()
}

async fn put(client: &Client, id: &str) -> Result<(), Error> {
    client.put_item(&sample::table_name("items"), &sample::key(id), WriteOptions::default()).await.map(drop)
}

async fn has(both: &Cluster, at: usize, id: &str) -> bool {
    let got = both.client_of(at).get_item(&sample::table_name("items"), &sample::key(id), true).await;
    got.expect("it is read").is_some()
}

#[tokio::test]
async fn a_client_and_the_proxy_stay_with_their_cluster_until_all_addresses_have_another() {
    let mut both = first_of_two().await;
    let proxy = Proxy::start(&both, &["--timeout", "300ms"]);
    let hurried = |addresses| {
        let options = Options { deadline: Duration::from_secs(1), ..Options::default() };
        Client::connect(addresses, options).expect("good addresses")
    };
    let direct = hurried(addresses(&both));
    // A new client each time, which knows no cluster and no other address than the proxy's.
    let through_proxy = async |id| put(&hurried(vec![proxy.address()]), id).await;
    until("a write", async || put(&direct, "first").await.ok()).await;
    until("a write through the proxy", async || through_proxy("second").await.ok()).await;
    start_with_table(&mut both, 1).await;
    until("the proxy's warning", async || proxy.log().contains("ANOTHER CLUSTER").then_some(())).await;

    both.kill(0);
    let failed = put(&direct, "stray").await.expect_err("its cluster is down");
    assert!(matches!(failed.kind(), Kind::Unavailable | Kind::Unknown), "{failed}");
    through_proxy("stray").await.expect_err("its cluster is down");
    assert!(!has(&both, 1, "stray").await, "a write is in the other cluster");

    fs::remove_dir_all(&both.nodes[0].data).expect("its data are removed");
    start_with_table(&mut both, 0).await;
    until("a write to a new cluster", async || put(&direct, "third").await.ok()).await;
    until("such a write through the proxy", async || through_proxy("fourth").await.ok()).await;
}

#[tokio::test]
async fn the_status_and_a_node_that_is_told_to_join_say_that_they_are_two() {
    let mut both = first_of_two().await;
    start_with_table(&mut both, 1).await;
    let endpoints = addresses(&both).join(",");
    for flag in ["--replicas", "--wait"] {
        let ask = || run_in(both.root(), &["cluster", "status", flag, "--endpoint", &endpoints]);
        let answered =
            async || Some(ask()).filter(|(_, said)| !said.contains("Could not check which cluster"));
        let (status, said) = until("both endpoints to answer in time", answered).await;
        assert_eq!(status.code(), Some(1), "{said}");
        assert!(said.contains("belong to different clusters") && !said.contains("All is well"), "{said}");
    }

    both.kill(1);
    both.nodes[1].join = vec![both.nodes[0].address.clone()];
    both.start_node(1);
    assert_eq!(both.nodes[1].stopped().await.code(), Some(2));
    assert!(both.nodes[1].log().contains("which is in another cluster"), "{}", both.nodes[1].log());
}

#[tokio::test]
async fn a_first_node_on_an_empty_disk_stops_and_its_cluster_goes_on() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(0);
    fs::remove_dir_all(&cluster.nodes[0].data).expect("its data are removed");
    cluster.nodes[0].join.clear();
    cluster.start_node(0);
    assert_eq!(cluster.nodes[0].stopped().await.code(), Some(2));
    assert!(cluster.nodes[0].log().contains("a cluster of its own"), "{}", cluster.nodes[0].log());
    assert!(!cluster.nodes[1].has_ended() && !cluster.nodes[2].has_ended());
}
