//! Writes that are sent again, as SDKs do if they get no answer: each is done once, even if the leader changes.

use std::time::Duration;

use serde_json::{Value, json};
use watertable::client::{Client, Options};

use crate::support::cluster::{Cluster, Node, until};
use crate::support::sample;

/// Sends an attempt of a call, with the header by which AWS's SDKs name the call.
fn attempt(node: &Node, call: &str, operation: &str, body: &Value) -> (u16, Value) {
    node.dynamodb_with(&format!("amz-sdk-invocation-id: {call}\r\n"), operation, &body.to_string())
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
    let refused = json!({"TableName": "repeats", "Item": {"id": {"S": "new"}, "v": {"N": "3"}},
        "ConditionExpression": "attribute_not_exists(id)"});
    let batch = json!({"RequestItems": {"repeats": [{"PutRequest": {"Item": {"id": {"S": "b"}, "v": {"N": "1"}}}},
        {"DeleteRequest": {"Key": {"id": {"S": "new"}}}}]}});
    let calls = [
        ("one", "UpdateItem", &add),
        ("two", "UpdateItem", &add),
        ("three", "PutItem", &create),
        ("four", "PutItem", &replace),
        ("five", "PutItem", &refused),
        ("six", "BatchWriteItem", &batch),
    ];
    let answers: Vec<_> = calls
        .iter()
        .map(|(call, operation, body)| attempt(&cluster.nodes[0], call, operation, body))
        .collect();
    assert_eq!(answers[1], (200, json!({"Attributes": {"n": {"N": "2"}}})));
    assert_eq!(answers[3].1["Attributes"]["v"], json!({"N": "1"}));
    assert_eq!(answers[4].0, 400);
    // All items are overwritten; then late attempts of the same calls arrive, at every node.
    let rewrite = json!({"TableName": "repeats", "Item": {"id": {"S": "b"}, "v": {"N": "9"}}});
    assert_eq!(cluster.nodes[1].dynamodb("PutItem", &rewrite.to_string()).0, 200);
    let repeat = |cluster: &Cluster, nodes: &[usize], what: &str| {
        for node in nodes {
            for ((call, operation, body), answer) in calls.iter().zip(&answers) {
                assert_eq!(&attempt(&cluster.nodes[*node], call, operation, body), answer, "{call} {what}");
            }
        }
        let read = |id: &str| {
            let get = json!({"TableName": "repeats", "Key": {"id": {"S": id}}, "ConsistentRead": true});
            cluster.nodes[nodes[0]].dynamodb("GetItem", &get.to_string()).1["Item"].clone()
        };
        assert_eq!(read("count")["n"], json!({"N": "2"}), "{what}");
        assert_eq!((read("new"), &read("b")["v"]), (Value::Null, &json!({"N": "9"})), "{what}");
    };
    repeat(&cluster, &[0, 1, 2], "by the same leaders");
    // Call five was refused. Only the leader that refused it knows that, because nothing was changed and logged.
    // Another leader may evaluate it again.
    let [rest @ .., ("five", ..), _] = &calls else { panic!("the fifth was refused") };
    assert_eq!(rest.len(), 4);
    for node in 0..3 {
        cluster.kill(node);
        let others: Vec<usize> = (0..3).filter(|other| *other != node).collect();
        for ((call, operation, body), answer) in
            calls.iter().zip(&answers).filter(|((call, ..), _)| *call != "five")
        {
            // Retries while there is no leader, as an SDK does.
            let again = until("a leader", async || {
                let again = attempt(&cluster.nodes[others[0]], call, operation, body);
                let kind = again.1["__type"].as_str().unwrap_or_default();
                let is_retried =
                    ["ThrottlingException", "InternalServerError"].iter().any(|it| kind.ends_with(it));
                (!is_retried).then_some(again)
            });
            assert_eq!(&again.await, answer, "{call} without node {node}");
        }
        cluster.start_node(node);
        cluster.ready().await;
        cluster.level(node).await;
    }
    // Another body under the same name is another call, and so is the same body under another name.
    assert_eq!(
        attempt(&cluster.nodes[0], "seven", "UpdateItem", &add).1["Attributes"]["n"],
        json!({"N": "3"})
    );
    let other = json!({"TableName": "repeats", "Item": {"id": {"S": "other"}}});
    assert_eq!(attempt(&cluster.nodes[0], "seven", "PutItem", &other), (200, json!({})));
    let get = json!({"TableName": "repeats", "Key": {"id": {"S": "other"}}, "ConsistentRead": true});
    assert!(cluster.nodes[0].dynamodb("GetItem", &get.to_string()).1["Item"].is_object());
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
    let options = Options { deadline: Duration::from_secs(2), ..Options::default() };
    let hurried = Client::connect(vec![node.address.clone()], options).expect("a good address");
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
