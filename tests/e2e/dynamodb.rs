//! The DynamoDB endpoint without an SDK: it serves the same cluster as gRPC. SDKs, and the rules of the protocol in
//! detail, are tested in `tests/conformance`.

use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Node, run_in, until};
use crate::support::sample::{self, airport, key};
use watertable::client::{StreamViewType, WriteOptions};

#[tokio::test]
async fn both_faces_are_of_one_cluster() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let [one, two, three] = &cluster.nodes[..] else { panic!("three nodes") };
    let (status, made) = one.dynamodb(
        "CreateTable",
        r#"{"TableName": "faces", "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "StreamSpecification": {"StreamEnabled": true, "StreamViewType": "NEW_AND_OLD_IMAGES"}}"#,
    );
    assert_eq!((status, &made["TableDescription"]["TableStatus"]), (200, &json!("CREATING")), "{made}");
    let table = cluster.everywhere(&sample::table_name("faces")).await;
    assert_eq!(table.latest_stream_arn.as_deref(), made["TableDescription"]["LatestStreamArn"].as_str());
    // What is written through one protocol is read through the other.
    let item = json!({"id": {"S": "x"}, "n": {"N": "1.50"}, "set": {"NS": ["2", "1e1"]}});
    let put = json!({"TableName": "faces", "Item": item}).to_string();
    assert_eq!(two.dynamodb("PutItem", &put), (200, json!({})));
    let got = client.get_item(&table.name, &key("x"), true).await.expect("a read").expect("it is there");
    assert_eq!(got.get("n"), Some(&sample::n("1.5")));
    client.put_item(&table.name, &airport(7), WriteOptions::default()).await.expect("a write");
    let id = airport(7).get("id").cloned().expect("a key");
    let watertable::model::AttributeValue::S(id) = id else { panic!("a string") };
    let get = json!({"TableName": "faces", "Key": {"id": {"S": id}}, "ConsistentRead": true}).to_string();
    let (status, got) = three.dynamodb("GetItem", &get);
    assert_eq!((status, &got["Item"]["hub"]), (200, &json!({"BOOL": true})), "{got}");
    // The stream has the writes of both protocols.
    let arn = table.latest_stream_arn.expect("a stream");
    let (_, described) = one.dynamodb("DescribeStream", &json!({"StreamArn": arn}).to_string());
    let mut told = Vec::new();
    for shard in described["StreamDescription"]["Shards"].as_array().expect("shards") {
        let ask = json!({"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"});
        let (_, iterator) = two.dynamodb("GetShardIterator", &ask.to_string());
        told.extend(three.dynamodb_records(&iterator["ShardIterator"]).iter().map(|record| {
            let (data, name) = (&record["dynamodb"], &record["eventName"]);
            (data["NewImage"]["id"]["S"].clone(), name.clone(), data["StreamViewType"].clone())
        }));
    }
    told.sort_by_key(|(id, ..)| id.to_string());
    let record = |id: &str| (json!(id), json!("INSERT"), json!("NEW_AND_OLD_IMAGES"));
    let mut expected = vec![record("x"), record(&id)];
    expected.sort_by_key(|(id, ..)| id.to_string());
    assert_eq!(told, expected);
    // A missing table is reported as such, not as a bad request.
    let (status, refused) = one.dynamodb("DeleteTable", r#"{"TableName": "nowhere"}"#);
    let kind = "com.amazonaws.dynamodb.v20120810#ResourceNotFoundException";
    assert_eq!((status, &refused["__type"]), (400, &json!(kind)), "{refused}");
    assert!(one.http("/").contains("healthy: "));
}

/// `ItemCount` and `TableSizeBytes` according to one node.
pub fn counted(node: &Node, table: &str) -> (u64, u64) {
    let (status, told) = node.dynamodb("DescribeTable", &json!({"TableName": table}).to_string());
    assert_eq!(status, 200, "{told}");
    let number = |member: &str| told["Table"][member].as_u64().expect("a number");
    (number("ItemCount"), number("TableSizeBytes"))
}

