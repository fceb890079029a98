//! Stores in a new cluster one of everything that its version can store.
//!
//! A release that stores a new kind of thing adds it here, under a check of the version, and to `answers` or `resume`.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use watertable::client::SequenceNumber;

use super::answers::{MAPPINGS, audit_events};
use super::deployment::{Deployment, FUNCTION, key_in, list, text};
use crate::support::cluster::until;

pub const WEBHOOK: &str = "/webhook";
pub const INVOKE: &str = "/2015-03-31/functions/function/invocations";
pub const TRIGGER_SECRET: &str = "the-secret-of-the-trigger";
/// The consumers of the table `events`, with their starts.
pub const CONSUMERS: [(&str, &str); 3] =
    [("oldest", "trim-horizon"), ("copy", "snapshot"), ("newest", "latest")];

/// What the users of a cluster have stored elsewhere.
#[derive(Serialize, Deserialize)]
pub struct Saved {
    /// The paused trigger and the disabled event source mapping of the table `events`.
    pub trigger: String,
    pub mapping: String,
    /// The records of `events` that the trigger has given up.
    pub dead_letters: Vec<Value>,
    /// The records of `events` that no trigger or consumer has read, and the position before them.
    pub unread: Vec<Value>,
    pub position: String,
    pub iterators: Vec<Continuation>,
    /// A `LastEvaluatedKey` of the table `numbers`.
    pub page: Continuation,
    pub keys: Vec<SavedKey>,
    /// A committed `TransactWriteItems` request with a token.
    pub transaction: Option<Value>,
    /// When the item `later` of the table `expiring` expires.
    pub expiry_ms: Option<u64>,
    /// The records of the split table `halved` that its consumer `behind` has not read, parents first.
    pub unread_across_splits: Option<Vec<Value>>,
    /// The items in the backup `kept`, which is in the node's data directory.
    pub backed_up: Option<Vec<Value>>,
    /// The paused trigger that begins with a copy of the table `embedded`.
    pub copying_trigger: Option<String>,
}

/// A token, and the records or items after it.
#[derive(Serialize, Deserialize)]
pub struct Continuation {
    pub token: Value,
    pub rest: Vec<Value>,
}

/// An access key, and what it may do with the table `numbers`.
#[derive(Serialize, Deserialize)]
pub struct SavedKey {
    pub what: String,
    pub key: String,
    pub reads: bool,
    pub writes: bool,
}

pub async fn populate(nodes: &mut Deployment) -> Saved {
    trimmed_tables(nodes).await;
    item_types(nodes).await;
    table_options(nodes).await;
    stream_histories(nodes).await;
    let page = page_key(nodes).await;
    let (mut transaction, mut expiry_ms) = (None, None);
    if nodes.program.version >= (0, 2) {
        indexes(nodes).await;
        resource_policy(nodes).await;
        transaction = Some(commit_transaction(nodes).await);
        expiry_ms = Some(expiring_items(nodes).await);
    }
    let (mut unread_across_splits, mut backed_up) = (None, None);
    if nodes.program.version >= (0, 3) {
        unread_across_splits = Some(split_table(nodes).await);
        // A cluster, and an encrypted node, have an archive only if they are given one.
        if nodes.cluster.nodes.len() == 1 && !is_encrypted(nodes) {
            backed_up = Some(backup(nodes).await);
        }
    }
    let mut copying_trigger = None;
    if nodes.program.version >= (0, 5) {
        copying_trigger = Some(super::since_0_5::populate(nodes).await);
    }
    let (trigger, mapping) = triggers(nodes).await;
    let position = consumers(nodes).await;
    let iterators = iterators_and_unread_records(nodes).await;
    let records = nodes.records_of("events").await.concat();
    let with_prefix = |prefix| records.iter().filter(|it| id_of(it).starts_with(prefix)).cloned().collect();
    let (dead_letters, unread) = (with_prefix("poison"), with_prefix("unread"));
    wait_until_trimmed(nodes).await;
    let keys = access_keys(nodes);
    Saved {
        trigger,
        mapping,
        dead_letters,
        unread,
        position,
        iterators,
        page,
        keys,
        transaction,
        expiry_ms,
        unread_across_splits,
        backed_up,
        copying_trigger,
    }
}

