//! Partitions that split, shards that roll over, and the recovery of one partition.

use std::{collections::BTreeMap, time::Duration};

use serde_json::json;
use watertable::client::{Consumed, ConsumerStart, Delivery, OpenConsumer, Start};

use super::{
    consumers::{Mirror, background, open, scanned},
    moves::{run, start},
    triggers::{self, all_delivered, create_table, put, put_all},
};
use crate::support::{
    cluster::until,
    function::{Function, Reply, assert_in_order},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn triggers_and_subscriptions_follow_splits_in_order() {
    let cluster = start(3, &[]).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    let function = Function::serve("/", |_| Reply::ok()).await;
    triggers::create(&client, &triggers::new(&table, &function.url, Default::default())).await;
    let arn = client.describe_table(&table).await.expect("a table").latest_stream_arn.expect("a stream");
    let live = client.subscribe(&arn, Start::TrimHorizon, BTreeMap::new()).await.expect("a subscription");
    for (round, flags) in [&[][..], &["--partitions", "5"]].into_iter().enumerate() {
        let numbers = 20 * round as u64..20 * (round as u64 + 1);
        let (writer, name) = (cluster.client(), table.clone());
        let writing = background(async move { put_all(&writer, &name, 12, numbers).await });
        let (code, output) = run(&cluster, round, &[&["table", "split", "orders"], flags].concat());
        assert_eq!(code, 0, "{output}");
        writing.await.expect("all is written");
    }
    put_all(&client, &table, 12, 40..45).await;
    let (code, output) = run(&cluster, 2, &["table", "split", "orders", "--partitions", "4"]);
    assert!(code != 0 && output.contains("never merged"), "{output}");
    all_delivered(&function, 12, 45).await;
    assert_in_order(&function.delivered("id", "n"), 12, 45);

    let late = client.subscribe(&arn, Start::TrimHorizon, BTreeMap::new()).await.expect("a subscription");
    for mut subscription in [live, late] {
        let mut numbers = BTreeMap::<String, Vec<u64>>::new();
        while numbers.values().map(Vec::len).sum::<usize>() < 12 * 45 {
            if let Delivery::Records(_, records) =
                subscription.next_delivery().await.expect("more").expect("no end")
            {
                for image in records.iter().filter_map(|record| record.new_image.as_ref()) {
                    let text = |name| super::consumers::text(image, name).expect("it is there");
                    numbers.entry(text("id")).or_default().push(text("n").parse().expect("a number"));
                }
            }
        }
        assert!(numbers.values().all(|it| it.iter().copied().eq(0..45)), "{numbers:?}");
    }
    let shards = client.describe_stream(&arn).await.expect("a stream").shards;
    assert_eq!((shards.len(), shards.iter().filter(|it| it.ending.is_none()).count()), (8, 5));
    let filter =
        json!({ "StreamArn": arn, "ShardFilter": { "Type": "CHILD_SHARDS", "ShardId": shards[0].id } });
    let (_, response) = cluster.nodes[1].dynamodb("DescribeStream", &filter.to_string());
    let children = response["StreamDescription"]["Shards"].as_array().expect("shards");
    assert!(
        children.len() == 2 && children.iter().all(|it| it["ParentShardId"] == shards[0].id),
        "{response}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumers_copy_continues_in_the_children() {
    let cluster = start(1, &[]).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    put_all(&client, &table, 100, 0..1).await;
    let options = OpenConsumer { credit: 10, ..open(&table, "mirror", ConsumerStart::Snapshot) };
    let (mut consumption, mut mirror) = (client.consume(options).await.expect("it joins"), Mirror::default());
    let mut expected = None;
    while expected.as_ref() != Some(&mirror.0) {
        let Consumed::Batch(batch) = consumption.next().await.expect("more").expect("no end") else {
            continue;
        };
        assert!(!batch.gap);
        mirror.take(&batch);
        if expected.is_none() && mirror.0.len() >= 30 {
            put_all(&client, &table, 100, 1..2).await;
            assert_eq!(run(&cluster, 0, &["table", "split", "orders", "--partitions", "4"]).0, 0);
            put_all(&client, &table, 100, 2..3).await;
            expected = Some(scanned(&client, &table).await);
        }
        consumption.acknowledge(&batch).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_rolls_over_and_its_child_has_the_later_records() {
    let cluster = start(1, &["--shard-rollover", "2s"]).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    let arn = client.describe_table(&table).await.expect("a table").latest_stream_arn.expect("a stream");
    for number in 0..2 {
        put(&client, &table, "key", number).await;
        let count = client.describe_stream(&arn).await.expect("a stream").shards.len();
        until("two rollovers", async || {
            (client.describe_stream(&arn).await.ok()?.shards.len() > count + 1).then_some(())
        })
        .await;
    }
    let (shards, mut counts) = (client.describe_stream(&arn).await.expect("a stream").shards, Vec::new());
    for pair in shards.windows(2) {
        assert_eq!(pair[1].parent.as_ref(), Some(&pair[0].id));
        assert!(pair[0].ending.as_ref().is_some_and(|ending| *ending < pair[1].starting), "{pair:?}");
        let iterator =
            client.shard_iterator(&arn, &pair[0].id, &Start::TrimHorizon).await.expect("an iterator");
        let page = client.get_records(&iterator, 0).await.expect("a page");
        assert!(page.next.is_none());
        counts.extend(Some(page.records.len()).filter(|count| *count > 0));
    }
    assert_eq!(counts, [1, 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_partition_without_a_majority_is_recovered_while_the_cluster_runs() {
    let mut cluster = start(5, &[]).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    assert_eq!(run(&cluster, 0, &["cluster", "status", "--wait=1m", "--nodes", "5"]).0, 0);
    put_all(&client, &table, 10, 0..3).await;
    let before = scanned(&client, &table).await;
    let partition = client.describe_table(&table).await.expect("a table").partitions.remove(0);
    let (group, survivor) = (partition.group.to_string(), cluster.leader_of(&client, &table, 0).await);
    let (code, output) = run(&cluster, survivor, &["recover", "--partition", &group, "--yes"]);
    assert!(code != 0 && output.contains("needs no recovery"), "{output}");
    let mut lost = Vec::new();
    for at in (0..5).filter(|at| *at != survivor) {
        let status = until("a status", async || cluster.status(at).await).await;
        lost.extend(status.replicas.iter().any(|it| it.group_id == partition.group.0).then_some(at));
    }
    lost.iter().for_each(|at| cluster.kill(*at));
    until("a recovery", async || {
        (run(&cluster, survivor, &["recover", "--partition", &group, "--yes"]).0 == 0).then_some(())
    })
    .await;
    tokio::time::timeout(Duration::from_secs(60), put(&client, &table, "key-0", 2))
        .await
        .expect("it takes writes");
    lost.iter().for_each(|at| cluster.start_node(*at));
    assert_eq!(run(&cluster, survivor, &["cluster", "status", "--wait=1m"]).0, 0);
    assert_eq!(run(&cluster, survivor, &["cluster", "plan", "--wait=1m"]).0, 0);
    assert_eq!(client.describe_table(&table).await.expect("a table").partitions[0].replicas.len(), 3);
    assert_eq!(scanned(&client, &table).await, before);
}
