//! The life of secondary indexes: created with a table or added to it, read, changed by writes, and deleted.

use std::collections::BTreeSet;
use std::pin::pin;

use futures::{StreamExt, TryStreamExt, stream};
use watertable::client::{
    BatchWrite, Client, Expression, Index, IndexStatus, Kind, NewTable, Query, Scan, WriteOptions,
};
use watertable::model::{Item, KeyAttribute, KeySchema, KeyType, Projected, TableName};

use crate::support::cluster::{Cluster, PATIENCE, Polling, until};
use crate::support::sample::{self, item, n, name, s, schema, table_name};

const ORDERS: usize = 1600;
const CUSTOMERS: usize = 7;

fn attribute(text: &str, kind: KeyType) -> KeyAttribute {
    KeyAttribute { name: name(text), kind }
}

/// Every tenth order has no customer, so it is in no index of customers.
fn order(at: usize) -> Item {
    let mut order = item([
        ("shop", s(format!("s{}", at % 50))),
        ("number", n(at)),
        ("total", n(at * 7919 % 1000)),
        ("status", s(if at.is_multiple_of(3) { "open" } else { "paid" })),
        ("text", s("t".repeat(at % 100))),
    ]);
    if !at.is_multiple_of(10) {
        order.insert(name("customer"), s(format!("c{}", at % CUSTOMERS)));
    }
    order
}

fn key_of(at: usize) -> Item {
    item([("shop", s(format!("s{}", at % 50))), ("number", n(at))])
}

async fn all_items(
    client: &Client,
    table: &TableName,
    index: Option<&TableName>,
) -> Option<BTreeSet<String>> {
    let scan = Scan { index: index.cloned(), consistent: index.is_none(), ..Scan::default() };
    let mut pages = pin!(client.scan_all(table, scan));
    let mut all = BTreeSet::new();
    while let Some(page) = pages.try_next().await.ok()? {
        for found in page.items {
            assert!(all.insert(format!("{found:?}")), "twice in one scan: {found:?}");
        }
    }
    Some(all)
}

/// Waits until an index has exactly the entries that the table's items give.
async fn agrees(client: &Client, table: &TableName, index: &Index) {
    let table_key = client.describe_table(table).await.expect("the table").key;
    let keys: Vec<_> = index.partition.iter().chain(&index.sort).map(|key| key.name.clone()).collect();
    let is_held = |name: &str| match &index.projected {
        Projected::All => true,
        Projected::KeysOnly => false,
        Projected::Include(names) => names.contains(name),
    };
    until(&format!("index {} showing what the table has", index.name), async || {
        let mut wanted = BTreeSet::new();
        let mut pages = pin!(client.scan_all(table, Scan { consistent: true, ..Scan::default() }));
        while let Some(page) = pages.try_next().await.ok()? {
            let indexed =
                page.items.into_iter().filter(|item| keys.iter().all(|key| item.contains(key.as_str())));
            for item in indexed {
                let held = item.iter().filter(|(name, _)| {
                    is_held(name.as_str()) || keys.contains(name) || table_key.names().any(|key| key == *name)
                });
                let held: Item = held.map(|(name, value)| (name.clone(), value.clone())).collect();
                wanted.insert(format!("{held:?}"));
            }
        }
        (all_items(client, table, Some(&index.name)).await? == wanted).then_some(())
    })
    .await;
}

