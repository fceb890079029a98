//! Consumers whose programs end before they acknowledge, and come back: they receive the same again, and in the end
//! their copies equal the table.

use std::collections::BTreeMap;

use watertable::client::{
    Client, Consumed, ConsumedBatch, ConsumerStart, Consumption, EventName, NewTable, OpenConsumer, Start,
    StreamViewType,
};
use watertable::model::{Item, TableName};

use super::consumers::{batch, open, remove, scanned, shared_out, text};
use super::triggers::{create_table, put, put_all};
use crate::support::clock::{Clock, RETENTION_MS};
use crate::support::cluster::{Cluster, PATIENCE, until};
use crate::support::history::outlive_a_record;
use crate::support::sample;

async fn any_batch(consumption: &mut Consumption) -> ConsumedBatch {
    loop {
        match consumption.next().await.expect("it goes on") {
            Some(Consumed::Batch(batch)) => return batch,
            Some(_) => {}
            None => panic!("it ends"),
        }
    }
}

/// Applies a batch to a program's copy of the table.
fn fold(items: &mut BTreeMap<String, Item>, batch: &ConsumedBatch) {
    for item in &batch.copied {
        items.insert(text(item, "id").expect("a key"), item.clone());
    }
    for record in &batch.records {
        let key = text(&record.keys, "id").expect("a key");
        match (record.event_name, &record.new_image) {
            (EventName::Remove, _) | (_, None) => items.remove(&key),
            (_, Some(image)) => items.insert(key, image.clone()),
        };
    }
}

/// Ends the program without closing its consumption, and waits until the consumer has no members.
async fn leave(client: &Client, table: &TableName, name: &str, consumption: Consumption) {
    drop(consumption);
    shared_out(client, table, name, &[]).await;
}

#[tokio::test]
async fn what_was_copied_and_not_acknowledged_goes_if_it_is_removed() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    for key in 0..12 {
        put(&client, &table, &format!("key-{key:02}"), 0).await;
    }
    let start = OpenConsumer { credit: 4, ..open(&table, "mirror", ConsumerStart::Snapshot) };
    let mut mirror = BTreeMap::new();
    // First the program acknowledges nothing, then one page. Both times it keeps everything it received.
    for acknowledges in [false, true] {
        let mut consumption = client.consume(start.clone()).await.expect("it takes part");
        let first = any_batch(&mut consumption).await;
        fold(&mut mirror, &first);
        if acknowledges {
            consumption.acknowledge(&first).await;
            fold(&mut mirror, &any_batch(&mut consumption).await);
        }
        leave(&client, &table, "mirror", consumption).await;
        let gone = mirror.keys().next_back().expect("an item was copied").clone();
        remove(&client, &table, &gone).await;
        put(&client, &table, &format!("{gone}-new"), 1).await;
    }
    let mut consumption = client.consume(start).await.expect("it takes part again");
    let mut is_copied = false;
    while !is_copied {
        let next = any_batch(&mut consumption).await;
        assert!(!next.gap, "it goes on where it was");
        fold(&mut mirror, &next);
        is_copied = next.copy_end;
        consumption.acknowledge(&next).await;
    }
    assert_eq!(mirror, scanned(&client, &table).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn what_is_said_without_records_is_said_until_it_is_acknowledged() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    let start = open(&table, "empty", ConsumerStart::Snapshot);
    for acknowledges in [false, true] {
        let mut consumption = client.consume(start.clone()).await.expect("it takes part");
        let first = any_batch(&mut consumption).await;
        assert!(first.copy_end && first.copied.is_empty(), "{first:?}");
        if acknowledges {
            consumption.acknowledge(&first).await;
            consumption.close().await;
        } else {
            leave(&client, &table, "empty", consumption).await;
        }
    }
    client.update_stream(&table, None).await.expect("it is turned off");
    client.wait_active(&table, PATIENCE).await.expect("it is off");
    put_all(&client, &table, 1, 0..1).await; // no stream records it
    client.update_stream(&table, Some(StreamViewType::NewImage)).await.expect("it is turned on");
    client.wait_active(&table, PATIENCE).await.expect("it is on");
    for _ in 0..2 {
        let mut consumption = client.consume(start.clone()).await.expect("it takes part");
        until("the gap being told", async || any_batch(&mut consumption).await.gap.then_some(())).await;
        leave(&client, &table, "empty", consumption).await;
    }
}

#[tokio::test]
async fn what_a_deleted_table_had_recorded_is_read_by_who_comes_back() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 2).await;
    let start = open(&table, "audit", ConsumerStart::TrimHorizon);
    client.consume(start.clone()).await.expect("it takes part").close().await;
    put_all(&client, &table, 4, 0..5).await;
    client.delete_table(&table).await.expect("it is deleted");
    let mut consumption = client.consume(start).await.expect("it takes part again");
    let mut count = 0;
    while let Some(next) = consumption.next().await.expect("it goes on") {
        if let Consumed::Batch(batch) = next {
            count += batch.records.len();
            consumption.acknowledge(&batch).await;
        }
    }
    assert!(count >= 20, "{count} of 20 records, and the removals if there are any");
}

