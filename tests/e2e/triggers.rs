//! Triggers whose functions are slow, fail, fail now and then, or do not run; also while nodes are killed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures::{StreamExt, stream};
use serde_json::{Value, json};
use tokio::sync::watch;
use watertable::client::{
    Client, Kind, NewTable, NewTrigger, Record, Start, StartingPosition, StreamViewType, Trigger,
    TriggerChange, TriggerFilters, TriggerHeaders, TriggerSettings, WriteOptions,
};
use watertable::model::{AttributeName, KeyAttribute, KeySchema, KeyType, TableName};

use super::consumers::text;
use crate::support::clock::{Clock, RETENTION_MS};
use crate::support::cluster::{Cluster, until};
use crate::support::function::{Call, Function, Reply, assert_in_order, delivered_by};
use crate::support::sample::{self, item, n, s};

pub async fn create_table(client: &Client, cluster: &Cluster, name: &str, partitions: u32) -> TableName {
    let name = TableName::parse(name).expect("a name");
    let id = KeyAttribute { name: AttributeName::parse("id").expect("a name"), kind: KeyType::S };
    let new = NewTable {
        name: name.clone(),
        key: KeySchema { partition: id, sort: None },
        indexes: Vec::new(),
        stream: Some(StreamViewType::NewAndOldImages),
        partitions,
        retention_ms: 0,
    };
    client.create_table(&new).await.expect("a table is created");
    cluster.everywhere(&name).await;
    name
}

pub async fn put(client: &Client, table: &TableName, key: &str, number: u64) {
    let whole = item([("id", s(key)), ("n", n(number.to_string()))]);
    loop {
        match client.put_item(table, &whole, WriteOptions::default()).await {
            Ok(_) => return,
            // If it happened, putting the same item again changes nothing.
            Err(error) if matches!(error.kind(), Kind::Unavailable | Kind::Unknown) => {}
            Err(error) => panic!("it is put: {error}"),
        }
    }
}

/// Puts a range of numbers to each of `keys` keys, in order for each key.
pub async fn put_all(client: &Client, table: &TableName, keys: usize, numbers: std::ops::Range<u64>) {
    let each = (0..keys).map(|key| {
        let numbers = numbers.clone();
        async move {
            for number in numbers {
                put(client, table, &format!("key-{key}"), number).await;
            }
        }
    });
    stream::iter(each).buffer_unordered(keys).collect::<Vec<()>>().await;
}

pub fn new(table: &TableName, target: &str, settings: TriggerSettings) -> NewTrigger {
    NewTrigger {
        name: String::new(),
        table_name: table.to_string(),
        target: target.to_owned(),
        starting_position: StartingPosition::TrimHorizon.into(),
        settings: Some(settings),
        ..NewTrigger::default()
    }
}

pub async fn create(client: &Client, new: &NewTrigger) -> Trigger {
    client.create_trigger(new).await.expect("a trigger is created")
}

/// Waits until the last number of each key was delivered.
pub async fn all_delivered(function: &Function, keys: usize, count: u64) {
    until("everything being delivered", async || {
        let delivered = function.delivered("id", "n");
        let whole = |numbers: &Vec<u64>| numbers.iter().max() == Some(&(count - 1));
        (delivered.len() == keys && delivered.values().all(whole)).then_some(())
    })
    .await;
}

/// The delivered numbers of each key. Only a new leader may repeat any, so repetitions are left out only if there was an
/// election since `terms`.
async fn delivered_once(
    function: &Function,
    cluster: &Cluster,
    terms: &BTreeMap<u64, u64>,
) -> BTreeMap<String, Vec<u64>> {
    let mut delivered = function.delivered("id", "n");
    if cluster.terms().await != *terms {
        for numbers in delivered.values_mut() {
            let mut seen = BTreeSet::new();
            numbers.retain(|number| seen.insert(*number));
        }
    }
    delivered
}

