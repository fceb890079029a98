//! What the archive holds, and the work that is due on it. Since format 11.
//!
//! ```text
//!   table ─► history ─► progress of each partition: bases, and how far its log is archived
//!               │ cut at a time
//!               ▼
//!            recipe: which objects make up the table then ◄── backups, restores and exports each have one
//! ```
//!
//! Invariants:
//! - A table has a history while it has point-in-time recovery, a stream that reaches back, or a backup that is not complete.
//!   A deleted table keeps its partitions until its history has ended.
//! - Recipes are made here, so none names an object that has been given up. They keep their objects from being deleted.
//! - What is listed as restorable has no known flaw (`audit`), and a restore never guesses its source (`source`).
//! - A cluster writes and deletes only in its own folder. Records from other folders are copies of their manifests.

#![allow(missing_docs, reason = "members that are what their names say need no sentence")]

mod audit;
mod backup;
mod clock;
mod definition;
mod history;
mod job;
mod manifest;
mod recipe;
mod restored;
mod service;
mod settings;
mod source;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub use self::{
    audit::{Flaw, FlawKind, Holding, Holdings, Loss, Part, bounded},
    backup::{BACKUPS_MAX, Backup, RecordId},
    clock::Landmark,
    definition::{Definition, Size},
    history::{Archived, Archiving, Base, End, History, Member, Progress, ProgressUpdate, Recovery},
    job::{
        Compression, Export, Failure, FileFormat, Import, Importer, Job, JobEnd, JobProgress, Restore,
        Target, Task,
    },
    manifest::{Manifest, ManifestKind, Record},
    recipe::{Cut, Needed, Piece, Recipe, Span},
    restored::{RestoredReaders, Resumption, ServiceRestore},
    service::{ArchivedShard, DeletedReader, Readers, Service},
    settings::FormerSettings,
    source::{NoSource, Source, SourceQuery, Sources, cluster_of, is_folder, newest_folder},
};
use super::{Catalog, Command, Map, Outcome, Refusal};
use crate::model::{
    TableName,
    id::{GroupId, HistoryId, NodeId, TableId},
};

/// The state of the archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    /// This cluster's folder; empty until the archive is first used.
    pub folder: String,
    /// The node that has the archive in its data directory. The others reach it through that node.
    pub home: Option<NodeId>,
    /// Whether the folder has its marker: nodes that do not find it have been given another store.
    pub is_marked: bool,
    /// Rises with every change of a record.
    pub version: u64,
    pub histories: Map<HistoryId, History>,
    pub progress: Map<(HistoryId, GroupId), Progress>,
    pub backups: Map<RecordId, Backup>,
    pub jobs: Map<RecordId, Job>,
    /// The partitions that may have objects which nothing needs, and since which version.
    pub unswept: Map<(HistoryId, GroupId), u64>,
    /// What audits have found, also in other clusters' folders. Since format 13.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub flaws: Map<HistoryId, Vec<Flaw>>,
    /// The triggers and consumers that deleted tables had at their deletion. Since format 17.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub former_readers: Map<TableId, Readers>,
    /// The last deleted readers of the tables that can be restored. Since format 17.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub deleted_readers: Map<TableId, Vec<DeletedReader>>,
    /// The ids of the access keys that were ever restored here. If such a key is missing, it was deleted on purpose. Since format 17.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub restored_keys: BTreeSet<String>,
    /// The windows that the manifest in the store has as restorable, so that they survive this cluster. Since format 18.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub stored_windows: BTreeSet<HistoryId>,
}

