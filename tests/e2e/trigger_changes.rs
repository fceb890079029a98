//! Triggers that are changed while their function is called, and batches of thousands.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;
use watertable::client::{Client, Kind, NewTable, StreamViewType, TriggerChange, TriggerSettings};
use watertable::model::{AttributeName, KeyAttribute, KeySchema, KeyType, TableName};

use super::triggers::{all_delivered, create, create_table, new, put_all};
use crate::support::cluster::{Cluster, until};
use crate::support::function::{Function, Reply, assert_in_order};

/// Creates a table that can store what triggers give up.
async fn create_failures(client: &Client, cluster: &Cluster, stream: Option<StreamViewType>) -> TableName {
    let name = TableName::parse("failures").expect("a name");
    let key = |name| KeyAttribute { name: AttributeName::parse(name).expect("a name"), kind: KeyType::S };
    let new = NewTable {
        name: name.clone(),
        key: KeySchema { partition: key("TriggerId"), sort: Some(key("FailureId")) },
        indexes: Vec::new(),
        stream,
        partitions: 1,
        retention_ms: 0,
    };
    client.create_table(&new).await.expect("a table is created");
    cluster.everywhere(&name).await;
    name
}

#[tokio::test]
#[ignore = "slow"]
async fn a_batch_that_failed_goes_on_in_smaller_ones() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    put_all(&client, &table, 50, 0..60).await;
    // The function accepts at most a hundred records.
    let function = Function::serve("/hook", |event| {
        let count = event["Records"].as_array().map_or(0, Vec::len);
        if count > 100 { Reply::Status(500, String::new()) } else { Reply::ok() }
    })
    .await;
    let settings = TriggerSettings {
        batch_size: Some(3000),
        maximum_batching_window_millis: Some(10_000),
        ..TriggerSettings::default()
    };
    let trigger = create(&client, &new(&table, &function.url, settings)).await;
    until("the whole batch having failed", async || {
        function.calls().iter().any(|call| call.records().len() == 3000).then_some(())
    })
    .await;
    let settings = TriggerSettings {
        batch_size: Some(100),
        maximum_batching_window_millis: Some(0),
        ..TriggerSettings::default()
    };
    let change = TriggerChange {
        trigger_id: trigger.trigger_id,
        settings: Some(settings),
        ..TriggerChange::default()
    };
    client.update_trigger(&change).await.expect("it is changed");
    all_delivered(&function, 50, 60).await;
    assert_in_order(&function.delivered("id", "n"), 50, 60);
}

#[tokio::test]
#[ignore = "slow"]
async fn thousands_of_records_are_given_up_at_once() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    let failures = create_failures(&client, &cluster, None).await;
    put_all(&client, &table, 50, 0..100).await;
    let function = Function::serve("/hook", |_| Reply::Status(500, String::new())).await;
    let settings = TriggerSettings {
        batch_size: Some(5000),
        maximum_batching_window_millis: Some(10_000),
        maximum_retry_attempts: Some(0),
        on_failure: Some(format!("table:{failures}")),
        ..TriggerSettings::default()
    };
    let trigger = create(&client, &new(&table, &function.url, settings)).await;
    until("all of them being kept", async || {
        let (mut count, mut behind) = (0, None);
        loop {
            let page = client.list_failures(&trigger.trigger_id, 1000, behind).await.expect("failures");
            count += page.0.len();
            behind = page.1;
            if behind.is_none() {
                return (count == 5000).then_some(());
            }
        }
    })
    .await;
    until("the trigger going on", async || {
        let trigger = client.trigger(&trigger.trigger_id).await.expect("there");
        trigger.shards.iter().all(|shard| shard.lag_millis == Some(0)).then_some(())
    })
    .await;
    assert_eq!(function.calls().len(), 1, "one batch, tried once");
}

#[tokio::test]
async fn a_call_under_way_ends_before_there_are_more_at_once() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    let (release, held) = watch::channel(false);
    let is_first = Arc::new(AtomicBool::new(true));
    let waits = is_first.clone();
    let function = Function::serve("/hook", move |_| {
        let mut held = held.clone();
        if !is_first.swap(false, Ordering::SeqCst) {
            return Reply::ok();
        }
        Reply::ok_after(async move { held.wait_for(|released| *released).await.is_ok() })
    })
    .await;
    put_all(&client, &table, 4, 0..5).await;
    let trigger = create(&client, &new(&table, &function.url, TriggerSettings::default())).await;
    until("the function being called", async || (!waits.load(Ordering::SeqCst)).then_some(())).await;
    // A second trigger gets the same change later. When it has gone on, the first would have, if it did not wait.
    let marker = Function::serve("/hook", |_| Reply::ok()).await;
    let second = create(&client, &new(&table, &marker.url, TriggerSettings::default())).await;
    put_all(&client, &table, 4, 5..8).await;
    all_delivered(&marker, 4, 8).await;
    for trigger_id in [trigger.trigger_id, second.trigger_id] {
        let settings = TriggerSettings { parallelization_factor: Some(4), ..TriggerSettings::default() };
        let change = TriggerChange { trigger_id, settings: Some(settings), ..TriggerChange::default() };
        client.update_trigger(&change).await.expect("it is changed");
    }
    put_all(&client, &table, 4, 8..10).await;
    all_delivered(&marker, 4, 10).await;
    assert!(function.calls().is_empty(), "the same keys are in two calls");
    release.send_replace(true);
    all_delivered(&function, 4, 10).await;
    for (key, numbers) in function.delivered("id", "n") {
        assert_eq!(numbers, (0..10).collect::<Vec<_>>(), "{key}: each once");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn what_is_given_up_does_not_feed_its_own_trigger() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_failures(&client, &cluster, Some(StreamViewType::NewImage)).await;
    let settings =
        TriggerSettings { on_failure: Some(format!("table:{table}")), ..TriggerSettings::default() };
    let function = Function::serve("/hook", |_| Reply::ok()).await;
    let refused = client.create_trigger(&new(&table, &function.url, settings)).await;
    let refused = refused.expect_err("it would never end");
    assert!(refused.kind() == Kind::Invalid && refused.message().contains("failures itself"), "{refused}");
}
