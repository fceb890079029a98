//! Nodes that are lost, leave or join: the cluster reports it, and is as strong as before afterwards.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;

use watertable::client::{Client, StreamViewType, Table, WriteOptions};

use crate::support::cluster::{Cluster, run_in, until};
use crate::support::history::{key_in_each, verified};
use crate::support::program::watertable;
use crate::support::sample;
use crate::support::workload::Workload;

/// Runs a command against a node; returns its exit code and all its output.
fn run(cluster: &Cluster, at: usize, arguments: &[&str]) -> (i32, String) {
    let endpoint = format!("http://{}", cluster.nodes[at].address);
    let arguments = [&["--endpoint", &endpoint], arguments].concat();
    let (status, said) = run_in(cluster.root(), &arguments);
    (status.code().expect("it ended by itself"), said)
}

/// The last line that `cluster status --wait` has printed, but for what goes to standard error.
fn verdict(said: &str) -> Option<&str> {
    said.lines().rfind(|line| !line.starts_with("waiting: ") && !line.ends_with(" did not answer"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_cluster_that_cannot_write_says_so_everywhere() {
    let mut cluster = Cluster::start(3).await;
    let table = sample::table("truth", Some(StreamViewType::NewAndOldImages));
    cluster.client().create_table(&table).await.expect("a table is created");
    cluster.everywhere(&table.name).await;
    let (code, said) = run(&cluster, 0, &["cluster", "status", "--wait"]);
    assert_eq!((code, verdict(&said)), (0, Some("All is well.")), "{said}");
    assert!(cluster.nodes[0].http("/health").ends_with("\r\n\r\nok\n"));

    cluster.kill(1);
    cluster.kill(2);
    let sentence = "3 replicas, 1 alive: nothing can be read or written.";
    let critical = until("/health telling it", async || {
        let said = cluster.nodes[0].http("/health");
        said.contains(&format!("\r\n\r\ncritical\n{sentence}\n")).then_some(said)
    })
    .await;
    assert!(critical.starts_with("HTTP/1.1 200"), "the node itself answers: {critical}");
    let (code, said) = run(&cluster, 0, &["cluster", "status"]);
    let first_problem = said.lines().find_map(|line| line.strip_prefix("PROBLEM: "));
    assert_eq!((code, first_problem), (1, Some(sentence)), "{said}");
    assert!(said.lines().any(|line| line == "The cluster has a problem."), "{said}");
    let (code, said) = run(&cluster, 0, &["cluster", "status", "--wait=1s"]);
    assert_eq!(code, 1, "{said}");
    let create = ["table", "create", "new", "--key", "id:S"];
    let item = r#"{"id":"1"}"#;
    for refused in [&["item", "put", "truth", item][..], &["item", "get", "truth", item], &create] {
        let (code, said) = run(&cluster, 0, &[refused, &["--timeout", "5s"]].concat());
        assert_eq!(code, 3, "nothing happened, and {refused:?} says so: {said}");
        assert!(said.contains("leader") || said.contains("catalog"), "{refused:?} gives the reason: {said}");
    }
    let (_, status) = cluster.nodes[0].dynamodb("Cluster.GetClusterStatus", "{}");
    assert_eq!(status["health"]["state"], "critical", "{status}");
    let leader = cluster.status(0).await.expect("a status").catalog_leader;
    assert!(leader <= 1, "node {leader} is dead, and leads nothing");
    until("a line in the log", async || cluster.nodes[0].log().contains(sentence).then_some(())).await;

    // A node that starts and finds no others knows too little to serve requests.
    cluster.kill(0);
    cluster.start_node(0);
    let listens = async || TcpStream::connect(&cluster.nodes[0].address).ok();
    until("it listening", listens).await;
    let starting = cluster.nodes[0].http("/health");
    assert!(starting.starts_with("HTTP/1.1 503"), "{starting}");

    cluster.start_node(1);
    cluster.start_node(2);
    let (code, said) = run(&cluster, 0, &["cluster", "status", "--wait=1m"]);
    assert_eq!((code, verdict(&said)), (0, Some("All is well.")), "{said}");
    let put = cluster.client().put_item(&table.name, &sample::key("again"), WriteOptions::default()).await;
    put.expect("a level cluster takes writes");
}

/// A cluster of four nodes, so that not every node has a replica of everything.
async fn four_nodes() -> Cluster {
    let mut cluster = Cluster::start(3).await;
    let fourth = cluster.newcomer(None);
    cluster.start_node(fourth);
    id_of(&cluster, fourth).await;
    let (code, said) = run(&cluster, 0, &["cluster", "status", "--wait=1m"]);
    assert_eq!(code, 0, "{said}");
    cluster
}

/// Creates a table with a stream, and an item in each of its partitions; returns their ids, too.
async fn table_with_items(cluster: &Cluster, name: &str) -> (Table, Vec<String>) {
    let client = cluster.client();
    let table = sample::table(name, Some(StreamViewType::NewAndOldImages));
    client.create_table(&table).await.expect("a table is created");
    let table = cluster.everywhere(&table.name).await;
    let ids = key_in_each(&table, "item");
    for id in &ids {
        put(&client, &table, id).await;
    }
    (table, ids)
}

async fn put(client: &Client, table: &Table, id: &str) {
    until("a write", async || {
        client.put_item(&table.name, &sample::key(id), WriteOptions::default()).await.ok()
    })
    .await;
}

async fn has(client: &Client, table: &Table, id: &str) -> bool {
    let key = sample::key(id);
    until("a read", async || client.get_item(&table.name, &key, true).await.ok()).await.is_some()
}

async fn id_of(cluster: &Cluster, at: usize) -> u64 {
    until("a status", async || cluster.status(at).await).await.node_id
}

/// The sets of nodes that vote in the partitions' groups.
async fn voters(cluster: &Cluster, at: usize) -> BTreeSet<Vec<u64>> {
    let health = cluster.status(at).await.and_then(|status| status.health).expect("a status");
    health.groups.into_iter().filter(|group| group.group_id != 0).map(|group| group.voters).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_is_replaced_and_may_not_come_back() {
    let mut cluster = Cluster::start(3).await;
    let (table, ids) = table_with_items(&cluster, "replaced").await;
    let (kept, lost) = ([id_of(&cluster, 0).await, id_of(&cluster, 1).await], id_of(&cluster, 2).await);
    cluster.kill(2);
    until("the death being noticed by all", async || {
        let (one, other) = (cluster.status(0).await?, cluster.status(1).await?);
        let mut nodes = one.nodes.iter().chain(&other.nodes).filter(|node| node.node_id == lost);
        nodes.all(|node| !node.alive).then_some(())
    })
    .await;
    let (code, said) = run(&cluster, 0, &["cluster", "remove", &kept[1].to_string()]);
    assert!(code == 1 && said.contains("no majority"), "it is needed: {code}, {said}");

    // The new node has the address of the lost one, like a replaced machine that keeps its name.
    let address = cluster.nodes[2].address.clone();
    let fresh = cluster.newcomer(Some(address));
    cluster.start_node(fresh);
    let new = id_of(&cluster, fresh).await;
    let (code, said) = run(&cluster, 0, &["cluster", "remove", &lost.to_string()]);
    assert_eq!(code, 0, "{said}");
    let (code, said) = run(&cluster, 0, &["cluster", "status", "--wait=1m"]);
    assert_eq!((code, verdict(&said)), (0, Some("All is well.")), "{said}");
    let all: Vec<u64> = kept.into_iter().chain([new]).collect::<BTreeSet<_>>().into_iter().collect();
    assert_eq!(voters(&cluster, 0).await, [all].into(), "every partition has its third replica again");

    // The cluster is as strong as before: it can lose another node.
    cluster.kill(0);
    let client = cluster.client_of(1);
    for id in &ids {
        assert!(has(&client, &table, id).await, "{id} was acknowledged");
        put(&client, &table, &format!("{id}-again")).await;
    }
    cluster.nodes[2].change_address();
    let (status, said) = cluster.nodes[2].run_to_end(&[]);
    assert_eq!(status.code(), Some(2), "services do not start it again: {said}");
    assert!(said.contains(&format!("node {lost} was removed from cluster")), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_node_leaves_while_writers_write() {
    let mut cluster = four_nodes().await;
    let (table, _) = table_with_items(&cluster, "leaving").await;
    let client = cluster.client();
    let workload = Workload::start(&client, &table, 0);
    workload.goes_on(25).await;
    let leaving = cluster.leader_of(&client, &table.name, 0).await;
    let (id, other) = (id_of(&cluster, leaving).await, (leaving + 1) % 4);
    let (code, said) = run(&cluster, other, &["cluster", "remove", &id.to_string()]);
    assert_eq!(code, 0, "{said}");
    workload.goes_on(25).await;
    until("the node that left ending", async || cluster.nodes[leaving].has_ended().then_some(())).await;
    let log = cluster.nodes[leaving].log();
    assert!(log.contains(&format!("node {id} was removed from cluster")), "{log}");
    let (code, said) = run(&cluster, other, &["cluster", "status", "--wait=1m"]);
    assert_eq!((code, verdict(&said)), (0, Some("All is well.")), "{said}");
    let report = workload.stop().await;
    eprintln!("a node left: longest pause {:?}", report.longest_pause());
    let client = cluster.client_of(other);
    report.check(&verified(&client, &table.name).await, &table);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_of_two_nodes_leaves_everything_to_the_other() {
    let mut cluster = Cluster::start(1).await;
    let second = cluster.join();
    id_of(&cluster, second).await;
    let (code, said) = run(&cluster, 0, &["cluster", "status", "--wait=1m"]);
    assert_eq!(code, 0, "{said}");
    let (table, ids) = table_with_items(&cluster, "moved").await;
    let id = id_of(&cluster, 0).await;
    let (code, said) = run(&cluster, 0, &["cluster", "remove", &id.to_string()]);
    assert_eq!(code, 0, "{said}");
    until("the node that left ending", async || cluster.nodes[0].has_ended().then_some(())).await;
    let (code, said) = run(&cluster, 1, &["cluster", "status", "--wait=1m"]);
    assert_eq!((code, verdict(&said)), (0, Some("All is well.")), "{said}");
    let client = cluster.client_of(1);
    for id in &ids {
        assert!(has(&client, &table, id).await, "{id} was acknowledged");
        put(&client, &table, &format!("{id}-again")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn nodes_that_have_all_moved_find_each_other_by_join() {
    let mut cluster = Cluster::start(3).await;
    let (table, ids) = table_with_items(&cluster, "moved").await;
    for node in &mut cluster.nodes {
        node.kill();
        node.change_address();
    }
    // The second and the third know only the first, and learn of each other from it.
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.address.clone()).collect();
    cluster.nodes[1..].iter_mut().for_each(|node| node.join = addresses[..1].to_vec());
    cluster.start_all().await;
    let client = cluster.client_of(2);
    for id in &ids {
        assert!(has(&client, &table, id).await, "{id} was acknowledged");
    }
    until("the catalog having the new addresses", async || {
        cluster.status(2).await?.nodes.iter().all(|node| addresses.contains(&node.address)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_node_on_an_old_copy_of_its_directory_is_refused() {
    let mut cluster = Cluster::start(3).await;
    let (data, aside) = (cluster.nodes[2].data.clone(), cluster.root().join("aside"));
    let generation = || fs::read_to_string(data.join("generation.json")).ok();
    let first = until("a generation", async || generation()).await;
    cluster.kill(2);
    assert!(Command::new("cp").arg("-a").args([&data, &aside]).status().expect("cp runs").success());
    cluster.start_all().await;
    until("the next generation", async || generation().filter(|now| *now != first)).await;
    // A node that is ready has told the others the generation that it started with.
    cluster.kill(2);
    cluster.start_all().await;
    cluster.kill(2);

    let newest = cluster.root().join("newest");
    fs::rename(&data, &newest).and_then(|()| fs::rename(&aside, &data)).expect("the copy is put in place");
    for _ in 0..2 {
        let (status, said) = cluster.nodes[2].run_to_end(&[]);
        assert!(status.code() == Some(2) && said.contains("an old copy of its data directory"), "{said}");
    }
    fs::rename(&data, &aside).and_then(|()| fs::rename(&newest, &data)).expect("the directory is put back");
    cluster.start_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_lone_survivor_is_brought_back() {
    let mut cluster = four_nodes().await;
    let (table, ids) = table_with_items(&cluster, "survived").await;
    let (code, said) = run(&cluster, 0, &["cluster", "status", "--wait=1m"]);
    assert_eq!(code, 0, "{said}");
    // Twelve replicas are on four nodes, so some node has no replica of some partition.
    let held = async |at: usize| {
        let replicas = cluster.status(at).await.expect("a status").replicas;
        replicas.into_iter().map(|replica| replica.group_id).collect::<BTreeSet<u64>>()
    };
    let mut survivor = (0, held(0).await);
    for at in 1..4 {
        let here = held(at).await;
        if here.len() < survivor.1.len() {
            survivor = (at, here);
        }
    }
    let (survivor, held) = survivor;
    let lost = ids.iter().zip(&table.partitions).filter(|(_, partition)| !held.contains(&partition.group.0));
    let lost: BTreeSet<&String> = lost.map(|(id, _)| id).collect();
    assert!(!lost.is_empty(), "it holds {held:?}");

    let data = cluster.nodes[survivor].data.display().to_string();
    let recover = ["recover", "--data", &data];
    let (code, said) = run(&cluster, survivor, &recover);
    assert_eq!(code, 1, "it still runs: {said}");
    (0..4).for_each(|at| cluster.kill(at));
    let (code, said) = run(&cluster, survivor, &recover);
    assert_eq!(code, 2, "{said}");
    assert!(said.contains(&format!("{} partitions are lost", lost.len())), "{said}");
    assert!(said.contains("no data was changed"), "{said}");
    let (code, said) = run(&cluster, survivor, &[&recover[..], &["--yes"]].concat());
    assert_eq!(code, 0, "{said}");

    cluster.start_node(survivor);
    let client = cluster.client_of(survivor);
    let now = until("the table being in use", async || {
        client.wait_active(&table.name, crate::support::cluster::PATIENCE).await.ok()
    })
    .await;
    for id in &ids {
        assert_eq!(has(&client, &now, id).await, !lost.contains(id), "{id}, of {lost:?} that are lost");
        put(&client, &now, &format!("{id}-again")).await;
    }
    verified(&client, &table.name).await;

    // One of the other nodes comes back, but does not belong to the recovered cluster.
    let late = (survivor + 1) % 4;
    cluster.start_node(late);
    until("it being refused", async || {
        cluster.nodes[late].log().contains("belongs to cluster").then_some(())
    })
    .await;
    cluster.kill(late);
    for _ in 0..2 {
        let fresh = cluster.newcomer(None);
        cluster.start_node(fresh);
        id_of(&cluster, fresh).await;
    }
    let (code, said) = run(&cluster, survivor, &["cluster", "status", "--wait=1m"]);
    assert_eq!((code, verdict(&said)), (0, Some("All is well.")), "{said}");
    assert!(voters(&cluster, survivor).await.iter().all(|voters| voters.len() == 3), "{said}");
}

#[tokio::test]
#[ignore = "slow"]
async fn readers_on_the_command_line_outlast_an_outage() {
    let mut cluster = Cluster::start(1).await;
    let (table, ids) = table_with_items(&cluster, "outlasted").await;
    let (endpoint, limit) = (format!("http://{}", cluster.nodes[0].address), (ids.len() + 1).to_string());
    let readers = ["consumer read outlasted reader", "stream tail outlasted"].map(|command| {
        let path = cluster.root().join(command);
        let output = fs::File::create(&path).expect("a file");
        let mut reader = tokio::process::Command::from(watertable());
        reader.args(command.split(' ')).args(["--from", "trim-horizon", "--timeout", "3s"]);
        reader.args(["--limit", &limit, "--endpoint", &endpoint]);
        reader.stdout(output.try_clone().expect("a second descriptor")).stderr(output);
        (reader.kill_on_drop(true).spawn().expect("it starts"), path)
    });
    let all_say = async |text: &str| {
        let says =
            |(_, path): &(_, _)| fs::read_to_string::<&PathBuf>(path).is_ok_and(|said| said.contains(text));
        until(text, async || readers.iter().all(says).then_some(())).await;
    };
    all_say("INSERT").await;
    cluster.kill(0);
    all_say("trying again").await;
    cluster.start_all().await;
    put(&cluster.client(), &table, "after").await;
    for (mut reader, _) in readers {
        let status = until("the reader ending", async || reader.try_wait().expect("a child")).await;
        assert!(status.success());
    }
}