/// The numbers of the orders that a query finds, page by page.
async fn found(client: &Client, table: &TableName, query: Query) -> Vec<(String, String)> {
    let mut pages = pin!(client.query_all(table, query));
    let mut found = Vec::new();
    while let Some(page) = pages.try_next().await.expect("a page") {
        let text = |item: &Item, name: &str| format!("{:?}", item.get(name));
        found.extend(page.items.iter().map(|item| (text(item, "total"), text(item, "number"))));
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn indexes_live_through_the_loss_of_a_node() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let key = schema(("shop", KeyType::S), Some(("number", KeyType::N)));
    let by_total = Index::local(table_name("by-total"), attribute("total", KeyType::N));
    let customer = KeySchema {
        partition: attribute("customer", KeyType::S),
        sort: Some(attribute("total", KeyType::N)),
    };
    let by_customer = Index::global(table_name("by-customer"), customer);
    let indexes = vec![by_customer.clone(), by_total.clone()];
    let new = NewTable { key: key.clone(), indexes, ..sample::table("orders", None) };
    client.create_table(&new).await.expect("a table is created");
    let table = cluster.everywhere(&new.name).await;
    let names: Vec<_> = table.indexes.iter().map(|known| known.index.name.as_str()).collect();
    assert_eq!(names, ["by-total", "by-customer"], "the local one first");
    assert_eq!(table.indexes[0].index.partition, [key.partition], "that of the table");
    assert!(table.indexes.iter().all(|known| known.status == IndexStatus::Active));

    let all: Vec<usize> = (0..ORDERS).collect();
    let puts = all.chunks(25).map(|chunk| {
        let puts: Vec<_> = chunk.iter().map(|at| BatchWrite::Put(new.name.clone(), order(*at))).collect();
        let client = &client;
        async move { until("a batch being put", async || client.batch_write(&puts).await.ok()).await }
    });
    stream::iter(puts).buffer_unordered(8).collect::<Vec<()>>().await;
    queries(&client, &new.name, &by_total.name, &by_customer.name).await;

    // A third index, which copies these items. Meanwhile a node dies, and orders change.
    let status = schema(("status", KeyType::S), Some(("number", KeyType::N)));
    let projected = Projected::Include([name("total")].into());
    let by_status = Index { projected, ..Index::global(table_name("by-status"), status) };
    let victim = cluster.leader_of(&client, &new.name, 0).await;
    let created = client.create_index(&new.name, &by_status).await.expect("it is created");
    assert_eq!(created.indexes.len(), 3);
    cluster.kill(victim);
    let assign = |at: usize| {
        let set = item([("status", s("sent")), ("customer", s(format!("c{}", (at + 1) % CUSTOMERS)))]);
        Expression::assign(&set, &[])
    };
    for at in (0..ORDERS).step_by(40) {
        let options = WriteOptions::default;
        until("the other nodes taking an update", async || {
            client.update_item(&new.name, &key_of(at), assign(at), options()).await.ok()
        })
        .await;
        until("the other nodes taking a deletion", async || {
            client.delete_item(&new.name, &key_of(at + 1), options()).await.ok()
        })
        .await;
    }
    client.wait_index(&new.name, &by_status.name, PATIENCE).await.expect("it is complete");
    for index in [&by_total, &by_customer, &by_status] {
        agrees(&client, &new.name, index).await;
    }
    cluster.start_node(victim);
    cluster.ready().await;
    for at in (2..ORDERS).step_by(40) {
        client
            .update_item(&new.name, &key_of(at), assign(at), WriteOptions::default())
            .await
            .expect("it is changed");
    }
    for index in [&by_total, &by_customer, &by_status] {
        agrees(&cluster.client_of(victim), &new.name, index).await;
    }

    let left = (ORDERS - ORDERS / 40) as u64;
    until("the sizes of the indexes being known", async || {
        let known = client.describe_indexes(&new.name).await.ok()?;
        let sizes: Vec<_> = known.iter().map(|known| known.items).collect();
        (sizes[0] == Some(left) && sizes[2] == Some(left) && sizes[1] < Some(left)).then_some(())
    })
    .await;
    // Some of these scans are under way when it goes.
    let scans = (0..16).map(async |_| {
        let scan = Scan { index: Some(by_status.name.clone()), ..Scan::default() };
        let polling = Polling::begin();
        let gone = loop {
            match client.scan(&new.name, scan.clone()).await {
                Ok(_) => assert!(!polling.is_overdue(), "the index stays"),
                Err(error) => break error,
            }
        };
        assert_eq!(gone.message(), "The table does not have the specified index: by-status");
    });
    let (_, table) =
        tokio::join!(futures::future::join_all(scans), client.delete_index(&new.name, &by_status.name));
    assert_eq!(table.expect("it is deleted").indexes.len(), 2);
    refusals(&client, &new.name, &by_total, &by_customer).await;
}

async fn queries(client: &Client, table: &TableName, by_total: &TableName, by_customer: &TableName) {
    let in_shop = Query {
        key: Expression::partition(&name("shop"), s("s7")),
        index: Some(by_total.clone()),
        consistent: true,
        limit: Some(9),
        ..Query::default()
    };
    let mut wanted: Vec<usize> = (0..ORDERS).filter(|at| at % 50 == 7).collect();
    wanted.sort_by_key(|at| (at * 7919 % 1000, *at));
    let texts = |wanted: &[usize]| -> Vec<(String, String)> {
        let text = |at: usize, name: &str| format!("{:?}", order(at).get(name));
        wanted.iter().map(|at| (text(*at, "total"), text(*at, "number"))).collect()
    };
    assert_eq!(found(client, table, in_shop.clone()).await, texts(&wanted));
    wanted.reverse();
    assert_eq!(found(client, table, Query { reverse: true, ..in_shop }).await, texts(&wanted));

    let condition =
        Expression::new("customer = :who AND #total < :most").name("#total", "total").value(":who", s("c3"));
    let of_customer = Query {
        key: condition.value(":most", n(100)),
        index: Some(by_customer.clone()),
        limit: Some(4),
        ..Query::default()
    };
    let cheap = |at: &usize| at % CUSTOMERS == 3 && !at.is_multiple_of(10) && at * 7919 % 1000 < 100;
    let wanted: BTreeSet<_> = texts(&(0..ORDERS).filter(cheap).collect::<Vec<_>>()).into_iter().collect();
    until("the index following the table", async || {
        let found = found(client, table, of_customer.clone()).await;
        (found.into_iter().collect::<BTreeSet<_>>() == wanted).then_some(())
    })
    .await;
    let consistent =
        client.query(table, Query { consistent: true, ..of_customer }).await.expect_err("refused");
    assert_eq!(consistent.message(), "Consistent reads are not supported on global secondary indexes");
}

async fn refusals(client: &Client, table: &TableName, local: &Index, global: &Index) {
    let name = table_name("other");
    let cases = [
        (local.clone(), "a local index can only be created together with its table"),
        (global.clone(), "Attempting to create an index which already exists"),
        (
            Index { partition: vec![attribute("total", KeyType::S)], name: name.clone(), ..global.clone() },
            "One or more parameter values were invalid: the key attribute total has two types: N and S",
        ),
        (
            Index { partition: Vec::new(), name, ..global.clone() },
            "Invalid KeySchema: The first KeySchemaElement is not a HASH key type",
        ),
    ];
    for (index, why) in cases {
        let error = client.create_index(table, &index).await.expect_err(why);
        assert_eq!((error.kind(), error.message()), (Kind::Invalid, why));
    }
    let error = client.delete_index(table, &table_name("missing")).await.expect_err("there is none");
    assert!(error.is_not_found(), "{error}");
}
