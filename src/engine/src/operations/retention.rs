//! Changes how long the records of a table are kept.

use futures::future::join_all;
use tokio::time::timeout;
use watertable_core::{
    catalog::{Command, Streams, Table},
    model::{format, limits::ARCHIVE_RETENTION_MS},
};

use super::{
    backups::{open_archive, require_archive},
    consumers, invalid, tables, triggers,
};
use crate::{feeds::Lag, guard::Guarded, node::Error};

const RETENTION_MS_MIN: u64 = 1000;
/// What needs the archive, for errors.
const FEATURE: &str = "streams with a long retention";

/// What stands for a trigger that the caller may not see.
const HIDDEN: &str = "(hidden)";

/// What a new retention does to the records that there are.
pub struct RetentionChange {
    /// The retention before, ms.
    pub previous_ms: u64,
    /// How long the records that exist now are kept for certain, ms. Less than the new retention if that begins to need the
    /// archive, which gets only later records.
    pub existing_ms: u64,
    /// If it trims records: when the oldest of them was made, and the time before which all are trimmed; ms since 1970.
    pub trims: Option<(u64, u64)>,
    /// The consumers that have not acknowledged all of these.
    pub consumers: Vec<String>,
    /// The ids of the triggers that have not delivered all of them. An id that the caller may not see is "(hidden)".
    pub triggers: Vec<String>,
    /// False if some shards did not respond in time: there may be more.
    pub is_complete: bool,
}

/// Whether a retention is longer than the nodes keep records, so that it needs the archive. Errors: `Invalid` if no table may
/// have it.
pub(super) fn is_long(caller: &Guarded, retention_ms: u64) -> Result<bool, Error> {
    if !(RETENTION_MS_MIN..=ARCHIVE_RETENTION_MS).contains(&retention_ms) {
        return Err(invalid(format!(
            "streams are kept for 1 s to 35 days (retention_ms from {RETENTION_MS_MIN} to {ARCHIVE_RETENTION_MS}), not {retention_ms} ms"
        )));
    }
    Ok(retention_ms > caller.node().local_retention_ms())
}

/// Sets the retention of a table, unless this `is_dry_run`. To shorten it is to discard records, and needs that right. Errors:
/// `Unknown` if it is set, but not known to hold in all partitions yet.
pub async fn update(
    caller: &Guarded,
    name: &str,
    retention_ms: u64,
    is_dry_run: bool,
) -> Result<(Table, RetentionChange), Error> {
    let name = tables::authorize(caller, name)?;
    let needs_archive = is_long(caller, retention_ms)?;
    caller.node().require_format(format::GAPS, "changes of the retention")?;
    caller.node().catch_up().await?;
    let table = tables::look_up(caller, &name).await?;
    if needs_archive {
        require_archive(caller, FEATURE)?;
    }
    let local_ms = caller.node().local_retention_ms();
    let is_archived = table.archiving.has_long_streams
        && table
            .archiving
            .long_since_ms
            .is_none_or(|since_ms| since_ms.saturating_add(local_ms) <= caller.now_ms());
    let shortest_ms = table.retention_of(caller.now_ms().saturating_sub(local_ms), local_ms);
    let existing_ms = if is_archived { retention_ms } else { retention_ms.min(local_ms) };
    let mut change = RetentionChange {
        previous_ms: table.retention_ms,
        existing_ms,
        trims: None,
        consumers: Vec::new(),
        triggers: Vec::new(),
        is_complete: true,
    };
    if retention_ms < table.retention_ms || existing_ms < shortest_ms {
        caller.authorize_action("watertable:DiscardStream", &name)?;
        change.find_losses(caller, &table).await?;
    }
    if is_dry_run {
        return Ok((table, change));
    }
    if needs_archive {
        open_archive(caller, FEATURE).await?;
    }
    caller
        .node()
        .command(Command::SetRetention {
            name: name.clone(),
            retention_ms,
            is_long: needs_archive,
            now_ms: caller.now_ms(),
        })
        .await?;
    // A partition archives only the records that follow this change in its own log.
    if needs_archive {
        let logged = timeout(tables::CHANGE_TIMEOUT, caller.node().mark_table(table.id, false)).await;
        logged.ok().and_then(Result::ok).ok_or(Error::Unknown)?;
    }
    Ok((tables::look_up(caller, &name).await?, change))
}

impl RetentionChange {
    async fn find_losses(&mut self, caller: &Guarded, table: &Table) -> Result<(), Error> {
        let retention_ms = self.existing_ms;
        let kept = Streams::Since(0)
            .shards(table)
            .map(|shard| Lag::measure(caller.node(), table, shard, None, None));
        let name = table.name.as_str();
        let (kept, consumers, triggers) = futures::join!(
            join_all(kept),
            consumers::list(caller, name),
            triggers::of_table(caller, table.id)
        );
        // Only a restored reader sees the changes that are due for it.
        let of_triggers = triggers.iter().flat_map(|trigger| &trigger.shards).map(|shard| shard.lag);
        let of_consumers =
            consumers.iter().flatten().flat_map(|consumer| &consumer.shards).map(|shard| shard.lag);
        let unread_ms =
            of_triggers.chain(of_consumers).filter(|lag| !lag.has_gap).filter_map(|lag| lag.age_ms).max();
        let oldest_ms = self.oldest_ms(kept).max(unread_ms.unwrap_or(0));
        if oldest_ms <= retention_ms {
            return Ok(());
        }
        let now_ms = caller.now_ms();
        self.trims = Some((now_ms.saturating_sub(oldest_ms), now_ms.saturating_sub(retention_ms)));
        for consumer in consumers? {
            if self.oldest_ms(consumer.shards.iter().chain(&consumer.later_shards).map(|shard| shard.lag))
                > retention_ms
            {
                self.consumers.push(consumer.name);
            }
        }
        for described in triggers {
            if self.oldest_ms(described.shards.iter().map(|shard| shard.lag)) > retention_ms {
                let is_visible = triggers::authorize_source(caller, &described.trigger).is_ok();
                self.triggers.push(if is_visible {
                    described.trigger.id.to_string()
                } else {
                    HIDDEN.to_owned()
                });
            }
        }
        Ok(())
    }

    /// The largest of some lags, ms. Notes if one is unknown.
    fn oldest_ms(&mut self, lags: impl IntoIterator<Item = Lag>) -> u64 {
        let ages_ms = lags.into_iter().inspect(|lag| self.is_complete &= lag.age_ms.is_some());
        ages_ms.filter_map(|lag| lag.age_ms).max().unwrap_or(0)
    }
}