/// Logs so many changes to the catalog that the node cuts its log. Then only the catalog's store knows the tables.
pub async fn cut_catalog_log(nodes: &Deployment) {
    let arn = nodes.active_table("numbers").await["TableArn"].take();
    while floor(nodes, |replica| replica["group"] == 0) == 0 {
        for round in 0..100 {
            let tags = json!([{ "Key": "round", "Value": round.to_string() }]);
            nodes.call("TagResource", json!({ "ResourceArn": arn, "Tags": tags })).await;
        }
    }
}

/// Nodes store audit events in batches. This causes a last one, and waits for it.
pub async fn flush_audit_events(nodes: &Deployment) {
    let arn = nodes.active_table("numbers").await["TableArn"].take();
    nodes.call("UntagResource", json!({ "ResourceArn": arn, "TagKeys": ["absent"] })).await;
    let is_last = |event: &mut Value| {
        event["operation"] == "UntagResource" && text(&event["resource"]).starts_with("table/numbers")
    };
    until("the last audit event", async || audit_events(nodes).pop_if(is_last)).await;
}

fn is_encrypted(nodes: &Deployment) -> bool {
    nodes.cluster.nodes[0].data.join("encryption.json").exists()
}

fn id_of(record: &Value) -> &str {
    text(&record["dynamodb"]["Keys"]["id"]["S"])
}

/// The lowest index at which the logs of some replicas are cut.
fn floor(nodes: &Deployment, selects: impl Fn(&Value) -> bool) -> u64 {
    let status = nodes.command("cluster status");
    let replicas = list(&status["answers"]).iter().flat_map(|answer| list(&answer["replicas"]));
    let floors = replicas.filter(|replica| selects(replica)).map(|replica| replica["floorIndex"].as_u64());
    floors.min().flatten().expect("a replica")
}

fn ten_types() -> Value {
    json!({
        "string": { "S": "Žluťoučký kůň 水 \u{1F4A7} \u{0}\"" },
        "number": { "N": "-9876543210987654321098765432109876.5432" },
        "binary": { "B": "AAH+/w==" },
        "boolean": { "BOOL": true },
        "null": { "NULL": true },
        "strings": { "SS": ["", "Z", "é"] },
        "numbers": { "NS": ["-1E-130", "0", "7", "9.9999E+125"] },
        "binaries": { "BS": ["", "AA==", "/w=="] },
        "list": { "L": [{ "N": "1" }, { "S": "" }, { "L": [{ "M": {} }] }] },
        "map": { "M": { "with.dot": { "BOOL": false }, "inner": { "M": { "empty": { "B": "" } } } } },
    })
}

fn with_key(mut item: Value, id: &str, at: &str) -> Value {
    (item["id"], item["at"]) = (json!({ "S": id }), json!({ "N": at }));
    item
}

/// An insert, a modification and a removal, then a batch: several changes in one log entry.
pub async fn change(nodes: &Deployment, table: &str, prefix: &str) {
    let key = |suffix: &str| json!({ "id": { "S": format!("{prefix}-{suffix}") } });
    nodes.put(table, key("updated")).await;
    nodes.put(table, key("deleted")).await;
    let update = json!({
        "TableName": table, "Key": key("updated"),
        "UpdateExpression": "SET price = :price", "ExpressionAttributeValues": { ":price": { "N": "2.5" } },
    });
    nodes.call("UpdateItem", update).await;
    nodes.call("DeleteItem", json!({ "TableName": table, "Key": key("deleted") })).await;
    put_batch(nodes, table, ["a", "b"].map(key)).await;
}

async fn put_batch(nodes: &Deployment, table: &str, items: impl IntoIterator<Item = Value>) {
    let puts: Vec<_> = items.into_iter().map(|item| json!({ "PutRequest": { "Item": item } })).collect();
    let response = nodes.call("BatchWriteItem", json!({ "RequestItems": { table: puts } })).await;
    assert_eq!(response["UnprocessedItems"], json!({}));
}

