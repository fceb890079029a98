//! Reads that do not ask for strong consistency: they see every acknowledged write, unless their table has local reads.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;
use watertable::client::NewTable;

use crate::support::cluster::{Cluster, Node, run_in, until};
use crate::support::sample;

const TABLE: &str = "carts";

fn must(node: &Node, operation: &str, body: &Value) -> Value {
    let (status, response) = node.dynamodb(operation, &body.to_string());
    assert_eq!(status, 200, "{operation}: {response}");
    response
}

/// Three nodes, and a table with an index of each kind.
async fn begin() -> Cluster {
    let cluster = Cluster::start(3).await;
    let key = |name: &str, kind: &str| json!({"AttributeName": name, "KeyType": kind});
    let attribute = |name: &str, kind: &str| json!({"AttributeName": name, "AttributeType": kind});
    let all = json!({"ProjectionType": "ALL"});
    let create = json!({
        "TableName": TABLE,
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [key("id", "HASH"), key("at", "RANGE")],
        "AttributeDefinitions": [attribute("id", "S"), attribute("at", "N"), attribute("version", "N")],
        "LocalSecondaryIndexes":
            [{"IndexName": "local", "KeySchema": [key("id", "HASH"), key("version", "RANGE")], "Projection": all}],
        "GlobalSecondaryIndexes": [{"IndexName": "global", "KeySchema": [key("version", "HASH")], "Projection": all}],
        "VectorIndexes": [{"IndexName": "nearest", "VectorAttribute": {"AttributeName": "vector"}, "Dimensions": 2,
            "DistanceFunction": "COSINE", "Projection": all}],
    });
    must(&cluster.nodes[0], "CreateTable", &create);
    cluster.everywhere(&sample::table_name(TABLE)).await;
    cluster
}

fn vector() -> Value {
    json!([{"N": "1"}, {"N": "0"}])
}

fn put(node: &Node, id: &str, version: u64) {
    let item = json!({"id": {"S": id}, "at": {"N": "1"}, "version": {"N": version.to_string()}, "vector": {"L": vector()}});
    must(node, "PutItem", &json!({"TableName": TABLE, "Item": item}));
}

/// One way to read the item `ada`.
struct Read {
    operation: &'static str,
    body: Value,
    /// Where the response has the item.
    pointer: &'static str,
}

impl Read {
    fn of_table() -> Vec<Self> {
        let key = json!({"id": {"S": "ada"}, "at": {"N": "1"}});
        let query = |index: Option<&str>| {
            json!({"TableName": TABLE, "IndexName": index, "KeyConditionExpression": "id = :id",
                "ExpressionAttributeValues": {":id": {"S": "ada"}}})
        };
        let select = json!({"Statement": "SELECT * FROM carts WHERE id = 'ada' AND \"at\" = 1"});
        let search = json!({"TableName": TABLE, "IndexName": "nearest", "SearchVector": vector(), "TopK": 1});
        let read = |operation, body, pointer| Self { operation, body, pointer };
        vec![
            read("GetItem", json!({"TableName": TABLE, "Key": key}), "/Item"),
            read("BatchGetItem", json!({"RequestItems": {TABLE: {"Keys": [key]}}}), "/Responses/carts/0"),
            read("Query", query(None), "/Items/0"),
            read("Query", query(Some("local")), "/Items/0"),
            read("Scan", json!({"TableName": TABLE}), "/Items/0"),
            read("ExecuteStatement", select.clone(), "/Items/0"),
            read("BatchExecuteStatement", json!({"Statements": [select]}), "/Responses/0/Item"),
            read("SearchVectors", search, "/SearchResults/0/Item"),
        ]
    }

    fn of_table_and_global_index() -> Vec<Self> {
        let body = json!({"TableName": TABLE, "IndexName": "global"});
        let mut reads = Self::of_table();
        reads.push(Self { operation: "Scan", body, pointer: "/Items/0" });
        reads
    }

    /// The version that a node returns. `None`: it refuses, or has no item.
    fn version_at(&self, node: &Node) -> Option<u64> {
        let (_, response) = node.dynamodb_once("", self.operation, &self.body.to_string());
        response.pointer(self.pointer)?["version"]["N"].as_str()?.parse().ok()
    }
}

/// The first version that a node returns. An election may make it refuse for a while.
async fn first_version(read: &Read, node: &Node) -> u64 {
    until(read.operation, async || read.version_at(node)).await
}

/// Writes version 1, and returns once every read at node 0 has found it and that node has applied it.
async fn write_and_read_first_version(cluster: &Cluster) {
    put(&cluster.nodes[0], "ada", 1);
    for read in Read::of_table_and_global_index() {
        assert_eq!(first_version(&read, &cluster.nodes[0]).await, 1);
    }
    cluster.level(0).await;
}

fn set_local_reads(cluster: &Cluster, state: &str) -> Value {
    let address = &cluster.nodes[0].address;
    let (status, output) = run_in(
        cluster.root(),
        &["--endpoint", address, "--output", "json", "table", "local-reads", TABLE, state],
    );
    assert!(status.success(), "{output}");
    serde_json::from_str(&output).expect("a description")
}

