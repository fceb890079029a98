//! Consumers: members that join and leave, copies followed by changes, positions; also while nodes are killed.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use watertable::client::{
    Client, Consumed, ConsumedBatch, Consumer, ConsumerPhase, ConsumerStart, Consumption, EventName, Kind,
    OpenConsumer, Page, Scan, StreamViewType, WriteOptions,
};
use watertable::model::{AttributeName, AttributeValue, Item, TableName};

use super::triggers::{create_table, put, put_all};
use crate::support::cluster::{Cluster, PATIENCE, until};
use crate::support::sample::{item, s};

pub fn open(table: &TableName, name: &str, start: ConsumerStart) -> OpenConsumer {
    OpenConsumer {
        table_name: table.to_string(),
        name: name.to_owned(),
        start: start.into(),
        credit: 1000,
        ..OpenConsumer::default()
    }
}

pub fn text(item: &Item, name: &str) -> Option<String> {
    let name = AttributeName::parse(name).expect("a name");
    match item.as_map().get(&name) {
        Some(AttributeValue::S(text)) => Some(text.to_string()),
        Some(AttributeValue::N(number)) => Some(number.to_string()),
        _ => None,
    }
}

/// The numbers that the members of a consumer received, by key and in order; and the shards with a reported gap.
#[derive(Clone, Default)]
struct Given(Arc<Mutex<BTreeMap<String, Vec<u64>>>>, Arc<Mutex<Vec<String>>>);

impl Given {
    fn take(&self, batch: &ConsumedBatch) {
        if batch.gap {
            self.1.lock().push(batch.shard_id.clone());
        }
        let mut given = self.0.lock();
        for record in &batch.records {
            let key = text(&record.keys, "id").expect("a key");
            let number = record.new_image.as_ref().and_then(|image| text(image, "n")).expect("a number");
            given.entry(key).or_default().push(number.parse().expect("a number"));
        }
    }

    fn gaps(&self) -> Vec<String> {
        self.1.lock().clone()
    }

    fn all(&self) -> BTreeMap<String, Vec<u64>> {
        self.0.lock().clone()
    }

    /// Waits until the last number of every key was received.
    async fn whole(&self, keys: usize, count: u64) {
        until("everything being given", async || {
            let given = self.all();
            let ended = given.values().all(|numbers| numbers.contains(&(count - 1)));
            (given.len() == keys && ended).then_some(())
        })
        .await;
    }