#[tokio::test]
async fn what_is_written_is_delivered_once_and_in_order() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 4).await;
    put_all(&client, &table, 5, 0..3).await;
    let terms = cluster.terms().await;
    let oldest = Function::serve("/hook", |_| Reply::ok()).await;
    let latest = Function::serve("/hook", |_| Reply::ok()).await;
    // It responds only after the last write, so that all its lanes are busy and records pile up.
    let (written, is_written) = watch::channel(false);
    let lanes = Function::serve("/hook", move |_| {
        let mut is_written = is_written.clone();
        Reply::ok_after(async move { is_written.wait_for(|is_written| *is_written).await.is_ok() })
    })
    .await;
    create(&client, &new(&table, &oldest.url, TriggerSettings::default())).await;
    let settings = TriggerSettings {
        parallelization_factor: Some(4),
        batch_size: Some(10),
        secret: Some("a secret".to_owned()),
        ..TriggerSettings::default()
    };
    create(&client, &new(&table, &lanes.url, settings)).await;
    let from_now = NewTrigger {
        starting_position: StartingPosition::Latest.into(),
        ..new(&table, &latest.url, TriggerSettings::default())
    };
    create(&client, &from_now).await;
    put_all(&client, &table, 5, 3..40).await;
    written.send_replace(true);
    for function in [&oldest, &lanes] {
        all_delivered(function, 5, 40).await;
        assert_in_order(&function.delivered("id", "n"), 5, 40);
    }
    all_delivered(&latest, 5, 40).await;
    for numbers in delivered_once(&latest, &cluster, &terms).await.values() {
        assert_eq!(numbers, &(3..40).collect::<Vec<_>>(), "exactly what was written since, once each");
    }
    let call = &lanes.calls()[0];
    assert!(lanes.calls().iter().all(|call| call.records().len() <= 10));
    let signature = call.headers["x-watertable-signature"].to_str().expect("text");
    assert!(signature.starts_with("t=") && signature.contains(",v1="), "{signature}");
    let record = &call.records()[0];
    assert_eq!(record["eventSource"], "aws:dynamodb");
    assert!(record["eventSourceARN"].as_str().is_some_and(|arn| arn.contains(":table/orders/stream/")));
    assert_eq!(record["dynamodb"]["StreamViewType"], "NEW_AND_OLD_IMAGES");
    until("the lag being none", async || {
        let triggers = client.list_triggers(Some(&table)).await.expect("triggers");
        assert_eq!(triggers.len(), 3);
        let level = |trigger: &Trigger| trigger.shards.iter().all(|shard| shard.lag_millis == Some(0));
        triggers.iter().all(|trigger| level(trigger) && trigger.last_result == "OK").then_some(())
    })
    .await;
}

#[tokio::test]
async fn headers_reach_only_their_host_and_records_may_be_plain() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    put_all(&client, &table, 1, 7..8).await;
    let first = Function::serve("/hook", |_| Reply::ok()).await;
    let second = Function::serve("/hook", |_| Reply::ok()).await;
    let headers = Some(TriggerHeaders { lines: vec!["Authorization: Bearer hunter".to_owned()] });
    let settings = TriggerSettings { headers, plain_records: Some(true), ..TriggerSettings::default() };
    let trigger = client.create_trigger(&new(&table, &first.url, settings.clone())).await.expect("a trigger");
    assert_eq!(trigger.header_names, ["authorization"]);
    assert!(!format!("{trigger:?}").contains("hunter"));
    let call = until("a call", async || first.calls().pop()).await;
    assert_eq!(call.headers["authorization"], "Bearer hunter");
    assert_eq!(call.records()[0]["table"], "orders");
    assert_eq!(call.records()[0]["newImage"]["n"], 7);
    let target = Some(second.url.clone());
    let change = TriggerChange { trigger_id: trigger.trigger_id, target, ..TriggerChange::default() };
    let refused = client.update_trigger(&change).await.expect_err("the token is for another host");
    assert!(refused.message().contains("headers"), "{refused}");
    client
        .update_trigger(&TriggerChange { settings: Some(settings), ..change })
        .await
        .expect("they are given");
}