/// Tables whose logs are soon cut, so that only the item store has their items and their partitions' states.
async fn trimmed_tables(nodes: &Deployment) {
    let index = if nodes.program.version >= (0, 2) { "--local-index by-number=number:N" } else { "" };
    for table in ["trimmed", "trimmed-off", "reaped"] {
        nodes.command(&format!(
            "table create {table} --key id:S --sort at:N --stream NEW_IMAGE --retention 1s {index}"
        ));
        for at in ["1", "2", "3"] {
            nodes.put(table, with_key(ten_types(), "a", at)).await;
        }
    }
    nodes.command("stream disable trimmed-off");
    nodes.call("DeleteTable", json!({ "TableName": "reaped" })).await;
}

async fn wait_until_trimmed(nodes: &Deployment) {
    until("the logs being cut", async || {
        let streams = nodes.call("ListStreams", json!({})).await;
        let is_obsolete = |stream: &Value| ["trimmed-off", "reaped"].contains(&text(&stream["TableName"]));
        let is_trimmed = !list(&streams["Streams"]).iter().any(is_obsolete)
            && nodes.records_of("trimmed").await.concat().is_empty()
            && floor(nodes, |replica| text(&replica["tableName"]).starts_with("trimmed")) > 0;
        is_trimmed.then_some(())
    })
    .await;
}

async fn item_types(nodes: &Deployment) {
    nodes.command("table create types --key id:S --sort at:N --stream NEW_AND_OLD_IMAGES");
    let nested = (0..30).fold(json!({ "NULL": true }), |inner, _| json!({ "L": [inner] }));
    // Ciphertext does not compress, and the archives must stay small.
    let large = "large ".repeat(if is_encrypted(nodes) { 1000 } else { 68_000 });
    let writes = [
        ("-1E+20", ten_types()),
        ("-1E+20", json!({ "replaces": { "S": "all ten" } })),
        ("0", json!({ "nested": nested })),
        ("0.001", json!({ "large": { "S": large } })),
        ("12345678901234567890123456789012345678", ten_types()),
    ];
    for (at, item) in writes {
        nodes.put("types", with_key(item, "a", at)).await;
    }
}

async fn table_options(nodes: &Deployment) {
    let table = json!({
        "TableName": "binaries",
        "KeySchema": [{ "AttributeName": "id", "KeyType": "HASH" }, { "AttributeName": "at", "KeyType": "RANGE" }],
        "AttributeDefinitions": [
            { "AttributeName": "id", "AttributeType": "B" }, { "AttributeName": "at", "AttributeType": "B" },
        ],
        "ProvisionedThroughput": { "ReadCapacityUnits": 10, "WriteCapacityUnits": 20 },
        "TableClass": "STANDARD_INFREQUENT_ACCESS",
        "Tags": [{ "Key": "team", "Value": "storage" }, { "Key": "removed", "Value": "soon" }],
    });
    nodes.call("CreateTable", table).await;
    let arn = nodes.active_table("binaries").await["TableArn"].take();
    nodes.call("TagResource", json!({ "ResourceArn": arn, "Tags": [{ "Key": "empty", "Value": "" }] })).await;
    nodes.call("UntagResource", json!({ "ResourceArn": arn, "TagKeys": ["removed"] })).await;
    let throughput = json!({ "ReadCapacityUnits": 30, "WriteCapacityUnits": 15 });
    for (option, value) in [("ProvisionedThroughput", throughput), ("DeletionProtectionEnabled", true.into())]
    {
        nodes.call("UpdateTable", json!({ "TableName": "binaries", option: value })).await;
        nodes.active_table("binaries").await;
    }
    // The last keys are the longest: 2,048 and 1,024 zeros.
    let longest = ("AAAA".repeat(682) + "AAA=", "AAAA".repeat(341) + "AA==");
    for (id, at) in [("AP8=", "AA=="), ("AP8=", "AAA="), ("AP8=", "/w=="), (&*longest.0, &*longest.1)] {
        nodes.put("binaries", json!({ "id": { "B": id }, "at": { "B": at } })).await;
    }
}

