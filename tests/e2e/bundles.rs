//! Calls that travel together: each is done once, and gets its own answer.

use futures::{FutureExt, future::join_all};
use prost::Message;
use watertable::client::{
    Client, Error, Expression, Kind, Method, NewTable, Prepared, ReadOptions, ReturnValues, WriteOptions,
    Written,
};
use watertable::model::TableName;
use watertable::rpc::wire::v1::{self, BundledOperation};

use super::items::call;
use crate::support::cluster::{Cluster, Node, until};
use crate::support::sample::{self, item, key, n, s};

async fn begin() -> (Cluster, Client, TableName) {
    let cluster = Cluster::start(1).await;
    let (client, table) = (cluster.client(), NewTable { partitions: 1, ..sample::table("bundles", None) });
    client.create_table(&table).await.expect("a table");
    cluster.everywhere(&table.name).await;
    client.get_item(&table.name, &key("none"), true).await.expect("the client learns of the leader");
    (cluster, client, table.name)
}

/// How many bundles a node has got, once its metrics show so many calls of an operation on the table.
async fn bundles(node: &Node, operation: &str, calls: u64) -> u64 {
    until("fresh metrics", async || {
        let metrics = node.http("/metrics");
        let count = |labels: &str| {
            let line = metrics.lines().find(|line| line.contains(labels));
            line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or(0)
        };
        (count(&format!("\"{operation}\",table=\"bundles\"")) >= calls).then(|| count("\"Bundle\""))
    })
    .await
}

async fn count(client: &Client, table: &TableName, id: &str) -> Result<Written, Error> {
    let options = WriteOptions { return_values: ReturnValues::UpdatedNew, ..WriteOptions::default() };
    client
        .update_item(table, &key(id), Some(Expression::new("ADD n :one").value(":one", n(1))), options)
        .await
}

#[tokio::test]
#[ignore = "slow"]
async fn callers_get_their_own_answers_and_errors() {
    let (cluster, client, table) = begin().await;
    let numbered = |at: usize| item([("id", s(at.to_string())), ("n", n(at))]);
    let conditions = ["attribute_not_exists(id)", "attribute_exists(id)", "no condition"];
    let puts = (0..100).map(async |at| {
        let condition = Some(Expression::new(conditions[at % 3]));
        client.put_item(&table, &numbered(at), WriteOptions { condition, ..WriteOptions::default() }).await
    });
    for (at, put) in join_all(puts).await.into_iter().enumerate() {
        match at % 3 {
            0 => drop(put.expect("its condition holds")),
            1 => assert!(put.expect_err("its condition fails").is_condition_failed()),
            _ => assert_eq!(put.expect_err("its condition is invalid").kind(), Kind::Invalid),
        }
    }
    let of_puts = bundles(&cluster.nodes[0], "PutItem", 1).await;
    assert!((2..10).contains(&of_puts), "100 calls came in {of_puts} bundles");
    let gets = (0..100).map(async |at: usize| client.get_item(&table, &key(at.to_string()), true).await);
    for (at, got) in join_all(gets).await.into_iter().enumerate() {
        assert_eq!(got.expect("it is read"), (at % 3 == 0).then(|| numbered(at)));
    }
    assert!(bundles(&cluster.nodes[0], "GetItem", 101).await > of_puts, "reads are bundled, too");
}

#[tokio::test]
async fn a_write_counts_once_if_another_caller_of_its_bundle_gives_up() {
    let (_cluster, client, table) = begin().await;
    for round in 1..=30 {
        let (mut stays, mut leaves) =
            (count(&client, &table, "stays").boxed(), count(&client, &table, "leaves").boxed());
        assert!((&mut stays).now_or_never().is_none() && (&mut leaves).now_or_never().is_none());
        // From before the bundle is closed until after it is sent.
        for _ in 0..round {
            tokio::task::yield_now().await;
        }
        drop(leaves);
        assert_eq!(stays.await.expect("it is done").attributes, Some(item([("n", n(round))])));
    }
}

#[tokio::test]
async fn a_bad_call_fails_alone_and_a_repeated_one_counts_once() {
    let (_cluster, client, table) = begin().await;
    let add = Some(Expression::new("ADD n :one").value(":one", n(1)));
    let add = v1::BundledCall {
        operation: BundledOperation::UpdateItem.into(),
        request: Prepared::update(&table, &key("a"), add, WriteOptions::default()).expect("an update").body,
        idempotency_key: Some("once".into()),
    };
    let unknown = v1::BundledCall { operation: 99, ..add.clone() };
    let damaged = v1::BundledCall { request: vec![0xFF; 3].into(), ..add.clone() };
    let large = v1::BundledCall { request: add.request.repeat(1000).into(), ..add.clone() };
    let request = v1::BundleRequest { calls: vec![add.clone(), unknown, damaged, add.clone(), large] };
    for _ in 0..2 {
        let answered: v1::BundleResponse = call(&client, Method::BUNDLE, &request).await.expect("answers");
        assert_eq!(answered.answers.iter().map(|answer| answer.code).collect::<Vec<_>>(), [0, 3, 3, 0, 3]);
        assert_eq!(answered.answers[1].message, "operation has no value 99");
        v1::UpdateItemResponse::decode(answered.answers[3].response.clone()).expect("a response");
    }
    let too_many = v1::BundleRequest { calls: vec![v1::BundledCall { idempotency_key: None, ..add }; 65] };
    let refused = call::<v1::BundleResponse>(&client, Method::BUNDLE, &too_many).await.expect_err("too many");
    assert_eq!(refused.kind(), Kind::Invalid);
    let empty = v1::BundleRequest { calls: vec![v1::BundledCall::default(); 200_000] };
    let refused = call::<v1::BundleResponse>(&client, Method::BUNDLE, &empty).await.expect_err("too many");
    assert!(refused.to_string().contains("too many parts"), "it is not even decoded: {refused}");
    let found = client.get_item(&table, &key("a"), true).await.expect("it is read");
    assert_eq!(found, Some(item([("id", s("a")), ("n", n(1))])));
}

#[tokio::test]
#[ignore = "slow"]
async fn calls_whose_answers_do_not_fit_into_a_bundle_are_repeated_alone() {
    let (_cluster, client, table) = begin().await;
    let large = item([("id", s("large")), ("pad", s("x".repeat(390_000)))]);
    client.put_item(&table, &large, WriteOptions::default()).await.expect("it is put");
    let request = Prepared::get(&table, &key("large"), ReadOptions::default()).expect("a read").body;
    let get = v1::BundledCall { operation: BundledOperation::GetItem.into(), request, idempotency_key: None };
    let request = v1::BundleRequest { calls: vec![get; 64] };
    let answered: v1::BundleResponse = call(&client, Method::BUNDLE, &request).await.expect("answers");
    let with = |code| answered.answers.iter().filter(|answer| answer.code == code).count();
    assert_eq!([with(0), with(8)], [43, 21], "16 MiB are answered; the rest is RESOURCE_EXHAUSTED");
    for got in join_all((0..64).map(async |_| client.get_item(&table, &key("large"), true).await)).await {
        assert!(got.expect("it is read").as_ref() == Some(&large));
    }
}