#[tokio::test]
async fn a_record_that_fails_is_found_kept_and_delivered_again() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "poisoned", 1).await;
    let failures = TableName::parse("failures").expect("a name");
    let key = |name| KeyAttribute { name: AttributeName::parse(name).expect("a name"), kind: KeyType::S };
    let kept = NewTable {
        name: failures.clone(),
        key: KeySchema { partition: key("TriggerId"), sort: Some(key("FailureId")) },
        indexes: Vec::new(),
        stream: None,
        partitions: 2,
        retention_ms: 0,
    };
    let healed = Arc::new(AtomicBool::new(false));
    let is_healed = healed.clone();
    let function = Function::serve("/2015-03-31/functions/f/invocations", move |event| {
        let records = event["Records"].as_array().expect("records");
        let poison = records.iter().any(|record| record["dynamodb"]["NewImage"]["n"]["N"] == "7");
        if poison && !is_healed.load(Ordering::SeqCst) {
            return Reply::Failed(json!({"errorType": "ValueError", "errorMessage": "seven"}).to_string());
        }
        Reply::ok()
    })
    .await;
    let settings = TriggerSettings {
        bisect_batch_on_function_error: Some(true),
        maximum_retry_attempts: Some(1),
        on_failure: Some("table:failures".to_owned()),
        ..TriggerSettings::default()
    };
    put_all(&client, &table, 3, 0..20).await;
    let refused = client.create_trigger(&new(&table, &function.url, settings.clone())).await;
    assert!(
        refused.expect_err("there is no such table").to_string().contains("TriggerId (S), FailureId (S)")
    );
    client.create_table(&kept).await.expect("a table is created");
    cluster.everywhere(&failures).await;
    let terms = cluster.terms().await;
    let trigger = create(&client, &new(&table, &function.url, settings)).await;
    until("the failures being kept", async || {
        let (failed, more) = client.list_failures(&trigger.trigger_id, 0, None).await.expect("failures");
        assert_eq!(more, None);
        (failed.len() == 3).then_some(())
    })
    .await;
    let (failed, _) = client.list_failures(&trigger.trigger_id, 0, None).await.expect("failures");
    for failure in &failed {
        assert_eq!(failure.condition, "RetryAttemptsExhausted");
        assert_eq!(failure.error, "ValueError: seven");
        let record: Value = serde_json::from_str(&failure.record).expect("the whole record");
        assert_eq!(record["dynamodb"]["NewImage"]["n"]["N"], "7");
    }
    until("the others being delivered", async || {
        let delivered = function.delivered("id", "n");
        delivered.values().all(|numbers| numbers.contains(&19)).then_some(())
    })
    .await;
    for numbers in delivered_once(&function, &cluster, &terms).await.values() {
        assert_eq!(numbers, &(0..20).filter(|number| *number != 7).collect::<Vec<_>>());
    }
    let mut names = BTreeMap::new();
    for call in function.calls() {
        let numbers = call.records().iter().map(|record| record["dynamodb"]["SequenceNumber"].to_string());
        let name = call.headers["x-watertable-batch"].to_str().expect("text").to_owned();
        assert_eq!(names.entry(numbers.collect::<Vec<_>>()).or_insert_with(|| name.clone()), &name);
    }
    let different: BTreeSet<&String> = names.values().collect();
    assert!(different.len() == names.len() && names.len() < function.calls().len(), "{names:?}");
    let status = || super::moves::run(&cluster, 0, &["cluster", "status"]).1;
    until("the status naming them", async || {
        status().contains("poisoned has given up records").then_some(())
    })
    .await;
    let redriven = client.redrive_trigger(&trigger.trigger_id, 2, None).await.expect("tried");
    assert_eq!((redriven.redriven, redriven.failed), (0, 2), "it fails as before");
    assert_eq!(redriven.error.as_deref(), Some("ValueError: seven"));
    assert_eq!(redriven.last_failure_id.as_ref(), Some(&failed[1].failure_id));
    healed.store(true, Ordering::SeqCst);
    let redriven = client.redrive_trigger(&trigger.trigger_id, 0, None).await.expect("delivered");
    assert_eq!((redriven.redriven, redriven.failed, redriven.last_failure_id), (3, 0, None));
    assert!(client.list_failures(&trigger.trigger_id, 0, None).await.expect("failures").0.is_empty());
    assert!(function.delivered("id", "n").values().all(|numbers| numbers.last() == Some(&7)));
    until("all being well", async || status().contains("All is well.").then_some(())).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn what_is_given_up_is_told_with_its_records() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "told", 1).await;
    let function = Function::serve("/hook", |event| {
        let first = &event["Records"][0]["dynamodb"];
        match first["NewImage"]["n"]["N"].as_str() {
            Some("0") => Reply::Status(500, "no".to_owned()),
            Some("1") => {
                let number = first["SequenceNumber"].clone();
                Reply::Status(200, json!({"batchItemFailures": [{"itemIdentifier": number}]}).to_string())
            }
            _ => Reply::ok(),
        }
    })
    .await;
    let taken = Arc::new(AtomicUsize::new(0));
    let count = taken.clone();
    let destination = Function::serve("/lost", move |_| {
        // It refuses the first request.
        if count.fetch_add(1, Ordering::SeqCst) == 0 {
            Reply::Status(503, String::new())
        } else {
            Reply::ok()
        }
    })
    .await;
    let settings = TriggerSettings {
        batch_size: Some(1),
        maximum_retry_attempts: Some(0),
        report_batch_item_failures: Some(true),
        on_failure: Some(destination.url.clone()),
        ..TriggerSettings::default()
    };
    let trigger = create(&client, &new(&table, &function.url, settings)).await;
    put_all(&client, &table, 1, 0..5).await;
    until("the last record being delivered", async || {
        function.delivered("id", "n").get("key-0").is_some_and(|numbers| numbers.contains(&4)).then_some(())
    })
    .await;
    let told: Vec<Value> =
        destination.calls().into_iter().filter(|call| call.succeeded).map(|call| call.event).collect();
    assert_eq!(told.len(), 2);
    assert_given_up(&told);
    assert_eq!(told[0]["responseContext"]["statusCode"], 500);
    // Giving records up is no success: the trigger shows the problem until a call succeeds.
    let result = async |expected: &str| {
        until(expected, async || {
            let shown = client.trigger(&trigger.trigger_id).await.expect("there");
            (shown.last_result == expected && shown.shards[0].lag_millis == Some(0)).then_some(())
        })
        .await;
    };
    result("OK").await;
    put(&client, &table, "key-0", 0).await;
    until("it being given up", async || {
        let taken = destination.calls().into_iter().filter(|call| call.succeeded).count();
        (taken == 3).then_some(())
    })
    .await;
    result("PROBLEM: status 500: no").await;
    put(&client, &table, "key-0", 5).await;
    result("OK").await;
}