/// A command about the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveCommand {
    /// Begins a new folder, if the present one is `replaces`. What the old one holds then counts as another cluster's.
    Open { replaces: String, home: Option<NodeId> },
    /// The folder has its marker, and its manifest lists these backups.
    Published {
        folder: String,
        backups: Vec<RecordId>,
        /// All windows that it has as restorable, if some of them are new. Since format 18.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        windows: Option<BTreeSet<HistoryId>>,
    },
    /// The home node has moved all objects to the shared store.
    LeaveHome,
    /// Creates a table whose streams reach back into the archive.
    CreateTable(Box<Command>),
    /// Turns point-in-time recovery on, or off.
    SetRecovery { table: TableName, period_ms: Option<u64> },
    /// All partitions of a history have logged its beginning by this time.
    Begun { history: HistoryId, time_ms: u64 },
    /// From the leader of partitions.
    Report { node: NodeId, updates: Vec<(HistoryId, GroupId, ProgressUpdate)> },
    /// Ends a history that cannot be continued, and begins the next.
    Interrupt { history: HistoryId, why: String },
    /// Requests a backup.
    CreateBackup { id: RecordId, table: TableName, name: String },
    /// Sets the moment of a backup.
    TimeBackup { id: RecordId, time_ms: u64 },
    /// Deletes a backup.
    DeleteBackup(RecordId),
    /// Begins a job. `table`: the command that creates the table which it fills.
    StartJob { id: RecordId, job: Box<Job>, table: Option<Box<Command>> },
    /// Says how far a job is.
    UpdateJob { id: RecordId, progress: JobProgress },
    /// The table of a job has all its items.
    Filled(RecordId),
    /// Ends a job.
    EndJob { id: RecordId, failure: Option<Failure> },
    /// Gives up what has become too old.
    Expire,
    /// The objects that nothing needed at these versions are deleted.
    Swept(Vec<((HistoryId, GroupId), u64)>),
    /// Stores changes of other clusters' records.
    Discover(Vec<Record>),
    /// Like `Open`, with a folder that no copy of this cluster has. `keeps_streams`: the store has the old one, so streams go on
    /// reading from it. Since format 13, as are all that follow.
    Reopen { replaces: String, home: Option<NodeId>, why: String, keeps_streams: bool },
    /// These are all flaws of a history's objects.
    Audited { history: HistoryId, flaws: Vec<Flaw> },
    /// These are the flaws of a backup's objects, in one of its attempts.
    Checked { backup: RecordId, attempt: u8, flaws: Vec<Flaw> },
    /// Adds a landmark to histories.
    Landmark { histories: Vec<HistoryId>, landmark: Landmark },
    /// The settings that were replaced ended now.
    DateSettings,
    /// Gives point-in-time recovery to the failure tables that are due for it. Since format 17, as are all that follow.
    EnrollFailureTables,
    /// Gives the table of a restore its triggers and consumers, and completes the notes of the restore.
    RestoreReaders { id: RecordId, readers: Box<RestoredReaders> },
}

/// The errors that DynamoDB has for backups, exports and imports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveFault {
    TableNotFound,
    TableAlreadyExists,
    TableInUse,
    BackupNotFound,
    BackupInUse,
    RecoveryUnavailable,
    InvalidRestoreTime,
    InvalidExportTime,
    ExportNotFound,
    ExportConflict,
    ImportNotFound,
    ImportConflict,
}

impl ArchiveFault {
    pub const ALL: [Self; 12] = [
        Self::TableNotFound,
        Self::TableAlreadyExists,
        Self::TableInUse,
        Self::BackupNotFound,
        Self::BackupInUse,
        Self::RecoveryUnavailable,
        Self::InvalidRestoreTime,
        Self::InvalidExportTime,
        Self::ExportNotFound,
        Self::ExportConflict,
        Self::ImportNotFound,
        Self::ImportConflict,
    ];

    /// DynamoDB's name of it.
    pub fn name(self) -> &'static str {
        match self {
            Self::TableNotFound => "TableNotFoundException",
            Self::TableAlreadyExists => "TableAlreadyExistsException",
            Self::TableInUse => "TableInUseException",
            Self::BackupNotFound => "BackupNotFoundException",
            Self::BackupInUse => "BackupInUseException",
            Self::RecoveryUnavailable => "PointInTimeRecoveryUnavailableException",
            Self::InvalidRestoreTime => "InvalidRestoreTimeException",
            Self::InvalidExportTime => "InvalidExportTimeException",
            Self::ExportNotFound => "ExportNotFoundException",
            Self::ExportConflict => "ExportConflictException",
            Self::ImportNotFound => "ImportNotFoundException",
            Self::ImportConflict => "ImportConflictException",
        }
    }

    /// The refusal with this message.
    pub fn with(self, message: impl Into<String>) -> Refusal {
        Refusal::Archive(self, message.into())
    }

    /// The refusal for a table that does not exist, or is being created.
    pub fn no_table(name: impl std::fmt::Display) -> Refusal {
        Self::TableNotFound.with(format!("Table not found: {name}"))
    }
}

