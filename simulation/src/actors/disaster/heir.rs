//! Restores a table with its consumer again and again, while there are faults. The consumer has read nothing, so every change is
//! due for each of its copies.

use std::{cell::RefCell, sync::Arc, time::Duration};

use watertable_client::{
    Client, ConsumedBatch, ConsumerStart, MomentRestore, OpenConsumer, Restore, RestoreStatus,
};
use watertable_core::model::TableName;

use super::{all_records, create, exists, settle, sighting, table, until, write};
use crate::{
    actors::{Cast, stage::Shared},
    history::{Inheritance, Sighting},
};

const CONSUMER: &str = "heir";
/// How far point-in-time recovery reaches back: longer than any run.
const PERIOD: Duration = Duration::from_secs(3600);
/// The longest pause between two restores, ms.
const PACE_MS: u64 = 1_500;
const RESTORES_MAX: usize = 4;
/// More records than a run writes, so that a shard comes in one batch.
const CREDIT: u32 = 1_000;

/// Runs an heir.
pub async fn inherit(mut cast: Cast, partitions: u32) {
    live(&mut cast, partitions).await;
}

async fn live(cast: &mut Cast, partitions: u32) -> Option<()> {
    let shared = cast.shared.clone();
    let seed = cast.seed;
    let client = shared.client(seed);
    let arn = create(&shared, &client, partitions).await?;
    prepare(&shared, &client).await?;
    let restoring = async {
        let mut restored = Vec::new();
        while cast.goes_on() && restored.len() < RESTORES_MAX {
            cast.pause(PACE_MS).await;
            let target = TableName::parse(&format!("inherited-{}", restored.len())).expect("a good name");
            let ended = restore(&shared, &client, &target).await?;
            restored.push((target, ended));
        }
        Some(restored)
    };
    let (restored, ()) = tokio::join!(restoring, write(&shared, seed));
    settle(&shared).await;
    let source = until(&shared, "read the stream", async || all_records(&client, &arn).await.ok()).await?;
    for (target, Ended { time_ms, lacks_a_shard }) in restored? {
        // The archive lacks a partition that was split before the archive began, and so before the first write. A restore cannot
        // know that this partition's shard was empty, and reports a gap. The consumer must still get every record.
        let expects_gap = lacks_a_shard && has_empty_parent(&shared, &client, &arn, &source).await?;
        let received = consume(&shared, &client, &target, expects_gap).await?;
        shared.history(|history| {
            history.inheritances.push(Inheritance { time_ms, received, source: source.clone() })
        });
    }
    Some(())
}

fn membership(table: &TableName) -> OpenConsumer {
    OpenConsumer {
        table_name: table.to_string(),
        name: CONSUMER.to_owned(),
        start: ConsumerStart::TrimHorizon.into(),
        credit: CREDIT,
        ..OpenConsumer::default()
    }
}

/// Turns on point-in-time recovery and creates the consumer, before the first write.
async fn prepare(shared: &Shared, client: &Client) -> Option<()> {
    let is_ready = async || {
        client.set_recovery(&table(), Some(PERIOD)).await.ok().flatten().filter(|window| window.ready)
    };
    until(shared, "begin the archive", is_ready).await?;
    let created = async || {
        client.consume(membership(&table())).await.ok()?.close().await;
        client.consumer(&table(), CONSUMER).await.ok().map(drop)
    };
    until(shared, "create the consumer", created).await
}

/// What a restore has reported.
struct Ended {
    /// Its moment, ms since 1970.
    time_ms: u64,
    /// Whether it says that the archive lacks a shard of the consumer.
    lacks_a_shard: bool,
}

/// Restores the table as it is now.
async fn restore(shared: &Shared, client: &Client, target: &TableName) -> Option<Ended> {
    let request = MomentRestore {
        source_table_name: table().to_string(),
        target_table_name: target.to_string(),
        with_triggers: true,
        ..MomentRestore::default()
    };
    let begun =
        async || client.restore_moment(&request).await.err().is_none_or(|error| exists(&error)).then_some(());
    until(shared, "begin a restore", begun).await?;
    let has_ended = |restore: &Restore| restore.status() != RestoreStatus::InProgress;
    let ended = async || client.describe_restore(target).await.ok().filter(has_ended);
    let restore = until(shared, "end a restore", ended).await?;
    tracing::debug!(%target, time_ms = restore.time_ms, notes = ?restore.notes, "a restore has ended");
    if restore.consumers != [CONSUMER] {
        shared.note_violation("inherited", format!("a restore has not brought the consumer: {restore:?}"));
        return None;
    }
    let lacks_a_shard =
        restore.notes.iter().any(|note| note.contains("does not have the part of the stream"));
    Some(Ended { time_ms: restore.time_ms, lacks_a_shard })
}

/// Whether the stream has a shard that was closed without any of the `records`.
async fn has_empty_parent(shared: &Shared, client: &Client, arn: &str, records: &[Sighting]) -> Option<bool> {
    let stream =
        until(shared, "describe the stream", async || client.describe_stream(arn).await.ok()).await?;
    let mut parents = stream.shards.iter().filter_map(|shard| shard.parent.as_ref());
    Some(parents.any(|parent| records.iter().all(|record| record.shard != *parent)))
}

/// All records that the restored consumer gets. The faults are over, so no batch comes twice.
async fn consume(
    shared: &Shared,
    client: &Client,
    table: &TableName,
    expects_gap: bool,
) -> Option<Vec<Sighting>> {
    let received = RefCell::new(Vec::new());
    let handler = |batch: Arc<ConsumedBatch>| {
        received.borrow_mut().extend(batch.records.iter().map(|record| sighting(&batch.shard_id, record)));
        std::future::ready(Ok(()))
    };
    let open = OpenConsumer { until_idle: true, ..membership(table) };
    let processed = async || {
        let processor = client.process(open.clone());
        let processor = if expects_gap { processor.skip_gaps() } else { processor };
        let result = processor.run(&handler).await;
        result.inspect_err(|error| tracing::debug!(%table, %error, "could not read a restored consumer")).ok()
    };
    until(shared, "read a restored consumer", processed).await?;
    Some(received.into_inner())
}
