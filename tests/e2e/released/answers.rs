//! Everything that can be read from a cluster without changing it, as one JSON object: a member for each request.

use base16ct::HexDisplay;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::deployment::{Deployment, list, text};
use crate::support::cluster::until;

pub const MAPPINGS: &str = "/2015-03-31/event-source-mappings/";

/// A longer string is replaced by its digest, so that the recorded files stay readable.
const STRING_BYTES_MAX: usize = 1000;

/// Before 0.6, the scans show the replicas of the entry node. These must be level.
pub async fn collect(nodes: &Deployment) -> Value {
    let mut answers = json!({ "ListTables": nodes.call("ListTables", json!({})).await });
    for table in list(&answers["ListTables"]["TableNames"]).to_vec() {
        add_table(nodes, text(&table), &mut answers).await;
    }
    add_streams(nodes, &mut answers).await;
    add_feeds(nodes, &mut answers).await;
    answers["key list"] = nodes.command("key list");
    abbreviate(&mut answers);
    answers
}

async fn add_table(nodes: &Deployment, name: &str, answers: &mut Value) {
    let table = nodes.active_table(name).await;
    let (by_name, by_arn) = (json!({ "TableName": name }), json!({ "ResourceArn": table["TableArn"] }));
    answers[format!("Scan {name}")] = json!({ "Items": nodes.scan(by_name.clone()).await });
    for index in indexes(&table).map(|index| text(&index["IndexName"])) {
        let entries = nodes.scan(json!({ "TableName": name, "IndexName": index })).await;
        answers[format!("Scan {name} {index}")] = json!({ "Items": entries });
    }
    for index in table["VectorIndexes"].as_array().into_iter().flatten() {
        let index = text(&index["IndexName"]);
        answers[format!("SearchVectors {name} {index}")] = super::since_0_5::search(nodes, name, index).await;
    }
    answers[format!("DescribeTimeToLive {name}")] = nodes.call("DescribeTimeToLive", by_name).await;
    answers[format!("ListTagsOfResource {name}")] = nodes.call("ListTagsOfResource", by_arn.clone()).await;
    if let Ok(policy) = nodes.try_call("GetResourcePolicy", &by_arn).await {
        answers[format!("GetResourcePolicy {name}")] = policy;
    }
    add_descriptions(nodes, name, answers).await;
}

fn indexes(table: &Value) -> impl Iterator<Item = &Value> {
    ["GlobalSecondaryIndexes", "LocalSecondaryIndexes"]
        .into_iter()
        .filter_map(|kind| table[kind].as_array())
        .flatten()
}

/// A node leaves out the sizes that it cannot measure in time, and estimates them after a split. So this waits until they
/// are those of the scans in `answers`.
async fn add_descriptions(nodes: &Deployment, name: &str, answers: &mut Value) {
    let count = |scanned: &str| list(&answers[format!("Scan {scanned}")]["Items"]).len();
    let of_index = |index: &Value| count(&format!("{name} {}", text(index)));
    let (mut table, described) =
        until(&format!("the sizes of {name} being those of its scans"), async || {
            let table = nodes.active_table(name).await;
            let described = nodes.command(&format!("table describe {name}"));
            let mut listed = described["indexes"].as_array().into_iter().flatten();
            let is_measured = table["ItemCount"] == count(name)
                && indexes(&table).all(|index| index["ItemCount"] == of_index(&index["IndexName"]))
                && table["VectorIndexes"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .all(|index| index["ItemCount"] == count(name))
                && listed.all(|index| index["entries"] == of_index(&index["indexName"]));
            is_measured.then_some((table, described))
        })
        .await;
    // Their order has no meaning, and 0.2 changed it.
    table["AttributeDefinitions"].as_array_mut().expect("an array").sort_by_key(Value::to_string);
    answers[format!("table describe {name}")] = described;
    answers[format!("DescribeTable {name}")] = table;
}

async fn add_streams(nodes: &Deployment, answers: &mut Value) {
    let streams = nodes.call("ListStreams", json!({})).await;
    for stream in list(&streams["Streams"]) {
        let name = format!("{} {}", text(&stream["TableName"]), text(&stream["StreamLabel"]));
        let request = json!({ "StreamArn": stream["StreamArn"] });
        answers[format!("DescribeStream {name}")] = nodes.call("DescribeStream", request).await;
        for shard in nodes.shards(&stream["StreamArn"]).await {
            let records = nodes.records(nodes.iterator(&shard, "TRIM_HORIZON").await).await;
            answers[format!("GetRecords {name} {}", text(&shard["ShardId"]))] = records.into();
        }
    }
    answers["ListStreams"] = streams;
}

async fn add_feeds(nodes: &Deployment, answers: &mut Value) {
    let triggers = nodes.command("trigger list");
    for trigger in
        list(&triggers).iter().filter(|trigger| trigger["settings"]["onFailure"] == "table:failures")
    {
        let line = format!("trigger failures {}", text(&trigger["triggerId"]));
        answers[&line] = nodes.command(&line);
    }
    answers["trigger list"] = triggers;
    answers["consumer list"] = nodes.command("consumer list");
    let mappings = nodes.lambda("GET", MAPPINGS, None).await;
    if nodes.program.version >= (0, 2) {
        for arn in list(&mappings["EventSourceMappings"]).iter().map(|it| text(&it["EventSourceMappingArn"]))
        {
            answers[format!("ListTags {arn}")] =
                nodes.lambda("GET", &format!("/2017-03-31/tags/{arn}"), None).await;
        }
    }
    answers["ListEventSourceMappings"] = mappings;
}

fn abbreviate(value: &mut Value) {
    match value {
        Value::String(text) if text.len() > STRING_BYTES_MAX => {
            *text = format!("{} bytes with the SHA-256 {:x}", text.len(), HexDisplay(&Sha256::digest(&text)));
        }
        Value::Array(elements) => elements.iter_mut().for_each(abbreviate),
        Value::Object(members) => members.values_mut().for_each(abbreviate),
        _ => {}
    }
}

/// Oldest first.
pub fn audit_events(nodes: &Deployment) -> Vec<Value> {
    if nodes.program.version < (0, 2) { Vec::new() } else { list(&nodes.command("cluster audit")).to_vec() }
}
