//! Writes that are sent again, as SDKs do if they get no answer: each is done once, even if the leader changes.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;
use watertable::client::NewTable;

use crate::support::cluster::{Cluster, Node, until};
use crate::support::history::key_in_each;
use crate::support::sample;

/// Sends a call with the header by which AWS's SDKs name it. Like them, it repeats the call while its result is unknown.
async fn attempt(node: &Node, call: &str, operation: &str, body: &Value) -> (u16, Value) {
    until("a known result", async || {
        let response =
            node.dynamodb_with(&format!("amz-sdk-invocation-id: {call}\r\n"), operation, &body.to_string());
        (response.0 != 500).then_some(response)
    })
    .await
}

/// Only the leader that has refused a call knows that, because nothing was changed and logged. Another leader may evaluate
/// the call again, so this tries until a round has no election.
async fn assert_refusal_is_repeated(cluster: &Cluster) {
    let mut round = 0;
    until("a round without an election", async || {
        round += 1;
        let first = &cluster.nodes[0];
        let call = format!("refused-{round}");
        let key = json!({"id": {"S": call}});
        let put =
            json!({"TableName": "repeats", "Item": key, "ConditionExpression": "attribute_not_exists(id)"});
        let of_key = json!({"TableName": "repeats", "Key": key});
        assert_eq!(attempt(first, &format!("put-{round}"), "PutItem", &put).await.0, 200);
        let terms = cluster.terms().await;
        let refusal = attempt(first, &call, "PutItem", &put).await;
        assert_eq!(refusal.0, 400);
        assert_eq!(attempt(first, &format!("delete-{round}"), "DeleteItem", &of_key).await.0, 200);
        let mut repeated = Vec::new();
        for node in &cluster.nodes {
            repeated.push(attempt(node, &call, "PutItem", &put).await);
        }
        (cluster.terms().await == terms).then(|| {
            assert_eq!(repeated, vec![refusal; cluster.nodes.len()]);
            assert_eq!(read(first, &call), Value::Null);
        })
    })
    .await;
}

fn is_throttled(response: &Value) -> bool {
    response["__type"].as_str().is_some_and(|name| name.ends_with("#ThrottlingException"))
}

fn read(node: &Node, id: &str) -> Value {
    let get = json!({"TableName": "repeats", "Key": {"id": {"S": id}}, "ConsistentRead": true});
    let (status, mut response) = node.dynamodb("GetItem", &get.to_string());
    assert_eq!(status, 200, "{response}");
    response["Item"].take()
}

#[tokio::test]
async fn each_call_counts_once_however_often_it_is_sent() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = sample::table("repeats", None);
    client.create_table(&table).await.expect("a table");
    cluster.everywhere(&table.name).await;
    let add = json!({"TableName": "repeats", "Key": {"id": {"S": "count"}}, "UpdateExpression": "ADD n :one",
        "ExpressionAttributeValues": {":one": {"N": "1"}}, "ReturnValues": "UPDATED_NEW"});
    let create = json!({"TableName": "repeats", "Item": {"id": {"S": "new"}, "v": {"N": "1"}},
        "ConditionExpression": "attribute_not_exists(id)"});
    let replace = json!({"TableName": "repeats", "Item": {"id": {"S": "new"}, "v": {"N": "2"}},
        "ReturnValues": "ALL_OLD", "ReturnConsumedCapacity": "TOTAL"});
    let batch = json!({"RequestItems": {"repeats": [{"PutRequest": {"Item": {"id": {"S": "b"}, "v": {"N": "1"}}}},
        {"DeleteRequest": {"Key": {"id": {"S": "new"}}}}]}});
    let calls = [
        ("one", "UpdateItem", &add),
        ("two", "UpdateItem", &add),
        ("three", "PutItem", &create),
        ("four", "PutItem", &replace),
        ("five", "BatchWriteItem", &batch),
    ];
    let mut answers = Vec::new();
    for (call, operation, body) in calls {
        answers.push(attempt(&cluster.nodes[0], call, operation, body).await);
    }
    assert_eq!(answers[1], (200, json!({"Attributes": {"n": {"N": "2"}}})));
    assert_eq!(answers[3].1["Attributes"]["v"], json!({"N": "1"}));
    // All items are overwritten; then late attempts of the same calls arrive, at every node.
    let rewrite = json!({"TableName": "repeats", "Item": {"id": {"S": "b"}, "v": {"N": "9"}}});
    assert_eq!(cluster.nodes[1].dynamodb("PutItem", &rewrite.to_string()).0, 200);
    let repeat = async |node: &Node, what: &str| {
        for ((call, operation, body), answer) in calls.iter().zip(&answers) {
            assert_eq!(&attempt(node, call, operation, body).await, answer, "{call} {what}");
        }
        assert_eq!(read(node, "count")["n"], json!({"N": "2"}), "{what}");
        assert_eq!((read(node, "new"), &read(node, "b")["v"]), (Value::Null, &json!({"N": "9"})), "{what}");
    };
    for node in &cluster.nodes {
        repeat(node, "with all nodes").await;
    }
    assert_refusal_is_repeated(&cluster).await;
    for node in 0..3 {
        cluster.kill(node);
        repeat(&cluster.nodes[(node + 1) % 3], &format!("without node {node}")).await;
        cluster.start_node(node);
        cluster.ready().await;
        cluster.level(node).await;
    }
    // Another body under the same name is another call, and so is the same body under another name.
    assert_eq!(
        attempt(&cluster.nodes[0], "six", "UpdateItem", &add).await.1["Attributes"]["n"],
        json!({"N": "3"})
    );
    let other = json!({"TableName": "repeats", "Item": {"id": {"S": "other"}}});
    assert_eq!(attempt(&cluster.nodes[0], "six", "PutItem", &other).await, (200, json!({})));
    let get = json!({"TableName": "repeats", "Key": {"id": {"S": "other"}}, "ConsistentRead": true});
    assert!(cluster.nodes[0].dynamodb("GetItem", &get.to_string()).1["Item"].is_object());
}

