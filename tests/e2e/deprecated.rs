//! What scripts and dashboards of version 0.1 rely on. The expected values are those that 0.1 gives.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use watertable::access::{Credentials, Unsigned};

use crate::support::cluster::{Cluster, Node, until};
use crate::support::function::{Function, Reply};
use crate::support::program::{Output, patient, run};

/// Members whose values differ from run to run.
const VARYING: &str = "Address ClockOffsetMillis ClusterId CreatedMillis FailedAt FailureId ItemsDiskBytes LagMillis \
    LastErrorMillis LogDiskBytes NowMillis OldestMillis Position Reads Record SequenceNumber ShardId StreamArn \
    StreamLagEntries StreamRecords Target Term TriggerId UpdatedMillis Version";

/// Replaces what varies by the name of its type.
fn masked(value: &Value) -> Value {
    let member = |(name, value): (&String, &Value)| match value {
        Value::String(_) if VARYING.split(' ').any(|varying| varying == name) => {
            (name.clone(), json!("string"))
        }
        Value::Number(_) if VARYING.split(' ').any(|varying| varying == name) => {
            (name.clone(), json!("number"))
        }
        _ => (name.clone(), masked(value)),
    };
    match value {
        Value::Object(members) => members.iter().map(member).collect(),
        Value::Array(values) => values.iter().map(masked).collect(),
        _ => value.clone(),
    }
}

/// Calls an operation of 0.1 with an access key; returns the status and the body.
#[expect(clippy::disallowed_methods, reason = "a real node checks the time of the signature")]
fn call_as(node: &Node, key: &str, operation: &str, request: &Value) -> (u16, Value) {
    let (target, body) = (format!("Watertable_V1.{operation}"), request.to_string());
    let unsigned = Unsigned {
        region: "us-east-1",
        service: "dynamodb",
        method: "POST",
        path: "/",
        host: &node.address,
        headers: &[("x-amz-target", &target)],
        body: Some(body.as_bytes()),
    };
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as u64;
    let (date, signature) = key.parse::<Credentials>().expect("a key").sign_request(&unsigned, now_ms);
    let headers = format!(
        "Content-Type: application/x-amz-json-1.0\r\nX-Amz-Target: {target}\r\nX-Amz-Date: {date}\r\n\
         Authorization: {signature}\r\n"
    );
    let response = node.request("POST / HTTP/1.1", &headers, &body);
    let (head, body) = response.split_once("\r\n\r\n").expect("a response of HTTP");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
    (status, serde_json::from_str(body).expect("JSON"))
}

fn call(node: &Node, operation: &str, request: &Value) -> Value {
    let (status, response) = call_as(node, "any:any", operation, request);
    assert_eq!(status, 200, "{operation}: {response}");
    response
}

/// Whether a response has all its lags and ages. A node gives `null` for those that it cannot measure in time.
fn is_measured(value: &Value) -> bool {
    match value {
        Value::Object(members) => members.iter().all(|(name, value)| match name.as_str() {
            "LagMillis" | "OldestMillis" => !value.is_null(),
            _ => is_measured(value),
        }),
        Value::Array(values) => values.iter().all(is_measured),
        _ => true,
    }
}

/// Repeats a call that changes nothing until its response [`is_measured`], and masks that.
async fn measured(node: &Node, operation: &str, request: &Value) -> Value {
    let look = async || Some(call(node, operation, request)).filter(is_measured);
    masked(&until(&format!("{operation} having its lags"), look).await)
}

/// The name of the exception that a call gets.
fn refusal(node: &Node, key: &str, operation: &str, request: &Value) -> String {
    let (status, response) = call_as(node, key, operation, request);
    assert_eq!(status, 400, "{operation}: {response}");
    response["__type"].as_str().and_then(|name| name.rsplit('#').next()).expect("an exception").to_owned()
}

/// Runs a command, which must succeed, with words that have no spaces.
fn script(node: &Node, line: &str, stdin: &str) -> Output {
    let output = run(patient().args(line.split(' ')).args(["--endpoint", &node.address]), stdin);
    assert!(output.status.success(), "{line}: {output:?}");
    output
}

