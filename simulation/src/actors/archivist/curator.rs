//! An operator whose archive is damaged meanwhile. It does one thing at a time to a table of its own: writes, backs up, restores,
//! resets the archive, or deletes the table, brings it back and creates it anew.

use std::{cell::Cell, collections::BTreeSet, time::Duration};

use watertable_client::{
    Backup, BackupRestore, BackupStatus, Client, Error, MomentRestore, NewTable, PlannedTable, Restore,
    RestoreQuery,
};
use watertable_core::model::{AttributeValue, Item, KeyAttribute, KeySchema, KeyType, TableName};

use super::{
    is_passing,
    restorer::{Failure, Restorer},
    source, until,
};
use crate::{
    actors::{
        Cast,
        stage::{LINGERS, Shared, now},
    },
    history::{Micros, Recovery, name},
};

/// The longest pause between two steps, ms.
const PACE_MS: u64 = 600;
const PERIOD: Duration = Duration::from_secs(3_600);

/// A backup that was available, and what it must have.
#[derive(Clone)]
struct AvailableBackup {
    arn: String,
    requested: Micros,
    items: BTreeSet<u64>,
}

struct Curator {
    cast: Cast,
    shared: Shared,
    client: Client,
    restorer: Restorer,
    table: TableName,
    partitions: u32,
    /// The numbers of the table's items.
    items: BTreeSet<u64>,
    backups: Vec<AvailableBackup>,
}

/// Runs a curator.
pub async fn curate(cast: Cast, partitions: u32) {
    let shared = cast.shared.clone();
    let client = shared.client(cast.seed);
    let restorer = Restorer::new(shared.clone(), client.clone());
    let (items, backups) = Default::default();
    let mut curator =
        Curator { cast, shared, client, restorer, table: source(0), partitions, items, backups };
    curator.create().await;
    while curator.cast.goes_on() {
        curator.write().await;
        match curator.cast.random.below(12) {
            0..4 => curator.back_up().await,
            4..6 => curator.restore_some_backup().await,
            6..8 => curator.restore_latest(false).await,
            8 => curator.reset().await,
            9 => curator.replace().await,
            _ => {}
        }
        curator.cast.pause(PACE_MS).await;
    }
    curator.write().await;
    curator.back_up().await;
    for backup in curator.backups.clone().iter().rev().take(3) {
        curator.restore_backup(backup).await;
    }
    curator.restore_latest(false).await;
}

impl Curator {
    async fn create(&mut self) {
        let key = KeySchema { partition: KeyAttribute { name: name("id"), kind: KeyType::S }, sort: None };
        let name = self.table.clone();
        let partitions = self.partitions;
        let new = NewTable { name, key, indexes: Vec::new(), stream: None, partitions, retention_ms: 0 };
        until(&self.shared, "create a table with point-in-time recovery", async || {
            let _ = self.client.create_table(&new).await; // it may exist by now
            self.client.set_recovery(&self.table, Some(PERIOD)).await.ok()
        })
        .await;
        self.items.clear();
    }

    async fn write(&mut self) {
        for _ in 0..self.cast.random.between(1, 3) {
            let w = self.shared.number();
            let number = |it: u64| AttributeValue::N(it.to_string().parse().expect("a number"));
            let attributes = [("id", AttributeValue::S(w.to_string())), ("n", number(0)), ("w", number(w))];
            let item: Item = attributes.into_iter().map(|(it, value)| (name(it), value)).collect();
            until(&self.shared, "write an item", async || {
                let put = self.client.put_item(&self.table, &item, Default::default()).await;
                put.inspect_err(|_| self.shared.history(|it| _ = it.archived.lingering.insert(w))).ok()
            })
            .await;
            self.items.insert(w);
        }
    }