/// One node with a table of one partition.
async fn single_partition() -> Cluster {
    let cluster = Cluster::start(1).await;
    let table = NewTable { partitions: 1, ..sample::table("repeats", None) };
    cluster.client().create_table(&table).await.expect("a table");
    cluster.everywhere(&table.name).await;
    cluster
}

/// Adds 1 to a counter, and returns the sum in the response.
fn increment(node: &Node, headers: &str) -> Value {
    let add = json!({"TableName": "repeats", "Key": {"id": {"S": "count"}}, "UpdateExpression": "ADD n :one",
        "ExpressionAttributeValues": {":one": {"N": "1"}}, "ReturnValues": "UPDATED_NEW"});
    let (status, mut response) = node.dynamodb_with(headers, "UpdateItem", &add.to_string());
    assert_eq!(status, 200, "{response}");
    response["Attributes"]["n"]["N"].take()
}

#[tokio::test]
async fn a_retry_of_the_sdk_for_php_counts_once() {
    let cluster = single_partition().await;
    for (call, retries, sum) in [("one", 0, "1"), ("one", 1, "1"), ("two", 1, "2"), ("two", 0, "2")] {
        let headers = format!("aws-sdk-invocation-id: {call}\r\naws-sdk-retry: {retries}/0\r\n");
        assert_eq!(increment(&cluster.nodes[0], &headers), sum, "{call} after {retries} retries");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_retry_counts_once_after_many_bytes_and_a_restart() {
    let mut cluster = single_partition().await;
    let headers = "amz-sdk-invocation-id: before-the-restart\r\n";
    let began = Instant::now();
    assert_eq!(increment(&cluster.nodes[0], headers), "1");
    let client = cluster.client();
    let text = sample::s("x".repeat(390_000));
    for number in 0..256 {
        let large = sample::item([("id", sample::s(number.to_string())), ("text", text.clone())]);
        client.put_item(&sample::table_name("repeats"), &large, Default::default()).await.expect("a write");
    }
    // After an orderly stop, no entry is applied again.
    cluster.nodes[0].signal_stop();
    assert!(cluster.nodes[0].stopped().await.success());
    cluster.start_node(0);
    cluster.ready().await;
    let sum = increment(&cluster.nodes[0], headers);
    assert!(sum == "1" || began.elapsed() > Duration::from_secs(180), "{sum}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_repeated_batch_calls_no_write_undone_that_an_earlier_attempt_has_done() {
    let mut cluster = Cluster::start(5).await;
    let table = sample::table("repeats", None);
    cluster.client().create_table(&table).await.expect("a table");
    let table = cluster.everywhere(&table.name).await;
    let keys = key_in_each(&table, "key");
    let puts = keys.iter().map(|key| json!({"PutRequest": {"Item": {"id": {"S": key}}}}));
    let batch = json!({"RequestItems": {"repeats": Vec::from_iter(puts)}});
    let updates =
        keys.iter().map(|key| json!({"Statement": format!("UPDATE repeats SET n = 1 WHERE id = '{key}'")}));
    let statements = json!({"Statements": Vec::from_iter(updates)});
    assert_eq!(
        attempt(&cluster.nodes[0], "batch", "BatchWriteItem", &batch).await.1["UnprocessedItems"],
        json!({})
    );
    attempt(&cluster.nodes[0], "statements", "BatchExecuteStatement", &statements).await;

    // No node has a replica of every partition, so some keep their majority.
    let mut survivor = 0;
    for at in 0..cluster.nodes.len() {
        let id = until("a status", async || cluster.status(at).await).await.node_id;
        match table.partitions[0].replicas[..2].iter().any(|replica| replica.0 == id) {
            true => cluster.kill(at),
            false => survivor = at,
        }
    }
    let headers = |call: &str, number: u32| {
        format!("amz-sdk-invocation-id: {call}\r\namz-sdk-request: attempt={number}\r\n")
    };
    let send = |call: &str, number: u32, operation, body: &Value| {
        cluster.nodes[survivor].dynamodb_with(&headers(call, number), operation, &body.to_string())
    };
    let unprocessed = until("a part of a new batch passing", async || {
        send("new", 1, "BatchWriteItem", &batch).1["UnprocessedItems"]["repeats"].as_array().map(Vec::len)
    })
    .await;
    assert!(unprocessed < keys.len());
    assert_eq!(send("batch", 2, "BatchWriteItem", &batch).0, 500);
    let (_, response) = send("statements", 2, "BatchExecuteStatement", &statements);
    let results = response["Responses"].as_array().expect("a result for each");
    let codes = BTreeSet::from_iter(results.iter().filter_map(|it| it["Error"]["Code"].as_str()));
    assert_eq!(codes, ["InternalServerError"].into());

    // A batch that the node has no memory to read has done nothing, so its repeat is like a first attempt.
    let padding = json!({"S": "x".repeat(20_000)});
    let puts = keys.iter().map(|key| json!({"PutRequest": {"Item": {"id": {"S": key}, "padding": padding}}}));
    let large = json!({"RequestItems": {"repeats": Vec::from_iter(puts)}});
    let node = &cluster.nodes[survivor];
    let mut others = Vec::from_iter((0..16).map(|_| node.hold_memory((14 << 20) - (64 << 10))));
    until("the memory for large requests running out", async || {
        others.push(node.hold_memory(32 << 10));
        let (_, response) = node.dynamodb_once("", "ListTables", &format!("{{{}}}", " ".repeat(64 << 10)));
        is_throttled(&response).then_some(())
    })
    .await;
    let mut number = 0;
    let mut unless_throttled = || {
        number += 1;
        let (_, response) =
            node.dynamodb_once(&headers("large", number), "BatchWriteItem", &large.to_string());
        (!is_throttled(&response)).then_some(response)
    };
    assert_eq!(unless_throttled(), None);
    drop(others);
    let response = until("memory for the batch", async || unless_throttled()).await;
    assert!(response["UnprocessedItems"]["repeats"].is_array(), "{}", response["__type"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_write_that_was_given_up_is_not_done_later() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = sample::table("late", None);
    client.create_table(&table).await.expect("a table");
    cluster.everywhere(&table.name).await;
    let node = &cluster.nodes[0];
    node.freeze().await;
    for at in 0..20 {
        let item = json!({"TableName": "late", "Item": {"id": {"S": format!("k{at}")}, "v": {"N": "1"}}});
        drop(node.begin_dynamodb("", "PutItem", &item.to_string())); // the client gives up
    }
    // So does this client, after longer than the node needs to notice that it stood still (1 s).
    let hurried = cluster.hurried(0, Duration::from_secs(2));
    hurried.list_tables().await.expect_err("the node is frozen");
    node.thaw();
    // The node accepts connections in order, so it has seen the earlier ones when it answers these.
    for at in 0..20 {
        let item = json!({"TableName": "late", "Item": {"id": {"S": format!("l{at}")}}});
        assert_eq!(node.dynamodb("PutItem", &item.to_string()).0, 200);
    }
    assert!(node.log().contains("did not run for a while"), "the node has noticed");
    let scan = node.dynamodb("Scan", r#"{"TableName": "late", "ConsistentRead": true}"#).1;
    let ids = scan["Items"].as_array().expect("items").iter().filter_map(|item| item["id"]["S"].as_str());
    assert_eq!(ids.filter(|id| id.starts_with('k')).collect::<Vec<_>>(), [""; 0]);
}
