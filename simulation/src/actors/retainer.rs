//! Changes the retention of a table in use, once.

use std::time::Duration;

use super::Cast;
use crate::{
    actors::stage::{now, table_name},
    history::{NEVER, RetentionChange},
};

/// Waits, and then retries until the change is acknowledged or the faults are over.
pub async fn change_retention(mut cast: Cast, after_ms: u64, retention_ms: u64) {
    tokio::time::sleep(Duration::from_millis(after_ms)).await;
    let client = cast.shared.client(cast.seed);
    let table = cast.table;
    let begins_archive = cast.shared.plan().begins_archive(table, retention_ms);
    let mut change = RetentionChange { asked: now(), answered: NEVER, retention_ms, begins_archive };
    while change.answered == NEVER && cast.goes_on() {
        cast.shared.history(|history| history.tables[table].retention_change = Some(change));
        let changed =
            client.update_retention(&table_name(table), Duration::from_millis(retention_ms), false).await;
        tracing::info!(table, retention_ms, error = ?changed.as_ref().err(), "a change of the retention");
        if changed.is_ok() {
            change.answered = now();
            cast.shared.history(|history| history.tables[table].retention_change = Some(change));
        }
        cast.pause(cast.shared.plan().heartbeat_ms).await;
    }
}
