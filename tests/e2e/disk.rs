//! The real storage engines on a disk that loses power, fills up, fails or stalls. `disk.c`, which is preloaded, makes it so.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use watertable::client::{Client, NewTable, Options, StreamViewType, WriteOptions};
use watertable::model::{Item, TableName};

use crate::support::cluster::{Cluster, run_in, until};
use crate::support::program::run;
use crate::support::sample::{self, b, noise, s};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/disk.c");
const ENOSPC: i32 = 28;
const EIO: i32 = 5;

fn compile(library: &Path) {
    let built = run(Command::new("cc").args(["-shared", "-fPIC", SOURCE, "-ldl", "-o"]).arg(library), "");
    assert!(built.status.success(), "{SOURCE} does not compile: {}", built.stderr);
}

/// A single node with `disk.c`.
struct Machine {
    cluster: Cluster,
    client: Client,
    flushes: usize,
}

impl Machine {
    async fn start(engine: &str) -> Self {
        let mut cluster = Cluster::unstarted(1).await;
        let root = cluster.root().canonicalize().expect("it exists");
        compile(&root.join("disk.so"));
        fs::create_dir(root.join("synced")).expect("a folder");
        let node = &mut cluster.nodes[0];
        node.data = root.join("data");
        let env = [
            ("LD_PRELOAD", "disk.so"),
            ("DISK_DATA", "data"),
            ("DISK_SYNCED", "synced"),
            ("DISK_FAULT", "fault"),
            ("DISK_FREE", "free"),
        ];
        node.env = env.map(|(name, file)| (name.to_owned(), root.join(file).display().to_string())).into();
        node.flags = vec!["--engine".into(), engine.into()];
        if engine == "redb" {
            fs::write(root.join("key"), "5".repeat(64)).expect("a file");
            node.flags.extend(["--encryption-key".into(), format!("file:{}", root.join("key").display())]);
        }
        cluster.start_all().await;
        Self { client: cluster.client(), cluster, flushes: 0 }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.root().join(name)
    }

    async fn create(&self, name: &str, stream: Option<StreamViewType>) -> TableName {
        let new = NewTable { partitions: 1, ..sample::table(name, stream) };
        self.client.create_table(&new).await.expect("a table");
        self.cluster.everywhere(&new.name).await.name
    }

    async fn put(&self, table: &TableName, numbers: std::ops::Range<u64>) {
        for number in numbers {
            self.client.put_item(table, &item(number), WriteOptions::default()).await.expect("it is put");
        }
    }

    async fn check(&self, table: &TableName, numbers: std::ops::Range<u64>) {
        for number in numbers {
            let get = serde_json::json!({"TableName": table.as_str(), "Key": {"id": {"S": number.to_string()}},
                "ConsistentRead": true, "ProjectionExpression": "id"});
            let read = async || {
                Some(self.cluster.nodes[0].dynamodb("GetItem", &get.to_string())).filter(|it| it.0 == 200)
            };
            assert!(until("a read", read).await.1["Item"].is_object(), "item {number} is lost");
        }
    }

    /// Has the item store flushed, as it is when a table is deleted.
    async fn flush(&mut self) {
        self.flushes += 1;
        let table = self.create(&format!("brief{}", self.flushes), None).await;
        self.client.delete_table(&table).await.expect("it is deleted");
        let has_removed = |log: String| log.matches("replica removed").count() >= self.flushes;
        until("its replica being removed", async || has_removed(self.cluster.nodes[0].log()).then_some(()))
            .await;
    }

    /// Makes all writes of a thread to the stores fail.
    fn fail(&self, error: i32, thread: &str) {
        fs::write(self.path("fault"), format!("{error} {thread}")).expect("a file");
    }

    fn status(&self) -> String {
        let endpoint = format!("http://{}", self.cluster.nodes[0].address);
        run_in(self.cluster.root(), &["cluster", "status", "--endpoint", &endpoint]).1
    }

    /// Kills the node, and leaves only what was synced of its stores. It starts again on an ordinary disk.
    async fn lose_power(&mut self) {
        self.cluster.kill(0);
        let (data, restored) = (self.path("data"), self.path("restored"));
        restore(&self.path("synced"), fs::metadata(&data).expect("it exists").ino(), &restored);
        for store in ["items", "catalog"] {
            fs::remove_dir_all(data.join(store)).expect("it is removed");
            fs::rename(restored.join(store), data.join(store)).expect("the store's name was synced");
        }
        self.cluster.nodes[0].env.clear();
        self.cluster.start_all().await;
    }
}