impl Archive {
    pub(super) fn is_unused(&self) -> bool {
        self.version == 0
    }

    /// Whether there is nothing to store. An unused one may know of restored keys.
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether this cluster has anything in its folder, or is about to.
    pub fn has_own_records(&self) -> bool {
        self.histories.values().any(|history| history.folder == self.folder)
            || self.backups.values().any(|backup| backup.folder == self.folder)
    }

    fn mark_unswept(&mut self, history: HistoryId, groups: impl IntoIterator<Item = GroupId>) {
        self.version += 1;
        groups.into_iter().for_each(|group| self.unswept.insert((history, group), self.version));
    }

    fn note_swept(&mut self, swept: Vec<((HistoryId, GroupId), u64)>) {
        for (key, version) in swept {
            if self.unswept.get(&key) == Some(&version) {
                self.unswept.remove(&key);
            }
        }
    }

    /// Lets go of the objects of a recipe.
    fn release(&mut self, recipe: Option<&Recipe>) {
        if let Some(recipe) = recipe.filter(|recipe| recipe.folder == self.folder) {
            let spans = recipe.pieces.iter().flat_map(|piece| &piece.spans);
            self.mark_unswept(recipe.history, spans.map(|span| span.group));
        }
    }
}

impl Catalog {
    pub(super) fn change_archive(
        &mut self,
        command: ArchiveCommand,
        now_ms: u64,
        absent: Option<&BTreeSet<NodeId>>,
    ) -> Result<Outcome, Refusal> {
        match command {
            ArchiveCommand::Open { replaces, home } if replaces == self.archive.folder => {
                self.fresh_ms(now_ms);
                self.open_folder(home, "the archive was reset");
            }
            ArchiveCommand::Reopen { replaces, home, why, keeps_streams }
                if replaces == self.archive.folder =>
            {
                self.archive.version = self.archive.version.max(self.fresh_ms(now_ms));
                self.replace_folder(home, &why, keeps_streams);
            }
            ArchiveCommand::Published { folder, backups, windows } if folder == self.archive.folder => {
                if let Some(windows) = windows {
                    self.archive.stored_windows = windows;
                }
                self.archive.is_marked = true;
                backups.into_iter().for_each(|id| self.archive.note_stored(id));
            }
            ArchiveCommand::Open { .. }
            | ArchiveCommand::Reopen { .. }
            | ArchiveCommand::Published { .. } => {}
            ArchiveCommand::LeaveHome => self.archive.home = None,
            ArchiveCommand::CreateTable(table) => {
                let created = self.decide(*table, absent)?;
                if let Some(table) = created.table().and_then(|id| self.tables.get_mut(&id)) {
                    table.archiving.has_long_streams = true;
                }
                return Ok(created);
            }
            ArchiveCommand::SetRecovery { table, period_ms } => {
                self.set_recovery(&table, period_ms, now_ms)?
            }
            ArchiveCommand::Begun { history, time_ms } => self.note_begun(history, time_ms),
            ArchiveCommand::Report { node, updates } => self.report_archived(node, updates),
            ArchiveCommand::Interrupt { history, why } => {
                self.fresh_ms(now_ms);
                self.interrupt(history, &why);
            }
            ArchiveCommand::CreateBackup { id, table, name } => self.create_backup(id, &table, name)?,
            ArchiveCommand::TimeBackup { id, time_ms } => self.time_backup(id, time_ms),
            ArchiveCommand::DeleteBackup(id) => self.delete_backup(id)?,
            ArchiveCommand::StartJob { id, job, table } => self.start_job(id, *job, table, absent)?,
            ArchiveCommand::UpdateJob { id, progress } => self.archive.update_job(id, progress),
            ArchiveCommand::Filled(id) => self.note_filled(id, now_ms),
            ArchiveCommand::EndJob { id, failure } => self.end_job(id, failure, now_ms),
            ArchiveCommand::Expire => self.archive.expire(now_ms),
            ArchiveCommand::Swept(swept) => self.archive.note_swept(swept),
            ArchiveCommand::Discover(records) => records.into_iter().for_each(|it| self.archive.adopt(it)),
            ArchiveCommand::Audited { history, flaws } => self.archive.set_flaws(history, flaws),
            ArchiveCommand::Checked { backup, attempt, flaws } => self.note_checked(backup, attempt, flaws),
            ArchiveCommand::Landmark { histories, landmark } => {
                histories.into_iter().for_each(|id| self.archive.add_landmark(id, landmark));
            }
            ArchiveCommand::DateSettings => self.archive.date_settings(now_ms),
            ArchiveCommand::EnrollFailureTables => self.enroll_failure_tables(now_ms),
            ArchiveCommand::RestoreReaders { id, readers } => self.restore_readers(id, *readers, now_ms),
        }
        Ok(Outcome::Done)
    }

