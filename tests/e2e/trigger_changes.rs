//! Triggers that are changed while their function is called, batches of thousands, and limits of calls at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::watch;
use watertable::client::{Client, Kind, NewTable, StreamViewType, TriggerChange, TriggerSettings};
use watertable::model::{AttributeName, KeyAttribute, KeySchema, KeyType, TableName};

use super::consumers::background;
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
    // Only an event source mapping discards a batch as a whole.
    let mapping = serde_json::json!({
        "FunctionName": function.url,
        "EventSourceArn": cluster.everywhere(&table).await.latest_stream_arn,
        "StartingPosition": "TRIM_HORIZON",
        "BatchSize": 5000,
        "MaximumBatchingWindowInSeconds": 10,
        "MaximumRetryAttempts": 0,
        "DestinationConfig": {"OnFailure": {"Destination": format!("table:{failures}")}},
    });
    super::trigger_targets::mappings(&cluster, "POST", "", &mapping);
    let trigger = client.list_triggers(Some(&table)).await.expect("a list").remove(0);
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

/// Counts the calls of a function that run at once. They are answered while it is open.
#[derive(Clone)]
struct Turnstile {
    is_open: watch::Sender<bool>,
    running: Arc<AtomicUsize>,
    most: Arc<AtomicUsize>,
}

impl Turnstile {
    fn closed() -> Self {
        Self { is_open: watch::Sender::new(false), running: Arc::default(), most: Arc::default() }
    }

    async fn serve(&self, path: &str) -> Function {
        let this = self.clone();
        Function::serve(path, move |_| {
            let Self { is_open, running, most } = this.clone();
            most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            // Like a real function, it goes on if its caller hangs up.
            Reply::ok_after(background(async move {
                is_open.subscribe().wait_for(|is_open| *is_open).await.expect("the sender is here");
                running.fetch_sub(1, Ordering::SeqCst);
            }))
        })
        .await
    }

    async fn holds(&self, calls: usize) {
        until("calls running", async || (self.running.load(Ordering::SeqCst) >= calls).then_some(())).await;
    }
}

const EMULATOR: &str = "/2015-03-31/functions/function/invocations";

/// Waits until a new trigger without a limit has delivered the whole table. By then the others would have called, too.
async fn others_have_had_time(client: &Client, table: &TableName, keys: usize, count: u64) {
    let marker = Function::serve("/hook", |_| Reply::ok()).await;
    let id = create(client, &new(table, &marker.url, TriggerSettings::default())).await.trigger_id;
    all_delivered(&marker, keys, count).await;
    client.delete_trigger(&id).await.expect("it is deleted");
}

#[tokio::test]
async fn calls_at_once_are_limited_over_all_shards_and_nodes() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 6).await;
    put_all(&client, &table, 24, 0..2).await;
    for (path, asked, limit) in [(EMULATOR, None, 1), ("/hook", Some(2), 2)] {
        let turnstile = Turnstile::closed();
        let function = turnstile.serve(path).await;
        let settings = TriggerSettings {
            maximum_concurrency: asked,
            parallelization_factor: Some(2),
            maximum_retry_attempts: Some(0),
            ..TriggerSettings::default()
        };
        let trigger = create(&client, &new(&table, &function.url, settings)).await;
        assert_eq!(trigger.settings.expect("settings").maximum_concurrency, Some(limit as i32));
        turnstile.holds(limit).await;
        others_have_had_time(&client, &table, 24, 2).await;
        turnstile.is_open.send_replace(true);
        client.test_trigger(&trigger.trigger_id).await.expect("a test call takes its turn, too");
        all_delivered(&function, 24, 2).await;
        assert_in_order(&function.delivered("id", "n"), 24, 2);
        assert_eq!(turnstile.most.load(Ordering::SeqCst), limit, "{path}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_call_of_a_node_that_has_died_keeps_its_turn() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 2).await;
    put_all(&client, &table, 8, 0..1).await;
    let turnstile = Turnstile::closed();
    let function = turnstile.serve(EMULATOR).await;
    create(&client, &new(&table, &function.url, TriggerSettings::default())).await;
    turnstile.holds(1).await;
    cluster.kill(0);
    cluster.start_all().await;
    others_have_had_time(&cluster.client(), &table, 8, 1).await;
    turnstile.is_open.send_replace(true);
    all_delivered(&function, 8, 1).await;
    assert_eq!(turnstile.most.load(Ordering::SeqCst), 1);
}