#[tokio::test]
#[ignore = "slow"]
async fn every_kind_of_read_sees_the_last_write_at_a_node_that_has_missed_it() {
    let cluster = begin().await;
    write_and_read_first_version(&cluster).await;
    // The reads reach the node as it wakes, before it has heard of the write.
    cluster.nodes[0].freeze().await;
    put(&cluster.nodes[1], "ada", 2);
    let reads = Read::of_table();
    let versions = std::thread::scope(|scope| {
        let node = &cluster.nodes[0];
        let sent: Vec<_> = reads.iter().map(|read| scope.spawn(|| read.version_at(node))).collect();
        node.thaw();
        sent.into_iter().map(|read| read.join().expect("it ends")).collect::<Vec<_>>()
    });
    for (read, version) in reads.iter().zip(versions) {
        assert_ne!(version, Some(1), "{}", read.body);
        assert_eq!(first_version(read, &cluster.nodes[0]).await, 2, "{}", read.body);
    }
}

#[tokio::test]
async fn every_kind_of_read_sees_the_write_just_before_it_at_every_node() {
    let cluster = begin().await;
    let mut version = 0;
    for read in Read::of_table() {
        for (writer, reader) in (0..3).flat_map(|writer| (0..3).map(move |reader| (writer, reader))) {
            version += 1;
            put(&cluster.nodes[writer], "ada", version);
            assert_eq!(first_version(&read, &cluster.nodes[reader]).await, version, "{}", read.body);
        }
    }
}

#[tokio::test]
async fn a_query_returns_the_same_long_page_at_every_node() {
    let cluster = begin().await;
    for at in 0..5 {
        let item =
            json!({"id": {"S": "ada"}, "at": {"N": at.to_string()}, "text": {"S": "x".repeat(50_000)}});
        must(&cluster.nodes[0], "PutItem", &json!({"TableName": TABLE, "Item": item}));
    }
    for (limit, count) in [(None, 5), (Some(2), 2), (Some(3), 3), (Some(4), 4)] {
        let query = json!({"TableName": TABLE, "KeyConditionExpression": "id = :id", "Limit": limit,
            "ExpressionAttributeValues": {":id": {"S": "ada"}}});
        for node in &cluster.nodes {
            let page = must(node, "Query", &query);
            assert_eq!(page["Count"], count);
            assert_eq!(page["LastEvaluatedKey"].is_object(), limit.is_some());
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_without_a_majority_serves_no_read_after_five_seconds() {
    let mut cluster = begin().await;
    write_and_read_first_version(&cluster).await;
    cluster.kill(1);
    cluster.kill(2);
    // A leader may still trust its lease for a moment, and so count as up to date.
    let latest = Instant::now() + Duration::from_secs(1 + 5);
    let node = &cluster.nodes[0];
    let read_until_refused = |read: Read| {
        loop {
            let began = Instant::now();
            let version = read.version_at(node);
            if began > latest {
                return assert_eq!(version, None, "{}", read.body);
            }
        }
    };
    std::thread::scope(|scope| {
        for read in Read::of_table_and_global_index() {
            scope.spawn(|| read_until_refused(read));
        }
    });
}

#[tokio::test]
#[ignore = "slow"]
async fn a_replica_that_was_up_to_date_a_moment_ago_answers_without_a_leader() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = NewTable { partitions: 1, ..sample::table(TABLE, None) };
    client.create_table(&table).await.expect("a table");
    cluster.everywhere(&table.name).await;
    put(&cluster.nodes[0], "ada", 1);
    let body = json!({"TableName": TABLE, "Key": {"id": {"S": "ada"}}});
    let read = Read { operation: "GetItem", body, pointer: "/Item" };
    let follower = (cluster.leader_of(&client, &table.name, 0).await + 1) % 3;
    cluster.level(follower).await;
    let proved = Instant::now();
    assert_eq!(first_version(&read, &cluster.nodes[follower]).await, 1);
    cluster.kill((follower + 1) % 3);
    cluster.kill((follower + 2) % 3);
    let version = read.version_at(&cluster.nodes[follower]);
    assert!(version == Some(1) || proved.elapsed() > Duration::from_secs(5), "{version:?}");
}

#[tokio::test]
async fn a_table_with_local_reads_is_read_without_a_majority() {
    let mut cluster = begin().await;
    assert_eq!(set_local_reads(&cluster, "off")["localReads"], false);
    assert_eq!(set_local_reads(&cluster, "on")["localReads"], true);
    write_and_read_first_version(&cluster).await;
    cluster.kill(1);
    cluster.kill(2);
    for read in Read::of_table_and_global_index() {
        assert_eq!(read.version_at(&cluster.nodes[0]), Some(1), "{}", read.body);
    }
    // A leader may still trust its lease for a moment.
    let mut consistent = Read::of_table().remove(0);
    consistent.body["ConsistentRead"] = true.into();
    until("a refusal", async || consistent.version_at(&cluster.nodes[0]).is_none().then_some(())).await;
}
