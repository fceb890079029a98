//! Idle replicas cost little. They sleep; those of a deleted table, whose stream is kept, rest until they are needed.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use watertable::client::{Client, NewTable, StreamViewType, WriteOptions};
use watertable::model::TableName;

use crate::support::clock::{Clock, RETENTION_MS};
use crate::support::cluster::{Cluster, until};
use crate::support::history::all_of;
use crate::support::sample;

const RECORDS: usize = 20;
const PARTITIONS: usize = 12;
/// A node that responds within this time has not been silent for long enough to lose its leaderships.
const STALL: Duration = Duration::from_millis(250);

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

/// The same for all three nodes, once each partition has its preferred leader.
async fn settled(cluster: &Cluster, table: &TableName) -> BTreeMap<u64, (usize, u64)> {
    until("all partitions having their preferred leaders", async || {
        let leaders = asleep(cluster, &[0, 1, 2], PARTITIONS).await;
        for partition in cluster.client().describe_table(table).await.ok()?.partitions {
            let leader = cluster.status(leaders[&partition.group.0].0).await?.node_id;
            if leader != partition.replicas[0].0 {
                return None;
            }
        }
        (leaders.values().filter(|(at, _)| *at == 2).count() == PARTITIONS / 3).then_some(leaders)
    })
    .await
}

/// Returns when one of two nodes has stalled or takes the other for dead, which is a reason for elections.
async fn disturbance(client: &Client, addresses: &[String; 2]) {
    loop {
        let began = Instant::now();
        for address in addresses {
            let Ok(status) = client.cluster_status_of(address).await else { return };
            if status.nodes.iter().any(|node| addresses.contains(&node.address) && !node.alive) {
                return;
            }
        }
        tokio::time::sleep(STALL / 5).await;
        if began.elapsed() > STALL {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn idle_partitions_sleep_while_a_node_is_dead_and_keep_their_leaders_when_it_returns() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let new = NewTable { partitions: PARTITIONS as u32, ..sample::table("idle", None) };
    client.create_table(&new).await.expect("a table is created");
    let others = [0, 1].map(|at| cluster.nodes[at].address.clone());
    // Elections after a disturbance prove nothing, so such a round is repeated.
    for rounds_left in (0..10).rev() {
        let round = async {
            let first = settled(&cluster, &new.name).await;
            cluster.kill(2);
            let mut kept = asleep(&cluster, &[0, 1], PARTITIONS).await;
            kept.retain(|group, _| first[group].0 != 2);
            cluster.start_node(2);
            cluster.ready().await;
            let mut last = settled(&cluster, &new.name).await;
            last.retain(|_, (at, _)| *at != 2);
            (kept, last)
        };
        let mut round = std::pin::pin!(round);
        let ((kept, last), is_disturbed) = tokio::select! {
            biased;
            () = disturbance(&client, &others) => (round.await, true),
            leaders = &mut round => (leaders, false),
        };
        if last == kept || !is_disturbed || rounds_left == 0 {
            assert_eq!(
                last, kept,
                "its replicas started without a leader, and must not have got others elected"
            );
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_stream_of_a_deleted_table_is_there_though_its_replicas_rest() {
    let (mut cluster, mut clock) = Clock::start_cluster(3).await;
    let client = cluster.client();
    let new = NewTable {
        partitions: 2,
        retention_ms: RETENTION_MS,
        ..sample::table("gone", Some(StreamViewType::NewImage))
    };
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
    until("the cluster being healthy while they rest", async || {
        let health = client.cluster_status().await.expect("a status").health.expect("its health");
        let all_rest = (0..3).all(|at| replicas(&cluster, at, "resting") == Some(2));
        (health.state == "ok" && health.level && all_rest).then_some(())
    })
    .await;
    // The other nodes can wake the replicas without the dead one.
    cluster.kill(0);
    let read = until("its records", async || all_of(&client, &arn).await).await;
    assert_eq!(read.len(), RECORDS);
    cluster.start_node(0);
    cluster.ready().await;
    // The records are trimmed in time, though they are no longer read.
    clock.pass_retention();
    until("its replicas being gone", async || {
        let mut left = 0;
        for at in 0..3 {
            left += cluster.status(at).await?.replicas.iter().filter(|replica| replica.group_id > 0).count();
        }
        (left == 0 && (0..3).all(|at| replicas(&cluster, at, "resting") == Some(0))).then_some(())
    })
    .await;
}
