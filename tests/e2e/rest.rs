//! Idle replicas cost little. They sleep; those of a deleted table, whose stream is kept, rest until they are needed.

use std::collections::BTreeMap;

use watertable::client::{NewTable, StreamViewType, WriteOptions};

use crate::support::cluster::{Cluster, until};
use crate::support::history::all_of;
use crate::support::sample;

const RECORDS: usize = 20;

/// The number of replicas on a node that are `awake`, or `resting`.
fn replicas(cluster: &Cluster, at: usize, state: &str) -> Option<u64> {
    let (metrics, name) = (cluster.nodes[at].http("/metrics"), format!("watertable_raft_replicas_{state} "));
    metrics.lines().find_map(|line| line.strip_prefix(&name))?.trim().parse().ok()
}

/// Waits until these nodes lead `count` partitions and all their replicas sleep. Returns the leader and term of each.
async fn asleep(cluster: &Cluster, nodes: &[usize], count: usize) -> BTreeMap<u64, (usize, u64)> {
    until("all partitions having a leader and sleeping", async || {
        let mut leaders = BTreeMap::new();
        for at in nodes {
            let replicas = cluster.status(*at).await?.replicas.into_iter();
            let led = replicas.filter(|replica| replica.group_id > 0 && replica.role == "leader");
            leaders.extend(led.map(|replica| (replica.group_id, (*at, replica.term))));
        }
        let all_sleep = nodes.iter().all(|at| replicas(cluster, *at, "awake") == Some(0));
        (leaders.len() == count && all_sleep).then_some(leaders)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn idle_partitions_sleep_while_a_node_is_dead_and_keep_their_leaders_when_it_returns() {
    const PARTITIONS: usize = 12;
    let mut cluster = Cluster::start(3).await;
    let new = NewTable { partitions: PARTITIONS as u32, ..sample::table("idle", None) };
    cluster.client().create_table(&new).await.expect("a table is created");
    let first = asleep(&cluster, &[0, 1, 2], PARTITIONS).await;
    cluster.kill(2);
    let mut kept = asleep(&cluster, &[0, 1], PARTITIONS).await;
    kept.retain(|group, _| first[group].0 != 2);
    cluster.start_node(2);
    cluster.ready().await;
    let mut last = until("the node leading its partitions again", async || {
        let leaders = asleep(&cluster, &[0, 1, 2], PARTITIONS).await;
        (leaders.values().filter(|(at, _)| *at == 2).count() == PARTITIONS / 3).then_some(leaders)
    })
    .await;
    last.retain(|_, (at, _)| *at != 2);
    assert_eq!(last, kept, "its replicas started without a leader, and must not have got others elected");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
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
        (0..3).all(|at| replicas(&cluster, at, "resting") == Some(2)).then_some(())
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
        (left == 0 && (0..3).all(|at| replicas(&cluster, at, "resting") == Some(0))).then_some(())
    })
    .await;
}
