//! Backups: cuts that are kept until they are deleted.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::{Archive, ArchiveFault, Cut, Definition, Size, Task};
use crate::{
    catalog::{Catalog, Refusal},
    model::{TableName, id::HistoryId},
    stream::table_arn,
};

/// Most backups of a cluster: one manifest lists them all.
pub const BACKUPS_MAX: usize = 20_000;

/// Identifies a backup or a job. As text, it is the end of their ARNs: `01729000000000-1a2b3c4d`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecordId {
    /// When it was requested.
    pub ms: u64,
    pub nonce: u32,
}

impl RecordId {
    /// Its ARN. `kind`: `backup`, `export` or `import`.
    pub fn arn(self, table: &TableName, kind: &str) -> String {
        format!("{}/{kind}/{self}", table_arn(table))
    }
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:014}-{:08x}", self.ms, self.nonce)
    }
}

impl FromStr for RecordId {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (ms, nonce) = text.split_once('-').ok_or(())?;
        let id = Self { ms: ms.parse().map_err(drop)?, nonce: u32::from_str_radix(nonce, 16).map_err(drop)? };
        if id.to_string() == text { Ok(id) } else { Err(()) }
    }
}

/// A backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    pub name: String,
    pub folder: String,
    pub definition: Definition,
    pub cut: Cut,
    /// Whether the manifest in the store lists it. Only then is it available.
    pub is_stored: bool,
    /// Why it will never be.
    pub failure: Option<String>,
    /// Present if it was made because a table with point-in-time recovery was deleted.
    pub expires_ms: Option<u64>,
    /// Whether it has its recipe, and waits for an audit. Since format 13.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unchecked: bool,
    /// How often it was begun again, because its objects had flaws. Since format 13.
    #[serde(default, skip_serializing_if = "is_first")]
    pub attempt: u8,
}

fn is_first(attempt: &u8) -> bool {
    *attempt == 0
}

impl Backup {
    /// Whether it belongs in the manifest.
    pub fn is_complete(&self) -> bool {
        self.cut.recipe.is_some() && !self.is_unchecked
    }

    pub fn size(&self) -> Size {
        self.cut.recipe.as_ref().map(|recipe| recipe.size).unwrap_or_default()
    }
}

impl Archive {
    pub(super) fn note_stored(&mut self, id: RecordId) {
        self.backups.get_mut(&id).into_iter().for_each(|backup| backup.is_stored = true);
    }

    fn add_backup(&mut self, id: RecordId, key: HistoryId, name: String, expires_ms: Option<u64>) {
        let Some(history) = self.histories.get_mut(&key) else { return };
        history.waiting.insert(id);
        let (folder, definition) = (history.folder.clone(), history.definition.clone());
        let cut = Cut { history: key, time_ms: None, since_ms: None, recipe: None };
        let backup = Backup {
            name,
            folder,
            definition,
            cut,
            is_stored: false,
            failure: None,
            expires_ms,
            is_unchecked: false,
            attempt: 0,
        };
        self.backups.insert(id, backup);
    }

    /// Backs up a table with point-in-time recovery as it was when it was deleted.
    pub(super) fn add_system_backup(&mut self, key: HistoryId, deleted_ms: u64) {
        let Some(history) = self.histories.get(&key) else { return };
        if let Some(recovery) = history.recovery {
            let name = format!("{}$DeletedTableBackup", history.definition.name);
            let id = RecordId { ms: deleted_ms, nonce: key.0 as u32 };
            self.add_backup(id, key, name, Some(deleted_ms + recovery.period_ms));
        }
    }

    /// The running restore of a backup.
    pub fn restore_of(&self, backup: RecordId) -> Option<RecordId> {
        let is_of_it = |task: &Task| matches!(task, Task::Restore(restore) if restore.backup == Some(backup));
        self.running_jobs().find(|(_, job)| is_of_it(&job.task)).map(|(id, _)| id)
    }

    fn remove_backup(&mut self, id: RecordId) -> Option<Backup> {
        let backup = self.backups.remove(&id)?;
        self.release(backup.cut.recipe.as_ref());
        self.histories.get_mut(&backup.cut.history).map(|history| history.waiting.remove(&id));
        Some(backup)
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        let is_due = |it: &Backup| it.folder == self.folder && it.expires_ms.is_some_and(|ms| ms < now_ms);
        let expired: Vec<RecordId> =
            self.backups.iter().filter(|(_, it)| is_due(it)).map(|(id, _)| *id).collect();
        expired.into_iter().for_each(|id| drop(self.remove_backup(id)));
        self.expire_histories(now_ms);
        self.expire_jobs(now_ms);
    }
}

impl Catalog {
    pub(super) fn create_backup(
        &mut self,
        id: RecordId,
        table: &TableName,
        name: String,
    ) -> Result<(), Refusal> {
        let table = self.archivable(table)?.id;
        if self.archive.backups.len() >= BACKUPS_MAX {
            return Err(Refusal::TooMany(format!(
                "a cluster has at most {BACKUPS_MAX} backups: delete some"
            )));
        }
        self.fresh_ms(id.ms);
        let history =
            self.history_of(table).ok_or_else(|| Refusal::Invalid("the archive is not open".to_owned()))?;
        if !self.archive.backups.contains_key(&id) {
            self.archive.add_backup(id, history, name, None);
        }
        Ok(())
    }

    pub(super) fn time_backup(&mut self, id: RecordId, time_ms: u64) {
        if let Some(backup) = self.archive.backups.get_mut(&id).filter(|backup| backup.cut.time_ms.is_none())
        {
            backup.cut.time_ms = Some(time_ms);
            let history = backup.cut.history;
            self.settle(history);
        }
    }

    pub(super) fn delete_backup(&mut self, id: RecordId) -> Result<(), Refusal> {
        let missing = || ArchiveFault::BackupNotFound.with(format!("Backup not found: {id}"));
        let backup = self.archive.remove_backup(id).ok_or_else(missing)?;
        let arn = id.arn(&backup.definition.name, "backup");
        if self.archive.restore_of(id).is_some() {
            return Err(
                ArchiveFault::BackupInUse.with(format!("Backup is being used to restore table: {arn}"))
            );
        }
        if backup.folder != self.archive.folder {
            return Err(Refusal::Invalid(format!(
                "{arn} belongs to another cluster. Once nothing of that one is needed, delete its folder {} in the archive",
                backup.folder
            )));
        }
        if backup.expires_ms.is_some() {
            let table = backup.definition.table;
            self.tables.get_mut(&table).into_iter().for_each(|table| table.archiving.recovery = None);
            self.archive.change_ended(table, |history| history.recovery = None);
        }
        self.settle(backup.cut.history);
        Ok(())
    }
}