/// A node with the table `orders`, which has one partition, a stream and one item.
async fn with_orders() -> Cluster {
    let cluster = Cluster::start(1).await;
    script(&cluster.nodes[0], "table create orders --key id:S --stream NEW_IMAGE --partitions 1", "");
    script(&cluster.nodes[0], r#"item put orders {"id":"a"}"#, "");
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn triggers_are_managed_with_the_calls_of_0_1() {
    let cluster = with_orders().await;
    let node = &cluster.nodes[0];
    script(node, "table create failures --key TriggerId:S --sort FailureId:S --partitions 1", "");
    let failing = Function::serve("/failing", |_| Reply::Status(500, String::new())).await;
    let working = Function::serve("/working", |_| Reply::ok()).await;
    let settings = json!({
        "BatchSize": 7, "MaximumBatchingWindowMillis": 1, "ParallelizationFactor": 2, "MaximumRetryAttempts": 0,
        "MaximumRecordAgeSeconds": 3600, "BisectBatchOnFunctionError": true, "ReportBatchItemFailures": false,
        "TumblingWindowSeconds": 0, "Filters": [r#"{"eventName":["INSERT"]}"#], "OnFailure": "table:failures",
        "TimeoutMillis": 20000,
    });
    let mut request = settings.clone();
    let others = json!({
        "TableName": "orders", "Target": failing.url, "StartingPosition": "TRIM_HORIZON", "Enabled": false, "Secret": "hush",
    });
    request.as_object_mut().expect("an object").extend(others.as_object().expect("an object").clone());
    let created = until("a new trigger having its lag", async || {
        let created = call(node, "CreateTrigger", &request);
        if !is_measured(&created) {
            call(node, "DeleteTrigger", &json!({ "TriggerId": created["Trigger"]["TriggerId"] }));
        }
        Some(created).filter(is_measured)
    })
    .await;
    let trigger = json!({
        "TriggerId": "string", "TableName": "orders", "Target": "string", "State": "Disabled", "Settings": settings,
        "CreatedMillis": "number", "UpdatedMillis": "number", "LastResult": "No records processed",
        "Shards": [{ "ShardId": "string", "Attempts": 0, "LagMillis": "number", "Done": false }],
    });
    assert_eq!(masked(&created), json!({ "Trigger": trigger }));
    let id = &created["Trigger"]["TriggerId"];
    let of_trigger = json!({ "TriggerId": id });
    assert_eq!(measured(node, "DescribeTrigger", &of_trigger).await, json!({ "Trigger": trigger }));
    assert_eq!(
        measured(node, "ListTriggers", &json!({ "TableName": "orders" })).await,
        json!({ "Triggers": [trigger] })
    );
    assert!(
        call(node, "TestTrigger", &of_trigger)["Error"].as_str().is_some_and(|error| error.contains("500"))
    );

    let resumed = call(node, "UpdateTrigger", &json!({ "TriggerId": id, "Enabled": true, "BatchSize": 9 }));
    assert_eq!(
        (&resumed["Trigger"]["State"], &resumed["Trigger"]["Settings"]["BatchSize"]),
        (&json!("Enabled"), &json!(9))
    );
    let failures = until("a dead letter", async || {
        Some(call(node, "ListFailures", &of_trigger)).filter(|listed| listed["Failures"] != json!([]))
    })
    .await;
    let failure = json!({
        "FailureId": "string", "ShardId": "string", "SequenceNumber": "string", "Condition": "RetryAttemptsExhausted",
        "Attempts": 1, "Error": failures["Failures"][0]["Error"].as_str().expect("a reason"), "FailedAt": "string",
        "Record": "string",
    });
    assert_eq!(masked(&failures), json!({ "Failures": [failure], "LastFailureId": null }));

    call(node, "UpdateTrigger", &json!({ "TriggerId": id, "Target": working.url, "Enabled": false }));
    assert_eq!(call(node, "TestTrigger", &of_trigger), json!({ "Error": null }));
    let redriven = call(node, "RedriveTrigger", &json!({ "TriggerId": id, "Limit": 10 }));
    assert_eq!(redriven, json!({ "Redriven": 1, "Failed": 0, "LastFailureId": null, "Error": null }));
    let rewound = call(node, "RewindTrigger", &json!({ "TriggerId": id, "StartingPosition": "LATEST" }));
    assert_eq!(masked(&rewound)["Trigger"]["Shards"][0]["SequenceNumber"], "string");

    let wrong = |operation, request: Value| refusal(node, "any:any", operation, &request);
    assert_eq!(
        wrong("RewindTrigger", json!({ "TriggerId": id, "StartingPosition": "SOON" })),
        "ValidationException"
    );
    assert_eq!(wrong("UpdateTrigger", json!({ "TriggerId": id, "Colour": 1 })), "ValidationException");
    assert_eq!(wrong("GetTrigger", of_trigger.clone()), "UnknownOperationException");
    assert_eq!(call(node, "DeleteTrigger", &of_trigger), json!({}));
    assert_eq!(wrong("DescribeTrigger", of_trigger), "ResourceNotFoundException");
}

#[tokio::test]
async fn the_cluster_and_its_consumers_are_described_with_the_calls_of_0_1() {
    let cluster = with_orders().await;
    let node = &cluster.nodes[0];
    let counters = json!({
        "Writes": 1, "WritesRejected": 0, "WritesUnavailable": 0, "WritesUnknown": 0, "Reads": "number",
        "StreamRecords": "number", "LogDiskBytes": "number", "ItemsDiskBytes": "number", "StreamLagEntries": "number",
    });
    let status = json!({
        "ClusterId": "string", "NodeId": 1, "CatalogLeader": 1, "Version": "string", "NowMillis": "number",
        "Nodes": [{
            "NodeId": 1, "Address": "string", "Zone": "", "Alive": true, "Leads": 1, "Replicas": 1,
            "ClockOffsetMillis": "number", "Counters": counters,
        }],
    });
    assert_eq!(masked(&call(node, "GetClusterStatus", &json!({}))), status);

    script(node, "consumer read orders shipping --from trim-horizon --limit 1", "");
    let partition = json!({
        "PartitionId": 1, "HashStart": "0000000000000000", "HashEnd": "ffffffffffffffff", "Leader": 1, "Term": "number",
        "Replicas": [1], "Shards": [{ "StreamArn": "string", "ShardId": "string", "Open": true, "OldestMillis": "number" }],
    });
    assert_eq!(
        measured(node, "DescribePartitions", &json!({ "TableName": "orders" })).await,
        json!({ "TableName": "orders", "RetentionMillis": 86_400_000, "Partitions": [partition] })
    );

    let of_consumer = json!({ "TableName": "orders", "Name": "shipping" });
    let described = until("the member having left its position", async || {
        let described = call(node, "DescribeConsumer", &of_consumer);
        let consumer = &described["Consumer"];
        (consumer["Members"] == json!([]) && consumer["Shards"][0]["LagMillis"] == 0).then_some(described)
    })
    .await;
    let consumer = json!({
        "Name": "shipping", "TableName": "orders", "StartingPosition": "TRIM_HORIZON", "CreatedMillis": "number",
        "Members": [], "LagMillis": "number", "AtRisk": false, "Position": "string",
        "Shards": [{
            "StreamArn": "string", "ShardId": "string", "Phase": "Stream", "SequenceNumber": "string", "LagMillis": "number",
        }],
    });
    assert_eq!(masked(&described), json!({ "Consumer": consumer }));
    assert_eq!(measured(node, "ListConsumers", &json!({})).await, json!({ "Consumers": [consumer] }));
    assert_eq!(call(node, "DeleteConsumer", &of_consumer), json!({}));
    assert_eq!(call(node, "ListConsumers", &json!({})), json!({ "Consumers": [] }));
}

#[tokio::test]
async fn the_calls_of_0_1_need_the_rights_of_their_replacements() {
    let cluster = with_orders().await;
    let node = &cluster.nodes[0];
    let function = Function::serve("/", |_| Reply::ok()).await;
    let create = json!({ "TableName": "orders", "Target": function.url, "Enabled": false });
    let of_trigger = json!({ "TriggerId": call(node, "CreateTrigger", &create)["Trigger"]["TriggerId"] });
    let admin = script(node, "key create admin --quiet", "").stdout.trim().to_owned();
    let policy = cluster.root().join("policy.json");
    let actions = ["lambda:GetEventSourceMapping", "dynamodb:GetRecords"];
    let statement = json!({ "Effect": "Allow", "Action": actions, "Resource": "*" });
    std::fs::write(&policy, json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string())
        .expect("a file");
    let line = format!("key create watcher --quiet --policy {} --access-key {admin}", policy.display());
    let watcher = script(node, &line, "").stdout.trim().to_owned();

    assert_eq!(refusal(node, "any:any", "DescribeTrigger", &of_trigger), "UnrecognizedClientException");
    assert_eq!(call_as(node, &watcher, "DescribeTrigger", &of_trigger).0, 200);
    let of_consumer = json!({ "TableName": "orders", "Name": "shipping" });
    for (operation, request) in [
        ("CreateTrigger", &create),
        ("DeleteTrigger", &of_trigger),
        ("DescribeConsumer", &of_consumer),
        ("DescribePartitions", &json!({ "TableName": "orders" })),
        ("GetClusterStatus", &json!({})),
    ] {
        assert_eq!(refusal(node, &watcher, operation, request), "AccessDeniedException", "{operation}");
    }
    assert_eq!(call_as(node, &admin, "DeleteTrigger", &of_trigger), (200, json!({})));
}

#[tokio::test]
async fn scripts_of_0_1_load_and_delete() {
    let mut cluster = Cluster::unstarted(1).await;
    cluster.nodes[0].flags = ["--log", "info,fjall,unheard_of"].map(str::to_owned).into();
    cluster.start_all().await;
    let node = &cluster.nodes[0];
    let load = |lines: &str| {
        let file = cluster.root().join("items.jsonl");
        std::fs::write(&file, lines).expect("a file");
        let line = format!(
            "load {} --table made --key id:S --partitions 1 --last-wins --output json",
            file.display()
        );
        let loaded: Value = serde_json::from_str(&script(node, &line, "").stdout).expect("JSON");
        ["items", "batches", "doubles"].map(|member| loaded[member].as_u64().expect("a count"))
    };
    assert_eq!(load(""), [0, 0, 0]);
    assert!(script(node, "table list", "").stdout.contains("made"), "an empty file creates the table");
    assert_eq!(load("{\"id\":\"a\"}\n{\"id\":\"b\"}\n"), [2, 1, 0]);
    assert!(matches!(load("{\"id\":\"a\",\"n\":1}\n{\"id\":\"a\",\"n\":2}\n"), [2, _, 1]));
}