#[tokio::test]
async fn a_position_in_an_earlier_stream_is_gone_on_from() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    put_all(&client, &table, 1, 0..10).await;
    let first =
        OpenConsumer { positions: true, credit: 4, ..open(&table, "first", ConsumerStart::TrimHorizon) };
    let mut consumption = client.consume(first).await.expect("it takes part");
    let position = batch(&mut consumption).await.position;
    drop(consumption);
    client.update_stream(&table, None).await.expect("it is turned off");
    client.wait_active(&table, PATIENCE).await.expect("it is off");
    // This also works while no stream is on, and for a consumer that knows only later streams.
    let at = OpenConsumer { position, ..open(&table, "other", ConsumerStart::Position) };
    let mut consumption = client.consume(at.clone()).await.expect("it takes part while the stream is off");
    assert_eq!(batch(&mut consumption).await.records.len(), 6);
    consumption.close().await;
    client.delete_consumer(&table, "other").await.expect("it is deleted");
    client.update_stream(&table, Some(StreamViewType::NewImage)).await.expect("it is turned on");
    client.wait_active(&table, PATIENCE).await.expect("it is on");
    client.consume(open(&table, "other", ConsumerStart::Latest)).await.expect("it takes part").close().await;
    let mut consumption = client.consume(at).await.expect("it takes part from the position on");
    assert_eq!(batch(&mut consumption).await.records.len(), 6);
}

#[tokio::test]
#[ignore = "slow"]
async fn who_was_away_and_missed_nothing_is_told_of_no_gap() {
    let (cluster, mut clock) = Clock::start_cluster(1).await;
    let client = cluster.client();
    let new = NewTable {
        partitions: 1,
        retention_ms: RETENTION_MS,
        ..sample::table("orders", Some(StreamViewType::NewImage))
    };
    client.create_table(&new).await.expect("a table is created");
    let table = cluster.everywhere(&new.name).await;
    let arn = table.latest_stream_arn.expect("a stream");
    let start = open(&table.name, "late", ConsumerStart::TrimHorizon);
    let mut consumption = client.consume(start.clone()).await.expect("it takes part");
    put(&client, &table.name, "key", 1).await;
    let first = batch(&mut consumption).await;
    assert_eq!(first.records.len(), 1);
    consumption.acknowledge(&first).await;
    consumption.close().await;
    clock.pass_retention();
    until("the record being trimmed", async || {
        let stream = client.describe_stream(&arn).await.expect("a stream");
        let from = client.shard_iterator(&arn, &stream.shards[0].id, &Start::TrimHorizon).await;
        let page = client.get_records(&from.expect("an iterator"), 10).await.expect("a page");
        page.records.is_empty().then_some(())
    })
    .await;
    let mut consumption = client.consume(start).await.expect("it takes part again");
    put(&client, &table.name, "key", 2).await;
    let mut count = 0;
    while count == 0 {
        let next = any_batch(&mut consumption).await;
        assert!(!next.gap, "{next:?}");
        count = next.records.len();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn who_has_everything_adds_nothing_to_the_log() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    let start = open(&table, "idle", ConsumerStart::TrimHorizon);
    let mut consumption = client.consume(start).await.expect("it takes part");
    put(&client, &table, "key", 1).await;
    let first = batch(&mut consumption).await;
    consumption.acknowledge(&first).await;
    let end = async || {
        let status = cluster.status(0).await?;
        let of_table = status.replicas.iter().find(|replica| replica.table_name == table.as_str());
        of_table.map(|replica| replica.last_index)
    };
    let mut markers = (0..).map(|number| format!("marker-{number}"));
    until("the log standing still for as long as it takes to report an idle shard twice", async || {
        let before = end().await?;
        outlive_a_record(&cluster, &markers.next()?, 2500).await;
        (end().await? == before).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_consumer_that_was_just_deleted_is_created_anew_by_any_node() {
    let table = sample::table("anew", Some(StreamViewType::KeysOnly));
    let (cluster, _) = super::items::begin(&table).await;
    let clients = [0, 1, 2].map(|at| cluster.client_of(at));
    let open = OpenConsumer {
        table_name: table.name.to_string(),
        name: "again".to_owned(),
        start: ConsumerStart::TrimHorizon.into(),
        ..OpenConsumer::default()
    };
    // The next node hears of each deletion a moment after it is acknowledged.
    for client in clients.iter().cycle().take(90) {
        drop(client.consume(open.clone()).await.expect("it is created"));
        client.delete_consumer(&table.name, "again").await.expect("it is deleted");
    }
}
