//! Transactions while nodes fail and clients give up.

use std::ops::{Bound, ControlFlow};

use futures::StreamExt;
use serde_json::{Value, json};
use watertable::client::{
    Client, Consumed, ConsumerStart, Expression, Kind, OpenConsumer, Scan, Statement, StreamViewType,
};
use watertable::model::{AttributeValue, HashRange, TableName, id::TableId};
use watertable::{partition, storage};

use super::consumers::{background, open, text};
use super::released::shim::Shim;
use super::triggers::{create_table, put_all};
use crate::support::cluster::{Cluster, until};
use crate::support::history::key_in_each;
use crate::support::program::{patient, run};
use crate::support::sample::{self, key, n, s};

#[tokio::test]
#[ignore = "slow"]
async fn a_transaction_that_was_given_up_is_not_done_later() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    client.create_table(&sample::table("late", None)).await.expect("a table");
    let table = cluster.everywhere(&sample::table_name("late")).await;
    let keys = key_in_each(&table, "late");
    let mut leaders = Vec::new();
    for partition in 0..keys.len() {
        leaders.push(cluster.leader_of(&client, &table.name, partition).await);
    }
    let frozen = leaders[0];
    let other = leaders.iter().position(|leader| *leader != frozen).expect("the leaders are spread");
    let put =
        |key: &str| json!({"Put": {"TableName": "late", "Item": {"id": {"S": key}, "old": {"N": "1"}}}});
    // The partition of the first item decides, and its leader hangs. The other item is locked by then.
    let writes = json!({"TransactItems": [put(&keys[0]), put(&keys[other])]}).to_string();
    let node = &cluster.nodes[(frozen + 1) % 3];
    cluster.nodes[frozen].freeze().await;
    let call = node.begin_dynamodb("", "TransactWriteItems", &writes);
    until("the other item being locked", async || {
        cluster.nodes[leaders[other]]
            .http("/metrics")
            .contains("\nwatertable_transactions_locked_items 1")
            .then_some(())
    })
    .await;
    drop(call);
    // A newer write waits for the end of the transaction.
    let newer =
        json!({"TableName": "late", "Key": {"id": {"S": keys[other]}}, "UpdateExpression": "SET newer = :v",
        "ExpressionAttributeValues": {":v": {"N": "2"}}})
        .to_string();
    until("a newer write", async || (node.dynamodb("UpdateItem", &newer).0 == 200).then_some(())).await;
    let read = async |key: &str| {
        let get = json!({"TableName": "late", "Key": {"id": {"S": key}}, "ConsistentRead": true}).to_string();
        until("a new leader", async || {
            let (status, answer) = node.dynamodb("GetItem", &get);
            (status == 200).then(|| answer["Item"].clone())
        })
        .await
    };
    assert_eq!(read(&keys[0]).await, Value::Null);
    assert_eq!(read(&keys[other]).await, json!({"id": {"S": keys[other]}, "newer": {"N": "2"}}));
    cluster.nodes[frozen].thaw();
}

/// Stops all nodes. Returns how many decisions each has stored for the only partition of the only table.
async fn stored_decisions(cluster: &mut Cluster) -> Vec<usize> {
    for at in 0..cluster.nodes.len() {
        cluster.level(at).await;
    }
    cluster.nodes.iter().for_each(|node| node.signal_stop());
    let (from, to) = partition::range_of(partition::Space::Decisions, TableId(1), HashRange::FULL);
    let mut counts = Vec::new();
    for node in &mut cluster.nodes {
        assert!(node.stopped().await.success());
        let items = storage::open(None, &node.data.join("items"), 1 << 20, None).expect("it opens").items;
        let (to, mut count) = (Bound::Excluded(to.as_deref().expect("an end")), 0);
        let counted = items.range(Bound::Included(&from), to, false, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        });
        counted.expect("they are read");
        counts.push(count);
    }
    counts
}

#[tokio::test]
#[ignore = "slow"]
async fn all_old_decisions_are_forgotten_at_once_and_no_new_ones() {
    const OLD: usize = 1200;
    let mut cluster = Cluster::unstarted(3).await;
    let mut shim = Shim::default();
    shim.set_clock(shim.now_ms() - 2 * 60 * 60 * 1000);
    cluster.nodes.iter().for_each(|node| shim.redirect(&node.address, &node.address));
    cluster.nodes.iter_mut().for_each(|node| node.env = shim.env());
    cluster.start_all().await;
    let client = cluster.client();
    let new = watertable::client::NewTable { partitions: 1, ..sample::table("decided", None) };
    client.create_table(&new).await.expect("a table");
    let table = cluster.everywhere(&new.name).await.name;
    let commit = async |at: usize| {
        let put = client.transaction().put(&table, &key(at.to_string()), None);
        put.commit().await.expect("it is committed");
    };
    futures::stream::iter(0..OLD).for_each_concurrent(32, &commit).await;
    let committed = stored_decisions(&mut cluster).await;
    assert!(committed.iter().all(|count| *count >= OLD), "{committed:?}");

    let filter = ("WATERTABLE_LOG".to_owned(), "info,watertable::controller::locks=debug".to_owned());
    cluster.nodes.iter_mut().for_each(|node| node.env = vec![filter.clone()]);
    cluster.start_all().await;
    cluster.leader_of(&client, &table, 0).await;
    commit(OLD).await;
    until("a leader having forgotten", async || {
        cluster.nodes.iter().any(|node| node.log().contains("forgot old decisions")).then_some(())
    })
    .await;
    assert_eq!(stored_decisions(&mut cluster).await, [1; 3]);
}

