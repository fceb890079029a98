//! Checks that each partition of a table takes writes, and reports each one that does not though it must.
//!
//! *Served* means: a partition takes a write within 5 seconds while a majority of its replicas is healthy (see
//! `health`). Healthy nodes run, clients reach them, their disks are good and fast, and messages between them arrive in
//! both directions. The 5 seconds cover an election and the wait for a lease. They start again whenever the majority
//! loses a node, which may have been the leader. There are no other excuses: neither faults of the minority, nor a
//! table that was idle before. Any member of the majority may take the write. `visitor` checks the other nodes.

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
pub(super) const SERVED: Duration = Duration::from_secs(5);
/// Timeout of one attempt: short enough to ask each member more than once.
pub(super) const ATTEMPT: Duration = Duration::from_millis(800);
/// The first partition key of the probes.
const IDS: u64 = 30_000_000;
/// Keys available for each write, so that one of them hashes into the partition.
const IDS_EACH: u64 = 1_000;

/// Probes all partitions in parallel.
pub async fn probe(cast: Cast, pace_ms: u64) {
    for_each_partition(cast, pace_ms, look_at).await;
}

/// Acts on all partitions of the actor's table in parallel, again and again, each time with a new key of the partition.
pub(super) async fn for_each_partition(
    cast: Cast,
    pace_ms: u64,
    act: impl AsyncFn(&mut Cast, &Partition, Key),
) {
    let client = cast.shared.client(cast.seed);
    let table = loop {
        match client.describe_table(&table_name(cast.table)).await {
            Ok(table) => break table,
            Err(_) if cast.goes_on() => tokio::time::sleep(LOOK).await,
            Err(_) => return,
        }
    };
    let number_of_table = cast.table;
    let act = &act;
    let each = table.partitions.iter().enumerate().map(|(number, partition)| {
        let random = Random::new(cast.seed.wrapping_add(number as u64), "prober");
        let mut cast = Cast { shared: cast.shared.clone(), random, ..cast };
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
        async move {
            cast.pause(pace_ms).await;
            while cast.goes_on() {
                let key = key_of(cast.shared.number());
                act(&mut cast, partition, key).await;
                cast.pause(pace_ms).await;
            }
        }
    });
    futures::future::join_all(each).await;
}

async fn look_at(cast: &mut Cast, partition: &Partition, key: Key) {
    let shared = cast.shared.clone();
    let begun = elapsed();
    let next = async |tries: u32| {
        loop {
            if shared.stage() > crate::actors::stage::Stage::Acting {
                return None;
            }
            if let Some(majority) = shared.majority(partition.group) {
                let since = begun.max(majority.since);
                if elapsed() > since + SERVED {
                    shared.note_violation("served", format!(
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
    put_somewhere(cast, key, ATTEMPT, next).await;
    cast.shared.history(|history| history.probes += 1);
}