#[tokio::test]
#[ignore = "slow"]
async fn a_table_knows_how_many_items_it_has_and_how_large_they_are() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let new = sample::table("counted", Some(StreamViewType::KeysOnly));
    client.create_table(&new).await.expect("a table is created");
    cluster.everywhere(&new.name).await;
    let (mut count, mut bytes) = (0, 0);
    for round in 0..60u64 {
        let at = (sample::noise(round) % 25) as usize;
        let whole = airport(at);
        let id = sample::item([("id", whole.get("id").cloned().expect("a key"))]);
        let before = client.get_item(&new.name, &id, true).await.expect("a read");
        if round % 3 == 2 {
            client.delete_item(&new.name, &id, WriteOptions::default()).await.expect("a write");
        } else {
            client.put_item(&new.name, &whole, WriteOptions::default()).await.expect("a write");
            (count, bytes) = (count + 1, bytes + whole.size() as u64);
        }
        if let Some(before) = before {
            (count, bytes) = (count - 1, bytes - before.size() as u64);
        }
    }
    assert!(count > 5, "something is left");
    for at in [0, 1, 2] {
        until("the counts of the items", async || {
            (counted(&cluster.nodes[at], "counted") == (count, bytes)).then_some(())
        })
        .await;
    }
    // The counts are stored with the partition's state, so they survive a restart.
    cluster.kill(1);
    cluster.start_node(1);
    cluster.ready().await;
    until("the counts after a restart", async || {
        (counted(&cluster.nodes[1], "counted") == (count, bytes)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn what_is_not_an_operation_is_refused_as_such() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let type_of = |(status, body): (u16, Value)| (status, body["__type"].as_str().unwrap_or("").to_owned());
    let service = |name: &str| (400, format!("com.amazon.coral.service#{name}"));
    assert_eq!(type_of(node.dynamodb("Fly", "{}")), service("UnknownOperationException"));
    assert_eq!(type_of(node.dynamodb("Fly", "{")), service("SerializationException"));
    assert_eq!(type_of(node.dynamodb("ListTables", "[]")), service("SerializationException"));
    assert_eq!(type_of(node.dynamodb("ListTables", r#"{"Limit": "1"}"#)), service("SerializationException"));
    let (status, told) = node.dynamodb("ListTables", r#"{"Limit": 0}"#);
    let text = "1 validation error detected: Value '0' at 'limit' failed to satisfy constraint: Member must have value \
                greater than or equal to 1";
    assert_eq!((status, &told["message"]), (400, &json!(text)));
}

#[tokio::test]
async fn with_access_keys_all_apis_demand_them() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let run = |words: &[&str]| {
        let (status, told) =
            run_in(&node.data, &[words, &["--output", "json", "--endpoint", &node.address]].concat());
        (status.code(), told)
    };
    let (code, created) = run(&["key", "create"]);
    assert_eq!(code, Some(0), "{created}");
    let created: Value = serde_json::from_str(&created).expect("JSON");
    let text = |name: &str| created[name].as_str().expect("a text").to_owned();
    let (id, secret) = (text("accessKeyId"), text("secretAccessKey"));
    let (right, wrong) = (format!("{id}:{secret}"), format!("{id}:another"));

    for command in [&["table", "list"][..], &["key", "create"], &["cluster", "status"], &["trigger", "list"]]
    {
        let (code, told) = run(command);
        assert!(code == Some(2) && told.contains("the cluster has access keys"), "{command:?}: {told}");
        let (code, told) = run(&[command, &["--access-key", &wrong]].concat());
        assert!(code == Some(2) && told.contains("does not match the signature"), "{command:?}: {told}");
        let (code, told) = run(&[command, &["--access-key", &right]].concat());
        assert_eq!(code, Some(0), "{command:?}: {told}");
    }
    // The operator who has lost the key still has the machine.
    let data = node.data.to_str().expect("a path of ASCII");
    let (code, told) = run(&["key", "delete", &id, "--data", data]);
    assert_eq!(code, Some(0), "{told}");
}

#[tokio::test]
async fn a_node_that_was_away_knows_the_keys_it_missed() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client_of(0);
    cluster.kill(2);
    until("a key being made", async || client.create_access_key(Default::default()).await.ok()).await;
    cluster.start_node(2);
    // From its first answer on, the node accepts no signature that it cannot verify.
    let mut refused = 0;
    until("answers of the node that is back", async || {
        std::net::TcpStream::connect(&cluster.nodes[2].address).ok()?;
        let (status, told) = cluster.nodes[2].dynamodb("ListTables", "{}");
        assert_ne!(status, 200, "{told}");
        refused +=
            usize::from(told["__type"].as_str().is_some_and(|name| name.ends_with("SignatureException")));
        (refused > 5).then_some(())
    })
    .await;
}
