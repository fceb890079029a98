//! Readers that stop and resume among splits, rollovers and trims: each gets every later record, or is told of the gap.

use std::collections::BTreeMap;

use serde_json::Value;
use watertable::client::{
    Client, ConsumerPhase, Delivery, Error, NewTable, SequenceNumber, Start, StreamViewType, Subscription,
    TriggerChange, TriggerSettings,
};
use watertable::model::TableName;

use super::{
    moves::{run, start},
    triggers::{self, create_table, put_all},
};
use crate::support::{
    clock::{Clock, RETENTION_MS},
    cluster::{Cluster, until},
    function::{Function, Reply},
    sample,
};

type Positions = BTreeMap<String, SequenceNumber>;

fn must(cluster: &Cluster, arguments: &[&str]) -> String {
    let (code, output) = run(cluster, 0, arguments);
    assert_eq!(code, 0, "{arguments:?}: {output}");
    output
}

async fn arn_of(client: &Client, table: &TableName) -> String {
    client.describe_table(table).await.expect("a table").latest_stream_arn.expect("a stream")
}

/// Reads until it has caught up, and saves the last record of each shard. Returns how many there were.
async fn drain(subscription: &mut Subscription, saved: &mut Positions) -> Result<usize, Error> {
    let mut count = 0;
    while !subscription.caught_up() {
        if let Some(Delivery::Records(shard, records)) = subscription.next_delivery().await? {
            count += records.len();
            saved.extend(records.into_iter().map(|record| (shard.to_string(), record.sequence_number)));
        }
    }
    Ok(count)
}

async fn resume(client: &Client, arn: &str, start: Start, saved: &mut Positions) -> Result<usize, Error> {
    drain(&mut client.subscribe(arn, start, saved.clone()).await?, saved).await
}

