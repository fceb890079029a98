//! `recover` from a node that is behind, or whose groups end at different moments.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::{Arc, mpsc};

use serde_json::{Value, json};
use watertable::client::{NewTable, StreamViewType, WriteOptions};
use watertable::log::{Log, Options, StdFiles};
use watertable::model::TableName;
use watertable::model::id::{GroupId, Position};

use crate::moves;
use crate::support::cluster::{Cluster, until};
use crate::support::history::{History, key_in_each, scan};
use crate::support::program::{patient, run};
use crate::support::sample::{self, key};

/// Ends the logs of groups at these indexes. The items are removed, so that the node replays the logs.
fn cut_logs(data: &Path, ends: &[(u64, u64)]) {
    fs::remove_dir_all(data.join("items/fjall")).expect("the items are removed");
    let log = Log::open(Arc::new(StdFiles), data.join("log"), Options::default()).expect("the log opens");
    for (group, index) in ends.iter().map(|(group, index)| (GroupId(*group), *index)) {
        let term = log.term_of(group, index).expect("it is read").expect("the log has the entry");
        let (sender, done) = mpsc::sync_channel(1);
        log.truncate(
            group,
            Some(Position::new(term, index)),
            Box::new(move |result| drop(sender.send(result))),
        );
        done.recv().expect("a result").expect("the log is cut");
    }
    log.close();
}

/// The group and the last index of each table's only partition.
async fn ends(cluster: &Cluster) -> BTreeMap<String, (u64, u64)> {
    let replicas = cluster.status(0).await.expect("a status").replicas;
    replicas.into_iter().map(|it| (it.table_name, (it.group_id, it.last_index))).collect()
}

async fn catalog_end(cluster: &Cluster) -> u64 {
    let replicas = cluster.status(0).await.expect("a status").replicas;
    replicas.iter().find(|it| it.group_id == GroupId::CATALOG.0).expect("the catalog").last_index
}

/// Kills the node, and takes its catalog back to this index.
fn cut_catalog(cluster: &mut Cluster, index: u64) {
    cluster.kill(0);
    fs::remove_dir_all(cluster.nodes[0].data.join("catalog/sled")).expect("the catalog is removed");
    cut_logs(&cluster.nodes[0].data, &[(GroupId::CATALOG.0, index)]);
}

async fn recover(cluster: &mut Cluster) -> Value {
    let mut command = patient();
    command.args(["recover", "--yes", "--output", "json", "--data"]).arg(&cluster.nodes[0].data);
    let output = run(&mut command, "");
    assert!(output.status.success(), "{output:?}");
    cluster.start_all().await;
    serde_json::from_str(&output.stdout).expect("JSON")
}

fn name(table: &str) -> TableName {
    TableName::parse(table).expect("a name")
}

#[tokio::test]
async fn transactions_are_completed_or_listed_with_their_keys() {
    // For each table of a transaction, the first of which decides: how many of its entries stay, and whether it has the
    // item afterwards. A partition that does not decide logs its lock, then its change.
    let transactions: [&[(&str, u64, bool)]; 5] = [
        &[("whole-home", 1, true), ("whole-other", 2, true)],
        &[("completed-home", 1, true), ("completed-other", 1, true)],
        &[("aborted-home", 0, false), ("aborted-other", 1, false)],
        &[("unprepared-home", 1, true), ("unprepared-other", 0, false)],
        &[("undecided-home", 0, false), ("undecided-finished", 2, true), ("undecided-locked", 1, true)],
    ];
    let tables = || transactions.iter().copied().flatten();
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client();
    for (table, ..) in tables() {
        let new = NewTable { partitions: 1, ..sample::table(table, None) };
        client.create_table(&new).await.expect("a table is created");
        cluster.everywhere(&new.name).await;
        client.put_item(&new.name, &key("before"), WriteOptions::default()).await.expect("it is put");
    }
    let before = ends(&cluster).await;
    for tables in transactions {
        let puts =
            tables.iter().fold(client.transaction(), |puts, it| puts.put(&name(it.0), &key("k"), None));
        puts.commit().await.expect("it is committed");
    }
    cluster.kill(0);
    let cuts = tables().map(|(table, entries, _)| (before[*table].0, before[*table].1 + entries));
    cut_logs(&cluster.nodes[0].data, &cuts.collect::<Vec<_>>());

    let said = recover(&mut cluster).await;
    let keys = |tables: &[&str]| -> Value {
        tables.iter().map(|table| json!({"tableName": table, "key": {"id": {"S": "k"}}})).collect()
    };
    let partial = said["transactions"]["partial"].as_array().expect("a list");
    let mut listed: Vec<_> =
        partial.iter().map(|it| json!([it["changes"], it["kept"], it["lost"]])).collect();
    listed.sort_by_key(|it| it[0].as_u64());
    let expected = [
        json!([2, keys(&["unprepared-home"]), keys(&["unprepared-other"])]),
        json!([3, keys(&["undecided-finished", "undecided-locked"]), keys(&["undecided-home"])]),
    ];
    assert_eq!(listed, expected, "{said}");
    assert_eq!(said["transactions"]["completed"], 1, "{said}");
    let former = format!("{}.", said["cluster"].as_str().expect("an id"));
    assert!(
        said["newCluster"].as_str().expect("an id").starts_with(&former),
        "clients follow such an id: {said}"
    );
    assert_eq!(said["transactions"]["unlistedUntilMs"], Value::Null, "{said}");
    for (table, _, has_item) in tables() {
        // Unlike a single read, this does not succeed while the item is locked.
        let read = async || client.transact_get(&[(name(table), key("k"))]).await.ok();
        assert_eq!(until("the lock being gone", read).await[0].is_some(), *has_item, "{table}");
    }
}

