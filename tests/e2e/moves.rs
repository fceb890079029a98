//! Replicas that move by themselves: to new nodes, and away from lost ones.

use std::{
    collections::BTreeMap,
    ops::{Range, RangeInclusive},
    time::Duration,
};

use serde_json::Value;
use watertable::client::{NewTable, StreamViewType, Table};

use crate::support::{
    cluster::{Cluster, run_in, until},
    history::verified,
    sample,
    workload::Workload,
};

/// Runs a command against a node; returns its exit code and all its output.
pub fn run(cluster: &Cluster, at: usize, arguments: &[&str]) -> (i32, String) {
    let endpoint = format!("http://{}", cluster.nodes[at].address);
    let (status, output) = run_in(cluster.root(), &[&["--endpoint", &endpoint], arguments].concat());
    (status.code().expect("it ended by itself"), output)
}

fn wait_for_plan(cluster: &Cluster, at: usize) {
    let (code, output) = run(cluster, at, &["cluster", "plan", "--wait=2m"]);
    assert!(code == 0 && output.contains("Nothing is left to do."), "{output}");
}

pub async fn start(count: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::unstarted(count).await;
    for node in &mut cluster.nodes {
        node.flags = flags.iter().map(ToString::to_string).collect();
    }
    cluster.start_all().await;
    cluster
}

/// Starts a node like the first one, and waits until it has joined.
async fn add_node(cluster: &mut Cluster) -> usize {
    let at = cluster.newcomer(None);
    cluster.nodes[at].flags = cluster.nodes[0].flags.clone();
    cluster.start_node(at);
    until("it has joined", async || cluster.status(at).await).await;
    at
}

async fn create_table(cluster: &Cluster, partitions: u32) -> Table {
    let table = NewTable { partitions, ..sample::table("moving", Some(StreamViewType::NewAndOldImages)) };
    cluster.client().create_table(&table).await.expect("a table is created");
    cluster.everywhere(&table.name).await
}

/// How many replicas of partitions each of these nodes really runs, and how many of them lead.
async fn held(cluster: &Cluster, nodes: impl IntoIterator<Item = usize>) -> Vec<(usize, usize)> {
    let mut held = Vec::new();
    for at in nodes {
        let replicas = until("a status", async || cluster.status(at).await).await.replicas;
        let roles: Vec<_> = replicas.into_iter().filter(|it| it.group_id > 0).map(|it| it.role).collect();
        held.push((roles.len(), roles.iter().filter(|role| *role == "leader").count()));
    }
    held
}

/// An election may upset the balance at any time, until the leaderships are handed back.
async fn wait_for_leaderships(cluster: &Cluster, nodes: Range<usize>, share: RangeInclusive<usize>) {
    until(&format!("each node leading {share:?} partitions"), async || {
        held(cluster, nodes.clone()).await.iter().all(|(_, leads)| share.contains(leads)).then_some(())
    })
    .await;
}

