//! Streams that are discarded before their retention ends, to free disk space.

use watertable::client::{Client, StreamStatus, StreamViewType, Table, WriteOptions};

use crate::support::cluster::{Cluster, run_in, until};
use crate::support::sample;

async fn written(cluster: &Cluster, client: &Client, name: &str) -> Table {
    let new = sample::table(name, Some(StreamViewType::NewImage));
    client.create_table(&new).await.expect("a table is created");
    let table = cluster.everywhere(&new.name).await;
    for at in 0..20 {
        client
            .put_item(&table.name, &sample::airport(at), WriteOptions::default())
            .await
            .expect("an item is put");
    }
    table
}

#[tokio::test]
async fn streams_are_given_up_before_their_retention() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let discard = |name: &str, more: &[&str]| {
        let endpoint = format!("http://{}", cluster.nodes[0].address);
        let arguments = [&["stream", "discard", name, "--endpoint", &endpoint], more].concat();
        let (status, said) = run_in(cluster.root(), &arguments);
        (status.code().expect("it ended by itself"), said)
    };
    let gone = async |name| {
        let name = sample::table_name(name);
        until("the stream being gone", async || {
            client.list_streams(Some(&name)).await.ok()?.is_empty().then_some(())
        })
        .await;
    };
    // The stream of a deleted table: the table's replicas go with it.
    let deleted = written(&cluster, &client, "deleted").await;
    let arn = deleted.latest_stream_arn.expect("a stream");
    let refused = client.discard_stream(&arn).await.expect_err("the stream is on");
    assert!(refused.to_string().contains("is on"), "{refused}");
    assert_eq!(discard("deleted", &["--yes"]).0, 1, "none of its streams is off");
    client.delete_table(&deleted.name).await.expect("it is deleted");
    let (code, said) = discard("deleted", &[]);
    assert!(code == 1 && said.contains("never get the records") && said.contains("--yes"), "{said}");
    assert_eq!(client.list_streams(Some(&deleted.name)).await.expect("a list").len(), 1);
    let (code, said) = discard("deleted", &["--yes"]);
    assert!(code == 0 && said.contains(&arn), "{said}");
    gone("deleted").await;
    until("its replicas being gone", async || {
        let replicas = cluster.status(0).await?.replicas;
        replicas.iter().all(|replica| replica.group_id == 0).then_some(())
    })
    .await;
    // An old stream of an existing table: the table and its next stream stay.
    let kept = written(&cluster, &client, "kept").await;
    for view in [None, Some(StreamViewType::KeysOnly)] {
        client.update_stream(&kept.name, view).await.expect("it is changed");
        cluster.everywhere(&kept.name).await;
    }
    assert_eq!(discard("kept", &["--yes"]).0, 0);
    let left = until("the old stream being gone", async || {
        let left = client.list_streams(Some(&kept.name)).await.ok()?;
        (left.len() == 1).then_some(left)
    })
    .await;
    let left = client.describe_stream(&left[0].arn).await.expect("a stream");
    assert_eq!(left.status, StreamStatus::Enabled);
}

#[tokio::test]
#[ignore = "slow"]
async fn only_a_stopped_consumer_that_lacks_records_has_a_gap_after_a_discard() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let endpoint = format!("http://{}", cluster.nodes[0].address);
    let must = |command: &str| {
        let arguments: Vec<&str> = command.split(' ').chain(["--endpoint", &endpoint]).collect();
        let (status, said) = run_in(cluster.root(), &arguments);
        assert!(status.success(), "{command}: {said}");
    };
    let table = written(&cluster, &client, "orders").await.name;
    must("consumer read orders behind --until-idle");
    client.put_item(&table, &sample::airport(20), WriteOptions::default()).await.expect("an item is put");
    must("consumer read orders done --until-idle");
    must("stream disable orders --yes");
    must("stream discard orders --yes");
    until("the stream being gone", async || {
        client.list_streams(Some(&table)).await.ok()?.is_empty().then_some(())
    })
    .await;
    let has_gap = async |name| client.consumer(&table, name).await.expect("a consumer").gap;
    assert_eq!((has_gap("behind").await, has_gap("done").await), (true, false));
}
