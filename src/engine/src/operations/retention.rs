//! Changes how long the records of a table are kept.

use futures::future::join_all;
use tokio::time::timeout;
use watertable_core::{
    catalog::{Command, Streams, Table, default_backlog_ms},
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
    /// How long unread records are kept from now on, ms.
    pub backlog_ms: u64,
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

/// How long a table is to keep its records, ms.
#[derive(Clone, Copy)]
pub struct Retention {
    pub retention_ms: u64,
    /// For those that a trigger or a consumer has not read; absent: see `Table::chosen_backlog_ms`.
    pub backlog_ms: Option<u64>,
}

/// Sets the retention of a table, unless this `is_dry_run`. To shorten it is to discard records, and needs that right. Errors:
/// `Unknown` if it is set, but not known to hold in all partitions yet.
pub async fn update(
    caller: &Guarded,
    name: &str,
    Retention { retention_ms, backlog_ms }: Retention,
    is_dry_run: bool,
) -> Result<(Table, RetentionChange), Error> {
    let name = tables::authorize(caller, name)?;
    let needs_archive = is_long(caller, retention_ms)?;
    if let Some(backlog_ms) = backlog_ms {
        if !(retention_ms..=ARCHIVE_RETENTION_MS).contains(&backlog_ms) {
            return Err(invalid(format!(
                "unread records are kept for at least the retention, and at most 35 days (backlog_ms from {retention_ms} to \
                 {ARCHIVE_RETENTION_MS}), not {backlog_ms} ms"
            )));
        }
        caller.node().require_format(format::BACKLOGS, "limits for unread records")?;
    }
    caller.node().catch_up().await?;
    let table = tables::look_up(caller, &name).await?;
    if needs_archive {
        require_archive(caller, FEATURE)?;
    }
    let is_shortened = retention_ms < table.retention_ms;
    let next_backlog_ms = table.chosen_backlog_ms(retention_ms, backlog_ms);
    let next_backlog_ms =
        next_backlog_ms.unwrap_or_else(|| default_backlog_ms(retention_ms)).max(retention_ms);
    // A shorter retention also deletes the unread records that are older.
    let unread_ms = if is_shortened && backlog_ms.is_none() { retention_ms } else { next_backlog_ms };
    let mut change = RetentionChange {
        previous_ms: table.retention_ms,
        backlog_ms: next_backlog_ms,
        trims: None,
        consumers: Vec::new(),
        triggers: Vec::new(),
        is_complete: true,
    };
    if is_shortened || unread_ms < table.backlog_ms() {
        caller.authorize_action("watertable:DiscardStream", &name)?;
        change.find_losses(caller, &table, retention_ms, unread_ms).await?;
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
            backlog_ms,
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
    /// `backlog_ms`: how long the unread records that exist now are kept.
    async fn find_losses(
        &mut self,
        caller: &Guarded,
        table: &Table,
        retention_ms: u64,
        backlog_ms: u64,
    ) -> Result<(), Error> {
        let kept = Streams::Since(0).shards(table).map(|shard| Lag::of_horizon(caller.node(), table, shard));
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
        let is_shortened = retention_ms < table.retention_ms;
        let visible_ms = if is_shortened { self.oldest_ms(kept) } else { 0 };
        let oldest_ms = visible_ms.max(unread_ms.filter(|age_ms| *age_ms > backlog_ms).unwrap_or(0));
        if oldest_ms <= retention_ms {
            return Ok(());
        }
        let now_ms = caller.now_ms();
        let kept_ms = if is_shortened { retention_ms } else { backlog_ms };
        self.trims = Some((now_ms.saturating_sub(oldest_ms), now_ms.saturating_sub(kept_ms)));
        for consumer in consumers? {
            if self.oldest_ms(consumer.shards.iter().chain(&consumer.later_shards).map(|shard| shard.lag))
                > backlog_ms
            {
                self.consumers.push(consumer.name);
            }
        }
        for described in triggers {
            if self.oldest_ms(described.shards.iter().map(|shard| shard.lag)) > backlog_ms {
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
