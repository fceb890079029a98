//! Jobs: restores, exports and imports. The catalog's leader runs them, and the next one continues.
//!
//! ```text
//!   StartJob ──► waits for its recipe ──► runs ──► Filled ──► the partitions log the new revision
//!            ──► (a restore: RestoreReaders) ──► EndJob
//! ```
//!
//! A table is filled at one revision of its indexes. `Filled` raises it, and the table becomes usable only once all
//! partitions have logged that. So a late write of a former leader's job cannot undo what a client has written.

use core::net::IpAddr;
use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Archive, ArchiveFault, Cut, Definition, RecordId, Recovery, ServiceRestore};
use crate::{
    catalog::{Catalog, Command, Refusal, Stream},
    model::{
        TableName,
        id::{NodeId, TableId},
    },
};

/// How long ended jobs are listed. Source: Amazon DynamoDB API Reference, `ListExports`.
const LISTED_MS: u64 = 90 * 24 * 60 * 60 * 1000;
/// Most jobs that are listed, and most that may run or wait.
const LISTED_MAX: usize = 2000;
const RUNNING_MAX: usize = 1000;
/// How many restores are worked on at once, and how many other jobs.
const PLACES: usize = 2;

/// A job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub task: Task,
    /// The client's token, and what identifies its request.
    pub token: Option<(String, u64)>,
    /// The members of the request that descriptions repeat, as JSON.
    pub echo: String,
    pub progress: JobProgress,
    pub end: Option<JobEnd>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    Restore(Restore),
    Export(Export),
    Import(Import),
}

/// The table that a job fills.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// What it is to become. It gets its stream, time to live and point-in-time recovery last.
    pub definition: Definition,
    pub is_filled: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub source: TableName,
    pub backup: Option<RecordId>,
    pub cut: Cut,
    pub target: Target,
    /// About how many items it writes.
    pub items: u64,
    /// The moment that was asked for, if the cut has the stamp of its [landmark](super::Landmark). Since format 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requested_ms: Option<u64>,
    /// Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ServiceRestore>,
}

