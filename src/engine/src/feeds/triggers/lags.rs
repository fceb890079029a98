//! How far triggers are behind, for the metrics. A running delivery knows that; for a paused trigger it is measured.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, stream};
use watertable_core::{
    catalog::{Catalog, ShardProgress, Table, Trigger},
    model::id::TriggerId,
};

use crate::{
    feeds::{Feeds, Lag},
    node::LOOKUPS_MAX,
};

/// How often to look for paused triggers that are due, while there are any.
const TICK: Duration = Duration::from_secs(5);
/// How often one is measured, as a part of the retention, and at the longest. Measuring wakes partitions.
const INTERVAL_DIVISOR: u64 = 20;
const INTERVAL_MS_MAX: u64 = 300_000;
/// The longest pause before one is measured again if a shard has not responded.
const RETRY_MS_MAX: u64 = 30_000;

/// How far a paused trigger was behind.
#[derive(Clone, Copy)]
pub(crate) struct Measured {
    /// The age of its oldest record that is due, ms; 0: there is none.
    age_ms: u64,
    /// When, ms since 1970.
    at_ms: u64,
    /// Whether all shards have responded.
    is_complete: bool,
    /// Whether records that are due are trimmed.
    has_gap: bool,
}

impl Measured {
    fn is_due(&self, now_ms: u64, retention_ms: u64) -> bool {
        let longest_ms = if self.is_complete { INTERVAL_MS_MAX } else { RETRY_MS_MAX };
        now_ms.abs_diff(self.at_ms) >= (retention_ms / INTERVAL_DIVISOR).min(longest_ms)
    }

    fn age_ms_at(self, now_ms: u64) -> u64 {
        if self.age_ms == 0 { 0 } else { self.age_ms + now_ms.saturating_sub(self.at_ms) }
    }
}

/// Measures paused triggers until the node stops. While deliveries wait for memory, it measures all triggers: such a delivery
/// has read no record by which it would know its lag.
pub(crate) async fn run(feeds: Feeds) {
    let mut watched = feeds.node.watch_catalog();
    let mut pressure = feeds.state.trigger_memory.watch_pressure();
    loop {
        let catalog = feeds.node.catalog();
        pressure.mark_unchanged();
        let is_starved = feeds.state.trigger_memory.is_exhausted();
        let mut lags = BTreeMap::new();
        for trigger in catalog.triggers.values().filter(|trigger| is_starved || !trigger.enabled) {
            let table = catalog.tables.get(&trigger.table);
            if let Some(table) = table.filter(|table| is_starved || is_measured_here(&feeds, &catalog, table))
            {
                lags.insert(trigger.id, measure_if_due(&feeds, table, trigger).await);
            }
        }
        let has_series = !lags.is_empty();
        *feeds.state.paused_lags.lock() = lags;
        tokio::time::sleep(TICK).await;
        let has_work = async {
            watched
                .wait_for(|catalog| has_series || catalog.triggers.values().any(|trigger| !trigger.enabled))
                .await
                .is_ok()
        };
        tokio::select! {
            biased;
            is_running = has_work => if !is_running {
                return;
            },
            _ = pressure.changed() => {}
        }
    }
}

/// Whether this node leads the table's first partition, or did before that came to rest.
fn is_measured_here(feeds: &Feeds, catalog: &Catalog, table: &Table) -> bool {
    table
        .partitions
        .first()
        .is_some_and(|group| feeds.node.leader_of(catalog, *group) == Some(feeds.node.id()))
}

