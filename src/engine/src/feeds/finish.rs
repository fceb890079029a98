//! Finishes the closed shards of readers that are stopped, if they have read all records there.
//!
//! A trimmed shard takes the checkpoints in it along, so such a reader could no longer show that it has missed nothing. It
//! would also keep the shard's partition from retiring.

use std::time::Duration;

use futures::future::join_all;
use watertable_core::{
    catalog::{
        Command, Consumer, ConsumerCommand, ConsumerKey, ShardKey, ShardPosition, Table, Trigger,
        TriggerCommand,
    },
    model::format,
    stream::{Cursor, StreamArn},
};

use super::{Feeds, consumers::position::AFTER_GAP};
use crate::node::{ShardRef, log_reader::PageRequest};

/// How often to look for such shards, as a part of a table's retention, and at most.
const INTERVAL_DIVISOR: u64 = 10;
const INTERVAL_MS_MAX: u64 = 300_000;
const TICK: Duration = Duration::from_millis(500);

/// Runs until the node stops. Only the catalog's leader acts.
pub(super) async fn run(feeds: Feeds) {
    let mut last_ms = 0;
    loop {
        tokio::time::sleep(TICK).await;
        let catalog = feeds.node.catalog();
        if !feeds.node.leads_catalog() || catalog.format < format::GAPS {
            continue;
        }
        let now_ms = (feeds.node.environment().monotonic)();
        // Each look may wake a partition that rests.
        let due = |table| {
            let table = catalog.tables.get(table)?;
            let interval_ms = (table.retention_ms / INTERVAL_DIVISOR).clamp(1, INTERVAL_MS_MAX);
            (now_ms / interval_ms != last_ms / interval_ms).then_some(table)
        };
        let stopped = catalog.consumers.iter().filter(|(_, consumer)| consumer.members.is_empty());
        let consumers = stopped.filter_map(|(key, it)| Some(feeds.finish_consumer(due(&key.0)?, key, it)));
        // A tumbling window ends with a call of its own.
        let paused = catalog.triggers.values().filter(|it| !it.enabled && it.settings.tumbling_ms == 0);
        let triggers = paused.filter_map(|it| Some(feeds.finish_trigger(due(&it.table)?, it)));
        futures::join!(join_all(consumers.collect::<Vec<_>>()), join_all(triggers.collect::<Vec<_>>()));
        last_ms = now_ms;
    }
}

fn is_closed(table: &Table, shard: ShardKey) -> bool {
    table
        .stream(shard.stream_ms)
        .and_then(|stream| stream.shards.get(&shard.group))
        .is_some_and(|it| it.closed.is_some())
}

/// Whether the first batch of a shard is still to tell a consumer of a gap before it.
fn owes_gap(table: &Table, consumer: &Consumer, shard: ShardKey, cursor: Option<Cursor>) -> bool {
    let known = table.stream(shard.stream_ms).and_then(|stream| stream.shards.get(&shard.group));
    let is_unbegun =
        known.is_some_and(|it| it.parent.is_none() && cursor == Some(Cursor::after_entry(it.opened)));
    cursor == Some(AFTER_GAP) || (is_unbegun && shard.stream_ms > consumer.streams.first_ms())
}

impl Feeds {
    async fn finish_consumer(&self, table: &Table, key: &ConsumerKey, consumer: &Consumer) {
        for shard in consumer.readable_shards(table).into_iter().filter(|shard| is_closed(table, *shard)) {
            let Some(assigned) = consumer.shards.get(&shard) else { continue };
            if let Ok((_, ShardPosition::At(cursor))) = self.find_position(key, shard, assigned).await
                && !owes_gap(table, consumer, shard, cursor)
            {
                let finish = ConsumerCommand::Finish { key: key.clone(), shard, epoch: assigned.epoch };
                self.finish_if_read(table, shard, cursor, Command::Consumer(finish)).await;
            }
        }
    }

    async fn finish_trigger(&self, table: &Table, trigger: &Trigger) {
        let closed: Vec<_> =
            trigger.readable_shards(table).into_iter().filter(|shard| is_closed(table, *shard)).collect();
        if closed.is_empty() {
            return;
        }
        let Trigger { id, revision, .. } = *trigger;
        let trigger = self.with_progress(trigger.clone()).await;
        for shard in closed {
            let progress = Box::new(trigger.progress_in(table, shard));
            let cursor = progress.cursor();
            let finish = TriggerCommand::Finish { id, shard, revision, progress };
            self.finish_if_read(table, shard, cursor, Command::Trigger(finish)).await;
        }
    }

    async fn finish_if_read(&self, table: &Table, shard: ShardKey, cursor: Option<Cursor>, finish: Command) {
        let stream = StreamArn { table: table.name.clone(), stream_ms: shard.stream_ms };
        let page = self
            .node
            .records(&stream, ShardRef::Partition(shard.group), PageRequest::at_once(cursor, 1))
            .await;
        if page.is_ok_and(|page| page.records.is_empty() && page.next.is_none())
            && let Err(error) = self.node.command(finish).await
        {
            tracing::debug!(%error, group = shard.group.0, "could not finish a shard of a stopped reader; retrying");
        }
    }
}
