//! Checks that what users have saved continues where it was, and that recorded tables take writes.

use std::collections::BTreeSet;

use base16ct::HexDisplay;
use hmac::{Hmac, KeyInit, Mac};
use serde_json::{Value, json};
use sha2::Sha256;

use super::answers::MAPPINGS;
use super::compare::assert_kept;
use super::deployment::{Deployment, list, text};
use super::populate::{
    CONSUMERS, INVOKE, Saved, TRIGGER_SECRET, WEBHOOK, change, is_after, pause_at_end, wait_until_at_end,
    write_halved,
};
use crate::support::cluster::until;

pub async fn resume(nodes: &mut Deployment, saved: &Saved) {
    // First what is valid for only some minutes.
    transaction(nodes, saved).await;
    iterators(nodes, saved).await;
    sequence_numbers(nodes).await;
    let request =
        json!({ "TableName": "numbers", "ExclusiveStartKey": saved.page.token, "ConsistentRead": true });
    assert_eq!(nodes.scan(request).await, saved.page.rest, "the items after a saved page key");
    consumers(nodes, saved).await;
    triggers(nodes, saved).await;
    split_table(nodes, saved).await;
    backup(nodes, saved).await;
    if let Some(trigger) = &saved.copying_trigger {
        super::since_0_5::resume(nodes, trigger).await;
    }
    access(nodes, saved).await;
    writes(nodes).await;
}

/// The event ids and sequence numbers of records in DynamoDB's form. Delivery is at least once, hence a set.
fn identities(records: &[Value]) -> BTreeSet<(&str, &str)> {
    records
        .iter()
        .map(|record| (text(&record["eventID"]), text(&record["dynamodb"]["SequenceNumber"])))
        .collect()
}

async fn transaction(nodes: &Deployment, saved: &Saved) {
    let Some(request) = &saved.transaction else { return };
    nodes.call("TransactWriteItems", request.clone()).await;
    let get = json!({ "TableName": "switched", "Key": { "id": { "S": "counter" } }, "ConsistentRead": true });
    assert_eq!(nodes.call("GetItem", get).await["Item"]["commits"]["N"], "1", "a repeated transaction");
}

async fn iterators(nodes: &Deployment, saved: &Saved) {
    for iterator in &saved.iterators {
        let records = nodes.records(iterator.token.clone()).await;
        assert_kept("the records after a saved iterator", &iterator.rest.clone().into(), &records.into());
    }
}

/// The caller has compared these sequence numbers with the recorded ones.
async fn sequence_numbers(nodes: &Deployment) {
    for mut shard in nodes.shards(&nodes.active_table("events").await["LatestStreamArn"]).await {
        let records = nodes.records(nodes.iterator(&shard, "TRIM_HORIZON").await).await;
        for (at, record) in records.iter().enumerate() {
            shard["SequenceNumber"] = record["dynamodb"]["SequenceNumber"].clone();
            for (kind, first) in [("AT_SEQUENCE_NUMBER", at), ("AFTER_SEQUENCE_NUMBER", at + 1)] {
                let rest = nodes.records(nodes.iterator(&shard, kind).await).await;
                assert_eq!(rest, records[first..], "{kind} {shard}");
            }
        }
    }
}

async fn consumers(nodes: &Deployment, saved: &Saved) {
    for (name, start) in CONSUMERS.into_iter().chain([("from-position", &*saved.position)]) {
        let limit = saved.unread.len();
        let lines = nodes.lines(&format!("consumer read events {name} --from '{start}' --limit {limit}"));
        let read = lines.iter().map(|line| (text(&line["eventId"]), text(&line["sequenceNumber"])));
        assert_eq!(read.collect::<BTreeSet<_>>(), identities(&saved.unread), "the consumer {name}");
        wait_until_at_end(nodes, &format!("consumer describe events {name}")).await;
    }
}

async fn triggers(nodes: &Deployment, saved: &Saved) {
    let Saved { trigger, mapping, unread, dead_letters, .. } = saved;
    nodes.function.repair();
    nodes.command(&format!("trigger resume {trigger}"));
    nodes.lambda("PUT", &format!("{MAPPINGS}{mapping}"), Some(json!({ "Enabled": true }))).await;
    pause_at_end(nodes, trigger, mapping).await;
    for path in [WEBHOOK, INVOKE] {
        assert_eq!(identities(&nodes.function.records(path)), identities(unread), "delivered to {path}");
    }

    assert_eq!(nodes.command(&format!("trigger redrive {trigger}"))["redriven"], dead_letters.len());
    let expected = [&unread[..], dead_letters].concat();
    assert_eq!(identities(&nodes.function.records(WEBHOOK)), identities(&expected), "after the redrive");
    assert_eq!(nodes.command(&format!("trigger failures {trigger}")), json!([]));

    for call in nodes.function.calls(WEBHOOK) {
        let header = call.signature.expect("the trigger has a secret");
        let (time, signature) = header.trim_start_matches("t=").split_once(",v1=").expect("a signature");
        let mac = Hmac::<Sha256>::new_from_slice(TRIGGER_SECRET.as_bytes()).expect("a key");
        let expected = mac.chain_update(format!("{time}.{}", call.body)).finalize().into_bytes();
        assert_eq!(signature, format!("{:x}", HexDisplay(&expected)), "the signature of a call");
    }
}