/// The function never responds, so no call that is meant to succeed has to beat the timeout.
#[tokio::test]
#[ignore = "slow"]
async fn what_is_given_up_after_a_timeout_is_told_with_its_records() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "told", 1).await;
    let function = Function::serve("/hook", |_| Reply::ok_after(std::future::pending::<()>())).await;
    let destination = Function::serve("/lost", |_| Reply::ok()).await;
    let settings = TriggerSettings {
        batch_size: Some(1),
        maximum_retry_attempts: Some(0),
        // The function answers no call, which would count as an outage.
        outage_millis: Some(0),
        timeout_millis: Some(1000),
        on_failure: Some(destination.url.clone()),
        ..TriggerSettings::default()
    };
    create(&client, &new(&table, &function.url, settings)).await;
    put_all(&client, &table, 1, 0..2).await;
    let told = until("both records being given up", async || {
        let told: Vec<Value> = destination.calls().into_iter().map(|call| call.event).collect();
        (told.len() >= 2).then_some(told)
    })
    .await;
    assert_given_up(&told);
    for document in &told {
        let error = document["responseContext"]["errorMessage"].as_str();
        assert!(error.is_some_and(|error| error.contains("1000 ms")), "{document}");
    }
}

/// Checks that the documents tell of the numbers from 0 on, each given up alone after one attempt.
fn assert_given_up(told: &[Value]) {
    for (at, document) in told.iter().enumerate() {
        assert_eq!(document["requestContext"]["condition"], "RetryAttemptsExhausted");
        assert_eq!(document["requestContext"]["approximateInvokeCount"], 1);
        assert_eq!(document["DDBStreamBatchInfo"]["batchSize"], 1);
        let record = &document["payload"]["Records"][0]["dynamodb"];
        assert_eq!(record["NewImage"]["n"]["N"], at.to_string());
        assert_eq!(record["SequenceNumber"], document["DDBStreamBatchInfo"]["startSequenceNumber"]);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_trigger_is_paused_changed_rewound_and_deleted() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "paused", 2).await;
    let function = Function::serve("/hook", |_| Reply::ok()).await;
    let terms = cluster.terms().await;
    let trigger = create(&client, &new(&table, &function.url, TriggerSettings::default())).await;
    let id = trigger.trigger_id;
    put_all(&client, &table, 4, 0..5).await;
    all_delivered(&function, 4, 5).await;
    let change = |enabled, settings| TriggerChange {
        trigger_id: id.clone(),
        enabled,
        settings,
        ..TriggerChange::default()
    };
    let paused = client.update_trigger(&change(Some(false), None)).await.expect("it is paused");
    assert!(!paused.enabled);
    // The response does not wait for a node that is slow to hear of it.
    for at in 0..3 {
        cluster.level(at).await;
    }
    put_all(&client, &table, 4, 5..10).await;
    until("the lag being seen", async || {
        let trigger = client.trigger(&id).await.expect("there");
        trigger.shards.iter().any(|shard| shard.lag_millis > Some(0)).then_some(())
    })
    .await;
    let only_even = TriggerSettings {
        filters: Some(TriggerFilters {
            patterns: vec![r#"{"dynamodb":{"NewImage":{"n":{"N":["6","8"]}}}}"#.to_owned()],
        }),
        ..TriggerSettings::default()
    };
    let resumed = client.update_trigger(&change(Some(true), Some(only_even))).await.expect("it goes on");
    assert_eq!(resumed.settings.expect("settings").filters.expect("filters").patterns.len(), 1);
    // Only a new leader may repeat a batch, and it does so under the same name.
    let calls_ending = async |what: &str, end: &[u64]| {
        until(what, async || {
            let mut calls = function.calls();
            if cluster.terms().await != terms {
                let mut seen = BTreeSet::new();
                calls.retain(|call| seen.insert(batch_name(call)));
            }
            delivered_by(&calls, "id", "n").values().all(|numbers| numbers.ends_with(end)).then_some(calls)
        })
        .await
    };
    let first = calls_ending("what passes being delivered", &[6, 8]).await;
    for numbers in delivered_by(&first, "id", "n").values() {
        assert_eq!(numbers, &[0, 1, 2, 3, 4, 6, 8], "nothing twice, nothing that does not pass");
    }
    client.rewind_trigger(&id, StartingPosition::TrimHorizon, None).await.expect("it is rewound");
    let all = calls_ending("it being delivered again", &[6, 8, 6, 8]).await;
    assert_eq!(
        all.iter().map(batch_name).collect::<BTreeSet<_>>().len(),
        all.len(),
        "the records count again"
    );
    client.delete_trigger(&id).await.expect("it is deleted");
    assert!(client.trigger(&id).await.expect_err("it is gone").is_not_found());
    assert!(client.delete_trigger(&id).await.expect_err("it is gone").is_not_found());
}

fn batch_name(call: &Call) -> String {
    call.headers["x-watertable-batch"].to_str().expect("text").to_owned()
}

/// Each change is sent to another node than the one before, and none may be based on an outdated state of the
/// trigger.
#[tokio::test]
#[ignore = "slow"]
async fn a_trigger_is_changed_at_any_node() {
    let cluster = Cluster::start(3).await;
    let clients: Vec<Client> = (0..3).map(|at| cluster.client_of(at)).collect();
    let table = create_table(&clients[0], &cluster, "changed", 1).await;
    let function = Function::serve("/hook", |_| Reply::ok()).await;
    let id = create(&clients[0], &new(&table, &function.url, TriggerSettings::default())).await.trigger_id;
    for round in 1..=100_i32 {
        let first = TriggerSettings { maximum_retry_attempts: Some(round), ..TriggerSettings::default() };
        let second = TriggerSettings { batch_size: Some(round as u32), ..TriggerSettings::default() };
        for (at, settings) in [first, second].into_iter().enumerate() {
            let asked = &clients[(round as usize + at) % 3];
            let change = TriggerChange {
                trigger_id: id.clone(),
                settings: Some(settings),
                ..TriggerChange::default()
            };
            asked.update_trigger(&change).await.expect("it is changed");
        }
        let shown = clients[(round as usize + 2) % 3].trigger(&id).await.expect("there");
        let settings = shown.settings.expect("settings");
        assert_eq!((settings.maximum_retry_attempts, settings.batch_size), (Some(round), Some(round as u32)));
    }
    clients[0].delete_trigger(&id).await.expect("it is deleted");
    assert!(clients[1].trigger(&id).await.expect_err("it is gone").is_not_found());
}

#[tokio::test]
async fn a_trigger_outlives_its_stream() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "reborn", 2).await;
    let function = Function::serve("/hook", |_| Reply::ok()).await;
    create(&client, &new(&table, &function.url, TriggerSettings::default())).await;
    put_all(&client, &table, 3, 0..3).await;
    for view in [None, Some(StreamViewType::NewImage)] {
        client.update_stream(&table, view).await.expect("it is changed");
        cluster.everywhere(&table).await;
    }
    put_all(&client, &table, 3, 3..6).await;
    all_delivered(&function, 3, 6).await;
    assert_in_order(&function.delivered("id", "n"), 3, 6);
}