/// The age is at least the retention if records are trimmed. A shard that does not respond counts with the last result.
async fn measure_if_due(feeds: &Feeds, table: &Table, trigger: &Trigger) -> Measured {
    let at_ms = feeds.node.now_ms();
    let last = feeds.state.paused_lags.lock().get(&trigger.id).copied();
    if let Some(last) = last.filter(|last| !last.is_due(at_ms, table.retention_ms)) {
        return last;
    }
    let last_ms = last.map_or(0, |last| last.age_ms_at(at_ms));
    let (trigger, outdated) = &feeds.load_progress(trigger.clone()).await;
    let shards: Vec<_> = trigger.streams.shards(table).collect();
    let lags = stream::iter(shards).map(|shard| async move {
        let lag =
            Lag::of_trigger(&feeds.node, table, shard, &trigger.progress_in(table, shard), trigger.due).await;
        lag.unless_outdated(outdated.contains(&shard))
    });
    let lags: Vec<Lag> = lags.buffer_unordered(LOOKUPS_MAX).collect().await;
    let age_ms =
        |lag: &Lag| lag.age_ms.unwrap_or(last_ms).max(if lag.has_gap { table.retention_ms } else { 0 });
    let is_complete = lags.iter().all(|lag| lag.age_ms.is_some());
    Measured {
        age_ms: lags.iter().map(age_ms).max().unwrap_or(0),
        at_ms,
        is_complete,
        has_gap: lags.iter().any(|lag| lag.has_gap),
    }
}

impl Feeds {
    /// The age of each trigger's oldest record that is not delivered, as far as this node knows: Prometheus labels and
    /// milliseconds.
    pub(crate) fn trigger_lags(&self) -> Vec<(String, u64)> {
        let now_ms = self.node.now_ms();
        let mut lags: BTreeMap<TriggerId, u64> =
            self.state.paused_lags.lock().iter().map(|(id, lag)| (*id, lag.age_ms_at(now_ms))).collect();
        let age_ms = |progress: &ShardProgress| progress.oldest_ms.map_or(0, |ms| now_ms.saturating_sub(ms));
        for (id, age_ms) in self.state.progress.largest(age_ms) {
            let lag = lags.entry(id).or_default();
            *lag = age_ms.max(*lag);
        }
        self.labelled(lags)
    }

    /// For how long the function of each trigger has kept failing in the shards delivered here: labels and seconds.
    pub(crate) fn failing_triggers(&self) -> Vec<(String, u64)> {
        let now_ms = self.node.now_ms();
        self.labelled(self.state.progress.largest(|progress| progress.failing_ms(now_ms) / 1000))
    }

    /// Whether each trigger has lost its table: labels, and 1 or 0. Only the catalog's leader lists them.
    pub(crate) fn orphaned_triggers(&self) -> Vec<(String, u64)> {
        let catalog = self.node.catalog();
        let triggers = catalog.triggers.values().filter(|_| self.node.leads_catalog());
        self.labelled(triggers.map(|trigger| (trigger.id, catalog.has_lost_table(trigger).into())).collect())
    }

    /// Whether each trigger has a loss that is not dismissed: labels, and 1 or 0. The catalog's leader lists them. A paused trigger
    /// has not come to its gap yet, so the node that has measured the gap lists that.
    pub(crate) fn trigger_losses(&self) -> Vec<(String, u64)> {
        let catalog = self.node.catalog();
        let triggers = catalog.triggers.values().filter(|_| self.node.leads_catalog());
        let mut losses: BTreeMap<TriggerId, u64> =
            triggers.map(|trigger| (trigger.id, trigger.has_loss().into())).collect();
        losses.extend(
            self.state.paused_lags.lock().iter().filter(|(_, lag)| lag.has_gap).map(|(id, _)| (*id, 1)),
        );
        self.labelled(losses)
    }

    /// Replaces the ids of triggers by their Prometheus labels.
    fn labelled(&self, values: BTreeMap<TriggerId, u64>) -> Vec<(String, u64)> {
        let catalog = self.node.catalog();
        let named = |(id, value): (TriggerId, u64)| {
            let table =
                catalog.tables.get(&catalog.triggers.get(&id)?.table)?.label(self.node.is_encrypted());
            Some((format!("{{trigger=\"{id}\",table=\"{table}\"}}"), value))
        };
        values.into_iter().filter_map(named).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_that_lacks_a_shard_is_repeated_sooner_but_not_at_once() {
        let day_ms = 86_400_000;
        let due = |is_complete| {
            let measured = Measured { age_ms: 1, at_ms: 0, is_complete, has_gap: false };
            [5_000, 30_000, 300_000].map(|now_ms| measured.is_due(now_ms, day_ms))
        };
        assert_eq!(due(true), [false, false, true]);
        assert_eq!(due(false), [false, true, true]);
    }
}
