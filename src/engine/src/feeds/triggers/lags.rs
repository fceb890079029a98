//! How far triggers are behind, for the metrics. A running delivery knows that; for a paused trigger it is measured.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream};
use watertable_core::{
    catalog::{Catalog, Table, Trigger},
    model::id::TriggerId,
};

use crate::{
    feeds::{Feeds, Lag, lock},
    node::LOOKUPS_MAX,
};

const MEASURE_INTERVAL: Duration = Duration::from_secs(5);

/// Measures paused triggers until the node stops. Each is measured by the leader of its table's first partition.
pub(crate) async fn run(feeds: Feeds) {
    let is_paused = |trigger: &&Trigger| !trigger.enabled;
    let mut watched = feeds.node.watch_catalog();
    loop {
        let catalog = feeds.node.catalog();
        let mut lags = BTreeMap::new();
        for trigger in catalog.triggers.values().filter(is_paused) {
            if let Some(table) = catalog.tables.get(&trigger.table).filter(|table| leads(&feeds, table)) {
                lags.insert(trigger.id, measure(&feeds, table, trigger.clone()).await);
            }
        }
        *lock(&feeds.state.paused_lags) = lags;
        tokio::time::sleep(MEASURE_INTERVAL).await;
        let has_work = |catalog: &Catalog| {
            catalog.triggers.values().any(|trigger| is_paused(&trigger))
                || !lock(&feeds.state.paused_lags).is_empty()
        };
        if watched.wait_for(|catalog| has_work(catalog)).await.is_err() {
            return;
        }
    }
}

fn leads(feeds: &Feeds, table: &Table) -> bool {
    let replica = table.partitions.first().and_then(|group| feeds.node.running_replica(*group));
    replica.is_some_and(|replica| replica.is_serving())
}

/// The age of a trigger's oldest record that is due, ms; at least the retention if some are trimmed. A shard that does not
/// respond counts with the last result.
async fn measure(feeds: &Feeds, table: &Table, trigger: Trigger) -> u64 {
    let trigger = &feeds.with_progress(trigger).await;
    let last_ms = lock(&feeds.state.paused_lags).get(&trigger.id).copied().unwrap_or(0);
    let shards: Vec<_> = trigger.streams.shards(table).collect();
    let ages_ms = stream::iter(shards).map(|shard| async move {
        let lag = Lag::of_trigger(&feeds.node, table, shard, &trigger.progress_in(table, shard)).await;
        lag.age_ms.unwrap_or(last_ms).max(if lag.has_gap { table.retention_ms } else { 0 })
    });
    ages_ms.buffer_unordered(LOOKUPS_MAX).collect::<Vec<u64>>().await.into_iter().max().unwrap_or(0)
}

impl Feeds {
    /// The age of each trigger's oldest record that is not delivered, as far as this node knows: Prometheus labels and
    /// milliseconds.
    pub(crate) fn trigger_lags(&self) -> Vec<(String, u64)> {
        let (catalog, now_ms) = (self.node.catalog(), self.node.now_ms());
        let mut lags: BTreeMap<TriggerId, u64> = lock(&self.state.paused_lags).clone();
        for ((id, _), oldest_ms) in self.state.progress.oldest_ms() {
            let lag = lags.entry(id).or_default();
            *lag = oldest_ms.map_or(0, |ms| now_ms.saturating_sub(ms)).max(*lag);
        }
        let named = |(id, lag): (TriggerId, u64)| {
            let table =
                catalog.tables.get(&catalog.triggers.get(&id)?.table)?.label(self.node.is_encrypted());
            Some((format!("{{trigger=\"{id}\",table=\"{table}\"}}"), lag))
        };
        lags.into_iter().filter_map(named).collect()
    }
}