fn metric(cluster: &Cluster, at: usize, name: &str) -> f64 {
    let metrics = cluster.nodes[at].http("/metrics");
    let value = metrics.lines().find_map(|line| line.strip_prefix(&format!("watertable_{name} ")));
    value.expect("the metric is there").parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn new_nodes_fill_once_the_planner_is_resumed() {
    let mut cluster = start(3, &[]).await;
    let table = create_table(&cluster, 5).await;
    let client = cluster.client();
    let workload = Workload::paced(&client, &table, 0, Duration::from_millis(100));
    let (code, output) = run(&cluster, 1, &["cluster", "plan", "--pause"]);
    assert!(code == 0 && output.contains("The planner is paused."), "{output}");
    add_node(&mut cluster).await;
    add_node(&mut cluster).await;

    // On a busy machine a live node may be seen as down for a moment, and the plan is then another.
    until("a plan that balances by number, for both new nodes", async || {
        let (_, output) = run(&cluster, 0, &["cluster", "plan", "--output", "json"]);
        let plan: Value = serde_json::from_str(&output).ok()?;
        let steps = plan["steps"].as_array()?;
        let is_target = |node: u64| {
            steps.iter().any(|step| step["to"].as_array().is_some_and(|to| to.contains(&node.into())))
        };
        let first = steps.first()?;
        let is_balancing =
            [&first["state"], &first["reason"], &first["tableName"]] == ["queued", "count", "moving"];
        (is_balancing && is_target(4) && is_target(5)).then_some(())
    })
    .await;
    until("a wait that ends with the steps", async || {
        let (code, output) = run(&cluster, 0, &["cluster", "plan", "--wait=4s"]);
        (code == 1 && output.contains("move from node") && output.contains("balance by number")).then_some(())
    })
    .await;
    assert_eq!(held(&cluster, 3..5).await, [(0, 0); 2]);
    until("another node showing the pause", async || {
        let is_shown = run(&cluster, 2, &["cluster", "status"]).1.contains("The planner is paused");
        (is_shown && metric(&cluster, 2, "planner_paused") == 1.0).then_some(())
    })
    .await;

    let (code, output) = run(&cluster, 0, &["cluster", "plan", "--resume", "--wait=2m"]);
    assert_eq!(code, 0, "{output}");
    until("three replicas on each node", async || {
        held(&cluster, 0..5).await.iter().all(|(replicas, _)| *replicas == 3).then_some(())
    })
    .await;
    wait_for_leaderships(&cluster, 0..5, 0..=2).await;
    workload.goes_on(2).await;
    workload.stop().await.check(&verified(&client, &table.name).await, &table);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_lost_node_is_replaced_by_itself_and_is_an_ordinary_node_when_it_returns() {
    let mut cluster = start(3, &["--replace-after", "3s"]).await;
    add_node(&mut cluster).await;
    let table = create_table(&cluster, 4).await;
    let client = cluster.client();
    let workload = Workload::paced(&client, &table, 0, Duration::from_millis(100));
    workload.goes_on(2).await;
    cluster.kill(1);
    until("the others hold everything", async || {
        held(&cluster, [0, 2, 3]).await.iter().all(|(replicas, _)| *replicas == 4).then_some(())
    })
    .await;
    wait_for_plan(&cluster, 0);
    until("a learner has taken its vote in the catalog", async || {
        let groups = cluster.status(0).await?.health?.groups;
        groups.iter().all(|group| group.alive.len() == 3 && group.voters.len() == 3).then_some(())
    })
    .await;

    // The cluster is as strong as before: it survives the loss of another node.
    cluster.kill(2);
    workload.goes_on(2).await;
    until("a plan that has no node for the lost replicas", async || {
        let (_, output) = run(&cluster, 0, &["cluster", "plan"]);
        output.contains("no other node is alive and has room").then_some(())
    })
    .await;

    cluster.start_node(1);
    cluster.start_node(2);
    until("all hold their share again", async || {
        held(&cluster, 0..4).await.iter().all(|(replicas, _)| *replicas == 3).then_some(())
    })
    .await;
    wait_for_plan(&cluster, 0);
    workload.goes_on(2).await;
    workload.stop().await.check(&verified(&client, &table.name).await, &table);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_cluster_grows_from_one_node_to_five_and_shrinks_to_three_while_nodes_are_killed() {
    let mut cluster = start(1, &["--move-rate-mib", "1"]).await;
    let table = create_table(&cluster, 10).await;
    let client = cluster.client();
    let workload = Workload::paced(&client, &table, 1000, Duration::from_millis(200));
    workload.goes_on(5).await;
    add_node(&mut cluster).await;
    add_node(&mut cluster).await;
    wait_for_plan(&cluster, 0);
    wait_for_leaderships(&cluster, 0..3, 3..=4).await;

    for victim in [3, 1] {
        add_node(&mut cluster).await;
        let is_moving =
            async || client.cluster_plan().await.ok()?.steps.into_iter().find(|it| it.state == "running");
        until("a move under way", is_moving).await;
        cluster.kill(victim);
        workload.goes_on(1).await;
        cluster.start_node(victim);
        until("it is back", async || cluster.status(victim).await).await;
    }
    until("all hold their share", async || {
        held(&cluster, 0..5).await.iter().all(|(replicas, _)| *replicas == 6).then_some(())
    })
    .await;
    wait_for_plan(&cluster, 0);
    assert!((0..5).any(|at| metric(&cluster, at, "move_bytes_total") > 0.0));

    let mut ids = BTreeMap::new();
    for at in [1, 2] {
        ids.insert(at, cluster.status(at).await.expect("a status").node_id.to_string());
    }
    for id in ids.values() {
        let (code, output) = run(&cluster, 0, &["cluster", "remove", id]);
        assert_eq!(code, 0, "{output}");
    }
    wait_for_plan(&cluster, 0);
    until("ten replicas on each node that is left", async || {
        held(&cluster, [0, 3, 4]).await.iter().all(|(replicas, _)| *replicas == 10).then_some(())
    })
    .await;
    workload.goes_on(2).await;
    workload.stop().await.check(&verified(&client, &table.name).await, &table);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_settings_for_moves_are_refused_before_anything_is_written() {
    let cluster = Cluster::unstarted(1).await;
    for (flags, hint) in [
        (["--replace-after", "soon"], "or never"),
        (["--replace-after", "0s"], "say never"),
        (["--move-rate-mib", "0"], "--move-rate-mib"),
    ] {
        let (status, output) = cluster.nodes[0].run_to_end(&flags);
        assert!(status.code() == Some(2) && output.contains(hint), "{flags:?}: {output}");
        assert!(!cluster.nodes[0].data.join("log").exists());
    }
}
