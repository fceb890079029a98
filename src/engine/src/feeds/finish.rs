//! Finishes the closed shards of readers that are stopped, if they have read all records there.
//!
//! Such a reader would keep the shard's partition from retiring. And once the partition has forgotten the shard, the reader
//! could no longer show that it has missed nothing.

use std::time::Duration;

use futures::future::join_all;
use watertable_core::{
    catalog::{
        Catalog, Command, Consumer, ConsumerCommand, ConsumerKey, ShardKey, ShardPosition, Table, Trigger,
        TriggerCommand,
    },
    model::{TableName, id::TableId},
    partition::DueTicket,
    stream::{Cursor, StreamArn},
};

use super::Feeds;
use crate::node::{ShardRef, log_reader::PageRequest};

/// How often to look for such shards, as a part of a table's retention, and at most.
const INTERVAL_DIVISOR: u64 = 10;
const INTERVAL_MS_MAX: u64 = 300_000;
const TICK: Duration = Duration::from_millis(500);
/// How long a discard waits for the readers to be finished.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(3);

/// What follows a reader's position in a closed shard.
#[derive(PartialEq, Eq)]
enum Rest {
    Nothing,
    Records,
    Unknown,
}

/// Runs until the node stops. Only the catalog's leader acts.
pub(super) async fn run(feeds: Feeds) {
    let mut last_ms = 0;
    loop {
        tokio::time::sleep(TICK).await;
        let catalog = feeds.node.catalog();
        if !feeds.node.leads_catalog() {
            continue;
        }
        let now_ms = (feeds.node.environment().monotonic)();
        // Each look may wake a partition that rests.
        let due = |table| {
            let table = catalog.tables.get(&table)?;
            let interval_ms = (table.retention_ms / INTERVAL_DIVISOR).clamp(1, INTERVAL_MS_MAX);
            (now_ms / interval_ms != last_ms / interval_ms).then_some(table)
        };
        feeds.finish_readers(&catalog, due).await;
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
    cursor == Some(Cursor::AFTER_GAP) || (is_unbegun && shard.stream_ms > consumer.streams.first_ms())
}

impl Feeds {
    /// Finishes what can be finished in a table now, because its records are about to be discarded. If the time is over first,
    /// the remaining readers are told of a gap.
    pub(crate) async fn finish_before_discard(&self, table: &TableName) {
        let rounds = async {
            // A finished shard makes the next ones readable, so there may be several rounds.
            while self.node.catch_up().await.is_ok() {
                let catalog = self.node.catalog();
                let table = catalog.table(table);
                if !self.finish_readers(&catalog, |id| table.filter(|table| table.id == id)).await {
                    break;
                }
            }
        };
        let _ = tokio::time::timeout(DISCARD_TIMEOUT, rounds).await;
    }

    /// Looks at the stopped readers of the tables that `due` returns. Returns whether a shard was finished.
    async fn finish_readers<'a>(
        &self,
        catalog: &Catalog,
        due: impl Fn(TableId) -> Option<&'a Table>,
    ) -> bool {
        let mut consumers = Vec::new();
        for (key @ (table, _), consumer) in catalog.consumers.iter() {
            if let Some(table) = due(*table).filter(|_| consumer.members.is_empty()) {
                consumers.push(self.finish_consumer(table, key, consumer));
            }
        }
        let mut triggers = Vec::new();
        for trigger in catalog.triggers.values() {
            // A tumbling window ends with a call of its own.
            let is_stopped = !trigger.enabled && trigger.settings.tumbling_ms == 0;
            if let Some(table) = due(trigger.table).filter(|_| is_stopped) {
                triggers.push(self.finish_trigger(table, trigger));
            }
        }
        let (consumers, triggers) = futures::join!(join_all(consumers), join_all(triggers));
        consumers.contains(&true) || triggers.contains(&true)
    }

    async fn finish_consumer(&self, table: &Table, key: &ConsumerKey, consumer: &Consumer) -> bool {
        let mut has_finished = false;
        for shard in consumer.readable_shards(table).into_iter().filter(|shard| is_closed(table, *shard)) {
            let Some(assigned) = consumer.shards.get(&shard) else { continue };
            if let Ok((_, ShardPosition::At(cursor))) = self.node.find_position(key, shard, assigned).await
                && !owes_gap(table, consumer, shard, cursor)
                && assigned.gap_at.max(assigned.recovered_at).is_none_or(|fork| cursor > Some(fork))
                && self.rest_of(table, shard, cursor, consumer.due).await == Rest::Nothing
            {
                let finish = ConsumerCommand::Finish { key: key.clone(), shard, epoch: assigned.epoch };
                has_finished |= self.finish(shard, Command::Consumer(finish)).await;
            }
        }
        has_finished
    }

    async fn finish_trigger(&self, table: &Table, trigger: &Trigger) -> bool {
        let closed: Vec<_> =
            trigger.readable_shards(table).into_iter().filter(|shard| is_closed(table, *shard)).collect();
        if closed.is_empty() {
            return false;
        }
        let Trigger { id, revision, .. } = *trigger;
        let trigger = self.with_progress(trigger.clone()).await;
        let mut has_finished = false;
        let mut has_records = false;
        for shard in closed {
            let progress = Box::new(trigger.progress_in(table, shard));
            if progress.is_copying() {
                continue;
            }
            let rest = self.rest_of(table, shard, progress.cursor(), trigger.due).await;
            has_records |= rest == Rest::Records;
            if rest == Rest::Nothing {
                let finish = TriggerCommand::Finish { id, shard, revision, progress };
                has_finished |= self.finish(shard, Command::Trigger(finish)).await;
            }
        }
        if has_records && table.deleted_ms.is_some() {
            tracing::warn!(trigger = %id, "a paused trigger of a deleted table has records left: resume it before they expire");
        }
        has_finished
    }

    async fn rest_of(
        &self,
        table: &Table,
        shard: ShardKey,
        cursor: Option<Cursor>,
        due: Option<DueTicket>,
    ) -> Rest {
        let stream = StreamArn { table: table.name.clone(), stream_ms: shard.stream_ms };
        let request = PageRequest::at_once(cursor, 1).registered(due);
        match self.node.records(&stream, ShardRef::Partition(shard.group), request).await {
            Ok(page) if !page.records.is_empty() => Rest::Records,
            Ok(page) if page.next.is_none() => Rest::Nothing,
            Ok(_) | Err(_) => Rest::Unknown,
        }
    }

    async fn finish(&self, shard: ShardKey, finish: Command) -> bool {
        let finished = self.node.command(finish).await;
        if let Err(error) = &finished {
            tracing::debug!(%error, group = shard.group.0, "could not finish a shard of a stopped reader; retrying");
        }
        finished.is_ok()
    }
}
