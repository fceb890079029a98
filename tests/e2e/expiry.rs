//! Time to live: expired items go, also after failovers, and the stream says who deleted them.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Node, until};
use crate::support::sample::table_name;

fn ask(node: &Node, operation: &str, body: &Value) -> Value {
    let (status, answer) = node.dynamodb(operation, &body.to_string());
    assert_eq!(status, 200, "{operation}: {answer}");
    answer
}

#[expect(clippy::disallowed_methods, reason = "items expire at a time of day")]
fn now_secs() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs()
}

fn put(node: &Node, key: &str, expires: Option<u64>) {
    let mut item = json!({"id": {"S": key}});
    if let Some(secs) = expires {
        item["expires"] = json!({"N": secs.to_string()});
    }
    ask(node, "PutItem", &json!({"TableName": "sessions", "Item": item}));
}

/// The keys of all items, sorted.
fn keys(node: &Node) -> Option<Vec<String>> {
    let body = json!({"TableName": "sessions", "ConsistentRead": true}).to_string();
    let (status, page) = node.dynamodb("Scan", &body);
    let items = page["Items"].as_array().filter(|_| status == 200)?;
    let mut keys: Vec<String> =
        items.iter().map(|item| item["id"]["S"].as_str().unwrap_or_default().to_owned()).collect();
    keys.sort();
    Some(keys)
}

#[tokio::test]
async fn expired_items_go_and_the_others_stay() {
    let mut cluster = Cluster::start(3).await;
    let node = &cluster.nodes[0];
    let key = json!([{"AttributeName": "id", "KeyType": "HASH"}]);
    ask(
        node,
        "CreateTable",
        &json!({
            "TableName": "sessions", "KeySchema": key, "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "StreamSpecification": {"StreamEnabled": true, "StreamViewType": "KEYS_ONLY"},
        }),
    );
    cluster.everywhere(&table_name("sessions")).await;
    let now = now_secs();
    put(node, "old", Some(now - 100));
    put(node, "later", Some(now + 10_000));
    put(node, "never", None);
    let setting = |enabled: bool, attribute: &str| {
        let specification = json!({"Enabled": enabled, "AttributeName": attribute});
        json!({"TableName": "sessions", "TimeToLiveSpecification": specification})
    };
    ask(node, "UpdateTimeToLive", &setting(true, "expires"));
    let (status, refused) = node.dynamodb("UpdateTimeToLive", &setting(true, "other").to_string());
    assert_eq!(
        (status, refused["message"].as_str().unwrap_or_default()),
        (400, "TimeToLive is active on a different AttributeName: current AttributeName is expires")
    );
    let described = ask(node, "DescribeTimeToLive", &json!({"TableName": "sessions"}));
    let expected = json!({"TimeToLiveStatus": "ENABLED", "AttributeName": "expires"});
    assert_eq!(described["TimeToLiveDescription"], expected);
    put(node, "renewed", Some(now - 10));
    put(node, "renewed", Some(now + 10_000));
    let others = ["later", "never", "renewed"];
    until("the old item expires", async || keys(&cluster.nodes[0]).filter(|keys| keys == &others)).await;
    put(&cluster.nodes[0], "soon", Some(now_secs() + 2));
    cluster.kill(2);
    until("an item expires without a node", async || keys(&cluster.nodes[0]).filter(|keys| keys == &others))
        .await;
    let node = &cluster.nodes[0];
    let streams = ask(node, "ListStreams", &json!({"TableName": "sessions"}));
    let stream = &streams["Streams"][0]["StreamArn"];
    let shards = ask(node, "DescribeStream", &json!({"StreamArn": stream}));
    let mut deleted = Vec::new();
    for shard in shards["StreamDescription"]["Shards"].as_array().expect("shards") {
        let start =
            json!({"StreamArn": stream, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"});
        let iterator = ask(node, "GetShardIterator", &start);
        for record in node.dynamodb_records(&iterator["ShardIterator"]) {
            let by_service =
                record["userIdentity"] == json!({"PrincipalId": "dynamodb.amazonaws.com", "Type": "Service"});
            assert_eq!(by_service, record["eventName"] == "REMOVE", "{record}");
            if by_service {
                deleted.push(record["dynamodb"]["Keys"]["id"]["S"].as_str().unwrap_or_default().to_owned());
            }
        }
    }
    deleted.sort();
    // It may have expired between its two writes. That it stayed after the second was seen above.
    deleted.retain(|key| key != "renewed");
    assert_eq!(deleted, ["old", "soon"]);
}