/// `switched` has had a stream of each view type.
async fn stream_histories(nodes: &Deployment) {
    nodes.command("table create switched --key id:S");
    for view in ["KEYS_ONLY", "OLD_IMAGE", "NEW_IMAGE", "NEW_AND_OLD_IMAGES"] {
        if view != "KEYS_ONLY" {
            nodes.command("stream disable switched");
        }
        nodes.put("switched", json!({ "id": { "S": format!("off-before-{view}") } })).await;
        nodes.command(&format!("stream enable switched --view {view}"));
        change(nodes, "switched", view).await;
    }
    for table in ["deleted", "recreated"] {
        nodes.command(&format!("table create {table} --key id:S --stream NEW_AND_OLD_IMAGES"));
        change(nodes, table, "first").await;
        nodes.call("DeleteTable", json!({ "TableName": table })).await;
        let request = json!({ "TableName": table });
        until("the deletion", async || nodes.try_call("DescribeTable", &request).await.err()).await;
    }
    nodes.command("table create recreated --key id:S --stream KEYS_ONLY");
    change(nodes, "recreated", "second").await;
}

async fn page_key(nodes: &Deployment) -> Continuation {
    nodes.command("table create numbers --key id:N --partitions 2");
    let ids = ["-1.5", "0", "1E-100", "2", "10", "1E+100"];
    put_batch(nodes, "numbers", ids.map(|id| json!({ "id": { "N": id } }))).await;
    let mut request = json!({ "TableName": "numbers", "ConsistentRead": true, "Limit": 2 });
    let token = nodes.call("Scan", request.clone()).await["LastEvaluatedKey"].take();
    request["ExclusiveStartKey"] = token.clone();
    Continuation { token, rest: nodes.scan(request).await }
}

async fn indexes(nodes: &Deployment) {
    nodes.command(
        "table create indexed --key id:S --sort at:N --index by-color=color:S,at:N --index dropped=size:N \
         --local-index by-size=size:N",
    );
    for (id, at, color) in [("a", "1", "red"), ("a", "2", "red"), ("a", "2", "blue"), ("b", "1", "green")] {
        let item =
            json!({ "color": { "S": color }, "size": { "N": color.len().to_string() }, "note": { "S": id } });
        nodes.put("indexed", with_key(item, id, at)).await;
    }
    nodes.put("indexed", with_key(json!({}), "in-no-index", "1")).await;
    nodes.command("table index add indexed by-note=note:S/color");
    nodes.command("table index delete indexed dropped");
    let request = json!({ "TableName": "indexed", "IndexName": "by-color" });
    until("the index following", async || (nodes.scan(request.clone()).await.len() == 3).then_some(())).await;
}

async fn resource_policy(nodes: &Deployment) {
    let arn = nodes.active_table("binaries").await["TableArn"].take();
    let statement =
        json!({ "Effect": "Deny", "Principal": "*", "Action": "dynamodb:DeleteItem", "Resource": arn });
    let policy = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
    nodes.call("PutResourcePolicy", json!({ "ResourceArn": arn, "Policy": policy })).await;
}

/// Increments a counter in each of two tables.
async fn commit_transaction(nodes: &Deployment) -> Value {
    let increments = ["switched", "recreated"].map(|table| {
        json!({ "Update": {
            "TableName": table, "Key": { "id": { "S": "counter" } },
            "UpdateExpression": "ADD commits :one", "ExpressionAttributeValues": { ":one": { "N": "1" } },
        } })
    });
    let request = json!({ "ClientRequestToken": "recorded", "TransactItems": increments });
    nodes.call("TransactWriteItems", request.clone()).await;
    request
}

async fn expiring_items(nodes: &Deployment) -> u64 {
    nodes.command("table create expiring --key id:S --stream OLD_IMAGE");
    nodes.command("table ttl expiring expires");
    let now = nodes.shim.now_ms() / 1000;
    for (id, expires) in [("expired", now - 60), ("later", now + 3600), ("much-later", now + 86_400)] {
        nodes.put("expiring", json!({ "id": { "S": id }, "expires": { "N": expires.to_string() } })).await;
    }
    let request = json!({ "TableName": "expiring", "ConsistentRead": true });
    until("an item expiring", async || (nodes.scan(request.clone()).await.len() == 2).then_some(())).await;
    (now + 3600) * 1000
}

