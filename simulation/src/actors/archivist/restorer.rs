//! Restores an archivist's tables into new ones, and reads these.

use std::cell::Cell;

use futures::TryStreamExt;
use watertable_client::{BackupRestore, Client, Error, MomentRestore, Restore, RestoreStatus, Scan};
use watertable_core::model::TableName;

use super::{is_passing, read, source, until};
use crate::{
    actors::stage::Shared,
    history::{Content, Micros, Restored},
};

/// Why a restore has brought nothing.
pub(super) enum Failure {
    Refused(Error),
    Failed(String),
}

pub(super) struct Restorer {
    shared: Shared,
    client: Client,
    count: Cell<u64>,
    /// Whether a restore may be under way whose beginning was not confirmed.
    has_unconfirmed: Cell<bool>,
}

impl Restorer {
    pub(super) fn new(shared: Shared, client: Client) -> Self {
        Self { shared, client, count: Cell::new(0), has_unconfirmed: Cell::new(false) }
    }

    /// Notes a failure that only a full disk excuses.
    pub(super) fn note_failure(&self, what: String) {
        tracing::debug!(what, "a failure");
        if !self.shared.plan().fills_disk() {
            self.shared.history(|history| history.archived.failures.push(what));
        }
    }

    /// Restores both tables to a moment. `is_deleted`: the second is.
    pub(super) async fn moment(&self, time_ms: u64, is_deleted: bool) {
        let one = async |table| {
            if let Some((target, restored)) = self.at(table, Some(time_ms)).await {
                self.note(Restored { was_deleted: is_deleted && table == 1, ..restored });
                let _ = self.client.delete_table(&target).await; // or it stays
            }
        };
        tokio::join!(one(0), one(1));
    }

    /// Restores the first table as it is now. The new one stays, so that its index is judged.
    pub(super) async fn latest(&self) {
        self.at(0, None).await.into_iter().for_each(|(_, restored)| self.note(restored));
    }

    /// Restores a backup of a table, which was requested at a time.
    pub(super) async fn backup(&self, arn: &str, (table, requested): (usize, Micros), is_deleted: bool) {
        let begin = async |target_table_name| {
            let restore =
                BackupRestore { backup_arn: arn.to_owned(), target_table_name, ..Default::default() };
            self.client.restore_backup(&restore).await
        };
        if let Some((target, restored)) = self.restore(table, begin).await {
            self.note(Restored {
                requested: Some(requested),
                was_deleted: is_deleted && table == 1,
                ..restored
            });
            let _ = self.client.delete_table(&target).await; // or it stays
        }
    }

    fn note(&self, restored: Restored) {
        tracing::debug!(?restored, "a table is restored");
        self.shared.history(|history| history.archived.restored.push(restored));
    }

    async fn at(&self, table: usize, time_ms: Option<u64>) -> Option<(TableName, Restored)> {
        let begin = async |target_table_name| {
            let source_table_name = source(table).to_string();
            self.client
                .restore_moment(&MomentRestore {
                    source_table_name,
                    target_table_name,
                    time_ms,
                    ..Default::default()
                })
                .await
        };
        self.restore(table, begin).await
    }

    async fn restore(
        &self,
        table: usize,
        begin: impl AsyncFn(String) -> Result<Restore, Error>,
    ) -> Option<(TableName, Restored)> {
        let why = match self.attempt(begin).await? {
            Ok((target, time_ms, content)) => {
                return Some((
                    target,
                    Restored { table, time_ms, requested: None, was_deleted: false, content },
                ));
            }
            Err(Failure::Refused(error)) if MOVED_ON.contains(&error.reason()) => return None,
            Err(Failure::Refused(error)) => format!("a restore was refused: {error}"),
            Err(Failure::Failed(why)) => why,
        };
        self.note_failure(why);
        None
    }

    /// Restores into a new table. Returns its name, its moment and its items; `None`: the outcome is not known.
    pub(super) async fn attempt(
        &self,
        begin: impl AsyncFn(String) -> Result<Restore, Error>,
    ) -> Option<Result<(TableName, u64, Content), Failure>> {
        let target = TableName::parse(&format!("restored-{}", self.count.replace(self.count.get() + 1)))
            .expect("a good name");
        // A backup is restored into one table at a time.
        let is_in_use =
            |error: &Error| error.reason() == "BackupInUseException" && self.has_unconfirmed.get();
        let begun =
            async || Some(begin(target.to_string()).await).filter(|it| !it.as_ref().is_err_and(is_in_use));
        match until(&self.shared, "end an earlier restore of a backup", begun).await? {
            Ok(_) => {}
            Err(error) if is_passing(&error) || REPEATED.contains(&error.reason()) => {
                self.has_unconfirmed.set(true);
                return None;
            }
            Err(error) => return Some(Err(Failure::Refused(error))),
        }
        let has_ended = |it: &Restore| it.status() != RestoreStatus::InProgress;
        let described = async || self.client.describe_restore(&target).await.ok().filter(has_ended);
        let Restore { time_ms, failure, .. } =
            until(&self.shared, &format!("restore {target}"), described).await?;
        if let Some(why) = failure {
            return Some(Err(Failure::Failed(format!(
                "the restore of {time_ms} into {target} has failed: {why}"
            ))));
        }
        let content =
            until(&self.shared, &format!("scan {target}"), async || self.scan(&target).await.ok()).await?;
        Some(Ok((target, time_ms, content)))
    }

    async fn scan(&self, table: &TableName) -> Result<Content, Error> {
        let pages: Vec<_> =
            self.client.scan_all(table, Scan { consistent: true, ..Scan::default() }).try_collect().await?;
        let items = pages.iter().flat_map(|page| &page.items).map(read);
        Ok(items.map(|(id, numbers)| (id, numbers.expect("all items have these numbers"))).collect())
    }
}

/// The window may have moved on.
const MOVED_ON: [&str; 2] = ["InvalidRestoreTimeException", "TableNotFoundException"];
/// A call that was repeated finds its own table.
const REPEATED: [&str; 2] = ["TableAlreadyExistsException", "TableInUseException"];
