//! The links between nodes, and the threads of groups.

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use watertable::client::StreamViewType;

use crate::support::cluster::{Cluster, Node, until};
use crate::support::history::verified;
use crate::support::sample::{self, table_name};
use crate::support::wire::{field, join, number};
use crate::support::workload::Workload;

const LINK_MARK: u8 = 0xf7;
const CHALLENGE_MARK: u8 = 0xf8;
const TABLE: &str = "linked";
const SECRET: &str = "the-secret-of-this-cluster";

fn open_links(node: &Node) -> Option<usize> {
    let metrics = node.http("/metrics");
    metrics.lines().find_map(|line| line.strip_prefix("watertable_peer_links "))?.parse().ok()
}

/// Writes through all nodes before and after a leader is killed, and checks the table and its stream.
async fn write_through_a_failover(cluster: &mut Cluster) {
    let client = cluster.client();
    let new = sample::table(TABLE, Some(StreamViewType::NewAndOldImages));
    client.create_table(&new).await.expect("a table is created");
    let table = cluster.everywhere(&table_name(TABLE)).await;
    let workload = Workload::start(&client, &table, 0);
    workload.goes_on(10).await;
    let leader = cluster.leader_of(&client, &table.name, 0).await;
    cluster.kill(leader);
    workload.goes_on(10).await;
    cluster.start_node(leader);
    cluster.ready().await;
    workload.goes_on(10).await;
    let report = workload.stop().await;
    report.check(&verified(&client, &table.name).await, &table);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_different_numbers_of_threads_link_up_again_after_a_failover() {
    let threads = [1, 2, 4];
    let mut cluster = Cluster::unstarted(3).await;
    for (node, threads) in cluster.nodes.iter_mut().zip(threads) {
        node.flags = vec!["--threads".to_owned(), threads.to_string()];
    }
    cluster.start_all().await;
    write_through_a_failover(&mut cluster).await;
    // To each other node: one link for each thread, and one for calls.
    for (node, threads) in cluster.nodes.iter().zip(threads) {
        until("all links are open", async || (open_links(node)? == 2 * (threads + 1)).then_some(())).await;
    }
}

async fn peek(stream: &TcpStream) -> std::io::Result<u8> {
    let mut next = [0];
    stream.peek(&mut next).await?;
    Ok(next[0])
}

/// Passes on a challenge or its proofs: `head_bytes`, a count in one byte, and so many elements.
async fn pass_counted(
    from: &mut TcpStream,
    to: &mut TcpStream,
    head_bytes: usize,
    element_bytes: usize,
) -> std::io::Result<()> {
    let mut message = vec![0; head_bytes + 1];
    from.read_exact(&mut message).await?;
    let count = usize::from(message[head_bytes]);
    message.resize(head_bytes + 1 + count * element_bytes, 0);
    from.read_exact(&mut message[head_bytes + 1..]).await?;
    to.write_all(&message).await
}

/// Passes connections on to a node, but closes those that begin as links do.
async fn refuse_links(listener: TcpListener, node: String) {
    let mut connections = JoinSet::new();
    while let Ok((mut client, _)) = listener.accept().await {
        let node = node.clone();
        connections.spawn(async move {
            let mut node = TcpStream::connect(node).await?;
            if peek(&client).await? == CHALLENGE_MARK {
                pass_counted(&mut client, &mut node, 33, 1).await?;
                pass_counted(&mut node, &mut client, 0, 32).await?;
            }
            if peek(&client).await? != LINK_MARK {
                copy_bidirectional(&mut client, &mut node).await?;
            }
            std::io::Result::Ok(())
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn nodes_behind_proxies_that_refuse_links_work_without_links() {
    let mut cluster = Cluster::unstarted(3).await;
    let mut proxies = JoinSet::new();
    for node in &mut cluster.nodes {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        node.flags = vec!["--advertise".to_owned(), listener.local_addr().unwrap().to_string()];
        proxies.spawn(refuse_links(listener, node.address.clone()));
    }
    cluster.start_all().await;
    let client = cluster.client();
    client.create_table(&sample::table(TABLE, Some(StreamViewType::NewAndOldImages))).await.unwrap();
    let table = cluster.everywhere(&table_name(TABLE)).await;
    let workload = Workload::start(&client, &table, 0);
    workload.goes_on(50).await;
    let report = workload.stop().await;
    report.check(&verified(&client, &table.name).await, &table);
    assert_eq!(Vec::from_iter(cluster.nodes.iter().map(open_links)), [Some(0); 3]);
}

/// Opens a link for calls. Returns whether the node accepts it.
async fn is_accepted(node: &Node, cluster_id: &str, secret: &str) -> bool {
    // The cluster, the sender, the receiver, and a format that is new enough.
    let hello = join([field(1, cluster_id.as_bytes()), number(2, 2), number(4, 1), number(5, 100)]);
    let frame = join([field(1, &hello), field(2, secret.as_bytes())]);
    let length = u32::try_from(frame.len()).expect("it is short").to_be_bytes().to_vec();
    let mut link = TcpStream::connect(&node.address).await.expect("the node listens");
    link.write_all(&join([vec![LINK_MARK], length, frame])).await.expect("the node reads");
    link.read_u32().await.is_ok()
}

#[tokio::test]
async fn a_link_needs_the_secret_and_the_id_of_the_cluster() {
    let mut cluster = Cluster::unstarted(1).await;
    cluster.nodes[0].flags = vec!["--cluster-secret".to_owned(), SECRET.to_owned()];
    cluster.start_all().await;
    let id = cluster.status(0).await.expect("the node is up").cluster_id;
    let node = &cluster.nodes[0];
    assert!(is_accepted(node, &id, SECRET).await);
    assert!(!is_accepted(node, &id, "the-secret-of-another-cluster").await);
    assert!(!is_accepted(node, &id, "").await);
    assert!(!is_accepted(node, "another", SECRET).await);
}