    async fn back_up(&mut self) {
        let requested = now();
        let Some(arn) = until(&self.shared, "request a backup", async || {
            Some(self.client.create_backup(&self.table, "backup").await.ok()?.backup_arn)
        })
        .await
        else {
            return;
        };
        let is_done = |it: &Backup| it.status() != BackupStatus::Creating;
        let described = async || match self.client.describe_backup(&arn).await {
            Ok(backup) => is_done(&backup).then_some(backup.failure),
            Err(error) => (!is_passing(&error)).then(|| Some(error.to_string())),
        };
        let backup = AvailableBackup { arn: arn.clone(), requested, items: self.items.clone() };
        match until(&self.shared, "complete a backup", described).await {
            Some(None) => self.backups.push(backup),
            Some(Some(why)) => self.note(Some(requested), requested, backup.items, Err(why), false),
            None => {}
        }
    }

    async fn restore_some_backup(&mut self) {
        if !self.backups.is_empty() {
            let backup = self.cast.random.pick(&self.backups).clone();
            self.restore_backup(&backup).await;
        }
    }

    async fn restore_backup(&self, backup: &AvailableBackup) {
        let began = now();
        let begin = async |target_table_name| {
            let backup_arn = backup.arn.clone();
            self.client
                .restore_backup(&BackupRestore { backup_arn, target_table_name, ..Default::default() })
                .await
        };
        if let Some(result) = self.restored(begin).await {
            self.note(Some(backup.requested), began, backup.items.clone(), result, false);
        }
    }

    async fn restore_latest(&self, is_deleted: bool) {
        let began = now();
        let is_behind = Cell::new(false);
        let begin = async |target_table_name| {
            let query = RestoreQuery { table_names: vec![self.table.to_string()], ..Default::default() };
            let PlannedTable { table_name, window_id, time_ms, note, .. } =
                self.client.plan_restore(&query).await?.tables.remove(0);
            // The plan says so if the table does not respond.
            is_behind.set(note.is_some() && !is_deleted);
            let restore = MomentRestore {
                source_table_name: table_name,
                target_table_name,
                time_ms: Some(time_ms),
                window_id: Some(window_id),
                ..Default::default()
            };
            self.client.restore_moment(&restore).await
        };
        if let Some(result) = self.restored(begin).await.filter(|_| !is_behind.get()) {
            self.note(None, began, self.items.clone(), result, is_deleted);
        }
    }

    /// The numbers of the items that a restore brings, or why it fails; `None`: that is not known.
    async fn restored(
        &self,
        begin: impl AsyncFn(String) -> Result<Restore, Error>,
    ) -> Option<Result<BTreeSet<u64>, String>> {
        match self.restorer.attempt(begin).await? {
            Ok((target, _, content)) => {
                let _ = self.client.delete_table(&target).await; // or it stays
                Some(Ok(content.into_values().map(|(_, w)| w).collect()))
            }
            Err(Failure::Refused(error)) => Some(Err(error.to_string())),
            Err(Failure::Failed(why)) => Some(Err(why)),
        }
    }

    async fn reset(&self) {
        let began = now();
        let lingers = self.client.reset_archive().await.map_or(LINGERS, |()| 0);
        self.shared.history(|history| history.archived.resets.push((began, now() + lingers)));
    }

    async fn replace(&mut self) {
        if self.client.delete_table(&self.table).await.is_err() {
            let delete = async || {
                self.client
                    .delete_table(&self.table)
                    .await
                    .err()
                    .is_none_or(|it| it.is_not_found())
                    .then_some(())
            };
            until(&self.shared, "delete a table", delete).await;
            // An attempt that was given up must not meet the next table.
            tokio::time::sleep(Duration::from_micros(LINGERS)).await;
        }
        self.restore_latest(true).await;
        self.create().await;
    }

    fn note(
        &self,
        requested: Option<Micros>,
        began: Micros,
        expected: BTreeSet<u64>,
        result: Result<BTreeSet<u64>, String>,
        was_deleted: bool,
    ) {
        let recovery = Recovery { requested, began, ended: now(), was_deleted, expected, result };
        tracing::debug!(?recovery, "a recovery has ended");
        self.shared.history(|history| history.archived.recoveries.push(recovery));
    }
}
