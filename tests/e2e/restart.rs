//! Nodes that start again on their data: intact, torn, damaged, or mixed with the data of another cluster.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use futures::TryStreamExt;
use watertable::client::{Client, Kind, NewTable, Options, Scan, Start, StreamViewType, Table, WriteOptions};
use watertable::model::{Item, ItemKey};

use crate::support::cluster::{Cluster, Polling, run_program, until};
use crate::support::history::{self, assert_same, verified};
use crate::support::sample::{self, airport, item, key, n, noise, s};
use crate::support::workload::{Outcome, Workload};

async fn begin(nodes: usize, name: &str, partitions: u32) -> (Cluster, Client, Table) {
    begin_with(nodes, name, partitions, 0).await
}

async fn begin_with(
    nodes: usize,
    name: &str,
    partitions: u32,
    retention_ms: u64,
) -> (Cluster, Client, Table) {
    let cluster = Cluster::start(nodes).await;
    let client = cluster.client();
    let stream = Some(StreamViewType::NewAndOldImages);
    let new = NewTable { partitions, retention_ms, ..sample::table(name, stream) };
    client.create_table(&new).await.expect("a table is created");
    let table = cluster.everywhere(&new.name).await;
    (cluster, client, table)
}

/// The segments of the lane for tables with a stream, oldest first.
fn segments(data: &Path) -> Vec<PathBuf> {
    let dir = fs::read_dir(data.join("log/stream")).expect("a lane");
    let mut paths: Vec<PathBuf> = dir.map(|entry| entry.expect("an entry").path()).collect();
    paths.sort();
    paths
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_single_node_killed_again_and_again_loses_nothing() {
    let (mut cluster, client, table) = begin(1, "restarted", 4).await;
    let workload = Workload::start(&client, &table, 200);
    for _ in 0..6 {
        workload.goes_on(30).await;
        cluster.kill(0);
        cluster.start_node(0);
        cluster.ready().await;
    }
    workload.goes_on(10).await;
    let report = workload.stop().await;
    let history = verified(&client, &table.name).await;
    report.check(&history, &table);
    eprintln!(
        "a node killed 6 times: {} acknowledged, {} unknown, longest pause {:?}",
        report.count(Outcome::Acknowledged),
        report.count(Outcome::Unknown),
        report.longest_pause()
    );
    // After an orderly stop, the node has the same data.
    cluster.nodes[0].signal_stop();
    assert!(cluster.nodes[0].stopped().await.success());
    cluster.start_node(0);
    cluster.ready().await;
    until("a write", async || {
        client.put_item(&table.name, &key("after"), WriteOptions::default()).await.ok()
    })
    .await;
    report.check(&verified(&client, &table.name).await, &table);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_waits_for_one_that_is_just_being_killed() {
    let mut cluster = Cluster::start(1).await;
    let mut next = cluster.stranger();
    (next.data, next.address) = (cluster.nodes[0].data.clone(), cluster.nodes[0].address.clone());
    next.start(&[]);
    until("it waiting", async || next.log().contains("another process still has").then_some(())).await;
    cluster.nodes[0].kill();
    until("it starting", async || next.log().contains(" ready ").then_some(())).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn what_cannot_be_run_is_refused_with_the_reason() {
    let mut cluster = Cluster::start(1).await;
    let other = cluster.root().join("file.toml");
    let other_text = other.to_str().expect("text").to_owned();
    for (text, arguments, said) in [
        ("lisen = \"127.0.0.1:1\"", vec!["serve", "--config", &other_text], "unknown field `lisen`"),
        ("engine = 3", vec!["serve", "--config", &other_text], "engine"),
        ("", vec!["serve", "--config", "/no/such/file"], "/no/such/file cannot be read"),
        ("", vec!["serve", "--lisen", "127.0.0.1:1"], "unexpected argument '--lisen'"),
        (
            "",
            vec!["serve", "--engine", "rocks"],
            "`rocks` is no storage engine: say fjall, redb, sled or memory",
        ),
        ("", vec!["serve", "--partitions", "10001"], "10001 is not in 1..=10000"),
        ("", vec!["serve", "--erase-within", "9s"], "erase-within: 9s is less than 10s"),
        ("", vec!["serve", "--bootstrap", "--join", &cluster.nodes[0].address], "cannot be used with"),
    ] {
        fs::write(&other, text).expect("written");
        let (status, error) = run_program(&arguments);
        assert_eq!(status.code(), Some(2), "{arguments:?}: {error}");
        assert!(error.contains(said), "{arguments:?}: {error}");
    }
    // A second process with the same folder, at another address.
    let mut second = cluster.stranger();
    second.data.clone_from(&cluster.nodes[0].data);
    let (status, error) = second.run_to_end(&[]);
    assert_eq!(status.code(), Some(1), "{error}");
    assert!(error.contains("is in use by another process"), "{error}");
    drop(second);
    // A second process at the same address.
    let mut same = cluster.stranger();
    same.address.clone_from(&cluster.nodes[0].address);
    let (status, error) = same.run_to_end(&[]);
    assert_eq!(status.code(), Some(1), "{error}");
    assert!(error.contains(&format!("cannot listen at {}", same.address)), "{error}");
    drop(same);
    // A folder with files of two clusters.
    let mut stranger = cluster.stranger();
    assert!(!stranger.data.exists(), "the start that failed has left nothing");
    stranger.start(&[]);
    until("the other cluster", async || stranger.log().contains(" ready ").then_some(())).await;
    until("the other cluster being founded", async || {
        let client = Client::connect(vec![stranger.address.clone()], Default::default()).expect("an address");
        client.cluster_status().await.ok().filter(|status| !status.nodes.is_empty())
    })
    .await;
    stranger.signal_stop();
    assert!(stranger.stopped().await.success());
    cluster.nodes[0].signal_stop();
    assert!(cluster.nodes[0].stopped().await.success());
    fs::copy(cluster.nodes[0].data.join("node.json"), stranger.data.join("node.json")).expect("copied");
    let (status, error) = stranger.run_to_end(&[]);
    assert_eq!(status.code(), Some(1), "{error}");
    assert!(error.contains("put the right files back"), "{error}");
    cluster.start_node(0);
    cluster.ready().await;
}

#[tokio::test]
async fn a_torn_tail_is_cut() {
    let (mut cluster, client, table) = begin(1, "torn", 2).await;
    for round in 0..3 {
        for at in 0..40 {
            let whole = item([("id", s(format!("{}", at % 20))), ("round", n(round)), ("at", n(at))]);
            until("a write", async || {
                client.put_item(&table.name, &whole, WriteOptions::default()).await.ok()
            })
            .await;
        }
        let before = verified(&client, &table.name).await;
        cluster.kill(0);
        // A write that the crash has torn: bytes after the last frame that are no frame.
        let newest = segments(&cluster.nodes[0].data).pop().expect("a segment");
        let bytes = fs::read(&newest).expect("it is read");
        let end = bytes.iter().rposition(|byte| *byte != 0).expect("there is something") as u64;
        let garbage: Vec<u8> = (0..500u64).map(|at| noise(at + end) as u8).collect();
        let file = OpenOptions::new().write(true).open(&newest).expect("it opens");
        // The next frame would begin at the next multiple of 8.
        file.write_all_at(&garbage, end / 8 * 8 + 8).expect("it is written");
        drop(file);
        cluster.start_node(0);
        cluster.ready().await;
        let after = verified(&client, &table.name).await;
        assert!(after.records.len() > before.records.len(), "the ends that `verified` puts");
        let (old, new): (Vec<_>, Vec<_>) =
            (ids(&before), ids(&after).into_iter().filter(|id| ids(&before).contains(id)).collect());
        assert_eq!(old.len(), new.len(), "every record is still there");
    }
}

fn ids(history: &history::History) -> Vec<String> {
    history.records.iter().map(|(_, record)| record.event_id.clone()).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn a_flipped_byte_in_a_sealed_segment_is_found_and_named() {
    let (mut cluster, client, table) = begin(1, "rotten", 1).await;
    let padding = sample::random_text(300 << 10);
    let mut count = 0;
    while segments(&cluster.nodes[0].data).len() < 2 {
        let whole = item([("id", s(format!("{count}"))), ("padding", s(padding.as_str()))]);
        client.put_item(&table.name, &whole, WriteOptions::default()).await.expect("it is put");
        count += 1;
        assert!(count < 1000, "a segment is sealed at some time");
    }
    let arn = table.latest_stream_arn.as_deref().expect("a stream");
    let shard = client.describe_stream(arn).await.expect("a stream").shards.remove(0);
    let read = async |client: &Client| {
        let mut iterator = client.shard_iterator(arn, &shard.id, &Start::TrimHorizon).await?;
        let mut records = 0;
        loop {
            let page = client.get_records(&iterator, 0).await?;
            records += page.records.len();
            match page.next {
                Some(next) if records < count => iterator = next,
                _ => return Ok::<_, watertable::client::Error>(records),
            }
        }
    };
    assert_eq!(read(&client).await.expect("it can be read"), count);
    cluster.kill(0);
    let rotten = segments(&cluster.nodes[0].data).remove(0);
    let at = 30 << 20;
    let file = OpenOptions::new().read(true).write(true).open(&rotten).expect("it opens");
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).expect("it is read");
    file.write_all_at(&[byte[0] ^ 4], at).expect("it is written");
    drop(file);
    cluster.start_node(0);
    let name = rotten.file_name().and_then(|name| name.to_str()).expect("a name").to_owned();
    // The node finds the damage either when it starts, and then refuses to run, or when it reads that part. It never
    // returns the damaged records.
    let client = cluster.hurried(0, Options::default().deadline); // the node may end
    until("the rot being found", async || {
        if cluster.nodes[0].has_ended() {
            return Some(());
        }
        match read(&client).await {
            Ok(records) => panic!("{records} records were read over the rot"),
            Err(error) => (error.kind() == Kind::Fatal).then_some(()),
        }
    })
    .await;
    let log = cluster.nodes[0].log();
    assert!(log.contains(&name), "the log does not name {name}");
    assert!(log.contains("does not match") || log.contains("checksum"), "the log does not say what is wrong");
}

/// Scans a table without consistent reads, so that a node answers from its own replicas if the table has local reads.
async fn eventual_scan(client: &Client, table: &Table) -> BTreeMap<ItemKey, Item> {
    let polling = Polling::begin();
    loop {
        match client.scan_all(&table.name, Scan::default()).try_collect::<Vec<_>>().await {
            Ok(pages) => {
                let items = pages.into_iter().flat_map(|page| page.items);
                return items.map(|item| (table.key.key_of_item(&item).expect("a key"), item)).collect();
            }
            Err(error) => polling.pause(&format!("a scan instead of \"{error}\"")).await,
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_damaged_item_store_is_put_aside_and_rebuilt() {
    let (mut cluster, client, table) = begin_with(3, "rebuilt", 3, 1000).await;
    for at in 0..300 {
        client.put_item(&table.name, &airport(at), WriteOptions::default()).await.expect("it is put");
    }
    // The log alone must not suffice to rebuild the items.
    until("the log being trimmed", async || {
        let replicas = cluster.status(2).await?.replicas.into_iter();
        let mut of_table = replicas.filter(|replica| replica.table_name == table.name.as_str());
        of_table.all(|replica| replica.floor_index > 50).then_some(())
    })
    .await;
    // An orderly stop, so that the items are on disk.
    cluster.nodes[2].signal_stop();
    assert!(cluster.nodes[2].stopped().await.success());
    let fjall = cluster.nodes[2].data.join("items/fjall");
    // Parity could restore files as small as these.
    fs::remove_dir_all(fjall.join("parity")).expect("the store has parity");
    let mut damaged = 0;
    let mut folders = vec![fjall.clone()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.parent().is_some_and(|parent| {
                parent.ends_with("tables") || parent.parent().is_some_and(|up| up.ends_with("keyspaces"))
            }) {
                let length = fs::metadata(&path).expect("a file").len() as usize;
                fs::write(&path, (0..length as u64).map(|at| noise(at) as u8).collect::<Vec<_>>())
                    .expect("written");
                damaged += 1;
            }
        }
    }
    assert!(damaged > 0, "there are files to damage in {}", fjall.display());
    for at in 300..330 {
        let written = async || client.put_item(&table.name, &airport(at), WriteOptions::default()).await.ok();
        until("a write", written).await;
    }
    cluster.start_node(2);
    cluster.ready().await;
    let all = history::scan(&client, &table.name, &table.key).await;
    assert_eq!(all.len(), 330);
    let log = cluster.nodes[2].log();
    assert!(log.contains("quarantined"), "the log says that the store was put aside");
    let aside = fs::read_dir(cluster.nodes[2].data.join("items")).expect("a folder");
    let names: Vec<_> = aside.map(|entry| entry.expect("an entry").file_name()).collect();
    assert!(names.iter().any(|name| name.to_string_lossy().contains("quarantined-")), "{names:?}");
    // Without the other nodes, it has everything.
    cluster.use_local_reads(&table.name).await;
    cluster.level(2).await;
    cluster.kill(0);
    cluster.kill(1);
    assert_same(&eventual_scan(&cluster.client_of(2), &table).await, &all);
}

/// Overwrites bytes in the middle of every large file below a folder, like a failing disk. Returns their number.
fn rot(folder: &Path) -> usize {
    let mut rotten = 0;
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        let length = fs::metadata(&path).expect("it is there").len();
        if path.is_dir() {
            rotten += rot(&path);
        } else if length > 100_000 {
            let file = OpenOptions::new().write(true).open(&path).expect("a file");
            let places = (length / 5..length * 3 / 5).step_by(2000);
            places.for_each(|place| file.write_all_at(b"rot", place).expect("written"));
            rotten += 1;
        }
    }
    rotten
}

/// Makes a node read an item from its own replica. Callers ignore errors, because the node may be about to end.
fn has_read(address: &str, id: u64) -> io::Result<()> {
    let body = format!(r#"{{"TableName":"rotten","Key":{{"id":{{"S":"{id}"}}}}}}"#);
    let mut stream = TcpStream::connect(address)?;
    write!(
        stream,
        "POST / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {}\r\n\
         Content-Type: application/x-amz-json-1.0\r\nX-Amz-Target: DynamoDB_20120810.GetItem\r\n\
         X-Amz-Date: 20260101T000000Z\r\nAuthorization: AWS4-HMAC-SHA256 \
         Credential=a/20260101/us-east-1/dynamodb/aws4_request, SignedHeaders=host, Signature=00\r\n\r\n{body}",
        body.len()
    )?;
    stream.read_to_end(&mut Vec::new()).map(drop)
}

/// The number of items in the table that is damaged.
const ROTTEN: u64 = 150;

/// The item with this number in that table.
fn rotten(at: u64) -> Item {
    let text: String = (0..250).map(|part| format!("{:016x}", noise(at * 1000 + part))).collect();
    item([("id", s(at.to_string())), ("text", s(text))])
}

/// Writes a table of large items and damages them on the last node; returns when that node has logged `said`.
async fn with_rotten_items(nodes: usize, said: &str) -> Cluster {
    let (mut cluster, client, table) = begin(nodes, "rotten", 2).await;
    cluster.use_local_reads(&table.name).await;
    for at in 0..ROTTEN {
        client.put_item(&table.name, &rotten(at), WriteOptions::default()).await.expect("a write");
    }
    let last = nodes - 1;
    cluster.level(last).await;
    cluster.nodes[last].signal_stop();
    assert!(cluster.nodes[last].stopped().await.success());
    assert!(rot(&cluster.nodes[last].data.join("items")) > 0, "there are tables");
    cluster.start_node(last);
    let address = cluster.nodes[last].address.clone();
    let mut at = 0;
    until("the node finding the damage", async || {
        at = (at + 1) % ROTTEN;
        let _ = has_read(&address, at); // this item may be damaged
        cluster.nodes[last].log().contains(said).then_some(())
    })
    .await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn items_that_have_rotted_where_no_other_replica_is_are_kept() {
    let mut cluster = with_rotten_items(1, "it has the only replica of some partitions").await;
    let client = cluster.client();
    let name = sample::table_name("rotten");
    client.put_item(&name, &rotten(ROTTEN), WriteOptions::default()).await.expect("the node goes on");
    assert!(!cluster.nodes[0].has_ended());
    cluster.kill(0);
    cluster.start_node(0);
    cluster.ready().await;
    assert!(!cluster.nodes[0].log().contains("quarantined"), "what is left of them is all there is");
    let read = until("a read", async || client.get_item(&name, &key(ROTTEN.to_string()), true).await.ok());
    assert_eq!(read.await, Some(rotten(ROTTEN)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn items_that_have_rotted_are_repaired_from_the_other_replicas() {
    let mut cluster = with_rotten_items(3, "repaired the item store").await;
    cluster.level(2).await;
    assert!(!cluster.nodes[2].log().contains("quarantined"), "the node has kept its good items");
    // Without the other nodes, no other replica can serve a read in this one's place.
    cluster.kill(0);
    cluster.kill(1);
    for at in 0..ROTTEN {
        let asked = format!(r#"{{"TableName":"rotten","Key":{{"id":{{"S":"{at}"}}}}}}"#);
        let (status, read) = cluster.nodes[2].dynamodb("GetItem", &asked);
        let text = read["Item"]["text"]["S"].as_str().map(s);
        assert_eq!((status, text.as_ref()), (200, rotten(at).get("text")), "{at}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_has_moved_tells_the_others() {
    let mut cluster = Cluster::start(3).await;
    cluster.kill(2);
    cluster.nodes[2].change_address();
    let address = cluster.nodes[2].address.clone();
    cluster.start_node(2);
    for at in 0..3 {
        until("the new address being known", async || {
            let nodes = cluster.status(at).await?.nodes;
            nodes.iter().any(|node| node.address == address && node.alive).then_some(())
        })
        .await;
    }
}