/// The consumer gets each item's records in order, through the recorded splits and one by this version.
async fn split_table(nodes: &mut Deployment, saved: &Saved) {
    let Some(unread) = &saved.unread_across_splits else { return };
    nodes.command("table split halved --partitions 4");
    write_halved(nodes, "upgraded").await;
    nodes.wait_until_level().await;
    let mut expected = nodes.records_of("halved").await.concat().split_off(6);
    assert_eq!(expected.len(), unread.len() + 6);
    assert!(identities(&expected).is_superset(&identities(unread)), "the recorded records of a split table");

    let mut read = nodes.lines(&format!("consumer read halved behind --limit {}", expected.len()));
    read.sort_by_key(|line| line["keys"].to_string());
    expected.sort_by_key(|record| record["dynamodb"]["Keys"].to_string());
    let read: Vec<_> = read.iter().map(|line| &line["eventId"]).collect();
    assert_eq!(read, expected.iter().map(|record| &record["eventID"]).collect::<Vec<_>>(), "across splits");
    let ends = nodes.records_of("halved").await;
    until("the consumer storing its positions", async || {
        let consumer = nodes.command("consumer describe halved behind");
        let is_read = |(shard, records): (&Value, &Vec<Value>)| {
            shard["phase"] == "DONE" || records.last().is_none_or(|last| is_after(shard, last))
        };
        let has_left = list(&consumer["members"]).is_empty();
        (has_left && list(&consumer["shards"]).iter().zip(&ends).all(is_read)).then_some(())
    })
    .await;
}

async fn backup(nodes: &Deployment, saved: &Saved) {
    let Some(backed_up) = &saved.backed_up else { return };
    let scan = async |table| nodes.scan(json!({ "TableName": table, "ConsistentRead": true })).await;
    nodes.command("restore --backup kept --to from-backup");
    assert_eq!(scan("from-backup").await, *backed_up, "a recorded backup");
    change(nodes, "archived", "upgraded").await;
    nodes.command("restore archived --to from-window");
    assert_eq!(scan("from-window").await, scan("archived").await, "a window that spans the upgrade");
}

async fn is_allowed(nodes: &Deployment, operation: &str, request: &Value) -> bool {
    let Err(error) = nodes.try_call(operation, request).await else { return true };
    let denials = ["AccessDeniedException", "UnrecognizedClientException"];
    assert!(denials.iter().any(|name| error.starts_with(name)), "{operation}: {error}");
    false
}

async fn access(nodes: &mut Deployment, saved: &Saved) {
    let administrator = nodes.key.take();
    let request = json!({ "TableName": "numbers", "Key": { "id": { "N": "404" } } });
    assert!(!is_allowed(nodes, "GetItem", &request).await, "an unknown key");
    for key in &saved.keys {
        nodes.key = Some(key.key.clone());
        let rights =
            (is_allowed(nodes, "GetItem", &request).await, is_allowed(nodes, "DeleteItem", &request).await);
        assert_eq!(rights, (key.reads, key.writes), "{}", key.what);
    }
    nodes.key = administrator;

    let table = nodes.active_table("binaries").await;
    let has_policy =
        nodes.try_call("GetResourcePolicy", &json!({ "ResourceArn": table["TableArn"] })).await.is_ok();
    let request = json!({ "TableName": "binaries", "Key": { "id": { "B": "BA==" }, "at": { "B": "BA==" } } });
    assert_eq!(is_allowed(nodes, "DeleteItem", &request).await, !has_policy, "the resource policy");
}

/// Writes with today's features, whether or not the recorded version had them.
async fn writes(nodes: &mut Deployment) {
    let before = nodes.records_of("switched").await.concat();
    change(nodes, "switched", "upgraded").await;
    let item = json!({ "id": { "S": "together" }, "at": { "N": "1" }, "price": { "N": "1" } });
    let puts =
        ["switched", "trimmed-off"].map(|table| json!({ "Put": { "TableName": table, "Item": item } }));
    nodes
        .call("TransactWriteItems", json!({ "ClientRequestToken": "upgraded", "TransactItems": puts }))
        .await;
    nodes.command("table index add switched by-price=price:N");
    nodes.wait_until_level().await;

    let after = nodes.records_of("switched").await.concat();
    let (old, new) = after.split_at(before.len());
    assert_eq!(old, before);
    let events: Vec<_> = new.iter().map(|record| text(&record["eventName"])).collect();
    assert_eq!(events, ["INSERT", "INSERT", "MODIFY", "REMOVE", "INSERT", "INSERT", "INSERT"]);
    let numbers = after.iter().map(|record| text(&record["dynamodb"]["SequenceNumber"]));
    assert!(numbers.map(|digits| (digits.len(), digits)).is_sorted_by(|a, b| a < b), "sequence numbers rise");

    let mut priced = nodes.scan(json!({ "TableName": "switched" })).await;
    priced.retain(|item| item.get("price").is_some());
    let entries = nodes.scan(json!({ "TableName": "switched", "IndexName": "by-price" })).await;
    let set = |items: &[Value]| items.iter().map(Value::to_string).collect::<BTreeSet<_>>();
    assert_eq!(set(&entries), set(&priced), "an index that is added to a recorded table");
    let request = json!({ "TableName": "trimmed-off" });
    assert!(nodes.scan(request).await.contains(&item), "a write to a table whose log was cut");
}

/// Restarts the nodes after the time of a recorded item, which must then expire.
pub async fn expire(nodes: &mut Deployment, expiry_ms: u64) {
    nodes.kill();
    nodes.shim.set_clock(expiry_ms);
    for node in &nodes.cluster.nodes {
        // With this file, a single node doubts for 15 minutes that so much time has passed.
        std::fs::remove_file(node.data.join("time.json")).expect("the node has noted its time");
    }
    nodes.start().await;
    let request = json!({ "TableName": "expiring", "ConsistentRead": true, "ProjectionExpression": "id" });
    let left = until("the item expiring", async || {
        let page = nodes.call("Scan", request.clone()).await;
        (list(&page["Items"]).len() < 2).then_some(page)
    })
    .await;
    assert_eq!(left["Items"], json!([{ "id": { "S": "much-later" } }]));
}