async fn short_lived(client: &Client, cluster: &Cluster, name: &str) -> TableName {
    let new = NewTable {
        partitions: 1,
        retention_ms: RETENTION_MS,
        ..sample::table(name, Some(StreamViewType::NewImage))
    };
    client.create_table(&new).await.expect("a table is created");
    cluster.everywhere(&new.name).await;
    new.name
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_position_continues_through_rollovers_and_splits() {
    let cluster = start(1, &["--shard-rollover", "2s"]).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    let arn = arn_of(&client, &table).await;
    let mut saved = Positions::new();
    put_all(&client, &table, 10, 0..1).await;
    assert_eq!(resume(&client, &arn, Start::TrimHorizon, &mut saved).await.expect("it reads"), 10);

    let shards = async || client.describe_stream(&arn).await.expect("a stream").shards.len();
    let before = shards().await;
    until("a rollover", async || (shards().await > before).then_some(())).await;
    put_all(&client, &table, 10, 1..2).await;
    must(&cluster, &["table", "split", "orders"]);
    put_all(&client, &table, 10, 2..3).await;
    let mut subscription = client.subscribe(&arn, Start::Latest, saved.clone()).await.expect("it resumes");
    assert_eq!(drain(&mut subscription, &mut saved).await.expect("it reads"), 20);

    until("it forgetting the finished shards", async || {
        subscription.next_delivery().await.expect("it goes on");
        (subscription.positions().len() == 2).then_some(())
    })
    .await;
    put_all(&client, &table, 10, 3..4).await;
    let mut positions = subscription.positions();
    assert_eq!(resume(&client, &arn, Start::TrimHorizon, &mut positions).await.expect("it reads"), 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn positions_cover_shards_that_have_had_no_record() {
    let cluster = start(1, &[]).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 4).await;
    let arn = arn_of(&client, &table).await;
    put_all(&client, &table, 20, 0..1).await;
    let subscription = client.subscribe(&arn, Start::Latest, Positions::new()).await.expect("it begins");
    let mut positions = subscription.positions();
    drop(subscription);
    put_all(&client, &table, 20, 1..2).await;
    assert_eq!(resume(&client, &arn, Start::Latest, &mut positions).await.expect("it reads"), 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_position_in_a_retired_parent_is_refused_only_if_records_followed_it() {
    let (cluster, mut clock) = Clock::start_cluster(1).await;
    let client = cluster.client();
    let table = short_lived(&client, &cluster, "orders").await;
    let arn = arn_of(&client, &table).await;
    let [mut early, mut complete] = [Positions::new(), Positions::new()];
    put_all(&client, &table, 10, 0..1).await;
    resume(&client, &arn, Start::TrimHorizon, &mut early).await.expect("it reads");
    put_all(&client, &table, 10, 1..2).await;
    resume(&client, &arn, Start::TrimHorizon, &mut complete).await.expect("it reads");
    must(&cluster, &["table", "split", "orders"]);
    clock.advance(10);
    until("the parent retiring", async || {
        (cluster.status(0).await?.replicas.iter().filter(|replica| replica.group_id > 0).count() == 2)
            .then_some(())
    })
    .await;
    put_all(&client, &table, 10, 2..3).await;
    let error =
        resume(&client, &arn, Start::TrimHorizon, &mut early).await.expect_err("it has missed records");
    assert_eq!(error.reason(), "TrimmedDataAccessException");
    let mut subscription =
        client.subscribe(&arn, Start::Latest, complete.clone()).await.expect("it has missed none");
    assert_eq!(drain(&mut subscription, &mut complete).await.expect("it reads"), 10);
    assert_eq!(subscription.positions().len(), 2, "it has forgotten the parent");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn an_iterator_in_a_parent_is_told_of_records_that_are_gone_with_its_children() {
    let (cluster, mut clock) = Clock::start_cluster(1).await;
    let client = cluster.client();
    let table = short_lived(&client, &cluster, "orders").await;
    let arn = cluster.everywhere(&table).await.latest_stream_arn.expect("a stream");
    put_all(&client, &table, 1, 0..1).await;
    let shards = async || client.describe_stream(&arn).await.expect("a stream").shards;
    let parent = shards().await.remove(0).id;
    let oldest = client.shard_iterator(&arn, &parent, &Start::TrimHorizon).await.expect("an iterator");
    let last = client.get_records(&oldest, 0).await.expect("a page").records.remove(0).sequence_number;
    must(&cluster, &["table", "split", "orders"]);
    let ending = until("the parent's end", async || shards().await.remove(0).ending).await;
    put_all(&client, &table, 10, 1..2).await;
    must(&cluster, &["table", "split", "orders"]);

    clock.pass_retention();
    until("only the grandchildren being listed", async || (shards().await.len() == 4).then_some(())).await;
    let read =
        async |start| client.get_records(&client.shard_iterator(&arn, &parent, &start).await?, 0).await;
    // An iterator that has read all records is at the ending number.
    for start in [Start::After(last), Start::At(ending)] {
        let error = read(start).await.expect_err("it has missed records");
        assert_eq!(error.reason(), "TrimmedDataAccessException");
    }
    for start in [Start::TrimHorizon, Start::Latest, Start::AtTimestamp(clock.now_ms() - 1_000)] {
        let page = read(start).await.expect("that is no position");
        assert!(page.records.is_empty() && page.next.is_none());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn lag_and_loss_count_the_children_that_a_reader_has_not_begun() {
    let (cluster, mut clock) = Clock::start_cluster(1).await;
    let client = cluster.client();
    let table = short_lived(&client, &cluster, "orders").await;
    let function = Function::serve("/", |_| Reply::ok()).await;
    let id =
        triggers::create(&client, &triggers::new(&table, &function.url, Default::default())).await.trigger_id;
    let enable = async |enabled| {
        let change = TriggerChange { trigger_id: id.clone(), enabled: Some(enabled), ..Default::default() };
        client.update_trigger(&change).await.expect("it is changed")
    };
    enable(false).await;
    must(&cluster, &["consumer", "read", "orders", "reader", "--until-idle"]);
    must(&cluster, &["table", "split", "orders"]);
    put_all(&client, &table, 10, 0..1).await;

    clock.advance(1);
    let consumer = client.consumer(&table, "reader").await.expect("a consumer");
    assert!(consumer.at_risk && consumer.lag_millis >= RETENTION_MS / 2, "{consumer:?}");
    let status = must(&cluster, &["cluster", "status", "--wait"]);
    assert!(status.contains("WARNING: Consumer reader of table orders is at risk"), "{status}");
    assert!(status.contains("The cluster needs attention.") && !status.contains("All is well"), "{status}");
    for reader in ["consumer", "trigger"] {
        until(&format!("the metric of the {reader}"), async || {
            let metrics = cluster.nodes[0].http("/metrics");
            let name = format!("watertable_{reader}_lag_milliseconds{{");
            let line = metrics.lines().find(|line| line.starts_with(&name))?;
            (line.rsplit(' ').next()?.parse::<u64>().ok()? >= RETENTION_MS / 2).then_some(())
        })
        .await;
    }

    clock.pass_retention();
    until("the consumer's loss", async || client.consumer(&table, "reader").await.ok()?.gap.then_some(()))
        .await;
    assert!(must(&cluster, &["trigger", "list"]).contains("PROBLEM"), "also while it is paused");
    enable(true).await;
    until("the trigger's loss", async || client.trigger(&id).await.ok()?.lost_millis).await;
    until("it recovering", async || {
        triggers::put(&client, &table, "later", 0).await;
        must(&cluster, &["trigger", "list"]).contains("OK (lost records at").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_shard_without_a_leader_is_not_idle() {
    let mut cluster = start(3, &[]).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    put_all(&client, &table, 10, 0..1).await;
    let tail = ["stream", "tail", "orders", "--from", "trim-horizon", "--until-idle"];
    assert_eq!(must(&cluster, &tail).lines().count(), 10);
    cluster.kill(1);
    cluster.kill(2);
    // Its node may trust a lease for a moment longer.
    let output =
        until("it failing", async || Some(run(&cluster, 0, &tail)).filter(|(code, _)| *code == 3)).await.1;
    assert!(output.contains("records may be missing"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shorter_retention_says_what_it_trims() {
    let cluster = start(1, &[]).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    let arn = arn_of(&client, &table).await;
    for consumer in ["done", "behind"] {
        must(&cluster, &["consumer", "read", "orders", consumer, "--until-idle"]);
    }
    put_all(&client, &table, 10, 0..1).await;
    must(&cluster, &["consumer", "read", "orders", "done", "--until-idle"]);
    let change = |arguments: &[&str]| -> Value {
        let output =
            must(&cluster, &[&["stream", "retention", "orders", "--output", "json"], arguments].concat());
        serde_json::from_str(&output).expect("JSON")
    };
    assert_eq!(change(&["7d"])["trimmedFromMs"], Value::Null, "it needs no confirmation");
    let preview = until("the records being a second old", async || {
        Some(change(&["1s", "--dry-run"])).filter(|it| it["trimmedFromMs"].is_u64())
    })
    .await;
    assert_eq!((&preview["consumers"], &preview["complete"]), (&Value::from(["behind"]), &Value::from(true)));
    let (code, output) = run(&cluster, 0, &["stream", "retention", "orders", "1s"]);
    assert!(code == 1 && output.contains("Consumer behind has not read"), "{output}");
    assert_eq!(run(&cluster, 0, &["stream", "retention", "orders", "36d"]).0, 2);
    assert_eq!(client.describe_table(&table).await.expect("a table").retention_ms, 7 * 24 * 3_600_000);

    assert_eq!(change(&["1s", "--yes"])["previousRetentionMs"], 7 * 24 * 3_600_000);
    until("the records being trimmed", async || {
        (resume(&client, &arn, Start::TrimHorizon, &mut Positions::new()).await.ok()? == 0).then_some(())
    })
    .await;
    assert!(client.consumer(&table, "behind").await.expect("a consumer").gap);
    assert!(!client.consumer(&table, "done").await.expect("a consumer").gap);
    let early = ["--from", "2020-01-01T00:00:00Z", "--until-idle"];
    for command in [&["stream", "tail", "orders"][..], &["consumer", "read", "orders", "late"]] {
        assert!(must(&cluster, &[command, &early].concat()).contains("may be missing"), "{command:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn stopped_readers_that_have_read_a_stream_lose_nothing_when_it_is_removed() {
    let (cluster, mut clock) = Clock::start_cluster(1).await;
    let client = cluster.client();
    let table = short_lived(&client, &cluster, "orders").await;
    let function = Function::serve("/", |_| Reply::ok()).await;
    let id =
        triggers::create(&client, &triggers::new(&table, &function.url, Default::default())).await.trigger_id;
    must(&cluster, &["consumer", "read", "orders", "behind", "--until-idle"]);
    put_all(&client, &table, 10, 0..1).await;
    must(&cluster, &["consumer", "read", "orders", "done", "--until-idle"]);
    triggers::all_delivered(&function, 10, 1).await;
    must(&cluster, &["trigger", "pause", &id]);
    must(&cluster, &["stream", "disable", "orders", "--yes"]);
    until("their shards being finished", async || {
        let is_read = client.consumer(&table, "done").await.ok()?.shards[0].phase() == ConsumerPhase::Done;
        (is_read && client.trigger(&id).await.ok()?.shards[0].done).then_some(())
    })
    .await;
    clock.pass_retention();
    until("the stream being removed", async || {
        client.list_streams(Some(&table)).await.ok()?.is_empty().then_some(())
    })
    .await;
    assert_eq!(client.trigger(&id).await.expect("a trigger").lost_millis, None);
    assert!(!client.consumer(&table, "done").await.expect("a consumer").gap);
    let (code, output) = run(&cluster, 0, &["consumer", "read", "orders", "behind", "--until-idle"]);
    assert!(
        code == 1 && output.contains("a stream was removed before all its changes were read"),
        "{output}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn records_from_before_a_long_retention_are_kept() {
    let flags = ["--local-retention", &format!("{RETENTION_MS}ms"), "--archive-interval", "1s"];
    let (cluster, mut clock) = Clock::start_cluster_with(1, &flags).await;
    let client = cluster.client();
    let table = short_lived(&client, &cluster, "orders").await;
    let broken = Function::serve("/", |_| Reply::Status(500, String::new())).await;
    let destination = Function::serve("/", |_| Reply::ok()).await;
    let create = async |name: &str, destination: &Function| {
        let settings = TriggerSettings { on_failure: Some(destination.url.clone()), ..Default::default() };
        let target = format!("{}?{name}", broken.url);
        triggers::create(&client, &triggers::new(&table, &target, settings)).await.trigger_id
    };
    let other = short_lived(&client, &cluster, "other").await;
    triggers::put(&client, &table, "earlier", 0).await;
    triggers::put(&client, &other, "earlier", 0).await;
    must(&cluster, &["stream", "retention", "orders", "7d"]);
    triggers::put(&client, &table, "later", 0).await;
    create("reporting", &destination).await;
    let stuck = create("stuck", &broken).await;
    until("both triggers trying the first record", async || {
        let triggers = client.list_triggers(Some(&table)).await.ok()?;
        triggers.iter().all(|trigger| trigger.last_result.contains("500")).then_some(())
    })
    .await;

    clock.pass_retention();
    let count = async |table| {
        let arn = arn_of(&client, table).await;
        resume(&client, &arn, Start::TrimHorizon, &mut Positions::new()).await.ok()
    };
    until("the record of the other table being trimmed", async || (count(&other).await? == 0).then_some(()))
        .await;
    assert_eq!(count(&table).await, Some(2));
    assert_eq!(client.trigger(&stuck).await.expect("a trigger").lost_millis, None);
    assert!(destination.calls().is_empty(), "no record is discarded");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_gap_in_the_archive_trims_a_parent_before_its_children() {
    let log = "info,watertable::node::shards=debug";
    let cluster = start(1, &["--local-retention", "1s", "--archive-interval", "1s", "--log", log]).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    let arn = arn_of(&client, &table).await;
    let count = async || resume(&client, &arn, Start::TrimHorizon, &mut Positions::new()).await.ok();
    must(&cluster, &["stream", "retention", "orders", "30d", "--yes"]);
    must(&cluster, &["backup", "enable", "orders"]);
    triggers::put(&client, &table, "key", 0).await;
    must(&cluster, &["table", "split", "orders"]);
    triggers::put(&client, &table, "key", 1).await;
    until("both records being in the archive", async || {
        count().await.filter(|count| *count == 2)?;
        let log = cluster.nodes[0].log();
        (log.matches("read a chunk of a stream from the archive").count() >= 2).then_some(())
    })
    .await;

    // A reset leaves a gap only if the store has lost the folder.
    let folders = std::fs::read_dir(cluster.nodes[0].data.join("archive")).expect("it has an archive");
    folders.for_each(|it| std::fs::remove_file(it.unwrap().path().join("cluster")).expect("it is marked"));
    must(&cluster, &["backup", "reset", "--yes"]);
    must(&cluster, &["stream", "retention", "orders", "31d"]); // acknowledged once the children have their new history
    assert_eq!(until("a reading", count).await, 2, "nothing is trimmed while no log is to be cut");
    triggers::put(&client, &table, "key", 2).await;
    until("only the record after the gap being left", async || (count().await? == 1).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_preview_of_a_retention_is_refused_like_the_change() {
    let cluster = start(3, &[]).await;
    create_table(&cluster.client(), &cluster, "orders", 1).await;
    let (code, output) = run(&cluster, 0, &["stream", "retention", "orders", "7d", "--dry-run"]);
    assert!(code != 0 && output.contains("--archive"), "{output}");
}