#[tokio::test]
async fn a_global_index_loses_what_its_table_has_lost_and_the_oldest_partition_is_named() {
    let mut cluster = Cluster::start(1).await;
    let endpoint = format!("http://{}", cluster.nodes[0].address);
    let create = "table create items --key id:S --partitions 2 --index by-id=id:S --endpoint";
    let created = run(patient().args(create.split(' ')).arg(&endpoint), "");
    assert!(created.status.success(), "{created:?}");
    let (client, table) = (cluster.client(), cluster.everywhere(&name("items")).await);
    let ids = key_in_each(&table, "id");
    let count = |cluster: &Cluster| {
        let scan = json!({"TableName": "items", "IndexName": "by-id", "Select": "COUNT"});
        cluster.nodes[0].dynamodb("Scan", &scan.to_string()).1["Count"].as_u64()
    };
    let behind = table.partitions[0].group.0;
    client.put_item(&table.name, &key(&ids[0]), WriteOptions::default()).await.expect("it is put");
    let replicas = cluster.status(0).await.expect("a status").replicas;
    let end = replicas.iter().find(|replica| replica.group_id == behind).expect("a replica").last_index;
    until("the index following", async || (count(&cluster) == Some(1)).then_some(())).await;
    client.delete_item(&table.name, &key(&ids[0]), WriteOptions::default()).await.expect("it is deleted");
    until("the index following", async || (count(&cluster) == Some(0)).then_some(())).await;
    client.put_item(&table.name, &key(&ids[1]), WriteOptions::default()).await.expect("it is put");
    until("the index following", async || (count(&cluster) == Some(1)).then_some(())).await;
    cluster.kill(0);
    cut_logs(&cluster.nodes[0].data, &[(behind, end)]);

    let said = recover(&mut cluster).await;
    let items = &said["tables"][0];
    assert!(
        items["completeUntilMs"].as_u64().expect("a time")
            < items["newestChangeMs"].as_u64().expect("a time")
    );
    until("the index having both items", async || (count(&cluster) == Some(2)).then_some(())).await;
}

#[tokio::test]
async fn a_leader_whose_catalog_lacks_a_deletion_takes_no_write_unless_it_is_recovered() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client();
    let new = NewTable { partitions: 1, ..sample::table("gone", Some(StreamViewType::NewImage)) };
    client.create_table(&new).await.expect("a table is created");
    let arn = cluster.everywhere(&new.name).await.latest_stream_arn.expect("a stream");
    let end = catalog_end(&cluster).await;
    client.delete_table(&new.name).await.expect("it is deleted");
    History::read_until(&client, &arn, |_| false).await;
    cut_catalog(&mut cluster, end);

    cluster.start_all().await;
    cluster.everywhere(&new.name).await;
    let put = json!({"TableName": "gone", "Item": {"id": {"S": "late"}}}).to_string();
    let (_, refusal) = cluster.nodes[0].dynamodb("PutItem", &put);
    assert!(refusal.to_string().contains("ResourceNotFoundException"), "{refusal}");

    cluster.kill(0);
    recover(&mut cluster).await;
    assert_eq!(cluster.nodes[0].dynamodb("PutItem", &put).0, 200);
}

#[tokio::test]
async fn a_stream_whose_start_the_catalog_has_lost_can_be_turned_on_again() {
    let mut cluster = Cluster::start(1).await;
    let new = NewTable { partitions: 1, ..sample::table("items", None) };
    cluster.client().create_table(&new).await.expect("a table is created");
    cluster.everywhere(&new.name).await;
    let turn_on = async |cluster: &Cluster| {
        cluster
            .client()
            .update_stream(&new.name, Some(StreamViewType::NewImage))
            .await
            .expect("it is turned on");
        cluster.everywhere(&new.name).await;
    };
    let end = catalog_end(&cluster).await;
    turn_on(&cluster).await;
    cut_catalog(&mut cluster, end);
    recover(&mut cluster).await;

    turn_on(&cluster).await;
    let client = cluster.client();
    client.put_item(&new.name, &key("after"), WriteOptions::default()).await.expect("it is put");
    assert_eq!(History::read(&client, &new.name).await.records[0].1.keys, key("after"));
}

