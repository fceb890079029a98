//! The product's own operations in JSON, as the console uses them.

use serde_json::{Value, json};

use super::triggers::create_table;
use crate::support::cluster::Cluster;
use crate::support::function::{Function, Reply};

#[tokio::test]
async fn triggers_are_managed_in_json() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    create_table(&client, &cluster, "json", 2).await;
    let function = Function::serve("/hook", |_| Reply::ok()).await;
    let node = &cluster.nodes[0];
    let ask = |operation: &str, body: Value| node.dynamodb(operation, &body.to_string());
    let (status, trigger) = ask(
        "Triggers.CreateTrigger",
        json!({
            "tableName": "json",
            "target": function.url,
            "enabled": false,
            "settings": { "batchSize": 7, "filters": { "patterns": ["{\"eventName\":[\"INSERT\"]}"] } },
        }),
    );
    assert_eq!(status, 200, "{trigger}");
    assert_eq!((&trigger["enabled"], &trigger["settings"]["batchSize"]), (&json!(false), &json!(7)));
    assert_eq!(trigger["shards"].as_array().map(Vec::len), Some(2));
    let id = trigger["triggerId"].clone();
    let with = |settings: Value| json!({"tableName": "json", "target": function.url, "settings": settings});
    for (wrong, message) in [
        (with(json!({"BatchSize": 7})), "'BatchSize'"),
        (with(json!({"batchSize": 0})), "BatchSize must be from 1 to 10000, not 0"),
        (with(json!({"maximumRetryAttempts": -2})), "must not be below -1"),
        (json!({"tableName": "json", "target": "ftp://a"}), "Target must begin with http:// or https://"),
        (json!({"tableName": "json"}), "Target must begin with http:// or https://"),
        (
            json!({
                "tableName": "json", "target": function.url, "startingPosition": "STARTING_POSITION_AT_TIMESTAMP"
            }),
            "StartingTimestampMillis",
        ),
    ] {
        let (status, refused) = ask("Triggers.CreateTrigger", wrong);
        assert_eq!(status, 400);
        let text = refused["message"].as_str().expect("a message");
        assert!(text.contains(message), "{text}");
    }
    let (_, listed) = ask("Triggers.ListTriggers", json!({}));
    assert_eq!(listed["triggers"].as_array().map(Vec::len), Some(1), "nothing that was refused is there");
    let (status, updated) = ask(
        "Triggers.UpdateTrigger",
        json!({"triggerId": id, "enabled": true, "settings": {"maximumRetryAttempts": 3}}),
    );
    assert_eq!((status, &updated["enabled"]), (200, &json!(true)), "{updated}");
    assert_eq!(updated["settings"]["batchSize"], 7, "what is not said stays");
    let listed = ask("Triggers.ListFailures", json!({"triggerId": id}));
    assert_eq!(listed, (200, json!({"failures": []})), "the limit implies a failure table");
    let (_, status) = ask("Cluster.GetClusterStatus", json!({"counters": true}));
    assert_eq!(status["nodes"][0]["alive"], true);
    assert!(status["nodes"][0]["counters"]["writes"].is_u64());
    let (_, partitions) = ask("Tables.DescribePartitions", json!({"tableName": "json"}));
    assert_eq!(partitions["partitions"][0]["partition"]["firstHash"], 0);
    assert_eq!(partitions["partitions"][1]["partition"]["lastHash"], u64::MAX);
    assert_eq!(partitions["partitions"][0]["shards"][0]["open"], true);
    assert_eq!(ask("Triggers.DeleteTrigger", json!({"triggerId": id})).0, 200);
    let (status, missing) = ask("Triggers.GetTrigger", json!({"triggerId": id}));
    assert_eq!(status, 400);
    assert!(missing["__type"].as_str().is_some_and(|kind| kind.ends_with("#ResourceNotFoundException")));
    assert_eq!(ask("AccessKeys.ListAccessKeys", json!({})).0, 400, "keys are not managed from here");
}