/// Takes part in a consumer, and counts its records in an item for each shard.
async fn count(client: Client, open: OpenConsumer, totals: TableName) {
    let mut consumption = client.consume(open).await.expect("it takes part");
    loop {
        let batch = match consumption.next().await {
            Ok(Some(Consumed::Batch(batch))) if !batch.records.is_empty() => batch,
            Ok(Some(_)) => continue,
            Ok(None) => return,
            Err(error) => {
                assert_eq!(error.kind(), Kind::Unavailable, "{error}");
                continue;
            }
        };
        let more = Expression::new("ADD n :more").value(":more", n(batch.records.len()));
        loop {
            let counted = client.transaction().update(&totals, &key(&batch.shard_id), more.clone(), None);
            match counted.acknowledge(&batch).commit().await {
                // It has been counted before, by a commit whose answer was lost; or another member gets the records.
                Ok(()) => break,
                Err(error) if error.is_acknowledgement_refused() => break,
                Err(error) => assert!(matches!(error.kind(), Kind::Unavailable | Kind::Unknown), "{error}"),
            }
        }
        consumption.committed(&batch).await;
    }
}

async fn total(client: &Client, totals: &TableName) -> u64 {
    let page = client.scan(totals, Scan { consistent: true, ..Scan::default() }).await;
    let numbers = page.ok().into_iter().flat_map(|page| page.items);
    numbers.map(|item| text(&item, "n").expect("a number").parse::<u64>().expect("a number")).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn each_record_counts_once_whoever_dies() {
    const KEYS: usize = 40;
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 4).await;
    client.create_table(&sample::table("totals", None)).await.expect("a table");
    let totals = cluster.everywhere(&sample::table_name("totals")).await.name;
    let start = ConsumerStart::TrimHorizon;
    let asked = OpenConsumer { transactions: true, credit: 20, ..open(&table, "counter", start) };
    let member = || background(count(client.clone(), asked.clone(), totals.clone()));
    let mut members = vec![member(), member()];
    for round in 0..4 {
        members.push(member());
        put_all(&client, &table, KEYS, round * 10..round * 10 + 5).await;
        cluster.kill(round as usize % 3);
        members.remove(0).abort(); // somewhere between reading, committing and saying so
        put_all(&client, &table, KEYS, round * 10 + 5..round * 10 + 10).await;
        cluster.start_node(round as usize % 3);
        cluster.ready().await;
    }
    let written = KEYS as u64 * 40;
    until("all records being counted", async || {
        let lag = client.consumer(&table, "counter").await.ok()?.lag_millis;
        (lag == 0 && total(&client, &totals).await >= written).then_some(())
    })
    .await;
    assert_eq!(total(&client, &totals).await, written);
    members.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test]
async fn a_former_member_acknowledges_nothing_whoever_follows() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let table = create_table(&client, &cluster, "orders", 1).await;
    put_all(&client, &table, 1, 0..5).await;
    let take = async |transactions| {
        let asked = OpenConsumer { transactions, ..open(&table, "counter", ConsumerStart::TrimHorizon) };
        let mut consumption = client.consume(asked).await.expect("it takes part");
        loop {
            match consumption.next().await.expect("it goes on") {
                Some(Consumed::Batch(batch)) if !batch.records.is_empty() => return (consumption, batch),
                Some(_) => {}
                None => panic!("there are records"),
            }
        }
    };
    for follower in [true, false] {
        let (former, batch) = take(true).await;
        drop(former);
        let (_now, same) = take(follower).await;
        assert_eq!(batch.records, same.records);
        let late = client.transaction().put(&table, &key("late"), None).acknowledge(&batch).commit().await;
        assert!(late.expect_err("it has gone to another member").is_acknowledgement_refused());
    }
}

#[tokio::test]
async fn statements_read_and_write() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    client.create_table(&sample::table("airports", Some(StreamViewType::KeysOnly))).await.expect("a table");
    let table = cluster.everywhere(&sample::table_name("airports")).await.name;
    let insert = "INSERT INTO airports VALUE {'id': ?, 'open': true}";
    client.execute(&Statement::new(insert).with(s("TXL"))).await.expect("it is new");
    let error = client.execute(&Statement::new(insert).with(s("TXL"))).await.expect_err("it is there");
    assert_eq!((error.kind(), error.reason()), (Kind::Rejected, "DuplicateItemException"));
    let both = ["TXL", "SXF"].map(|id| Statement::new("DELETE FROM airports WHERE id = ?").with(s(id)));
    let open = client.get_item(&table, &key("TXL"), true).await.expect("an answer");
    assert_eq!(open.expect("an item").get("open"), Some(&AttributeValue::Bool(true)));
    let found = client.execute(&Statement::new("SELECT id FROM airports")).await.expect("a page");
    assert_eq!((found.items, found.next), (vec![key("TXL")], None));
    client.execute_together(&both).await.expect("both are deleted");
    let gets = ["TXL", "SXF"].map(|id| Statement::new("SELECT * FROM airports WHERE id = ?").with(s(id)));
    assert_eq!(client.execute_together(&gets).await.expect("they are read"), [None, None]);
    let sum = format!("UPDATE airports SET n = n{} WHERE id = 'x'", "+1".repeat(3000));
    let script = "INSERT INTO airports VALUE {'id': 'x'}; INSERT INTO airports VALUE {'id': 'x'}";
    let output = run(patient().args(["sql", "--endpoint", &cluster.nodes[0].address]), script);
    assert_eq!(output.status.code(), Some(1), "the second is rejected, not invalid: {output:?}");
    for wrong in ["SELECT FROM airports", "", &sum, &" ".repeat(8193)] {
        let error = client.execute(&Statement::new(wrong)).await.expect_err("it is no statement");
        assert_eq!(error.kind(), Kind::Invalid, "{error}");
    }
}