/// Changes a table's stream to each of `views`, loses that in its partition's log, and recovers. Returns the streams' ARNs.
async fn lose_shards(views: &[Option<StreamViewType>]) -> (Cluster, NewTable, Vec<String>) {
    let mut cluster = Cluster::start(1).await;
    let new = NewTable { partitions: 1, ..sample::table("items", None) };
    cluster.client().create_table(&new).await.expect("a table is created");
    cluster.everywhere(&new.name).await;
    let end = ends(&cluster).await["items"];
    let mut arns = Vec::new();
    for view in views {
        cluster.client().update_stream(&new.name, *view).await.expect("it is changed");
        arns.extend(cluster.everywhere(&new.name).await.latest_stream_arn);
    }
    cluster.kill(0);
    cut_logs(&cluster.nodes[0].data, &[end]);
    recover(&mut cluster).await;
    (cluster, new, arns)
}

#[tokio::test]
async fn a_partition_that_has_lost_its_shards_opens_them_again() {
    let (cluster, new, arns) =
        lose_shards(&[Some(StreamViewType::KeysOnly), None, Some(StreamViewType::NewImage)]).await;
    let client = cluster.client();
    client.put_item(&new.name, &key("after"), WriteOptions::default()).await.expect("it is put");
    assert_eq!(History::read(&client, &new.name).await.records[0].1.keys, key("after"));
    assert!(History::read_until(&client, &arns[0], |_| false).await.records.is_empty());
}

#[tokio::test]
async fn readers_find_the_end_of_a_lost_shard() {
    let (cluster, _, arns) = lose_shards(&[Some(StreamViewType::KeysOnly), None]).await;
    assert!(History::read_until(&cluster.client(), &arns[0], |_| false).await.records.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_survivor_that_has_crashed_and_missed_a_split_gives_its_items_to_the_children() {
    let mut cluster = Cluster::start(5).await;
    let command =
        |cluster: &Cluster, at, line: &str| moves::run(cluster, at, &Vec::from_iter(line.split(' ')));
    let new = NewTable { partitions: 1, ..sample::table("items", None) };
    cluster.client().create_table(&new).await.expect("a table is created");
    let parent = cluster.everywhere(&new.name).await.partitions[0].group.0;
    assert_eq!(command(&cluster, 0, "cluster status --wait=1m --nodes 5").0, 0);
    assert_eq!(command(&cluster, 0, "cluster plan --wait=1m").0, 0);
    assert_eq!(command(&cluster, 0, "cluster plan --pause").0, 0);
    cluster.client().put_item(&new.name, &key("before"), WriteOptions::default()).await.expect("it is put");
    let survivor = cluster.leader_of(&cluster.client(), &new.name, 0).await;
    let mut lost = Vec::new();
    for at in (0..5).filter(|at| *at != survivor) {
        let status = until("a status", async || cluster.status(at).await).await;
        lost.extend(status.replicas.iter().any(|it| it.group_id == parent).then_some(at));
    }
    cluster.kill(survivor);
    let writer = cluster.client_of(lost[0]);
    until("a failover", async || writer.get_item(&new.name, &key("before"), true).await.ok()).await;
    for line in ["stream enable items", "table split items"] {
        let (code, output) = command(&cluster, lost[0], line);
        assert_eq!(code, 0, "{output}");
    }
    let children = writer.describe_table(&new.name).await.expect("a table").partitions;
    lost.iter().for_each(|at| cluster.kill(*at));
    cluster.start_node(survivor);

    let recover = async |group: u64, expected: &str| {
        until(expected, async || {
            let (_, output) = command(&cluster, survivor, &format!("recover --partition {group} --yes"));
            assert!(!output.contains("EMPTY"), "{output}");
            output.contains(expected).then_some(())
        })
        .await;
    };
    recover(children[0].group.0, "recover that first").await;
    recover(parent, "continues with the replica").await;
    lost.iter().for_each(|at| cluster.start_node(*at));
    for line in ["cluster plan --resume", "cluster status --wait=2m", "cluster plan --wait=2m"] {
        let (code, output) = command(&cluster, survivor, line);
        assert_eq!(code, 0, "{output}");
    }
    let client = cluster.client_of(survivor);
    let records = History::read(&client, &new.name).await.records;
    let items = scan(&client, &new.name, &new.key).await;
    assert_eq!(items.len(), 1 + records.len(), "{items:?}");
}