#[tokio::test]
#[ignore = "slow"]
async fn tumbling_windows_add_up() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "tumbling", 1).await;
    let function = Function::serve("/hook", |event| {
        let before = event["state"]["sum"].as_u64().unwrap_or(0);
        let numbers = event["Records"].as_array().expect("records").iter();
        let numbers =
            numbers.map(|record| record["dynamodb"]["NewImage"]["n"]["N"].as_str().expect("a number"));
        let sum: u64 = numbers.map(|number| number.parse::<u64>().expect("a number")).sum();
        Reply::Status(200, json!({"state": {"sum": before + sum}}).to_string())
    })
    .await;
    let settings = TriggerSettings { tumbling_window_seconds: Some(1), ..TriggerSettings::default() };
    create(&client, &new(&table, &function.url, settings)).await;
    let mut count = 0;
    until("records in several windows", async || {
        count += 1;
        put(&client, &table, "key", count).await;
        let start = |call: Call| call.event["window"]["start"].as_str().expect("a start").to_owned();
        let windows: BTreeSet<String> = function.calls().into_iter().map(start).collect();
        (count >= 30 && windows.len() > 1).then_some(())
    })
    .await;
    until("all windows being closed", async || {
        let calls = function.calls();
        let last = calls.iter().filter(|call| call.event["isFinalInvokeForWindow"] == true);
        let sum: u64 = last.filter_map(|call| call.event["state"]["sum"].as_u64()).sum();
        (sum == count * (count + 1) / 2).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn what_is_trimmed_meanwhile_is_told_of() {
    let (cluster, mut clock) = Clock::start_cluster(1).await;
    let client = cluster.client();
    let name = TableName::parse("trimmed").expect("a name");
    let id = KeyAttribute { name: AttributeName::parse("id").expect("a name"), kind: KeyType::S };
    let created = NewTable {
        name: name.clone(),
        key: KeySchema { partition: id, sort: None },
        indexes: Vec::new(),
        stream: Some(StreamViewType::NewImage),
        partitions: 1,
        retention_ms: RETENTION_MS,
    };
    client.create_table(&created).await.expect("a table is created");
    let table = cluster.everywhere(&name).await;
    let function = Function::serve("/hook", |_| Reply::ok()).await;
    let paused = NewTrigger { enabled: Some(false), ..new(&name, &function.url, TriggerSettings::default()) };
    let trigger = create(&client, &paused).await;
    let change = |enabled| TriggerChange {
        trigger_id: trigger.trigger_id.clone(),
        enabled: Some(enabled),
        ..TriggerChange::default()
    };
    client.update_trigger(&change(true)).await.expect("it goes on");
    put(&client, &name, "key", 0).await;
    all_delivered(&function, 1, 1).await;
    client.update_trigger(&change(false)).await.expect("it is paused");
    put(&client, &name, "key", 1).await;
    let arn = table.latest_stream_arn.expect("a stream");
    clock.pass_retention();
    let number = until("both records being trimmed", async || {
        put(&client, &name, "other", 0).await;
        let stream = client.describe_stream(&arn).await.expect("a stream");
        let shard = &stream.shards[0];
        let iterator =
            client.shard_iterator(&arn, &shard.id, &Start::TrimHorizon).await.expect("an iterator");
        let page = client.get_records(&iterator, 10).await.expect("a page");
        let is_old = |record: &Record| record.keys == item([("id", s("key"))]);
        (!page.records.iter().any(is_old)).then_some(2)
    })
    .await;
    put(&client, &name, "key", number).await;
    client.update_trigger(&change(true)).await.expect("it goes on");
    until("the newest record being delivered", async || {
        function
            .delivered("id", "n")
            .get("key")
            .is_some_and(|numbers| numbers.last() == Some(&number))
            .then_some(())
    })
    .await;
    assert_eq!(function.delivered("id", "n")["key"], [0, 2]);
    until("a person being told", async || {
        let shown = client.trigger(&trigger.trigger_id).await.expect("there");
        shown.shards[0].last_error.as_deref()?.contains("were trimmed").then_some(())
    })
    .await;
}

/// Whichever node dies, every record is delivered at least once, and none before an older record of the same key.
/// Finished work is not repeated, except for calls that were running.
#[tokio::test]
#[ignore = "slow"]
async fn whatever_node_dies_nothing_is_skipped() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "killed", 3).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let (count, reader, name) = (calls.clone(), cluster.client(), table.clone());
    let function = Function::serve("/hook", move |_| match count.fetch_add(1, Ordering::SeqCst) % 7 {
        3 => Reply::Status(500, "now and then".to_owned()),
        5 => Reply::Status(503, "overloaded".to_owned()),
        // It has work to do, so calls are under way when a node dies.
        _ => {
            let (reader, name) = (reader.clone(), name.clone());
            Reply::ok_after(async move { reader.get_item(&name, &sample::key("key-0"), true).await })
        }
    })
    .await;
    let settings = TriggerSettings {
        batch_size: Some(7),
        parallelization_factor: Some(2),
        ..TriggerSettings::default()
    };
    create(&client, &new(&table, &function.url, settings)).await;
    let (keys, rounds) = (6, 4);
    for round in 0..rounds {
        let victim = cluster.leader_of(&client, &table, round % 3).await;
        let (from, to) = (round as u64 * 50, round as u64 * 50 + 50);
        let write = put_all(&client, &table, keys, from..to);
        let kill = async {
            until("some of the writes being done", async || {
                let item = client.get_item(&table, &sample::key("key-0"), true).await.ok()??;
                (text(&item, "n")?.parse::<u64>().ok()? >= from + 5 + 7 * round as u64).then_some(())
            })
            .await;
            cluster.kill(victim);
        };
        tokio::join!(write, kill);
        cluster.start_node(victim);
        cluster.ready().await;
    }
    all_delivered(&function, keys, 50 * rounds as u64).await;
    let delivered = function.delivered("id", "n");
    assert_in_order(&delivered, keys, 50 * rounds as u64);
    let total: usize = delivered.values().map(Vec::len).sum();
    let needed = keys * 50 * rounds;
    println!("{total} records delivered for {needed} changes, {} calls", function.calls().len());
    assert!(total < needed + needed / 2, "{total} of {needed}: progress is kept");
}

/// Nodes report every metric that the dashboards and alerts use.
#[tokio::test]
async fn dashboards_ask_for_metrics_that_there_are() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "metrics", 1).await;
    let function = Function::serve("/hook", |_| Reply::ok()).await;
    create(&client, &new(&table, &function.url, TriggerSettings::default())).await;
    put(&client, &table, "key", 0).await;
    let told = until("the trigger being told of", async || {
        let told = cluster.nodes[0].http("/metrics");
        told.contains("watertable_trigger_lag_milliseconds{").then_some(told)
    })
    .await;
    let is_name = |character: char| character.is_ascii_alphanumeric() || character == '_';
    let mut asked = 0;
    for text in [include_str!("../../deploy/grafana.json"), include_str!("../../deploy/alerts.yaml")] {
        let words = text.split(|character| !is_name(character));
        for name in words.filter(|word| word.starts_with("watertable_")) {
            assert!(
                told.contains(&format!("\n{name}{{"))
                    || told.contains(&format!("# TYPE {name} "))
                    || told.contains(&format!("\n{name} ")),
                "there is no {name}"
            );
            asked += 1;
        }
    }
    assert!(asked > 20, "{asked}");
}
