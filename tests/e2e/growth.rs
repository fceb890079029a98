//! New nodes, new tables, and clusters that grow: another node never endangers the cluster.

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::support::cluster::{Cluster, Node, until};
use crate::support::sample::{self, key};
use watertable::client::WriteOptions;
use watertable::model::TableName;

/// How many new nodes are tried. Before this worked, one or two of five had a table that never became active.
const STARTS: usize = 5;

fn creation(name: &str) -> String {
    let id = json!({"AttributeName": "id", "KeyType": "HASH"});
    let kind = json!({"AttributeName": "id", "AttributeType": "S"});
    let billing = "PAY_PER_REQUEST";
    json!({"TableName": name, "BillingMode": billing, "KeySchema": [id], "AttributeDefinitions": [kind]})
        .to_string()
}

fn status_of(answer: &(u16, Value)) -> &str {
    answer.1["Table"]["TableStatus"].as_str().unwrap_or("none")
}

#[tokio::test]
#[ignore = "slow"]
async fn the_first_table_of_a_new_node_gets_into_use() {
    let cluster = Cluster::start(1).await;
    for start in 0..STARTS {
        let mut new = cluster.stranger();
        new.start(&[]);
        until("the node listening", async || TcpStream::connect(&new.address).ok()).await;
        if start % 2 == 0 {
            // At once, whether it is ready or not.
            until("a table being created", async || {
                (new.dynamodb("CreateTable", &creation("first")).0 == 200).then_some(())
            })
            .await;
        } else {
            // Once it says that it is ready.
            until("the node being healthy", async || {
                new.http("/health").starts_with("HTTP/1.1 200").then_some(())
            })
            .await;
            assert_eq!(new.dynamodb_once("", "CreateTable", &creation("first")).0, 200);
        }
        let described = new.dynamodb("DescribeTable", r#"{"TableName": "first"}"#);
        assert_eq!(status_of(&described), "ACTIVE", "{described:?}");
        assert!(new.http("/health").starts_with("HTTP/1.1 200"), "it has founded its cluster");
        new.kill();
        fs::remove_dir_all(&new.data).expect("its folder is removed");
    }
}

/// Makes a change at one node, and returns whether the other then describes the table as `expected`. It may fail to only
/// if one of them has waited for as long as it does at most: for the change, or for the catalog's leader.
fn is_through(
    [node, other]: [&Node; 2],
    operation: &str,
    request: &str,
    name: &str,
    expected: (u16, &str),
) -> bool {
    const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);
    const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(300);
    let began = Instant::now();
    assert_eq!(node.dynamodb(operation, request).0, 200, "{operation}");
    let answered = Instant::now();
    let described = other.dynamodb("DescribeTable", &json!({"TableName": name}).to_string());
    let has_timed_out = answered - began >= CHANGE_TIMEOUT || answered.elapsed() >= CATCH_UP_TIMEOUT;
    let is_through = (described.0, status_of(&described)) == expected;
    assert!(is_through || has_timed_out, "after {operation}: {described:?}");
    is_through
}

/// Clients check a table right after the answer. If it is not ready, the SDKs' waiters check again only after 20
/// seconds.
#[tokio::test]
#[ignore = "slow"]
async fn a_change_of_a_table_is_through_when_it_is_answered() {
    let cluster = Cluster::start(3).await;
    let mut names = (0..).map(|number| format!("table-{number}"));
    for at in 0..6 {
        let nodes = [&cluster.nodes[at % 3], &cluster.nodes[(at + 1) % 3]];
        until("all changes of a table being through", async || {
            let name = names.next()?;
            let stream = json!({"StreamEnabled": true, "StreamViewType": "KEYS_ONLY"});
            let update = json!({"TableName": name, "StreamSpecification": stream}).to_string();
            let deletion = json!({"TableName": name}).to_string();
            (is_through(nodes, "CreateTable", &creation(&name), &name, (200, "ACTIVE"))
                && is_through(nodes, "UpdateTable", &update, &name, (200, "ACTIVE"))
                && is_through(nodes, "DeleteTable", &deletion, &name, (400, "none")))
            .then_some(())
        })
        .await;
    }
}

/// Whether the catalog and every partition of a table have three voters.
async fn is_threefold(cluster: &Cluster, name: &TableName) -> bool {
    let Ok(table) = cluster.client_of(0).describe_table(name).await else { return false };
    // Not before the change of voters is complete: until then every majority needs the only former voter.
    let level = cluster.status(0).await.and_then(|status| status.health).is_some_and(|health| health.level);
    level && table.partitions.iter().all(|partition| partition.replicas.len() == 3)
}

#[tokio::test]
#[ignore = "slow"]
async fn a_second_node_gets_a_copy_and_with_a_third_any_may_die() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client_of(0);
    let table = sample::table("grown", None);
    client.create_table(&table).await.expect("a table is created");
    client.put_item(&table.name, &key("early"), WriteOptions::default()).await.expect("a write");

    let second = cluster.join();
    until("the second node following the catalog", async || {
        let status = cluster.status(second).await?;
        status.replicas.first().filter(|catalog| catalog.applied_index > 0).map(|_| ())
    })
    .await;
    until("two copies of the table", async || {
        let partitions = client.describe_table(&table.name).await.ok()?.partitions;
        let is_level = cluster.status(0).await?.health?.level;
        (is_level && partitions.iter().all(|partition| partition.replicas.len() == 2)).then_some(())
    })
    .await;
    client.put_item(&table.name, &key("late"), WriteOptions::default()).await.expect("a write");
    cluster.kill(second);

    cluster.start_node(second);
    cluster.join();
    until("three voters everywhere", async || is_threefold(&cluster, &table.name).await.then_some(())).await;
    cluster.kill(0);
    let rest = cluster.client_of(1);
    for id in ["early", "late"] {
        until("a consistent read", async || rest.get_item(&table.name, &key(id), true).await.ok()?).await;
    }
    until("a write", async || rest.put_item(&table.name, &key("later"), WriteOptions::default()).await.ok())
        .await;
}