impl Restore {
    /// Its moment, as users know it.
    pub fn time_ms(&self) -> Option<u64> {
        self.requested_ms.or(self.cut.time_ms)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Export {
    pub source: Definition,
    pub cut: Cut,
    /// Of an incremental export: from when, and until before when.
    pub period_ms: Option<(u64, u64)>,
    pub bucket: String,
    pub prefix: Option<String>,
    pub format: FileFormat,
    /// Whether an incremental export has old images.
    pub shows_old: bool,
    /// Its conditions and its projection, encoded.
    pub select: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    pub bucket: String,
    pub prefix: String,
    pub format: FileFormat,
    pub compression: Compression,
    pub target: Target,
    /// Absent: it may read everything. Since format 13.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub importer: Option<Importer>,
}

/// Who has requested an import. It reads only what they may.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Importer {
    /// The id of the access key.
    pub key: String,
    /// The client's address, and whether it had TLS.
    pub source: Option<IpAddr>,
    pub is_secure: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileFormat {
    Json,
    Ion,
    /// Without `header`, the first line has the names.
    Csv {
        delimiter: u8,
        header: Option<Vec<String>>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compression {
    None,
    Gzip,
    Zstd,
}

/// How far a job is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobProgress {
    /// The items that it has written, and their bytes.
    pub items: u64,
    pub bytes: u64,
    /// The entries of files that it has left out.
    pub errors: u64,
    /// How many pieces are complete, and the items that they had. A restore continues after them.
    pub pieces: u64,
    pub items_of_pieces: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEnd {
    pub at_ms: u64,
    pub failure: Option<Failure>,
}

/// Why a job has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// DynamoDB's `FailureCode`.
    pub code: String,
    pub message: String,
}

impl Failure {
    /// The code of an import that has left out entries. Its table stays.
    pub const BAD_ITEMS: &str = "ItemValidationError";

    /// That of a job which may not use its bucket.
    pub const DENIED: &str = "S3AccessDenied";
    /// That of most other failures.
    pub const INTERNAL: &str = "InternalError";

    pub fn new(code: &str, message: impl Into<String>) -> Self {
        Self { code: code.to_owned(), message: message.into() }
    }

    pub fn cancelled() -> Self {
        Self::new("Cancelled", "it was cancelled")
    }

    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(Self::INTERNAL, message)
    }
}

impl Job {
    pub fn new(task: Task) -> Self {
        Self { task, token: None, echo: String::new(), progress: JobProgress::default(), end: None }
    }

    pub fn is_restore(&self) -> bool {
        matches!(self.task, Task::Restore(_))
    }

    pub fn is_export(&self) -> bool {
        matches!(self.task, Task::Export(_))
    }

    pub fn failure(&self) -> Option<&Failure> {
        self.end.as_ref()?.failure.as_ref()
    }
}

impl Task {
    /// What it reads from the archive.
    pub fn cut(&self) -> Option<&Cut> {
        match self {
            Self::Restore(Restore { cut, .. }) | Self::Export(Export { cut, .. }) => Some(cut),
            Self::Import(_) => None,
        }
    }

    pub(super) fn cut_mut(&mut self) -> Option<&mut Cut> {
        match self {
            Self::Restore(Restore { cut, .. }) | Self::Export(Export { cut, .. }) => Some(cut),
            Self::Import(_) => None,
        }
    }

    pub fn target(&self) -> Option<&Target> {
        match self {
            Self::Restore(Restore { target, .. }) | Self::Import(Import { target, .. }) => Some(target),
            Self::Export(_) => None,
        }
    }

    fn target_mut(&mut self) -> Option<&mut Target> {
        match self {
            Self::Restore(Restore { target, .. }) | Self::Import(Import { target, .. }) => Some(target),
            Self::Export(_) => None,
        }
    }
}

impl Archive {
    /// The jobs that have not ended, oldest first.
    pub fn running_jobs(&self) -> impl Iterator<Item = (RecordId, &Job)> {
        self.jobs.iter().filter(|(_, job)| job.end.is_none()).map(|(id, job)| (*id, job))
    }

    /// The jobs that should be worked on, if these are. Exports and imports have places of their own, and begin only while no restore
    /// waits for one.
    pub fn jobs_due(&self, begun: &BTreeSet<RecordId>) -> Vec<RecordId> {
        let ready =
            self.running_jobs().filter(|(_, job)| job.task.cut().is_none_or(|cut| cut.recipe.is_some()));
        let (mut restores, mut others): (Vec<_>, Vec<_>) = ready.partition(|(_, job)| job.is_restore());
        others.retain(|(id, _)| restores.len() <= PLACES || begun.contains(id));
        [&mut restores, &mut others]
            .into_iter()
            .flat_map(|jobs| {
                jobs.sort_by_key(|(id, _)| !begun.contains(id));
                jobs.iter().take(PLACES).map(|(id, _)| *id)
            })
            .collect()
    }

    /// The export, or else the import, that has a token. Errors: its request was another.
    pub fn job_with_token(
        &self,
        token: Option<&(String, u64)>,
        is_export: bool,
    ) -> Result<Option<RecordId>, Refusal> {
        let Some((token, digest)) = token else { return Ok(None) };
        let alike = self.jobs.iter().filter(|(_, job)| job.is_export() == is_export);
        let mut tokens = alike.filter_map(|(id, job)| Some((id, job.token.as_ref()?)));
        let (fault, what) = if is_export {
            (ArchiveFault::ExportConflict, "Export")
        } else {
            (ArchiveFault::ImportConflict, "Import")
        };
        match tokens.find(|(_, (other, _))| other == token) {
            Some((_, (_, other))) if other != digest => Err(fault
                .with(format!("{what} conflict: Duplicate request detected with conflicting parameters"))),
            found => Ok(found.map(|(id, _)| *id)),
        }
    }

    pub(super) fn update_job(&mut self, id: RecordId, progress: JobProgress) {
        if let Some(job) = self.jobs.get_mut(&id).filter(|job| job.end.is_none()) {
            job.progress = progress;
        }
    }

    pub(super) fn expire_jobs(&mut self, now_ms: u64) {
        let excess = self.jobs.len().saturating_sub(LISTED_MAX);
        let ended = self.jobs.iter().filter(|(_, job)| job.end.is_some()).map(|(id, _)| *id).enumerate();
        let old: Vec<_> = ended.filter(|(at, id)| *at < excess || id.ms + LISTED_MS < now_ms).collect();
        old.into_iter().for_each(|(_, id)| drop(self.jobs.remove(&id)));
    }
}

impl Catalog {
    pub(super) fn start_job(
        &mut self,
        id: RecordId,
        mut job: Job,
        table: Option<Box<Command>>,
        absent: Option<&BTreeSet<NodeId>>,
    ) -> Result<(), Refusal> {
        if self.archive.jobs.contains_key(&id)
            || self.archive.job_with_token(job.token.as_ref(), job.is_export())?.is_some()
        {
            return Ok(());
        }
        if self.archive.running_jobs().count() >= RUNNING_MAX {
            return Err(Refusal::TooMany(format!(
                "{RUNNING_MAX} restores, exports and imports are under way"
            )));
        }
        if let Task::Restore(restore) = &mut job.task {
            self.check_restore(restore)?;
        }
        if let Some((target, table)) = job.task.target_mut().zip(table) {
            let created = self.decide(*table, absent)?.table().unwrap_or_default();
            (target.definition.table, target.definition.uuid) = (created, self.uuid(created));
            self.tables.get_mut(&created).into_iter().for_each(|table| table.archiving.filled_by = Some(id));
        }
        let awaited = job.task.cut().filter(|cut| cut.recipe.is_none()).map(|cut| cut.history);
        self.archive.jobs.insert(id, job);
        if let Some(key) = awaited {
            let gone =
                || ArchiveFault::RecoveryUnavailable.with("Point in time recovery has just been turned off");
            self.archive.histories.get_mut(&key).ok_or_else(gone)?.waiting.insert(id);
            let is_growing = self.archive.open_history(key).is_some();
            self.complete_cuts(key, (!is_growing).then_some("the archive does not have that moment"));
        }
        Ok(())
    }

    /// Checks the target and the backup of a restore, and gives it the backup's cut.
    fn check_restore(&self, restore: &mut Restore) -> Result<(), Refusal> {
        let name = &restore.target.definition.name;
        if let Some(table) = self.table(name) {
            let job = table.archiving.filled_by.and_then(|job| self.archive.jobs.get(&job));
            let Some(Task::Restore(other)) = job.map(|job| &job.task) else {
                return Err(ArchiveFault::TableAlreadyExists.with(format!("Table already exists: {name}")));
            };
            let from = other.backup.map(|id| format!(" from backup: {}", id.arn(&other.source, "backup")));
            let message = format!("Table: {name} is already being restored{}", from.unwrap_or_default());
            return Err(ArchiveFault::TableInUse.with(message));
        }
        let Some(id) = restore.backup else { return Ok(()) };
        let (arn, in_use) = (id.arn(&restore.source, "backup"), ArchiveFault::BackupInUse);
        let backup = self.archive.backups.get(&id).filter(|backup| backup.failure.is_none());
        let backup =
            backup.ok_or_else(|| ArchiveFault::BackupNotFound.with(format!("Backup not found: {arn}")))?;
        if !backup.is_complete() {
            return Err(in_use.with(format!("Backup is being created: {arn}")));
        }
        if self.archive.restore_of(id).is_some() {
            return Err(in_use.with(format!("Backup is being used to restore another table: {arn}")));
        }
        restore.cut = backup.cut.clone();
        Ok(())
    }

    pub(super) fn note_filled(&mut self, id: RecordId, now_ms: u64) {
        let now_ms = self.fresh_ms(now_ms);
        let job = self.archive.jobs.get_mut(&id).filter(|job| job.end.is_none());
        let Some(target) = job.and_then(|job| job.task.target_mut()).filter(|it| !it.is_filled) else {
            return;
        };
        target.is_filled = true;
        let definition = &target.definition;
        let Some(table) = self.tables.get_mut(&definition.table) else { return };
        table.index_revision += 1;
        table.expiry = definition.expiry.clone().map(|attribute| (attribute, table.index_revision));
        if let Some((view_type, former_ms)) = definition.stream {
            table.streams.push(Stream::new(now_ms, view_type));
            let policy = definition.options.policies.get(&Some(former_ms)).cloned();
            table.options.policies.extend(policy.map(|policy| (Some(now_ms), policy)));
        }
        table.archiving.has_long_streams = definition.has_long_streams;
        table.archiving.recovery =
            definition.period_ms.map(|period_ms| Recovery { since_ms: now_ms, period_ms });
    }

    pub(in crate::catalog) fn end_job(&mut self, id: RecordId, failure: Option<Failure>, now_ms: u64) {
        let Some(job) = self.archive.jobs.get_mut(&id).filter(|job| job.end.is_none()) else { return };
        let keeps_table = failure.as_ref().is_none_or(|failure| failure.code == Failure::BAD_ITEMS);
        job.end = Some(JobEnd { at_ms: now_ms.max(id.ms), failure });
        let table = job.task.target().map(|target| target.definition.table);
        if let Some((history, recipe)) = job.task.cut_mut().map(|cut| (cut.history, cut.recipe.take())) {
            self.archive.release(recipe.as_ref());
            self.archive.histories.get_mut(&history).map(|history| history.waiting.remove(&id));
        }
        match table {
            Some(table) if keeps_table => {
                self.tables.get_mut(&table).into_iter().for_each(|table| table.archiving.filled_by = None);
            }
            Some(table) => self.discard_table(table),
            None => {}
        }
    }

    /// Removes a table that no client has used.
    fn discard_table(&mut self, id: TableId) {
        let Some(table) = self.tables.get_mut(&id) else { return };
        self.names.remove(&table.name);
        table.archiving.history.take().into_iter().for_each(|history| self.archive.remove_history(history));
        self.forget_indexes(id);
        self.forget_table(id);
    }
}