/// Writes the next version of each item of `halved`, and waits until its global index has them.
pub async fn write_halved(nodes: &Deployment, round: &str) {
    let item = |n| json!({ "id": { "S": format!("item-{n}") }, "round": { "S": round } });
    put_batch(nodes, "halved", (0..6).map(item)).await;
    let request = json!({ "TableName": "halved", "IndexName": "by-round" });
    until("the index following", async || {
        let entries = nodes.scan(request.clone()).await;
        (entries.len() == 6 && entries.iter().all(|entry| entry["round"]["S"] == round)).then_some(())
    })
    .await;
}

/// Three generations of partitions and shards, with a consumer that is in the first. Returns the records after it.
async fn split_table(nodes: &mut Deployment) -> Vec<Value> {
    nodes.command("table create halved --key id:S --stream NEW_AND_OLD_IMAGES --index by-round=round:S");
    write_halved(nodes, "read").await;
    nodes.command("consumer read halved behind --from trim-horizon --limit 6");
    let shards = nodes.records_of("halved").await;
    until("the consumer storing its position", async || {
        is_at_end(&nodes.command("consumer describe halved behind"), &shards).then_some(())
    })
    .await;
    for partitions in [2, 3] {
        write_halved(nodes, &format!("before-{partitions}")).await;
        nodes.command(&format!("table split halved --partitions {partitions}"));
    }
    write_halved(nodes, "after").await;
    nodes.wait_until_level().await;
    nodes.records_of("halved").await.concat().split_off(6)
}

/// Returns the items in the backup. The table keeps changing, and has point-in-time recovery.
async fn backup(nodes: &Deployment) -> Vec<Value> {
    nodes.command("table create archived --key id:S");
    nodes.command("backup enable archived");
    change(nodes, "archived", "kept").await;
    nodes.command("backup create archived kept");
    let items = nodes.scan(json!({ "TableName": "archived", "ConsistentRead": true })).await;
    change(nodes, "archived", "later").await;
    items
}

/// Returns the ids of the trigger and of the mapping that have read `events`.
async fn triggers(nodes: &Deployment) -> (String, String) {
    nodes.command("table create events --key id:S --stream NEW_AND_OLD_IMAGES --partitions 2 --retention 6h");
    let create = |arguments: &str| {
        text(&nodes.command(&format!("trigger create {arguments}"))["triggerId"]).to_owned()
    };
    let trigger = create(&format!(
        "events http://{FUNCTION}{WEBHOOK} --from trim-horizon --batch-size 1 --parallel 2 --retries 0 --bisect \
         --max-age 2h --on-failure table:failures --secret {TRIGGER_SECRET} --filter '{}'",
        json!({ "eventName": ["INSERT"] })
    ));
    let idle = create(&format!("switched http://{FUNCTION}/idle --paused --tumbling 30s --report-failures"));
    nodes.command(&format!("trigger update {idle} --window 2s --call-timeout 7s"));
    nodes.command(&format!("trigger rewind {idle} --to trim-horizon"));
    nodes.command(&format!(
        "trigger delete {}",
        create(&format!("switched http://{FUNCTION}/deleted --paused"))
    ));
    let mut mapping = json!({
        "FunctionName": format!("http://{FUNCTION}{INVOKE}"),
        "EventSourceArn": nodes.active_table("events").await["LatestStreamArn"],
        "StartingPosition": "TRIM_HORIZON", "BatchSize": 1, "MaximumRetryAttempts": 0,
    });
    if nodes.program.version >= (0, 2) {
        mapping["Tags"] = json!({ "team": "functions" });
    }
    let mapping = text(&nodes.lambda("POST", MAPPINGS, Some(mapping)).await["UUID"]).to_owned();
    for n in 0..2 {
        nodes
            .put("events", json!({ "id": { "S": format!("poison-{n}") }, "poison": { "NULL": true } }))
            .await;
    }
    put_batch(nodes, "events", (0..6).map(|n| json!({ "id": { "S": format!("read-{n}") } }))).await;
    pause_at_end(nodes, &trigger, &mapping).await;
    (trigger, mapping)
}

