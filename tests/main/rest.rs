//! The stream of a deleted table is kept, but its replicas rest until they are needed.

use watertable::client::{NewTable, StreamViewType, WriteOptions};

use super::cluster::{Cluster, until};
use super::history::all_of;
use super::sample;

const RECORDS: usize = 20;

/// The number of resting replicas on a node.
fn resting(cluster: &Cluster, at: usize) -> Option<u64> {
    let metrics = cluster.nodes[at].http("/metrics");
    metrics
        .lines()
        .find_map(|line| line.strip_prefix("watertable_raft_replicas_resting "))?
        .trim()
        .parse()
        .ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stream_of_a_deleted_table_is_there_though_its_replicas_rest() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let retention_ms = 25_000;
    let new =
        NewTable { partitions: 2, retention_ms, ..sample::table("gone", Some(StreamViewType::NewImage)) };
    client.create_table(&new).await.expect("a table is created");
    let arn = cluster.everywhere(&new.name).await.latest_stream_arn.expect("a stream");
    for at in 0..RECORDS {
        let put = client.put_item(&new.name, &sample::airport(at), WriteOptions::default()).await;
        put.expect("an item is put");
    }
    client.delete_table(&new.name).await.expect("it is deleted");
    until("all its replicas being at rest", async || {
        (0..3).all(|at| resting(&cluster, at) == Some(2)).then_some(())
    })
    .await;
    let health = client.cluster_status().await.expect("a status").health.expect("its health");
    assert!(health.state == "ok" && health.level, "{:?}", health.findings);
    // The other nodes can wake the replicas without the dead one.
    cluster.kill(0);
    let read = until("its records", async || all_of(&client, &arn).await).await;
    assert_eq!(read.len(), RECORDS);
    cluster.start_node(0);
    cluster.ready().await;
    // The records are trimmed in time, though they are no longer read.
    until("its replicas being gone", async || {
        let mut left = 0;
        for at in 0..3 {
            left += cluster.status(at).await?.replicas.iter().filter(|replica| replica.group_id > 0).count();
        }
        (left == 0 && (0..3).all(|at| resting(&cluster, at) == Some(0))).then_some(())
    })
    .await;
}
