//! Retention: younger records stay and older ones are trimmed, on all replicas alike. A replica that was away for
//! longer has the whole stream again. How soon old records go is checked by the simulator (its invariant *retention*).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::json;
use tokio::task::JoinSet;
use watertable::client::{
    Client, NewTable, Record, SequenceNumber, Start, StreamViewType, Table, WriteOptions,
};

use super::dynamodb::counted;
use crate::support::clock::{self, Clock};
use crate::support::cluster::{Cluster, Polling, until};
use crate::support::history::{all_of, outlive_a_record};
use crate::support::sample;
use crate::support::workload::Workload;

#[expect(clippy::disallowed_methods, reason = "retention is about the time of day")]
fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

async fn begin(
    nodes: usize,
    name: &str,
    retention_ms: u64,
    view: StreamViewType,
) -> (Cluster, Client, Table) {
    let cluster = Cluster::start(nodes).await;
    let (client, table) = create(&cluster, name, retention_ms, view).await;
    (cluster, client, table)
}

async fn create(cluster: &Cluster, name: &str, retention_ms: u64, view: StreamViewType) -> (Client, Table) {
    let client = cluster.client();
    let new = NewTable { partitions: 2, retention_ms, ..sample::table(name, Some(view)) };
    client.create_table(&new).await.expect("a table is created");
    let table = cluster.everywhere(&new.name).await;
    (client, table)
}

/// Follows a stream and keeps all records.
struct Follower {
    seen: Arc<Mutex<Vec<(String, Record)>>>,
    _task: JoinSet<()>,
}

impl Follower {
    async fn start(client: &Client, arn: &str) -> Self {
        let mut subscription =
            client.subscribe(arn, Start::TrimHorizon, BTreeMap::new()).await.expect("subscribed");
        let (seen, mut task) = (Arc::<Mutex<Vec<(String, Record)>>>::default(), JoinSet::new());
        let into = seen.clone();
        task.spawn(async move {
            // An interruption longer than the client's deadline is an error, but the next call continues.
            let mut outage = None;
            loop {
                match subscription.next().await {
                    Ok(Some((shard, record))) => {
                        into.lock().expect("nobody panics").push((shard.to_string(), record));
                        outage = None;
                    }
                    Ok(None) => return,
                    Err(_) => outage.get_or_insert_with(Polling::begin).pause("the next record").await,
                }
            }
        });
        Self { seen, _task: task }
    }

    fn seen(&self) -> Vec<(String, Record)> {
        self.seen.lock().expect("nobody panics").clone()
    }
}

/// The group and the trim horizon of each replica that a node has of the table.
async fn horizons(cluster: &Cluster, at: usize, table: &Table) -> Option<Vec<(u64, u64)>> {
    let status = cluster.status(at).await?;
    let of_table = status.replicas.into_iter().filter(|replica| replica.table_name == table.name.as_str());
    Some(of_table.map(|replica| (replica.group_id, replica.trim_index)).collect())
}

#[tokio::test]
async fn each_table_has_its_own_retention() {
    let (cluster, client, kept) = begin(1, "kept", 0, StreamViewType::KeysOnly).await;
    client.put_item(&kept.name, &sample::key("older"), WriteOptions::default()).await.expect("it is put");
    let arn = outlive_a_record(&cluster, "brief", 1000).await;
    let shard = client.describe_stream(&arn).await.expect("a stream").shards.remove(0);
    let refused = client.shard_iterator(&arn, &shard.id, &Start::After(shard.starting)).await;
    assert_eq!(refused.expect_err("it would skip a record").reason(), "TrimmedDataAccessException");
    let item = client.get_item(&sample::table_name("brief"), &sample::key("trimmed"), true).await;
    assert!(item.expect("it is read").is_some(), "the item outlives its record");
    let records = all_of(&client, &kept.latest_stream_arn.expect("a stream")).await.expect("its records");
    assert_eq!(
        records.into_iter().map(|(_, record)| record.keys).collect::<Vec<_>>(),
        [sample::key("older")]
    );
}