/// Pauses the trigger and the mapping of `events` once they have stored that they are at the end of its stream.
pub async fn pause_at_end(nodes: &Deployment, trigger: &str, mapping: &str) {
    for id in [trigger, mapping] {
        wait_until_at_end(nodes, &format!("trigger describe {id}")).await;
    }
    nodes.command(&format!("trigger pause {trigger}"));
    nodes.lambda("PUT", &format!("{MAPPINGS}{mapping}"), Some(json!({ "Enabled": false }))).await;
}

/// Waits until the reader of `events` that a command describes has no members, and is at the end of every shard.
pub async fn wait_until_at_end(nodes: &Deployment, describe: &str) {
    let shards = nodes.records_of("events").await;
    until(&format!("{describe} showing the end"), async || {
        is_at_end(&nodes.command(describe), &shards).then_some(())
    })
    .await;
}

fn is_at_end(reader: &Value, shards: &[Vec<Value>]) -> bool {
    let is_past = |(shard, records): (&Value, &Vec<Value>)| {
        is_after(shard, records.last().expect("a record")) && shard["phase"] != "COPY"
    };
    list(&reader["shards"]).iter().zip(shards).filter(|pair| is_past(*pair)).count() == shards.len()
        && reader["members"].as_array().is_none_or(Vec::is_empty)
}

/// Whether a reader's position in a shard, which is the next number to read, is after a record.
pub fn is_after(shard: &Value, record: &Value) -> bool {
    let number = |value: &Value| value.as_str().map(SequenceNumber::new);
    number(&shard["sequenceNumber"]) > number(&record["dynamodb"]["SequenceNumber"])
}

/// Returns the position that they have all reached.
async fn consumers(nodes: &Deployment) -> String {
    let shards = nodes.records_of("events").await;
    for (name, start) in CONSUMERS.into_iter().chain([("deleted", "trim-horizon")]) {
        until(&format!("the consumer {name} reaching the end"), async || {
            nodes.command(&format!("consumer read events {name} --from {start} --until-idle"));
            is_at_end(&nodes.command(&format!("consumer describe events {name}")), &shards).then_some(())
        })
        .await;
    }
    nodes.command("consumer delete events deleted");
    text(&nodes.command("consumer describe events oldest")["position"]).to_owned()
}

/// For each shard: iterators at its start, before its unread records, and in the middle of their log entry.
async fn iterators_and_unread_records(nodes: &mut Deployment) -> Vec<Continuation> {
    nodes.wait_until_level().await;
    let mut tokens = Vec::new();
    for shard in nodes.shards(&nodes.active_table("events").await["LatestStreamArn"]).await {
        tokens.extend([nodes.iterator(&shard, "TRIM_HORIZON").await, nodes.iterator(&shard, "LATEST").await]);
    }
    put_batch(nodes, "events", (0..6).map(|n| json!({ "id": { "S": format!("unread-{n}") } }))).await;
    nodes.wait_until_level().await;
    let mut iterators = Vec::new();
    for token in tokens {
        let mut page = nodes.call("GetRecords", json!({ "ShardIterator": token, "Limit": 1 })).await;
        for token in [token, page["NextShardIterator"].take()] {
            iterators.push(Continuation { rest: nodes.records(token.clone()).await, token });
        }
    }
    iterators
}

fn access_keys(nodes: &mut Deployment) -> Vec<SavedKey> {
    nodes.key = Some(key_in(&nodes.command("key create")));
    let mut keys = Vec::new();
    let mut save = |what: &str, line: &str, reads, writes| {
        let output = nodes.command(line);
        keys.push(SavedKey { what: what.to_owned(), key: key_in(&output), reads, writes });
        text(&output["accessKeyId"]).to_owned()
    };
    save("an unrestricted key", "key create", true, true);
    nodes.command(&format!("key delete {}", save("a deleted key", "key create", false, false)));
    if nodes.program.version >= (0, 2) {
        save("a key for another table", "key create other --table types", false, false);
        save("the former secret of a read-only key", "key create reports --read-only", true, false);
        save("the new secret of a read-only key", "key rotate reports", true, false);
        nodes.command(&format!("key disable {}", save("a disabled key", "key create", false, false)));
    }
    keys
}
