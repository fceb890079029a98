//! How long triggers, consumers and sinks keep their unread records: their *backlog*.
//!
//! These *registered readers* are in the catalog, so the cluster knows what they still need. For all other readers, a stream ends at
//! its retention.

use serde::{Deserialize, Serialize};

use super::{Catalog, Table, Trigger};
use crate::model::{id::TableId, limits::RETENTION_MS};

/// How long unread records are kept by default, ms. Long enough for a holiday weekend, and for a repair after it.
const BACKLOG_MS: u64 = 7 * RETENTION_MS;

/// What limits the backlog of a table's readers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BacklogLimit {
    /// How long unread records are kept, ms; absent: [`default_backlog_ms`].
    pub age_ms: Option<u64>,
    /// Records from before this time are kept for no reader, ms since 1970. It rises when the user shortens the retention, and
    /// when a disk needs the room.
    pub since_ms: u64,
}

impl BacklogLimit {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// How long a table with this retention keeps unread records by default, ms. Whoever shortens the retention wants records gone
/// sooner, so nothing outlives a retention below the default one.
pub fn default_backlog_ms(retention_ms: u64) -> u64 {
    if retention_ms < RETENTION_MS { retention_ms } else { retention_ms.max(BACKLOG_MS) }
}

impl Table {
    /// The limit that the user has chosen, once the retention is set. An earlier choice stays unless the retention is shortened.
    pub fn chosen_backlog_ms(&self, retention_ms: u64, requested_ms: Option<u64>) -> Option<u64> {
        requested_ms.or(self.backlog.age_ms.filter(|_| retention_ms >= self.retention_ms))
    }

    /// How long the records are kept that a registered reader has not read, ms. Never less than the retention.
    pub fn backlog_ms(&self) -> u64 {
        let chosen_ms = self.backlog.age_ms.unwrap_or_else(|| default_backlog_ms(self.retention_ms));
        chosen_ms.max(self.retention_ms)
    }
}

impl Trigger {
    /// The age at which it discards a record of its table, ms.
    pub fn backlog_ms(&self, table: &Table) -> u64 {
        self.settings.record_age_ms_max.unwrap_or(u64::MAX).min(table.backlog_ms())
    }
}

impl Catalog {
    /// Whether a table has a trigger or a consumer.
    pub fn has_registered_reader(&self, table: TableId) -> bool {
        self.triggers.values().any(|trigger| trigger.table == table)
            || self.consumers.keys().any(|(of, _)| *of == table)
    }

    /// Whether a trigger or a consumer of a table has a loss that the user has not dismissed.
    pub(super) fn has_reader_with_loss(&self, table: TableId) -> bool {
        self.triggers.values().any(|trigger| trigger.table == table && trigger.has_loss())
            || self.consumers.iter().any(|((of, _), consumer)| *of == table && consumer.lost_ms.is_some())
    }

    /// Stops keeping a table's records from before a time for its readers.
    pub(super) fn shed_backlog(&mut self, table: TableId, before_ms: u64) {
        if let Some(table) = self.tables.get_mut(&table) {
            table.backlog.since_ms = table.backlog.since_ms.max(before_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_records_stay_for_a_week_unless_the_retention_is_shortened_or_longer() {
        let hours = |retention: u64| default_backlog_ms(retention * 3_600_000) / 3_600_000;
        assert_eq!([1, 23, 24, 48, 168, 840].map(hours), [1, 23, 168, 168, 168, 840]);
    }
}