    /// Checks that no number was skipped, and that none came before a smaller one.
    fn assert_in_order(&self, keys: usize, count: u64) {
        let given = self.all();
        assert_eq!(given.len(), keys);
        for (key, numbers) in given {
            let mut next = 0;
            for number in &numbers {
                assert!(*number <= next, "{key}: {number} came before {next}: {numbers:?}");
                next = next.max(number + 1);
            }
            assert_eq!(next, count, "{key}");
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a test owns its tasks, and its runtime ends with it")]
pub fn background<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(work)
}

/// Takes part in a consumer and acknowledges every batch, until there is nothing more to read.
async fn take_part(
    client: Client,
    open: OpenConsumer,
    given: Given,
) -> Result<(), watertable::client::Error> {
    let mut consumption = client.consume(open).await?;
    while let Some(next) = consumption.next().await? {
        if let Consumed::Batch(batch) = next {
            given.take(&batch);
            consumption.acknowledge(&batch).await;
        }
    }
    Ok(())
}

/// Waits until the members have these numbers of shards, in ascending order.
pub async fn shared_out(client: &Client, table: &TableName, name: &str, shares: &[u32]) -> Consumer {
    until("the shards being shared out", async || {
        let consumer = client.consumer(table, name).await.ok()?;
        let mut shards: Vec<u32> = consumer.members.iter().map(|member| member.shards).collect();
        shards.sort_unstable();
        (shards == shares).then_some(consumer)
    })
    .await
}

/// Waits until the consumer has acknowledged everything.
async fn level(client: &Client, table: &TableName, name: &str) {
    until("the lag being none", async || {
        let consumer = client.consumer(table, name).await.ok()?;
        let level = |shard: &watertable::client::ConsumerShard| shard.lag_millis == Some(0);
        (consumer.shards.iter().all(level) && consumer.lag_millis == 0).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn members_share_the_records_and_each_comes_once() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 4).await;
    put_all(&client, &table, 8, 0..5).await;
    let given = Given::default();
    let member = |at| {
        background(take_part(
            cluster.client_of(at),
            open(&table, "search", ConsumerStart::TrimHorizon),
            given.clone(),
        ))
    };
    let first = member(0);
    let consumer = shared_out(&client, &table, "search", &[4]).await;
    assert_eq!((consumer.start(), consumer.table_name.as_str()), (ConsumerStart::TrimHorizon, "orders"));
    let second = member(1);
    shared_out(&client, &table, "search", &[2, 2]).await;
    let writing = background({
        let (client, table) = (cluster.client(), table.clone());
        async move { put_all(&client, &table, 8, 5..150).await }
    });
    let third = member(2);
    shared_out(&client, &table, "search", &[1, 1, 2]).await;
    second.abort();
    shared_out(&client, &table, "search", &[2, 2]).await;
    writing.await.expect("everything is written");
    given.whole(8, 150).await;
    given.assert_in_order(8, 150);
    level(&client, &table, "search").await;
    let count: usize = given.all().values().map(Vec::len).sum();
    // Only what the aborted member had not acknowledged may come twice.
    assert!((1200..1200 + 1000).contains(&count), "{count} records were given for 1200 changes");
    client.delete_consumer(&table, "search").await.expect("it is deleted");
    for member in [first, third] {
        let error = member.await.expect("it ends").expect_err("its consumer is deleted");
        assert!(error.is_not_found(), "{error}");
    }
    // The node that is asked may be the one without a member, whose copy of the catalog can be a moment behind.
    until("the consumer being gone", async || {
        client.consumer(&table, "search").await.is_err_and(|error| error.is_not_found()).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn members_whose_node_is_killed_go_on_elsewhere_and_nothing_is_skipped() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 3).await;
    let given = Given::default();
    let start = || open(&table, "search", ConsumerStart::TrimHorizon);
    let members: Vec<_> =
        (0..2).map(|_| background(take_part(cluster.client(), start(), given.clone()))).collect();
    shared_out(&client, &table, "search", &[1, 2]).await;
    for round in 0..3 {
        let from = round * 60;
        let writing = background({
            let (client, table) = (cluster.client(), table.clone());
            async move { put_all(&client, &table, 6, from..from + 60).await }
        });
        let consumer = client.consumer(&table, "search").await.expect("a consumer");
        let served = consumer.members.first().map_or(1, |member| member.node_id);
        let victim = usize::try_from(served).expect("a small number") - 1;
        cluster.kill(victim);
        writing.await.expect("everything is written");
        given.whole(6, from + 60).await;
        cluster.start_node(victim);
        cluster.ready().await;
    }
    given.assert_in_order(6, 180);
    level(&client, &table, "search").await;
    shared_out(&client, &table, "search", &[1, 2]).await;
    members.iter().for_each(JoinHandle::abort);
}

/// A copy of a table that a consumer keeps up to date.
#[derive(Default)]
pub struct Mirror(pub BTreeMap<String, Item>);

impl Mirror {
    pub fn take(&mut self, batch: &ConsumedBatch) {
        for item in &batch.copied {
            let key = text(item, "id").expect("a key");
            assert!(
                self.0.insert(key.clone(), item.clone()).is_none(),
                "{key} was copied before, or changed before"
            );
        }
        for record in &batch.records {
            let key = text(&record.keys, "id").expect("a key");
            let before = match (&record.new_image, record.event_name) {
                (Some(image), EventName::Insert | EventName::Modify) => {
                    self.0.insert(key.clone(), image.clone())
                }
                (None, EventName::Remove) => self.0.remove(&key),
                (_, event) => panic!("{event:?} without its image"),
            };
            assert_eq!(before, record.old_image, "{key}: each change follows the one before");
        }
    }
}

pub async fn scanned(client: &Client, table: &TableName) -> BTreeMap<String, Item> {
    let scan = Scan { consistent: true, ..Scan::default() };
    let pages: Vec<Page> = client.scan_all(table, scan).map(|page| page.expect("a page")).collect().await;
    let items = pages.into_iter().flat_map(|page| page.items);
    items.map(|item| (text(&item, "id").expect("a key"), item)).collect()
}

pub async fn remove(client: &Client, table: &TableName, key: &str) {
    loop {
        match client.delete_item(table, &item([("id", s(key))]), WriteOptions::default()).await {
            Ok(_) => return,
            Err(error) if matches!(error.kind(), Kind::Unavailable | Kind::Unknown) => {}
            Err(error) => panic!("it is deleted: {error}"),
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_copy_and_what_changes_after_it_are_the_table() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 2).await;
    for key in 0..400 {
        put(&client, &table, &format!("key-{key}"), 0).await;
    }
    let writing = background({
        let (client, table) = (cluster.client(), table.clone());
        async move {
            for round in 1..4 {
                for key in (0..400).step_by(round) {
                    put(&client, &table, &format!("key-{key}"), round as u64).await;
                    if key % 7 == 0 {
                        remove(&client, &table, &format!("key-{}", (key * 31) % 400)).await;
                    }
                    put(&client, &table, &format!("new-{round}-{key}"), 1).await;
                }
            }
        }
    });
    let mut mirror = Mirror::default();
    let start =
        OpenConsumer { credit: 25, positions: true, ..open(&table, "mirror", ConsumerStart::Snapshot) };
    let again = start.clone();
    let mut copies = 0;
    let mut consumption = client.consume(start).await.expect("it takes part");
    let mut batches = 0;
    let mut is_copied = BTreeMap::from([(String::new(), false)]);
    while !is_copied.values().all(|copied| *copied) || is_copied.len() < 2 {
        match consumption.next().await.expect("it goes on") {
            Some(Consumed::Batch(batch)) => {
                assert!(batch.records.len() + batch.copied.len() <= 25, "as much as there is credit for");
                copies += batch.copied.len();
                mirror.take(&batch);
                consumption.acknowledge(&batch).await;
                is_copied.remove("");
                *is_copied.entry(batch.shard_id.clone()).or_default() |= batch.copy_end;
                batches += 1;
                if batches % 10 == 0 {
                    // In the middle of the copy the member leaves and continues at exactly this position, whatever
                    // was acknowledged.
                    drop(consumption);
                    shared_out(&client, &table, "mirror", &[]).await;
                    let start = ConsumerStart::Position.into();
                    let again = OpenConsumer { start, position: batch.position, ..again.clone() };
                    consumption = client.consume(again).await.expect("it takes part again");
                }
            }
            Some(Consumed::Opened { .. } | Consumed::Assigned(_) | Consumed::Revoked(_)) => {}
            None => panic!("it ends"),
        }
    }
    assert!(copies >= 200, "{copies} items were copied");
    writing.await.expect("everything is written");
    let table_now = scanned(&client, &table).await;
    until("the copy being the table", async || {
        while mirror.0 != table_now {
            if let Some(Consumed::Batch(batch)) = consumption.next().await.expect("it goes on") {
                mirror.take(&batch);
                consumption.acknowledge(&batch).await;
            }
        }
        Some(())
    })
    .await;
    let consumer = client.consumer(&table, "mirror").await.expect("a consumer");
    assert!(consumer.shards.iter().all(|shard| shard.phase() == ConsumerPhase::Stream));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_consumer_follows_its_table_to_its_end() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 2).await;
    let given = Given::default();
    let open = open(&table, "audit", ConsumerStart::TrimHorizon);
    let member = background(take_part(cluster.client(), open, given.clone()));
    put_all(&client, &table, 4, 0..10).await;
    shared_out(&client, &table, "audit", &[2]).await;
    given.whole(4, 10).await;
    assert_eq!(given.gaps(), [""; 0], "nothing is missing from its beginning on");
    client.update_stream(&table, None).await.expect("it is turned off");
    client.wait_active(&table, PATIENCE).await.expect("it is off");
    put_all(&client, &table, 4, 10..11).await; // no stream records it
    let on = Some(StreamViewType::NewAndOldImages);
    client.update_stream(&table, on).await.expect("it is turned on");
    client.wait_active(&table, PATIENCE).await.expect("it is on");
    put_all(&client, &table, 4, 11..20).await;
    given.whole(4, 20).await;
    let heard: Vec<u64> = (0..10).chain(11..20).collect();
    assert!(given.all().values().all(|numbers| *numbers == heard), "{:?}", given.all());
    let consumer = client.consumer(&table, "audit").await.expect("a consumer");
    let phases: Vec<ConsumerPhase> = consumer.shards.iter().map(|shard| shard.phase()).collect();
    assert_eq!(phases.iter().filter(|phase| **phase == ConsumerPhase::Done).count(), 2, "{phases:?}");
    let behind_gaps = consumer.shards.iter().filter(|shard| shard.phase() == ConsumerPhase::Stream);
    let behind_gaps: Vec<&str> = behind_gaps.map(|shard| shard.shard_id.as_str()).collect();
    let mut told = given.gaps();
    told.sort();
    assert_eq!(told, behind_gaps, "that changes are missing is told");
    client.delete_table(&table).await.expect("it is deleted");
    member.await.expect("it ends").expect("without an error: everything is read");
}

pub async fn batch(consumption: &mut Consumption) -> ConsumedBatch {
    loop {
        match consumption.next().await.expect("it goes on") {
            Some(Consumed::Batch(batch)) if !batch.records.is_empty() => return batch,
            Some(_) => {}
            None => panic!("it ends"),
        }
    }
}

#[tokio::test]
async fn a_position_says_where_to_go_on_in_all_shards() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 3).await;
    put_all(&client, &table, 9, 0..10).await;
    let start =
        OpenConsumer { positions: true, credit: 7, ..open(&table, "sink", ConsumerStart::TrimHorizon) };
    let given = Given::default();
    let mut consumption = client.consume(start).await.expect("it takes part");
    let mut position = None;
    for _ in 0..6 {
        let batch = batch(&mut consumption).await;
        given.take(&batch);
        position = batch.position.clone();
        consumption.acknowledge(&batch).await;
    }
    // Received and acknowledged, but not in the saved position: it comes again.
    let lost = batch(&mut consumption).await;
    consumption.acknowledge(&lost).await;
    let at = OpenConsumer { position: position.clone(), ..open(&table, "sink", ConsumerStart::Position) };
    let error = client.consume(at.clone()).await.err().expect("somebody else takes part");
    assert!(error.message().contains("other members"), "{error}");
    drop(consumption);
    shared_out(&client, &table, "sink", &[]).await;
    let mut consumption = client.consume(at).await.expect("it takes part again");
    while given.all().values().map(Vec::len).sum::<usize>() < 90 {
        given.take(&batch(&mut consumption).await);
    }
    let given = given.all();
    assert_eq!(given.len(), 9);
    for (key, numbers) in given {
        assert_eq!(numbers, (0..10).collect::<Vec<_>>(), "{key}: each once");
    }
    drop(consumption);
    let other = create_table(&client, &cluster, "others", 1).await;
    for (table, position, why) in [
        (&other, position.unwrap_or_default(), "another table"),
        (&table, "1|AAAA".to_owned(), "not a consumer's position"),
    ] {
        let wrong =
            OpenConsumer { position: Some(position), ..open(table, "wrong", ConsumerStart::Position) };
        let error = client.consume(wrong).await.err().expect("it is refused");
        assert!(error.kind() == Kind::Invalid && error.message().contains(why), "{error}");
    }
}

#[tokio::test]
async fn members_say_what_they_want_and_how_much() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    put_all(&client, &table, 2, 0..50).await;
    let wants = OpenConsumer {
        filters: vec![r#"{"dynamodb": {"NewImage": {"n": {"N": [{"decimal": [">=", 10]}]}}}}"#.to_owned()],
        projection_expression: "#number".to_owned(),
        expression_attribute_names: BTreeMap::from([("#number".to_owned(), "n".to_owned())]),
        credit: 10,
        ..open(&table, "some", ConsumerStart::TrimHorizon)
    };
    let mut consumption = client.consume(wants).await.expect("it takes part");
    let mut given: Vec<u64> = Vec::new();
    let mut waiting = Vec::new();
    while given.len() < 80 {
        let batch = batch(&mut consumption).await;
        for record in &batch.records {
            let image = record.new_image.as_ref().expect("an image");
            assert_eq!(image.as_map().len(), 1, "only what is wanted of it");
            given.push(text(image, "n").and_then(|number| number.parse().ok()).expect("a number"));
        }
        waiting.push(batch);
        let unacknowledged: usize = waiting.iter().map(|batch| batch.records.len()).sum();
        assert!(unacknowledged <= 10, "{unacknowledged} records without credit");
        if unacknowledged == 10 {
            let last = waiting.pop().expect("a batch");
            consumption.acknowledge(&last).await;
            let rest = std::mem::take(&mut waiting);
            // The last batch also acknowledged those before it, but each needs its own call to return its credit.
            for batch in rest {
                consumption.acknowledge(&batch).await;
            }
        }
    }
    given.sort_unstable();
    let wanted: Vec<u64> = (10..50).flat_map(|number| [number, number]).collect();
    assert_eq!(given, wanted);
}

#[tokio::test]
async fn what_cannot_be_is_refused() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    let good = open(&table, "one", ConsumerStart::Latest);
    let wrong = [
        (OpenConsumer { table_name: "missing".to_owned(), ..good.clone() }, "Requested resource not found"),
        (OpenConsumer { name: String::new(), ..good.clone() }, "1 to 255 bytes"),
        (OpenConsumer { start: ConsumerStart::AtTimestamp.into(), ..good.clone() }, "timestamp_millis"),
        (
            OpenConsumer { filters: vec!["no".to_owned()], ..good.clone() },
            "Invalid filter pattern definition",
        ),
        (OpenConsumer { projection_expression: "a..b".to_owned(), ..good.clone() }, "ProjectionExpression"),
        (OpenConsumer { position: Some("x".to_owned()), ..good }, "position"),
    ];
    for (open, why) in wrong {
        let error = client.consume(open).await.err().expect("it is refused");
        assert!(error.message().contains(why), "{error}: {why}");
    }
    assert!(client.list_consumers(None).await.expect("consumers").is_empty());
}

#[tokio::test]
#[ignore = "slow"]
async fn no_two_series_have_the_same_labels_after_a_table_is_created_again() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let first = create_table(&client, &cluster, "again", 1).await;
    put(&client, &first, "key", 0).await;
    drop(client.consume(open(&first, "reader", ConsumerStart::TrimHorizon)).await.expect("it joins"));
    client.delete_table(&first).await.expect("it is deleted");
    until("the name being free", async || client.describe_table(&first).await.err()).await;
    let second = create_table(&client, &cluster, "again", 1).await;
    // Once the lag of the last consumer is measured, so are those of the others.
    for name in ["reader", "last"] {
        drop(client.consume(open(&second, name, ConsumerStart::TrimHorizon)).await.expect("it joins"));
    }
    let metrics = until("the lags being measured", async || {
        Some(cluster.nodes[0].http("/metrics")).filter(|text| text.contains("lag_seconds{consumer=\"last\""))
    })
    .await;
    let samples = metrics.lines().filter(|line| line.starts_with("watertable_"));
    let mut series = BTreeMap::new();
    for (name, value) in samples.filter_map(|line| line.rsplit_once(' ')) {
        assert_eq!(series.insert(name, value), None, "{name} appears twice");
    }
    let lag = series["watertable_consumer_lag_seconds{consumer=\"reader\",table=\"again\"}"];
    assert_ne!(lag, "0", "the record of the deleted table is not acknowledged");
}
