//! This version opens a data directory of every stored format (`model::format`).
//!
//! Format 1 is the release 0.1. Builds between 0.1 and 0.2 wrote `format-2` to `format-7`, and 0.2 gave their answers.
//! Each has the table `orders` with its consumer `shipping`, which has two records left to read, a paused trigger, and
//! a table whose stream is off. Format 4 adds indexes, 5 a transaction, 6 an acknowledgement in a transaction, and 7
//! audit events, a resource policy and sizes of item collections. The recorder writes the directories of later formats.

use std::path::Path;

use serde_json::{Value, json};
use watertable::model::format::{NEWEST, OLDEST};

use super::deployment::{Deployment, list, text};
use super::directories::{Recording, assert_survives_kill, upgrade};
use super::golden::{GOLDEN, Program, entries, file_name, read_json};
use super::populate::is_after;
use crate::support::cluster::until;

/// The names of the archives, without their extension.
pub fn archives() -> Vec<String> {
    let files = entries(GOLDEN);
    files.iter().filter_map(|path| file_name(path).strip_suffix(".tar.gz")).map(str::to_owned).collect()
}

#[test]
fn every_format_has_a_directory() {
    assert_eq!(OLDEST, 2, "0.1's directories stand for all older formats");
    for name in (OLDEST..=NEWEST).map(|format| format!("format-{format}")) {
        assert!(archives().contains(&name), "{name} is not recorded: see tests/e2e/released/recorder.rs");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_the_newest_format_is_read_and_takes_writes() {
    assert_is_read_and_takes_writes(&format!("format-{NEWEST}")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_directory_of_every_older_format_is_read_and_takes_writes() {
    let newest = format!("format-{NEWEST}");
    for name in archives().iter().filter(|name| **name != newest) {
        assert_is_read_and_takes_writes(name).await;
    }
}

async fn assert_is_read_and_takes_writes(name: &str) {
    let golden = Path::new(GOLDEN);
    let mut recording: Recording = read_json(&golden.join(format!("{name}.json")));
    if ["format-2", "format-3"].contains(&name) {
        number_as_written(&mut recording.answers);
    }
    if recording.saved.is_some() {
        upgrade(golden, name, name).await;
        return;
    }
    let mut nodes = recording.unpack(&golden.join(format!("{name}.tar.gz")), &Program::present()).await;
    recording.start_and_compare(&mut nodes).await;
    resume_shipping(&nodes).await;
    write_order(&nodes).await;
    assert_survives_kill(&mut nodes).await;
}

/// The builds that wrote formats 2 and 3 numbered records as 0.1 did, and records keep their numbers. 0.2 showed them in
/// its own form, whose last ten digits are the place in the log entry plus one (three) and the partition (seven).
fn number_as_written(answers: &mut Value) {
    match answers {
        Value::Array(elements) => elements.iter_mut().for_each(number_as_written),
        Value::Object(members) => {
            for (name, member) in members {
                match member.as_str().filter(|_| name.to_lowercase().ends_with("sequencenumber")) {
                    Some(digits) => {
                        let (entry, rest) = digits.split_at(digits.len() - 10);
                        let place = rest[..3].parse::<u32>().expect("digits") - 1;
                        *member = format!("{entry}{place:010}").into();
                    }
                    None => number_as_written(member),
                }
            }
        }
        _ => {}
    }
}

async fn resume_shipping(nodes: &Deployment) {
    let mut unread = nodes.records_of("orders").await.concat();
    unread.retain(|record| record["dynamodb"]["Keys"]["id"]["S"] == "b");
    let lines = nodes.lines("consumer read orders shipping --limit 2");
    let read: Vec<_> = lines.iter().map(|line| &line["eventId"]).collect();
    assert_eq!(read, unread.iter().map(|record| &record["eventID"]).collect::<Vec<_>>());
    until("the consumer storing its position", async || {
        let consumer = nodes.command("consumer describe orders shipping");
        let is_at_end = |shard: &Value| is_after(shard, &unread[1]);
        (list(&consumer["shards"]).iter().any(is_at_end) && list(&consumer["members"]).is_empty())
            .then_some(())
    })
    .await;
}

async fn write_order(nodes: &Deployment) {
    let order = json!({ "id": { "S": "c" }, "at": { "N": "1" }, "total": { "N": "1" } });
    nodes.put("orders", order.clone()).await;
    let table = nodes.active_table("orders").await;
    let indexes = ["GlobalSecondaryIndexes", "LocalSecondaryIndexes"].map(|kind| table[kind].as_array());
    let names = indexes.into_iter().flatten().flatten().map(|index| Some(text(&index["IndexName"])));
    for index in names.chain([None]) {
        let request = json!({ "TableName": "orders", "IndexName": index });
        let what = format!("the new item being in {index:?}");
        until(&what, async || nodes.scan(request.clone()).await.contains(&order).then_some(())).await;
    }
}
