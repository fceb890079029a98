//! Checks that each partition of a table takes writes, and reports each one that does not though it must.
//!
//! *Served* means: a partition takes a write within 5 seconds while a majority of its replicas is healthy (see
//! `health`). Healthy nodes run, clients reach them, their disks are good and fast, and messages between them arrive in
//! both directions. The 5 seconds cover an election and the wait for a lease. They start again whenever the majority
//! loses a node, which may have been the leader. There are no other excuses: neither faults of the minority, nor a
//! table that was idle before. Any member of the majority may take the write. A client connected to another node may
//! wait longer.

use std::time::Duration;

use watertable_client::Partition;

use super::{Cast, sdk::put_somewhere};
use crate::{
    actors::stage::{LOOK, table_name},
    entropy::Random,
    history::Key,
    world::machine::elapsed,
};

/// Longest time in which a partition may take no write.
const SERVED: Duration = Duration::from_secs(5);
/// Timeout of one attempt: short enough to ask each member more than once.
const ATTEMPT: Duration = Duration::from_millis(800);
/// The first partition key of the probes.
const IDS: u64 = 30_000_000;
/// Keys available for each write, so that one of them hashes into the partition.
const IDS_EACH: u64 = 1_000;

/// Probes all partitions in parallel.
pub async fn probe(cast: Cast, pace_ms: u64) {
    let client = cast.shared.client(cast.seed);
    let table = loop {
        match client.describe_table(&table_name(cast.table)).await {
            Ok(table) => break table,
            Err(_) if cast.goes_on() => tokio::time::sleep(LOOK).await,
            Err(_) => return,
        }
    };
    let number_of_table = cast.table;
    let each = table.partitions.iter().enumerate().map(|(number, partition)| {
        let random = Random::new(cast.seed.wrapping_add(number as u64), "prober");
        let cast = Cast { shared: cast.shared.clone(), random, ..cast };
        let schema = &table.key;
        let key_of = move |operation: u64| {
            let ids = IDS + operation * IDS_EACH..;
            let mut keys = ids.map(|id| Key { table: number_of_table, id, at: 0 });
            let inside = |key: &Key| {
                let item = key.item(schema.sort.is_some());
                schema.key_of_item(&item).is_ok_and(|key| partition.range.contains(key.hash()))
            };
            keys.find(inside).expect("some key hashes there")
        };
        look_at(cast, partition, pace_ms, key_of)
    });
    futures::future::join_all(each).await;
}

async fn look_at(mut cast: Cast, partition: &Partition, pace_ms: u64, key_of: impl Fn(u64) -> Key) {
    cast.pause(pace_ms).await;
    while cast.goes_on() {
        let key = key_of(cast.shared.number());
        let (shared, begun) = (cast.shared.clone(), elapsed());
        let next = async |tries: u32| {
            loop {
                if shared.stage() > crate::actors::stage::Stage::Acting {
                    return None;
                }
                if let Some(majority) = shared.majority(partition.group) {
                    let since = begun.max(majority.since);
                    if elapsed() > since + SERVED {
                        shared.note_unserved(format!(
                            "group {} of {} has taken no write since {since:?}, though these nodes (from 0) are well: {:?}",
                            partition.group,
                            table_name(key.table),
                            majority.nodes.keys()
                        ));
                        return None;
                    }
                    let nodes: Vec<usize> = majority.nodes.into_keys().collect();
                    return Some(nodes[tries as usize % nodes.len()]);
                }
                tokio::time::sleep(LOOK).await;
            }
        };
        put_somewhere(&mut cast, key, ATTEMPT, next).await;
        cast.shared.history(|history| history.probes += 1);
        cast.pause(pace_ms).await;
    }
}