/// Makes a directory as it was when it was last synced. A file that never was is empty.
fn restore(synced: &Path, inode: u64, to: &Path) {
    fs::create_dir(to).expect("a folder");
    for line in fs::read_to_string(synced.join(format!("{inode}.directory"))).unwrap_or_default().lines() {
        let [kind, inode, name] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
            panic!("a line of {line}")
        };
        if kind == "directory" {
            restore(synced, inode.parse().expect("a number"), &to.join(name));
        } else if fs::hard_link(synced.join(format!("{inode}.file")), to.join(name)).is_err() {
            fs::write(to.join(name), "").expect("a file");
        }
    }
}

/// An item of 20 KB that does not compress. A few of them fill a page that sled keeps in a file of its own.
fn item(number: u64) -> Item {
    let bytes: Vec<u8> = (0..2500).flat_map(|part| noise(number << 32 | part).to_le_bytes()).collect();
    sample::item([("id", s(number.to_string())), ("bytes", b(&bytes))])
}

async fn loses_nothing_with_the_power(engine: &str) {
    let mut machine = Machine::start(engine).await;
    let table = machine.create("kept", Some(StreamViewType::KeysOnly)).await;
    machine.put(&table, 0..60).await;
    // Trim these items from the log, so that only the store has them.
    let arn = machine.cluster.everywhere(&table).await.latest_stream_arn.expect("a stream");
    machine.client.update_stream(&table, None).await.expect("it is turned off");
    machine.cluster.everywhere(&table).await;
    machine.client.discard_stream(&arn).await.expect("it is discarded");
    until("the log being cut", async || {
        let replicas = machine.cluster.status(0).await?.replicas;
        replicas.iter().any(|replica| replica.group_id != 0 && replica.floor_index >= 60).then_some(())
    })
    .await;
    machine.put(&table, 60..120).await;
    machine.lose_power().await;
    assert!(!machine.cluster.nodes[0].log().contains("quarantined"));
    machine.check(&table, 0..120).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn sled_loses_nothing_with_the_power() {
    loses_nothing_with_the_power("sled").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn fjall_loses_nothing_with_the_power() {
    loses_nothing_with_the_power("fjall").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn redb_loses_nothing_with_the_power() {
    loses_nothing_with_the_power("redb").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_merge_on_a_full_disk_is_reported_and_done_later() {
    let mut machine = Machine::start("fjall").await;
    let table = machine.create("kept", None).await;
    // Each stop flushes the store, and so brings a merge nearer. The first tables are only moved to another level.
    let (mut next, mut has_failed) = (0, false);
    while !has_failed {
        assert!(next < 20, "nothing is merged");
        let hurried = machine.cluster.hurried(0, Options::default().deadline); // the disk may be full
        let put = hurried.put_item(&table, &item(next), WriteOptions::default()).await;
        next += u64::from(put.is_ok());
        machine.cluster.nodes[0].signal_stop();
        assert!(machine.cluster.nodes[0].stopped().await.success());
        if next == 3 {
            machine.fail(ENOSPC, "items-merger");
        }
        let logged = machine.cluster.nodes[0].log().len();
        machine.cluster.start_all().await;
        has_failed = machine.cluster.nodes[0].log()[logged..].contains("a merge of items has failed");
    }
    until("the status saying so", async || machine.status().contains("is full").then_some(())).await;
    machine.check(&table, 0..next).await;
    fs::remove_file(machine.path("fault")).expect("it is removed");
    until("all being well", async || machine.status().contains("All is well").then_some(())).await;
    machine.put(&table, next..next + 1).await;
    machine.lose_power().await;
    machine.check(&table, 0..next + 1).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_store_that_cannot_go_on_stops_its_node() {
    for (engine, error) in [("fjall", EIO), ("redb", ENOSPC)] {
        let mut machine = Machine::start(engine).await;
        let (table, brief) = (machine.create("kept", None).await, machine.create("brief", None).await);
        machine.put(&table, 0..5).await;
        machine.fail(error, "items-writer");
        let _ = machine.client.delete_table(&brief).await; // the store is flushed; the node may stop before it responds
        assert_eq!(machine.cluster.nodes[0].stopped().await.code(), Some(1));
        assert!(machine.cluster.nodes[0].log().contains("check the disk"));
        fs::remove_file(machine.path("fault")).expect("it is removed");
        machine.cluster.start_all().await;
        machine.check(&table, 0..5).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_items_of_a_deleted_table_give_their_space_back() {
    for engine in ["fjall", "redb"] {
        let mut machine = Machine::start(engine).await;
        let (kept, deleted) = (machine.create("kept", None).await, machine.create("deleted", None).await);
        machine.put(&kept, 0..5).await;
        machine.put(&deleted, 0..200).await;
        machine.flush().await;
        let size = async || {
            let metrics = machine.cluster.nodes[0].http("/metrics");
            let line = metrics.lines().find_map(|line| line.strip_prefix("watertable_storage_items_bytes "));
            line.and_then(|bytes| bytes.parse::<u64>().ok()).expect("the metric")
        };
        let before = size().await;
        machine.client.delete_table(&deleted).await.expect("it is deleted");
        until("the space being back", async || (size().await < before / 5).then_some(())).await;
        machine.lose_power().await;
        machine.check(&kept, 0..5).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_split_waits_for_replicas_that_have_not_applied_their_log() {
    let mut cluster = Cluster::unstarted(3).await;
    let root = cluster.root().canonicalize().expect("it exists");
    let fault = |at: usize| root.join(format!("fault{at}"));
    compile(&root.join("disk.so"));
    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        node.data = root.join(format!("data{at}"));
        let env = [
            ("LD_PRELOAD", root.join("disk.so")),
            ("DISK_DATA", node.data.clone()),
            ("DISK_FAULT", fault(at)),
        ];
        node.env = env.map(|(name, path)| (name.to_owned(), path.display().to_string())).into();
    }
    cluster.start_all().await;
    let (client, new) = (cluster.client(), NewTable { partitions: 1, ..sample::table("large", None) });
    client.create_table(&new).await.expect("a table");
    let table = cluster.everywhere(&new.name).await.name;
    let leader = cluster.leader_of(&client, &table, 0).await;
    let followers = || (0..3).filter(|at| *at != leader);
    followers().for_each(|at| fs::write(fault(at), "0 items-writer").expect("a file"));

    // More than the followers keep in memory, so they stop applying.
    let (client, bytes) = (cluster.client_of(leader), b(&[7; 390_000]));
    for number in 0..600 {
        let item = sample::item([("id", s(format!("large{number}"))), ("bytes", bytes.clone())]);
        client.put_item(&table, &item, WriteOptions::default()).await.expect("it is put");
    }
    client.split_table(&table, None).await.expect("the split is requested");
    for number in 0..200 {
        client.put_item(&table, &item(number), WriteOptions::default()).await.expect("the table is writable");
    }

    followers().for_each(|at| fs::remove_file(fault(at)).expect("it is removed"));
    let is_split = async || client.describe_table(&table).await.ok().filter(|it| it.partitions.len() == 2);
    until("the split", is_split).await;
    client.put_item(&table, &item(200), WriteOptions::default()).await.expect("a child takes it");
}

#[tokio::test]
#[ignore = "slow"]
async fn unread_records_give_way_before_the_disk_is_full() {
    let machine = Machine::start("fjall").await;
    let (client, cluster) = (&machine.client, &machine.cluster);
    let table = machine.create("users", Some(StreamViewType::NewImage)).await;
    let [second, hour] = [1, 3600].map(std::time::Duration::from_secs);
    client.update_retention_and_backlog(&table, second, Some(hour), false).await.expect("it is set");
    let endpoint = format!("http://{}", cluster.nodes[0].address);
    run_in(cluster.root(), &["consumer", "read", "users", "index", "--until-idle", "--endpoint", &endpoint]);
    machine.put(&table, 0..400).await;

    // Unread records may not take the last 768 MiB.
    fs::write(machine.path("free"), "772").expect("a file");
    until("a warning", async || {
        machine.status().contains("Unread records are filling the disk").then_some(())
    })
    .await;
    assert!(!client.consumer(&table, "index").await.expect("a consumer").gap);

    fs::write(machine.path("free"), "700").expect("a file");
    until("the loss", async || client.consumer(&table, "index").await.ok()?.gap.then_some(())).await;
    machine.put(&table, 400..401).await;
    assert!(machine.status().contains("Consumer index of table users has lost records"));
}
