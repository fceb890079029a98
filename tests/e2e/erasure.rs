//! Records and values that are gone leave a node's files, also if it gets no more writes. How soon records do is checked by the
//! simulator (its invariant `erased`).

use std::{collections::BTreeSet, fs::File, io::Read, path::Path};

use watertable::client::{Client, StreamViewType, WriteOptions};
use watertable::model::Item;

use crate::support::clock::Clock;
use crate::support::cluster::{Cluster, run_in, until};
use crate::support::sample;

/// The tables, which lose their records in different ways, and whether each has a stream.
const TABLES: [(&str, bool); 4] =
    [("trimmed", true), ("discarded", true), ("deleted", false), ("kept", true)];
/// All that the test writes lies within so many bytes of a file's start.
const SEARCHED_BYTES: u64 = 256 << 10;

/// A value that is random enough for compression to leave it as it is.
fn value_of(table: &str) -> String {
    let seed = table.bytes().map(u64::from).sum::<u64>();
    format!("{:016x}{:016x}", sample::noise(seed), sample::noise(!seed))
}

fn item_of(table: &str) -> Item {
    sample::item([("id", sample::s("1")), ("secret", sample::s(value_of(table)))])
}

/// The tables whose value is in a file below a folder.
fn tables_in(folder: &Path) -> BTreeSet<&'static str> {
    let mut found = BTreeSet::new();
    for entry in folder.read_dir().expect("the folder is listed") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(tables_in(&path));
            continue;
        }
        // The node may have removed the file just now.
        let Ok(file) = File::open(&path) else { continue };
        let mut bytes = Vec::new();
        file.take(SEARCHED_BYTES).read_to_end(&mut bytes).expect("the file is read");
        let text = String::from_utf8_lossy(&bytes);
        found.extend(TABLES.iter().map(|(table, _)| *table).filter(|table| text.contains(&value_of(table))));
    }
    found
}

async fn write(cluster: &Cluster, client: &Client, name: &str, has_stream: bool) {
    let new = sample::table(name, has_stream.then_some(StreamViewType::NewImage));
    client.create_table(&new).await.expect("a table is created");
    cluster.everywhere(&new.name).await;
    client.put_item(&new.name, &item_of(name), WriteOptions::default()).await.expect("an item is put");
}

#[tokio::test]
async fn trimmed_and_discarded_records_leave_the_files_of_an_idle_node_and_other_records_stay() {
    let mut cluster = Cluster::unstarted(1).await;
    cluster.nodes[0].flags = vec!["--erase-within".to_owned(), "10s".to_owned()];
    cluster.start_all().await;
    let client = cluster.client();
    for (name, has_stream) in TABLES {
        write(&cluster, &client, name, has_stream).await;
    }
    let log = cluster.nodes[0].data.join("log");
    assert_eq!(tables_in(&log), TABLES.map(|(table, _)| table).into(), "the search finds what is there");

    let endpoint = format!("http://{}", cluster.nodes[0].address);
    for command in [
        "stream retention trimmed 1s --yes",
        "stream disable discarded",
        "stream discard discarded --yes",
        "table delete deleted --yes",
    ] {
        let arguments: Vec<&str> = command.split(' ').chain(["--endpoint", &endpoint]).collect();
        let (status, said) = run_in(cluster.root(), &arguments);
        assert!(status.success(), "{command}: {said}");
    }
    until("only the record that is kept being in the log", async || {
        (tables_in(&log) == BTreeSet::from(["kept"])).then_some(())
    })
    .await;

    cluster.kill(0);
    cluster.start_all().await;
    for name in ["trimmed", "discarded", "kept"] {
        let table = sample::table_name(name);
        let item = client.get_item(&table, &sample::key("1"), true).await.expect("it is read");
        assert_eq!(item, Some(item_of(name)));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_deleted_value_leaves_the_item_store_of_an_idle_node_and_other_values_stay() {
    let (mut cluster, mut clock) = Clock::start_cluster_with(1, &["--erase-within", "10s"]).await;
    let client = cluster.client();
    write(&cluster, &client, "deleted", false).await;
    write(&cluster, &client, "kept", false).await;
    // A node that stops writes its items to their files.
    cluster.nodes[0].signal_stop();
    cluster.nodes[0].stopped().await;
    cluster.start_all().await;
    let items = cluster.nodes[0].data.join("items");
    assert_eq!(tables_in(&items), BTreeSet::from(["deleted", "kept"]), "the search finds what is there");

    let table = sample::table_name("deleted");
    client.delete_item(&table, &sample::key("1"), WriteOptions::default()).await.expect("it is deleted");
    clock.advance(7);
    until("only the value that is kept being in the store", async || {
        (tables_in(&items) == BTreeSet::from(["kept"])).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_few_changes_of_a_table_without_a_stream_are_erased_when_they_are_old() {
    let (cluster, mut clock) = Clock::start_cluster_with(1, &["--erase-within", "10s"]).await;
    write(&cluster, &cluster.client(), "kept", false).await;
    let log = cluster.nodes[0].data.join("log");
    assert_eq!(tables_in(&log), BTreeSet::from(["kept"]));
    clock.advance(4);
    until("the change being erased", async || tables_in(&log).is_empty().then_some(())).await;
}