/// Reads the stream from each node in turn until none has `old` any more. Each read must have all records that the
/// follower had seen before it, unless they are older than the retention by its end.
async fn watch_until_trimmed(cluster: &Cluster, table: &Table, follower: &Follower, old: &Record) {
    let arn = table.latest_stream_arn.as_deref().expect("a stream");
    until("an old record being trimmed on all nodes", async || {
        let mut is_left = false;
        for at in 0..cluster.nodes.len() {
            let known = follower.seen();
            let read = all_of(&cluster.client_of(at), arn).await?;
            let read_ms = now_ms();
            let read: BTreeSet<&str> = read.iter().map(|(_, record)| record.event_id.as_str()).collect();
            for (shard, record) in &known {
                let age_ms = read_ms.saturating_sub(record.created_ms);
                assert!(
                    age_ms > table.retention_ms || read.contains(record.event_id.as_str()),
                    "node {at}: record {} of {shard}, {age_ms} ms old, is missing",
                    record.sequence_number
                );
            }
            is_left |= read.contains(old.event_id.as_str());
        }
        (!is_left).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn what_is_younger_stays_and_what_is_older_goes() {
    const RETENTION_MS: u64 = 10_000;
    let (mut cluster, client, table) =
        begin(3, "retention", RETENTION_MS, StreamViewType::NewAndOldImages).await;
    let arn = table.latest_stream_arn.clone().expect("a stream");
    let follower = Follower::start(&client, &arn).await;
    let workload = Workload::paced(&client, &table, 0, Duration::from_millis(20));
    workload.goes_on(3).await;
    let first = until("a record", async || follower.seen().first().cloned()).await;
    let token = client.shard_iterator(&arn, &first.0, &Start::At(first.1.sequence_number.clone())).await;
    let token = token.expect("an iterator");
    watch_until_trimmed(&cluster, &table, &follower, &first.1).await;
    // Trimming goes on under another leader.
    let newest = follower.seen().into_iter().rfind(|(shard, _)| *shard == first.0).expect("a record");
    let victim = cluster.leader_of(&client, &table.name, 0).await;
    cluster.kill(victim);
    workload.goes_on(5).await;
    cluster.start_node(victim);
    cluster.ready().await;
    watch_until_trimmed(&cluster, &table, &follower, &newest.1).await;
    // Reading from the first record fails, instead of silently skipping what was trimmed.
    let trimmed = |error: watertable::client::Error| {
        assert_eq!(error.reason(), "TrimmedDataAccessException", "{error:?}");
        assert_eq!(error.code(), tonic::Code::FailedPrecondition);
    };
    for start in [Start::At(first.1.sequence_number.clone()), Start::After(first.1.sequence_number.clone())] {
        trimmed(client.shard_iterator(&arn, &first.0, &start).await.expect_err("it is trimmed"));
    }
    trimmed(client.get_records(&token, 0).await.expect_err("it is trimmed"));
    // Reading after the shard's starting number fails, too. Reading at it begins with the oldest record.
    let stream = client.describe_stream(&arn).await.expect("a stream");
    let shard = stream.shards.into_iter().find(|shard| shard.id == first.0).expect("its shard");
    let behind = Start::After(shard.starting.clone());
    trimmed(client.shard_iterator(&arn, &shard.id, &behind).await.expect_err("it is trimmed"));
    let resume = BTreeMap::from([(shard.id.clone(), shard.starting.clone())]);
    let resumed = client.subscribe(&arn, Start::TrimHorizon, resume).await;
    trimmed(resumed.err().expect("it is trimmed"));
    let begins = client.shard_iterator(&arn, &shard.id, &Start::At(shard.starting)).await;
    client.get_records(&begins.expect("an iterator"), 0).await.expect("the oldest records");
    let report = workload.stop().await;
    eprintln!("retention: longest pause {:?}", report.longest_pause());
    // All replicas agree on the horizon.
    until("the same trim horizon on all replicas", async || {
        let (a, b, c) = (
            horizons(&cluster, 0, &table).await?,
            horizons(&cluster, 1, &table).await?,
            horizons(&cluster, 2, &table).await?,
        );
        let moved = a.len() == 2 && a.iter().all(|(_, index)| *index > 0);
        (moved && a == b && b == c).then_some(())
    })
    .await;
    // In the end everything is trimmed, which is no error.
    until("everything being trimmed", async || {
        let left = all_of(&client, &arn).await?;
        left.is_empty().then_some(())
    })
    .await;
    let all: BTreeSet<_> = follower.seen().into_iter().map(|(_, record)| record.event_id).collect();
    assert_eq!(all.len(), follower.seen().len(), "the follower was told everything once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_oldest_records_are_there_while_the_horizon_moves() {
    const MOVES: usize = 6;
    let (cluster, client, table) = begin(3, "oldest", 1000, StreamViewType::NewImage).await;
    let arn = table.latest_stream_arn.clone().expect("a stream");
    let workload = Workload::paced(&client, &table, 100, Duration::from_millis(1));
    workload.goes_on(3).await;
    let mut readers = JoinSet::new();
    for at in 0..6 {
        let (client, arn) = (cluster.client_of(at % 3), arn.clone());
        readers.spawn(async move {
            let shards = client.describe_stream(&arn).await.expect("a stream").shards;
            let mut read = 0_usize;
            loop {
                for shard in &shards {
                    let iterator = client.shard_iterator(&arn, &shard.id, &Start::TrimHorizon).await;
                    let page = client.get_records(&iterator.expect("an iterator"), 1000).await;
                    read +=
                        page.unwrap_or_else(|error| panic!("after {read} records: {error}")).records.len();
                }
            }
        });
    }
    let (mut moves, mut last) = (0, Vec::new());
    until("the horizon moving", async || {
        assert!(readers.try_join_next().is_none(), "a reader was refused what is oldest");
        let now = horizons(&cluster, 0, &table).await?;
        moves += usize::from(now != last);
        last = now;
        (moves > MOVES).then_some(())
    })
    .await;
    workload.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_log_stays_level_under_a_constant_writer() {
    const MIB: u64 = 1 << 20;
    let (cluster, client, table) = begin(1, "level", 3000, StreamViewType::NewImage).await;
    let workload = Workload::paced(&client, &table, 200_000, Duration::from_millis(25));
    // At most 32 MB are written in a second. So this is room for a retention's worth, the segment being written, and
    // one being trimmed.
    let level = 256 * MIB;
    for goal in (64..=512).step_by(64) {
        until(&format!("{goal} MiB being written, and the log being back at its level"), async || {
            let metrics = cluster.nodes[0].http("/metrics");
            let line = metrics.lines().find_map(|line| line.strip_prefix("watertable_log_bytes_total "))?;
            let written: u64 = line.trim().parse().ok()?;
            (written > goal * MIB && cluster.status(0).await?.log_stream_bytes <= level).then_some(())
        })
        .await;
    }
    workload.stop().await;
}

/// The last index of each replica that a node has of the table.
async fn last_indexes(cluster: &Cluster, at: usize, table: &Table) -> Option<BTreeMap<u64, u64>> {
    let status = cluster.status(at).await?;
    let of_table = status.replicas.into_iter().filter(|replica| replica.table_name == table.name.as_str());
    Some(of_table.map(|replica| (replica.group_id, replica.last_index)).collect())
}

/// Waits until the first two nodes have trimmed more than the third, which is dead, can have. Writes must go on.
async fn trim_past_the_dead(cluster: &Cluster, clock: &mut Clock, table: &Table, follower: &Follower) {
    let mut had = BTreeMap::new();
    for at in [0, 1] {
        for (group, last) in last_indexes(cluster, at, table).await.expect("a status") {
            had.entry(group).and_modify(|had: &mut u64| *had = last.max(*had)).or_insert(last);
        }
    }
    assert_eq!(had.len(), 2);
    let is_past = |group: &u64, index: u64| had.get(group).is_none_or(|last| index > *last + 10);
    until("the logs growing", async || {
        let lasts = last_indexes(cluster, 0, table).await?;
        lasts.iter().all(|(group, last)| is_past(group, last.saturating_sub(10))).then_some(())
    })
    .await;
    // In steps, so that only records which the follower has received become too old.
    for _ in 0..3 {
        let now_ms = clock.now_ms();
        until("the follower having all records so far", async || {
            let newer = follower.seen().into_iter().filter(|(_, record)| record.created_ms > now_ms);
            (newer.map(|(shard, _)| shard).collect::<BTreeSet<_>>().len() == 2).then_some(())
        })
        .await;
        clock.advance(clock::RETENTION_MINUTES / 2);
    }
    let mut flushes = 0;
    for at in [0, 1] {
        until("the floor passing what it had", async || {
            // A log is cut only once the store is flushed, as it is when a table is deleted.
            flushes += 1;
            let brief = NewTable { partitions: 1, ..sample::table(&format!("brief{flushes}"), None) };
            let client = cluster.client_of(at);
            client.create_table(&brief).await.ok()?;
            until("it being deleted", async || client.delete_table(&brief.name).await.ok()).await;
            let replicas = cluster.status(at).await?.replicas;
            replicas.iter().all(|replica| is_past(&replica.group_id, replica.floor_index)).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_replica_that_was_away_too_long_has_the_whole_stream_again() {
    let (mut cluster, mut clock) = Clock::start_cluster(3).await;
    let (client, table) =
        create(&cluster, "away", clock::RETENTION_MS, StreamViewType::NewAndOldImages).await;
    let arn = table.latest_stream_arn.clone().expect("a stream");
    let follower = Follower::start(&client, &arn).await;
    let workload = Workload::paced(&client, &table, 100, Duration::from_millis(10));
    workload.goes_on(20).await;
    // One replica is away until everything it had is trimmed on the others.
    assert_eq!(last_indexes(&cluster, 2, &table).await.expect("a status").len(), 2);
    cluster.kill(2);
    trim_past_the_dead(&cluster, &mut clock, &table, &follower).await;
    cluster.start_node(2);
    cluster.ready().await;
    until("the replica catching up", async || {
        let leader = last_indexes(&cluster, 0, &table).await?;
        let replica = cluster.status(2).await?;
        let level = replica.replicas.iter().filter(|replica| replica.table_name == "away").all(|replica| {
            let newest = leader.get(&replica.group_id).copied().unwrap_or(u64::MAX);
            replica.floor_index > 0 && replica.applied_index + 50 > newest
        });
        level.then_some(())
    })
    .await;
    let log = cluster.nodes[2].log();
    assert!(log.contains("snapshot"), "its log does not tell of a snapshot:\n{log}");
    workload.goes_on(50).await;
    workload.stop().await;
    // The replica catches up; then the others are killed.
    cluster.level(2).await;
    // A node leaves out the sizes that it cannot measure in time.
    until("all nodes counting the same items", async || {
        let counts = [0, 1, 2].map(|at| counted(&cluster.nodes[at], "away"));
        (counts[0].0 > 0 && counts.iter().all(|count| *count == counts[0])).then_some(())
    })
    .await;
    cluster.kill(0);
    cluster.kill(1);
    let killed_ms = clock.now_ms(); // they may trim until their last moment
    let alone = cluster.client_of(2);
    let read = until("an answer of the one that is left", async || all_of(&alone, &arn).await).await;
    // The remaining node must have everything that the follower received, from its trim horizon on; what is missing
    // before that must be older than the retention.
    let mut shards: BTreeMap<String, Vec<&Record>> = BTreeMap::new();
    for (shard, record) in &read {
        shards.entry(shard.clone()).or_default().push(record);
    }
    assert_eq!(shards.len(), 2);
    let seen = until("the follower being told all that", async || {
        let seen = follower.seen();
        let told: BTreeSet<&str> = seen.iter().map(|(_, record)| record.event_id.as_str()).collect();
        let all = read.iter().all(|(_, record)| told.contains(record.event_id.as_str()));
        all.then_some(seen)
    })
    .await;
    for (shard, records) in shards {
        let told: Vec<&Record> =
            seen.iter().filter(|(of, _)| *of == shard).map(|(_, record)| record).collect();
        let first = &records[0].sequence_number;
        let begin = told.iter().position(|record| record.sequence_number == *first).expect("it was told");
        let ids = |records: &[&Record]| -> Vec<(SequenceNumber, String)> {
            records.iter().map(|record| (record.sequence_number.clone(), record.event_id.clone())).collect()
        };
        assert_eq!(ids(&records), ids(&told[begin..]), "{shard}");
        let same = |(mine, told): (&&Record, &&Record)| {
            mine.new_image == told.new_image && mine.old_image == told.old_image
        };
        assert!(records.iter().zip(&told[begin..]).all(same), "{shard}: images differ");
        if let Some(before) = begin.checked_sub(1) {
            let age_ms = killed_ms.saturating_sub(told[before].created_ms);
            assert!(age_ms > clock::RETENTION_MS, "{shard}: a record {age_ms} ms old was not there any more");
        }
        eprintln!("{shard}: {} records read from the one that was away, {begin} trimmed", records.len());
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn only_a_reader_that_has_missed_a_record_is_told_that_it_is_trimmed() {
    let (cluster, mut clock) = Clock::start_cluster(1).await;
    let client = cluster.client();
    let new = NewTable {
        partitions: 1,
        retention_ms: clock::RETENTION_MS,
        ..sample::table("quiet", Some(StreamViewType::KeysOnly))
    };
    client.create_table(&new).await.expect("a table is created");
    let arn = cluster.everywhere(&new.name).await.latest_stream_arn.expect("a stream");
    let follower = Follower::start(&client, &arn).await;
    // Both records are in one entry of the log.
    let puts =
        client.transaction().put(&new.name, &sample::key("a"), None).put(&new.name, &sample::key("b"), None);
    puts.commit().await.expect("it is committed");
    let seen =
        async || Some(follower.seen.lock().expect("nobody panics").clone()).filter(|seen| seen.len() == 2);
    let seen = until("both records", seen).await;
    clock.pass_retention();
    until("them being trimmed", async || all_of(&client, &arn).await?.is_empty().then_some(())).await;
    client.put_item(&new.name, &sample::key("c"), WriteOptions::default()).await.expect("it is put");

    let resume = |kind: &str, (shard, record): &(String, Record)| {
        let number = record.sequence_number.to_string();
        let request =
            json!({"StreamArn": arn, "ShardId": shard, "ShardIteratorType": kind, "SequenceNumber": number});
        cluster.nodes[0].dynamodb("GetShardIterator", &request.to_string())
    };
    for (_, said) in [resume("AFTER_SEQUENCE_NUMBER", &seen[0]), resume("AT_SEQUENCE_NUMBER", &seen[1])] {
        assert!(said.to_string().contains("TrimmedDataAccessException"), "{said}");
    }
    let (status, iterator) = resume("AFTER_SEQUENCE_NUMBER", &seen[1]);
    assert_eq!(status, 200, "{iterator}");
    let (_, page) = cluster.nodes[0].dynamodb("GetRecords", &iterator.to_string());
    assert_eq!(page["Records"][0]["dynamodb"]["Keys"], json!({"id": {"S": "c"}}), "{page}");
}