    /// Whether [`ArchiveCommand::Expire`] would change anything.
    pub fn has_expired_records(&self, now_ms: u64) -> bool {
        let mut archive = self.archive.clone();
        archive.expire(now_ms);
        archive != self.archive
    }

    /// Begins a new folder. The records of the old one are forgotten; if the store has it, they are discovered again.
    pub(super) fn open_folder(&mut self, home: Option<NodeId>, why: &str) {
        self.replace_folder(home, why, false);
    }

    /// The same. With `keeps_streams`, the histories that have records of streams stay, and the next ones begin where they end.
    fn replace_folder(&mut self, home: Option<NodeId>, why: &str, keeps_streams: bool) {
        let version = self.archive.version + 1;
        let folder = format!("{}-{version}", self.cluster_id);
        if self.archive.folder.is_empty() {
            // What was discovered stays, and may be being restored.
            (self.archive.folder, self.archive.home, self.archive.version) = (folder, home, version);
            return;
        }
        let running: Vec<RecordId> = self.archive.running_jobs().map(|(id, _)| id).collect();
        for id in running {
            self.end_job(id, Some(Failure::internal(why)), self.last_ms);
        }
        let open: Vec<TableId> = self.archive.open_histories().map(|(_, it)| it.definition.table).collect();
        let Archive { mut histories, mut progress, jobs, .. } = std::mem::take(&mut self.archive);
        self.archive = Archive { folder, home, version, jobs, ..Archive::default() };
        if keeps_streams {
            histories.retain(|_, history| history.retention_ms > 0);
            progress.retain(|(id, _), _| histories.contains_key(id));
            (self.archive.histories, self.archive.progress) = (histories, progress);
        }
        open.into_iter().for_each(|table| self.begin_anew(table, why));
        let begun: Vec<HistoryId> = self.archive.open_histories().map(|(id, _)| id).collect();
        for id in begun.into_iter().filter(|_| keeps_streams) {
            self.archive
                .histories
                .get_mut(&id)
                .into_iter()
                .for_each(|it| it.continues_stream = it.retention_ms > 0);
        }
    }

    /// Brings histories in line with their tables.
    pub(super) fn follow_archive(&mut self, before: &Self) {
        if self.archive.home.is_some_and(|home| !self.nodes.contains_key(&home)) {
            self.open_folder(None, "the node that had the archive has left");
        }
        let is_archived = |catalog: &Self, id| {
            catalog.tables.get(id).is_some_and(|table: &super::Table| !table.archiving.is_initial())
        };
        let changed = self.tables.changes_since(&before.tables).into_iter().map(|(id, _)| id);
        let changed: Vec<TableId> =
            changed.filter(|id| is_archived(self, *id) || is_archived(before, *id)).copied().collect();
        changed.into_iter().for_each(|table| self.follow_history(table));
        let (now, was) = (&self.archive, &before.archive);
        let is_same = now.histories.is_same(&was.histories)
            && now.progress.is_same(&was.progress)
            && now.backups.is_same(&was.backups)
            && now.jobs.is_same(&was.jobs)
            && now.unswept.is_same(&was.unswept);
        self.archive.version += u64::from(!is_same);
    }
}

#[cfg(test)]
#[path = "archive_test.rs"]
mod tests;
